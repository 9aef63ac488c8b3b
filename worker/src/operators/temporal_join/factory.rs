//! Creates a temporal join, and reads its state from a savepoint.

use super::{KeyHistory, LEFT, RIGHT, TemporalJoin, TtlClock};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::RowDecoder;
use crate::operators::conversions::RowConversion;
use crate::operators::inspector::{CheckpointTable, StateInspector, StoredRows};
use crate::operators::join::join_fields;
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::operators::{NO_WATERMARK, Operator, OperatorError};
use crate::state::StateError;
use crate::state::table::StateTable;
use arrow::array::{ArrayRef, StringArray};
use holdfast_dataflow::operator::TemporalJoinSpec;
use std::sync::Arc;

const TABLE: &str = "histories";

impl OperatorFactory for TemporalJoinSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["temporal-join"],
        input_count: 2,
        fields: join_fields,
        rows: stored_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        Ok(Box::new(TemporalJoin::new(self, &context)?))
    }
}

impl TemporalJoin {
    fn new(spec: &TemporalJoinSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let mut spec = spec.clone();
        spec.condition = spec
            .condition
            .map(|expr| expr.with_runtime_context(&context.runtime).unwrap_or(expr));
        let history = &context.backend.history;
        let conversions = [
            RowConversion::all(history, LEFT)?,
            RowConversion::all(history, RIGHT)?,
        ];
        let convert = move |key: &mut KeyHistory, version| key.convert(&conversions, version);
        Ok(Self {
            schema: context.output.clone(),
            failed_rows: context.failed_rows.clone(),
            table: StateTable::new(TABLE, context.backend, spec.ttl_ms)?.converting(convert)?,
            keys: KeyBatch::default(),
            decoders: [
                RowDecoder::new(context.input(LEFT)?.fields())?,
                RowDecoder::new(context.input(RIGHT)?.fields())?,
            ],
            watermark_ms: NO_WATERMARK,
            ttl_clock: TtlClock::default(),
            warnings: context.warnings.clone(),
            spec,
        })
    }
}

fn stored_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = [table.row_conversions(LEFT)?, table.row_conversions(RIGHT)?];
    let mut decoders = [table.row_decoder(LEFT)?, table.row_decoder(RIGHT)?];
    let mut sides = Vec::new();
    let convert = move |key: &mut KeyHistory, version| key.convert(&conversions, version);
    let keys = table.read(TABLE, convert, |_, key| {
        for (side, name) in ["left", "right"].into_iter().enumerate() {
            for row in key.stored(side) {
                decoders[side].push(row)?;
                decoders[1 - side].push_nulls();
                sides.push(name);
            }
        }
        Ok(())
    })?;
    let sides: ArrayRef = Arc::new(StringArray::from(sides));
    let columns = [vec![sides], decoders[LEFT].finish()?, decoders[RIGHT].finish()?];
    Ok(StoredRows::new(keys, columns.concat()))
}
