//! Keeps the publication in step with the tables that match, and never lets it break the application's writes.
//!
//! PostgreSQL refuses `UPDATE` and `DELETE` of a published table that it cannot log in full. It publishes nothing that a
//! transaction wrote before the table was added, even if the commit comes later.

use super::server::{EarlierWriters, PostgresSource, WAIT_QUIET, literal, oid_array, quote};
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::shape::{SourceTableName, find_column};
use crate::core::table::CdcTable;
use crate::options::PublicationMode;
use crate::position::ServerFeed;
use crate::sql::with_advice;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::REFUSED_WRITES;
use holdfast_sql_client::SqlDialect;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A review lists all tables of the database, so not every DDL in the log gets one.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Other jobs may create the publication, or add the same tables, at the same time.
const PUBLISH_ATTEMPTS: usize = 3;
/// The log is not read meanwhile. Autovacuum gives its lock up after a second.
const PUBLISH_SETTINGS: &str = "SET LOCAL lock_timeout = '3s'; SET LOCAL synchronous_commit = local";
/// The tables that `FOR ALL TABLES` publishes. The server's own have lower ids.
const ALL_TABLES: &str = "relkind = 'r' AND relpersistence = 'p' AND oid >= 16384";

pub(super) struct ListedTable {
    pub name: SourceTableName,
    oid: String,
    /// Its `relkind`.
    kind: String,
    is_partition: bool,
    /// The tables that it inherits from, or is a partition of.
    parents: Vec<String>,
}

/// What decides whether a publication makes PostgreSQL refuse writes.
#[derive(Clone, Copy)]
struct PublicationSettings {
    has_updates_or_deletes: bool,
    has_stored_columns: bool,
}

/// Those whose rows a table of the script reads.
pub(super) fn matching<'a>(all: &'a [ListedTable], table: &CdcTable) -> Vec<&'a ListedTable> {
    let mut own: Vec<_> = all
        .iter()
        .filter(|listed| listed.kind != "f" && table.matches(&listed.name))
        .collect();
    // A partitioned table has the rows of its partitions.
    let has_root = own
        .iter()
        .any(|listed| listed.kind == "p" && !listed.is_partition);
    own.retain(|listed| !(has_root && listed.is_partition));
    own
}

/// The tables whose rows a `SELECT` of one of `own` returns, and whose changes the job does not get. Each has a description.
fn unread_descendants<'a>(all: &'a [ListedTable], own: &[&ListedTable]) -> Vec<(&'a ListedTable, String)> {
    let by_oid: BTreeMap<_, _> = all.iter().map(|listed| (listed.oid.as_str(), listed)).collect();
    let read: BTreeSet<_> = own.iter().map(|listed| listed.oid.as_str()).collect();
    let mut found = Vec::new();
    for child in all.iter().filter(|child| !read.contains(child.oid.as_str())) {
        if child.is_partition && child.kind != "f" {
            continue;
        }
        let mut above: Vec<&str> = child.parents.iter().map(String::as_str).collect();
        while let Some(oid) = above.pop() {
            let Some(parent) = by_oid.get(oid) else { continue };
            if !read.contains(oid) {
                above.extend(parent.parents.iter().map(String::as_str));
                continue;
            }
            let advice = match child.kind.as_str() {
                "f" => "it is a foreign table, so the log does not have its changes",
                _ => "to read its rows too, make 'schema-name' and 'table-name' match it",
            };
            found.push((
                child,
                format!("{} inherits from {}; {advice}", child.name, parent.name),
            ));
            break;
        }
    }
    found
}

