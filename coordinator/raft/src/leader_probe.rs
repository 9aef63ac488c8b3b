//! Fast detection of a dead leader. A follower keeps one plain TCP connection to the leader's port. When it breaks and the
//! port refuses a new one, the leader's process is gone, and the follower skips the randomised part of the election timeout.
//!
//! It also skips the leader's lease, which only keeps a follower from voting while a leader may be alive. Each follower drops
//! the lease on its own evidence, and a candidate still needs a majority. Neither reads nor commits rely on leases. A leader
//! whose port refuses connections while its messages still arrive, as behind a firewall, keeps its lease.

use crate::core::RaftCore;
use crate::types::Raft;
use holdfast_common::markers::LEADER_GONE;
use openraft::raft::TransferLeaderRequest;
use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

/// Between two candidates: longer than a round of votes, or they would disturb each other.
const RANK_STEP: Duration = Duration::from_millis(10);
/// Between two tries of one candidate: a second call would spoil an election that is under way.
const RETRY: Duration = Duration::from_millis(40);
/// Tries on this one's own evidence. As many follow that wait for the lease, for the sake of a follower that has none.
const TRIES: u32 = 5;
const DIAL_DEADLINE: Duration = Duration::from_millis(200);
/// Short connections in a row before starting over. A healthy leader ends one only every few seconds, since it is idle.
const SHORT_LIVES: u32 = 16;
/// A connection that lived for less was made to a process that is going, or one that takes none.
const SHORT_LIFE: Duration = Duration::from_millis(2);
/// A connection that lasted longer was closed for being idle, which is not evidence of a crash.
const LONG_LIFE: Duration = Duration::from_secs(1);
/// What a dead leader has sent may be worked off so much later than its port refuses.
pub(crate) const LATE: Duration = Duration::from_millis(10);
/// The followers notice a death within this of each other: no candidate asks before all have forgotten the lease.
pub(crate) const APART: Duration = Duration::from_millis(10);
/// Before a new connection after one that ended for another reason.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

/// Watches the current leader for as long as this coordinator is a follower.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let mut leadership = {
        let Some(core) = core.upgrade() else { return };
        core.leadership.subscribe()
    };
    loop {
        let target = {
            let Some(core) = core.upgrade() else { return };
            let (leader, term) = {
                let now = leadership.borrow_and_update();
                (now.leader.map(|l| l.0), now.term)
            };
            let leader = leader.filter(|l| *l != core.id());
            leader.and_then(|leader| Some((leader, term, core.addr_of(leader)?.rpc)))
        };
        let Some((leader, term, addr)) = target else {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            gone = wait_until_gone(|| dial(&addr)) => {
                let Some(core) = core.upgrade() else { return };
                if gone {
                    tracing::info!(leader, term, "{LEADER_GONE}");
                    core.record_leader_loss(crate::LeaderLoss::Gone);
                    let since = Instant::now();
                    // openraft's own timer knows no ranks, and only steps in if all candidates fail.
                    let late = since + core.config.profile.election_max();
                    *core.gone.lock() = Some((leader, term, late));
                    campaign(&core, (leader, term), since).await;
                }
                let replaced = core.leadership.borrow().leader.is_some_and(|now| now.0 != leader);
                drop(core);
                if !replaced {
                    tokio::time::sleep(REDIAL_PAUSE).await;
                }
            }
        }
    }
}

/// Keeps a connection open, and reconnects when it ends. Returns true once the port refuses connections.
///
/// A dying process's connections may end a moment before its port closes, and a connection made in between is reset at
/// once. So one more connection that succeeds proves nothing; it is held like the first.
async fn wait_until_gone<S, F>(mut dial: impl FnMut() -> F) -> bool
where
    S: AsyncRead + Unpin,
    F: Future<Output = Result<S, ErrorKind>>,
{
    let (mut connected, mut short) = (false, 0);
    while short < SHORT_LIVES {
        match dial().await {
            Ok(mut connection) => {
                connected = true;
                let since = Instant::now();
                // The peer's data (its HTTP/2 preface) is irrelevant; only the end of the connection matters.
                let mut bytes = [0; 64];
                while matches!(connection.read(&mut bytes).await, Ok(n) if n > 0) {}
                let life = since.elapsed();
                if life < SHORT_LIFE {
                    tokio::time::sleep(SHORT_LIFE).await;
                }
                short = if life < LONG_LIFE { short + 1 } else { 0 };
            }
            // The same, with a reset that arrives before the dial has returned.
            Err(ErrorKind::ConnectionReset) if connected => short += 1,
            // Never connected, which is not evidence of a crash.
            Err(kind) => return connected && kind == ErrorKind::ConnectionRefused,
        }
    }
    false
}

