//! Nexmark's queries over CSV files: the CPU time of the workers for further rows. That is the time of a job over three times
//! the events minus that of a job over the events, so the start of a job and its compilation drop out.

pub mod input;
pub mod queries;
pub mod rates;

use crate::rounds::Bench;
use crate::system::{JobCost, PeerArgs, Setup, System, names};
use crate::watch::{final_rows, read_logs, upserted_rows};
use anyhow::{Context, Result, ensure};
use input::{InputShape, NexmarkInput};
use queries::{NexmarkQuery, QUERIES};
use rates::{FurtherCosts, FurtherRows};
use std::collections::BTreeMap;
use std::path::Path;

pub const CHECKED_EVENTS: u64 = 10_000;
/// The larger job has so many times the events of the smaller one.
const LARGER: u64 = 3;
/// The checkpoint interval is this part of the smaller job's duration, so both systems take about as many checkpoints. With one
/// interval for both, the slower system would take many times more.
const INTERVALS: u64 = 2;
/// The shortest interval that Flink accepts.
const INTERVAL_MS_MIN: u64 = 10;
/// The settings of Nexmark for Flink. They help some queries, and cost others.
const MINI_BATCH: &str = "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.allow-latency' = '2 s'; \
                          SET 'table.exec.mini-batch.size' = '50000'; ";
const SPLIT_DISTINCT: &str = "SET 'table.optimizer.distinct-agg.split.enabled' = 'true'; ";

#[derive(clap::Args)]
pub struct Args {
    /// Only these queries [default: q0 to q22]
    #[arg(long, value_delimiter = ',', value_parser = QUERIES.map(|query| query.name))]
    only: Vec<String>,
    /// Events of the smaller job, of all tables together; the larger one has three times as many
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    events: u64,
    /// The parallelism of the jobs
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=256))]
    parallelism: u32,
    /// The workers or TaskManagers that share it
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    workers: u32,
    #[command(flatten)]
    peers: PeerArgs,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let mut setup = Setup::for_throughput(10, 256);
    setup.workers = args.workers;
    setup.slots = args.parallelism.div_ceil(args.workers);
    setup.has_large_heap = args.workers == 1;
    setup.settings += &format!("\nparallelism.default: {}", args.parallelism);
    let mut systems = args.peers.start(bench, &setup)?;
    let files = args.parallelism as usize;
    let inputs = QueryInputs::generate(&mut systems[0], &bench.work, args.events, files, CHECKED_EVENTS)?;
    let larger = NexmarkInput::generate(
        &mut systems[0],
        &bench.work,
        InputShape::measured(LARGER * args.events, files),
    )?;
    let is_wanted = |query: &&NexmarkQuery| match args.only.is_empty() {
        true => query.is_nexmark(),
        false => args.only.iter().any(|wanted| wanted == query.name),
    };
    let mut costs: Vec<FurtherCosts> = systems.iter().map(|_| FurtherCosts::default()).collect();
    for query in QUERIES.iter().filter(is_wanted) {
        inputs.compare_and_warm_up(&mut systems, query)?;
        measure_query(
            bench,
            &mut systems,
            query,
            [&inputs.measured, &larger],
            &mut costs,
        )?;
    }
    for (system, costs) in names(&systems).into_iter().zip(&costs) {
        for (case, measure, sample) in costs.samples() {
            bench.run.add(case, system, measure, sample);
        }
    }
    Ok(())
}

/// The events of a run.
pub struct QueryInputs {
    pub measured: NexmarkInput,
    /// For Flink's compilers.
    warm_up: NexmarkInput,
    /// The input whose results are compared.
    checked: NexmarkInput,
}

impl QueryInputs {
    pub fn generate(
        holdfast: &mut System,
        work: &Path,
        events: u64,
        files: usize,
        checked_events: u64,
    ) -> Result<Self> {
        let mut generate = |shape| NexmarkInput::generate(holdfast, work, shape);
        Ok(Self {
            measured: generate(InputShape::measured(events, files))?,
            warm_up: generate(InputShape::measured(events / 5, files))?,
            checked: generate(InputShape::checked(checked_events))?,
        })
    }

    /// Compares the systems' results of a query, and warms Flink up.
    pub fn compare_and_warm_up(&self, systems: &mut [System], query: &NexmarkQuery) -> Result<()> {
        if let [ours, theirs] = systems {
            compare(ours, theirs, query, &self.checked).context(query.name)?;
            if theirs.is_flink() {
                theirs.run_to_end(&query.script(&self.warm_up, false), query.rows(&self.warm_up))?;
            }
        }
        Ok(())
    }
}

