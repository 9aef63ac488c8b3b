//! Collects the garbage of a table's row log. A row is live if a value of its key group refers to it: the changed one in the
//! working set, or else the one in the store.

use super::StateValue;
use super::scan::TableScan;
use super::working_set::WorkingSet;
use crate::state::StateError;
use crate::state::encoded::EncodedTable;
use crate::state::row_log::RowRef;
use holdfast_common::keygroup::{key_group, key_hash};
use std::collections::BTreeMap;

/// Bytes of rows that one step collects, unless one key group has more: a task does not pause for long.
const STEP_BYTES: usize = 4 << 20;
/// Values that expire in the store release no rows, so each key group is collected so many times in a TTL.
const COLLECTIONS_PER_TTL: i64 = 2;
/// Key groups take their turns in so many sets.
const TURNS: i64 = 16;

/// Queues the key groups whose turn has come since the table's clock was at `before_ms`. A restore continues the turns.
pub(super) fn queue_expiring(table: &mut EncodedTable, before_ms: i64) {
    let Some(ttl_ms) = table.kind.ttl_ms else {
        return;
    };
    let turn_ms = (ttl_ms / (COLLECTIONS_PER_TTL * TURNS)).max(1);
    for turn in (before_ms / turn_ms..table.clock_ms / turn_ms).take(TURNS as usize) {
        let groups = table.backend.owner.groups.clone();
        for group in groups.filter(|group| i64::from(*group) % TURNS == turn % TURNS) {
            table.store.rows.make_due(group);
        }
    }
}

/// Collects some of the key groups that are due, between batches.
pub(super) fn collect_due<V: StateValue>(
    working: &WorkingSet<V>,
    table: &mut EncodedTable,
) -> Result<(), StateError> {
    if table.store.is_loading() || !table.store.rows.has_due() {
        return Ok(());
    }
    let due = table.store.rows.take_due(STEP_BYTES);
    if due.is_empty() {
        return Ok(());
    }
    let mut live: BTreeMap<u32, Vec<RowRef>> = due.iter().map(|group| (*group, Vec::new())).collect();
    let groups = table.backend.groups;
    let mut mark = |hash: u64, value: &V| {
        if let Some(rows) = live.get_mut(&key_group(hash, groups)) {
            value.visit_logged(&mut |row| rows.push(row));
        }
    };
    working
        .dirty_entries()
        .for_each(|entry| mark(entry.hash, &entry.value));
    let records = table.store.share_records()?;
    let mut scan = TableScan::new(table.capture_of(records)).of_groups(due);
    while let Some((key, value)) = scan.next_stored::<V>()? {
        let hash = key_hash(key);
        let cached = working.find(hash, key);
        if !cached.is_some_and(|slot| working.entries.get(slot).is_dirty) {
            mark(hash, &value);
        }
    }
    live.into_iter()
        .try_for_each(|(group, rows)| table.store.collect_rows(group, rows))
}
