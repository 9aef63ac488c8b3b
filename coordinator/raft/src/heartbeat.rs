//! Additional heartbeats between openraft's own.
//!
//! openraft waits for a heartbeat's response no longer than its heartbeat interval and ignores later responses. On a busy
//! machine or a slow link no read would be confirmed, and the leader would count as partitioned. So openraft's interval is
//! [`TimingProfile::response_timeout`](crate::TimingProfile), and the leader triggers heartbeats at the profile's rate. It logs
//! once which members do not respond.

use crate::core::RaftCore;
use crate::membership::silence;
use crate::types::{OpenraftMetrics, Raft};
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
            let beat = async |raft: &Raft| raft.trigger().heartbeat().await;
            // The task that watches consensus records why it has stopped.
            if core.raft.ask(beat).await.is_err() {
                return;
            }
            if silent.is_due() {
                silent.poll_once(core.id(), &core.raft_metrics());
            }
        }
        tokio::time::sleep(period).await;
    }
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

    fn poll_once(&mut self, own: u64, metrics: &OpenraftMetrics) {
        let now = Instant::now();
        self.looked = now;
        let members = metrics.membership_config.nodes().map(|(id, _)| *id);
        let known: BTreeMap<u64, Instant> = members
            .filter(|id| *id != own)
            .map(|id| (id, self.known.get(&id).copied().unwrap_or(now)))
            .collect();
        let silent =
            |(id, since): &(&u64, &Instant)| silence(metrics, **id).unwrap_or_else(|| now - **since) > SILENT;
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
