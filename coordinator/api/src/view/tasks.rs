//! Vertices and subtasks of a job: their placement from the log, and their metrics from the workers' reports.

use super::operators;
use super::{ClusterSnapshot, precise};
use holdfast_coordinator::live::{LiveTask, LiveTasks, tasks_from_log};
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_machine::state::{Job, JobStatus};
use holdfast_proto::control::{RecentMetrics, TaskReport, TaskStatus};
use holdfast_proto::snapshot::RowTotals;
use holdfast_rest::model::{IoMetrics, SubtaskInfo, TaskRates, VertexInfo};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Flink's execution states, in the order in which Flink lists them.
pub const STATES: [&str; 10] = [
    "CREATED",
    "SCHEDULED",
    "DEPLOYING",
    "RUNNING",
    "FINISHED",
    "CANCELING",
    "CANCELED",
    "FAILED",
    "RECONCILING",
    "INITIALIZING",
];

/// `duration_ms`: since the subtask started.
fn io_metrics(report: &TaskReport, duration_ms: u64) -> IoMetrics {
    let at_work_ms = report.busy_ms.saturating_add(report.backpressured_ms);
    IoMetrics {
        read_bytes: report.bytes_in,
        read_bytes_complete: true,
        write_bytes: report.bytes_out,
        write_bytes_complete: true,
        read_records: report.records_in,
        read_records_complete: true,
        write_records: report.records_out,
        write_records_complete: true,
        accumulated_backpressured_time: report.backpressured_ms,
        accumulated_idle_time: duration_ms.saturating_sub(at_work_ms),
        accumulated_busy_time: report.busy_ms,
        late_records_dropped: report.late_records_dropped,
        bad_records_skipped: report.bad_records_skipped,
        dead_letter_records: report.dead_letter_records,
        pending_records: report.pending_records,
        emit_lag: report.emit_lag_ms,
        accumulated_cpu_time: report.cpu_time_ms,
    }
}

pub(super) fn task_rates(pace: RecentMetrics) -> Option<TaskRates> {
    let per_second = |amount: u64| precise(amount) * 1000.0 / precise(pace.span_ms);
    // A wait is counted when it ends, and may have begun before these seconds.
    let busy_time = per_second(pace.busy_ms).min(1000.0);
    let backpressured_time = per_second(pace.backpressured_ms).min(1000.0 - busy_time);
    (pace.span_ms > 0).then(|| TaskRates {
        read_records: per_second(pace.records_in),
        write_records: per_second(pace.records_out),
        read_bytes: per_second(pace.bytes_in),
        write_bytes: per_second(pace.bytes_out),
        busy_time,
        backpressured_time,
        idle_time: 1000.0 - busy_time - backpressured_time,
    })
}

fn vertex_rates(subtasks: &[SubtaskInfo]) -> Option<TaskRates> {
    let known: Vec<TaskRates> = subtasks.iter().filter_map(|subtask| subtask.rates).collect();
    let sum = |field: fn(&TaskRates) -> f64| known.iter().map(field).sum::<f64>();
    let count = precise(known.len() as u64);
    (!known.is_empty()).then(|| TaskRates {
        read_records: sum(|r| r.read_records),
        write_records: sum(|r| r.write_records),
        read_bytes: sum(|r| r.read_bytes),
        write_bytes: sum(|r| r.write_bytes),
        busy_time: sum(|r| r.busy_time) / count,
        backpressured_time: sum(|r| r.backpressured_time) / count,
        idle_time: sum(|r| r.idle_time) / count,
    })
}

/// Flink's name for a task's status.
#[must_use]
pub fn status_word(status: TaskStatus) -> &'static str {
    match status {
        TaskStatus::Unspecified => "CREATED",
        TaskStatus::Deploying => "DEPLOYING",
        TaskStatus::Initializing => "INITIALIZING",
        TaskStatus::Running => "RUNNING",
        TaskStatus::Finished => "FINISHED",
        TaskStatus::Failed => "FAILED",
        TaskStatus::Canceled => "CANCELED",
    }
}

/// What the log implies of a task that no worker has reported (to this leader, yet).
fn implied_status(job: &Job) -> &'static str {
    match (job.status, &job.attempt) {
        (JobStatus::Finished, _) => "FINISHED",
        (JobStatus::Canceled, _) => "CANCELED",
        (JobStatus::Failed, _) => "FAILED",
        (JobStatus::Cancelling, _) => "CANCELING",
        (JobStatus::Created, _) | (_, None) => "CREATED",
        (JobStatus::Restarting, Some(_)) => "SCHEDULED",
        (JobStatus::Running, Some(attempt)) if attempt.running_ms.is_none() => "DEPLOYING",
        (JobStatus::Running, Some(_)) => "RUNNING",
    }
}

