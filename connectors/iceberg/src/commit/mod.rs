//! Adds prepared files to a table, one snapshot for each checkpoint, and readies the table before an attempt.
//!
//! A commit is optimistic: it builds on the version that it has loaded, and begins again if another writer was quicker. That
//! writer may be another worker with the same committables, so every try first reads what is committed ([`progress`]).

mod added;
mod committable;
mod progress;
mod snapshot;

pub(super) use committable::{COMMITTABLE_VERSION, DataFileGroup, PreparedIcebergFiles};

use super::catalog::{self, IcebergCatalog, LoadedTable, branch};
use super::error::{IcebergError, Result};
use super::options::IcebergOptions;
use super::warehouse::unique_bits;
use super::write::{check_upserts, needs_global_deletes};
use added::AddedFiles;
use holdfast_common::backoff::{Backoff, jittered};
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::Committable;
use iceberg::TableUpdate;
use iceberg::spec::{SnapshotReference, SnapshotRetention, UnboundPartitionSpec};
use progress::{CommitProgress, outdated_keys, progress_key};
use snapshot::SnapshotDraft;
use std::collections::BTreeMap;
use std::time::Duration;

/// After so many conflicts the leader is told, and asks again.
const TRIES_MAX: u32 = 12;
const CONFLICT_BACKOFF: Backoff = Backoff::from_millis(10, 1000);

/// Commits what `change` makes of the table's current version, unless that is nothing.
pub(super) fn update_table(
    catalog: &dyn IcebergCatalog,
    mut change: impl FnMut(&LoadedTable) -> Result<Vec<TableUpdate>>,
) -> Result<()> {
    for tries in 0..TRIES_MAX {
        let table = catalog.load_existing()?;
        let updates = change(&table)?;
        if updates.is_empty() || catalog.commit(&table, &updates)? {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(jittered(
            CONFLICT_BACKOFF.delay_ms(tries),
            0.5,
            unique_bits(),
        )));
    }
    Err(IcebergError::unavailable(format!(
        "other writers have changed the table during {TRIES_MAX} tries to commit"
    )))
}

pub(super) fn commit(options: &IcebergOptions, committables: &[Committable]) -> Result<()> {
    // Those of aborted checkpoints come along. Each needs a snapshot of its own, since an equality delete applies only to the
    // rows of earlier snapshots.
    let mut by_checkpoint: BTreeMap<(u64, String), Vec<PreparedIcebergFiles>> = BTreeMap::new();
    for committable in committables {
        let prepared = PreparedIcebergFiles::read(&committable.data)?;
        let key = progress_key(prepared.job, &prepared.sink);
        by_checkpoint
            .entry((prepared.checkpoint, key))
            .or_default()
            .push(prepared);
    }
    for ((checkpoint, key), prepared) in &by_checkpoint {
        let catalog = catalog::open(options)?;
        while !commit_checkpoint(&*catalog, options, *checkpoint, key, prepared)? {
            add_global_spec(&*catalog)?;
        }
    }
    Ok(())
}

