//! One aggregate of one group, whose rows come and go. Must not know keys or changes.

use super::accumulator::{Argument, Plan};
use super::exact::add_exact;
use super::moments::Moments;
use crate::keys::canonical::{Value, put_value, take_value};
use crate::keys::column::{Column, Kind, Lane};
use crate::state::StateError;
use crate::state::bytes::{Reader, Writer};
use crate::state::sorted::Sorted;
use crate::state::table::Short;
use holdfast_dataflow::operator::AggregateFunction;
use std::collections::VecDeque;

/// What is kept of the rows so far. Values are canonical bytes, whose order is that of the values.
#[derive(Debug, Clone)]
pub enum Running {
    /// COUNT.
    Count(i64),
    /// SUM and AVG of integers and decimals, with the number of values.
    Exact(i128, i64),
    /// SUM and AVG of floats, with the number of values.
    Float(f64, i64),
    /// What variances are made of.
    Moments(Moments),
    /// MIN, MAX, FIRST_VALUE and LAST_VALUE of integers and times that only come.
    Number(Option<i64>),
    /// The same of other types; empty without a value.
    One(Vec<u8>),
    /// MIN and MAX of values that also go.
    Ordered(Box<Bag>),
    /// All values in the order of their arrival: lists, and FIRST_VALUE and LAST_VALUE of values that also go.
    Arrivals(Box<Arrivals>),
    /// An aggregate that sees each value once.
    Distinct(Box<(Bag, Running)>),
}

/// Values with how often each is there.
#[derive(Debug, Clone, Default)]
pub struct Bag {
    pub(super) values: Sorted<(Short, i64)>,
    bytes: usize,
}

/// See [`Running::Arrivals`].
#[derive(Debug, Clone, Default)]
pub struct Arrivals {
    pub(super) values: VecDeque<Short>,
    bytes: usize,
}

impl Bag {
    /// Adds a value or takes it back. True if it is the first of its kind, or was the last.
    fn change(&mut self, value: &[u8], adds: bool) -> bool {
        let place = self.values.find(|(known, _)| known[..] < *value);
        match self
            .values
            .get_mut(place)
            .filter(|(known, _)| known[..] == *value)
        {
            Some((_, count)) => {
                *count += if adds { 1 } else { -1 };
                if *count > 0 {
                    return false;
                }
                self.values.remove(place);
                self.bytes -= value.len();
            }
            None if adds => {
                self.values.insert(place, (Short::from_slice(value), 1));
                self.bytes += value.len();
            }
            None => return false,
        }
        true
    }

    /// Adds the values of another one. `first` gets those that are the first of their kind.
    fn merge(
        &mut self,
        other: &Self,
        mut first: impl FnMut(&[u8]) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        for (value, more) in other.values.iter() {
            let place = self.values.find(|(known, _)| known < value);
            if let Some((_, count)) = self.values.get_mut(place).filter(|(known, _)| known == value) {
                *count += more;
                continue;
            }
            self.values.insert(place, (value.clone(), *more));
            self.bytes += value.len();
            first(value)?;
        }
        Ok(())
    }

    fn heap_bytes(&self) -> usize {
        self.bytes + self.values.len() * size_of::<(Short, i64)>()
    }

