//! Writes the manifests and the manifest list of a new snapshot.
//!
//! The library encodes into memory, and the files go through the same store as the data. Small manifests are merged, so that
//! the list, which every commit rewrites, does not grow by one with each checkpoint.

use super::added::{AddedFiles, ManifestKind};
use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::warehouse::unique_bits;
use futures::executor::block_on;
use iceberg::io::FileIO;
use iceberg::spec::{
    FormatVersion, Manifest, ManifestContentType, ManifestFile, ManifestList, ManifestListWriter,
    ManifestWriter, ManifestWriterBuilder, Operation, Snapshot, SnapshotSummaryCollector, Summary,
    UNASSIGNED_SEQUENCE_NUMBER,
};
use std::collections::HashMap;

/// Iceberg's default of `commit.manifest.min-count-to-merge`.
const MERGE_COUNT_DEFAULT: usize = 100;
/// A manifest with so many files is not merged again.
const SMALL_MANIFEST_FILES: u32 = 1000;
/// Bound the time of one merge.
const MERGE_FILES_MAX: u32 = 5000;
const MERGE_MANIFESTS_MAX: usize = 200;

/// A summary's totals, each with the count that a snapshot adds.
const TOTALS: [(&str, &str); 6] = [
    ("total-records", "added-records"),
    ("total-files-size", "added-files-size"),
    ("total-data-files", "added-data-files"),
    ("total-delete-files", "added-delete-files"),
    ("total-position-deletes", "added-position-deletes"),
    ("total-equality-deletes", "added-equality-deletes"),
];

/// One try to add a snapshot.
pub(super) struct SnapshotDraft {
    id: i64,
    pub timestamp_ms: i64,
    memory: FileIO,
    /// The locations of its files.
    written: Vec<String>,
}

impl SnapshotDraft {
    pub(super) fn new(table: &LoadedTable) -> Self {
        Self {
            id: (unique_bits() >> 1).cast_signed(),
            timestamp_ms: table.next_timestamp_ms(),
            memory: FileIO::new_with_memory(),
            written: Vec::new(),
        }
    }

    /// Deletes the files of a try that the catalog has refused. `table` was loaded after that.
    pub(super) fn discard_unless_committed(self, table: &LoadedTable) {
        if table.metadata.snapshot_by_id(self.id).is_none() {
            self.written
                .iter()
                .for_each(|location| table.files.discard(location));
        }
    }

    /// Writes the snapshot that adds these files to the branch whose snapshot is `head`.
    pub(super) fn write(
        &mut self,
        table: &LoadedTable,
        head: Option<i64>,
        added: Vec<AddedFiles>,
        mut summary: HashMap<String, String>,
    ) -> Result<Snapshot> {
        let metadata = &table.metadata;
        let missing =
            |id| IcebergError::refused(format!("invalid metadata: the branch's snapshot {id} is missing"));
        let parent = match head {
            Some(id) => Some(metadata.snapshot_by_id(id).ok_or_else(|| missing(id))?),
            // A new branch begins at the current snapshot.
            None => metadata.current_snapshot(),
        };
        let mut kept = parent.map_or(Ok(Vec::new()), |parent| live_manifests(table, parent))?;
        let mut counts = SnapshotSummaryCollector::default();
        let mut manifests = Vec::new();
        for AddedFiles { kind, files } in added {
            let mut writer = self.manifest_writer(table, &kind)?;
            for file in files {
                counts.add_file(&file, kind.schema.clone(), kind.spec.clone());
                writer.add_file(file, UNASSIGNED_SEQUENCE_NUMBER)?;
            }
            manifests.push(self.finish_manifest(table, writer)?);
            kept = self.merge(table, kind, kept)?;
        }
        let has = |content| manifests.iter().any(|manifest| manifest.content == content);
        let operation = match (has(ManifestContentType::Data), has(ManifestContentType::Deletes)) {
            (_, false) => Operation::Append,
            (true, true) => Operation::Overwrite,
            (false, true) => Operation::Delete,
        };
        manifests.extend(kept);
        summary.extend(counts.build());
        add_totals(&mut summary, parent.map(|parent| parent.summary()));
        let summary = Summary {
            operation,
            additional_properties: summary,
        };
        self.write_list(
            table,
            parent.map(|parent| parent.snapshot_id()),
            manifests,
            summary,
        )
    }

