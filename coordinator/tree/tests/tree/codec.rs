//! Frames decode to what was encoded, and arbitrary bytes cause neither a panic nor a large allocation.

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::wire::*;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::harness::{TreeHarness, body, entry, identity, seeded};

fn text() -> impl Strategy<Value = String> {
    select(&["", "/", "/a", "/a/é", "world", "anyone"][..]).prop_map(String::from)
}

fn data() -> impl Strategy<Value = Option<Bytes>> {
    option::of(vec(any::<u8>(), 0..4).prop_map(Bytes::from))
}

fn acl() -> impl Strategy<Value = Vec<pb::AclEntry>> {
    let any_entries = vec(
        (0..32, text(), text()).prop_map(|(permissions, scheme, id)| entry(permissions, &scheme, &id)),
        0..3,
    );
    prop_oneof![any_entries, Just(holdfast_tree::acl::open_acl())]
}

fn multi_part() -> impl Strategy<Value = WriteRequest> {
    let form = select(vec![
        CreateForm::Plain,
        CreateForm::WithStat,
        CreateForm::Container,
        CreateForm::Ttl(1 << 35),
    ]);
    (form, text(), data(), acl(), -1..8, 0..4).prop_map(|(form, path, data, acl, number, kind)| match kind {
        0 => WriteRequest::Create(CreateRequest {
            form,
            path,
            data,
            acl,
            flags: number,
        }),
        1 => WriteRequest::Delete {
            path,
            version: number,
        },
        2 => WriteRequest::SetData {
            path,
            data,
            version: number,
        },
        _ => WriteRequest::Check {
            path,
            version: number,
        },
    })
}

/// One request of every kind.
fn requests() -> impl Strategy<Value = Vec<ClientRequest>> {
    let lists = prop::array::uniform5(vec(text(), 0..3));
    (
        text(),
        any::<bool>(),
        any::<i64>(),
        acl(),
        vec(multi_part(), 0..4),
        lists,
    )
        .prop_map(|(text, watch, last_zxid_seen, acl, parts, lists)| {
            let path = || text.clone();
            let [data, exist, children, persistent, recursive] = lists;
            let one_shot = WatchLists {
                last_zxid_seen,
                data,
                exist,
                children,
                ..WatchLists::default()
            };
            let simple_reads = vec![
                ReadRequest::GetData { path: path(), watch },
                ReadRequest::GetChildren { path: path(), watch },
            ];
            let reads = [
                ReadRequest::Exists { path: path(), watch },
                ReadRequest::GetChildren2 { path: path(), watch },
                ReadRequest::GetAcl { path: path() },
                ReadRequest::GetEphemerals { prefix: path() },
                ReadRequest::GetAllChildrenNumber { path: path() },
                ReadRequest::MultiRead(simple_reads.clone()),
                ReadRequest::SetWatches(one_shot.clone()),
                ReadRequest::SetWatches2(WatchLists {
                    persistent,
                    recursive,
                    ..one_shot
                }),
                ReadRequest::AddWatch {
                    path: path(),
                    is_recursive: watch,
                },
                ReadRequest::CheckWatches {
                    path: path(),
                    kind: WatcherType::Any,
                },
                ReadRequest::RemoveWatches {
                    path: path(),
                    kind: WatcherType::PersistentRecursive,
                },
            ];
            let writes = [
                WriteRequest::SetAcl {
                    path: path(),
                    acl,
                    version: -1,
                },
                WriteRequest::Multi(parts.clone()),
                WriteRequest::CloseSession,
            ];
            let mut requests = vec![
                ClientRequest::Ping,
                ClientRequest::Sync { path: path() },
                ClientRequest::Auth {
                    scheme: path(),
                    credentials: path().into(),
                },
                ClientRequest::Sasl { token: path().into() },
                ClientRequest::WhoAmI,
                ClientRequest::Reconfig,
                ClientRequest::Unknown(999),
            ];
            requests.extend(reads.into_iter().chain(simple_reads).map(ClientRequest::Read));
            requests.extend(parts.into_iter().chain(writes).map(ClientRequest::Write));
            requests
        })
}

/// One reply of every kind, with an opcode that it answers.
fn replies(
    path: &str,
    data: Option<Bytes>,
    acl: Vec<pb::AclEntry>,
    names: Vec<String>,
) -> Vec<(i32, ReplyResult)> {
    let stat = Stat {
        czxid: 1,
        mzxid: 2,
        ctime_ms: 3,
        mtime_ms: 4,
        version: 5,
        cversion: 6,
        aversion: 7,
        ephemeral_owner: -8,
        data_length: 9,
        num_children: 10,
        pzxid: 11,
    };
    let results = vec![
        MultiResult::Path(path.into()),
        MultiResult::Created {
            path: path.into(),
            stat,
        },
        MultiResult::Deleted,
        MultiResult::Stat(stat),
        MultiResult::Checked,
        MultiResult::Data {
            data: data.clone(),
            stat,
        },
        MultiResult::Children(names.clone()),
        MultiResult::RolledBack,
        MultiResult::Failed(ErrorCode::BadVersion),
    ];
    vec![
        (opcode::DELETE, Ok(Reply::Empty)),
        (opcode::CREATE, Ok(Reply::Path(path.into()))),
        (opcode::CREATE, Err(ErrorCode::QuotaExceeded)),
        (
            opcode::CREATE_TTL,
            Ok(Reply::Created {
                path: path.into(),
                stat,
            }),
        ),
        (opcode::EXISTS, Ok(Reply::Stat(stat))),
        (
            opcode::GET_DATA,
            Ok(Reply::Data {
                data: data.clone(),
                stat,
            }),
        ),
        (opcode::GET_ACL, Ok(Reply::Acl { acl, stat })),
        (opcode::GET_CHILDREN, Ok(Reply::Children(names.clone()))),
        (
            opcode::GET_CHILDREN2,
            Ok(Reply::Children2 {
                children: names.clone(),
                stat,
            }),
        ),
        (opcode::GET_EPHEMERALS, Ok(Reply::Ephemerals(names))),
        (opcode::ADD_WATCH, Ok(Reply::Number(0))),
        (opcode::MULTI, Ok(Reply::Multi(results))),
        (opcode::SASL, Ok(Reply::Token(data))),
        (
            opcode::WHO_AM_I,
            Ok(Reply::Identities(vec![identity("ip", path)])),
        ),
    ]
}

