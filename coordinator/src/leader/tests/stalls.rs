//! A job is tried without the workers that stall it, and an outage on all workers causes no chain of moves.

use super::blocklist::{
    block_by_hand, blocked, cluster, completed, last_exception, places, running, runs_without,
};
use super::harness::{LeaderHarness, Outage};
use holdfast_machine::state::JobStatus;
use holdfast_proto::control::HungWork::{self, Checkpoint, Commit, Deployment};

const OUTPUT_MOUNT: &[HungWork] = &[Deployment, Checkpoint, Commit];
const LOCAL_DISK: &[HungWork] = &[Deployment, Checkpoint];

fn hang(harness: &mut LeaderHarness, workers: usize, work: &[HungWork]) {
    for worker in &mut harness.workers[..workers] {
        worker.health.hangs = work.to_vec();
    }
}

fn await_output(harness: &mut LeaderHarness, within_ms: u64) {
    let before = harness.committed.len();
    harness.until(within_ms, "two more commits", |w| w.committed.len() > before + 1);
}

/// The workers that `/problems` names.
fn reported(harness: &LeaderHarness) -> Vec<String> {
    let stalls = harness.core.as_ref().unwrap().live(&harness.state).stalls;
    stalls.into_iter().map(|stall| stall.worker).collect()
}

#[test]
fn a_job_leaves_up_to_three_workers_in_turn_on_which_its_calls_hang_within_30_s() {
    for work in [OUTPUT_MOUNT, LOCAL_DISK] {
        for (parallelism, faulty) in [(1, 1), (1, 2), (1, 3), (3, 1), (3, 2), (3, 4)] {
            let mut harness = running(7, parallelism);
            hang(&mut harness, faulty, work);
            await_output(&mut harness, 30_000);
            let names: Vec<String> = (0..faulty).map(|i| format!("w{i}")).collect();
            assert!(names.iter().all(|name| runs_without(&harness, name)));
            assert!(last_exception(&harness).contains("has been blocked in one call"));
            assert_eq!((reported(&harness), blocked(&harness)), (names, vec![]));
            hang(&mut harness, faulty, &[]);
            harness.until(1_000, "the reports end", |w| reported(w).is_empty());
        }
    }
}

#[test]
fn a_hung_commit_goes_to_another_worker_and_restarts_nothing() {
    let mut harness = running(3, 2);
    hang(&mut harness, 2, &[Commit]);
    await_output(&mut harness, 15_000);
    await_output(&mut harness, 3_000);
    assert_eq!(harness.job().attempts, 1);
}

#[test]
fn a_job_stays_until_another_worker_has_room() {
    let mut harness = running(2, 2);
    hang(&mut harness, 1, OUTPUT_MOUNT);
    harness.advance(60_000);
    assert_eq!(
        (harness.job().attempts, reported(&harness)),
        (1, vec!["w0".to_owned()])
    );
    // The evidence is in the heartbeats, so a new leader has it at once.
    harness.lead();
    harness.add_worker(1);
    await_output(&mut harness, 5_000);
}

#[test]
fn a_finishing_job_leaves_the_worker_on_which_its_last_checkpoint_hangs() {
    for is_blocked_by_hand in [false, true] {
        let mut harness = running(3, 2);
        harness.ends = true;
        harness.workers[0].health.tasks_hang = is_blocked_by_hand;
        if is_blocked_by_hand {
            harness.advance(100);
            let now_ms = harness.now_ms;
            block_by_hand(&mut harness, "w0", now_ms, 600_000);
        } else {
            hang(&mut harness, 1, OUTPUT_MOUNT);
        }
        harness.until(30_000, "it has finished", |w| w.status() == JobStatus::Finished);
    }
}

#[test]
fn an_output_that_hangs_on_all_workers_costs_one_move() {
    let mut harness = running(8, 2);
    hang(&mut harness, 8, OUTPUT_MOUNT);
    harness.advance(300_000);
    hang(&mut harness, 8, &[]);
    await_output(&mut harness, 5_000);
    assert_eq!(harness.job().attempts, 2);
}

#[test]
fn a_job_stays_while_it_could_not_restore_anywhere() {
    let mut harness = running(4, 2);
    harness.storage_up = false;
    hang(&mut harness, 1, LOCAL_DISK);
    harness.advance(120_000);
    assert_eq!(harness.job().attempts, 1);
    harness.storage_up = true;
    await_output(&mut harness, 15_000);
}

