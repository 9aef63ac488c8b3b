//! Early suspicion: the leader suspects a worker long before it gives the worker up (docs/internals/adr/0085). Pure.
//!
//! A worker's silence counts only while two thirds of all workers are punctual. They are the *witnesses*: a stall of the leader,
//! of its network or of a machine that all share makes them late too. A suspect that returns is given more time from then on.

use holdfast_common::Incarnation;
use holdfast_common::clock::millis;
use holdfast_common::delay::{PeakDelay, successor_search_after};
use std::collections::BTreeMap;
use std::time::Duration;

/// A worker is suspected again only after so many times the silence from which it has returned.
const FALSE_ALARM_FACTOR: u64 = 2;
/// Pauses that come with a backup or a build recur rarely, so they are remembered for long.
const FALSE_ALARM_HALF_LIFE: Duration = Duration::from_secs(3_600);
/// A heartbeat is late after this share of the timeout. Any stall that makes a worker with pings a suspect lasts longer.
const LATE_SHARE: u64 = 8;
/// After a broken link, TCP doubles the pause between its tries. So one worker can be back so many times later than another.
const RETRANSMISSION_FACTOR: u64 = 3;
/// The registrations at a new leader that come within this time are reviewed together.
const REVIEW_DELAY_MS: u64 = 10;

/// What a new leader knows for early suspicion. The default turns it off.
#[derive(Debug, Clone, Default)]
pub struct SuspicionConfig {
    /// The `heartbeat.suspicion-timeout` in force, or 0.
    pub timeout_ms: u64,
    /// The result of [`super::searches::WorkerSearches::current`] at the leader's start.
    pub searching: BTreeMap<Incarnation, u64>,
    /// The time from the former leader's last message to this leader's start; `None` if this coordinator has followed none.
    pub leaderless_ms: Option<u64>,
    /// The least age that the former leader's quorum has at this leader's start, if leaders report that age to their workers.
    pub former_quorum_age_ms: Option<u64>,
}

/// A worker that has registered with this leader.
#[derive(Debug, Clone, Copy)]
struct WorkerPunctuality {
    heard_ms: u64,
    /// After a late message, this is as far ahead as the gap was long: the others' connections may need that long to recover.
    punctual_since_ms: u64,
    /// If it has come from a silent leader: by when every living worker has asked this coordinator too.
    all_asked_ms: Option<u64>,
    /// The longest silence in which it was suspected.
    false_alarm: PeakDelay,
    false_alarms: u64,
}

#[derive(Debug, Clone, Copy)]
struct SuspectedWorker {
    since_ms: u64,
    /// Its silence at that time.
    silence_ms: u64,
    has_lost_jobs: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReturnedSuspect {
    pub worker: Incarnation,
    pub silence_ms: u64,
    /// Whether a job has left it meanwhile.
    pub has_lost_jobs: bool,
}

/// The punctuality of all workers, and the suspects among them.
#[derive(Debug, Clone, Default)]
pub struct SuspicionDetector {
    config: SuspicionConfig,
    started_ms: u64,
    /// A longer gap between two messages of a worker makes it late.
    gap_ms_max: u64,
    /// The silence of its leader by which every worker searches for a successor.
    search_after_ms: u64,
    workers: BTreeMap<Incarnation, WorkerPunctuality>,
    suspects: BTreeMap<Incarnation, SuspectedWorker>,
    review_at_ms: Option<u64>,
    /// How long one read of snapshot storage takes; 0 until it is measured. Jobs wait longer for a suspect if it is slow.
    pub storage_read_ms: u64,
}

impl SuspicionDetector {
    #[must_use]
    pub fn new(config: SuspicionConfig, heartbeat_interval_ms: u64, now_ms: u64) -> Self {
        let [interval, timeout] = [heartbeat_interval_ms, config.timeout_ms].map(Duration::from_millis);
        let search_after_ms = match config.former_quorum_age_ms {
            Some(_) => millis(successor_search_after(interval, timeout)),
            // Workers of 0.5.0 search only then, and others do not learn when their leader has lost its quorum.
            None => config.timeout_ms + heartbeat_interval_ms / 2,
        };
        Self {
            gap_ms_max: heartbeat_interval_ms + config.timeout_ms / LATE_SHARE,
            search_after_ms,
            started_ms: now_ms,
            config,
            ..Self::default()
        }
    }

