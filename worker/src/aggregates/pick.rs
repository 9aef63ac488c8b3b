//! MIN, MAX, FIRST_VALUE and LAST_VALUE, which pick one of the values. For append-only input that value is the whole state;
//! with retractions all values are kept.
//!
//! NaN is the MIN or MAX only if there is no other value, whatever the order of the rows. In Flink it is also if it comes first.

use super::cells::{CellColumn, CellKind, CellValue, FixedState};
use super::family::{
    AggregateFamily, ArgumentRow, ColumnarState, Direction, KeyMapping, RetractableState, RowsByKey,
    capacity_bytes, extend_both, float_value, map_keys,
};
use super::list::ArrivalList;
use super::multiset::Multiset;
use super::word::{integer_of_word, word_bytes, word_of_integer};
use super::{Accumulator, AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::canonical::plain_string;
use crate::keys::column::{PhysicalSlice, PhysicalType, PhysicalValues};
use crate::keys::compare::same;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::inline_bytes::InlineBytes;
use arrow::array::ArrayRef;
use holdfast_dataflow::operator::AggregateFunction;
use std::sync::Arc;

pub(super) struct PickFamily;

impl AggregateFamily for PickFamily {
    fn ignores_distinct(&self) -> bool {
        true
    }

    fn columnar(&self, call: &AggregateCall) -> Accumulator {
        match call.argument_type {
            Some(PhysicalType::I64 | PhysicalType::Bool) | None => {
                Accumulator::PickedI64(PickedColumn::default())
            }
            Some(PhysicalType::F64) => Accumulator::PickedF64(PickedColumn::default()),
            Some(PhysicalType::I128) => Accumulator::PickedI128(PickedColumn::default()),
            Some(PhysicalType::Bytes) => Accumulator::PickedBytes(PickedBytesColumn::default()),
        }
    }

    fn per_group(&self, call: &AggregateCall, retracts: bool) -> RetractableAccumulator {
        let is_extreme = matches!(
            call.spec.function,
            AggregateFunction::Min | AggregateFunction::Max
        );
        match call.argument_type {
            _ if retracts && is_extreme => RetractableAccumulator::Sorted(SortedValues::default()),
            _ if retracts => RetractableAccumulator::List(ArrivalList::default()),
            Some(PhysicalType::I64) => RetractableAccumulator::PickedInteger(PickedInteger::default()),
            _ => RetractableAccumulator::PickedBytes(PickedBytes::default()),
        }
    }
}

/// When a later value replaces the one that is kept.
#[derive(Clone, Copy)]
pub(super) struct PickRule {
    if_less: bool,
    otherwise: bool,
}

impl PickRule {
    #[inline]
    pub(super) fn of(call: &AggregateCall) -> Self {
        Self {
            if_less: matches!(
                call.spec.function,
                AggregateFunction::Min | AggregateFunction::Last
            ),
            otherwise: matches!(
                call.spec.function,
                AggregateFunction::Max | AggregateFunction::Last
            ),
        }
    }

    #[inline]
    pub(super) fn replaces(self, is_less: bool) -> bool {
        if is_less { self.if_less } else { self.otherwise }
    }

    #[inline]
    fn replaces_float(self, value: f64, kept: f64) -> bool {
        if self.if_less == self.otherwise {
            return self.otherwise;
        }
        kept.is_nan() || (!value.is_nan() && self.replaces(value < kept))
    }
}

/// Whether a canonical value is NaN, which sorts last.
fn is_nan(call: &AggregateCall, value: &[u8]) -> bool {
    call.argument_type == Some(PhysicalType::F64) && float_value(call, value).is_ok_and(f64::is_nan)
}

/// A fixed-width value in a [`PickedColumn`].
trait PickedValue: Copy + Default + PartialOrd + From<bool> {
    fn slice(values: &PhysicalSlice) -> Option<&[Self]>;
    fn column(values: Vec<Self>) -> PhysicalValues;
    fn encode(self, out: &mut StateWriter);
    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError>;

    #[inline]
    fn replaces(self, kept: Self, rule: PickRule) -> bool {
        rule.replaces(self < kept)
    }
}

impl PickedValue for i64 {
    fn slice(values: &PhysicalSlice) -> Option<&[Self]> {
        match values {
            PhysicalSlice::I64(values) => Some(values),
            _ => None,
        }
    }

    fn column(values: Vec<Self>) -> PhysicalValues {
        PhysicalValues::I64(values)
    }

    fn encode(self, out: &mut StateWriter) {
        out.i64(self);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        from.i64()
    }
}

impl PickedValue for f64 {
    fn slice(values: &PhysicalSlice) -> Option<&[Self]> {
        match values {
            PhysicalSlice::F64(values) => Some(values),
            _ => None,
        }
    }

    fn column(values: Vec<Self>) -> PhysicalValues {
        PhysicalValues::F64(values)
    }

    fn encode(self, out: &mut StateWriter) {
        out.f64(self);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        from.f64()
    }

    #[inline]
    fn replaces(self, kept: Self, rule: PickRule) -> bool {
        rule.replaces_float(self, kept)
    }
}

impl PickedValue for i128 {
    fn slice(values: &PhysicalSlice) -> Option<&[Self]> {
        match values {
            PhysicalSlice::I128(values) => Some(values),
            _ => None,
        }
    }

    fn column(values: Vec<Self>) -> PhysicalValues {
        PhysicalValues::I128(values)
    }

    fn encode(self, out: &mut StateWriter) {
        out.i128(self);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        from.i128()
    }
}

/// The fixed-width value of each key.
#[derive(Debug, Clone, Default)]
pub struct PickedColumn<T> {
    values: Vec<T>,
    has_value: Vec<bool>,
}

impl<T: Default> PickedColumn<T> {
    /// Appends a key with this value.
    #[inline(always)]
    pub(super) fn push(&mut self, value: Option<T>) {
        self.has_value.push(value.is_some());
        self.values.push(value.unwrap_or_default());
    }
}

impl PickedColumn<i64> {
    /// The results of all keys, without a copy.
    pub(super) fn into_results(self, call: &AggregateCall) -> Result<ArrayRef, StateError> {
        call.result_column(PhysicalValues::I64(self.values), self.has_value)
    }
}

#[inline]
fn offer<T: PickedValue>(column: &mut PickedColumn<T>, key: usize, value: T, rule: PickRule) {
    if !column.has_value[key] || value.replaces(column.values[key], rule) {
        column.values[key] = value;
        column.has_value[key] = true;
    }
}

impl<T: PickedValue> ColumnarState for PickedColumn<T> {
    fn resize(&mut self, len: usize) {
        self.values.resize(len, T::default());
        self.has_value.resize(len, false);
    }

    fn reserve(&mut self, additional: usize) {
        self.values.reserve(additional);
        self.has_value.reserve(additional);
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.values) + capacity_bytes(&self.has_value)
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        let rule = PickRule::of(call);
        if let Some(PhysicalSlice::Bool(values)) = rows.values() {
            rows.for_each(|row, key| offer(self, key, T::from(values.value(row)), rule));
            return Ok(());
        }
        let values = rows
            .values()
            .and_then(T::slice)
            .ok_or_else(|| call.argument_mismatch())?;
        rows.for_each(|row, key| offer(self, key, values[row], rule));
        Ok(())
    }

    fn merge(&mut self, call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        let rule = PickRule::of(call);
        keys.for_each(|source, target| {
            if later.has_value[source] {
                offer(self, target, later.values[source], rule);
            }
        });
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let values = match call.argument_type {
            Some(PhysicalType::Bool) => {
                PhysicalValues::Bool(map_keys(keys, |key| self.values[key] != T::default()))
            }
            _ => T::column(map_keys(keys, |key| self.values[key])),
        };
        call.result_column(values, map_keys(keys, |key| self.has_value[key]))
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        out.u8(u8::from(self.has_value[key]));
        self.values[key].encode(out);
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.has_value[key] = from.u8()? != 0;
        self.values[key] = T::decode(from)?;
        Ok(())
    }
}

