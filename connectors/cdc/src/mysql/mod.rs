//! MySQL and MariaDB as a source of changes: their catalog, their positions, and the snapshots of their transactions.

mod binlog;
pub(super) mod gtid;
mod json;
mod labels;
pub(super) mod layout;
mod query_event;
mod rows_event;
mod statement;
mod stream;
mod transaction;
mod value;
mod visibility;

use super::database::{CdcDatabase, ChangeLog, ChangeLogEvent, SnapshotView};
use super::error::{CdcError, CdcResult, START_AGAIN, with_advice};
use super::feed::TableFeed;
use super::hub::CdcSubscription;
use super::position::{BinlogPosition, ChangeLogPosition, file_number};
use super::shape::{
    ChunkKeyColumn, ChunkKeyOrder, ChunkKeySorting, SourceColumn, SourceTableName, TableShape,
};
use super::table::{CdcStartup, CdcTable, LogAccess};
use binlog::{BinlogDecoder, BinlogServer};
use gtid::GtidSet;
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::{SqlDialect, WireConnection};
use layout::BinlogColumn;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use stream::{BinlogStream, FIRST_EVENT, GRANT_ADVICE, request_binlog};
use value::BinlogEncoding;
use visibility::{EarlierCommits, VisibilityHorizon};

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('version', 'server_id', 'server_uuid', 'log_bin', \
    'binlog_format', 'binlog_row_image', 'binlog_checksum', 'log_bin_compress', 'gtid_mode', 'lower_case_table_names', \
    'time_zone', 'system_time_zone', 'read_only', 'log_slave_updates', 'log_replica_updates')";

pub(super) struct MySqlSource {
    access: LogAccess,
    replica_id: u32,
    control: WireConnection,
    variables: BTreeMap<String, String>,
    server: BinlogServer,
    zone: Zone,
    /// The statement that shows the binlog's end, which MySQL 8.2 renamed.
    show_status: &'static str,
    /// The current columns of the tables that were described.
    described: BTreeMap<SourceTableName, Vec<BinlogColumn>>,
    /// Whether the positions of all tables have GTIDs.
    starts_at_gtids: bool,
    horizon: VisibilityHorizon,
    earlier_commits: Option<EarlierCommits>,
}

fn literal(text: &str) -> String {
    SqlDialect::MySql.literal(text)
}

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

impl MySqlSource {
    fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// The transactions that the server has committed, if it has GTIDs.
    async fn gtids(&mut self) -> CdcResult<Option<GtidSet>> {
        let sql = match self.server.is_mariadb {
            true => "SELECT @@global.gtid_binlog_pos",
            false if self.variable("gtid_mode") == "ON" => "SELECT @@global.gtid_executed",
            false => return Ok(None),
        };
        let [text] = self.control.query_row(sql).await?;
        Ok(GtidSet::parse(&text))
    }

    fn at(&self, file: String, offset: u64) -> BinlogPosition {
        BinlogPosition {
            server: self.server.id.clone(),
            file,
            offset,
            ..BinlogPosition::default()
        }
    }

    async fn binlog_end(&mut self) -> CdcResult<BinlogPosition> {
        let status = self.control.query_row(self.show_status).await;
        let [file, offset] = status.map_err(|error| with_advice(error, GRANT_ADVICE))?;
        Ok(self.at(
            file,
            offset
                .parse()
                .map_err(|_| CdcError::malformed("binlog position"))?,
        ))
    }

    /// The starts of the binlog's files, oldest first.
    async fn binlog_files(&mut self) -> CdcResult<Vec<BinlogPosition>> {
        let files = self
            .control
            .query("SHOW BINARY LOGS")
            .await
            .map_err(|error| with_advice(error, GRANT_ADVICE))?;
        Ok(files
            .into_iter()
            .map(|[file]| self.at(file, FIRST_EVENT))
            .collect())
    }

