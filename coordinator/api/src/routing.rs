//! Routes a request that needs the leader: it is handled here, forwarded to the leader, or rejected.
//!
//! A read is served after ReadIndex. A request is retried only if it is a read or certainly had no effect.

use super::error::NOT_LEADER;
use super::forward::{Buffered, FORWARDED, ForwardError};
use super::{Api, ApiError, zookeeper};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use holdfast_common::NodeId;
use holdfast_common::limits;
use holdfast_raft::{Leadership, ProposeError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Pause before a coordinator that did not answer is tried again, if Raft reports no change meanwhile.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// What to do with a request now.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RouteTarget {
    Here,
    To(NodeId),
    NoLeader,
}

fn route_target(leadership: &Leadership, own: NodeId) -> RouteTarget {
    if leadership.is_leader {
        return RouteTarget::Here;
    }
    match leadership.leader {
        Some(leader) if leader != own => RouteTarget::To(leader),
        // Raft still calls this node leader, but it no longer acts as one.
        _ => RouteTarget::NoLeader,
    }
}

/// The middleware around every route that needs the leader.
pub(crate) async fn route(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    if reads(request.method()) && asks_for_stale(request.uri().query()) {
        return next.run(request).await;
    }
    let forwarded = request.headers().contains_key(FORWARDED);
    match buffer(request).await {
        Ok(buffered) => through(&api, &buffered, forwarded, next)
            .await
            .unwrap_or_else(ApiError::into_response),
        Err(error) => error.into_response(),
    }
}

/// The middleware around all routes. A coordinator that waits to be replaced knows nothing of its cluster, so it sends clients
/// on to the next one at once. Its metrics stay, for the alert.
pub(crate) async fn unless_awaiting_replacement(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    match api.deps.handle.replacement_wanted() {
        Some(reason) if !request.uri().path().ends_with("/metrics") => {
            ApiError::unavailable(reason).into_response()
        }
        _ => next.run(request).await,
    }
}

/// Reads, HEAD among them, are answered after ReadIndex and may be sent again; everything else may have an effect.
fn reads(method: &Method) -> bool {
    method.is_safe()
}

pub(super) fn asks_for_stale(query: Option<&str>) -> bool {
    query.is_some_and(|q| q.split('&').any(|part| part == "stale=true" || part == "stale"))
}

pub(super) async fn buffer(request: Request) -> Result<Buffered, ApiError> {
    let (parts, body) = request.into_parts();
    let bytes_max = match parts.uri.path().ends_with(zookeeper::IMPORT_PATH) {
        true => zookeeper::IMPORT_BODY_BYTES_MAX,
        false => limits::REST_BODY_BYTES_MAX,
    };
    let body = axum::body::to_bytes(body, bytes_max).await.map_err(|error| {
        ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("failed to read the request body, or it is larger than {bytes_max} bytes: {error}"),
        )
    })?;
    Ok(Buffered {
        method: parts.method,
        path_and_query: parts
            .uri
            .path_and_query()
            .map_or_else(|| "/".to_owned(), ToString::to_string),
        headers: parts.headers,
        extensions: parts.extensions,
        body,
    })
}

fn replay(request: &Buffered) -> Result<Request, ApiError> {
    let mut copy = Request::builder()
        .method(request.method.clone())
        .uri(request.path_and_query.as_str())
        .body(Body::from(request.body.clone()))
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    *copy.headers_mut() = request.headers.clone();
    // The router's captures (`/jobs/{job}`) are stored in the extensions.
    *copy.extensions_mut() = request.extensions.clone();
    Ok(copy)
}

/// The deadline of a request that may wait for user code.
fn user_code_deadline(api: &Api, request: &Buffered) -> Option<Duration> {
    let path = request.path_and_query.split('?').next().unwrap_or_default();
    api.user_code.deadline(&request.method, path)
}

/// How long the leader may take for it.
fn deadline_of(api: &Api, request: &Buffered) -> Duration {
    let members = request.path_and_query.contains("/members/") || request.path_and_query.contains("/leader/");
    let on_fast_machines = if members {
        limits::REST_MEMBERS_DEADLINE
    } else if request.path_and_query.contains(super::table_checks::CHECK_PATH) {
        user_code_deadline(api, request).unwrap_or(limits::REST_MEMBERS_DEADLINE)
    } else {
        user_code_deadline(api, request).unwrap_or(limits::REST_DEADLINE)
    };
    on_fast_machines + api.deps.handle.expected_delay()
}

async fn through(api: &Api, request: &Buffered, forwarded: bool, next: Next) -> Result<Response, ApiError> {
    let mut leadership = api.deps.handle.watch_leadership();
    let own = api.deps.handle.metrics().id;
    let give_up = Instant::now() + limits::REST_LEADER_WAIT;
    let mut last_failure = String::new();
    loop {
        let now = leadership.borrow_and_update().clone();
        match route_target(&now, own) {
            RouteTarget::Here => match here(api, request, next.clone(), give_up).await? {
                Some(answer) => return Ok(answer),
                None => last_failure = "this coordinator has just lost its leadership".to_owned(),
            },
            _ if forwarded => {
                return Err(ApiError::not_leader(
                    "the request was forwarded to a coordinator that is not the leader",
                ));
            }
            RouteTarget::To(leader) => {
                match there_or_replaced(api, request, leader, leadership.clone()).await {
                    Ok(Some(answer)) => return Ok(answer),
                    Ok(None) => last_failure = format!("coordinator {leader} is no longer the leader"),
                    Err(ForwardError::NotSent(reason)) => last_failure = reason,
                    Err(ForwardError::Unanswered(reason)) if reads(&request.method) => last_failure = reason,
                    Err(ForwardError::Unanswered(reason)) => {
                        return Err(ApiError::outcome_unknown(format!(
                            "the leader did not respond ({reason}); the request may or may not have taken effect"
                        )));
                    }
                }
            }
            RouteTarget::NoLeader => {}
        }
        if Instant::now() >= give_up {
            return Err(no_leader(api, &last_failure));
        }
        tokio::select! {
            changed = leadership.changed() => {
                if changed.is_err() {
                    return Err(ApiError::unavailable("this coordinator is stopping"));
                }
            }
            () = tokio::time::sleep(RETRY_PAUSE) => {}
        }
    }
}

