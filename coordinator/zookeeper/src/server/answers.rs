//! Gives each request its place among the replies and events of its connection, and sends them in that order.
//!
//! A read gets its place, its tree and its watch at one moment: after the connection's earlier writes are applied, and before its
//! next one is. Its reply may leave later, because it needs a lease, room in the output and, if it is costly, a turn.

use super::ServerContext;
use super::connection::{ClientConnection, PendingKind, PendingRequest};
use super::costly::{CostlyQuery, CostlyRead, LIST_CHILDREN_MAX, TurnState};
use super::output::SHARED_BYTES_MIN;
use super::requests::{REPLY_BYTES_MAX, REQUESTS_MAX};
use holdfast_tree::wire::{self, ReadRequest, Reply, ReplyResult, SplitReply, WatchEvent};
use holdfast_tree::{DataTree, OperationResult, WatchTable};

/// What has its place, and is not in the output yet.
#[allow(clippy::large_enum_variant, reason = "most are replies")]
pub(super) enum QueuedAnswer {
    Event(WatchEvent),
    Reply {
        xid: i32,
        zxid: i64,
        begun_ms: u64,
        body: AnswerBody,
    },
}

pub(super) enum AnswerBody {
    Whole(ReplyResult),
    Split(SplitReply),
    Costly(Box<CostlyRead>),
}

impl ClientConnection {
    fn queue_reply(&mut self, request: &PendingRequest, zxid: i64, body: AnswerBody) {
        // A costly read keeps its request.
        if !matches!(body, AnswerBody::Costly(_)) {
            self.request_bytes -= request.bytes;
        }
        self.answers.push_back(QueuedAnswer::Reply {
            xid: request.xid,
            zxid,
            begun_ms: request.begun_ms,
            body,
        });
    }

    /// Whether a request waits in front of the next write.
    pub(super) fn has_read_first(&self) -> bool {
        let is_read = |request: &PendingRequest| !matches!(request.kind, PendingKind::Write);
        self.pending.front().is_some_and(is_read)
    }

    /// The first pending request, a write, is applied.
    pub(super) fn on_write_result(&mut self, applied: &OperationResult) {
        debug_assert!(
            !self.has_read_first(),
            "a read is evaluated before the next write"
        );
        if let Some(write) = self.pending.pop_front() {
            self.writes -= 1;
            self.queue_reply(&write, applied.zxid, AnswerBody::Whole(applied.result.clone()));
        }
    }

    /// Lets a ping overtake writes that are so slow that the client would give up its connection. Returns whether there is one.
    ///
    /// ZooKeeper answers in order, and its C client before 3.4.7 relies on that. So this waits for half of the session's timeout.
    pub(super) fn queue_overdue_ping(&mut self, now_ms: u64, zxid: i64) -> bool {
        if now_ms < self.sent_ms + self.session_ms() / 2 || !self.answers.is_empty() {
            return false;
        }
        let is_ping = |request: &PendingRequest| matches!(request.kind, PendingKind::Ping);
        let position = self.pending.iter().position(is_ping);
        let Some(ping) = position.and_then(|position| self.pending.remove(position)) else {
            return false;
        };
        self.queue_reply(&ping, zxid, AnswerBody::Whole(Ok(Reply::Empty)));
        true
    }
}

impl ServerContext {
    /// Evaluates the requests in front of the connection's next write, on the newest tree.
    ///
    /// If that write is being applied, `before_write` is the tree just before it. That tree also serves a `sync`, because the
    /// write was submitted after the `sync` had arrived.
    pub(super) fn evaluate_reads(
        &mut self,
        connection: &mut ClientConnection,
        before_write: Option<&DataTree>,
    ) {
        let tree = before_write.unwrap_or(&self.tree);
        while let Some(mut request) = connection.pending.pop_front() {
            let body = match std::mem::replace(&mut request.kind, PendingKind::Write) {
                PendingKind::Write => return connection.pending.push_front(request),
                waiting @ PendingKind::Sync { heartbeat, .. }
                    if before_write.is_none() && !self.heartbeats.is_confirmed(heartbeat) =>
                {
                    request.kind = waiting;
                    self.awaiting_heartbeat.insert(connection.id);
                    return connection.pending.push_front(request);
                }
                PendingKind::Sync { path, .. } => AnswerBody::Whole(Ok(Reply::Path(path))),
                PendingKind::Ping => AnswerBody::Whole(Ok(Reply::Empty)),
                PendingKind::Known(result) => AnswerBody::Whole(result),
                PendingKind::Read(read) => evaluate(&mut self.watches, tree, connection, read, request.bytes),
            };
            connection.queue_reply(&request, tree.zxid(), body);
        }
    }

