//! What `init` and `join` check before they change anything: ports, the network in both directions, and snapshot storage.

use super::contact::{CONTACT_TIMEOUT, ClusterContact, post};
use super::home::MachineHome;
use super::network::{self, OwnAddress, machine_name};
use super::progress::MACHINES_PATH;
use super::services::{MachineProcess, is_running};
use super::settings::MachineFile;
use super::storage::StorageProbeObject;
use crate::error::CliError;
use holdfast_common::config::address::{is_loopback, join};
use holdfast_common::config::{ConfigOption, Configuration, options};
use holdfast_common::location::Location;
use holdfast_local::IoContext;
use holdfast_rest::client::{AttemptOutcome, RestClient};
use holdfast_rest::model::{MachineMember, MachinesOverview, NewcomerCheck, NewcomerFindings};
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::security::keys::KeyRing;
use holdfast_runtime::tls::{TlsContext, is_certificate_rejection};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// How long a machine that has just died may still count as responding.
pub(super) const DEATH_TIMEOUT: Duration = Duration::from_secs(5);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a coordinator waits for a port or for storage.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// A port of a process that does not run yet.
pub(super) struct HeldPort {
    advertised: String,
    listener: TcpListener,
}

impl HeldPort {
    fn bind(
        config: &Configuration,
        port: &ConfigOption<u16>,
        bind: (&ConfigOption<String>, &ConfigOption<u16>),
    ) -> Result<Option<Self>, CliError> {
        let host = config.get(&options::TM_HOST)?;
        let number = config.get(port)?;
        if number == 0 {
            return Ok(None);
        }
        let bind_host = config.get_optional(bind.0)?.unwrap_or_else(|| host.clone());
        let address = join(&bind_host, config.get_optional(bind.1)?.unwrap_or(number));
        let listener = TcpListener::bind(&address)
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
        let listener = listener.map_err(|error| {
            CliError::error(format!(
                "cannot listen on {address}: {error}. Stop the program that uses this port, or choose another with -D \
                 {}=PORT. If this machine has joined from another directory, name that with --dir",
                port.info.key
            ))
        })?;
        let advertised = join(&host, number);
        Ok(Some(Self { advertised, listener }))
    }

    /// Whether a connection has arrived since the last call.
    fn was_dialled(&self) -> bool {
        std::iter::from_fn(|| self.listener.accept().ok()).count() > 0
    }
}

/// Binds the ports of the processes that are to start.
pub(super) fn hold_ports(home: &MachineHome, file: &MachineFile) -> Result<Vec<HeldPort>, CliError> {
    let config = file.settings();
    let mut ports = Vec::new();
    if file.coordinator().is_some() && !is_running(home, MachineProcess::Coordinator) {
        let rpc = (&options::JOBMANAGER_BIND_HOST, &options::JOBMANAGER_BIND_PORT);
        ports.extend(HeldPort::bind(&config, &options::JOBMANAGER_PORT, rpc)?);
        let rest = (&options::REST_BIND_ADDRESS, &options::REST_BIND_PORT);
        ports.extend(HeldPort::bind(&config, &options::REST_PORT, rest)?);
    }
    if !is_running(home, MachineProcess::Worker) {
        let data = (&options::TM_BIND_HOST, &options::TM_DATA_BIND_PORT);
        ports.extend(HeldPort::bind(&config, &options::TM_DATA_PORT, data)?);
    }
    Ok(ports)
}

/// The members that serve the cluster, apart from this machine's. This machine must reach the RPC port of each.
async fn reach_members(
    contact: &ClusterContact<'_>,
    own_rpc: &str,
    tls: Option<&TlsContext>,
) -> Result<Vec<MachineMember>, CliError> {
    let deadline = Instant::now() + DEATH_TIMEOUT;
    loop {
        let is_last_try = Instant::now() > deadline;
        let (_, cluster): (_, MachinesOverview) = contact.get(MACHINES_PATH, CONTACT_TIMEOUT).await?;
        let mut members = cluster.members;
        members.retain(|member| !member.is_away && member.rpc != own_rpc);
        match dial_all(&members, tls).await {
            Ok(()) => return Ok(members),
            Err(error) if is_last_try => return Err(error),
            Err(_) => sleep(DEATH_TIMEOUT / 10).await,
        }
    }
}

