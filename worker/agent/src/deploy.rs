//! Deploys an attempt's tasks on this worker: plans the script, fetches the checkpoint, and passes both to the engine.

use super::directories;
use super::plans::{self, ReplanError};
use crate::core::{AgentInput, AttemptKey};
use crate::job_faults::{TooManyHungCalls, require_threads};
use crate::services::WorkerServices;
use crate::snapshots::later::{describe_skipped, fetch_later};
use crate::snapshots::read::{RestoreError, StoredObjects, fetch};
use crate::snapshots::write::SnapshotWriter;
use holdfast_common::config::recovery::Recovery;
use holdfast_common::config::{ConfigError, Configuration};
use holdfast_common::features::LEVEL_MIN;
use holdfast_common::ids::ParseIdError;
use holdfast_common::inject::{self, bugs, points};
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, VertexId};
use holdfast_dataflow::compatibility::{StateMapping, on_fallback};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::write_lease::WriteLease;
use holdfast_proto::control::{Deploy, DeployFailed};
use holdfast_runner::{FetchArtifact, JobCode};
use holdfast_runtime::hung_calls::{self, CallKind, JobCall};
use holdfast_storage::output_directory::OutputDirectoryError;
use holdfast_worker::engine::{Deployment, EngineError, ErrorHandling, SlotLocation};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Why an attempt was not deployed here.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// This worker cannot reproduce the leader's plan.
    #[error(transparent)]
    Plan(#[from] ReplanError),
    /// A leader of the previous release asks for formats that this build no longer writes.
    #[error(
        "the cluster is at feature level {0}, but this worker's version needs level {LEVEL_MIN} or higher: run `holdfast \
         features enable` with the previous release before a rolling upgrade"
    )]
    FeatureLevelTooLow(u32),
    /// The checkpoint cannot be read.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The engine cannot build or connect the tasks.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// This worker cannot use an output directory.
    #[error(transparent)]
    Directory(#[from] OutputDirectoryError),
    /// The check of the output directories panicked.
    #[error("failed to check the output directories: {0}")]
    Panic(#[from] holdfast_runtime::BlockingError),
    /// Earlier calls of the job hang on this worker.
    #[error(transparent)]
    Hung(#[from] TooManyHungCalls),
    /// A setting of the job is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The command has a malformed id.
    #[error(transparent)]
    InvalidId(#[from] ParseIdError),
    /// The command has a malformed state mapping.
    #[error("failed to read the deployment's state mapping: {0}")]
    InvalidMapping(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// None of the command's slots belongs to this worker.
    #[error("the deployment has no slot on this worker")]
    NoSlot,
    /// A crash point was armed to fail.
    #[error(transparent)]
    Injected(std::io::Error),
}

pub struct DeployWork {
    pub services: Arc<WorkerServices>,
    /// Learns the size of the plan.
    pub writer: Arc<SnapshotWriter>,
    /// Downloads the files of user-defined functions.
    pub fetch_artifact: FetchArtifact,
    /// Whether the attempt may write.
    pub lease: WriteLease,
    /// The attempt that runs here and is replaced.
    pub old: Option<AttemptId>,
    pub command: Deploy,
}

/// Deploys, unless `stop` ends it: what was read back for an attempt that is over must not stay in memory.
/// After a failure nothing of the attempt runs here.
pub async fn deploy(work: DeployWork, key: AttemptKey, stop: CancellationToken) -> AgentInput {
    let (job, attempt) = key;
    let WorkerServices {
        engine, directories, ..
    } = &*work.services;
    if let Some(old) = work.old {
        engine.cancel(job, old).await;
    }
    let call = JobCall {
        job,
        attempt,
        kind: CallKind::Deployment,
    };
    let result = tokio::select! {
        result = hung_calls::watching(call, deploy_tasks(&work, job, attempt)) => result,
        () = stop.cancelled() => {
            engine.cancel(job, attempt).await;
            Err(EngineError::Cancelled.into())
        }
    };
    AgentInput::Deployed {
        key,
        failure: result.as_ref().err().map(failure),
        needs_report: engine.is_out_of_memory(job, attempt) || directories.has(job, attempt),
    }
}

fn require_feature_level(level: u32) -> Result<(), DeployError> {
    if level < LEVEL_MIN {
        return Err(DeployError::FeatureLevelTooLow(level));
    }
    Ok(())
}

async fn deploy_tasks(work: &DeployWork, job: JobId, attempt: AttemptId) -> Result<(), DeployError> {
    inject::point(points::WORKER_DEPLOY).map_err(DeployError::Injected)?;
    require_threads(job)?;
    let (services, command) = (&*work.services, &work.command);
    require_feature_level(command.feature_level)?;
    let mut graph = plans::replan(
        &services.planner,
        &command.sql,
        &command.config,
        &command.plan_fingerprint,
        &command.operator_uids,
    )
    .await?;
    if !command.corrected_uids.is_empty() {
        Arc::make_mut(&mut graph)
            .guard_corrected_expressions(&command.corrected_uids.iter().cloned().collect());
    }
    let tasks = graph.vertices.iter().map(|vertex| vertex.parallelism as usize);
    work.writer.set_job_tasks(tasks.sum());
    let (slots, my_slots) = slots(command, services.incarnation)?;
    let vertices = vertices_here(&graph, &my_slots);
    let claim = {
        let (command, vertices) = (command.clone(), vertices.clone());
        let (graph, registry) = (Arc::clone(&graph), Arc::clone(&services.registry));
        move || directories::claim(job, &command, &graph, &vertices, registry.as_ref())
    };
    let found = holdfast_runtime::blocking(claim).await??;
    services.directories.insert(job, attempt, found);
    // The runners start while the state is restored.
    let code = JobCode {
        job,
        name: graph.name.clone(),
        settings: command
            .config
            .clone()
            .into_iter()
            .chain(graph.settings.clone())
            .collect(),
        calls: graph.udf_calls().into_iter().cloned().collect(),
    };
    let functions = services.runners.deploy(code, Arc::clone(&work.fetch_artifact));
    let objects = Arc::new(StoredObjects::new(services.store.clone()).with_copies(services.copies.clone()));
    let mut restore = command.restore.clone();
    if let Some(restore) = &mut restore {
        services
            .copies
            .on_checkpoint_complete(job, CheckpointId(restore.checkpoint));
        if let Some(cached) = services
            .copies
            .held(job)
            .filter(|cached| *cached != *restore && inject::bug(bugs::STALE_LOCAL_COPY))
        {
            *restore = cached;
        }
    }
    let mapping = Some(&command.state_mapping).filter(|json| !json.is_empty());
    let mapping = mapping.map(|json| StateMapping::decode(json)).transpose();
    let mut mapping = mapping.map_err(|error| DeployError::InvalidMapping(error.into()))?;
    if let Some(skipped) = &command.skipped {
        let description = describe_skipped(&services.store, skipped).await?;
        mapping = on_fallback(job, &graph, mapping, description);
    }
    let mapping = mapping.map(Arc::new);
    let restore = match &restore {
        Some(restore) => {
            let fetching = fetch(&objects, restore, &graph, mapping.clone(), &vertices);
            let mut state = services
                .suspicions
                .watch_storage(fetching, Result::is_err)
                .await?;
            if let Some(mapping) = &mapping {
                state.later = fetch_later(&services.store, command, &graph, mapping, &vertices).await?;
            }
            Some(state)
        }
        None => None,
    };
    let settings = settings(services, command)?;
    let deployment = Deployment {
        job,
        attempt,
        graph,
        plan: command.plan_fingerprint.clone(),
        settings,
        slots,
        my_slots,
        restore,
        functions,
        lease: work.lease.clone(),
        feature_level: command.feature_level,
        errors: ErrorHandling {
            is_dry_run: command.dry_run,
            retry_rejected_rows: command.retry_rejected_rows,
            failed_records: command.failed_records.clone(),
            accepted_losses: command.accepted_losses.iter().copied().map(LossId).collect(),
        },
    };
    let deployed = services.engine.deploy(deployment).await;
    deployed.map_err(|error| objects.failure().map_or_else(|| error.into(), DeployError::from))
}

/// The job's settings over the worker's.
fn settings(services: &WorkerServices, command: &Deploy) -> Result<Configuration, ConfigError> {
    let mut settings = services.settings.clone();
    settings.merge(&Configuration::from_pairs(&command.config)?);
    Ok(settings)
}

/// The writer of the attempt's snapshots. Invalid settings give the default one, since they also fail the deployment.
pub fn writer(services: &WorkerServices, command: &Deploy) -> SnapshotWriter {
    let writer = settings(services, command).and_then(|s| SnapshotWriter::new(&s));
    let keeps_copies = Recovery::of(&command.config) != Recovery::Remote;
    let writer = writer
        .unwrap_or_default()
        .counting(services.suspicions.uploads.clone());
    writer.with_copies(keeps_copies.then(|| services.copies.clone()))
}

/// All slots of the job, and which of them are this process's.
fn slots(command: &Deploy, own: Incarnation) -> Result<(Vec<SlotLocation>, Vec<u32>), DeployError> {
    let mut slots = Vec::with_capacity(command.slots.len());
    let mut mine = Vec::new();
    for (index, slot) in (0u32..).zip(&command.slots) {
        let incarnation = Incarnation::from_bytes(&slot.incarnation)?;
        if incarnation == own {
            mine.push(index);
        }
        slots.push(SlotLocation {
            incarnation,
            data_addr: slot.data_addr.clone(),
        });
    }
    if mine.is_empty() {
        return Err(DeployError::NoSlot);
    }
    Ok((slots, mine))
}

/// Vertices with a subtask in one of this worker's slots.
fn vertices_here(graph: &JobGraph, my_slots: &[u32]) -> BTreeSet<VertexId> {
    graph
        .vertices
        .iter()
        .filter(|v| v.subtasks_in(my_slots).next().is_some())
        .map(|v| v.id)
        .collect()
}

/// The reply to the leader, without its ids.
fn failure(error: &DeployError) -> DeployFailed {
    let unreachable_peer = match error {
        DeployError::Engine(EngineError::Connect(error)) => error.unreachable_peer(),
        _ => None,
    };
    let is_version_mismatch = match error {
        DeployError::Plan(error) => error.is_version_mismatch(),
        DeployError::FeatureLevelTooLow(_) => true,
        _ => false,
    };
    DeployFailed {
        reason: error.to_string(),
        checkpoint_damaged: matches!(error, DeployError::Restore(error) if error.is_damaged()),
        plan_mismatch: is_version_mismatch,
        missing_directory: matches!(
            error,
            DeployError::Directory(OutputDirectoryError::NotMounted { .. })
        ),
        unreachable_peer: unreachable_peer
            .map(|peer| peer.to_bytes().to_vec().into())
            .unwrap_or_default(),
        ..DeployFailed::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_deployment_below_the_minimum_feature_level_is_refused_as_a_version_mismatch() {
        assert!(require_feature_level(LEVEL_MIN).is_ok());
        let level = LEVEL_MIN - 1;
        let reply = failure(&require_feature_level(level).unwrap_err());
        let expected = format!(
            "the cluster is at feature level {level}, but this worker's version needs level {LEVEL_MIN} or higher: run \
             `holdfast features enable` with the previous release before a rolling upgrade"
        );
        assert_eq!(reply.reason, expected);
        assert!(reply.plan_mismatch);
    }
}
