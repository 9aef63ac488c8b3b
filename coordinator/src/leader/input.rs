//! The inputs and effects of the leader's core. Data only.

use super::inspect::{Inspection, InspectionResult};
use super::operations::{OperationOutcome, OperationWork};
use super::placement::Locality;
use super::topology::PlannedTopology;
use super::watermark_alignment::WatermarksByGroup;
use crate::live::WorkerHardware;
use holdfast_common::clock::UnixMillis;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, VertexId};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::recovery::JobRecord;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{
    LocalState, MemoryReport, TaskReport, TaskStatus, TransactionLoss, WorkerHealth,
};
use holdfast_proto::snapshot::{KeyedObject, Manifest, ObjectRef, RowTotals, SinkCommittables};
use holdfast_storage::StorageError;
use std::collections::{BTreeMap, BTreeSet};

/// One stream of one worker to this leader.
pub type SessionId = u64;
pub type TaskKey = (VertexId, u32);
/// The copies of checkpoints on a worker's disk, by job.
pub type LocalStates = BTreeMap<JobId, LocalState>;

/// Time and randomness of one step, handed in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds of a clock that never jumps; for waits.
    pub mono_ms: u64,
    /// Milliseconds since the Unix epoch; for stamps.
    pub wall_ms: UnixMillis,
    pub bits: u64,
}

#[derive(Debug)]
pub enum LeaderInput {
    /// A worker has registered on a new stream.
    Attached(Box<Registration>),
    Message {
        session: SessionId,
        message: Box<FromWorker>,
    },
    Closed {
        session: SessionId,
    },
    /// A worker whose stream ended was dialled again.
    Redialed {
        incarnation: Incarnation,
        refused: bool,
    },
    /// A probed worker's address accepts connections.
    Listens {
        incarnation: Incarnation,
    },
    /// One read of snapshot storage takes so long.
    StorageTimed {
        read_ms: u64,
    },
    /// The log has answered a proposal, and the state shows it.
    Answered {
        ticket: u64,
        response: Response,
    },
    /// A job's script was planned.
    Planned {
        job: JobId,
        planned: Box<PlannedTopology>,
    },
    ManifestWritten {
        job: JobId,
        checkpoint: CheckpointId,
        /// Its digest, or why it failed.
        result: Result<[u8; 32], StorageError>,
    },
    /// A job's record was written.
    RecordWritten {
        job: JobId,
        result: Result<(), StorageError>,
    },
    /// A manifest was read, for its committables.
    ManifestRead {
        job: JobId,
        checkpoint: CheckpointId,
        /// What is to be committed, or why it is unknown.
        result: Result<Vec<SinkCommittables>, StorageError>,
    },
    Collected {
        job: JobId,
        /// Retired checkpoints whose objects are gone, or what hindered it.
        result: Result<BTreeSet<CheckpointId>, StorageError>,
    },
    Inspected {
        job: JobId,
        result: Box<InspectionResult>,
    },
    /// The work of an operation has ended.
    Operated {
        job: JobId,
        /// The request's id.
        operation: String,
        outcome: Box<OperationOutcome>,
    },
    /// The log has gone on.
    Applied,
    /// A deadline may have passed.
    Tick,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Registration {
    pub session: SessionId,
    /// Stable name.
    pub resource_id: String,
    pub incarnation: Incarnation,
    /// Where other workers reach it.
    pub data_addr: String,
    pub slots: u32,
    pub version: String,
    pub pid: u32,
    pub machine: WorkerHardware,
    pub locality: Locality,
    /// Its memory, if it knows a limit.
    pub memory: Option<MemoryReport>,
    /// The uptime of its process; 0 if not reported.
    pub age_ms: u64,
    /// It waits to leave.
    pub leaving: bool,
    /// Its `user-code.mode` is not `disabled`.
    pub allows_user_code: bool,
    /// Where it has file systems mounted.
    pub mount_points: Vec<String>,
    pub reports: Vec<ReportedAttempt>,
    /// The copies of checkpoints on its disk.
    pub local_states: LocalStates,
    /// The jobs whose sources are paused there.
    pub paused_jobs: BTreeSet<JobId>,
    /// Its former leader fell silent, and did not close the stream.
    pub follows_silent_leader: bool,
}

/// What a worker runs of an attempt.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ReportedAttempt {
    pub job: JobId,
    pub attempt: AttemptId,
    pub tasks: BTreeMap<TaskKey, TaskReport>,
    /// The heartbeat has omitted running tasks. The registry keeps their last reports.
    pub is_partial: bool,
    /// The newest checkpoint whose barrier was injected there.
    pub checkpoint_seen: CheckpointId,
    /// Start was received.
    pub started: bool,
    /// The fingerprint of the plan that runs there; empty if it is the one that the job was submitted with.
    pub plan: String,
    /// The local directories that its tasks there write.
    pub directories: Vec<holdfast_proto::snapshot::OutputDirectory>,
    /// The servers that its connectors there retry or wait for.
    pub outages: Vec<holdfast_proto::control::ServerOutage>,
}

