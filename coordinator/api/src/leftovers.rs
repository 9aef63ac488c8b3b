//! `/checkpoints/leftovers`: lists what ended and forgotten jobs have left in snapshot storage, and deletes it on request.
//!
//! Each request lists the objects first and then reads the log, so an object of a job that the log does not have is of a
//! forgotten job, and not of a new one.

use super::damage::cluster_of;
use super::jobs::job_id;
use super::replication_slots;
use super::user_code::unused_artifacts;
use super::{Api, ApiError, ApiState, JsonResult};
use axum::Json;
use axum::extract::{Path, Query, State};
use holdfast_common::limits::STORAGE_DELETE_OBJECTS_MAX;
use holdfast_common::{ClusterId, JobId, generation, layout};
use holdfast_coordinator::recovery::{records, takeover};
use holdfast_machine::Command;
use holdfast_machine::recovery::JobRecord;
use holdfast_rest::model::{Leftover, Leftovers, SLOTS_SUFFIX, UNUSED_ARTIFACTS};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Paths with their sizes in bytes.
type SizedObjects = Vec<(String, u64)>;

fn sum(id: String, state: &str, objects: &[(String, u64)]) -> Leftover {
    Leftover {
        id,
        state: state.to_owned(),
        objects: objects.len() as u64,
        bytes: objects.iter().map(|(_, bytes)| bytes).sum(),
        ..Leftover::default()
    }
}

/// The objects of checkpoints below `prefix`, by job. Other files there are a user's.
async fn objects_by_job(
    api: &Api,
    cluster: ClusterId,
    prefix: &str,
) -> Result<BTreeMap<JobId, SizedObjects>, ApiError> {
    let store = api.deps.snapshots.store().await?;
    store.require_marker(prefix).await?;
    let mut by_job: BTreeMap<JobId, SizedObjects> = BTreeMap::new();
    for (path, bytes) in store.list_sizes(prefix).await? {
        if let Some(job) = layout::job_of(&path)
            && layout::parse_checkpoint_path(cluster, job, &path).is_some()
        {
            by_job.entry(job).or_default().push((path, bytes));
        }
    }
    Ok(by_job)
}

/// `recorded` is the position of the job's newest record.
fn of_job(
    state: &holdfast_machine::State,
    id: JobId,
    recorded: Option<u64>,
    objects: &[(String, u64)],
    query: DeleteQuery,
) -> Leftover {
    let job = state.jobs.get(&id);
    let is_of_lost_cluster = recorded.is_some_and(|position| generation::of(position) < state.generation());
    let kept_because = match job {
        None if is_of_lost_cluster || (state.takeover.is_some() && !state.serves_clients()) => {
            Some("`holdfast recover` has yet to recover it".to_owned())
        }
        _ if query.gives_up_commit => state.reason_to_keep_without_commit(id),
        _ => state.reason_to_keep(id),
    };
    Leftover {
        name: job.map(|job| job.name.clone()),
        kept_because,
        ..sum(
            id.to_string(),
            job.map_or("FORGOTTEN", |job| job.status.as_str()),
            objects,
        )
    }
}

/// `GET /v1/checkpoints/leftovers`.
pub(super) async fn list(State(api): ApiState) -> JsonResult<Leftovers> {
    let cluster = cluster_of(&api.moment())?;
    let by_job = objects_by_job(&api, cluster, &layout::jobs_prefix(cluster)).await?;
    let recorded = records::newest(api.deps.snapshots.as_ref(), &layout::records_prefix(cluster)).await?;
    let artifacts = unused_artifacts(&api, cluster).await?;
    api.deps.handle.read_index().await?;
    let state = api.deps.handle.state();
    let mut leftovers = Vec::new();
    for (id, objects) in &by_job {
        if state.jobs.get(id).is_none_or(|job| job.status.is_terminal()) {
            leftovers.push(of_job(
                &state,
                *id,
                recorded.get(id).copied(),
                objects,
                DeleteQuery::default(),
            ));
        }
    }
    leftovers.extend(replication_slots::list(&api).await);
    if !artifacts.is_empty() {
        leftovers.push(sum(UNUSED_ARTIFACTS.to_owned(), "UNUSED", &artifacts));
    }
    leftovers.sort_by_key(|leftover| std::cmp::Reverse(leftover.bytes));
    Ok(Json(Leftovers { leftovers }))
}

