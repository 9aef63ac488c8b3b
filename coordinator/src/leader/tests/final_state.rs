//! A final checkpoint omits keyed state only if no operation can take it.

use super::harness::LeaderHarness;
use super::operations::{request, savepoint};
use holdfast_machine::operations::{AfterSavepoint, OperationStatus};
use holdfast_machine::state::JobStatus;

fn running(may_omit_final_state: bool) -> LeaderHarness {
    let mut harness = LeaderHarness::new(1, 2, 2, 0x5eed);
    harness.shape.may_omit_final_state = may_omit_final_state;
    harness.lead();
    harness.submit(2, &[("execution.checkpointing.interval", "1 s")]);
    harness.until(5_000, "two checkpoints", |w| w.committed.len() >= 2);
    harness
}

#[test]
fn only_the_final_checkpoint_omits_state() {
    for may_omit in [false, true] {
        let mut harness = running(may_omit);
        harness.ends = true;
        harness.until(5_000, "it finishes", |w| w.status() == JobStatus::Finished);
        let last = harness.job().checkpoint_stats.newest_completed.0;
        assert_eq!(harness.stateless, Vec::from_iter(may_omit.then_some(last)));
    }
}

#[test]
fn a_drain_keeps_the_state() {
    let mut harness = running(true);
    request(&mut harness, "1", savepoint("file:///s", AfterSavepoint::Drain));
    harness.ends = true;
    harness.until(5_000, "it finishes", |w| w.status() == JobStatus::Finished);
    assert!(harness.job().operation("1").unwrap().checkpoint.is_some());
    assert!(harness.stateless.is_empty());
}

#[test]
fn a_savepoint_after_the_final_checkpoint_fails_if_that_has_no_state() {
    for may_omit in [false, true] {
        let mut harness = running(may_omit);
        (harness.hold_commits, harness.ends) = (true, true);
        harness.until(5_000, "a final checkpoint", |w| {
            w.job().checkpoints.values().any(|c| c.is_final)
        });
        request(&mut harness, "1", savepoint("file:///s", AfterSavepoint::Stop));
        harness.advance(1_000);
        let operation = harness.job().operation("1").unwrap();
        let has_failed =
            matches!(&operation.status, OperationStatus::Failed(reason) if reason.contains("has no state"));
        assert_eq!(
            (has_failed, operation.checkpoint.is_some()),
            (may_omit, !may_omit)
        );
    }
}
