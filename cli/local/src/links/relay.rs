//! A network that can be cut without root. Every process reaches every coordinator through its own loopback relay, and a cut
//! relay forwards nothing. No connection is rejected or reset: both ends see packet loss, and their data arrives after
//! healing, as with TCP's retransmission. The relays can also delay all data, without limiting how much is on its way.

use super::{LinkCut, LinkEnd};
use crate::{IoContext, Result};
use holdfast_runtime::security::local_users;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const BUFFER_BYTES: usize = 64 << 10;
/// Reads that a relay holds per direction; the rest waits in the sockets. Enough for thousands of messages a second.
const DELAYED_READS_MAX: usize = 1024;

struct LinkRelay {
    address: String,
    open: watch::Sender<bool>,
}

/// The relays; dropped, all connections end.
#[derive(Default)]
pub struct RelayNetwork {
    links: BTreeMap<(LinkEnd, LinkEnd), LinkRelay>,
    round_trip: watch::Sender<Duration>,
    tasks: JoinSet<()>,
}

impl RelayNetwork {
    /// Opens a relay from one process to the address of another, and returns where `from` must connect.
    ///
    /// # Errors
    /// If no port can be bound.
    pub async fn link(&mut self, from: &str, to: &str, target: String) -> Result<String> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .io_context(|| format!("failed to open a relay from {from} to {to}"))?;
        let address = listener
            .local_addr()
            .io_context(|| "failed to read a relay's address")?
            .to_string();
        let open = watch::Sender::new(true);
        self.tasks.spawn(serve(
            listener,
            target,
            open.subscribe(),
            self.round_trip.subscribe(),
        ));
        let link = LinkRelay {
            address: address.clone(),
            open,
        };
        self.links.insert((from.to_owned(), to.to_owned()), link);
        Ok(address)
    }

    /// Where a process connects to reach each of the others.
    #[must_use]
    pub fn addresses(&self, from: &str) -> BTreeMap<LinkEnd, String> {
        let links = self.links.iter().filter(|((near, _), _)| near == from);
        links
            .map(|((_, to), link)| (to.clone(), link.address.clone()))
            .collect()
    }

    /// Makes the round trips of all links so much longer.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.round_trip.send_replace(round_trip);
    }

    /// Cuts or heals the links that a cut means.
    pub fn set(&self, open: bool, cut: &LinkCut) {
        for ((from, to), link) in &self.links {
            if cut.matches(from, to) {
                link.open.send_replace(open);
            }
        }
    }
}

async fn serve(
    listener: TcpListener,
    target: String,
    open: watch::Receiver<bool>,
    round_trip: watch::Receiver<Duration>,
) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((near, _)) = listener.accept().await else {
            // Out of descriptors: later perhaps.
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        // The target would see this process's user.
        if !local_users::admits(&near) {
            continue;
        }
        connections.spawn(relay_connection(
            near,
            target.clone(),
            open.clone(),
            round_trip.clone(),
        ));
        while connections.try_join_next().is_some() {}
    }
}

async fn relay_connection(
    near: TcpStream,
    target: String,
    mut open: watch::Receiver<bool>,
    round_trip: watch::Receiver<Duration>,
) {
    // A cut link answers nothing, not even a refusal.
    if open.wait_for(|open| *open).await.is_err() {
        return;
    }
    // TCP's handshake, which the listener has answered at once.
    let handshake = *round_trip.borrow();
    if !handshake.is_zero() {
        sleep(handshake).await;
    }
    let Ok(far) = TcpStream::connect(&target).await else {
        return;
    };
    for stream in [&near, &far] {
        if stream.set_nodelay(true).is_err() {
            return;
        }
    }
    let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
    // When one direction fails, the other is dropped with it; a half-closed connection stays open.
    let there = copy_while_open(near_in, far_out, open.clone(), &round_trip);
    let back = copy_while_open(far_in, near_out, open, &round_trip);
    let _ = tokio::try_join!(there, back);
}

async fn copy_while_open(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut open: watch::Receiver<bool>,
    round_trip: &watch::Receiver<Duration>,
) -> std::io::Result<()> {
    let (sender, mut delayed) = mpsc::channel(DELAYED_READS_MAX);
    let read = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            // The end and an error queue up behind the data.
            let data = from.read(&mut buffer).await.map(|count| buffer[..count].to_vec());
            if data.is_ok() && open.wait_for(|open| *open).await.is_err() {
                return Err(std::io::Error::other("the relay is closed"));
            }
            let is_last = !data.as_ref().is_ok_and(|data| !data.is_empty());
            let due = Instant::now() + *round_trip.borrow() / 2;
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
