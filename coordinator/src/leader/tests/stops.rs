//! Planned stops of workers, deployments that a new leader inherits, and workers that were replaced while nobody led.

use super::world::World;
use crate::leader::shape::Shape;
use holdfast_machine::state::JobStatus;

/// No checkpoint comes by itself, and any failure that counts ends the job.
const STRICT: &[(&str, &str)] = &[
    ("execution.checkpointing.interval", "1 h"),
    ("restart-strategy.type", "none"),
];

/// A job on the first two of so many workers with one slot.
fn running(workers: usize) -> World {
    let mut world = World::new(workers, 1, 2, 0x5eed);
    world.lead();
    world.advance(100);
    world.submit(2, STRICT);
    world.until(100, "the job runs", |w| w.status() == JobStatus::Running);
    assert_eq!(places(&world), ["w0", "w1"]);
    world
}

fn places(world: &World) -> Vec<&str> {
    let slots = &world.job().attempt.as_ref().unwrap().assignment;
    let mut names: Vec<&str> = slots.iter().map(|slot| slot.resource_id.as_str()).collect();
    names.sort_unstable();
    names
}

fn restored(world: &World) -> Option<u64> {
    world.job().attempt.as_ref()?.restored.map(|id| id.0)
}

fn runs_attempt(world: &World, number: u32) -> bool {
    world.job().attempts == number && world.status() == JobStatus::Running
}

fn last_exception(world: &World) -> &str {
    &world.job().exceptions.back().unwrap().message
}

#[test]
fn a_stopped_worker_goes_after_its_job_has_moved_at_a_checkpoint_of_its_own() {
    let mut world = running(3);
    world.hold_commits = true;
    world.stop(0);
    world.advance(500);
    assert!(
        world.workers[0].alive && runs_attempt(&world, 1),
        "not before the commit"
    );
    world.hold_commits = false;
    // Whoever was asked is asked again.
    world.break_stream(1);
    world.settle();
    assert!(!world.workers[0].alive && runs_attempt(&world, 2));
    assert_eq!(places(&world), ["w1", "w2"]);
    assert_eq!(
        (restored(&world), &world.held_at[..]),
        (Some(1), &[Some(1); 2][..])
    );
    assert!(last_exception(&world).ends_with("checkpoint 1 was taken for it"));
    assert!(!world.state.workers.contains_key("w0"));
}

#[test]
fn a_checkpoint_that_was_in_flight_does_not_count_for_the_move() {
    let mut world = World::new(3, 1, 2, 0x5eed);
    world.lead();
    world.submit(2, &[("execution.checkpointing.interval", "1 s")]);
    world.hold_commits = true;
    world.until(1_100, "a checkpoint", |w| w.job().checkpoint_stats.completed == 1);
    world.stop(1);
    world.advance(20);
    world.hold_commits = false;
    world.break_stream(0);
    world.until(20, "it has moved", |w| runs_attempt(w, 2));
    assert_eq!(
        (restored(&world), &world.held_at[..]),
        (Some(2), &[Some(2); 2][..])
    );
}

#[test]
fn an_idle_worker_goes_at_once() {
    let mut world = running(3);
    world.stop(2);
    world.settle();
    assert!(!world.workers[2].alive && runs_attempt(&world, 1));
    assert_eq!(world.job().checkpoint_stats.completed, 0);
}

#[test]
fn without_free_slots_the_job_waits_at_its_checkpoint() {
    let mut world = running(2);
    world.stop(0);
    world.stop(1);
    world.settle();
    assert!(world.workers.iter().all(|w| !w.alive));
    assert!(
        world.committed.contains(&1),
        "those that leave commit if nobody else can"
    );
    world.start_worker(0);
    world.start_worker(1);
    world.until(100, "it runs again", |w| runs_attempt(w, 2));
    assert_eq!(restored(&world), Some(1));
}

#[test]
fn without_storage_the_job_moves_after_a_few_tries() {
    let mut world = running(3);
    world.storage_up = false;
    world.stop(0);
    world.until(2_000, "it has moved", |w| runs_attempt(w, 2));
    assert_eq!(world.job().checkpoint_stats.failed, 5);
    assert!(last_exception(&world).ends_with("no checkpoint could be taken for it"));
}

#[test]
fn the_next_leader_goes_on_with_a_move() {
    let mut world = running(3);
    world.quorum = false;
    world.stop(0);
    world.advance(50);
    world.quorum = true;
    world.lead();
    world.until(100, "it has moved", |w| runs_attempt(w, 2));
    assert!(!world.workers[0].alive);
    assert!(last_exception(&world).ends_with("was taken for it"));
}

