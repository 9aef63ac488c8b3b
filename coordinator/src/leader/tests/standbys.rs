//! Standbys and local recovery: who follows a job's checkpoints, who gets a slot, and when copies go.

use super::world::{FakeWorker, JOB, World};
use holdfast_machine::command::Command;
use holdfast_machine::state::JobStatus;
use holdfast_proto::control::{CacheCheckpoint, LocalState};

const STANDBY: &str = "execution.state-recovery.standby.enabled";

/// A fake worker copies at once.
pub(super) fn follow(worker: &mut FakeWorker, command: CacheCheckpoint) {
    worker.local_states.clear();
    worker.local_states.extend(command.checkpoint.map(|checkpoint| {
        let state = LocalState {
            job_id: command.job_id,
            checkpoint: checkpoint.checkpoint,
            slots: command.slots,
            ..LocalState::default()
        };
        (JOB, state)
    }));
}

/// A job on the first two of five workers with one slot, after some checkpoints.
fn running(key: &str) -> World {
    let mut world = World::new(5, 1, 2, 0x5eed);
    world.lead();
    world.advance(100);
    world.submit(2, &[(key, "true")]);
    world.advance(3_500);
    assert_eq!(places(&world), ["w0", "w1"]);
    world
}

fn places(world: &World) -> Vec<&str> {
    let slots = &world.job().attempt.as_ref().unwrap().assignment;
    slots.iter().map(|slot| slot.resource_id.as_str()).collect()
}

/// By worker, the slots of which it has a copy.
fn copies(world: &World) -> Vec<String> {
    let slots = |worker: &FakeWorker| {
        let slots = worker.local_states.values().flat_map(|local| &local.slots);
        slots.map(u32::to_string).collect()
    };
    world.workers.iter().map(slots).collect()
}

fn wait_for_attempt(world: &mut World, number: u32) {
    world.until(5_000, "the next attempt", |w| {
        w.job().attempts == number && w.status() == JobStatus::Running
    });
}

#[test]
fn a_standby_outlasts_the_leader_and_gets_the_slot_of_a_killed_or_stopped_worker() {
    let mut world = running(STANDBY);
    assert_eq!(copies(&world), ["0", "1", "0", "1", ""]);
    world.lead();
    world.advance(5_500);
    assert_eq!(copies(&world), ["0", "1", "0", "1", ""]);
    let newest = world.job().latest_restorable().unwrap().id.0;
    assert_eq!(world.workers[3].local_states[&JOB].checkpoint, newest);
    world.kill(1);
    wait_for_attempt(&mut world, 2);
    assert_eq!(places(&world), ["w0", "w3"]);
    world.advance(2_000);
    assert_eq!(copies(&world)[4], "1");
    world.stop(3);
    wait_for_attempt(&mut world, 3);
    assert_eq!(places(&world), ["w0", "w4"]);
}

#[test]
fn a_lost_standby_is_replaced_and_restarts_nothing() {
    let mut world = running(STANDBY);
    world.workers[2].alive = false;
    world.break_stream(2);
    world.advance(1_000);
    assert_eq!(copies(&world)[4], "0");
    assert_eq!(world.job().attempts, 1);
}

#[test]
fn a_slot_follows_its_disk_to_a_worker_of_another_name() {
    let mut world = running("execution.state-recovery.from-local");
    assert_eq!(copies(&world), ["0", "1", "", "", ""]);
    world.workers[4].local_states = std::mem::take(&mut world.workers[0].local_states);
    world.advance(300);
    world.kill(0);
    wait_for_attempt(&mut world, 2);
    assert_eq!(places(&world), ["w4", "w1"]);
}

#[test]
fn copies_go_with_their_checkpoint_and_with_their_job() {
    let mut world = running("execution.state-recovery.from-local");
    world.kill(0);
    wait_for_attempt(&mut world, 2);
    world.start_worker(0);
    world.advance(1_200);
    assert_eq!(copies(&world), ["0", "1", "0", "", ""]);
    world.advance(5_000);
    assert_eq!(copies(&world), ["", "1", "0", "", ""]);
    world.apply(Command::CancelJob { job: JOB });
    world.advance(3_000);
    assert_eq!(copies(&world), [""; 5]);
}

#[test]
fn nothing_is_followed_below_feature_level_3() {
    let mut world = World::new(3, 1, 2, 0x5eed);
    world.state.feature_level = 2;
    world.lead();
    world.submit(2, &[(STANDBY, "true")]);
    world.advance(3_500);
    assert!(world.job().checkpoint_stats.completed > 0);
    assert_eq!(copies(&world), [""; 3]);
}
