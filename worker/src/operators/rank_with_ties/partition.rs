//! The sorted rows of one partition, and how changes of them change the rows within a bound.
//!
//! No rank is stored: a row's `RANK` follows from the index of its first peer, and its `DENSE_RANK` from the index of its order
//! among the distinct ones. A change costs logarithmic time, and then only the rows that it emits.

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{SmallBytes, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::inline_bytes::InlineBytes;
use crate::state::values::logged::{LoggedTree, StoredItem};
use holdfast_dataflow::operator::{RankBound, RankWithTiesSpec, TiedRanking};
use holdfast_dataflow::rows::RowKind;

/// The rows of a partition in their order. Over append-only input, those beyond the bound are not kept.
#[derive(Clone, Default)]
pub(super) struct TiedPartition {
    /// Peers are in the order of their values, so a retraction finds its row among any number of them.
    rows: LoggedTree<TiedRow>,
    /// The distinct orders of the rows. Empty unless [`RankWithTiesSpec::needs_dense_rank`].
    orders: LoggedTree<SmallBytes>,
}

/// Bytes that sort as the row does, then the row.
#[derive(Clone, Default)]
pub(super) struct TiedRow {
    bytes: InlineBytes<46>,
    order_len: u32,
}

/// Both ranks of a row, or the amounts by which they change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TiedRanks {
    rank: i64,
    dense_rank: i64,
}

/// Where the changes of a batch have landed, by the indexes that the rows have afterwards.
struct AppliedChanges {
    /// The rows that were added, ascending.
    added: Vec<usize>,
    /// From each of these indexes up to the next one, the ranks of the other rows have grown by so much.
    shifts: Vec<(usize, TiedRanks)>,
}

impl TiedRow {
    #[inline]
    pub fn new(order: &[u8], row: &[u8]) -> Self {
        let mut new = Self::default();
        new.bytes.set(order, row);
        new.order_len = order.len() as u32;
        new
    }

    /// No order is the beginning of another one, so these sort by the order first.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline]
    fn order(&self) -> &[u8] {
        &self.bytes[..self.order_len as usize]
    }

    fn row(&self) -> &[u8] {
        &self.bytes[self.order_len as usize..]
    }
}

impl StoredItem for TiedRow {
    fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.bytes(self.order());
        out.bytes(self.row());
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let order = from.bytes()?;
        Ok(Self::new(order, from.bytes()?))
    }
}

impl TiedRanks {
    pub fn of(self, ranking: TiedRanking) -> i64 {
        match ranking {
            TiedRanking::Rank => self.rank,
            TiedRanking::DenseRank => self.dense_rank,
        }
    }

    fn before(self, shift: Self) -> Self {
        Self {
            rank: self.rank - shift.rank,
            dense_rank: self.dense_rank - shift.dense_rank,
        }
    }
}

