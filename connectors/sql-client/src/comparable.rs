//! The columns that a scan's `WHERE` clause may test: the server compares their values as a reader of their text does. Pure.

use crate::stored::StoredColumn;
use crate::{SqlDialect, mysql, postgres};

/// How the server compares a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComparableType {
    Boolean,
    Integer,
    /// With any number of fractional digits.
    Decimal,
    Double,
    /// Equal bytes are equal, and other texts may be. The order is that of a collation.
    Text,
    Uuid,
    /// A date or a timestamp.
    DateTime,
    /// MySQL's `timestamp`, which has the years 1970 to 2038.
    UnixTime,
}

/// A column of a table or a view.
#[derive(Debug, Clone)]
pub struct ComparableColumn {
    pub dialect: SqlDialect,
    /// As SQL.
    pub name: String,
    pub data_type: ComparableType,
}

impl ComparableColumn {
    /// A text as an SQL constant, whatever the session's settings are.
    #[must_use]
    pub fn text_literal(&self, text: &str) -> String {
        match self.dialect {
            SqlDialect::Postgres => postgres::literal(text),
            SqlDialect::MySql => mysql::literal(text),
        }
    }
}

impl ComparableType {
    /// By a name of `pg_typeof`.
    pub(crate) fn of_postgres(column: &StoredColumn) -> Option<Self> {
        Some(match column.type_name.as_str() {
            "boolean" => Self::Boolean,
            "smallint" | "integer" | "bigint" => Self::Integer,
            "numeric" => Self::Decimal,
            "double precision" => Self::Double,
            "text" | "character varying" | "character" | "citext" => Self::Text,
            "uuid" => Self::Uuid,
            "date" | "timestamp without time zone" | "timestamp with time zone" => Self::DateTime,
            _ => return None,
        })
    }

    /// By a name of `SHOW COLUMNS`.
    pub(crate) fn of_mysql(column: &StoredColumn, may_be_view: bool, is_in_utc: bool) -> Option<Self> {
        // Other character sets have several codes for one character of Unicode.
        let has_one_code = |collation: &String| {
            ["utf8", "latin1", "ascii"]
                .iter()
                .any(|set| collation.starts_with(set))
        };
        Some(match column.type_name.split(['(', ' ']).next()? {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => Self::Integer,
            // A view compares a quotient with more digits than it returns.
            "decimal" if !may_be_view => Self::Decimal,
            // `double(m, d)` is compared with a tolerance.
            "double" if !column.type_name.contains('(') => Self::Double,
            _ if column.data_type.is_text() && column.loose_collation.as_ref().is_none_or(has_one_code) => {
                Self::Text
            }
            "uuid" => Self::Uuid,
            "date" | "datetime" => Self::DateTime,
            // In other zones an hour repeats when summer time ends.
            "timestamp" if is_in_utc => Self::UnixTime,
            _ => return None,
        })
    }
}