    /// The least silence after which a worker is suspected; 0 if none ever is.
    #[must_use]
    pub fn timeout_ms(&self) -> u64 {
        self.config.timeout_ms
    }

    /// A worker has registered. Call [`Self::heard`] next.
    pub fn attached(&mut self, worker: Incarnation, follows_silent_leader: bool, now_ms: u64) {
        if self.config.timeout_ms == 0 || self.workers.contains_key(&worker) {
            return;
        }
        let all_asked_ms = self
            .all_asked_ms(worker, now_ms)
            .filter(|_| follows_silent_leader);
        if all_asked_ms.is_some() {
            self.review_by(now_ms + REVIEW_DELAY_MS);
        }
        let punctuality = WorkerPunctuality {
            heard_ms: now_ms,
            punctual_since_ms: now_ms,
            all_asked_ms,
            false_alarm: PeakDelay::new(FALSE_ALARM_HALF_LIFE),
            false_alarms: 0,
        };
        self.workers.insert(worker, punctuality);
    }

    /// By when every living worker has asked this coordinator for the leader, judging by one that registers now.
    fn all_asked_ms(&self, worker: Incarnation, now_ms: u64) -> Option<u64> {
        // These times count from the former leader's last message.
        let started_ms = self.config.leaderless_ms?;
        let asked_ms = match self.config.searching.get(&worker) {
            Some(searched_ms) => started_ms.saturating_sub(*searched_ms),
            None => started_ms + now_ms.saturating_sub(self.started_ms),
        };
        let late_ms = asked_ms.saturating_sub(self.search_after_ms);
        let silent_ms = self.config.timeout_ms + RETRANSMISSION_FACTOR * late_ms;
        let due_ms = match self.config.former_quorum_age_ms {
            // A worker that is cut off with the former leader has a confirmed lease until that age reaches the timeout.
            Some(age_ms) => silent_ms.max((started_ms + self.config.timeout_ms).saturating_sub(age_ms)),
            None => self.search_after_ms + silent_ms,
        };
        Some((self.started_ms + due_ms).saturating_sub(started_ms))
    }

    /// Records any message of a worker, also a ping.
    pub fn heard(&mut self, worker: Incarnation, now_ms: u64) -> Option<ReturnedSuspect> {
        let known = self.workers.get_mut(&worker)?;
        let gap_ms = now_ms.saturating_sub(std::mem::replace(&mut known.heard_ms, now_ms));
        if gap_ms > self.gap_ms_max {
            known.punctual_since_ms = known.punctual_since_ms.max(now_ms + gap_ms);
        }
        let suspect = self.suspects.remove(&worker)?;
        let silence_ms = suspect.silence_ms + now_ms.saturating_sub(suspect.since_ms);
        let (now, silence) = (Duration::from_millis(now_ms), Duration::from_millis(silence_ms));
        known.false_alarm.observe(now, silence);
        known.false_alarms += 1;
        Some(ReturnedSuspect {
            worker,
            silence_ms,
            has_lost_jobs: suspect.has_lost_jobs,
        })
    }

    /// A worker is lost. Its silence was not a false alarm, even if it returns.
    pub fn forget(&mut self, worker: Incarnation) {
        self.workers.remove(&worker);
        self.suspects.remove(&worker);
    }

