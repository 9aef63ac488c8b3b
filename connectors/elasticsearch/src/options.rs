//! The options of a table, from all generations of Flink's connectors. Pure.

use super::client::BulkEndpoint;
use super::document::DocumentLayout;
use super::login::SearchLogin;
use crate::option_tables::ELASTICSEARCH;
use holdfast_base::async_sink::FlushPolicy;
use holdfast_base::tls_options::client_tls;
use holdfast_common::backoff::Backoff;
use holdfast_common::clock::millis;
use holdfast_common::config::{ConfigValue, MemorySize};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::MessageCodec;
use reqwest::Url;
use std::time::Duration;

/// A request is no larger whatever the options say. Servers refuse more than 100 MB by default.
const REQUEST_BYTES_MAX: u64 = 32 << 20;
const REQUEST_ACTIONS_MAX: u32 = 100_000;
/// With these and the default delay, retries last about two minutes: enough for the restart of a server.
const RETRIES: u32 = 30;
const RETRY_DELAY_MS_MAX: u64 = 5_000;
/// Longer than the minute for which a server waits for a shard, so that its own answer arrives first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ElasticsearchTable {
    name: String,
    pub endpoint: BulkEndpoint,
    pub layout: DocumentLayout,
    pub flush: FlushPolicy,
    pub backoff: Backoff,
    pub retries_max: u32,
    /// Documents that the server rejects are counted and skipped.
    pub ignores_failures: bool,
}

impl ElasticsearchTable {
    pub(super) fn new(spec: &TableSpec) -> Result<Self, ConnectorError> {
        let spec = with_format(spec);
        Options::with_prefix(&spec, "").choice("format", &["json"])?;
        let mut keys = MessageCodec::option_keys(&spec, "")?;
        keys.extend(ELASTICSEARCH.keys().map(str::to_owned));
        let options = Options::new(&spec, &keys)?;
        check_guarantee(&options)?;
        let actions = limit(&options, "sink.bulk-flush.max-actions", 1000)?.unwrap_or(u32::MAX);
        let actions = actions.clamp(1, REQUEST_ACTIONS_MAX) as usize;
        let bytes =
            limit(&options, "sink.bulk-flush.max-size", MemorySize(2 << 20))?.map_or(u64::MAX, |size| size.0);
        let interval = limit(&options, "sink.bulk-flush.interval", Duration::from_secs(1))?;
        let (backoff, retries_max) = retries(&options)?;
        let handler = options.choice(
            "failure-handler",
            &["fail", "ignore", "retry-rejected", "retry_rejected"],
        )?;
        Ok(Self {
            name: spec.name.clone(),
            endpoint: endpoint(&options)?,
            layout: DocumentLayout::new(&options)?,
            flush: FlushPolicy {
                rows: actions,
                interval: interval.filter(|interval| !interval.is_zero()),
                rows_max: actions,
                bytes_max: bytes.min(REQUEST_BYTES_MAX) as usize,
                flushes_max: 1,
            },
            backoff,
            retries_max,
            ignores_failures: handler == "ignore",
        })
    }
}

/// Names the table and its servers, without a password.
impl std::fmt::Display for ElasticsearchTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let origins: Vec<String> = self
            .endpoint
            .urls
            .iter()
            .map(|url| url.origin().ascii_serialization())
            .collect();
        write!(f, "table '{}' at {}", self.name, origins.join(";"))
    }
}

/// The table with its default `format`.
pub(super) fn with_format(spec: &TableSpec) -> TableSpec {
    let mut spec = spec.clone();
    spec.options
        .entry("format".to_owned())
        .or_insert_with(|| "json".to_owned());
    spec
}

/// An option that `0` and `-1` switch off.
fn limit<T: ConfigValue>(options: &Options<'_>, key: &str, default: T) -> Result<Option<T>, ConnectorError> {
    match options.text(key).map(str::trim) {
        Some("0" | "-1") => Ok(None),
        _ => Ok(Some(options.value(key)?.unwrap_or(default))),
    }
}

