//! Every checkpoint that completes is committed whole, or the job says why not: deadlines, lost transactions, and a
//! cancellation during an outage.

use super::harness::{JOB, LeaderHarness};
use crate::leader::input::LeaderInput;
use holdfast_common::CheckpointId;
use holdfast_common::features::LEVEL_MIN;
use holdfast_machine::command::{Command, Proposal, Response};
use holdfast_machine::operations::{AfterSavepoint, OperationStatus};
use holdfast_machine::state::JobStatus;
use holdfast_proto::control::TransactionLoss;

fn running() -> LeaderHarness {
    let mut harness = LeaderHarness::new(2, 2, 2, 0x5eed);
    harness.lead();
    let settings = [
        ("execution.checkpointing.interval", "100 ms"),
        (
            "execution.checkpointing.externalized-checkpoint-retention",
            "DELETE_ON_CANCELLATION",
        ),
    ];
    harness.submit(2, &settings);
    harness.until(1_000, "three checkpoints", |w| w.committed.len() >= 3);
    harness
}

/// Holds the next commit. Returns the last checkpoint that is committed, and the one that is not.
fn hold_commit(harness: &mut LeaderHarness) -> (CheckpointId, CheckpointId) {
    harness.hold_commits = true;
    harness.until(1_000, "a commit is due", |w| {
        !w.job().latest_restorable().unwrap().is_committed()
    });
    let committed = CheckpointId(*harness.committed.last().unwrap());
    (committed, harness.job().latest_restorable().unwrap().id)
}

fn release_commit(harness: &mut LeaderHarness) {
    harness.hold_commits = false;
    // So that they are asked again.
    (0..2).for_each(|worker| harness.break_stream(worker));
}

fn lose_commit(harness: &mut LeaderHarness, loss: TransactionLoss) -> (CheckpointId, CheckpointId) {
    let (previous, lost) = hold_commit(harness);
    harness.lost.insert(lost.0, loss);
    release_commit(harness);
    (previous, lost)
}

fn restored(harness: &mut LeaderHarness) -> Option<CheckpointId> {
    harness.until(10_000, "it runs again", |w| {
        w.status() == JobStatus::Running && w.job().attempts > 1
    });
    harness.job().attempt.as_ref().unwrap().restored
}

fn is_reported(harness: &LeaderHarness, text: &str) -> bool {
    harness
        .job()
        .exceptions
        .iter()
        .any(|failure| failure.message.contains(text))
}

fn apply(harness: &mut LeaderHarness, command: Command) -> Response {
    harness.inputs.push_back(LeaderInput::Applied);
    harness.apply(command)
}

#[test]
fn no_checkpoint_completes_after_the_deadline_of_a_committable() {
    for (delay_ms, is_late) in [(17_000, false), (19_000, true)] {
        let mut harness = running();
        harness.commit_within_ms = Some(18_000);
        harness.storage_slow = true;
        harness.advance(delay_ms);
        let previous = harness.job().checkpoint_stats.newest_completed;
        harness.release();
        harness.run_until_idle();
        assert_eq!(
            harness.job().checkpoint_stats.newest_completed == previous,
            is_late
        );
        if is_late {
            assert_eq!(restored(&mut harness), Some(previous));
            assert!(is_reported(&harness, "would time out before its commit"));
        }
    }
}

#[test]
fn a_checkpoint_without_committed_output_is_discarded_whatever_the_sinks_and_sources() {
    let mut harness = running();
    harness
        .obstacles
        .push("sink 'k' cannot retract output".to_owned());
    let (previous, lost) = lose_commit(&mut harness, TransactionLoss::Whole);
    assert_eq!(restored(&mut harness), Some(previous));
    assert!(is_reported(&harness, &format!("checkpoint {lost} is discarded")));
    harness.until(2_000, "it is collected", |w| {
        !w.job().checkpoints.contains_key(&lost)
    });
    assert!(!harness.committed.contains(&lost.0) && harness.job().attempts == 2);
}

