//! ChangelogNormalize keeps the last row of each key, so that every retraction has the values that were emitted.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut source = Example::of("SELECT * FROM upserts");
//! assert_eq!(source.rows("+U 1 5, +U 1 7, -D 1 null"), "+I 1 5, -U 1 5, +U 1 7, -D 1 7");
//! ```

use super::{KeyedRows, UpsertRule, describe_key};
use crate::keys::row::RowEncoder;
use crate::operators::OperatorError;
use crate::state::table::EntryIndex;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

const UNKNOWN_KEYS: &str =
    "deletions and retractions that were skipped because the job has no row of their key";
const UNKNOWN_KEY_CAUSES: &str = "the row was inserted before the job's start position, has expired by \
     table.exec.state.ttl, or was deleted twice";

/// The rule of a [`holdfast_dataflow::operator::NormalizeSpec`].
pub struct Normalize {
    /// Whether its consumers can delete a row by its key alone.
    by_key: bool,
    /// Whether they may drop a row because of its values, so that an update may have to delete it from the sink.
    is_filtered: bool,
    /// See [`RetractionRule::NormalizeBeforeJoin`].
    is_before_join: bool,
    /// See [`RetractionRule::NormalizeWhileKnown`].
    passes_unknown_keys: bool,
    warnings: Arc<Warnings>,
}

impl Normalize {
    pub fn new(rule: &RetractionRule, warnings: Arc<Warnings>) -> Self {
        Self {
            by_key: matches!(rule, RetractionRule::NormalizeByKey { .. }),
            is_filtered: matches!(rule, RetractionRule::NormalizeByKey { is_filtered: true }),
            is_before_join: matches!(rule, RetractionRule::NormalizeBeforeJoin),
            passes_unknown_keys: matches!(rule, RetractionRule::NormalizeWhileKnown),
            warnings,
        }
    }
}

impl UpsertRule for Normalize {
    const EMITS_UPSERTS: bool = false;

    fn apply(
        &self,
        state: &mut KeyedRows,
        rows: &RowBatch,
        slots: &[EntryIndex],
    ) -> Result<(), OperatorError> {
        let encoder = RowEncoder::new(rows.batch.columns())?;
        let mut values = Vec::new();
        for (row, slot) in slots.iter().enumerate() {
            let kind = rows.kind(row);
            let is_replaced = kind == RowKind::UpdateBefore
                && slots.get(row + 1) == Some(slot)
                && rows.kind(row + 1).is_accumulate();
            let is_known = state.table.get(*slot).newest().is_some();
            if is_replaced && (is_known || self.by_key && !self.is_filtered) {
                continue;
            }
            let old = state.table.get_mut(*slot).pop();
            values.clear();
            encoder.put(row, &mut values);
            let forwards_unknown = self.by_key || self.is_before_join && kind == RowKind::Delete;
            match (old, kind.is_accumulate()) {
                // A filter lets every `-D` pass, since it may hold only the key, and tests `-U`: this spares the sink deletions
                // of rows that it never had.
                (Some(old), false) if self.is_filtered => state.emit(&old, RowKind::UpdateBefore)?,
                (Some(old), false) => state.emit(&old, RowKind::Delete)?,
                (None, _) if self.passes_unknown_keys => state.emit(&values, kind)?,
                (None, false) if forwards_unknown => state.emit(&values, RowKind::Delete)?,
                (None, false) => self.warnings.report(UNKNOWN_KEYS, 1, || {
                    let key = describe_key(&rows.batch, &state.key, row);
                    format!("{key}; {UNKNOWN_KEY_CAUSES}")
                }),
                (None, true) => {
                    // The sink may hold an expired row of this key, and the filter may drop the row that replaces it.
                    if self.is_filtered && state.table.expires() {
                        state.emit(&values, RowKind::Delete)?;
                    }
                    state.emit(&values, RowKind::Insert)?;
                }
                (Some(old), true) if *old == *values && !state.table.expires() => {}
                (Some(old), true) => {
                    state.emit(&old, RowKind::UpdateBefore)?;
                    state.emit(&values, RowKind::UpdateAfter)?;
                }
            }
            if kind.is_accumulate() {
                state.table.get_mut(*slot).push(&values);
            }
        }
        Ok(())
    }
}