    fn write_list(
        &mut self,
        table: &LoadedTable,
        parent: Option<i64>,
        manifests: Vec<ManifestFile>,
        summary: Summary,
    ) -> Result<Snapshot> {
        let metadata = &table.metadata;
        let location = format!(
            "{}/snap-{}-1-{:016x}.avro",
            table.directory("metadata"),
            self.id,
            unique_bits()
        );
        let output = block_on(self.memory.new_output(&location)?.writer())?;
        let sequence_number = metadata.next_sequence_number();
        let first_row_id = metadata.next_row_id();
        let mut list = match metadata.format_version() {
            FormatVersion::V1 => ManifestListWriter::v1(output, self.id, parent),
            FormatVersion::V2 => ManifestListWriter::v2(output, self.id, parent, sequence_number),
            FormatVersion::V3 => {
                ManifestListWriter::v3(output, self.id, parent, sequence_number, Some(first_row_id))
            }
        };
        list.add_manifests(manifests.into_iter())?;
        let next_row_id = list.next_row_id();
        block_on(list.close())?;
        self.upload(table, &location)?;
        let snapshot = Snapshot::builder()
            .with_snapshot_id(self.id)
            .with_parent_snapshot_id(parent)
            .with_sequence_number(sequence_number)
            .with_timestamp_ms(self.timestamp_ms)
            .with_manifest_list(location)
            .with_summary(summary)
            .with_schema_id(metadata.current_schema_id());
        Ok(match next_row_id {
            Some(next) => snapshot.with_row_range(first_row_id, next - first_row_id).build(),
            None => snapshot.build(),
        })
    }

    fn manifest_writer(&self, table: &LoadedTable, kind: &ManifestKind) -> Result<ManifestWriter> {
        let location = format!(
            "{}/{:016x}-m{}.avro",
            table.directory("metadata"),
            self.id,
            self.written.len()
        );
        let output = self.memory.new_output(location)?;
        let builder =
            ManifestWriterBuilder::new(output, Some(self.id), kind.schema.clone(), (*kind.spec).clone());
        Ok(match (table.metadata.format_version(), kind.content) {
            (FormatVersion::V1, _) => builder.build_v1(),
            (FormatVersion::V2, ManifestContentType::Data) => builder.build_v2_data(),
            (FormatVersion::V2, ManifestContentType::Deletes) => builder.build_v2_deletes(),
            (FormatVersion::V3, ManifestContentType::Data) => builder.build_v3_data(),
            (FormatVersion::V3, ManifestContentType::Deletes) => builder.build_v3_deletes(),
        })
    }

    fn finish_manifest(&mut self, table: &LoadedTable, writer: ManifestWriter) -> Result<ManifestFile> {
        let manifest = block_on(writer.write_manifest_file())?;
        self.upload(table, &manifest.manifest_path)?;
        Ok(manifest)
    }

    fn upload(&mut self, table: &LoadedTable, location: &str) -> Result<()> {
        let content = block_on(self.memory.new_input(location)?.read())?;
        self.written.push(location.to_owned());
        table
            .files
            .write(location, with_unique_type_names(content.into()).into())
    }

