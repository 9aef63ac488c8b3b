//! The checkpoint tracker of one job: Triggered → Writing → Proposing → Completed → Committing → Done.
//!
//! A pure state machine: its owner passes in the time, the tasks' acknowledgements and the log's decisions, and executes the
//! returned steps. Each of these rules has a test:
//! - *one at a time*: a checkpoint is triggered only when none is in flight;
//! - *abort before proposing only*: from Proposing on, only the log decides;
//! - *all of one attempt*: a checkpoint is written only when every expected task of its attempt has acknowledged it;
//! - *a stop has its own checkpoint*: only a checkpoint that paused the sources counts for it, not one that was already in
//!   flight;
//! - *held changes are written*: they shorten the interval, and the checkpoint that ends an attempt is repeated if it has any;
//! - *a replay is committed early*: after a failure, checkpoints come at growing distances until the interval applies again.

use super::error::ManifestWriteError;
use super::input::{TaskAck, TaskKey};
use crate::live::CheckpointDurations;
use holdfast_common::backoff::Backoff;
use holdfast_common::clock::{UnixMillis, millis};
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{CHECKPOINT_ID_BLOCK, HELD_CHANGES_INTERVAL};
use holdfast_common::{AttemptId, CheckpointId};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds of the delay before a failed final checkpoint is retried.
const FINAL_RETRY_MS_MIN: u64 = 200;
const FINAL_RETRY_MS_MAX: u64 = 10_000;
/// Shortest and longest pause for sinks that are busy. It must outgrow what they take to prepare, or they never come together.
const BUSY_PAUSE_MS_MIN: u64 = 50;
const BUSY_PAUSE_MS_MAX: u64 = 600_000;
/// The longest once all tasks have ended: there is less to prepare each time.
const FINAL_BUSY_PAUSE_MS: u64 = 15_000;
/// The number of checkpoints that are tried for a stop. The first is often declined after a leader change, because sinks still
/// prepare the one that the change aborted.
const STOP_TRIES: u32 = 5;
const STOP_BACKOFF: Backoff = Backoff::from_millis(50, 800);
/// A restarted job's first checkpoint comes so long after its start. By then nearby sources are connected, and have replayed a
/// light load. The second one comes for slower sources, and no sooner than [`REPLAY_MS_MIN`].
const REPLAY_CHECKPOINT_MS: u64 = 70;
/// Each further one comes when the attempt is so many times as old as at the end of the last. A job that is busy with its backlog
/// has slow checkpoints, and so gets few.
const REPLAY_CHECKPOINT_GROWTH: u64 = 4;
/// A replay counts as at least this long, because a source may need more time to deliver its first row.
const REPLAY_MS_MIN: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrackerSettings {
    /// Time between the starts of two checkpoints; 0: none but the final one.
    pub interval_ms: u64,
    /// Longest time to Proposing.
    pub timeout_ms: u64,
    /// Least time between the end of one and the start of the next.
    pub min_pause_ms: u64,
}

/// The phase of a checkpoint in flight. A finished checkpoint has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckpointPhase {
    /// Tasks are being asked.
    Triggered,
    /// All have acknowledged; its manifest is being written.
    Writing,
    /// Its entry is proposed; only the log may decide now.
    Proposing,
    /// It is in the log, and its sinks have to commit.
    Committing,
}

