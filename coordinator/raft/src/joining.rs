//! Adds a coordinator to an existing cluster: under a new id, or as the replacement of one that lost its disk.
//!
//! A member is an id together with a data directory (`identity.rs`). A replacement removes the member and, once that is
//! committed, adds another member with the same id.

use crate::api::{MemberAddr, MembershipError};
use crate::bootstrap::{ProbeReply, probe_identity};
use crate::codec::dir_from;
use crate::core::{RaftCore, node_info};
use crate::membership::{leadership_lost, recently_acked};
use crate::setup::MemberSetup;
use crate::types::{DirId, NodeInfo};
use holdfast_common::{ClusterId, NodeId};
use openraft::ChangeMembers;
use std::collections::BTreeMap;

/// Addresses that a member's record remembers of those that it replaced.
const FORMER_ADDRESSES_MAX: usize = 8;

/// The probe response of a coordinator that is to join.
struct JoiningNode {
    dir: DirId,
    /// Its directory identity has never been a member's: the disk is empty, or its log of this cluster has gone back.
    is_new: bool,
    rest: String,
    feature_level: u32,
}

impl RaftCore {
    /// Adds a coordinator: first it only listens; once it has the log, it votes. From the first entry on that happens
    /// whatever becomes of this call and this leader.
    pub(crate) async fn add_member(&self, id: NodeId, addr: MemberAddr) -> Result<(), MembershipError> {
        self.require_leader()?;
        self.add_as_leader(id, addr).await.map_err(leadership_lost)
    }

    async fn add_as_leader(&self, id: NodeId, addr: MemberAddr) -> Result<(), MembershipError> {
        let _one_at_a_time = self.changing.lock().await;
        self.finish_change().await?;
        let applicant = self.meet(id, &addr.rpc).await?;
        match self.record_of(id) {
            Some(record) if record.dir == applicant.dir => self.promote_known(id, &addr).await,
            Some(_) => Err(MembershipError::Invalid(format!(
                "coordinator {id} is already a member, with another data directory. If that directory is \
                 lost, run `holdfast members replace {id}`"
            ))),
            None => {
                self.require_fit(id, &addr, &applicant)?;
                self.join(id, new_record(&addr, applicant)).await
            }
        }
    }

    /// Adds new coordinators, which become voters in one change. Added one by one, a second voter would be needed for every
    /// commit until the third one votes.
    pub(crate) async fn add_members(&self, new: Vec<(NodeId, MemberAddr)>) -> Result<(), MembershipError> {
        self.require_leader()?;
        let adding = async {
            let _one_at_a_time = self.changing.lock().await;
            self.finish_change().await?;
            let mut records = BTreeMap::new();
            for (id, addr) in &new {
                let applicant = self.meet(*id, &addr.rpc).await?;
                if self.record_of(*id).is_some() {
                    return Err(MembershipError::Invalid(format!(
                        "coordinator {id} is already a member"
                    )));
                }
                self.require_fit(*id, addr, &applicant)?;
                // The list of peers may have the address of an earlier owner of the id.
                let configured = self.config.peers.get(id).map(|addr| addr.rpc.as_str());
                let record = NodeInfo {
                    former_rpc: former_addresses(&addr.rpc, configured, None),
                    ..new_record(addr, applicant)
                };
                records.insert(id.0, record);
            }
            let ids = Vec::from_iter(records.keys().copied());
            self.change(ChangeMembers::AddNodes(records)).await?;
            self.promote(&ids).await
        };
        adding.await.map_err(leadership_lost)
    }

    /// Gives a number to the coordinator that waits with an empty disk at `addr`, or where the number was. False if the
    /// member's own directory answers there. Whatever interrupts it, the same call finishes it.
    pub(crate) async fn replace_member(
        &self,
        id: NodeId,
        addr: Option<MemberAddr>,
    ) -> Result<bool, MembershipError> {
        self.require_leader()?;
        self.replace_as_leader(id, addr).await.map_err(leadership_lost)
    }

