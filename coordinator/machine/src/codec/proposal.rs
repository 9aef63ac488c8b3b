//! Protobuf encoding of proposals, which are the log's entries.

use super::operations::{initial_state_from, initial_state_to, request_from, request_to, step_from, step_to};
use super::state::{
    checkpoint_from, checkpoint_to, failure_from, failure_to, slot_from, slot_to, worker_from, worker_to,
};
use super::{
    CodecError, Result, blocklist, catalog, malformed, status_from, status_to, timeline, unknown, wide,
    wide_bytes,
};
use crate::command::{
    CheckpointDetails, Command, FailureCause, KvChange, KvWrite, Proposal, SessionSeq, SubmitOptions,
};
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId};
use holdfast_proto::command as pb;
use pb::proposal::Command as Wire;
use prost::Message;

impl Proposal {
    /// The entry's bytes, as stored in the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (epoch, command) = command_to(&self.command);
        pb::Proposal {
            proposed_ms: self.proposed_ms,
            session: self.session.map(session_seq_to),
            command: Some(command),
            epoch: epoch.0,
        }
        .encode_to_vec()
    }

    /// From the bytes of [`Self::encode`].
    ///
    /// # Errors
    /// If they are damaged or hold a command that this build does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let wire = pb::Proposal::decode(bytes).map_err(malformed("log entry"))?;
        Ok(Self {
            proposed_ms: wire.proposed_ms,
            session: wire.session.map(session_seq_from),
            command: command_from(LeaderEpoch(wire.epoch), wire.command.ok_or(unknown("command"))?)?,
        })
    }
}

impl Command {
    /// The leader epoch that fences the command, if it is a leader's command.
    #[must_use]
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        match self {
            Self::InitCluster { .. }
            | Self::ClaimLeader { .. }
            | Self::OpenSession { .. }
            | Self::SubmitJob { .. }
            | Self::CancelJob { .. }
            | Self::AcceptRestore { .. }
            | Self::AcceptLoss { .. }
            | Self::ChangeCatalog { .. }
            | Self::RequestOperation { .. }
            | Self::SetParallelismBounds { .. }
            | Self::TakeOver { .. }
            | Self::CheckForLostCluster { .. }
            | Self::EndRecoveryWait
            | Self::SummarizeJob { .. }
            | Self::DiscardCheckpoints { .. }
            | Self::RecoverJob { .. }
            | Self::Restore(_)
            | Self::KvPut { .. }
            | Self::KvDelete { .. }
            | Self::KvBatch { .. } => None,
            Self::ZooKeeper { epoch, .. }
            | Self::BlockWorker { epoch, .. }
            | Self::UnblockWorker { epoch, .. } => *epoch,
            Self::SetFeatureLevel { epoch, .. }
            | Self::RegisterWorker { epoch, .. }
            | Self::RemoveWorker { epoch, .. }
            | Self::StartAttempt { epoch, .. }
            | Self::AttemptRunning { epoch, .. }
            | Self::RecordDirectories { epoch, .. }
            | Self::SetCleanedUp { epoch, .. }
            | Self::SettleCommit { epoch, .. }
            | Self::AttemptFailed { epoch, .. }
            | Self::ReserveCheckpoints { epoch, .. }
            | Self::CompleteCheckpoint { epoch, .. }
            | Self::CommitDone { epoch, .. }
            | Self::CheckpointFailed { epoch, .. }
            | Self::RetireCheckpoints { epoch, .. }
            | Self::ForgetCheckpoints { epoch, .. }
            | Self::CheckpointDamaged { epoch, .. }
            | Self::RecordDamage { epoch, .. }
            | Self::TransactionLost { epoch, .. }
            | Self::AdvanceOperation { epoch, .. }
            | Self::RecordTimeline { epoch, .. }
            | Self::EndJob { epoch, .. } => Some(*epoch),
        }
    }
}

fn session_seq_to(request: SessionSeq) -> pb::SessionSeq {
    pb::SessionSeq {
        session: request.session,
        seq: request.seq,
        acked_up_to: request.acked_up_to,
    }
}

fn session_seq_from(wire: pb::SessionSeq) -> SessionSeq {
    SessionSeq {
        session: wire.session,
        seq: wire.seq,
        acked_up_to: wire.acked_up_to,
    }
}

