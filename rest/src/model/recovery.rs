//! `/v1/recovery`: requests and responses of disaster recovery.

use holdfast_common::{ClusterId, JobId};
use serde::{Deserialize, Serialize};

/// `POST /v1/recovery`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TakeoverRequest {
    /// The lost cluster; by default the one in snapshot storage that has this cluster's name.
    pub cluster: Option<ClusterId>,
    /// Nothing is changed.
    pub dry_run: bool,
}

/// The cluster whose place is taken.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LostCluster {
    /// Its id, which is this cluster's from now on.
    pub cluster: ClusterId,
    /// The jobs that have a record.
    pub jobs: Vec<JobId>,
    /// The position in its log of the newest record.
    pub position: u64,
}

/// `POST /v1/recovery/CLUSTER/jobs/ID`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoverJobRequest {
    /// Nothing is changed.
    pub dry_run: bool,
    /// The originals of the masked scripts.
    pub scripts: Vec<String>,
    /// The job's record from a surviving coordinator's disk, in Base64. It counts unless the stored one is newer.
    #[serde(rename = "survivor")]
    pub surviving_record: Option<String>,
    /// The output of its newest checkpoint is visible, and is not committed again.
    pub assume_committed: bool,
}

/// What becomes of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RecoveryOutcome {
    /// It resumes.
    Resumes,
    /// It was being stopped or cancelled, which is completed.
    Stops,
    /// It had ended, and is listed again with its retained checkpoints.
    Ended,
    /// An earlier run has recovered it.
    Present,
    /// It is not recovered before its scripts are given.
    NeedsScript,
}

/// A job of the lost cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecoveredJob {
    /// Its id.
    pub jid: JobId,
    /// Its name.
    pub name: String,
    /// Its status in the record.
    pub state: String,
    /// What becomes of it.
    pub outcome: RecoveryOutcome,
    /// The slots that it needs.
    pub parallelism: u32,
    /// Its newest checkpoint.
    pub checkpoint: Option<u64>,
    /// When that was triggered.
    pub checkpoint_triggered_ms: Option<u64>,
    /// The scripts whose originals are missing.
    pub masked_scripts: Vec<String>,
}
