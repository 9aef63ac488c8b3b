//! Resolves host names, and falls back to a name's last addresses while DNS fails or hangs. An
//! election opens new connections, so it would otherwise depend on DNS.
//!
//! A coordinator keeps the addresses across its restarts, with [`known_names`] and [`restore`].
//!
//! An outdated address is no worse than one from a DNS cache. The cluster's processes verify each other's identity.

use crate::BoxFuture;
use holdfast_common::config::address::is_loopback;
use holdfast_common::config::peers::host_of;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tonic::codegen::Service;

/// How long a connection waits for DNS if the name has resolved before. The lookup goes on, for the next connection.
const LOOKUP_WAIT: Duration = Duration::from_millis(200);
/// A lookup that has hung for so long no longer prevents another one. Each occupies a thread.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(30);
/// Names that are remembered. Workers that come and go under new names must not exhaust memory.
const NAMES_MAX: usize = 4096;

static NAMES: Names = Names(Mutex::new(BTreeMap::new()));

struct Names(Mutex<BTreeMap<String, Resolved>>);

struct Resolved {
    addresses: Vec<IpAddr>,
    resolved_at: Instant,
    lookup_began: Option<Instant>,
}

impl Names {
    async fn resolve(
        &'static self,
        host: &str,
        lookup: impl Future<Output = io::Result<Vec<IpAddr>>> + Send + 'static,
    ) -> io::Result<Vec<IpAddr>> {
        let last = match self.0.lock().get_mut(host) {
            None => None,
            Some(known)
                if known
                    .lookup_began
                    .is_some_and(|at| at.elapsed() < LOOKUP_DEADLINE) =>
            {
                return Ok(known.addresses.clone());
            }
            Some(known) => {
                known.lookup_began = Some(Instant::now());
                Some(known.addresses.clone())
            }
        };
        let host = host.to_owned();
        let lookup = tokio::spawn(async move {
            let found = lookup.await;
            self.record(host, found.as_deref().ok());
            found
        });
        let Some(last) = last else { return lookup.await? };
        match tokio::time::timeout(LOOKUP_WAIT, lookup).await {
            Ok(Ok(Ok(found))) => Ok(found),
            _ => Ok(last),
        }
    }

    fn record(&self, host: String, found: Option<&[IpAddr]>) {
        let mut names = self.0.lock();
        if let Some(addresses) = found {
            let resolved = Resolved {
                addresses: addresses.to_vec(),
                resolved_at: Instant::now(),
                lookup_began: None,
            };
            names.insert(host, resolved);
        } else if let Some(known) = names.get_mut(&host) {
            known.lookup_began = None;
        }
        if names.len() > NAMES_MAX {
            let oldest = names.values().map(|known| known.resolved_at).min();
            names.retain(|_, known| Some(known.resolved_at) > oldest);
        }
    }

    /// In the format of `/etc/hosts`. The names of this machine's loopback interface need no DNS.
    fn to_text(&self) -> String {
        let mut lines = Vec::new();
        for (host, known) in self.0.lock().iter() {
            let addresses = known
                .addresses
                .iter()
                .filter(|address| !address.is_loopback() || !is_loopback(host));
            lines.extend(addresses.map(|address| format!("{address} {host}\n")));
        }
        // DNS servers rotate their answers.
        lines.sort();
        lines.concat()
    }

    fn restore(&self, text: &str) {
        let mut restored: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
        for (address, host) in text.lines().filter_map(|line| line.split_once(' ')) {
            if let Ok(address) = address.parse() {
                restored.entry(host).or_default().push(address);
            }
        }
        for (host, addresses) in restored {
            if self.last(host).is_none() {
                self.record(host.to_owned(), Some(&addresses));
            }
        }
    }

    fn last(&self, host: &str) -> Option<Vec<IpAddr>> {
        self.0.lock().get(host).map(|known| known.addresses.clone())
    }
}

