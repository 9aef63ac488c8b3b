//! `--zoo-cfg`: a coordinator's settings from ZooKeeper's own `zoo.cfg` and `myid`.
//!
//! A server's quorum port becomes its RPC port, and its election port its REST port. Every peer can so derive both from the
//! file, they differ between servers on one machine, and firewalls are open for them already. The data is stored in
//! `dataDir/holdfast`. ZooKeeper's files are only read.

mod keys;
mod properties;
mod servers;

pub(super) use keys::rename_max_buffer;

use super::config;
use crate::args::ProcessArgs;
use crate::error::CliError;
use holdfast_common::NodeId;
use holdfast_common::config::address::{is_unspecified, join};
use holdfast_common::config::file::{ParsedFile, decode};
use holdfast_common::config::load::{Entry, LoadError, Loaded, Origin, Problem, assemble, in_order};
use holdfast_common::config::peers::format_peers;
use holdfast_common::config::{ConfigOption, Configuration, options};
use holdfast_common::limits::ZOOKEEPER_REQUEST_BYTES_MAX;
use holdfast_runtime::security::{Endpoint, is_protected};
use servers::{ClientAddress, EnsembleServer, SERVER_FORM, parse_port};
use std::path::{Path, PathBuf};

/// ZooKeeper's `tickTime` if the file has none.
const DEFAULT_TICK_MS: u64 = 3000;
/// A file without servers is a server on its own, with ZooKeeper's usual ports. Holdfast's defaults are Flink's ports.
const STANDALONE: &str = "127.0.0.1:2888:3888";

/// The settings of a coordinator, and warnings for its log. `--config`, the environment and `-D` override `zoo.cfg`.
///
/// # Errors
/// With exit code 2, and every invalid setting with its line.
pub fn load(path: &Path, process: &ProcessArgs) -> Result<(Loaded, Vec<String>), CliError> {
    let mut overrides = config::sources(process.config.as_deref(), &process.define)?;
    let mut file = ZooCfg::read(path, assemble(&overrides.entries).0.config)?;
    file.translate()?;
    let ParsedFile { entries, errors } = &mut file.settings;
    entries.append(&mut overrides.entries);
    errors.append(&mut overrides.errors);
    let loaded = config::validated(entries, std::mem::take(errors))?;
    file.warn_of_unimported_data(&loaded.config);
    Ok((loaded, file.warnings))
}

struct ZooCfg {
    path: String,
    /// What nothing has taken yet.
    remaining: Vec<Entry>,
    /// What the other sources set.
    overrides: Configuration,
    settings: ParsedFile,
    /// `dataDir` and `dataLogDir`.
    zookeeper_dirs: Vec<PathBuf>,
    warnings: Vec<String>,
}

fn read_properties(path: &Path) -> Result<Vec<Entry>, CliError> {
    let unread = |error| CliError::invalid(error).context(format!("failed to read {}", path.display()));
    let bytes = std::fs::read(path).map_err(unread)?;
    Ok(properties::parse(&path.display().to_string(), &bytes))
}

impl ZooCfg {
    fn read(path: &Path, overrides: Configuration) -> Result<Self, CliError> {
        let mut file = Self {
            path: path.display().to_string(),
            remaining: read_properties(path)?,
            overrides,
            settings: ParsedFile::default(),
            zookeeper_dirs: Vec::new(),
            warnings: Vec::new(),
        };
        if let Some(dynamic) = file.take("dynamicConfigFile") {
            let entries =
                read_properties(Path::new(&dynamic.value)).map_err(|e| e.context(&dynamic.origin))?;
            file.remaining.extend(entries);
        }
        Ok(file)
    }

