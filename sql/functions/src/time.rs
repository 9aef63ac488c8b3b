//! Conversions between Arrow's dates, times and timestamps and `chrono`'s. A TIMESTAMP_LTZ is an instant, whose date and
//! time of day depend on the job's time zone.

use super::{FunctionError, KernelResult};
use arrow::array::{Array, ArrayRef, AsArray, Date32Array, Int64Array, PrimitiveArray, PrimitiveBuilder};
use arrow::datatypes::{
    ArrowPrimitiveType, ArrowTimestampType, DataType, Date32Type, Time32MillisecondType, TimeUnit,
    TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType,
};
use chrono::{DateTime, Datelike, Months, NaiveDateTime, TimeDelta, Timelike};
use holdfast_dataflow::zone::Zone;
use std::ops::Range;
use std::sync::Arc;

pub(super) fn split(ticks: i64, per_second: i64) -> Option<NaiveDateTime> {
    let seconds = ticks.div_euclid(per_second);
    let nanos = ticks.rem_euclid(per_second) * (1_000_000_000 / per_second);
    DateTime::from_timestamp(seconds, u32::try_from(nanos).ok()?).map(|t| t.naive_utc())
}

/// A time without its fraction, cut off towards 1970 as in Flink.
pub(crate) fn whole_seconds(at: NaiveDateTime) -> Option<NaiveDateTime> {
    split(at.and_utc().timestamp_millis() / 1000, 1)
}

pub(super) fn ticks_per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

pub(super) fn ticks(array: &ArrayRef) -> Option<(&[i64], i64)> {
    let DataType::Timestamp(unit, _) = array.data_type() else {
        return None;
    };
    let values: &[i64] = match unit {
        TimeUnit::Second => array.as_primitive::<TimestampSecondType>().values(),
        TimeUnit::Millisecond => array.as_primitive::<TimestampMillisecondType>().values(),
        TimeUnit::Microsecond => array.as_primitive::<TimestampMicrosecondType>().values(),
        TimeUnit::Nanosecond => array.as_primitive::<TimestampNanosecondType>().values(),
    };
    Some((values, ticks_per_second(*unit)))
}

/// Row `i` of a date, time or timestamp array.
pub fn instant_at(array: &ArrayRef, i: usize) -> Option<NaiveDateTime> {
    if array.is_null(i) {
        return None;
    }
    match array.data_type() {
        DataType::Date32 => {
            let days = array.as_primitive::<Date32Type>().value(i);
            split(i64::from(days).checked_mul(86_400)?, 1)
        }
        DataType::Time32(_) => split(
            i64::from(array.as_primitive::<Time32MillisecondType>().value(i)),
            1000,
        ),
        _ => {
            let (values, per_second) = ticks(array)?;
            split(values[i], per_second)
        }
    }
}

/// The runs of rows that are in the same second. Neighbours in a stream mostly are, and what does not depend on the fraction
/// is then computed once for them. A NULL is a run of its own, and so is each date or time.
pub(crate) fn second_runs(array: &ArrayRef) -> impl Iterator<Item = Range<usize>> {
    let (ticks, per_second) = ticks(array).unwrap_or((&[], 1));
    let (rows, nulls) = (array.len(), array.nulls());
    let is_valid = move |row| nulls.is_none_or(|nulls| nulls.is_valid(row));
    let run_from = move |start: usize| {
        let Some(tick) = ticks.get(start).filter(|_| is_valid(start)) else {
            return (start < rows).then_some(start..start + 1);
        };
        let fraction = tick.rem_euclid(per_second);
        let second = tick.saturating_sub(fraction)..tick.saturating_add(per_second - fraction);
        let end = (start + 1..ticks.len()).find(|row| !second.contains(&ticks[*row]) || !is_valid(*row));
        Some(start..end.unwrap_or(rows))
    };
    std::iter::successors(run_from(0), move |run| run_from(run.end))
}

/// `value` of each row of a date, time or timestamp array. It must not depend on the fraction of a second.
pub(crate) fn by_second<T: ArrowPrimitiveType>(
    array: &ArrayRef,
    value: impl Fn(usize) -> Option<T::Native>,
) -> PrimitiveArray<T> {
    let mut values = PrimitiveBuilder::<T>::with_capacity(array.len());
    for run in second_runs(array) {
        match value(run.start) {
            Some(value) => values.append_value_n(value, run.len()),
            None => values.append_nulls(run.len()),
        }
    }
    values.finish()
}

/// The DATE of each timestamp, in local time.
pub(crate) fn local_dates(array: &ArrayRef, zone: Zone) -> ArrayRef {
    let days = |row| Some(local_at(array, row, zone)?.date().num_days_from_ce() - EPOCH_DAYS_FROM_CE);
    Arc::new(by_second::<Date32Type>(array, days))
}

/// Whether a type is TIMESTAMP_LTZ.
pub(crate) fn is_instant(ty: &DataType) -> bool {
    matches!(ty, DataType::Timestamp(_, Some(_)))
}

pub(super) fn to_local(at: NaiveDateTime, zone: Zone) -> Option<NaiveDateTime> {
    if zone.is_utc() {
        return Some(at);
    }
    at.checked_add_signed(TimeDelta::seconds(
        zone.offset_at_instant_s(at.and_utc().timestamp()),
    ))
}

pub(super) fn to_instant(at: NaiveDateTime, zone: Zone) -> Option<NaiveDateTime> {
    if zone.is_utc() {
        return Some(at);
    }
    at.checked_sub_signed(TimeDelta::seconds(
        zone.offset_at_local_s(at.and_utc().timestamp()),
    ))
}

