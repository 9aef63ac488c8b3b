//! Parquet files. The library is used with one reader type and one writer type, since each further one is compiled anew.

use super::dictionaries::FirstRows;
use super::read;
use crate::error::{ConversionError, FileError};
use crate::file::binary::{BinaryCodec, BinaryEncoder, EncoderFactory, OpenedFile, Selection, bytes_at};
use crate::file::input::InputFile;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, FieldRef, Fields, Schema, SchemaRef, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_common::config::MemorySize;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use parquet::file::properties::{WriterProperties, WriterVersion};
use parquet::schema::types::ColumnPath;
use std::sync::Arc;

const MAGIC: &[u8] = b"PAR1";
/// Bytes of either end that a file is known by. The last ones hold sizes and statistics of its columns.
const FINGERPRINT_BYTES: u64 = 16 << 10;
/// Largest row group or page that options may ask for: it is held in memory.
const SIZE_MAX: usize = 1 << 30;

pub(crate) struct ParquetCodec;

impl BinaryCodec for ParquetCodec {
    fn name(&self) -> &'static str {
        "parquet"
    }

    fn magic(&self) -> &'static [u8] {
        MAGIC
    }

    fn is_splittable(&self) -> bool {
        true
    }

    fn has_statistics(&self) -> bool {
        true
    }

    fn fingerprint(&self, file: &InputFile, size: u64) -> Result<Option<u64>, FileError> {
        let mut ends = bytes_at(file, 0..size.min(FINGERPRINT_BYTES))?;
        ends.extend(bytes_at(file, size.saturating_sub(FINGERPRINT_BYTES)..size)?);
        Ok(ends
            .ends_with(MAGIC)
            .then(|| xxhash_rust::xxh3::xxh3_64_with_seed(&ends, size)))
    }

    fn read(&self, file: InputFile, selection: &Selection<'_>) -> Result<OpenedFile, FileError> {
        read::open(file, selection)
    }

    fn count_rows(&self, file: InputFile) -> Result<u64, FileError> {
        Ok(read::rows_in(read::footer(&file)?.row_groups()))
    }

    fn encoders(&self, options: &Options<'_>, schema: &SchemaRef) -> Result<EncoderFactory, ConnectorError> {
        let unit = match options.choice("parquet.timestamp.time.unit", &["micros", "millis", "nanos"])? {
            "millis" => TimeUnit::Millisecond,
            "nanos" => TimeUnit::Nanosecond,
            _ => TimeUnit::Microsecond,
        };
        // As in Flink, the unit counts only with this option.
        let has_unit = options.flag("parquet.write.int64.timestamp")?;
        let mut stored = |leaf: &DataType| match leaf {
            DataType::Timestamp(_, zone) if has_unit => DataType::Timestamp(unit, zone.clone()),
            // Parquet has no seconds: they would be plain numbers.
            DataType::Timestamp(TimeUnit::Second, zone) => {
                DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
            }
            other => other.clone(),
        };
        let fields: Fields = schema
            .fields()
            .iter()
            .map(|field| map_leaves(field, &mut stored))
            .collect();
        let (schema, properties) = (Arc::new(Schema::new(fields)), properties(options)?);
        Ok(Box::new(move || {
            Ok(Box::new(ParquetEncoder {
                writer: new_writer(&schema, properties.clone())?,
                first_rows: Some(FirstRows::default()),
                properties: properties.clone(),
                schema: schema.clone(),
            }))
        }))
    }
}

/// A field with other types at its leaves, which are visited in the order of Parquet's columns.
pub(super) fn map_leaves(field: &FieldRef, leaf: &mut dyn FnMut(&DataType) -> DataType) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().map(|field| map_leaves(field, leaf)).collect())
        }
        DataType::List(element) => DataType::List(map_leaves(element, leaf)),
        DataType::Map(entries, is_sorted) => DataType::Map(map_leaves(entries, leaf), *is_sorted),
        other => leaf(other),
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}

