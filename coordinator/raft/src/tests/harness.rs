//! Coordinators in one process, each with its own directory and port, for the tests of the crate.
#![allow(clippy::unwrap_used)]

use crate::{
    LogStoreKind, MemberAddr, MemberInfo, RaftConfig, RaftHandle, RaftNode, StartError, TimingProfile,
};
use holdfast_common::clock::{Random, SharedClock, SharedRandom, SystemClock};
use holdfast_common::{Incarnation, NodeId};
use holdfast_machine::{Command, Proposal, State};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Longer than anything takes, so that only a defect meets it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Those that are built in.
pub const LOG_STORES: &[LogStoreKind] = &[
    LogStoreKind::RaftLog,
    #[cfg(feature = "rocksdb")]
    LogStoreKind::RocksDb,
    #[cfg(feature = "sled")]
    LogStoreKind::Sled,
];

struct Counting(AtomicU64);

impl Random for Counting {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Different in every process and directory.
pub fn random() -> SharedRandom {
    use std::hash::{BuildHasher, Hasher};
    let seed = std::collections::hash_map::RandomState::new()
        .build_hasher()
        .finish();
    Arc::new(Counting(AtomicU64::new(seed)))
}

pub fn put(key: &str, n: u64) -> Proposal {
    let clock: SharedClock = Arc::new(SystemClock);
    Proposal {
        proposed_ms: clock.now_ms(),
        session: None,
        command: Command::KvPut {
            key: key.to_owned(),
            value: n.to_be_bytes().to_vec().into(),
            if_revision: None,
        },
    }
}

pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub struct Cluster {
    root: tempfile::TempDir,
    nodes: BTreeMap<NodeId, RaftHandle>,
    /// Ports stay the same over restarts, so they are bound again.
    addrs: BTreeMap<NodeId, MemberAddr>,
    listeners: BTreeMap<NodeId, TcpListener>,
    initial: u64,
    store: LogStoreKind,
    /// Of the build with which coordinators start from now on.
    pub feature_level: u32,
    /// Of the coordinators that start from now on.
    pub setup: crate::MemberSetup,
}

fn bind() -> (TcpListener, MemberAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let rpc = listener.local_addr().unwrap().to_string();
    (
        listener,
        MemberAddr {
            rest: format!("rest-of-{rpc}"),
            rpc,
        },
    )
}

impl Cluster {
    /// On the log store that `HOLDFAST_TEST_LOG_STORE` names, else on the default one.
    pub async fn start(initial: u64) -> Self {
        let named = std::env::var("HOLDFAST_TEST_LOG_STORE");
        Self::start_on(
            named.map_or(LogStoreKind::RaftLog, |s| s.parse().unwrap()),
            initial,
        )
        .await
    }

    pub async fn start_on(store: LogStoreKind, initial: u64) -> Self {
        Self::start_build(holdfast_common::features::FEATURE_LEVEL, store, initial).await
    }

    pub async fn start_build(feature_level: u32, store: LogStoreKind, initial: u64) -> Self {
        // Shown if the test fails.
        println!("log store: {store}");
        let mut cluster = Self {
            root: tempfile::tempdir().unwrap(),
            nodes: BTreeMap::new(),
            addrs: BTreeMap::new(),
            listeners: BTreeMap::new(),
            initial,
            store,
            feature_level,
            setup: crate::MemberSetup::PeerList,
        };
        // One more address than members, for one that joins.
        for id in 1..=initial + 1 {
            let (listener, addr) = bind();
            cluster.listeners.insert(NodeId(id), listener);
            cluster.addrs.insert(NodeId(id), addr);
        }
        cluster.listeners.remove(&NodeId(initial + 1));
        let configs: Vec<RaftConfig> = (1..=initial).map(|id| cluster.config(NodeId(id))).collect();
        let starts = configs.into_iter().map(|config| {
            let listener = cluster.listeners.remove(&config.id).unwrap();
            async move { (config.id, start(config, listener).await.unwrap()) }
        });
        let started = futures::future::join_all(starts.collect::<Vec<_>>()).await;
        cluster.nodes = started.into_iter().collect();
        // A member that crashes before it has stored an entry restarts as one that was never in the cluster.
        wait_until("every member has stored the cluster's name", || {
            cluster.nodes.values().any(|node| {
                let metrics = node.metrics();
                let has_log = |member: &MemberInfo| member.last_log >= Some(metrics.applied);
                node.state().cluster.is_some() && metrics.members.iter().all(has_log)
            })
        })
        .await;
        cluster
    }

