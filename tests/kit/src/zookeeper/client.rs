//! A blocking ZooKeeper client on one connection. It neither pings nor reconnects by itself, so a test decides both.

use crate::wait::SOON;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use holdfast_tree::wire::{
    ClientRequest, ConnectRequest, ConnectResponse, CreateMode, CreateRequest, ErrorCode, ReadRequest, Reply,
    ReplyResult, ServerFrame, Stat, WatchEvent, WriteRequest,
};
use jepsen_zookeeper::codec::ClientCodec;
use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The longest that a server grants by default. A test that is shorter needs no pings.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(40);

/// A session on one connection. Dropping it closes the socket and leaves the session to expire.
///
/// Every method fails if the connection is closed, if the server is silent for [`SOON`], or if its bytes break the protocol.
#[derive(Debug)]
pub struct ZooKeeperClient {
    stream: TcpStream,
    codec: ClientCodec,
    session: ConnectResponse,
    last_zxid_seen: i64,
    events: VecDeque<WatchEvent>,
}

impl ZooKeeperClient {
    /// Opens a session with [`SESSION_TIMEOUT`].
    pub fn connect(address: &str) -> Result<Self> {
        Self::connect_with_timeout(address, SESSION_TIMEOUT)
    }

    /// Opens a session that asks for this timeout.
    pub fn connect_with_timeout(address: &str, timeout: Duration) -> Result<Self> {
        Self::handshake(address, &new_session(timeout))?
            .with_context(|| format!("{address} has refused a new session"))
    }

    /// Continues this client's session on a new connection, without its watches. Returns `None` if the session has expired.
    pub fn resume(&self, address: &str) -> Result<Option<Self>> {
        let request = ConnectRequest {
            last_zxid_seen: self.last_zxid_seen,
            timeout_ms: self.session.timeout_ms,
            session: self.session.session,
            password: self.session.password.clone(),
            read_only: Some(false),
        };
        Self::handshake(address, &request)
    }

    /// Connects with any handshake. Returns `None` if the server says that the session has expired.
    pub fn handshake(address: &str, request: &ConnectRequest) -> Result<Option<Self>> {
        let mut client = Self {
            stream: open_socket(address)?,
            codec: ClientCodec::default(),
            session: ConnectResponse::default(),
            last_zxid_seen: request.last_zxid_seen,
            events: VecDeque::new(),
        };
        let mut frame = Vec::new();
        request.encode(&mut frame);
        client.send_bytes(&frame)?;
        client.session = loop {
            match client.codec.next_handshake()? {
                Some(response) => break response,
                None => ensure!(
                    client.fill()?,
                    "{address} has closed the connection during the handshake"
                ),
            }
        };
        Ok((client.session.timeout_ms > 0).then_some(client))
    }

    /// The session's id.
    #[must_use]
    pub fn session_id(&self) -> i64 {
        self.session.session
    }

    /// The timeout that the server has granted.
    #[must_use]
    pub fn session_timeout(&self) -> Duration {
        Duration::from_millis(self.session.timeout_ms.unsigned_abs().into())
    }

    /// The newest zxid of any reply.
    #[must_use]
    pub fn last_zxid_seen(&self) -> i64 {
        self.last_zxid_seen
    }

    /// Sends a request without waiting for its reply.
    pub fn send(&mut self, request: impl Into<ClientRequest>) -> Result<()> {
        self.send_all([request.into()])
    }

    /// Sends requests in one write, without waiting for their replies.
    pub fn send_all(&mut self, requests: impl IntoIterator<Item = ClientRequest>) -> Result<()> {
        let mut frames = Vec::new();
        for request in requests {
            self.codec.encode(&request, &mut frames);
        }
        self.send_bytes(&frames)
    }

