//! The SinkMaterializer keeps the rows of each key of an upsert sink. It emits the newest, or a deletion when none is left.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut sink = Example::of("CREATE TABLE o (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('');
//!     INSERT INTO o SELECT * FROM a");
//! assert_eq!(sink.rows("+I 1 5, +I 1 7"), "+I 1 7");
//! assert_eq!(sink.rows("-D 1 7"), "+U 1 5");
//! ```

use super::versions::Versions;
use super::{KeyedRows, UpsertRule, describe_key};
use crate::keys::column::{PhysicalColumn, PhysicalSlice};
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::operators::{OperatorContext, OperatorError, OperatorFailure};
use crate::state::StateError;
use crate::state::table::EntryIndex;
use holdfast_common::JobId;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

const UNMATCHED: &str =
    "retractions that matched no row of their key in an upsert sink, so the key was not deleted";
const DUPLICATES: &str = "deletions after which an equal row remains under the key of an upsert sink";

/// The rule of a [`holdfast_dataflow::operator::MaterializeSpec`].
pub struct Materialize {
    /// See [`RetractionRule::MaterializeByKey`].
    by_key: bool,
    /// See [`RetractionRule::MaterializeSourceRows`].
    has_source_rows: bool,
    /// See [`RetractionRule::MaterializePaddedDeletes`].
    has_padded_deletes: bool,
    /// See [`OperatorContext::blocked_job`].
    blocked_job: Option<JobId>,
    /// See [`OperatorContext::has_former_values`].
    has_former_values: bool,
    /// See [`OperatorContext::unknown_retraction_loss`]. Operators with state have checked the rows that they emit.
    loss: Option<Loss>,
    warnings: Arc<Warnings>,
}

impl Materialize {
    pub fn new(context: &OperatorContext<'_>) -> Self {
        let rule = context.retractions;
        let has_source_rows = matches!(rule, RetractionRule::MaterializeSourceRows);
        Self {
            by_key: matches!(rule, RetractionRule::MaterializeByKey),
            has_source_rows,
            has_padded_deletes: matches!(rule, RetractionRule::MaterializePaddedDeletes),
            blocked_job: context.blocked_job,
            has_former_values: context.has_former_values,
            loss: context
                .unknown_retraction_loss
                .clone()
                .filter(|_| has_source_rows),
            warnings: context.warnings.clone(),
        }
    }

    /// Whether the row of a retraction may be stored under another key. Otherwise deleting a key without rows is right.
    fn may_have_other_key(&self) -> bool {
        !self.has_source_rows || self.has_former_values
    }

    /// Removes the row that a retraction names by its `values`.
    fn retract(
        &self,
        versions: &mut Versions,
        values: &[u8],
        rows: &RowBatch,
        row: usize,
        key: &[usize],
    ) -> Result<(), OperatorError> {
        let is_source_delete = self.has_source_rows && rows.kind(row) == RowKind::Delete;
        if versions.remove(values) {
            if is_source_delete && versions.newest() == Some(values) && key.len() < rows.batch.num_columns() {
                self.warnings.report(DUPLICATES, 1, || {
                    format!(
                        "{}; if the source repeats rows, declare its PRIMARY KEY and set table.exec.source.cdc-events-duplicate",
                        describe_key(&rows.batch, key, row)
                    )
                });
            }
        } else if is_source_delete && holds_only_key(rows, row, key)? {
            versions.clear();
        } else if self.has_padded_deletes
            && rows.kind(row) == RowKind::Delete
            && let Some(original) = unpadded(versions, rows, row)?
        {
            versions.remove(&original);
        } else if let Some(job) = self.blocked_job
            && (versions.newest().is_some() || self.may_have_other_key())
        {
            return Err(OperatorFailure::OutdatedState(job).into());
        } else if versions.newest().is_some() {
            if let Some(loss) = &self.loss {
                self.warnings
                    .block_unless_accepted(loss)
                    .map_err(OperatorError::loss)?;
            }
            self.warnings.report(UNMATCHED, 1, || {
                format!(
                    "{}; the row was inserted before the job's start position, or its values have changed since, \
                     as a lookup's can",
                    describe_key(&rows.batch, key, row)
                )
            });
        }
        Ok(())
    }
}

