//! The floor: the previous release's feature level, below which this build writes nothing (docs/internals/adr/0094).
//!
//! A leader that finds a lower level raises it, and every other proposal waits for that entry. So no other code of the
//! coordinator knows a lower level. The entry locks out the coordinators of older releases, so the leader does not propose it
//! while one of them responds. It transfers the leadership to that one instead, which can serve the cluster as it is.

use crate::api::ProposeError;
use crate::bootstrap::probe_identity;
use crate::core::RaftCore;
use crate::leadership::leadership_of;
use crate::timing::RESPONSE_DEADLINE;
use holdfast_common::NodeId;
use holdfast_common::limits::RPC_DEADLINE;
use holdfast_machine::{Command, Proposal};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// Between two probes of the members. A coordinator that has handed over because it stops is gone by then.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Between two checks of the leadership by a proposal that waits for the floor.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);

/// The floor of this build.
pub(crate) fn level(core: &RaftCore) -> u32 {
    core.config.feature_level - 1
}

fn is_reached(core: &RaftCore) -> bool {
    core.view.state.load().feature_level >= level(core)
}

/// Waits until the applied state is at the floor or above it. A new cluster gets there when it is founded.
pub(crate) async fn reached(core: &RaftCore) -> Result<(), ProposeError> {
    if is_reached(core) {
        return Ok(());
    }
    let give_up = Instant::now() + RPC_DEADLINE;
    let mut applied = core.view.applied.subscribe();
    while !is_reached(core) {
        let leadership = leadership_of(core, &core.raft_metrics());
        if !leadership.is_leader || Instant::now() >= give_up {
            let leader = leadership.leader.filter(|leader| *leader != core.config.id);
            return Err(ProposeError::NotLeader { leader });
        }
        if let Some(reason) = core.unfinished_upgrade.lock().clone() {
            return Err(ProposeError::UpgradeUnfinished(reason));
        }
        if let Ok(Err(_)) = tokio::time::timeout(WAIT_INTERVAL, applied.changed()).await {
            return Err(ProposeError::NotLeader { leader: None });
        }
    }
    Ok(())
}

/// Asks every member for the feature level of its build; `None` of one that does not respond.
pub(crate) async fn member_levels(core: &RaftCore) -> Vec<(NodeId, Option<u32>)> {
    let probes = core.metrics().members.into_iter().map(async |member| {
        if member.id == core.config.id {
            return (member.id, Some(core.config.feature_level));
        }
        let answer = probe_identity(core, Some(member.id.0), &member.addr.rpc, RESPONSE_DEADLINE).await;
        (member.id, answer.ok().map(|answer| answer.feature_level))
    });
    futures::future::join_all(probes).await
}

/// Why the level cannot be raised now.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// These members run a release below the floor.
    OldMembers(Vec<NodeId>),
    /// The silent voters may run such a release, and may be the majority.
    NoMajority,
}

impl Obstacle {
    /// A silent minority is not an obstacle, because it may be down for good.
    fn find(floor: u32, levels: &[(NodeId, Option<u32>)], voters: &[NodeId]) -> Option<Self> {
        let responding = levels.iter().filter_map(|(id, level)| Some((*id, (*level)?)));
        let old = responding.clone().filter(|(_, level)| *level < floor);
        let old: Vec<NodeId> = old.map(|(id, _)| id).collect();
        if !old.is_empty() {
            return Some(Self::OldMembers(old));
        }
        let upgraded = responding.filter(|(id, _)| voters.contains(id)).count();
        (upgraded <= voters.len() / 2).then_some(Self::NoMajority)
    }

    fn describe(&self, floor: u32) -> String {
        let cause = match self {
            Self::OldMembers(ids) => {
                let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
                format!(
                    "these coordinators run a release that does not support it: {}",
                    ids.join(", ")
                )
            }
            Self::NoMajority => "no majority of the coordinators has reported its release".to_owned(),
        };
        format!(
            "the upgrade is unfinished: this leader accepts no writes below feature level {floor}, and {cause}. A rolling \
             upgrade works only from the previous release; stop all coordinators and workers, and start them with this one"
        )
    }
}

