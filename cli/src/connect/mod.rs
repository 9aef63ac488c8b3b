//! Which coordinators a command talks to: flag, directory, environment, or the default directory.

pub mod credentials;

use crate::args::{DEFAULT_DIR, Target};
use crate::exit::Failure;
use crate::files::{ClusterFile, SupervisorFile, cluster_path, read_json, supervisor_path};
use crate::pids;
use holdfast_rest::client::{RestClient, UnreachableWarning};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Environment variable with REST addresses.
pub const REST_VARIABLE: &str = "HOLDFAST_REST";
/// For a connection on this machine.
const DIAL_DEADLINE: Duration = Duration::from_millis(500);

/// Where the addresses come from.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    Addresses(String),
    Directory(PathBuf),
}

fn source(target: &Target, variable: Option<String>) -> Source {
    if let Some(rest) = &target.rest {
        return Source::Addresses(rest.clone());
    }
    if let Some(dir) = &target.dir {
        return Source::Directory(dir.clone());
    }
    match variable.filter(|v| !v.trim().is_empty()) {
        Some(rest) => Source::Addresses(rest),
        None => Source::Directory(PathBuf::from(DEFAULT_DIR)),
    }
}

/// A client for the cluster that is meant.
///
/// # Errors
/// If no address is found.
pub fn connect(target: &Target) -> Result<RestClient, Failure> {
    match source(target, std::env::var(REST_VARIABLE).ok()) {
        Source::Addresses(text) => {
            let addresses = parse_addresses(&text).map_err(Failure::usage)?;
            Ok(RestClient::new(
                addresses,
                credentials::of_environment(text.contains("https://"))?,
            ))
        }
        Source::Directory(dir) => client_of(&dir),
    }
    .map(|client| client.on_unreachable(warn_unreachable))
}

fn warn_unreachable(warning: UnreachableWarning<'_>) {
    say!(
        "no coordinator listens at {} ({}); still trying, for {} s in all. --rest http://HOST:PORT, --dir DIR or {REST_VARIABLE} name \
         another cluster",
        warning.endpoints.join(", "),
        warning.reason,
        warning.retry_for.as_secs()
    );
}

/// A client for the cluster of a directory.
///
/// # Errors
/// If none runs there, or its certificates or tokens cannot be read.
pub fn client_of(dir: &Path) -> Result<RestClient, Failure> {
    Ok(RestClient::new(
        of_directory(dir)?,
        credentials::of_directory(dir)?,
    ))
}

/// REST addresses of the coordinators of a directory.
///
/// # Errors
/// If there is no running cluster in it.
pub fn of_directory(dir: &Path) -> Result<Vec<String>, Failure> {
    let path = cluster_path(dir);
    let file: Option<ClusterFile> = read_json(&path)?;
    let addresses: Vec<String> = file
        .into_iter()
        .flat_map(|f| f.processes)
        .filter_map(|p| p.rest)
        .collect();
    if addresses.is_empty() || is_dead(dir) && !addresses.iter().any(|a| is_taken(a)) {
        return Err(Failure::error(format!(
            "no cluster runs in {}: start one with `holdfast up --dir {}`, or name one with --rest or {REST_VARIABLE}",
            dir.display(),
            dir.display()
        )));
    }
    Ok(addresses)
}

/// Whether something takes connections there: processes that this one cannot see may run, as in another container.
fn is_taken(address: &str) -> bool {
    let addresses = address.to_socket_addrs().into_iter().flatten();
    addresses
        .into_iter()
        .any(|address| TcpStream::connect_timeout(&address, DIAL_DEADLINE).is_ok())
}

/// Whether everything that `up` had started there is gone without a word, as after the machine was switched off.
fn is_dead(dir: &Path) -> bool {
    let file = read_json::<SupervisorFile>(&supervisor_path(dir)).ok().flatten();
    let Some(file) = file.filter(|file| !file.children.is_empty()) else {
        return false;
    };
    let children = file.children.into_iter().map(|(_, stamp)| stamp);
    !children.chain([file.supervisor]).any(pids::alive)
}

/// `http://host:port`, `https://host:port` or `host:port`, separated by commas.
fn parse_addresses(text: &str) -> Result<Vec<String>, String> {
    let mut addresses = Vec::new();
    for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let bare = part
            .strip_prefix("http://")
            .or(part.strip_prefix("https://"))
            .unwrap_or(part)
            .trim_end_matches('/');
        let port = bare
            .rsplit_once(':')
            .filter(|(host, _)| !host.is_empty())
            .map(|(_, port)| port.parse::<u16>());
        if bare.contains("//") || bare.contains('/') || !matches!(port, Some(Ok(1..))) {
            return Err(format!("'{part}' is no REST address: expected http://host:port"));
        }
        addresses.push(bare.to_owned());
    }
    if addresses.is_empty() {
        return Err("no REST address was given: expected http://host:port[,…]".to_owned());
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::args::Output;
    use crate::files::{PidStamp, write_json};

    fn target(dir: Option<&str>, rest: Option<&str>) -> Target {
        Target {
            dir: dir.map(PathBuf::from),
            rest: rest.map(str::to_owned),
            output: Output::Table,
        }
    }

    #[test]
    fn flags_go_before_the_environment() {
        let variable = || Some("127.0.0.1:1".to_owned());
        assert_eq!(
            source(&target(None, Some("a:1")), variable()),
            Source::Addresses("a:1".into())
        );
        assert_eq!(
            source(&target(Some("d"), None), variable()),
            Source::Directory("d".into())
        );
        assert_eq!(
            source(&target(None, None), variable()),
            Source::Addresses("127.0.0.1:1".into())
        );
        assert_eq!(
            source(&target(None, None), None),
            Source::Directory(DEFAULT_DIR.into())
        );
    }

    #[test]
    fn addresses_are_read_with_and_without_a_scheme() {
        assert_eq!(parse_addresses("http://a:1/, b:2 ,").unwrap(), ["a:1", "b:2"]);
        for bad in ["", "a", ":1", "a:0", "a:x", "ftp://a:1", "http://a:1/v1"] {
            assert!(parse_addresses(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_cluster_that_went_with_its_machine_does_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let rest = serde_json::json!({"role": "coordinator", "id": 1, "pid": 7, "rest": "127.0.0.1:1", "data_dir": "", "log": ""});
        write_json(
            &cluster_path(dir.path()),
            &serde_json::json!({ "processes": [rest] }),
        )
        .unwrap();
        assert_eq!(of_directory(dir.path()).unwrap(), ["127.0.0.1:1"]);
        let supervised = |stamp: PidStamp| {
            let file = SupervisorFile {
                supervisor: PidStamp::default(),
                children: vec![("coordinator".to_owned(), stamp)],
                lock: None,
                given_up: Vec::new(),
            };
            write_json(&supervisor_path(dir.path()), &file).unwrap();
            of_directory(dir.path()).is_ok()
        };
        assert!(supervised(pids::stamp(std::process::id())));
        assert!(!supervised(PidStamp::default()));
    }

    #[test]
    fn a_directory_without_a_cluster_says_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let failure = of_directory(dir.path()).unwrap_err();
        assert!(
            failure.message.contains("holdfast up --dir"),
            "{}",
            failure.message
        );
    }
}
