//! The files that a snapshot adds, by the manifests that they go into. Pure.
//!
//! An equality delete in a partition applies only to files of the same partition spec. When the partitioning evolves under a
//! job, a compaction or another writer puts rows into the new spec. So the job's deletes become global from then on.

use super::committable::DataFileGroup;
use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, ManifestContentType, PartitionSpecRef, SchemaRef, Struct,
};
use std::collections::BTreeMap;

/// What the entries of one manifest have in common.
pub(super) struct ManifestKind {
    pub schema: SchemaRef,
    pub spec: PartitionSpecRef,
    pub content: ManifestContentType,
}

/// The entries of one new manifest.
pub(super) struct AddedFiles {
    pub kind: ManifestKind,
    pub files: Vec<DataFile>,
}

impl AddedFiles {
    /// `None` if deletes must become global and the table has no partition spec for that.
    pub(super) fn read<'a>(
        table: &LoadedTable,
        groups: impl Iterator<Item = &'a DataFileGroup>,
    ) -> Result<Option<Vec<Self>>> {
        let has_evolved = table.metadata.partition_specs_iter().len() > 1;
        let mut manifests = BTreeMap::new();
        for group in groups {
            let (schema, written_spec, files) = group.read(&table.metadata)?;
            for mut file in files {
                let mut spec = &written_spec;
                if has_evolved
                    && file.content_type() == DataContentType::EqualityDeletes
                    && !spec.fields().is_empty()
                {
                    let Some(global) = table.global_spec() else {
                        return Ok(None);
                    };
                    spec = global;
                    file = without_partition(&file, global.spec_id())?;
                }
                let content = match file.content_type() {
                    DataContentType::Data => ManifestContentType::Data,
                    _ => ManifestContentType::Deletes,
                };
                let kind = ManifestKind {
                    schema: schema.clone(),
                    spec: spec.clone(),
                    content,
                };
                let manifest = manifests.entry((schema.schema_id(), spec.spec_id(), content as u8));
                manifest
                    .or_insert(Self {
                        kind,
                        files: Vec::new(),
                    })
                    .files
                    .push(file);
            }
        }
        Ok(Some(manifests.into_values().collect()))
    }
}

fn without_partition(deletes: &DataFile, spec_id: i32) -> Result<DataFile> {
    DataFileBuilder::default()
        .partition(Struct::empty())
        .partition_spec_id(spec_id)
        .content(deletes.content_type())
        .file_path(deletes.file_path().to_owned())
        .file_format(deletes.file_format())
        .record_count(deletes.record_count())
        .file_size_in_bytes(deletes.file_size_in_bytes())
        .equality_ids(deletes.equality_ids())
        .value_counts(deletes.value_counts().clone())
        .null_value_counts(deletes.null_value_counts().clone())
        .lower_bounds(deletes.lower_bounds().clone())
        .upper_bounds(deletes.upper_bounds().clone())
        .build()
        .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))
}
