//! A directory with a cluster's key, and the files that follow from it.

use crate::certificates::replace;
use crate::{IoContext, Result};
use holdfast_runtime::security::SecurityError;
use holdfast_runtime::security::keys::{KeyKind, KeyRing};
use holdfast_runtime::tls::authority_pem;
use std::fs::{DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The certificate with which other programs verify REST.
pub const AUTHORITY_FILE: &str = "ca.pem";

#[must_use]
pub fn key_path(dir: &Path, kind: KeyKind) -> PathBuf {
    dir.join(kind.file_name())
}

/// The strongest keys in a directory.
///
/// # Errors
/// If their file cannot be used.
pub fn read(dir: &Path) -> Result<Option<KeyRing>> {
    let mut paths = KeyKind::ALL.into_iter().map(|kind| key_path(dir, kind));
    // A file that the user may not look for is reported.
    let found = paths.find(|path| path.try_exists().unwrap_or(true));
    Ok(found.map(|path| KeyRing::read(&path)).transpose()?)
}

/// The names and contents of the files that follow from these keys. A REST token has only the newest key, because other programs
/// send its whole file.
///
/// # Errors
/// If a certificate cannot be issued.
pub fn files(keys: &KeyRing) -> Result<Vec<(&'static str, String)>> {
    let file = |kind: KeyKind| match kind {
        KeyKind::Cluster | KeyKind::Worker => Some((kind.file_name(), keys.derive(kind)?.text())),
        KeyKind::Admin | KeyKind::ReadOnly => {
            Some((kind.file_name(), keys.without_older().derive(kind)?.text()))
        }
    };
    let mut files = Vec::from_iter(KeyKind::ALL.into_iter().filter_map(file));
    if keys.kind() == KeyKind::Cluster {
        files.push((AUTHORITY_FILE, authority_pem(keys).map_err(SecurityError::from)?));
    }
    Ok(files)
}

/// Creates the directory for this user alone if it is missing, and keeps other commands from it until the result is dropped.
fn lock(dir: &Path) -> Result<File> {
    let locked = || {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let directory = File::open(dir)?;
        directory.lock().map(|()| directory)
    };
    locked().io_context(|| format!("failed to create {}", dir.display()))
}

fn write_locked(dir: &Path, directory: &File, keys: &KeyRing) -> Result<()> {
    for (name, text) in files(keys)? {
        replace(&dir.join(name), &text)?;
        if name == AUTHORITY_FILE {
            std::fs::set_permissions(dir.join(name), Permissions::from_mode(0o644))
                .io_context(|| format!("failed to write {}", dir.join(name).display()))?;
        }
    }
    directory
        .sync_all()
        .io_context(|| format!("failed to write {}", dir.display()))
}

/// Writes [`files`] durably, each in one step. A replaced file keeps its owner and its mode.
///
/// # Errors
/// If a file cannot be written.
pub fn write(dir: &Path, keys: &KeyRing) -> Result<()> {
    write_locked(dir, &lock(dir)?, keys)
}

/// As [`write()`], with the directory's keys, or a new cluster key if it has none.
///
/// # Errors
/// If a file cannot be read or written.
pub fn create(dir: &Path) -> Result<KeyRing> {
    let directory = lock(dir)?;
    let keys = match read(dir)? {
        Some(keys) => keys,
        None => KeyRing::generate().map_err(SecurityError::from)?,
    };
    write_locked(dir, &directory, &keys)?;
    Ok(keys)
}
