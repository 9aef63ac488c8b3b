//! The agent's IO with the leader: the search, the stream, and the measurements that registrations and heartbeats carry.

use crate::core::{AgentInput, HeartbeatSettings, RegistrationState, SearchScope};
use crate::discovery::{DiscoveryResult, LeaderStream, MakeRegister, discover};
use crate::pings::LeaderPings;
use crate::probes;
use crate::services::WorkerServices;
use futures::future::{BoxFuture, OptionFuture};
use holdfast_common::ClusterId;
use holdfast_common::clock::{Clock, millis};
use holdfast_common::delta::{DELTA_MESSAGE_BYTES_MAX, DeltaCodec};
use holdfast_common::inject::{self, points};
use holdfast_common::limits::WORKER_LOG_BYTES_MAX;
use holdfast_common::markers::WORKER_ATTACHED;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{
    Heartbeat, ProbeReport, ProbeRequest, Refused, Register, WorkerHealth, WorkerMessage,
};
use holdfast_runtime::security::exposure::{self, ProcessSecurity};
use holdfast_runtime::{host, log_tail};
use holdfast_worker::engine::LeaderEvent;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a stopping worker waits for the leader to close the stream.
const LEAVE_WAIT: Duration = Duration::from_millis(500);

struct AttachedLeader {
    stream: LeaderStream,
    /// `heartbeat.timeout`, which measured delays may lengthen.
    timeout: Duration,
    last_message: Instant,
    /// Bytes of this process's log up to which this leader has it.
    log_end: u64,
    probes: JoinSet<ProbeReport>,
    acks: DeltaCodec,
    pings: Option<LeaderPings>,
}

impl AttachedLeader {
    /// Adds the process's own measurements to the core's heartbeat.
    fn complete(&mut self, heartbeat: Heartbeat, services: &WorkerServices) -> Heartbeat {
        let (log, log_end) = log_tail::since(self.log_end, WORKER_LOG_BYTES_MAX);
        self.log_end = log_end;
        let unreachable = services.engine.connections().take_unreachable().into_iter();
        let security = ProcessSecurity::own();
        let health = WorkerHealth {
            exposure: security.exposure as u32,
            key_id: security.key_id,
            stalled_ms: services.suspicions.stalled_ms(),
            unreachable_peers: unreachable.map(|peer| peer.to_bytes().to_vec().into()).collect(),
            suspects_storage: services.suspicions.take_storage(),
            job_faults: services.job_faults.take(),
            probed: self.probes.try_join_next().and_then(Result::ok),
            clock_offset_ms: services.clock.machine_offset_ms(),
            certificate_expires_ms: holdfast_runtime::security::first_expiry().map(|(_, at_ms)| at_ms),
            log_lines_dropped: holdfast_runtime::log_queue::dropped_lines(),
            ..heartbeat.health.unwrap_or_default()
        };
        Heartbeat {
            log: log.into(),
            log_end,
            incarnation: services.identity.incarnation.clone(),
            sent_ms: services.clock.now_ms(),
            local_states: services.local_states(),
            memory_used_bytes: host::memory_used_bytes(),
            cpu_time_ms: millis(host::process_cpu_time()),
            memory: services.engine.memory_report(),
            health: Some(health),
            ..heartbeat
        }
    }
}

/// A stream to the leader, or a search for one. It has both while the leader is silent, but may only be slow.
pub(crate) struct LeaderConnection {
    services: Arc<WorkerServices>,
    started: Instant,
    pub(crate) registration: Arc<Mutex<RegistrationState>>,
    pub(crate) search: Option<BoxFuture<'static, DiscoveryResult>>,
    /// The result of the last search, until the core has decided about it.
    found: Option<LeaderStream>,
    attached: Option<AttachedLeader>,
}

impl LeaderConnection {
    pub(crate) fn new(services: Arc<WorkerServices>) -> Self {
        Self {
            services,
            started: Instant::now(),
            registration: Arc::default(),
            search: None,
            found: None,
            attached: None,
        }
    }

    /// Waits for a message, the stream's end or the search's result. Cancel-safe.
    pub(crate) async fn next(&mut self) -> AgentInput {
        let settings = &self.services.settings;
        let incoming = self.attached.as_mut().map(|attached| async move {
            let message = attached.stream.incoming.message().await;
            attached.last_message = Instant::now();
            match message {
                Ok(Some(message)) => {
                    match &message.body {
                        Some(Body::HeartbeatReply(reply)) => exposure::set_upgrading(reply.is_upgrading),
                        Some(Body::Members(members)) => crate::members_file::save(settings, members),
                        _ => {}
                    }
                    received(message.body)
                }
                Ok(None) => AgentInput::Lost("it closed the stream".to_owned()),
                Err(status) => AgentInput::Lost(status.to_string()),
            }
        });
        let found = tokio::select! {
            biased;
            Some(input) = OptionFuture::from(incoming) => return input,
            Some(found) = OptionFuture::from(self.search.as_mut()) => found,
            else => std::future::pending().await,
        };
        self.search = None;
        match found {
            DiscoveryResult::Leader(stream) => {
                AgentInput::Welcomed(self.found.insert(*stream).welcome.clone())
            }
            DiscoveryResult::Refused(reason) => {
                AgentInput::Received(Box::new(Body::Refused(Refused { reason })))
            }
        }
    }

    pub(crate) fn begin_search(&mut self, scope: SearchScope) {
        self.found = None;
        if self.attached.is_none() {
            self.services.leader.send_replace(None);
        }
        let (known, random) = (self.services.coordinators.clone(), self.services.random.clone());
        self.search = Some(Box::pin(discover(known, scope, self.make_register(), random)));
    }

