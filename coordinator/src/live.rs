//! What the leader knows only from workers' heartbeats. It is not replicated, and every new leader learns it again.
//!
//! The leader publishes a [`LiveView`], which REST and metrics read. On a follower it is empty. A job's last reports are
//! written to the log when it ends, so that they survive a leader change.
//!
//! Reports are kept per job, not per attempt: two attempts of one job on one worker look like one.

use crate::histogram::DurationHistogram;
use crate::leader::placement::Locality;
use crate::warnings;
use holdfast_common::clock::UnixMillis;
use holdfast_common::limits::LAST_REPORTS_BYTES_MAX;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, LeaderEpoch, VertexId};
use holdfast_proto::control::{
    LastReport, LastReports, LocalState, MemoryReport, OperatorReport, RecentMetrics, ServerOutage,
    TaskReport,
};
use holdfast_proto::snapshot::TaskWarning;
use prost::Message;
use prost::bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// What the leader sees now.
#[derive(Debug, Clone, Default)]
pub struct LiveView {
    /// Under which claim; `None` while this coordinator does not lead.
    pub epoch: Option<LeaderEpoch>,
    /// Attached workers by resource id.
    pub workers: BTreeMap<String, LiveWorker>,
    /// A sentence with the evidence about each faulty worker that is not blocked, because too many are.
    pub spared_workers: Vec<String>,
    /// The workers on which jobs' calls hang or their files fail.
    pub stalls: Vec<JobStall>,
    /// Jobs with an attempt that the leader watches.
    pub jobs: BTreeMap<JobId, LiveJob>,
}

/// A job cannot work on a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobStall {
    pub job: JobId,
    pub worker: String,
    /// The evidence, as a clause about the job.
    pub cause: String,
}

#[derive(Debug, Clone)]
pub struct LiveWorker {
    pub incarnation: Incarnation,
    pub heartbeat_ms: UnixMillis,
    pub free_slots: u32,
    /// It runs functions in Java and Python.
    pub allows_user_code: bool,
    pub machine: WorkerHardware,
    pub locality: Locality,
    /// Its memory, if it knows a limit.
    pub memory: Option<MemoryReport>,
    /// When it has returned, if its silence has restarted its jobs.
    pub returned_ms: Option<UnixMillis>,
    /// How often this leader has suspected it, and it has returned before its timeout.
    pub false_alarms: u64,
}

/// A worker's hardware; 0 where unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkerHardware {
    /// Processors that it may use.
    pub cpu_cores: u32,
    /// Memory that it may use.
    pub memory_bytes: u64,
    pub memory_used_bytes: u64,
    pub cpu_time_ms: u64,
    /// How far its machine's clock is ahead of the coordinators', or behind if negative; 0 while they agree.
    pub clock_offset_ms: i64,
    /// When its certificate expires; `None` without TLS.
    pub certificate_expires_ms: Option<UnixMillis>,
    /// The log lines that it has dropped since its standard error last caught up.
    pub log_lines_dropped: u64,
    pub security: holdfast_runtime::security::exposure::ProcessSecurity,
}

/// A job's attempt as its workers report it.
#[derive(Debug, Clone)]
pub struct LiveJob {
    pub attempt: AttemptId,
    /// Newest report of every subtask.
    pub tasks: LiveTasks,
    /// By vertex, the slot of its subtask 0. Empty while the leader has no plan.
    pub first_slots: Vec<u32>,
    pub pending: Option<PendingCheckpoint>,
    /// The last object of a retained checkpoint that the leader has found missing.
    pub missing_object: Option<holdfast_proto::control::RepairedObject>,
    /// How often the commit under way has failed, and why the last time.
    pub commit_failures: Option<(u32, String)>,
    /// The servers that its connectors wait for, as each worker reports them.
    pub outages: Vec<ServerOutage>,
    /// When the commit or the sinks' recovery that is under way began.
    pub commit_began_ms: Option<UnixMillis>,
    /// The leader is about to delete what aborted checkpoints have left.
    pub is_sweep_due: bool,
    /// What the autoscaler wants, if that is another parallelism than the job has.
    pub recommended_parallelism: Option<u32>,
    /// For each slot its standby, if it has one; empty if the job asks for none.
    pub standbys: Vec<Option<LiveStandby>>,
    /// How long its checkpoints have taken under this leader.
    pub durations: CheckpointDurations,
}

