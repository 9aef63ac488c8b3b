//! The stored form of a [`RetractableAccumulator`].

use super::arrivals::Arrivals;
use super::bag::Bag;
use super::moments::Moments;
use super::non_finite::NonFinite;
use super::running::RetractableAccumulator;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};

impl RetractableAccumulator {
    /// Appends it. The first byte says what follows.
    pub fn encode(&self, out: &mut StateWriter) {
        match self {
            Self::Count(count) => {
                out.u8(1);
                out.i64(*count);
            }
            Self::Exact(sum, count) => {
                out.u8(2);
                out.i128(*sum);
                out.i64(*count);
            }
            Self::Float(sum, count) => {
                out.u8(3);
                out.f64(*sum);
                out.i64(*count);
            }
            Self::Moments(moments) => {
                out.u8(4);
                out.i64(moments.count);
                out.f64(moments.mean);
                out.f64(moments.squares);
            }
            Self::Number(None) => out.u8(5),
            Self::Number(Some(value)) => {
                out.u8(6);
                out.i64(*value);
            }
            Self::One(value) => {
                out.u8(7);
                out.bytes(value);
            }
            Self::Ordered(bag) => {
                out.u8(8);
                bag.encode(out);
            }
            Self::Arrivals(arrivals) => {
                out.u8(9);
                out.u32(arrivals.len() as u32);
                arrivals.iter().for_each(|value| out.bytes(value));
            }
            Self::Distinct(both) => {
                out.u8(10);
                both.0.encode(out);
                both.1.encode(out);
            }
            Self::NonFinite(both) => {
                out.u8(11);
                both.0.encode(out);
                both.1.encode(out);
            }
        }
    }

    /// The reverse.
    ///
    /// # Errors
    /// If the bytes are damaged.
    pub fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        match from.u8()? {
            10 => {
                let (bag, form) = (Bag::decode(from)?, from.u8()?);
                Ok(Self::Distinct(Box::new((bag, Self::decode_plain(form, from)?))))
            }
            form => Self::decode_plain(form, from),
        }
    }

    fn decode_plain(form: u8, from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(match form {
            1 => Self::Count(from.i64()?),
            2 => Self::Exact(from.i128()?, from.i64()?),
            3 => Self::Float(from.f64()?, from.i64()?),
            4 => Self::Moments(Moments {
                count: from.i64()?,
                mean: from.f64()?,
                squares: from.f64()?,
            }),
            5 => Self::Number(None),
            6 => Self::Number(Some(from.i64()?)),
            7 => Self::One(from.bytes()?.to_vec()),
            8 => Self::Ordered(Box::new(Bag::decode(from)?)),
            9 => {
                let mut arrivals = Arrivals::default();
                for _ in 0..from.u32()? {
                    arrivals.change(from.bytes()?, true);
                }
                Self::Arrivals(Box::new(arrivals))
            }
            11 => match (NonFinite::decode(from)?, from.u8()?) {
                (others, form @ (3 | 4)) => {
                    Self::NonFinite(Box::new((others, Self::decode_plain(form, from)?)))
                }
                (_, other) => {
                    return Err(StateError::Corrupt(format!(
                        "a sum of floats has the unknown form {other}"
                    )));
                }
            },
            other => {
                return Err(StateError::Corrupt(format!(
                    "an aggregate has the unknown form {other}"
                )));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::aggregates::accumulator::AggregateCall;
    use arrow::array::{ArrayRef, Float64Array};
    use arrow::datatypes::DataType;
    use arrow::record_batch::RecordBatch;
    use holdfast_common::features::NON_FINITE_SUMS;
    use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
    use std::sync::Arc;

    #[test]
    fn a_sum_with_nan_keeps_its_released_form_until_its_feature_level() {
        let column: ArrayRef = Arc::new(Float64Array::from(vec![f64::NAN]));
        let batch = RecordBatch::try_from_iter([("x", column)]).unwrap();
        let sum = AggregateSpec {
            function: AggregateFunction::Sum,
            argument: Some(0),
            filter: None,
            distinct: false,
            result: DataType::Float64,
        };
        for (level, form) in [(NON_FINITE_SUMS - 1, 3), (NON_FINITE_SUMS, 11)] {
            let plan = AggregateCall::new(&sum, &batch.schema())
                .unwrap()
                .retracting(true, level);
            let (mut running, mut out) = (RetractableAccumulator::new(&plan, true), StateWriter::default());
            let argument = plan.argument(&batch).unwrap();
            running
                .apply(
                    &plan,
                    &argument,
                    0,
                    crate::aggregates::Direction::Accumulate,
                    &mut Vec::new(),
                )
                .unwrap();
            running.encode(&mut out);
            assert_eq!(out.out[0], form);
        }
    }
}
