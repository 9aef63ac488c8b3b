//! Protobuf encoding and decoding of the parts of the state.

use super::operations::{
    mapping_from, mapping_to, operation_from, operation_to, origin_from, origin_to, replaced_from,
    replaced_to,
};
use super::response::{response_from, response_to};
use super::{CodecError, Result, status_from, status_to, unknown, wide, wide_bytes};
use crate::blocked::{BlockReason, Blocked, BlockingLoss, Fallback, OutOfMemory};
use crate::operations::ParallelismBounds;
use crate::state::{
    Attempt, Checkpoint, CheckpointDefect, CheckpointOutcome, CheckpointStats, CheckpointStatus,
    ClientSession, ClusterIdentity, Job, JobFailure, LeaderClaim, RegisteredWorker, Sharing, SlotAssignment,
};
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId};
use holdfast_proto::command as pb;

pub(super) fn worker_to(worker: &RegisteredWorker) -> pb::Worker {
    pb::Worker {
        resource_id: worker.resource_id.clone(),
        incarnation: wide_bytes(worker.incarnation.0),
        data_addr: worker.data_addr.clone(),
        slots: worker.slots,
        version: worker.version.clone(),
        pid: worker.pid,
        registered_ms: worker.registered_ms,
    }
}

pub(super) fn worker_from(wire: pb::Worker) -> Result<RegisteredWorker> {
    Ok(RegisteredWorker {
        incarnation: Incarnation(wide("incarnation", &wire.incarnation)?),
        resource_id: wire.resource_id,
        data_addr: wire.data_addr,
        slots: wire.slots,
        version: wire.version,
        pid: wire.pid,
        registered_ms: wire.registered_ms,
    })
}

pub(super) fn slot_to(slot: &SlotAssignment) -> pb::SlotAssignment {
    pb::SlotAssignment {
        resource_id: slot.resource_id.clone(),
        incarnation: wide_bytes(slot.incarnation.0),
        data_addr: slot.data_addr.clone(),
    }
}

pub(super) fn slot_from(wire: pb::SlotAssignment) -> Result<SlotAssignment> {
    Ok(SlotAssignment {
        incarnation: Incarnation(wide("incarnation", &wire.incarnation)?),
        resource_id: wire.resource_id,
        data_addr: wire.data_addr,
    })
}

pub(super) fn failure_to(failure: &JobFailure) -> pb::Failure {
    pb::Failure {
        at_ms: failure.at_ms,
        attempt_number: failure.attempt_number,
        task: failure.task.clone(),
        worker: failure.worker.clone(),
        message: failure.message.clone(),
    }
}

pub(super) fn failure_from(wire: pb::Failure) -> JobFailure {
    JobFailure {
        at_ms: wire.at_ms,
        attempt_number: wire.attempt_number,
        task: wire.task,
        worker: wire.worker,
        message: wire.message,
    }
}

pub(super) fn checkpoint_to(checkpoint: &Checkpoint) -> pb::Checkpoint {
    pb::Checkpoint {
        id: checkpoint.id.0,
        attempt: checkpoint.attempt.0,
        manifest_path: checkpoint.manifest_path.clone(),
        manifest_sha256: prost::bytes::Bytes::copy_from_slice(&checkpoint.manifest_sha256),
        state_bytes: checkpoint.state_bytes,
        triggered_ms: checkpoint.triggered_ms,
        completed_ms: checkpoint.completed_ms,
        needs_commit: checkpoint.needs_commit,
        committed: checkpoint.is_committed(),
        is_final: checkpoint.is_final,
        retired: checkpoint.is_retired(),
        damaged: checkpoint.has_defect(),
        is_transaction_lost: checkpoint.defect() == Some(CheckpointDefect::LostTransaction),
        sharing: checkpoint.sharing.map(|sharing| pb::Sharing {
            oldest_writer: sharing.oldest_writer.0,
            added_bytes: sharing.added_bytes,
            rewrite_before: sharing.rewrite_before.0,
        }),
    }
}

fn checkpoint_status_from(wire: &pb::Checkpoint) -> CheckpointStatus {
    let is_committed = wire.committed;
    let defect = wire.damaged.then_some(match wire.is_transaction_lost {
        true => CheckpointDefect::LostTransaction,
        false => CheckpointDefect::Corrupt,
    });
    match defect {
        _ if wire.retired => CheckpointStatus::Retired { defect, is_committed },
        Some(defect) => CheckpointStatus::Unusable { defect, is_committed },
        None if is_committed => CheckpointStatus::Committed,
        None => CheckpointStatus::Committing,
    }
}

