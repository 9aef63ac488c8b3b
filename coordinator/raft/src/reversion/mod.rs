//! Notices a Raft log that has gone back, and committed entries that are lost (ADR 0116).
//!
//! Each member remembers how far it has seen the others' logs, and says so in every request and probe. The receiver compares
//! that with its own log, which can only have grown since, so a delayed message raises no alarm. A member that is behind takes
//! a new directory identity. From then on it refuses whatever is meant for its former self, and the leader replaces it.

mod codec;
mod tasks;
mod term_starts;
mod witness;

pub(crate) use codec::stored_commit_index;
pub(crate) use tasks::{restore, run, store};
pub(crate) use term_starts::TermStarts;
pub(crate) use witness::LogWitness;

use crate::codec::{dir_from, dir_to, log_id_opt_from, log_id_to};
use crate::core::RaftCore;
use crate::handle::RaftHandle;
use crate::store::contradicts;
use crate::types::{DirId, LeaderId, LogId, TypeConfig, Vote};
use codec::{position_from, position_to, sighting_from, sighting_to};
use holdfast_common::NodeId;
use holdfast_common::features::LOG_SIGHTINGS;
use holdfast_common::inject::{self, bugs};
use holdfast_proto::raft as pb;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::MutexGuard;
use std::fmt;
use tokio::time::Instant;
use tonic::Status;
use witness::{LogVerdict, LostEntry, MemberLogReport, Sighting};

/// No coordinator has this id.
pub(crate) const NO_CANDIDATE: u64 = 0;

/// What is wrong with a member's log. Its text continues "coordinator N".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFault {
    /// It has gone back, and the member is being replaced.
    Reverted,
    /// The entry with this index was committed, and the leader's log does not have it.
    EntriesLost {
        index: u64,
        /// The member's disk still has the entry, and the member takes no part in the cluster.
        is_kept: bool,
    },
}

impl LogFault {
    fn of(is_reverted: bool, loss: Option<LostEntry>) -> Option<Self> {
        let lost = loss.map(|loss| Self::EntriesLost {
            index: loss.entry.index(),
            is_kept: loss.is_kept,
        });
        lost.or(is_reverted.then_some(Self::Reverted))
    }

    /// What the operator of coordinator `id` should do.
    #[must_use]
    pub fn advice(self, id: NodeId) -> String {
        match self {
            Self::Reverted => "the leader replaces it as soon as a majority of the others runs. If the logs of a majority have \
                               gone back, start a new cluster and run 'holdfast recover --from-disk' with the newest disk"
                .to_owned(),
            Self::EntriesLost { is_kept: true, .. } => format!(
                "copy the data directories of all coordinators first, because only one history can be kept. To keep that of \
                 coordinator {id} and lose the others' later writes, stop the cluster, start a new one and run 'holdfast recover \
                 --from-disk' with its disk. While the others have a leader, you can accept the loss instead: empty its data \
                 directory, start it and run 'holdfast members replace {id}'. Without a leader, recover from the disk whose \
                 writes should stay"
            ),
            Self::EntriesLost { is_kept: false, .. } => format!(
                "repeat the last changes to jobs, keys and znodes, and check whether the disks complete their syncs. A restart \
                 of coordinator {id} ends this report"
            ),
        }
    }
}

impl fmt::Display for LogFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reverted => {
                f.write_str("has a Raft log that has gone back, and does not vote until it is replaced")
            }
            Self::EntriesLost { index, .. } => write!(
                f,
                "reports that acknowledged writes are lost: entry {index} of the Raft log was committed, and the leader does not \
                 have it"
            ),
        }
    }
}

impl LogWitness {
    /// What a request tells its receiver.
    pub(crate) fn seen_of(&self, id: u64) -> Option<pb::Sighting> {
        self.sighting(id).map(|seen| sighting_to(id, seen))
    }
}

