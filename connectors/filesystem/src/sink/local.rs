//! The `filesystem` sink on a local directory. A file is written under a hidden name, synced at the barrier, and renamed when
//! the checkpoint is complete. Any worker may commit the files of all subtasks, so all workers must share the directory.

use super::names::{self, WriterNames};
use super::output::SinkOptions;
use super::part::{FirstFailure, PartFile, PartWriter, checksum};
use super::rename_witness::RenameWitness;
use super::rolling;
use super::writeback::{UnfinishedSync, Writeback};
use crate::partition::split_folder;
use crate::{access_denied, io_error};
use arrow::record_batch::RecordBatch;
use holdfast_common::inject::{self, bugs, points};
use holdfast_common::markers::COMMITTED_ROWS_LOST;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::{
    CheckResult, CommitScope, Committable, ConnectorError, ConnectorErrorKind, EarlyWrites, PrepareJob,
    Readiness, RowKind, Sink, SinkContext, SinkPace, SinkProperties, SinkWriter,
};
use holdfast_runtime::security::cluster_files;
use holdfast_storage::mounts::mount_of;
use rustix::fs::{CWD, RenameFlags};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const VERSION: u32 = 1;

/// Listings of recovery before it gives up: a directory that is never clean has another writer.
const SWEEPS_MAX: usize = 100;
/// A restart waits for the listing of a directory with so many names at most. A table without partitions may have millions.
pub(super) const NAMES_WAITED_FOR: usize = 10_000;

/// Makes an open file, or the names in an open directory, durable. Handed in, so that tests can fail it.
pub(super) type SyncFile = fn(&File) -> std::io::Result<()>;

/// Makes a directory's names durable. Only what the sync itself reports is a failed sync.
pub(super) fn sync_directory(sync: SyncFile, directory: &Path) -> Result<(), ConnectorError> {
    let opened = File::open(directory).map_err(|e| io_error("open", directory, e))?;
    holdfast_storage::sync_names(&opened, sync).map_err(|e| sync_error(directory, e))
}

fn below(directory: &Path, folder: &str) -> PathBuf {
    folder
        .split_terminator('/')
        .fold(directory.to_owned(), |path, name| path.join(name))
}

#[derive(Clone)]
pub(super) struct LocalSink {
    pub(super) directory: PathBuf,
    pub(super) output: Arc<SinkOptions>,
    sync: SyncFile,
}

/// A durable file that waits under a hidden name.
#[derive(Debug, Serialize, Deserialize)]
struct PreparedFile {
    v: u32,
    dir: PathBuf,
    /// Its partition, which is part of `dir`, too.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    folder: String,
    /// Its hidden name, relative to `dir`. That of a partition's file is an absolute path in the table's own directory, so
    /// that a recovery need not visit the partitions.
    tmp: PathBuf,
    name: String,
    size: u64,
    crc32c: u32,
    rows: u64,
}

impl LocalSink {
    pub(super) fn new(directory: PathBuf, output: Arc<SinkOptions>) -> Self {
        Self {
            directory,
            output,
            sync: File::sync_all,
        }
    }

    /// With another way to make a directory durable.
    #[cfg(test)]
    pub(super) fn syncing_by(mut self, sync: SyncFile) -> Self {
        self.sync = sync;
        self
    }

