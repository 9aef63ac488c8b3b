//! Creates the operators that store whole rows by key, and reads their state from a savepoint.

use super::{ByKey, Materialize, Normalize, Recall, Versions};
use crate::operators::Operator;
use crate::operators::inspector::{CheckpointTable, StateInspector, StoredRows, input_fields};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::state::StateError;
use holdfast_dataflow::operator::{MaterializeSpec, NormalizeSpec, RecallSpec};

impl OperatorFactory for NormalizeSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["normalize"],
        input_count: 1,
        fields: input_fields,
        rows: version_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let rule = Normalize::new(context.retractions, context.warnings.clone());
        Ok(Box::new(ByKey::new(rule, &self.keys, self.ttl_ms, context)?))
    }
}

impl OperatorFactory for MaterializeSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["materialize"],
        input_count: 1,
        fields: input_fields,
        rows: version_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let rule = Materialize::new(&context);
        Ok(Box::new(ByKey::new(rule, &self.keys, self.ttl_ms, context)?))
    }
}

impl OperatorFactory for RecallSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["recall"],
        input_count: 1,
        fields: input_fields,
        rows: version_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let rule = Recall::new(&context);
        Ok(Box::new(ByKey::new(rule, &self.keys, self.ttl_ms, context)?))
    }
}

fn version_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = table.row_conversions(0)?;
    let mut decoder = table.row_decoder(0)?;
    let convert = move |versions: &mut Versions, version: usize| versions.convert(&conversions[version]);
    let keys = table.read("versions", convert, |_, versions| {
        versions.real_rows().try_for_each(|row| decoder.push(row))
    })?;
    Ok(StoredRows::new(keys, decoder.finish()?))
}