/// Raises the level whenever this coordinator leads a cluster below the floor. Ends once the floor is reached.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let (mut applied, mut leadership) = {
        let Some(core) = core.upgrade() else { return };
        (core.view.applied.subscribe(), core.leadership.subscribe())
    };
    loop {
        let Some(core) = core.upgrade() else { return };
        let is_leader = leadership.borrow_and_update().is_leader;
        if !is_leader || is_reached(&core) {
            *core.unfinished_upgrade.lock() = None;
        }
        if is_reached(&core) {
            return;
        }
        if is_leader && core.view.state.load().cluster.is_some() {
            if let Err(error) = try_raise(&core).await {
                tracing::debug!(%error, "failed to raise the feature level; retrying");
            }
            if !is_reached(&core) {
                drop(core);
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
            continue;
        }
        drop(core);
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

async fn try_raise(core: &RaftCore) -> Result<(), ProposeError> {
    // An entry that is not applied yet may have raised the level.
    core.read_index().await?;
    if is_reached(core) {
        return Ok(());
    }
    let floor = level(core);
    let members = core.metrics().members.into_iter();
    let voters: Vec<NodeId> = members.filter(|m| m.voter).map(|m| m.id).collect();
    let obstacle = Obstacle::find(floor, &member_levels(core).await, &voters);
    let reason = obstacle.as_ref().map(|obstacle| obstacle.describe(floor));
    let is_known = std::mem::replace(&mut *core.unfinished_upgrade.lock(), reason.clone()) == reason;
    match obstacle {
        None => return raise(core, floor).await,
        Some(_) if !is_known => tracing::warn!("{}", reason.unwrap_or_default()),
        Some(Obstacle::OldMembers(old)) => {
            for id in old.into_iter().filter(|id| voters.contains(id)) {
                match core.transfer_leader(Some(id)).await {
                    Ok(leader) => {
                        tracing::warn!(%leader, "leadership was transferred, because the upgrade is unfinished");
                        break;
                    }
                    Err(error) => tracing::debug!(%error, "failed to transfer leadership"),
                }
            }
        }
        Some(Obstacle::NoMajority) => {}
    }
    Ok(())
}

async fn raise(core: &RaftCore, level: u32) -> Result<(), ProposeError> {
    let append = async |command| {
        let proposal = Proposal {
            proposed_ms: core.clock.now_ms(),
            session: None,
            command,
        };
        core.append(&proposal).await
    };
    // The entry needs the newest epoch, whoever has claimed it. This leader's own claim waits for the floor.
    if core.view.state.load().leader.is_none() {
        let (node, incarnation) = (core.config.id, core.config.incarnation);
        append(Command::ClaimLeader { node, incarnation }).await?;
        core.read_index().await?;
    }
    let (epoch, from) = {
        let state = core.view.state.load();
        (state.epoch(), state.feature_level)
    };
    append(Command::SetFeatureLevel { epoch, level }).await?;
    core.read_index().await?;
    if is_reached(core) {
        tracing::info!(
            from,
            to = level,
            "raised the feature level; older releases are rejected from now on"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::features::{FEATURE_LEVEL, LEVEL_MIN};

    #[test]
    fn an_old_member_or_a_silent_majority_is_an_obstacle_and_a_silent_minority_is_not() {
        let (new, previous, old) = (Some(FEATURE_LEVEL), Some(LEVEL_MIN), Some(LEVEL_MIN - 1));
        let old_member = |id| Some(Obstacle::OldMembers(vec![NodeId(id)]));
        // The fourth member is a learner.
        for (levels, obstacle) in [
            ([new, new, previous, new], None),
            ([new, new, None, None], None),
            ([new, new, old, new], old_member(3)),
            ([new, Some(0), None, new], old_member(2)),
            ([new, new, new, old], old_member(4)),
            ([new, None, None, new], Some(Obstacle::NoMajority)),
        ] {
            let levels: Vec<_> = (1..).map(NodeId).zip(levels).collect();
            let found = Obstacle::find(LEVEL_MIN, &levels, &[1, 2, 3].map(NodeId));
            assert_eq!(found, obstacle, "{levels:?}");
        }
    }
}
