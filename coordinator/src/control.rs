//! The gRPC service that workers register with. It admits or rejects a worker and forwards its messages to the leader's
//! services. A follower redirects the worker to the leader.

use crate::features::AdmissionError;
use crate::features::{Admitted, WorkerLevels};
use crate::leader::input::{LeaderInput, Registration, SessionId};
use crate::leader::log::ReplicatedLog;
use crate::leader::searches::WorkerSearches;
use crate::leader::wire;
use crate::timeline::SharedEventCollector;
use crate::worker_requests::{RequestTarget, WorkerAbilities, WorkerRequests};
use futures::Stream;
use holdfast_common::clock::millis;
use holdfast_common::delta::DeltaCodec;
use holdfast_common::limits::{RPC_DEADLINE, RPC_MESSAGE_BYTES_MAX, WORKER_QUEUE_MAX};
use holdfast_common::{ClusterId, Incarnation};
use holdfast_proto::control::control_server::{Control, ControlServer};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{
    CoordinatorMessage, Member, Members, NotLeader, Refused, Register, WorkerMessage,
};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// This build. Which others it works with depends on their feature level alone.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The leader's end of a worker's stream; dropping it ends the stream after what was sent.
pub type WorkerSender = mpsc::Sender<Result<CoordinatorMessage, Status>>;

/// The same for who must not keep the stream open.
pub(crate) type WeakWorkerSender = mpsc::WeakSender<Result<CoordinatorMessage, Status>>;

/// The interval between checks for membership changes.
const MEMBERS_PERIOD: Duration = Duration::from_secs(5);

/// What reaches the leader's services from outside.
#[derive(Debug)]
pub enum ControlEvent {
    /// A worker has registered.
    Attached {
        hello: Box<Registration>,
        outgoing: WorkerSender,
    },
    Input(LeaderInput),
}

/// The services that run now.
#[derive(Debug, Clone)]
pub struct ActiveLeader {
    pub cluster: ClusterId,
    pub events: mpsc::Sender<ControlEvent>,
}

/// Connects the gRPC service to the leader's services. Set while this coordinator is the leader and has claimed its epoch.
#[derive(Clone)]
pub struct ControlHub {
    active: Arc<watch::Sender<Option<ActiveLeader>>>,
    next_session: Arc<AtomicU64>,
    cluster_name: Arc<str>,
    log: Arc<OnceLock<Arc<dyn ReplicatedLog>>>,
    pub(crate) levels: WorkerLevels,
    pub(crate) requests: WorkerRequests,
    collector: Option<SharedEventCollector>,
    searches: Arc<Mutex<WorkerSearches>>,
    started: Instant,
}

impl ControlHub {
    #[must_use]
    pub fn new(cluster_name: &str) -> Self {
        Self {
            active: Arc::new(watch::Sender::new(None)),
            next_session: Arc::new(AtomicU64::new(1)),
            cluster_name: cluster_name.into(),
            log: Arc::new(OnceLock::new()),
            levels: WorkerLevels::default(),
            requests: WorkerRequests::default(),
            collector: None,
            searches: Arc::default(),
            started: Instant::now(),
        }
    }

    /// The same, with a collector that observes all worker messages.
    #[must_use]
    pub fn with_collector(self, collector: Option<SharedEventCollector>) -> Self {
        Self { collector, ..self }
    }

    /// Sets the log that supplies the current leader.
    pub fn set_log(&self, log: Arc<dyn ReplicatedLog>) {
        let _ = self.log.set(log);
    }

    /// Services begin or end.
    pub fn set_active(&self, active: Option<ActiveLeader>) {
        self.active.send_replace(active);
    }

    /// See [`WorkerSearches::current`].
    pub(crate) fn searching_workers(&self, leaderless_ms: u64) -> BTreeMap<Incarnation, u64> {
        self.with_searches(|searches, now_ms| searches.current(now_ms, leaderless_ms))
    }

    /// See [`WorkerSearches::waiting`].
    pub(crate) fn waiting_workers(&self) -> usize {
        self.with_searches(|searches, now_ms| searches.waiting(now_ms))
    }

    fn with_searches<T>(&self, call: impl FnOnce(&mut WorkerSearches, u64) -> T) -> T {
        let mut searches = self.searches.lock().unwrap_or_else(PoisonError::into_inner);
        call(&mut searches, millis(self.started.elapsed()))
    }