pub(super) fn checkpoint_from(wire: pb::Checkpoint) -> Result<Checkpoint> {
    let manifest_sha256 = wire
        .manifest_sha256
        .as_ref()
        .try_into()
        .map_err(|_| CodecError::Invalid {
            what: "manifest digest",
            reason: format!("{} bytes instead of 32", wire.manifest_sha256.len()),
        })?;
    Ok(Checkpoint {
        id: CheckpointId(wire.id),
        attempt: AttemptId(wire.attempt),
        status: checkpoint_status_from(&wire),
        manifest_path: wire.manifest_path,
        manifest_sha256,
        state_bytes: wire.state_bytes,
        triggered_ms: wire.triggered_ms,
        completed_ms: wire.completed_ms,
        needs_commit: wire.needs_commit,
        is_final: wire.is_final,
        sharing: wire.sharing.map(|sharing| Sharing {
            oldest_writer: CheckpointId(sharing.oldest_writer),
            added_bytes: sharing.added_bytes,
            rewrite_before: CheckpointId(sharing.rewrite_before),
        }),
    })
}

fn fallback_to(fallback: &Fallback, is_transaction_lost: bool) -> pb::Damage {
    pb::Damage {
        since_ms: fallback.since_ms,
        newest: fallback.newest.0,
        checkpoints: fallback.checkpoints.iter().map(|id| id.0).collect(),
        objects: fallback.objects.clone(),
        obstacles: fallback.obstacles.clone(),
        is_accepted: fallback.is_accepted,
        is_transaction_lost,
    }
}

/// Stores a reason in its field of the job.
fn put_block_reason(wire: &mut pb::Job, reason: &BlockReason) {
    match reason {
        BlockReason::CorruptCheckpoint(fallback) => wire.damage = Some(fallback_to(fallback, false)),
        BlockReason::LostTransaction(fallback) => wire.damage = Some(fallback_to(fallback, true)),
        BlockReason::OutOfMemory(stop) => {
            wire.out_of_memory = Some(pb::OutOfMemory {
                failure: Some(failure_to(&stop.failure)),
                slot_bytes: stop.slot_bytes,
            });
        }
        BlockReason::PermanentError(failure) => wire.standstill = Some(failure_to(failure)),
        BlockReason::Loss(loss) => {
            wire.blocking_loss = Some(pb::BlockingLoss {
                id: loss.id.0,
                failure: Some(failure_to(&loss.failure)),
            });
        }
    }
}

fn take_blocked(wire: &mut pb::Job) -> Blocked {
    let mut blocked = Blocked::default();
    if let Some(stored) = wire.damage.take() {
        let fallback = Fallback {
            since_ms: stored.since_ms,
            newest: CheckpointId(stored.newest),
            checkpoints: stored.checkpoints.into_iter().map(CheckpointId).collect(),
            objects: stored.objects,
            obstacles: stored.obstacles,
            is_accepted: stored.is_accepted,
        };
        blocked.set(match stored.is_transaction_lost {
            true => BlockReason::LostTransaction(fallback),
            false => BlockReason::CorruptCheckpoint(fallback),
        });
    }
    if let Some(stop) = wire.out_of_memory.take() {
        blocked.set(BlockReason::OutOfMemory(OutOfMemory {
            failure: failure_from(stop.failure.unwrap_or_default()),
            slot_bytes: stop.slot_bytes,
        }));
    }
    if let Some(loss) = wire.blocking_loss.take() {
        blocked.set(BlockReason::Loss(BlockingLoss {
            id: LossId(loss.id),
            failure: failure_from(loss.failure.unwrap_or_default()),
        }));
    }
    if let Some(failure) = wire.standstill.take() {
        blocked.set(BlockReason::PermanentError(failure_from(failure)));
    }
    blocked
}

pub(super) fn cluster_to(cluster: &ClusterIdentity) -> pb::ClusterRecord {
    pb::ClusterRecord {
        id: wide_bytes(cluster.id.0),
        name: cluster.name.clone(),
        created_ms: cluster.created_ms,
    }
}

pub(super) fn cluster_from(wire: pb::ClusterRecord) -> Result<ClusterIdentity> {
    Ok(ClusterIdentity {
        id: ClusterId(wide("cluster id", &wire.id)?),
        name: wire.name,
        created_ms: wire.created_ms,
    })
}

pub(super) fn leader_to(leader: &LeaderClaim) -> pb::LeaderClaim {
    pb::LeaderClaim {
        epoch: leader.epoch.0,
        node: leader.node.0,
        incarnation: wide_bytes(leader.incarnation.0),
    }
}

pub(super) fn leader_from(wire: pb::LeaderClaim) -> Result<LeaderClaim> {
    Ok(LeaderClaim {
        epoch: LeaderEpoch(wire.epoch),
        node: NodeId(wire.node),
        incarnation: Incarnation(wide("incarnation", &wire.incarnation)?),
    })
}

