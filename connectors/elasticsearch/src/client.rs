//! One bulk request to the first host that answers, and what its response says about each action. No error contains a password.

use bytes::Bytes;
use holdfast_runtime::tls::{self, ClientTls, ClientTlsError, ServerCheck};
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Errors quote the values that they reject, so a response can be as large as its request.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const REASON_CHARS_MAX: usize = 600;

/// Faults of an index or a server, each with its advice. The servers give them the type `illegal_argument_exception`, as they do
/// some faults of a document, so only the beginning of the reason tells them apart.
const TABLE_FAULTS: [(&str, &str); 5] = [
    (
        "only write ops with an op_type of create",
        "a data stream is append-only: remove the table's PRIMARY KEY, or write to an index",
    ),
    (
        "no write index is defined for alias",
        "give the alias a write index",
    ),
    ("pipeline with id [", "create the index's ingest pipeline"),
    ("cannot execute [inline] scripts", NEEDS_SCRIPTS),
    ("script_lang not supported", NEEDS_SCRIPTS),
];
const NEEDS_SCRIPTS: &str = "a table with a PRIMARY KEY and a MAP needs inline Painless scripts";

/// Where requests go, and as whom.
pub(super) struct BulkEndpoint {
    pub urls: Vec<Url>,
    /// A user and a password.
    pub login: Option<(String, String)>,
    pub tls: ClientTls,
    pub allows_insecure: bool,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
}

/// Why a request as a whole had no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum BulkError {
    /// The request may have been applied.
    #[error("{0}")]
    Unavailable(String),
    #[error("it is larger than the server's http.max_content_length")]
    TooLarge,
    /// The server has found an action invalid, and has applied none.
    #[error("{0}")]
    Invalid(String),
    /// Repeating it does not help until the table or the server is changed.
    #[error("{0}")]
    Refused(String),
}

/// Why there is no client.
#[derive(Debug, thiserror::Error)]
pub(super) enum BulkClientError {
    #[error(transparent)]
    Tls(#[from] ClientTlsError),
    #[error(transparent)]
    Blocking(#[from] holdfast_runtime::BlockingError),
    #[error(transparent)]
    Http(#[from] reqwest::Error),
}

/// The server's answer to one action.
#[derive(Debug, Deserialize)]
pub(super) struct BulkItem {
    pub status: u16,
    #[serde(default)]
    error: Value,
    #[serde(default, rename = "_id")]
    pub id: Option<String>,
}

#[derive(Deserialize)]
struct BulkResponse {
    /// Each has one member, which is named after the action.
    items: Vec<BTreeMap<String, BulkItem>>,
}

impl BulkItem {
    /// The name of the server's exception, or nothing.
    pub(super) fn error_type(&self) -> &str {
        self.error["type"].as_str().unwrap_or_default()
    }

    pub(super) fn reason(&self) -> String {
        describe(self.status, &self.error)
    }

    /// What to do, if the index would refuse any row in this way.
    pub(super) fn table_advice(&self) -> Option<&'static str> {
        table_advice(&self.error)
    }
}

fn causes(error: &Value) -> impl Iterator<Item = &Value> {
    std::iter::successors(Some(error), |error| error.get("caused_by"))
}

fn table_advice(error: &Value) -> Option<&'static str> {
    match error["type"].as_str()? {
        "routing_missing_exception" => Some("write to an index that does not require routing"),
        "document_source_missing_exception" => Some("updates need an index that stores _source"),
        "illegal_argument_exception" => causes(error).find_map(|cause| {
            let reason = cause["reason"].as_str()?;
            TABLE_FAULTS
                .iter()
                .find_map(|(start, advice)| reason.starts_with(start).then_some(*advice))
        }),
        _ => None,
    }
}

/// Whether a status says that the server is busy or away.
pub(super) fn is_retriable(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..)
}

/// A status with the server's error and its causes.
fn describe(status: u16, error: &Value) -> String {
    let mut text = format!("HTTP status {status}");
    for cause in causes(error) {
        let parts = [cause, &cause["type"], &cause["reason"]]
            .into_iter()
            .filter_map(Value::as_str);
        text.extend(parts.flat_map(|part| [": ", part]));
    }
    text.chars().take(REASON_CHARS_MAX).collect()
}

