//! How a sink's rows become files of one version of a table: columns, partitions and keys.

use super::settings::IcebergFileSettings;
use crate::catalog::LoadedTable;
use crate::columns::{FileColumn, fields_of};
use crate::error::{IcebergError, Result};
use crate::options::{DELETION_VECTORS, FORMAT_VERSION, IcebergOptions, UPSERT};
use arrow::datatypes::Schema;
use iceberg::spec::{FormatVersion, PartitionSpecRef, PrimitiveType, SchemaRef, Transform};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct TableLayout {
    pub table_uuid: String,
    pub schema: SchemaRef,
    pub spec: PartitionSpecRef,
    /// Those of the data files.
    pub columns: Vec<FileColumn>,
    pub file_schema: arrow::datatypes::SchemaRef,
    /// `None` if rows are only appended.
    pub upserts: Option<UpsertLayout>,
    pub settings: IcebergFileSettings,
}

pub(super) struct UpsertLayout {
    /// Indexes in [`TableLayout::columns`].
    pub key: Vec<usize>,
    /// The partition spec of equality deletes. One without fields applies to the rows of all partitions.
    pub spec: PartitionSpecRef,
    /// Whether an insert also replaces the row that another writer may have added for its key.
    pub replaces_foreign_rows: bool,
}

/// Checks that a table which the job or its own property upserts agrees with the script. The plan distributes rows by the
/// script's definition, and CREATE TABLE IF NOT EXISTS may have found another one.
fn check_upserts(options: &IcebergOptions, table: &LoadedTable, key: &BTreeSet<i32>) -> Result<()> {
    let schema = table.metadata.current_schema();
    let stored_key: BTreeSet<i32> = schema.identifier_field_ids().collect();
    let text = if table.metadata.format_version() == FormatVersion::V1 {
        format!(
            "updates and deletes need a table of '{FORMAT_VERSION}' 2, and this one has 1: run ALTER TABLE … SET \
             ('{FORMAT_VERSION}' = '2')"
        )
    } else if !stored_key.is_empty() && *key != stored_key {
        let names: Vec<&str> = stored_key
            .iter()
            .filter_map(|id| schema.name_by_field_id(*id))
            .collect();
        format!(
            "the table's rows are replaced by PRIMARY KEY ({}): declare that key in the script",
            names.join(", ")
        )
    } else if key.len() < options.spec.primary_key.len() {
        "a column of the PRIMARY KEY was dropped from the table: declare another key, and submit the job again".to_owned()
    } else if !options.takes_changes() {
        format!(
            "updates and deletes need a table of '{FORMAT_VERSION}' 2, or 3 with '{DELETION_VECTORS}' = 'true': declare that in \
             the script"
        )
    } else {
        return Ok(());
    };
    Err(IcebergError::refused(text))
}

/// Whether the row that a key replaces may be in another partition than the key says: a partition column is not part of the
/// key, or older rows have another partition spec.
fn needs_global_deletes(table: &LoadedTable, key: &BTreeSet<i32>) -> bool {
    let mut partitions = table.metadata.default_partition_spec().fields().iter();
    table.metadata.partition_specs_iter().len() > 1
        || !partitions.all(|partition| key.contains(&partition.source_id))
}

fn check_supported(table: &LoadedTable) -> Result<()> {
    let schema = table.metadata.current_schema();
    let spec = table.metadata.default_partition_spec();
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
    Ok(())
}

impl TableLayout {
    /// `None` if the job can write the table once that has [`LoadedTable::global_spec`].
    pub(super) fn new(
        options: &IcebergOptions,
        table: &LoadedTable,
        columns: Vec<FileColumn>,
    ) -> Result<Option<Self>> {
        check_supported(table)?;
        let metadata = &table.metadata;
        let schema = metadata.current_schema();
        let settings = IcebergFileSettings::new(options, table)?;
        let declared_key = options.spec.primary_key.iter();
        let key: Vec<usize> = declared_key
            .filter_map(|declared| columns.iter().position(|column| column.is_declared_at(*declared)))
            .collect();
        let key_ids: BTreeSet<i32> = key.iter().map(|index| columns[*index].id).collect();
        let asks_upserts = options.upserts.or(table.flag(UPSERT)) == Some(true);
        // As in Flink, an input of inserts is appended unless the table asks for upserts.
        let writes_deletes =
            !options.spec.primary_key.is_empty() && (asks_upserts || !options.spec.gets_only_inserts);
        if writes_deletes || (asks_upserts && schema.identifier_field_ids().next().is_some()) {
            check_upserts(options, table, &key_ids)?;
        }
        let mut upserts = None;
        if writes_deletes {
            let spec = match needs_global_deletes(table, &key_ids) {
                true => table.global_spec(),
                false => Some(metadata.default_partition_spec()),
            };
            let Some(spec) = spec else {
                return Ok(None);
            };
            upserts = Some(UpsertLayout {
                key,
                spec: spec.clone(),
                replaces_foreign_rows: asks_upserts || options.spec.has_other_writer,
            });
        }
        Ok(Some(Self {
            table_uuid: metadata.uuid().to_string(),
            schema: schema.clone(),
            spec: metadata.default_partition_spec().clone(),
            file_schema: Arc::new(Schema::new(fields_of(&columns))),
            columns,
            upserts,
            settings,
        }))
    }

    /// The ids of the columns with these indexes.
    pub(super) fn ids(&self, indexes: &[usize]) -> Vec<i32> {
        indexes.iter().map(|index| self.columns[*index].id).collect()
    }
}
