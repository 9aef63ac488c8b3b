//! A table whose values are in its row log: against the model, and what it costs.

use super::{COMPLETE, KEYS, Subject, changed_keys, step, value};
use crate::state::StateError;
use crate::state::table::ChunkSizes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const ROW_BYTES: usize = 500;
const SPILL_MEMORIES: [Option<usize>; 2] = [None, Some(100_000)];

fn all(keys: u32) -> Vec<u32> {
    (0..keys).collect()
}

impl Subject {
    /// Gives so many keys a logged row each, and takes a checkpoint.
    fn with_logged_rows(keys: u32, spill_memory: Option<usize>, ttl_ms: Option<i64>) -> Self {
        let mut subject = Self::new(spill_memory, ttl_ms);
        subject.backend.chunk_sizes = ChunkSizes::USUAL;
        subject.logs_rows = true;
        subject.restart(true).unwrap();
        subject.update(&all(keys), Some(&value(1, ROW_BYTES, None)));
        subject.checkpoint(0, COMPLETE, |_| {});
        subject
    }

    fn rest(&mut self) {
        self.wait(0);
        while self.table.encoded.store.needs_maintenance() || self.table.encoded.store.rows.has_due() {
            self.wait(0);
        }
    }

    /// Of its pages, in memory and on disk.
    fn log_bytes(&self) -> u64 {
        let log = &self.table.encoded.store.rows;
        log.bytes() as u64 + log.disk_bytes()
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        rng_seed: RngSeed::Fixed(124),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_table_with_logged_rows_holds_what_a_map_holds(
        steps in prop::collection::vec(step(), 0..160),
        keys in prop_oneof![Just(KEYS), Just(20)],
        spill_memory in prop_oneof![Just(None), Just(Some(0)), Just(Some(20_000))],
        ttl_ms in prop::option::of(Just(3000_i64)),
    ) {
        let mut subject = Subject::with_logged_rows(keys, spill_memory, ttl_ms);
        steps.into_iter().for_each(|step| subject.run(step));
        subject.update(&all(KEYS), None);
        subject.fire(1000);
    }
}

#[test]
fn a_new_row_is_written_about_once() {
    for spill_memory in SPILL_MEMORIES {
        let mut subject = Subject::with_logged_rows(2000, spill_memory, None);
        subject.take_bytes_written();
        for first in (2000..22_000).step_by(400) {
            subject.update(
                &Vec::from_iter(first..first + 400),
                Some(&value(2, ROW_BYTES, None)),
            );
            subject.checkpoint(0, COMPLETE, |_| {});
        }
        let ratio = subject.take_bytes_written() as f64 / (20_000 * ROW_BYTES) as f64;
        assert!((1.0..=1.2).contains(&ratio), "{ratio}");
        subject.restart(false).unwrap();
        subject.update(&all(23_000), None);
    }
}

#[test]
fn replaced_rows_leave_memory_disk_and_storage_also_across_restores() {
    for spill_memory in SPILL_MEMORIES {
        let mut subject = Subject::with_logged_rows(4000, spill_memory, None);
        let state_bytes = subject.take_bytes_written();
        for round in 0..200 {
            subject.update(
                &changed_keys(round, 100, 4000),
                Some(&value(round as u8, ROW_BYTES, None)),
            );
            subject.checkpoint(0, COMPLETE, |_| {});
            if round % 10 == 9 {
                subject.restart(round % 20 == 9).unwrap();
            }
            subject.rest();
            let (log_bytes, stored_bytes) = (subject.log_bytes(), subject.objects.bytes());
            let log_bytes_max = state_bytes * if spill_memory.is_some() { 4 } else { 3 };
            assert!(
                log_bytes <= log_bytes_max,
                "round {round}: {log_bytes} of {state_bytes}"
            );
            assert!(
                stored_bytes <= 3 * state_bytes,
                "round {round}: {stored_bytes} of {state_bytes}"
            );
        }
        let ratio = subject.take_bytes_written() as f64 / (5 * state_bytes) as f64;
        assert!(ratio <= 3.5, "{ratio}");
    }
}

#[test]
fn rows_that_are_replaced_before_a_checkpoint_never_reach_the_log() {
    let mut subject = Subject::with_logged_rows(4000, None, None);
    let state_bytes = subject.take_bytes_written();
    for round in 0..2000 {
        subject.update(&all(10), Some(&value(round as u8, ROW_BYTES, None)));
        subject.wait(1);
    }
    subject.checkpoint(0, COMPLETE, |_| {});
    let written_bytes = subject.take_bytes_written();
    assert!(written_bytes < state_bytes / 100, "{written_bytes}");
}

#[test]
fn expired_rows_leave_without_being_read() {
    for spill_memory in SPILL_MEMORIES {
        let mut subject = Subject::with_logged_rows(4000, spill_memory, Some(3200));
        for _ in 0..50 {
            subject.wait(100);
            subject.checkpoint(0, COMPLETE, |_| {});
        }
        subject.rest();
        let (log_bytes, stored_bytes) = (subject.log_bytes(), subject.objects.bytes());
        assert!(
            log_bytes < 2000 && stored_bytes < 2000,
            "{log_bytes}, {stored_bytes}"
        );
    }
}

#[test]
fn a_lazy_restore_reads_only_the_pages_that_it_needs() {
    let mut subject = Subject::with_logged_rows(4000, None, None);
    let state_bytes = subject.take_bytes_written();
    subject.restart(false).unwrap();
    subject.update(&[1, 2, 3], None);
    let read_bytes = subject.take_bytes_read();
    assert!(read_bytes < state_bytes / 25, "{read_bytes}");
}

#[test]
fn a_row_whose_page_is_missing_is_corrupt() {
    let mut subject = Subject::with_logged_rows(100, None, None);
    let slot = subject.table.load(&super::batch(&[7])).unwrap()[0];
    let group = subject.table.key_group(slot);
    subject.table.encoded.store.rows.clear(group);
    assert!(matches!(
        subject.table.get_inlined(slot),
        Err(StateError::Corrupt(_))
    ));
}
