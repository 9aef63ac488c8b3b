//! Slow syncs cause no leader change, unless only the leader has them. Also covers a slow disk that finally fails.
#![allow(clippy::unwrap_used)]

use crate::api::{LogStoreKind, MemberAddr, RaftConfig, TimingProfile};
use crate::handle::RaftHandle;
use crate::start::RaftNode;
use crate::store::{Flushed, LogBackend, LogBounds, LogStore};
use crate::tests::harness::{put, random, wait_until};
use crate::types::{LogId, RaftEntry, Vote};
use holdfast_common::clock::SystemClock;
use holdfast_common::{Incarnation, NodeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Held = Vec<(Flushed, io::Result<()>)>;

/// Withholds durability callbacks while it is stalled.
#[derive(Clone, Default)]
struct Stall(Arc<Mutex<Option<Held>>>);

impl Stall {
    fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    fn holds(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|held| !held.is_empty())
    }

    /// What was written in the meantime is lost.
    fn fail(&self) {
        for (flushed, _) in self.0.lock().take().unwrap_or_default() {
            flushed.done(Err(io::Error::other("the disk is broken")));
        }
    }

    fn end(&self) {
        for (flushed, result) in self.0.lock().take().unwrap_or_default() {
            flushed.done(result);
        }
    }

    /// Completes the syncs so far, and goes on stalling.
    fn release(&self) {
        let held = self.0.lock().as_mut().map(std::mem::take);
        for (flushed, result) in held.unwrap_or_default() {
            flushed.done(result);
        }
    }

    fn behind(&self, flushed: Flushed) -> Flushed {
        let stall = self.clone();
        Flushed::new(move |result| {
            let mut held = stall.0.lock();
            match held.as_mut() {
                Some(held) => held.push((flushed, result)),
                None => {
                    drop(held);
                    flushed.done(result);
                }
            }
        })
    }
}

struct StallingDisk {
    below: Arc<dyn LogBackend>,
    stall: Stall,
}

impl LogBackend for StallingDisk {
    fn bounds(&self) -> io::Result<LogBounds> {
        self.below.bounds()
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        self.below.vote()
    }

    fn committed(&self) -> io::Result<Option<LogId>> {
        self.below.committed()
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        self.below.read(range, bytes_max)
    }

    fn append(&self, entries: Vec<RaftEntry>, flushed: Flushed) -> io::Result<()> {
        self.below.append(entries, self.stall.behind(flushed))
    }

    fn save_vote(&self, vote: Vote, flushed: Flushed) -> io::Result<()> {
        self.below.save_vote(vote, self.stall.behind(flushed))
    }

    fn save_committed(&self, committed: LogId) -> io::Result<()> {
        self.below.save_committed(committed)
    }

    fn truncate_after(&self, last: Option<LogId>, flushed: Flushed) -> io::Result<()> {
        self.below.truncate_after(last, self.stall.behind(flushed))
    }

    fn purge(&self, upto: LogId) -> io::Result<()> {
        self.below.purge(upto)
    }
}