/// Every checkpoint flushes, so a weaker guarantee is met too.
fn check_guarantee(options: &Options<'_>) -> Result<(), ConnectorError> {
    options.flag("sink.flush-on-checkpoint")?;
    let key = "sink.delivery-guarantee";
    let guarantee = options.choice(
        key,
        &[
            "at-least-once",
            "at_least_once",
            "none",
            "exactly-once",
            "exactly_once",
        ],
    )?;
    if guarantee.starts_with("exactly") && options.table().primary_key.is_empty() {
        return Err(options.invalid(
            key,
            "needs a PRIMARY KEY, so that a repeated row replaces its own document",
        ));
    }
    Ok(())
}

fn retries(options: &Options<'_>) -> Result<(Backoff, u32), ConnectorError> {
    let delay: Option<Duration> = options.value("sink.bulk-flush.backoff.delay")?;
    let delay_ms = delay.map_or(50, millis);
    let retries_max = options
        .value("sink.bulk-flush.backoff.max-retries")?
        .unwrap_or(RETRIES);
    Ok(
        match options.choice(
            "sink.bulk-flush.backoff.strategy",
            &["EXPONENTIAL", "CONSTANT", "DISABLED", "NONE"],
        )? {
            "EXPONENTIAL" => (
                Backoff::from_millis(delay_ms, delay_ms.max(RETRY_DELAY_MS_MAX)),
                retries_max,
            ),
            "CONSTANT" => (Backoff::from_millis(delay_ms, delay_ms), retries_max),
            _ => (Backoff::from_millis(0, 0), 0),
        },
    )
}

fn endpoint(options: &Options<'_>) -> Result<BulkEndpoint, ConnectorError> {
    let prefix = options.text("connection.path-prefix").unwrap_or_default();
    let url = |host: &str| {
        let mut url = Url::parse(host)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let segments = prefix.split('/').filter(|segment| !segment.is_empty());
        url.path_segments_mut()
            .ok()?
            .pop_if_empty()
            .extend(segments)
            .push("_bulk");
        url.set_query(Some(
            "filter_path=error,items.*.status,items.*.error,items.*._id,items.*._index,items.*.result",
        ));
        Some(url)
    };
    let hosts = options.required("hosts", "the servers, such as http://localhost:9200")?;
    let hosts = hosts
        .split([';', ','])
        .map(str::trim)
        .filter(|host| !host.is_empty());
    let urls = hosts
        .map(url)
        .collect::<Option<Vec<Url>>>()
        .filter(|urls| !urls.is_empty());
    let urls = urls.ok_or_else(|| {
        options.invalid(
            "hosts",
            "must be URLs like http://localhost:9200, separated by ';'",
        )
    })?;
    if options.text("ssl.certificate-fingerprint").is_some() {
        let reason = "is not supported; name the file with that certificate in 'ssl.truststore.location'";
        return Err(options.invalid("ssl.certificate-fingerprint", reason));
    }
    let timeout = |key: &str, default: Duration| -> Result<Duration, ConnectorError> {
        Ok(limit(options, key, default)?
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(default))
    };
    let login = SearchLogin::new(options)?;
    let has_user = urls.iter().any(|url| !url.username().is_empty());
    if has_user && matches!(login, SearchLogin::ApiKey(_) | SearchLogin::Aws(_)) {
        let reason = "must have no user and password together with 'api-key' or 'aws.service'; remove one";
        return Err(options.invalid("hosts", reason));
    }
    Ok(BulkEndpoint {
        urls,
        login,
        reload: options.table().reload.clone(),
        tls: client_tls(options),
        allows_insecure: options.flag("allow-insecure")?,
        connect_timeout: timeout("connection.timeout", CONNECT_TIMEOUT)?,
        request_timeout: timeout("socket.timeout", REQUEST_TIMEOUT)?,
    })
}
