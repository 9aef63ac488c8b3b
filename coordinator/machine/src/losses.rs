//! A user's acceptance of a loss. The job's attempts get the accepted ids, and go past those occurrences.

use crate::apply::ApplyResult;
use crate::blocked::Unblock;
use crate::command::{Rejection, Response};
use crate::fallback::report;
use crate::jobs::find_live;
use crate::state::{Job, State};
use holdfast_common::JobId;
use holdfast_common::limits::ACCEPTED_LOSSES_PER_JOB;
use holdfast_common::loss::LossId;

/// A job need not be blocked: an update that meets a loss is rolled back, and succeeds after the acceptance.
pub(crate) fn accept(state: &mut State, id: JobId, loss: LossId) -> ApplyResult {
    let now_ms = state.now_ms;
    let job = find_live(state, id)?;
    if job.accepted_losses.contains(&loss) {
        return Ok(Response::Done);
    }
    if let Some(other) = job.blocked.loss().filter(|blocking| blocking.id != loss) {
        return Err(Rejection::Conflict(format!(
            "job {id} is blocked by the loss {}, not by {loss}; `holdfast job {id}` describes it",
            other.id
        )));
    }
    job.accepted_losses.push_back(loss);
    if job.accepted_losses.len() > ACCEPTED_LOSSES_PER_JOB {
        job.accepted_losses.pop_front();
    }
    job.blocked.lift(Unblock::LossAccepted);
    report(job, format!("a user has accepted the loss {loss}"), now_ms);
    Ok(Response::Done)
}

/// An attempt has completed its first checkpoint, so it has passed the accepted losses that [may recur](LossId::may_recur), or
/// their cause was repaired.
pub(crate) fn expire_acceptances(job: &mut Job) {
    job.accepted_losses.retain(|loss| !loss.may_recur());
}
