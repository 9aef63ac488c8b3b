//! The gRPC server for openraft's incoming messages. It checks the caller, passes the message to openraft, and records a
//! first vote or entry in the identity file before it responds.

use crate::codec::{
    RaftDecodeError, append_from, append_result_to, dir_from, dir_to, log_id_to, meta_from, transfer_from,
    vote_from, vote_request_from, vote_response_to, vote_to,
};
use crate::core::{RaftCore, describe, is_formed};
use crate::net::snapshot::{next_chunk, receive};
use crate::reversion::TermStarts;
use crate::types::{DirId, TypeConfig, Vote};
use futures::{Stream, StreamExt};
use holdfast_common::inject::{self, points};
use holdfast_common::limits::RPC_DEADLINE;
use holdfast_proto::raft as pb;
use holdfast_proto::raft::raft_server::Raft as RaftService;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendResult, TransferLeaderError};
use prost::bytes::Bytes;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::{Request, Response, Status, Streaming};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct RaftGrpcService {
    pub(crate) core: Arc<RaftCore>,
}

fn invalid(error: &RaftDecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn fatal(error: &Fatal<TypeConfig>) -> Status {
    Status::unavailable(format!("consensus has stopped here: {}", describe(error)))
}

/// What the caller sees when an answer is lost at a crash point: as if the connection had broken.
fn cut_off(error: std::io::Error) -> Status {
    Status::unavailable(error.to_string())
}

fn raft_fatal(error: RaftError<TypeConfig>) -> Status {
    match error {
        RaftError::Fatal(error) => fatal(&error),
        RaftError::APIError(never) => match never {},
    }
}

impl RaftGrpcService {
    /// Refuses requests from another cluster or an outdated build, for another coordinator, for another directory, or for a log
    /// that has gone back.
    ///
    /// The caller's directory id is not checked. A coordinator that has missed a replacement knows only the old one and must
    /// still follow the new one. Raft itself rejects a removed member.
    fn admit(&self, caller: Option<&pb::Caller>) -> Result<(), Status> {
        let refuse = |text: String| Err(Status::failed_precondition(text));
        let Some(caller) = caller else {
            return Err(Status::invalid_argument(
                "the request does not identify its caller",
            ));
        };
        let core = &self.core;
        let me = core.id();
        if caller.cluster_name != core.config.cluster_name {
            return refuse(format!(
                "this coordinator belongs to cluster '{}', not to '{}'",
                core.config.cluster_name, caller.cluster_name
            ));
        }
        if caller.to != me {
            return refuse(format!("this is coordinator {me}, not {}", caller.to));
        }
        if let Some(known) = core.identity.cluster_id()
            && !caller.cluster_id.is_empty()
            && caller.cluster_id.as_ref() != known.to_bytes()
        {
            return refuse(format!(
                "this coordinator belongs to cluster {known}, and the caller to another cluster"
            ));
        }
        let in_force = core.view.state.load().feature_level;
        // Below the floor, the coordinators of an old release still lead.
        if caller.feature_level < in_force && in_force >= crate::floor::level(core) {
            let from = caller.from;
            return refuse(format!(
                "the cluster has enabled feature level {in_force}: upgrade coordinator {from}"
            ));
        }
        core.admit_log(caller)?;
        let to_dir = dir_from(&caller.to_dir).map_err(|e| invalid(&e))?;
        if to_dir != DirId::default() && to_dir != core.identity.dir() {
            return refuse(format!(
                "coordinator {me} has lost its data directory: run `{}`",
                core.config.replace_command()
            ));
        }
        Ok(())
    }

    /// What was just answered is in the log; from now on an empty log means a lost one.
    fn record_joined(&self) -> Result<(), Status> {
        if self.core.identity.joined() {
            return Ok(());
        }
        self.core.identity.set_joined().map_err(|error| {
            self.core
                .fail(format!("failed to write the identity file: {error}"));
            Status::unavailable("failed to write the identity file")
        })
    }

    fn record_leader(&self, vote: &Vote) {
        if vote.committed {
            self.core.record_leader_contact(vote.leader_id);
        }
    }

    /// Answers a heartbeat.
    ///
    /// openraft's response waits behind the installation of a snapshot, and for the disk after a change of the leader, so this
    /// coordinator would look dead. But the leader's lease and its linearizable reads only need to know that this coordinator
    /// has not voted for a newer leader. That needs no disk, so the response goes out once consensus has accepted the message.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<pb::AppendResponse, Status> {
        self.core.work.record_commit(request.leader_commit.as_ref());
        self.record_leader(&request.vote);
        let (vote, prev) = (request.vote, request.prev_log_id);
        let (sender, accepted) = tokio::sync::oneshot::channel();
        let poll_once = async {
            let poll_once = move |state: &openraft::RaftState<TypeConfig>| {
                let follows = *state.vote_ref() == vote && state.log_ids.last().copied() >= prev;
                // The receiver is gone if openraft has already responded.
                let _ = sender.send(follows);
            };
            self.core
                .raft
                .external_request(poll_once)
                .await
                .map_err(|e| fatal(&e))?;
            accepted
                .await
                .map_err(|_| Status::unavailable("consensus has stopped here"))
        };
        let appending = self.core.raft.append_entries(request);
        tokio::pin!(appending);
        // The first vote or entry is recorded in the identity file, which must not be durable before the log.
        if self.core.identity.joined() {
            // Biased, so that the responses are polled in the order of their requests.
            tokio::select! {
                biased;
                answer = &mut appending => return self.heartbeat_answer(answer),
                follows = poll_once => if follows? {
                    return Ok(append_result_to(&Ok(None)));
                },
            }
        }
        self.heartbeat_answer(appending.await)
    }

    fn heartbeat_answer(
        &self,
        answer: Result<AppendResult<TypeConfig>, RaftError<TypeConfig>>,
    ) -> Result<pb::AppendResponse, Status> {
        let result = answer.map_err(raft_fatal)?;
        self.record_joined()?;
        Ok(append_result_to(&result))
    }
}

