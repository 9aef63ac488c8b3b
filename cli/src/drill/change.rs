//! The cases that are no failure: the job is rescaled or updated through REST.

use super::cluster::Cluster;
use super::job;
use crate::args::DrillCase as Case;
use crate::commands::fresh_key;
use crate::exit::Failure;
use holdfast_rest::client::{Idempotency, RestRequest};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Between two questions whether the change is over.
const LOOK: Duration = Duration::from_millis(50);
/// The parallelism of every second rescale.
const SCALED: u32 = 4;
/// The feature level that rescales and updates need.
const FEATURE_LEVEL: u32 = 3;

/// One change of the drill's job.
pub struct Change {
    /// What it does, for people.
    pub description: String,
    /// The job's parallelism before it and after it.
    pub parallelism: (u32, u32),
    id: String,
    route: &'static str,
    content_type: &'static str,
    body: String,
}

/// Whether a case is possible on a cluster that does not run the drill's job yet.
///
/// # Errors
/// Why not.
pub async fn possible(case: Case, cluster: &Cluster) -> Result<(), String> {
    // A cluster without a leader, or a new one whose workers are still on their way, is waited for later.
    let Ok(view) = cluster.whole().await else {
        return Ok(());
    };
    let free: u32 = view.workers.iter().map(|worker| worker.free_slots).sum();
    match case {
        Case::Rescale | Case::Update if view.feature_level < FEATURE_LEVEL && !cluster.is_own() => {
            Err(format!(
                "rescale and update need feature level {FEATURE_LEVEL}, and the cluster has level {}",
                view.feature_level
            ))
        }
        Case::Rescale if free < SCALED => Err(format!(
            "rescale needs {SCALED} free slots, and the cluster has {free}"
        )),
        _ => Ok(()),
    }
}

impl Change {
    /// That of a case's run number `number`, if the case is one. The job was submitted with `script` and `parallelism`.
    #[must_use]
    pub fn of(case: Case, number: u32, script: &str, parallelism: u32) -> Option<Self> {
        let id = fresh_key();
        match case {
            Case::Rescale => {
                let (from, to) = if number.is_multiple_of(2) {
                    (SCALED, parallelism)
                } else {
                    (parallelism, SCALED)
                };
                Some(Self {
                    description: format!("from {from} subtasks to {to}"),
                    parallelism: (from, to),
                    route: "rescales",
                    content_type: "application/json",
                    body: json!({"parallelism": to, "triggerId": id}).to_string(),
                    id,
                })
            }
            Case::Update => Some(Self {
                description: format!("the filter n > -{number}"),
                parallelism: (parallelism, parallelism),
                route: "updates",
                content_type: "application/sql",
                body: job::with_filter(script, number),
                id,
            }),
            _ => None,
        }
    }

    /// Asks for it, and waits until it is complete. The answer is when the log took the new plan, in Unix milliseconds.
    ///
    /// # Errors
    /// If it is refused, fails, or is not over in time.
    pub async fn carry_out(&self, cluster: &Cluster, job: &str, timeout: Duration) -> Result<i64, Failure> {
        let request = RestRequest::new(
            Method::POST,
            format!("/v1/jobs/{job}/{}", self.route),
            Idempotency::Idempotent,
        )
        .header("content-type", self.content_type)
        .header("idempotency-key", &self.id)
        .body(self.body.clone());
        cluster.call(&request).await?;
        let status = RestRequest::get(format!("/v1/jobs/{job}/operations/{}", self.id));
        let give_up = Instant::now() + timeout;
        loop {
            let operation: Value = cluster.call(&status).await?;
            let trouble = match (operation["status"].as_str(), operation["started_ms"].as_i64()) {
                (Some("COMPLETED"), Some(started_ms)) => return Ok(started_ms),
                (Some("FAILED"), _) => operation["failure"].as_str().unwrap_or_default().to_owned(),
                _ if Instant::now() >= give_up => format!("it is not complete after {} s", timeout.as_secs()),
                _ => {
                    sleep(LOOK).await;
                    continue;
                }
            };
            return Err(Failure::error(format!(
                "the change of the job ({}) failed: {trouble}",
                self.description
            )));
        }
    }
}
