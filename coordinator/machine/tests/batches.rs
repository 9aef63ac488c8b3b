//! Entries with many writes: batches of key-value writes, and batches of ZooKeeper's data tree.
#![allow(clippy::unwrap_used)]

use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::{ClusterId, Incarnation, LeaderEpoch, NodeId};
use holdfast_machine::{
    CodecError, Command, KvChange, KvWrite, Proposal, Rejection, Response, SessionSeq, State,
};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use prost::Message;
use prost::bytes::Bytes;

/// Applies a command as a coordinator does: after its way through the log.
fn apply(state: &mut State, command: Command) -> Response {
    let proposal = Proposal {
        proposed_ms: state.now_ms + 10,
        session: None,
        command,
    };
    assert_eq!(Proposal::decode(&proposal.encode()).unwrap(), proposal);
    let position = state.zookeeper.position();
    let (response, outcome) = state.apply_with_outcome(state.applied + 1, &proposal);
    assert_eq!(outcome.is_some(), state.zookeeper.position() > position);
    response
}

fn cluster(feature_level: u32) -> State {
    let mut state = State::default();
    let init = Command::InitCluster {
        cluster_id: ClusterId(1),
        name: "c".into(),
        feature_level,
    };
    apply(&mut state, init);
    claim(&mut state);
    state
}

fn claim(state: &mut State) {
    let claim = Command::ClaimLeader {
        node: NodeId(1),
        incarnation: Incarnation(1),
    };
    apply(state, claim);
}

/// Opens a session, and imports a node that is named after it.
fn tree_batch(epoch: Option<LeaderEpoch>, session: i64, data: &'static str) -> Command {
    let open = pb::operation::Kind::OpenSession(pb::Connect {
        session,
        password: vec![7; 16].into(),
        timeout_ms: 4000,
        connection: 1,
    });
    let node = pb::NodeRecord {
        path: format!("/n{session}"),
        data: Some(Bytes::from_static(data.as_bytes())),
        acl: vec![pb::AclEntry {
            permissions: 31,
            scheme: "world".into(),
            id: "anyone".into(),
        }],
        ..pb::NodeRecord::default()
    };
    let import = pb::operation::Kind::ImportNodes(pb::ImportNodes {
        nodes: vec![node],
        zxid: 0,
    });
    let submission = pb::Submission {
        operations: [open, import]
            .map(|kind| pb::Operation { kind: Some(kind) })
            .into(),
        ..pb::Submission::default()
    };
    let batch = pb::Batch {
        submissions: vec![submission],
    };
    Command::ZooKeeper {
        epoch,
        batch: batch.encode_to_vec().into(),
    }
}

fn put(session: Option<(u64, u64)>, key: &str, value: &'static str, if_revision: Option<u64>) -> KvWrite {
    KvWrite {
        session: session.map(|(session, seq)| SessionSeq {
            session,
            seq,
            acked_up_to: 0,
        }),
        key: key.to_owned(),
        change: KvChange::Put {
            value: Bytes::from_static(value.as_bytes()),
            if_revision,
        },
    }
}

fn write_all(state: &mut State, writes: Vec<KvWrite>) -> Vec<Response> {
    match apply(state, Command::KvBatch { writes }) {
        Response::KvBatch(responses) => responses,
        other => panic!("{other:?}"),
    }
}

#[test]
fn batches_wait_for_their_feature_levels() {
    let mut state = cluster(2);
    let writes = vec![put(None, "a", "1", None)];
    for command in [tree_batch(None, 1, "x"), Command::KvBatch { writes }] {
        let response = apply(&mut state, command);
        assert!(
            matches!(response, Response::Rejected(Rejection::Conflict(_))),
            "{response:?}"
        );
    }
    assert!(state.kv.is_empty());
    assert_eq!(state.zookeeper, DataTree::default());
}

