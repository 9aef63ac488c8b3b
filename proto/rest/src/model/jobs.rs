//! `/v1/jobs…`: lists, details, configuration and exceptions of jobs.

use super::{BlockedInfo, DamageInfo, EventTimeStall, JobWarning, PlanInfo, RowWarning, VertexInfo};
use holdfast_dataflow::compatibility::StateReport;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response of `/v1/jobs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobIds {
    /// Every known job.
    pub jobs: Vec<JobIdStatus>,
}

/// A job and its status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobIdStatus {
    /// 32 hexadecimal digits.
    pub id: String,
    /// Flink's job status.
    pub status: String,
}

/// Response of `/v1/jobs/overview`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsOverview {
    /// Every known job.
    pub jobs: Vec<JobSummary>,
}

/// A job in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct JobSummary {
    /// 32 hexadecimal digits.
    pub jid: String,
    /// The job's name.
    pub name: String,
    /// Always STREAMING.
    #[serde(rename = "jobType")]
    pub job_type: String,
    /// Flink's job status.
    pub state: String,
    /// When it was submitted.
    pub start_time: i64,
    /// When it ended, or -1.
    pub end_time: i64,
    /// Milliseconds from submission to its end or now.
    pub duration: i64,
    /// When its status last changed.
    pub last_modification: i64,
    /// Subtasks per state, lower case, with `total`.
    pub tasks: BTreeMap<String, u32>,
    /// Flink's field: operators that wait for their input to be planned, which none does here.
    pub pending_operators: u32,
    /// The current attempt, from 1; 0 before the first.
    pub attempt: u32,
    /// Attempts after the first, except for those of updates and rescales.
    pub restarts: u32,
    /// Whether it is a `SELECT`, whose rows go to a client.
    #[serde(default)]
    pub query: bool,
}

/// Response of `/v1/jobs/:id`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct JobDetails {
    /// 32 hexadecimal digits.
    pub jid: String,
    /// The job's name.
    pub name: String,
    /// Flink's field; each job is an application with its own id.
    #[serde(default)]
    pub application_id: String,
    /// Flink's deprecated field.
    #[serde(rename = "isStoppable")]
    pub is_stoppable: bool,
    /// Flink's job status.
    pub state: String,
    /// Always STREAMING.
    pub job_type: String,
    /// When it was submitted.
    pub start_time: i64,
    /// When it ended, or -1.
    pub end_time: i64,
    /// Milliseconds.
    pub duration: i64,
    /// Key groups.
    #[serde(rename = "maxParallelism")]
    pub max_parallelism: u32,
    /// The responding coordinator's clock.
    pub now: i64,
    /// When each status was reached, 0 for those that were not (or whose time is no longer known).
    pub timestamps: BTreeMap<String, i64>,
    /// Vertices with their subtasks.
    pub vertices: Vec<VertexInfo>,
    /// Vertices per state.
    pub status_counts: BTreeMap<String, u32>,
    /// The plan.
    pub plan: PlanInfo,
    /// Flink's field; see [`JobSummary`].
    pub pending_operators: u32,
    /// The current attempt, from 1; 0 before the first.
    pub attempt: u32,
    /// The attempt's fencing number.
    pub attempt_id: Option<u64>,
    /// Attempts after the first, except for those of updates and rescales.
    pub restarts: u32,
    /// The checkpoint from which the current attempt was restored.
    pub restored_checkpoint: Option<u64>,
    /// Slots that it takes.
    pub parallelism: u32,
    /// Rows that all sources have read since the submission. A row that is read again after a restart counts once.
    pub records_in: u64,
    /// Rows that all sinks have taken since the submission, counted in the same way.
    pub records_out: u64,
    /// Rows that came after their window had closed.
    pub late_records_dropped: u64,
    /// For each table with such rows, the watermark delay that would have kept them.
    #[serde(default)]
    pub watermark_delays: Vec<WatermarkDelay>,
    /// Rows that did not parse and were skipped by option.
    pub bad_records_skipped: u64,
    /// Warnings about its rows, such as late or skipped ones.
    #[serde(default, rename = "notes")]
    pub row_warnings: Vec<RowWarning>,
    /// The error that blocks it, if any.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "standstill")]
    pub blocked: Option<BlockedInfo>,
    /// The slots that it waits for, its workers that run short of memory, and why it is isolated.
    #[serde(default)]
    pub warnings: Vec<JobWarning>,
    /// One for each slot, if the job asks for standbys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyInfo>,
    /// Whether each of these standbys is current; absent without standbys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covered: Option<bool>,
    /// The damaged checkpoints with which it waits, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageInfo>,
    /// The tables that hold its event time back.
    #[serde(default)]
    pub event_time_stalls: Vec<EventTimeStall>,
    /// Least watermark of the vertices that use event time, or without any, of those with sinks; null if one has none.
    pub current_watermark: Option<i64>,
    /// Digest of the plan.
    pub fingerprint: String,
    /// The script.
    pub sql: String,
}

/// The watermark delay of a table whose rows a job has dropped as late.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatermarkDelay {
    pub table: String,
    /// Its event-time column.
    pub column: String,
    /// The delay of its `WATERMARK` in milliseconds; null unless that is a constant.
    pub current: Option<u64>,
    /// The least delay in milliseconds that would have kept all these rows. Without `current`, how much more.
    pub required: u64,
}

/// Response of `/v1/jobs/:id/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatusInfo {
    /// Flink's job status.
    pub status: String,
}