/// The last addresses of all names, as text for [`restore`].
#[must_use]
pub fn known_names() -> String {
    NAMES.to_text()
}

/// Takes the [`known_names`] of an earlier process as the last addresses of their names. Invalid lines are skipped.
pub fn restore(text: &str) {
    NAMES.restore(text);
}

/// As [`crate::address_to_bind`], with the name's last addresses if DNS fails. It blocks.
///
/// # Errors
/// If the name has never had an address.
pub fn own_address(addr: &str) -> io::Result<SocketAddr> {
    let found = crate::address_to_bind(addr);
    let port = addr
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    let (Some(host), Some(port), Err(_)) = (host_of(addr), port, addr.parse::<SocketAddr>()) else {
        return found;
    };
    match (found, NAMES.last(host)) {
        (Ok(found), _) => {
            NAMES.record(host.to_owned(), Some(&[found.ip()]));
            Ok(found)
        }
        (Err(error), None) => Err(error),
        (Err(error), Some(last)) => {
            tracing::warn!(host, %error, "failed to resolve this process's own name; using its last address");
            let last = Vec::from_iter(last.into_iter().map(|address| SocketAddr::new(address, port)));
            crate::address_to_bind(last.as_slice())
        }
    }
}

/// The addresses of a host, which may be an IP address itself.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let name = host.to_owned();
    let lookup = async move {
        let found = tokio::net::lookup_host((name, port)).await?;
        Ok(found.map(|address| address.ip()).collect())
    };
    let addresses = NAMES.resolve(host, lookup).await?.into_iter();
    Ok(addresses.map(|address| SocketAddr::new(address, port)).collect())
}

/// [`resolve`] for hyper, which sets the port.
#[derive(Clone)]
pub(crate) struct HostResolver;

impl Service<Name> for HostResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move { resolve(name.as_str(), 0).await.map(Vec::into_iter) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Resolves `c` with a DNS server that gives this answer after so many seconds.
    async fn resolve(names: &'static Names, answer: Option<u8>, seconds: u64) -> Option<Vec<IpAddr>> {
        let lookup = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            answer.map(address).ok_or(io::ErrorKind::NotFound.into())
        };
        names.resolve("c", lookup).await.ok()
    }

    fn address(last: u8) -> Vec<IpAddr> {
        vec![IpAddr::from([127, 0, 0, last])]
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_process_has_the_addresses_of_the_one_before_until_dns_answers() {
        static BEFORE: Names = Names(Mutex::new(BTreeMap::new()));
        static AFTER: Names = Names(Mutex::new(BTreeMap::new()));
        BEFORE.record("localhost".to_owned(), Some(&address(1)));
        assert_eq!(resolve(&BEFORE, Some(2), 0).await, Some(address(2)));
        assert_eq!(BEFORE.to_text(), "127.0.0.2 c\n");
        AFTER.restore(&format!("torn line\n{}", BEFORE.to_text()));
        assert_eq!(resolve(&AFTER, None, 0).await, Some(address(2)));
        assert_eq!(resolve(&AFTER, Some(3), 0).await, Some(address(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_address_is_used_while_dns_fails_or_hangs() {
        static NAMES: Names = Names(Mutex::new(BTreeMap::new()));
        assert_eq!(resolve(&NAMES, None, 0).await, None);
        assert_eq!(resolve(&NAMES, Some(1), 5).await, Some(address(1)));
        assert_eq!(resolve(&NAMES, None, 0).await, Some(address(1)));
        assert_eq!(resolve(&NAMES, Some(2), 0).await, Some(address(2)));

        let began = Instant::now();
        assert_eq!(resolve(&NAMES, Some(3), 5).await, Some(address(2)));
        assert_eq!(resolve(&NAMES, Some(4), 0).await, Some(address(2)));
        assert_eq!(began.elapsed(), LOOKUP_WAIT, "only the first one waits");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(resolve(&NAMES, None, 0).await, Some(address(3)));
    }
}
