//! The changes of a bounded rank, held against a ranking of all rows. `tests/queries/ranks.txt` has results of whole scripts.
#![allow(clippy::unwrap_used)]

use crate::testing::tables::fold;
use crate::testing::{Example, TestBackend};
use holdfast_common::keygroup::key_hash;
use std::collections::BTreeSet;

/// A row's partition is the rest of `k` by 2, so rows that tie can differ.
fn query(table: &str, function: &str, last: usize, shown: &str) -> String {
    format!(
        "SELECT k, v {shown} FROM (
           SELECT k, v, RANK() OVER w AS r, DENSE_RANK() OVER w AS d FROM {table}
           WINDOW w AS (PARTITION BY MOD(k, 2) ORDER BY v))
         WHERE {function} <= {last}"
    )
}

fn expected(rows: &[(u64, u64)], function: &str, last: usize, shown: &str) -> Vec<String> {
    let result = |&(k, v): &(u64, u64)| {
        let before = rows.iter().filter(|other| other.0 % 2 == k % 2 && other.1 < v);
        let rank = before.clone().count() + 1;
        let dense_rank = BTreeSet::from_iter(before.map(|other| other.1)).len() + 1;
        let numbers = shown.replace(',', "").replace('r', &rank.to_string());
        let text = format!("{k} {v}{}", numbers.replace('d', &dense_rank.to_string()));
        let bounded = if function == "r" { rank } else { dense_rank };
        (bounded <= last).then_some(text)
    };
    let mut results: Vec<String> = rows.iter().filter_map(result).collect();
    results.sort();
    results
}

#[test]
fn each_batch_leaves_the_rows_within_the_bound() {
    for seed in 0..96_u64 {
        let mut drawn = seed << 32;
        let mut below = |end: u64| {
            drawn += 1;
            (key_hash(&drawn.to_le_bytes()) >> 16) % end
        };
        let retracts = seed % 2 == 0;
        let function = ["r", "d"][(seed / 2 % 2) as usize];
        let shown = ["", ", r", ", d", ", d, r"][(seed / 4 % 4) as usize];
        let last = [1, 2, 3, 9][below(4) as usize];
        let values = [3, 8, 40][below(3) as usize];
        let backend = [TestBackend::Named("hashmap"), TestBackend::Spilling(0)][below(2) as usize];
        let table = if retracts { "a" } else { "timed" };
        let mut job = Example::on(&query(table, function, last, shown), backend);
        let mut rows: Vec<(u64, u64)> = Vec::new();
        let mut emitted: Vec<String> = Vec::new();
        for step in 0..25 {
            let mut batch = Vec::new();
            for _ in 0..=below(8) {
                if retracts && !rows.is_empty() && below(5) < 2 {
                    let (k, v) = rows.swap_remove(below(rows.len() as u64) as usize);
                    batch.push(format!("-D {k} {v}"));
                } else {
                    let (k, v) = (below(6), below(values));
                    rows.push((k, v));
                    batch.push(format!("+I {k} {v}{}", if retracts { "" } else { " 0" }));
                }
            }
            let changes = job.rows(&batch.join(", "));
            emitted.extend(
                changes
                    .split(", ")
                    .filter(|change| !change.is_empty())
                    .map(str::to_owned),
            );
            assert_eq!(
                fold(&emitted, None).unwrap(),
                expected(&rows, function, last, shown),
                "seed {seed}, step {step}"
            );
            if below(6) == 0 {
                assert_eq!(job.restore_after(0), "");
            }
        }
    }
}

#[test]
fn rows_that_tie_are_not_emitted_again_while_they_keep_their_result() {
    let ties: Vec<String> = (0..500).map(|k| format!("+I {} 7", 2 * k)).collect();
    for (shown, moved_first) in [("", "-D 0 1, +I 0 0"), (", r", "-D 0 1 1, +I 0 0 1")] {
        let mut job = Example::of(&query("a", "r", 3, shown));
        job.rows("+I 0 1");
        job.rows(&ties.join(", "));
        assert_eq!(job.rows("-U 0 1, +U 0 0"), moved_first);
        if shown.is_empty() {
            assert_eq!(job.rows("+I 0 2"), "+I 0 2");
        }
    }
}

#[test]
fn append_only_rows_beyond_the_bound_are_not_stored() {
    for function in ["r", "d"] {
        let stored_bytes = |count: u64| {
            let mut job = Example::of(&query("timed", function, 3, ""));
            let rows: Vec<String> = (0..count).map(|row| format!("0 {} 0", 5000 - row)).collect();
            job.rows(&rows.join(", "));
            job.restore_after(0);
            job.stored().len()
        };
        let (few, many) = (stored_bytes(10), stored_bytes(2000));
        assert!(many < few + 50, "{few} and {many} bytes");
    }
}

#[test]
fn an_unknown_retraction_does_not_cancel_a_later_insert() {
    let mut job = Example::of(&query("a", "r", 2, ""));
    assert_eq!(job.rows("-D 0 1, +I 0 1"), "+I 0 1");
    assert_eq!(job.warnings().len(), 1);
}
