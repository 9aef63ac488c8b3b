//! The changelog of a Top-N: what is emitted when a row comes, goes or moves.

use super::state::{RankState, RankedRow};
use crate::operators::{OperatorError, batch_of, pick};
use crate::state::StateError;
use crate::state::row_log::{GroupRows, RowGatherer, SoughtRow, StateRow};
use crate::state::table::StateTable;
use crate::state::values::sequenced::Sequenced;
use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct RankOutput {
    pub schema: SchemaRef,
    pub rows: RowGatherer,
    /// In place of `rows`, the indexes of input rows.
    pub input_rows: Vec<u32>,
    pub row_numbers: Option<Vec<i64>>,
    pub kinds: Vec<RowKind>,
    pub emits_update_before: bool,
}

impl RankOutput {
    /// Emits a row of a key in this key group.
    #[inline(always)]
    pub fn push(
        &mut self,
        group: u32,
        row: StateRow<'_>,
        index: usize,
        kind: RowKind,
    ) -> Result<(), StateError> {
        if let Some(row_numbers) = &mut self.row_numbers {
            row_numbers.push(index as i64 + 1);
        }
        self.kinds.push(kind);
        self.rows.push(group, row)
    }

    /// One row goes and another comes; either may be missing.
    #[inline(always)]
    pub fn replace(
        &mut self,
        log: &mut GroupRows<'_>,
        old: Option<StateRow<'_>>,
        new: Option<StateRow<'_>>,
        index: usize,
        updates: bool,
    ) -> Result<(), StateError> {
        match old.zip(new) {
            Some((old, new)) if log.are_equal(old, new)? => Ok(()),
            _ => self.push_change(log.key_group(), old, new, index, updates),
        }
    }

    /// The same for a deduplication that emits no retractions. Its output has only rows of the input, which need no decoding.
    #[inline(always)]
    pub fn replace_by_input(
        &mut self,
        log: &mut GroupRows<'_>,
        old: Option<StateRow<'_>>,
        new: &[u8],
        input_row: usize,
    ) -> Result<(), StateError> {
        match old {
            Some(old) if log.is(old, &SoughtRow::new(new))? => return Ok(()),
            Some(_) => self.kinds.push(RowKind::UpdateAfter),
            None => self.kinds.push(RowKind::Insert),
        }
        self.input_rows.push(input_row as u32);
        self.row_numbers.iter_mut().for_each(|numbers| numbers.push(1));
        Ok(())
    }

    /// As [`Self::replace`], for rows that differ.
    #[inline(always)]
    pub fn push_change(
        &mut self,
        group: u32,
        old: Option<StateRow<'_>>,
        new: Option<StateRow<'_>>,
        index: usize,
        updates: bool,
    ) -> Result<(), StateError> {
        let (goes, comes) = match (old, new) {
            (Some(_), Some(_)) if updates => (RowKind::UpdateBefore, RowKind::UpdateAfter),
            _ => (RowKind::Delete, RowKind::Insert),
        };
        if let Some(old) = old
            && (self.emits_update_before || goes == RowKind::Delete)
        {
            self.push(group, old, index, goes)?;
        }
        match new {
            Some(new) => self.push(group, new, index, comes),
            None => Ok(()),
        }
    }

    /// Emits what it changes that the row at `index` of `rows` has come, or is about to go.
    pub fn shift(
        &mut self,
        log: &mut GroupRows<'_>,
        rows: &Sequenced<RankedRow>,
        shown: &Range<usize>,
        index: usize,
        adds: bool,
    ) -> Result<(), StateError> {
        let first = index.max(shown.start);
        if first >= shown.end {
            return Ok(());
        }
        // Without the row, each rank from its own on holds the next row instead.
        let old_and_new = |with, without| if adds { (without, with) } else { (with, without) };
        let row_at = |index| rows.get(index).map(RankedRow::row);
        let mut with = row_at(first);
        if self.row_numbers.is_none() {
            let (old, new) = old_and_new(with, row_at(shown.end));
            return self.replace(log, old, new, first, shown.len() == 1);
        }
        for index in first..shown.end.min(rows.len()) {
            let without = row_at(index + 1);
            let (old, new) = old_and_new(with, without);
            self.replace(log, old, new, index, true)?;
            with = without;
        }
        Ok(())
    }

    /// Emits what it changes that `old` has left index `from`, and another row has come to index `to` of `rows`. Only the
    /// rows between the two have moved. `is_update`: whether the input called it an update.
    pub fn exchange(
        &mut self,
        log: &mut GroupRows<'_>,
        rows: &Sequenced<RankedRow>,
        shown: &Range<usize>,
        old: &RankedRow,
        (from, to): (usize, usize),
        is_update: bool,
    ) -> Result<(), StateError> {
        let moved = from.min(to).max(shown.start)..(from.max(to) + 1).min(shown.end);
        if moved.is_empty() {
            return Ok(());
        }
        let before = |index: usize| match index.cmp(&from) {
            Ordering::Equal => Some(old.row()),
            Ordering::Greater => rows.get(index - 1).map(RankedRow::row),
            Ordering::Less => rows.get(index + 1).map(RankedRow::row),
        };
        if self.row_numbers.is_some() {
            let mut row_numbers = moved.clone().zip(rows.iter_from(moved.start));
            return row_numbers.try_for_each(|(index, after)| {
                self.replace(log, before(index), Some(after.row()), index, true)
            });
        }
        let (leaves, enters) = if from < to {
            (moved.start, moved.end - 1)
        } else {
            (moved.end - 1, moved.start)
        };
        let updates = shown.len() == 1 || is_update && (leaves, enters) == (from, to);
        self.replace(
            log,
            before(leaves),
            rows.get(enters).map(RankedRow::row),
            enters,
            updates,
        )
    }

    /// `input` is the batch that has caused the changes, if one has.
    pub fn finish(
        &mut self,
        table: &mut StateTable<RankState>,
        input: Option<&RecordBatch>,
    ) -> Result<RowBatch, OperatorError> {
        let mut columns = match input.filter(|_| !self.input_rows.is_empty()) {
            Some(input) => {
                debug_assert_eq!(
                    self.input_rows.len(),
                    self.kinds.len(),
                    "kept rows are among the input's"
                );
                pick(input.columns(), std::mem::take(&mut self.input_rows).into())?
            }
            None => self.rows.finish(table)?,
        };
        if let Some(row_numbers) = &mut self.row_numbers {
            columns.push(Arc::new(Int64Array::from(std::mem::take(row_numbers))));
        }
        let kinds = std::mem::take(&mut self.kinds);
        Ok(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        ))
    }
}
