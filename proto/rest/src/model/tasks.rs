//! Vertices, subtasks and operators of a job, with their metrics.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An operator of a subtask; of a vertex the sums of counters and the least watermarks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct OperatorInfo {
    /// The display name.
    pub name: String,
    /// Rows that it was given; of a source, rows read from the outside.
    pub read_records: u64,
    /// Rows that it has emitted; of a sink, rows written to the outside.
    pub write_records: u64,
    /// Milliseconds of its own work.
    pub accumulated_busy_time: u64,
    /// Milliseconds of backpressure from downstream, a database or a broker.
    pub accumulated_backpressured_time: u64,
    /// Null unless it runs.
    pub rates: Option<OperatorRates>,
    /// The watermark that it was given; null if there is none.
    pub input_watermark: Option<i64>,
    /// The one that it has passed on.
    pub current_watermark: Option<i64>,
    /// Bytes of its state in memory; null if it has no state.
    #[serde(default)]
    pub state_memory_bytes: Option<u64>,
    /// Bytes of its state in RocksDB's files; null if it has no state.
    #[serde(default)]
    pub state_disk_bytes: Option<u64>,
}

/// As [`TaskRates`]. Between operators there are no bytes to count.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct OperatorRates {
    /// Rows that came in.
    pub read_records: f64,
    /// Rows that went out.
    pub write_records: f64,
    /// Milliseconds of its own work.
    pub busy_time: f64,
    /// Milliseconds of backpressure.
    pub backpressured_time: f64,
    /// Milliseconds of waiting for input, or for the slot's thread.
    pub idle_time: f64,
}

impl From<TaskRates> for OperatorRates {
    fn from(rates: TaskRates) -> Self {
        Self {
            read_records: rates.read_records,
            write_records: rates.write_records,
            busy_time: rates.busy_time,
            backpressured_time: rates.backpressured_time,
            idle_time: rates.idle_time,
        }
    }
}

/// Counters of a subtask or the sums over a vertex.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct IoMetrics {
    /// Bytes that came in.
    pub read_bytes: u64,
    /// Flink's field: whether every subtask has reported.
    pub read_bytes_complete: bool,
    /// Bytes that went out.
    pub write_bytes: u64,
    /// See above.
    pub write_bytes_complete: bool,
    /// Rows that came in; of a source, rows read from the outside.
    pub read_records: u64,
    /// See above.
    pub read_records_complete: bool,
    /// Rows that went out; of a sink, rows written to the outside.
    pub write_records: u64,
    /// See above.
    pub write_records_complete: bool,
    /// Milliseconds of backpressure.
    pub accumulated_backpressured_time: u64,
    /// Milliseconds of waiting for input.
    pub accumulated_idle_time: u64,
    /// Milliseconds of work.
    pub accumulated_busy_time: u64,
    /// Rows that came after their window had closed.
    pub late_records_dropped: u64,
    /// Rows that did not parse and were skipped by option.
    pub bad_records_skipped: u64,
    /// Records that were written to dead-letter tables in this attempt.
    #[serde(default)]
    pub dead_letter_records: u64,
    /// Records that a source has not read yet; left out if it does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_records: Option<u64>,
    /// Milliseconds by which a CDC source is behind its database; left out for other sources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub emit_lag: Option<u64>,
    /// Milliseconds of CPU time on slot threads.
    #[serde(default)]
    pub accumulated_cpu_time: u64,
}

/// What a subtask has done per second over the last five; of a vertex the sums of rows and bytes, and the means of times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TaskRates {
    /// Rows that came in.
    pub read_records: f64,
    /// Rows that went out.
    pub write_records: f64,
    /// Bytes that came in.
    pub read_bytes: f64,
    /// Bytes that went out.
    pub write_bytes: f64,
    /// Milliseconds of work.
    pub busy_time: f64,
    /// Milliseconds of backpressure.
    pub backpressured_time: f64,
    /// Milliseconds of waiting for input, or for the slot's thread.
    pub idle_time: f64,
}

