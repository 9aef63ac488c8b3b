//! The stored form of what one subtask has written for one checkpoint.

use crate::error::{IcebergError, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use holdfast_common::JobId;
use iceberg::spec::{
    DataFile, FormatVersion, PartitionSpecRef, SchemaRef, TableMetadata, Transform,
    read_data_files_from_avro, write_data_files_to_avro,
};
use serde::{Deserialize, Serialize};

pub(crate) const COMMITTABLE_VERSION: u32 = 1;

/// A committable. It names its writer itself, since a job that starts from a savepoint inherits those of another job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreparedIcebergFiles {
    pub v: u32,
    pub job: JobId,
    /// The sink's uid.
    pub sink: String,
    pub subtask: u32,
    pub checkpoint: u64,
    pub table_uuid: String,
    pub groups: Vec<DataFileGroup>,
}

/// Files of one schema and one partition spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataFileGroup {
    schema_id: i32,
    spec_id: i32,
    /// An Avro file of Iceberg's `data_file` records of format version 2, in Base64.
    files: String,
}

fn unreadable(reason: impl std::fmt::Display) -> IcebergError {
    IcebergError::refused(format!("a prepared commit cannot be read: {reason}"))
}

/// A spec whose fields have names that Avro takes, escaped as Iceberg's Java library does. Readers go by the fields' ids.
fn with_avro_names(spec: &PartitionSpecRef) -> Result<PartitionSpecRef> {
    let escaped = |(index, c): (usize, char)| match c {
        '0'..='9' if index == 0 => format!("_{c}"),
        _ if c.is_ascii_alphanumeric() || c == '_' => c.to_string(),
        _ => format!("_x{:X}", u32::from(c)),
    };
    let mut fields = spec.fields().to_vec();
    for field in &mut fields {
        field.name = field.name.char_indices().map(escaped).collect();
        // A dropped field keeps the name of its column, with which the library would not read the manifest for a merge.
        if field.transform == Transform::Void {
            field.name = format!("{}_{}", field.name, field.field_id);
        }
    }
    // The library's builder refuses some specs that other engines have evolved.
    Ok(serde_json::from_value(
        serde_json::json!({ "spec-id": spec.spec_id(), "fields": fields }),
    )?)
}

impl PreparedIcebergFiles {
    pub(crate) fn read(data: &[u8]) -> Result<Self> {
        let prepared: Self = serde_json::from_slice(data).map_err(unreadable)?;
        match prepared.v {
            COMMITTABLE_VERSION => Ok(prepared),
            other => Err(unreadable(format!(
                "it has version {other}, this build supports {COMMITTABLE_VERSION}"
            ))),
        }
    }
}

impl DataFileGroup {
    pub(crate) fn new(schema: &SchemaRef, spec: &PartitionSpecRef, files: Vec<DataFile>) -> Result<Self> {
        let mut avro = Vec::new();
        write_data_files_to_avro(
            &mut avro,
            files,
            &with_avro_names(spec)?.partition_type(schema)?,
            FormatVersion::V2,
        )?;
        Ok(Self {
            schema_id: schema.schema_id(),
            spec_id: spec.spec_id(),
            files: STANDARD.encode(avro),
        })
    }

    pub(super) fn read(&self, table: &TableMetadata) -> Result<(SchemaRef, PartitionSpecRef, Vec<DataFile>)> {
        let schema = table
            .schema_by_id(self.schema_id)
            .unwrap_or(table.current_schema());
        let spec = table.partition_spec_by_id(self.spec_id);
        let spec = spec.ok_or_else(|| {
            unreadable(format!(
                "the table no longer has the partition spec {}",
                self.spec_id
            ))
        })?;
        let spec = with_avro_names(spec)?;
        let avro = STANDARD.decode(&self.files).map_err(unreadable)?;
        let partition_type = spec.partition_type(schema)?;
        let files = read_data_files_from_avro(
            &mut &avro[..],
            schema,
            self.spec_id,
            &partition_type,
            FormatVersion::V2,
        )?;
        Ok((schema.clone(), spec, files))
    }
}
