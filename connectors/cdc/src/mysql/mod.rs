//! MySQL and MariaDB as the core's database.

mod binlog;
pub(super) mod cascades;
mod catalog;
mod checks;
mod commits;
pub(super) mod gtid;
mod history;
mod json;
mod labels;
pub(super) mod layout;
mod look_ahead;
mod metadata;
mod payload;
mod print;
mod query_event;
mod rows_event;
mod server;
mod statement;
mod stream;
mod tokens;
mod transaction;
mod value;
mod visibility;
mod zone;

pub(super) use server::MySqlSource;

use crate::core::database::CdcDatabase;
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::log::{ChangeLog, ChangeLogEvent, LogKind, LogShortfall, LoggedChange};
use crate::core::shape::{
    ChunkKey, ChunkKeyColumn, ChunkKeyOrder, ChunkKeySorting, SourceColumn, SourceTableName, TableShape,
};
use crate::core::table::{CdcStartup, CdcTable};
use crate::core::zone::SourceZone;
use crate::options::BinlogStart;
use crate::position::{BinlogPosition, ChangeLogPosition, ServerFeed, ServerSubscription};
use crate::sql::fill_within;
use binlog::BinlogDecoder;
use holdfast_sql_client::{SqlDialect, WireConnection};
use layout::BinlogColumn;
use server::{PREPARED_ID_BITS, literal};
use std::sync::Arc;
use std::time::Duration;
use stream::{BinlogStream, BinlogSubscriber, FIRST_EVENT, request_binlog, warn};
use value::BinlogEncoding;
use visibility::{BinlogTransaction, BinlogView};

/// `None` if the column's order cannot be expressed by comparisons with its text.
fn key_column(column: &BinlogColumn, collation: &str, is_descending: bool) -> Option<ChunkKeyColumn> {
    let cast = |to: &str| ("CAST(_utf8mb4 ".to_owned(), format!(" AS {to})"));
    let (order, cast) = match column.base_type() {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => {
            (ChunkKeyOrder::Integer, Default::default())
        }
        "binary" | "varbinary" => (ChunkKeyOrder::Bytes, Default::default()),
        "date" => (ChunkKeyOrder::Bytes, cast("DATE")),
        "datetime" | "timestamp" => (ChunkKeyOrder::Bytes, cast("DATETIME(6)")),
        "time" => (ChunkKeyOrder::Server, cast("TIME(6)")),
        "decimal" => (ChunkKeyOrder::Server, cast(column.column_type.split(' ').next()?)),
        own @ ("uuid" | "inet4" | "inet6") => (ChunkKeyOrder::Server, cast(own)),
        "char" | "varchar" if BinlogEncoding::of(column) != BinlogEncoding::Skipped => {
            let quote = |name| SqlDialect::MySql.quote(name);
            let after = format!(" USING {}) COLLATE {}", quote(&column.charset), quote(collation));
            (ChunkKeyOrder::Server, ("CONVERT(_utf8mb4 ".to_owned(), after))
        }
        _ => return None,
    };
    Some(ChunkKeyColumn {
        name: column.name.clone(),
        order,
        cast,
        sorting: ChunkKeySorting {
            collation: collation.to_owned(),
            is_descending,
        },
    })
}

impl LogKind for MySqlSource {
    type Position = ChangeLogPosition;
    type Transaction = BinlogTransaction;
    type View = BinlogView;
    type Relation = std::convert::Infallible;
    const OMITS_UNCHANGED_VALUES: bool = false;

    fn advice(shortfall: LogShortfall, _: &SourceTableName) -> String {
        String::from(match shortfall {
            LogShortfall::InvisibleCommit => {
                "a commit may be waiting for a synchronous replica, or an XA transaction is prepared; on MySQL and with MyISAM \
                 or Aria, a table without a primary key needs a pause in its writes"
            }
            LogShortfall::AbsentValue | LogShortfall::LookedUpValue | LogShortfall::NarrowIdentity => {
                "it was written without binlog_row_image = FULL, or its type or character set is not supported, or its ENUM or \
                 SET label, sign or character set at that time is not known (binlog_row_metadata = FULL logs them)"
            }
        })
    }
}

