//! Triggers the leader's heartbeats, and logs once which members do not respond.
//!
//! openraft's heartbeat interval is also its deadline for a response. So that interval is long, and this task sets the rate.

use crate::core::RaftCore;
use crate::membership::silence;
use crate::types::OpenraftMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks for unresponsive members.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A coordinator that has acknowledged nothing for this long is logged.
const SILENT: Duration = Duration::from_secs(3);

/// Beats while this coordinator leads, for as long as consensus runs.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let Some((mut leadership, period)) = core
        .upgrade()
        .map(|core| (core.leadership.subscribe(), core.config.profile.heartbeat()))
    else {
        return;
    };
    let mut silent = UnresponsiveMembers::default();
    let mut removed_at = None;
    loop {
        let led = leadership.borrow().is_leader;
        if leadership.wait_for(|now| now.is_leader).await.is_err() {
            return;
        }
        if !led {
            silent = UnresponsiveMembers::default();
        }
        {
            let Some(core) = core.upgrade() else { return };
            // The task that watches consensus records why it has stopped.
            if core.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            if removed_at.is_some_and(|at: Instant| at.elapsed() > core.config.profile.election_max() * 2) {
                // openraft has transferred its leadership by now, and would wait for its heartbeat interval before it steps down.
                let _ = core.raft.trigger().refresh_server_state(None, None).await;
            }
            removed_at = is_removed(&core).then(|| removed_at.unwrap_or_else(Instant::now));
            if silent.is_due() {
                let timeout = SILENT.max(core.timing.timeouts().quorum_timeout());
                silent.poll_once(core.id(), &core.raft_metrics(), timeout);
            }
        }
        tokio::time::sleep(period).await;
    }
}

/// Whether this coordinator has applied its own removal.
fn is_removed(core: &RaftCore) -> bool {
    core.view.membership.load().get_node(&core.id()).is_none() && core.view.state.load().applied > 0
}

/// The members that do not respond to this leader. Logged once at the start and once at the end; openraft would log every
/// message.
struct UnresponsiveMembers {
    looked: Instant,
    /// The other members, and since when this leader knows them. Their silence counts from then.
    known: BTreeMap<u64, Instant>,
    silent: BTreeSet<u64>,
}

impl Default for UnresponsiveMembers {
    fn default() -> Self {
        Self {
            looked: Instant::now(),
            known: BTreeMap::new(),
            silent: BTreeSet::new(),
        }
    }
}

impl UnresponsiveMembers {
    fn is_due(&self) -> bool {
        self.looked.elapsed() >= POLL_INTERVAL
    }

    fn poll_once(&mut self, own: u64, metrics: &OpenraftMetrics, timeout: Duration) {
        let now = Instant::now();
        self.looked = now;
        let members = metrics.membership_config.nodes().map(|(id, _)| *id);
        let known: BTreeMap<u64, Instant> = members
            .filter(|id| *id != own)
            .map(|id| (id, self.known.get(&id).copied().unwrap_or(now)))
            .collect();
        let silent = |(id, since): &(&u64, &Instant)| {
            silence(metrics, **id).unwrap_or_else(|| now - **since) > timeout
        };
        let ids: BTreeSet<u64> = known.iter().filter(silent).map(|(id, _)| *id).collect();
        for id in ids.difference(&self.silent) {
            tracing::warn!(id, "a coordinator is not responding to the leader's heartbeats");
        }
        for id in self.silent.difference(&ids) {
            tracing::info!(id, "the coordinator responds again, or is no longer a member");
        }
        (self.known, self.silent) = (known, ids);
    }
}
