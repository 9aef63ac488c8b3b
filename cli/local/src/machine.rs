//! The files of a machine that `init` or `join` has set up, and the processes that follow from its settings.

use crate::Result;
use crate::files::ProcessEntry;
use crate::layout::ProcessSpec;
use holdfast_common::config::{Configuration, address, options, validation};
use std::path::{Path, PathBuf};

/// The configuration file of both processes, in a machine's directory.
#[must_use]
pub fn settings_path(dir: &Path) -> PathBuf {
    dir.join("conf/holdfast.yaml")
}

/// Whether `init` or `join` has set the directory up.
#[must_use]
pub fn is_machine(dir: &Path) -> bool {
    settings_path(dir).exists() && !crate::files::layout_path(dir).exists()
}

/// The log file of the `coordinator`, the `worker` or the `supervisor`.
#[must_use]
pub fn log_path(dir: &Path, role: &str) -> PathBuf {
    dir.join("log").join(format!("{role}.log"))
}

/// A coordinator if the settings have an id, and a worker. They run in the folder that contains `dir`, which is absolute.
///
/// # Errors
/// If a setting that `init` and `join` write is missing.
pub fn process_specs(dir: &Path, config: &Configuration) -> Result<Vec<ProcessSpec>> {
    let entry = |role: &str, id, data_dir| ProcessEntry {
        role: role.to_owned(),
        id,
        pid: 0,
        rpc: None,
        rest: None,
        zookeeper: None,
        resource_id: None,
        data_dir,
        log: log_path(dir, role).display().to_string(),
    };
    let mut entries = Vec::new();
    if config.is_set(options::RAFT_ID.info.key) {
        let (id, rpc) = validation::own_entry(config)?;
        let rest = address::join(
            &config.get(&options::REST_ADDRESS)?,
            config.get(&options::REST_PORT)?,
        );
        entries.push(ProcessEntry {
            rpc: Some(rpc),
            rest: Some(rest),
            ..entry("coordinator", id.0, config.get(&options::STORAGE_DIR)?)
        });
    }
    entries.push(ProcessEntry {
        resource_id: config.get_optional(&options::TM_RESOURCE_ID)?,
        ..entry("worker", 1, config.get(&options::TM_TMP_DIR)?)
    });
    let spec = |entry| ProcessSpec {
        entry,
        config_file: settings_path(dir),
        config: config.clone(),
        extra_args: Vec::new(),
        inherits_settings: true,
        working_dir: dir.parent().unwrap_or(dir).to_owned(),
    };
    Ok(entries.into_iter().map(spec).collect())
}
