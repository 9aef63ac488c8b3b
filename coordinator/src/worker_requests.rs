//! Requests that the leader's REST API sends to workers, and their replies. They use the workers' control streams, and bypass
//! the leader's core.

use crate::control::WeakWorkerSender;
use crate::leader::input::SessionId;
use bytes::Bytes;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{CoordinatorMessage, Register};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a request waits for a first worker: a new leader's workers register within it.
pub(crate) const WORKER_WAIT: Duration = Duration::from_secs(5);
/// The interval at which a request looks for a worker, and checks that the leader has not given up the one that it has asked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a worker has registered with that decides which requests it gets.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkerAbilities {
    pub(crate) name: String,
    pub(crate) allows_user_code: bool,
    pub(crate) feature_level: u32,
}

impl WorkerAbilities {
    pub(crate) fn of(register: &Register) -> Self {
        Self {
            name: register.resource_id.clone(),
            allows_user_code: register.user_code,
            feature_level: register.feature_level,
        }
    }
}

/// A worker with its control stream.
pub(crate) struct RequestTarget {
    abilities: WorkerAbilities,
    stream: WeakWorkerSender,
    /// By the ids of the requests.
    pending: BTreeMap<u64, oneshot::Sender<Bytes>>,
}

impl RequestTarget {
    pub(crate) fn new(abilities: WorkerAbilities, stream: WeakWorkerSender) -> Self {
        Self {
            abilities,
            stream,
            pending: BTreeMap::new(),
        }
    }
}

#[derive(Default)]
struct RequestTargets {
    by_session: BTreeMap<SessionId, RequestTarget>,
    last_id: u64,
}

/// A request that a worker has been sent.
pub(crate) struct PendingReply {
    pub(crate) worker: String,
    stream: WeakWorkerSender,
    reply: oneshot::Receiver<Bytes>,
}

impl PendingReply {
    /// Waits for the reply. `None` if the worker is lost.
    pub(crate) async fn reply(&mut self) -> Option<Bytes> {
        loop {
            match tokio::time::timeout(POLL_INTERVAL, &mut self.reply).await {
                Ok(reply) => return reply.ok(),
                Err(_) if self.stream.strong_count() == 0 => return None,
                Err(_) => {}
            }
        }
    }
}

/// The workers of this leader, and the requests that they have not answered. Clones share them.
#[derive(Clone, Default)]
pub struct WorkerRequests(Arc<Mutex<RequestTargets>>);

impl WorkerRequests {
    pub(crate) fn attach(&self, session: SessionId, worker: RequestTarget) {
        self.0.lock().by_session.insert(session, worker);
    }

    pub(crate) fn detach(&self, session: SessionId) {
        self.0.lock().by_session.remove(&session);
    }

    pub(crate) fn has_workers(&self) -> bool {
        !self.0.lock().by_session.is_empty()
    }

    pub(crate) fn answered(&self, session: SessionId, id: u64, reply: Bytes) {
        let mut workers = self.0.lock();
        let worker = workers.by_session.get_mut(&session);
        if let Some(waiting) = worker.and_then(|worker| worker.pending.remove(&id)) {
            // The request may have ended.
            let _ = waiting.send(reply);
        }
    }

    /// Sends the request that `body` makes of an id to the least busy worker that `is_able` and was not `tried`. Among equals
    /// that is always the same one, whose runner and plans are warm.
    pub(crate) fn send(
        &self,
        is_able: impl Fn(&WorkerAbilities) -> bool,
        tried: &mut BTreeSet<SessionId>,
        body: impl Fn(u64) -> Body,
    ) -> Option<PendingReply> {
        let mut workers = self.0.lock();
        workers.last_id += 1;
        let id = workers.last_id;
        for worker in workers.by_session.values_mut() {
            worker.pending.retain(|_, reply| !reply.is_closed());
        }
        loop {
            let untried = workers
                .by_session
                .iter_mut()
                .filter(|(session, worker)| !tried.contains(*session) && is_able(&worker.abilities));
            let (session, worker) = untried.min_by_key(|(_, worker)| worker.pending.len())?;
            tried.insert(*session);
            let message = CoordinatorMessage { body: Some(body(id)) };
            let stream = worker.stream.upgrade();
            if stream.is_some_and(|stream| stream.try_send(Ok(message)).is_ok()) {
                let (waiting, reply) = oneshot::channel();
                worker.pending.insert(id, waiting);
                return Some(PendingReply {
                    worker: worker.abilities.name.clone(),
                    stream: worker.stream.clone(),
                    reply,
                });
            }
        }
    }
}