impl LiveJob {
    #[must_use]
    pub fn slot_of(&self, vertex: VertexId, subtask: u32) -> u32 {
        let first_slot = self.first_slots.get(vertex.0 as usize);
        first_slot.map_or(subtask, |first_slot| first_slot.saturating_add(subtask))
    }
}

/// The durations of a job's completed checkpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckpointDurations {
    /// From the trigger until the checkpoint is in the log.
    pub checkpoint: DurationHistogram,
    /// From then until its sinks have committed, if they have anything to commit.
    pub commit: DurationHistogram,
}

#[derive(Debug, Clone)]
pub struct LiveStandby {
    pub worker: String,
    /// What it has of the job's checkpoints.
    pub local: LocalState,
    /// The job asks for hot standbys.
    pub is_hot: bool,
}

pub type LiveTasks = BTreeMap<(VertexId, u32), LiveTask>;

/// The warnings of all tasks, summed.
#[must_use]
pub fn warnings_of(tasks: &LiveTasks) -> Vec<TaskWarning> {
    warnings::sum(tasks.values().flat_map(|task| &task.report.warnings))
}

/// Encodes the last reports of an ended job for the log: the counters of all tasks, or none if they exceed
/// [`LAST_REPORTS_BYTES_MAX`]. Warnings use the remaining space, and operators' counters are kept if they also fit.
#[must_use]
pub fn tasks_to_log(tasks: &LiveTasks) -> Bytes {
    let counters = tasks.values().map(|task| LastReport {
        worker: task.worker.clone(),
        report: Some(TaskReport {
            warnings: Vec::new(),
            // A restore asks whether the job has written anything since its savepoint.
            recent: task.report.recent.map(|recent| RecentMetrics {
                last_output_ms: recent.last_output_ms,
                ..RecentMetrics::default()
            }),
            blocked_row: None,
            repaired: None,
            event_time: None,
            pending_records: None,
            emit_lag_ms: None,
            operators: Vec::new(),
            ..task.report.clone()
        }),
    });
    let mut reports = LastReports {
        tasks: counters.collect(),
        warnings: Vec::new(),
    };
    if reports.encoded_len() > LAST_REPORTS_BYTES_MAX {
        reports.tasks.clear();
    }
    let available_bytes = LAST_REPORTS_BYTES_MAX - reports.encoded_len();
    reports.warnings = warnings::fitting(warnings_of(tasks), available_bytes);
    let mut whole = reports.clone();
    for (kept, task) in whole.tasks.iter_mut().zip(tasks.values()) {
        let operators = task.report.operators.iter();
        let counters = operators.map(|operator| OperatorReport {
            recent: None,
            ..*operator
        });
        kept.report.get_or_insert_default().operators = counters.collect();
    }
    let fits = whole.encoded_len() <= LAST_REPORTS_BYTES_MAX;
    if fits { whole } else { reports }.encode_to_vec().into()
}

/// The warnings that the log has kept.
#[must_use]
pub fn warnings_from_log(bytes: &Bytes) -> Vec<TaskWarning> {
    LastReports::decode(bytes.clone()).unwrap_or_default().warnings
}

/// What the log has kept. Nothing else depends on it, so that what cannot be read is only not shown.
#[must_use]
pub fn tasks_from_log(bytes: &Bytes) -> LiveTasks {
    let reports = LastReports::decode(bytes.clone()).unwrap_or_default();
    let tasks = reports.tasks.into_iter().filter_map(|task| {
        let report = task.report?;
        let id = (VertexId(report.vertex), report.subtask);
        let live = LiveTask {
            worker: task.worker,
            report,
        };
        Some((id, live))
    });
    tasks.collect()
}

