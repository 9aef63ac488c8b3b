//! Diagnostics for the failover timeline: when the former leader was last seen and found missing, and which members do not
//! respond. No decision depends on them.

use crate::core::Core;
use crate::handle::RaftHandle;
use holdfast_common::NodeId;
use openraft::Instant as _;
use std::time::Duration;
use tokio::time::Instant;

/// Why a follower gave its leader up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missed {
    /// Its port refused a connection.
    Gone,
    /// Its heartbeats timed out.
    Silent,
}

/// The end of the last leader that this coordinator followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Succession {
    /// The time since its last message; `None` if this process has never followed a leader.
    pub heard_ago: Option<Duration>,
    /// Since it was given up, and why; `None` if it has handed over.
    pub missed_ago: Option<(Duration, Missed)>,
}

impl Core {
    /// Records that the leader is considered dead. Only the first call after its last message counts.
    pub(crate) fn miss_leader(&self, why: Missed) {
        if self.missed_since_heard().is_none() {
            *self.missed.lock() = Some((Instant::now(), why));
        }
    }

    fn missed_since_heard(&self) -> Option<(Instant, Missed)> {
        let heard = (*self.leader_contact.lock())?;
        let missed = *self.missed.lock();
        missed.filter(|(at, why)| match why {
            // On a busy machine a dead leader's last messages are worked off well after its port has refused.
            Missed::Gone => *at + self.config.profile.patience() >= heard,
            Missed::Silent => *at >= heard,
        })
    }
}

impl RaftHandle {
    /// See [`Succession`].
    #[must_use]
    pub fn succession(&self) -> Succession {
        let heard = *self.core.leader_contact.lock();
        Succession {
            heard_ago: heard.map(|at| at.elapsed()),
            missed_ago: self
                .core
                .missed_since_heard()
                .map(|(at, why)| (at.elapsed(), why)),
        }
    }

    /// The members that have not answered this leader for longer than followers wait for a leader; none on a follower.
    #[must_use]
    pub fn silent_members(&self) -> Vec<NodeId> {
        let patience = self.core.config.profile.patience() * 2;
        let answers = self.core.raft_metrics().heartbeat.unwrap_or_default();
        let others = answers.into_iter().filter(|(id, _)| *id != self.core.id());
        let silent = others.filter(|(_, at)| at.is_none_or(|at| at.elapsed() > patience));
        silent.map(|(id, _)| NodeId(id)).collect()
    }
}
