//! Message formats 0 and 1, from before Kafka 0.11. Brokers up to 3.9 write them on request, and all send what is stored.
//! Each message, or compressed set of messages, is converted to a batch of the current format.

use crate::compression::Compression;
use crate::error::Error;
use crate::records::{BatchBuilder, KafkaBatch};
use bytes::Buf;

/// Where the format version is, in old and new formats alike.
const MAGIC_AT: usize = 16;
const LOG_APPEND_TIME: u8 = 1 << 3;
/// A count of zero headers.
const NO_HEADERS: &[u8] = &[0];

struct LegacyMessage<'a> {
    offset: i64,
    version: u8,
    attributes: u8,
    /// -1 in format 0.
    timestamp_ms: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

pub(crate) fn is_legacy(batch: &[u8]) -> bool {
    matches!(batch.get(MAGIC_AT), Some(0 | 1))
}

/// Takes the first message off `rest`. `None` if it is cut off or does not match its checksum.
fn next_message<'a>(rest: &mut &'a [u8]) -> Option<LegacyMessage<'a>> {
    let offset = rest.try_get_i64().ok()?;
    let length = usize::try_from(rest.try_get_i32().ok()?).ok()?;
    let mut body = rest.split_off(..length)?;
    let expected = body.try_get_u32().ok()?;
    let mut checksum = flate2::Crc::new();
    checksum.update(body);
    if checksum.sum() != expected {
        return None;
    }
    let version = body.try_get_u8().ok()?;
    let attributes = body.try_get_u8().ok()?;
    let timestamp_ms = if version == 0 {
        -1
    } else {
        body.try_get_i64().ok()?
    };
    let mut field = || match usize::try_from(body.try_get_i32().ok()?) {
        Ok(length) => body.split_off(..length).map(Some),
        Err(_) => Some(None),
    };
    Some(LegacyMessage {
        offset,
        version,
        attributes,
        timestamp_ms,
        key: field()?,
        value: field()?,
    })
}

pub(crate) fn convert(mut bytes: &[u8]) -> Result<KafkaBatch, Error> {
    let last_offset = bytes
        .first_chunk()
        .map_or(0, |offset| i64::from_be_bytes(*offset));
    let damaged = || Error::Damaged(format!("the message at offset {last_offset} is corrupt"));
    let outer = next_message(&mut bytes).ok_or_else(damaged)?;
    let log_append_time = outer.version == 1 && outer.attributes & LOG_APPEND_TIME != 0;
    let outer_timestamp_ms = outer.timestamp_ms;
    let content;
    let mut messages = Vec::new();
    match Compression::from_attributes(outer.attributes.into())? {
        Compression::None => messages.push(outer),
        codec => {
            let compressed = outer.value.ok_or_else(damaged)?;
            content = match codec {
                Compression::Lz4 if outer.version == 0 => codec.decompress(&with_lz4_checksum(compressed))?,
                _ => codec.decompress(compressed)?,
            };
            let mut rest = &content[..];
            while !rest.is_empty() {
                messages.push(next_message(&mut rest).ok_or_else(damaged)?);
            }
        }
    }
    // Inner offsets are absolute in format 0 and relative in format 1. In both the outer one is that of the last message.
    let (first, last) = messages.first().zip(messages.last()).ok_or_else(damaged)?;
    let base_offset = last_offset.wrapping_sub(last.offset.wrapping_sub(first.offset));
    let next_offset = last_offset.checked_add(1).ok_or_else(damaged)?;
    let mut records = BatchBuilder::default();
    for message in &messages {
        let timestamp_ms = if log_append_time {
            outer_timestamp_ms
        } else {
            message.timestamp_ms
        };
        let delta = message.offset.wrapping_sub(first.offset);
        records.push_at(delta, timestamp_ms, message.key, message.value, NO_HEADERS);
    }
    Ok(KafkaBatch::converted(
        records,
        base_offset..next_offset,
        log_append_time,
    ))
}

/// Format 0 has a wrong checksum in the header of its LZ4 frames (KAFKA-3160). Clients all write the same header: independent
/// blocks of 64 KiB.
fn with_lz4_checksum(frame: &[u8]) -> Vec<u8> {
    let mut frame = frame.to_vec();
    if let [_, _, _, _, 0x60, 0x40, checksum, ..] = &mut frame[..] {
        *checksum = 0x82;
    }
    frame
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::cursor::RecordCursor;

    /// Log segments of Kafka 2.4.1, of topics with `message.format.version` 0.9.0 and 0.10.2. Each has two writes of three
    /// records.
    fn segment(version: u8, codec: &str) -> Vec<u8> {
        let root = env!("CARGO_MANIFEST_DIR");
        std::fs::read(format!("{root}/tests/legacy/v{version}-{codec}.segment")).unwrap()
    }

    #[test]
    fn both_formats_are_read_in_every_codec() {
        for version in [0, 1] {
            for codec in ["uncompressed", "gzip", "snappy", "lz4"] {
                let mut cursor = RecordCursor::new(segment(version, codec).into(), Vec::new());
                assert_eq!((cursor.end_offset(), cursor.end_epoch()), (Some(6), None));
                let mut next = 0;
                let walked = cursor.walk(|_, record| {
                    let key = (next % 2 == 1).then(|| format!("k{next}").into_bytes());
                    let value = (next != 4).then(|| format!("v{next}").into_bytes());
                    let time = if version == 0 {
                        -1
                    } else {
                        1_700_000_000_000 + next
                    };
                    assert_eq!(
                        (record.offset, record.timestamp_ms, record.key, record.value),
                        (next, time, key.as_deref(), value.as_deref()),
                        "format {version}, {codec}"
                    );
                    next += 1;
                    true
                });
                assert_eq!((walked, next), (Ok(true), 6));
            }
        }
    }

    #[test]
    fn damage_is_noticed() {
        let mut bytes = segment(1, "uncompressed");
        *bytes.last_mut().unwrap() ^= 1;
        let error = RecordCursor::new(bytes.into(), Vec::new())
            .walk(|_, _| true)
            .unwrap_err();
        assert_eq!(error.to_string(), "the message at offset 5 is corrupt");
    }
}
