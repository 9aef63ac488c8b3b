//! `/v1/backup`, `/v1/restore` and `/v1/recovery`: requests and responses of disaster recovery.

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
    /// The positions of its backups in snapshot storage, oldest first.
    #[serde(default)]
    pub backups: Vec<u64>,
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

/// The header of `GET /v1/backup` that has its [`BackupSummary`] as JSON.
pub const BACKUP_SUMMARY_HEADER: &str = "x-holdfast-backup";

/// What a copy of a cluster's replicated state contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The cluster.
    pub cluster: ClusterId,
    /// The position in its log.
    pub position: u64,
    /// The time of the entry at that position.
    pub time_ms: u64,
    /// Jobs, ended ones included.
    pub jobs: u64,
    /// Definitions of the persistent catalogs.
    pub definitions: u64,
    /// Keys of the key-value store.
    pub keys: u64,
    /// No key has a greater revision.
    pub revision: u64,
    /// Nodes that ZooKeeper's clients have made, without ephemeral ones.
    pub znodes: u64,
    /// The tree's zxid.
    pub zxid: i64,
}

/// `POST /v1/restore`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// What is to be restored.
    pub source: BackupSummary,
    /// Nothing is changed.
    #[serde(default)]
    pub dry_run: bool,
}

/// Its response.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RestoreResponse {
    /// An earlier run has restored this copy or a later one, so no chunks follow.
    pub already_restored: bool,
}

/// `POST /v1/restore/commit`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreCommitRequest {
    /// That of the source.
    pub position: u64,
    /// Of all chunks.
    pub crc32c: u32,
}
