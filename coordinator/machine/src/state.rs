//! The replicated state. Its fields are public for reading; only `apply` changes them.

use crate::ancestry::StateOrigin;
use crate::blocked::Blocked;
pub use crate::checkpoint_status::{CheckpointDefect, CheckpointEvent, CheckpointStatus};
use crate::operations::{EncodedStateMapping, Operation, ParallelismBounds, ReplacedScript};
use holdfast_common::catalog::CatalogStore;
use holdfast_common::clock::UnixMillis;
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId};
use holdfast_tree::DataTree;
use imbl::OrdMap;
use prost::bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The replicated state. Cloning it is cheap whatever its size: the large maps are persistent, and a job is copied on write.
/// Snapshots and digests rely on that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub applied: u64,
    /// The time of the last entry; below feature level 4 the greatest of any entry.
    pub now_ms: UnixMillis,
    /// The cluster, once named.
    pub cluster: Option<ClusterIdentity>,
    /// Set once it has taken a lost cluster's place.
    pub takeover: Option<crate::recovery::Takeover>,
    /// Whether it waits for `holdfast recover`.
    pub recovery_wait: crate::recovery_wait::RecoveryWait,
    /// The leader according to the log.
    pub leader: Option<LeaderClaim>,
    /// What every process of the cluster understands ([`holdfast_common::features`]).
    pub feature_level: u32,
    /// The entry that raised it; 0 if the cluster began with it.
    pub feature_level_since: u64,
    /// Levels that this entry skipped: 1 if it went from level 1 to level 3.
    pub feature_levels_skipped: u32,
    /// Workers by resource id.
    pub workers: OrdMap<String, RegisteredWorker>,
    /// Blocked workers by resource id. The leader removes a block when it expires.
    pub blocks: BTreeMap<String, crate::blocklist::WorkerBlock>,
    /// Jobs, ended ones included.
    pub jobs: BTreeMap<JobId, Arc<Job>>,
    /// Idempotency keys of submissions.
    pub submissions: OrdMap<String, JobId>,
    pub sessions: OrdMap<u64, ClientSession>,
    /// The users' key-value space.
    pub kv: OrdMap<String, KvEntry>,
    /// Bytes of its keys and values.
    pub kv_bytes: usize,
    pub catalog: CatalogStore,
    /// The last failovers by their ids.
    pub timeline: OrdMap<String, TimelineEntry>,
    /// The znodes and sessions of ZooKeeper's clients. Only [`crate::Command::ZooKeeper`] reads or changes it.
    pub zookeeper: DataTree,
    /// The restore of a lost cluster's data.
    pub restore: crate::restore::RestoreProgress,
    /// What the last entries have changed. Not replicated.
    pub changes: crate::changes::RecentChanges,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineEntry {
    /// Names the event: a later entry with the same id replaces this one.
    pub id: String,
    /// Whose it is; `None` for the cluster's.
    pub job: Option<JobId>,
    /// When it began. The oldest events are evicted first.
    pub at_ms: UnixMillis,
    /// Its phases and metrics, for display. Opaque to the state machine.
    pub record: Bytes,
}

