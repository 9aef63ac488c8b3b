//! The connection manager: accepts peers whose attempt is deployed here, and connects to peers during a deployment.

use super::connection::PeerConnection;
use super::error::{DialError, ExchangeError};
use super::frame::{Frame, Handshake};
use super::liveness::DelayMeter;
use super::socket;
use holdfast_common::delay::WORKER_TIMEOUT_MAX;
use holdfast_common::limits::{
    CONNECT_DEADLINE, DEPLOY_DEADLINE, EXCHANGE_CONNECT_DEADLINE, EXCHANGE_CONNECT_RETRY, RPC_DEADLINE,
};
use holdfast_common::{AttemptId, Incarnation, JobId};
use holdfast_runtime::faults::ConnectionPeer;
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::{Listener, NetStream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A try that takes longer makes its peer a suspect, long before it times out.
const SLOW_TRY: Duration = Duration::from_secs(1);
/// How long a handshake waits here for its attempt's deployment. A refusal would cost the job the peer's pause before a retry.
const DEPLOYMENT_WAIT: Duration = Duration::from_millis(100);
/// What a probe names as its attempt.
const NO_ATTEMPT: (JobId, AttemptId) = (JobId(0), AttemptId(0));
/// The text in a probe's handshake and in its reply is padded to this length, so that a link that drops full packets fails it.
const PROBE_TEXT_BYTES: usize = 4000;

type UnreachablePeers = Arc<Mutex<BTreeSet<Incarnation>>>;

/// A worker at the other end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub incarnation: Incarnation,
    /// Where it takes data.
    pub addr: String,
}

/// The links that peers will dial, by peer. A link is given away once.
pub type InboundChannels = BTreeMap<Incarnation, Arc<PeerConnection>>;

struct ExpectedPeer {
    connections: InboundChannels,
    connected: Vec<Incarnation>,
}

/// The listener and the expected peers of one worker.
pub struct ConnectionManager {
    me: Peer,
    runtime: Handle,
    attempts: Mutex<BTreeMap<(JobId, AttemptId), ExpectedPeer>>,
    attempt_added: Notify,
    delays: Arc<DelayMeter>,
    /// Peers that tries have not reached or that have fallen silent, until that is reported.
    unreachable: UnreachablePeers,
}

impl ConnectionManager {
    /// Accepts connections on `listener` as long as the runtime lives.
    #[must_use]
    pub fn start(listener: impl Into<Listener>, me: Peer, runtime: Handle) -> Arc<Self> {
        let listener = listener.into().with_tls(Endpoint::Internal);
        let manager = Arc::new(Self {
            me,
            runtime: runtime.clone(),
            attempts: Mutex::default(),
            attempt_added: Notify::new(),
            delays: Arc::default(),
            unreachable: Arc::default(),
        });
        let weak = Arc::downgrade(&manager);
        runtime.spawn(async move {
            loop {
                let refused =
                    |error: &std::io::Error| tracing::warn!(%error, "cannot accept a data connection");
                let stream = listener.next(refused).await.gated(ConnectionPeer::Accepted);
                let Some(manager) = weak.upgrade() else { return };
                manager
                    .runtime
                    .clone()
                    .spawn(async move { manager.accept(stream).await });
            }
        });
        manager
    }

    /// Expects the peers of an attempt.
    pub fn expect(&self, job: JobId, attempt: AttemptId, connections: InboundChannels) {
        let expected = ExpectedPeer {
            connections,
            connected: Vec::new(),
        };
        self.attempts.lock().insert((job, attempt), expected);
        self.attempt_added.notify_waiters();
    }

    /// Expects them no longer.
    pub fn forget(&self, job: JobId, attempt: AttemptId) {
        self.attempts.lock().remove(&(job, attempt));
    }

    /// The delays that this worker has seen.
    #[must_use]
    pub fn delays(&self) -> &DelayMeter {
        &self.delays
    }

    /// The peers that deployments have failed to reach, or have been slow to reach, and those that have fallen silent, since the
    /// last call.
    #[must_use]
    pub fn take_unreachable(&self) -> BTreeSet<Incarnation> {
        std::mem::take(&mut *self.unreachable.lock())
    }

