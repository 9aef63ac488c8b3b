//! PostgreSQL as a source of changes: its catalog, and the snapshots of its transactions.

mod catalog;
mod count;
mod history;
pub(super) mod pgoutput;
mod publication;
mod relation;
mod slot;
mod stream;

pub(super) use catalog::CapturedTable;
pub(super) use history::WalHistory;
pub(super) use relation::DescribedRelation;
pub(super) use slot::SlotDropper;

use super::audit::CountOutcome;
use super::database::{CdcDatabase, SnapshotView};
use super::error::{CdcError, CdcResult, with_advice};
use super::feed::{TableFeed, identity_advice};
use super::hub::CdcSubscription;
use super::position::{CdcPosition, ChangeLogPosition, WalPosition};
use super::rows::RowProjection;
use super::shape::{
    ChunkKeyColumn, ChunkKeyOrder, ChunkKeySorting, SourceColumn, SourceTableName, SourceValueKind,
    TableShape,
};
use super::table::{CdcStartup, CdcTable, LogAccess};
use history::WalCommit;
use holdfast_dataflow::connector::Changelog;
use holdfast_dataflow::warnings::Warnings;
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::{SqlDialect, WireConnection};
use publication::EarlierWriters;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use stream::{ANY_STANDBY_COUNTS, WalStream};

const POLL_PAUSE: Duration = Duration::from_millis(20);
/// The job warns when it has waited this long for a transaction.
const WAIT_QUIET: Duration = Duration::from_secs(5);
/// A transaction that runs for longer is not in the middle of its commit, unless it waits for a synchronous standby.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Only flushed records are streamed, and a query can see an asynchronous commit before that. The commit of an empty message
/// flushes the log without waiting for a standby.
const HIGH_WATERMARK: &str = "SET LOCAL synchronous_commit = local; \
    SELECT CASE WHEN pg_current_wal_flush_lsn() >= pg_current_wal_insert_lsn() THEN pg_current_wal_flush_lsn() \
    ELSE pg_logical_emit_message(true, 'holdfast', '') END";

pub(super) struct PostgresSource {
    access: LogAccess,
    label: String,
    control: WireConnection,
    /// The replication connection, until it streams.
    replication: Option<WireConnection>,
    /// As `server_version_num`.
    version: u32,
    /// The server's identity; its position is not kept current.
    server: WalPosition,
    /// The slot's position when it was acquired.
    confirmed_lsn: u64,
    /// When the snapshot began to wait for commits, and a transaction id of that time.
    earlier_commits: Option<(Instant, String)>,
    /// The positions that the log is known to continue.
    verified: Vec<WalPosition>,
    /// When the slot was last advanced by a query.
    advanced_at: Option<Instant>,
    reviewed_at: Option<Instant>,
    /// The tables that have joined the publication during this session.
    newly_published: BTreeSet<SourceTableName>,
    earlier_writers: BTreeMap<SourceTableName, EarlierWriters>,
    /// By the script's table and an object id: a digest of the keys and replica identities at the last review.
    keys: BTreeMap<(String, String), String>,
    /// Those of a subscription, for what concerns all of them.
    warnings: Arc<Warnings>,
    /// The examples of this session's warnings.
    reported: BTreeSet<String>,
}

fn literal(text: &str) -> String {
    SqlDialect::Postgres.literal(text)
}

fn quote(name: &str) -> String {
    SqlDialect::Postgres.quote(name)
}

/// SQL that follows `=` to compare with any of these object ids.
fn oid_array<'a>(oids: impl Iterator<Item = &'a str>) -> String {
    let oids: Vec<_> = oids.collect();
    format!("ANY ({}::oid[])", literal(&format!("{{{}}}", oids.join(","))))
}

fn parse_lsn(text: &str) -> CdcResult<u64> {
    let half = |digits| u64::from_str_radix(digits, 16).ok();
    let lsn = text
        .split_once('/')
        .and_then(|(high, low)| Some((half(high)? << 32) | half(low)?));
    lsn.ok_or_else(|| CdcError::malformed("log position"))
}

/// From `xmin:xmax:running,running`.
fn parse_view(text: &str) -> Option<SnapshotView> {
    // The log has only the lower 32 bits.
    let xid = |digits: &str| u32::try_from(digits.parse::<u64>().ok()? & 0xffff_ffff).ok();
    let mut numbers = text
        .split([':', ','])
        .skip(1)
        .filter(|digits| !digits.is_empty())
        .map(xid);
    Some(SnapshotView::Xids {
        xmax: numbers.next()??,
        running: numbers.collect::<Option<_>>()?,
    })
}