/// Why PostgreSQL refuses to update a published table, and the remedy. `generated` is a column's `attgenerated` and name.
fn refusal_cause(table: &str, generated: &str, publication: &str) -> String {
    let narrow = format!(
        "give it a primary key without that column and run ALTER TABLE {table} REPLICA IDENTITY DEFAULT"
    );
    match generated.split_at_checked(1) {
        Some(("s", column)) => format!(
            "{table} has the generated column '{column}' in its replica identity, and the publication {publication} lacks \
             publish_generated_columns = stored; use a 'debezium.publication.name' that has it or is new, or {narrow}"
        ),
        Some((_, column)) => {
            format!("{table} has the virtual generated column '{column}' in its replica identity; {narrow}")
        }
        None => format!(
            "{table} has no primary key and no replica identity; run ALTER TABLE {table} REPLICA IDENTITY FULL"
        ),
    }
}

impl PostgresSource {
    pub(super) async fn list_tables(&mut self) -> CdcResult<Vec<ListedTable>> {
        let sql = "SELECT nspname, relname, c.oid, relkind, relispartition, \
                     (SELECT string_agg(inhparent::text, ' ') FROM pg_inherits WHERE inhrelid = c.oid) \
                   FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
                   WHERE relkind IN ('r', 'p', 'f') AND relpersistence <> 't' ORDER BY 1, 2";
        let listed = |[schema, table, oid, kind, is_partition, parents]: [String; 6]| ListedTable {
            name: SourceTableName { schema, table },
            oid,
            kind,
            is_partition: is_partition == "t",
            parents: parents.split_whitespace().map(str::to_owned).collect(),
        };
        Ok(self.control.query(sql).await?.into_iter().map(listed).collect())
    }

    /// `None` if the publication does not exist.
    async fn publication_settings(&mut self) -> CdcResult<Option<PublicationSettings>> {
        let sql = format!(
            "SELECT pubupdate OR pubdelete, to_jsonb(p) ->> 'pubgencols' FROM pg_publication p WHERE pubname = {}",
            literal(&self.access.publication)
        );
        let settings = |[has_changes, generated]: [String; 2]| PublicationSettings {
            has_updates_or_deletes: has_changes == "t",
            has_stored_columns: generated == "s",
        };
        Ok(self.control.query(&sql).await?.pop().map(settings))
    }

    /// Why PostgreSQL refuses to update some tables or their partitions while they are published. `tables` is a condition on
    /// `pg_class`.
    async fn refused_writes(
        &mut self,
        tables: &str,
        settings: PublicationSettings,
    ) -> CdcResult<Vec<String>> {
        if !settings.has_updates_or_deletes {
            return Ok(Vec::new());
        }
        let is_unpublished = match (self.version >= 180_000, settings.has_stored_columns) {
            (false, _) => "false",
            (true, true) => "attgenerated = 'v'",
            (true, false) => "attgenerated IN ('v', 's')",
        };
        let sql = format!(
            "WITH RECURSIVE tree AS (SELECT oid AS part FROM pg_class WHERE {tables} \
               UNION SELECT inhrelid FROM tree, pg_inherits, pg_class c \
               WHERE inhparent = part AND c.oid = inhrelid AND relispartition), \
             leaves AS (SELECT part, relreplident = 'f' AS is_full, \
               (SELECT (indkey::int2[])[0:coalesce((to_jsonb(i) ->> 'indnkeyatts')::int, indnatts) - 1] FROM pg_index i \
                WHERE indrelid = part AND indisvalid AND indimmediate \
                AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END LIMIT 1) AS key_columns \
               FROM tree, pg_class c WHERE c.oid = part AND relkind = 'r') \
             SELECT part::regclass, is_full OR key_columns IS NOT NULL, \
               (SELECT concat(to_jsonb(a) ->> 'attgenerated', attname) FROM pg_attribute a WHERE attrelid = part \
                AND NOT attisdropped AND {is_unpublished} AND (is_full OR attnum = ANY (key_columns)) ORDER BY 1 DESC LIMIT 1) \
             FROM leaves ORDER BY part"
        );
        let mut causes = Vec::new();
        for [table, has_identity, generated] in self.control.query(&sql).await? {
            if has_identity != "t" || !generated.is_empty() {
                causes.push(refusal_cause(&table, &generated, &self.access.publication));
            }
        }
        Ok(causes)
    }

