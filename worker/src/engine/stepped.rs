//! An attempt whose tasks are stepped by the calling thread, without sockets or slot threads. [`SteppedJob`] and the test
//! harness run on it.

mod functions;
mod job;
mod seeded;

pub use job::{SteppedJob, SteppedJobParts, with_slot_stack};
pub(crate) use seeded::SeededCounter;
pub use seeded::SettableClock;

use super::api::{Deployment, EngineEvent, RestoreState, SlotLocation};
use super::build::{BuildEnvironment, build};
use super::capture::CapturedState;
use super::error::EngineError;
use super::events::EventQueue;
use super::task::StreamTask;
use crate::flow::cell::Mail;
use crate::operators::OperatorError;
use crate::state::retained::RetainedState;
use crate::state::spill::SpillStoreFactory;
use crate::state::table::ChunkSizes;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, Incarnation, JobId, VertexId};
use holdfast_dataflow::connector::{Committable, ConnectorError, ConnectorRegistry};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::FunctionRuntime;
use holdfast_dataflow::warnings::TaskWarning;
use holdfast_proto::control::{TaskReport, TaskStatus};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// What the tasks of an attempt use of the outside.
pub(crate) struct SteppedServices {
    pub registry: Arc<dyn ConnectorRegistry>,
    pub functions: Option<Arc<dyn FunctionRuntime>>,
    pub runtime: RuntimeContext,
    pub errors: super::ErrorHandling,
}

/// Why a stepped attempt cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum SteppedError {
    #[error("{0}")]
    Start(#[from] EngineError),
    #[error("{0}")]
    Task(#[source] OperatorError),
    /// A sink has failed to prepare or to commit its output.
    #[error("{0}")]
    Sink(#[from] ConnectorError),
    /// Such as a declined checkpoint.
    #[error("unexpected event of a task: {0}")]
    UnexpectedEvent(String),
    #[error("the job is blocked: no task can work, and {0}")]
    Blocked(&'static str),
    #[error("internal error: a task has panicked")]
    Panic,
}

/// What the tasks of an attempt have reported.
#[derive(Default)]
pub(crate) struct SteppedProgress {
    /// The number of tasks that have finished.
    pub finished: usize,
    /// What tasks have captured for the checkpoint that is in progress.
    pub captured: Vec<(VertexId, u32, CapturedState)>,
    /// The output that no checkpoint has committed yet, with the uid of its sink.
    pub prepared: Vec<(String, Committable)>,
}

/// The tasks of one attempt, with their events.
pub(crate) struct SteppedAttempt {
    tasks: Vec<StreamTask>,
    events: EventQueue,
}

impl SteppedAttempt {
    /// All tasks of a graph, started. `spill_stores` replace the backend that the graph's settings name.
    pub(crate) fn start(
        graph: JobGraph,
        outside: SteppedServices,
        spill_stores: Option<Arc<dyn SpillStoreFactory>>,
        chunk_sizes: ChunkSizes,
        restore: Option<RestoreState>,
        retained: Arc<RetainedState>,
    ) -> Result<Self, EngineError> {
        let SteppedServices {
            registry,
            functions,
            runtime,
            errors,
        } = outside;
        let (incarnation, events) = (Incarnation(1), EventQueue::default());
        let here = SlotLocation {
            incarnation,
            data_addr: String::new(),
        };
        let deployment = Deployment {
            job: JobId(1),
            attempt: AttemptId(1),
            plan: String::new(),
            feature_level: holdfast_common::features::FEATURE_LEVEL,
            errors,
            lease: Default::default(),
            functions,
            settings: Configuration::from_pairs(&graph.settings)?,
            slots: vec![here; graph.parallelism as usize],
            my_slots: (0..graph.parallelism).collect(),
            graph: Arc::new(graph),
            restore,
        };
        let site = BuildEnvironment {
            retained,
            memory: Arc::default(),
            incarnation,
            registry,
            clock: runtime.clock,
            random: runtime.random,
            events: events.clone(),
            tmp_dir: std::env::temp_dir(),
            spill_stores,
            chunk_sizes,
            wakers: BTreeMap::new(),
            stop: CancellationToken::new(),
        };
        let tasks = build(&deployment, &site)?.tasks.into_iter().map(|(_, task)| task);
        let tasks = tasks.collect();
        let attempt = Self { tasks, events };
        attempt.broadcast(|| Mail::Start);
        Ok(attempt)
    }

    /// How many tasks there are.
    pub(crate) fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Lets a task do some units of work. False if it had none.
    #[cfg(feature = "testing")]
    pub(crate) fn step(&mut self, task: usize, turns: usize) -> bool {
        self.tasks[task].step(turns) == super::task::StepOutcome::Busy
    }

    /// Does what a worker's agent does with the events so far: it prepares the sinks' output, and notes the rest in `progress`.
    pub(crate) fn handle_events(&self, progress: &mut SteppedProgress) -> Result<(), SteppedError> {
        while let Some(event) = self.event() {
            match event {
                EngineEvent::TaskStatus {
                    error: Some(error), ..
                } => return Err(SteppedError::Task(error)),
                EngineEvent::TaskStatus { status, .. } => {
                    progress.finished += usize::from(status == TaskStatus::Finished)
                }
                EngineEvent::Snapshot {
                    checkpoint,
                    vertex,
                    subtask,
                    state,
                    prepares,
                    ..
                } => {
                    progress.captured.push((vertex, subtask, state));
                    for (sink_uid, prepare) in prepares {
                        let committables = prepare()?;
                        let of_sink = |committable: &Committable| (sink_uid.clone(), committable.clone());
                        progress.prepared.extend(committables.iter().map(of_sink));
                        let mail = Mail::Prepared {
                            checkpoint,
                            sink_uid,
                            committables,
                        };
                        self.send_to(vertex, subtask, mail);
                    }
                }
                other => return Err(SteppedError::UnexpectedEvent(format!("{other:?}"))),
            }
        }
        Ok(())
    }

    /// The next thing that happened.
    pub(crate) fn event(&self) -> Option<EngineEvent> {
        self.events.pop()
    }

    pub(crate) fn warnings(&self) -> Vec<TaskWarning> {
        self.tasks
            .iter()
            .flat_map(|task| task.cell().counters.warnings.list())
            .collect()
    }

    /// The counters of all tasks.
    pub(crate) fn reports(&self) -> Vec<TaskReport> {
        self.tasks.iter().map(|task| task.cell().report()).collect()
    }

    /// See [`super::TaskEngine::announce_drain`].
    #[cfg(feature = "testing")]
    pub(crate) fn announce_drain(&self) {
        self.tasks.iter().for_each(|task| task.cell().set_drained());
    }

    /// Mail to all tasks.
    pub(crate) fn broadcast(&self, mail: impl Fn() -> Mail) {
        self.tasks.iter().for_each(|task| task.cell().send(mail()));
    }

    /// Mail to one task.
    pub(crate) fn send_to(&self, vertex: VertexId, subtask: u32, mail: Mail) {
        let mut cells = self.tasks.iter().map(StreamTask::cell);
        if let Some(cell) = cells.find(|cell| (cell.id.vertex, cell.id.subtask) == (vertex, subtask)) {
            cell.send(mail);
        }
    }
}