#[derive(Clone, Copy, Default, Deserialize)]
pub(super) struct DeleteQuery {
    /// Also deletes a checkpoint whose output is not committed yet.
    #[serde(default, rename = "give-up-commit")]
    gives_up_commit: bool,
}

/// `DELETE /v1/checkpoints/leftovers/:id`. Responds with what it has deleted, or with the reason why that is kept.
pub(super) async fn delete(
    State(api): ApiState,
    Path(id): Path<String>,
    Query(query): Query<DeleteQuery>,
) -> JsonResult<Leftover> {
    api.deps.handle.read_index().await?;
    let cluster = cluster_of(&api.moment())?;
    let leftover = match (id.as_str(), id.strip_suffix(SLOTS_SUFFIX)) {
        (UNUSED_ARTIFACTS, _) => delete_artifacts(&api, cluster).await?,
        (_, Some(job)) => replication_slots::delete(&api, job_id(job)?).await,
        (job, None) => delete_job(&api, cluster, job_id(job)?, query).await?,
    };
    if leftover.kept_because.is_none() && leftover.objects > 0 {
        tracing::info!(
            id,
            objects = leftover.objects,
            bytes = leftover.bytes,
            "deleted leftovers at a user's request"
        );
    }
    Ok(Json(leftover))
}

pub(super) async fn delete_job(
    api: &Api,
    cluster: ClusterId,
    id: JobId,
    query: DeleteQuery,
) -> Result<Leftover, ApiError> {
    let mut by_job = objects_by_job(api, cluster, &layout::job_prefix(cluster, id)).await?;
    let objects = by_job.remove(&id).unwrap_or_default();
    let recorded = records::newest(
        api.deps.snapshots.as_ref(),
        &layout::job_records_prefix(cluster, id),
    )
    .await?;
    api.deps.handle.read_index().await?;
    let state = api.deps.handle.state();
    let leftover = of_job(&state, id, recorded.get(&id).copied(), &objects, query);
    if leftover.kept_because.is_some() {
        return Ok(leftover);
    }
    if let Some(job) = state.jobs.get(&id) {
        // A recovery would otherwise resume the job, without its checkpoints.
        if !job.is_cleaned_up {
            records::write(api.deps.snapshots.as_ref(), cluster, &JobRecord::new(&state, job)).await?;
        }
        if job.latest_restorable().is_some() || job.owes_last_commit || job.abandoned_commit.is_some() {
            api.propose(Command::DiscardCheckpoints { job: id }).await?;
        }
    }
    // An interrupted deletion must leave no manifest without its objects.
    let (manifests, others): (SizedObjects, SizedObjects) = objects
        .into_iter()
        .partition(|(path, _)| path.ends_with("/manifest"));
    delete_objects(api, cluster, &manifests).await?;
    delete_objects(api, cluster, &others).await?;
    Ok(leftover)
}

async fn delete_artifacts(api: &Api, cluster: ClusterId) -> Result<Leftover, ApiError> {
    let exclusive = api.user_code.lock_artifacts();
    let unused = unused_artifacts(api, cluster).await?;
    let mut leftover = sum(UNUSED_ARTIFACTS.to_owned(), "UNUSED", &unused);
    match exclusive {
        Some(_) => delete_objects(api, cluster, &unused).await?,
        None => {
            leftover.kept_because =
                Some("a request with user code is in progress; repeat the command".to_owned())
        }
    }
    Ok(leftover)
}

async fn delete_objects(api: &Api, cluster: ClusterId, objects: &[(String, u64)]) -> Result<(), ApiError> {
    let store = api.deps.snapshots.as_ref();
    for some in objects.chunks(STORAGE_DELETE_OBJECTS_MAX) {
        let generation = api.deps.handle.state().generation();
        takeover::require_none(store, cluster, generation).await?;
        let paths: Vec<String> = some.iter().map(|(path, _)| path.clone()).collect();
        store.delete(paths).await?;
    }
    Ok(())
}
