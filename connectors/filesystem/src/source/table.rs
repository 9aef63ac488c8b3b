//! The `filesystem` source table and the listing of its files.

use super::background::{BackgroundReader, DetachableReader};
use super::binary_reader::BinaryReader;
use super::changelog_order::EmptyReader;
use super::columns::ColumnSources;
use super::file::{FileStat, SourcePath, stat_of};
use super::objects::ObjectFiles;
use super::position::{FilePosition, LISTED};
use super::pruning::{FolderSelection, PartitionPruner, splits_of_new_partitions};
use super::refusal::{
    NO_WILDCARDS, RefusedReader, has_wildcard, require_objects, too_many_files, unexpanded_wildcard,
};
use super::repeated_snapshots::SeenSnapshots;
use super::segments::{SEGMENT_BYTES, file_of, owner};
use super::text_reader::TextFileReader;
use crate::options::TableOptions;
use crate::partition::PartitionColumns;
use crate::path::{TablePath, TableStore};
use crate::{access_denied, io_error};
use holdfast_base::snapshot_rows::SnapshotRisk;
use holdfast_common::limits::SOURCE_FILES_MAX;
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, ConnectorErrorKind, Replay, Rerun, RerunNeed, SnapshotChanges,
    SnapshotEntry, Source, SourceContext, SourceProperties, SourceReader, SplitState, TableFinding,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::SnapshotSupport;
use holdfast_dataflow::scan_filter::{ColumnCondition, ScanFilter};
use holdfast_formats::FileCodec;
use holdfast_runtime::security::cluster_files::ClusterFiles;
use holdfast_storage::StoreSettings;
use regex::Regex;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Directories within directories that are followed; more is a loop of links.
const DEPTH_MAX: u32 = 16;

pub(crate) struct FileSource {
    table: FileTable,
    /// `None` for local files.
    location: Option<TableStore>,
    format: FileCodec,
}

/// What a reader needs of the table.
#[derive(Clone)]
pub(super) struct FileTable {
    pub(super) root: SourcePath,
    pub(super) origins: ColumnSources,
    partitioning: PartitionColumns,
    /// How often the directory is looked through; `None` reads what is there and ends.
    pub(super) monitor: Option<Duration>,
    /// Size at which a file is cut.
    pub(super) segment_bytes: u64,
    pattern: Option<Regex>,
    /// `None` if all partitions are read.
    pruner: Option<Arc<PartitionPruner>>,
    /// The restored splits in pruned partitions that this reader carries from checkpoint to checkpoint.
    pruned: Vec<SplitState>,
    /// Conditions on the columns that are decoded from files.
    pub(super) scan_filter: Option<Arc<ScanFilter>>,
    pub(super) snapshot_risk: SnapshotRisk,
    /// The table's name in the script.
    pub(super) sql_name: String,
}

#[derive(Clone)]
pub(super) struct ListedFile {
    pub(super) path: SourcePath,
    pub(super) stat: FileStat,
    /// The table has it. Others are looked at for what became of a file that was renamed.
    pub(super) is_wanted: bool,
}

/// Files by name: the path below the directory, or the table's one file by its own name.
pub(super) type FileListing = BTreeMap<String, ListedFile>;

impl FileSource {
    pub(crate) fn new(table: &TableSpec, stores: &StoreSettings) -> Result<Self, ConnectorError> {
        let (
            options,
            TableOptions {
                monitor,
                pattern,
                mut format,
                partitioning,
                ..
            },
        ) = TableOptions::new(table)?;
        let path = options.required("path", "a file or directory")?;
        let (root, location) = match TablePath::parse(&options, path)? {
            TablePath::Local(root) => (root, None),
            TablePath::Remote(location) => (
                // As the table spells it, since patterns and `file.path` have it.
                PathBuf::from(path.trim().trim_end_matches('/')),
                Some(crate::path::open(&options, &location, &stores.retrying_reads())?),
            ),
        };
        let origins = ColumnSources::new(table, &options, &partitioning, &mut format)?;
        let pruner = table.partition_filter.clone().map(|filter| PartitionPruner {
            filter,
            origins: origins.clone(),
            root: root.to_string_lossy().into_owned(),
        });
        Ok(Self {
            table: FileTable {
                root: SourcePath::local(root),
                origins,
                partitioning,
                monitor,
                segment_bytes: if table.needs_order {
                    u64::MAX
                } else {
                    SEGMENT_BYTES
                },
                pattern,
                pruner: pruner.map(Arc::new),
                pruned: Vec::new(),
                scan_filter: table.scan_filter.clone().map(Arc::new),
                snapshot_risk: SnapshotRisk::of(table),
                sql_name: table.name.clone(),
            },
            location,
            format,
        })
    }

