//! User-defined functions in Java and Python: which ones a cluster accepts, their artifacts, and the types of their calls.

mod artifacts;
mod collector;
mod missing;
mod policy;
mod resolver;

pub(super) use artifacts::require_artifacts;
pub(super) use collector::{collect_artifacts, unused_artifacts};
pub(super) use missing::{missing_artifacts, watch_artifacts};
pub(super) use policy::{RestProtection, UserCodePolicy};
pub(super) use resolver::{ScriptAuthor, read_with_functions};

use super::{Api, ApiError};
use axum::Router;
use axum::http::{Method, StatusCode};
use axum::routing::{get, post};
use holdfast_common::config::options;
use holdfast_common::limits::{ARTIFACT_REQUEST_DEADLINE, FUNCTION_READS_MAX, FUNCTIONS_REQUEST_DEADLINE};
use holdfast_dataflow::udf::{UdfError, UdfErrorKind};
use holdfast_plan_cache::PlannedJob;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, Semaphore};

const DESCRIBE_PATH: &str = "/functions/describe";

/// What all requests with user code share.
pub(super) struct UserCodeGate {
    policy: UserCodePolicy,
    /// A permit for each MiB of artifacts that may be in memory.
    memory: Semaphore,
    /// A permit for each script that waits for its functions.
    reads: Arc<Semaphore>,
    /// Shared by the requests that may come to rely on an artifact, and exclusive to a user's deletion of the unused ones.
    artifacts: RwLock<()>,
    /// The digests that the leader's last look has not found in snapshot storage.
    missing: parking_lot::Mutex<std::collections::BTreeSet<String>>,
}

impl UserCodeGate {
    pub(super) fn new(policy: UserCodePolicy) -> Self {
        Self {
            memory: Semaphore::new(artifacts::mebibytes(policy.upload_bytes_max) as usize),
            reads: Arc::new(Semaphore::new(FUNCTION_READS_MAX)),
            artifacts: RwLock::new(()),
            missing: parking_lot::Mutex::default(),
            policy,
        }
    }

    /// Keeps a user from deleting unused artifacts meanwhile.
    pub(super) async fn hold_artifacts(&self) -> RwLockReadGuard<'_, ()> {
        self.artifacts.read().await
    }

    /// Keeps requests from relying on an artifact meanwhile. `None` while one is in progress.
    pub(super) fn lock_artifacts(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.artifacts.try_write().ok()
    }

    /// The deadline of a request that may transfer an artifact or wait for a runner. Other requests keep their own.
    pub(super) fn deadline(&self, method: &Method, path: &str) -> Option<Duration> {
        let path = path.strip_prefix("/v1").unwrap_or(path);
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let deadline = match segments[..] {
            ["artifacts", _] | ["functions", "artifact"] => ARTIFACT_REQUEST_DEADLINE,
            ["jobs" | "catalog"] | ["jobs", _, "updates", ..] | ["sql" | "functions", _]
                if method == Method::POST =>
            {
                FUNCTIONS_REQUEST_DEADLINE
            }
            _ => return None,
        };
        self.policy.is_enabled.then_some(deadline)
    }
}

/// Snapshot storage is shared, so every coordinator serves artifacts itself.
pub(super) fn local() -> Router<Arc<Api>> {
    Router::new()
        .route(
            "/artifacts/{sha256}",
            get(artifacts::verify).put(artifacts::upload),
        )
        .route("/functions/artifact", post(artifacts::locate))
}

pub(super) fn needs_leader() -> Router<Arc<Api>> {
    Router::new().route(DESCRIBE_PATH, post(resolver::describe))
}

impl From<UdfError> for ApiError {
    fn from(error: UdfError) -> Self {
        let status = match error.kind {
            UdfErrorKind::Disabled => StatusCode::FORBIDDEN,
            UdfErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, error.message)
    }
}

/// Refuses a plan whose functions may not run. Otherwise its settings note that it has some, which restricts its placement.
pub(super) fn admit_plan(api: &Api, planned: &mut PlannedJob) -> Result<(), UdfError> {
    let calls = planned.graph.udf_calls();
    if calls.is_empty() {
        return Ok(());
    }
    let has_artifacts = calls.iter().any(|call| !call.function.artifacts.is_empty());
    api.user_code.policy.check_function(has_artifacts)?;
    let key = options::USER_CODE_REQUIRED.info.key;
    let settings = &mut Arc::make_mut(&mut planned.graph).settings;
    settings.insert(key.to_owned(), true.to_string());
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::config::Configuration;

    #[test]
    fn only_requests_that_may_wait_for_user_code_get_more_time() {
        let [disabled, enabled] = ["disabled", "uploads"].map(|mode| {
            let config = Configuration::from_pairs([("user-code.mode", mode)]).unwrap();
            UserCodeGate::new(UserCodePolicy::new(&config, RestProtection::Tokens))
        });
        for (method, path, is_long) in [
            (Method::PUT, "/v1/artifacts/00", true),
            (Method::POST, "/v1/functions/describe", true),
            (Method::POST, "/jobs", true),
            (Method::POST, "/v1/jobs/1/updates/explain", true),
            (Method::POST, "/v1/sql/explain", true),
            (Method::POST, "/v1/sql/check", true),
            (Method::GET, "/v1/jobs", false),
            (Method::POST, "/v1/jobs/1/stop", false),
        ] {
            assert_eq!(enabled.deadline(&method, path).is_some(), is_long, "{path}");
            assert_eq!(disabled.deadline(&method, path), None, "{path}");
        }
    }
}
