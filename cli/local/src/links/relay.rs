//! A network that can be cut without root. Every process reaches every coordinator through its own loopback relay, which
//! forwards nothing in a blocked direction. A block refuses and resets no connection: both ends see packet loss, and their data
//! arrives after healing, as with TCP's retransmission. The relays can also delay all data, however much is on its way.
//!
//! While its link is open, a relay refuses connections as long as its target does. A cluster tells a dead process from a silent
//! one by that refusal.

use super::{LinkCut, LinkEnd};
use crate::{IoContext, Result};
use holdfast_runtime::security::local_users;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

const BUFFER_BYTES: usize = 64 << 10;
/// Reads that a relay holds per direction; the rest waits in the sockets. Enough for thousands of messages a second.
const DELAYED_READS_MAX: usize = 1024;
/// How often a relay tries a target that refuses connections. A restarted process needs longer to reach the others.
const TARGET_POLL_INTERVAL: Duration = Duration::from_millis(2);
const LISTEN_BACKLOG: u32 = 1024;

/// The sender and the receiver of bytes.
type LinkDirection = (LinkEnd, LinkEnd);

/// Names the process that has connected from the first address to the second.
pub type ClientIdentifier = Arc<dyn Fn(SocketAddr, SocketAddr) -> Option<LinkEnd> + Send + Sync>;

/// The faults of all links. They are one value, so that a partition begins on all its links at once.
#[derive(Default)]
struct RelayRules {
    cuts: Vec<LinkCut>,
    blocks: Vec<(u64, LinkDirection)>,
    round_trip: Duration,
}

impl RelayRules {
    fn holds(&self, direction: &LinkDirection) -> bool {
        self.cuts
            .iter()
            .any(|cut| cut.matches(&direction.0, &direction.1))
            || self.blocks.iter().any(|(_, blocked)| blocked == direction)
    }
}

/// Applies the rules to one direction of a connection.
#[derive(Clone)]
struct RelayGate {
    direction: LinkDirection,
    rules: watch::Receiver<RelayRules>,
    held: Arc<Mutex<BTreeMap<LinkDirection, u64>>>,
}

impl RelayGate {
    fn is_held(&self) -> bool {
        self.rules.borrow().holds(&self.direction)
    }

    /// Waits until the direction is open, and returns its delay.
    async fn pass(&mut self) -> std::io::Result<Duration> {
        let open = self.rules.wait_for(|rules| {
            let is_held = rules.holds(&self.direction);
            if is_held {
                let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
                *held.entry(self.direction.clone()).or_default() += 1;
            }
            !is_held
        });
        Ok(open.await.map_err(std::io::Error::other)?.round_trip / 2)
    }
}

/// The relays; dropped, all connections end.
#[derive(Default)]
pub struct RelayNetwork {
    /// Each relay's address, by the end that connects and the end that listens.
    addresses: BTreeMap<(LinkEnd, LinkEnd), String>,
    rules: watch::Sender<RelayRules>,
    held: Arc<Mutex<BTreeMap<LinkDirection, u64>>>,
    tasks: JoinSet<()>,
}

impl RelayNetwork {
    /// Opens a relay from one process to the address of another, and returns where `from` must connect.
    ///
    /// # Errors
    /// If no port can be bound.
    pub async fn link(&mut self, from: &str, to: &str, target: String) -> Result<String> {
        self.open(from, None, to, target).await
    }

    /// Opens a relay that several processes connect to. `identify` names the one of each connection, and may block. `from`
    /// stands for those that it does not know.
    ///
    /// # Errors
    /// If no port can be bound.
    pub async fn shared_link(
        &mut self,
        from: &str,
        identify: ClientIdentifier,
        to: &str,
        target: String,
    ) -> Result<String> {
        self.open(from, Some(identify), to, target).await
    }

