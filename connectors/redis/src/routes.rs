//! Finds the servers that hold a table's keys, and tries the login at each.

use super::client::{RedisAddress, RedisEndpoint, RedisMode};
use super::transport::connect;
use holdfast_base::async_sink::pipeline::ItemOutcome;
use holdfast_dataflow::connector::TableFinding;
use redis::cluster_routing::Slot;
use redis::{ErrorKind, RedisError, RedisResult, Value};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The server of each key.
pub(super) struct RedisRoutes {
    /// Empty outside of a cluster.
    pub slots: HashMap<Slot, Arc<RedisAddress>>,
    pub other: RedisAddress,
}

impl RedisRoutes {
    pub(super) fn owner(&self, key: &[u8]) -> &RedisAddress {
        self.slots
            .get(&Slot::for_key(key))
            .map_or(&self.other, Arc::as_ref)
    }
}

impl RedisEndpoint {
    pub(super) async fn discover(&self, seed: &RedisAddress) -> RedisResult<RedisRoutes> {
        let mut routes = RedisRoutes {
            slots: HashMap::new(),
            other: seed.clone(),
        };
        match &self.mode {
            RedisMode::Single => {}
            RedisMode::Sentinel { master, login } => {
                let mut sentinel = connect(seed, login, self).await?;
                let found: Option<RedisAddress> = redis::cmd("SENTINEL")
                    .arg("GET-MASTER-ADDR-BY-NAME")
                    .arg(master)
                    .query_async(&mut sentinel.commands)
                    .await?;
                routes.other = found.ok_or((
                    ErrorKind::InvalidClientConfig,
                    "the sentinel does not know 'master.name'",
                ))?;
            }
            RedisMode::Cluster => {
                let mut node = connect(seed, &self.login, self).await?;
                let ranges: Vec<Value> = redis::cmd("CLUSTER")
                    .arg("SLOTS")
                    .query_async(&mut node.commands)
                    .await?;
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

    /// Logs in at every server that has keys, without fencing a running writer.
    pub(super) async fn check(&self) -> Vec<TableFinding> {
        let finding = |server: &RedisAddress, error: RedisError| match self.opening_failure(server, &error) {
            ItemOutcome::Retriable(reason) | ItemOutcome::BadTable(reason) => TableFinding::error(reason),
            _ => TableFinding::error(error.to_string()),
        };
        let mut findings = Vec::new();
        for seed in &self.seeds {
            let routes = match self.discover(seed).await {
                Ok(routes) => routes,
                Err(error) => {
                    findings.push(finding(seed, error));
                    continue;
                }
            };
            // One seed that answers is enough.
            findings.clear();
            let masters = routes.slots.values().map(Arc::as_ref);
            for server in masters.chain([&routes.other]).collect::<BTreeSet<_>>() {
                findings.extend(
                    self.log_in(server)
                        .await
                        .err()
                        .map(|error| finding(server, error)),
                );
            }
            break;
        }
        findings
    }

    async fn log_in(&self, server: &RedisAddress) -> RedisResult<()> {
        let mut connection = connect(server, &self.login, self).await?;
        match redis::cmd("PING").exec_async(&mut connection.commands).await {
            // The login may have only the right to write.
            Err(error) if error.code() == Some("NOPERM") => Ok(()),
            answer => answer,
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
