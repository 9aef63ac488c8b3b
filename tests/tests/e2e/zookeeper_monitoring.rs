//! `status`, `/zookeeper` and the metrics show ZooKeeper's sessions, nodes and watches.

use crate::zookeeper::ensemble;
use anyhow::{Context, ensure};
use holdfast_tree::wire::CreateMode;
use test_kit::cluster::with_cluster;
use test_kit::rest::Call;
use test_kit::wait::{self, SOON};
use test_kit::zookeeper::ZooKeeperClient;

#[test]
fn zookeeper_monitoring_counts_the_clients_of_all_coordinators() {
    with_cluster("zookeeper-monitoring", ensemble(), |cluster| {
        let mut clients = Vec::new();
        for address in cluster.zookeeper_addresses()? {
            let mut client = ZooKeeperClient::connect(&address)?;
            let path = client.create("/lock-", b"", CreateMode::EphemeralSequential)?;
            client.exists(&path, true)?;
            clients.push(client);
        }
        wait::until_true("status shows the three clients", SOON, || {
            let status = cluster.cli(&["status"])?.expect_code(0)?;
            status.expect_text("ZooKeeper: sessions 3, znodes 7 (3 ephemeral, ")?;
            status.expect_text("watches 3, connections 3 at 3 coordinators")?;
            Ok(true)
        })?;
        wait::until_true("the leader exports the tree and its own watch", SOON, || {
            let leader = cluster.leader()?;
            let rest = leader.rest.as_deref().context("no REST address")?;
            let page = cluster
                .rest()
                .call_at(rest, &Call::get("/metrics"), SOON)?
                .ok()?
                .text();
            let watches = format!("holdfast_zookeeper_watches{{coordinator=\"{}\"}} 1", leader.id());
            for expected in [
                "holdfast_zookeeper_sessions 3",
                "holdfast_zookeeper_znodes 7",
                &watches,
            ] {
                ensure!(
                    page.lines().any(|line| line == expected),
                    "no '{expected}' in {page}"
                );
            }
            Ok(true)
        })
    });
}
