//! What processes a directory's cluster has, and each one's configuration.

use crate::files::{
    ClusterLayout, CoordinatorPorts, ProcessEntry, current_dir, layout_path, read_json, write_json,
};
use crate::ports::{self, PortLocks, REST_FIRST, RPC_FIRST};
use crate::random::SystemRandom;
use crate::settings::{create_config_dir, explicit, shared_by_all};
use crate::{IoContext, LocalError, Result, certificates, connect, zookeeper};
use holdfast_common::NodeId;
use holdfast_common::clock::Random;
use holdfast_common::config::file::to_yaml;
use holdfast_common::config::peers::format_peers;
use holdfast_common::config::{ConfigOption, Configuration, options};
use std::path::{Path, PathBuf};

/// A cluster is secure for as long as its directory has this folder.
pub const CERTIFICATES_DIR: &str = "conf/certificates";

/// What a start asks for. `None` keeps what the directory has, or takes the default for a new one.
#[derive(Debug, Clone, Copy, Default)]
pub struct LayoutOptions {
    pub coordinators: Option<u32>,
    pub workers: Option<u32>,
    pub slots: Option<u32>,
    /// Whether the settings were given for this start, rather than stored by an earlier one.
    pub has_new_settings: bool,
    /// Whether to generate certificates and tokens.
    pub secure: bool,
    /// Whether the coordinators get ports for ZooKeeper's clients. Those of an earlier start stay in any case.
    pub zookeeper: bool,
}

/// A process that `up` starts.
#[derive(Debug, Clone)]
pub struct ProcessSpec {
    /// Its entry in `cluster.json`, with pid 0.
    pub entry: ProcessEntry,
    pub config_file: PathBuf,
    pub config: Configuration,
    /// Arguments behind that of the configuration file.
    pub extra_args: Vec<String>,
    /// Whether the settings in the supervisor's environment reach the process, where they override its file.
    pub inherits_settings: bool,
    pub working_dir: PathBuf,
}

/// The layout of a directory, as it is or newly made, with its ports held. `base` are the user's settings.
///
/// # Errors
/// If the flags or settings contradict what the directory holds or make no cluster, or the ports are taken.
pub fn resolve(
    dir: &Path,
    wanted: &LayoutOptions,
    base: &Configuration,
    locks: &mut PortLocks,
) -> Result<ClusterLayout> {
    let existing: Option<ClusterLayout> = read_json(&layout_path(dir))?;
    let mut layout = match existing {
        Some(old) => {
            reserve_ports(&old, locks)?;
            updated(old, dir, wanted, base)?
        }
        None => new_layout(wanted, base, locks)?,
    };
    if layout.slots == 0 {
        return Err(LocalError::NoSlots);
    }
    let certificates_dir = dir.join(CERTIFICATES_DIR);
    let is_secure = wanted.secure || certificates_dir.exists();
    let wants_zookeeper = wanted.zookeeper || zookeeper::configured_port(base).is_some();
    if wants_zookeeper {
        zookeeper::assign_ports(&mut layout, is_secure, base, locks)?;
    }
    let lacks_certificate =
        wants_zookeeper && !certificates_dir.join(certificates::ZOOKEEPER_KEYSTORE).exists();
    if wanted.secure || is_secure && lacks_certificate {
        certificates::write(&certificates_dir, &[], certificates::DEFAULT_VALIDITY_DAYS)?;
    }
    write_json(&layout_path(dir), &layout)?;
    Ok(layout)
}

/// Drops a coordinator that was removed from the cluster: no later start must wait for it.
///
/// # Errors
/// If a file operation fails.
pub fn remove_coordinator(dir: &Path, id: u64) -> Result<()> {
    let path = layout_path(dir);
    let Some(mut layout) = read_json::<ClusterLayout>(&path)? else {
        return Ok(());
    };
    layout.coordinators.retain(|coordinator| coordinator.id != id);
    write_json(&path, &layout)
}

