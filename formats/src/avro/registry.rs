//! The client of Confluent's schema registry. Calls run on a thread of their own, and go on through an outage until a
//! deadline. No error shows a password.

use holdfast_dataflow::connector::{ConnectorError, Wake};
use holdfast_dataflow::options::Options;
use holdfast_kafka::{Store, Tls};
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Client, StatusCode, Url};
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;
use tokio_util::task::{AbortOnDropHandle, LocalPoolHandle};

/// How long a registry may be away before the attempt fails: enough for its restart.
const DEADLINE: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A registry keeps each schema in a Kafka record, which has a megabyte by default.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Other schemas that one schema may use.
const REFERENCES_MAX: usize = 256;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

enum Credentials {
    /// None, or those in the URL, which reqwest sends by itself.
    OfUrl,
    Basic {
        user: String,
        password: String,
    },
    Bearer(String),
}

impl Credentials {
    fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let source = options.choice(
            "avro-confluent.basic-auth.credentials-source",
            &["USER_INFO", "URL"],
        )?;
        options.choice("avro-confluent.bearer-auth.credentials-source", &["STATIC_TOKEN"])?;
        if let Some(token) = setting(options, "bearer-auth.token") {
            return Ok(Self::Bearer(token.to_owned()));
        }
        let Some(info) = setting(options, "basic-auth.user-info").filter(|_| source == "USER_INFO") else {
            return Ok(Self::OfUrl);
        };
        let (user, password) = info.split_once(':').unwrap_or((info, ""));
        Ok(Self::Basic {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }
}

/// One of Flink's options, or the setting of Confluent's client that it stands for among `properties`.
fn setting<'t>(options: &Options<'t>, name: &str) -> Option<&'t str> {
    let property = |name: &str| {
        options
            .text(&format!("avro-confluent.properties.{name}"))
            .or_else(|| {
                let mut entries = options.text("avro-confluent.properties")?.split(',');
                let value = entries.find_map(|entry| entry.trim().strip_prefix(name)?.strip_prefix(':'))?;
                Some(value.trim().trim_matches(['\'', '"']))
            })
    };
    let dotted = name.replace('-', ".");
    let own = options.text(&format!("avro-confluent.{name}"));
    own.or_else(|| property(&dotted))
        .or_else(|| property(&format!("schema.registry.{dotted}")))
}

/// The headers that Confluent's client sends for two of its settings.
fn bearer_headers(options: &Options<'_>) -> Result<HeaderMap, ConnectorError> {
    let mut headers = HeaderMap::new();
    for (name, header) in [
        ("bearer.auth.logical.cluster", "target-sr-cluster"),
        ("bearer.auth.identity.pool.id", "confluent-identity-pool-id"),
    ] {
        if let Some(value) = setting(options, name) {
            let key = options.key(&format!("avro-confluent.properties.{name}"));
            let invalid = |_| {
                ConnectorError::Definition(format!("option '{key}' is not a valid value of an HTTP header"))
            };
            headers.insert(header, HeaderValue::from_str(value.trim()).map_err(invalid)?);
        }
    }
    Ok(headers)
}

fn tls(options: &Options<'_>) -> Tls {
    let text = |name: &str| setting(options, &format!("ssl.{name}")).map(str::to_owned);
    let store = |role: &str| {
        Some(Store::File {
            path: text(&format!("{role}.location"))?,
            password: text(&format!("{role}.password")).unwrap_or_default(),
        })
    };
    Tls {
        truststore: store("truststore"),
        keystore: store("keystore"),
        key_password: text("key.password")
            .or_else(|| text("keystore.password"))
            .unwrap_or_default(),
        any_host: false,
    }
}

/// Where a registry is, and who asks it.
pub(super) struct Registry {
    /// They are tried in turn.
    urls: Vec<Url>,
    credentials: Credentials,
    /// What Confluent Cloud needs beside a bearer token.
    headers: HeaderMap,
    tls: Tls,
    /// What the names of its options begin with in the table, such as `value.avro-confluent`.
    options: String,
    pub deadline: Duration,
}

/// A schema's text behind those that it refers to, or why the registry has none.
pub(super) type Fetched = Result<Vec<String>, String>;

