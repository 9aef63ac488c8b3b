//! A real Flink's failovers on three ZooKeepers, on three coordinators, and on three coordinators behind a ZooKeeper gateway.

use super::ensemble::{Ensemble, start_coordinators, start_zookeeper};
use crate::rounds::Bench;
use crate::system::add_flink_version;
use anyhow::Result;
use nix::sys::signal::Signal;
use test_kit::flink::ensemble::GatewayProcess;
use test_kit::flink::{RpcTimeouts, with_flink};
use test_kit::zookeeper::peer::PeerOptions;

#[derive(Clone, Copy, clap::ValueEnum)]
enum Quorum {
    Zookeeper,
    Holdfast,
    Gateway,
}

#[derive(clap::Args)]
pub struct Args {
    /// What Flink's `high-availability.zookeeper.quorum` names
    #[arg(long, value_delimiter = ',', default_value = "zookeeper,holdfast,gateway")]
    quorums: Vec<Quorum>,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    args.quorums.iter().try_for_each(|quorum| match quorum {
        Quorum::Zookeeper => {
            let mut peer = start_zookeeper(bench, PeerOptions::default())?;
            fail(bench, "ZooKeeper", &peer.connect_string(), &mut peer)
        }
        Quorum::Holdfast => {
            let mut cluster = start_coordinators(bench)?;
            let quorum = cluster.client_addresses()?.join(",");
            fail(bench, "Coordinators", &quorum, &mut cluster)
        }
        Quorum::Gateway => {
            let mut cluster = start_coordinators(bench)?;
            let gateway = GatewayProcess::start(&cluster)?;
            fail(bench, "Coordinators and gateway", &gateway.address, &mut cluster)
        }
    })
}

fn fail(bench: &mut Bench, system: &str, quorum: &str, ensemble: &mut dyn Ensemble) -> Result<()> {
    let dir = bench.directory("flink")?;
    with_flink(&dir, quorum, RpcTimeouts::Default, |flink| {
        add_flink_version(bench, flink.cluster())?;
        bench.in_turns("JobManager killed", &[system], |_| {
            let failover = flink.fail_leading_job_manager(Signal::SIGKILL)?;
            Ok(vec![
                ("Session ended, s", failover.session_ended.as_secs_f64()),
                ("Tasks run again, s", failover.tasks_running.as_secs_f64()),
            ])
        })?;
        bench.in_turns("Ensemble's leader killed", &[system], |_| {
            let before = flink.job().restarts()?;
            ensemble.without(ensemble.leading_server()?, &mut || flink.wait_checkpoints())?;
            Ok(vec![("Job restarts", (flink.job().restarts()? - before) as f64)])
        })
    })
}
