//! Holdfast and Flink in turns on one broker: rows per CPU-second from Kafka to Kafka, and the time from a record to its
//! committed result. docs/internals/benchmarks.md has the method.
//!
//! `cargo run --release -p benches --bin kafka-beside-flink -- --broker HOST:PORT --kafka-libs DIR [--alone]`

use anyhow::{Context, Result, ensure};
use benches::kafka::report::Report;
use benches::kafka::{PROJECTION, QUERIES, Query};
use benches::output::{Machine, ResultFormat};
use benches::systems::program::{Program, peer};
use benches::systems::{Flink, Holdfast, Setup, System};
use clap::{Parser, value_parser};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use test_kit::process::cpu_time;

/// Rounds that are measured however long they take.
const ROUNDS_MIN: usize = 3;

/// Kafka to Kafka, beside Flink.
#[derive(Debug, Parser)]
struct Args {
    /// The broker, as host:port. The benchmark makes topics of its own there, of several gigabytes, and deletes them.
    #[arg(long)]
    broker: String,
    /// The folder with Kafka's jars.
    #[arg(long)]
    kafka_libs: PathBuf,
    /// Holdfast alone, for a profiler.
    #[arg(long)]
    alone: bool,
    /// Only this query.
    #[arg(long, value_parser = QUERIES.map(|query| query.name))]
    only: Option<String>,
    /// Rows of a turn.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u64).range(1000..))]
    rows: u64,
    /// Rounds of each query that do not count.
    #[arg(long, default_value_t = 3)]
    warm_up: usize,
    /// Rounds of each query that count.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// No further round of a query starts after this many seconds, once three have counted.
    #[arg(long, default_value_t = 140)]
    query_seconds: u64,
    /// Rounds for latency that count; a short one comes before them.
    #[arg(long, default_value_t = 3)]
    latency_rounds: usize,
    /// Length of a turn for latency.
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u64).range(1..=120))]
    latency_seconds: u64,
    /// Rows a second for latency; by default half of what the slower system reached.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Interval of checkpoints.
    #[arg(long, default_value_t = 1000)]
    checkpoint_ms: u64,
    /// The Flink to fetch, unless FLINK_JARS names a folder with its jars.
    #[arg(long, default_value = "2.3.0")]
    flink_version: String,
    /// Flink takes this port and the next.
    #[arg(long, default_value_t = 24581)]
    flink_port: u16,
    /// Where Flink is installed, and where checkpoints and logs go.
    #[arg(long, default_value = "target/peers/kafka")]
    work: PathBuf,
    /// Form of the results.
    #[arg(long, value_enum, default_value_t)]
    output: ResultFormat,
}

#[derive(Deserialize)]
struct Latency {
    p50_ms: f64,
    p99_ms: f64,
    producer_lag_ms: f64,
}

struct Bench<'a> {
    args: &'a Args,
    systems: Vec<Box<dyn System>>,
    load: Program,
    report: Report,
}

