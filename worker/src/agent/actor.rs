//! The agent's loop: obeys the leader, hands the engine's events on, reports, and stays with its tasks while it looks
//! for the next leader.

use super::commands::arrived;
use super::discovery::{DiscoveryResult, LeaderStream, MakeRegister, seek};
use super::fencing::FencingState;
use super::leaderless::LeaderlessTimer;
use super::reported_warnings::ReportedWarnings;
use super::shutdown::{GracefulShutdown, overdue};
use super::snapshots::{PendingSnapshot, declined, make_durable};
use super::source_pause::SourcePauses;
use super::uploads::Uploads;
use super::{deploy, run::WorkerError};
use crate::engine::{EngineEvent, EngineEvents, TaskEngine};
use crate::flow::cell::LeaderEvent;
use crate::operators::{ErrorKind, OperatorError};
use crate::snapshots::follow::CheckpointFollowers;
use crate::snapshots::local::LocalCopies;
use crate::snapshots::write::SnapshotOwner;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::inject::{self, points};
use holdfast_common::limits::WORKER_LOG_BYTES_MAX;
use holdfast_common::markers::{HEARTBEAT_TIMED_OUT, SHUTDOWN_TIMED_OUT};
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, VertexId};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_planner::Planner;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as Said;
use holdfast_proto::control::{
    Cancelled, Heartbeat, Leaving, Register, TaskState, TaskStatus, WorkerMessage,
};
use holdfast_runtime::{host, log_tail};
use holdfast_storage::SnapshotStore;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long a worker that leaves waits for the leader to take note.
const LEAVE_WAIT: Duration = Duration::from_millis(500);

/// Identifies one slice of a commit among those that are in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InFlightCommit {
    pub job: JobId,
    pub attempt: AttemptId,
    pub checkpoint: CheckpointId,
    /// The index of the slice, below `slices`.
    pub slice: u32,
    pub slices: u32,
    /// Whether the sinks also recover.
    pub recover: bool,
}

/// What a side task brings back.
pub(super) enum BackgroundResult {
    /// To be said to the leader, and again to the next one.
    Say(Box<Said>),
    /// A deployment has ended.
    Deployed(JobId, AttemptId, Result<(), deploy::DeployError>),
    /// A commit has ended.
    Committed(InFlightCommit, Box<Said>),
    /// A sync failed: this process must not say that anything it covered is durable.
    SyncFailed(String),
    /// An attempt's tasks are gone.
    Cancelled(JobId, AttemptId),
    /// The first epoch of the cluster that has taken this one over, if one has.
    Takeover(Option<LeaderEpoch>),
}

/// The connection to the leader.
enum LeaderConnection {
    Seeking(Pin<Box<dyn Future<Output = DiscoveryResult> + Send>>),
    Attached(Box<AttachedLeader>),
}

struct AttachedLeader {
    session: LeaderStream,
    heard: Instant,
    sequence: u64,
    /// Bytes of this process's log up to which this leader has it.
    log_end: u64,
    interval: Duration,
    timeout: Duration,
    next_heartbeat: Instant,
}

/// What the registration says and the loop changes.
#[derive(Debug, Default)]
struct RegistrationState {
    cluster: Option<ClusterId>,
    epoch: LeaderEpoch,
    leaving: bool,
}

/// What an agent is made of.
pub struct AgentConfig {
    /// Ids and RPC addresses of coordinators.
    pub coordinators: Vec<(u64, String)>,
    /// The configured name of the cluster.
    pub cluster_name: String,
    /// This worker's stable name.
    pub resource_id: String,
    /// This process.
    pub incarnation: Incarnation,
    /// Slots.
    pub slots: u32,
    /// How long a stop waits for the worker's jobs to move.
    pub stop_timeout: Duration,
    /// Holds the readers that the engine's connectors make.
    pub holds: SourcePauses,
    /// Copies of checkpoints on this worker's disk.
    pub copies: Arc<LocalCopies>,
    /// The worker's own settings; a job's lie on top.
    pub settings: holdfast_common::config::Configuration,
    /// Is told the RPC address of each leader that the agent attaches to, and `None` while it has none.
    pub leader: tokio::sync::watch::Sender<Option<String>>,
}

