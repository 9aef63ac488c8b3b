//! The standbys of a job's slots, and how far they lag behind its checkpoints.

use super::ClusterSnapshot;
use crate::live::LiveStandby;
use holdfast_machine::state::Job;
use holdfast_rest::model::StandbyInfo;

/// Empty if the job asks for none, or does not run.
#[must_use]
pub fn standbys(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Vec<StandbyInfo> {
    let newest_ms = job.latest_restorable().map_or(0, |c| c.triggered_ms);
    let standby = |(slot, live): (u32, &Option<LiveStandby>)| {
        let Some(LiveStandby { worker, local }) = live else {
            return StandbyInfo {
                slot,
                ..StandbyInfo::default()
            };
        };
        let has_slot = local.slots.contains(&slot);
        StandbyInfo {
            slot,
            worker: Some(worker.clone()),
            checkpoint: has_slot.then_some(local.checkpoint),
            lag_ms: has_slot.then_some(newest_ms.saturating_sub(local.triggered_ms)),
            missing_bytes: local.missing_bytes,
            error: Some(local.error.clone()).filter(|error| !error.is_empty()),
        }
    };
    let live = cluster_snapshot.live.jobs.get(&job.id);
    (0..)
        .zip(live.iter().flat_map(|live| &live.standbys))
        .map(standby)
        .collect()
}