fn kv_write_to(write: &KvWrite) -> pb::KvWrite {
    let key = write.key.clone();
    let command = match &write.change {
        KvChange::Put { value, if_revision } => pb::kv_write::Command::Put(pb::KvPut {
            key,
            value: value.clone(),
            if_revision: *if_revision,
        }),
        KvChange::Delete => pb::kv_write::Command::Delete(pb::KvDelete { key }),
    };
    pb::KvWrite {
        session: write.session.map(session_seq_to),
        command: Some(command),
    }
}

fn kv_write_from(wire: pb::KvWrite) -> Result<KvWrite> {
    let (key, change) = match wire.command.ok_or(unknown("key-value write"))? {
        pb::kv_write::Command::Put(pb::KvPut {
            key,
            value,
            if_revision,
        }) => (key, KvChange::Put { value, if_revision }),
        pb::kv_write::Command::Delete(delete) => (delete.key, KvChange::Delete),
    };
    Ok(KvWrite {
        session: wire.session.map(session_seq_from),
        key,
        change,
    })
}

fn job(id: JobId) -> prost::bytes::Bytes {
    wide_bytes(id.0)
}

fn ids(checkpoints: &[CheckpointId]) -> Vec<u64> {
    checkpoints.iter().map(|c| c.0).collect()
}

fn command_to(command: &Command) -> (LeaderEpoch, Wire) {
    let wire = match command {
        Command::CheckForLostCluster { lost } => {
            Wire::CheckForLostCluster(super::state::lost_cluster_to(*lost))
        }
        Command::EndRecoveryWait => Wire::EndRecoveryWait(true),
        Command::SetCleanedUp {
            job: id,
            is_cleaned_up,
            ..
        } => Wire::SetCleanedUp(pb::SetCleanedUp {
            job: job(*id),
            is_cleaned_up: *is_cleaned_up,
        }),
        Command::SettleCommit {
            job: id,
            is_last,
            failure,
            ..
        } => Wire::SettleCommit(pb::SettleCommit {
            job: job(*id),
            is_last: *is_last,
            failure: failure.clone().unwrap_or_default(),
        }),
        Command::SummarizeJob { job: id, summary } => Wire::SummarizeJob(pb::SummarizeJob {
            job: job(*id),
            summary: Some(*summary),
        }),
        Command::DiscardCheckpoints { job: id } => Wire::DiscardCheckpointsOfJob(job(*id)),
        Command::TakeOver { cluster, generation } => Wire::TakeOver(pb::TakeOver {
            cluster_id: wide_bytes(cluster.0),
            generation: *generation,
        }),
        Command::Restore(step) => Wire::Restore(super::restore::step_to(step)),
        Command::RecoverJob { job } => Wire::RecoverJob(Box::new(super::state::job_to(job))),
        Command::InitCluster {
            cluster_id,
            name,
            feature_level,
        } => Wire::InitCluster(pb::InitCluster {
            feature_level: *feature_level,
            cluster_id: wide_bytes(cluster_id.0),
            name: name.clone(),
        }),
        Command::ClaimLeader { node, incarnation } => Wire::ClaimLeader(pb::ClaimLeader {
            node: node.0,
            incarnation: wide_bytes(incarnation.0),
        }),
        Command::OpenSession { client } => Wire::OpenSession(pb::OpenSession {
            client: client.clone(),
        }),
        Command::SetFeatureLevel { level, .. } => {
            Wire::SetFeatureLevel(pb::SetFeatureLevel { level: *level })
        }
        Command::RegisterWorker { worker, .. } => Wire::RegisterWorker(worker_to(worker)),
        Command::RemoveWorker {
            resource_id,
            incarnation,
            reason,
            ..
        } => Wire::RemoveWorker(pb::RemoveWorker {
            resource_id: resource_id.clone(),
            incarnation: wide_bytes(incarnation.0),
            reason: reason.clone(),
        }),
        Command::KvPut {
            key,
            value,
            if_revision,
        } => Wire::KvPut(pb::KvPut {
            key: key.clone(),
            value: value.clone(),
            if_revision: *if_revision,
        }),
        Command::BlockWorker { block, .. } => Wire::BlockWorker(blocklist::block_to(block)),
        Command::UnblockWorker {
            resource_id,
            if_since_ms,
            ..
        } => Wire::UnblockWorker(pb::UnblockWorker {
            resource_id: resource_id.clone(),
            if_since_ms: *if_since_ms,
        }),
        Command::RecordTimeline { entries, .. } => Wire::RecordTimeline(pb::RecordTimeline {
            entries: entries.iter().map(timeline::entry_to).collect(),
        }),
        Command::KvDelete { key } => Wire::KvDelete(pb::KvDelete { key: key.clone() }),
        Command::KvBatch { writes } => Wire::KvBatch(pb::KvBatch {
            writes: writes.iter().map(kv_write_to).collect(),
        }),
        Command::ZooKeeper { batch, .. } => Wire::ZookeeperBatch(batch.clone()),
        other => job_command_to(other),
    };
    (command.epoch().unwrap_or_default(), wire)
}

