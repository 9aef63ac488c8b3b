//! Tests of fencing and of resent messages.
#![allow(clippy::unwrap_used)]

use super::*;
use holdfast_proto::control::{Ack, CommitDone, Deployed, TaskState};
use proptest::prelude::*;

const JOB: JobId = JobId(5);

fn id() -> bytes::Bytes {
    JOB.to_bytes().to_vec().into()
}

fn ack(attempt: u64, checkpoint: u64, subtask: u32) -> Body {
    Body::Ack(Ack {
        job_id: id(),
        attempt,
        checkpoint,
        subtask,
        ..Ack::default()
    })
}

#[test]
fn stale_epochs_and_attempts_are_rejected() {
    let mut fencing = FencingState::default();
    fencing.accept_epoch(LeaderEpoch(10)).unwrap();
    assert!(fencing.accept_epoch(LeaderEpoch(9)).is_err());
    fencing.accept_epoch(LeaderEpoch(10)).unwrap();
    assert_eq!(fencing.deploy(JOB, AttemptId(11)), Ok(None));
    assert!(fencing.deploy(JOB, AttemptId(11)).is_err(), "twice");
    assert_eq!(fencing.deploy(JOB, AttemptId(15)), Ok(Some(AttemptId(11))));
    assert!(fencing.require_current(JOB, AttemptId(11)).is_err());
    fencing.require_current(JOB, AttemptId(15)).unwrap();
    assert!(fencing.require_not_over(JOB, AttemptId(11)).is_err());
    fencing.require_not_over(JOB, AttemptId(20)).unwrap();
    fencing.cancel(JOB, AttemptId(15));
    assert!(
        fencing.deploy(JOB, AttemptId(15)).is_err(),
        "a cancelled attempt never comes back"
    );
    assert!(fencing.running().is_empty());
}

#[test]
fn messages_are_resent_until_they_are_obsolete() {
    let mut fencing = FencingState::default();
    fencing.deploy(JOB, AttemptId(3)).unwrap();
    fencing.keep(&Body::Deployed(Deployed {
        job_id: id(),
        attempt: 3,
    }));
    fencing.keep(&Body::TaskState(TaskState {
        job_id: id(),
        attempt: 3,
        ..TaskState::default()
    }));
    fencing.keep(&ack(3, 1, 0));
    fencing.keep(&ack(3, 1, 0));
    fencing.keep(&ack(3, 1, 1));
    fencing.keep(&Body::CommitDone(CommitDone {
        job_id: id(),
        attempt: 3,
        checkpoint: 1,
        ..CommitDone::default()
    }));
    assert_eq!(fencing.to_resend().count(), 5);
    fencing.started(JOB, AttemptId(3));
    assert_eq!(fencing.to_resend().count(), 4);
    fencing.checkpoints_decided(JOB, AttemptId(3), CheckpointId(2));
    assert_eq!(fencing.to_resend().count(), 1);
    fencing.cancel(JOB, AttemptId(3));
    assert_eq!(fencing.to_resend().count(), 0);
    fencing.keep(&ack(3, 2, 0));
    assert_eq!(fencing.to_resend().count(), 0, "of an attempt that is over");
}

proptest! {
    /// At most one attempt of a job runs, it only grows, and nothing of an attempt that is over is repeated.
    #[test]
    fn attempts_only_grow(commands in prop::collection::vec((0u8..3, 1u64..10), 0..60)) {
        let mut fencing = FencingState::default();
        let mut newest = 0;
        let mut over = 0;
        for (kind, n) in commands {
            match kind {
                0 => {
                    if fencing.deploy(JOB, AttemptId(n)).is_ok() {
                        prop_assert!(n > newest.max(over));
                        over = over.max(newest);
                        newest = n;
                    }
                }
                1 => {
                    fencing.cancel(JOB, AttemptId(n));
                    over = over.max(n);
                }
                _ => fencing.keep(&ack(n, 1, 0)),
            }
            for body in fencing.to_resend() {
                if let Body::Ack(m) = body {
                    prop_assert!(m.attempt > over);
                }
            }
            let running = fencing.running();
            prop_assert!(running.len() <= 1);
            prop_assert!(running.iter().all(|(_, a)| a.0 == newest && newest > over));
        }
    }
}

#[test]
fn the_end_of_an_attempt_names_the_older_one_that_runs_here() {
    let (job, mut fencing) = (JobId(1), FencingState::default());
    fencing.deploy(job, AttemptId(31)).unwrap();
    // The next attempt never reached this worker; its end does.
    assert_eq!(fencing.cancel(job, AttemptId(40)), Some(AttemptId(31)));
    assert_eq!(fencing.cancel(job, AttemptId(40)), None);
    assert_eq!(fencing.deploy(job, AttemptId(41)), Ok(None));
    assert_eq!(
        fencing.cancel(job, AttemptId(41)),
        None,
        "it is named by the command itself"
    );
}

/// There were so many in the end that no leader's queue took them, and the worker never came back.
#[test]
fn nothing_is_kept_of_jobs_that_are_over() {
    let mut fencing = FencingState::default();
    let done = |attempt| {
        Body::CommitDone(CommitDone {
            job_id: id(),
            attempt,
            checkpoint: 1,
            ..CommitDone::default()
        })
    };
    fencing.deploy(JOB, AttemptId(3)).unwrap();
    fencing.keep(&done(3));
    fencing.cancel(JOB, AttemptId(3));
    // The sinks clean up on behalf of an attempt that will never be.
    fencing.keep(&done(4));
    assert_eq!(fencing.to_resend().count(), 0);
}
