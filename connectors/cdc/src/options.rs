//! Reads the options of a table of the script: what the job wants of it, and how its log is reached. Pure.

use crate::core::table::{CdcColumn, CdcColumnSource, CdcStartup, CdcTable, NamePattern};
use crate::mysql::gtid::GtidSet;
use crate::option_tables::{COMMON, MYSQL, POSTGRES};
use arrow::datatypes::DataType;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table::keys_of;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::zone::Zone;
use holdfast_sql_client::{DatabaseUrl, SqlDialect};
use regex::RegexBuilder;

const SYSTEM_SCHEMAS: [&str; 5] = [
    "information_schema",
    "mysql",
    "performance_schema",
    "pg_catalog",
    "sys",
];

/// Where [`CdcStartup::Offset`] begins.
#[derive(Debug, Clone, Default)]
pub(crate) struct BinlogStart {
    pub file: String,
    pub offset: u64,
    pub gtids: Option<GtidSet>,
}

impl CdcStartup {
    fn of(options: &Options<'_>, dialect: SqlDialect) -> Result<(Self, Option<BinlogStart>), ConnectorError> {
        const KEY: &str = "scan.startup.mode";
        let modes: &[&str] = match dialect {
            SqlDialect::Postgres => &["initial", "snapshot", "latest-offset", "committed-offset"],
            SqlDialect::MySql => &[
                "initial",
                "snapshot",
                "latest-offset",
                "earliest-offset",
                "specific-offset",
                "timestamp",
            ],
        };
        let startup = match options.choice(KEY, modes)? {
            "initial" => match options
                .text("debezium.snapshot.mode")
                .map(str::to_ascii_lowercase)
                .as_deref()
            {
                Some("never") => Self::Earliest,
                Some("schema_only" | "no_data") => Self::Latest,
                Some("initial_only") => Self::SnapshotOnly,
                _ => Self::Initial,
            },
            "snapshot" => Self::SnapshotOnly,
            "latest-offset" => Self::Latest,
            "timestamp" => {
                let key = "scan.startup.timestamp-millis";
                options.required(key, "milliseconds since 1970")?;
                Self::Timestamp {
                    epoch_ms: number(options, key)?.unwrap_or_default(),
                }
            }
            "specific-offset" => {
                return Self::offset(&Options::with_prefix(
                    options.table(),
                    "scan.startup.specific-offset.",
                ));
            }
            _ => Self::Earliest,
        };
        Ok((startup, None))
    }

    fn offset(options: &Options<'_>) -> Result<(Self, Option<BinlogStart>), ConnectorError> {
        let invalid = || {
            options.invalid(
                "gtid-set",
                "is not like 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5 or 0-1-5",
            )
        };
        let gtids = options
            .text("gtid-set")
            .map(|text| GtidSet::parse(text).ok_or_else(invalid))
            .transpose()?;
        if gtids.is_none() {
            options.required("file", "the binlog file, unless a GTID set is given")?;
            options.required("pos", "the offset of a transaction in the binlog file")?;
        }
        if number(options, "skip-events")?.is_some_and(|events: u64| events > 0) {
            return Err(options.invalid(
                "skip-events",
                "is not supported; use skip-rows, or the next transaction's offset",
            ));
        }
        let start = BinlogStart {
            file: options.text("file").unwrap_or_default().trim().to_owned(),
            offset: number(options, "pos")?.unwrap_or_default(),
            gtids,
        };
        let rows_skipped = number(options, "skip-rows")?.unwrap_or_default();
        Ok((Self::Offset { rows_skipped }, Some(start)))
    }
}

/// What the connector does when PostgreSQL's publication lacks a table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublicationMode {
    Filtered,
    AllTables,
    Disabled,
}

/// How the log is reached. The tables of a job share a connection if their `identity` is the same.
#[derive(Clone)]
pub(crate) struct LogAccess {
    pub database: DatabaseUrl,
    pub identity: String,
    pub slot: String,
    pub drops_slot: bool,
    /// Whether a temporary slot takes the place of the named one.
    pub has_temporary_slot: bool,
    /// Whether standbys synchronize the slot, if the options say so.
    pub slot_failover: Option<bool>,
    pub publication: String,
    pub publication_mode: PublicationMode,
    pub server_id: Option<u32>,
    pub binlog_start: Option<BinlogStart>,
}