    async fn open(
        &mut self,
        from: &str,
        identify: Option<ClientIdentifier>,
        to: &str,
        target: String,
    ) -> Result<String> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .io_context(|| format!("failed to open a relay from {from} to {to}"))?;
        let address = listener
            .local_addr()
            .io_context(|| "failed to read a relay's address")?
            .to_string();
        let there = RelayGate {
            direction: (from.to_owned(), to.to_owned()),
            rules: self.rules.subscribe(),
            held: Arc::clone(&self.held),
        };
        self.tasks.spawn(serve(listener, identify, target, there));
        self.addresses
            .insert((from.to_owned(), to.to_owned()), address.clone());
        Ok(address)
    }

    /// Where a process connects to reach each of the others.
    #[must_use]
    pub fn addresses(&self, from: &str) -> BTreeMap<LinkEnd, String> {
        let links = self.addresses.iter().filter(|((near, _), _)| near == from);
        links
            .map(|((_, to), address)| (to.clone(), address.clone()))
            .collect()
    }

    /// Makes the round trips of all links so much longer.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.rules.send_modify(|rules| rules.round_trip = round_trip);
    }

    /// Cuts or heals the links that a cut means.
    pub fn set(&self, open: bool, cut: &LinkCut) {
        self.rules.send_modify(|rules| {
            rules.cuts.retain(|other| other != cut);
            rules.cuts.extend((!open).then(|| cut.clone()));
        });
    }

    /// Holds the bytes that go from each first end to its second, whichever end has connected. A new connection needs both
    /// directions. Blocks of several ids overlap, and a repeated id adds to its directions.
    pub fn block(&self, id: u64, directions: &[(LinkEnd, LinkEnd)]) {
        let blocks = directions.iter().map(|direction| (id, direction.clone()));
        self.rules.send_modify(|rules| rules.blocks.extend(blocks));
    }

    /// Removes the blocks of an id.
    pub fn unblock(&self, id: u64) {
        self.rules
            .send_modify(|rules| rules.blocks.retain(|(other, _)| *other != id));
    }

    /// Removes the blocks of all ids.
    pub fn unblock_all(&self) {
        self.rules.send_modify(|rules| rules.blocks.clear());
    }

    /// How often bytes or a new connection were held in these directions. What waits counts again at each change of the rules,
    /// so the count grows during every fault that has held something.
    #[must_use]
    pub fn held(&self, directions: &[(LinkEnd, LinkEnd)]) -> u64 {
        let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        directions
            .iter()
            .filter_map(|direction| held.get(direction))
            .sum()
    }
}

async fn serve(
    mut listener: TcpListener,
    identify: Option<ClientIdentifier>,
    target: String,
    there: RelayGate,
) {
    let mut connections = JoinSet::<std::io::Result<()>>::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(ended) = connections.join_next() => {
                if matches!(ended, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused) {
                    listener = refuse_with_target(listener, &target, &there).await;
                }
                continue;
            }
        };
        let Ok((near, _)) = accepted else {
            // Out of descriptors: later perhaps.
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        // The target would see this process's user.
        if !local_users::admits(&near) {
            // A probe may have hung up already, and then its user is unknown. It still has to find a dead target.
            listener = refuse_with_target(listener, &target, &there).await;
            continue;
        }
        connections.spawn(relay_connection(
            near,
            identify.clone(),
            target.clone(),
            there.clone(),
        ));
    }
}

/// Stops listening for as long as the target refuses connections and the link is open.
async fn refuse_with_target(listener: TcpListener, target: &str, there: &RelayGate) -> TcpListener {
    let is_refused = || async move {
        let is_refusal = |error: std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
        !there.is_held() && TcpStream::connect(target).await.is_err_and(is_refusal)
    };
    let (Ok(address), true) = (listener.local_addr(), is_refused().await) else {
        return listener;
    };
    drop(listener);
    let listen_later = || async move {
        // A bound socket keeps the port, and refuses connections until it listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        while is_refused().await {
            sleep(TARGET_POLL_INTERVAL).await;
        }
        socket.listen(LISTEN_BACKLOG)
    };
    loop {
        match listen_later().await {
            Ok(listener) => return listener,
            Err(error) => tracing::debug!(%error, %address, "failed to reopen a relay"),
        }
        sleep(TARGET_POLL_INTERVAL).await;
    }
}