    fn translate(&mut self) -> Result<(), CliError> {
        let data_dir = self.take("dataDir").filter(|entry| !entry.value.is_empty());
        let data_dir =
            data_dir.ok_or_else(|| self.invalid("dataDir is not set; is this ZooKeeper's zoo.cfg?"))?;
        let dir = PathBuf::from(&data_dir.value);
        self.set(
            &options::STORAGE_DIR,
            dir.join("holdfast").display(),
            Some(&data_dir),
        );
        let log_dir = self.remaining.iter().find(|entry| entry.key == "dataLogDir");
        self.zookeeper_dirs.push(dir.clone());
        self.zookeeper_dirs
            .extend(log_dir.map(|entry| PathBuf::from(&entry.value)));

        let servers = self.servers()?;
        let own = self.own_server(&servers, &dir.join("myid"))?;
        self.client_ports(&own, &servers);
        self.ensemble(&own, servers)?;
        self.session_timeouts();
        self.max_buffer();
        self.tls();
        self.enforced_authentication();
        // As in ZooKeeper, a file without a list allows only this word.
        let words = self.take("4lw.commands.whitelist");
        let listed = words.as_ref().map_or("srvr", |entry| &entry.value);
        self.set(&options::ZOOKEEPER_WORDS, listed, words.as_ref());
        self.remaining_keys();
        Ok(())
    }

    fn take(&mut self, key: &str) -> Option<Entry> {
        let at = self.remaining.iter().position(|entry| entry.key == key)?;
        Some(self.remaining.remove(at))
    }

    /// Takes a key that is `true` or `false`, and returns it if it is true.
    fn take_if_true(&mut self, key: &str) -> Option<Entry> {
        let entry = self.take(key)?;
        if entry.value.eq_ignore_ascii_case("true") {
            return Some(entry);
        }
        if !entry.value.eq_ignore_ascii_case("false") {
            self.refuse(&entry, "expected true or false");
        }
        None
    }

    /// Sets one of Holdfast's keys. Errors in its value then name the line of `source`.
    fn set<T>(&mut self, option: &ConfigOption<T>, value: impl ToString, source: Option<&Entry>) {
        self.settings.entries.push(Entry {
            key: option.info.key.to_owned(),
            value: value.to_string(),
            origin: source.map_or_else(|| self.whole_file(), |entry| entry.origin.clone()),
        });
    }

    fn whole_file(&self) -> Origin {
        let path = self.path.clone();
        Origin::File { path, line: 0 }
    }

    fn refuse(&mut self, entry: &Entry, reason: &str) {
        self.settings.errors.push(LoadError {
            origin: entry.origin.clone(),
            problem: Problem::Form(format!("cannot use {}={}: {reason}", entry.key, entry.value)),
        });
    }

    /// An error after which the rest of the file cannot be understood.
    fn invalid(&self, reason: &str) -> CliError {
        CliError::usage(format!("{}: {reason}", self.path))
    }

    /// At least one.
    fn servers(&mut self) -> Result<Vec<EnsembleServer>, CliError> {
        let lines: Vec<Entry> = self
            .remaining
            .extract_if(.., |entry| entry.key.starts_with("server."))
            .collect();
        let mut servers: Vec<EnsembleServer> = Vec::new();
        for line in &lines {
            match EnsembleServer::parse(line.key.trim_start_matches("server."), &line.value) {
                Some(server) if servers.iter().any(|other| other.id == server.id) => {
                    self.refuse(line, "duplicate id")
                }
                Some(server) => servers.push(server),
                None => self.refuse(line, &format!("expected {SERVER_FORM}")),
            }
        }
        if servers.len() < lines.len() {
            return Err(CliError::invalid(in_order(std::mem::take(
                &mut self.settings.errors,
            ))));
        }
        if servers.is_empty() {
            servers.extend(EnsembleServer::parse("1", STANDALONE));
        }
        Ok(servers)
    }

    /// The server that `myid` names. A single server needs no such file.
    fn own_server(&mut self, servers: &[EnsembleServer], myid: &Path) -> Result<EnsembleServer, CliError> {
        let shown = myid.display();
        let own = if let [only] = servers {
            only
        } else {
            let bytes = std::fs::read(myid).map_err(|error| {
                self.invalid(&format!(
                    "failed to read {shown}: {error}; it must contain the N of this machine's server.N"
                ))
            })?;
            let text = decode(&bytes).unwrap_or_default();
            let text = text.lines().next().unwrap_or_default().trim();
            let own = servers.iter().find(|server| text.parse() == Ok(server.id));
            own.ok_or_else(|| {
                self.invalid(&format!(
                    "{shown} contains '{text}', but there is no line server.{text}"
                ))
            })?
        };
        let peer_type = self.take("peerType");
        if own.is_observer || peer_type.is_some_and(|entry| entry.value.eq_ignore_ascii_case("observer")) {
            return Err(self.invalid(&format!(
                "server.{} is an observer, and every coordinator votes; run `holdfast zookeeper gateway` in its place",
                own.id
            )));
        }
        Ok(own.clone())
    }

