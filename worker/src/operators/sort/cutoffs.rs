//! Drops the rows that are already beyond a bound on `RANK` or `DENSE_RANK`, before a batch job sorts them.
//!
//! It is a cache: the sort has every row that decides a cutoff, and a filter after the sort applies the bound. So it is not
//! stored, and a job with more partitions than it has room for still spills instead of running out of memory.

use crate::keys::canonical::KeyBatch;
use crate::keys::order::OrderEncoder;
use crate::operators::OperatorError;
use crate::state::table::SmallBytes;
use crate::state::values::sorted::CountedTree;
use arrow::array::BooleanArray;
use holdfast_dataflow::operator::{OverWindowSpec, RankBound, SortKey, TiedRanking};
use holdfast_dataflow::rows::RowBatch;
use std::collections::HashMap;

/// The memory of one subtask's cutoffs: half of what it sorts at a time.
const CUTOFF_BYTES_MAX: usize = 16 << 20;
/// About what a partition takes beside its key and its orders.
const PARTITION_BYTES: usize = 128;

/// For each partition the best orders so far, one for each rank up to the bound. The input must be append-only.
pub(super) struct RankCutoffs {
    bound: RankBound,
    key_columns: Vec<usize>,
    order: Vec<SortKey>,
    keys: KeyBatch,
    best: HashMap<Box<[u8]>, CountedTree<SmallBytes>>,
    bytes: usize,
}

impl RankCutoffs {
    /// `None` if the window has no bound.
    pub fn of(window: &OverWindowSpec) -> Option<Self> {
        Some(Self {
            bound: window.bound?,
            key_columns: window.keys.clone(),
            order: window.order.clone(),
            keys: KeyBatch::default(),
            best: HashMap::new(),
            bytes: 0,
        })
    }

    /// The rows that may be within the bound.
    pub fn candidates(&mut self, rows: RowBatch) -> Result<RowBatch, OperatorError> {
        let orders = OrderEncoder::new(&self.order, &rows.batch)?;
        self.keys.fill(&rows.batch, &self.key_columns)?;
        let mut scratch = Vec::new();
        let admits = |row: usize| self.admits(row, orders.row(row, &mut scratch));
        let kept: Vec<bool> = (0..rows.len()).map(admits).collect();
        Ok(rows.filter(&BooleanArray::from(kept))?)
    }

    fn admits(&mut self, row: usize, order: &[u8]) -> bool {
        let key = self.keys.key(row);
        let has_room = self.bytes < CUTOFF_BYTES_MAX;
        let Some(best) = self.best.get_mut(key) else {
            if has_room {
                let mut best = CountedTree::default();
                best.push(SmallBytes::from_slice(order));
                self.bytes += PARTITION_BYTES + key.len() + order_bytes(order);
                self.best.insert(key.into(), best);
            }
            return true;
        };
        let is_full = best.len() as u64 >= self.bound.last;
        if let Some(cutoff) = best.last().filter(|cutoff| is_full && cutoff[..] <= *order) {
            return cutoff[..] == *order;
        }
        let index = best.partition_point(|known| known[..] < *order);
        let shares_rank = self.bound.ranking == TiedRanking::DenseRank
            && best.get(index).is_some_and(|known| known[..] == *order);
        if !shares_rank && (has_room || is_full) {
            best.insert(index, SmallBytes::from_slice(order));
            self.bytes += order_bytes(order);
            if is_full {
                self.bytes -= order_bytes(&best.remove(best.len() - 1));
            }
        }
        true
    }
}

fn order_bytes(order: &[u8]) -> usize {
    size_of::<SmallBytes>() + order.len()
}
