//! Reads a script whose functions have to be resolved. That can take as long as a JVM's start, so it holds no planning permit.

use super::DESCRIBE_PATH;
use super::artifacts::{artifact_at, require_artifacts};
use crate::forward::Buffered;
use crate::operations::parse;
use crate::{Api, ApiError, ApiState, JsonResult};
use axum::Json;
use axum::extract::State;
use axum::http::header::AUTHORIZATION;
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use bytes::Bytes;
use holdfast_common::config::options::PYTHON_EXECUTABLE;
use holdfast_common::limits::{
    DESCRIBE_DEADLINE, FUNCTIONS_REQUEST_DEADLINE, REST_BODY_BYTES_MAX, REST_DEADLINE,
};
use holdfast_dataflow::udf::{
    Artifact, ArtifactKind, CallDescription, DescribeRequest, FunctionResolver, UdfError, UdfErrorKind,
};
use holdfast_rest::model::FunctionAnswer;
use holdfast_rest::resolver::{ResolverQuestion, ResolverReply, relay_questions};
use holdfast_sql::{AnalyzedScript, PlanError, SqlSession};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Clone)]
pub(crate) enum ScriptAuthor {
    /// Its token does not allow running code, and describing a call does that.
    ReadOnly,
    /// The request was routed to the leader.
    AtLeader,
    /// The `Authorization` header, with which a follower asks the leader.
    Admin(Option<HeaderValue>),
}

/// Answers nothing. A script that a client has resolved asks nothing, and so is read like one without functions.
#[derive(Debug, Default)]
struct ProbingResolver {
    was_asked: AtomicBool,
}

impl ProbingResolver {
    fn note(&self) -> UdfError {
        self.was_asked.store(true, Ordering::Relaxed);
        UdfError::new(UdfErrorKind::Unavailable, "the function is not resolved yet")
    }
}

impl FunctionResolver for ProbingResolver {
    fn artifact(&self, _: ArtifactKind, _: &str) -> Result<Artifact, UdfError> {
        Err(self.note())
    }

    fn describe(&self, _: &DescribeRequest) -> Result<CallDescription, UdfError> {
        Err(self.note())
    }

    fn trusts_pins(&self) -> bool {
        true
    }
}

/// `POST /v1/functions/describe`.
pub(super) async fn describe(
    State(api): ApiState,
    body: Bytes,
) -> JsonResult<FunctionAnswer<CallDescription>> {
    let described = describe_here(&api, parse(&body)?).await;
    if described.is_err() && !api.deps.handle.metrics().leadership.is_leader {
        return Err(ApiError::not_leader(
            "this coordinator has just lost its leadership",
        ));
    }
    Ok(Json(FunctionAnswer::of(described)))
}

async fn describe_here(api: &Api, mut request: DescribeRequest) -> Result<CallDescription, UdfError> {
    api.user_code.policy.check_function(false)?;
    require_artifacts(api, &request.function.artifacts, None).await?;
    // The job will get this default too.
    if let Ok(executable) = api.deps.config.get(&PYTHON_EXECUTABLE) {
        let key = PYTHON_EXECUTABLE.info.key.to_owned();
        request.settings.entry(key).or_insert(executable);
    }
    holdfast_coordinator::describe_function(&api.deps.worker_requests, &request).await
}

fn leader_failed(reason: impl std::fmt::Display) -> UdfError {
    let text = format!("the leader cannot be asked about a user-defined function: {reason}; try again");
    UdfError::new(UdfErrorKind::Unavailable, text)
}

