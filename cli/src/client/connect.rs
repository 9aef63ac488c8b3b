//! Which coordinators a command talks to: those of a flag, the environment, the default directory, `connect` or the package.

use crate::args::{ClusterTarget, DEFAULT_DIR};
use crate::error::CliError;
use crate::machine::{self, RememberedCluster};
use crate::setup::config::load_file;
use holdfast_common::config::{Configuration, options};
use holdfast_local::files::{ClusterLayout, layout_path, read_json};
use holdfast_rest::client::{
    CLIENT_CONFIG_VARIABLE, RestClient, RestCredentials, UnreachableWarning, configured_token,
};
use holdfast_runtime::security::keys::KeyRing;
use holdfast_runtime::security::{Endpoint, read_tokens};
use holdfast_runtime::tls::TlsContext;
use std::path::{Path, PathBuf};

/// Environment variable with REST addresses.
pub const REST_VARIABLE: &str = "HOLDFAST_REST";

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidRestAddress {
    #[error("invalid REST address '{0}'; expected http://host:port")]
    Malformed(String),
    #[error("no REST address was given; expected http://host:port[,…]")]
    Empty,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AddressSource {
    Addresses(String),
    Directory(PathBuf),
}

fn source(target: &ClusterTarget, variable: Option<String>) -> AddressSource {
    if let Some(rest) = &target.rest {
        return AddressSource::Addresses(rest.clone());
    }
    if let Some(dir) = &target.dir {
        return AddressSource::Directory(dir.clone());
    }
    match variable.filter(|v| !v.trim().is_empty()) {
        Some(rest) => AddressSource::Addresses(rest),
        None => AddressSource::Directory(PathBuf::from(DEFAULT_DIR)),
    }
}

/// Whether a flag or the environment names the cluster.
pub fn is_named(target: &ClusterTarget) -> bool {
    target.rest.is_some() || target.dir.is_some() || std::env::var_os(REST_VARIABLE).is_some()
}

/// Where the processes run, if the cluster is that of a directory.
pub fn working_dir(target: &ClusterTarget) -> Option<PathBuf> {
    let AddressSource::Directory(dir) = source(target, std::env::var(REST_VARIABLE).ok()) else {
        return None;
    };
    let layout = read_json::<ClusterLayout>(&layout_path(&dir)).ok()??;
    Some(layout.working_dir)
}

/// A client for the cluster that is meant.
///
/// # Errors
/// If no address is found.
pub fn connect(target: &ClusterTarget) -> Result<RestClient, CliError> {
    match source(target, std::env::var(REST_VARIABLE).ok()) {
        AddressSource::Addresses(text) => {
            let addresses = parse_addresses(&text).map_err(CliError::invalid)?;
            let is_known = |cluster: &RememberedCluster| addresses.iter().all(|a| cluster.addresses.contains(a));
            let remembered = default_cluster().ok().flatten().filter(is_known);
            let credentials = match remembered {
                Some(cluster) if !has_token_variable() && variable(CLIENT_CONFIG_VARIABLE).is_none() => cluster.credentials()?,
                _ => environment_credentials(text.contains("https://"))?,
            };
            Ok(RestClient::new(addresses, credentials))
        }
        AddressSource::Directory(dir) => {
            let remembered = match target.dir {
                Some(_) => RememberedCluster::of_directory(&dir)?,
                None => default_cluster()?,
            };
            match remembered {
                Some(cluster) if has_token_variable() => Ok(cluster.client(environment_credentials(true)?)),
                Some(cluster) if cluster.is_worker_only() => Err(CliError::error(
                    "this machine has only a token for workers: run `holdfast connect HOST --token-file admin.token`, or set \
                     HOLDFAST_TOKEN_FILE",
                )),
                Some(cluster) => cluster.credentials().map(|credentials| cluster.client(credentials)),
                None => Ok(holdfast_local::connect::client(&dir)?),
            }
        }
    }
    .map(|client| client.on_unreachable(warn_unreachable))
}

/// The cluster of a command that names none. `None` leaves it to the default directory's local cluster.
fn default_cluster() -> Result<Option<RememberedCluster>, CliError> {
    let dir = Path::new(DEFAULT_DIR);
    if !dir.exists() {
        return RememberedCluster::of_user()?
            .map_or_else(RememberedCluster::of_package, |cluster| Ok(Some(cluster)));
    }
    match RememberedCluster::of_directory(dir)? {
        Some(cluster) if cluster.is_worker_only() => Ok(RememberedCluster::of_user()?.or(Some(cluster))),
        found => Ok(found),
    }
}

fn warn_unreachable(warning: UnreachableWarning<'_>) {
    notify!(
        "no coordinator is listening at {} ({}); retrying for up to {} s. Use --rest http://HOST:PORT, --dir DIR \
         or {REST_VARIABLE} to select another cluster",
        warning.endpoints.join(", "),
        warning.reason,
        warning.retry_for.as_secs()
    );
}

/// `http://host:port`, `https://host:port` or `host:port`, separated by commas.
pub(crate) fn parse_addresses(text: &str) -> Result<Vec<String>, InvalidRestAddress> {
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
            return Err(InvalidRestAddress::Malformed(part.to_owned()));
        }
        addresses.push(bare.to_owned());
    }
    if addresses.is_empty() {
        return Err(InvalidRestAddress::Empty);
    }
    Ok(addresses)
}