#[derive(Debug, Clone, PartialEq)]
pub struct LiveTask {
    pub worker: String,
    pub report: TaskReport,
}

#[derive(Debug, Clone)]
pub struct PendingCheckpoint {
    pub id: CheckpointId,
    pub triggered_ms: UnixMillis,
    /// Subtasks that have acknowledged.
    pub acked: u32,
    /// Subtasks that must.
    pub expected: u32,
    /// The first few subtasks that have not acknowledged, in the order of the data flow.
    pub waiting_for: Vec<(VertexId, u32)>,
    /// Triggered, Writing, Proposing, Completed, Committing.
    pub phase: &'static str,
}

pub type LivePublisher = watch::Sender<Arc<LiveView>>;
pub type LiveReceiver = watch::Receiver<Arc<LiveView>>;

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(count: u64) -> TaskWarning {
        TaskWarning {
            message: "rows left out".to_owned(),
            count,
            example: "a.csv, line 3".to_owned(),
        }
    }

    #[test]
    fn warnings_never_displace_the_counters() {
        let task = |subtask: u32| {
            let warnings = (0..16).map(|kind| TaskWarning {
                message: format!("kind {kind} of subtask {subtask}"),
                count: 1,
                example: "x".repeat(600),
            });
            let report = TaskReport {
                subtask,
                records_in: 7,
                warnings: warnings.collect(),
                ..TaskReport::default()
            };
            let live = LiveTask {
                worker: "worker-1".to_owned(),
                report,
            };
            ((VertexId(0), subtask), live)
        };
        for subtasks in [1, 100, 1_000, 2_000] {
            let tasks: LiveTasks = (0..subtasks).map(task).collect();
            let bytes = tasks_to_log(&tasks);
            assert!(bytes.len() <= LAST_REPORTS_BYTES_MAX, "{}", bytes.len());
            assert_eq!(tasks_from_log(&bytes).len(), subtasks as usize);
            assert!(!warnings_from_log(&bytes).is_empty());
        }
    }

    #[test]
    fn what_the_log_keeps_of_an_ended_job_is_what_was_reported() {
        let task = |vertex, subtask| {
            let report = TaskReport {
                vertex,
                subtask,
                records_in: 7 * u64::from(vertex) + u64::from(subtask),
                watermark_ms: i64::MIN,
                operators: vec![
                    OperatorReport {
                        records_in: 3,
                        ..OperatorReport::default()
                    };
                    4
                ],
                ..TaskReport::default()
            };
            let worker = format!("worker-{subtask}");
            ((VertexId(vertex), subtask), LiveTask { worker, report })
        };
        let tasks: LiveTasks = [task(0, 0), task(0, 1), task(3, 0)].into();
        assert_eq!(tasks_from_log(&tasks_to_log(&tasks)), tasks);
        // Operators give way to their subtasks.
        let more: LiveTasks = (0..1_800).map(|subtask| task(0, subtask)).collect();
        let kept = tasks_from_log(&tasks_to_log(&more));
        assert_eq!(
            (kept.len(), kept[&(VertexId(0), 0)].report.operators.len()),
            (1_800, 0)
        );
        let mut many: LiveTasks = (0..20_000).map(|subtask| task(0, subtask)).collect();
        assert_eq!(tasks_to_log(&many), Bytes::new());
        // Warnings are kept even if the counters are too large.
        for reported in many.values_mut() {
            reported.report.warnings.push(warning(1));
        }
        assert_eq!(warnings_from_log(&tasks_to_log(&many)), [warning(20_000)]);
        assert_eq!(tasks_from_log(&tasks_to_log(&many)), LiveTasks::new());
        assert_eq!(tasks_from_log(&Bytes::new()), LiveTasks::new());
        assert_eq!(
            tasks_from_log(&Bytes::from_static(b"no message")),
            LiveTasks::new()
        );
    }
}
