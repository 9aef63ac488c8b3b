//! What processes a directory's cluster has, and each one's configuration.

use super::ports::{self, PortLocks, REST_FIRST, RPC_FIRST};
use super::settings::{explicit, for_all, make_folder};
use crate::args::UpArgs;
use crate::certificates;
use crate::connect::credentials;
use crate::exit::Failure;
use crate::files::{CoordinatorPlace, Layout, ProcessEntry, here, layout_path, read_json, write_json};
use crate::random::SystemRandom;
use anyhow::Context;
use holdfast_common::NodeId;
use holdfast_common::clock::Random;
use holdfast_common::config::file::to_yaml;
use holdfast_common::config::peers::format_peers;
use holdfast_common::config::{ConfigOption, Configuration, options};
use std::path::{Path, PathBuf};

/// A cluster is secure for as long as its directory has this folder.
const CERTIFICATES: &str = "conf/certificates";

/// A process that `up` starts.
#[derive(Debug, Clone)]
pub struct ChildSpec {
    /// Its entry in `cluster.json`, with pid 0.
    pub entry: ProcessEntry,
    /// Its configuration file.
    pub config_file: PathBuf,
    /// Its settings.
    pub config: Configuration,
    /// Where it runs.
    pub working_dir: PathBuf,
}

/// The layout of a directory, as it is or newly made, with its ports held. `base` are the user's settings.
///
/// # Errors
/// If the flags or settings contradict what the directory holds or make no cluster, or the ports are taken.
pub fn settle(
    dir: &Path,
    args: &UpArgs,
    base: &Configuration,
    locks: &mut PortLocks,
) -> Result<Layout, Failure> {
    let existing: Option<Layout> = read_json(&layout_path(dir))?;
    let layout = match existing {
        Some(old) => {
            hold(&old, locks)?;
            reshaped(old, dir, args, base).map_err(Failure::usage)?
        }
        None => fresh(args, base, locks)?,
    };
    if layout.slots == 0 {
        let key = options::TM_SLOTS.info.key;
        return Err(Failure::usage(format!(
            "'{key}' is 0: a worker has at least one slot"
        )));
    }
    if args.secure {
        certificates::write(&dir.join(CERTIFICATES), &[], certificates::DAYS)?;
    }
    write_json(&layout_path(dir), &layout)?;
    Ok(layout)
}

/// Drops a coordinator that was removed from the cluster: no later start must wait for it.
///
/// # Errors
/// If the disk refuses.
pub fn forget(dir: &Path, coordinator: u64) -> anyhow::Result<()> {
    let path = layout_path(dir);
    let Some(mut layout) = read_json::<Layout>(&path)? else {
        return Ok(());
    };
    layout.coordinators.retain(|place| place.id != coordinator);
    write_json(&path, &layout)
}

/// Holds the ports of a layout.
///
/// # Errors
/// If one is in use; says which and what to do.
pub fn hold(layout: &Layout, locks: &mut PortLocks) -> Result<(), Failure> {
    ports::usable()?;
    for place in &layout.coordinators {
        for port in [place.rpc_port, place.rest_port] {
            if !locks.take(port) {
                return Err(Failure::error(format!(
                    "port {port} of coordinator {} is in use by another program. The cluster's log names this port, so it \
                     cannot be changed here: stop that program and start again",
                    place.id
                )));
            }
        }
    }
    Ok(())
}

/// An existing layout under the flags of another start, and the settings if they are given anew. Workers come and go;
/// coordinators do not.
fn reshaped(mut layout: Layout, dir: &Path, args: &UpArgs, base: &Configuration) -> Result<Layout, String> {
    let count = u32::try_from(layout.coordinators.len()).unwrap_or(u32::MAX);
    if args.coordinators.is_some_and(|wanted| wanted != count) {
        return Err(format!(
            "the cluster in {} has {count} coordinators; `holdfast members` changes them while it runs, --coordinators does \
             not. Leave the flag out, or choose another directory",
            dir.display()
        ));
    }
    layout.workers = args.workers.unwrap_or(layout.workers);
    // Settings that are kept from an earlier start do not go over a flag that came after them.
    let configured = args
        .config
        .as_ref()
        .and_then(|_| explicit(base, &options::TM_SLOTS));
    layout.slots = args.slots.or(configured).unwrap_or(layout.slots);
    if !layout.working_dir.is_dir() {
        // The folder was moved or deleted, perhaps with this cluster in it.
        layout.working_dir = here();
    }
    Ok(layout)
}

