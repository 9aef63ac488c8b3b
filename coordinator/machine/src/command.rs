//! The commands that can be proposed to the log, and their responses.

use crate::operations::{InitialState, OperationRequest, OperationStep};
use crate::state::{JobFailure, JobStatus, KvEntry, SlotAssignment};
use holdfast_common::catalog::DefinitionWrites;
use holdfast_common::clock::UnixMillis;
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId};
use prost::bytes::Bytes;
use std::collections::BTreeMap;

/// One entry of the log, as the application sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The proposer's clock. It becomes the state's time; below feature level 4 only if it is later.
    pub proposed_ms: UnixMillis,
    /// Client and sequence number: applied once however often it is proposed.
    pub session: Option<SessionSeq>,
    pub command: Command,
}

/// A client's session and the number of its request within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionSeq {
    /// The session: the log index of its `OpenSession`.
    pub session: u64,
    /// Increasing per session. A number at or below the acknowledged watermark is refused.
    pub seq: u64,
    /// Every response up to this number has reached the client and may be forgotten.
    pub acked_up_to: u64,
}

/// What can happen. Commands with `epoch` are a leader's and are refused unless the epoch is the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The first command: names the cluster. Later ones change nothing.
    InitCluster {
        /// Generated randomly by the proposer.
        cluster_id: ClusterId,
        name: String,
        /// The level that the cluster begins with.
        feature_level: u32,
    },
    /// A leader claims its role; the entry's index becomes the epoch.
    ClaimLeader {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// A client opens a session; the entry's index becomes its number.
    OpenSession {
        client: String,
    },
    /// Raises the cluster's feature level (never lowers it). Only to what every member supports.
    SetFeatureLevel {
        epoch: LeaderEpoch,
        level: u32,
    },
    RegisterWorker {
        epoch: LeaderEpoch,
        worker: crate::state::RegisteredWorker,
    },
    /// A worker is gone. Ignored if another incarnation has registered since.
    RemoveWorker {
        epoch: LeaderEpoch,
        resource_id: String,
        incarnation: Incarnation,
        reason: String,
    },
    /// Blocks a worker. A leader's block does not replace an operator's. From feature level 4 on.
    BlockWorker {
        /// Current leader's epoch; `None` for an operator's request.
        epoch: Option<LeaderEpoch>,
        block: crate::blocklist::WorkerBlock,
    },
    /// Lifts a worker's block, if it has one. From feature level 4 on.
    UnblockWorker {
        /// Current leader's epoch; `None` for an operator's request.
        epoch: Option<LeaderEpoch>,
        resource_id: String,
        /// Only the block that began then: another one may have replaced the one that has expired.
        if_since_ms: Option<UnixMillis>,
    },
    /// A job is submitted. With a key that was used before, the earlier job is answered.
    SubmitJob {
        /// Generated randomly by the proposer.
        job: JobId,
        name: String,
        sql: String,
        /// All job settings in force, resolved at submission.
        settings: BTreeMap<String, String>,
        fingerprint: String,
        /// Slots it needs.
        parallelism: u32,
        max_parallelism: u32,
        idempotency_key: Option<String>,
        /// From feature level 3 on.
        options: SubmitOptions,
    },
    CancelJob {
        job: JobId,
    },
    /// A new attempt of a job; the entry's index becomes its number. From here on acknowledgements of older attempts
    /// count for nothing.
    StartAttempt {
        epoch: LeaderEpoch,
        job: JobId,
        /// The attempt that is replaced: refused if another is current.
        replaces: Option<AttemptId>,
        /// The worker of each slot.
        assignment: Vec<SlotAssignment>,
        restore: Option<CheckpointId>,
    },
    /// All tasks of the attempt run.
    AttemptRunning {
        epoch: LeaderEpoch,
        job: JobId,
        attempt: AttemptId,
    },
    /// Replaces the identities of a job's local output directories. From feature level 5 on.
    RecordDirectories {
        epoch: LeaderEpoch,
        job: JobId,
        /// As the workers of its attempt see them.
        directories: Vec<holdfast_proto::snapshot::OutputDirectory>,
    },
    /// The first leader of a new cluster has looked for a lost one in snapshot storage. A later result changes nothing. From
    /// feature level 5 on, as the next five.
    CheckForLostCluster {
        /// The cluster whose recovery this one waits for, if there is one.
        lost: Option<ClusterId>,
    },
    /// The cluster is recovered, or its user starts it empty.
    EndRecoveryWait,
    /// Sets [`crate::state::Job::is_cleaned_up`].
    SetCleanedUp {
        epoch: LeaderEpoch,
        job: JobId,
        is_cleaned_up: bool,
    },
    /// Sinks to which the job no longer writes have published their rows and removed their unfinished output, or never will.
    SettleCommit {
        epoch: LeaderEpoch,
        job: JobId,
        /// Whether the job has ended. Otherwise an update has replaced the sinks.
        is_last: bool,
        /// Why the work is given up; `None` if it is done.
        failure: Option<String>,
    },
    /// Sets [`crate::state::Job::summary`].
    SummarizeJob {
        job: JobId,
        /// From its plan and its last reports.
        summary: holdfast_proto::command::EndedJobSummary,
    },
    /// A user gives up the retained checkpoints of an ended job.
    DiscardCheckpoints {
        job: JobId,
    },
    /// The attempt has failed (or lost a worker). The job restarts, unless `terminal`.
    AttemptFailed {
        epoch: LeaderEpoch,
        job: JobId,
        /// Which attempt; `None` if it failed before the first one.
        attempt: Option<AttemptId>,
        failure: JobFailure,
        /// The restart strategy is exhausted: the job is FAILED.
        terminal: bool,
        /// Not the job's fault (a worker shut down gracefully, or there was no leader): the restart strategy does not count
        /// it.
        is_exempt: bool,
        /// The job was healthy for so long before this failure that the restart strategy forgets those before it.
        resets_failure_count: bool,
        /// What follows for the job's next attempts.
        cause: FailureCause,
        /// When the restart strategy wants the next attempt, ms since the epoch.
        restart_at_ms: UnixMillis,
        /// As in [`Command::EndJob`], if `terminal`.
        last_reports: Bytes,
    },
    /// Takes the next block of checkpoint numbers.
    ReserveCheckpoints {
        epoch: LeaderEpoch,
        job: JobId,
        count: u64,
    },
    /// The checkpoint is complete: this entry is its commit point.
    CompleteCheckpoint {
        epoch: LeaderEpoch,
        job: JobId,
        /// By which attempt; refused unless current.
        attempt: AttemptId,
        checkpoint: crate::state::Checkpoint,
        /// From feature level 3 on.
        details: CheckpointDetails,
    },
    /// The checkpoint's sinks have committed.
    CommitDone {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoint: CheckpointId,
    },
    /// A checkpoint did not complete; for statistics and the tolerable number.
    CheckpointFailed {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoint: CheckpointId,
        triggered_ms: UnixMillis,
        reason: String,
    },
    /// Checkpoints are no longer retained; their objects may go.
    RetireCheckpoints {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoints: Vec<CheckpointId>,
    },
    /// The objects of retired checkpoints are gone.
    ForgetCheckpoints {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoints: Vec<CheckpointId>,
    },
    /// A retained checkpoint cannot be restored and is skipped from now on.
    CheckpointDamaged {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoint: CheckpointId,
        reason: String,
    },
    /// What the leader has found in the checkpoints of a job with a [`crate::blocked::Fallback`]. From feature level 3 on.
    RecordDamage {
        epoch: LeaderEpoch,
        job: JobId,
        /// Further checkpoints that cannot be restored.
        damaged: Vec<CheckpointId>,
        /// Corrupt checkpoints whose objects are back.
        restorable: Vec<CheckpointId>,
        /// See [`crate::blocked::Fallback::objects`].
        objects: Vec<String>,
        /// See [`crate::blocked::Fallback::obstacles`].
        obstacles: Vec<String>,
    },
    /// A transaction of the job's newest checkpoint can never be committed. This ends the attempt. From feature level 5 on.
    TransactionLost {
        epoch: LeaderEpoch,
        job: JobId,
        checkpoint: CheckpointId,
        /// What the sink has reported.
        reason: String,
        /// Why the job must wait for a user. Without one the checkpoint is discarded, as if it had never completed.
        obstacle: Option<String>,
    },
    /// A user lets a job that waits with unusable checkpoints fall back. From feature level 3 on.
    AcceptRestore {
        job: JobId,
        /// Its newest restorable checkpoint, the one with a lost transaction, or `None` to start from nothing.
        checkpoint: Option<CheckpointId>,
    },
    /// A user lets a job go past one occurrence of a loss. From feature level 6 on.
    AcceptLoss {
        job: JobId,
        loss: LossId,
    },
    /// Asks for a checkpoint, a savepoint, an update or a rescale. From feature level 3 on.
    RequestOperation {
        job: JobId,
        request: OperationRequest,
    },
    /// The leader has done a step of an operation. From feature level 3 on.
    AdvanceOperation {
        epoch: LeaderEpoch,
        job: JobId,
        /// The request's id.
        operation: String,
        step: OperationStep,
    },
    /// A user sets the bounds of a job's parallelism. From feature level 3 on.
    SetParallelismBounds {
        job: JobId,
        /// With fewer slots the job waits.
        lower: u32,
        /// It takes no more.
        upper: u32,
    },
    EndJob {
        epoch: LeaderEpoch,
        job: JobId,
        /// FINISHED, CANCELED or FAILED.
        status: JobStatus,
        /// Why, if FAILED.
        reason: String,
        /// The last task reports, for display. Opaque to the state machine.
        last_reports: Bytes,
    },
    /// A cluster without running jobs takes a lost one's id and place. From feature level 3 on.
    TakeOver {
        /// The lost one.
        cluster: ClusterId,
        /// Above all that it has had.
        generation: u32,
    },
    /// A job of the cluster that was taken over. One that is here already stays as it is.
    RecoverJob {
        /// As [`crate::recovery::rebuild`] gives it.
        job: Box<crate::state::Job>,
    },
    /// A step of restoring a lost cluster's catalogs, key-value store and data tree. From feature level 4 on.
    Restore(crate::restore::RestoreStep),
    /// Adds events to the failover timeline, or replaces them. From feature level 2 on.
    RecordTimeline {
        epoch: LeaderEpoch,
        /// The current versions of the events.
        entries: Vec<crate::state::TimelineEntry>,
    },
    /// Changes the persistent SQL catalogs. From feature level 3 on.
    ChangeCatalog {
        /// The revision that the writes were computed from: refused if another is current.
        if_revision: u64,
        writes: DefinitionWrites,
        /// The client's idempotency key.
        request: Option<String>,
    },
    /// Writes a key of the small key-value space that users and drills have.
    KvPut {
        key: String,
        value: Bytes,
        /// Only if the entry's revision is this (0: only if absent).
        if_revision: Option<u64>,
    },
    KvDelete {
        key: String,
    },
    /// Key-value writes that share an entry; answered with [`Response::KvBatch`]. [`Proposal::session`] is ignored, since
    /// each write has its own. From feature level 3 on.
    KvBatch {
        /// Applied in this order. The proposer ensures that no two have the same key, so that a key's revision identifies
        /// one write.
        writes: Vec<KvWrite>,
    },
    /// Changes ZooKeeper's data tree. [`Proposal::session`] is ignored, since the tree deduplicates submissions itself. From
    /// feature level 3 on.
    ZooKeeper {
        /// Current leader's epoch, if the batch depends on its decisions, such as the expiry of a session. The log
        /// stores `None` as epoch 0, which no leader has.
        epoch: Option<LeaderEpoch>,
        /// An encoded [`holdfast_proto::zookeeper::Batch`].
        batch: Bytes,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvWrite {
    /// As [`Proposal::session`].
    pub session: Option<SessionSeq>,
    pub key: String,
    pub change: KvChange,
}

/// What a [`KvWrite`] does to its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvChange {
    /// As [`Command::KvPut`].
    Put {
        value: Bytes,
        /// Only if the entry's revision is this (0: only if absent).
        if_revision: Option<u64>,
    },
    /// As [`Command::KvDelete`].
    Delete,
}

impl KvWrite {
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match &self.change {
            KvChange::Put { value, .. } => Some(value),
            KvChange::Delete => None,
        }
    }

    /// The write as an entry of its own, which every feature level has.
    #[must_use]
    pub fn into_proposal(self, proposed_ms: UnixMillis) -> Proposal {
        let key = self.key;
        Proposal {
            proposed_ms,
            session: self.session,
            command: match self.change {
                KvChange::Put { value, if_revision } => Command::KvPut {
                    key,
                    value,
                    if_revision,
                },
                KvChange::Delete => Command::KvDelete { key },
            },
        }
    }
}

