//! `holdfast recover` on the leader of the new cluster: the takeover, then one request for each job. Both can be repeated.

use super::{Api, ApiError};
use crate::leader::ports::Snapshots;
use crate::recovery::backups::StoredBackups;
use crate::recovery::{rebuild, records, takeover};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use holdfast_common::config::validation::is_zookeeper_only;
use holdfast_common::features::JOB_RECORDS;
use holdfast_common::{ClusterId, JobId, generation, layout, secrets};
use holdfast_machine::Command;
use holdfast_machine::recovery::JobRecord;
use holdfast_machine::state::{ClusterIdentity, Job, JobStatus};
use holdfast_rest::model::{LostCluster, RecoverJobRequest, RecoveredJob, RecoveryOutcome, TakeoverRequest};
use holdfast_storage::StorageError;
use serde::de::DeserializeOwned;
use std::sync::Arc;

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

pub(super) fn storage_failed(error: StorageError) -> ApiError {
    ApiError::new(
        StatusCode::BAD_GATEWAY,
        format!("cannot recover from snapshot storage: {error}"),
    )
}

/// `POST /v1/recovery`.
pub(super) async fn take_over(
    State(api): State<Arc<Api>>,
    body: Bytes,
) -> Result<Json<LostCluster>, ApiError> {
    let request: TakeoverRequest = parse(&body)?;
    let store = api.deps.snapshots.as_ref();
    api.deps.handle.read_index().await?;
    let state = api.deps.handle.state();
    let (Some(own), Some(founded_as)) = (&state.cluster, state.founding_id()) else {
        return Err(ApiError::unavailable("the leader is not ready yet; try again"));
    };
    if state.feature_level < JOB_RECORDS {
        let text = format!("recovery needs feature level {JOB_RECORDS}; run `holdfast features enable`");
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    if is_zookeeper_only(&api.deps.config) {
        return Err(ApiError::not_found(
            "this cluster has no snapshot storage (execution.checkpointing.dir)",
        ));
    }
    let cluster = match request.cluster.or(state.takeover.map(|_| own.id)) {
        Some(cluster) => cluster,
        None => find_lost(store, own).await?,
    };
    state.may_take_over(cluster)?;
    if !store
        .exists(&layout::mark(cluster))
        .await
        .map_err(storage_failed)?
    {
        return Err(ApiError::not_found(format!(
            "snapshot storage has no cluster {cluster}; {SAME_STORAGE}"
        )));
    }
    if !request.dry_run && state.takeover.is_none() {
        // A leader's first write waits for the check of its Raft log, which reads this cluster's own objects.
        if !store
            .exists(&layout::mark(own.id))
            .await
            .map_err(storage_failed)?
        {
            return Err(ApiError::unavailable(
                "the leader has not marked snapshot storage yet; try again, and see the leader's log if this lasts",
            ));
        }
        let generation = takeover::claim(store, cluster, founded_as)
            .await
            .map_err(storage_failed)?;
        api.propose(Command::TakeOver { cluster, generation }).await?;
        tracing::warn!(%cluster, generation, "this cluster has taken over a lost cluster");
    }
    let newest = records::newest(store, &layout::records_prefix(cluster))
        .await
        .map_err(storage_failed)?;
    let stored = StoredBackups::list(store, cluster)
        .await
        .map_err(storage_failed)?;
    let is_of_lost = |position: &u64| {
        state
            .takeover
            .is_none_or(|own| generation::of(*position) < own.generation)
    };
    Ok(Json(LostCluster {
        cluster,
        backups: stored.positions().filter(is_of_lost).collect(),
        position: newest.values().copied().max().unwrap_or(0),
        jobs: newest.into_keys().collect(),
    }))
}

const SAME_STORAGE: &str = "start this cluster with the lost cluster's execution.checkpointing.dir";

/// A cluster that has job records or backups.
struct LostClusterCandidate {
    id: ClusterId,
    name: String,
    has_live_job: bool,
}

/// Another name may be a healthy cluster that shares the storage, so only a namesake is chosen without being asked for.
async fn find_lost(store: &dyn Snapshots, own: &ClusterIdentity) -> Result<ClusterId, ApiError> {
    let directories = store
        .store()
        .await
        .map_err(storage_failed)?
        .directories()
        .await
        .map_err(storage_failed)?;
    let others = directories
        .iter()
        .filter_map(|name| name.parse().ok())
        .filter(|id| *id != own.id);
    let mut candidates = Vec::new();
    for id in others.collect::<Vec<ClusterId>>() {
        candidates.extend(candidate(store, id).await.map_err(storage_failed)?);
    }
    let mut namesakes: Vec<&LostClusterCandidate> =
        candidates.iter().filter(|other| other.name == own.name).collect();
    if namesakes.len() > 1 {
        namesakes.retain(|other| other.has_live_job);
    }
    if let [only] = namesakes[..] {
        return Ok(only.id);
    }
    if candidates.is_empty() {
        return Err(ApiError::not_found(format!(
            "snapshot storage has no job records of another cluster, and no backups; {SAME_STORAGE}. A cluster below feature \
             level {JOB_RECORDS} stores none, and needs --from-disk"
        )));
    }
    let describe = |other: &LostClusterCandidate| {
        let jobs = if other.has_live_job {
            "has running jobs"
        } else {
            "has no running jobs"
        };
        format!("{} (named '{}', {jobs})", other.id, other.name)
    };
    let found: Vec<String> = candidates.iter().map(describe).collect();
    let text = format!(
        "this cluster's name '{}' does not identify the lost cluster; choose one with --cluster: {}",
        own.name,
        found.join(", ")
    );
    Err(ApiError::new(StatusCode::CONFLICT, text))
}

async fn candidate(
    store: &dyn Snapshots,
    id: ClusterId,
) -> Result<Option<LostClusterCandidate>, StorageError> {
    if !store.exists(&layout::mark(id)).await? {
        return Ok(None);
    }
    let mut newest: Vec<(JobId, u64)> = records::newest(store, &layout::records_prefix(id))
        .await?
        .into_iter()
        .collect();
    newest.sort_by_key(|(_, position)| std::cmp::Reverse(*position));
    let mut found: Option<LostClusterCandidate> = None;
    for (job, position) in newest {
        let record = match records::read(store, id, job, position).await {
            Err(StorageError::NotFound(_) | StorageError::Damaged { .. }) => continue,
            record => record?,
        };
        let has_live_job = !record.job.status.is_terminal();
        found
            .get_or_insert(LostClusterCandidate {
                id,
                name: record.cluster_name,
                has_live_job,
            })
            .has_live_job = has_live_job;
        if has_live_job {
            break;
        }
    }
    if found.is_some() {
        return Ok(found);
    }
    let stored = StoredBackups::list(store, id).await?;
    // With only corrupt backups it has no name, but is offered for `--cluster`.
    let unnamed = stored.positions().next().map(|_| String::new());
    let name = stored.cluster_name(store).await?.or(unnamed);
    Ok(name.map(|name| LostClusterCandidate {
        id,
        name,
        has_live_job: false,
    }))
}

/// `POST /v1/recovery/:cluster/jobs/:id`.
pub(super) async fn recover_job(
    State(api): State<Arc<Api>>,
    Path((cluster, id)): Path<(String, String)>,
    body: Bytes,
) -> Result<Json<RecoveredJob>, ApiError> {
    let invalid = |error: holdfast_common::ids::ParseIdError| ApiError::bad_request(error.to_string());
    let cluster: ClusterId = cluster.parse().map_err(invalid)?;
    let id: JobId = id.parse().map_err(invalid)?;
    let request: RecoverJobRequest = parse(&body)?;
    let store = api.deps.snapshots.as_ref();
    api.deps.handle.read_index().await?;
    let state = api.deps.handle.state();
    state.may_take_over(cluster)?;
    if state.takeover.is_none() && !request.dry_run {
        // What is read before the takeover may be overtaken by a cluster that still lives.
        let text = format!("cluster {cluster} is not taken over yet; send POST /v1/recovery first");
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    if let Some(job) = state.jobs.get(&id) {
        return Ok(Json(described(job, RecoveryOutcome::Present, Vec::new())));
    }
    let mut record = newest_record(store, cluster, id, request.surviving_record.as_deref()).await?;
    record.job = rebuild::with_checkpoints(store, cluster, record.job)
        .await
        .map_err(storage_failed)?;
    // A job's script also has the secrets of its stored definitions, which the user may have created again.
    let masked = record.unmask(&[]);
    let originals: Vec<String> = request
        .scripts
        .iter()
        .chain(&masked)
        .map(|sql| holdfast_sql::with_stored_secrets(sql, &state.catalog.definitions))
        .filter(|sql| !secrets::is_masked(sql))
        .collect();
    let missing = record.unmask(&originals);
    let mut job = record.job;
    let has_ended = job.status.is_terminal();
    if !missing.is_empty() && !has_ended {
        return Ok(Json(described(&job, RecoveryOutcome::NeedsScript, missing)));
    }
    // Without its secrets, an ended job would retry forever.
    if request.assume_committed || !missing.is_empty() {
        job.checkpoints
            .values_mut()
            .for_each(|checkpoint| checkpoint.committed = true);
    }
    let outcome = match job.status {
        _ if has_ended => RecoveryOutcome::Ended,
        _ if job.stopping().is_some() => RecoveryOutcome::Stops,
        JobStatus::Cancelling => RecoveryOutcome::Stops,
        _ => RecoveryOutcome::Resumes,
    };
    let answer = described(&job, outcome, Vec::new());
    if !request.dry_run {
        api.propose(Command::RecoverJob { job: Box::new(job) }).await?;
        tracing::info!(job = %id, checkpoint = answer.checkpoint, ?outcome, "the job is recovered");
    }
    Ok(Json(answer))
}

async fn newest_record(
    store: &dyn Snapshots,
    cluster: ClusterId,
    id: JobId,
    survivor: Option<&str>,
) -> Result<JobRecord, ApiError> {
    let decode = |text: &str| {
        let record = BASE64_STANDARD
            .decode(text)
            .ok()
            .and_then(|bytes| JobRecord::decode(&bytes).ok());
        let record = record.filter(|record| record.job.id == id);
        record.ok_or_else(|| {
            ApiError::bad_request(format!(
                "invalid value of 'survivor'; expected a record of job {id} in Base64"
            ))
        })
    };
    let survivor = survivor.map(decode).transpose()?;
    let stored = records::newest(store, &layout::job_records_prefix(cluster, id))
        .await
        .map_err(storage_failed)?;
    match (survivor, stored.get(&id).copied()) {
        (Some(record), stored) if Some(record.position) >= stored => Ok(record),
        (_, Some(position)) => records::read(store, cluster, id, position)
            .await
            .map_err(storage_failed),
        (_, None) => Err(ApiError::not_found(format!(
            "cluster {cluster} has no record of job {id}"
        ))),
    }
}

fn described(job: &Job, outcome: RecoveryOutcome, masked_scripts: Vec<String>) -> RecoveredJob {
    let newest = job.latest_restorable();
    RecoveredJob {
        jid: job.id,
        name: job.name.clone(),
        state: job.status.as_str().to_owned(),
        outcome,
        parallelism: job.parallelism,
        checkpoint: newest.map(|checkpoint| checkpoint.id.0),
        checkpoint_triggered_ms: newest.map(|checkpoint| checkpoint.triggered_ms),
        masked_scripts,
    }
}
