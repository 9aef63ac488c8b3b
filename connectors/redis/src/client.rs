//! Connections to the servers that hold a table's keys, and pipelines on them.
//!
//! The library's cluster client retries by itself and sends a pipeline to one node. The sink needs each command's own reply
//! to keep a key's order, so it routes here, over the library's plain connections.

use super::connection::{RedisConnection, RestartProbes, ServerRun};
use super::fence::RedisFence;
use super::layout::{CommandLayout, RedisWrite};
use super::refusal::RedisRefusal;
use super::routes::RedisRoutes;
use super::transport::{RedisTls, connect};
use super::witness::{RedisEntry, Witnesses};
use holdfast_base::async_sink::pipeline::ItemOutcome;
use holdfast_dataflow::connector::{Changelog, SinkContext};
use redis::{ErrorKind, RedisConnectionInfo, RedisError, RedisResult, ServerError, Value};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the repetition of increments or pushes may take. With the table's own timeout, a server that answers but is slow
/// would get them with every retry.
const REPETITION_TIMEOUT: Duration = Duration::from_secs(120);
/// A large command is at fault once so many new connections have ended at it.
const LARGE_DROPS_MAX: u32 = 2;
/// A connection may end during its fence because a newer attempt has ended it. If so many do, a proxy is missing `CLIENT`.
const FENCE_TRIES: u32 = 2;
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A host and a port.
pub(super) type RedisAddress = (String, u16);

/// How the server of a key is found.
pub(super) enum RedisMode {
    Single,
    Cluster,
    Sentinel {
        master: String,
        login: RedisConnectionInfo,
    },
}

/// Where and as whom a table is written.
pub(super) struct RedisEndpoint {
    pub mode: RedisMode,
    /// The server, some nodes of the cluster, or the sentinels. At least one.
    pub seeds: Vec<RedisAddress>,
    pub login: RedisConnectionInfo,
    /// For the sentinels too.
    pub tls: Option<RedisTls>,
    pub timeout: Duration,
}

pub(super) struct RedisClient<'a> {
    endpoint: &'a RedisEndpoint,
    /// The servers to ask for routes: those of the options, and the masters of a cluster. They rotate after a failure, since
    /// one that is cut off answers with old routes.
    seeds: Vec<RedisAddress>,
    layout: &'a CommandLayout,
    /// The servers that have applied commands since the last barrier, each with its process at the first of them.
    written: BTreeMap<RedisAddress, Option<ServerRun>>,
    /// The servers whose last pipeline has timed out.
    stalled: BTreeSet<RedisAddress>,
    routes: Option<RedisRoutes>,
    connections: HashMap<RedisAddress, RedisConnection>,
    pub fence: RedisFence,
    probes: RestartProbes,
    witnesses: Witnesses,
    /// A server that has lost its witness, and the witness. It gets no command.
    pub lost_witness: Option<(RedisAddress, RedisEntry)>,
}

impl<'a> RedisClient<'a> {
    pub(super) fn new(
        endpoint: &'a RedisEndpoint,
        layout: &'a CommandLayout,
        context: &'a SinkContext,
    ) -> Self {
        Self {
            endpoint,
            seeds: endpoint.seeds.clone(),
            layout,
            written: BTreeMap::new(),
            stalled: BTreeSet::new(),
            routes: None,
            connections: HashMap::new(),
            fence: RedisFence::new(context),
            probes: RestartProbes::default(),
            witnesses: Witnesses::default(),
            lost_witness: None,
        }
    }

    /// Forgets the connections and the routes, which a failover changes.
    pub(super) fn reset(&mut self) {
        if let Some(routes) = self.routes.as_ref().filter(|routes| !routes.slots.is_empty()) {
            let masters = routes.slots.values().map(Arc::as_ref);
            let mut known: BTreeSet<&RedisAddress> = masters.chain(&self.endpoint.seeds).collect();
            self.seeds.retain(|seed| known.remove(seed));
            self.seeds.extend(known.into_iter().cloned());
        }
        self.seeds.rotate_left(1);
        self.routes = None;
        self.connections.clear();
    }

    /// Sends one pipeline to each server, and returns the outcome of each command. Marks those that have set their expiry.
    pub(super) async fn send(&mut self, writes: &mut [RedisWrite]) -> Vec<ItemOutcome> {
        let routes = match self.take_routes().await {
            Ok(routes) => routes,
            Err(outcome) => return vec![outcome; writes.len()],
        };
        let mut outcomes = vec![ItemOutcome::Written; writes.len()];
        let mut by_server: BTreeMap<&RedisAddress, Vec<usize>> = BTreeMap::new();
        for (index, write) in writes.iter().enumerate() {
            if let Some(role) = write.missing {
                outcomes[index] = ItemOutcome::BadRow(format!("its {} is NULL", role.name()));
                continue;
            }
            let owner = routes.owner(write.key());
            by_server.entry(owner).or_default().push(index);
        }
        for (server, indexes) in by_server {
            for (target, indexes) in self.send_to(server, false, &indexes, writes, &mut outcomes).await {
                self.send_to(&target, true, &indexes, writes, &mut outcomes).await;
            }
        }
        self.routes = Some(routes);
        outcomes
    }

