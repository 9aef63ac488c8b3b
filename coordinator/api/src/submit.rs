//! `POST /v1/jobs` and `/v1/sql/explain`: plans a script and submits its jobs.

use super::catalogs::change_catalogs;
use super::config::with_request;
use super::job_request::{JobRequest, QueryPairs, requested_rules};
use super::operations::new_job::{NewJob, plan_new_job};
use super::operations::other_jobs::{has_name_by_chance, slot_of_sibling};
use super::persistent_catalog::{self, read_statements, require_secrets};
use super::recovery::require_data_served;
use super::user_code::{ScriptAuthor, admit_plan, require_artifacts};
use super::{Api, ApiError, ApiState, access, script_results, state_queries};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holdfast_common::config::{options, validation};
use holdfast_common::inject::{bugs, points};
use holdfast_common::limits::{IDEMPOTENCY_KEY_BYTES_MAX, JOB_TASKS_MAX, SQL_TEXT_BYTES_MAX};
use holdfast_common::plan_rules::PlanRules;
use holdfast_common::{JobId, inject};
use holdfast_dataflow::udf::artifacts_in;
use holdfast_machine::command::{Command, Response as Answered, SubmitOptions};
use holdfast_machine::operations::OperationKind;
use holdfast_plan_cache::PlannedJob;
use holdfast_raft::ProposeError;
use holdfast_rest::model::{ExplainResponse, explain_job, job_idempotency_key};
use holdfast_sql::{AnalyzedScript, JobKind, ScriptStep, SqlSession, without_stored_definitions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn sql_text(headers: &HeaderMap, body: &Bytes) -> Result<String, ApiError> {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    if kind.starts_with("application/json") || kind.starts_with("multipart/") {
        return Err(ApiError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!(
                "unsupported content type {kind}; the body must be the SQL text itself (text/plain or \
                 application/sql)"
            ),
        ));
    }
    if body.len() > SQL_TEXT_BYTES_MAX {
        return Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!(
                "the script is too large: it has {} bytes, and the limit is {SQL_TEXT_BYTES_MAX}",
                body.len()
            ),
        ));
    }
    let text = std::str::from_utf8(body).map_err(|e| {
        ApiError::bad_request(format!(
            "the script is not UTF-8: invalid byte at offset {}",
            e.valid_up_to()
        ))
    })?;
    if kind.starts_with("application/x-www-form-urlencoded") && text.contains("--") && !text.contains('\n') {
        return Err(ApiError::bad_request(
            "the script has a comment and no line breaks, so everything after '--' would be ignored: curl -d \
             removes line breaks, --data-binary does not",
        ));
    }
    if text.trim().is_empty() {
        return Err(ApiError::bad_request(
            "the script is empty: the body must be SQL text",
        ));
    }
    Ok(text.to_owned())
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get("idempotency-key") else {
        return Ok(None);
    };
    let text = value.to_str().map(str::trim).unwrap_or_default();
    if text.is_empty() || text.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"
        )));
    }
    Ok(Some(text.to_owned()))
}

/// A key that was used for another script is a mistake; taken for a repetition, this script would never run.
fn refuse_another_script(submitted: Option<&str>, body: &[u8]) -> Result<(), ApiError> {
    // The stored definitions may have changed between two tries.
    let repeated = String::from_utf8_lossy(body);
    match submitted {
        Some(sql)
            if !body.is_empty()
                && without_stored_definitions(sql) != without_stored_definitions(&repeated) =>
        {
            Err(ApiError::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "this Idempotency-Key belongs to a job with another script: use a new key for every submission, \
             and reuse one only with the same script",
            ))
        }
        _ => Ok(()),
    }
}

/// What a job's state fixes of its plan.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FixedPlanSettings {
    pub(super) rules: Option<PlanRules>,
    pub(super) max_parallelism: Option<u32>,
    /// That of the job's last rescale.
    pub(super) parallelism: Option<u32>,
}