#[test]
fn the_stall_timeout_outgrows_calls_that_are_slow_on_all_workers() {
    for (call_ms, moves) in [(8_000, 0), (20_000, 2)] {
        let mut harness = running(8, 1);
        hang(&mut harness, 8, &[Checkpoint]);
        for worker in &mut harness.workers {
            worker.health.hang_ms = Some(call_ms);
        }
        harness.advance(300_000);
        assert_eq!(harness.job().attempts, 1 + moves, "{call_ms}");
        assert!(completed(&harness) > 10);
    }
}

#[test]
fn each_successful_move_renews_the_jobs_tries() {
    let mut harness = running(3, 1);
    for _ in 0..6 {
        let place = places(&harness)[0].to_owned();
        for worker in &mut harness.workers {
            worker.health.hangs = if worker.name == place {
                OUTPUT_MOUNT.to_vec()
            } else {
                Vec::new()
            };
        }
        await_output(&mut harness, 15_000);
    }
}

#[test]
fn a_job_leaves_two_workers_whose_disks_are_full() {
    let mut harness = cluster(3, 1);
    for worker in &mut harness.workers[..2] {
        worker.health.is_disk_full = true;
    }
    harness.submit(1, &[]);
    await_output(&mut harness, 30_000);
    assert!(last_exception(&harness).contains("No space left on device"));
    assert_eq!(places(&harness), ["w2"]);
}

#[test]
fn a_job_leaves_two_of_three_workers_without_storage_in_one_move() {
    for outage in [Outage::Refuses, Outage::Hangs] {
        let mut harness = running(3, 1);
        for worker in &mut harness.workers[..2] {
            worker.health.storage = Some(outage);
        }
        await_output(&mut harness, 30_000);
        assert_eq!(
            (blocked(&harness).len(), harness.job().attempts),
            (2, 2),
            "{outage:?}"
        );
    }
}

#[test]
fn a_job_leaves_the_workers_that_cannot_reach_its_server() {
    for outage in [Outage::Refuses, Outage::Hangs] {
        for (parallelism, faulty, within_ms) in [(1, 1, 20_000), (1, 2, 40_000), (3, 2, 30_000)] {
            let mut harness = running(6, parallelism);
            for worker in &mut harness.workers[..faulty] {
                worker.health.server = Some(outage);
            }
            await_output(&mut harness, within_ms);
            assert!((0..faulty).all(|i| runs_without(&harness, &format!("w{i}"))));
            assert!(last_exception(&harness).contains("it cannot connect to db:5432, while worker"));
            assert_eq!(blocked(&harness), []);
        }
    }
}

#[test]
fn a_server_that_is_down_or_slow_moves_no_job() {
    for outage in [Some(Outage::Refuses), Some(Outage::Hangs), None] {
        let mut harness = running(4, 2);
        for worker in &mut harness.workers {
            worker.health.server = outage;
        }
        harness.workers[0].health.is_server_slow = true;
        harness.advance(300_000);
        assert_eq!(
            (harness.job().attempts, reported(&harness)),
            (1, vec![]),
            "{outage:?}"
        );
        assert_eq!(harness.workers[3].health.server_dials == 0, outage.is_none());
    }
}

#[test]
fn a_witness_connects_to_a_server_only_three_times_for_one_fault() {
    let mut harness = running(2, 2);
    harness.workers[0].health.server = Some(Outage::Refuses);
    harness.advance(300_000);
    assert_eq!(reported(&harness), ["w0"]);
    assert_eq!(harness.workers[1].health.server_dials, 3);
}

#[test]
fn a_job_leaves_a_worker_whose_uploads_fail_although_its_probes_pass() {
    let mut harness = running(3, 1);
    harness.workers[0].health.are_uploads_rejected = true;
    await_output(&mut harness, 20_000);
    assert!(last_exception(&harness).contains("its uploads fail there"));
    assert_eq!((harness.job().attempts, blocked(&harness)), (2, vec![]));
}

#[test]
fn a_store_that_rejects_the_uploads_of_all_workers_causes_two_moves_in_ten_minutes() {
    let mut harness = running(8, 1);
    for worker in &mut harness.workers {
        worker.health.are_uploads_rejected = true;
    }
    harness.advance(590_000);
    assert_eq!(harness.job().attempts, 3);
}
