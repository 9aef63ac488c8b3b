//! Reads the records of RocksDB's write-ahead log and manifest, for [`super::tail`].
//!
//! RocksDB's recovery modes either refuse a record with a missing sector, or drop everything after any corruption in silence.
//! The format is in its `db/log_format.h`: blocks of 32 KiB, with fragments of a checksum, a length, a type and a body.

use super::frame;
use super::kv::COMMITTED;
use super::tail::{Decoded, WalRecord};
use prost::Message;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The types of fragments: a whole record, and the first, a middle and the last part of one.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;
/// A write batch begins with its sequence number and its count.
const BATCH_HEADER_BYTES: usize = 12;
/// The tag of a put in a column family.
const PUT: u8 = 5;
const INDEX_BYTES: u8 = 8;

pub(super) fn decode_wal(file: &[u8], offset: usize) -> Decoded {
    decode(file, offset, |batch| first_put(batch).unwrap_or(WalRecord::Other))
}

/// RocksDB syncs each change of its manifest before it writes the next one.
pub(super) fn decode_manifest(file: &[u8], offset: usize) -> Decoded {
    decode(file, offset, |_| WalRecord::AfterSync)
}

/// `classify` gets the beginning of each record.
fn decode(file: &[u8], offset: usize, classify: fn(&[u8]) -> WalRecord) -> Decoded {
    let block_end = (offset / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let start = offset + HEADER_BYTES;
    if start > block_end {
        return Decoded::Intact {
            end: block_end,
            record: WalRecord::Padding,
        };
    }
    let Some(&[c0, c1, c2, c3, l0, l1, kind]) = file.get(offset..start) else {
        return Decoded::Cut;
    };
    let end = start + usize::from(u16::from_le_bytes([l0, l1]));
    let invalid = |end| Decoded::Invalid {
        end,
        leading_zeros: 0,
    };
    let body = file.get(start..end).filter(|_| end <= block_end);
    let is_valid = |kind: u8| body.is_some_and(|body| checksum(kind, body).to_le_bytes() == [c0, c1, c2, c3]);
    match body {
        _ if kind == 0 => invalid(start),
        Some(body) if is_valid(kind) => Decoded::Intact {
            end,
            record: match kind {
                FULL | FIRST => classify(body),
                _ => WalRecord::Other,
            },
        },
        _ if kind > LAST && !(FULL..=LAST).any(is_valid) => Decoded::Garbage { end: start },
        Some(_) => invalid(end),
        None if end > block_end => invalid(start),
        None => Decoded::Cut,
    }
}

/// CRC-32C with RocksDB's mask.
fn checksum(kind: u8, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), body);
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// The entry or commit index that a write batch begins with. All lengths that matter here take one byte.
fn first_put(batch: &[u8]) -> Option<WalRecord> {
    let [PUT, _family, key_bytes, rest @ ..] = batch.get(BATCH_HEADER_BYTES..)? else {
        return None;
    };
    let (key, value) = rest.split_at_checked(usize::from(*key_bytes))?;
    if *key_bytes == INDEX_BYTES {
        return Some(WalRecord::Entry(u64::from_be_bytes(key.try_into().ok()?)));
    }
    if key != COMMITTED.as_bytes() {
        return None;
    }
    let body = frame::open(COMMITTED, value.get(1..)?).ok()?;
    Some(WalRecord::Committed(
        holdfast_proto::raft::LogId::decode(body).ok()?.index,
    ))
}
