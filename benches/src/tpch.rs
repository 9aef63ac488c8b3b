//! The CPU time of TPC-H's queries as batch jobs, beside DuckDB over the same Parquet files. `tests/tpc/run.py` compares their
//! rows.

use crate::nexmark::rates::geometric_mean;
use crate::rounds::{Bench, HOLDFAST, Readings, output_of};
use crate::system::{Contender, Setup, System};
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

const DUCKDB: &str = "DuckDB";
const CPU: &str = "CPU time, ms";
/// Without the coordinator, which plans and schedules. The profile `release` does not optimise the planner.
const WORKER_CPU: &str = "CPU time of the worker, ms";
const QUERIES: u32 = 22;

#[derive(clap::Args)]
pub struct Args {
    /// A Python interpreter with the packages of tests/tpc/requirements.txt
    #[arg(long, value_name = "PYTHON")]
    duckdb: PathBuf,
    /// Only the queries with these numbers
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(QUERIES)))]
    only: Vec<u32>,
    /// The scale factor of the data
    #[arg(long, default_value_t = 0.3)]
    scale: f64,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let version = output_of(peer(&args.duckdb).arg("version"))?;
    bench.run.add_peer(DUCKDB, &version);
    let dir = bench.directory("tpch")?;
    let scale = args.scale.to_string();
    output_of(peer(&args.duckdb).arg("export").arg(&dir).arg(scale))?;
    let mut holdfast = System::start(bench, Contender::Holdfast, &Setup::for_throughput(3600, 256))?;
    let mut cases = Vec::new();
    for number in (1..=QUERIES).filter(|number| args.only.is_empty() || args.only.contains(number)) {
        let case = format!("Q{number}");
        let script = std::fs::read_to_string(dir.join(format!("h{number}.sql")))?;
        bench.in_turns(&case, &[HOLDFAST, DUCKDB], |at| {
            holdfast.wait_idle()?;
            if at == 0 {
                return on_holdfast(&mut holdfast, &script);
            }
            let seconds = output_of(peer(&args.duckdb).arg("time").arg(&dir).arg(number.to_string()))?;
            let millis = 1e3 * seconds.parse::<f64>()?;
            Ok(vec![(CPU, millis), (WORKER_CPU, millis)])
        })?;
        cases.push(case);
    }
    for (system, measure) in [HOLDFAST, DUCKDB]
        .into_iter()
        .flat_map(|system| [(system, CPU), (system, WORKER_CPU)])
    {
        for round in 0..bench.rounds {
            let samples = cases.iter().map(|case| bench.run.samples(case, system, measure));
            if let Some(mean) = geometric_mean(samples.map(|samples| samples.get(round).copied())) {
                bench.run.add("Geometric mean", system, measure, mean);
            }
        }
    }
    Ok(())
}

fn peer(python: &Path) -> Command {
    let mut command = Command::new(python);
    command
        .arg("-B")
        .arg(test_kit::binary::workspace().join("tests/tpc/peer.py"));
    command
}

fn on_holdfast(holdfast: &mut System, script: &str) -> Result<Readings> {
    let (cluster, worker) = (holdfast.cluster_cpu_seconds()?, holdfast.cpu_seconds()?);
    let job = holdfast.submit(script)?;
    job.wait_until(|job| job["state"] == "FINISHED")?;
    let worker = holdfast.cpu_seconds()? - worker;
    let cluster = holdfast.cluster_cpu_seconds()? - cluster;
    Ok(vec![(CPU, 1e3 * cluster), (WORKER_CPU, 1e3 * worker)])
}
