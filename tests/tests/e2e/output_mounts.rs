//! Output directories that are unmounted or emptied under a job. A link to `/dev/shm` stands for the mount.

use anyhow::{Context as _, Result, ensure};
use std::ops::Range;
use std::path::Path;
use std::time::Instant;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::oracle;
use test_kit::output::visible_lines;
use test_kit::script::csv_table;
use test_kit::wait::{self, LATER, SOON};

/// Makes `mount` in the cluster's home lead to `target`.
fn mount(cluster: &Cluster, target: &Path) -> Result<()> {
    let link = cluster.home().join("mount.new");
    std::os::unix::fs::symlink(target, &link)?;
    Ok(std::fs::rename(link, cluster.home().join("mount"))?)
}

fn copy(cluster: &Cluster, copies: &Path, rejected: &Path) -> Result<JobId> {
    std::fs::create_dir(cluster.home().join("in"))?;
    cluster.submit_running(&script(cluster, copies, rejected))
}

/// Copies numbers, and writes other lines to a dead-letter table.
fn script(cluster: &Cluster, copies: &Path, rejected: &Path) -> String {
    let input = cluster.home().join("in");
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
{}{}CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
  'source.monitor-interval' = '100 ms', 'dead-letter.table' = 'rejected');
INSERT INTO copies SELECT n FROM files;\n",
        csv_table("rejected", "record_value STRING, origin STRING", rejected),
        csv_table("copies", "n BIGINT", copies),
        input.display(),
    )
}

fn feed(cluster: &Cluster, numbers: Range<u64>) -> Result<()> {
    let hidden = cluster.home().join("in/.new");
    let name = format!("{}.csv", numbers.start);
    std::fs::write(&hidden, numbers.map(|n| format!("{n}\n")).collect::<String>())?;
    Ok(std::fs::rename(&hidden, hidden.with_file_name(name))?)
}

fn wait_rows(output: &Path, rows: u64) -> Result<()> {
    wait::until_true("each row once", LATER, || {
        oracle::check_numbers(&visible_lines(output)?, rows).map(|()| true)
    })
}

fn wait_for_mount_problem(cluster: &Cluster, bare: &Path) -> Result<()> {
    wait::until_true("a problem that names the mount", LATER, || {
        let problems = cluster.rest().get("/v1/problems", SOON)?;
        Ok(problems.to_string().contains("is not mounted on this worker"))
    })?;
    ensure!(
        bare.read_dir()?.next().is_none(),
        "the worker has written below the mount point"
    );
    Ok(())
}

fn kill_worker(cluster: &Cluster) -> Result<()> {
    let worker = cluster.workers()?.remove(0);
    cluster.kill_9(&worker)?;
    cluster.wait_restarted(&worker).map(drop)
}

#[test]
fn a_job_waits_for_the_mount_of_a_dead_letter_table_that_has_no_rows_yet() {
    with_cluster("output-unmounted", Options::sized(1, 1), |cluster| {
        let disk = tempfile::tempdir_in("/dev/shm")?;
        let bare = cluster.home().join("bare");
        std::fs::create_dir(&bare)?;
        mount(cluster, disk.path())?;
        let copies = cluster.out("copies");
        copy(cluster, &copies, &cluster.home().join("mount/rejected"))?;
        feed(cluster, 0..10)?;
        wait_rows(&copies, 10)?;
        mount(cluster, &bare)?;
        kill_worker(cluster)?;
        feed(cluster, 10..20)?;
        wait_for_mount_problem(cluster, &bare)?;
        mount(cluster, disk.path())?;
        wait_rows(&copies, 20)
    });
}

#[test]
fn a_restored_job_waits_for_the_mount_of_its_earlier_output() {
    with_cluster("output-restored", Options::sized(1, 1), |cluster| {
        let disk = tempfile::tempdir_in("/dev/shm")?;
        let bare = cluster.home().join("bare");
        std::fs::create_dir(&bare)?;
        mount(cluster, disk.path())?;
        let copies = cluster.home().join("mount/copies");
        let id = copy(cluster, &copies, &cluster.out("rejected"))?;
        feed(cluster, 0..10)?;
        wait_rows(&copies, 10)?;
        let stop = cluster.operate(&id, "stop", "{}")?;
        cluster.wait_state(&id, "FINISHED", LATER)?;
        mount(cluster, &bare)?;
        feed(cluster, 10..20)?;
        let savepoint = stop["location"].as_str().context("no savepoint")?;
        let script = script(cluster, &copies, &cluster.out("rejected"));
        cluster.submit(&format!(
            "SET 'execution.state-recovery.path' = '{savepoint}'; {script}"
        ))?;
        wait_for_mount_problem(cluster, &bare)?;
        mount(cluster, disk.path())?;
        wait_rows(&copies, 20)
    });
}

#[test]
fn a_loader_that_removes_the_directory_with_its_marker_blocks_no_job() {
    with_cluster("output-loaded", Options::sized(1, 1), |cluster| {
        let (copies, rejected) = (cluster.out("copies"), cluster.out("rejected"));
        copy(cluster, &copies, &rejected)?;
        feed(cluster, 0..10)?;
        wait_rows(&copies, 10)?;
        std::fs::remove_dir_all(&rejected)?;
        kill_worker(cluster)?;
        feed(cluster, 10..20)?;
        wait_rows(&copies, 20)
    });
}

#[test]
fn a_cancellation_during_an_outage_reports_the_commit_that_follows() {
    with_cluster("output-cancelled", Options::sized(1, 1), |cluster| {
        let disk = tempfile::tempdir_in("/dev/shm")?;
        let bare = cluster.home().join("bare");
        std::fs::create_dir(&bare)?;
        mount(cluster, disk.path())?;
        let copies = cluster.out("copies");
        let id = copy(cluster, &copies, &cluster.home().join("mount/rejected"))?;
        feed(cluster, 0..10)?;
        wait_rows(&copies, 10)?;
        mount(cluster, &bare)?;
        feed(cluster, 10..20)?;
        let has_problem = |text: &str| -> Result<bool> {
            Ok(cluster
                .rest()
                .get("/v1/problems", SOON)?
                .to_string()
                .contains(text))
        };
        // A younger commit does not count as outstanding.
        let mut since = None;
        wait::until_true("a commit that fails for 2 s", LATER, || {
            Ok(has_problem("commit-fails")?
                && since.get_or_insert_with(Instant::now).elapsed().as_secs() >= 2)
        })?;
        let said = cluster.cli(&["cancel", &id.0])?.expect_code(0)?;
        ensure!(said.stderr.contains("is not committed yet"), "{said}");
        cluster.wait_state(&id, "CANCELED", LATER)?;
        ensure!(has_problem("do not process the same input again")?);
        mount(cluster, disk.path())?;
        wait_rows(&copies, 20)?;
        wait::until_true("the problem's end", LATER, || Ok(!has_problem("commit-fails")?))
    });
}
