//! The stored form of what one subtask has written for one checkpoint.

use super::deferred::DeferredRows;
use super::key_basis::KeyBasis;
use crate::catalog::LoadedTable;
use crate::columns::ColumnIds;
use crate::error::{IcebergError, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use holdfast_common::JobId;
use iceberg::spec::{
    DataFile, FormatVersion, PartitionField, PartitionSpec, PartitionSpecRef, SchemaRef, TableMetadata,
    Transform, read_data_files_from_avro, write_data_files_to_avro,
};
use serde::{Deserialize, Serialize};

/// Release 0.3.0 stored this version.
const FIRST_VERSION: u32 = 1;
/// It may have staged groups, a binding, and no files at all.
pub(crate) const COMMITTABLE_VERSION: u32 = 2;
pub(crate) const ROW_LOG_VERSION: u32 = 3;

/// The [`description_weight`] of the files that a writer or a commit holds in memory at once: some megabytes.
pub(crate) const DESCRIPTIONS_WEIGHT_MAX: usize = 20_000;

/// Is proportional to the memory that a file's description takes, which has metrics for each column.
pub(crate) fn description_weight(file: &DataFile) -> usize {
    8 + file.column_sizes().len()
}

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
    /// The first subtask puts it into every checkpoint, for the attempt that restores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<TableBinding>,
    /// `None` unless the writer omits the equality deletes of new keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_basis: Option<KeyBasis>,
    /// The writer's time at the checkpoint. Releases before 0.5.0 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared_ms: Option<u64>,
    /// The rows that the writer keeps in open files. There are no `groups` then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred: Option<DeferredRows>,
    /// The directory of the row log whose rows are in `groups`. The commit deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed_log: Option<String>,
}

/// How a job has matched its script with the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableBinding {
    /// Of the table's address, which may have secrets.
    pub address_crc: u32,
    pub columns: ColumnIds,
}

/// Files of one schema and one partition spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DataFileGroup {
    schema_id: i32,
    spec_id: i32,
    /// An Avro file of Iceberg's `data_file` records of format version 2, in Base64. Empty if it is staged.
    files: String,
    /// Those of the spec, whose id a table can give to another one after expiry. Release 0.3.0 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition_fields: Option<Vec<PartitionField>>,
    /// The location of that Avro file among the table's metadata. The commit deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged: Option<String>,
}

fn unreadable(reason: impl std::fmt::Display) -> IcebergError {
    IcebergError::refused(format!("a prepared commit cannot be read: {reason}"))
}

/// A spec whose fields have names that Avro takes, escaped as Iceberg's Java library does. Readers go by the fields' ids.
pub(super) fn with_avro_names(spec: &PartitionSpec) -> Result<PartitionSpecRef> {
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
    /// A copy without files and rows, if it has a binding. Release 0.5.0 reads it as a sink's state, and ignores it.
    pub(crate) fn binding_only(&self) -> Option<Self> {
        Some(Self {
            binding: Some(self.binding.clone()?),
            sink: self.sink.clone(),
            table_uuid: self.table_uuid.clone(),
            groups: Vec::new(),
            key_basis: None,
            deferred: None,
            closed_log: None,
            ..*self
        })
    }

    pub(crate) fn read(data: &[u8]) -> Result<Self> {
        let prepared: Self = serde_json::from_slice(data).map_err(unreadable)?;
        match prepared.v {
            FIRST_VERSION | COMMITTABLE_VERSION | ROW_LOG_VERSION => Ok(prepared),
            other => Err(unreadable(format!(
                "it has version {other}, this build supports {ROW_LOG_VERSION}"
            ))),
        }
    }
}

impl DataFileGroup {
    /// `stage` is given the Avro file, and returns its location if it has stored it.
    pub(crate) fn new(
        schema: &SchemaRef,
        spec: &PartitionSpec,
        files: Vec<DataFile>,
        stage: impl FnOnce(&Bytes) -> Result<Option<String>>,
    ) -> Result<Self> {
        let mut avro = Vec::new();
        write_data_files_to_avro(
            &mut avro,
            files,
            &with_avro_names(spec)?.partition_type(schema)?,
            FormatVersion::V2,
        )?;
        let avro = Bytes::from(avro);
        let staged = stage(&avro)?;
        Ok(Self {
            schema_id: schema.schema_id(),
            spec_id: spec.spec_id(),
            files: match staged {
                Some(_) => String::new(),
                None => STANDARD.encode(&avro),
            },
            partition_fields: Some(spec.fields().to_vec()),
            staged,
        })
    }

    /// Expiry may have removed the one that the files were written with.
    pub(super) fn schema<'a>(&self, table: &'a TableMetadata) -> &'a SchemaRef {
        table
            .schema_by_id(self.schema_id)
            .unwrap_or(table.current_schema())
    }

    /// The table's spec that the files were written with; `None` if it is gone, or a column of it.
    pub(super) fn spec<'a>(&self, table: &'a TableMetadata) -> Option<&'a PartitionSpecRef> {
        let is_own = |spec: &PartitionSpec| match &self.partition_fields {
            Some(fields) => spec.fields() == fields.as_slice(),
            None => spec.spec_id() == self.spec_id,
        };
        let same_id = table.partition_spec_by_id(self.spec_id).into_iter();
        let spec = same_id
            .chain(table.partition_specs_iter())
            .find(|spec| is_own(spec))?;
        spec.partition_type(self.schema(table)).is_ok().then_some(spec)
    }

    /// The files, with the partition values of their own spec or of the one without fields. `None` if the staged file is gone.
    pub(super) fn read(&self, table: &LoadedTable, spec: &PartitionSpec) -> Result<Option<Vec<DataFile>>> {
        let avro = match &self.staged {
            Some(location) => table.files.read(location)?,
            None => Some(Bytes::from(STANDARD.decode(&self.files).map_err(unreadable)?)),
        };
        let Some(avro) = avro else {
            return Ok(None);
        };
        let schema = self.schema(&table.metadata);
        let partition_type = with_avro_names(spec)?.partition_type(schema)?;
        let files = read_data_files_from_avro(
            &mut &avro[..],
            schema,
            spec.spec_id(),
            &partition_type,
            FormatVersion::V2,
        )?;
        Ok(Some(files))
    }
}