/// What a submission may ask for from feature level 3 on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubmitOptions {
    /// The savepoint that the job starts from.
    pub initial_state: Option<Box<InitialState>>,
    /// The job is refused if one with its name has not ended.
    pub has_unique_name: bool,
}

/// What the log knows of a checkpoint's completion from feature level 3 on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckpointDetails {
    /// The id of the operation that it was taken for.
    pub operation: Option<String>,
    /// [`crate::state::CheckpointOutcome::written_bytes`].
    pub written_bytes: Option<u64>,
    /// Checkpoints that are retired with it, unless [`Command::RetireCheckpoints`] would be refused. From feature level 4 on.
    pub retired: Vec<CheckpointId>,
    /// The same for [`Command::ForgetCheckpoints`].
    pub forgotten: Vec<CheckpointId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Done,
    /// The cluster's identity (the first one).
    Cluster(ClusterId),
    Epoch(LeaderEpoch),
    Session(u64),
    /// The job, and whether it had been submitted before under the same key.
    Submitted {
        job: JobId,
        existing: bool,
    },
    Attempt(AttemptId),
    /// The first number of the block.
    Checkpoints(CheckpointId),
    /// The key after a put.
    Kv(KvEntry),
    /// The response to each write of a [`Command::KvBatch`], in order.
    KvBatch(Vec<Response>),
    /// Not done, and why. The state is unchanged but for its time.
    Rejected(Rejection),
}