/// Holds the ports of a layout.
///
/// # Errors
/// If one is in use; says which and what to do.
pub fn reserve_ports(layout: &ClusterLayout, locks: &mut PortLocks) -> Result<()> {
    ports::check_lock_dir()?;
    for coordinator in &layout.coordinators {
        for port in [coordinator.rpc_port, coordinator.rest_port]
            .into_iter()
            .chain(coordinator.zookeeper_port)
        {
            if !locks.try_reserve(port) {
                return Err(LocalError::PortInUse {
                    port,
                    coordinator: coordinator.id,
                });
            }
        }
    }
    Ok(())
}

/// An existing layout, updated by the options of a later start. The number of workers may change, that of coordinators may
/// not.
fn updated(
    mut layout: ClusterLayout,
    dir: &Path,
    wanted: &LayoutOptions,
    base: &Configuration,
) -> Result<ClusterLayout> {
    let count = u32::try_from(layout.coordinators.len()).unwrap_or(u32::MAX);
    if wanted.coordinators.is_some_and(|number| number != count) {
        return Err(LocalError::CoordinatorCountChanged {
            dir: dir.to_owned(),
            count,
        });
    }
    layout.workers = wanted.workers.unwrap_or(layout.workers);
    // Settings that are kept from an earlier start do not go over a flag that came after them.
    let configured = explicit(base, &options::TM_SLOTS).filter(|_| wanted.has_new_settings);
    layout.slots = wanted.slots.or(configured).unwrap_or(layout.slots);
    if !layout.working_dir.is_dir() {
        // The folder was moved or deleted, perhaps with this cluster in it.
        layout.working_dir = current_dir();
    }
    Ok(layout)
}

fn new_layout(wanted: &LayoutOptions, base: &Configuration, locks: &mut PortLocks) -> Result<ClusterLayout> {
    let count = wanted.coordinators.unwrap_or(3);
    // The first coordinator gets the port that the user has set, the others those behind it.
    let first = |option: &ConfigOption<u16>, default: u16| {
        explicit(base, option).filter(|port| *port > 0).unwrap_or(default)
    };
    let rest = locks.pick(first(&options::REST_PORT, REST_FIRST), count as usize)?;
    let rpc = locks.pick(first(&options::JOBMANAGER_PORT, RPC_FIRST), count as usize)?;
    let coordinators = rest.into_iter().zip(rpc).zip(1..);
    Ok(ClusterLayout {
        name: format!("local-{:08x}", SystemRandom.next_u64() >> 32),
        coordinators: coordinators
            .map(|((rest_port, rpc_port), id)| CoordinatorPorts {
                id,
                rpc_port,
                rest_port,
                zookeeper_port: None,
            })
            .collect(),
        workers: wanted.workers.unwrap_or(3),
        slots: wanted
            .slots
            .or_else(|| explicit(base, &options::TM_SLOTS))
            .unwrap_or(2),
        working_dir: current_dir(),
    })
}