impl CheckpointPhase {
    /// The phase's name in REST responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Triggered => "Triggered",
            Self::Writing => "Writing",
            Self::Proposing => "Proposing",
            Self::Committing => "Committing",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct InFlight {
    pub id: CheckpointId,
    pub attempt: AttemptId,
    pub phase: CheckpointPhase,
    /// Every task had ended when it was triggered, and the job ends with it.
    pub is_final: bool,
    /// The sources had ended, or a drain was ending them.
    pub ends_input: bool,
    /// It was to end the attempt, but a sink holds changes until it is complete. The next one finds those written.
    pub is_preliminary: bool,
    /// It is final, and its tasks write no keyed state.
    pub omits_state: bool,
    /// It is taken for a stop: sources read nothing after its barrier.
    pub pauses_sources: bool,
    pub triggered_ms: UnixMillis,
    /// Tasks that must acknowledge.
    pub expected: BTreeSet<TaskKey>,
    /// Those that have.
    pub acks: BTreeMap<TaskKey, TaskAck>,
    /// Only a replay has called for it. A sink may not be ready for it, so its failure does not count.
    is_early: bool,
    deadline_ms: u64,
    /// When it was triggered, and later when its commit began. Unknown for the checkpoint of an earlier leader.
    timed_since_ms: Option<u64>,
}

impl InFlight {
    /// Whether the deadline of an acknowledged committable has passed before the checkpoint is proposed.
    #[must_use]
    pub fn is_too_late_to_commit(&self, now_ms: u64) -> bool {
        let within_ms = self.acks.values().filter_map(|ack| ack.commit_within_ms).min();
        let taken_ms = self
            .timed_since_ms
            .map(|since_ms| now_ms.saturating_sub(since_ms));
        self.phase <= CheckpointPhase::Writing && within_ms.is_some() && taken_ms >= within_ms
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum TrackerStep {
    /// Reserve the next block of numbers in the log.
    Reserve,
    /// Send Trigger to every worker of the attempt.
    Trigger {
        checkpoint: CheckpointId,
        /// Every task has ended.
        is_final: bool,
    },
    /// Write the manifest of the checkpoint in flight.
    Write,
    /// Propose the checkpoint in flight, whose manifest has this digest.
    Propose([u8; 32]),
    /// It has failed: notify the workers and the log.
    Fail {
        checkpoint: CheckpointId,
        triggered_ms: UnixMillis,
        reason: String,
    },
    /// It is in the log and its sinks have committed: notify the workers.
    NotifyComplete { checkpoint: CheckpointId },
}

/// The progress of the checkpoint for a graceful stop of the attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopProgress {
    /// It is in flight, or is triggered at this time.
    Due { at_ms: u64, failures: u32 },
    /// It is complete and committed.
    Taken(CheckpointId),
    /// None could be taken.
    GivenUp,
}

/// The tracker of one attempt under one leader.
#[derive(Debug, Clone)]
pub struct CheckpointTracker {
    settings: TrackerSettings,
    in_flight: Option<InFlight>,
    ids: (u64, u64),
    reserving: bool,
    grid_ms: u64,
    earliest_ms: u64,
    final_earliest_ms: u64,
    consecutive_failures: u32,
    /// Of these the last ones, which sinks refused that were still preparing an earlier one.
    consecutive_busy: u32,
    /// Tasks that may still prepare what an aborted checkpoint asked of them, and when the next one may come if none does.
    preparing: BTreeSet<TaskKey>,
    rested_ms: (u64, u64),
    last_failed: Option<CheckpointId>,
    stop: Option<StopProgress>,
    /// A checkpoint is wanted before the interval has passed.
    is_requested: bool,
    /// One is wanted at this time, whatever the least pause is.
    requested_ms: Option<u64>,
    held: HeldChangesSchedule,
    replay: Option<ReplaySchedule>,
    durations: CheckpointDurations,
}

/// The early checkpoints of an attempt that replays input.
#[derive(Debug, Clone, Copy)]
struct ReplaySchedule {
    began_ms: u64,
    due_ms: u64,
    /// A checkpoint from this time on covers the whole replay, since the job reads at least as fast as it did before.
    until_ms: u64,
}

/// What the changes that sinks hold mean for an attempt's checkpoints.
#[derive(Debug, Clone, Copy, Default)]
struct HeldChangesSchedule {
    /// Some wait for a checkpoint.
    are_waiting: bool,
    /// When they get the next one.
    due_ms: u64,
    /// They get checkpoints during a drain.
    is_draining: bool,
    /// The stop has had its preliminary checkpoint. Timers can cause changes for ever, so its next one counts in any case.
    are_written_for_stop: bool,
}

impl CheckpointTracker {
    /// Nothing in flight; the first checkpoint comes an interval from now.
    #[must_use]
    pub fn new(settings: TrackerSettings, now_ms: u64) -> Self {
        Self {
            settings,
            in_flight: None,
            ids: (0, 0),
            reserving: false,
            grid_ms: now_ms.saturating_add(settings.interval_ms),
            earliest_ms: now_ms,
            final_earliest_ms: now_ms,
            consecutive_failures: 0,
            consecutive_busy: 0,
            preparing: BTreeSet::new(),
            rested_ms: (now_ms, now_ms),
            last_failed: None,
            stop: None,
            is_requested: false,
            requested_ms: None,
            held: HeldChangesSchedule::default(),
            replay: None,
            durations: CheckpointDurations::default(),
        }
    }

