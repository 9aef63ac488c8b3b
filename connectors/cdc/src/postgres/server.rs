//! A session's connections to PostgreSQL, and what they ask about tables and transactions.

use crate::core::error::{CdcError, CdcResult};
use crate::core::log::SnapshotView;
use crate::core::rows::RowProjection;
use crate::core::shape::{
    ChunkKeyColumn, ChunkKeyOrder, ChunkKeySorting, SourceColumn, SourceTableName, SourceValueKind,
    TableShape,
};
use crate::core::table::CdcTable;
use crate::options::LogAccess;
use crate::position::{ChangeLogPosition, ServerSubscription, WalCommit, WalHistory, WalPosition};
use crate::sql::with_advice;
use holdfast_dataflow::connector::Changelog;
use holdfast_dataflow::warnings::Warnings;
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::{SqlDialect, WireConnection};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);
/// The job warns when it has waited this long for a transaction.
pub(super) const WAIT_QUIET: Duration = Duration::from_secs(5);
/// A transaction that runs for longer is not in the middle of its commit, unless it waits for a synchronous standby.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct PostgresSource {
    pub(super) access: LogAccess,
    pub(super) label: String,
    pub(super) control: WireConnection,
    /// For each of the job's tables, how far the slot may advance; 0 if not at all.
    pub(super) checkpointed_lsns: Vec<Arc<AtomicU64>>,
    /// The replication connection, until it streams.
    pub(super) replication: Option<WireConnection>,
    /// As `server_version_num`.
    pub(super) version: u32,
    /// The server's identity; its position is not kept current.
    pub(super) server: WalPosition,
    /// The slot's position when it was acquired.
    pub(super) confirmed_lsn: u64,
    /// When the snapshot began to wait for commits, and a transaction id of that time.
    pub(super) earlier_commits: Option<(Instant, String)>,
    /// The positions that the log is known to continue.
    pub(super) verified: Vec<WalPosition>,
    /// When the slot was last advanced by a query.
    pub(super) advanced_at: Option<Instant>,
    pub(super) reviewed_at: Option<Instant>,
    /// The tables that have joined the publication during this session.
    pub(super) newly_published: BTreeSet<SourceTableName>,
    pub(super) earlier_writers: BTreeMap<SourceTableName, EarlierWriters>,
    /// By the script's table and an object id: a digest of the keys and replica identities at the last review.
    pub(super) keys: BTreeMap<(String, String), String>,
    /// Those of a subscription, for what concerns all of them.
    pub(super) warnings: Arc<Warnings>,
    /// The examples of this session's warnings.
    pub(super) reported: BTreeSet<String>,
}

/// The transactions that may have written a table before it was published.
pub(super) struct EarlierWriters {
    /// As SQL literals.
    pub(super) xids: Vec<String>,
    pub(super) since: Instant,
}

/// A query sees exactly the transactions before `xmax` that are not running.
pub(crate) struct XidSnapshot {
    pub xmax: u32,
    pub running: Vec<u32>,
}

impl SnapshotView<u32> for XidSnapshot {
    fn sees(&self, xid: &u32) -> Option<bool> {
        // Transaction ids wrap around.
        Some(xid.wrapping_sub(self.xmax).cast_signed() < 0 && !self.running.contains(xid))
    }
}

pub(super) fn identity_advice(name: &SourceTableName) -> String {
    format!(
        "the REPLICA IDENTITY of {name} logs too few of a row's old values for this query; run ALTER TABLE {} REPLICA \
         IDENTITY FULL, also for each partition, or declare the table's PRIMARY KEY and set 'changelog-mode' = 'upsert'",
        name.sql(SqlDialect::Postgres)
    )
}

pub(super) fn literal(text: &str) -> String {
    SqlDialect::Postgres.literal(text)
}

pub(super) fn quote(name: &str) -> String {
    SqlDialect::Postgres.quote(name)
}

/// SQL that follows `=` to compare with any of these object ids.
pub(super) fn oid_array<'a>(oids: impl Iterator<Item = &'a str>) -> String {
    let oids: Vec<_> = oids.collect();
    format!("ANY ({}::oid[])", literal(&format!("{{{}}}", oids.join(","))))
}

