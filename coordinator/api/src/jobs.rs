//! `/jobs`: lists, details, checkpoints and exceptions of jobs, and their cancellation.

use super::view::{checkpoints as checkpoint_views, jobs as job_views};
use super::{Api, ApiError, ApiSnapshot, ApiState, JsonResult};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use holdfast_common::JobId;
use holdfast_common::limits::EXCEPTIONS_PER_JOB;
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_machine::command::Command;
use holdfast_machine::state::Job;
use holdfast_rest::model::{
    CheckpointConfigInfo, CheckpointStatistics, JobConfigInfo, JobDetails, JobExceptions, JobIds,
    JobPlanInfo, JobStatusInfo, JobSummary, JobsOverview,
};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) fn job_id(text: &str) -> Result<JobId, ApiError> {
    text.parse()
        .map_err(|e: holdfast_common::ids::ParseIdError| ApiError::bad_request(e.to_string()))
}

pub(super) fn find_job<'a>(moment: &'a ApiSnapshot, text: &str) -> Result<&'a Job, ApiError> {
    let id = job_id(text)?;
    let job = moment.state.jobs.get(&id).map(AsRef::as_ref);
    job.ok_or_else(|| {
        ApiError::not_found(format!(
            "there is no job {id}: it was never submitted here, or ended long ago"
        ))
    })
}

pub(super) async fn graph_of(api: &Api, job: &Job) -> Result<Arc<JobGraph>, ApiError> {
    api.graph(job).await.ok_or_else(|| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!(
                "job {} cannot be planned by this build ({}); see this coordinator's log",
                job.id, api.deps.version
            ),
        )
    })
}

pub(super) fn find_vertex<'a>(job: &Job, graph: &'a JobGraph, id: &str) -> Result<&'a Vertex, ApiError> {
    let found = graph
        .vertices
        .iter()
        .find(|v| v.id.to_rest() == id || v.id.to_string() == id);
    found.ok_or_else(|| ApiError::not_found(format!("job {} has no vertex {id}", job.id)))
}

pub(crate) async fn jobs(State(api): ApiState) -> Json<JobIds> {
    Json(job_views::ids(api.moment().cluster_snapshot()))
}

pub(crate) async fn jobs_overview(State(api): ApiState) -> Json<JobsOverview> {
    Json(JobsOverview {
        jobs: summaries(&api).await,
    })
}

pub(super) async fn summaries(api: &Api) -> Vec<JobSummary> {
    let moment = api.moment();
    let mut jobs = Vec::new();
    for job in moment.state.jobs.values() {
        let graph = match job.summary {
            Some(_) => None,
            None => api.graph(job).await,
        };
        jobs.push(job_views::summary(
            moment.cluster_snapshot(),
            job,
            graph.as_deref(),
        ));
    }
    jobs
}

#[derive(Deserialize)]
pub(crate) struct JobQuery {
    subtasks: Option<bool>,
}

pub(crate) async fn job(
    State(api): ApiState,
    Path(id): Path<String>,
    Query(query): Query<JobQuery>,
) -> JsonResult<JobDetails> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let graph = api.graph(job).await;
    let mut details = job_views::details(moment.cluster_snapshot(), job, graph.as_deref());
    let outdated = super::outdated_plans::warning(&api, job).await;
    details.warnings.extend(outdated);
    if query.subtasks == Some(false) {
        details
            .vertices
            .iter_mut()
            .for_each(|vertex| vertex.subtasks.clear());
    }
    Ok(Json(details))
}

pub(crate) async fn job_status(State(api): ApiState, Path(id): Path<String>) -> JsonResult<JobStatusInfo> {
    let moment = api.moment();
    let status = find_job(&moment, &id)?.status.as_str().to_owned();
    Ok(Json(JobStatusInfo { status }))
}

pub(crate) async fn job_plan(State(api): ApiState, Path(id): Path<String>) -> JsonResult<JobPlanInfo> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let graph = graph_of(&api, job).await?;
    Ok(Json(JobPlanInfo {
        plan: holdfast_rest::model::job_plan(&job.id.to_string(), &job.name, &graph),
    }))
}

pub(crate) async fn job_config(State(api): ApiState, Path(id): Path<String>) -> JsonResult<JobConfigInfo> {
    let moment = api.moment();
    Ok(Json(job_views::config(find_job(&moment, &id)?)))
}

pub(crate) async fn checkpoints(
    State(api): ApiState,
    Path(id): Path<String>,
) -> JsonResult<CheckpointStatistics> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let answer = checkpoint_views::checkpoints(moment.cluster_snapshot(), job).in_storage(&api.storage_url());
    Ok(Json(match api.graph(job).await {
        Some(graph) => answer.of_subtasks(graph.vertices.iter().map(|v| v.parallelism).sum()),
        None => answer,
    }))
}

pub(crate) async fn checkpoint_config(
    State(api): ApiState,
    Path(id): Path<String>,
) -> JsonResult<CheckpointConfigInfo> {
    let moment = api.moment();
    Ok(Json(checkpoint_views::config(find_job(&moment, &id)?)))
}

#[derive(Deserialize)]
pub(crate) struct ExceptionsQuery {
    #[serde(rename = "maxExceptions")]
    max_exceptions: Option<usize>,
}

pub(crate) async fn exceptions(
    State(api): ApiState,
    Path(id): Path<String>,
    Query(query): Query<ExceptionsQuery>,
) -> JsonResult<JobExceptions> {
    let moment = api.moment();
    let limit = query.max_exceptions.unwrap_or(EXCEPTIONS_PER_JOB);
    Ok(Json(job_views::exceptions(find_job(&moment, &id)?, limit)))
}

/// `PATCH /v1/jobs/:id?mode=cancel`.
pub(crate) async fn patch_job(
    State(api): ApiState,
    Path(id): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Result<Response, ApiError> {
    let mode = query.get("mode").map_or("cancel", String::as_str);
    if mode != "cancel" {
        return Err(ApiError::bad_request(format!(
            "mode '{mode}' is not supported; expected mode=cancel"
        )));
    }
    let job = job_id(&id)?;
    api.propose(Command::CancelJob { job }).await?;
    Ok((StatusCode::ACCEPTED, Json(json!({}))).into_response())
}
