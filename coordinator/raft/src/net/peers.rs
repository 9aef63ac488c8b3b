//! Connections to the other coordinators. Each peer has three, so that neither a snapshot nor a full replication stream
//! delays a heartbeat. Connections open lazily, resolve names when they connect, and are discarded after a timeout.

use crate::api::MemberAddr;
use crate::error::InvalidPeerAddress;
use crate::reversion::LogWitness;
use crate::setup::MemberSetup;
use crate::store::RaftLogPosition;
use crate::timing::RESPONSE_DEADLINE;
use crate::types::{DirId, LeaderId, LogId, NodeInfo, TypeConfig};
use futures::future::BoxFuture;
use holdfast_common::NodeId;
use holdfast_common::limits::{CONNECT_DEADLINE, RPC_MESSAGE_BYTES_MAX};
use holdfast_proto::raft::raft_client::RaftClient;
use openraft::raft::ConflictHint;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

/// A silent connection is pinged after this time, and closed if the ping has no response within [`RESPONSE_DEADLINE`].
const KEEPALIVE: Duration = Duration::from_millis(1000);
/// The same rejection is logged again after this time.
const REFUSAL_REPEATED: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ConnectionKind {
    /// Votes, log streams, and everything rare.
    Append,
    /// Heartbeats, leadership transfers, and the probes that measure round trips.
    Heartbeat,
    /// A leader's snapshots, and a follower's trial commits.
    Snapshot,
}

/// Where a voter's log ended when it voted for this coordinator.
#[derive(Debug)]
struct VoterLog {
    /// The term of that election.
    term: u64,
    /// Its data directory. A member that replaces it has another one, and an empty log.
    dir: DirId,
    last: Option<LogId>,
}

#[derive(Debug)]
pub(crate) struct Peers {
    configured: BTreeMap<NodeId, MemberAddr>,
    setup: MemberSetup,
    /// With the moment at which each was begun.
    channels: Mutex<HashMap<(String, ConnectionKind), (Channel, Instant)>>,
    /// No heartbeat goes out.
    quiet: AtomicBool,
    /// See [`Self::take_match`] and [`Self::take_conflict_hint`].
    voter_logs: Mutex<HashMap<u64, VoterLog>>,
    /// Each linearizable read shares this lock until it is confirmed: see [`Self::take_match`].
    pub(crate) reads: tokio::sync::RwLock<()>,
    /// No other lock is taken under it.
    pub(crate) witness: Mutex<LogWitness>,
    /// Each peer's last logged rejection, and its time.
    refusals: Mutex<HashMap<u64, (String, Instant)>>,
    interrupted: watch::Sender<BTreeSet<u64>>,
    /// Those who get nothing from this one.
    #[cfg(test)]
    pub(crate) cut: Mutex<BTreeSet<u64>>,
    /// Those who get heartbeats from this one, but no new log stream.
    #[cfg(test)]
    pub(crate) without_entries: Mutex<BTreeSet<u64>>,
    /// Those whose answers on log streams are on their way for as long as they are in here.
    #[cfg(test)]
    pub(crate) late: watch::Sender<BTreeSet<u64>>,
    /// How long answers to heartbeats are on their way.
    #[cfg(test)]
    pub(crate) slow: Mutex<Duration>,
}

impl Peers {
    pub(crate) fn new(configured: BTreeMap<NodeId, MemberAddr>, setup: MemberSetup) -> Self {
        Self {
            configured,
            setup,
            channels: Mutex::default(),
            quiet: AtomicBool::new(false),
            voter_logs: Mutex::default(),
            reads: tokio::sync::RwLock::default(),
            witness: Mutex::default(),
            refusals: Mutex::default(),
            interrupted: watch::Sender::default(),
            #[cfg(test)]
            cut: Mutex::default(),
            #[cfg(test)]
            without_entries: Mutex::default(),
            #[cfg(test)]
            late: watch::Sender::default(),
            #[cfg(test)]
            slow: Mutex::default(),
        }
    }

    /// A peer's configured address, unless it is outdated. An operator's list is newer than the log, unless it names the address
    /// of a replaced member. The list of `init` or `join` is never newer. A wrong address is harmless, because both ends verify
    /// each other's identity.
    pub(crate) fn configured(&self, id: u64, record: Option<&NodeInfo>) -> Option<&MemberAddr> {
        let addr = self.configured.get(&NodeId(id))?;
        let is_outdated = record.is_some_and(|node| match self.setup {
            MemberSetup::PeerList => node.former_rpc.contains(&addr.rpc),
            MemberSetup::Commands => node.rpc != addr.rpc,
        });
        (!is_outdated).then_some(addr)
    }