    /// The statement that publishes these tables, unless that would harm a writer.
    pub(super) async fn publishing_statement(&mut self, tables: &[SourceTableName]) -> CdcResult<String> {
        let existing = self.publication_settings().await?;
        let is_for_all = existing.is_none() && self.access.publication_mode == PublicationMode::AllTables;
        let names: Vec<_> = tables
            .iter()
            .map(|table| table.sql(SqlDialect::Postgres))
            .collect();
        let oids: Vec<_> = names
            .iter()
            .map(|name| format!("{}::regclass::oid", literal(name)))
            .collect();
        let affected = match is_for_all {
            true => ALL_TABLES.to_owned(),
            false => format!("oid IN ({})", oids.join(", ")),
        };
        let created = PublicationSettings {
            has_updates_or_deletes: true,
            has_stored_columns: true,
        };
        if let Some(cause) = self
            .refused_writes(&affected, existing.unwrap_or(created))
            .await?
            .first()
        {
            return Err(CdcError::permanent(format!(
                "publishing {} would make PostgreSQL refuse the application's UPDATE and DELETE: {cause}",
                if is_for_all {
                    "all tables"
                } else {
                    "the job's tables"
                }
            )));
        }
        let publication = quote(&self.access.publication);
        if existing.is_some() && self.version >= 130_000 {
            // With its root in the publication, a partition's changes come under the root's name, for every reader.
            let sql = format!(
                "SELECT relid FROM (SELECT oid AS root FROM pg_class WHERE {affected}) r, pg_partition_tree(root), \
                   pg_publication_rel, pg_publication p \
                 WHERE level > 0 AND prrelid = relid AND prpubid = p.oid AND pubviaroot AND pubname = {} \
                 AND EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database() AND slot_name <> {})",
                literal(&self.access.publication),
                literal(&self.access.slot)
            );
            if let Some([partition]) = self.control.query::<1>(&sql).await?.pop() {
                return Err(CdcError::permanent(format!(
                    "publishing the job's tables would hide their partition {partition} from other readers of the publication \
                     {publication}; set another 'debezium.publication.name', or if nothing reads that partition, run ALTER \
                     PUBLICATION {publication} DROP TABLE {partition}"
                )));
            }
        }
        let list = format!("TABLE ONLY {}", names.join(", ONLY "));
        let options = match self.version {
            180_000.. => " WITH (publish_via_partition_root = true, publish_generated_columns = stored)",
            130_000..180_000 => " WITH (publish_via_partition_root = true)",
            _ => "",
        };
        Ok(match existing {
            Some(_) => format!("ALTER PUBLICATION {publication} ADD {list}"),
            None if is_for_all => format!("CREATE PUBLICATION {publication} FOR ALL TABLES{options}"),
            None => format!("CREATE PUBLICATION {publication} FOR {list}{options}"),
        })
    }

    pub(super) async fn unpublished(
        &mut self,
        tables: &[SourceTableName],
    ) -> CdcResult<Vec<SourceTableName>> {
        let published = self.published().await?;
        let is_missing = |name: &&SourceTableName| !published.iter().any(|known| known.name == **name);
        Ok(tables.iter().filter(is_missing).cloned().collect())
    }

