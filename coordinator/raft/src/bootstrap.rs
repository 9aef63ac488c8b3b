//! Cluster bootstrap. A starting coordinator finds out whether it is a founding member, is a member of an existing cluster,
//! waits to be added, or has lost its disk.
//!
//! Only the initial peer with the lowest id forms a cluster, and only if every other peer reports that it has never been in a
//! cluster and has the same peer list. The first membership contains every peer's directory id, so only the data directories
//! that responded can take part. A machine of `init` or `join` also needs a permit (`setup.rs`).

use crate::codec::dir_from;
use crate::core::{RaftCore, is_formed, node_info};
use crate::error::BootstrapError;
use crate::identity::peers_hash;
use crate::net::ConnectionKind;
use crate::timing::RESPONSE_DEADLINE;
use crate::types::{DirId, NodeInfo};
use holdfast_common::NodeId;
use holdfast_common::inject::{self, points};
use holdfast_proto::raft as pb;
use openraft::errors::{InitializeError, RaftError};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tonic::Code;

/// Between two rounds while a cluster is being formed.
const ROUND: Duration = Duration::from_millis(50);
/// Between two rounds while waiting to be added, or for the operator.
const SLOW_ROUND: Duration = Duration::from_secs(1);
const NO_MEMBER_RESPONDS: &str = "no member of the cluster responds, and only `holdfast init` founds one: start the other \
     machines, or repeat `holdfast join` with the address of a running one";

/// The relevant part of a peer's probe response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeReply {
    /// It did not answer.
    Silent,
    /// It rejects the probe, with the reason.
    Refused(String),
    /// It has never been part of a cluster.
    Pristine { dir: DirId, peers_hash: u64 },
    /// It has promised something but knows no membership yet.
    Between,
    /// It belongs to a cluster, whose membership has this directory under our number.
    Formed { our_dir: Option<DirId> },
    /// Another coordinator answers at its address.
    Mistaken(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BootstrapAction {
    /// Form the cluster with these.
    Form(BTreeMap<u64, DirId>),
    Wait(String),
    /// The cluster is there and knows us: its leader will call.
    Member,
    /// The cluster is there and does not know us: an operator adds us.
    WaitToBeAdded,
    /// The cluster knows our number with another directory: an operator puts us in its place.
    WaitToReplace,
    Refuse(String),
}

/// Decides from the replies of all other initial peers. Pure.
pub(crate) fn decide(
    me: u64,
    my_dir: DirId,
    my_peers_hash: u64,
    replies: &BTreeMap<u64, ProbeReply>,
) -> BootstrapAction {
    for (id, reply) in replies {
        if let ProbeReply::Refused(why) = reply {
            return BootstrapAction::Refuse(format!("coordinator {id} refused: {why}"));
        }
    }
    let known_as = |reply: &ProbeReply| match reply {
        ProbeReply::Formed { our_dir } => *our_dir,
        _ => None,
    };
    if replies.values().any(|reply| known_as(reply) == Some(my_dir)) {
        return BootstrapAction::Member;
    }
    if replies.values().any(|reply| known_as(reply).is_some()) {
        return BootstrapAction::WaitToReplace;
    }
    if replies
        .values()
        .any(|r| matches!(r, ProbeReply::Formed { our_dir: None }))
    {
        return BootstrapAction::WaitToBeAdded;
    }
    let unsettled = replies
        .iter()
        .find(|(_, r)| matches!(r, ProbeReply::Silent | ProbeReply::Between));
    let mistaken = replies.iter().find_map(|(id, reply)| match reply {
        ProbeReply::Mistaken(other) => Some(format!(
            "the configured address of coordinator {id} belongs to coordinator {other}: correct \
             high-availability.raft.peers"
        )),
        _ => None,
    });
    match (unsettled, mistaken) {
        (None, None) => {}
        (None, Some(mistake)) => return BootstrapAction::Refuse(mistake),
        // Who is silent may belong to a cluster in which that coordinator was replaced: then the list is merely old.
        (Some(_), Some(mistake)) => return BootstrapAction::Wait(mistake),
        (Some((id, _)), None) => {
            return BootstrapAction::Wait(format!("coordinator {id} is not responding yet"));
        }
    }
    let mut dirs = BTreeMap::from([(me, my_dir)]);
    for (id, reply) in replies {
        let ProbeReply::Pristine { dir, peers_hash } = reply else {
            continue;
        };
        if *peers_hash != my_peers_hash {
            return BootstrapAction::Wait(format!(
                "coordinator {id} has a different high-availability.raft.peers than this coordinator, or runs \
                 another version: make them equal"
            ));
        }
        dirs.insert(*id, *dir);
    }
    match dirs.keys().next() {
        Some(lowest) if *lowest == me => BootstrapAction::Form(dirs),
        Some(lowest) => {
            BootstrapAction::Wait(format!("waiting for coordinator {lowest} to form the cluster"))
        }
        None => BootstrapAction::Wait("no coordinators".to_owned()),
    }
}

/// Probes one coordinator for its identity. The error is the reason why coordinator `id` gave no valid response.
pub(crate) async fn probe_identity(
    core: &RaftCore,
    id: Option<u64>,
    addr: &str,
    deadline: Duration,
) -> Result<pb::ProbeResponse, ProbeReply> {
    let Ok(mut client) = core.peers.client(addr, ConnectionKind::Append) else {
        return Err(ProbeReply::Refused(format!("invalid address '{addr}'")));
    };
    let request = pb::ProbeRequest {
        cluster_name: core.config.cluster_name.clone(),
        from: core.id(),
        ..pb::ProbeRequest::default()
    };
    let answer = match tokio::time::timeout(deadline, client.probe(request)).await {
        Ok(Ok(answer)) => answer.into_inner(),
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
            return Err(ProbeReply::Refused(status.message().to_owned()));
        }
        Ok(Err(_)) => return Err(ProbeReply::Silent),
        Err(_) => {
            core.peers
                .discard_old(addr, ConnectionKind::Append, RESPONSE_DEADLINE);
            return Err(ProbeReply::Silent);
        }
    };
    if id.is_some_and(|id| id != answer.node_id) {
        return Err(ProbeReply::Mistaken(answer.node_id));
    }
    Ok(answer)
}

