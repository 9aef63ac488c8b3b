//! Creates a window aggregation with early or late firing, and reads its state from a savepoint.

use super::{FiringKey, FiringWindows};
use crate::aggregates::AggregateCall;
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::RowDecoder;
use crate::operators::conversions::{AggregateConversions, RowConversion};
use crate::operators::inspector::{AggregateRows, CheckpointTable, StateInspector, StoredRows};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::operators::user_aggregate::UserCalls;
use crate::operators::window::bounds::WindowBounds;
use crate::operators::window::clock::WindowClock;
use crate::operators::window::factory::aggregate_fields;
use crate::operators::window::keyed::aggregate_calls;
use crate::operators::{LateRows, Operator, OperatorError};
use crate::state::StateError;
use crate::state::table::StateTable;
use arrow::datatypes::{Field, FieldRef};
use holdfast_dataflow::compatibility::StateHistory;
use holdfast_dataflow::operator::{AggregateSpec, FiringWindowSpec};
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

impl OperatorFactory for FiringWindowSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["firing-window-aggregate"],
        input_count: 1,
        fields: aggregate_fields,
        rows: stored_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        Ok(Box::new(FiringWindows::new(
            self,
            UserCalls::default(),
            &context,
        )?))
    }
}

impl FiringWindows {
    /// Emits the aggregates of each window, and then the results of the functions that `calls` has opened, if it has any.
    pub(in crate::operators) fn new(
        spec: &FiringWindowSpec,
        calls: UserCalls,
        context: &OperatorContext<'_>,
    ) -> Result<Self, OperatorError> {
        let (firing, spec) = (spec.firing, &spec.aggregate);
        let (input, backend) = (context.input(0)?, context.backend);
        let plans = aggregate_calls(spec, input)?;
        let table = StateTable::<FiringKey>::new(FiringKey::TABLE, backend, None)?;
        let table = match calls.is_empty() {
            true => table.converting(conversion(&backend.history, &plans, spec.retracts)?)?,
            // An update that changes an aggregate does not keep this state.
            false => table.converting(|_, _| Ok(()))?,
        };
        let result = |call: &AggregateSpec| Arc::new(Field::new("result", call.result.clone(), true));
        let mut results: Vec<FieldRef> = spec.aggregates.iter().map(result).collect();
        results.extend(context.output.fields().iter().skip(spec.output.len()).cloned());
        Ok(Self {
            spec: spec.clone(),
            firing,
            bounds: WindowBounds::new(spec.kind)?.in_zone(spec.zone),
            plans: plans.into(),
            calls,
            key_decoder: KeyDecoder::new(spec.keys.iter().map(|key| input.field(*key).data_type().clone()))?,
            result_decoder: RowDecoder::new(&results)?,
            input: input.clone(),
            schema: context.output.clone(),
            table,
            keys: KeyBatch::default(),
            time: WindowClock::new(spec.processing_time, backend.groups),
            now_ms: 0,
            timers: BinaryHeap::new(),
            restored: None,
            pending: VecDeque::new(),
            step: None,
            late_rows: LateRows::default(),
            unknown: context.unknown_retractions(false),
        })
    }
}

/// Brings a key from the layout of a version to the current one.
fn conversion(
    history: &StateHistory,
    calls: &[AggregateCall],
    retracts: bool,
) -> Result<impl Fn(&mut FiringKey, usize) -> Result<(), StateError> + Send + Sync + use<>, StateError> {
    let aggregates = AggregateConversions::new(history, calls, retracts)?;
    let results = RowConversion::all(history, 0)?;
    Ok(move |key: &mut FiringKey, version: usize| key.convert(&aggregates, &results[version], version))
}

fn stored_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let calls = table.aggregates()?;
    let key_decoder = table.key_decoder()?;
    let convert = conversion(&table.backend.history, &calls, table.has_retractions())?;
    let mut rows = AggregateRows::new(&calls);
    let keys = table.read(FiringKey::TABLE, convert, |key, stored: &FiringKey| {
        let mut filled = stored.windows.iter().filter(|window| window.aggregates.rows != 0);
        filled.try_for_each(|window| {
            rows.push(
                key,
                Some((window.start_ms, window.end_ms)),
                &window.aggregates.running,
            )
        })
    })?;
    Ok(StoredRows::new(keys, rows.finish(&key_decoder, true)?))
}