    /// Sends some commands to one server, and sets their outcomes. Returns those that `ASK` has redirected, by the server that is
    /// importing their slot. Such a server `is_importing`, and needs `ASKING` before each command.
    async fn send_to(
        &mut self,
        server: &RedisAddress,
        is_importing: bool,
        indexes: &[usize],
        writes: &mut [RedisWrite],
        outcomes: &mut [ItemOutcome],
    ) -> BTreeMap<RedisAddress, Vec<usize>> {
        let sent: Vec<&RedisWrite> = indexes.iter().map(|index| &writes[*index]).collect();
        let replies = self.exchange(server, is_importing, &sent).await;
        let mut redirected: BTreeMap<RedisAddress, Vec<usize>> = BTreeMap::new();
        for (nth, index) in indexes.iter().copied().enumerate() {
            outcomes[index] = match replies.as_ref().map(|replies| replies.get(nth)) {
                Ok(Some((Value::ServerError(error), _))) => {
                    if let Some(target) = importing_server(error, server) {
                        redirected.entry(target).or_default().push(index);
                    }
                    self.refusal(server, error, &writes[index])
                }
                Ok(Some((_, has_expiry))) => {
                    writes[index].has_set_expiry = *has_expiry;
                    ItemOutcome::Written
                }
                Ok(None) => ItemOutcome::Retriable("a reply is missing".to_owned()),
                Err(outcome) => outcome.clone(),
            };
        }
        redirected
    }

    /// The replies of [`RedisConnection::send`], or the outcome of all commands.
    async fn exchange(
        &mut self,
        server: &RedisAddress,
        is_importing: bool,
        writes: &[&RedisWrite],
    ) -> Result<Vec<(Value, bool)>, ItemOutcome> {
        let is_large = writes.iter().any(|write| write.is_large());
        let mut drops = 0;
        while drops < LARGE_DROPS_MAX {
            let is_new = !self.connections.contains_key(server);
            let connection = self.take_connection(server).await;
            let mut connection = connection.map_err(|error| self.endpoint.opening_failure(server, &error))?;
            let timeout = match self.stalled.remove(server) && self.layout.changelog() != Changelog::Upsert {
                true => self.endpoint.timeout.max(REPETITION_TIMEOUT),
                false => self.endpoint.timeout,
            };
            for write in writes {
                self.witnesses.on_send(server, write);
            }
            match connection.send(writes, is_importing, timeout).await {
                Ok(replies) => {
                    let has_written = replies
                        .iter()
                        .any(|(reply, _)| !matches!(reply, Value::ServerError(_)));
                    if has_written {
                        self.written
                            .entry(server.clone())
                            .or_insert_with(|| connection.run.clone());
                    }
                    let applied = writes
                        .iter()
                        .zip(&replies)
                        .filter(|(_, (reply, _))| !matches!(reply, Value::ServerError(_)));
                    self.witnesses
                        .on_written(server, applied.map(|(write, _)| *write));
                    // The server closes the connection after it has refused a large command.
                    if has_written || !is_large {
                        self.connections.insert(server.clone(), connection);
                    }
                    return Ok(replies);
                }
                Err(error) if error.is_timeout() => {
                    self.stalled.insert(server.clone());
                    return Err(failure(server, &error));
                }
                Err(_) if is_large => drops += u32::from(is_new),
                Err(error) => return Err(failure(server, &error)),
            }
        }
        let (host, port) = server;
        Err(ItemOutcome::BadRow(format!(
            "{host}:{port} closes the connection at this command, which is too large for its proto-max-bulk-len or \
             client-query-buffer-limit"
        )))
    }

    async fn take_connection(&mut self, server: &RedisAddress) -> RedisResult<RedisConnection> {
        if let Some(connection) = self.connections.remove(server) {
            return Ok(connection);
        }
        let mut connection = self.open_fenced(server).await?;
        if self.fence.successor.is_some() {
            return Err(std::io::Error::other("a newer attempt of the job is connected").into());
        }
        if connection.run.is_none() {
            connection.run = Some(self.probes.identify(server, self.endpoint).await?);
        }
        if let Some(entry) = self.witnesses.unconfirmed(server, connection.run.as_ref()) {
            let reading = connection.read(&entry, self.endpoint.timeout).await?;
            if self.witnesses.is_lost(server, reading, Instant::now()) {
                self.lost_witness = Some((server.clone(), entry));
                return Err(std::io::Error::other("the server has lost acknowledged writes").into());
            }
        }
        Ok(connection)
    }