fn attempt_to(attempt: &Attempt) -> pb::Attempt {
    pb::Attempt {
        id: attempt.id.0,
        number: attempt.number,
        assignment: attempt.assignment.iter().map(slot_to).collect(),
        restored: attempt.restored.map(|c| c.0),
        started_ms: attempt.started_ms,
        running_ms: attempt.running_ms,
        is_stopped: attempt.is_stopped,
    }
}

fn attempt_from(wire: pb::Attempt) -> Result<Attempt> {
    Ok(Attempt {
        id: AttemptId(wire.id),
        number: wire.number,
        assignment: wire
            .assignment
            .into_iter()
            .map(slot_from)
            .collect::<Result<_>>()?,
        restored: wire.restored.map(CheckpointId),
        started_ms: wire.started_ms,
        running_ms: wire.running_ms,
        is_stopped: wire.is_stopped,
    })
}

pub(super) fn outcome_to(outcome: &CheckpointOutcome) -> pb::CheckpointOutcome {
    pb::CheckpointOutcome {
        id: outcome.id.0,
        triggered_ms: outcome.triggered_ms,
        ended_ms: outcome.ended_ms,
        state_bytes: outcome.state_bytes,
        written_bytes: outcome.written_bytes,
        failure: outcome.failure.clone(),
    }
}

pub(super) fn outcome_from(wire: pb::CheckpointOutcome) -> CheckpointOutcome {
    CheckpointOutcome {
        id: CheckpointId(wire.id),
        triggered_ms: wire.triggered_ms,
        ended_ms: wire.ended_ms,
        state_bytes: wire.state_bytes,
        written_bytes: wire.written_bytes,
        failure: wire.failure,
    }
}

fn stats_to(stats: &CheckpointStats) -> pb::CheckpointStats {
    pb::CheckpointStats {
        completed: stats.completed,
        failed: stats.failed,
        consecutive_failures: stats.consecutive_failures,
        restored: stats.restored,
        newest_completed: stats.newest_completed.0,
        history: stats.history.iter().map(outcome_to).collect(),
    }
}

fn stats_from(wire: pb::CheckpointStats) -> CheckpointStats {
    CheckpointStats {
        completed: wire.completed,
        failed: wire.failed,
        consecutive_failures: wire.consecutive_failures,
        restored: wire.restored,
        newest_completed: CheckpointId(wire.newest_completed),
        history: wire.history.into_iter().map(outcome_from).collect(),
    }
}

pub(super) fn job_to(job: &Job) -> pb::Job {
    let mut wire = pb::Job {
        id: wide_bytes(job.id.0),
        name: job.name.clone(),
        sql: job.sql.clone(),
        settings: job.settings.clone(),
        fingerprint: job.fingerprint.clone(),
        parallelism: job.parallelism,
        max_parallelism: job.max_parallelism,
        status: status_to(job.status).into(),
        status_ms: job.status_ms,
        submitted_ms: job.submitted_ms,
        ended_ms: job.ended_ms,
        attempt: job.attempt.as_ref().map(attempt_to),
        attempts: job.attempts,
        planned_attempts: job.planned_attempts,
        ancestors: job.ancestors.iter().map(origin_to).collect(),
        restart_at_ms: job.restart_at_ms,
        failure_times_ms: job.failure_times_ms.iter().copied().collect(),
        failures_evicted: job.failures_evicted,
        standstill: None,
        blocking_loss: None,
        accepted_losses: job.accepted_losses.iter().map(|loss| loss.0).collect(),
        queries: job.queries.iter().map(query_to).collect(),
        out_of_memory: None,
        damage: None,
        worker_deaths_ms: job.worker_deaths_ms.iter().copied().collect(),
        full_worker_deaths: job.full_worker_deaths,
        output_kept_through: job.output_kept_through.0,
        output_directories: job.output_directories.clone(),
        is_cleaned_up: job.is_cleaned_up,
        owes_last_commit: job.owes_last_commit,
        abandoned_commit: job.abandoned_commit.clone(),
        summary: job.summary,
        exceptions: job.exceptions.iter().map(failure_to).collect(),
        next_checkpoint: job.next_checkpoint.0,
        checkpoints: job.checkpoints.values().map(checkpoint_to).collect(),
        checkpoint_stats: Some(stats_to(&job.checkpoint_stats)),
        idempotency_key: job.idempotency_key.clone(),
        last_reports: job.last_reports.clone(),
        revision: job.revision,
        operations: job.operations.iter().map(operation_to).collect(),
        mapping: job.mapping.as_ref().map(mapping_to),
        replaced: job.replaced.as_ref().map(replaced_to),
        bounds: job
            .bounds
            .map(|ParallelismBounds { lower, upper, set_ms }| pb::ParallelismBounds { lower, upper, set_ms }),
    };
    for reason in job.blocked.reasons() {
        put_block_reason(&mut wire, reason);
    }
    wire
}