impl CdcDatabase for MySqlSource {
    type Log = BinlogStream;
    type Scan = WireConnection;

    fn zone(&self) -> SourceZone {
        self.zone.clone()
    }

    async fn tables(&mut self, table: &CdcTable) -> CdcResult<Vec<SourceTableName>> {
        let all = self.base_tables().await?.into_iter();
        all.filter(|(name, _)| table.matches(name))
            .map(|(name, kind)| match kind.as_str() {
                "BASE TABLE" => Ok(name),
                _ => Err(CdcError::permanent(format!(
                    "table '{}': {name} is system-versioned, which is not supported because the binlog mixes its history with \
                     its rows; read it with the connector 'jdbc', or remove its history with \
                     ALTER TABLE {} DROP SYSTEM VERSIONING",
                    table.name,
                    name.sql(SqlDialect::MySql)
                ))),
            })
            .collect()
    }

    async fn describe(&mut self, name: &SourceTableName) -> CdcResult<Option<TableShape>> {
        let columns = self.columns(name).await?;
        if columns.is_empty() {
            return Ok(None);
        }
        let sql = format!(
            "SELECT INDEX_NAME, COLUMN_NAME, NULLABLE = 'YES' OR SUB_PART IS NOT NULL OR INDEX_TYPE = 'HASH', `COLLATION` \
             FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {} \
             AND TABLE_NAME = {} AND NON_UNIQUE = 0 ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX",
            literal(&name.schema),
            literal(&name.table)
        );
        let parts = self.control.query::<4>(&sql).await?;
        // An index of prefixes or hashes has no order, so each chunk would sort the rest of the table.
        let part = |[_, name, is_unusable, direction]: &[String; 4]| {
            let (column, collation) = columns
                .iter()
                .find(|(column, _)| column.is_named(name) && is_unusable != "1")?;
            key_column(column, collation, direction == "D")
        };
        let key = parts
            .chunk_by(|a, b| a[0] == b[0])
            .find_map(|index| index.iter().map(part).collect::<Option<Vec<_>>>());
        let columns: Vec<_> = columns.into_iter().map(|(column, _)| column).collect();
        let column = |column: &BinlogColumn| SourceColumn {
            name: column.name.clone(),
            kind: column.kind(),
            is_identity: true,
        };
        let without_transactions = format!(
            "SELECT 1 FROM information_schema.TABLES JOIN information_schema.ENGINES USING (ENGINE) \
             WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND TRANSACTIONS = 'NO'",
            literal(&name.schema),
            literal(&name.table)
        );
        let shape = TableShape {
            dialect: SqlDialect::MySql,
            name: name.clone(),
            relation: name.sql(SqlDialect::MySql),
            columns: columns.iter().map(column).collect(),
            key: key.unwrap_or_default(),
            is_transactional: self.control.rows(&without_transactions).await?.is_empty(),
        };
        self.described.insert(name.clone(), columns);
        Ok(Some(shape))
    }

    async fn capture(&mut self, subscription: &ServerSubscription, tables: &[TableShape]) -> CdcResult<()> {
        let names: Vec<_> = tables.iter().map(|shape| &shape.name).collect();
        self.warnings = subscription.warnings.clone();
        self.check_subscription(subscription, &names).await
    }

    async fn prepare_log(&mut self, _has_position: bool) -> CdcResult<()> {
        for (name, needed) in [
            ("log_bin", "ON"),
            ("binlog_format", "ROW"),
            ("binlog_row_image", "FULL"),
            ("log_bin_compress", "OFF"),
        ] {
            if let Some(value) = self.variables.get(name).filter(|value| *value != needed) {
                return Err(CdcError::permanent(format!(
                    "the server has {name} = {value}; set it to {needed}"
                )));
            }
        }
        Ok(())
    }

