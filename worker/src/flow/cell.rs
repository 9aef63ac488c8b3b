//! What a task shares with the rest of the engine: its mailbox, its status and its counters. Independent of what the task
//! does.

use super::inbox::SharedQueues;
use super::meter::{Meter, Meters, meters};
pub use super::rates::LeaderEvent;
use super::rates::RateTracker;
use super::waker::Waker;
use crate::state::CheckpointProgress;
use holdfast_common::limits::TASK_MAIL_MAX;
use holdfast_common::{AttemptId, CheckpointId, JobId, VertexId};
use holdfast_dataflow::connector::{Committable, SourceLag, Wake};
use holdfast_dataflow::takeover::{AT_CUT, CATCHING_UP};
use holdfast_dataflow::warnings::{self, Warnings};
use holdfast_proto::control::{BlockedRow, EventTimeReport, RepairedObject, TaskReport, TaskStatus};
use holdfast_proto::snapshot::{RowTotals, SubtaskState, TaskWarning};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Characters of the error about a held row, which every heartbeat carries.
const BLOCKED_ROW_CHARS_MAX: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    pub job: JobId,
    pub attempt: AttemptId,
    pub vertex: VertexId,
    pub subtask: u32,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "task {}/{} of job {} (attempt id {})",
            self.vertex, self.subtask, self.job, self.attempt
        )
    }
}

/// A command to a task.
#[derive(Debug)]
pub enum Mail {
    Start,
    /// Take part in a checkpoint.
    Trigger(CheckpointId),
    /// This checkpoint is the job's last, and needs no keyed state. It precedes the trigger.
    OmitState(CheckpointId),
    /// A checkpoint is given up.
    Abort(CheckpointId),
    /// There is no leader: stop aligning the checkpoint whose barriers have not all arrived.
    ReleaseAlignment,
    /// A checkpoint is complete in the log.
    CheckpointComplete(CheckpointId),
    /// A prepare job's result.
    Prepared {
        checkpoint: CheckpointId,
        sink_uid: String,
        committables: Vec<Committable>,
    },
    /// The task must fail, for example because a peer is lost.
    Fail(String),
}

/// Counters of a task since its start.
#[derive(Debug, Default)]
pub struct TaskCounters {
    pub records_in: AtomicU64,
    /// Rows emitted, or handed to a sink.
    pub records_out: Arc<AtomicU64>,
    /// Changes that a sink holds until their checkpoint is complete.
    pub held_changes: Arc<AtomicU64>,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    /// Event time reached.
    pub watermark_ms: AtomicI64,
    /// Of a source: how far its splits have come, and which one holds its watermark.
    pub event_time: Arc<Mutex<Option<EventTimeReport>>>,
    /// Rows dropped because they came too late.
    pub late: AtomicU64,
    /// The watermark delay that would have kept them ([`crate::operators::LateRowTargets`]); 0 without any.
    pub required_delay_ms: Arc<AtomicU64>,
    /// Rows that did not parse and were skipped by option.
    pub bad: Arc<AtomicU64>,
    /// The warnings of connectors and operators.
    pub warnings: Arc<Warnings>,
    /// Microseconds in which the task worked.
    pub busy_us: AtomicU64,
    /// Microseconds in which it was backpressured.
    pub blocked_us: AtomicU64,
    /// Microseconds of its slot thread's CPU time.
    pub cpu_us: AtomicU64,
    /// Records that were written to dead-letter tables in this attempt.
    pub dead_letters: Arc<AtomicU64>,
    /// Of a source: how far it is behind its input.
    pub source_lag: OnceLock<SourceLag>,
    pub job_share: JobRowShare,
}

/// What a task adds to the rows of its job. The manifest has the sum of all tasks, because a rescale or an update may split
/// and merge vertices.
#[derive(Debug, Default)]
pub struct JobRowShare {
    pub is_source: bool,
    pub is_sink: bool,
    /// The totals of the restored checkpoint. Only one task of the job has them.
    pub restored: Option<RowTotals>,
}