async fn probe(core: &RaftCore, id: Option<u64>, addr: &str, deadline: Duration) -> ProbeReply {
    let answer = match probe_identity(core, id, addr, deadline).await {
        Ok(answer) => answer,
        Err(reply) => return reply,
    };
    let (Ok(dir), Ok(prober_dir)) = (dir_from(&answer.dir), dir_from(&answer.prober_dir)) else {
        return ProbeReply::Refused("its response is invalid".to_owned());
    };
    if answer.initialized {
        ProbeReply::Formed {
            our_dir: answer.knows_prober.then_some(prober_dir),
        }
    } else if answer.pristine {
        ProbeReply::Pristine {
            dir,
            peers_hash: answer.peers_hash,
        }
    } else {
        ProbeReply::Between
    }
}

/// Asks a configured peer. A member of the cluster may have taken the place of the one that the list names: what it knows
/// of the cluster is as good.
async fn ask(core: &RaftCore, id: u64, addr: &str, deadline: Duration) -> ProbeReply {
    let reply = probe(core, Some(id), addr, deadline).await;
    if matches!(reply, ProbeReply::Mistaken(_))
        && let formed @ ProbeReply::Formed { .. } = probe(core, None, addr, deadline).await
    {
        return formed;
    }
    reply
}

/// One round of questions to all configured peers, and what follows from it.
pub(crate) async fn round(core: &Arc<RaftCore>, deadline: Duration) -> BootstrapAction {
    let others = core.config.peers.iter().filter(|(id, _)| **id != core.config.id);
    let probes =
        others.map(|(NodeId(id), addr)| async move { (*id, ask(core, *id, &addr.rpc, deadline).await) });
    let replies: BTreeMap<u64, ProbeReply> = futures::future::join_all(probes).await.into_iter().collect();
    let decision = decide(
        core.id(),
        core.identity.dir(),
        peers_hash(&core.config.peers),
        &replies,
    );
    core.is_successor
        .fetch_or(decision == BootstrapAction::WaitToReplace, Ordering::Relaxed);
    decision
}

