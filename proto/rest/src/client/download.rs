//! A response of any size, which is read piece by piece.

use super::retry::{AttemptOutcome, RetryDecision, decide};
use super::{
    RETRY_DELAY, RestClient, RestError, RestRequest, parse_response, read_whole, timed_out, with_causes,
};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Incoming;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// For the next piece: longer than a coordinator waits for snapshot storage.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A successful response whose body is still to come.
pub struct RestDownload(Response<Incoming>);

impl RestClient {
    /// Sends a read until a coordinator begins to respond, or the deadline has passed.
    ///
    /// # Errors
    /// See [`RestError`].
    pub async fn download(&self, call: &RestRequest) -> Result<RestDownload, RestError> {
        let give_up = Instant::now() + call.deadline;
        let mut last = "no attempt was made".to_owned();
        let mut has_response = false;
        for endpoint in self.endpoints.iter().cycle() {
            let left = give_up.saturating_duration_since(Instant::now());
            if left <= RETRY_DELAY {
                break;
            }
            let attempt = async {
                match self.open(endpoint, call).await? {
                    response if response.status().is_success() => Ok(response),
                    refusal => Err(read_whole(refusal).await),
                }
            };
            let attempt_timeout = call.attempt_timeout(left, self.endpoints.len());
            let outcome = match timeout(attempt_timeout, attempt).await {
                Ok(Ok(response)) => return Ok(RestDownload(response)),
                Ok(Err(outcome)) => outcome,
                Err(_) => timed_out(attempt_timeout),
            };
            if let RetryDecision::Done { status, body } = decide(call.idempotency, &outcome) {
                parse_response(status, body)?;
            }
            // An error response, such as one that names why there is no leader, says more than a later timeout.
            let is_response = matches!(outcome, AttemptOutcome::Response { .. });
            if is_response || !has_response {
                last = format!("{endpoint}: {outcome}");
            }
            has_response |= is_response;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(RestError::Unreachable {
            endpoints: self.endpoints.join(", "),
            deadline: call.deadline,
            last,
        })
    }
}

impl RestDownload {
    /// The value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }

    /// The next bytes of the body; `None` after the last.
    ///
    /// # Errors
    /// [`RestError::Interrupted`].
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, RestError> {
        match timeout(IDLE_TIMEOUT, self.0.body_mut().frame()).await {
            Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
            Ok(Some(Err(error))) => Err(RestError::Interrupted(with_causes(&error))),
            Ok(None) => Ok(None),
            Err(_) => Err(RestError::Interrupted(timed_out(IDLE_TIMEOUT).to_string())),
        }
    }
}
