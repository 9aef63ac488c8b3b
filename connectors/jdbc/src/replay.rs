//! The changes that conflict with other rows while a job replays its input.
//!
//! The table is ahead of a replay, so an old value can collide with a newer row of another key, or miss its parent row. Such a
//! change is set aside, and dropped at its key's next change. The others are written when the job has caught up.

use holdfast_sql_client::{ChangeBuffer, Error, TableDefinition, TableWriter};
use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// No checkpoint completes while a change is set aside, so the wait ends after a checkpoint's default timeout.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The same for the memory of those changes, which are few of all.
const BYTES_MAX: usize = 64 << 20;
/// A replay without a backlog is shorter, as a rule.
const REPORT_AFTER: Duration = Duration::from_secs(10);

type TextRow = Vec<Option<Vec<u8>>>;

struct SetAsideChange {
    /// How many rows the sink was given before it.
    ordinal: u64,
    values: TextRow,
    is_delete: bool,
}

impl SetAsideChange {
    fn bytes(&self) -> usize {
        let texts: usize = self.values.iter().flatten().map(Vec::len).sum();
        size_of::<Self>() + size_of_val(self.values.as_slice()) + texts
    }
}

/// The last change of each key, if that is not written.
pub(super) struct ReplayConflicts<'a> {
    table: &'a TableDefinition,
    by_key: HashMap<TextRow, SetAsideChange>,
    bytes: usize,
    /// Since when there have been any.
    since: Instant,
    /// No more rows of the replay follow the pending ones.
    pub has_caught_up: bool,
}

impl<'a> ReplayConflicts<'a> {
    pub(super) fn new(table: &'a TableDefinition) -> Self {
        Self {
            table,
            by_key: HashMap::new(),
            bytes: 0,
            since: Instant::now(),
            has_caught_up: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// The number of changes that are set aside, once the wait for their successors is long.
    pub(super) fn overdue(&self) -> u64 {
        match self.since.elapsed() >= REPORT_AFTER {
            true => self.by_key.len() as u64,
            false => 0,
        }
    }

    /// Whether it is time to [`Self::settle`].
    pub(super) fn is_due(&self) -> bool {
        self.has_caught_up || self.bytes > BYTES_MAX || (!self.is_empty() && self.since.elapsed() > WAIT_MAX)
    }

    fn key(&self, changes: &ChangeBuffer, row: usize) -> TextRow {
        let value = |column: &usize| changes.rows.value(row, *column).map(Vec::from);
        self.table.key.iter().map(value).collect()
    }

    /// Drops the changes that these later ones replace, and returns their number.
    pub(super) fn supersede(&mut self, changes: &ChangeBuffer, rows: Range<usize>) -> u64 {
        let mut dropped = 0;
        for row in rows {
            if self.is_empty() {
                break;
            }
            let key = self.key(changes, row);
            if let Some(earlier) = self.by_key.remove(&key) {
                self.bytes -= earlier.bytes();
                dropped += 1;
            }
        }
        dropped
    }

    /// Keeps a change that the database has refused. Returns the number of those that it replaces.
    pub(super) fn set_aside(&mut self, changes: &ChangeBuffer, row: usize, ordinal: u64) -> u64 {
        if self.is_empty() {
            self.since = Instant::now();
        }
        let dropped = self.supersede(changes, row..row + 1);
        let change = SetAsideChange {
            ordinal,
            values: changes.rows.row(row).map(|value| value.map(Vec::from)).collect(),
            is_delete: changes.deletes[row],
        };
        self.bytes += change.bytes();
        let key = self.key(changes, row);
        self.by_key.insert(key, change);
        dropped
    }

    /// Removes the changes, and returns them in their order, with their ordinals.
    fn take(&mut self) -> (ChangeBuffer, Vec<u64>) {
        let mut taken: Vec<SetAsideChange> = self.by_key.drain().map(|(_, change)| change).collect();
        taken.sort_unstable_by_key(|change| change.ordinal);
        self.bytes = 0;
        let mut changes = ChangeBuffer::new(self.table.columns.len());
        for change in &taken {
            changes.push(change.values.iter().map(Option::as_deref), change.is_delete);
        }
        (changes, taken.iter().map(|change| change.ordinal).collect())
    }

    /// Writes the changes in any order that the database accepts, and returns the rest with their ordinals.
    ///
    /// A key whose change was set aside still has an older value, which another key may wait for. Two can wait for each other,
    /// because the values by which they once exchanged theirs were set aside too.
    pub(super) async fn settle(
        mut self,
        writer: &mut TableWriter<'_>,
    ) -> Result<(ChangeBuffer, Vec<u64>), Error> {
        let (mut changes, mut ordinals) = self.take();
        loop {
            let count_before = ordinals.len();
            let mut next = 0;
            while let Err(error) = writer.write(&changes, &mut next).await {
                if !error.kind.is_of_row() {
                    return Err(error);
                }
                self.set_aside(&changes, next, ordinals[next]);
                next += 1;
            }
            (changes, ordinals) = self.take();
            if ordinals.len() > 1 && writer.replace(&changes).await? {
                return Ok(self.take());
            }
            if ordinals.len() == count_before {
                return Ok((changes, ordinals));
            }
        }
    }
}