/// The advice for the operator while this coordinator waits to replace a member, or to be replaced.
pub(crate) fn replacement_wanted(core: &RaftCore) -> Option<String> {
    if let Some(refusal) = core.log_refusal() {
        return Some(refusal);
    }
    let id = core.id();
    (core.is_successor.load(Ordering::Relaxed) && !core.identity.joined()).then(|| {
        format!(
            "the cluster knows coordinator {id} with another data directory: the disk was wiped or is not \
             mounted, or the id is used twice. If the old data is lost, run `{}`",
            core.config.replace_command()
        )
    })
}

/// Runs until this coordinator is part of a cluster. A rejection stops the coordinator.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let mut said = String::new();
    loop {
        let Some(core) = core.upgrade() else { return };
        if core.fatal().is_some() || is_member_of_one(&core).await {
            *core.waiting_to_join.lock() = None;
            return;
        }
        let may_found = core.config.may_found();
        let action = match round(&core, RESPONSE_DEADLINE).await {
            BootstrapAction::Form(_) | BootstrapAction::Wait(_) if !may_found => {
                BootstrapAction::Wait(NO_MEMBER_RESPONDS.to_owned())
            }
            action => action,
        };
        *core.waiting_to_join.lock() = match &action {
            BootstrapAction::Wait(reason) if !may_found => Some(reason.clone()),
            BootstrapAction::Wait(reason) => {
                Some(format!("the first start needs every coordinator: {reason}"))
            }
            BootstrapAction::WaitToBeAdded => Some(format!(
                "the cluster exists without this coordinator: run `{}`",
                core.config.add_command()
            )),
            _ => None,
        };
        let pause = match action {
            BootstrapAction::Form(dirs) => {
                if let Err(reason) = form(&core, &dirs).await {
                    core.fail(reason);
                    return;
                }
                ROUND
            }
            BootstrapAction::Wait(reason) => {
                log_once(&mut said, &reason);
                ROUND
            }
            BootstrapAction::Member => SLOW_ROUND,
            BootstrapAction::WaitToBeAdded => {
                log_once(
                    &mut said,
                    &format!(
                        "waiting to be added to the cluster ({})",
                        core.config.add_command()
                    ),
                );
                SLOW_ROUND
            }
            BootstrapAction::WaitToReplace => {
                if let Some(text) = replacement_wanted(&core).filter(|text| *text != said) {
                    tracing::error!("{text}");
                    said = text;
                }
                SLOW_ROUND
            }
            BootstrapAction::Refuse(reason) => {
                core.fail(reason);
                return;
            }
        };
        drop(core);
        tokio::time::sleep(pause).await;
    }
}

/// Whether openraft has a membership. It is asked directly, because its metrics are empty until it has read its log, and a
/// restarted coordinator would then validate its cluster against the initial peer list.
async fn is_member_of_one(core: &RaftCore) -> bool {
    let known = core
        .raft
        .with_raft_state(|state| is_formed(state.membership_state.effective().membership()));
    // If consensus does not respond it has failed, which is reported elsewhere.
    known.await.unwrap_or(true)
}

fn log_once(said: &mut String, text: &str) {
    if said != text {
        tracing::info!(reason = text, "not part of a cluster yet");
        text.clone_into(said);
    }
}

