//! Restores a table's store from a checkpoint: by a rollback if this worker still has it, else from a hot standby's store, and
//! from snapshot storage as far as that lacks it.

use super::bytes::StateReader;
use super::capture::STATE_CHUNK_VERSION;
use super::crash_points;
use super::encoded::EncodedTable;
use super::retained::{RetainedState, free_in_background};
use super::row_log::RowLogSummary;
use super::runs::listing::{RunListings, groups_of, size_of_run};
use super::runs::loader::{SMALL_STATE_BYTES, StateLoader};
use super::runs::read::RunSet;
use super::runs::{DueOf, Loading};
use super::store::record::{StateRecord, hash_of};
use super::store::segment::Segment;
use super::store::{BarrierMark, RecordStore};
use super::table::SmallBytes;
use super::{RestoredState, StateBackend, StateError, StoredTable};
use holdfast_common::inject::{self, bugs, points};
use holdfast_common::keygroup::key_group;
use holdfast_common::markers::STANDBY_PROMOTED;
use holdfast_dataflow::compatibility::expired_by_ttl;
use holdfast_proto::snapshot::{KeyGroupState, KeyedObject};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What restoring needs to know of a table.
pub(super) struct TableKind {
    pub name: &'static str,
    pub ttl_ms: Option<i64>,
    /// [`holdfast_dataflow::compatibility::StateHistory::ttl_from_ms`].
    pub ttl_from_ms: Option<i64>,
    /// What was last changed at this time or before has expired under an earlier TTL.
    pub formerly_expired_ms: i64,
    pub due_of: DueOf,
    /// Whether it has a row log, whose summary is then its directory in a checkpoint.
    pub logs_rows: bool,
}

impl TableKind {
    /// What was last changed at this time or before has expired.
    pub fn expired_ms(&self, clock_ms: i64) -> i64 {
        let by_ttl = expired_by_ttl(self.ttl_ms, self.ttl_from_ms, clock_ms);
        by_ttl.unwrap_or(i64::MIN).max(self.formerly_expired_ms)
    }
}

/// Replaces or fills an empty store. Returns the table's clock.
pub(super) fn restore(table: &mut EncodedTable, state: RestoredState<'_>) -> Result<i64, StateError> {
    let EncodedTable {
        store,
        kind,
        backend,
        burst,
        ..
    } = table;
    let runs = state.stored.iter().flat_map(|stored| &stored.runs);
    if runs.map(size_of_run).sum::<u64>() > SMALL_STATE_BYTES {
        burst.expect_replay();
    }
    let tables = || state.stored.iter().flat_map(|stored| &stored.tables);
    if let Some(other) = tables().find(|table| table.name != kind.name) {
        return Err(StateError::Incompatible(format!(
            "found state table '{}'; expected '{}'",
            other.name, kind.name
        )));
    }
    // A subtask whose clock is behind the others' must not write values that count as expired, or wait for its TTL.
    let least_clock_ms = backend
        .history
        .expired_ms
        .iter()
        .flatten()
        .fold(kind.ttl_from_ms.unwrap_or(0), |least_ms, expired_ms| {
            least_ms.max(expired_ms + 1)
        });
    let mut clock_ms = tables()
        .map(|table| table.clock_ms)
        .fold(least_clock_ms, i64::max);
    let timers_from_ms = tables().filter_map(|table| table.timers_from_ms).min();
    let mut row_log = RowLogSummary::default();
    for table in tables().filter(|_| kind.logs_rows) {
        row_log.add(&table.directory)?;
    }
    let has_new_ttl = !backend.edit.former_ttl_ms.is_empty();
    if has_new_ttl {
        row_log.forget_garbage();
    }
    let retained = backend.retained.as_ref();
    if let Some(kept) = retained.and_then(|retained| retained.take(&backend.owner, state.checkpoint)) {
        // Small state is in the part, which has been read already.
        let fits =
            state.stored.is_some() && kept.memory_bytes_max().is_some() == store.memory_bytes_max().is_some();
        match if fits {
            crash_points::pass(points::STATE_ROLLBACK_BEFORE, kind.name)?;
            kept.rolled_back(state.checkpoint)
        } else {
            Err(Box::new(kept))
        } {
            Ok(kept) => {
                *store = kept;
                if kind.logs_rows && has_new_ttl {
                    store.rows.restored(row_log);
                }
                *store.listings.lock() =
                    RunListings::restored(state.stored.map(|stored| stored.runs).unwrap_or_default());
                crash_points::pass(points::STATE_ROLLBACK_AFTER, kind.name)?;
                return Ok(clock_ms);
            }
            Err(kept) => {
                let bytes = kept.freed_on_drop_bytes();
                free_in_background(kept, bytes);
            }
        }
    }
    let promoted = promote_standby(store, backend, &state)?;
    if kind.logs_rows {
        store.rows.restored(row_log);
    }
    let lost = usize::from(inject::bug(bugs::STATE_LOST_ON_RESTORE));
    for chunk in state.keyed.skip(lost) {
        let chunk = chunk?;
        let chunk_clock_ms = restore_chunk(store, kind, backend.groups, &chunk).map_err(|error| {
            error.context(format!("table '{}', key group {}", chunk.table, chunk.key_group))
        })?;
        clock_ms = clock_ms.max(chunk_clock_ms);
    }
    let mark = BarrierMark {
        checkpoint: state.checkpoint,
        // The job may return to the script that took the checkpoint, and to its TTL.
        expired_ms: match has_new_ttl {
            false => kind.expired_ms(clock_ms),
            true => kind.formerly_expired_ms,
        },
    };
    let Some(stored) = state.stored else {
        return store.restored(mark, None).map(|()| clock_ms);
    };
    let has_failed = retained.is_some_and(|retained| retained.has_failed_load(backend.owner.job));
    let loading = match has_failed || !backend.is_incremental {
        true => Loading::Eager,
        false => stored.reader.loading(),
    };
    let listings = RunListings::restored(stored.runs);
    let is_missing = |keyed: &KeyedObject| groups_of(keyed).any(|group| !promoted.contains(&group));
    let mut runs = RunSet::open(stored.reader, backend.groups, &listings.confirmed, is_missing)?;
    runs.retain(|group, _| !promoted.contains(&group));
    *store.listings.lock() = listings;
    let timers = timers_from_ms.map(|from_ms| (from_ms, kind.due_of));
    let mut loader = StateLoader::new(runs, loading, mark.expired_ms, timers);
    if store.memory_bytes_max().is_none() {
        loader = loader.in_memory();
    }
    store.restored(mark, Some(loader))?;
    if loading != Loading::Eager && store.is_loading() {
        crash_points::pass(points::STATE_LOAD_BEFORE, kind.name)?;
    }
    while loading == Loading::Eager && store.is_loading() {
        (state.check_cancelled)()?;
        store.maintain()?;
    }
    Ok(clock_ms)
}

