//! The leader's crash points (`holdfast_common::inject`). They surround the pure core, at its inputs and effects. Release
//! builds compile them away.

use super::input::{FromWorker, LeaderInput};
use holdfast_common::JobId;
use holdfast_common::inject::{COMPILED_IN, point, points};
use holdfast_machine::command::Command;
use holdfast_machine::operations::OperationStep;
use holdfast_machine::state::{JobStatus, State};
use holdfast_proto::control::coordinator_message::Body;
use std::io;

/// A message is about to be sent to a worker. An error simulates a worker that does not read it.
#[inline]
pub(super) fn before_send(state: &State, body: &Body) -> io::Result<()> {
    match body {
        Body::Welcome(_) => point(points::LEADER_WELCOME),
        Body::Deploy(_) => point(points::LEADER_DEPLOY),
        Body::Trigger(_) => point(points::LEADER_TRIGGER),
        Body::Commit(_) => point(points::LEADER_COMPLETED),
        Body::Cancel(m) if COMPILED_IN && is_cancelling(state, &m.job_id) => point(points::LEADER_CANCEL),
        _ => Ok(()),
    }
}

fn is_cancelling(state: &State, job: &[u8]) -> bool {
    JobId::from_bytes(job)
        .ok()
        .and_then(|id| state.jobs.get(&id))
        .is_some_and(|job| job.status == JobStatus::Cancelling)
}

/// A command is about to be proposed. An error simulates a proposal with an unknown outcome.
#[inline]
pub(super) fn before_proposal(command: &Command) -> io::Result<()> {
    match command {
        Command::ClaimLeader { .. } => point(points::LEADER_CLAIM),
        Command::StartAttempt { .. } => point(points::LEADER_START_ATTEMPT),
        Command::CompleteCheckpoint { .. } => point(points::LEADER_COMPLETE),
        Command::CommitDone { .. } => point(points::LEADER_COMMIT_DONE),
        Command::AdvanceOperation { step, .. } => match step {
            OperationStep::Switch(_) => point(points::LEADER_SWITCH),
            OperationStep::Complete { .. } | OperationStep::Fail(_) => point(points::LEADER_OPERATION_END),
            OperationStep::Pin(_) | OperationStep::Import(_) => Ok(()),
        },
        Command::EndJob { .. } => point(points::LEADER_END_JOB),
        _ => Ok(()),
    }
}

/// An input has arrived. An error at an acknowledgement simulates a stream that broke before it was received.
#[inline]
pub(super) fn on_message(input: LeaderInput) -> LeaderInput {
    match input {
        LeaderInput::Message { session, message }
            if matches!(*message, FromWorker::Ack { .. }) && point(points::LEADER_ACK).is_err() =>
        {
            LeaderInput::Closed { session }
        }
        input => input,
    }
}
