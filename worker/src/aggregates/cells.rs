//! Aggregates of a fixed width as *cells*: a few bytes in their group, without an allocation. A batch has the cells of its
//! groups in one matrix, and applies all its rows to one column of it in a loop that decides nothing.
//!
//! A cell is a byte with its [`CellKind`] and a flag, and up to three words. Cells exist only in memory.

use super::count::GroupCount;
use super::family::{ArgumentRow, Direction, RetractableState};
use super::floats::GroupFloats;
use super::pick::PickedInteger;
use super::picked_number::PickedNumber;
use super::sum::{ExactSum, FloatSum};
use super::variance::VarianceMoments;
use super::{AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::column::{PhysicalSlice, PhysicalType};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};

const FLAG: u8 = 0x80;

/// The content of a cell. Words beyond [`FixedState::WORDS`] are not kept.
#[derive(Clone, Copy)]
pub(super) struct CellValue {
    pub flag: bool,
    pub words: [i64; 3],
}

impl From<[i64; 3]> for CellValue {
    #[inline(always)]
    fn from(words: [i64; 3]) -> Self {
        Self { flag: false, words }
    }
}

/// A state that fits a cell.
pub(super) trait FixedState: RetractableState + Clone {
    const KIND: CellKind;
    const WORDS: usize;
    const BYTES: usize = 1 + 8 * Self::WORDS;

    fn to_cell(&self) -> CellValue;

    fn of_cell(cell: CellValue) -> Self;

