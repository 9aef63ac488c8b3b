//! The inputs and effects of the agent's core. The core adds the ids to the messages that inputs carry.

use holdfast_common::clock::UnixMillis;
use holdfast_common::delay::PINGS_PER_SUSPICION;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, JobId, LeaderEpoch};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{
    AttemptReport, CacheCheckpoint, CachePlan, CheckTables, Commit, CommitDone, CommitFailed, Deploy,
    DeployFailed, DescribeFunction, InjectFault, ProbeRequest, TaskState, Trigger, Welcome,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub type AttemptKey = (JobId, AttemptId);

/// Identifies one slice of a commit among those that are in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InFlightCommit {
    pub job: JobId,
    pub attempt: AttemptId,
    pub checkpoint: CheckpointId,
    /// The index of the slice, below `slices`.
    pub slice: u32,
    pub slices: u32,
    /// Whether the sinks also recover.
    pub recover: bool,
}

/// An event on the worker.
#[derive(Debug)]
pub enum AgentInput {
    /// A search has ended with a stream to a leader, which the core accepts with `Attach` or rejects with another `Search`.
    Welcomed(Welcome),
    /// A message of the attached leader, or the refusal that has ended a search.
    Received(Box<Body>),
    /// The stream to the leader has failed, for this reason.
    Lost(String),
    /// The time of [`super::AgentCore::next_tick`] has come.
    Tick,
    /// The answer to `Measure`. `timeout` is the heartbeat timeout, lengthened by the delays that the worker has measured.
    Measured {
        attempts: Vec<AttemptReport>,
        timeout: Duration,
    },
    /// A shutdown signal. `timeout` is `taskmanager.stop-timeout`.
    Shutdown { timeout: Duration },
    TaskChanged {
        key: AttemptKey,
        state: TaskState,
        /// Whether the task has failed only because a peer has gone, which may be an orderly stop.
        is_aborted: bool,
        /// Whether the leader first needs a heartbeat, for the attempt's last counters or its lack of memory.
        needs_report: bool,
    },
    /// A task's part of a checkpoint has ended with this acknowledgement or decline.
    Checkpointed(Box<WorkerBody>),
    Deployed {
        key: AttemptKey,
        failure: Option<DeployFailed>,
        /// Whether the leader first needs a heartbeat, for the attempt's output directories or its lack of memory.
        needs_report: bool,
    },
    /// The attempt's tasks are gone.
    Cancelled(AttemptKey),
    /// The reply, without the fields that name the commit.
    Committed(InFlightCommit, Result<CommitDone, CommitFailed>),
    /// The reply to `DescribeFunction`, `CheckTables` or `InjectFault`, which only the leader of this epoch understands.
    Reply(LeaderEpoch, Box<WorkerBody>),
    /// The answer to `CheckTakeover`: its generation, if that has taken over.
    Takeover(Option<u32>),
}

/// Work for the runtime. It executes a step's effects in order, and steps the core with a direct answer before the next effect.
#[derive(Debug, PartialEq)]
pub enum AgentEffect {
    /// Search for a leader instead of any earlier search, and answer with `Welcomed`.
    Search(SearchScope),
    StopSearch,
    /// Use the stream of the last `Welcomed`, with the leader's heartbeat settings.
    Attach(HeartbeatSettings),
    /// Close the stream to the leader, for this reason.
    Detach(String),
    /// Send a message, unless there is no stream. A heartbeat also gets the process's own measurements.
    Send(Box<WorkerBody>),
    /// Answer with `Measured` at once, if there is a stream.
    Measure,
    /// The leader has answered the heartbeat that was `sent` then: renew the leases, and compare the clocks.
    Answered {
        sent: Instant,
        clock_ms: Option<UnixMillis>,
        /// For how long the leader had not heard from a majority. `None` if that is so long that the answer confirms no lease.
        quorum_age: Option<Duration>,
    },
    /// Lengthen the worker's timeouts to the one that the leader grants its slowest worker.
    AdviseTimeout(Duration),
    /// Run these probes instead of earlier ones.
    Probe(ClusterId, ProbeRequest),
    /// Only these attempts have a write lease, from their start on. The worker pings the leader while there are any.
    Lease(Vec<AttemptKey>),
    /// Stop the tasks of the job's former attempt, if one is named, deploy the new one, and answer with `Deployed`.
    Deploy(AttemptKey, Option<AttemptId>, Box<Deploy>),
    /// Stop the deployments and uploads of this attempt and the job's earlier ones.
    End(AttemptKey),
    /// Stop the attempt's tasks, and answer with `Cancelled`.
    Cancel(AttemptKey),
    Command(AttemptKey, AttemptCommand),
    /// Commit, and answer with `Committed`.
    Commit(InFlightCommit, Box<Commit>),
    CacheCheckpoint(JobId, Box<CacheCheckpoint>),
    CachePlan(CachePlan),
    DescribeFunction(LeaderEpoch, DescribeFunction),
    /// Open a job's tables without writing anything, and answer with `Reply`.
    CheckTables(LeaderEpoch, CheckTables),
    /// Inject a drill's fault into this process, and answer with `Reply`.
    InjectFault(LeaderEpoch, InjectFault),
    /// Tasks that wait for barriers decline their checkpoint, and read on.
    ReleaseAlignments,
    /// Look in snapshot storage for the marker of this generation of the cluster.
    CheckTakeover(ClusterId, u32),
    /// Stop all tasks, and end the process.
    Exit(AgentExit),
}

pub type AgentEffects = Vec<AgentEffect>;

/// A leader's `heartbeat.*` settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatSettings {
    pub interval: Duration,
    /// Without the measured delays that may lengthen it.
    pub timeout: Duration,
    /// The silence after which the leader may move this worker's jobs; `None` if it waits for the timeout.
    pub suspicion: Option<Duration>,
}

impl HeartbeatSettings {
    /// The longest time between two messages of a worker with tasks; `None` if the leader expects no pings.
    #[must_use]
    pub fn ping_interval(&self) -> Option<Duration> {
        Some(self.suspicion? / PINGS_PER_SUSPICION)
    }
}

#[derive(Debug, Default, PartialEq)]
pub struct SearchScope {
    /// A leader of an older epoch is passed over.
    pub seen: LeaderEpoch,
    /// The coordinators' ids and RPC addresses that the last leader sent. The configured ones are asked too.
    pub members: Vec<(u64, String)>,
    /// A coordinator that is not asked.
    pub except: Option<u64>,
}

/// A command for the tasks of one attempt.
#[derive(Debug, PartialEq)]
pub enum AttemptCommand {
    Start,
    Trigger(Trigger),
    Drain,
    Abort(CheckpointId),
    Complete(CheckpointId),
    /// Send the leader the least watermark of each alignment group here.
    ReportWatermarks,
    /// The least watermarks of the other workers, by alignment group.
    SetRemoteWatermarks(BTreeMap<String, i64>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum AgentExit {
    /// After a shutdown signal, without waiting.
    Left,
    /// After a shutdown signal and a wait in which its jobs have not moved.
    Overdue,
    /// No job needs the worker any more.
    Released,
    Refused(String),
}

impl AgentEffect {
    pub(super) fn send(body: WorkerBody) -> Self {
        Self::Send(Box::new(body))
    }
}