async fn describe_for(
    api: &Api,
    author: &ScriptAuthor,
    request: DescribeRequest,
) -> Result<CallDescription, UdfError> {
    let leadership = api.deps.handle.metrics().leadership;
    let authorization = match author {
        ScriptAuthor::Admin(authorization) if !leadership.is_leader => authorization,
        _ => return describe_here(api, request).await,
    };
    let leader = api
        .members()
        .into_iter()
        .find(|member| Some(member.id) == leadership.leader);
    let leader = leader.ok_or_else(|| leader_failed("there is none"))?;
    let mut headers = HeaderMap::new();
    if let Some(token) = authorization {
        headers.insert(AUTHORIZATION, token.clone());
    }
    let forwarded = Buffered {
        method: Method::POST,
        path_and_query: DESCRIBE_PATH.to_owned(),
        headers,
        extensions: Extensions::new(),
        body: serde_json::to_vec(&request).map_err(leader_failed)?.into(),
    };
    let deadline = DESCRIBE_DEADLINE + REST_DEADLINE;
    let mut changes = api.deps.handle.watch_leadership();
    let response = tokio::select! {
        sent = api.forwarder.send(&leader, &forwarded, deadline) => sent.map_err(leader_failed)?,
        _ = changes.wait_for(|now| now.leader.is_some_and(|other| other != leader.id)) => {
            return Err(leader_failed("it was replaced"));
        }
    };
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), REST_BODY_BYTES_MAX).await;
    let body = body.map_err(leader_failed)?;
    let answer = serde_json::from_slice::<FunctionAnswer<CallDescription>>(&body);
    answer
        .map_err(|_| leader_failed(format!("it has answered {status}")))?
        .into_result()
}

/// Sends an answer to the session. Returns its error if a retry of the request may avoid it.
fn answer<T>(reply: ResolverReply<T>, result: Result<T, UdfError>) -> Option<UdfError> {
    let error = result
        .as_ref()
        .err()
        .filter(|error| error.kind == UdfErrorKind::Unavailable);
    let error = error.cloned();
    // The session's thread waits for it, unless it has panicked.
    let _ = reply.send(result);
    error
}

/// Reads a text in a session, and returns the session after it.
pub(crate) async fn read_with_functions(
    api: &Api,
    author: &ScriptAuthor,
    mut session: SqlSession,
    text: &str,
) -> Result<(SqlSession, Result<AnalyzedScript, PlanError>), ApiError> {
    let text: Arc<str> = text.into();
    let probe = Arc::new(ProbingResolver::default());
    let mut first = session.clone();
    first.functions = Some(probe.clone());
    let first_text = Arc::clone(&text);
    let probing = api.deps.planner.run_limited(move |registry| {
        let read = first.read(&first_text, registry);
        (first, read)
    });
    let outcome = probing.await?;
    if !probe.was_asked.load(Ordering::Relaxed) {
        return Ok(outcome);
    }
    drop(outcome);
    if matches!(author, ScriptAuthor::ReadOnly) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "this token is read-only, and the statement loads a user-defined function; it needs a token from \
             'security.rest.admin-token-file'",
        ));
    }
    let reading = async {
        let permit = Arc::clone(&api.user_code.reads).acquire_owned().await;
        let registry = api.deps.planner.registry();
        let (mut questions, working) = relay_questions(true, move |resolver| {
            // The request may be gone: the permit is released when the work ends.
            let _permit = permit;
            session.functions = Some(resolver);
            let read = session.read(&text, registry.as_ref());
            (session, read)
        });
        while let Some(question) = questions.recv().await {
            let unavailable = match question {
                ResolverQuestion::Artifact(kind, location, reply) => {
                    answer(reply, artifact_at(api, kind, &location).await)
                }
                ResolverQuestion::DescriptorFile(location, reply) => answer(
                    reply,
                    Err(holdfast_dataflow::udf::unread_descriptor_file(&location)),
                ),
                ResolverQuestion::Describe(request, reply) => {
                    answer(reply, describe_for(api, author, *request).await)
                }
            };
            if let Some(error) = unavailable {
                return Err(ApiError::from(error));
            }
        }
        let panicked = |error| {
            ApiError::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("planning panicked: {error}"),
            )
        };
        working.await.map_err(panicked)
    };
    // Before the request's own deadline, which would leave its outcome open.
    let deadline = FUNCTIONS_REQUEST_DEADLINE - REST_DEADLINE;
    tokio::time::timeout(deadline, reading).await.map_err(|_| {
        let seconds = deadline.as_secs();
        let text = format!(
            "loading the script's user-defined functions timed out after {seconds} s; see the workers' logs"
        );
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, text)
    })?
}