#[tonic::async_trait]
impl RaftService for RaftGrpcService {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<pb::AppendResponse, Status>> + Send>>;

    async fn vote(&self, request: Request<pb::VoteRequest>) -> RpcResult<pb::VoteResponse> {
        let request = request.into_inner();
        self.admit(request.caller.as_ref())?;
        let mut request = vote_request_from(request).map_err(|e| invalid(&e))?;
        // openraft ignores its lease for a candidate that its current leader has named. That is right for every candidate, which
        // has passed a pre-vote in which a majority has applied our own timeouts.
        request.leadership_transfer_from = Some(self.core.current_vote().await.map_err(|e| fatal(&e))?);
        let answer = self.core.raft.vote(request).await.map_err(raft_fatal)?;
        self.record_joined()?;
        inject::point(points::RAFT_VOTE_ANSWER).map_err(cut_off)?;
        Ok(Response::new(vote_response_to(&answer)))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> RpcResult<pb::VoteResponse> {
        let request = request.into_inner();
        self.admit(request.caller.as_ref())?;
        let caller = request.caller.clone().unwrap_or_default();
        let dir = dir_from(&caller.from_dir).map_err(|e| invalid(&e))?;
        let request = vote_request_from(request).map_err(|e| invalid(&e))?;
        let (term, last) = (request.vote.leader_id.term, request.last_log_id);
        if self
            .core
            .peers
            .witness
            .lock()
            .has_seen_further(caller.from, dir, term, last)
        {
            return Err(Status::unavailable(
                "the candidate's log was seen at a later position",
            ));
        }
        if self.core.misses_torn_entry(last) {
            return Err(Status::unavailable(
                "the candidate's log is missing an entry that this coordinator has lost with a torn tail",
            ));
        }
        let answer = self.core.pre_vote(&request).await.map_err(|e| fatal(&e))?;
        Ok(Response::new(vote_response_to(&answer)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> RpcResult<pb::TransferLeaderResponse> {
        use pb::transfer_leader_response::Result as Wire;
        let request = request.into_inner();
        self.admit(request.caller.as_ref())?;
        let request = transfer_from(request).map_err(|e| invalid(&e))?;
        self.core.record_transfer(*request.from_leader().leader_id());
        let answer = self
            .core
            .raft
            .handle_transfer_leader(request)
            .await
            .map_err(|e| fatal(&e))?;
        let result = match answer {
            Ok(()) => Wire::Accepted(pb::Blank {}),
            Err(TransferLeaderError::VoteChanged { actual, .. }) => Wire::VoteChanged(vote_to(&actual)),
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => Wire::LogNotFlushed(pb::Matched {
                log_id: actual.as_ref().map(log_id_to),
            }),
        };
        Ok(Response::new(pb::TransferLeaderResponse { result: Some(result) }))
    }

    async fn append(&self, request: Request<Streaming<pb::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        let mut incoming = request.into_inner();
        let first = tokio::time::timeout(RPC_DEADLINE, incoming.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no first message"))??
            .ok_or_else(|| Status::invalid_argument("an empty stream"))?;
        let dir = self.core.identity.dir();
        self.admit(first.caller.as_ref())?;
        let heartbeat = first.heartbeat;
        let first = append_from(first).map_err(|e| invalid(&e))?;
        self.core.admit_entries(&first)?;
        if heartbeat {
            let answer = futures::stream::iter([self.heartbeat(first).await]);
            return Ok(Response::new(Box::pin(answer)));
        }
        let contact = self.clone();
        // Whether the answer that comes next is one to entries, and not to a heartbeat: for the crash point alone.
        let carried = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&carried);
        // A message that does not decode, or that would be refused by now, ends the stream: the caller opens another one.
        let rest = incoming.scan(Arc::clone(&self.core), move |core, message| {
            let request = message.ok().and_then(|m| append_from(m).ok());
            std::future::ready(
                request.filter(|request| core.identity.dir() == dir && core.admit_entries(request).is_ok()),
            )
        });
        let requests = futures::stream::once(async move { first })
            .chain(rest)
            .inspect(move |request| {
                contact.core.work.record_commit(request.leader_commit.as_ref());
                contact.record_leader(&request.vote);
                if !request.entries.is_empty() {
                    noted.store(true, Ordering::Relaxed);
                }
            });
        let server = self.clone();
        let answers = self.core.raft.stream_append(requests).map(move |result| {
            let result = result.map_err(|e| fatal(&e))?;
            server.record_joined()?;
            if carried.swap(false, Ordering::Relaxed) {
                inject::point(points::RAFT_REPLICATED).map_err(cut_off)?;
            }
            Ok(append_result_to(&result))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> RpcResult<pb::SnapshotResponse> {
        let mut incoming = request.into_inner();
        let first = next_chunk(&mut incoming)
            .await?
            .ok_or_else(|| Status::invalid_argument("no snapshot"))?;
        self.admit(first.caller.as_ref())?;
        let vote = vote_from(first.vote).map_err(|e| invalid(&e))?;
        let meta = meta_from(first.meta).map_err(|e| invalid(&e))?;
        let term_starts = Vec::from_iter(TermStarts::decode(&first.term_starts));
        let history = term_starts.iter().copied().chain(meta.last_log_id);
        self.core.admit_history(vote.leader_id, history)?;
        self.record_leader(&vote);
        let snapshot = receive(&self.core.view.snapshots, meta, first.total_bytes, &mut incoming).await?;
        let answer = self
            .core
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(|e| fatal(&e))?;
        self.record_joined()?;
        if answer.vote == vote {
            self.core.view.term_starts.record(term_starts);
        }
        Ok(Response::new(pb::SnapshotResponse {
            vote: Some(vote_to(&answer.vote)),
        }))
    }

    async fn probe(&self, request: Request<pb::ProbeRequest>) -> RpcResult<pb::ProbeResponse> {
        let request = request.into_inner();
        let core = &self.core;
        if request.cluster_name != core.config.cluster_name {
            let text = format!(
                "coordinator {} at this address belongs to cluster '{}', not to '{}'",
                core.id(),
                core.config.cluster_name,
                request.cluster_name
            );
            return Err(Status::failed_precondition(text));
        }
        core.on_log_report(request.from, request.log.as_ref());
        let metrics = core.raft_metrics();
        let membership = metrics.membership_config.membership();
        let prober = membership.get_node(&request.from);
        let initialized = is_formed(membership);
        let cluster_id = core.identity.cluster_id();
        Ok(Response::new(pb::ProbeResponse {
            cluster_name: core.config.cluster_name.clone(),
            cluster_id: cluster_id.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.to_bytes())),
            node_id: core.id(),
            peers_hash: crate::identity::peers_hash(&core.config.peers),
            pristine: !initialized && !core.identity.joined(),
            initialized,
            knows_prober: prober.is_some(),
            prober_dir: prober.map_or_else(Bytes::new, |node| dir_to(node.dir)),
            leader: metrics.current_leader.unwrap_or(0),
            dir: dir_to(core.identity.dir()),
            rest: core
                .config
                .peers
                .get(&core.config.id)
                .map_or_else(String::new, |own| own.rest.clone()),
            feature_level: core.config.feature_level,
            health: Some(core.own_health()),
            log: core.log_report(request.from),
            is_upgrading: holdfast_runtime::security::exposure::is_upgrading(),
        }))
    }

    async fn compare_digest(
        &self,
        request: Request<pb::CompareDigestRequest>,
    ) -> RpcResult<pb::CompareDigestResponse> {
        let request = request.into_inner();
        self.admit(request.caller.as_ref())?;
        let caller = request.caller.unwrap_or_default();
        let (from, dir) = (caller.from, dir_from(&caller.from_dir).map_err(|e| invalid(&e))?);
        crate::removal::require_member(&self.core.view.membership.load(), from, dir)?;
        Ok(Response::new(crate::digests::compare(
            &self.core,
            from,
            &request.digests,
        )))
    }
}
