//! A running cluster of the last release is upgraded process by process, rolled back, and upgraded for good. A cluster of the
//! first release is stopped and opened by this build. Every row of a generator, of windows, of a watched directory and of jobs
//! that start in between is there once.

mod keys;
mod mixed;
mod servers;

use anyhow::{Context, Result, ensure};
use holdfast_common::features::{FEATURE_LEVEL, LEVEL_MIN};
use holdfast_common::markers::STATE_DIVERGED;
use nix::sys::signal::Signal;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::output::{Watcher, visible_lines};
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::scenario::Running;
use test_kit::script::csv_table;
use test_kit::wait::{self, LATER, SOON};
use test_kit::{binary, oracle};

const FIRST_RELEASE: &str = "01c8cf5";
/// The release whose feature level is [`LEVEL_MIN`].
const LAST_RELEASE: &str = "2c6ca23";
/// New files in each step, and as many of the first ones grow: enough that two rules of sharing them would differ.
const FILES_PER_STEP: u64 = 6;
const ROWS_PER_WRITE: u64 = 5;

/// The binary that `tests/released/binary` has provided.
fn released(commit: &str) -> Result<PathBuf> {
    let dir = std::env::var_os("RELEASED_DIR").context("set RELEASED_DIR, or run `.ci/run released`")?;
    Ok(Path::new(&dir).join(format!("holdfast-{commit}/holdfast")))
}

/// A small cluster of a release, whose processes a test may replace one by one.
fn cluster_of(commit: &str, coordinators: u32, workers: u32) -> Result<Options> {
    Ok(Options {
        program: Some(released(commit)?),
        ..Options::sized(coordinators, workers).no_restart()
    })
}

/// The output of a command of `program`, which must succeed.
fn output_of(program: &Path, cluster: &Cluster, args: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command
        .args(args)
        .current_dir(cluster.home())
        .env_remove("HOLDFAST_REST");
    binary::output_of(command, LATER)
}

/// The jobs that live through the upgrade, and their input.
struct Load {
    generated: Running,
    watched: JobId,
    copies: Watcher,
    input: PathBuf,
    steps: u64,
    rows: u64,
}

/// Copies a directory with three subtasks, so that the two workers that are left of three both take part.
fn copy_sql(input: &Path, options: &str, output: &Path) -> String {
    format!(
        "SET 'parallelism.default' = '3';
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'{options});
{}INSERT INTO copies SELECT n FROM files;\n",
        input.display(),
        csv_table("copies", "n BIGINT", output)
    )
}

impl Load {
    fn start(cluster: &Cluster) -> Result<Self> {
        let input = cluster.home().join("in");
        std::fs::create_dir(&input)?;
        let watching = copy_sql(
            &input,
            ", 'source.monitor-interval' = '100 ms'",
            &cluster.out("watched"),
        );
        Ok(Self {
            generated: Running::start_endless(cluster)?,
            watched: cluster.submit_running(&watching)?,
            copies: Watcher::start(&cluster.out("watched"), str::to_owned),
            input,
            steps: 0,
            rows: 0,
        })
    }

    /// Gives every job new rows, and waits until they are visible.
    fn step(&mut self, cluster: &Cluster) -> Result<()> {
        self.steps += 1;
        let new = self.steps * FILES_PER_STEP..(self.steps + 1) * FILES_PER_STEP;
        for file in (0..FILES_PER_STEP).chain(new) {
            let rows: String = (self.rows..self.rows + ROWS_PER_WRITE)
                .map(|n| format!("{n}\n"))
                .collect();
            let path = self.input.join(format!("{file}.csv"));
            std::fs::File::options()
                .create(true)
                .append(true)
                .open(path)?
                .write_all(rows.as_bytes())?;
            self.rows += ROWS_PER_WRITE;
        }
        let output = cluster.out(&format!("once-{}", self.steps));
        let once = cluster.submit(&copy_sql(&self.input, "", &output))?;
        cluster.wait_state(&once, "FINISHED", LATER)?;
        oracle::check_numbers(&visible_lines(&output)?, self.rows).context("a job that has just begun")?;
        wait::until_true("the rows of the watched directory", SOON, || {
            oracle::check_numbers(&visible_lines(&cluster.out("watched"))?, self.rows).map(|()| true)
        })?;
        self.generated.raw.wait_growth(SOON).map(drop)
    }

