//! Where a file split goes on, and how to notice that the file is no longer the one that was read. Pure.
//!
//! The stored form begins with its version. What only some splits have follows what all have, and is version 2; all others
//! are still written as version 1.

use super::pieces::Cutting;
use holdfast_dataflow::connector::ConnectorError;

const VERSION: u8 = 1;
const VERSION_WITH_MORE: u8 = 2;
const COMMON_BYTES: usize = 1 + 4 * 8 + 1 + 2 + 4;
/// Bytes before the position that are remembered by their checksum.
pub(super) const TAIL_BYTES: u16 = 1024;

const MID_LINE: u8 = 1;
const TAIL: u8 = 1 << 1;
const PIECE: u8 = 1 << 2;
const WAITING: u8 = 1 << 3;
const IDENTITY: u8 = 1 << 4;
const MOVED: u8 = 1 << 5;
const GONE: u8 = 1 << 6;

/// Position of the next record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    /// Offset in the (decompressed) content, at the beginning of a record.
    pub offset: u64,
    /// Line there; the first is 1. In a piece from the middle of a file all that is before it counts as one line.
    pub line: u64,
    /// The file's size when it was last looked at.
    pub size: u64,
    /// The file's modification time then, in nanoseconds.
    pub mtime_ns: i64,
    /// The split ended without a line end.
    pub mid_line: bool,
    /// Length and checksum of the bytes just before the offset, of an uncompressed file.
    pub tail: Option<(u16, u32)>,
    /// The same of the text in a compressed or UTF-16 file that is not read to its end. It is stored in the bytes of `tail`
    /// without that flag, where builds before feature level 3 ignore it.
    pub text_tail: Option<(u16, u32)>,
    /// Of a file that is cut: what is being read of it.
    pub piece: Option<Piece>,
    /// Of a file that is cut: nothing but pieces that are still to be begun, in order.
    pub waiting: Option<Waiting>,
    /// Of a watched file: what it is known by.
    pub identity: Option<Identity>,
    /// Of a watched file: it was read, and then nobody saw it any more.
    pub is_gone: bool,
    /// Of a watched file: its name, if it is no longer the one that the split is called by.
    pub moved_to: Option<String>,
}

/// What is being read of a file that is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub cutting: Cutting,
    /// Where the first record was; lines count from there.
    pub begin: u64,
    /// The piece that the offset lies in, or one before it whose last record goes on.
    pub number: u32,
}

/// Pieces that are still to be begun.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Waiting {
    pub cutting: Cutting,
    pub pieces: Vec<u32>,
}

/// What a watched file is known by, beside the bytes before the offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    /// Hash of its first row's line, which decides which subtask reads it; 0 as long as it is not known.
    pub first_line: u64,
    /// Hash of what the file system knows it by, which does not change when it is renamed.
    pub object: u64,
}

impl Default for Position {
    fn default() -> Self {
        Self {
            offset: 0,
            line: 1,
            size: 0,
            mtime_ns: 0,
            mid_line: false,
            tail: None,
            text_tail: None,
            piece: None,
            waiting: None,
            identity: None,
            is_gone: false,
            moved_to: None,
        }
    }
}

impl Position {
    /// Whether nothing was left of an uncompressed file when it was last looked at.
    pub(super) fn has_read_all(&self) -> bool {
        self.offset > 0 && self.offset >= self.size
    }

    /// See [`Identity::first_line`].
    pub(super) fn first_line(&self) -> Option<u64> {
        let identity = self.identity.filter(|identity| identity.first_line != 0);
        identity.map(|identity| identity.first_line)
    }

    /// For people: the line only where it counts from the file's beginning.
    pub(super) fn place(&self) -> String {
        match self.piece {
            Some(piece) if piece.begin > 0 => format!("byte {}", self.offset),
            _ => format!("byte {} (line {})", self.offset, self.line),
        }
    }

