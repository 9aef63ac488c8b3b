//! Large requests and replies, and many clients that ask for them at once.

use super::harness::{ScriptedClient, ScriptedEnsemble, TIMEOUT_MS};
use super::{create, exists, outline, set};
use crate::server::ConnectionOutput;
use crate::server::limits::BUFFERED_BYTES_MAX;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::TreeLimits;
use holdfast_tree::wire::{ClientRequest, ReadRequest, Reply, ServerFrame, WriteRequest};

const CHILDREN: usize = 3_000;

fn list(watch: bool) -> ClientRequest {
    let path = "/nodes".into();
    ClientRequest::Read(ReadRequest::GetChildren2 { path, watch })
}

fn get_root() -> ReadRequest {
    ReadRequest::GetData {
        path: "/".into(),
        watch: false,
    }
}

fn with_children() -> (ScriptedEnsemble, ScriptedClient) {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.call(&mut client, &create("/nodes", 0)).unwrap();
    let ClientRequest::Write(child) = create("/nodes/a-node-of-the-cluster-", 2) else {
        unreachable!()
    };
    ensemble
        .call(&mut client, &WriteRequest::Multi(vec![child; CHILDREN]).into())
        .unwrap();
    (ensemble, client)
}

fn raise_request_limit(ensemble: &mut ScriptedEnsemble) {
    let limits = TreeLimits {
        request_bytes_max: 16 << 20,
        ..TreeLimits::FIXED
    };
    let kind = Some(pb::operation::Kind::SetLimits(limits.into()));
    ensemble.commit(vec![pb::Submission {
        operations: vec![pb::Operation { kind }],
        ..pb::Submission::default()
    }]);
    ensemble.run();
}

fn take_output(ensemble: &mut ScriptedEnsemble, client: &ScriptedClient) -> ConnectionOutput {
    let mut output = ConnectionOutput::default();
    ensemble.servers[0].core.take_output(client.id, &mut output);
    output
}

#[test]
fn many_clients_share_one_list_and_a_small_request_does_not_wait_for_them() {
    let (mut ensemble, mut modest) = with_children();
    let mut herd: Vec<_> = (0..300).map(|_| ensemble.connect(0, None)).collect();
    for client in &mut herd {
        ensemble.request(client, &list(false));
    }
    ensemble.call(&mut modest, &exists("/", false)).unwrap();
    let core = &mut ensemble.servers[0].core;
    let served = herd.iter().filter(|client| core.has_output(client.id)).count();
    assert!((1..30).contains(&served), "{served}");
    while core.has_costly_reads() {
        core.serve_round();
    }
    let outputs: Vec<_> = herd
        .iter()
        .map(|client| take_output(&mut ensemble, client))
        .collect();
    let address = |output: &ConnectionOutput| output.payloads().next().unwrap().as_ptr();
    assert!(
        outputs
            .iter()
            .all(|output| address(output) == address(&outputs[0]))
    );
}

#[test]
fn a_list_that_waits_for_its_turn_shows_the_tree_at_its_place() {
    let (mut ensemble, mut client) = with_children();
    for request in [
        list(true),
        create("/nodes/x", 0),
        list(false),
        create("/nodes/y", 0),
        list(false),
    ] {
        ensemble.request(&mut client, &request);
    }
    ensemble.run();
    let frames = ensemble.read(&mut client);
    assert_eq!(outline(&frames), "ok /nodes ok ok ok ok");
    let added = |frame: &ServerFrame| match frame {
        ServerFrame::Reply {
            result: Ok(Reply::Children2 { children, stat }),
            ..
        } => Some((children.len() - CHILDREN, stat.num_children as usize - CHILDREN)),
        _ => None,
    };
    assert_eq!(
        Vec::from_iter(frames.iter().filter_map(added)),
        [(0, 0), (1, 1), (2, 2)]
    );
}

#[test]
fn connections_take_turns_at_requests_that_walk_the_tree() {
    let (mut ensemble, mut greedy) = with_children();
    let mut modest = ensemble.connect(0, None);
    let count = ClientRequest::Read(ReadRequest::GetAllChildrenNumber { path: "/".into() });
    for _ in 0..100 {
        ensemble.request(&mut greedy, &count);
    }
    ensemble.request(&mut modest, &count);
    ensemble.servers[0].core.serve_round();
    assert!(ensemble.servers[0].core.has_output(modest.id) && ensemble.servers[0].core.has_costly_reads());
    assert_eq!(ensemble.read(&mut greedy).len(), 100);
}

#[test]
fn unread_replies_are_bounded_for_all_connections_together() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut reading = ensemble.connect(0, None);
    ensemble.call(&mut reading, &set("/", 1_000_000)).unwrap();
    let large = ClientRequest::Read(ReadRequest::MultiRead(vec![get_root(); 16]));
    let fitting = BUFFERED_BYTES_MAX / 16_000_000;
    for _ in 0..fitting + 2 {
        let mut deaf = ensemble.connect(0, None);
        ensemble.request(&mut deaf, &large);
        ensemble.servers[0].core.serve_round();
        // Its task takes the reply, and cannot write it.
        take_output(&mut ensemble, &deaf);
    }
    ensemble.servers[0].core.on_tick();
    assert_eq!(ensemble.servers[0].core.stats().refused_connections, 2);
    ensemble.call(&mut reading, &exists("/", false)).unwrap();
}

#[test]
fn the_trees_limit_admits_a_large_node_which_its_readers_share() {
    const BYTES: usize = 16_000_000;
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut early = ensemble.connect(0, None);
    ensemble.request(&mut early, &set("/", BYTES));
    assert!(ensemble.read(&mut early).is_empty() && early.is_closed);
    raise_request_limit(&mut ensemble);
    let mut client = ensemble.connect(0, None);
    ensemble.call(&mut client, &set("/", BYTES)).unwrap();
    for _ in 0..2 * BUFFERED_BYTES_MAX / BYTES {
        let mut slow = ensemble.connect(0, None);
        ensemble.request(&mut slow, &get_root().into());
    }
    ensemble.servers[0].core.on_tick();
    assert_eq!(ensemble.servers[0].core.stats().refused_connections, 1);
    let reply = ensemble.call(&mut client, &get_root().into());
    assert!(
        matches!(reply, Ok(Reply::Data { data: Some(data), stat }) if data.len() == BYTES && stat.version == 1)
    );
}

#[test]
fn a_client_that_does_not_read_keeps_no_old_tree_beyond_its_timeout() {
    let (mut ensemble, mut deaf) = with_children();
    for _ in 0..20 {
        ensemble.request(&mut deaf, &list(false));
    }
    ensemble.servers[0].core.serve_round();
    ensemble.pass_time_with_heartbeats(TIMEOUT_MS as u64 - 100);
    assert!(!ensemble.servers[0].core.is_closing(deaf.id));
    ensemble.pass_time_with_heartbeats(100);
    assert!(ensemble.read(&mut deaf).is_empty() && deaf.is_closed);
}
