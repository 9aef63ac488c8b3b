//! `zookeeper gateway`: turns its flags into settings, and runs it as a server process.

use crate::args::GatewayArgs;
use crate::error::CliError;
use crate::server::{self, ServerRole};
use crate::setup::config;
use holdfast_common::config::file::ParsedFile;
use holdfast_common::config::{kubernetes, options};
use holdfast_local::exit::Exit;
use holdfast_local::{LocalError, files, layout};
use std::path::Path;

pub(super) fn gateway(args: &GatewayArgs) -> Result<Exit, CliError> {
    let base = args.dir.as_deref().map(local_settings).transpose()?;
    let loaded = config::load_over(
        base.unwrap_or_default(),
        args.process.config.as_deref(),
        &flags(args),
    )?;
    let peers = options::RAFT_PEERS.info.key;
    if !loaded.config.is_set(peers) && !kubernetes::applies(&loaded.config) {
        return Err(CliError::usage(format!(
            "the gateway needs the coordinators' RPC addresses: pass --coordinators HOST:PORT,HOST:PORT,HOST:PORT, or set \
             '{peers}'. For a cluster of `holdfast up`, pass --dir"
        )));
    }
    let ports = [&options::ZOOKEEPER_PORT, &options::ZOOKEEPER_SECURE_PORT];
    let has_port = ports.iter().any(|port| loaded.config.is_set(port.info.key));
    if !has_port && loaded.config.get(&options::SSL_INTERNAL) == Ok(true) {
        return Err(CliError::usage(
            "the cluster is secure, so the gateway has no default port: set 'zookeeper.secure-port' for clients with TLS, or \
             pass --port for a plain port that every user of this machine can reach",
        ));
    }
    server::run(ServerRole::Gateway, &loaded, &[], None, &Default::default())
}

/// The `-D` flags, followed by those that the other flags stand for.
fn flags(args: &GatewayArgs) -> Vec<String> {
    let mut flags = args.process.define.clone();
    if !args.coordinators.is_empty() {
        let numbered = |(address, id): (&String, u64)| match address.contains('@') {
            true => address.trim().to_owned(),
            false => format!("{id}@{}", address.trim()),
        };
        let peers: Vec<String> = args.coordinators.iter().zip(1..).map(numbered).collect();
        flags.push(format!("{}={}", options::RAFT_PEERS.info.key, peers.join(",")));
    }
    flags.extend(
        args.port
            .map(|port| format!("{}={port}", options::ZOOKEEPER_PORT.info.key)),
    );
    flags
}

/// The settings of a coordinator that runs in `dir`, without the places at which it listens for clients itself.
fn local_settings(dir: &Path) -> Result<ParsedFile, CliError> {
    let coordinator = files::processes(dir)?
        .into_iter()
        .find(|process| process.rpc.is_some());
    let coordinator = coordinator.ok_or_else(|| LocalError::NotRunning { dir: dir.to_owned() })?;
    let mut settings = config::read(&layout::config_path(
        dir,
        &format!("coordinator-{}", coordinator.id),
    ))?;
    let own = [
        options::ZOOKEEPER_PORT.info.key,
        options::ZOOKEEPER_SECURE_PORT.info.key,
        options::ZOOKEEPER_BIND_ADDRESS.info.key,
    ];
    settings
        .entries
        .retain(|entry| !own.contains(&entry.key.as_str()));
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ProcessArgs;

    #[test]
    fn flags_stand_for_settings_and_override_them() {
        let args = GatewayArgs {
            coordinators: ["a:2888", " [::1]:2888", "7@c:2888"].map(str::to_owned).into(),
            port: Some(2180),
            dir: None,
            process: ProcessArgs {
                config: None,
                define: vec!["zookeeper.port=1".to_owned()],
            },
        };
        assert_eq!(
            flags(&args),
            [
                "zookeeper.port=1",
                "high-availability.raft.peers=1@a:2888,2@[::1]:2888,7@c:2888",
                "zookeeper.port=2180"
            ]
        );
    }
}
