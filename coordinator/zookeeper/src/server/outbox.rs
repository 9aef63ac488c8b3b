//! A server's operations on their way into the log. They are gathered into numbered submissions and kept until they are
//! applied. The tree applies only the next number, so sending them again after a leader change is exact.

use super::connection::{ClientConnection, ConnectionId};
use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use pb::operation::Kind;
use std::collections::VecDeque;

/// A submission grows up to this size, or has a single larger write. The jobs' entries wait behind no more than that.
pub(crate) const SUBMISSION_BYTES: usize = 256 << 10;
/// Connections wait while this many bytes are unapplied.
const UNAPPLIED_BYTES_MAX: usize = 2 << 20;
/// Covers the encoding of an operation, of a write in it, or of an identity.
const OVERHEAD_BYTES: usize = 64;
/// What follows from these two.
pub(crate) const UNAPPLIED_SUBMISSIONS_MAX: usize = UNAPPLIED_BYTES_MAX / OVERHEAD_BYTES;

#[derive(Default)]
struct OwnSubmission {
    operations: Vec<pb::Operation>,
    /// Who waits for each result.
    connections: Vec<ConnectionId>,
    bytes: usize,
}

pub(super) struct SubmissionOutbox {
    origin: u64,
    /// That of the first of `unapplied`.
    first_sequence: u64,
    unapplied: VecDeque<OwnSubmission>,
    /// How many of them were sent on the current stream.
    sent: usize,
    /// The last of them has never been sent, and so may still grow.
    is_last_open: bool,
    bytes: usize,
}

impl SubmissionOutbox {
    pub(super) fn new(random: u64) -> Self {
        Self {
            origin: random.max(1),
            first_sequence: 1,
            unapplied: VecDeque::new(),
            sent: 0,
            is_last_open: false,
            bytes: 0,
        }
    }

    pub(super) fn has_space(&self) -> bool {
        self.bytes < UNAPPLIED_BYTES_MAX
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.unapplied.len()
    }

    /// The open submission's operations, after counting one more result of this size.
    fn reserve(&mut self, connection: ConnectionId, bytes: usize) -> &mut Vec<pb::Operation> {
        let fits = |last: &OwnSubmission| last.bytes + bytes <= SUBMISSION_BYTES;
        if !(self.is_last_open && self.unapplied.back().is_some_and(fits)) {
            self.unapplied.push_back(OwnSubmission::default());
            self.is_last_open = true;
        }
        self.bytes += bytes;
        let last = self.unapplied.len() - 1;
        let open = &mut self.unapplied[last];
        open.bytes += bytes;
        open.connections.push(connection);
        &mut open.operations
    }

    pub(super) fn push(&mut self, connection: ConnectionId, kind: Kind) {
        self.reserve(connection, 2 * OVERHEAD_BYTES)
            .push(pb::Operation { kind: Some(kind) });
    }

    pub(super) fn push_write(&mut self, from: &ClientConnection, request: Bytes) {
        let identity_bytes: usize = from
            .identities
            .iter()
            .map(|identity| identity.id.len() + OVERHEAD_BYTES)
            .sum();
        let operations = self.reserve(from.id, request.len() + identity_bytes + OVERHEAD_BYTES);
        // Identities change only while a connection has no unapplied write.
        if let Some(pb::Operation {
            kind: Some(Kind::Writes(writes)),
        }) = operations.last_mut()
            && writes.connection == from.id
        {
            writes.requests.push(request);
            return;
        }
        let writes = pb::ClientWrites {
            session: from.session,
            connection: from.id,
            identities: from.identities.clone(),
            requests: vec![request],
        };
        operations.push(pb::Operation {
            kind: Some(Kind::Writes(writes)),
        });
    }

    pub(super) fn next_unsent(&mut self) -> Option<pb::Submission> {
        let submission = pb::Submission {
            origin: self.origin,
            sequence: self.first_sequence + self.sent as u64,
            operations: self.unapplied.get(self.sent)?.operations.clone(),
        };
        self.sent += 1;
        self.is_last_open &= self.has_unsent();
        Some(submission)
    }

    /// There is a new stream to the leader.
    pub(super) fn resend(&mut self) {
        self.sent = 0;
    }

    fn is_first(&self, origin: u64, sequence: u64) -> bool {
        origin == self.origin && sequence == self.first_sequence
    }

    /// If the applied submission is this server's: who waits for each of its results.
    pub(super) fn on_applied(&mut self, origin: u64, sequence: u64) -> Option<Vec<ConnectionId>> {
        if !self.is_first(origin, sequence) {
            return None;
        }
        let applied = self.unapplied.pop_front()?;
        self.first_sequence += 1;
        self.sent = self.sent.saturating_sub(1);
        self.bytes -= applied.bytes;
        Some(applied.connections)
    }

    /// The tree has evicted an idle origin, and applies none of its submissions any more. They get a new one.
    pub(super) fn on_unknown_origin(&mut self, origin: u64, sequence: u64, random: u64) {
        if self.is_first(origin, sequence) {
            self.origin = random.max(1);
            self.first_sequence = 1;
            self.resend();
        }
    }
}
