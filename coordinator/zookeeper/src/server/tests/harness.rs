//! Servers around one log, with clients that the test drives byte by byte.

use crate::server::{ClientPeer, ConnectionId, ConnectionOutput, ServerCore, ServerMode};
use crate::settings::ServerSettings;
use bytes::{Buf, Bytes, BytesMut};
use holdfast_common::clock::Random;
use holdfast_common::config::Configuration;
use holdfast_machine::AppliedBatch;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use holdfast_tree::wire::{ClientRequest, ConnectRequest, ConnectResponse, ReplyResult, ServerFrame};
use pb::to_leader::Body;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const TIMEOUT_MS: i32 = 6_000;
pub(super) const TICK_MS: u64 = 50;

struct CountingRandom(AtomicU64);

impl Random for CountingRandom {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(2, Ordering::Relaxed)
    }
}

pub(super) struct ScriptedServer {
    pub(super) core: ServerCore,
    /// Sent, and not in the log yet.
    pub(super) in_flight: VecDeque<pb::Submission>,
    /// In the log, and not applied here yet.
    unapplied: VecDeque<Arc<AppliedBatch>>,
    /// With the times at which they arrive.
    acks: VecDeque<(u64, pb::HeartbeatAck)>,
}

pub(super) struct ScriptedEnsemble {
    pub(super) servers: Vec<ScriptedServer>,
    pub(super) tree: DataTree,
    /// The time from a heartbeat to its answer.
    pub(super) heartbeat_ms: u64,
    now_ms: u64,
}

pub(super) struct ScriptedClient {
    pub(super) server: usize,
    pub(super) id: ConnectionId,
    pub(super) handshake: Option<ConnectResponse>,
    pub(super) is_closed: bool,
    opcodes: BTreeMap<i32, i32>,
}

impl ScriptedEnsemble {
    pub(super) fn new(servers: usize, settings: &[(&str, &str)]) -> Self {
        let config = Configuration::from_pairs(settings.iter().copied()).unwrap();
        let random = Arc::new(CountingRandom(AtomicU64::new(2)));
        let server = |_| {
            let mut core = ServerCore::new(ServerSettings::read(&config, 1).unwrap(), random.clone());
            core.on_attached(ServerMode::Follower);
            ScriptedServer {
                core,
                in_flight: VecDeque::new(),
                unapplied: VecDeque::new(),
                acks: VecDeque::new(),
            }
        };
        Self {
            servers: (0..servers).map(server).collect(),
            tree: DataTree::default(),
            heartbeat_ms: 0,
            now_ms: 0,
        }
    }

    pub(super) fn pass_time(&mut self, ms: u64) {
        self.now_ms += ms;
        for server in &mut self.servers {
            server.core.set_time(self.now_ms);
            server.core.on_tick();
        }
    }

    /// The server sends what it has. It gets the answers to its heartbeats that are due.
    pub(super) fn send(&mut self, server: usize) {
        let server = &mut self.servers[server];
        loop {
            while let Some((_, ack)) = server.acks.pop_front_if(|(at_ms, _)| *at_ms <= self.now_ms) {
                server.core.on_heartbeat_ack(&ack);
            }
            let Some(message) = server.core.next_message() else {
                return;
            };
            match message.body.unwrap() {
                Body::Submission(submission) => server.in_flight.push_back(submission),
                Body::Heartbeat(mut heartbeat) => {
                    heartbeat
                        .sessions
                        .retain(|session| self.tree.session(*session).is_none());
                    let ack = pb::HeartbeatAck {
                        id: heartbeat.id,
                        position: self.tree.position(),
                        expired: heartbeat.sessions,
                        members: Vec::new(),
                    };
                    server.acks.push_back((self.now_ms + self.heartbeat_ms, ack));
                }
                Body::Hello(_) => unreachable!("the uplink sends it"),
            }
        }
    }

    pub(super) fn commit(&mut self, submissions: Vec<pb::Submission>) {
        let batch = pb::Batch { submissions }.encode_to_vec().into();
        let outcome = self.tree.apply(&batch, self.now_ms);
        let applied = Arc::new(AppliedBatch {
            tree: self.tree.clone(),
            now_ms: self.now_ms,
            batch,
            outcome,
        });
        for server in &mut self.servers {
            server.unapplied.push_back(Arc::clone(&applied));
        }
    }

