//! How a client reaches the cluster of a directory: its REST addresses and its credentials.

use crate::files::{SupervisorFile, processes, read_json, supervisor_path};
use crate::{IoContext, LocalError, Result, pids};
use holdfast_common::config::Configuration;
use holdfast_common::config::file::{ParsedFile, decode, parse, to_yaml};
use holdfast_common::config::load::{assemble, in_order};
use holdfast_rest::client::{RestClient, RestCredentials};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

/// The `security.*` settings of a cluster that `up` started, below its directory.
const SECURITY_FILE: &str = "conf/security.yaml";

/// The credentials for the coordinators of a local cluster.
///
/// # Errors
/// If its certificates or tokens cannot be read.
pub fn credentials(dir: &Path) -> Result<RestCredentials> {
    Ok(RestCredentials::from_config(&security_settings(dir)?)?)
}

/// Writes the `security.*` settings of a process down for commands, which may run in another folder than it does.
///
/// # Errors
/// If the file cannot be written.
pub fn store_security_settings(dir: &Path, config: &Configuration, working_dir: &Path) -> Result<()> {
    let mut stored = Configuration::new();
    for (key, value) in config.iter().filter(|(key, _)| key.starts_with("security.")) {
        match key.ends_with("store") || key.ends_with("-file") {
            true => stored.set(key, &working_dir.join(value).to_string_lossy())?,
            false => stored.set(key, value)?,
        }
    }
    let file = dir.join(SECURITY_FILE);
    let written = match stored.iter().next() {
        // `up --detach` reads the file while its supervisor comes by here.
        Some(_) if std::fs::read_to_string(&file).is_ok_and(|text| text == to_yaml(&stored)) => Ok(()),
        Some(_) => std::fs::write(&file, to_yaml(&stored)),
        None if file.exists() => std::fs::remove_file(&file),
        None => Ok(()),
    };
    written.io_context(|| format!("failed to write {}", file.display()))
}

/// The settings that [`store_security_settings`] has written; empty for a cluster without security.
///
/// # Errors
/// If the file cannot be read or is invalid.
pub fn security_settings(dir: &Path) -> Result<Configuration> {
    let path = dir.join(SECURITY_FILE);
    if !path.exists() {
        return Ok(Configuration::new());
    }
    let load = || -> Result<Configuration, Box<dyn std::error::Error + Send + Sync>> {
        let text = decode(&std::fs::read(&path)?)?;
        let ParsedFile { entries, mut errors } = parse(&path.display().to_string(), &text)?;
        let (loaded, invalid) = assemble(&entries);
        errors.extend(invalid);
        match errors.is_empty() {
            true => Ok(loaded.config),
            false => Err(in_order(errors).into()),
        }
    };
    load().map_err(|source| LocalError::SettingsFile { path, source })
}

/// For a connection on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A client for the cluster of a directory.
///
/// # Errors
/// If none runs there, or its certificates or tokens cannot be read.
pub fn client(dir: &Path) -> Result<RestClient> {
    Ok(RestClient::new(rest_addresses(dir)?, credentials(dir)?))
}

/// REST addresses of the coordinators of a directory.
///
/// # Errors
/// If there is no running cluster in it.
pub fn rest_addresses(dir: &Path) -> Result<Vec<String>> {
    let addresses: Vec<String> = processes(dir)?.into_iter().filter_map(|p| p.rest).collect();
    if addresses.is_empty() || is_dead(dir) && !addresses.iter().any(|a| accepts_connections(a)) {
        return Err(LocalError::NotRunning { dir: dir.to_owned() });
    }
    Ok(addresses)
}

/// Whether something takes connections there: processes that this one cannot see may run, as in another container.
fn accepts_connections(address: &str) -> bool {
    let addresses = address.to_socket_addrs().into_iter().flatten();
    addresses
        .into_iter()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

/// Whether everything that `up` had started there is gone without a word, as after the machine was switched off.
fn is_dead(dir: &Path) -> bool {
    let file = read_json::<SupervisorFile>(&supervisor_path(dir)).ok().flatten();
    let Some(file) = file.filter(|file| !file.children.is_empty()) else {
        return false;
    };
    let children = file.children.into_iter().map(|(_, identity)| identity);
    !children.chain([file.supervisor]).any(pids::alive)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::files::{ProcessIdentity, cluster_path, write_json};

    #[test]
    fn a_cluster_that_went_with_its_machine_does_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let rest = serde_json::json!({"role": "coordinator", "id": 1, "pid": 7, "rest": "127.0.0.1:1", "data_dir": "", "log": ""});
        write_json(
            &cluster_path(dir.path()),
            &serde_json::json!({ "processes": [rest] }),
        )
        .unwrap();
        assert_eq!(rest_addresses(dir.path()).unwrap(), ["127.0.0.1:1"]);
        let supervised = |identity: ProcessIdentity| {
            let file = SupervisorFile {
                supervisor: ProcessIdentity::default(),
                children: vec![("coordinator".to_owned(), identity)],
                lock: None,
                given_up: Vec::new(),
            };
            write_json(&supervisor_path(dir.path()), &file).unwrap();
            rest_addresses(dir.path()).is_ok()
        };
        assert!(supervised(pids::identify(std::process::id())));
        assert!(!supervised(ProcessIdentity::default()));
    }

    #[test]
    fn a_directory_without_a_cluster_says_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let failure = rest_addresses(dir.path()).unwrap_err();
        assert!(failure.to_string().contains("holdfast up --dir"), "{failure}");
    }
}
