//! Holdfast and Flink in turns on the same files: rows per CPU-second of Nexmark's queries. docs/internals/benchmarks.md has
//! the method.
//!
//! `cargo run --release -p benches --bin nexmark-beside-flink -- [--only QUERY,…] [--rounds N] [--alone] [--binary PATH]`

use anyhow::{Result, ensure};
use benches::nexmark::final_rows;
use benches::nexmark::input::{InputShape, NexmarkInput};
use benches::nexmark::queries::{NexmarkQuery, QUERIES};
use benches::nexmark::report::{NexmarkReport, QueryResult};
use benches::output::{Machine, today};
use benches::systems::args::SystemArgs;
use benches::systems::job::{JobRun, await_idle, run_to_end};
use benches::systems::{Setup, System};
use clap::{Parser, value_parser};
use std::path::{Path, PathBuf};

/// Nexmark's 10,000 events a second, in one file for each subtask.
const MEASURED: InputShape = InputShape {
    events: 2_000_000,
    delay_us: 100,
    files: 2,
};
/// The input whose results are compared. No two events have the same time, and one subtask reads all, so no order is open.
const CHECKED: InputShape = InputShape {
    events: 10_000,
    delay_us: 10_000,
    files: 1,
};

/// Nexmark, beside Flink.
#[derive(Debug, Parser)]
struct Args {
    /// Only these queries.
    #[arg(long, value_delimiter = ',', value_parser = QUERIES.map(|query| query.name))]
    only: Vec<String>,
    /// Rounds of each query.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Per cent of the 2,000,000 events.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..=1000))]
    percent: u64,
    /// The folder for nexmark.json and nexmark.svg. A run without --only, --percent and --alone is stored in docs/data.
    #[arg(long)]
    store: Option<PathBuf>,
    #[command(flatten)]
    systems: SystemArgs,
}

/// What the queries read.
struct NexmarkInputs {
    measured: NexmarkInput,
    /// A fifth of it, for Flink's JIT compilers.
    warm_up: NexmarkInput,
    checked: NexmarkInput,
}

fn run(system: &mut dyn System, query: &NexmarkQuery, input: &NexmarkInput, prints: bool) -> Result<JobRun> {
    run_to_end(system, &query.script(input, prints), query.rows(input))
}

/// Both systems print the query's results, and must leave the same rows. Returns their number.
fn compare(systems: [&mut dyn System; 2], query: &NexmarkQuery, input: &NexmarkInput) -> Result<i64> {
    let mut results = Vec::new();
    for system in systems {
        run(system, query, input, true)?;
        let log = std::fs::read(system.worker_log())?;
        results.push(final_rows(query.name, &String::from_utf8_lossy(&log)));
    }
    let (ours, theirs) = (&results[0], &results[1]);
    ensure!(
        ours == theirs && !ours.is_empty(),
        "Holdfast leaves {} different rows and Flink {}; the first that differ: {:?}",
        ours.len(),
        theirs.len(),
        ours.iter().zip(theirs).find(|(ours, theirs)| ours != theirs)
    );
    Ok(ours.values().sum())
}

fn measure(
    systems: &mut [Box<dyn System>],
    query: &NexmarkQuery,
    inputs: &NexmarkInputs,
    rounds: u64,
) -> Result<QueryResult> {
    let mut equal_rows = None;
    if let [holdfast, flink] = systems {
        let rows = compare([holdfast.as_mut(), flink.as_mut()], query, &inputs.checked)?;
        eprintln!("{}: both leave the same {rows} rows", query.name);
        equal_rows = Some(rows);
        run(flink.as_mut(), query, &inputs.warm_up, false)?;
    }
    inputs.measured.read_files()?;
    let mut turns: Vec<Vec<JobRun>> = systems.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds as usize {
        for turn in 0..systems.len() {
            // The systems take turns at going first.
            let at = (round + turn) % systems.len();
            systems
                .iter()
                .try_for_each(|system| await_idle(system.as_ref()))?;
            let job = run(systems[at].as_mut(), query, &inputs.measured, false)?;
            eprintln!("{} on {}: {job:?}", query.name, systems[at].name());
            turns[at].push(job);
        }
    }
    Ok(QueryResult {
        query: query.name,
        is_nexmark: query.is_nexmark(),
        rows: query.rows(&inputs.measured),
        equal_rows,
        turns,
    })
}

fn store(report: &NexmarkReport, folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    std::fs::write(
        folder.join("nexmark.json"),
        serde_json::to_string_pretty(report)? + "\n",
    )?;
    if let Some(plot) = report.plot() {
        std::fs::write(folder.join("nexmark.svg"), plot)?;
    }
    eprintln!("stored in {}", folder.display());
    Ok(())
}

fn main() -> Result<()> {
    let args = Args::parse();
    let work = args.systems.work_directory()?;
    let setup = Setup {
        work: &work,
        checkpoint_ms: 10_000,
        managed_mb: 256,
    };
    let mut holdfast = args.systems.start_holdfast(&setup)?;
    let events = MEASURED.events * args.percent / 100;
    let mut generate = |shape| NexmarkInput::generate(&mut holdfast, &work, shape);
    let inputs = NexmarkInputs {
        measured: generate(InputShape { events, ..MEASURED })?,
        warm_up: generate(InputShape {
            events: events / 5,
            ..MEASURED
        })?,
        checked: generate(CHECKED)?,
    };
    eprintln!("holdfast runs its tasks in process {}", holdfast.worker_pid());
    let mut systems: Vec<Box<dyn System>> = vec![Box::new(holdfast)];
    if !args.systems.alone {
        systems.push(Box::new(args.systems.start_flink(&setup)?));
    }
    let mut report = NexmarkReport {
        date: today(),
        machine: Machine::this(),
        systems: systems.iter().map(|system| system.name().to_owned()).collect(),
        events,
        queries: Vec::new(),
        failures: Vec::new(),
    };
    let is_wanted =
        |query: &&NexmarkQuery| args.only.is_empty() || args.only.iter().any(|name| name == query.name);
    for query in QUERIES.iter().filter(is_wanted) {
        match measure(&mut systems, query, &inputs, args.rounds) {
            Ok(result) => report.queries.push(result),
            Err(error) => {
                eprintln!("{}: {error:#}", query.name);
                report.failures.push(format!("{}: {error:#}", query.name));
            }
        }
    }
    args.systems.output.print(&report, NexmarkReport::table)?;
    let is_whole = args.only.is_empty() && args.percent == 100 && !args.systems.alone;
    if let Some(folder) = args
        .store
        .or_else(|| is_whole.then(|| test_kit::binary::workspace().join("docs/data")))
    {
        store(&report, &folder)?;
    }
    ensure!(report.failures.is_empty(), "{}", report.failures.join("\n"));
    Ok(())
}