    fn config(&self, id: NodeId) -> RaftConfig {
        let mut peers: BTreeMap<NodeId, MemberAddr> = (1..=self.initial)
            .map(|id| (NodeId(id), self.addrs[&NodeId(id)].clone()))
            .collect();
        peers.insert(id, self.addrs[&id].clone());
        // A replacement has the same address as the coordinator that it replaces, so its peer list omits that one.
        peers.retain(|other, addr| *other == id || addr.rpc != self.addrs[&id].rpc);
        RaftConfig {
            id,
            cluster_name: "test".to_owned(),
            peers,
            data_dir: self.dir(id),
            profile: TimingProfile::Standard,
            log_store: self.store,
            setup: self.setup,
            snapshot_after_logs: 50,
            feature_level: self.feature_level,
            incarnation: Incarnation(u128::from(id.0)),
        }
    }

    pub fn dir(&self, id: NodeId) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub fn addr(&self, id: NodeId) -> MemberAddr {
        self.addrs[&id].clone()
    }

    pub fn new_addresses(&mut self) {
        for id in self.all() {
            self.addrs.insert(id, bind().1);
        }
    }

    pub fn node(&self, id: NodeId) -> &RaftHandle {
        &self.nodes[&id]
    }

    /// Those that run.
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The initial ones, running or not.
    pub fn all(&self) -> Vec<NodeId> {
        (1..=self.initial).map(NodeId).collect()
    }

    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Waits until one of those that run leads with a quorum, and answers which.
    pub async fn leader(&self) -> NodeId {
        let mut found = None;
        wait_until("a leader", || {
            found = self.ids().into_iter().find(|id| {
                let leadership = self.node(*id).metrics().leadership;
                leadership.is_leader && leadership.quorum_ok
            });
            found.is_some()
        })
        .await;
        let leader = found.unwrap();
        wait_until("the cluster is named", || {
            self.node(leader).state().cluster.is_some()
        })
        .await;
        leader
    }

