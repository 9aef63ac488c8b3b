//! The format `parquet`. Without the feature `parquet` it stays registered, and tells the user how to enable it.

#[cfg(feature = "parquet")]
mod codec;
#[cfg(feature = "parquet")]
mod pages;
#[cfg(feature = "parquet")]
mod read;
#[cfg(feature = "parquet")]
mod row_size;

use crate::format::{Format, Medium, invalid_table, owned_keys};
use crate::{BinaryCodec, FileCodec};
use arrow::datatypes::Schema;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use std::sync::Arc;

const KEYS: &[&str] = &[
    "parquet.compression",
    "parquet.compression.codec.zstd.level",
    "parquet.block.size",
    "parquet.page.size",
    "parquet.dictionary.page.size",
    "parquet.enable.dictionary",
    "parquet.writer.version",
    "parquet.write.int64.timestamp",
    "parquet.timestamp.time.unit",
    "parquet.utc-timezone",
    "parquet.batch-size",
    "parquet.writer.max-padding",
    "parquet.validation",
];

pub(crate) struct ParquetFormat;

impl Format for ParquetFormat {
    fn identifier(&self) -> &'static str {
        "parquet"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files]
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        owned_keys(KEYS)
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
