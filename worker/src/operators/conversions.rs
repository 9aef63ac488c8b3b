//! Converts the aggregates and rows that were stored before an update changed them. [`crate::state::layouts`] decides when.

use crate::aggregates::{AggregateCall, RetractableAccumulator};
use crate::keys::column::PhysicalType;
use crate::state::StateError;
use crate::state::bytes::StateReader;
use arrow::datatypes::{Field, Schema};
use holdfast_dataflow::compatibility::{PartsMapping, StateHistory, StatePart};
use holdfast_dataflow::operator::AggregateSpec;

fn layout_mismatch() -> StateError {
    StateError::Corrupt("a stored value lacks an aggregate or a column of its layout".to_owned())
}

/// The aggregate that a description names.
///
/// # Errors
/// If this build does not have it.
pub fn stored_plan(part: &StatePart) -> Result<AggregateCall, StateError> {
    let unknown = || StateError::Incompatible(format!("unknown aggregate {}", part.label));
    let aggregate = part.aggregate.as_ref().ok_or_else(unknown)?;
    let argument = aggregate.argument.as_ref().map(|ty| ty.data_type()).transpose()?;
    let spec = AggregateSpec {
        function: aggregate.function().ok_or_else(unknown)?,
        argument: argument.as_ref().map(|_| 0),
        filter: None,
        distinct: aggregate.distinct,
        result: part.ty.data_type()?,
    };
    let fields: Vec<Field> = argument
        .into_iter()
        .map(|ty| Field::new("value", ty, true))
        .collect();
    AggregateCall::new(&spec, &Schema::new(fields))
}

/// For the aggregates of a group or of a window that is kept by key.
pub struct AggregateConversions {
    /// By version.
    layouts: Vec<Vec<Option<usize>>>,
    empty: Vec<RetractableAccumulator>,
}

impl AggregateConversions {
    pub fn new(history: &StateHistory, plans: &[AggregateCall], retracts: bool) -> Self {
        let first_inputs = history.layouts.iter().filter_map(|layout| layout.first());
        Self {
            layouts: first_inputs.map(|parts| parts.from.clone()).collect(),
            empty: plans
                .iter()
                .map(|plan| RetractableAccumulator::new(plan, retracts))
                .collect(),
        }
    }

    pub fn convert(
        &self,
        running: &mut Box<[RetractableAccumulator]>,
        version: usize,
    ) -> Result<(), StateError> {
        let layout = self.layouts.get(version).ok_or_else(layout_mismatch)?;
        let take = |(index, (from, empty)): (usize, (&Option<usize>, &RetractableAccumulator))| {
            let Some(stored) = from else {
                return Ok(empty.clone());
            };
            let stored = running.get_mut(*stored).ok_or_else(layout_mismatch)?;
            Ok(match layout[index + 1..].contains(from) {
                true => stored.clone(),
                false => std::mem::take(stored),
            })
        };
        *running =
            (layout.iter().zip(&self.empty).enumerate().map(take)).collect::<Result<_, StateError>>()?;
        Ok(())
    }
}

/// For the rows of one input in one layout, in the form of [`crate::keys::row`].
pub struct RowConversion {
    stored: Vec<PhysicalType>,
    from: Vec<Option<usize>>,
}

impl RowConversion {
    fn new(parts: &PartsMapping) -> Result<Self, StateError> {
        let kind = |part: &StatePart| PhysicalType::of(&part.ty.data_type()?);
        Ok(Self {
            stored: parts.stored.iter().map(kind).collect::<Result<_, _>>()?,
            from: parts.from.clone(),
        })
    }

    /// By version, those of an input.
    pub fn all(history: &StateHistory, input: usize) -> Result<Vec<Self>, StateError> {
        let layouts = history.layouts.iter();
        layouts
            .map(|layout| Self::new(layout.get(input).ok_or_else(layout_mismatch)?))
            .collect()
    }

    /// The row with the current columns.
    pub fn convert(&self, row: &[u8]) -> Result<Vec<u8>, StateError> {
        let (mut from, mut values) = (StateReader::new(row), Vec::with_capacity(self.stored.len()));
        for kind in &self.stored {
            let start = row.len() - from.remaining();
            match kind {
                _ if from.u8()? == 0 => {}
                PhysicalType::I64 | PhysicalType::F64 => _ = from.i64()?,
                PhysicalType::I128 => _ = from.i128()?,
                PhysicalType::Bool => _ = from.u8()?,
                PhysicalType::Bytes => _ = from.bytes()?,
            }
            values.push(&row[start..row.len() - from.remaining()]);
        }
        from.finish()?;
        let mut converted = Vec::with_capacity(row.len() + self.from.len());
        for stored in &self.from {
            match stored {
                Some(stored) => converted.extend_from_slice(values.get(*stored).ok_or_else(layout_mismatch)?),
                None => converted.push(0),
            }
        }
        Ok(converted)
    }
}
