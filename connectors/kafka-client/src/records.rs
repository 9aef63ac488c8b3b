//! Record batches of version 2, the format since Kafka 0.11; `legacy.rs` converts older ones.
//! Pure; a record is read in place.

use crate::compression::Compression;
use crate::error::Error;
use crate::legacy;
use bytes::{Buf, Bytes};
use holdfast_common::varint::{self, unzigzag, zigzag};
use std::ops::Range;

/// Bytes of a batch before its records.
const HEADER_BYTES: usize = 61;
/// Bytes before what the length counts.
const PREFIX_BYTES: usize = 12;
/// Where the checksummed part begins.
const CHECKED_FROM: usize = 21;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;
const LOG_APPEND_TIME: i16 = 1 << 3;

/// A batch as it was fetched.
#[derive(Debug, Clone)]
pub struct KafkaBatch {
    /// Offset of its first record.
    pub base_offset: i64,
    /// Offset behind its last record, compacted ones included: where reading continues.
    pub next_offset: i64,
    /// Epoch of the leader that took it; negative if it is not known.
    pub leader_epoch: i32,
    /// Who wrote it; -1 for producers without an identity.
    pub producer_id: i64,
    /// Whether it belongs to a transaction.
    pub transactional: bool,
    /// Whether it holds a mark of the broker's instead of records.
    pub control: bool,
    /// Whether its times are the broker's instead of the writers'.
    pub log_append_time: bool,
    base_timestamp: i64,
    max_timestamp: i64,
    count: usize,
    compression: Compression,
    records: Bytes,
}

/// A record. Its bytes are in the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaRecord<'a> {
    /// Its index in the partition.
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp_ms: i64,
    pub key: Option<&'a [u8]>,
    /// Its value; none in a tombstone.
    pub value: Option<&'a [u8]>,
    headers: EncodedHeaders<'a>,
}

/// The headers of a record, decoded on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EncodedHeaders<'a>(&'a [u8]);

/// The whole batches in what a fetch brought. The last one may be cut off and comes again with the next fetch.
pub fn batches(fetched: &Bytes) -> impl Iterator<Item = Result<KafkaBatch, Error>> {
    let mut rest = fetched.clone();
    std::iter::from_fn(move || next_batch(&mut rest))
}

/// The size of the first batch, if all of it is there. A negative length gives one that is too short.
fn first_bytes(batches: &[u8]) -> Option<usize> {
    let length = i32::from_be_bytes(*batches.get(8..)?.first_chunk()?);
    Some(PREFIX_BYTES + usize::try_from(length).unwrap_or(0)).filter(|bytes| *bytes <= batches.len())
}

pub(crate) fn next_batch(rest: &mut Bytes) -> Option<Result<KafkaBatch, Error>> {
    let bytes = first_bytes(rest)?;
    Some(KafkaBatch::read(rest.split_to(bytes)).inspect_err(|_| rest.clear()))
}

/// Where the whole batches of a fetch end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchesEnd {
    /// The offset behind the last one.
    pub offset: i64,
    /// Its leader epoch, and the offset of the first of the batches with that epoch.
    pub epoch: Option<(i32, i64)>,
    /// The offset at which the first one begins.
    pub first_offset: i64,
    /// The offsets from there on that have neither a record nor a marker. Formats before version 2 count none.
    pub vacant_offsets: i64,
}

/// From headers alone. Damage shows when a batch is read.
pub(crate) fn whole_batches(mut rest: &[u8]) -> Option<BatchesEnd> {
    let mut end: Option<BatchesEnd> = None;
    while let Some(bytes) = first_bytes(rest) {
        let batch = rest.split_off(..bytes)?;
        let offset = i64::from_be_bytes(fixed(batch, 0));
        let field = |at: usize| {
            let bytes = batch.get(at..at + 4).filter(|_| !legacy::is_legacy(batch));
            bytes.map(|bytes| i32::from_be_bytes(fixed(bytes, 0)))
        };
        let epoch = field(12).filter(|epoch| *epoch >= 0).map(|epoch| {
            let same = end
                .and_then(|end| end.epoch)
                .filter(|(before, _)| *before == epoch);
            same.unwrap_or((epoch, offset))
        });
        let next_offset = offset.saturating_add(i64::from(field(23).unwrap_or(0)) + 1);
        let offsets = next_offset.saturating_sub(end.map_or(offset, |end| end.offset));
        let vacant = field(57).map_or(0, |count| offsets.saturating_sub(i64::from(count)));
        // The offset of a compressed message in an old format is that of its last record.
        let first_offset = if legacy::is_legacy(batch) { 0 } else { offset };
        end = Some(BatchesEnd {
            offset: next_offset,
            epoch,
            first_offset: end.map_or(first_offset, |end| end.first_offset),
            vacant_offsets: end.map_or(0, |end| end.vacant_offsets).saturating_add(vacant),
        });
    }
    end
}

