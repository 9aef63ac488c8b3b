//! Address discovery. A coordinator with a DNS name publishes its IP address in snapshot storage, and a process that cannot
//! reach it looks the address up there ([`AddressBook`]). This works even when all pods have moved at once.

use holdfast_common::config::address::{bare, is_loopback};
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{Configuration, options, validation};
use holdfast_common::limits::CONNECT_DEADLINE;
use holdfast_runtime::AddressBook;
use holdfast_storage::SnapshotStore;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How often storage is polled while a coordinator is unreachable.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Between two tries of storage that fails.
const RETRY_DELAY: Duration = Duration::from_secs(1);

struct AddressStore {
    store: SnapshotStore,
    cluster_name: String,
    /// What completes a short name on this machine: Kubernetes' namespaces have the same names for other pods.
    domain: String,
}

/// Begins, on the current runtime, unless all coordinators have numeric addresses or there is no snapshot storage. `machine`
/// gives this machine's address. Wrong settings are left to the process's start, which explains them.
pub fn begin(config: &Configuration, is_coordinator: bool, machine: fn() -> Option<IpAddr>) {
    let peers = validation::peers(config).unwrap_or_default();
    let hosts: Vec<String> = peers.values().filter_map(|addr| name_of(addr)).collect();
    if hosts.is_empty() {
        return;
    }
    let names = AddressBook::install(hosts);
    if !config.is_set(options::CHECKPOINT_DIR.info.key) {
        return;
    }
    let own_name = validation::own_entry(config).ok().filter(|_| is_coordinator);
    let own_name = own_name.and_then(|(_, addr)| name_of(&addr));
    let config = config.clone();
    tokio::spawn(async move {
        let addresses = Arc::new(AddressStore::open(&config).await);
        let publishing = async {
            let Some(name) = own_name else { return };
            let address = match bound_address(&config) {
                None => holdfast_runtime::blocking(machine).await.ok().flatten(),
                bound => bound,
            };
            if let Some(address) = address {
                addresses.publish(&name, address).await;
            }
        };
        tokio::join!(publishing, resolve_unreachable(&addresses, names));
    });
}

/// The host of an address, if DNS has a say in it.
fn name_of(addr: &str) -> Option<String> {
    let host = host_of(addr)?;
    (bare(host).parse::<IpAddr>().is_err() && !is_loopback(host)).then(|| host.to_owned())
}

/// The one address at which this coordinator listens, if its settings name one.
fn bound_address(config: &Configuration) -> Option<IpAddr> {
    let host = config.get_optional(&options::JOBMANAGER_BIND_HOST).ok()??;
    bare(&host)
        .parse()
        .ok()
        .filter(|ip: &IpAddr| !ip.is_unspecified())
}

async fn resolve_unreachable(addresses: &Arc<AddressStore>, names: &'static AddressBook) {
    loop {
        let mut lookups = JoinSet::new();
        for host in names.unreachable().await {
            let addresses = Arc::clone(addresses);
            lookups.spawn(async move {
                let name = addresses.full_name(&host);
                let published = timeout(
                    CONNECT_DEADLINE,
                    addresses.store.address(&addresses.cluster_name, &name),
                )
                .await;
                if let Ok(Some(address)) = published
                    && names.update(&host, address)
                {
                    tracing::info!(host, %address, "discovered a coordinator's address in snapshot storage");
                }
            });
        }
        lookups.join_all().await;
        sleep(POLL_INTERVAL).await;
    }
}

impl AddressStore {
    /// Waits for storage that is away.
    async fn open(config: &Configuration) -> Self {
        loop {
            let config = config.clone();
            let opening = holdfast_runtime::blocking(move || {
                let url = config.get(&options::CHECKPOINT_DIR).ok()?;
                let resolver = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
                Some(Self {
                    store: SnapshotStore::open(&url, &config).ok()?,
                    cluster_name: validation::cluster_name(&config).ok()?,
                    domain: search_domain(&resolver).to_owned(),
                })
            });
            if let Ok(Some(addresses)) = opening.await {
                return addresses;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn full_name(&self, host: &str) -> String {
        format!("{host}.{}", self.domain).trim_end_matches('.').to_owned()
    }

    async fn publish(&self, host: &str, address: IpAddr) {
        let (name, mut has_warned) = (self.full_name(host), false);
        while let Err(error) = self.store.put_address(&self.cluster_name, &name, address).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "failed to publish this coordinator's address; retrying. Until then others find it only through \
                     DNS");
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// The first domain that a `resolv.conf` appends to names.
fn search_domain(resolver: &str) -> &str {
    let list = resolver
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("search"));
    list.and_then(|list| list.split_whitespace().next())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_are_looked_for_and_each_in_its_domain() {
        assert_eq!(name_of("c-0.c:6123").as_deref(), Some("c-0.c"));
        for fixed in ["10.0.0.1:6123", "[::1]:6123", "localhost:6123"] {
            assert_eq!(name_of(fixed), None, "{fixed}");
        }
        let pod = "search prod.svc.cluster.local svc.cluster.local\noptions ndots:5\n";
        assert_eq!(search_domain(pod), "prod.svc.cluster.local");
        assert_eq!(search_domain("# search nothing\n"), "");
    }
}
