//! One request to the first host that answers, and what a bulk response says about each action. No error contains a password.

use super::login::SearchLogin;
use bytes::Bytes;
use holdfast_aws::{AwsError, AwsIdentity};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::table_reload::TableReload;
use holdfast_runtime::external_http::{HttpSetupError, client_builder, failure_reason};
use holdfast_runtime::servers::calling;
use holdfast_runtime::tls::{self, ClientTls, ClientTlsError, ServerCheck};
use reqwest::header::AUTHORIZATION;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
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

/// Faults of one document. An ingest pipeline's exception has status 500, like some outages.
const PIPELINE_FAULTS: [&str; 9] = [
    "fail_processor_exception",
    "script_exception",
    "null_pointer_exception",
    "class_cast_exception",
    "arithmetic_exception",
    "index_out_of_bounds_exception",
    "string_index_out_of_bounds_exception",
    "date_time_parse_exception",
    "json_parse_exception",
];
/// A server refuses a whole request with these for one update, for example one with a duplicate field.
const PARSER_FAULTS: [&str; 3] = [
    "x_content_parse_exception",
    "json_parse_exception",
    "stream_constraints_exception",
];
/// The ids of the blocks that retire one index: closed, read-only, and without writes.
const INDEX_BLOCKS: [&str; 3] = ["FORBIDDEN/4/", "FORBIDDEN/5/", "FORBIDDEN/8/"];
/// Old servers report a full disk with status 403, and lift the block themselves.
const DISK_BLOCK: &str = "FORBIDDEN/12/";

/// Where requests go, and as whom.
pub(super) struct BulkEndpoint {
    pub urls: Vec<Url>,
    pub login: SearchLogin,
    pub reload: Option<TableReload>,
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
    /// The server cannot parse one of the documents, and has applied none.
    #[error("{0}")]
    Unparsable(String),
    /// The server has found an action invalid, and has applied none.
    #[error("{0}")]
    Invalid(String),
    /// Repeating it does not help until the table or the server is changed.
    #[error("{0}")]
    Refused(String),
    /// The response shows a [`holdfast_dataflow::loss::Loss`].
    #[error(transparent)]
    Loss(ConnectorError),
}

