//! Checkpoints and recovery of queries with large state, as Markdown tables. `HOLDFAST_BIN` names another binary to measure.
//!
//! `cargo run --release -p benches --bin large-state -- [--query group-by,join] [--keys N] [--baseline BINARY]`

use anyhow::{Context, Result};
use benches::large_state::query::Query;
use benches::large_state::s3::{STANDBY, SlowS3};
use benches::large_state::table::{self, Column};
use benches::large_state::{Workload, checkpoints, recovery};
use benches::output::{Machine, ResultFormat};
use clap::Parser;
use serde::Serialize;
use std::path::PathBuf;

/// Checkpoints and recovery with large state.
#[derive(Debug, Parser)]
struct Args {
    /// What keeps the state; each query gets a table.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "group-by")]
    query: Vec<Query>,
    /// Keys of the state; the table has its size.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(100..))]
    keys: u64,
    /// Keys of the small state whose recovery is measured beside it; 0 leaves that out [default: a hundredth]
    #[arg(long)]
    small_keys: Option<u64>,
    /// Another binary that is measured beside it, with the default settings, one round and one failure of each kind.
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// The state backend.
    #[arg(long, default_value = "hashmap")]
    backend: String,
    /// A setting of the cluster and its job; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Snapshot storage: `file:///PATH` or `s3://BUCKET/PREFIX` [default: in the cluster's directory]
    #[arg(long, value_name = "URL")]
    storage: Option<String>,
    /// Snapshot storage is this MinIO server, started on the loopback behind a proxy that adds 20 ms.
    #[arg(long, value_name = "MINIO", conflicts_with = "storage")]
    s3: Option<PathBuf>,
    /// The idle worker is the standby of both slots, and has a recent checkpoint before each failure.
    #[arg(long)]
    standby: bool,
    /// How often a hundredth of the keys changes; 0 leaves checkpoints out.
    #[arg(long, default_value_t = 8)]
    rounds: u64,
    /// How often a worker is killed, and one is stopped; 0 leaves recovery out.
    #[arg(long, default_value_t = 3)]
    runs: u64,
    /// Form of the results.
    #[arg(long, value_enum, default_value_t)]
    output: ResultFormat,
}

fn setting(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, Serialize)]
struct Report {
    benchmark: &'static str,
    machine: Machine,
    query: Query,
    backend: String,
    columns: Vec<Column>,
}

fn text(report: &Report) -> String {
    format!(
        "{:?} on {}\n\n{}\n",
        report.query,
        report.backend,
        table::markdown(&report.columns)
    )
}

fn measure(name: String, workload: &Workload, rounds: u64, runs: u64) -> Result<Column> {
    eprintln!("{:?}: {name}", workload.query);
    Ok(Column {
        name,
        keys: workload.keys,
        checkpoints: (rounds > 0)
            .then(|| checkpoints::measure(workload, rounds))
            .transpose()?,
        recoveries: (runs > 0)
            .then(|| recovery::measure(workload, runs))
            .transpose()?,
    })
}

/// The workload itself, then what it is compared with.
fn compare(args: &Args, workload: &Workload) -> Result<Vec<Column>> {
    let mut columns = vec![measure(
        format!("{} keys", workload.keys),
        workload,
        args.rounds,
        args.runs,
    )?];
    let keys = args.small_keys.unwrap_or(workload.keys / 100);
    if keys > 0 && args.runs > 0 {
        let small = Workload {
            keys,
            ..workload.clone()
        };
        columns.push(measure(format!("{keys} keys"), &small, 0, args.runs)?);
    }
    if let Some(program) = &args.baseline {
        // An older binary refuses keys that it does not know. Those of the storage it needs.
        let mut baseline = workload.clone();
        baseline.settings.retain(|(key, _)| key.starts_with("s3."));
        baseline.program = Some(
            program
                .canonicalize()
                .with_context(|| program.display().to_string())?,
        );
        let name = program
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        columns.push(measure(name, &baseline, args.rounds.min(1), args.runs.min(1))?);
    }
    Ok(columns)
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    let s3 = args.s3.as_deref().map(SlowS3::start).transpose()?;
    if let Some(s3) = &s3 {
        args.storage = Some(s3.url());
        args.set.extend(s3.settings());
    }
    if args.standby {
        args.set.push((STANDBY.to_owned(), "true".to_owned()));
    }
    for query in &args.query {
        let workload = Workload {
            query: *query,
            keys: args.keys,
            backend: args.backend.clone(),
            settings: args.set.clone(),
            storage: args.storage.clone(),
            program: None,
        };
        let report = Report {
            benchmark: "large-state",
            machine: Machine::this(),
            query: *query,
            backend: args.backend.clone(),
            columns: compare(&args, &workload)?,
        };
        args.output.print(&report, text)?;
    }
    Ok(())
}
