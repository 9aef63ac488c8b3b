//! Fencing on the worker: rejects commands of stale leader epochs and attempts, and keeps the messages that must be resent
//! after a leader change. Pure: no IO, no clock.

use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{ACTIVE_JOBS_MAX, AGENT_ATTEMPTS_MAX};
use holdfast_common::{AttemptId, CheckpointId, JobId, LeaderEpoch, VertexId};
use holdfast_proto::control::worker_message::Body;
use std::collections::BTreeMap;

/// Why a command is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StaleCommand {
    /// A newer leader epoch has been seen.
    #[error("leader epoch {given} is stale; this worker has seen epoch {seen}")]
    Epoch { given: LeaderEpoch, seen: LeaderEpoch },
    /// Another attempt of the job was deployed since, or this one was cancelled.
    #[error("attempt {given} is stale; the current one is {current:?}")]
    Attempt {
        given: AttemptId,
        current: Option<AttemptId>,
    },
}

impl StaleCommand {
    fn refuse(self) -> Result<(), Self> {
        if inject::bug(bugs::STALE_ATTEMPT_ACCEPTED) {
            return Ok(());
        }
        Err(self)
    }
}

/// What a message is about; one message is kept of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ResendKey {
    Deployed,
    Task(VertexId, u32),
    Checkpoint(CheckpointId, VertexId, u32),
    Commit(CheckpointId),
}

/// The attempts of one job, as this worker knows them.
#[derive(Debug, Clone, Default)]
struct KnownAttempts {
    /// The newest one that was deployed here.
    current: Option<AttemptId>,
    /// Every attempt up to this one is over here.
    over: AttemptId,
    /// The number by which users know the newest one that was deployed here.
    number: Option<(AttemptId, u32)>,
}

/// The newest leader epoch, the attempts of each job, and the messages to resend.
#[derive(Debug, Clone, Default)]
pub struct FencingState {
    epoch: LeaderEpoch,
    jobs: BTreeMap<JobId, KnownAttempts>,
    kept: BTreeMap<(JobId, AttemptId, ResendKey), Body>,
}

impl FencingState {
    /// The newest leader epoch that was accepted.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Records the number by which users know a deployed attempt.
    pub fn set_attempt_number(&mut self, job: JobId, attempt: AttemptId, number: u32) {
        if let Some(known) = self.jobs.get_mut(&job) {
            known.number = Some((attempt, number));
        }
    }

    /// The attempt's number as REST shows it, for the log.
    pub fn attempt_number(&self, job: JobId, attempt: AttemptId) -> Option<u32> {
        let (id, number) = self.jobs.get(&job)?.number?;
        (id == attempt).then_some(number)
    }

