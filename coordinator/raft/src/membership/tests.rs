//! Membership changes that are interrupted or cannot complete, and members that crash during a change.
#![allow(clippy::unwrap_used)]
use super::{ChangeMembers, has_majority};
use crate::api::MembershipError;
use crate::tests::harness::{Cluster, wait_until};
use crate::types::{NodeInfo, RaftMembership, RaftPayload};
use holdfast_common::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The first of the two steps of an addition.
async fn begin_to_add(cluster: &Cluster, leader: NodeId, new: NodeId) {
    let node = NodeInfo {
        rpc: cluster.addr(new).rpc,
        dir: cluster.node(new).core.identity.dir(),
        ..NodeInfo::default()
    };
    let change = ChangeMembers::AddNodes(BTreeMap::from([(new.0, node)]));
    cluster.node(leader).core.change(change).await.unwrap();
}

/// The first of the two entries of a removal: a membership of two sets.
async fn begin_to_remove(cluster: &Cluster, leader: NodeId, leaving: NodeId) {
    let core = &cluster.node(leader).core;
    let membership = core.raft_metrics().membership_config;
    let nodes: BTreeMap<u64, NodeInfo> = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
    let before: BTreeSet<u64> = membership.voter_ids().collect();
    let after = before.iter().copied().filter(|id| *id != leaving.0).collect();
    let joint = RaftMembership::new(vec![before, after], nodes).unwrap();
    core.raft
        .append_membership(joint.clone(), RaftPayload::Membership(joint), [])
        .await
        .unwrap();
}

/// One that was added, but not as a voter yet, and has died. The leader has not had the time to go on with it.
async fn add_one_that_dies(cluster: &mut Cluster, leader: NodeId, new: NodeId) {
    cluster.start_node(new).await.unwrap();
    let core = Arc::clone(&cluster.node(leader).core);
    let _as_whoever_adds = core.changing.lock().await;
    begin_to_add(cluster, leader, new).await;
    cluster.crash(new).await;
}

/// Waits until all of `asked` know `members` as the only ones, and as voters.
async fn wait_for_voters(cluster: &Cluster, asked: &[NodeId], members: &[NodeId]) {
    let members: BTreeSet<u64> = members.iter().map(|id| id.0).collect();
    wait_until("these and no others are members, and vote", || {
        asked.iter().all(|id| {
            let membership = cluster.node(*id).core.raft_metrics().membership_config;
            let nodes: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
            nodes == members && membership.membership().get_joint_config() == &vec![members.clone()]
        })
    })
    .await;
}

async fn wait_for_its_end(cluster: &Cluster, removed: NodeId) {
    let fatal = || cluster.node(removed).metrics().fatal;
    wait_until("it has learnt that it was removed", || fatal().is_some()).await;
    let reason = fatal().unwrap().to_string();
    assert!(reason.contains("was removed"), "{reason}");
}

#[test]
fn a_majority_is_of_those_that_vote() {
    let has = |voters: &[u64], silent: &[u64]| {
        has_majority(
            &voters.iter().copied().collect(),
            &silent.iter().copied().collect(),
        )
    };
    assert!(has(&[1], &[]) && has(&[1, 2, 3], &[3]) && has(&[1, 2, 3, 4], &[9]));
    assert!(!has(&[1, 2], &[2]) && !has(&[1, 2, 3], &[2, 3]) && !has(&[1, 2, 3, 4], &[3, 4]));
}

#[tokio::test]
async fn a_removal_that_could_never_commit_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let dead = cluster.others(leader)[1];
    cluster.write("a").await;
    cluster.crash(dead).await;
    // The new leader refuses to remove the other one.
    let (error, live) = loop {
        let leader = cluster.leader().await;
        let live = cluster.others(leader)[0];
        let core = &cluster.node(leader).core;
        if super::recently_acked(core, &core.raft_metrics(), dead.0) {
            tokio::time::sleep(super::POLL).await;
            continue;
        }
        let before = core.raft_metrics().membership_config;
        let error = cluster.node(leader).remove_member(live).await.unwrap_err();
        assert_eq!(
            core.raft_metrics().membership_config,
            before,
            "nothing was appended"
        );
        // A busy machine may have deposed it.
        if !matches!(
            error,
            MembershipError::NotLeader { .. } | MembershipError::Unknown(_)
        ) {
            break (error, live);
        }
    };
    assert!(matches!(error, MembershipError::Later(_)), "{error}");
    assert!(error.to_string().contains(&cluster.addr(dead).rpc), "{error}");
    cluster.write("b").await;
    // The dead one goes, and then there are two: the live one may go too.
    cluster.remove(dead).await;
    cluster.remove(live).await;
    cluster.write("c").await;
    cluster.stop().await;
}