    fn encode(&self, out: &mut Writer) {
        out.u32(self.values.len() as u32);
        for (value, count) in self.values.iter() {
            out.bytes(value);
            out.i64(*count);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, StateError> {
        let mut bag = Self::default();
        for _ in 0..from.u32()? {
            let value = from.bytes()?;
            bag.bytes += value.len();
            bag.values.push((Short::from_slice(value), from.i64()?));
        }
        Ok(bag)
    }
}

impl Arrivals {
    fn change(&mut self, value: &[u8], adds: bool) {
        if adds {
            self.values.push_back(Short::from_slice(value));
            self.bytes += value.len();
        } else if let Some(at) = self.values.iter().position(|known| known[..] == *value) {
            self.values.remove(at);
            self.bytes -= value.len();
        }
    }
}

impl Running {
    /// No rows. `retracts`: whether rows will also go.
    #[must_use]
    pub fn new(plan: &Plan, retracts: bool) -> Self {
        use AggregateFunction as F;
        let plain = match (plan.spec.function, plan.kind) {
            (F::Count, _) | (_, None) => Self::Count(0),
            (F::Sum | F::Avg, Some(Kind::F64)) => Self::Float(0.0, 0),
            (F::Sum | F::Avg, _) => Self::Exact(0, 0),
            (F::SquaredDeviations, _) => Self::Moments(Moments::default()),
            (F::Min | F::Max, _) if retracts => Self::Ordered(Box::default()),
            (function, _) if retracts || function == F::List => Self::Arrivals(Box::default()),
            (_, Some(Kind::I64)) => Self::Number(None),
            _ => Self::One(Vec::new()),
        };
        if plan.distinct {
            return Self::Distinct(Box::new((Bag::default(), plain)));
        }
        plain
    }

    /// Adds a row of a batch, or takes it back. `scratch` is any buffer.
    ///
    /// # Errors
    /// If the state is of another kind than the argument.
    #[inline(always)]
    pub fn change(
        &mut self,
        plan: &Plan,
        argument: &Argument,
        (row, adds): (usize, bool),
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        if argument.counts.as_ref().is_some_and(|counts| !counts.value(row)) {
            return Ok(());
        }
        let step: i64 = if adds { 1 } else { -1 };
        let function = plan.spec.function;
        match (
            self,
            argument.column.as_ref().map(|column| (column, &column.lane)),
        ) {
            (Self::Count(count), _) => *count += step,
            (Self::Exact(sum, count), Some((_, Lane::I64(values)))) => {
                *sum += i128::from(values[row]) * i128::from(step);
                *count += step;
            }
            (Self::Exact(sum, count), Some((_, Lane::I128(values)))) => {
                add_exact((sum, count), values[row].wrapping_mul(i128::from(step)), step);
            }
            (Self::Float(sum, count), Some((_, Lane::F64(values)))) => {
                *count += step;
                // What rounding has left over goes with the last value.
                *sum = if *count == 0 {
                    0.0
                } else {
                    *sum + values[row] * step as f64
                };
            }
            (Self::Moments(moments), Some((_, Lane::F64(values)))) if adds => moments.add(values[row]),
            (Self::Moments(moments), Some((_, Lane::F64(values)))) => moments.remove(values[row]),
            (Self::Number(kept), Some((_, Lane::I64(values)))) => {
                if kept.is_none_or(|kept| takes(function, values[row] < kept)) {
                    *kept = Some(values[row]);
                }
            }
            (running, Some((column, _))) => {
                return running.change_values(plan, argument, column, (row, adds), scratch);
            }
            (_, None) => return Err(misfit(plan)),
        }
        Ok(())
    }

    /// The same for what keeps values as bytes.
    fn change_values(
        &mut self,
        plan: &Plan,
        argument: &Argument,
        column: &Column,
        (row, adds): (usize, bool),
        value: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        value.clear();
        put_value(value, column, row);
        match self {
            Self::One(kept) => {
                if kept.is_empty() || takes(plan.spec.function, *value < *kept) {
                    kept.clone_from(value);
                }
            }
            Self::Ordered(bag) => _ = bag.change(value, adds),
            Self::Arrivals(arrivals) => arrivals.change(value, adds),
            Self::Distinct(both) => {
                if both.0.change(value, adds) {
                    both.1.change(plan, argument, (row, adds), value)?;
                }
            }
            _ => return Err(misfit(plan)),
        }
        Ok(())
    }

    /// Adds the rows of another group, as if they came now.
    ///
    /// # Errors
    /// If the two are of different kinds.
    pub fn merge(&mut self, plan: &Plan, later: Self) -> Result<(), StateError> {
        let function = plan.spec.function;
        match (self, later) {
            (Self::Count(count), Self::Count(more)) => *count += more,
            (Self::Exact(sum, count), Self::Exact(value, more)) => add_exact((sum, count), value, more),
            (Self::Float(sum, count), Self::Float(value, more)) => {
                (*sum, *count) = (*sum + value, *count + more)
            }
            (Self::Moments(moments), Self::Moments(more)) => moments.merge(more),
            (Self::Number(kept), Self::Number(value)) => {
                if value.is_some() && (kept.is_none() || takes(function, value < *kept)) {
                    *kept = value;
                }
            }
            (Self::One(kept), Self::One(value)) => {
                if !value.is_empty() && (kept.is_empty() || takes(function, value < *kept)) {
                    *kept = value;
                }
            }
            (Self::Ordered(bag), Self::Ordered(more)) => bag.merge(&more, |_| Ok(()))?,
            (Self::Arrivals(all), Self::Arrivals(more)) => {
                more.values.iter().for_each(|value| all.change(value, true))
            }
            (Self::Distinct(both), Self::Distinct(more)) => {
                let (bag, plain) = &mut **both;
                bag.merge(&more.0, |value| plain.add_value(plan, value))?;
            }
            _ => return Err(misfit(plan)),
        }
        Ok(())
    }

    /// Adds a canonical value to what follows `DISTINCT`.
    fn add_value(&mut self, plan: &Plan, mut value: &[u8]) -> Result<(), StateError> {
        match self {
            Self::Count(count) => *count += 1,
            Self::Arrivals(all) => all.change(value, true),
            sums => match (sums, take_value(&mut value, plan.kind.unwrap_or(Kind::I64))?) {
                (Self::Exact(sum, count), Some(Value::I64(value))) => {
                    add_exact((sum, count), value.into(), 1)
                }
                (Self::Exact(sum, count), Some(Value::I128(value))) => add_exact((sum, count), value, 1),
                (Self::Float(sum, count), Some(Value::F64(value))) => {
                    (*sum, *count) = (*sum + value, *count + 1)
                }
                (Self::Moments(moments), Some(Value::F64(value))) => moments.add(value),
                _ => return Err(misfit(plan)),
            },
        }
        Ok(())
    }

    /// About how much memory it takes beside its own size.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::One(value) => value.capacity(),
            Self::Ordered(bag) => size_of::<Bag>() + bag.heap_bytes(),
            Self::Arrivals(all) => {
                size_of::<Arrivals>() + all.bytes + all.values.capacity() * size_of::<Short>()
            }
            Self::Distinct(both) => size_of::<(Bag, Self)>() + both.0.heap_bytes() + both.1.heap_bytes(),
            _ => 0,
        }
    }