async fn form(core: &Arc<RaftCore>, dirs: &BTreeMap<u64, DirId>) -> Result<(), BootstrapError> {
    let mut members: BTreeMap<u64, NodeInfo> = BTreeMap::new();
    for (id, dir) in dirs {
        let addr = core
            .config
            .peers
            .get(&NodeId(*id))
            .ok_or(BootstrapError::MissingAddress(*id))?;
        members.insert(*id, node_info(addr, *dir));
    }
    tracing::info!(members = ?dirs.keys().collect::<Vec<_>>(), "forming the cluster");
    inject::point(points::RAFT_BOOTSTRAP).map_err(|error| BootstrapError::Initialize(error.into()))?;
    match core.raft.initialize(members).await {
        // Another coordinator's vote or entry came first, so the cluster exists.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => return Err(BootstrapError::Initialize(error.into())),
    }
    core.identity.set_joined().map_err(BootstrapError::IdentityFile)?;
    core.config.end_founding();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pristine(dir: u128) -> ProbeReply {
        ProbeReply::Pristine {
            dir: DirId(dir),
            peers_hash: 9,
        }
    }

    fn at(me: u64, replies: &[(u64, ProbeReply)]) -> BootstrapAction {
        decide(me, DirId(u128::from(me)), 9, &replies.iter().cloned().collect())
    }

    #[test]
    fn only_the_lowest_of_all_pristine_peers_forms_a_cluster() {
        let dirs = BTreeMap::from([(1, DirId(1)), (2, DirId(2)), (3, DirId(3))]);
        assert_eq!(
            at(1, &[(2, pristine(2)), (3, pristine(3))]),
            BootstrapAction::Form(dirs)
        );
        assert!(matches!(
            at(2, &[(1, pristine(1)), (3, pristine(3))]),
            BootstrapAction::Wait(_)
        ));
        assert_eq!(at(7, &[]), BootstrapAction::Form(BTreeMap::from([(7, DirId(7))])));
    }

    #[test]
    fn a_majority_is_not_enough_to_form_a_cluster() {
        assert!(matches!(
            at(1, &[(2, pristine(2)), (3, ProbeReply::Silent)]),
            BootstrapAction::Wait(_)
        ));
        assert!(matches!(
            at(1, &[(2, pristine(2)), (3, ProbeReply::Between)]),
            BootstrapAction::Wait(_)
        ));
    }

    #[test]
    fn other_peers_lists_wait_for_the_operator() {
        let other = ProbeReply::Pristine {
            dir: DirId(2),
            peers_hash: 8,
        };
        assert!(matches!(at(1, &[(2, other)]), BootstrapAction::Wait(_)));
    }

    #[test]
    fn a_formed_cluster_knows_its_members_by_their_directories() {
        let ours = ProbeReply::Formed {
            our_dir: Some(DirId(1)),
        };
        assert_eq!(
            at(1, &[(2, ours), (3, ProbeReply::Silent)]),
            BootstrapAction::Member
        );
        assert_eq!(
            at(4, &[(2, ProbeReply::Formed { our_dir: None }), (3, pristine(3))]),
            BootstrapAction::WaitToBeAdded
        );
        let wiped = ProbeReply::Formed {
            our_dir: Some(DirId(77)),
        };
        assert_eq!(
            at(1, &[(2, wiped), (3, pristine(3))]),
            BootstrapAction::WaitToReplace
        );
    }

    #[test]
    fn an_outdated_peer_list_is_accepted_in_a_formed_cluster() {
        let replaced = (1, ProbeReply::Mistaken(101));
        let formed = (2, ProbeReply::Formed { our_dir: None });
        assert_eq!(
            at(103, &[replaced.clone(), formed]),
            BootstrapAction::WaitToBeAdded
        );
        assert!(matches!(
            at(103, &[replaced, (2, ProbeReply::Silent)]),
            BootstrapAction::Wait(_)
        ));
    }

    #[test]
    fn wrong_addresses_and_foreign_clusters_are_refused() {
        assert!(matches!(
            at(1, &[(2, ProbeReply::Mistaken(3))]),
            BootstrapAction::Refuse(_)
        ));
        assert!(matches!(
            at(1, &[(2, ProbeReply::Mistaken(3)), (3, pristine(3))]),
            BootstrapAction::Refuse(_)
        ));
        assert!(matches!(
            at(1, &[(2, ProbeReply::Refused("no".to_owned()))]),
            BootstrapAction::Refuse(_)
        ));
    }
}
