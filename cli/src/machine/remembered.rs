//! The clusters that commands find without an address: that of this machine, and that of `connect`.

use super::contact::{CONTACT_TIMEOUT, ClusterContact, credentials, read_token};
use super::home::{MachineHome, create_private, replace_file};
use super::network::{self, machine_name};
use crate::args::ConnectArgs;
use crate::error::CliError;
use crate::output::console::print;
use crate::output::plural;
use crate::setup::config::load_file;
use holdfast_common::config::peers::parse_peers;
use holdfast_common::config::{Configuration, address, options, validation};
use holdfast_local::exit::Exit;
use holdfast_local::{IoContext, machine};
use holdfast_rest::client::{CLIENT_CONFIG_VARIABLE, RestClient, RestCredentials};
use holdfast_rest::model::{ClusterInfo, MachineMember};
use holdfast_runtime::security::keys::{KeyKind, KeyRing};
use std::path::{Path, PathBuf};

/// The members' REST addresses, one a line, as the last response has named them.
const MEMBERS_FILE: &str = "rest-addresses";
/// The addresses of `connect` that do not belong to a member, such as that of a load balancer. They stay.
const OTHERS_FILE: &str = "other-addresses";
const TOKEN_FILE: &str = "token";

/// A cluster whose addresses and key are stored on this machine.
pub struct RememberedCluster {
    pub addresses: Vec<String>,
    keys: KeyRing,
    /// For a truststore.
    settings: Configuration,
    members_file: Option<PathBuf>,
}

impl RememberedCluster {
    /// That of a directory, if `init` or `join` has set it up.
    ///
    /// # Errors
    /// If its settings or keys cannot be read.
    pub fn of_directory(dir: &Path) -> Result<Option<Self>, CliError> {
        match machine::is_machine(dir) {
            true => Self::of_settings(&machine::settings_path(dir)),
            false => Ok(None),
        }
    }

    /// That of the package's services, if they have a key.
    ///
    /// # Errors
    /// If this user cannot read their settings or keys.
    pub fn of_package() -> Result<Option<Self>, CliError> {
        let path = MachineHome::Package.settings_path();
        let hint = "use sudo, or run `holdfast connect HOST --token-file admin.token` once";
        match path.try_exists() {
            Ok(false) => Ok(None),
            _ => Self::of_settings(&path).map_err(|error| CliError::error(format!("{error}; {hint}"))),
        }
    }

    fn of_settings(path: &Path) -> Result<Option<Self>, CliError> {
        let settings = load_file(path)?.config;
        let Some(key_file) = settings.get_optional(&options::KEY_FILE)? else {
            return Ok(None);
        };
        let keys = KeyRing::read(Path::new(&key_file))?;
        Ok(Some(Self {
            addresses: rest_addresses(&settings),
            keys: keys.derive(KeyKind::Admin).unwrap_or(keys),
            members_file: members_file(&settings),
            settings,
        }))
    }

    /// That of this user's last `connect`.
    ///
    /// # Errors
    /// If its token cannot be read.
    pub fn of_user() -> Result<Option<Self>, CliError> {
        let Some(dir) = user_dir().filter(|dir| dir.join(TOKEN_FILE).exists()) else {
            return Ok(None);
        };
        Ok(Some(Self {
            addresses: distinct(
                [MEMBERS_FILE, OTHERS_FILE]
                    .iter()
                    .flat_map(|name| lines(&dir.join(name))),
            ),
            keys: KeyRing::read(&dir.join(TOKEN_FILE))?,
            settings: client_settings()?,
            members_file: Some(dir.join(MEMBERS_FILE)),
        }))
    }

    /// Whether its key is only a worker's, which no command accepts.
    pub fn is_worker_only(&self) -> bool {
        self.keys.kind() == KeyKind::Worker
    }

    /// # Errors
    /// If a truststore cannot be read.
    pub fn credentials(&self) -> Result<RestCredentials, CliError> {
        credentials(&self.keys, &self.settings)
    }

    /// A client that keeps the stored addresses current.
    pub fn client(self, credentials: RestCredentials) -> RestClient {
        let client = RestClient::new(self.addresses, credentials);
        match self.members_file {
            Some(file) => client.on_members(move |responder, members| refresh(&file, responder, members)),
            None => client,
        }
    }
}

/// Stores the members. The responder comes first, so that the next command does not wait for a dead machine.
fn refresh(file: &Path, responder: &str, members: &str) {
    let addresses = [responder].into_iter().chain(members.split(','));
    store(file, distinct(addresses.map(str::to_owned)));
}

fn store(file: &Path, addresses: Vec<String>) {
    // Commands also work for a user who may only read the file.
    if lines(file) != addresses
        && let Err(error) = replace_file(file, &(addresses.join("\n") + "\n"), None)
    {
        tracing::debug!(%error, file = %file.display(), "failed to store the members' addresses");
    }
}

fn lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