    async fn check_tables(&mut self, feeds: &mut [&mut ServerFeed<'_>]) -> CdcResult<Option<BinlogView>> {
        // It notices a reset that the stream does not show.
        self.binlog_end().await?;
        self.check_settings(feeds).await?;
        Ok(None)
    }

    async fn start_position(&mut self, startup: &CdcStartup) -> CdcResult<ChangeLogPosition> {
        Ok(ChangeLogPosition::Binlog(match startup {
            CdcStartup::Earliest => BinlogPosition {
                offset: FIRST_EVENT,
                ..self.binlog_files().await?.into_iter().next().unwrap_or_default()
            },
            CdcStartup::Timestamp { epoch_ms } => self.position_at(*epoch_ms).await?,
            CdcStartup::Offset { .. } => match self.access.binlog_start.clone().unwrap_or_default() {
                // A file beside the GTIDs may be that of another server.
                BinlogStart {
                    gtids: gtids @ Some(_),
                    ..
                } => BinlogPosition {
                    gtids,
                    ..self.at(String::new(), FIRST_EVENT)
                },
                BinlogStart { file, offset, .. } => self.at(file, FIRST_EVENT.max(offset)),
            },
            _ => BinlogPosition {
                gtids: self.gtids().await?,
                ..self.binlog_end().await?
            },
        }))
    }

    async fn check_position(&mut self, position: &ChangeLogPosition) -> CdcResult<()> {
        let ChangeLogPosition::Binlog(position) = position else {
            return Err(CdcError::permanent(
                "the job's position is one of PostgreSQL".to_owned(),
            ));
        };
        self.check_history(position).await?;
        self.starts_at_gtids &= position.gtids.is_some();
        match &position.gtids {
            Some(own)
                if self
                    .gtids()
                    .await?
                    .is_some_and(|executed| !executed.includes(own)) =>
            {
                let lack = format!("the server lacks transactions that the job has read ({own})");
                // The server of the position has them in its binlog, and a replica may still catch up.
                if position.server == self.server.id || self.is_replicating().await? {
                    return Err(CdcError::transient(format!(
                        "{lack}: they wait for a semi-synchronous replica, or it is a replica that lags"
                    )));
                }
                Err(CdcError::permanent(format!(
                    "{lack}, and does not replicate: a database failover or a restored backup has lost them; {START_AGAIN}"
                )))
            }
            None if position.server != self.server.id => Err(CdcError::permanent(format!(
                "the job's position {}:{} belongs to another server; only a job that started with GTIDs can follow a \
                 database failover; {START_AGAIN}",
                position.file, position.offset
            ))),
            _ => Ok(()),
        }
    }

    async fn open_log(
        &mut self,
        from: &ChangeLogPosition,
        subscriptions: &[ServerSubscription],
    ) -> CdcResult<BinlogStream> {
        let mut from = if let ChangeLogPosition::Binlog(from) = from {
            from.clone()
        } else {
            BinlogPosition::default()
        };
        // A table that starts at an earlier point gets its layout with its first change.
        let starts_now = |subscription: &ServerSubscription| {
            let is_current = matches!(
                subscription.table.startup,
                CdcStartup::Initial | CdcStartup::Latest
            );
            subscription.position.is_none() && (is_current || subscription.skipped_log.is_some())
        };
        let is_fresh = |name: &&SourceTableName| {
            subscriptions
                .iter()
                .any(|subscription| starts_now(subscription) && subscription.table.matches(name))
        };
        let mut fresh: Vec<_> = self.described.keys().filter(is_fresh).cloned().collect();
        if subscriptions.iter().all(starts_now) {
            // Asked again after the start position is known: an ALTER TABLE can be applied twice, but must not be missed.
            for name in std::mem::take(&mut fresh) {
                let layout = self.current_layout(&name).await?;
                Arc::make_mut(&mut from.layouts).insert_captured(layout);
            }
        }
        if self.logs_cascades() {
            from.cascading_keys = Arc::default();
        }
        let tables = subscriptions
            .iter()
            .map(|subscription| subscription.table.clone());
        let mut decoder = BinlogDecoder::new(self.server.clone(), tables.collect(), from);
        self.add_cascading_keys(&mut decoder).await?;
        let subscriber = |subscription: &ServerSubscription| BinlogSubscriber {
            table: subscription.table.clone(),
            warnings: subscription.warnings.clone(),
        };
        let mut log = BinlogStream {
            main: self.reader(decoder, self.replica_id).await?,
            prepared: None,
            subscribers: subscriptions.iter().map(subscriber).collect(),
        };
        // The other tables make the log begin earlier.
        for name in fresh {
            self.explain(&mut log, &name).await?;
        }
        if let Some(gap) = self.start_gap.take() {
            log.main
                .decoder
                .warnings
                .insert("start times from before the server's first binlog file", gap);
        }
        Ok(log)
    }

    async fn explain(&mut self, log: &mut BinlogStream, name: &SourceTableName) -> CdcResult<()> {
        let mut layout = self.current_layout(name).await?;
        let decoder = &mut log.active().decoder;
        if decoder.lacks_layout(name) {
            self.undo_later_statements(&mut layout, decoder).await?;
        }
        decoder.explain(layout)
    }

    async fn consult_catalog(&mut self, log: &mut BinlogStream) -> CdcResult<()> {
        self.answer_questions(&mut log.active().decoder).await
    }

    async fn rewind(&mut self, log: &mut BinlogStream) -> CdcResult<()> {
        if let Some(decoder) = log.main.decoder.take_prepared_decoder() {
            log.prepared = Some(self.reader(decoder, self.replica_id ^ PREPARED_ID_BITS).await?);
            return Ok(());
        }
        let reader = log.active();
        let from = &reader.decoder.position;
        reader.connection =
            request_binlog(&self.access.database, &self.server, reader.replica_id, from).await?;
        reader.decoder.rewind();
        Ok(())
    }

    /// A commit is in the binlog before queries see it, but in `gtid_executed` only afterwards.
    async fn high_watermark(&mut self) -> CdcResult<ChangeLogPosition> {
        self.binlog_end().await.map(ChangeLogPosition::Binlog)
    }

    async fn sees_earlier_commits(&mut self) -> CdcResult<bool> {
        self.poll_earlier_commits().await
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

    async fn begin_snapshot(&mut self, scan: &mut WireConnection, _: &TableShape) -> CdcResult<BinlogView> {
        let seen_before = if self.server.is_mariadb {
            None
        } else if let Some(executed) = self.gtids().await? {
            Some(BinlogView::Gtids(executed))
        } else {
            Some(BinlogView::ReadBefore(self.visibility_horizon().await?))
        };
        scan.rows("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            .await?;
        scan.rows("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
            .await?;
        Ok(match seen_before {
            Some(view) => view,
            None => BinlogView::UpTo(Self::visible_end(scan).await?),
        })
    }
}

impl ChangeLog<MySqlSource> for BinlogStream {
    async fn receive(&mut self, wait: Duration) -> CdcResult<Option<usize>> {
        fill_within(&mut self.active().connection, wait).await
    }

    fn next_event(&mut self) -> CdcResult<ChangeLogEvent> {
        while let Some(reader) = &mut self.prepared {
            let event = reader.next_event()?;
            if !matches!(event, ChangeLogEvent::Boundary) {
                return Ok(event);
            }
            if reader.decoder.has_read_prepared() {
                self.prepared = None;
            }
        }
        let event = self.main.next_event();
        while let Some((what, example)) = self.main.decoder.warnings.pop_first() {
            for BinlogSubscriber { table, warnings } in &self.subscribers {
                warn(table, warnings, what, &example);
            }
        }
        event
    }

    fn change(&self) -> &LoggedChange<BinlogTransaction> {
        &self.prepared.as_ref().unwrap_or(&self.main).decoder.change
    }

    fn position(&self) -> ChangeLogPosition {
        ChangeLogPosition::Binlog(self.main.decoder.position.clone())
    }

    fn has_reached(&self, position: &ChangeLogPosition) -> bool {
        let ChangeLogPosition::Binlog(other) = position else {
            return false;
        };
        let decoder = &self.main.decoder;
        match (&decoder.position.gtids, &other.gtids) {
            (Some(own), Some(other)) => own.includes(other),
            _ => decoder.reached >= other.coordinates(),
        }
    }
}