    /// Moves answers into the output, as far as that has room and none has to wait for its turn.
    pub(super) fn send_answers(&mut self, connection: &mut ClientConnection) {
        while connection.output.len() < REPLY_BYTES_MAX && self.send_next(connection) {}
        if connection.answers.is_empty() {
            connection.answers.shrink_to(REQUESTS_MAX);
        }
    }

    /// Returns false if there is no answer, or it waits for its turn.
    pub(super) fn send_next(&mut self, connection: &mut ClientConnection) -> bool {
        if let Some(QueuedAnswer::Reply {
            body: AnswerBody::Costly(_),
            ..
        }) = connection.answers.front()
            && !self.take_turn(connection)
        {
            return false;
        }
        match connection.answers.pop_front() {
            None => return false,
            Some(QueuedAnswer::Event(event)) => event.encode(&mut connection.output.tail),
            Some(QueuedAnswer::Reply {
                xid,
                zxid,
                begun_ms,
                body,
            }) => {
                self.encode_answer(connection, xid, zxid, body);
                self.latency.add(self.now_ms - begun_ms);
            }
        }
        self.counters.packets_sent += 1;
        true
    }

    fn encode_answer(&mut self, connection: &mut ClientConnection, xid: i32, zxid: i64, body: AnswerBody) {
        match body {
            AnswerBody::Whole(result) => wire::encode_reply(xid, zxid, &result, &mut connection.output.tail),
            AnswerBody::Split(reply) => connection.output.push_split(xid, zxid, reply),
            AnswerBody::Costly(read) => {
                connection.request_bytes -= read.request_bytes;
                let bytes_before = connection.output.len();
                let body = self.compute(connection, *read);
                self.encode_answer(connection, xid, zxid, body);
                self.turns.add_work(connection.output.len() - bytes_before);
                debug_assert_eq!(connection.turn, TurnState::Idle, "a turn serves one read");
            }
        }
    }
}

/// Sets a read's watches, and queues the events that it fires.
fn evaluate(
    watches: &mut WatchTable,
    tree: &DataTree,
    connection: &mut ClientConnection,
    request: ReadRequest,
    request_bytes: usize,
) -> AnswerBody {
    let costly = |query| {
        AnswerBody::Costly(Box::new(CostlyRead {
            tree: tree.clone(),
            query,
            request_bytes,
        }))
    };
    let has_stat = matches!(request, ReadRequest::GetChildren2 { .. });
    match request {
        ReadRequest::GetChildren { path, watch } | ReadRequest::GetChildren2 { path, watch } => {
            match watches.watch_children(tree, &connection.reader(), &path, watch) {
                Ok(stat) if stat.num_children > LIST_CHILDREN_MAX => {
                    costly(CostlyQuery::Children { path, stat, has_stat })
                }
                Ok(stat) => AnswerBody::Split(SplitReply {
                    count: stat.num_children,
                    payload: tree.encode_children(&path),
                    stat: has_stat.then_some(stat),
                }),
                Err(error) => AnswerBody::Whole(Err(error)),
            }
        }
        ReadRequest::GetAcl { .. }
        | ReadRequest::GetEphemerals { .. }
        | ReadRequest::GetAllChildrenNumber { .. }
        | ReadRequest::MultiRead(_) => costly(CostlyQuery::Other(request)),
        // For all other requests, the size of the request bounds the work.
        _ => {
            let mut fired = Vec::new();
            let result = watches.read(tree, &connection.reader(), &request, &mut fired);
            connection
                .answers
                .extend(fired.into_iter().map(QueuedAnswer::Event));
            match result {
                Ok(Reply::Data {
                    data: Some(payload),
                    stat,
                }) if payload.len() >= SHARED_BYTES_MIN => AnswerBody::Split(SplitReply {
                    count: stat.data_length,
                    payload,
                    stat: Some(stat),
                }),
                result => AnswerBody::Whole(result),
            }
        }
    }
}
