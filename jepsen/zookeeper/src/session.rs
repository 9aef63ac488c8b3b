//! A session that behaves like that of ZooKeeper's Java client, and records all that it does.
//!
//! It pings after a third of its timeout, leaves a server that is silent for two thirds, and resumes at a random server with
//! its last zxid and its one-shot watches.

use crate::clients::ClientSpec;
use crate::codec::ClientCodec;
use crate::history::{Answer, Nanos, Record, Request, Step};
use crate::requests;
use anyhow::Context;
use bytes::Bytes;
use holdfast_tree::wire::{ConnectRequest, ConnectResponse, ServerFrame};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const READ_BYTES: usize = 4096;

/// What a client needs from the place where it runs.
pub trait ClientHost {
    /// A connection to a server.
    type Stream: AsyncRead + AsyncWrite + Unpin;

    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>>;
    /// The clock that all clients share.
    fn now(&self) -> Nanos;
    /// Adds to the history.
    fn record(&self, record: Record);
    /// Whether the faults are over, so that the client should do its last round.
    fn is_stopping(&self) -> bool;
}

/// The connection is gone. The session may still exist.
pub(crate) struct ConnectionLoss;

struct Connection<S> {
    stream: S,
    codec: ClientCodec,
    output: Vec<u8>,
    /// The xid, the id in the history and the request, for each that has no reply yet.
    outstanding: Vec<(i32, u64, Request)>,
    timeout: Duration,
    last_heard: Instant,
    last_sent: Instant,
}

pub(crate) struct Session<'h, H: ClientHost> {
    host: &'h H,
    spec: &'h ClientSpec,
    pub random: StdRng,
    /// 0 while the client has no session.
    pub id: i64,
    password: Bytes,
    last_zxid_seen: i64,
    one_shot_watches: BTreeSet<u32>,
    connection: Option<Connection<H::Stream>>,
    requests_sent: u64,
    /// The answer to the last request but a ping.
    last_answer: Answer,
    /// The version that the client has last seen of each register.
    pub versions: BTreeMap<u32, i32>,
}

impl<'h, H: ClientHost> Session<'h, H> {
    pub fn new(host: &'h H, spec: &'h ClientSpec) -> Self {
        Self {
            host,
            spec,
            random: StdRng::seed_from_u64(spec.seed ^ (u64::from(spec.number) << 40)),
            id: 0,
            password: Bytes::from_static(&[0; 16]),
            last_zxid_seen: 0,
            one_shot_watches: BTreeSet::new(),
            connection: None,
            requests_sent: 0,
            last_answer: Answer::Done,
            versions: BTreeMap::new(),
        }
    }

    pub fn record(&self, step: Step) {
        self.host.record(Record {
            client: self.spec.number,
            at: self.host.now(),
            step,
        });
    }

    pub fn is_stopping(&self) -> bool {
        self.host.is_stopping()
    }

    /// Tries servers until one resumes the session, or opens a new one if it has expired.
    pub async fn connect(&mut self) {
        while self.connection.is_none() {
            let sent = self.host.now();
            match timeout(self.spec.timeout * 2 / 3, self.handshake()).await {
                Ok(Some((_, _, response))) if response.timeout_ms <= 0 => {
                    self.record(Step::Expired);
                    self.abandon();
                }
                Ok(Some((stream, codec, response))) => self.on_connected(stream, codec, response, sent),
                Ok(None) | Err(_) => sleep(Duration::from_millis(self.random.random_range(10..100))).await,
            }
        }
    }

    async fn handshake(&mut self) -> Option<(H::Stream, ClientCodec, ConnectResponse)> {
        let server = self.spec.servers.choose(&mut self.random)?;
        let mut stream = self.host.connect(server).await.ok()?;
        let request = ConnectRequest {
            last_zxid_seen: self.last_zxid_seen,
            timeout_ms: i32::try_from(self.spec.timeout.as_millis()).unwrap_or(i32::MAX),
            session: self.id,
            password: self.password.clone(),
            read_only: Some(false),
        };
        let mut frame = Vec::new();
        request.encode(&mut frame);
        stream.write_all(&frame).await.ok()?;
        let mut codec = ClientCodec::default();
        loop {
            read_some(&mut stream, &mut codec).await.ok()?;
            let response = codec
                .next_handshake()
                .inspect_err(|error| self.record_malformed(error));
            if let Some(response) = response.ok()? {
                return Some((stream, codec, response));
            }
        }
    }

    fn on_connected(
        &mut self,
        stream: H::Stream,
        codec: ClientCodec,
        response: ConnectResponse,
        sent: Nanos,
    ) {
        if ![0, response.session].contains(&self.id) {
            let error = anyhow::anyhow!("session {:#x} was resumed as {:#x}", self.id, response.session);
            self.record_malformed(&error);
        }
        self.id = response.session;
        self.password = response.password;
        let timeout_ms = response.timeout_ms.unsigned_abs();
        self.record(Step::Connected {
            session: self.id,
            timeout_ms,
            sent,
        });
        self.connection = Some(Connection {
            stream,
            codec,
            output: Vec::new(),
            outstanding: Vec::new(),
            timeout: Duration::from_millis(timeout_ms.into()),
            last_heard: Instant::now(),
            last_sent: Instant::now(),
        });
        if !self.one_shot_watches.is_empty() {
            self.send(Request::SetWatches(
                self.one_shot_watches.iter().copied().collect(),
            ));
        }
    }

