//! The engine's side of the memory limit: opens the accounts of an attempt, runs the guard, and stops the attempts that it
//! names. The guard has a thread of its own, and drops tasks without asking the leader: memory does not wait for either.

use super::restore::VertexState;
use super::{Deployment, EngineError, EngineInner, TaskEngine};
use crate::memory::{AttemptMemory, MemoryGuard, OperatorAccount, OperatorMemory, ProcessMemory};
use crate::operators::OperatorFailure;
use crate::operators::{OperatorError, operator_label};
use holdfast_common::clock::millis;
use holdfast_common::config::options::STATE_BACKEND;
use holdfast_common::keygroup::range_of;
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::udf::RUNNER_LABEL;
use holdfast_proto::control::{MemoryReport, TaskStatus};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A checkpoint's objects also hold values that were replaced, so state takes at least one part in so many of their size.
const STORED_FACTOR_MAX: u64 = 2;

/// The guard with its clock.
pub(super) struct GuardState {
    guard: Mutex<MemoryGuard>,
    /// A copy, since heartbeats must not wait while the guard frees memory.
    report: Mutex<Option<MemoryReport>>,
    since: Instant,
}

impl GuardState {
    fn with<T>(&self, call: impl FnOnce(&mut MemoryGuard, u64) -> T) -> T {
        let mut guard = self.guard.lock();
        let now_ms = millis(self.since.elapsed());
        let answer = call(&mut guard, now_ms);
        *self.report.lock() = guard.report();
        answer
    }
}

/// An account for each subtask of a stateful operator or a sink here, and one for the job's runners.
pub(super) fn accounts(d: &Deployment) -> AttemptMemory {
    let has_spill_store = d
        .settings
        .get(&STATE_BACKEND)
        .is_ok_and(|backend| backend != "hashmap");
    let mut operators = Vec::new();
    for vertex in &d.graph.vertices {
        let restore = d.restore.as_ref().filter(|_| !has_spill_store);
        let state =
            restore.and_then(|restore| Some(VertexState::of(restore, restore.vertices.get(&vertex.id)?)));
        let is_keyed = |spec: &OperatorSpec| spec.is_stateful() && !matches!(spec, OperatorSpec::Source(_));
        for node in vertex.chain.iter().filter(|node| is_keyed(&node.spec)) {
            for subtask in vertex.subtasks_in(&d.my_slots) {
                let stored_bytes = state.map_or(0, |state| {
                    state.stored_bytes(
                        &node.uid,
                        &range_of(subtask, d.graph.max_parallelism, vertex.parallelism),
                    )
                });
                operators.push(OperatorAccount {
                    uid: node.uid.clone(),
                    subtask,
                    label: operator_label(&node.name, &node.lines),
                    restored_bytes: stored_bytes / STORED_FACTOR_MAX,
                    ..OperatorAccount::default()
                });
            }
        }
        for node in vertex
            .chain
            .iter()
            .filter(|node| matches!(node.spec, OperatorSpec::Sink(_)))
        {
            operators.extend(vertex.subtasks_in(&d.my_slots).map(|subtask| OperatorAccount {
                uid: node.uid.clone(),
                subtask,
                label: operator_label(&node.name, &node.lines),
                is_sink: true,
                ..OperatorAccount::default()
            }));
        }
    }
    if let Some(bytes) = d
        .functions
        .as_ref()
        .and_then(|functions| functions.memory_bytes())
    {
        operators.push(OperatorAccount {
            label: RUNNER_LABEL.to_owned(),
            memory: Arc::new(OperatorMemory::of_gauge(bytes)),
            ..OperatorAccount::default()
        });
    }
    AttemptMemory::new(d.job, d.attempt, has_spill_store, operators)
}

impl TaskEngine {
    /// Keeps the process below its memory limit from now on. Errors name the worker so.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub fn guard_memory(&self, process: Box<dyn ProcessMemory>, name: String) -> Result<(), EngineError> {
        if holdfast_runtime::is_simulated() {
            return Ok(());
        }
        self.inner.memory.get_or_init(|| GuardState {
            guard: Mutex::new(MemoryGuard::new(process, self.inner.retained.clone(), name)),
            report: Mutex::default(),
            since: Instant::now(),
        });
        // The registration reports the limit.
        self.inner.check_memory();
        let engine = Arc::downgrade(&self.inner);
        let run = move || {
            while let Some(next_in) = engine.upgrade().and_then(|engine| engine.check_memory()) {
                std::thread::sleep(next_in);
            }
        };
        let spawned = std::thread::Builder::new()
            .name("memory-guard".to_owned())
            .spawn(run);
        spawned.map(drop).map_err(|source| EngineError::Thread {
            purpose: "the memory guard",
            source,
        })
    }

    /// For a heartbeat; `None` if no limit is known.
    #[must_use]
    pub fn memory_report(&self) -> Option<MemoryReport> {
        self.inner.memory.get()?.report.lock().clone()
    }

    /// Whether that report shows that the attempt was stopped for lack of memory.
    #[must_use]
    pub fn is_out_of_memory(&self, job: JobId, attempt: AttemptId) -> bool {
        let mut stopped = self.memory_report().into_iter().flat_map(|report| report.stopped);
        stopped.any(|stop| stop.attempt == attempt.0 && stop.job_id[..] == job.to_bytes())
    }
}

impl EngineInner {
    fn accounts(&self) -> Vec<Arc<AttemptMemory>> {
        let attempts = self.attempts.lock();
        attempts.values().map(|attempt| attempt.memory.clone()).collect()
    }

    /// Refuses an attempt whose restored state cannot fit.
    pub(super) fn admit(&self, new: &AttemptMemory) -> Result<(), EngineError> {
        if let Some(guarded) = self.memory.get().filter(|_| new.is_restoring()) {
            guarded.with(|guard, now_ms| guard.admit(new, &self.accounts(), now_ms));
        }
        out_of_memory(new).map_or(Ok(()), Err)
    }

    /// Returns the delay until the next check.
    fn check_memory(&self) -> Option<Duration> {
        let guarded = self.memory.get()?;
        let checked = guarded.with(|guard, now_ms| guard.check(&self.accounts(), now_ms));
        if let Some(stopped) = checked.stop {
            let (job, attempt) = stopped.id();
            let error = OperatorError::from(OperatorFailure::LimitExceeded(
                stopped.error().unwrap_or_default().to_owned(),
            ));
            self.with(job, attempt, |a| {
                if a.cells.is_empty() {
                    return a.stop.cancel();
                }
                // Links stay until the leader cancels the attempt, so that no peer reports a failure of its own first.
                if let Some(cell) = a.cells.iter().find(|cell| cell.set_status(TaskStatus::Failed)) {
                    self.events.status(&cell.id, TaskStatus::Failed, Some(error));
                }
                a.cells.iter().for_each(|cell| cell.cancel());
            });
        }
        Some(checked.next_in)
    }
}

/// The error of a deployment that the guard has ended.
pub(super) fn out_of_memory(attempt: &AttemptMemory) -> Option<EngineError> {
    attempt
        .error()
        .map(|error| EngineError::OutOfMemory(error.to_owned()))
}
