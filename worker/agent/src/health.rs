//! `GET /health` of a worker, for probes: 200 while it is attached to a leader. It tells nothing else, so it needs no token.

use holdfast_common::limits::REST_HEADER_DEADLINE;
use holdfast_runtime::Listener;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Further connections wait until one of these has ended.
const CONNECTIONS_MAX: usize = 64;

/// Answers until the future is dropped.
pub(super) async fn serve(listener: Listener, leader: watch::Receiver<Option<String>>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let stream = listener
            .next(|error| tracing::warn!(%error, "failed to accept a health probe's connection"))
            .await;
        let leader = leader.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let response = reply(request.uri().path(), leader.borrow().is_some());
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        connections.spawn(tokio::time::timeout(REST_HEADER_DEADLINE, connection));
    }
}

fn reply(path: &str, is_attached: bool) -> Response<String> {
    let (status, body) = match path {
        "/health" if is_attached => (StatusCode::OK, r#"{"status":"ok"}"#),
        "/health" => (
            StatusCode::SERVICE_UNAVAILABLE,
            r#"{"errors":["this worker is not connected to a leader"]}"#,
        ),
        _ => (
            StatusCode::NOT_FOUND,
            r#"{"errors":["a worker answers only GET /health"]}"#,
        ),
    };
    let mut response = Response::new(body.to_owned());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
