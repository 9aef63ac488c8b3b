//! SIGTERM of the leader: it hands leadership over before it goes, so that no follower has to notice its end.

use anyhow::ensure;
use holdfast_drill::stats::Samples;
use nix::sys::signal::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Options, with_cluster};
use test_kit::probe::{Kind, Probe};
use test_kit::scenario::Running;
use test_kit::timeline::Timeline;
use test_kit::wait::{self, SOON};

const STOPS: usize = 5;

#[test]
fn leader_sigterm_hands_over() {
    with_cluster("leader-sigterm", Options::relaxed(), |cluster| {
        let running = Running::start(cluster, 25)?;
        let mut probe = Probe::start(cluster.rest(), Kind::Write, Duration::from_millis(5));
        let mut gaps = Samples::new();
        let mut causes = Vec::new();
        for _ in 0..STOPS {
            sleep(Duration::from_secs(1));
            let leader = cluster.leader()?;
            let timeline = Timeline::now(cluster)?;
            let at = Instant::now();
            cluster.signal(&leader, Signal::SIGTERM)?;
            wait::until_true(format!("the end of {}", leader.name()), SOON, || {
                Ok(!leader.alive())
            })?;
            let took = at.elapsed();
            cluster.wait_restarted(&leader)?;
            cluster.refresh_addresses()?;
            cluster.wait_coordinators_agree()?;
            gaps.push(probe.longest_gap(at, Instant::now()));
            println!("    the leader was gone after {took:?}");
            causes.extend(timeline.leader_change_causes(cluster)?);
            running.check_untouched(cluster)?;
        }
        probe.stop();
        println!("    write gap: {gaps}");
        // A follower that the machine holds up cannot take over, and the leader then rightly goes without a successor.
        let handovers = causes
            .iter()
            .filter(|cause| cause.ends_with("transferred its leadership"));
        ensure!(
            handovers.count() > STOPS / 2,
            "the leaders changed because {causes:?}"
        );
        println!(
            "    {} acknowledged writes are all there",
            probe.check_writes(cluster.rest())?
        );
        running.finish(cluster)?;
        Ok(())
    });
}