/// The displayed status. An ended job's tasks have ended, regardless of the last report.
fn shown_status(job: &Job, reported: Option<TaskStatus>) -> &'static str {
    match reported {
        Some(TaskStatus::Failed) => "FAILED",
        Some(TaskStatus::Finished) if job.status != JobStatus::Finished => "FINISHED",
        Some(status) if !job.status.is_terminal() && job.status != JobStatus::Cancelling => {
            status_word(status)
        }
        _ => implied_status(job),
    }
}

/// When a vertex of the job's last attempt has emitted or written its last row, by the workers' clocks: 0 if it has had none,
/// and `None` unless every subtask has reported it.
#[must_use]
pub fn last_output_ms(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, vertex: &Vertex) -> Option<u64> {
    let reports = reports(cluster_snapshot, job);
    (0..vertex.parallelism).try_fold(0, |latest_ms: u64, subtask| {
        let recent = reports.get(&(vertex.id, subtask))?.report.recent?;
        Some(latest_ms.max(recent.last_output_ms))
    })
}

/// The rows of the job up to the checkpoint that its last attempt has restored.
pub(super) fn restored_rows(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> RowTotals {
    let reports = reports(cluster_snapshot, job);
    reports
        .values()
        .filter_map(|task| task.report.restored_rows)
        .sum()
}

/// What is known of the job's subtasks: of one that has ended what the log has kept, or else what workers report.
pub(super) fn reports<'a>(cluster_snapshot: ClusterSnapshot<'a>, job: &Job) -> Cow<'a, LiveTasks> {
    if job.status.is_terminal() {
        return Cow::Owned(tasks_from_log(&job.last_reports));
    }
    let live = cluster_snapshot.live.jobs.get(&job.id);
    let live = live.filter(|l| Some(l.attempt) == job.attempt.as_ref().map(|a| a.id));
    live.map_or_else(|| Cow::Owned(LiveTasks::new()), |l| Cow::Borrowed(&l.tasks))
}

/// When a subtask of the current attempt entered each state on its way, and last when it ended.
pub(crate) fn entered(
    job: &Job,
    started_ms: Option<u64>,
    ended_ms: Option<u64>,
) -> [(&'static str, Option<u64>); 6] {
    let attempt = job.attempt.as_ref();
    let scheduled_ms = attempt.map(|attempt| attempt.started_ms);
    // A later attempt is created by the failure of the one before, or by a move.
    let created_ms = match attempt.map_or(0, |attempt| attempt.number.saturating_sub(1)) {
        0 => Some(job.submitted_ms),
        before => {
            let failure = job.exceptions.iter().rfind(|f| f.attempt_number == before);
            failure.map(|failure| failure.at_ms).or(scheduled_ms)
        }
    };
    [
        ("CREATED", created_ms),
        ("SCHEDULED", created_ms),
        ("DEPLOYING", scheduled_ms),
        ("INITIALIZING", started_ms),
        ("RUNNING", attempt.and_then(|attempt| attempt.running_ms)),
        (implied_status(job), ended_ms),
    ]
}

fn subtask(
    cluster_snapshot: ClusterSnapshot<'_>,
    job: &Job,
    vertex: &Vertex,
    live: Option<&LiveTask>,
    index: u32,
) -> SubtaskInfo {
    let attempt = job.attempt.as_ref();
    let place = attempt.and_then(|a| a.assignment.get(vertex.slot_of(index) as usize));
    let report = live.map(|l| &l.report);
    let started = report
        .map(|r| r.started_ms)
        .filter(|ms| *ms > 0)
        .or_else(|| attempt.and_then(|a| a.running_ms));
    let status = shown_status(job, report.map(TaskReport::status));
    let ended = job.ended_ms.filter(|_| job.status.is_terminal());
    let until = ended.unwrap_or(cluster_snapshot.now_ms);
    let duration = started.map(|s| until.saturating_sub(s));
    let metrics = report
        .map(|r| io_metrics(r, duration.unwrap_or(0)))
        .unwrap_or_default();
    let entered = entered(job, started, ended);
    SubtaskInfo {
        subtask: index,
        status: status.to_owned(),
        attempt: attempt.map_or(0, |a| a.number.saturating_sub(1)),
        endpoint: place.map(|p| p.data_addr.clone()).unwrap_or_default(),
        taskmanager_id: live
            .map(|l| l.worker.clone())
            .or_else(|| place.map(|p| p.resource_id.clone()))
            .unwrap_or_default(),
        start_time: super::time_or_minus_one(started),
        end_time: super::time_or_minus_one(ended),
        duration: super::time_or_minus_one(duration),
        status_duration: STATES
            .iter()
            .map(|state| {
                let passed = entered.windows(2).find(|pair| pair[0].0 == *state);
                let passed = passed.and_then(|pair| Some(pair[1].1?.saturating_sub(pair[0].1?)));
                let known = if *state == status { duration } else { passed };
                ((*state).to_owned(), super::time_or_minus_one(known))
            })
            .collect(),
        read_records: metrics.read_records,
        write_records: metrics.write_records,
        current_watermark: report.map(|r| r.watermark_ms).filter(|w| *w != i64::MIN),
        metrics,
        rates: report
            .filter(|_| status == "RUNNING")
            .and_then(|r| task_rates(r.recent?)),
        chain: report.map_or_else(Vec::new, |r| {
            operators::of_subtask(vertex, r, status == "RUNNING")
        }),
    }
}

/// Flink's rule for the state of a vertex: the worst of its subtasks, RUNNING as soon as one runs, FINISHED only when
/// all have.
pub(crate) fn aggregate_status(subtasks: &[SubtaskInfo]) -> &'static str {
    let any = |word: &str| subtasks.iter().any(|s| s.status == word);
    for word in [
        "FAILED",
        "CANCELING",
        "CANCELED",
        "INITIALIZING",
        "DEPLOYING",
        "RUNNING",
    ] {
        if any(word) {
            return STATES.iter().copied().find(|s| *s == word).unwrap_or("CREATED");
        }
    }
    match subtasks.iter().filter(|s| s.status == "FINISHED").count() {
        0 if any("SCHEDULED") => "SCHEDULED",
        0 => "CREATED",
        n if n == subtasks.len() => "FINISHED",
        _ => "RUNNING",
    }
}

