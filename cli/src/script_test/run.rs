//! One run of a script: its jobs execute one after the other, each on its production plan with replaced connectors.

use super::arrival::{ArrivalOrder, InputFeed, JobArrival};
use super::tables::InputFolder;
use super::{PreparedScript, ScriptRunError};
use holdfast_common::config::options::{BUFFER_TIMEOUT, DEBLOAT_ENABLED, STATE_BACKEND, WATERMARK_INTERVAL};
use holdfast_common::{JobId, VertexId};
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::warnings::TaskWarning;
use holdfast_fixtures::{FinalTable, FixtureRegistry, FixtureRun, read_input, write_as_input};
use holdfast_proto::control::TaskReport;
use holdfast_runner::JobCode;
use holdfast_worker::engine::stepped::{
    SettableClock, SteppedError, SteppedJob, SteppedJobParts, with_slot_stack,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// The name of this process for the replaced connectors.
pub(super) const PROCESS: &str = "test";
/// A step costs some 0.2 ms, and a round trip to each function's runner. Larger inputs arrive in batches.
const STEPS_MAX: usize = 10_000;
/// How far the clock moves at a time while a generated table waits for its rate limit.
const TICK_MS: u64 = 1000;
/// After so many ticks without a row, the job is blocked.
const EMPTY_TICKS_MAX: u32 = 100;

/// When sources emit watermarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatermarkTiming {
    AfterEachStep,
    /// At the job's interval. While the clock stands still, that is only before a row that would miss its window.
    Periodic,
    /// Only when the input ends, so no row is late.
    AtEnd,
}

/// How many subtasks a vertex has, and in which order the tasks work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskLayout {
    /// One subtask, so that the script's parallelism changes no result.
    Single,
    Planned,
    PlannedInReverse,
}

/// All that decides a run's result, beside the script and its input.
#[derive(Debug, Clone)]
pub struct RunConditions {
    /// The clock at each job's start, since the Unix epoch.
    pub(super) start_ms: u64,
    /// The time that passes while a job's input arrives.
    pub(super) span_ms: u64,
    pub(super) seed: u64,
    pub(super) steps_max: usize,
    pub(super) order: ArrivalOrder,
    pub(super) watermarks: WatermarkTiming,
    pub(super) tasks: TaskLayout,
}

impl RunConditions {
    /// Those of a test, whose clock stands at this time.
    pub fn at(now_ms: u64) -> Self {
        Self {
            start_ms: now_ms,
            span_ms: 0,
            seed: 0,
            steps_max: STEPS_MAX,
            order: ArrivalOrder::ByWatermark,
            watermarks: WatermarkTiming::AfterEachStep,
            tasks: TaskLayout::Single,
        }
    }
}

/// What a sink has at the end of a run.
pub struct SinkOutput {
    pub table: TableSpec,
    pub rows: FinalTable,
    /// The rows that were dropped as late on their way to it.
    pub(super) late_rows: u64,
}

/// The result of a run.
pub struct ScriptRun {
    /// In the order of [`PreparedScript::sinks`].
    pub sinks: Vec<SinkOutput>,
    /// The rows that all jobs have dropped as late.
    pub late_rows: u64,
    pub warnings: Vec<TaskWarning>,
    /// Has the sinks' rows with their types.
    pub fixtures: FixtureRun,
    /// For each job, the table that has delivered in each step.
    pub(super) arrivals: Vec<Vec<usize>>,
    /// Has the files of `fixtures`.
    _scratch: TempDir,
}

/// What one job has reported.
struct FinishedJob {
    reports: Vec<TaskReport>,
    warnings: Vec<TaskWarning>,
    arrivals: Vec<usize>,
}

