//! Three coordinators beside three real ZooKeepers: same load generator, same disk, rounds in turn.
//!
//! `cargo run --release -p benches --bin beside-zookeeper -- [--quick] [--binary PATH] [--output json]`

use anyhow::{Context, Result};
use benches::load::VALUE_BYTES;
use benches::output::{Machine, ResultFormat, today};
use benches::zookeeper::ensemble::{CoordinatorEnsemble, Ensemble, RealZooKeepers};
use benches::zookeeper::leader_kill;
use benches::zookeeper::load::{self, Access, LoadTarget};
use benches::zookeeper::report::{self, ComparedMeasure, EnsembleResults};
use clap::Parser;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
use test_kit::zookeeper::four_letter_word;
use tokio::runtime::Runtime;

/// The loads of a round, each with its share of the round's time.
const LOADS: [(Access, LoadTarget, f64); 6] = [
    (Access::Write, LoadTarget::All, 0.35),
    (Access::Read, LoadTarget::All, 0.25),
    (Access::Write, LoadTarget::Leader, 0.15),
    (Access::Write, LoadTarget::Follower, 0.15),
    (Access::Read, LoadTarget::Leader, 0.05),
    (Access::Read, LoadTarget::Follower, 0.05),
];

/// Throughput, latency, memory and failover of ZooKeeper's protocol, Holdfast beside ZooKeeper.
#[derive(Debug, Parser)]
struct Args {
    /// One short round and one kill, with too little warm-up for a fair comparison.
    #[arg(long)]
    quick: bool,
    /// Rounds; the order of the two systems changes from round to round.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of one system's loads in a round.
    #[arg(long, default_value_t = 9.0)]
    seconds: f64,
    /// Seconds of the same loads before the first round, in which the JVMs compile their code.
    #[arg(long, default_value_t = 25.0)]
    warm_up_seconds: f64,
    /// Kills of each system's leader, after the last round.
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// Holdfast's binary; by default the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The flags of ZooKeeper's JVMs. The default is the heap that ZooKeeper's start script sets.
    #[arg(long, default_value = "-Xmx1000m", allow_hyphen_values = true)]
    jvm_flags: String,
    /// Directory for both systems' data; choose the disk with it. Default: the system's temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Form of the results.
    #[arg(long, value_enum, default_value_t)]
    output: ResultFormat,
}

#[derive(Debug, Serialize)]
struct Report {
    benchmark: &'static str,
    date: String,
    machine: Machine,
    nodes: usize,
    value_bytes: usize,
    seconds: f64,
    warm_up_seconds: f64,
    jvm_flags: String,
    comparisons: Vec<ComparedMeasure>,
    holdfast: SystemReport,
    zookeeper: SystemReport,
}

#[derive(Debug, Serialize)]
struct SystemReport {
    version: String,
    #[serde(flatten)]
    results: EnsembleResults,
}

/// A running system, and what was measured of it.
struct System {
    name: &'static str,
    ensemble: Box<dyn Ensemble>,
    results: EnsembleResults,
}

impl System {
    fn new(name: &'static str, ensemble: impl Ensemble + 'static) -> Self {
        Self {
            name,
            ensemble: Box::new(ensemble),
            results: EnsembleResults::default(),
        }
    }

    fn warm_up(&mut self, runtime: &Runtime, seconds: f64) -> Result<()> {
        load::create_nodes(runtime, &*self.ensemble)?;
        self.round(runtime, seconds)?;
        self.results = EnsembleResults::default();
        Ok(())
    }

    fn round(&mut self, runtime: &Runtime, seconds: f64) -> Result<()> {
        for (access, target, share) in LOADS {
            let time = Duration::try_from_secs_f64(seconds * share)?;
            let result = load::measure(runtime, &*self.ensemble, access, target, time)?;
            eprintln!("  {}: {result:.3?}", self.name);
            self.results.loads.push(result);
        }
        self.results.resident_mb.push(self.ensemble.resident_mb()?);
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<()> {
        let writers = leader_kill::measure(&mut *self.ensemble)?;
        eprintln!("  {}: {writers:.1?}", self.name);
        self.results.kills.push(writers);
        Ok(())
    }

    /// Stops the servers. The version is the first line of the four-letter word `srvr`.
    fn finish(self) -> Result<SystemReport> {
        let answer = four_letter_word(&self.ensemble.addresses()?[self.ensemble.leader()?], "srvr")?;
        Ok(SystemReport {
            version: answer.lines().next().unwrap_or_default().to_owned(),
            results: self.results,
        })
    }
}

/// Runs a step `times` times for both systems, and alternates which one goes first.
fn in_turns(
    what: &str,
    times: usize,
    systems: &mut [System; 2],
    step: impl Fn(&mut System) -> Result<()>,
) -> Result<()> {
    for turn in 0..times {
        eprintln!("{what} {} of {times}", turn + 1);
        for index in [turn % 2, 1 - turn % 2] {
            let system = &mut systems[index];
            step(system).with_context(|| format!("{what} of {}", system.name))?;
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    if args.quick {
        args.rounds = 1;
        args.kills = args.kills.min(1);
        args.seconds = args.seconds.min(4.0);
        args.warm_up_seconds = args.warm_up_seconds.min(2.0);
    }
    // A second thread would add a wake-up to every latency.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let dir = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let mut systems = [
        System::new(
            "Holdfast",
            CoordinatorEnsemble::start(&dir, args.binary.as_deref())?,
        ),
        System::new("ZooKeeper", RealZooKeepers::start(&dir, &args.jvm_flags)?),
    ];
    in_turns("warm-up", 1, &mut systems, |system| {
        system.warm_up(&runtime, args.warm_up_seconds)
    })?;
    in_turns("round", args.rounds, &mut systems, |system| {
        system.round(&runtime, args.seconds)
    })?;
    // Last, because a restarted JVM is cold.
    in_turns("kill", args.kills, &mut systems, System::kill_leader)?;
    let [holdfast, zookeeper] = systems;
    let report = Report {
        benchmark: "beside-zookeeper",
        date: today(),
        machine: Machine::this(),
        nodes: load::NODES,
        value_bytes: VALUE_BYTES,
        seconds: args.seconds,
        warm_up_seconds: args.warm_up_seconds,
        jvm_flags: args.jvm_flags,
        comparisons: report::compare(&holdfast.results, &zookeeper.results),
        holdfast: holdfast.finish()?,
        zookeeper: zookeeper.finish()?,
    };
    args.output.print(&report, text)
}

fn text(report: &Report) -> String {
    format!(
        "{} nodes of {} bytes, {} x {}\n\n{}\nHoldfast: {} ({})\nZooKeeper: {} ({})",
        report.nodes,
        report.value_bytes,
        report.machine.cpus,
        report.machine.model,
        report::table(&report.comparisons),
        report.holdfast.results.losses(),
        report.holdfast.version,
        report.zookeeper.results.losses(),
        report.zookeeper.version
    )
}
