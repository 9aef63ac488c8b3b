//! Connections that speak the servers' protocols themselves, for change data capture.
//!
//! `tokio-postgres` cannot start a replication connection, and `mysql_async` allocates for each value and each event of the
//! binlog. These connections only log in, run statements as text, and hand out messages from their buffer without copying.

mod mysql;
mod postgres;

use crate::connection::{KEEPALIVE, with_timeout};
use crate::tls::{Mode, TlsSettings};
use crate::{DatabaseUrl, Error, JdbcErrorKind, SqlDialect};
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

/// The room for one read from the socket.
const READ_BYTES: usize = 256 << 10;
/// Neither server sends a message of more than 1 GiB.
const BUFFER_BYTES_MAX: usize = (1 << 30) + (16 << 20);
/// The longest silence during a statement: creating a replication slot waits for all open transactions.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3600);

trait WireStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> WireStream for T {}

/// What [`WireConnection::poll_row`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowPoll {
    /// A row, whose values were passed on.
    Row,
    /// Nothing before [`WireConnection::fill`].
    NeedsInput,
    /// The answer is complete.
    Done,
}

/// The sending half of a connection.
pub struct WireWriter(WriteHalf<Box<dyn WireStream>>);

impl WireWriter {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let write = async {
            self.0.write_all(bytes).await.map_err(|e| Error::of_io(&e))?;
            self.0.flush().await.map_err(|e| Error::of_io(&e))
        };
        with_timeout(ANSWER_DEADLINE, write).await
    }
}

/// A connection to either kind of server. After an error it must be dropped, unless the error has a `server_code`.
pub struct WireConnection {
    dialect: SqlDialect,
    reader: ReadHalf<Box<dyn WireStream>>,
    /// `None` after [`Self::start_replication`].
    writer: Option<WireWriter>,
    buffer: Vec<u8>,
    /// Where the next message begins in the buffer.
    start: usize,
    /// MySQL: the number of the next packet, and the part of an answer that comes next.
    sequence: u8,
    answer: mysql::AnswerPart,
    /// MySQL: whether the next packet continues a binlog event.
    is_inside_event: bool,
    /// PostgreSQL: the error of the statement whose answer is being read.
    refusal: Option<Error>,
}

fn protocol_error(what: &str) -> Error {
    Error::new(
        JdbcErrorKind::Refused,
        format!("the server sent {what}; check 'hostname' and 'port'"),
    )
}

fn tls_refused() -> Error {
    Error::new(JdbcErrorKind::Tls, "server does not support TLS")
}

async fn dial(host: &str, port: u16) -> std::io::Result<TcpStream> {
    let socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(&socket, true)?;
    rustix::net::sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
    Ok(socket)
}

impl WireConnection {
    /// Connects and logs in. The session is in UTC and has no timeouts. PostgreSQL shows `label` as the application's name,
    /// and takes replication commands if `replicates`.
    ///
    /// # Errors
    /// If the server is away or refuses.
    pub async fn open(database: &DatabaseUrl, label: &str, replicates: bool) -> Result<Self, Error> {
        let open = |mode| {
            with_timeout(
                database.connect_timeout,
                Self::log_in(database, mode, label, replicates),
            )
        };
        let mut result = Box::pin(open(database.tls.mode)).await;
        if database.tls.mode == Mode::Prefer && result.as_ref().is_err_and(|e| e.kind == JdbcErrorKind::Tls) {
            result = Box::pin(open(Mode::Disable)).await;
        }
        result.map_err(|error| error.about("cannot connect"))
    }

    async fn log_in(
        database: &DatabaseUrl,
        mode: Mode,
        label: &str,
        replicates: bool,
    ) -> Result<Self, Error> {
        let no_host = || Error::new(JdbcErrorKind::Refused, "no host is named");
        let (host, port) = database.hosts.first().ok_or_else(no_host)?;
        let socket = dial(host, *port).await.map_err(|e| Error::of_io(&e))?;
        let connection = Self::over(database.dialect, Box::new(socket));
        match database.dialect {
            SqlDialect::Postgres => {
                let connection = connection.postgres_tls(database, host, mode).await?;
                connection.postgres_log_in(database, label, replicates).await
            }
            SqlDialect::MySql => connection.mysql_log_in(database, host, mode).await,
        }
    }

    fn over(dialect: SqlDialect, stream: Box<dyn WireStream>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self {
            dialect,
            reader,
            writer: Some(WireWriter(writer)),
            buffer: Vec::new(),
            start: 0,
            sequence: 0,
            answer: mysql::AnswerPart::Header,
            is_inside_event: false,
            refusal: None,
        }
    }