    fn make_register(&self) -> MakeRegister {
        let services = Arc::clone(&self.services);
        let (registration, started) = (Arc::clone(&self.registration), self.started);
        // These read files of the kernel. A search retries often, and must leave the CPU to an election on this host.
        let cpu_cores = host::cpu_cores();
        let memory_bytes = holdfast_worker::memory::limit_bytes(&services.settings);
        let mount_points = holdfast_storage::mounts::mount_points();
        Arc::new(move || {
            let paused = services.source_pauses.paused_jobs().into_iter();
            let register = Register {
                attempts: services.reports(),
                cpu_cores,
                memory_bytes,
                age_ms: millis(started.elapsed()).max(1),
                memory: services.engine.memory_report(),
                local_states: services.local_states(),
                paused_jobs: paused.map(|job| job.to_bytes().to_vec().into()).collect(),
                mount_points: mount_points.clone(),
                ..services.identity.clone()
            };
            let state = *registration.lock();
            state.complete(register)
        })
    }

    pub(crate) fn attach(&mut self, settings: HeartbeatSettings, has_attempts: watch::Receiver<bool>) {
        let Some(stream) = self.found.take() else { return };
        let welcome = &stream.welcome;
        tracing::info!(
            leader = welcome.leader_id,
            addr = stream.addr,
            epoch = welcome.leader_epoch,
            "{WORKER_ATTACHED}"
        );
        exposure::set_upgrading(welcome.is_upgrading);
        self.services.clock.compare(welcome.clock_ms, Duration::ZERO);
        self.services.engine.on_leader_event(LeaderEvent::Found);
        self.services.leader.send_replace(Some(stream.addr.clone()));
        let start_pings = |interval| LeaderPings::start(interval, stream.outgoing.clone(), has_attempts);
        let pings = settings.ping_interval().map(start_pings);
        self.attached = Some(AttachedLeader {
            stream,
            pings,
            timeout: settings.timeout,
            last_message: Instant::now(),
            log_end: 0,
            probes: JoinSet::new(),
            acks: DeltaCodec::default(),
        });
    }

    pub(crate) fn detach(&mut self, reason: &str) {
        let Some(attached) = self.attached.take() else {
            return;
        };
        inject::pass(points::WORKER_REATTACH);
        let last_message = attached.last_message;
        self.services
            .engine
            .on_leader_event(LeaderEvent::Lost { last_message });
        let addr = &attached.stream.addr;
        tracing::warn!(
            addr,
            reason,
            "lost the connection to the leader; tasks keep running"
        );
    }

    /// Sends a message to the leader, if there is one. Returns the input for the core if that fails.
    pub(crate) fn send(&mut self, body: WorkerBody) -> Option<AgentInput> {
        let attached = self.attached.as_mut()?;
        let body = match body {
            WorkerBody::Ack(ack) if ack.encoded_len() <= DELTA_MESSAGE_BYTES_MAX => {
                let mut delta = Vec::new();
                attached.acks.encode(&ack.encode_to_vec(), &mut delta);
                WorkerBody::AckDelta(delta.into())
            }
            WorkerBody::Heartbeat(beat) => WorkerBody::Heartbeat(attached.complete(beat, &self.services)),
            other => other,
        };
        if let Some(pings) = &attached.pings {
            pings.postpone();
        }
        let sent = attached
            .stream
            .outgoing
            .try_send(WorkerMessage { body: Some(body) });
        let reason = "the queue of messages to it is full or closed";
        sent.is_err().then(|| AgentInput::Lost(reason.to_owned()))
    }

    /// Lets a late timer or a long round trip lengthen the worker's timeouts.
    pub(crate) fn observe_delay(&self, delay: Duration) {
        if let Some(attached) = &self.attached {
            let delays = self.services.engine.connections().delays();
            delays.observe(delay, attached.timeout);
        }
    }

    pub(crate) fn measure(&self) -> Option<AgentInput> {
        let delays = self.services.engine.connections().delays();
        Some(AgentInput::Measured {
            timeout: delays.timeout(self.attached.as_ref()?.timeout),
            attempts: self.services.reports(),
        })
    }

    pub(crate) fn probe(&mut self, cluster: ClusterId, request: ProbeRequest) {
        let Some(attached) = &mut self.attached else {
            return;
        };
        let (engine, store) = (self.services.engine.clone(), self.services.store.clone());
        let uploads = self.services.suspicions.uploads.clone();
        attached.probes = JoinSet::new();
        attached
            .probes
            .spawn(probes::run(request, engine, store, uploads, cluster));
    }

    /// Waits until the leader has read the last message and closed the stream.
    pub(crate) async fn closed(&mut self) {
        if let Some(attached) = &mut self.attached {
            let closed = async { while let Ok(Some(_)) = attached.stream.incoming.message().await {} };
            let _ = tokio::time::timeout(LEAVE_WAIT, closed).await;
        }
    }
}

/// An error at a command's crash point simulates a stream that broke before the command arrived.
fn received(body: Option<Body>) -> AgentInput {
    let Some(body) = body else {
        return AgentInput::Lost("received a message without a body".to_owned());
    };
    let passed = match &body {
        Body::Start(_) => inject::point(points::WORKER_RUNNING),
        Body::Trigger(_) => inject::point(points::WORKER_TRIGGER),
        Body::Cancel(_) => inject::point(points::WORKER_CANCEL),
        _ => Ok(()),
    };
    match passed {
        Ok(()) => AgentInput::Received(Box::new(body)),
        Err(error) => AgentInput::Lost(error.to_string()),
    }
}
