//! PostgreSQL as the core's database.

pub(super) mod captured;
mod catalog;
mod checks;
mod count;
mod history;
pub(super) mod leftover;
mod pgoutput;
mod publication;
mod relation;
pub(super) mod server;
mod slot;
mod stream;

pub(super) use server::PostgresSource;
pub(super) use slot::SlotDropper;

use crate::core::audit::CountOutcome;
use crate::core::database::CdcDatabase;
use crate::core::error::{CdcError, CdcResult};
use crate::core::log::{LogKind, LogShortfall};
use crate::core::shape::{ChunkKey, SourceTableName, TableShape};
use crate::core::table::{CdcStartup, CdcTable};
use crate::position::{
    ChangeLogPosition, ServerFeed, ServerPosition, ServerSubscription, WalCommit, WalHistory, WalPosition,
};
use holdfast_sql_client::{SqlDialect, WireConnection};
use relation::DescribedRelation;
use server::{XidSnapshot, identity_advice, parse_view};
use stream::WalStream;

/// Only flushed records are streamed, and a query can see an asynchronous commit before that. The commit of an empty message
/// flushes the log without waiting for a standby.
const HIGH_WATERMARK: &str = "SET LOCAL synchronous_commit = local; \
    SELECT CASE WHEN pg_current_wal_flush_lsn() >= pg_current_wal_insert_lsn() THEN pg_current_wal_flush_lsn() \
    ELSE pg_logical_emit_message(true, 'holdfast', '') END";

impl LogKind for PostgresSource {
    type Position = ChangeLogPosition;
    type Transaction = u32;
    type View = XidSnapshot;
    type Relation = DescribedRelation;
    const OMITS_UNCHANGED_VALUES: bool = true;

    fn advice(shortfall: LogShortfall, table: &SourceTableName) -> String {
        let alter = format!(
            "ALTER TABLE {} REPLICA IDENTITY FULL",
            table.sql(SqlDialect::Postgres)
        );
        match shortfall {
            LogShortfall::AbsentValue => format!("it is an unchanged TOAST value; run {alter}"),
            LogShortfall::LookedUpValue => format!("{alter} puts them into the log"),
            LogShortfall::NarrowIdentity => identity_advice(table),
            LogShortfall::InvisibleCommit => "a commit may be waiting for a synchronous replica".to_owned(),
        }
    }
}

impl CdcDatabase for PostgresSource {
    type Log = WalStream;
    type Scan = WireConnection;

    async fn tables(&mut self, table: &CdcTable) -> CdcResult<Vec<SourceTableName>> {
        let all = self.list_tables().await?;
        let own = publication::matching(&all, table);
        Ok(own.iter().map(|listed| listed.name.clone()).collect())
    }

    async fn describe(&mut self, name: &SourceTableName) -> CdcResult<Option<TableShape>> {
        self.shape_of(name).await
    }

    async fn capture(&mut self, subscription: &ServerSubscription, tables: &[TableShape]) -> CdcResult<()> {
        self.check_server(subscription, tables).await?;
        let position = subscription.position.as_ref();
        // A review publishes the tables that have come since the job's start.
        let mut unread: Vec<_> = tables.iter().map(|shape| shape.name.clone()).collect();
        if let Some(position) = position.filter(|_| !subscription.is_fresh()) {
            unread.retain(|name| position.snapshot.tables.contains(name));
        }
        self.publish(&unread).await?;
        // Before there is a slot, which a refused job would leave behind.
        self.check_published(&subscription.table).await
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

    async fn check_tables(&mut self, feeds: &mut [&mut ServerFeed<'_>]) -> CdcResult<Option<XidSnapshot>> {
        // Boxed, since the futures that read the log would each have room for these.
        let view = Box::pin(self.check_catalog(feeds)).await?;
        match Box::pin(self.review(feeds)).await? {
            true => Box::pin(self.check_catalog(feeds)).await.map(Some),
            false => Ok(Some(view)),
        }
    }

    fn is_unchecked(relation: &DescribedRelation, feed: &ServerFeed<'_>) -> bool {
        relation.is_unknown_to(feed)
    }

    fn check_relation(relation: &DescribedRelation, feed: &mut ServerFeed<'_>) -> CdcResult<()> {
        relation.check(feed)
    }

    async fn count_rows(&mut self, name: &SourceTableName) -> CdcResult<CountOutcome<XidSnapshot>> {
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

    fn adopt_position(
        &self,
        subscription: &ServerSubscription,
        mut position: ServerPosition,
    ) -> ServerPosition {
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
        subscriptions: &[ServerSubscription],
    ) -> CdcResult<WalStream> {
        let from = match from {
            ChangeLogPosition::Wal(from) => *from,
            ChangeLogPosition::Binlog(_) => WalPosition::default(),
        };
        let tables = subscriptions.iter().map(|own| own.table.clone());
        self.stream(from, tables.collect()).await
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
        self.poll_earlier_commits().await
    }

    async fn may_snapshot(&mut self, feed: &ServerFeed<'_>) -> CdcResult<bool> {
        self.have_earlier_writers_ended(feed).await
    }

    async fn are_at_most(
        &mut self,
        table: &TableShape,
        keys: &[&ChunkKey],
        bound: &ChunkKey,
    ) -> CdcResult<Vec<bool>> {
        table.ask_are_at_most(keys, bound, &mut self.control).await
    }

    async fn open_scan(&mut self) -> CdcResult<WireConnection> {
        Ok(WireConnection::open(&self.access.database, &self.label, false).await?)
    }

    async fn begin_snapshot(
        &mut self,
        scan: &mut WireConnection,
        table: &TableShape,
    ) -> CdcResult<XidSnapshot> {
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
