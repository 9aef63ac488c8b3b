//! Rescales: to one parallelism, or within the bounds of Flink's resource requirements.

use super::{ApiState, conflict, job_of, parse, request, request_id};
use crate::jobs::{find_vertex, graph_of};
use crate::{Api, ApiError};
use axum::Json;
use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use holdfast_dataflow::graph::Vertex;
use holdfast_machine::command::Command;
use holdfast_machine::operations::OperationKind;
use holdfast_machine::state::{Job, JobStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RescaleBody {
    parallelism: u32,
    trigger_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Requirement {
    parallelism: BoundsBody,
}

/// -1 means 1 for the lower bound and the job's number of key groups for the upper, as in Flink.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BoundsBody {
    lower_bound: i64,
    upper_bound: i64,
}

/// Rejects a rescale that would make a running job wait for slots. The leader checks again before it stops the job.
pub(super) fn require_slots(api: &Api, job: &Job, needed: u32) -> Result<(), ApiError> {
    let moment = api.moment();
    let slots: u64 = moment
        .state
        .workers
        .values()
        .map(|worker| u64::from(worker.slots))
        .sum();
    let others = moment
        .state
        .jobs
        .values()
        .filter(|other| other.id != job.id && other.status == JobStatus::Running);
    let available = slots.saturating_sub(others.map(|other| u64::from(other.parallelism)).sum());
    if needed <= job.parallelism || u64::from(needed) <= available {
        return Ok(());
    }
    Err(conflict(format!(
        "job {} would need {needed} slots and can get {available}; start more workers first",
        job.id
    )))
}

/// `POST /jobs/:id/rescales`.
pub(super) async fn rescale(
    State(api): ApiState,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let body: RescaleBody = parse(&body)?;
    let (job, id) = (job_of(&api, &job)?, request_id(&api, body.trigger_id)?);
    if let Some(loss) = job.blocked.loss().filter(|_| job.operation(&id).is_none()) {
        return Err(conflict(format!(
            "job {0} is blocked by the loss {1}, which `holdfast job {0}` describes; rescale it after `holdfast accept {0} {1}`",
            job.id, loss.id
        )));
    }
    if job.operation(&id).is_none() && body.parallelism <= job.max_parallelism {
        require_slots(&api, &job, body.parallelism)?;
    }
    let kind = OperationKind::Rescale {
        from: job.default_parallelism(),
        to: body.parallelism,
        is_automatic: false,
        decision: None,
    };
    request(&api, job.id, &id, kind, Bytes::new()).await
}

/// Whether a vertex has the job's parallelism, and no other that its table or its query gives it.
fn scales(job: &Job, vertex: &Vertex) -> bool {
    vertex.parallelism == job.default_parallelism()
}

/// `GET /jobs/:id/resource-requirements`.
pub(super) async fn requirements(
    State(api): ApiState,
    Path(job): Path<String>,
) -> Result<Json<BTreeMap<String, Requirement>>, ApiError> {
    let job = job_of(&api, &job)?;
    let of_vertex = |vertex: &Vertex| {
        let bounds = job.parallelism_bounds().filter(|_| scales(&job, vertex));
        let parallelism = BoundsBody {
            lower_bound: bounds.map_or(vertex.parallelism, |bounds| bounds.lower).into(),
            upper_bound: bounds.map_or(vertex.parallelism, |bounds| bounds.upper).into(),
        };
        (vertex.id.to_rest(), Requirement { parallelism })
    };
    Ok(Json(
        graph_of(&api, &job)
            .await?
            .vertices
            .iter()
            .map(of_vertex)
            .collect(),
    ))
}

/// `PUT /jobs/:id/resource-requirements`. A job has one parallelism, so the greatest bounds of its vertices count.
pub(super) async fn require(
    State(api): ApiState,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let given: BTreeMap<String, Requirement> = parse(&body)?;
    let job = job_of(&api, &job)?;
    let graph = graph_of(&api, &job).await?;
    let mut greatest: Option<(u32, u32)> = None;
    for (id, Requirement { parallelism }) in &given {
        let vertex = find_vertex(&job, &graph, id)?;
        let bound = |bound: i64, default: u32| {
            if bound == -1 {
                Some(default)
            } else {
                u32::try_from(bound).ok()
            }
        };
        let bounds =
            bound(parallelism.lower_bound, 1).zip(bound(parallelism.upper_bound, job.max_parallelism));
        let is_valid =
            |(lower, upper): &(u32, u32)| (1..=*upper).contains(lower) && *upper <= job.max_parallelism;
        let (lower, upper) = bounds.filter(is_valid).ok_or_else(|| {
            ApiError::bad_request(format!(
                "invalid bounds of vertex {id}; expected 1 <= lowerBound <= upperBound <= {}, or -1",
                job.max_parallelism
            ))
        })?;
        if scales(&job, vertex) {
            greatest = greatest
                .map(|(low, high)| (low.max(lower), high.max(upper)))
                .or(Some((lower, upper)));
        }
    }
    let (lower, upper) = greatest.ok_or_else(|| {
        ApiError::bad_request(
            "the request names no vertex that can be rescaled: the parallelism of these vertices is fixed by \
             their tables or by the query",
        )
    })?;
    api.propose(Command::SetParallelismBounds {
        job: job.id,
        lower,
        upper,
    })
    .await?;
    Ok(Json(json!({})))
}
