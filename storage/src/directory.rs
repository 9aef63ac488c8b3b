//! Creates and syncs directories, so that their entries survive a power failure.

use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

/// Makes the names in an open directory durable by `sync`. A file system that has no sync for directories says so, and nothing
/// more can be done there: folders that a virtual machine shares with its host are such.
///
/// # Errors
/// Those of a sync that there is and that fails.
pub fn sync_names(directory: &File, sync: impl FnOnce(&File) -> Result<()>) -> Result<()> {
    holdfast_runtime::hung_calls::progress();
    match sync(directory) {
        Err(error) if is_missing(&error) => Ok(()),
        synced => synced,
    }
}

/// Opens a directory and makes its names durable. See [`sync_names`].
///
/// # Errors
/// Those of the file system.
pub fn sync_directory(path: &Path) -> Result<()> {
    sync_names(&File::open(path)?, File::sync_all)
}

/// Whether a directory can be synced at all.
pub(crate) fn has_sync(path: &Path) -> bool {
    !File::open(path)
        .and_then(|directory| directory.sync_all())
        .is_err_and(|error| is_missing(&error))
}

fn is_missing(error: &Error) -> bool {
    use rustix::io::Errno;
    let known = [Errno::INVAL, Errno::BADF, Errno::OPNOTSUPP, Errno::NOSYS];
    Errno::from_io_error(error).is_some_and(|errno| known.contains(&errno))
}

/// Creates a directory and its missing parents, each made durable by an fsync of the directory that holds it.
///
/// # Errors
/// Those of the file system.
pub fn create_dirs_durably(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    // The parent of a bare name is empty.
    let path = &Path::new(".").join(path);
    let parent = path.parent();
    if let Some(parent) = parent {
        create_dirs_durably(parent)?;
    }
    match std::fs::create_dir(path) {
        Err(e) if e.kind() != ErrorKind::AlreadyExists || !path.is_dir() => return Err(e),
        _ => {}
    }
    parent.map_or(Ok(()), sync_directory)
}

/// Creates the missing directories above a file, without a sync. Returns the directories that may have gained an entry, for the
/// caller to sync. The attempt to create the file reports a failure.
pub(crate) fn create_parents(file: &Path) -> Vec<PathBuf> {
    let above = file.ancestors().skip(1);
    let missing: Vec<&Path> = above.take_while(|directory| !directory.exists()).collect();
    if let Some(deepest) = missing.first() {
        let _ = std::fs::create_dir_all(deepest);
    }
    let changed = missing.into_iter().filter_map(Path::parent);
    changed.map(Path::to_path_buf).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_new_directory_needs_a_sync_of_its_parent() {
        let root = tempfile::tempdir().unwrap();
        let chk = root.path().join("chk");
        assert_eq!(
            create_parents(&chk.join("1/a1/manifest")),
            [chk.join("1"), chk.clone(), root.path().to_path_buf()]
        );
        assert!(chk.join("1/a1").is_dir());
        assert_eq!(
            create_parents(&chk.join("2/a1/manifest")),
            [chk.join("2"), chk.clone()]
        );
        assert!(create_parents(&chk.join("2/a1/positions")).is_empty());
    }

    #[test]
    fn an_unsupported_directory_sync_is_not_an_error() {
        let here = File::open(tempfile::tempdir().unwrap().path()).unwrap();
        for (code, is_fine) in [(22, true), (9, true), (95, true), (5, false), (28, false)] {
            let synced = sync_names(&here, |_| Err(Error::from_raw_os_error(code)));
            assert_eq!(synced.is_ok(), is_fine, "{code}");
        }
        assert!(sync_directory(Path::new("/nonexistent")).is_err());
    }
}