const TOKEN_VARIABLE: &str = "HOLDFAST_TOKEN";

const TOKEN_FILE_VARIABLE: &str = "HOLDFAST_TOKEN_FILE";

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn has_token_variable() -> bool {
    variable(TOKEN_VARIABLE)
        .or_else(|| variable(TOKEN_FILE_VARIABLE))
        .is_some()
}

/// The credentials for a cluster that is named by its addresses.
fn environment_credentials(is_https: bool) -> Result<RestCredentials, CliError> {
    let config = match variable(CLIENT_CONFIG_VARIABLE) {
        Some(file) => load_file(Path::new(&file))?.config,
        None => Configuration::new(),
    };
    let keys = match (variable(TOKEN_VARIABLE), variable(TOKEN_FILE_VARIABLE)) {
        (Some(token), _) => KeyRing::parse(&token).ok(),
        (None, Some(file)) => KeyRing::read(Path::new(&file)).ok(),
        (None, None) if config.is_set(options::KEY_FILE.info.key) => {
            return Ok(RestCredentials::from_config(&config)?);
        }
        (None, None) => None,
    };
    if let Some(keys) = keys {
        return machine::credentials(&keys, &config);
    }
    let token = match (variable(TOKEN_VARIABLE), variable(TOKEN_FILE_VARIABLE)) {
        (Some(token), _) => Some(token.trim().to_owned()),
        (None, Some(file)) => read_tokens(TOKEN_FILE_VARIABLE, &file)?.into_iter().next(),
        (None, None) => configured_token(&config)?,
    };
    let tls = match is_https {
        true => Some(TlsContext::load(Endpoint::Rest, &config)?),
        false => TlsContext::if_enabled(Endpoint::Rest, &config)?,
    };
    Ok(RestCredentials { tls, token })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::args::OutputFormat;

    fn target(dir: Option<&str>, rest: Option<&str>) -> ClusterTarget {
        ClusterTarget {
            dir: dir.map(PathBuf::from),
            rest: rest.map(str::to_owned),
            output: OutputFormat::Table,
        }
    }

    #[test]
    fn flags_go_before_the_environment() {
        let variable = || Some("127.0.0.1:1".to_owned());
        assert_eq!(
            source(&target(None, Some("a:1")), variable()),
            AddressSource::Addresses("a:1".into())
        );
        assert_eq!(
            source(&target(Some("d"), None), variable()),
            AddressSource::Directory("d".into())
        );
        assert_eq!(
            source(&target(None, None), variable()),
            AddressSource::Addresses("127.0.0.1:1".into())
        );
        assert_eq!(
            source(&target(None, None), None),
            AddressSource::Directory(DEFAULT_DIR.into())
        );
    }

    #[test]
    fn addresses_are_read_with_and_without_a_scheme() {
        assert_eq!(parse_addresses("http://a:1/, b:2 ,").unwrap(), ["a:1", "b:2"]);
        for bad in ["", "a", ":1", "a:0", "a:x", "ftp://a:1", "http://a:1/v1"] {
            assert!(parse_addresses(bad).is_err(), "{bad}");
        }
    }
}
