//! Graceful shutdown of workers, deployments that a new leader inherits, and workers that were replaced while there was no
//! leader.

use super::harness::LeaderHarness;
use crate::leader::topology::JobTopology;
use holdfast_machine::state::JobStatus;

/// No checkpoint comes by itself, and any failure that counts ends the job.
const STRICT: &[(&str, &str)] = &[
    ("execution.checkpointing.interval", "1 h"),
    ("restart-strategy.type", "none"),
];

/// A job on the first two of so many workers with one slot.
fn running(workers: usize) -> LeaderHarness {
    let mut harness = LeaderHarness::new(workers, 1, 2, 0x5eed);
    harness.lead();
    harness.advance(100);
    harness.submit(2, STRICT);
    harness.until(100, "the job runs", |w| w.status() == JobStatus::Running);
    assert_eq!(places(&harness), ["w0", "w1"]);
    harness
}

fn places(harness: &LeaderHarness) -> Vec<&str> {
    let slots = &harness.job().attempt.as_ref().unwrap().assignment;
    let mut names: Vec<&str> = slots.iter().map(|slot| slot.resource_id.as_str()).collect();
    names.sort_unstable();
    names
}

fn restored(harness: &LeaderHarness) -> Option<u64> {
    harness.job().attempt.as_ref()?.restored.map(|id| id.0)
}

fn runs_attempt(harness: &LeaderHarness, number: u32) -> bool {
    harness.job().attempts == number && harness.status() == JobStatus::Running
}

fn last_exception(harness: &LeaderHarness) -> &str {
    &harness.job().exceptions.back().unwrap().message
}

#[test]
fn a_stopped_worker_goes_after_its_job_has_moved_at_a_checkpoint_of_its_own() {
    let mut harness = running(3);
    harness.hold_commits = true;
    harness.stop(0);
    harness.advance(500);
    assert!(
        harness.workers[0].alive && runs_attempt(&harness, 1),
        "not before the commit"
    );
    harness.hold_commits = false;
    // The commit request is sent again.
    harness.break_stream(1);
    harness.run_until_idle();
    assert!(!harness.workers[0].alive && runs_attempt(&harness, 2));
    assert_eq!(places(&harness), ["w1", "w2"]);
    assert_eq!(
        (restored(&harness), &harness.paused_at[..]),
        (Some(1), &[Some(1); 2][..])
    );
    assert!(last_exception(&harness).ends_with("checkpoint 1 was taken for it"));
    assert!(!harness.state.workers.contains_key("w0"));
}

#[test]
fn a_checkpoint_that_was_in_flight_does_not_count_for_the_move() {
    let mut harness = LeaderHarness::new(3, 1, 2, 0x5eed);
    harness.lead();
    harness.submit(2, &[("execution.checkpointing.interval", "1 s")]);
    harness.hold_commits = true;
    harness.until(1_100, "a checkpoint", |w| w.job().checkpoint_stats.completed == 1);
    harness.stop(1);
    harness.advance(20);
    harness.hold_commits = false;
    harness.break_stream(0);
    harness.until(20, "it has moved", |w| runs_attempt(w, 2));
    assert_eq!(
        (restored(&harness), &harness.paused_at[..]),
        (Some(2), &[Some(2); 2][..])
    );
}

#[test]
fn an_idle_worker_goes_at_once() {
    let mut harness = running(3);
    harness.stop(2);
    harness.run_until_idle();
    assert!(!harness.workers[2].alive && runs_attempt(&harness, 1));
    assert_eq!(harness.job().checkpoint_stats.completed, 0);
}

#[test]
fn without_free_slots_the_job_waits_at_its_checkpoint() {
    let mut harness = running(2);
    harness.stop(0);
    harness.stop(1);
    harness.run_until_idle();
    assert!(harness.workers.iter().all(|w| !w.alive));
    assert!(
        harness.committed.contains(&1),
        "those that leave commit if nobody else can"
    );
    harness.start_worker(0);
    harness.start_worker(1);
    harness.until(100, "it runs again", |w| runs_attempt(w, 2));
    assert_eq!(restored(&harness), Some(1));
}

#[test]
fn without_storage_the_job_moves_after_a_few_tries() {
    let mut harness = running(3);
    harness.storage_up = false;
    harness.stop(0);
    harness.until(2_000, "it has moved", |w| runs_attempt(w, 2));
    assert_eq!(harness.job().checkpoint_stats.failed, 5);
    assert!(last_exception(&harness).ends_with("no checkpoint could be taken for it"));
}

#[test]
fn the_next_leader_goes_on_with_a_move() {
    let mut harness = running(3);
    harness.quorum = false;
    harness.stop(0);
    harness.advance(50);
    harness.quorum = true;
    harness.lead();
    harness.until(100, "it has moved", |w| runs_attempt(w, 2));
    assert!(!harness.workers[0].alive);
    assert!(last_exception(&harness).ends_with("was taken for it"));
}

