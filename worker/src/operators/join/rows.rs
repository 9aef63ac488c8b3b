//! The rows that a join keeps for one key. Each side's rows are stored contiguously, in arrival order. Of a wide row it
//! may keep only a reference to the row log.
//!
//! A short side is scanned. A long one gets the indexes that its join needs, so that no operation costs more than the rows
//! which it finds. Indexes are not stored.
//!
//! Rows keep their offsets until the side is compacted, so a change set has the new rows and the changed counts of the others.

mod packed;
#[cfg(test)]
pub(super) mod tests;

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::row_log::{GroupRows, RowRef, SoughtRow, StateRow};
use crate::state::table::{ReadRow, Splitting, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental, changes_mismatch};
use hashbrown::HashTable;
use holdfast_common::short_copy::append;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Bytes before each row: its length (4), its pairs (4) and its time (8), all in little endian.
const HEAD: usize = 16;
/// Stands for the length where a reference follows the head.
const LOGGED: u32 = u32::MAX;
/// Replaces the match count of a row that was removed, until its space is reclaimed.
const GONE: u32 = u32::MAX;
/// Pairs are counted modulo 2^31, so that no count is [`GONE`].
const PAIRS_MASK: u32 = u32::MAX >> 1;
/// Bytes from which on a side is long.
const INDEX_FROM_BYTES: usize = 4096;
/// The bits in the first byte of a stored value: it has a due time, and its sides are [`packed`].
const HAS_DUE_TIME: u8 = 1;
const IS_PACKED: u8 = 2;

/// The rows of both sides for one key.
#[derive(Clone, Default)]
pub struct KeyRows {
    /// Left and right.
    pub sides: [SideRows; 2],
    /// When the first row is to be forgotten, in a join that is bounded in time.
    pub due_ms: Option<i64>,
}

#[derive(Clone, Default)]
pub struct SideRows {
    bytes: Vec<u8>,
    /// Rows that are not gone.
    len: u32,
    /// Added to the pairs of every row, see [`Self::count_all`].
    shared_pairs: u32,
    index: Option<Box<SideIndex>>,
}

/// The offsets of rows by their hash. Some may be of rows that are gone.
type ByValue = HashTable<(u64, SmallVec<usize, 2>)>;

/// What a long side, or a side of a chunked value, knows of its rows. Compaction drops it.
#[derive(Clone, Default)]
struct SideIndex {
    /// All rows before this offset are gone.
    first: usize,
    /// Bytes of the rows that are gone.
    gone_bytes: usize,
    /// From the first retraction on: a changing table is often joined by a key with few values.
    by_value: Option<ByValue>,
    /// In an interval join.
    by_time: Option<BTreeSet<ScanCursor>>,
    /// The rows before this offset are in earlier change sets.
    stored_end: usize,
    /// The offsets of those among them whose pairs have changed since, or that are gone.
    recounted: Vec<usize>,
}

/// The hash table uses the highest bits of a hash too.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

fn add_value(by_value: &mut ByValue, row: StateRow<'_>, offset: usize) {
    let hash = spread(row.hash());
    let entry = by_value.entry(hash, |(known, _)| *known == hash, |(known, _)| *known);
    entry.or_insert((hash, SmallVec::new())).get_mut().1.push(offset);
}

/// The row at which a scan goes on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanCursor {
    time_ms: i64,
    offset: usize,
}

impl ScanCursor {
    /// Before all rows.
    pub const START: Self = Self {
        time_ms: i64::MIN,
        offset: 0,
    };
}

pub struct StoredRow<'a> {
    pub row: StateRow<'a>,
    /// In how many pairs it is. Only counted where the join's result depends on it.
    pub pairs: u32,
    /// Its time, or when it came.
    pub time_ms: i64,
    pub offset: usize,
    /// The offset of the next row.
    pub next: usize,
}