async fn dial(addr: &str) -> Result<holdfast_runtime::NetStream, ErrorKind> {
    match tokio::time::timeout(DIAL_DEADLINE, holdfast_runtime::connect(addr)).await {
        Ok(connected) => connected.map_err(|error| error.kind()),
        Err(_) => Err(ErrorKind::TimedOut),
    }
}

/// Whether a leader's message arrived after its port had refused a connection.
fn lives(core: &RaftCore, since: Instant) -> bool {
    (*core.leader_contact.lock()).is_some_and(|at| at > since + LATE)
}

/// Whether the leader whose lease was dropped has sent a message since. No other candidate gets a vote then.
pub(crate) fn has_leader_resumed(core: &RaftCore) -> bool {
    let Some((term, since)) = *core.forgotten.lock() else {
        return false;
    };
    let lease = core.config.profile.election_max();
    let last_contact = (*core.leader_contact.lock()).is_some_and(|at| at.elapsed() < lease);
    last_contact && lives(core, since) && core.raft_metrics().current_term == term
}

/// Stops counting the time since the dead leader's last message, so that another one can be voted for. False if it is not the
/// leader that this one follows any more.
async fn forget_lease(core: &RaftCore, (dead, term): (u64, u64), since: Instant) -> bool {
    let vote = async |raft: &Raft| raft.with_raft_state(|state| *state.vote_ref()).await;
    let Ok(vote) = core.raft.ask(vote).await else {
        return false;
    };
    if (vote.leader_id.node_id, vote.leader_id.term) != (dead, term) || !vote.committed {
        return false;
    }
    *core.forgotten.lock() = Some((term, since));
    // As if it had handed over to itself: openraft then only forgets the lease.
    let request = TransferLeaderRequest::new(vote, dead, None);
    let forgotten = async |raft: &Raft| raft.handle_transfer_leader(request).await;
    core.raft.ask(forgotten).await.is_ok()
}

async fn campaign(core: &Arc<RaftCore>, (dead, term): (u64, u64), since: Instant) {
    let metrics = core.raft_metrics();
    let voters: Vec<u64> = metrics
        .membership_config
        .voter_ids()
        .filter(|id| *id != dead)
        .collect();
    let rank = voters.iter().position(|id| *id == core.id());
    let Some(rank) = rank.filter(|_| core.may_campaign()) else {
        return;
    };
    let rank = u32::try_from(rank).unwrap_or(u32::MAX);
    let profile = core.config.profile;
    let sure = since + profile.lease_grace();
    tokio::time::sleep_until(sure).await;
    let forgotten = !lives(core, since) && forget_lease(core, (dead, term), since).await;
    let mut term = metrics.current_term;
    for n in 0..2 * TRIES {
        let lease = profile.election_max();
        let holds = n >= TRIES || !forgotten || lives(core, since);
        let start = if holds {
            let contact = (*core.leader_contact.lock()).unwrap_or_else(Instant::now);
            // A touch more than the lease, since it is counted from when the message was handled.
            contact + lease + Duration::from_millis(2)
        } else {
            since + profile.succession()
        };
        let start = start + RANK_STEP.saturating_mul(rank);
        tokio::time::sleep_until(start.max(Instant::now())).await;
        // Answered when a vote that is being written is on the disk: the others' time begins then, and they may need as long.
        let asked = Instant::now();
        let newest = async |raft: &Raft| {
            raft.with_raft_state(|state| state.vote_ref().leader_id().term)
                .await
        };
        let Ok(newest) = core.raft.ask(newest).await else {
            return;
        };
        let wait = RETRY + asked.elapsed();
        let now = core.raft_metrics();
        if now.current_leader != Some(dead) && now.current_leader.is_some() {
            return;
        }
        let last_contact = (*core.leader_contact.lock()).is_some_and(|at| at.elapsed() < lease);
        if last_contact && (holds || lives(core, since)) {
            // Its last message was worked off only now, or it lives.
            continue;
        }
        if newest != term {
            // Another coordinator is already a candidate, so give its election time to finish.
            term = newest;
            tokio::time::sleep(wait).await;
            continue;
        }
        let elect = async |raft: &Raft| raft.trigger().elect(true).await;
        if core.raft.ask(elect).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_gone_after(outcomes: &[Result<(), ErrorKind>]) -> bool {
        let mut outcomes = outcomes.iter().copied();
        wait_until_gone(|| {
            let outcome = outcomes.next().unwrap_or(Err(ErrorKind::ConnectionRefused));
            std::future::ready(outcome.map(|()| tokio::io::empty()))
        })
        .await
    }

    #[tokio::test]
    async fn a_dial_that_a_dying_process_resets_does_not_hide_its_death() {
        assert!(is_gone_after(&[Ok(()), Err(ErrorKind::ConnectionReset)]).await);
        assert!(!is_gone_after(&[Ok(()), Err(ErrorKind::TimedOut)]).await);
        assert!(!is_gone_after(&[Err(ErrorKind::ConnectionReset)]).await);
    }
}
