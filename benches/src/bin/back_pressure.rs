//! How long checkpoints and a planned stop take under steady back pressure: jobs of several shapes write to a PostgreSQL table
//! that takes 1,800 rows a second. They run side by side, first on one worker, then on two.
//!
//! `cargo run --release -p benches --bin back-pressure -- [--seconds 20] [--interval-ms 1000] [--output json]`

use anyhow::{Result, ensure};
use benches::output::{Machine, ResultFormat};
use clap::Parser;
use holdfast_drill::stats::Samples;
use nix::sys::signal::Signal;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::back_pressure::{PARALLELISM, SHAPES, Shape, stop_timed_out};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::job::JobId;
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

/// Checkpoints under back pressure, of the binary in `HOLDFAST_BIN`.
#[derive(Debug, Parser)]
struct Args {
    /// How long the jobs are watched, on one worker and on two.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The checkpoint interval.
    #[arg(long, default_value_t = 1000)]
    interval_ms: u32,
    /// Rows a second that each table takes.
    #[arg(long, default_value_t = 1800)]
    rate: u32,
    /// Only these shapes.
    #[arg(long, value_delimiter = ',')]
    shapes: Vec<String>,
    /// Only with this number of workers.
    #[arg(long, value_delimiter = ',', default_value = "1,2")]
    workers: Vec<u32>,
    /// Form of the results.
    #[arg(long, value_enum, default_value_t)]
    output: ResultFormat,
}

#[derive(Debug, Serialize)]
struct Run {
    shape: &'static str,
    workers: usize,
    /// The durations of the completed checkpoints, in their order.
    checkpoints_ms: Vec<u32>,
    /// The age of the one that was under way at the end.
    unfinished_ms: u32,
    /// By how many rows a second the table has grown. That of the shape `deletions` stays empty.
    rows_per_second: f64,
}

/// SIGTERM of one of two workers, until its process has ended.
#[derive(Debug, Serialize)]
struct Stop {
    seconds: f64,
    timed_out: bool,
}

#[derive(Debug, Serialize)]
struct Report {
    benchmark: &'static str,
    machine: Machine,
    interval_ms: u32,
    runs: Vec<Run>,
    stop: Option<Stop>,
}

/// A job that is being watched.
struct Watched {
    shape: &'static Shape,
    id: JobId,
    /// Durations by checkpoint.
    completed_ms: BTreeMap<u64, u32>,
    unfinished_ms: u32,
}

impl Watched {
    fn look(&mut self, cluster: &Cluster) -> Result<()> {
        let view = cluster.checkpoints_json(&self.id)?;
        self.unfinished_ms = 0;
        for line in view["history"].as_array().into_iter().flatten() {
            let number = |name: &str| line[name].as_u64().unwrap_or(0);
            if line["status"] == "COMPLETED" {
                self.completed_ms
                    .insert(number("id"), number("end_to_end_duration").try_into()?);
            } else if line["status"] == "IN_PROGRESS" {
                let now_ms = u64::try_from(chrono::Utc::now().timestamp_millis())?;
                self.unfinished_ms = now_ms.saturating_sub(number("trigger_timestamp")).try_into()?;
            }
        }
        Ok(())
    }

    fn table_rows(&self, server: &Server) -> Result<(f64, Instant)> {
        let rows = server.sql(&format!("SELECT COUNT(*) FROM {}", self.shape.name))?;
        Ok((rows.parse()?, Instant::now()))
    }
}

