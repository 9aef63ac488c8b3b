//! When a job is reconciled.

use super::harness::{JOB, LeaderHarness};
use crate::leader::input::{Effect, LeaderInput, LogLevel};
use holdfast_machine::state::JobStatus;
use std::sync::Arc;

/// A job that has nothing to do before its first audit, 15 s after its start.
fn idle() -> LeaderHarness {
    let mut harness = LeaderHarness::new(3, 1, 3, 0x5eed);
    harness.lead();
    harness.submit(3, &[("execution.checkpointing.interval", "1 h")]);
    harness.advance(2_500);
    assert_eq!(harness.status(), JobStatus::Running);
    harness
}

fn reconciliations(harness: &LeaderHarness) -> u64 {
    harness.core.as_ref().unwrap().reconciliations()
}

#[test]
fn heartbeats_and_other_workers_do_not_reconcile_a_steady_job() {
    let mut harness = idle();
    let before = reconciliations(&harness);
    harness.add_worker(1);
    harness.advance(5_000);
    harness.kill(3);
    harness.advance(5_000);
    assert_eq!(reconciliations(&harness) - before, 10, "one full pass a second");
}

#[test]
fn only_its_trigger_reconciles_a_job_until_a_checkpoint_is_decided() {
    let mut harness = LeaderHarness::new(3, 1, 3, 0x5eed);
    harness.lead();
    harness.submit(3, &[("execution.checkpointing.interval", "10 s")]);
    harness.advance(2_500);
    let (before, completed) = (
        reconciliations(&harness),
        harness.job().checkpoint_stats.completed,
    );
    harness.quorum = false;
    harness.advance(10_000);
    assert_eq!(
        reconciliations(&harness) - before,
        11,
        "ten full passes and the trigger"
    );
    harness.quorum_is_back();
    harness.run_until_idle();
    assert_eq!(harness.job().checkpoint_stats.completed, completed + 1);
}

#[test]
fn a_heartbeat_without_the_attempt_fails_it_at_once() {
    let mut harness = idle();
    harness.workers[1].attempts.clear();
    harness.until(250, "the failure", |w| !w.job().exceptions.is_empty());
    assert!(harness.job().exceptions[0].message.contains("no longer runs"));
}

#[test]
#[should_panic(expected = "only the full pass has found this")]
fn the_full_pass_finds_and_reports_a_change_that_marked_no_job() {
    let mut harness = idle();
    Arc::make_mut(harness.state.jobs.get_mut(&JOB).unwrap()).status = JobStatus::Cancelling;
    harness.advance(1_000);
}

#[test]
fn the_leader_warns_of_work_that_only_the_full_pass_has_found() {
    let mut harness = idle();
    Arc::make_mut(harness.state.jobs.get_mut(&JOB).unwrap()).status = JobStatus::Cancelling;
    harness.now_ms += 1_000;
    let now = harness.now();
    let core = harness.core.as_mut().unwrap();
    let effects = core.step(now, &harness.state, LeaderInput::Tick);
    let is_warning = |effect: &&Effect| match effect {
        Effect::Log { level, job, message } => {
            (*level, *job) == (LogLevel::Warn, Some(JOB)) && message.contains("this is a bug")
        }
        _ => false,
    };
    assert_eq!(effects.iter().filter(is_warning).count(), 1, "{effects:?}");
}