/// Why a command was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// Another leader has claimed its role since.
    #[error("leader epoch {given} is stale; the current epoch is {current}")]
    StaleEpoch {
        given: LeaderEpoch,
        current: LeaderEpoch,
    },
    /// Another attempt is current.
    #[error("attempt {given:?} is not current: the current one is {current:?}")]
    StaleAttempt {
        given: Option<AttemptId>,
        current: Option<AttemptId>,
    },
    /// No such job, checkpoint, worker or session.
    #[error("{0}")]
    NotFound(String),
    /// The state does not allow it.
    #[error("{0}")]
    Conflict(String),
    /// Over a limit.
    #[error("{0}")]
    Limit(String),
    /// The session's answer to this request is no longer known; it may have been applied.
    #[error(
        "request {seq} of session {session} was already acknowledged, and its response is no longer stored"
    )]
    Forgotten { session: u64, seq: u64 },
    /// The compare of a compare-and-set did not hold.
    #[error("revision is {current}, not {expected}")]
    Revision {
        expected: u64,
        /// The state's; 0 if absent.
        current: u64,
    },
}

/// What a failure means for a job's next attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FailureCause {
    #[default]
    Other,
    /// The same input fails in the same way. If the job has had this error before, it is blocked.
    Permanent,
    /// A table would be wrong if the job went on, so it is blocked at once. From feature level 6 on.
    Loss(LossId),
    /// A dry run has got past the error.
    Resolved,
    /// A worker has stopped the attempt for lack of memory.
    OutOfMemory {
        /// The memory that each slot of the next attempt needs.
        slot_bytes: u64,
    },
    /// A worker of the attempt has died.
    WorkerDied {
        /// It was at its memory limit, and this job was its largest or only one.
        was_full: bool,
    },
}
