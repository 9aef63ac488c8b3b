//! A tree with one server, and short ways to write requests.

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::wire::{
    ClientRequest, CreateMode, CreateRequest, ErrorCode, ReadRequest, Reply, ReplyResult, Stat, WatchEvent,
    WriteRequest,
};
use holdfast_tree::{BatchOutcome, DataTree, SubmissionStatus, TreeLoader, TreeReader, WatchTable, acl};
use pb::operation::Kind;
use proptest::test_runner::{Config, RngSeed};
use prost::Message;

pub const PASSWORD: Bytes = Bytes::from_static(b"0123456789abcdef");

/// Each session's connection has the session's number.
pub struct TreeHarness {
    pub tree: DataTree,
    pub watches: WatchTable,
    pub now_ms: u64,
    /// The session that reads and writes.
    pub session: i64,
    /// The identities of every connection.
    pub identities: Vec<pb::Identity>,
    /// The events that were sent, with their connections.
    pub events: Vec<(u64, WatchEvent)>,
}

impl TreeHarness {
    /// Opens session 1.
    pub fn new() -> Self {
        let mut harness = Self {
            tree: DataTree::default(),
            watches: WatchTable::default(),
            now_ms: 1_000,
            session: 1,
            identities: Vec::new(),
            events: Vec::new(),
        };
        harness.run(Kind::OpenSession(connect(1))).unwrap().unwrap();
        harness
    }

    pub fn submit(&mut self, origin: u64, sequence: u64, operations: Vec<Kind>) -> BatchOutcome {
        let outcome = self.tree.apply(&batch(origin, sequence, operations), self.now_ms);
        for change in &outcome.changes {
            self.watches.trigger(change, |connection, event, acl| {
                if acl.allows_read(&self.identities) {
                    self.events.push((connection, event.clone()));
                }
            });
        }
        outcome
    }

    /// Applies operations as the leader's, and returns their results.
    pub fn run_all(&mut self, operations: Vec<Kind>) -> Vec<ReplyResult> {
        match self.submit(0, 0, operations).submissions.remove(0).status {
            SubmissionStatus::Applied(results) => results.into_iter().map(|result| result.result).collect(),
            refused => panic!("{refused:?}"),
        }
    }

    pub fn run(&mut self, operation: Kind) -> Option<ReplyResult> {
        self.run_all(vec![operation]).pop()
    }

    pub fn writes(&self, requests: impl IntoIterator<Item = WriteRequest>) -> Kind {
        Kind::Writes(pb::ClientWrites {
            session: self.session,
            connection: self.session.unsigned_abs(),
            identities: self.identities.clone(),
            requests: requests
                .into_iter()
                .map(|request| body(&request.into()))
                .collect(),
        })
    }

    pub fn write(&mut self, request: WriteRequest) -> ReplyResult {
        self.run(self.writes([request])).unwrap()
    }

    pub fn import(&mut self, nodes: Vec<pb::NodeRecord>) -> ReplyResult {
        self.run(Kind::ImportNodes(pb::ImportNodes { nodes, zxid: 0 }))
            .unwrap()
    }

    pub fn read(&mut self, request: ReadRequest) -> ReplyResult {
        let connection = self.session.unsigned_abs();
        let reader = TreeReader {
            connection,
            session: self.session,
            identities: &self.identities,
        };
        let mut fired = Vec::new();
        let result = self.watches.read(&self.tree, &reader, &request, &mut fired);
        self.events
            .extend(fired.into_iter().map(|event| (connection, event)));
        result
    }

    pub fn stat(&mut self, path: &str) -> Result<Stat, ErrorCode> {
        match self.read(ReadRequest::Exists {
            path: path.into(),
            watch: false,
        })? {
            Reply::Stat(stat) => Ok(stat),
            other => panic!("{other:?}"),
        }
    }

    /// Loading computes every sum and index anew, so this checks the running ones too.
    pub fn assert_reloads(&self) {
        let loaded = load(self.tree.records()).unwrap();
        assert_eq!(loaded, self.tree);
        assert_eq!(loaded.digest(), self.tree.digest());
    }
}

pub fn load(
    records: impl IntoIterator<Item = pb::TreeRecord>,
) -> Result<DataTree, holdfast_tree::TreeLoadError> {
    let mut loader = TreeLoader::default();
    records.into_iter().try_for_each(|record| loader.push(record))?;
    loader.finish()
}

pub fn seeded(cases: u32) -> Config {
    Config {
        cases,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..Config::default()
    }
}

pub fn batch(origin: u64, sequence: u64, operations: Vec<Kind>) -> Bytes {
    let operations = operations
        .into_iter()
        .map(|kind| pb::Operation { kind: Some(kind) })
        .collect();
    pb::Batch {
        submissions: vec![pb::Submission {
            origin,
            sequence,
            operations,
        }],
    }
    .encode_to_vec()
    .into()
}

/// A request's frame from its opcode on.
pub fn body(request: &ClientRequest) -> Bytes {
    let mut frame = Vec::new();
    request.encode(1, &mut frame);
    Bytes::from(frame).slice(8..)
}

pub fn connect(session: i64) -> pb::Connect {
    pb::Connect {
        session,
        password: PASSWORD,
        timeout_ms: 4_000,
        connection: session.unsigned_abs(),
    }
}

pub fn create(path: &str, mode: CreateMode) -> WriteRequest {
    WriteRequest::Create(CreateRequest::new(path, "", mode))
}

pub fn create_with_acl(path: &str, acl: Vec<pb::AclEntry>) -> WriteRequest {
    WriteRequest::Create(CreateRequest {
        acl,
        ..CreateRequest::new(path, "", CreateMode::Persistent)
    })
}

pub fn set(path: &str, data: impl Into<Bytes>) -> WriteRequest {
    WriteRequest::SetData {
        path: path.into(),
        data: Some(data.into()),
        version: -1,
    }
}

pub fn delete(path: &str) -> WriteRequest {
    WriteRequest::Delete {
        path: path.into(),
        version: -1,
    }
}

pub fn entry(permissions: i32, scheme: &str, id: &str) -> pb::AclEntry {
    pb::AclEntry {
        permissions,
        scheme: scheme.into(),
        id: id.into(),
    }
}

pub fn identity(scheme: &str, id: &str) -> pb::Identity {
    pb::Identity {
        scheme: scheme.into(),
        id: id.into(),
    }
}

pub fn record(path: &str, czxid: i64) -> pb::NodeRecord {
    pb::NodeRecord {
        path: path.into(),
        acl: acl::open_acl(),
        czxid,
        ..pb::NodeRecord::default()
    }
}