impl StoredRow<'_> {
    /// Where a scan goes on that has stopped at it.
    pub fn cursor(&self) -> ScanCursor {
        ScanCursor {
            time_ms: self.time_ms,
            offset: self.offset,
        }
    }
}

impl SideRows {
    /// How many rows there are.
    pub fn len(&self) -> u32 {
        self.len
    }

    #[inline]
    fn is_long(&self) -> bool {
        self.bytes.len() >= INDEX_FROM_BYTES
    }

    /// The first row from `offset` on, which is 0 or a row's `next`.
    #[inline]
    pub fn at(&self, offset: usize) -> Option<StoredRow<'_>> {
        let mut kept = self.read(
            self.index
                .as_ref()
                .map_or(offset, |index| offset.max(index.first)),
        )?;
        while kept.pairs == GONE {
            kept = self.read(kept.next)?;
        }
        Some(kept)
    }

    #[inline]
    fn read(&self, offset: usize) -> Option<StoredRow<'_>> {
        #[cfg(test)]
        tests::READS.set(tests::READS.get() + 1);
        let (len, rest) = self.bytes.get(offset..)?.split_first_chunk()?;
        let (pairs, rest) = rest.split_first_chunk()?;
        let (time_ms, rest) = rest.split_first_chunk()?;
        let (row, len) = match u32::from_le_bytes(*len) {
            LOGGED => (
                StateRow::Logged(RowRef::from_bytes(rest.first_chunk()?)),
                RowRef::BYTES,
            ),
            len => (StateRow::Inline(rest.get(..len as usize)?), len as usize),
        };
        Some(StoredRow {
            row,
            pairs: match u32::from_le_bytes(*pairs) {
                GONE => GONE,
                own => own.wrapping_add(self.shared_pairs) & PAIRS_MASK,
            },
            time_ms: i64::from_le_bytes(*time_ms),
            offset,
            next: offset + HEAD + len,
        })
    }

    /// All rows, in the order of their arrival.
    pub fn iter(&self) -> impl Iterator<Item = StoredRow<'_>> {
        std::iter::successors(self.at(0), |kept| self.at(kept.next))
    }

    /// Visits the rows of some times from `cursor` on, for as long as `visit` returns true.
    #[inline]
    pub fn scan(
        &self,
        times_ms: RangeInclusive<i64>,
        cursor: ScanCursor,
        mut visit: impl FnMut(&StoredRow<'_>) -> Result<bool, StateError>,
    ) -> Result<(), StateError> {
        if let Some(by_time) = self.by_time() {
            let earliest = ScanCursor {
                time_ms: *times_ms.start(),
                offset: 0,
            };
            let found = by_time.range(cursor.max(earliest)..);
            let found = found.take_while(|row| row.time_ms <= *times_ms.end());
            for kept in found.filter_map(|row| self.read(row.offset)) {
                if !visit(&kept)? {
                    break;
                }
            }
            return Ok(());
        }
        let mut offset = cursor.offset;
        while let Some(kept) = self.at(offset) {
            if times_ms.contains(&kept.time_ms) && !visit(&kept)? {
                break;
            }
            offset = kept.next;
        }
        Ok(())
    }

    #[inline]
    fn by_time(&self) -> Option<&BTreeSet<ScanCursor>> {
        self.index.as_ref()?.by_time.as_ref()
    }

    /// Whether [`Self::index_times`] has work.
    #[inline]
    pub fn lacks_time_index(&self) -> bool {
        self.is_long() && self.by_time().is_none()
    }

    /// Lets a long side find its rows by their times. A scan must not be in progress.
    pub fn index_times(&mut self) {
        if self.lacks_time_index() {
            let by_time = self.iter().map(|kept| kept.cursor()).collect();
            self.index.get_or_insert_default().by_time = Some(by_time);
        }
    }

    /// Counts one pair more or less for the row at `offset`. True if that is its first, or was its last.
    pub fn count(&mut self, offset: usize, adds: bool) -> bool {
        let before = self.read(offset).map_or(0, |kept| kept.pairs);
        let after = before.saturating_add_signed(if adds { 1 } else { -1 });
        let own = after.min(PAIRS_MASK).wrapping_sub(self.shared_pairs) & PAIRS_MASK;
        self.recount(offset, own);
        (before == 0) != (after == 0)
    }

    /// Sets a row's own count of pairs.
    #[inline]
    fn recount(&mut self, offset: usize, own: u32) {
        set_pairs(&mut self.bytes, offset, own);
        if let Some(index) = &mut self.index
            && offset < index.stored_end
        {
            index.recounted.push(offset);
            // The whole side would cost little more.
            if index.recounted.len() * HEAD > index.stored_end {
                index.stored_end = 0;
                index.recounted = Vec::new();
            }
        }
    }

    /// Counts one pair more or less for all rows, in constant time. Each has a pair before and after.
    pub fn count_all(&mut self, adds: bool) {
        self.shared_pairs = self.shared_pairs.wrapping_add_signed(if adds { 1 } else { -1 });
    }

    #[inline]
    pub fn push(&mut self, row: StateRow<'_>, pairs: u32, time_ms: i64) {
        if let Some(index) = &mut self.index {
            let offset = self.bytes.len();
            if let Some(by_value) = &mut index.by_value {
                add_value(by_value, row, offset);
            }
            if let Some(by_time) = &mut index.by_time {
                by_time.insert(ScanCursor { time_ms, offset });
            }
        }
        let own = pairs.wrapping_sub(self.shared_pairs) & PAIRS_MASK;
        self.len += 1;
        put_row(&mut self.bytes, row, own, time_ms);
    }

    /// Marks the row at `offset` as gone; the others stay where they are. Returns its pairs, unless it was gone already.
    pub fn discard(&mut self, offset: usize, log: &mut GroupRows<'_>) -> Option<u32> {
        let kept = self.read(offset).filter(|kept| kept.pairs != GONE)?;
        let (pairs, cursor, next) = (kept.pairs, kept.cursor(), kept.next);
        log.release(kept.row);
        self.recount(offset, GONE);
        self.len -= 1;
        if self.is_long() {
            let first = self.at(0).map_or(self.bytes.len(), |kept| kept.offset);
            let index = self.index.get_or_insert_default();
            index.first = first;
            index.gone_bytes += next - offset;
            if let Some(by_time) = &mut index.by_time {
                by_time.remove(&cursor);
            }
        }
        Some(pairs)
    }

    /// Takes out a row with these values, and returns its pairs; `None` if there is no such row.
    pub fn remove(&mut self, row: &[u8], log: &mut GroupRows<'_>) -> Result<Option<u32>, StateError> {
        let sought = SoughtRow::new(row);
        let found = match self.is_long() {
            true => self.take_offset(&sought, log)?,
            false => self.find_offset(&sought, log)?,
        };
        let Some(offset) = found else {
            return Ok(None);
        };
        let pairs = self.discard(offset, log);
        self.compact();
        Ok(pairs)
    }

    fn find_offset(&self, row: &SoughtRow<'_>, log: &mut GroupRows<'_>) -> Result<Option<usize>, StateError> {
        for kept in self.iter() {
            if log.is(kept.row, row)? {
                return Ok(Some(kept.offset));
            }
        }
        Ok(None)
    }

    /// Takes the newest row with these values out of the index by value.
    fn take_offset(
        &mut self,
        row: &SoughtRow<'_>,
        log: &mut GroupRows<'_>,
    ) -> Result<Option<usize>, StateError> {
        let mut by_value = self
            .index
            .get_or_insert_default()
            .by_value
            .take()
            .unwrap_or_else(|| {
                let mut by_value = ByValue::new();
                self.iter()
                    .for_each(|kept| add_value(&mut by_value, kept.row, kept.offset));
                by_value
            });
        let hash = spread(row.hash());
        let live = |offset: &usize| self.read(*offset).filter(|kept| kept.pairs != GONE);
        let mut found = None;
        if let Some((_, offsets)) = by_value.find_mut(hash, |(known, _)| *known == hash) {
            // Expired rows would be passed again by every search.
            while offsets.last().is_some_and(|offset| live(offset).is_none()) {
                offsets.pop();
            }
            for at in (0..offsets.len()).rev() {
                if let Some(kept) = live(&offsets[at])
                    && log.is(kept.row, row)?
                {
                    found = Some(offsets.remove(at));
                    break;
                }
            }
        }
        self.index.get_or_insert_default().by_value = Some(by_value);
        Ok(found)
    }

    /// Offers the rows up to `last_ms` to `forget`, and takes out those for which it returns true; once it has returned false
    /// it returns nothing else. Returns the earliest time that is left.
    ///
    /// A long side has either its rows in the order of their times, or an index by time.
    pub fn forget_until(
        &mut self,
        last_ms: i64,
        log: &mut GroupRows<'_>,
        mut forget: impl FnMut(&StoredRow<'_>) -> bool,
    ) -> Option<i64> {
        let mut earliest_ms = None;
        if !self.is_long() {
            self.retain(|kept| {
                let stays = kept.time_ms > last_ms || !forget(kept);
                if stays {
                    earliest_ms = Some(kept.time_ms.min(earliest_ms.unwrap_or(i64::MAX)));
                } else {
                    log.release(kept.row);
                }
                stays
            });
            return earliest_ms;
        }
        while let Some(kept) = self.earliest() {
            if kept.time_ms > last_ms || !forget(&kept) {
                earliest_ms = Some(kept.time_ms);
                break;
            }
            self.discard(kept.offset, log);
        }
        self.compact();
        earliest_ms
    }

    fn earliest(&self) -> Option<StoredRow<'_>> {
        match self.by_time() {
            Some(by_time) => self.read(by_time.first()?.offset),
            None => self.at(0),
        }
    }

    /// Frees the rows that are gone: at once in a short side, and in a long one when they are half of it.
    fn compact(&mut self) {
        let gone_bytes = self.index.as_ref().map_or(0, |index| index.gone_bytes);
        if !self.is_long() || self.len == 0 || 2 * gone_bytes > self.bytes.len() {
            self.retain(|_| true);
        }
    }

    /// Keeps the rows for which `keep` is true.
    fn retain(&mut self, mut keep: impl FnMut(&StoredRow<'_>) -> bool) {
        (self.index, self.len) = (None, 0);
        let (mut offset, mut len) = (0, 0);
        while let Some(kept) = self.at(offset) {
            let place = kept.offset..kept.next;
            offset = kept.next;
            if keep(&kept) {
                self.bytes.copy_within(place.clone(), len);
                len += place.len();
                self.len += 1;
            }
        }
        self.bytes.truncate(len);
        self.bytes.shrink_to(2 * len);
    }

    fn heap_bytes(&self) -> usize {
        let by_value = self.index.as_ref().and_then(|index| index.by_value.as_ref());
        let recounted = self.index.as_ref().map_or(0, |index| index.recounted.capacity());
        self.bytes.capacity()
            + recounted * size_of::<usize>()
            + by_value.map_or(0, HashTable::allocation_size)
            + self
                .by_time()
                .map_or(0, |by_time| 2 * by_time.len() * size_of::<ScanCursor>())
    }

    fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        for kept in std::mem::take(self).iter() {
            let row = conversion.convert(kept.row.inlined()?)?;
            self.push(StateRow::Inline(&row), kept.pairs, kept.time_ms);
        }
        Ok(())
    }

    fn log_rows(&mut self, log: &mut GroupRows<'_>) {
        let wide = self.iter().filter(|kept| log.accepts(kept.row));
        let (count, bytes) = wide.fold((0, 0), |(count, bytes), kept| {
            (count + 1, bytes + kept.row.row_bytes())
        });
        if count == 0 {
            return;
        }
        let before = std::mem::take(self);
        self.bytes
            .reserve_exact(before.bytes.len() - bytes + count * RowRef::BYTES);
        for kept in before.iter() {
            self.push(log.keep(kept.row), kept.pairs, kept.time_ms);
        }
    }

    fn inline_rows(&mut self, read: ReadRow<'_>) -> Result<(), StateError> {
        if self.iter().all(|kept| kept.row.logged().is_none()) {
            return Ok(());
        }
        for kept in std::mem::take(self).iter() {
            match kept.row {
                StateRow::Logged(row) => self.push(StateRow::Inline(&read(row)?), kept.pairs, kept.time_ms),
                inline => self.push(inline, kept.pairs, kept.time_ms),
            }
        }
        Ok(())
    }

    /// Reads a side as release 0.4.0 stored it: its bytes in memory, with each row's whole count.
    fn decode_unpacked(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut side = Self {
            bytes: from.bytes()?.to_vec(),
            ..Self::default()
        };
        // Counts the rows, and drops those that are gone.
        side.retain(|_| true);
        Ok(side)
    }
}

