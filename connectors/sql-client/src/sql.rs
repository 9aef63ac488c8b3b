//! The statements that change a table and look rows up in it. Pure.

use crate::stored::{StoredColumn, StoredType};
use crate::write::target::SelfReference;
use crate::{DeclaredType, SqlDialect, TableDefinition};
use std::fmt::Write;

/// Fails the statement when it is evaluated: SQLSTATE 21000 in both databases. Neither has a function that raises an error.
const FAIL: &str = "(SELECT true UNION ALL SELECT true)";
/// The text that a scan reads as a number.
const NUMBER_PATTERN: &str = "^[-+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][-+]?[0-9]{1,3})?$";

/// Builds the statements of one table.
#[derive(Clone, Copy)]
pub(crate) struct Sql<'a> {
    pub table: &'a TableDefinition,
    /// One for each of the table's columns.
    pub stored: &'a [StoredColumn],
}

/// The SQL before and after a placeholder or a column.
#[derive(Default)]
struct Wrapper {
    before: String,
    after: String,
}

impl Wrapper {
    fn within(self, before: &str, after: &str) -> Self {
        Self {
            before: format!("{before}{}", self.before),
            after: format!("{}{after}", self.after),
        }
    }

    fn cast(self, type_name: &str) -> Self {
        self.within("CAST(", &format!(" AS {type_name})"))
    }

    fn around(&self, expression: &str) -> String {
        format!("{}{expression}{}", self.before, self.after)
    }
}

fn list(columns: &[usize], each: impl Fn(usize) -> String, separator: &str) -> String {
    let parts: Vec<_> = columns.iter().map(|index| each(*index)).collect();
    parts.join(separator)
}

