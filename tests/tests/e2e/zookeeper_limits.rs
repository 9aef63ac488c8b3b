//! The tree's limits as settings: large requests, and a full tree.

use crate::zookeeper::ensemble;
use anyhow::ensure;
use holdfast_tree::wire::{CreateMode, CreateRequest, ErrorCode, WriteRequest};
use test_kit::cluster::with_cluster;
use test_kit::flink::ensemble::GatewayProcess;
use test_kit::rest::Call;
use test_kit::wait::SOON;
use test_kit::zookeeper::ZooKeeperClient;

#[test]
fn the_leaders_limits_admit_16_mib_and_leave_a_full_tree_its_locks() {
    let options = ensemble()
        .set("zookeeper.max-request-size", "16 mb")
        .set("zookeeper.max-nodes", "5");
    with_cluster("zookeeper-set-limits", options, |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let mut watcher = ZooKeeperClient::connect(&gateway.address)?;
        watcher.exists("/large", true)?;
        let mut writer = ZooKeeperClient::connect(&cluster.followers()?[0].zookeeper_address()?)?;
        let data: Vec<u8> = (0..(16 << 20) - 100)
            .map(|index: u32| (index % 251) as u8)
            .collect();
        writer.create("/large", &data, CreateMode::Persistent)?;
        // The gateway is sent the batch, and not a new tree, which would close its connections.
        watcher.next_event()?;
        ensure!(watcher.get("/large")?.0 == data);

        let more = WriteRequest::Create(CreateRequest::new("/more", "", CreateMode::Persistent));
        ensure!(watcher.call(more)? == Err(ErrorCode::QuotaExceeded));
        ZooKeeperClient::connect(&gateway.address)?.create("/lock", b"", CreateMode::Ephemeral)?;
        let info = cluster
            .rest()
            .call(&Call::get("/v1/zookeeper"), SOON)?
            .ok()?
            .json()?;
        ensure!(
            info["znodes_max"] == 5 && info["request_bytes_max"] == 16 << 20,
            "{info}"
        );
        Ok(())
    });
}
