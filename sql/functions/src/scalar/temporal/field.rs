//! The fields of a date or time: EXTRACT, and FLOOR and CEIL to a unit.

use crate::error::{PlanError, Pos, Result};
use crate::registry::FunctionCall;
use crate::scalar::math::Rounding;
use crate::time::{
    by_second, from_instants, instant_at, local_at, local_ticks, timestamp_array, to_instant, to_local,
    zone_of,
};
use crate::types;
use crate::typing::{Typed, interval};
use crate::{BoundFunction, Invocation, KernelResult};
use arrow::array::{Array, Int64Array};
use arrow::datatypes::DataType;
use chrono::{Datelike, Days, Months, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Timelike};
use holdfast_common::plan_rules::PlanRules;
use std::sync::Arc;

/// A field of a date or time, which is also a time unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TimeField {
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

const FIELD_NAMES: &[(&str, TimeField)] = &[
    ("YEAR", TimeField::Year),
    ("QUARTER", TimeField::Quarter),
    ("MONTH", TimeField::Month),
    ("WEEK", TimeField::Week),
    ("DAY", TimeField::Day),
    ("DOY", TimeField::DayOfYear),
    ("DOW", TimeField::DayOfWeek),
    ("HOUR", TimeField::Hour),
    ("MINUTE", TimeField::Minute),
    ("SECOND", TimeField::Second),
    ("MILLISECOND", TimeField::Millisecond),
    ("MICROSECOND", TimeField::Microsecond),
    ("NANOSECOND", TimeField::Nanosecond),
    ("EPOCH", TimeField::Epoch),
    ("ISOYEAR", TimeField::IsoYear),
    ("ISODOW", TimeField::IsoDayOfWeek),
    ("DECADE", TimeField::Decade),
    ("CENTURY", TimeField::Century),
    ("MILLENNIUM", TimeField::Millennium),
];

impl TimeField {
    /// Parses a name, also with Flink's `SQL_TSI_` prefix.
    pub fn parse(name: &str) -> Option<TimeField> {
        let name = name.to_uppercase();
        let name = name.strip_prefix("SQL_TSI_").unwrap_or(&name);
        FIELD_NAMES
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, field)| *field)
    }

    /// Whether FLOOR and CEIL accept it.
    pub fn can_round(self) -> bool {
        !matches!(self, TimeField::IsoYear | TimeField::IsoDayOfWeek)
    }

    /// Whether it is a unit of a day or more.
    fn has_whole_days(self) -> bool {
        use TimeField::{Century, Day, Decade, Millennium, Month, Quarter, Week, Year};
        matches!(
            self,
            Millennium | Century | Decade | Year | Quarter | Month | Week | Day
        )
    }

    pub fn name(self) -> &'static str {
        FIELD_NAMES
            .iter()
            .find(|(_, field)| *field == self)
            .map_or("", |(name, _)| name)
    }
}

fn field_value(at: NaiveDateTime, field: TimeField) -> i64 {
    match field {
        TimeField::Year => i64::from(at.year()),
        TimeField::Quarter => i64::from(at.month0() / 3 + 1),
        TimeField::Month => i64::from(at.month()),
        TimeField::Week => i64::from(at.iso_week().week()),
        TimeField::Day => i64::from(at.day()),
        TimeField::DayOfYear => i64::from(at.ordinal()),
        TimeField::DayOfWeek => i64::from(at.weekday().number_from_sunday()),
        TimeField::Hour => i64::from(at.hour()),
        TimeField::Minute => i64::from(at.minute()),
        TimeField::Second => i64::from(at.second()),
        TimeField::Millisecond => i64::from(at.nanosecond() / 1_000_000),
        TimeField::Microsecond => i64::from(at.nanosecond() / 1_000),
        TimeField::Nanosecond => i64::from(at.nanosecond()),
        TimeField::Epoch => at.and_utc().timestamp(),
        TimeField::IsoYear => i64::from(at.iso_week().year()),
        TimeField::IsoDayOfWeek => i64::from(at.weekday().number_from_monday()),
        TimeField::Decade => i64::from(at.year().div_euclid(10)),
        TimeField::Century => i64::from((at.year() + 99) / 100),
        TimeField::Millennium => i64::from((at.year() + 999) / 1000),
    }
}

