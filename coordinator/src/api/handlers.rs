//! Reading requests: find the thing, show it.

use super::forward::FORWARDED;
use super::gate::asks_for_stale;
use super::view::{checkpoints as checkpoint_views, cluster as cluster_views, jobs as job_views};
use super::view::{problems as problem_views, stalls, timeline as timeline_views, workers as worker_views};
use super::{Api, ApiError, Moment, leaders_view};
use axum::Json;
use axum::extract::{Path, Query, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use holdfast_common::JobId;
use holdfast_common::config::options;
use holdfast_common::limits::EXCEPTIONS_PER_JOB;
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_machine::state::Job;
use holdfast_rest::model::{
    CertificateInfo, CheckpointConfigInfo, CheckpointStatistics, ClusterInfo, JobConfigInfo, JobDetails,
    JobExceptions, JobIds, JobPlanInfo, JobStatusInfo, JobsOverview, TaskManagerInfo, TaskManagersInfo,
    TimelineInfo,
};
use holdfast_runtime::security::{self, Endpoint};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

type Shared = State<Arc<Api>>;
type Answer<T> = Result<Json<T>, ApiError>;

/// The job's id from a path.
pub(crate) fn job_id(text: &str) -> Result<JobId, ApiError> {
    text.parse()
        .map_err(|e: holdfast_common::ids::ParseIdError| ApiError::bad_request(e.to_string()))
}

pub(super) fn find_job<'a>(moment: &'a Moment, text: &str) -> Result<&'a Job, ApiError> {
    let id = job_id(text)?;
    let job = moment.state.jobs.get(&id).map(AsRef::as_ref);
    job.ok_or_else(|| {
        ApiError::not_found(format!(
            "there is no job {id}: it was never submitted here, or ended long ago"
        ))
    })
}