async fn start(count: u64, dir: &std::path::Path) -> Vec<(RaftHandle, Stall)> {
    let listeners: BTreeMap<u64, std::net::TcpListener> = (1..=count)
        .map(|id| (id, std::net::TcpListener::bind("127.0.0.1:0").unwrap()))
        .collect();
    let peers: BTreeMap<NodeId, MemberAddr> = listeners
        .iter()
        .map(|(id, listener)| {
            let addr = MemberAddr {
                rpc: listener.local_addr().unwrap().to_string(),
                rest: String::new(),
            };
            (NodeId(*id), addr)
        })
        .collect();
    let mut nodes = Vec::new();
    for (id, listener) in listeners {
        let config = RaftConfig {
            id: NodeId(id),
            cluster_name: "test".to_owned(),
            peers: peers.clone(),
            data_dir: dir.join(id.to_string()),
            profile: TimingProfile::Standard,
            log_store: LogStoreKind::RaftLog,
            setup: crate::MemberSetup::PeerList,
            snapshot_after_logs: 100,
            feature_level: holdfast_common::features::FEATURE_LEVEL,
            incarnation: Incarnation(u128::from(id)),
        };
        let stall = Stall::default();
        let reported = stall.clone();
        let between = move |log: LogStore| {
            LogStore::new(StallingDisk {
                below: log.backend(),
                stall: reported,
            })
        };
        let routes = tonic::service::Routes::default();
        let clock = Arc::new(SystemClock);
        let node = RaftNode::start_with(config, listener.into(), routes, clock, random(), between)
            .await
            .unwrap();
        nodes.push((node.handle, stall));
    }
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_keeps_its_quorum_while_every_disk_stalls() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(3, dir.path()).await;
    let leads = || nodes.iter().find(|(h, _)| h.metrics().leadership.quorum_ok);
    wait_until("somebody leads", || leads().is_some()).await;
    let leader = leads().unwrap().0.clone();
    leader.propose(put("a", 1)).await.unwrap();
    let term = leader.metrics().leadership.term;

    nodes.iter().for_each(|(_, stall)| stall.begin());
    let writer = leader.clone();
    let writing = tokio::spawn(async move { writer.propose(put("b", 2)).await });
    let start = Instant::now();
    // Longer than the lease and the followers' timeout together.
    while start.elapsed() < TimingProfile::Standard.leader_timeout() * 2 {
        let now = leader.metrics().leadership;
        assert!(
            now.quorum_ok && now.term == term,
            "{now:?} after {:?}",
            start.elapsed()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!writing.is_finished(), "acknowledged without a disk");
    nodes.iter().for_each(|(_, stall)| stall.end());
    writing.await.unwrap().unwrap();
    assert_eq!(leader.metrics().leadership.term, term);
    for (handle, _) in nodes {
        handle.shutdown().await;
    }
}

/// The old leader's consensus then stands, because its vote for the new one never becomes durable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(3, dir.path()).await;
    let leads = || nodes.iter().position(|(h, _)| h.metrics().leadership.quorum_ok);
    wait_until("a leader", || leads().is_some()).await;
    let first = leads().unwrap();
    let (old, disk) = &nodes[first];
    old.propose(put("a", 1)).await.unwrap();

    disk.begin();
    let writer = old.clone();
    let hung_write = tokio::spawn(async move { writer.propose(put("hung", 1)).await });
    wait_until("another leader", || leads().is_some_and(|at| at != first)).await;
    let new = &nodes[leads().unwrap()].0;
    new.propose(put("b", 2)).await.unwrap();
    wait_until("the old leader names the new one", || {
        old.watch_leadership().borrow().leader == Some(new.metrics().id)
    })
    .await;
    let hung = format!("coordinator {} has a hung disk", old.metrics().id);
    wait_until("the new leader reports the disk", || {
        new.election_obstacles()
            .iter()
            .any(|obstacle| obstacle.starts_with(&hung))
    })
    .await;
    disk.end();
    hung_write.abort();
    wait_until("the old leader has caught up", || {
        old.state().kv.contains_key("b")
    })
    .await;
    for (handle, _) in nodes {
        handle.shutdown().await;
    }
}

/// Every vote timed out after 100 ms, and the next election began before the last one's votes were durable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_elected_on_slow_disks_without_many_terms() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start(3, dir.path()).await;
    let leads =
        |nodes: &[(RaftHandle, Stall)]| nodes.iter().position(|(h, _)| h.metrics().leadership.quorum_ok);
    wait_until("a leader", || leads(&nodes).is_some()).await;
    let (old, _) = nodes.remove(leads(&nodes).unwrap());
    old.propose(put("a", 1)).await.unwrap();
    let term = old.metrics().leadership.term;

    let disks: Vec<Stall> = nodes.iter().map(|(_, disk)| disk.clone()).collect();
    disks.iter().for_each(Stall::begin);
    let slow_syncs = tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(400)).await;
            disks.iter().for_each(Stall::release);
        }
    });
    old.crash().await;
    wait_until("another leader", || leads(&nodes).is_some()).await;
    let new = &nodes[leads(&nodes).unwrap()].0;
    new.propose(put("b", 2)).await.unwrap();
    assert!(new.metrics().leadership.term <= term + 2, "{:?}", new.metrics());
    slow_syncs.abort();
    for (handle, disk) in nodes {
        disk.end();
        handle.crash().await;
    }
}

