//! HTTP requests of the harness. Each has a connection of its own and a timeout, and a failure says whether the request can
//! have had an effect.

use bytes::Bytes;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// The part of a request's timeout that connecting may take. It ends first, so that a connection which never comes about is
/// known as [`RequestError::NotSent`].
const CONNECT_SHARE: f32 = 0.9;

/// A request.
pub(crate) struct HttpRequest<'r> {
    pub(crate) method: Method,
    /// With its query.
    pub(crate) path: &'r str,
    /// Its `Idempotency-Key`.
    pub(crate) key: Option<&'r str>,
    /// JSON or a script.
    pub(crate) body: &'r str,
}

impl<'r> HttpRequest<'r> {
    pub(crate) fn get(path: &'r str) -> Self {
        Self {
            method: Method::GET,
            path,
            key: None,
            body: "",
        }
    }
}

/// A complete response.
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    /// The coordinator says that the request certainly had no effect.
    pub(crate) not_leader: bool,
    pub(crate) body: Bytes,
}

impl HttpResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// The status and the start of the body.
    pub(crate) fn summary(&self) -> String {
        let text: String = String::from_utf8_lossy(&self.body).chars().take(200).collect();
        format!("{} {text}", self.status.as_u16())
    }
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// There was no connection: the request certainly had no effect.
    #[error("{0}")]
    NotSent(String),
    /// The request may have arrived.
    #[error("{0}")]
    Unknown(String),
}

/// Sends a request to one address.
pub(crate) async fn send(
    to: SocketAddr,
    request: &HttpRequest<'_>,
    timeout: Duration,
) -> Result<HttpResponse, RequestError> {
    exchange(to, request, timeout).await.map_err(|error| {
        let was_not_sent = error.is_connect() || error.is_builder();
        let reason = format!("{to}: {:#}", anyhow::Error::new(error.without_url()));
        match was_not_sent {
            true => RequestError::NotSent(reason),
            false => RequestError::Unknown(reason),
        }
    })
}

/// Like [`send`], and returns status and body. The socket is opened by the calling thread, hence in its network namespace.
pub(crate) fn send_blocking(
    to: SocketAddr,
    request: &HttpRequest<'_>,
    timeout: Duration,
) -> anyhow::Result<(u16, String)> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let response = runtime.block_on(send(to, request, timeout))?;
        Ok((
            response.status.as_u16(),
            String::from_utf8_lossy(&response.body).into_owned(),
        ))
    };
    // A thread that belongs to a runtime cannot start another. A new thread inherits the namespace.
    match tokio::runtime::Handle::try_current() {
        Ok(_) => std::thread::scope(|scope| scope.spawn(run).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => run(),
    }
}

async fn exchange(
    to: SocketAddr,
    request: &HttpRequest<'_>,
    timeout: Duration,
) -> reqwest::Result<HttpResponse> {
    let client = test_kit::rest::plain_client()
        .connect_timeout(timeout.mul_f32(CONNECT_SHARE))
        .timeout(timeout)
        .build()?;
    let mut builder = client.request(request.method.clone(), format!("http://{to}{}", request.path));
    if let Some(key) = request.key {
        builder = builder.header("idempotency-key", key);
    }
    if !request.body.is_empty() {
        let content_type = if request.body.starts_with('{') {
            "application/json"
        } else {
            "text/plain"
        };
        builder = builder
            .header("content-type", content_type)
            .body(request.body.to_owned());
    }
    let response = builder.send().await?;
    Ok(HttpResponse {
        status: response.status(),
        not_leader: response.headers().contains_key("x-holdfast-not-leader"),
        body: response.bytes().await?,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn only_a_request_without_a_connection_certainly_had_no_effect() {
        let timeout = Duration::from_secs(1);
        // The kernel accepts the connection, and the request is never answered.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let unanswered = send(address, &HttpRequest::get("/"), timeout).await;
        assert!(matches!(unanswered, Err(RequestError::Unknown(_))));

        // A socket that is bound and does not listen refuses connections, and keeps other tests from taking its port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let refused = send(closed.local_addr().unwrap(), &HttpRequest::get("/"), timeout * 30).await;
        assert!(matches!(refused, Err(RequestError::NotSent(_))));
    }
}
