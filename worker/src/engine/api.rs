//! The plain types that the agent passes to the engine, and the events that it gets back.

use super::capture::CapturedState;
use crate::operators::OperatorError;
use crate::state::StateError;
use crate::state::runs::ObjectReader;
use holdfast_common::config::Configuration;
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId, VertexId};
use holdfast_dataflow::compatibility::StateMapping;
use holdfast_dataflow::connector::{Committable, PrepareJob, RestoredSink};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::FunctionRuntime;
use holdfast_dataflow::write_lease::WriteLease;
use holdfast_proto::control::TaskStatus;
use holdfast_proto::snapshot::{KeyGroupState, ObjectRef, OperatorState, RowTotals, SubtaskState};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// What an engine is started with.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    pub slots: u32,
    /// Address that the data port binds.
    pub bind: IpAddr,
    /// Data port; 0 picks a free one.
    pub data_port: u16,
    /// Host that peers dial.
    pub advertise_host: String,
    /// Port that peers dial; 0 for the one that is bound.
    pub advertise_port: u16,
    /// Directory for temporary files of sinks.
    pub tmp_dir: PathBuf,
    /// This start of this process.
    pub incarnation: Incarnation,
}

/// The worker that has one slot of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotLocation {
    pub incarnation: Incarnation,
    /// Where it takes data, `host:port`.
    pub data_addr: String,
}

/// One attempt's tasks on this worker.
#[derive(Debug, Clone)]
pub struct Deployment {
    pub job: JobId,
    pub attempt: AttemptId,
    /// The job's graph; the agent has checked its fingerprint.
    pub graph: Arc<JobGraph>,
    /// The plan's fingerprint, for reports.
    pub plan: String,
    /// The job's settings over the cluster's.
    pub settings: Configuration,
    /// Every slot of the job. A vertex says which of them run its subtasks.
    pub slots: Vec<SlotLocation>,
    /// Which of `slots` are here.
    pub my_slots: Vec<u32>,
    /// State to start from; `None` starts fresh.
    pub restore: Option<RestoreState>,
    /// The tasks do and store nothing of a later level ([`holdfast_common::features`]).
    pub feature_level: u32,
    /// What the attempt does about permanent errors.
    pub errors: ErrorHandling,
    /// Runs the job's user-defined functions; `None` if it has none.
    pub functions: Option<Arc<dyn FunctionRuntime>>,
    /// Whether its sinks may write to their servers.
    pub lease: WriteLease,
}

/// What an attempt does about permanent errors. The default fails on them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorHandling {
    /// The attempt only finds out whether an error is gone: it writes no output and takes no checkpoint.
    pub is_dry_run: bool,
    /// A sink keeps a rejected row and retries it.
    pub retry_rejected_rows: bool,
    /// See [`holdfast_dataflow::rejection::Rejections::earlier_failures`].
    pub failed_records: Vec<String>,
    /// The losses that the attempt goes past.
    pub accepted_losses: BTreeSet<LossId>,
}

/// A checkpoint's state, as far as this worker's vertices need it.
#[derive(Debug, Clone)]
pub struct RestoreState {
    pub checkpoint: CheckpointId,
    /// By vertex.
    pub vertices: BTreeMap<VertexId, VertexRestore>,
    /// Reads the objects that parts list; `None` where they list none.
    pub objects: Option<Arc<dyn KeyedObjects>>,
    /// If another script took it: which state each operator takes. The parts have the plan's own uids already.
    pub mapping: Option<Arc<StateMapping>>,
    /// By the uids that the sinks have in the checkpoint.
    pub committables: BTreeMap<String, Arc<[Committable]>>,
    /// By the uid of an operator with a [`holdfast_dataflow::compatibility::LaterMapping`], the one vertex that this names.
    pub later: BTreeMap<String, Self>,
}

impl RestoreState {
    /// What it has of the sink with this uid in the plan; `None` if the sink is new.
    pub(super) fn sink(&self, uid: &str) -> Option<RestoredSink> {
        let stored_uid = match &self.mapping {
            Some(mapping) => mapping.stored_sink_uid(uid)?,
            None => uid.to_owned(),
        };
        let of_sinks = self.vertices.values().flat_map(|vertex| &vertex.sink);
        let states = of_sinks.filter(|state| state.uid == uid && !state.operator.is_empty());
        Some(RestoredSink {
            committables: self.committables.get(&stored_uid).cloned().unwrap_or_default(),
            states: states.map(|state| state.operator.to_vec()).collect(),
            is_updated: self.mapping.is_some(),
        })
    }
}

