//! Creates a join, and reads its state from a savepoint.

use super::ended::JoinEnds;
use super::{Join, KeyRows};
use crate::operators::Operator;
use crate::operators::inspector::{CheckpointTable, StateInspector, StoredRows, fields_of};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::state::StateError;
use arrow::array::{ArrayRef, StringArray};
use arrow::datatypes::{DataType, Field, FieldRef};
use holdfast_dataflow::compatibility::{StateDescription, expired_by_ttl};
use holdfast_dataflow::operator::JoinSpec;
use std::sync::Arc;

impl OperatorFactory for JoinSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["join", "interval-join", "window-join"],
        input_count: 2,
        fields: join_fields,
        rows: join_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let has_ttl = self.sides.iter().any(|side| side.ttl_ms.is_some());
        let mut join = Join::new(
            self,
            [context.input(0)?, context.input(1)?],
            context.output.clone(),
            context.backend,
            &context.runtime,
            context.unknown_retractions(has_ttl),
        )?;
        join.ends = JoinEnds::new(&context.closing_inputs);
        join.failed_rows = context.failed_rows;
        Ok(Box::new(join))
    }
}

/// The side, then the columns of both inputs.
pub(in crate::operators) fn join_fields(state: &StateDescription) -> Result<Vec<FieldRef>, StateError> {
    let side = vec![Arc::new(Field::new("side", DataType::Utf8, true))];
    let left = fields_of(&state.inputs[0].parts, "left_")?;
    let right = fields_of(&state.inputs[1].parts, "right_")?;
    Ok([side, left, right].concat())
}

fn join_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = [table.row_conversions(0)?, table.row_conversions(1)?];
    let mut decoders = [table.row_decoder(0)?, table.row_decoder(1)?];
    let mut sides = Vec::new();
    let convert = move |rows: &mut KeyRows, version| rows.convert(&conversions, version);
    let expired_ms = [0, 1].map(|side| {
        let ttl_ms = table.state.ttl_ms.get(side).copied().flatten();
        let history = &table.backend.history;
        let by_ttl = expired_by_ttl(ttl_ms, history.ttl_from_ms, table.clock_ms());
        by_ttl.unwrap_or(i64::MIN).max(history.input_expired_ms(side))
    });
    let keys = table.read("rows", convert, |_, rows| {
        for (side, name) in ["left", "right"].into_iter().enumerate() {
            for stored in rows.sides[side]
                .iter()
                .filter(|stored| stored.time_ms > expired_ms[side])
            {
                decoders[side].push(stored.row.inlined()?)?;
                decoders[1 - side].push_nulls();
                sides.push(name);
            }
        }
        Ok(())
    })?;
    let sides: ArrayRef = Arc::new(StringArray::from(sides));
    Ok(StoredRows::new(
        keys,
        [vec![sides], decoders[0].finish()?, decoders[1].finish()?].concat(),
    ))
}