/// The commands about jobs; `command_to` has taken all others.
fn job_command_to(command: &Command) -> Wire {
    match command {
        Command::SubmitJob {
            job: id,
            name,
            sql,
            settings,
            fingerprint,
            parallelism,
            max_parallelism,
            idempotency_key,
            options,
        } => Wire::SubmitJob(pb::SubmitJob {
            initial_state: options.initial_state.as_deref().map(initial_state_to),
            has_unique_name: options.has_unique_name,
            job: job(*id),
            name: name.clone(),
            sql: sql.clone(),
            settings: settings.clone(),
            fingerprint: fingerprint.clone(),
            parallelism: *parallelism,
            max_parallelism: *max_parallelism,
            idempotency_key: idempotency_key.clone(),
        }),
        Command::CancelJob { job: id } => Wire::CancelJob(pb::CancelJob { job: job(*id) }),
        Command::StartAttempt {
            job: id,
            replaces,
            assignment,
            restore,
            ..
        } => Wire::StartAttempt(pb::StartAttempt {
            job: job(*id),
            replaces: replaces.map(|a| a.0),
            assignment: assignment.iter().map(slot_to).collect(),
            restore: restore.map(|c| c.0),
        }),
        Command::RecordDirectories {
            job: id, directories, ..
        } => Wire::RecordDirectories(pb::RecordDirectories {
            job: job(*id),
            directories: directories.clone(),
        }),
        Command::AttemptRunning { job: id, attempt, .. } => Wire::AttemptRunning(pb::AttemptRunning {
            job: job(*id),
            attempt: attempt.0,
        }),
        Command::AttemptFailed {
            job: id,
            attempt,
            failure,
            terminal,
            is_exempt,
            resets_failure_count,
            cause,
            restart_at_ms,
            last_reports,
            ..
        } => Wire::AttemptFailed(pb::AttemptFailed {
            job: job(*id),
            attempt: attempt.map(|a| a.0),
            failure: Some(failure_to(failure)),
            terminal: *terminal,
            is_exempt: *is_exempt,
            resets_failure_count: *resets_failure_count,
            cause: match cause {
                FailureCause::Other => pb::FailureCause::Other,
                FailureCause::Permanent => pb::FailureCause::Permanent,
                FailureCause::Loss(_) => pb::FailureCause::Loss,
                FailureCause::Resolved => pb::FailureCause::Resolved,
                FailureCause::OutOfMemory { .. } => pb::FailureCause::OutOfMemory,
                FailureCause::WorkerDied { was_full: false } => pb::FailureCause::WorkerDied,
                FailureCause::WorkerDied { was_full: true } => pb::FailureCause::WorkerDiedFull,
            }
            .into(),
            loss: match cause {
                FailureCause::Loss(id) => id.0,
                _ => 0,
            },
            slot_bytes: match cause {
                FailureCause::OutOfMemory { slot_bytes } => *slot_bytes,
                _ => 0,
            },
            restart_at_ms: *restart_at_ms,
            last_reports: last_reports.clone(),
        }),
        Command::EndJob {
            job: id,
            status,
            reason,
            last_reports,
            ..
        } => Wire::EndJob(pb::EndJob {
            job: job(*id),
            status: status_to(*status).into(),
            reason: reason.clone(),
            last_reports: last_reports.clone(),
        }),
        Command::RequestOperation { job: id, request } => Wire::RequestOperation(pb::RequestOperation {
            job: job(*id),
            request: Some(request_to(request)),
        }),
        Command::AdvanceOperation {
            job: id,
            operation,
            step,
            ..
        } => Wire::AdvanceOperation(pb::AdvanceOperation {
            job: job(*id),
            operation: operation.clone(),
            step: Some(step_to(step)),
        }),
        Command::SetParallelismBounds {
            job: id,
            lower,
            upper,
        } => Wire::SetParallelismBounds(pb::SetParallelismBounds {
            job: job(*id),
            lower: *lower,
            upper: *upper,
        }),
        other => checkpoint_command_to(other),
    }
}

