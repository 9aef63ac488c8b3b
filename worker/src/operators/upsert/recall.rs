//! Recall keeps rows with values that would be different if they were computed again, such as `NOW()` or the result of a lookup.
//! A retraction gets the values with which its row was emitted.

use super::versions::FAILED_ROW;
use super::{KeyedRows, UpsertRule, describe_key};
use crate::keys::row::RowEncoder;
use crate::operators::registry::OperatorContext;
use crate::operators::{OperatorError, call_outcomes};
use crate::state::table::EntryIndex;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

const LOST_RETRACTIONS: &str = "retractions of unknown rows that became dead letters";

/// The rule of a [`holdfast_dataflow::operator::RecallSpec`].
pub struct Recall {
    /// See [`RetractionRule::RecallKnownRows`].
    drops_unknown: bool,
    /// The number of its columns. The input may also have [`call_outcomes`].
    width: usize,
    uid: String,
    warnings: Arc<Warnings>,
}

impl Recall {
    pub fn new(context: &OperatorContext<'_>) -> Self {
        Self {
            drops_unknown: matches!(context.retractions, RetractionRule::RecallKnownRows),
            width: context.output.fields().len(),
            uid: context.subtask.uid.clone(),
            warnings: context.warnings.clone(),
        }
    }

    /// The function has failed for the retraction of an unknown row. One acceptance covers all rows of the call.
    #[cold]
    fn lose_retraction(&self, key: &str) -> Result<(), OperatorError> {
        let message = format!(
            "a function has failed for the retraction of a row ({key}) that has expired by table.exec.state.ttl, or is older \
             than the job. If the function has not failed for the row itself, that row stays in the result. Correct the \
             function, or accept this loss: all such retractions of the call then only become dead letters"
        );
        let loss = Loss::new(LOST_RETRACTIONS, &self.uid, message);
        self.warnings
            .block_unless_accepted(&loss)
            .map_err(OperatorError::loss)
    }
}

impl UpsertRule for Recall {
    const EMITS_UPSERTS: bool = false;

    /// A row that has expired, or came before the job began, is retracted as it is, unless such retractions are dropped.
    fn apply(
        &self,
        state: &mut KeyedRows,
        rows: &RowBatch,
        slots: &[EntryIndex],
    ) -> Result<(), OperatorError> {
        let encoder = RowEncoder::new(&rows.batch.columns()[..self.width])?;
        let failed = call_outcomes::failed(rows, self.width);
        let mut values = Vec::new();
        for (row, slot) in slots.iter().enumerate() {
            values.clear();
            match failed.is_some_and(|failed| failed.value(row)) {
                true => values.extend_from_slice(FAILED_ROW),
                false => encoder.put(row, &mut values),
            }
            let (kind, versions) = (rows.kind(row), state.table.get_mut(*slot));
            let earlier = if kind.is_accumulate() {
                versions.push(&values);
                None
            } else {
                versions.pop()
            };
            let is_unknown = earlier.is_none() && !kind.is_accumulate();
            match earlier.as_deref().unwrap_or(&values) {
                FAILED_ROW if is_unknown => {
                    self.lose_retraction(&describe_key(&rows.batch, &state.key, row))?
                }
                FAILED_ROW => {}
                _ if is_unknown && self.drops_unknown => {}
                emitted => state.emit(emitted, kind)?,
            }
        }
        Ok(())
    }
}
