//! The user's settings for all processes of a local cluster: where they are kept, and which of them cannot be used as they
//! are because its processes share one machine.

use crate::layout::ProcessSpec;
use crate::{Console, IoContext, Result};
use holdfast_common::config::address::is_unspecified;
use holdfast_common::config::file::to_yaml;
use holdfast_common::config::{ConfigOption, ConfigValue, Configuration, options};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const FOLDER: &str = "conf";

/// The file in which a directory keeps the user's settings for later starts.
#[must_use]
pub fn stored_path(dir: &Path) -> PathBuf {
    dir.join(FOLDER).join("base.yaml")
}

/// Stores the settings of `--config` for the next start. `None` leaves the stored ones as they are.
///
/// # Errors
/// If they cannot be written.
pub fn store(dir: &Path, given: Option<&Configuration>, console: Console) -> Result<SettingsRollback> {
    let mut previous = None;
    if let Some(config) = given {
        create_config_dir(dir)?;
        let path = stored_path(dir);
        let content = std::fs::read(&path).ok();
        std::fs::write(&path, to_yaml(config))
            .io_context(|| format!("failed to write {}", path.display()))?;
        previous = Some((path, content));
    }
    Ok(SettingsRollback {
        previous,
        is_committed: AtomicBool::new(false),
        console,
    })
}

/// The settings that were kept before those of this start. Dropped, it puts them back, unless a cluster has come up with
/// the new ones: they would stay in force.
#[derive(Debug)]
pub struct SettingsRollback {
    /// The file, and what was in it.
    previous: Option<(PathBuf, Option<Vec<u8>>)>,
    is_committed: AtomicBool,
    console: Console,
}

impl SettingsRollback {
    /// A cluster has come up with the new settings.
    pub fn commit(&self) {
        self.is_committed.store(true, Ordering::Relaxed);
    }

    fn roll_back(&self) -> std::io::Result<()> {
        match &self.previous {
            None => Ok(()),
            Some((file, Some(before))) => std::fs::write(file, before),
            // Coordinators have written down whose they are, perhaps by a name from these settings.
            Some((file, None)) if has_coordinators(file) => Err(std::io::Error::other(
                "the coordinators were initialized with them; --config replaces them",
            )),
            Some((file, None)) => std::fs::remove_file(file),
        }
    }
}

impl Drop for SettingsRollback {
    fn drop(&mut self) {
        if !self.is_committed.load(Ordering::Relaxed)
            && let Err(error) = self.roll_back()
        {
            (self.console.err)(&format!(
                "the settings of this failed start will also apply to the next one: {error}"
            ));
        }
    }
}

/// Whether a coordinator has written anything in the directory whose settings these are.
fn has_coordinators(settings: &Path) -> bool {
    let dir = settings.parent().and_then(Path::parent);
    let entries = dir.and_then(|dir| std::fs::read_dir(dir).ok());
    entries.into_iter().flatten().flatten().any(|entry| {
        let is_one = entry.file_name().to_string_lossy().starts_with("coordinator-");
        is_one && std::fs::read_dir(entry.path()).is_ok_and(|mut files| files.next().is_some())
    })
}

/// Creates the directory of configuration files with mode 0700: they may contain the keys of object stores.
///
/// # Errors
/// If it cannot be made.
pub fn create_config_dir(dir: &Path) -> Result<()> {
    let folder = dir.join(FOLDER);
    let private = || std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o700));
    let made = std::fs::create_dir_all(&folder).and_then(|()| private());
    made.io_context(|| format!("failed to create {} with mode 0700", folder.display()))?;
    Ok(())
}

/// A setting that the user has made; never a default.
#[must_use]
pub fn explicit<T: ConfigValue>(base: &Configuration, option: &ConfigOption<T>) -> Option<T> {
    let set = base.is_set(option.info.key);
    // Its text was checked when it was read.
    set.then(|| base.get(option).ok()).flatten()
}

/// The user's settings without those that cannot hold for every process of one machine: ports that all would bind, and
/// addresses to bind that leave 127.0.0.1 out, where they reach each other.
///
/// # Errors
/// If a setting is rejected, which means that this function is wrong.
pub fn shared_by_all(base: &Configuration) -> Result<Configuration> {
    let ports = [
        options::JOBMANAGER_BIND_PORT.info.key,
        options::REST_BIND_PORT.info.key,
        options::TM_DATA_PORT.info.key,
        options::TM_DATA_BIND_PORT.info.key,
        options::TM_HEALTH_PORT.info.key,
        options::ZOOKEEPER_PORT.info.key,
        options::ZOOKEEPER_SECURE_PORT.info.key,
    ];
    let hosts = [
        options::JOBMANAGER_BIND_HOST.info.key,
        options::REST_BIND_ADDRESS.info.key,
        options::TM_BIND_HOST.info.key,
        options::ZOOKEEPER_BIND_ADDRESS.info.key,
    ];
    // With the settings of a joined machine, the workers would dial that machine's cluster and overwrite its list of members.
    let of_machine = [options::RAFT_MEMBERS_FILE.info.key, options::RAFT_VOTERS.info.key];
    let kept = base
        .iter()
        .filter(|(key, _)| !of_machine.contains(key))
        .filter(|(key, value)| !ports.contains(key) && (!hosts.contains(key) || is_unspecified(value)));
    Ok(Configuration::from_pairs(kept)?)
}

