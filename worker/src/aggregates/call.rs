//! One call of an aggregate function, checked against its input, and the argument that it reads from each batch.

use super::distinct::DistinctColumn;
use super::family::{AggregateFamily, ArgumentRow, KeyMapping, RowsByKey};
use super::registry::family_of;
use super::{Accumulator, RetractableAccumulator};
use crate::keys::canonical::{KeyField, take_value};
use crate::keys::column::{PhysicalColumn, PhysicalSlice, PhysicalType, PhysicalValues};
use crate::state::StateError;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Schema};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::AggregateSpec;

/// A call of an aggregate function, checked against its input.
#[derive(Debug, Clone)]
pub struct AggregateCall {
    /// The call in the job graph.
    pub spec: AggregateSpec,
    /// The argument's type; `None` if the aggregate reads no values.
    pub(super) argument_type: Option<PhysicalType>,
    /// The scale of a decimal argument.
    pub(super) scale: i8,
    /// Whether duplicate values must be removed.
    pub(super) distinct: bool,
    /// Whether floats are summed without rounding, so that a retracted value leaves no trace.
    pub(super) is_exact: bool,
    /// Whether a row may be retracted that was never accumulated, so that no rows need not mean a sum of zero.
    pub(super) is_signed: bool,
    /// The call as errors show it.
    pub(super) text: String,
}

/// An aggregate's argument in one batch.
pub struct AggregateArgument {
    column: Option<PhysicalColumn>,
    /// The rows that pass the FILTER and are not skipped as NULL; `None` is all.
    mask: Option<BooleanBuffer>,
}

impl AggregateArgument {
    /// The length of its longest string or nested value.
    #[must_use]
    pub fn value_bytes_max(&self) -> usize {
        match self.values() {
            Some(PhysicalSlice::Bytes(offsets, _)) => offsets.lengths().max().unwrap_or(0),
            _ => 0,
        }
    }

    #[inline(always)]
    pub(super) fn unfiltered_row(&self, index: usize) -> ArgumentRow<'_> {
        ArgumentRow {
            column: self.column.as_ref(),
            index,
        }
    }

    /// The values of all rows; `None` if the aggregate reads none.
    pub(super) fn values(&self) -> Option<&PhysicalSlice> {
        self.column.as_ref().map(|column| &column.lane)
    }

    /// The same values, of which the aggregate reads only the rows in `mask`.
    pub(super) fn with_mask(&self, mask: BooleanBuffer) -> Self {
        Self {
            column: self.column.clone(),
            mask: Some(mask),
        }
    }

    /// For each row of a batch of `len`: 0 if the aggregate skips it, and else 1.
    pub(super) fn selected(&self, len: usize) -> Vec<i8> {
        const ONES: u64 = u64::MAX / 0xff;
        let Some(mask) = &self.mask else {
            return vec![1; len];
        };
        let mut flags = Vec::with_capacity(len + 64);
        for word in mask.bit_chunks().iter_padded() {
            for bits in word.to_le_bytes() {
                // Each byte keeps one of the eight bits, which a carry moves to its top.
                let spread = (u64::from(bits) * ONES) & 0x8040_2010_0804_0201;
                let bytes = ((spread + 0x7f * ONES) >> 7) & ONES;
                flags.extend_from_slice(&bytes.to_le_bytes().map(u8::cast_signed));
            }
        }
        flags.truncate(len);
        flags
    }

    /// The rows that the aggregate does not skip, of a batch of `len`.
    pub(super) fn selected_rows(&self, len: usize) -> Vec<usize> {
        let mut rows = Vec::with_capacity(len);
        match &self.mask {
            Some(mask) => rows.extend(mask.set_indices()),
            None => rows.extend(0..len),
        }
        rows
    }

    /// One row; `None` if the aggregate skips it.
    #[inline(always)]
    pub(super) fn row(&self, index: usize) -> Option<ArgumentRow<'_>> {
        self.mask
            .as_ref()
            .is_none_or(|mask| mask.value(index))
            .then_some(self.unfiltered_row(index))
    }
}

impl AggregateCall {
    /// Checks an aggregate against its input.
    ///
    /// # Errors
    /// If the function does not support the argument's type.
    pub fn new(spec: &AggregateSpec, input: &Schema) -> Result<Self, StateError> {
        let family = family_of(spec.function);
        let field = spec.argument.map(|index| input.field(index));
        let text = format!(
            "{}({}{})",
            spec.function.name(),
            if spec.distinct { "DISTINCT " } else { "" },
            field.map_or("*", |field| field.name().as_str())
        );
        let mut argument_type = None;
        if family.reads_values() || spec.distinct {
            let ty = field.map(|field| PhysicalType::of(field.data_type()));
            argument_type = ty.transpose().map_err(|error| error.context(&text))?;
            if !argument_type.is_some_and(|ty| family.accepts(ty)) {
                return Err(StateError::UnsupportedType(format!(
                    "{text}: the argument's type is not supported"
                )));
            }
        }
        let scale = match field.map(|field| field.data_type()) {
            Some(DataType::Decimal128(_, s) | DataType::Decimal64(_, s) | DataType::Decimal32(_, s)) => *s,
            _ => 0,
        };
        Ok(Self {
            spec: spec.clone(),
            argument_type,
            scale,
            distinct: spec.distinct && !family.ignores_distinct(),
            is_exact: false,
            is_signed: false,
            text,
        })
    }

