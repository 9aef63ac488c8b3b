//! Converts the aggregates and rows that were stored before an update changed them. [`crate::state::layouts`] decides when.

use crate::aggregates::{
    Accumulator, AggregateArgument, AggregateCall, Direction, ResultBuilder, RetractableAccumulator,
};
use crate::keys::column::PhysicalType;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::compatibility::{
    AggregateDescription, ColumnType, PartsMapping, StateHistory, StatePart,
};
use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
use std::borrow::Cow;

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

/// Brings a sum or a picked value over append-only rows to a wider type with other bytes: its result becomes its only row.
pub struct ResultConversion {
    stored: AggregateCall,
    /// The aggregate over a column of its new result type.
    wider: AggregateCall,
}

impl ResultConversion {
    /// For each aggregate of a plan; `None` where the stored bytes stay, or nothing is stored.
    pub fn all(parts: &PartsMapping, plans: &[AggregateCall]) -> Result<Vec<Option<Self>>, StateError> {
        let of_plan = |(plan, from): (&AggregateCall, &Option<usize>)| {
            let ty = ColumnType::of(&plan.spec.result);
            let stored = from.and_then(|from| parts.stored.get(from));
            let stored = stored.filter(|stored| stored.ty.encoding() != ty.encoding());
            stored.map(|stored| Self::new(stored, ty)).transpose()
        };
        plans.iter().zip(&parts.from).map(of_plan).collect()
    }

    fn new(part: &StatePart, ty: ColumnType) -> Result<Self, StateError> {
        let aggregate = part.aggregate.clone().map(|aggregate| AggregateDescription {
            argument: Some(ty.clone()),
            ..aggregate
        });
        let wider = stored_plan(&StatePart {
            label: part.label.clone(),
            ty,
            aggregate,
        })?;
        let mut stored = stored_plan(part)?;
        // The stored sum has not overflowed, even if its result has.
        if stored.spec.function == AggregateFunction::Sum {
            stored.spec.result = wider.spec.result.clone();
        }
        Ok(Self { stored, wider })
    }

    fn argument(&self, results: &ArrayRef) -> Result<AggregateArgument, StateError> {
        let values = cast(results, &self.wider.spec.result)?;
        self.wider
            .argument(&RecordBatch::try_from_iter([("value", values)])?)
    }

    fn of_group(&self, stored: &RetractableAccumulator) -> Result<RetractableAccumulator, StateError> {
        let mut result = ResultBuilder::new(&self.stored);
        result.push(stored)?;
        let argument = self.argument(&result.finish()?)?;
        let mut converted = RetractableAccumulator::new(&self.wider, false);
        converted.apply(&self.wider, &argument, 0, Direction::Accumulate, &mut Vec::new())?;
        Ok(converted)
    }

    /// The state of so many keys.
    pub fn of_keys(&self, stored: &Accumulator, count: usize) -> Result<Accumulator, StateError> {
        let keys: Vec<u32> = (0..count as u32).collect();
        let argument = self.argument(&self.stored.finish(stored, &keys)?)?;
        let mut converted = self.wider.accumulator();
        converted.resize(count);
        self.wider.update(&mut converted, &argument, &keys, &keys)?;
        Ok(converted)
    }
}

/// For the aggregates of a group or of a window that is kept by key.
pub struct AggregateConversions {
    /// By version.
    layouts: Vec<Vec<Option<usize>>>,
    /// By version.
    results: Vec<Vec<Option<ResultConversion>>>,
    empty: Vec<RetractableAccumulator>,
}

impl AggregateConversions {
    pub fn new(history: &StateHistory, plans: &[AggregateCall], retracts: bool) -> Result<Self, StateError> {
        let first_inputs = || history.layouts.iter().filter_map(|layout| layout.first());
        let results = first_inputs().map(|parts| ResultConversion::all(parts, plans));
        Ok(Self {
            layouts: first_inputs().map(|parts| parts.from.clone()).collect(),
            results: results.collect::<Result<_, _>>()?,
            empty: plans
                .iter()
                .map(|plan| RetractableAccumulator::new(plan, retracts))
                .collect(),
        })
    }

    /// For each aggregate, its index in the layout of a version; `None` if it is new.
    pub fn origins(&self, version: usize) -> Result<&[Option<usize>], StateError> {
        self.layouts
            .get(version)
            .map(Vec::as_slice)
            .ok_or_else(layout_mismatch)
    }

    pub fn convert(
        &self,
        running: &mut Box<[RetractableAccumulator]>,
        version: usize,
    ) -> Result<(), StateError> {
        let layout = self.origins(version)?;
        let take = |(index, (from, empty)): (usize, (&Option<usize>, &RetractableAccumulator))| {
            let Some(stored) = from else {
                return Ok(empty.clone());
            };
            let stored = running.get_mut(*stored).ok_or_else(layout_mismatch)?;
            match &self.results[version][index] {
                Some(conversion) => conversion.of_group(stored),
                None if layout[index + 1..].contains(from) => Ok(stored.clone()),
                None => Ok(std::mem::take(stored)),
            }
        };
        *running =
            (layout.iter().zip(&self.empty).enumerate().map(take)).collect::<Result<_, StateError>>()?;
        Ok(())
    }
}