/// What `encode` appends to other bytes, without its length.
fn frame(encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = vec![7];
    encode(&mut out);
    assert_eq!(out[1..5], (out.len() as i32 - 5).to_be_bytes());
    Bytes::from(out).slice(5..)
}

proptest! {
    #![proptest_config(seeded(128))]

    #[test]
    fn requests_round_trip(requests in requests()) {
        for request in requests {
            assert_eq!(is_write(request.opcode()), matches!(request, ClientRequest::Write(_)));
            assert_eq!(ClientRequest::decode(frame(|out| request.encode(1, out)).slice(4..)), Ok(request));
        }
    }

    #[test]
    fn replies_round_trip_only_at_their_length(path in text(), data in data(), acl in acl(), names in vec(text(), 0..3)) {
        for (opcode, result) in replies(&path, data, acl, names) {
            let frame = frame(|out| encode_reply(5, 6, &result, out));
            let decode = |frame| ServerFrame::decode(frame, |xid| (xid == 5).then_some(opcode));
            assert_eq!(decode(frame.clone()), Ok(ServerFrame::Reply { xid: 5, zxid: 6, result }));
            assert_eq!(decode(frame.slice(..frame.len() - 1)), Err(WireError::Truncated));
            assert_eq!(decode([&frame[..], &[0]].concat().into()), Err(WireError::TrailingBytes(1)));
        }
    }

    #[test]
    fn damaged_requests_leave_a_consistent_tree(requests in requests(), damage in vec((any::<Index>(), any::<u8>()), 0..3)) {
        let mut harness = TreeHarness::new();
        for request in requests {
            let mut bytes = body(&request).to_vec();
            for (index, byte) in &damage {
                *index.get_mut(&mut bytes) = *byte;
            }
            let bytes = Bytes::from(bytes);
            if let Ok(ClientRequest::Read(read)) = ClientRequest::decode(bytes.clone()) {
                let _ = harness.read(read);
            }
            let writes = pb::ClientWrites { session: 1, connection: 1, identities: Vec::new(), requests: vec![bytes] };
            assert!(harness.run(pb::operation::Kind::Writes(writes)).is_some());
        }
        harness.assert_reloads();
    }

    #[test]
    fn arbitrary_bytes_are_decoded_in_proportionate_memory(
        opcode in prop_oneof![-11..23_i32, 100..108],
        words in vec(prop_oneof![-2..5_i32, Just(i32::MAX), any::<i32>()], 0..12),
    ) {
        let bytes: Bytes = [opcode].iter().chain(&words).flat_map(|word| word.to_be_bytes()).collect();
        let allocated = allocation_counter::measure(|| {
            let _ = ClientRequest::decode(bytes.clone());
            let _ = ServerFrame::decode(bytes.clone(), |_| Some(opcode));
            let _ = ConnectRequest::decode(bytes.clone());
            let _ = ConnectResponse::decode(bytes.clone());
        });
        assert!(allocated.bytes_total < 4_096, "{allocated:?}");
    }
}

#[test]
fn handshakes_events_and_sasl_errors_round_trip() {
    for read_only in [None, Some(false), Some(true)] {
        let password = Bytes::from_static(b"secret");
        let request = ConnectRequest {
            last_zxid_seen: 1,
            timeout_ms: 2,
            session: -3,
            password: password.clone(),
            read_only,
        };
        assert_eq!(
            ConnectRequest::decode(frame(|out| request.encode(out))),
            Ok(request)
        );
        let response = ConnectResponse {
            timeout_ms: 2,
            session: -3,
            password,
            read_only,
        };
        assert_eq!(
            ConnectResponse::decode(frame(|out| response.encode(out))),
            Ok(response)
        );
    }
    let event = WatchEvent {
        kind: EventKind::ChildrenChanged,
        path: "/a".into(),
        zxid: 9,
    };
    assert_eq!(
        ServerFrame::decode(frame(|out| event.encode(out)), |_| None),
        Ok(ServerFrame::Event(event))
    );
    let refusal = ServerFrame::decode(
        frame(|out| encode_sasl_error(3, ErrorCode::AuthFailed, out)),
        |_| Some(opcode::SASL),
    );
    assert_eq!(
        refusal,
        Ok(ServerFrame::Reply {
            xid: 3,
            zxid: 0,
            result: Err(ErrorCode::AuthFailed)
        })
    );
}

#[test]
fn a_null_string_is_empty_unless_it_is_a_path() {
    let decode =
        |opcode: i32| ClientRequest::decode([opcode, -1].into_iter().flat_map(i32::to_be_bytes).collect());
    assert_eq!(
        decode(opcode::GET_EPHEMERALS),
        Ok(ReadRequest::GetEphemerals {
            prefix: String::new()
        }
        .into())
    );
    assert_eq!(decode(opcode::GET_ACL), Err(WireError::NullPath));
}

#[test]
fn a_multi_cannot_contain_a_multi() {
    let nested = WriteRequest::Multi(vec![WriteRequest::Multi(Vec::new())]);
    assert_eq!(TreeHarness::new().write(nested), Err(ErrorCode::Marshalling));
}
