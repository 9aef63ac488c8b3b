//! Rolling upgrades in which the new coordinators meet something older than the last release: its predecessor's processes, or
//! an attempt and a plan that the last release has inherited.

use super::{
    LAST_RELEASE, Load, check_states_agree, cluster_of, level, output_of, released, restart, wait_floor,
};
use crate::members::hand_over;
use anyhow::{Context, Result, ensure};
use holdfast_common::features::LEVEL_MIN;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use test_kit::binary;
use test_kit::cluster::{Cluster, with_cluster};
use test_kit::output::visible_lines;
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::script::csv_table;
use test_kit::wait::{self, LATER, SOON};

/// The release before the last one, which cannot run beside this build.
const SKIPPING_RELEASE: &str = "2bc2c7e";
/// The last release that read a `TIME(0)` with its milliseconds.
const UNCUT_TIME_RELEASE: &str = "2a39e18";
/// The last release whose casts ignored the length of a `VARBINARY(n)`.
const UNCUT_BYTES_RELEASE: &str = "c9aec77";
/// How long the level must stay. A leader that does not wait raises it with its first entry.
const OBSERVATION: Duration = Duration::from_secs(5);

/// The feature level as one coordinator has applied it.
fn level_at(cluster: &Cluster, address: &str) -> Result<u64> {
    let view = cluster
        .rest()
        .call_at(address, &Call::get("/v1/cluster?stale=true"), SOON)?;
    view.ok()?.json()?["feature_level"]
        .as_u64()
        .context("no feature level")
}

#[test]
#[ignore = "needs a released binary"]
fn a_mistaken_rolling_upgrade_does_not_lock_out_the_old_majority() -> Result<()> {
    let new = binary::holdfast()?;
    with_cluster(
        "upgrade-mistaken",
        cluster_of(SKIPPING_RELEASE, 3, 1)?.slots(12),
        |cluster| {
            cluster.kill_up_alone();
            let mut load = Load::start(cluster)?;
            load.step(cluster)?;
            let old_level = level(cluster)?;
            ensure!(old_level < LEVEL_MIN);
            let [first, second, third] = <[Process; 3]>::try_from(cluster.coordinators()?)
                .ok()
                .context("three coordinators")?;
            let worker = cluster.workers()?.pop().context("no worker")?;
            let worker_line = cluster.command_line(&worker)?;

            restart(cluster, &first, &new)?;
            cluster.wait_coordinators_agree()?;
            // The new coordinator may decline to lead, or hand the leadership back.
            cluster.cli(&["members", "transfer", &first.id()])?;
            let end = Instant::now() + OBSERVATION;
            while Instant::now() < end {
                for address in cluster.rest().addresses() {
                    let found = level_at(cluster, &address)?;
                    ensure!(
                        found == u64::from(old_level),
                        "{address} has feature level {found}"
                    );
                }
                std::thread::sleep(wait::POLL);
            }
            hand_over(cluster, second.number()?)?;
            load.step(cluster)?;

            for coordinator in [second, third] {
                ensure!(coordinator.alive(), "{} has ended", coordinator.name());
                restart(cluster, &coordinator, &new)?;
                cluster.wait_coordinators_agree()?;
            }
            wait_floor(cluster)?;
            wait::until_true("the cluster to refuse the old worker", LATER, || {
                Ok(!worker.alive())
            })?;
            cluster.start_as(&new, &worker_line)?;
            cluster.wait_healthy()?;
            load.step(cluster)?;
            check_states_agree(cluster)?;
            load.finish(cluster)
        },
    );
    Ok(())
}

/// Kills every process, and starts it again as `program`.
fn replace_all(cluster: &mut Cluster, program: &Path) -> Result<()> {
    let processes = cluster.file()?.processes;
    let lines = processes.iter().map(|process| cluster.command_line(process));
    let lines = lines.collect::<Result<Vec<_>>>()?;
    cluster.kill_all()?;
    for line in &lines {
        cluster.start_as(program, line)?;
    }
    cluster.wait_healthy()
}

/// A monitored directory of numbers with a time, and the lines that the job must have written for them.
#[derive(Default)]
struct Times {
    expected: Vec<String>,
}

