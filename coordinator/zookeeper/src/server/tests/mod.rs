//! The server's order of replies and events, its leases and its limits.
#![allow(clippy::unwrap_used)]

mod harness;

use super::ServerMode;
use harness::{ScriptedEnsemble, TIMEOUT_MS};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::wire::{
    ClientRequest, CreateForm, CreateRequest, ErrorCode, ReadRequest, Reply, ServerFrame, WriteRequest,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const LEASE_MS: u64 = TIMEOUT_MS as u64 / 3;
const EPHEMERAL: i32 = 1;

fn create(path: &str, flags: i32) -> ClientRequest {
    let acl = vec![pb::AclEntry {
        permissions: 31,
        scheme: "world".into(),
        id: "anyone".into(),
    }];
    let request = CreateRequest {
        form: CreateForm::Plain,
        path: path.into(),
        data: None,
        acl,
        flags,
    };
    ClientRequest::Write(WriteRequest::Create(request))
}

fn set(path: &str, bytes: usize) -> ClientRequest {
    ClientRequest::Write(WriteRequest::SetData {
        path: path.into(),
        data: Some(vec![0; bytes].into()),
        version: -1,
    })
}

fn exists(path: &str, watch: bool) -> ClientRequest {
    ClientRequest::Read(ReadRequest::Exists {
        path: path.into(),
        watch,
    })
}

#[derive(Debug, Clone)]
enum ScriptStep {
    Write,
    Read,
    Send,
    Commit,
    Apply,
    /// The stream breaks. Of what was on it, so many submissions reach the log later.
    LeaderChange(usize),
    CommitLate,
}

fn steps() -> impl Strategy<Value = Vec<(usize, ScriptStep)>> {
    let step = prop_oneof![
        3 => Just(ScriptStep::Write),
        2 => Just(ScriptStep::Read),
        3 => Just(ScriptStep::Send),
        2 => Just(ScriptStep::Commit),
        3 => Just(ScriptStep::Apply),
        1 => (0..3_usize).prop_map(ScriptStep::LeaderChange),
        1 => Just(ScriptStep::CommitLate),
    ];
    prop::collection::vec((0..2_usize, step), 1..150)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each client writes a node of its own, which it also watches.
    #[test]
    fn requests_take_effect_once_and_in_order_whatever_is_lost_or_repeated(steps in steps()) {
        let mut ensemble = ScriptedEnsemble::new(2, &[]);
        let paths = ["/a", "/b"];
        let mut clients = [0, 1].map(|server| ensemble.connect(server, None));
        for (client, path) in clients.iter_mut().zip(paths) {
            ensemble.call(client, &create(path, 0)).unwrap();
            let watch = ReadRequest::AddWatch { path: path.into(), is_recursive: false };
            ensemble.call(client, &ClientRequest::Read(watch)).unwrap();
        }
        let (mut expected, mut late) = ([vec![], vec![]], Vec::new());
        for (at, step) in steps {
            let version = expected[at].last().copied().unwrap_or(0);
            match step {
                ScriptStep::Write | ScriptStep::Read => {
                    let is_write = matches!(step, ScriptStep::Write);
                    let request = if is_write { set(paths[at], 1) } else { exists(paths[at], false) };
                    ensemble.request(&mut clients[at], &request);
                    expected[at].push(version + i32::from(is_write));
                }
                ScriptStep::Send => ensemble.send(at),
                ScriptStep::Commit => {
                    let next = ensemble.servers[at].in_flight.pop_front();
                    ensemble.commit(Vec::from_iter(next));
                }
                ScriptStep::Apply => drop(ensemble.apply_next(at)),
                ScriptStep::LeaderChange(survivors) => {
                    late.extend(ensemble.servers[at].in_flight.drain(..).take(survivors));
                    ensemble.servers[at].core.on_attached(ServerMode::Follower);
                }
                ScriptStep::CommitLate => ensemble.commit(Vec::from_iter(late.pop())),
            }
        }
        ensemble.run();
        for (client, expected) in clients.iter_mut().zip(expected) {
            let (mut events, mut versions) = (0, Vec::new());
            for frame in ensemble.read(client) {
                match frame {
                    ServerFrame::Event(_) => events += 1,
                    ServerFrame::Reply { result: Ok(Reply::Stat(stat)), .. } => {
                        prop_assert!(events >= stat.version, "a reply precedes its event");
                        versions.push(stat.version);
                    }
                    other => prop_assert!(false, "{other:?}"),
                }
            }
            prop_assert_eq!(events, expected.last().copied().unwrap_or(0));
            prop_assert_eq!(versions, expected);
        }
    }
}

#[test]
fn a_session_is_answered_only_while_the_leader_renews_it() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.pass_time(LEASE_MS);
    ensemble.request(&mut client, &ClientRequest::Ping);
    assert!(ensemble.read(&mut client).is_empty());
    ensemble.run();
    assert_eq!(ensemble.read(&mut client).len(), 1);

    // From here on the server is cut off.
    ensemble.pass_time(LEASE_MS - 1);
    ensemble.request(&mut client, &ClientRequest::Ping);
    assert_eq!(ensemble.read(&mut client).len(), 1);
    ensemble.pass_time(1);
    ensemble.request(&mut client, &ClientRequest::Ping);
    assert!(ensemble.read(&mut client).is_empty() && !client.is_closed);
    ensemble.pass_time(LEASE_MS);
    assert!(ensemble.read(&mut client).is_empty() && client.is_closed);
}

