//! Adds prepared files to a table, one snapshot for each checkpoint that has closed files.
//!
//! A commit is optimistic: it builds on the version that it has loaded, and begins again if another writer was quicker. That
//! writer may be another worker with the same committables, so every try first reads what is committed ([`progress`]).

mod added;
mod committable;
pub(super) mod deferred;
mod deletion_vector;
mod expiry;
mod key_basis;
mod manifests;
mod merge;
mod progress;
mod retention;
mod snapshot;

pub(super) use added::LostFiles;
pub(super) use committable::{
    COMMITTABLE_VERSION, DESCRIPTIONS_WEIGHT_MAX, DataFileGroup, PreparedIcebergFiles, ROW_LOG_VERSION,
    TableBinding, description_weight,
};
pub(super) use expiry::{lost_references, report_history};
pub(super) use key_basis::KeyBasis;
pub(super) use manifests::live_manifests;
pub(super) use progress::{has_commits, progress_key};

use super::catalog::{self, IcebergCatalog, LoadedTable, branch};
use super::error::{IcebergError, IcebergErrorKind, Result};
use super::options::IcebergOptions;
use super::warehouse::unique_bits;
use added::AddedFiles;
use holdfast_common::backoff::{Backoff, jittered};
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::Committable;
use iceberg::TableUpdate;
use iceberg::spec::{
    FormatVersion, PartitionSpecRef, Snapshot, SnapshotReference, SnapshotRetention, UnboundPartitionSpec,
};
use manifests::SnapshotFiles;
use progress::{CommitProgress, outdated_keys};
use snapshot::{SnapshotHeader, write_snapshot};
use std::collections::BTreeMap;
use std::time::Duration;

/// After so many conflicts the leader is told, and asks again.
const TRIES_MAX: u32 = 12;
const CONFLICT_BACKOFF: Backoff = Backoff::from_millis(10, 1000);

