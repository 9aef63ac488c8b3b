//! Requests for checkpoints, savepoints, updates and rescales. Each is logged as an operation, which the leader executes. The
//! response is the request's id, which makes retries idempotent.

mod later_output;
mod losses;
pub(super) mod new_job;
pub(super) mod other_jobs;
mod replaced_state;
mod reruns;
mod rescales;
mod resnapshots;
pub(super) mod restore;
mod savepoints;
mod throwable;
mod updates;

use super::ApiState;
use super::jobs::find_job;
use super::view::operations::{self as views};
use super::{Api, ApiError};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use bytes::Bytes;
use holdfast_common::JobId;
use holdfast_common::limits::{IDEMPOTENCY_KEY_BYTES_MAX, STATE_REPORT_BYTES_MAX};
use holdfast_dataflow::compatibility::StateReport;
use holdfast_machine::command::Command;
use holdfast_machine::operations::{OperationKind, OperationRequest};
use holdfast_machine::state::Job;
use holdfast_rest::model::{OperationInfo, OperationList};
use holdfast_storage::savepoint::SavepointError;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::sync::Arc;

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/jobs/{job}/operations", get(list))
        .route("/jobs/{job}/operations/{request}", get(one))
        .route("/jobs/{job}/checkpoints", post(savepoints::checkpoint))
        .route(
            "/jobs/{job}/checkpoints/{request}",
            get(savepoints::checkpoint_status),
        )
        .route("/jobs/{job}/savepoints", post(savepoints::savepoint))
        .route(
            "/jobs/{job}/savepoints/{request}",
            get(savepoints::savepoint_status),
        )
        .route("/jobs/{job}/stop", post(savepoints::stop))
        .route("/savepoint-disposal", post(savepoints::dispose))
        .route("/savepoint-disposal/{request}", get(savepoints::disposal_status))
        .route("/jobs/{job}/updates", post(updates::update))
        .route("/jobs/{job}/updates/explain", post(updates::explain))
        .route("/jobs/{job}/resnapshots", post(resnapshots::resnapshot))
        .route("/jobs/{job}/accepted-losses/{loss}", put(losses::accept))
        .route("/jobs/{job}/rescales", post(rescales::rescale))
        .route(
            "/jobs/{job}/resource-requirements",
            get(rescales::requirements).put(rescales::require),
        )
}

impl From<SavepointError> for ApiError {
    fn from(error: SavepointError) -> Self {
        match error {
            // Clients repeat a request after 502 and 503, and the cause is mostly a wrong directory or a missing right.
            SavepointError::Unavailable(_) => Self::new(StatusCode::FAILED_DEPENDENCY, error.to_string()),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

pub(super) fn conflict(message: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, message)
}

pub(super) fn require_feature(api: &Api, needed: u32, what: &str) -> Result<(), ApiError> {
    let level = api.deps.handle.state().feature_level;
    if level >= needed {
        return Ok(());
    }
    Err(conflict(format!(
        "{what} need feature level {needed}, and the cluster is at {level}; finish the upgrade with \
         `holdfast features enable`"
    )))
}

pub(super) fn job_of(api: &Api, text: &str) -> Result<Arc<Job>, ApiError> {
    let moment = api.moment();
    let id = find_job(&moment, text)?.id;
    Ok(Arc::clone(&moment.state.jobs[&id]))
}

/// A request's JSON. Flink takes an empty body for an empty object.
pub(super) fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, ApiError> {
    let json = if body.trim_ascii().is_empty() {
        &b"{}"[..]
    } else {
        body
    };
    serde_json::from_slice(json)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

/// The client's id for its request, or a new one.
fn request_id(api: &Api, given: Option<String>) -> Result<String, ApiError> {
    let id = given.unwrap_or_else(|| format!("{:032x}", api.deps.random.next_u128()));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    if id.is_empty() || id.len() > IDEMPOTENCY_KEY_BYTES_MAX || !id.bytes().all(is_plain) {
        return Err(ApiError::bad_request(format!(
            "invalid request id; expected 1 to {IDEMPOTENCY_KEY_BYTES_MAX} letters, digits and the characters - _ . :"
        )));
    }
    Ok(id)
}

fn report_for_log(report: &StateReport) -> Bytes {
    let json = serde_json::to_vec(report).ok();
    json.filter(|json| json.len() <= STATE_REPORT_BYTES_MAX)
        .unwrap_or_default()
        .into()
}

fn accepted(id: &str) -> Response {
    (StatusCode::ACCEPTED, Json(json!({ "request-id": id }))).into_response()
}

async fn request(
    api: &Api,
    job: JobId,
    id: &str,
    kind: OperationKind,
    report: Bytes,
) -> Result<Response, ApiError> {
    let request = OperationRequest {
        id: id.to_owned(),
        kind,
        report,
    };
    api.propose(Command::RequestOperation { job, request }).await?;
    tracing::info!(%job, request = id, "operation requested");
    Ok(accepted(id))
}

async fn list(State(api): ApiState, Path(id): Path<String>) -> Result<Json<OperationList>, ApiError> {
    Ok(Json(views::operations(&*job_of(&api, &id)?)))
}

fn find(api: &Api, (job, request): &(String, String)) -> Result<OperationInfo, ApiError> {
    let job = job_of(api, job)?;
    let unknown = || {
        ApiError::not_found(format!(
            "job {} has no operation {request}; it may have expired from the history",
            job.id
        ))
    };
    job.operation(request).map(views::info).ok_or_else(unknown)
}

async fn one(
    State(api): ApiState,
    Path(path): Path<(String, String)>,
) -> Result<Json<OperationInfo>, ApiError> {
    find(&api, &path).map(Json)
}
