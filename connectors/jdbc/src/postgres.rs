//! PostgreSQL, through `tokio-postgres`.

use crate::connection::KEEPALIVE;
use crate::scan::RowStream;
use crate::table::Parameter;
use crate::tls::Mode;
use crate::{Cause, Database, Error, Kind, Table};
use bytes::BytesMut;
use futures::{StreamExt, TryStreamExt, future};
use std::error::Error as _;
use tokio_postgres::config::{ChannelBinding, SslMode, TargetSessionAttrs};
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

/// With these settings a table's rows come in the order in which they are stored, whichever plan the server chooses.
/// Bitmap scans keep that order and still use indexes.
const STORED_ORDER: &str = "SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0; \
    SET LOCAL enable_indexscan = off; SET LOCAL enable_indexonlyscan = off";
const EXACT_TEXT: &str =
    "SET LOCAL DateStyle = ISO; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex";

pub(crate) struct Postgres {
    client: Client,
    _socket: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
}

/// A parameter that the server parses.
#[derive(Debug)]
struct Text<'a>(Option<&'a [u8]>);

impl ToSql for Text<'_> {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.0.unwrap_or_default());
        Ok(self.0.map_or(IsNull::Yes, |_| IsNull::No))
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

/// The server casts a typed parameter as in an assignment, and reads an unknown one as its column's type.
fn type_of(kind: Kind) -> Type {
    match kind {
        Kind::Boolean => Type::BOOL,
        Kind::Integer => Type::INT8,
        Kind::Float => Type::FLOAT4,
        Kind::Double => Type::FLOAT8,
        Kind::Decimal(_) => Type::NUMERIC,
        Kind::Bytes => Type::BYTEA,
        Kind::Text | Kind::Instant => Type::UNKNOWN,
    }
}

fn typed<'a>(parameters: &[Parameter<'a>]) -> impl Iterator<Item = (Text<'a>, Type)> {
    parameters
        .iter()
        .map(|(column, value)| (Text(*value), type_of(column.kind)))
}

