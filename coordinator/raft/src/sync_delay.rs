//! The slow disk of `holdfast drill slow-disk`, which must work in a release build and without root.
//!
//! The thread that has synced the Raft log sleeps before it reports that, so later syncs wait as they do behind a slow disk.
//! No setting or environment variable switches this on, only a hidden flag that the drill gives to its own coordinators.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

static FILE: OnceLock<PathBuf> = OnceLock::new();

/// From now on every sync of this process's Raft log takes as many milliseconds longer as this file says, while it exists.
pub fn delay_syncs_by(file: PathBuf) {
    FILE.get_or_init(|| file);
}

/// Blocks for the delay, if there is one.
pub(crate) fn wait() {
    let text = FILE.get().and_then(|file| std::fs::read_to_string(file).ok());
    if let Some(millis) = text.and_then(|text| text.parse().ok()) {
        std::thread::sleep(Duration::from_millis(millis));
    }
}