impl Times {
    /// Each line has the number of rows so far, which the job knows only from its state.
    fn sql(cluster: &Cluster) -> String {
        format!(
            "SET 'parallelism.default' = '1';
             SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE times (n BIGINT, t TIME(0), proc AS PROCTIME())
               WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '100 ms');
             {} INSERT INTO counted SELECT n, t = TIME '12:00:00', COUNT(*) OVER (ORDER BY proc) FROM times;",
            cluster.home().join("in").display(),
            csv_table("counted", "n BIGINT, is_cut BOOLEAN, so_far BIGINT", &cluster.out("counted"))
        )
    }

    fn add(&mut self, cluster: &Cluster, numbers: Range<u64>, is_cut: bool) -> Result<()> {
        let input = cluster.home().join("in");
        std::fs::create_dir_all(&input)?;
        let rows: String = numbers.clone().map(|n| format!("{n},12:00:00.125\n")).collect();
        std::fs::write(input.join(format!("{}.csv", numbers.start)), rows)?;
        self.expected
            .extend(numbers.map(|n| format!("{n},{is_cut},{}", n + 1)));
        self.expected.sort();
        Ok(())
    }

    fn written(cluster: &Cluster) -> Result<Vec<String>> {
        let mut lines = visible_lines(&cluster.out("counted"))?;
        lines.sort();
        Ok(lines)
    }

    fn wait(&self, cluster: &Cluster) -> Result<()> {
        wait::until_true("the job's rows", LATER, || {
            let written = Self::written(cluster)?;
            ensure!(written == self.expected, "it has written {written:?}");
            Ok(true)
        })
    }
}

#[test]
#[ignore = "needs a released binary"]
fn a_job_with_corrected_expressions_waits_for_the_first_new_worker() -> Result<()> {
    let (last, new) = (released(LAST_RELEASE)?, binary::holdfast()?);
    with_cluster(
        "upgrade-corrected",
        cluster_of(UNCUT_TIME_RELEASE, 1, 2)?,
        |cluster| {
            let mut times = Times::default();
            times.add(cluster, 0..10, false)?;
            let job = cluster.submit_running(&Times::sql(cluster))?;
            times.wait(cluster)?;

            // The last release keeps the plan. Its attempt begins before the features are enabled, and runs on.
            replace_all(cluster, &last)?;
            times.add(cluster, 10..20, false)?;
            times.wait(cluster)?;
            output_of(
                &last,
                cluster,
                &["features", "enable", "--dir", &cluster.dir().to_string_lossy()],
            )?;
            wait_floor(cluster)?;

            // The new leader restarts that attempt with today's expressions, which the old workers refuse.
            let coordinator = cluster.leader()?;
            restart(cluster, &coordinator, &new)?;
            cluster.wait_healthy()?;
            wait::until_true("a worker to refuse the plan", LATER, || {
                Ok(cluster
                    .exceptions(&job)?
                    .to_string()
                    .contains("plans the script differently"))
            })?;
            let before = times.expected.clone();
            times.add(cluster, 20..30, true)?;
            std::thread::sleep(OBSERVATION);
            ensure!(
                Times::written(cluster)? == before,
                "an old worker has run the job"
            );

            let worker = cluster.workers()?.pop().context("no worker")?;
            restart(cluster, &worker, &new)?;
            times.wait(cluster)?;
            cluster.wait_checkpoints(&job, 2)?;
            times.wait(cluster)
        },
    );
    Ok(())
}

#[test]
#[ignore = "needs a released binary"]
fn a_rollback_refuses_state_whose_retractions_the_last_release_would_miss() -> Result<()> {
    let (last, new) = (released(LAST_RELEASE)?, binary::holdfast()?);
    let options = cluster_of(UNCUT_BYTES_RELEASE, 1, 1)?;
    with_cluster("upgrade-corrected-keys", options, |cluster| {
        // No random word comes twice, so no retraction blocks the job.
        let sql = "SET 'parallelism.default' = '1';
             SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE words (word STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '20');
             CREATE TABLE sizes (n BIGINT, prefixes BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO sizes SELECT MAX(n), COUNT(*)
             FROM (SELECT word, COUNT(*) AS n FROM words GROUP BY word) GROUP BY CAST(ENCODE(word, 'UTF-8') AS VARBINARY(1));";
        let job = cluster.submit_running(sql)?;
        cluster.wait_checkpoints(&job, 1)?;
        replace_all(cluster, &new)?;
        cluster.wait_state(&job, "RUNNING", LATER)?;
        cluster.wait_checkpoints(&job, 2)?;
        // An update gives the operators today's uids, so only its history shows the correction.
        std::fs::write(cluster.home().join("sizes.sql"), sql.replace("200 ms", "250 ms"))?;
        let updated = cluster.cli(&["update", &job.0, "sizes.sql"])?;
        updated.expect_code(0)?.expect_text("before its correction")?;
        cluster.wait_checkpoints(&job, 2)?;
        let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
        ensure!(problems.contains("blocks at the first retraction"), "{problems}");
        replace_all(cluster, &last)?;
        wait::until_true("the last release to refuse the checkpoint", LATER, || {
            Ok(cluster
                .exceptions(&job)?
                .to_string()
                .contains("use the one that took it"))
        })?;
        replace_all(cluster, &new)?;
        cluster.wait_state(&job, "RUNNING", LATER)?;
        cluster.wait_checkpoints(&job, 2).map(drop)
    });
    Ok(())
}