impl JobRowShare {
    fn with(&self, records_in: u64, records_out: u64) -> RowTotals {
        let own = RowTotals {
            records_in: if self.is_source { records_in } else { 0 },
            records_out: if self.is_sink { records_out } else { 0 },
        };
        self.restored.into_iter().chain([own]).sum()
    }
}

/// A task's row counts and warnings. They are part of its state, so that after a restore they continue from the checkpoint
/// and reprocessed rows do not count twice.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RowCounts {
    /// Warnings of connectors and operators.
    pub warnings: Vec<TaskWarning>,
    /// Rows dropped because they came too late.
    pub late: u64,
    /// The watermark delay that would have kept those rows; 0 without any.
    pub required_delay_ms: u64,
    /// Rows that did not parse and were skipped by option.
    pub bad: u64,
    /// Rows taken in this attempt alone, and not part of the state: a restart reads again what came after them.
    pub records_in: u64,
    /// Changes that the task's sink holds. The sink's own state has them.
    pub held_changes: u64,
    /// The task's share of the job's rows. The manifest has the sum.
    pub job_rows: RowTotals,
}

impl TaskCounters {
    #[must_use]
    pub fn row_counts(&self) -> RowCounts {
        let records_in = self.records_in.load(Ordering::Relaxed);
        let records_out = self.records_out.load(Ordering::Relaxed);
        RowCounts {
            warnings: self.warnings.list().into_iter().map(to_proto).collect(),
            late: self.late.load(Ordering::Relaxed),
            required_delay_ms: self.required_delay_ms.load(Ordering::Relaxed),
            bad: self.bad.load(Ordering::Relaxed),
            records_in,
            job_rows: self.job_share.with(records_in, records_out),
            held_changes: self.held_changes.load(Ordering::Relaxed),
        }
    }

    /// Counts on from a former subtask's state.
    pub fn restore(&self, from: &SubtaskState) {
        // A takeover relies on its reports being those of the current attempt, whose cut may have moved.
        let is_count = |warning: &&TaskWarning| ![CATCHING_UP, AT_CUT].contains(&warning.message.as_str());
        for warning in from.warnings.iter().filter(is_count) {
            self.warnings
                .report(&warning.message, warning.count, || warning.example.clone());
        }
        self.late.fetch_add(from.late_records_dropped, Ordering::Relaxed);
        self.required_delay_ms
            .fetch_max(from.required_delay_ms, Ordering::Relaxed);
        self.bad.fetch_add(from.bad_records_skipped, Ordering::Relaxed);
    }
}

/// The mailbox, status and metrics of one task.
#[derive(Debug)]
pub struct TaskCell {
    pub id: TaskId,
    pub counters: TaskCounters,
    pub meters: Meters,
    /// What its tables know of its checkpoints.
    pub checkpoints: Arc<CheckpointProgress>,
    /// Rings the task's slot.
    pub waker: Arc<Waker>,
    /// The events that wait in its input channels.
    pub queues: Arc<SharedQueues>,
    started_ms: u64,
    rates: RateTracker,
    status: AtomicI32,
    cancelled: AtomicBool,
    /// The task is gone from its slot.
    gone: AtomicBool,
    source_waits: AtomicBool,
    drained: AtomicBool,
    mail: Mutex<VecDeque<Mail>>,
    has_mail: AtomicBool,
    blocked_row: Mutex<Option<BlockedRow>>,
    repaired: Mutex<Option<RepairedObject>>,
}

impl TaskCell {
    /// A task that is being built, of so many operators. The last one of a sink writes the job's output.
    #[must_use]
    pub fn new(id: TaskId, operators: usize, is_sink: bool, waker: Arc<Waker>, now_ms: u64) -> Self {
        let counters = TaskCounters::default();
        counters.watermark_ms.store(i64::MIN, Ordering::Relaxed);
        Self {
            id,
            counters,
            meters: meters(operators),
            checkpoints: Arc::default(),
            queues: Arc::new(SharedQueues::new(waker.clone())),
            waker,
            started_ms: now_ms,
            rates: RateTracker::new(now_ms, is_sink),
            status: AtomicI32::new(TaskStatus::Initializing as i32),
            cancelled: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            source_waits: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            mail: Mutex::new(VecDeque::new()),
            has_mail: AtomicBool::new(false),
            blocked_row: Mutex::new(None),
            repaired: Mutex::new(None),
        }
    }

