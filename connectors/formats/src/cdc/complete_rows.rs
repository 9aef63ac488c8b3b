//! Decides whether a change of Canal, Maxwell or GoldenGate that lacks a column is older than that column. Otherwise the
//! database has not logged the whole row. Pure.
//!
//! Partitions and files are not read in the order in which they were written, and shards get a column at different times. So
//! the messages' times decide, for each table.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// The part of the input that is being decoded. Its messages are in the order of the database's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InputPart {
    Partition(usize),
    /// Files are read one after the other.
    File(usize),
}

/// Where and when rows have had all columns that the query reads. A table is a hash of its names.
#[derive(Debug, Default)]
pub(super) struct CompleteRows {
    /// By table: the earliest time, or `None` if a message had no time.
    since: BTreeMap<u64, Option<i64>>,
    partitions: BTreeSet<(u64, InputPart)>,
    last: Option<(u64, InputPart)>,
}

impl CompleteRows {
    /// Notes a complete row. Its `time` is in the dialect's own unit.
    #[inline]
    pub(super) fn note(&mut self, table: u64, part: InputPart, time: impl FnOnce() -> Option<i64>) {
        if self.last.replace((table, part)) == Some((table, part)) {
            return;
        }
        let time = time();
        let since = self.since.entry(table).or_insert(time);
        *since = time.min(*since);
        if matches!(part, InputPart::Partition(_)) {
            self.partitions.insert((table, part));
        }
    }

    /// Whether the table had all columns before a change of this time.
    pub(super) fn precede(&self, table: u64, part: InputPart, time: Option<i64>) -> bool {
        let Some(since) = self.since.get(&table) else {
            return false;
        };
        let is_in_same_part = self.last == Some((table, part)) || self.partitions.contains(&(table, part));
        match since.zip(time).map(|(since, time)| since.cmp(&time)) {
            Some(Ordering::Less) => true,
            Some(Ordering::Greater) => false,
            // MySQL logs whole seconds.
            Some(Ordering::Equal) => is_in_same_part,
            None => is_in_same_part || matches!(part, InputPart::File(_)),
        }
    }
}
