//! When a job leaves a worker, and where it goes.

use super::blocklist::{
    block_by_hand, blocked, cluster, completed, last_exception, places, running, runs_without, starve,
};
use super::harness::{JOB, LeaderHarness, Outage, TaskFault};
use holdfast_machine::command::Command;
use std::collections::BTreeSet;

const EVERY_SECOND: &[(&str, &str)] = &[
    ("restart-strategy.type", "fixed-delay"),
    ("restart-strategy.fixed-delay.attempts", "1000"),
    ("restart-strategy.fixed-delay.delay", "1 s"),
];

/// A job whose tasks fail on the first `faulty` of eight workers.
fn failing(parallelism: u32, faulty: usize, fault: TaskFault) -> LeaderHarness {
    let mut harness = cluster(8, parallelism);
    for worker in &mut harness.workers[..faulty] {
        worker.health.tasks_fail = Some(fault);
    }
    harness.submit(parallelism, EVERY_SECOND);
    harness
}

/// The workers that the job gets within so many seconds.
fn visited(harness: &mut LeaderHarness, seconds: u64) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for _ in 0..2 * seconds {
        harness.advance(500);
        all.extend(places(harness).into_iter().map(str::to_owned));
    }
    all
}

#[test]
fn a_job_leaves_the_worker_on_which_its_tasks_keep_failing() {
    for parallelism in [1, 3] {
        let mut harness = failing(parallelism, 1, TaskFault::Transient);
        harness.until(15_000, "a checkpoint", |w| completed(w) > 0);
        assert!(runs_without(&harness, "w0") && blocked(&harness).is_empty());
        let job = harness.job();
        assert_eq!(job.failure_times_ms.len() + 1, job.attempts as usize);
    }
}

#[test]
fn a_failure_of_the_job_itself_moves_it_once_at_most() {
    let cases = [
        ("a database that is down", TaskFault::Transient, 120, 1),
        ("a short outage", TaskFault::Transient, 4, 0),
        ("a bad record", TaskFault::Permanent, 120, 0),
    ];
    for (name, fault, seconds, moves) in cases {
        for parallelism in [1, 3] {
            let mut harness = failing(parallelism, 8, fault);
            assert_eq!(
                visited(&mut harness, seconds).len(),
                parallelism as usize + moves,
                "{name}"
            );
            assert_eq!(blocked(&harness), [], "{name}");
        }
    }
}

#[test]
fn failures_with_checkpoints_between_them_move_no_job() {
    let mut harness = cluster(4, 2);
    harness.submit(2, EVERY_SECOND);
    for _ in 0..6 {
        assert_eq!(visited(&mut harness, 4), ["w0", "w1"].map(str::to_owned).into());
        harness.fail_peers(1);
    }
    assert_eq!(harness.job().attempts, 6);
}

#[test]
fn a_move_does_not_wait_for_a_checkpoint_that_hangs() {
    for is_by_hand in [true, false] {
        let mut harness = running(4, 2);
        harness.workers[0].health.tasks_hang = true;
        let now_ms = harness.now_ms;
        match is_by_hand {
            true => block_by_hand(&mut harness, "w0", now_ms, 600_000),
            false => starve(&mut harness.workers[0].health, 10),
        }
        harness.until(15_000, "it is blocked", |w| !blocked(w).is_empty());
        harness.advance(19_000);
        assert_eq!(harness.job().attempts, 1);
        harness.until(2_000, "it has moved", |w| runs_without(w, "w0"));
        assert!(last_exception(&harness).ends_with("no checkpoint could be taken for it"));
    }
}

#[test]
fn a_starved_job_waits_for_a_checkpoint_that_saves_more_than_it_takes() {
    let mut harness = cluster(4, 2);
    harness.submit(2, &[("execution.checkpointing.interval", "1 h")]);
    harness.advance(120_000);
    harness.workers[0].health.tasks_hang = true;
    starve(&mut harness.workers[0].health, 10);
    harness.advance(120_000);
    assert_eq!((blocked(&harness).len(), harness.job().attempts), (1, 1));
    harness.until(30_000, "it has moved", |w| runs_without(w, "w0"));
}

#[test]
fn a_starved_job_stays_while_the_whole_store_hangs() {
    let mut harness = running(4, 2);
    for worker in &mut harness.workers {
        worker.health.storage = Some(Outage::Hangs);
    }
    starve(&mut harness.workers[0].health, 10);
    harness.advance(120_000);
    assert_eq!((blocked(&harness).len(), harness.job().attempts), (1, 1));
}

#[test]
fn a_job_leaves_a_worker_without_storage_for_a_blocked_one_that_works() {
    // The only witness is blocked in the first case.
    for (parallelism, has_bounds) in [(1, false), (5, false), (2, true)] {
        let mut harness = cluster(parallelism as usize + 1, parallelism);
        harness.submit(
            parallelism,
            &[("parallelism.default", parallelism.to_string().as_str())],
        );
        harness.until(2_000, "a checkpoint", |w| completed(w) > 0);
        let now_ms = harness.now_ms;
        block_by_hand(&mut harness, &format!("w{parallelism}"), now_ms, 600_000);
        if has_bounds {
            harness.apply(Command::SetParallelismBounds {
                job: JOB,
                lower: parallelism,
                upper: parallelism + 1,
            });
        }
        harness.workers[0].health.storage = Some(Outage::Refuses);
        harness.until(15_000, "it has moved", |w| runs_without(w, "w0"));
        let before = completed(&harness);
        harness.advance(60_000);
        assert_eq!(
            harness.job().attempts,
            2,
            "{parallelism}: {:#?}",
            harness.log_lines
        );
        assert!(completed(&harness) > before + 30, "{parallelism}");
    }
}
