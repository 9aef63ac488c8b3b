//! MySQL's and MariaDB's protocol: the login, queries with text results, and the binlog stream.

use super::{RowPoll, WireConnection, protocol_error, tls_refused};
use crate::mysql::error::{advice, kind};
use crate::tls::Mode;
use crate::{DatabaseUrl, Error, JdbcErrorKind};
use mysql_common::scramble::{create_response_for_ed25519, scramble_native, scramble_sha256};
use std::ops::Range;

/// A packet of this length continues in the next one.
const PACKET_BYTES_MAX: usize = 0xff_ffff;
/// `LONG_PASSWORD`, `PROTOCOL_41`, `TRANSACTIONS`, `SECURE_CONNECTION` and `PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x1 | 0x200 | 0x2000 | 0x8000 | 0x8_0000;
const CLIENT_SSL: u16 = 0x800;
const UTF8MB4: u8 = 45;
const NATIVE: &[u8] = b"mysql_native_password";
const CACHING_SHA2: &[u8] = b"caching_sha2_password";
/// The server counts the time in which backpressure holds a stream. Only MariaDB reads the first comment, only MySQL the second.
const SETTINGS: [&str; 2] = [
    "SET NAMES utf8mb4",
    "SET time_zone = '+00:00', sql_mode = '', autocommit = 1, sql_select_limit = 18446744073709551615, \
     net_write_timeout = 86400, wait_timeout = 86400 /*M!100102 , max_statement_time = 0 */ /*!50708 , max_execution_time = 0 */",
];

/// The part of a query's answer that comes next.
#[derive(Clone, Copy)]
pub(super) enum AnswerPart {
    Header,
    Columns,
    Rows,
}

/// What the server's first packet says.
struct ServerGreeting {
    has_tls: bool,
    nonce: Vec<u8>,
    plugin: Vec<u8>,
}

fn until_zero(bytes: &[u8]) -> (&[u8], &[u8]) {
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    (&bytes[..end], bytes.get(end + 1..).unwrap_or_default())
}

impl ServerGreeting {
    fn parse(packet: &[u8]) -> Option<Self> {
        let (_version, rest) = until_zero(packet.strip_prefix(&[10])?);
        let capabilities = u16::from_le_bytes(*rest.get(13..)?.first_chunk()?);
        Some(Self {
            has_tls: capabilities & CLIENT_SSL != 0,
            nonce: [rest.get(4..12)?, rest.get(31..43)?].concat(),
            plugin: until_zero(rest.get(44..).unwrap_or_default()).0.to_vec(),
        })
    }
}

fn refusal(packet: &[u8]) -> Error {
    let Some((&[_, low, high], rest)) = packet.split_first_chunk() else {
        return protocol_error("a truncated error");
    };
    let number = u16::from_le_bytes([low, high]);
    let with_state = rest.strip_prefix(b"#").and_then(|rest| rest.split_at_checked(5));
    let (state, text) = with_state.unwrap_or((b"", rest));
    let text = format!(
        "{} (error {number}){}",
        String::from_utf8_lossy(text),
        advice(number)
    );
    let mut error = Error::new(kind(number, &String::from_utf8_lossy(state)), text);
    error.server_code = Some(number.to_string().into());
    error
}

#[inline]
fn is_end(packet: &[u8]) -> bool {
    packet.first() == Some(&0xfe) && packet.len() < 9
}

/// The first value of a row, and the rest.
#[inline]
fn value(row: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let (first, rest) = row.split_first()?;
    let (length, rest) = match first {
        0xfb => return Some((None, rest)),
        0xfc..=0xfe => {
            let (bytes, rest) = rest.split_at_checked([2, 3, 8][usize::from(first - 0xfc)])?;
            (
                bytes
                    .iter()
                    .rev()
                    .fold(0, |length, byte| (length << 8) | usize::from(*byte)),
                rest,
            )
        }
        short => (usize::from(*short), rest),
    };
    rest.split_at_checked(length)
        .map(|(value, rest)| (Some(value), rest))
}

/// The first answer to a plugin's challenge.
fn scramble(plugin: &[u8], nonce: &[u8], password: &[u8], is_secure: bool) -> Result<Vec<u8>, Error> {
    let short = &nonce[..nonce.len().min(20)];
    Ok(match plugin {
        NATIVE => scramble_native(short, password).map_or_else(Vec::new, Vec::from),
        CACHING_SHA2 => scramble_sha256(short, password).map_or_else(Vec::new, Vec::from),
        b"client_ed25519" => create_response_for_ed25519(password, nonce).to_vec(),
        b"sha256_password" | b"mysql_clear_password" if is_secure => [password, b"\0"].concat(),
        other => {
            let text = format!(
                "the authentication plugin {} is not supported, or only over TLS",
                String::from_utf8_lossy(other)
            );
            return Err(Error::new(JdbcErrorKind::Refused, text));
        }
    })
}