#[test]
fn a_rollout_restarts_a_job_once() {
    let mut world = running(3);
    world.advance(5_000);
    (0..3).for_each(|_| world.add_worker(1));
    world.advance(100);
    // Ages outlast the leader.
    world.lead();
    for old in 0..3 {
        world.stop(old);
        world.advance(100);
    }
    assert!(runs_attempt(&world, 2), "{:?}", world.notes);
    assert_eq!(places(&world), ["w3", "w4"]);
}

/// A second attempt on `w1` and `w2` that has come as far as `hinder` lets it when its leader goes.
fn half_deployed(hinder: impl FnOnce(&mut World)) -> World {
    let mut world = running(4);
    world.depose();
    world.workers[0].alive = false;
    hinder(&mut world);
    world.lead();
    world.advance(500);
    assert_eq!((world.job().attempts, world.status()), (2, JobStatus::Restarting));
    assert_eq!(places(&world), ["w1", "w2"]);
    world.depose();
    world
}

#[test]
fn a_new_leader_has_sinks_recover_and_deploys_what_the_old_one_began() {
    let mut world = half_deployed(|w| w.hold_commits = true);
    world.hold_commits = false;
    world.lead();
    world.until(500, "the same attempt runs", |w| runs_attempt(w, 2));
}

#[test]
fn a_new_leader_deploys_only_where_tasks_are_missing() {
    let mut world = half_deployed(|w| w.workers[2].is_slow = true);
    world.workers[2].is_slow = false;
    world.deployed.clear();
    world.lead();
    world.until(500, "the same attempt runs", |w| runs_attempt(w, 2));
    assert_eq!(world.deployed.len(), 1);
    assert!(
        world
            .workers
            .iter()
            .skip(1)
            .flat_map(|w| w.attempts.values())
            .all(|a| a.started)
    );
}

#[test]
fn a_deployment_by_another_versions_plan_is_not_finished() {
    let mut world = half_deployed(|w| w.workers[2].is_slow = true);
    world.workers[2].is_slow = false;
    world.planned = Some(
        Shape {
            fingerprint: "next".into(),
            ..world.shape.clone()
        }
        .into(),
    );
    world.lead();
    world.until(500, "another attempt runs", |w| runs_attempt(w, 3));
    assert!(last_exception(&world).ends_with("by another version's plan"));
}

#[test]
fn an_inherited_deployment_that_nobody_answers_is_replaced() {
    let mut world = half_deployed(|w| w.workers[2].is_slow = true);
    world.lead();
    world.advance(100);
    world.workers[2].is_slow = false;
    world.until(31_000, "another attempt runs", |w| runs_attempt(w, 3));
}

#[test]
fn an_attempt_is_not_started_on_a_worker_that_waits_to_leave() {
    let mut world = half_deployed(|w| w.workers[2].is_slow = true);
    world.lead();
    world.stop(2);
    world.until(100, "another attempt runs", |w| runs_attempt(w, 3));
    assert_eq!(places(&world), ["w1", "w3"]);
}

#[test]
fn a_new_leader_does_not_wait_for_silent_workers_that_others_have_replaced() {
    let mut world = running(2);
    world.depose();
    for worker in &mut world.workers {
        (worker.alive, worker.unreachable) = (false, true);
    }
    world.add_worker(1);
    world.lead();
    world.advance(1_000);
    assert_eq!(world.state.workers.len(), 3, "one worker does not replace two");
    world.add_worker(1);
    world.until(100, "it runs on the new ones", |w| runs_attempt(w, 2));
}

/// They still listen to a leader that has fallen silent.
#[test]
fn a_new_leader_waits_for_workers_that_answer_whoever_else_comes() {
    let mut world = running(2);
    world.workers.iter_mut().for_each(|w| w.frozen = true);
    world.add_worker(4);
    world.lead();
    world.advance(2_500);
    world.workers.iter_mut().for_each(|w| w.frozen = false);
    world.advance(1_000);
    assert!(runs_attempt(&world, 1));
}

#[test]
fn a_worker_that_is_killed_while_it_waits_is_no_failure_of_the_job() {
    let mut world = running(3);
    world.hold_commits = true;
    world.stop(0);
    world.advance(500);
    world.hold_commits = false;
    world.kill(0);
    world.until(100, "it has moved", |w| runs_attempt(w, 2));
}
