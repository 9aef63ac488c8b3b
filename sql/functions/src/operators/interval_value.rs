//! Intervals as values. One of years and months is a number of months, and any other is a number of milliseconds.

use crate::scalar::temporal::arithmetic::months_between;
use crate::time::{add_parts, from_instants, instant_at, is_instant, local_at};
use crate::types;
use crate::{BoundFunction, FunctionError, Invocation, KernelResult};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringBuilder};
use arrow::datatypes::{DataType, DurationMillisecondType, Int64Type, IntervalYearMonthType};
use holdfast_dataflow::text::interval::{write_millis, write_months};
use holdfast_dataflow::zone::Zone;
use std::sync::Arc;

const DAY_MS: i64 = 86_400_000;

/// The months or milliseconds of intervals.
pub(crate) fn counts(intervals: &ArrayRef) -> Int64Array {
    match intervals.as_primitive_opt::<IntervalYearMonthType>() {
        Some(months) => months.unary(i64::from),
        None => intervals
            .as_primitive::<DurationMillisecondType>()
            .reinterpret_cast(),
    }
}

/// From an interval to its months or milliseconds, as BIGINT.
pub(crate) fn to_count() -> BoundFunction {
    BoundFunction::new("INTERVAL_COUNT", DataType::Int64, |call| {
        Ok(Arc::new(counts(&call.args[0])))
    })
}

/// The reverse of [`to_count`]. Months wrap around like an INT.
pub(crate) fn from_count(ty: DataType) -> BoundFunction {
    let name = if ty == types::YEAR_MONTH {
        "MONTHS"
    } else {
        "MILLISECONDS"
    };
    BoundFunction::new(name, ty, |call| {
        let counts = call.args[0].as_primitive::<Int64Type>();
        Ok(match *call.result == types::YEAR_MONTH {
            true => Arc::new(counts.unary::<_, IntervalYearMonthType>(|months| months as i32)),
            false => Arc::new(counts.reinterpret_cast::<DurationMillisecondType>()),
        })
    })
}

/// `time + interval` for a time of type `ty`. A DATE moves by whole days, and a TIME wraps around at midnight.
pub(crate) fn add(ty: DataType) -> BoundFunction {
    BoundFunction::new("+", ty, add_intervals).fallible(true)
}

fn add_intervals(call: &Invocation<'_>) -> KernelResult {
    let counts = counts(&call.args[1]);
    let are_months = *call.args[1].data_type() == types::YEAR_MONTH;
    let mut sums = Vec::with_capacity(call.rows);
    for (row, count) in counts.iter().enumerate() {
        let sum = instant_at(&call.args[0], row).zip(count).map(|(at, count)| {
            let sum = match (call.result, are_months) {
                (DataType::Time32(_), true) => Some(at),
                (_, true) => add_parts(at, count, 0),
                (DataType::Time32(_), false) => add_parts(at, 0, count % DAY_MS),
                (DataType::Date32, false) => add_parts(at, 0, count - count % DAY_MS),
                (_, false) => add_parts(at, 0, count),
            };
            sum.ok_or_else(|| FunctionError::OutOfRange(format!("{at} plus the interval overflows")))
        });
        sums.push(sum.transpose()?);
    }
    from_instants(sums.into_iter(), call.result)
}

/// The whole months or the milliseconds from one time to another.
pub fn between(has_months: bool) -> BoundFunction {
    let name = if has_months {
        "MONTHS_BETWEEN"
    } else {
        "MILLISECONDS_BETWEEN"
    };
    BoundFunction::with_parameters(name, DataType::Int64, has_months, |call, has_months| {
        let are_instants = call.args.iter().all(|arg| is_instant(arg.data_type()));
        let zone = if are_instants { Zone::UTC } else { call.zone };
        let count = |row| {
            let (from, to) = (
                local_at(&call.args[0], row, zone)?,
                local_at(&call.args[1], row, zone)?,
            );
            match has_months {
                true => months_between(from, to),
                false => Some(to.and_utc().timestamp_millis() - from.and_utc().timestamp_millis()),
            }
        };
        Ok(Arc::new((0..call.rows).map(count).collect::<Int64Array>()))
    })
}

/// `CAST(interval AS STRING)`
pub(crate) fn to_text(intervals: &ArrayRef) -> ArrayRef {
    let mut out = StringBuilder::new();
    let mut text = Vec::new();
    for count in &counts(intervals) {
        text.clear();
        match count {
            Some(months) if *intervals.data_type() == types::YEAR_MONTH => {
                write_months(&mut text, months as i32)
            }
            Some(millis) => write_millis(&mut text, millis),
            None => {}
        }
        out.append_option(count.and(std::str::from_utf8(&text).ok()));
    }
    Arc::new(out.finish())
}
