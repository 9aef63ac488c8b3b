//! Two of three coordinators gone: the job goes on producing, uncommitted; with the quorum back, nothing was lost,
//! duplicated or restarted.

use anyhow::{Result, ensure};
use hyper::Method;
use nix::sys::signal::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::output::Pulse;
use test_kit::rest::Call;
use test_kit::scenario::Running;
use test_kit::script::Numbers;
use test_kit::wait::{self, SOON};

const OUTAGE: Duration = Duration::from_secs(4);

#[test]
fn quorum_killed_and_brought_back() {
    with_cluster("quorum-killed", Options::default().no_restart(), |cluster| {
        let (running, pulse) = start(cluster)?;
        let victims = [cluster.leader()?, cluster.followers()?.remove(0)];
        let mut lines = Vec::new();
        for victim in &victims {
            lines.push(cluster.command_line(victim)?);
        }
        for victim in &victims {
            cluster.kill_9(victim)?;
        }
        check_outage(cluster, &running, &pulse)?;
        for line in &lines {
            cluster.start_by_hand(line)?;
        }
        check_recovery(cluster, &running)?;
        running.finish(cluster)?;
        Ok(())
    });
}

#[test]
fn quorum_paused_and_resumed() {
    with_cluster("quorum-paused", Options::default(), |cluster| {
        let (running, pulse) = start(cluster)?;
        let victims = [cluster.leader()?, cluster.followers()?.remove(0)];
        for victim in &victims {
            cluster.signal(victim, Signal::SIGSTOP)?;
        }
        let result = check_outage(cluster, &running, &pulse);
        for victim in &victims {
            cluster.signal(victim, Signal::SIGCONT)?;
        }
        result?;
        check_recovery(cluster, &running)?;
        running.finish(cluster)?;
        Ok(())
    });
}

/// A job whose tasks can be watched at work.
fn start(cluster: &Cluster) -> Result<(Running, Pulse)> {
    let mut spec = Numbers::lasting(20, &cluster.home().join("out"));
    spec.printed = true;
    let running = Running::start_spec(cluster, spec)?;
    Ok((running, Pulse::start(cluster.worker_logs()?)))
}

/// No write is acknowledged and nothing becomes visible while there is no quorum, but the tasks work.
fn check_outage(cluster: &Cluster, running: &Running, pulse: &Pulse) -> Result<()> {
    // What the log had decided just before may still be committed by the workers.
    sleep(Duration::from_secs(1));
    let (raw, windows) = (running.raw.rows(), running.windows.rows());
    for address in cluster.rest().addresses() {
        let write = Call::new(Method::PUT, "/v1/kv/without-quorum").body("1");
        if let Ok(reply) = cluster
            .rest()
            .call_at(&address, &write, Duration::from_millis(500))
        {
            ensure!(
                !reply.status.is_success(),
                "{address} acknowledged a write without a quorum"
            );
        }
    }
    let from = Instant::now();
    sleep(OUTAGE);
    let pause = pulse.longest_gap(from, Instant::now());
    println!("    output paused for {pause:?} at most without a quorum");
    let beats = pulse.beats();
    wait::until_true(
        "rows at the end of the outage",
        SOON,
        || Ok(pulse.beats() > beats),
    )?;
    check_that_nobody_leads(cluster)?;
    let now = (running.raw.rows(), running.windows.rows());
    ensure!(
        now == (raw, windows),
        "rows became visible without a quorum: {:?}, then {now:?}",
        (raw, windows)
    );
    Ok(())
}

/// The coordinator that is left says so.
fn check_that_nobody_leads(cluster: &Cluster) -> Result<()> {
    let ask = |address: &str, path: &str| {
        let call = Call::new(Method::GET, path);
        cluster
            .rest()
            .call_at(address, &call, Duration::from_secs(1))
            .ok()
    };
    let mut answered = 0;
    for address in cluster.rest().addresses() {
        let Some(health) = ask(&address, "/health") else {
            continue;
        };
        answered += 1;
        ensure!(health.status == 503, "{address} is well: {}", health.text());
        let view = ask(&address, "/v1/cluster?stale=true").map(|reply| reply.text());
        let view = view.unwrap_or_default();
        ensure!(
            view.contains("\"leader\":null"),
            "{address} names a leader: {view}"
        );
    }
    ensure!(answered == 1, "{answered} coordinators answered, one is left");
    Ok(())
}

/// Checkpoints go on, and no task was restarted.
fn check_recovery(cluster: &Cluster, running: &Running) -> Result<()> {
    cluster.leader()?;
    cluster.wait_checkpoints(&running.id, 2)?;
    running.check_untouched(cluster)
}