fn checkpoint_command_to(command: &Command) -> Wire {
    match command {
        Command::ReserveCheckpoints { job: id, count, .. } => {
            Wire::ReserveCheckpoints(pb::ReserveCheckpoints {
                job: job(*id),
                count: *count,
            })
        }
        Command::CompleteCheckpoint {
            job: id,
            attempt,
            checkpoint,
            details,
            ..
        } => Wire::CompleteCheckpoint(pb::CompleteCheckpoint {
            operation: details.operation.clone(),
            written_bytes: details.written_bytes,
            retired: ids(&details.retired),
            forgotten: ids(&details.forgotten),
            job: job(*id),
            attempt: attempt.0,
            checkpoint: Some(checkpoint_to(checkpoint)),
        }),
        Command::CommitDone {
            job: id, checkpoint, ..
        } => Wire::CommitDone(pb::CommitDone {
            job: job(*id),
            checkpoint: checkpoint.0,
        }),
        Command::CheckpointFailed {
            job: id,
            checkpoint,
            triggered_ms,
            reason,
            ..
        } => Wire::CheckpointFailed(pb::CheckpointFailed {
            job: job(*id),
            checkpoint: checkpoint.0,
            triggered_ms: *triggered_ms,
            reason: reason.clone(),
        }),
        Command::RetireCheckpoints {
            job: id, checkpoints, ..
        } => Wire::RetireCheckpoints(pb::CheckpointList {
            job: job(*id),
            checkpoints: ids(checkpoints),
        }),
        Command::ForgetCheckpoints {
            job: id, checkpoints, ..
        } => Wire::ForgetCheckpoints(pb::CheckpointList {
            job: job(*id),
            checkpoints: ids(checkpoints),
        }),
        Command::RecordDamage {
            job: id,
            damaged,
            restorable,
            objects,
            obstacles,
            ..
        } => Wire::RecordDamage(pb::RecordDamage {
            job: job(*id),
            damaged: ids(damaged),
            restorable: ids(restorable),
            objects: objects.clone(),
            obstacles: obstacles.clone(),
        }),
        Command::ChangeCatalog {
            if_revision,
            writes,
            request,
        } => Wire::ChangeCatalog(pb::ChangeCatalog {
            if_revision: *if_revision,
            writes: writes
                .iter()
                .map(|(key, sql)| catalog::definition_to(key, sql.as_deref()))
                .collect(),
            request: request.clone(),
        }),
        Command::TransactionLost {
            job: id,
            checkpoint,
            reason,
            obstacle,
            ..
        } => Wire::TransactionLost(pb::TransactionLost {
            job: job(*id),
            checkpoint: checkpoint.0,
            reason: reason.clone(),
            obstacle: obstacle.clone(),
        }),
        Command::AcceptLoss { job: id, loss } => Wire::AcceptLoss(pb::AcceptLoss {
            job: job(*id),
            loss: loss.0,
        }),
        Command::AcceptRestore { job: id, checkpoint } => Wire::AcceptRestore(pb::AcceptRestore {
            job: job(*id),
            checkpoint: checkpoint.map(|id| id.0),
        }),
        Command::CheckpointDamaged {
            job: id,
            checkpoint,
            reason,
            ..
        } => Wire::CheckpointDamaged(pb::CheckpointDamaged {
            job: job(*id),
            checkpoint: checkpoint.0,
            reason: reason.clone(),
        }),
        other => unreachable!("every other command is encoded by the callers: {other:?}"),
    }
}

fn job_from(bytes: &[u8]) -> Result<JobId> {
    wide("job id", bytes).map(JobId)
}

fn ids_from(ids: Vec<u64>) -> Vec<CheckpointId> {
    ids.into_iter().map(CheckpointId).collect()
}