/// Chunks of keyed state as they are read.
pub type StateChunks<'a> = Box<dyn Iterator<Item = Result<KeyGroupState, StateError>> + 'a>;

/// Keyed state that is too large to be handed over at once.
pub trait KeyedObjects: ObjectReader {
    /// The chunks of these objects, in their order. The iterator blocks.
    fn read(&self, objects: Vec<ObjectRef>) -> StateChunks<'_>;
}

/// The state of all former subtasks of one vertex.
#[derive(Debug, Clone, Default)]
pub struct VertexRestore {
    /// Number of subtasks that wrote it.
    pub old_parallelism: u32,
    /// Former subtask and its state, all of them.
    pub parts: Vec<(u32, SubtaskState)>,
    /// The states of the former subtasks of its sink, whichever vertex those were in.
    pub sink: Vec<OperatorState>,
    /// What the former subtasks of lookup joins have stored of their tables, whichever vertices those were in.
    pub lookups: Vec<Vec<u8>>,
    /// The job's sources had ended, and only its sinks have work left.
    pub has_ended: bool,
    /// Of the job's first vertex: the rows of the whole job up to the checkpoint.
    pub job_rows: Option<RowTotals>,
}

/// Events of an engine, in order per task.
pub type EngineEvents = tokio::sync::mpsc::Receiver<EngineEvent>;

/// What happened in a task.
pub enum EngineEvent {
    /// Cancelled tasks do not stop, and harm other jobs: the process should end.
    Hangs(String),
    /// [`super::TaskEngine::take_watermarks`] has something new.
    WatermarksChanged(JobId, AttemptId),
    TaskStatus {
        job: JobId,
        attempt: AttemptId,
        vertex: VertexId,
        subtask: u32,
        status: TaskStatus,
        /// Why, for FAILED.
        error: Option<OperatorError>,
    },
    /// A task captured its state at a barrier.
    Snapshot {
        job: JobId,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        vertex: VertexId,
        subtask: u32,
        /// The state, to be written and made durable.
        state: CapturedState,
        /// By sink uid, what must run for the output to be durable; the results go into the acknowledgement and to
        /// [`super::TaskEngine::prepared`]. If one fails, the agent calls [`super::TaskEngine::fail_task`].
        prepares: Vec<(String, PrepareJob)>,
        /// By sink uid, what earlier checkpoints prepared that never completed; goes into the acknowledgement too.
        pending: Vec<(String, Vec<Committable>)>,
        /// Microseconds that the task was paused.
        sync_us: u32,
        /// Milliseconds from the first barrier to the last.
        alignment_ms: u32,
    },
    /// A task cannot take part in a checkpoint.
    Declined {
        job: JobId,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        vertex: VertexId,
        subtask: u32,
        reason: String,
        /// Its sink is still preparing an earlier one.
        busy: bool,
    },
}

impl fmt::Debug for EngineEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hangs(reason) => write!(f, "Hangs({reason})"),
            Self::WatermarksChanged(job, attempt) => write!(f, "WatermarksChanged({job} attempt {attempt})"),
            Self::TaskStatus {
                vertex,
                subtask,
                status,
                error,
                ..
            } => {
                write!(f, "TaskStatus({vertex}/{subtask} {status:?} {error:?})")
            }
            Self::Snapshot {
                checkpoint,
                vertex,
                subtask,
                prepares,
                pending,
                ..
            } => write!(
                f,
                "Snapshot({vertex}/{subtask} checkpoint {checkpoint}, {} prepares, {} sinks pending)",
                prepares.len(),
                pending.len()
            ),
            Self::Declined {
                checkpoint,
                vertex,
                subtask,
                reason,
                ..
            } => {
                write!(
                    f,
                    "Declined({vertex}/{subtask} checkpoint {checkpoint}: {reason})"
                )
            }
        }
    }
}
