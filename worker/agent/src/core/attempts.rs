//! The attempts on a worker: turns the leader's commands that pass the fences into effects, and their results into replies.

use super::fencing::{FencingState, StaleCommand};
use super::{AgentEffect, AgentEffects, AttemptCommand, AttemptKey, InFlightCommit};
use holdfast_common::ids::ParseIdError;
use holdfast_common::inject::{self, bugs};
use holdfast_common::markers::ATTEMPT_STARTED;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, LeaderEpoch};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{
    Cancelled, Commit, CommitDone, CommitFailed, Deploy, DeployFailed, Deployed, TaskState, TaskStatus,
};
use std::collections::{BTreeMap, BTreeSet};

/// Why a command of the leader is ignored.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Stale(#[from] StaleCommand),
    #[error(transparent)]
    InvalidId(#[from] ParseIdError),
}

#[derive(Default)]
pub(super) struct WorkerAttempts {
    incarnation: Incarnation,
    pub(super) fencing: FencingState,
    deploying: BTreeSet<AttemptKey>,
    committing: BTreeSet<InFlightCommit>,
    /// The newest checkpoint that was triggered in each attempt.
    triggered: BTreeMap<AttemptKey, CheckpointId>,
}

impl WorkerAttempts {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            ..Self::default()
        }
    }

    pub(super) fn execute(&mut self, body: Body, out: &mut AgentEffects) -> Result<(), CommandError> {
        match body {
            // These concern the session.
            Body::Welcome(_) | Body::NotLeader(_) | Body::HeartbeatReply(_) => {}
            Body::Members(_) | Body::Refused(_) | Body::Released(_) => {}
            Body::Deploy(m) => self.deploy(m, out)?,
            Body::Commit(m) => self.commit(m, out)?,
            Body::Cancel(m) => self.cancel(m.leader_epoch, &m.job_id, m.attempt, out)?,
            Body::CacheCheckpoint(m) => {
                let (job, _) = self.accept(m.leader_epoch, &m.job_id, 0)?;
                out.push(AgentEffect::CacheCheckpoint(job, Box::new(m)));
            }
            Body::CachePlan(m) => out.push(AgentEffect::CachePlan(m)),
            Body::DescribeFunction(m) => out.push(AgentEffect::DescribeFunction(self.fencing.epoch(), m)),
            Body::CheckTables(m) => out.push(AgentEffect::CheckTables(self.fencing.epoch(), m)),
            Body::InjectFault(m) => out.push(AgentEffect::InjectFault(self.fencing.epoch(), m)),
            // The engine ignores an attempt that has ended meanwhile.
            Body::Watermarks(m) => {
                let key = self.accept(m.leader_epoch, &m.job_id, m.attempt)?;
                out.push(AgentEffect::Command(
                    key,
                    AttemptCommand::SetRemoteWatermarks(m.groups),
                ));
            }
            Body::Start(m) => {
                let key @ (job, attempt) = self.current("start", m.leader_epoch, &m.job_id, m.attempt)?;
                let number = self.fencing.attempt_number(job, attempt);
                tracing::info!(%job, attempt = number, attempt_id = %attempt, "{ATTEMPT_STARTED}");
                self.fencing.started(job, attempt);
                out.push(AgentEffect::Command(key, AttemptCommand::Start));
                out.push(AgentEffect::Command(key, AttemptCommand::ReportWatermarks));
            }
            Body::Trigger(m) => {
                let key = self.current("trigger", m.leader_epoch, &m.job_id, m.attempt)?;
                let checkpoint = CheckpointId(m.checkpoint);
                if self.triggered.get(&key) < Some(&checkpoint) {
                    self.triggered.insert(key, checkpoint);
                    self.fencing.checkpoints_decided(key.0, key.1, checkpoint);
                    out.push(AgentEffect::Command(key, AttemptCommand::Trigger(m)));
                }
            }
            Body::Drain(m) => {
                let key = self.current("drain", m.leader_epoch, &m.job_id, m.attempt)?;
                out.push(AgentEffect::Command(key, AttemptCommand::Drain));
            }
            Body::AbortCheckpoint(m) => {
                let key = self.current("abort", m.leader_epoch, &m.job_id, m.attempt)?;
                let checkpoint = self.decided(key, m.checkpoint);
                out.push(AgentEffect::Command(key, AttemptCommand::Abort(checkpoint)));
            }
            Body::CheckpointComplete(m) => {
                let key = self.current("settle", m.leader_epoch, &m.job_id, m.attempt)?;
                let checkpoint = self.decided(key, m.checkpoint);
                out.push(AgentEffect::Command(key, AttemptCommand::Complete(checkpoint)));
            }
        }
        Ok(())
    }

    /// What holds after every step.
    pub(super) fn assert_consistent(&self) {
        if !cfg!(debug_assertions) || inject::bug(bugs::STALE_ATTEMPT_ACCEPTED) {
            return;
        }
        self.fencing.assert_consistent();
        for &(job, attempt) in self.triggered.keys() {
            let is_current = self.fencing.require_current(job, attempt).is_ok();
            assert!(
                is_current,
                "attempt {attempt} of {job} is over, and has a triggered checkpoint"
            );
        }
    }

    /// The attempt that a command names, unless the command's epoch is stale.
    fn accept(&mut self, epoch: u64, job: &[u8], attempt: u64) -> Result<AttemptKey, CommandError> {
        self.fencing.accept_epoch(LeaderEpoch(epoch))?;
        Ok((JobId::from_bytes(job)?, AttemptId(attempt)))
    }

    /// The same for the command `what`, whose attempt has to be the job's current one.
    fn current(&mut self, what: &str, epoch: u64, job: &[u8], id: u64) -> Result<AttemptKey, CommandError> {
        let key = self.accept(epoch, job, id)?;
        self.fencing.require_current(key.0, key.1)?;
        self.accepted(what, epoch, Some(key), None);
        Ok(key)
    }

    /// Puts on record that something of a leader has passed the fences: see [`holdfast_worker::FENCE_TARGET`].
    pub(super) fn accepted(&self, what: &str, epoch: u64, key: Option<AttemptKey>, checkpoint: Option<u64>) {
        tracing::debug!(
            target: holdfast_worker::FENCE_TARGET,
            what,
            worker = %self.incarnation,
            epoch,
            job = key.map(|(job, _)| tracing::field::display(job)),
            attempt = key.map(|(_, attempt)| attempt.0),
            checkpoint,
            "accepted"
        );
    }

    fn decided(&mut self, (job, attempt): AttemptKey, checkpoint: u64) -> CheckpointId {
        let next = CheckpointId(checkpoint + 1);
        self.fencing.checkpoints_decided(job, attempt, next);
        CheckpointId(checkpoint)
    }

    fn deploy(&mut self, command: Deploy, out: &mut AgentEffects) -> Result<(), CommandError> {
        let key @ (job, attempt) = self.accept(command.leader_epoch, &command.job_id, command.attempt)?;
        let old = self.fencing.deploy(job, attempt)?;
        self.fencing
            .set_attempt_number(job, attempt, command.attempt_number);
        self.triggered.retain(|(j, _), _| *j != job);
        self.deploying.insert(key);
        let number = self.fencing.attempt_number(job, attempt);
        tracing::info!(%job, attempt = number, attempt_id = %attempt, "deploying the attempt");
        out.push(AgentEffect::Lease(self.fencing.running()));
        let restored = command.restore.as_ref().map(|restore| restore.checkpoint);
        self.accepted("deploy", command.leader_epoch, Some(key), restored);
        out.extend(old.map(|old| AgentEffect::End((job, old))));
        out.push(AgentEffect::Deploy(key, old, Box::new(command)));
        Ok(())
    }

    pub(super) fn deployed(
        &mut self,
        key: AttemptKey,
        failure: Option<DeployFailed>,
        needs_report: bool,
        out: &mut AgentEffects,
    ) {
        let (job, attempt) = key;
        let was_deploying = self.deploying.remove(&key);
        debug_assert!(
            was_deploying || inject::bug(bugs::STALE_ATTEMPT_ACCEPTED),
            "attempt {attempt} of {job} is deployed once"
        );
        if self.fencing.require_current(job, attempt).is_err() {
            return out.push(AgentEffect::Cancel(key));
        }
        self.accepted("deployed", self.fencing.epoch().0, Some(key), None);
        // The leader goes by reports for an attempt that an earlier leader began.
        if needs_report || attempt.0 < self.fencing.epoch().0 {
            out.push(AgentEffect::Measure);
        }
        let number = self.fencing.attempt_number(job, attempt);
        let (job_id, attempt) = (job.to_bytes().to_vec().into(), attempt.0);
        let reply = match failure {
            None => WorkerBody::Deployed(Deployed { job_id, attempt }),
            Some(failure) => {
                tracing::warn!(%job, attempt = number, attempt_id = attempt, reason = failure.reason, "deployment failed");
                WorkerBody::DeployFailed(DeployFailed {
                    job_id,
                    attempt,
                    ..failure
                })
            }
        };
        self.send_reliably(reply, out);
    }

    /// Ends an attempt and the job's earlier ones.
    pub(super) fn cancel(
        &mut self,
        epoch: u64,
        job: &[u8],
        attempt: u64,
        out: &mut AgentEffects,
    ) -> Result<(), CommandError> {
        let key @ (job, attempt) = self.accept(epoch, job, attempt)?;
        self.accepted("cancel", epoch, Some(key), None);
        let number = self.fencing.attempt_number(job, attempt);
        tracing::info!(%job, attempt = number, attempt_id = %attempt, "cancelling the attempt");
        let older = self.fencing.cancel(job, attempt);
        self.triggered.retain(|(j, a), _| *j != job || *a > attempt);
        out.push(AgentEffect::Lease(self.fencing.running()));
        out.push(AgentEffect::End(key));
        // The tasks of a deployment in progress are cancelled when it has ended, which `End` hastens.
        let over = older.into_iter().chain([attempt]).map(|over| (job, over));
        let deployed = over.filter(|over| !self.deploying.contains(over));
        out.extend(deployed.map(AgentEffect::Cancel));
        Ok(())
    }

    fn commit(&mut self, command: Commit, out: &mut AgentEffects) -> Result<(), CommandError> {
        let key @ (job, attempt) = self.accept(command.leader_epoch, &command.job_id, command.attempt)?;
        self.fencing.require_not_over(job, attempt)?;
        let commit = InFlightCommit {
            job,
            attempt,
            checkpoint: CheckpointId(command.checkpoint),
            slice: command.slice,
            slices: command.slices,
            recover: command.recover,
        };
        let what = if commit.recover { "recover" } else { "commit" };
        self.accepted(what, command.leader_epoch, Some(key), Some(command.checkpoint));
        if self.committing.insert(commit) {
            out.push(AgentEffect::Commit(commit, Box::new(command)));
        }
        Ok(())
    }

    pub(super) fn committed(
        &mut self,
        commit: InFlightCommit,
        outcome: Result<CommitDone, CommitFailed>,
        out: &mut AgentEffects,
    ) {
        let was_committing = self.committing.remove(&commit);
        debug_assert!(was_committing, "{commit:?} has one outcome");
        let job_id = commit.job.to_bytes().to_vec().into();
        let (attempt, checkpoint) = (commit.attempt.0, commit.checkpoint.0);
        let (slice, slices, recover) = (commit.slice, commit.slices, commit.recover);
        let reply = match outcome {
            Ok(done) => WorkerBody::CommitDone(CommitDone {
                job_id,
                attempt,
                checkpoint,
                slice,
                slices,
                recover,
                ..done
            }),
            Err(failure) => WorkerBody::CommitFailed(CommitFailed {
                job_id,
                attempt,
                checkpoint,
                slice,
                slices,
                recover,
                ..failure
            }),
        };
        self.send_reliably(reply, out);
    }

    /// Failures are resent until a leader has them; the next heartbeat repeats the other changes.
    pub(super) fn task_changed(
        &mut self,
        (job, attempt): AttemptKey,
        mut state: TaskState,
        is_aborted: bool,
        out: &mut AgentEffects,
    ) {
        let (vertex, subtask, status) = (state.vertex, state.subtask, state.status());
        let number = self.fencing.attempt_number(job, attempt);
        if is_aborted {
            // The leader knows the cause, and logs it.
            tracing::info!(%job, attempt = number, attempt_id = %attempt, vertex, subtask, reason = state.error, "task was aborted");
        } else if status == TaskStatus::Failed {
            tracing::warn!(%job, attempt = number, attempt_id = %attempt, vertex, subtask, error = state.error, "task has failed");
        } else {
            tracing::debug!(%job, %attempt, vertex, subtask, status = status.as_str_name(), "task");
        }
        state.job_id = job.to_bytes().to_vec().into();
        state.attempt = attempt.0;
        match status {
            TaskStatus::Failed => self.send_reliably(WorkerBody::TaskState(state), out),
            _ => out.push(AgentEffect::send(WorkerBody::TaskState(state))),
        }
    }

    /// Sends a message, and keeps it to resend to the next leader.
    pub(super) fn send_reliably(&mut self, body: WorkerBody, out: &mut AgentEffects) {
        self.fencing.keep(&body);
        out.push(AgentEffect::send(body));
    }
}

pub(super) fn cancelled((job, attempt): AttemptKey) -> AgentEffect {
    AgentEffect::send(WorkerBody::Cancelled(Cancelled {
        job_id: job.to_bytes().to_vec().into(),
        attempt: attempt.0,
    }))
}
