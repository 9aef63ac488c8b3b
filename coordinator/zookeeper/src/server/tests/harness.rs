//! Servers around one log, with clients that the test drives byte by byte.

use crate::server::{ClientPeer, ConnectionId, ServerCore, ServerMode};
use crate::settings::ServerSettings;
use bytes::{Buf, Bytes, BytesMut};
use holdfast_common::clock::Random;
use holdfast_common::config::Configuration;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::wire::{ClientRequest, ConnectRequest, ConnectResponse, ReplyResult, ServerFrame};
use holdfast_tree::{BatchOutcome, DataTree};
use pb::to_leader::Body;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const TIMEOUT_MS: i32 = 6_000;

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
    unapplied: VecDeque<(DataTree, BatchOutcome)>,
}

pub(super) struct ScriptedEnsemble {
    pub(super) servers: Vec<ScriptedServer>,
    pub(super) tree: DataTree,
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
            }
        };
        Self {
            servers: (0..servers).map(server).collect(),
            tree: DataTree::default(),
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

    /// The server sends what it has. The leader answers a heartbeat at once.
    pub(super) fn send(&mut self, server: usize) {
        let server = &mut self.servers[server];
        while let Some(message) = server.core.next_message() {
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
                    server.core.on_heartbeat_ack(ack);
                }
                Body::Hello(_) => unreachable!("the uplink sends it"),
            }
        }
    }

    pub(super) fn commit(&mut self, submissions: Vec<pb::Submission>) {
        let outcome = self
            .tree
            .apply(&pb::Batch { submissions }.encode_to_vec().into(), self.now_ms);
        for server in &mut self.servers {
            server.unapplied.push_back((self.tree.clone(), outcome.clone()));
        }
    }

    /// Returns whether there was a batch.
    pub(super) fn apply_next(&mut self, server: usize) -> bool {
        let server = &mut self.servers[server];
        let next = server.unapplied.pop_front();
        next.map(|(tree, outcome)| server.core.on_batch(tree, &outcome))
            .is_some()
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
        let earlier = earlier.and_then(|client| client.handshake.as_ref());
        let request = ConnectRequest {
            last_zxid_seen: 0,
            timeout_ms: TIMEOUT_MS,
            session: earlier.map_or(0, |earlier| earlier.session),
            password: earlier.map_or(Bytes::new(), |earlier| earlier.password.clone()),
            read_only: Some(false),
        };
        let mut client = self.accept(server).unwrap();
        let mut frame = Vec::new();
        request.encode(&mut frame);
        self.write(&client, &frame);
        self.run();
        assert!(self.read(&mut client).is_empty() && client.handshake.is_some());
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
            let mut buffer = Vec::new();
            client.is_closed = !self.servers[client.server]
                .core
                .take_output(client.id, &mut buffer);
            if buffer.is_empty() {
                return frames;
            }
            let mut bytes = Bytes::from(buffer);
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
