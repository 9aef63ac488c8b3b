//! An ended job leaves nothing in snapshot storage, even after failures and late writes.

use super::harness::{JOB, LeaderHarness};
use crate::leader::input::{EVERYTHING, LeaderInput};
use holdfast_common::limits::{ENDED_JOBS_MAX, LATE_SWEEP_AFTER};
use holdfast_common::{CheckpointId, JobId};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::state::JobStatus;

fn running() -> LeaderHarness {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    let settings = [
        ("execution.checkpointing.interval", "100 ms"),
        ("execution.checkpointing.timeout", "400 ms"),
        (
            "execution.checkpointing.externalized-checkpoint-retention",
            "DELETE_ON_CANCELLATION",
        ),
    ];
    harness.submit(2, &settings);
    harness.until(100, "the job runs", |w| w.status() == JobStatus::Running);
    harness.until(500, "two checkpoints", |w| {
        w.job().checkpoint_stats.completed >= 2
    });
    harness
}

fn cancel(harness: &mut LeaderHarness) {
    harness.apply(Command::CancelJob { job: JOB });
    harness.inputs.push_back(LeaderInput::Applied);
    harness.until(8_000, "it is cancelled", |w| w.status() == JobStatus::Canceled);
}

fn late_ms() -> u64 {
    u64::try_from(LATE_SWEEP_AFTER.as_millis()).unwrap()
}

/// Times at which everything was swept.
fn last_sweeps(harness: &LeaderHarness) -> Vec<u64> {
    let last = harness.sweeps.iter().filter(|(_, floor)| *floor == EVERYTHING);
    last.map(|(at, _)| *at).collect()
}

/// Once: a search for orphans that had begun before the end counted as the end's, and the leader forgot the job when the
/// collection that followed failed.
#[test]
fn a_collection_that_fails_after_the_end_is_made_again_by_the_same_leader() {
    let mut harness = running();
    harness.storage_up = false;
    harness.until(1_000, "a checkpoint fails", |w| {
        w.job().checkpoint_stats.failed > 0
    });
    harness.storage_up = true;
    harness.storage_slow = true;
    harness.until(35_000, "a search for orphans begins", |w| !w.sweeps.is_empty());
    cancel(&mut harness);
    harness.storage_up = false;
    harness.release();
    harness.advance(3_000);
    assert!(!harness.job().checkpoints.is_empty());
    assert!(last_sweeps(&harness).is_empty());
    harness.storage_up = true;
    harness.until(10_000, "everything is collected", |w| {
        w.job().checkpoints.is_empty() && w.manifests.is_empty()
    });
}

#[test]
fn the_checkpoint_of_a_query_outlives_its_leader_and_its_job() {
    const QUERY: JobId = JobId(99);
    let mut harness = running();
    let manifest = harness.job().latest_restorable().unwrap().manifest_path.clone();
    // The query needs more slots than are free, so it waits.
    harness.submit_as(
        QUERY,
        3,
        &[("state.query.checkpoint", &format!("file:///storage/{manifest}"))],
    );
    for _ in 0..2 {
        let completed = harness.job().checkpoint_stats.completed;
        harness.until(5_000, "more checkpoints", |w| {
            w.job().checkpoint_stats.completed >= completed + 5
        });
        harness.lead();
    }
    cancel(&mut harness);
    harness.advance(late_ms() + 5_000);
    assert_eq!(Vec::from_iter(harness.manifests.keys()), [&manifest]);
    assert!(!harness.job().is_cleaned_up);
    harness.apply(Command::CancelJob { job: QUERY });
    harness.inputs.push_back(LeaderInput::Applied);
    harness.until(10_000, "everything is collected", |w| {
        w.job().checkpoints.is_empty() && w.manifests.is_empty() && w.job().is_cleaned_up
    });
}

