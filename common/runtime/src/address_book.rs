//! Connects to a coordinator whose DNS record is stale. A pod restarts with a new address, and DNS caches return the old one
//! for half a minute. So a connection races two routes: the host name, and the address that the coordinator has announced.
//!
//! This module does not know how addresses are announced. The process asks [`AddressBook::unreachable`] which are needed, and
//! passes them to [`AddressBook::update`].

use holdfast_common::config::peers::host_of;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The first way has so long before the second is tried too, and the second so long after the first was refused.
const HEAD_START: Duration = Duration::from_millis(25);
/// An announced address is tried before the name for this long: caches expire sooner. Then the name is preferred, since it
/// is what an operator can correct.
const ANNOUNCED_PREFERRED_FOR: Duration = Duration::from_secs(60);

static INSTALLED: OnceLock<AddressBook> = OnceLock::new();

/// The addresses that coordinators have announced.
#[derive(Debug)]
pub struct AddressBook {
    announced: BTreeMap<String, watch::Sender<Option<Announced>>>,
    unreachable: Mutex<BTreeSet<String>>,
    changed: Notify,
}

#[derive(Debug, Clone, Copy)]
struct Announced {
    address: IpAddr,
    first_until: Instant,
}

impl AddressBook {
    fn new(hosts: impl IntoIterator<Item = String>) -> Self {
        let unannounced = |host| (host, watch::Sender::new(None));
        Self {
            announced: hosts.into_iter().map(unannounced).collect(),
            unreachable: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// From now on this process dials these hosts by both ways. Only the first call counts.
    pub fn install(hosts: impl IntoIterator<Item = String>) -> &'static Self {
        INSTALLED.get_or_init(|| Self::new(hosts))
    }

    /// The installed names, if `host` is among them.
    pub(crate) fn with(host: &str) -> Option<&'static Self> {
        INSTALLED.get().filter(|names| names.announced.contains_key(host))
    }

    /// Waits until hosts were dialled without a prompt answer, and names them.
    pub async fn unreachable(&self) -> BTreeSet<String> {
        self.changed.notified().await;
        std::mem::take(&mut *self.unreachable.lock())
    }

    /// Notes where a host says that it is; connections that are being made to it start over. False if that is no news.
    pub fn update(&self, host: &str, address: IpAddr) -> bool {
        let first_until = Instant::now() + ANNOUNCED_PREFERRED_FOR;
        self.announced.get(host).is_some_and(|announced| {
            announced.send_if_modified(|announced| {
                let is_changed = announced.is_none_or(|announced| announced.address != address);
                if is_changed {
                    *announced = Some(Announced { address, first_until });
                }
                is_changed
            })
        })
    }

    fn mark_unreachable(&self, host: &str) {
        if self.unreachable.lock().insert(host.to_owned()) {
            self.changed.notify_one();
        }
    }

    /// The caller sets the deadline.
    pub(crate) async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let by_name = || connect_by_name(host, port);
        let by_address = |address| TcpStream::connect((address, port));
        self.dial(host, by_name, by_address).await
    }

    async fn dial<T, N, A>(
        &self,
        host: &str,
        by_name: impl Fn() -> N,
        by_address: impl Fn(IpAddr) -> A,
    ) -> io::Result<T>
    where
        N: Future<Output = io::Result<T>>,
        A: Future<Output = io::Result<T>>,
    {
        let Some(entry) = self.announced.get(host) else {
            return by_name().await;
        };
        let mut changes = entry.subscribe();
        // Who goes first is not a reason for other connections to start over.
        let put_first_for = |time: Duration| {
            entry.send_if_modified(|announced| {
                if let Some(announced) = announced {
                    announced.first_until = Instant::now() + time;
                }
                false
            });
        };
        loop {
            let announced = *changes.borrow_and_update();
            let dialling = async {
                let Some(announced) = announced else {
                    return by_name().await;
                };
                let is_announced_first = Instant::now() < announced.first_until;
                let (connected, second_won) = match is_announced_first {
                    true => race(by_address(announced.address), by_name()).await,
                    false => race(by_name(), by_address(announced.address)).await,
                };
                match (is_announced_first, second_won) {
                    (false, true) => put_first_for(ANNOUNCED_PREFERRED_FOR),
                    (true, _) if second_won || connected.is_err() => put_first_for(Duration::ZERO),
                    _ => {}
                }
                connected
            };
            let asking = async {
                loop {
                    sleep(HEAD_START).await;
                    self.mark_unreachable(host);
                }
            };
            tokio::select! {
                biased;
                connected = dialling => return connected.inspect_err(|_| self.mark_unreachable(host)),
                _ = changes.changed() => {}
                () = asking => {}
            }
        }
    }
}