    /// Returns the new suspects with their silences. `candidates` are the workers that may have tasks, each with the timeout that
    /// its recent delays call for. `worker_count` includes all others.
    pub fn review(
        &mut self,
        now_ms: u64,
        worker_count: usize,
        candidates: Vec<(Incarnation, u64)>,
    ) -> Vec<(Incarnation, u64)> {
        self.review_at_ms = None;
        let is_punctual =
            |known: &&WorkerPunctuality| now_ms.saturating_sub(known.heard_ms) <= self.gap_ms_max;
        let witnesses = || self.workers.values().filter(is_punctual);
        let punctual_since_ms = of_quorum(worker_count, witnesses().map(|known| known.punctual_since_ms));
        let all_asked_ms = of_quorum(worker_count, witnesses().filter_map(|known| known.all_asked_ms));
        let mut found = Vec::new();
        for (worker, timeout_ms) in candidates {
            let due = match self.workers.get(&worker) {
                _ if self.is_suspect(worker) => None,
                Some(known) => punctual_since_ms.map(|since_ms| {
                    let false_alarm = known.false_alarm.get(Duration::from_millis(known.heard_ms));
                    let learnt_ms = FALSE_ALARM_FACTOR * millis(false_alarm);
                    let due_ms = known.heard_ms.max(since_ms) + timeout_ms.max(learnt_ms);
                    (due_ms, now_ms.saturating_sub(known.heard_ms))
                }),
                // It has asked for the leader lately, so it lives.
                None if self.config.searching.contains_key(&worker) => None,
                None => all_asked_ms.map(|asked_ms| {
                    let due_ms = asked_ms + timeout_ms.saturating_sub(self.config.timeout_ms);
                    (due_ms, timeout_ms + now_ms.saturating_sub(due_ms))
                }),
            };
            match due {
                Some((due_ms, silence_ms)) if due_ms <= now_ms => {
                    let suspect = SuspectedWorker {
                        since_ms: now_ms,
                        silence_ms,
                        has_lost_jobs: false,
                    };
                    self.suspects.insert(worker, suspect);
                    found.push((worker, silence_ms));
                }
                Some((due_ms, _)) => self.review_by(due_ms),
                None => {}
            }
        }
        found
    }

    fn review_by(&mut self, at_ms: u64) {
        self.review_at_ms = Some(self.review_at_ms.map_or(at_ms, |known_ms| known_ms.min(at_ms)));
    }

    /// When [`Self::review`] may find a suspect. It must also be called once per heartbeat interval.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.review_at_ms
    }

    /// Whether a worker has been silent for its suspicion timeout.
    #[must_use]
    pub fn is_suspect(&self, worker: Incarnation) -> bool {
        self.suspects.contains_key(&worker)
    }

    /// Whether a worker is a suspect, or is late while another one is: the two may share a machine.
    #[must_use]
    pub fn is_doubtful(&self, worker: Incarnation, now_ms: u64) -> bool {
        let is_late = |known: &WorkerPunctuality| now_ms.saturating_sub(known.heard_ms) > self.gap_ms_max;
        !self.suspects.is_empty()
            && (self.is_suspect(worker) || self.workers.get(&worker).is_some_and(is_late))
    }

    /// A job leaves a suspect. Returns the suspect's silence.
    pub fn job_leaves(&mut self, worker: Incarnation, now_ms: u64) -> u64 {
        if let Some(suspect) = self.suspects.get_mut(&worker) {
            suspect.has_lost_jobs = true;
        }
        self.silence_ms(worker, now_ms)
    }

    /// For how long a suspect has been silent; 0 for any other worker.
    #[must_use]
    pub fn silence_ms(&self, worker: Incarnation, now_ms: u64) -> u64 {
        let suspect = self.suspects.get(&worker);
        suspect.map_or(0, |suspect| {
            suspect.silence_ms + now_ms.saturating_sub(suspect.since_ms)
        })
    }

    /// How often a worker was suspected under this leader, and has returned before its timeout.
    #[must_use]
    pub fn false_alarms(&self, worker: Incarnation) -> u64 {
        self.workers.get(&worker).map_or(0, |known| known.false_alarms)
    }
}

/// The earliest time that two thirds of the workers have reached, rounded down but at least one of them.
fn of_quorum(worker_count: usize, times_ms: impl Iterator<Item = u64>) -> Option<u64> {
    let last = (2 * worker_count / 3).checked_sub(1)?;
    let mut times_ms: Vec<u64> = times_ms.collect();
    (last < times_ms.len()).then(|| *times_ms.select_nth_unstable(last).1)
}
