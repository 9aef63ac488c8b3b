//! The load generator's client: one session on one socket, with many requests and replies per system call.

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_tree::wire::{
    ClientRequest, ConnectRequest, ConnectResponse, ReplyResult, ServerFrame, WriteRequest,
};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A session is never idle for a third of it, so the client sends no pings.
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// The silence after which ZooKeeper's own client gives a connection up: two thirds of the session timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const READ_BYTES: usize = 64 << 10;

struct SentRequest {
    xid: i32,
    opcode: i32,
    at: Instant,
}

pub(super) struct LoadConnection {
    socket: TcpStream,
    /// What resumes the session.
    handshake: ConnectRequest,
    unsent: Vec<u8>,
    received: BytesMut,
    outstanding: VecDeque<SentRequest>,
    last_xid: i32,
}

impl LoadConnection {
    /// Opens a new session.
    pub(super) async fn open(address: &str) -> Result<Self> {
        let handshake = ConnectRequest {
            timeout_ms: SESSION_TIMEOUT_MS,
            password: vec![0; 16].into(),
            read_only: Some(false),
            ..ConnectRequest::default()
        };
        let connected = Self::connect(address, handshake).await;
        connected.with_context(|| format!("failed to open a session at {address}"))
    }

    /// Resumes this session on a new connection.
    pub(super) async fn resume(&self, address: &str) -> Result<Self> {
        Self::connect(address, self.handshake.clone()).await
    }

    async fn connect(address: &str, handshake: ConnectRequest) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut new = Self {
            socket,
            handshake,
            unsent: Vec::new(),
            received: BytesMut::new(),
            outstanding: VecDeque::new(),
            last_xid: 0,
        };
        new.handshake.encode(&mut new.unsent);
        let response = loop {
            new.exchange().await?;
            if let Some(frame) = new.next_frame() {
                break ConnectResponse::decode(frame)?;
            }
        };
        ensure!(response.timeout_ms > 0, "the session has expired");
        new.handshake.session = response.session;
        new.handshake.password = response.password;
        Ok(new)
    }

    /// Requests without a reply.
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.len()
    }

    /// Queues a request for the next [`Self::exchange`].
    pub(super) fn queue(&mut self, request: &ClientRequest) {
        self.last_xid += 1;
        request.encode(self.last_xid, &mut self.unsent);
        self.outstanding.push_back(SentRequest {
            xid: self.last_xid,
            opcode: request.opcode(),
            at: Instant::now(),
        });
    }

    /// Sends what is queued, and waits until some bytes arrive.
    pub(super) async fn exchange(&mut self) -> Result<()> {
        self.socket.write_all(&self.unsent).await?;
        self.unsent.clear();
        self.received.reserve(READ_BYTES);
        let read = timeout(READ_TIMEOUT, self.socket.read_buf(&mut self.received)).await;
        ensure!(
            read.context("the server is silent")?? > 0,
            "the server has closed the connection"
        );
        Ok(())
    }

    /// The next reply that has arrived, with its latency. It must answer the oldest request.
    pub(super) fn next_reply(&mut self) -> Result<Option<(ReplyResult, Duration)>> {
        let Some(frame) = self.next_frame() else {
            return Ok(None);
        };
        let sent = self
            .outstanding
            .pop_front()
            .context("a reply without a request")?;
        match ServerFrame::decode(frame, |xid| (xid == sent.xid).then_some(sent.opcode))? {
            ServerFrame::Reply { zxid, result, .. } => {
                self.handshake.last_zxid_seen = self.handshake.last_zxid_seen.max(zxid);
                Ok(Some((result, sent.at.elapsed())))
            }
            ServerFrame::Event(event) => bail!("an event without a watch: {event:?}"),
        }
    }

    /// Sends the only outstanding request, and waits for its reply.
    pub(super) async fn call(&mut self, request: &ClientRequest) -> Result<ReplyResult> {
        self.queue(request);
        loop {
            self.exchange().await?;
            if let Some((result, _)) = self.next_reply()? {
                return Ok(result);
            }
        }
    }

    /// Ends the session. The server may close the connection before it replies.
    pub(super) async fn close(mut self) {
        let _ = self.call(&WriteRequest::CloseSession.into()).await;
    }

    fn next_frame(&mut self) -> Option<Bytes> {
        let (length, rest) = self.received.split_first_chunk()?;
        let length = u32::from_be_bytes(*length) as usize;
        if rest.len() < length {
            return None;
        }
        self.received.advance(4);
        Some(self.received.split_to(length).freeze())
    }
}
