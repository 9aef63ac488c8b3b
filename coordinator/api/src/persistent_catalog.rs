//! `/catalog`: the persistent SQL catalogs (ADR 0038), and the reading of scripts that may use them.

use super::forward::Buffered;
use super::submit::{idempotency_key, sql_text};
use super::user_code::{ScriptAuthor, read_with_functions, require_artifacts};
use super::{Api, ApiError, ApiState, JsonResult, access, state_queries};
use axum::extract::State;
use axum::http::{Extensions, HeaderMap, Method, StatusCode};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use holdfast_common::catalog::{CatalogStore, DefinitionKey, DefinitionWrites, request_prefix};
use holdfast_common::config::options::PERSISTENT_CATALOGS;
use holdfast_common::limits::{REST_BODY_BYTES_MAX, REST_LEADER_WAIT};
use holdfast_common::markers::AUDIT_TARGET;
use holdfast_common::secrets;
use holdfast_dataflow::udf::{Artifact, artifacts_in};
use holdfast_machine::command::Command;
use holdfast_rest::model::CatalogListing;
use holdfast_sql::{AnalyzedScript, CatalogScript, JobScript, PlanError, SqlSession};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Pause before a follower asks for the leader again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/catalog", get(list).post(post))
        .route("/catalog/revision", get(revision))
        .route("/catalog/script", get(export))
}

/// The log's catalogs, and those that the configuration names. The next change writes these to the log, too.
fn with_configured(api: &Api, mut store: CatalogStore) -> CatalogStore {
    let names = api.deps.config.get(&PERSISTENT_CATALOGS).unwrap_or_default();
    for name in names
        .split([',', ';'])
        .map(str::trim)
        .filter(|name| !name.is_empty())
    {
        holdfast_sql::ensure_catalog(&mut store, name);
    }
    store
}

fn logged(api: &Api) -> CatalogStore {
    api.deps.handle.state().catalog.clone()
}

/// `GET /v1/catalog`.
async fn list(State(api): ApiState) -> JsonResult<CatalogListing> {
    let store = with_configured(&api, logged(&api));
    Ok(Json(
        api.deps
            .planner
            .run_limited(move |_| CatalogListing::masked(&store))
            .await?,
    ))
}

/// `GET /v1/catalog/script`.
async fn export(State(api): ApiState) -> JsonResult<Value> {
    let store = with_configured(&api, logged(&api));
    let exporting = api
        .deps
        .planner
        .run_limited(move |_| holdfast_sql::export_catalogs(&store));
    let sql = exporting.await??;
    Ok(Json(json!({ "sql": sql })))
}

/// `GET /v1/catalog/revision`.
async fn revision(State(api): ApiState) -> Json<Value> {
    Json(json!({ "revision": logged(&api).revision }))
}

/// A log index at or after every acknowledged change. `None` if no leader answers.
async fn current_index(api: &Api) -> Option<u64> {
    let leadership = api.deps.handle.metrics().leadership;
    if leadership.is_leader {
        api.deps.handle.read_index().await.ok()?;
        return Some(logged(api).revision);
    }
    let leader = api
        .members()
        .into_iter()
        .find(|member| Some(member.id) == leadership.leader)?;
    let request = Buffered {
        method: Method::GET,
        path_and_query: "/v1/catalog/revision".to_owned(),
        headers: access::own_headers(),
        extensions: Extensions::new(),
        body: Bytes::new(),
    };
    let response = api
        .forwarder
        .send(
            &leader,
            &request,
            REST_LEADER_WAIT / 2 + api.deps.handle.expected_delay(),
        )
        .await
        .ok()?;
    let body = axum::body::to_bytes(response.into_body(), REST_BODY_BYTES_MAX)
        .await
        .ok()?;
    serde_json::from_slice::<Value>(&body).ok()?["revision"].as_u64()
}

