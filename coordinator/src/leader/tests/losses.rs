//! Jobs that a loss blocks.

use super::harness::{JOB, LeaderHarness};
use crate::leader::input::FromWorker;
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, VertexId};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::state::JobStatus;
use holdfast_proto::control::TaskStatus;

fn running(settings: &[(&str, &str)]) -> LeaderHarness {
    let mut harness = LeaderHarness::new(2, 1, 2, 0x5eed);
    harness.lead();
    harness.submit(2, settings);
    harness.until(100, "the job runs", |w| w.status() == JobStatus::Running);
    harness
}

fn fail_task(harness: &mut LeaderHarness, error: String) {
    let attempt = AttemptId(harness.attempt().unwrap());
    harness.workers[0].outbox.push_back(FromWorker::TaskState {
        job: JOB,
        attempt,
        task: (VertexId(0), 0),
        status: TaskStatus::Failed,
        error,
        permanent: true,
        failed_record: String::new(),
    });
}

fn meet(harness: &mut LeaderHarness, loss: LossId) {
    fail_task(
        harness,
        format!("the source failed: {}: rows are gone", loss.code()),
    );
    harness.until(1000, "the job is blocked", |w| w.job().blocked.loss().is_some());
}

#[test]
fn each_loss_blocks_under_any_leader_and_strategy_until_it_is_accepted() {
    for settings in [&[][..], &[("restart-strategy.type", "none")]] {
        let mut harness = running(settings);
        for (attempts, occurrence) in [(1, "first"), (2, "second")] {
            let loss = LossId::of("kind", occurrence);
            meet(&mut harness, loss);
            harness.advance(20_000);
            harness.lead();
            harness.advance(20_000);
            assert_eq!(harness.status(), JobStatus::Restarting);
            assert_eq!(harness.job().attempts, attempts);

            let other = LossId::of("kind", "another");
            let response = harness.apply(Command::AcceptLoss {
                job: JOB,
                loss: other,
            });
            assert!(matches!(response, Response::Rejected(_)), "{response:?}");

            assert_eq!(
                harness.apply(Command::AcceptLoss { job: JOB, loss }),
                Response::Done
            );
            harness.until(1000, "the job resumes", |w| w.status() == JobStatus::Running);
            assert_eq!(harness.job().accepted_losses.back(), Some(&loss));
        }
    }
}

#[test]
fn a_recurring_loss_blocks_again_after_the_next_attempt_has_a_checkpoint() {
    let mut harness = running(&[]);
    let loss = LossId::of("kind", "a missing file").recurring();
    let accept = Command::AcceptLoss { job: JOB, loss };
    let await_checkpoint = |harness: &mut LeaderHarness| {
        let completed = harness.job().checkpoint_stats.completed;
        harness.until(40_000, "a checkpoint completes", |w| {
            w.job().checkpoint_stats.completed > completed
        });
    };
    for _ in 0..2 {
        meet(&mut harness, loss);
        assert_eq!(harness.apply(accept.clone()), Response::Done);
        await_checkpoint(&mut harness);
        assert!(harness.job().accepted_losses.is_empty());
    }
    // So it does before that checkpoint.
    for _ in 0..2 {
        meet(&mut harness, loss);
        assert!(harness.job().accepted_losses.is_empty());
        assert_eq!(harness.apply(accept.clone()), Response::Done);
        harness.until(1000, "the job resumes", |w| w.status() == JobStatus::Running);
    }
    await_checkpoint(&mut harness);
    // The acceptance for an update outlasts the checkpoints of the running attempt.
    assert_eq!(harness.apply(accept), Response::Done);
    await_checkpoint(&mut harness);
    assert_eq!(harness.job().accepted_losses, [loss]);
}

#[test]
fn a_loss_outranks_the_failure_that_was_reported_first() {
    let mut harness = running(&[]);
    fail_task(&mut harness, "a bad record".to_owned());
    let loss = LossId::of("kind", "here");
    meet(&mut harness, loss);
    assert_eq!(harness.job().blocked.loss().unwrap().id, loss);
    harness.apply(Command::CancelJob { job: JOB });
    harness.until(40_000, "the job ends", |w| w.status() == JobStatus::Canceled);
}