/// Keys whose values `up` decides for each process, and whose they are.
#[must_use]
pub fn per_process_keys() -> [(&'static str, &'static str); 23] {
    [
        (options::RAFT_ID.info.key, "coordinator"),
        (options::RAFT_PEERS.info.key, "coordinator"),
        (options::RAFT_REST_PEERS.info.key, "coordinator"),
        (options::RAFT_VOTERS.info.key, "coordinator"),
        (options::RAFT_MEMBERS_FILE.info.key, "worker"),
        (options::STORAGE_DIR.info.key, "coordinator"),
        (options::JOBMANAGER_ADDRESS.info.key, "coordinator"),
        (options::JOBMANAGER_PORT.info.key, "coordinator"),
        (options::JOBMANAGER_BIND_HOST.info.key, "coordinator"),
        (options::JOBMANAGER_BIND_PORT.info.key, "coordinator"),
        (options::REST_ADDRESS.info.key, "coordinator"),
        (options::REST_PORT.info.key, "coordinator"),
        (options::REST_BIND_ADDRESS.info.key, "coordinator"),
        (options::REST_BIND_PORT.info.key, "coordinator"),
        (options::ZOOKEEPER_PORT.info.key, "coordinator"),
        (options::ZOOKEEPER_SECURE_PORT.info.key, "coordinator"),
        (options::ZOOKEEPER_BIND_ADDRESS.info.key, "coordinator"),
        (options::TM_RESOURCE_ID.info.key, "worker"),
        (options::TM_HOST.info.key, "worker"),
        (options::TM_BIND_HOST.info.key, "worker"),
        (options::TM_DATA_PORT.info.key, "worker"),
        (options::TM_DATA_BIND_PORT.info.key, "worker"),
        (options::TM_HEALTH_PORT.info.key, "worker"),
    ]
}

/// Keys of the user's settings whose values no process has, since `up` decides them.
#[must_use]
pub fn overridden(base: &Configuration, specs: &[ProcessSpec]) -> Vec<&'static str> {
    let unused = per_process_keys().into_iter().filter(|(key, role)| {
        let wanted = text(base, key);
        let mut readers = specs.iter().filter(|spec| spec.entry.role == *role);
        wanted.is_some() && readers.all(|spec| text(&spec.config, key) != wanted)
    });
    unused.map(|(key, _)| key).collect()
}

fn text<'a>(config: &'a Configuration, key: &str) -> Option<&'a str> {
    config.iter().find(|(k, _)| *k == key).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::files::{ClusterLayout, CoordinatorPorts};
    use crate::layout::process_specs;

    #[test]
    fn settings_that_are_not_used_are_known() {
        let layout = ClusterLayout {
            name: "local-1".into(),
            coordinators: vec![CoordinatorPorts {
                id: 1,
                rpc_port: 7101,
                rest_port: 9000,
                zookeeper_port: None,
            }],
            workers: 1,
            slots: 2,
            working_dir: "/w".into(),
        };
        let base = Configuration::from_pairs([
            ("high-availability.raft.id", "7"),
            ("rest.address", "127.0.0.1"),
            ("rest.port", "9000"),
            ("jobmanager.rpc.port", "6123"),
            ("taskmanager.host", "10.0.0.1"),
            ("heartbeat.timeout", "3 s"),
        ])
        .unwrap();
        let specs = process_specs(Path::new("/d"), &layout, &base).unwrap();
        assert_eq!(
            overridden(&base, &specs),
            [
                "high-availability.raft.id",
                "jobmanager.rpc.port",
                "taskmanager.host"
            ]
        );
        assert!(overridden(&Configuration::new(), &specs).is_empty());
    }

    #[test]
    fn processes_of_one_machine_may_bind_all_its_addresses_but_share_no_port() {
        let base = Configuration::from_pairs([
            ("rest.bind-address", "0.0.0.0"),
            ("rest.bind-port", "80"),
            ("taskmanager.bind-host", "10.0.0.1"),
            ("taskmanager.data.port", "6000"),
            ("heartbeat.timeout", "3 s"),
        ])
        .unwrap();
        let kept = shared_by_all(&base).unwrap();
        let keys: Vec<&str> = kept.iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["heartbeat.timeout", "rest.bind-address"]);
    }

    #[test]
    fn defaults_are_not_explicit() {
        let base = Configuration::from_pairs([("rest.port", "9000")]).unwrap();
        assert_eq!(explicit(&base, &options::REST_PORT), Some(9000));
        assert_eq!(explicit(&base, &options::JOBMANAGER_PORT), None);
    }
}