/// For the rows of one input in one layout, or the members of a nested value. Both have the form of [`crate::keys::row`].
pub struct RowConversion {
    /// See [`PartsMapping::is_swapped`].
    pub is_swapped: bool,
    stored: Vec<PhysicalType>,
    /// For each current column its stored one, with the steps from that one's type to its own.
    columns: Vec<Option<(usize, Vec<ValueConversion>)>>,
}

/// One change of a value's bytes.
enum ValueConversion {
    IntegerToDouble,
    /// With the factor of its scale.
    IntegerToDecimal(i128),
    /// Multiplies a decimal.
    Scale(i128),
    /// Multiplies a timestamp.
    Unit(i64),
    Fields(RowConversion),
    /// Of each element of an array or entry of a map.
    Items(RowConversion),
}

impl ValueConversion {
    /// `None` if the bytes stay.
    fn new(from: &ColumnType, to: &ColumnType) -> Result<Option<Self>, StateError> {
        let per_second = |unit: TimeUnit| match unit {
            TimeUnit::Second => 1,
            TimeUnit::Millisecond => 1_000,
            TimeUnit::Microsecond => 1_000_000,
            TimeUnit::Nanosecond => 1_000_000_000,
        };
        let factor = |digits: i8| 10i128.pow(digits.unsigned_abs().into());
        Ok(Some(match (from, to) {
            _ if from.encoding() == to.encoding() => return Ok(None),
            (ColumnType::Row { fields: stored }, ColumnType::Row { fields }) => {
                let position = |name: &String| stored.iter().position(|(former, _)| former == name);
                let columns = fields
                    .iter()
                    .map(|(name, ty)| (position(name), std::slice::from_ref(ty)));
                Self::Fields(RowConversion::new(
                    stored.iter().map(|(_, ty)| ty).collect(),
                    columns,
                )?)
            }
            (ColumnType::Array { element: stored }, ColumnType::Array { element }) => {
                Self::Items(RowConversion::in_place(&[(stored.as_ref(), element.as_ref())])?)
            }
            (
                ColumnType::Map {
                    key: stored_key,
                    value: stored,
                },
                ColumnType::Map { key, value },
            ) => Self::Items(RowConversion::in_place(&[
                (stored_key.as_ref(), key.as_ref()),
                (stored.as_ref(), value.as_ref()),
            ])?),
            _ => match (from.data_type()?, to.data_type()?) {
                (DataType::Float32, DataType::Float64) => return Ok(None),
                (from, DataType::Float64) if from.is_signed_integer() => Self::IntegerToDouble,
                (from, DataType::Decimal128(_, scale)) if from.is_signed_integer() => {
                    Self::IntegerToDecimal(factor(scale))
                }
                (DataType::Decimal128(_, from), DataType::Decimal128(_, to)) if from < to => {
                    Self::Scale(factor(to - from))
                }
                (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) if from < to => {
                    Self::Unit(per_second(to) / per_second(from))
                }
                (from, to) => {
                    return Err(StateError::Incompatible(format!(
                        "a stored {from} cannot be converted to {to}"
                    )));
                }
            },
        }))
    }

    /// A value with its flag for NULL.
    fn apply(&self, value: &[u8]) -> Result<Vec<u8>, StateError> {
        let mut from = StateReader::new(value);
        if from.u8()? == 0 {
            return Ok(vec![0]);
        }
        let mut out = StateWriter { out: vec![1] };
        match self {
            Self::IntegerToDouble => out.f64(from.i64()? as f64),
            Self::IntegerToDecimal(factor) => out.i128(i128::from(from.i64()?).saturating_mul(*factor)),
            Self::Scale(factor) => out.i128(from.i128()?.saturating_mul(*factor)),
            Self::Unit(factor) => out.i64(from.i64()?.saturating_mul(*factor)),
            Self::Fields(fields) => out.bytes(&fields.convert(from.bytes()?)?),
            Self::Items(item) => {
                let (mut rest, mut items) = (from.bytes()?, Vec::new());
                while !rest.is_empty() {
                    rest = item.convert_first(rest, &mut items)?;
                }
                out.bytes(&items);
            }
        }
        Ok(out.out)
    }
}