impl Registry {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let key = super::message::spelling(options, "url");
        let url = |text: &str| {
            Url::parse(text.trim())
                .ok()
                .filter(|url| matches!(url.scheme(), "http" | "https"))
        };
        let urls = options.required(&key, "the schema registry, such as http://localhost:8081")?;
        let urls: Option<Vec<Url>> = urls.split(',').map(url).collect();
        let wrong = || {
            format!(
                "option '{}' must be URLs with http:// or https://, separated by commas",
                options.key(&key)
            )
        };
        Ok(Self {
            urls: urls.ok_or_else(|| ConnectorError::Definition(wrong()))?,
            credentials: Credentials::new(options)?,
            headers: bearer_headers(options)?,
            tls: tls(options),
            options: options.key("avro-confluent"),
            deadline: DEADLINE,
        })
    }

    pub(super) fn fetch(self: &Arc<Self>, id: u32, wake: &Wake) -> Call<Fetched> {
        self.call(wake, async move |session| {
            let (status, answer) = session.ask(&["schemas", "ids", &id.to_string()], None).await?;
            // Any other server answers 404 too. That is a wrong URL, and no fault of the message.
            if status == StatusCode::NOT_FOUND && !matches!(answer["error_code"].as_u64(), None | Some(404)) {
                return Ok(Err(format!(
                    "{} does not have it; the writer may use another registry",
                    session.registry
                )));
            }
            let schema = session.accepted(&format!("to give schema {id}"), (status, answer))?;
            match schema["schemaType"].as_str() {
                None | Some("AVRO") => session.with_references(schema).await,
                Some(other) => Ok(Err(format!("it is a schema of {other:.20}, not of Avro"))),
            }
        })
    }

    /// The id of a schema, which the subject may have already.
    pub(super) fn register(self: &Arc<Self>, subject: &str, schema: &str, wake: &Wake) -> Call<u32> {
        let (subject, body) = (subject.to_owned(), json!({ "schema": schema }).to_string());
        self.call(wake, async move |session| {
            let answer = session
                .ask(&["subjects", &subject, "versions"], Some(&body))
                .await?;
            let answer = session.accepted(&format!("the table's schema for subject '{subject}'"), answer)?;
            let id = answer["id"].as_u64().and_then(|id| id.try_into().ok());
            id.ok_or_else(|| session.strange())
        })
    }

    fn call<T: Send + 'static>(
        self: &Arc<Self>,
        wake: &Wake,
        work: impl AsyncFnOnce(Session) -> Result<T, ConnectorError> + Send + 'static,
    ) -> Call<T> {
        static POOL: LazyLock<LocalPoolHandle> = LazyLock::new(|| LocalPoolHandle::new(1));
        let (registry, wake) = (self.clone(), wake.clone());
        let (sender, answer) = oneshot::channel();
        let task = POOL.spawn_pinned(move || async move {
            let until = Instant::now() + registry.deadline;
            let result = match registry.client() {
                Ok(client) => {
                    work(Session {
                        registry,
                        client,
                        until,
                    })
                    .await
                }
                Err(reason) => Err(ConnectorError::Definition(format!(
                    "no TLS with {registry}: {reason}"
                ))),
            };
            // The caller may be gone.
            let _ = sender.send(result);
            wake.wake();
        });
        Call {
            answer,
            _task: AbortOnDropHandle::new(task),
        }
    }

    fn client(&self) -> Result<Client, String> {
        // An error says that it is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Credentials go to the named hosts alone.
        let builder = Client::builder()
            .timeout(REQUEST_TIMEOUT)
            .default_headers(self.headers.clone())
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        let builder = match self.urls.iter().any(|url| url.scheme() == "https") {
            true => builder.tls_backend_preconfigured(self.tls.load().map_err(|e| e.to_string())?),
            // The machine need not have any certificates then.
            false => builder.tls_certs_only([]),
        };
        builder.build().map_err(cause)
    }
}

impl std::fmt::Display for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let origins: Vec<_> = self
            .urls
            .iter()
            .map(|url| url.origin().ascii_serialization())
            .collect();
        write!(f, "the schema registry at {}", origins.join(", "))
    }
}

/// The innermost reason, which says the most.
fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |error| (*error).source());
    chain.last().map(ToString::to_string).unwrap_or_default()
}

/// A call under way. Dropping it ends the call.
pub(super) struct Call<T> {
    answer: oneshot::Receiver<Result<T, ConnectorError>>,
    _task: AbortOnDropHandle<()>,
}

impl<T> Call<T> {
    pub(super) fn poll(&mut self) -> Result<Option<T>, ConnectorError> {
        match self.answer.try_recv() {
            Ok(result) => result.map(Some),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Closed) => Err(ConnectorError::Io(
                "the task that asks the schema registry has ended".to_owned(),
            )),
        }
    }
}

