//! Finds the binary under test and the shim. The harness builds neither.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Environment variable that names the binary.
pub const BINARY: &str = "HOLDFAST_BIN";
/// Environment variable that names the library with faults of disk and clock.
pub const SHIM: &str = "HOLDFAST_SHIM";

/// The binary that [`BINARY`] names, or else the one beside this program.
///
/// # Errors
/// If there is none.
pub fn find() -> Result<PathBuf> {
    locate(BINARY, "holdfast")
}

/// The library that [`SHIM`] names, or else the one beside this program.
#[must_use]
pub fn find_shim() -> Option<PathBuf> {
    locate(SHIM, "libholdfast_shim.so").ok()
}

fn locate(variable: &str, name: &str) -> Result<PathBuf> {
    let path = match std::env::var_os(variable) {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe()?.with_file_name(name),
    };
    path.canonicalize()
        .with_context(|| format!("{} is missing; build it, or set {variable}", path.display()))
}

/// Whether a build knows `security.insecure`. Release 0.5.0 refuses that key.
///
/// # Errors
/// If the build cannot be run.
pub fn is_closed_by_default(binary: &Path) -> Result<bool> {
    static KNOWN: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(is_closed) = known.get(binary) {
        return Ok(*is_closed);
    }
    let reference = Command::new(binary).args(["config", "docs"]).env_clear().output();
    let reference = reference.with_context(|| binary.display().to_string())?;
    let is_closed = String::from_utf8_lossy(&reference.stdout).contains("security.insecure");
    known.insert(binary.to_owned(), is_closed);
    Ok(is_closed)
}

/// For reports: path, size, time of change.
#[must_use]
pub fn describe(binary: &Path) -> String {
    let Ok(meta) = std::fs::metadata(binary) else {
        return binary.display().to_string();
    };
    let changed = meta
        .modified()
        .ok()
        .and_then(|t| t.duration_since(std::time::UNIX_EPOCH).ok());
    let name = binary.file_name().unwrap_or_default().to_string_lossy();
    format!(
        "{name}, {} bytes, built {}",
        meta.len(),
        changed.map_or(0, |t| t.as_secs())
    )
}
