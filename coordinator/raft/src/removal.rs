//! How a coordinator learns that it was removed. It receives no more messages, so it has to ask.
//!
//! After some time without a leader it asks the others whether it is a member. They respond with their applied, and therefore
//! committed, membership and its log index. If that membership is at least as new as the local one and excludes this
//! coordinator, it exits instead of campaigning forever. A removed data directory is never added again; its id may be, with
//! another directory.

use crate::core::{RaftCore, is_formed};
use crate::error::FatalError;
use crate::net::ConnectionKind;
use crate::types::{DirId, StoredMembership};
use holdfast_proto::raft as pb;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// In the refusal's metadata: the index of the membership that does not have the caller.
const REMOVED_AT: &str = "holdfast-not-a-member-at";
/// Without a leader for this long: elections take a tenth of it.
const SILENCE: Duration = Duration::from_secs(3);
/// The interval between checks, and between rounds of requests.
const PERIOD: Duration = Duration::from_secs(1);

/// Rejects a caller that is not in the applied membership, and reports that membership's log index.
pub(crate) fn require_member(membership: &StoredMembership, from: u64, dir: DirId) -> Result<(), Status> {
    if !is_formed(membership.membership()) || membership.get_node(&from).is_some_and(|node| node.dir == dir) {
        return Ok(());
    }
    let index = membership.log_id().as_ref().map_or(0, |id| id.index());
    let mut status = Status::failed_precondition(format!(
        "coordinator {from} is not a member of the cluster as of entry {index}"
    ));
    status.metadata_mut().insert(REMOVED_AT, index.into());
    Err(status)
}

/// The entry as of which the caller was refused as a non-member.
fn removed_at(status: &Status) -> Option<u64> {
    status.metadata().get(REMOVED_AT)?.to_str().ok()?.parse().ok()
}

/// Asks the others while there is no leader, and stops the coordinator if it was removed.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let started = Instant::now();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(core) = core.upgrade() else { return };
        if core.has_failed() {
            return;
        }
        let last_contact = core.last_leader_contact().unwrap_or(started);
        let metrics = core.raft_metrics();
        let membership = &metrics.membership_config;
        // One that was never in a cluster waits to be added.
        if last_contact.elapsed() < SILENCE
            || metrics.state.is_leader()
            || !is_formed(membership.membership())
        {
            continue;
        }
        // One that replaces another is still replaying that one's memberships.
        let record = membership.get_node(&core.id());
        if core.identity.is_renewed() || record.is_some_and(|node| node.dir != core.identity.dir()) {
            continue;
        }
        let known = membership.log_id().as_ref().map_or(0, |id| id.index());
        if let Some((by, at)) = asked(&core, membership).await.filter(|(_, at)| *at >= known) {
            core.fail_with(FatalError::Removed {
                id: core.config.id,
                reported_by: holdfast_common::NodeId(by),
                index: at,
                setup: core.config.setup,
            });
            return;
        }
    }
}

/// Asks all members. Returns the newest response that this coordinator is not a member, and its sender.
async fn asked(core: &RaftCore, membership: &StoredMembership) -> Option<(u64, u64)> {
    let mut others: BTreeMap<u64, (String, DirId)> = BTreeMap::new();
    for (id, addr) in &core.config.peers {
        others.insert(id.0, (addr.rpc.clone(), DirId::default()));
    }
    for (id, node) in membership.nodes() {
        others.insert(*id, (core.peers.addr(*id, node), node.dir));
    }
    others.remove(&core.id());
    let questions = others.iter().map(async |(id, (addr, dir))| {
        let mut client = core.peers.client(addr, ConnectionKind::Append).ok()?;
        let request = pb::CompareDigestRequest {
            caller: Some(core.caller(*id, *dir)),
            digests: Vec::new(),
        };
        let answer = tokio::time::timeout(crate::timing::RESPONSE_DEADLINE, client.compare_digest(request))
            .await
            .ok()?;
        Some((*id, removed_at(&answer.err()?)?))
    });
    let answers = futures::future::join_all(questions).await;
    answers.into_iter().flatten().max_by_key(|(_, at)| *at)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tests::harness::{Cluster, wait_until};
    use crate::types::{LeaderId, LogId, NodeInfo, RaftMembership};
    use std::collections::BTreeSet;

    #[test]
    fn only_a_formed_cluster_rejects_non_members() {
        assert!(require_member(&StoredMembership::default(), 9, DirId(9)).is_ok());
        let nodes = BTreeMap::from([(1, NodeInfo::default())]);
        let formed = StoredMembership::new(
            Some(LogId::new(LeaderId { term: 1, node_id: 1 }, 7)),
            RaftMembership::new(vec![BTreeSet::from([1])], nodes).unwrap(),
        );
        assert!(require_member(&formed, 1, DirId::default()).is_ok());
        assert!(require_member(&formed, 1, DirId(9)).is_err(), "it was replaced");
        let refusal = require_member(&formed, 9, DirId(9)).unwrap_err();
        assert_eq!(removed_at(&refusal), Some(7));
        assert_eq!(removed_at(&Status::failed_precondition("something else")), None);
    }

    #[tokio::test]
    async fn a_removed_coordinator_learns_of_it_and_ends() {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        cluster.write("a").await;
        // One that is away while it is removed, and comes back.
        let away = cluster.others(leader)[0];
        cluster.crash(away).await;
        cluster.remove(away).await;
        cluster.restart(away).await.unwrap();
        wait_until("it has learnt of it", || {
            cluster.node(away).metrics().fatal.is_some()
        })
        .await;
        let reason = cluster.node(away).metrics().fatal.unwrap().to_string();
        assert!(reason.contains("was removed"), "{reason}");
        // Those that stay are untouched.
        cluster.write("b").await;
        let stay = cluster.others(away);
        assert!(stay.iter().all(|id| cluster.node(*id).metrics().fatal.is_none()));
        cluster.stop().await;
    }

    #[tokio::test]
    async fn a_leader_that_is_removed_learns_of_it_too() {
        let cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        cluster.remove(leader).await;
        wait_until("it has learnt of it", || {
            cluster.node(leader).metrics().fatal.is_some()
        })
        .await;
        let reason = cluster.node(leader).metrics().fatal.unwrap().to_string();
        assert!(reason.contains("was removed"), "{reason}");
        cluster.stop().await;
    }
}