fn fixed<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    // Callers have compared the length with the header's.
    *bytes[at..].first_chunk().unwrap_or(&[0; N])
}

impl KafkaBatch {
    fn read(mut whole: Bytes) -> Result<Self, Error> {
        if legacy::is_legacy(&whole) {
            return legacy::convert(&whole);
        }
        let bytes = &whole[..];
        let base_offset = i64::from_be_bytes(fixed(bytes, 0));
        let damaged = |why: &str| Error::Damaged(format!("the record batch at offset {base_offset} {why}"));
        if bytes.len() < HEADER_BYTES {
            return Err(damaged("is too short"));
        }
        if bytes[16] != 2 {
            return Err(damaged("has an unknown format version"));
        }
        if crc32c::crc32c(&bytes[CHECKED_FROM..]) != u32::from_be_bytes(fixed(bytes, 17)) {
            return Err(damaged("does not match its checksum"));
        }
        let attributes = i16::from_be_bytes(fixed(bytes, 21));
        // The checksum does not cover the first offset. Reading on in front of a batch would bring the same one for ever.
        let last_delta = u32::try_from(i32::from_be_bytes(fixed(bytes, 23))).ok();
        let next_offset = last_delta
            .and_then(|delta| base_offset.checked_add(i64::from(delta) + 1))
            .ok_or_else(|| damaged("has no last offset"))?;
        let count = i32::from_be_bytes(fixed(bytes, 57));
        Ok(Self {
            base_offset,
            next_offset,
            leader_epoch: i32::from_be_bytes(fixed(bytes, 12)),
            producer_id: i64::from_be_bytes(fixed(bytes, 43)),
            transactional: attributes & TRANSACTIONAL != 0,
            control: attributes & CONTROL != 0,
            log_append_time: attributes & LOG_APPEND_TIME != 0,
            base_timestamp: i64::from_be_bytes(fixed(bytes, 27)),
            max_timestamp: i64::from_be_bytes(fixed(bytes, 35)),
            count: usize::try_from(count).map_err(|_| damaged("has a negative number of records"))?,
            compression: Compression::from_attributes(attributes)?,
            records: {
                whole.advance(HEADER_BYTES);
                whole
            },
        })
    }

    /// A batch of records that were converted from an older format.
    pub(crate) fn converted(records: BatchBuilder, offsets: Range<i64>, log_append_time: bool) -> Self {
        let start = records.records.len().min(HEADER_BYTES);
        Self {
            base_offset: offsets.start,
            next_offset: offsets.end,
            leader_epoch: -1,
            producer_id: -1,
            transactional: false,
            control: false,
            log_append_time,
            base_timestamp: records.first_ms,
            max_timestamp: records.last_ms,
            count: records.count.unsigned_abs() as usize,
            compression: Compression::None,
            records: Bytes::from(records.records).slice(start..),
        }
    }

    /// Its records in at most `parts` new batches of equal length, in their order.
    ///
    /// # Errors
    /// If they are corrupt.
    pub fn split(mut self, parts: usize) -> Result<Vec<BatchBuilder>, Error> {
        self.unpack()?;
        let mut builders: Vec<BatchBuilder> = Vec::new();
        let mut at = 0;
        for index in 0..self.count {
            let Some((record, next)) = self.record(at)? else {
                break;
            };
            if index % self.count.div_ceil(parts) == 0 {
                builders.push(BatchBuilder::default());
            }
            if let Some(builder) = builders.last_mut() {
                builder.push_encoded(record.timestamp_ms, record.key, record.value, record.headers.0);
            }
            at = next;
        }
        Ok(builders)
    }

    /// Decompresses the records, once.
    ///
    /// # Errors
    /// If they are corrupt.
    pub fn unpack(&mut self) -> Result<(), Error> {
        if self.compression != Compression::None {
            self.records = self.compression.decompress(&self.records)?.into();
            self.compression = Compression::None;
        }
        Ok(())
    }

