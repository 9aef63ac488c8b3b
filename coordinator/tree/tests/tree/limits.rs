//! Each limit refuses growth beyond it, and never a way back.

use bytes::Bytes;
use holdfast_proto::zookeeper::operation::Kind;
use holdfast_tree::acl::{self, ALL};
use holdfast_tree::limits::*;
use holdfast_tree::wire::{CreateMode, CreateRequest, ErrorCode, ReadRequest, WriteRequest};

use crate::harness::{TreeHarness, connect, create, create_with_acl, delete, entry, record, set};

const FULL: Option<ErrorCode> = Some(ErrorCode::QuotaExceeded);

#[test]
fn a_tree_that_is_full_of_bytes_can_shrink() {
    let mut harness = TreeHarness::new();
    let private = |user| vec![entry(ALL, "world", "anyone"), entry(ALL, "sasl", user)];
    let set_acl = |acl| WriteRequest::SetAcl {
        path: "/a".into(),
        acl,
        version: -1,
    };
    harness.write(create_with_acl("/a", private("alice"))).unwrap();
    let data = Bytes::from(vec![0; 1_000_000]);
    let large = || {
        WriteRequest::Create(CreateRequest::new(
            "/",
            data.clone(),
            CreateMode::PersistentSequential,
        ))
    };
    assert_eq!((0..1_000).find_map(|_| harness.write(large()).err()), FULL);
    let room = (TREE_BYTES_MAX - harness.tree.stats().bytes) as usize;
    harness.write(set("/a", vec![0; room])).unwrap();

    assert_eq!(harness.write(set("/a", vec![0; room + 1])).err(), FULL);
    assert_eq!(harness.write(create("/b", CreateMode::Persistent)).err(), FULL);
    assert_eq!(harness.write(set_acl(private("alice and bob"))).err(), FULL);
    assert_eq!(harness.import(vec![record("/b", 1)]).err(), FULL);
    harness.write(set("/a", vec![1; room])).unwrap();
    harness.write(set_acl(private("bob"))).unwrap();
    harness.write(delete("/a")).unwrap();
    harness.write(create("/b", CreateMode::Persistent)).unwrap();
}

#[test]
fn nodes_and_a_sessions_ephemeral_nodes_are_bounded() {
    let mut harness = TreeHarness::new();
    let ephemeral = create("/", CreateMode::EphemeralSequential);
    let persistent = create("/", CreateMode::PersistentSequential);
    for (request, limit) in [(&ephemeral, SESSION_EPHEMERALS_MAX + 4), (&persistent, NODES_MAX)] {
        let Kind::Writes(mut writes) = harness.writes([request.clone()]) else {
            unreachable!()
        };
        writes.requests = vec![writes.requests[0].clone(); 10_000];
        while harness.run(Kind::Writes(writes.clone())).unwrap().is_ok() {}
        assert_eq!(harness.write(request.clone()).err(), FULL);
        assert_eq!(harness.tree.stats().nodes as usize, limit);
    }
    assert_eq!(harness.import(vec![record("/b", 1)]).err(), FULL);
    harness.write(delete("/0000000000")).unwrap();
    harness.write(ephemeral).unwrap();
}

#[test]
fn sessions_are_bounded() {
    let mut harness = TreeHarness::new();
    harness.run_all(
        (2..=SESSIONS_MAX as i64)
            .map(|id| Kind::OpenSession(connect(id)))
            .collect(),
    );
    assert_eq!(harness.tree.stats().sessions as usize, SESSIONS_MAX);
    assert_eq!(harness.run(Kind::OpenSession(connect(-1))).unwrap().err(), FULL);
    harness.run(Kind::ExpireSession(1));
    harness.run(Kind::OpenSession(connect(-1))).unwrap().unwrap();
}

#[test]
fn acls_are_bounded() {
    let mut harness = TreeHarness::new();
    let users = |count| {
        (0..count)
            .map(|user: usize| entry(acl::READ, "sasl", &user.to_string()))
            .collect()
    };
    assert_eq!(
        harness
            .write(create_with_acl("/a", users(ACL_ENTRIES_MAX + 1)))
            .err(),
        FULL
    );
    let long = vec![entry(ALL, "sasl", &"a".repeat(ACL_BYTES_MAX as usize))];
    assert_eq!(harness.write(create_with_acl("/a", long)).err(), FULL);
    harness
        .write(create_with_acl("/a", users(ACL_ENTRIES_MAX)))
        .unwrap();
}

