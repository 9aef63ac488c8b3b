//! The requests of an open connection, in their order: writes are submitted, and the others are answered here.

use super::connection::{ClientConnection, NextFrame, PendingWrite};
use super::{ServerContext, ServerCore};
use bytes::{Buf, Bytes};
use holdfast_common::inject::{self, bugs};
use holdfast_tree::wire::opcode::{AUTH, GET_ALL_CHILDREN_NUMBER, GET_EPHEMERALS, MULTI_READ, SASL, SYNC};
use holdfast_tree::wire::{self, ClientRequest, ErrorCode, FRAME_BYTES_MAX, ReadRequest, Reply, ReplyResult};
use holdfast_tree::{TreeReader, WatchTable, acl};

/// No further request is answered while the client has not read this many bytes.
pub(super) const REPLY_BYTES_MAX: usize = 256 << 10;
/// A connection has at most so many writes under way, and no more than these bytes before its last one. The others get their
/// turn meanwhile.
const WRITES_MAX: usize = 1_000;
const WRITE_BYTES_MAX: usize = 256 << 10;
/// The paths of all watches may take this many bytes for each watch that `zookeeper.max-watches` allows.
const WATCH_PATH_BYTES: usize = 256;
/// Replies and events that all clients together have not read.
pub(super) const UNSENT_BYTES_MAX: usize = 512 << 20;
/// They are added up at every tick, and whenever this many bytes of replies were produced.
pub(super) const UNSENT_CHECK_BYTES: usize = 16 << 20;

impl ServerContext {
    pub(super) fn advance_requests(&mut self, connection: &mut ClientConnection) {
        if !connection.is_open() || !self.check_lease(connection) {
            return;
        }
        let answered_before = self.counters.packets_sent;
        if let Some(response) = connection.connect_response.take() {
            connection.output.extend_from_slice(&response);
            self.counters.packets_sent += 1;
        }
        self.answer_writes(connection);
        while connection.is_open()
            && !connection.must_yield
            && connection.output.len() < REPLY_BYTES_MAX
            && self.begin_next(connection)
        {}
        // A client whose requests queue up here cannot be heard, but is not idle.
        if self.counters.packets_sent > answered_before && !connection.input.is_empty() {
            self.heartbeats.on_activity(connection, self.now_ms);
        }
    }

    /// Whether the session may be answered. If it may not and has to be, it waits for a heartbeat.
    fn check_lease(&mut self, connection: &mut ClientConnection) -> bool {
        if self.now_ms < connection.lease_until_ms || inject::bug(bugs::ZOOKEEPER_PING_WITHOUT_LEADER) {
            return true;
        }
        let has_work = connection.connect_response.is_some()
            || !connection.results.is_empty()
            || !matches!(connection.next_frame(), NextFrame::Incomplete);
        if has_work && self.awaiting_heartbeat.insert(connection.id) {
            self.heartbeats.on_activity(connection, self.now_ms);
            self.heartbeats.request();
        }
        false
    }

    /// Whether the client should try another server, while its session can still be renewed there.
    pub(super) fn is_unconfirmed_for_too_long(&self, connection: &ClientConnection) -> bool {
        let is_overdue = |since_ms: u64| self.now_ms >= since_ms + connection.lease_ms();
        connection.unconfirmed_since_ms.is_some_and(is_overdue)
            && !inject::bug(bugs::ZOOKEEPER_PING_WITHOUT_LEADER)
    }

    /// Sends the replies to the writes that are applied.
    pub(super) fn answer_writes(&mut self, connection: &mut ClientConnection) {
        while let Some(applied) = connection.results.pop_front() {
            let Some(write) = connection.writes.pop_front() else {
                break;
            };
            connection.write_bytes -= write.bytes;
            wire::encode_reply(write.xid, applied.zxid, &applied.result, &mut connection.output);
            self.count_reply(self.now_ms - write.submitted_ms);
        }
    }