    /// Closes the socket and keeps the session.
    pub fn disconnect(&mut self) {
        if self.connection.take().is_some() {
            self.record(Step::Disconnected);
        }
    }

    /// Forgets the session without telling a server, as a client that crashes does.
    pub fn abandon(&mut self) {
        self.disconnect();
        self.id = 0;
        self.last_zxid_seen = 0;
        self.one_shot_watches.clear();
    }

    /// Ends the session, or leaves it to expire if the connection is lost.
    pub async fn close(&mut self) {
        let _ = self.call(Request::Close).await;
        self.abandon();
    }

    /// Queues a request. It leaves with the next wait.
    pub fn send(&mut self, request: Request) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        self.requests_sent += 1;
        let id = self.requests_sent;
        let operation = requests::operation(&request, self.last_zxid_seen);
        let xid = connection.codec.encode(&operation, &mut connection.output);
        connection.outstanding.push((xid, id, request.clone()));
        connection.last_sent = Instant::now();
        self.record(Step::Sent { id, request });
    }

    /// Sends a request, and waits for its answer and those to all earlier ones.
    pub async fn call(&mut self, request: Request) -> Result<Answer, ConnectionLoss> {
        self.send(request);
        let is_awaited = |(.., request): &(i32, u64, Request)| *request != Request::Ping;
        while self
            .connection
            .as_ref()
            .ok_or(ConnectionLoss)?
            .outstanding
            .iter()
            .any(is_awaited)
        {
            self.poll(None).await?;
        }
        Ok(self.last_answer)
    }

    /// Keeps the session alive for this long.
    pub async fn wait(&mut self, duration: Duration) -> Result<(), ConnectionLoss> {
        let until = Instant::now() + duration;
        while Instant::now() < until {
            self.poll(Some(until)).await?;
        }
        Ok(())
    }

    async fn poll(&mut self, until: Option<Instant>) -> Result<(), ConnectionLoss> {
        let polled = self.exchange(until).await;
        if polled.is_err() {
            self.disconnect();
        }
        polled
    }

    /// Writes what is queued, and then waits for frames, for the time of the next ping or for `until`.
    async fn exchange(&mut self, until: Option<Instant>) -> Result<(), ConnectionLoss> {
        let connection = self.connection.as_mut().ok_or(ConnectionLoss)?;
        let silent_at = connection.last_heard + connection.timeout * 2 / 3;
        let ping_at = connection.last_sent + connection.timeout / 3;
        let output = std::mem::take(&mut connection.output);
        let written = timeout_at(silent_at, connection.stream.write_all(&output)).await;
        written.map_err(|_| ConnectionLoss)?.map_err(|_| ConnectionLoss)?;
        let wake_at = silent_at.min(ping_at).min(until.unwrap_or(ping_at));
        match timeout_at(wake_at, read_some(&mut connection.stream, &mut connection.codec)).await {
            Ok(read) => {
                read?;
                connection.last_heard = Instant::now();
            }
            Err(_) if Instant::now() >= silent_at => return Err(ConnectionLoss),
            Err(_) => {}
        }
        if Instant::now() >= ping_at {
            self.send(Request::Ping);
        }
        match self.take_frames() {
            Ok(outcome) => outcome,
            Err(error) => {
                self.record_malformed(&error);
                Err(ConnectionLoss)
            }
        }
    }

    /// Records the complete frames. The outer error is a violation of the protocol.
    fn take_frames(&mut self) -> anyhow::Result<Result<(), ConnectionLoss>> {
        while let Some(connection) = &mut self.connection
            && let Some(frame) = connection.codec.next_frame()?
        {
            match frame {
                ServerFrame::Event(event) => {
                    let key = requests::changed_register(&event)?;
                    self.one_shot_watches.remove(&key);
                    self.record(Step::Notified { key });
                }
                ServerFrame::Reply { xid, zxid, result } => {
                    let position = connection.outstanding.iter().position(|(sent, ..)| *sent == xid);
                    let (_, id, request) = connection
                        .outstanding
                        .remove(position.context("a reply without a request")?);
                    let answer = requests::answer(&request, &result)?;
                    self.record(Step::Answered { id, zxid, answer });
                    if answer == Answer::Refused {
                        return Ok(Err(ConnectionLoss));
                    }
                    self.on_answer(&request, zxid, answer);
                }
            }
        }
        Ok(Ok(()))
    }

    fn on_answer(&mut self, request: &Request, zxid: i64, answer: Answer) {
        if *request == Request::Ping {
            return;
        }
        self.last_answer = answer;
        self.last_zxid_seen = self.last_zxid_seen.max(zxid);
        if let (Request::Read { key, .. } | Request::Write { key, .. }, Answer::Register(state)) =
            (request, answer)
        {
            self.versions.insert(*key, state.version);
        }
        if let Request::Read { key, watch: true } = *request {
            self.one_shot_watches.insert(key);
        }
    }

    fn record_malformed(&self, error: &anyhow::Error) {
        let reason = format!("{error:#}");
        self.record(Step::Malformed { reason });
    }
}

/// Is safe to cancel.
async fn read_some(
    stream: &mut (impl AsyncRead + Unpin),
    codec: &mut ClientCodec,
) -> Result<(), ConnectionLoss> {
    let mut buffer = [0; READ_BYTES];
    match stream.read(&mut buffer).await {
        Ok(0) | Err(_) => Err(ConnectionLoss),
        Ok(length) => {
            codec.push(&buffer[..length]);
            Ok(())
        }
    }
}