impl State {
    /// The feature level when an attempt began. All its tasks go by that, also one that is deployed after the level has risen.
    #[must_use]
    pub fn feature_level_of(&self, attempt: AttemptId) -> u32 {
        match attempt.0 < self.feature_level_since {
            true => self.feature_level.saturating_sub(1 + self.feature_levels_skipped),
            false => self.feature_level,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    pub name: String,
    pub created_ms: UnixMillis,
}

/// The newest claim of leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderClaim {
    /// Its fencing number.
    pub epoch: LeaderEpoch,
    pub node: NodeId,
    pub incarnation: Incarnation,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredWorker {
    /// Stable name.
    pub resource_id: String,
    pub incarnation: Incarnation,
    /// Where other workers reach it for data.
    pub data_addr: String,
    pub slots: u32,
    pub version: String,
    pub pid: u32,
    pub registered_ms: UnixMillis,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub id: JobId,
    pub name: String,
    pub sql: String,
    pub settings: BTreeMap<String, String>,
    pub fingerprint: String,
    /// Slots it needs.
    pub parallelism: u32,
    pub max_parallelism: u32,
    pub status: JobStatus,
    pub status_ms: UnixMillis,
    pub submitted_ms: UnixMillis,
    pub ended_ms: Option<UnixMillis>,
    pub attempt: Option<Attempt>,
    pub attempts: u32,
    /// Those of them that an update or a rescale has started in the place of a healthy one. Counted from feature level 4 on.
    pub planned_attempts: u32,
    /// Earliest start of the next attempt while RESTARTING.
    pub restart_at_ms: UnixMillis,
    /// Times of failures, newest last, for the restart strategy; bounded by
    /// [`holdfast_common::limits::FAILURE_TIMES_PER_JOB`].
    pub failure_times_ms: VecDeque<UnixMillis>,
    /// Failures before those, which the restart strategy counts all the same. Snapshots of older builds have none.
    pub failures_evicted: u64,
    /// Exceptions, newest last; bounded by [`holdfast_common::limits::EXCEPTIONS_PER_JOB`].
    pub exceptions: VecDeque<JobFailure>,
    pub blocked: Blocked,
    /// When workers died under it, newest last; bounded by [`holdfast_common::memory::WORKER_DEATHS_PER_JOB`].
    pub worker_deaths_ms: VecDeque<UnixMillis>,
    /// Workers that died at their memory limit while it was their largest or only job.
    pub full_worker_deaths: u32,
    /// A user has accepted that a sink which cannot retract output keeps that of the checkpoints up to this one, also without
    /// their lost transactions; 0 if none has.
    pub output_kept_through: CheckpointId,
    /// The local directories that it writes. From feature level 5 on.
    pub output_directories: Vec<holdfast_proto::snapshot::OutputDirectory>,
    /// It has ended, its last job record is stored, and snapshot storage has only its retained checkpoints. From feature level 5
    /// on, as the next three.
    pub is_cleaned_up: bool,
    /// Its sinks may have hidden rows or unfinished output. If it has ended, the leader still has them publish or remove that,
    /// and keeps its checkpoints until then.
    pub owes_last_commit: bool,
    /// The last such work that was given up, at its end or after an update.
    pub abandoned_commit: Option<holdfast_proto::command::AbandonedCommit>,
    /// The losses that its attempts go past, newest last; bounded by [`holdfast_common::limits::ACCEPTED_LOSSES_PER_JOB`].
    pub accepted_losses: VecDeque<LossId>,
    /// Set soon after its end, so that listing it needs no plan.
    pub summary: Option<holdfast_proto::command::EndedJobSummary>,
    /// The first checkpoint id that is not reserved.
    pub next_checkpoint: CheckpointId,
    /// Completed checkpoints that are retained or retired but not yet forgotten.
    pub checkpoints: BTreeMap<CheckpointId, Checkpoint>,
    /// The jobs that query its state, each with the checkpoint that it reads. Those that have ended are removed when the next one
    /// is added, so read [`State::open_queries`]. From feature level 6 on.
    pub queries: BTreeMap<JobId, CheckpointId>,
    /// Counters and history for REST.
    pub checkpoint_stats: CheckpointStats,
    pub idempotency_key: Option<String>,
    /// The last task reports when it ended, for display. Empty until then, and if they exceed
    /// [`holdfast_common::limits::LAST_REPORTS_BYTES_MAX`].
    pub last_reports: Bytes,
    /// How often its script, settings or parallelism have changed.
    pub revision: u64,
    /// Oldest first; bounded by [`holdfast_common::limits::OPERATIONS_PER_JOB`].
    pub operations: VecDeque<Operation>,
    /// Set once it was restored from a savepoint, or updated to a script with other state.
    pub mapping: Option<EncodedStateMapping>,
    /// From an update, or the return from one, until the next checkpoint.
    pub replaced: Option<ReplacedScript>,
    /// Flink's resource requirements, if a user has set them.
    pub bounds: Option<ParallelismBounds>,
    /// The jobs whose state it continues, oldest first; bounded by [`holdfast_common::limits::ANCESTORS_PER_JOB`].
    pub ancestors: Vec<StateOrigin>,
}

/// A job's status, with Flink's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobStatus {
    /// Submitted; no attempt runs yet.
    Created,
    /// Deployed and running.
    Running,
    /// Failed and waiting for its next attempt, or deploying it.
    Restarting,
    /// A user cancelled it; tasks are being stopped.
    Cancelling,
    /// Its input ended and everything is committed.
    Finished,
    Canceled,
    /// Failed for good.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// Fencing number.
    pub id: AttemptId,
    /// 1 for the first.
    pub number: u32,
    /// The worker of each slot.
    pub assignment: Vec<SlotAssignment>,
    /// What it was restored from.
    pub restored: Option<CheckpointId>,
    pub started_ms: UnixMillis,
    /// When all tasks ran.
    pub running_ms: Option<UnixMillis>,
    /// An operation has ended it: it completes no more checkpoints, and may have had another script or parallelism.
    pub is_stopped: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotAssignment {
    pub resource_id: String,
    pub incarnation: Incarnation,
    /// Where other workers reach it.
    pub data_addr: String,
}

/// A checkpoint whose entry is in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub id: CheckpointId,
    pub attempt: AttemptId,
    pub manifest_path: String,
    pub manifest_sha256: [u8; 32],
    pub state_bytes: u64,
    pub triggered_ms: UnixMillis,
    /// When its entry was proposed.
    pub completed_ms: UnixMillis,
    /// The manifest lists committables.
    pub needs_commit: bool,
    /// The job's last one: every task had ended.
    pub is_final: bool,
    /// Only [`Self::record`] changes it.
    pub status: CheckpointStatus,
    /// What it shares with earlier ones; `None` before feature level 3.
    pub sharing: Option<Sharing>,
}

/// What a checkpoint shares with earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sharing {
    /// The oldest checkpoint that wrote an object which it names. It shares nothing with those before.
    pub oldest_writer: CheckpointId,
    /// Set if it is a *candidate*, which is retained until it is independent of the newest checkpoint: its bytes that the
    /// candidate before does not name.
    pub added_bytes: Option<u64>,
    /// The next checkpoint is to name no object that a checkpoint before this one wrote.
    pub rewrite_before: CheckpointId,
}

