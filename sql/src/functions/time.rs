//! Functions over dates, times and timestamps. A TIMESTAMP_LTZ is an instant, which has its date and its time of day in the
//! job's time zone.

use super::{Call, Evaluated, int_at, long_at};
use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, Date32Array, Int32Array, Int64Array, PrimitiveArray, make_array,
};
use arrow::buffer::Buffer;
use arrow::datatypes::{
    ArrowTimestampType, DataType, Date32Type, Float64Type, Time32MillisecondType, TimeUnit,
    TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType,
};
use chrono::{DateTime, Datelike, Days, Months, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Timelike};
use holdfast_dataflow::zone::Zone;
use std::sync::Arc;

/// A part of a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Year,
    Quarter,
    Month,
    Week,
    Day,
    DayOfYear,
    DayOfWeek,
    Hour,
    Minute,
    Second,
    Millisecond,
    Microsecond,
    Nanosecond,
    Epoch,
    IsoYear,
    IsoDayOfWeek,
    Decade,
    Century,
    Millennium,
}

const PARTS: &[(&str, Part)] = &[
    ("YEAR", Part::Year),
    ("QUARTER", Part::Quarter),
    ("MONTH", Part::Month),
    ("WEEK", Part::Week),
    ("DAY", Part::Day),
    ("DOY", Part::DayOfYear),
    ("DOW", Part::DayOfWeek),
    ("HOUR", Part::Hour),
    ("MINUTE", Part::Minute),
    ("SECOND", Part::Second),
    ("MILLISECOND", Part::Millisecond),
    ("MICROSECOND", Part::Microsecond),
    ("NANOSECOND", Part::Nanosecond),
    ("EPOCH", Part::Epoch),
    ("ISOYEAR", Part::IsoYear),
    ("ISODOW", Part::IsoDayOfWeek),
    ("DECADE", Part::Decade),
    ("CENTURY", Part::Century),
    ("MILLENNIUM", Part::Millennium),
];

impl Part {
    /// The part of a name, also with Flink's `SQL_TSI_` prefix.
    pub(crate) fn parse(name: &str) -> Option<Part> {
        let name = name.to_uppercase();
        let name = name.strip_prefix("SQL_TSI_").unwrap_or(&name);
        PARTS
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, part)| *part)
    }

    /// Whether FLOOR and CEIL know it.
    pub(crate) fn can_round(self) -> bool {
        !matches!(
            self,
            Part::IsoYear | Part::IsoDayOfWeek | Part::Decade | Part::Century | Part::Millennium
        )
    }

    /// Its name.
    pub(crate) fn name(self) -> &'static str {
        PARTS
            .iter()
            .find(|(_, part)| *part == self)
            .map_or("", |(name, _)| name)
    }
}

pub(super) fn split(ticks: i64, per_second: i64) -> Option<NaiveDateTime> {
    let seconds = ticks.div_euclid(per_second);
    let nanos = ticks.rem_euclid(per_second) * (1_000_000_000 / per_second);
    DateTime::from_timestamp(seconds, u32::try_from(nanos).ok()?).map(|t| t.naive_utc())
}

/// A time without its fraction, cut off towards 1970 as in Flink.
pub(crate) fn whole_seconds(at: NaiveDateTime) -> Option<NaiveDateTime> {
    split(at.and_utc().timestamp_millis() / 1000, 1)
}

