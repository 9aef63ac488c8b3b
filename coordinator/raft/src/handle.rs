//! The handle through which the rest of the coordinator proposes, reads, watches and changes the membership.

use crate::api::{
    AppliedProposal, DirIdentity, Leadership, MemberAddr, MemberInfo, MembershipError, ProposeError,
    RaftMetrics,
};
use crate::bootstrap::probe_identity;
use crate::core::{RaftCore, stopped};
use crate::start::RuntimeGuard;
use crate::types::{LogCommand, OpenraftMetrics, TypeConfig};
use holdfast_common::NodeId;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{LOG_ENTRY_BYTES_MAX, RPC_DEADLINE, ZOOKEEPER_ENTRY_BYTES_MAX};
use holdfast_machine::{AppliedBatch, Command, Proposal, State};
use holdfast_runtime::BoxFuture;
use holdfast_tree::DataTree;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::raft::ClientWriteResponse;
use openraft::{LinearizerOption, ReadPolicy};
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// How long consensus may take to stop.
const STOP_DEADLINE: Duration = Duration::from_secs(5);
/// How long a user who asks for the status waits for a member on a fast network.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);
/// Between two tries of a write that came before the quorum's first acknowledgement.
const LEASE_POLL: Duration = Duration::from_millis(2);
/// How long a leader that is being stopped serves as a follower.
const LINGER: Duration = Duration::from_millis(50);

type ClientWriteRaftError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;
type ClientWriteResult = Result<ClientWriteResponse<TypeConfig>, ClientWriteRaftError>;

/// A handle on consensus. Cheap to clone. When the last one is dropped, consensus on this coordinator ends.
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) core: Arc<RaftCore>,
    pub(crate) runtime: Arc<RuntimeGuard>,
}

impl fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftHandle")
            .field("id", &self.core.id())
            .finish_non_exhaustive()
    }
}

impl RaftHandle {
    /// Proposes an entry and waits until it is applied. Only on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]; after [`ProposeError::Unknown`] the entry may still be applied.
    pub fn propose(&self, proposal: Proposal) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>> {
        Box::pin(self.core.propose(proposal))
    }