/// Counters and history of a job's checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckpointStats {
    /// Entries in the log.
    pub completed: u64,
    pub failed: u64,
    /// Failed since the last completed one.
    pub consecutive_failures: u32,
    pub restored: u64,
    /// Greatest number that ever completed, though it may be forgotten; 0 if none has.
    pub newest_completed: CheckpointId,
    /// Newest last; bounded by [`holdfast_common::limits::CHECKPOINT_HISTORY`].
    pub history: VecDeque<CheckpointOutcome>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointOutcome {
    pub id: CheckpointId,
    pub triggered_ms: UnixMillis,
    /// When it was decided.
    pub ended_ms: UnixMillis,
    /// Bytes of state, if completed.
    pub state_bytes: u64,
    /// Those of them that it wrote itself; `None` before feature level 3.
    pub written_bytes: Option<u64>,
    /// Why it failed; `None` if completed.
    pub failure: Option<String>,
}

/// The cause of a failed attempt, or another event for the job's exception history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobFailure {
    pub at_ms: UnixMillis,
    /// Attempt number (1 for the first), 0 if before.
    pub attempt_number: u32,
    /// Which task, as people name it.
    pub task: String,
    pub worker: String,
    /// What happened, to what, and what to do about it.
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSession {
    pub client: String,
    /// Every answer up to here is forgotten.
    pub acked_up_to: u64,
    /// Answers that may still be asked for.
    pub responses: BTreeMap<u64, crate::command::Response>,
    /// Last use, for eviction.
    pub used_at: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvEntry {
    pub value: Bytes,
    /// [`State::revision_at`] the index of the write. Writes of other keys may have the same.
    pub revision: u64,
}

impl JobStatus {
    /// Nothing will ever happen to the job again.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Finished | Self::Canceled | Self::Failed)
    }

    /// As Flink's REST interface writes it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "CREATED",
            Self::Running => "RUNNING",
            Self::Restarting => "RESTARTING",
            Self::Cancelling => "CANCELLING",
            Self::Finished => "FINISHED",
            Self::Canceled => "CANCELED",
            Self::Failed => "FAILED",
        }
    }
}

impl Job {
    /// Attempts after the first, except for those of updates and rescales.
    #[must_use]
    pub fn restarts(&self) -> u32 {
        self.attempts
            .saturating_sub(1)
            .saturating_sub(self.planned_attempts)
    }

    /// Whether an attempt has failed with this very message, as far as the job remembers.
    #[must_use]
    pub fn has_failed_with(&self, message: &str) -> bool {
        let mut failures = self.blocked.permanent_error().into_iter().chain(&self.exceptions);
        failures.any(|failure| failure.message == message)
    }

    /// The checkpoint that the next attempt restores: the newest that is retained and has no defect.
    #[must_use]
    pub fn latest_restorable(&self) -> Option<&Checkpoint> {
        self.checkpoints.values().rev().find(|c| c.is_restorable())
    }
}
