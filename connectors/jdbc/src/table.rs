//! What source and sink share: the options, the database's table, and how errors name it. Pure.

use crate::OPTION_TABLES;
use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::option_table::keys_of;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::warnings::Warnings;
use holdfast_sql_client::{
    ColumnDefinition, DatabaseUrl, DeclaredType, Error, JdbcErrorKind, SqlDialect, TableDefinition,
    TableLoss, WriterFence,
};
use std::time::Duration;

/// One table can be read, written and looked up, so each side accepts all options.
pub(super) fn options(spec: &TableSpec) -> Result<Options<'_>, ConnectorError> {
    Options::new(spec, &keys_of(OPTION_TABLES))
}

/// The fence of a writer, whose `name` is unique in its job and the same in all attempts.
pub(super) fn fence(job: JobId, attempt: AttemptId, name: &str) -> WriterFence {
    WriterFence {
        job: xxhash_rust::xxh3::xxh3_64(&job.to_bytes()) as u32,
        id: xxhash_rust::xxh3::xxh3_64(format!("{job} {name}").as_bytes()),
        attempt: attempt.0,
    }
}

/// Lets the client go past a loss of the script's table `name`, if a user has accepted it.
pub(super) fn accept(warnings: &Warnings, name: &str, loss: TableLoss) -> Result<(), Error> {
    let loss = Loss::new(loss.kind, &format!("{name} {}", loss.occurrence), loss.message);
    let accepted = warnings.block_unless_accepted(&loss);
    accepted.map_err(|error| Error::loss(&error.to_string()))
}

pub(super) const TASK_ENDED: &str = "the database task ended unexpectedly";

pub(super) struct JdbcTable {
    /// As the script names it.
    pub name: String,
    pub schema: SchemaRef,
    pub remote: TableDefinition,
}

impl JdbcTable {
    pub(super) fn new(spec: &TableSpec, options: &Options<'_>) -> Result<Self, ConnectorError> {
        let url = options.required("url", "like jdbc:postgresql://localhost:5432/shop")?;
        // Not `Options::wrong`, which quotes the value: a URL may hold a password.
        let mut database = DatabaseUrl::parse(url, options.text("username"), options.text("password"))
            .map_err(|reason| {
                ConnectorError::definition(format!("table '{}': option 'url' {reason}", spec.name))
                    .caused_by(reason)
            })?;
        if let Some(reload) = spec.reload.clone() {
            database.reload_login_with(move || {
                let table = reload.current()?;
                let text = |key: &str| table.options.get(key).map(String::as_str);
                DatabaseUrl::parse(text("url")?, text("username"), text("password")).ok()
            });
        }
        let key = "connection.max-retry-timeout";
        database.reconnect_timeout = options.value(key)?.unwrap_or(database.reconnect_timeout);
        if database.reconnect_timeout < Duration::from_secs(1) {
            return Err(options.invalid(key, "must be at least 1 s"));
        }
        let mut columns = Vec::new();
        for (index, field) in spec.schema.fields().iter().enumerate() {
            let name = field.name().clone();
            if spec.metadata.contains_key(&index) {
                return Err(options.invalid_column(&name, "is METADATA, and connector 'jdbc' has none"));
            }
            let Some(kind) = kind(field.data_type(), database.dialect) else {
                let reason = "has a type that connector 'jdbc' does not support: ROW and MAP are not supported, and ARRAY only \
                     with PostgreSQL";
                return Err(options.invalid_column(&name, reason));
            };
            columns.push(ColumnDefinition { name, kind });
        }
        Ok(Self {
            name: spec.name.clone(),
            schema: spec.schema.clone(),
            remote: TableDefinition {
                database,
                name: options
                    .required("table-name", "the table in the database")?
                    .to_owned(),
                columns,
                key: spec.primary_key.clone(),
            },
        })
    }

    pub(super) fn failed(&self, error: &Error) -> ConnectorError {
        let kind = match error.kind {
            JdbcErrorKind::Loss => ConnectorErrorKind::Loss,
            kind if kind.is_permanent() => ConnectorErrorKind::Data,
            _ => ConnectorErrorKind::Io,
        };
        ConnectorError::new(kind, format!("{self}: {error}")).caused_by(error.clone())
    }

    /// For a task that is gone without saying why.
    pub(super) fn ended(&self) -> ConnectorError {
        ConnectorError::io(format!("{self}: {TASK_ENDED}"))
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

/// The type as which a column is read and written; `None` if the database has no such type.
pub fn kind(data_type: &DataType, dialect: SqlDialect) -> Option<DeclaredType> {
    Some(match data_type {
        DataType::Boolean => DeclaredType::Boolean,
        DataType::Int8 => DeclaredType::Integer { bits: 8 },
        DataType::Int16 => DeclaredType::Integer { bits: 16 },
        DataType::Int32 => DeclaredType::Integer { bits: 32 },
        DataType::Int64 => DeclaredType::Integer { bits: 64 },
        DataType::Float32 => DeclaredType::Float,
        DataType::Float64 => DeclaredType::Double,
        DataType::Decimal128(precision, scale) => DeclaredType::Decimal {
            precision: *precision,
            scale: scale.unsigned_abs(),
        },
        DataType::Utf8 => DeclaredType::Text,
        DataType::Binary => DeclaredType::Bytes,
        DataType::Date32 | DataType::Time32(TimeUnit::Millisecond) => DeclaredType::DateOrTime,
        DataType::Timestamp(unit, zone) => DeclaredType::Timestamp {
            digits: match unit {
                TimeUnit::Second => 0,
                TimeUnit::Millisecond => 3,
                TimeUnit::Microsecond => 6,
                TimeUnit::Nanosecond => 9,
            },
            is_instant: zone.is_some(),
        },
        DataType::List(element) if dialect == SqlDialect::Postgres => {
            kind(element.data_type(), dialect).map(|_| DeclaredType::Array)?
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
    number.map_err(|_| options.invalid(key, "is not an integer"))
}