/// The requests of one call.
struct Session {
    registry: Arc<Registry>,
    client: Client,
    until: Instant,
}

type Answer = (StatusCode, Value);

impl Session {
    /// Posts `body`, or gets. Repeats the request while the registry is away or overloaded.
    async fn ask(&self, path: &[&str], body: Option<&str>) -> Result<Answer, ConnectorError> {
        let registry = &self.registry;
        let (mut pause, mut warned) = (Duration::from_millis(50), false);
        loop {
            let mut trouble = String::new();
            for url in &registry.urls {
                trouble = match self.ask_once(url.clone(), path, body).await {
                    Ok((status, _)) if matches!(status.as_u16(), 408 | 429 | 500..) => {
                        format!("it answers {status}")
                    }
                    Ok(answer) => return Ok(answer),
                    Err(reason) => reason,
                };
            }
            if Instant::now() >= self.until {
                let seconds = registry.deadline.as_secs();
                return Err(ConnectorError::Io(format!(
                    "{registry} was not available for {seconds} s: {trouble}; see that it runs and that '{}.url' names it",
                    registry.options
                )));
            }
            if !std::mem::replace(&mut warned, true) {
                tracing::warn!("{registry} is not available, and is asked again: {trouble}");
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    async fn ask_once(&self, mut url: Url, path: &[&str], body: Option<&str>) -> Result<Answer, String> {
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        let request = match body {
            Some(body) => self
                .client
                .post(url)
                .header("content-type", CONTENT_TYPE)
                .body(body.to_owned()),
            None => self.client.get(url),
        };
        let request = match &self.registry.credentials {
            Credentials::OfUrl => request,
            Credentials::Basic { user, password } => request.basic_auth(user, Some(password)),
            Credentials::Bearer(token) => request.bearer_auth(token),
        };
        let mut response = request.send().await.map_err(cause)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(cause)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > ANSWER_BYTES_MAX {
                return Err(format!("its answer has more than {ANSWER_BYTES_MAX} bytes"));
            }
        }
        Ok((
            response.status(),
            serde_json::from_slice(&bytes).unwrap_or_default(),
        ))
    }

    fn accepted(&self, what: &str, (status, answer): Answer) -> Result<Value, ConnectorError> {
        let advice = match status.as_u16() {
            200..300 => return Ok(answer),
            401 | 403 => "check 'avro-confluent.basic-auth.user-info' or 'avro-confluent.bearer-auth.token'",
            409 | 422 => {
                "give a schema that it takes as 'avro-confluent.schema', or another 'avro-confluent.subject'"
            }
            _ => "check 'avro-confluent.url'",
        };
        let advice = advice.replace("avro-confluent", &self.registry.options);
        let said = answer["message"]
            .as_str()
            .unwrap_or("no reason given")
            .replace(char::is_control, " ");
        Err(ConnectorError::Definition(format!(
            "{} refuses {what} with {status}: {said:.1000}; {advice}",
            self.registry
        )))
    }

    fn strange(&self) -> ConnectorError {
        ConnectorError::Definition(format!(
            "{} does not answer as a registry does; check '{}.url'",
            self.registry, self.registry.options
        ))
    }

    /// Follows references depth first, so that each text stands behind those that it needs.
    async fn with_references(&self, schema: Value) -> Result<Fetched, ConnectorError> {
        let (mut open, mut seen, mut texts) = (vec![schema], Vec::new(), Vec::new());
        while let Some(schema) = open.last() {
            let mut references = schema["references"].as_array().into_iter().flatten();
            let Some(reference) = references.find(|reference| !seen.contains(*reference)).cloned() else {
                texts.push(
                    schema["schema"]
                        .as_str()
                        .ok_or_else(|| self.strange())?
                        .to_owned(),
                );
                open.pop();
                continue;
            };
            if seen.len() == REFERENCES_MAX {
                return Ok(Err(format!("it refers to more than {REFERENCES_MAX} others")));
            }
            let subject = reference["subject"].as_str().ok_or_else(|| self.strange())?;
            let version = reference["version"].to_string();
            let answer = self
                .ask(&["subjects", subject, "versions", &version], None)
                .await?;
            open.push(self.accepted(
                &format!("to give version {version} of subject '{subject}'"),
                answer,
            )?);
            seen.push(reference);
        }
        Ok(Ok(texts))
    }
}
