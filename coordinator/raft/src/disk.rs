//! Atomic replacement of files: write a temporary file, sync it, rename it, and sync the directory. Every step has a
//! hook, so that tests can crash between steps.

use crate::health::DiskSpace;
use holdfast_common::inject::{self, points};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The end of a file's name while it is being written.
pub(crate) const TEMPORARY: &str = ".tmp";

/// The steps of a [`UnfinishedFile`], for tests that fail in one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileStep {
    Create,
    Write,
    Sync,
    Rename,
    SyncDir,
}

/// Called before each step. An error simulates a crash or a full disk there.
pub(crate) trait DiskFaults: Send + Sync {
    fn before(&self, step: FileStep) -> io::Result<()>;

    /// Free bytes of a path's disk; `None` if unknown.
    fn free(&self, path: &Path) -> Option<u64> {
        disk_space(path).map(|space| space.free_bytes)
    }
}

/// The space of a path's disk; `None` if that is unknown.
pub(crate) fn disk_space(path: &Path) -> Option<DiskSpace> {
    let disk = rustix::fs::statvfs(path).ok()?;
    (disk.f_blocks > 0).then(|| DiskSpace {
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
    })
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NoFaults;

impl DiskFaults for NoFaults {
    fn before(&self, _step: FileStep) -> io::Result<()> {
        Ok(())
    }
}

/// The crash points of a snapshot's file.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CrashPoints;

impl DiskFaults for CrashPoints {
    fn before(&self, step: FileStep) -> io::Result<()> {
        match step {
            FileStep::Rename => inject::point(points::RAFT_SNAPSHOT_WRITTEN),
            FileStep::SyncDir => inject::point(points::RAFT_SNAPSHOT_RENAMED),
            FileStep::Create | FileStep::Write | FileStep::Sync => Ok(()),
        }
    }
}

/// A large file is synced after every so many bytes.
const SYNCED_BYTES: usize = 2 << 20;

/// Makes `path` hold `parts`, one after another: either all of it, durably, or what was there before.
pub(crate) fn replace_file(path: &Path, parts: &[&[u8]], faults: &dyn DiskFaults) -> io::Result<()> {
    let mut file = UnfinishedFile::create(temporary_of(path), faults)?;
    for part in parts {
        file.append(part, faults)?;
    }
    file.rename(path, faults)
}

/// A file that is being written. It is removed when it is dropped without a new name, because it may be all that fills the disk.
pub(crate) struct UnfinishedFile {
    path: PathBuf,
    file: Arc<File>,
    unsynced_bytes: usize,
    is_renamed: bool,
}

impl UnfinishedFile {
    pub(crate) fn create(path: PathBuf, faults: &dyn DiskFaults) -> io::Result<Self> {
        faults.before(FileStep::Create)?;
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)?;
        Ok(Self {
            path,
            file: Arc::new(file),
            unsynced_bytes: 0,
            is_renamed: false,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn file(&self) -> &Arc<File> {
        &self.file
    }

    pub(crate) fn append(&mut self, bytes: &[u8], faults: &dyn DiskFaults) -> io::Result<()> {
        if self.unsynced_bytes >= SYNCED_BYTES {
            // What a sync of the log has to wait for behind this file stays short.
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        faults.before(FileStep::Write)?;
        self.unsynced_bytes += bytes.len();
        self.file.write_all(bytes)
    }

    /// Makes the file durable under its final name.
    pub(crate) fn rename(mut self, path: &Path, faults: &dyn DiskFaults) -> io::Result<()> {
        faults.before(FileStep::Sync)?;
        self.file.sync_all()?;
        faults.before(FileStep::Rename)?;
        std::fs::rename(&self.path, path)?;
        self.is_renamed = true;
        faults.before(FileStep::SyncDir)?;
        sync_parent(path)
    }
}

impl Drop for UnfinishedFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The next start removes it otherwise.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Makes the entry of `path` in its directory durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        // The parent of a bare name is empty.
        Some(parent) => File::open(Path::new(".").join(parent))?.sync_all(),
        None => Ok(()),
    }
}

/// Makes everything below a directory durable, as it is.
///
/// A process that dies between a write and its sync leaves what it wrote in the kernel's memory, where the next one finds
/// it and takes it for durable: it would acknowledge entries that a loss of power then takes away.
pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_tree(&entry.path())?;
        } else if kind.is_file() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(dir)?.sync_all()
}

/// Creates a directory and makes its existence durable.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(path)?;
    sync_parent(path)
}

fn temporary_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY);
    PathBuf::from(name)
}