impl LogAccess {
    fn of(
        options: &Options<'_>,
        dialect: SqlDialect,
        startup: &CdcStartup,
        binlog_start: Option<BinlogStart>,
    ) -> Result<Self, ConnectorError> {
        let is_postgres = dialect == SqlDialect::Postgres;
        let host = options.required("hostname", "the database server")?;
        let port = number(options, "port")?.unwrap_or(if is_postgres { 5432 } else { 3306 });
        let user = options.required("username", "a user who may read the log")?;
        let name = options.required("database-name", "the database of the table")?;
        let parameters = options.table().options.iter().filter_map(|(key, value)| {
            let name = key
                .strip_prefix("jdbc.properties.")
                .or(key.strip_prefix("debezium.database."))?;
            Some((if name == "ssl.mode" { "sslmode" } else { name }, value.as_str()))
        });
        let login = (user, options.text("password"));
        let database = DatabaseUrl::from_parts(
            dialect,
            (host, port),
            is_postgres.then_some(name),
            login,
            parameters.clone(),
        );
        let mut database = database.map_err(|reason| {
            let table = &options.table().name;
            ConnectorError::definition(format!(
                "table '{table}': the connection of 'jdbc.properties.*' and 'debezium.database.*' {reason}"
            ))
        })?;
        if let Some(timeout) = options.value("connect.timeout")? {
            database.set_connect_timeout(timeout);
        }
        let slot = options
            .text("slot.name")
            .or(options.text("debezium.slot.name"))
            .unwrap_or("holdfast");
        let publication = options
            .text("debezium.publication.name")
            .unwrap_or("dbz_publication");
        // Positions that are counted in binlog files cannot be ordered against sets of GTIDs.
        let start = match startup {
            CdcStartup::Initial | CdcStartup::Latest => None,
            CdcStartup::Earliest if is_postgres => None,
            other => Some(other),
        };
        let parameters: Vec<_> = parameters.collect();
        let first_id = |ids: &str| ids.split('-').next()?.trim().parse().ok().filter(|id| *id > 0);
        let invalid_id =
            || options.invalid("server-id", "is not a positive number or a range like 5400-5404");
        let modes = [
            PublicationMode::Filtered,
            PublicationMode::AllTables,
            PublicationMode::Disabled,
        ];
        let mode = options.choice_index(
            "debezium.publication.autocreate.mode",
            &["filtered", "all_tables", "disabled"],
        )?;
        let has_temporary_slot =
            is_postgres && options.table().is_never_resumed && *startup != CdcStartup::Earliest;
        let failover = "debezium.slot.failover";
        Ok(Self {
            identity: format!(
                "{dialect:?} {user}@{database} {parameters:?} {slot} {has_temporary_slot} {publication} {start:?} {binlog_start:?}"
            ),
            database,
            slot: slot.trim().to_owned(),
            drops_slot: is_postgres && options.flag("debezium.slot.drop.on.stop")? && !has_temporary_slot,
            has_temporary_slot,
            slot_failover: options
                .text(failover)
                .map(|_| options.flag(failover))
                .transpose()?,
            publication: publication.trim().to_owned(),
            publication_mode: modes[mode],
            binlog_start,
            server_id: options
                .text("server-id")
                .map(|ids| first_id(ids).ok_or_else(invalid_id))
                .transpose()?,
        })
    }
}

impl NamePattern {
    /// Case is ignored, as in Flink CDC.
    fn of(
        options: &Options<'_>,
        key: &str,
        reserved: &'static [&'static str],
    ) -> Result<Self, ConnectorError> {
        let text = options.required(key, "a name or a regular expression")?;
        let regex = RegexBuilder::new(&format!("^(?:{text})$"))
            .case_insensitive(true)
            .build();
        Ok(Self {
            text: text.to_owned(),
            reserved,
            regex: regex.map_err(|_| options.invalid(key, "is not a valid regular expression"))?,
        })
    }
}