/// A worker's message, checked.
#[derive(Debug, Clone, PartialEq)]
pub enum FromWorker {
    Heartbeat {
        reports: Vec<ReportedAttempt>,
        /// To be echoed.
        sequence: u64,
        /// The copies of checkpoints on its disk.
        local_states: LocalStates,
        memory_used_bytes: u64,
        cpu_time_ms: u64,
        /// Its memory limit and available memory, if known.
        memory: Option<MemoryReport>,
        /// Its delays, suspicions and probes.
        health: Option<Box<WorkerHealth>>,
    },
    /// Its process runs. Only a heartbeat shows that it also does its work.
    Ping,
    /// Its share of the attempt could run.
    Deployed { job: JobId, attempt: AttemptId },
    /// Its share of the attempt cannot run.
    DeployFailed {
        job: JobId,
        attempt: AttemptId,
        reason: String,
        /// The restored checkpoint is missing or damaged.
        damaged: bool,
        /// It is of a version that plans the script differently.
        plan_mismatch: bool,
        /// The worker that it could not connect to.
        unreachable_peer: Option<Incarnation>,
        /// It does not see one of the job's output directories.
        missing_directory: bool,
    },
    TaskState {
        job: JobId,
        attempt: AttemptId,
        task: TaskKey,
        status: TaskStatus,
        error: String,
        /// The same input fails in the same way.
        permanent: bool,
        /// The origin of the input record at fault; empty if it is unknown.
        failed_record: String,
    },
    /// A task's state is in storage.
    Ack {
        job: JobId,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        task: TaskKey,
        ack: TaskAck,
    },
    /// A task could not take part.
    Declined {
        job: JobId,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        task: TaskKey,
        reason: String,
        /// Its sink is still preparing an earlier one.
        busy: bool,
    },
    /// Every sink has committed.
    CommitDone {
        job: JobId,
        /// As in the command.
        attempt: AttemptId,
        /// As in the command.
        checkpoint: CheckpointId,
        /// As in the command.
        part: CommitPart,
        /// Why a sink that an update has replaced could not publish or remove its output.
        replaced_sink_failure: Option<String>,
        /// The sinks have kept what a repetition of this last commit needs.
        needs_cleanup: bool,
    },
    /// Some sink has not.
    CommitFailed {
        job: JobId,
        /// As in the command.
        attempt: AttemptId,
        /// As in the command.
        checkpoint: CheckpointId,
        /// As in the command.
        part: CommitPart,
        reason: String,
        retryable: bool,
        /// Whether the reason is a lost transaction.
        loss: TransactionLoss,
        /// The worker is of a version that plans the script differently.
        plan_mismatch: bool,
    },
    /// The least watermarks of the attempt's alignment groups there.
    Watermarks {
        job: JobId,
        attempt: AttemptId,
        /// All groups of the job.
        groups: WatermarksByGroup,
    },
    /// The attempt's tasks are gone there.
    Cancelled { job: JobId, attempt: AttemptId },
    /// It is being stopped, and waits until its jobs have moved.
    WaitsToLeave {
        /// For how long its jobs may stay while their next workers copy their state; 0 if they need no copies.
        preload_ms: u64,
    },
    /// It is being stopped in order, and goes now.
    Leaving { reason: String },
}