    /// Wanted files in the directory, and if asked in its partitions, by their paths below it. There may be millions of others.
    /// The directories that are there are added to `listed`.
    fn list(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        enters_partitions: bool,
        listed: &mut BTreeSet<PathBuf>,
    ) -> Result<Vec<String>, ConnectorError> {
        use std::io::ErrorKind::{NotADirectory, NotFound};
        let (mut paths, mut folders) = (Vec::new(), vec![(String::new(), 0)]);
        while let Some((folder, depth)) = folders.pop() {
            let directory = below(&self.directory, &folder);
            let failed = |e: std::io::Error| io_error("list", &directory, e);
            let entries = match std::fs::read_dir(&directory) {
                Err(e) if e.kind() == NotFound || (depth > 0 && e.kind() == NotADirectory) => continue,
                other => other.map_err(failed)?,
            };
            listed.insert(directory.clone());
            for entry in entries {
                // Names that are not UTF-8 are not ours.
                let name = entry
                    .map_err(failed)?
                    .file_name()
                    .into_string()
                    .unwrap_or_default();
                if is_wanted(&name) {
                    paths.push(format!("{folder}{name}"));
                } else if enters_partitions && self.output.partitioning.is_partition(&name, depth) {
                    folders.push((format!("{folder}{name}/"), depth + 1));
                }
            }
        }
        Ok(paths)
    }

    fn remove_abandoned(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        let is_abandoned = |name: &str| {
            let parsed = names::parse(split_folder(name).1, scope.job, self.output.extension);
            parsed.is_some_and(|name| name.is_abandoned(scope.attempt, scope.checkpoint))
        };
        let mut listed = BTreeSet::new();
        let list = || {
            // Only a commit puts files into partitions.
            let paths = self.list(is_abandoned, !scope.is_newest, &mut listed)?;
            for path in &paths {
                names::check_removable(path, scope.checkpoint)?;
            }
            Ok(paths)
        };
        self.sweep(list, is_abandoned)?;
        // Also when nothing was left: an earlier recovery may have removed it and crashed before its sync.
        listed.iter().try_for_each(|dir| sync_directory(self.sync, dir))
    }

    /// See [`sweep`].
    pub(super) fn sweep(
        &self,
        mut list: impl FnMut() -> Result<Vec<String>, ConnectorError>,
        is_abandoned: impl Fn(&str) -> bool,
    ) -> Result<(), ConnectorError> {
        sweep(&self.directory.display().to_string(), || {
            let abandoned: Vec<String> = list()?.into_iter().filter(|name| is_abandoned(name)).collect();
            let is_clean = abandoned.is_empty();
            for name in abandoned
                .into_iter()
                .flat_map(|path| self.output.to_remove_with(path))
            {
                let path = self.directory.join(name);
                match std::fs::remove_file(&path) {
                    Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                        return Err(io_error("remove", &path, e));
                    }
                    _ => {}
                }
            }
            Ok(is_clean)
        })
    }
}

/// Removes abandoned files until a listing shows none, and then once more. `pass` lists and removes them, and returns whether
/// there were none.
///
/// A commit that still runs elsewhere, of a checkpoint that is being undone, may give a file its visible name while
/// the directory is listed, so that the listing shows neither name. It can do so once per file, and not after the
/// hidden name was removed: the second of two listings shows what the first one missed, and after a listing without
/// abandoned files nothing of them can come back.
pub(super) fn sweep(
    directory: &str,
    mut pass: impl FnMut() -> Result<bool, ConnectorError>,
) -> Result<(), ConnectorError> {
    let mut clean = 0;
    for _ in 0..SWEEPS_MAX {
        clean = if pass()? { clean + 1 } else { 0 };
        if clean == 2 {
            return Ok(());
        }
    }
    Err(ConnectorError::io(format!(
        "'{directory}' keeps receiving files of earlier attempts; check whether a stale worker still writes there"
    )))
}

/// For a recovery without committed output to undo. Its sweep finds only hidden files, which cost nothing but space, so the
/// restart goes on after `timeout`, and a later failure is ignored. The job and directory that `key` names have one such sweep
/// at a time, also if the job restarts in a loop.
pub(super) fn sweep_in_background(
    key: String,
    timeout: Duration,
    sweep: impl FnOnce() -> Result<(), ConnectorError> + Send + 'static,
) -> Result<(), ConnectorError> {
    static BUSY: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let busy = || BUSY.lock().unwrap_or_else(PoisonError::into_inner);
    if !busy().insert(key.clone()) {
        return Ok(());
    }
    let (sender, outcome) = std::sync::mpsc::channel();
    holdfast_runtime::io_pool::spawn(move || async move {
        let swept = holdfast_runtime::blocking(sweep).await;
        busy().remove(&key);
        let _ = sender.send(swept.unwrap_or(Ok(())));
    });
    outcome.recv_timeout(timeout).unwrap_or(Ok(()))
}