/// The string or nested value of each key. The values are shared, so that a clone copies none of them.
#[derive(Debug, Clone, Default)]
pub struct PickedBytesColumn(Vec<Option<Arc<[u8]>>>);

impl PickedBytesColumn {
    #[inline]
    fn is_replaced_by(&self, key: usize, value: &[u8], rule: PickRule) -> bool {
        self.0[key]
            .as_deref()
            .is_none_or(|kept| rule.replaces(value < kept))
    }
}

impl ColumnarState for PickedBytesColumn {
    fn resize(&mut self, len: usize) {
        self.0.resize(len, None);
    }

    /// Extrapolates from a sample of the values.
    fn bytes(&self) -> usize {
        let step = self.0.len() / 16 + 1;
        let sample = self.0.iter().step_by(step).flatten();
        capacity_bytes(&self.0) + step * sample.map(|value| 16 + value.len()).sum::<usize>()
    }

    fn accumulate(&mut self, call: &AggregateCall, rows: &RowsByKey<'_>) -> Result<(), StateError> {
        let Some(PhysicalSlice::Bytes(offsets, data)) = rows.values() else {
            return Err(call.argument_mismatch());
        };
        let rule = PickRule::of(call);
        rows.for_each(|row, key| {
            let value = PhysicalSlice::slice(offsets, data, row);
            if self.is_replaced_by(key, value, rule) {
                self.0[key] = Some(value.into());
            }
        });
        Ok(())
    }