    /// The first record from `at` on, a number of bytes in an decompressed batch, and where the next one begins. `None` behind
    /// the last one.
    ///
    /// # Errors
    /// If the record is corrupt.
    #[inline(always)]
    pub fn record(&self, at: usize) -> Result<Option<(KafkaRecord<'_>, usize)>, Error> {
        debug_assert!(self.compression == Compression::None, "unpack comes first");
        if at >= self.records.len() {
            return Ok(None);
        }
        match self.read_record(at) {
            Some(read) => Ok(Some(read)),
            None => Err(self.corrupt_record()),
        }
    }

    #[cold]
    fn corrupt_record(&self) -> Error {
        Error::Damaged(format!(
            "a record of the batch at offset {} is corrupt",
            self.base_offset
        ))
    }

    #[inline(always)]
    fn read_record(&self, at: usize) -> Option<(KafkaRecord<'_>, usize)> {
        let mut rest = &self.records[at..];
        let length = usize::try_from(take_signed(&mut rest)?).ok()?;
        let mut body = rest.get(..length)?;
        let next = self.records.len() - rest.len() + length;
        body = body.get(1..)?;
        let timestamp_delta = take_signed(&mut body)?;
        let offset_delta = take_signed(&mut body)?;
        let key = field(&mut body)?;
        let value = field(&mut body)?;
        let timestamp_ms = match self.log_append_time {
            true => self.max_timestamp,
            false => self.base_timestamp.wrapping_add(timestamp_delta),
        };
        let record = KafkaRecord {
            offset: self.base_offset.checked_add(offset_delta)?,
            timestamp_ms,
            key,
            value,
            headers: EncodedHeaders(body),
        };
        Some((record, next))
    }

    /// How many records there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether compaction has left none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Of a control batch: whether it says that a transaction was aborted.
    #[must_use]
    pub fn is_abort(&self) -> bool {
        let record = self.record(0).ok().flatten();
        // Version, then type: 0 is an abort, 1 a commit.
        self.control && record.is_some_and(|(r, _)| r.key.and_then(|key| key.get(2..4)) == Some(&[0, 0]))
    }
}

impl<'a> KafkaRecord<'a> {
    /// The size of its encoded headers.
    #[must_use]
    #[inline]
    pub fn header_bytes(&self) -> usize {
        self.headers.0.len()
    }

    /// Names and values of its headers, in their order; what is corrupt ends the list.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone {
        let mut rest = self.headers.0;
        let count = take_signed(&mut rest)
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(0);
        (0..count).map_while(move |_| {
            let name = std::str::from_utf8(field(&mut rest)??).ok()?;
            Some((name, field(&mut rest)?))
        })
    }
}

/// A number in seven bits a byte, the sign in the lowest.
#[inline(always)]
fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    varint::take(bytes).map(unzigzag)
}

/// Bytes with their length before them; a length below zero means none. `None` if they are corrupt.
#[allow(clippy::option_option)]
#[inline(always)]
fn field<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = take_signed(bytes)?;
    let Ok(length) = usize::try_from(length) else {
        return Some(None);
    };
    let (value, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(Some(value))
}

#[inline(always)]
fn put_signed(out: &mut Vec<u8>, value: i64) {
    varint::put(out, zigzag(value));
}

#[inline]
fn signed_bytes(value: i64) -> usize {
    varint::len(zigzag(value))
}

#[inline(always)]
fn put_field(out: &mut Vec<u8>, value: Option<&[u8]>) {
    put_signed(out, length_of(value));
    if let Some(value) = value {
        out.extend_from_slice(value);
    }
}

#[inline]
fn length_of(value: Option<&[u8]>) -> i64 {
    value.map_or(-1, |v| i64::try_from(v.len()).unwrap_or(i64::MAX))
}

#[inline]
fn field_bytes(value: Option<&[u8]>) -> usize {
    signed_bytes(length_of(value)) + value.map_or(0, <[u8]>::len)
}

/// Appends headers as they are in a record.
pub fn put_headers<'a>(
    out: &mut Vec<u8>,
    headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone,
) {
    put_signed(out, i64::try_from(headers.clone().count()).unwrap_or(i64::MAX));
    for (name, value) in headers {
        put_field(out, Some(name.as_bytes()));
        put_field(out, value);
    }
}