    /// Sends bytes as they are.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).context("cannot write to the server")
    }

    /// Waits for the next reply. Events that precede it are kept for [`Self::next_event`].
    pub fn receive(&mut self) -> Result<ReplyResult> {
        loop {
            let frame = self
                .next_frame()?
                .context("the server has closed the connection")?;
            if let Some(reply) = self.accept(frame) {
                return Ok(reply);
            }
        }
    }

    /// Waits for the next reply, and returns it with those that have arrived together with it.
    pub fn receive_all(&mut self) -> Result<Vec<ReplyResult>> {
        let mut replies = vec![self.receive()?];
        while let Some(frame) = self.codec.next_frame()? {
            replies.extend(self.accept(frame));
        }
        Ok(replies)
    }

    fn accept(&mut self, frame: ServerFrame) -> Option<ReplyResult> {
        match frame {
            ServerFrame::Event(event) => {
                self.events.push_back(event);
                None
            }
            ServerFrame::Reply { zxid, result, .. } => {
                self.last_zxid_seen = self.last_zxid_seen.max(zxid);
                Some(result)
            }
        }
    }

    /// Sends a request and waits for its reply. No other request may be outstanding.
    pub fn call(&mut self, request: impl Into<ClientRequest>) -> Result<ReplyResult> {
        self.send(request)?;
        self.receive()
    }

    /// As [`Self::call`], and fails with the [`ErrorCode`] of a reply that has one.
    pub fn expect(&mut self, request: impl Into<ClientRequest>) -> Result<Reply> {
        let request = request.into();
        let opcode = request.opcode();
        self.call(request)?
            .with_context(|| format!("the operation with opcode {opcode} has failed"))
    }

    /// Waits for the next event. No request may be outstanding.
    pub fn next_event(&mut self) -> Result<WatchEvent> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        match self.next_frame()? {
            Some(ServerFrame::Event(event)) => Ok(event),
            other => bail!("expected an event, but got {other:?}"),
        }
    }

    /// The events that have preceded the replies so far.
    pub fn take_events(&mut self) -> Vec<WatchEvent> {
        self.events.drain(..).collect()
    }

    /// Reads until the server closes the connection. Returns the number of frames before that.
    pub fn wait_closed(&mut self) -> Result<usize> {
        let mut frames = 0;
        while self.next_frame()?.is_some() {
            frames += 1;
        }
        Ok(frames)
    }

    /// Creates a node that is open to everyone, and returns its path.
    pub fn create(&mut self, path: &str, data: &[u8], mode: CreateMode) -> Result<String> {
        match self.expect(WriteRequest::Create(CreateRequest::new(
            path,
            data.to_vec(),
            mode,
        )))? {
            Reply::Path(path) | Reply::Created { path, .. } => Ok(path),
            other => Err(unexpected(&other)),
        }
    }

    /// Sets a node's data, whatever its version.
    pub fn set(&mut self, path: &str, data: &[u8]) -> Result<Stat> {
        match self.expect(set_data(path, data))? {
            Reply::Stat(stat) => Ok(stat),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes a node, whatever its version.
    pub fn delete(&mut self, path: &str) -> Result<()> {
        let path = path.to_owned();
        self.expect(WriteRequest::Delete { path, version: -1 }).map(drop)
    }

    /// A node's data and `Stat`.
    pub fn get(&mut self, path: &str) -> Result<(Bytes, Stat)> {
        match self.expect(get_data(path))? {
            Reply::Data { data, stat } => Ok((data.unwrap_or_default(), stat)),
            other => Err(unexpected(&other)),
        }
    }

    /// A node's `Stat`, if it exists. `watch` sets a one-shot watch in both cases.
    pub fn exists(&mut self, path: &str, watch: bool) -> Result<Option<Stat>> {
        let path = path.to_owned();
        match self.call(ReadRequest::Exists { path, watch })? {
            Ok(Reply::Stat(stat)) => Ok(Some(stat)),
            Ok(other) => Err(unexpected(&other)),
            Err(ErrorCode::NoNode) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The names of a node's children, sorted.
    pub fn children(&mut self, path: &str) -> Result<Vec<String>> {
        let path = path.to_owned();
        match self.expect(ReadRequest::GetChildren { path, watch: false })? {
            Reply::Children(mut names) => {
                names.sort();
                Ok(names)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until the server has every write that was acknowledged anywhere.
    pub fn sync(&mut self) -> Result<()> {
        self.expect(ClientRequest::Sync { path: "/".to_owned() })
            .map(drop)
    }

    /// Renews the session.
    pub fn ping(&mut self) -> Result<()> {
        self.expect(ClientRequest::Ping).map(drop)
    }

    /// Ends the session.
    pub fn close(mut self) -> Result<()> {
        self.expect(WriteRequest::CloseSession).map(drop)
    }

    /// Returns `None` once the connection is closed.
    fn next_frame(&mut self) -> Result<Option<ServerFrame>> {
        loop {
            let frame = self.codec.next_frame()?;
            if frame.is_some() || !self.fill()? {
                return Ok(frame);
            }
        }
    }

    /// Returns false once the connection is closed.
    fn fill(&mut self) -> Result<bool> {
        let mut buffer = [0; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(length) => {
                self.codec.push(&buffer[..length]);
                Ok(length > 0)
            }
            Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(true),
            Err(error) => Err(error).with_context(|| format!("the server has sent nothing within {SOON:?}")),
        }
    }
}

/// The handshake that opens a session.
#[must_use]
pub fn new_session(timeout: Duration) -> ConnectRequest {
    ConnectRequest {
        timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
        password: Bytes::from_static(&[0; 16]),
        read_only: Some(false),
        ..ConnectRequest::default()
    }
}

/// `setData`, whatever the version.
#[must_use]
pub fn set_data(path: &str, data: &[u8]) -> ClientRequest {
    ClientRequest::Write(WriteRequest::SetData {
        path: path.to_owned(),
        data: Some(Bytes::copy_from_slice(data)),
        version: -1,
    })
}

/// `getData` without a watch.
#[must_use]
pub fn get_data(path: &str) -> ClientRequest {
    let path = path.to_owned();
    ReadRequest::GetData { path, watch: false }.into()
}

/// A server's answer to a four-letter word, such as `ruok`.
///
/// # Errors
/// If the server cannot be reached, or does not close the connection within [`SOON`].
pub fn four_letter_word(address: &str, word: &str) -> Result<String> {
    let mut stream = open_socket(address)?;
    stream.write_all(word.as_bytes())?;
    let mut text = String::new();
    stream
        .read_to_string(&mut text)
        .with_context(|| format!("the answer of {address} to '{word}'"))?;
    Ok(text)
}

fn open_socket(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SOON))?;
    stream.set_write_timeout(Some(SOON))?;
    Ok(stream)
}

fn unexpected(reply: &Reply) -> anyhow::Error {
    anyhow!("unexpected reply {reply:?}")
}
