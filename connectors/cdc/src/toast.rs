//! Reads the unchanged TOAST values that PostgreSQL leaves out of its log from the table itself.
//!
//! The table may be ahead of the log. A value that has changed since comes again with that change, and a row that is gone is
//! deleted by a later change. So the result is right wherever a row replaces the one with its key.

use super::chunk::next_row;
use super::database::{CdcDatabase, LoggedChange, RowOperation};
use super::error::CdcResult;
use super::feed::{TableFeed, TableRoute};
use super::rows::{ImageCell, RowImage};
use super::session::CaptureSession;
use super::shape::{ChunkKey, TableShape};
use holdfast_dataflow::resnapshot::ResnapshotEffect;
use holdfast_sql_client::{SqlDialect, WireConnection};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;

/// Changes that wait for one query. Each value may have megabytes.
pub(super) const DEFERRED_CHANGES_MAX: usize = 128;
/// A commit is in the log a moment before queries see it.
const VISIBILITY_PAUSE: Duration = Duration::from_millis(5);

/// A change that is missing a value, or that follows such a change.
pub(super) struct DeferredChange {
    pub route: Rc<TableRoute>,
    pub change: LoggedChange,
    /// The key by which its row is looked up; `None` if it has all values.
    pub key: Option<ChunkKey>,
}

fn absent_columns<'a>(route: &'a TableRoute, row: &'a RowImage) -> impl Iterator<Item = usize> + 'a {
    let columns = route.projection.columns();
    columns.filter(move |index| row.cells.get(*index) == Some(&ImageCell::Absent))
}

fn key_of(row: &RowImage, columns: impl Iterator<Item = usize>) -> Option<ChunkKey> {
    columns.map(|index| row.value(index).map(Vec::from)).collect()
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

impl TableFeed<'_> {
    /// The key of a change whose missing values the table can give.
    pub(super) fn lookup_key(&self, route: &TableRoute, change: &LoggedChange) -> Option<ChunkKey> {
        let is_needed = change.operation == RowOperation::Update
            && self.table.access.database.dialect == SqlDialect::Postgres
            && self.table.resnapshot != ResnapshotEffect::Duplicates
            && route.takes_identity
            && !route.projection.primary_key.is_empty()
            && absent_columns(route, &change.after).next().is_some();
        if !is_needed {
            return None;
        }
        key_of(&change.after, route.projection.primary_key.iter().copied())
    }
}

/// Completes changes of one route inside a transaction. A change keeps its key if its row is gone.
async fn complete(
    connection: &mut WireConnection,
    shape: &TableShape,
    route: &TableRoute,
    changes: &mut [DeferredChange],
) -> CdcResult<()> {
    let key_columns = &route.projection.primary_key;
    let absent: BTreeSet<usize> = changes
        .iter()
        .filter(|deferred| deferred.key.is_some())
        .flat_map(|deferred| absent_columns(route, &deferred.change.after))
        .collect();
    let name = |index: &usize| route.logged.columns[*index].name.as_str();
    let key_names: Vec<&str> = key_columns.iter().map(name).collect();
    let value_names: Vec<&str> = absent.iter().map(name).collect();
    let keys: Vec<&ChunkKey> = changes
        .iter()
        .filter_map(|deferred| deferred.key.as_ref())
        .collect();
    let sql = lookup_query(&shape.relation, &key_names, &value_names, &keys);
    connection.send(&sql).await?;
    let mut found: HashMap<ChunkKey, RowImage> = HashMap::new();
    let mut row = RowImage::default();
    while next_row(connection, &mut row).await? {
        if let Some(key) = key_of(&row, 0..key_columns.len()) {
            found.insert(key, std::mem::take(&mut row));
        }
    }
    for deferred in changes {
        let Some(row) = deferred.key.as_ref().and_then(|key| found.get(key)) else {
            continue;
        };
        deferred.key = None;
        for (place, index) in (key_columns.len()..).zip(&absent) {
            if deferred.change.after.cells.get(*index) == Some(&ImageCell::Absent) {
                deferred.change.after.set(*index, row.value(place));
            }
        }
    }
    Ok(())
}

impl<D: CdcDatabase> CaptureSession<'_, D> {
    /// Completes a feed's deferred changes, and applies them in their order.
    pub(super) async fn apply_deferred(&mut self, index: usize) -> CdcResult<()> {
        let mut deferred = std::mem::take(&mut self.feeds[index].deferred);
        for changes in deferred.chunk_by_mut(|one, other| Rc::ptr_eq(&one.route, &other.route)) {
            let route = changes[0].route.clone();
            if changes.iter().any(|deferred| deferred.key.is_some()) {
                self.look_up(index, &route, changes).await?;
            }
            for DeferredChange { change, key, .. } in changes {
                let is_gone = key.is_some();
                let absent: Vec<usize> = absent_columns(&route, &change.after)
                    .filter(|_| is_gone)
                    .collect();
                for column in absent {
                    change.after.set(column, None);
                }
                self.feeds[index].apply_change(&route, change, is_gone)?;
            }
        }
        Ok(())
    }

    async fn look_up(
        &mut self,
        index: usize,
        route: &TableRoute,
        changes: &mut [DeferredChange],
    ) -> CdcResult<()> {
        let (feed, name) = (&mut self.feeds[index], &route.logged.name);
        if !feed.shapes.contains_key(name) {
            let described = self.database.describe(name).await?;
            feed.note_shapes(described.into_iter().collect());
        }
        let Some(shape) = feed.shapes.get(name).cloned() else {
            return Ok(());
        };
        let count = changes.iter().filter(|deferred| deferred.key.is_some()).count();
        let what =
            "updates whose unchanged TOAST values were read from the table, which may be ahead of the log";
        feed.subscription.warnings.report(what, count as u64, || {
            format!(
                "table '{}': ALTER TABLE {} REPLICA IDENTITY FULL puts them into the log",
                feed.table.name,
                name.sql(SqlDialect::Postgres)
            )
        });
        let connection = match &mut self.lookups {
            Some(connection) => connection,
            none => none.insert(WireConnection::open(&self.access.database, self.label, false).await?),
        };
        loop {
            let view = self.database.begin_snapshot(connection, &shape).await?;
            let is_seen = |deferred: &DeferredChange| view.sees(&deferred.change.transaction) == Some(true);
            if changes.iter().all(is_seen) {
                break;
            }
            connection.rows("COMMIT").await?;
            tokio::time::sleep(VISIBILITY_PAUSE).await;
        }
        complete(connection, &shape, route, changes).await?;
        connection.rows("COMMIT").await?;
        Ok(())
    }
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