/// It joined as a learner and died: waiting for it to catch up would be in vain.
#[tokio::test]
async fn a_new_member_that_dies_is_named_soon() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let new = NodeId(2);
    add_one_that_dies(&mut cluster, leader, new).await;
    let core = &cluster.node(leader).core;
    let error = core.promote(&[new.0]).await.unwrap_err();
    assert!(error.to_string().contains("has stopped responding"), "{error}");
    assert!(error.to_string().contains(&cluster.addr(new).rpc), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_newcomer_votes_in_the_end_though_the_leader_died_before_it_could() {
    let mut cluster = Cluster::start(3).await;
    let new = NodeId(4);
    cluster.start_node(new).await.unwrap();
    let leader = cluster.leader().await;
    begin_to_add(&cluster, leader, new).await;
    cluster.crash(leader).await;
    let all: Vec<NodeId> = (1..=4).map(NodeId).collect();
    wait_for_voters(&cluster, &cluster.ids(), &all).await;
    cluster.write("a").await;
    // Adding it again is not an error.
    cluster.add(new).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_newcomer_that_is_away_costs_no_entry_and_votes_once_it_is_back() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let new = NodeId(2);
    add_one_that_dies(&mut cluster, leader, new).await;
    let last = |cluster: &Cluster| cluster.node(leader).core.raft_metrics().last_log_index;
    let before = last(&cluster);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(last(&cluster), before);
    cluster.restart(new).await.unwrap();
    wait_for_voters(&cluster, &[leader, new], &[leader, new]).await;
    cluster.write("a").await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_newcomer_that_never_comes_back_can_be_removed() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    add_one_that_dies(&mut cluster, leader, NodeId(2)).await;
    cluster.node(leader).remove_member(NodeId(2)).await.unwrap();
    wait_for_voters(&cluster, &[leader], &[leader]).await;
    cluster.write("a").await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_removal_is_finished_by_the_next_leader_and_the_removed_one_ends() {
    let mut cluster = Cluster::start(4).await;
    let leader = cluster.leader().await;
    let removed = cluster.others(leader)[0];
    begin_to_remove(&cluster, leader, removed).await;
    let stay = cluster.others(removed);
    cluster.crash(leader).await;
    wait_for_voters(&cluster, &cluster.others(removed), &stay).await;
    wait_for_its_end(&cluster, removed).await;
    cluster.write("a").await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_leader_that_crashes_while_removing_itself_stays_removed() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let stay = cluster.others(leader);
    begin_to_remove(&cluster, leader, leader).await;
    cluster.crash(leader).await;
    wait_for_voters(&cluster, &stay, &stay).await;
    cluster.restart(leader).await.unwrap();
    wait_for_its_end(&cluster, leader).await;
    cluster.stop().await;
}

/// openraft would keep the removed one as a learner, which would vote again soon.
#[tokio::test]
async fn an_addition_does_not_bring_back_whose_removal_was_left_half_done() {
    let mut cluster = Cluster::start(3).await;
    let new = NodeId(4);
    cluster.start_node(new).await.unwrap();
    let leader = cluster.leader().await;
    let (removed, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    begin_to_remove(&cluster, leader, removed).await;
    cluster.add(new).await;
    let stay = [leader, other, new];
    wait_for_voters(&cluster, &stay, &stay).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_removal_that_was_left_half_done_can_be_asked_for_again() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let removed = cluster.others(leader)[0];
    begin_to_remove(&cluster, leader, removed).await;
    cluster.node(leader).remove_member(removed).await.unwrap();
    let stay = cluster.others(removed);
    wait_for_voters(&cluster, &stay, &stay).await;
    cluster.stop().await;
}
