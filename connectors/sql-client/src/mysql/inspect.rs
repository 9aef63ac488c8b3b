//! Reads a table's definition from MySQL or MariaDB.

use super::MySql;
use crate::stored::StoredColumn;
use crate::write::target::{SelfReference, TargetTable, UniqueIndex};
use crate::{Error, SqlDialect, TableDefinition};
use mysql_async::Row;
use mysql_async::prelude::Queryable;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct MySqlIndex {
    is_unique: bool,
    /// It holds only the first characters of a column.
    is_prefix: bool,
    pub columns: Vec<String>,
}

/// A text column of `SHOW`; NULL is empty.
fn field(row: &Row, name: &str) -> String {
    row.get_opt(name).and_then(Result::ok).unwrap_or_default()
}

fn hex(bytes: &[u8]) -> String {
    let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("x'{}'", digits.concat())
}

/// Safe with and without `NO_BACKSLASH_ESCAPES`.
pub(crate) fn literal(text: &str) -> String {
    format!("_utf8mb4 {}", hex(text.as_bytes()))
}

/// A value of a column as SQL, if comparisons with it agree with the column's order. An enum is ordered by its numbers and
/// compared by its labels, the text of a float is rounded, and that of a `timestamp` repeats when summer time ends.
pub(crate) fn key_literal(type_name: &str, value: &[u8]) -> Option<String> {
    let text = str::from_utf8(value).ok();
    match type_name.split(['(', ' ']).next()? {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" => {
            let is_number = |text: &&str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.'));
            text.filter(is_number).map(str::to_owned)
        }
        "char" | "varchar" | "date" | "datetime" | "time" | "uuid" => text.map(literal),
        "binary" | "varbinary" => Some(hex(value)),
        _ => None,
    }
}

/// The foreign key in a line of `SHOW CREATE TABLE`, if a delete changes other rows of the table `name` through it.
fn self_reference(line: &str, name: &str) -> Option<SelfReference> {
    let (_, rest) = line.split_once(" FOREIGN KEY (")?;
    let (referring, rest) = rest.split_once(&format!(") REFERENCES {name} ("))?;
    let (referenced, action) = rest.split_once(") ON DELETE ")?;
    (action.starts_with("CASCADE") || action.starts_with("SET ")).then(|| SelfReference {
        referring: referring.to_owned(),
        referenced: referenced.to_owned(),
    })
}

/// All other collations ignore at least trailing blanks.
fn is_bytewise(collation: &str) -> bool {
    matches!(collation, "" | "binary")
        || collation.ends_with("_nopad_bin")
        || collation.ends_with("_0900_bin")
}

fn stored_columns(table: &TableDefinition, shown: &[Row]) -> Vec<StoredColumn> {
    let mut columns = vec![StoredColumn::default(); table.columns.len()];
    for row in shown {
        if let Some(index) = table.index_of(&field(row, "Field")) {
            let mut column = StoredColumn::new(&field(row, "Type"), SqlDialect::MySql);
            let collation = field(row, "Collation");
            column.loose_collation =
                (column.data_type.is_text() && !is_bytewise(&collation)).then_some(collation);
            column.is_auto_increment = is_auto_increment(row);
            columns[index] = column;
        }
    }
    columns
}

fn is_auto_increment(column: &Row) -> bool {
    field(column, "Extra").contains("auto_increment")
}

impl MySql {
    /// The rows of a query, as text; NULL is empty.
    pub(crate) async fn texts(&mut self, sql: &str) -> Result<Vec<Vec<String>>, Error> {
        let rows: Vec<Row> = self.connection()?.query(sql).await?;
        let text = |row: &Row, index: usize| row.get_opt(index).and_then(Result::ok).unwrap_or_default();
        Ok(rows
            .iter()
            .map(|row| (0..row.len()).map(|index| text(row, index)).collect())
            .collect())
    }

    /// The rows of a query; none if the server refuses it permanently, as for a missing privilege.
    async fn shown(&mut self, sql: String) -> Result<Vec<Row>, Error> {
        match self.connection()?.query(sql).await.map_err(Error::from) {
            Err(error) if error.kind.is_permanent() => {
                tracing::debug!(%error, "cannot read a table's definition");
                Ok(Vec::new())
            }
            rows => rows,
        }
    }

    /// A table's indexes by name; none for a view, or if the server does not show them.
    pub(crate) async fn indexes(
        &mut self,
        table: &TableDefinition,
    ) -> Result<BTreeMap<String, MySqlIndex>, Error> {
        let mut indexes = BTreeMap::<String, MySqlIndex>::new();
        for row in self
            .shown(format!("SHOW INDEX FROM {}", table.sql_name()))
            .await?
        {
            let index = indexes.entry(field(&row, "Key_name")).or_default();
            index.is_unique = field(&row, "Non_unique") == "0";
            index.is_prefix |= !field(&row, "Sub_part").is_empty();
            index.columns.push(field(&row, "Column_name"));
        }
        Ok(indexes)
    }