#[test]
fn the_reply_to_a_multi_read_is_bounded() {
    let mut harness = TreeHarness::new();
    harness.write(set("/", vec![0; 1 << 19])).unwrap();
    let reads = |count| {
        ReadRequest::MultiRead(vec![
            ReadRequest::GetData {
                path: "/".into(),
                watch: false
            };
            count
        ])
    };
    harness.read(reads(MULTI_READ_BYTES_MAX >> 19)).unwrap();
    assert_eq!(harness.read(reads((MULTI_READ_BYTES_MAX >> 19) + 1)).err(), FULL);
}

fn limit_to(harness: &mut TreeHarness, nodes_max: u64, bytes_max: u64) {
    let limits = TreeLimits {
        nodes_max,
        bytes_max,
        ..TreeLimits::FIXED
    };
    assert_eq!(harness.run(Kind::SetLimits(limits.into())), None);
    assert_eq!(harness.tree.limits(), limits);
}

/// Repeats a create until it is refused, and returns how many nodes that has added.
fn fill(harness: &mut TreeHarness, request: &WriteRequest) -> u64 {
    let before = harness.tree.stats().nodes;
    while harness.write(request.clone()).is_ok() {}
    assert_eq!(harness.write(request.clone()).err(), FULL);
    harness.tree.stats().nodes - before
}

fn switch_session(harness: &mut TreeHarness) {
    harness.session += 1;
    harness
        .run(Kind::OpenSession(connect(harness.session)))
        .unwrap()
        .unwrap();
}

#[test]
fn limits_are_replicated_state_and_take_no_zxid() {
    let mut harness = TreeHarness::new();
    let mut untouched = TreeHarness::new();
    limit_to(&mut harness, 10, 1_000);
    untouched.run_all(Vec::new());
    assert_eq!(harness.tree.zxid(), untouched.tree.zxid());
    assert_ne!(harness.tree.digest(), untouched.tree.digest());
    assert_eq!(
        fill(&mut harness, &create("/", CreateMode::PersistentSequential)),
        6
    );
    assert_eq!(harness.import(vec![record("/b", 1)]).err(), FULL);
    assert_eq!(harness.write(set("/", vec![0; 1_000])).err(), FULL);
    harness.assert_reloads();
    limit_to(&mut harness, 11, 2_000);
    harness.import(vec![record("/b", 1)]).unwrap();
    harness.write(set("/", vec![0; 1_000])).unwrap();
}

#[test]
fn a_full_tree_has_a_bounded_reserve_for_locks() {
    let mut harness = TreeHarness::new();
    limit_to(&mut harness, 4, TREE_BYTES_MAX);
    assert_eq!(harness.write(create("/a", CreateMode::Persistent)).err(), FULL);
    harness.write(create("/locks", CreateMode::Container)).unwrap();
    let lock = create("/locks/", CreateMode::EphemeralSequential);
    let large = vec![0; RESERVE_NODE_BYTES_MAX as usize];
    let large = CreateRequest::new("/large", large, CreateMode::Ephemeral);
    assert_eq!(harness.write(WriteRequest::Create(large)).err(), FULL);
    // A session that leaks nodes leaves most of the reserve to the others.
    assert_eq!(fill(&mut harness, &lock), RESERVE_SESSION_EPHEMERALS_MAX as u64);
    switch_session(&mut harness);
    while fill(&mut harness, &lock) > 0 {
        switch_session(&mut harness);
    }
    assert_eq!(harness.tree.stats().ephemerals, RESERVE_NODES);
    assert_eq!(harness.write(create("/more", CreateMode::Container)).err(), FULL);
    harness.run(Kind::ExpireSession(1));
    harness.write(lock).unwrap();
}

#[test]
fn a_tree_far_above_a_lowered_limit_grants_locks_and_can_shrink() {
    let mut harness = TreeHarness::new();
    harness.write(create("/a", CreateMode::Persistent)).unwrap();
    let bytes = 2 * RESERVE_BYTES as usize;
    harness.write(set("/a", vec![0; bytes])).unwrap();
    limit_to(&mut harness, 1, 1);
    harness.write(create("/lock", CreateMode::Ephemeral)).unwrap();
    harness.write(set("/lock", "its holder")).unwrap();
    let lock = CreateRequest::new("/", vec![0; 60_000], CreateMode::EphemeralSequential);
    let locks = fill(&mut harness, &WriteRequest::Create(lock));
    assert!((500..=RESERVE_BYTES / 60_000).contains(&locks), "{locks}");
    assert_eq!(harness.write(set("/a", vec![0; bytes + 1])).err(), FULL);
    harness.write(set("/a", "less")).unwrap();
    harness.assert_reloads();
}