    /// The ids, and the addresses of RPC and REST.
    fn ensemble(&mut self, own: &EnsembleServer, mut servers: Vec<EnsembleServer>) -> Result<(), CliError> {
        for observer in servers.extract_if(.., |server| server.is_observer) {
            let id = observer.id;
            self.warnings.push(format!(
                "server.{id} is an observer and is left out; `holdfast zookeeper gateway` takes an observer's place"
            ));
        }
        let mut host = own.host.clone();
        if is_unspecified(&host) {
            host = self.own_host(own, &servers)?;
        }
        if self.take_if_true("quorumListenOnAllIPs").is_some() || host != own.host {
            let all = all_addresses(&servers);
            self.set(&options::JOBMANAGER_BIND_HOST, all, None);
            self.set(&options::REST_BIND_ADDRESS, all, None);
        }
        // A coordinator's id is above 0.
        let shift = u64::from(servers.iter().any(|server| server.id == 0));
        if shift > 0 {
            self.warnings
                .push("there is a server.0, so each server.N is coordinator N + 1".to_owned());
        }
        let list = |port: fn(&EnsembleServer) -> u16| {
            let address = |server: &EnsembleServer| {
                let host = if server.id == own.id { &host } else { &server.host };
                (NodeId(server.id + shift), join(host, port(server)))
            };
            format_peers(&servers.iter().map(address).collect())
        };
        self.set(&options::RAFT_ID, own.id + shift, None);
        self.set(&options::RAFT_PEERS, list(|server| server.quorum_port), None);
        self.set(&options::REST_ADDRESS, &host, None);
        // With a REST port of the user's, the peers are expected at the same one.
        if !self.overrides.is_set(options::REST_PORT.info.key) {
            self.set(&options::REST_PORT, own.election_port, None);
            self.set(
                &options::RAFT_REST_PEERS,
                list(|server| server.election_port),
                None,
            );
        }
        Ok(())
    }

    /// What stands in for `0.0.0.0` in the list of peers, which must be the same on every coordinator.
    fn own_host(&mut self, own: &EnsembleServer, servers: &[EnsembleServer]) -> Result<String, CliError> {
        let Some(peer) = servers.iter().find(|server| !is_unspecified(&server.host)) else {
            return Ok("127.0.0.1".to_owned());
        };
        let (id, wildcard) = (own.id, &own.host);
        let advice = format!("write that name in place of {wildcard}, and add quorumListenOnAllIPs=true");
        let host = servers::own_host(peer).map_err(|error| {
            self.invalid(&format!(
                "failed to find the name by which the others know server.{id}: {error}; {advice}"
            ))
        })?;
        self.warnings.push(format!(
            "server.{id} is {wildcard} here, and is taken to be {host} in the others' files. If they have another name for it, \
             {advice}"
        ));
        Ok(host)
    }

    /// A client port by its own keys, or else from the server's line.
    fn client_address(&mut self, key: &str, of_server: Option<&ClientAddress>) -> Option<ClientAddress> {
        let host = self.take(&format!("{key}Address")).map(|entry| entry.value);
        let host = host.or_else(|| of_server?.host.clone());
        // ZooKeeper takes 0 for "not set".
        let Some(entry) = self.take(key).filter(|entry| entry.value != "0") else {
            return of_server.map(|address| ClientAddress { host, ..*address });
        };
        match (parse_port(&entry.value), of_server) {
            (None, _) => self.refuse(&entry, "expected a port from 1 to 65535"),
            (Some(port), Some(other)) if other.port != port => {
                self.refuse(
                    &entry,
                    &format!(
                        "this server's line has the port {}; remove one of them",
                        other.port
                    ),
                );
            }
            (Some(port), _) => return Some(ClientAddress { host, port }),
        }
        None
    }