/// Why there is no client.
#[derive(Debug, thiserror::Error)]
pub(super) enum BulkClientError {
    #[error(transparent)]
    Tls(#[from] ClientTlsError),
    #[error(transparent)]
    Blocking(#[from] holdfast_runtime::BlockingError),
    #[error(transparent)]
    Setup(#[from] HttpSetupError),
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
    /// Never an alias, if there is a `result`.
    #[serde(default, rename = "_index")]
    pub index: Option<String>,
    /// Such as `created`; none with an error.
    #[serde(default)]
    pub result: Option<String>,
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

    /// Whether an ingest pipeline has failed on the document.
    pub(super) fn is_pipeline_fault(&self) -> bool {
        let names_processor = causes(&self.error).any(|cause| !cause["header"]["processor_type"].is_null());
        self.status == 500 && (names_processor || has_cause(&self.error, &PIPELINE_FAULTS))
    }

    /// Whether the document's index was closed or made read-only, as lifecycle policies do with old ones.
    pub(super) fn is_index_retired(&self) -> bool {
        self.error_type() == "index_closed_exception"
            || INDEX_BLOCKS.iter().any(|block| self.has_block(block))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.has_block(DISK_BLOCK)
    }

    /// The servers name a block only in the reason.
    fn has_block(&self, block: &str) -> bool {
        let reason = self.error["reason"].as_str().unwrap_or_default();
        self.error_type() == "cluster_block_exception" && reason.contains(block)
    }

    /// What to do, if the index would refuse any row in this way.
    pub(super) fn table_advice(&self) -> Option<&'static str> {
        table_advice(&self.error)
    }
}

fn causes(error: &Value) -> impl Iterator<Item = &Value> {
    std::iter::successors(Some(error), |error| error.get("caused_by"))
}

fn has_cause(error: &Value, types: &[&str]) -> bool {
    causes(error).any(|cause| types.iter().any(|name| cause["type"] == *name))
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
    /// A stalled server still accepts requests, and would later apply the copy that each retry had sent. So after a timeout, a
    /// host must answer before it gets another one.
    has_timed_out: bool,
    /// Whether the last response had the status 403, which a known login gets for a missing privilege.
    pub was_forbidden: bool,
    /// Whether the next request reads the TLS stores again, because a renewed certificate may mend the last failure.
    reloads_tls: bool,
    /// Replaces the endpoint's login after a rotation.
    rotated_login: Option<SearchLogin>,
}

impl BulkEndpoint {
    fn has_tls(&self) -> bool {
        self.urls.iter().any(|url| url.scheme() == "https")
    }

    async fn http_client(&self) -> Result<Client, BulkClientError> {
        let config = match (self.has_tls(), self.allows_insecure) {
            (false, _) => None,
            (true, false) => {
                let stores = self.tls.clone();
                Some(holdfast_runtime::blocking(move || stores.load()).await??)
            }
            (true, true) => Some(
                tls::client::config(ServerCheck::Nothing, Vec::new(), None).map_err(ClientTlsError::from)?,
            ),
        };
        let builder = client_builder(config)?.connect_timeout(self.connect_timeout);
        Ok(builder.timeout(self.request_timeout).build()?)
    }
}

impl<'a> BulkClient<'a> {
    /// Subtasks begin with different hosts.
    pub(super) async fn new(endpoint: &'a BulkEndpoint, subtask: u32) -> Result<Self, BulkClientError> {
        Ok(Self {
            endpoint,
            http: endpoint.http_client().await?,
            host: subtask as usize % endpoint.urls.len(),
            has_timed_out: false,
            was_forbidden: false,
            reloads_tls: false,
            rotated_login: None,
        })
    }

    /// A JSON resource by its path, or null if it does not exist. With a body, the request is a POST.
    pub(super) async fn read(&mut self, path: &[&str], body: Option<&Value>) -> Result<Value, BulkError> {
        let request = |http: &Client, bulk: &Url| match body {
            Some(body) => http
                .post(beside(bulk, path))
                .header("content-type", "application/json")
                .body(body.to_string()),
            None => http.get(beside(bulk, path)),
        };
        match self.call(request).await? {
            (StatusCode::NOT_FOUND, _) => Ok(Value::Null),
            (_, text) => serde_json::from_slice(&text)
                .map_err(|error| BulkError::Refused(format!("invalid JSON: {error}"))),
        }
    }

    /// The status, which is a success or 404, and the body of the first host that answers.
    async fn call(
        &mut self,
        request: impl Fn(&Client, &Url) -> RequestBuilder,
    ) -> Result<(StatusCode, Vec<u8>), BulkError> {
        let mut hosts_left = self.endpoint.urls.len();
        // Stores that cannot be read, as in the middle of a renewal, leave the last client in use.
        if self.reloads_tls
            && let Ok(http) = self.endpoint.http_client().await
        {
            self.http = http;
        }
        loop {
            let first = request(&self.http, &self.endpoint.urls[self.host]);
            let mut result = self.call_once(first).await;
            if matches!(result, Err(BulkError::Refused(_))) && self.reload_login().await {
                let again = request(&self.http, &self.endpoint.urls[self.host]);
                result = self.call_once(again).await;
            }
            self.reloads_tls = result.is_err() && self.endpoint.has_tls();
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

    fn login(&self) -> &SearchLogin {
        self.rotated_login.as_ref().unwrap_or(&self.endpoint.login)
    }

    /// Reads the login's files again, and returns whether they have another password or API key.
    async fn reload_login(&mut self) -> bool {
        let Some(reload) = self.endpoint.reload.clone() else {
            return false;
        };
        let Ok(Some(table)) = holdfast_runtime::blocking(move || reload.current()).await else {
            return false;
        };
        match SearchLogin::new(&Options::with_prefix(&table, "")) {
            Ok(login) if login.replaces(self.login()) => self.rotated_login = Some(login),
            _ => return false,
        }
        true
    }

    async fn call_once(&mut self, request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), BulkError> {
        let url = &self.endpoint.urls[self.host];
        let address = format!(
            "{}:{}",
            url.host_str().unwrap_or_default(),
            url.port_or_known_default().unwrap_or_default()
        );
        let server = || address.clone();
        if self.has_timed_out {
            let probe = self.http.head(beside(&self.endpoint.urls[self.host], &[]));
            let (probe, _) = self.with_login(probe).await?;
            let response = calling(server, reqwest::Error::is_connect, probe.send()).await;
            let response = response.map_err(transport_error)?;
            let status = response.status().as_u16();
            if is_retriable(status) {
                return Err(status_error(status, &[]));
            }
        }
        let (request, signer) = self.with_login(request).await?;
        // The task's lease is checked when it continues, so a pause while the request was built cannot make it a late one.
        tokio::task::yield_now().await;
        let result = calling(server, reqwest::Error::is_connect, receive(request)).await;
        self.has_timed_out = match &result {
            Ok((status, _)) => *status == StatusCode::GATEWAY_TIMEOUT,
            Err(error) => error.is_timeout(),
        };
        self.was_forbidden = matches!(result, Ok((StatusCode::FORBIDDEN, _)));
        let (status, text) = result.map_err(transport_error)?;
        match status {
            StatusCode::PAYLOAD_TOO_LARGE => Err(BulkError::TooLarge),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(self.login_error(status.as_u16(), &text, signer.as_deref()))
            }
            _ if text.len() > RESPONSE_BYTES_MAX => Err(BulkError::Refused(format!(
                "the response exceeds {RESPONSE_BYTES_MAX} bytes"
            ))),
            _ if status.is_success() || status == StatusCode::NOT_FOUND => Ok((status, text)),
            _ => Err(status_error(status.as_u16(), &text)),
        }
    }

    /// The request with its login, and the AWS identity that has signed it.
    async fn with_login(
        &self,
        request: RequestBuilder,
    ) -> Result<(RequestBuilder, Option<Arc<AwsIdentity>>), BulkError> {
        Ok(match self.login() {
            SearchLogin::Anonymous => (request, None),
            SearchLogin::Basic { username, password } => (request.basic_auth(username, Some(password)), None),
            SearchLogin::ApiKey(value) => (request.header(AUTHORIZATION, value.clone()), None),
            SearchLogin::Aws(signing) => {
                let mut request = request.build().map_err(transport_error)?;
                let signer = signing.sign(&mut request).await.map_err(|error| match error {
                    AwsError::Unavailable(reason) => BulkError::Unavailable(reason),
                    AwsError::Settings(reason) | AwsError::Denied(reason) => BulkError::Refused(reason),
                })?;
                (
                    RequestBuilder::from_parts(self.http.clone(), request),
                    Some(signer),
                )
            }
        })
    }

    fn login_error(&self, status: u16, body: &[u8], signer: Option<&AwsIdentity>) -> BulkError {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        // AWS answers before the server does, in a form of its own.
        let of_aws = body["message"].as_str().or(body["Message"].as_str());
        let reason = match (signer, of_aws) {
            (Some(signer), Some(message)) => signer
                .keys
                .explain_refusal(&format!("HTTP status {status}: {message}")),
            (Some(signer), None) => signer.keys.explain_refusal(&describe(status, &body["error"])),
            (None, _) => describe(status, &body["error"]),
        };
        BulkError::Refused(format!("{reason}; {}", self.login().advice()))
    }

    /// Sends a body of so many actions, and returns one item for each.
    pub(super) async fn send(&mut self, body: Bytes, actions: usize) -> Result<Vec<BulkItem>, BulkError> {
        let request = |http: &Client, bulk: &Url| {
            http.post(bulk.clone())
                .header("content-type", "application/x-ndjson")
                .body(body.clone())
        };
        let (status, text) = self.call(request).await?;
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

/// Another URL of the server that has this URL for bulk requests.
fn beside(bulk: &Url, path: &[&str]) -> Url {
    let mut url = bulk.clone();
    url.set_query(None);
    if let Ok(mut segments) = url.path_segments_mut() {
        segments.pop().extend(path);
    }
    url
}

/// Stops reading beyond [`RESPONSE_BYTES_MAX`].
async fn receive(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), reqwest::Error> {
    let mut response = request.send().await?;
    let status = response.status();
    let mut text = Vec::new();
    // A server that refuses a large request may close the connection before its response ends.
    while status != StatusCode::PAYLOAD_TOO_LARGE
        && text.len() <= RESPONSE_BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        text.extend_from_slice(&chunk);
    }
    Ok((status, text))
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
        400 | 500 if has_cause(&body["error"], &PARSER_FAULTS) => BulkError::Unparsable(reason),
        _ if is_retriable(status) => BulkError::Unavailable(reason),
        _ => BulkError::Refused(format!(
            "{reason}; check 'connector', 'hosts' and 'connection.path-prefix'"
        )),
    }
}

fn transport_error(error: reqwest::Error) -> BulkError {
    BulkError::Unavailable(failure_reason(error))
}