    async fn open_fenced(&mut self, server: &RedisAddress) -> RedisResult<RedisConnection> {
        let loads_script = self.layout.expiry_after(self.layout.command.name).is_some();
        for _ in 0..FENCE_TRIES {
            let mut connection = RedisConnection::open(server, self.endpoint, loads_script).await?;
            match connection.fence(&mut self.fence).await {
                Err(error) if !error.is_timeout() => {}
                fenced => return fenced.map(|()| connection),
            }
        }
        RedisConnection::open(server, self.endpoint, loads_script).await
    }

    /// If a server that was written since the last barrier is now another process, a message that says so.
    pub(super) fn restarted_server(&self) -> Option<String> {
        self.written.iter().find_map(|(server, former)| {
            let current = self.connections.get(server)?.run.as_ref()?;
            let (host, port) = server;
            (former.as_ref()? != current).then(|| match current {
                ServerRun::Id(_) => format!("the server {host}:{port} has restarted"),
                ServerRun::Probe(_) => {
                    format!("the server {host}:{port} has closed all connections, and without INFO that counts as a restart")
                }
            })
        })
    }

    /// At a barrier: why the writes since the last one may be lost, if they may. Fails while a written server does not answer.
    pub(super) async fn lost_writes(&mut self) -> RedisResult<Option<String>> {
        if let Some((host, port)) = self.replaced_master().await {
            return Ok(Some(format!(
                "a sentinel failover has replaced the master {host}:{port}"
            )));
        }
        let servers: Vec<RedisAddress> = self.written.keys().cloned().collect();
        for server in servers {
            if let Err(error) = self.ping(&server).await {
                let (host, port) = &server;
                return match self.has_lost_its_slots(&server).await {
                    true => Ok(Some(format!(
                        "a cluster failover has replaced the master {host}:{port}"
                    ))),
                    false => Err(error),
                };
            }
        }
        let restarted = self.restarted_server();
        self.written.clear();
        Ok(restarted)
    }

    /// Reads the witnesses that the next checkpoint covers. A server that does not answer keeps its former one, so that the
    /// checkpoints of an idle sink do not fail.
    pub(super) async fn observe_witnesses(&mut self) {
        if self.routes.is_none() && !self.witnesses.is_empty() {
            self.routes = self.take_routes().await.ok();
        }
        let mut has_failed = false;
        for (server, entry) in self.witnesses.take_due() {
            has_failed |= self.observe(&server, entry).await.is_err();
        }
        if has_failed {
            self.reset();
        }
    }

    async fn observe(&mut self, server: &RedisAddress, entry: RedisEntry) -> RedisResult<()> {
        let mut connection = self.take_connection(server).await?;
        let reading = connection.read(&entry, self.endpoint.timeout).await?;
        self.witnesses
            .observe(server, connection.run.clone(), entry, reading);
        self.connections.insert(server.clone(), connection);
        Ok(())
    }

    async fn ping(&mut self, server: &RedisAddress) -> RedisResult<()> {
        let mut connection = self.take_connection(server).await?;
        connection.ping(self.endpoint.timeout).await?;
        self.connections.insert(server.clone(), connection);
        Ok(())
    }

    async fn has_lost_its_slots(&mut self, server: &RedisAddress) -> bool {
        if !matches!(self.endpoint.mode, RedisMode::Cluster) {
            return false;
        }
        self.reset();
        let routes = self.take_routes().await;
        routes.is_ok_and(|routes| routes.slots.values().all(|owner| **owner != *server))
    }

    /// A server that was written since the last barrier, and that the sentinels have replaced or are replacing. It acknowledges
    /// writes for some more seconds, and then discards them. While no sentinel answers, there is no failover.
    async fn replaced_master(&mut self) -> Option<RedisAddress> {
        let RedisMode::Sentinel { master, login } = &self.endpoint.mode else {
            return None;
        };
        self.written.first_key_value()?;
        for _ in 0..self.seeds.len() {
            if let Ok(current) = self.stable_master(master, login).await {
                let mut written = self.written.keys();
                return written.find(|server| Some(*server) != current.as_ref()).cloned();
            }
            self.seeds.rotate_left(1);
        }
        None
    }