fn properties(options: &Options<'_>) -> Result<WriterProperties, ConnectorError> {
    let size = |key: &str, default: usize| match options
        .value::<MemorySize>(key)?
        .map(|size| usize::try_from(size.0))
    {
        None => Ok(default),
        Some(Ok(size @ 1..=SIZE_MAX)) => Ok(size),
        Some(_) => Err(options.invalid(key, "must be between 1 byte and 1 gb")),
    };
    let codecs = ["SNAPPY", "UNCOMPRESSED", "GZIP", "ZSTD", "LZ4", "LZ4_RAW"];
    let compression = match options.choice("parquet.compression", &codecs)? {
        "SNAPPY" => Compression::SNAPPY,
        "GZIP" => Compression::GZIP(GzipLevel::default()),
        "ZSTD" => {
            let key = "parquet.compression.codec.zstd.level";
            let level = ZstdLevel::try_new(options.value::<u32>(key)?.unwrap_or(3).cast_signed());
            Compression::ZSTD(level.map_err(|_| options.invalid(key, "must be between 1 and 22"))?)
        }
        "LZ4" => Compression::LZ4,
        "LZ4_RAW" => Compression::LZ4_RAW,
        _ => Compression::UNCOMPRESSED,
    };
    let version = match options.choice(
        "parquet.writer.version",
        &["v1", "v2", "PARQUET_1_0", "PARQUET_2_0"],
    )? {
        "v1" | "PARQUET_1_0" => WriterVersion::PARQUET_1_0,
        _ => WriterVersion::PARQUET_2_0,
    };
    Ok(WriterProperties::builder()
        .set_compression(compression)
        .set_writer_version(version)
        .set_max_row_group_bytes(Some(size("parquet.block.size", 128 << 20)?))
        .set_data_page_size_limit(size("parquet.page.size", 1 << 20)?)
        .set_dictionary_page_size_limit(size("parquet.dictionary.page.size", 1 << 20)?)
        .set_dictionary_enabled(options.value("parquet.enable.dictionary")?.unwrap_or(true))
        // Lists and maps get the inner names that Parquet prescribes.
        .set_coerce_types(true)
        .build())
}

fn new_writer(schema: &SchemaRef, properties: WriterProperties) -> Result<ArrowWriter<Vec<u8>>, FileError> {
    let options = ArrowWriterOptions::new()
        .with_properties(properties)
        .with_skip_arrow_metadata(true);
    ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), options).map_err(FileError::encode)
}

struct ParquetEncoder {
    /// It counts its offsets itself, so that what it has written can be taken away.
    writer: ArrowWriter<Vec<u8>>,
    properties: WriterProperties,
    schema: SchemaRef,
    /// All rows that the writer has, until the dictionaries are chosen.
    first_rows: Option<FirstRows>,
}

impl ParquetEncoder {
    /// Called before `rows` are written. Once there are enough, it starts over without dictionaries for unique columns.
    fn choose_dictionaries(&mut self, rows: &RecordBatch) -> Result<(), FileError> {
        let Some(mut first) = self.first_rows.take() else {
            return Ok(());
        };
        if first.try_add(rows) {
            self.first_rows = Some(first);
            return Ok(());
        }
        let fields = self.schema.fields().iter().enumerate();
        let paths = fields.map(|(column, field)| (column, ColumnPath::new(vec![field.name().clone()])));
        let mut unique = paths
            .filter(|(column, path)| {
                self.properties.dictionary_enabled(path) && first.is_nearly_unique(*column, rows)
            })
            .peekable();
        if unique.peek().is_none() {
            return Ok(());
        }
        let properties = unique.fold(self.properties.clone().into_builder(), |properties, (_, path)| {
            properties.set_column_dictionary_enabled(path, false)
        });
        self.writer = new_writer(&self.schema, properties.build())?;
        for earlier in first.batches() {
            self.writer.write(earlier).map_err(FileError::encode)?;
        }
        Ok(())
    }

    fn drain_into(&mut self, out: &mut Vec<u8>) {
        let bytes = std::mem::take(self.writer.inner_mut());
        if !bytes.is_empty() || !self.writer.flushed_row_groups().is_empty() {
            self.first_rows = None;
        }
        out.extend(bytes);
    }
}

impl BinaryEncoder for ParquetEncoder {
    fn write(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<(), FileError> {
        let strict = CastOptions {
            safe: false,
            ..CastOptions::default()
        };
        let columns = rows.columns().iter().zip(self.schema.fields());
        let columns = columns.map(|(values, field)| {
            cast_with_options(values, field.data_type(), &strict).map_err(|source| ConversionError::Column {
                column: field.name().clone(),
                source,
            })
        });
        let rows = RecordBatch::try_new(self.schema.clone(), columns.collect::<Result<_, _>>()?)?;
        self.choose_dictionaries(&rows)?;
        self.writer.write(&rows).map_err(FileError::encode)?;
        self.drain_into(out);
        Ok(())
    }

    fn buffered_bytes(&self) -> usize {
        self.writer.in_progress_size()
    }

    fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), FileError> {
        self.writer.flush().map_err(FileError::encode)?;
        self.drain_into(out);
        Ok(())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), FileError> {
        self.writer.finish().map_err(FileError::encode)?;
        self.drain_into(out);
        Ok(())
    }
}
