//! Values as Kafka Connect, Debezium and Canal encode them: decimals in base64, dates and times as counts since 1970, zoned
//! times in ISO 8601. Pure.
//!
//! Each column carries the [`ValueEncoding`] of the message that is being read. It is consulted only for a value that the
//! ordinary conversions do not take, so a `BIGINT` or `STRING` column gets the count or the base64 as it is written.

mod json;
mod schema;
pub(crate) mod units;
mod value;

pub(crate) use json::put_json;
pub(crate) use schema::{ConnectSchemas, unwrap};
pub(crate) use value::{put_bits, put_count, put_decimal, put_iso, put_tiny_boolean, unscaled};

use crate::builder::column::{ColumnBuilder, ColumnValues};
use crate::builder::digits;
use arrow::datatypes::TimeUnit;

/// How a column's values are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ValueEncoding {
    /// As Flink's `json` writes them.
    #[default]
    Plain,
    /// By Debezium, in a message without a schema: the column's type and the value decide.
    Inferred(SourceDatabase),
    /// A string. Times are in ISO 8601, and decimals are digits.
    Text,
    /// The unscaled value in big-endian two's complement.
    Decimal { scale: i32 },
    /// A struct of `scale` and such a `value`.
    VariableScaleDecimal,
    /// Days since 1970.
    Date,
    /// A count since midnight.
    Time(TimeUnit),
    /// A count since 1970.
    Timestamp(TimeUnit),
    /// A little-endian number.
    Bits,
    /// By a reader of MySQL's binlog other than Debezium: a boolean is 0 or 1.
    MySql,
    /// The same, and each character of a text stands for one byte, as Canal writes them.
    Latin1,
}

impl ValueEncoding {
    /// The encoding that a Connect schema's name stands for. `scale` is that parameter of the schema.
    pub(crate) fn named(name: &str, scale: Option<&str>) -> Option<Self> {
        let short = [
            "io.debezium.time.",
            "io.debezium.data.",
            "org.apache.kafka.connect.data.",
        ]
        .iter()
        .find_map(|package| name.strip_prefix(package))?;
        Some(match short {
            "Decimal" => Self::Decimal {
                scale: scale?.parse().ok()?,
            },
            "VariableScaleDecimal" => Self::VariableScaleDecimal,
            "Date" => Self::Date,
            "Time" => Self::Time(TimeUnit::Millisecond),
            "MicroTime" => Self::Time(TimeUnit::Microsecond),
            "NanoTime" => Self::Time(TimeUnit::Nanosecond),
            "Timestamp" => Self::Timestamp(TimeUnit::Millisecond),
            "MicroTimestamp" => Self::Timestamp(TimeUnit::Microsecond),
            "NanoTimestamp" => Self::Timestamp(TimeUnit::Nanosecond),
            "ZonedTime" | "ZonedTimestamp" | "IsoDate" | "IsoTime" | "IsoTimestamp" => Self::Text,
            "Bits" => Self::Bits,
            _ => return None,
        })
    }
}

/// The database that a message comes from. The unit of a time of day depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceDatabase {
    MySql,
    Postgres,
    Other,
}

impl SourceDatabase {
    /// From Debezium's `source.connector`.
    pub(crate) fn of_connector(name: &[u8]) -> Self {
        match name {
            b"mysql" | b"mariadb" => Self::MySql,
            b"postgresql" => Self::Postgres,
            _ => Self::Other,
        }
    }
}

/// The option `decimal.handling.mode`: what a text in a `DECIMAL` column is if the message has no schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecimalMode {
    Base64,
    Digits,
}

#[derive(Debug, Default)]
pub(crate) struct ColumnEncoding {
    /// Of the message that is being read.
    pub current: ValueEncoding,
    /// For messages without a schema.
    pub default: ValueEncoding,
    /// How the last decimal was written that could be read in one way only.
    last_decimal: Option<DecimalMode>,
    /// About the current row's value; [`crate::builder::batch::RowBatchBuilder::report_assumptions`] takes it.
    pub assumption: Option<Assumption>,
}

