//! `key`: creates a cluster's key, and rotates it.

mod kubernetes_secret;

use crate::args::KeyCommand;
use crate::client::connect::REST_VARIABLE;
use crate::error::CliError;
use crate::machine;
use crate::output::console::print;
use holdfast_local::exit::Exit;
use holdfast_local::keys::{self, key_path};
use holdfast_rest::client::{RestClient, RestCredentials, RestRequest};
use holdfast_runtime::security::keys::{KeyKind, KeyRing};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A process reloads its key, and reports it, within a few seconds.
const REPORT_WAIT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn key(command: &KeyCommand) -> Result<Exit, CliError> {
    match command {
        KeyCommand::Create {
            kubernetes_secret: Some(name),
            ..
        } => kubernetes_secret::create(name).await?,
        KeyCommand::Create { dir, .. } => create(&directory(dir.as_deref())?)?,
        KeyCommand::Add { dir, token_file } => add(&directory(dir.as_deref())?, token_file.as_deref())?,
        KeyCommand::Retire { dir, rest, force } => {
            retire(&directory(dir.as_deref())?, rest.as_deref(), *force).await?
        }
    }
    Ok(Exit::Ok)
}

fn directory(given: Option<&Path>) -> Result<PathBuf, CliError> {
    let dir = given
        .map(Path::to_owned)
        .or_else(machine::keys_dir)
        .ok_or_else(|| {
            CliError::usage(
                "found no files of `holdfast init` or `holdfast join`; name the directory that has the key",
            )
        })?;
    std::path::absolute(dir).map_err(CliError::invalid)
}

fn present_keys(dir: &Path) -> Result<KeyRing, CliError> {
    let found = keys::read(dir)?.filter(|keys| matches!(keys.kind(), KeyKind::Cluster | KeyKind::Worker));
    found.ok_or_else(|| {
        let dir = dir.display();
        CliError::usage(format!(
            "{dir} has no join.token or worker.token; name the directory of 'security.key-file'"
        ))
    })
}

fn create(dir: &Path) -> Result<(), CliError> {
    let keys = keys::create(dir)?;
    print(&format!(
        "the key {} is in {dir}\n\
         processes: copy {key} to each machine, and set 'security.key-file' to it\n\
         commands:  holdfast connect HOST --token-file {dir}/admin.token\n",
        keys.ids().join(", "),
        key = key_path(dir, keys.kind()).display(),
        dir = dir.display()
    ));
    Ok(())
}

fn add(dir: &Path, token_file: Option<&Path>) -> Result<(), CliError> {
    let present = present_keys(dir)?;
    let new = match token_file {
        Some(file) => KeyRing::read(file)?,
        // A repeated command must not begin a second rotation.
        None if present.ids().len() > 1 => present.clone(),
        None => KeyRing::generate().map_err(CliError::failed)?,
    };
    let usable = new
        .derive(present.kind())
        .filter(|_| token_file.is_some() || present.kind() == KeyKind::Cluster);
    let keys = present.merged(&usable.ok_or_else(|| {
        let needed = present.kind().file_name();
        CliError::usage(format!(
            "this machine needs the new {needed}; pass it with --token-file"
        ))
    })?);
    let is_repeat = keys == present && keys.ids().len() > 1;
    if keys.ids().len() == present.ids().len() && !is_repeat {
        return Err(CliError::usage(
            "the file has no new key; run `holdfast key add` on one machine, and copy its file after that",
        ));
    }
    keys::write(dir, &keys)?;
    print(&format!(
        "this machine accepts the keys {}\n",
        keys.ids().join(" and ")
    ));
    if token_file.is_none() {
        print(&format!(
            "1. copy {dir}/join.token (or worker.token) to each other machine, and there: holdfast key add --token-file FILE\n\
             2. give clients the new admin.token, read-only.token and ca.pem of {dir}\n\
             3. on each machine: holdfast key retire\n",
            dir = dir.display()
        ));
    }
    Ok(())
}

async fn retire(dir: &Path, rest: Option<&str>, is_forced: bool) -> Result<(), CliError> {
    let present = present_keys(dir)?;
    let newest = present.without_older();
    if newest != present && !is_forced {
        let client = RestClient::new(addresses(dir, rest)?, RestCredentials::from_keys(&present)?);
        require_everywhere(&client, &newest.ids().concat()).await?;
    }
    keys::write(dir, &newest)?;
    print(&format!(
        "this machine accepts only the key {}\n",
        newest.ids().concat()
    ));
    Ok(())
}

fn addresses(dir: &Path, rest: Option<&str>) -> Result<Vec<String>, CliError> {
    let named = rest
        .map(str::to_owned)
        .or_else(|| std::env::var(REST_VARIABLE).ok());
    match (named, machine::settings_of(dir)) {
        (Some(text), _) => crate::client::connect::parse_addresses(&text).map_err(CliError::invalid),
        (None, Some(config)) => Ok(machine::rest_addresses(&config)),
        (None, None) => Err(CliError::usage(
            "the cluster must confirm that every process has the new key; name a coordinator with --rest HOST:PORT",
        )),
    }
}

async fn require_everywhere(client: &RestClient, id: &str) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        let response = client.call(&RestRequest::get("/v1/security/keys")).await?;
        let processes = response["processes"].as_object().into_iter().flatten();
        let behind = Vec::from_iter(
            processes
                .filter(|(_, key)| key.as_str() != Some(id))
                .map(|(name, _)| name.as_str()),
        );
        if behind.is_empty() {
            return Ok(());
        }
        if began.elapsed() > REPORT_WAIT {
            return Err(CliError::error(format!(
                "nothing was changed, because these processes do not report the key {id}: {}. Run `holdfast key add \
                 --token-file FILE` on their machines, start those that are down, or lock them out with --force",
                behind.join(", ")
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
