//! The handover of a leader that is being stopped. It waits for a successor only while one can be elected.
//!
//! A follower that has just stopped still looks caught up, because its last acknowledgement is young. So the leader probes its
//! followers. That matters when a whole cluster stops, and when a rolling restart reaches the leader right after a follower.

use crate::api::MembershipError;
use crate::core::RaftCore;
use crate::membership::{has_majority, targets};
use crate::net::ConnectionKind;
use futures::future::join_all;
use holdfast_common::NodeId;
use holdfast_proto::raft as pb;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Between two tries to hand leadership over.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(2);
/// Between two probes of the voters while the leader waits for its successor.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The first probe may fail only because its connection has broken. The second one opens a new connection.
const PROBES: usize = 2;

impl RaftCore {
    /// Transfers leadership before this coordinator stops.
    pub(crate) async fn hand_over(&self) -> Result<NodeId, MembershipError> {
        tokio::select! {
            biased;
            transferred = self.transfer_to_running_follower() => transferred,
            () = self.wait_until_majority_has_stopped() => Err(MembershipError::Later(
                "no leader can be elected, because most coordinators have stopped".to_owned(),
            )),
        }
    }

    /// During a large write no follower may be caught up, so the transfer is retried for the duration of an election.
    async fn transfer_to_running_follower(&self) -> Result<NodeId, MembershipError> {
        let until = Instant::now() + self.timing.timeouts().member_timeout();
        loop {
            self.require_leader()?;
            if let Some(target) = self.running_target().await {
                return self.transfer_to(target).await;
            }
            if self.voters().len() <= 1 || Instant::now() >= until {
                return Err(MembershipError::Later(
                    "no other coordinator is reachable and caught up".to_owned(),
                ));
            }
            sleep(HAND_OVER_PAUSE).await;
        }
    }

    /// The best successor that has not stopped.
    async fn running_target(&self) -> Option<u64> {
        let candidates = targets(self, &self.raft_metrics());
        let stopped = self.stopped_among(candidates).await;
        // The followers' lags have changed during the probes.
        let mut candidates = targets(self, &self.raft_metrics()).into_iter();
        candidates.find(|id| !stopped.contains(id))
    }

    /// This coordinator counts as running, because it votes until it has a successor.
    async fn wait_until_majority_has_stopped(&self) {
        loop {
            let voters = self.voters();
            let others = Vec::from_iter(voters.iter().copied().filter(|id| *id != self.id()));
            if !has_majority(&voters, &self.stopped_among(others).await) {
                return;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.raft_metrics().membership_config.voter_ids().collect()
    }

    async fn stopped_among(&self, members: Vec<u64>) -> BTreeSet<u64> {
        let probes = Vec::from_iter(members.iter().map(|id| self.has_stopped(*id)));
        let outcomes = members.iter().zip(join_all(probes).await);
        outcomes
            .filter_map(|(id, stopped)| stopped.then_some(*id))
            .collect()
    }

    /// Whether requests fail on the connection that a transfer would use. A member that is only slow has not stopped.
    async fn has_stopped(&self, id: u64) -> bool {
        let client = |addr: &str| self.peers.client(addr, ConnectionKind::Heartbeat).ok();
        let Some(mut client) = self.addr_of(id).and_then(|addr| client(&addr.rpc)) else {
            return false;
        };
        let deadline = self.timing.timeouts().member_timeout();
        for _ in 0..PROBES {
            let request = pb::ProbeRequest {
                cluster_name: self.config.cluster_name.clone(),
                from: self.id(),
                ..pb::ProbeRequest::default()
            };
            if !matches!(timeout(deadline, client.probe(request)).await, Ok(Err(_))) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tests::harness::{Cluster, wait_until};
    use std::sync::Arc;

    /// A cluster of three with its leader, whose followers both look caught up.
    async fn start() -> (Cluster, NodeId, Arc<RaftCore>) {
        let cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let core = Arc::clone(&cluster.node(leader).core);
        wait_until("both followers are caught up", || {
            core.require_leader().is_err() || targets(&core, &core.raft_metrics()).len() == 2
        })
        .await;
        (cluster, leader, core)
    }

    /// `Unknown` is the outcome of a wait for a successor that has timed out.
    fn has_waited_in_vain(outcome: &Result<NodeId, MembershipError>) -> bool {
        matches!(outcome, Err(MembershipError::Unknown(_)))
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_whose_followers_have_stopped_waits_for_no_successor() {
        let (mut cluster, leader, core) = start().await;
        for follower in cluster.others(leader) {
            cluster.shutdown(follower).await;
        }
        let outcome = core.hand_over().await;
        assert!(outcome.is_err() && !has_waited_in_vain(&outcome), "{outcome:?}");
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_wait_for_a_successor_ends_when_the_followers_stop() {
        let (mut cluster, leader, core) = start().await;
        let followers = cluster.others(leader);
        // The followers respond to probes, and never get the transfer.
        core.peers.cut.lock().extend(followers.iter().map(|id| id.0));
        let handing_over = tokio::spawn(async move { core.hand_over().await });
        sleep(PROBE_INTERVAL).await;
        for follower in followers {
            cluster.crash(follower).await;
        }
        let outcome = handing_over.await.unwrap();
        assert!(!has_waited_in_vain(&outcome), "{outcome:?}");
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_that_has_just_stopped_is_no_successor() {
        let (mut cluster, leader, core) = start().await;
        let followers = cluster.others(leader);
        // Of two equal followers, the first one is the best target.
        cluster.shutdown(followers[0]).await;
        assert_ne!(core.running_target().await, Some(followers[0].0));
        let stopped = core.stopped_among(vec![followers[0].0, followers[1].0]).await;
        assert_eq!(stopped, BTreeSet::from([followers[0].0]));
        cluster.stop().await;
    }
}