    async fn replace_as_leader(
        &self,
        id: NodeId,
        named: Option<MemberAddr>,
    ) -> Result<bool, MembershipError> {
        let _one_at_a_time = self.changing.lock().await;
        self.finish_change().await?;
        let Some(addr) = named.clone().or_else(|| self.addr_of(id.0)) else {
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} is neither a member nor in high-availability.raft.peers: specify its \
                 address"
            )));
        };
        // Check before any change, because a removal without a successor is useless.
        let applicant = self.meet(id, &addr.rpc).await?;
        let old = self.record_of(id);
        if old.as_ref().is_some_and(|old| old.dir == applicant.dir) {
            return self.promote_known(id, &addr).await.map(|()| false);
        }
        self.require_fit(id, &addr, &applicant)?;
        let configured = self.config.peers.get(&id).map(|addr| addr.rpc.as_str());
        let record = match (named, old.clone()) {
            (None, Some(old)) => NodeInfo {
                dir: applicant.dir,
                ..old
            },
            (_, old) => NodeInfo {
                former_rpc: former_addresses(&addr.rpc, configured, old),
                ..new_record(&addr, applicant)
            },
        };
        if old.is_some() {
            if id == self.config.id || recently_acked(self, &self.raft_metrics(), id.0) {
                return Err(MembershipError::Later(format!(
                    "coordinator {id} is still running with its data directory: stop it before you replace it"
                )));
            }
            self.remove_now(id).await?;
        }
        self.join(id, record).await.map(|()| true)
    }

    fn record_of(&self, id: NodeId) -> Option<NodeInfo> {
        self.raft_metrics().membership_config.get_node(&id.0).cloned()
    }

    async fn meet(&self, id: NodeId, rpc: &str) -> Result<JoiningNode, MembershipError> {
        let answer = probe_identity(self, Some(id.0), rpc, crate::timing::RESPONSE_DEADLINE)
            .await
            .map_err(|reply| match reply {
                ProbeReply::Refused(why) => MembershipError::Invalid(why),
                ProbeReply::Mistaken(other) => MembershipError::Invalid(format!(
                    "the address {rpc} belongs to coordinator {other}, not {id}"
                )),
                _ => MembershipError::Later(format!(
                    "coordinator {id} is not responding at {rpc}; start it first, or name its new address"
                )),
            })?;
        let is_ours =
            |id: ClusterId| answer.cluster_id.is_empty() || answer.cluster_id.as_ref() == id.to_bytes();
        let is_renewed = answer.log.as_ref().is_some_and(|log| !log.former_dirs.is_empty());
        let is_new = answer.pristine || (is_renewed && self.identity.cluster_id().is_some_and(is_ours));
        Ok(JoiningNode {
            dir: dir_from(&answer.dir).map_err(|error| MembershipError::Invalid(error.to_string()))?,
            is_new,
            rest: answer.rest,
            feature_level: answer.feature_level,
        })
    }

    fn require_fit(
        &self,
        id: NodeId,
        addr: &MemberAddr,
        applicant: &JoiningNode,
    ) -> Result<(), MembershipError> {
        let rpc = &addr.rpc;
        if !applicant.is_new {
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} at {rpc} has been a member before, of this cluster or another: stop it, empty its data \
                 directory and start it again"
            )));
        }
        if applicant.feature_level < crate::floor::level(self).max(self.view.state.load().feature_level) {
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} at {rpc} runs a version that is too old to join: start it with the leader's \
                 version"
            )));
        }
        Ok(())
    }

    async fn join(&self, id: NodeId, record: NodeInfo) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id.0, record)])))
            .await?;
        self.promote(&[id.0]).await
    }

    /// The coordinator is one of ours, which may have stopped half way.
    async fn promote_known(&self, id: NodeId, addr: &MemberAddr) -> Result<(), MembershipError> {
        let known = self.addr_of(id.0).unwrap_or_default();
        // "Added" would let the operator believe that the address has changed.
        let rest_moves = !addr.rest.is_empty() && !known.rest.is_empty() && addr.rest != known.rest;
        if known.rpc != addr.rpc || rest_moves {
            let remedy = match self.config.setup {
                MemberSetup::PeerList => {
                    "change its address in high-availability.raft.peers of every coordinator, and restart them one by one"
                }
                MemberSetup::Commands => "run `holdfast join` with --replace on its machine",
            };
            return Err(MembershipError::Invalid(format!(
                "coordinator {id} is already a member, at {known}. To move it, {remedy}"
            )));
        }
        self.promote(&[id.0]).await
    }
}

fn new_record(addr: &MemberAddr, applicant: JoiningNode) -> NodeInfo {
    let mut record = node_info(addr, applicant.dir);
    if record.rest.is_empty() {
        record.rest = applicant.rest;
    }
    record
}

/// The former addresses that peer lists may still have for a member that is now at `now`.
fn former_addresses(now: &str, configured: Option<&str>, old: Option<NodeInfo>) -> Vec<String> {
    let recorded = old
        .into_iter()
        .flat_map(|old| [old.rpc].into_iter().chain(old.former_rpc));
    let mut former = Vec::new();
    for rpc in configured.map(str::to_owned).into_iter().chain(recorded) {
        if rpc != now && !former.contains(&rpc) && former.len() < FORMER_ADDRESSES_MAX {
            former.push(rpc);
        }
    }
    former
}

#[cfg(test)]
mod tests;
