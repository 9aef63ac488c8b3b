//! A job with the default restart strategy stands still at a permanent error, and goes on by itself once the cause is gone.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::wait::{self, LATER, SOON};

const ROWS: usize = 3000;

/// The numbers below [`ROWS`], one a line, with `bad` in place of 2500. Replaces the file at once.
fn write_input(path: &Path, bad: Option<&str>) -> Result<()> {
    let mut text = String::new();
    for number in 0..ROWS {
        match bad {
            Some(bad) if number == 2500 => writeln!(text, "{bad}")?,
            _ => writeln!(text, "{number}")?,
        }
    }
    let staged = path.with_extension("new");
    std::fs::write(&staged, text)?;
    Ok(std::fs::rename(staged, path)?)
}

fn details(cluster: &Cluster, job: &JobId) -> Result<Value> {
    cluster.rest().get(&format!("/v1/jobs/{}", job.0), SOON)
}

/// The rows that the `print` sink has written. It shows them at once, as a database does.
fn printed_rows(cluster: &Cluster) -> Result<usize> {
    let mut rows = 0;
    for log in cluster.worker_logs()? {
        rows += std::fs::read_to_string(log)?.matches("+I[").count();
    }
    Ok(rows)
}

/// How often the workers have met the error.
fn failures(cluster: &Cluster) -> Result<usize> {
    let mut failures = 0;
    for log in cluster.worker_logs()? {
        failures += std::fs::read_to_string(log)?.matches("task has failed").count();
    }
    Ok(failures)
}

fn script(input: &Path, output: &Path, settings: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '2 s'; SET 'parallelism.default' = '1'; {settings}
         CREATE TABLE t (s STRING) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}');
         CREATE TABLE o (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}');
         CREATE TABLE p (s STRING) WITH ('connector' = 'print');
         EXECUTE STATEMENT SET BEGIN INSERT INTO p SELECT s FROM t /*+ OPTIONS('csv.null-literal' = 'n/a') */;
         INSERT INTO o SELECT CAST(s AS INT) FROM t; END;",
        input.display(),
        output.display()
    )
}

#[test]
fn a_job_stands_still_without_output_and_goes_on_when_the_file_is_corrected() {
    with_cluster("standstill", Options::relaxed(), |cluster| {
        let (input, output) = (cluster.home().join("numbers.csv"), cluster.out("numbers"));
        write_input(&input, Some("2S00"))?;
        let job = cluster.submit(&script(&input, &output, ""))?;
        let standstill = wait::until("a standstill", LATER, || {
            Ok(details(cluster, &job)?.get("standstill").cloned())
        })?;
        let error = standstill["error"].as_str().context("an error")?;
        for named in [
            "2S00",
            "numbers.csv, line 2501",
            "script line",
            "TRY_CAST",
            "correct it in its file",
        ] {
            ensure!(error.contains(named), "{error}");
        }
        ensure!(!standstill.to_string().contains("Kafka"), "{standstill}");
        let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
        ensure!(problems.contains("job-blocked"), "{problems}");
        let (printed, restarts) = (
            printed_rows(cluster)?,
            details(cluster, &job)?["restarts"].clone(),
        );

        // The standstill is in the log, so the next leader goes on with it.
        let leader = cluster.leader()?;
        cluster.kill_9(&leader)?;
        cluster.wait_restarted(&leader)?;
        let before = failures(cluster)?;
        wait::until_true("two dry runs", LATER, || Ok(failures(cluster)? >= before + 2))?;
        let now = details(cluster, &job)?;
        ensure!(
            now["standstill"] == standstill && now["restarts"] == restarts,
            "{now}"
        );
        ensure!(printed_rows(cluster)? == printed, "a dry run has written rows");

        write_input(&input, None)?;
        cluster.wait_state(&job, "FINISHED", LATER)?;
        let mut found: Vec<usize> = visible_lines(&output)?
            .iter()
            .map(|line| line.parse())
            .collect::<Result<_, _>>()?;
        found.sort_unstable();
        ensure!(found == (0..ROWS).collect::<Vec<_>>(), "{} rows", found.len());
        Ok(())
    });
}

#[test]
fn an_explicit_restart_strategy_keeps_its_meaning() {
    with_cluster("explicit-restarts", Options::relaxed(), |cluster| {
        let input = cluster.home().join("numbers.csv");
        write_input(&input, Some("2S00"))?;
        let settings = "SET 'restart-strategy.type' = 'fixed-delay'; SET 'restart-strategy.fixed-delay.attempts' = '4'; \
                        SET 'restart-strategy.fixed-delay.delay' = '1 ms';";
        let job = cluster.submit(&script(&input, &cluster.out("numbers"), settings))?;
        let restarts = cluster.wait_state(&job, "FAILED", LATER)?.restarts;
        ensure!(restarts == 4, "{restarts} restarts");
        Ok(())
    });
}
