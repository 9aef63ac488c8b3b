//! The format `parquet`. Without the feature `parquet` it stays registered, and tells the user how to enable it.

#[cfg(feature = "parquet")]
mod codec;
#[cfg(feature = "parquet")]
mod dictionaries;
#[cfg(feature = "parquet")]
mod pages;
#[cfg(feature = "parquet")]
mod read;
#[cfg(feature = "parquet")]
mod row_size;
#[cfg(feature = "parquet")]
mod spark_calendar;
#[cfg(feature = "parquet")]
mod statistics;

use crate::format::{Format, Medium, invalid_table, owned_keys};
use crate::{BinaryCodec, FileCodec};
use arrow::datatypes::Schema;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use std::sync::Arc;

pub(crate) const OPTIONS: OptionTable = option_table! { "parquet":
    Used ["parquet.compression"] = "`SNAPPY`", "`SNAPPY`, `UNCOMPRESSED`, `GZIP`, `LZ4`, `LZ4_RAW` or `ZSTD`";
    Used ["parquet.compression.codec.zstd.level"], "The compression level for `ZSTD`";
    Used ["parquet.block.size"] = "`128 mb`", "The size of a row group";
    Used ["parquet.page.size", "parquet.dictionary.page.size"] = "`1 mb`", "The sizes of a data page and a dictionary page";
    Used ["parquet.enable.dictionary"] = "`true`",
        "Whether to use dictionary encoding. A column whose first values in a file hardly repeat is written without it.";
    Used ["parquet.writer.version"] = "`v1`", "The Parquet writer version";
    Used ["parquet.write.int64.timestamp"] = "`false`",
        "With `true`, timestamps are written in the unit of the next option. With `false`, they are written in the unit of \
        their column.";
    Used ["parquet.timestamp.time.unit"] = "`micros`", "The unit for `parquet.write.int64.timestamp`";
    Ignored ["parquet.utc-timezone", "parquet.batch-size", "parquet.writer.max-padding", "parquet.validation"], "Ignored";
};

pub(crate) struct ParquetFormat;

impl Format for ParquetFormat {
    fn identifier(&self) -> &'static str {
        "parquet"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files]
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        owned_keys(OPTIONS)
    }

    #[cfg(feature = "parquet")]
    fn binary_codec(&self) -> Option<Arc<dyn BinaryCodec>> {
        Some(Arc::new(codec::ParquetCodec))
    }

    #[cfg(not(feature = "parquet"))]
    fn binary_codec(&self) -> Option<Arc<dyn BinaryCodec>> {
        None
    }

    fn file_codec(&self, options: &Options<'_>, _: &Schema) -> Result<FileCodec, ConnectorError> {
        self.binary_codec().map(FileCodec::Binary).ok_or_else(|| {
            invalid_table(
                &options.table().name,
                "this binary was built without Parquet: build it with the feature 'parquet'",
            )
        })
    }
}
