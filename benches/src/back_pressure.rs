//! Checkpoints and a planned stop under steady back pressure: jobs of several shapes write to slow PostgreSQL tables.

use crate::rounds::{Bench, HOLDFAST};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::time::Instant;
use test_kit::back_pressure::{PARALLELISM, SHAPES, stop_timed_out};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

#[derive(clap::Args)]
pub struct Args {
    /// Rows a second that each table accepts
    #[arg(long, default_value_t = 1800, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    (0..bench.rounds).try_for_each(|_| measure_round(bench, args))
}

/// All jobs run at the same time, in a new cluster.
fn measure_round(bench: &mut Bench, args: &Args) -> Result<()> {
    let options = Options {
        coordinators: 1,
        workers: 2,
        slots: PARALLELISM * u32::try_from(SHAPES.len())?,
        ..Options::default()
    };
    let cluster = Cluster::start_in(&bench.directory("holdfast")?, "bench", options)?;
    let server = Server::start(Product::Postgres)?;
    let mut jobs = Vec::new();
    for shape in SHAPES {
        let job = cluster.submit(&shape.prepare(&server, args.rate)?)?;
        let submitted = Instant::now();
        wait::until_true("the first checkpoint", LATER, || {
            Ok(cluster.checkpoints(&job)?.completed > 0)
        })?;
        let readings = vec![("First checkpoint, s", submitted.elapsed().as_secs_f64())];
        bench.add(shape.name, HOLDFAST, readings)?;
        jobs.push(job);
    }
    for (shape, job) in SHAPES.iter().zip(&jobs) {
        cluster.wait_checkpoints(job, 1)?;
        ensure!(cluster.job(job)?.restarts == 0, "{}", cluster.exceptions(job)?);
        let latest = &cluster.checkpoints_json(job)?["latest"]["completed"];
        let duration_ms = latest["end_to_end_duration"].as_f64().context("no duration")?;
        let readings = vec![("Checkpoint duration, ms", duration_ms)];
        bench.add(shape.name, HOLDFAST, readings)?;
    }
    let worker = busy_worker(&cluster, &jobs[0])?;
    let asked = Instant::now();
    cluster.signal(&worker, Signal::SIGTERM)?;
    wait::until_true("the worker to end", LATER, || Ok(!worker.alive()))?;
    let readings = vec![
        ("Stop of a worker, s", asked.elapsed().as_secs_f64()),
        ("Stops that timed out", f64::from(stop_timed_out(&cluster)?)),
    ];
    bench.add("All jobs", HOLDFAST, readings)
}