    /// Sends a command. A mailbox that overflows keeps only the news that it did.
    pub fn send(&self, mail: Mail) {
        let mut queue = self.mail.lock();
        if queue.len() >= TASK_MAIL_MAX {
            queue.clear();
            queue.push_back(Mail::Fail(format!(
                "the task is stuck: its mailbox is full with {TASK_MAIL_MAX} commands"
            )));
        } else {
            queue.push_back(mail);
        }
        drop(queue);
        self.has_mail.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Takes all commands.
    pub fn receive(&self) -> VecDeque<Mail> {
        // A task looks for mail before every step, so right after each one that has put rows out.
        self.rates
            .see_output(self.counters.records_out.load(Ordering::Relaxed));
        if !self.has_mail.swap(false, Ordering::Acquire) {
            return VecDeque::new();
        }
        std::mem::take(&mut *self.mail.lock())
    }

    #[must_use]
    pub fn status(&self) -> TaskStatus {
        TaskStatus::try_from(self.status.load(Ordering::Acquire)).unwrap_or(TaskStatus::Unspecified)
    }

    /// Changes the status, unless the task is over. True if it did.
    pub fn set_status(&self, status: TaskStatus) -> bool {
        let over = [TaskStatus::Failed as i32, TaskStatus::Canceled as i32];
        self.status
            .try_update(Ordering::AcqRel, Ordering::Acquire, |now| {
                (!over.contains(&now) && now != status as i32).then_some(status as i32)
            })
            .is_ok()
    }

    /// Asks the slot to drop the task.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether the slot shall drop the task.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
    }

    /// The task's source is about to be ended by a drain.
    pub fn set_drained(&self) {
        self.drained.store(true, Ordering::SeqCst);
    }

    /// Whether the end of the task's source may be that of a drain.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.drained.load(Ordering::SeqCst)
    }

    /// The slot has dropped the task.
    pub fn set_gone(&self) {
        self.gone.store(true, Ordering::Release);
    }

    /// Whether the task is gone from its slot.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Sets or clears the error of a row that the task's sink is retrying.
    pub fn set_blocked_row(&self, error: Option<String>, now_ms: u64) {
        *self.blocked_row.lock() = error.map(|error| BlockedRow {
            error: error.chars().take(BLOCKED_ROW_CHARS_MAX).collect(),
            since_ms: now_ms,
        });
    }

    /// Sets whether the task's source waits for a checkpoint. The report counts its record as a held change.
    pub fn set_source_waits(&self, waits: bool) {
        self.source_waits.store(waits, Ordering::Relaxed);
    }

    /// An object of the task's checkpoints was missing or damaged, and its state has been written again.
    pub fn report_repaired(&self, error: String, at_ms: u64) {
        let what = "objects in snapshot storage that were missing or damaged, and were written again";
        self.counters.warnings.report(what, 1, || error.clone());
        *self.repaired.lock() = Some(RepairedObject { error, at_ms });
    }

    /// Whether the task's sink holds a rejected row.
    #[must_use]
    pub fn is_retrying_row(&self) -> bool {
        self.blocked_row.lock().is_some()
    }

    /// What a connector of the task rings.
    #[must_use]
    pub fn wake(&self) -> Wake {
        let waker = self.waker.clone();
        Wake::new(move || waker.wake())
    }

    /// Status and counters for a heartbeat.
    #[must_use]
    pub fn report(&self) -> TaskReport {
        let c = &self.counters;
        let read = |n: &AtomicU64| n.load(Ordering::Relaxed);
        let RowCounts {
            warnings, late, bad, ..
        } = c.row_counts();
        self.rates.recent(TaskReport {
            vertex: self.id.vertex.0,
            subtask: self.id.subtask,
            status: self.status.load(Ordering::Acquire),
            started_ms: self.started_ms,
            records_in: read(&c.records_in),
            records_out: read(&c.records_out),
            bytes_in: read(&c.bytes_in),
            bytes_out: read(&c.bytes_out),
            watermark_ms: c.watermark_ms.load(Ordering::Relaxed),
            late_records_dropped: late,
            required_delay_ms: read(&c.required_delay_ms),
            bad_records_skipped: bad,
            busy_ms: read(&c.busy_us) / 1000,
            backpressured_ms: read(&c.blocked_us) / 1000,
            warnings,
            recent: None,
            blocked_row: self.blocked_row.lock().clone(),
            repaired: self.repaired.lock().clone(),
            event_time: c.event_time.lock().clone(),
            pending_records: match c.source_lag.get() {
                Some(SourceLag::PendingRecords(count)) => Some(count()),
                _ => None,
            },
            emit_lag_ms: match c.source_lag.get() {
                Some(SourceLag::EmitLag(lag_ms)) => Some(lag_ms()),
                _ => None,
            },
            has_generated_times: matches!(c.source_lag.get(), Some(SourceLag::GeneratedTimes)),
            dead_letter_records: read(&c.dead_letters),
            cpu_time_ms: read(&c.cpu_us) / 1000,
            held_changes: read(&c.held_changes) + u64::from(self.source_waits.load(Ordering::Relaxed)),
            restored_rows: c.job_share.restored,
            operators: self.meters.iter().map(Meter::report).collect(),
        })
    }

    /// For the figure of how a leader change has held the output up.
    pub fn on_leader_event(&self, news: LeaderEvent) {
        self.rates.on_leader_event(news);
    }
}