impl RaftCore {
    /// The witness, with the applied membership and feature level.
    fn witness(&self) -> MutexGuard<'_, LogWitness> {
        let membership = self.view.membership.load();
        // The checkers must see what these seeded bugs lose, and a replacement would hide it.
        let is_hidden = inject::bug(bugs::ACK_BEFORE_FSYNC) || inject::bug(bugs::VOTE_NOT_SAVED);
        let mut witness = self.peers.witness.lock();
        witness.is_enabled = self.view.state.load().feature_level >= LOG_SIGHTINGS && !is_hidden;
        witness.set_members(membership.voter_ids().collect(), |id| {
            Some(membership.get_node(&id)?.dir)
        });
        witness
    }

    fn own_log_fault(&self) -> Option<LogFault> {
        let loss = self.peers.witness.lock().loss;
        LogFault::of(self.identity.is_renewed(), loss)
    }

    /// How far this coordinator has seen the log of coordinator `id`, since its own start.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn position_seen(&self, id: u64) -> Option<crate::store::RaftLogPosition> {
        let seen = self.peers.witness.lock().sighting(id)?;
        (!seen.is_stored).then_some(seen.position)
    }

    /// Whether this coordinator has committed entries that the leader has lost.
    pub(crate) fn keeps_lost_entries(&self) -> bool {
        self.peers.witness.lock().loss.is_some_and(|loss| loss.is_kept)
    }

    /// Whether a candidate whose log ends at `last` is missing an entry that this coordinator has lost with a torn tail.
    pub(crate) fn misses_torn_entry(&self, last: Option<LogId>) -> bool {
        self.peers.witness.lock().misses_torn_entry(last, Instant::now())
    }

    /// Why this coordinator neither campaigns nor serves clients, with the advice.
    pub(crate) fn log_refusal(&self) -> Option<String> {
        let is_fenced = self.identity.is_renewed() || self.keeps_lost_entries();
        let fault = self.own_log_fault().filter(|_| is_fenced)?;
        let id = self.config.id;
        Some(format!("coordinator {id} {fault}; {}", fault.advice(id)))
    }

    /// Checks the caller's sighting of this log.
    pub(crate) fn admit_log(&self, caller: &pb::Caller) -> Result<(), Status> {
        let is_intact = caller
            .seen
            .as_ref()
            .and_then(sighting_from)
            .is_none_or(|seen| self.check_own_log(seen, caller.from));
        let is_for_former =
            dir_from(&caller.to_dir).is_ok_and(|dir| self.identity.former_dirs().contains(&dir));
        if is_intact && !is_for_former && !self.keeps_lost_entries() {
            return Ok(());
        }
        let gone_back = || format!("the Raft log of coordinator {} has gone back", self.id());
        Err(Status::failed_precondition(
            self.log_refusal().unwrap_or_else(gone_back),
        ))
    }

    /// Acts on a sighting of this log by coordinator `witness`. Returns whether this coordinator may continue as it is.
    fn check_own_log(&self, seen: Sighting, witness: u64) -> bool {
        let written = self.log.written();
        if !written.is_behind(seen.position) || inject::bug(bugs::REVERSION_UNNOTICED) {
            return true;
        }
        // A received snapshot is acknowledged before the log is purged up to it.
        let snapshot = self
            .view
            .snapshots
            .current_meta()
            .and_then(|meta| meta.last_log_id);
        let end = written.with_snapshot(snapshot);
        let verdict = seen.judge(self.identity.dir(), end, self.log.has_dropped_tail());
        let report = |consequence: &str| {
            tracing::error!(
                witness,
                seen_term = seen.position.leader.term,
                seen_entry = seen.position.entry.map(|entry| entry.index()),
                term = written.vote.map(|vote| vote.term),
                entry = written.last.map(|entry| entry.index()),
                "this coordinator's Raft log has gone back and lost synced writes; {consequence}"
            );
        };
        match verdict {
            LogVerdict::Intact => {}
            LogVerdict::Report => {
                if !std::mem::replace(&mut self.peers.witness.lock().has_reported, true) {
                    report("check its disk");
                }
            }
            LogVerdict::NewTerm => {
                report("it catches up in a new term");
                // With two voters, no candidate wins without the other one anyway.
                if seen.is_replaceable {
                    let mut own = self.peers.witness.lock();
                    own.record_torn_entry(seen.position.entry, Instant::now());
                }
                self.leave_term(seen.position.leader.term);
            }
            LogVerdict::Replace => {
                report("the leader replaces it under a new directory identity");
                self.renew_identity(seen.dir);
            }
        }
        matches!(verdict, LogVerdict::Intact | LogVerdict::Report)
    }

    fn renew_identity(&self, reverted: DirId) {
        match self
            .identity
            .renew(reverted, DirId(self.random.next_u128().max(1)))
        {
            Ok(()) => self.stop_if_leading(),
            Err(error) => self.fail(format!("failed to write the identity file: {error}")),
        }
    }

    /// A leader counts its own log towards every commit, and only a restart ends that at once.
    fn stop_if_leading(&self) {
        if self.raft_metrics().state.is_leader() {
            self.fail(
                "the Raft log of this leader has gone back; start it again, and the next leader replaces it",
            );
        }
    }

    /// Votes for no candidate in the next term, which deposes the leader of `term`.
    fn leave_term(&self, term: u64) {
        let raft = self.raft.clone();
        self.spawner.spawn(async move {
            let state = raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
            // The task that watches consensus records why it has stopped.
            let Ok((current, last)) = state.await else { return };
            let mut request = VoteRequest::new(Vote::new(term.saturating_add(1), NO_CANDIDATE), last);
            request.leadership_transfer_from = Some(current);
            let _ = raft.vote(request).await;
        });
    }

    /// Checks that a leader's request agrees with what is committed here.
    pub(crate) fn admit_entries(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Status> {
        let entries = request.entries.iter().map(|entry| entry.log_id);
        self.admit_history(
            request.vote.leader_id,
            request.prev_log_id.into_iter().chain(entries),
        )
    }

    /// As [`Self::admit_entries`], for any entries of the log of `leader`.
    pub(crate) fn admit_history(
        &self,
        leader: LeaderId,
        entries: impl IntoIterator<Item = LogId>,
    ) -> Result<(), Status> {
        // An earlier leader need not have the entry, and Raft rejects it.
        let committed = self
            .log
            .committed()
            .filter(|committed| committed.leader <= leader);
        let Some(entry) = committed.and_then(|committed| committed.entry) else {
            return Ok(());
        };
        if !entries.into_iter().any(|other| contradicts(other, entry)) {
            return Ok(());
        }
        self.record_loss(LostEntry { entry, is_kept: true });
        Err(Status::failed_precondition(
            self.log_refusal().unwrap_or_default(),
        ))
    }

    fn record_loss(&self, loss: LostEntry) {
        let before = self.peers.witness.lock().loss.replace(loss);
        if before != Some(loss) {
            log_fault(self.config.id, LogFault::of(false, Some(loss)));
        }
    }

    /// This coordinator's part of a probe to or from coordinator `other`.
    pub(crate) fn log_report(&self, other: u64) -> Option<pb::LogReport> {
        let (is_enabled, seen, loss) = {
            let witness = self.witness();
            (witness.is_enabled, witness.seen_of(other), witness.loss)
        };
        let former_dirs = self.identity.former_dirs();
        let own_addr = self.config.peers.get(&self.config.id);
        (is_enabled || !former_dirs.is_empty()).then(|| pb::LogReport {
            dir: dir_to(self.identity.dir()),
            position: self.log.durable().position().map(position_to),
            seen,
            former_dirs: former_dirs.into_iter().map(dir_to).collect(),
            rpc: own_addr.map_or_else(String::new, |addr| addr.rpc.clone()),
            lost_entry: loss.map(|loss| log_id_to(&loss.entry)),
            keeps_lost_entry: loss.is_some_and(|loss| loss.is_kept),
        })
    }

    /// Handles the part of coordinator `from` in a probe.
    pub(crate) fn on_log_report(&self, from: u64, wire: Option<&pb::LogReport>) {
        let Some(wire) = wire else { return };
        if let Some(seen) = wire.seen.as_ref().and_then(sighting_from) {
            self.check_own_log(seen, from);
        }
        let report = MemberLogReport {
            former_dirs: wire
                .former_dirs
                .iter()
                .filter_map(|dir| dir_from(dir).ok())
                .collect(),
            rpc: wire.rpc.clone(),
            loss: log_id_opt_from(wire.lost_entry)
                .ok()
                .flatten()
                .map(|entry| LostEntry {
                    entry,
                    is_kept: wire.keeps_lost_entry,
                }),
        };
        let fault = LogFault::of(!report.former_dirs.is_empty(), report.loss);
        let member_dir = self.view.membership.load().get_node(&from).map(|node| node.dir);
        let dir = member_dir.filter(|dir| dir_from(&wire.dir) == Ok(*dir));
        let is_new = {
            let mut witness = self.witness();
            if let Some((dir, position)) = dir.zip(position_from(wire.position.as_ref())) {
                witness.record(from, dir, position);
            }
            witness.record_report(from, report, Instant::now())
        };
        log_fault(NodeId(from), fault.filter(|_| is_new));
    }
}

fn log_fault(id: NodeId, fault: Option<LogFault>) {
    match fault {
        Some(fault @ LogFault::Reverted) => tracing::warn!("coordinator {id} {fault}"),
        Some(fault) => tracing::error!("coordinator {id} {fault}; {}", fault.advice(id)),
        None => {}
    }
}

impl RaftHandle {
    /// Of this coordinator, and of those that have reported in the last seconds.
    #[must_use]
    pub fn log_faults(&self) -> Vec<(NodeId, LogFault)> {
        let own = self
            .core
            .own_log_fault()
            .map(|fault| (self.core.config.id, fault));
        let witness = self.core.peers.witness.lock();
        let reported = witness.reports(Instant::now()).filter_map(|(id, report)| {
            Some((
                NodeId(id),
                LogFault::of(!report.former_dirs.is_empty(), report.loss)?,
            ))
        });
        own.into_iter().chain(reported).collect()
    }
}

#[cfg(test)]
mod tests;
