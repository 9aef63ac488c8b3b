//! What an update does to the stored groups of a group aggregation, and the changes that it emits from them.

use super::GroupAggregate;
use super::changelog::{GroupChange, ResultLog};
use crate::aggregates::{AggregateCall, GroupLayout, GroupState};
use crate::keys::canonical::KeyDecoder;
use crate::operators::backfill::BackfillPass;
use crate::operators::conversions::AggregateConversions;
use crate::operators::{Collector, LaterState, OperatorError};
use crate::state::StateError;
use crate::state::table::SmallBytes;
use arrow::compute::{cast, concat};
use holdfast_dataflow::compatibility::{ColumnType, OperatorMapping, StateHistory};
use std::sync::Arc;

/// What brings a group from a version of `history` to these aggregates. See [`GroupState::convert`] for `layout`.
pub(super) fn conversion<const INLINE: usize>(
    history: &StateHistory,
    calls: &[AggregateCall],
    retracts: bool,
    layout: Option<Arc<GroupLayout>>,
) -> Result<
    impl Fn(&mut GroupState<INLINE>, usize) -> Result<(), StateError> + Send + Sync + use<INLINE>,
    StateError,
> {
    let conversions = AggregateConversions::new(history, calls, retracts)?;
    Ok(move |group: &mut GroupState<INLINE>, version: usize| {
        let origins = conversions.origins(version)?;
        group.convert(layout.as_deref(), origins, |states| {
            conversions.convert(states, version)
        })
    })
}

/// The aggregates as the stored plan has emitted them: a sum that the update has widened overflowed at fewer bits.
pub(super) fn former_calls(
    plans: &[AggregateCall],
    edit: &OperatorMapping,
) -> Result<Vec<AggregateCall>, StateError> {
    let mut former = plans.to_vec();
    let Some(parts) = edit.layout.first() else {
        return Ok(former);
    };
    for (plan, from) in former.iter_mut().zip(&parts.from) {
        let stored = from.and_then(|from| parts.stored.get(from));
        if let Some(stored) = stored.filter(|stored| stored.wraps_before(&ColumnType::of(&plan.spec.result)))
        {
            plan.spec.result = stored.ty.data_type()?;
        }
    }
    Ok(former)
}

impl<const INLINE: usize> GroupAggregate<INLINE> {
    /// Retracts the groups that only a later state has.
    pub(super) fn rewinding(mut self, later: Option<LaterState>) -> Result<Self, OperatorError> {
        if let Some(later) = later {
            let convert =
                conversion::<INLINE>(&later.history, self.layout.calls(), self.spec.retracts, None)?;
            self.backfill.rewind(later, convert);
        }
        Ok(self)
    }

    /// Emits the next step of the backfill.
    pub(super) fn emit_stored(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let mut former = ResultLog::new(&self.former_calls, 0);
        let mut current = ResultLog::new(self.layout.calls(), 0);
        let (mut keys, mut changes) = (Vec::new(), Vec::new());
        self.backfill.step(&mut self.groups, out, |group| {
            let mut change = GroupChange::new(keys.len(), None);
            if group.pass != BackfillPass::Fill {
                change.before = former.record_stored(group.stored)?;
            }
            if group.pass != BackfillPass::Retract {
                change.after = current.record_stored(group.current)?;
            }
            changes.push(change);
            keys.push(SmallBytes::from_slice(group.key));
            Ok(())
        })?;
        if changes.is_empty() {
            return Ok(());
        }
        // The current results follow the former ones.
        for change in &mut changes {
            change.after = change.after.map(|index| former.len + index);
        }
        let mut results = Vec::new();
        for (former, current) in former.columns.into_iter().zip(current.columns) {
            let current = current.finish()?;
            let former = cast(&former.finish()?, current.data_type())?;
            results.push(concat(&[&*former, &*current])?);
        }
        let key_fields = self.output.schema.fields().iter().take(self.spec.keys.len());
        let decoder = KeyDecoder::new(key_fields.map(|field| field.data_type().clone()))?;
        let key_columns = decoder.decode(keys.iter().map(|key| &key[..]))?;
        out.emit(self.output.changelog(&key_columns, &changes, &results)?)
    }
}
