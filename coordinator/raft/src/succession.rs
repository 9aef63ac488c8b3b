//! Diagnostics for the failover timeline: when the former leader was last seen and found missing, and which members do not
//! respond. No decision depends on them.

use crate::core::RaftCore;
use crate::handle::RaftHandle;
use holdfast_common::NodeId;
use openraft::Instant as _;
use std::time::Duration;
use tokio::time::Instant;

/// Why a follower gave its leader up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderLoss {
    /// Its port refused a connection.
    Gone,
    /// Its heartbeats timed out.
    Silent,
}

/// The end of the last leader that this coordinator followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Succession {
    /// The time since its last message; `None` if this process has never followed a leader.
    pub last_contact_ago: Option<Duration>,
    /// Since it was given up, and why; `None` if it has handed over.
    pub detected_ago: Option<(Duration, LeaderLoss)>,
}

impl RaftCore {
    /// Records that the leader is considered dead. Only the first call after its last message counts.
    pub(crate) fn record_leader_loss(&self, why: LeaderLoss) {
        if self.missed_since_contact().is_none() {
            *self.missed.lock() = Some((Instant::now(), why));
        }
    }

    fn missed_since_contact(&self) -> Option<(Instant, LeaderLoss)> {
        let last_contact = self.last_leader_contact()?;
        let missed = *self.missed.lock();
        missed.filter(|(at, why)| match why {
            // On a busy machine a dead leader's last messages are worked off well after its port has refused.
            LeaderLoss::Gone => *at + self.config.profile.leader_timeout() >= last_contact,
            LeaderLoss::Silent => *at >= last_contact,
        })
    }
}

impl RaftHandle {
    /// See [`Succession`].
    #[must_use]
    pub fn succession(&self) -> Succession {
        let last_contact = self.core.last_leader_contact();
        Succession {
            last_contact_ago: last_contact.map(|at| at.elapsed()),
            detected_ago: self
                .core
                .missed_since_contact()
                .map(|(at, why)| (at.elapsed(), why)),
        }
    }

    /// The members that have not answered this leader for longer than followers wait for a leader; none on a follower.
    #[must_use]
    pub fn silent_members(&self) -> Vec<NodeId> {
        let leader_timeout = self.core.timing.timeouts().quorum_timeout() * 2;
        let answers = self.core.raft_metrics().heartbeat.unwrap_or_default();
        let others = answers.into_iter().filter(|(id, _)| *id != self.core.id());
        let silent = others.filter(|(_, at)| at.is_none_or(|at| at.elapsed() > leader_timeout));
        silent.map(|(id, _)| NodeId(id)).collect()
    }
}
