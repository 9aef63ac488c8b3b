//! `init`, `join` and `connect`: one command sets a machine up, and later commands find the cluster from there.
//!
//! A command first checks, then writes settings and keys ([`home`]), then starts what does not run ([`services`]). Each step can
//! be repeated. A new coordinator asks for its own admission ([`voter`]), so an interrupted command leaves no change half done.

mod checks;
mod contact;
mod home;
mod init;
mod join;
mod network;
mod progress;
mod remembered;
mod services;
mod settings;
mod storage;
mod voter;

pub use contact::credentials;
pub use init::init;
pub use join::join;
pub use remembered::{RememberedCluster, connect, rest_addresses};
pub use services::supervise;
pub use storage::probe_storage;
pub use voter::apply_as_voter;

use crate::args::DEFAULT_DIR;
use crate::setup::config::load_file;
use holdfast_common::config::Configuration;
use home::MachineHome;
use std::path::{Path, PathBuf};

/// This machine's directory of key files: that of the default directory, else the package's.
pub fn keys_dir() -> Option<PathBuf> {
    let homes = [MachineHome::Directory(DEFAULT_DIR.into()), MachineHome::Package];
    homes.iter().map(MachineHome::keys_dir).find(|dir| dir.is_dir())
}

/// The settings of the machine that owns a directory of key files.
pub fn settings_of(keys_dir: &Path) -> Option<Configuration> {
    let keys_dir = keys_dir.canonicalize().ok()?;
    let homes = [
        MachineHome::Directory(keys_dir.parent()?.to_owned()),
        MachineHome::Package,
    ];
    let owns = |home: &&MachineHome| home.keys_dir().canonicalize().is_ok_and(|dir| dir == keys_dir);
    let loaded = homes
        .iter()
        .filter(owns)
        .find_map(|home| load_file(&home.settings_path()).ok())?;
    Some(loaded.config)
}