    /// Makes sure that this coordinator leads, and waits until everything that was committed when it was asked is
    /// applied: then [`Self::state`] is linearizable. Answers that index.
    ///
    /// # Errors
    /// See [`ProposeError`]; reading has no effect.
    pub fn read_index(&self) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(self.core.read_index())
    }

    /// The state as of its field `applied`, as far as this coordinator knows. Do not keep it for long.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.core.view.state.load_full()
    }

    /// ZooKeeper's data tree now, and every batch that is applied after it, without a gap. A batch is sent after
    /// [`Self::state`] shows it, and before its proposer is answered.
    ///
    /// The channel is closed when a snapshot is installed, or when the subscriber is more than `capacity` batches behind: the
    /// state machine never waits. Subscribe again then.
    #[must_use]
    pub fn subscribe_tree(&self, capacity: usize) -> (DataTree, mpsc::Receiver<Arc<AppliedBatch>>) {
        self.core.view.tree_feed.subscribe(capacity)
    }

    /// Runs a light task on consensus's runtime, which saves a proposer two thread changes per entry. The task ends with
    /// consensus. If it owns a handle, only [`Self::shutdown`] ends consensus.
    pub fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.core.spawner.spawn(task);
    }

    /// The last entry applied; changes after [`Self::state`] shows it.
    #[must_use]
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.core.view.applied.subscribe()
    }

    /// The current leadership. It also changes when consensus stops; check [`RaftMetrics::fatal`] then.
    #[must_use]
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.subscribe()
    }

    #[must_use]
    pub fn metrics(&self) -> RaftMetrics {
        self.core.metrics()
    }

    /// Where a coordinator is reached, by configuration or membership.
    #[must_use]
    pub fn member_addr(&self, id: NodeId) -> Option<MemberAddr> {
        self.core.addr_of(id.0)
    }

    /// Asks every member for the feature level of its build; `None` of one that does not answer.
    pub fn feature_levels(&self) -> BoxFuture<'_, Vec<(NodeId, Option<u32>)>> {
        Box::pin(crate::floor::member_levels(&self.core))
    }

    /// Waits until the cluster has the lowest feature level at which this build writes. [`Self::propose`] does so too.
    ///
    /// # Errors
    /// If the cluster is below that level, and this coordinator does not lead or cannot raise it yet.
    pub fn await_floor(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(crate::floor::reached(&self.core))
    }

    /// Why this leader cannot raise the cluster to that level, while it cannot.
    #[must_use]
    pub fn unfinished_upgrade(&self) -> Option<String> {
        self.core.unfinished_upgrade.lock().clone()
    }

    /// Adds a coordinator that runs and waits: first as a learner, then, caught up, as a voter. Can be repeated.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn add_member(&self, id: NodeId, addr: MemberAddr) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(self.core.add_member(id, addr))
    }

    /// As [`Self::add_member`], for coordinators that are not members yet. They become voters together.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn add_members(&self, new: Vec<(NodeId, MemberAddr)>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(self.core.add_members(new))
    }

    /// Puts a coordinator that waits with an empty disk in the place of the member with its number, at `addr` or where that
    /// member was. False if the member has its disk, so that nothing is to replace. Can be repeated.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn replace_member(
        &self,
        id: NodeId,
        addr: Option<MemberAddr>,
    ) -> BoxFuture<'_, Result<bool, MembershipError>> {
        Box::pin(self.core.replace_member(id, addr))
    }

    /// The advice for the operator while this coordinator waits with an empty disk for [`Self::replace_member`].
    #[must_use]
    pub fn replacement_wanted(&self) -> Option<String> {
        crate::bootstrap::replacement_wanted(&self.core)
    }

    /// What this coordinator waits for while it is not part of a cluster yet.
    #[must_use]
    pub fn waiting_to_join(&self) -> Option<String> {
        self.core.waiting_to_join.lock().clone()
    }

    /// Probes the other members at once, and returns those that do not respond. Unlike [`Self::silent_members`] it needs no
    /// leader.
    pub fn unreachable_members(&self) -> BoxFuture<'_, Vec<NodeId>> {
        let members = self.metrics().members.into_iter();
        let probes = members
            .filter(|member| member.id != self.core.config.id)
            .map(async |member| {
                let deadline = STATUS_DEADLINE + self.core.timing.timeouts().round_trip * 3;
                let answer = probe_identity(&self.core, Some(member.id.0), &member.addr.rpc, deadline).await;
                answer.is_err().then_some(member.id)
            });
        let answers = futures::future::join_all(probes);
        Box::pin(async move { answers.await.into_iter().flatten().collect() })
    }

    /// Removes a coordinator, which may be down.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn remove_member(&self, id: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(self.core.remove_member(id))
    }

    /// Hands leadership over, to the follower that is nearest if none is named; answers who leads then.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, MembershipError>> {
        Box::pin(self.core.transfer_leader(to))
    }

    /// Stops consensus here: leadership is handed over first, and the data directory is free afterwards.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop())
    }

    /// Stops everything at once, as a crash would: nothing is handed over, nothing more is written. For tests.
    #[doc(hidden)]
    pub async fn crash(&self) {
        self.core.stopping.store(true, Ordering::Relaxed);
        self.runtime.stop(STOP_DEADLINE).await;
        self.core.view.snapshots.close();
    }

    async fn stop(&self) {
        self.core.stopping.store(true, Ordering::Relaxed);
        if self.core.leadership.borrow().is_leader {
            match self.core.hand_over().await {
                Ok(leader) => {
                    tracing::info!(leader = leader.0, "leadership was transferred");
                    // Clients that were on their way here are sent on, and the new leader's first entries find a majority
                    // even if the other disk is slow.
                    tokio::time::sleep(LINGER).await;
                }
                Err(error) => tracing::info!(%error, "failed to transfer leadership"),
            }
        }
        if tokio::time::timeout(STOP_DEADLINE, self.core.raft.shutdown())
            .await
            .is_err()
        {
            tracing::warn!("timed out waiting for consensus to stop");
        }
        self.runtime.stop(STOP_DEADLINE).await;
    }

    /// The identity that is stored in the data directory.
    #[must_use]
    pub fn data_dir_identity(&self) -> DirIdentity {
        self.core.identity.public()
    }
}

/// Whether a leader has rejected an entry only because its lease has expired, or a membership change only because the first
/// entry of its term is not committed yet.
fn is_too_early(error: &ClientWriteRaftError) -> bool {
    match error.api_error() {
        Some(ClientWriteError::ForwardToLeader(forward)) => forward.reason == ForwardReason::LeaseExpired,
        Some(ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_))) => true,
        _ => false,
    }
}

