//! Reads and writes manifests and manifest lists. The library encodes into memory, and the files go through the same store as
//! the data.

use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::warehouse::unique_bits;
use bytes::Bytes;
use futures::executor::block_on;
use iceberg::io::FileIO;
use iceberg::spec::{
    DataFile, DataFileBuilder, FormatVersion, ManifestContentType, ManifestFile, ManifestList,
    ManifestWriter, ManifestWriterBuilder, PartitionSpecRef, SchemaRef, Snapshot,
};

/// What the entries of one manifest have in common.
#[derive(Clone)]
pub(super) struct ManifestKind {
    pub schema: SchemaRef,
    pub spec: PartitionSpecRef,
    pub content: ManifestContentType,
}

/// The files that are written for one new snapshot.
pub(super) struct SnapshotFiles {
    pub snapshot_id: i64,
    pub memory: FileIO,
    /// Their locations, in the order of writing.
    pub written: Vec<String>,
}

impl SnapshotFiles {
    pub(super) fn new() -> Self {
        Self {
            snapshot_id: (unique_bits() >> 1).cast_signed(),
            memory: FileIO::new_with_memory(),
            written: Vec::new(),
        }
    }

    pub(super) fn manifest_writer(&self, table: &LoadedTable, kind: &ManifestKind) -> Result<ManifestWriter> {
        let location = format!(
            "{}/{:016x}-m{:016x}.avro",
            table.directory("metadata"),
            self.snapshot_id,
            unique_bits()
        );
        let output = self.memory.new_output(location)?;
        let builder = ManifestWriterBuilder::new(
            output,
            Some(self.snapshot_id),
            kind.schema.clone(),
            (*kind.spec).clone(),
        );
        Ok(match (table.metadata.format_version(), kind.content) {
            (FormatVersion::V1, _) => builder.build_v1(),
            (FormatVersion::V2, ManifestContentType::Data) => builder.build_v2_data(),
            (FormatVersion::V2, ManifestContentType::Deletes) => builder.build_v2_deletes(),
            (FormatVersion::V3, ManifestContentType::Data) => builder.build_v3_data(),
            (FormatVersion::V3, ManifestContentType::Deletes) => builder.build_v3_deletes(),
        })
    }

    pub(super) fn finish_manifest(
        &mut self,
        table: &LoadedTable,
        writer: ManifestWriter,
    ) -> Result<ManifestFile> {
        let manifest = block_on(writer.write_manifest_file())?;
        self.upload(table, &manifest.manifest_path)?;
        Ok(manifest)
    }

    /// Moves an Avro file from memory into the table's store.
    pub(super) fn upload(&mut self, table: &LoadedTable, location: &str) -> Result<()> {
        let content = block_on(self.memory.new_input(location)?.read())?;
        block_on(self.memory.delete(location))?;
        self.write(table, location, with_unique_type_names(content.into()).into())
    }

    pub(super) fn write(&mut self, table: &LoadedTable, location: &str, content: Bytes) -> Result<()> {
        self.written.push(location.to_owned());
        table.files.write(location, content)
    }

    /// Deletes all but the first `kept` files. The table must not have the snapshot.
    pub(super) fn discard(&mut self, table: &LoadedTable, kept: usize) {
        table.files.discard_all(&self.written.split_off(kept));
    }
}

/// Numbers the `fixed` types in the header of an Avro file, which keeps its length. The library gives two partition fields of
/// the same decimal type one name, and Java cannot read such a manifest.
fn with_unique_type_names(mut avro: Vec<u8>) -> Vec<u8> {
    const BEFORE_NAME: &[u8] = br#""type":"fixed","name":""#;
    const SYNC_MARKER_BYTES: usize = 16;
    // The same marker ends the header and the file.
    let marker = &avro[avro.len().saturating_sub(SYNC_MARKER_BYTES)..];
    let header_bytes = avro
        .windows(SYNC_MARKER_BYTES)
        .position(|bytes| bytes == marker)
        .unwrap_or(0);
    let starts: Vec<usize> = (0..header_bytes)
        .filter(|end| avro[..*end].ends_with(BEFORE_NAME))
        .collect();
    for (number, start) in starts.into_iter().enumerate().skip(1) {
        // The shortest name is `fixed_1`.
        let prefix = format!("f{number:04}");
        avro[start..][..prefix.len()].copy_from_slice(prefix.as_bytes());
    }
    avro
}

/// All manifests of a snapshot, also those that only record deleted files.
pub(super) fn listed_manifests(table: &LoadedTable, snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
    let content = table.files.read_existing(snapshot.manifest_list())?;
    let version = table.metadata.format_version();
    // The library's reader of version 1 loses the counts of files under the names that Java gives them. That of version 2
    // knows both names, but needs the counts, which version 1 may lack.
    let list = ManifestList::parse_with_version(&content, version.max(FormatVersion::V2))
        .or_else(|_| ManifestList::parse_with_version(&content, version))?;
    Ok(list.consume_entries().into_iter().collect())
}

/// The manifests of a snapshot that still have files.
pub(crate) fn live_manifests(table: &LoadedTable, snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
    let mut manifests = listed_manifests(table, snapshot)?;
    manifests.retain(|manifest| manifest.has_added_files() || manifest.has_existing_files());
    Ok(manifests)
}

/// A file's description with a change. The library has no setters.
pub(super) fn edited(file: &DataFile, edit: impl FnOnce(&mut DataFileBuilder)) -> Result<DataFile> {
    let mut copy = DataFileBuilder::default();
    copy.content(file.content_type())
        .file_path(file.file_path().to_owned())
        .file_format(file.file_format())
        .partition(file.partition().clone())
        .record_count(file.record_count())
        .file_size_in_bytes(file.file_size_in_bytes())
        .column_sizes(file.column_sizes().clone())
        .value_counts(file.value_counts().clone())
        .null_value_counts(file.null_value_counts().clone())
        .nan_value_counts(file.nan_value_counts().clone())
        .lower_bounds(file.lower_bounds().clone())
        .upper_bounds(file.upper_bounds().clone())
        .key_metadata(file.key_metadata().map(<[u8]>::to_vec))
        .split_offsets(file.split_offsets().map(<[i64]>::to_vec))
        .equality_ids(file.equality_ids())
        .first_row_id(file.first_row_id())
        .referenced_data_file(file.referenced_data_file())
        .content_offset(file.content_offset())
        .content_size_in_bytes(file.content_size_in_bytes());
    if let Some(id) = file.sort_order_id() {
        copy.sort_order_id(id);
    }
    edit(&mut copy);
    copy.build()
        .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))
}
