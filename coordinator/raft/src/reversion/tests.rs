//! Coordinators whose data directories go back to a copy.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::api::LogStoreKind;
use crate::offline::copy_tree;
use crate::store::log_dir_of;
use crate::tests::harness::{Cluster, LOG_STORES, wait_until};
use tempfile::TempDir;

/// Copies the directory of a coordinator that is down for that moment.
async fn copy_disk(cluster: &mut Cluster, id: NodeId) -> TempDir {
    cluster.crash(id).await;
    let copy = tempfile::tempdir().unwrap();
    copy_tree(&cluster.dir(id), copy.path()).unwrap();
    cluster.restart(id).await.unwrap();
    copy
}

/// The coordinator is down afterwards.
async fn revert_disk(cluster: &mut Cluster, id: NodeId, copy: &TempDir) {
    cluster.crash(id).await;
    cluster.wipe(id);
    std::fs::create_dir(cluster.dir(id)).unwrap();
    copy_tree(copy.path(), &cluster.dir(id)).unwrap();
}

/// Writes a key, and waits until every coordinator that runs has it, and has seen that the others have it.
async fn write_everywhere(cluster: &Cluster, key: &str) {
    cluster.write(key).await;
    let index = cluster.read().await.applied;
    let has_seen = |witness: NodeId, other: NodeId| {
        let seen = cluster.node(witness).core.position_seen(other.0);
        seen.and_then(|seen| seen.entry)
            .is_some_and(|entry| entry.index() >= index)
    };
    wait_until("all have seen the key everywhere", || {
        cluster.ids().into_iter().all(|id| {
            cluster.node(id).state().kv.contains_key(key)
                && cluster.others(id).into_iter().all(|other| has_seen(id, other))
        })
    })
    .await;
}

fn dir_of(cluster: &Cluster, id: NodeId) -> DirId {
    cluster.node(id).core.identity.dir()
}

async fn wait_until_replaced(cluster: &Cluster, id: NodeId, old: DirId) {
    let is_replaced = || dir_of(cluster, id) != old && !cluster.node(id).core.identity.is_renewed();
    wait_until("it is a voter under a new identity", is_replaced).await;
}

async fn revert_a_follower(store: LogStoreKind) {
    let mut cluster = Cluster::start_on(store, 3).await;
    let reverted = cluster.others(cluster.leader().await)[0];
    let (old, copy) = (
        dir_of(&cluster, reverted),
        copy_disk(&mut cluster, reverted).await,
    );
    write_everywhere(&cluster, "a").await;
    assert_eq!(dir_of(&cluster, reverted), old, "a restart is not a reversion");
    revert_disk(&mut cluster, reverted, &copy).await;
    cluster.restart(reverted).await.unwrap();
    wait_until_replaced(&cluster, reverted, old).await;
    cluster.crash(cluster.others(reverted)[0]).await;
    cluster.write("b").await;
    assert!(cluster.read().await.kv.contains_key("a"));
    cluster.stop().await;
}

#[tokio::test]
async fn a_follower_whose_log_has_gone_back_is_replaced_and_counts_again() {
    futures::future::join_all(LOG_STORES.iter().copied().map(revert_a_follower)).await;
}

#[tokio::test]
async fn a_log_that_has_gone_back_makes_no_majority() {
    let mut cluster = Cluster::start(3).await;
    let (away, reverted, witness) = (NodeId(1), NodeId(2), NodeId(3));
    let (old, copy) = (
        dir_of(&cluster, reverted),
        copy_disk(&mut cluster, reverted).await,
    );
    write_everywhere(&cluster, "a").await;
    revert_disk(&mut cluster, reverted, &copy).await;
    cluster.crash(away).await;
    cluster.restart(reverted).await.unwrap();
    wait_until("the witness reports it", || {
        cluster.node(witness).log_faults() == [(reverted, LogFault::Reverted)]
    })
    .await;
    let (core, other) = (&cluster.node(reverted).core, &cluster.node(witness).core);
    assert!(!core.may_campaign() && core.admit_log(&other.caller(reverted.0, old)).is_err());
    cluster.restart(away).await.unwrap();
    wait_until_replaced(&cluster, reverted, old).await;
    cluster.stop().await;
}

/// Cuts the log of a coordinator that is down within the entry that has `key`.
fn tear_entry(cluster: &Cluster, id: NodeId, key: &str) {
    for file in std::fs::read_dir(log_dir_of(&cluster.dir(id), LogStoreKind::RaftLog)).unwrap() {
        let path = file.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(key.len()).position(|found| found == key.as_bytes()) {
            return std::fs::write(&path, &bytes[..at]).unwrap();
        }
    }
    panic!("coordinator {id} has no entry with {key}");
}