pub(super) async fn planned_with(
    api: &Api,
    sql: String,
    settings: &BTreeMap<String, String>,
    fixed: FixedPlanSettings,
) -> Result<PlannedJob, ApiError> {
    let level = api.deps.handle.state().feature_level;
    let rules = fixed.rules.unwrap_or_else(|| requested_rules(settings, level));
    let mut settings = settings.clone();
    let stored = rules.store(&mut settings, level);
    stored.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let pairs = settings.iter().map(|(k, v)| (k.as_str(), v.as_str()));
    let mut base = with_request(&api.deps.config, pairs)?;
    for (key, value) in [
        (options::MAX_PARALLELISM.info.key, fixed.max_parallelism),
        (options::PARALLELISM_OVERRIDE.info.key, fixed.parallelism),
    ] {
        let set = value.map(|value| base.set(key, &value.to_string())).transpose();
        set.map_err(|error| ApiError::bad_request(error.to_string()))?;
    }
    let mut planned = state_queries::plan_script(api, sql, base).await?;
    admit_plan(api, &mut planned)?;
    if fixed.max_parallelism.is_none() {
        Arc::make_mut(&mut planned.graph).choose_key_groups();
        planned.fingerprint = planned.graph.fingerprint();
    }
    let graph = &planned.graph;
    let tasks: u64 = graph.vertices.iter().map(|v| u64::from(v.parallelism)).sum();
    if tasks > JOB_TASKS_MAX {
        return Err(ApiError::bad_request(format!(
            "the job would have {tasks} tasks, {} vertices with a parallelism of {}; the limit is \
             {JOB_TASKS_MAX}: set a smaller parallelism.default",
            graph.vertices.len(),
            graph.parallelism
        )));
    }
    Ok(planned)
}

/// Takes a script apart into its jobs.
async fn analyze(
    api: &Api,
    author: &ScriptAuthor,
    sql: &str,
    key: Option<&str>,
) -> Result<AnalyzedScript, ApiError> {
    let mut session = SqlSession::default();
    session.idempotency_key = key.map(str::to_owned);
    let (_, analyzed) = read_statements(api, author, &session, sql).await?;
    if !script_results::has_results(&analyzed) {
        analyzed.require_job()?;
    }
    Ok(analyzed)
}

/// As [`analyze`], on the leader, for a request that may be a repetition.
pub(super) async fn analyze_submission(
    api: &Api,
    sql: &str,
    key: Option<&str>,
) -> Result<AnalyzedScript, ApiError> {
    analyze(api, &ScriptAuthor::AtLeader, sql, key).await
}

/// Refuses what one request cannot do.
fn check_submission(analyzed: &AnalyzedScript, key: Option<&str>) -> Result<(), ApiError> {
    let jobs = analyzed.jobs().count();
    let refusal = if analyzed
        .steps
        .iter()
        .any(|step| matches!(step, ScriptStep::StopJob(_)))
    {
        "STOP JOB needs a client: run the script with `holdfast sql`, or send PATCH /v1/jobs/ID"
    } else if analyzed
        .jobs()
        .take(jobs.saturating_sub(1))
        .any(|job| job.kind == JobKind::Insert { waits: true })
    {
        "'table.dml-sync' makes each job wait for the previous one, which is not supported in a REST request: \
         run the script with `holdfast run`"
    } else if key.is_some_and(|key| job_idempotency_key(key, jobs).len() > IDEMPOTENCY_KEY_BYTES_MAX) {
        "Idempotency-Key is too long to append the numbers of the script's jobs: make it four characters \
         shorter"
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(refusal))
}

/// The job that the log has under a key. It must have this script.
fn submitted_before(api: &Api, key: Option<&str>, sql: &[u8]) -> Result<Option<JobId>, ApiError> {
    let state = api.deps.handle.state();
    let job = key.and_then(|key| state.submissions.get(key).copied());
    let job = job.filter(|_| !inject::bug(bugs::SUBMIT_TWICE));
    refuse_another_script(job.and_then(|job| state.jobs.get(&job)).map(|job| &*job.sql), sql)?;
    Ok(job)
}

fn job_json(job: JobId, existing: bool) -> Value {
    json!({ "jobid": job.to_string(), "jobUrl": format!("/v1/jobs/{job}"), "existing": existing })
}

