//! A REST request with its deadline and its retry rules.

use super::Idempotency;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request};
use std::time::Duration;

/// Timeout of a write on one coordinator: longer than that coordinator waits for a leader.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of a read on one coordinator, which responds at once, or after two seconds without a leader.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// A new leader may have to be elected, and the script planned.
const SUBMIT_DEADLINE: Duration = Duration::from_secs(30);

/// One request.
#[derive(Debug, Clone)]
pub struct RestRequest {
    pub(super) method: Method,
    pub(super) path: String,
    headers: Vec<(String, String)>,
    body: Bytes,
    pub(super) idempotency: Idempotency,
    pub(super) deadline: Duration,
    pub(super) retry_for: Duration,
    is_slow: bool,
    pub(super) is_long: bool,
    pub(super) expects_text: bool,
}

impl RestRequest {
    /// A GET, which is retried freely.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path, Idempotency::Idempotent)
    }

    /// A request with any method.
    pub fn new(method: Method, path: impl Into<String>, idempotency: Idempotency) -> Self {
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            idempotency,
            deadline: Duration::from_secs(10),
            retry_for: Duration::MAX,
            is_slow: false,
            is_long: false,
            expects_text: false,
        }
    }

    /// `POST /v1/jobs`: submits the script of one job. `query` is empty, or holds its settings and starts with `?`.
    #[must_use]
    pub fn submit_job(sql: &str, query: &str, idempotency_key: &str) -> Self {
        Self::new(Method::POST, format!("/v1/jobs{query}"), Idempotency::Idempotent)
            .header("content-type", "application/sql")
            .header("idempotency-key", idempotency_key)
            .body(sql.to_owned())
            .deadline(SUBMIT_DEADLINE)
    }

    /// With a header.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// With a body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Stops retrying before the deadline. For requests that take long once accepted, but are rejected at once for a
    /// reason that an operator has to fix.
    #[must_use]
    pub fn retry_for(mut self, retry_for: Duration) -> Self {
        self.retry_for = retry_for;
        self
    }

    /// A read that keeps the coordinator busy for seconds.
    #[must_use]
    pub fn slow(mut self) -> Self {
        self.is_slow = true;
        self.deadline(2 * WRITE_TIMEOUT)
    }

    /// A request whose one attempt may take minutes, such as an upload. It is retried only as long as a submission.
    #[must_use]
    pub fn long(mut self, deadline: Duration) -> Self {
        self.is_long = true;
        self.deadline(deadline).retry_for(SUBMIT_DEADLINE)
    }

    /// The response is plain text, which is returned as a JSON string.
    #[must_use]
    pub fn text(mut self) -> Self {
        self.expects_text = true;
        self
    }

    /// Whether only its idempotency key makes a retry safe.
    pub(super) fn has_idempotency_key(&self) -> bool {
        self.headers.iter().any(|(name, _)| name == "idempotency-key")
    }

    /// The timeout of one attempt. A non-idempotent request gets all the time that is left: it cannot be retried elsewhere,
    /// and adding a coordinator takes a while. A read leaves time for the other coordinators.
    pub(super) fn attempt_timeout(&self, left: Duration, coordinators: usize) -> Duration {
        // Not less for five: one without a leader takes two seconds to say so.
        let share = self.deadline / u32::try_from(coordinators).unwrap_or(1).clamp(1, 3);
        match self.idempotency {
            Idempotency::NotIdempotent => left,
            Idempotency::Idempotent if self.is_long => left,
            Idempotency::Idempotent if self.method == Method::GET && !self.is_slow => {
                left.min(READ_TIMEOUT).min(share)
            }
            Idempotency::Idempotent => left.min(WRITE_TIMEOUT),
        }
    }

    /// With a deadline over all attempts.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    pub(super) fn to_http(
        &self,
        endpoint: &str,
        token: Option<&str>,
    ) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        let mut request = Request::builder()
            .method(self.method.clone())
            .uri(format!("http://{endpoint}{}", self.path));
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        request.body(Full::new(self.body.clone()))
    }
}

/// Percent-encodes a path segment or a query value.
#[must_use]
pub fn encode(text: &str) -> String {
    text.bytes()
        .map(|byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                char::from(byte).to_string()
            }
            _ => format!("%{byte:02X}"),
        })
        .collect()
}
