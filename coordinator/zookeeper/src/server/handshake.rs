//! The first exchange of a connection, which opens a session or moves one here.

use super::ServerContext;
use super::connection::{ClientConnection, ConnectionPhase, NextFrame};
use crate::sasl::is_same_secret;
use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::OperationResult;
use holdfast_tree::wire::{ConnectRequest, ConnectResponse, ErrorCode};
use pb::operation::Kind;

const PASSWORD_BYTES: usize = 16;
/// A client waits for a silent leader for a third of its timeout, within these bounds. Then it should try another server.
const LEADER_WAIT_MS: (u64, u64) = (2_000, 5_000);

fn leader_wait_ms(connection: &ClientConnection) -> u64 {
    connection.lease_ms().clamp(LEADER_WAIT_MS.0, LEADER_WAIT_MS.1)
}

impl ServerContext {
    /// Whether a connection past its deadline waits for a log that is only slow. Every server would be as slow, so the client may
    /// wait for its whole timeout.
    pub(super) fn awaits_slow_log(&self, connection: &ClientConnection) -> bool {
        let is_recent = |answer_ms: u64| self.now_ms < answer_ms + leader_wait_ms(connection);
        matches!(
            connection.phase,
            ConnectionPhase::Checking(..) | ConnectionPhase::Connecting
        ) && self.heartbeats.last_answer_ms().is_some_and(is_recent)
            && self.now_ms < connection.deadline_ms + connection.session_ms()
    }

    pub(super) fn advance_handshake(&mut self, connection: &mut ClientConnection) {
        match &connection.phase {
            ConnectionPhase::New => self.read_connect_request(connection),
            ConnectionPhase::Checking(_, heartbeat) if !self.heartbeats.is_confirmed(*heartbeat) => {
                self.awaiting_heartbeat.insert(connection.id);
            }
            ConnectionPhase::Checking(..) => {
                let checked = std::mem::replace(&mut connection.phase, ConnectionPhase::Connecting);
                if let ConnectionPhase::Checking(request, _) = checked {
                    self.submit_connect(connection, &request);
                }
            }
            ConnectionPhase::Connecting | ConnectionPhase::Open | ConnectionPhase::Closing => {}
        }
    }

    fn read_connect_request(&mut self, connection: &mut ClientConnection) {
        let request = match self.next_frame(connection) {
            NextFrame::Incomplete => return,
            NextFrame::Complete(bytes) => ConnectRequest::decode(connection.take_frame(bytes)).ok(),
            NextFrame::InvalidLength(_) => None,
        };
        let Some(request) = request else {
            let reason =
                "it does not begin with a connect request; a TLS client must use 'zookeeper.secure-port'";
            return self.refuse(connection, format_args!("{reason}"));
        };
        self.counters.packets_received += 1;
        connection.timeout_ms = self.settings.session_timeout_ms(request.timeout_ms);
        connection.has_read_only_flag = request.read_only.is_some();
        connection.deadline_ms = self.now_ms + leader_wait_ms(connection);
        connection.phase = ConnectionPhase::Checking(request, self.heartbeats.request());
        self.awaiting_heartbeat.insert(connection.id);
    }

    fn submit_connect(&mut self, connection: &mut ClientConnection, request: &ConnectRequest) {
        if request.last_zxid_seen > self.tree.zxid() {
            let (seen, newest) = (request.last_zxid_seen, self.tree.zxid());
            let advice = "restart a client that was connected to another ensemble";
            let reason =
                format_args!("the client has seen zxid {seen:#x}, but the newest is {newest:#x}; {advice}");
            return self.refuse(connection, reason);
        }
        let mut connect = pb::Connect {
            session: request.session,
            password: Bytes::copy_from_slice(&request.password),
            timeout_ms: connection.timeout_ms,
            connection: connection.id,
        };
        let is_new = request.session == 0;
        if is_new {
            connect.session = (self.random.next_u64() >> 1).max(1).cast_signed();
            connect.password = Bytes::copy_from_slice(&self.random.next_u128().to_be_bytes());
        } else {
            let stored = self.tree.session(request.session);
            if !stored.is_some_and(|stored| is_same_secret(&stored.password, &request.password)) {
                return self.report_expired(connection);
            }
        }
        connection.session = connect.session;
        connection.connect_response = Some(encode_response(connection, connect.password.clone()));
        let kind = match is_new {
            true => Kind::OpenSession(connect),
            false => Kind::ResumeSession(connect),
        };
        self.outbox.push(connection.id, kind);
    }

    /// The log has decided. The response still waits for a lease, because the leader may be about to expire the session.
    pub(super) fn on_connect_result(&mut self, connection: &mut ClientConnection, applied: &OperationResult) {
        match applied.result {
            Ok(_) => {
                connection.phase = ConnectionPhase::Open;
                self.heartbeats.on_activity(connection, self.now_ms);
            }
            Err(ErrorCode::SessionExpired) => self.report_expired(connection),
            Err(_) => self.refuse(connection, format_args!("the ensemble has too many sessions")),
        }
    }

    /// Answers the connect request with a timeout of 0. A client never gets a new session in place of its own.
    pub(super) fn report_expired(&mut self, connection: &mut ClientConnection) {
        self.close(connection);
        connection.session = 0;
        connection.timeout_ms = 0;
        connection.output.tail = encode_response(connection, Bytes::from_static(&[0; PASSWORD_BYTES]));
        self.counters.packets_sent += 1;
    }
}

fn encode_response(connection: &ClientConnection, password: Bytes) -> Vec<u8> {
    let response = ConnectResponse {
        timeout_ms: connection.timeout_ms,
        session: connection.session,
        password,
        read_only: connection.has_read_only_flag.then_some(false),
    };
    let mut frame = Vec::new();
    response.encode(&mut frame);
    frame
}