fn ticks_per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// A timestamp array's ticks.
fn ticks(array: &ArrayRef) -> Option<(&[i64], i64)> {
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
pub(crate) fn instant_at(array: &ArrayRef, i: usize) -> Option<NaiveDateTime> {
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

/// Whether a type is TIMESTAMP_LTZ.
pub(crate) fn is_instant(ty: &DataType) -> bool {
    matches!(ty, DataType::Timestamp(_, Some(_)))
}

/// What the zone's clocks show at an instant.
pub(super) fn to_local(at: NaiveDateTime, zone: Zone) -> Option<NaiveDateTime> {
    if zone.is_utc() {
        return Some(at);
    }
    at.checked_add_signed(TimeDelta::seconds(
        zone.offset_at_instant_s(at.and_utc().timestamp()),
    ))
}

/// The instant at which the zone's clocks show a time.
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

/// Row `i` of a date, time or timestamp array, as the zone's clocks show it.
pub(crate) fn local_at(array: &ArrayRef, i: usize, zone: Zone) -> Option<NaiveDateTime> {
    to_local(instant_at(array, i)?, zone_of(array.data_type(), zone))
}

/// Dates or timestamps from what the zone's clocks show.
pub(crate) fn from_locals(
    values: impl Iterator<Item = Option<NaiveDateTime>>,
    ty: &DataType,
    zone: Zone,
) -> Evaluated {
    let zone = zone_of(ty, zone);
    from_instants(values.map(|at| to_instant(at?, zone)), ty)
}

fn timestamps<T: ArrowTimestampType>(values: Vec<Option<i64>>, ty: &DataType) -> ArrayRef {
    Arc::new(
        values
            .into_iter()
            .collect::<PrimitiveArray<T>>()
            .with_data_type(ty.clone()),
    )
}

fn timestamp_array(values: Vec<Option<i64>>, ty: &DataType) -> Evaluated {
    match ty {
        DataType::Timestamp(TimeUnit::Second, _) => Ok(timestamps::<TimestampSecondType>(values, ty)),
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            Ok(timestamps::<TimestampMillisecondType>(values, ty))
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            Ok(timestamps::<TimestampMicrosecondType>(values, ty))
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => Ok(timestamps::<TimestampNanosecondType>(values, ty)),
        other => Err(format!("{other} is no timestamp")),
    }
}

/// Dates or timestamps from instants; a value outside of the type's range fails.
pub(crate) fn from_instants(values: impl Iterator<Item = Option<NaiveDateTime>>, ty: &DataType) -> Evaluated {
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
                    Some(at) => {
                        Some(to_ticks(at, per_second).ok_or_else(|| format!("{at} does not fit {ty}"))?)
                    }
                    None => None,
                });
            }
            timestamp_array(out, ty)
        }
        other => Err(format!("{other} is no date or timestamp")),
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

/// `time + interval`: `params` are months and milliseconds.
pub(crate) fn add_interval(call: &Call<'_>) -> Evaluated {
    let (months, millis) = (call.params[0], call.params[1]);
    let array = &call.args[0];
    if months == 0
        && let Some((values, per_second)) = ticks(array)
    {
        return shift(array, values, millis, per_second);
    }
    let mut out = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        out.push(match instant_at(array, i) {
            Some(at) => Some(
                add_parts(at, months, millis).ok_or_else(|| format!("{at} plus the interval overflows"))?,
            ),
            None => None,
        });
    }
    from_instants(out.into_iter(), call.result)
}

fn shift(array: &ArrayRef, values: &[i64], millis: i64, per_second: i64) -> Evaluated {
    let delta = if per_second >= 1000 {
        millis.checked_mul(per_second / 1000)
    } else {
        Some(millis / 1000)
    };
    // What stands in the place of a NULL may overflow without harm; all others are looked at only if something did.
    let mut overflows = delta.is_none();
    let mut out = Vec::with_capacity(values.len());
    for value in values {
        let (sum, overflow) = value.overflowing_add(delta.unwrap_or(0));
        overflows |= overflow;
        out.push(sum);
    }
    if overflows {
        let is_lost = |(i, value): (usize, &i64)| {
            !array.is_null(i) && delta.and_then(|delta| value.checked_add(delta)).is_none()
        };
        if values.iter().enumerate().any(is_lost) {
            return Err("a timestamp plus the interval overflows".into());
        }
    }
    let data = ArrayData::builder(array.data_type().clone())
        .len(out.len())
        .add_buffer(Buffer::from_vec(out))
        .nulls(array.nulls().cloned());
    Ok(make_array(data.build().map_err(|e| e.to_string())?))
}

fn add_parts(at: NaiveDateTime, months: i64, millis: i64) -> Option<NaiveDateTime> {
    let count = Months::new(u32::try_from(months.unsigned_abs()).ok()?);
    let at = if months >= 0 {
        at.checked_add_months(count)?
    } else {
        at.checked_sub_months(count)?
    };
    at.checked_add_signed(TimeDelta::try_milliseconds(millis)?)
}

