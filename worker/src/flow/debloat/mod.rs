//! The controller of backpressure, which Flink calls buffer debloating. It bounds the rows that wait before a task by the time
//! that they take, and with them the delay of a barrier. Pure: the time is an argument.
//!
//! A task has a *limit*: the rows that it takes in the target time. Its channels share the limit, and a source reads half of it
//! at once. The task's own work counts towards that time, and so does each wait, by its [`WaitReason`]. The channels of a fast
//! task are full by their bytes before they reach the limit, so that task keeps full batches.
//!
//! The latency of a batch lengthens the target time of its task, and of the tasks before it. If a call of one row took half of
//! the target time, batches would otherwise shrink to one row and stay there.

mod latency;
#[cfg(test)]
mod tests;

use super::channel::Grant;
use holdfast_common::clock::millis;
use holdfast_common::limits::{BATCH_ROWS, TASK_POLLS_PER_STEP};
use latency::BatchLatency;
use std::num::NonZeroU8;
use std::time::Duration;

/// A limit of this many rows limits nothing: the channels' bytes end before.
const ROWS_MAX: usize = 1 << 20;
/// The limit of a task that starts small, or has been idle for long. One row may become thousands, and the smallest batches
/// measure the latency.
const ROWS_AT_START: usize = 2 * SMALLEST_BATCH_ROWS;
/// What remains of the measurements after each period, in which the task takes its limit or spends the target time.
const KEPT_PER_PERIOD: f64 = 0.875;
/// How much a wait for input counts beside backpressure. A burst then meets a limit that is at most ten times too high, and a
/// sender may be ten target times away before its round trips lower the limit.
const IDLE_WEIGHT: f64 = 0.1;
/// Limits' worth of rows in a mini-batch under backpressure. A smaller one would emit more rows for the same input.
const MINI_BATCH_LIMITS: usize = 4;
/// The first mini-batch of a task that starts small. Each later one may be as large as all before it.
const MINI_BATCH_ROWS_AT_START: usize = 256;
/// Limits' worth of rows that an upsert buffer holds before the task slows down.
const HELD_LIMITS: usize = 2;
/// It always holds this many, so that a few deletions after a quiet time are not delayed.
const HELD_ROWS_MIN: usize = 64;
/// Latencies that are added to the target time for each channel. A channel holds two batches, so a batch may take twice the
/// latency.
const LATENCIES_PER_CHANNEL: f64 = 4.0;
/// The two rows of an update are never divided.
const SMALLEST_BATCH_ROWS: usize = 2;

/// How a job debloats its buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Debloating {
    /// How long the rows before a task may take.
    pub target: Duration,
    /// Whether limits start small. If not, nothing is limited before there is backpressure.
    pub starts_small: bool,
    /// Whether limits also follow the input's rate.
    pub follows_input: bool,
}

/// Why a task waits. Only [`Self::Throttled`] ends by itself: for all others, something wakes the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// A sink's buffer is full.
    Full,
    /// An operator awaits the reply to a request of so many rows, as from a user-defined function or a lookup table.
    Call { rows: usize },
    /// A sink that only a barrier can empty accepts no rows for this time. The task ignores that from a checkpoint's trigger to
    /// its barrier: those rows are part of the checkpoint anyway, so holding them back would only delay it.
    Throttled(Duration),
    /// A channel has no credit. The wait counts only with the receiver's [`Grant::backpressure`], since fewer rows do not help
    /// against the round trips of a network.
    Receiver(Option<NonZeroU8>),
    /// There are no rows to take.
    Input,
}

/// Rows that a task has taken, and what they have cost, in target times.
#[derive(Debug, Clone, Copy, Default)]
struct ThroughputSample {
    rows: f64,
    work: f64,
    backpressure: f64,
    idle: f64,
}

impl ThroughputSample {
    fn time(&self) -> f64 {
        self.work + self.backpressure + self.idle * IDLE_WEIGHT
    }
}

/// Computes the buffer limit of one task.
#[derive(Debug)]
pub struct Debloater {
    settings: Debloating,
    limit: usize,
    /// All rows that the task has taken.
    rows_taken: usize,
    /// Those of them that may still be in an upsert buffer. Their cost is unknown, so no period counts them yet.
    unfinished_rows: f64,
    /// The rows in that buffer at the last update. Operators before the buffer can multiply a row.
    held_rows: usize,
    /// The periods that have ended, the older the less.
    past: ThroughputSample,
    period: ThroughputSample,
    /// The rows of both, by channel.
    channel_rows: Vec<f64>,
    waiting: Option<WaitReason>,
    /// The time up to which work and waits are counted.
    counted_us: u64,
    step_work: Duration,
    /// Whether the limit has made the current batch as small as possible.
    is_probe: bool,
    /// The most rows that an upsert buffer has held, and paused for, since it last held few.
    held_rows_max: usize,
    /// Start and length of the pause that is in progress.
    pause_ms: Option<(u64, u64)>,
    call_latency: BatchLatency,
    work_latency: BatchLatency,
    /// Of the receiver that the task has last waited for.
    receiver_factor: NonZeroU8,
}

