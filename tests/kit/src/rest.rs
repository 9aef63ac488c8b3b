//! The REST client of tests: it asks one coordinator after the other, as any client of the cluster may.
//!
//! A fresh connection per request: a kept one would hide what a new client sees after a failure.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// How long one coordinator is waited for at first, before the next one is asked.
const ONE_TRY: Duration = Duration::from_secs(1);

/// An answer.
#[derive(Debug, Clone)]
pub struct Reply {
    /// Status.
    pub status: StatusCode,
    /// Content type, if any.
    pub content_type: String,
    /// Body.
    pub body: Bytes,
    /// Who answered.
    pub from: String,
}

impl Reply {
    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Errors
    /// If it is none.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).with_context(|| {
            format!(
                "{} answered {} with no JSON: {}",
                self.from,
                self.status,
                self.text()
            )
        })
    }

    /// Refuses an answer that is not 2xx.
    ///
    /// # Errors
    /// See above.
    pub fn ok(self) -> Result<Self> {
        if !self.status.is_success() {
            bail!("{} answered {}: {}", self.from, self.status, self.text());
        }
        Ok(self)
    }
}

/// A request that can be sent more than once.
#[derive(Debug, Clone)]
pub struct Call {
    /// GET, PUT, ...
    pub method: Method,
    /// Path with query.
    pub path: String,
    /// Header lines.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Bytes,
}

impl Call {
    /// A call without a body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    /// GET.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }

    /// With a body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// With a header line.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// What a client of a cluster with a key needs.
#[derive(Debug, Clone)]
pub struct Access {
    /// The contents of `ca.pem`.
    pub authority: Vec<u8>,
    /// The bearer token, if any.
    pub token: Option<String>,
}

impl Access {
    /// The admin's access, from a directory of key files.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn of_admin(keys: &Path) -> Result<Self> {
        let read =
            |name| std::fs::read_to_string(keys.join(name)).with_context(|| format!("{name} in {keys:?}"));
        Ok(Self {
            authority: read("ca.pem")?.into_bytes(),
            token: Some(read("admin.token")?.trim().to_owned()),
        })
    }

    /// A client that trusts only the authority. It does not send the token.
    ///
    /// # Errors
    /// If the authority is not in PEM format.
    pub fn client(&self) -> reqwest::Result<Client> {
        plain_client()
            .tls_certs_only(Certificate::from_pem_bundle(&self.authority)?)
            .build()
    }
}

/// Sends a call to one address and waits for the whole response.
///
/// # Errors
/// If there is no response within the deadline.
pub async fn send(address: &str, call: &Call, deadline: Duration) -> Result<Reply> {
    send_with(None, address, call, deadline).await
}

async fn send_with(access: Option<&Access>, address: &str, call: &Call, deadline: Duration) -> Result<Reply> {
    exchange(access, address, call, deadline)
        .await
        .with_context(|| format!("{} {} at {address}", call.method, call.path))
}

/// A client for plain HTTP that sends each request once, and only to the address that it names.
pub fn plain_client() -> reqwest::ClientBuilder {
    // reqwest needs a TLS provider even for plain HTTP. An error means that one is installed already.
    let _ = std::sync::Arc::unwrap_or_clone(holdfast_runtime::tls::crypto_provider()).install_default();
    Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
}

async fn exchange(
    access: Option<&Access>,
    address: &str,
    call: &Call,
    deadline: Duration,
) -> reqwest::Result<Reply> {
    let (scheme, client) = match access {
        Some(access) => ("https", access.client()?),
        None => ("http", plain_client().build()?),
    };
    let url = format!("{scheme}://{address}{}", call.path);
    let mut request = client.request(call.method.clone(), url).timeout(deadline);
    if let Some(token) = access.and_then(|access| access.token.as_ref()) {
        request = request.bearer_auth(token);
    }
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    let response = request.body(call.body.clone()).send().await?;
    let content_type = response
        .headers()
        .get("content-type")
        .and_then(|value| value.to_str().ok());
    Ok(Reply {
        status: response.status(),
        content_type: content_type.unwrap_or_default().to_owned(),
        body: response.bytes().await?,
        from: address.to_owned(),
    })
}

/// Asks the cluster: any coordinator that answers will do.
#[derive(Clone)]
pub struct Rest {
    runtime: Arc<Runtime>,
    addresses: Arc<Mutex<Vec<String>>>,
    answered: Arc<AtomicUsize>,
    access: Arc<Mutex<Option<Access>>>,
}

impl Rest {
    /// A client of coordinators that are not known yet.
    ///
    /// # Errors
    /// If its runtime cannot be started.
    pub fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("rest-client")
            .enable_all()
            .build()?;
        Ok(Self {
            runtime: Arc::new(runtime),
            addresses: Arc::default(),
            answered: Arc::default(),
            access: Arc::default(),
        })
    }

    /// The runtime, for probes.
    #[must_use]
    pub fn runtime(&self) -> &Arc<Runtime> {
        &self.runtime
    }

    /// Replaces the coordinators' addresses.
    pub fn set_addresses(&self, addresses: Vec<String>) {
        *self.addresses.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// From now on, it uses TLS and this token.
    pub fn set_access(&self, access: Access) {
        *self.access.lock().unwrap_or_else(PoisonError::into_inner) = Some(access);
    }

    /// The coordinators' addresses.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// One coordinator's answer, whatever its status.
    ///
    /// # Errors
    /// If it gives none in time.
    pub fn call_at(&self, address: &str, call: &Call, deadline: Duration) -> Result<Reply> {
        let access = self.access.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.runtime
            .block_on(send_with(access.as_ref(), address, call, deadline))
    }

    /// The first answer below 500 of any coordinator; asks again until the deadline.
    ///
    /// # Errors
    /// If there is none in time: the last answer or error of each coordinator.
    pub fn call(&self, call: &Call, deadline: Duration) -> Result<Reply> {
        let start = Instant::now();
        loop {
            let mut said = Vec::new();
            let addresses = self.addresses();
            // The coordinator that answered last is asked first: a paused coordinator is waited for once, not every time.
            let first = self.answered.load(Ordering::Relaxed);
            for turn in 0..addresses.len() {
                // A busy machine needs longer, and a change that is sent again may be made twice.
                let patience = match call.method {
                    Method::GET => start.elapsed(),
                    _ => deadline / 2,
                };
                let at = (first + turn) % addresses.len();
                let left = deadline
                    .saturating_sub(start.elapsed())
                    .max(Duration::from_millis(50));
                match self.call_at(&addresses[at], call, left.min(patience.max(ONE_TRY))) {
                    Ok(reply) if !reply.status.is_server_error() => {
                        self.answered.store(at, Ordering::Relaxed);
                        return Ok(reply);
                    }
                    Ok(reply) => said.push(format!("{}: {} {}", addresses[at], reply.status, reply.text())),
                    Err(error) => said.push(format!("{error:#}")),
                }
            }
            if start.elapsed() >= deadline {
                bail!(
                    "{} {}: no coordinator served it within {deadline:?}: {}",
                    call.method,
                    call.path,
                    said.join("; ")
                );
            }
            std::thread::sleep(Duration::from_millis(25));
        }
    }

    /// GET of a JSON document from any coordinator.
    ///
    /// # Errors
    /// If no coordinator gives a 2xx answer in time.
    pub fn get(&self, path: &str, deadline: Duration) -> Result<Value> {
        self.call(&Call::get(path), deadline)?.ok()?.json()
    }
}