#[test]
fn a_tree_batch_is_fenced_only_if_it_names_an_epoch() {
    let mut state = cluster(FEATURE_LEVEL);
    let first = Some(state.epoch());
    assert_eq!(apply(&mut state, tree_batch(first, 1, "x")), Response::Done);
    claim(&mut state);
    let stale = apply(&mut state, tree_batch(first, 2, "x"));
    assert!(
        matches!(stale, Response::Rejected(Rejection::StaleEpoch { .. })),
        "{stale:?}"
    );
    assert_eq!(apply(&mut state, tree_batch(None, 3, "x")), Response::Done);
    let has_session = [1, 2, 3].map(|id| state.zookeeper.session(id).is_some());
    assert_eq!(has_session, [true, false, true]);
}

#[test]
fn an_unused_tree_is_in_neither_snapshot_nor_digest() {
    let bytes = cluster(FEATURE_LEVEL).snapshot_bytes();
    let contains = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    assert!(!contains(b"/zookeeper"));
    assert!(
        contains(&cluster(FEATURE_LEVEL).digest().0),
        "it is the digest of the records"
    );
}

#[test]
fn snapshot_and_digest_cover_a_used_tree() {
    let [one, other] = ["first", "other"].map(|data| {
        let mut state = cluster(FEATURE_LEVEL);
        apply(&mut state, tree_batch(None, 1, data));
        state
    });
    assert_ne!(one.digest(), other.digest());
    let mut bytes = one.snapshot_bytes();
    let read = State::from_snapshot_bytes(&bytes).unwrap();
    assert_eq!(read, one);
    assert_eq!(read.digest(), one.digest());

    // A node reads back differently, and the checksum does not show it.
    let at = bytes.windows(5).position(|window| window == b"first").unwrap();
    bytes[at] = b'F';
    let (covered, crc) = bytes.split_last_chunk_mut().unwrap();
    *crc = crc32c::crc32c(covered).to_le_bytes();
    let error = State::from_snapshot_bytes(&bytes).unwrap_err();
    assert!(matches!(error, CodecError::Damaged { .. }), "{error}");
}

#[test]
fn each_write_of_a_batch_has_its_own_outcome_and_deduplication() {
    let mut state = cluster(FEATURE_LEVEL);
    let Response::Session(session) = apply(&mut state, Command::OpenSession { client: "t".into() }) else {
        panic!("no session")
    };
    let once = put(Some((session, 1)), "a", "1", Some(0));
    let writes = vec![
        once.clone(),
        put(Some((session, 2)), "b", "2", Some(9)),
        put(Some((session + 100, 1)), "c", "3", None),
        put(None, "d", "4", None),
    ];
    let first = write_all(&mut state, writes);
    assert!(
        matches!(
            &first[..],
            [
                Response::Kv(a),
                Response::Rejected(Rejection::Revision { expected: 9, current: 0 }),
                Response::Rejected(Rejection::NotFound(_)),
                Response::Kv(d),
            ] if a.revision == state.applied && d.revision == state.applied
        ),
        "{first:?}"
    );

    // The repeat is recognised after a snapshot, in another batch and in an entry of its own.
    let mut state = State::from_snapshot_bytes(&state.snapshot_bytes()).unwrap();
    let delete = KvWrite {
        session: None,
        key: "d".into(),
        change: KvChange::Delete,
    };
    assert_eq!(
        write_all(&mut state, vec![delete, once.clone()]),
        [Response::Done, first[0].clone()]
    );
    assert_eq!(state.apply(state.applied + 1, &once.into_proposal(0)), first[0]);
    assert_eq!(state.kv.keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(Response::Kv(state.kv["a"].clone()), first[0]);
}

#[test]
fn a_takeover_leaves_the_new_clusters_tree() {
    let mut state = cluster(FEATURE_LEVEL);
    apply(&mut state, tree_batch(None, 1, "x"));
    let tree = state.zookeeper.clone();
    let take_over = Command::TakeOver {
        cluster: ClusterId(2),
        generation: 1,
    };
    assert_eq!(apply(&mut state, take_over), Response::Done);
    assert_eq!(state.zookeeper, tree);
}