impl RaftCore {
    pub(crate) async fn propose(
        &self,
        proposal: impl std::borrow::Borrow<Proposal>,
    ) -> Result<AppliedProposal, ProposeError> {
        if let Some(reason) = self.fatal() {
            return Err(ProposeError::Stopped(reason.to_string()));
        }
        crate::floor::reached(self).await?;
        self.append(proposal.borrow()).await
    }

    /// As [`Self::propose`], at any feature level.
    pub(crate) async fn append(&self, proposal: &Proposal) -> Result<AppliedProposal, ProposeError> {
        let limit = match proposal.command {
            Command::ZooKeeper { .. } => ZOOKEEPER_ENTRY_BYTES_MAX,
            _ => LOG_ENTRY_BYTES_MAX,
        };
        let bytes = proposal.encode();
        if bytes.len() > limit {
            return Err(ProposeError::TooLarge {
                bytes: bytes.len(),
                limit,
            });
        }
        let _pending = self.proposals.try_acquire().map_err(|_| ProposeError::Busy)?;
        let command = LogCommand(bytes.into());
        let write = self.write(|| self.raft.client_write(command.clone()));
        match self.commit_within(RPC_DEADLINE, write).await {
            Ok(Ok(written)) => Ok(AppliedProposal {
                index: written.log_id.index(),
                response: written.data,
            }),
            Ok(Err(error)) => Err(self.write_error(error)),
            Err(waited) => Err(ProposeError::Unknown(format!(
                "timed out after {waited:.1?} waiting for a quorum"
            ))),
        }
    }

    /// Waits for something that needs an entry to commit. The deadline grows while the disks become slower. The error is the time
    /// that has passed.
    pub(crate) async fn commit_within<T>(
        &self,
        on_fast_machines: Duration,
        commit: impl Future<Output = T>,
    ) -> Result<T, Duration> {
        let started = Instant::now();
        let mut commit = pin!(commit);
        let mut deadline = on_fast_machines;
        loop {
            if let Ok(done) = tokio::time::timeout_at(started + deadline, &mut commit).await {
                return Ok(done);
            }
            deadline = self.timing.timeouts().commit_deadline(on_fast_machines);
            if started.elapsed() >= deadline {
                return Err(started.elapsed());
            }
        }
    }

    /// A leader accepts no writes unless a quorum has acknowledged it recently. That takes one round trip for a new leader, or
    /// the length of a pause on a busy machine. So wait instead of rejecting the client, but no longer than an election
    /// timeout. A write that is rejected this way was certainly not appended.
    #[expect(clippy::result_large_err, reason = "the result is openraft's own")]
    pub(crate) async fn write<F>(&self, write: impl Fn() -> F) -> ClientWriteResult
    where
        F: Future<Output = ClientWriteResult>,
    {
        let started = Instant::now();
        loop {
            let has_no_quorum = {
                let leadership = self.leadership.borrow();
                leadership.is_leader && !leadership.quorum_ok
            };
            let written = match has_no_quorum {
                true => Err(RaftError::APIError(ClientWriteError::ForwardToLeader(
                    ForwardToLeader {
                        leader_id: None,
                        leader_node: None,
                        reason: ForwardReason::LeaseExpired,
                    },
                ))),
                false => write().await,
            };
            let too_early = written.as_ref().is_err_and(is_too_early);
            if !too_early || started.elapsed() > self.timing.timeouts().quorum_timeout() {
                return written;
            }
            tokio::time::sleep(LEASE_POLL).await;
        }
    }

