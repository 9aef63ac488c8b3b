//! PostgreSQL's protocol: the login, simple queries, and streaming replication.

use super::{RowPoll, WireConnection, WireWriter, protocol_error, tls_refused};
use crate::tls::Mode;
use crate::{DatabaseUrl, Error, JdbcErrorKind};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use std::ops::Range;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const PROTOCOL_3: [u8; 4] = [0, 3, 0, 0];
/// A query and the log give the same text for a value. A row-level policy is an error, since the log ignores it.
const SETTINGS: [(&str, &str); 10] = [
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("row_security", "off"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
];

pub(super) fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
    [&[tag][..], &length.to_be_bytes(), &body].concat()
}

fn refusal(fields: &[u8]) -> Error {
    let field = |tag| {
        let text = fields
            .split(|byte| *byte == 0)
            .find_map(|field| field.strip_prefix(&[tag]));
        String::from_utf8_lossy(text.unwrap_or_default()).into_owned()
    };
    let (state, detail) = (field(b'C'), field(b'D'));
    let mut text = format!("{} (SQLSTATE {state})", field(b'M'));
    if !detail.is_empty() {
        text += &format!("; {}", detail.trim_end_matches('.'));
    }
    text += match state.as_str() {
        "28000" | "28P01" => "; check 'username' and 'password'",
        "3D000" => "; check 'database-name'",
        _ => "",
    };
    let mut error = Error::new(crate::postgres::error::kind(&state, None), text);
    error.server_code = Some(state.into());
    error
}

impl WireConnection {
    #[inline]
    fn postgres_message(&mut self) -> Option<(u8, Range<usize>)> {
        let [tag, length @ ..] = *self.buffer[self.start..].first_chunk::<5>()?;
        let end = self.start + 1 + (u32::from_be_bytes(length) as usize).max(4);
        (end <= self.buffer.len()).then(|| (tag, std::mem::replace(&mut self.start, end) + 5..end))
    }

    async fn postgres_reply(&mut self) -> Result<(u8, Vec<u8>), Error> {
        loop {
            match self.postgres_message() {
                Some((b'E', fields)) => return Err(refusal(&self.buffer[fields])),
                Some((tag, body)) => return Ok((tag, self.buffer[body].to_vec())),
                None => drop(self.fill().await?),
            }
        }
    }

    pub(super) async fn postgres_tls(
        mut self,
        database: &DatabaseUrl,
        host: &str,
        mode: Mode,
    ) -> Result<Self, Error> {
        if mode == Mode::Disable {
            return Ok(self);
        }
        self.write(&SSL_REQUEST).await?;
        self.fill().await?;
        self.start = 1;
        match self.buffer[0] {
            b'S' => self.secure(&database.tls, host).await,
            b'N' if mode == Mode::Prefer => Ok(self),
            b'N' => Err(tls_refused()),
            b'E' => Err(Error::new(
                JdbcErrorKind::Transient,
                "the server takes no connection now",
            )),
            _ => Err(protocol_error("something other than PostgreSQL's protocol")),
        }
    }

