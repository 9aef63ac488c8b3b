//! The standbys of a job's slots, and how far they lag behind its checkpoints.

use super::Scene;
use crate::live::LiveStandby;
use holdfast_machine::state::Job;
use serde::{Deserialize, Serialize};

/// The standby of one slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Standby {
    /// From 0; it runs the subtasks of this number.
    pub slot: u32,
    /// Null if no other worker has a free slot.
    pub worker: Option<String>,
    /// The last checkpoint that it has copied whole; null before the first.
    pub checkpoint: Option<u64>,
    /// How much earlier than the newest checkpoint that one was triggered.
    pub lag_ms: Option<u64>,
    /// What the worker has yet to copy of a later one, for all its slots of the job.
    pub missing_bytes: u64,
    /// Why its last try did not copy all.
    pub error: Option<String>,
}

/// Empty if the job asks for none, or does not run.
#[must_use]
pub fn standbys(scene: Scene<'_>, job: &Job) -> Vec<Standby> {
    let newest_ms = job.latest_restorable().map_or(0, |c| c.triggered_ms);
    let standby = |(slot, live): (u32, &Option<LiveStandby>)| {
        let Some(LiveStandby { worker, local }) = live else {
            return Standby {
                slot,
                ..Standby::default()
            };
        };
        let has_slot = local.slots.contains(&slot);
        Standby {
            slot,
            worker: Some(worker.clone()),
            checkpoint: has_slot.then_some(local.checkpoint),
            lag_ms: has_slot.then_some(newest_ms.saturating_sub(local.triggered_ms)),
            missing_bytes: local.missing_bytes,
            error: Some(local.error.clone()).filter(|error| !error.is_empty()),
        }
    };
    let live = scene.live.jobs.get(&job.id);
    (0..)
        .zip(live.iter().flat_map(|live| &live.standbys))
        .map(standby)
        .collect()
}