/// A change set has the side's bytes as they are in memory, with the rows that are gone.
impl Incremental for SideRows {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        let index = self.index.get_or_insert_default();
        let stored_end = std::mem::replace(&mut index.stored_end, self.bytes.len());
        let first_new = if out.omits_stored(stored_end > 0) {
            stored_end
        } else {
            0
        };
        out.size(first_new);
        out.bytes(&self.bytes[first_new..]);
        // Appended rows make nothing obsolete, so they earn no new copy of a side that only grows.
        if first_new > 0 && index.gone_bytes == 0 {
            out.count_growth(self.bytes.len() - first_new);
        }
        let mut recounted = std::mem::take(&mut index.recounted);
        recounted.retain(|offset| *offset < first_new);
        recounted.sort_unstable();
        recounted.dedup();
        out.size(recounted.len());
        for offset in recounted {
            out.size(offset);
            out.out.extend_from_slice(&self.bytes[offset + 4..offset + 8]);
        }
        out.u32(self.len);
        out.u32(self.shared_pairs);
        out.size(index.first);
        out.size(index.gone_bytes);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let first_new = from.size()?;
        if first_new > self.bytes.len() {
            return Err(changes_mismatch());
        }
        self.bytes.truncate(first_new);
        self.bytes.extend_from_slice(from.bytes()?);
        for _ in 0..from.size()? {
            let offset = from.size()?;
            if offset.saturating_add(HEAD) > first_new {
                return Err(changes_mismatch());
            }
            set_pairs(&mut self.bytes, offset, from.u32()?);
        }
        self.len = from.u32()?;
        self.shared_pairs = from.u32()?;
        self.index = Some(Box::new(SideIndex {
            first: from.size()?,
            gone_bytes: from.size()?,
            stored_end: self.bytes.len(),
            ..SideIndex::default()
        }));
        Ok(())
    }
}