    /// A leader speaks.
    ///
    /// # Errors
    /// If a newer one was accepted before.
    pub fn accept_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), StaleCommand> {
        if epoch < self.epoch {
            let seen = self.epoch;
            StaleCommand::Epoch { given: epoch, seen }.refuse()?;
        }
        self.epoch = self.epoch.max(epoch);
        Ok(())
    }

    /// An attempt is to be deployed. Returns the older attempt that runs here, to be stopped first; `None` twice the
    /// same attempt.
    ///
    /// # Errors
    /// If it is over, or deployed already.
    pub fn deploy(&mut self, job: JobId, attempt: AttemptId) -> Result<Option<AttemptId>, StaleCommand> {
        let attempts = self.jobs.entry(job).or_default();
        if attempt <= attempts.over || attempts.current.is_some_and(|current| attempt <= current) {
            let (given, current) = (attempt, attempts.current);
            StaleCommand::Attempt { given, current }.refuse()?;
        }
        let old = attempts.current.replace(attempt);
        if let Some(old) = old {
            attempts.over = attempts.over.max(old);
            self.forget_up_to(job, old);
        }
        Ok(old)
    }

    /// A command for a running attempt.
    ///
    /// # Errors
    /// If another one runs here.
    pub fn require_current(&self, job: JobId, attempt: AttemptId) -> Result<(), StaleCommand> {
        let current = self.jobs.get(&job).and_then(|a| a.current);
        if current == Some(attempt) {
            return Ok(());
        }
        let given = attempt;
        StaleCommand::Attempt { given, current }.refuse()
    }

    /// A commit on behalf of an attempt, which need not run here.
    ///
    /// # Errors
    /// If a newer attempt is known.
    pub fn require_not_over(&self, job: JobId, attempt: AttemptId) -> Result<(), StaleCommand> {
        let current = self.jobs.get(&job).and_then(|a| a.current);
        if current.is_some_and(|current| attempt < current) {
            let given = attempt;
            return StaleCommand::Attempt { given, current }.refuse();
        }
        Ok(())
    }

    /// An attempt, and every older one, is over. Returns the older attempt that was the current one here, which has to be
    /// stopped as well: the one that is named may never have been deployed here.
    pub fn cancel(&mut self, job: JobId, attempt: AttemptId) -> Option<AttemptId> {
        let attempts = self.jobs.entry(job).or_default();
        attempts.over = attempts.over.max(attempt);
        let ended = attempts.current.take_if(|current| *current <= attempt);
        self.forget_up_to(job, attempt);
        if self.jobs.len() > ACTIVE_JOBS_MAX {
            // A job that ended long ago gets no more commands.
            let idle = self
                .jobs
                .iter()
                .find(|(id, a)| **id != job && a.current.is_none());
            if let Some(idle) = idle.map(|(id, _)| *id) {
                self.jobs.remove(&idle);
            }
        }
        ended.filter(|ended| *ended < attempt)
    }

    /// Attempts that run here.
    pub fn running(&self) -> Vec<(JobId, AttemptId)> {
        self.jobs
            .iter()
            .filter_map(|(job, a)| Some((*job, a.current?)))
            .collect()
    }

    /// The leader has started the attempt: it knows that it is deployed.
    pub fn started(&mut self, job: JobId, attempt: AttemptId) {
        self.kept.remove(&(job, attempt, ResendKey::Deployed));
    }

    /// A checkpoint is decided, or a later one was triggered: messages about older ones are obsolete.
    pub fn checkpoints_decided(&mut self, job: JobId, attempt: AttemptId, below: CheckpointId) {
        let last = ResendKey::Commit(CheckpointId(u64::MAX));
        let of_attempt = (job, attempt, ResendKey::Deployed)..=(job, attempt, last);
        let decided = self.kept.extract_if(of_attempt, |(_, _, topic), _| match topic {
            ResendKey::Checkpoint(c, _, _) | ResendKey::Commit(c) => *c < below,
            ResendKey::Deployed | ResendKey::Task(_, _) => false,
        });
        decided.for_each(drop);
    }

    /// Keeps a message to resend after a leader change. Messages of attempts that are over are not kept.
    pub fn keep(&mut self, body: &Body) {
        let Some((job, attempt, topic)) = topic_of(body) else {
            return;
        };
        let attempts = self.jobs.get(&job);
        let over = attempts.is_some_and(|a| attempt <= a.over);
        // The leader retries a commit, and for a job that no longer runs here the message would never be discarded.
        let is_idle = attempts.is_none_or(|a| a.current.is_none());
        if over || (is_idle && matches!(topic, ResendKey::Commit(_))) {
            return;
        }
        if self.kept.len() >= AGENT_ATTEMPTS_MAX {
            self.kept.pop_first();
        }
        self.kept.insert((job, attempt, topic), body.clone());
    }

    /// The messages to resend to a new or reconnected leader.
    pub fn to_resend(&self) -> impl Iterator<Item = &Body> {
        self.kept.values()
    }

    /// Panics if an attempt that is over runs, or has a message to resend.
    pub(super) fn assert_consistent(&self) {
        for (job, attempts) in &self.jobs {
            let is_over = attempts.current.is_some_and(|current| current <= attempts.over);
            assert!(!is_over, "the current attempt of {job} is over: {attempts:?}");
        }
        for (job, attempt, topic) in self.kept.keys() {
            let is_over = self.jobs.get(job).is_some_and(|known| *attempt <= known.over);
            assert!(
                !is_over,
                "attempt {attempt} of {job} is over, and {topic:?} would be resent"
            );
        }
    }

    fn forget_up_to(&mut self, job: JobId, attempt: AttemptId) {
        let current = self.jobs.get(&job).and_then(|a| a.current);
        self.kept.retain(|(j, a, topic), _| match topic {
            _ if *j != job => true,
            // A commit is on behalf of an attempt, not part of it.
            ResendKey::Commit(_) => current.is_some_and(|current| *a >= current),
            _ => *a > attempt,
        });
    }
}

fn topic_of(body: &Body) -> Option<(JobId, AttemptId, ResendKey)> {
    let task = |vertex, subtask| ResendKey::Task(VertexId(vertex), subtask);
    let part = |id, vertex, subtask| ResendKey::Checkpoint(CheckpointId(id), VertexId(vertex), subtask);
    let commit = |id| ResendKey::Commit(CheckpointId(id));
    let (job, attempt, topic) = match body {
        Body::Deployed(m) => (&m.job_id, m.attempt, ResendKey::Deployed),
        Body::DeployFailed(m) => (&m.job_id, m.attempt, ResendKey::Deployed),
        Body::TaskState(m) => (&m.job_id, m.attempt, task(m.vertex, m.subtask)),
        Body::Ack(m) => (&m.job_id, m.attempt, part(m.checkpoint, m.vertex, m.subtask)),
        Body::Declined(m) => (&m.job_id, m.attempt, part(m.checkpoint, m.vertex, m.subtask)),
        Body::CommitDone(m) => (&m.job_id, m.attempt, commit(m.checkpoint)),
        Body::CommitFailed(m) => (&m.job_id, m.attempt, commit(m.checkpoint)),
        Body::Register(_)
        | Body::AckDelta(_)
        | Body::Heartbeat(_)
        | Body::Ping(_)
        | Body::Cancelled(_)
        | Body::Leaving(_)
        | Body::FunctionDescribed(_)
        | Body::TablesChecked(_)
        | Body::FaultInjected(_)
        | Body::Watermarks(_) => return None,
    };
    Some((JobId::from_bytes(job).ok()?, AttemptId(attempt), topic))
}

#[cfg(test)]
mod tests;