/// Returns `false` if the table first needs [`add_global_spec`], because its partitioning has evolved under the job.
fn commit_checkpoint(
    catalog: &dyn IcebergCatalog,
    options: &IcebergOptions,
    checkpoint: u64,
    key: &str,
    prepared: &[PreparedIcebergFiles],
) -> Result<bool> {
    let mut refused: Option<SnapshotDraft> = None;
    let mut lacks_spec = false;
    update_table(catalog, |table| {
        if let Some(draft) = refused.take() {
            draft.discard_unless_committed(table);
        }
        if prepared
            .iter()
            .any(|files| files.table_uuid != table.metadata.uuid().to_string())
        {
            return Err(IcebergError::refused(format!(
                "the table was dropped and created again after checkpoint {checkpoint} wrote to it: submit the job again"
            )));
        }
        let mut progress = CommitProgress::of(&table.metadata, key)?;
        let missing: Vec<_> = prepared
            .iter()
            .filter(|files| !progress.has(files.subtask, checkpoint))
            .collect();
        let Some(first) = missing.first() else {
            return Ok(Vec::new());
        };
        let groups = missing.iter().flat_map(|files| &files.groups);
        let Some(added) = AddedFiles::read(table, groups)? else {
            lacks_spec = true;
            return Ok(Vec::new());
        };
        let head = branch_head(options, table)?;
        missing
            .iter()
            .for_each(|files| progress.add(files.subtask, checkpoint));
        let draft = refused.insert(SnapshotDraft::new(table));
        let record = (key.to_owned(), progress.text(draft.timestamp_ms));
        let summary = [
            record.clone(),
            ("holdfast.job-id".to_owned(), first.job.to_string()),
            ("holdfast.checkpoint-id".to_owned(), checkpoint.to_string()),
        ];
        let snapshot = draft.write(
            table,
            head.as_ref().map(|head| head.snapshot_id),
            added,
            summary.into(),
        )?;
        let retention = head.map_or(SnapshotRetention::branch(None, None, None), |head| head.retention);
        let reference = SnapshotReference::new(snapshot.snapshot_id(), retention);
        let mut updates = vec![
            TableUpdate::AddSnapshot { snapshot },
            TableUpdate::SetSnapshotRef {
                ref_name: branch(options).to_owned(),
                reference,
            },
            TableUpdate::SetProperties {
                updates: [record].into(),
            },
        ];
        let removals = outdated_keys(&table.metadata, key);
        if !removals.is_empty() {
            updates.push(TableUpdate::RemoveProperties { removals });
        }
        Ok(updates)
    })?;
    Ok(!lacks_spec)
}

/// The branch that the sink writes, if it exists.
fn branch_head(options: &IcebergOptions, table: &LoadedTable) -> Result<Option<SnapshotReference>> {
    let name = branch(options);
    match table.document.reference(name)? {
        Some(tag) if !tag.is_branch() => Err(IcebergError::refused(format!(
            "'{name}' is a tag, which cannot be written: set 'branch' to another name"
        ))),
        head => Ok(head),
    }
}

/// Adds [`LoadedTable::global_spec`]. This is a commit of its own, because a REST catalog chooses the id.
fn add_global_spec(catalog: &dyn IcebergCatalog) -> Result<LoadedTable> {
    update_table(catalog, |table| {
        if table.global_spec().is_some() {
            return Ok(Vec::new());
        }
        let ids = table.metadata.partition_specs_iter().map(|spec| spec.spec_id());
        let spec = UnboundPartitionSpec::builder()
            .build()
            .with_spec_id(ids.max().unwrap_or(0) + 1);
        Ok(vec![TableUpdate::AddSpec { spec }])
    })?;
    let table = catalog.load_existing()?;
    let missing =
        || IcebergError::unavailable("the catalog has not kept the partition spec for deletes".to_owned());
    table.global_spec().ok_or_else(missing)?;
    Ok(table)
}

/// Loads the table for a writer, after creating it and the partition spec of its deletes if they are missing.
pub(super) fn ready_table(options: &IcebergOptions) -> Result<LoadedTable> {
    let catalog = catalog::open(options)?;
    if catalog.load()?.is_none() {
        super::ddl::create(&*catalog, options, &BTreeMap::new())?;
    }
    let table = catalog.load_existing()?;
    // A table that the job cannot write stays as it is.
    branch_head(options, &table)?;
    check_upserts(options, &table)?;
    match table.global_spec().is_none() && needs_global_deletes(options, &table) {
        true => add_global_spec(&*catalog),
        false => Ok(table),
    }
}

/// Checks that the job can write the table from the restored checkpoint on.
pub(super) fn recover(options: &IcebergOptions, job: JobId, restored: Option<CheckpointId>) -> Result<()> {
    let Some(table) = catalog::open(options)?.load()? else {
        return Ok(());
    };
    let newest = progress::newest_checkpoint(&table.metadata, job)?;
    if let Some(newest) = newest.filter(|newest| Some(CheckpointId(*newest)) > restored) {
        return Err(IcebergError::refused(format!(
            "the table has the rows of checkpoint {newest}, which cannot be restored, and they cannot be retracted: restoring \
             an earlier checkpoint would write them twice"
        )));
    }
    Ok(())
}
