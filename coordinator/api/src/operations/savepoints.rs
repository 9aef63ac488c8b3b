//! Flink's routes for checkpoints on request, savepoints, stops and the disposal of savepoints.

use super::throwable::failure_cause;
use super::{ApiState, accepted, conflict, find, job_of, parse, request, request_id};
use crate::{Api, ApiError};
use axum::Json;
use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use holdfast_common::config::options;
use holdfast_common::{keygroup, layout, secrets};
use holdfast_machine::operations::{AfterSavepoint, OperationKind};
use holdfast_rest::model::OperationInfo;
use holdfast_storage::savepoint::{self, Savepoint};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CheckpointBody {
    checkpoint_type: Option<String>,
    trigger_id: Option<String>,
}

/// Of both routes, which Flink spells differently. Both of its formats are the one that Holdfast has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SavepointBody {
    #[serde(alias = "target-directory")]
    target_directory: Option<String>,
    #[serde(rename = "cancel-job")]
    cancel_job: Option<bool>,
    drain: Option<bool>,
    format_type: Option<String>,
    trigger_id: Option<String>,
}

#[derive(Deserialize)]
struct DisposalBody {
    #[serde(rename = "savepoint-path")]
    path: String,
}

fn one_of(field: &str, value: Option<&str>, words: &[&str]) -> Result<(), ApiError> {
    match value.filter(|value| !words.iter().any(|word| word.eq_ignore_ascii_case(value))) {
        Some(other) => Err(ApiError::bad_request(format!(
            "invalid {field} '{other}'; expected {}",
            words.join(", ")
        ))),
        None => Ok(()),
    }
}

/// `POST /jobs/:id/checkpoints`.
pub(super) async fn checkpoint(
    State(api): ApiState,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let body: CheckpointBody = parse(&body)?;
    one_of(
        "checkpointType",
        body.checkpoint_type.as_deref(),
        &["CONFIGURED", "FULL", "INCREMENTAL"],
    )?;
    let is_full = body
        .checkpoint_type
        .is_some_and(|kind| kind.eq_ignore_ascii_case("FULL"));
    let (job, id) = (job_of(&api, &job)?.id, request_id(&api, body.trigger_id)?);
    request(
        &api,
        job,
        &id,
        OperationKind::Checkpoint { is_full },
        Bytes::new(),
    )
    .await
}

/// `POST /jobs/:id/savepoints`.
pub(super) async fn savepoint(
    State(api): ApiState,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let body: SavepointBody = parse(&body)?;
    let after = if body.cancel_job == Some(true) {
        AfterSavepoint::Cancel
    } else {
        AfterSavepoint::Continue
    };
    request_savepoint(&api, &job, body, after).await
}

/// `POST /jobs/:id/stop`.
pub(super) async fn stop(
    State(api): ApiState,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let body: SavepointBody = parse(&body)?;
    let after = if body.drain == Some(true) {
        AfterSavepoint::Drain
    } else {
        AfterSavepoint::Stop
    };
    request_savepoint(&api, &job, body, after).await
}

async fn request_savepoint(
    api: &Api,
    job: &str,
    body: SavepointBody,
    after: AfterSavepoint,
) -> Result<Response, ApiError> {
    one_of(
        "formatType",
        body.format_type.as_deref(),
        &["CANONICAL", "NATIVE"],
    )?;
    let (job, id) = (job_of(api, job)?, request_id(api, body.trigger_id)?);
    if job.operation(&id).is_some() {
        return Ok(accepted(&id));
    }
    let named = body.target_directory.as_deref().unwrap_or_default();
    if let Some(reference) = secrets::references(named).next() {
        return Err(ApiError::bad_request(format!(
            "the reference {reference} in the savepoint's directory is not resolved; write the directory out"
        )));
    }
    let store = api.deps.snapshots.store().await?;
    let key = options::SAVEPOINT_DIR.info.key;
    let of_cluster = api
        .deps
        .config
        .get_optional(&options::SAVEPOINT_DIR)
        .ok()
        .flatten();
    let directories = [body.target_directory, job.settings.get(key).cloned(), of_cluster];
    let directory = directories
        .into_iter()
        .flatten()
        .find(|directory| !directory.trim().is_empty());
    let directory =
        savepoint::normalize_url(&directory.unwrap_or_else(|| format!("{}/savepoints", store.url())))?;
    let location = format!(
        "{}/{}",
        directory.trim_end_matches('/'),
        layout::savepoint_name(job.id, &id)
    );
    // An id that the job has forgotten may come again, and a failure would then delete that savepoint.
    if Savepoint::open(&location, store.settings()).await.is_ok() {
        return Err(conflict(format!(
            "'{location}' already exists; use another triggerId"
        )));
    }
    savepoint::probe(&store, &location).await?;
    request(
        api,
        job.id,
        &id,
        OperationKind::Savepoint { location, after },
        Bytes::new(),
    )
    .await
}

