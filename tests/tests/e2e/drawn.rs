//! Values of `UUID()`, `RAND()` and `NOW()` that a reader has seen outlast a recovery.

use anyhow::ensure;
use std::collections::BTreeSet;
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::wait::{LATER, until_true};

#[test]
fn what_was_drawn_and_committed_is_not_drawn_again() {
    let options = Options::sized(1, 1);
    with_cluster("drawn", options, |cluster| {
        let (heads, tails) = (cluster.out("heads"), cluster.out("tails"));
        cluster.submit(&format!(
            "SET 'execution.checkpointing.interval' = '100 ms';
             CREATE TABLE numbers (n BIGINT, seen AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '500',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '100000000');
             CREATE TABLE heads (n BIGINT, id STRING, seen TIMESTAMP(3))
               WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}');
             CREATE TABLE tails WITH ('path' = '{}') LIKE heads;
             CREATE VIEW tossed AS SELECT n, UUID() AS id, seen, RAND() AS coin FROM numbers;
             EXECUTE STATEMENT SET BEGIN
               INSERT INTO heads SELECT n, id, seen FROM tossed WHERE coin < 0.5;
               INSERT INTO tails SELECT n, id, seen FROM tossed WHERE coin >= 0.5;
             END;",
            heads.display(),
            tails.display()
        ))?;
        let rows = || anyhow::Ok([visible_lines(&heads)?, visible_lines(&tails)?].concat());
        let field = |rows: &[String], n| -> BTreeSet<String> {
            rows.iter()
                .filter_map(|row| row.split(',').nth(n))
                .map(str::to_owned)
                .collect()
        };
        until_true("rows are committed", LATER, || Ok(rows()?.len() > 100))?;
        let worker = cluster.workers()?.remove(0);
        cluster.kill_9(&worker)?;
        let before = rows()?;
        until_true(
            "every number up to far behind the crash is in one of the tables",
            LATER,
            || {
                let numbers = field(&rows()?, 0);
                Ok((0..before.len() + 500).all(|n| numbers.contains(&n.to_string())))
            },
        )?;
        let after = rows()?;
        ensure!(before.iter().all(|row| after.contains(row)), "a row has changed");
        ensure!(field(&after, 0).len() == after.len(), "a number was tossed twice");
        ensure!(field(&after, 1).len() == after.len(), "two rows have one UUID");
        Ok(())
    });
}