#[inline]
fn row_head(len: u32, pairs: u32, time_ms: i64) -> [u8; HEAD] {
    (u128::from(time_ms.cast_unsigned()) << 64 | u128::from(pairs) << 32 | u128::from(len)).to_le_bytes()
}

#[inline(always)]
fn put_row(bytes: &mut Vec<u8>, row: StateRow<'_>, pairs: u32, time_ms: i64) {
    match row {
        StateRow::Inline(row) => {
            bytes.reserve(HEAD + row.len());
            bytes.extend_from_slice(&row_head(row.len() as u32, pairs, time_ms));
            append(bytes, row);
        }
        StateRow::Logged(row) => {
            bytes.extend_from_slice([row_head(LOGGED, pairs, time_ms), row.to_bytes()].as_flattened());
        }
    }
}

fn set_pairs(bytes: &mut [u8], offset: usize, pairs: u32) {
    bytes[offset + 4..offset + 8].copy_from_slice(&pairs.to_le_bytes());
}

impl KeyRows {
    /// Gives the rows the columns of the current layout. `conversions` are by side and version.
    pub fn convert(
        &mut self,
        conversions: &[Vec<RowConversion>; 2],
        version: usize,
    ) -> Result<(), StateError> {
        if conversions[0][version].is_swapped {
            self.sides.reverse();
        }
        let mut sides = self.sides.iter_mut().zip(conversions);
        sides.try_for_each(|(side, conversions)| side.convert(&conversions[version]))
    }