/// The first job's fields, and all jobs.
fn accepted(
    jobs: Vec<Value>,
    analyzed: &AnalyzedScript,
    catalog_changes: &[String],
    results: Vec<Value>,
) -> Response {
    let mut body = jobs.first().cloned().unwrap_or_default();
    body["jobs"] = jobs.into();
    if analyzed.uses_persistent_catalog {
        body["catalog_changes"] = json!(catalog_changes);
    }
    if analyzed.uses_persistent_catalog || !results.is_empty() {
        body["results"] = results.into();
    }
    if !analyzed.without_effect.is_empty() {
        body["without_effect"] = json!(analyzed.without_effect);
    }
    if !analyzed.warnings.is_empty() {
        body["warnings"] = analyzed.warnings.iter().map(ToString::to_string).collect();
    }
    (StatusCode::ACCEPTED, Json(body)).into_response()
}

/// A job of a script before any is proposed.
enum PreparedSubmission {
    InLog(JobId),
    Planned(PlannedJob, Option<String>, SubmitOptions),
}

/// `POST /v1/jobs`: all jobs are planned before the first is proposed, so that a wrong script is refused as a whole, with
/// its line and column. Each job is an entry of its own; a repetition with the same key adds those that are missing.
pub(crate) async fn submit(
    State(api): ApiState,
    Query(parameters): QueryPairs,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    if validation::is_zookeeper_only(&api.deps.config) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            holdfast_coordinator::NO_STORAGE,
        ));
    }
    let request = JobRequest::parse(parameters)?;
    let key = idempotency_key(&headers)?;
    let key = key.as_deref();
    let read = async {
        let analyzed = analyze_submission(&api, &sql_text(&headers, &body)?, key).await?;
        check_submission(&analyzed, key).map(|()| analyzed)
    };
    let analyzed = match read.await {
        Ok(analyzed) => analyzed,
        // A retry may come without its script.
        Err(error) => {
            // Its first try may have dropped what its jobs read, and need not have submitted all of them.
            if key.is_some_and(|key| persistent_catalog::has_applied(&api, key, &body)) {
                let text = "an earlier try of this submission has changed the catalog, and the script cannot be read again now: \
                            see /v1/jobs for its jobs";
                return Err(ApiError::new(StatusCode::CONFLICT, text));
            }
            let job = submitted_before(&api, key, &body)?.ok_or(error)?;
            return Ok(accepted(
                vec![job_json(job, true)],
                &AnalyzedScript::default(),
                &[],
                Vec::new(),
            ));
        }
    };
    let plans = script_results::plans(&api, &analyzed, &request).await?;
    let (mut prepared, mut siblings) = (Vec::new(), Vec::new());
    for (script, number) in analyzed.jobs().zip(1..).collect::<Vec<_>>() {
        let key = key.map(|key| job_idempotency_key(key, number));
        // A retry is answered from the log without planning: what the script reads may be gone by now.
        if let Some(job) = submitted_before(&api, key.as_deref(), script.sql.as_bytes())? {
            prepared.push((script, PreparedSubmission::InLog(job), None));
            continue;
        }
        require_secrets(script)?;
        require_data_served(&api).await?;
        let NewJob {
            mut planned,
            restore,
            refusal,
            ..
        } = plan_new_job(&api, &script.sql, &request, key.as_deref()).await?;
        let refusal = match refusal {
            None => slot_of_sibling(&api, &planned.graph, &siblings).await,
            refusal => refusal,
        };
        if let Some(reason) = refusal {
            // The other job may be this submission's first try, which was still on its way into the log.
            if let Some(job) = submitted_before(&api, key.as_deref(), script.sql.as_bytes())? {
                prepared.push((script, PreparedSubmission::InLog(job), None));
                continue;
            }
            let from = if restore.is_some() { " from this state" } else { "" };
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("the job cannot start{from}: {reason}"),
            ));
        }
        let restored = match restore
            .as_ref()
            .map(|restore| &restore.initial_state.restore.kind)
        {
            Some(OperationKind::Restore { location, .. }) => Some(location.as_str()),
            _ => None,
        };
        require_artifacts(&api, &artifacts_in(&script.sql), restored).await?;
        if matches!(script.kind, JobKind::Query { .. }) {
            let settings = &mut Arc::make_mut(&mut planned.graph).settings;
            // Its client would get rows again after each rescale.
            settings.remove(options::SCHEDULER_MODE.info.key);
            // A cancellation is the usual end of a query, and nothing resumes it.
            let retention = settings.entry(options::CHECKPOINT_RETENTION.info.key.to_owned());
            retention.or_insert_with(|| "DELETE_ON_CANCELLATION".to_owned());
        }
        let (initial_state, report) = restore
            .map(|restore| (Box::new(restore.initial_state), restore.report))
            .unzip();
        let asks_for_unique_name = headers
            .get(header::IF_NONE_MATCH)
            .is_some_and(|value| value == "*");
        let has_unique_name =
            asks_for_unique_name && !has_name_by_chance(&api, &planned.graph, request.resumes).await;
        let options = SubmitOptions {
            initial_state,
            has_unique_name,
        };
        siblings.push(Arc::clone(&planned.graph));
        prepared.push((script, PreparedSubmission::Planned(planned, key, options), report));
    }
    let (mut ids, mut jobs) = (Vec::new(), Vec::new());
    let mut is_repeated = !prepared.is_empty();
    let mut prepared = prepared.into_iter();
    let mut catalog_changes = Vec::new();
    for step in &analyzed.steps {
        if let ScriptStep::ChangePersistentCatalog(script) = step {
            let changed = persistent_catalog::change(&api, script, access::user(&headers).as_deref()).await;
            catalog_changes.extend(changed.map_err(|error| error.after_jobs(&ids))?);
        }
        let next = matches!(step, ScriptStep::Run(_)).then(|| prepared.next());
        let Some((script, job, report)) = next.flatten() else {
            continue;
        };
        let (id, existing) = match job {
            PreparedSubmission::InLog(id) => (id, true),
            PreparedSubmission::Planned(planned, key, options) => {
                is_repeated = false;
                let submission = async {
                    // A job that continues from a savepoint must find the tables as it has left them.
                    if options.initial_state.is_none() {
                        change_catalogs(&api, key.as_deref(), &script.changes).await?;
                    }
                    propose_job(&api, &script.sql, planned, key, options).await
                };
                submission.await.map_err(|error| error.after_jobs(&ids))?
            }
        };
        let mut job = job_json(id, existing);
        if let Some(report) = report {
            job["state"] = json!(report);
        }
        if let JobKind::Query { limit, .. } = script.kind {
            job["query"] = true.into();
            if let Some(rows) = limit {
                job["limit"] = rows.into();
            }
        }
        ids.push(id);
        jobs.push(job);
    }
    for step in analyzed.steps.iter().filter(|_| !is_repeated).collect::<Vec<_>>() {
        if let ScriptStep::ChangeCatalogs(changes) = step {
            change_catalogs(&api, key, changes)
                .await
                .map_err(|error| error.after_jobs(&ids))?;
        }
    }
    let results = script_results::results(&api, &analyzed, plans).await;
    let results = results.map_err(|error| error.after_jobs(&ids))?;
    Ok(accepted(jobs, &analyzed, &catalog_changes, results))
}

