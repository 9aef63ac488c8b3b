//! What a table's properties say about its data files: their places, their sizes, Parquet's settings and the metrics.

use super::metrics::{MetricsMode, TRUNCATE_DEFAULT};
use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::options::{CODECS, IcebergOptions};
use crate::warehouse::unique_bits;
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use parquet::file::properties::WriterProperties;
use parquet::schema::types::ColumnPath;
use std::collections::HashMap;

/// Iceberg's defaults of the properties with these names.
const TARGET_FILE_BYTES_DEFAULT: usize = 512 << 20;
const ROW_GROUP_BYTES_DEFAULT: usize = 128 << 20;
const PAGE_BYTES_DEFAULT: usize = 1 << 20;
const PAGE_ROWS_DEFAULT: usize = 20_000;
const DICTIONARY_BYTES_DEFAULT: usize = 2 << 20;
const INFERRED_COLUMNS_DEFAULT: usize = 100;
const BLOOM_FILTER_FPP_DEFAULT: f64 = 0.01;

pub(super) struct IcebergFileSettings {
    pub properties: WriterProperties,
    pub target_file_bytes: usize,
    /// By the ids of the table's columns and their nested fields.
    pub metrics: HashMap<i32, MetricsMode>,
    pub metadata_directory: String,
    data_directory: String,
    /// Whether names begin with random bits, which spread the requests over the partitions of an object store.
    has_hashed_paths: bool,
    has_partition_paths: bool,
}

impl IcebergFileSettings {
    pub(super) fn new(options: &IcebergOptions, table: &LoadedTable) -> Result<Self> {
        let setting = |key: &str| table.setting(options, key);
        let is = |key: &str, word: &str| setting(key).is_some_and(|text| text.eq_ignore_ascii_case(word));
        let size = |key: &str| setting(key)?.parse::<usize>().ok().filter(|size| *size > 0);
        // The short names are options of an INSERT.
        let codec = options
            .text("compression-codec")
            .or(setting("write.parquet.compression-codec"));
        let level = options
            .text("compression-level")
            .or(setting("write.parquet.compression-level"));
        let mut properties = WriterProperties::builder()
            .set_compression(compression(codec.unwrap_or(CODECS[0]), level)?)
            .set_max_row_group_bytes(
                size("write.parquet.row-group-size-bytes").or(Some(ROW_GROUP_BYTES_DEFAULT)),
            )
            .set_data_page_size_limit(size("write.parquet.page-size-bytes").unwrap_or(PAGE_BYTES_DEFAULT))
            .set_data_page_row_count_limit(size("write.parquet.page-row-limit").unwrap_or(PAGE_ROWS_DEFAULT))
            .set_dictionary_page_size_limit(
                size("write.parquet.dict-size-bytes").unwrap_or(DICTIONARY_BYTES_DEFAULT),
            );

        let schema = table.metadata.current_schema();
        let default_mode = setting("write.metadata.metrics.default").and_then(MetricsMode::parse);
        let inferred =
            size("write.metadata.metrics.max-inferred-column-defaults").unwrap_or(INFERRED_COLUMNS_DEFAULT);
        let later_columns = schema.as_struct().fields().get(inferred..).unwrap_or_default();
        let mut metrics = HashMap::new();
        for (id, name) in schema.field_id_to_name_map() {
            let inferred_mode = match later_columns.iter().any(|column| column.id == *id) {
                true => MetricsMode::None,
                false => MetricsMode::Bounds(TRUNCATE_DEFAULT),
            };
            let own_mode =
                setting(&format!("write.metadata.metrics.column.{name}")).and_then(MetricsMode::parse);
            let mode = own_mode.or(default_mode).unwrap_or(inferred_mode);
            metrics.insert(*id, mode);
            // The bounds are taken from Parquet's statistics, which otherwise end after 64 bytes.
            if matches!(mode, MetricsMode::Bounds(length) if length > TRUNCATE_DEFAULT) {
                properties = properties.set_statistics_truncate_length(None);
            }
            if is(
                &format!("write.parquet.bloom-filter-enabled.column.{name}"),
                "true",
            ) {
                let path = match schema.as_struct().field_by_id(*id) {
                    Some(_) => ColumnPath::new(vec![name.clone()]),
                    None => ColumnPath::new(name.split('.').map(str::to_owned).collect()),
                };
                let fpp = setting(&format!("write.parquet.bloom-filter-fpp.column.{name}"));
                let fpp = fpp
                    .and_then(|text| text.parse::<f64>().ok())
                    .filter(|fpp| *fpp > 0.0 && *fpp < 1.0);
                properties =
                    properties.set_column_bloom_filter_fpp(path, fpp.unwrap_or(BLOOM_FILTER_FPP_DEFAULT));
            }
        }

        let has_hashed_paths = is("write.object-storage.enabled", "true");
        let target_file_bytes = options
            .text("target-file-size-bytes")
            .or(setting("write.target-file-size-bytes"));
        Ok(Self {
            properties: properties.build(),
            target_file_bytes: target_file_bytes
                .and_then(|text| text.trim().parse().ok())
                .unwrap_or(TARGET_FILE_BYTES_DEFAULT),
            metrics,
            metadata_directory: table.directory("metadata"),
            data_directory: table.directory("data"),
            has_hashed_paths,
            has_partition_paths: !(has_hashed_paths && is("write.object-storage.partitioned-paths", "false")),
        })
    }

    /// Where a new file goes. `partition_path` is empty or ends with a slash.
    pub(super) fn location(&self, partition_path: &str, name: &str) -> String {
        let directory = &self.data_directory;
        if !self.has_hashed_paths {
            return format!("{directory}/{partition_path}{name}");
        }
        let bits = format!("{:020b}", unique_bits() >> 44);
        let hash = [&bits[..4], &bits[4..8], &bits[8..12], &bits[12..]].join("/");
        match self.has_partition_paths {
            true => format!("{directory}/{hash}/{partition_path}{name}"),
            false => format!("{directory}/{hash}-{name}"),
        }
    }
}

fn compression(codec: &str, level: Option<&str>) -> Result<Compression> {
    let level = level.and_then(|level| level.trim().parse::<u8>().ok());
    Ok(match codec.trim().to_lowercase().as_str() {
        "zstd" => Compression::ZSTD(ZstdLevel::try_new(level.unwrap_or(3).into())?),
        "gzip" => Compression::GZIP(GzipLevel::try_new(level.unwrap_or(6).into())?),
        "snappy" => Compression::SNAPPY,
        "lz4" | "lz4_raw" => Compression::LZ4_RAW,
        "uncompressed" | "none" => Compression::UNCOMPRESSED,
        other => {
            return Err(IcebergError::refused(format!(
                "the compression codec '{other}' is not supported: set the option 'compression-codec' to one of {}",
                CODECS.join(", ")
            )));
        }
    })
}
