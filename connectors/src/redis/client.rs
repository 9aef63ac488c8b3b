//! Connections to the servers that hold a table's keys, and pipelines on them.
//!
//! The library's cluster client retries by itself and sends a pipeline to one node. The sink needs each command's own reply
//! to keep a key's order, so it routes here, over the library's plain connections.

use super::layout::RedisWrite;
use redis::aio::MultiplexedConnection;
use redis::cluster_routing::Slot;
use redis::{
    AsyncConnectionConfig, ErrorKind, IntoConnectionInfo, RedisConnectionInfo, RedisError, RedisResult,
    ServerError, Value,
};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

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
    pub timeout: Duration,
}

/// What became of a command.
#[derive(Clone)]
pub(super) enum RedisOutcome {
    Written,
    Retriable(String),
    /// The row is at fault.
    BadRow(String),
    /// No row is at fault: the login, or the table's options.
    BadTable(String),
}

/// The server of each key.
struct RedisRoutes {
    /// Empty outside of a cluster.
    slots: HashMap<Slot, Arc<RedisAddress>>,
    other: RedisAddress,
}

pub(super) struct RedisClient<'a> {
    endpoint: &'a RedisEndpoint,
    /// The seed to ask first. It moves on after a failure, since a seed that is cut off answers with old routes.
    first_seed: usize,
    routes: Option<RedisRoutes>,
    connections: HashMap<RedisAddress, MultiplexedConnection>,
}

impl<'a> RedisClient<'a> {
    pub(super) fn new(endpoint: &'a RedisEndpoint) -> Self {
        Self {
            endpoint,
            first_seed: 0,
            routes: None,
            connections: HashMap::new(),
        }
    }

    /// Forgets the connections and the routes, which a failover changes.
    pub(super) fn reset(&mut self) {
        self.first_seed = (self.first_seed + 1) % self.endpoint.seeds.len();
        self.routes = None;
        self.connections.clear();
    }

    /// Sends one pipeline to each server, and returns the outcome of each command.
    pub(super) async fn send(&mut self, writes: &[RedisWrite]) -> Vec<RedisOutcome> {
        let routes = match self.take_routes().await {
            Ok(routes) => routes,
            Err(outcome) => return vec![outcome; writes.len()],
        };
        let mut outcomes = vec![RedisOutcome::Written; writes.len()];
        let mut by_server: BTreeMap<&RedisAddress, Vec<usize>> = BTreeMap::new();
        for (index, write) in writes.iter().enumerate() {
            if let Some(role) = write.missing {
                outcomes[index] = RedisOutcome::BadRow(format!("its {} is NULL", role.name()));
                continue;
            }
            let owner = routes.slots.get(&Slot::for_key(write.key()));
            by_server
                .entry(owner.map_or(&routes.other, Arc::as_ref))
                .or_default()
                .push(index);
        }
        for (server, indexes) in by_server {
            let mut pipeline = redis::Pipeline::with_capacity(indexes.len());
            for write in indexes.iter().map(|index| &writes[*index]) {
                pipeline.cmd(write.name).arg(&write.arguments);
            }
            let replies = self.exchange(server, &pipeline).await;
            for (position, index) in indexes.into_iter().enumerate() {
                outcomes[index] = match replies.as_ref().map(|replies| replies.get(position)) {
                    Ok(Some(Value::ServerError(error))) => self.refusal(server, error, &writes[index]),
                    Ok(Some(_)) => RedisOutcome::Written,
                    Ok(None) => RedisOutcome::Retriable("a reply is missing".to_owned()),
                    Err(error) => failure(server, error),
                };
            }
        }
        self.routes = Some(routes);
        outcomes
    }

    async fn exchange(
        &mut self,
        server: &RedisAddress,
        pipeline: &redis::Pipeline,
    ) -> RedisResult<Vec<Value>> {
        let mut connection = match self.connections.remove(server) {
            Some(connection) => connection,
            None => self.connect(server, &self.endpoint.login).await?,
        };
        let replies = connection
            .send_packed_commands(pipeline, 0, pipeline.len())
            .await?;
        self.connections.insert(server.clone(), connection);
        Ok(replies)
    }

    async fn connect(
        &self,
        server: &RedisAddress,
        login: &RedisConnectionInfo,
    ) -> RedisResult<MultiplexedConnection> {
        let timeout = Some(self.endpoint.timeout);
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(timeout)
            .set_response_timeout(timeout);
        let info = server
            .clone()
            .into_connection_info()?
            .set_redis_settings(login.clone());
        let info = info.set_tcp_settings(redis::io::tcp::TcpSettings::default().set_nodelay(true));
        redis::Client::open(info)?
            .get_multiplexed_async_connection_with_config(&config)
            .await
    }