    /// Makes the publication have these tables.
    pub(super) async fn publish(&mut self, tables: &[SourceTableName]) -> CdcResult<()> {
        let mut missing = self.unpublished(tables).await?;
        for _ in 0..PUBLISH_ATTEMPTS {
            if missing.is_empty() || self.access.publication_mode == PublicationMode::Disabled {
                break;
            }
            let sql = self.publishing_statement(&missing).await?;
            if let Err(error) = self.control.rows(&format!("{PUBLISH_SETTINGS}; {sql}")).await {
                match error.server_code.as_deref() {
                    Some("42710" | "23505") => {}
                    Some("55P03") => {
                        return Err(CdcError::transient(format!(
                            "{sql} waits for a lock, which DDL or maintenance of a table holds"
                        )));
                    }
                    _ => {
                        return Err(with_advice(
                            error,
                            &format!("have the table's owner or a superuser run {sql}"),
                        ));
                    }
                }
            }
            for name in &missing {
                self.note_published(name);
            }
            missing = self.unpublished(tables).await?;
        }
        missing
            .first()
            .map_or(Ok(()), |name| Err(self.not_published(name)))
    }

    pub(super) fn not_published(&self, name: &SourceTableName) -> CdcError {
        CdcError::permanent(format!(
            "the publication {} does not have {name}; add it with ALTER PUBLICATION; a partitioned table needs \
             publish_via_partition_root, and a partition needs a 'debezium.publication.name' without its root",
            self.access.publication
        ))
    }

    /// Notes that any transaction which writes a table now may have begun to before the table was published.
    pub(super) fn note_published(&mut self, name: &SourceTableName) {
        self.newly_published.insert(name.clone());
        self.earlier_writers.remove(name);
    }

    async fn find_earlier_writers(&mut self, name: &SourceTableName) -> CdcResult<Vec<String>> {
        let table = format!("to_regclass({})::oid", literal(&name.sql(SqlDialect::Postgres)));
        let is_earlier = match self.newly_published.contains(name) {
            true => "true".to_owned(),
            false => format!(
                "age(x.transactionid) > (SELECT least(age(p.xmin), (SELECT age(r.xmin) FROM pg_publication_rel r \
                 WHERE prpubid = p.oid AND prrelid = {table})) FROM pg_publication p WHERE pubname = {})",
                literal(&self.access.publication)
            ),
        };
        // Any user sees all locks, and a transaction keeps them until queries see its end.
        let sql = format!(
            "WITH RECURSIVE tree AS (SELECT {table} AS part UNION SELECT inhrelid FROM tree, pg_inherits \
               WHERE inhparent = part), held AS (SELECT * FROM pg_locks WHERE granted) \
             SELECT x.transactionid FROM held t JOIN held x USING (virtualtransaction) \
             WHERE t.mode = 'RowExclusiveLock' AND t.relation IN (SELECT part FROM tree) \
             AND t.database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
             AND x.locktype = 'transactionid' AND x.mode = 'ExclusiveLock' AND {is_earlier}"
        );
        let xids = self.control.query::<1>(&sql).await?;
        Ok(xids.iter().map(|[xid]| literal(xid)).collect())
    }

    /// Whether the transactions have ended that wrote the snapshot's next table before it was published.
    pub(super) async fn have_earlier_writers_ended(&mut self, feed: &ServerFeed<'_>) -> CdcResult<bool> {
        let (Some(name), Some(_)) = (feed.position.snapshot.tables.first(), &feed.position.log) else {
            return Ok(true);
        };
        let mut writers = match self.earlier_writers.remove(name) {
            Some(writers) => writers,
            None => EarlierWriters {
                xids: self.find_earlier_writers(name).await?,
                since: Instant::now(),
            },
        };
        if !writers.xids.is_empty() {
            let sql = format!(
                "SELECT coalesce('process ' || pid::text, 'a prepared transaction') FROM pg_locks \
                 WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock' AND transactionid::text IN ({})",
                writers.xids.join(", ")
            );
            match self.control.query::<1>(&sql).await?.pop() {
                None => writers.xids.clear(),
                Some([writer]) if writers.since.elapsed() >= WAIT_QUIET => self.warn_once(
                    feed.subscription,
                    "snapshots that wait for an open transaction",
                    format!("{writer} may have written {name} before it was published; end that transaction"),
                ),
                Some(_) => {}
            }
        }
        let have_ended = writers.xids.is_empty();
        self.earlier_writers.insert(name.clone(), writers);
        Ok(have_ended)
    }

