//! Late rows go to their table exactly once while workers are killed, and the job reports the delay that would have kept them.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::Path;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::rest::Call;
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

/// Row `n` has the time `n` seconds, or 20 s less if it is late. Row 110 has 47 s less.
const TIME: &str =
    "TO_TIMESTAMP_LTZ(1000 * CASE WHEN n = 110 THEN 63 WHEN MOD(n, 97) = 13 THEN n - 20 ELSE n END, 3)";
const FIRST: u64 = 100;
/// Row 110 follows the time 109 s, and its window closes at the watermark 69.999 s.
const REQUIRED_MS: u64 = 109_000 - 69_998;

fn late_numbers(directory: &Path) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for line in visible_lines(directory)? {
        let late: Value = serde_json::from_str(&line)?;
        let reason = late["reason"].as_str().context("no reason")?;
        ensure!(
            late["table_name"] == "t" && reason.contains("WindowAggregate"),
            "{late}"
        );
        let row: Value = serde_json::from_str(late["record_value"].as_str().context("no value")?)?;
        numbers.push(row["n"].as_str().context("no number")?.parse()?);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[test]
fn late_rows_are_written_exactly_once_and_their_delay_survives_kills() {
    with_cluster("late-rows", Options::relaxed(), |cluster| {
        let late = cluster.out("late");
        let job = cluster.submit_running(&format!(
            "SET 'parallelism.default' = '2'; SET 'execution.checkpointing.interval' = '700 ms';
             CREATE TABLE late (table_name STRING, reason STRING, record_value STRING)
             WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = '{}');
             CREATE TABLE t (n BIGINT, ts AS {TIME}, WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
             WITH ('connector' = 'datagen', 'rows-per-second' = '1000', 'scan.splits' = '1', 'fields.n.kind' = 'sequence',
                 'fields.n.start' = '{FIRST}', 'fields.n.end' = '100000000', 'late-rows.table' = 'late');
             CREATE TABLE tops (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO tops SELECT MOD(n, 4), MAX(n) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND))
             GROUP BY MOD(n, 4), window_start, window_end",
            late.display()
        ))?;
        let last = || Ok::<_, anyhow::Error>(late_numbers(&late)?.last().copied().unwrap_or(0));
        let mut end = 0;
        for round in 0..3 {
            end = last()? + 1000;
            wait::until_true("further late rows", LATER, || Ok(last()? > end))?;
            if round < 2 {
                let worker = busy_worker(cluster, &job)?;
                cluster.kill_9(&worker)?;
                cluster.wait_restarted(&worker)?;
                cluster.wait_running(&job)?;
            }
        }
        cluster.wait_checkpoints(&job, 2)?;
        let mut found = late_numbers(&late)?;
        found.retain(|number| *number <= end);
        let wanted: Vec<u64> = (FIRST..=end).filter(|number| number % 97 == 13).collect();
        ensure!(found == wanted, "{found:?}");

        let delays = json!([{"table": "t", "column": "ts", "current": 5000, "required": REQUIRED_MS}]);
        wait::until_true("the required delay", LATER, || {
            let details = cluster.cli(&["job", &job.0, "--output", "json"])?.stdout;
            Ok(serde_json::from_str::<Value>(&details)?["watermark-delays"] == delays)
        })?;
        let shown = cluster.cli(&["job", &job.0])?;
        shown.expect_text(
            "WATERMARK FOR `ts` AS `ts` - INTERVAL '39.002' SECOND; late rows go to table late",
        )?;
        let metrics = cluster.rest().call(&Call::get("/metrics"), LATER)?.text();
        let sample = metrics
            .lines()
            .find(|line| line.starts_with("holdfast_requiredWatermarkDelay{"));
        ensure!(
            sample.is_some_and(|line| line.ends_with("table=\"t\"} 39002")),
            "{sample:?}"
        );
        Ok(())
    });
}

#[test]
fn the_watermark_of_a_job_is_that_of_its_windows() {
    with_cluster("job-watermark", Options::relaxed(), |cluster| {
        let job = cluster.submit_running(
            "CREATE TABLE timed (ts AS LOCALTIMESTAMP, n INT, WATERMARK FOR ts AS ts)
             WITH ('connector' = 'datagen', 'rows-per-second' = '10');
             CREATE TABLE plain (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
             CREATE TABLE hole (n BIGINT) WITH ('connector' = 'blackhole');
             EXECUTE STATEMENT SET BEGIN
             INSERT INTO hole SELECT COUNT(*) FROM timed GROUP BY TUMBLE(ts, INTERVAL '1' SECOND);
             INSERT INTO hole SELECT n FROM plain; END",
        )?;
        wait::until_true("a watermark in the summary", LATER, || {
            Ok(cluster
                .cli(&["job", &job.0])?
                .stdout
                .contains(" out, watermark 2"))
        })
    });
}
