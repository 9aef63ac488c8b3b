//! The test harness runs scripts in one thread, for tests and for the examples that open the operators' files. Planner,
//! tasks, channels and state are the real ones; tables are text ([`tables`]), and a seed decides which task runs next.

mod aggregate_functions;
mod checkpoints;
mod example;
#[doc(hidden)]
pub mod fixtures;
pub mod functions;
#[doc(hidden)]
pub mod generator;
pub mod objects;
mod savepoints;
pub mod spill;
pub mod tables;
mod updates;

pub use checkpoints::TestCheckpointOutcome;
pub use example::Example;
pub use savepoints::TestSavepoint;

pub(crate) use crate::engine::stepped::SeededCounter;
use crate::engine::stepped::{SettableClock, SteppedAttempt, SteppedProgress, SteppedServices};
use crate::engine::{ErrorHandling, RestoreState};
use crate::state::retained::RetainedState;
use crate::state::spill::SpillStoreFactory;
use crate::state::table::ChunkSizes;
use functions::{TestFunctions, resolve_functions};
use holdfast_common::CheckpointId;
use holdfast_common::clock::Random;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{CHECKPOINT_INLINE, PLAN_LEVEL};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::loss::LossId;
use holdfast_dataflow::compatibility::UpdateHistory;
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::warnings::TaskWarning;
use holdfast_proto::control::TaskReport;
use objects::InMemoryObjects;
use spill::InMemoryStoreFactory;
use std::error::Error;
use std::sync::Arc;
use tables::{TestConnectors, TextTables};

/// Any error of a job in the harness.
pub type HarnessError = Box<dyn Error>;

/// The state backend of a job in the harness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestBackend {
    /// A value of `state.backend.type`.
    Named(&'static str),
    /// Spill stores in memory, beside which a table may keep this many bytes.
    Spilling(usize),
}

/// One job through its attempts.
pub struct TestHarness {
    script: String,
    /// The script that took the last complete checkpoint.
    checkpoint_script: String,
    /// The updates that have led to each of the two scripts.
    history: UpdateHistory,
    checkpoint_history: UpdateHistory,
    /// Settings of the cluster, as opposed to those of the script.
    pub settings: Configuration,
    /// Which values the next attempt stores in chunks or in pieces.
    pub chunk_sizes: ChunkSizes,
    /// The losses that the next attempt goes past.
    pub accepted_losses: std::collections::BTreeSet<LossId>,
    /// What the job reads and writes.
    pub tables: Arc<TextTables>,
    /// Runs its user-defined functions.
    pub functions: TestFunctions,
    clock: Arc<SettableClock>,
    random: Arc<SeededCounter>,
    attempt: Option<SteppedAttempt>,
    progress: SteppedProgress,
    last: CheckpointId,
    completed: Option<RestoreState>,
    /// Its snapshot storage.
    pub objects: Arc<InMemoryObjects>,
    /// Savepoints name some of its objects, so none is deleted.
    has_savepoints: bool,
    /// What earlier attempts have left on the worker.
    retained: Arc<RetainedState>,
    /// What sinks wrote before the barrier of the last complete checkpoint, a change a line.
    committed: Vec<String>,
}

impl TestHarness {
    /// A job that has not started. With two seeds in three, a few rows make a key large enough to be stored in chunks or pieces.
    #[must_use]
    pub fn new(script: &str, seed: u64) -> Self {
        crate::state::admit_backends();
        Self {
            script: tables::expand(script),
            checkpoint_script: String::new(),
            history: UpdateHistory::default(),
            checkpoint_history: UpdateHistory::default(),
            settings: Configuration::new(),
            chunk_sizes: match seed % 3 {
                0 => ChunkSizes::USUAL,
                1 => ChunkSizes::TINY,
                _ => ChunkSizes::TINY_PIECES,
            },
            accepted_losses: std::collections::BTreeSet::new(),
            tables: Arc::default(),
            functions: TestFunctions::default(),
            clock: Arc::default(),
            random: Arc::new(SeededCounter::new(seed)),
            attempt: None,
            progress: SteppedProgress::default(),
            last: CheckpointId(0),
            completed: None,
            objects: Arc::default(),
            has_savepoints: false,
            retained: Arc::default(),
            committed: Vec::new(),
        }
    }