/// Response of `/v1/jobs/:id/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobConfigInfo {
    /// 32 hexadecimal digits.
    pub jid: String,
    /// The job's name.
    pub name: String,
    /// Flink's field.
    #[serde(rename = "execution-config")]
    pub execution_config: ExecutionConfig,
}

/// The settings of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ExecutionConfig {
    /// The restart strategy's type.
    pub restart_strategy: String,
    /// Slots.
    pub job_parallelism: u32,
    /// Flink's field.
    pub object_reuse_mode: bool,
    /// All explicit settings.
    pub user_config: BTreeMap<String, String>,
}

/// Response of `/v1/jobs/:id/exceptions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExceptions {
    /// The newest failure's text; null if there was none.
    #[serde(rename = "root-exception")]
    pub root_exception: Option<String>,
    /// When it happened.
    pub timestamp: Option<u64>,
    /// Whether older ones were dropped.
    pub truncated: bool,
    /// Flink's field.
    #[serde(rename = "exceptionHistory")]
    pub exception_history: ExceptionHistory,
}

/// Failures, newest first as in Flink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExceptionHistory {
    /// The failures.
    pub entries: Vec<ExceptionEntry>,
    /// Whether older ones were dropped.
    pub truncated: bool,
}

/// One failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExceptionEntry {
    /// First clause of the message: there are no exception classes here.
    pub exception_name: String,
    /// The whole message: there is no stack.
    pub stacktrace: String,
    /// When.
    pub timestamp: u64,
    /// The task's name; null for a failure of the job itself.
    pub task_name: Option<String>,
    /// The worker; null if none was involved.
    pub endpoint: Option<String>,
    /// The worker once more, under Flink's newer name.
    pub task_manager_id: Option<String>,
    /// Of which attempt, from 1; 0 before the first.
    pub attempt: u32,
    /// Flink's field, filled by its failure enrichers; there are none here.
    #[serde(default)]
    pub failure_labels: BTreeMap<String, String>,
    /// Flink's field; failures of one attempt are recorded once.
    pub concurrent_exceptions: Vec<ExceptionEntry>,
}

/// The standby of one slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct StandbyInfo {
    /// From 0; it runs the subtasks of this number.
    pub slot: u32,
    /// Null if no other worker has a free slot.
    pub worker: Option<String>,
    /// The last checkpoint that it has copied whole; null before the first.
    pub checkpoint: Option<u64>,
    /// How much earlier than the newest checkpoint that one was triggered.
    pub lag_ms: Option<u64>,
    /// What the worker has yet to copy of a later one, for all its slots of the job.
    pub missing_bytes: u64,
    /// Why its last try did not copy all.
    pub error: Option<String>,
    /// Whether it keeps the state in its state backend, as opposed to copies on its disk.
    #[serde(default)]
    pub hot: bool,
    /// What a hot standby takes of the worker's memory, for all its slots of the job.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Whether it keeps up with the checkpoints.
    #[serde(default)]
    pub current: bool,
}

/// The idempotency key of a script's job, counted from 1. The first has the submission's own.
#[must_use]
pub fn job_idempotency_key(key: &str, number: usize) -> String {
    match number {
        1 => key.to_owned(),
        _ => format!("{key}#{number}"),
    }
}

/// Response of `POST /v1/jobs`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SubmittedJob {
    /// Its id.
    #[serde(rename = "jobid")]
    pub id: String,
    /// It had been submitted before under the same key.
    #[serde(default)]
    pub existing: bool,
    /// What becomes of the state of the savepoint that it starts from.
    #[serde(default)]
    pub state: Option<StateReport>,
}

/// Whether a job in this state has ended.
#[must_use]
pub fn is_terminal_state(state: &str) -> bool {
    matches!(state, "FINISHED" | "CANCELED" | "FAILED")
}
