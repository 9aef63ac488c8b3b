//! Creates a Top-N or deduplication, and reads its state from a savepoint.

use super::{Rank, RankState};
use crate::operators::Operator;
use crate::operators::inspector::{CheckpointTable, StateInspector, StoredRows, input_fields};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::state::StateError;
use arrow::array::Int64Array;
use arrow::datatypes::{DataType, Field, FieldRef};
use holdfast_dataflow::compatibility::StateDescription;
use holdfast_dataflow::operator::RankSpec;
use std::sync::Arc;

impl OperatorFactory for RankSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["rank"],
        input_count: 1,
        fields: ranked_fields,
        rows: ranked_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        Ok(Box::new(
            Rank::new(
                self,
                context.input(0)?,
                context.output.clone(),
                context.backend,
                context.unknown_retractions(self.ttl_ms.is_some()),
            )?
            .with_rule(context.retractions)
            .rewinding(context.later)?,
        ))
    }
}

/// The input's columns, then the row's number in its key. Only the stored order says how ties were decided.
fn ranked_fields(state: &StateDescription) -> Result<Vec<FieldRef>, StateError> {
    let mut fields = input_fields(state)?;
    fields.push(Arc::new(Field::new("row_number", DataType::Int64, true)));
    Ok(fields)
}

fn ranked_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = table.row_conversions(0)?;
    let mut decoder = table.row_decoder(0)?;
    let convert = move |ranking: &mut RankState, version: usize| ranking.convert(&conversions[version]);
    let mut numbers: Vec<i64> = Vec::new();
    let keys = table.read("ranks", convert, |_, ranking| {
        numbers.extend((1_i64..).take(ranking.rows.len()));
        let mut rows = ranking.rows.iter();
        rows.try_for_each(|ranked| decoder.push(ranked.row().inlined()?))
    })?;
    let mut columns = decoder.finish()?;
    columns.push(Arc::new(Int64Array::from(numbers)));
    Ok(StoredRows::new(keys, columns))
}
