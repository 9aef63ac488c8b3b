//! Where one job has failed and which workers it has left, with the one backoff of its moves.
//!
//! No probe reproduces a job's own fault, such as a read-only output directory, and a database that is down looks the same. So
//! the job *tries* other workers. If it finds a fault on those too, it is probably the cause, and leaves each further one later.

use crate::leader::blocklist::{KnownBlock, MOVE_BACKOFF};
use holdfast_common::{AttemptId, Incarnation};
use holdfast_machine::blocklist::BlockKind;
use std::collections::{BTreeMap, BTreeSet};

/// From so many failed deployments on, a job avoids a worker, which may for example lack a directory that only this job needs.
const DEPLOY_FAILURES_MIN: u32 = 2;
/// Of a worker on which a job's tasks keep failing. The job may be the cause, so this does not send it to a blocked worker.
const TASK_FAILURES_PENALTY: u32 = 2;
/// Attempts in a row that must fail on one worker.
const STREAK_MIN: u32 = 3;
/// For how long they must do so. A short outage is not worth the worker's local state.
const STREAK_MS_MIN: u64 = 5_000;
/// The same after a try that has not helped.
const FURTHER_STREAK_MS_MIN: u64 = 180_000;
/// For how long a move from a blocked worker counts. A checkpoint does not end that: a starved job completes checkpoints too.
const BLOCKED_MOVE_MS: u64 = 3_600_000;

#[derive(Debug)]
struct Departure {
    worker: Incarnation,
    at_ms: u64,
    /// The attempt that has found the fault, if this is a try; `None` if the worker is blocked.
    tried_in: Option<AttemptId>,
}

#[derive(Debug, Default)]
pub(crate) struct MoveHistory {
    /// The tries since the last undisturbed checkpoint and the recent moves from blocked workers, oldest first.
    departures: Vec<Departure>,
    /// Since the job last ran.
    deploy_failures: BTreeMap<Incarnation, u32>,
    /// The worker whose tasks have ended the last attempts, since when, and how often.
    streak: Option<(Incarnation, u64, u32)>,
    /// The workers with a long streak since the last checkpoint.
    failing: BTreeSet<Incarnation>,
}

impl MoveHistory {
    /// How much the job's failures count against a worker in placement.
    pub(crate) fn penalty(&self, worker: Incarnation) -> u32 {
        let deployments = self
            .deploy_failures
            .get(&worker)
            .filter(|n| **n >= DEPLOY_FAILURES_MIN);
        let tasks = TASK_FAILURES_PENALTY * u32::from(self.failing.contains(&worker));
        tasks.saturating_add(*deployments.unwrap_or(&0))
    }

    /// Counts a failed deployment against a worker. Returns how many there have been since the job last ran.
    pub(crate) fn deploy_failed(&mut self, worker: Incarnation) -> u32 {
        let failures = self.deploy_failures.entry(worker).or_default();
        *failures = failures.saturating_add(1);
        *failures
    }

    /// Makes the job avoid a worker from its next attempt on, as after repeated failures of its deployment.
    pub(crate) fn avoid(&mut self, worker: Incarnation) {
        for _ in 0..DEPLOY_FAILURES_MIN {
            self.deploy_failed(worker);
        }
    }

    pub(crate) fn forget_deployments(&mut self) {
        self.deploy_failures.clear();
    }

    /// A task on `worker` has ended `attempt` with an error that may pass. True if the job avoids that worker from now on.
    pub(super) fn task_failed(&mut self, now_ms: u64, attempt: AttemptId, worker: Incarnation) -> bool {
        let is_first = self.tries_before(attempt) == 0;
        let needed_ms = if is_first {
            STREAK_MS_MIN
        } else {
            FURTHER_STREAK_MS_MIN
        };
        self.streak.take_if(|(last, ..)| *last != worker);
        let (_, since_ms, attempts) = self.streak.get_or_insert((worker, now_ms, 0));
        *attempts = attempts.saturating_add(1);
        *attempts >= STREAK_MIN && now_ms >= *since_ms + needed_ms && self.failing.insert(worker)
    }

    /// The job works where it is. If no call has hung meanwhile, its tries are over.
    pub(super) fn checkpoint_completed(&mut self, is_undisturbed: bool) {
        self.streak = None;
        self.failing.clear();
        self.departures
            .retain(|d| d.tried_in.is_none() || !is_undisturbed);
    }

    /// The job begins to leave a worker. Further faults in the same attempt or on the same worker do not count as tries.
    pub(super) fn record(&mut self, at_ms: u64, worker: Incarnation, tried_in: Option<AttemptId>) {
        self.departures
            .retain(|d| d.tried_in.is_some() || at_ms < d.at_ms + BLOCKED_MOVE_MS);
        let last_try = self.departures.iter().rfind(|d| d.tried_in.is_some());
        if tried_in.is_none() || last_try.is_none_or(|d| d.tried_in != tried_in && d.worker != worker) {
            self.departures.push(Departure {
                worker,
                at_ms,
                tried_in,
            });
        }
    }

    /// How many tries have led to an attempt. The more there are, the longer a stall or a streak must last.
    pub(super) fn tries_before(&self, attempt: AttemptId) -> u32 {
        let tries = self.departures.iter().filter_map(|d| d.tried_in);
        u32::try_from(tries.filter(|tried_in| *tried_in < attempt).count()).unwrap_or(u32::MAX)
    }

    /// Whether the job may leave a blocked worker now. A new block moves it at once if that costs no progress, or if an operator
    /// has asked for it.
    pub(super) fn allows(&self, now_ms: u64, known: &KnownBlock, is_running: bool) -> bool {
        let is_urgent = !is_running || matches!(known.block.kind, BlockKind::Manual | BlockKind::Storage);
        let is_new = self
            .departures
            .iter()
            .all(|d| d.tried_in.is_some() || d.at_ms < known.seen_ms);
        self.departures.split_last().is_none_or(|(last, earlier)| {
            let pause_ms = MOVE_BACKOFF.delay_ms(u32::try_from(earlier.len()).unwrap_or(u32::MAX));
            (is_urgent && is_new) || now_ms >= last.at_ms + pause_ms
        })
    }
}
