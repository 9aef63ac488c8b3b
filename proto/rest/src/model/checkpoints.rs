//! `/v1/jobs/:id/checkpoints`: statistics and configuration of a job's checkpoints.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response of `/v1/jobs/:id/checkpoints`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckpointStatistics {
    /// Totals.
    pub counts: CheckpointCounts,
    /// Over the history.
    pub summary: CheckpointSummary,
    /// The newest of each kind.
    pub latest: LatestCheckpoints,
    /// Newest first.
    pub history: Vec<CheckpointInfo>,
}

/// Totals over the job's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointCounts {
    /// Restores.
    pub restored: u64,
    /// Completed, failed and in flight.
    pub total: u64,
    /// In flight.
    pub in_progress: u64,
    /// Completed.
    pub completed: u64,
    /// Failed.
    pub failed: u64,
}

/// Statistics over the completed checkpoints of the history.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct CheckpointSummary {
    /// Bytes.
    pub checkpointed_size: StatsSummary,
    /// Bytes.
    pub state_size: StatsSummary,
    /// Milliseconds.
    pub end_to_end_duration: StatsSummary,
    /// Flink's field; always 0, because there are no unaligned checkpoints.
    pub alignment_buffered: StatsSummary,
    /// The same.
    pub processed_data: StatsSummary,
    /// The same.
    pub persisted_data: StatsSummary,
}

/// Minimum, maximum, mean and quantiles, in Flink's format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct StatsSummary {
    /// Least.
    pub min: u64,
    /// Greatest.
    pub max: u64,
    /// Mean.
    pub avg: u64,
    /// Median.
    pub p50: f64,
    /// 90 %.
    pub p90: f64,
    /// 95 %.
    pub p95: f64,
    /// 99 %.
    pub p99: f64,
    /// 99.9 %.
    pub p999: f64,
}

/// The newest of each kind; null if there is none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LatestCheckpoints {
    /// Completed.
    pub completed: Option<CheckpointInfo>,
    /// The newest savepoint that the job remembers.
    pub savepoint: Option<CheckpointInfo>,
    /// Failed.
    pub failed: Option<CheckpointInfo>,
    /// From which the current attempt was restored.
    pub restored: Option<RestoredCheckpoint>,
    /// The retained one that shares no object with the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub independent: Option<CheckpointInfo>,
}

/// The restored checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredCheckpoint {
    /// Number.
    pub id: u64,
    /// When the attempt that restored it was started.
    pub restore_timestamp: u64,
    /// The job was submitted with it as a savepoint.
    pub is_savepoint: bool,
    /// The URL of that savepoint, or of its manifest; null once it is collected.
    pub external_path: Option<String>,
}

/// One checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointInfo {
    /// The status in lower case. Flink's clients use it as the type discriminator.
    #[serde(rename = "className")]
    pub class_name: String,
    /// Number.
    pub id: u64,
    /// IN_PROGRESS, COMPLETED or FAILED.
    pub status: String,
    /// True for [`LatestCheckpoints::savepoint`].
    pub is_savepoint: bool,
    /// CHECKPOINT, SAVEPOINT, or SYNC_SAVEPOINT for that of a stop.
    pub checkpoint_type: String,
    /// When it was triggered.
    pub trigger_timestamp: u64,
    /// When it was decided; -1 while in flight.
    pub latest_ack_timestamp: i64,
    /// Bytes of state.
    pub state_size: u64,
    /// Bytes written for it.
    pub checkpointed_size: u64,
    /// Milliseconds from its trigger.
    pub end_to_end_duration: u64,
    /// Flink's field; see [`CheckpointSummary`].
    pub alignment_buffered: u64,
    /// The same.
    pub processed_data: u64,
    /// The same.
    pub persisted_data: u64,
    /// Flink's field: parts by vertex, which only its route for one checkpoint fills.
    pub tasks: BTreeMap<String, u64>,
    /// Subtasks that take part; 0 where that is no longer known.
    pub num_subtasks: u32,
    /// Those that have acknowledged.
    pub num_acknowledged_subtasks: u32,
    /// The phase of a checkpoint in progress.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub phase: Option<String>,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub failure_message: Option<String>,
    /// When it failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub failure_timestamp: Option<u64>,
    /// The URL of its manifest, or of the savepoint.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub external_path: Option<String>,
    /// No longer retained.
    pub discarded: bool,
    /// Its sinks have committed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub committed: Option<bool>,
    /// Found unreadable.
    #[serde(default)]
    pub damaged: bool,
    /// The job's last one.
    #[serde(default)]
    pub is_final: bool,
    /// Fencing number of the attempt that made it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub attempt_id: Option<u64>,
}

impl CheckpointStatistics {
    /// Turns the paths within snapshot storage into URLs, from which a job can be restored.
    #[must_use]
    pub fn in_storage(mut self, storage_url: &str) -> Self {
        let latest = &mut self.latest;
        let infos = self
            .history
            .iter_mut()
            .chain(&mut latest.completed)
            .chain(&mut latest.independent);
        let paths = infos
            .map(|info| &mut info.external_path)
            .chain(latest.restored.iter_mut().map(|r| &mut r.external_path));
        for path in paths.flatten().filter(|path| !path.contains("://")) {
            *path = format!("{}/{path}", storage_url.trim().trim_end_matches('/'));
        }
        self
    }

    /// Fills in how many subtasks the job has: all have acknowledged what is complete. The log keeps no such counts.
    #[must_use]
    pub fn of_subtasks(mut self, subtasks: u32) -> Self {
        let latest = &mut self.latest;
        let newest = [&mut latest.completed, &mut latest.failed].into_iter().flatten();
        for ended in self.history.iter_mut().chain(newest) {
            if ended.phase.is_none() {
                ended.num_subtasks = subtasks;
                ended.num_acknowledged_subtasks = if ended.failure_message.is_none() {
                    subtasks
                } else {
                    0
                };
            }
        }
        self
    }
}

/// Response of `/v1/jobs/:id/checkpoints/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointConfigInfo {
    /// `exactly_once`.
    pub mode: String,
    /// Milliseconds; 0 if periodic checkpoints are off (Flink writes 9223372036854775807).
    pub interval: u64,
    /// Milliseconds.
    pub timeout: u64,
    /// Milliseconds.
    pub min_pause: u64,
    /// Always 1.
    pub max_concurrent: u32,
    /// What happens to a cancelled job's checkpoints.
    pub externalization: Externalization,
    /// `hashmap`.
    pub state_backend: String,
    /// Flink's name for storage in a directory, local or in an object store.
    pub checkpoint_storage: String,
    /// Consecutive failures that are tolerated.
    pub tolerable_failed_checkpoints: u32,
    /// Completed checkpoints that are kept.
    pub num_retained: u32,
    /// Always false.
    pub unaligned_checkpoints: bool,
    /// Flink's field: milliseconds after which a checkpoint becomes an unaligned one, which it never does.
    pub aligned_checkpoint_timeout: u64,
    /// Flink's field; there is no changelog.
    pub state_changelog_enabled: bool,
    /// The same.
    pub changelog_periodic_materialization_interval: u64,
    /// Always true.
    pub checkpoints_after_tasks_finish: bool,
}

/// Flink's field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Externalization {
    /// Always true: checkpoints are always externalized.
    pub enabled: bool,
    /// Whether cancelling deletes them.
    pub delete_on_cancellation: bool,
}