/// See the module.
pub struct Agent {
    pub(super) config: Arc<AgentConfig>,
    pub(super) engine: TaskEngine,
    events: EngineEvents,
    pub(super) store: SnapshotStore,
    pub(super) registry: Arc<dyn ConnectorRegistry>,
    pub(super) planner: Planner,
    clock: SharedClock,
    random: SharedRandom,
    pub(super) ledger: FencingState,
    identity: Arc<Mutex<RegistrationState>>,
    link: LeaderConnection,
    pub(super) tasks: JoinSet<BackgroundResult>,
    /// Deployments under way, and how to end them.
    pub(super) deploying: BTreeMap<(JobId, AttemptId), CancellationToken>,
    pub(super) committing: BTreeSet<InFlightCommit>,
    pub(super) triggered: BTreeMap<(JobId, AttemptId), CheckpointId>,
    pub(super) uploads: Uploads,
    pub(super) followers: CheckpointFollowers,
    alone: LeaderlessTimer,
    pub(super) looks_for_takeover: bool,
    started: Instant,
    departure: Option<GracefulShutdown>,
    /// What this leader knows of the tasks' notes.
    told: ReportedWarnings,
}

impl Agent {
    /// An agent over a running engine.
    #[must_use]
    pub fn new(
        config: AgentConfig,
        engine: (TaskEngine, EngineEvents),
        store: SnapshotStore,
        registry: Arc<dyn ConnectorRegistry>,
        planner: Planner,
        clock: SharedClock,
        random: SharedRandom,
    ) -> Self {
        let (engine, events) = engine;
        let mut agent = Self {
            followers: CheckpointFollowers::new(store.clone(), config.copies.clone()),
            config: Arc::new(config),
            engine,
            events,
            store,
            registry,
            planner,
            clock,
            random,
            ledger: FencingState::default(),
            identity: Arc::default(),
            link: LeaderConnection::Seeking(Box::pin(pending())),
            tasks: JoinSet::new(),
            deploying: BTreeMap::new(),
            committing: BTreeSet::new(),
            triggered: BTreeMap::new(),
            uploads: Uploads::default(),
            alone: LeaderlessTimer::default(),
            looks_for_takeover: false,
            started: Instant::now(),
            departure: None,
            told: ReportedWarnings::default(),
        };
        agent.seek();
        agent
    }