    async fn shown_columns(&mut self, table: &TableDefinition) -> Result<Vec<Row>, Error> {
        self.shown(format!("SHOW FULL COLUMNS FROM {}", table.sql_name()))
            .await
    }

    /// The types of all columns, by their names in lower case.
    pub(crate) async fn type_names(
        &mut self,
        table: &TableDefinition,
    ) -> Result<BTreeMap<String, String>, Error> {
        let typed = |row: &Row| (field(row, "Field").to_lowercase(), field(row, "Type"));
        Ok(self.shown_columns(table).await?.iter().map(typed).collect())
    }

    /// One for each declared column.
    pub(crate) async fn columns(&mut self, table: &TableDefinition) -> Result<Vec<StoredColumn>, Error> {
        Ok(stored_columns(table, &self.shown_columns(table).await?))
    }

    /// Reads the table's definition and has the server prepare a write, which finds what is missing before the first row.
    pub(crate) async fn inspect(&mut self, table: &TableDefinition) -> Result<TargetTable, Error> {
        let mut target = TargetTable::unknown(table);
        let shown = self.shown_columns(table).await?;
        target.columns = stored_columns(table, &shown);
        target.has_other_columns = shown.len() != table.columns.len();
        self.connection()?.prep(target.sql(table).put(1)).await?;

        let counter = shown.iter().find(|row| is_auto_increment(row));
        let counter = counter.map(|row| field(row, "Field"));
        let unwritten_counter = counter.filter(|name| table.index_of(name).is_none());
        for (name, index) in self.indexes(table).await? {
            let is_generated = unwritten_counter
                .as_ref()
                .is_some_and(|name| index.columns.contains(name));
            if index.is_unique && !is_generated {
                target.unique_indexes.push(UniqueIndex {
                    name,
                    columns: index.columns.iter().map(|name| table.index_of(name)).collect(),
                    is_partial: index.is_prefix,
                });
            }
        }
        self.read_effects(table, &mut target).await?;

        if table
            .key
            .iter()
            .any(|index| target.columns[*index].is_auto_increment)
        {
            // Otherwise the key 0 becomes the counter's next number, and the row of that key overwrites it.
            self.number("SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO')")
                .await?;
        }
        let settings = "SELECT @@sql_mode AS mode, @@max_allowed_packet AS packet";
        if let Some(row) = self.shown(settings.to_owned()).await?.first() {
            target.is_strict = field(row, "mode").contains("STRICT_");
            target.packet_bytes_max = field(row, "packet").parse().unwrap_or(usize::MAX);
        }
        Ok(target)
    }

    async fn read_effects(&mut self, table: &TableDefinition, target: &mut TargetTable) -> Result<(), Error> {
        let parts = SqlDialect::MySql.parts(&table.name);
        let mut literals = parts
            .iter()
            .rev()
            .map(|part| literal(&SqlDialect::MySql.unquote(part)));
        let name = literals.next().unwrap_or_default();
        let schema = literals.next().unwrap_or_else(|| "DATABASE()".to_owned());
        let sql = format!(
            "SELECT t.TABLE_TYPE = 'VIEW'
                OR EXISTS (SELECT 1 FROM information_schema.TRIGGERS
                    WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name})
                OR EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS
                    WHERE CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {name}) AS effects,
                (SELECT TRANSACTIONS FROM information_schema.ENGINES e WHERE e.ENGINE = t.ENGINE) AS transactions,
                VERSION() AS version
            FROM information_schema.TABLES t WHERE t.TABLE_SCHEMA = {schema} AND t.TABLE_NAME = {name}"
        );
        let rows = self.shown(sql).await?;
        let Some(row) = rows.first() else {
            return Ok(());
        };
        // `information_schema` hides constraints from a user who has privileges on the table only.
        let definition = self.definition(table).await?;
        let own_name = parts.last().map_or("", String::as_str);
        let lines = definition.iter().flat_map(|text| text.lines());
        target.self_references = lines.filter_map(|line| self_reference(line, own_name)).collect();
        target.is_transactional = field(row, "transactions") != "NO";
        target.has_side_effects = field(row, "effects") != "0"
            || definition.is_none_or(|text| text.contains(" FOREIGN KEY ("))
            || !(field(row, "version").contains("MariaDB") || self.sees_triggers().await?);
        Ok(())
    }

    /// The table's `CREATE TABLE`, if the server shows it.
    async fn definition(&mut self, table: &TableDefinition) -> Result<Option<String>, Error> {
        let rows = self
            .shown(format!("SHOW CREATE TABLE {}", table.sql_name()))
            .await?;
        Ok(rows.first().map(|row| field(row, "Create Table")))
    }

    /// MySQL lists triggers only for a user with the privilege `TRIGGER`.
    async fn sees_triggers(&mut self) -> Result<bool, Error> {
        let grants = self.shown("SHOW GRANTS".to_owned()).await?;
        let mut grants = grants.iter().filter_map(|row| row.get_opt::<String, _>(0)?.ok());
        Ok(grants.any(|grant| grant.contains("ALL PRIVILEGES") || grant.contains("TRIGGER")))
    }
}
