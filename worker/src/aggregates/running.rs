//! One aggregate of one group, whose rows come and go. Must not know keys or changes.

use super::accumulator::{AggregateArgument, AggregateCall};
use super::arrivals::Arrivals;
use super::bag::Bag;
use super::exact::add_exact;
use super::moments::Moments;
use super::non_finite::NonFinite;
use crate::keys::canonical::{KeyField, put_value, take_value};
use crate::keys::column::{PhysicalColumn, PhysicalSlice, PhysicalType};
use crate::state::StateError;
use holdfast_dataflow::operator::AggregateFunction;

/// What is kept of the rows so far. Values are canonical bytes, whose order is that of the values.
#[derive(Debug, Clone)]
pub enum RetractableAccumulator {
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
    Distinct(Box<(Bag, RetractableAccumulator)>),
    /// A `Float` or `Moments` of the finite values, for as long as there are others too.
    NonFinite(Box<(NonFinite, RetractableAccumulator)>),
}

/// Whether a row is added to an aggregate or removed from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// An insertion, or the new row of an update.
    Accumulate,
    /// A deletion, or the old row of an update.
    Retract,
}

impl Direction {
    /// The direction of a row that accumulates, or else retracts.
    #[must_use]
    pub fn of(accumulates: bool) -> Self {
        if accumulates {
            Self::Accumulate
        } else {
            Self::Retract
        }
    }
}

impl Default for RetractableAccumulator {
    fn default() -> Self {
        Self::Count(0)
    }
}

