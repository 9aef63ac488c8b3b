//! Membership changes and leadership transfer. Both run on the leader, and the next leader completes an unfinished change
//! (`reconcile.rs`). `joining.rs` decides which coordinator may be added.

use crate::api::MembershipError;
use crate::core::{RaftCore, describe};
use crate::health::Resource;
use crate::leadership::leadership_of;
use crate::types::{LogId, NodeInfo, OpenraftMetrics, TypeConfig};
use holdfast_common::NodeId;
use holdfast_common::inject::{self, points};
use openraft::ChangeMembers;
use openraft::Instant as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A new member that acknowledges nothing for this long is taken for dead: it is some hundred heartbeats, and a
/// snapshot on its way does not delay them.
const NEW_MEMBER_SILENCE: Duration = Duration::from_secs(3);
/// A majority that is missed for a moment, after an election or in a stall, is waited for.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A new member must have the log within this time before it may vote.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(30);
/// Entries that a member may lack and still count as caught up.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// One entry of a membership change.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// The interval between checks of replication progress.
const POLL: Duration = Duration::from_millis(10);

type ChangeMembershipRaftError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

impl RaftCore {
    pub(crate) fn require_leader(&self) -> Result<(), MembershipError> {
        if let Some(reason) = self.fatal() {
            return Err(MembershipError::Stopped(reason.to_string()));
        }
        let metrics = self.raft_metrics();
        if metrics.state.is_leader() {
            return Ok(());
        }
        Err(MembershipError::NotLeader {
            leader: metrics.current_leader.map(NodeId),
        })
    }

    /// Makes voters of learners in one change, once they have the log. The caller holds `changing`.
    pub(crate) async fn promote(&self, ids: &[u64]) -> Result<(), MembershipError> {
        let voters: BTreeSet<u64> = self.raft_metrics().membership_config.voter_ids().collect();
        let learners: BTreeSet<u64> = ids.iter().copied().filter(|id| !voters.contains(id)).collect();
        if learners.is_empty() {
            return Ok(());
        }
        for id in &learners {
            self.require_caught_up(*id).await?;
            self.require_disk(*id).await?;
        }
        self.change(ChangeMembers::AddVoterIds(learners)).await.map(drop)
    }

