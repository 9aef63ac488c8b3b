//! The client of the coordinators' REST API. It fails over between coordinators, and never retries a request that is
//! not idempotent and may have taken effect.

mod credentials;
mod download;
mod error;
mod request;
mod retry;

pub use credentials::{CLIENT_CONFIG_VARIABLE, RestCredentials, configured_token};
pub use download::RestDownload;
pub use error::RestError;
pub use hyper::{Method, StatusCode};
pub use request::{RestRequest, encode};
pub use retry::{AttemptOutcome, Idempotency};

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_runtime::HttpDialer;
use holdfast_runtime::tls::is_certificate_rejection;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Response;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as Http;
use hyper_util::rt::TokioExecutor;
use retry::{RetryDecision, decide};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// Largest response that is read.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Delay after a round in which every coordinator failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// After this time without a response the client checks whether any coordinator accepts connections.
const WARN_AFTER: Duration = Duration::from_millis(600);
/// Timeout of that check, so that the user is warned within a second.
const CONNECT_CHECK_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout of the health check before a write: a hanging coordinator still accepts connections.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of asking the other coordinators for the leader. One that hangs delays `status` by it during an outage.
const OTHER_VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// No coordinator accepts connections, and the client keeps retrying.
#[derive(Debug, Clone, Copy)]
pub struct UnreachableWarning<'a> {
    /// The addresses that were tried.
    pub endpoints: &'a [String],
    /// What the last connection attempt returned.
    pub reason: &'a str,
    /// How long the client retries in all.
    pub retry_for: Duration,
}

/// Receives the address that has responded, and the members' addresses, separated by commas.
type MembersCallback = Box<dyn Fn(&str, &str) + Send + Sync>;

/// A client for one cluster.
pub struct RestClient {
    endpoints: Vec<String>,
    on_unreachable: Option<fn(UnreachableWarning<'_>)>,
    on_members: Option<MembersCallback>,
    /// The warning is given once, until a coordinator responds again.
    has_warned: AtomicBool,
    preferred: AtomicUsize,
    http: Http<HttpDialer, Full<Bytes>>,
    token: Option<String>,
}

impl RestClient {
    /// A client for these `host:port`s.
    #[must_use]
    pub fn new(endpoints: Vec<String>, RestCredentials { tls, token }: RestCredentials) -> Self {
        let connector = HttpDialer::new(tls, Duration::from_secs(1));
        // A connection per request: an idle one to a coordinator that dies would only blur what was sent.
        let http = Http::builder(TokioExecutor::new())
            .pool_max_idle_per_host(0)
            .build(connector);
        Self {
            endpoints,
            on_unreachable: None,
            on_members: None,
            has_warned: AtomicBool::new(false),
            preferred: AtomicUsize::new(0),
            http,
            token,
        }
    }