    async fn secure(self, tls: &TlsSettings, host: &str) -> Result<Self, Error> {
        // Bytes that came before the handshake must not count as protected by it.
        let Some(writer) = self.writer.filter(|_| self.start == self.buffer.len()) else {
            return Err(protocol_error("data before the TLS handshake"));
        };
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| Error::new(JdbcErrorKind::Tls, error.to_string()))?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(tls.load(TlsSettings::config).await?));
        let stream = connector.connect(name, self.reader.unsplit(writer.0)).await;
        Ok(Self {
            sequence: self.sequence,
            ..Self::over(self.dialect, Box::new(stream.map_err(|e| Error::of_io(&e))?))
        })
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let closed = || {
            Error::new(
                JdbcErrorKind::Refused,
                "a replication connection takes no statements",
            )
        };
        self.writer.as_mut().ok_or_else(closed)?.write(bytes).await
    }

    /// Waits for more input, and returns how many bytes came. It can be cancelled without loss.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn fill(&mut self) -> Result<usize, Error> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        if self.buffer.len() > BUFFER_BYTES_MAX {
            return Err(protocol_error("a message of more than 1 GiB"));
        }
        if self.buffer.len() < READ_BYTES {
            self.buffer.shrink_to(4 * READ_BYTES);
        }
        self.buffer.reserve(READ_BYTES);
        let read = async {
            self.reader
                .read_buf(&mut self.buffer)
                .await
                .map_err(|e| Error::of_io(&e))
        };
        match with_timeout(ANSWER_DEADLINE, read).await? {
            0 => {
                let closed = || Error::new(JdbcErrorKind::Transient, "the server closed the connection");
                Err(self.refusal.take().unwrap_or_else(closed))
            }
            bytes => Ok(bytes),
        }
    }

    /// Sends a statement, whose answer [`Self::poll_row`] reads. PostgreSQL takes several, separated by `;`.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn send(&mut self, sql: &str) -> Result<(), Error> {
        match self.dialect {
            SqlDialect::Postgres => {
                self.write(&postgres::message(b'Q', &[sql.as_bytes(), b"\0"]))
                    .await
            }
            SqlDialect::MySql => self.mysql_command(&[b"\x03", sql.as_bytes()].concat()).await,
        }
    }

    /// Passes the values of the answer's next row to `each`, as text.
    ///
    /// # Errors
    /// If the server refuses the statement.
    #[inline]
    pub fn poll_row(&mut self, each: impl FnMut(Option<&[u8]>)) -> Result<RowPoll, Error> {
        match self.dialect {
            SqlDialect::Postgres => self.postgres_row(each),
            SqlDialect::MySql => self.mysql_row(each),
        }
    }

    /// Runs a statement and returns its rows. NULL is the empty text.
    ///
    /// # Errors
    /// If the server refuses it, or the connection is lost.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>, Error> {
        self.send(sql).await?;
        let mut rows = Vec::new();
        loop {
            let mut row = Vec::new();
            let text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into_owned();
            match self.poll_row(|value| row.push(text(value)))? {
                RowPoll::Row => rows.push(row),
                RowPoll::NeedsInput => drop(self.fill().await?),
                RowPoll::Done => return Ok(rows),
            }
        }
    }

    /// The first `N` values of each of [`Self::rows`]; those that a row lacks are empty.
    ///
    /// # Errors
    /// As [`Self::rows`].
    pub async fn query<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>, Error> {
        let rows = self.rows(sql).await?.into_iter().map(Vec::into_iter);
        Ok(rows
            .map(|mut row| std::array::from_fn(|_| row.next().unwrap_or_default()))
            .collect())
    }

    /// The last row of [`Self::query`].
    ///
    /// # Errors
    /// As [`Self::rows`], or if there is no row.
    pub async fn query_row<const N: usize>(&mut self, sql: &str) -> Result<[String; N], Error> {
        let no_row = || Error::new(JdbcErrorKind::Refused, format!("no row in the answer to {sql}"));
        self.query(sql).await?.pop().ok_or_else(no_row)
    }

    /// The next message of PostgreSQL's log, if the buffer has all of it: the content of a `CopyData`.
    ///
    /// # Errors
    /// If the server ends the stream.
    #[inline]
    pub fn poll_log(&mut self) -> Result<Option<&[u8]>, Error> {
        let message = self.postgres_copy_data()?;
        Ok(message.map(|message| &self.buffer[message]))
    }
}