    /// Each reader of a store has its own listing, and its own blocks that are read ahead.
    fn table_for_reader(&self) -> Result<FileTable, ConnectorError> {
        let mut table = self.table.clone();
        if let Some(location) = &self.location {
            table.root = SourcePath::remote(
                table.root.to_path_buf(),
                location.clone()?,
                table.monitor.is_some(),
            );
        }
        Ok(table)
    }

    fn start_reader(
        &self,
        mut table: FileTable,
        context: SourceContext,
        mut restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let is_first_start = restored.is_empty();
        let seen = SeenSnapshots::restore(&mut restored)?;
        table.pruned = table.take_pruned(&mut restored);
        table
            .pruned
            .retain(|split| owner(file_of(&split.split_id), 0, context.parallelism) == context.subtask);
        if !is_first_start && restored.is_empty() && table.monitor.is_none() {
            restored.push(listed());
        }
        let table = Arc::new(table);
        let start = |context: SourceContext| -> Result<Box<dyn DetachableReader>, ConnectorError> {
            let table = table.clone();
            Ok(match self.format.clone() {
                FileCodec::Text(format) => {
                    Box::new(TextFileReader::new(table, format, context, restored, seen)?)
                }
                FileCodec::Binary(format) => Box::new(BinaryReader::new(table, format, context, restored)?),
            })
        };
        let Some(objects) = table.root.objects() else {
            let reader: Box<dyn SourceReader> = start(context)?;
            return Ok(reader);
        };
        let warnings = (context.subtask == 0).then(|| Arc::clone(&context.warnings));
        let reader = BackgroundReader::start(table.clone(), context, start)?;
        let is_glob = objects.is_prefix_empty() && has_wildcard(&table.root);
        if table.monitor.is_some() {
            if let Some(warnings) = warnings.filter(|_| is_glob) {
                warnings.report("monitored paths with wildcards that name no file", 1, || {
                    format!("{}: {NO_WILDCARDS}", table.root.display())
                });
            }
            return Ok(Box::new(reader));
        }
        if is_first_start {
            require_objects(&table.root, objects)?;
        }
        Ok(Box::new(reader))
    }

    /// Cuts files into smaller segments.
    #[cfg(test)]
    pub(crate) fn cut_at(mut self, segment_bytes: u64) -> Self {
        self.table.segment_bytes = segment_bytes;
        self
    }

    /// Reads from another store than its path names.
    #[cfg(test)]
    pub(crate) fn reading_from(mut self, location: holdfast_storage::ObjectLocation) -> Self {
        self.location = Some(Ok(location));
        self
    }
}

