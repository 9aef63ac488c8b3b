//! Query results: `GET /v1/jobs/:id/result` returns rows, and a query that no client polls is cancelled.

use super::jobs::{find_job, graph_of};
use super::{Api, ApiError};
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use holdfast_common::JobId;
use holdfast_common::config::{Configuration, format_duration, options};
use holdfast_coordinator::results::{ResultCursor, StaleCursor};
use holdfast_dataflow::connector::COLLECT;
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_machine::command::Command;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_proto::control::QueryRow;
use holdfast_rest::model::{ResultColumn, ResultPage, ResultRow, is_bounded};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The default and the maximum time that a request waits for rows. Both are well within the timeout of a forwarded request.
const WAIT_MS: u64 = 1000;
const WAIT_MS_MAX: u64 = 5000;
/// The interval at which a waiting request checks whether the job has ended or the leader has changed.
const LOOK_PERIOD: Duration = Duration::from_millis(25);
/// The interval at which the leader checks for queries without a client.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

/// What this leader knows of a job's client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResultClient {
    /// Counted in checks and not by the clock, so that a stall of this process does not count against the client.
    SilentFor(Duration),
    /// Its query was cancelled after this much silence.
    Gone(Duration),
    NotNeeded,
}

#[derive(Default)]
pub(super) struct ResultClients(Mutex<BTreeMap<JobId, ResultClient>>);

impl ResultClients {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<JobId, ResultClient>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn hear(&self, job: JobId) {
        if let Some(ResultClient::SilentFor(silence)) = self.lock().get_mut(&job) {
            *silence = Duration::ZERO;
        }
    }

    /// Counts one more check. Returns the job's timeout if the client had already exceeded it.
    fn overdue(&self, job: &Job) -> Option<Duration> {
        let mut clients = self.lock();
        let ResultClient::SilentFor(silence) = clients
            .entry(job.id)
            .or_insert(ResultClient::SilentFor(Duration::ZERO))
        else {
            return None;
        };
        let before = std::mem::replace(silence, *silence + WATCH_PERIOD);
        let setting = job.settings.get_key_value(options::CLIENT_TIMEOUT.info.key);
        let timeout = Configuration::from_pairs(setting)
            .ok()?
            .get(&options::CLIENT_TIMEOUT)
            .ok()?;
        (before >= timeout.max(WATCH_PERIOD)).then_some(timeout)
    }
}

/// The sink of a job that is a query.
pub(super) fn collecting(graph: &JobGraph) -> Option<&TableSpec> {
    graph
        .sinks()
        .map(|(_, table)| table)
        .find(|table| table.connector == COLLECT)
}

/// Whether a query's only sink receives retractions.
fn result_changes(graph: &JobGraph) -> bool {
    let mut last = graph
        .vertices
        .iter()
        .filter(|vertex| graph.outputs(vertex.id).next().is_none());
    last.any(|vertex| {
        let input = graph.inputs(vertex.id).any(|edge| edge.changes);
        vertex
            .chain
            .iter()
            .fold(input, |changes, node| node.spec.properties().changes(changes))
    })
}

/// Unknown parameters are rejected, because a misspelt `cursor` would return the same rows forever.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ResultQuery {
    cursor: Option<String>,
    wait: Option<u64>,
    limit: Option<usize>,
    #[serde(default)]
    nested: bool,
}