impl Debloater {
    /// For a task with so many channels; a source has none.
    #[must_use]
    pub fn new(settings: Debloating, channels: usize) -> Self {
        Self {
            settings,
            limit: if settings.starts_small {
                ROWS_AT_START
            } else {
                ROWS_MAX
            },
            rows_taken: 0,
            unfinished_rows: 0.0,
            held_rows: 0,
            past: ThroughputSample::default(),
            period: ThroughputSample::default(),
            channel_rows: vec![0.0; channels],
            waiting: None,
            counted_us: 0,
            step_work: Duration::ZERO,
            is_probe: false,
            held_rows_max: 0,
            pause_ms: None,
            call_latency: BatchLatency::default(),
            work_latency: BatchLatency::default(),
            receiver_factor: NonZeroU8::MIN,
        }
    }

    /// The task has taken rows from a channel, or from its source.
    pub fn on_rows(&mut self, channel: Option<usize>, rows: usize) {
        let is_limit_lowest = self.limit <= ROWS_AT_START * self.inputs();
        self.is_probe = is_limit_lowest && rows <= SMALLEST_BATCH_ROWS;
        self.call_latency.on_batch();
        self.work_latency.on_batch();
        self.rows_taken = self.rows_taken.saturating_add(rows);
        self.unfinished_rows += rows as f64;
        if let Some(channel_rows) = channel.and_then(|channel| self.channel_rows.get_mut(channel)) {
            *channel_rows += rows as f64;
        }
    }

    /// The time that has passed since the last call, also in target times. A clock that was set back counts as no time.
    fn count_until(&mut self, now_us: u64) -> (Duration, f64) {
        let since_us = std::mem::replace(&mut self.counted_us, now_us);
        let time = Duration::from_micros(now_us.saturating_sub(since_us));
        (time, time.div_duration_f64(self.settings.target))
    }

    /// A step begins, which ends the task's wait. Without a wait, the time since the last step was that of the slot's other
    /// tasks. It does not count, since fewer rows of this task would not shorten it.
    pub fn on_step(&mut self, now_us: u64) {
        self.step_work = Duration::ZERO;
        let (time, targets) = self.count_until(now_us);
        match self.waiting.take() {
            Some(WaitReason::Full | WaitReason::Throttled(_)) => self.period.backpressure += targets,
            Some(WaitReason::Call { rows }) => {
                self.period.backpressure += targets;
                self.call_latency
                    .on_time(time, self.is_probe || rows <= SMALLEST_BATCH_ROWS);
            }
            Some(WaitReason::Receiver(Some(factor))) => {
                self.period.backpressure += targets;
                self.receiver_factor = factor;
            }
            Some(WaitReason::Input) if self.settings.follows_input => self.period.idle += targets,
            Some(WaitReason::Input | WaitReason::Receiver(None)) | None => {}
        }
    }

    /// Whether a step of full batches would exceed the limit. The task then times each unit of work, and else only the step.
    #[must_use]
    pub fn times_each_unit(&self) -> bool {
        self.limit < TASK_POLLS_PER_STEP * BATCH_ROWS
    }

    /// The task has worked until now. Returns whether the step must end, because a trigger and the slot's other tasks have
    /// waited for the target time.
    pub fn on_worked(&mut self, now_us: u64) -> bool {
        let (time, targets) = self.count_until(now_us);
        self.period.work += targets;
        self.work_latency.on_time(time, self.is_probe);
        self.step_work += time;
        self.step_work >= self.settings.target
    }

    /// The step has ended, and the task waits until the next one. Returns whether that has lowered the limit.
    ///
    /// A limit that follows the input leaves room for a burst. Backpressure takes that room away at once: the task sets no limit
    /// while it waits, so its channels would fill up behind a server that has just become slow.
    pub fn on_wait(&mut self, reason: WaitReason) -> bool {
        self.waiting = Some(reason);
        let past = self.past;
        if !self.is_held_back() || past.idle <= 0.0 {
            return false;
        }
        let factor = f64::from(self.target_factor().get());
        let taken = factor * past.rows / (past.work + past.backpressure + past.idle);
        let limit = (taken as usize).max(ROWS_AT_START);
        let is_lower = limit <= self.limit / 2;
        if is_lower {
            self.limit = limit;
        }
        is_lower
    }

    /// Whether the task is waiting for a sink, or for a receiver with backpressure.
    fn is_held_back(&self) -> bool {
        matches!(
            self.waiting,
            Some(WaitReason::Full | WaitReason::Throttled(_) | WaitReason::Receiver(Some(_)))
        )
    }