    /// Begins the request at the front of the input. Returns false if there is none, or it must wait.
    fn begin_next(&mut self, connection: &mut ClientConnection) -> bool {
        let frame_bytes = match connection.next_frame() {
            NextFrame::Incomplete => return false,
            NextFrame::Complete(bytes) => bytes,
            NextFrame::InvalidLength(prefix) => {
                let bytes = i32::from_be_bytes(prefix);
                self.refuse(
                    connection,
                    format_args!("a request has {bytes} bytes, and the limit is {FRAME_BYTES_MAX}"),
                );
                return false;
            }
        };
        let Some(opcode) = connection.next_opcode(frame_bytes) else {
            self.refuse(
                connection,
                format_args!("a request of {frame_bytes} bytes has no header"),
            );
            return false;
        };
        let lacks_sasl =
            self.settings.requires_sasl && !matches!(opcode, AUTH | SASL) && !connection.has_identity("sasl");
        let is_write = wire::is_write(opcode);
        let may_begin = match is_write {
            true => self.may_write(connection),
            false => connection.writes.is_empty() && (opcode != SYNC || self.is_synced(connection)),
        };
        if !may_begin {
            return !is_write
                && inject::bug(bugs::ZOOKEEPER_WRITE_OVERTAKES_READ)
                && self.overtake(connection, frame_bytes);
        }
        let mut body = connection.take_frame(frame_bytes);
        let xid = body.get_i32();
        self.counters.packets_received += 1;
        if lacks_sasl {
            self.reply(connection, xid, &Err(ErrorCode::SessionClosedRequireSasl));
            self.refuse(
                connection,
                format_args!("the client has not authenticated (zookeeper.sasl.required)"),
            );
        } else if is_write {
            self.submit(connection, xid, body);
        } else {
            self.answer(connection, xid, body);
            // For all other requests, the size of the request or of its reply bounds the work.
            connection.must_yield = matches!(opcode, GET_ALL_CHILDREN_NUMBER | GET_EPHEMERALS | MULTI_READ);
        }
        true
    }

    fn may_write(&mut self, connection: &ClientConnection) -> bool {
        if connection.writes.len() >= WRITES_MAX || connection.write_bytes >= WRITE_BYTES_MAX {
            return false;
        }
        if !self.outbox.has_space() && !self.awaiting_space.contains(&connection.id) {
            self.awaiting_space.push_back(connection.id);
        }
        self.outbox.has_space()
    }

    fn submit(&mut self, connection: &mut ClientConnection, xid: i32, body: Bytes) {
        connection.writes.push_back(PendingWrite {
            xid,
            bytes: body.len(),
            submitted_ms: self.now_ms,
        });
        connection.write_bytes += body.len();
        self.outbox.push_write(connection, body);
    }

    /// The seeded bug: the write behind a waiting read is submitted, and the read is put behind it.
    fn overtake(&mut self, connection: &mut ClientConnection, read_bytes: usize) -> bool {
        let read_end = 4 + read_bytes;
        let mut next = &connection.input[read_end..];
        match (next.try_get_u32(), next.try_get_i32(), next.try_get_i32()) {
            (Ok(bytes), Ok(_), Ok(opcode)) if wire::is_write(opcode) && next.len() + 8 >= bytes as usize => {
                let write_end = read_end + 4 + bytes as usize;
                connection.input[..write_end].rotate_left(read_end);
                true
            }
            _ => false,
        }
    }

    /// Whether the tree has all that was committed when this `sync` was first looked at.
    fn is_synced(&mut self, connection: &mut ClientConnection) -> bool {
        let heartbeat = *connection
            .sync_heartbeat
            .get_or_insert_with(|| self.heartbeats.request());
        let is_confirmed = self.heartbeats.is_confirmed(heartbeat);
        match is_confirmed {
            true => connection.sync_heartbeat = None,
            false => drop(self.awaiting_heartbeat.insert(connection.id)),
        }
        is_confirmed
    }

