//! Updates: a new script for a job, planned and compared with the job's state before anything changes.

use super::losses::unaccepted_loss;
use super::new_job::{plan_new_job, require_autoscaler_ranges, require_effective_options};
use super::other_jobs::taken_slot;
use super::rescales::require_slots;
use super::restore::{StateSuccessor, allows_loss, refusal};
use super::{ApiState, conflict, job_of, report_for_log, request, request_id};
use crate::job_request::{JobRequest, QueryPairs};
use crate::submit::{FixedPlanSettings, analyze_submission, idempotency_key, planned_with, sql_text};
use crate::user_code::require_artifacts;
use crate::view::memory::added_ttl_warning;
use crate::view::operations as views;
use crate::{Api, ApiError, access, persistent_catalog};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holdfast_common::config::options;
use holdfast_common::plan_rules::{PLAN_RULE_KEYS, PlanRules};
use holdfast_common::secrets;
use holdfast_coordinator::leader::cleaner::stored;
use holdfast_coordinator::leader::io::{ManifestCache, read_manifest};
use holdfast_coordinator::leader::operations::current_state;
use holdfast_dataflow::compatibility::{ChangedSetting, StateReport, compare_with, has_other_plan};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::artifacts_in;
use holdfast_machine::operations::OperationKind;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_plan_cache::PlannedJob;
use holdfast_rest::model::Resumption;
use holdfast_sql::{AnalyzedScript, JobKind};
use holdfast_storage::savepoint::operator_bytes;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

type SettingsMap = BTreeMap<String, String>;

/// A new script, compared with its job.
struct UpdateDraft {
    sql: String,
    planned: PlannedJob,
    report: StateReport,
    is_unchanged: bool,
    analyzed: AnalyzedScript,
}

impl UpdateDraft {
    /// Executes the script's DDL in persistent catalogs.
    async fn change_catalog(&self, api: &Api, headers: &HeaderMap) -> Result<(), ApiError> {
        for script in self.analyzed.catalog_scripts().collect::<Vec<_>>() {
            persistent_catalog::change(api, script, access::user(headers).as_deref()).await?;
        }
        Ok(())
    }
}

/// The settings that differ, but for those that the cluster sets or that count only when a job starts.
fn changed_settings(from: &SettingsMap, to: &SettingsMap) -> Vec<ChangedSetting> {
    let ignored = [
        options::MAX_PARALLELISM.info.key,
        options::PLAN_HELD_FILTERS.info.key,
        options::RECOVERY_PATH.info.key,
        options::RECOVERY_ALLOWS_LOSS.info.key,
        options::RECOVERY_CLAIM_MODE.info.key,
        options::USER_CODE_REQUIRED.info.key,
    ];
    let keys: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
    let changed = keys
        .into_iter()
        .filter(|key| from.get(*key) != to.get(*key))
        .filter(|key| !ignored.contains(&key.as_str()) && !PLAN_RULE_KEYS.contains(&key.as_str()));
    let shown =
        |key: &String, settings: &SettingsMap| settings.get(key).map(|value| secrets::shown(key, value));
    changed
        .map(|key| ChangedSetting {
            key: key.clone(),
            from: shown(key, from),
            to: shown(key, to),
        })
        .collect()
}

/// A checkout on Windows has other line ends, and an editor there may add a byte order mark.
pub(super) fn is_same_script(one: &str, other: &str) -> bool {
    fn lines_of(script: &str) -> impl Iterator<Item = &str> {
        let lines = script.trim_end().lines();
        lines.map(|line| line.trim_start_matches(['\u{feff}']))
    }
    lines_of(one).eq(lines_of(other))
}

/// Whether a script is a job's own, apart from its comments and its layout.
pub(super) async fn is_same_job(api: &Api, job: &Job, sql: &str, planned: &JobGraph) -> bool {
    let has_same_plan = |former: &JobGraph| {
        let tables = |graph: &JobGraph| {
            let operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
            Vec::from_iter(operators.map(|node| node.table().map(|table| table.options.clone())))
        };
        // The job may be from a version that chose other key groups.
        let with_its_key_groups = JobGraph {
            max_parallelism: former.max_parallelism,
            ..planned.clone()
        };
        former.fingerprint() == with_its_key_groups.fingerprint() && tables(former) == tables(planned)
    };
    is_same_script(sql, &job.sql) || api.graph(job).await.is_some_and(|former| has_same_plan(&former))
}

/// The sizes of the operators in the job's newest checkpoint. An update does not depend on them.
async fn sizes(api: &Api, job: &Job) -> Option<BTreeMap<String, u64>> {
    let (snapshots, newest) = (api.deps.snapshots.as_ref(), stored(job.latest_restorable()?));
    let manifest = read_manifest(snapshots, &ManifestCache::default(), job.id, &newest)
        .await
        .ok()?;
    operator_bytes(&snapshots.store().await.ok()?, &manifest)
        .await
        .ok()
}