fn part_of(at: NaiveDateTime, part: Part) -> i64 {
    match part {
        Part::Year => i64::from(at.year()),
        Part::Quarter => i64::from(at.month0() / 3 + 1),
        Part::Month => i64::from(at.month()),
        Part::Week => i64::from(at.iso_week().week()),
        Part::Day => i64::from(at.day()),
        Part::DayOfYear => i64::from(at.ordinal()),
        Part::DayOfWeek => i64::from(at.weekday().number_from_sunday()),
        Part::Hour => i64::from(at.hour()),
        Part::Minute => i64::from(at.minute()),
        Part::Second => i64::from(at.second()),
        Part::Millisecond => i64::from(at.nanosecond() / 1_000_000),
        Part::Microsecond => i64::from(at.nanosecond() / 1_000),
        Part::Nanosecond => i64::from(at.nanosecond()),
        Part::Epoch => at.and_utc().timestamp(),
        Part::IsoYear => i64::from(at.iso_week().year()),
        Part::IsoDayOfWeek => i64::from(at.weekday().number_from_monday()),
        Part::Decade => i64::from(at.year().div_euclid(10)),
        Part::Century => i64::from((at.year() + 99) / 100),
        Part::Millennium => i64::from((at.year() + 999) / 1000),
    }
}

/// `EXTRACT(part FROM time)`; `text` is the part.
pub(crate) fn extract(call: &Call<'_>) -> Evaluated {
    let part = Part::parse(call.text).ok_or("no such part of a time")?;
    // As in Flink, the EPOCH of an instant is counted on the zone's clocks, too.
    let values: Int64Array = (0..call.rows)
        .map(|i| local_at(&call.args[0], i, call.zone).map(|at| part_of(at, part)))
        .collect();
    Ok(Arc::new(values))
}

fn floor_to(at: NaiveDateTime, part: Part) -> Option<NaiveDateTime> {
    let date = at.date();
    let day = |date: NaiveDate| Some(date.and_time(NaiveTime::MIN));
    match part {
        Part::Year => day(date.with_ordinal(1)?),
        Part::Quarter => day(date.with_day(1)?.with_month(date.month0() / 3 * 3 + 1)?),
        Part::Month => day(date.with_day(1)?),
        Part::Week => {
            day(date.checked_sub_days(Days::new(u64::from(date.weekday().num_days_from_sunday())))?)
        }
        Part::Day => day(date),
        Part::Hour => date.and_hms_opt(at.hour(), 0, 0),
        Part::Minute => date.and_hms_opt(at.hour(), at.minute(), 0),
        Part::Second => date.and_hms_opt(at.hour(), at.minute(), at.second()),
        Part::Millisecond => at.with_nanosecond(at.nanosecond() / 1_000_000 * 1_000_000),
        _ => Some(at),
    }
}

fn next(at: NaiveDateTime, part: Part) -> Option<NaiveDateTime> {
    match part {
        Part::Year => at.checked_add_months(Months::new(12)),
        Part::Quarter => at.checked_add_months(Months::new(3)),
        Part::Month => at.checked_add_months(Months::new(1)),
        Part::Week => at.checked_add_days(Days::new(7)),
        Part::Day => at.checked_add_days(Days::new(1)),
        Part::Hour => at.checked_add_signed(TimeDelta::hours(1)),
        Part::Minute => at.checked_add_signed(TimeDelta::minutes(1)),
        Part::Second => at.checked_add_signed(TimeDelta::seconds(1)),
        _ => at.checked_add_signed(TimeDelta::milliseconds(1)),
    }
}

/// `FLOOR(time TO part)` and, with `params[0]` = 1, `CEIL`.
pub(crate) fn round_to(call: &Call<'_>) -> Evaluated {
    let part = Part::parse(call.text).ok_or("no such part of a time")?;
    let up = call.params.first() == Some(&1);
    let zone = zone_of(call.result, call.zone);
    let values = (0..call.rows).map(|i| {
        let instant = instant_at(&call.args[0], i)?;
        let at = to_local(instant, zone)?;
        let floor = floor_to(at, part)?;
        let rounded = if up && floor < at {
            next(floor, part)?
        } else {
            floor
        };
        match part {
            Part::Year | Part::Quarter | Part::Month | Part::Week | Part::Day => to_instant(rounded, zone),
            // An hour that clocks show twice is two hours.
            _ => instant.checked_add_signed(rounded - at),
        }
    });
    from_instants(values, call.result)
}

fn step(part: Part, n: i64) -> Option<(i64, i64)> {
    Some(match part {
        Part::Year => (n.checked_mul(12)?, 0),
        Part::Quarter => (n.checked_mul(3)?, 0),
        Part::Month => (n, 0),
        Part::Week => (0, n.checked_mul(7 * 86_400_000)?),
        Part::Day => (0, n.checked_mul(86_400_000)?),
        Part::Hour => (0, n.checked_mul(3_600_000)?),
        Part::Minute => (0, n.checked_mul(60_000)?),
        Part::Second => (0, n.checked_mul(1000)?),
        Part::Millisecond => (0, n),
        _ => return None,
    })
}

