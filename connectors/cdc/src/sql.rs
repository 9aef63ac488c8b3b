//! The queries that both databases have in common: chunks, lookups by key, and comparisons of keys.

use crate::core::database::CdcScan;
use crate::core::error::{CdcError, CdcResult};
use crate::core::rows::RowImage;
use crate::core::shape::{
    ChunkKey, ChunkKeyColumn, ChunkKeyOrder, SourceColumn, SourceValueKind, TableShape, integer,
};
use holdfast_sql_client::{RowPoll, SqlDialect, WireConnection};
use std::fmt::Write;
use std::time::Duration;

/// Keys that one query compares. PostgreSQL allows 1664 values in a row.
const COMPARED_KEYS_MAX: usize = 250;

impl From<holdfast_sql_client::Error> for CdcError {
    fn from(cause: holdfast_sql_client::Error) -> Self {
        let Self(error) = match cause.kind.is_permanent() {
            true => Self::permanent(cause.to_string()),
            false => Self::transient(cause.to_string()),
        };
        Self(error.caused_by(cause))
    }
}

/// Adds advice to a permanent error of the server.
pub(crate) fn with_advice(cause: holdfast_sql_client::Error, advice: &str) -> CdcError {
    let mut error = CdcError::from(cause);
    if !error.is_transient() {
        error.0.message = format!("{error}; {advice}");
    }
    error
}

impl SourceColumn {
    /// The expression that gives the text which the log has. MySQL prints only six digits of a FLOAT.
    fn selected(&self, dialect: SqlDialect) -> String {
        let name = dialect.quote(&self.name);
        match self.kind {
            SourceValueKind::Padded => format!("{name} + 0"),
            SourceValueKind::Float | SourceValueKind::Double => format!("{name} + 0e0"),
            _ => name,
        }
    }
}

impl TableShape {
    /// The conditions of which one holds if `left` comes after `right`. Each is a range of the index, from the nearest on.
    fn ranges_after(&self, left: &[String], right: &[String]) -> Vec<String> {
        let range = |last: usize| {
            let operator = if self.key[last].sorting.is_descending {
                "<"
            } else {
                ">"
            };
            let equal = (0..last).map(|index| format!("{} = {}", left[index], right[index]));
            let terms: Vec<String> = equal
                .chain([format!("{} {operator} {}", left[last], right[last])])
                .collect();
            terms.join(" AND ")
        };
        (0..self.key.len()).rev().map(range).collect()
    }

    fn literals(&self, key: &ChunkKey) -> Vec<String> {
        let literal = |(column, value): (&ChunkKeyColumn, &Vec<u8>)| {
            let text = match (self.dialect, integer(value)) {
                (SqlDialect::Postgres, _) => self.dialect.literal(&String::from_utf8_lossy(value)),
                (SqlDialect::MySql, Some(number)) if column.order == ChunkKeyOrder::Integer => {
                    number.to_string()
                }
                (SqlDialect::MySql, _) => {
                    let mut hex = "X'".to_owned();
                    for byte in value {
                        let _ = write!(hex, "{byte:02x}");
                    }
                    hex + "'"
                }
            };
            format!("{}{text}{}", column.cast.0, column.cast.1)
        };
        self.key.iter().zip(key).map(literal).collect()
    }

    /// The query for the next `rows` rows after a key; for all rows if the table has no key.
    fn chunk_query(&self, columns: &[SourceColumn], after: Option<&ChunkKey>, rows: usize) -> String {
        let mut selected: Vec<_> = columns
            .iter()
            .map(|column| column.selected(self.dialect))
            .collect();
        selected.extend(columns.is_empty().then(|| "NULL".to_owned()));
        let select = format!("SELECT {} FROM {}", selected.join(", "), self.relation);
        if self.key.is_empty() {
            return select;
        }
        let names: Vec<_> = self
            .key
            .iter()
            .map(|column| self.dialect.quote(&column.name))
            .collect();
        let term = |(name, column): (&String, &ChunkKeyColumn)| match column.sorting.is_descending {
            true => format!("{name} DESC"),
            false => name.clone(),
        };
        let terms: Vec<String> = names.iter().zip(&self.key).map(term).collect();
        let order = format!("ORDER BY {} LIMIT {rows}", terms.join(", "));
        let Some(values) = after.map(|key| self.literals(key)) else {
            return format!("{select} {order}");
        };
        let ranges = self.ranges_after(&names, &values);
        match self.dialect {
            // MySQL uses no index for a comparison of rows.
            SqlDialect::MySql => format!("{select} WHERE {} {order}", ranges.join(" OR ")),
            SqlDialect::Postgres if self.key.iter().all(|column| !column.sorting.is_descending) => {
                format!(
                    "{select} WHERE ({}) > ({}) {order}",
                    names.join(", "),
                    values.join(", ")
                )
            }
            // PostgreSQL begins an ordered scan only at a single range.
            SqlDialect::Postgres => {
                let scans = ranges
                    .iter()
                    .map(|range| format!("({select} WHERE {range} {order})"));
                format!("{} {order}", scans.collect::<Vec<_>>().join(" UNION ALL "))
            }
        }
    }

