//! Jobs that lack memory, and jobs under which workers die.

use super::world::{JOB, World};
use crate::leader::input::FromWorker;
use holdfast_common::{AttemptId, JobId, VertexId};
use holdfast_machine::state::JobStatus;
use holdfast_proto::control::{LargestState, MemoryReport, StoppedAttempt, TaskStatus};
use std::collections::BTreeSet;

/// The fake workers never answer its deployment, so it only holds slots.
const NEIGHBOUR: JobId = JobId(78);

fn memory(available_bytes: u64, shared_id: &str) -> Option<MemoryReport> {
    Some(MemoryReport {
        limit_bytes: 1000,
        limit_source: "a key".to_owned(),
        available_bytes,
        shared_id: shared_id.to_owned(),
        shared_available_bytes: available_bytes,
        ..MemoryReport::default()
    })
}

fn running(workers: usize, slots: u32, settings: &[(&str, &str)]) -> World {
    let mut world = World::new(workers, slots, 2, 0x5eed);
    world.lead();
    world.submit(2, settings);
    world.until(100, "the job runs", |w| w.status() == JobStatus::Running);
    world
}

/// The first worker stops the job. A heartbeat says why, and a task fails.
fn stop_for_memory(world: &mut World, needed_bytes: u64) {
    let attempt = world.attempt().unwrap();
    world.workers[0].memory.as_mut().unwrap().stopped = vec![StoppedAttempt {
        job_id: JOB.to_bytes().to_vec().into(),
        attempt,
        error: "out of memory".to_owned(),
        needed_bytes,
    }];
    world.advance(200);
    world.workers[0].outbox.push_back(FromWorker::TaskState {
        job: JOB,
        attempt: AttemptId(attempt),
        task: (VertexId(0), 0),
        status: TaskStatus::Failed,
        error: "whatever failed first".to_owned(),
        permanent: false,
    });
    world.until(100, "the failure", |w| !w.job().exceptions.is_empty());
}

fn workers_of(world: &World, job: JobId) -> BTreeSet<String> {
    let attempt = world.state.jobs[&job].attempt.iter();
    let slots = attempt
        .filter(|_| is_placed(world, job))
        .flat_map(|a| &a.assignment);
    slots.map(|slot| slot.resource_id.clone()).collect()
}

fn is_placed(world: &World, job: JobId) -> bool {
    let job = &world.state.jobs[&job];
    job.status == JobStatus::Running || job.attempt.as_ref().is_some_and(|a| a.running_ms.is_none())
}

/// Kills a worker of the job, and starts it again after 100 ms.
fn kill_its_worker(world: &mut World) {
    let name = workers_of(world, JOB).pop_first().unwrap();
    let index = world.workers.iter().position(|w| w.name == name).unwrap();
    world.kill(index);
    world.advance(100);
    world.start_worker(index);
}

fn wait_running(world: &mut World, ms: u64) {
    world.until(ms, "the job runs again", |w| w.status() == JobStatus::Running);
}

const OFTEN: (&str, &str) = ("execution.checkpointing.interval", "100 ms");
const NEVER: (&str, &str) = ("execution.checkpointing.interval", "1 h");

#[test]
fn a_stopped_job_waits_under_any_leader_until_workers_have_room() {
    let mut world = running(2, 1, &[OFTEN]);
    (0..2).for_each(|i| world.workers[i].memory = memory(900, ""));
    stop_for_memory(&mut world, 1100);
    let stop = world.job().out_of_memory.clone().unwrap();
    assert_eq!(
        (stop.failure.message.as_str(), stop.slot_bytes),
        ("out of memory", 1100)
    );
    world.advance(10_000);
    world.lead();
    // Each of these has room for one slot, but they share a machine that has no more.
    for i in 2..4 {
        world.add_worker(2);
        world.workers[i].memory = memory(2000, "one machine");
    }
    world.advance(10_000);
    assert_eq!((world.status(), world.job().attempts), (JobStatus::Restarting, 1));
    world.workers[3].memory = memory(2000, "another machine");
    wait_running(&mut world, 1000);
    assert_eq!(workers_of(&world, JOB), ["w2".to_owned(), "w3".to_owned()].into());
    assert!(world.job().attempt.as_ref().unwrap().restored.is_some() && world.job().out_of_memory.is_none());
}

