//! Whole coordinators in one process, over loopback: election, proposing, reading, crashes, restarts, membership.
#![allow(clippy::unwrap_used)]

use crate::tests::harness::{Cluster, LOG_STORES, put, wait_until};
use crate::{MemberAddr, MembershipError, ProposeError, StartError};
use holdfast_common::NodeId;
use holdfast_machine::{Command, Proposal, Response, SessionSeq};

#[tokio::test]
async fn three_coordinators_elect_agree_and_survive_the_leader() {
    let mut cluster = Cluster::start(3).await;
    for n in 0..50 {
        let key = format!("k{n}");
        let applied = cluster
            .at_leader(async |node| node.propose(put(&key, n)).await)
            .await;
        assert!(matches!(applied.response, Response::Kv(entry) if entry.revision == applied.index));
    }
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    assert!(matches!(
        cluster.node(follower).propose(put("x", 0)).await,
        Err(ProposeError::NotLeader { leader: Some(l) }) if l == leader
    ));
    assert!(matches!(
        cluster.node(follower).read_index().await,
        Err(ProposeError::NotLeader { .. })
    ));

    cluster.crash(leader).await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    assert_eq!(cluster.read().await.kv.len(), 50);
    cluster.write("after").await;

    // The dead one comes back from its disk and catches up; all three have the same state.
    cluster.restart(leader).await.unwrap();
    cluster.wait_equal().await;
    let states: Vec<_> = cluster.ids().iter().map(|id| cluster.node(*id).state()).collect();
    assert!(
        states
            .iter()
            .all(|s| s.kv.contains_key("after") && s.digest() == states[0].digest())
    );
    let name = states[0].cluster.as_ref().unwrap().id;
    wait_until("the identity names the cluster", || {
        cluster
            .ids()
            .iter()
            .all(|id| cluster.node(*id).data_dir_identity().cluster_id == Some(name))
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_request_is_applied_once_however_often_it_is_sent() {
    let cluster = Cluster::start(3).await;
    let propose = async |proposal: Proposal| {
        let applied = cluster.at_leader(async |node| node.propose(proposal.clone()).await);
        applied.await.response
    };
    let open = Proposal {
        proposed_ms: 1,
        session: None,
        command: Command::OpenSession { client: "t".into() },
    };
    let Response::Session(session) = propose(open).await else {
        panic!("no session")
    };
    let request = Proposal {
        session: Some(SessionSeq {
            session,
            seq: 1,
            acked_up_to: 0,
        }),
        ..put("k", 1)
    };
    let first = propose(request.clone()).await;
    let again = propose(request).await;
    assert_eq!(first, again);
    cluster.stop().await;
}

#[tokio::test]
async fn everything_survives_a_crash_of_all() {
    for store in LOG_STORES {
        let mut cluster = Cluster::start_on(*store, 3).await;
        // Beyond a snapshot, so that the restart reads one and replays the rest.
        for n in 0..130 {
            cluster.write(&format!("k{n}")).await;
        }
        wait_until("a snapshot is taken", || {
            cluster
                .ids()
                .iter()
                .all(|id| cluster.node(*id).metrics().snapshot > 0)
        })
        .await;
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        for id in cluster.all() {
            cluster.restart(id).await.unwrap();
        }
        assert_eq!(cluster.read().await.kv.len(), 130);
        cluster.wait_equal().await;
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_follower_that_missed_a_purged_log_gets_a_snapshot() {
    for store in LOG_STORES {
        let mut cluster = Cluster::start_on(*store, 3).await;
        let leader = cluster.leader().await;
        let away = cluster.others(leader)[0];
        cluster.crash(away).await;
        for n in 0..400 {
            cluster.write(&format!("k{n}")).await;
        }
        cluster.write_until_purged("k0", 200).await;
        cluster.restart(away).await.unwrap();
        cluster.wait_equal().await;
        // The metrics follow the state a moment later.
        wait_until("it has a snapshot", || cluster.node(away).metrics().snapshot > 0).await;
        assert_eq!(cluster.node(away).state().kv.len(), 400);
        cluster.stop().await;
    }
}

#[tokio::test]
async fn leadership_is_handed_over_on_request_and_on_shutdown() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.leader().await;
    let wanted = cluster.others(first)[1];
    cluster.node(first).propose(put("a", 1)).await.unwrap();
    let second = cluster.transfer(first, Some(wanted)).await;
    assert_eq!(second, wanted);
    wait_until("it leads", || cluster.node(wanted).metrics().leadership.is_leader).await;
    cluster.node(wanted).propose(put("b", 2)).await.unwrap();

    cluster.shutdown(wanted).await;
    let third = cluster.leader().await;
    assert_ne!(third, wanted);
    cluster.node(third).propose(put("c", 3)).await.unwrap();
    assert_eq!(
        cluster.node(third).succession().detected_ago,
        None,
        "it had to notice the end itself"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn members_are_added_and_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("a").await;
    let leader = cluster.leader().await;

    // Not there yet.
    let addr = cluster.addr(NodeId(4));
    let error = cluster
        .node(leader)
        .add_member(NodeId(4), addr.clone())
        .await
        .unwrap_err();
    assert!(matches!(error, MembershipError::Later(_)), "{error}");

    cluster.start_node(NodeId(4)).await.unwrap();
    cluster.add(NodeId(4)).await;
    cluster.add(NodeId(4)).await;
    let leader = cluster.leader().await;
    let moved = MemberAddr {
        rpc: addr.rpc.replace("127.0.0.1", "localhost"),
        ..addr
    };
    let error = cluster
        .node(leader)
        .add_member(NodeId(4), moved)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("is already a member"), "{error}");
    cluster.wait_equal().await;
    wait_until("four vote", || {
        let members = cluster.node(leader).metrics().members;
        members.iter().filter(|m| m.voter).count() == 4
    })
    .await;

    // One that is down is removed; then this one.
    let gone = cluster.others(leader)[0];
    cluster.crash(gone).await;
    cluster.remove(gone).await;
    cluster.remove(leader).await;
    wait_until("another one leads", || {
        cluster
            .ids()
            .iter()
            .any(|id| *id != leader && cluster.node(*id).metrics().leadership.is_leader)
    })
    .await;
    cluster.crash(leader).await;
    cluster.write("b").await;
    let next = cluster.leader().await;
    wait_until("two are left", || cluster.node(next).metrics().members.len() == 2).await;
    let error = cluster.node(next).remove_member(NodeId(77)).await.unwrap_err();
    assert!(matches!(error, MembershipError::Invalid(_)), "{error}");
    cluster.stop().await;
}

/// Found by a campaign (seed 1795406196): the list of peers still names the coordinator that was replaced.
#[tokio::test]
async fn a_member_starts_again_beside_one_that_was_replaced() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (replaced, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    cluster.crash(replaced).await;
    cluster.remove(replaced).await;
    cluster.give_address(replaced, NodeId(4));
    cluster.start_node(NodeId(4)).await.unwrap();
    cluster.add(NodeId(4)).await;
    for turn in 0..5 {
        cluster.crash(other).await;
        cluster.restart(other).await.unwrap();
        cluster.write(&format!("turn {turn}")).await;
        cluster.wait_equal().await;
        assert_eq!(cluster.node(other).metrics().fatal, None);
    }
    cluster.stop().await;
}

/// Found by a campaign (seed 1797518980715): the new one's list of peers names a coordinator that was replaced meanwhile.
#[tokio::test]
async fn a_new_coordinator_waits_beside_one_that_was_replaced() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (replaced, other) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    cluster.crash(replaced).await;
    cluster.remove(replaced).await;
    cluster.give_address(replaced, NodeId(5));
    cluster.start_node(NodeId(5)).await.unwrap();
    // The next one joins while only that one responds, which belongs to no cluster yet.
    cluster.crash(other).await;
    cluster.crash(leader).await;
    cluster.start_node(NodeId(4)).await.unwrap();
    cluster.restart(leader).await.unwrap();
    cluster.restart(other).await.unwrap();
    cluster.add(NodeId(5)).await;
    cluster.add(NodeId(4)).await;
    cluster.write("b").await;
    cluster.wait_equal().await;
    assert_eq!(cluster.node(NodeId(4)).metrics().fatal, None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_wiped_voter_is_replaced_and_one_without_its_log_refused() {
    for store in LOG_STORES {
        let mut cluster = Cluster::start_on(*store, 3).await;
        cluster.write("a").await;
        let leader = cluster.leader().await;
        let wiped = cluster.others(leader)[0];
        cluster.crash(wiped).await;
        cluster.wipe(wiped);
        cluster.restart(wiped).await.unwrap();
        cluster.replace(wiped, None).await;
        assert!(cluster.node(wiped).metrics().last_log > 0);
        // Its log alone gone is found without asking anyone.
        let other = cluster
            .others(leader)
            .into_iter()
            .find(|id| *id != wiped)
            .unwrap();
        cluster.crash(other).await;
        cluster.wipe_log(other);
        let error = cluster.restart(other).await.unwrap_err();
        assert!(
            matches!(&error, StartError::Identity(text) if text.contains("empty")),
            "{error}"
        );
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_second_coordinator_on_the_same_directory_is_refused() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let error = cluster.start_on_dir_of(NodeId(1)).await.unwrap_err();
    assert!(matches!(error, StartError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("in use"), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn addresses_may_change_between_starts() {
    let mut cluster = Cluster::start(3).await;
    cluster.write("a").await;
    for id in cluster.ids() {
        cluster.crash(id).await;
    }
    cluster.new_addresses();
    for id in cluster.all() {
        cluster.restart(id).await.unwrap();
    }
    cluster.write("b").await;
    let leader = cluster.leader().await;
    cluster.wait_equal().await;
    let shown: Vec<MemberAddr> = cluster
        .node(leader)
        .metrics()
        .members
        .into_iter()
        .map(|m| m.addr)
        .collect();
    assert!(cluster.all().iter().all(|id| shown.contains(&cluster.addr(*id))));
    cluster.stop().await;
}

#[tokio::test]
async fn without_a_quorum_nothing_is_acknowledged_and_the_loss_is_reported() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for id in cluster.others(leader) {
        cluster.crash(id).await;
    }
    wait_until("the quorum is missed", || {
        !cluster.node(leader).metrics().leadership.quorum_ok
    })
    .await;
    let error = cluster.node(leader).propose(put("lost", 1)).await.unwrap_err();
    assert!(
        matches!(error, ProposeError::NotLeader { .. } | ProposeError::Unknown(_)),
        "{error}"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn a_follower_that_is_left_alone_names_no_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let left = cluster.others(leader)[0];
    for id in cluster.others(left) {
        cluster.crash(id).await;
    }
    wait_until("the leader is missed", || {
        cluster.node(left).metrics().leadership.leader.is_none()
    })
    .await;
    let members = cluster.node(left).metrics().members;
    assert!(
        members.iter().all(|member| member.role != "leader"),
        "{members:?}"
    );
    cluster.stop().await;
}