    /// The known routes, or those of the first seed that answers.
    async fn take_routes(&mut self) -> Result<RedisRoutes, RedisOutcome> {
        let mut routes = self
            .routes
            .take()
            .ok_or_else(|| RedisOutcome::Retriable("no server is known".to_owned()));
        let (last, first) = self.endpoint.seeds.split_at(self.first_seed);
        for seed in first.iter().chain(last) {
            if routes.is_err() {
                routes = self.discover(seed).await.map_err(|error| failure(seed, &error));
            }
        }
        routes
    }

    async fn discover(&self, seed: &RedisAddress) -> RedisResult<RedisRoutes> {
        let mut routes = RedisRoutes {
            slots: HashMap::new(),
            other: seed.clone(),
        };
        match &self.endpoint.mode {
            RedisMode::Single => {}
            RedisMode::Sentinel { master, login } => {
                let mut sentinel = self.connect(seed, login).await?;
                let found: Option<RedisAddress> = redis::cmd("SENTINEL")
                    .arg("GET-MASTER-ADDR-BY-NAME")
                    .arg(master)
                    .query_async(&mut sentinel)
                    .await?;
                routes.other = found.ok_or((
                    ErrorKind::InvalidClientConfig,
                    "the sentinel does not know 'master.name'",
                ))?;
            }
            RedisMode::Cluster => {
                let mut node = self.connect(seed, &self.endpoint.login).await?;
                let ranges: Vec<Value> = redis::cmd("CLUSTER").arg("SLOTS").query_async(&mut node).await?;
                for (slots, owner) in ranges.iter().filter_map(|range| slot_range(range, seed)) {
                    let owner = Arc::new(owner);
                    routes
                        .slots
                        .extend(slots.filter_map(Slot::new).map(|slot| (slot, owner.clone())));
                }
            }
        }
        Ok(routes)
    }

    fn refusal(&self, (host, port): &RedisAddress, error: &ServerError, write: &RedisWrite) -> RedisOutcome {
        /// Redis has the one code `ERR` for a bad number and for much that is no row's fault, such as too many clients.
        const OF_VALUES: [&str; 5] = ["not an integer", "float", "overflow", "NaN", "out of range"];
        let details = error.details().unwrap_or_default();
        let reason = format!("{host}:{port}: {} {details}", error.code());
        match error.code() {
            "MOVED" if !matches!(self.endpoint.mode, RedisMode::Cluster) => {
                RedisOutcome::BadTable(format!("{reason}; set 'redis-mode' = 'cluster'"))
            }
            "NOAUTH" | "NOPERM" | "DENIED" => {
                RedisOutcome::BadTable(format!("{reason}; check 'username' and 'password'"))
            }
            "ERR" if write.name == "EXPIRE" && details.contains("arguments") => {
                RedisOutcome::BadTable(format!("{reason}; 'ttl.key.not.absent' needs Redis 7"))
            }
            "ERR" if details.starts_with("unknown command") => {
                RedisOutcome::BadTable(format!("{reason}; check 'redis-mode'"))
            }
            "ERR" if OF_VALUES.iter().any(|words| details.contains(words)) => RedisOutcome::BadRow(reason),
            "WRONGTYPE" => RedisOutcome::BadRow(reason),
            _ => RedisOutcome::Retriable(reason),
        }
    }
}

/// An entry of `CLUSTER SLOTS`: slots and their master. A master without a host is on that of the node that was asked.
fn slot_range(entry: &Value, asked: &RedisAddress) -> Option<(std::ops::RangeInclusive<u16>, RedisAddress)> {
    let number = |value: &Value| redis::from_redis_value_ref::<u16>(value).ok();
    let [first, last, master, ..] = entry.as_sequence()? else {
        return None;
    };
    let [host, port, ..] = master.as_sequence()? else {
        return None;
    };
    let host = redis::from_redis_value_ref::<String>(host)
        .ok()
        .filter(|host| !host.is_empty());
    Some((
        number(first)?..=number(last)?,
        (host.unwrap_or_else(|| asked.0.clone()), number(port)?),
    ))
}

/// The outcome of the commands whose connection has failed.
fn failure((host, port): &RedisAddress, error: &RedisError) -> RedisOutcome {
    let reason = format!("{host}:{port}: {error}");
    match (error.kind(), error.code()) {
        (ErrorKind::AuthenticationFailed, _) | (_, Some("NOAUTH" | "NOPERM" | "WRONGPASS")) => {
            RedisOutcome::BadTable(format!("{reason}; check 'username' and the passwords"))
        }
        (ErrorKind::InvalidClientConfig, _) | (_, Some("ERR")) => {
            RedisOutcome::BadTable(format!("{reason}; check the table's options"))
        }
        _ => RedisOutcome::Retriable(reason),
    }
}
