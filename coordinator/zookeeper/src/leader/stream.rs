//! The leader's end of one server's stream. It ends whenever the server must send its submissions again.

use super::term::LeaderTerm;
use super::{EnsembleGrpc, EnsembleService, LeaderContext};
use crate::uplink::LeaderMessages;
use futures::{Stream, StreamExt};
use holdfast_common::features::{FIRST_LEVEL, ZOOKEEPER};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use pb::from_leader::Body;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// How long a hello waits for this coordinator to begin leading, if no other is known to lead.
const ELECTION_WAIT: Duration = Duration::from_millis(200);
/// Messages that wait for the server to read them.
const OUTGOING_MAX: usize = 16;
/// A tree is sent in parts of this size, so that consensus gets its threads back between them.
const CHUNK_BYTES: usize = 128 << 10;

type ToServer = mpsc::Sender<Result<pb::FromLeader, Status>>;

#[tonic::async_trait]
impl pb::ensemble_server::Ensemble for EnsembleGrpc {
    type AttachStream = LeaderMessages;

    async fn attach(
        &self,
        request: Request<Streaming<pb::ToLeader>>,
    ) -> Result<Response<LeaderMessages>, Status> {
        let incoming = request
            .into_inner()
            .take_while(|message| std::future::ready(message.is_ok()));
        Ok(Response::new(self.0.attach(
            incoming.filter_map(|message| std::future::ready(message.ok())),
        )))
    }
}

