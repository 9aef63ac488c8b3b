//! The bytes for one client. Large data and lists are not copied, so that many clients can share them.

use bytes::Bytes;
use holdfast_tree::wire::SplitReply;

/// A smaller payload is copied, which costs less than a write of its own.
pub(super) const SHARED_BYTES_MIN: usize = 16 << 10;
/// A connection keeps a buffer up to this size.
const KEPT_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct ConnectionOutput {
    /// Each shared payload, after the bytes that precede it.
    parts: Vec<(Vec<u8>, Bytes)>,
    parts_bytes: usize,
    /// Frames are appended here.
    pub(super) tail: Vec<u8>,
}

impl ConnectionOutput {
    pub(super) fn len(&self) -> usize {
        self.parts_bytes + self.tail.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn push_split(&mut self, xid: i32, zxid: i64, reply: SplitReply) {
        let trailer = reply.encode(xid, zxid, &mut self.tail);
        if reply.payload.len() < SHARED_BYTES_MIN {
            self.tail.extend_from_slice(&reply.payload);
            self.tail.extend_from_slice(&trailer);
        } else {
            let before = std::mem::replace(&mut self.tail, trailer);
            self.parts_bytes += before.len() + reply.payload.len();
            self.parts.push((before, reply.payload));
        }
    }

    pub(super) fn payloads(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.iter().map(|(_, payload)| payload)
    }

    /// The bytes in their order.
    pub(crate) fn slices(&self) -> Vec<&[u8]> {
        let mut slices = Vec::with_capacity(2 * self.parts.len() + 1);
        for (before, payload) in &self.parts {
            slices.extend([&before[..], &payload[..]]);
        }
        slices.push(&self.tail[..]);
        slices
    }

    pub(crate) fn clear(&mut self) {
        self.parts.clear();
        self.parts_bytes = 0;
        self.tail.clear();
        self.tail.shrink_to(KEPT_BYTES_MAX);
    }
}
