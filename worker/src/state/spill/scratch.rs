//! Directories for state on a local disk, which nothing outlives.

use crate::state::retained::free_in_background;
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_runtime::locked_directory::LockedDirectory;
use std::io;
use std::path::{Path, PathBuf};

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

/// An empty one below `root`.
///
/// # Errors
/// If it cannot be created or locked.
pub fn create(root: &Path) -> io::Result<LockedDirectory> {
    LockedDirectory::create(root, PREFIX)
}

/// Removes those below `root` that have no owner, large ones in the background.
pub fn sweep(root: &Path) {
    sweep_prefix(root, PREFIX);
}

/// As [`sweep`], for any kind of [`LockedDirectory`].
pub fn sweep_prefix(root: &Path, prefix: &'static str) {
    for abandoned in LockedDirectory::abandoned(root, prefix) {
        let files = std::fs::read_dir(abandoned.path())
            .into_iter()
            .flatten()
            .flatten();
        let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        free_in_background(Box::new(abandoned), usize::try_from(bytes).unwrap_or(usize::MAX));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_sweep_takes_what_a_crash_has_left_and_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let owned = create(root.path()).unwrap();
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