    /// Sets a new limit if a period has ended, and returns whether it has. The task calls it when it could take input, so that
    /// the waits that earlier rows have caused are known. Its upsert buffer holds `held_rows`.
    pub fn update(&mut self, held_rows: usize) -> bool {
        let held_before = std::mem::replace(&mut self.held_rows, held_rows).max(1);
        let finished_rows =
            self.unfinished_rows * held_before.saturating_sub(held_rows) as f64 / held_before as f64;
        self.unfinished_rows -= finished_rows;
        self.period.rows += finished_rows;
        let limit = self.limit as f64;
        let factor = f64::from(self.target_factor().get());
        let periods = (self.period.rows / limit).max(self.period.time() / factor);
        if periods < 1.0 {
            return false;
        }
        let kept = KEPT_PER_PERIOD.powi(periods.min(256.0) as i32);
        let period = std::mem::take(&mut self.period);
        self.past = ThroughputSample {
            rows: self.past.rows * kept + period.rows,
            work: self.past.work * kept + period.work,
            backpressure: self.past.backpressure * kept + period.backpressure,
            idle: self.past.idle * kept + period.idle,
        };
        self.channel_rows.iter_mut().for_each(|rows| *rows *= kept);
        // Buffers further down take rows without a wait, so a rate is believed only step by step.
        let grown = limit + (period.rows.min(limit) / 2.0).ceil();
        let measured = factor * self.past.rows / self.past.time().max(f64::EPSILON);
        let least = if self.is_backpressured() { 1 } else { ROWS_AT_START };
        self.limit = (grown.min(measured) as usize).clamp(least, ROWS_MAX);
        true
    }

    /// Its channels, or its one source.
    fn inputs(&self) -> usize {
        self.channel_rows.len().max(1)
    }

    /// By which the target time is lengthened.
    fn target_factor(&self) -> NonZeroU8 {
        let latency =
            (self.call_latency.get() + self.work_latency.get()).div_duration_f64(self.settings.target);
        let added = latency * LATENCIES_PER_CHANNEL * self.inputs() as f64;
        let own = NonZeroU8::MIN.saturating_add(added.round() as u8);
        own.max(self.receiver_factor)
    }

    /// Whether the task has had backpressure of late, or pauses for its upsert buffer. Its own work is none if its input is
    /// what sets the limit.
    fn is_backpressured(&self) -> bool {
        let work = match self.past.work >= self.past.idle * IDLE_WEIGHT {
            true => self.past.work,
            false => 0.0,
        };
        self.past.backpressure + work >= 1.0 - KEPT_PER_PERIOD || self.held_rows > self.free_held_rows()
    }

    /// What each channel may hold: its share of the recent rows, and at least an equal share.
    pub fn grants(&self) -> impl Iterator<Item = Grant> {
        let all_rows = self.channel_rows.iter().sum::<f64>().max(1.0);
        let equal_share = 1.0 / self.channel_rows.len() as f64;
        self.channel_rows.iter().map(move |rows| Grant {
            rows: match self.limit {
                ROWS_MAX => Grant::UNLIMITED.rows,
                limit => (limit as f64 * equal_share.max(rows / all_rows)).ceil() as u32,
            },
            backpressure: (self.is_backpressured() || self.is_held_back()).then(|| self.target_factor()),
        })
    }

    /// The rows that a source reads at once.
    #[must_use]
    pub fn source_batch_rows(&self) -> usize {
        (self.limit / 2).clamp(1, BATCH_ROWS)
    }

    /// The rows that a mini-batch collects at most.
    #[must_use]
    pub fn mini_batch_rows(&self) -> usize {
        match self.is_backpressured() {
            true => self.limit * MINI_BATCH_LIMITS,
            false if self.settings.starts_small => self.rows_taken.max(MINI_BATCH_ROWS_AT_START),
            false => usize::MAX,
        }
    }

    /// The milliseconds for which the task takes no input. Its upsert buffer cannot be full, since it waits for some of the next
    /// rows. So beyond its free rows, it grows by half as many in each target time.
    pub fn pause_left_ms(&mut self, now_ms: u64) -> Option<u64> {
        let (held_rows, free_rows) = (self.held_rows, self.free_held_rows());
        if self.limit == ROWS_MAX || held_rows <= free_rows {
            (self.held_rows_max, self.pause_ms) = (0, None);
            return None;
        }
        let new_rows = held_rows.saturating_sub(self.held_rows_max.max(free_rows));
        let rows_per_target = free_rows / HELD_LIMITS;
        if self.pause_ms.is_none() && new_rows > rows_per_target / 4 {
            let share = new_rows.min(rows_per_target) as f64 / rows_per_target as f64;
            let length_ms = millis(self.settings.target.mul_f64(share));
            (self.held_rows_max, self.pause_ms) = (held_rows, Some((now_ms, length_ms)));
        }
        // A clock that was set back ends the pause early, never late.
        self.pause_ms = self
            .pause_ms
            .filter(|(since_ms, length_ms)| now_ms.abs_diff(*since_ms) < *length_ms);
        self.pause_ms
            .map(|(since_ms, length_ms)| length_ms - now_ms.abs_diff(since_ms))
    }

    /// The rows that an upsert buffer holds before the task slows down.
    fn free_held_rows(&self) -> usize {
        HELD_ROWS_MIN.max(self.limit * HELD_LIMITS)
    }
}