/// The zone in which values of a type are read: only an instant depends on the job's.
pub(super) fn zone_of(ty: &DataType, zone: Zone) -> Zone {
    if is_instant(ty) { zone } else { Zone::UTC }
}

/// Row `i` of a date, time or timestamp array, in local time.
pub(crate) fn local_at(array: &ArrayRef, i: usize, zone: Zone) -> Option<NaiveDateTime> {
    to_local(instant_at(array, i)?, zone_of(array.data_type(), zone))
}

/// The ticks of timestamps and the ticks in a second, if they count local time, and adding days to them cannot leave the range
/// of the type or of `chrono`. Whole units then need only a division.
pub(crate) fn local_ticks(array: &ArrayRef, zone: Zone) -> Option<(&[i64], i64)> {
    /// 250,000 years.
    const SECONDS_MAX: i64 = 250_000 * 365 * 86_400;
    let (ticks, per_second) = ticks(array).filter(|_| zone_of(array.data_type(), zone).is_utc())?;
    let limit = SECONDS_MAX.saturating_mul(per_second).min(i64::MAX / 10 * 9);
    let are_in_range = ticks.iter().all(|tick| (-limit..=limit).contains(tick));
    are_in_range.then_some((ticks, per_second))
}

/// The local time of each row of a date, time or timestamp array, in whole milliseconds since the epoch.
pub(crate) fn local_millis(array: &ArrayRef, zone: Zone) -> Int64Array {
    let Some((ticks, per_second)) = local_ticks(array, zone) else {
        let millis = |row| Some(local_at(array, row, zone)?.and_utc().timestamp_millis());
        return (0..array.len()).map(millis).collect();
    };
    let millis: Vec<i64> = match per_second {
        1 => ticks.iter().map(|tick| tick * 1000).collect(),
        1000 => ticks.to_vec(),
        _ => ticks
            .iter()
            .map(|tick| tick.div_euclid(per_second / 1000))
            .collect(),
    };
    Int64Array::new(millis.into(), array.nulls().cloned())
}

/// Dates or timestamps from local times.
pub fn from_locals(
    values: impl Iterator<Item = Option<NaiveDateTime>>,
    ty: &DataType,
    zone: Zone,
) -> KernelResult {
    let zone = zone_of(ty, zone);
    from_instants(values.map(|at| to_instant(at?, zone)), ty)
}

pub(super) fn timestamp_array(ticks: impl Into<Int64Array>, ty: &DataType) -> KernelResult {
    fn typed<T: ArrowTimestampType>(ticks: &Int64Array, ty: &DataType) -> KernelResult {
        Ok(Arc::new(ticks.reinterpret_cast::<T>().with_data_type(ty.clone())))
    }
    let ticks = ticks.into();
    match ty {
        DataType::Timestamp(TimeUnit::Second, _) => typed::<TimestampSecondType>(&ticks, ty),
        DataType::Timestamp(TimeUnit::Millisecond, _) => typed::<TimestampMillisecondType>(&ticks, ty),
        DataType::Timestamp(TimeUnit::Microsecond, _) => typed::<TimestampMicrosecondType>(&ticks, ty),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => typed::<TimestampNanosecondType>(&ticks, ty),
        other => Err(FunctionError::Internal(format!(
            "expected a timestamp, found {other}"
        ))),
    }
}

/// Dates or timestamps from instants; a value outside of the type's range fails.
pub(crate) fn from_instants(
    values: impl Iterator<Item = Option<NaiveDateTime>>,
    ty: &DataType,
) -> KernelResult {
    match ty {
        DataType::Date32 => {
            let days: Date32Array = values
                .map(|at| at.map(|at| at.date().num_days_from_ce() - EPOCH_DAYS_FROM_CE))
                .collect();
            Ok(Arc::new(days))
        }
        DataType::Time32(_) => {
            let millis: PrimitiveArray<Time32MillisecondType> = values
                .map(|at| {
                    at.map(|at| (at.num_seconds_from_midnight() * 1000 + at.nanosecond() / 1_000_000) as i32)
                })
                .collect();
            Ok(Arc::new(millis))
        }
        DataType::Timestamp(unit, _) => {
            let per_second = ticks_per_second(*unit);
            let mut out = Vec::new();
            for at in values {
                out.push(match at {
                    Some(at) => Some(to_ticks(at, per_second).ok_or_else(|| {
                        FunctionError::OutOfRange(format!("{at} is out of range for {ty}"))
                    })?),
                    None => None,
                });
            }
            timestamp_array(out, ty)
        }
        other => Err(FunctionError::Internal(format!(
            "expected a date or timestamp, found {other}"
        ))),
    }
}

/// Days from the first of January of the year 1 to the epoch.
const EPOCH_DAYS_FROM_CE: i32 = 719_163;

/// Ticks since the epoch.
pub(crate) fn to_ticks(at: NaiveDateTime, per_second: i64) -> Option<i64> {
    let at = at.and_utc();
    let nanos = i64::from(at.timestamp_subsec_nanos());
    at.timestamp()
        .checked_mul(per_second)?
        .checked_add(nanos / (1_000_000_000 / per_second))
}

pub(super) fn add_parts(at: NaiveDateTime, months: i64, millis: i64) -> Option<NaiveDateTime> {
    let count = Months::new(u32::try_from(months.unsigned_abs()).ok()?);
    let at = if months >= 0 {
        at.checked_add_months(count)?
    } else {
        at.checked_sub_months(count)?
    };
    at.checked_add_signed(TimeDelta::try_milliseconds(millis)?)
}
