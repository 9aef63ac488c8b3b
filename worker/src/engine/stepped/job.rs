//! Runs a job in the calling thread, without a cluster. The same calls give the same output in every run: tasks work in a fixed
//! order, random numbers follow from a seed, and only the caller moves the clock.

use super::functions::BlockingFunctions;
use super::{SeededCounter, SettableClock, SteppedAttempt, SteppedError, SteppedProgress, SteppedServices};
use crate::engine::task::StepOutcome;
use crate::engine::{EngineError, ErrorHandling};
use crate::flow::cell::Mail;
use crate::operators::{END_WATERMARK, NO_WATERMARK};
use crate::state::table::ChunkSizes;
use holdfast_common::limits::{SLOT_STACK_BYTES, TASK_POLLS_PER_STEP};
use holdfast_common::{AttemptId, CheckpointId, JobId, VertexId};
use holdfast_dataflow::connector::{CommitScope, Committable, ConnectorRegistry, Sink};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::FunctionRuntime;
use holdfast_dataflow::warnings::TaskWarning;
use holdfast_proto::control::TaskReport;
use std::sync::Arc;

/// A task that was idle may have flushed rows that another one has yet to see.
const IDLE_ROUNDS: usize = 3;

/// What a [`SteppedJob`] uses of the outside.
pub struct SteppedJobParts {
    /// Its readers, lookups and writers must never wait for another thread.
    pub registry: Arc<dyn ConnectorRegistry>,
    /// `None` if the job calls no user-defined function.
    pub functions: Option<Arc<dyn FunctionRuntime>>,
    pub clock: Arc<SettableClock>,
    /// Decides `RAND()` and `UUID()`.
    pub seed: u64,
    /// Tasks work from the last to the first, which changes the order in which the rows of parallel tasks meet.
    pub is_reversed: bool,
}

/// Runs `work` on a thread with the stack of a slot thread, which deep expressions need.
///
/// # Errors
/// If the thread cannot be started, or panics.
pub fn with_slot_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, SteppedError> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(SLOT_STACK_BYTES);
        let thread = builder
            .spawn_scoped(scope, work)
            .map_err(|source| EngineError::Thread {
                purpose: "a job without a cluster",
                source,
            })?;
        thread.join().map_err(|_| SteppedError::Panic)
    })
}

/// One job from its start to its end. It belongs within [`with_slot_stack`].
///
/// Checkpoints commit the sinks' output. They store no state, because nothing is restored.
pub struct SteppedJob {
    attempt: SteppedAttempt,
    progress: SteppedProgress,
    /// With the uids of their committables.
    sinks: Vec<(String, Arc<dyn Sink>)>,
    last: CheckpointId,
    is_reversed: bool,
}

impl SteppedJob {
    /// Builds and starts all tasks. Only the graph's own settings count.
    ///
    /// # Errors
    /// If an operator or a connector cannot be opened.
    pub fn start(graph: JobGraph, parts: SteppedJobParts) -> Result<Self, SteppedError> {
        let mut sinks = Vec::new();
        for (uid, table) in graph.sinks() {
            sinks.push((uid, parts.registry.sink(table)?));
        }
        let blocking = |runtime| Arc::new(BlockingFunctions(runtime)) as Arc<dyn FunctionRuntime>;
        let services = SteppedServices {
            registry: parts.registry,
            functions: parts.functions.map(blocking),
            runtime: RuntimeContext {
                clock: parts.clock,
                random: Arc::new(SeededCounter::new(parts.seed)),
                watermark: Default::default(),
                functions: None,
            },
            errors: ErrorHandling::default(),
        };
        Ok(Self {
            attempt: SteppedAttempt::start(graph, services, None, ChunkSizes::USUAL, None, Arc::default())?,
            progress: SteppedProgress::default(),
            sinks,
            last: CheckpointId(0),
            is_reversed: parts.is_reversed,
        })
    }

