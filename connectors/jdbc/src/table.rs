//! A table of a database, and the statements that change it and look into it. Pure.

use crate::{Database, Dialect};
use std::fmt::Write;

/// What a column's text means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Written as `0` or `1`.
    Boolean,
    /// Up to 64 bits.
    Integer,
    /// Floating point of 32 bits.
    Float,
    /// Floating point of 64 bits.
    Double,
    /// With this scale.
    Decimal(i8),
    /// Whatever the database's column reads: text, a time, a UUID, JSON, an array.
    Text,
    /// `\x` and hexadecimal digits for PostgreSQL, the bytes themselves for MySQL.
    Bytes,
    /// A date and a time in UTC.
    Instant,
}

/// A column as a script declares it.
#[derive(Debug, Clone)]
pub struct Column {
    /// Its name in the script.
    pub name: String,
    /// What its values are.
    pub kind: Kind,
}

/// A table as a script declares it.
#[derive(Clone)]
pub struct Table {
    /// Where it is.
    pub database: Database,
    /// `table` or `schema.table`, as the user wrote it.
    pub name: String,
    /// Its columns, or some of them.
    pub columns: Vec<Column>,
    /// The places of the primary key's columns; empty without one.
    pub key: Vec<usize>,
}

/// A value for a placeholder; `None` is NULL.
pub(crate) type Parameter<'a> = (&'a Column, Option<&'a [u8]>);

impl Table {
    pub(crate) fn sql_name(&self) -> String {
        self.database.dialect.qualified(&self.name)
    }

    fn column(&self, place: usize) -> String {
        self.database.dialect.name(&self.columns[place].name)
    }

    pub(crate) fn column_list(&self, places: &[usize]) -> String {
        places
            .iter()
            .map(|place| self.column(*place))
            .collect::<Vec<_>>()
            .join(", ")
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.columns.len()).collect()
    }

    /// `(?, ?)` of the row with this number.
    fn placeholder(&self, sql: &mut String, places: &[usize], row: usize) {
        for (at, place) in places.iter().enumerate() {
            sql.push_str(if at == 0 { "(" } else { ", " });
            let _ = match (self.database.dialect, self.columns[*place].kind) {
                (Dialect::Postgres, _) => write!(sql, "${}", row * places.len() + at + 1),
                // MySQL compares a decimal with text in floating point, where two keys can be one.
                (Dialect::MySql, Kind::Decimal(scale @ ..=30)) => {
                    write!(sql, "CAST(? AS DECIMAL(38, {scale}))")
                }
                (Dialect::MySql, _) => write!(sql, "?"),
            };
        }
        sql.push(')');
    }

    /// `(?, ?), (?, ?)`.
    fn placeholders(&self, places: &[usize], rows: usize) -> String {
        let mut sql = String::new();
        for row in 0..rows {
            sql.push_str(if row == 0 { "" } else { ", " });
            self.placeholder(&mut sql, places, row);
        }
        sql
    }

    /// What stands behind `FROM`. Flink passes the name on to PostgreSQL as it stands, so its users put a query there.
    pub(crate) fn relation(&self) -> String {
        match self.database.dialect == Dialect::Postgres && self.name.starts_with('(') {
            true => self.name.clone(),
            false => self.sql_name(),
        }
    }

    /// Reads the rows of so many keys. A last column has the numbers of the keys that a row belongs to, as `0,5`. MySQL
    /// takes all keys twice.
    pub(crate) fn lookup(&self, key: &[usize], places: &[usize], keys: usize) -> String {
        let (mut sql, key_columns) = ("SELECT ".to_owned(), self.column_list(key));
        for column in places.iter().map(|place| self.column(*place)) {
            let _ = match self.database.dialect {
                // The client takes the answer to a statement with parameters in binary, and this is the text of a scan.
                Dialect::Postgres => {
                    write!(sql, "CASE WHEN {column} IS NOT NULL THEN concat({column}) END, ")
                }
                Dialect::MySql => write!(sql, "{column}, "),
            };
        }
        sql.push_str("CONCAT_WS(','");
        for number in 0..keys {
            let _ = write!(sql, ", CASE WHEN ({key_columns}) = ");
            self.placeholder(&mut sql, key, number);
            let _ = write!(sql, " THEN '{number}' END");
        }
        let (relation, keys) = (self.relation(), self.placeholders(key, keys));
        format!("{sql}) FROM {relation}\nWHERE ({key_columns}) IN ({keys})")
    }

    pub(crate) fn insert(&self, places: &[usize], rows: usize) -> String {
        let values = self.placeholders(places, rows);
        format!(
            "INSERT INTO {} ({}) VALUES {values}",
            self.sql_name(),
            self.column_list(places)
        )
    }

    /// Inserts whole rows; with a key they replace the rows that are there.
    pub(crate) fn put(&self, rows: usize) -> String {
        let mut places = self.all();
        let insert = self.insert(&places, rows);
        if self.key.is_empty() {
            return insert;
        }
        let assignments = |places: &[usize], assign: fn(String) -> String| {
            places
                .iter()
                .map(|place| assign(self.column(*place)))
                .collect::<Vec<_>>()
                .join(", ")
        };
        if self.database.dialect == Dialect::MySql {
            let updates = assignments(&places, |name| format!("{name} = VALUES({name})"));
            return format!("{insert} ON DUPLICATE KEY UPDATE {updates}");
        }
        places.retain(|place| !self.key.contains(place));
        let updates = assignments(&places, |name| format!("{name} = EXCLUDED.{name}"));
        let action = if places.is_empty() {
            "NOTHING"
        } else {
            "UPDATE SET "
        };
        format!(
            "{insert} ON CONFLICT ({}) DO {action}{updates}",
            self.column_list(&self.key)
        )
    }

    pub(crate) fn delete(&self, rows: usize) -> String {
        let keys = self.placeholders(&self.key, rows);
        format!(
            "DELETE FROM {} WHERE ({}) IN ({keys})",
            self.sql_name(),
            self.column_list(&self.key)
        )
    }
}