impl PreparedScript {
    /// Runs all jobs to the end of their input.
    ///
    /// # Errors
    /// If an input file is missing or wrong, or a job fails.
    pub fn run(&self, input: &InputFolder, conditions: &RunConditions) -> Result<ScriptRun, ScriptRunError> {
        let scratch = scratch_dir()?;
        let input_dir = writable_input(input, scratch.path())?;
        let fixtures = FixtureRun::create(scratch.path(), &input_dir)?;
        let mut finished = BTreeMap::new();
        for &index in &input.job_order {
            let plan = &self.plans[index];
            let feeds = feeds(plan, &input_dir)?;
            let ran = with_slot_stack(|| self.run_job(index, feeds, &fixtures, conditions)).flatten();
            let job = ran.map_err(|error| ScriptRunError::of_job(&self.script, &plan.name, error))?;
            finished.insert(index, job);
            for (_, sink) in plan.sinks() {
                if input.chained.iter().any(|table| table.name == sink.name) {
                    write_as_input(&input_dir, sink, &fixtures)?;
                }
            }
        }
        let jobs: Vec<FinishedJob> = finished.into_values().collect();
        let mut sinks = Vec::new();
        for table in self.sinks() {
            let of_jobs = self.plans.iter().zip(&jobs);
            sinks.push(SinkOutput {
                table: table.clone(),
                rows: fixtures.final_table(table)?,
                late_rows: of_jobs
                    .map(|(plan, job)| late_rows_before(table, plan, &job.reports))
                    .sum(),
            });
        }
        let reports = jobs.iter().flat_map(|job| &job.reports);
        Ok(ScriptRun {
            sinks,
            late_rows: reports.map(|report| report.late_records_dropped).sum(),
            warnings: jobs.iter().flat_map(|job| job.warnings.clone()).collect(),
            fixtures,
            arrivals: jobs.into_iter().map(|job| job.arrivals).collect(),
            _scratch: scratch,
        })
    }

    fn run_job(
        &self,
        index: usize,
        feeds: BTreeMap<String, InputFeed>,
        fixtures: &FixtureRun,
        conditions: &RunConditions,
    ) -> Result<FinishedJob, SteppedError> {
        let plan = &self.plans[index];
        let (names, feeds): (Vec<String>, Vec<InputFeed>) = feeds.into_iter().unzip();
        let released: Arc<Mutex<BTreeMap<String, usize>>> = Arc::default();
        let gate = Arc::clone(&released);
        let registry = FixtureRegistry::new(Arc::clone(&self.connectors), fixtures.clone(), PROCESS)
            .with_gate(Arc::new(move |table: &str| {
                gate.lock().get(table).copied().unwrap_or(0)
            }));
        let clock = Arc::new(SettableClock::default());
        clock.advance(conditions.start_ms);
        let parts = SteppedJobParts {
            registry: Arc::new(registry),
            functions: self.functions.deploy(JobCode {
                job: JobId(index as u128 + 1),
                name: plan.name.clone(),
                settings: plan.settings.clone(),
                calls: plan.udf_calls().into_iter().cloned().collect(),
            }),
            clock: Arc::clone(&clock),
            // Two jobs must not draw the same UUIDs.
            seed: conditions.seed * self.plans.len() as u64 + index as u64,
            is_reversed: conditions.tasks == TaskLayout::PlannedInReverse,
        };
        let mut job = SteppedJob::start(adapted(plan, conditions), parts)?;
        job.settle()?;
        let mut arrival = JobArrival::new(feeds, &conditions.order, index, conditions.steps_max);
        let step_ms = conditions.span_ms / arrival.steps().max(1) as u64;
        while let Some(feed) = arrival.advance(|vertex| job.watermark_ms(vertex)) {
            released
                .lock()
                .insert(names[feed].clone(), arrival.feeds[feed].released);
            job.settle()?;
            clock.advance(step_ms);
        }
        await_generators(&mut job, &clock)?;
        job.commit_all()?;
        Ok(FinishedJob {
            reports: job.reports(),
            warnings: job.warnings(),
            arrivals: arrival.choices,
        })
    }
}

pub(super) fn scratch_dir() -> Result<TempDir, ScriptRunError> {
    let builder = tempfile::Builder::new().prefix("holdfast-test-").tempdir();
    builder.map_err(ScriptRunError::Scratch)
}