/// Flink's answer for a request, with `result` once it has completed.
fn status(operation: &OperationInfo, result: Value, failure_field: &str) -> Json<Value> {
    let outcome = match &operation.failure {
        Some(reason) => json!({ failure_field: failure_cause(reason) }),
        None if operation.ended_ms.is_some() => result,
        None => return Json(json!({ "status": { "id": "IN_PROGRESS" }, "operation": null })),
    };
    Json(json!({ "status": { "id": "COMPLETED" }, "operation": outcome }))
}

/// `GET /jobs/:id/checkpoints/:request`.
pub(super) async fn checkpoint_status(
    State(api): ApiState,
    Path(path): Path<(String, String)>,
) -> Result<Json<Value>, ApiError> {
    let operation = find(&api, &path)?;
    Ok(status(
        &operation,
        json!({ "checkpointId": operation.checkpoint }),
        "failureCause",
    ))
}

/// `GET /jobs/:id/savepoints/:request`, also of a stop.
pub(super) async fn savepoint_status(
    State(api): ApiState,
    Path(path): Path<(String, String)>,
) -> Result<Json<Value>, ApiError> {
    let operation = find(&api, &path)?;
    Ok(status(
        &operation,
        json!({ "location": operation.location }),
        "failure-cause",
    ))
}

/// The id of a disposal that has completed. Its second half shows that its first was given out as one, so that every leader can
/// answer for it without a record.
fn disposal_id(generated: u64) -> String {
    format!(
        "{generated:016x}{:016x}",
        keygroup::key_hash(&generated.to_be_bytes())
    )
}

/// `POST /savepoint-disposal`. It answers when the savepoint is deleted, and can be repeated until then.
pub(super) async fn dispose(State(api): ApiState, body: Bytes) -> Result<Json<Value>, ApiError> {
    let body: DisposalBody = parse(&body)?;
    let store = api.deps.snapshots.store().await?;
    let found = Savepoint::open(&body.path, store.settings()).await?;
    for job in api.deps.handle.state().jobs.values() {
        let restore = job.pending_restore().map(|restore| &restore.request.kind);
        if matches!(restore, Some(OperationKind::Restore { location, .. }) if *location == found.url) {
            return Err(conflict(format!(
                "job {} is being restored from '{}'; try again when it runs",
                job.id, found.url
            )));
        }
    }
    found.dispose().await?;
    tracing::info!(savepoint = found.url, "savepoint deleted");
    Ok(Json(
        json!({ "request-id": disposal_id(api.deps.random.next_u64()) }),
    ))
}

/// `GET /savepoint-disposal/:request`.
pub(super) async fn disposal_status(Path(id): Path<String>) -> Result<Json<Value>, ApiError> {
    let generated = id.get(..16).and_then(|half| u64::from_str_radix(half, 16).ok());
    match generated.is_some_and(|generated| disposal_id(generated) == id) {
        true => Ok(Json(json!({ "status": { "id": "COMPLETED" }, "operation": {} }))),
        false => Err(ApiError::not_found(format!(
            "there is no savepoint disposal {id}"
        ))),
    }
}