    /// Replaces small manifests of one kind by one, once there are enough of them. Row ids of format version 3 are inherited
    /// from a manifest, so there it stays as it is.
    fn merge(
        &mut self,
        table: &LoadedTable,
        mut kind: ManifestKind,
        mut manifests: Vec<ManifestFile>,
    ) -> Result<Vec<ManifestFile>> {
        if table.metadata.format_version() == FormatVersion::V3
            || table.flag("commit.manifest-merge.enabled") == Some(false)
        {
            return Ok(manifests);
        }
        let enough = table
            .property("commit.manifest.min-count-to-merge")
            .and_then(|count| count.parse().ok());
        let enough = enough.unwrap_or(MERGE_COUNT_DEFAULT).max(2);
        let file_count =
            |manifest: &ManifestFile| Some(manifest.added_files_count? + manifest.existing_files_count?);
        let is_candidate = |manifest: &&ManifestFile| {
            manifest.partition_spec_id == kind.spec.spec_id()
                && manifest.content == kind.content
                && manifest.added_snapshot_id != self.id
                && file_count(manifest).is_some_and(|count| count < SMALL_MANIFEST_FILES)
        };
        let group: Vec<_> = manifests.iter().filter(is_candidate).collect();
        if group.len() < enough {
            return Ok(manifests);
        }
        kind.schema = table.metadata.current_schema().clone();
        // An old spec may have a column that has been dropped.
        let Ok(partition_type) = kind.spec.partition_type(&kind.schema) else {
            return Ok(manifests);
        };
        let mut writer = self.manifest_writer(table, &kind)?;
        let mut files = 0;
        let chosen = group
            .into_iter()
            .take(MERGE_MANIFESTS_MAX)
            .take_while(|manifest| {
                files += file_count(manifest).unwrap_or_default();
                files <= MERGE_FILES_MAX
            });
        let chosen: Vec<_> = chosen.collect();
        let locations: Vec<_> = chosen
            .iter()
            .map(|manifest| manifest.manifest_path.as_str())
            .collect();
        let mut merged = Vec::new();
        for (manifest, content) in chosen.iter().zip(table.files.read_all(&locations)?) {
            // One that this library cannot read, or whose partition values have older types, stays as it is.
            let Some(parsed) = Manifest::parse_avro(&content).ok().filter(|parsed| {
                let own = parsed.metadata();
                own.partition_spec
                    .partition_type(&own.schema)
                    .is_ok_and(|own| own == partition_type)
            }) else {
                continue;
            };
            for entry in parsed.entries().iter().filter(|entry| entry.is_alive()) {
                writer.add_existing_file(
                    entry.data_file.clone(),
                    entry.snapshot_id.unwrap_or(manifest.added_snapshot_id),
                    entry.sequence_number.unwrap_or(manifest.sequence_number),
                    entry.file_sequence_number.or(Some(manifest.sequence_number)),
                )?;
            }
            merged.push(manifest.manifest_path.clone());
        }
        if merged.len() > 1 {
            manifests.retain(|manifest| !merged.contains(&manifest.manifest_path));
            manifests.insert(0, self.finish_manifest(table, writer)?);
        }
        Ok(manifests)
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

/// The manifests of a snapshot that still have files.
fn live_manifests(table: &LoadedTable, snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
    let content = table.files.read_existing(snapshot.manifest_list())?;
    let version = table.metadata.format_version();
    // The library's reader of version 1 loses the counts of files under the names that Java gives them. That of version 2
    // knows both names, but needs the counts, which version 1 may lack.
    let list = ManifestList::parse_with_version(&content, version.max(FormatVersion::V2))
        .or_else(|_| ManifestList::parse_with_version(&content, version))?;
    let manifests = list.consume_entries().into_iter();
    Ok(manifests
        .filter(|manifest| manifest.has_added_files() || manifest.has_existing_files())
        .collect())
}

/// A total that the parent lacks is unknown, and stays so.
fn add_totals(summary: &mut HashMap<String, String>, parent: Option<&Summary>) {
    let number =
        |of: &HashMap<String, String>, key: &str| of.get(key).and_then(|text| text.parse::<u64>().ok());
    for (total, added) in TOTALS {
        if let Some(before) = parent.map_or(Some(0), |parent| number(&parent.additional_properties, total)) {
            summary.insert(
                total.to_owned(),
                (before + number(summary, added).unwrap_or(0)).to_string(),
            );
        }
    }
}