    fn merge(&mut self, call: &AggregateCall, later: &Self, keys: KeyMapping<'_>) {
        let rule = PickRule::of(call);
        keys.for_each(|source, target| {
            if let Some(value) = &later.0[source]
                && self.is_replaced_by(target, value, rule)
            {
                self.0[target] = Some(Arc::clone(value));
            }
        });
    }

    fn finish(&self, call: &AggregateCall, keys: &[u32]) -> Result<ArrayRef, StateError> {
        let mut values = PhysicalValues::empty(PhysicalType::Bytes);
        for key in keys {
            values.push_bytes(self.0[*key as usize].as_deref().unwrap_or_default());
        }
        call.result_column(values, map_keys(keys, |key| self.0[key].is_some()))
    }

    fn encode(&self, key: usize, out: &mut StateWriter) {
        out.u8(u8::from(self.0[key].is_some()));
        out.bytes(self.0[key].as_deref().unwrap_or_default());
    }

    fn decode(&mut self, key: usize, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let has_value = from.u8()? != 0;
        let value = from.bytes()?;
        self.0[key] = has_value.then(|| value.into());
        Ok(())
    }
}

const NO_INTEGER_TAG: u8 = 5;
const INTEGER_TAG: u8 = 6;
const BYTES_TAG: u8 = 7;
const SORTED_TAG: u8 = 8;

/// The integer or time of one append-only group.
#[derive(Debug, Clone, Default)]
pub struct PickedInteger(Option<i64>);

impl PickedInteger {
    #[inline(always)]
    fn offer(&mut self, rule: PickRule, value: i64) {
        let kept = self.0.unwrap_or(value);
        self.0 = Some(std::hint::select_unpredictable(
            rule.replaces(value < kept),
            value,
            kept,
        ));
    }
}

impl FixedState for PickedInteger {
    const KIND: CellKind = CellKind::PickedInteger;
    const WORDS: usize = 1;

    #[inline(always)]
    fn to_cell(&self) -> CellValue {
        CellValue {
            flag: self.0.is_some(),
            words: [self.0.unwrap_or_default(), 0, 0],
        }
    }

    #[inline(always)]
    fn of_cell(cell: CellValue) -> Self {
        Self(cell.flag.then_some(cell.words[0]))
    }

    fn apply_column(
        call: &AggregateCall,
        values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError> {
        let Some(PhysicalSlice::I64(values)) = values else {
            return Err(call.state_mismatch());
        };
        let rule = PickRule::of(call);
        column.apply(&values[..], move |picked: &mut Self, value: i64, step| {
            if step != 0 {
                picked.offer(rule, value);
            }
        })
    }

    #[inline(always)]
    fn push_all(
        states: impl Iterator<Item = Self>,
        results: &mut ResultBuilder<'_>,
    ) -> Result<(), StateError> {
        let Accumulator::PickedI64(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        let pairs = states.map(|picked| (picked.0.unwrap_or_default(), picked.0.is_some()));
        extend_both(&mut column.values, &mut column.has_value, pairs);
        Ok(())
    }
}

impl RetractableState for PickedInteger {
    #[inline(always)]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        _direction: Direction,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let Some(PhysicalSlice::I64(values)) = row.values() else {
            return Err(call.state_mismatch());
        };
        self.offer(PickRule::of(call), values[row.index]);
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        None
    }

    fn merge(&mut self, call: &AggregateCall, later: Self) -> Result<(), StateError> {
        if let Some(value) = later.0 {
            self.offer(PickRule::of(call), value);
        }
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let Accumulator::PickedI64(column) = &mut results.numbers else {
            return Err(results.call.state_mismatch());
        };
        column.push(self.0);
        Ok(())
    }

    fn encode(&self, out: &mut StateWriter) {
        match self.0 {
            None => out.u8(NO_INTEGER_TAG),
            Some(value) => {
                out.u8(INTEGER_TAG);
                out.i64(value);
            }
        }
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(match tag {
            NO_INTEGER_TAG => Some(Self(None)),
            INTEGER_TAG => Some(Self(Some(from.i64()?))),
            _ => None,
        })
    }
}