fn distinct(addresses: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    addresses
        .into_iter()
        .filter(|address| seen.insert(address.clone()))
        .collect()
}

/// A machine's file of REST addresses, beside the RPC addresses that its worker writes.
fn members_file(config: &Configuration) -> Option<PathBuf> {
    Some(Path::new(&config.get(&options::RAFT_MEMBERS_FILE).ok()?).with_file_name(MEMBERS_FILE))
}

pub(super) fn remember_members(config: &Configuration, members: &[MachineMember]) {
    let (away, present): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.is_away);
    if let Some(file) = members_file(config) {
        store(
            &file,
            present
                .into_iter()
                .chain(away)
                .map(|member| member.rest.clone())
                .collect(),
        );
    }
}

/// The REST addresses of a machine's cluster, the likeliest first: those of the last response, of the members that its worker
/// has seen, and of its peers. A member whose REST port is unknown is assumed to have this machine's.
pub fn rest_addresses(config: &Configuration) -> Vec<String> {
    let mut addresses = members_file(config).map(|file| lines(&file)).unwrap_or_default();
    addresses.extend(validation::rest_peers(config).unwrap_or_default().into_values());
    let seen = config.get(&options::RAFT_MEMBERS_FILE).ok();
    let seen = seen.and_then(|file| parse_peers(&std::fs::read_to_string(file).ok()?).ok());
    let peers = seen.into_iter().chain(validation::peers(config).ok()).flatten();
    let port = config
        .get(&options::REST_PORT)
        .unwrap_or(network::DEFAULT_REST_PORT);
    for (_, rpc) in peers {
        let host = machine_name(&rpc);
        if !addresses.iter().any(|known| machine_name(known) == host) {
            addresses.push(address::join(host, port));
        }
    }
    distinct(addresses)
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

fn user_dir() -> Option<PathBuf> {
    let base = variable("XDG_CONFIG_HOME").filter(|dir| dir.is_absolute());
    Some(
        base.or_else(|| Some(std::env::home_dir()?.join(".config")))?
            .join("holdfast"),
    )
}

fn client_settings() -> Result<Configuration, CliError> {
    variable(CLIENT_CONFIG_VARIABLE)
        .map_or_else(|| Ok(Configuration::new()), |file| Ok(load_file(&file)?.config))
}

/// `connect`.
///
/// # Errors
/// With exit code 2 for a wrong token or address, and 1 if no coordinator is reachable.
pub async fn connect(args: &ConnectArgs) -> Result<Exit, CliError> {
    let token = read_token(&args.token_file)?;
    if token.kind() == KeyKind::Worker {
        return Err(CliError::usage(format!(
            "{} is a token for workers only: connect with admin.token or read-only.token",
            args.token_file.display()
        )));
    }
    // The cluster key is not stored on a client.
    let token = token.derive(KeyKind::Admin).unwrap_or(token);
    let named = network::endpoints(&args.hosts)?;
    if let Some(unknown) = named
        .iter()
        .map(|endpoint| machine_name(endpoint))
        .find(|host| network::lookup(host).is_empty())
    {
        network::resolve(unknown, "Use the coordinator's IP address")?;
    }
    let contact = ClusterContact {
        client: &RestClient::new(Vec::new(), credentials(&token, &client_settings()?)?),
        named: &named,
        remembered: &[],
    };
    let (responder, cluster): (String, ClusterInfo) = contact.get("/v1/cluster", CONTACT_TIMEOUT).await?;
    let members: Vec<String> = cluster
        .coordinators
        .into_iter()
        .map(|member| member.rest)
        .collect();
    let others: Vec<String> = named
        .iter()
        .filter(|address| !members.contains(address))
        .cloned()
        .collect();
    let count = members.len();
    let members = distinct([responder].into_iter().chain(members));
    let dir =
        user_dir().ok_or_else(|| CliError::usage("this user has no home directory: set XDG_CONFIG_HOME"))?;
    let write = || {
        create_private(&dir)?;
        holdfast_runtime::security::make_private(&dir, 0o077);
        replace_file(&dir.join(MEMBERS_FILE), &(members.join("\n") + "\n"), None)?;
        replace_file(&dir.join(OTHERS_FILE), &(others.join("\n") + "\n"), None)?;
        replace_file(&dir.join(TOKEN_FILE), &token.text(), None)
    };
    write().io_context(|| format!("failed to write to {}", dir.display()))?;
    print(&format!(
        "connected to the cluster '{}' with {}; commands need no address or token now. Both are stored in {}\n",
        cluster.cluster_name,
        plural(count, "coordinator"),
        dir.display()
    ));
    if Path::new(crate::args::DEFAULT_DIR).exists() || variable("HOLDFAST_REST").is_some() {
        notify!(
            "note: HOLDFAST_REST, and {} in the current directory, go before this cluster",
            crate::args::DEFAULT_DIR
        );
    }
    Ok(Exit::Ok)
}
