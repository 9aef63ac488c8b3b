//! Rescales on Holdfast and on Flink's adaptive scheduler, and Holdfast's updates and savepoints, in one run. `HOLDFAST_BIN`
//! names another binary to measure.
//!
//! `cargo run --release -p benches --bin rescale-beside-flink -- [--sizes-mb 10,1000] [--flink-rounds 0]`

use anyhow::{Context, Result};
use benches::failover::by_size::args::SizeArgs;
use benches::failover::by_size::clusters::{FlinkCluster, HoldfastCluster};
use benches::failover::by_size::input::Input;
use benches::output::{Machine, today};
use benches::rescale::{self, FLINK_SETTINGS, Point, WORKERS, table};
use clap::Parser;
use serde::Serialize;
use std::path::PathBuf;

/// Rescales, updates and savepoints under load.
#[derive(Debug, Parser)]
struct Args {
    /// The sizes through which each system's job grows. The disk needs seven times the largest.
    #[arg(long, value_delimiter = ',', default_value = "10,1000")]
    sizes_mb: Vec<u64>,
    /// Rounds at each size. A round has a savepoint, a rescale to 4 and back, and an update.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The same for Flink's rescales; 0 leaves Flink out.
    #[arg(long, default_value_t = 1)]
    flink_rounds: usize,
    #[command(flatten)]
    systems: SizeArgs,
    /// Where the results are stored as JSON, again after each size.
    #[arg(long, default_value = "docs/data/large-state-rescale.json")]
    results: PathBuf,
}

#[derive(Debug, Serialize)]
struct Results {
    machine: Machine,
    measured: String,
    points: Vec<Point>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let work = args.systems.work_directory()?;
    let input = Input::write(&work, &args.sizes_mb)?;
    let mut results = Results {
        machine: Machine::this(),
        measured: today(),
        points: Vec::new(),
    };
    let mut report = |point: Point| {
        eprintln!(
            "  undisturbed: silent for {:.0} ms; the checkpoint has {} bytes",
            point.undisturbed_ms, point.checkpoint_bytes
        );
        results.points.push(point);
        let json = serde_json::to_vec_pretty(&results)?;
        std::fs::write(&args.results, json)
            .with_context(|| format!("cannot write {}", args.results.display()))
    };
    for backend in &args.systems.backends {
        let mut holdfast = HoldfastCluster::start(&work, backend, WORKERS)?;
        rescale::holdfast(&mut holdfast, &input, args.rounds, &work, &mut report)?;
    }
    if args.flink_rounds > 0 {
        let mut flink = FlinkCluster::start(&work, &args.systems.flink_version, WORKERS, FLINK_SETTINGS)?;
        let measured = rescale::flink(&mut flink, &input, args.flink_rounds, &mut report);
        measured.with_context(|| format!("Flink's logs are in {}", work.display()))?;
    }
    println!("{}", table::markdown(&results.points));
    Ok(())
}
