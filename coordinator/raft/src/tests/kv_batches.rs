//! Key-value writes that share entries, through the gRPC port.
#![allow(clippy::unwrap_used)]

use crate::kv_stream::STREAM_OUTSTANDING_MAX;
use crate::tests::harness::{Cluster, wait_until};
use crate::tests::services::channel;
use holdfast_common::NodeId;
use holdfast_common::limits::LOG_ENTRY_BYTES_MAX;
use holdfast_proto::client as pb;
use holdfast_proto::client::client_client::ClientClient;
use pb::execute_response::Result as Wire;
use pb::execute_result::Outcome;
use std::collections::BTreeSet;
use tonic::Code;

fn put(key: &str, value: Vec<u8>, if_revision: Option<u64>) -> pb::ExecuteRequest {
    let put = pb::KvPut {
        key: key.to_owned(),
        value: value.into(),
        if_revision,
    };
    pb::ExecuteRequest {
        command: Some(pb::execute_request::Command::KvPut(put)),
        ..pb::ExecuteRequest::default()
    }
}

/// Sends the messages, closes the stream, and reads all results.
async fn stream(cluster: &Cluster, to: NodeId, messages: Vec<Vec<pb::ExecuteRequest>>) -> Vec<Outcome> {
    let mut client = ClientClient::new(channel(cluster, to).await);
    let messages = messages
        .into_iter()
        .map(|requests| pb::ExecuteRequests { requests });
    let opened = client.execute_stream(futures::stream::iter(messages)).await;
    let mut incoming = opened.unwrap().into_inner();
    let mut outcomes = Vec::new();
    while let Some(message) = incoming.message().await.unwrap() {
        assert!(message.results.len() <= STREAM_OUTSTANDING_MAX);
        outcomes.extend(message.results.into_iter().map(|result| result.outcome.unwrap()));
    }
    outcomes
}

fn decided(outcome: &Outcome) -> &Wire {
    match outcome {
        Outcome::Response(response) => response.result.as_ref().unwrap(),
        Outcome::Failure(failure) => panic!("{failure:?}"),
    }
}

fn revision(outcome: &Outcome) -> u64 {
    match decided(outcome) {
        Wire::Applied(applied) => applied.revision,
        other => panic!("{other:?}"),
    }
}

/// One message has more requests than the whole queue takes, so none is refused only if the stream holds them back.
#[tokio::test]
async fn streamed_writes_share_entries_but_not_with_the_same_key() {
    const WRITES: usize = 5 * STREAM_OUTSTANDING_MAX;
    const KEYS: usize = 100;
    let cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let key = |n: usize| format!("k{}", n % KEYS);
    let requests = (0..WRITES).map(|n| put(&key(n), n.to_string().into(), None));
    let outcomes = stream(&cluster, leader, vec![requests.collect()]).await;
    let revisions: Vec<u64> = outcomes.iter().map(revision).collect();
    assert_eq!(revisions.len(), WRITES);
    let entries: BTreeSet<u64> = revisions.iter().copied().collect();
    assert!(entries.len() < WRITES / 4, "{} entries", entries.len());
    let state = cluster.node(leader).state();
    for first in 0..KEYS {
        let writes = (first..WRITES).step_by(KEYS);
        let distinct: BTreeSet<u64> = writes.clone().map(|n| revisions[n]).collect();
        assert_eq!(distinct.len(), writes.len());
        let newest = writes.max_by_key(|n| revisions[*n]).unwrap();
        let stored = &state.kv[&key(first)];
        assert_eq!(
            (stored.revision, &stored.value[..]),
            (revisions[newest], newest.to_string().as_bytes())
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_bad_request_fails_alone_and_a_follower_redirects() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let messages = vec![
        vec![
            put("a", vec![1], None),
            pb::ExecuteRequest::default(),
            put("b", vec![2], Some(99)),
        ],
        vec![],
        vec![
            put("c", vec![0; LOG_ENTRY_BYTES_MAX], None),
            put("d", vec![4], None),
        ],
    ];
    let outcomes = stream(&cluster, leader, messages).await;
    let [a, empty, b, c, d] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    assert!(revision(a) > 0 && revision(d) > 0);
    assert!(matches!(decided(b), Wire::Rejected(_)), "{b:?}");
    for invalid in [empty, c] {
        assert!(
            matches!(invalid, Outcome::Failure(failure) if Code::from(failure.code) == Code::InvalidArgument)
        );
    }
    cluster.wait_equal().await;
    let follower = cluster.others(leader)[0];
    assert_eq!(
        cluster.node(follower).state().kv.keys().collect::<Vec<_>>(),
        ["a", "d"]
    );

    let outcomes = stream(
        &cluster,
        follower,
        vec![vec![put("e", vec![], None), put("f", vec![], None)]],
    )
    .await;
    let redirects = outcomes.iter().map(|outcome| match decided(outcome) {
        Wire::NotLeader(redirect) => redirect.leader,
        other => panic!("{other:?}"),
    });
    assert_eq!(redirects.collect::<Vec<_>>(), [Some(leader.0); 2]);
    cluster.stop().await;
}

/// The first write is in the log and waits for a quorum. The second must not wait for it to be refused.
#[tokio::test]
async fn a_write_is_refused_while_an_earlier_one_waits_for_a_quorum() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let client = ClientClient::new(channel(&cluster, leader).await);
    let execute = |key: &str| {
        let (mut client, request) = (client.clone(), put(key, vec![], None));
        tokio::spawn(async move { client.execute(request).await })
    };
    let handle = cluster.node(leader).clone();
    let before = handle.metrics().last_log;
    handle
        .core
        .peers
        .late
        .send_modify(|late| late.extend(cluster.others(leader).iter().map(|id| id.0)));
    let stuck = execute("stuck");
    wait_until("the write is in the log", || handle.metrics().last_log > before).await;
    for follower in cluster.others(leader) {
        cluster.crash(follower).await;
    }
    wait_until("the quorum is lost", || {
        !handle.watch_leadership().borrow().quorum_ok
    })
    .await;
    let refused = execute("later").await.unwrap().unwrap().into_inner();
    assert!(matches!(refused.result, Some(Wire::NotLeader(_))), "{refused:?}");
    assert!(!stuck.is_finished());
    cluster.stop().await;
}
