//! The `filesystem` source table and the listing of its files. Knows no positions.

use super::binary_reader::BinaryReader;
use super::changelog_order::EmptyReader;
use super::columns::ColumnSources;
use super::segments::{SEGMENT_BYTES, file_of};
use super::stream::{FileStat, is_gone, stat_of};
use super::text_reader::TextFileReader;
use crate::io_error;
use crate::options::TableOptions;
use crate::partition::PartitionColumns;
use holdfast_base::snapshot_rows::SnapshotRisk;
use holdfast_common::limits::SOURCE_FILES_MAX;
use holdfast_dataflow::connector::{
    Changelog, ConnectorError, Source, SourceContext, SourceReader, SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_formats::FileCodec;
use regex::Regex;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Directories within directories that are followed; more is a loop of links.
const DEPTH_MAX: u32 = 16;

/// A checked source table.
pub(crate) struct FileSource {
    table: Arc<FileTable>,
    format: FileCodec,
}

/// What a reader needs of the table.
pub(super) struct FileTable {
    pub(super) root: PathBuf,
    pub(super) origins: ColumnSources,
    partitioning: PartitionColumns,
    /// How often the directory is looked through; `None` reads what is there and ends.
    pub(super) monitor: Option<Duration>,
    /// Size at which a file is cut.
    pub(super) segment_bytes: u64,
    pattern: Option<Regex>,
    pub(super) snapshot_risk: SnapshotRisk,
}

/// A file that is there.
#[derive(Debug, Clone)]
pub(super) struct ListedFile {
    pub(super) path: PathBuf,
    pub(super) stat: FileStat,
    /// The table has it. Others are looked at for what became of a file that was renamed.
    pub(super) is_wanted: bool,
}

/// Files by name: the path below the directory, or the table's one file by its own name.
pub(super) type FileListing = BTreeMap<String, ListedFile>;

impl FileSource {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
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
        Ok(Self {
            table: Arc::new(FileTable {
                root: crate::path::resolve(&options, path)?,
                origins: ColumnSources::new(table, &options, &partitioning, &mut format)?,
                partitioning,
                monitor,
                segment_bytes: if table.needs_order {
                    u64::MAX
                } else {
                    SEGMENT_BYTES
                },
                pattern,
                snapshot_risk: SnapshotRisk::of(table),
            }),
            format,
        })
    }

    /// Cuts files into smaller segments.
    #[cfg(test)]
    pub(crate) fn cut_at(mut self, segment_bytes: u64) -> Self {
        if let Some(table) = Arc::get_mut(&mut self.table) {
            table.segment_bytes = segment_bytes;
        }
        self
    }
}

impl Source for FileSource {
    fn bounded(&self) -> bool {
        self.table.monitor.is_none()
    }

    fn check_replay(&self, replay: &holdfast_dataflow::connector::Replay) -> Result<(), ConnectorError> {
        super::replay::check(&self.table, replay)
    }

    fn changelog(&self) -> Changelog {
        self.format.changelog()
    }

    fn reader(
        &self,
        mut context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        if self.changelog() != Changelog::Append {
            if context.subtask > 0 {
                return Ok(Box::new(EmptyReader));
            }
            context.parallelism = 1;
        }
        let table = self.table.clone();
        Ok(match self.format.clone() {
            FileCodec::Text(format) => Box::new(TextFileReader::new(table, format, context, restored)?),
            FileCodec::Binary(format) => Box::new(BinaryReader::new(table, format, context, restored)?),
        })
    }
}

impl FileTable {
    /// Whether the table is one file, or was when it was read.
    pub(super) fn is_one_file(&self, restored: &[SplitState]) -> bool {
        let own_name = self.own_name();
        let was_one = restored.iter().any(|state| file_of(&state.split_id) == own_name);
        self.root.is_file() || (was_one && is_gone(&self.root))
    }

    /// As [`Self::files`]; none if the table's one file is gone. Whether it may be is decided where it is missed.
    pub(super) fn files_if_there(&self, is_one_file: bool) -> Result<FileListing, ConnectorError> {
        match self.files() {
            Err(_) if is_one_file && is_gone(&self.root) => Ok(FileListing::new()),
            files => files,
        }
    }

    /// All files that are there.
    pub(super) fn files(&self) -> Result<FileListing, ConnectorError> {
        let mut all = DirectoryWalk::default();
        let metadata = std::fs::metadata(&self.root).map_err(|e| io_error("read", &self.root, e))?;
        if metadata.is_dir() {
            self.walk(&self.root, "", 0, &mut all)?;
        } else if metadata.is_file() {
            let found = ListedFile {
                path: self.root.clone(),
                stat: stat_of(&metadata),
                is_wanted: true,
            };
            all.files.insert(self.own_name(), found);
        } else {
            // Opening a pipe blocks until it has a writer.
            let reason = std::io::Error::other("not a regular file or a directory");
            return Err(io_error("read", &self.root, reason));
        }
        Ok(all.files)
    }

    /// The siblings of the table's single file, which may have been renamed. The worker may lack the permission to list its
    /// directory, so there may be nothing.
    pub(super) fn neighbours(&self) -> FileListing {
        let entries = self
            .root
            .parent()
            .and_then(|parent| std::fs::read_dir(parent).ok());
        let others = entries.into_iter().flatten().flatten().take(SOURCE_FILES_MAX);
        let files = others.filter_map(|entry| {
            let found = ListedFile {
                path: entry.path(),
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
            // The name of a partition column may begin like a hidden one.
            let is_partition = self
                .partitioning
                .prefix(depth as usize)
                .is_some_and(|p| file_name.starts_with(p));
            if file_name.starts_with(['.', '_']) && !is_partition {
                continue;
            }
            let path = entry.path();
            let name = format!("{prefix}{file_name}");
            match std::fs::metadata(&path) {
                Ok(m) if m.is_dir() => self.walk(&path, &format!("{name}/"), depth + 1, all)?,
                Ok(m) if m.is_file() => {
                    let is_wanted = self.wanted(&path);
                    all.wanted += usize::from(is_wanted);
                    if is_wanted || (self.monitor.is_some() && all.files.len() < 2 * SOURCE_FILES_MAX) {
                        let found = ListedFile {
                            path,
                            stat: stat_of(&m),
                            is_wanted,
                        };
                        all.files.insert(name, found);
                    }
                }
                // A file that vanished between the listing and now was never there.
                Ok(_) => {}
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                Err(e) => return Err(io_error("read", &path, e)),
            }
            if all.wanted > SOURCE_FILES_MAX {
                return Err(ConnectorError::io(format!(
                    "'{}' contains more than {SOURCE_FILES_MAX} files, the limit of a source table",
                    self.root.display()
                )));
            }
        }
        Ok(())
    }

    fn wanted(&self, path: &Path) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|p| p.is_match(&path.to_string_lossy()))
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
