//! The acceptance of a loss that blocks a job.

use super::{job_of, require_feature};
use crate::{Api, ApiError};
use axum::Json;
use axum::extract::{Path, State};
use holdfast_common::features;
use holdfast_common::loss::{InvalidLossId, LossId};
use holdfast_machine::command::Command;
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
