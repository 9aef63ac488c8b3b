//! What a split value costs in the working set, in a spill store and in a lazy restore.

use super::chunked::{Edit, ONLY_PIECES};
use super::{COMPLETE, Subject};
use crate::state::StateError;
use crate::state::spill::{
    EntryVisitor, LookupVisitor, SpillFile, SpillSnapshot, SpillStore, SpillStoreFactory,
};
use crate::testing::spill::InMemoryStoreFactory;
use parking_lot::Mutex;
use std::sync::Arc;

/// Keys that were looked up, and bytes that were written.
#[derive(Default)]
pub(super) struct SpillCounts {
    lookups: usize,
    written_bytes: usize,
}

/// Wraps a spill store or its factory. It counts the use of the store, whose owner may keep nothing in memory.
pub(super) struct CountedSpill<T>(pub T, pub Arc<Mutex<SpillCounts>>);

impl SpillStoreFactory for CountedSpill<Arc<dyn SpillStoreFactory>> {
    fn open(&self) -> Result<Box<dyn SpillStore>, StateError> {
        Ok(Box::new(CountedSpill(self.0.open()?, self.1.clone())))
    }
}

impl SpillStore for CountedSpill<Box<dyn SpillStore>> {
    fn memory_bytes_max(&self) -> usize {
        0
    }

    fn get(&mut self, keys: &[&[u8]], found: LookupVisitor<'_>) -> Result<(), StateError> {
        self.1.lock().lookups += keys.len();
        self.0.get(keys, found)
    }

    fn write(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), StateError> {
        let values = changes.iter().filter_map(|(_, value)| *value);
        self.1.lock().written_bytes += values.map(<[u8]>::len).sum::<usize>();
        self.0.write(changes)
    }

    fn merge(&mut self, bundles: &[(&[u8], &[u8])]) -> Result<(), StateError> {
        self.1.lock().written_bytes += bundles.iter().map(|(_, bundle)| bundle.len()).sum::<usize>();
        self.0.merge(bundles)
    }

    fn scan(&mut self, first: &[u8], visit: EntryVisitor<'_>) -> Result<(), StateError> {
        self.0.scan(first, visit)
    }

    fn freeze(&mut self) -> Result<SpillSnapshot, StateError> {
        self.0.freeze()
    }

    fn spill_file(&self) -> Result<Arc<dyn SpillFile>, StateError> {
        self.0.spill_file()
    }
}

/// Appends twenty rows of 20 bytes to a value that has had `nth` such edits.
fn appending(nth: usize) -> Edit {
    Edit {
        inserted: (20 * nth..20 * (nth + 1)).collect(),
        ..Edit::default()
    }
}

#[test]
fn a_value_with_twenty_pieces_costs_one_lookup_and_a_write_of_its_new_piece() {
    let counts = Arc::<Mutex<SpillCounts>>::default();
    let in_memory: Arc<dyn SpillStoreFactory> = Arc::new(InMemoryStoreFactory(0));
    let mut subject = Subject::new(None, None);
    subject.backend.spill_stores = Some(Arc::new(CountedSpill(in_memory, counts.clone())));
    let mut subject = subject.chunked(ONLY_PIECES);
    (0..20).for_each(|nth| subject.edit(0, &appending(nth)));
    assert_eq!(subject.count_chunks(), 20);
    *counts.lock() = SpillCounts::default();
    subject.edit(0, &appending(20));
    let counts = counts.lock();
    assert_eq!(counts.lookups, 1);
    assert!(
        (400..800).contains(&counts.written_bytes),
        "{}",
        counts.written_bytes
    );
}

#[test]
fn a_lazy_lookup_reads_a_head_and_its_pieces_in_one_block() {
    let mut subject = Subject::new(None, None).chunked(ONLY_PIECES);
    for nth in 0..20 {
        subject.edit(0, &appending(nth));
        subject.table.scan().unwrap();
    }
    subject.checkpoint(0, COMPLETE, |_| {});
    let state_bytes = subject.take_bytes_written();
    subject.restart(false).unwrap();
    subject.take_bytes_read();
    subject.update(&[0], None);
    let read = subject.take_bytes_read();
    assert!((8000..=state_bytes).contains(&read), "{read} of {state_bytes}");
}

#[test]
fn a_split_value_stays_in_the_working_set_only_from_its_second_write_on() {
    let mut subject = Subject::new(None, None).chunked(ONLY_PIECES);
    for (nth, cached) in [(0, 0), (1, 1), (2, 1)] {
        subject.edit(0, &appending(nth));
        subject.checkpoint(0, COMPLETE, |_| {});
        assert_eq!(subject.table.working.index.len(), cached);
        assert_eq!(subject.count_chunks(), nth + 1);
    }
}