impl Sql<'_> {
    fn dialect(self) -> SqlDialect {
        self.table.database.dialect
    }

    /// `(?, ?), (?, ?)`, after so many parameters.
    fn tuples(
        self,
        columns: &[usize],
        wrap: impl Fn(usize) -> Wrapper,
        rows: usize,
        skipped: usize,
    ) -> String {
        let wrappers: Vec<_> = columns.iter().map(|index| wrap(*index)).collect();
        let mut sql = String::new();
        for row in 0..rows {
            sql.push_str(if row == 0 { "(" } else { ", (" });
            for (at, wrapper) in wrappers.iter().enumerate() {
                sql.push_str(if at == 0 { "" } else { ", " });
                sql.push_str(&wrapper.before);
                let _ = match self.dialect() {
                    SqlDialect::Postgres => write!(sql, "${}", skipped + row * wrappers.len() + at + 1),
                    SqlDialect::MySql => write!(sql, "?"),
                };
                sql.push_str(&wrapper.after);
            }
            sql.push(')');
        }
        sql
    }

    /// A parameter as a value of its declared type.
    fn declared(self, index: usize) -> Wrapper {
        match (self.dialect(), self.table.columns[index].kind) {
            // MySQL compares a decimal with text in floating point, where two keys can be one.
            (
                SqlDialect::MySql,
                DeclaredType::Decimal {
                    scale: scale @ ..=30, ..
                },
            ) => Wrapper::default().cast(&format!("DECIMAL(38, {scale})")),
            _ => Wrapper::default(),
        }
    }

    /// A parameter as its column stores it. A key that was rounded when it was written is found by the same rounding.
    fn as_stored(self, index: usize) -> Wrapper {
        use StoredType::{Date, Decimal, Double, Float, Integer, Text, Time, Timestamp};
        let kind = self.table.columns[index].kind;
        let stored = &self.stored[index];
        let has_fraction = matches!(
            kind,
            DeclaredType::Decimal { scale: 1.., .. } | DeclaredType::Float | DeclaredType::Double
        );
        let is_typed = kind.is_number() || kind == DeclaredType::Boolean;
        let value = self.declared(index);
        match (self.dialect(), stored.data_type) {
            (SqlDialect::Postgres, Decimal { .. } | Float | Double | Time(_) | Timestamp(_)) => {
                value.cast(&stored.type_name)
            }
            (SqlDialect::Postgres, Integer { .. }) if has_fraction => value.cast("bigint"),
            (SqlDialect::Postgres, Text { .. }) if is_typed => value.cast("text"),
            (SqlDialect::MySql, Integer { .. }) if has_fraction => value.cast("DECIMAL(38, 0)"),
            // Unlike a cast, this takes the column's collation.
            (SqlDialect::MySql, Text { .. }) if is_typed => value.within("CONCAT(", ")"),
            (SqlDialect::MySql, Decimal { precision, scale }) => {
                value.cast(&format!("DECIMAL({precision}, {scale})"))
            }
            (SqlDialect::MySql, Float) => value.cast("FLOAT"),
            (SqlDialect::MySql, Date) => value.cast("DATE"),
            (SqlDialect::MySql, Time(digits)) => value.cast(&format!("TIME({digits})")),
            (SqlDialect::MySql, Timestamp(digits)) => value.cast(&format!("DATETIME({digits})")),
            _ => value,
        }
    }

    /// Whether the database takes different strings in this column for equal.
    pub(crate) fn is_loose(self, index: usize) -> bool {
        self.table.columns[index].kind == DeclaredType::Text && self.stored[index].loose_collation.is_some()
    }

    /// Makes a column's strings compare byte by byte.
    fn bytewise(self, index: usize, value: Wrapper) -> Wrapper {
        if !self.is_loose(index) {
            return value;
        }
        let text = match self.dialect() {
            SqlDialect::Postgres => value.cast("text"),
            SqlDialect::MySql => value.within("CONVERT(", " USING utf8mb4)"),
        };
        let text = match self.stored[index].data_type {
            StoredType::Text { is_padded: true, .. } => text.within("RTRIM(", ")"),
            _ => text,
        };
        match self.dialect() {
            SqlDialect::Postgres => text.within("", " COLLATE \"C\""),
            SqlDialect::MySql => text.cast("BINARY"),
        }
    }

    /// How often [`Self::has_key`] takes its keys as parameters.
    pub(crate) fn key_repeats(self) -> usize {
        1 + usize::from(self.table.key.iter().any(|index| self.is_loose(*index)))
    }

    /// The condition that a row has exactly one of so many keys.
    fn has_key(self, keys: usize) -> String {
        let key = &self.table.key;
        let values = self.tuples(key, |index| self.as_stored(index), keys, 0);
        let by_index = format!("({}) IN ({values})", self.table.column_list(key));
        if self.key_repeats() == 1 {
            return by_index;
        }
        let column = |index| {
            self.bytewise(index, Wrapper::default())
                .around(&self.table.column(index))
        };
        let value = |index| self.bytewise(index, self.as_stored(index));
        let values = self.tuples(key, value, keys, keys * key.len());
        format!("{by_index} AND ({}) IN ({values})", list(key, column, ", "))
    }

    fn insert_into(self, columns: &[usize]) -> String {
        format!(
            "INSERT INTO {}{} ({})",
            self.table.sql_name(),
            if self.dialect() == SqlDialect::Postgres && self.key_repeats() > 1 {
                " AS present"
            } else {
                ""
            },
            self.table.column_list(columns)
        )
    }

    pub(crate) fn insert(self, columns: &[usize], rows: usize) -> String {
        let values = self.tuples(columns, |index| self.declared(index), rows, 0);
        format!("{} VALUES {values}", self.insert_into(columns))
    }

    /// Inserts whole rows. With a key they replace the rows of their keys, and the statement fails instead of replacing
    /// the row of another key.
    pub(crate) fn put(self, rows: usize) -> String {
        self.upserting(self.insert(&self.table.all(), rows))
    }

    /// PostgreSQL only: as [`Self::put`], with one array for each column. In `FROM`, `unnest` would first store all rows.
    pub(crate) fn put_arrays(self) -> String {
        let all = self.table.all();
        let values = list(&all, |index| format!("pg_catalog.unnest(${})", index + 1), ", ");
        self.upserting(format!("{} SELECT {values}", self.insert_into(&all)))
    }

    /// PostgreSQL only: appends whole rows.
    pub(crate) fn copy(self) -> String {
        let columns = self.table.column_list(&self.table.all());
        format!("COPY {} ({columns}) FROM STDIN", self.table.sql_name())
    }

    fn upserting(self, insert: String) -> String {
        let mut values = self.table.all();
        values.retain(|index| !self.table.key.contains(index));
        match (self.table.key.first(), self.dialect()) {
            (None, _) => insert,
            (Some(first), SqlDialect::MySql) => {
                format!("{insert} {}", self.on_duplicate_key(*first, &values))
            }
            (Some(first), SqlDialect::Postgres) => format!("{insert} {}", self.on_conflict(*first, &values)),
        }
    }

    /// MySQL updates whichever row any unique index finds, so the first assignment checks that row's key.
    fn on_duplicate_key(self, first_key: usize, values: &[usize]) -> String {
        let is_same = |index| {
            let name = self.table.column(index);
            match self.table.columns[index].kind {
                DeclaredType::Text => format!("CAST({name} AS BINARY) <=> CAST(VALUES({name}) AS BINARY)"),
                _ => format!("{name} <=> VALUES({name})"),
            }
        };
        let same_key = list(&self.table.key, is_same, " AND ");
        let assignment = |index| format!(", {0} = VALUES({0})", self.table.column(index));
        // The subquery is in the condition: in a branch it would change the type of the key's value.
        format!(
            "ON DUPLICATE KEY UPDATE {name} = IF(IF({same_key}, true, {FAIL}), {name}, {name}){}",
            list(values, assignment, ""),
            name = self.table.column(first_key)
        )
    }

    fn on_conflict(self, first_key: usize, values: &[usize]) -> String {
        let conflict = format!("ON CONFLICT ({})", self.table.column_list(&self.table.key));
        let assignment = |index| format!("{0} = EXCLUDED.{0}", self.table.column(index));
        let mut loose = self.table.key.clone();
        loose.retain(|index| self.is_loose(*index));
        let is_same = |index| {
            let name = self.table.column(index);
            format!("present.{name}::text COLLATE \"C\" = EXCLUDED.{name}::text COLLATE \"C\"")
        };
        let guard = |updates: bool| {
            let same_key = list(&loose, is_same, " AND ");
            format!("WHERE CASE WHEN {same_key} THEN {updates} ELSE {FAIL} END")
        };
        let assignments = list(values, assignment, ", ");
        match (values.is_empty(), loose.is_empty()) {
            (true, true) => format!("{conflict} DO NOTHING"),
            (false, true) => format!("{conflict} DO UPDATE SET {assignments}"),
            (true, false) => format!(
                "{conflict} DO UPDATE SET {} {}",
                assignment(first_key),
                guard(false)
            ),
            (false, false) => format!("{conflict} DO UPDATE SET {assignments} {}", guard(true)),
        }
    }

    pub(crate) fn delete(self, keys: usize) -> String {
        format!(
            "DELETE FROM {} WHERE {}",
            self.table.sql_name(),
            self.has_key(keys)
        )
    }

    /// Gives a row if one of so many keys has one.
    pub(crate) fn exists(self, keys: usize) -> String {
        let name = self.table.sql_name();
        format!("SELECT 1 FROM {name} WHERE {} LIMIT 1", self.has_key(keys))
    }

    /// Gives a row if another row refers to that of one key.
    pub(crate) fn child_exists(self, reference: &SelfReference) -> String {
        let SelfReference {
            referring,
            referenced,
        } = reference;
        let name = self.table.sql_name();
        format!(
            "SELECT CONCAT(1) FROM {name} WHERE ({referring}) IN (SELECT {referenced} FROM {name} WHERE {}) \
             AND ({referring}) <> ({referenced}) LIMIT 1",
            self.has_key(1)
        )
    }

    /// MySQL only: takes a whole row, then its key.
    pub(crate) fn update(self) -> String {
        let assignment = |index| {
            format!(
                "{} = {}",
                self.table.column(index),
                self.declared(index).around("?")
            )
        };
        let assignments = list(&self.table.all(), assignment, ", ");
        let name = self.table.sql_name();
        format!("UPDATE {name} SET {assignments} WHERE {}", self.has_key(1))
    }

    /// Reads the `selected` columns of the rows that the database finds for so many values of the columns `key`. It finds
    /// more rows than have exactly those values.
    pub(crate) fn lookup(self, key: &[usize], selected: &[usize], keys: usize) -> String {
        let output = |index| {
            let name = self.table.column(index);
            match self.dialect() {
                // The client takes the answer to a statement with parameters in binary, and this is the text of a scan.
                SqlDialect::Postgres => format!("CASE WHEN {name} IS NOT NULL THEN concat({name}) END"),
                SqlDialect::MySql => name,
            }
        };
        // Many texts are read as one number, so the column is converted and not the key.
        let is_number_in_text = |index: usize| {
            self.table.columns[index].kind.is_number() && self.stored[index].data_type.is_text()
        };
        let searched = |index: usize| {
            let name = self.table.column(index);
            match (self.table.columns[index].kind, self.stored[index].data_type) {
                (DeclaredType::Boolean, StoredType::Integer { .. }) => format!("({name} <> 0)"),
                _ if self.dialect() == SqlDialect::Postgres && is_number_in_text(index) => {
                    format!(
                        "CASE WHEN {name}::text COLLATE \"C\" ~ '{NUMBER_PATTERN}' THEN {name}::text::numeric END"
                    )
                }
                _ => name,
            }
        };
        let value = |index| match is_number_in_text(index) {
            true => self.declared(index),
            false => self.as_stored(index),
        };
        format!(
            "SELECT {} FROM {}\nWHERE ({}) IN ({})",
            list(selected, output, ", "),
            self.table.relation(),
            list(key, searched, ", "),
            self.tuples(key, value, keys, 0)
        )
    }
}