    fn answer(&mut self, connection: &mut ClientConnection, xid: i32, body: Bytes) {
        let result = match ClientRequest::decode(body) {
            Ok(ClientRequest::Read(read)) => self.read(connection, &read),
            Ok(ClientRequest::Ping) => Ok(Reply::Empty),
            Ok(ClientRequest::Sync { path }) => Ok(Reply::Path(path)),
            Ok(ClientRequest::WhoAmI) => Ok(Reply::Identities(acl::client_info(&connection.identities))),
            Ok(ClientRequest::Auth { scheme, credentials }) => {
                return self.add_auth(connection, xid, &scheme, &credentials);
            }
            Ok(ClientRequest::Sasl { token }) => return self.continue_sasl(connection, xid, &token),
            Ok(ClientRequest::Reconfig) => Err(ErrorCode::ReconfigDisabled),
            Ok(ClientRequest::Unknown(_) | ClientRequest::Write(_)) => Err(ErrorCode::Unimplemented),
            Err(_) => Err(ErrorCode::Marshalling),
        };
        self.reply(connection, xid, &result);
    }

    fn read(&mut self, connection: &mut ClientConnection, request: &ReadRequest) -> ReplyResult {
        let reader = TreeReader {
            connection: connection.id,
            session: connection.session,
            identities: &connection.identities,
        };
        let mut fired = Vec::new();
        let result = self.watches.read(&self.tree, &reader, request, &mut fired);
        for event in &fired {
            event.encode(&mut connection.output);
        }
        self.counters.packets_sent += fired.len() as u64;
        result
    }

    pub(super) fn reply(&mut self, connection: &mut ClientConnection, xid: i32, result: &ReplyResult) {
        wire::encode_reply(xid, self.tree.zxid(), result, &mut connection.output);
        self.count_reply(0);
    }

    fn count_reply(&mut self, latency_ms: u64) {
        self.counters.packets_sent += 1;
        let latency = &mut self.latency;
        latency.requests += 1;
        latency.total_ms += latency_ms;
        latency.min_ms = Some(latency.min_ms.map_or(latency_ms, |min_ms| min_ms.min(latency_ms)));
        latency.max_ms = latency.max_ms.max(latency_ms);
    }
}

impl ServerCore {
    /// Closes the connection with the most unsent bytes while there are too many.
    pub(super) fn enforce_output_limit(&mut self) {
        self.context.unchecked_bytes = 0;
        let mut total: usize = self
            .connections
            .values()
            .map(ClientConnection::unsent_bytes)
            .sum();
        while total > UNSENT_BYTES_MAX
            && let Some(largest) = self
                .connections
                .values_mut()
                .max_by_key(|connection| connection.unsent_bytes())
        {
            let own = largest.unsent_bytes();
            self.context.refuse(
                largest,
                format_args!("clients have not read {total} bytes of replies and events, {own} of them its"),
            );
            self.context.abort(largest);
            total -= own;
        }
    }

    /// Closes the connection with the most watches, or the longest paths, while there are too many. The others keep theirs.
    pub(super) fn enforce_watch_limit(&mut self) {
        let context = &mut self.context;
        let limit = context.settings.watches_max;
        while context.watches.len() > limit
            || context.watches.path_bytes() > limit.saturating_mul(WATCH_PATH_BYTES)
        {
            let open = self
                .connections
                .values_mut()
                .filter(|connection| connection.is_open());
            let share = match context.watches.len() > limit {
                true => WatchTable::len_of,
                false => WatchTable::path_bytes_of,
            };
            let Some(largest) = open.max_by_key(|connection| share(&context.watches, connection.id)) else {
                return;
            };
            let own = context.watches.len_of(largest.id);
            context.refuse(
                largest,
                format_args!("the server has too many watches (zookeeper.max-watches), {own} of them its"),
            );
        }
    }
}
