//! The run of a large cluster: its jobs start and run, then it loses its leader, and then one of its zones.

use super::load::LeaderLoad;
use super::plan::{LARGE_INTERVAL_MS, Profile};
use super::simulation::{Proc, Simulation};
use holdfast_machine::state::Job;

/// The phases in which the leader's load is measured.
pub(super) const PHASES: [&str; 3] = ["No faults", "Loss of the leader", "Loss of a zone"];

/// The length of the phase without faults: two checkpoints of each job.
const STEADY_US: u64 = 2 * LARGE_INTERVAL_MS * 1000;
/// Virtual time in which all jobs must have recovered and taken their checkpoints.
const RECOVERY_US: u64 = 10_000_000;
/// From so many jobs on, their checkpoints fill the whole interval.
const SPREAD_JOBS_MIN: usize = 50;
const LOST_ZONE: usize = 0;

/// With an even seed the zone's processes are killed. With an odd one they fall silent, as in a power outage.
pub(super) fn live(simulation: &mut Simulation, seed: u64) {
    await_checkpoints(simulation, 1);
    measure(simulation, |simulation| {
        let until_us = simulation.now_us + STEADY_US;
        simulation.run_until(until_us, |_| false);
    });
    measure(simulation, lose_leader);
    measure(simulation, |simulation| {
        lose_zone(simulation, seed.is_multiple_of(2))
    });
}

fn measure(simulation: &mut Simulation, phase: impl FnOnce(&mut Simulation)) {
    if !simulation.checks.is_broken() {
        simulation.leader_loads.push(LeaderLoad::default());
        phase(simulation);
    }
}

/// Runs until each job has completed so many more checkpoints. False if an invariant is violated.
fn await_checkpoints(simulation: &mut Simulation, more: u64) -> bool {
    let jobs = 0..simulation.plan.jobs.len();
    let wanted: Vec<u64> = jobs.map(|job| simulation.completed(job) + more).collect();
    let behind = |simulation: &Simulation| {
        (0..wanted.len()).find(|job| !simulation.makes_progress(*job, wanted[*job]))
    };
    let until_us = simulation.now_us + RECOVERY_US;
    simulation.run_until(until_us, |simulation| behind(simulation).is_none());
    if let Some(job) = behind(simulation).filter(|_| !simulation.checks.is_broken()) {
        let detail = format!("job {job} takes no checkpoints: {:?}", simulation.record(job));
        simulation.violation("jobs-recover", detail);
    }
    !simulation.checks.is_broken()
}

/// Under the plan's profile, any restart violates an invariant.
fn lose_leader(simulation: &mut Simulation) {
    if let Some(leader) = simulation.log.leader {
        simulation.kill(Proc::Node(leader));
    }
    // The first may be the former leader's.
    if !await_checkpoints(simulation, 2) {
        return;
    }
    let jobs = simulation.checks.reference.jobs.values();
    let mut by_tenth = [0_usize; 10];
    for checkpoint in jobs.filter_map(|job| job.latest_restorable()) {
        by_tenth[(checkpoint.triggered_ms % LARGE_INTERVAL_MS * 10 / LARGE_INTERVAL_MS) as usize] += 1;
    }
    let jobs = simulation.plan.jobs.len();
    if jobs >= SPREAD_JOBS_MIN && by_tenth.iter().any(|triggers| *triggers > jobs / 3) {
        let detail = format!("triggers by tenth of the interval: {by_tenth:?}");
        simulation.violation("checkpoints-are-spread", detail);
    }
}

fn lose_zone(simulation: &mut Simulation, is_killed: bool) {
    simulation.checks.profile = Profile::All;
    let is_lost = |worker: usize| simulation.plan.zone_of(worker) == Some(LOST_ZONE);
    let attempts_after = |job: &Job| {
        let mut slots = job.attempt.iter().flat_map(|attempt| &attempt.assignment);
        job.attempts
            + u32::from(slots.any(|slot| simulation.worker_of(slot.incarnation).is_some_and(is_lost)))
    };
    let expected: Vec<Option<u32>> = (0..simulation.plan.jobs.len())
        .map(|job| simulation.record(job).map(attempts_after))
        .collect();
    let lost: Vec<usize> = (0..simulation.workers.len())
        .filter(|worker| is_lost(*worker))
        .collect();
    for worker in lost {
        if is_killed {
            simulation.kill(Proc::Worker(worker));
        } else {
            simulation.workers[worker].frozen = true;
        }
    }
    // The first may have been under way.
    if !await_checkpoints(simulation, 2) {
        return;
    }
    let attempts = |job: usize| simulation.record(job).map(|job| job.attempts);
    if let Some(job) = (0..expected.len()).find(|job| attempts(*job) != expected[*job]) {
        let detail = format!(
            "job {job} has had {:?} attempts instead of {:?}",
            attempts(job),
            expected[job]
        );
        simulation.violation("zone-loss-restarts-its-jobs", detail);
    }
}
