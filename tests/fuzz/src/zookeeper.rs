//! What a ZooKeeper client sends, and what the tree makes of it.

use bytes::{Buf, Bytes};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::wire::{
    ClientRequest, ConnectRequest, ConnectResponse, ReplyResult, ServerFrame, encode_reply,
};
use holdfast_tree::{DataTree, SubmissionStatus, TreeLoader, TreeReader, WatchTable, acl};
use pb::operation::Kind;
use prost::Message;

const SESSION: i64 = 1;
const CONNECTION: u64 = 1;

/// The input is a sequence of frames, each after one byte of length. Every frame is tried as a handshake, a reply, a log entry
/// and a request. The tree that results must load from its own records.
pub fn zookeeper(input: &[u8]) {
    let mut input = Bytes::copy_from_slice(input);
    let mut server = FuzzedServer::new();
    while let Ok(length) = input.try_get_u8() {
        let frame = input.split_to(input.len().min(length.into()));
        let _ = ConnectRequest::decode(frame.clone());
        let _ = ConnectResponse::decode(frame.clone());
        let _ = ServerFrame::decode(frame.clone(), Some);
        server.apply(&frame);
        server.serve(frame);
        let due = server
            .tree
            .due_for_deletion(server.now_ms())
            .next()
            .map(str::to_owned);
        if let Some(path) = due {
            server.submit(Kind::DeleteIfDue(path));
        }
    }
    let mut loader = TreeLoader::default();
    for record in server.tree.records() {
        loader.push(record).expect("the tree's own record");
    }
    assert_eq!(loader.finish().as_ref(), Ok(&server.tree));
    server.watches.remove_connection(CONNECTION);
    assert_eq!(
        (
            server.watches.len(),
            server.watches.paths(),
            server.watches.path_bytes()
        ),
        (0, 0, 0)
    );
}

/// A server with one connection.
struct FuzzedServer {
    tree: DataTree,
    watches: WatchTable,
    identities: Vec<pb::Identity>,
}

impl FuzzedServer {
    fn new() -> Self {
        let address = pb::Identity {
            scheme: "ip".into(),
            id: "127.0.0.1".into(),
        };
        let mut server = Self {
            tree: DataTree::default(),
            watches: WatchTable::default(),
            identities: vec![address],
        };
        server.submit(Kind::OpenSession(pb::Connect {
            session: SESSION,
            connection: CONNECTION,
            ..pb::Connect::default()
        }));
        server
    }

    fn now_ms(&self) -> u64 {
        self.tree.position()
    }

    fn serve(&mut self, body: Bytes) {
        let Ok(request) = ClientRequest::decode(body.clone()) else {
            return;
        };
        let mut frame = Vec::new();
        request.encode(1, &mut frame);
        assert_eq!(
            ClientRequest::decode(Bytes::from(frame).slice(8..)).as_ref(),
            Ok(&request)
        );
        let result = match &request {
            ClientRequest::Read(read) => {
                let reader = TreeReader {
                    connection: CONNECTION,
                    session: SESSION,
                    identities: &self.identities,
                };
                self.watches.read(&self.tree, &reader, read, &mut Vec::new())
            }
            ClientRequest::Write(_) => {
                let identities = self.identities.clone();
                let writes = pb::ClientWrites {
                    session: SESSION,
                    connection: CONNECTION,
                    identities,
                    requests: vec![body],
                };
                self.submit(Kind::Writes(writes))
                    .expect("a result for each write")
            }
            ClientRequest::Auth { credentials, .. } => {
                return self.identities.push(acl::digest_identity(credentials));
            }
            _ => return,
        };
        let mut frame = Vec::new();
        encode_reply(1, 2, &result, &mut frame);
        let decoded = ServerFrame::decode(Bytes::from(frame).slice(4..), |_| Some(request.opcode()));
        assert_eq!(
            decoded,
            Ok(ServerFrame::Reply {
                xid: 1,
                zxid: 2,
                result
            })
        );
    }

    fn submit(&mut self, kind: Kind) -> Option<ReplyResult> {
        let submission = pb::Submission {
            origin: 0,
            sequence: 0,
            operations: vec![pb::Operation { kind: Some(kind) }],
        };
        self.apply(
            &pb::Batch {
                submissions: vec![submission],
            }
            .encode_to_vec()
            .into(),
        )
    }

    /// Returns the result of the batch's last operation.
    fn apply(&mut self, batch: &Bytes) -> Option<ReplyResult> {
        let mut outcome = self.tree.apply(batch, self.now_ms());
        for change in &outcome.changes {
            self.watches
                .trigger(change, |connection, _, _| assert_eq!(connection, CONNECTION));
        }
        match outcome.submissions.pop()?.status {
            SubmissionStatus::Applied(mut results) => Some(results.pop()?.result),
            _ => None,
        }
    }
}
