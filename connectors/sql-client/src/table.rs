//! A table as a script declares it. Pure.

use crate::{DatabaseUrl, SqlDialect};

/// What a column's text means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclaredType {
    /// Written as `0` or `1`.
    Boolean,
    /// A signed integer.
    Integer {
        /// 8 to 64.
        bits: u8,
    },
    /// Floating point of 32 bits.
    Float,
    /// Floating point of 64 bits.
    Double,
    /// An exact number.
    Decimal {
        /// All digits.
        precision: u8,
        /// The digits after the point.
        scale: u8,
    },
    /// Whatever the database's column reads: text, a UUID, JSON.
    Text,
    /// `\x` and hexadecimal digits for PostgreSQL, the bytes themselves for MySQL.
    Bytes,
    DateOrTime,
    Timestamp {
        /// Fractional digits.
        digits: u8,
        /// It is in UTC.
        is_instant: bool,
    },
    /// An array of PostgreSQL.
    Array,
}

impl DeclaredType {
    pub(crate) fn is_number(self) -> bool {
        matches!(
            self,
            Self::Integer { .. } | Self::Float | Self::Double | Self::Decimal { .. }
        )
    }
}

/// A column as a script declares it.
#[derive(Debug, Clone)]
pub struct ColumnDefinition {
    pub name: String,
    pub kind: DeclaredType,
}

/// A table as a script declares it.
#[derive(Clone)]
pub struct TableDefinition {
    pub database: DatabaseUrl,
    /// `table` or `schema.table`, as the user wrote it.
    pub name: String,
    /// Its columns, or some of them.
    pub columns: Vec<ColumnDefinition>,
    /// The indexes of the primary key's columns; empty without one.
    pub key: Vec<usize>,
}

/// A value for a placeholder; `None` is NULL.
pub(crate) type Parameter<'a> = (&'a ColumnDefinition, Option<&'a [u8]>);

impl TableDefinition {
    pub(crate) fn sql_name(&self) -> String {
        self.database.dialect.qualified(&self.name)
    }

    pub(crate) fn column(&self, index: usize) -> String {
        self.database.dialect.name(&self.columns[index].name)
    }

    pub(crate) fn column_list(&self, columns: &[usize]) -> String {
        let names: Vec<_> = columns.iter().map(|index| self.column(*index)).collect();
        names.join(", ")
    }

    /// The declared column that the database knows by this name.
    pub(crate) fn index_of(&self, stored_name: &str) -> Option<usize> {
        let dialect = self.database.dialect;
        let wanted = dialect.quote(stored_name);
        (0..self.columns.len()).find(|index| match dialect {
            SqlDialect::Postgres => self.column(*index) == wanted,
            SqlDialect::MySql => self.column(*index).to_lowercase() == wanted.to_lowercase(),
        })
    }

    /// Whether a column is an instant, for which a session of MySQL is in UTC.
    pub(crate) fn has_instants(&self) -> bool {
        let mut kinds = self.columns.iter().map(|column| column.kind);
        kinds.any(|kind| matches!(kind, DeclaredType::Timestamp { is_instant: true, .. }))
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.columns.len()).collect()
    }

    /// Flink passes the name on to PostgreSQL as it is, so its users put a query there.
    pub(crate) fn is_query(&self) -> bool {
        self.database.dialect == SqlDialect::Postgres && self.name.starts_with('(')
    }

    /// What follows `FROM`.
    pub(crate) fn relation(&self) -> String {
        match self.is_query() {
            true => self.name.clone(),
            false => self.sql_name(),
        }
    }
}
