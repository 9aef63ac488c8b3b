//! Jobs whose workers do not all see the same output directory.

use super::harness::LeaderHarness;
use holdfast_machine::state::JobStatus;
use holdfast_proto::snapshot::OutputDirectory;

/// A job with these settings fails at its first failure of its own.
const NO_RESTARTS: &[(&str, &str)] = &[("restart-strategy.type", "none")];

fn mount(harness: &mut LeaderHarness, worker: usize, disk: &str, existed: bool) {
    harness.workers[worker].directory = Some(OutputDirectory {
        path: "/data/out".to_owned(),
        id: disk.to_owned(),
        mount: disk.to_owned(),
        existed,
    });
}

/// Workers with one slot each, which have the directory on these disks.
fn cluster(disks: &[&str], parallelism: u32) -> LeaderHarness {
    let mut harness = LeaderHarness::new(disks.len(), 1, parallelism, 5);
    for (worker, disk) in disks.iter().enumerate() {
        mount(&mut harness, worker, disk, false);
    }
    harness.lead();
    harness
}

/// Waits until the job runs and has recorded the shared directory. Returns its workers.
fn runs_on_shared(harness: &mut LeaderHarness) -> Vec<String> {
    harness.until(30_000, "it runs", |w| {
        w.status() == JobStatus::Running && !w.job().output_directories.is_empty()
    });
    assert_eq!(harness.job().output_directories[0].id, "shared");
    let slots = &harness.job().attempt.as_ref().unwrap().assignment;
    let mut workers: Vec<String> = slots.iter().map(|slot| slot.resource_id.clone()).collect();
    workers.sort();
    workers
}

fn assert_waits(harness: &mut LeaderHarness, why: &str) {
    harness.advance(20_000);
    assert_eq!(harness.status(), JobStatus::Restarting);
    let mut attempts = harness
        .workers
        .iter()
        .filter(|w| w.alive)
        .flat_map(|w| w.attempts.values());
    assert!(attempts.all(|attempt| !attempt.started));
    let message = &harness.job().exceptions.back().unwrap().message;
    assert!(message.contains(why), "{message}");
}

#[test]
fn a_first_attempt_starts_on_the_directory_that_most_workers_see() {
    for odd in 0..3 {
        let mut disks = ["shared"; 3];
        disks[odd] = "own";
        let mut harness = cluster(&disks, 2);
        harness.submit(2, NO_RESTARTS);
        assert!(!runs_on_shared(&mut harness).contains(&format!("w{odd}")));
    }
}

#[test]
fn a_new_job_leaves_the_workers_without_a_mount_that_an_idle_worker_has() {
    for mounted in 0..3 {
        let mut harness = LeaderHarness::new(3, 1, 1, 5);
        (0..3).for_each(|worker| mount(&mut harness, worker, "own", false));
        mount(&mut harness, mounted, "shared", false);
        harness.workers[mounted].mount_points = vec!["/data".to_owned()];
        harness.lead();
        harness.submit(1, NO_RESTARTS);
        assert_eq!(runs_on_shared(&mut harness), [format!("w{mounted}")]);
    }
}

#[test]
fn a_directory_that_existed_outweighs_one_that_a_worker_has_created() {
    let mut harness = cluster(&["own", "own", "shared"], 3);
    mount(&mut harness, 2, "shared", true);
    harness.submit(3, NO_RESTARTS);
    assert_waits(&mut harness, "do not share");
    let blamed = harness.job().exceptions.iter();
    assert!(blamed.map(|failure| &failure.worker).all(|worker| worker != "w2"));
}

#[test]
fn two_workers_that_disagree_start_nothing_until_a_third_one_decides() {
    for disks in [["shared", "own"], ["own", "shared"]] {
        let mut harness = cluster(&disks, 2);
        harness.submit(2, NO_RESTARTS);
        assert_waits(&mut harness, "do not share the output directory '/data/out'");
        assert!(harness.job().output_directories.is_empty());
        harness.add_worker(1);
        mount(&mut harness, 2, "shared", false);
        let shared = if disks[0] == "shared" { "w0" } else { "w1" };
        assert_eq!(runs_on_shared(&mut harness), [shared, "w2"]);
    }
}

#[test]
fn a_job_waits_for_a_worker_with_its_mount_also_under_a_new_leader() {
    let mut harness = cluster(&["shared"], 1);
    harness.submit(1, NO_RESTARTS);
    runs_on_shared(&mut harness);
    harness.add_worker(1);
    mount(&mut harness, 1, "own", true);
    harness.depose();
    harness.lead();
    harness.advance(1_000);
    harness.stop(0);
    assert_waits(&mut harness, "not mounted");
    harness.add_worker(1);
    mount(&mut harness, 2, "shared", true);
    assert_eq!(runs_on_shared(&mut harness), ["w2"]);
}