    /// How long the completed checkpoints have taken.
    #[must_use]
    pub fn durations(&self) -> CheckpointDurations {
        self.durations
    }

    /// A new attempt runs. What was in flight of the old one is forgotten, unless the log has yet to decide on it;
    /// what is forgotten is answered.
    pub fn restart(&mut self, now_ms: u64) {
        self.grid_ms = now_ms.saturating_add(self.settings.interval_ms);
        self.earliest_ms = now_ms;
        self.final_earliest_ms = now_ms;
        self.consecutive_failures = 0;
        self.consecutive_busy = 0;
        self.preparing.clear();
        self.last_failed = None;
        self.stop = None;
        self.is_requested = false;
        self.requested_ms = None;
        self.held = HeldChangesSchedule::default();
        self.replay = None;
        // A stop's checkpoint that is committed only now was the old attempt's: it must not make this one hold its sources.
        if let Some(old) = &mut self.in_flight {
            old.pauses_sources = false;
        }
    }

    /// Shifts the periodic checkpoints, so that the next one is due at this time.
    pub fn schedule_at(&mut self, at_ms: u64) {
        self.grid_ms = at_ms;
    }

    /// Keeps the least pause after a checkpoint of an earlier attempt or leader, which has completed `ago_ms` before now.
    pub fn pause_after(&mut self, now_ms: u64, ago_ms: u64) {
        self.earliest_ms = now_ms.saturating_add(self.settings.min_pause_ms.saturating_sub(ago_ms));
    }

    /// The attempt's tasks start now, and read the input of the last `replay_ms` again. Its output is overdue, so it does not
    /// wait for the interval.
    pub fn begin_replay(&mut self, now_ms: u64, replay_ms: u64) {
        self.replay = (self.settings.interval_ms > 0).then(|| ReplaySchedule {
            began_ms: now_ms,
            due_ms: now_ms.saturating_add(REPLAY_CHECKPOINT_MS),
            until_ms: now_ms.saturating_add(replay_ms.min(self.settings.interval_ms).max(REPLAY_MS_MIN)),
        });
    }

    /// A checkpoint has been committed or has failed.
    fn ended(&mut self, now_ms: u64) {
        self.earliest_ms = now_ms.saturating_add(self.settings.min_pause_ms);
        if let Some(replay) = &mut self.replay {
            let wait_ms = now_ms
                .saturating_sub(replay.began_ms)
                .saturating_mul(REPLAY_CHECKPOINT_GROWTH)
                .max(REPLAY_MS_MIN);
            replay.due_ms = replay.due_ms.max(replay.began_ms.saturating_add(wait_ms));
        }
    }

    /// Requests a stop at a checkpoint, which is triggered as soon as none is in flight. Returns the progress.
    pub fn stop(&mut self, now_ms: u64) -> StopProgress {
        *self.stop.get_or_insert(StopProgress::Due {
            at_ms: now_ms,
            failures: 0,
        })
    }