fn no_leader(api: &Api, last_failure: &str) -> ApiError {
    let waited = limits::REST_LEADER_WAIT.as_secs();
    let detail = if last_failure.is_empty() {
        String::new()
    } else {
        format!(" ({last_failure})")
    };
    ApiError::unavailable(format!(
        "no leader was found within {waited} s{detail}; {}. Running jobs continue meanwhile. Try again, or read with \
         ?stale=true",
        super::cluster::no_leader_cause(api)
    ))
}

/// Handles the request here; `None` if this coordinator is not the leader and the request had no effect.
async fn here(
    api: &Api,
    request: &Buffered,
    next: Next,
    give_up: Instant,
) -> Result<Option<Response>, ApiError> {
    if reads(&request.method) {
        match tokio::time::timeout_at(give_up, api.deps.handle.read_index()).await {
            Ok(Ok(_)) => {}
            Ok(Err(ProposeError::Stopped(reason))) => {
                return Err(ApiError::unavailable(format!(
                    "this coordinator is stopping or has failed: {reason}"
                )));
            }
            // Reading has no effect: whatever the reason, the next try may find a leader.
            Ok(Err(error)) => {
                tracing::debug!(%error, "a read waits for a leader");
                return Ok(None);
            }
            Err(_) => {
                return Err(no_leader(
                    api,
                    "no majority confirmed that this coordinator is still the leader",
                ));
            }
        }
    } else {
        // A request may read the feature level, or write to snapshot storage, before it proposes anything.
        match api.deps.handle.await_floor().await {
            Err(ProposeError::NotLeader { .. }) => return Ok(None),
            reached => reached?,
        }
    }
    let answer = tokio::time::timeout(deadline_of(api, request), next.run(replay(request)?)).await;
    let answer = answer.map_err(|_| {
        ApiError::outcome_unknown("the request timed out; it may or may not have taken effect")
    })?;
    Ok((!answer.headers().contains_key(NOT_LEADER)).then_some(answer))
}

/// Answers through the leader. A read does not wait for one that hangs once there is another, and a write not for the minutes
/// that user code may take.
async fn there_or_replaced(
    api: &Api,
    request: &Buffered,
    leader: NodeId,
    mut leadership: watch::Receiver<Leadership>,
) -> Result<Option<Response>, ForwardError> {
    if user_code_deadline(api, request).is_some() {
        let replaced = async {
            let is_other = |now: &Leadership| now.leader.is_some_and(|other| other != leader);
            drop(leadership.wait_for(is_other).await);
            tokio::time::sleep(limits::REST_LEADER_WAIT).await;
        };
        return tokio::select! {
            answer = there(api, request, leader) => answer,
            () = replaced => Err(ForwardError::Unanswered(format!("coordinator {leader} was replaced"))),
        };
    }
    if !reads(&request.method) {
        return there(api, request, leader).await;
    }
    tokio::select! {
        answer = there(api, request, leader) => answer,
        // It fails if this coordinator is stopping, which the next check detects.
        _ = leadership.wait_for(|now| now.leader.is_some_and(|other| other != leader)) => Ok(None),
    }
}

/// Forwards the request to the leader; `None` if that coordinator is no longer the leader.
async fn there(api: &Api, request: &Buffered, leader: NodeId) -> Result<Option<Response>, ForwardError> {
    let Some(member) = api.members().into_iter().find(|m| m.id == leader) else {
        return Err(ForwardError::NotSent(format!(
            "the address of coordinator {leader} is not known"
        )));
    };
    let answer = api
        .forwarder
        .send(&member, request, deadline_of(api, request))
        .await?;
    Ok((!answer.headers().contains_key(NOT_LEADER)).then_some(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leadership(leader: Option<u64>, is_leader: bool) -> Leadership {
        Leadership {
            leader: leader.map(NodeId),
            is_leader,
            term: 3,
            quorum_ok: true,
        }
    }

    #[test]
    fn the_way_follows_from_leadership_alone() {
        let own = NodeId(2);
        assert_eq!(route_target(&leadership(Some(2), true), own), RouteTarget::Here);
        assert_eq!(
            route_target(&leadership(Some(1), false), own),
            RouteTarget::To(NodeId(1))
        );
        assert_eq!(route_target(&leadership(None, false), own), RouteTarget::NoLeader);
        assert_eq!(
            route_target(&leadership(Some(2), false), own),
            RouteTarget::NoLeader
        );
    }

    #[test]
    fn every_safe_method_reads_linearizably() {
        assert!([Method::GET, Method::HEAD, Method::OPTIONS].iter().all(reads));
        let writes = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
        assert!(!writes.iter().any(reads));
    }

    #[test]
    fn only_who_asks_for_it_reads_stale() {
        assert!(asks_for_stale(Some("a=b&stale=true")));
        assert!(!asks_for_stale(Some("stale=false")));
        assert!(!asks_for_stale(None));
    }
}