    fn client_ports(&mut self, own: &EnsembleServer, servers: &[EnsembleServer]) {
        let errors_before = self.settings.errors.len();
        let plain = self.client_address("clientPort", own.client.as_ref());
        let secure = self.client_address("secureClientPort", own.secure_client.as_ref());
        let mut hosts = Vec::new();
        let mut is_overridden = false;
        for (option, address) in [
            (&options::ZOOKEEPER_PORT, plain),
            (&options::ZOOKEEPER_SECURE_PORT, secure),
        ] {
            is_overridden |= self.overrides.is_set(option.info.key);
            if let Some(ClientAddress { host, port }) = address {
                self.set(option, port, None);
                let host = host.filter(|host| !host.is_empty() && host != "0.0.0.0");
                hosts.push(host.unwrap_or_else(|| all_addresses(servers).to_owned()));
            }
        }
        hosts.dedup();
        let bind = &options::ZOOKEEPER_BIND_ADDRESS;
        let reason = match hosts.as_slice() {
            [host] => return self.set(bind, host, None),
            [] if is_overridden || self.settings.errors.len() > errors_before => return,
            [] => "neither clientPort nor secureClientPort is set".to_owned(),
            _ if self.overrides.is_set(bind.info.key) => return,
            _ => format!(
                "clientPort and secureClientPort have different addresses, {}, and a coordinator binds both at one; set \
                 clientPortAddress and secureClientPortAddress to the same address, or remove one of the ports",
                hosts.join(" and ")
            ),
        };
        let (origin, problem) = (self.whole_file(), Problem::Form(reason));
        self.settings.errors.push(LoadError { origin, problem });
    }

    /// Takes a number of milliseconds; -1 asks for the default.
    fn take_millis(&mut self, key: &str) -> Option<(u64, Entry)> {
        let entry = self.take(key).filter(|entry| entry.value != "-1")?;
        let millis = entry.value.parse::<u32>().ok().filter(|millis| *millis > 0);
        if millis.is_none() {
            self.refuse(&entry, "expected a number of milliseconds above 0");
        }
        Some((millis?.into(), entry))
    }

    fn session_timeouts(&mut self) {
        let (tick_ms, tick) = self.take_millis("tickTime").unzip();
        for (key, option, ticks) in [
            ("minSessionTimeout", &options::ZOOKEEPER_TIMEOUT_MIN, 2),
            ("maxSessionTimeout", &options::ZOOKEEPER_TIMEOUT_MAX, 20),
        ] {
            let (millis, entry) = self.take_millis(key).unzip();
            let millis = millis.unwrap_or(ticks * tick_ms.unwrap_or(DEFAULT_TICK_MS));
            self.set(option, format!("{millis} ms"), entry.as_ref().or(tick.as_ref()));
        }
    }

    /// Files often have far more than their clients need, so a larger value does not stop the start.
    fn max_buffer(&mut self) {
        let Some(mut entry) = self.take(keys::MAX_BUFFER) else {
            return;
        };
        let limit = ZOOKEEPER_REQUEST_BYTES_MAX as u64;
        if let Some(bytes) = rename_max_buffer(&mut entry).filter(|bytes| *bytes > limit) {
            entry.value = limit.to_string();
            self.warnings.push(format!(
                "jute.maxbuffer is lowered from {bytes} to {limit} bytes: a larger request closes its connection"
            ));
        }
        self.settings.entries.push(entry);
    }

    fn tls(&mut self) {
        for (store, password) in [
            ("keyStore", &options::SSL_ZOOKEEPER_KEYSTORE_PASSWORD),
            ("trustStore", &options::SSL_ZOOKEEPER_TRUSTSTORE_PASSWORD),
        ] {
            // A store's type is recognised by its contents.
            self.take(&format!("ssl.{store}.type"));
            let Some(file) = self.take(&format!("ssl.{store}.passwordPath")) else {
                continue;
            };
            // As in ZooKeeper, the file counts more than the password beside it.
            self.take(&format!("ssl.{store}.password"));
            match std::fs::read_to_string(&file.value) {
                Ok(text) => self.set(password, text.trim_end_matches(['\r', '\n']), Some(&file)),
                Err(error) => self.refuse(&file, &error.to_string()),
            }
        }
        let Some(entry) = self.take("ssl.clientAuth") else {
            return;
        };
        match entry.value.to_ascii_lowercase().as_str() {
            "need" | "" => self.set(&options::SSL_ZOOKEEPER_MUTUAL, true, Some(&entry)),
            "none" => self.set(&options::SSL_ZOOKEEPER_MUTUAL, false, Some(&entry)),
            _ => self.refuse(
                &entry,
                "a certificate is asked of all clients or of none; write need or none",
            ),
        }
    }

