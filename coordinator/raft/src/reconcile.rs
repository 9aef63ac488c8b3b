//! Completes membership changes that were abandoned because the leader crashed or the client went away. The log shows what is
//! left to do:
//!
//! - A joint configuration: the new set of voters becomes the only one. Members that are only in the old set then exit.
//! - Learners: each is promoted once it has caught up, because only `joining.rs` creates learners.
//!
//! A learner that does not respond is not promoted. It stays until it returns or an operator removes it.

use crate::api::MembershipError;
use crate::core::RaftCore;
use crate::leadership::leadership_of;
use crate::membership::is_caught_up;
use crate::types::LogId;
use std::sync::Weak;
use std::time::Duration;

const PERIOD: Duration = Duration::from_millis(500);
/// After a step that failed.
const PERIOD_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// A change counts as abandoned only when it is unchanged for this many checks.
const ABANDONED_LOOKS: u32 = 2;
/// Learners that are not promoted after this many checks are logged once.
const SLOW_LOOKS: u32 = 60;

/// The log entry of a membership, and the number of checks that have seen it.
type ObservedMembership = Option<(Option<LogId>, u32)>;

/// Runs the periodic check while this coordinator is the leader.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let mut observed = None;
    let mut pause = PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let Some(core) = core.upgrade() else { return };
        pause = match poll_once(&core, &mut observed).await {
            Ok(()) => PERIOD,
            Err(error) => {
                tracing::warn!(%error, "a membership change is not finished yet");
                PERIOD_AFTER_FAILURE
            }
        };
    }
}

async fn poll_once(core: &RaftCore, observed: &mut ObservedMembership) -> Result<(), MembershipError> {
    // A change that is under way on this leader holds the lock.
    let Ok(_one_at_a_time) = core.changing.try_lock() else {
        return Ok(());
    };
    let metrics = core.raft_metrics();
    // Without a quorum the entry would only block others, and a deposed leader has no quorum.
    if !leadership_of(core, &metrics).quorum_ok {
        *observed = None;
        return Ok(());
    }
    let entry = *metrics.membership_config.log_id();
    let looks = match observed.take() {
        Some((seen, looks)) if seen == entry => looks.saturating_add(1),
        _ => 1,
    };
    *observed = Some((entry, looks));
    if looks < ABANDONED_LOOKS {
        return Ok(());
    }
    let membership = metrics.membership_config.membership();
    if membership.get_joint_config().len() > 1 {
        return core.finish_change().await.map(drop);
    }
    let learners: Vec<u64> = membership.non_write_voter_ids().collect();
    let ready = Vec::from_iter(
        learners
            .iter()
            .copied()
            .filter(|id| is_caught_up(core, &metrics, *id)),
    );
    if !ready.is_empty() {
        tracing::info!(ids = ?ready, "a learner has caught up; promoting it to a voter");
        return core.promote(&ready).await;
    }
    if looks == SLOW_LOOKS && !learners.is_empty() {
        tracing::warn!(
            ?learners,
            "added coordinators are still learners, because they are not responding or have not caught up. \
             Start or remove them"
        );
    }
    Ok(())
}