impl RetractableAccumulator {
    /// No rows. `retracts`: whether rows will also go.
    #[must_use]
    pub fn new(plan: &AggregateCall, retracts: bool) -> Self {
        use AggregateFunction as F;
        let plain = match (plan.spec.function, plan.kind) {
            (F::Count, _) | (_, None) => Self::Count(0),
            (F::Sum | F::Avg, Some(PhysicalType::F64)) => Self::Float(0.0, 0),
            (F::Sum | F::Avg, _) => Self::Exact(0, 0),
            (F::SquaredDeviations, _) => Self::Moments(Moments::default()),
            (F::Min | F::Max, _) if retracts => Self::Ordered(Box::default()),
            (function, _) if retracts || function == F::List => Self::Arrivals(Box::default()),
            (_, Some(PhysicalType::I64)) => Self::Number(None),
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
    pub fn apply(
        &mut self,
        plan: &AggregateCall,
        argument: &AggregateArgument,
        row: usize,
        direction: Direction,
        scratch: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        let adds = direction == Direction::Accumulate;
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
            (Self::Exact(sum, count), Some((_, PhysicalSlice::I64(values)))) => {
                *sum += i128::from(values[row]) * i128::from(step);
                *count += step;
            }
            (Self::Exact(sum, count), Some((_, PhysicalSlice::I128(values)))) => {
                add_exact((sum, count), values[row].wrapping_mul(i128::from(step)), step);
            }
            (
                running @ (Self::Float(..) | Self::Moments(_) | Self::NonFinite(_)),
                Some((_, PhysicalSlice::F64(values))),
            ) => running.change_float(plan, values[row], step),
            (Self::Number(kept), Some((_, PhysicalSlice::I64(values)))) => {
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

    /// The same for sums and variances of floats.
    #[inline(always)]
    fn change_float(&mut self, plan: &AggregateCall, value: f64, step: i64) {
        let is_ordinary = value.is_finite() || !plan.counts_non_finite;
        match self {
            Self::Float(sum, count) if is_ordinary => {
                *count += step;
                // What rounding has left over goes with the last value.
                *sum = if *count == 0 {
                    0.0
                } else {
                    *sum + value * step as f64
                };
            }
            Self::Moments(moments) if is_ordinary && step > 0 => moments.add(value),
            Self::Moments(moments) if is_ordinary => moments.remove(value),
            _ => self.change_non_finite(plan, value, step),
        }
    }

    #[cold]
    fn change_non_finite(&mut self, plan: &AggregateCall, value: f64, step: i64) {
        let (mut others, mut finite) = self.take_float();
        if value.is_finite() {
            finite.change_float(plan, value, step);
        } else if step > 0 || *others.count_of(value) > 0 {
            *others.count_of(value) += step;
        } else {
            // It was added to the sum itself, at a feature level that did not count it.
            finite.change_float(plan, 0.0, step);
        }
        *self = Self::of_float(others, finite);
    }

    /// Takes a sum or a variance apart.
    fn take_float(&mut self) -> (NonFinite, Self) {
        match std::mem::replace(self, Self::Count(0)) {
            Self::NonFinite(both) => *both,
            finite => (NonFinite::default(), finite),
        }
    }

    /// The reverse.
    fn of_float(others: NonFinite, finite: Self) -> Self {
        if others.total() == 0 {
            return finite;
        }
        Self::NonFinite(Box::new((others, finite)))
    }

    /// The same for what keeps values as bytes.
    fn change_values(
        &mut self,
        plan: &AggregateCall,
        argument: &AggregateArgument,
        column: &PhysicalColumn,
        (row, adds): (usize, bool),
        value: &mut Vec<u8>,
    ) -> Result<(), StateError> {
        value.clear();
        put_value(value, column, row);
        let step = if adds { 1 } else { -1 };
        match self {
            Self::One(kept) => {
                if kept.is_empty() || takes_value(plan, value, kept) {
                    kept.clone_from(value);
                }
            }
            Self::Ordered(bag) => _ = bag.change(value, step),
            Self::Arrivals(arrivals) => arrivals.change(value, adds),
            Self::Distinct(both) => {
                if both.0.change(value, step) {
                    both.1.apply(plan, argument, row, Direction::of(adds), value)?;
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
    pub fn merge(&mut self, plan: &AggregateCall, later: Self) -> Result<(), StateError> {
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
                if !value.is_empty() && (kept.is_empty() || takes_value(plan, &value, kept)) {
                    *kept = value;
                }
            }
            (Self::Ordered(bag), Self::Ordered(more)) => bag.merge(*more),
            (Self::Arrivals(all), Self::Arrivals(more)) => all.append(*more),
            (Self::Distinct(both), Self::Distinct(more)) => merge_distinct(plan, both, *more)?,
            (running @ Self::NonFinite(_), mut later) | (running, mut later @ Self::NonFinite(_)) => {
                let (mut others, mut finite) = running.take_float();
                let (more_others, more_finite) = later.take_float();
                others.merge(more_others);
                finite.merge(plan, more_finite)?;
                *running = Self::of_float(others, finite);
            }
            _ => return Err(misfit(plan)),
        }
        Ok(())
    }

    /// Adds a canonical value to what follows `DISTINCT`.
    fn add_value(&mut self, plan: &AggregateCall, mut value: &[u8]) -> Result<(), StateError> {
        match self {
            Self::Count(count) => *count += 1,
            sums => match (
                sums,
                take_value(&mut value, plan.kind.unwrap_or(PhysicalType::I64))?,
            ) {
                (Self::Exact(sum, count), Some(KeyField::I64(value))) => {
                    add_exact((sum, count), value.into(), 1)
                }
                (Self::Exact(sum, count), Some(KeyField::I128(value))) => add_exact((sum, count), value, 1),
                (
                    sums @ (Self::Float(..) | Self::Moments(_) | Self::NonFinite(_)),
                    Some(KeyField::F64(value)),
                ) => sums.change_float(plan, value, 1),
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
            Self::Arrivals(all) => size_of::<Arrivals>() + all.heap_bytes(),
            Self::NonFinite(_) => size_of::<(NonFinite, Self)>(),
            Self::Distinct(both) => size_of::<(Bag, Self)>() + both.0.heap_bytes() + both.1.heap_bytes(),
            _ => 0,
        }
    }

    /// How many values it keeps in the order of their arrival.
    #[must_use]
    pub fn list_len(&self) -> usize {
        match self {
            Self::Arrivals(all) => all.len(),
            Self::Distinct(both) => both.1.list_len(),
            _ => 0,
        }
    }
}

/// Merges two aggregates of distinct values at the cost of the smaller one: a small session may join a large one many times.
fn merge_distinct(
    plan: &AggregateCall,
    into: &mut (Bag, RetractableAccumulator),
    mut other: (Bag, RetractableAccumulator),
) -> Result<(), StateError> {
    let other_is_earlier = other.0.values.len() > into.0.values.len();
    if other_is_earlier {
        std::mem::swap(into, &mut other);
    }
    match (&mut into.1, &other.1) {
        (RetractableAccumulator::Arrivals(list), RetractableAccumulator::Arrivals(earlier))
            if other_is_earlier =>
        {
            earlier.iter().for_each(|value| list.change(value, false));
            list.prepend(earlier);
        }
        (RetractableAccumulator::Arrivals(list), RetractableAccumulator::Arrivals(later)) => {
            let new = later.iter().filter(|value| !into.0.contains(value));
            new.for_each(|value| list.change(value, true));
        }
        (plain, _) => {
            let mut new = other.0.values.iter().filter(|(value, _)| !into.0.contains(value));
            new.try_for_each(|(value, _)| plain.add_value(plan, value))?;
        }
    }
    into.0.merge(other.0);
    Ok(())
}

/// Whether a canonical value of an aggregate's argument is NaN.
pub(super) fn is_nan(plan: &AggregateCall, mut value: &[u8]) -> bool {
    plan.kind == Some(PhysicalType::F64)
        && matches!(take_value(&mut value, PhysicalType::F64), Ok(Some(KeyField::F64(value))) if value.is_nan())
}

/// As [`takes`], of canonical values. NaN sorts last, but is the MAX only where there is nothing else.
fn takes_value(plan: &AggregateCall, value: &[u8], kept: &[u8]) -> bool {
    match plan.spec.function {
        AggregateFunction::Max if value < kept => is_nan(plan, kept),
        AggregateFunction::Max => !is_nan(plan, value),
        function => takes(function, value < kept),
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

pub(super) fn misfit(plan: &AggregateCall) -> StateError {
    StateError::Incompatible(format!("{}: state of another kind", plan.spec.function.name()))
}
