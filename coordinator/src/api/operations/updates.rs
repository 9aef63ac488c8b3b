//! Updates: a new script for a job, planned and compared with the job's state before anything changes.

use super::rescales::require_slots;
use super::restore::{allows_loss, require_key_groups};
use super::{ApiState, conflict, job_of, report_for_log, request, request_id, require_level};
use crate::api::submit::{FixedPlanSettings, analyze_submission, idempotency_key, planned_with, sql_text};
use crate::api::view::operations as views;
use crate::api::{Api, ApiError, access, persistent_catalog};
use crate::leader::cleaner::stored;
use crate::leader::io::{ManifestCache, read_manifest};
use crate::leader::operations::current_state;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use holdfast_common::config::options;
use holdfast_common::{features, secrets};
use holdfast_dataflow::compatibility::{ChangedSetting, StateReport, compare};
use holdfast_machine::operations::OperationKind;
use holdfast_machine::state::Job;
use holdfast_plan_cache::PlannedJob;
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
        options::PLAN_LEVEL.info.key,
        options::MAX_PARALLELISM.info.key,
        options::RECOVERY_PATH.info.key,
        options::RECOVERY_ALLOWS_LOSS.info.key,
        options::RECOVERY_CLAIM_MODE.info.key,
    ];
    let keys: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
    let changed = keys
        .into_iter()
        .filter(|key| from.get(*key) != to.get(*key) && !ignored.contains(&key.as_str()));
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
fn lines_of(script: &str) -> impl Iterator<Item = &str> {
    script
        .trim_end()
        .lines()
        .map(|line| line.trim_start_matches(['\u{feff}']))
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

async fn draft(
    api: &Api,
    job: &Job,
    settings: &SettingsMap,
    script: String,
    key: Option<&str>,
) -> Result<UpdateDraft, ApiError> {
    require_level(api)?;
    let analyzed = analyze_submission(api, &script, key).await?;
    let sql = match analyzed.jobs().collect::<Vec<_>>()[..] {
        [only] if matches!(only.kind, JobKind::Insert { .. }) => only.sql.clone(),
        _ => {
            return Err(ApiError::bad_request(
                "the script of an update must have exactly one INSERT or one STATEMENT SET",
            ));
        }
    };
    let number = |key: &str| job.settings.get(key).and_then(|value| value.parse().ok());
    let mut fixed = FixedPlanSettings {
        plan_level: number(options::PLAN_LEVEL.info.key).or(Some(features::PLAN_LEVELS - 1)),
        max_parallelism: Some(job.max_parallelism),
        parallelism: number(options::PARALLELISM_OVERRIDE.info.key),
    };
    let key = options::PARALLELISM.info.key;
    // A job that was started with `-p 3` does not shrink to the cluster's default because its update names no parallelism.
    let mut settings = settings.clone();
    if let Some(parallelism) = job.settings.get(key) {
        settings
            .entry(key.to_owned())
            .or_insert_with(|| parallelism.clone());
    }
    let settings = &settings;
    let mut planned = planned_with(api, sql.clone(), settings, fixed).await?;
    if planned.graph.settings.get(key) != job.settings.get(key) && fixed.parallelism.take().is_some() {
        planned = planned_with(api, sql.clone(), settings, fixed).await?;
    }
    let graph = &planned.graph;
    require_key_groups(graph, job.max_parallelism)?;
    let current = current_state(&api.deps.planner, api.deps.snapshots.as_ref(), job).await;
    let (stored, is_drained) =
        current.map_err(|error| ApiError::new(StatusCode::BAD_GATEWAY, error.to_string()))?;
    let mut report = compare(&stored, graph, is_drained).report;
    report.set_sizes(&sizes(api, job).await.unwrap_or_default());
    report.settings = changed_settings(&job.settings, &graph.settings);
    let is_same_script = lines_of(&sql).eq(lines_of(&job.sql));
    Ok(UpdateDraft {
        is_unchanged: is_same_script && report.settings.is_empty(),
        sql,
        planned,
        report,
        analyzed,
    })
}

/// `POST /jobs/:id/updates/explain`.
pub(super) async fn explain(
    State(api): ApiState,
    Path(job): Path<String>,
    Query(settings): Query<SettingsMap>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let draft = draft(
        &api,
        &*job_of(&api, &job)?,
        &settings,
        sql_text(&headers, &body)?,
        None,
    )
    .await?;
    let refusal = draft.report.refusal(allows_loss(&draft.planned.graph));
    Ok(Json(
        json!({ "unchanged": draft.is_unchanged, "state": draft.report, "refusal": refusal }),
    ))
}

/// `POST /jobs/:id/updates`.
pub(super) async fn update(
    State(api): ApiState,
    Path(job): Path<String>,
    Query(settings): Query<SettingsMap>,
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
            "job {} has ended: it is {}",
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
    let draft = draft(&api, &job, &settings, sql_text(&headers, &body)?, Some(&id)).await?;
    draft
        .analyzed
        .jobs()
        .try_for_each(persistent_catalog::require_secrets)?;
    if draft.is_unchanged {
        draft.change_catalog(&api, &headers).await?;
        return Ok(Json(json!({ "unchanged": true })).into_response());
    }
    let graph = &draft.planned.graph;
    let allows_loss = allows_loss(graph);
    if let Some(reason) = draft.report.refusal(allows_loss) {
        return Err(conflict(format!("cannot update job {}: {reason}", job.id)));
    }
    require_slots(&api, &job, graph.parallelism)?;
    draft.change_catalog(&api, &headers).await?;
    api.deps.planner.cache_plan(&draft.sql, &draft.planned);
    let kind = OperationKind::Update {
        sql: draft.sql,
        settings: graph.settings.clone(),
        allows_loss,
    };
    request(&api, job.id, &id, kind, report_for_log(&draft.report)).await?;
    accepted(Some(draft.report))
}