    /// Exchanges a handshake with a peer, for an attempt that does not exist. Every version answers that.
    ///
    /// # Errors
    /// If a deployment could not connect to the peer either.
    pub async fn probe(&self, peer: &Peer) -> Result<(), DialError> {
        match self
            .handshake(peer, &self.hello(NO_ATTEMPT.0, NO_ATTEMPT.1, peer))
            .await
        {
            Ok(_) | Err(DialError::NotYet(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn accept(&self, mut stream: NetStream) {
        let _ = stream.set_nodelay();
        let hello = match timeout(self.delays.timeout(RPC_DEADLINE), Frame::read(&mut stream)).await {
            Ok(Ok(Frame::Hello(hello))) => hello,
            Ok(Ok(_)) => return refuse(stream, "the first frame is not a handshake".to_owned(), false).await,
            Ok(Err(error)) => return refuse(stream, error.to_string(), false).await,
            Err(_) => return,
        };
        let _ = timeout(DEPLOYMENT_WAIT, self.deployed((hello.job, hello.attempt))).await;
        let connection = match self.admit(&hello) {
            Ok(connection) => connection,
            Err(HandshakeRejection::NotDeployedYet(reason)) => {
                return refuse(stream, padded((hello.job, hello.attempt), &reason), true).await;
            }
            Err(HandshakeRejection::Permanent(reason)) => return refuse(stream, reason, false).await,
        };
        let welcome = Frame::Welcome.encode();
        // If this fails, so will the first read: the link reports it.
        let _ = timeout(RPC_DEADLINE, stream.write_all(&welcome)).await;
        self.run(connection, stream, hello.from).await;
    }

    /// Returns when the attempt's peers are expected, or at once for a probe.
    pub(super) async fn deployed(&self, attempt: (JobId, AttemptId)) {
        loop {
            let added = self.attempt_added.notified();
            if attempt == NO_ATTEMPT || self.attempts.lock().contains_key(&attempt) {
                return;
            }
            added.await;
        }
    }

    /// The link of a peer that may connect; otherwise why not, and whether it may try again.
    fn admit(&self, hello: &Handshake) -> Result<Arc<PeerConnection>, HandshakeRejection> {
        if hello.to != self.me.incarnation {
            return Err(HandshakeRejection::Permanent(format!(
                "process {} is gone; this address belongs to process {}",
                hello.to, self.me.incarnation
            )));
        }
        let mut attempts = self.attempts.lock();
        let Some(expected) = attempts.get_mut(&(hello.job, hello.attempt)) else {
            let reason = format!(
                "attempt {} of job {} is not deployed here",
                hello.attempt, hello.job
            );
            return Err(HandshakeRejection::NotDeployedYet(reason));
        };
        if expected.connected.contains(&hello.from) {
            return Err(HandshakeRejection::Permanent(format!(
                "process {} is connected already",
                hello.from
            )));
        }
        let Some(connection) = expected.connections.get(&hello.from) else {
            let reason = format!(
                "process {} is not a peer in attempt {} of job {}",
                hello.from, hello.attempt, hello.job
            );
            return Err(HandshakeRejection::Permanent(reason));
        };
        expected.connected.push(hello.from);
        Ok(connection.clone())
    }

    /// Dials a peer until it accepts, and runs the link.
    ///
    /// # Errors
    /// If the peer refuses for good, or cannot be reached in time.
    pub async fn dial(
        &self,
        job: JobId,
        attempt: AttemptId,
        peer: &Peer,
        connection: Arc<PeerConnection>,
    ) -> Result<(), ExchangeError> {
        let hello = self.hello(job, attempt, peer);
        let began = Instant::now();
        let mut deadline = began + EXCHANGE_CONNECT_DEADLINE;
        let mut last = "no answer".to_owned();
        while Instant::now() < deadline {
            match timeout_at(deadline, self.watched_handshake(peer, &hello)).await {
                Ok(Ok(stream)) => {
                    self.runtime.spawn(self.run(connection, stream, peer.incarnation));
                    return Ok(());
                }
                // It lives, and reads its state, for as long as a deployment may take.
                Ok(Err(DialError::NotYet(reason))) => {
                    last = reason;
                    deadline = (Instant::now() + EXCHANGE_CONNECT_DEADLINE).min(began + DEPLOY_DEADLINE);
                }
                Ok(Err(DialError::Unreachable(reason))) => last = reason,
                Ok(Err(DialError::Never(reason))) => {
                    return Err(ExchangeError::Rejected {
                        peer: peer.incarnation,
                        address: peer.addr.clone(),
                        reason,
                    });
                }
                Err(_) => break,
            }
            // The longer it takes, the less a moment more matters.
            let pause = (began.elapsed() / 10).clamp(EXCHANGE_CONNECT_RETRY, RPC_DEADLINE / 10);
            sleep(pause).await;
        }
        Err(ExchangeError::ConnectTimeout {
            peer: peer.incarnation,
            address: peer.addr.clone(),
            waited: began.elapsed(),
            last_error: last,
        })
    }

    /// Runs a link, and reports its peer if that falls silent.
    fn run(
        &self,
        connection: Arc<PeerConnection>,
        stream: NetStream,
        peer: Incarnation,
    ) -> impl Future<Output = ()> + use<> {
        let (delays, unreachable) = (self.delays.clone(), self.unreachable.clone());
        async move {
            if move_frames(connection, stream, delays).await {
                unreachable.lock().insert(peer);
            }
        }
    }

    fn hello(&self, job: JobId, attempt: AttemptId, peer: &Peer) -> bytes::Bytes {
        let hello = Frame::Hello(Handshake {
            job,
            attempt,
            from: self.me.incarnation,
            to: peer.incarnation,
            from_addr: padded((job, attempt), &self.me.addr),
        });
        hello.encode()
    }

    /// One try, which reports its peer if it fails or is slow.
    async fn watched_handshake(&self, peer: &Peer, hello: &[u8]) -> Result<NetStream, DialError> {
        let mut trying = std::pin::pin!(self.handshake(peer, hello));
        loop {
            let outcome = timeout(SLOW_TRY, &mut trying).await;
            if !matches!(outcome, Ok(Ok(_) | Err(DialError::NotYet(_)))) {
                self.unreachable.lock().insert(peer.incarnation);
            }
            if let Ok(outcome) = outcome {
                return outcome;
            }
        }
    }

    async fn handshake(&self, peer: &Peer, hello: &[u8]) -> Result<NetStream, DialError> {
        let late = |what: &str| DialError::Unreachable(format!("{what} timed out"));
        let broken = |error: std::io::Error| DialError::Unreachable(error.to_string());
        let mut stream = timeout(
            self.delays.timeout(CONNECT_DEADLINE),
            holdfast_runtime::connect_internal(&peer.addr),
        )
        .await
        .map_err(|_| late("connecting"))?
        .map_err(|e| DialError::Unreachable(format!("cannot connect: {e}")))?;
        stream.set_nodelay().map_err(broken)?;
        stream.write_all(hello).await.map_err(broken)?;
        stream.flush().await.map_err(broken)?;
        match timeout(self.delays.timeout(RPC_DEADLINE), Frame::read(&mut stream)).await {
            Ok(Ok(Frame::Welcome)) => Ok(stream),
            Ok(Ok(Frame::Refused { later: true, reason })) => Err(DialError::NotYet(reason)),
            Ok(Ok(Frame::Refused { later: false, reason })) => Err(DialError::Never(reason)),
            Ok(Ok(_)) => Err(DialError::Never("unexpected reply to the handshake".to_owned())),
            Ok(Err(error)) => Err(DialError::Unreachable(error.to_string())),
            Err(_) => Err(late("the handshake")),
        }
    }
}

/// A text of a handshake, which is long in a probe.
fn padded(attempt: (JobId, AttemptId), text: &str) -> String {
    let bytes = if attempt == NO_ATTEMPT {
        PROBE_TEXT_BYTES
    } else {
        0
    };
    text.to_owned() + &" ".repeat(bytes.saturating_sub(text.len()))
}

/// Moves a link's frames over a connection. Returns whether the peer has fallen silent.
async fn move_frames(connection: Arc<PeerConnection>, stream: NetStream, delays: Arc<DelayMeter>) -> bool {
    // The kernel must not give up before the longest timeout that the link may come to have.
    if let Err(error) = socket::prepare(&stream, connection.heartbeat_timeout().max(WORKER_TIMEOUT_MAX)) {
        // The link notices a silent peer by itself; the kernel would only notice it on its own side too.
        tracing::warn!(%error, "failed to set a socket option of a data connection");
    }
    match stream {
        NetStream::Tcp(stream) => {
            let (reader, writer) = stream.into_split();
            connection.run(reader, writer, &delays).await
        }
        NetStream::Tls(_) | NetStream::Simulated(_) | NetStream::Gated(_) => {
            let (reader, writer) = tokio::io::split(stream);
            connection.run(reader, writer, &delays).await
        }
    }
}

async fn refuse(mut stream: NetStream, reason: String, later: bool) {
    let frame = Frame::Refused { later, reason }.encode();
    let _ = timeout(RPC_DEADLINE, stream.write_all(&frame)).await;
    let _ = timeout(RPC_DEADLINE, stream.shutdown()).await;
}

/// Why this worker rejects an incoming connection.
enum HandshakeRejection {
    /// The attempt is not deployed here; the peer retries.
    NotDeployedYet(String),
    /// A retry would be rejected too.
    Permanent(String),
}