fn measure(args: &Args, workers: u32, report: &mut Report) -> Result<()> {
    let is_wanted =
        |shape: &&Shape| args.shapes.is_empty() || args.shapes.iter().any(|name| name == shape.name);
    let shapes: Vec<_> = SHAPES.iter().filter(is_wanted).collect();
    ensure!(!shapes.is_empty(), "no shape has such a name");
    let options = Options {
        coordinators: 1,
        workers,
        slots: PARALLELISM * u32::try_from(shapes.len())?,
        ..Options::default()
    }
    .set(
        "execution.checkpointing.interval",
        &format!("{} ms", args.interval_ms),
    );
    let cluster = Cluster::start("back-pressure", options)?;
    let server = Server::start(Product::Postgres)?;
    let mut jobs = Vec::new();
    for shape in shapes {
        jobs.push(Watched {
            shape,
            id: cluster.submit_running(&shape.prepare(&server, args.rate)?)?,
            completed_ms: BTreeMap::new(),
            unfinished_ms: 0,
        });
    }
    let before = jobs
        .iter()
        .map(|job| job.table_rows(&server))
        .collect::<Result<Vec<_>>>()?;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(args.seconds) {
        sleep(Duration::from_secs(1));
        jobs.iter_mut().try_for_each(|job| job.look(&cluster))?;
    }
    for (job, (rows_before, since)) in jobs.iter().zip(before) {
        let (rows, until) = job.table_rows(&server)?;
        let state = cluster.job(&job.id)?;
        ensure!(
            state.restarts == 0,
            "{} has restarted: {}",
            job.shape.name,
            cluster.exceptions(&job.id)?
        );
        report.runs.push(Run {
            shape: job.shape.name,
            workers: state.by_worker().len(),
            checkpoints_ms: job.completed_ms.values().copied().collect(),
            unfinished_ms: job.unfinished_ms,
            rows_per_second: (rows - rows_before) / (until - since).as_secs_f64(),
        });
    }
    if workers > 1 {
        let worker = busy_worker(&cluster, &jobs[0].id)?;
        let asked = Instant::now();
        cluster.signal(&worker, Signal::SIGTERM)?;
        wait::until_true("the worker to end", LATER, || Ok(!worker.alive()))?;
        report.stop = Some(Stop {
            seconds: asked.elapsed().as_secs_f64(),
            timed_out: stop_timed_out(&cluster)?,
        });
    }
    Ok(())
}

fn text(report: &Report) -> String {
    let mut text = format!(
        "Checkpoint durations in intervals of {} ms; '>' marks one that had not ended.\n\
         shape         workers  completed    first   median  longest later  table rows/s",
        report.interval_ms
    );
    let intervals = |millis: f64| format!("{:.1}", millis / f64::from(report.interval_ms));
    for run in &report.runs {
        let unfinished = format!(">{}", intervals(run.unfinished_ms.into()));
        let first = run
            .checkpoints_ms
            .first()
            .map(|millis| intervals((*millis).into()));
        let all: Samples = run.checkpoints_ms.iter().copied().map(f64::from).collect();
        let longest = run
            .checkpoints_ms
            .iter()
            .skip(1)
            .max()
            .filter(|millis| **millis >= run.unfinished_ms);
        let _ = write!(
            text,
            "\n{:<13} {:>7} {:>10} {:>8} {:>8} {:>14} {:>13.0}",
            run.shape,
            run.workers,
            run.checkpoints_ms.len(),
            first.as_ref().unwrap_or(&unfinished),
            first.as_ref().map_or("-".to_owned(), |_| intervals(all.p50())),
            match (&first, longest) {
                (None, _) => "-".to_owned(),
                (_, None) => unfinished.clone(),
                (_, Some(millis)) => intervals((*millis).into()),
            },
            run.rows_per_second,
        );
    }
    if let Some(stop) = &report.stop {
        let outcome = if stop.timed_out {
            "timed out"
        } else {
            "all jobs moved"
        };
        let _ = write!(
            text,
            "\nSIGTERM of a worker: {outcome} after {:.1} s",
            stop.seconds
        );
    }
    text
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut report = Report {
        benchmark: "back-pressure",
        machine: Machine::this(),
        interval_ms: args.interval_ms,
        runs: Vec::new(),
        stop: None,
    };
    for workers in &args.workers {
        measure(&args, *workers, &mut report)?;
    }
    args.output.print(&report, text)
}
