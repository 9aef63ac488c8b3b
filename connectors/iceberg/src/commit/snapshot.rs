//! Writes the manifest list of a new snapshot, for one version of the table.

use super::added::AddedFiles;
use super::manifests::{SnapshotFiles, live_manifests};
use super::merge::merge_manifests;
use crate::catalog::LoadedTable;
use crate::error::Result;
use crate::warehouse::unique_bits;
use futures::executor::block_on;
use iceberg::spec::{
    FormatVersion, ManifestContentType, ManifestFile, ManifestListWriter, Operation, Snapshot, Summary,
};
use std::collections::HashMap;

/// A summary's totals, each with the count that a snapshot adds.
const TOTALS: [(&str, &str); 6] = [
    ("total-records", "added-records"),
    ("total-files-size", "added-files-size"),
    ("total-data-files", "added-data-files"),
    ("total-delete-files", "added-delete-files"),
    ("total-position-deletes", "added-position-deletes"),
    ("total-equality-deletes", "added-equality-deletes"),
];

/// What a new snapshot has beside its files.
pub(super) struct SnapshotHeader<'a> {
    pub parent: Option<&'a Snapshot>,
    pub timestamp_ms: i64,
    pub summary: HashMap<String, String>,
}

/// Writes the snapshot that has the files of its parent and the added ones.
pub(super) fn write_snapshot(
    table: &LoadedTable,
    files: &mut SnapshotFiles,
    added: &AddedFiles,
    mut header: SnapshotHeader<'_>,
) -> Result<Snapshot> {
    let mut kept = header
        .parent
        .map_or(Ok(Vec::new()), |parent| live_manifests(table, parent))?;
    for kind in added.kinds.values() {
        merge_manifests(table, files, kind.clone(), &mut kept)?;
    }
    let has = |content| added.manifests.iter().any(|manifest| manifest.content == content);
    let operation = match (has(ManifestContentType::Data), has(ManifestContentType::Deletes)) {
        (_, false) => Operation::Append,
        (true, true) => Operation::Overwrite,
        (false, true) => Operation::Delete,
    };
    header.summary.extend(added.summary());
    add_totals(&mut header.summary, header.parent.map(Snapshot::summary));
    let manifests = added.manifests.iter().cloned().chain(kept).collect();
    write_list(table, files, manifests, operation, header)
}

fn write_list(
    table: &LoadedTable,
    files: &mut SnapshotFiles,
    manifests: Vec<ManifestFile>,
    operation: Operation,
    header: SnapshotHeader<'_>,
) -> Result<Snapshot> {
    let metadata = &table.metadata;
    let id = files.snapshot_id;
    let parent = header.parent.map(Snapshot::snapshot_id);
    let location = format!(
        "{}/snap-{id}-1-{:016x}.avro",
        table.directory("metadata"),
        unique_bits()
    );
    let output = block_on(files.memory.new_output(&location)?.writer())?;
    let sequence_number = metadata.next_sequence_number();
    let first_row_id = metadata.next_row_id();
    let mut list = match metadata.format_version() {
        FormatVersion::V1 => ManifestListWriter::v1(output, id, parent),
        FormatVersion::V2 => ManifestListWriter::v2(output, id, parent, sequence_number),
        FormatVersion::V3 => ManifestListWriter::v3(output, id, parent, sequence_number, Some(first_row_id)),
    };
    list.add_manifests(manifests.into_iter())?;
    let next_row_id = list.next_row_id();
    block_on(list.close())?;
    files.upload(table, &location)?;
    let snapshot = Snapshot::builder()
        .with_snapshot_id(id)
        .with_parent_snapshot_id(parent)
        .with_sequence_number(sequence_number)
        .with_timestamp_ms(header.timestamp_ms)
        .with_manifest_list(location)
        .with_summary(Summary {
            operation,
            additional_properties: header.summary,
        })
        .with_schema_id(metadata.current_schema_id());
    Ok(match next_row_id {
        Some(next) => snapshot.with_row_range(first_row_id, next - first_row_id).build(),
        None => snapshot.build(),
    })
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
