//! A real Flink's failovers on three ZooKeepers, on three coordinators, and on three coordinators behind a gateway, in one run.
//! `HOLDFAST_BIN` names another binary to measure, and `ZOOKEEPER_CLASSPATH` another ZooKeeper than Debian's.
//!
//! ```text
//! FLINK_VERSION=2.3.0 WORK=/tmp/flink benches/peers/flink.sh fetch
//! FLINK_JARS=/tmp/flink/flink/deps/lib cargo run --release -p benches --bin flink-on-zookeeper
//! ```

use anyhow::{Context, Result};
use benches::output::{Machine, spread, today};
use clap::{Parser, ValueEnum};
use nix::sys::signal::Signal;
use serde::Serialize;
use std::path::{Path, PathBuf};
use test_kit::cluster::{Cluster, Options};
use test_kit::flink::ensemble::{CoordinatorFault, GatewayProcess, connections_to, during_fault};
use test_kit::flink::{HaFlink, JVM_FLAGS, RpcTimeouts, with_flink};
use test_kit::wait::{self, SOON};
use test_kit::zookeeper::peer::{self, PeerOptions, ZooKeeperPeer};

/// ZooKeeper's usual `tickTime`. It bounds sessions to 40 s, as Holdfast does by default.
const TICK_TIME_MS: u32 = 2000;

/// What Flink's `high-availability.zookeeper.quorum` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Quorum {
    /// Three ZooKeepers.
    Zookeeper,
    /// Three coordinators.
    Holdfast,
    /// A gateway before three coordinators.
    Gateway,
}

/// Kills Flink's leading JobManager and the ensemble's leader, and checks the job's output.
#[derive(Debug, Parser)]
struct Args {
    /// The quorums to measure.
    #[arg(long, value_delimiter = ',', default_value = "zookeeper,holdfast,gateway")]
    quorums: Vec<Quorum>,
    /// Kills of the leading JobManager without a gateway. Each takes about a minute.
    #[arg(long, default_value_t = 1)]
    kills: usize,
    /// The same with the gateway.
    #[arg(long, default_value_t = 5)]
    gateway_kills: usize,
    /// Kills of the ensemble's leader.
    #[arg(long, default_value_t = 3)]
    leader_kills: usize,
    /// Where the results are stored as JSON, again after each quorum.
    #[arg(long, default_value = "docs/data/flink-on-zookeeper.json")]
    results: PathBuf,
}