impl CdcColumn {
    fn all(options: &Options<'_>, dialect: SqlDialect) -> Result<Vec<Self>, ConnectorError> {
        let spec = options.table();
        let mut columns = Vec::new();
        for (index, field) in spec.schema.fields().iter().enumerate() {
            let refuse = |reason: &str| Err(options.invalid_column(field.name(), reason));
            let source = match (spec.metadata.get(&index).map(String::as_str), field.data_type()) {
                (None, declared) if holdfast_jdbc::table::kind(declared, SqlDialect::Postgres).is_none() => {
                    return refuse(
                        "has a type that change data capture does not support; declare JSON and others as STRING",
                    );
                }
                (None, _) => CdcColumnSource::Stored,
                (Some("database_name"), DataType::Utf8) => CdcColumnSource::DatabaseName,
                (Some("schema_name"), DataType::Utf8) if dialect == SqlDialect::Postgres => {
                    CdcColumnSource::SchemaName
                }
                (Some("table_name"), DataType::Utf8) => CdcColumnSource::TableName,
                (Some("op_ts"), DataType::Timestamp(..)) => CdcColumnSource::CommitTime,
                (Some("row_kind"), DataType::Utf8) => CdcColumnSource::RowKind,
                (Some(key), _) => {
                    return refuse(&format!(
                        "has the unknown metadata '{key}', or the wrong type for it; there are op_ts as TIMESTAMP_LTZ(3), and \
                         database_name, table_name, row_kind and PostgreSQL's schema_name as STRING"
                    ));
                }
            };
            let is_key = spec.primary_key.contains(&index);
            if is_key || !spec.unread.contains(&index) {
                columns.push(Self {
                    field: index,
                    source,
                    is_key,
                });
            }
        }
        Ok(columns)
    }
}

fn number<T: std::str::FromStr>(options: &Options<'_>, key: &str) -> Result<Option<T>, ConnectorError> {
    let number = options.text(key).map(|text| text.trim().parse()).transpose();
    number.map_err(|_| options.invalid(key, "is not a whole number in the option's range"))
}

fn skipped_operations(options: &Options<'_>) -> Result<Vec<u8>, ConnectorError> {
    let key = "debezium.skipped.operations";
    let mut letters = Vec::new();
    for word in options.text(key).unwrap_or_default().split(',').map(str::trim) {
        match word {
            "c" | "u" | "d" | "t" => letters.extend(word.bytes()),
            "none" | "" => {}
            _ => return Err(options.invalid(key, "is not a list of c, u, d and t, or none")),
        }
    }
    letters.extend((options.text("debezium.truncate.handling.mode") == Some("skip")).then_some(b't'));
    Ok(letters)
}

impl CdcTable {
    pub(crate) fn parse(spec: &TableSpec, dialect: SqlDialect) -> Result<(Self, LogAccess), ConnectorError> {
        let is_postgres = dialect == SqlDialect::Postgres;
        let given = spec.options.keys().map(String::as_str);
        let mut known = keys_of(&[COMMON, if is_postgres { POSTGRES } else { MYSQL }]);
        known.extend(given.filter(|key| key.starts_with("debezium.") || key.starts_with("jdbc.properties.")));
        let options = Options::new(spec, &known)?;
        let (startup, binlog_start) = CdcStartup::of(&options, dialect)?;
        let is_upsert = options.choice("changelog-mode", &["all", "upsert"])? == "upsert";
        let changelog = if options.flag("scan.read-changelog-as-append-only.enabled")?
            || startup == CdcStartup::SnapshotOnly
        {
            Changelog::Append
        } else if is_upsert {
            Changelog::Upsert
        } else {
            Changelog::Retract
        };
        let zone = options
            .text("server-time-zone")
            .map(|name| Zone::parse(name.trim()))
            .transpose();
        let chunk_rows: Option<std::num::NonZeroUsize> =
            number(&options, "scan.incremental.snapshot.chunk.size")?;
        let columns = CdcColumn::all(&options, dialect)?;
        let access = LogAccess::of(&options, dialect, &startup, binlog_start)?;
        let schema_key = if is_postgres {
            "schema-name"
        } else {
            "database-name"
        };
        let table = Self {
            name: spec.name.clone(),
            schema: spec.schema.clone(),
            columns,
            dialect,
            database_name: options
                .text("database-name")
                .filter(|_| is_postgres)
                .map(str::to_owned),
            schemas: NamePattern::of(&options, schema_key, &SYSTEM_SCHEMAS)?,
            tables: NamePattern::of(&options, "table-name", &[])?,
            startup,
            chunk_rows: chunk_rows.map_or(usize::MAX, usize::from),
            changelog,
            retracts_by_key: !spec.primary_key.is_empty()
                && (is_upsert || spec.retracts_by_key && changelog == Changelog::Retract),
            resnapshot: spec.resnapshot,
            zone: zone.map_err(|reason| options.invalid("server-time-zone", &format!("is an {reason}")))?,
            skipped_operations: skipped_operations(&options)?,
            checkpoints_delay: number(&options, "scan.lsn-commit.checkpoints-num-delay")?.unwrap_or(1),
        };
        Ok((table, access))
    }
}
