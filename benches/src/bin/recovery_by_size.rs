//! Recovery from a killed worker over the size of state, on Holdfast and on Flink in one run, and its section of
//! docs/internals/failover.md. `HOLDFAST_BIN` names another binary to measure.
//!
//! `cargo run --release -p benches --bin recovery-by-size -- [--sizes-mb 1,10] [--backends hashmap,rocksdb]`

use anyhow::{Context, Result};
use benches::failover::by_size::clusters::{FlinkCluster, HoldfastCluster};
use benches::failover::by_size::input::Input;
use benches::failover::by_size::{self, SizeResults};
use benches::failover::{Results, page};
use benches::output::Machine;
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
    /// Holdfast's state backends; each gets a line.
    #[arg(long, value_delimiter = ',', default_value = "hashmap")]
    backends: Vec<String>,
    /// Workers that are killed at each size.
    #[arg(long, default_value_t = 3)]
    kills: usize,
    /// The same for Flink.
    #[arg(long, default_value_t = 3)]
    flink_kills: usize,
    /// The Flink to fetch, if it is not in `--work`.
    #[arg(long, default_value = "2.3.0")]
    flink_version: String,
    /// Where Flink, the input and both systems' files lie.
    #[arg(long, default_value = "target/peers")]
    work: PathBuf,
    /// Where the results, the page and its plots are written. The rest of the page comes from its failover.json.
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let path = args.docs.join("data/failover.json");
    let others = Results::read(&path)?.with_context(|| format!("there is no {}", path.display()))?;
    std::fs::create_dir_all(&args.work)?;
    let work = args.work.canonicalize()?;
    let input = Input::write(&work, &args.sizes_mb)?;
    let mut curves = Vec::new();
    for backend in &args.backends {
        let mut holdfast = HoldfastCluster::start(&work, backend, WORKERS)?;
        curves.push(by_size::measure(&mut holdfast, &input, args.kills)?);
    }
    let mut flink = FlinkCluster::start(&work, &args.flink_version, WORKERS, "")?;
    let curve = by_size::measure(&mut flink, &input, args.flink_kills);
    curves.push(curve.with_context(|| format!("Flink's logs are in {}", work.display()))?);
    let results = SizeResults {
        machine: Machine::this(),
        measured: chrono::Local::now().format("%Y-%m-%d").to_string(),
        curves,
    };
    std::fs::write(
        args.docs.join(by_size::RESULTS),
        serde_json::to_vec_pretty(&results)?,
    )?;
    page::write(&others, &args.docs)
}
