//! The client and a real broker. `HOLDFAST_KAFKA` names one as `host:port`.
//! Transactions, offsets and codecs are tested through the connector.
#![allow(clippy::unwrap_used)]

use holdfast_kafka::{At, BatchBuilder, Cluster, Compression, Error, Outbound, Producer, Settings};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test]
#[ignore = "needs Kafka"]
async fn a_repeated_batch_is_known_and_a_silent_address_is_passed_over() {
    let broker = std::env::var("HOLDFAST_KAFKA").expect("HOLDFAST_KAFKA names a broker");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Settings {
        bootstrap: vec![silent.local_addr().unwrap().to_string(), broker],
        client_id: "test".to_owned(),
        request_timeout: Duration::from_secs(3600),
        tls: None,
        sasl: None,
    };
    let patience = Duration::from_secs(60);
    let cluster = Cluster::new(Arc::new(settings), patience);
    let who = tokio::time::timeout(patience, cluster.idempotent())
        .await
        .unwrap()
        .unwrap();
    let topic = format!("repeated-{}", who.id);
    let mut builder = BatchBuilder::default();
    builder.push(-1, None, Some(b"a"), &[]);
    let producer = Producer {
        id: who.id,
        epoch: who.epoch,
        sequence: 0,
        transactional: false,
    };
    let batches = [Outbound {
        topic: topic.clone(),
        partition: 0,
        batch: builder.finish(Compression::None, Some(producer)).unwrap(),
    }];
    let write = async || {
        let found = cluster
            .topics(Some(std::slice::from_ref(&topic)), true)
            .await?
            .pop();
        let found = found.ok_or_else(|| Error::Unreachable("no topic yet".to_owned()))?;
        cluster
            .produce(found.partitions[0].leader, None, -1, patience, &batches)
            .await
            .outcomes
            .remove(0)
    };
    cluster.patiently(&write).await.unwrap();
    cluster.patiently(&write).await.unwrap();
    assert_eq!(
        cluster.offsets(&topic, &[0], At::Latest, false).await.unwrap()[&0],
        1
    );
}
