//! Merges small manifests, so that the manifest list, which every commit rewrites, does not grow by one with each checkpoint.

use super::manifests::{ManifestKind, SnapshotFiles, edited};
use crate::catalog::LoadedTable;
use crate::error::Result;
use iceberg::spec::{Manifest, ManifestFile, ManifestWriter};

/// Iceberg's default of `commit.manifest.min-count-to-merge`.
const MERGE_COUNT_DEFAULT: usize = 100;
/// A manifest with so many files or bytes is not merged again.
const SMALL_MANIFEST_FILES: u32 = 1000;
const SMALL_MANIFEST_BYTES: i64 = 2 << 20;
/// Bound the time and the memory of one merge.
const MERGE_FILES_MAX: u32 = 5000;
const MERGE_BYTES_MAX: i64 = 8 << 20;
const MERGE_MANIFESTS_MAX: usize = 200;

fn file_count(manifest: &ManifestFile) -> Option<u32> {
    Some(manifest.added_files_count? + manifest.existing_files_count?)
}

/// Replaces the parent's small manifests of one kind by one, once there are enough of them.
pub(super) fn merge_manifests(
    table: &LoadedTable,
    output: &mut SnapshotFiles,
    mut kind: ManifestKind,
    manifests: &mut Vec<ManifestFile>,
) -> Result<()> {
    let enough = table
        .property("commit.manifest.min-count-to-merge")
        .and_then(|count| count.parse().ok());
    let enough = enough.unwrap_or(MERGE_COUNT_DEFAULT).max(2);
    let is_candidate = |manifest: &&ManifestFile| {
        manifest.partition_spec_id == kind.spec.spec_id()
            && manifest.content == kind.content
            && manifest.added_snapshot_id != output.snapshot_id
            && manifest.manifest_length < SMALL_MANIFEST_BYTES
            && file_count(manifest).is_some_and(|count| count < SMALL_MANIFEST_FILES)
    };
    let group: Vec<_> = manifests.iter().filter(is_candidate).collect();
    if group.len() < enough || table.flag("commit.manifest-merge.enabled") == Some(false) {
        return Ok(());
    }
    kind.schema = table.metadata.current_schema().clone();
    // An old spec may have a column that has been dropped.
    let Ok(partition_type) = kind.spec.partition_type(&kind.schema) else {
        return Ok(());
    };
    let mut writer = output.manifest_writer(table, &kind)?;
    let mut files = 0;
    let mut bytes = 0;
    let chosen = group
        .into_iter()
        .take(MERGE_MANIFESTS_MAX)
        .take_while(|manifest| {
            files += file_count(manifest).unwrap_or_default();
            bytes += manifest.manifest_length;
            files <= MERGE_FILES_MAX && bytes <= MERGE_BYTES_MAX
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
        copy_entries(manifest, &parsed, &mut writer)?;
        merged.push(manifest.manifest_path.clone());
    }
    if merged.len() > 1 {
        manifests.retain(|manifest| !merged.contains(&manifest.manifest_path));
        manifests.insert(0, output.finish_manifest(table, writer)?);
    }
    Ok(())
}

/// An entry keeps what it has inherited from its manifest: the snapshot, the sequence numbers, and in format version 3 the ids
/// of its rows.
fn copy_entries(manifest: &ManifestFile, parsed: &Manifest, writer: &mut ManifestWriter) -> Result<()> {
    let mut next_row_id = manifest.first_row_id;
    for entry in parsed.entries().iter().filter(|entry| entry.is_alive()) {
        let file = &entry.data_file;
        let file = match next_row_id.filter(|_| file.first_row_id().is_none()) {
            Some(first) => {
                next_row_id = Some(first + file.record_count());
                edited(file, |copy| _ = copy.first_row_id(Some(first.cast_signed())))?
            }
            None => file.clone(),
        };
        writer.add_existing_file(
            file,
            entry.snapshot_id.unwrap_or(manifest.added_snapshot_id),
            entry.sequence_number.unwrap_or(manifest.sequence_number),
            entry.file_sequence_number.or(Some(manifest.sequence_number)),
        )?;
    }
    Ok(())
}
