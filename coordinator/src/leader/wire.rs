//! Validates workers' protobuf messages and converts them to inputs of the core.

use super::input::{
    CommitPart, FromWorker, LocalStates, Registration, ReportedAttempt, SessionId, TaskAck, TaskKey,
};
use super::placement::Locality;
use crate::live::WorkerHardware;
use holdfast_common::config::peers::host_of;
use holdfast_common::delta::DeltaCodec;
use holdfast_common::ids::ParseIdError;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, VertexId};
use holdfast_proto::control::worker_message::Body;
use holdfast_proto::control::{Ack, AttemptReport, LocalState, Register, TaskStatus, WorkerMessage};
use prost::Message;

#[derive(Debug, thiserror::Error)]
pub enum WorkerMessageError {
    #[error("invalid registration: the worker's resource id is empty")]
    EmptyResourceId,
    #[error("invalid registration: the worker has no slots")]
    NoSlots,
    #[error("invalid message: the worker has already registered on this stream")]
    DuplicateRegistration,
    /// The message is empty, or of a kind that this version does not know.
    #[error("invalid message: the body is missing")]
    MissingBody,
    #[error("invalid message: a checkpoint acknowledgement is corrupt")]
    CorruptAck,
    /// The control stream handles this kind itself.
    #[error("invalid message: a function's description was not asked for")]
    NotForCore,
    #[error("invalid message: {0}")]
    InvalidId(#[from] ParseIdError),
}

/// Checks a registration.
///
/// # Errors
/// If an identity is malformed or a name is empty.
pub fn hello(session: SessionId, register: Register) -> Result<Registration, WorkerMessageError> {
    if register.resource_id.is_empty() {
        return Err(WorkerMessageError::EmptyResourceId);
    }
    if register.slots == 0 {
        return Err(WorkerMessageError::NoSlots);
    }
    let node = match register.node.is_empty() {
        true => host_of(&register.data_addr).unwrap_or_default().to_owned(),
        false => register.node,
    };
    Ok(Registration {
        session,
        locality: Locality {
            node,
            zone: register.zone,
        },
        resource_id: register.resource_id,
        incarnation: Incarnation::from_bytes(&register.incarnation)?,
        data_addr: register.data_addr,
        slots: register.slots,
        version: register.version,
        pid: register.pid,
        machine: WorkerHardware {
            cpu_cores: register.cpu_cores,
            memory_bytes: register.memory_bytes,
            ..WorkerHardware::default()
        },
        memory: register.memory,
        age_ms: register.age_ms,
        leaving: register.leaving,
        follows_silent_leader: register.follows_silent_leader,
        allows_user_code: register.user_code,
        mount_points: register.mount_points,
        local_states: local_states(register.local_states)?,
        paused_jobs: register
            .paused_jobs
            .iter()
            .map(|id| JobId::from_bytes(id))
            .collect::<Result<_, _>>()?,
        reports: reports(register.attempts)?,
    })
}

/// Decodes a delta-encoded acknowledgement with the codec of its stream. One that is corrupt stays encoded, and [`message`]
/// rejects it.
pub fn decode_ack(message: &mut WorkerMessage, acks: &mut DeltaCodec) {
    if let Some(Body::AckDelta(delta)) = &message.body
        && let Some(bytes) = acks.decode(&mut &delta[..])
        && let Ok(ack) = Ack::decode(bytes)
    {
        message.body = Some(Body::Ack(ack));
    }
}

/// Checks a message.
///
/// # Errors
/// If it is empty, a second registration, or an identity in it is malformed.
pub fn message(message: WorkerMessage) -> Result<FromWorker, WorkerMessageError> {
    let body = message.body.ok_or(WorkerMessageError::MissingBody)?;
    Ok(match body {
        Body::Register(_) => return Err(WorkerMessageError::DuplicateRegistration),
        Body::AckDelta(_) => return Err(WorkerMessageError::CorruptAck),
        Body::FunctionDescribed(_) | Body::TablesChecked(_) | Body::FaultInjected(_) => {
            return Err(WorkerMessageError::NotForCore);
        }
        Body::Heartbeat(m) => FromWorker::Heartbeat {
            reports: reports(m.attempts)?,
            sequence: m.sequence,
            local_states: local_states(m.local_states)?,
            memory_used_bytes: m.memory_used_bytes,
            cpu_time_ms: m.cpu_time_ms,
            memory: m.memory,
            health: m.health.map(Box::new),
        },
        Body::Ping(_) => FromWorker::Ping,
        Body::Deployed(m) => FromWorker::Deployed {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
        },
        Body::DeployFailed(m) => FromWorker::DeployFailed {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            plan_mismatch: m.plan_mismatch,
            reason: m.reason,
            damaged: m.checkpoint_damaged,
            missing_directory: m.missing_directory,
            unreachable_peer: Incarnation::from_bytes(&m.unreachable_peer).ok(),
        },
        Body::TaskState(m) => FromWorker::TaskState {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            task: task(m.vertex, m.subtask),
            status: m.status(),
            error: m.error,
            permanent: m.permanent,
            failed_record: m.failed_record,
        },
        Body::Ack(m) => FromWorker::Ack {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            checkpoint: CheckpointId(m.checkpoint),
            task: task(m.vertex, m.subtask),
            ack: TaskAck {
                part: m.part,
                keyed: m.keyed,
                committables: m.committables,
                state_bytes: m.state_bytes,
                holds_changes: m.holds_changes,
                row_totals: m.row_totals,
                commit_within_ms: m.commit_within_ms,
            },
        },
        Body::Declined(m) => FromWorker::Declined {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            checkpoint: CheckpointId(m.checkpoint),
            task: task(m.vertex, m.subtask),
            reason: m.reason,
            busy: m.busy,
        },
        Body::CommitDone(m) => FromWorker::CommitDone {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            checkpoint: CheckpointId(m.checkpoint),
            part: CommitPart {
                slice: m.slice,
                slices: m.slices,
                recover: m.recover,
            },
            replaced_sink_failure: Some(m.replaced_sink_failure).filter(|failure| !failure.is_empty()),
            needs_cleanup: m.needs_cleanup,
        },
        Body::CommitFailed(m) => FromWorker::CommitFailed {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            checkpoint: CheckpointId(m.checkpoint),
            part: CommitPart {
                slice: m.slice,
                slices: m.slices,
                recover: m.recover,
            },
            loss: m.loss(),
            plan_mismatch: m.plan_mismatch,
            reason: m.reason,
            retryable: m.retryable,
        },
        Body::Watermarks(m) => FromWorker::Watermarks {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
            groups: m.groups,
        },
        Body::Cancelled(m) => FromWorker::Cancelled {
            job: JobId::from_bytes(&m.job_id)?,
            attempt: AttemptId(m.attempt),
        },
        Body::Leaving(m) if m.waits => FromWorker::WaitsToLeave {
            preload_ms: m.preload_ms,
        },
        Body::Leaving(m) => FromWorker::Leaving { reason: m.reason },
    })
}

fn reports(attempts: Vec<AttemptReport>) -> Result<Vec<ReportedAttempt>, WorkerMessageError> {
    attempts
        .into_iter()
        .map(|report| {
            Ok(ReportedAttempt {
                job: JobId::from_bytes(&report.job_id)?,
                attempt: AttemptId(report.attempt),
                checkpoint_seen: CheckpointId(report.checkpoint_seen),
                started: report.started,
                plan: report.plan_fingerprint,
                is_partial: report.is_partial,
                directories: report.output_directories,
                outages: report.outages,
                tasks: report
                    .tasks
                    .into_iter()
                    .map(|t| (task(t.vertex, t.subtask), t))
                    .collect(),
            })
        })
        .collect()
}

fn local_states(states: Vec<LocalState>) -> Result<LocalStates, WorkerMessageError> {
    let by_job = |state: LocalState| Ok((JobId::from_bytes(&state.job_id)?, state));
    states.into_iter().map(by_job).collect()
}

fn task(vertex: u32, subtask: u32) -> TaskKey {
    (VertexId(vertex), subtask)
}

/// Whether a task in this state takes part in checkpoints.
#[must_use]
pub fn is_live(status: TaskStatus) -> bool {
    matches!(status, TaskStatus::Running | TaskStatus::Finished)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delta(bytes: Vec<u8>) -> WorkerMessage {
        WorkerMessage {
            body: Some(Body::AckDelta(bytes.into())),
        }
    }

    #[test]
    fn delta_encoded_acks_come_back_and_a_corrupt_one_is_rejected() {
        let mut encoder = DeltaCodec::default();
        let mut decoder = DeltaCodec::default();
        for subtask in [1, 2, 300, 3] {
            let ack = Ack {
                checkpoint: 7,
                subtask,
                ..Ack::default()
            };
            let mut bytes = Vec::new();
            encoder.encode(&ack.encode_to_vec(), &mut bytes);
            let mut received = delta(bytes);
            decode_ack(&mut received, &mut decoder);
            assert_eq!(received.body, Some(Body::Ack(ack)));
        }
        let mut truncated = delta(vec![8]);
        decode_ack(&mut truncated, &mut decoder);
        assert!(matches!(message(truncated), Err(WorkerMessageError::CorruptAck)));
    }
}