fn extract(call: &Invocation<'_>, field: TimeField) -> KernelResult {
    // As in Flink, the EPOCH of an instant is computed from its local time, too.
    let value = |i| local_at(&call.args[0], i, call.zone).map(|at| field_value(at, field));
    let values: Int64Array = match field {
        TimeField::Millisecond | TimeField::Microsecond | TimeField::Nanosecond => {
            (0..call.rows).map(value).collect()
        }
        _ => by_second(&call.args[0], value),
    };
    Ok(Arc::new(values))
}

fn floor_to(at: NaiveDateTime, field: TimeField) -> Option<NaiveDateTime> {
    let date = at.date();
    let day = |date: NaiveDate| Some(date.and_time(NaiveTime::MIN));
    // Decades begin with the years 0, 10 and so on, centuries and millennia with the year 1.
    let years = |size: i32, first: i32| {
        day(NaiveDate::from_yo_opt(
            date.year() - (date.year() - first).rem_euclid(size),
            1,
        )?)
    };
    match field {
        TimeField::Millennium => years(1000, 1),
        TimeField::Century => years(100, 1),
        TimeField::Decade => years(10, 0),
        TimeField::Year => day(date.with_ordinal(1)?),
        TimeField::Quarter => day(date.with_day(1)?.with_month(date.month0() / 3 * 3 + 1)?),
        TimeField::Month => day(date.with_day(1)?),
        TimeField::Week => {
            day(date.checked_sub_days(Days::new(u64::from(date.weekday().num_days_from_sunday())))?)
        }
        TimeField::Day => day(date),
        TimeField::Hour => date.and_hms_opt(at.hour(), 0, 0),
        TimeField::Minute => date.and_hms_opt(at.hour(), at.minute(), 0),
        TimeField::Second => date.and_hms_opt(at.hour(), at.minute(), at.second()),
        TimeField::Millisecond => at.with_nanosecond(at.nanosecond() / 1_000_000 * 1_000_000),
        _ => Some(at),
    }
}

fn next(at: NaiveDateTime, field: TimeField) -> Option<NaiveDateTime> {
    match field {
        TimeField::Millennium => at.checked_add_months(Months::new(12_000)),
        TimeField::Century => at.checked_add_months(Months::new(1200)),
        TimeField::Decade => at.checked_add_months(Months::new(120)),
        TimeField::Year => at.checked_add_months(Months::new(12)),
        TimeField::Quarter => at.checked_add_months(Months::new(3)),
        TimeField::Month => at.checked_add_months(Months::new(1)),
        TimeField::Week => at.checked_add_days(Days::new(7)),
        TimeField::Day => at.checked_add_days(Days::new(1)),
        TimeField::Hour => at.checked_add_signed(TimeDelta::hours(1)),
        TimeField::Minute => at.checked_add_signed(TimeDelta::minutes(1)),
        TimeField::Second => at.checked_add_signed(TimeDelta::seconds(1)),
        _ => at.checked_add_signed(TimeDelta::milliseconds(1)),
    }
}

fn round_to(call: &Invocation<'_>, rounding: Rounding, field: TimeField) -> KernelResult {
    // A week does not begin at the epoch.
    let length =
        super::arithmetic::step(field, 1).filter(|(months, _)| *months == 0 && field != TimeField::Week);
    let Some(((_, unit_ms), (ticks, per_second))) = length.zip(local_ticks(&call.args[0], call.zone)) else {
        return round_by_calendar(call, rounding, field);
    };
    let unit = (unit_ms * per_second / 1000).max(1);
    let offset = if rounding == Rounding::Ceil { unit - 1 } else { 0 };
    let rounded = ticks.iter().map(|tick| (tick + offset).div_euclid(unit) * unit);
    timestamp_array(
        Int64Array::new(rounded.collect(), call.args[0].nulls().cloned()),
        call.result,
    )
}

fn round_by_calendar(call: &Invocation<'_>, rounding: Rounding, field: TimeField) -> KernelResult {
    let up = rounding == Rounding::Ceil;
    let zone = zone_of(call.result, call.zone);
    let values = (0..call.rows).map(|i| {
        let instant = instant_at(&call.args[0], i)?;
        let at = to_local(instant, zone)?;
        let floor = floor_to(at, field)?;
        let rounded = if up && floor < at {
            next(floor, field)?
        } else {
            floor
        };
        match field {
            _ if field.has_whole_days() => to_instant(rounded, zone),
            // The hour that repeats at the end of daylight saving time counts as two hours.
            _ => instant.checked_add_signed(rounded - at),
        }
    });
    from_instants(values, call.result)
}