    fn enforced_authentication(&mut self) {
        let Some(enabled) = self.take_if_true("enforce.auth.enabled") else {
            return;
        };
        if self
            .take("enforce.auth.schemes")
            .is_some_and(|schemes| schemes.value == "sasl")
        {
            self.take("sessionRequireClientSASLAuth");
            return self.set(&options::ZOOKEEPER_SASL_REQUIRED, true, Some(&enabled));
        }
        let reason = "only enforce.auth.schemes=sasl is enforced; to require x509, set secureClientPort without clientPort, and \
                      remove this key";
        self.refuse(&enabled, reason);
    }

    /// Renames, refuses or lists each key that is left.
    fn remaining_keys(&mut self) {
        let has_internal_tls = is_protected(Endpoint::Internal, &self.overrides) == Ok(true);
        let jaas = options::ZOOKEEPER_JAAS_FILE.info.key;
        let has_users = self.overrides.is_set(jaas)
            || self
                .remaining
                .iter()
                .any(|entry| keys::renamed(&entry.key) == Some(jaas));
        let mut unused = Vec::new();
        for entry in std::mem::take(&mut self.remaining) {
            let is_replaced = has_internal_tls && keys::protects_quorum(&entry.key);
            if let Some(reason) = keys::refusal(&entry.key, &entry.value).filter(|_| !is_replaced) {
                self.refuse(&entry, reason);
            } else if let Some(key) = keys::renamed(&entry.key) {
                let key = key.to_owned();
                self.settings.entries.push(Entry { key, ..entry });
            } else if let Some(consequence) = keys::consequence(&entry.key, &entry.value) {
                self.warnings
                    .push(format!("{} has no effect: {consequence}", entry.key));
            } else if !entry.key.starts_with("authProvider.") {
                unused.push(entry.key);
            } else if entry.value.ends_with(".SASLAuthenticationProvider") && !has_users {
                self.warnings.push(format!(
                    "{} enables SASL, but no user can log in: pass -D {jaas}=FILE with the file of ZooKeeper's \
                     -Djava.security.auth.login.config",
                    entry.key
                ));
            }
        }
        if !unused.is_empty() {
            let (path, unused) = (&self.path, unused.join(", "));
            self.warnings.push(format!(
                "these keys of {path} have no effect in Holdfast: {unused}"
            ));
        }
    }

    /// A first start beside ZooKeeper's snapshots and logs may be expected to serve them.
    fn warn_of_unimported_data(&mut self, config: &Configuration) {
        let own_dir = config.get(&options::STORAGE_DIR).unwrap_or_default();
        let has_data = |dir: &&PathBuf| {
            let mut files = std::fs::read_dir(dir.join("version-2"))
                .into_iter()
                .flatten()
                .flatten();
            files.any(|file| {
                ["snapshot.", "log."]
                    .iter()
                    .any(|kind| file.file_name().to_string_lossy().starts_with(kind))
            })
        };
        if let Some(dir) = self.zookeeper_dirs.iter().find(has_data)
            && !holdfast_raft::was_started(Path::new(&own_dir))
        {
            self.warnings.push(format!(
                "{} has ZooKeeper's data, which Holdfast neither reads nor changes: a new cluster starts with an empty tree in \
                 {own_dir}. Copy the nodes from a running ZooKeeper with `holdfast zookeeper import` before clients connect",
                dir.display()
            ));
        }
    }
}

/// The wildcard address: of both families if the ensemble uses IPv6, which a machine may lack otherwise.
fn all_addresses(servers: &[EnsembleServer]) -> &'static str {
    let is_ipv6 = |server: &EnsembleServer| {
        let clients = [&server.client, &server.secure_client].into_iter().flatten();
        let mut hosts = clients
            .filter_map(|client| client.host.as_ref())
            .chain([&server.host]);
        hosts.any(|host| host.contains(':'))
    };
    if servers.iter().any(is_ipv6) {
        "::"
    } else {
        "0.0.0.0"
    }
}

#[cfg(test)]
mod tests;
