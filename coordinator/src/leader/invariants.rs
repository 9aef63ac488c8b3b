//! The Raft log decides: what it must hold before the leader may command a worker or delete an object. With debug assertions,
//! the core asserts this for the effects of each step.

use super::input::{CollectWork, EVERYTHING, Effect};
use holdfast_common::{CheckpointId, JobId, assert_invariant, inject};
use holdfast_machine::state::{Job, State};
use holdfast_proto::control::coordinator_message::Body;

/// Panics at an effect that `state` does not allow.
pub(super) fn assert_effects(state: &State, effects: &[Effect]) {
    if !inject::asserts_invariants() {
        return;
    }
    for effect in effects {
        match effect {
            Effect::Send { body, .. } => assert_command(state, body),
            Effect::Collect { job, work } => assert_collection(state, &state.jobs[job], work),
            _ => {}
        }
    }
}

fn assert_command(state: &State, body: &Body) {
    let require = |job_id: &[u8], rule: &str, holds: &dyn Fn(&Job) -> bool| {
        let job = JobId::from_bytes(job_id).ok().and_then(|id| state.jobs.get(&id));
        assert_invariant!(job.is_some_and(|job| holds(job)), "{rule}: {body:?}");
    };
    let is_current = |job: &Job, attempt| job.attempt.as_ref().is_some_and(|a| a.id.0 == attempt);
    let is_logged = |job: &Job, id| job.checkpoints.contains_key(&CheckpointId(id));
    // A committed checkpoint may be forgotten already.
    let is_committed = |job: &Job, id| {
        id <= job.checkpoint_stats.newest_completed
            && job.checkpoints.get(&id).is_none_or(|c| c.is_committed())
    };
    match body {
        Body::Deploy(deploy) => {
            let restored = deploy.restore.as_ref().map(|r| CheckpointId(r.checkpoint));
            require(
                &deploy.job_id,
                "tasks restore their attempt's checkpoint",
                &|job| {
                    is_current(job, deploy.attempt)
                        && job.attempt.as_ref().and_then(|a| a.restored) == restored
                },
            );
            require(&deploy.job_id, "a restored checkpoint is committed", &|job| {
                restored.is_none_or(|id| is_committed(job, id))
            });
        }
        Body::Start(start) => require(&start.job_id, "only the current attempt starts", &|job| {
            is_current(job, start.attempt)
        }),
        Body::Trigger(trigger) => {
            let id = CheckpointId(trigger.checkpoint);
            require(&trigger.job_id, "a checkpoint's id is new and reserved", &|job| {
                job.checkpoint_stats.newest_completed < id && id < job.next_checkpoint
            });
            require(&trigger.job_id, "a checkpoint follows the last commit", &|job| {
                is_current(job, trigger.attempt) && job.latest_restorable().is_none_or(|c| c.is_committed())
            });
        }
        Body::Commit(commit) => require(&commit.job_id, "sinks commit after the entry", &|job| {
            commit.sinks.is_empty() || is_logged(job, commit.checkpoint)
        }),
        Body::CheckpointComplete(done) => require(&done.job_id, "the commit comes first", &|job| {
            is_committed(job, CheckpointId(done.checkpoint))
        }),
        Body::AbortCheckpoint(abort) => require(&abort.job_id, "no abort follows the entry", &|job| {
            !is_logged(job, abort.checkpoint)
        }),
        _ => {}
    }
}

fn assert_collection(state: &State, job: &Job, work: &CollectWork) {
    let queried = state.kept_for_queries(job);
    let retained = (job.checkpoints.values()).filter(|c| !c.is_retired() || queried.contains(&c.id));
    assert_invariant!(
        retained.map(|c| c.id).eq(work.kept.iter().map(|c| c.id)),
        "a collection keeps every retained or queried checkpoint: {work:?}"
    );
    assert_invariant!(
        work.orphans_below != Some(EVERYTHING) || job.status.is_terminal(),
        "only an ended job's incomplete checkpoints are all orphans: {work:?}"
    );
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "only the current attempt starts")]
    fn a_command_without_its_entry_panics() {
        assert_command(&State::default(), &Body::Start(Default::default()));
    }
}
