//! State backends: keyed state tables in memory that may spill to disk, and the forms in which state is captured and
//! restored. Independent of tasks, channels and connectors.

pub mod blobs;
mod burst;
pub mod bytes;
pub mod capture;
pub mod crash_points;
mod encoded;
mod error;
pub mod layouts;
mod restore;
pub mod retained;
pub mod row_log;
pub mod runs;
pub mod spill;
pub mod splits;
pub mod standby;
mod store;
pub mod table;
pub mod values;

use crate::memory::OperatorMemory;
use capture::TableCapture;
use holdfast_common::CheckpointId;
use holdfast_common::config::{Configuration, options};
use holdfast_dataflow::compatibility::{OperatorMapping, StateHistory};
use holdfast_proto::snapshot::{KeyGroupState, KeyedObject, TableState};
use retained::{RetainedState, StateOwner};
use runs::ObjectReader;
use spill::{SpillStore, SpillStoreFactory};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use table::ChunkSizes;

pub use capture::chunk_clock_ms;
pub use error::StateError;

/// The progress of a task's checkpoints, which its state tables read.
#[derive(Debug, Default)]
pub struct CheckpointProgress {
    capturing: AtomicU64,
    completed: AtomicU64,
    aborted: AtomicU64,
}

impl CheckpointProgress {
    /// The task is about to capture its state for this checkpoint.
    pub fn on_capture(&self, checkpoint: CheckpointId) {
        self.capturing.store(checkpoint.0, Ordering::Relaxed);
    }

    /// The checkpoint is complete in the log.
    pub fn on_complete(&self, checkpoint: CheckpointId) {
        self.completed.store(checkpoint.0, Ordering::Relaxed);
    }

    /// The checkpoint will never complete.
    pub fn on_abort(&self, checkpoint: CheckpointId) {
        self.aborted.store(checkpoint.0, Ordering::Relaxed);
    }

    fn capturing(&self) -> CheckpointId {
        CheckpointId(self.capturing.load(Ordering::Relaxed))
    }

    fn completed(&self) -> CheckpointId {
        CheckpointId(self.completed.load(Ordering::Relaxed))
    }

    fn aborted(&self) -> CheckpointId {
        CheckpointId(self.aborted.load(Ordering::Relaxed))
    }
}

/// The state backend of one subtask of an operator.
#[derive(Clone)]
pub struct StateBackend {
    /// The job's number of key groups.
    pub groups: u32,
    /// Where state goes that memory does not hold; `None` for `hashmap`, where memory holds all.
    pub spill_stores: Option<Arc<dyn SpillStoreFactory>>,
    /// Checkpoints name the runs of earlier ones, so a restored checkpoint stays while it is being loaded.
    pub is_incremental: bool,
    /// The job is a batch job, which stores its state rarely and reads nearly all of it again.
    pub is_batch: bool,
    /// State up to this size is stored in a checkpoint's part.
    pub inline_bytes_max: usize,
    /// Which values are stored in chunks or in pieces, and which rows in the row log.
    pub chunk_sizes: ChunkSizes,
    pub owner: StateOwner,
    /// What updates have changed about the operator's values, the one of `edit` included.
    pub history: Arc<StateHistory>,
    /// How the operator differs from the one that took the restored checkpoint.
    pub edit: Arc<OperatorMapping>,
    /// If event time starts over: the time that each of its key groups had reached before.
    pub formerly_reached: Arc<BTreeMap<u32, i64>>,
    /// Of the operator's task.
    pub checkpoints: Arc<CheckpointProgress>,
    /// Where state stays when the attempt ends; `None` frees it.
    pub retained: Option<Arc<RetainedState>>,
    /// The operator's account with the worker's memory guard.
    pub memory: Arc<OperatorMemory>,
    /// Of that account: the memory that the operator's state takes, which the operator keeps up to date.
    pub memory_bytes: Arc<AtomicU64>,
}

/// Whether this build has the backend `rocksdb`.
pub const HAS_ROCKSDB: bool = cfg!(feature = "rocksdb");

/// Lets this process's configuration take the backends that this build has. Comes before any is read.
pub fn admit_backends() {
    if HAS_ROCKSDB {
        holdfast_common::config::backends::admit_rocksdb();
    }
}