pub(super) fn parse_lsn(text: &str) -> CdcResult<u64> {
    let half = |digits| u64::from_str_radix(digits, 16).ok();
    let lsn = text
        .split_once('/')
        .and_then(|(high, low)| Some((half(high)? << 32) | half(low)?));
    lsn.ok_or_else(|| CdcError::malformed("log position"))
}

/// From `xmin:xmax:running,running`.
pub(super) fn parse_view(text: &str) -> Option<XidSnapshot> {
    // The log has only the lower 32 bits.
    let xid = |digits: &str| u32::try_from(digits.parse::<u64>().ok()? & 0xffff_ffff).ok();
    let mut numbers = text
        .split([':', ','])
        .skip(1)
        .filter(|digits| !digits.is_empty())
        .map(xid);
    Some(XidSnapshot {
        xmax: numbers.next()??,
        running: numbers.collect::<Option<_>>()?,
    })
}

impl PostgresSource {
    pub(crate) async fn connect(
        access: &LogAccess,
        label: &str,
        checkpointed_lsns: Vec<Arc<AtomicU64>>,
    ) -> CdcResult<Self> {
        let mut control = WireConnection::open(&access.database, label, false).await?;
        let [version] = control
            .query_row("SET default_transaction_read_only = off; SHOW server_version_num")
            .await?;
        Ok(Self {
            access: access.clone(),
            label: label.to_owned(),
            control,
            checkpointed_lsns,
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

    pub(super) async fn shape_of(&mut self, name: &SourceTableName) -> CdcResult<Option<TableShape>> {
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

    pub(super) async fn poll_earlier_commits(&mut self) -> CdcResult<bool> {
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

    pub(super) fn position(&self, lsn: u64, last: WalCommit) -> WalPosition {
        WalPosition {
            lsn,
            history: self.server.history.map(|history| WalHistory { last, ..history }),
            ..self.server
        }
    }

    pub(super) async fn replication(&mut self) -> CdcResult<&mut WireConnection> {
        let connection = self.take_replication().await?;
        Ok(self.replication.insert(connection))
    }

    pub(super) async fn take_replication(&mut self) -> CdcResult<WireConnection> {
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

    pub(super) async fn identify(&mut self) -> CdcResult<WalPosition> {
        let [system, timeline, lsn] = self.replication().await?.query_row("IDENTIFY_SYSTEM").await?;
        let number = |text: &str| text.parse().map_err(|_| CdcError::malformed("system identifier"));
        Ok(WalPosition {
            lsn: parse_lsn(&lsn)?,
            system: number(&system)?,
            timeline: number(&timeline)?,
            history: None,
        })
    }

    pub(super) async fn query_position(&mut self, sql: &str) -> CdcResult<ChangeLogPosition> {
        let [lsn] = self.control.query_row(sql).await?;
        Ok(ChangeLogPosition::Wal(WalPosition {
            lsn: parse_lsn(&lsn)?,
            ..self.server
        }))
    }

    pub(super) fn warn_once(&mut self, subscription: &ServerSubscription, what: &str, example: String) {
        let example = format!("table '{}': {example}", subscription.table.name);
        if self.reported.insert(example.clone()) {
            subscription.warnings.report(what, 1, || example);
        }
    }

    /// A transaction id after those of all transactions that have written something by now.
    pub(super) async fn new_xid(&mut self) -> CdcResult<String> {
        // A query that happens to prune a page of the catalog would itself wait for a synchronous standby.
        let sql = "SET LOCAL synchronous_commit = local; SELECT txid_current()";
        let [xid] = self.control.query_row(sql).await?;
        Ok(xid)
    }

    pub(super) async fn have_ended_up_to(&mut self, xid: &str) -> CdcResult<bool> {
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
    pub(super) async fn check_shape(
        &mut self,
        subscription: &ServerSubscription,
        shape: &TableShape,
        is_new: bool,
    ) -> CdcResult<()> {
        let table = &subscription.table;
        let projection = RowProjection::new(table, &shape.name, &shape.columns, &Zone::UTC.into());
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
