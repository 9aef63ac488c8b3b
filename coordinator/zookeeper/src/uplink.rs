//! A server's stream to the leader: opens it, sends the state machine's messages, and notices when the leader is gone.

use crate::gateway_health;
use crate::server::ServerMode;
use crate::shared::SharedServer;
use futures::StreamExt;
use futures::stream::{BoxStream, FuturesUnordered};
use holdfast_common::limits::RPC_MESSAGE_BYTES_MAX;
use holdfast_proto::zookeeper as pb;
use pb::ensemble_client::EnsembleClient;
use pb::from_leader::Body;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

/// Attaching takes at most five round trips. While it lasts, a further connection is tried at each interval: the first may be
/// dead, or only slow.
const ATTACH_DEADLINE: Duration = Duration::from_secs(12);
const DIAL_INTERVAL: Duration = Duration::from_secs(2);
/// At which a silent stream is looked at.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Between two attempts to attach: while an election may be under way, and after that.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const SLOW_RETRY_DELAY: Duration = Duration::from_millis(250);
/// A server without a leader says so after this time, and then rarely.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) type LeaderMessages = BoxStream<'static, Result<pb::FromLeader, Status>>;

/// Why a coordinator has not accepted a stream.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error("no leader is known")]
    NoLeader,
    #[error("it is not the leader")]
    NotLeader { leader_rpc: Option<String> },
    #[error("{}", .0.message())]
    Rpc(#[from] Status),
    #[error("invalid address; expected host:port")]
    Address(#[from] tonic::transport::Error),
    #[error("timed out after {ATTACH_DEADLINE:?}")]
    Timeout,
}

/// A stream that the leader has accepted.
pub(crate) struct LeaderLink {
    /// The state machine bounds what it sends.
    to_leader: mpsc::UnboundedSender<pb::ToLeader>,
    from_leader: LeaderMessages,
    /// The leader's epoch; 0 if it does not say.
    pub(crate) epoch: u64,
}

impl LeaderLink {
    /// `call` opens the stream with the messages to send.
    pub(crate) async fn open<F: Future<Output = Result<LeaderMessages, AttachError>>>(
        hello: pb::Hello,
        call: impl FnOnce(UnboundedReceiverStream<pb::ToLeader>) -> F,
    ) -> Result<Self, AttachError> {
        let (to_leader, outgoing) = mpsc::unbounded_channel();
        let _ = to_leader.send(pb::ToLeader {
            body: Some(pb::to_leader::Body::Hello(hello)),
        });
        let opening = async {
            let mut from_leader = call(UnboundedReceiverStream::new(outgoing)).await?;
            match from_leader.next().await.transpose()?.and_then(|first| first.body) {
                Some(Body::Attached(attached)) => Ok(Self {
                    epoch: attached.epoch,
                    to_leader,
                    from_leader,
                }),
                Some(Body::Redirect(redirect)) => Err(AttachError::NotLeader {
                    leader_rpc: Some(redirect.leader_rpc).filter(|address| !address.is_empty()),
                }),
                _ => Err(AttachError::NotLeader { leader_rpc: None }),
            }
        };
        tokio::time::timeout(ATTACH_DEADLINE, opening)
            .await
            .map_err(|_| AttachError::Timeout)?
    }

    /// Over a new connection: an earlier one to the same address may be dead without knowing it. The first answer counts.
    pub(crate) async fn dial(address: &str, hello: pb::Hello) -> Result<Self, AttachError> {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(Self::dial_once(address, hello.clone()));
            if let Ok(Some(result)) = tokio::time::timeout(DIAL_INTERVAL, attempts.next()).await {
                return result;
            }
        }
    }

    async fn dial_once(address: &str, hello: pb::Hello) -> Result<Self, AttachError> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?;
        let channel = holdfast_runtime::channel(&endpoint.tcp_nodelay(true));
        let mut client = EnsembleClient::new(channel).max_decoding_message_size(RPC_MESSAGE_BYTES_MAX);
        Self::open(hello, |outgoing| async move {
            Ok(client.attach(outgoing).await?.into_inner().boxed())
        })
        .await
    }

    /// Runs until the stream ends or falls silent. `on_other` gets what only gateways are sent, which includes the answers that
    /// list members. It returns whether to go on.
    pub(crate) async fn run(
        mut self,
        server: &SharedServer,
        mode: ServerMode,
        mut on_other: impl FnMut(Body) -> bool,
    ) {
        server.with(|core| core.on_attached(mode));
        let mut silent_since = Instant::now();
        let mut report_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                message = self.from_leader.next() => {
                    silent_since = Instant::now();
                    match message.and_then(Result::ok).and_then(|message| message.body) {
                        Some(Body::HeartbeatAck(ack)) => {
                            server.with(|core| core.on_heartbeat_ack(&ack));
                            if !ack.members.is_empty() && !on_other(Body::HeartbeatAck(ack)) {
                                return;
                            }
                        }
                        Some(other) => if !on_other(other) {
                            return;
                        },
                        None => return,
                    }
                }
                () = server.has_message.notified() => {}
                () = tokio::time::sleep(SILENCE_CHECK_INTERVAL) => {}
            }
            let is_answer_owed = server.with(|core| {
                let was_owed = core.awaits_leader();
                while let Some(mut message) = core.next_message() {
                    if let Some(pb::to_leader::Body::Heartbeat(heartbeat)) = &mut message.body
                        && mode == ServerMode::Observer
                        && Instant::now() >= report_at
                    {
                        heartbeat.gateway = Some(gateway_health::own());
                        report_at = Instant::now() + gateway_health::REPORT_INTERVAL;
                    }
                    // If the stream is closed, its other half ends too.
                    let _ = self.to_leader.send(message);
                }
                was_owed
            });
            if !is_answer_owed {
                silent_since = Instant::now();
            } else if server.with(|core| core.has_timed_out(silent_since.elapsed())) {
                return;
            }
        }
    }
}

/// The attempts to attach since a server last had a leader.
pub(crate) struct AttachRetries {
    due: Instant,
    has_warned: bool,
}

impl AttachRetries {
    pub(crate) fn new() -> Self {
        Self {
            due: Instant::now() + WARN_AFTER,
            has_warned: false,
        }
    }

    pub(crate) fn retry_delay(&self) -> Duration {
        if self.has_warned {
            SLOW_RETRY_DELAY
        } else {
            RETRY_DELAY
        }
    }

    pub(crate) fn on_success(&self) {
        if self.has_warned {
            tracing::info!("ZooKeeper clients are served again");
        }
    }

    pub(crate) fn on_failure(&mut self, coordinator: &str, error: &AttachError) {
        if Instant::now() >= self.due {
            self.due = Instant::now() + WARN_INTERVAL;
            self.has_warned = true;
            tracing::warn!(
                coordinator,
                %error,
                "ZooKeeper clients are not served: failed to attach to the leader at a coordinator's RPC port; retrying. \
                 A majority of the coordinators must run and reach each other"
            );
        }
    }
}
