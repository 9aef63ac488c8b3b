//! The binlog's events that carry a statement as text. Pure.

use crate::bytes::LogBytes;
use std::borrow::Cow;
use std::io::Read;

pub(super) const QUERY: u8 = 2;
/// `LOAD DATA` in statement format.
pub(super) const EXECUTE_LOAD_QUERY: u8 = 18;
pub(super) const COMPRESSED_QUERY: u8 = 165;

/// Bits of `sql_mode`.
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;
const STRICT_MODES: u64 = 0b11 << 21;

pub(super) struct QueryEvent<'a> {
    /// The session's default database.
    pub database: &'a [u8],
    pub sql: Cow<'a, [u8]>,
    sql_mode: u64,
}

/// The status variables begin with the flags (0) and the mode (1).
fn sql_mode(mut variables: LogBytes<'_>) -> Option<u64> {
    let mut code = variables.byte()?;
    if code == 0 {
        variables.take(4)?;
        code = variables.byte()?;
    }
    variables.little(8).filter(|_| code == 1)
}

/// The width of the length, the length, and a zlib stream.
fn decompress(mut bytes: LogBytes<'_>) -> Option<Vec<u8>> {
    let width = bytes.byte()? & 7;
    let length = bytes.big(width.into())?;
    let mut sql = Vec::new();
    flate2::read::ZlibDecoder::new(bytes.0)
        .take(length)
        .read_to_end(&mut sql)
        .ok()?;
    Some(sql)
}

impl<'a> QueryEvent<'a> {
    pub(super) fn parse(kind: u8, mut body: LogBytes<'a>) -> Option<Self> {
        body.take(8)?;
        let database_bytes = body.byte()?;
        body.take(2)?;
        let variables_bytes = body.little(2)?.try_into().ok()?;
        if kind == EXECUTE_LOAD_QUERY {
            body.take(13)?;
        }
        let sql_mode = sql_mode(LogBytes(body.take(variables_bytes)?)).unwrap_or_default();
        let database = body.take(database_bytes.into())?;
        body.byte()?;
        let sql = match kind {
            COMPRESSED_QUERY => Cow::Owned(decompress(body)?),
            _ => Cow::Borrowed(body.0),
        };
        Some(Self {
            database,
            sql,
            sql_mode,
        })
    }

    pub(super) fn is_strict(&self) -> bool {
        self.sql_mode & STRICT_MODES != 0
    }

    /// The statement, in which a backslash escapes whatever the session's mode was.
    pub(super) fn text(&self) -> Cow<'_, str> {
        let text = String::from_utf8_lossy(&self.sql);
        match self.sql_mode & NO_BACKSLASH_ESCAPES {
            0 => text,
            _ => text.replace('\\', r"\\").into(),
        }
    }
}