/// As the leader sees it, who alone hears workers and knows the others' logs; with `?stale=true`, or while that one does
/// not answer at once, as this coordinator does.
pub(crate) async fn cluster(
    State(api): Shared,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Json<ClusterInfo> {
    let own = own_cluster(&api, &api.moment());
    let only_own = headers.contains_key(FORWARDED) || asks_for_stale(query.as_deref());
    let leaders = match only_own {
        true => None,
        false => leaders_view::ask(&api, &own).await,
    };
    Json(leaders.unwrap_or(own))
}

fn own_cluster(api: &Api, moment: &Moment) -> ClusterInfo {
    let certificate = |(endpoint, expires_ms): (Endpoint, u64)| CertificateInfo {
        name: endpoint.name().to_owned(),
        expires_ms,
        warning: security::expiry_warning(endpoint, expires_ms, moment.now_ms),
    };
    ClusterInfo {
        certificates: security::expiries().map(certificate).collect(),
        ..cluster_views::cluster(moment.scene(), api.raft_view(), api.deps.version)
    }
}

pub(crate) async fn problems(State(api): Shared) -> Json<Value> {
    let (moment, handle) = (api.moment(), &api.deps.handle);
    let interval = api
        .deps
        .config
        .get(&options::HEARTBEAT_INTERVAL)
        .unwrap_or_default();
    let consensus = problem_views::Consensus {
        silent: handle.silent_members().into_iter().map(|id| id.0).collect(),
        digest_mismatch: handle.metrics().digest_mismatch,
        heartbeat_interval_ms: u64::try_from(interval.as_millis()).unwrap_or(0),
    };
    let mut found = problem_views::problems(moment.scene(), &own_cluster(&api, &moment), &consensus);
    for job in moment.state.jobs.values() {
        if stalls::has_holder(moment.scene(), job)
            && let Some(graph) = api.graph(job).await
        {
            found.extend(problem_views::of_event_time(moment.scene(), job, &graph));
        }
    }
    Json(json!({ "problems": found }))
}

#[derive(Deserialize)]
pub(crate) struct TimelineQuery {
    limit: Option<usize>,
}

pub(crate) async fn timeline(State(api): Shared, Query(query): Query<TimelineQuery>) -> Json<TimelineInfo> {
    // These first: an event that leaves them is in the state.
    let unwritten = api.unwritten.borrow().clone();
    let mut answer = timeline_views::timeline(api.moment().scene(), &unwritten, None);
    answer.events.truncate(query.limit.unwrap_or(usize::MAX));
    Json(answer)
}

pub(crate) async fn job_timeline(State(api): Shared, Path(id): Path<String>) -> Answer<TimelineInfo> {
    let unwritten = api.unwritten.borrow().clone();
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    Ok(Json(timeline_views::timeline(
        moment.scene(),
        &unwritten,
        Some(job),
    )))
}

/// 200 while this coordinator works and knows a leader that a majority follows.
pub(crate) async fn health(State(api): Shared) -> Response {
    let metrics = api.deps.handle.metrics();
    let trouble = if let Some(fatal) = metrics.fatal {
        Some(format!("this coordinator has failed: {fatal}"))
    } else if metrics.leadership.is_leader && !metrics.leadership.quorum_ok {
        Some("this coordinator leads, but a majority no longer answers it".to_owned())
    } else if metrics.leadership.leader.is_none() {
        Some("no leader is known: a majority of the coordinators must be up and reach each other".to_owned())
    } else {
        None
    };
    // By this a page knows another coordinator of its cluster, before it sends a token there.
    let cluster_id = api
        .deps
        .handle
        .state()
        .cluster
        .as_ref()
        .map(|cluster| cluster.id.to_string());
    match trouble {
        None => {
            let leader = metrics.leadership.leader.map(|id| id.0);
            Json(json!({ "status": "ok", "id": metrics.id.0, "leader": leader, "cluster_id": cluster_id }))
                .into_response()
        }
        Some(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            Json(json!({ "errors": [reason], "cluster_id": cluster_id })),
        )
            .into_response(),
    }
}

pub(crate) async fn overview(State(api): Shared) -> Json<Value> {
    let mut answer = json!(cluster_views::overview(api.moment().scene(), api.deps.version));
    // Each job is one of Flink's applications.
    for state in ["running", "finished", "cancelled", "failed"] {
        answer[format!("applications-{state}")] = answer[format!("jobs-{state}")].clone();
    }
    Json(answer)
}

/// What Flink's dashboard asks first.
pub(crate) async fn dashboard_config(State(api): Shared) -> Json<Value> {
    let mut answer = cluster_views::dashboard(api.deps.version);
    // Flink's own `web-submit` offers to upload jars.
    answer["features"]["web-submit-sql"] = api.browsers.submit.into();
    answer["features"]["web-cancel"] = api.browsers.cancel.into();
    answer["features"]["web-rescale"] = api.browsers.rescale.into();
    Json(answer)
}

pub(crate) async fn process_config(State(api): Shared) -> Json<Vec<super::config::Setting>> {
    Json(super::config::shown(&api.deps.config))
}

pub(crate) async fn jobs(State(api): Shared) -> Json<JobIds> {
    Json(job_views::ids(api.moment().scene()))
}

pub(crate) async fn jobs_overview(State(api): Shared) -> Json<JobsOverview> {
    let moment = api.moment();
    let mut jobs = Vec::new();
    for job in moment.state.jobs.values() {
        let graph = api.graph(job).await;
        jobs.push(job_views::summary(moment.scene(), job, graph.as_deref()));
    }
    Json(JobsOverview { jobs })
}

#[derive(Deserialize)]
pub(crate) struct JobQuery {
    subtasks: Option<bool>,
}

pub(crate) async fn job(
    State(api): Shared,
    Path(id): Path<String>,
    Query(query): Query<JobQuery>,
) -> Answer<JobDetails> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let graph = api.graph(job).await;
    let mut details = job_views::details(moment.scene(), job, graph.as_deref());
    if query.subtasks == Some(false) {
        details
            .vertices
            .iter_mut()
            .for_each(|vertex| vertex.subtasks.clear());
    }
    Ok(Json(details))
}