impl Sink for LocalSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: self.output.changelog,
            own_key: None,
            commits: true,
            has_commit_deadline: false,
            stages_output: true,
            retracts_output: true,
            rejects_rows: false,
            pace: SinkPace::Writes,
            shared_directory: Some(self.directory.clone()),
            location: Some(self.directory.display().to_string()),
        }
    }

    fn check(&self) -> CheckResult {
        super::check::directory(&self.directory)
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        cluster_files::check(&self.directory).map_err(access_denied)?;
        holdfast_storage::create_dirs_durably(&self.directory)
            .map_err(|e| io_error("create the directory", &self.directory, e))?;
        let names = WriterNames::new(
            context.job,
            &context.uid,
            context.attempt,
            context.subtask,
            self.output.extension,
        );
        let parts = PartWriter::new(self.directory.clone(), names.clone(), self.output.clone());
        Ok(Box::new(LocalWriter {
            directory: self.directory.clone(),
            mount: mount_of(&self.directory),
            names,
            output: self.output.clone(),
            subtask: context.subtask,
            parts,
            sync: self.sync,
            writeback: Writeback::new(self.sync, context.clock, context.wake),
        }))
    }

    fn commit(&self, _checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        self.commit_in(&CommitScope::default(), committables)
    }

    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> Result<(), ConnectorError> {
        let (mut touched, mut conflict) = (BTreeSet::new(), None);
        let mut witness = RenameWitness::new(&self.directory, scope);
        for (index, committable) in committables.iter().enumerate() {
            if index > 0 {
                inject::point(points::WORKER_COMMIT_BETWEEN)
                    .map_err(|e| io_error("commit to", &self.directory, e))?;
            }
            let prepared = decode(&committable.data)?;
            match publish(&prepared) {
                // A plain scope names no job.
                Ok(Publication::Renamed) if scope.job != JobId::default() => witness.record(&prepared.name),
                Ok(Publication::Renamed | Publication::Visible) => {}
                // A loader has taken the file, perhaps with its directory.
                Ok(Publication::Missing) if witness.has(&prepared.name) => continue,
                // It would not go away, and the others would be lost with it. Its directory may not even be there.
                Ok(Publication::Missing) => {
                    conflict.get_or_insert_with(|| lost(&prepared));
                    continue;
                }
                Err(error) if error.kind == ConnectorErrorKind::Conflict => {
                    conflict.get_or_insert(error);
                    continue;
                }
                Err(error) => return Err(error),
            }
            touched.insert(prepared.dir);
        }
        // Also when every file was there already: the run that renamed them may have died before this.
        touched
            .iter()
            .try_for_each(|dir| sync_directory(self.sync, dir))?;
        conflict.map_or(Ok(()), Err)
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        if scope.is_last && !scope.may_be_repeated {
            RenameWitness::new(&self.directory, scope).remove();
        }
        if !scope.recovers {
            return Ok(());
        }
        let is_large = || {
            std::fs::read_dir(&self.directory).is_ok_and(|mut names| names.nth(NAMES_WAITED_FOR).is_some())
        };
        if scope.is_newest && !scope.is_last && is_large() {
            let (sink, scope) = (self.clone(), scope.clone());
            let key = format!("{} {}", scope.job, self.directory.display());
            return sweep_in_background(key, Duration::ZERO, move || sink.remove_abandoned(&scope));
        }
        self.remove_abandoned(scope)
    }
}