/// Every process of a layout. `dir` must be absolute.
///
/// # Errors
/// If a setting is rejected, which means that this function is wrong.
pub fn process_specs(dir: &Path, layout: &ClusterLayout, base: &Configuration) -> Result<Vec<ProcessSpec>> {
    let common = common_settings(dir, layout, base)?;
    let certificates_dir = Some(dir.join(CERTIFICATES_DIR)).filter(|dir| dir.exists());
    let mut specs = Vec::new();
    for coordinator in &layout.coordinators {
        let name = format!("coordinator-{}", coordinator.id);
        let data_dir = dir.join(&name);
        let own = [
            (options::RAFT_ID.info.key, coordinator.id.to_string()),
            (options::STORAGE_DIR.info.key, data_dir.display().to_string()),
            (options::JOBMANAGER_ADDRESS.info.key, "127.0.0.1".to_owned()),
            (
                options::JOBMANAGER_PORT.info.key,
                coordinator.rpc_port.to_string(),
            ),
            (options::REST_ADDRESS.info.key, "127.0.0.1".to_owned()),
            (options::REST_PORT.info.key, coordinator.rest_port.to_string()),
        ];
        let entry = ProcessEntry {
            role: "coordinator".to_owned(),
            id: coordinator.id,
            pid: 0,
            rpc: Some(coordinator.rpc()),
            rest: Some(coordinator.rest()),
            zookeeper: coordinator.zookeeper_port.map(|port| format!("127.0.0.1:{port}")),
            resource_id: None,
            data_dir: data_dir.display().to_string(),
            log: log_path(dir, &name),
        };
        let mut config = with_settings(&common, &own)?;
        if let Some(port) = coordinator.zookeeper_port {
            config.merge(&zookeeper::settings(port, certificates_dir.as_deref(), base)?);
        }
        specs.push(process_spec(dir, layout, &name, entry, config));
    }
    for id in 1..=u64::from(layout.workers) {
        let name = format!("worker-{id}");
        let data_dir = dir.join(&name);
        let tmp_dir = match explicit(base, &options::TM_TMP_DIR) {
            // Workers share no directory for temporary files, nor do clusters.
            Some(tmp) => Path::new(&tmp).join(format!("{}-{name}", layout.name)),
            None => data_dir.join("tmp"),
        };
        let own = [
            (options::TM_RESOURCE_ID.info.key, name.clone()),
            (options::TM_HOST.info.key, "127.0.0.1".to_owned()),
            (options::TM_SLOTS.info.key, layout.slots.to_string()),
            (options::TM_TMP_DIR.info.key, tmp_dir.display().to_string()),
        ];
        let entry = ProcessEntry {
            role: "worker".to_owned(),
            id,
            pid: 0,
            rpc: None,
            rest: None,
            zookeeper: None,
            resource_id: Some(name.clone()),
            data_dir: data_dir.display().to_string(),
            log: log_path(dir, &name),
        };
        specs.push(process_spec(
            dir,
            layout,
            &name,
            entry,
            with_settings(&common, &own)?,
        ));
    }
    Ok(specs)
}

/// The configuration file of a process, such as `coordinator-1`.
#[must_use]
pub fn config_path(dir: &Path, name: &str) -> PathBuf {
    dir.join("conf").join(format!("{name}.yaml"))
}

fn log_path(dir: &Path, name: &str) -> String {
    dir.join("log").join(format!("{name}.log")).display().to_string()
}

fn process_spec(
    dir: &Path,
    layout: &ClusterLayout,
    name: &str,
    entry: ProcessEntry,
    config: Configuration,
) -> ProcessSpec {
    ProcessSpec {
        entry,
        config_file: config_path(dir, name),
        config,
        extra_args: Vec::new(),
        inherits_settings: true,
        working_dir: layout.working_dir.clone(),
    }
}

/// What all processes share: the user's settings, and where the cluster is.
fn common_settings(dir: &Path, layout: &ClusterLayout, base: &Configuration) -> Result<Configuration> {
    let list = |address: fn(&CoordinatorPorts) -> String| {
        format_peers(
            &layout
                .coordinators
                .iter()
                .map(|coordinator| (NodeId(coordinator.id), address(coordinator)))
                .collect(),
        )
    };
    let mut settings = vec![
        (options::RAFT_PEERS.info.key, list(CoordinatorPorts::rpc)),
        (options::RAFT_REST_PEERS.info.key, list(CoordinatorPorts::rest)),
    ];
    if !base.is_set(options::CLUSTER_NAME.info.key) {
        settings.push((options::CLUSTER_NAME.info.key, layout.name.clone()));
    }
    if !base.is_set(options::CHECKPOINT_DIR.info.key) {
        let url = format!("file://{}", dir.join("checkpoints").display());
        settings.push((options::CHECKPOINT_DIR.info.key, url));
    }
    let mut common = with_settings(&shared_by_all(base)?, &settings)?;
    if dir.join(CERTIFICATES_DIR).exists() {
        common.merge(&certificates::settings(&dir.join(CERTIFICATES_DIR))?);
    }
    Ok(common)
}

