//! The size of state by attempt and operator. Operators write it, and the guard and heartbeats read it.

use holdfast_common::{AttemptId, JobId};
use holdfast_proto::control::StateSize;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// A table measures the values that have grown after one batch in so many. A prime, since inputs may alternate.
const MEASURED_EVERY: u64 = 17;
/// How often the size of a disk's files is asked for: that takes a lock of the state backend.
const DISK_EVERY_MS: u64 = 1000;

/// The state of one subtask of an operator.
#[derive(Debug)]
pub struct OperatorMemory {
    bytes: Arc<AtomicU64>,
    large_value_bytes: AtomicUsize,
    is_loading: AtomicBool,
    disk_bytes: AtomicU64,
    disk_measured_ms: AtomicU64,
    batches: AtomicU64,
    working_set_bytes_max: AtomicUsize,
}

impl Default for OperatorMemory {
    fn default() -> Self {
        Self {
            bytes: Arc::default(),
            large_value_bytes: AtomicUsize::new(0),
            is_loading: AtomicBool::new(false),
            disk_bytes: AtomicU64::new(0),
            disk_measured_ms: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            working_set_bytes_max: AtomicUsize::new(usize::MAX),
        }
    }
}

impl OperatorMemory {
    /// For memory that is measured elsewhere.
    #[must_use]
    pub fn of_gauge(bytes: Arc<AtomicU64>) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }

    /// The memory that the state takes.
    pub fn set_bytes(&self, bytes: usize) {
        self.bytes.store(bytes as u64, Relaxed);
    }

    /// Where that figure is stored.
    #[must_use]
    pub fn gauge(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.bytes)
    }

    /// The part of it in large values that stay decoded. The next checkpoint copies them in one go.
    pub fn set_large_value_bytes(&self, bytes: usize) {
        self.large_value_bytes.store(bytes, Relaxed);
    }

    /// Whether a restored checkpoint is still being loaded.
    pub fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
    }

    /// Takes the size of the state backend's files from `measure`, now and then.
    pub fn update_disk_bytes(&self, now_ms: u64, measure: impl FnOnce() -> u64) {
        if now_ms.abs_diff(self.disk_measured_ms.load(Relaxed)) >= DISK_EVERY_MS {
            self.disk_measured_ms.store(now_ms, Relaxed);
            self.disk_bytes.store(measure(), Relaxed);
        }
    }

    /// Counts a batch. Returns whether its values are to be measured again: a hot key grows between checkpoints too.
    pub fn measures_batch(&self) -> bool {
        self.batches.fetch_add(1, Relaxed) % MEASURED_EVERY == MEASURED_EVERY - 1
    }

    /// What the worker can spare for the operator's decoded values.
    #[must_use]
    pub fn working_set_bytes_max(&self) -> usize {
        self.working_set_bytes_max.load(Relaxed)
    }

    pub(super) fn limit_working_set(&self, bytes_max: usize) {
        self.working_set_bytes_max.store(bytes_max, Relaxed);
    }

    #[must_use]
    pub fn size(&self) -> StateSize {
        StateSize {
            memory_bytes: self.bytes.load(Relaxed),
            disk_bytes: self.disk_bytes.load(Relaxed),
        }
    }
}

/// One subtask of a stateful operator or of a sink.
#[derive(Debug, Default)]
pub struct OperatorAccount {
    pub uid: String,
    pub subtask: u32,
    /// How errors name the operator.
    pub label: String,
    /// The memory that its restored state takes at least.
    pub restored_bytes: u64,
    /// Its memory is that of buffers, and no state.
    pub is_sink: bool,
    /// What it takes now.
    pub memory: Arc<OperatorMemory>,
}

/// An attempt's state on this worker.
#[derive(Debug, Default)]
pub struct AttemptMemory {
    pub(super) job: JobId,
    pub(super) attempt: AttemptId,
    /// Its state backend keeps on a disk what memory does not hold.
    pub(super) has_spill_store: bool,
    pub(super) operators: Vec<OperatorAccount>,
    is_deployed: AtomicBool,
    /// Why the guard has stopped it.
    pub(super) error: OnceLock<String>,
}

impl AttemptMemory {
    /// Of an attempt that is about to be deployed.
    #[must_use]
    pub fn new(
        job: JobId,
        attempt: AttemptId,
        has_spill_store: bool,
        operators: Vec<OperatorAccount>,
    ) -> Self {
        Self {
            job,
            attempt,
            has_spill_store,
            operators,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn id(&self) -> (JobId, AttemptId) {
        (self.job, self.attempt)
    }

    /// `None` for an operator without state.
    #[must_use]
    pub fn operator(&self, uid: &str, subtask: u32) -> Option<Arc<OperatorMemory>> {
        self.find(uid, subtask, false)
    }

    /// The account of a sink's buffers.
    #[must_use]
    pub fn sink(&self, uid: &str, subtask: u32) -> Option<Arc<OperatorMemory>> {
        self.find(uid, subtask, true)
    }

    fn find(&self, uid: &str, subtask: u32, is_sink: bool) -> Option<Arc<OperatorMemory>> {
        let mut operators = self
            .operators
            .iter()
            .filter(|operator| operator.is_sink == is_sink);
        let found = operators.find(|operator| operator.subtask == subtask && operator.uid == uid)?;
        Some(Arc::clone(&found.memory))
    }

    /// Its tasks are built.
    pub fn set_deployed(&self) {
        self.is_deployed.store(true, Relaxed);
    }

    /// Why it was stopped or refused, if it was.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.get().map(String::as_str)
    }

    fn is_loading(&self, operator: &OperatorAccount) -> bool {
        let is_pending = !self.is_deployed.load(Relaxed) || operator.memory.is_loading.load(Relaxed);
        is_pending && operator.restored_bytes > 0
    }

    /// Whether some of its restored state is not in memory yet.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        self.operators.iter().any(|operator| self.is_loading(operator))
    }

    /// State that is being restored counts with what it will take.
    fn bytes_of(&self, operator: &OperatorAccount) -> u64 {
        let bytes = operator.memory.size().memory_bytes;
        match self.is_loading(operator) {
            true => bytes.max(operator.restored_bytes),
            false => bytes,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.operators
            .iter()
            .map(|operator| self.bytes_of(operator))
            .sum()
    }

    pub(super) fn large_value_bytes(&self) -> u64 {
        let bytes = |operator: &OperatorAccount| operator.memory.large_value_bytes.load(Relaxed) as u64;
        self.operators.iter().map(bytes).sum()
    }

    /// The label of the operator with most state, and the bytes of its subtasks here.
    pub(super) fn largest_operator(&self) -> (&str, u64) {
        let mut by_uid: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
        for operator in &self.operators {
            by_uid.entry(&operator.uid).or_insert((&operator.label, 0)).1 += self.bytes_of(operator);
        }
        by_uid
            .into_values()
            .max_by_key(|(_, bytes)| *bytes)
            .unwrap_or_default()
    }
}