#[test]
fn a_manifest_on_its_way_when_the_job_ends_is_swept_too() {
    let mut harness = running();
    harness.storage_slow = true;
    harness.until(1_000, "a manifest is on its way", |w| {
        w.manifests
            .values()
            .any(|m| !w.job().checkpoints.contains_key(&CheckpointId(m.checkpoint)))
    });
    cancel(&mut harness);
    harness.advance(3_000);
    assert!(last_sweeps(&harness).is_empty(), "it may come at any moment");
    harness.release();
    harness.until(100, "everything is collected", |w| {
        w.job().checkpoints.is_empty() && w.manifests.is_empty()
    });
}

#[test]
fn everything_is_swept_again_once_uploads_that_were_under_way_have_ended() {
    let mut harness = running();
    cancel(&mut harness);
    harness.advance(late_ms() * 3);
    let at = last_sweeps(&harness);
    assert_eq!(at.len(), 2, "{at:?}");
    assert!(at[1] - at[0] >= late_ms(), "{at:?}");
}

#[test]
fn a_worker_that_stops_long_after_the_end_has_its_job_swept_again() {
    let mut harness = running();
    harness.workers[0].frozen = true;
    cancel(&mut harness);
    harness.advance(late_ms() * 2);
    let before = last_sweeps(&harness).len();
    assert!(!harness.workers[0].attempts.is_empty(), "it knows of nothing");
    harness.workers[0].frozen = false;
    harness.workers[0].session = None;
    harness.advance(1_000);
    assert!(harness.workers[0].attempts.is_empty(), "it was told to stop");
    assert_eq!(last_sweeps(&harness).len(), before + 1);
    harness.advance(late_ms());
    assert_eq!(last_sweeps(&harness).len(), before + 2);
    harness.advance(late_ms());
    assert_eq!(last_sweeps(&harness).len(), before + 2, "and then it is done");
}

#[test]
fn a_new_leader_asks_nothing_of_storage_for_jobs_that_are_cleaned_up() {
    let mut harness = running();
    cancel(&mut harness);
    (0..2).for_each(|worker| harness.kill(worker));
    for job in (1..ENDED_JOBS_MAX as u128).map(|n| JobId(JOB.0 + n)) {
        harness.submit_as(job, 1, &[]);
        harness.apply(Command::CancelJob { job });
        harness.run_until_idle();
    }
    // A leader that dies before the second sweep leaves it to the next.
    harness.lead();
    harness.advance(late_ms() + 1_000);
    let cleaned_up = harness.state.jobs.values().filter(|job| job.is_cleaned_up);
    assert_eq!(cleaned_up.count(), ENDED_JOBS_MAX);

    harness.storage_effects = Some(Vec::new());
    harness.lead();
    harness.advance(late_ms() + 1_000);
    assert_eq!(harness.storage_effects.unwrap().len(), 0);
    assert_eq!(harness.core.unwrap().reconciliations(), 0);
}

#[test]
fn retained_checkpoints_stay_until_a_user_discards_them() {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    let settings = [
        ("execution.checkpointing.interval", "100 ms"),
        (
            "execution.checkpointing.externalized-checkpoint-retention",
            "RETAIN_ON_CANCELLATION",
        ),
    ];
    harness.submit(2, &settings);
    harness.until(1_000, "two checkpoints", |w| {
        w.job().checkpoint_stats.completed >= 2
    });
    let discard = Command::DiscardCheckpoints { job: JOB };
    assert!(matches!(harness.apply(discard.clone()), Response::Rejected(_)));
    cancel(&mut harness);
    harness.until(2 * late_ms(), "it is cleaned up", |w| w.job().is_cleaned_up);
    harness.lead();
    harness.advance(2_000);
    assert!(!harness.manifests.is_empty());

    assert_eq!(harness.apply(discard), Response::Done);
    harness.inputs.push_back(LeaderInput::Applied);
    harness.until(2 * late_ms(), "it is cleaned up again", |w| w.job().is_cleaned_up);
    assert!(harness.job().checkpoints.is_empty() && harness.manifests.is_empty());
}
