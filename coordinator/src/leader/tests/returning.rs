//! Lost workers that return.

use super::harness::{JOB, LeaderHarness};
use crate::leader::input::LeaderInput;
use holdfast_machine::command::Command;
use holdfast_machine::state::JobStatus;

/// Found by the full-stack simulator (seeds 186 and 281): the worker attached while the log still knew it, so that it was
/// not registered, and then its removal was applied.
#[test]
fn a_worker_that_attaches_while_its_removal_is_being_logged_is_registered_again() {
    let mut harness = LeaderHarness::new(3, 1, 2, 0x5eed);
    harness.lead();
    harness.advance(500);
    let name = harness.workers[2].name.clone();
    assert!(harness.state.workers.contains_key(&name));

    harness.quorum = false;
    harness.workers[2].frozen = true;
    harness.advance(3_000);
    let removal = |w: &LeaderHarness| {
        w.stalled
            .iter()
            .any(|(_, command)| format!("{command:?}").starts_with("RemoveWorker"))
    };
    assert!(removal(&harness), "it was given up, and that waits for a quorum");
    harness.workers[2].frozen = false;
    harness.workers[2].session = None;
    harness.until(500, "it attaches", |w| w.workers[2].session.is_some());
    assert!(
        harness.state.workers.contains_key(&name),
        "its removal is not applied yet"
    );

    harness.quorum_is_back();
    assert!(!harness.state.workers.contains_key(&name), "now it is");
    harness.until(3_000, "it is registered again", |w| {
        w.state.workers.contains_key(&name)
    });
    let incarnation = harness.workers[2].incarnation;
    assert_eq!(harness.state.workers[&name].incarnation, incarnation);
    assert!(harness.workers[2].session.is_some(), "on the session that it has");
}

/// The cancellation is lost with the stream that it was sent on. Once the job ended without that worker, which wrote on
/// after the sinks had cleaned up.
#[test]
fn a_worker_that_missed_a_cancellation_stops_before_sinks_clean_up() {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    harness.submit(2, &[("execution.checkpointing.interval", "100 ms")]);
    harness.until(1_000, "a checkpoint", |w| w.job().checkpoint_stats.completed > 0);
    let attempt = harness.attempt().unwrap();

    harness.workers[0].frozen = true;
    harness.apply(Command::CancelJob { job: JOB });
    harness.inputs.push_back(LeaderInput::Applied);
    harness.advance(20);
    harness.break_stream(0);
    harness.advance(100);
    assert!(harness.workers[1].attempts.is_empty() && !harness.workers[0].attempts.is_empty());
    // On behalf of the attempt after it, which will never be.
    assert!(
        !harness.recovered.contains(&(attempt + 1)),
        "files are still being written"
    );

    harness.workers[0].frozen = false;
    harness.until(1_000, "it ends", |w| w.status() == JobStatus::Canceled);
    assert!(harness.workers[0].attempts.is_empty(), "it was told again");
    assert!(harness.recovered.contains(&(attempt + 1)));
}

/// It would count with its slots until the next leader, who would wait for it.
#[test]
fn a_worker_that_goes_before_it_is_registered_does_not_stay_in_the_log() {
    let mut harness = LeaderHarness::new(2, 1, 1, 0x5eed);
    harness.workers[1].alive = false;
    harness.lead();
    harness.advance(100);
    harness.quorum = false;
    harness.start_worker(1);
    harness.until(500, "it attaches", |w| w.workers[1].session.is_some());
    harness.kill(1);
    harness.advance(500);
    harness.quorum_is_back();
    assert_eq!(harness.state.workers.len(), 2, "its registration came late");
    harness.until(3_000, "it is removed", |w| w.state.workers.len() == 1);
}

/// Its peers' barriers have come, so it holds their rows back, and the next checkpoint may be minutes away.
#[test]
fn a_worker_that_missed_a_trigger_and_its_abort_is_sent_the_abort() {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    harness.submit(2, &[("execution.checkpointing.interval", "400 ms")]);
    harness.until(300, "it runs", |w| w.status() == JobStatus::Running);
    harness.storage_up = false;
    harness.workers[1].frozen = true;
    harness.break_stream(1);
    harness.until(1_000, "it fails", |w| w.job().checkpoint_stats.failed > 0);
    harness.storage_up = true;
    harness.workers[1].frozen = false;
    harness.until(200, "it hears of it", |w| w.aborted.iter().any(|(i, _)| *i == 1));
}

/// The leader crashes after it has sent `Start` and logged it, and one worker has not received it or has not stepped its
/// tasks yet. The next leader must not restart the job for that.
#[test]
fn an_attempt_whose_start_one_worker_missed_is_adopted_and_started() {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    harness.advance(100);
    harness.submit(2, &[]);
    harness.until(2_000, "the job runs", |w| w.status() == JobStatus::Running);
    let attempt = harness.attempt();
    harness.depose();
    for share in harness.workers[1].attempts.values_mut() {
        share.started = false;
    }
    harness.lead();
    harness.advance(500);
    assert_eq!((harness.attempt(), harness.job().attempts), (attempt, 1));
    assert_eq!(harness.status(), JobStatus::Running);
    assert!(harness.workers[1].attempts.values().all(|share| share.started));
}

/// An output directory that cannot be synced ends the worker that is asked to commit there. The next one was asked in the
/// same moment, and the next attempt asked one more: all workers ended, with all other jobs' tasks on them.
#[test]
fn sinks_that_end_workers_do_not_end_them_all_at_once() {
    let mut harness = LeaderHarness::new(3, 1, 1, 0x5eed);
    harness.lead();
    harness.advance(100);
    harness.submit(1, &[("execution.checkpointing.interval", "100 ms")]);
    harness.until(2_000, "a checkpoint", |w| w.job().checkpoint_stats.completed > 0);
    harness.deadly_commits = true;
    for _ in 0..500 {
        harness.advance(20);
        for i in 0..3 {
            if !harness.workers[i].alive {
                harness.start_worker(i);
            }
        }
    }
    assert!(
        (3..=5).contains(&harness.died_of_commits),
        "{} in ten seconds",
        harness.died_of_commits
    );
    harness.deadly_commits = false;
    let done = harness.job().checkpoint_stats.completed;
    harness.until(10_000, "it goes on", |w| {
        w.job().checkpoint_stats.completed > done + 2
    });
}
