//! Finds the binary under test and the shim. The harness builds neither.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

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
