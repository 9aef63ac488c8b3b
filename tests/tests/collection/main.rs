//! One job's checkpoints through the real tables, snapshot writer, catalogue and collector, with kills between them.
//!
//! `HOLDFAST_TEST_CHECKPOINTS=10000 cargo t -p tests --test collection` takes that many instead of a few hundred,
//! and `HOLDFAST_TEST_SEED` chooses other kills.
#![allow(clippy::unwrap_used)]

mod job;
mod subtask;

use job::{Fate, SimulatedJob};

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

#[test]
fn collection_leaves_no_orphans_and_removes_nothing_that_is_named() {
    let mut job = SimulatedJob::new("kills", variable("HOLDFAST_TEST_SEED", 31));
    let (mut kills, mut stored_max) = (0, 0.0_f64);
    while job.completed() < variable("HOLDFAST_TEST_CHECKPOINTS", 300) {
        let fate = job.random_fate();
        kills += u64::from(fate != Fate::Completes);
        job.change(&[0.01, 0.01]);
        if job.checkpoint(fate) {
            stored_max = stored_max.max(job.check_storage());
        }
    }
    job.check_restores();
    println!(
        "{} checkpoints, {kills} kills: storage at most {stored_max:.2} times the state",
        job.completed()
    );
    assert!(kills > 0 && stored_max <= 3.5);
    job.cancel();
}

/// The greatest storage over the state, and the bytes written over the change, once the job has started.
fn costs(name: &str, shares: &[f64], checkpoints: u64) -> (f64, f64) {
    let mut job = SimulatedJob::new(name, 1);
    job.checkpoint(Fate::Completes);
    job.checkpoint(Fate::Completes);
    let (written_before, mut changed, mut stored_max) = (job.bytes_written(), 0.0, job.check_storage());
    for _ in 0..checkpoints {
        changed += job.change(shares);
        job.checkpoint(Fate::Completes);
        stored_max = stored_max.max(job.check_storage());
    }
    let written = (job.bytes_written() - written_before) as f64 / changed;
    println!(
        "{shares:?} of the keys change: storage {stored_max:.2} times the state, {written:.2} times the change written"
    );
    job.check_restores();
    (stored_max, written)
}

#[test]
fn storage_and_writing_stay_within_three_and_a_half_times() {
    for (share, checkpoints) in [(0.01, 200), (0.05, 40), (0.2, 15), (0.5, 6)] {
        let (stored, written) = costs(&format!("even-{share}"), &[share, share], checkpoints);
        assert!(stored <= 3.5 && written <= 3.5);
    }
}

#[test]
fn state_that_never_changes_does_not_make_the_rest_pile_up() {
    let (stored, written) = costs("uneven", &[0.04, 0.0], 100);
    assert!(stored <= 4.0 && written <= 4.5);
}