    #[must_use]
    pub fn service(&self) -> ControlServer<ControlService> {
        ControlServer::new(ControlService { hub: self.clone() })
            .max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX)
    }

    fn not_leader(&self) -> NotLeader {
        let Some(log) = self.log.get() else {
            return NotLeader::default();
        };
        let leadership = log.watch_leadership().borrow().clone();
        // A leader that has not claimed its epoch yet does not redirect; the worker retries shortly.
        match leadership.leader.filter(|_| !leadership.is_leader) {
            Some(leader) => NotLeader {
                leader_id: leader.0,
                leader_rpc: log.rpc_of(leader).unwrap_or_default(),
            },
            None => NotLeader::default(),
        }
    }

    /// A worker of another cluster searches for ever, and no other leader would serve it.
    fn is_of_this_cluster(&self, register: &Register) -> bool {
        let state = self.log.get().map(|log| log.state());
        let ids = state.iter().flat_map(|state| {
            [
                state.founding_id(),
                state.cluster.as_ref().map(|cluster| cluster.id),
            ]
        });
        let mut ids = ids.flatten().peekable();
        let is_unknown = register.cluster_id.is_empty() || ids.peek().is_none();
        register.cluster_name == *self.cluster_name
            && (is_unknown || ids.any(|id| register.cluster_id[..] == id.to_bytes()))
    }

    /// Admits a worker, or returns why it is rejected.
    fn admit(&self, session: SessionId, register: &Register) -> Result<Admitted, AdmissionError> {
        if register.cluster_name != *self.cluster_name {
            return Err(AdmissionError::WrongCluster {
                cluster: self.cluster_name.to_string(),
                worker: register.cluster_name.clone(),
            });
        }
        let in_force = self.log.get().map_or(0, |log| log.state().feature_level);
        self.levels
            .admit(session, &register.resource_id, register.feature_level, in_force)
    }
}

#[derive(Clone)]
pub struct ControlService {
    hub: ControlHub,
}

type CoordinatorMessages = Pin<Box<dyn Stream<Item = Result<CoordinatorMessage, Status>> + Send>>;

#[tonic::async_trait]
impl Control for ControlService {
    type AttachStream = CoordinatorMessages;

    async fn attach(
        &self,
        request: Request<Streaming<WorkerMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut stream = request.into_inner();
        let first = tokio::time::timeout(RPC_DEADLINE, stream.message())
            .await
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the worker's registration"))??;
        let Some(WorkerBody::Register(register)) = first.and_then(|m| m.body) else {
            return Err(Status::invalid_argument(
                "the first message must be a registration",
            ));
        };
        let active = self.hub.active.borrow().clone();
        // Services that are stalled stay active after consensus has handed over.
        let is_deposed = (self.hub.log.get()).is_some_and(|log| !log.watch_leadership().borrow().is_leader);
        let Some(active) = active.filter(|_| !is_deposed) else {
            if self.hub.is_of_this_cluster(&register) {
                self.hub
                    .with_searches(|searches, now_ms| searches.record(&register, now_ms));
            }
            return Ok(one(Body::NotLeader(self.hub.not_leader())));
        };
        // After a takeover, workers come with the lost cluster's id or with the one that this cluster was founded with.
        let founded_as = self.hub.log.get().and_then(|log| log.state().founding_id());
        let mut own_ids = founded_as.into_iter().chain([active.cluster]);
        if !register.cluster_id.is_empty() && own_ids.all(|id| register.cluster_id[..] != id.to_bytes()) {
            // Its list names this address by mistake, or the address has changed hands: its own cluster may be well.
            return Err(Status::failed_precondition(format!(
                "the worker was registered with a different cluster than this cluster '{}'",
                self.hub.cluster_name
            )));
        }
        let session = self.hub.next_session.fetch_add(1, Ordering::Relaxed);
        let admitted = match self.hub.admit(session, &register) {
            Ok(admitted) => admitted,
            Err(error) => {
                let reason = error.to_string();
                tracing::warn!(
                    worker = register.resource_id,
                    reason,
                    "rejected a worker's registration"
                );
                return Ok(one(Body::Refused(Refused { reason })));
            }
        };
        if let Some(collector) = &self.hub.collector {
            collector.update(|collector, now_ms| collector.registered(now_ms, session, &register));
        }
        let abilities = WorkerAbilities::of(&register);
        let hello =
            wire::hello(session, register).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let collector = self
            .hub
            .collector
            .clone()
            .map(|collector| (collector, hello.incarnation));
        let (outgoing, messages) = mpsc::channel(WORKER_QUEUE_MAX);
        let worker = outgoing.downgrade();
        let requests = self.hub.requests.clone();
        let target = RequestTarget::new(abilities, worker.clone());
        let event = ControlEvent::Attached {
            hello: Box::new(hello),
            outgoing,
        };
        if active.events.send_timeout(event, RPC_DEADLINE).await.is_err() {
            return Ok(one(Body::NotLeader(self.hub.not_leader())));
        }
        tokio::spawn(async move {
            forward(session, stream, active.events, collector, &requests, target).await;
            requests.detach(session);
            drop(admitted);
        });
        if let Some(log) = self.hub.log.get() {
            tokio::spawn(send_members(Arc::clone(log), worker));
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(messages))))
    }
}