    pub(super) async fn postgres_log_in(
        mut self,
        database: &DatabaseUrl,
        label: &str,
        replicates: bool,
    ) -> Result<Self, Error> {
        let user = database.user.as_deref().unwrap_or_default();
        let password = database.password.as_deref().unwrap_or_default().as_bytes();
        let own = [
            ("user", user),
            ("database", database.name.as_deref().unwrap_or(user)),
            ("application_name", label),
        ];
        let mut startup = PROTOCOL_3.to_vec();
        for (name, value) in own
            .into_iter()
            .chain(SETTINGS)
            .chain(replicates.then_some(("replication", "database")))
        {
            startup.extend([name, "\0", value, "\0"].concat().bytes());
        }
        // The first message has no tag.
        self.write(&message(0, &[&startup, b"\0"])[1..]).await?;
        let failed =
            |error: std::io::Error| Error::new(JdbcErrorKind::Refused, format!("SCRAM failed: {error}"));
        let mut scram: Option<ScramSha256> = None;
        loop {
            let (tag, body) = self.postgres_reply().await?;
            let (code, data) = match (tag, body.split_first_chunk::<4>()) {
                (b'R', Some((code, data))) => (u32::from_be_bytes(*code), data),
                (b'Z', _) if scram.is_none() => return Ok(self),
                (b'S' | b'K' | b'N', _) => continue,
                _ => return Err(protocol_error("an unexpected message during the login")),
            };
            let response = match (code, &mut scram, data.first_chunk::<4>()) {
                (0, None, _) => continue,
                (3, None, _) => [password, b"\0"].concat(),
                (5, None, Some(salt)) => {
                    format!("{}\0", md5_hash(user.as_bytes(), password, *salt)).into_bytes()
                }
                (10, None, _) => {
                    let first = scram
                        .insert(ScramSha256::new(password, ChannelBinding::unsupported()))
                        .message();
                    let length = u32::try_from(first.len()).unwrap_or_default().to_be_bytes();
                    [SCRAM_SHA_256.as_bytes(), b"\0", &length, first].concat()
                }
                (11, Some(exchange), _) => {
                    exchange.update(data).map_err(failed)?;
                    exchange.message().to_vec()
                }
                (12, Some(exchange), _) => {
                    exchange.finish(data).map_err(failed)?;
                    scram = None;
                    continue;
                }
                _ => {
                    let text =
                        "the server's authentication method is not supported; use scram-sha-256, md5 or cert";
                    return Err(Error::new(JdbcErrorKind::Refused, text));
                }
            };
            self.write(&message(b'p', &[&response])).await?;
        }
    }

    #[inline]
    pub(super) fn postgres_row(&mut self, mut each: impl FnMut(Option<&[u8]>)) -> Result<RowPoll, Error> {
        while let Some((tag, body)) = self.postgres_message() {
            let body = &self.buffer[body];
            match tag {
                b'D' => {
                    let mut rest = body.get(2..).unwrap_or_default();
                    while let Some((length, tail)) = rest.split_first_chunk() {
                        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
                        let value = tail.split_at_checked(length.unwrap_or(0));
                        let (value, tail) = value.ok_or_else(|| protocol_error("a truncated row"))?;
                        each(length.map(|_| value));
                        rest = tail;
                    }
                    return Ok(RowPoll::Row);
                }
                b'E' => self.refusal = Some(refusal(body)),
                b'Z' => return self.refusal.take().map_or(Ok(RowPoll::Done), Err),
                _ => {}
            }
        }
        Ok(RowPoll::NeedsInput)
    }

    /// Runs PostgreSQL's `START_REPLICATION`. Returns the half that reports progress, so that it can do so while nothing is read.
    ///
    /// # Errors
    /// If the server refuses.
    pub async fn start_replication(&mut self, command: &str) -> Result<WireWriter, Error> {
        self.send(command).await?;
        while self.postgres_reply().await?.0 != b'W' {}
        self.writer
            .take()
            .ok_or_else(|| protocol_error("a second stream"))
    }

    #[inline]
    pub(super) fn postgres_copy_data(&mut self) -> Result<Option<Range<usize>>, Error> {
        while let Some((tag, body)) = self.postgres_message() {
            match tag {
                b'd' => return Ok(Some(body)),
                b'E' => return Err(refusal(&self.buffer[body])),
                b'c' | b'C' => {
                    return Err(Error::new(
                        JdbcErrorKind::Transient,
                        "the server ended the replication",
                    ));
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

impl WireWriter {
    /// Sends PostgreSQL's standby status update. The slot advances to `confirmed_lsn`, unless that is 0.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn report(
        &mut self,
        received_lsn: u64,
        confirmed_lsn: u64,
        wants_reply: bool,
    ) -> Result<(), Error> {
        let (received, confirmed) = (received_lsn.to_be_bytes(), confirmed_lsn.to_be_bytes());
        let no_clock = [0; 8];
        let parts: [&[u8]; 6] = [
            b"r",
            &received,
            &confirmed,
            &confirmed,
            &no_clock,
            &[wants_reply.into()],
        ];
        self.write(&message(b'd', &parts)).await
    }

    /// Tells PostgreSQL to end the connection.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn terminate(&mut self) -> Result<(), Error> {
        self.write(&message(b'X', &[])).await
    }
}
