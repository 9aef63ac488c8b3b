//! Behind a slow database few rows are in flight, so that checkpoints complete and a worker's jobs move when it is stopped.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use test_kit::back_pressure::{SHAPES, Shape};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::job::JobId;
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

const ROWS_PER_SECOND: u32 = 1800;
/// What the database writes in three checkpoint intervals. Channels that are bounded by bytes alone hold fifty times as many.
const ROWS_IN_FLIGHT_MAX: u64 = 3 * ROWS_PER_SECOND as u64;

/// Waits until the job has completed checkpoints, and the table lacks few of the rows that its source has read.
fn wait_for_short_queues(cluster: &Cluster, server: &Server, shape: &Shape, id: &JobId) -> Result<()> {
    wait::until(format!("few rows in flight in {}", shape.name), LATER, || {
        let completed = cluster.checkpoints(id)?.completed;
        ensure!(completed >= 4, "{completed} checkpoints");
        let written: u64 = server
            .sql(&format!("SELECT COUNT(*) FROM {}", shape.name))?
            .parse()?;
        let job = cluster.job(id)?;
        let sources = job
            .subtasks
            .iter()
            .filter(|((vertex, _), _)| vertex.contains("numbers"));
        let read = shape.fan_out * sources.map(|(_, subtask)| subtask.written).sum::<u64>();
        ensure!(
            read > ROWS_IN_FLIGHT_MAX && read <= written + ROWS_IN_FLIGHT_MAX,
            "{read} rows follow from the input, {written} are written"
        );
        Ok(Some(()))
    })
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_back_pressure_keeps_few_rows_in_flight() -> Result<()> {
    let names = ["group_by", "no_shuffle", "two_shuffles", "unnest", "mini_batch"];
    let options = Options::sized(1, 2).slots(names.len() as u32);
    let mut cluster = Cluster::start("jdbc-back-pressure", options)?;
    let server = Server::shared(Product::Postgres)?;
    let mut jobs = Vec::new();
    for shape in SHAPES.iter().filter(|shape| names.contains(&shape.name)) {
        jobs.push((
            shape,
            cluster.submit_running(&shape.prepare(&server, ROWS_PER_SECOND)?)?,
        ));
    }
    for (shape, id) in &jobs {
        ensure!(
            cluster.job(id)?.by_worker().len() == 2,
            "{} has no remote channel",
            shape.name
        );
        wait_for_short_queues(&cluster, &server, shape, id)?;
    }

    let worker = busy_worker(&cluster, &jobs[0].1)?;
    cluster.signal(&worker, Signal::SIGTERM)?;
    cluster.wait_restarted(&worker)?;
    ensure!(
        !test_kit::back_pressure::stop_timed_out(&cluster)?,
        "the jobs have not moved"
    );
    cluster.down()
}