    /// Has the next checkpoint taken as soon as none is in flight and the least pause has passed.
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    /// Has a checkpoint taken at this time at the latest, or as soon as none is in flight then.
    pub fn request_at(&mut self, at_ms: u64) {
        self.requested_ms = Some(self.requested_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Sets whether a sink holds changes that wait for a checkpoint.
    pub fn set_held_changes(&mut self, are_waiting: bool) {
        self.held.are_waiting = are_waiting;
    }

    /// The sources are ending for a drain. Returns whether a checkpoint may precede the final one: a sink that holds changes
    /// backpressures the job until it gets one.
    pub fn drain(&mut self) -> bool {
        self.held.is_draining |= self.held.are_waiting;
        self.held.are_waiting
    }

    /// When the next periodic checkpoint is due, apart from the least pause.
    fn periodic_ms(&self) -> Option<u64> {
        let regular_ms = (self.settings.interval_ms > 0).then_some(self.grid_ms);
        let held_ms = self.held.are_waiting.then_some(self.held.due_ms);
        let replay_ms = self.replay.map(|replay| replay.due_ms);
        [regular_ms, held_ms, replay_ms].into_iter().flatten().min()
    }

    /// What [`Self::stop`] would return, if it has been called.
    #[must_use]
    pub fn stop_so_far(&self) -> Option<StopProgress> {
        self.stop
    }

    /// Withdraws the stop. The next checkpoint is triggered at once and resumes the sources.
    pub fn resume(&mut self, now_ms: u64) {
        self.stop = None;
        self.held.are_written_for_stop = false;
        if let Some(held) = &mut self.in_flight {
            held.pauses_sources = false;
        }
        self.request_at(now_ms);
    }

    /// The job has other settings from its next attempt on.
    pub fn set_settings(&mut self, settings: TrackerSettings) {
        self.settings = settings;
    }

    /// An earlier leader's checkpoint will never be.
    pub fn record_failed(&mut self, checkpoint: CheckpointId) {
        self.last_failed = self.last_failed.max(Some(checkpoint));
    }

    /// The newest checkpoint that has failed in this attempt.
    #[must_use]
    pub fn last_failed(&self) -> Option<CheckpointId> {
        self.last_failed
    }

    /// The attempt is over. A checkpoint that was not proposed can never complete: its failure is returned.
    pub fn attempt_over(&mut self) -> Option<TrackerStep> {
        match self.in_flight.as_ref().map(|c| c.phase)? {
            CheckpointPhase::Proposing => None,
            CheckpointPhase::Committing => {
                self.in_flight = None;
                None
            }
            CheckpointPhase::Triggered | CheckpointPhase::Writing => {
                let c = self.in_flight.take()?;
                Some(TrackerStep::Fail {
                    checkpoint: c.id,
                    triggered_ms: c.triggered_ms,
                    reason: "its attempt ended".to_owned(),
                })
            }
        }
    }

    #[must_use]
    pub fn in_flight(&self) -> Option<&InFlight> {
        self.in_flight.as_ref()
    }

    /// The log has yet to decide on a proposed checkpoint.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.in_flight
            .as_ref()
            .is_some_and(|c| c.phase == CheckpointPhase::Proposing)
    }

    /// Failed checkpoints since the last completed one, in this attempt.
    #[must_use]
    pub fn consecutive_failures(&self) -> u32 {
        self.consecutive_failures
    }

    /// Every number below this one is decided for good: completed, or never to be.
    #[must_use]
    pub fn floor(&self) -> Option<CheckpointId> {
        match &self.in_flight {
            Some(c) => Some(c.id),
            None if self.ids.0 < self.ids.1 => Some(CheckpointId(self.ids.0)),
            None => None,
        }
    }

    /// A block of numbers was reserved; it starts here.
    pub fn reserved(&mut self, first: CheckpointId) {
        self.reserving = false;
        let first = first.0.max(1);
        self.ids = (first, first + CHECKPOINT_ID_BLOCK);
    }

    /// The reservation was refused; it may be asked for again.
    pub fn not_reserved(&mut self) {
        self.reserving = false;
    }

    /// Advances the time: a checkpoint may time out or become due.
    pub fn tick(
        &mut self,
        now_ms: u64,
        wall_ms: UnixMillis,
        attempt: AttemptId,
        tasks: &BTreeSet<TaskKey>,
        all_finished: bool,
    ) -> Vec<TrackerStep> {
        let mut steps = Vec::new();
        if self.ids.0 >= self.ids.1 && !self.reserving {
            self.reserving = true;
            steps.push(TrackerStep::Reserve);
        }
        if let Some(c) = &self.in_flight {
            if c.phase <= CheckpointPhase::Writing && now_ms >= c.deadline_ms {
                let reason = format!(
                    "it timed out after {} ms: {} of {} tasks have acknowledged",
                    self.settings.timeout_ms,
                    c.acks.len(),
                    c.expected.len()
                );
                steps.extend(self.fail(now_ms, reason));
            }
            return steps;
        }
        if !self.is_due(now_ms, all_finished) || self.ids.0 >= self.ids.1 || tasks.is_empty() {
            return steps;
        }
        let replay = self.replay.take();
        let is_early = !self.is_due(now_ms, all_finished);
        self.replay = replay.filter(|replay| now_ms < replay.until_ms);
        let id = CheckpointId(self.ids.0);
        self.ids.0 += 1;
        self.is_requested = false;
        self.requested_ms = None;
        self.advance_grid(now_ms);
        self.held.due_ms = now_ms.saturating_add(millis(HELD_CHANGES_INTERVAL));
        // A task that is still busy declines again.
        self.preparing.clear();
        self.in_flight = Some(InFlight {
            id,
            attempt,
            phase: CheckpointPhase::Triggered,
            is_final: all_finished,
            ends_input: all_finished || self.held.is_draining,
            is_preliminary: false,
            omits_state: false,
            pauses_sources: self.stop.is_some(),
            triggered_ms: wall_ms,
            expected: tasks.clone(),
            acks: BTreeMap::new(),
            is_early,
            deadline_ms: now_ms.saturating_add(self.settings.timeout_ms),
            timed_since_ms: Some(now_ms),
        });
        steps.push(TrackerStep::Trigger {
            checkpoint: id,
            is_final: all_finished,
        });
        steps
    }

    /// The checkpoint that has just been triggered needs no keyed state if it is the final one.
    pub fn omit_final_state(&mut self) {
        if let Some(c) = &mut self.in_flight {
            c.omits_state = c.is_final;
        }
    }

    /// Whether it is time for the next checkpoint. Only then does [`Self::tick`] read its `tasks`.
    #[must_use]
    pub fn is_due(&self, now_ms: u64, all_finished: bool) -> bool {
        if let Some(StopProgress::Due { at_ms, .. }) = self.stop {
            return now_ms >= at_ms;
        }
        if all_finished {
            return now_ms >= self.final_earliest_ms;
        }
        let is_time = self.periodic_ms().is_some_and(|at_ms| now_ms >= at_ms);
        ((is_time || self.is_requested) && now_ms >= self.earliest_ms)
            || self.requested_ms.is_some_and(|at_ms| now_ms >= at_ms)
    }

    /// The phase of the interval is kept: a late checkpoint does not shift those after it.
    fn advance_grid(&mut self, now_ms: u64) {
        let interval_ms = self.settings.interval_ms;
        if interval_ms == 0 || now_ms < self.grid_ms {
            return;
        }
        let missed = (now_ms - self.grid_ms) / interval_ms;
        self.grid_ms = self
            .grid_ms
            .saturating_add((missed + 1).saturating_mul(interval_ms));
    }

    /// A task has come to an end with a checkpoint that was aborted. After the last one nothing is to be waited for.
    fn came_free(&mut self, task: TaskKey) {
        if self.preparing.remove(&task) && self.preparing.is_empty() {
            (self.earliest_ms, self.final_earliest_ms) = self.rested_ms;
        }
    }

    /// A task has acknowledged. Late, repeated and foreign acknowledgements only show that it is free.
    pub fn ack(
        &mut self,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        task: TaskKey,
        ack: TaskAck,
    ) -> Vec<TrackerStep> {
        let Some(c) = self.in_flight.as_mut().filter(|c| {
            c.id == checkpoint
                && (c.attempt == attempt || inject::bug(bugs::TWO_ATTEMPTS))
                && c.phase == CheckpointPhase::Triggered
                && c.expected.contains(&task)
        }) else {
            self.came_free(task);
            return Vec::new();
        };
        c.acks.entry(task).or_insert(ack);
        let missing = c.expected.len() - c.acks.len();
        if missing > usize::from(inject::bug(bugs::COMPLETE_BEFORE_ALL_ACKS)) {
            return Vec::new();
        }
        let is_last = c.is_final || (c.pauses_sources && !self.held.are_written_for_stop);
        if is_last && c.acks.values().any(|ack| ack.holds_changes) {
            (c.is_final, c.is_preliminary) = (false, true);
        }
        c.phase = CheckpointPhase::Writing;
        vec![TrackerStep::Write]
    }

    /// A task has declined, perhaps because its sink is `busy` preparing an earlier checkpoint that has failed. Its peers
    /// have begun to prepare this one. If the next were triggered at once they would be the busy ones, and so on forever. So
    /// the tracker backs off until all are free.
    pub fn declined(
        &mut self,
        now_ms: u64,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        task: TaskKey,
        reason: String,
        busy: bool,
    ) -> Vec<TrackerStep> {
        let concerned = self.in_flight.as_ref().is_some_and(|c| {
            c.id == checkpoint && c.attempt == attempt && c.phase == CheckpointPhase::Triggered
        });
        if !concerned {
            if !busy {
                self.came_free(task);
            }
            return Vec::new();
        }
        let busy_before = std::mem::take(&mut self.consecutive_busy);
        let c = self.in_flight.as_ref();
        let is_early = c.is_some_and(|c| c.is_early);
        let open = c.map(|c| c.expected.iter().filter(|task| !c.acks.contains_key(task)));
        self.preparing = open.into_iter().flatten().copied().collect();
        let steps = self.fail(now_ms, reason);
        self.rested_ms = (self.earliest_ms, self.final_earliest_ms);
        if busy {
            self.consecutive_busy = busy_before.saturating_add(1);
            // The failure that left it busy has counted; what it waits for has a deadline of its own.
            self.consecutive_failures = self.consecutive_failures.saturating_sub(u32::from(!is_early));
            let initial_ms = match self.held.are_waiting || is_early {
                true => BUSY_PAUSE_MS_MIN,
                false => self.settings.interval_ms.max(BUSY_PAUSE_MS_MIN),
            };
            let retries = self.consecutive_busy;
            let after = |max_ms: u64| {
                now_ms.saturating_add(Backoff::from_millis(initial_ms, max_ms).delay_ms(retries))
            };
            self.earliest_ms = self.earliest_ms.max(after(BUSY_PAUSE_MS_MAX));
            self.final_earliest_ms = self.final_earliest_ms.max(after(FINAL_BUSY_PAUSE_MS));
        }
        steps
    }

    pub fn written(
        &mut self,
        now_ms: u64,
        checkpoint: CheckpointId,
        result: Result<[u8; 32], ManifestWriteError>,
    ) -> Vec<TrackerStep> {
        let Some(c) = self
            .in_flight
            .as_mut()
            .filter(|c| c.id == checkpoint && c.phase == CheckpointPhase::Writing)
        else {
            return Vec::new();
        };
        match result {
            Ok(sha256) => {
                c.phase = CheckpointPhase::Proposing;
                vec![TrackerStep::Propose(sha256)]
            }
            Err(error) => self.fail(now_ms, error.to_string()),
        }
    }

    /// The log has decided on the proposed checkpoint: it is there (with its commit done or not), or it never will be.
    pub fn decided(&mut self, now_ms: u64, checkpoint: CheckpointId, entry: Decided) -> Vec<TrackerStep> {
        if !self.is_undecided() || self.in_flight.as_ref().is_none_or(|c| c.id != checkpoint) {
            return Vec::new();
        }
        match entry {
            Decided::Refused(reason) => self.fail(now_ms, reason),
            Decided::Complete { committed } => {
                self.consecutive_failures = 0;
                self.consecutive_busy = 0;
                if let Some(c) = self.in_flight.as_mut() {
                    c.phase = CheckpointPhase::Committing;
                    c.acks.clear();
                    if let Some(since_ms) = c.timed_since_ms {
                        self.durations.checkpoint.observe(now_ms.saturating_sub(since_ms));
                    }
                    c.timed_since_ms = (!committed).then_some(now_ms);
                }
                if committed {
                    return self.committed(now_ms, checkpoint);
                }
                Vec::new()
            }
        }
    }

    /// Handles the log entry that the checkpoint's sinks have committed.
    pub fn committed(&mut self, now_ms: u64, checkpoint: CheckpointId) -> Vec<TrackerStep> {
        let concerned = self
            .in_flight
            .as_ref()
            .is_some_and(|c| c.id == checkpoint && c.phase == CheckpointPhase::Committing);
        if !concerned {
            return Vec::new();
        }
        if let Some(since_ms) = self.in_flight.as_ref().and_then(|c| c.timed_since_ms) {
            self.durations.commit.observe(now_ms.saturating_sub(since_ms));
        }
        match self.in_flight.take().filter(|c| c.pauses_sources) {
            Some(c) if c.is_preliminary => self.held.are_written_for_stop = true,
            Some(_) => self.stop = Some(StopProgress::Taken(checkpoint)),
            None => {}
        }
        self.ended(now_ms);
        vec![TrackerStep::NotifyComplete { checkpoint }]
    }

    /// A new leader found a complete checkpoint whose sinks have not committed: nothing is triggered before that.
    pub fn resume_committing(&mut self, id: CheckpointId, attempt: AttemptId, triggered_ms: UnixMillis) {
        if self.in_flight.is_none() {
            self.in_flight = Some(InFlight {
                id,
                attempt,
                phase: CheckpointPhase::Committing,
                is_final: false,
                ends_input: false,
                is_preliminary: false,
                omits_state: false,
                pauses_sources: false,
                triggered_ms,
                expected: BTreeSet::new(),
                acks: BTreeMap::new(),
                is_early: false,
                deadline_ms: u64::MAX,
                timed_since_ms: None,
            });
        }
    }

    fn fail(&mut self, now_ms: u64, reason: String) -> Vec<TrackerStep> {
        let Some(c) = self.in_flight.take() else {
            return Vec::new();
        };
        self.consecutive_failures = self.consecutive_failures.saturating_add(u32::from(!c.is_early));
        self.last_failed = Some(c.id);
        if let Some(StopProgress::Due { failures, .. }) = self.stop.filter(|_| c.pauses_sources) {
            self.stop = Some(match failures + 1 {
                STOP_TRIES.. => StopProgress::GivenUp,
                failures => StopProgress::Due {
                    at_ms: now_ms.saturating_add(STOP_BACKOFF.delay_ms(failures)),
                    failures,
                },
            });
        }
        self.ended(now_ms);
        let final_retry_ms = self
            .settings
            .interval_ms
            .clamp(FINAL_RETRY_MS_MIN, FINAL_RETRY_MS_MAX);
        self.final_earliest_ms = now_ms.saturating_add(final_retry_ms);
        vec![TrackerStep::Fail {
            checkpoint: c.id,
            triggered_ms: c.triggered_ms,
            reason,
        }]
    }

    /// When [`Self::tick`] has something to do next.
    #[must_use]
    pub fn next_deadline(&self, all_finished: bool) -> Option<u64> {
        if let Some(c) = &self.in_flight {
            return (c.phase <= CheckpointPhase::Writing).then_some(c.deadline_ms);
        }
        let regular_ms = match self.stop {
            _ if self.ids.0 >= self.ids.1 => return None,
            Some(StopProgress::Due { at_ms, .. }) => return Some(at_ms),
            _ if all_finished => return Some(self.final_earliest_ms),
            _ if self.is_requested => Some(self.earliest_ms),
            _ => self.periodic_ms().map(|at_ms| at_ms.max(self.earliest_ms)),
        };
        regular_ms.into_iter().chain(self.requested_ms).min()
    }
}

/// The log's decision on a proposed checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decided {
    Complete {
        /// Its sinks have committed, or there is nothing to commit.
        committed: bool,
    },
    /// It was refused, and can never come.
    Refused(String),
}

#[cfg(test)]
mod tests;
