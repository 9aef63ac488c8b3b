//! Replacement of a coordinator that returns with an empty disk, with a leader crash after every step.
#![allow(clippy::unwrap_used)]
use super::*;
use crate::api::TimingProfile;
use crate::tests::harness::{Cluster, wait_until};
use crate::types::{LeaderId, LogId, RaftEntry, RaftMembership, RaftPayload, Vote};
use holdfast_common::features::FEATURE_LEVEL;
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeSet;
use std::sync::Arc;

async fn lose_disk(cluster: &mut Cluster, id: NodeId) {
    cluster.crash(id).await;
    cluster.wipe(id);
    cluster.restart(id).await.unwrap();
}

/// Waits until every coordinator that runs has these keys.
async fn wait_for_keys(cluster: &Cluster, keys: &[&str]) {
    wait_until("all have what was acknowledged", || {
        let has_all = |id: &NodeId| {
            keys.iter()
                .all(|key| cluster.node(*id).state().kv.contains_key(*key))
        };
        cluster.ids().iter().all(has_all)
    })
    .await;
}

/// Gives a coordinator the next entry of a leader that then disappears: a membership of only itself.
async fn replay(core: &RaftCore, index: u64, dir: DirId) {
    let id = |index| LogId::new(LeaderId { term: 1, node_id: 9 }, index);
    let nodes = BTreeMap::from([(core.id(), node_info(&MemberAddr::default(), dir))]);
    let membership = RaftMembership::new(vec![BTreeSet::from([core.id()])], nodes).unwrap();
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, 9),
        prev_log_id: index.checked_sub(1).map(id),
        leader_commit: None,
        entries: vec![RaftEntry {
            log_id: id(index),
            payload: RaftPayload::Membership(membership),
        }],
    };
    let answer = core.raft.append_entries(request).await;
    assert!(answer.unwrap().is_ok());
}

/// The split brain that a reused number causes in plain Raft. The second half shows that only the directory prevents it.
#[tokio::test]
async fn a_newcomer_does_not_lead_by_a_membership_of_the_one_that_it_replaces() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let new = NodeId(2);
    cluster.start_node(new).await.unwrap();
    let core = Arc::clone(&cluster.node(new).core);
    replay(&core, 0, DirId(77)).await;
    tokio::time::sleep(TimingProfile::Standard.leader_timeout()).await;
    assert_eq!(core.raft_metrics().current_term, 1, "it has asked to be elected");
    replay(&core, 1, core.identity.dir()).await;
    wait_until("it leads", || core.raft_metrics().state.is_leader()).await;
    cluster.stop().await;
}

#[tokio::test]
async fn an_empty_disk_makes_no_majority_until_it_has_joined() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("a").await;
    let leader = cluster.leader().await;
    let (lost, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    lose_disk(&mut cluster, lost).await;
    cluster.crash(other).await;
    let has_quorum = || cluster.node(leader).metrics().leadership.quorum_ok;
    wait_until("the leader is alone", || !has_quorum()).await;
    cluster.node(leader).replace_member(lost, None).await.unwrap_err();
    assert_eq!(cluster.node(lost).metrics().last_log, 0);
    cluster.restart(other).await.unwrap();
    cluster.replace(lost, None).await;
    wait_for_keys(&cluster, &["a"]).await;
    cluster.stop().await;
}

/// The first `steps` entries of a replacement, without the checks between them.
async fn begin_to_replace(core: &RaftCore, id: NodeId, dir: DirId, steps: usize) -> Option<()> {
    let membership = core.raft_metrics().membership_config;
    let mut nodes: BTreeMap<u64, NodeInfo> =
        membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
    let with: BTreeSet<u64> = membership.voter_ids().collect();
    let without: BTreeSet<u64> = with.iter().copied().filter(|voter| *voter != id.0).collect();
    let old = nodes.clone();
    let record = nodes.remove(&id.0).unwrap();
    let mut new = nodes.clone();
    new.insert(id.0, NodeInfo { dir, ..record });
    let entries = [
        (vec![with.clone(), without.clone()], old),
        (vec![without.clone()], nodes),
        (vec![without.clone()], new.clone()),
        (vec![without, with.clone()], new.clone()),
        (vec![with], new),
    ];
    for (voters, nodes) in entries.into_iter().take(steps) {
        let next = RaftMembership::new(voters, nodes).unwrap();
        let append = core
            .raft
            .append_membership(next.clone(), RaftPayload::Membership(next), []);
        // A busy machine may depose the leader: that is one more interruption.
        append.await.ok()?;
    }
    Some(())
}