    /// Asks the processor for what a row of `side` will touch: the end of its own side, and the beginning of the other.
    #[inline]
    pub fn prefetch_for(&self, side: usize) {
        let (own, other) = (&self.sides[side].bytes, &self.sides[1 - side].bytes);
        // A prefetch of the dangling pointer of an empty vector walks the page table each time.
        if !own.is_empty() {
            prefetch_index(own, own.len());
            prefetch_index(own, own.len() + 48);
        }
        if !other.is_empty() {
            prefetch_index(other, 0);
        }
    }
}

impl StateValue for KeyRows {
    const LOGS_ROWS: bool = true;

    fn log_rows(&mut self, log: &mut GroupRows<'_>) {
        self.sides.iter_mut().for_each(|side| side.log_rows(log));
    }

    fn visit_logged(&self, visit: &mut dyn FnMut(RowRef)) {
        let rows = self.sides.iter().flat_map(SideRows::iter);
        rows.filter_map(|kept| kept.row.logged()).for_each(visit);
    }

    fn inline_rows(&mut self, read: ReadRow<'_>) -> Result<(), StateError> {
        self.sides.iter_mut().try_for_each(|side| side.inline_rows(read))
    }

    fn splitting(&self, has_ttl: bool) -> Splitting {
        let is_one_pair = self.sides.iter().all(|side| side.len <= 1);
        match has_ttl && is_one_pair {
            true => Splitting::Usual,
            false => Splitting::Early,
        }
    }