#[test]
fn the_reply_to_add_auth_has_no_zxid() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    let auth = ClientRequest::Auth {
        scheme: "digest".into(),
        credentials: "alice:secret".into(),
    };
    ensemble.request(&mut client, &auth);
    ensemble.run();
    let frames = ensemble.read(&mut client);
    assert!(
        matches!(
            frames[..],
            [ServerFrame::Reply {
                zxid: 0,
                result: Ok(Reply::Empty),
                ..
            }]
        ),
        "{frames:?}"
    );
}

#[test]
fn a_sync_waits_until_the_server_has_caught_up() {
    let mut ensemble = ScriptedEnsemble::new(2, &[]);
    let (mut writer, mut reader) = (ensemble.connect(0, None), ensemble.connect(1, None));
    ensemble.request(&mut writer, &create("/a", 0));
    ensemble.send(0);
    let submissions = ensemble.servers[0].in_flight.drain(..).collect();
    ensemble.commit(submissions);
    ensemble.request(&mut reader, &ClientRequest::Sync { path: "/".into() });
    ensemble.request(&mut reader, &exists("/a", false));
    ensemble.send(1);
    assert!(ensemble.read(&mut reader).is_empty());
    ensemble.apply_next(1);
    let replies = ensemble.read(&mut reader);
    assert!(
        matches!(
            replies[..],
            [
                _,
                ServerFrame::Reply {
                    result: Ok(Reply::Stat(_)),
                    ..
                }
            ]
        ),
        "{replies:?}"
    );
}

#[test]
fn a_session_that_has_moved_is_not_ended_for_its_old_connection() {
    let mut ensemble = ScriptedEnsemble::new(2, &[]);
    let mut old = ensemble.connect(0, None);
    ensemble.call(&mut old, &create("/lock", EPHEMERAL)).unwrap();
    let session = old.handshake.as_ref().unwrap().session;
    // The close is on its way when the session moves.
    assert!(ensemble.servers[0].core.end_session(session, old.id));
    ensemble.send(0);
    let delayed: Vec<_> = ensemble.servers[0].in_flight.drain(..).collect();
    let mut new = ensemble.connect(1, Some(&old));
    ensemble.commit(delayed);
    ensemble.call(&mut new, &exists("/lock", false)).unwrap();
    assert!(ensemble.read(&mut old).is_empty() && old.is_closed);

    assert!(ensemble.servers[1].core.end_session(session, new.id));
    ensemble.run();
    assert_eq!(ensemble.tree.stats().ephemerals, 0);
    assert_eq!(ensemble.connect(0, Some(&new)).handshake.unwrap().timeout_ms, 0);
}

#[test]
fn a_server_whose_origin_was_evicted_writes_on() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    let others = 0..holdfast_tree::limits::ORIGINS_MAX as u64;
    ensemble.commit(
        others
            .map(|n| pb::Submission {
                origin: u64::MAX - n,
                sequence: 1,
                operations: vec![],
            })
            .collect(),
    );
    assert_eq!(
        ensemble.call(&mut client, &create("/a", 0)),
        Ok(Reply::Path("/a".into()))
    );
    assert_eq!(
        ensemble.call(&mut client, &create("/a", 0)),
        Err(ErrorCode::NodeExists)
    );
}

#[test]
fn writers_without_a_leader_are_paused_and_all_served_later() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut clients: Vec<_> = (0..20).map(|_| ensemble.connect(0, None)).collect();
    ensemble.call(&mut clients[0], &create("/a", 0)).unwrap();
    let mut sent = Vec::new();
    for client in &mut clients {
        sent.push(
            1 + (0..100)
                .take_while(|_| ensemble.request(client, &set("/a", 50_000)))
                .count(),
        );
    }
    assert!(sent.iter().all(|writes| *writes < 10), "{sent:?}");
    ensemble.run();
    let answered: Vec<_> = clients
        .iter_mut()
        .map(|client| ensemble.read(client).len())
        .collect();
    assert_eq!(answered, sent);
}