impl StateBackend {
    /// The backend that `state.backend.type` names, for a subtask that has all key groups.
    ///
    /// # Errors
    /// If this build does not have it.
    pub fn of(settings: &Configuration, groups: u32) -> Result<Self, StateError> {
        let spill_stores: Option<Arc<dyn SpillStoreFactory>> =
            match settings.get(&options::STATE_BACKEND)?.as_str() {
                "hashmap" => None,
                #[cfg(feature = "rocksdb")]
                "rocksdb" => Some(Arc::new(spill::rocksdb::RocksStoreFactory::of(settings)?)),
                other => {
                    return Err(StateError::Incompatible(format!(
                        "this worker has no state backend '{other}'"
                    )));
                }
            };
        let memory = Arc::<OperatorMemory>::default();
        Ok(Self {
            groups,
            spill_stores,
            is_incremental: settings
                .get_optional(&options::CHECKPOINT_INCREMENTAL)?
                .unwrap_or(true),
            inline_bytes_max: usize::try_from(settings.get(&options::CHECKPOINT_INLINE)?.0)
                .unwrap_or(usize::MAX),
            is_batch: false,
            chunk_sizes: ChunkSizes::USUAL,
            owner: StateOwner {
                groups: 0..groups,
                ..StateOwner::default()
            },
            history: Arc::default(),
            edit: Arc::default(),
            formerly_reached: Arc::default(),
            checkpoints: Arc::default(),
            retained: None,
            memory_bytes: memory.gauge(),
            memory,
        })
    }

    /// An empty spill store for one table, if the backend has any.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn open_spill_store(&self) -> Result<Option<Box<dyn SpillStore>>, StateError> {
        self.spill_stores
            .as_ref()
            .map(|spill_stores| spill_stores.open())
            .transpose()
    }
}

/// The keyed state of one operator subtask, as its upkeep sees it. An error fails the attempt.
pub trait KeyedState {
    /// Advances its clock to the worker's, and does a little of the work that can wait. Returns when it wants the next call.
    fn maintain(&mut self, now_ms: u64) -> Result<Option<Duration>, StateError>;

    /// The worker's clock was set. A TTL does not count the step as time that has passed.
    fn on_clock_step(&mut self) {}

    /// Captures it between two batches, in a time in proportion to what has changed since the last capture.
    fn capture(&mut self) -> Result<KeyedCapture, StateError>;

    /// Restores what state of the same kind has captured, with either backend.
    fn restore(&mut self, state: RestoredState<'_>) -> Result<(), StateError>;
}

/// Takes the chunks of captured state. They come in the order of their key groups, and a key group may have several.
pub type WriteChunk<'a> = &'a mut dyn FnMut(KeyGroupState) -> Result<(), StateError>;

/// Writes all of an operator's keyed state as chunks.
pub type ChunksCapture = Box<dyn FnOnce(WriteChunk<'_>) -> Result<(), StateError> + Send>;

/// Keyed state that was captured, and is yet to be written on a thread for blocking work.
pub enum KeyedCapture {
    /// State that can only be written whole.
    Chunks(ChunksCapture),
    /// A table, which knows what has changed.
    Table(Box<TableCapture>),
}

/// The runs of a table that one subtask restores.
pub struct StoredTable {
    /// Those that hold some of its key groups, each named only for those.
    pub runs: Vec<KeyedObject>,
    /// Of the former subtasks that wrote them.
    pub tables: Vec<TableState>,
    pub reader: Arc<dyn ObjectReader>,
}

/// The state that one subtask of an operator restores.
pub struct RestoredState<'a> {
    pub checkpoint: CheckpointId,
    /// The key groups that are stored as runs, if any are.
    pub stored: Option<StoredTable>,
    /// An error once the attempt is cancelled: large state takes minutes to read, for which it must not hold the memory.
    pub check_cancelled: &'a dyn Fn() -> Result<(), StateError>,
    /// The chunks of its other key groups. All of them together may exceed memory.
    pub keyed: &'a mut dyn Iterator<Item = Result<KeyGroupState, StateError>>,
    pub groups: Range<u32>,
    /// Its event time.
    pub watermark_ms: i64,
    /// The event time that each of its key groups had reached, which may be further.
    pub reached: BTreeMap<u32, i64>,
}