fn decode(data: &[u8]) -> Result<PreparedFile, ConnectorError> {
    let wrong = |reason: String| ConnectorError::conflict(format!("invalid committable of a file: {reason}"));
    let prepared: PreparedFile = serde_json::from_slice(data).map_err(|e| wrong(e.to_string()))?;
    if prepared.v != VERSION {
        return Err(wrong(format!(
            "version {}, this build supports {VERSION}",
            prepared.v
        )));
    }
    Ok(prepared)
}

/// What a commit has found of a prepared file.
#[derive(Debug, PartialEq, Eq)]
enum Publication {
    /// This commit has given it its visible name.
    Renamed,
    /// It had that name already.
    Visible,
    /// It has neither its hidden nor its visible name.
    Missing,
}

/// Gives a prepared file its visible name, or finds that it has it already.
fn publish(prepared: &PreparedFile) -> Result<Publication, ConnectorError> {
    let tmp = prepared.dir.join(&prepared.tmp);
    let name = prepared.dir.join(&prepared.name);
    match std::fs::metadata(&tmp) {
        Ok(found) if found.len() != prepared.size => {
            return Err(ConnectorError::conflict(format!(
                "prepared file '{}' has {} bytes instead of {}",
                tmp.display(),
                found.len(),
                prepared.size
            )));
        }
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(io_error("read", &tmp, e)),
        // The partition is empty until now, so it may have been removed.
        Ok(_) => holdfast_storage::create_dirs_durably(&prepared.dir)
            .map_err(|e| io_error("create the directory", &prepared.dir, e))?,
        Err(_) => {}
    }
    match rename_noreplace(&tmp, &name) {
        Ok(()) => Ok(Publication::Renamed),
        Err(_) if name.exists() && inject::bug(bugs::COMMIT_NOT_IDEMPOTENT) => {
            write_again(&name).map(|()| Publication::Visible)
        }
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => {
            // The file was visible a moment ago, even if a loader has taken it since.
            check_published(prepared, &tmp, &name)?;
            std::fs::remove_file(&tmp).map_err(|e| io_error("remove", &tmp, e))?;
            Ok(Publication::Renamed)
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => check_published(prepared, &tmp, &name),
        Err(e) => Err(io_error("rename", &tmp, e)),
    }
}

fn lost(prepared: &PreparedFile) -> ConnectorError {
    ConnectorError::conflict(format!(
        "neither the prepared file '{}' nor the committed file '{}' exists: {} {COMMITTED_ROWS_LOST}. One \
         worker commits the files of all subtasks: if workers run on several machines, '{}' must be a \
         directory that all of them share",
        prepared.dir.join(&prepared.tmp).display(),
        prepared.dir.join(&prepared.name).display(),
        prepared.rows,
        prepared.dir.display()
    ))
}

fn check_published(prepared: &PreparedFile, tmp: &Path, name: &Path) -> Result<Publication, ConnectorError> {
    let found = match checksum(name) {
        Ok(found) => found,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Publication::Missing),
        Err(e) => return Err(io_error("read", name, e)),
    };
    if found == (prepared.size, prepared.crc32c) {
        return Ok(Publication::Visible);
    }
    Err(ConnectorError::conflict(format!(
        "'{}' exists and its content differs from '{}' ({} bytes, checksum {:08x}; expected {}, {:08x})",
        name.display(),
        tmp.display(),
        found.0,
        found.1,
        prepared.size,
        prepared.crc32c
    )))
}

/// Renames without ever replacing. File systems that cannot do it in one step get a hard link, then lose the old name.
pub(super) fn rename_noreplace(from: &Path, to: &Path) -> std::io::Result<()> {
    use rustix::io::Errno;
    holdfast_runtime::hung_calls::progress();
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(()),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            std::fs::hard_link(from, to)?;
            std::fs::remove_file(from)
        }
        Err(e) => Err(e.into()),
    }
}