/// The canonical value of one append-only group; empty if it has none.
#[derive(Debug, Clone, Default)]
pub struct PickedBytes(pub(super) InlineBytes<22>);

impl PickedBytes {
    fn is_replaced_by(&self, call: &AggregateCall, value: &[u8]) -> bool {
        let kept = &self.0[..];
        match call.spec.function {
            _ if kept.is_empty() => true,
            AggregateFunction::Max if value < kept => is_nan(call, kept),
            AggregateFunction::Max => !is_nan(call, value),
            _ => PickRule::of(call).replaces(value < kept),
        }
    }
}

impl RetractableState for PickedBytes {
    #[inline]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        _direction: Direction,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        // Most strings do not replace the one that is kept, and need not be encoded to show it.
        if let Some(PhysicalSlice::Bytes(offsets, data)) = row.values()
            && let Some(kept) = self.0.get(1..).and_then(plain_string)
        {
            let value = PhysicalSlice::slice(offsets, data, row.index);
            if same(value, kept) || !PickRule::of(call).replaces(value < kept) {
                return Ok(());
            }
        }
        let value = row.canonical(scratch).ok_or_else(|| call.state_mismatch())?;
        if !same(value, &self.0) && self.is_replaced_by(call, value) {
            self.0 = InlineBytes::from_slice(value);
        }
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        None
    }

    fn merge(&mut self, call: &AggregateCall, later: Self) -> Result<(), StateError> {
        if !later.0.is_empty() && self.is_replaced_by(call, &later.0) {
            *self = later;
        }
        Ok(())
    }

    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        results.push_value(Some(&self.0[..]).filter(|value| !value.is_empty()));
        Ok(())
    }

    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    #[inline(always)]
    fn prefetch(&self) {
        prefetch_index::prefetch_index(&self.0[..], 0);
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(BYTES_TAG);
        out.bytes(&self.0);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(match tag {
            BYTES_TAG => Some(Self(InlineBytes::from_slice(from.bytes()?))),
            _ => None,
        })
    }
}

/// All values of one group, for MIN and MAX with retractions.
#[derive(Debug, Clone, Default)]
pub struct SortedValues(Box<Multiset>);

impl RetractableState for SortedValues {
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        direction: Direction,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        if let Some(PhysicalSlice::I64(values)) = row.values() {
            self.0
                .change_word(word_of_integer(values[row.index]), direction.step());
            return Ok(());
        }
        let value = row.canonical(scratch).ok_or_else(|| call.state_mismatch())?;
        self.0.change(value, direction.step());
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        Some(self.0.total)
    }

    fn can_retract(&mut self, row: ArgumentRow<'_>, scratch: &mut Vec<u8>) -> bool {
        row.canonical(scratch).is_some_and(|value| self.0.contains(value))
    }

    fn merge(&mut self, _call: &AggregateCall, later: Self) -> Result<(), StateError> {
        self.0.merge(*later.0);
        Ok(())
    }

    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        let call = results.call;
        let is_max = match call.spec.function {
            AggregateFunction::Min => false,
            AggregateFunction::Max => true,
            _ => return Err(call.state_mismatch()),
        };
        let words = &self.0.words;
        let word = if is_max { words.last() } else { words.get(0) };
        if call.argument_type == Some(PhysicalType::I64) {
            return PickedInteger(word.map(|(word, _)| integer_of_word(*word))).push_result(results);
        }
        let word = match word {
            Some((last, _)) if is_max && is_nan(call, &word_bytes(*last)) => {
                words.get(words.len().saturating_sub(2))
            }
            word => word,
        };
        let word = word.map(|(word, _)| word_bytes(*word));
        let other = if is_max {
            self.0.others.last()
        } else {
            self.0.others.get(0)
        };
        let both = word
            .iter()
            .map(|word| &word[..])
            .chain(other.map(|(value, _)| &value[..]));
        results.push_value(if is_max { both.max() } else { both.min() });
        Ok(())
    }

    #[inline(always)]
    fn prefetch(&self) {
        prefetch_index::prefetch_index(std::slice::from_ref(&self.0.words), 0);
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Multiset>() + self.0.heap_bytes()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(SORTED_TAG);
        self.0.encode(out);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(match tag {
            SORTED_TAG => Some(Self(Box::new(Multiset::decode(from)?))),
            _ => None,
        })
    }
}

impl Incremental for SortedValues {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        self.0.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.0.apply_changes(from)
    }
}