#[derive(Debug, Serialize)]
struct Results {
    machine: Machine,
    measured: String,
    flink_jar: String,
    zookeeper_jar: String,
    zookeeper_tick_time_ms: u32,
    jvm_flags: [&'static str; 2],
    quorums: Vec<QuorumResults>,
}

/// The results of one job, whose output was exactly-once.
#[derive(Debug, Serialize)]
struct QuorumResults {
    quorum: Quorum,
    job_manager_kills: Vec<JobManagerKill>,
    ensemble_leader_kills: Vec<EnsembleLeaderKill>,
}

/// Seconds from the kill.
#[derive(Debug, Serialize)]
struct JobManagerKill {
    session_ended_s: f64,
    tasks_running_s: f64,
}

#[derive(Debug, Serialize)]
struct EnsembleLeaderKill {
    /// Flink's processes that were connected to the leader. They choose their servers at random.
    clients_at_leader: usize,
    job_restarts: usize,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut results = Results {
        machine: Machine::this(),
        measured: today(),
        flink_jar: flink_jar()?,
        zookeeper_jar: zookeeper_jar()?,
        zookeeper_tick_time_ms: TICK_TIME_MS,
        jvm_flags: JVM_FLAGS,
        quorums: Vec::new(),
    };
    for &quorum in &args.quorums {
        eprintln!("{quorum:?}");
        results.quorums.push(match quorum {
            Quorum::Zookeeper => on_zookeeper(&args)?,
            Quorum::Holdfast | Quorum::Gateway => on_holdfast(&args, quorum)?,
        });
        std::fs::write(&args.results, serde_json::to_vec_pretty(&results)?)
            .with_context(|| format!("cannot write {}", args.results.display()))?;
    }
    println!(
        "| quorum | JobManager killed: tasks run after, s | ensemble's leader killed: the job restarts |"
    );
    println!("|---|---|---|");
    for measured in &results.quorums {
        let seconds = measured.job_manager_kills.iter().map(|kill| kill.tasks_running_s);
        let kills = &measured.ensemble_leader_kills;
        let restarted = kills.iter().filter(|kill| kill.job_restarts > 0).count();
        let (quorum, seconds) = (measured.quorum, spread(seconds, 1));
        println!(
            "| {quorum:?} | {seconds} | {restarted} of {} times |",
            kills.len()
        );
    }
    Ok(())
}

/// The name of Flink's main jar, which has its version.
fn flink_jar() -> Result<String> {
    let jars = std::env::var("FLINK_JARS").context("FLINK_JARS must name the folder with Flink's jars")?;
    let entries = std::fs::read_dir(&jars).with_context(|| jars.clone())?.flatten();
    let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let name = names.find(|name| name.starts_with("flink-dist"));
    name.with_context(|| format!("{jars} has no flink-dist jar"))
}

/// The first entry of ZooKeeper's class path, with links resolved.
fn zookeeper_jar() -> Result<String> {
    let classpath = peer::classpath()?;
    let first = Path::new(classpath.split(':').next().unwrap_or_default());
    let resolved = first.canonicalize().unwrap_or_else(|_| first.to_owned());
    Ok(resolved.display().to_string())
}

fn on_zookeeper(args: &Args) -> Result<QuorumResults> {
    let dir = tempfile::tempdir()?;
    let options = PeerOptions {
        settings: vec![format!("tickTime={TICK_TIME_MS}")],
        ..PeerOptions::default()
    };
    let mut ensemble = ZooKeeperPeer::start_with(dir.path(), 3, options)?;
    with_flink(
        dir.path(),
        &ensemble.connect_string(),
        RpcTimeouts::Default,
        |flink| {
            measure(args, Quorum::Zookeeper, flink, |flink| {
                let leader = wait::until("ZooKeeper's leader", SOON, || Ok(ensemble.leader()))?;
                let clients = connections_to(&ensemble.address(leader))?;
                ensemble.kill(leader);
                flink.wait_checkpoints()?;
                ensemble.restart(leader)?;
                Ok(clients)
            })
        },
    )
}

fn on_holdfast(args: &Args, quorum: Quorum) -> Result<QuorumResults> {
    let mut cluster = Cluster::start("flink", Options::ensemble().no_restart())?;
    let gateway = (quorum == Quorum::Gateway).then(|| GatewayProcess::start(&cluster));
    let gateway = gateway.transpose()?;
    let addresses = match &gateway {
        Some(gateway) => gateway.address.clone(),
        None => cluster.zookeeper_addresses()?.join(","),
    };
    with_flink(
        &cluster.home().join("flink"),
        &addresses,
        RpcTimeouts::Default,
        |flink| {
            measure(args, quorum, flink, |flink| {
                let leader = cluster.leader()?;
                let clients = connections_to(&leader.zookeeper_address()?)?;
                during_fault(&mut cluster, &leader, CoordinatorFault::Kill, || {
                    flink.wait_checkpoints()
                })?;
                Ok(clients)
            })
        },
    )
    .inspect_err(|_| cluster.report())
}

/// `kill_leader` kills the ensemble's leader, starts it again once the job makes progress, and returns how many clients it had.
fn measure(
    args: &Args,
    quorum: Quorum,
    flink: &mut HaFlink,
    mut kill_leader: impl FnMut(&mut HaFlink) -> Result<usize>,
) -> Result<QuorumResults> {
    let kills = match quorum {
        Quorum::Gateway => args.gateway_kills,
        Quorum::Zookeeper | Quorum::Holdfast => args.kills,
    };
    let mut job_manager_kills = Vec::new();
    for _ in 0..kills {
        let failover = flink.fail_leading_job_manager(Signal::SIGKILL)?;
        job_manager_kills.push(JobManagerKill {
            session_ended_s: failover.session_ended.as_secs_f64(),
            tasks_running_s: failover.tasks_running.as_secs_f64(),
        });
    }
    let mut ensemble_leader_kills = Vec::new();
    for _ in 0..args.leader_kills {
        let before = flink.job().restarts()?;
        let clients_at_leader = kill_leader(flink)?;
        let job_restarts = flink.job().restarts()? - before;
        eprintln!(
            "    the ensemble's leader had {clients_at_leader} clients; the job restarted {job_restarts} times"
        );
        ensemble_leader_kills.push(EnsembleLeaderKill {
            clients_at_leader,
            job_restarts,
        });
    }
    Ok(QuorumResults {
        quorum,
        job_manager_kills,
        ensemble_leader_kills,
    })
}