fn config(database: &Database, mode: Mode, label: &str) -> Config {
    let parameters = &database.parameters;
    let mut config = Config::new();
    // The server keeps 63 bytes of the name, and the label must be among them.
    let application = parameters.text("ApplicationName").unwrap_or("holdfast");
    let application: String = application
        .chars()
        .filter(char::is_ascii_graphic)
        .take(24)
        .collect();
    config.application_name(format!("{application} {label}"));
    config.keepalives_idle(KEEPALIVE);
    config.ssl_mode(match mode {
        Mode::Disable => SslMode::Disable,
        Mode::Prefer => SslMode::Prefer,
        _ => SslMode::Require,
    });
    if let Some(user) = &database.user {
        config.user(user);
    }
    if let Some(password) = &database.password {
        config.password(password);
    }
    if let Some(name) = &database.name {
        config.dbname(name);
    }
    if let Some(options) = parameters.text("options") {
        config.options(options);
    }
    if parameters.is("targetServerType", &["primary", "master"]) {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    if parameters.is("targetServerType", &["secondary", "slave"]) {
        config.target_session_attrs(TargetSessionAttrs::ReadOnly);
    }
    if parameters.is("channelBinding", &["require"]) {
        config.channel_binding(ChannelBinding::Require);
    }
    config
}

impl Postgres {
    pub(crate) async fn open(
        database: &Database,
        host: &str,
        port: u16,
        mode: Mode,
        label: &str,
    ) -> Result<Self, Error> {
        let tls = MakeRustlsConnect::new(database.tls.config()?);
        let (client, socket) = config(database, mode, label)
            .host(host)
            .port(port)
            .connect(tls)
            .await?;
        let _socket = AbortOnDropHandle::new(tokio::spawn(socket));
        client.batch_execute("SET TimeZone = 'UTC'").await?;
        if let Some(schemas) = database.parameters.text("currentSchema") {
            let sql = "SELECT set_config('search_path', $1, false)";
            client.query_typed(sql, &[(&schemas, Type::TEXT)]).await?;
        }
        Ok(Self { client, _socket })
    }

    /// One round trip, and no prepared statement stays on the server.
    pub(crate) async fn execute(&self, sql: &str, parameters: &[Parameter<'_>]) -> Result<(), Error> {
        let answer = self.client.query_typed_raw(sql, typed(parameters)).await?;
        // The statement is committed when its answer ends, and deferred constraints can refuse it until then.
        Ok(answer.try_for_each(|_| future::ok(())).await?)
    }

    /// The rows of a query whose columns are all of the type `text`.
    pub(crate) async fn query(
        &self,
        sql: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<RowStream<'_>, Error> {
        let rows = self.client.query_typed_raw(sql, typed(parameters)).await?;
        let texts = rows.err_into().and_then(async |row| {
            let text = |at| Ok(row.try_get::<_, Option<String>>(at)?.map(Vec::from));
            (0..row.len()).map(text).collect()
        });
        Ok(texts.boxed_local())
    }

    /// Has all further answers spell values as those of a scan do.
    pub(crate) async fn spell_exactly(&self) -> Result<(), Error> {
        Ok(self
            .client
            .batch_execute(&EXACT_TEXT.replace("LOCAL ", ""))
            .await?)
    }

    /// The first value of a query's answer.
    pub(crate) async fn number(&self, sql: &str) -> Result<Option<u64>, Error> {
        let answer = self.client.simple_query(sql).await?;
        Ok(answer.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()??.parse().ok(),
            _ => None,
        }))
    }

    /// Has the server plan a write, which finds what is missing before the first row comes.
    pub(crate) async fn check(&self, table: &Table) -> Result<(), Error> {
        let nulls: Vec<Parameter<'_>> = table.columns.iter().map(|column| (column, None)).collect();
        match self.execute(&format!("EXPLAIN {}", table.put(1)), &nulls).await {
            Err(error) if matches!(error.cause, Cause::Schema | Cause::Passing) => Err(error),
            // A domain may refuse the NULL.
            _ => Ok(()),
        }
    }

    /// Adds the column to an error about a value, which PostgreSQL does not name. Planning converts the values, so a plan
    /// for each column alone finds the column without writing anything.
    pub(crate) async fn blame(&self, table: &Table, rows: &[Parameter<'_>], error: Error) -> Error {
        for (place, column) in table.columns.iter().enumerate() {
            let values: Vec<_> = rows
                .iter()
                .copied()
                .filter(|(of, _)| of.name == column.name)
                .collect();
            if values.is_empty() {
                continue;
            }
            let sql = format!("EXPLAIN {}", table.insert(&[place], values.len()));
            if let Err(found) = self.execute(&sql, &values).await
                && found.cause == Cause::Value
            {
                return found.about(&format!("column '{}'", column.name));
            }
        }
        error
    }

    pub(crate) async fn scan(
        &self,
        table: &Table,
        columns: &str,
        filter: &str,
    ) -> Result<RowStream<'_>, Error> {
        let from = table.relation();
        let sql = format!(
            "BEGIN READ ONLY; {STORED_ORDER}; {EXACT_TEXT}; SELECT {columns} FROM {from}\n{filter}; COMMIT"
        );
        let messages = self.client.simple_query_raw(&sql).await?.err_into::<Error>();
        let rows = messages.try_filter_map(async |message| {
            let SimpleQueryMessage::Row(row) = message else {
                return Ok(None);
            };
            let values = (0..row.len()).map(|at| Ok(row.try_get(at)?.map(Vec::from)));
            values.collect::<Result<_, Error>>().map(Some)
        });
        Ok(rows.boxed_local())
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(refusal) = error.as_db_error() else {
            return match error.source() {
                None => Self::new(Cause::Passing, error.to_string()),
                Some(source) => match source.downcast_ref() {
                    Some(io) => Self::of_io(io),
                    None => Self::new(Cause::Refused, format!("{error}: {source}")),
                },
            };
        };
        let state = refusal.code().code();
        let (cause, advice) = match (state.get(..2).unwrap_or_default(), state) {
            // Connections, deadlocks, resources, shutdowns; a lock's timeout, a primary that has become a replica.
            ("08" | "40" | "53" | "57", _) | (_, "55P03" | "25006") => (Cause::Passing, None),
            ("21", _) => (Cause::SameKey, None),
            ("22", _) => (Cause::Value, None),
            ("28", _) => (Cause::Refused, Some("check 'username' and 'password'")),
            (_, "42P01") => (
                Cause::Schema,
                Some("create the table first, or correct 'table-name'"),
            ),
            (_, "42703") => (
                Cause::Schema,
                Some("names mean their lower case unless they are written like `\"Name\"`"),
            ),
            (_, "42P10") => (
                Cause::Schema,
                Some(
                    "the database's table needs a primary key or a unique index on exactly the columns of the PRIMARY KEY",
                ),
            ),
            (_, "42501" | "42804" | "3F000") => (Cause::Schema, None),
            _ => (Cause::Refused, None),
        };
        let message = format!("{} (SQLSTATE {state})", refusal.message());
        let parts: Vec<&str> = [Some(message.as_str()), refusal.detail(), advice]
            .into_iter()
            .flatten()
            .collect();
        Self::new(cause, parts.join("; "))
    }
}