pub(super) struct BulkClient<'a> {
    endpoint: &'a BulkEndpoint,
    http: Client,
    /// The host that answered last. It is kept, so that a dead one costs its timeout only once.
    host: usize,
}

impl<'a> BulkClient<'a> {
    /// Subtasks begin with different hosts.
    pub(super) async fn new(endpoint: &'a BulkEndpoint, subtask: u32) -> Result<Self, BulkClientError> {
        let has_tls = endpoint.urls.iter().any(|url| url.scheme() == "https");
        let config = if has_tls && !endpoint.allows_insecure {
            let stores = endpoint.tls.clone();
            holdfast_runtime::blocking(move || stores.load()).await??
        } else {
            tls::client::config(ServerCheck::Nothing, Vec::new(), None).map_err(ClientTlsError::from)?
        };
        // Credentials go to the named hosts alone.
        let http = Client::builder()
            .connect_timeout(endpoint.connect_timeout)
            .timeout(endpoint.request_timeout)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(config)
            .build()?;
        Ok(Self {
            endpoint,
            http,
            host: subtask as usize % endpoint.urls.len(),
        })
    }

    /// Sends a body of so many actions, and returns one item for each.
    pub(super) async fn send(&mut self, body: Bytes, actions: usize) -> Result<Vec<BulkItem>, BulkError> {
        let mut hosts_left = self.endpoint.urls.len();
        loop {
            let result = self.send_once(body.clone(), actions).await;
            if !matches!(result, Err(BulkError::Unavailable(_))) {
                return result;
            }
            self.host = (self.host + 1) % self.endpoint.urls.len();
            hosts_left -= 1;
            if hosts_left == 0 {
                return result;
            }
        }
    }

    async fn send_once(&self, body: Bytes, actions: usize) -> Result<Vec<BulkItem>, BulkError> {
        let mut request = self.http.post(self.endpoint.urls[self.host].clone());
        if let Some((username, password)) = &self.endpoint.login {
            request = request.basic_auth(username, Some(password));
        }
        let request = request.header("content-type", "application/x-ndjson").body(body);
        let mut response = request.send().await.map_err(transport_error)?;
        let status = response.status();
        if status == StatusCode::PAYLOAD_TOO_LARGE {
            return Err(BulkError::TooLarge);
        }
        let mut text = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(transport_error)? {
            text.extend_from_slice(&chunk);
            if text.len() > RESPONSE_BYTES_MAX {
                return Err(BulkError::Refused(format!(
                    "the response exceeds {RESPONSE_BYTES_MAX} bytes"
                )));
            }
        }
        if !status.is_success() {
            return Err(status_error(status.as_u16(), &text));
        }
        let items = serde_json::from_slice::<BulkResponse>(&text).map(|response| response.items);
        let items: Vec<BulkItem> = items
            .into_iter()
            .flatten()
            .flat_map(BTreeMap::into_values)
            .collect();
        match items.len() == actions {
            true => Ok(items),
            false => Err(BulkError::Refused(
                "the response is not that of Elasticsearch or OpenSearch; check 'hosts' and 'connection.path-prefix'".to_owned(),
            )),
        }
    }
}

fn status_error(status: u16, body: &[u8]) -> BulkError {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let reason = describe(status, &body["error"]);
    if let Some(advice) = table_advice(&body["error"]) {
        return BulkError::Refused(format!("{reason}; {advice}"));
    }
    match status {
        400 if body["error"]["type"] == "action_request_validation_exception" => BulkError::Invalid(format!(
            "{reason}; check that 'connector' names the server's version"
        )),
        _ if is_retriable(status) => BulkError::Unavailable(reason),
        401 | 403 => BulkError::Refused(format!(
            "{reason}; check 'username', 'password' and the user's privileges"
        )),
        _ => BulkError::Refused(format!(
            "{reason}; check 'connector', 'hosts' and 'connection.path-prefix'"
        )),
    }
}

/// The innermost cause is the most specific, and has no URL.
fn transport_error(error: reqwest::Error) -> BulkError {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| (*error).source());
    BulkError::Unavailable(causes.last().map(ToString::to_string).unwrap_or_default())
}
