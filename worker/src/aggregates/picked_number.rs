//! MIN, MAX, FIRST_VALUE and LAST_VALUE of append-only floats and decimals as a cell. Outside a cell, and in checkpoints, the
//! same state is a [`PickedBytes`].

use super::cells::{CellColumn, CellKind, CellValue, FixedState};
use super::family::{ArgumentRow, Direction, RetractableState};
use super::pick::{PickRule, PickedBytes};
use super::{Accumulator, AggregateCall, ResultBuilder};
use crate::keys::column::PhysicalSlice;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::values::inline_bytes::InlineBytes;
use holdfast_common::keys::{f64_of_ordered, ordered_f64};
use holdfast_dataflow::operator::AggregateFunction;

/// The words of a float. A decimal has two.
const FLOAT_WORDS: usize = 1;
const DECIMAL_SIGN: u128 = 1 << 127;

/// A canonical value of `WORDS` words, as the number that sorts as its bytes do.
#[derive(Debug, Clone, Copy)]
pub(super) struct PickedNumber<const WORDS: usize>(Option<u128>);

/// When a later number replaces the one that is kept.
#[derive(Clone, Copy)]
struct NumberRule {
    rule: PickRule,
    /// The number that counts as the least: NaN sorts last, but is the MAX only if there is no other value.
    least: u128,
}

impl<const WORDS: usize> PickedNumber<WORDS> {
    #[inline(always)]
    fn rule(call: &AggregateCall) -> NumberRule {
        let skips_nan = WORDS == FLOAT_WORDS && call.spec.function == AggregateFunction::Max;
        NumberRule {
            rule: PickRule::of(call),
            least: if skips_nan {
                ordered_f64(f64::NAN).into()
            } else {
                0
            },
        }
    }

    #[inline(always)]
    fn offer(&mut self, rule: NumberRule, number: u128) {
        let kept = self.0.unwrap_or(number);
        let rank = |number: u128| if number == rule.least { 0 } else { number };
        let replaces = rule.rule.replaces(rank(number) < rank(kept));
        self.0 = Some(std::hint::select_unpredictable(replaces, number, kept));
    }

    /// Offers the `number` of each value that the aggregate does not skip.
    #[inline(always)]
    fn offer_column<V: Copy>(
        call: &AggregateCall,
        values: &[V],
        column: CellColumn<'_, '_>,
        number: impl Fn(V) -> u128,
    ) -> Result<bool, StateError> {
        let rule = Self::rule(call);
        column.apply(values, move |picked: &mut Self, value: V, step| {
            if step != 0 {
                picked.offer(rule, number(value));
            }
        })
    }
}

#[inline(always)]
fn of_float(value: f64) -> u128 {
    ordered_f64(value).into()
}

#[inline(always)]
fn of_decimal(value: i128) -> u128 {
    value.cast_unsigned() ^ DECIMAL_SIGN
}

impl<const WORDS: usize> From<PickedNumber<WORDS>> for PickedBytes {
    fn from(picked: PickedNumber<WORDS>) -> Self {
        let mut canonical = InlineBytes::default();
        if let Some(number) = picked.0 {
            canonical.set(&[1], &number.to_be_bytes()[16 - 8 * WORDS..]);
        }
        Self(canonical)
    }
}

/// A string of the same length converts too, and converts back to the same bytes.
impl<const WORDS: usize> TryFrom<PickedBytes> for PickedNumber<WORDS> {
    type Error = PickedBytes;

    fn try_from(picked: PickedBytes) -> Result<Self, PickedBytes> {
        match &picked.0[..] {
            [] => Ok(Self(None)),
            [1, bytes @ ..] if bytes.len() == 8 * WORDS => {
                let mut number = [0; 16];
                number[16 - 8 * WORDS..].copy_from_slice(bytes);
                Ok(Self(Some(u128::from_be_bytes(number))))
            }
            _ => Err(picked),
        }
    }
}

impl<const WORDS: usize> FixedState for PickedNumber<WORDS> {
    const KIND: CellKind = if WORDS == FLOAT_WORDS {
        CellKind::PickedFloat
    } else {
        CellKind::PickedDecimal
    };
    const WORDS: usize = WORDS;

    #[inline(always)]
    fn to_cell(&self) -> CellValue {
        let number = self.0.unwrap_or_default();
        CellValue {
            flag: self.0.is_some(),
            words: [number as i64, (number >> 64) as i64, 0],
        }
    }

    #[inline(always)]
    fn of_cell(cell: CellValue) -> Self {
        let [low, high, _] = cell.words.map(|word| u128::from(word.cast_unsigned()));
        Self(cell.flag.then_some((high << 64) | low))
    }

    fn apply_column(
        call: &AggregateCall,
        values: Option<&PhysicalSlice>,
        column: CellColumn<'_, '_>,
    ) -> Result<bool, StateError> {
        match values {
            Some(PhysicalSlice::F64(values)) if WORDS == FLOAT_WORDS => {
                Self::offer_column(call, &values[..], column, of_float)
            }
            Some(PhysicalSlice::I128(values)) if WORDS != FLOAT_WORDS => {
                Self::offer_column(call, &values[..], column, of_decimal)
            }
            _ => Err(call.state_mismatch()),
        }
    }
}

impl<const WORDS: usize> RetractableState for PickedNumber<WORDS> {
    #[inline(always)]
    fn apply(
        &mut self,
        call: &AggregateCall,
        row: ArgumentRow<'_>,
        _direction: Direction,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let number = match row.values() {
            Some(PhysicalSlice::F64(values)) if WORDS == FLOAT_WORDS => of_float(values[row.index]),
            Some(PhysicalSlice::I128(values)) if WORDS != FLOAT_WORDS => of_decimal(values[row.index]),
            _ => return Err(call.state_mismatch()),
        };
        self.offer(Self::rule(call), number);
        Ok(())
    }

    fn value_count(&self) -> Option<i64> {
        None
    }

    fn merge(&mut self, call: &AggregateCall, later: Self) -> Result<(), StateError> {
        if let Some(number) = later.0 {
            self.offer(Self::rule(call), number);
        }
        Ok(())
    }

    #[inline(always)]
    fn push_result(&self, results: &mut ResultBuilder<'_>) -> Result<(), StateError> {
        match &mut results.numbers {
            Accumulator::PickedF64(column) if WORDS == FLOAT_WORDS => {
                column.push(self.0.map(|number| f64_of_ordered(number as u64)));
            }
            Accumulator::PickedI128(column) if WORDS != FLOAT_WORDS => {
                column.push(self.0.map(|number| (number ^ DECIMAL_SIGN).cast_signed()));
            }
            _ => return Err(results.call.state_mismatch()),
        }
        Ok(())
    }

    fn encode(&self, out: &mut StateWriter) {
        PickedBytes::from(*self).encode(out);
    }

    fn decode(tag: u8, from: &mut StateReader<'_>) -> Result<Option<Self>, StateError> {
        Ok(PickedBytes::decode(tag, from)?.and_then(|picked| Self::try_from(picked).ok()))
    }
}
