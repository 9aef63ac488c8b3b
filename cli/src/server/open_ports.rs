//! Closed by default: a process of a new cluster opens no unprotected port beyond loopback (docs/internals/adr/0121).

use super::ServerRole;
use crate::error::CliError;
use holdfast_common::config::address::{bare, is_loopback};
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{Configuration, options, validation};
use holdfast_local::IoContext;
use holdfast_runtime::security::{Endpoint, exposure, is_protected};
use std::time::Duration;

/// Between two rounds of questions to coordinators that do not respond.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The ports of a process that strangers could use, as a list for a message. Invalid settings are left to its start.
pub(crate) fn open_ports(role: ServerRole, config: &Configuration) -> Option<String> {
    let host = |address: &str| host_of(address).unwrap_or(address).to_owned();
    let ports = match role {
        ServerRole::Coordinator => {
            let (rpc, rest) = holdfast_coordinator::bind_addresses(config).ok()?;
            vec![
                ("RPC", Endpoint::Internal, host(&rpc)),
                ("REST", Endpoint::Rest, host(&rest)),
            ]
        }
        ServerRole::Worker => {
            let bound = config.get_optional(&options::TM_BIND_HOST).ok()?;
            vec![(
                "data",
                Endpoint::Internal,
                bound.or(config.get(&options::TM_HOST).ok())?,
            )]
        }
        ServerRole::Gateway => Vec::new(),
    };
    let stays_local = |host: &str| {
        let resolved = || holdfast_runtime::address_to_bind((bare(host), 0));
        is_loopback(host) || resolved().is_ok_and(|at| at.ip().to_canonical().is_loopback())
    };
    let open = ports
        .iter()
        .filter(|(_, endpoint, host)| !is_protected(*endpoint, config).unwrap_or(false) && !stays_local(host))
        .map(|(name, _, host)| format!("the {name} port at {host}"));
    Some(Vec::from_iter(open).join(" and ")).filter(|list| !list.is_empty())
}

/// Why a process with these open ports does not start, and what works.
pub(crate) fn refusal(ports: &str) -> String {
    format!(
        "anyone who reaches {ports} could control the cluster and read its data. Secure the cluster: run `holdfast key create \
         DIR` once, copy DIR/join.token to each machine, and start each process with -D{}=DIR/join.token. `holdfast init` and \
         `holdfast join` do all of that. To run without security, set '{}: true'",
        options::KEY_FILE.info.key,
        options::INSECURE.info.key
    )
}

/// Returns once the process may open its ports. A worker with an open port waits until a coordinator says whether it may.
///
/// # Errors
/// With exit code 2, if it may not.
pub(super) async fn admit(role: ServerRole, config: &Configuration) -> Result<(), CliError> {
    let data_dir = validation::data_dir(config)
        .ok()
        .filter(|_| role == ServerRole::Coordinator);
    let is_upgrading = data_dir.as_deref().is_some_and(exposure::predates_closing);
    exposure::set_upgrading(is_upgrading);
    if let Some(ports) = open_ports(role, config) {
        let is_allowed = is_upgrading
            || config.get(&options::INSECURE)?
            || role == ServerRole::Worker && is_cluster_upgrading(config, &ports).await?;
        if !is_allowed {
            return Err(CliError::usage(refusal(&ports)));
        }
        exposure::note_open_port();
        tracing::warn!("anyone who reaches {ports} controls the cluster; secure it with 'security.key-file'");
    }
    if let Some(dir) = data_dir.filter(|dir| !holdfast_raft::was_started(dir)) {
        // The coordinator's start reports a directory that cannot be created.
        if holdfast_storage::create_dirs_durably(&dir).is_ok() {
            exposure::mark_closed(&dir).io_context(|| format!("failed to write to {}", dir.display()))?;
        }
    }
    Ok(())
}

async fn is_cluster_upgrading(config: &Configuration, ports: &str) -> Result<bool, CliError> {
    let mut has_logged = false;
    loop {
        if let Some(is_upgrading) = holdfast_agent::is_cluster_upgrading(config).await? {
            return Ok(is_upgrading);
        }
        if !std::mem::replace(&mut has_logged, true) {
            let refusal = refusal(ports);
            tracing::warn!(
                "waiting for a coordinator, because only a cluster from release 0.5.0 admits this worker: {refusal}"
            );
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_port_beyond_loopback_needs_both_encryption_and_authentication() {
        let base = [
            ("high-availability.raft.id", "1"),
            ("high-availability.raft.peers", "1@192.0.2.1:1"),
            ("rest.bind-address", "::"),
        ];
        let (internal, rest) = (
            ("security.ssl.internal.enabled", "true"),
            ("security.ssl.rest.enabled", "true"),
        );
        let tokens = ("security.rest.admin-token-file", "/t");
        let both = Some("the RPC port at 192.0.2.1 and the REST port at [::]");
        for (pairs, expected) in [
            (&[][..], both),
            (&[tokens], both),
            (&[internal, rest], Some("the REST port at [::]")),
            (&[rest, tokens], Some("the RPC port at 192.0.2.1")),
            (&[internal, rest, tokens], None),
            (&[("security.key-file", "/k")], None),
            (
                &[
                    ("jobmanager.bind-host", "127.0.0.2"),
                    ("rest.bind-address", "localhost"),
                ],
                None,
            ),
        ] {
            let config = Configuration::from_pairs(base.iter().chain(pairs).copied()).unwrap();
            assert_eq!(
                open_ports(ServerRole::Coordinator, &config).as_deref(),
                expected,
                "{pairs:?}"
            );
        }
    }
}
