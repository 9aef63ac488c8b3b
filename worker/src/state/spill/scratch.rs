//! Directories for state on a local disk, which nothing outlives. The owner of one holds a lock on it. The system releases
//! the lock when the process dies, so workers that share a disk can tell what a crash has left from what is in use.

use crate::state::retained::free_in_background;
use holdfast_common::config::{ConfigError, Configuration, options};
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Followed by a process id and a number.
const PREFIX: &str = "holdfast-rocksdb-";

/// Where a worker makes them. The default does not depend on the worker's name, which each start may generate anew.
///
/// # Errors
/// If a setting is wrong.
pub fn root(settings: &Configuration) -> Result<PathBuf, ConfigError> {
    let named = settings.get_optional(&options::ROCKSDB_DIR)?;
    let named = named.or(settings.get_optional(&options::TM_TMP_DIR)?);
    Ok(named.map_or_else(std::env::temp_dir, PathBuf::from))
}

/// A directory that is removed when this is dropped.
#[derive(Debug)]
pub struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    /// An empty one below `root`, which only this user reads.
    ///
    /// # Errors
    /// If it cannot be made or locked.
    pub fn create(root: &Path) -> io::Result<Self> {
        static MADE: AtomicU64 = AtomicU64::new(0);
        std::fs::create_dir_all(root)?;
        loop {
            let number = MADE.fetch_add(1, Ordering::Relaxed);
            let path = root.join(format!("{PREFIX}{}-{number}", std::process::id()));
            match DirBuilder::new().mode(0o700).create(&path) {
                // Processes in containers have the same ids.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                made => made?,
            }
            // Another worker may sweep it up before it is locked.
            if let Some(scratch) = Self::take(path)? {
                return Ok(scratch);
            }
        }
    }

    /// `None` if it has an owner, or is gone.
    fn take(path: PathBuf) -> io::Result<Option<Self>> {
        let lock = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let locked = lock.metadata()?.ino();
        match std::fs::symlink_metadata(&path) {
            Ok(found) if found.ino() == locked => Ok(Some(Self { path, _lock: lock })),
            _ => Ok(None),
        }
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove a state directory");
        }
    }
}

/// Removes those below `root` that have no owner, large ones in the background. Other users' cannot be opened, and stay.
pub fn sweep(root: &Path) {
    for entry in std::fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let numbers = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'));
        let is_ours =
            numbers.is_some_and(|(id, number)| id.parse::<u32>().is_ok() && number.parse::<u64>().is_ok());
        if is_ours && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            let Ok(Some(abandoned)) = ScratchDir::take(entry.path()) else {
                continue;
            };
            let files = std::fs::read_dir(abandoned.path())
                .into_iter()
                .flatten()
                .flatten();
            let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
            free_in_background(Box::new(abandoned), usize::try_from(bytes).unwrap_or(usize::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_sweep_takes_what_a_crash_has_left_and_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let owned = ScratchDir::create(root.path()).unwrap();
        let [left, foreign, linked] = [
            "holdfast-rocksdb-1-7",
            "holdfast-rocksdb-my-notes",
            "holdfast-rocksdb-1-8",
        ]
        .map(|name| root.path().join(name));
        for dir in [&left, &foreign] {
            std::fs::create_dir(dir).unwrap();
            std::fs::write(dir.join("000007.sst"), "state").unwrap();
        }
        std::os::unix::fs::symlink(&foreign, &linked).unwrap();
        sweep(root.path());
        assert!(!left.exists());
        assert!(owned.path().exists() && linked.join("000007.sst").exists());
        let path = owned.path().to_owned();
        drop(owned);
        assert!(!path.exists());
    }
}