    async fn stream(&self, from: BinlogPosition, tables: Vec<Arc<CdcTable>>) -> CdcResult<BinlogStream> {
        Ok(BinlogStream {
            connection: request_binlog(&self.access.database, &self.server, self.replica_id, &from).await?,
            decoder: BinlogDecoder::new(self.server.clone(), tables, from),
        })
    }

    /// The position before the first transaction of this time or later. It reads only the file that was current then.
    async fn position_at(&mut self, epoch_ms: i64) -> CdcResult<BinlogPosition> {
        let end = self.binlog_end().await?;
        let mut found = end.clone();
        for file in self.binlog_files().await?.into_iter().rev() {
            let mut stream = self.stream(file.clone(), Vec::new()).await?;
            found = file;
            let mut is_older = false;
            while stream.decoder.reached < end.coordinates() {
                match stream.next_event()? {
                    ChangeLogEvent::NeedsInput => drop(stream.connection().fill().await?),
                    ChangeLogEvent::Boundary if stream.decoder.event_ms >= epoch_ms => break,
                    ChangeLogEvent::Boundary if stream.decoder.event_ms > 0 => {
                        is_older = true;
                        found = stream.decoder.position.clone();
                    }
                    _ => {}
                }
            }
            if is_older {
                break;
            }
        }
        Ok(found)
    }

    /// Each with its collation.
    async fn columns(&mut self, name: &SourceTableName) -> CdcResult<Vec<(BinlogColumn, String)>> {
        let sql = format!(
            "SELECT COLUMN_NAME, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME, IS_NULLABLE FROM information_schema.COLUMNS \
             WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} ORDER BY ORDINAL_POSITION",
            literal(&name.schema),
            literal(&name.table)
        );
        let mut columns = Vec::new();
        for [column_name, column_type, charset, collation, is_nullable] in self.control.query(&sql).await? {
            let constraint = if is_nullable == "NO" { "NOT NULL" } else { "" };
            let mut column = BinlogColumn {
                declared: statement::declared_type(&format!("{column_type} {constraint}")),
                name: column_name,
                column_type,
                charset,
            };
            labels::restore(&mut self.control, name, &mut column).await?;
            columns.push((column, collation));
        }
        Ok(columns)
    }

    /// Where MariaDB's binlog stood for the connection's transaction, or else at the last commit.
    async fn visible_end(connection: &mut WireConnection) -> CdcResult<(u64, u64)> {
        let status = connection
            .query::<2>("SHOW STATUS LIKE 'binlog_snapshot_%'")
            .await?;
        let value = |suffix| {
            status
                .iter()
                .find(|[name, _]| name.ends_with(suffix))
                .map_or("", |[_, value]| value.as_str())
        };
        Ok((
            file_number(value("file")),
            value("position").parse().unwrap_or_default(),
        ))
    }
}

impl CdcDatabase for MySqlSource {
    type Log = BinlogStream;

    async fn connect(access: &LogAccess, label: &str) -> CdcResult<Self> {
        let mut control = WireConnection::open(&access.database, label, false).await?;
        let variables: BTreeMap<_, _> = control
            .query(VARIABLES)
            .await?
            .into_iter()
            .map(|[name, value]| (name, value))
            .collect();
        let variable = |name: &str| variables.get(name).map_or("", String::as_str);
        let is_mariadb = variable("version").contains("MariaDB");
        let version: Vec<u32> = variable("version")
            .split('.')
            .map_while(|part| part.parse().ok())
            .collect();
        let zone_name = variable(if variable("time_zone") == "SYSTEM" {
            "system_time_zone"
        } else {
            "time_zone"
        });
        let sql = "SELECT TIMESTAMPDIFF(SECOND, NOW(), CONVERT_TZ(NOW(), '+00:00', @@global.time_zone))";
        let [offset_s] = control.query_row(sql).await?;
        // The server ends the stream of a replica whose id another one takes, so the id is far from those that people choose.
        let hash = xxhash_rust::xxh3::xxh3_64(format!("{label} {}", access.identity).as_bytes());
        Ok(Self {
            replica_id: access.server_id.unwrap_or((1 << 30) | (hash >> 34) as u32),
            access: access.clone(),
            control,
            server: BinlogServer {
                id: variable(if is_mariadb { "server_id" } else { "server_uuid" }).to_owned(),
                is_mariadb,
                has_checksums: variable("binlog_checksum") == "CRC32",
                folds_case: variable("lower_case_table_names") == "1",
            },
            zone: Zone::parse(zone_name).unwrap_or(Zone::Fixed(offset_s.parse().unwrap_or_default())),
            show_status: if !is_mariadb && version >= vec![8, 2] {
                "SHOW BINARY LOG STATUS"
            } else {
                "SHOW MASTER STATUS"
            },
            described: BTreeMap::new(),
            starts_at_gtids: true,
            horizon: VisibilityHorizon::new(Instant::now()),
            earlier_commits: None,
            variables,
        })
    }

