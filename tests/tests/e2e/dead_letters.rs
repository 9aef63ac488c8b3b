//! Records that cannot be read go to a dead-letter table exactly once, while workers are killed.

use anyhow::{Result, ensure};
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

const FILES: usize = 12;
const LINES: usize = 1000;

fn is_bad(number: usize) -> bool {
    number % 97 == 13
}

fn add_file(directory: &Path, file: usize) -> Result<()> {
    let mut text = String::new();
    for number in file * LINES..(file + 1) * LINES {
        match is_bad(number) {
            true => writeln!(text, r#"{{"n": "x{number}"}}"#)?,
            false => writeln!(text, r#"{{"n": {number}}}"#)?,
        }
    }
    let staged = directory.join(".staged");
    std::fs::write(&staged, text)?;
    Ok(std::fs::rename(staged, directory.join(format!("{file}.json")))?)
}

#[test]
fn bad_records_are_dead_lettered_exactly_once() {
    with_cluster("dead-letters", Options::relaxed(), |cluster| {
        let (input, good, bad) = (cluster.home().join("in"), cluster.out("good"), cluster.out("bad"));
        std::fs::create_dir_all(&input)?;
        let job = cluster.submit_running(&format!(
            "SET 'parallelism.default' = '2'; SET 'execution.checkpointing.interval' = '700 ms';
             CREATE TABLE bad (table_name STRING, origin STRING, reason STRING, record_value STRING, rejected_at TIMESTAMP_LTZ(3))
             WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = '{}');
             CREATE TABLE t (n INT) WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = '{}',
                 'source.monitor-interval' = '50 ms', 'dead-letter.table' = 'bad');
             CREATE TABLE good (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}');
             INSERT INTO good SELECT n FROM t",
            bad.display(),
            input.display(),
            good.display()
        ))?;
        for file in 0..FILES {
            add_file(&input, file)?;
            // Each kill comes when rows have been read that no checkpoint covers, or just after one.
            if file % 4 == 2 {
                cluster.wait_checkpoints(&job, 1)?;
            } else if file % 4 == 3 {
                let worker = busy_worker(cluster, &job)?;
                cluster.kill_9(&worker)?;
                cluster.wait_restarted(&worker)?;
                cluster.wait_running(&job)?;
            }
        }
        let (wanted_bad, wanted_good): (Vec<usize>, Vec<usize>) =
            (0..FILES * LINES).partition(|number| is_bad(*number));
        wait::until_true("all rows", LATER, || {
            Ok(visible_lines(&good)?.len() >= wanted_good.len())
        })?;
        cluster.wait_checkpoints(&job, 2)?;
        let mut found: Vec<usize> = visible_lines(&good)?
            .iter()
            .map(|line| line.parse())
            .collect::<Result<_, _>>()?;
        found.sort_unstable();
        ensure!(found == wanted_good, "{} good rows", found.len());

        let mut letters = Vec::new();
        for line in visible_lines(&bad)? {
            let letter: Value = serde_json::from_str(&line)?;
            ensure!(
                letter["table_name"] == "t" && letter["rejected_at"].is_string(),
                "{letter}"
            );
            let text = |column: &str| letter[column].as_str().unwrap_or_default().to_owned();
            ensure!(text("reason").contains("INT"), "{letter}");
            letters.push((text("origin"), text("record_value")));
        }
        let mut wanted: Vec<(String, String)> = wanted_bad
            .iter()
            .map(|number| {
                let origin = format!(
                    "{}/{}.json, line {}",
                    input.display(),
                    number / LINES,
                    number % LINES + 1
                );
                (origin, format!(r#"{{"n": "x{number}"}}"#))
            })
            .collect();
        letters.sort();
        wanted.sort();
        ensure!(
            letters == wanted,
            "{} dead letters, first {:?}",
            letters.len(),
            letters.first()
        );
        Ok(())
    });
}