/// Calls `attempt` with the table's current version until it is done. Returns the version of the last call.
fn until_done(
    catalog: &dyn IcebergCatalog,
    mut attempt: impl FnMut(&LoadedTable) -> Result<bool>,
) -> Result<LoadedTable> {
    for tries in 0..TRIES_MAX {
        let table = catalog.load_existing()?;
        if attempt(&table)? {
            return Ok(table);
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

/// Commits what `change` makes of the table's current version, unless that is nothing.
pub(super) fn update_table(
    catalog: &dyn IcebergCatalog,
    mut change: impl FnMut(&LoadedTable) -> Result<Vec<TableUpdate>>,
) -> Result<()> {
    let done = until_done(catalog, |table| {
        let updates = change(table)?;
        Ok(updates.is_empty() || catalog.commit(table, &updates)?)
    });
    done.map(drop)
}

pub(super) fn commit(
    options: &IcebergOptions,
    completed: CheckpointId,
    committables: &[Committable],
) -> Result<()> {
    let all = committables
        .iter()
        .map(|committable| PreparedIcebergFiles::read(&committable.data));
    let (mut logged, closed): (Vec<_>, Vec<_>) = all
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .partition(|prepared| prepared.deferred.is_some());
    let closed_logs: Vec<String> = closed
        .iter()
        .filter_map(|files| files.closed_log.clone())
        .collect();
    // First, because a replay of later rows would make these files look committed.
    commit_files(options, completed, closed)?;
    if logged.is_empty() && closed_logs.is_empty() {
        return Ok(());
    }
    let table = catalog::open(options)?.load_existing()?;
    if let Err(error) = table.files.delete_directories(&closed_logs) {
        tracing::warn!(%error, "a committed row log stays in an Iceberg table's directory until the job restarts");
    }
    let uuid = table.metadata.uuid().to_string();
    if logged
        .iter()
        .any(|rows| rows.table_uuid != uuid && !options.skips_lost(rows.checkpoint))
    {
        return Err(IcebergError::replaced(completed.0));
    }
    logged.retain(|prepared| {
        let is_open = |rows: &deferred::DeferredRows| !closed_logs.contains(&rows.directory);
        prepared.table_uuid == uuid && prepared.deferred.as_ref().is_some_and(is_open)
    });
    deferred::mark_complete(&table, &logged)
}

/// Whether the table has what a subtask has written up to the checkpoint of this committable.
pub(super) fn is_committed(table: &LoadedTable, prepared: &PreparedIcebergFiles) -> Result<bool> {
    let progress = CommitProgress::of(&table.metadata, &progress_key(prepared.job, &prepared.sink))?;
    Ok(progress.has(prepared.subtask, prepared.checkpoint))
}

pub(super) fn commit_files(
    options: &IcebergOptions,
    completed: CheckpointId,
    all: Vec<PreparedIcebergFiles>,
) -> Result<()> {
    // Those of aborted checkpoints come along. Each needs a snapshot of its own, since an equality delete applies only to the
    // rows of earlier snapshots.
    let mut by_checkpoint: BTreeMap<(u64, String), Vec<PreparedIcebergFiles>> = BTreeMap::new();
    for prepared in all {
        if !prepared.groups.is_empty() {
            let key = progress_key(prepared.job, &prepared.sink);
            by_checkpoint
                .entry((prepared.checkpoint, key))
                .or_default()
                .push(prepared);
        }
    }
    if by_checkpoint.is_empty() {
        return Ok(());
    }
    let times_ms = by_checkpoint.values().flatten().map(|files| files.prepared_ms);
    let options = &IcebergOptions {
        commit_time_ms: times_ms.max().flatten(),
        ..options.clone()
    };
    let catalog = catalog::open(options)?;
    let mut base = None;
    for ((checkpoint, key), prepared) in &by_checkpoint {
        let commit = CheckpointCommit {
            catalog: &*catalog,
            options,
            checkpoint: *checkpoint,
            key,
            prepared,
            lost: LostFiles::of(options, *checkpoint, completed.0),
        };
        base = Some(commit.run()?);
    }
    // The rows are committed, and the next commit tries again.
    if let Some(Err(error)) = base.map(|base| expiry::expire_snapshots(&*catalog, options, &base)) {
        tracing::warn!(table = options.spec.name, %error, "the snapshots of an Iceberg table were not expired");
    }
    Ok(())
}

/// The commit of what one sink has written for one checkpoint.
struct CheckpointCommit<'a> {
    catalog: &'a dyn IcebergCatalog,
    options: &'a IcebergOptions,
    checkpoint: u64,
    /// Of the sink's [`CommitProgress`].
    key: &'a str,
    prepared: &'a [PreparedIcebergFiles],
    lost: LostFiles,
}

/// What the manifests of the added files depend on.
#[derive(PartialEq)]
struct DraftBasis {
    format_version: FormatVersion,
    specs: BTreeMap<i32, PartitionSpecRef>,
    subtasks: Vec<u32>,
    /// That of the writers, if it holds.
    keys: Option<KeyBasis>,
}

/// A snapshot that the catalog has not taken yet. The next try keeps the manifests of its added files, or else a backfill would
/// lose against a frequent writer every time.
struct SnapshotDraft {
    basis: DraftBasis,
    files: SnapshotFiles,
    added: AddedFiles,
    /// How many of the files belong to `added`.
    added_count: usize,
}

impl CheckpointCommit<'_> {
    /// Returns the version that it has built on, or that had the files already.
    fn run(&self) -> Result<LoadedTable> {
        let mut draft = None;
        let mut has_missed_file = false;
        let table = until_done(self.catalog, |table| match self.try_once(table, &mut draft) {
            // Another worker may have committed the files just now, and deleted the staged ones.
            Err(error) if error.kind == IcebergErrorKind::Lost && !has_missed_file => {
                has_missed_file = true;
                Ok(false)
            }
            other => other,
        })?;
        let groups = self.prepared.iter().flat_map(|files| &files.groups);
        let staged: Vec<String> = groups.filter_map(|group| group.staged.clone()).collect();
        table.files.discard_all(&staged);
        Ok(table)
    }

    /// Returns whether the table has the files now. `refused` is what the previous try has left.
    fn try_once(&self, table: &LoadedTable, refused: &mut Option<SnapshotDraft>) -> Result<bool> {
        let uuid = table.metadata.uuid().to_string();
        if self.prepared.iter().any(|files| files.table_uuid != uuid) {
            let LostFiles::Fail(completed) = self.lost else {
                tracing::warn!(
                    checkpoint = self.checkpoint,
                    "the output for a former Iceberg table is left out, as the job's options ask"
                );
                return Ok(true);
            };
            return Err(IcebergError::replaced(completed));
        }
        let mut progress = CommitProgress::of(&table.metadata, self.key)?;
        let missing: Vec<_> = self
            .prepared
            .iter()
            .filter(|files| !progress.has(files.subtask, self.checkpoint))
            .collect();
        let Some(first) = missing.first() else {
            // The refused snapshot may be the one that has them, even if it has expired since. So its files stay.
            return Ok(true);
        };
        table.require_mounted()?;
        let Some(mut draft) = self.draft(table, &missing, refused.take())? else {
            add_global_spec(self.catalog)?;
            return Ok(false);
        };
        missing
            .iter()
            .for_each(|files| progress.add(files.subtask, self.checkpoint));
        let updates = self.updates(table, &mut draft, first.job, &progress);
        let updates = updates.inspect_err(|_| draft.files.discard(table, 0))?;
        let outcome = self.catalog.commit(table, &updates);
        match &outcome {
            Ok(true) => table.files.discard_all(&draft.added.replaced),
            Ok(false) => *refused = Some(draft),
            // Without an answer, the catalog may have the snapshot.
            Err(error) if error.may_be_applied() => {}
            Err(_) => draft.files.discard(table, 0),
        }
        outcome
    }

    /// `None` if the table first needs [`add_global_spec`]. The table does not have the `refused` snapshot.
    fn draft(
        &self,
        table: &LoadedTable,
        missing: &[&PreparedIcebergFiles],
        refused: Option<SnapshotDraft>,
    ) -> Result<Option<SnapshotDraft>> {
        let specs = table.metadata.partition_specs_iter();
        let assumed = missing.iter().find_map(|files| files.key_basis.as_ref());
        let holds = assumed.is_some_and(|keys| keys.holds(self.options, table, self.key))
            && missing.iter().all(|files| files.key_basis.as_ref() == assumed);
        let basis = DraftBasis {
            format_version: table.metadata.format_version(),
            specs: specs.map(|spec| (spec.spec_id(), spec.clone())).collect(),
            subtasks: missing.iter().map(|files| files.subtask).collect(),
            keys: assumed.filter(|_| holds).cloned(),
        };
        if let Some(mut draft) = refused {
            if draft.basis == basis {
                draft.files.discard(table, draft.added_count);
                return Ok(Some(draft));
            }
            draft.files.discard(table, 0);
        }
        let mut files = SnapshotFiles::new();
        let groups = missing.iter().flat_map(|prepared| &prepared.groups);
        let deleted_key = assumed.filter(|_| !holds).map(|keys| keys.key.as_slice());
        let added = AddedFiles::write(table, &mut files, groups, deleted_key, self.lost);
        if !matches!(added, Ok(Some(_))) {
            files.discard(table, 0);
        }
        Ok(added?.map(|added| SnapshotDraft {
            basis,
            added_count: files.written.len(),
            files,
            added,
        }))
    }

    fn updates(
        &self,
        table: &LoadedTable,
        draft: &mut SnapshotDraft,
        job: JobId,
        progress: &CommitProgress,
    ) -> Result<Vec<TableUpdate>> {
        let timestamp_ms = table.next_timestamp_ms(self.options);
        let record = (self.key.to_owned(), progress.text(timestamp_ms));
        let summary = [
            record.clone(),
            ("holdfast.job-id".to_owned(), job.to_string()),
            ("holdfast.checkpoint-id".to_owned(), self.checkpoint.to_string()),
        ];
        let keys = draft.basis.keys.as_ref().map(KeyBasis::summary_entry);
        let header = SnapshotHeader {
            parent: parent_snapshot(self.options, table)?,
            timestamp_ms,
            summary: summary.into_iter().chain(keys).collect(),
        };
        let snapshot = write_snapshot(table, &mut draft.files, &draft.added, header)?;
        let head = branch_head(self.options, table)?;
        let retention = head.map_or(SnapshotRetention::branch(None, None, None), |head| head.retention);
        let reference = SnapshotReference::new(snapshot.snapshot_id(), retention);
        let mut updates = vec![
            TableUpdate::AddSnapshot { snapshot },
            TableUpdate::SetSnapshotRef {
                ref_name: branch(self.options).to_owned(),
                reference,
            },
            TableUpdate::SetProperties {
                updates: [record].into(),
            },
        ];
        let removals = outdated_keys(&table.metadata, self.key);
        if !removals.is_empty() {
            updates.push(TableUpdate::RemoveProperties { removals });
        }
        Ok(updates)
    }
}

/// The branch that the sink writes, if it exists.
pub(super) fn branch_head(
    options: &IcebergOptions,
    table: &LoadedTable,
) -> Result<Option<SnapshotReference>> {
    let name = branch(options);
    match table.document.reference(name)? {
        Some(tag) if !tag.is_branch() => Err(IcebergError::refused(format!(
            "'{name}' is a tag, which cannot be written: set 'branch' to another name"
        ))),
        head => Ok(head),
    }
}

/// The snapshot that the sink's next one builds on. A new branch begins at the table's current snapshot.
pub(super) fn parent_snapshot<'a>(
    options: &IcebergOptions,
    table: &'a LoadedTable,
) -> Result<Option<&'a Snapshot>> {
    let Some(head) = branch_head(options, table)? else {
        return Ok(table.metadata.current_snapshot().map(|snapshot| &**snapshot));
    };
    let id = head.snapshot_id;
    match table.metadata.snapshot_by_id(id) {
        Some(snapshot) => Ok(Some(&**snapshot)),
        None => Err(IcebergError::refused(format!(
            "invalid metadata: the branch's snapshot {id} is missing"
        ))),
    }
}

/// Adds [`LoadedTable::global_spec`]. This is a commit of its own, because a REST catalog chooses the id.
pub(super) fn add_global_spec(catalog: &dyn IcebergCatalog) -> Result<()> {
    update_table(catalog, |table| {
        if table.global_spec().is_some() {
            return Ok(Vec::new());
        }
        let ids = table.metadata.partition_specs_iter().map(|spec| spec.spec_id());
        let spec = UnboundPartitionSpec::builder()
            .build()
            .with_spec_id(ids.max().unwrap_or(0) + 1);
        Ok(vec![TableUpdate::AddSpec { spec }])
    })
}

/// Checks that the job can write the table from the restored checkpoint on. The writers wait for a table that is missing.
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