fn fresh(args: &UpArgs, base: &Configuration, locks: &mut PortLocks) -> Result<Layout, Failure> {
    let count = args.coordinators.unwrap_or(3);
    // The first coordinator gets the port that the user has set, the others those behind it.
    let first = |option: &ConfigOption<u16>, default: u16| {
        explicit(base, option).filter(|port| *port > 0).unwrap_or(default)
    };
    let rest = locks.pick(first(&options::REST_PORT, REST_FIRST), count as usize)?;
    let rpc = locks.pick(first(&options::JOBMANAGER_PORT, RPC_FIRST), count as usize)?;
    let places = rest.into_iter().zip(rpc).zip(1..);
    Ok(Layout {
        name: format!("local-{:08x}", SystemRandom.next_u64() >> 32),
        coordinators: places
            .map(|((rest_port, rpc_port), id)| CoordinatorPlace {
                id,
                rpc_port,
                rest_port,
            })
            .collect(),
        workers: args.workers.unwrap_or(3),
        slots: args
            .slots
            .or_else(|| explicit(base, &options::TM_SLOTS))
            .unwrap_or(2),
        working_dir: here(),
    })
}

/// Every process of a layout. `dir` must be absolute.
///
/// # Errors
/// If a setting is refused, which means that this function is wrong.
pub fn children(dir: &Path, layout: &Layout, base: &Configuration) -> Result<Vec<ChildSpec>, Failure> {
    let common = common_settings(dir, layout, base)?;
    let mut specs = Vec::new();
    for place in &layout.coordinators {
        let name = format!("coordinator-{}", place.id);
        let data_dir = dir.join(&name);
        let own = [
            (options::RAFT_ID.info.key, place.id.to_string()),
            (options::STORAGE_DIR.info.key, data_dir.display().to_string()),
            (options::JOBMANAGER_ADDRESS.info.key, "127.0.0.1".to_owned()),
            (options::JOBMANAGER_PORT.info.key, place.rpc_port.to_string()),
            (options::REST_ADDRESS.info.key, "127.0.0.1".to_owned()),
            (options::REST_PORT.info.key, place.rest_port.to_string()),
        ];
        let entry = ProcessEntry {
            role: "coordinator".to_owned(),
            id: place.id,
            pid: 0,
            rpc: Some(place.rpc()),
            rest: Some(place.rest()),
            resource_id: None,
            data_dir: data_dir.display().to_string(),
            log: log_path(dir, &name),
        };
        specs.push(child(dir, layout, &name, entry, with(&common, &own)?));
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
            resource_id: Some(name.clone()),
            data_dir: data_dir.display().to_string(),
            log: log_path(dir, &name),
        };
        specs.push(child(dir, layout, &name, entry, with(&common, &own)?));
    }
    Ok(specs)
}

fn log_path(dir: &Path, name: &str) -> String {
    dir.join("log").join(format!("{name}.log")).display().to_string()
}

fn child(dir: &Path, layout: &Layout, name: &str, entry: ProcessEntry, config: Configuration) -> ChildSpec {
    ChildSpec {
        entry,
        config_file: dir.join("conf").join(format!("{name}.yaml")),
        config,
        working_dir: layout.working_dir.clone(),
    }
}

/// What all processes share: the user's settings, and where the cluster is.
fn common_settings(dir: &Path, layout: &Layout, base: &Configuration) -> Result<Configuration, Failure> {
    let list = |address: fn(&CoordinatorPlace) -> String| {
        format_peers(
            &layout
                .coordinators
                .iter()
                .map(|place| (NodeId(place.id), address(place)))
                .collect(),
        )
    };
    let mut settings = vec![
        (options::RAFT_PEERS.info.key, list(CoordinatorPlace::rpc)),
        (options::RAFT_REST_PEERS.info.key, list(CoordinatorPlace::rest)),
    ];
    if !base.is_set(options::CLUSTER_NAME.info.key) {
        settings.push((options::CLUSTER_NAME.info.key, layout.name.clone()));
    }
    if !base.is_set(options::CHECKPOINT_DIR.info.key) {
        let url = format!("file://{}", dir.join("checkpoints").display());
        settings.push((options::CHECKPOINT_DIR.info.key, url));
    }
    let mut common = with(&for_all(base)?, &settings)?;
    if dir.join(CERTIFICATES).exists() {
        common.merge(&certificates::settings(&dir.join(CERTIFICATES))?);
    }
    Ok(common)
}

fn with(base: &Configuration, settings: &[(&str, String)]) -> Result<Configuration, Failure> {
    let mut config = base.clone();
    for (key, value) in settings {
        config
            .set(key, value)
            .map_err(|e| Failure::error(e.to_string()))?;
    }
    Ok(config)
}