impl PostgresSource {
    async fn replication(&mut self) -> CdcResult<&mut WireConnection> {
        let connection = self.take_replication().await?;
        Ok(self.replication.insert(connection))
    }

    async fn take_replication(&mut self) -> CdcResult<WireConnection> {
        if let Some(connection) = self.replication.take() {
            return Ok(connection);
        }
        let opened = WireConnection::open(&self.access.database, &self.label, true).await;
        opened.map_err(|error| {
            with_advice(
                error,
                "the user needs the right to replicate: run ALTER ROLE … REPLICATION",
            )
        })
    }

    async fn identify(&mut self) -> CdcResult<WalPosition> {
        let [system, timeline, lsn] = self.replication().await?.query_row("IDENTIFY_SYSTEM").await?;
        let number = |text: &str| text.parse().map_err(|_| CdcError::malformed("system identifier"));
        Ok(WalPosition {
            lsn: parse_lsn(&lsn)?,
            system: number(&system)?,
            timeline: number(&timeline)?,
            history: None,
        })
    }

    async fn query_position(&mut self, sql: &str) -> CdcResult<ChangeLogPosition> {
        let [lsn] = self.control.query_row(sql).await?;
        Ok(ChangeLogPosition::Wal(WalPosition {
            lsn: parse_lsn(&lsn)?,
            ..self.server
        }))
    }

    fn warn_once(&mut self, subscription: &CdcSubscription, what: &str, example: String) {
        let example = format!("table '{}': {example}", subscription.table.name);
        if self.reported.insert(example.clone()) {
            subscription.warnings.report(what, 1, || example);
        }
    }

    /// A transaction id after those of all transactions that have written something by now.
    async fn new_xid(&mut self) -> CdcResult<String> {
        // A query that happens to prune a page of the catalog would itself wait for a synchronous standby.
        let sql = "SET LOCAL synchronous_commit = local; SELECT txid_current()";
        let [xid] = self.control.query_row(sql).await?;
        Ok(xid)
    }

    async fn have_ended_up_to(&mut self, xid: &str) -> CdcResult<bool> {
        let sql = format!(
            "SELECT txid_snapshot_xmin(txid_current_snapshot()) > {}",
            literal(xid)
        );
        Ok(self.control.query_row(&sql).await? == ["t"])
    }

    /// The index that cuts a table into chunks: its replica identity, else its primary key, else another unique index. It
    /// must have the order that `ORDER BY` gives its columns, or each chunk would sort the rest of the table.
    async fn key(&mut self, oid: &str) -> CdcResult<Vec<ChunkKeyColumn>> {
        let sql = format!(
            "WITH best AS (SELECT (indkey::int2[])[0:coalesce((to_jsonb(i) ->> 'indnkeyatts')::int, indnatts) - 1] AS columns, \
               indoption::int2[] AS sortings, NOT EXISTS (SELECT FROM pg_attribute a, pg_opclass o, \
                 unnest(indkey::int2[], indcollation::oid[], indclass::oid[], indoption::int2[]) \
                   AS p (n, sorter, class_id, flags) \
                 WHERE a.attrelid = indrelid AND a.attnum = p.n AND o.oid = p.class_id \
                 AND (a.attcollation <> p.sorter OR NOT o.opcdefault OR p.flags NOT IN (0, 3))) AS is_ordered \
               FROM pg_index i WHERE indrelid = {oid} AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL \
               AND indexprs IS NULL AND (indisprimary OR NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid \
               AND attnum = ANY (indkey) AND NOT attnotnull)) \
               ORDER BY indisreplident DESC, indisprimary DESC, is_ordered DESC, indexrelid LIMIT 1) \
             SELECT attname, format_type(atttypid, atttypmod), nullif(attcollation, 0)::oid, \
               (SELECT format('%s.%I', collnamespace::regnamespace, collname) FROM pg_collation c WHERE c.oid = attcollation), \
               sortings[place - 1] = 3 \
             FROM best, unnest(columns) WITH ORDINALITY AS k (number, place), pg_attribute \
             WHERE attrelid = {oid} AND attnum = number AND is_ordered ORDER BY place"
        );
        let column =
            |[name, type_name, has_collation, collation, is_descending]: [String; 5]| ChunkKeyColumn {
                name,
                order: match type_name.as_str() {
                    "smallint" | "integer" | "bigint" => ChunkKeyOrder::Integer,
                    "uuid" | "bytea" => ChunkKeyOrder::Bytes,
                    _ => ChunkKeyOrder::Server,
                },
                cast: match has_collation.is_empty() {
                    true => (String::new(), format!("::{type_name}")),
                    false => (String::new(), format!("::{type_name} COLLATE {collation}")),
                },
                sorting: ChunkKeySorting {
                    collation,
                    is_descending: is_descending == "t",
                },
            };
        Ok(self.control.query(&sql).await?.into_iter().map(column).collect())
    }

