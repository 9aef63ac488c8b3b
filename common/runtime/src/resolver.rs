//! Resolves host names, and falls back to a name's last addresses while DNS fails or hangs. An
//! election opens new connections, so it would otherwise depend on DNS.
//!
//! An outdated address is no worse than one from a DNS cache. The cluster's processes verify each other's identity.

use crate::BoxFuture;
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