#[tokio::test]
async fn a_majority_that_tears_an_acknowledged_entry_gets_it_back_from_the_leader() {
    let mut cluster = Cluster::start_on(LogStoreKind::RaftLog, 3).await;
    write_everywhere(&cluster, "torn-key").await;
    let followers = cluster.others(cluster.leader().await);
    let dirs: Vec<DirId> = followers.iter().map(|id| dir_of(&cluster, *id)).collect();
    for id in &followers {
        cluster.crash(*id).await;
        tear_entry(&cluster, *id, "torn-key");
    }
    for id in &followers {
        cluster.restart(*id).await.unwrap();
    }
    write_everywhere(&cluster, "b").await;
    for (id, dir) in followers.into_iter().zip(dirs) {
        assert!(cluster.node(id).state().kv.contains_key("torn-key"));
        assert_eq!(dir_of(&cluster, id), dir);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_recovery_from_a_truncated_log_reports_the_committed_entries_that_it_misses() {
    let mut cluster = Cluster::start_on(LogStoreKind::RaftLog, 1).await;
    let id = cluster.leader().await;
    cluster.write("cut-key").await;
    let (dir, index) = (cluster.dir(id), cluster.read().await.applied);
    wait_until("the commit is stored", || {
        stored_commit_index(&dir) >= Some(index)
    })
    .await;
    cluster.crash(id).await;
    assert_eq!(crate::read_state(&dir).unwrap().corruption, None);
    tear_entry(&cluster, id, "cut-key");
    let corruption = crate::read_state(&dir).unwrap().corruption.unwrap();
    assert!(corruption.contains("was committed"), "{corruption}");
    cluster.stop().await;
}

#[tokio::test]
async fn one_of_two_voters_catches_up_in_a_new_term() {
    let mut cluster = Cluster::start(2).await;
    let reverted = cluster.others(cluster.leader().await)[0];
    let (old, copy) = (
        dir_of(&cluster, reverted),
        copy_disk(&mut cluster, reverted).await,
    );
    write_everywhere(&cluster, "a").await;
    revert_disk(&mut cluster, reverted, &copy).await;
    cluster.restart(reverted).await.unwrap();
    write_everywhere(&cluster, "b").await;
    assert!(cluster.node(reverted).state().kv.contains_key("a"));
    assert_eq!(dir_of(&cluster, reverted), old);
    cluster.stop().await;
}

#[tokio::test]
async fn the_only_member_with_acknowledged_entries_keeps_them_and_reports_their_loss() {
    lose_entries(false).await;
}

#[tokio::test]
async fn a_snapshot_does_not_overwrite_the_only_copy_of_acknowledged_entries() {
    lose_entries(true).await;
}

async fn lose_entries(is_compacted: bool) {
    let mut cluster = Cluster::start(3).await;
    let (keeper, reverted, behind) = (NodeId(1), NodeId(2), NodeId(3));
    cluster.crash(behind).await;
    let copy = copy_disk(&mut cluster, reverted).await;
    // A commit index reaches the disk with a later write.
    for key in ["a", "b", "c", "d"] {
        write_everywhere(&cluster, key).await;
    }
    let last_term = cluster.node(keeper).metrics().leadership.term;
    cluster.crash(keeper).await;
    revert_disk(&mut cluster, reverted, &copy).await;
    cluster.restart(reverted).await.unwrap();
    cluster.restart(behind).await.unwrap();
    cluster.write("e").await;
    let term = cluster.node(cluster.leader().await).metrics().leadership.term;
    assert!(term > last_term, "term {term} of the lost history is used again");
    if is_compacted {
        cluster.write_until_purged("e", 200).await;
    }
    cluster.restart(keeper).await.unwrap();
    let is_loss = |(id, fault): &(NodeId, LogFault)| {
        *id == keeper && matches!(fault, LogFault::EntriesLost { is_kept: true, .. })
    };
    wait_until("the others report the loss", || {
        cluster.node(behind).log_faults().iter().any(is_loss)
    })
    .await;
    assert!(cluster.node(keeper).state().kv.contains_key("a"));
    assert!(
        cluster
            .node(keeper)
            .replacement_wanted()
            .unwrap()
            .contains("acknowledged writes are lost")
    );
    cluster.stop().await;
}