    /// Asks the server for each key whether it is at most `bound` in the order of the table's index.
    pub(crate) async fn ask_are_at_most(
        &self,
        keys: &[&ChunkKey],
        bound: &ChunkKey,
        connection: &mut WireConnection,
    ) -> CdcResult<Vec<bool>> {
        let bound = self.literals(bound);
        let test = |key: &&ChunkKey| {
            format!(
                "NOT ({})",
                self.ranges_after(&self.literals(key), &bound).join(" OR ")
            )
        };
        let mut answers = Vec::new();
        for keys in keys.chunks(COMPARED_KEYS_MAX) {
            let tests: Vec<_> = keys.iter().map(test).collect();
            let sql = format!("SELECT {}", tests.join(", "));
            let row = connection.rows(&sql).await?.pop().unwrap_or_default();
            for at in 0..keys.len() {
                let Some(answer @ ("t" | "1" | "f" | "0")) = row.get(at).map(String::as_str) else {
                    let message = format!("the server cannot compare two keys of {}", self.name);
                    return Err(CdcError::permanent(message));
                };
                answers.push(matches!(answer, "t" | "1"));
            }
        }
        Ok(answers)
    }
}

/// The query for the rows with these keys. Its first columns are the key's.
fn lookup_query(relation: &str, key_names: &[&str], value_names: &[&str], keys: &[&ChunkKey]) -> String {
    let dialect = SqlDialect::Postgres;
    let quoted = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| dialect.quote(name)).collect();
        names.join(", ")
    };
    let row = |key: &&ChunkKey| {
        let literal = |value: &Vec<u8>| dialect.literal(&String::from_utf8_lossy(value));
        format!("({})", key.iter().map(literal).collect::<Vec<_>>().join(", "))
    };
    format!(
        "SELECT {0}, {1} FROM {relation} WHERE ({0}) IN ({2})",
        quoted(key_names),
        quoted(value_names),
        keys.iter().map(row).collect::<Vec<_>>().join(", ")
    )
}

impl CdcScan for WireConnection {
    async fn select_chunk(
        &mut self,
        table: &TableShape,
        columns: &[SourceColumn],
        after: Option<&ChunkKey>,
        rows: usize,
    ) -> CdcResult<()> {
        Ok(self.send(&table.chunk_query(columns, after, rows)).await?)
    }

    async fn select_keys(
        &mut self,
        table: &TableShape,
        key: &[&str],
        values: &[&str],
        keys: &[&ChunkKey],
    ) -> CdcResult<()> {
        Ok(self
            .send(&lookup_query(&table.relation, key, values, keys))
            .await?)
    }

    async fn next_row(&mut self, row: &mut RowImage) -> CdcResult<bool> {
        row.clear();
        loop {
            match self.poll_row(|value| row.push(value))? {
                RowPoll::Row => return Ok(true),
                RowPoll::Done => return Ok(false),
                RowPoll::NeedsInput => drop(self.fill().await?),
            }
        }
    }

    async fn commit(&mut self) -> CdcResult<()> {
        Ok(self.rows("COMMIT").await.map(drop)?)
    }
}

/// Has no rows if the server refuses the statement: it is too old, or the user lacks a privilege, or the table is gone.
pub(crate) async fn query_if_possible<const N: usize>(
    connection: &mut WireConnection,
    sql: &str,
) -> CdcResult<Vec<[String; N]>> {
    match connection.query(sql).await {
        Err(error) if error.server_code.is_some() && error.kind.is_permanent() => Ok(Vec::new()),
        rows => Ok(rows?),
    }
}

/// Reads more input. Returns its size in bytes, or `None` if none has come in time.
pub(crate) async fn fill_within(connection: &mut WireConnection, wait: Duration) -> CdcResult<Option<usize>> {
    Ok(tokio::time::timeout(wait, connection.fill())
        .await
        .ok()
        .transpose()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_query_looks_up_all_keys() {
        let keys: [ChunkKey; 2] = [
            vec![b"1".to_vec(), b"a".to_vec()],
            vec![b"2".to_vec(), b"b".to_vec()],
        ];
        let [one, a, two, b] = ["1", "a", "2", "b"].map(|text| SqlDialect::Postgres.literal(text));
        assert_eq!(
            lookup_query("ONLY t", &["id", "part"], &["body"], &[&keys[0], &keys[1]]),
            format!(
                r#"SELECT "id", "part", "body" FROM ONLY t WHERE ("id", "part") IN (({one}, {a}), ({two}, {b}))"#
            )
        );
    }
}
