//! Behaviour of a replication stream before it is open.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::api::{LogStoreKind, MemberAddr, TimingProfile};
use crate::types::{DirId, LeaderId};
use holdfast_common::{Incarnation, NodeId};
use std::collections::BTreeMap;

fn network(dir: &std::path::Path, rpc: &str) -> Network {
    let addr = MemberAddr {
        rpc: rpc.to_owned(),
        rest: String::new(),
    };
    let config = Arc::new(RaftConfig {
        id: NodeId(1),
        cluster_name: "test".to_owned(),
        peers: BTreeMap::from([(NodeId(2), addr)]),
        data_dir: dir.to_owned(),
        profile: TimingProfile::Standard,
        log_store: LogStoreKind::RaftLog,
        setup: crate::MemberSetup::PeerList,
        snapshot_after_logs: 100,
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        incarnation: Incarnation(1),
    });
    let factory = NetworkFactory {
        identity: Arc::new(IdentityFile::open(&config, DirId(1)).unwrap()),
        peers: Arc::new(Peers::new(config.peers.clone(), config.setup)),
        asked_for: Arc::default(),
        followers_have_clients: Arc::default(),
        term_starts: TermStarts::default(),
        config,
    };
    factory.network(2, &NodeInfo::default(), ConnectionKind::Append)
}

/// openraft may open a stream long before it has a request, and may wait inside the stream after a failure.
#[tokio::test]
async fn no_connection_is_opened_before_the_first_request() {
    let dir = tempfile::tempdir().unwrap();
    let refusing = {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().to_string()
    };
    let mut network = network(dir.path(), &refusing);
    let option = || RPCOption::new(Duration::from_millis(100));
    let pausing = futures::stream::pending::<AppendEntriesRequest<TypeConfig>>();
    let opening = network.stream_append(pausing, option());
    let waited = tokio::time::timeout(Duration::from_millis(500), opening)
        .await
        .is_err();
    assert!(waited, "the peer was dialled during the pause");
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote {
            leader_id: LeaderId { term: 1, node_id: 1 },
            committed: true,
        },
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let failed = network
        .stream_append(futures::stream::iter([request]), option())
        .await;
    assert!(matches!(failed, Err(RPCError::Unreachable(_))));
}
