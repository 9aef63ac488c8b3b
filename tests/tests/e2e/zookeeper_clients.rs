//! What ZooKeeper's clients and tools rely on: a gateway's default for their locks, a gateway that follows the members, and
//! words.

use crate::zookeeper::{ShellClient, ensemble, one_coordinator};
use anyhow::{Context, ensure};
use holdfast_tree::wire::CreateMode;
use test_kit::cluster::with_cluster;
use test_kit::flink::ensemble::GatewayProcess;
use test_kit::wait::{self, SOON};
use test_kit::zookeeper::client::SESSION_TIMEOUT;
use test_kit::zookeeper::{ZooKeeperClient, four_letter_word};

#[test]
fn a_default_gateway_ends_early_only_the_sessions_of_flink_and_of_listed_paths() {
    let options = one_coordinator().set("zookeeper.gateway.end-sessions-paths", "/listed");
    with_cluster("zookeeper-gateway-default", options, |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let mut observer = ZooKeeperClient::connect(&gateway.address)?;
        for parent in ["/patroni", "/listed", "/any", "/any/leader", "/any/leader/latch"] {
            observer.create(parent, b"", CreateMode::Persistent)?;
        }
        let locks = [
            "/patroni/leader",
            "/listed/lock",
            "/any/leader/latch/_c_1-latch-0000000000",
        ];
        for lock in locks {
            let killed = ShellClient::start(&gateway, lock)?;
            wait::until_true(lock, SOON, || Ok(observer.exists(lock, false)?.is_some()))?;
            drop(killed);
        }
        for lock in &locks[1..] {
            wait::until_true(format!("the end of {lock}"), SESSION_TIMEOUT / 4, || {
                Ok(observer.exists(lock, false)?.is_none())
            })?;
        }
        // Its process has exited first, so its session would have ended first.
        ensure!(observer.exists(locks[0], false)?.is_some());
        Ok(())
    });
}

#[test]
fn a_gateway_finds_a_leader_that_it_was_not_configured_with() {
    with_cluster("zookeeper-gateway-members", ensemble().no_restart(), |cluster| {
        let leader = cluster.leader()?;
        let expect_followers = |coordinator: &test_kit::process::Process, count: usize| {
            wait::until_true(format!("{count} followers in mntr"), SOON, || {
                let metrics = four_letter_word(&coordinator.zookeeper_address()?, "mntr")?;
                Ok(["zk_followers", "zk_synced_followers"]
                    .iter()
                    .all(|name| metrics.contains(&format!("{name}\t{count}\n"))))
            })
        };
        expect_followers(&leader, 2)?;
        let rpc = leader.rpc.as_ref().context("no RPC address")?;
        let gateway = GatewayProcess::start_with_peers(cluster, &format!("{}@{rpc}", leader.id()))?;
        let mut client = ZooKeeperClient::connect(&gateway.address)?;
        cluster.kill_9(&leader)?;
        client.set("/", b"served")?;
        expect_followers(&cluster.leader()?, 1)
    });
}