    fn attempts(&self, cluster: &Cluster) -> Result<[String; 2]> {
        Ok([
            cluster.job(&self.generated.id)?.attempt,
            cluster.job(&self.watched)?.attempt,
        ])
    }

    fn finish(self, cluster: &Cluster) -> Result<()> {
        self.generated.cancel(cluster)?;
        cluster.wait_checkpoints(&self.watched, 2)?;
        cluster.cancel(&self.watched)?;
        cluster.wait_state(&self.watched, "CANCELED", SOON)?;
        self.copies.finish()?;
        oracle::check_numbers(&visible_lines(&cluster.out("watched"))?, self.rows)
    }
}

/// Stops a process in order, and starts it again as `program`.
fn restart(cluster: &mut Cluster, process: &Process, program: &Path) -> Result<()> {
    let line = cluster.command_line(process)?;
    cluster.signal(process, Signal::SIGTERM)?;
    wait::until_true(format!("the end of {}", process.name()), LATER, || {
        Ok(!process.alive())
    })?;
    cluster.start_as(program, &line)
}

/// Each coordinator leads right after its restart, so that each build leads the other.
fn roll_coordinators(cluster: &mut Cluster, load: &mut Load, program: &Path) -> Result<()> {
    for coordinator in cluster.coordinators()? {
        restart(cluster, &coordinator, program)?;
        cluster.wait_healthy()?;
        crate::members::hand_over(cluster, coordinator.number()?)?;
        load.step(cluster)?;
        check_states_agree(cluster)?;
    }
    Ok(())
}

fn roll_workers(cluster: &mut Cluster, load: &mut Load, program: &Path) -> Result<()> {
    for worker in cluster.workers()? {
        restart(cluster, &worker, program)?;
        cluster.wait_healthy()?;
        load.step(cluster)?;
    }
    check_states_agree(cluster)
}

/// Both builds must compute the same state from the same log.
fn check_states_agree(cluster: &Cluster) -> Result<()> {
    for coordinator in cluster.coordinators()? {
        let log = std::fs::read_to_string(coordinator.log.as_ref().context("it has no log")?)?;
        let differ = log.lines().find(|line| line.contains(STATE_DIVERGED));
        ensure!(differ.is_none(), "{}: {differ:?}", coordinator.name());
    }
    Ok(())
}

fn level(cluster: &Cluster) -> Result<u32> {
    let level = cluster.leader_view()?["feature_level"].as_u64();
    Ok(level.context("no feature level")?.try_into()?)
}

fn expect_level(cluster: &Cluster, expected: u32) -> Result<()> {
    let found = level(cluster)?;
    ensure!(found == expected, "the feature level is {found}, not {expected}");
    Ok(())
}

/// The leader raises an older cluster without a command.
fn wait_floor(cluster: &Cluster) -> Result<()> {
    wait::until_true("the leader to raise the feature level", LATER, || {
        expect_level(cluster, LEVEL_MIN).map(|()| true)
    })
}

/// A job with a bad line must block instead of restarting for ever, which the first release's log could not record.
fn expect_bad_line_blocks(cluster: &Cluster) -> Result<()> {
    let input = cluster.home().join("bad.csv");
    std::fs::write(&input, "x\n")?;
    let sql = copy_sql(&input, "", &cluster.out("bad")).replace("'3'", "'1'");
    let job = cluster.submit(&sql)?;
    wait::until_true("a job with a bad line to block", LATER, || {
        Ok(cluster.rest().get(&format!("/v1/jobs/{}", job.0), SOON)?["standstill"].is_object())
    })?;
    cluster.cancel(&job)?;
    cluster.wait_state(&job, "CANCELED", SOON).map(drop)
}