    /// Under a deferrable constraint two rows can have the same key for a moment, and the log shows that moment.
    async fn check_deferrable(
        &mut self,
        table: &CdcTable,
        shape: &TableShape,
        key: &[usize],
    ) -> CdcResult<()> {
        if key.is_empty() || table.changelog == Changelog::Append {
            return Ok(());
        }
        let names: Vec<_> = key
            .iter()
            .map(|index| literal(&shape.columns[*index].name))
            .collect();
        let sql = format!(
            "SELECT indimmediate, indexrelid::regclass FROM pg_index i WHERE indrelid = {}::regclass AND indisunique \
             AND indisvalid AND indpred IS NULL AND indexprs IS NULL AND NOT EXISTS (SELECT FROM pg_attribute \
               WHERE attrelid = indrelid AND attname NOT IN ({}) \
               AND attnum = ANY ((indkey::int2[])[0:coalesce((to_jsonb(i) ->> 'indnkeyatts')::int, indnatts) - 1])) \
             ORDER BY 1",
            literal(&shape.name.sql(SqlDialect::Postgres)),
            names.join(", ")
        );
        match self.control.query(&sql).await?.pop() {
            Some([is_immediate, index]) if is_immediate == "f" => Err(CdcError::permanent(format!(
                "table '{}': the key {index} of {} is DEFERRABLE, so the log can have two rows with the same key; make the \
                 constraint NOT DEFERRABLE, or remove the PRIMARY KEY from the script and use REPLICA IDENTITY FULL",
                table.name, shape.name
            ))),
            _ => Ok(()),
        }
    }

    /// The partitions decide which old values are logged, and their root how the log labels them.
    async fn narrow_partition(&mut self, name: &SourceTableName) -> CdcResult<Option<String>> {
        if self.version < 120_000 {
            return Ok(None);
        }
        let sql = format!(
            "SELECT relid FROM pg_class root, pg_partition_tree(root.oid), pg_class part WHERE root.oid = {}::regclass \
             AND root.relkind = 'p' AND root.relreplident = 'f' AND isleaf AND part.oid = relid AND part.relreplident <> 'f'",
            literal(&name.sql(SqlDialect::Postgres))
        );
        Ok(self
            .control
            .query::<1>(&sql)
            .await?
            .pop()
            .map(|[partition]| partition))
    }

    /// Checks that the log will have the keys and old values that the job needs. `is_new` if it has not read the table yet.
    async fn check_shape(
        &mut self,
        subscription: &CdcSubscription,
        shape: &TableShape,
        is_new: bool,
    ) -> CdcResult<()> {
        let table = &subscription.table;
        let projection = RowProjection::new(table, &shape.name, &shape.columns, Zone::UTC);
        self.check_deferrable(table, shape, &projection.primary_key)
            .await?;
        let has_key = projection
            .primary_key
            .iter()
            .all(|index| shape.columns[*index].is_identity);
        if table.retracts_by_key && has_key {
            return Ok(());
        }
        let what = "tables whose first UPDATE or DELETE will stop the job";
        if !shape.columns.iter().all(|column| column.is_identity) {
            self.warn_once(subscription, what, identity_advice(&shape.name));
        } else if let Some(partition) = self.narrow_partition(&shape.name).await? {
            let text = format!(
                "a partition of {} has another replica identity; run ALTER TABLE {partition} REPLICA IDENTITY FULL",
                shape.name
            );
            if is_new {
                return Err(CdcError::permanent(text));
            }
            self.warn_once(subscription, what, text);
        }
        Ok(())
    }
}

impl CdcDatabase for PostgresSource {
    type Log = WalStream;