/// Waits until this coordinator, which may be a follower, has every acknowledged change.
async fn catch_up(api: &Api) -> Result<(), ApiError> {
    let caught_up = async {
        let mut applied = api.deps.handle.watch_applied();
        loop {
            if let Some(index) = current_index(api).await
                && applied.wait_for(|applied| *applied >= index).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    tokio::time::timeout(REST_LEADER_WAIT + api.deps.handle.expected_delay(), caught_up)
        .await
        .map_err(|_| {
            ApiError::unavailable(
                "the persistent catalogs need a leader: start a majority of the coordinators",
            )
        })
}

async fn read_with(
    api: &Api,
    author: &ScriptAuthor,
    mut session: SqlSession,
    store: CatalogStore,
    text: &str,
) -> Result<(SqlSession, Result<AnalyzedScript, PlanError>), ApiError> {
    session.catalog = with_configured(api, store);
    // A job may have been updated since the session's last statement.
    session.job_states.clear();
    loop {
        let (next, read) = read_with_functions(api, author, session.clone(), text).await?;
        let Some(job) = read.as_ref().err().and(next.unresolved_job()) else {
            return Ok((next, read));
        };
        let tables = state_queries::resolve_tables(api, job).await?;
        session.job_states.insert(job.to_owned(), tables);
    }
}

/// Reads statements with the current catalogs, and returns the session after them. Only statements that look into the
/// catalogs need a leader.
pub(super) async fn read_statements(
    api: &Api,
    author: &ScriptAuthor,
    session: &SqlSession,
    text: &str,
) -> Result<(SqlSession, AnalyzedScript), ApiError> {
    let (mut next, mut read) = read_with(api, author, session.clone(), logged(api), text).await?;
    if next.has_consulted_catalog() {
        catch_up(api).await?;
        if logged(api).revision != next.catalog.revision {
            (next, read) = read_with(api, author, session.clone(), logged(api), text).await?;
        }
    }
    Ok((next, read?))
}

/// Whether an earlier try of this submission has changed the catalogs.
pub(super) fn has_applied(api: &Api, idempotency_key: &str, script: &[u8]) -> bool {
    let prefix = request_prefix(idempotency_key, &String::from_utf8_lossy(script));
    logged(api)
        .requests
        .iter()
        .any(|request| request.starts_with(&prefix))
}

fn masked_secret(key: &DefinitionKey, advice: &str) -> ApiError {
    let text = format!(
        "the {key} has '{}' in the place of a secret: {advice}",
        secrets::HIDDEN
    );
    ApiError::new(StatusCode::CONFLICT, text)
}

/// Refuses a job that would run with a mask for a secret.
pub(super) fn require_secrets(job: &JobScript) -> Result<(), ApiError> {
    let advice =
        "it has changed since it was read; run the statement again, and create temporary views over it again";
    job.masked
        .as_ref()
        .map_or(Ok(()), |key| Err(masked_secret(key, advice)))
}

/// `POST /v1/catalog`.
async fn post(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult<Value> {
    let script = CatalogScript {
        sql: sql_text(&headers, &body)?,
        idempotency_key: idempotency_key(&headers)?,
    };
    let changes = change(&api, &script, access::user(&headers).as_deref()).await?;
    Ok(Json(json!({ "catalog_changes": changes })))
}

/// Executes DDL on the leader, all or nothing. Returns what it has changed, in words.
pub(super) async fn change(
    api: &Api,
    script: &CatalogScript,
    user: Option<&str>,
) -> Result<Vec<String>, ApiError> {
    let _one_at_a_time = api.changing_catalog.lock().await;
    api.deps.handle.read_index().await?;
    let before = logged(api);
    let request = script.idempotency_key.clone();
    if request.as_ref().is_some_and(|key| before.requests.contains(key)) {
        return Ok(Vec::new());
    }
    let (session, read) = read_with(
        api,
        &ScriptAuthor::AtLeader,
        SqlSession::default(),
        before.clone(),
        &script.sql,
    )
    .await?;
    if read?.scripts().next().is_some() {
        return Err(ApiError::bad_request("the script has a job: send it to /v1/jobs"));
    }
    let writes = session.catalog.writes_since(&before);
    if let Some((key, _)) = writes
        .iter()
        .find(|(_, sql)| sql.as_deref().is_some_and(secrets::is_masked))
    {
        return Err(masked_secret(key, "write the secret, or a reference to it"));
    }
    let artifacts: Vec<Artifact> = writes
        .values()
        .flatten()
        .flat_map(|sql| artifacts_in(sql))
        .collect();
    require_artifacts(api, &artifacts, None).await?;
    let changes = described(&writes, &before);
    let command = Command::ChangeCatalog {
        if_revision: before.revision,
        writes,
        request,
    };
    api.propose(command)
        .await
        .map_err(|error| match error.is_wrong_revision() {
            // The proposal of a request that has timed out, or of another leader, came first.
            true => ApiError::unavailable(
                "the catalog has just been changed; the request had no effect, try again",
            ),
            false => error,
        })?;
    for change in &changes {
        tracing::info!(target: AUDIT_TARGET, action = "catalog", user, change, "catalog changed");
    }
    Ok(changes)
}

fn described(writes: &DefinitionWrites, before: &CatalogStore) -> Vec<String> {
    let described = writes.iter().map(|(key, sql)| match sql {
        None => format!("dropped the {key}"),
        Some(_) if before.definitions.contains_key(key) => format!("altered the {key}"),
        Some(_) => format!("created the {key}"),
    });
    described.collect()
}