impl TiedPartition {
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(TiedRow::row)
    }

    /// Whether a row of this order is within the bound, or would be.
    #[inline]
    pub fn admits(&self, order: &[u8], bound: RankBound) -> bool {
        self.cutoff(bound).is_none_or(|cutoff| order <= cutoff)
    }

    /// How often the partition has this row.
    pub fn copies_of(&self, row: &TiedRow) -> i64 {
        let first = self.rows.partition_point(|known| known.bytes() < row.bytes());
        (self.rows.partition_point(|known| known.bytes() <= row.bytes()) - first) as i64
    }

    /// Adds so many copies of each row, or removes them if the number is negative. The rows are distinct and ascending. `emit`
    /// gets the changes of the result.
    pub fn apply(
        &mut self,
        spec: &RankWithTiesSpec,
        changes: &[(&TiedRow, i64)],
        emit: &mut impl FnMut(RowKind, &[u8], TiedRanks) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        for &(row, copies) in changes {
            if copies < 0 && self.admits(row.order(), spec.bound) {
                let ranks = self.ranks(row.order(), spec);
                (copies..0).try_for_each(|_| emit(RowKind::Delete, row.row(), ranks))?;
            }
        }
        let old_cutoff = self.cutoff(spec.bound).map(SmallBytes::from_slice);
        let AppliedChanges { added, shifts } = self.store(changes, spec.needs_dense_rank());
        let old_end = self.end_of(old_cutoff.as_deref());
        let new_end = self.end_of(self.cutoff(spec.bound));
        for (at, &(start, shift)) in shifts.iter().enumerate() {
            let is_renumbered = spec.numbers.iter().any(|ranking| shift.of(*ranking) != 0);
            let first = match is_renumbered {
                true => start,
                false => start.max(old_end.min(new_end)),
            };
            let next_start = shifts.get(at + 1).map_or(usize::MAX, |(start, _)| *start);
            let indexes = first..next_start.min(old_end.max(new_end));
            for (index, row) in indexes.zip(self.rows.iter_from(first)) {
                if added.binary_search(&index).is_ok() {
                    continue;
                }
                let ranks = self.ranks(row.order(), spec);
                match (index < old_end, index < new_end) {
                    (true, true) => {
                        emit(RowKind::UpdateBefore, row.row(), ranks.before(shift))?;
                        emit(RowKind::UpdateAfter, row.row(), ranks)?;
                    }
                    (true, false) => emit(RowKind::Delete, row.row(), ranks.before(shift))?,
                    (false, _) => emit(RowKind::Insert, row.row(), ranks)?,
                }
            }
        }
        let shown = added.into_iter().take_while(|index| *index < new_end);
        for row in shown.filter_map(|index| self.rows.get(index)) {
            emit(RowKind::Insert, row.row(), self.ranks(row.order(), spec))?;
        }
        if !spec.retracts {
            self.truncate(new_end);
        }
        Ok(())
    }

    /// Gives the rows the columns of an updated job. Peers may then sort differently.
    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        let mut rows = Vec::with_capacity(self.rows.len());
        for stored in std::mem::take(&mut self.rows).iter() {
            rows.push(TiedRow::new(stored.order(), &conversion.convert(stored.row())?));
        }
        rows.sort_by(|a, b| a.bytes().cmp(b.bytes()));
        rows.into_iter().for_each(|row| self.rows.push(row));
        Ok(())
    }

    /// The order of the last rows within the bound; `None` while the bound has room for a row after all others.
    #[inline]
    fn cutoff(&self, bound: RankBound) -> Option<&[u8]> {
        let index = usize::try_from(bound.last.saturating_sub(1)).ok()?;
        match bound.ranking {
            TiedRanking::Rank => self.rows.get(index).map(TiedRow::order),
            TiedRanking::DenseRank => self.orders.get(index).map(|order| &order[..]),
        }
    }

    /// The index after the rows up to this order, or after all rows.
    fn end_of(&self, order: Option<&[u8]>) -> usize {
        order.map_or(self.rows.len(), |order| {
            self.rows.partition_point(|row| row.order() <= order)
        })
    }

    /// The ranks of an order, as far as they are emitted.
    fn ranks(&self, order: &[u8], spec: &RankWithTiesSpec) -> TiedRanks {
        if spec.numbers.is_empty() {
            return TiedRanks::default();
        }
        TiedRanks {
            rank: self.rows.partition_point(|row| row.order() < order) as i64 + 1,
            dense_rank: self.orders.partition_point(|known| known[..] < *order) as i64 + 1,
        }
    }

    /// Changes ascend, so none moves a row before it.
    fn store(&mut self, changes: &[(&TiedRow, i64)], keeps_orders: bool) -> AppliedChanges {
        let mut shift = TiedRanks::default();
        let mut applied = AppliedChanges {
            added: Vec::new(),
            shifts: vec![(0, shift)],
        };
        for peers in changes.chunk_by(|(a, _), (b, _)| a.order() == b.order()) {
            for &(row, copies) in peers {
                let first = self.rows.partition_point(|known| known.bytes() < row.bytes());
                for (index, _) in (first..).zip(0..copies) {
                    self.rows.insert(index, row.clone());
                    applied.added.push(index);
                }
                for _ in copies..0 {
                    self.rows.remove(first);
                }
                shift.rank += copies;
            }
            let order = peers[0].0.order();
            let end = self.end_of(Some(order));
            if keeps_orders {
                let last = end.checked_sub(1).and_then(|last| self.rows.get(last));
                let has_rows = last.is_some_and(|row| row.order() == order);
                shift.dense_rank += self.store_order(order, has_rows);
            }
            applied.shifts.push((end, shift));
        }
        applied
    }

    /// Keeps an order exactly if it has rows. Returns by how much the number of orders has grown.
    fn store_order(&mut self, order: &[u8], has_rows: bool) -> i64 {
        let index = self.orders.partition_point(|known| known[..] < *order);
        let is_known = self.orders.get(index).is_some_and(|known| known[..] == *order);
        match (is_known, has_rows) {
            (false, true) => self.orders.insert(index, SmallBytes::from_slice(order)),
            (true, false) => drop(self.orders.remove(index)),
            _ => {}
        }
        i64::from(has_rows) - i64::from(is_known)
    }

    /// Keeps the first `len` rows and their orders.
    fn truncate(&mut self, len: usize) {
        for index in (len..self.rows.len()).rev() {
            self.rows.remove(index);
        }
        let last = self.rows.last().map(TiedRow::order);
        let kept = self.orders.partition_point(|order| Some(&order[..]) <= last);
        for index in (kept..self.orders.len()).rev() {
            self.orders.remove(index);
        }
    }
}

impl StateValue for TiedPartition {
    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes() + self.orders.heap_bytes()
    }

    fn encode(&self, out: &mut StateWriter) {
        self.rows.encode(out);
        self.orders.encode(out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            rows: LoggedTree::decode(from)?,
            orders: LoggedTree::decode(from)?,
        })
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for TiedPartition {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        self.rows.encode_changes(out);
        self.orders.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.rows.apply_changes(from)?;
        self.orders.apply_changes(from)
    }
}
