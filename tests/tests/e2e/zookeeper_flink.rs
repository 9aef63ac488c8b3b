//! A real, unchanged Flink is highly available on three coordinators. Each test ends with a check of exactly-once output.

use crate::zookeeper::ensemble;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::time::Duration;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::flink::ensemble::{CoordinatorFault, GatewayProcess, connections_to, during_fault};
use test_kit::flink::job::SubtaskEventKind;
use test_kit::flink::{HaFlink, RpcTimeouts, with_flink};
use test_kit::process::Process;
use test_kit::wait::{self, SOON};
use test_kit::zookeeper::peer::ZooKeeperPeer;

/// Flink's sessions are granted 40 s, and a client gives up its connection after two thirds of that. So the session of a
/// connected client has a third left, however slow the machine is.
const EARLIEST_EXPIRY: Duration = Duration::from_secs(13);

fn three_coordinators() -> Options {
    ensemble().no_restart().with_relays()
}

#[test]
#[ignore = "needs Flink: .ci/suite zookeeper"]
fn a_job_survives_every_fault_without_the_gateway() {
    with_cluster("flink-direct", three_coordinators(), |cluster| {
        let quorum = cluster.zookeeper_addresses()?.join(",");
        let dir = cluster.home().join("flink");
        with_flink(&dir, &quorum, RpcTimeouts::Generous, |flink| {
            // Flink restarts the job when one of its connections drops. Its clients then stay at the other coordinators.
            let victim = most_connected(cluster)?;
            during_fault(cluster, &victim, CoordinatorFault::Kill, || {
                flink.wait_checkpoints()
            })?;
            kill_unconnected_leader(cluster, flink, &victim.id())?;

            let victim = most_connected(cluster)?;
            during_fault(cluster, &victim, CoordinatorFault::CutOff, || {
                flink.wait_checkpoints()
            })?;
            flink.kill_task_manager()?;

            let failover = flink.fail_leading_job_manager(Signal::SIGKILL)?;
            ensure!(
                failover.session_ended >= EARLIEST_EXPIRY,
                "a session ended early without a gateway: {failover}"
            );
            Ok(())
        })
    });
}

fn most_connected(cluster: &Cluster) -> Result<Process> {
    let mut counted = Vec::new();
    for coordinator in cluster.coordinators()? {
        counted.push((connections_to(&coordinator.zookeeper_address()?)?, coordinator));
    }
    let most = counted.into_iter().max_by_key(|(connections, _)| *connections);
    let connected = most.filter(|(connections, _)| *connections > 0);
    Ok(connected.context("Flink is connected to no coordinator")?.1)
}

/// Makes a coordinator without clients the leader, and kills it. The clients of the others must notice only a delay.
fn kill_unconnected_leader(cluster: &mut Cluster, flink: &mut HaFlink, id: &str) -> Result<()> {
    let restarts = flink.job().restarts()?;
    cluster.cli(&["members", "transfer", id])?.expect_code(0)?;
    let leader = wait::until("the new leader", SOON, || {
        Ok(Some(cluster.leader()?).filter(|leader| leader.id() == id))
    })?;
    let connections = connections_to(&leader.zookeeper_address()?)?;
    ensure!(connections == 0, "{} has {connections} clients", leader.name());
    during_fault(cluster, &leader, CoordinatorFault::Kill, || {
        flink.wait_checkpoints()
    })?;
    ensure!(
        flink.job().restarts()? == restarts,
        "the death of a leader without clients restarted the job"
    );
    Ok(())
}

#[test]
#[ignore = "needs Flink: .ci/suite zookeeper"]
fn the_gateway_hides_coordinators_faults_and_ends_a_dead_clients_session() {
    with_cluster("flink-gateway", three_coordinators(), |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let dir = cluster.home().join("flink");
        with_flink(&dir, &gateway.address, RpcTimeouts::Generous, |flink| {
            // Taking each in turn meets both the leader and the coordinator that the gateway uses.
            for fault in [
                CoordinatorFault::Kill,
                CoordinatorFault::Freeze,
                CoordinatorFault::CutOff,
            ] {
                for coordinator in cluster.coordinators()? {
                    during_fault(cluster, &coordinator, fault, || flink.wait_checkpoints())?;
                    let name = coordinator.name();
                    ensure!(
                        flink.job().restarts()? == 0,
                        "{fault:?} of {name} restarted the job"
                    );
                }
            }

            let ended_before = gateway.sessions_ended_at_exit()?;
            let killed = flink.fail_leading_job_manager(Signal::SIGKILL)?;
            ensure!(
                gateway.sessions_ended_at_exit()? > ended_before,
                "the gateway left a dead process's session to expire: {killed}"
            );
            // A frozen process may wake up and act as the leader, so its session must last.
            let frozen = flink.fail_leading_job_manager(Signal::SIGSTOP)?;
            ensure!(
                frozen.session_ended >= EARLIEST_EXPIRY,
                "the gateway ended a living process's session: {frozen}"
            );
            flink.kill_task_manager()
        })
        .inspect_err(|_| gateway.report())
    });
}

#[test]
#[ignore = "needs Flink and ZooKeeper: .ci/suite zookeeper"]
fn a_job_recovers_from_its_last_checkpoint_after_an_import() {
    with_cluster("flink-import", ensemble(), |cluster| {
        let zookeeper = ZooKeeperPeer::start(cluster.home(), 1)?;
        let source = zookeeper.connect_string();
        let dir = cluster.home().join("flink");
        with_flink(&dir, &source, RpcTimeouts::Generous, |flink| {
            flink.kill_all();
            let checkpoints = flink.job().checkpoints()?;
            let last = *checkpoints.last().context("no checkpoint is complete")?;
            let starts_before = flink.job().events(SubtaskEventKind::Started)?.len();
            cluster
                .cli(&["zookeeper", "import", "--from", &source])?
                .expect_code(0)?;
            drop(zookeeper);

            flink.start(&cluster.zookeeper_addresses()?.join(","))?;
            flink.wait_checkpoints()?;
            let starts = flink.job().events(SubtaskEventKind::Started)?;
            let restored = starts.get(starts_before).context("no task started")?.checkpoint;
            println!("    checkpoint {last} was complete, and {restored} is restored");
            // The JobManager may have stored a later one without telling the tasks.
            ensure!(restored >= last, "the job went back to checkpoint {restored}");
            Ok(())
        })
    });
}
