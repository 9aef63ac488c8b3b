//! The `filesystem` source table, and which files it has. Knows no positions.

use super::binary::BinaryReader;
use super::in_order::Bystander;
use super::origin::Origins;
use super::partition::Partitioning;
use super::pieces::{PIECE_BYTES, file_of};
use super::reader::FileReader;
use super::stream::{Stamp, io_error, is_gone, stamp_of};
use super::table::TableOptions;
use crate::snapshot_rows::SnapshotRisk;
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
    pub(super) origins: Origins,
    partitioning: Partitioning,
    /// How often the directory is looked through; `None` reads what is there and ends.
    pub(super) monitor: Option<Duration>,
    /// Size at which a file is cut.
    pub(super) piece_bytes: u64,
    pattern: Option<Regex>,
    pub(super) snapshot_risk: SnapshotRisk,
}

/// A file that is there.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) path: PathBuf,
    pub(super) stamp: Stamp,
    /// The table has it. Others are looked at for what became of a file that was renamed.
    pub(super) is_wanted: bool,
}

/// Files by name: the path below the directory, or the table's one file by its own name.
pub(super) type Files = BTreeMap<String, Found>;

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
                root: super::path::resolve(&options, path)?,
                origins: Origins::new(table, &options, &partitioning, &mut format)?,
                partitioning,
                monitor,
                piece_bytes: PIECE_BYTES,
                pattern,
                snapshot_risk: SnapshotRisk::of(table),
            }),
            format,
        })
    }

    /// Cuts files into smaller pieces.
    #[cfg(test)]
    pub(super) fn cut_at(mut self, piece_bytes: u64) -> Self {
        if let Some(table) = Arc::get_mut(&mut self.table) {
            table.piece_bytes = piece_bytes;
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
                return Ok(Box::new(Bystander));
            }
            context.parallelism = 1;
        }
        let table = self.table.clone();
        Ok(match self.format.clone() {
            FileCodec::Text(format) => Box::new(FileReader::new(table, format, context, restored)?),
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
    pub(super) fn files_if_there(&self, is_one_file: bool) -> Result<Files, ConnectorError> {
        match self.files() {
            Err(_) if is_one_file && is_gone(&self.root) => Ok(Files::new()),
            files => files,
        }
    }

    /// All files that are there.
    pub(super) fn files(&self) -> Result<Files, ConnectorError> {
        let mut all = Walk::default();
        let metadata = std::fs::metadata(&self.root).map_err(|e| io_error("read", &self.root, &e))?;
        if metadata.is_dir() {
            self.walk(&self.root, "", 0, &mut all)?;
        } else if metadata.is_file() {
            let found = Found {
                path: self.root.clone(),
                stamp: stamp_of(&metadata),
                is_wanted: true,
            };
            all.files.insert(self.own_name(), found);
        } else {
            // Opening a pipe waits until somebody writes.
            let reason = std::io::Error::other("it is no file and no directory");
            return Err(io_error("read", &self.root, &reason));
        }
        Ok(all.files)
    }

    /// What lies beside the table's one file: it may have been renamed. Whoever may read it need not be able to list its
    /// directory, so there may be nothing.
    pub(super) fn neighbours(&self) -> Files {
        let entries = self
            .root
            .parent()
            .and_then(|parent| std::fs::read_dir(parent).ok());
        let others = entries.into_iter().flatten().flatten().take(SOURCE_FILES_MAX);
        let files = others.filter_map(|entry| {
            let found = Found {
                path: entry.path(),
                stamp: stamp_of(&entry.metadata().ok().filter(std::fs::Metadata::is_file)?),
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

    fn walk(&self, directory: &Path, prefix: &str, depth: u32, all: &mut Walk) -> Result<(), ConnectorError> {
        if depth > DEPTH_MAX {
            return Err(ConnectorError::Io(format!(
                "'{}' lies more than {DEPTH_MAX} directories deep: is there a loop of links?",
                directory.display()
            )));
        }
        let failed = |e: std::io::Error| io_error("list", directory, &e);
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
                        let found = Found {
                            path,
                            stamp: stamp_of(&m),
                            is_wanted,
                        };
                        all.files.insert(name, found);
                    }
                }
                // A file that vanished between the listing and now was never there.
                Ok(_) => {}
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                Err(e) => return Err(io_error("read", &path, &e)),
            }
            if all.wanted > SOURCE_FILES_MAX {
                return Err(ConnectorError::Io(format!(
                    "'{}' holds more than {SOURCE_FILES_MAX} files, the most that a source table can have",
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
struct Walk {
    files: Files,
    wanted: usize,
}

/// A file's name as text. Bytes that are no UTF-8 are written out: two files must not become one.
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