pub(crate) async fn job_status(State(api): Shared, Path(id): Path<String>) -> Answer<JobStatusInfo> {
    let moment = api.moment();
    let status = find_job(&moment, &id)?.status.as_str().to_owned();
    Ok(Json(JobStatusInfo { status }))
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

pub(crate) async fn job_plan(State(api): Shared, Path(id): Path<String>) -> Answer<JobPlanInfo> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let graph = graph_of(&api, job).await?;
    Ok(Json(JobPlanInfo {
        plan: holdfast_rest::model::job_plan(&job.id.to_string(), &job.name, &graph),
    }))
}

pub(crate) async fn job_config(State(api): Shared, Path(id): Path<String>) -> Answer<JobConfigInfo> {
    let moment = api.moment();
    Ok(Json(job_views::config(find_job(&moment, &id)?)))
}

pub(super) fn find_vertex<'a>(job: &Job, graph: &'a JobGraph, id: &str) -> Result<&'a Vertex, ApiError> {
    let found = graph
        .vertices
        .iter()
        .find(|v| v.id.to_rest() == id || v.id.to_string() == id);
    found.ok_or_else(|| ApiError::not_found(format!("job {} has no vertex {id}", job.id)))
}

pub(crate) async fn checkpoints(State(api): Shared, Path(id): Path<String>) -> Answer<CheckpointStatistics> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let answer = checkpoint_views::checkpoints(moment.scene(), job).in_storage(&api.storage_url());
    Ok(Json(match api.graph(job).await {
        Some(graph) => answer.of_subtasks(graph.vertices.iter().map(|v| v.parallelism).sum()),
        None => answer,
    }))
}

pub(crate) async fn checkpoint_config(
    State(api): Shared,
    Path(id): Path<String>,
) -> Answer<CheckpointConfigInfo> {
    let moment = api.moment();
    Ok(Json(checkpoint_views::config(find_job(&moment, &id)?)))
}

#[derive(Deserialize)]
pub(crate) struct ExceptionsQuery {
    #[serde(rename = "maxExceptions")]
    max_exceptions: Option<usize>,
}

pub(crate) async fn exceptions(
    State(api): Shared,
    Path(id): Path<String>,
    Query(query): Query<ExceptionsQuery>,
) -> Answer<JobExceptions> {
    let moment = api.moment();
    let limit = query.max_exceptions.unwrap_or(EXCEPTIONS_PER_JOB);
    Ok(Json(job_views::exceptions(find_job(&moment, &id)?, limit)))
}

pub(crate) async fn task_managers(State(api): Shared) -> Json<TaskManagersInfo> {
    Json(worker_views::task_managers(api.moment().scene()))
}

pub(crate) async fn task_manager(State(api): Shared, Path(id): Path<String>) -> Answer<TaskManagerInfo> {
    let moment = api.moment();
    let worker = moment.state.workers.get(&id);
    let worker = worker.ok_or_else(|| ApiError::not_found(format!("no worker '{id}' is registered")))?;
    Ok(Json(worker_views::task_manager(moment.scene(), worker)))
}

/// A value as JSON: text where it is UTF-8, hexadecimal digits where not.
pub(crate) fn kv_json(key: &str, value: &[u8], revision: u64) -> Value {
    match std::str::from_utf8(value) {
        Ok(text) => json!({ "key": key, "value": text, "revision": revision }),
        Err(_) => {
            let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({ "key": key, "value_hex": hex, "revision": revision })
        }
    }
}

pub(crate) async fn kv_get(
    State(api): Shared,
    Path(key): Path<String>,
    Query(_): Query<BTreeMap<String, String>>,
) -> Answer<Value> {
    let state = api.deps.handle.state();
    let entry = state
        .kv
        .get(&key)
        .ok_or_else(|| ApiError::not_found(format!("there is no key '{key}'")))?;
    Ok(Json(kv_json(&key, &entry.value, entry.revision)))
}
