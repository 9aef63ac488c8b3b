//! Recovery from a killed worker over the size of state, on Holdfast and on Flink in one run, and its section of
//! docs/internals/failover.md. `HOLDFAST_BIN` names another binary to measure.
//!
//! `cargo run --release -p benches --bin recovery-by-size -- [--sizes-mb 1,10] [--backends hashmap,rocksdb]`

use anyhow::{Context, Result};
use benches::failover::by_size::args::SizeArgs;
use benches::failover::by_size::clusters::{FlinkCluster, HoldfastCluster};
use benches::failover::by_size::input::Input;
use benches::failover::by_size::{self, SizeResults};
use benches::failover::{Results, page};
use benches::output::{Machine, today};
use clap::Parser;
use std::path::PathBuf;

/// Two run the job, and the third takes over.
const WORKERS: usize = 3;

/// Recovery over the size of state, side by side.
#[derive(Debug, Parser)]
struct Args {
    /// The sizes through which each system's job grows. The disk needs five times the largest.
    #[arg(long, value_delimiter = ',', default_value = "1,10,100,1000,4000")]
    sizes_mb: Vec<u64>,
    /// Workers that are killed at each size.
    #[arg(long, default_value_t = 3)]
    kills: usize,
    /// The same for Flink.
    #[arg(long, default_value_t = 3)]
    flink_kills: usize,
    #[command(flatten)]
    systems: SizeArgs,
    /// Where the results, the page and its plots are written. The rest of the page comes from its failover.json.
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let path = args.docs.join("data/failover.json");
    let others = Results::read(&path)?.with_context(|| format!("there is no {}", path.display()))?;
    let work = args.systems.work_directory()?;
    let input = Input::write(&work, &args.sizes_mb)?;
    let mut curves = Vec::new();
    for backend in &args.systems.backends {
        let mut holdfast = HoldfastCluster::start(&work, backend, WORKERS)?;
        curves.push(by_size::measure(&mut holdfast, &input, args.kills)?);
    }
    let mut flink = FlinkCluster::start(&work, &args.systems.flink_version, WORKERS, "")?;
    let curve = by_size::measure(&mut flink, &input, args.flink_kills);
    curves.push(curve.with_context(|| format!("Flink's logs are in {}", work.display()))?);
    let results = SizeResults {
        machine: Machine::this(),
        measured: today(),
        curves,
    };
    std::fs::write(
        args.docs.join(by_size::RESULTS),
        serde_json::to_vec_pretty(&results)?,
    )?;
    page::write(&others, &args.docs)
}
