//! Creates a group aggregation, and reads its state from a savepoint.

use super::GroupAggregate;
use super::changelog::GroupOutput;
use super::final_groups::FinalGroups;
use super::stored::conversion;
use crate::aggregates::{AggregateCall, DistinctStorage, GroupLayout, GroupState};
use crate::operators::inspector::{
    AggregateRows, CheckpointTable, StateInspector, StoredRows, input_fields, key_fields,
};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::operators::{Operator, OperatorError};
use crate::state::StateError;
use arrow::datatypes::FieldRef;
use holdfast_common::features::DISTINCT_SETS;
use holdfast_dataflow::compatibility::StateDescription;
use holdfast_dataflow::operator::GroupAggregateSpec;
use holdfast_dataflow::retractions::RetractionRule;
use std::borrow::Cow;

/// The bytes of cells that a group holds without an allocation: one count or extreme, a few aggregates, or about a dozen. Each
/// size is a copy of the state table's code.
const NARROW: usize = 22;
const MEDIUM: usize = 62;
const WIDE: usize = 126;

impl OperatorFactory for GroupAggregateSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["group-aggregate", "final-aggregate"],
        input_count: 1,
        fields: group_fields,
        rows: group_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let input = context.input(0)?;
        let call = |spec| AggregateCall::new(spec, input).map(|call| call.retracting(self.retracts));
        let calls: Result<Vec<_>, _> = self.aggregates.iter().map(call).collect();
        let storage = match context.subtask.feature_level >= DISTINCT_SETS {
            true => DistinctStorage::PerArgument,
            false => DistinctStorage::PerCall,
        };
        let layout = calls.and_then(|calls| GroupLayout::new(calls, self.retracts, storage));
        let layout = layout.map_err(OperatorError::from)?;
        Ok(match layout.cell_bytes() {
            bytes if bytes <= NARROW => operator::<NARROW>(self, layout, context)?,
            bytes if bytes <= MEDIUM => operator::<MEDIUM>(self, layout, context)?,
            bytes if bytes <= WIDE => operator::<WIDE>(self, layout, context)?,
            // These cells are allocated.
            _ => operator::<NARROW>(self, layout, context)?,
        })
    }
}

fn operator<const INLINE: usize>(
    spec: &GroupAggregateSpec,
    layout: GroupLayout,
    context: OperatorContext<'_>,
) -> Result<Box<dyn Operator>, OperatorError> {
    let output = GroupOutput {
        schema: context.output.clone(),
        emits_update_before: !matches!(context.retractions, RetractionRule::OmitUpdateBefore),
        keeps_alive: spec.ttl_ms.is_some() && !spec.aggregates.is_empty(),
    };
    let unknown = context.unknown_retractions(spec.ttl_ms.is_some());
    let operator = GroupAggregate::<INLINE>::new(spec, layout, output, context.backend, unknown)?;
    Ok(match spec.is_final {
        true => Box::new(FinalGroups::new(operator)),
        false => Box::new(operator.rewinding(context.later)?),
    })
}

fn group_fields(state: &StateDescription) -> Result<Vec<FieldRef>, StateError> {
    Ok([key_fields(state)?, input_fields(state)?].concat())
}

fn group_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let plans = table.aggregates()?;
    let key_decoder = table.key_decoder()?;
    let convert = conversion::<NARROW>(&table.backend.history, &plans, table.has_retractions(), None)?;
    let mut rows = AggregateRows::new(&plans);
    let keys = table.read("groups", convert, |key, group: &GroupState<NARROW>| {
        let states: Vec<_> = group.calls().map(Cow::into_owned).collect();
        rows.push(key, None, &states)
    })?;
    Ok(StoredRows::new(keys, rows.finish(&key_decoder, false)?))
}