impl EnsembleService {
    /// Serves a stream, which comes over gRPC or from this coordinator's own server.
    pub(crate) fn attach(
        self: &Arc<Self>,
        incoming: impl Stream<Item = pb::ToLeader> + Send + Unpin + 'static,
    ) -> LeaderMessages {
        let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
        if let Some(context) = self.context.get().and_then(std::sync::Weak::upgrade) {
            let service = Arc::clone(self);
            // On the caller's runtime: the own server's submissions then reach the queue with one change of threads.
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = outgoing.closed() => {}
                    result = service.serve(&context, incoming, &outgoing) => if let Err(status) = result {
                        let _ = outgoing.try_send(Err(status));
                    },
                }
            });
        }
        ReceiverStream::new(messages).boxed()
    }

    async fn serve(
        &self,
        context: &LeaderContext,
        mut incoming: impl Stream<Item = pb::ToLeader> + Unpin,
        outgoing: &ToServer,
    ) -> Result<(), Status> {
        let Some(pb::to_leader::Body::Hello(hello)) = incoming.next().await.and_then(|first| first.body)
        else {
            return Err(Status::invalid_argument("the stream does not begin with a hello"));
        };
        let Some(term) = self.admit(context, &hello).await? else {
            let leader = context.raft.watch_leadership().borrow().leader;
            let leader_rpc = leader
                .and_then(|id| context.raft.member_addr(id))
                .unwrap_or_default()
                .rpc;
            return send(outgoing, Body::Redirect(pb::Redirect { leader_rpc })).await;
        };
        send(outgoing, Body::Attached(pb::Attached::default())).await?;
        // A server has one heartbeat under way.
        let (heartbeats, unanswered) = mpsc::channel(1);
        let forwarding = async {
            while let Some(message) = incoming.next().await {
                let is_accepted = match message.body {
                    // Origin 0 is the leader's own.
                    Some(pb::to_leader::Body::Submission(submission)) if submission.origin != 0 => {
                        term.submissions.send(submission).await.is_ok()
                    }
                    Some(pb::to_leader::Body::Heartbeat(heartbeat)) => {
                        heartbeats.send(heartbeat).await.is_ok()
                    }
                    _ => false,
                };
                if !is_accepted {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            () = term.submissions.closed() => Ok(()),
            () = forwarding => Ok(()),
            result = answer_heartbeats(context, &term, unanswered, outgoing) => result,
            result = self.send_batches(context, hello.subscription, outgoing) => result,
        }
    }

    /// The current term, or `None` if this coordinator does not lead.
    async fn admit(&self, context: &LeaderContext, hello: &pb::Hello) -> Result<Option<LeaderTerm>, Status> {
        if hello.cluster_name != self.cluster_name {
            return Err(Status::permission_denied(format!(
                "the coordinators belong to cluster '{}', but this process to '{}' (high-availability.cluster-id)",
                self.cluster_name, hello.cluster_name
            )));
        }
        // Coordinators may differ while the setting is rolled out.
        let is_gateway = hello.subscription.is_some();
        if is_gateway && self.requires_sasl && !hello.requires_sasl {
            return Err(Status::permission_denied(
                "the coordinators require SASL of their clients, and this gateway does not: set 'zookeeper.sasl.required' and \
                 'zookeeper.sasl.jaas-file' as they do",
            ));
        }
        let (is_founded, level) = {
            let state = context.raft.state();
            (state.cluster.is_some(), state.feature_level.max(FIRST_LEVEL))
        };
        if is_founded && level < ZOOKEEPER {
            return Err(Status::failed_precondition(format!(
                "ZooKeeper's protocol needs feature level {ZOOKEEPER}, and the cluster has level {level}: run `holdfast \
                 features enable`"
            )));
        }
        let (mut terms, mut leadership) = (self.term.subscribe(), context.raft.watch_leadership());
        tokio::select! {
            biased;
            term = async { terms.wait_for(Option::is_some).await.ok().and_then(|term| term.clone()) } => Ok(term),
            _ = async { leadership.wait_for(|now| now.leader.is_some() && !now.is_leader).await.is_ok() } => Ok(None),
            () = tokio::time::sleep(ELECTION_WAIT) => Ok(None),
        }
    }

    /// Keeps a gateway's tree up to date.
    async fn send_batches(
        &self,
        context: &LeaderContext,
        subscription: Option<pb::Subscription>,
        outgoing: &ToServer,
    ) -> Result<(), Status> {
        let Some(subscription) = subscription else {
            return std::future::pending().await;
        };
        // The gateway may be ahead of what a new leader has applied so far, and of a leader that has been replaced.
        context
            .raft
            .read_index()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let committed = context.raft.state().zookeeper.position();
        let mut history = self.history.subscribe();
        let caught_up = history
            .wait_for(|history| history.tree.position() >= committed)
            .await;
        let mut sent = caught_up
            .is_ok_and(|history| history.continues(&subscription))
            .then_some(subscription.position);
        let mut transfer = None;
        loop {
            let batches = sent.and_then(|position| history.borrow_and_update().after(position, OUTGOING_MAX));
            match batches {
                None => {
                    let (tree, begun) = history.borrow_and_update().begin_transfer();
                    transfer = Some(begun);
                    send_tree(&tree, outgoing).await?;
                    sent = Some(tree.position());
                }
                Some(batches) if batches.is_empty() => {
                    drop(transfer.take());
                    history.changed().await.map_err(|_| stream_closed())?;
                }
                Some(batches) => {
                    sent = sent.map(|position| position + batches.len() as u64);
                    for batch in batches {
                        send(outgoing, Body::Batch(batch)).await?;
                    }
                }
            }
        }
    }
}

/// A session is renewed only after a quorum has confirmed that this coordinator still leads. A later leader begins its
/// timeouts after that.
async fn answer_heartbeats(
    context: &LeaderContext,
    term: &LeaderTerm,
    mut unanswered: mpsc::Receiver<pb::Heartbeat>,
    outgoing: &ToServer,
) -> Result<(), Status> {
    while let Some(heartbeat) = unanswered.recv().await {
        context
            .raft
            .read_index()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let ack = {
            let state = context.raft.state();
            if state.epoch() != term.epoch {
                break;
            }
            pb::HeartbeatAck {
                id: heartbeat.id,
                position: state.zookeeper.position(),
                expired: term.sessions.renew(&state.zookeeper, &heartbeat.sessions),
                members: Vec::new(),
            }
        };
        send(outgoing, Body::HeartbeatAck(ack)).await?;
    }
    Ok(())
}

async fn send_tree(tree: &DataTree, outgoing: &ToServer) -> Result<(), Status> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    for record in tree.records() {
        bytes += record.encoded_len();
        records.push(record);
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            send(
                outgoing,
                Body::Tree(pb::TreeChunk {
                    records: std::mem::take(&mut records),
                    is_last: false,
                }),
            )
            .await?;
            tokio::task::yield_now().await;
        }
    }
    send(
        outgoing,
        Body::Tree(pb::TreeChunk {
            records,
            is_last: true,
        }),
    )
    .await
}

async fn send(outgoing: &ToServer, body: Body) -> Result<(), Status> {
    outgoing
        .send(Ok(pb::FromLeader { body: Some(body) }))
        .await
        .map_err(|_| stream_closed())
}

fn stream_closed() -> Status {
    Status::cancelled("the stream is closed")
}