/// The folder that the jobs read. If one job writes the input of another, it is a temporary one with links to the user's files.
fn writable_input(input: &InputFolder, scratch: &Path) -> Result<PathBuf, ScriptRunError> {
    if input.chained.is_empty() {
        return Ok(input.dir.clone());
    }
    let dir = scratch.join("tables");
    let link = |file: &PathBuf| {
        let name = file.file_name().unwrap_or_default();
        std::os::unix::fs::symlink(std::path::absolute(file)?, dir.join(name))
    };
    let linked = std::fs::create_dir(&dir).and_then(|()| input.files.iter().try_for_each(link));
    linked.map_err(ScriptRunError::Scratch)?;
    Ok(dir)
}

/// The tables that a job scans from files, by name.
fn feeds(plan: &JobGraph, dir: &Path) -> Result<BTreeMap<String, InputFeed>, ScriptRunError> {
    let mut feeds = BTreeMap::new();
    for vertex in &plan.vertices {
        let Some(OperatorSpec::Source(source)) = vertex.chain.first().map(|node| &node.spec) else {
            continue;
        };
        let Some(rows) = read_input(dir, &source.table)? else {
            continue;
        };
        let feed = feeds
            .entry(source.table.name.clone())
            .or_insert_with(|| InputFeed {
                kinds: rows.kinds.into(),
                timed_by: Vec::new(),
                released: 0,
            });
        feed.timed_by.extend(source.watermark.as_ref().map(|_| vertex.id));
    }
    Ok(feeds)
}

/// The plan's operators, with a runtime in which no row waits for the clock on its way from one task to the next.
fn adapted(plan: &JobGraph, conditions: &RunConditions) -> JobGraph {
    let mut graph = plan.clone();
    let mut set = |key: &str, value: &str| graph.settings.insert(key.to_owned(), value.to_owned());
    set(BUFFER_TIMEOUT.info.key, "0 ms");
    set(DEBLOAT_ENABLED.info.key, "false");
    set(STATE_BACKEND.info.key, "hashmap");
    if conditions.watermarks != WatermarkTiming::Periodic {
        set(WATERMARK_INTERVAL.info.key, "0 ms");
    }
    for vertex in &mut graph.vertices {
        if conditions.tasks == TaskLayout::Single {
            vertex.parallelism = 1;
            vertex.first_slot = 0;
            graph.parallelism = 1;
        }
        if let Some(OperatorSpec::Source(source)) = vertex.chain.first_mut().map(|node| &mut node.spec) {
            source
                .watermark
                .take_if(|_| conditions.watermarks == WatermarkTiming::AtEnd);
            // Alignment would overrule the order of arrival.
            source
                .watermark
                .iter_mut()
                .for_each(|watermark| watermark.alignment = None);
        }
    }
    graph
}

/// Lets time pass until the job has ended. Only a generated table without a file needs any, for its rate limit.
fn await_generators(job: &mut SteppedJob, clock: &SettableClock) -> Result<(), SteppedError> {
    let rows_read = |job: &SteppedJob| job.reports().iter().map(|report| report.records_in).sum::<u64>();
    let mut empty_ticks = 0;
    while !job.has_ended() && empty_ticks < EMPTY_TICKS_MAX {
        let before = rows_read(job);
        clock.advance(TICK_MS);
        job.settle()?;
        empty_ticks = if rows_read(job) == before {
            empty_ticks + 1
        } else {
            0
        };
    }
    Ok(())
}

/// The late rows of the vertices that lead to a sink's table.
fn late_rows_before(sink: &TableSpec, plan: &JobGraph, reports: &[TaskReport]) -> u64 {
    let mut upstream: BTreeSet<VertexId> = BTreeSet::new();
    // Vertices are in topological order.
    for vertex in plan.vertices.iter().rev() {
        let last = vertex.chain.last().map(|node| &node.spec);
        let writes = matches!(last, Some(OperatorSpec::Sink(table)) if table.name == sink.name);
        let late_rows = plan.late_rows_sink(vertex);
        let writes = writes || late_rows.is_some_and(|(_, table)| table.name == sink.name);
        if writes || plan.outputs(vertex.id).any(|edge| upstream.contains(&edge.to)) {
            upstream.insert(vertex.id);
        }
    }
    let own = reports
        .iter()
        .filter(|report| upstream.contains(&VertexId(report.vertex)));
    own.map(|report| report.late_records_dropped).sum()
}
