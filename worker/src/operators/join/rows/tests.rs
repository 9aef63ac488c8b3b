//! A side's rows against a list, and what its change sets cost.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::state::row_log::StateRow::Inline;
use crate::state::row_log::TestRowLog;
use crate::state::values::changes::replicate;
use proptest::prelude::*;
use std::cell::Cell;

thread_local! {
    /// How many rows this thread has read.
    pub static READS: Cell<usize> = const { Cell::new(0) };
}

#[test]
fn shared_pairs_are_stored_with_each_row() {
    let (mut shared, mut plain) = (SideRows::default(), SideRows::default());
    shared.push(Inline(b"a"), 1, 0);
    (0..3).for_each(|_| shared.count_all(true));
    shared.push(Inline(b"b"), 2, 0);
    shared.count_all(false);
    plain.push(Inline(b"a"), 3, 0);
    plain.push(Inline(b"b"), 1, 0);
    let stored = |side: &SideRows| {
        let mut out = StateWriter::default();
        side.encode_packed(&mut out);
        out.out
    };
    assert_eq!(stored(&shared), stored(&plain));
}

#[test]
fn change_sets_have_new_rows_and_changed_counts() {
    let (mut side, mut replica) = (SideRows::default(), SideRows::default());
    (0..100_u8).for_each(|value| side.push(Inline(&[value; 60]), 1, value.into()));
    assert!(replicate(&mut side, &mut replica) > 100 * 60);
    let mut log = TestRowLog::default();
    side.count_all(true);
    side.count(5 * (HEAD + 60), true);
    side.push(Inline(&[100; 60]), 7, 100);
    assert_eq!(side.remove(&[9; 60], &mut log.rows()).unwrap(), Some(2));
    assert_eq!(side.forget_until(1, &mut log.rows(), |_| true), Some(2));
    let bytes = replicate(&mut side, &mut replica);
    assert!(bytes < 200, "{bytes}");
    let rows = |side: &SideRows| -> Vec<(u8, u32, i64)> {
        side.iter()
            .map(|kept| (kept.row.inlined().unwrap()[0], kept.pairs, kept.time_ms))
            .collect()
    };
    assert_eq!(rows(&replica), rows(&side));
    assert_eq!(replica.len(), 98);
    assert_eq!(rows(&replica)[2..5], [(4, 2, 4), (5, 3, 5), (6, 2, 6)]);
}

#[test]
fn appended_rows_are_growth_until_a_row_is_retracted() {
    let mut side = SideRows::default();
    let append_rows = |side: &mut SideRows| {
        (0..100_u8).for_each(|value| side.push(Inline(&[value; 60]), 0, 0));
        ChangeWriter::of(side, &[], true).growth_bytes()
    };
    assert_eq!(append_rows(&mut side), 0);
    assert_eq!(append_rows(&mut side), 100 * (HEAD + 60));
    side.remove(&[9; 60], &mut TestRowLog::default().rows()).unwrap();
    assert_eq!(append_rows(&mut side), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn a_long_side_keeps_the_rows_that_did_not_go(steps in prop::collection::vec((0u8..100, 0u8..120), 0..1500)) {
        let (mut side, mut model) = (SideRows::default(), Vec::new());
        let (mut replica, mut log) = (SideRows::default(), TestRowLog::default());
        for (at, (random, value)) in steps.into_iter().enumerate() {
            // The test goes on with what the change sets have built.
            if at % 23 == 0 {
                replicate(&mut side, &mut replica);
                std::mem::swap(&mut side, &mut replica);
            }
            let row = [value; 60];
            // The side grows at first and shrinks later.
            if random < if at < 500 { 80 } else { 30 } {
                let kept = if random % 2 == 0 { log.rows().keep(Inline(&row)) } else { Inline(&row) };
                side.push(kept, 0, 0);
                model.push(value);
            } else {
                side.remove(&row, &mut log.rows()).unwrap();
                model.iter().position(|known| *known == value).map(|at| model.remove(at));
            }
            prop_assert_eq!(side.iter().count(), model.len());
            prop_assert!(side.bytes.len() <= INDEX_FROM_BYTES + 2 * model.len() * (HEAD + row.len()));
        }
        side.inline_rows(&mut |row| Ok(log.rows().read(row)?.to_vec())).unwrap();
        let mut left: Vec<u8> = side.iter().map(|kept| kept.row.inlined().unwrap()[0]).collect();
        left.sort_unstable();
        model.sort_unstable();
        prop_assert_eq!(left, model);
    }
}