#[must_use]
pub fn vertex(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, vertex: &Vertex) -> VertexInfo {
    summed(cluster_snapshot, job, vertex, &reports(cluster_snapshot, job))
}

fn summed(
    cluster_snapshot: ClusterSnapshot<'_>,
    job: &Job,
    vertex: &Vertex,
    reports: &LiveTasks,
) -> VertexInfo {
    let subtasks: Vec<SubtaskInfo> = (0..vertex.parallelism)
        .map(|index| {
            subtask(
                cluster_snapshot,
                job,
                vertex,
                reports.get(&(vertex.id, index)),
                index,
            )
        })
        .collect();
    let start = subtasks
        .iter()
        .map(|s| s.start_time)
        .filter(|s| *s >= 0)
        .min()
        .unwrap_or(-1);
    let all_ended = subtasks.iter().all(|s| s.end_time >= 0);
    let end = if all_ended {
        subtasks.iter().map(|s| s.end_time).max().unwrap_or(-1)
    } else {
        -1
    };
    let until = if end >= 0 {
        end
    } else {
        i64::try_from(cluster_snapshot.now_ms).unwrap_or(i64::MAX)
    };
    let watermarks: Option<Vec<i64>> = subtasks.iter().map(|s| s.current_watermark).collect();
    let current_watermark = watermarks.and_then(|w| w.into_iter().min());
    let has_lag = !job.status.is_terminal() && !reports.values().any(|task| task.report.has_generated_times);
    let watermark_lag = current_watermark
        .filter(|watermark_ms| has_lag && *watermark_ms != i64::MAX)
        .map(|watermark_ms| cluster_snapshot.now_ms.saturating_add_signed(-watermark_ms));
    VertexInfo {
        id: vertex.id.to_rest(),
        slot_sharing_group_id: job.id.to_string(),
        name: vertex.name.clone(),
        max_parallelism: job.max_parallelism,
        parallelism: vertex.parallelism,
        status: aggregate_status(&subtasks).to_owned(),
        start_time: start,
        end_time: end,
        duration: if start >= 0 { (until - start).max(0) } else { -1 },
        now: super::time_or_minus_one(Some(cluster_snapshot.now_ms)),
        tasks: count_states(subtasks.iter().map(|s| s.status.as_str())),
        metrics: IoMetrics::sum(subtasks.iter().map(|s| &s.metrics)),
        rates: vertex_rates(&subtasks),
        current_watermark,
        watermark_lag,
        chain: operators::of_vertex(vertex, &subtasks),
        subtasks,
    }
}

#[must_use]
pub fn vertices(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, graph: &JobGraph) -> Vec<VertexInfo> {
    let reports = reports(cluster_snapshot, job);
    let brief = |vertex: &Vertex| {
        let mut info = summed(cluster_snapshot, job, vertex, &reports);
        info.subtasks.iter_mut().for_each(|subtask| subtask.chain.clear());
        info
    };
    graph.vertices.iter().map(brief).collect()
}

