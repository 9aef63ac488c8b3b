//! Deletes the files of a dropped table. Its directory stays, since it may also have the files of a renamed table.

use super::LoadedTable;
use crate::error::Result;
use iceberg::spec::{Manifest, ManifestList};
use std::collections::BTreeSet;

/// The files that some files name. The table is gone already, so one that cannot be read is skipped.
fn named_in(
    table: &LoadedTable,
    files: &BTreeSet<String>,
    names: impl Fn(&[u8]) -> Result<Vec<String>>,
) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for file in files {
        match table
            .files
            .read_existing(file)
            .and_then(|content| names(&content))
        {
            Ok(found) => named.extend(found),
            Err(error) => tracing::warn!(%error, "some files of a dropped Iceberg table stay"),
        }
    }
    named
}

pub(super) fn delete_files(table: &LoadedTable) {
    let metadata = &table.metadata;
    let lists = metadata
        .snapshots()
        .map(|snapshot| snapshot.manifest_list().to_owned())
        .collect();
    let manifests = named_in(table, &lists, |content| {
        let list = ManifestList::parse_with_version(content, metadata.format_version())?;
        Ok(list
            .entries()
            .iter()
            .map(|manifest| manifest.manifest_path.clone())
            .collect())
    });
    let mut files: Vec<String> = Vec::new();
    // Such a table shares its data files with another one.
    if table.flag("gc.enabled") != Some(false) {
        files.extend(named_in(table, &manifests, |content| {
            let manifest = Manifest::parse_avro(content)?;
            Ok(manifest
                .entries()
                .iter()
                .map(|entry| entry.file_path().to_owned())
                .collect())
        }));
    }
    files.extend(manifests);
    files.extend(lists);
    files.extend(
        metadata
            .statistics_iter()
            .map(|file| file.statistics_path.clone()),
    );
    files.extend(
        metadata
            .partition_statistics_iter()
            .map(|file| file.statistics_path.clone()),
    );
    files.extend(
        metadata
            .metadata_log()
            .iter()
            .map(|entry| entry.metadata_file.clone()),
    );
    files.extend(table.metadata_location.clone());
    table.files.discard_all(&files);
}
