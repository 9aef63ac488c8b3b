//! TIMESTAMPADD and TIMESTAMPDIFF.

use super::field::TimeField;
use crate::error::Result;
use crate::registry::FunctionCall;
use crate::time::{add_parts, from_instants, instant_at, is_instant, local_millis, split};
use crate::types;
use crate::typing::{self, Typed};
use crate::{BoundFunction, FunctionError, Invocation, KernelResult, long_at};
use arrow::array::Int32Array;
use arrow::compute::binary;
use arrow::datatypes::{DataType, TimeUnit};
use chrono::{Datelike, NaiveDateTime};
use holdfast_dataflow::zone::Zone;
use std::sync::Arc;

fn temporal(call: &FunctionCall, arg: Typed) -> Result<Typed> {
    match &arg.ty {
        ty if types::is_temporal(ty) => Ok(arg),
        DataType::Utf8 | DataType::Null => {
            typing::coerce_atomic(arg, &DataType::Timestamp(TimeUnit::Millisecond, None))
        }
        _ => Err(call.invalid_type(&arg)),
    }
}

pub(super) fn bind_add(call: &FunctionCall, unit: TimeField, [count, time]: [Typed; 2]) -> Result<Typed> {
    if !types::implicit(&count.ty, &DataType::Int64) {
        return Err(call.invalid_type(&count));
    }
    let count = typing::coerce_atomic(count, &DataType::Int64)?;
    let time = temporal(call, time)?;
    let ty = match (&time.ty, unit) {
        (
            DataType::Date32,
            TimeField::Hour | TimeField::Minute | TimeField::Second | TimeField::Millisecond,
        ) => DataType::Timestamp(TimeUnit::Millisecond, None),
        (DataType::Timestamp(TimeUnit::Second, zone), TimeField::Millisecond) => {
            DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
        }
        (ty, _) => ty.clone(),
    };
    let is_widened = time.ty == DataType::Date32 && ty != time.ty;
    let mut function = add_function(unit, ty);
    if is_widened {
        function = function.with_kernel(AddedToDate(unit), |call, unit| timestamp_add(call, unit.0));
    }
    Ok(Typed::call(function, vec![count, time], call.pos))
}

/// The unit of a TIMESTAMPADD that makes a timestamp of a DATE. Flink declares it with six digits, of which three are stored.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct AddedToDate(TimeField);

/// TIMESTAMPADD over a count of units and a time.
pub(crate) fn add_function(unit: TimeField, result: DataType) -> BoundFunction {
    BoundFunction::with_parameters("TIMESTAMPADD", result, unit, |call, unit| {
        timestamp_add(call, *unit)
    })
    .text(unit.name())
    .fallible(true)
}

pub(super) fn bind_diff(call: &FunctionCall, unit: TimeField, [from, to]: [Typed; 2]) -> Result<Typed> {
    let args = vec![temporal(call, from)?, temporal(call, to)?];
    let function = BoundFunction::with_parameters(call.name, DataType::Int32, unit, |call, unit| {
        timestamp_diff(call, *unit)
    });
    Ok(Typed::call(function.text(unit.name()), args, call.pos))
}

/// The months and the milliseconds of `n` units. `None` on overflow, and for a field that is not a unit.
pub fn step(unit: TimeField, n: i64) -> Option<(i64, i64)> {
    Some(match unit {
        TimeField::Year => (n.checked_mul(12)?, 0),
        TimeField::Quarter => (n.checked_mul(3)?, 0),
        TimeField::Month => (n, 0),
        TimeField::Week => (0, n.checked_mul(7 * 86_400_000)?),
        TimeField::Day => (0, n.checked_mul(86_400_000)?),
        TimeField::Hour => (0, n.checked_mul(3_600_000)?),
        TimeField::Minute => (0, n.checked_mul(60_000)?),
        TimeField::Second => (0, n.checked_mul(1000)?),
        TimeField::Millisecond => (0, n),
        _ => return None,
    })
}

fn timestamp_add(call: &Invocation<'_>, unit: TimeField) -> KernelResult {
    let mut out = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        let (Some(n), Some(at)) = (long_at(&call.args[0], i), instant_at(&call.args[1], i)) else {
            out.push(None);
            continue;
        };
        let sum = step(unit, n).and_then(|(months, millis)| add_parts(at, months, millis));
        out.push(Some(sum.ok_or_else(|| {
            FunctionError::OutOfRange(format!("{at} plus {n} {} overflows", unit.name()))
        })?));
    }
    from_instants(out.into_iter(), call.result)
}

/// Whole months, by Calcite's rule: a month is over on the same day of the next one, or on its last day. The time of day
/// counts on that very day alone, and backwards it adds a month.
pub(crate) fn months_between(from: NaiveDateTime, to: NaiveDateTime) -> Option<i64> {
    let months = if to.date() < from.date() {
        -months_forward(to, from)?
    } else {
        months_forward(from, to)?
    };
    let same_day = add_parts(from, months, 0)?.date() == to.date();
    Some(months - i64::from(same_day && to.time() < from.time()))
}

/// The most months that lead from a date to no later one than `to`.
fn months_forward(from: NaiveDateTime, to: NaiveDateTime) -> Option<i64> {
    let count = |at: NaiveDateTime| i64::from(at.year()) * 12 + i64::from(at.month0());
    let months = count(to) - count(from);
    Some(months - i64::from(add_parts(from, months, 0)?.date() > to.date()))
}

fn timestamp_diff(call: &Invocation<'_>, unit: TimeField) -> KernelResult {
    let are_instants = call.args.iter().all(|arg| is_instant(arg.data_type()));
    let zone = if are_instants { Zone::UTC } else { call.zone };
    let [from_ms, to_ms] = [0, 1].map(|n| local_millis(&call.args[n], zone));
    let values: Int32Array = match step(unit, 1).unwrap_or((0, 1000)) {
        // Flink counts whole seconds for milliseconds, too.
        (0, 1) => binary(&from_ms, &to_ms, |from, to| ((to - from) / 1000 * 1000) as i32)?,
        (0, unit_ms) => binary(&from_ms, &to_ms, |from, to| ((to - from) / unit_ms) as i32)?,
        (months, _) => {
            let whole = |(from, to): (Option<i64>, Option<i64>)| {
                Some((months_between(split(from?, 1000)?, split(to?, 1000)?)? / months) as i32)
            };
            from_ms.iter().zip(&to_ms).map(whole).collect()
        }
    };
    Ok(Arc::new(values))
}
