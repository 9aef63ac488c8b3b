//! Expires snapshots after a commit if the user has asked for it, and deletes the files that only they had. Reports a history
//! that slows commits.
//!
//! The cost must not grow with the retained history, so only some retained snapshots are read. A snapshot gets a manifest or a
//! file from its parent unless it adds it. So if any retained snapshot has something that an expired one had, one of these has
//! it too: one whose parent is gone, one that is older than an expired one, or the head of a branch that has added it again.

use super::manifests::listed_manifests;
use super::retention::{EXPIRY_PREFIX, HistoryEntry, SnapshotExpiry};
use super::update_table;
use crate::catalog::{IcebergCatalog, LoadedTable, branch, now_ms};
use crate::error::Result;
use crate::options::{COMMIT_INTERVAL, IcebergOptions};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::{LONG_HISTORY, UNCOMPACTED_FILES, Warnings};
use iceberg::TableUpdate;
use iceberg::spec::{Manifest, ManifestFile, SnapshotRef, SnapshotReference};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Stands for the snapshot that was just committed. No snapshot has this id.
const COMMITTED_ID: i64 = -1;
/// Bounds the time that expiry adds to one commit. The following commits expire the rest.
const EXPIRED_AT_ONCE: usize = 200;
/// From so many snapshots on, rewriting them is most of a commit's work.
const LONG_HISTORY_SNAPSHOTS: usize = 500;
/// The same of a table whose user has chosen how long they are kept.
const LONG_RETAINED_SNAPSHOTS: usize = 10_000;
/// A table needs compaction from so many files on, if they are smaller than this on average: a sixteenth of the default target.
const MANY_FILES: u64 = 10_000;
const SMALL_FILE_BYTES: u64 = 32 << 20;

/// A table property for each branch or tag that expiry has removed, with the snapshot's id and the last version that has it.
const REMOVED_REFERENCE_PREFIX: &str = "holdfast.removed-reference.";

/// A snapshot that a commit has tried to remove.
struct ExpiredSnapshot {
    snapshot: SnapshotRef,
    statistics_files: Vec<String>,
}

fn history(table: &LoadedTable) -> Vec<HistoryEntry> {
    let entries = table.metadata.snapshots().map(|snapshot| HistoryEntry {
        id: snapshot.snapshot_id(),
        parent: snapshot.parent_snapshot_id(),
        timestamp_ms: snapshot.timestamp_ms(),
    });
    entries.collect()
}

fn references(table: &LoadedTable) -> Result<Vec<SnapshotReference>> {
    Ok(table.document.references()?.into_values().collect())
}

/// `base` is the version that the commit was built on.
pub(super) fn expire_snapshots(
    catalog: &dyn IcebergCatalog,
    options: &IcebergOptions,
    base: &LoadedTable,
) -> Result<()> {
    // The writer reports settings that are not understood.
    let expiry_of = |table: &LoadedTable| SnapshotExpiry::of(options, table).ok().flatten();
    let now_ms = now_ms(options);
    let Some(expiry) = expiry_of(base) else {
        return Ok(());
    };
    // Most commits learn that nothing is due without loading the table again.
    let mut entries = history(base);
    let mut heads = base.document.references()?;
    if let Some(head) = heads.get_mut(branch(options)) {
        entries.push(HistoryEntry {
            id: COMMITTED_ID,
            parent: Some(std::mem::replace(&mut head.snapshot_id, COMMITTED_ID)),
            timestamp_ms: now_ms,
        });
    }
    let heads: Vec<SnapshotReference> = heads.into_values().collect();
    if !expiry.is_due(&entries, &heads, now_ms) {
        return Ok(());
    }
    let mut expired: BTreeMap<i64, ExpiredSnapshot> = BTreeMap::new();
    let mut loaded_from = None;
    update_table(catalog, |table| {
        let metadata = &table.metadata;
        loaded_from.clone_from(&table.metadata_location);
        let Some(expiry) = expiry_of(table).filter(|_| metadata.uuid() == base.metadata.uuid()) else {
            return Ok(Vec::new());
        };
        let mut snapshot_ids = expiry.expired(&history(table), &references(table)?, now_ms);
        snapshot_ids.truncate(EXPIRED_AT_ONCE);
        for snapshot in snapshot_ids.iter().filter_map(|id| metadata.snapshot_by_id(*id)) {
            let id = snapshot.snapshot_id();
            let of_table = metadata
                .statistics_for_snapshot(id)
                .map(|file| file.statistics_path.clone());
            let of_partitions = metadata
                .partition_statistics_for_snapshot(id)
                .map(|file| file.statistics_path.clone());
            let statistics_files = of_table.into_iter().chain(of_partitions).collect();
            let snapshot = snapshot.clone();
            expired.insert(
                id,
                ExpiredSnapshot {
                    snapshot,
                    statistics_files,
                },
            );
        }
        Ok(match snapshot_ids.is_empty() {
            true => Vec::new(),
            false => vec![TableUpdate::RemoveSnapshots { snapshot_ids }],
        })
    })?;
    // Only the table as it is now tells what is gone.
    let table = catalog.load_existing()?;
    expired.retain(|id, _| table.metadata.snapshot_by_id(*id).is_none());
    if expired.is_empty() || table.metadata.uuid() != base.metadata.uuid() {
        return Ok(());
    }
    let removed = removed_references(&table, loaded_from.as_deref(), &expired)?;
    if removed.is_empty() {
        table.files.discard_all(&unreachable_files(&table, &expired)?);
        return Ok(());
    }
    // The files stay, so that the version which has the reference can still be read.
    tracing::error!(
        table = options.spec.name,
        ?removed,
        "snapshot expiry has removed a new branch or tag"
    );
    update_table(catalog, |_| {
        let updates = removed.clone();
        Ok(vec![TableUpdate::SetProperties { updates }])
    })
}

