//! Savepoints, updates and rescales of a job through REST.

use crate::cluster::Cluster;
use crate::job::JobId;
use crate::rest::{Call, Reply};
use crate::wait::{self, LATER, SOON};
use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::Value;
use std::sync::atomic::{AtomicU64, Ordering};

impl Cluster {
    /// Posts to a route below a job, whatever comes back.
    ///
    /// # Errors
    /// If no coordinator answers.
    pub fn post_to_job(&self, id: &JobId, route: &str, body: &str) -> Result<Reply> {
        // A slow answer makes the client repeat the request, which must not start a second update.
        static REQUESTS: AtomicU64 = AtomicU64::new(0);
        let key = format!("{:032x}", REQUESTS.fetch_add(1, Ordering::Relaxed));
        let call =
            Call::new(Method::POST, format!("/v1/jobs/{}/{route}", id.0)).header("idempotency-key", &key);
        self.rest().call(&call.body(body.as_bytes().to_vec()), SOON)
    }

    /// Asks for an operation, and returns the request's id.
    ///
    /// # Errors
    /// If it is refused.
    pub fn request_operation(&self, id: &JobId, route: &str, body: &str) -> Result<String> {
        let answer = self.post_to_job(id, route, body)?.ok()?.json()?;
        let request = answer["request-id"].as_str().map(str::to_owned);
        request.with_context(|| format!("no request-id in {answer}"))
    }

    /// Waits until an operation has completed or failed.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn wait_operation(&self, id: &JobId, request: &str) -> Result<Value> {
        wait::until(format!("operation {request} to end"), LATER, || {
            let operation = self
                .rest()
                .get(&format!("/v1/jobs/{}/operations/{request}", id.0), SOON)?;
            ensure!(operation["ended_ms"].is_u64(), "{operation}");
            Ok(Some(operation))
        })
    }

    /// Asks for an operation, and waits until it has completed.
    ///
    /// # Errors
    /// If it is refused or fails.
    pub fn operate(&self, id: &JobId, route: &str, body: &str) -> Result<Value> {
        let operation = self.wait_operation(id, &self.request_operation(id, route, body)?)?;
        ensure!(operation["status"] == "COMPLETED", "{operation}");
        Ok(operation)
    }
}