    /// Makes it a job of this release, which blocks at a retraction that nothing explains.
    pub fn record_plan_level(&mut self) -> Result<(), HarnessError> {
        Ok(self
            .settings
            .set(PLAN_LEVEL.info.key, &FEATURE_LEVEL.to_string())
            .map(drop)?)
    }

    /// Accepts the loss that an error names, for the next attempts.
    pub fn accept(&mut self, error: &HarnessError) -> Result<(), HarnessError> {
        let loss = LossId::named_in(&error.to_string()).ok_or_else(|| format!("no loss: {error}"))?;
        self.accepted_losses.insert(loss);
        Ok(())
    }

    /// A number below `end`.
    pub fn below(&self, end: usize) -> usize {
        (self.random.next_u64() % end as u64) as usize
    }

    /// Moves processing time on.
    pub fn wait(&self, millis: u64) {
        self.clock.advance(millis);
    }

    /// Sets the clock ahead or back, without time passing.
    pub fn step_clock(&self, millis: i64) {
        self.clock.step(millis);
    }

    /// Kills the attempt that runs, and starts one from the last complete checkpoint: on the same worker or, as the seed
    /// decides, on another one.
    pub fn start(&mut self, parallelism: usize, backend: TestBackend) -> Result<(), HarnessError> {
        self.start_on(parallelism, backend, self.below(3) != 0)
    }

    /// The same on the worker of the last attempt, or on another one.
    pub fn start_on(
        &mut self,
        parallelism: usize,
        backend: TestBackend,
        is_same_worker: bool,
    ) -> Result<(), HarnessError> {
        self.attempt = None;
        self.progress = SteppedProgress::default();
        if !is_same_worker {
            self.retained = Arc::default();
        }
        let (name, spill_stores) = match backend {
            TestBackend::Named(name) => (name, None),
            TestBackend::Spilling(bytes) => (
                "hashmap",
                Some(Arc::new(InMemoryStoreFactory(bytes)) as Arc<dyn SpillStoreFactory>),
            ),
        };
        let mut base = Configuration::from_pairs([
            ("parallelism.default", parallelism.to_string().as_str()),
            ("state.backend.type", name),
            ("pipeline.auto-watermark-interval", "0 ms"),
            ("execution.buffer-timeout.interval", "0 ms"),
        ])?;
        base.merge(&self.settings);
        let registry = TestConnectors(self.tables.clone());
        let script = resolve_functions(&self.script, &registry)?;
        let mut graph = holdfast_sql::plan(&script, &base, &registry)?;
        graph.guard_corrected_expressions(&self.history.corrected_uids());
        // A setting of the worker, which a plan leaves out.
        let inline_bytes_max = base.get(&CHECKPOINT_INLINE)?.0.to_string();
        graph
            .settings
            .insert(CHECKPOINT_INLINE.info.key.to_owned(), inline_bytes_max);
        let restore = self
            .completed
            .as_ref()
            .map(|state| tables::by_uid(state, &graph))
            .transpose()?;
        let runtime = RuntimeContext {
            clock: self.clock.clone(),
            random: self.random.clone(),
            watermark: Default::default(),
            functions: None,
        };
        self.attempt = Some(SteppedAttempt::start(
            graph,
            SteppedServices {
                registry: Arc::new(registry),
                functions: Some(Arc::new(self.functions.clone())),
                runtime,
                errors: ErrorHandling {
                    accepted_losses: self.accepted_losses.clone(),
                    ..ErrorHandling::default()
                },
            },
            spill_stores,
            self.chunk_sizes,
            restore,
            self.retained.clone(),
        )?);
        Ok(())
    }

