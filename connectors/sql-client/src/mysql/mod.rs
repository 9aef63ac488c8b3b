//! MySQL and MariaDB, through `mysql_async`.

pub(crate) mod error;
mod inspect;

pub(crate) use inspect::{key_literal, literal};

use crate::connection::KEEPALIVE;
use crate::scan::RowStream;
use crate::table::Parameter;
use crate::tls::{self, Mode, TlsSettings};
use crate::{DatabaseUrl, DeclaredType, Error, JdbcErrorKind, TableDefinition, WireConnection};
use futures::{FutureExt, StreamExt, TryStreamExt};
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, OptsBuilder, Row, SslOpts, Value};

const ACCESS_DENIED: u16 = 1045;
const LOGIN_RETRIES_MAX: usize = 3;
/// Each number of rows is a statement of its own, and the server has one limit for those of all its clients.
const STATEMENTS_KEPT: usize = 8;
/// The server counts the time in which backpressure holds a scan. Only MariaDB reads the first comment, only MySQL the second.
const NO_TIMEOUTS: &str = "SET net_write_timeout = 86400 /*M!100102 , max_statement_time = 0 */ /*!50708 , max_execution_time = 0 */";

/// The connection is `None` only while it is dropped.
pub(crate) struct MySql(Option<Conn>);

/// The client would read an abandoned answer to its end in the background, without a deadline. A connection that has
/// begun to disconnect just closes.
impl Drop for MySql {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            let _ = connection.disconnect().now_or_never();
        }
    }
}

fn ssl_options(tls: &TlsSettings) -> Result<SslOpts, Error> {
    let verifies = tls.mode >= Mode::VerifyCa;
    let identity = match &tls.identity {
        Some((chain, key)) => Some(ClientIdentity::new(
            tls::read(chain)?.into(),
            tls::read(key)?.into(),
        )),
        None => None,
    };
    Ok(SslOpts::default()
        .with_root_certs(tls.trusted()?.iter().map(|der| der.to_vec().into()).collect())
        .with_disable_built_in_roots(verifies)
        .with_danger_accept_invalid_certs(!verifies)
        .with_client_identity(identity))
}

/// The statements that set a session up.
fn setup(table: &TableDefinition) -> Vec<String> {
    let parameters = &table.database.parameters;
    let mut settings = vec!["NAMES utf8mb4"];
    settings.extend(parameters.text("sessionVariables"));
    settings.push("autocommit = 1");
    // A server that is not strict cuts values off in silence.
    if !parameters.is("jdbcCompliantTruncation", &["false"]) {
        settings.push("sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES')");
    }
    if table.has_instants() {
        settings.push("time_zone = '+00:00'");
    }
    settings.iter().map(|setting| format!("SET {setting}")).collect()
}

fn parameter((column, value): &Parameter<'_>) -> Result<Value, Error> {
    let Some(bytes) = value else {
        return Ok(Value::NULL);
    };
    let text = || String::from_utf8_lossy(bytes);
    let value = match column.kind {
        DeclaredType::Boolean | DeclaredType::Integer { .. } => text().parse().ok().map(Value::Int),
        DeclaredType::Float | DeclaredType::Double => text()
            .parse()
            .ok()
            .filter(|n| f64::is_finite(*n))
            .map(Value::Double),
        _ => Some(Value::Bytes(bytes.to_vec())),
    };
    value.ok_or_else(|| {
        Error::new(
            JdbcErrorKind::Value,
            format!("column '{}': MySQL cannot store {}", column.name, text()),
        )
    })
}