    /// Runs until it is refused, or told to stop and released.
    ///
    /// # Errors
    /// If the cluster does not want this worker, or the engine has stopped.
    pub async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), WorkerError> {
        tokio::pin!(shutdown);
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown, if self.departure.is_none() => {
                    if !self.wait_to_leave() {
                        self.leave("the process was told to stop").await;
                        return Ok(());
                    }
                }
                reason = overdue(self.departure.as_ref()) => {
                    tracing::warn!(reason, "{SHUTDOWN_TIMED_OUT}; the worker's jobs restart from their last checkpoints");
                    self.leave(reason).await;
                    return Ok(());
                }
                heard = next_message(&mut self.link) => match heard {
                    ConnectionEvent::Found(DiscoveryResult::Leader(session)) => {
                        self.attach(*session);
                        if self.departure.is_some() && !self.wait_to_leave() {
                            self.leave("the process was told to stop").await;
                            return Ok(());
                        }
                    }
                    ConnectionEvent::Found(DiscoveryResult::Refused(reason)) => {
                        self.stop_all().await;
                        return Err(WorkerError::Refused(reason));
                    }
                    ConnectionEvent::Message(body) if matches!(*body, Body::Released(_)) => {
                        tracing::info!("worker is leaving: no job needs it any more");
                        self.stop_all().await;
                        return Ok(());
                    }
                    ConnectionEvent::Message(body) => {
                        if let Some(reason) = self.obey(*body) {
                            self.stop_all().await;
                            return Err(WorkerError::Refused(reason));
                        }
                    }
                    ConnectionEvent::Lost(reason) => self.detach(&reason),
                    ConnectionEvent::HeartbeatDue => self.heartbeat(),
                },
                () = self.alone.patience() => {
                    self.engine.release_alignments();
                    let cluster = self.identity.lock().unwrap_or_else(PoisonError::into_inner).cluster;
                    self.look_for_takeover(cluster);
                }
                event = self.events.recv() => match event {
                    Some(EngineEvent::Hangs(reason)) => return Err(WorkerError::Engine(reason)),
                    Some(event) => self.on_engine(event),
                    None => return Err(WorkerError::Engine("its threads have stopped".to_owned())),
                },
                Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => match done {
                    Ok(BackgroundResult::SyncFailed(reason)) => {
                        tracing::error!(reason, "a sync failed; the process ends");
                        return Err(WorkerError::Sync(reason));
                    }
                    Ok(done) => self.on_done(done),
                    Err(error) => return Err(WorkerError::Engine(format!("a task of the agent broke: {error}"))),
                },
            }
        }
    }

    fn seek(&mut self) {
        self.alone.begin();
        self.departure.iter_mut().for_each(|d| d.note_leader(false));
        self.config.leader.send_replace(None);
        let register = self.make_register();
        let seen = self.ledger.epoch();
        let known = [self.config.coordinators.clone(), self.ledger.members()];
        self.link = LeaderConnection::Seeking(Box::pin(seek(known, register, seen, self.random.clone())));
    }

    fn make_register(&self) -> MakeRegister {
        let (config, engine) = (Arc::clone(&self.config), self.engine.clone());
        let (identity, started) = (Arc::clone(&self.identity), self.started);
        Arc::new(move || {
            let mut attempts = engine.report();
            ReportedWarnings::default().leave_out(&mut attempts);
            let (cluster, epoch, leaving) = {
                let identity = identity.lock().unwrap_or_else(PoisonError::into_inner);
                (identity.cluster, identity.epoch, identity.leaving)
            };
            Register {
                cluster_name: config.cluster_name.clone(),
                cluster_id: cluster.map(|c| c.to_bytes().to_vec()).unwrap_or_default().into(),
                resource_id: config.resource_id.clone(),
                incarnation: config.incarnation.to_bytes().to_vec().into(),
                data_addr: engine.data_addr(),
                slots: config.slots,
                version: super::run::VERSION.to_owned(),
                pid: std::process::id(),
                attempts,
                leader_epoch_seen: epoch.0,
                cpu_cores: host::cpu_cores(),
                memory_bytes: crate::memory::limit_bytes(&config.settings),
                age_ms: u64::try_from(started.elapsed().as_millis())
                    .unwrap_or(u64::MAX)
                    .max(1),
                leaving,
                feature_level: holdfast_common::features::FEATURE_LEVEL,
                memory: engine.memory_report(),
                local_states: config.copies.report(),
            }
        })
    }

    fn attach(&mut self, session: LeaderStream) {
        let welcome = &session.welcome;
        let epoch = LeaderEpoch(welcome.leader_epoch);
        let cluster = ClusterId::from_bytes(&welcome.cluster_id).ok();
        if self.ledger.obey(epoch).is_err() || cluster.is_none() {
            return self.detach("its greeting makes no sense");
        }
        {
            let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
            identity.cluster = cluster;
            identity.epoch = epoch;
        }
        self.accepted("attach", epoch, None, None);
        tracing::info!(
            leader = welcome.leader_id,
            addr = session.addr,
            %epoch,
            "attached to the leader"
        );
        let interval = Duration::from_millis(welcome.heartbeat_interval_ms.clamp(10, 60_000));
        let timeout = Duration::from_millis(welcome.heartbeat_timeout_ms.clamp(20, 600_000));
        let now = Instant::now();
        self.alone.end();
        self.engine.note_leader(LeaderEvent::Found);
        self.departure.iter_mut().for_each(|d| d.note_leader(true));
        self.config.leader.send_replace(Some(session.addr.clone()));
        self.told = ReportedWarnings::default();
        self.link = LeaderConnection::Attached(Box::new(AttachedLeader {
            session,
            heard: now,
            sequence: 0,
            log_end: 0,
            interval,
            timeout,
            next_heartbeat: now + interval,
        }));
        let again: Vec<Said> = self.ledger.to_repeat().cloned().collect();
        for body in again {
            self.send(body);
        }
    }

    fn detach(&mut self, reason: &str) {
        if let LeaderConnection::Attached(attached) = &self.link {
            inject::pass(points::WORKER_REATTACH);
            let heard = attached.heard;
            self.engine.note_leader(LeaderEvent::Lost { heard });
            tracing::warn!(
                addr = attached.session.addr,
                reason,
                "the leader is lost; tasks run on"
            );
        }
        self.seek();
    }

    /// Says something to the leader, if there is one.
    fn send(&mut self, body: Said) {
        let LeaderConnection::Attached(attached) = &mut self.link else {
            return;
        };
        let message = WorkerMessage { body: Some(body) };
        if attached.session.outgoing.try_send(message).is_err() {
            self.detach("it does not take messages");
        }
    }

    /// Says something that the next leader has to hear if this one does not.
    fn say(&mut self, body: Said) {
        self.ledger.keep(&body);
        self.send(body);
    }

    fn heartbeat(&mut self) {
        let now = Instant::now();
        let sent_ms = self.clock.now_ms();
        let mut attempts = self.engine.report();
        let LeaderConnection::Attached(attached) = &mut self.link else {
            return;
        };
        if now.duration_since(attached.heard) >= attached.timeout {
            let reason = format!("{HEARTBEAT_TIMED_OUT} {} ms", attached.timeout.as_millis());
            return self.detach(&reason);
        }
        attached.sequence += 1;
        attached.next_heartbeat = now + attached.interval;
        self.told.leave_out(&mut attempts);
        let (log, log_end) = log_tail::since(attached.log_end, WORKER_LOG_BYTES_MAX);
        attached.log_end = log_end;
        let body = Said::Heartbeat(Heartbeat {
            log: log.into(),
            log_end,
            incarnation: self.config.incarnation.to_bytes().to_vec().into(),
            attempts,
            sent_ms,
            sequence: attached.sequence,
            local_states: self.config.copies.report(),
            memory_used_bytes: host::memory_used_bytes(),
            memory: self.engine.memory_report(),
        });
        self.send(body);
    }

    fn on_engine(&mut self, event: EngineEvent) {
        match event {
            // It has ended the loop.
            EngineEvent::Hangs(_) => {}
            EngineEvent::TaskStatus {
                job,
                attempt,
                vertex,
                subtask,
                status,
                error,
            } => self.task_changed((job, attempt, vertex, subtask), status, error),
            EngineEvent::Snapshot {
                job,
                attempt,
                checkpoint,
                vertex,
                subtask,
                state,
                prepares,
                pending,
                sync_us,
                alignment_ms,
            } => {
                let origin = SnapshotOwner {
                    job,
                    attempt,
                    checkpoint,
                    vertex,
                    subtask,
                };
                self.make_durable(PendingSnapshot {
                    origin,
                    state,
                    prepares,
                    pending,
                    sync_us,
                    alignment_ms,
                });
            }
            EngineEvent::Declined {
                job,
                attempt,
                checkpoint,
                vertex,
                subtask,
                reason,
                busy,
            } => {
                let origin = SnapshotOwner {
                    job,
                    attempt,
                    checkpoint,
                    vertex,
                    subtask,
                };
                self.say(declined(origin, reason, busy));
            }
        }
    }

    /// Failures are said until somebody has heard them; the rest the next heartbeat tells too.
    fn task_changed(
        &mut self,
        (job, attempt, vertex, subtask): (JobId, AttemptId, VertexId, u32),
        status: TaskStatus,
        error: Option<OperatorError>,
    ) {
        let failed = status == TaskStatus::Failed;
        let permanent = error
            .as_ref()
            .is_some_and(|error| error.kind() == ErrorKind::Permanent);
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        if failed {
            tracing::warn!(%job, %attempt, %vertex, subtask, error, "task has failed");
        } else {
            tracing::debug!(%job, %attempt, %vertex, subtask, status = status.as_str_name(), "task");
        }
        let body = Said::TaskState(TaskState {
            job_id: job.to_bytes().to_vec().into(),
            attempt: attempt.0,
            vertex: vertex.0,
            subtask,
            status: status.into(),
            permanent,
            error,
        });
        if status == TaskStatus::Finished && self.engine.has_finished(job, attempt) {
            // The last counters of a short job would otherwise never be heard.
            self.heartbeat();
        }
        if failed && self.engine.is_out_of_memory(job, attempt) {
            // The leader learns the cause from it.
            self.heartbeat();
        }
        if failed { self.say(body) } else { self.send(body) }
    }

    fn make_durable(&mut self, captured: PendingSnapshot) {
        let cluster = {
            let identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
            identity.cluster
        };
        // A task runs only after a leader has named the cluster.
        let Some(cluster) = cluster else {
            let reason = "the cluster's identity is not known".to_owned();
            return self.say(declined(captured.origin, reason, false));
        };
        let (engine, store) = (self.engine.clone(), self.store.clone());
        let of = captured.origin;
        let over = self
            .uploads
            .token(&self.ledger, (of.job, of.attempt), of.checkpoint);
        let writer = self.uploads.writer(of.job, of.attempt);
        self.tasks.spawn(async move {
            let body = make_durable(engine, store, writer, cluster, captured, over).await;
            BackgroundResult::Say(Box::new(body))
        });
    }

    fn on_done(&mut self, done: BackgroundResult) {
        match done {
            BackgroundResult::Say(body) => self.say(*body),
            // The loop has ended on it.
            BackgroundResult::SyncFailed(_) => {}
            BackgroundResult::Takeover(successor) => self.takeover_found(successor),
            BackgroundResult::Committed(key, body) => {
                self.committing.remove(&key);
                self.say(*body);
            }
            BackgroundResult::Cancelled(job, attempt) => self.send(Said::Cancelled(Cancelled {
                job_id: job.to_bytes().to_vec().into(),
                attempt: attempt.0,
            })),
            BackgroundResult::Deployed(job, attempt, result) => {
                self.deploying.remove(&(job, attempt));
                if self.ledger.require_current(job, attempt).is_err() {
                    return self.spawn_cancel(job, attempt);
                }
                self.accepted("deployed", self.ledger.epoch(), Some((job, attempt)), None);
                if let Err(error) = &result {
                    tracing::warn!(%job, %attempt, reason = error.to_string(), "deployment has failed");
                }
                if attempt.0 < self.ledger.epoch().0 || self.engine.is_out_of_memory(job, attempt) {
                    // The leader goes by reports for an attempt that an earlier one began, and for a lack of memory.
                    self.heartbeat();
                }
                self.say(deploy::answer(job, attempt, result));
            }
        }
    }

    /// Asks the leader, or the next one, to move this worker's jobs. False if there is nothing to wait for.
    fn wait_to_leave(&mut self) -> bool {
        let (has_leader, is_worth_it) = match &self.link {
            // The leader may have given it slots that it has not heard of yet.
            LeaderConnection::Attached(attached) => (true, attached.session.welcome.moves_jobs),
            LeaderConnection::Seeking(_) => (false, !self.ledger.running().is_empty()),
        };
        if !is_worth_it || self.config.stop_timeout.is_zero() {
            return false;
        }
        if self.departure.is_none() {
            tracing::info!("worker is told to stop, and waits for its jobs to move");
            self.departure = Some(GracefulShutdown::new(self.config.stop_timeout, has_leader));
            self.identity
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .leaving = true;
        }
        self.send(Said::Leaving(Leaving {
            reason: String::new(),
            waits: true,
        }));
        true
    }

    /// Stops now: the leader learns at once that the tasks are gone.
    async fn leave(&mut self, reason: &str) {
        tracing::info!("worker is leaving");
        self.send(Said::Leaving(Leaving {
            reason: reason.to_owned(),
            waits: false,
        }));
        if let LeaderConnection::Attached(attached) = &mut self.link {
            let closed = async { while let Ok(Some(_)) = attached.session.incoming.message().await {} };
            let _ = tokio::time::timeout(LEAVE_WAIT, closed).await;
        }
        self.stop_all().await;
    }

    async fn stop_all(&mut self) {
        let running = self.ledger.running().into_iter();
        let stopping = running.map(|(job, attempt)| self.engine.cancel(job, attempt));
        futures::future::join_all(stopping).await;
        self.tasks.abort_all();
    }
}

/// What the link brings.
enum ConnectionEvent {
    Found(DiscoveryResult),
    Message(Box<Body>),
    Lost(String),
    HeartbeatDue,
}

async fn next_message(link: &mut LeaderConnection) -> ConnectionEvent {
    match link {
        LeaderConnection::Seeking(search) => ConnectionEvent::Found(search.await),
        LeaderConnection::Attached(attached) => {
            tokio::select! {
                biased;
                message = attached.session.incoming.message() => {
                    attached.heard = Instant::now();
                    match message {
                        Ok(Some(message)) => match arrived(message.body) {
                            Ok(body) => ConnectionEvent::Message(body),
                            Err(error) => ConnectionEvent::Lost(error.to_string()),
                        },
                        Ok(None) => ConnectionEvent::Lost("it has ended the stream".to_owned()),
                        Err(status) => ConnectionEvent::Lost(status.to_string()),
                    }
                }
                () = tokio::time::sleep_until(attached.next_heartbeat) => ConnectionEvent::HeartbeatDue,
            }
        }
    }
}
