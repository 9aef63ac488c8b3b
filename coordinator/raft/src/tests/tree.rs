//! ZooKeeper's data tree in the log: its feed, its snapshots and its large entries.
#![allow(clippy::unwrap_used)]

use crate::ProposeError;
use crate::tests::harness::{Cluster, LOG_STORES, wait_until};
use holdfast_common::limits::{LOG_ENTRY_BYTES_MAX, ZOOKEEPER_ENTRY_BYTES_MAX};
use holdfast_machine::{Command, Proposal, Response};
use holdfast_proto::zookeeper as pb;
use prost::Message;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc::error::TryRecvError;

/// A batch that opens a session.
pub(crate) fn open_session(session: i64) -> Proposal {
    let open = pb::operation::Kind::OpenSession(pb::Connect {
        session,
        password: vec![7; 16].into(),
        timeout_ms: 4000,
        connection: 1,
    });
    let submission = pb::Submission {
        operations: vec![pb::Operation { kind: Some(open) }],
        ..pb::Submission::default()
    };
    let batch = pb::Batch {
        submissions: vec![submission],
    };
    proposal(session.unsigned_abs(), batch.encode_to_vec())
}

fn proposal(proposed_ms: u64, batch: Vec<u8>) -> Proposal {
    Proposal {
        proposed_ms,
        session: None,
        command: Command::ZooKeeper {
            epoch: None,
            batch: batch.into(),
        },
    }
}

/// Proposes at the current leader until the entry is known to be applied.
async fn commit(cluster: &Cluster, proposal: Proposal) {
    let applied = cluster.at_leader(async |node| node.propose(proposal.clone()).await);
    assert_eq!(applied.await.response, Response::Done);
}

#[tokio::test]
async fn every_coordinator_feeds_every_batch_and_drops_a_slow_subscriber() {
    let cluster = Cluster::start(3).await;
    commit(&cluster, open_session(1)).await;
    let leader = cluster.leader().await;
    let (_, mut slow) = cluster.node(leader).subscribe_tree(2);
    let subscribe = |id| (id, cluster.node(id).subscribe_tree(64));
    let subscriptions: Vec<_> = cluster.ids().into_iter().map(subscribe).collect();
    for session in 2..=6 {
        commit(&cluster, open_session(session)).await;
        cluster.write("between").await;
    }
    for (id, (mut tree, mut batches)) in subscriptions {
        while tree.session(6).is_none() {
            let next = batches.recv().await.unwrap();
            assert!(cluster.node(id).state().zookeeper.position() >= next.tree.position());
            let outcome = tree.apply(&next.batch, next.now_ms);
            assert_eq!(tree, next.tree, "the batch continues the subscriber's tree");
            assert_eq!(outcome.opened_sessions, next.outcome.opened_sessions);
        }
        assert!(
            cluster
                .node(id)
                .core
                .view
                .tree_feed
                .has_sessions()
                .load(Ordering::Relaxed)
        );
    }
    assert!(slow.try_recv().is_ok() && slow.try_recv().is_ok());
    assert_eq!(slow.try_recv().unwrap_err(), TryRecvError::Disconnected);
    cluster.stop().await;
}

#[tokio::test]
async fn the_tree_reaches_a_follower_in_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    let away = cluster.others(cluster.leader().await)[0];
    cluster.crash(away).await;
    for session in 1..=400 {
        commit(&cluster, open_session(session)).await;
    }
    cluster.write_until_purged("k0", 200).await;
    cluster.restart(away).await.unwrap();
    cluster.wait_equal().await;
    let leader = cluster.node(cluster.leader().await).state();
    assert_eq!(cluster.node(away).state().zookeeper, leader.zookeeper);
    assert_eq!(leader.zookeeper.stats().sessions, 400);
    wait_until("the feed has the tree", || {
        cluster.node(away).subscribe_tree(1).0 == leader.zookeeper
    })
    .await;
    cluster.stop().await;
}

/// Together the entries exceed one RPC message, and the follower that was away gets them in a row.
#[tokio::test]
async fn the_largest_entries_are_replicated_stored_and_replayed() {
    const ENTRIES: u64 = 14;
    for store in LOG_STORES {
        let mut cluster = Cluster::start_on(*store, 3).await;
        let leader = cluster.leader().await;
        let too_large = proposal(0, vec![0; ZOOKEEPER_ENTRY_BYTES_MAX]);
        let refused = cluster.node(leader).propose(too_large).await;
        assert!(matches!(refused, Err(ProposeError::TooLarge { limit, .. }) if limit > LOG_ENTRY_BYTES_MAX));
        let away = cluster.others(leader)[0];
        cluster.crash(away).await;
        for _ in 0..ENTRIES {
            commit(&cluster, proposal(0, vec![0; ZOOKEEPER_ENTRY_BYTES_MAX - 8])).await;
        }
        cluster.restart(away).await.unwrap();
        cluster.wait_equal().await;
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        for id in cluster.all() {
            cluster.restart(id).await.unwrap();
        }
        for position in 1..=ENTRIES {
            wait_until("all have replayed the next entry", || {
                let has_it = |id: &_| cluster.node(*id).state().zookeeper.position() >= position;
                cluster.ids().iter().all(has_it)
            })
            .await;
        }
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_spawned_task_runs_on_a_consensus_thread() {
    let cluster = Cluster::start(1).await;
    let (sender, name) = tokio::sync::oneshot::channel();
    cluster.node(cluster.leader().await).spawn(Box::pin(async move {
        sender
            .send(std::thread::current().name().map(str::to_owned))
            .unwrap();
    }));
    assert_eq!(name.await.unwrap().as_deref(), Some("raft"));
    cluster.stop().await;
}
