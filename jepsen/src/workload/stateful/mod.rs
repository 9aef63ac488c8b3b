//! The stateful workloads: one endless job each, whose input changes while faults go on. After healing the input ends, the
//! job catches up and is cancelled, and [`crate::check::results`] compares what it has written with a batch query.

mod debezium;
mod files;
mod messages;
mod mishaps;
mod probe;

pub(super) use debezium::DebeziumPipeline;
pub(super) use files::FilePipeline;

use super::endless::{ObservedJob, start_observer};
use super::{Workload, judges};
use crate::check::backend::{BACKEND, BackendInUse};
use crate::check::events::{UNENDED, note};
use crate::check::mishaps::{MISHAPS_MIN, MishapsHappened};
use crate::check::operations::Operations;
use crate::check::results::{BatchResult, RESULT};
use crate::check::steps::{ABORTS, DEMANDED, PROMOTIONS, StateSteps};
use crate::context::RunContext;
use crate::history::{Checker, Event};
use crate::model::changelog::Multiset;
use crate::model::queries::Query;
use crate::model::script::{Edit, Script};
use crate::plan::rounds::CHECKPOINT_TIMEOUT_MS;
use anyhow::{Context, Result};
use holdfast_drill::seed::Stream;
use mishaps::Mishaps;
use probe::Probe;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The input grows this often, so that nearly every checkpoint has changes.
const TICK: Duration = Duration::from_millis(100);
const CHANGES_PER_TICK: usize = 5;
/// For the job to end after its cancel.
const TIMEOUT: Duration = Duration::from_secs(30);
/// For the job to reach the end of its input.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(80);
/// For the mishaps that have not happened during the faults.
const MISHAPS_TIMEOUT: Duration = Duration::from_secs(60);
/// A wrong result is final once it has not changed for this long and for this many completed checkpoints.
const QUIET: Duration = Duration::from_secs(10);
const QUIET_CHECKPOINTS: u64 = 15;

/// The sources, query and sinks of a job.
#[tonic::async_trait]
pub(super) trait Pipeline: Send {
    /// The workload's name.
    fn name(&self) -> &'static str;
    /// Creates the sources with their first rows, and returns the job's statements.
    async fn create(&mut self, context: &RunContext) -> Result<String>;
    /// Edits of those statements that change neither state nor result.
    fn edits(&self) -> &'static [Edit];

    /// Writes `count` more changes to the sources.
    async fn write(&mut self, count: usize) -> Result<()>;
    /// Ends the input, and returns the rows that the sinks must hold.
    async fn end_input(&mut self) -> Result<Multiset>;
    /// The rows that the sinks hold.
    async fn read(&mut self) -> Result<Multiset>;
    /// Adds to the result's note what the checker needs to know of the input.
    fn describe_input(&self, result: Event) -> Result<Event>;
}

/// How all texts in a workload's input begin, by which its state is recognised in RocksDB's files.
fn marker(workload: &str) -> String {
    format!("{workload:.4}~")
}

pub(super) struct StatefulWorkload<P> {
    pipeline: P,
    probe: Probe,
    changes: usize,
    job: Option<ObservedJob>,
    /// For the job with user-defined functions.
    mishaps: Option<Mishaps>,
}

fn script(context: &RunContext, name: &str, statements: &str, edits: &'static [Edit]) -> Result<Script> {
    let drawn = Stream::new(context.seed(), name).between(2, 3);
    let usual_parallelism = drawn.min(u64::from(context.slots() / 4).max(1));
    let parallelism = context.parallelism().map_or(usual_parallelism, u64::from);
    let statements = format!(
        "SET 'pipeline.name' = '{name}';
SET 'state.backend.type' = '{}';
SET 'execution.checkpointing.interval' = '{} ms';
SET 'restart-strategy.exponential-delay.max-backoff' = '100 ms';
{statements}",
        context.state_backend().name(),
        context.checkpoint_ms().clamp(200, 1000)
    );
    Script::new(statements, edits, parallelism)
}

impl<P: Pipeline> StatefulWorkload<P> {
    pub(super) fn new(pipeline: P) -> Self {
        Self {
            probe: Probe::new(marker(pipeline.name())),
            pipeline,
            changes: 0,
            job: None,
            mishaps: None,
        }
    }

    fn has_functions(&self) -> bool {
        self.pipeline.name() == Query::Functions.name()
    }