/// One whose disk hangs answers heartbeats all the same: a membership that needs it would never commit, nor anything after.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_is_removed_if_the_quorum_would_need_a_hanging_disk() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(3, dir.path()).await;
    let leads = || nodes.iter().position(|(h, _)| h.metrics().leadership.quorum_ok);
    wait_until("somebody leads", || leads().is_some()).await;
    let at = leads().unwrap();
    let leader = &nodes[at].0;
    leader.propose(put("a", 1)).await.unwrap();
    let (hangs, healthy) = ((at + 1) % 3, (at + 2) % 3);
    let id = |index: usize| NodeId(index as u64 + 1);

    nodes[hangs].1.begin();
    let error = leader.remove_member(id(healthy)).await.unwrap_err().to_string();
    let named = format!("coordinator {}", id(hangs));
    assert!(
        error.contains(&named) && error.contains("Nothing was changed"),
        "{error}"
    );
    leader.propose(put("b", 2)).await.unwrap();
    // The one that hangs may go.
    leader.remove_member(id(hangs)).await.unwrap();
    leader.propose(put("c", 3)).await.unwrap();
    nodes[hangs].1.end();
    for (handle, _) in nodes {
        handle.shutdown().await;
    }
}

/// The last value that openraft's core drops. Its drop blocks until it is released, so the core has closed its channels but
/// its task has not ended.
#[derive(Debug)]
struct LastBreath {
    begins: std::sync::mpsc::SyncSender<()>,
    ends: Mutex<std::sync::mpsc::Receiver<()>>,
}

impl Drop for LastBreath {
    fn drop(&mut self) {
        let _ = self.begins.send(());
        let _ = self.ends.lock().recv();
    }
}

impl openraft::metrics::MetricsRecorder for LastBreath {
    fn record_apply_batch(&self, _: u64) {}
    fn record_append_batch(&self, _: u64) {}
    fn record_write_batch(&self, _: u64) {}
    fn set_current_term(&self, _: u64) {}
    fn set_last_log_index(&self, _: u64) {}
    fn set_committed_index(&self, _: u64) {}
    fn set_applied_index(&self, _: u64) {}
    fn set_snapshot_index(&self, _: u64) {}
    fn set_purged_index(&self, _: u64) {}
    fn set_server_state(&self, _: u8) {}
    fn increment_vote(&self) {}
    fn increment_heartbeat(&self) {}
    fn increment_append(&self) {}
}

/// jepsen's seed 1795440171: after a failed sync, one call was dropped while it waited for consensus to end, and the
/// next one panicked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_may_be_dropped_while_consensus_ends() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, disk) = start(1, dir.path()).await.remove(0);
    wait_until("it leads", || handle.metrics().leadership.quorum_ok).await;
    handle.propose(put("a", 1)).await.unwrap();
    let (begins, begun) = std::sync::mpsc::sync_channel(1);
    let (end, ends) = std::sync::mpsc::sync_channel(1);
    let last = LastBreath {
        begins,
        ends: Mutex::new(ends),
    };
    let consensus = &handle.core.raft;
    consensus
        .set_metrics_recorder(Some(Arc::new(last)))
        .await
        .unwrap();

    disk.begin();
    let mut first = Box::pin(handle.propose(put("b", 2)));
    assert!(futures::poll!(&mut first).is_pending());
    wait_until("it is on its way to the disk", || disk.holds()).await;
    disk.fail();
    let begun = tokio::task::spawn_blocking(move || begun.recv_timeout(Duration::from_secs(60)));
    begun.await.unwrap().unwrap();
    // The call is dropped, with or without a response.
    let _ = futures::poll!(&mut first);
    drop(first);
    end.send(()).unwrap();

    let second = consensus.with_raft_state(|state| state.local_committed().copied());
    let stopped = second.await.unwrap_err();
    assert!(
        matches!(stopped, openraft::errors::Fatal::StorageError(_)),
        "{stopped}"
    );
    let heartbeat = openraft::raft::AppendEntriesRequest {
        vote: Vote::new_committed(9, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let answers = consensus.stream_append(futures::stream::iter([heartbeat]));
    let answers: Vec<_> = futures::StreamExt::collect(answers).await;
    assert!(matches!(answers[..], [Err(_)]), "{answers:?}");
    handle.shutdown().await;
}