/// The oldest stored row that has all values of `row` but its NULLs.
fn unpadded(versions: &Versions, rows: &RowBatch, row: usize) -> Result<Option<Vec<u8>>, StateError> {
    let mut decoder = RowDecoder::new(rows.batch.schema_ref().fields())?;
    for stored in versions.rows() {
        decoder.push(stored)?;
        let mut columns = rows.batch.columns().iter().zip(decoder.finish()?);
        if columns.all(|(column, value)| column.is_null(row) || *column.slice(row, 1) == *value) {
            return Ok(Some(stored.to_vec()));
        }
    }
    Ok(None)
}

/// Whether a row has NULL, zero or an empty text in every column outside the key, as the `before` image of a deletion has with
/// PostgreSQL's default replica identity.
fn holds_only_key(rows: &RowBatch, row: usize, key: &[usize]) -> Result<bool, StateError> {
    let columns = rows.batch.columns().iter().enumerate();
    for (_, array) in columns.filter(|(index, _)| !key.contains(index)) {
        let column = PhysicalColumn::new(&array.slice(row, 1))?;
        let is_blank = column.is_null(0)
            || match &column.lane {
                PhysicalSlice::I64(values) => values[0] == 0,
                PhysicalSlice::F64(values) => values[0] == 0.0,
                PhysicalSlice::I128(values) => values[0] == 0,
                PhysicalSlice::Bool(values) => !values.value(0),
                PhysicalSlice::Bytes(offsets, data) => PhysicalSlice::slice(offsets, data, 0).is_empty(),
            };
        if !is_blank {
            return Ok(false);
        }
    }
    Ok(true)
}

impl UpsertRule for Materialize {
    const EMITS_UPSERTS: bool = true;

    /// Adjacent changes of one key are emitted as one. All others keep their order.
    fn apply(
        &self,
        state: &mut KeyedRows,
        rows: &RowBatch,
        slots: &[EntryIndex],
    ) -> Result<(), OperatorError> {
        let encoder = RowEncoder::new(rows.batch.columns())?;
        // An empty `before` means no row.
        let (mut before, mut values) = (Vec::new(), Vec::new());
        let mut first = 0;
        for run in slots.chunk_by(|a, b| a == b) {
            let versions = state.table.get_mut(run[0]);
            before.clear();
            before.extend_from_slice(versions.newest().unwrap_or_default());
            // A key that changes and changes back is written again: an attempt that failed may have written the value in
            // between.
            let mut has_changed = false;
            for row in first..first + run.len() {
                values.clear();
                encoder.put(row, &mut values);
                if self.by_key {
                    versions.clear();
                }
                if rows.kind(row).is_accumulate() {
                    versions.push(&values);
                } else if !self.by_key {
                    self.retract(versions, &values, rows, row, &state.key)?;
                }
                has_changed = has_changed
                    || rows.kind(row) != RowKind::UpdateBefore && versions.newest() != Some(&before[..]);
            }
            first += run.len();
            // A key without rows is deleted even if the state never had one: the sink may have it from an earlier job, or from
            // before the state expired.
            let (row, kind) = match (versions.newest(), before.is_empty()) {
                (Some(after), true) => (after, RowKind::Insert),
                (Some(after), false) if !has_changed && *after == *before => continue,
                (Some(after), false) => (after, RowKind::UpdateAfter),
                (None, true) => (&values[..], RowKind::Delete),
                (None, false) => (&before[..], RowKind::Delete),
            };
            state.decoder.push(row)?;
            state.kinds.push(kind);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Example;

    #[test]
    fn a_key_that_changes_back_within_a_batch_is_written_again() {
        let mut sink = Example::of(
            "CREATE TABLE o (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) ROWS(''); INSERT INTO o SELECT * FROM a",
        );
        assert_eq!(sink.rows("+I 1 5"), "+I 1 5");
        assert_eq!(sink.rows("-U 1 5, +U 1 7, -U 1 7, +U 1 5"), "+U 1 5");
        assert_eq!(sink.rows("-D 1 5, +I 1 5"), "+U 1 5");
        assert_eq!(sink.rows("-U 1 5, +U 1 5"), "");
    }
}