async fn relay_connection(
    near: TcpStream,
    identify: Option<ClientIdentifier>,
    target: String,
    mut there: RelayGate,
) -> std::io::Result<()> {
    if let Some(identify) = identify {
        let (client, server) = (near.peer_addr()?, near.local_addr()?);
        if let Some(end) = spawn_blocking(move || identify(client, server)).await? {
            there.direction.0 = end;
        }
    }
    let mut back = there.clone();
    std::mem::swap(&mut back.direction.0, &mut back.direction.1);
    // TCP's handshake, which the listener has answered at once. A cut link answers nothing, not even a refusal.
    let handshake = there.pass().await? + back.pass().await?;
    if !handshake.is_zero() {
        sleep(handshake).await;
    }
    let far = TcpStream::connect(&target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
    // When one direction fails, the other is dropped with it; a half-closed connection stays open.
    tokio::try_join!(forward(near_in, far_out, there), forward(far_in, near_out, back)).map(drop)
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut gate: RelayGate,
) -> std::io::Result<()> {
    let (sender, mut delayed) = mpsc::channel(DELAYED_READS_MAX);
    let read = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            // The end and an error queue up behind the data.
            let data = from.read(&mut buffer).await.map(|count| buffer[..count].to_vec());
            let delay = match data {
                Ok(_) => gate.pass().await?,
                Err(_) => gate.rules.borrow().round_trip / 2,
            };
            let is_last = !data.as_ref().is_ok_and(|data| !data.is_empty());
            let due = Instant::now() + delay;
            if sender.send((due, data)).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    let write = async move {
        while let Some((due, data)) = delayed.recv().await {
            // Even a timer that is due waits for the next millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            to.write_all(&data?).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_slow_link_delays_both_directions_and_keeps_the_order() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut net = RelayNetwork::default();
        let to = target.local_addr().unwrap().to_string();
        let address = net.link("c1", "c2", to).await.unwrap();
        let mut near = TcpStream::connect(&address).await.unwrap();
        let (mut far, _) = target.accept().await.unwrap();
        let round_trip = Duration::from_millis(40);
        net.set_round_trip(round_trip);
        let began = Instant::now();
        near.write_all(b"a").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'a');
        far.write_all(b"b").await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), b'b');
        assert!(began.elapsed() >= round_trip);

        near.write_all(b"slow ").await.unwrap();
        sleep(Duration::from_millis(5)).await;
        net.set_round_trip(Duration::ZERO);
        near.write_all(b"fast").await.unwrap();
        drop(near);
        let mut rest = String::new();
        far.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "slow fast");
    }

    #[tokio::test]
    async fn a_block_holds_one_direction_until_all_its_ids_are_removed() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut net = RelayNetwork::default();
        let to = target.local_addr().unwrap().to_string();
        let address = net.link("w1", "c1", to).await.unwrap();
        let mut near = TcpStream::connect(&address).await.unwrap();
        let (mut far, _) = target.accept().await.unwrap();
        // Against the direction in which the connection was opened.
        let back = [("c1".to_owned(), "w1".to_owned())];
        let held_again = async |before: u64| {
            while net.held(&back) == before {
                tokio::task::yield_now().await;
            }
        };
        net.block(1, &back);
        net.block(2, &back);
        far.write_all(b"b").await.unwrap();
        held_again(0).await;
        net.unblock(1);
        held_again(1).await;
        near.write_all(b"a").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'a');
        assert!(near.try_read(&mut [0]).is_err());
        let _waiting = TcpStream::connect(&address).await.unwrap();
        held_again(2).await;
        assert_eq!(net.held(&[("w1".to_owned(), "c1".to_owned())]), 0);
        net.unblock(2);
        assert_eq!(near.read_u8().await.unwrap(), b'b');
        target.accept().await.unwrap();
    }

    #[tokio::test]
    async fn a_shared_relay_holds_only_the_client_that_a_block_names() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut net = RelayNetwork::default();
        let to = target.local_addr().unwrap().to_string();
        let names = Mutex::new(vec!["w3", "w2"]);
        let identify = Arc::new(move |_, _| names.lock().unwrap().pop().map(str::to_owned));
        let address = net.shared_link("workers", identify, "w1", to).await.unwrap();
        let to_w2 = [("w1".to_owned(), "w2".to_owned())];
        net.block(1, &to_w2);
        let mut w2 = TcpStream::connect(&address).await.unwrap();
        w2.write_all(b"2").await.unwrap();
        while net.held(&to_w2) == 0 {
            tokio::task::yield_now().await;
        }
        let mut w3 = TcpStream::connect(&address).await.unwrap();
        w3.write_all(b"3").await.unwrap();
        assert_eq!(target.accept().await.unwrap().0.read_u8().await.unwrap(), b'3');
        net.unblock(1);
        assert_eq!(target.accept().await.unwrap().0.read_u8().await.unwrap(), b'2');
    }

    #[tokio::test]
    async fn a_relay_refuses_connections_until_its_target_is_back() {
        let stopped = TcpSocket::new_v4().unwrap();
        stopped.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let mut net = RelayNetwork::default();
        let to = stopped.local_addr().unwrap().to_string();
        let address = net.link("c1", "c2", to).await.unwrap();
        let dial = async || {
            sleep(TARGET_POLL_INTERVAL).await;
            TcpStream::connect(&address).await.map_err(|error| error.kind())
        };
        let stop_and_start = async {
            while dial().await.err() != Some(ErrorKind::ConnectionRefused) {}
            let target = stopped.listen(LISTEN_BACKLOG).unwrap();
            let mut near = loop {
                if let Ok(near) = dial().await {
                    break near;
                }
            };
            near.write_all(b"a").await.unwrap();
            // The relay's own tries send nothing.
            loop {
                if let Ok(byte) = target.accept().await.unwrap().0.read_u8().await {
                    break byte;
                }
            }
        };
        assert_eq!(timeout(Duration::from_secs(60), stop_and_start).await, Ok(b'a'));
    }

    #[tokio::test]
    async fn a_cut_link_is_silent_and_loses_nothing() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut net = RelayNetwork::default();
        let to = target.local_addr().unwrap().to_string();
        let address = net.link("c1", "c2", to).await.unwrap();
        assert_eq!(net.addresses("c1").get("c2"), Some(&address));
        assert!(net.addresses("c2").is_empty());
        let mut near = TcpStream::connect(&address).await.unwrap();
        let (mut far, _) = target.accept().await.unwrap();
        let mut bytes = [0; 3];
        near.write_all(b"abc").await.unwrap();
        far.read_exact(&mut bytes).await.unwrap();
        let cut = LinkCut {
            end: "c2".to_owned(),
            other: None,
        };
        net.set(false, &cut);
        near.write_all(b"def").await.unwrap();
        let silent = timeout(Duration::from_millis(50), far.read_exact(&mut bytes)).await;
        assert!(silent.is_err());
        // A new connection is neither refused nor answered.
        let _waiting = TcpStream::connect(&address).await.unwrap();
        assert!(timeout(Duration::from_millis(50), target.accept()).await.is_err());
        net.set(true, &cut);
        far.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"def");
        timeout(Duration::from_secs(5), target.accept())
            .await
            .unwrap()
            .unwrap();
        drop(near);
        assert_eq!(
            timeout(Duration::from_secs(5), far.read(&mut bytes))
                .await
                .unwrap()
                .unwrap(),
            0
        );
    }
}