impl Bench<'_> {
    fn topics(&self, query: &Query, system: usize) -> String {
        format!(
            "bench{}-{}-{}",
            std::process::id(),
            query.name,
            self.systems[system].name()
        )
    }

    /// The systems in a round's order; they take turns at going first.
    fn turns(&self, round: usize) -> impl Iterator<Item = usize> + use<> {
        let count = self.systems.len();
        (0..count).map(move |turn| (round + turn) % count)
    }

    /// One job on each system serves all rounds: Flink generates classes for each job, which the JIT has to compile again.
    fn measure(&mut self, query: &Query) -> Result<()> {
        for system in self.turns(0) {
            let topics = self.topics(query, system);
            self.load.ask::<()>(&format!("create {topics}"))?;
            self.systems[system].submit(&query.script(&self.args.broker, &topics))?;
        }
        let end = Instant::now() + Duration::from_secs(self.args.query_seconds);
        for round in 0..self.args.warm_up + self.args.rounds {
            if round >= self.args.warm_up + ROUNDS_MIN && Instant::now() > end {
                break;
            }
            for system in self.turns(round) {
                self.backlog(query, system, round >= self.args.warm_up)?;
            }
        }
        if query.name == PROJECTION && self.args.latency_rounds > 0 {
            self.latency(query)?;
        }
        for system in self.turns(0) {
            self.systems[system].cancel()?;
            self.load
                .ask::<()>(&format!("delete {}", self.topics(query, system)))?;
        }
        Ok(())
    }

    fn backlog(&mut self, query: &Query, system: usize, counts: bool) -> Result<()> {
        let (topics, rows, name) = (self.topics(query, system), self.args.rows, query.name);
        self.load.ask::<()>(&format!("fill {topics} {rows} {name}"))?;
        let pid = self.systems[system].worker_pid();
        let before = cpu_time(pid)?;
        let wall: f64 = self.load.ask(&format!("release {topics}"))?;
        let cpu = cpu_time(pid)?.saturating_sub(before).as_secs_f64();
        ensure!(cpu > 0.0, "{rows} rows take no measurable CPU time: raise --rows");
        let kind = if counts { "" } else { " (warm-up)" };
        eprintln!("{topics}: {cpu:.2} CPU-seconds in {wall:.2} s{kind}");
        if counts {
            self.report
                .add(format!("{name}, rows per CPU-second"), system, rows as f64 / cpu);
            self.report.add(wall_rate(query), system, rows as f64 / wall);
        }
        Ok(())
    }

    fn latency(&mut self, query: &Query) -> Result<()> {
        let half = self
            .report
            .least(&wall_rate(query))
            .map(|rate| (rate / 2.0).ceil() as u64);
        let rate = self
            .args
            .rate
            .or(half)
            .context("without --rounds, latency needs --rate")?;
        // The backlogs' dirty pages would hold up the checkpoints' syncs of whichever system goes first.
        nix::unistd::sync();
        for round in 0..=self.args.latency_rounds {
            let seconds = self.args.latency_seconds.div_ceil(if round == 0 { 3 } else { 1 });
            for system in self.turns(round) {
                let topics = self.topics(query, system);
                let Latency {
                    p50_ms,
                    p99_ms,
                    producer_lag_ms,
                } = self.load.ask(&format!("pace {topics} {rate} {seconds}"))?;
                eprintln!(
                    "{topics}: p50 {p50_ms} ms, p99 {p99_ms} ms; the producer lagged by up to {producer_lag_ms} ms"
                );
                if round > 0 {
                    self.report
                        .add(format!("latency at {rate} rows/s, p50 in ms"), system, p50_ms);
                    self.report
                        .add(format!("latency at {rate} rows/s, p99 in ms"), system, p99_ms);
                }
            }
        }
        Ok(())
    }
}

fn wall_rate(query: &Query) -> String {
    format!("{}, rows per second", query.name)
}

fn main() -> Result<()> {
    let args = Args::parse();
    std::fs::create_dir_all(&args.work).with_context(|| args.work.display().to_string())?;
    let work = args.work.canonicalize()?;
    let mut java = Command::new("java");
    java.args(["-Xms512m", "-Xmx512m", "-XX:+UseSerialGC", "-cp"])
        .arg(args.kafka_libs.join("*"));
    let load = Program::start(
        java.arg(peer("KafkaLoad.java")).arg(&args.broker),
        work.join("load.log"),
    )?;
    let setup = Setup {
        work: &work,
        checkpoint_ms: args.checkpoint_ms,
        managed_mb: 256,
    };
    let mut systems: Vec<Box<dyn System>> = vec![Box::new(Holdfast::start(&setup, None)?)];
    if !args.alone {
        systems.push(Box::new(Flink::start(
            &setup,
            "setup-kafka",
            &args.flink_version,
            args.flink_port,
        )?));
    }
    for system in &systems {
        eprintln!(
            "{} runs its tasks in process {}",
            system.name(),
            system.worker_pid()
        );
    }
    let report = Report {
        machine: Machine::this(),
        systems: systems.iter().map(|system| system.name().to_owned()).collect(),
        checkpoint_ms: args.checkpoint_ms,
        rows: args.rows,
        measures: BTreeMap::new(),
    };
    let mut bench = Bench {
        args: &args,
        systems,
        load,
        report,
    };
    for query in QUERIES
        .iter()
        .filter(|query| args.only.as_ref().is_none_or(|only| only == query.name))
    {
        bench.measure(query)?;
    }
    args.output.print(&bench.report, Report::table)
}