fn with_settings(base: &Configuration, settings: &[(&str, String)]) -> Result<Configuration> {
    let mut config = base.clone();
    for (key, value) in settings {
        config.set(key, value)?;
    }
    Ok(config)
}

/// Writes every process's configuration, and makes the directories.
///
/// # Errors
/// If a file operation fails.
pub fn write(dir: &Path, specs: &[ProcessSpec]) -> Result<()> {
    create_config_dir(dir)?;
    if let Some(spec) = specs.first() {
        connect::store_security_settings(dir, &spec.config, &spec.working_dir)?;
    }
    for part in ["log", "checkpoints"] {
        let path = dir.join(part);
        std::fs::create_dir_all(&path).io_context(|| format!("failed to create {}", path.display()))?;
        holdfast_runtime::security::make_private(&path, 0o077);
    }
    for spec in specs {
        let data_dir = Path::new(&spec.entry.data_dir);
        std::fs::create_dir_all(data_dir)
            .io_context(|| format!("failed to create {}", data_dir.display()))?;
        std::fs::write(&spec.config_file, to_yaml(&spec.config))
            .io_context(|| format!("failed to write {}", spec.config_file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn wanted(coordinators: Option<u32>, workers: Option<u32>) -> LayoutOptions {
        LayoutOptions {
            coordinators,
            workers,
            ..LayoutOptions::default()
        }
    }

    fn layout() -> ClusterLayout {
        ClusterLayout {
            name: "local-1".into(),
            coordinators: (1..=3)
                .map(|id| CoordinatorPorts {
                    id,
                    rpc_port: 7100 + id as u16,
                    rest_port: 8080 + id as u16,
                    zookeeper_port: None,
                })
                .collect(),
            workers: 2,
            slots: 2,
            working_dir: std::env::temp_dir(),
        }
    }

    fn settings(pairs: &[(&str, &str)]) -> Configuration {
        Configuration::from_pairs(pairs.iter().copied()).unwrap()
    }

    #[test]
    fn every_process_gets_its_own_settings_over_the_users() {
        let base = settings(&[
            ("execution.checkpointing.interval", "200 ms"),
            ("io.tmp.dirs", "/fast"),
        ]);
        let specs = process_specs(Path::new("/d"), &layout(), &base).unwrap();
        assert_eq!(specs.len(), 5);
        let second = &specs[1];
        assert_eq!(second.entry.rest.as_deref(), Some("127.0.0.1:8082"));
        assert_eq!(second.config.get(&options::RAFT_ID), Ok(2));
        assert_eq!(second.config.get(&options::REST_PORT), Ok(8082));
        assert_eq!(
            second.config.get(&options::CHECKPOINT_DIR).unwrap(),
            "file:///d/checkpoints"
        );
        assert!(
            second
                .config
                .get(&options::RAFT_PEERS)
                .unwrap()
                .starts_with("1@127.0.0.1:7101,2@")
        );
        assert!(
            second
                .config
                .get(&options::RAFT_REST_PEERS)
                .unwrap()
                .starts_with("1@127.0.0.1:8081,2@")
        );
        let worker = &specs[4];
        assert_eq!((worker.entry.role.as_str(), worker.entry.id), ("worker", 2));
        assert_eq!(worker.config.get(&options::TM_RESOURCE_ID).unwrap(), "worker-2");
        assert_eq!(worker.config.get(&options::TM_SLOTS), Ok(2));
        assert_eq!(
            worker.config.get(&options::TM_TMP_DIR).unwrap(),
            "/fast/local-1-worker-2"
        );
        assert!(specs.iter().all(|s| s.working_dir == std::env::temp_dir()));
        assert!(worker.config.is_set("execution.checkpointing.interval"));
        assert_eq!(worker.entry.log, "/d/log/worker-2.log");
    }

    #[test]
    fn another_start_may_change_workers_but_not_coordinators() {
        let none = Configuration::new();
        let changed = updated(layout(), Path::new("/d"), &wanted(None, Some(5)), &none).unwrap();
        assert_eq!((changed.workers, changed.coordinators.len()), (5, 3));
        assert_eq!(
            updated(layout(), Path::new("/d"), &wanted(Some(3), None), &none).unwrap(),
            layout()
        );
        assert!(
            updated(layout(), Path::new("/d"), &wanted(Some(5), None), &none)
                .unwrap_err()
                .to_string()
                .contains("holdfast members")
        );
    }

    #[test]
    fn a_layout_keeps_its_ports() {
        let dir = tempfile::tempdir().unwrap();
        let none = Configuration::new();
        let mut locks = PortLocks::default();
        // Other tests would take the default ports while these are released.
        let own_ports = settings(&[("rest.port", "19300"), ("jobmanager.rpc.port", "19400")]);
        let first = resolve(dir.path(), &wanted(Some(1), None), &own_ports, &mut locks).unwrap();
        assert!(
            resolve(dir.path(), &wanted(None, None), &none, &mut PortLocks::default()).is_err(),
            "its ports are held"
        );
        drop(locks);
        let second = resolve(dir.path(), &wanted(None, None), &none, &mut PortLocks::default()).unwrap();
        assert_eq!(first, second);
        assert_eq!(first.working_dir, std::env::current_dir().unwrap());
    }

    #[test]
    fn slots_are_the_flags_then_the_files_then_what_they_were() {
        let nine = settings(&[("taskmanager.numberOfTaskSlots", "9")]);
        let with_settings = |slots: Option<u32>, config: bool| LayoutOptions {
            slots,
            has_new_settings: config,
            ..wanted(Some(1), None)
        };
        let new_layout = |wanted: &LayoutOptions| {
            new_layout(wanted, &nine, &mut PortLocks::default())
                .unwrap()
                .slots
        };
        assert_eq!(new_layout(&with_settings(None, true)), 9);
        assert_eq!(new_layout(&with_settings(Some(4), true)), 4);
        let again = |wanted: LayoutOptions| {
            let wanted = LayoutOptions {
                coordinators: None,
                ..wanted
            };
            updated(layout(), Path::new("/d"), &wanted, &nine).unwrap().slots
        };
        assert_eq!(again(with_settings(None, true)), 9);
        assert_eq!(again(with_settings(Some(4), true)), 4);
        assert_eq!(
            again(with_settings(None, false)),
            2,
            "settings of an earlier start"
        );
        let dir = tempfile::tempdir().unwrap();
        let no_slots = with_settings(Some(0), true);
        let refused = resolve(dir.path(), &no_slots, &nine, &mut PortLocks::default()).unwrap_err();
        assert!(matches!(refused, LocalError::NoSlots), "{refused}");
        assert!(!layout_path(dir.path()).exists());
    }

    #[test]
    fn a_removed_coordinator_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        remove_coordinator(dir.path(), 2).unwrap();
        assert!(!layout_path(dir.path()).exists());
        write_json(&layout_path(dir.path()), &layout()).unwrap();
        remove_coordinator(dir.path(), 2).unwrap();
        let left: ClusterLayout = read_json(&layout_path(dir.path())).unwrap().unwrap();
        let ids: Vec<u64> = left
            .coordinators
            .iter()
            .map(|coordinator| coordinator.id)
            .collect();
        assert_eq!(ids, [1, 3]);
        assert_eq!(left.workers, 2);
    }

    #[test]
    fn a_working_directory_stays_unless_it_is_gone() {
        let none = Configuration::new();
        let again = |layout| updated(layout, Path::new("/d"), &wanted(None, None), &none).unwrap();
        assert_eq!(again(layout()).working_dir, std::env::temp_dir());
        let gone = ClusterLayout {
            working_dir: "/nonexistent/project".into(),
            ..layout()
        };
        assert_eq!(again(gone).working_dir, std::env::current_dir().unwrap());
    }
}