/// The script of the only job in an update's script.
fn only_insert(analyzed: &AnalyzedScript) -> Result<String, ApiError> {
    match analyzed.jobs().collect::<Vec<_>>()[..] {
        [only] if matches!(only.kind, JobKind::Insert { .. }) => Ok(only.sql.clone()),
        _ => Err(ApiError::bad_request(
            "the script of an update must have exactly one INSERT or one STATEMENT SET",
        )),
    }
}

/// Plans a script with a job's key groups, and with its parallelism unless the script or the settings change that.
pub(super) async fn planned_in_place_of(
    api: &Api,
    job: &Job,
    sql: &str,
    settings: &SettingsMap,
    rules: PlanRules,
) -> Result<PlannedJob, ApiError> {
    let rescaled = job.settings.get(options::PARALLELISM_OVERRIDE.info.key);
    let mut fixed = FixedPlanSettings {
        rules: Some(rules),
        max_parallelism: Some(job.max_parallelism),
        parallelism: rescaled.and_then(|value| value.parse().ok()),
    };
    let key = options::PARALLELISM.info.key;
    // A job that was started with `-p 3` does not shrink to the cluster's default because its update names no parallelism.
    let mut settings = settings.clone();
    if let Some(parallelism) = job.settings.get(key) {
        settings
            .entry(key.to_owned())
            .or_insert_with(|| parallelism.clone());
    }
    let planned = planned_with(api, sql.to_owned(), &settings, fixed).await?;
    if planned.graph.settings.get(key) != job.settings.get(key) && fixed.parallelism.take().is_some() {
        return planned_with(api, sql.to_owned(), &settings, fixed).await;
    }
    Ok(planned)
}

async fn draft(
    api: &Api,
    job: &Job,
    asked: &JobRequest,
    script: String,
    key: Option<&str>,
) -> Result<UpdateDraft, ApiError> {
    let analyzed = analyze_submission(api, &script, key).await?;
    let sql = only_insert(&analyzed)?;
    let mut current = current_state(&api.deps.planner, api.deps.snapshots.as_ref(), job).await;
    if current.is_err() {
        // Planning takes time, in which the job may have completed a checkpoint and deleted the one before.
        let job = job_of(api, &job.id.to_string())?;
        current = current_state(&api.deps.planner, api.deps.snapshots.as_ref(), &job).await;
    }
    let (stored, is_drained) =
        current.map_err(|error| ApiError::new(StatusCode::BAD_GATEWAY, error.to_string()))?;
    let successor = StateSuccessor {
        sql: &sql,
        request: asked,
        replaced: Some(job),
        max_parallelism: job.max_parallelism,
    };
    let rules = PlanRules::of_job(&job.settings);
    let planned = successor.fitted_to_state(api, &stored, rules, is_drained).await?;
    let graph = &planned.graph;
    require_autoscaler_ranges(graph, Some(job))?;
    let mut report = compare_with(&stored, graph, is_drained, &asked.options).report;
    report.set_sizes(&sizes(api, job).await.unwrap_or_default());
    let changed = changed_settings(&job.settings, &graph.settings);
    let former = api.graph(job).await;
    require_effective_options(api, graph, former.as_deref())?;
    let slots =
        |graph: &JobGraph| Vec::from_iter(graph.tables_with_leftovers().map(|table| table.leftover.clone()));
    if former
        .as_deref()
        .is_some_and(|former| slots(former) != slots(graph))
        && let Some(reason) = taken_slot(api, graph, Some(job.id), false).await
    {
        return Err(conflict(format!("cannot update job {}: {reason}", job.id)));
    }
    // A rule that changes nothing of the plan is not worth a new attempt.
    let is_replanned = former.is_some_and(|former| has_other_plan(&former, graph));
    let is_unchanged =
        is_same_script(&sql, &job.sql) && changed.is_empty() && asked.options.is_empty() && !is_replanned;
    report.settings.extend(changed);
    if !asked.options.resets_state {
        report.warnings.extend(added_ttl_warning(job, &graph.settings));
    }
    Ok(UpdateDraft {
        is_unchanged,
        sql,
        planned,
        report,
        analyzed,
    })
}

/// Whether a job has read all its input with these settings. Another parallelism or plan rule is no reason to run it again.
fn has_finished(job: &Job, settings: &SettingsMap) -> bool {
    let parallelism = [
        options::PARALLELISM.info.key,
        options::PARALLELISM_OVERRIDE.info.key,
    ];
    let location = settings.get(options::RECOVERY_PATH.info.key);
    job.status == JobStatus::Finished
        && job.last_state().is_none()
        && (location.is_none() || location == job.settings.get(options::RECOVERY_PATH.info.key))
        && changed_settings(&job.settings, settings)
            .iter()
            .all(|setting| parallelism.contains(&setting.key.as_str()))
}