#[test]
fn a_restart_strategy_may_end_a_stopped_job_but_not_repeat_it() {
    for (strategy, status) in [
        ("none", JobStatus::Failed),
        ("fixed-delay", JobStatus::Restarting),
    ] {
        let mut world = running(1, 2, &[("restart-strategy.type", strategy)]);
        world.workers[0].memory = memory(900, "");
        stop_for_memory(&mut world, 1100);
        world.advance(10_000);
        assert_eq!((world.status(), world.job().attempts), (status, 1));
    }
}

#[test]
fn jobs_that_workers_died_under_get_workers_of_their_own() {
    let mut world = running(2, 4, &[OFTEN]);
    world.submit_as(NEIGHBOUR, 2, &[]);
    for _ in 0..3 {
        world.advance(2000);
        assert_eq!(workers_of(&world, JOB), workers_of(&world, NEIGHBOUR));
        kill_its_worker(&mut world);
    }
    world.advance(2000);
    let (own, others) = (workers_of(&world, JOB), workers_of(&world, NEIGHBOUR));
    assert!(
        own.len() == 1 && others.len() == 1 && own != others,
        "{own:?}, {others:?}"
    );
}

#[test]
fn a_job_that_makes_progress_shares_a_single_worker_at_once() {
    let mut world = running(1, 4, &[OFTEN]);
    world.submit_as(
        NEIGHBOUR,
        2,
        &[
            ("restart-strategy.type", "fixed-delay"),
            ("restart-strategy.fixed-delay.attempts", "99"),
            ("restart-strategy.fixed-delay.delay", "1 ms"),
        ],
    );
    for _ in 0..6 {
        world.advance(500);
        kill_its_worker(&mut world);
        wait_running(&mut world, 500);
    }
}

#[test]
fn a_job_without_progress_waits_longer_each_time_but_not_for_ever() {
    let mut world = running(1, 4, &[NEVER]);
    for _ in 0..2 {
        kill_its_worker(&mut world);
        wait_running(&mut world, 500);
    }
    world.submit_as(NEIGHBOUR, 2, &[]);
    world.advance(100);
    for wait_ms in [1_000, 2_000, 4_000] {
        kill_its_worker(&mut world);
        world.advance(wait_ms - 500);
        assert!(is_placed(&world, NEIGHBOUR) && !is_placed(&world, JOB));
        wait_running(&mut world, 1500);
    }
}

#[test]
fn a_job_that_filled_workers_until_they_died_never_goes_beside_another() {
    let mut world = running(1, 4, &[OFTEN]);
    world.submit_as(NEIGHBOUR, 2, &[]);
    let mut full = memory(0, "").unwrap();
    full.used_bytes = 990;
    full.largest = Some(LargestState {
        job_id: JOB.to_bytes().to_vec().into(),
        ..LargestState::default()
    });
    world.workers[0].memory = Some(full);
    for _ in 0..2 {
        wait_running(&mut world, 500);
        world.advance(500);
        kill_its_worker(&mut world);
    }
    let message = &world.job().exceptions.back().unwrap().message;
    assert!(
        message.ends_with("its last reported memory was 990 B of 1000 B (a key)"),
        "{message}"
    );
    world.advance(60_000);
    assert!(is_placed(&world, NEIGHBOUR) && !is_placed(&world, JOB));
    world.add_worker(2);
    wait_running(&mut world, 500);
    assert_eq!(workers_of(&world, JOB), ["w1".to_owned()].into());
}

#[test]
fn planned_stops_and_a_cluster_below_level_3_isolate_no_job() {
    let mut world = running(3, 2, &[OFTEN]);
    for index in [0, 1, 2, 0] {
        world.stop(index);
        world.advance(1000);
        world.start_worker(index);
        wait_running(&mut world, 500);
    }
    assert!(world.job().attempts > 3);
    world.state.feature_level = 2;
    kill_its_worker(&mut world);
    assert!(world.job().worker_deaths_ms.is_empty());
}
