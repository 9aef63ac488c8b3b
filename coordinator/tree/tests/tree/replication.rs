//! What keeps replicas equal: sequence numbers of submissions, sessions' connections, digests and snapshot records.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::limits::ORIGINS_MAX;
use holdfast_tree::wire::{CreateMode, ErrorCode, Reply, WriteRequest};
use holdfast_tree::{BatchOutcome, DataTree, SubmissionStatus, TreeLoadError};
use pb::operation::Kind;
use pb::tree_record::Body;

use crate::harness::{TreeHarness, connect, create, entry, load, set};

/// Submits a write that raises the root's version, and returns the reason if it is not applied.
fn refusal(harness: &mut TreeHarness, origin: u64, sequence: u64) -> Option<SubmissionStatus> {
    let outcome = harness.submit(origin, sequence, vec![harness.writes([set("/", "")])]);
    Some(outcome.submissions[0].status.clone())
        .filter(|status| !matches!(status, SubmissionStatus::Applied(_)))
}

#[test]
fn submissions_are_applied_once_and_in_order() {
    use SubmissionStatus::{Gap, Repeated, UnknownOrigin};
    let mut harness = TreeHarness::new();
    for (sequence, expected) in [
        (2, Some(UnknownOrigin)),
        (1, None),
        (1, Some(Repeated)),
        (3, Some(Gap)),
        (2, None),
        (3, None),
    ] {
        assert_eq!(
            refusal(&mut harness, 7, sequence),
            expected,
            "sequence {sequence}"
        );
    }
    assert_eq!(harness.stat("/").unwrap().version, 3);
    harness.assert_reloads();
}

#[test]
fn the_least_recently_used_origin_is_evicted() {
    let mut harness = TreeHarness::new();
    for origin in 1..=ORIGINS_MAX as u64 {
        assert_eq!(refusal(&mut harness, origin, 1), None);
    }
    assert_eq!(refusal(&mut harness, 1, 2), None);
    assert_eq!(refusal(&mut harness, u64::MAX, 1), None);
    assert_eq!(refusal(&mut harness, 2, 2), Some(SubmissionStatus::UnknownOrigin));
    assert_eq!(refusal(&mut harness, 1, 3), None);
    harness.assert_reloads();
}

#[test]
fn only_a_sessions_newest_connection_writes() {
    let mut harness = TreeHarness::new();
    harness.write(create("/a", CreateMode::Ephemeral)).unwrap();
    let moved = pb::Connect {
        connection: 9,
        ..connect(1)
    };
    let results = harness.run_all(vec![
        Kind::OpenSession(moved.clone()),
        Kind::ResumeSession(connect(2)),
        Kind::ResumeSession(pb::Connect {
            password: Bytes::new(),
            ..moved.clone()
        }),
        Kind::ResumeSession(moved),
        harness.writes([WriteRequest::CloseSession]),
        Kind::ResumeSession(connect(1)),
    ]);
    let expired = Err(ErrorCode::SessionExpired);
    let done = Ok(Reply::Empty);
    assert_eq!(
        results,
        [
            Err(ErrorCode::QuotaExceeded),
            expired.clone(),
            expired.clone(),
            done.clone(),
            Err(ErrorCode::SessionMoved),
            done
        ]
    );
    harness.assert_reloads();

    let outcome = harness.submit(
        0,
        0,
        vec![
            harness.writes([WriteRequest::CloseSession]),
            Kind::ExpireSession(1),
        ],
    );
    assert_eq!(outcome.closed_sessions, [1]);
    assert_eq!(harness.stat("/a"), Err(ErrorCode::NoNode));
    assert_eq!(harness.write(set("/", "")), expired);
}

#[test]
fn an_undecodable_batch_only_advances_the_position() {
    let mut tree = DataTree::default();
    assert_eq!(
        tree.apply(&Bytes::from_static(&[0xff]), 0),
        BatchOutcome::default()
    );
    assert_eq!((tree.position(), tree.zxid()), (1, 0));
}

/// The header, an origin, a session, and the nodes `/`, `/a`, `/zookeeper`, `/zookeeper/config` and `/zookeeper/quota`.
fn records() -> Vec<pb::TreeRecord> {
    let mut harness = TreeHarness::new();
    harness.submit(7, 1, vec![harness.writes([create("/a", CreateMode::Ephemeral)])]);
    harness.tree.records().collect()
}

#[test]
fn the_digest_depends_on_every_stored_field() {
    fn digests<T>(index: usize, select: fn(&mut Body) -> Option<&mut T>, changes: &[fn(&mut T)]) -> Vec<u64> {
        let digest = |change: &fn(&mut T)| {
            let mut records = records();
            change(records[index].body.as_mut().and_then(select).unwrap());
            load(records).unwrap().digest()
        };
        changes.iter().map(digest).collect()
    }
    let all = [
        digests::<pb::TreeHeader>(
            0,
            |body| {
                if let Body::Header(header) = body {
                    Some(header)
                } else {
                    None
                }
            },
            &[|_| {}, |h| h.zxid += 1, |h| h.position += 1],
        ),
        digests::<pb::OriginRecord>(
            1,
            |body| {
                if let Body::Origin(origin) = body {
                    Some(origin)
                } else {
                    None
                }
            },
            &[|o| o.origin += 1, |o| o.next_sequence += 1, |o| o.used_at += 1],
        ),
        digests::<pb::SessionRecord>(
            2,
            |body| {
                if let Body::Session(session) = body {
                    Some(session)
                } else {
                    None
                }
            },
            &[
                |s| s.password.clear(),
                |s| s.timeout_ms += 1,
                |s| s.connection += 1,
            ],
        ),
        digests::<pb::NodeRecord>(
            4,
            |body| {
                if let Body::Node(node) = body {
                    Some(node)
                } else {
                    None
                }
            },
            &[
                |n| n.path.push('b'),
                |n| n.data = None,
                |n| n.data = Some("other".into()),
                |n| n.acl[0].permissions -= 1,
                |n| n.acl.push(entry(1, "sasl", "alice")),
                |n| n.czxid += 1,
                |n| n.mzxid += 1,
                |n| n.pzxid += 1,
                |n| n.ctime_ms += 1,
                |n| n.mtime_ms += 1,
                |n| n.version += 1,
                |n| n.cversion += 1,
                |n| n.aversion += 1,
                |n| n.next_sequence += 1,
                |n| n.lifetime = None,
                |n| n.lifetime = Some(pb::node_record::Lifetime::TtlMs(1)),
            ],
        ),
    ]
    .concat();
    assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
}

#[test]
fn missing_and_repeated_records_are_refused() {
    let without = |index| {
        let mut records = records();
        records.remove(index);
        load(records).unwrap_err()
    };
    assert_eq!(without(0), TreeLoadError::Header);
    assert_eq!(without(2), TreeLoadError::MissingSession("/a".into()));
    assert_eq!(without(3), TreeLoadError::MissingParent("/a".into()));
    assert_eq!(without(7), TreeLoadError::MissingNode("/zookeeper/quota"));
    for repeated in records() {
        let error = load(records().into_iter().chain([repeated])).unwrap_err();
        assert!(
            matches!(error, TreeLoadError::Header | TreeLoadError::Duplicate(_)),
            "{error}"
        );
    }
    assert_eq!(load([]), Ok(DataTree::default()));
}