impl RowConversion {
    /// `columns` has for each current column its stored one, and the types that it has had since.
    fn new<'a>(
        stored: Vec<&'a ColumnType>,
        columns: impl Iterator<Item = (Option<usize>, &'a [ColumnType])>,
    ) -> Result<Self, StateError> {
        let mut converted = Vec::new();
        for (from, types) in columns {
            let Some(from) = from else {
                converted.push(None);
                continue;
            };
            let (mut former, mut steps) = (*stored.get(from).ok_or_else(layout_mismatch)?, Vec::new());
            for ty in types {
                steps.extend(ValueConversion::new(former, ty)?);
                former = ty;
            }
            converted.push(Some((from, steps)));
        }
        let kind = |ty: &ColumnType| PhysicalType::of(&ty.data_type()?);
        Ok(Self {
            is_swapped: false,
            stored: stored.into_iter().map(kind).collect::<Result<_, _>>()?,
            columns: converted,
        })
    }

    /// For columns that only change their types, given as the stored and the current one.
    fn in_place(types: &[(&ColumnType, &ColumnType)]) -> Result<Self, StateError> {
        let columns = types
            .iter()
            .enumerate()
            .map(|(index, (_, ty))| (Some(index), std::slice::from_ref(*ty)));
        Self::new(types.iter().map(|(stored, _)| *stored).collect(), columns)
    }

    /// Selects some columns from rows of these fields.
    pub fn projection(fields: &[FieldRef], columns: &[usize]) -> Result<Self, StateError> {
        let kinds = fields.iter().map(|field| PhysicalType::of(field.data_type()));
        Ok(Self {
            is_swapped: false,
            stored: kinds.collect::<Result<_, _>>()?,
            columns: columns.iter().map(|column| Some((*column, Vec::new()))).collect(),
        })
    }

    /// By version, those of an input.
    pub fn all(history: &StateHistory, input: usize) -> Result<Vec<Self>, StateError> {
        let mut all = Vec::new();
        for layout in &history.layouts {
            let parts = layout.get(input).ok_or_else(layout_mismatch)?;
            let columns = parts
                .from
                .iter()
                .enumerate()
                .map(|(index, from)| (*from, parts.conversions_of(index)));
            all.push(Self {
                is_swapped: parts.is_swapped,
                ..Self::new(parts.stored.iter().map(|part| &part.ty).collect(), columns)?
            });
        }
        Ok(all)
    }

    /// The row with the current columns.
    pub fn convert(&self, row: &[u8]) -> Result<Vec<u8>, StateError> {
        let mut converted = Vec::with_capacity(row.len() + self.columns.len());
        StateReader::new(self.convert_first(row, &mut converted)?).finish()?;
        Ok(converted)
    }

    /// Appends the first of some rows with the current columns. Returns the others.
    fn convert_first<'a>(&self, rows: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], StateError> {
        let (mut from, mut values) = (StateReader::new(rows), Vec::with_capacity(self.stored.len()));
        for kind in &self.stored {
            let start = rows.len() - from.remaining();
            match kind {
                _ if from.u8()? == 0 => {}
                PhysicalType::I64 | PhysicalType::F64 => _ = from.i64()?,
                PhysicalType::I128 => _ = from.i128()?,
                PhysicalType::Bool => _ = from.u8()?,
                PhysicalType::Bytes => _ = from.bytes()?,
            }
            values.push(&rows[start..rows.len() - from.remaining()]);
        }
        for column in &self.columns {
            let Some((stored, steps)) = column else {
                out.push(0);
                continue;
            };
            let mut value = Cow::Borrowed(values[*stored]);
            for step in steps {
                value = Cow::Owned(step.apply(&value)?);
            }
            out.extend_from_slice(&value);
        }
        Ok(&rows[rows.len() - from.remaining()..])
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::keys::row::RowEncoder;
    use arrow::array::{ListArray, TimestampMillisecondArray};
    use arrow::datatypes::Int32Type;
    use holdfast_dataflow::nested;
    use std::sync::Arc;

    #[test]
    fn a_converted_row_is_the_row_of_the_wider_values() {
        let lists = [Some(vec![Some(-3), None, Some(4)]), None, Some(Vec::new())];
        let stored: [ArrayRef; 2] = [
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)),
            Arc::new(TimestampMillisecondArray::from(vec![Some(-1), Some(1_500), None])),
        ];
        let wider = [
            cast(&stored[0], &nested::array(DataType::Decimal128(12, 2))).unwrap(),
            cast(&stored[1], &DataType::Timestamp(TimeUnit::Microsecond, None)).unwrap(),
        ];
        let [from, to] = [&stored, &wider].map(|columns| {
            columns
                .each_ref()
                .map(|column| ColumnType::of(column.data_type()))
        });
        let conversion = RowConversion::in_place(&[(&from[0], &to[0]), (&from[1], &to[1])]).unwrap();
        let (stored, wider) = (
            RowEncoder::new(&stored).unwrap(),
            RowEncoder::new(&wider).unwrap(),
        );
        for row in 0..3 {
            let converted = conversion.convert(stored.row(row, &mut Vec::new())).unwrap();
            assert_eq!(converted, wider.row(row, &mut Vec::new()), "row {row}");
        }
    }
}
