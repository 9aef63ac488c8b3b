//! The state of one client connection, and the framing of its bytes.

use bytes::{Buf, Bytes, BytesMut};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::OperationResult;
use holdfast_tree::wire::{ConnectRequest, FRAME_BYTES_MAX};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// Random, and so unique among the connections of all servers.
pub(crate) type ConnectionId = u64;

/// The length before each frame.
const PREFIX_BYTES: usize = 4;
/// A connect request has 45 bytes.
const FIRST_FRAME_BYTES_MAX: usize = 4096;
/// The socket is not read while this many bytes of requests wait.
const INPUT_BYTES_MAX: usize = 128 << 10;

/// Who has connected.
pub(crate) struct ClientPeer {
    pub(crate) address: SocketAddr,
    /// Of its TLS certificate.
    pub(crate) subject: Option<String>,
}

pub(super) enum ConnectionPhase {
    /// Its first frame has not arrived.
    New,
    /// Waits for this heartbeat. Only a tree that is up to date shows that a session has expired.
    Checking(ConnectRequest, u64),
    /// The session is being opened or moved here.
    Connecting,
    Open,
    /// The output is being sent, and then the socket is closed.
    Closing,
}

/// A write that is submitted and not answered.
pub(super) struct PendingWrite {
    pub(super) xid: i32,
    pub(super) bytes: usize,
    pub(super) submitted_ms: u64,
}

/// What is at the front of the input.
pub(super) enum NextFrame {
    Incomplete,
    /// It has this many bytes, after its length.
    Complete(usize),
    /// Too long, negative, or a four-letter word.
    InvalidLength([u8; 4]),
}

pub(super) struct ClientConnection {
    pub(super) id: ConnectionId,
    pub(super) address: SocketAddr,
    pub(super) identities: Vec<pb::Identity>,
    /// Of the SASL challenge that is not answered yet.
    pub(super) sasl_nonce: Option<String>,
    pub(super) phase: ConnectionPhase,
    /// It is closed at this time unless it is open by then.
    pub(super) deadline_ms: u64,
    /// 0 until the client has asked for one.
    pub(super) session: i64,
    pub(super) timeout_ms: i32,
    /// The response to the connect request, until it is sent.
    pub(super) connect_response: Option<Vec<u8>>,
    /// Whether the connect request had its optional last byte, which the response then has too.
    pub(super) has_read_only_flag: bool,

    /// Requests that have not begun. A read stays here until the writes before it are answered, and so holds back the writes
    /// after it.
    pub(super) input: BytesMut,
    pub(super) writes: VecDeque<PendingWrite>,
    pub(super) write_bytes: usize,
    /// Of the first `writes`.
    pub(super) results: VecDeque<OperationResult>,
    /// The heartbeat that the `sync` at the front of the input waits for.
    pub(super) sync_heartbeat: Option<u64>,
    pub(super) output: Vec<u8>,
    /// The size of the output that its task has taken and is writing.
    pub(super) writing_bytes: usize,
    /// Its last request may have visited much of the tree. The next one waits until the reply is taken, so that the other
    /// connections and the heartbeats get their turn.
    pub(super) must_yield: bool,
    /// Its socket is not being read.
    pub(super) is_paused: bool,

    /// Until then the session is answered. The leader lets it live for two thirds of its timeout longer.
    pub(super) lease_until_ms: u64,
    /// The time of its oldest request that the leader has not confirmed.
    pub(super) unconfirmed_since_ms: Option<u64>,
    /// The next heartbeat names it.
    pub(super) is_due: bool,
}

impl ClientConnection {
    pub(super) fn new(id: ConnectionId, peer: ClientPeer, deadline_ms: u64) -> Self {
        let ip = identity("ip", peer.address.ip().to_canonical().to_string());
        let x509 = peer.subject.map(|subject| identity("x509", subject));
        Self {
            id,
            address: peer.address,
            identities: std::iter::once(ip).chain(x509).collect(),
            sasl_nonce: None,
            phase: ConnectionPhase::New,
            deadline_ms,
            session: 0,
            timeout_ms: 0,
            connect_response: None,
            has_read_only_flag: false,
            input: BytesMut::new(),
            writes: VecDeque::new(),
            write_bytes: 0,
            results: VecDeque::new(),
            sync_heartbeat: None,
            output: Vec::new(),
            writing_bytes: 0,
            must_yield: false,
            is_paused: false,
            lease_until_ms: 0,
            unconfirmed_since_ms: None,
            is_due: false,
        }
    }

    /// A client gives up on a silent connection after two thirds of its timeout, so a server may answer for one third after
    /// the leader has renewed the session.
    pub(super) fn lease_ms(&self) -> u64 {
        u64::from(self.timeout_ms.unsigned_abs()).div_ceil(3)
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, ConnectionPhase::Open)
    }

    pub(super) fn is_closing(&self) -> bool {
        matches!(self.phase, ConnectionPhase::Closing)
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len() + self.writing_bytes
    }

    pub(super) fn has_identity(&self, scheme: &str) -> bool {
        self.identities.iter().any(|identity| identity.scheme == scheme)
    }

    pub(super) fn next_frame(&self) -> NextFrame {
        let Some(prefix) = self.input.first_chunk::<PREFIX_BYTES>() else {
            return NextFrame::Incomplete;
        };
        let bytes_max = match self.phase {
            ConnectionPhase::New => FIRST_FRAME_BYTES_MAX,
            _ => FRAME_BYTES_MAX,
        };
        match u32::from_be_bytes(*prefix) as usize {
            bytes if bytes > bytes_max => NextFrame::InvalidLength(*prefix),
            bytes if self.input.len() < PREFIX_BYTES + bytes => NextFrame::Incomplete,
            bytes => NextFrame::Complete(bytes),
        }
    }

    /// The opcode of the complete frame at the front, which follows its xid.
    pub(super) fn next_opcode(&self, frame_bytes: usize) -> Option<i32> {
        let mut frame = &self.input[PREFIX_BYTES..PREFIX_BYTES + frame_bytes];
        frame.try_get_i32().and_then(|_xid| frame.try_get_i32()).ok()
    }

    pub(super) fn take_frame(&mut self, frame_bytes: usize) -> Bytes {
        self.input.advance(PREFIX_BYTES);
        self.input.split_to(frame_bytes).freeze()
    }

    pub(super) fn wants_input(&self) -> bool {
        self.input.len() < INPUT_BYTES_MAX || matches!(self.next_frame(), NextFrame::Incomplete)
    }
}

pub(super) fn identity(scheme: &str, id: String) -> pb::Identity {
    pb::Identity {
        scheme: scheme.to_owned(),
        id,
    }
}