    async fn connect(access: &LogAccess, label: &str) -> CdcResult<Self> {
        let mut control = WireConnection::open(&access.database, label, false).await?;
        let [version] = control
            .query_row("SET default_transaction_read_only = off; SHOW server_version_num")
            .await?;
        Ok(Self {
            access: access.clone(),
            label: label.to_owned(),
            control,
            replication: None,
            version: version.parse().unwrap_or_default(),
            server: WalPosition::default(),
            confirmed_lsn: 0,
            earlier_commits: None,
            verified: Vec::new(),
            advanced_at: None,
            reviewed_at: None,
            newly_published: BTreeSet::new(),
            earlier_writers: BTreeMap::new(),
            keys: BTreeMap::new(),
            warnings: Arc::default(),
            reported: BTreeSet::new(),
        })
    }

    fn control(&mut self) -> &mut WireConnection {
        &mut self.control
    }

    async fn tables(&mut self, table: &CdcTable) -> CdcResult<Vec<SourceTableName>> {
        let all = self.list_tables().await?;
        let own = publication::matching(&all, table);
        Ok(own.iter().map(|listed| listed.name.clone()).collect())
    }

    async fn describe(&mut self, name: &SourceTableName) -> CdcResult<Option<TableShape>> {
        let qualified = name.sql(SqlDialect::Postgres);
        let sql = format!(
            "SELECT oid, relkind, relreplident FROM pg_class WHERE oid = to_regclass({})",
            literal(&qualified)
        );
        let Some([oid, kind, identity]) = self.control.query(&sql).await?.pop() else {
            return Ok(None);
        };
        let oid = literal(&oid);
        // Generated columns are not in the log.
        let sql = format!(
            "SELECT attname, EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND attnum = ANY (indkey) AND indimmediate \
               AND CASE {} WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) \
             FROM pg_attribute a WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped \
             AND coalesce(to_jsonb(a) ->> 'attgenerated', '') = '' ORDER BY attnum",
            literal(&identity)
        );
        let column = |[name, is_identity]: [String; 2]| SourceColumn {
            name,
            kind: SourceValueKind::Plain,
            is_identity: identity == "f" || is_identity == "t",
        };
        Ok(Some(TableShape {
            dialect: SqlDialect::Postgres,
            name: name.clone(),
            relation: if kind == "p" {
                qualified
            } else {
                format!("ONLY {qualified}")
            },
            columns: self.control.query(&sql).await?.into_iter().map(column).collect(),
            key: self.key(&oid).await?,
            is_transactional: true,
        }))
    }

    async fn capture(&mut self, subscription: &CdcSubscription, tables: &[TableShape]) -> CdcResult<()> {
        let sql = format!("SELECT current_setting('wal_level'), pg_is_in_recovery(), {ANY_STANDBY_COUNTS}");
        let [level, is_standby, would_be_standby] = self.control.query_row(&sql).await?;
        if is_standby == "t" {
            return Err(CdcError::transient(
                "the server is a standby; 'hostname' must name the primary".to_owned(),
            ));
        }
        if level != "logical" {
            return Err(CdcError::permanent(format!(
                "the server has wal_level = {level}; run ALTER SYSTEM SET wal_level = logical, and restart it"
            )));
        }
        self.warnings = subscription.warnings.clone();
        if would_be_standby == "t" {
            let text = "synchronous_standby_names has *, so the job reports no flush_lsn and reconnects once a minute to advance \
                        its slot; list the standbys by name";
            let what = "servers that would take the job for a synchronous standby";
            self.warn_once(subscription, what, text.to_owned());
        }
        let table = &subscription.table;
        let position = subscription.position.as_ref();
        for shape in tables {
            self.check_shape(subscription, shape, position.is_none()).await?;
        }
        // A review publishes the tables that have come since the job's start.
        let mut unread: Vec<_> = tables.iter().map(|shape| shape.name.clone()).collect();
        if let Some(position) = position.filter(|_| !subscription.is_fresh()) {
            unread.retain(|name| position.snapshot.tables.contains(name));
        }
        self.publish(&unread).await?;
        // Before there is a slot, which a refused job would leave behind.
        let published = self.published().await?;
        let mut own = published.iter().filter(|listed| table.matches(&listed.name));
        own.try_for_each(|listed| listed.check(table))
    }

    async fn prepare_log(&mut self, has_position: bool) -> CdcResult<()> {
        let sql = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
        let [started_us] = self.control.query_row(sql).await?;
        let history = WalHistory {
            version: self.version / 10_000,
            started_us: started_us
                .parse()
                .map_err(|_| CdcError::malformed("start time"))?,
            last: WalCommit::default(),
        };
        self.server = WalPosition {
            history: Some(history),
            ..self.identify().await?
        };
        self.confirmed_lsn = match self.access.has_temporary_slot {
            true => self.create_temporary_slot(has_position).await?,
            false => self.acquire_slot(has_position).await?,
        };
        Ok(())
    }

