//! What source and sink share: the options, the database's table, and how errors name it. Pure.

use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_jdbc::{Column, Database, Dialect, Kind, Table};
use std::time::Duration;

/// One table can be read, written and looked up, so each side takes all options.
pub(super) const KEYS: &[&str] = &[
    "url",
    "table-name",
    "username",
    "password",
    "driver",
    "connection.max-retry-timeout",
    "scan.partition.column",
    "scan.partition.num",
    "scan.partition.lower-bound",
    "scan.partition.upper-bound",
    "scan.fetch-size",
    "scan.auto-commit",
    "filter.handling.policy",
    "sink.buffer-flush.max-rows",
    "sink.buffer-flush.interval",
    "sink.max-retries",
    "sink.parallelism",
    "lookup.cache",
    "lookup.cache.max-rows",
    "lookup.cache.ttl",
    "lookup.cache.caching-missing-key",
    "lookup.max-retries",
    "lookup.partial-cache.max-rows",
    "lookup.partial-cache.expire-after-write",
    "lookup.partial-cache.expire-after-access",
    "lookup.partial-cache.cache-missing-key",
];

pub(super) struct JdbcTable {
    /// Its name in the script.
    name: String,
    pub schema: SchemaRef,
    pub remote: Table,
}

impl JdbcTable {
    pub(super) fn new(spec: &TableSpec, options: &Options<'_>) -> Result<Self, ConnectorError> {
        let url = options.required("url", "like jdbc:postgresql://localhost:5432/shop")?;
        // Not `Options::wrong`, which quotes the value: a URL may hold a password.
        let mut database =
            Database::parse(url, options.text("username"), options.text("password")).map_err(|reason| {
                ConnectorError::Definition(format!("table '{}': option 'url' {reason}", spec.name))
            })?;
        let key = "connection.max-retry-timeout";
        database.reconnect_timeout = options.value(key)?.unwrap_or(database.reconnect_timeout);
        if database.reconnect_timeout < Duration::from_secs(1) {
            return Err(options.invalid(key, "must be at least 1 s"));
        }
        let mut columns = Vec::new();
        for (place, field) in spec.schema.fields().iter().enumerate() {
            let name = field.name().clone();
            if spec.metadata.contains_key(&place) {
                return Err(options.invalid_column(&name, "is METADATA, and connector 'jdbc' has none"));
            }
            let Some(kind) = kind(field.data_type(), database.dialect) else {
                let reason = "has a type that connector 'jdbc' does not take: it has no ROW or MAP, and ARRAY only with PostgreSQL";
                return Err(options.invalid_column(&name, reason));
            };
            columns.push(Column { name, kind });
        }
        Ok(Self {
            name: spec.name.clone(),
            schema: spec.schema.clone(),
            remote: Table {
                database,
                name: options
                    .required("table-name", "the table in the database")?
                    .to_owned(),
                columns,
                key: spec.primary_key.clone(),
            },
        })
    }

    pub(super) fn failed(&self, error: &holdfast_jdbc::Error) -> ConnectorError {
        let text = format!("{self}: {error}");
        match error.cause.is_permanent() {
            true => ConnectorError::Data(text),
            false => ConnectorError::Io(text),
        }
    }

    /// For a task that is gone without saying why.
    pub(super) fn ended(&self) -> ConnectorError {
        ConnectorError::Io(format!("{self}: the task that talks to the database has ended"))
    }
}

impl std::fmt::Display for JdbcTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "table '{}' ({} at {})",
            self.name, self.remote.name, self.remote.database
        )
    }
}

fn kind(data_type: &DataType, dialect: Dialect) -> Option<Kind> {
    Some(match data_type {
        DataType::Boolean => Kind::Boolean,
        DataType::Int8 => Kind::Integer { bits: 8 },
        DataType::Int16 => Kind::Integer { bits: 16 },
        DataType::Int32 => Kind::Integer { bits: 32 },
        DataType::Int64 => Kind::Integer { bits: 64 },
        DataType::Float32 => Kind::Float,
        DataType::Float64 => Kind::Double,
        DataType::Decimal128(precision, scale) => Kind::Decimal {
            precision: *precision,
            scale: scale.unsigned_abs(),
        },
        DataType::Utf8 => Kind::Text,
        DataType::Binary => Kind::Bytes,
        DataType::Date32 | DataType::Time32(TimeUnit::Millisecond) => Kind::DateOrTime,
        DataType::Timestamp(unit, zone) => Kind::Timestamp {
            digits: match unit {
                TimeUnit::Second => 0,
                TimeUnit::Millisecond => 3,
                TimeUnit::Microsecond => 6,
                TimeUnit::Nanosecond => 9,
            },
            is_instant: zone.is_some(),
        },
        DataType::List(element) if dialect == Dialect::Postgres => {
            kind(element.data_type(), dialect).map(|_| Kind::Array)?
        }
        _ => return None,
    })
}

/// A number of rows, if it is positive. Flink turns such a limit off by zero or less.
pub(super) fn rows(options: &Options<'_>, key: &str, default: i64) -> Result<Option<usize>, ConnectorError> {
    let number = integer(options, key)?.unwrap_or(default);
    Ok(usize::try_from(number).ok().filter(|rows| *rows > 0))
}

pub(super) fn integer(options: &Options<'_>, key: &str) -> Result<Option<i64>, ConnectorError> {
    let number = options.text(key).map(|text| text.trim().parse()).transpose();
    number.map_err(|_| options.invalid(key, "is no whole number"))
}