/// `TIMESTAMPADD(part, n, time)`; the arguments are n and time.
pub(crate) fn timestamp_add(call: &Call<'_>) -> Evaluated {
    let part = Part::parse(call.text).ok_or("no such part of a time")?;
    let mut out = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        let (Some(n), Some(at)) = (long_at(&call.args[0], i), instant_at(&call.args[1], i)) else {
            out.push(None);
            continue;
        };
        let sum = step(part, n).and_then(|(months, millis)| add_parts(at, months, millis));
        out.push(Some(
            sum.ok_or_else(|| format!("{at} plus {n} {} overflows", call.text))?,
        ));
    }
    from_instants(out.into_iter(), call.result)
}

/// Whole months, by Calcite's rule: a month is over on the same day of the next one, or on its last day. The time of day
/// counts on that very day alone, and backwards it adds a month.
fn months_between(from: NaiveDateTime, to: NaiveDateTime) -> Option<i64> {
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

/// `TIMESTAMPDIFF(part, from, to)`: whole parts, as INT.
pub(crate) fn timestamp_diff(call: &Call<'_>) -> Evaluated {
    let part = Part::parse(call.text).ok_or("no such part of a time")?;
    let are_instants = call.args.iter().all(|arg| is_instant(arg.data_type()));
    let zone = if are_instants { Zone::UTC } else { call.zone };
    let values: Int32Array = (0..call.rows)
        .map(|i| {
            let at = |n: usize| floor_to(local_at(&call.args[n], i, zone)?, Part::Millisecond);
            let (from, to) = (at(0)?, at(1)?);
            let seconds = (to - from).num_milliseconds() / 1000;
            let whole = match part {
                Part::Year => months_between(from, to)? / 12,
                Part::Quarter => months_between(from, to)? / 3,
                Part::Month => months_between(from, to)?,
                Part::Week => seconds / (7 * 86_400),
                Part::Day => seconds / 86_400,
                Part::Hour => seconds / 3600,
                Part::Minute => seconds / 60,
                // Flink counts whole seconds here, too.
                Part::Millisecond => seconds * 1000,
                _ => seconds,
            };
            Some(whole as i32)
        })
        .collect();
    Ok(Arc::new(values))
}

/// Milliseconds of the years 0000 to 9999. As in Flink, a number beyond them is no time: one row with microseconds where
/// milliseconds are meant would otherwise take event time to the year 57,000, and make all others late.
const LTZ_MS: std::ops::RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// The units in a second of a number that `TO_TIMESTAMP_LTZ` reads.
pub(crate) fn epoch_units(precision: i32) -> Result<i64, String> {
    match precision {
        0..=9 => Ok(10i64.pow(precision.unsigned_abs())),
        _ => Err(format!(
            "the precision of TO_TIMESTAMP_LTZ is 0 (seconds) to 9 (nanoseconds), not {precision}"
        )),
    }
}

/// `TO_TIMESTAMP_LTZ(BIGINT or DOUBLE, precision)`
pub(crate) fn to_timestamp_ltz(call: &Call<'_>) -> Evaluated {
    let DataType::Timestamp(unit, _) = call.result else {
        return Err(format!("{} is no timestamp", call.result));
    };
    let (numbers, wanted) = (&call.args[0], ticks_per_second(*unit));
    let doubles = numbers.as_primitive_opt::<Float64Type>();
    let mut out = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        let precision = call.args.get(1).map_or(Some(3), |precision| int_at(precision, i));
        let given = precision
            .filter(|_| numbers.is_valid(i))
            .map(epoch_units)
            .transpose()?;
        let ticks = given.and_then(|given| match doubles {
            Some(doubles) => Some(doubles.value(i) * (wanted as f64 / given as f64))
                .filter(|x| x.abs() < i64::MAX as f64)
                .map(|x| x as i64),
            None if given == wanted => long_at(numbers, i),
            None if given < wanted => long_at(numbers, i)?.checked_mul(wanted / given),
            None => Some(long_at(numbers, i)?.div_euclid(given / wanted)),
        });
        out.push(ticks.filter(|ticks| LTZ_MS.contains(&(ticks / (wanted / 1000)))));
    }
    timestamp_array(out, call.result)
}
