//! Date and time functions.

pub mod arithmetic;
mod conversion;
pub mod field;

use crate::registry::{Category, FunctionBody, SyntaxFunction, declare, generic, kernel};
use crate::signature::ArgType::{Long, Time};
use crate::signature::{Returns, arg};
use crate::time_text;
use conversion::{FORMAT_PATTERN, TEXT, zone};
use field::{TimeField, bind_field};

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Date and time functions",
    functions: &[
        generic("YEAR", "YEAR(time)", |call| bind_field(call, TimeField::Year))
            .doc("Returns the year as BIGINT.")
            .example("YEAR(DATE '2024-07-03')", "2024"),
        generic("QUARTER", "QUARTER(time)", |call| bind_field(call, TimeField::Quarter))
            .doc("Returns the quarter of the year (1 to 4) as BIGINT.")
            .example("QUARTER(DATE '2024-07-03')", "3"),
        generic("MONTH", "MONTH(time)", |call| bind_field(call, TimeField::Month))
            .doc("Returns the month (1 to 12) as BIGINT.")
            .example("MONTH(DATE '2024-07-03')", "7"),
        generic("WEEK", "WEEK(time)", |call| bind_field(call, TimeField::Week))
            .doc("Returns the ISO week of the year (1 to 53) as BIGINT.")
            .example("WEEK(DATE '2024-07-03')", "27"),
        generic("DAYOFYEAR", "DAYOFYEAR(time)", |call| bind_field(call, TimeField::DayOfYear))
            .doc("Returns the day of the year (1 to 366) as BIGINT.")
            .example("DAYOFYEAR(DATE '2024-07-03')", "185"),
        generic("DAYOFMONTH", "DAYOFMONTH(time)", |call| bind_field(call, TimeField::Day))
            .doc("Returns the day of the month (1 to 31) as BIGINT.")
            .example("DAYOFMONTH(DATE '2024-07-03')", "3"),
        generic("DAYOFWEEK", "DAYOFWEEK(time)", |call| bind_field(call, TimeField::DayOfWeek))
            .doc("Returns the day of the week (1 for Sunday to 7) as BIGINT.")
            .example("DAYOFWEEK(DATE '2024-07-03')", "4"),
        generic("HOUR", "HOUR(time)", |call| bind_field(call, TimeField::Hour))
            .doc("Returns the hour (0 to 23) as BIGINT.")
            .example("HOUR(TIMESTAMP '2024-07-03 22:50:10')", "22"),
        generic("MINUTE", "MINUTE(time)", |call| bind_field(call, TimeField::Minute))
            .doc("Returns the minute (0 to 59) as BIGINT.")
            .example("MINUTE(TIMESTAMP '2024-07-03 22:50:10')", "50"),
        generic("SECOND", "SECOND(time)", |call| bind_field(call, TimeField::Second))
            .doc("Returns the second (0 to 59) as BIGINT.")
            .example("SECOND(TIMESTAMP '2024-07-03 22:50:10')", "10"),
        declare(
            "TIMESTAMPADD",
            "TIMESTAMPADD(unit, count BIGINT, time DATE, TIME or TIMESTAMP)",
            FunctionBody::Syntax(SyntaxFunction::WithUnit(arithmetic::bind_add)),
        )
            .doc("Adds `count` units: YEAR, QUARTER, MONTH, WEEK, DAY, HOUR, MINUTE, SECOND or MILLISECOND.")
            .example("TIMESTAMPADD(WEEK, 1, DATE '2003-01-02')", "2003-01-09"),
        declare(
            "TIMESTAMPDIFF",
            "TIMESTAMPDIFF(unit, from, to)",
            FunctionBody::Syntax(SyntaxFunction::WithUnit(arithmetic::bind_diff)),
        )
            .doc("Returns the number of whole units between two dates, times or timestamps as INT.")
            .example("TIMESTAMPDIFF(DAY, TIMESTAMP '2003-01-02 10:00:00', TIMESTAMP '2003-01-05 09:00:00')", "2"),
        kernel("DATE_FORMAT", &[arg("time", Time), FORMAT_PATTERN], Returns::Text, time_text::date_format)
            .fallible()
            .doc("Formats a time with a Java date pattern.")
            .example("DATE_FORMAT(TIMESTAMP '2024-07-03 22:50:10', 'dd/MM/yyyy HH:mm')", "03/07/2024 22:50"),
        kernel("FROM_UNIXTIME", &[arg("seconds", Long), FORMAT_PATTERN.optional()], Returns::Text, time_text::from_unixtime)
            .fallible()
            .doc("Formats seconds since the epoch in the job's time zone; the default pattern is `yyyy-MM-dd HH:mm:ss`.")
            .example("FROM_UNIXTIME(86400)", "1970-01-02 00:00:00"),
        generic("UNIX_TIMESTAMP", "UNIX_TIMESTAMP([text STRING [, pattern STRING]])", conversion::bind_unix_timestamp)
            .fallible()
            .doc("Returns the seconds since the epoch of a time in the job's time zone, or without arguments of the \
                  current time.")
            .example("UNIX_TIMESTAMP('1970-01-02 00:00:00')", "86400"),
        generic("TO_DATE", "TO_DATE(text STRING [, pattern STRING])", conversion::bind_to_date)
            .fallible()
            .doc("Parses a DATE, or returns NULL; the default pattern is `yyyy-MM-dd`.")
            .example("TO_DATE('03/07/2024', 'dd/MM/yyyy')", "2024-07-03"),
        generic("TO_TIMESTAMP", "TO_TIMESTAMP(text STRING [, pattern STRING])", conversion::bind_to_timestamp)
            .fallible()
            .doc("Parses a TIMESTAMP(3), or returns NULL; the default pattern is `yyyy-MM-dd HH:mm:ss`.")
            .example("TO_TIMESTAMP('2024-07-03 22:50:10')", "2024-07-03 22:50:10.000"),
        generic(
            "TO_TIMESTAMP_LTZ",
            "TO_TIMESTAMP_LTZ(number [, precision INT]) or TO_TIMESTAMP_LTZ(text STRING [, pattern STRING [, zone STRING]])",
            conversion::bind_to_timestamp_ltz,
        )
            .fallible()
            .doc("Converts an epoch time (precision 0 for seconds, 3 for milliseconds, the default) or a string to \
                  TIMESTAMP_LTZ.")
            .example("TO_TIMESTAMP_LTZ(1720047000123, 3)", "2024-07-03 22:50:00.123"),
        kernel("CONVERT_TZ", &[TEXT, zone("from_zone"), zone("to_zone")], Returns::Text, time_text::convert_tz)
            .fallible()
            .doc("Converts a time in the format `yyyy-MM-dd HH:mm:ss` from one time zone to another.")
            .example("CONVERT_TZ('1970-01-01 00:00:00', 'UTC', 'America/Los_Angeles')", "1969-12-31 16:00:00"),
    ],
};