fn query_to((job, checkpoint): (&JobId, &CheckpointId)) -> pb::StateQuery {
    pb::StateQuery {
        job: wide_bytes(job.0),
        checkpoint: checkpoint.0,
    }
}

fn query_from(wire: &pb::StateQuery) -> Result<(JobId, CheckpointId)> {
    Ok((JobId(wide("job id", &wire.job)?), CheckpointId(wire.checkpoint)))
}

pub(super) fn job_from(mut wire: pb::Job) -> Result<Job> {
    let blocked = take_blocked(&mut wire);
    let checkpoints = wire
        .checkpoints
        .into_iter()
        .map(|c| checkpoint_from(c).map(|c| (c.id, c)))
        .collect::<Result<_>>()?;
    Ok(Job {
        id: JobId(wide("job id", &wire.id)?),
        name: wire.name,
        sql: wire.sql,
        settings: wire.settings,
        fingerprint: wire.fingerprint,
        parallelism: wire.parallelism,
        max_parallelism: wire.max_parallelism,
        status: status_from(wire.status)?,
        status_ms: wire.status_ms,
        submitted_ms: wire.submitted_ms,
        ended_ms: wire.ended_ms,
        attempt: wire.attempt.map(attempt_from).transpose()?,
        attempts: wire.attempts,
        planned_attempts: wire.planned_attempts,
        ancestors: wire
            .ancestors
            .into_iter()
            .map(origin_from)
            .collect::<Result<_>>()?,
        restart_at_ms: wire.restart_at_ms,
        failure_times_ms: wire.failure_times_ms.into(),
        failures_evicted: wire.failures_evicted,
        blocked,
        worker_deaths_ms: wire.worker_deaths_ms.into(),
        full_worker_deaths: wire.full_worker_deaths,
        output_kept_through: CheckpointId(wire.output_kept_through),
        output_directories: wire.output_directories,
        is_cleaned_up: wire.is_cleaned_up,
        owes_last_commit: wire.owes_last_commit,
        abandoned_commit: wire.abandoned_commit,
        accepted_losses: wire.accepted_losses.into_iter().map(LossId).collect(),
        queries: wire.queries.iter().map(query_from).collect::<Result<_>>()?,
        summary: wire.summary,
        exceptions: wire.exceptions.into_iter().map(failure_from).collect(),
        next_checkpoint: CheckpointId(wire.next_checkpoint),
        checkpoints,
        checkpoint_stats: stats_from(wire.checkpoint_stats.ok_or(unknown("checkpoint statistics"))?),
        idempotency_key: wire.idempotency_key,
        last_reports: wire.last_reports,
        revision: wire.revision,
        operations: wire
            .operations
            .into_iter()
            .map(operation_from)
            .collect::<Result<_>>()?,
        mapping: wire.mapping.map(mapping_from),
        replaced: wire.replaced.map(replaced_from).transpose()?,
        bounds: wire
            .bounds
            .map(|pb::ParallelismBounds { lower, upper, set_ms }| ParallelismBounds { lower, upper, set_ms }),
    })
}

pub(super) fn lost_cluster_to(lost: Option<ClusterId>) -> pb::LostClusterCheck {
    pb::LostClusterCheck {
        lost_cluster_id: lost.map(|id| wide_bytes(id.0)).unwrap_or_default(),
    }
}

pub(super) fn lost_cluster_from(wire: &pb::LostClusterCheck) -> Result<Option<ClusterId>> {
    match wire.lost_cluster_id.is_empty() {
        true => Ok(None),
        false => Ok(Some(ClusterId(wide("cluster id", &wire.lost_cluster_id)?))),
    }
}

pub(super) fn session_to(id: u64, session: &ClientSession) -> pb::SessionRecord {
    pb::SessionRecord {
        id,
        client: session.client.clone(),
        acked_up_to: session.acked_up_to,
        responses: session
            .responses
            .iter()
            .map(|(seq, r)| pb::SessionResponse {
                seq: *seq,
                response: Some(response_to(r)),
            })
            .collect(),
        used_at: session.used_at,
    }
}

pub(super) fn session_from(wire: pb::SessionRecord) -> Result<(u64, ClientSession)> {
    let responses = wire
        .responses
        .into_iter()
        .map(|r| {
            Ok((
                r.seq,
                response_from(r.response.ok_or(unknown("session response"))?)?,
            ))
        })
        .collect::<Result<_>>()?;
    let session = ClientSession {
        client: wire.client,
        acked_up_to: wire.acked_up_to,
        responses,
        used_at: wire.used_at,
    };
    Ok((wire.id, session))
}
