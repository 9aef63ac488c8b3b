//! `kill -9` of the leading coordinator under load: the others notice that without a timeout, and the data does not notice.

use anyhow::{Result, anyhow, ensure};
use holdfast_drill::stats::Samples;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::output::Pulse;
use test_kit::probe::{Kind, Probe};
use test_kit::scenario::Running;
use test_kit::script::Numbers;
use test_kit::timeline::Timeline;
use test_kit::wait::{self, SOON};

const KILLS: usize = 5;

#[test]
fn leader_kill_touches_no_task_and_no_row() {
    with_cluster("leader-kill", Options::relaxed(), |cluster| {
        let mut spec = Numbers::lasting(40, &cluster.home().join("out"));
        spec.printed = true;
        // The job must outlast the kills on a busy machine too.
        spec.rate = 12_000;
        let running = Running::start_spec(cluster, spec)?;
        let pulse = Pulse::start(cluster.worker_logs()?);
        let mut probe = Probe::start(cluster.rest(), Kind::Write, Duration::from_millis(10));
        let calm = Instant::now();
        sleep(Duration::from_secs(3));
        let rhythm = pulse.longest_gap(calm, Instant::now());
        ensure!(
            pulse.beats() > 10,
            "the workers' logs show no printed rows: {:?}",
            cluster.worker_logs()?
        );
        let mut gaps = Samples::new();
        let mut pauses = Samples::new();
        let mut causes = Vec::new();
        for _ in 0..KILLS {
            let timeline = Timeline::now(cluster)?;
            let at = kill_leader(cluster, &probe)?;
            gaps.push(probe.longest_gap(at, Instant::now()));
            pauses.push(pulse.longest_gap(at, Instant::now()));
            causes.extend(timeline.leader_change_causes(cluster)?);
            running.check_untouched(cluster)?;
            cluster.wait_checkpoints(&running.id, 1)?;
            cluster.wait_coordinators_agree()?;
        }
        probe.stop();
        println!("    write gap: {gaps}");
        println!("    output pause: {pauses}, usual rhythm {rhythm:?}");
        // A follower that the machine holds up may find the leader silent first.
        let noticed = causes.iter().filter(|cause| cause.ends_with("was gone"));
        ensure!(
            noticed.count() > KILLS / 2,
            "the leaders changed because {causes:?}"
        );
        println!(
            "    {} acknowledged writes are all there",
            probe.check_writes(cluster.rest())?
        );
        running.check_untouched(cluster)?;
        running.finish(cluster)?;
        Ok(())
    });
}

/// Kills the leader, waits until a write succeeds and the dead one is back, then one more second.
fn kill_leader(cluster: &Cluster, probe: &Probe) -> Result<Instant> {
    let leader = cluster.leader()?;
    let at = cluster.kill_9(&leader)?;
    let first = wait::until("a write after the leader's death", SOON, || {
        Ok(probe.first_success_after(at))
    })
    .map_err(|error| anyhow!("{error:#}; errors of the probe: {:?}", probe.errors()))?;
    println!("    first write after {first:?}");
    cluster.wait_restarted(&leader)?;
    cluster.refresh_addresses()?;
    sleep(Duration::from_secs(1));
    let now = cluster.leader()?;
    ensure!(now.pid != leader.pid, "the dead leader still leads");
    Ok(at)
}

#[test]
fn follower_kill_is_not_noticed() {
    with_cluster("follower-kill", Options::relaxed(), |cluster| {
        let running = Running::start(cluster, 10)?;
        let leader = cluster.leader()?;
        let follower = cluster
            .followers()?
            .into_iter()
            .next()
            .ok_or_else(|| anyhow!("no follower"))?;
        let probe = Probe::start(cluster.rest(), Kind::Write, Duration::from_millis(10));
        sleep(Duration::from_millis(500));
        let at = cluster.kill_9(&follower)?;
        cluster.wait_restarted(&follower)?;
        cluster.refresh_addresses()?;
        sleep(Duration::from_secs(1));
        let gap = probe.longest_gap(at, Instant::now());
        println!("    write gap {gap:?}");
        wait::until("a write after the follower's death", SOON, || {
            Ok(probe.first_success_after(at))
        })?;
        ensure!(
            cluster.leader()?.pid == leader.pid,
            "the leader changed though it was not touched"
        );
        running.check_untouched(cluster)?;
        running.finish(cluster)?;
        let (id, printed) = (follower.id(), cluster.printed()?);
        let died = format!("coordinator {id} (pid {}) has died (SIGKILL)", follower.pid);
        let again = format!("coordinator {id} was restarted as pid ");
        ensure!(
            printed.matches(&died).count() == 1 && printed.matches(&again).count() == 1,
            "`up` does not say once each '{died}' and '{again}…':\n{printed}"
        );
        Ok(())
    });
}