/// Writes every process's configuration, and makes the directories.
///
/// # Errors
/// If the disk refuses.
pub fn write(dir: &Path, specs: &[ChildSpec]) -> Result<(), Failure> {
    make_folder(dir)?;
    if let Some(spec) = specs.first() {
        credentials::keep(dir, &spec.config, &spec.working_dir)?;
    }
    for part in ["log", "checkpoints"] {
        let path = dir.join(part);
        std::fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
    }
    for spec in specs {
        let data_dir = Path::new(&spec.entry.data_dir);
        std::fs::create_dir_all(data_dir).with_context(|| format!("cannot make {}", data_dir.display()))?;
        std::fs::write(&spec.config_file, to_yaml(&spec.config))
            .with_context(|| format!("cannot write {}", spec.config_file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn args(coordinators: Option<u32>, workers: Option<u32>) -> UpArgs {
        UpArgs {
            coordinators,
            workers,
            slots: None,
            dir: PathBuf::new(),
            jobs: Vec::new(),
            detach: false,
            config: None,
            no_restart: false,
            relays: false,
            secure: false,
        }
    }

    fn layout() -> Layout {
        Layout {
            name: "local-1".into(),
            coordinators: (1..=3)
                .map(|id| CoordinatorPlace {
                    id,
                    rpc_port: 7100 + id as u16,
                    rest_port: 8080 + id as u16,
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
        let specs = children(Path::new("/d"), &layout(), &base).unwrap();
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
        let changed = reshaped(layout(), Path::new("/d"), &args(None, Some(5)), &none).unwrap();
        assert_eq!((changed.workers, changed.coordinators.len()), (5, 3));
        assert_eq!(
            reshaped(layout(), Path::new("/d"), &args(Some(3), None), &none).unwrap(),
            layout()
        );
        assert!(
            reshaped(layout(), Path::new("/d"), &args(Some(5), None), &none)
                .unwrap_err()
                .contains("holdfast members")
        );
    }

    #[test]
    fn a_layout_keeps_its_ports() {
        let dir = tempfile::tempdir().unwrap();
        let none = Configuration::new();
        let mut locks = PortLocks::default();
        let first = settle(dir.path(), &args(Some(1), None), &none, &mut locks).unwrap();
        assert!(
            settle(dir.path(), &args(None, None), &none, &mut PortLocks::default()).is_err(),
            "its ports are held"
        );
        drop(locks);
        let second = settle(dir.path(), &args(None, None), &none, &mut PortLocks::default()).unwrap();
        assert_eq!(first, second);
        assert_eq!(first.working_dir, std::env::current_dir().unwrap());
    }

    #[test]
    fn slots_are_the_flags_then_the_files_then_what_they_were() {
        let nine = settings(&[("taskmanager.numberOfTaskSlots", "9")]);
        let with = |slots: Option<u32>, config: bool| UpArgs {
            slots,
            config: config.then(|| PathBuf::from("holdfast.yaml")),
            ..args(Some(1), None)
        };
        let fresh = |args: &UpArgs| fresh(args, &nine, &mut PortLocks::default()).unwrap().slots;
        assert_eq!(fresh(&with(None, true)), 9);
        assert_eq!(fresh(&with(Some(4), true)), 4);
        let again = |args: UpArgs| {
            let args = UpArgs {
                coordinators: None,
                ..args
            };
            reshaped(layout(), Path::new("/d"), &args, &nine).unwrap().slots
        };
        assert_eq!(again(with(None, true)), 9);
        assert_eq!(again(with(Some(4), true)), 4);
        assert_eq!(again(with(None, false)), 2, "settings of an earlier start");
        let dir = tempfile::tempdir().unwrap();
        let no_slots = with(Some(0), true);
        let refused = settle(dir.path(), &no_slots, &nine, &mut PortLocks::default()).unwrap_err();
        assert!(
            refused.message.contains("at least one slot"),
            "{}",
            refused.message
        );
        assert!(!layout_path(dir.path()).exists());
    }

    #[test]
    fn a_removed_coordinator_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        forget(dir.path(), 2).unwrap();
        assert!(!layout_path(dir.path()).exists());
        write_json(&layout_path(dir.path()), &layout()).unwrap();
        forget(dir.path(), 2).unwrap();
        let left: Layout = read_json(&layout_path(dir.path())).unwrap().unwrap();
        let ids: Vec<u64> = left.coordinators.iter().map(|place| place.id).collect();
        assert_eq!(ids, [1, 3]);
        assert_eq!(left.workers, 2);
    }

    #[test]
    fn a_working_directory_stays_unless_it_is_gone() {
        let none = Configuration::new();
        let again = |layout| reshaped(layout, Path::new("/d"), &args(None, None), &none).unwrap();
        assert_eq!(again(layout()).working_dir, std::env::temp_dir());
        let gone = Layout {
            working_dir: "/nonexistent/project".into(),
            ..layout()
        };
        assert_eq!(again(gone).working_dir, std::env::current_dir().unwrap());
    }
}
