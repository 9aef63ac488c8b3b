//! The same faults on Holdfast and on Flink with ZooKeeper. One system runs at a time.

mod flink;

use crate::rounds::{Bench, HOLDFAST, output_of, positive};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::Command;

const UNAVAILABLE: &str = "Control plane unavailable, ms";
const OUTPUT_GAP: &str = "Output gap, ms";
const CAUGHT_UP: &str = "Caught up, ms";
const RESTARTED: &str = "Tasks restarted per failure";
/// Rows per second of the job.
const LOAD: usize = 1000;

/// A case's name in `holdfast drill`, and its title.
type Case = (&'static str, &'static str);

const CASES: [Case; 9] = [
    ("leader", "Leader killed"),
    ("worker", "Worker killed"),
    ("worker-silent", "Worker hangs"),
    ("leader-graceful", "Leader stopped"),
    ("pause-leader", "Leader paused"),
    ("partition-leader", "Leader cut off"),
    ("follower", "Follower killed"),
    ("blip", "Blip"),
    ("storage-outage", "Storage outage"),
];

#[derive(Clone, Copy, clap::ValueEnum)]
enum FailingSystem {
    Holdfast,
    HoldfastFast,
    HoldfastTls,
    FlinkTuned,
    Flink,
}

#[derive(clap::Args)]
pub struct Args {
    /// The faults; Flink has leader, worker, worker-silent and blip
    #[arg(long, value_delimiter = ',', default_value = "leader,worker,worker-silent")]
    #[arg(value_parser = CASES.map(|(name, _)| name))]
    cases: Vec<String>,
    /// The systems
    #[arg(long, value_delimiter = ',', default_value = "holdfast,flink-tuned,flink")]
    systems: Vec<FailingSystem>,
    /// Failures of each case on Flink, where one takes up to a minute [default: --rounds]
    #[arg(long, value_parser = positive())]
    flink_rounds: Option<usize>,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let mut cases = CASES.to_vec();
    cases.retain(|(name, _)| args.cases.iter().any(|wanted| wanted == name));
    let rounds = args.flink_rounds.unwrap_or(bench.rounds);
    let fast = ["--set", "high-availability.raft.profile=fast"];
    args.systems.iter().try_for_each(|system| match system {
        FailingSystem::Holdfast => drill(bench, &cases, HOLDFAST, &[]),
        FailingSystem::HoldfastFast => drill(bench, &cases, "Holdfast, Raft profile fast", &fast),
        FailingSystem::HoldfastTls => drill(bench, &cases, "Holdfast with TLS", &["--secure"]),
        FailingSystem::FlinkTuned => {
            flink::measure(bench, &cases, rounds, "Flink, timeouts of 3 s", flink::TUNED)
        }
        FailingSystem::Flink => flink::measure(bench, &cases, rounds, "Flink, default timeouts", ""),
    })
}

/// Holdfast's side: `holdfast drill` as users run it.
fn drill(bench: &mut Bench, cases: &[Case], system: &str, flags: &[&str]) -> Result<()> {
    for (name, title) in cases {
        let mut command = Command::new(test_kit::binary::holdfast()?);
        command
            .args(["drill", name, "--output", "json", "--scratch"])
            .arg(bench.directory("drill")?)
            .args(["--runs", &bench.rounds.to_string(), "--load", &LOAD.to_string()])
            .args(flags)
            .env_remove("HOLDFAST_REST");
        let mut result: Value = serde_json::from_str(&output_of(&mut command)?)?;
        let is_exactly_once = result["rows_lost"] == 0 && result["rows_doubled"] == 0;
        ensure!(is_exactly_once, "rows are lost or duplicated: {result}");
        let mut readings = Vec::new();
        for (measure, key) in [
            (UNAVAILABLE, "write_gap_ms"),
            (OUTPUT_GAP, "output_gap_ms"),
            (CAUGHT_UP, "caught_up_ms"),
        ] {
            let samples: Vec<f64> = serde_json::from_value(result[key]["samples"].take()).context(key)?;
            readings.extend(samples.into_iter().map(|sample| (measure, sample)));
        }
        let restarted = result["tasks_restarted"].as_f64().context("tasks_restarted")?;
        readings.push((RESTARTED, restarted / bench.rounds as f64));
        bench.add(title, system, readings)?;
    }
    Ok(())
}
