//! Creates and syncs directories, so that their entries survive a power failure.

use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::path::Path;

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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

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
