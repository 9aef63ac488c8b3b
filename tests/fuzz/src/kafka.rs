//! Record batches as brokers send them.

use bytes::Bytes;
use holdfast_kafka_client::{BatchBuilder, Compression, KafkaBatch, batches};

const CHECKED_FROM: usize = 21;

/// Any bytes are rejected, or give records that survive a round trip.
pub fn kafka(input: &[u8]) {
    let Some(bytes) = with_checksums(input) else {
        return;
    };
    for mut batch in batches(&bytes).map_while(Result::ok) {
        if batch.unpack().is_ok() {
            read(&batch);
        }
    }
}

/// The input with the checksums that its batches should have.
fn with_checksums(input: &[u8]) -> Option<Bytes> {
    let mut bytes = input.to_vec();
    let mut at = 0;
    while let Some(length) = bytes.get(at + 8..at + 12) {
        let length = i32::from_be_bytes(length.try_into().ok()?);
        let end = at + 12 + usize::try_from(length).ok()?;
        if end > bytes.len() || end < at + 61 {
            break;
        }
        let crc = crc32c::crc32c(&bytes[at + CHECKED_FROM..end]);
        bytes[at + 17..at + CHECKED_FROM].copy_from_slice(&crc.to_be_bytes());
        at = end;
    }
    Some(bytes.into())
}

/// What was read is written and read again.
fn read(batch: &KafkaBatch) {
    let (mut at, mut builder, mut records) = (0, BatchBuilder::default(), Vec::new());
    while let Ok(Some((record, next))) = batch.record(at) {
        assert!(next > at);
        at = next;
        let headers: Vec<_> = record.headers().collect();
        builder.push(record.timestamp_ms, record.key, record.value, &headers);
        records.push((record.timestamp_ms, record.key, record.value, headers));
    }
    if records.is_empty() {
        return;
    }
    let written = builder
        .finish(Compression::None, None)
        .expect("records are written");
    let again = batches(&written).next().expect("a batch").expect("a valid one");
    let mut at = 0;
    for (time, key, value, headers) in records {
        let (record, next) = again
            .record(at)
            .expect("a valid record")
            .expect("as many records");
        assert_eq!(
            (time, key, value, headers),
            (
                record.timestamp_ms,
                record.key,
                record.value,
                record.headers().collect()
            )
        );
        at = next;
    }
}