impl WireConnection {
    /// The next packet. One that came in several parts is joined in place.
    #[inline]
    fn mysql_packet(&mut self) -> Option<Range<usize>> {
        let header = |buffer: &[u8], at: usize| {
            let [a, b, c, sequence] = *buffer.get(at..)?.first_chunk()?;
            Some((u32::from_le_bytes([a, b, c, 0]) as usize, sequence))
        };
        let mut next = self.start;
        let sequence = loop {
            let (length, sequence) = header(&self.buffer, next)?;
            next += 4 + length;
            if length < PACKET_BYTES_MAX {
                break sequence;
            }
        };
        if next > self.buffer.len() {
            return None;
        }
        let body = self.start + 4;
        let mut end = next.min(body + PACKET_BYTES_MAX);
        let mut part = end;
        while part < next {
            let (length, _) = header(&self.buffer, part)?;
            self.buffer.copy_within(part + 4..part + 4 + length, end);
            end += length;
            part += 4 + length;
        }
        self.start = next;
        self.sequence = sequence.wrapping_add(1);
        Some(body..end)
    }

    async fn mysql_reply(&mut self) -> Result<Vec<u8>, Error> {
        loop {
            match self.mysql_packet().map(|packet| &self.buffer[packet]) {
                Some(packet @ [0xff, ..]) => return Err(refusal(packet)),
                Some(packet) => return Ok(packet.to_vec()),
                None => drop(self.fill().await?),
            }
        }
    }

    async fn mysql_write(&mut self, body: &[u8]) -> Result<(), Error> {
        if body.len() >= PACKET_BYTES_MAX {
            return Err(Error::new(
                JdbcErrorKind::Refused,
                "a statement is longer than 16 MiB",
            ));
        }
        let packet = [&body.len().to_le_bytes()[..3], &[self.sequence], body].concat();
        self.sequence = self.sequence.wrapping_add(1);
        self.write(&packet).await
    }