    /// The form that checkpoints hold.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(COMMON_BYTES);
        let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        let more = flag(PIECE, self.piece.is_some())
            | flag(WAITING, self.waiting.is_some())
            | flag(IDENTITY, self.identity.is_some())
            | flag(GONE, self.is_gone)
            | flag(MOVED, self.moved_to.is_some());
        out.push(if more == 0 { VERSION } else { VERSION_WITH_MORE });
        for number in [self.offset, self.line, self.size, self.mtime_ns.cast_unsigned()] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(more | flag(MID_LINE, self.mid_line) | flag(TAIL, self.tail.is_some()));
        let (length, crc) = self.tail.or(self.text_tail).unwrap_or_default();
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&crc.to_le_bytes());
        if let Some(piece) = &self.piece {
            put_cutting(&mut out, piece.cutting);
            out.extend_from_slice(&piece.begin.to_le_bytes());
            out.extend_from_slice(&piece.number.to_le_bytes());
        }
        if let Some(waiting) = &self.waiting {
            put_cutting(&mut out, waiting.cutting);
            out.extend_from_slice(&u32::try_from(waiting.pieces.len()).unwrap_or(0).to_le_bytes());
            for piece in &waiting.pieces {
                out.extend_from_slice(&piece.to_le_bytes());
            }
        }
        if let Some(identity) = &self.identity {
            out.extend_from_slice(&identity.first_line.to_le_bytes());
            out.extend_from_slice(&identity.object.to_le_bytes());
        }
        out.extend_from_slice(self.moved_to.as_deref().unwrap_or_default().as_bytes());
        out
    }

    /// Reads [`Self::encode`]'s form.
    pub(super) fn decode(split: &str, bytes: &[u8]) -> Result<Self, ConnectorError> {
        let wrong = |reason: &str| ConnectorError::Conflict(format!("position of split '{split}': {reason}"));
        let Some((&version, mut rest)) = bytes.split_first() else {
            return Err(wrong("it is empty"));
        };
        if ![VERSION, VERSION_WITH_MORE].contains(&version) {
            return Err(wrong("written by another version"));
        }
        let position = Self::parse(&mut rest).filter(|_| rest.is_empty());
        position.ok_or_else(|| wrong("it has the wrong length"))
    }

    fn parse(rest: &mut &[u8]) -> Option<Self> {
        let mut position = Self {
            offset: u64::from_le_bytes(take(rest)?),
            line: u64::from_le_bytes(take(rest)?),
            size: u64::from_le_bytes(take(rest)?),
            mtime_ns: i64::from_le_bytes(take(rest)?),
            ..Self::default()
        };
        let [flags] = take(rest)?;
        let tail = (u16::from_le_bytes(take(rest)?), u32::from_le_bytes(take(rest)?));
        position.mid_line = flags & MID_LINE != 0;
        position.is_gone = flags & GONE != 0;
        position.tail = (flags & TAIL != 0).then_some(tail);
        position.text_tail = (flags & TAIL == 0 && tail.0 > 0).then_some(tail);
        if flags & PIECE != 0 {
            position.piece = Some(Piece {
                cutting: take_cutting(rest)?,
                begin: u64::from_le_bytes(take(rest)?),
                number: u32::from_le_bytes(take(rest)?),
            });
        }
        if flags & WAITING != 0 {
            let cutting = take_cutting(rest)?;
            let pieces = (0..u32::from_le_bytes(take(rest)?)).map(|_| take(rest).map(u32::from_le_bytes));
            position.waiting = Some(Waiting {
                cutting,
                pieces: pieces.collect::<Option<_>>()?,
            });
        }
        if flags & IDENTITY != 0 {
            position.identity = Some(Identity {
                first_line: u64::from_le_bytes(take(rest)?),
                object: u64::from_le_bytes(take(rest)?),
            });
        }
        if flags & MOVED != 0 {
            position.moved_to = Some(String::from_utf8(std::mem::take(rest).to_vec()).ok()?);
        }
        Some(position)
    }
}

fn put_cutting(out: &mut Vec<u8>, cutting: Cutting) {
    out.extend_from_slice(&cutting.unit.to_le_bytes());
    out.extend_from_slice(&cutting.count.to_le_bytes());
}

fn take_cutting(rest: &mut &[u8]) -> Option<Cutting> {
    Some(Cutting {
        unit: u64::from_le_bytes(take(rest)?),
        count: u32::from_le_bytes(take(rest)?),
    })
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, more) = rest.split_first_chunk()?;
    *rest = more;
    Some(*first)
}

/// A split without a file, finished from the start. A reader without files reports it, so that even the checkpoint of an
/// empty directory says that the directory was listed.
pub(super) const LISTED: &str = "//";

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn positions() -> impl Strategy<Value = Position> {
        let common = (
            any::<[u64; 3]>(),
            any::<i64>(),
            any::<bool>(),
            any::<Option<(u16, u32)>>(),
        );
        let cutting = || any::<(u64, u32)>().prop_map(|(unit, count)| Cutting { unit, count });
        let piece = prop::option::of((cutting(), any::<u64>(), any::<u32>()));
        let waiting = prop::option::of((cutting(), prop::collection::vec(any::<u32>(), 0..5)));
        let identity = any::<(Option<(u64, u64)>, bool)>();
        let moved_to = prop::option::of("[a-zü/]{1,9}");
        (common, piece, waiting, identity, moved_to).prop_map(
            |(common, piece, waiting, identity, moved_to)| {
                let ([offset, line, size], mtime_ns, mid_line, tail) = common;
                Position {
                    offset,
                    line,
                    size,
                    mtime_ns,
                    mid_line,
                    tail: tail.filter(|_| mid_line),
                    text_tail: tail.filter(|(length, _)| !mid_line && *length > 0),
                    piece: piece.map(|(cutting, begin, number)| Piece {
                        cutting,
                        begin,
                        number,
                    }),
                    waiting: waiting.map(|(cutting, pieces)| Waiting { cutting, pieces }),
                    is_gone: identity.1,
                    identity: identity
                        .0
                        .map(|(first_line, object)| Identity { first_line, object }),
                    moved_to,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn positions_read_back(position in positions()) {
            let bytes = position.encode();
            prop_assert_eq!(Position::decode("x", &bytes).unwrap(), position.clone());
            prop_assert!(position.moved_to.is_some() || Position::decode("x", &bytes[..bytes.len() - 1]).is_err());
        }
    }

    /// Bytes of a checkpoint that was taken before there were pieces.
    #[test]
    fn version_1_is_read() {
        let mut bytes = vec![1];
        for number in [8u64, 3, 12, 5] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&[2, 8, 0, 0xdd, 0xcc, 0xbb, 0xaa]);
        let position = Position {
            offset: 8,
            line: 3,
            size: 12,
            mtime_ns: 5,
            tail: Some((8, 0xaabb_ccdd)),
            ..Position::default()
        };
        assert_eq!(Position::decode("x", &bytes).unwrap(), position);
        assert_eq!(position.encode(), bytes);
        bytes[0] = 3;
        let error = Position::decode("x", &bytes).unwrap_err().to_string();
        assert!(error.contains("another version"), "{error}");
    }
}