    /// Calls [`CellColumn::apply`] with the argument's values, and returns its result.
    fn apply_column(
        call: &AggregateCall,
        values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError>;

    /// Whether so many rows can have left this state. If so, `can_retract` would have allowed the retraction that left it.
    #[inline(always)]
    fn is_possible(&self, _rows: i64) -> bool {
        false
    }

    /// Appends the result of each state.
    #[inline(always)]
    fn push_all(
        mut states: impl Iterator<Item = Self>,
        results: &mut ResultBuilder<'_>,
    ) -> Result<(), StateError> {
        states.try_for_each(|state| state.push_result(results))
    }

    /// Reads the cell with which `bytes` begin.
    #[inline(always)]
    fn load(bytes: &[u8]) -> Self {
        let cell = &bytes[..Self::BYTES];
        let mut words = [0; 3];
        for (word, bytes) in words.iter_mut().zip(cell[1..].as_chunks::<8>().0) {
            *word = i64::from_le_bytes(*bytes);
        }
        Self::of_cell(CellValue {
            flag: cell[0] & FLAG != 0,
            words,
        })
    }

    /// Writes the cell with which `bytes` begin.
    #[inline(always)]
    fn store(&self, bytes: &mut [u8]) {
        let cell = &mut bytes[..Self::BYTES];
        let value = self.to_cell();
        cell[0] = Self::KIND as u8 | (u8::from(value.flag) * FLAG);
        for (bytes, word) in cell[1..].as_chunks_mut::<8>().0.iter_mut().zip(value.words) {
            *bytes = word.to_le_bytes();
        }
    }
}

/// One aggregate's cells in the groups of a batch, and the rows that change them.
pub(super) struct CellColumn<'a, 'call> {
    /// The cells of all groups, from this aggregate's cell in the first group on.
    pub cells: &'a mut [u8],
    /// The bytes of one group.
    pub stride: usize,
    /// The group of each row.
    pub groups: &'a [u32],
    /// For each row: 1 if it is accumulated, -1 if it is retracted, and 0 if the aggregate skips it.
    pub steps: &'a [i8],
    /// If any row is retracted: how many rows the group of each row has after it.
    pub rows_after: Option<&'a [i64]>,
    /// Takes the result after each row.
    pub results: Option<&'a mut ResultBuilder<'call>>,
}

impl CellColumn<'_, '_> {
    /// Calls `change` with each row's state, value and step. False if a retraction has left a state that is not possible.
    #[inline(never)]
    pub(super) fn apply<S: FixedState, V: Copy>(
        self,
        values: &[V],
        change: impl Fn(&mut S, V, i64),
    ) -> Result<bool, StateError> {
        let (cells, stride) = (self.cells, self.stride);
        let changes = values.iter().zip(self.steps);
        if self.rows_after.is_none() && (1..=stride).contains(&cells.len()) {
            // The state of a single group stays in registers.
            let mut state = S::load(cells);
            let states = changes.map(|(value, step)| {
                change(&mut state, *value, i64::from(*step));
                state.clone()
            });
            push_states(states, self.results)?;
            state.store(cells);
            return Ok(true);
        }
        let states = changes.zip(self.groups).map(|((value, step), group)| {
            let cell = &mut cells[*group as usize * stride..];
            let mut state = S::load(cell);
            change(&mut state, *value, i64::from(*step));
            state.store(cell);
            state
        });
        let Some(rows_after) = self.rows_after else {
            return push_states(states, self.results).map(|()| true);
        };
        let mut is_possible = true;
        let checked = states.zip(rows_after).map(|(state, rows)| {
            is_possible &= state.is_possible(*rows);
            state
        });
        push_states(checked, self.results)?;
        Ok(is_possible)
    }
}

/// Runs through `states`, whether or not their results are wanted.
#[inline(always)]
fn push_states<S: FixedState>(
    states: impl ExactSizeIterator<Item = S>,
    results: Option<&mut ResultBuilder<'_>>,
) -> Result<(), StateError> {
    let Some(results) = results else {
        states.for_each(drop);
        return Ok(());
    };
    results.len += states.len() as u32;
    S::push_all(states, results)
}

/// Defines [`CellKind`], which forwards to each kind's [`FixedState`]. That converts to and from the state in a variant of
/// [`RetractableAccumulator`]. The functions that take `cell` use the cell with which these bytes begin.
macro_rules! fixed_states {
    ($($number:literal => $variant:ident($state:ty) in $stored:ident,)*) => {
        /// The type of a cell's state.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum CellKind {
            $($variant = $number,)*
        }

        // Most states are their variant's own.
        #[allow(clippy::clone_on_copy, clippy::unnecessary_fallible_conversions, clippy::useless_conversion)]
        impl CellKind {
            /// The kind of the cell that begins with this byte.
            #[inline(always)]
            pub(super) fn of_first_byte(byte: u8) -> Option<Self> {
                match byte & !FLAG {
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// A kind of cell that holds all of a state.
            #[inline]
            pub(super) fn of(state: &RetractableAccumulator) -> Option<Self> {
                match state {
                    $(RetractableAccumulator::$stored(state)
                        if state.heap_bytes() == 0 && <$state>::try_from(state.clone()).is_ok() => Some(Self::$variant),)*
                    _ => None,
                }
            }

            #[inline(always)]
            pub(super) fn bytes(self) -> usize {
                match self { $(Self::$variant => <$state>::BYTES,)* }
            }

            pub(super) fn load(self, cell: &[u8]) -> RetractableAccumulator {
                match self { $(Self::$variant => RetractableAccumulator::$stored(<$state>::load(cell).into()),)* }
            }

            /// False if the state is of another kind.
            #[inline]
            pub(super) fn store(self, state: &RetractableAccumulator, cell: &mut [u8]) -> bool {
                match (self, state) {
                    $((Self::$variant, RetractableAccumulator::$stored(state)) => {
                        <$state>::try_from(state.clone()).map(|state| state.store(cell)).is_ok()
                    })*
                    _ => false,
                }
            }

            #[inline]
            pub(super) fn encode(self, cell: &[u8], out: &mut StateWriter) {
                match self { $(Self::$variant => RetractableState::encode(&<$state>::load(cell), out),)* }
            }

            /// See [`FixedState::apply_column`].
            pub(super) fn apply_column(
                self,
                call: &AggregateCall,
                values: Option<&PhysicalSlice>,
                column: CellColumn<'_, '_>,
            ) -> Result<bool, StateError> {
                match self { $(Self::$variant => <$state>::apply_column(call, values, column),)* }
            }

            #[inline(always)]
            pub(super) fn apply_row(
                self,
                cell: &mut [u8],
                call: &AggregateCall,
                row: ArgumentRow<'_>,
                direction: Direction,
                scratch: &mut Vec<u8>,
            ) -> Result<(), StateError> {
                match self {
                    $(Self::$variant => {
                        let mut state = <$state>::load(cell);
                        RetractableState::apply(&mut state, call, row, direction, scratch)?;
                        state.store(cell);
                    })*
                }
                Ok(())
            }

            /// Merges an encoded state, whose rows came later.
            #[inline]
            pub(super) fn merge(
                self,
                cell: &mut [u8],
                call: &AggregateCall,
                from: &mut StateReader<'_>,
            ) -> Result<(), StateError> {
                let tag = from.u8()?;
                match self {
                    $(Self::$variant => {
                        let mut state = <$state>::load(cell);
                        let later = <$state as RetractableState>::decode(tag, from)?;
                        RetractableState::merge(&mut state, call, later.ok_or_else(|| call.state_mismatch())?)?;
                        state.store(cell);
                    })*
                }
                Ok(())
            }

            /// See [`RetractableState::can_retract`].
            #[inline(always)]
            pub(super) fn can_retract(self, cell: &[u8], row: ArgumentRow<'_>, scratch: &mut Vec<u8>) -> bool {
                match self { $(Self::$variant => <$state>::load(cell).can_retract(row, scratch),)* }
            }

            /// See [`RetractableState::value_count`].
            #[inline(always)]
            pub(super) fn value_count(self, cell: &[u8]) -> Option<i64> {
                match self { $(Self::$variant => <$state>::load(cell).value_count(),)* }
            }

            #[inline(always)]
            pub(super) fn push_result(self, cell: &[u8], results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
                results.len += 1;
                match self { $(Self::$variant => RetractableState::push_result(&<$state>::load(cell), results),)* }
            }

            /// Appends the result of each cell.
            pub(super) fn push_results<'a>(
                self,
                cells: impl ExactSizeIterator<Item = &'a [u8]>,
                results: &mut ResultBuilder<'_>,
            ) -> Result<(), StateError> {
                match self { $(Self::$variant => push_states(cells.map(<$state>::load), Some(results)),)* }
            }
        }
    };
}

// No kind has the number 0, with which a group marks an aggregate that has no cell.
fixed_states! {
    1 => Count(GroupCount) in Count,
    2 => ExactSum(ExactSum) in ExactSum,
    3 => FloatSum(GroupFloats<FloatSum>) in FloatSum,
    4 => Variance(GroupFloats<VarianceMoments>) in Variance,
    5 => PickedInteger(PickedInteger) in PickedInteger,
    6 => PickedFloat(PickedNumber<1>) in PickedBytes,
    7 => PickedDecimal(PickedNumber<2>) in PickedBytes,
}

impl CellKind {
    /// The kind of cell that holds every state of a call, apart from the values of `DISTINCT`.
    pub(super) fn of_call(call: &AggregateCall, retracts: bool) -> Option<Self> {
        match (call.family().per_group(call, retracts), call.argument_type) {
            (RetractableAccumulator::PickedBytes(_), Some(PhysicalType::F64)) => Some(Self::PickedFloat),
            (RetractableAccumulator::PickedBytes(_), Some(PhysicalType::I128)) => Some(Self::PickedDecimal),
            (RetractableAccumulator::PickedBytes(_), _) => None,
            // Floats that may be retracted become exact, and then have no fixed width.
            (RetractableAccumulator::FloatSum(_) | RetractableAccumulator::Variance(_), _) if retracts => {
                None
            }
            (state, _) => Self::of(&state),
        }
    }
}