fn values(parameters: &[Parameter<'_>]) -> Result<Vec<Value>, Error> {
    parameters.iter().map(parameter).collect()
}

/// A value as text. The server's own text has only six digits of a FLOAT.
fn text(value: Value, stored: ColumnType, wanted: DeclaredType, zero_is_null: bool) -> Option<Vec<u8>> {
    let fraction = |micros| {
        if micros == 0 {
            String::new()
        } else {
            format!(".{micros:06}")
        }
    };
    let text = match value {
        Value::NULL => return None,
        Value::Bytes(bits) if stored == ColumnType::MYSQL_TYPE_BIT && wanted != DeclaredType::Bytes => bits
            .iter()
            .fold(0, |number, byte| (number << 8) | u64::from(*byte))
            .to_string(),
        Value::Bytes(bytes) => return Some(bytes),
        Value::Int(number) => number.to_string(),
        Value::UInt(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Date(0, 0, 0, ..) if zero_is_null => return None,
        Value::Date(year, month, day, ..) if stored == ColumnType::MYSQL_TYPE_DATE => {
            format!("{year:04}-{month:02}-{day:02}")
        }
        Value::Date(year, month, day, hour, minute, second, micros) => {
            format!(
                "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{}",
                fraction(micros)
            )
        }
        Value::Time(negative, days, hours, minute, second, micros) => {
            let sign = if negative { "-" } else { "" };
            let hours = u64::from(days) * 24 + u64::from(hours);
            format!("{sign}{hours:02}:{minute:02}:{second:02}{}", fraction(micros))
        }
    };
    Some(text.into_bytes())
}

async fn accepts_password(database: &DatabaseUrl, host: &str, port: u16) -> bool {
    let server = DatabaseUrl {
        hosts: vec![(host.to_owned(), port)],
        ..database.clone()
    };
    WireConnection::open(&server, "", false).await.is_ok()
}

impl MySql {
    pub(crate) async fn open(
        table: &TableDefinition,
        host: &str,
        port: u16,
        mode: Mode,
    ) -> Result<Self, Error> {
        let database = &table.database;
        let ssl = match mode {
            Mode::Disable => None,
            _ => Some(database.tls.load(ssl_options).await?),
        };
        let options = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            // Else the client changes to whatever socket file the server names.
            .prefer_socket(false)
            .tcp_keepalive(Some(KEEPALIVE))
            .user(database.user.as_ref())
            .pass(database.password.as_ref())
            .db_name(database.name.as_ref())
            // An update counts the rows that it finds, also if it does not change them.
            .client_found_rows(true)
            .stmt_cache_size(STATEMENTS_KEPT)
            .ssl_opts(ssl)
            .setup(setup(table));
        // `mysql_common` drops a last byte of zero from ed25519's random challenge, so MariaDB denies one login in 256. Our own
        // client checks the password before a retry, because many failed logins can lock the account.
        let mut result = Conn::new(options.clone()).await;
        for _ in 0..LOGIN_RETRIES_MAX {
            let is_denied = matches!(&result, Err(mysql_async::Error::Server(e)) if e.code == ACCESS_DENIED);
            if !is_denied || !accepts_password(database, host, port).await {
                break;
            }
            result = Conn::new(options.clone()).await;
        }
        Ok(Self(Some(result?)))
    }

    fn connection(&mut self) -> Result<&mut Conn, Error> {
        self.0
            .as_mut()
            .ok_or_else(|| Error::new(JdbcErrorKind::Transient, "the connection is closed"))
    }

    /// Returns the number of rows that the statement found.
    pub(crate) async fn execute(&mut self, sql: &str, parameters: &[Parameter<'_>]) -> Result<u64, Error> {
        let connection = self.connection()?;
        connection.exec_drop(sql, values(parameters)?).await?;
        Ok(connection.affected_rows())
    }

    pub(crate) async fn has_row(&mut self, sql: &str, parameters: &[Parameter<'_>]) -> Result<bool, Error> {
        let row: Option<Row> = self.connection()?.exec_first(sql, values(parameters)?).await?;
        Ok(row.is_some())
    }

    /// The first value of a query's answer.
    pub(crate) async fn number(&mut self, sql: &str) -> Result<Option<u64>, Error> {
        let row: Option<Row> = self.connection()?.query_first(sql).await?;
        Ok(row.and_then(|row| row.get_opt(0)?.ok()))
    }

    pub(crate) async fn scan(
        &mut self,
        table: &TableDefinition,
        kinds: Vec<DeclaredType>,
        sql: String,
    ) -> Result<RowStream<'_>, Error> {
        self.connection()?.query_drop(NO_TIMEOUTS).await?;
        self.query(table, kinds, sql, &[]).await
    }

    /// The rows of a query whose columns are wanted as these `kinds`.
    pub(crate) async fn query(
        &mut self,
        table: &TableDefinition,
        kinds: Vec<DeclaredType>,
        sql: String,
        parameters: &[Parameter<'_>],
    ) -> Result<RowStream<'_>, Error> {
        let values = values(parameters)?;
        let zero_is_null = table
            .database
            .parameters
            .is("zeroDateTimeBehavior", &["converttonull"]);
        let rows = self
            .connection()?
            .exec_stream(sql, values)
            .await?
            .map_ok(move |mut row: Row| {
                let stored = row.columns();
                let values = stored.iter().enumerate().map(|(at, column)| {
                    text(row.take(at)?, column.column_type(), *kinds.get(at)?, zero_is_null)
                });
                values.collect()
            });
        Ok(rows.err_into().boxed_local())
    }
}