    /// Sends one of MySQL's commands, such as `COM_BINLOG_DUMP`, beginning with its code.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn mysql_command(&mut self, command: &[u8]) -> Result<(), Error> {
        self.sequence = 0;
        self.answer = AnswerPart::Header;
        self.mysql_write(command).await
    }

    pub(super) async fn mysql_log_in(
        mut self,
        database: &DatabaseUrl,
        host: &str,
        mode: Mode,
    ) -> Result<Self, Error> {
        let greeting = ServerGreeting::parse(&self.mysql_reply().await?);
        let ServerGreeting {
            has_tls,
            mut nonce,
            plugin,
        } = greeting.ok_or_else(|| protocol_error("something other than MySQL's protocol"))?;
        if mode > Mode::Prefer && !has_tls {
            return Err(tls_refused());
        }
        let is_secure = has_tls && mode != Mode::Disable;
        let capabilities = CAPABILITIES | if is_secure { CLIENT_SSL.into() } else { 0 };
        let header = [
            &capabilities.to_le_bytes()[..],
            &(1u32 << 30).to_le_bytes(),
            &[UTF8MB4],
            &[0; 23],
        ]
        .concat();
        if is_secure {
            self.mysql_write(&header).await?;
            self = self.secure(&database.tls, host).await?;
        }
        let user = database.user.as_deref().unwrap_or_default().as_bytes();
        let password = database.password.as_deref().unwrap_or_default().as_bytes();
        let plugin = if plugin == CACHING_SHA2 {
            CACHING_SHA2
        } else {
            NATIVE
        };
        let proof = scramble(plugin, &nonce, password, is_secure)?;
        let length = [u8::try_from(proof.len()).unwrap_or_default()];
        self.mysql_write(&[&header, user, b"\0", &length, &proof, plugin, b"\0"].concat())
            .await?;
        loop {
            let response = match self.mysql_reply().await?.as_slice() {
                [0, ..] => break,
                [0xfe, switch @ ..] => {
                    let (plugin, challenge) = until_zero(switch);
                    nonce = challenge.to_vec();
                    scramble(plugin, &nonce, password, is_secure)?
                }
                // caching_sha2_password: the server had the password in its cache, or wants it whole, or sends its public key.
                [1, 3] => continue,
                [1, 4] if is_secure => [password, b"\0"].concat(),
                [1, 4] => vec![2],
                [1, key @ ..] if key.starts_with(b"-----BEGIN") => {
                    let mask = nonce.iter().take(20).cycle();
                    let masked: Vec<u8> = password
                        .iter()
                        .chain(&[0])
                        .zip(mask)
                        .map(|(a, b)| a ^ b)
                        .collect();
                    mysql_common::crypto::encrypt(&masked, key)
                }
                _ => return Err(protocol_error("an unexpected packet during the login")),
            };
            self.mysql_write(&response).await?;
        }
        for statement in SETTINGS {
            self.rows(statement).await?;
        }
        Ok(self)
    }

    #[inline]
    pub(super) fn mysql_row(&mut self, mut each: impl FnMut(Option<&[u8]>)) -> Result<RowPoll, Error> {
        while let Some(packet) = self.mysql_packet() {
            let mut packet = &self.buffer[packet];
            match (self.answer, packet.first()) {
                (_, Some(0xff)) => return Err(refusal(packet)),
                (AnswerPart::Header, Some(0)) => return Ok(RowPoll::Done),
                (AnswerPart::Header, _) => self.answer = AnswerPart::Columns,
                (AnswerPart::Columns, _) if is_end(packet) => self.answer = AnswerPart::Rows,
                (AnswerPart::Columns, _) => {}
                (AnswerPart::Rows, _) if is_end(packet) => return Ok(RowPoll::Done),
                (AnswerPart::Rows, _) => {
                    while !packet.is_empty() {
                        let (first, rest) = value(packet).ok_or_else(|| protocol_error("a truncated row"))?;
                        each(first);
                        packet = rest;
                    }
                    return Ok(RowPoll::Row);
                }
            }
        }
        Ok(RowPoll::NeedsInput)
    }

    /// The next packet of the binlog, if the buffer has all of it, and whether it ends its event. An event of 16 MiB or more
    /// has several packets.
    ///
    /// # Errors
    /// If the server ends the stream.
    #[inline]
    pub fn poll_binlog(&mut self) -> Result<Option<(&[u8], bool)>, Error> {
        let Some(&[a, b, c, _]) = self.buffer[self.start..].first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes([a, b, c, 0]) as usize;
        let end = self.start + 4 + length;
        let Some(packet) = self.buffer.get(end - length..end) else {
            return Ok(None);
        };
        self.start = end;
        let is_last = length < PACKET_BYTES_MAX;
        let is_continuation = std::mem::replace(&mut self.is_inside_event, !is_last);
        match packet {
            _ if is_continuation => Ok(Some((packet, is_last))),
            [0, event @ ..] => Ok(Some((event, is_last))),
            [0xff, ..] => Err(refusal(packet)),
            _ => Err(Error::new(
                JdbcErrorKind::Transient,
                "the server ended the binlog stream",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SqlDialect;

    #[test]
    fn a_packet_of_several_parts_is_joined_when_all_have_come() {
        let mut connection = WireConnection::over(SqlDialect::MySql, Box::new(tokio::io::duplex(1).0));
        for (sequence, byte) in [(1, b'a'), (2, b'b')] {
            connection.buffer.extend([0xff, 0xff, 0xff, sequence]);
            connection.buffer.extend(vec![byte; PACKET_BYTES_MAX]);
            assert_eq!(connection.mysql_packet(), None);
        }
        connection.buffer.extend([1, 0, 0, 3, b'c', 1, 0, 0, 4, b'd']);
        let long = connection.mysql_packet().unwrap_or_default();
        let long = &connection.buffer[long];
        assert_eq!(long.len(), 2 * PACKET_BYTES_MAX + 1);
        assert_eq!(&long[PACKET_BYTES_MAX - 1..=PACKET_BYTES_MAX], b"ab");
        assert!(long.ends_with(b"bc"));
        let short = connection.mysql_packet().unwrap_or_default();
        assert_eq!(&connection.buffer[short], b"d");
    }

    #[test]
    fn a_long_binlog_event_comes_in_parts() {
        let mut connection = WireConnection::over(SqlDialect::MySql, Box::new(tokio::io::duplex(1).0));
        connection.buffer.extend([0xff, 0xff, 0xff, 1]);
        connection.buffer.extend(vec![0; PACKET_BYTES_MAX]);
        // A later part has no status byte, so this is no error.
        connection
            .buffer
            .extend([1, 0, 0, 2, 0xff, 3, 0, 0, 3, 0, b'a', b'b', 2, 0, 0, 4, 0]);
        let mut parts = Vec::new();
        while let Ok(Some((part, is_last))) = connection.poll_binlog() {
            parts.push((part.len(), is_last));
        }
        assert_eq!(parts, [(PACKET_BYTES_MAX - 1, false), (1, true), (2, true)]);
    }
}