#[test]
fn the_entry_of_a_lost_transaction_ends_the_attempt_for_the_next_leader_too() {
    let mut harness = running();
    let (previous, _) = lose_commit(&mut harness, TransactionLoss::Whole);
    harness.quorum = false;
    harness.until(1_000, "the proposal", |w| !w.stalled.is_empty());
    for (_, command) in std::mem::take(&mut harness.stalled) {
        let proposal = Proposal {
            proposed_ms: 1,
            session: None,
            command: command.clone(),
        };
        assert_eq!(Proposal::decode(&proposal.encode()).unwrap(), proposal);
        harness.apply(command);
    }
    harness.quorum = true;
    harness.lead();
    assert_eq!(restored(&mut harness), Some(previous));
}

#[test]
fn a_final_checkpoint_that_is_lost_is_taken_again() {
    let mut harness = running();
    harness.ends = true;
    let (_, lost) = lose_commit(&mut harness, TransactionLoss::Whole);
    assert!(harness.job().checkpoints[&lost].is_final);
    harness.until(10_000, "its end", |w| w.status() == JobStatus::Finished);
    assert!(harness.job().checkpoint_stats.newest_completed > lost);
}

#[test]
fn a_stop_whose_checkpoint_is_lost_fails_and_the_job_goes_on() {
    let mut harness = running();
    super::operations::request(
        &mut harness,
        "stop",
        super::operations::savepoint("file:///a", AfterSavepoint::Stop),
    );
    let (previous, _) = lose_commit(&mut harness, TransactionLoss::Whole);
    assert_eq!(restored(&mut harness), Some(previous));
    let status = &harness.job().operation("stop").unwrap().status;
    assert!(
        matches!(status, OperationStatus::Failed(reason) if reason.contains("is discarded")),
        "{status:?}"
    );
}

#[test]
fn a_partly_committed_checkpoint_blocks_the_job_until_a_user_chooses_a_gap_or_duplicates() {
    for chooses_gap in [true, false] {
        let mut harness = running();
        let (previous, lost) = lose_commit(&mut harness, TransactionLoss::Partial);
        harness.advance(10_000);
        harness.lead();
        harness.advance(40_000);
        assert_eq!(
            (harness.status(), harness.job().attempts),
            (JobStatus::Restarting, 1)
        );
        let fallback = harness.job().blocked.fallback().unwrap();
        assert!(fallback.is_waiting() && harness.job().blocked.is_transaction_lost());
        assert_eq!(fallback.newest, lost);
        assert_eq!(harness.job().latest_restorable().map(|c| c.id), Some(previous));
        let choice = if chooses_gap { lost } else { previous };
        let accept = Command::AcceptRestore {
            job: JOB,
            checkpoint: Some(choice),
        };
        assert_eq!(apply(&mut harness, accept), Response::Done);
        assert_eq!(restored(&mut harness), Some(choice));
        assert_eq!(harness.committed.contains(&lost.0), chooses_gap);
        assert!(is_reported(&harness, "a user has accepted"));
    }
}

#[test]
fn a_job_that_is_cancelled_during_an_outage_commits_its_last_checkpoint_afterwards() {
    for is_lost in [false, true] {
        let mut harness = running();
        let (_, owed) = hold_commit(&mut harness);
        apply(&mut harness, Command::CancelJob { job: JOB });
        harness.until(40_000, "its end", |w| w.status() == JobStatus::Canceled);
        harness.advance(60_000);
        harness.lead();
        harness.advance(60_000);
        assert_eq!(harness.job().latest_restorable().unwrap().id, owed);
        harness
            .lost
            .extend(is_lost.then_some((owed.0, TransactionLoss::Whole)));
        release_commit(&mut harness);
        harness.until(10_000, "it is collected", |w| w.job().checkpoints.is_empty());
        assert_eq!(harness.committed.contains(&owed.0), !is_lost);
        assert_eq!(is_reported(&harness, "is discarded"), is_lost);
    }
}

