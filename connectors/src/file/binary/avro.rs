//! Avro's container files: a header with the schema, then blocks of records, each ending with the file's own marker.
//!
//! Blocks are found here and decoded by the library one by one. Its own reader takes a file that is cut off for a complete
//! one, checks no markers, and cannot pass over blocks.

use super::{Batches, BinaryEncoder, BinaryFormat, NewEncoder, Reason, Selection, bytes_at};
use crate::format::avro::Shape;
use crate::options::Options;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use arrow_avro::compression::CompressionCodec;
use arrow_avro::reader::{ReaderBuilder, read_header_info};
use arrow_avro::writer::{AvroWriter, WriterBuilder};
use holdfast_dataflow::connector::ConnectorError;
use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _, Write};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

const MAGIC: &[u8] = b"Obj\x01";
const MARKER_BYTES: u64 = 16;
/// Schemas of thousands of columns have some hundred kilobytes.
const HEADER_BYTES_MAX: u64 = 16 << 20;
/// A block is decoded at once. Writers make them of 16 KB to some megabytes.
const BLOCK_BYTES_MAX: u64 = 256 << 20;
const BLOCK_ROWS_MAX: u64 = 16 << 20;
/// Bytes of the first block that a file is known by, beside its header: some writers give all files one marker.
const KNOWN_BY_BYTES: u64 = 64 << 10;

pub(super) struct Avro;

impl BinaryFormat for Avro {
    fn name(&self) -> &'static str {
        "avro"
    }

    fn magic(&self) -> &'static [u8] {
        MAGIC
    }

    fn keys(&self) -> &'static [&'static str] {
        &[
            "format",
            "avro.codec",
            "avro.encoding",
            "avro.timestamp_mapping.legacy",
        ]
    }

    fn may_be_cut(&self) -> bool {
        false
    }

    fn fingerprint(&self, file: &File, size: u64) -> Result<Option<u64>, Reason> {
        let Ok(mut blocks) = Blocks::new(file.try_clone()?, size) else {
            return Ok(None);
        };
        if !blocks.has_marker_before(size)? {
            return Ok(None);
        }
        let most = blocks.at + KNOWN_BY_BYTES;
        blocks.next_block()?;
        Ok(Some(xxhash_rust::xxh3::xxh3_64(&bytes_at(
            file,
            0..blocks.at.min(most),
        )?)))
    }

    fn read(&self, file: File, selection: &Selection<'_>) -> Result<Batches, Reason> {
        let (mut blocks, mut skip) = (Blocks::new(file, selection.bytes.end)?, selection.skip);
        if matches!(blocks.codec, Some(CompressionCodec::Bzip2 | CompressionCodec::Xz)) {
            return Err(
                "it is compressed with bzip2 or xz: write it with snappy, deflate or zstandard".into(),
            );
        }
        let mut next = move || {
            while let Some((count, data)) = blocks.next_block()? {
                if skip < count {
                    let (rows, first) = (
                        blocks.decode(count, data)?,
                        usize::try_from(std::mem::take(&mut skip))?,
                    );
                    return Ok(Some(rows.slice(first, rows.num_rows() - first)));
                }
                skip -= count;
            }
            Ok(None)
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }

    fn count_rows(&self, file: File) -> Result<u64, Reason> {
        let size = file.metadata()?.len();
        let (mut blocks, mut rows) = (Blocks::new(file, size)?, 0);
        while let Some((count, _)) = blocks.next_block()? {
            rows += count;
        }
        Ok(rows)
    }

    fn encoders(&self, options: &Options<'_>, schema: &SchemaRef) -> Result<NewEncoder, ConnectorError> {
        options.choice("avro.encoding", &["binary"])?;
        let codec = options.choice("avro.codec", &["snappy", "null", "deflate", "zstandard"])?;
        let is_legacy = options.value("avro.timestamp_mapping.legacy")?.unwrap_or(true);
        let shape = Shape::of_table(schema, is_legacy)
            .map_err(|e| options.wrong("format", &format!("does not do: {e}")))?;
        let shape = Arc::new(shape);
        Ok(Box::new(move || {
            Ok(Box::new(AvroEncoder::new(shape.clone(), codec)?))
        }))
    }
}

/// Walks over the blocks of a file.
struct Blocks {
    file: File,
    /// It ends with the marker.
    header: Vec<u8>,
    codec: Option<CompressionCodec>,
    at: u64,
    size: u64,
}

