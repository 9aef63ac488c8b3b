//! The commands for savepoints, updates and rescales, as a user types them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use test_kit::binary::Said;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::wait::{self, SOON};

fn options(coordinators: u32) -> Options {
    Options::sized(coordinators, 1).slots(4)
}

/// Writes the script of a job that copies numbers to files, and aggregates them in its line 8.
/// With one split, the numbers before any checkpoint have no gaps.
fn write_script(cluster: &Cluster, file: &str, name: &str, select: &str) -> Result<()> {
    let script = format!(
        "SET 'pipeline.name' = '{name}'; SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE numbers (n BIGINT, k AS MOD(n, 10)) WITH ('connector' = 'datagen', 'rows-per-second' = '500',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '99999999', 'scan.splits' = '1');
CREATE TABLE copies (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
CREATE TABLE totals (k BIGINT, total BIGINT) WITH ('connector' = 'blackhole');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO copies SELECT n FROM numbers;
  INSERT INTO totals SELECT {select};
END;",
        cluster.out(name).display()
    );
    Ok(std::fs::write(cluster.home().join(file), script)?)
}

const SUMS: &str = "k, SUM(n) FROM numbers GROUP BY k";
const FILTERED: &str = "k, SUM(n) FROM numbers WHERE n <> 7 GROUP BY k";
const OTHER_KEY: &str = "MOD(n, 3), SUM(n) FROM numbers GROUP BY MOD(n, 3)";

/// Runs a command, and expects its exit code and some texts.
fn cli(cluster: &Cluster, line: &str, code: i32, texts: &[&str]) -> Result<Said> {
    let said = cluster
        .cli(&line.split(' ').collect::<Vec<_>>())?
        .expect_code(code)?;
    texts.iter().try_for_each(|text| said.expect_text(text))?;
    Ok(said)
}

fn json(cluster: &Cluster, line: &str, code: i32) -> Result<Value> {
    let said = cli(cluster, &format!("{line} --output json"), code, &[])?;
    serde_json::from_str(&said.stdout).with_context(|| said.to_string())
}

fn text(value: &Value) -> Result<String> {
    Ok(value
        .as_str()
        .with_context(|| format!("{value} is no text"))?
        .to_owned())
}

/// The job with this name, once it has completed two more checkpoints.
fn running(cluster: &Cluster, name: &str) -> Result<JobId> {
    let id = JobId(text(&json(cluster, &format!("job {name}"), 0)?["jid"])?);
    cluster.wait_checkpoints(&id, 2)?;
    Ok(id)
}

/// The numbers that the job has written. None may be there twice.
fn copies(cluster: &Cluster, name: &str) -> Result<BTreeSet<u64>> {
    let lines = visible_lines(&cluster.out(name))?;
    let numbers = lines
        .iter()
        .map(|line| line.parse())
        .collect::<Result<BTreeSet<u64>, _>>()?;
    ensure!(
        numbers.len() == lines.len(),
        "{} rows are doubled",
        lines.len() - numbers.len()
    );
    Ok(numbers)
}

#[test]
fn a_job_is_stopped_and_continued_from_its_savepoint() {
    with_cluster("commands-savepoint", options(1), |cluster| {
        write_script(cluster, "job.sql", "sums", SUMS)?;
        write_script(cluster, "other.sql", "sums", OTHER_KEY)?;
        cli(cluster, "run -d job.sql", 0, &[])?;
        let first = running(cluster, "sums")?;
        ensure!(json(cluster, "checkpoint sums --full", 0)?["checkpoint"].as_u64() > Some(0));
        let taken = text(&json(cluster, "savepoint sums kept", 0)?["location"])?;
        let name = taken.rsplit('/').next().unwrap();
        let metadata = cluster.home().join("kept").join(name).join("_metadata");
        ensure!(metadata.exists(), "{taken}");
        cli(cluster, "job sums", 0, &["OPERATION", &taken])?;
        cli(
            cluster,
            &format!("savepoint --dispose kept/{name}"),
            0,
            &["deleted"],
        )?;
        ensure!(!metadata.exists());
        cli(cluster, &format!("savepoint -d kept/{name}"), 2, &[name])?;

        let stopped = text(&json(cluster, "stop sums -p kept", 0)?["location"])?;
        cluster.wait_state(&first, "FINISHED", SOON)?;
        let before = copies(cluster, "sums")?.len();
        cli(cluster, "savepoint sums", 1, &["FINISHED"])?;
        cli(
            cluster,
            &format!("explain other.sql --from {stopped}"),
            0,
            &["dropped", "would be refused"],
        )?;
        cli(
            cluster,
            &format!("run -d other.sql -s {stopped}"),
            2,
            &["OPERATOR", "--allow-non-restored-state"],
        )?;
        cli(cluster, "run -d job.sql --from-savepoint=", 2, &["path is empty"])?;

        cli(
            cluster,
            &format!("run -d job.sql --fromSavepoint {stopped}"),
            0,
            &["kept", "starts from"],
        )?;
        let second = running(cluster, "sums")?;
        ensure!(second.0 != first.0);
        std::fs::write(
            cluster.home().join("stop.sql"),
            "SET 'state.savepoints.dir' = 'sql'; STOP JOB 'sums' WITH SAVEPOINT;",
        )?;
        let answer = json(cluster, "sql -f stop.sql", 0)?;
        ensure!(answer["columns"][0] == "savepoint path", "{answer}");
        let again = text(&answer["rows"][0][0])?;
        ensure!(again.contains("/sql/savepoint-"), "{again}");

        let script = std::fs::read_to_string(cluster.home().join("job.sql"))?;
        std::fs::write(
            cluster.home().join("again.sql"),
            format!("SET 'execution.savepoint.path' = '{again}'; {script}"),
        )?;
        cli(cluster, "sql -f again.sql", 0, &["starts from"])?;
        let third = running(cluster, "sums")?;
        let last = text(&json(cluster, "cancel -s sums", 0)?["location"])?;
        cluster.wait_state(&third, "CANCELED", SOON)?;
        let numbers = copies(cluster, "sums")?;
        ensure!(
            numbers.len() > before && numbers.last() == Some(&(numbers.len() as u64 - 1)),
            "rows are missing"
        );

        // Only the jobs that have continued from it have passed the first savepoint.
        let older = format!("run -d job.sql -s {stopped}");
        cli(cluster, &older, 2, &["Sink: copies", "written twice"])?;

        // Even a command that does not follow its job reports a corrupt object.
        for entry in std::fs::read_dir(Path::new(last.trim_start_matches("file://")))? {
            let path = entry?.path();
            if !path.ends_with("_metadata") {
                let flipped: Vec<u8> = std::fs::read(&path)?.iter().map(|byte| !byte).collect();
                std::fs::write(path, flipped)?;
            }
        }
        let damaged = cluster.cli(&["run", "-d", "job.sql", "-s", &last])?;
        ensure!(damaged.code != Some(0), "{damaged}");
        damaged.expect_text("corrupt")
    });
}

#[test]
fn apply_prunes_the_jobs_that_no_script_names() {
    with_cluster("commands-prune", options(1), |cluster| {
        write_script(cluster, "job.sql", "sums", SUMS)?;
        write_script(cluster, "other.sql", "sums", OTHER_KEY)?;
        write_script(cluster, "second.sql", "second", SUMS)?;
        cli(cluster, "apply job.sql second.sql", 0, &["second created"])?;
        let sums = running(cluster, "sums")?;
        let second = running(cluster, "second")?;
        let query = cluster.submit_running(
            "SET 'client.heartbeat.timeout' = '1 h';
             CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1'); SELECT n FROM t;",
        )?;

        cli(cluster, "apply job.sql", 0, &["sums unchanged"])?;
        cli(cluster, "apply --prune", 2, &["FILE.sql"])?;
        cli(cluster, "apply other.sql --prune", 2, &["second skipped"])?;
        cli(
            cluster,
            "apply job.sql --prune --dry-run",
            0,
            &["second would be stopped"],
        )?;
        write_script(cluster, "wide.sql", "wide", SUMS)?;
        for command in ["apply --detach", "run --detach"] {
            cli(
                cluster,
                &format!("{command} wide.sql -p 9"),
                0,
                &["'wide' waits for slots: it needs 9"],
            )?;
            cli(
                cluster,
                "apply job.sql --prune",
                2,
                &["wide refused", "holdfast cancel"],
            )?;
            let wide = JobId(text(&json(cluster, "cancel wide", 0)?["jobid"])?);
            cluster.wait_state(&wide, "CANCELED", SOON)?;
        }
        cluster.wait_checkpoints(&second, 1)?;

        let applied = json(cluster, "apply job.sql --prune", 0)?;
        let stop = &applied["jobs"][1];
        ensure!(
            stop["action"] == "stopped" && stop["jobid"] == second.0,
            "{applied}"
        );
        cluster.wait_state(&second, "FINISHED", SOON)?;
        let savepoint = text(&stop["operation"]["location"])?;
        let restore = format!("apply second.sql -D execution.state-recovery.path={savepoint}");
        cli(cluster, &restore, 0, &["kept", "second created"])?;
        running(cluster, "second")?;
        // The path that the job has started from is older than the savepoint of its stop.
        let newer = text(&json(cluster, "stop second", 0)?["location"])?;
        cli(cluster, &restore, 0, &[&format!("second resumed from {newer}")])?;
        running(cluster, "second")?;

        cli(
            cluster,
            "apply --prune --allow-empty",
            0,
            &["sums stopped with savepoint", "second stopped"],
        )?;
        cluster.wait_state(&sums, "FINISHED", SOON)?;
        let numbers = copies(cluster, "second")?;
        ensure!(
            numbers.last().map(|last| last + 1) == Some(numbers.len() as u64),
            "a number is missing"
        );
        cluster.wait_running(&query).map(drop)
    });
}

#[test]
fn a_job_is_applied_updated_and_rescaled_by_its_name() {
    with_cluster("commands-update", options(1), |cluster| {
        write_script(cluster, "job.sql", "sums", SUMS)?;
        write_script(cluster, "filtered.sql", "sums", FILTERED)?;
        write_script(cluster, "other.sql", "sums", OTHER_KEY)?;
        write_script(cluster, "second.sql", "second", SUMS)?;
        cli(
            cluster,
            "apply job.sql filtered.sql",
            2,
            &["its own 'pipeline.name'"],
        )?;
        cli(cluster, "apply job.sql --dry-run", 0, &["sums would be created"])?;
        cli(cluster, "apply job.sql", 0, &["sums created"])?;
        let id = running(cluster, "sums")?;
        cli(cluster, "apply job.sql", 0, &["sums unchanged"])?;
        // One refusal keeps every job as it is.
        cli(
            cluster,
            "apply second.sql other.sql",
            2,
            &["dropped", "second skipped", "--allow-non-restored-state"],
        )?;
        cli(cluster, "job second", 2, &["no job is named 'second'"])?;

        cli(
            cluster,
            "update sums filtered.sql --dry-run",
            0,
            &["kept", "would be updated"],
        )?;
        cli(
            cluster,
            "update sums other.sql",
            2,
            &["dropped", "--allow-non-restored-state"],
        )?;
        cli(cluster, "update sums job.sql", 0, &["unchanged"])?;
        let applied = json(cluster, "apply filtered.sql", 0)?;
        ensure!(
            applied["jobs"][0]["action"] == "updated" && applied["jobs"][0]["jobid"] == id.0,
            "{applied}"
        );
        cli(cluster, "rescale sums --parallelism 5", 1, &["slots"])?;
        cli(
            cluster,
            "rescale sums --parallelism 2",
            0,
            &["rescaled from 1 to 2"],
        )?;
        cli(cluster, "rescale sums -p 2", 0, &["already has parallelism 2"])?;
        cli(
            cluster,
            "update sums other.sql -n",
            0,
            &["starts empty", "updated in"],
        )?;

        let timeline = json(cluster, "job sums --timeline", 0)?;
        let events = timeline["events"].as_array().context("no events")?;
        let kinds: Vec<&Value> = events.iter().map(|event| &event["kind"]).collect();
        ensure!(kinds == ["update", "rescale", "update"], "{timeline:#}");
        cli(cluster, "job sums", 0, &["attempt 4, 0 restarts"])?;
        cli(
            cluster,
            "job sums --timeline",
            0,
            &["rescale from 1 to 2", "switched", "confirmed"],
        )?;

        // The long interval keeps a checkpoint from confirming the update before the first row.
        let script = std::fs::read_to_string(cluster.home().join("other.sql"))?;
        let broken = script.replace("SELECT n FROM", "SELECT n / (n - n) FROM");
        std::fs::write(cluster.home().join("broken.sql"), broken.replace("200 ms", "1 h"))?;
        cli(
            cluster,
            "update sums broken.sql -n",
            1,
            &["keeps its old script", "zero"],
        )?;
        cli(
            cluster,
            "job sums --timeline",
            0,
            &["update of the script failed"],
        )?;
        cli(cluster, "update sums other.sql", 0, &["unchanged"])?;
        running(cluster, "sums")?;
        cli(cluster, "stop sums --drain", 0, &["drained with savepoint"])?;
        ensure!(copies(cluster, "sums")?.contains(&0));
        Ok(())
    });
}

#[test]
fn apply_resumes_an_ended_job_and_repeats_no_output_unasked() {
    with_cluster("commands-resume", options(1), |cluster| {
        let (home, out) = (cluster.home(), cluster.out("copy"));
        let write = |options: &str| {
            let script = format!(
                "SET 'pipeline.name' = 'copy'; SET 'execution.checkpointing.interval' = '100 ms';
SET 'restart-strategy.type' = 'none';
CREATE TABLE numbers (n INT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'{options});
CREATE TABLE copies (n INT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
INSERT INTO copies SELECT n FROM numbers;",
                home.join("in").display(),
                out.display()
            );
            std::fs::write(home.join("job.sql"), script)
        };
        let add = |name: &str, line: &str| {
            std::fs::write(home.join(name), line)?;
            std::fs::rename(home.join(name), home.join("in").join(name))
        };
        let wait_rows = |rows: &[&str]| {
            wait::until_true(format!("the rows {rows:?}"), SOON, || {
                let mut lines = visible_lines(&out)?;
                lines.sort();
                Ok(lines == rows)
            })
        };
        let applied =
            |line: &str| -> Result<JobId> { Ok(JobId(text(&json(cluster, line, 0)?["jobs"][0]["jobid"])?)) };
        std::fs::create_dir(home.join("in"))?;
        add("1", "1\n")?;
        write(", 'source.monitor-interval' = '50 ms'")?;
        let failed = applied("apply job.sql")?;
        wait_rows(&["1"])?;
        add("2", "two\n")?;
        cluster.wait_state(&failed, "FAILED", SOON)?;
        add("2", "2\n")?;
        cli(cluster, "apply job.sql", 0, &["copy resumed from"])?;
        wait_rows(&["1", "2"])?;

        cli(cluster, "stop copy", 0, &[])?;
        add("3", "3\n")?;
        cli(cluster, "update copy job.sql", 0, &["resumed from", "as job"])?;
        wait_rows(&["1", "2", "3"])?;
        cli(
            cluster,
            "update copy job.sql --reset-source copies",
            2,
            &["its sources are 'numbers'"],
        )?;
        cli(
            cluster,
            "update copy job.sql --reset-source numbers",
            0,
            &["updated in"],
        )?;
        wait_rows(&["1", "1", "2", "2", "3", "3"])?;

        let cancelled = JobId(text(&json(cluster, "cancel copy", 0)?["jobid"])?);
        cluster.wait_state(&cancelled, "CANCELED", SOON)?;
        add("4", "4\n")?;
        cli(cluster, "apply job.sql", 0, &["copy resumed from"])?;
        wait_rows(&["1", "1", "2", "2", "3", "3", "4"])?;

        let cancelled = JobId(text(&json(cluster, "cancel copy", 0)?["jobid"])?);
        cluster.wait_state(&cancelled, "CANCELED", SOON)?;
        wait::until_true("the deletion of its checkpoint", SOON, || {
            let delete = ["checkpoints", "leftovers", &cancelled.0, "--delete"];
            Ok(cluster.cli(&delete)?.code == Some(0))
        })?;
        write("")?;
        cli(
            cluster,
            "apply job.sql",
            2,
            &["copy refused", "has left no state"],
        )?;
        let finished = applied("apply job.sql -n")?;
        cluster.wait_state(&finished, "FINISHED", SOON)?;
        cli(cluster, "apply job.sql -n", 0, &["copy unchanged"])?;
        wait_rows(&["1", "1", "1", "2", "2", "2", "3", "3", "3", "4", "4"])
    });
}

#[test]
fn totals_run_again_only_while_their_input_has_all_files() {
    with_cluster("commands-rerun", options(1), |cluster| {
        let (home, out) = (cluster.home(), cluster.out("counts"));
        let script = format!(
            "SET 'pipeline.name' = 'counts'; SET 'execution.checkpointing.interval' = '100 ms';
CREATE TABLE numbers (n INT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
  'source.monitor-interval' = '50 ms');
CREATE TABLE counts (n INT, c BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'debezium-json');
INSERT INTO counts SELECT n, COUNT(*) FROM numbers GROUP BY n;",
            home.join("in").display(),
            out.display()
        );
        std::fs::write(home.join("job.sql"), &script)?;
        std::fs::create_dir(home.join("in"))?;
        std::fs::write(home.join("in/a"), "1\n")?;
        for rows in 1..=2 {
            let job = cluster.submit_running(&script)?;
            wait::until_true("the count", SOON, || Ok(visible_lines(&out)?.len() == rows))?;
            cluster.cancel(&job)?;
            cluster.wait_state(&job, "CANCELED", SOON)?;
        }
        std::fs::remove_file(home.join("in/a"))?;
        cli(
            cluster,
            "run -d job.sql",
            1,
            &["file 'a' was removed", "holdfast update"],
        )?;
        cli(cluster, "run -d -n job.sql", 0, &["submitted"]).map(drop)
    });
}

#[test]
fn run_refuses_a_running_job_and_up_continues_it() {
    with_cluster("commands-twice", options(1), |cluster| {
        write_script(cluster, "job.sql", "sums", SUMS)?;
        cli(cluster, "run -d job.sql", 0, &[])?;
        let first = running(cluster, "sums")?;
        cli(
            cluster,
            "run -d job.sql",
            1,
            &[&first.0, "already running with the name 'sums'"],
        )?;
        cli(
            cluster,
            "sql -f job.sql",
            1,
            &[&first.0, "table 'copies' would get the rows of both"],
        )?;
        cluster.down()?;
        cli(
            cluster,
            "up --detach --job job.sql",
            0,
            &[&format!("continues as job {}", first.0)],
        )?;
        copies(cluster, "sums")?;
        cli(cluster, "run -d -n job.sql", 0, &["submitted"]).map(drop)
    });
}

#[test]
fn a_job_without_a_name_is_repeated_neither_by_apply_nor_by_up_after_an_edit() {
    with_cluster("commands-edited", options(1), |cluster| {
        let write = |cluster: &Cluster, select: &str| -> Result<()> {
            write_script(cluster, "job.sql", "sums", select)?;
            let path = cluster.home().join("job.sql");
            let unnamed = std::fs::read_to_string(&path)?.replace("SET 'pipeline.name' = 'sums';", "");
            Ok(std::fs::write(path, unnamed)?)
        };
        write(cluster, SUMS)?;
        cli(cluster, "run -d job.sql", 0, &[])?;
        let dry_run = "apply job.sql --dry-run -D pipeline.name=other";
        cli(cluster, dry_run, 2, &["would get the rows of both"])?;
        write(cluster, &format!("/* again */ {SUMS}"))?;
        cli(cluster, "run -d job.sql", 1, &["would get the rows of both"])?;
        cluster.down()?;
        write(cluster, FILTERED)?;
        cli(
            cluster,
            "up --detach --job job.sql",
            1,
            &["already running with the name"],
        )
        .map(drop)
    });
}

#[test]
fn a_command_outlives_the_leader() {
    with_cluster("commands-leader", options(3), |cluster| {
        write_script(cluster, "job.sql", "sums", SUMS)?;
        cli(cluster, "run -d job.sql", 0, &[])?;
        let id = running(cluster, "sums")?;
        let (leader, worker) = (cluster.leader()?, cluster.workers()?.remove(0));
        let operations = || cluster.rest().get(&format!("/v1/jobs/{}/operations", id.0), SOON);
        // While its worker stands still, the savepoint cannot complete under this leader.
        cluster.signal(&worker, nix::sys::signal::Signal::SIGSTOP)?;
        let (home, dir) = (cluster.home(), cluster.dir().display().to_string());
        let said = std::thread::scope(|scope| {
            let command =
                scope.spawn(|| test_kit::binary::run(home, &["savepoint", "sums", "--dir", &dir], 4 * SOON));
            wait::until_true("the request", SOON, || {
                Ok(operations()?["operations"][0].is_object())
            })?;
            cluster.kill_9(&leader)?;
            cluster.signal(&worker, nix::sys::signal::Signal::SIGCONT)?;
            command.join().unwrap()
        })?;
        said.expect_code(0)?.expect_text("savepoint completed")?;
        let operations = operations()?;
        ensure!(
            operations["operations"].as_array().map(Vec::len) == Some(1),
            "{operations}"
        );
        Ok(())
    });
}