/// Which part of a commit a command or its answer is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommitPart {
    /// Slice, from 0.
    pub slice: u32,
    /// Of so many.
    pub slices: u32,
    /// Sinks also undo what later checkpoints and abandoned attempts left: only in the last slice.
    pub recover: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct TaskAck {
    /// Its state, if it has any.
    pub part: Option<ObjectRef>,
    /// The objects that the part lists.
    pub keyed: Vec<KeyedObject>,
    /// What its sinks have prepared.
    pub committables: Vec<SinkCommittables>,
    pub state_bytes: u64,
    /// Its sink holds changes until the checkpoint is complete.
    pub holds_changes: bool,
    /// Its share of the job's rows.
    pub row_totals: Option<RowTotals>,
    /// The earliest deadline of its committables, counted from the trigger.
    pub commit_within_ms: Option<u64>,
}

#[derive(Debug)]
pub enum Effect {
    Send {
        session: SessionId,
        body: Box<Body>,
    },
    /// End a stream, after everything that was sent on it.
    Close {
        session: SessionId,
    },
    /// Find out whether a worker's process still listens.
    Redial {
        incarnation: Incarnation,
        data_addr: String,
    },
    /// Check whether a worker's address accepts connections. Only success is reported.
    Probe {
        incarnation: Incarnation,
        data_addr: String,
    },
    /// Propose to the log, until it gives a definite answer.
    Propose {
        /// For the answer.
        ticket: u64,
        command: Box<Command>,
    },
    Plan {
        job: JobId,
    },
    WriteManifest {
        job: JobId,
        checkpoint: CheckpointId,
        path: String,
        manifest: Box<Manifest>,
        /// The job's record, if it has to be stored first.
        record: Option<Box<JobRecord>>,
    },
    WriteRecord(Box<JobRecord>),
    ReadManifest {
        job: JobId,
        checkpoint: CheckpointId,
        path: String,
        /// Its digest in the log.
        sha256: [u8; 32],
    },
    Collect {
        job: JobId,
        work: Box<CollectWork>,
    },
    /// Compare checkpoints with what snapshot storage has.
    Inspect {
        job: JobId,
        inspection: Box<Inspection>,
    },
    /// Copy a savepoint, or plan an update or a rescale.
    Operate(Box<OperationWork>),
    Log {
        level: LogLevel,
        job: Option<JobId>,
        message: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Info,
    /// Something went wrong and is being dealt with.
    Warn,
    /// Needs an operator's attention.
    Error,
}

/// The floor of a search for orphans after the job's end: no checkpoint can complete any more.
pub const EVERYTHING: CheckpointId = CheckpointId(u64::MAX);

/// Which objects of a job may go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CollectWork {
    pub retired: Vec<StoredCheckpoint>,
    /// Checkpoints whose objects must stay.
    pub kept: Vec<StoredCheckpoint>,
    /// Delete also what no checkpoint of the log owns, below this number: those can never complete any more.
    pub orphans_below: Option<CheckpointId>,
}

/// The storage location of a checkpoint in the catalogue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCheckpoint {
    pub id: CheckpointId,
    /// The attempt that wrote it.
    pub attempt: AttemptId,
    pub manifest_path: String,
    pub sha256: [u8; 32],
    /// It is corrupt or has lost a transaction, so its manifest is not read.
    pub has_defect: bool,
}
