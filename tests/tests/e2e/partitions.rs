//! A job writes Parquet into a folder for each day while a worker dies; another job reads it back.

use anyhow::{Context, ensure};
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::wait::{self, LATER};

#[test]
fn partitions_hold_every_row_once_and_are_marked() {
    let one = Options::sized(1, 1);
    with_cluster("partitions", one, |cluster| {
        let (input, archive, copy) = (
            cluster.home().join("in"),
            cluster.out("archive"),
            cluster.out("copy"),
        );
        std::fs::create_dir(&input)?;
        let table = format!(
            "CREATE TABLE archive (id INT, dt STRING) PARTITIONED BY (dt) WITH (
               'connector' = 'filesystem', 'path' = '{}', 'format' = 'parquet',
               'sink.partition-commit.policy.kind' = 'success-file',
               'sink.partition-commit.trigger' = 'partition-time', 'sink.partition-commit.delay' = '1 d');",
            archive.display()
        );
        cluster.submit(&format!(
            "SET 'execution.checkpointing.interval' = '200 ms'; SET 'parallelism.default' = '1'; {table}
             CREATE TABLE seen (id INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (
               'connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '100 ms');
             INSERT INTO archive SELECT id, DATE_FORMAT(ts, 'yyyy-MM-dd') FROM seen;",
            input.display()
        ))?;
        let is_marked = |day: u32| archive.join(format!("dt=2025-01-0{day}/_SUCCESS")).exists();
        std::fs::write(
            input.join("a.csv"),
            "1,2025-01-01 10:00:00\n2,2025-01-02 10:00:00\n",
        )?;
        wait::until_true("the first day's mark", LATER, || Ok(is_marked(1)))?;
        ensure!(!is_marked(2), "the second day is marked before its end");
        let worker = cluster.workers()?.pop().context("no worker")?;
        cluster.kill_9(&worker)?;
        std::fs::write(input.join("b.csv"), "3,2025-01-03 10:00:00\n")?;
        wait::until_true("the second day's mark", LATER, || Ok(is_marked(2)))?;
        let script = cluster.home().join("copy.sql");
        std::fs::write(&script, format!(
            "{table} CREATE TABLE copied (id INT, dt STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             INSERT INTO copied SELECT * FROM archive;",
            copy.display()
        ))?;
        cluster.cli(&["run", &script.to_string_lossy()])?.expect_code(0)?;
        let mut rows = visible_lines(&copy)?;
        rows.sort();
        ensure!(
            rows == ["1,2025-01-01", "2,2025-01-02", "3,2025-01-03"],
            "{rows:?}"
        );
        Ok(())
    });
}