/// The first connection that is made, and whether it is the second way's.
///
/// A refused connection shows followers that their leader is gone, so it neither waits long for the other route nor is hidden
/// by that one's error.
async fn race<T>(
    first: impl Future<Output = io::Result<T>>,
    second: impl Future<Output = io::Result<T>>,
) -> (io::Result<T>, bool) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let first_done = match timeout(HEAD_START, &mut first).await {
        Ok(done) => done,
        Err(_) => tokio::select! {
            biased;
            done = &mut first => done,
            done = &mut second => return match done {
                Ok(connection) => (Ok(connection), true),
                Err(_) => (first.await, false),
            },
        },
    };
    let error = match first_done {
        Ok(connection) => return (Ok(connection), false),
        Err(error) => error,
    };
    let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    let second_done = match is_refused(&error) {
        true => timeout(HEAD_START, second).await.ok(),
        false => Some(second.await),
    };
    match second_done {
        Some(Ok(connection)) => (Ok(connection), true),
        Some(Err(other)) if is_refused(&other) => (Err(other), false),
        _ => (Err(error), false),
    }
}

async fn connect_by_name(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(crate::resolver::resolve(host, port).await?.as_slice()).await
}

/// Connects to `host:port`, by both ways if the host is a coordinator's.
pub(crate) async fn connect(addr: &str) -> io::Result<TcpStream> {
    let port = addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let Some((host, port)) = host_of(addr).zip(port) else {
        return TcpStream::connect(addr).await;
    };
    match AddressBook::with(host) {
        Some(names) => names.connect(host, port).await,
        None => connect_by_name(host, port).await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::ErrorKind::{ConnectionRefused, NotFound, TimedOut};

    const OLD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));
    const NEW: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 3));

    /// What a way leads to.
    #[derive(Debug, Clone, Copy)]
    enum Way {
        Open,
        Slow,
        Silent,
        Fails(io::ErrorKind),
    }
    use Way::{Fails, Open, Silent, Slow};

    async fn go(way: Way, name: &'static str) -> io::Result<&'static str> {
        match way {
            Open => {}
            Slow => sleep(HEAD_START * 10).await,
            Silent => std::future::pending().await,
            Fails(kind) => return Err(kind.into()),
        }
        Ok(name)
    }

    async fn dial(names: &AddressBook, by_name: Way, at_new: Way) -> Result<&'static str, io::ErrorKind> {
        let by_address = |address| go(if address == NEW { at_new } else { Silent }, "told");
        let dialling = names.dial("c", || go(by_name, "name"), by_address);
        let done = timeout(Duration::from_secs(2), dialling).await;
        done.map_err(|_| TimedOut)?.map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn either_route_connects_and_a_refusal_is_reported() {
        let refused = Err(ConnectionRefused);
        // By name, at the announced address; the outcome of two tries while that is fresh, and of one later.
        let cases = [
            (Open, Open, [Ok("told"), Ok("told"), Ok("name")]),
            (Silent, Open, [Ok("told"); 3]),
            (Fails(NotFound), Slow, [Ok("told"); 3]),
            (Fails(ConnectionRefused), Open, [Ok("told"); 3]),
            (Open, Silent, [Ok("name"); 3]),
            (Slow, Fails(ConnectionRefused), [refused, Ok("name"), Ok("name")]),
            (Fails(NotFound), Fails(ConnectionRefused), [refused; 3]),
            (
                Silent,
                Fails(ConnectionRefused),
                [refused, Err(TimedOut), Err(TimedOut)],
            ),
        ];
        for (by_name, at_new, expected) in cases {
            let names = AddressBook::new(["c".to_owned()]);
            assert!(names.update("c", NEW) && !names.update("c", NEW));
            let (first, second) = (
                dial(&names, by_name, at_new).await,
                dial(&names, by_name, at_new).await,
            );
            sleep(ANNOUNCED_PREFERRED_FOR).await;
            let later = dial(&names, by_name, at_new).await;
            assert_eq!([first, second, later], expected, "{by_name:?}, {at_new:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_connection_waits_for_the_new_address() {
        let names = AddressBook::new(["c".to_owned()]);
        let telling = async {
            for address in [OLD, OLD, NEW] {
                assert_eq!(names.unreachable().await, BTreeSet::from(["c".to_owned()]));
                names.update("c", address);
            }
        };
        let (connected, ()) = tokio::join!(dial(&names, Silent, Open), telling);
        assert_eq!(connected, Ok("told"));
    }
}