/// A vertex in `/v1/jobs/:id` and `/v1/jobs/:id/vertices/:vid`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct VertexInfo {
    /// 32 hexadecimal digits.
    pub id: String,
    /// Flink's field: subtasks of one group share slots. All of a job do.
    #[serde(rename = "slotSharingGroupId")]
    pub slot_sharing_group_id: String,
    /// The display name.
    pub name: String,
    /// Key groups.
    #[serde(rename = "maxParallelism")]
    pub max_parallelism: u32,
    /// Subtasks.
    pub parallelism: u32,
    /// Flink's execution state over all subtasks.
    pub status: String,
    /// Earliest start of a subtask, -1 if none has.
    pub start_time: i64,
    /// Latest end, -1 while one runs.
    pub end_time: i64,
    /// Milliseconds.
    pub duration: i64,
    /// The responding coordinator's clock.
    pub now: i64,
    /// Subtasks per state.
    pub tasks: BTreeMap<String, u32>,
    /// Sums.
    pub metrics: IoMetrics,
    /// Null unless it runs.
    #[serde(default)]
    pub rates: Option<TaskRates>,
    /// Least watermark of the subtasks, milliseconds of event time; null if one has none.
    pub current_watermark: Option<i64>,
    /// Milliseconds by which that watermark is behind the clock. Null without one, once the input or the job has ended, and
    /// in a job that generates its times.
    #[serde(default)]
    pub watermark_lag: Option<u64>,
    /// Its operators, as in the plan; empty until every subtask has reported them.
    #[serde(default)]
    pub chain: Vec<OperatorInfo>,
    /// Every subtask.
    pub subtasks: Vec<SubtaskInfo>,
}

/// A subtask.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SubtaskInfo {
    /// Its index.
    pub subtask: u32,
    /// Flink's execution state.
    pub status: String,
    /// The job's attempt, counted from 0 as in Flink.
    pub attempt: u32,
    /// The worker's data address.
    pub endpoint: String,
    /// The worker's name.
    pub taskmanager_id: String,
    /// When it started, -1 if it has not. Stays the same through changes of the leader.
    pub start_time: i64,
    /// When it ended, -1 while it runs.
    pub end_time: i64,
    /// Milliseconds.
    pub duration: i64,
    /// The same by state: all of them are there, with -1 for those whose time is not known.
    pub status_duration: BTreeMap<String, i64>,
    /// Rows in.
    pub read_records: u64,
    /// Rows out.
    pub write_records: u64,
    /// Milliseconds of event time; null if there is none yet.
    pub current_watermark: Option<i64>,
    /// All counters.
    pub metrics: IoMetrics,
    /// Null unless it runs.
    #[serde(default)]
    pub rates: Option<TaskRates>,
    /// Its operators; only in answers about one vertex.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chain: Vec<OperatorInfo>,
}

impl IoMetrics {
    /// The totals of several subtasks.
    pub fn sum<'a>(parts: impl Iterator<Item = &'a Self>) -> Self {
        let complete = Self {
            read_bytes_complete: true,
            write_bytes_complete: true,
            read_records_complete: true,
            write_records_complete: true,
            ..Self::default()
        };
        parts.fold(complete, |a, b| Self {
            read_bytes: a.read_bytes + b.read_bytes,
            read_bytes_complete: a.read_bytes_complete && b.read_bytes_complete,
            write_bytes: a.write_bytes + b.write_bytes,
            write_bytes_complete: a.write_bytes_complete && b.write_bytes_complete,
            read_records: a.read_records + b.read_records,
            read_records_complete: a.read_records_complete && b.read_records_complete,
            write_records: a.write_records + b.write_records,
            write_records_complete: a.write_records_complete && b.write_records_complete,
            accumulated_backpressured_time: a.accumulated_backpressured_time
                + b.accumulated_backpressured_time,
            accumulated_idle_time: a.accumulated_idle_time + b.accumulated_idle_time,
            accumulated_busy_time: a.accumulated_busy_time + b.accumulated_busy_time,
            late_records_dropped: a.late_records_dropped + b.late_records_dropped,
            bad_records_skipped: a.bad_records_skipped + b.bad_records_skipped,
            dead_letter_records: a.dead_letter_records + b.dead_letter_records,
            pending_records: a
                .pending_records
                .into_iter()
                .chain(b.pending_records)
                .reduce(u64::saturating_add),
            emit_lag: a.emit_lag.max(b.emit_lag),
            accumulated_cpu_time: a.accumulated_cpu_time + b.accumulated_cpu_time,
        })
    }
}