impl Source for FileSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: self.table.monitor.is_none(),
            changelog: self.format.changelog(),
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(false),
        }
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        matches!(&self.format, FileCodec::Binary(format) if format.has_statistics())
            && self.table.origins.is_content(condition.column)
            && !condition.field.data_type().is_nested()
    }

    fn can_read_twice(&self) -> bool {
        // Only a format that is stored by column has statistics.
        self.table.monitor.is_none()
            && matches!(&self.format, FileCodec::Binary(format) if format.has_statistics())
    }

    fn size_bytes(&self) -> Option<u64> {
        let files = self.table_for_reader().ok()?.files().ok()?;
        Some(files.values().map(|file| file.stat.size).sum())
    }

    fn check(&self) -> CheckResult {
        let table = self.table_for_reader()?;
        let files = table.files()?;
        if let Some(objects) = table.root.objects().filter(|_| table.monitor.is_none()) {
            require_objects(&table.root, objects)?;
        }
        let empty = || {
            TableFinding::warning(format!(
                "'{}' has no file that the table reads",
                table.root.display()
            ))
        };
        Ok(Vec::from_iter(
            (!files.values().any(|file| file.is_wanted)).then(empty),
        ))
    }

    fn check_replay(&self, replay: &Replay) -> Result<(), ConnectorError> {
        let mut replay = replay.clone();
        for splits in replay.from.iter_mut().chain(&mut replay.to) {
            self.table.take_pruned(splits);
        }
        super::replay::check(&self.table_for_reader()?, &self.format, &replay)
    }

    fn missing_input(&self, rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        // A file that was removed before any job has read it leaves no evidence.
        let (read, RerunNeed::ReadRows) = (&rerun.read, rerun.need) else {
            return Ok(None);
        };
        // A directory keeps no trace of the files that were archived.
        if read.is_empty() {
            return Ok(Some(
                "it is no longer known which files that job has read".to_owned(),
            ));
        }
        let mut read = read.to_vec();
        self.table.take_pruned(&mut read);
        super::replay::missing_file(&self.table_for_reader()?, &self.format, &read)
    }

    fn adapt_splits(
        &self,
        _context: &SourceContext,
        mut restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        // A monitored table finds them by itself.
        if edits.has_new_partitions && self.table.monitor.is_none() {
            let files = self.table_for_reader()?.files()?;
            restored.extend(splits_of_new_partitions(&restored, files.keys()));
        }
        Ok(restored)
    }

    fn reader(
        &self,
        mut context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        context
            .rejections
            .set_record_remedy("if the record is wrong, correct it in its file");
        if self.format.changelog() != Changelog::Append {
            if context.subtask > 0 {
                return Ok(Box::new(EmptyReader));
            }
            context.parallelism = 1;
        }
        let table = self.table_for_reader()?;
        match self.start_reader(table, context, restored) {
            Err(error) if error.kind == ConnectorErrorKind::Definition => Ok(Box::new(RefusedReader(error))),
            reader => reader,
        }
    }
}

impl FileTable {
    /// Whether the table is one file, or was when it was read.
    pub(super) fn is_one_file(&self, restored: &[SplitState]) -> Result<bool, ConnectorError> {
        let own_name = self.own_name();
        let was_one = restored.iter().any(|state| file_of(&state.split_id) == own_name);
        let Some(objects) = self.root.objects() else {
            return Ok(self.root.is_file() || (was_one && self.root.is_gone()));
        };
        if objects.is_root_a_file()? {
            return Ok(true);
        }
        Ok(was_one && self.objects_below(objects)?.is_empty())
    }

    /// Whether a bounded table is read to its end, so that even its directory may be gone.
    pub(super) fn is_read(&self, restored: &[SplitState]) -> bool {
        self.monitor.is_none() && !restored.is_empty() && restored.iter().all(|state| state.finished)
    }

    /// All files that are there; none if the table's one file is gone. Whether it may be is decided where it is missed.
    pub(super) fn files_if_there(&self, is_one_file: bool) -> Result<FileListing, ConnectorError> {
        let Some(objects) = self.root.objects() else {
            return match self.local_files() {
                Err(_) if is_one_file && self.root.is_gone() => Ok(FileListing::new()),
                files => files,
            };
        };
        let files = if is_one_file {
            let stat = objects.list_root()?;
            stat.into_iter().map(|stat| self.own_file(stat)).collect()
        } else {
            self.objects_below(objects)?
        };
        if objects.is_prefix_empty() && objects.is_root_a_file()? {
            // The restart takes it as the table's one file.
            return Err(ConnectorError::io(format!(
                "'{}' was an empty prefix, and is a file now",
                self.root.display()
            )));
        }
        if self.monitor.is_some() {
            objects.find_open_files()?;
        }
        Ok(files)
    }

    /// All files that are there.
    pub(super) fn files(&self) -> Result<FileListing, ConnectorError> {
        match self.root.is_remote() {
            true => self.files_if_there(self.is_one_file(&[])?),
            false => self.local_files(),
        }
    }

