//! A schema registry in memory, with the routes of Confluent's that serializers use. It checks no compatibility.

use anyhow::Result;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::{Json, Router, routing};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

/// Serves until it is dropped.
pub struct Registry {
    url: String,
    contents: Arc<Mutex<Contents>>,
    _runtime: Runtime,
}

#[derive(Default)]
struct Contents {
    /// Text and references. Ids and versions count from 1.
    schemas: Vec<(String, Value)>,
    /// The id of each version.
    subjects: BTreeMap<String, Vec<usize>>,
    authorization: Option<String>,
    failures_left: u32,
}

impl Registry {
    /// Listens on a port of the loopback address; 0 takes a free one.
    pub fn start(port: u16) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", port)))?;
        let url = format!("http://{}", listener.local_addr()?);
        let contents = Arc::<Mutex<Contents>>::default();
        let routes = Router::new()
            .route("/{*path}", routing::any(serve))
            .with_state(contents.clone());
        runtime.spawn(async { axum::serve(listener, routes).await });
        Ok(Self {
            url,
            contents,
            _runtime: runtime,
        })
    }

    /// For `avro-confluent.url`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// From now on a request needs this `Authorization` header.
    pub fn require(&self, authorization: &str) {
        self.contents.lock().authorization = Some(authorization.to_owned());
    }

    /// Answers so many requests with 503.
    pub fn fail_next(&self, requests: u32) {
        self.contents.lock().failures_left = requests;
    }
}

async fn serve(
    State(contents): State<Arc<Mutex<Contents>>>,
    method: Method,
    Path(path): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, Json<Value>) {
    let refuse = |status: StatusCode| {
        let code = u32::from(status.as_u16()) * 100 + 1;
        (
            status,
            Json(json!({ "error_code": code, "message": status.canonical_reason() })),
        )
    };
    let mut contents = contents.lock();
    if contents.failures_left > 0 {
        contents.failures_left -= 1;
        return refuse(StatusCode::SERVICE_UNAVAILABLE);
    }
    let given = headers.get("authorization").and_then(|value| value.to_str().ok());
    if contents.authorization.is_some() && contents.authorization.as_deref() != given {
        return refuse(StatusCode::UNAUTHORIZED);
    }
    let posted = posted_schema(&body);
    if method == Method::POST && posted.is_none() {
        return refuse(StatusCode::UNPROCESSABLE_ENTITY);
    }
    match contents.answer(&method, &path.split('/').collect::<Vec<_>>(), posted) {
        Some(answer) => (StatusCode::OK, Json(answer)),
        None => refuse(StatusCode::NOT_FOUND),
    }
}

/// Schemas that differ only in blanks are the same.
fn posted_schema(body: &[u8]) -> Option<(String, Value)> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let schema: Value = serde_json::from_str(body["schema"].as_str()?).ok()?;
    let references = body["references"].as_array().cloned().unwrap_or_default();
    Some((schema.to_string(), references.into()))
}

/// The number of an item, counted from 1.
fn number<T: PartialEq>(items: &[T], item: &T) -> Option<usize> {
    Some(items.iter().position(|other| other == item)? + 1)
}

fn number_or_add<T: PartialEq>(items: &mut Vec<T>, item: T) -> usize {
    number(items, &item).unwrap_or_else(|| {
        items.push(item);
        items.len()
    })
}

impl Contents {
    fn answer(&mut self, method: &Method, path: &[&str], posted: Option<(String, Value)>) -> Option<Value> {
        match (method.as_str(), path) {
            ("GET", ["schemas", "ids", id]) => self.schema(id.parse().ok()?),
            ("GET", ["subjects"]) => Some(self.subjects.keys().cloned().collect()),
            ("GET", &["subjects", subject, "versions"]) => {
                Some((1..=self.subjects.get(subject)?.len()).collect())
            }
            ("GET", &["subjects", subject, "versions", "latest"]) => {
                self.version(subject, self.subjects.get(subject)?.len())
            }
            ("GET", ["subjects", subject, "versions", version]) => {
                self.version(subject, version.parse().ok()?)
            }
            ("POST", &["subjects", subject]) => {
                let id = number(&self.schemas, &posted?)?;
                self.version(subject, number(self.subjects.get(subject)?, &id)?)
            }
            ("POST", &["subjects", subject, "versions"]) => {
                let id = number_or_add(&mut self.schemas, posted?);
                number_or_add(self.subjects.entry(subject.to_owned()).or_default(), id);
                Some(json!({ "id": id }))
            }
            _ => None,
        }
    }

    fn schema(&self, id: usize) -> Option<Value> {
        let (schema, references) = self.schemas.get(id.checked_sub(1)?)?;
        Some(json!({ "schema": schema, "references": references }))
    }

    fn version(&self, subject: &str, version: usize) -> Option<Value> {
        let id = *self.subjects.get(subject)?.get(version.checked_sub(1)?)?;
        let mut answer = self.schema(id)?;
        answer["id"] = id.into();
        answer["subject"] = subject.into();
        answer["version"] = version.into();
        Some(answer)
    }
}