    /// Calls `warn` when no coordinator accepts connections: a request is retried for longer than a user would wait.
    #[must_use]
    pub fn on_unreachable(mut self, warn: fn(UnreachableWarning<'_>)) -> Self {
        self.on_unreachable = Some(warn);
        self
    }

    /// Calls `remember` after each successful response, with its address and the members' addresses, separated by commas.
    #[must_use]
    pub fn on_members(mut self, remember: impl Fn(&str, &str) + Send + Sync + 'static) -> Self {
        self.on_members = Some(Box::new(remember));
        self
    }

    /// Sends the request until there is a response or the deadline has passed.
    ///
    /// # Errors
    /// See [`RestError`].
    pub async fn call(&self, call: &RestRequest) -> Result<Value, RestError> {
        let mut answer = pin!(self.try_all(call));
        let answer = match tokio::time::timeout(WARN_AFTER, answer.as_mut()).await {
            Ok(answer) => answer,
            Err(_) => {
                self.warn_if_unreachable(call.deadline.min(call.retry_for)).await;
                answer.await
            }
        };
        if !matches!(answer, Err(RestError::Unreachable { .. })) {
            self.has_warned.store(false, Ordering::Relaxed);
        }
        answer
    }

    async fn warn_if_unreachable(&self, retry_for: Duration) {
        let Some(warn) = self.on_unreachable else { return };
        if self.has_warned.load(Ordering::Relaxed) {
            return;
        }
        let mut connections = JoinSet::new();
        for endpoint in self.endpoints.iter().cloned() {
            connections
                .spawn(async move { timeout(CONNECT_CHECK_TIMEOUT, TcpStream::connect(endpoint)).await });
        }
        let mut reason = "connection timed out".to_owned();
        while let Some(connected) = connections.join_next().await {
            match connected {
                Ok(Ok(Ok(_))) => return,
                Ok(Ok(Err(error))) => reason = error.to_string(),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            warn(UnreachableWarning {
                endpoints: &self.endpoints,
                reason: &reason,
                retry_for,
            });
        }
    }

    async fn try_all(&self, call: &RestRequest) -> Result<Value, RestError> {
        let started = Instant::now();
        let give_up = started + call.deadline;
        let retry_for = call.deadline.min(call.retry_for);
        let mut last = "no attempt was made".to_owned();
        let mut uncertain = None;
        let mut has_server_error = false;
        loop {
            // An error response says more than a failed connection.
            let (mut server_error, mut transport_error) = (None, None);
            let first = self.preferred.load(Ordering::Relaxed);
            for offset in 0..self.endpoints.len() {
                let index = (first + offset) % self.endpoints.len();
                let endpoint = &self.endpoints[index];
                let left = give_up.saturating_duration_since(Instant::now());
                if let Some(reason) = self.health_check_error(endpoint, call, left).await {
                    transport_error = Some(format!("{endpoint}: {reason}"));
                    self.preferred.store(index + 1, Ordering::Relaxed);
                    continue;
                }
                let attempt_timeout = call.attempt_timeout(left, self.endpoints.len());
                let outcome = self.send_once(endpoint, call, attempt_timeout).await;
                if matches!(outcome, AttemptOutcome::NoResponse(_)) {
                    self.preferred.store(index + 1, Ordering::Relaxed);
                }
                match decide(call.idempotency, &outcome) {
                    RetryDecision::Done { status, body } => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return match call.expects_text && status.is_success() {
                            true => Ok(String::from_utf8_lossy(body).into()),
                            false => parse_response(status, body),
                        };
                    }
                    RetryDecision::Unknown => return Err(RestError::OutcomeUnknown(outcome.to_string())),
                    RetryDecision::Retry => {
                        if outcome.may_have_had_effect() {
                            uncertain = Some(format!("{endpoint}: {outcome}"));
                        }
                        let what = match outcome {
                            AttemptOutcome::Response { .. } => &mut server_error,
                            _ => &mut transport_error,
                        };
                        *what = Some(format!("{endpoint}: {outcome}"));
                    }
                }
                if Instant::now() >= give_up {
                    break;
                }
            }
            // The deadline cuts the last attempt short, so its timeout says less than an earlier error.
            let is_cut_short = has_server_error && Instant::now() >= give_up;
            has_server_error = server_error.is_some();
            last = server_error
                .or(transport_error.filter(|_| !is_cut_short))
                .unwrap_or(last);
            if started.elapsed() + RETRY_DELAY >= retry_for || self.endpoints.is_empty() {
                if let Some(reason) = uncertain.filter(|_| call.has_idempotency_key()) {
                    return Err(RestError::OutcomeUnknown(reason));
                }
                return Err(RestError::Unreachable {
                    endpoints: self.endpoints.join(", "),
                    deadline: retry_for,
                    last,
                });
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Why a write should skip this coordinator. A write has a long timeout, which a hanging coordinator would use up.
    async fn health_check_error(&self, endpoint: &str, call: &RestRequest, left: Duration) -> Option<String> {
        if (call.method == Method::GET && !call.is_long) || self.endpoints.len() < 2 {
            return None;
        }
        match self
            .send_once(
                endpoint,
                &RestRequest::get("/health"),
                left.min(HEALTH_CHECK_TIMEOUT),
            )
            .await
        {
            AttemptOutcome::Response { .. } => None,
            failed => Some(failed.to_string()),
        }
    }

    /// Sends the request and deserializes the response.
    ///
    /// # Errors
    /// See [`RestError`].
    pub async fn read<T: DeserializeOwned>(&self, call: &RestRequest) -> Result<T, RestError> {
        let value = self.call(call).await?;
        Ok(serde_json::from_value(value)?)
    }

    /// `GET /v1/cluster`. A partitioned coordinator responds with its own view, so the others are then asked for the
    /// leader's. Later requests go first to the coordinator whose response is returned.
    ///
    /// # Errors
    /// See [`RestError`].
    pub async fn cluster<T: DeserializeOwned>(&self) -> Result<T, RestError> {
        let is_from_leader = |view: &Value| view["leader"].is_u64() && view["leader"] == view["answered_by"];
        let request = RestRequest::get("/v1/cluster");
        let mut view = self.call(&request).await?;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut others: FuturesUnordered<_> = self
            .endpoints
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != first)
            .map(|(index, endpoint)| {
                self.send_once(endpoint, &request, OTHER_VIEW_TIMEOUT)
                    .map(move |outcome| (index, outcome))
            })
            .collect();
        while !is_from_leader(&view)
            && let Some((index, outcome)) = others.next().await
        {
            if let AttemptOutcome::Response { status, body, .. } = outcome
                && let Ok(other) = parse_response(status, &body)
                && is_from_leader(&other)
                // Another cluster may have taken over an address. A coordinator that has not joined yet has no id.
                && (view["cluster_id"].is_null() || view["cluster_id"] == other["cluster_id"])
            {
                self.preferred.store(index, Ordering::Relaxed);
                view = other;
            }
        }
        Ok(serde_json::from_value(view)?)
    }

    /// Sends the request to one coordinator, without retries.
    pub async fn send_once(
        &self,
        endpoint: &str,
        call: &RestRequest,
        attempt_timeout: Duration,
    ) -> AttemptOutcome {
        let exchange = async {
            match self.open(endpoint, call).await {
                Ok(response) => read_whole(response).await,
                Err(outcome) => outcome,
            }
        };
        timeout(attempt_timeout, exchange)
            .await
            .unwrap_or_else(|_| timed_out(attempt_timeout))
    }

    /// Sends the request to one coordinator, and waits for the headers of its response.
    async fn open(&self, endpoint: &str, call: &RestRequest) -> Result<Response<Incoming>, AttemptOutcome> {
        let request = call.to_http(endpoint, self.token.as_deref()).map_err(|error| {
            AttemptOutcome::NotSent(format!("invalid request to {endpoint}{}: {error}", call.path))
        })?;
        let response = self.http.request(request).await;
        if let (Some(remember), Ok(response)) = (&self.on_members, &response)
            && let Some(members) = response.headers().get(crate::model::MEMBERS_HEADER)
            && let Ok(members) = members.to_str()
            && response.status().is_success()
        {
            remember(endpoint, members);
        }
        response.map_err(|error| {
            if is_certificate_rejection(&error) {
                AttemptOutcome::Untrusted(format!(
                    "{}; the token may be of another cluster or a retired key. With own certificates, \
                     check the truststore and keystore in the file that {} names, and that the coordinator's \
                     certificate names this address (`holdfast certificates --host`)",
                    root_cause(&error),
                    CLIENT_CONFIG_VARIABLE
                ))
            } else if error.is_connect() {
                AttemptOutcome::NotSent(root_cause(&error))
            } else {
                AttemptOutcome::NoResponse(with_causes(&error))
            }
        })
    }
}

async fn read_whole(response: Response<Incoming>) -> AttemptOutcome {
    let status = response.status();
    let outcome_unknown = response.headers().contains_key("x-holdfast-outcome-unknown");
    match Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await
    {
        Ok(body) => AttemptOutcome::Response {
            status,
            outcome_unknown,
            body: body.to_bytes(),
        },
        Err(error) => AttemptOutcome::NoResponse(error.to_string()),
    }
}

fn timed_out(after: Duration) -> AttemptOutcome {
    AttemptOutcome::NoResponse(format!("timed out after {} ms", after.as_millis()))
}

/// The innermost cause: the operating system's error.
fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text = format!("{text}: {inner}");
        source = inner.source();
    }
    text
}

/// The messages of an error response in Flink's format.
fn errors(value: &Value) -> Option<String> {
    let list = value.get("errors")?.as_array()?;
    let texts: Vec<&str> = list.iter().filter_map(Value::as_str).collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}

fn parse_response(status: StatusCode, body: &[u8]) -> Result<Value, RestError> {
    let value = match body.is_empty() {
        true => Ok(Value::Null),
        false => serde_json::from_slice(body),
    };
    if status.is_success() {
        return Ok(value?);
    }
    let message = value.ok().and_then(|v| errors(&v));
    let message = message.unwrap_or_else(|| format!("{status}: {}", String::from_utf8_lossy(body)));
    Err(RestError::Rejected { status, message })
}

#[cfg(test)]
mod tests;