    pub(crate) fn addr(&self, id: u64, record: &NodeInfo) -> String {
        let configured = self.configured(id, Some(record));
        configured.map_or(&record.rpc, |addr| &addr.rpc).clone()
    }

    /// Handles a peer's rejection. A peer that waits to be replaced rejects every heartbeat, so a reason is logged once a
    /// minute. The connection is dropped, because the name may resolve to the right process by now.
    pub(crate) fn refused(&self, target: u64, addr: &str, lane: ConnectionKind, reason: &str) {
        self.discard_old(addr, lane, KEEPALIVE);
        let mut reported = self.refusals.lock();
        let is_reported = |(said, at): &(String, Instant)| said == reason && at.elapsed() < REFUSAL_REPEATED;
        if !reported.get(&target).is_some_and(is_reported) {
            tracing::warn!(
                target_node = target,
                reason,
                "a coordinator rejects this coordinator's requests"
            );
            reported.insert(target, (reason.to_owned(), Instant::now()));
        }
    }

    /// A client on the lane's connection; nothing is dialled here.
    pub(crate) fn client(
        &self,
        addr: &str,
        lane: ConnectionKind,
    ) -> Result<RaftClient<Channel>, InvalidPeerAddress> {
        let mut channels = self.channels.lock();
        let key = (addr.to_owned(), lane);
        let channel = match channels.get(&key) {
            Some((channel, _)) => channel.clone(),
            None => {
                let channel = connect_lazy(addr)?;
                channels.insert(key, (channel.clone(), Instant::now()));
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX))
    }

    /// Records that a voter has granted its vote for `term`, and that its log ends with `last`.
    pub(crate) fn record_vote(&self, target: u64, dir: DirId, term: u64, last: Option<LogId>) {
        self.voter_logs
            .lock()
            .insert(target, VoterLog { term, dir, last });
    }

    /// Records that a member has voted for `leader`, and has acknowledged that leader's log up to `entry`.
    pub(crate) fn record_ack(&self, target: u64, dir: DirId, leader: LeaderId, entry: Option<LogId>) {
        self.witness
            .lock()
            .record(target, dir, RaftLogPosition { leader, entry });
    }

    /// Whether the voter's log is known to end with `prev`, so that the leader of `term` can answer its own probe from there.
    /// That probe has only the blank entry. If it is sent, the next entries wait for a round trip and the voter's sync.
    ///
    /// openraft counts the answer towards a read that began before the probe, so there is none while a read waits.
    pub(crate) fn take_match(&self, target: u64, dir: DirId, term: u64, prev: Option<LogId>) -> bool {
        let mut logs = self.voter_logs.lock();
        let is_match = |log: &VoterLog| (log.dir, log.term, log.last) == (dir, term, prev);
        logs.get(&target).is_some_and(is_match)
            && self.reads.try_write().is_ok()
            && logs.remove(&target).is_some()
    }

    /// Where a voter's log ends, for the first conflict that it reports to the leader of `term`. Our responses carry no hint,
    /// and without one a new leader sends about ten probes in sequence before a lagging voter gets an entry. An outdated hint
    /// is harmless, because it acknowledges nothing.
    pub(crate) fn take_conflict_hint(&self, target: u64, term: u64) -> Option<ConflictHint<TypeConfig>> {
        let log = self.voter_logs.lock().remove(&target)?;
        (log.term == term).then(|| ConflictHint::new(Vec::from_iter(log.last)))
    }

    /// Ends the log streams to these members, as an error of the network would.
    pub(crate) fn interrupt(&self, targets: BTreeSet<u64>) {
        self.interrupted.send_replace(targets);
    }

