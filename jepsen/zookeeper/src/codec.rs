//! A client's side of one connection, without IO. It is strict: replies must come in order, and no frame may have bytes left
//! over.

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_tree::wire::{ClientRequest, ConnectResponse, ServerFrame, opcode};
use std::collections::VecDeque;

const PING_XID: i32 = -2;
const AUTH_XID: i32 = -4;
/// The bytes of a frame's length.
const LENGTH_BYTES: usize = 4;

/// Numbers the requests, and matches the server's frames with them.
#[derive(Debug, Default)]
pub struct ClientCodec {
    input: BytesMut,
    /// The xid and opcode of each unanswered request.
    outstanding: VecDeque<(i32, i32)>,
    last_xid: i32,
}

impl ClientCodec {
    /// Appends a request's frame to `out`, and returns its xid.
    pub fn encode(&mut self, request: &ClientRequest, out: &mut Vec<u8>) -> i32 {
        let xid = match request {
            ClientRequest::Ping => PING_XID,
            ClientRequest::Auth { .. } => AUTH_XID,
            _ => {
                self.last_xid += 1;
                self.last_xid
            }
        };
        self.outstanding.push_back((xid, request.opcode()));
        request.encode(xid, out);
        xid
    }

    /// Takes bytes that the server has sent.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// The connection's first frame, once it is complete.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn next_handshake(&mut self) -> Result<Option<ConnectResponse>> {
        let response = self.next_bytes()?.map(ConnectResponse::decode).transpose();
        response.context("malformed reply to the handshake")
    }

    /// The next reply or event, once it is complete.
    ///
    /// # Errors
    /// If it is malformed, or overtakes the reply to an earlier request.
    pub fn next_frame(&mut self) -> Result<Option<ServerFrame>> {
        let Some(bytes) = self.next_bytes()? else {
            return Ok(None);
        };
        let mut overtaken = None;
        let frame = ServerFrame::decode(bytes, |xid| {
            let position = self.outstanding.iter().position(|(sent, _)| *sent == xid)?;
            let mut earlier = self.outstanding.iter().take(position);
            let in_order = earlier.find(|(_, code)| is_ordered(*code)).copied();
            let (_, code) = self.outstanding.remove(position)?;
            overtaken = in_order.filter(|_| is_ordered(code));
            Some(code)
        });
        let frame = frame.context("malformed frame")?;
        ensure!(
            overtaken.is_none(),
            "{frame:?} overtakes the reply to (xid, opcode) {overtaken:?}"
        );
        Ok(Some(frame))
    }

    fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        let Some(length) = self.input.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(i32::from_be_bytes(*length)).context("a frame has a negative length")?;
        if self.input.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        self.input.advance(LENGTH_BYTES);
        Ok(Some(self.input.split_to(length).freeze()))
    }
}

/// Whether the reply to such a request keeps its place among the others.
fn is_ordered(code: i32) -> bool {
    ![opcode::PING, opcode::AUTH, opcode::SASL].contains(&code)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_tree::wire::{ErrorCode, encode_reply};

    /// Sends two syncs and a ping, and feeds replies with these xids byte by byte.
    fn replies_accepted(xids: &[i32]) -> Result<usize> {
        let mut codec = ClientCodec::default();
        let sync = ClientRequest::Sync { path: "/".into() };
        for request in [&sync, &sync, &ClientRequest::Ping] {
            codec.encode(request, &mut Vec::new());
        }
        let mut bytes = Vec::new();
        for xid in xids {
            encode_reply(*xid, 1, &Err(ErrorCode::NoNode), &mut bytes);
        }
        let mut accepted = 0;
        for byte in bytes {
            codec.push(&[byte]);
            accepted += usize::from(codec.next_frame()?.is_some());
        }
        Ok(accepted)
    }

    #[test]
    fn only_a_ping_may_overtake() {
        assert_eq!(replies_accepted(&[1, 2, PING_XID]).unwrap(), 3);
        assert_eq!(replies_accepted(&[PING_XID, 1, 2]).unwrap(), 3);
        for wrong in [&[2, 1][..], &[1, 1], &[3]] {
            assert!(replies_accepted(wrong).is_err(), "{wrong:?}");
        }
    }
}