/// `GET /v1/jobs/:id/result`.
pub(super) async fn page(
    State(api): State<Arc<Api>>,
    Path(id): Path<String>,
    asked: Result<Query<ResultQuery>, QueryRejection>,
) -> Result<Json<ResultPage>, ApiError> {
    let Query(asked) = asked.map_err(|refusal| ApiError::bad_request(refusal.body_text()))?;
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let graph = graph_of(&api, job).await?;
    let table = collecting(&graph).ok_or_else(|| {
        ApiError::bad_request(format!("job {id} is not a SELECT: its rows go to its sinks"))
    })?;
    let mut cursor = match asked.cursor.as_deref() {
        None | Some("") => ResultCursor::default(),
        Some(text) => ResultCursor::parse(text, job.parallelism).ok_or_else(|| {
            ApiError::bad_request(format!(
                "invalid cursor '{text}' for job {id}; expected the cursor of the previous response"
            ))
        })?,
    };
    let mut rows = wait_for_rows(&api, &id, &asked, &mut cursor).await?;
    // The job is read after the rows, so that a restart is reported no later than its first row.
    let moment = api.moment();
    let job = find_job(&moment, &id)?;
    let attempt = job.attempt.as_ref();
    if attempt.is_some_and(|attempt| attempt.id.0 > cursor.attempt()) {
        // The job has restarted meanwhile. The client would take these rows for the new attempt's, which repeats them.
        rows.clear();
    }
    let restored_checkpoint = attempt.and_then(|attempt| attempt.restored).map_or(0, |id| id.0);
    let after_checkpoints = rows
        .iter()
        .map(|row| row.after_checkpoint.max(restored_checkpoint))
        .collect();
    let columns = table.schema.fields().iter().map(|field| ResultColumn {
        name: field.name().clone(),
        type_name: holdfast_sql::type_name(field.data_type()),
        nullable: field.is_nullable(),
    });
    let rows = rows.into_iter().map(|row| ResultRow {
        kind: row.kind,
        fields: row.cells.into_iter().map(|cell| cell.text).collect(),
        nested: row
            .nested
            .iter()
            .filter(|_| asked.nested)
            .map_while(|json| serde_json::from_str(json).ok())
            .collect(),
    });
    let error = match api.clients.lock().get(&job.id) {
        Some(ResultClient::Gone(timeout)) => Some(abandoned(*timeout)),
        _ => job.exceptions.back().map(|failure| failure.message.clone()),
    };
    Ok(Json(ResultPage {
        columns: columns.collect(),
        is_changelog: result_changes(&graph),
        bounded: is_bounded(&graph),
        rows: rows.collect(),
        after_checkpoints,
        restored_checkpoint,
        completed_checkpoint: job.checkpoint_stats.newest_completed.0,
        cursor: cursor.to_string(),
        status: job.status.as_str().to_owned(),
        restarts: job.attempts.saturating_sub(1),
        error,
        done: job.status.is_terminal(),
    }))
}

async fn wait_for_rows(
    api: &Api,
    id: &str,
    asked: &ResultQuery,
    cursor: &mut ResultCursor,
) -> Result<Vec<QueryRow>, ApiError> {
    let until = Instant::now() + Duration::from_millis(asked.wait.unwrap_or(WAIT_MS).min(WAIT_MS_MAX));
    let limit = asked.limit.unwrap_or(usize::MAX);
    let leadership = api.deps.handle.watch_leadership();
    loop {
        let moment = api.moment();
        let job = find_job(&moment, id)?;
        api.clients.hear(job.id);
        if limit == 0 || job.status.is_terminal() || !leadership.borrow().is_leader {
            return Ok(Vec::new());
        }
        let attempt = job.attempt.as_ref().map_or(0, |attempt| attempt.id.0);
        let reading = api.deps.relay.read(job.id, attempt, cursor, limit);
        match tokio::time::timeout_at(until.min(Instant::now() + LOOK_PERIOD), reading).await {
            Ok(Ok(rows)) => return Ok(rows),
            Ok(Err(StaleCursor)) => {
                return Err(ApiError::new(
                    StatusCode::CONFLICT,
                    format!(
                        "the rows of job {id} after this cursor were already read and discarded: a query has \
                         one client, which must send the cursor of its previous response"
                    ),
                ));
            }
            Err(_) if Instant::now() >= until => return Ok(Vec::new()),
            Err(_) => {}
        }
    }
}

fn abandoned(timeout: Duration) -> String {
    let (timeout, key) = (format_duration(timeout), options::CLIENT_TIMEOUT.info.key);
    format!("the query was cancelled because no client fetched its rows for {timeout} ('{key}')")
}

/// Cancels queries whose clients are gone and frees the pages of ended ones. Never completes.
pub(super) async fn watch_clients(api: Arc<Api>) {
    let leadership = api.deps.handle.watch_leadership();
    loop {
        tokio::time::sleep(WATCH_PERIOD).await;
        let now = leadership.borrow().clone();
        // Clients cannot poll while there is no leader, so every new leader restarts the timeout.
        let leads = now.is_leader && now.quorum_ok;
        let state = api.deps.handle.state();
        let runs = |job: &Job| leads && !job.status.is_terminal() && job.status != JobStatus::Cancelling;
        api.deps
            .relay
            .retain(|id| state.jobs.get(&id).is_some_and(|job| runs(job)));
        api.clients
            .lock()
            .retain(|id, _| leads && state.jobs.contains_key(id));
        for job in state.jobs.values().filter(|job| runs(job)) {
            // Only the plan distinguishes a query from another job. Planning is deferred until now, so that it does not slow
            // a failover.
            let Some(timeout) = api.clients.overdue(job) else {
                continue;
            };
            if api.graph(job).await.as_deref().and_then(collecting).is_none() {
                api.clients.lock().insert(job.id, ResultClient::NotNeeded);
            } else if api.propose(Command::CancelJob { job: job.id }).await.is_ok() {
                tracing::info!(job = %job.id, "{}", abandoned(timeout));
                api.clients.lock().insert(job.id, ResultClient::Gone(timeout));
            }
        }
    }
}
