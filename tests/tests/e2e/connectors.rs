//! Connectors and queries that no failure test uses, as users combine them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fmt::Write;
use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::wait::{self, LATER, SOON};

/// Of 2,000,000 events 46 of 50 are bids.
const BIDS: u64 = 1_840_000;

#[test]
fn the_nexmark_example_counts_every_bid() {
    with_cluster("nexmark", Options::relaxed(), |cluster| {
        let script = binary::workspace().join("examples/nexmark.sql");
        let (script, dir) = (script.to_string_lossy(), cluster.dir());
        // The test binary generates two million events without optimisation, which takes minutes on a slow and busy machine.
        let run = ["run", &script, "--dir", &dir.to_string_lossy()];
        binary::run(cluster.home(), &run, LATER * 5)?
            .expect_code(0)?
            .expect_text("FINISHED")?;
        let rows = visible_lines(&cluster.home().join("holdfast-data/output/highest_price"))?;
        let bids: Option<u64> = rows
            .iter()
            .map(|row| row.rsplit(',').next()?.parse::<u64>().ok())
            .sum();
        ensure!(bids == Some(BIDS), "{bids:?} bids in {} windows", rows.len());
        Ok(())
    });
}

/// One row a second of event time, by seven users in turn.
fn seconds(range: std::ops::RangeInclusive<u64>) -> String {
    range.fold(String::new(), |mut text, second| {
        let (minute, rest, user) = (second / 60, second % 60, second % 7);
        let _ = writeln!(
            text,
            "{{\"ts\":\"2025-01-01 00:{minute:02}:{rest:02}\",\"person\":\"u{user}\"}}"
        );
        text
    })
}

/// Rows and persons of every window that is out, in order.
fn windows(dir: &std::path::Path) -> Result<Vec<(String, u64, u64)>> {
    let mut found = Vec::new();
    for line in visible_lines(dir)? {
        let row: Value = serde_json::from_str(&line).with_context(|| line.clone())?;
        let number = |name: &str| row[name].as_u64().with_context(|| line.clone());
        let begin = row["w"].as_str().unwrap_or_default().to_owned();
        found.push((begin, number("n")?, number("persons")?));
    }
    found.sort();
    Ok(found)
}

#[test]
fn a_watched_directory_of_json_feeds_sliding_windows() {
    with_cluster("watched", Options::relaxed(), |cluster| {
        let (input, output) = (cluster.home().join("in"), cluster.out("windows"));
        std::fs::create_dir(&input)?;
        std::fs::write(input.join("a.json"), seconds(0..=29))?;
        let sql = format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE seen (ts TIMESTAMP(3), person STRING, WATERMARK FOR ts AS ts) WITH (
               'connector' = 'filesystem', 'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '100 ms');
             CREATE TABLE counted (w TIMESTAMP(3), n BIGINT, persons BIGINT) WITH (
               'connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
             INSERT INTO counted SELECT window_start, COUNT(*), COUNT(DISTINCT person)
             FROM TABLE(HOP(TABLE seen, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND))
             GROUP BY window_start, window_end;",
            input.display(),
            output.display()
        );
        let id = cluster.submit_running(&sql)?;
        // The last row is at 29 s: the windows until 10 s and until 20 s are over.
        wait::until_true("two windows", SOON, || Ok(windows(&output)?.len() == 2))?;
        std::fs::write(input.join("b.json"), seconds(30..=60))?;
        wait::until_true("all windows until a minute", LATER, || {
            Ok(windows(&output)?.len() == 6)
        })?;
        cluster.cancel(&id)?;
        cluster.wait_state(&id, "CANCELED", SOON)?;
        let starts = [
            "2024-12-31 23:59:50",
            "2025-01-01 00:00:00",
            "2025-01-01 00:00:10",
        ];
        let found = windows(&output)?;
        for (n, (begin, rows, persons)) in found.iter().enumerate() {
            let wanted = if n == 0 { 10 } else { 20 };
            ensure!((*rows, *persons) == (wanted, 7), "{found:?}");
            ensure!(
                starts.get(n).is_none_or(|start| begin.starts_with(start)),
                "{found:?}"
            );
        }
        let hidden = std::fs::read_dir(&output)?.flatten().filter(|file| {
            let name = file.file_name();
            name.to_string_lossy().starts_with('.')
        });
        let hidden: Vec<_> = hidden.map(|file| file.path()).collect();
        ensure!(hidden.is_empty(), "the cancelled job left {hidden:?}");
        ensure!(found.len() == 6, "{found:?}");
        Ok(())
    });
}