#[test]
fn the_partial_loss_of_a_cancelled_job_stays_visible() {
    let mut harness = running();
    let (_, owed) = hold_commit(&mut harness);
    apply(&mut harness, Command::CancelJob { job: JOB });
    harness.until(40_000, "its end", |w| w.status() == JobStatus::Canceled);
    harness.lost.extend([(owed.0, TransactionLoss::Partial)]);
    release_commit(&mut harness);
    harness.until(60_000, "it is collected", |w| w.job().checkpoints.is_empty());
    assert!(!harness.committed.contains(&owed.0) && harness.job().abandoned_commit.is_some());
}

#[test]
fn a_cancelled_job_commits_after_any_time_unless_an_earlier_release_has_ended_it() {
    for (is_upgraded, outage_ms) in [(false, 3_601_000), (true, 1_000)] {
        let mut harness = running();
        let (_, owed) = hold_commit(&mut harness);
        apply(&mut harness, Command::CancelJob { job: JOB });
        harness.until(40_000, "its end", |w| w.status() == JobStatus::Canceled);
        if is_upgraded {
            // The attempt counts as one from below the floor, whose leader recorded no debt.
            harness.state.feature_level = LEVEL_MIN;
            harness.state.feature_level_since = harness.state.applied;
            std::sync::Arc::make_mut(harness.state.jobs.get_mut(&JOB).unwrap()).owes_last_commit = false;
        }
        harness.lead();
        harness.advance(outage_ms);
        release_commit(&mut harness);
        harness.until(10_000, "it is collected", |w| w.job().checkpoints.is_empty());
        assert_eq!(harness.committed.contains(&owed.0), !is_upgraded);
        assert!(harness.job().abandoned_commit.is_none());
    }
}

#[test]
fn a_user_can_give_up_the_last_commit() {
    let mut harness = running();
    let (_, owed) = hold_commit(&mut harness);
    apply(&mut harness, Command::CancelJob { job: JOB });
    harness.until(40_000, "its end", |w| w.status() == JobStatus::Canceled);
    assert!(harness.state.reason_to_keep(JOB).is_some());
    apply(&mut harness, Command::DiscardCheckpoints { job: JOB });
    harness.advance(1_000);
    release_commit(&mut harness);
    harness.until(10_000, "it is collected", |w| w.job().checkpoints.is_empty());
    assert!(!harness.committed.contains(&owed.0));
}

#[test]
fn only_a_checkpoint_without_committed_output_counts_as_discarded() {
    for loss in [TransactionLoss::Whole, TransactionLoss::Partial] {
        let mut harness = running();
        let (previous, lost) = lose_commit(&mut harness, loss);
        harness.until(10_000, "the loss", |w| w.job().checkpoints[&lost].has_defect());
        apply(&mut harness, Command::CancelJob { job: JOB });
        let is_whole = loss == TransactionLoss::Whole;
        assert_eq!(harness.job().has_discarded(lost), is_whole);
        assert_eq!(harness.job().has_continued_from(previous), !is_whole);
    }
}

/// The checkpoint whose output the current attempt repairs in keyed sinks.
fn skipped(harness: &LeaderHarness) -> Option<CheckpointId> {
    let current = (JOB, harness.job().attempt.as_ref().unwrap().id);
    let mut deployed = harness.workers.iter().filter_map(|w| w.attempts.get(&current));
    deployed.next().unwrap().skipped.map(CheckpointId)
}

#[test]
fn a_discarded_checkpoint_causes_no_fallback_and_hides_none() {
    let mut harness = running();
    lose_commit(&mut harness, TransactionLoss::Whole);
    restored(&mut harness);
    assert_eq!(skipped(&harness), None);

    let mut harness = running();
    let (previous, partial) = lose_commit(&mut harness, TransactionLoss::Partial);
    harness.advance(10_000);
    let accept = Command::AcceptRestore {
        job: JOB,
        checkpoint: Some(previous),
    };
    apply(&mut harness, accept);
    restored(&mut harness);
    assert_eq!(skipped(&harness), Some(partial));
    // The repair is lost with the fallback's first checkpoint.
    lose_commit(&mut harness, TransactionLoss::Whole);
    harness.until(10_000, "the third attempt", |w| {
        w.status() == JobStatus::Running && w.job().attempts == 3
    });
    assert_eq!(
        (restored(&mut harness), skipped(&harness)),
        (Some(previous), Some(partial))
    );
}
