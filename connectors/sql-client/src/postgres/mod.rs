//! PostgreSQL, through `tokio-postgres`.
//!
//! A connection keeps no session state: a pooler may give each transaction another server connection. Settings are local to
//! a transaction, and no named statement outlives one. No answer has a user-defined type, which the client would look up with
//! a named statement that it keeps.

mod bulk;
pub(crate) mod error;
mod inspect;

use crate::connection::KEEPALIVE;
use crate::scan::{ServerRow, ServerRows};
use crate::table::Parameter;
use crate::tls::{Mode, TlsSettings};
use crate::{DatabaseUrl, DeclaredType, Error};
use bytes::BytesMut;
use futures::{StreamExt, TryStreamExt, future};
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
/// The server counts the time in which backpressure holds a scan. The wait for each row has a deadline here.
const NO_TIMEOUTS: &str = "SELECT set_config(name, '0', true) FROM pg_settings \
    WHERE name IN ('statement_timeout', 'transaction_timeout')";

pub(crate) struct Postgres {
    client: Client,
    /// The server's `host:port`.
    address: String,
    /// The statements that begin a transaction.
    begin: String,
    _socket: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
}

/// A parameter that the server parses.
#[derive(Debug)]
struct TextParameter<'a>(Option<&'a [u8]>);

impl ToSql for TextParameter<'_> {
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
fn type_of(kind: DeclaredType) -> Type {
    match kind {
        DeclaredType::Boolean => Type::BOOL,
        DeclaredType::Integer { .. } => Type::INT8,
        DeclaredType::Float => Type::FLOAT4,
        DeclaredType::Double => Type::FLOAT8,
        DeclaredType::Decimal { .. } => Type::NUMERIC,
        DeclaredType::Bytes => Type::BYTEA,
        DeclaredType::Text
        | DeclaredType::DateOrTime
        | DeclaredType::Timestamp { .. }
        | DeclaredType::Array => Type::UNKNOWN,
    }
}

fn typed<'a>(parameters: &[Parameter<'a>]) -> impl Iterator<Item = (TextParameter<'a>, Type)> {
    parameters
        .iter()
        .map(|(column, value)| (TextParameter(*value), type_of(column.kind)))
}

pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

fn config(database: &DatabaseUrl, mode: Mode, label: &str) -> Config {
    let parameters = &database.parameters;
    let mut config = Config::new();
    // The server keeps 63 bytes of the name, and the label must be among them.
    let application = parameters.text("ApplicationName").unwrap_or("holdfast");
    let application: String = application
        .chars()
        .filter(char::is_ascii_graphic)
        .take(62_usize.saturating_sub(label.len()).min(24))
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
        database: &DatabaseUrl,
        host: &str,
        port: u16,
        mode: Mode,
        label: &str,
    ) -> Result<Self, Error> {
        let tls = MakeRustlsConnect::new(database.tls.load(TlsSettings::config).await?);
        let (client, socket) = config(database, mode, label)
            .host(host)
            .port(port)
            .connect(tls)
            .await?;
        let _socket = AbortOnDropHandle::new(tokio::spawn(socket));
        let mut begin = "BEGIN; SET LOCAL TimeZone = 'UTC'".to_owned();
        if let Some(schemas) = database.parameters.text("currentSchema") {
            begin += &format!("; SELECT set_config('search_path', {}, true)", literal(schemas));
        }
        Ok(Self {
            client,
            address: format!("{host}:{port}"),
            begin,
            _socket,
        })
    }

    /// Runs statements on this connection. While they are slow, the cluster checks whether this worker still reaches the server.
    pub(crate) async fn watched<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        holdfast_runtime::servers::calling(|| self.address.clone(), |_| false, Box::pin(work)).await
    }

    /// The statements that begin a transaction with the connection's settings.
    pub(crate) fn begin(&self) -> &str {
        &self.begin
    }

    /// Runs statements without parameters.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Error> {
        Ok(self.client.batch_execute(sql).await?)
    }

    /// Runs a statement within the transaction that the caller has begun.
    pub(crate) async fn execute(&self, sql: &str, parameters: &[Parameter<'_>]) -> Result<(), Error> {
        self.execute_typed(sql, typed(parameters)).await
    }

    async fn execute_typed<'a>(
        &self,
        sql: &str,
        parameters: impl Iterator<Item = (TextParameter<'a>, Type)>,
    ) -> Result<(), Error> {
        let answer = self.client.query_typed_raw(sql, parameters).await?;
        Ok(answer.try_for_each(|_| future::ok(())).await?)
    }

    /// Runs a query whose columns are all of the type `text`, in a transaction of its own and in one round trip.
    pub(crate) async fn read(
        &self,
        sql: &str,
        parameters: &[Parameter<'_>],
        each: impl FnMut(Vec<Option<Vec<u8>>>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let begin = format!("{}; {EXACT_TEXT}", self.begin);
        let query = self.query(sql, parameters, each);
        // The three are sent in this order. `COMMIT` rolls a failed transaction back.
        let (begun, read, ended) = future::join3(self.batch(&begin), query, self.batch("COMMIT")).await;
        begun.and(read).and(ended)
    }

    /// As [`Self::read`], within the transaction that the caller has begun.
    pub(crate) async fn query(
        &self,
        sql: &str,
        parameters: &[Parameter<'_>],
        mut each: impl FnMut(Vec<Option<Vec<u8>>>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let rows = self.client.query_typed_raw(sql, typed(parameters)).await?;
        let mut rows = std::pin::pin!(rows);
        while let Some(row) = rows.try_next().await? {
            let text = |at| Ok(row.try_get::<_, Option<String>>(at)?.map(Vec::from));
            each((0..row.len()).map(text).collect::<Result<_, Error>>()?)?;
        }
        Ok(())
    }

    /// Begins a transaction whose statements all see the same rows.
    pub(crate) async fn begin_snapshot(&self) -> Result<(), Error> {
        let begin = self
            .begin
            .replacen("BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ", 1);
        self.batch(&format!("{begin}; {EXACT_TEXT}")).await
    }

    /// The first value of the last row that some statements give.
    pub(crate) async fn number(&self, sql: &str) -> Result<Option<u64>, Error> {
        let answer = self.client.simple_query(sql).await?;
        let last = answer.iter().rev().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Ok(last.and_then(|row| row.try_get(0).ok()??.parse().ok()))
    }

    pub(crate) async fn scan(&self, query: &str, reads_stored_order: bool) -> Result<ServerRows<'_>, Error> {
        let begin = &self.begin;
        let order = if reads_stored_order { STORED_ORDER } else { "" };
        // Apart from the query: before version 13 a timeout counts from the beginning of a message.
        self.batch(&format!(
            "{begin}; SET TRANSACTION READ ONLY; {order}; {EXACT_TEXT}; {NO_TIMEOUTS}"
        ))
        .await?;
        let sql = format!("{query}; COMMIT");
        let messages = self.client.simple_query_raw(&sql).await?.err_into::<Error>();
        let rows = messages.try_filter_map(|message| {
            future::ok(match message {
                SimpleQueryMessage::Row(row) => Some(ServerRow::Postgres(row)),
                _ => None,
            })
        });
        Ok(rows.boxed_local())
    }
}