    /// Publishes new matching tables, and repeats the checks of the others. Returns whether any was published.
    pub(super) async fn review(&mut self, feeds: &mut [&mut ServerFeed<'_>]) -> CdcResult<bool> {
        if self.reviewed_at.is_some_and(|at| at.elapsed() < REVIEW_INTERVAL) {
            return Ok(false);
        }
        let all = self.list_tables().await?;
        let mut has_published = false;
        // A resnapshot begins with the checks of a new job.
        for feed in feeds.iter_mut().filter(|feed| !feed.awaits_resnapshot()) {
            let own = matching(&all, &feed.table);
            // An audit has read the log past the last changes of a dropped partition.
            if feed.position.suspected.is_empty() {
                feed.position
                    .catalog
                    .departed
                    .retain(|oid| own.iter().any(|listed| listed.oid == *oid));
            }
            let what = "tables whose inherited rows the job does not follow";
            self.miss_tables(feed, what, unread_descendants(&all, &own))
                .await?;
            let captured: BTreeSet<_> = feed
                .position
                .catalog
                .captured
                .iter()
                .map(|(_, table)| table.oid.clone())
                .collect();
            let what = "matching tables that are not captured";
            let mut refused = Vec::new();
            for listed in own.iter().filter(|listed| !captured.contains(&listed.oid)) {
                // After a lost connection the next query fails too.
                match self.publish_new(feed, listed).await {
                    Ok(()) => has_published = true,
                    // The next review tries again, and a table that has departed was a loss of its own.
                    Err(error)
                        if error.is_transient() || feed.position.catalog.departed.contains(&listed.oid) =>
                    {
                        self.warn_once(feed.subscription, what, format!("{}: {error}", listed.name));
                    }
                    Err(error) => refused.push((*listed, format!("{}: {error}", listed.name))),
                }
            }
            self.miss_tables(feed, what, refused).await?;
            self.recheck(feed).await?;
        }
        self.reviewed_at = Some(Instant::now());
        Ok(has_published)
    }

    /// Blocks if tables have rows whose changes the job does not get, and warns of empty ones. Each has a description.
    async fn miss_tables(
        &mut self,
        feed: &ServerFeed<'_>,
        what: &'static str,
        tables: Vec<(&ListedTable, String)>,
    ) -> CdcResult<()> {
        let mut occurrence = feed.table.name.clone();
        let mut causes = Vec::new();
        for (listed, text) in tables {
            // The size needs no privilege.
            let sql = format!(
                "WITH RECURSIVE tree AS (SELECT {}::oid AS part UNION SELECT inhrelid FROM tree, pg_inherits, pg_class c \
                   WHERE inhparent = part AND c.oid = inhrelid AND relispartition) \
                 SELECT EXISTS (SELECT FROM tree WHERE pg_relation_size(part) > 0)",
                literal(&listed.oid)
            );
            if listed.kind == "f" || self.control.query_row(&sql).await? == ["t"] {
                occurrence += &format!(" {}", listed.name);
                causes.push(text);
            } else {
                self.warn_once(feed.subscription, what, text);
            }
        }
        if causes.is_empty() || self.reported.contains(&occurrence) {
            return Ok(());
        }
        let message = format!(
            "table '{}' is missing the rows of other tables: {}; correct that, or do without those rows, and accept the loss",
            feed.table.name,
            causes.join("; ")
        );
        let loss = Loss::new(what, &occurrence, message);
        feed.subscription
            .warnings
            .block_unless_accepted(&loss)
            .map_err(CdcError)?;
        self.reported.insert(occurrence);
        Ok(())
    }

    async fn publish_new(&mut self, feed: &ServerFeed<'_>, listed: &ListedTable) -> CdcResult<()> {
        let name = &listed.name;
        if feed.position.catalog.departed.contains(&listed.oid) {
            return Err(CdcError::permanent(format!(
                "it was detached or removed from the publication, and the job may still have its rows; {START_AGAIN}"
            )));
        }
        let Some(shape) = self.shape_of(name).await? else {
            return Ok(());
        };
        let is_missing = |column: &&str| find_column(&shape.columns, column).is_none();
        if let Some(column) = feed.table.stored_columns().find(is_missing) {
            return Err(CdcError::permanent(format!("it has no column '{column}'")));
        }
        self.check_shape(feed.subscription, &shape, true).await?;
        self.publish(std::slice::from_ref(name)).await
    }

    /// Warns of writes that PostgreSQL has begun to refuse, and checks tables again whose keys or partitions have changed.
    async fn recheck(&mut self, feed: &ServerFeed<'_>) -> CdcResult<()> {
        let captured = &feed.position.catalog.captured;
        let oids = oid_array(captured.iter().map(|(_, table)| table.oid.as_str()));
        if let Some(settings) = self.publication_settings().await? {
            let mut tables = format!("oid = {oids}");
            if self.access.publication_mode == PublicationMode::AllTables {
                tables = format!(
                    "{tables} OR ({ALL_TABLES} AND (SELECT puballtables FROM pg_publication WHERE pubname = {}))",
                    literal(&self.access.publication)
                );
            }
            let causes = self.refused_writes(&tables, settings).await?;
            let example = || format!("table '{}': {}", feed.table.name, causes.join("; "));
            feed.subscription
                .warnings
                .set(REFUSED_WRITES, causes.len() as u64, example);
        }
        let sql = format!(
            "SELECT c.oid, md5(concat(relreplident, \
               (SELECT string_agg(i.xmin::text, ' ' ORDER BY indexrelid) FROM pg_index i WHERE indrelid = c.oid), \
               (SELECT string_agg(concat(p.oid, p.relreplident), ' ' ORDER BY p.oid) FROM pg_inherits, pg_class p \
                WHERE inhparent = c.oid AND p.oid = inhrelid))) \
             FROM pg_class c WHERE c.oid = {oids}"
        );
        for [oid, keys] in self.control.query(&sql).await? {
            let known = self
                .keys
                .insert((feed.table.name.clone(), oid.clone()), keys.clone());
            if known.is_some_and(|known| known != keys)
                && let Some((name, _)) = captured.iter().find(|(_, table)| table.oid == oid)
                && let Some(shape) = self.shape_of(name).await?
            {
                self.check_shape(feed.subscription, &shape, false).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_named_unless_the_job_gets_their_changes() {
        // A name, which is also the id; the kind; whether it is a partition; and the parent.
        let all = [
            ("parent", "r", false, ""),
            ("child", "r", false, "parent"),
            ("grandchild", "r", false, "child"),
            ("matched", "r", false, "parent"),
            ("root", "p", false, ""),
            ("middle", "p", true, "root"),
            ("local", "r", true, "middle"),
            ("remote", "f", true, "middle"),
            ("other", "r", false, ""),
            ("other_child", "r", false, "other"),
        ]
        .map(|(name, kind, is_partition, parent)| ListedTable {
            name: SourceTableName {
                schema: "s".to_owned(),
                table: name.to_owned(),
            },
            oid: name.to_owned(),
            kind: kind.to_owned(),
            is_partition,
            parents: parent.split_whitespace().map(str::to_owned).collect(),
        });
        let found = unread_descendants(&all, &[&all[0], &all[3], &all[4]]);
        let named: Vec<_> = found
            .iter()
            .filter_map(|(_, text)| text.split(';').next())
            .collect();
        assert_eq!(
            named,
            [
                "s.child inherits from s.parent",
                "s.grandchild inherits from s.parent",
                "s.remote inherits from s.root"
            ]
        );
    }
}