#[tokio::test]
async fn a_replacement_is_finished_after_the_leaders_death_at_every_step() {
    let mut cluster = Cluster::start(3).await;
    let keys = ["0", "1", "2", "3", "4", "5"];
    for (steps, key) in keys.iter().enumerate() {
        cluster.write(key).await;
        let lost = cluster.leader().await;
        lose_disk(&mut cluster, lost).await;
        let leader = cluster.leader().await;
        let core = Arc::clone(&cluster.node(leader).core);
        let as_whoever_replaces = core.changing.lock().await;
        begin_to_replace(&core, lost, cluster.node(lost).core.identity.dir(), steps).await;
        cluster.crash(leader).await;
        drop(as_whoever_replaces);
        cluster.restart(leader).await.unwrap();
        cluster.replace(lost, None).await;
        wait_for_keys(&cluster, &keys[..=steps]).await;
    }
    cluster.wait_equal().await;
    cluster.stop().await;
}

#[tokio::test]
async fn one_that_has_missed_a_replacement_follows_the_new_disk() {
    let mut cluster = Cluster::start(5).await;
    cluster.write("a").await;
    wait_for_keys(&cluster, &["a"]).await;
    let others = cluster.others(cluster.leader().await);
    let (lost, away) = (others[0], others[1]);
    cluster.crash(away).await;
    lose_disk(&mut cluster, lost).await;
    cluster.replace(lost, None).await;
    while cluster.leader().await != lost {
        let _ = cluster
            .node(cluster.leader().await)
            .transfer_leader(Some(lost))
            .await;
    }
    cluster.write("b").await;
    cluster.restart(away).await.unwrap();
    wait_for_keys(&cluster, &["a", "b"]).await;
    cluster.stop().await;
}

/// The lists of peers still name the old address, and there the old disk comes back.
#[tokio::test]
async fn a_replacement_elsewhere_is_reached_and_the_old_disk_never_joins_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("a").await;
    wait_for_keys(&cluster, &["a"]).await;
    let (moved, spare) = (cluster.others(cluster.leader().await)[0], NodeId(4));
    cluster.crash(moved).await;
    let (disk, drawer) = (cluster.dir(moved), cluster.dir(spare));
    std::fs::rename(&disk, &drawer).unwrap();
    let old_addr = cluster.addr(moved);
    cluster.give_address(spare, moved);
    cluster.restart(moved).await.unwrap();
    cluster.replace(moved, Some(cluster.addr(moved))).await;
    cluster.write("b").await;
    wait_for_keys(&cluster, &["a", "b"]).await;
    assert!(!cluster.replace(moved, None).await, "it has its disk");

    cluster.crash(moved).await;
    cluster.wipe(moved);
    std::fs::rename(&drawer, &disk).unwrap();
    cluster.set_address(moved, old_addr.clone());
    cluster.restart(moved).await.unwrap();
    let fatal = || cluster.node(moved).metrics().fatal;
    wait_until("the old disk has learnt of it", || fatal().is_some()).await;
    assert!(matches!(fatal(), Some(crate::FatalError::Removed { .. })));
    cluster.remove(moved).await;
    let error = loop {
        let leader = cluster.node(cluster.leader().await);
        if let MembershipError::Invalid(error) = leader.add_member(moved, old_addr.clone()).await.unwrap_err()
        {
            break error;
        }
    };
    assert!(error.contains("has been a member before"), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_build_below_the_clusters_level_does_not_join() {
    let cluster = Cluster::start(1).await;
    let core = &cluster.node(cluster.leader().await).core;
    let fit = |feature_level| {
        let applicant = JoiningNode {
            dir: DirId(7),
            is_new: true,
            rest: String::new(),
            feature_level,
        };
        core.require_fit(NodeId(2), &MemberAddr::default(), &applicant)
            .is_ok()
    };
    // A new cluster has this build's level.
    assert!(!fit(0) && !fit(FEATURE_LEVEL - 1) && fit(FEATURE_LEVEL));
    cluster.stop().await;
}

#[tokio::test]
async fn two_coordinators_are_added_together_or_not_at_all() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let (mut new, ids) = (Vec::new(), [NodeId(2), NodeId(3)]);
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let (rpc, rest) = (free.to_string(), String::new());
    cluster.set_address(ids[1], MemberAddr { rpc, rest });
    for id in ids {
        cluster.start_node(id).await.unwrap();
        new.push((id, cluster.addr(id)));
    }
    let core = Arc::clone(&cluster.node(leader).core);
    let voters = || core.raft_metrics().membership_config.voter_ids().count();
    cluster.crash(ids[1]).await;
    core.add_members(new.clone()).await.unwrap_err();
    assert_eq!((voters(), core.record_of(ids[0])), (1, None));
    cluster.restart(ids[1]).await.unwrap();
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
    // The leader's connection to the restarted coordinator may still be waiting to dial again.
    while let Err(error) = core.add_members(new.clone()).await {
        assert!(tokio::time::Instant::now() < deadline, "{error}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    wait_until("all three vote", || voters() == 3).await;
}