/// What the job that takes an ended job's place would do.
async fn explain_resumption(
    api: &Api,
    job: &Job,
    mut asked: JobRequest,
    script: String,
) -> Result<Value, ApiError> {
    let sql = only_insert(&analyze_submission(api, &script, None).await?)?;
    // The savepoint that a finished job has started from may be gone, so this comes first.
    let plain = planned_with(api, sql.clone(), &asked.settings, FixedPlanSettings::default()).await?;
    if asked.options.is_empty()
        && has_finished(job, &plain.graph.settings)
        && is_same_job(api, job, &sql, &plain.graph).await
    {
        return Ok(
            json!({ "unchanged": true, "state": null, "refusal": null, "ended": Resumption::default() }),
        );
    }
    asked.resumes = Some(job.id);
    let new = plan_new_job(api, &sql, &asked, None).await?;
    let report = new.restore.map(|restore| restore.report);
    Ok(json!({ "unchanged": false, "state": report, "refusal": new.refusal, "ended": new.resumption }))
}

/// `POST /jobs/:id/updates/explain`.
pub(super) async fn explain(
    State(api): ApiState,
    Path(job): Path<String>,
    Query(parameters): QueryPairs,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let (job, asked) = (job_of(&api, &job)?, JobRequest::parse(parameters)?);
    let script = sql_text(&headers, &body)?;
    if job.status.is_terminal() {
        return explain_resumption(&api, &job, asked, script).await.map(Json);
    }
    let mut draft = draft(&api, &job, &asked, script, None).await?;
    // The report names only the rules that the cluster can store.
    if draft.is_unchanged
        && api.deps.handle.state().feature_level < holdfast_common::features::FEATURE_LEVEL
        && let Some(outdated) = crate::outdated_plans::warning(&api, &job).await
    {
        (draft.report.warnings).push(format!("{}; {}", outdated.message, outdated.advice));
    }
    let graph = &draft.planned.graph;
    let refusal = refusal(&draft.report, graph)
        .or_else(|| unaccepted_loss(&job, graph).filter(|_| !draft.is_unchanged));
    Ok(Json(
        json!({ "unchanged": draft.is_unchanged, "state": draft.report, "refusal": refusal }),
    ))
}

/// `POST /jobs/:id/updates`.
pub(super) async fn update(
    State(api): ApiState,
    Path(job): Path<String>,
    Query(parameters): QueryPairs,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let (job, id) = (job_of(&api, &job)?, request_id(&api, idempotency_key(&headers)?)?);
    let accepted = |report: Option<StateReport>| {
        let body = json!({ "request-id": id, "unchanged": false, "state": report });
        Ok((StatusCode::ACCEPTED, Json(body)).into_response())
    };
    if let Some(known) = job.operation(&id) {
        return accepted(views::info(known).state);
    }
    if job.status.is_terminal() {
        return Err(conflict(format!(
            "job {0} has ended: it is {1}; POST /v1/jobs?resume={0} resumes it",
            job.id,
            job.status.as_str()
        )));
    }
    // Its script is not certain yet.
    if job
        .operations
        .iter()
        .any(|operation| operation.is_update() && operation.is_open())
    {
        return Err(conflict(format!(
            "job {} is being updated; wait until that update has completed or failed",
            job.id
        )));
    }
    let asked = JobRequest::parse(parameters)?;
    let draft = draft(&api, &job, &asked, sql_text(&headers, &body)?, Some(&id)).await?;
    draft
        .analyzed
        .jobs()
        .try_for_each(persistent_catalog::require_secrets)?;
    require_artifacts(&api, &artifacts_in(&draft.sql), None).await?;
    if draft.is_unchanged {
        draft.change_catalog(&api, &headers).await?;
        return Ok(Json(json!({ "unchanged": true })).into_response());
    }
    let graph = &draft.planned.graph;
    if let Some(reason) = refusal(&draft.report, graph).or_else(|| unaccepted_loss(&job, graph)) {
        return Err(conflict(format!("cannot update job {}: {reason}", job.id)));
    }
    require_slots(&api, &job, graph.parallelism)?;
    draft.change_catalog(&api, &headers).await?;
    api.deps.planner.cache_plan(&draft.sql, &draft.planned);
    let kind = OperationKind::Update {
        sql: draft.sql,
        settings: graph.settings.clone(),
        allows_loss: allows_loss(graph),
        resets: asked.options.encode().into(),
    };
    request(&api, job.id, &id, kind, report_for_log(&draft.report)).await?;
    accepted(Some(draft.report))
}