/// Logs a job. Returns its id, and whether the log had it before.
async fn propose_job(
    api: &Api,
    sql: &str,
    mut planned: PlannedJob,
    key: Option<String>,
    options: SubmitOptions,
) -> Result<(JobId, bool), ApiError> {
    let mut tries = 1;
    loop {
        state_queries::read_latest_checkpoint(api, &mut planned)?;
        let outcome = propose_plan(api, sql, planned.clone(), key.clone(), options.clone()).await;
        let is_rejected = outcome
            .as_ref()
            .is_err_and(|error| error.status() == StatusCode::CONFLICT);
        if !is_rejected
            || tries == state_queries::CHECKPOINT_TRIES_MAX
            || !state_queries::has_lost_checkpoint(api, &planned)
        {
            return outcome;
        }
        tries += 1;
    }
}

async fn propose_plan(
    api: &Api,
    sql: &str,
    planned: PlannedJob,
    key: Option<String>,
    options: SubmitOptions,
) -> Result<(JobId, bool), ApiError> {
    api.deps.planner.cache_plan(sql, &planned);
    let PlannedJob { graph, fingerprint } = planned;
    let command = Command::SubmitJob {
        job: JobId(api.deps.random.next_u128()),
        name: graph.name.clone(),
        sql: sql.to_owned(),
        settings: graph.settings.clone(),
        fingerprint,
        parallelism: graph.parallelism,
        max_parallelism: graph.max_parallelism,
        idempotency_key: key,
        options,
    };
    inject::point(points::LEADER_SUBMIT).map_err(|error| ProposeError::Unknown(error.to_string()))?;
    match api.propose(command).await? {
        Answered::Submitted { job, existing } => {
            if existing {
                // It came into the log while this one was planned.
                refuse_another_script(
                    api.deps.handle.state().jobs.get(&job).map(|job| &*job.sql),
                    sql.as_bytes(),
                )?;
            } else {
                tracing::info!(%job, "job submitted");
            }
            Ok((job, existing))
        }
        other => Err(unexpected(&other)),
    }
}