    /// The warnings of the attempt that runs.
    #[must_use]
    pub fn warnings(&self) -> Vec<TaskWarning> {
        self.attempt.iter().flat_map(SteppedAttempt::warnings).collect()
    }

    /// The counters of the tasks of the attempt that runs.
    #[must_use]
    pub fn reports(&self) -> Vec<TaskReport> {
        self.attempt.iter().flat_map(SteppedAttempt::reports).collect()
    }

    fn attempt(&mut self) -> Result<&mut SteppedAttempt, HarnessError> {
        Ok(self.attempt.as_mut().ok_or("the job has not started")?)
    }

    /// Steps one task, chosen by the seed.
    pub fn step(&mut self) -> Result<(), HarnessError> {
        let tasks = self.attempt()?.tasks();
        self.step_task(self.below(tasks), 1 + self.below(3)).map(drop)
    }

    /// Takes the checkpoint that sources wait for after a backfill, as the leader does.
    fn release_sources(&mut self) -> Result<(), HarnessError> {
        let mapping = self.completed.as_ref().and_then(|state| state.mapping.as_ref());
        match mapping.is_some_and(|mapping| mapping.holds_sources) {
            true => self.checkpoint(),
            false => Ok(()),
        }
    }

    /// Steps all tasks until none has work.
    pub fn rest(&mut self) -> Result<(), HarnessError> {
        self.step_until_idle()?;
        self.release_sources()?;
        self.step_until_idle()
    }

    fn step_until_idle(&mut self) -> Result<(), HarnessError> {
        // A task that was idle may have flushed rows that another one has yet to see.
        let mut idle_rounds = 0;
        while idle_rounds < 3 {
            idle_rounds += 1;
            for task in 0..self.attempt()?.tasks() {
                if self.step_task(task, 8)? {
                    idle_rounds = 0;
                }
            }
        }
        Ok(())
    }

    fn step_task(&mut self, task: usize, turns: usize) -> Result<bool, HarnessError> {
        let worked = self.attempt()?.step(task, turns);
        if let Some(attempt) = &self.attempt {
            attempt.handle_events(&mut self.progress)?;
        }
        Ok(self.functions.take_has_worked() || worked)
    }

    /// What sinks wrote before the barrier of the last complete checkpoint.
    #[must_use]
    pub fn committed(&self) -> &[String] {
        &self.committed
    }

    fn until(&mut self, what: &str, is_there: impl Fn(&Self) -> bool) -> Result<(), HarnessError> {
        for _ in 0..5_000_000 {
            if is_there(self) {
                return Ok(());
            }
            self.step()?;
        }
        Err(format!("{what} does not come").into())
    }

    /// Runs the job to its end. Returns all changes that were committed.
    pub fn finish(mut self) -> Result<Vec<String>, HarnessError> {
        self.release_sources()?;
        let tasks = self.attempt()?.tasks();
        self.until("the end", |job| job.progress.finished == tasks)?;
        self.checkpoint()?;
        Ok(self.committed)
    }

    /// Runs a script to its end. It is killed again and again, some steps after a checkpoint, and goes on either as it was or
    /// with another parallelism and another of these backends.
    pub fn with_restores(
        script: &str,
        seed: u64,
        backends: &[TestBackend],
    ) -> Result<Vec<String>, HarnessError> {
        let mut job = Self::new(script, seed);
        job.record_plan_level()?;
        for attempt in 0..4 {
            let (parallelism, backend) = (
                1 + (seed as usize + attempt) % 3,
                backends[job.below(backends.len())],
            );
            // Windows choose the form of their state themselves.
            let threshold = if (seed as usize + attempt) % 4 == 3 {
                "1 mb"
            } else {
                "0 b"
            };
            job.settings.set(CHECKPOINT_INLINE.info.key, threshold)?;
            for _ in 0..1 + job.below(2) {
                job.start(parallelism, backend)?;
                (0..job.below(25)).try_for_each(|_| job.step())?;
                job.checkpoint()?;
                (0..job.below(10)).try_for_each(|_| job.step())?;
            }
        }
        job.finish()
    }
}