    fn local_files(&self) -> Result<FileListing, ConnectorError> {
        let mut all = DirectoryWalk::default();
        let metadata = std::fs::metadata(&*self.root).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound if has_wildcard(&self.root) => unexpanded_wildcard(&self.root),
            _ => io_error("read", &self.root, error),
        })?;
        let mut cluster_files = ClusterFiles::find();
        if metadata.is_dir() {
            self.walk(
                &self.root,
                "",
                0,
                self.pruner.as_deref(),
                &mut cluster_files,
                &mut all,
            )?;
        } else if metadata.is_file() {
            cluster_files.check(&self.root).map_err(access_denied)?;
            all.files.extend([self.own_file(stat_of(&metadata))]);
        } else {
            // Opening a pipe blocks until it has a writer.
            let reason = std::io::Error::other("not a regular file or a directory");
            return Err(io_error("read", &self.root, reason));
        }
        Ok(all.files)
    }

    fn own_file(&self, stat: FileStat) -> (String, ListedFile) {
        let found = ListedFile {
            path: self.root.clone(),
            stat,
            is_wanted: true,
        };
        (self.own_name(), found)
    }

    fn objects_below(&self, objects: &ObjectFiles) -> Result<FileListing, ConnectorError> {
        let mut all = DirectoryWalk::default();
        let partitioning = self.partitioning.clone();
        let enters = move |name: &str, depth: usize| !partitioning.is_hidden(name, depth);
        objects.list(Arc::new(enters), self.pruner.clone(), |name, stat| {
            let mut parts = name.split('/').enumerate();
            if parts.any(|(depth, part)| self.partitioning.is_hidden(part, depth)) {
                return Ok(false);
            }
            self.add(name.to_owned(), self.root.join(name), stat, &mut all)
        })?;
        Ok(all.files)
    }

    fn take_pruned(&self, splits: &mut Vec<SplitState>) -> Vec<SplitState> {
        self.pruner
            .as_ref()
            .map_or_else(Vec::new, |pruner| pruner.take_pruned(splits))
    }

    /// What a checkpoint holds beside the splits of a reader.
    fn other_states(&self, has_splits: bool) -> impl Iterator<Item = SplitState> {
        let listed = (!has_splits && self.monitor.is_none()).then(listed);
        self.pruned.iter().cloned().chain(listed)
    }

    /// What a checkpoint holds of a reader whose splits have these states.
    pub(super) fn snapshot_of(&self, mut states: Vec<SplitState>) -> Vec<SplitState> {
        states.extend(self.other_states(!states.is_empty()));
        states
    }

    /// How that has changed, if the reader's splits have changed so.
    pub(super) fn snapshot_changes_of(&self, mut changes: SnapshotChanges) -> SnapshotChanges {
        if changes.has_all {
            let others = self.other_states(!changes.entries.is_empty());
            // No reader has so many entries of its own.
            let numbered = others.zip(usize::MAX / 2..).map(|(state, number)| SnapshotEntry {
                number,
                split: None,
                states: vec![state],
            });
            changes.entries.extend(numbered);
        }
        changes
    }

    /// Whether a read has failed only because a monitored object was replaced or deleted. The caller then deals with it.
    pub(super) fn take_replacement(&self) -> bool {
        self.monitor.is_some() && self.root.objects().is_some_and(ObjectFiles::take_replacement)
    }

    /// The siblings of the table's single file, which may have been renamed. The worker may lack the permission to list its
    /// directory, so there may be nothing.
    pub(super) fn neighbours(&self) -> FileListing {
        let entries = self
            .root
            .parent()
            .filter(|_| !self.root.is_remote())
            .and_then(|parent| std::fs::read_dir(parent).ok());
        let others = entries.into_iter().flatten().flatten().take(SOURCE_FILES_MAX);
        let files = others.filter_map(|entry| {
            let found = ListedFile {
                path: SourcePath::local(entry.path()),
                stat: stat_of(&entry.metadata().ok().filter(std::fs::Metadata::is_file)?),
                is_wanted: false,
            };
            Some((name_of(&entry.file_name()), found))
        });
        files.filter(|(name, _)| *name != self.own_name()).collect()
    }

    /// What the table's file is called, if it is one.
    pub(super) fn own_name(&self) -> String {
        name_of(self.root.file_name().unwrap_or_default())
    }

    fn walk(
        &self,
        directory: &Path,
        prefix: &str,
        depth: u32,
        pruner: Option<&PartitionPruner>,
        cluster_files: &mut ClusterFiles,
        all: &mut DirectoryWalk,
    ) -> Result<(), ConnectorError> {
        if depth > DEPTH_MAX {
            return Err(ConnectorError::io(format!(
                "'{}' is more than {DEPTH_MAX} directories deep; check for a loop of symbolic links",
                directory.display()
            )));
        }
        let failed = |e: std::io::Error| io_error("list", directory, e);
        let entries = match std::fs::read_dir(directory) {
            // So may a directory below the table's.
            Err(e) if depth > 0 && e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let file_name = name_of(&entry.file_name());
            if self.partitioning.is_hidden(&file_name, depth as usize) {
                continue;
            }
            let path = entry.path();
            let name = format!("{prefix}{file_name}");
            match std::fs::metadata(&path) {
                Ok(m) if m.is_dir() => {
                    let folder = format!("{name}/");
                    let pruner =
                        match pruner.map_or(FolderSelection::Everything, |pruner| pruner.select(&folder)) {
                            FolderSelection::Nothing => continue,
                            FolderSelection::Partial => pruner,
                            FolderSelection::Everything => None,
                        };
                    self.walk(&path, &folder, depth + 1, pruner, cluster_files, all)?;
                }
                Ok(m) if m.is_file() => {
                    let checked = match entry.file_type().is_ok_and(|kind| kind.is_file()) {
                        true => cluster_files.check_file(&path, &m),
                        false => cluster_files.check(&path),
                    };
                    let path = SourcePath::local(path);
                    match checked {
                        Ok(()) => _ = self.add(name, path, stat_of(&m), all)?,
                        Err(error) if self.wanted(&path) => return Err(access_denied(error)),
                        Err(_) => {}
                    }
                }
                // A file that vanished between the listing and now was never there.
                Ok(_) => {}
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                Err(e) => return Err(io_error("read", &path, e)),
            }
        }
        Ok(())
    }

    /// Returns whether the listing keeps the file.
    fn add(
        &self,
        name: String,
        path: SourcePath,
        stat: FileStat,
        all: &mut DirectoryWalk,
    ) -> Result<bool, ConnectorError> {
        let is_wanted = self.wanted(&path);
        all.wanted += usize::from(is_wanted);
        if all.wanted > SOURCE_FILES_MAX {
            return Err(too_many_files(&self.root));
        }
        let may_be_renamed = self.monitor.is_some() && !self.root.is_immutable();
        let is_kept = is_wanted || (may_be_renamed && all.files.len() < 2 * SOURCE_FILES_MAX);
        if is_kept {
            all.files.insert(
                name,
                ListedFile {
                    path,
                    stat,
                    is_wanted,
                },
            );
        }
        Ok(is_kept)
    }

    /// Whether an object with this key below the root belongs to the table. A key that ends in a slash marks a directory.
    pub(super) fn would_read(&self, key: &str) -> bool {
        let mut parts = key
            .split('/')
            .filter(|part| !matches!(*part, "" | "." | ".."))
            .enumerate();
        let is_hidden = parts.any(|(depth, part)| self.partitioning.is_hidden(part, depth));
        !is_hidden && !key.ends_with('/') && self.wanted(Path::new(&format!("{}/{key}", self.root.display())))
    }

    /// Whether the table's pattern selects a file.
    pub(super) fn wanted(&self, path: &Path) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|p| p.is_match(&path.to_string_lossy()))
    }
}

/// The split [`LISTED`].
fn listed() -> SplitState {
    SplitState {
        split_id: LISTED.to_owned(),
        position: FilePosition::default().encode(),
        finished: true,
    }
}

/// What a look through a directory has found so far.
#[derive(Default)]
struct DirectoryWalk {
    files: FileListing,
    wanted: usize,
}

/// A file's name as text. Bytes that are not UTF-8 are written out: two files must not become one.
fn name_of(name: &OsStr) -> String {
    let mut text = String::new();
    for chunk in name.as_encoded_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            text.push_str(&format!("\u{fffd}{byte:02x}"));
        }
    }
    text
}