fn to_proto(warning: warnings::TaskWarning) -> TaskWarning {
    TaskWarning {
        message: warning.what,
        count: warning.count,
        example: warning.example,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_counts_on_from_its_checkpoint() {
        let before = TaskCounters::default();
        before
            .warnings
            .report("rows left out", 2, || "a.csv, line 3".to_owned());
        before.late.store(5, Ordering::Relaxed);
        let RowCounts {
            warnings, late, bad, ..
        } = before.row_counts();
        let state = SubtaskState {
            warnings,
            late_records_dropped: late,
            bad_records_skipped: bad,
            ..SubtaskState::default()
        };
        let after = TaskCounters::default();
        after.restore(&state);
        after
            .warnings
            .report("rows left out", 1, || "a.csv, line 9".to_owned());
        let row_counts = after.row_counts();
        assert_eq!((row_counts.late, row_counts.bad), (5, 0));
        assert_eq!(
            (
                row_counts.warnings[0].count,
                row_counts.warnings[0].example.as_str()
            ),
            (3, "a.csv, line 3")
        );
    }

    #[test]
    fn only_sources_and_sinks_add_to_the_rows_of_their_job() {
        let earlier = RowTotals {
            records_in: 100,
            records_out: 40,
        };
        for (is_source, is_sink, restored, expected) in [
            (true, false, Some(earlier), (107, 40)),
            (true, true, None, (7, 3)),
            (false, true, None, (0, 3)),
            (false, false, None, (0, 0)),
        ] {
            let share = JobRowShare {
                is_source,
                is_sink,
                restored,
            };
            let totals = share.with(7, 3);
            assert_eq!((totals.records_in, totals.records_out), expected);
        }
    }

    #[test]
    fn a_restored_source_is_not_at_the_cut_of_its_checkpoint() {
        let at_cut = TaskWarning {
            message: AT_CUT.to_owned(),
            count: 1,
            example: String::new(),
        };
        let counters = TaskCounters::default();
        counters.restore(&SubtaskState {
            warnings: vec![at_cut],
            ..SubtaskState::default()
        });
        assert!(counters.row_counts().warnings.is_empty());
    }
}
