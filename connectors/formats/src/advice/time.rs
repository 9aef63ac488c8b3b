//! Advice for a text that is not a valid date or time. Pure.

use super::{convert, declare};
use crate::builder::digits;
use crate::cdc::connect::units::{self, SQL_DAYS};
use arrow::datatypes::{DataType, TimeUnit};
use holdfast_dataflow::text::time::{self, SECONDS_PER_DAY};
use holdfast_dataflow::text::{Leniency, lenient, parse_date, parse_timestamp};

/// For a `DATE` or `TIMESTAMP` column.
pub(super) fn of_date(column: &str, data_type: &DataType, text: &str) -> String {
    if let Ok(count) = text.parse() {
        return of_count(column, text, count);
    }
    if is_outside_calendar(text) {
        return format!("it is no day of the years 1 to 9999: {}", declare("STRING"));
    }
    let local = parse_timestamp(text.as_bytes(), Leniency::Csv, false);
    if let Some((_, nanos)) = parse_timestamp(text.as_bytes(), Leniency::Csv, true) {
        let precision = [3, 6]
            .into_iter()
            .find(|digits| nanos % 10u32.pow(9 - digits) == 0);
        let precision = precision.unwrap_or(9);
        if local.is_none() {
            return format!(
                "it has a time zone: {}",
                declare(&format!("TIMESTAMP_LTZ({precision})"))
            );
        }
        if *data_type == DataType::Date32 && text.contains(':') {
            return format!(
                "it includes a time of day: {}",
                declare(&format!("TIMESTAMP({precision})"))
            );
        }
    }
    let function = match *data_type == DataType::Date32 && !text.contains(':') {
        true => "TO_DATE",
        false => "TO_TIMESTAMP",
    };
    let parse = |pattern: &String| convert("STRING", &format!("{function}({column}, '{pattern}')"));
    match &patterns(text).unwrap_or_default()[..] {
        [pattern] => parse(pattern),
        [day_first, month_first] => format!(
            "if the day comes first, {}; if the month comes first, {}",
            parse(day_first),
            parse(month_first)
        ),
        _ => format!(
            "{function} can parse a string with a pattern: {}",
            declare("STRING")
        ),
    }
}

/// Whether a text is PostgreSQL's `infinity` or one of its far years, or MySQL's date with a zero month or day.
fn is_outside_calendar(text: &str) -> bool {
    let has_long_year = text.split_once('-').is_some_and(|(year, _)| {
        (5..=7).contains(&year.len()) && year.bytes().all(|byte| byte.is_ascii_digit())
    });
    let has_zero = text.get(4..7) == Some("-00") || text.get(7..10) == Some("-00");
    has_long_year || has_zero || text.ends_with("infinity") || text.ends_with(" BC")
}

fn of_count(column: &str, text: &str, count: i64) -> String {
    let digits = text.as_bytes();
    let starts_with_date = matches!(digits.get(..2), Some(b"19" | b"20"))
        && digits
            .get(..8)
            .and_then(|date| parse_date(date, Leniency::Csv))
            .is_some();
    let parse =
        |function: &str, pattern: &str| convert("STRING", &format!("{function}({column}, '{pattern}')"));
    match digits.len() {
        8 if starts_with_date => return parse("TO_DATE", "yyyyMMdd"),
        14 if starts_with_date => return parse("TO_TIMESTAMP", "yyyyMMddHHmmss"),
        _ => {}
    }
    if SQL_DAYS.contains(&count) {
        let days_since = |day: &str| convert("INT", &format!("TIMESTAMPADD(DAY, {column}, DATE '{day}')"));
        return format!(
            "if it counts days since 1970, as Debezium and Kafka Connect do, {}; if it is a spreadsheet's serial \
             date, {}",
            days_since("1970-01-01"),
            days_since("1899-12-30")
        );
    }
    // The coarsest unit that gives a date within 230 years of 1970, or the calendar's first or last day.
    let is_likely = |unit: &TimeUnit| units::is_likely(count, *unit);
    let unit = [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond]
        .into_iter()
        .find(is_likely);
    let unit = unit.unwrap_or(TimeUnit::Nanosecond);
    format!(
        "if it counts {} since 1970, {}",
        units::name(unit),
        convert(
            "BIGINT",
            &format!("TO_TIMESTAMP_LTZ({column}, {})", digits::precision(unit))
        )
    )
}

/// For a `TIME` column.
pub(super) fn of_time(column: &str, text: &str) -> String {
    let count = text.parse::<i64>().unwrap_or(-1);
    let clause = |unit: TimeUnit| {
        let per_millisecond = time::per_second(unit) / 1000;
        let midnight = "TIMESTAMP '1970-01-01 00:00:00.000'";
        let expression =
            format!("CAST(TIMESTAMPADD(MILLISECOND, {column} / {per_millisecond}, {midnight}) AS TIME(3))");
        format!(
            "if it counts {} since midnight, {}",
            units::name(unit),
            convert("BIGINT", &expression)
        )
    };
    let is_of_day = |unit: &TimeUnit| (0..SECONDS_PER_DAY * time::per_second(*unit)).contains(&count);
    let possible = [TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond]
        .into_iter()
        .filter(is_of_day);
    let clauses: Vec<String> = possible.take(2).map(clause).collect();
    match clauses.is_empty() {
        true => declare("STRING"),
        false => clauses.join("; "),
    }
}

/// The patterns of a date whose year has four digits and comes first or last. They take days, months and hours of one digit
/// or two, since the functions give NULL for a text that does not match.
fn patterns(text: &str) -> Option<Vec<String>> {
    let (day, clock) = match text.split_once(' ') {
        Some((day, clock)) => (day, format!(" {}", clock_pattern(clock)?)),
        None => (text, String::new()),
    };
    let mark = day.chars().find(|c| matches!(c, '.' | '/' | '-'))?;
    let &[first, second, third] = &day.split(mark).collect::<Vec<_>>()[..] else {
        return None;
    };
    let is_date = |year: &str, month: &str, day: &str| {
        let has_lengths = year.len() == 4 && month.len() <= 2 && day.len() <= 2;
        has_lengths && time::date_of(year.as_bytes(), month.as_bytes(), day.as_bytes()).is_some()
    };
    let orders = [
        (is_date(first, second, third), ["yyyy", "M", "d"]),
        (is_date(third, second, first), ["d", "M", "yyyy"]),
        // Dates with dots never start with the month.
        (is_date(third, first, second) && mark != '.', ["M", "d", "yyyy"]),
    ];
    let fitting = orders.into_iter().filter(|(fits, _)| *fits);
    Some(
        fitting
            .map(|(_, letters)| letters.join(&mark.to_string()) + &clock)
            .collect(),
    )
}

/// `None` for what `TO_TIMESTAMP` would lose: a zone, or more than milliseconds.
fn clock_pattern(clock: &str) -> Option<String> {
    let twelve_hours = clock.strip_suffix(" AM").or_else(|| clock.strip_suffix(" PM"));
    let digits = twelve_hours.unwrap_or(clock);
    lenient::csv_clock(digits.as_bytes())?;
    let fraction = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let rest = match (digits.matches(':').count(), fraction) {
        (1, _) => "mm",
        (_, 0) => "mm:ss",
        (_, 3) => "mm:ss.SSS",
        _ => return None,
    };
    Some(match twelve_hours {
        Some(_) => format!("h:{rest} a"),
        None => format!("H:{rest}"),
    })
}