/// The properties for the branches and tags that were created on expiring snapshots after expiry had loaded the version
/// `loaded_from`. A REST catalog removes them with their snapshots, and only the versions in between show them.
fn removed_references(
    table: &LoadedTable,
    loaded_from: Option<&str>,
    expired: &BTreeMap<i64, ExpiredSnapshot>,
) -> Result<HashMap<String, String>> {
    let log = table.metadata.metadata_log().iter();
    let versions = log.map(|entry| entry.metadata_file.as_str());
    let mut removed = HashMap::new();
    for version in versions
        .skip_while(|version| Some(*version) != loaded_from)
        .skip(1)
    {
        for (name, reference) in table.references_in(version)? {
            let id = reference.snapshot_id;
            if expired.contains_key(&id) && table.document.reference(&name)?.is_none() {
                removed.insert(
                    format!("{REMOVED_REFERENCE_PREFIX}{name}"),
                    format!("snapshot {id} in {version}"),
                );
            }
        }
    }
    Ok(removed)
}

/// The manifests of the retained snapshots that the module's description names, by their locations.
fn retained_manifests(
    table: &LoadedTable,
    expired: &BTreeMap<i64, ExpiredSnapshot>,
) -> Result<BTreeMap<String, ManifestFile>> {
    let metadata = &table.metadata;
    let heads = references(table)?;
    let newest_ms = expired.values().map(|gone| gone.snapshot.timestamp_ms()).max();
    let newest_sequence = expired.values().map(|gone| gone.snapshot.sequence_number()).max();
    let mut manifests = BTreeMap::new();
    for snapshot in metadata.snapshots() {
        let has_parent = snapshot
            .parent_snapshot_id()
            .is_some_and(|id| metadata.snapshot_by_id(id).is_some());
        let is_older =
            Some(snapshot.timestamp_ms()) <= newest_ms || Some(snapshot.sequence_number()) < newest_sequence;
        if !has_parent
            || is_older
            || heads
                .iter()
                .any(|head| head.snapshot_id == snapshot.snapshot_id())
        {
            let listed = listed_manifests(table, snapshot)?.into_iter();
            manifests.extend(listed.map(|manifest| (manifest.manifest_path.clone(), manifest)));
        }
    }
    Ok(manifests)
}

/// What is left in doubt stays, for the removal of orphan files.
fn unreachable_files(table: &LoadedTable, expired: &BTreeMap<i64, ExpiredSnapshot>) -> Result<Vec<String>> {
    let metadata = &table.metadata;
    let retained = retained_manifests(table, expired)?;
    let mut files = BTreeSet::new();
    let mut with_deletions = Vec::new();
    for (id, gone) in expired {
        // Another expiry may have deleted it.
        for manifest in listed_manifests(table, &gone.snapshot).unwrap_or_default() {
            if manifest.added_snapshot_id == *id && manifest.has_deleted_files() {
                with_deletions.push(manifest.manifest_path.clone());
            }
            if !retained.contains_key(&manifest.manifest_path)
                && metadata.snapshot_by_id(manifest.added_snapshot_id).is_none()
            {
                files.insert(manifest.manifest_path);
            }
        }
        files.insert(gone.snapshot.manifest_list().to_owned());
        files.extend(gone.statistics_files.iter().cloned());
    }
    match deleted_files(table, &with_deletions, &retained) {
        Ok(deleted) => files.extend(deleted),
        Err(error) => tracing::warn!(%error, "the data files of expired Iceberg snapshots stay"),
    }
    // Snapshots may share these.
    for snapshot in metadata.snapshots() {
        files.remove(snapshot.manifest_list());
    }
    for file in metadata.statistics_iter() {
        files.remove(&file.statistics_path);
    }
    for file in metadata.partition_statistics_iter() {
        files.remove(&file.statistics_path);
    }
    Ok(files.into_iter().collect())
}

