//! What a command shows to a secure cluster, and whom it believes: from the cluster's directory, or from the environment.

use crate::config_file::load_file;
use crate::exit::Failure;
use anyhow::Context;
use holdfast_common::config::Configuration;
use holdfast_common::config::file::to_yaml;
use holdfast_rest::client::{CLIENT_CONFIG_VARIABLE, RestCredentials, configured_token};
use holdfast_runtime::security::{Endpoint, SecurityError, read_tokens};
use holdfast_runtime::tls::TlsContext;
use std::path::Path;

const TOKEN_VARIABLE: &str = "HOLDFAST_TOKEN";
const TOKEN_FILE_VARIABLE: &str = "HOLDFAST_TOKEN_FILE";
/// The `security.*` settings of a cluster that `up` started, below its directory.
const KEPT: &str = "conf/security.yaml";

impl From<SecurityError> for Failure {
    fn from(error: SecurityError) -> Self {
        Self::usage(error.to_string())
    }
}

/// The credentials for the coordinators of a local cluster.
pub fn of_directory(dir: &Path) -> Result<RestCredentials, Failure> {
    Ok(RestCredentials::from_config(&kept(dir)?)?)
}

/// The credentials for a cluster that is named by its addresses.
pub fn of_environment(is_https: bool) -> Result<RestCredentials, Failure> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let config = match variable(CLIENT_CONFIG_VARIABLE) {
        Some(file) => load_file(Path::new(&file))?.config,
        None => Configuration::new(),
    };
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

/// What [`keep`] has written; nothing for an open cluster.
pub fn kept(dir: &Path) -> Result<Configuration, Failure> {
    let file = dir.join(KEPT);
    match file.exists() {
        true => Ok(load_file(&file)?.config),
        false => Ok(Configuration::new()),
    }
}

/// Writes the `security.*` settings of a process down for commands, which may run in another folder than it does.
pub fn keep(dir: &Path, config: &Configuration, working_dir: &Path) -> anyhow::Result<()> {
    let mut kept = Configuration::new();
    for (key, value) in config.iter().filter(|(key, _)| key.starts_with("security.")) {
        match key.ends_with("store") || key.ends_with("-file") {
            true => kept.set(key, &working_dir.join(value).to_string_lossy())?,
            false => kept.set(key, value)?,
        }
    }
    let file = dir.join(KEPT);
    let written = match kept.iter().next() {
        // `up --detach` reads the file while its supervisor comes by here.
        Some(_) if std::fs::read_to_string(&file).is_ok_and(|text| text == to_yaml(&kept)) => Ok(()),
        Some(_) => std::fs::write(&file, to_yaml(&kept)),
        None if file.exists() => std::fs::remove_file(&file),
        None => Ok(()),
    };
    written.with_context(|| format!("cannot write {}", file.display()))
}
