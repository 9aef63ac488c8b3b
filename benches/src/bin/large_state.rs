//! Checkpoints and recovery of a `GROUP BY` with large state. `HOLDFAST_BIN` names another binary to measure.
//!
//! `cargo run --release -p benches --bin large-state -- [--keys N] [--backend rocksdb] [--rounds N] [--runs N]`

use anyhow::Result;
use benches::large_state::Workload;
use benches::large_state::checkpoints::{self, CheckpointCosts};
use benches::large_state::recovery::{self, Recovery};
use benches::output::{Form, Machine, spread};
use clap::Parser;
use serde::Serialize;
use std::fmt::Write;

/// Checkpoints and recovery with large state.
#[derive(Debug, Parser)]
struct Args {
    /// Groups, of about 100 bytes each.
    #[arg(long, default_value_t = 10_000_000)]
    keys: u64,
    /// The state backend.
    #[arg(long, default_value = "hashmap")]
    backend: String,
    /// How often a hundredth of the keys changes; 0 leaves checkpoints out.
    #[arg(long, default_value_t = 20)]
    rounds: u64,
    /// How often a worker is killed, and one is stopped; 0 leaves recovery out.
    #[arg(long, default_value_t = 3)]
    runs: u64,
    /// Form of the results.
    #[arg(long, value_enum, default_value_t)]
    output: Form,
}

#[derive(Debug, Serialize)]
struct Report {
    benchmark: &'static str,
    machine: Machine,
    keys: u64,
    checkpoints: Option<CheckpointCosts>,
    recoveries: Vec<Recovery>,
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

fn text(report: &Report) -> String {
    let mut text = format!("{} keys", report.keys);
    if let Some(costs) = &report.checkpoints {
        let _ = write!(
            text,
            "\ncheckpoint: {:.0} MB, {:.0} MB after the changes\nresident memory: {:.0} MB at rest, {:.0} MB at the peak\n\
             without changes: {:.3} CPU-s\n1 % of the keys changed: {:.2} CPU-s, {:.1} times the change written",
            megabytes(costs.state_bytes),
            megabytes(costs.final_state_bytes),
            megabytes(costs.resident_bytes),
            megabytes(costs.peak_bytes),
            costs.idle_cpu_seconds,
            costs.changed_cpu_seconds,
            costs.written_per_changed_byte,
        );
    }
    for signal in ["SIGKILL", "SIGTERM"]
        .into_iter()
        .filter(|_| !report.recoveries.is_empty())
    {
        let runs = report.recoveries.iter().filter(move |run| run.signal == signal);
        let _ = write!(
            text,
            "\n{signal}: checkpoint {} MB, output silent {} ms, the survivor read {} MB",
            spread(runs.clone().map(|run| megabytes(run.state_bytes)), 0),
            spread(runs.clone().map(|run| run.silent_ms), 0),
            spread(runs.map(|run| megabytes(run.survivor_read_bytes)), 2),
        );
    }
    text
}

fn main() -> Result<()> {
    let args = Args::parse();
    let workload = Workload {
        keys: args.keys,
        backend: args.backend,
    };
    let report = Report {
        benchmark: "large-state",
        machine: Machine::this(),
        keys: args.keys,
        checkpoints: (args.rounds > 0)
            .then(|| checkpoints::measure(&workload, args.rounds))
            .transpose()?,
        recoveries: match args.runs {
            0 => Vec::new(),
            runs => recovery::measure(&workload, runs)?,
        },
    };
    args.output.print(&report, text)
}
