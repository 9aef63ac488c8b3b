//! The state that an operator's counterpart had later than the restored checkpoint. The sink's table has its results, so the
//! operator retracts those that it lacks itself ([`super::backfill::BackfillPass::Rewind`]).

use super::calc_by_key::placeholders;
use super::{OperatorError, batch_of};
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::state::StateError;
use crate::state::layouts::Convert;
use crate::state::runs::ObjectReader;
use crate::state::table::StateValue;
use crate::state::table::later::LaterTable;
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::compatibility::{LaterMapping, StateHistory};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::{KEPT_KEYS, Warnings};
use std::fmt::Display;
use std::sync::Arc;

/// One subtask's share of that state.
pub struct LaterState {
    /// Its keys and values.
    pub table: LaterTable,
    /// How they become the operator's.
    pub mapping: LaterMapping,
    /// The layouts of the values, of which the operator's own is the current one.
    pub history: StateHistory,
    /// The columns that the operator emits.
    pub schema: SchemaRef,
    /// Takes the errors of reading it.
    pub loss: LaterStateLoss,
}

/// Reports that later state is lost.
pub struct LaterStateLoss {
    /// Reads the state's objects, and no others.
    pub reader: Option<Arc<dyn ObjectReader>>,
    /// How messages name the operator.
    pub label: String,
    /// Where the state was, if the report of a restore has promised to delete its keys. The user has accepted that a fallback
    /// keeps keys.
    pub promised_url: Option<String>,
    /// Those of the operator's task.
    pub warnings: Arc<Warnings>,
}

impl LaterStateLoss {
    /// Reports it with this cause.
    ///
    /// # Errors
    /// If no user has accepted that the keys stay.
    pub fn report(&self, cause: &dyn Display) -> Result<(), OperatorError> {
        let message = format!(
            "{} cannot read the state that the job had later; delete the keys that the job does not write again from its \
             table: {cause}",
            self.label
        );
        let Some(url) = &self.promised_url else {
            self.warnings.report(KEPT_KEYS, 1, || message);
            return Ok(());
        };
        let loss = Loss::new(KEPT_KEYS, url, message);
        self.warnings
            .block_unless_accepted(&loss)
            .map_err(OperatorError::loss)
    }

    /// Reports missing or corrupt state, and returns `None` then.
    ///
    /// # Errors
    /// As [`Self::report`]. Any other error too, such as an outage, after which the next attempt reads the state again.
    pub fn tolerate<T>(&self, read: Result<T, StateError>) -> Result<Option<T>, OperatorError> {
        match read {
            Err(error) if self.is_loss(&error) => self.report(&error).map(|()| None),
            read => Ok(Some(read?)),
        }
    }

    fn is_loss(&self, error: &StateError) -> bool {
        match error {
            StateError::Context { source, .. } => self.is_loss(source),
            StateError::Corrupt(_) => true,
            StateError::Storage(_) => self
                .reader
                .as_ref()
                .is_some_and(|reader| reader.has_found_damage()),
            _ => false,
        }
    }
}

impl LaterState {
    /// The next key with its value, which is the default if only keys can be read.
    pub(super) fn next_entry<V: StateValue>(
        &mut self,
        convert: &Convert<V>,
    ) -> Result<Option<(&[u8], V)>, StateError> {
        match self.mapping.key_columns {
            Some(_) => Ok(self.table.next_key()?.map(|key| (key, V::default()))),
            None => self.table.next_value(convert),
        }
    }

    /// Deletions of some of `keys`, which are these columns. The other columns have no values.
    pub(super) fn deletions(
        &self,
        key_columns: &[usize],
        keys: &KeyBatch,
        rows: &[usize],
    ) -> Result<RowBatch, OperatorError> {
        let fields = self.schema.fields();
        let columns = fields.iter().map(|field| placeholders(field, rows.len()));
        let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
        let decoder = KeyDecoder::new(
            key_columns
                .iter()
                .map(|column| fields[*column].data_type().clone()),
        )?;
        let values = decoder.decode(rows.iter().map(|row| keys.key(*row)))?;
        for (column, values) in key_columns.iter().zip(values) {
            columns[*column] = values;
        }
        let batch = batch_of(&self.schema, columns, rows.len())?;
        Ok(RowBatch::new(batch, vec![RowKind::Delete; rows.len()]))
    }
}