    /// Puts all that a server has sent into one entry.
    pub(super) fn commit_sent(&mut self, server: usize) {
        self.send(server);
        let submissions = self.servers[server].in_flight.drain(..).collect();
        self.commit(submissions);
    }

    /// Time passes, and heartbeats are answered. Nothing is committed or applied.
    pub(super) fn pass_time_with_heartbeats(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.pass_time(TICK_MS);
            (0..self.servers.len()).for_each(|server| self.send(server));
        }
    }

    /// Returns whether there was a batch.
    pub(super) fn apply_next(&mut self, server: usize) -> bool {
        let server = &mut self.servers[server];
        let next = server.unapplied.pop_front();
        next.map(|applied| server.core.on_batch(&applied)).is_some()
    }

    /// Runs until nothing is under way.
    pub(super) fn run(&mut self) {
        loop {
            let mut is_busy = false;
            for server in 0..self.servers.len() {
                self.send(server);
                let submissions = Vec::from(std::mem::take(&mut self.servers[server].in_flight));
                if !submissions.is_empty() {
                    self.commit(submissions);
                    is_busy = true;
                }
                is_busy |= self.apply_next(server);
            }
            if !is_busy {
                return;
            }
        }
    }

    pub(super) fn accept(&mut self, server: usize) -> Option<ScriptedClient> {
        let peer = ClientPeer {
            address: "127.0.0.1:1".parse().unwrap(),
            subject: None,
        };
        let id = self.servers[server].core.on_accepted(peer)?;
        Some(ScriptedClient {
            server,
            id,
            handshake: None,
            is_closed: false,
            opcodes: BTreeMap::new(),
        })
    }

    /// Opens a session, or resumes that of `earlier`.
    pub(super) fn connect(&mut self, server: usize, earlier: Option<&ScriptedClient>) -> ScriptedClient {
        let mut client = self.begin_connect(server, earlier);
        self.run();
        assert!(self.read(&mut client).is_empty() && client.handshake.is_some());
        client
    }

    /// Only sends the connect request.
    pub(super) fn begin_connect(
        &mut self,
        server: usize,
        earlier: Option<&ScriptedClient>,
    ) -> ScriptedClient {
        let earlier = earlier.and_then(|client| client.handshake.as_ref());
        let request = ConnectRequest {
            last_zxid_seen: 0,
            timeout_ms: TIMEOUT_MS,
            session: earlier.map_or(0, |earlier| earlier.session),
            password: earlier.map_or(Bytes::new(), |earlier| earlier.password.clone()),
            read_only: Some(false),
        };
        let client = self.accept(server).unwrap();
        let mut frame = Vec::new();
        request.encode(&mut frame);
        self.write(&client, &frame);
        client
    }

    /// Returns whether the server reads on.
    pub(super) fn write(&mut self, client: &ScriptedClient, bytes: &[u8]) -> bool {
        self.servers[client.server]
            .core
            .on_input(client.id, BytesMut::from(bytes))
    }

    pub(super) fn request(&mut self, client: &mut ScriptedClient, request: &ClientRequest) -> bool {
        let xid = client.opcodes.len() as i32 + 1;
        client.opcodes.insert(xid, request.opcode());
        let mut frame = Vec::new();
        request.encode(xid, &mut frame);
        self.write(client, &frame)
    }

    /// All that the server has for the client now.
    pub(super) fn read(&mut self, client: &mut ScriptedClient) -> Vec<ServerFrame> {
        let mut frames = Vec::new();
        loop {
            let core = &mut self.servers[client.server].core;
            core.serve_round();
            let mut buffer = ConnectionOutput::default();
            client.is_closed = !core.take_output(client.id, &mut buffer);
            if buffer.is_empty() {
                return frames;
            }
            let mut bytes = Bytes::from(buffer.slices().concat());
            while !bytes.is_empty() {
                let length = bytes.get_u32() as usize;
                let frame = bytes.split_to(length);
                match client.handshake {
                    None => client.handshake = Some(ConnectResponse::decode(frame).unwrap()),
                    Some(_) => frames
                        .push(ServerFrame::decode(frame, |xid| client.opcodes.get(&xid).copied()).unwrap()),
                }
            }
        }
    }

    pub(super) fn call(&mut self, client: &mut ScriptedClient, request: &ClientRequest) -> ReplyResult {
        self.request(client, request);
        self.run();
        match self.read(client).pop() {
            Some(ServerFrame::Reply { result, .. }) => result,
            other => panic!("expected a reply, and got {other:?}"),
        }
    }
}