impl Blocks {
    fn new(mut file: File, size: u64) -> Result<Self, Reason> {
        file.rewind()?;
        let info = read_header_info(BufReader::new((&file).take(size.min(HEADER_BYTES_MAX))))?;
        let at = info.header_len();
        Ok(Self {
            header: bytes_at(&file, 0..at)?,
            codec: info.compression()?,
            file,
            at,
            size,
        })
    }

    fn has_marker_before(&self, end: u64) -> Result<bool, Reason> {
        Ok(end <= self.size
            && self
                .header
                .ends_with(&bytes_at(&self.file, end - MARKER_BYTES..end)?))
    }

    /// The number of records of the next block, and where they lie.
    fn next_block(&mut self) -> Result<Option<(u64, Range<u64>)>, Reason> {
        let at = self.at;
        if at >= self.size {
            return Ok(None);
        }
        let damaged = || format!("the block at byte {at} is damaged: write the file again");
        // Two numbers of up to ten bytes.
        let head = bytes_at(&self.file, at..self.size.min(at + 20))?;
        let mut rest = head.as_slice();
        let (count, length) = take_number(&mut rest)
            .zip(take_number(&mut rest))
            .ok_or_else(damaged)?;
        let begin = at + (head.len() - rest.len()) as u64;
        self.at = begin + length + MARKER_BYTES;
        if !self.has_marker_before(self.at)? {
            return Err(damaged().into());
        }
        if count > BLOCK_ROWS_MAX || length > BLOCK_BYTES_MAX {
            return Err(format!(
                "the block at byte {at} has more than {BLOCK_ROWS_MAX} records or {BLOCK_BYTES_MAX} bytes: write smaller blocks"
            ).into());
        }
        Ok(Some((count, begin..begin + length)))
    }

    fn decode(&self, count: u64, data: Range<u64>) -> Result<RecordBatch, Reason> {
        let mut single = self.header.clone();
        // With the true count the library never returns from a block that has bytes left over. This way they show as a
        // second batch.
        put_number(&mut single, 2 * count);
        put_number(&mut single, data.end - data.start);
        single.extend(bytes_at(&self.file, data.start..data.end + MARKER_BYTES)?);
        let mut reader = ReaderBuilder::new()
            .with_batch_size(usize::try_from(count)?)
            .build(single.as_slice())?;
        let rows = reader.next().transpose()?.filter(|_| reader.next().is_none());
        rows.ok_or_else(|| {
            format!(
                "the block at byte {} is damaged: it does not hold {count} records",
                data.start
            )
            .into()
        })
    }
}

/// Reads an Avro `long` that is not negative.
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut zigzag = 0;
    for shift in (0..63).step_by(7) {
        let byte = bytes.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return (zigzag & 1 == 0).then_some(zigzag >> 1);
        }
    }
    None
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    let mut zigzag = number << 1;
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// Bytes that the library writes and the encoder takes away.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Written {
    fn replace(&self, bytes: Vec<u8>) -> Vec<u8> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), bytes)
    }
}

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct AvroEncoder {
    shape: Arc<Shape>,
    writer: AvroWriter<Written>,
    written: Written,
}

impl AvroEncoder {
    fn new(shape: Arc<Shape>, codec: &str) -> Result<Self, Reason> {
        let compression = match codec {
            "snappy" => Some(CompressionCodec::Snappy),
            "deflate" => Some(CompressionCodec::Deflate),
            "zstandard" => Some(CompressionCodec::ZStandard),
            _ => None,
        };
        let written = Written::default();
        let builder = WriterBuilder::new(shape.arrow().as_ref().clone()).with_compression(compression);
        let writer: AvroWriter<Written> = builder.build(written.clone())?;
        // The library encodes by Flink's schema, but puts one of its own making into the header.
        let mut header = MAGIC.to_vec();
        put_number(&mut header, 2);
        for text in ["avro.schema", shape.json(), "avro.codec", codec] {
            put_number(&mut header, text.len() as u64);
            header.extend_from_slice(text.as_bytes());
        }
        put_number(&mut header, 0);
        header.extend(writer.sync_marker().into_iter().flatten());
        written.replace(header);
        Ok(Self {
            shape,
            writer,
            written,
        })
    }
}

impl BinaryEncoder for AvroEncoder {
    fn write(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<(), Reason> {
        self.writer.write(&self.shape.cast(rows)?)?;
        out.extend(self.written.replace(Vec::new()));
        Ok(())
    }
}