pub(super) fn sync_error(path: &Path, error: std::io::Error) -> ConnectorError {
    io_error("sync", path, error).with_kind(ConnectorErrorKind::Sync)
}

/// A seeded bug: the rows of a committed file once more, under another name.
fn write_again(name: &Path) -> Result<(), ConnectorError> {
    let extension = name.extension().unwrap_or_default().to_string_lossy();
    let again = name.with_extension(format!("again.{extension}"));
    std::fs::copy(name, &again)
        .map(|_| ())
        .map_err(|e| io_error("copy", name, e))
}

struct LocalWriter {
    directory: PathBuf,
    /// The file system that had the directory at the writer's start.
    mount: String,
    names: WriterNames,
    output: Arc<SinkOptions>,
    subtask: u32,
    parts: PartWriter,
    sync: SyncFile,
    writeback: Writeback,
}

impl SinkWriter for LocalWriter {
    fn write_early(&mut self, terms: EarlyWrites) {
        if terms.next_checkpoint.is_some() {
            self.writeback.set_budget(terms.budget);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.parts.memory_bytes()
    }

    fn poll(&mut self, _now_ms: u64) -> Result<Readiness, ConnectorError> {
        self.writeback.poll(&mut self.parts)
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.parts.write(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.parts.write(rows, kinds)
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let row_bytes = self.parts.open_row_bytes();
        let parts = self.parts.take()?;
        let unfinished = self.writeback.begin(row_bytes, parts.len());
        let mut job = PrepareTask {
            directory: self.directory.clone(),
            mount: self.mount.clone(),
            names: self.names.clone(),
            output: self.output.clone(),
            subtask: self.subtask,
            checkpoint,
            parts,
            failure: self.parts.failure.clone(),
            sync: self.sync,
        };
        Ok(Box::new(move || job.run(&unfinished)))
    }
}

/// Makes closed files durable. If it fails, or is dropped without having run, their rows are lost to this attempt.
struct PrepareTask {
    directory: PathBuf,
    mount: String,
    names: WriterNames,
    output: Arc<SinkOptions>,
    subtask: u32,
    checkpoint: CheckpointId,
    parts: Vec<PartFile>,
    failure: FirstFailure,
    sync: SyncFile,
}

impl PrepareTask {
    fn run(&mut self, unfinished: &UnfinishedSync) -> Result<Vec<Committable>, ConnectorError> {
        let parts = std::mem::take(&mut self.parts);
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        if !parts.iter().all(PartFile::is_open) {
            unfinished.wait_for_earlier();
            self.failure.check()?;
        }
        let result = unfinished.measure(|| self.make_durable(parts));
        if let Err(error) = &result {
            self.failure.set(error);
        }
        result
    }

    fn make_durable(&self, parts: Vec<PartFile>) -> Result<Vec<Committable>, ConnectorError> {
        let mount = mount_of(&self.directory);
        if mount != self.mount {
            // A checkpoint with these files could not be committed.
            return Err(ConnectorError::io(format!(
                "the output directory '{}' was unmounted or mounted while the job wrote to it: it was on {}, and is on {mount}",
                self.directory.display(),
                self.mount
            )));
        }
        let mut committables = Vec::with_capacity(parts.len());
        let synced = !inject::bug(bugs::PREPARE_NOT_SYNCED);
        let mut touched = BTreeSet::new();
        for (index, part) in parts.into_iter().enumerate() {
            let path = part.temp.path();
            if synced {
                // The rows come back by replay into another file: this one is never synced again.
                part.with_file(File::sync_all)?.map_err(|e| sync_error(path, e))?;
            }
            part.verify()?;
            let is_staged = self.output.stages(&part);
            let (hidden, folder) = if is_staged {
                let piece = self.names.piece(part.number);
                let folder = split_folder(&piece).0.to_owned();
                (piece, folder)
            } else {
                (
                    self.names.pending(part.number, self.checkpoint),
                    part.folder.clone(),
                )
            };
            let dir = below(&self.directory, &folder);
            if !folder.is_empty() {
                std::fs::create_dir_all(&dir).map_err(|e| io_error("create the directory", &dir, e))?;
            }
            // Also folders that were there: the process that made them may have died before its sync.
            let within = dir
                .ancestors()
                .take_while(|above| above.starts_with(&self.directory));
            touched.extend(within.map(Path::to_owned));
            rename_noreplace(path, &self.directory.join(&hidden)).map_err(|e| io_error("rename", path, e))?;
            let data = match is_staged {
                true => rolling::piece_record(hidden, &part)?,
                false => self.record(&part, index, dir, hidden)?,
            };
            part.temp.keep();
            committables.push(Committable {
                checkpoint: self.checkpoint,
                subtask: self.subtask,
                deadline: None,
                data,
            });
        }
        if synced {
            touched
                .iter()
                .rev()
                .try_for_each(|dir| sync_directory(self.sync, dir))?;
        }
        Ok(committables)
    }

    /// The committable of a file that its commit renames into `dir`.
    fn record(
        &self,
        part: &PartFile,
        index: usize,
        dir: PathBuf,
        hidden: String,
    ) -> Result<Vec<u8>, ConnectorError> {
        let prepared = PreparedFile {
            v: VERSION,
            dir,
            folder: part.folder.clone(),
            tmp: match part.folder.is_empty() {
                true => hidden.into(),
                false => self.directory.join(hidden),
            },
            name: self.names.committed(self.checkpoint, index),
            size: part.size,
            crc32c: part.crc32c,
            rows: part.rows,
        };
        if inject::bug(bugs::VISIBLE_ON_PREPARE) {
            publish(&prepared)?;
        }
        serde_json::to_vec(&prepared).map_err(|e| {
            ConnectorError::definition(format!("the sink's path is not valid UTF-8: {e}")).caused_by(e)
        })
    }
}

impl Drop for PrepareTask {
    fn drop(&mut self) {
        if !self.parts.is_empty() {
            self.failure.set(&ConnectorError::io(format!(
                "rows prepared for checkpoint {} in '{}' were dropped before they were durable",
                self.checkpoint,
                self.directory.display()
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_sync_that_fails_is_a_failed_sync() {
        let here = tempfile::tempdir().unwrap();
        let has_no_sync = |_: &File| Err(rustix::io::Errno::INVAL.into());
        assert_eq!(sync_directory(has_no_sync, here.path()), Ok(()));
        let gone = sync_directory(File::sync_all, &here.path().join("gone"));
        assert!(
            matches!(gone, Err(ref e) if e.kind == ConnectorErrorKind::Io),
            "{gone:?}"
        );
        let cause = gone.as_ref().err().and_then(std::error::Error::source);
        assert!(cause.is_some_and(|cause| cause.is::<std::io::Error>()));
        let broken = |_: &File| Err(rustix::io::Errno::IO.into());
        let broken = sync_directory(broken, here.path());
        assert!(
            matches!(broken, Err(ref e) if e.kind == ConnectorErrorKind::Sync),
            "{broken:?}"
        );
    }

    #[test]
    fn a_directory_that_is_not_shared_is_named_as_a_reason_of_lost_rows() {
        let prepared = PreparedFile {
            v: VERSION,
            dir: "/nonexistent/out".into(),
            folder: String::new(),
            tmp: ".a.pending".into(),
            name: "a.csv".into(),
            size: 8,
            crc32c: 0,
            rows: 3,
        };
        assert_eq!(publish(&prepared), Ok(Publication::Missing));
        let error = lost(&prepared);
        let text = error.to_string();
        assert!(error.kind == ConnectorErrorKind::Conflict, "{text}");
        assert!(text.contains("3 committed rows are lost"), "{text}");
        assert!(
            text.contains("'/nonexistent/out' must be a directory that all of them share"),
            "{text}"
        );
    }
}