async fn dial_all(members: &[MachineMember], tls: Option<&TlsContext>) -> Result<(), CliError> {
    for member in members {
        let error = match timeout(DIAL_TIMEOUT, TcpStream::connect(&member.rpc)).await {
            Ok(Ok(stream)) => {
                let Some(tls) = tls else { continue };
                match tls
                    .connect_over(machine_name(&member.rpc), Box::new(stream))
                    .await
                {
                    Err(error) if is_certificate_rejection(&error) => {
                        return Err(untrusted_member(member, &error));
                    }
                    // A cluster that is being upgraded may still answer in plain text.
                    _ => continue,
                }
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "connection timed out".to_owned(),
        };
        return Err(unreachable_member(member, &member.rpc, &error));
    }
    Ok(())
}

/// Checks that this machine and each member that is not away reach each other, and see the same snapshot storage.
pub(super) async fn check_with_cluster(
    home: &MachineHome,
    file: &MachineFile,
    contact: &ClusterContact<'_>,
    keys: &KeyRing,
) -> Result<(), CliError> {
    let tls = internal_tls(file, keys)?;
    let ports = hold_ports(home, file)?;
    let client = contact.client;
    let members = &reach_members(contact, &file.rpc()?, tls.as_deref()).await?;
    let config = file.settings();
    // A cluster that only serves ZooKeeper's clients has no snapshot storage.
    let Some(url) = config.get_optional(&options::CHECKPOINT_DIR)? else {
        return ask_members(client, members, &ports, None).await;
    };
    // Opening the store would create the directory.
    if let Some(dir) = Location::parse(&url).map_err(CliError::invalid)?.local_path()
        && dir.try_exists().is_ok_and(|exists| !exists)
    {
        return Err(not_shared(&format!(
            "{} does not exist on this machine",
            dir.display()
        )));
    }
    let object = StorageProbeObject::write(home, &config).await?;
    let outcome = ask_members(client, members, &ports, Some(&object.name)).await;
    object.delete().await;
    outcome
}

async fn ask_members(
    client: &RestClient,
    members: &[MachineMember],
    ports: &[HeldPort],
    object: Option<&str>,
) -> Result<(), CliError> {
    let check = NewcomerCheck {
        addresses: ports.iter().map(|port| port.advertised.clone()).collect(),
        object: object.map(str::to_owned),
    };
    let request = post("/v1/machines/check", &check)?;
    for member in members {
        let findings: NewcomerFindings = match client.send_once(&member.rest, &request, CHECK_TIMEOUT).await {
            AttemptOutcome::Response { status, body, .. } if status.is_success() => {
                serde_json::from_slice(&body).map_err(CliError::failed)?
            }
            refusal @ AttemptOutcome::Response { .. } => {
                return Err(CliError::error(format!(
                    "coordinator {} at {}: {refusal}",
                    member.id, member.rest
                )));
            }
            failure => return Err(unreachable_member(member, &member.rest, &failure.to_string())),
        };
        let coordinator = format!("coordinator {} on {}", member.id, machine_name(&member.rpc));
        let mut failures = Vec::new();
        for port in ports {
            match findings.unreachable.get(&port.advertised) {
                Some(error) => failures.push(format!("{} ({error})", port.advertised)),
                None if !port.was_dialled() => {
                    failures.push(format!("{} (another machine answers there)", port.advertised))
                }
                None => {}
            }
        }
        if !failures.is_empty() {
            return Err(CliError::error(format!(
                "{coordinator} cannot reach this machine at {}. Open each port in the firewall, or use --address HOST if the \
                 cluster reaches this machine by another address",
                failures.join(", ")
            )));
        }
        if let Some(error) = findings.storage_error {
            return Err(not_shared(&format!(
                "{coordinator} cannot read an object that this machine has written ({error})"
            )));
        }
    }
    Ok(())
}

/// The TLS settings with which this machine's processes will dial a coordinator. The keys are not in their place yet.
fn internal_tls(file: &MachineFile, keys: &KeyRing) -> Result<Option<Arc<TlsContext>>, CliError> {
    let failed = || "failed to write a temporary file";
    let key_file = tempfile::NamedTempFile::new().io_context(failed)?;
    std::fs::write(&key_file, keys.text()).io_context(failed)?;
    let mut config = file.settings();
    config.set(options::KEY_FILE.info.key, &key_file.path().to_string_lossy())?;
    Ok(TlsContext::if_enabled(Endpoint::Internal, &config)?)
}

fn untrusted_member(member: &MachineMember, error: &std::io::Error) -> CliError {
    CliError::usage(format!(
        "the TLS handshake with coordinator {} at {} failed ({error}). If the cluster has its own internal certificates, pass \
         this machine's 'security.ssl.internal.*' settings with --config FILE",
        member.id, member.rpc
    ))
}

fn unreachable_member(member: &MachineMember, address: &str, error: &str) -> CliError {
    CliError::error(format!(
        "this machine cannot reach coordinator {} at {address} ({error}). Open that port in the firewall, and repeat the command",
        member.id
    ))
}

fn not_shared(finding: &str) -> CliError {
    CliError::error(format!(
        "snapshot storage is not shared: {finding}. Mount the same file system at the same path on every machine, or use an \
         object store or HDFS that all of them reach ('{}')",
        options::CHECKPOINT_DIR.info.key
    ))
}

/// Refuses members that this machine would look for in itself, and the reverse.
pub(super) fn check_names(address: &OwnAddress, cluster: &MachinesOverview) -> Result<(), CliError> {
    for member in cluster.members.iter().filter(|member| !member.is_away) {
        let host = machine_name(&member.rpc);
        let remedy = format!("Make it resolve to the machine of coordinator {}", member.id);
        let ip = match is_loopback(host) {
            true => std::net::Ipv4Addr::LOCALHOST.into(),
            false => network::resolve(host, &remedy)?,
        };
        let remedy = match (ip.is_loopback(), address.ip.is_loopback()) {
            (true, false) => "Run `holdfast init` anew with an --address that other machines reach",
            (false, true) => "Use --address with this machine's IP address",
            _ => continue,
        };
        return Err(CliError::usage(format!(
            "this machine would be at {}, and coordinator {} is at {host}, but no other machine reaches a loopback address. {remedy}",
            address.host, member.id
        )));
    }
    Ok(())
}