#[test]
fn limits_close_only_the_connection_that_exceeds_them() {
    let mut ensemble = ScriptedEnsemble::new(
        1,
        &[
            ("zookeeper.max-watches", "3"),
            ("zookeeper.max-client-connections", "2"),
        ],
    );
    let (mut greedy, mut modest) = (ensemble.connect(0, None), ensemble.connect(0, None));
    assert!(ensemble.accept(0).is_none());
    for path in ["/1", "/2", "/3"] {
        assert_eq!(
            ensemble.call(&mut greedy, &exists(path, true)),
            Err(ErrorCode::NoNode)
        );
    }
    assert_eq!(
        ensemble.call(&mut modest, &exists("/4", true)),
        Err(ErrorCode::NoNode)
    );
    ensemble.read(&mut greedy);
    assert!(greedy.is_closed && !modest.is_closed);
    let stats = ensemble.servers[0].core.stats();
    assert_eq!((stats.watches, stats.refused_connections), (1, 2));
    ensemble.servers[0].core.on_closed(greedy.id);
    assert!(ensemble.accept(0).is_some());
}

#[test]
fn a_replaced_tree_closes_the_connections_but_not_their_sessions() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    let tree = ensemble.tree.clone();
    ensemble.servers[0].core.on_tree_replaced(tree);
    assert!(ensemble.read(&mut client).is_empty() && client.is_closed);
    let resumed = ensemble.connect(0, Some(&client));
    assert_eq!(resumed.handshake, client.handshake);
}

#[test]
fn words_follow_the_whitelist_and_the_leader() {
    let mut ensemble = ScriptedEnsemble::new(1, &[("zookeeper.four-letter-words", "ruok, isro")]);
    let answer = |ensemble: &mut ScriptedEnsemble, word: &str| {
        let client = ensemble.accept(0).unwrap();
        ensemble.write(&client, word.as_bytes());
        let mut text = Vec::new();
        ensemble.servers[0].core.take_output(client.id, &mut text);
        String::from_utf8(text).unwrap()
    };
    assert!(answer(&mut ensemble, "srvr").contains("not currently serving"));
    ensemble.run();
    assert_eq!(answer(&mut ensemble, "isro\n"), "rw");
    assert!(answer(&mut ensemble, "srvr").contains("Mode: follower\n"));
    assert!(answer(&mut ensemble, "mntr").contains("not in the whitelist"));
    ensemble.servers[0].core.on_detached();
    assert_eq!(answer(&mut ensemble, "ruok"), "imok");
    assert!(answer(&mut ensemble, "srvr").contains("not currently serving"));
}

#[test]
fn requests_that_walk_the_tree_are_answered_one_at_a_time() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    let answered = |ensemble: &ScriptedEnsemble| ensemble.servers[0].core.stats().packets_sent;
    let before = answered(&ensemble);
    for _ in 0..5 {
        let count = ReadRequest::GetAllChildrenNumber { path: "/".into() };
        ensemble.request(&mut client, &ClientRequest::Read(count));
    }
    assert_eq!(answered(&ensemble), before + 1);
    assert_eq!(ensemble.read(&mut client).len(), 5);
}

#[test]
fn unread_replies_are_bounded_for_all_connections_together() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut reading = ensemble.connect(0, None);
    ensemble.call(&mut reading, &set("/", 1_000_000)).unwrap();
    let get = ReadRequest::GetData {
        path: "/".into(),
        watch: false,
    };
    let large = ClientRequest::Read(ReadRequest::MultiRead(vec![get; 16]));
    let fitting = super::requests::UNSENT_BYTES_MAX / 16_000_000;
    for _ in 0..fitting + 2 {
        let mut deaf = ensemble.connect(0, None);
        ensemble.request(&mut deaf, &large);
        // Its task takes the reply, and cannot write it.
        ensemble.servers[0].core.take_output(deaf.id, &mut Vec::new());
    }
    ensemble.servers[0].core.on_tick();
    assert_eq!(ensemble.servers[0].core.stats().refused_connections, 2);
    ensemble.call(&mut reading, &exists("/", false)).unwrap();
}

#[test]
fn long_paths_cost_their_own_connection() {
    let mut ensemble = ScriptedEnsemble::new(1, &[("zookeeper.max-watches", "10")]);
    let (mut long, mut short) = (ensemble.connect(0, None), ensemble.connect(0, None));
    for path in ["/1", "/2", "/3"] {
        ensemble.call(&mut short, &exists(path, true)).unwrap_err();
    }
    ensemble.request(&mut long, &exists(&"/a".repeat(2_000), true));
    ensemble.read(&mut long);
    ensemble.read(&mut short);
    assert!(long.is_closed && !short.is_closed);
}