/// The data and delete files that these manifests record as deleted, such as by a compaction, and that no retained one has.
fn deleted_files(
    table: &LoadedTable,
    with_deletions: &[String],
    retained: &BTreeMap<String, ManifestFile>,
) -> Result<BTreeSet<String>> {
    let read = |location: &str| -> Result<Manifest> {
        Ok(Manifest::parse_avro(&table.files.read_existing(location)?)?)
    };
    let mut deleted = BTreeSet::new();
    for location in with_deletions {
        let manifest = read(location)?;
        let entries = manifest.entries().iter().filter(|entry| !entry.is_alive());
        deleted.extend(entries.map(|entry| entry.file_path().to_owned()));
    }
    for location in retained.keys() {
        if deleted.is_empty() {
            break;
        }
        let manifest = read(location)?;
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            deleted.remove(entry.file_path());
        }
    }
    Ok(deleted)
}

/// The files of a snapshot by its summary, if they are too many and too small, and otherwise 0.
fn uncompacted_files(summary: &HashMap<String, String>) -> u64 {
    let total = |key: &str| {
        summary
            .get(key)
            .and_then(|text| text.parse::<u64>().ok())
            .unwrap_or(0)
    };
    let files = total("total-data-files").saturating_add(total("total-delete-files"));
    let are_too_many = files >= MANY_FILES && total("total-files-size") / files < SMALL_FILE_BYTES;
    if are_too_many { files } else { 0 }
}

/// The branches and tags that expiry has removed. They concern only the sinks that expire snapshots.
pub(crate) fn lost_references(options: &IcebergOptions, table: &LoadedTable) -> Vec<Loss> {
    if !matches!(SnapshotExpiry::of(options, table), Ok(Some(_))) {
        return Vec::new();
    }
    let mut removed = Vec::from_iter(table.metadata.properties());
    removed.sort_unstable();
    let loss = |(key, place): (&String, &String)| {
        let name = key.strip_prefix(REMOVED_REFERENCE_PREFIX)?;
        let kind = "Iceberg branches or tags that were created on a snapshot while it expired, and are lost";
        let message = format!(
            "snapshot expiry has removed the branch or tag '{name}', which was created at that moment. The files of {place} \
             were kept: recover them if you need them, and remove the table property '{key}'"
        );
        Some(Loss::new(kind, &format!("{name} {place}"), message))
    };
    removed.into_iter().filter_map(loss).collect()
}

/// Sets the warnings about a table's history, or takes them back.
pub(crate) fn report_history(options: &IcebergOptions, table: &LoadedTable, warnings: &Warnings) {
    let name = &options.spec.name;
    let expiry = SnapshotExpiry::of(options, table);
    let what = "Iceberg tables whose snapshots do not expire, although an option asks for it";
    let refusal = expiry.as_ref().err().map(|error| format!("'{name}': {error}"));
    warnings.set(what, u64::from(refusal.is_some()), || refusal.unwrap_or_default());
    let long = match expiry {
        Ok(Some(_)) => LONG_RETAINED_SNAPSHOTS,
        _ => LONG_HISTORY_SNAPSHOTS,
    };
    let head = super::parent_snapshot(options, table).ok().flatten();
    let small = head.map_or(0, |head| uncompacted_files(&head.summary().additional_properties));
    warnings.set(UNCOMPACTED_FILES, small, || {
        format!(
            "compact the Iceberg table '{name}' and remove its orphan files from another engine, and raise '{COMMIT_INTERVAL}'"
        )
    });
    let snapshots = table.metadata.snapshots().len();
    let count = if snapshots >= long { snapshots as u64 } else { 0 };
    warnings.set(LONG_HISTORY, count, || {
        format!(
            "the history of the Iceberg table '{name}' keeps growing; expire its snapshots with '{EXPIRY_PREFIX}enabled' = \
             'true' and a short '{EXPIRY_PREFIX}max-snapshot-age-seconds', or from another engine, and raise \
             execution.checkpointing.interval or '{COMMIT_INTERVAL}'"
        )
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_small_files_need_compaction() {
        for (data, deletes, bytes, expected) in [
            (9_999, 0, 1, 0),
            (6_000, 4_000, 1 << 30, 10_000),
            (10_000, 0, 1_u64 << 40, 0),
        ] {
            let totals = [
                ("total-data-files", data),
                ("total-delete-files", deletes),
                ("total-files-size", bytes),
            ];
            let summary = HashMap::from(totals.map(|(key, total)| (key.to_owned(), total.to_string())));
            assert_eq!(uncompacted_files(&summary), expected);
        }
    }
}