/// Runs a query once all systems are idle. `settings` are `SET` statements.
fn run(
    systems: &mut [System],
    at: usize,
    settings: &str,
    query: &NexmarkQuery,
    input: &NexmarkInput,
) -> Result<JobCost> {
    systems.iter().try_for_each(System::wait_idle)?;
    systems[at].run_on_workers(
        &format!("{settings}{}", query.script(input, false)),
        query.rows(input),
    )
}

/// The settings that are tried for a query on Flink. Mini-batches change nothing without state.
fn flink_settings(query: &NexmarkQuery) -> Vec<String> {
    let has = |word| query.select.contains(word);
    let mut all = vec![String::new()];
    all.extend((has("GROUP BY") || has("JOIN") || has("ROW_NUMBER")).then(|| MINI_BATCH.to_owned()));
    all.extend(has("DISTINCT").then(|| format!("{MINI_BATCH}{SPLIT_DISTINCT}")));
    all
}

/// The settings with which a system needs the least CPU time for a query, and the checkpoint interval that follows from them.
fn choose_settings(
    systems: &mut [System],
    at: usize,
    query: &NexmarkQuery,
    input: &NexmarkInput,
) -> Result<String> {
    let candidates = match systems[at].is_flink() {
        true => flink_settings(query),
        // The input is bounded only so that the job ends. Its state is to cost what that of an endless one does.
        false => vec!["SET 'table.exec.state.keep-after-end' = 'true'; ".to_owned()],
    };
    let mut tried = Vec::new();
    for settings in candidates {
        tried.push((run(systems, at, &settings, query, input)?, settings));
    }
    let best = tried
        .into_iter()
        .min_by(|a, b| a.0.cpu_seconds.total_cmp(&b.0.cpu_seconds));
    let (cost, settings) = best.context("no settings were tried")?;
    let interval_ms = (cost.duration_ms / INTERVALS).max(INTERVAL_MS_MIN);
    let settings = format!("{settings}SET 'execution.checkpointing.interval' = '{interval_ms} ms'; ");
    eprintln!("{} on {}: {settings}", query.name, systems[at].name);
    Ok(settings)
}

fn measure_query(
    bench: &mut Bench,
    systems: &mut [System],
    query: &NexmarkQuery,
    [smaller, larger]: [&NexmarkInput; 2],
    costs: &mut [FurtherCosts],
) -> Result<()> {
    smaller.read_files()?;
    larger.read_files()?;
    let settings = (0..systems.len()).map(|at| choose_settings(systems, at, query, smaller));
    let mut settings: Vec<String> = settings.collect::<Result<_>>()?;
    if let [_, baseline] = systems
        && !baseline.is_flink()
    {
        settings[0] = settings[1].clone();
    }
    let names = names(systems);
    bench.in_turns(query.name, &names, |at| {
        let less = run(systems, at, &settings[at], query, smaller)?;
        let more = run(systems, at, &settings[at], query, larger)?;
        let further = FurtherRows {
            rows: query.rows(larger) - query.rows(smaller),
            cpu_seconds: more.cpu_seconds - less.cpu_seconds,
        };
        costs[at].add(query, further);
        let has = |setting| f64::from(u8::from(settings[at].contains(setting)));
        Ok(vec![
            ("CPU time of the larger job, s", more.cpu_seconds),
            ("CPU time of the smaller job, s", less.cpu_seconds),
            ("Checkpoints of the larger job", more.checkpoints as f64),
            ("With mini-batches", has(MINI_BATCH)),
            ("With split DISTINCT", has(SPLIT_DISTINCT)),
        ])
    })
}

/// Has a system print the query's results, and returns the final rows, each with how often it is there.
pub fn results(
    system: &mut System,
    query: &NexmarkQuery,
    input: &NexmarkInput,
) -> Result<BTreeMap<String, i64>> {
    system.run_to_end(&query.script(input, true), query.rows(input))?;
    let log = read_logs(&system.logs()?)?;
    Ok(match query.upsert_key().filter(|_| system.is_flink()) {
        Some(key) => upserted_rows(query.name, &log, key),
        None => final_rows(query.name, &log),
    })
}

/// Both systems must leave the same [`results`].
pub fn compare(
    ours: &mut System,
    theirs: &mut System,
    query: &NexmarkQuery,
    input: &NexmarkInput,
) -> Result<()> {
    let ours = results(ours, query, input)?;
    let theirs = results(theirs, query, input)?;
    ensure!(
        ours == theirs && !ours.is_empty(),
        "the results have {} and {} distinct rows; the first that differ: {:?}",
        ours.len(),
        theirs.len(),
        ours.iter().zip(&theirs).find(|(ours, theirs)| ours != theirs)
    );
    Ok(())
}