    fn write_error(&self, error: ClientWriteRaftError) -> ProposeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => self.not_leader(&forward),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                ProposeError::Unknown("the leader changed while the entry was being replicated".to_owned())
            }
            RaftError::APIError(other) => ProposeError::Unknown(other.to_string()),
            // It may have been written, and replicated, before consensus stopped here: the next leader may apply it.
            RaftError::Fatal(fatal) => ProposeError::Unknown(format!(
                "consensus stopped while the entry was being replicated: {}",
                crate::core::describe(&fatal)
            )),
        }
    }

    fn not_leader(&self, forward: &ForwardToLeader<TypeConfig>) -> ProposeError {
        match forward.reason {
            // The transfer's target becomes the leader shortly, so callers wait as they do when no leader is known.
            ForwardReason::LeadershipTransfer => ProposeError::NotLeader { leader: None },
            ForwardReason::NotLeader | ForwardReason::LeaseExpired => ProposeError::NotLeader {
                leader: forward
                    .leader_id
                    .filter(|leader| *leader != self.id())
                    .map(NodeId),
            },
        }
    }

    pub(crate) async fn read_index(&self) -> Result<u64, ProposeError> {
        if let Some(reason) = self.fatal() {
            return Err(ProposeError::Stopped(reason.to_string()));
        }
        if inject::bug(bugs::STALE_READ) {
            return Ok(self.view.state.load().applied);
        }
        // A leader without responses from its followers for longer than this has been replaced.
        let timeouts = self.timing.timeouts();
        let quorum_timeout = timeouts.quorum_timeout() + timeouts.round_trip * 2;
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(quorum_timeout);
        let _waiting = self.peers.reads.read().await;
        let read = self.raft.ensure_linearizable(option);
        let index = match self.commit_within(RPC_DEADLINE, read).await {
            Ok(Ok(read)) => read.index(),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                return Err(self.not_leader(&forward));
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                return Err(ProposeError::NotLeader { leader: None });
            }
            Ok(Err(RaftError::Fatal(fatal))) => return Err(stopped(&fatal)),
        };
        let mut applied = self.view.applied.subscribe();
        match tokio::time::timeout(RPC_DEADLINE, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(index),
            Ok(Err(_)) | Err(_) => Err(ProposeError::NotLeader { leader: None }),
        }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics {
        // Read first, so that a caller never sees a stopped coordinator as the leader.
        let fatal = self.fatal();
        let metrics = self.raft_metrics();
        let mut leadership = crate::leadership::leadership_of(self, &metrics);
        // openraft reports a dead leader until there is a new one, which never happens if a majority is down.
        let timeout = self.timing.timeouts().leader_timeout() * 2;
        let silent = self.last_leader_contact().is_none_or(|at| at.elapsed() > timeout);
        if silent && !leadership.is_leader {
            leadership.leader = None;
        }
        let index = |log_id: Option<crate::types::LogId>| log_id.map_or(0, |id| id.index());
        let leader = leadership.leader;
        RaftMetrics {
            id: self.config.id,
            leadership,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: self.view.state.load().applied,
            snapshot: index(metrics.snapshot),
            purged: index(metrics.purged),
            members: self.members(&metrics, leader),
            fatal,
            digest_mismatch: self.digest_mismatch.lock().clone(),
        }
    }

    fn members(&self, metrics: &OpenraftMetrics, leader: Option<NodeId>) -> Vec<MemberInfo> {
        let membership = metrics.membership_config.membership();
        let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
        let member = |(id, node): (&u64, &crate::types::NodeInfo)| {
            let replicated = metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(id).cloned().flatten())
                .map(|l| l.index());
            let (last_log, applied) = if *id == self.id() {
                (metrics.last_log_index, Some(self.view.state.load().applied))
            } else {
                (replicated, replicated)
            };
            let voter = voters.contains(id);
            let role = match (leader == Some(NodeId(*id)), voter) {
                (true, _) => "leader",
                (false, true) => "follower",
                (false, false) => "learner",
            };
            let configured = self.peers.configured(*id, Some(node));
            let mut addr = configured.cloned().unwrap_or_else(|| MemberAddr {
                rpc: node.rpc.clone(),
                rest: String::new(),
            });
            // One that has moved since it was added is configured elsewhere, and its record is old.
            if addr.rest.is_empty() && addr.rpc == node.rpc {
                addr.rest.clone_from(&node.rest);
            }
            MemberInfo {
                id: NodeId(*id),
                addr,
                voter,
                role,
                last_log,
                applied,
            }
        };
        membership.nodes().map(member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::harness::Cluster;

    #[tokio::test]
    async fn write_errors_report_the_true_outcome() {
        let cluster = Cluster::start(1).await;
        let core = &cluster.node(cluster.leader().await).core;
        // There is no leader during a leadership transfer, so callers wait for the next one.
        let forward = ForwardToLeader {
            leader_id: Some(1),
            leader_node: None,
            reason: ForwardReason::LeadershipTransfer,
        };
        let transfer = RaftError::APIError(ClientWriteError::ForwardToLeader(forward));
        assert_eq!(
            core.write_error(transfer),
            ProposeError::NotLeader { leader: None }
        );
        // It may have been replicated.
        let stopped = RaftError::Fatal(openraft::errors::Fatal::Stopped);
        assert!(matches!(core.write_error(stopped), ProposeError::Unknown(_)));
        cluster.stop().await;
    }
}