    /// Appends it. The first byte says what follows.
    pub fn encode(&self, out: &mut Writer) {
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
                out.u32(arrivals.values.len() as u32);
                arrivals.values.iter().for_each(|value| out.bytes(value));
            }
            Self::Distinct(both) => {
                out.u8(10);
                both.0.encode(out);
                both.1.encode(out);
            }
        }
    }

    /// The reverse.
    ///
    /// # Errors
    /// If the bytes are damaged.
    pub fn decode(from: &mut Reader<'_>) -> Result<Self, StateError> {
        match from.u8()? {
            10 => {
                let (bag, form) = (Bag::decode(from)?, from.u8()?);
                Ok(Self::Distinct(Box::new((bag, Self::decode_plain(form, from)?))))
            }
            form => Self::decode_plain(form, from),
        }
    }

    fn decode_plain(form: u8, from: &mut Reader<'_>) -> Result<Self, StateError> {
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
            other => return Err(StateError(format!("an aggregate has the unknown form {other}"))),
        })
    }
}

/// Whether an aggregate that keeps one value takes a later one.
#[inline]
fn takes(function: AggregateFunction, is_less: bool) -> bool {
    match function {
        AggregateFunction::Min => is_less,
        AggregateFunction::Max => !is_less,
        function => function == AggregateFunction::Last,
    }
}

pub(super) fn misfit(plan: &Plan) -> StateError {
    StateError(format!("{}: state of another kind", plan.spec.function.name()))
}