#[test]
fn a_rollout_restarts_a_job_once() {
    let mut harness = running(3);
    harness.advance(5_000);
    (0..3).for_each(|_| harness.add_worker(1));
    harness.advance(100);
    // Ages outlast the leader.
    harness.lead();
    for old in 0..3 {
        harness.stop(old);
        harness.advance(100);
    }
    assert!(runs_attempt(&harness, 2), "{:?}", harness.log_lines);
    assert_eq!(places(&harness), ["w3", "w4"]);
}

/// A second attempt on `w1` and `w2` that has come as far as `hinder` lets it when its leader goes.
fn half_deployed(hinder: impl FnOnce(&mut LeaderHarness)) -> LeaderHarness {
    let mut harness = running(4);
    harness.depose();
    harness.workers[0].alive = false;
    hinder(&mut harness);
    harness.lead();
    harness.advance(500);
    assert_eq!(
        (harness.job().attempts, harness.status()),
        (2, JobStatus::Restarting)
    );
    assert_eq!(places(&harness), ["w1", "w2"]);
    harness.depose();
    harness
}

#[test]
fn a_new_leader_has_sinks_recover_and_deploys_what_the_old_one_began() {
    let mut harness = half_deployed(|w| w.hold_commits = true);
    harness.hold_commits = false;
    harness.lead();
    harness.until(500, "the same attempt runs", |w| runs_attempt(w, 2));
}

#[test]
fn a_new_leader_deploys_only_where_tasks_are_missing() {
    let mut harness = half_deployed(|w| w.workers[2].is_slow = true);
    harness.workers[2].is_slow = false;
    harness.deployed.clear();
    harness.lead();
    harness.until(500, "the same attempt runs", |w| runs_attempt(w, 2));
    assert_eq!(harness.deployed.len(), 1);
    assert!(
        harness
            .workers
            .iter()
            .skip(1)
            .flat_map(|w| w.attempts.values())
            .all(|a| a.started)
    );
}

#[test]
fn a_deployment_by_another_versions_plan_is_not_finished() {
    let mut harness = half_deployed(|w| w.workers[2].is_slow = true);
    harness.workers[2].is_slow = false;
    harness.planned = Some(
        JobTopology {
            fingerprint: "next".into(),
            ..harness.shape.clone()
        }
        .into(),
    );
    harness.lead();
    harness.until(500, "another attempt runs", |w| runs_attempt(w, 3));
    assert!(last_exception(&harness).ends_with("with another version's plan"));
}

#[test]
fn an_inherited_deployment_that_times_out_is_replaced() {
    let mut harness = half_deployed(|w| w.workers[2].is_slow = true);
    harness.lead();
    harness.advance(100);
    harness.workers[2].is_slow = false;
    harness.until(31_000, "another attempt runs", |w| runs_attempt(w, 3));
}

#[test]
fn an_attempt_is_not_started_on_a_worker_that_waits_to_leave() {
    let mut harness = half_deployed(|w| w.workers[2].is_slow = true);
    harness.lead();
    harness.stop(2);
    harness.until(100, "another attempt runs", |w| runs_attempt(w, 3));
    assert_eq!(places(&harness), ["w1", "w3"]);
}

#[test]
fn a_new_leader_does_not_wait_for_silent_workers_that_others_have_replaced() {
    let mut harness = running(2);
    harness.depose();
    for worker in &mut harness.workers {
        (worker.alive, worker.unreachable) = (false, true);
    }
    harness.add_worker(1);
    harness.lead();
    harness.advance(1_000);
    assert_eq!(harness.state.workers.len(), 3, "one worker does not replace two");
    harness.add_worker(1);
    harness.until(100, "it runs on the new ones", |w| runs_attempt(w, 2));
}

/// They still listen to a leader that has fallen silent.
#[test]
fn a_new_leader_waits_for_reachable_workers_despite_new_ones() {
    let mut harness = running(2);
    harness.workers.iter_mut().for_each(|w| w.frozen = true);
    harness.add_worker(4);
    harness.lead();
    harness.advance(2_500);
    harness.workers.iter_mut().for_each(|w| w.frozen = false);
    harness.advance(1_000);
    assert!(runs_attempt(&harness, 1));
}

#[test]
fn a_worker_killed_during_its_shutdown_is_not_a_job_failure() {
    let mut harness = running(3);
    harness.hold_commits = true;
    harness.stop(0);
    harness.advance(500);
    harness.hold_commits = false;
    harness.kill(0);
    harness.until(100, "it has moved", |w| runs_attempt(w, 2));
}
