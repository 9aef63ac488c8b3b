//! An attempt whose tasks are stepped by the calling thread, without sockets or slot threads. The test harness runs on it.

use super::api::{Deployment, EngineEvent, RestoreState, SlotLocation};
use super::build::{BuildEnvironment, build};
use super::error::EngineError;
use super::events::EventQueue;
use super::task::{StepOutcome, StreamTask};
use crate::flow::cell::Mail;
use crate::state::retained::RetainedState;
use crate::state::spill::SpillStoreFactory;
use crate::state::table::ChunkSizes;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, Incarnation, JobId, VertexId};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::FunctionRuntime;
use holdfast_dataflow::warnings::TaskWarning;
use holdfast_proto::control::TaskReport;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// What the tasks of an attempt use of the outside.
pub(crate) struct SteppedServices {
    pub registry: Arc<dyn ConnectorRegistry>,
    pub functions: Arc<dyn FunctionRuntime>,
    pub runtime: RuntimeContext,
    pub errors: super::ErrorHandling,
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
            functions: Some(functions),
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
    pub(crate) fn step(&mut self, task: usize, turns: usize) -> bool {
        self.tasks[task].step(turns) == StepOutcome::Busy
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