    /// The master that the first sentinel names once no failover is in progress; `None` if one outlasts the timeout.
    async fn stable_master(
        &self,
        master: &str,
        login: &RedisConnectionInfo,
    ) -> RedisResult<Option<RedisAddress>> {
        let mut sentinel = connect(&self.seeds[0], login, self.endpoint).await?;
        let began = Instant::now();
        while began.elapsed() < self.endpoint.timeout {
            let mut state: HashMap<String, String> = redis::cmd("SENTINEL")
                .arg("MASTER")
                .arg(master)
                .query_async(&mut sentinel.commands)
                .await?;
            if !state
                .get("flags")
                .is_some_and(|flags| flags.contains("failover_in_progress"))
            {
                let port = state.get("port").and_then(|port| port.parse().ok());
                return Ok(state.remove("ip").zip(port));
            }
            tokio::time::sleep(FAILOVER_POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// The known routes, or those of the first seed that answers.
    async fn take_routes(&mut self) -> Result<RedisRoutes, ItemOutcome> {
        if let Some(routes) = self.routes.take() {
            return Ok(routes);
        }
        let mut routes = Err(ItemOutcome::Retriable("no server is known".to_owned()));
        for seed in &self.seeds {
            if routes.is_err() {
                routes = self
                    .endpoint
                    .discover(seed)
                    .await
                    .map_err(|error| self.endpoint.opening_failure(seed, &error));
            }
        }
        let routes: RedisRoutes = routes?;
        self.witnesses.follow(|key| routes.owner(key));
        Ok(routes)
    }

    fn refusal(&self, (host, port): &RedisAddress, error: &ServerError, write: &RedisWrite) -> ItemOutcome {
        let details = error.details().unwrap_or_default();
        let reason = format!("{host}:{port}: {} {details}", error.code());
        match RedisRefusal::parse(error.code(), details) {
            Some(RedisRefusal::Moved) if !matches!(self.endpoint.mode, RedisMode::Cluster) => {
                ItemOutcome::BadTable(format!("{reason}; set 'redis-mode' = 'cluster'"))
            }
            Some(RedisRefusal::Unauthorized) => {
                ItemOutcome::BadTable(format!("{reason}; check 'username' and 'password'"))
            }
            Some(RedisRefusal::WrongArity) if write.name == "EXPIRE" || write.expiry.is_some() => {
                ItemOutcome::BadTable(format!("{reason}; 'ttl.key.not.absent' needs Redis 7"))
            }
            Some(RedisRefusal::UnknownCommand) => {
                ItemOutcome::BadTable(format!("{reason}; check 'redis-mode'"))
            }
            Some(RedisRefusal::BadValue) => ItemOutcome::BadRow(reason),
            _ => ItemOutcome::Retriable(reason),
        }
    }
}

/// The server in `ASK 100 host:port`. One without a host is on that of the node that was asked.
fn importing_server(error: &ServerError, asked: &RedisAddress) -> Option<RedisAddress> {
    let (_slot, address) = error
        .details()
        .filter(|_| error.code() == "ASK")?
        .split_once(' ')?;
    let (host, port) = address.rsplit_once(':')?;
    let host = if host.is_empty() { &asked.0 } else { host };
    Some((host.to_owned(), port.parse().ok()?))
}

impl RedisEndpoint {
    /// As [`failure`], of a new connection. Redis gives no reason if only one side uses TLS.
    pub(super) fn opening_failure(&self, server: &RedisAddress, error: &RedisError) -> ItemOutcome {
        match (failure(server, error), self.login.username()) {
            (ItemOutcome::Retriable(reason), _) if error.is_io_error() && !error.is_connection_refusal() => {
                let cause = match self.tls {
                    Some(_) => {
                        "the port has no TLS, or needs a client certificate in 'ssl.keystore.location'"
                    }
                    None => "the port needs 'ssl' = 'true'",
                };
                ItemOutcome::Retriable(format!("{reason} (this also happens if {cause})"))
            }
            (ItemOutcome::BadTable(reason), Some(user)) => {
                ItemOutcome::BadTable(format!("{reason} (the 'username' is '{user}')"))
            }
            (outcome, _) => outcome,
        }
    }
}

/// The outcome of the commands whose connection has failed.
fn failure((host, port): &RedisAddress, error: &RedisError) -> ItemOutcome {
    let reason = format!("{host}:{port}: {error}");
    let reply = error.code().zip(error.detail());
    let refusal = reply.and_then(|(code, details)| RedisRefusal::parse(code, details));
    match (error.kind(), error.code()) {
        // Redis says it in reply to the login.
        _ if refusal == Some(RedisRefusal::TooManyClients) => ItemOutcome::Retriable(reason),
        (ErrorKind::AuthenticationFailed, _) | (_, Some("NOAUTH" | "NOPERM" | "WRONGPASS" | "DENIED")) => {
            ItemOutcome::BadTable(format!("{reason}; check 'username' and the passwords"))
        }
        (ErrorKind::InvalidClientConfig, _) | (_, Some("ERR")) => {
            ItemOutcome::BadTable(format!("{reason}; check the table's options"))
        }
        _ => ItemOutcome::Retriable(reason),
    }
}