/// Who writes, so that a repeated batch is known, and which of its batches this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    /// Number of records that it has written to the partition before.
    pub sequence: i32,
    /// Whether the batch belongs to a transaction.
    pub transactional: bool,
}

/// Gathers the records of one batch.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    /// Space for the header, then the records. Empty without records.
    records: Vec<u8>,
    count: i32,
    first_ms: i64,
    last_ms: i64,
}

impl BatchBuilder {
    /// An empty batch that takes so many bytes of records before it has to grow.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self {
            records: Vec::with_capacity(HEADER_BYTES + bytes),
            ..Self::default()
        }
    }

    pub fn push(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
    ) {
        let mut encoded = Vec::new();
        put_headers(&mut encoded, headers.iter().copied());
        self.push_encoded(timestamp_ms, key, value, &encoded);
    }

    /// Appends a record whose headers [`put_headers`] has written.
    #[inline(always)]
    pub fn push_encoded(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[u8],
    ) {
        self.push_at(i64::from(self.count), timestamp_ms, key, value, headers);
    }

    /// As [`Self::push_encoded`], with the record's distance from the batch's first offset.
    #[inline(always)]
    pub(crate) fn push_at(
        &mut self,
        offset: i64,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[u8],
    ) {
        if self.count == 0 {
            (self.first_ms, self.last_ms) = (timestamp_ms, timestamp_ms);
            self.records.resize(HEADER_BYTES, 0);
        }
        self.last_ms = self.last_ms.max(timestamp_ms);
        // Around the end of all numbers, as in Java: the reader comes back to the same time.
        let time = timestamp_ms.wrapping_sub(self.first_ms);
        let length = 1
            + signed_bytes(time)
            + signed_bytes(offset)
            + field_bytes(key)
            + field_bytes(value)
            + headers.len();
        let out = &mut self.records;
        put_signed(out, i64::try_from(length).unwrap_or(i64::MAX));
        out.push(0);
        put_signed(out, time);
        put_signed(out, offset);
        put_field(out, key);
        put_field(out, value);
        match headers {
            // Most records have none, and copying one byte is not worth a call.
            [count] => out.push(*count),
            _ => out.extend_from_slice(headers),
        }
        self.count += 1;
    }

    #[must_use]
    pub fn count(&self) -> i32 {
        self.count
    }

    /// Bytes so far, before compression.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.records.len().max(HEADER_BYTES)
    }

    /// The batch, ready to be sent, and an empty builder in this one's place.
    ///
    /// # Errors
    /// If it cannot be compressed.
    pub fn finish(&mut self, compression: Compression, producer: Option<Producer>) -> Result<Bytes, Error> {
        let batch = std::mem::take(self);
        let mut whole = batch.records;
        whole.resize(whole.len().max(HEADER_BYTES), 0);
        if !matches!(compression, Compression::None) {
            let records = compression.compress(whole.split_off(HEADER_BYTES))?;
            whole.extend(records);
        }
        // A batch may wait for a long time, and counts with its length.
        if whole.capacity() > 2 * whole.len() {
            whole = whole.as_slice().to_vec();
        }
        let transactional = producer.is_some_and(|p| p.transactional);
        let attributes = compression.attribute() | if transactional { TRANSACTIONAL } else { 0 };
        let length = i32::try_from(whole.len() - PREFIX_BYTES)
            .map_err(|_| Error::Damaged("a record batch is larger than 2 GiB".to_owned()))?;
        let (id, epoch, sequence) = producer.map_or((-1, -1, -1), |p| (p.id, p.epoch, p.sequence));
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.extend_from_slice(&0i64.to_be_bytes());
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&(-1i32).to_be_bytes());
        out.push(2);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&attributes.to_be_bytes());
        out.extend_from_slice(&(batch.count - 1).to_be_bytes());
        out.extend_from_slice(&batch.first_ms.to_be_bytes());
        out.extend_from_slice(&batch.last_ms.to_be_bytes());
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&epoch.to_be_bytes());
        out.extend_from_slice(&sequence.to_be_bytes());
        out.extend_from_slice(&batch.count.to_be_bytes());
        whole[..HEADER_BYTES].copy_from_slice(&out);
        let checksum = crc32c::crc32c(&whole[CHECKED_FROM..]);
        whole[17..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
        Ok(whole.into())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    type Owned = (
        i64,
        Option<Vec<u8>>,
        Option<Vec<u8>>,
        Vec<(String, Option<Vec<u8>>)>,
    );

    fn build(records: &[Owned], compression: Compression) -> Bytes {
        let mut builder = BatchBuilder::default();
        for (time, key, value, headers) in records {
            let headers: Vec<(&str, Option<&[u8]>)> =
                headers.iter().map(|(n, v)| (n.as_str(), v.as_deref())).collect();
            builder.push(*time, key.as_deref(), value.as_deref(), &headers);
        }
        let producer = Producer {
            id: 7,
            epoch: 1,
            sequence: 3,
            transactional: true,
        };
        builder.finish(compression, Some(producer)).unwrap()
    }

    fn read(bytes: &Bytes) -> Vec<Owned> {
        let mut all = Vec::new();
        for batch in batches(bytes) {
            let mut batch = batch.unwrap();
            assert!(batch.transactional && !batch.control && batch.producer_id == 7);
            batch.unpack().unwrap();
            let mut at = 0;
            while let Some((record, next)) = batch.record(at).unwrap() {
                let headers = record
                    .headers()
                    .map(|(n, v)| (n.to_owned(), v.map(<[u8]>::to_vec)));
                all.push((
                    record.timestamp_ms,
                    record.key.map(<[u8]>::to_vec),
                    record.value.map(<[u8]>::to_vec),
                    headers.collect(),
                ));
                at = next;
            }
        }
        all
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

        #[test]
        fn records_read_back(
            records in proptest::collection::vec(
                (0i64..1 << 50, any::<Option<Vec<u8>>>(), any::<Option<Vec<u8>>>(),
                 proptest::collection::vec((".{0,5}", any::<Option<Vec<u8>>>()), 0..3)), 1..20),
            codec in 0i16..5, cut in 1usize..40
        ) {
            let bytes = build(&records, Compression::from_attributes(codec).unwrap());
            prop_assert_eq!(&read(&bytes), &records);
            // A second batch that is cut off is left for the next fetch.
            let two = Bytes::from([&bytes[..], &bytes[..bytes.len() - cut.min(bytes.len())]].concat());
            prop_assert_eq!(&read(&two), &records);
        }

        #[test]
        fn damage_is_noticed(byte in 12usize..200, bit in 0u8..8) {
            let records = vec![(5, Some(vec![1; 40]), Some(vec![2; 90]), vec![])];
            let mut bytes = build(&records, Compression::None).to_vec();
            let at = byte.min(bytes.len() - 1);
            bytes[at] ^= 1 << bit;
            // The leader's epoch is written by brokers, outside of the checksum.
            let noticed = batches(&bytes.into()).next().unwrap().is_err();
            prop_assert!(noticed || (12..16).contains(&at));
        }
    }

    #[test]
    fn a_batch_that_leads_back_is_damaged() {
        let sound = build(&[(0, None, None, Vec::new())], Compression::None);
        for (base_offset, last_delta) in [(5i64, -1i32), (5, i32::MIN), (i64::MAX, 0), (i64::MAX - 1, 1)] {
            let mut bytes = sound.to_vec();
            bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
            bytes[23..27].copy_from_slice(&last_delta.to_be_bytes());
            let checksum = crc32c::crc32c(&bytes[CHECKED_FROM..]);
            bytes[17..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
            let error = batches(&bytes.into()).next().unwrap().unwrap_err();
            assert!(error.to_string().contains("has no last offset"), "{error}");
        }
    }

    #[test]
    fn the_most_distant_times_read_back() {
        let records = [i64::MAX, i64::MIN, 0, -1].map(|time| (time, None, None, Vec::new()));
        assert_eq!(read(&build(&records, Compression::None)), records);
    }

    #[test]
    fn the_layout_of_a_record_is_the_protocols() {
        let mut builder = BatchBuilder::default();
        builder.push(1000, Some(b"k"), Some(b"v"), &[]);
        let bytes = builder.finish(Compression::None, None).unwrap();
        // Length 8, attributes, two deltas, key, value, no headers; numbers are zigzag.
        assert_eq!(&bytes[HEADER_BYTES..], [16, 0, 0, 0, 2, b'k', 2, b'v', 0]);
    }
}