    /// Processes all input that the readers have, and all timers that are due.
    ///
    /// # Errors
    /// The error of the first task that fails.
    pub fn settle(&mut self) -> Result<(), SteppedError> {
        while self.step_until_idle()? {
            self.checkpoint(false)?;
        }
        Ok(())
    }

    /// Whether all sources have ended, and all tasks have emitted their last rows.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.progress.finished == self.attempt.tasks()
    }

    /// Makes all output visible.
    ///
    /// # Errors
    /// Unless the job [has ended](Self::has_ended), or if a sink fails.
    pub fn commit_all(&mut self) -> Result<(), SteppedError> {
        if !self.has_ended() {
            return Err(SteppedError::Blocked("its input has not ended"));
        }
        // Sinks that hold their changes write them after the first checkpoint, and flush them at the second.
        self.checkpoint(false)?;
        self.step_until_idle()?;
        self.checkpoint(true)?;
        self.step_until_idle().map(drop)
    }

    /// The least watermark of a vertex's subtasks that have one; `None` before the first.
    #[must_use]
    pub fn watermark_ms(&self, vertex: VertexId) -> Option<i64> {
        let tasks = self.attempt.tasks.iter();
        let of_vertex = tasks.filter(|task| task.cell().id.vertex == vertex);
        let watermarks = of_vertex.map(|task| task.watermark_ms());
        watermarks
            .filter(|at_ms| ![NO_WATERMARK, END_WATERMARK].contains(at_ms))
            .min()
    }

    /// The counters of all tasks.
    #[must_use]
    pub fn reports(&self) -> Vec<TaskReport> {
        self.attempt.reports()
    }

    /// The warnings of all tasks.
    #[must_use]
    pub fn warnings(&self) -> Vec<TaskWarning> {
        self.attempt.warnings()
    }

    /// Returns whether a sink is throttled, and so accepts no more rows before a checkpoint.
    fn step_until_idle(&mut self) -> Result<bool, SteppedError> {
        let count = self.attempt.tasks();
        let mut is_throttled = false;
        let mut idle_rounds = 0;
        while idle_rounds < IDLE_ROUNDS {
            idle_rounds += 1;
            is_throttled = false;
            for turn in 0..count {
                let task = if self.is_reversed { count - 1 - turn } else { turn };
                match self.attempt.tasks[task].step(TASK_POLLS_PER_STEP) {
                    StepOutcome::Busy => idle_rounds = 0,
                    StepOutcome::Throttled(_) => is_throttled = true,
                    // A failure is among the events.
                    StepOutcome::Idle(_) | StepOutcome::Blocked | StepOutcome::Failed => {}
                }
                self.attempt.handle_events(&mut self.progress)?;
            }
        }
        Ok(is_throttled)
    }

    /// Takes a checkpoint, and commits its output.
    fn checkpoint(&mut self, is_last: bool) -> Result<(), SteppedError> {
        let checkpoint = CheckpointId(self.last.0 + 1);
        self.last = checkpoint;
        self.attempt.broadcast(|| Mail::Trigger(checkpoint));
        self.step_until_idle()?;
        if std::mem::take(&mut self.progress.captured).len() < self.attempt.tasks() {
            return Err(SteppedError::Blocked("its checkpoint is not complete"));
        }
        let scope = CommitScope {
            job: JobId(1),
            attempt: AttemptId(1),
            checkpoint: Some(checkpoint),
            is_newest: true,
            is_last,
            ..CommitScope::default()
        };
        let prepared = std::mem::take(&mut self.progress.prepared);
        for (uid, sink) in self.sinks.iter().filter(|(_, sink)| sink.properties().commits) {
            let own = prepared.iter().filter(|(owner, _)| owner == uid);
            let committables: Vec<Committable> = own.map(|(_, committable)| committable.clone()).collect();
            sink.commit_in(&scope, &committables)?;
        }
        if is_last {
            self.sinks
                .iter()
                .try_for_each(|(_, sink)| sink.conclude(&scope))?;
        }
        self.attempt.broadcast(|| Mail::CheckpointComplete(checkpoint));
        Ok(())
    }
}