pub(super) fn unexpected(answer: &Answered) -> ApiError {
    ApiError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("unexpected response from the log: {answer:?}"),
    )
}

/// `POST /v1/sql/explain`.
pub(crate) async fn explain(
    State(api): ApiState,
    Query(parameters): QueryPairs,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<ExplainResponse>, ApiError> {
    let request = JobRequest::parse(parameters)?;
    let author = ScriptAuthor::Admin(headers.get(header::AUTHORIZATION).cloned());
    let analyzed = analyze(&api, &author, &sql_text(&headers, &body)?, None).await?;
    let mut jobs = Vec::new();
    for sql in analyzed.scripts().collect::<Vec<_>>() {
        let new = plan_new_job(&api, sql, &request, None).await?;
        let graph = &new.planned.graph;
        let mut job = explain_job(graph, api.deps.registry.as_ref(), holdfast_sql::explain(graph));
        job.state = new.restore.map(|restore| restore.report);
        job.restore_error = new.refusal;
        jobs.push(job);
    }
    Ok(Json(ExplainResponse::of(jobs, &analyzed.warnings)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn only_text_is_taken_for_a_script() {
        let mut headers = HeaderMap::new();
        assert!(sql_text(&headers, &Bytes::from_static(b"SELECT 1")).is_ok());
        assert!(sql_text(&headers, &Bytes::from_static(b"  \n")).is_err());
        assert!(sql_text(&headers, &Bytes::from_static(b"SELECT '\xff'")).is_err());
        assert!(sql_text(&headers, &Bytes::from(vec![b'x'; SQL_TEXT_BYTES_MAX + 1])).is_err());
        let form = HeaderValue::from_static("application/x-www-form-urlencoded");
        headers.insert(header::CONTENT_TYPE, form);
        assert!(sql_text(&headers, &Bytes::from_static(b"SELECT 1 -- one")).is_err());
        assert!(sql_text(&headers, &Bytes::from_static(b"SELECT 1 -- one\n")).is_ok());
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        assert!(sql_text(&headers, &Bytes::from_static(b"{}")).is_err());
    }

    #[test]
    fn an_idempotency_key_is_bounded() {
        let mut headers = HeaderMap::new();
        assert!(idempotency_key(&headers).unwrap().is_none());
        headers.insert("idempotency-key", HeaderValue::from_static("k-1"));
        assert_eq!(idempotency_key(&headers).unwrap().as_deref(), Some("k-1"));
        headers.insert(
            "idempotency-key",
            HeaderValue::from_str(&"k".repeat(300)).unwrap(),
        );
        assert!(idempotency_key(&headers).is_err());
    }

    #[test]
    fn a_key_belongs_to_one_script() {
        let body = Bytes::from_static(b"SELECT 1");
        assert!(refuse_another_script(Some("SELECT 1"), &body).is_ok());
        assert!(refuse_another_script(None, &body).is_ok());
        assert!(refuse_another_script(Some("SELECT 2"), &body).is_err());
    }
}
