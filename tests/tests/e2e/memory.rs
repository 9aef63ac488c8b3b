//! A job whose state outgrows a worker's memory limit stands still, and neither the worker nor its other jobs notice.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER, SOON};

const LIMIT: &str = "taskmanager.memory.limit";

const NEIGHBOUR: &str = "SET 'parallelism.default' = '1'; SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE t (k INT) WITH ('connector' = 'datagen', 'rows-per-second' = '200', 'fields.k.min' = '0', 'fields.k.max' = '99');
    CREATE TABLE o (k INT, n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO o SELECT k, COUNT(*) FROM t GROUP BY k";

/// Keeps 240 MB of rows, and emits each of them.
fn growing_join(rows_per_second: u32) -> String {
    format!(
        "SET 'parallelism.default' = '1'; SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE a (k BIGINT, s STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '{rows_per_second}',
             'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '240000', 'fields.s.length' = '1');
         CREATE TABLE b (k BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE o (s STRING, k BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT a.s, b.k FROM (SELECT k, REPEAT(s, 1000) AS s FROM a) a LEFT JOIN b ON a.k = b.k"
    )
}

fn details(cluster: &Cluster, job: &JobId) -> Result<Value> {
    cluster.rest().get(&format!("/v1/jobs/{}", job.0), SOON)
}

fn standstill_error(cluster: &Cluster, job: &JobId, words: &str) -> Result<String> {
    wait::until(format!("a standstill that says '{words}'"), LATER, || {
        let error = details(cluster, job)?["standstill"]["error"]
            .as_str()
            .map(str::to_owned);
        Ok(error.filter(|error| error.contains(words)))
    })
}

fn one_worker(limit: &str) -> Options {
    Options::sized(1, 1).set(LIMIT, limit).no_restart()
}

/// Starts a worker like `other` with another name and limit.
fn add_worker(cluster: &mut Cluster, other: &Process, name: &str, limit: &str) -> Result<()> {
    let mut command = cluster.command_line(other)?;
    command.place = name.to_owned();
    let tmp_dir = cluster.home().join(name);
    for setting in [
        format!("taskmanager.resource-id={name}"),
        format!("io.tmp.dirs={}", tmp_dir.display()),
        format!("{LIMIT}={limit}"),
    ] {
        command.args.extend(["-D".to_owned(), setting]);
    }
    cluster.start_by_hand(&command)
}

fn join_state_bytes(cluster: &Cluster, job: &JobId) -> Result<u64> {
    let job = details(cluster, job)?;
    let vertices = job["vertices"].as_array().into_iter().flatten();
    let operators = vertices.flat_map(|vertex| vertex["chain"].as_array().into_iter().flatten());
    Ok(operators
        .filter_map(|operator| operator["state-memory-bytes"].as_u64())
        .sum())
}

#[test]
fn a_growing_join_is_stopped_beside_a_healthy_job_and_goes_on_with_more_room() {
    with_cluster("memory", one_worker("256 mb"), |cluster| {
        let worker = cluster.workers()?.remove(0);
        let neighbour = cluster.submit_running(NEIGHBOUR)?;
        let before = cluster.wait_running(&neighbour)?;
        let join = cluster.submit(&growing_join(60_000))?;

        let error = standstill_error(cluster, &join, "out of memory: operator 'Join")?;
        for named in [
            "(script line 6)",
            "MiB of state",
            "of 256.0 MiB",
            "table.exec.state.ttl",
        ] {
            ensure!(error.contains(named), "{error}");
        }
        let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
        ensure!(problems.contains("job-out-of-memory"), "{problems}");
        let said = cluster.cli(&["job", &join.0])?.stdout;
        ensure!(said.contains("blocked because of insufficient memory"), "{said}");
        wait::until_true("the memory is freed", LATER, || {
            Ok(!cluster
                .rest()
                .get("/v1/problems", SOON)?
                .to_string()
                .contains("worker-memory-short"))
        })?;
        // Longer than the pause after a stop.
        cluster.wait_checkpoints(&neighbour, 10)?;
        ensure!(cluster.job(&join)?.restarts == 0, "the join was tried again");

        add_worker(cluster, &worker, "large", "2 gb")?;
        wait::until_true("all rows in the join's state", LATER, || {
            Ok(join_state_bytes(cluster, &join)? > 240_000_000)
        })?;
        ensure!(
            details(cluster, &join)?["restored-checkpoint"].is_u64(),
            "it began anew"
        );
        let said = cluster.cli(&["job", &join.0])?.stdout;
        ensure!(
            said.contains("STATE IN MEMORY") && said.contains(" MiB"),
            "{said}"
        );
        let metrics = cluster.rest().call(&Call::get("/metrics"), SOON)?.text();
        ensure!(
            metrics.contains("holdfast_operator_stateMemoryBytes{"),
            "{metrics}"
        );

        // Only the small worker is left, which cannot restore that.
        cluster.wait_checkpoints(&join, 2)?;
        let view = cluster.view()?;
        let mut workers = view["workers"].as_array().into_iter().flatten();
        let large = workers.find(|worker| worker["resource_id"] == "large");
        let pid = large
            .and_then(|large| large["pid"].as_i64())
            .context("no worker 'large'")?;
        test_kit::process::send(i32::try_from(pid)?, nix::sys::signal::Signal::SIGKILL)?;
        let error = standstill_error(cluster, &join, "for its restored state")?;
        ensure!(error.contains("(script line 6)"), "{error}");
        let exceptions = cluster.exceptions(&join)?.to_string();
        ensure!(
            exceptions.contains("its last reported memory was"),
            "{exceptions}"
        );

        cluster.wait_checkpoints(&neighbour, 2)?;
        let after = cluster.job(&neighbour)?;
        ensure!(
            after.restarts == 0 && after.attempt == before.attempt,
            "{after:?}"
        );
        ensure!(worker.alive(), "the worker has died");
        Ok(())
    });
}

#[test]
fn a_worker_above_its_limit_warns_and_stops_no_job_with_little_state() {
    with_cluster("memory-warning", one_worker("8 mb"), |cluster| {
        let job = cluster.submit_running(NEIGHBOUR)?;
        cluster.wait_checkpoints(&job, 3)?;
        let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
        ensure!(problems.contains("worker-memory-short"), "{problems}");
        let said = cluster.cli(&["job", &job.0])?.stdout;
        ensure!(
            said.contains("warning: worker 'worker-1' is low on memory"),
            "{said}"
        );
        let logs = cluster.worker_logs()?.into_iter().map(std::fs::read_to_string);
        ensure!(logs.collect::<Result<String, _>>()?.contains("memory is low"));
        ensure!(cluster.job(&job)?.restarts == 0);
        Ok(())
    });
}