/// `YEAR(time)` and the other short forms of EXTRACT.
pub(super) fn bind_field(call: &FunctionCall, field: TimeField) -> Result<Typed> {
    let [time] = call.exactly()?;
    bind_extract(field, time, call.pos, call.rules)
}

/// `EXTRACT(field FROM time)`
pub fn bind_extract(field: TimeField, time: Typed, pos: Pos, rules: PlanRules) -> Result<Typed> {
    if types::is_interval(&time.ty) {
        return interval::extract(field, time, pos, rules);
    }
    if !types::is_temporal(&time.ty) {
        let message = format!(
            "cannot extract {} from {}; expected DATE, TIME or TIMESTAMP",
            field.name(),
            types::name(&time.ty)
        );
        return Err(PlanError::new(time.pos, message));
    }
    let function = BoundFunction::with_parameters("EXTRACT", DataType::Int64, field, |call, field| {
        extract(call, *field)
    });
    Ok(Typed::call(function.text(field.name()), vec![time], pos))
}

/// `FLOOR(time TO unit)` and `CEIL(time TO unit)`
pub fn bind_round_to(rounding: Rounding, unit: TimeField, time: Typed, pos: Pos) -> Result<Typed> {
    let name = rounding.name();
    let lacks_unit = matches!(time.ty, DataType::Time32(_)) && unit.has_whole_days();
    if lacks_unit || !types::is_temporal(&time.ty) {
        let message = format!(
            "invalid argument type {} for {name}(... TO {}); expected DATE or TIMESTAMP",
            types::name(&time.ty),
            unit.name()
        );
        return Err(PlanError::new(time.pos, message));
    }
    // Flink takes a DATE for a time during that day.
    if (rounding, unit, &time.ty) == (Rounding::Ceil, TimeField::Day, &DataType::Date32) {
        let args = vec![Typed::literal(1i64.into(), pos), time];
        return Ok(Typed::call(
            super::arithmetic::add_function(unit, DataType::Date32),
            args,
            pos,
        ));
    }
    let kernel = move |call: &Invocation<'_>, unit: &TimeField| round_to(call, rounding, *unit);
    let function = BoundFunction::with_parameters(name, time.ty.clone(), unit, kernel);
    Ok(Typed::call(function.text(unit.name()), vec![time], pos))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::time::local_millis;
    use arrow::datatypes::TimeUnit::{Microsecond, Millisecond, Nanosecond, Second};
    use holdfast_dataflow::zone::Zone;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        #[test]
        fn divisions_agree_with_the_calendar(
            ticks in prop::collection::vec(prop::option::of((any::<i64>(), 0..64u32, 0..8u32)), 0..4),
            unit in prop::sample::select(vec![Second, Millisecond, Microsecond, Nanosecond]),
            field in prop::sample::select(FIELD_NAMES.to_vec()),
            is_up in any::<bool>(),
        ) {
            let round = |(bits, shift, digits): (i64, u32, u32)| (bits >> shift) / 60i64.pow(digits) * 60i64.pow(digits);
            let ticks: Int64Array = ticks.into_iter().map(|tick| tick.map(round)).collect();
            let result = DataType::Timestamp(unit, None);
            let args = [timestamp_array(ticks, &result).unwrap()];
            let call = Invocation { args: &args, rows: args[0].len(), result: &result, zone: Zone::UTC };
            let rounding = if is_up { Rounding::Ceil } else { Rounding::Floor };
            let found = round_to(&call, rounding, field.1).ok().map(|array| array.to_data());
            let expected = round_by_calendar(&call, rounding, field.1).ok().map(|array| array.to_data());
            prop_assert_eq!(found, expected);
            let millis = (0..call.rows).map(|row| Some(instant_at(&args[0], row)?.and_utc().timestamp_millis()));
            prop_assert_eq!(local_millis(&args[0], Zone::UTC), millis.collect::<Int64Array>());
        }
    }
}