    async fn check_tables(&mut self, feeds: &mut [TableFeed<'_>]) -> CdcResult<Option<SnapshotView>> {
        // Boxed, since the futures that read the log would each have room for these.
        let view = Box::pin(self.check_catalog(feeds)).await?;
        match Box::pin(self.review(feeds)).await? {
            true => Box::pin(self.check_catalog(feeds)).await.map(Some),
            false => Ok(Some(view)),
        }
    }

    async fn count_rows(&mut self, name: &SourceTableName) -> CdcResult<CountOutcome> {
        self.count(name).await
    }

    async fn start_position(&mut self, startup: &CdcStartup) -> CdcResult<ChangeLogPosition> {
        let lsn = match startup {
            CdcStartup::Earliest => self.confirmed_lsn,
            _ => self.identify().await?.lsn.max(self.confirmed_lsn),
        };
        Ok(ChangeLogPosition::Wal(
            self.position(lsn, WalCommit::none_since(lsn)),
        ))
    }

    fn adopt_position(&self, subscription: &CdcSubscription, mut position: CdcPosition) -> CdcPosition {
        self.follow_upgrade(subscription, &mut position);
        position
    }

    async fn check_position(&mut self, position: &ChangeLogPosition) -> CdcResult<()> {
        match position {
            ChangeLogPosition::Wal(position) => self.check_history(position).await,
            ChangeLogPosition::Binlog(_) => Err(CdcError::permanent(
                "the job's position is one of MySQL".to_owned(),
            )),
        }
    }

    async fn open_log(
        &mut self,
        from: &ChangeLogPosition,
        subscriptions: &[CdcSubscription],
    ) -> CdcResult<WalStream> {
        let from = match from {
            ChangeLogPosition::Wal(from) => *from,
            ChangeLogPosition::Binlog(_) => WalPosition::default(),
        };
        let readers = subscriptions
            .iter()
            .map(|subscription| (subscription.table.clone(), subscription.link.clone()))
            .collect();
        self.stream(from, readers).await
    }

    async fn rewind(&mut self, log: &mut WalStream) -> CdcResult<()> {
        self.advance_slot(log).await
    }

    async fn high_watermark(&mut self) -> CdcResult<ChangeLogPosition> {
        self.query_position(HIGH_WATERMARK).await
    }

    async fn log_end(&mut self) -> CdcResult<ChangeLogPosition> {
        self.query_position("SELECT pg_current_wal_flush_lsn()").await
    }

    async fn sees_earlier_commits(&mut self) -> CdcResult<bool> {
        let (since, xid) = match self.earlier_commits.clone() {
            Some(earlier) => earlier,
            None => {
                let xid = self.new_xid().await?;
                self.earlier_commits.insert((Instant::now(), xid)).clone()
            }
        };
        if since.elapsed() < COMMIT_TIMEOUT {
            return self.have_ended_up_to(&xid).await;
        }
        // Without pg_read_all_stats, the state of another user's session is hidden.
        let may_wait_for_standby = format!(
            "SELECT 1 FROM pg_stat_activity WHERE current_setting('synchronous_standby_names') <> '' \
             AND datname = current_database() AND (wait_event = 'SyncRep' OR state IS NULL) \
             AND age(backend_xid) > age(({}::bigint & 4294967295)::text::xid)",
            literal(&xid)
        );
        Ok(self.control.rows(&may_wait_for_standby).await?.is_empty())
    }

    async fn may_snapshot(&mut self, feed: &TableFeed<'_>) -> CdcResult<bool> {
        self.have_earlier_writers_ended(feed).await
    }

    async fn begin_snapshot(
        &mut self,
        scan: &mut WireConnection,
        table: &TableShape,
    ) -> CdcResult<SnapshotView> {
        // Every SELECT takes this lock, which blocks no reader and no writer. Taken before the snapshot, it keeps a table that
        // ALTER TABLE rewrites from appearing empty.
        let sql = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE {} IN ACCESS SHARE MODE; SELECT txid_current_snapshot()",
            table.relation
        );
        let [view] = scan.query_row(&sql).await?;
        parse_view(&view).ok_or_else(|| CdcError::malformed("transaction snapshot"))
    }
}