fn one(body: Body) -> Response<CoordinatorMessages> {
    let message = CoordinatorMessage { body: Some(body) };
    Response::new(Box::pin(tokio_stream::iter([Ok(message)])))
}

/// Sends a worker the coordinators' addresses whenever they change, until its stream ends.
async fn send_members(log: Arc<dyn ReplicatedLog>, worker: WeakWorkerSender) {
    let mut reported = Vec::new();
    loop {
        // `Welcome` must be the first message.
        tokio::time::sleep(MEMBERS_PERIOD).await;
        let Some(outgoing) = worker.upgrade().filter(|outgoing| !outgoing.is_closed()) else {
            return;
        };
        let members = log.members();
        if members == reported {
            continue;
        }
        let listed = members.iter().map(|(id, rpc)| Member {
            id: id.0,
            rpc: rpc.clone(),
        });
        let body = Body::Members(Members {
            members: listed.collect(),
        });
        if outgoing
            .try_send(Ok(CoordinatorMessage { body: Some(body) }))
            .is_ok()
        {
            reported = members;
        }
    }
}

/// Hands a worker's messages on until its stream or the services end.
async fn forward(
    session: SessionId,
    mut stream: Streaming<WorkerMessage>,
    events: mpsc::Sender<ControlEvent>,
    collector: Option<(SharedEventCollector, Incarnation)>,
    requests: &WorkerRequests,
    target: RequestTarget,
) {
    let mut target = Some(target);
    let mut acks = DeltaCodec::default();
    loop {
        let message = tokio::select! {
            message = stream.message() => message,
            () = events.closed() => break,
        };
        let mut message = match message {
            Ok(Some(message)) => message,
            Ok(None) => break,
            Err(status) => {
                tracing::debug!(session, %status, "a worker's connection failed");
                break;
            }
        };
        // `Welcome` must be the first message, and a worker sends nothing until it has that.
        if let Some(worker) = target.take() {
            requests.attach(session, worker);
        }
        if let Some(WorkerBody::FunctionDescribed(described)) = message.body {
            requests.answered(session, described.id, described.result);
            continue;
        }
        if let Some(WorkerBody::TablesChecked(checked)) = message.body {
            requests.answered(session, checked.id, checked.report);
            continue;
        }
        if let Some(WorkerBody::FaultInjected(injected)) = message.body {
            requests.answered(session, injected.id, injected.refusal.into());
            continue;
        }
        wire::decode_ack(&mut message, &mut acks);
        if let (Some((collector, worker)), Some(body)) = (&collector, &message.body) {
            collector.update(|collector, now_ms| collector.heard(now_ms, *worker, body));
        }
        match wire::message(message) {
            Ok(message) => {
                let input = LeaderInput::Message {
                    session,
                    message: Box::new(message),
                };
                if events.send(ControlEvent::Input(input)).await.is_err() {
                    break;
                }
            }
            Err(error) => {
                tracing::warn!(session, %error, "closing a worker's connection");
                break;
            }
        }
    }
    if let Some((collector, worker)) = collector {
        collector.update(|collector, now_ms| collector.closed(now_ms, worker, session));
    }
    let _ = events
        .send(ControlEvent::Input(LeaderInput::Closed { session }))
        .await;
}