fn there_and_back(cluster: &mut Cluster, load: &mut Load, old: &Path) -> Result<()> {
    let (new, enable) = (&binary::holdfast()?, ["features", "enable"]);
    load.step(cluster)?;
    for output in ["table", "json"] {
        let unfinished = cluster.cli(&["features", "enable", "--output", output])?;
        unfinished
            .expect_code(1)?
            .expect_text("the upgrade is unfinished")?;
    }
    let attempts = load.attempts(cluster)?;
    roll_coordinators(cluster, load, new)?;
    ensure!(
        load.attempts(cluster)? == attempts,
        "the upgrade of the coordinators has restarted a job"
    );
    cluster
        .cli(&enable)?
        .expect_code(1)?
        .expect_text("runs an older version")?;
    roll_workers(cluster, load, new)?;
    expect_level(cluster, LEVEL_MIN)?;
    expect_bad_line_blocks(cluster)?;

    // Back and forth in the other order: the old build leads new workers, and reads the log and the checkpoints that the new
    // one has written.
    roll_coordinators(cluster, load, old)?;
    roll_workers(cluster, load, old)?;
    roll_workers(cluster, load, new)?;
    roll_coordinators(cluster, load, new)?;
    let timeline = cluster.rest().get("/v1/timeline", SOON)?;
    ensure!(
        timeline["replicated"] == true && timeline["events"][0].is_object(),
        "{timeline}"
    );
    expect_level(cluster, LEVEL_MIN)?;
    cluster.cli(&enable)?.expect_code(0)?;
    for address in cluster.rest().addresses() {
        wait::until_true("every coordinator has the leader's events", SOON, || {
            let own = cluster
                .rest()
                .call_at(&address, &Call::get("/v1/timeline?stale=true"), SOON)?;
            Ok(own.ok()?.json()?["events"][0].is_object())
        })?;
    }
    expect_level(cluster, FEATURE_LEVEL)?;

    // The jobs leave the old worker, and go on at the new level from what they stored at the old one.
    let busy = cluster.wait_running(&load.watched)?.by_worker();
    let view = cluster.leader_view()?;
    let listed = view["workers"].as_array().into_iter().flatten();
    let mut listed =
        listed.filter(|worker| busy.contains_key(worker["resource_id"].as_str().unwrap_or_default()));
    let pid = listed.next().and_then(|worker| worker["pid"].as_i64());
    let worker = cluster
        .workers()?
        .into_iter()
        .find(|worker| Some(i64::from(worker.pid)) == pid);
    let worker = worker.context("no worker copies files")?;
    restart(cluster, &worker, old)?;
    let code = cluster.wait_end_by_hand(&worker.place(), SOON)?;
    ensure!(code == Some(3), "an old worker ended with {code:?}");
    load.step(cluster)
}

#[test]
#[ignore = "needs a released binary"]
fn a_stopped_cluster_of_the_first_release_opens_directly() -> Result<()> {
    let options = Options {
        slots: 4,
        program: Some(released(FIRST_RELEASE)?),
        ..Options::default()
    };
    with_cluster("upgrade-stopped", options, |cluster| {
        let mut load = Load::start(cluster)?;
        load.step(cluster)?;
        cluster.down()?;
        cluster.use_own_build();
        cluster.up()?;
        wait_floor(cluster)?;
        load.step(cluster)?;
        expect_bad_line_blocks(cluster)?;
        expect_level(cluster, LEVEL_MIN)?;
        cluster.cli(&["features", "enable"])?.expect_code(0)?;
        expect_level(cluster, FEATURE_LEVEL)?;
        // The next attempts of the jobs are at the new level.
        cluster.down()?;
        cluster.up()?;
        expect_level(cluster, FEATURE_LEVEL)?;
        load.step(cluster)?;
        load.finish(cluster)
    });
    Ok(())
}

#[test]
#[ignore = "needs a released binary"]
fn a_released_cluster_is_upgraded_process_by_process_and_back() -> Result<()> {
    let old = released(LAST_RELEASE)?;
    let options = Options {
        slots: 4,
        program: Some(old.clone()),
        ..Options::default().no_restart()
    };
    with_cluster("upgrade", options, |cluster| {
        cluster.kill_up_alone();
        let mut load = Load::start(cluster)?;
        there_and_back(cluster, &mut load, &old)?;
        load.finish(cluster)
    });
    Ok(())
}