    async fn require_caught_up(&self, id: u64) -> Result<(), MembershipError> {
        let began = Instant::now();
        let mut answered = began;
        let caught_up = async {
            loop {
                self.require_leader()?;
                let metrics = self.raft_metrics();
                // A member that has just crashed still looks healthy, and the change may need its vote, in which case nothing
                // would ever commit again. So it must acknowledge a message that was sent after this point.
                let lives = silence(&metrics, id).is_some_and(|silence| silence < began.elapsed());
                if lives && is_caught_up(self, &metrics, id) {
                    return Ok::<(), MembershipError>(());
                }
                if recently_acked(self, &metrics, id) {
                    answered = Instant::now();
                } else if answered.elapsed() > NEW_MEMBER_SILENCE {
                    return Err(self.not_responding(id));
                }
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(CATCH_UP_DEADLINE, caught_up)
            .await
            .map_err(|_| {
                MembershipError::Later(format!(
                    "coordinator {id} was added as a learner and has not caught up with the log yet; it \
                     becomes a voter when it has"
                ))
            })?
    }

    /// A new member responds from memory even while its disk hangs, and the entry that promotes it may need its vote and
    /// cannot be undone. A no-op entry shows whether it can write.
    async fn require_disk(&self, id: u64) -> Result<(), MembershipError> {
        let written = self.change(ChangeMembers::AddNodes(BTreeMap::new())).await?;
        let leader_timeout = Instant::now() + self.timing.timeouts().commit_deadline(REMOVAL_TIMEOUT);
        while matched(&self.raft_metrics(), id) < Some(written.index()) {
            self.require_leader()?;
            if Instant::now() > leader_timeout {
                return Err(MembershipError::Later(format!(
                    "coordinator {id} responds, but its disk is not completing writes; it stays a learner and \
                     becomes a voter when its disk recovers"
                )));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Completes a change that was left in its joint configuration, if there is one, by keeping the new set of voters.
    /// Returns the members that this removes. A change of two voters has two entries, as has every change of release 0.4.
    ///
    /// Every other change begins with this. openraft would mix the two, and the limits here reckon with one set.
    pub(crate) async fn finish_change(&self) -> Result<BTreeSet<u64>, MembershipError> {
        let membership = self.raft_metrics().membership_config;
        let [before, after] = membership.membership().get_joint_config().as_slice() else {
            return Ok(BTreeSet::new());
        };
        tracing::warn!(voters = ?after, "completing an interrupted membership change");
        // Adding no voter makes openraft leave the joint configuration.
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await?;
        Ok(before.difference(after).copied().collect())
    }

    /// Returns the entry that completed the change. A member that is removed from the voters leaves the cluster, so every
    /// learner is one that awaits promotion.
    pub(crate) async fn change(
        &self,
        change: ChangeMembers<u64, NodeInfo>,
    ) -> Result<LogId, MembershipError> {
        inject::point(points::RAFT_MEMBERSHIP).map_err(|error| MembershipError::Later(error.to_string()))?;
        // On a busy machine the lease expires briefly. Wait for it as for any write.
        let change = self.write(|| self.raft.change_membership(change.clone(), false));
        match self.commit_within(CHANGE_DEADLINE, change).await {
            Ok(Ok(written)) => Ok(written.log_id),
            Ok(Err(error)) => Err(membership_error(error)),
            Err(waited) => Err(MembershipError::Unknown(format!(
                "timed out after {waited:.1?} waiting for a quorum"
            ))),
        }
    }

    fn not_responding(&self, id: u64) -> MembershipError {
        let addr = self.addr_of(id).map_or_else(String::new, |addr| addr.rpc);
        MembershipError::Later(format!(
            "coordinator {id} has stopped responding at {addr}; it stays a learner and does not vote. Start \
             it, and it becomes a voter when it has caught up; or remove it"
        ))
    }

    /// Removes a coordinator, which may be down, and may be this one.
    pub(crate) async fn remove_member(&self, id: NodeId) -> Result<(), MembershipError> {
        self.require_leader()?;
        self.remove_as_leader(id).await.map_err(leadership_lost)
    }

    async fn remove_as_leader(&self, id: NodeId) -> Result<(), MembershipError> {
        let _one_at_a_time = self.changing.lock().await;
        if self.finish_change().await?.contains(&id.0) {
            return Ok(());
        }
        self.remove_now(id).await
    }

    /// Returns once the removal is committed. The caller holds `changing`.
    pub(crate) async fn remove_now(&self, id: NodeId) -> Result<(), MembershipError> {
        let membership = self.raft_metrics().membership_config;
        if membership.get_node(&id.0).is_none() {
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} is not a member"
            )));
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let ids = BTreeSet::from([id.0]);
        if voters != ids {
            self.require_majorities(&voters, id.0).await?;
        }
        if !voters.contains(&id.0) {
            return self.change(ChangeMembers::RemoveNodes(ids)).await.map(drop);
        }
        if voters.len() == 1 {
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} is the last voter"
            )));
        }
        self.change(ChangeMembers::RemoveVoters(ids)).await.map(drop)
    }

    /// A change needs a majority of those that vote now and of those that vote then, and there is no way back from one
    /// that is appended: until it commits, nothing else does.
    async fn require_majorities(&self, voters: &BTreeSet<u64>, leaving: u64) -> Result<(), MembershipError> {
        let answers = |metrics: &OpenraftMetrics, id| id == self.id() || recently_acked(self, metrics, id);
        self.wait_for_majorities(voters, leaving, answers).await?;
        // A member that responds may still be unable to write: heartbeats are answered from memory while a disk hangs, this
        // one's included. A no-op entry shows which members can.
        let written = self.change(ChangeMembers::AddNodes(BTreeMap::new())).await?;
        let writes = |metrics: &OpenraftMetrics, id| matched(metrics, id) >= Some(written.index());
        self.wait_for_majorities(voters, leaving, writes).await
    }

    async fn wait_for_majorities(
        &self,
        voters: &BTreeSet<u64>,
        leaving: u64,
        takes_part: impl Fn(&OpenraftMetrics, u64) -> bool,
    ) -> Result<(), MembershipError> {
        let remaining: BTreeSet<u64> = voters.iter().copied().filter(|id| *id != leaving).collect();
        let leader_timeout = Instant::now() + self.timing.timeouts().commit_deadline(REMOVAL_TIMEOUT);
        let silent = loop {
            self.require_leader()?;
            let metrics = self.raft_metrics();
            let silent: BTreeSet<u64> = voters
                .iter()
                .copied()
                .filter(|id| !takes_part(&metrics, *id))
                .collect();
            if has_majority(voters, &silent) && has_majority(&remaining, &silent) {
                return Ok(());
            }
            if Instant::now() > leader_timeout {
                break silent;
            }
            tokio::time::sleep(POLL).await;
        };
        let named = |id: &u64| {
            let addr = self.addr_of(*id).map_or_else(String::new, |addr| addr.rpc);
            format!("coordinator {id} at {addr}")
        };
        let named: Vec<String> = silent.iter().map(named).collect();
        Err(MembershipError::Later(format!(
            "without coordinator {leaving} there would be no majority, because these are not responding or \
             cannot write to disk: {}. Nothing was changed. Start or remove them first",
            named.join(", ")
        )))
    }

    #[cfg(test)]
    pub(crate) fn no_follower_caught_up(&self) -> bool {
        best_target(self, &self.raft_metrics()).is_none()
    }

    /// Hands leadership over and waits for it to happen. Without a target, to the follower that is nearest.
    pub(crate) async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        self.require_leader()?;
        let metrics = self.raft_metrics();
        let target = match to {
            Some(NodeId(id)) if id == self.id() => return Ok(NodeId(id)),
            Some(NodeId(id)) => check_target(self, &metrics, id)?,
            None => best_target(self, &metrics).ok_or_else(|| {
                MembershipError::Later("no other coordinator is reachable and caught up".to_owned())
            })?,
        };
        self.transfer_to(target).await
    }

    /// Gives the leadership up, and waits for a successor. If `target` lacks entries, the followers hold an election.
    pub(crate) async fn transfer_to(&self, target: u64) -> Result<NodeId, MembershipError> {
        self.require_leader()?;
        self.record_transfer(self.raft_metrics().vote.leader_id);
        self.raft
            .trigger()
            .transfer_leader(target)
            .await
            .map_err(|fatal| MembershipError::Stopped(describe(&fatal)))?;
        let me = self.id();
        let handed_over = async {
            loop {
                let leader = leadership_of(self, &self.raft_metrics()).leader;
                if let Some(leader) = leader.filter(|leader| leader.0 != me) {
                    return leader;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        // This cannot be undone: this coordinator accepts no writes until there is a leader. The others hold an election in
        // any case.
        let deadline = self.config.profile.election_max() * 8;
        self.commit_within(deadline, handed_over).await.map_err(|waited| {
            MembershipError::Unknown(format!(
                "timed out after {waited:.1?} waiting for coordinator {target} to become the leader"
            ))
        })
    }
}

/// A deposed leader cannot claim that nothing has happened, because the next leader completes a change that has begun.
pub(crate) fn leadership_lost(error: MembershipError) -> MembershipError {
    match error {
        MembershipError::NotLeader { .. } => MembershipError::Unknown(
            "the leader changed during the request. The next leader completes a change that has begun: check \
             `holdfast status`".to_owned(),
        ),
        other => other,
    }
}

pub(crate) fn has_majority(voters: &BTreeSet<u64>, silent: &BTreeSet<u64>) -> bool {
    voters.difference(silent).count() > voters.len() / 2
}

fn matched(metrics: &OpenraftMetrics, id: u64) -> Option<u64> {
    metrics
        .replication
        .as_ref()?
        .get(&id)?
        .as_ref()
        .map(|log_id| log_id.index())
}

/// Since the last message to it was sent that it has answered.
pub(crate) fn silence(metrics: &OpenraftMetrics, id: u64) -> Option<Duration> {
    let acked = metrics.heartbeat.as_ref()?.get(&id).copied().flatten();
    acked.map(|sent| sent.elapsed())
}

pub(crate) fn recently_acked(core: &RaftCore, metrics: &OpenraftMetrics, id: u64) -> bool {
    silence(metrics, id).is_some_and(|silence| silence <= core.timing.timeouts().member_timeout())
}

fn lag(metrics: &OpenraftMetrics, id: u64) -> Option<u64> {
    Some(
        metrics
            .last_log_index
            .unwrap_or(0)
            .saturating_sub(matched(metrics, id)?),
    )
}

/// Whether the member has responded recently and lacks only the last entries.
pub(crate) fn is_caught_up(core: &RaftCore, metrics: &OpenraftMetrics, id: u64) -> bool {
    recently_acked(core, metrics, id) && lag(metrics, id).is_some_and(|lag| lag <= CAUGHT_UP_ENTRIES)
}

fn check_target(core: &RaftCore, metrics: &OpenraftMetrics, id: u64) -> Result<u64, MembershipError> {
    if !metrics.membership_config.voter_ids().any(|voter| voter == id) {
        return Err(MembershipError::Invalid(format!(
            "coordinator {id} is not a voter"
        )));
    }
    if !is_caught_up(core, metrics, id) {
        return Err(MembershipError::Later(format!(
            "coordinator {id} is not caught up or is not responding"
        )));
    }
    Ok(id)
}

/// The possible successors. A transfer to one that lags or is gone would leave the cluster without a leader.
///
/// Those that can do a leader's work come first, then those whose disk is not much slower than another one's, then the nearest.
pub(crate) fn targets(core: &RaftCore, metrics: &OpenraftMetrics) -> Vec<u64> {
    let voters = metrics.membership_config.voter_ids();
    let caught_up: Vec<u64> = voters
        .filter(|id| *id != core.id() && is_caught_up(core, metrics, *id))
        .collect();
    let health = core.health.lock();
    let is_slow = |id: u64| (caught_up.iter()).any(|other| health.is_much_faster(Resource::Disk, *other, id));
    let mut targets = caught_up.clone();
    targets.sort_by_key(|id| (!health.can_lead(*id), is_slow(*id), lag(metrics, *id)));
    targets
}

fn best_target(core: &RaftCore, metrics: &OpenraftMetrics) -> Option<u64> {
    targets(core, metrics).first().copied()
}

fn membership_error(error: ChangeMembershipRaftError) -> MembershipError {
    let api = match error {
        RaftError::Fatal(fatal) => return MembershipError::Stopped(describe(&fatal)),
        RaftError::APIError(api) => api,
    };
    match api {
        ClientWriteError::ForwardToLeader(forward) => MembershipError::NotLeader {
            leader: forward.leader_id.map(NodeId),
        },
        ClientWriteError::LogEntryDiscarded(_) => {
            MembershipError::Unknown("the leader has changed".to_owned())
        }
        ClientWriteError::ChangeMembershipError(
            error @ (ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)),
        ) => MembershipError::Later(error.to_string()),
        ClientWriteError::ChangeMembershipError(error) => MembershipError::Invalid(error.to_string()),
        ClientWriteError::PreconditionFailed(error) => MembershipError::Later(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
