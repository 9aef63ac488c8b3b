//! The unit of a time in a Debezium message without a schema. Pure.
//!
//! Debezium chooses the unit by the precision of the database's column: milliseconds up to 3 digits, microseconds up to 6,
//! and nanoseconds beyond. Tables often declare another precision, such as `TIMESTAMP(3)` for PostgreSQL's `timestamp`. The
//! units are a factor of 1000 apart, so at most one of them makes a count a date between 1990 and 2200.

use super::SourceDatabase;
use arrow::datatypes::TimeUnit::{self, Microsecond, Millisecond, Nanosecond, Second};
use holdfast_dataflow::text::time::{SECONDS_PER_DAY, from_unit, per_second};
use std::ops::Range;

/// Days since 1970 of the years 0001 to 9999.
pub(crate) const SQL_DAYS: Range<i64> = -719_162..2_932_897;
/// The years 1990 to 2199.
const RECENT_DAYS: Range<i64> = 7_305..84_006;
/// Distances from 1970 at which no other unit gives a date within the same distances: 84 days to 230 years.
const UNAMBIGUOUS_DAYS: Range<i64> = 84..84_006;

/// A unit, and whether the declared type or the database states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Inferred {
    pub unit: TimeUnit,
    pub is_certain: bool,
}

fn days(count: i64, unit: TimeUnit) -> i64 {
    from_unit(count, unit).0.div_euclid(SECONDS_PER_DAY)
}

/// The first and the last day of the calendar stand for "always" and "never".
fn is_limit(count: i64, unit: TimeUnit) -> bool {
    [SQL_DAYS.start, SQL_DAYS.end - 1].contains(&days(count, unit))
}

/// Whether a count is a date that tables usually hold.
pub(crate) fn is_likely(count: i64, unit: TimeUnit) -> bool {
    count == 0 || UNAMBIGUOUS_DAYS.contains(&days(count, unit).abs()) || is_limit(count, unit)
}

/// The unit of a count since 1970 in a column whose precision is `declared`. It depends on nothing else, so a retraction
/// gets the value of its insertion.
pub(super) fn of_timestamp(count: i64, declared: TimeUnit) -> Inferred {
    let declared = if declared == Second { Millisecond } else { declared };
    if is_likely(count, declared) {
        return Inferred {
            unit: declared,
            is_certain: true,
        };
    }
    let units = || [declared, Millisecond, Microsecond, Nanosecond].into_iter();
    let unit = units()
        .find(|unit| is_limit(count, *unit) || RECENT_DAYS.contains(&days(count, *unit)))
        .or_else(|| units().find(|unit| SQL_DAYS.contains(&days(count, *unit))));
    let unit = unit.unwrap_or(Nanosecond);
    Inferred {
        unit,
        is_certain: unit == declared,
    }
}

/// The unit of a count since midnight. A `TIME` column has no precision of its own to go by.
pub(super) fn of_time(count: i64, database: SourceDatabase) -> Inferred {
    let day = |unit| SECONDS_PER_DAY * per_second(unit);
    let may_be_millis = (1..=day(Millisecond)).contains(&count);
    let unit = match database {
        // Debezium writes all of MySQL's times in microseconds.
        SourceDatabase::MySql => Microsecond,
        _ if may_be_millis => Millisecond,
        SourceDatabase::Other if count > day(Microsecond) => Nanosecond,
        _ => Microsecond,
    };
    Inferred {
        unit,
        is_certain: !may_be_millis || database == SourceDatabase::MySql,
    }
}

pub(crate) fn name(unit: TimeUnit) -> &'static str {
    match unit {
        Second => "seconds",
        Millisecond => "milliseconds",
        Microsecond => "microseconds",
        Nanosecond => "nanoseconds",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamps_unit_is_the_declared_one_unless_the_value_contradicts_it() {
        for (count, declared, unit, is_certain) in [
            (1_714_557_600_000, Second, Millisecond, true),
            (1_714_557_600_123_456, Microsecond, Microsecond, true),
            (-631_151_999_999_999, Microsecond, Microsecond, true),
            (0, Nanosecond, Nanosecond, true),
            (253_402_300_799_999, Millisecond, Millisecond, true),
            (1_714_557_600_123_456, Millisecond, Microsecond, false),
            (-631_151_999_999_999, Millisecond, Microsecond, false),
            (253_402_300_799_999_999, Millisecond, Microsecond, false),
            (1_714_557_600_123_456_789, Millisecond, Nanosecond, false),
            (1_714_557_600_123, Microsecond, Millisecond, false),
            (86_400_000_000, Microsecond, Microsecond, true),
            (32_503_680_000_000, Millisecond, Millisecond, true),
        ] {
            assert_eq!(
                of_timestamp(count, declared),
                Inferred { unit, is_certain },
                "{count}"
            );
        }
    }
}