    fn is_empty(&self) -> bool {
        self.sides.iter().all(|side| side.len == 0)
    }

    fn heap_bytes(&self) -> usize {
        self.sides.iter().map(SideRows::heap_bytes).sum()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    fn prefetch(&self) {
        for side in self.sides.iter().filter(|side| !side.bytes.is_empty()) {
            for offset in (0..side.bytes.len().min(512) + 48).step_by(64) {
                prefetch_index(&side.bytes, offset);
            }
        }
    }

    fn encode(&self, out: &mut StateWriter) {
        match self.due_ms {
            Some(due_ms) => {
                out.u8(IS_PACKED | HAS_DUE_TIME);
                out.i64(due_ms);
            }
            None => out.u8(IS_PACKED),
        }
        self.sides.iter().for_each(|side| side.encode_packed(out));
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let bits = from.u8()?;
        let due_ms = (bits & HAS_DUE_TIME != 0).then(|| from.i64()).transpose()?;
        let sides = match bits & IS_PACKED {
            0 => [SideRows::decode_unpacked(from)?, SideRows::decode_unpacked(from)?],
            _ => [SideRows::decode_packed(from)?, SideRows::decode_packed(from)?],
        };
        Ok(Self { sides, due_ms })
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for KeyRows {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        out.time(self.due_ms);
        self.sides.iter_mut().for_each(|side| side.encode_changes(out));
        out.whole_bytes = Some(self.sides.iter().map(|side| side.bytes.len()).sum());
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.due_ms = from.time()?;
        self.sides
            .iter_mut()
            .try_for_each(|side| side.apply_changes(from))
    }
}