/// How many of each state, all of Flink's states listed.
#[must_use]
pub fn count_states<'a>(words: impl Iterator<Item = &'a str>) -> BTreeMap<String, u32> {
    let mut counts: BTreeMap<String, u32> = STATES.iter().map(|s| ((*s).to_owned(), 0)).collect();
    for word in words {
        *counts.entry(word.to_owned()).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use holdfast_common::VertexId;
    use holdfast_coordinator::live::LiveView;
    use std::sync::Arc;

    #[test]
    fn a_running_vertex_sums_its_subtasks() {
        let (state, live) = fixture::running();
        let graph = fixture::graph();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let job = state.jobs.values().next().unwrap();
        let vertices = vertices(cluster_snapshot, job, &graph);
        assert_eq!(vertices.len(), 2);
        let source = &vertices[0];
        assert_eq!(source.status, "RUNNING");
        assert_eq!(source.metrics.read_records, 300);
        assert!(source.metrics.read_records_complete);
        assert_eq!(source.current_watermark, Some(5_000));
        assert_eq!(source.start_time, 10_000);
        assert_eq!(source.duration, 500);
        assert_eq!(source.tasks["RUNNING"], 2);
        assert_eq!(source.tasks["FAILED"], 0);
        let json = serde_json::to_value(source).unwrap();
        assert_eq!(json["subtasks"][1]["taskmanager-id"], "worker-1");
        assert_eq!(json["subtasks"][1]["read-records"], 200);
        assert_eq!(json["subtasks"][1]["start-time"], 10_000);
        let lasted =
            ["INITIALIZING", "RUNNING", "FINISHED"].map(|state| source.subtasks[1].status_duration[state]);
        assert_eq!(lasted, [100, 500, -1]);
        assert_eq!(json["metrics"]["read-records"], 300);
        assert_eq!(json["maxParallelism"], 128);
        assert_eq!(json["rates"]["read-records"], 600.0);
        assert_eq!(json["rates"]["busy-time"], 200.0);
        assert_eq!(json["subtasks"][1]["rates"]["idle-time"], 200.0);
    }

    #[test]
    fn without_reports_the_log_decides_what_is_shown() {
        let (mut state, _) = fixture::running();
        let graph = fixture::graph();
        let nothing = LiveView::default();
        let shown = |state: &holdfast_machine::state::State| {
            let cluster_snapshot = ClusterSnapshot {
                state,
                live: &nothing,
                now_ms: 20_000,
            };
            vertices(cluster_snapshot, state.jobs.values().next().unwrap(), &graph)[0].clone()
        };
        let vertex = shown(&state);
        assert_eq!((vertex.status.as_str(), vertex.start_time), ("RUNNING", 10_100));
        assert!(!vertex.metrics.read_records_complete);
        let job = Arc::make_mut(state.jobs.values_mut().next().unwrap());
        job.status = JobStatus::Finished;
        job.ended_ms = Some(15_000);
        let vertex = shown(&state);
        assert_eq!(
            (vertex.status.as_str(), vertex.end_time, vertex.duration),
            ("FINISHED", 15_000, 4_900)
        );
    }

    #[test]
    fn an_ended_jobs_counters_come_from_the_log() {
        let (mut state, live) = fixture::running();
        let graph = fixture::graph();
        let last = holdfast_coordinator::live::tasks_to_log(&live.jobs[&fixture::JOB].tasks);
        let job = Arc::make_mut(state.jobs.values_mut().next().unwrap());
        (job.status, job.ended_ms, job.last_reports) = (JobStatus::Finished, Some(15_000), last);
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &LiveView::default(),
            now_ms: 20_000,
        };
        let shown = vertices(cluster_snapshot, &state.jobs[&fixture::JOB], &graph);
        assert_eq!(
            (shown[0].status.as_str(), shown[0].metrics.read_records),
            ("FINISHED", 300)
        );
        assert!(shown[0].metrics.read_records_complete);
        assert_eq!(shown[0].subtasks[1].taskmanager_id, "worker-1");
    }

    #[test]
    fn a_vertex_is_finished_only_when_all_its_subtasks_are() {
        let (state, mut live) = fixture::running();
        let graph = fixture::graph();
        let job = state.jobs.values().next().unwrap();
        let tasks = &mut live.jobs.get_mut(&job.id).unwrap().tasks;
        tasks.get_mut(&(VertexId(0), 0)).unwrap().report.status = TaskStatus::Finished as i32;
        let status = |live: &LiveView| {
            let cluster_snapshot = ClusterSnapshot {
                state: &state,
                live,
                now_ms: 10_500,
            };
            vertex(cluster_snapshot, job, &graph.vertices[0]).status
        };
        assert_eq!(status(&live), "RUNNING");
        let tasks = &mut live.jobs.get_mut(&job.id).unwrap().tasks;
        tasks.get_mut(&(VertexId(0), 1)).unwrap().report.status = TaskStatus::Finished as i32;
        assert_eq!(status(&live), "FINISHED");
        let tasks = &mut live.jobs.get_mut(&job.id).unwrap().tasks;
        tasks.get_mut(&(VertexId(0), 1)).unwrap().report.status = TaskStatus::Failed as i32;
        assert_eq!(status(&live), "FAILED");
    }
}