/// Replaces an empty store by that of the table's hot standby, if this worker is one. Returns the key groups that it has.
fn promote_standby(
    store: &mut RecordStore,
    backend: &StateBackend,
    state: &RestoredState<'_>,
) -> Result<BTreeSet<u32>, StateError> {
    let (owner, checkpoint) = (&backend.owner, state.checkpoint);
    let take = |retained: &Arc<RetainedState>| retained.standbys.take(owner, checkpoint);
    let Some(standby) = backend.retained.as_ref().and_then(take) else {
        return Ok(BTreeSet::new());
    };
    let is_worth = |stored: &&StoredTable| standby.is_worth_promoting(checkpoint, stored, store);
    let Some(stored) = state.stored.as_ref().filter(is_worth) else {
        tracing::info!(job = %owner.job, reason = "it is too far from the checkpoint", "standby is dropped");
        let bytes = standby.store().freed_on_drop_bytes();
        free_in_background(Box::new(standby), bytes);
        return Ok(BTreeSet::new());
    };
    let promoted = standby.promote(checkpoint, stored, state.check_cancelled, store)?;
    let (first_group, groups) = (owner.groups.start, promoted.len());
    tracing::info!(job = %owner.job, %checkpoint, first_group, groups, "{STANDBY_PROMOTED}");
    Ok(promoted)
}

/// Returns the table's clock.
fn restore_chunk(
    store: &mut RecordStore,
    kind: &TableKind,
    groups: u32,
    chunk: &KeyGroupState,
) -> Result<i64, StateError> {
    let mut from = StateReader::new(&chunk.data);
    let version = from.u8()?;
    if chunk.table != kind.name || version != STATE_CHUNK_VERSION {
        let name = kind.name;
        return Err(StateError::Incompatible(format!(
            "unsupported version {version}; expected version {STATE_CHUNK_VERSION} of table '{name}'"
        )));
    }
    let clock_ms = from.i64()?;
    let mut records = Vec::new();
    while from.remaining() > 0 {
        let (key, value) = (from.bytes()?, from.bytes()?);
        if let Some(due_ms) = (kind.due_of)(value)? {
            store.add_restored_timer((due_ms, SmallBytes::from_slice(key)));
        }
        let hash = hash_of(key);
        records.push(StateRecord { hash, key, value });
    }
    if records.is_empty() {
        return Ok(clock_ms);
    }
    records.sort_unstable_by(StateRecord::order);
    let is_elsewhere = |record: &StateRecord<'_>| key_group(record.hash, groups) != chunk.key_group;
    if records.iter().any(is_elsewhere) || records.windows(2).any(|pair| pair[0].key == pair[1].key) {
        return Err(StateError::Corrupt(
            "a key is duplicated, or belongs to another key group".to_owned(),
        ));
    }
    let segment = Segment::build(records.iter().copied(), records.len(), chunk.data.len())?;
    store.push_restored(chunk.key_group, segment)?;
    Ok(clock_ms)
}