    /// Waits until all that run have applied the same, for as long as the slowest one advances.
    pub async fn wait_equal(&self) {
        let (mut slowest, mut advanced) = (None, Instant::now());
        loop {
            let applied: Vec<u64> = self.nodes.values().map(|node| node.state().applied).collect();
            if applied.windows(2).all(|pair| pair[0] == pair[1]) {
                break;
            }
            let least = applied.iter().copied().min();
            if least > slowest {
                (slowest, advanced) = (least, Instant::now());
            }
            assert!(
                advanced.elapsed() < WAIT_TIMEOUT,
                "the coordinators have applied {applied:?}, and have stopped for {:?}",
                Vec::from_iter(self.nodes.values().map(|node| node.metrics().fatal))
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for id in self.ids() {
            assert_eq!(self.node(id).metrics().digest_mismatch, None);
        }
    }

    /// Calls the current leader, and retries after a leader change. A busy machine may cause one at any time, and on a slow disk
    /// the loser of an election can still depose its winner.
    pub async fn at_leader<T, E: std::fmt::Display>(
        &self,
        call: impl AsyncFn(&RaftHandle) -> Result<T, E>,
    ) -> T {
        let start = Instant::now();
        loop {
            match call(self.node(self.leader().await)).await {
                Ok(answer) => return answer,
                Err(error) => assert!(start.elapsed() < WAIT_TIMEOUT, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn write(&self, key: &str) {
        self.at_leader(async |node| node.propose(put(key, 1)).await).await;
    }

    /// A linearizable read.
    pub async fn read(&self) -> Arc<State> {
        let (index, state) = self
            .at_leader(async |node| node.read_index().await.map(|index| (index, node.state())))
            .await;
        assert!(state.applied >= index);
        state
    }

    /// Writes one key until every running coordinator has purged its log beyond `index`. The next snapshot is due only when the
    /// log has grown by the size of the last one, so waiting alone may not get there.
    pub async fn write_until_purged(&self, key: &str, index: u64) {
        let start = Instant::now();
        while self
            .ids()
            .iter()
            .any(|id| self.node(*id).metrics().purged <= index)
        {
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "the log is not purged beyond entry {index}"
            );
            self.write(key).await;
        }
    }

    pub async fn add(&self, id: NodeId) {
        self.at_leader(async |node| node.add_member(id, self.addr(id)).await)
            .await;
    }

    /// Returns whether the last try found a member to replace.
    pub async fn replace(&self, id: NodeId, addr: Option<MemberAddr>) -> bool {
        self.at_leader(async |node| node.replace_member(id, addr.clone()).await)
            .await
    }

    pub fn set_address(&mut self, id: NodeId, addr: MemberAddr) {
        self.addrs.insert(id, addr);
    }

    /// Gives a coordinator the address of one that is gone.
    pub fn give_address(&mut self, from: NodeId, to: NodeId) {
        let addr = self.addr(from);
        self.addrs.insert(to, addr);
    }

    /// Succeeds also if an earlier try has removed the member.
    pub async fn remove(&self, id: NodeId) {
        self.at_leader(async |node| {
            let is_member = node.metrics().members.iter().any(|member| member.id == id);
            let removed = node.remove_member(id).await;
            if is_member { removed } else { Ok(()) }
        })
        .await;
    }

    /// Transfers are refused while followers have only just appeared.
    pub async fn transfer(&self, from: NodeId, to: Option<NodeId>) -> NodeId {
        let start = Instant::now();
        loop {
            match self.node(from).transfer_leader(to).await {
                Ok(leader) => return leader,
                Err(error) => assert!(start.elapsed() < WAIT_TIMEOUT, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn crash(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().crash().await;
    }

    pub async fn shutdown(&mut self, id: NodeId) {
        self.node(id).shutdown().await;
        // As the end of its process would.
        self.crash(id).await;
    }

    pub fn wipe(&self, id: NodeId) {
        std::fs::remove_dir_all(self.dir(id)).unwrap();
    }

    pub fn wipe_log(&self, id: NodeId) {
        std::fs::remove_dir_all(self.dir(id).join(format!("log-{}", self.store))).unwrap();
    }

    pub async fn start_node(&mut self, id: NodeId) -> Result<(), StartError> {
        self.restart(id).await
    }

    pub async fn restart(&mut self, id: NodeId) -> Result<(), StartError> {
        // Another test may have the port for a moment.
        let until = Instant::now() + WAIT_TIMEOUT;
        let listener = loop {
            match TcpListener::bind(&self.addrs[&id].rpc) {
                Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < until => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                bound => break bound.unwrap(),
            }
        };
        let handle = start(self.config(id), listener).await?;
        self.nodes.insert(id, handle);
        Ok(())
    }

    pub async fn start_on_dir_of(&mut self, id: NodeId) -> Result<(), StartError> {
        let (listener, _) = bind();
        start(self.config(id), listener).await.map(|_| ())
    }

    pub async fn stop(mut self) {
        while let Some((_, node)) = self.nodes.pop_first() {
            node.crash().await;
        }
    }
}

async fn start(config: RaftConfig, listener: TcpListener) -> Result<RaftHandle, StartError> {
    let routes = tonic::service::Routes::default();
    let node = RaftNode::start(config, listener.into(), routes, Arc::new(SystemClock), random()).await?;
    Ok(node.handle)
}