    /// Changes the input once.
    async fn tick(&mut self, context: &RunContext) -> Result<()> {
        self.pipeline.write(CHANGES_PER_TICK).await?;
        self.changes += CHANGES_PER_TICK;
        tokio::task::block_in_place(|| self.probe.look(context.worker_dirs()));
        let job = self.job.as_mut().context("not set up")?;
        job.follow(context).await?;
        if let Some(mishaps) = &mut self.mishaps {
            mishaps.advance(context, &job.id)?;
        }
        sleep(TICK).await;
        Ok(())
    }

    /// Goes on until each kind of mishap has happened, for which faults may have left no time. No further one follows.
    async fn end_mishaps(&mut self, context: &RunContext) -> Result<()> {
        let deadline = Instant::now() + MISHAPS_TIMEOUT;
        let is_lacking = |mishaps: &Mishaps| mishaps.happened() < MISHAPS_MIN;
        while self.mishaps.as_ref().is_some_and(is_lacking) && Instant::now() < deadline {
            self.tick(context).await?;
        }
        self.mishaps.take().map_or(Ok(()), Mishaps::end)
    }

    /// Ends the input and waits until the result is right or no longer changes. False if neither happens.
    async fn drain(&mut self, context: &RunContext, job: &mut ObservedJob) -> Result<bool> {
        let expected = self.pipeline.end_input().await?;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut rows = Multiset::default();
        let mut changed_at = Instant::now();
        let mut checkpoints_then = context.completed_checkpoints(&job.id);
        while Instant::now() < deadline && !job.has_ended_within(4 * TICK).await {
            let (checkpoints, read) = (
                context.completed_checkpoints(&job.id),
                self.pipeline.read().await?,
            );
            if read != rows {
                (rows, changed_at, checkpoints_then) = (read, Instant::now(), checkpoints);
            }
            let is_quiet =
                changed_at.elapsed() > QUIET && checkpoints >= checkpoints_then + QUIET_CHECKPOINTS;
            if rows == expected || is_quiet {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[tonic::async_trait]
impl<P: Pipeline> Workload for StatefulWorkload<P> {
    fn name(&self) -> &'static str {
        self.pipeline.name()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers = judges(&["commands", "catalogue"]);
        checkers.push(Box::new(BatchResult(self.name())));
        checkers.push(Box::new(BackendInUse));
        checkers.push(Box::new(StateSteps));
        checkers.push(Box::new(Operations));
        if self.has_functions() {
            checkers.push(Box::new(MishapsHappened));
        }
        checkers
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        let name = self.name();
        let mut statements = self.pipeline.create(context).await?;
        if self.has_functions() {
            let mishaps = self.mishaps.insert(Mishaps::new(context)?);
            statements.insert_str(0, &mishaps.settings());
        }
        let demand =
            |step: &str| context.record(note(context.now(), "reader", name, DEMANDED).with("what", step));
        if context.features().hot_standby {
            demand(PROMOTIONS);
        }
        // Slow faults delay checkpoints by more than this timeout.
        if Query::needs_aborts(name) && !context.is_slow() {
            demand(ABORTS);
            statements.insert_str(
                0,
                &format!("SET 'execution.checkpointing.timeout' = '{CHECKPOINT_TIMEOUT_MS} ms';\n"),
            );
        }
        let script = script(context, name, &statements, self.pipeline.edits())?;
        let position = super::STATEFUL.iter().position(|other| *other == name);
        let observer = start_observer(context, u32::try_from(position.unwrap_or(super::STATEFUL.len()))?)?;
        self.job = Some(ObservedJob::submit(context, name, script, observer).await?);
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        while !context.stopping() {
            self.tick(context).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, context: &RunContext) -> Result<()> {
        self.end_mishaps(context).await?;
        let name = self.name();
        let event = |f| note(context.now(), "reader", name, f);
        let mut job = self.job.take().context("not set up")?;
        job.follow(context).await?;
        let drained = self.drain(context, &mut job).await?;
        let backend = event(BACKEND).with("asked", context.state_backend().name());
        context.record(self.probe.describe(backend));
        if !job.cancel(TIMEOUT).await? {
            context.record(event(UNENDED).with("job", job.id.as_str()));
        }
        let actual = self.pipeline.read().await?;
        let mut result = event(RESULT)
            .with("job", job.id.as_str())
            .with("changes", self.changes)
            .with("drained", drained)
            .with("actual", serde_json::to_value(actual)?);
        if let Some(end) = job.end.take() {
            result = result.with("state", end.state);
            result.error = end.reason;
        }
        context.record(self.pipeline.describe_input(result)?);
        job.close(context).await
    }
}
