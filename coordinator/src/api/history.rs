//! A longer checkpoint history than the log keeps. Every coordinator copies it from its own state as entries are applied, so
//! it survives a leader change and does not grow the log. A restarted coordinator begins with the log's last ten.

use super::jobs::find_job;
use super::{Api, ApiError};
use axum::Json;
use axum::extract::{Path, Query, State};
use holdfast_common::JobId;
use holdfast_machine::state::{self, CheckpointOutcome};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Of one job, and of all together: some 15 MB.
const PER_JOB_MAX: usize = 10_000;
const ALL_MAX: usize = 250_000;
/// Of a failure's text.
const REASON_CHARS_MAX: usize = 200;
/// The log's ten last longer than this at the shortest interval between checkpoints.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct MetricsHistory(Mutex<BTreeMap<JobId, VecDeque<CheckpointOutcome>>>);

impl MetricsHistory {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<JobId, VecDeque<CheckpointOutcome>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn copy(&self, state: &state::State) {
        let mut jobs = self.lock();
        jobs.retain(|job, _| state.jobs.contains_key(job));
        for job in state.jobs.values() {
            let kept = jobs.entry(job.id).or_default();
            for outcome in &job.checkpoint_stats.history {
                if kept.back().is_none_or(|newest| newest.id < outcome.id) {
                    let failure = outcome
                        .failure
                        .as_ref()
                        .map(|text| text.chars().take(REASON_CHARS_MAX).collect());
                    kept.push_back(CheckpointOutcome { failure, ..*outcome });
                }
            }
            kept.drain(..kept.len().saturating_sub(PER_JOB_MAX));
        }
        while jobs.values().map(VecDeque::len).sum::<usize>() > ALL_MAX
            && let Some(longest) = jobs.values_mut().max_by_key(|kept| kept.len())
        {
            longest.drain(..longest.len().div_ceil(4));
            longest.shrink_to_fit();
        }
    }
}

/// Runs until it is dropped.
pub(super) async fn keep(api: Arc<Api>) {
    let mut applied = api.deps.handle.watch_applied();
    while applied.changed().await.is_ok() {
        api.history.copy(&api.deps.handle.state());
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

#[derive(Deserialize)]
pub(super) struct After {
    #[serde(default)]
    after: u64,
}

/// `GET /v1/jobs/:id/checkpoints/history[?after=ID]`: oldest first.
pub(super) async fn history(
    State(api): State<Arc<Api>>,
    Path(id): Path<String>,
    Query(After { after }): Query<After>,
) -> Result<Json<Value>, ApiError> {
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    api.history.copy(&moment.state);
    let jobs = api.history.lock();
    let kept = jobs.get(&job.id).into_iter().flatten().filter(|c| c.id.0 > after);
    let line = |c: &CheckpointOutcome| {
        json!({
            "id": c.id.0,
            "trigger_timestamp": c.triggered_ms,
            "end_to_end_duration": c.ended_ms.saturating_sub(c.triggered_ms),
            "state_size": c.state_bytes,
            "failure_message": c.failure,
        })
    };
    Ok(Json(json!({ "history": kept.map(line).collect::<Vec<_>>() })))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::view::fixture;
    use super::*;
    use holdfast_common::CheckpointId;

    #[test]
    fn each_checkpoint_is_kept_once_up_to_the_limit_and_goes_with_its_job() {
        let (mut state, _) = fixture::running();
        let history = MetricsHistory::default();
        for _ in 0..PER_JOB_MAX {
            history.copy(&state);
            let job = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
            let mut next = job.checkpoint_stats.history.pop_front().unwrap();
            next.id = CheckpointId(next.id.0 + 3);
            job.checkpoint_stats.history.push_back(next);
        }
        let ids: Vec<u64> = history.lock()[&fixture::JOB].iter().map(|c| c.id.0).collect();
        assert_eq!(ids, (3..).take(PER_JOB_MAX).collect::<Vec<u64>>());
        state.jobs.clear();
        history.copy(&state);
        assert!(history.lock().is_empty());
    }
}
