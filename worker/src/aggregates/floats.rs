//! The forms of one group's sum or variance of floats, and when it changes from one to another.
//!
//! Append-only rows are accumulated in floating-point arithmetic, as in Flink. Where rows may be retracted, a group leaves that
//! form before its first operation that would round, and is exact from then on.

use super::cells::{CellColumn, CellKind, CellValue, FixedState};
use super::exact_floats::ExactFloats;
use super::family::{ArgumentRow, Direction, RetractableState, float_value};
use super::non_finite::NonFiniteCounts;
use super::registry::unknown_tag;
use super::{AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::column::PhysicalSlice;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use prefetch_index::prefetch_index;
use std::slice::from_ref;

/// The tag of [`GroupFloats::Mixed`]. The counts follow, and then the finite state with its own tag.
pub(super) const MIXED_TAG: u8 = 11;

/// One group's floats in floating-point arithmetic. [`GroupFloats`] makes it a [`RetractableState`].
pub(super) trait FloatState: Copy {
    /// Precedes the bytes of `encode`.
    const TAG: u8;
    /// Precedes the bytes of this aggregate's [`ExactFloats`].
    const EXACT_TAG: u8;
    /// See [`FixedState`].
    const CELL_KIND: CellKind;
    const CELL_WORDS: usize;

    fn to_words(&self) -> [i64; 3];
    fn of_words(words: [i64; 3]) -> Self;
    fn apply(&mut self, value: f64, direction: Direction);
    /// Like `apply`, where a value may be retracted that was never accumulated.
    fn apply_signed(&mut self, value: f64, direction: Direction) {
        self.apply(value, direction);
    }
    /// True only if applying this finite value neither rounds nor overflows.
    fn applies_exactly(&self, value: f64, direction: Direction) -> bool;
    fn merge(&mut self, later: Self);
    fn count(&self) -> i64;
    /// False if the state has absorbed a non-finite value, or has overflowed.
    fn is_finite(&self) -> bool;
    /// The same state in exact arithmetic; `None` if a part of it is not finite.
    fn exact(&self) -> Option<ExactFloats>;
    /// The state of the finite values, rounded.
    fn of_exact(exact: &ExactFloats) -> Self;
    /// A state with the result of any group that has these values.
    fn of_non_finite(counts: &NonFiniteCounts) -> Self;
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError>;
    fn encode(&self, out: &mut StateWriter);
    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError>;
}

/// The state of one group's floats.
#[derive(Debug, Clone)]
pub enum GroupFloats<T> {
    /// In floating-point arithmetic.
    Plain(T),
    /// The counts of the non-finite values, and the state of the others in floating-point arithmetic. Release 0.3.0 stored
    /// this form, and a state that [`make_exact`] cannot convert still takes it.
    Mixed(Box<(NonFiniteCounts, T)>),
    /// Without rounding.
    Exact(Box<ExactFloats>),
}

fn split<T: FloatState>(state: &GroupFloats<T>) -> (NonFiniteCounts, T) {
    match state {
        GroupFloats::Plain(finite) => (NonFiniteCounts::default(), *finite),
        GroupFloats::Mixed(both) => **both,
        GroupFloats::Exact(exact) => (exact.non_finite, T::of_exact(exact)),
    }
}

fn join<T>(counts: NonFiniteCounts, finite: T) -> GroupFloats<T> {
    match counts.total() {
        0 => GroupFloats::Plain(finite),
        _ => GroupFloats::Mixed(Box::new((counts, finite))),
    }
}

/// A state that release 0.3.0 or earlier stored as NaN or infinite stays as it is, because its other values are lost.
#[inline(never)]
fn make_exact<T: FloatState>(state: &mut GroupFloats<T>) {
    if matches!(state, GroupFloats::Exact(_)) {
        return;
    }
    let (non_finite, finite) = split(state);
    if let Some(exact) = finite.exact() {
        *state = GroupFloats::Exact(Box::new(ExactFloats { non_finite, ..exact }));
    }
}

fn stays_exact<T: FloatState>(state: &GroupFloats<T>, value: f64, direction: Direction) -> bool {
    match state {
        GroupFloats::Plain(finite) => value.is_finite() && finite.applies_exactly(value, direction),
        GroupFloats::Mixed(_) => false,
        GroupFloats::Exact(_) => true,
    }
}

#[inline(always)]
fn apply_float<T: FloatState>(
    state: &mut GroupFloats<T>,
    call: &AggregateCall,
    value: f64,
    direction: Direction,
) {
    if call.is_exact && !stays_exact(state, value, direction) {
        make_exact(state);
    }
    match state {
        GroupFloats::Plain(finite) if call.is_signed && value.is_finite() => {
            finite.apply_signed(value, direction)
        }
        GroupFloats::Plain(finite) if value.is_finite() || !call.is_exact => finite.apply(value, direction),
        GroupFloats::Exact(exact) => exact.apply(value, direction, call.is_signed),
        _ => apply_mixed(state, value, direction),
    }
}

#[cold]
fn apply_mixed<T: FloatState>(state: &mut GroupFloats<T>, value: f64, direction: Direction) {
    let (mut counts, mut finite) = split(state);
    if value.is_finite() {
        finite.apply(value, direction);
    } else if !counts.apply(value, direction) {
        // Release 0.1.0 added the value to the sum itself.
        finite.apply(0.0, direction);
    }
    *state = join(counts, finite);
}

/// The state in floating-point arithmetic with the same result. Not inlined, so that the result of append-only rows can be.
#[inline(never)]
fn rounded<T: FloatState>(state: &GroupFloats<T>) -> T {
    let (counts, finite) = split(state);
    match counts.total() {
        0 => finite,
        _ => T::of_non_finite(&counts),
    }
}

/// The counts of the non-finite values, and the number of the others.
fn value_counts<T: FloatState>(state: &GroupFloats<T>) -> (NonFiniteCounts, i64) {
    match state {
        GroupFloats::Plain(finite) => (NonFiniteCounts::default(), finite.count()),
        GroupFloats::Mixed(both) => (both.0, both.1.count()),
        GroupFloats::Exact(exact) => (exact.non_finite, exact.count),
    }
}

/// Only append-only floats are cells.
impl<T: FloatState> FixedState for GroupFloats<T> {
    const KIND: CellKind = T::CELL_KIND;
    const WORDS: usize = T::CELL_WORDS;

    #[inline(always)]
    fn to_cell(&self) -> CellValue {
        match self {
            Self::Plain(finite) => finite.to_words().into(),
            _ => rounded(self).to_words().into(),
        }
    }

    #[inline(always)]
    fn of_cell(cell: CellValue) -> Self {
        Self::Plain(T::of_words(cell.words))
    }

    fn apply_column(
        call: &AggregateCall,
        values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError> {
        let Some(PhysicalSlice::F64(values)) = values else {
            return Err(call.state_mismatch());
        };
        column.apply(&values[..], |state: &mut Self, value: f64, step| match state {
            Self::Plain(finite) if step > 0 => finite.apply(value, Direction::Accumulate),
            _ => {}
        })
    }
}

impl<T: FloatState> RetractableState for GroupFloats<T> {
    #[inline(always)]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        direction: Direction,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let Some(PhysicalSlice::F64(values)) = row.values() else {
            return Err(call.state_mismatch());
        };
        apply_float(self, call, values[row.index], direction);
        Ok(())
    }

    fn accumulate_value(&mut self, call: &AggregateCall, value: &[u8]) -> Result<(), StateError> {
        apply_float(self, call, float_value(call, value)?, Direction::Accumulate);
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        let (counts, finite_count) = value_counts(self);
        Some(counts.total() + finite_count)
    }

    #[inline]
    fn can_retract(&mut self, row: ArgumentRow<'_>, _scratch: &mut Vec<u8>) -> bool {
        let (mut counts, finite_count) = value_counts(self);
        match row.values() {
            Some(PhysicalSlice::F64(values)) if !values[row.index].is_finite() => {
                let has_absorbed = !matches!(self, Self::Exact(_)) && !split(self).1.is_finite();
                counts.apply(values[row.index], Direction::Retract) || has_absorbed
            }
            _ => finite_count > 0,
        }
    }

    fn merge(&mut self, call: &AggregateCall, mut later: Self) -> Result<(), StateError> {
        if call.is_exact {
            make_exact(self);
            make_exact(&mut later);
        }
        if let (Self::Exact(exact), Self::Exact(later)) = (&mut *self, &later) {
            exact.merge(later);
            return Ok(());
        }
        let (mut counts, mut finite) = split(self);
        let (later_counts, later_finite) = split(&later);
        counts.merge(later_counts);
        finite.merge(later_finite);
        *self = join(counts, finite);
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        match self {
            Self::Plain(finite) => finite.push_result(results),
            _ => rounded(self).push_result(results),
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Plain(_) => 0,
            Self::Mixed(_) => size_of::<(NonFiniteCounts, T)>(),
            Self::Exact(exact) => exact.bytes(),
        }
    }

    #[inline(always)]
    fn prefetch(&self) {
        if let Self::Exact(exact) = self {
            prefetch_index(from_ref(&exact.count), 0);
            prefetch_index(from_ref(&exact.sum), 0);
        }
    }

    fn encode(&self, out: &mut StateWriter) {
        if let Self::Exact(exact) = self {
            out.u8(T::EXACT_TAG);
            exact.encode(out);
            return;
        }
        let (counts, finite) = split(self);
        if let Self::Mixed(_) = self {
            out.u8(MIXED_TAG);
            counts.encode(out);
        }
        out.u8(T::TAG);
        finite.encode(out);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        if tag == T::EXACT_TAG {
            return Ok(Some(Self::Exact(Box::new(ExactFloats::decode(from)?))));
        }
        (tag == T::TAG)
            .then(|| T::decode(from).map(Self::Plain))
            .transpose()
    }
}

/// Reads what follows [`MIXED_TAG`]. Only the inner tag tells to which aggregate it belongs.
pub(super) fn decode_mixed(from: &mut StateReader<'_>) -> Result<RetractableAccumulator, StateError> {
    let counts = NonFiniteCounts::decode(from)?;
    let tag = from.u8()?;
    if let Some(GroupFloats::Plain(sum)) = RetractableState::decode(tag, from)? {
        return Ok(RetractableAccumulator::FloatSum(join(counts, sum)));
    }
    if let Some(GroupFloats::Plain(moments)) = RetractableState::decode(tag, from)? {
        return Ok(RetractableAccumulator::Variance(join(counts, moments)));
    }
    Err(unknown_tag(tag))
}