fn command_from(epoch: LeaderEpoch, wire: Wire) -> Result<Command> {
    Ok(match wire {
        Wire::CheckForLostCluster(c) => Command::CheckForLostCluster {
            lost: super::state::lost_cluster_from(&c)?,
        },
        Wire::EndRecoveryWait(_) => Command::EndRecoveryWait,
        Wire::SetCleanedUp(c) => Command::SetCleanedUp {
            epoch,
            job: job_from(&c.job)?,
            is_cleaned_up: c.is_cleaned_up,
        },
        Wire::SettleCommit(c) => Command::SettleCommit {
            epoch,
            job: job_from(&c.job)?,
            is_last: c.is_last,
            failure: Some(c.failure).filter(|failure| !failure.is_empty()),
        },
        Wire::SummarizeJob(c) => Command::SummarizeJob {
            job: job_from(&c.job)?,
            summary: c.summary.unwrap_or_default(),
        },
        Wire::DiscardCheckpointsOfJob(id) => Command::DiscardCheckpoints { job: job_from(&id)? },
        Wire::TakeOver(c) => Command::TakeOver {
            cluster: ClusterId(wide("cluster id", &c.cluster_id)?),
            generation: c.generation,
        },
        Wire::Restore(step) => Command::Restore(super::restore::step_from(step)?),
        Wire::RecoverJob(job) => Command::RecoverJob {
            job: Box::new(super::state::job_from(*job)?),
        },
        Wire::InitCluster(c) => Command::InitCluster {
            feature_level: c.feature_level,
            cluster_id: ClusterId(wide("cluster id", &c.cluster_id)?),
            name: c.name,
        },
        Wire::ClaimLeader(c) => Command::ClaimLeader {
            node: NodeId(c.node),
            incarnation: Incarnation(wide("incarnation", &c.incarnation)?),
        },
        Wire::OpenSession(c) => Command::OpenSession { client: c.client },
        Wire::SetFeatureLevel(c) => Command::SetFeatureLevel {
            epoch,
            level: c.level,
        },
        Wire::RegisterWorker(c) => Command::RegisterWorker {
            epoch,
            worker: worker_from(c)?,
        },
        Wire::RemoveWorker(c) => Command::RemoveWorker {
            epoch,
            resource_id: c.resource_id,
            incarnation: Incarnation(wide("incarnation", &c.incarnation)?),
            reason: c.reason,
        },
        Wire::KvPut(c) => Command::KvPut {
            key: c.key,
            value: c.value,
            if_revision: c.if_revision,
        },
        Wire::BlockWorker(c) => Command::BlockWorker {
            epoch: (epoch.0 != 0).then_some(epoch),
            block: blocklist::block_from(c)?,
        },
        Wire::UnblockWorker(c) => Command::UnblockWorker {
            epoch: (epoch.0 != 0).then_some(epoch),
            resource_id: c.resource_id,
            if_since_ms: c.if_since_ms,
        },
        Wire::RecordTimeline(c) => Command::RecordTimeline {
            epoch,
            entries: c
                .entries
                .into_iter()
                .map(timeline::entry_from)
                .collect::<Result<_>>()?,
        },
        Wire::KvDelete(c) => Command::KvDelete { key: c.key },
        Wire::KvBatch(c) => Command::KvBatch {
            writes: c.writes.into_iter().map(kv_write_from).collect::<Result<_>>()?,
        },
        Wire::ZookeeperBatch(batch) => Command::ZooKeeper {
            epoch: Some(epoch).filter(|epoch| epoch.0 != 0),
            batch,
        },
        Wire::SubmitJob(c) => Command::SubmitJob {
            job: job_from(&c.job)?,
            name: c.name,
            sql: c.sql,
            settings: c.settings,
            fingerprint: c.fingerprint,
            parallelism: c.parallelism,
            max_parallelism: c.max_parallelism,
            idempotency_key: c.idempotency_key,
            options: SubmitOptions {
                initial_state: c.initial_state.map(initial_state_from).transpose()?.map(Box::new),
                has_unique_name: c.has_unique_name,
            },
        },
        Wire::RequestOperation(c) => Command::RequestOperation {
            job: job_from(&c.job)?,
            request: request_from(c.request)?,
        },
        Wire::AdvanceOperation(c) => Command::AdvanceOperation {
            epoch,
            job: job_from(&c.job)?,
            operation: c.operation,
            step: step_from(c.step)?,
        },
        Wire::SetParallelismBounds(c) => Command::SetParallelismBounds {
            job: job_from(&c.job)?,
            lower: c.lower,
            upper: c.upper,
        },
        Wire::CancelJob(c) => Command::CancelJob {
            job: job_from(&c.job)?,
        },
        Wire::StartAttempt(c) => Command::StartAttempt {
            epoch,
            job: job_from(&c.job)?,
            replaces: c.replaces.map(AttemptId),
            assignment: c.assignment.into_iter().map(slot_from).collect::<Result<_>>()?,
            restore: c.restore.map(CheckpointId),
        },
        Wire::RecordDirectories(c) => Command::RecordDirectories {
            epoch,
            job: job_from(&c.job)?,
            directories: c.directories,
        },
        Wire::AttemptRunning(c) => Command::AttemptRunning {
            epoch,
            job: job_from(&c.job)?,
            attempt: AttemptId(c.attempt),
        },
        Wire::AttemptFailed(c) => Command::AttemptFailed {
            epoch,
            job: job_from(&c.job)?,
            attempt: c.attempt.map(AttemptId),
            failure: failure_from(c.failure.ok_or(unknown("failure"))?),
            terminal: c.terminal,
            is_exempt: c.is_exempt,
            resets_failure_count: c.resets_failure_count,
            cause: match pb::FailureCause::try_from(c.cause).map_err(|_| unknown("failure cause"))? {
                pb::FailureCause::Other => FailureCause::Other,
                pb::FailureCause::Permanent => FailureCause::Permanent,
                pb::FailureCause::Loss => FailureCause::Loss(LossId(c.loss)),
                pb::FailureCause::Resolved => FailureCause::Resolved,
                pb::FailureCause::OutOfMemory => FailureCause::OutOfMemory {
                    slot_bytes: c.slot_bytes,
                },
                pb::FailureCause::WorkerDied => FailureCause::WorkerDied { was_full: false },
                pb::FailureCause::WorkerDiedFull => FailureCause::WorkerDied { was_full: true },
            },
            restart_at_ms: c.restart_at_ms,
            last_reports: c.last_reports,
        },
        Wire::EndJob(c) => Command::EndJob {
            epoch,
            job: job_from(&c.job)?,
            status: status_from(c.status)?,
            reason: c.reason,
            last_reports: c.last_reports,
        },
        other => checkpoint_command_from(epoch, other)?,
    })
}

