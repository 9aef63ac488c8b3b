//! `config check`: validates the settings as a start would, and prints them. It reaches a store only on request.

use crate::args::ConfigCheckArgs;
use crate::error::CliError;
use crate::output::console::print;
use crate::server::open_ports::{open_ports, refusal};
use crate::server::{ServerRole, own_address};
use crate::setup::config::load_coordinator;
use holdfast_common::config::peers::{TWO_MEMBERS, TWO_MEMBERS_ADVICE};
use holdfast_common::config::{Configuration, options, validation};
use holdfast_common::secrets;
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use holdfast_raft::{KnownMembers, PEER_LIST_ADVICE};
use holdfast_runner::{RunnerConfig, missing_runtimes};
use holdfast_storage::SnapshotStore;
use std::path::Path;

/// `config check`: what a start would refuse, then what is set, and what is missing.
///
/// # Errors
/// As [`load_coordinator`], and if a location that is tried cannot be snapshot storage.
pub fn check(args: &ConfigCheckArgs) -> Result<Exit, CliError> {
    let (loaded, warnings) = load_coordinator(&args.coordinator)?;
    holdfast_runtime::kerberos::install(&loaded.config).map_err(CliError::invalid)?;
    holdfast_zookeeper::check_settings(&loaded.config).map_err(CliError::invalid)?;
    for (key, value) in loaded.config.shown() {
        print(&format!("{key}: {value}\n"));
    }
    for (key, value) in &loaded.for_launcher {
        print(&format!("{key}: {}\n", secrets::shown(key, value)));
    }
    for warning in loaded.news().iter().chain(&warnings) {
        notify!("{warning}");
    }
    let roles = [ServerRole::Coordinator, ServerRole::Worker].into_iter();
    let open = Vec::from_iter(
        roles.filter_map(|role| open_ports(role, &own_address::completed(role, &loaded.config).ok()?)),
    );
    if !open.is_empty() && !loaded.config.get(&options::INSECURE)? {
        notify!(
            "warning: a new cluster does not start: {}",
            refusal(&open.join(" and "))
        );
    }
    for warning in membership_warnings(&loaded.config) {
        notify!("warning: {warning}");
    }
    for error in missing_runtimes(&RunnerConfig::from_configuration(&loaded.config)?) {
        notify!("warning: a worker on this machine cannot run all user-defined functions: {error}");
    }
    let missing = validation::missing(&loaded.config);
    if missing == [options::RAFT_ID.info.key] {
        notify!(
            "the configuration is complete for a worker; a coordinator also needs {}, unless just one of the peers is on \
             its machine",
            options::RAFT_ID.info.key
        );
    } else if !missing.is_empty() {
        notify!(
            "required for a coordinator but not set here (a worker needs no {}): {}. They can also come from -D, \
             HOLDFAST_… variables or `holdfast up`",
            options::RAFT_ID.info.key,
            missing.join(", ")
        );
    }
    if let Some(locations) = &args.try_storage {
        try_storage(&loaded.config, locations)?;
    }
    Ok(Exit::Ok)
}

/// The membership is known on the machine of a coordinator that has run.
fn membership_warnings(config: &Configuration) -> Vec<String> {
    // The peers of a machine that has joined are the members of that moment.
    let (Ok(listed), false) = (
        validation::peers(config),
        config.is_set(options::RAFT_VOTERS.info.key),
    ) else {
        return Vec::new();
    };
    let key = options::RAFT_PEERS.info.key;
    let data_dir = config.get_optional(&options::STORAGE_DIR).ok().flatten();
    let members = data_dir.and_then(|dir| KnownMembers::read(Path::new(&dir)));
    let difference = members.and_then(|members| members.difference(&listed));
    let warnings = [
        (listed.len() == 2).then(|| format!("{TWO_MEMBERS}; {TWO_MEMBERS_ADVICE} to {key}")),
        difference.map(|difference| {
            format!("{key} differs from the membership: it {difference}; {PEER_LIST_ADVICE}")
        }),
    ];
    warnings.into_iter().flatten().collect()
}

fn try_storage(config: &Configuration, given: &[String]) -> Result<(), CliError> {
    let locations = match given {
        [] => vec![config.get(&options::CHECKPOINT_DIR).map_err(CliError::invalid)?],
        _ => given.to_vec(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .io_context(|| "failed to start the runtime")?;
    for location in locations {
        let store = SnapshotStore::open(&location, config).map_err(CliError::failed)?;
        let checked = runtime.block_on(store.check_access());
        checked.map_err(|error| CliError::failed(error).context(format!("cannot use {}", store.url())))?;
        notify!(
            "{}: write, read, list, delete and create-if-absent work",
            store.url()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn two_peers_and_a_list_that_differs_from_the_members_are_warned_of() {
        let dir = tempfile::tempdir().unwrap();
        let warnings = |peers: &str| {
            let pairs = [
                (options::RAFT_PEERS.info.key, peers),
                (options::STORAGE_DIR.info.key, dir.path().to_str().unwrap()),
            ];
            membership_warnings(&Configuration::from_pairs(pairs).unwrap()).join("\n")
        };
        assert!(warnings("1@a:1,2@b:1").contains("tolerate no failure"));
        assert_eq!(warnings("1@a:1,2@b:1,3@c:1"), "");
        std::fs::write(dir.path().join("members"), "1\n").unwrap();
        assert!(warnings("1@a:1,2@b:1,3@c:1").contains("has the non-members 2, 3"));
    }
}