    /// The call for an input that may retract rows.
    #[must_use]
    pub fn retracting(self, retracts: bool) -> Self {
        Self {
            is_exact: retracts,
            ..self
        }
    }

    /// The call for an input that may retract rows which it has not accumulated.
    #[must_use]
    pub fn signed(self, is_signed: bool) -> Self {
        Self { is_signed, ..self }
    }

    /// Whether its state over append-only rows keeps strings, nested values or all distinct values.
    #[must_use]
    pub fn has_indirect_state(&self) -> bool {
        self.distinct || self.argument_type == Some(PhysicalType::Bytes)
    }

    pub(super) fn family(&self) -> &'static dyn AggregateFamily {
        family_of(self.spec.function)
    }

    /// The state of no keys.
    #[must_use]
    pub fn accumulator(&self) -> Accumulator {
        if self.distinct {
            return Accumulator::Distinct(DistinctColumn::default());
        }
        self.family().columnar(self)
    }

    /// The number by which checkpoints identify the format of [`Accumulator::encode`].
    #[must_use]
    pub fn code(&self) -> u8 {
        self.accumulator().code()
    }

    /// Reads the argument and the filter of a batch.
    ///
    /// # Errors
    /// If the filter is not boolean.
    pub fn argument(&self, batch: &RecordBatch) -> Result<AggregateArgument, StateError> {
        let mut mask: Option<BooleanBuffer> = None;
        let mut require = |buffer: &BooleanBuffer| {
            mask = Some(match mask.take() {
                None => buffer.clone(),
                Some(other) => &other & buffer,
            });
        };
        if let Some(filter) = self.spec.filter {
            let Some(filter) = batch.column(filter).as_boolean_opt() else {
                return Err(StateError::UnsupportedType(format!(
                    "{}: the FILTER column is not boolean",
                    self.text
                )));
            };
            require(filter.values());
            if let Some(nulls) = filter.nulls() {
                require(nulls.inner());
            }
        }
        let array = self.spec.argument.map(|index| batch.column(index));
        // A column of the NULL type has only logical nulls.
        let nulls = array.and_then(|array| array.logical_nulls());
        if let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0 && !self.family().keeps_nulls()) {
            require(nulls.inner());
        }
        let column = match (array, self.argument_type) {
            (Some(array), Some(_)) => Some(PhysicalColumn::new(array)?),
            _ => None,
        };
        Ok(AggregateArgument { column, mask })
    }

    /// Accumulates row `rows[i]` into key `keys[i]`.
    ///
    /// # Errors
    /// If the accumulator does not match the argument's type.
    pub fn update(
        &self,
        accumulator: &mut Accumulator,
        argument: &AggregateArgument,
        rows: &[u32],
        keys: &[u32],
    ) -> Result<(), StateError> {
        let rows = RowsByKey {
            column: argument.column.as_ref(),
            mask: argument.mask.as_ref(),
            rows,
            keys,
        };
        accumulator.accumulate(self, &rows)
    }

    /// Merges key `first + i` of `later` into key `keys[i]`.
    ///
    /// # Errors
    /// If the two accumulators belong to different aggregates.
    pub fn merge(
        &self,
        accumulator: &mut Accumulator,
        later: &Accumulator,
        first: usize,
        keys: &[u32],
    ) -> Result<(), StateError> {
        accumulator.merge(self, later, KeyMapping { first, targets: keys })
    }

    /// The results of some keys.
    ///
    /// # Errors
    /// If a result does not fit its type.
    pub fn finish(&self, accumulator: &Accumulator, keys: &[u32]) -> Result<ArrayRef, StateError> {
        accumulator.finish(self, keys)
    }

    /// Results as a column of the result type.
    pub(super) fn result_column(
        &self,
        values: PhysicalValues,
        valid: Vec<bool>,
    ) -> Result<ArrayRef, StateError> {
        values
            .into_array(valid, &self.spec.result)
            .map_err(|error| error.context(&self.text))
    }

    /// Decodes a canonical value of the argument's type.
    pub(super) fn decode_value(&self, mut value: &[u8]) -> Result<Option<KeyField>, StateError> {
        take_value(&mut value, self.argument_type.unwrap_or(PhysicalType::I64))
    }

    #[cold]
    pub(super) fn state_mismatch(&self) -> StateError {
        StateError::Incompatible(format!(
            "{}: the state belongs to a different aggregate function or type",
            self.text
        ))
    }

    #[cold]
    pub(super) fn argument_mismatch(&self) -> StateError {
        StateError::UnsupportedType(format!(
            "{}: the argument's type does not match the state",
            self.text
        ))
    }
}

/// Whether `row` of a batch may be one of the `rows` rows of a group. `scratch` is any buffer.
///
/// Aggregates do not keep their rows, so this is only a necessary condition: it rejects every retraction that would leave a
/// state which no rows could have produced.
#[inline]
pub fn can_retract(
    rows: i64,
    accumulators: &mut [RetractableAccumulator],
    arguments: &[AggregateArgument],
    row: usize,
    scratch: &mut Vec<u8>,
) -> bool {
    let mut aggregates = accumulators.iter_mut().zip(arguments);
    rows > 0
        && aggregates.all(|(accumulator, argument)| match argument.row(row) {
            Some(row) => accumulator.can_retract(row, scratch),
            // The group must have a row that this aggregate skipped.
            None => accumulator.value_count().is_none_or(|count| count != rows),
        })
}