fn checkpoint_command_from(epoch: LeaderEpoch, wire: Wire) -> Result<Command> {
    Ok(match wire {
        Wire::ReserveCheckpoints(c) => Command::ReserveCheckpoints {
            epoch,
            job: job_from(&c.job)?,
            count: c.count,
        },
        Wire::CompleteCheckpoint(c) => Command::CompleteCheckpoint {
            epoch,
            job: job_from(&c.job)?,
            attempt: AttemptId(c.attempt),
            checkpoint: checkpoint_from(c.checkpoint.ok_or(unknown("checkpoint"))?)?,
            details: CheckpointDetails {
                operation: c.operation,
                written_bytes: c.written_bytes,
                retired: ids_from(c.retired),
                forgotten: ids_from(c.forgotten),
            },
        },
        Wire::CommitDone(c) => Command::CommitDone {
            epoch,
            job: job_from(&c.job)?,
            checkpoint: CheckpointId(c.checkpoint),
        },
        Wire::CheckpointFailed(c) => Command::CheckpointFailed {
            epoch,
            job: job_from(&c.job)?,
            checkpoint: CheckpointId(c.checkpoint),
            triggered_ms: c.triggered_ms,
            reason: c.reason,
        },
        Wire::RetireCheckpoints(c) => Command::RetireCheckpoints {
            epoch,
            job: job_from(&c.job)?,
            checkpoints: ids_from(c.checkpoints),
        },
        Wire::ForgetCheckpoints(c) => Command::ForgetCheckpoints {
            epoch,
            job: job_from(&c.job)?,
            checkpoints: ids_from(c.checkpoints),
        },
        Wire::RecordDamage(c) => Command::RecordDamage {
            epoch,
            job: job_from(&c.job)?,
            damaged: ids_from(c.damaged),
            restorable: ids_from(c.restorable),
            objects: c.objects,
            obstacles: c.obstacles,
        },
        Wire::ChangeCatalog(c) => Command::ChangeCatalog {
            if_revision: c.if_revision,
            writes: catalog::writes_from(c.writes)?,
            request: c.request,
        },
        Wire::TransactionLost(c) => Command::TransactionLost {
            epoch,
            job: job_from(&c.job)?,
            checkpoint: CheckpointId(c.checkpoint),
            reason: c.reason,
            obstacle: c.obstacle,
        },
        Wire::AcceptLoss(c) => Command::AcceptLoss {
            job: job_from(&c.job)?,
            loss: LossId(c.loss),
        },
        Wire::AcceptRestore(c) => Command::AcceptRestore {
            job: job_from(&c.job)?,
            checkpoint: c.checkpoint.map(CheckpointId),
        },
        Wire::CheckpointDamaged(c) => Command::CheckpointDamaged {
            epoch,
            job: job_from(&c.job)?,
            checkpoint: CheckpointId(c.checkpoint),
            reason: c.reason,
        },
        _ => return Err(CodecError::Unknown { what: "command" }),
    })
}