    fn control(&mut self) -> &mut WireConnection {
        &mut self.control
    }

    fn zone(&self) -> Zone {
        self.zone
    }

    async fn tables(&mut self, table: &CdcTable) -> CdcResult<Vec<SourceTableName>> {
        let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE FROM information_schema.TABLES \
                   WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') ORDER BY 1, 2";
        let rows = self.control.query(sql).await?.into_iter();
        let all = rows.map(|[schema, table, kind]| (SourceTableName { schema, table }, kind));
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

    async fn capture(&mut self, subscription: &CdcSubscription, tables: &[TableShape]) -> CdcResult<()> {
        let table = &subscription.table;
        let warn = |what, example: String| {
            subscription
                .warnings
                .report(what, 1, || format!("table '{}': {example}", table.name))
        };
        let sql = "SELECT CONSTRAINT_SCHEMA, TABLE_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS \
                   WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')";
        let cascading = self.control.query::<2>(sql).await?;
        let status = self.control.query(self.show_status).await;
        let [_, _, logged, ignored] = status
            .map_err(|error| with_advice(error, GRANT_ADVICE))?
            .pop()
            .unwrap_or_default();
        for name in tables.iter().map(|shape| &shape.name) {
            let is_in = |list: &str| {
                list.split(',').any(|listed| {
                    listed == name.schema || self.server.folds_case && listed.to_lowercase() == name.schema
                })
            };
            let is_logged = if logged.is_empty() {
                !is_in(&ignored)
            } else {
                is_in(&logged)
            };
            if !is_logged {
                return Err(CdcError::permanent(format!(
                    "table '{}': the server does not log the changes of {name}; change its binlog-do-db or binlog-ignore-db",
                    table.name
                )));
            }
            if cascading
                .iter()
                .any(|[schema, table]| *schema == name.schema && *table == name.table)
            {
                warn(
                    "tables with cascading foreign keys, whose effects the binlog may lack",
                    name.to_string(),
                );
            }
            let mut columns = self.described.get(name).into_iter().flatten();
            let is_read = |column: &BinlogColumn| table.stored_columns().any(|read| column.is_named(read));
            if let Some(column) = columns
                .find(|column| BinlogEncoding::of(column) == BinlogEncoding::Skipped && is_read(column))
            {
                return Err(CdcError::permanent(format!(
                    "table '{}': column '{}' of {name} has the character set {}, which is not supported; convert it to utf8mb4",
                    table.name, column.name, column.charset
                )));
            }
        }
        let logs_replicated = ["log_slave_updates", "log_replica_updates"]
            .iter()
            .any(|name| self.variable(name) == "ON");
        if self.variable("read_only") == "ON" && !logs_replicated {
            warn(
                "read-only servers whose binlog lacks replicated changes",
                "set log_slave_updates = ON".to_owned(),
            );
        }
        Ok(())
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

    async fn check_tables(&mut self, _: &mut [TableFeed<'_>]) -> CdcResult<Option<SnapshotView>> {
        // It keeps the connection from being closed as idle.
        self.control.rows("DO 0").await?;
        Ok(None)
    }

    async fn start_position(&mut self, startup: &CdcStartup) -> CdcResult<ChangeLogPosition> {
        Ok(ChangeLogPosition::Binlog(match startup {
            CdcStartup::Earliest => self.binlog_files().await?.into_iter().next().unwrap_or_default(),
            CdcStartup::Timestamp { epoch_ms } => self.position_at(*epoch_ms).await?,
            CdcStartup::Offset {
                file, offset, gtids, ..
            } => BinlogPosition {
                gtids: gtids.clone(),
                ..self.at(file.clone(), FIRST_EVENT.max(*offset))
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
        self.starts_at_gtids &= position.gtids.is_some();
        match &position.gtids {
            // A replica may still catch up.
            Some(own)
                if self
                    .gtids()
                    .await?
                    .is_some_and(|executed| !executed.includes(own)) =>
            {
                Err(CdcError::transient(format!(
                    "the server lacks transactions that the job has read ({own}): they wait for a semi-synchronous replica, \
                     or it is a replica that lags, or a database failover or a reset of the binlog has lost them; {START_AGAIN}"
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
        subscriptions: &[CdcSubscription],
    ) -> CdcResult<BinlogStream> {
        let mut from = if let ChangeLogPosition::Binlog(from) = from {
            from.clone()
        } else {
            BinlogPosition::default()
        };
        let is_fresh = |name: &&SourceTableName| {
            subscriptions
                .iter()
                .any(|subscription| subscription.position.is_none() && subscription.table.matches(name))
        };
        // Asked again after the start position is known: an ALTER TABLE can be applied twice, but must not be missed.
        for name in self
            .described
            .keys()
            .filter(is_fresh)
            .cloned()
            .collect::<Vec<_>>()
        {
            let columns: Vec<_> = self
                .columns(&name)
                .await?
                .into_iter()
                .map(|(column, _)| column)
                .collect();
            Arc::make_mut(&mut from.layouts).complete(&name, &columns);
        }
        self.stream(
            from,
            subscriptions
                .iter()
                .map(|subscription| subscription.table.clone())
                .collect(),
        )
        .await
    }

    async fn explain(&mut self, log: &mut BinlogStream, name: &SourceTableName) -> CdcResult<()> {
        let columns: Vec<_> = self
            .columns(name)
            .await?
            .into_iter()
            .map(|(column, _)| column)
            .collect();
        log.decoder.explain(name, &columns)
    }

    async fn rewind(&mut self, log: &mut BinlogStream) -> CdcResult<()> {
        let from = &log.decoder.position;
        log.connection = request_binlog(&self.access.database, &self.server, self.replica_id, from).await?;
        log.decoder.rewind();
        Ok(())
    }

    /// A commit is in the binlog before queries see it, but in `gtid_executed` only afterwards.
    async fn high_watermark(&mut self) -> CdcResult<ChangeLogPosition> {
        self.binlog_end().await.map(ChangeLogPosition::Binlog)
    }

    async fn sees_earlier_commits(&mut self) -> CdcResult<bool> {
        self.poll_earlier_commits().await
    }

    async fn begin_snapshot(&mut self, scan: &mut WireConnection, _: &TableShape) -> CdcResult<SnapshotView> {
        let seen_before = if self.server.is_mariadb {
            None
        } else if let Some(executed) = self.gtids().await? {
            Some(SnapshotView::Gtids(executed))
        } else {
            Some(SnapshotView::ReadBefore(self.visibility_horizon().await?))
        };
        scan.rows("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            .await?;
        scan.rows("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
            .await?;
        Ok(match seen_before {
            Some(view) => view,
            None => SnapshotView::UpTo(Self::visible_end(scan).await?),
        })
    }
}
