//! `POST /v1/features/enable`: the last step of an upgrade ([`holdfast_coordinator::features`]).

use super::{Api, ApiError};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_machine::command::Command;
use serde_json::{Value, json};
use std::sync::Arc;

/// Raises the cluster's feature level to this build's, if every coordinator and every attached worker has it.
pub(super) async fn enable(State(api): State<Arc<Api>>) -> Result<Json<Value>, ApiError> {
    let (handle, answer) = (&api.deps.handle, Json(json!({ "feature_level": FEATURE_LEVEL })));
    let state = handle.state();
    if state.feature_level >= FEATURE_LEVEL {
        return Ok(answer);
    }
    // Workers attach only after the claim.
    let claim = state
        .leader
        .as_ref()
        .filter(|claim| claim.node == handle.metrics().id);
    let epoch = claim
        .ok_or_else(|| ApiError::unavailable("the leader is not ready yet; try again"))?
        .epoch;
    let levels = handle.feature_levels().await.into_iter();
    let mut behind: Vec<String> = levels
        .filter_map(|(id, level)| match level {
            None => Some(format!("coordinator {id} is not responding")),
            Some(level) => (level < FEATURE_LEVEL).then(|| format!("coordinator {id} runs an older version")),
        })
        .collect();
    behind.extend(super::closing::obstacles(&api));
    let closed = if behind.is_empty() {
        api.deps.workers.close()
    } else {
        Err(behind)
    };
    closed.map_err(|behind| {
        let text = format!(
            "cannot enable feature level {FEATURE_LEVEL}: {}. Finish the upgrade first",
            behind.join(", ")
        );
        ApiError::new(StatusCode::CONFLICT, text)
    })?;
    let level = FEATURE_LEVEL;
    api.propose(Command::SetFeatureLevel { epoch, level }).await?;
    tracing::info!(level, "the new feature level is enabled");
    Ok(answer)
}
