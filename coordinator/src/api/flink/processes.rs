//! Logs of coordinators and workers, and what Flink asks of their JVMs.

use super::{Answer, Api, ApiError, Shared};
use axum::Json;
use axum::extract::{Path, State};
use holdfast_runtime::log_tail;
use serde_json::{Value, json};

fn text(log: &[u8]) -> String {
    String::from_utf8_lossy(log).into_owned()
}

fn listing(api: &Api, log: &str) -> Json<Value> {
    Json(json!({ "logs": [{ "name": "holdfast.log", "size": log.len(), "mtime": api.deps.clock.now_ms() }] }))
}

pub(super) async fn own_log() -> String {
    text(&log_tail::since(0, log_tail::BYTES_MAX).0)
}

pub(super) async fn own_logs(State(api): Shared) -> Json<Value> {
    listing(&api, &own_log().await)
}

/// Also of a worker that this leader has lost: its last lines may say why.
pub(super) async fn worker_log(State(api): Shared, Path(worker): Path<String>) -> Result<String, ApiError> {
    let log = api.deps.witness.lock().log(&worker);
    match log {
        Some(log) => Ok(text(&log)),
        None if api.deps.handle.state().workers.contains_key(&worker) => Ok(String::new()),
        None => Err(ApiError::not_found(format!(
            "this leader has not heard of a worker '{worker}'"
        ))),
    }
}

pub(super) async fn worker_logs(api: Shared, worker: Path<String>) -> Answer {
    let log = worker_log(api.clone(), worker).await?;
    Ok(listing(&api, &log))
}

pub(super) async fn stdout() -> &'static str {
    "Holdfast does not keep standard output. It is where the process was started; `holdfast up` writes it to the log file.\n"
}

pub(super) async fn thread_dump() -> Json<Value> {
    Json(
        json!({ "threadInfos": [{ "threadName": "", "stringifiedThreadInfo": "Holdfast has no JVM, and takes no thread dumps.\n" }] }),
    )
}

pub(super) async fn environment(State(api): Shared) -> Json<Value> {
    let version = format!("none: Holdfast {} is a native program", api.deps.version);
    Json(
        json!({ "jvm": { "version": version, "arch": std::env::consts::ARCH, "options": [] }, "classpath": [] }),
    )
}
