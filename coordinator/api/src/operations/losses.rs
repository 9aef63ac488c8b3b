//! The acceptance of a loss that blocks a job, and the refusal of an update or a restore that would pass one unnoticed.

use super::restore::allows_loss;
use super::{job_of, require_feature};
use crate::{Api, ApiError};
use axum::Json;
use axum::extract::{Path, State};
use holdfast_common::features;
use holdfast_common::loss::{InvalidLossId, LossId};
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::command::Command;
use holdfast_machine::state::Job;
use serde_json::{Value, json};
use std::sync::Arc;

/// `PUT /jobs/:id/accepted-losses/:loss`. The request names its loss, so a retry cannot accept a later one.
pub(super) async fn accept(
    State(api): State<Arc<Api>>,
    Path((job, loss)): Path<(String, String)>,
) -> Result<Json<Value>, ApiError> {
    let invalid = |error: InvalidLossId| ApiError::bad_request(error.to_string());
    let loss: LossId = loss.parse().map_err(invalid)?;
    let job = job_of(&api, &job)?.id;
    require_feature(&api, features::LOSSES, "accepted losses")?;
    api.propose(Command::AcceptLoss { job, loss }).await?;
    Ok(Json(json!({})))
}

/// The refusal of a plan that would continue a job past a loss which no attempt meets again, and which no user has accepted.
pub(super) fn unaccepted_loss(job: &Job, planned: &JobGraph) -> Option<String> {
    let failures = job.exceptions.iter();
    let loss = failures
        .filter(|failure| failure.attempt_number == job.attempts)
        .filter_map(|failure| LossId::named_in(&failure.message))
        .find(|loss| loss.is_past() && !job.accepted_losses.contains(loss))
        .filter(|_| !allows_loss(planned))?;
    let command = match job.status.is_terminal() {
        true => "--allow-non-restored-state".to_owned(),
        false => format!("`holdfast accept {} {loss}`", job.id),
    };
    Some(format!(
        "job {0} has met the loss {loss}, which no update or restore repairs; `holdfast exceptions {0}` describes it. Accept it \
         with {command}",
        job.id
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::fixture;

    #[test]
    fn only_an_acceptance_lets_an_update_pass_a_loss_that_is_not_met_again() {
        let (state, _) = fixture::running();
        let mut job = Job::clone(&state.jobs[&fixture::JOB]);
        let recurring = LossId::of("kind", "occurrence");
        job.exceptions[0].attempt_number = job.attempts;
        job.exceptions[0].message = recurring.code();
        assert_eq!(unaccepted_loss(&job, &fixture::graph()), None);
        job.exceptions[0].message = recurring.past().code();
        let command = format!("`holdfast accept {} {}`", job.id, recurring.past());
        assert!(unaccepted_loss(&job, &fixture::graph()).is_some_and(|refusal| refusal.ends_with(&command)));
        job.accepted_losses.push_back(recurring.past());
        assert_eq!(unaccepted_loss(&job, &fixture::graph()), None);
    }
}