/// Sets the encoding of messages without a schema, at every depth.
pub(crate) fn set_default(
    columns: &mut [ColumnBuilder],
    encoding: ValueEncoding,
    decimals: Option<DecimalMode>,
) {
    for_each_column(columns, &mut |column| {
        column.encoding.default = match (&column.values, decimals) {
            (ColumnValues::Decimal(_, _, scale), Some(DecimalMode::Base64)) => ValueEncoding::Decimal {
                scale: scale.cast_signed(),
            },
            (ColumnValues::Decimal(..), Some(DecimalMode::Digits)) => ValueEncoding::Text,
            _ => encoding,
        };
        column.encoding.current = column.encoding.default;
    });
}

/// Forgets what the last message said.
pub(crate) fn reset(columns: &mut [ColumnBuilder]) {
    for_each_column(columns, &mut |column| {
        column.encoding.current = column.encoding.default;
    });
}

/// Visits the columns and those within them.
pub(crate) fn for_each_column(columns: &mut [ColumnBuilder], visit: &mut impl FnMut(&mut ColumnBuilder)) {
    for column in columns {
        visit(column);
        if let ColumnValues::Nested(nested) = &mut column.values {
            for_each_column(&mut nested.columns, visit);
        }
    }
}

/// A reading that the message does not prove. Each is reported as a warning or as a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Assumption {
    DeclaredScale,
    TimestampUnit(TimeUnit),
    TimeUnit(TimeUnit),
    Utc,
    Latin1,
    RoundedInteger,
}

impl Assumption {
    /// Whether the table's declaration does not state it either. That makes it a loss.
    pub(crate) fn is_guess(self) -> bool {
        matches!(self, Self::TimestampUnit(_) | Self::TimeUnit(_))
    }

    /// What happened, as a plural that a number can follow.
    pub(crate) fn what(self) -> &'static str {
        match self {
            Self::DeclaredScale => {
                "base64 decimals read with their column's scale, since the message has no schema"
            }
            Self::TimestampUnit(_) => "timestamps whose unit was inferred, since the message has no schema",
            Self::TimeUnit(_) => "times whose unit was inferred, since the message has no schema",
            Self::Utc => "timestamps with a time zone converted to UTC",
            Self::Latin1 => "binary values read as Canal's ISO-8859-1 that are also valid base64",
            Self::RoundedInteger => "Avro integers that were rounded to a floating-point number",
        }
    }

    /// What was assumed for `column`, and how to confirm it.
    pub(crate) fn explain(self, column: &str) -> String {
        let detail = match self {
            Self::DeclaredScale => {
                "the values are correct if the column has the scale of the database's column; \
                 'debezium-json.decimal.handling.mode' = 'precise' confirms that"
                    .to_owned()
            }
            Self::TimestampUnit(unit) => format!(
                "the message has no schema, and the number is no likely date in the unit of the declared precision; if it counts \
                 {}, declare the column TIMESTAMP({}); accepting this loss infers each value's unit from its size",
                units::name(unit),
                digits::precision(unit)
            ),
            Self::TimeUnit(unit) => format!(
                "the message has no schema, and the number is a time both in {0} and in microseconds; if the database's column \
                 has at most 3 fractional digits, accept this loss, which reads {0}; otherwise set Kafka Connect's \
                 value.converter.schemas.enable=true, or read the number as a BIGINT",
                units::name(unit)
            ),
            Self::Utc => "the value has a time zone: declare the column TIMESTAMP_LTZ(6)".to_owned(),
            Self::Latin1 => "if the writer encodes it in base64, declare the column STRING".to_owned(),
            Self::RoundedInteger => {
                "DOUBLE is exact only up to 2^53, and FLOAT up to 2^24; write such numbers into a field of the type long, and \
                 declare it BIGINT"
                    .to_owned()
            }
        };
        format!("column '{column}': {detail}")
    }
}