    /// Completes at the next [`Self::interrupt`] of this member, and never for heartbeats.
    pub(crate) fn interruption(&self, target: u64, lane: ConnectionKind) -> BoxFuture<'static, ()> {
        if lane != ConnectionKind::Append {
            return Box::pin(std::future::pending());
        }
        let mut interrupted = self.interrupted.subscribe();
        Box::pin(async move {
            while interrupted.changed().await.is_ok() && !interrupted.borrow().contains(&target) {}
        })
    }

    /// Holds heartbeats back, or no longer: see [`crate::leadership`].
    pub(crate) fn pause_heartbeats(&self, quiet: bool, is_stopping: bool) {
        match (self.quiet.swap(quiet, Ordering::Relaxed), quiet) {
            (false, true) if !is_stopping => {
                tracing::warn!(
                    "the leader has lost its quorum; pausing heartbeats so that the others can elect a leader"
                );
            }
            (true, false) => tracing::info!("resuming heartbeats"),
            _ => {}
        }
    }

    /// Whether messages of this lane are paused.
    pub(crate) fn is_paused(&self, lane: ConnectionKind) -> bool {
        lane == ConnectionKind::Heartbeat && self.quiet.load(Ordering::Relaxed)
    }

    /// Discards a connection unless it is younger than this. On a slow link it may still be connecting, and replacing it each
    /// time would never yield a connection.
    pub(crate) fn discard_old(&self, addr: &str, lane: ConnectionKind, young: Duration) {
        let mut channels = self.channels.lock();
        let key = (addr.to_owned(), lane);
        if channels
            .get(&key)
            .is_some_and(|(_, begun)| begun.elapsed() >= young)
        {
            channels.remove(&key);
        }
    }

    /// Forgets a connection: a deadline has passed on it, and whatever hangs there would hang again.
    pub(crate) fn discard(&self, addr: &str, lane: ConnectionKind) {
        self.channels.lock().remove(&(addr.to_owned(), lane));
    }
}

fn connect_lazy(addr: &str) -> Result<Channel, InvalidPeerAddress> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|source| InvalidPeerAddress {
            addr: addr.to_owned(),
            source,
        })?
        .connect_timeout(CONNECT_DEADLINE)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(RESPONSE_DEADLINE)
        .keep_alive_while_idle(true);
    Ok(holdfast_runtime::channel(&endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: DirId = DirId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    #[test]
    fn the_address_in_the_log_wins_on_a_joined_machine() {
        let listed = MemberAddr {
            rpc: "listed:1".to_owned(),
            rest: String::new(),
        };
        let record = NodeInfo {
            rpc: "logged:1".to_owned(),
            ..NodeInfo::default()
        };
        for (setup, expected) in [
            (MemberSetup::PeerList, "listed:1"),
            (MemberSetup::Commands, "logged:1"),
        ] {
            let peers = Peers::new(BTreeMap::from([(NodeId(2), listed.clone())]), setup);
            assert_eq!(peers.addr(2, &record), expected);
            assert_eq!(peers.configured(2, None), Some(&listed));
        }
    }

    #[test]
    fn a_vote_response_answers_one_probe_unless_a_read_waits() {
        let peers = Peers::new(BTreeMap::new(), MemberSetup::PeerList);
        let last = Some(id(6, 90));
        peers.record_vote(2, DIR, 7, last);
        assert!(!peers.take_match(3, DIR, 7, last), "another member");
        assert!(!peers.take_match(2, DIR, 8, last), "another term");
        assert!(!peers.take_match(2, DirId(2), 7, last), "another disk");
        assert!(!peers.take_match(2, DIR, 7, Some(id(6, 91))), "the voter lags");
        assert!(
            !peers.take_match(2, DIR, 7, Some(id(5, 90))),
            "another leader's entry"
        );
        let read = peers.reads.blocking_read();
        assert!(!peers.take_match(2, DIR, 7, last), "a read waits");
        drop(read);
        assert!(peers.take_match(2, DIR, 7, last));
        assert!(!peers.take_match(2, DIR, 7, last), "the next request is sent");
    }

    #[test]
    fn a_vote_response_is_the_hint_for_one_conflict_of_its_term() {
        let peers = Peers::new(BTreeMap::new(), MemberSetup::PeerList);
        let hint = |target, term| peers.take_conflict_hint(target, term).map(|hint| hint.log_ids);
        peers.record_vote(2, DIR, 7, Some(id(6, 90)));
        assert_eq!(hint(3, 7), None, "another member");
        assert_eq!(hint(2, 7), Some(vec![id(6, 90)]));
        assert_eq!(hint(2, 7), None, "the hint was wrong, or is outdated");

        peers.record_vote(2, DIR, 7, Some(id(6, 90)));
        assert_eq!(hint(2, 8), None, "another term");
        peers.record_vote(2, DIR, 9, None);
        assert_eq!(hint(2, 9), Some(Vec::new()), "an empty log");
    }
}
