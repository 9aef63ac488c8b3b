//! How a sink's rows become files of one version of a table: columns, partitions, keys and the settings of Parquet.

use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::options::{CODECS, FORMAT_VERSION, IcebergOptions, UPSERT};
use crate::schema::file_fields;
use arrow::datatypes::Schema;
use iceberg::spec::{FormatVersion, PartitionSpecRef, PrimitiveType, SchemaRef, Transform};
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use parquet::file::properties::WriterProperties;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Iceberg's default of `write.target-file-size-bytes`.
const TARGET_FILE_BYTES_DEFAULT: usize = 512 << 20;

pub(crate) struct TableLayout {
    pub table_uuid: String,
    pub schema: SchemaRef,
    pub spec: PartitionSpecRef,
    /// The sink's columns as the data files have them.
    pub columns: arrow::datatypes::SchemaRef,
    /// The id of each of those columns.
    pub column_ids: Vec<i32>,
    /// `None` if rows are only appended.
    pub upserts: Option<UpsertLayout>,
    pub data_directory: String,
    pub properties: WriterProperties,
    pub target_file_bytes: usize,
    /// Whether manifests have the least and the greatest value of each column.
    pub has_bounds: bool,
}

pub(crate) struct UpsertLayout {
    /// Indexes of the sink's columns.
    pub key: Vec<usize>,
    /// The partition spec of equality deletes. One without fields applies to the rows of all partitions.
    pub spec: PartitionSpecRef,
}

/// Whether a row replaces the row of its key. As in Flink, an input of inserts is appended unless the table asks for upserts.
fn writes_deletes(options: &IcebergOptions, table: &LoadedTable) -> bool {
    let upserts = options.upserts.or(table.flag(UPSERT)).unwrap_or(false);
    !options.spec.primary_key.is_empty() && (upserts || !options.spec.gets_only_inserts)
}

/// Checks that a table which the job or its own property upserts agrees with the script. The plan distributes rows by the
/// script's definition, and CREATE TABLE IF NOT EXISTS may have found another one.
pub(crate) fn check_upserts(options: &IcebergOptions, table: &LoadedTable) -> Result<()> {
    let schema = table.metadata.current_schema();
    let stored_key: BTreeSet<&str> = schema
        .identifier_field_ids()
        .filter_map(|id| schema.name_by_field_id(id))
        .collect();
    let expects_upserts = options.upserts.or(table.flag(UPSERT)) == Some(true) && !stored_key.is_empty();
    if !expects_upserts && !writes_deletes(options, table) {
        return Ok(());
    }
    let key = options.spec.primary_key.iter();
    let key: BTreeSet<&str> = key
        .map(|index| options.spec.schema.field(*index).name().as_str())
        .collect();
    let needs_version = format!("updates and deletes need a table of '{FORMAT_VERSION}' 2");
    Err(IcebergError::refused(match table.metadata.format_version() {
        FormatVersion::V1 => {
            format!("{needs_version}, and this one has 1: run ALTER TABLE … SET ('{FORMAT_VERSION}' = '2')")
        }
        FormatVersion::V3 => format!("{needs_version}, and this one has 3"),
        FormatVersion::V2 if !stored_key.is_empty() && key != stored_key => format!(
            "the table's rows are replaced by PRIMARY KEY ({}): declare that key in the script",
            Vec::from_iter(stored_key).join(", ")
        ),
        FormatVersion::V2 if !options.takes_changes() => {
            format!("{needs_version}: declare that version in the script")
        }
        FormatVersion::V2 => return Ok(()),
    }))
}

/// Whether the row that a key replaces may be in another partition than the key says: a partition column is not part of the
/// key, or older rows have another partition spec.
pub(crate) fn needs_global_deletes(options: &IcebergOptions, table: &LoadedTable) -> bool {
    let schema = table.metadata.current_schema();
    let is_key = |id: i32| {
        let mut key = options
            .spec
            .primary_key
            .iter()
            .map(|index| options.spec.schema.field(*index).name());
        schema
            .as_struct()
            .field_by_id(id)
            .is_some_and(|field| key.any(|name| *name == field.name))
    };
    let mut partitions = table.metadata.default_partition_spec().fields().iter();
    writes_deletes(options, table)
        && (table.metadata.partition_specs_iter().len() > 1
            || !partitions.all(|partition| is_key(partition.source_id)))
}

impl TableLayout {
    pub(crate) fn new(options: &IcebergOptions, table: &LoadedTable) -> Result<Self> {
        let metadata = &table.metadata;
        let schema = metadata.current_schema();
        let spec = metadata.default_partition_spec();
        let fields = file_fields(options.spec.schema.fields(), schema.as_struct(), "")?;
        let column_ids = fields
            .iter()
            .filter_map(|field| Some(schema.as_struct().field_by_name(field.name())?.id));
        for partition in spec
            .fields()
            .iter()
            .filter(|partition| partition.transform != Transform::Void)
        {
            // The library would write the value into manifests as a string, where readers expect 16 bytes.
            if partition.transform == Transform::Identity
                && schema
                    .field_by_id(partition.source_id)
                    .is_some_and(|field| field.field_type.as_primitive_type() == Some(&PrimitiveType::Uuid))
            {
                return Err(IcebergError::refused(format!(
                    "the identity partition '{}' of a uuid column is not supported: partition by its bucket",
                    partition.name
                )));
            }
            if partition.transform == Transform::Unknown
                || schema.as_struct().field_by_id(partition.source_id).is_none()
            {
                let text = format!(
                    "the partition '{}' is not supported: its transform is unknown or its column is nested",
                    partition.name
                );
                return Err(IcebergError::refused(text));
            }
        }
        if table.property("encryption.key-id").is_some() {
            return Err(IcebergError::refused(
                "encrypted tables are not supported".to_owned(),
            ));
        }
        // An option of the INSERT, then one of the script's table, then the table's property.
        let setting = |option: &str, property: &str| {
            options
                .text(option)
                .or(options.text(property))
                .or(table.property(property))
        };
        let target_file_bytes = setting("target-file-size-bytes", "write.target-file-size-bytes");
        let metrics = table.property("write.metadata.metrics.default");
        Ok(Self {
            table_uuid: metadata.uuid().to_string(),
            schema: schema.clone(),
            spec: spec.clone(),
            column_ids: column_ids.collect(),
            columns: Arc::new(Schema::new(fields)),
            upserts: writes_deletes(options, table)
                .then(|| upsert_layout(options, table))
                .transpose()?,
            data_directory: table.directory("data"),
            properties: WriterProperties::builder()
                .set_compression(compression(
                    setting("compression-codec", "write.parquet.compression-codec").unwrap_or(CODECS[0]),
                    setting("compression-level", "write.parquet.compression-level"),
                )?)
                .build(),
            target_file_bytes: target_file_bytes
                .and_then(|text| text.trim().parse().ok())
                .unwrap_or(TARGET_FILE_BYTES_DEFAULT),
            has_bounds: !matches!(metrics, Some("none" | "counts")),
        })
    }
}

fn upsert_layout(options: &IcebergOptions, table: &LoadedTable) -> Result<UpsertLayout> {
    let spec = match needs_global_deletes(options, table) {
        true => table.global_spec(),
        false => Some(table.metadata.default_partition_spec()),
    };
    // The next attempt adds the spec.
    let changed = || {
        IcebergError::unavailable(
            "the table's partitioning has changed while the job was starting".to_owned(),
        )
    };
    Ok(UpsertLayout {
        key: options.spec.primary_key.clone(),
        spec: spec.ok_or_else(changed)?.clone(),
    })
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
