//! The results that a step has recorded, and the rows that are emitted for their changes.

use crate::aggregates::{AggregateCall, GroupBatch, GroupState, ResultBuilder};
use crate::keys::column::PhysicalColumn;
use crate::operators::{OperatorError, batch_of};
use crate::state::StateError;
use crate::state::table::StateValue;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::rows::{RowBatch, RowKind};

/// Bytes of results after which a batch goes on in another step: each row of a growing list repeats the whole list.
pub(super) const RESULT_BYTES_MAX: usize = 16 << 20;

/// What some rows did to a group: one of the rows, and the indexes of the results before and after.
pub(super) struct GroupChange {
    pub row: u32,
    pub before: Option<u32>,
    pub after: Option<u32>,
}

impl GroupChange {
    #[inline]
    pub fn new(row: usize, before: Option<u32>) -> Self {
        Self {
            row: row as u32,
            before,
            after: None,
        }
    }
}

/// The results of groups, as they were at some moments. A group without rows has none.
pub(super) struct ResultLog<'a> {
    pub columns: Vec<ResultBuilder<'a>>,
    pub len: u32,
}

impl<'a> ResultLog<'a> {
    /// With memory for so many numeric results.
    pub fn new(calls: &'a [AggregateCall], capacity: usize) -> Self {
        let mut columns: Vec<_> = calls.iter().map(ResultBuilder::new).collect();
        columns.iter_mut().for_each(|column| column.reserve(capacity));
        Self { columns, len: 0 }
    }

    #[inline(always)]
    fn next_index(&mut self) -> u32 {
        self.len += 1;
        self.len - 1
    }

    /// Records the results of a group as they are now, and returns their index.
    #[inline(always)]
    pub fn record(&mut self, batch: &GroupBatch<'_>, group: usize) -> Result<Option<u32>, StateError> {
        if batch.rows(group) == 0 {
            return Ok(None);
        }
        batch.push_result(group, &mut self.columns)?;
        Ok(Some(self.next_index()))
    }

    /// The same for each group of the batch.
    pub fn record_all(&mut self, batch: &GroupBatch<'_>) -> Result<Vec<Option<u32>>, StateError> {
        let mut recorded = Vec::with_capacity(batch.groups());
        let mut indexes = vec![None; batch.groups()];
        for group in (0..batch.groups()).filter(|group| batch.rows(*group) != 0) {
            recorded.push(group as u32);
            indexes[group] = Some(self.next_index());
        }
        batch.push_results(&recorded, &mut self.columns)?;
        Ok(indexes)
    }

    /// The same for a group in the table.
    pub fn record_stored<const INLINE: usize>(
        &mut self,
        group: &GroupState<INLINE>,
    ) -> Result<Option<u32>, StateError> {
        if group.is_empty() {
            return Ok(None);
        }
        group.push_result(&mut self.columns)?;
        Ok(Some(self.next_index()))
    }

    /// The size of the results that are not numbers.
    pub fn bytes(&self) -> usize {
        self.columns.iter().map(ResultBuilder::bytes).sum()
    }

    pub fn finish(self) -> Result<Vec<ArrayRef>, StateError> {
        self.columns.into_iter().map(ResultBuilder::finish).collect()
    }
}

/// Which changes the operator emits.
pub(super) struct GroupOutput {
    pub schema: SchemaRef,
    pub emits_update_before: bool,
    /// Whether an update that changes nothing is emitted. As in Flink, it keeps state further down from expiring.
    pub keeps_alive: bool,
}

impl GroupOutput {
    /// The rows of some changes, whose [`GroupChange::row`] is an index into the columns `keys`.
    pub fn changelog(
        &self,
        keys: &[ArrayRef],
        changes: &[GroupChange],
        results: &[ArrayRef],
    ) -> Result<RowBatch, OperatorError> {
        let columns = results
            .iter()
            .map(PhysicalColumn::new)
            .collect::<Result<Vec<_>, _>>()?;
        let mut rows = Vec::with_capacity(2 * changes.len());
        let mut indexes = Vec::with_capacity(2 * changes.len());
        let mut kinds = Vec::with_capacity(2 * changes.len());
        for change in changes {
            let mut emit = |index: u32, kind: RowKind| {
                rows.push(change.row);
                indexes.push(index);
                kinds.push(kind);
            };
            match (change.before, change.after) {
                (None, None) => {}
                (None, Some(after)) => emit(after, RowKind::Insert),
                (Some(before), None) => emit(before, RowKind::Delete),
                (Some(before), Some(after)) => {
                    let is_same = |column: &PhysicalColumn| column.same(before as usize, after as usize);
                    if self.keeps_alive || !columns.iter().all(is_same) {
                        if self.emits_update_before {
                            emit(before, RowKind::UpdateBefore);
                        }
                        emit(after, RowKind::UpdateAfter);
                    }
                }
            }
        }
        let is_in_order = indexes.is_sorted_by(|a, b| a < b);
        let (rows, indexes) = (UInt32Array::from(rows), UInt32Array::from(indexes));
        let keys = keys.iter().map(|key| take(key, &rows, None));
        let are_all = |column: &ArrayRef| is_in_order && column.len() == indexes.len();
        let results = results.iter().map(|column| match are_all(column) {
            true => Ok(column.clone()),
            false => take(column, &indexes, None),
        });
        let columns = keys.chain(results).collect::<Result<_, _>>()?;
        Ok(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        ))
    }
}
