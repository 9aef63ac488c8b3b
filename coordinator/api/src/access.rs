//! Authorization: which request needs which token. A request is checked before it is routed, and again by the leader if it is
//! forwarded.

use super::ApiError;
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use holdfast_runtime::security::local_users::LocalUserError;
use holdfast_runtime::security::{TokenHolder, TokenRole, known_tokens, tokens};

pub(super) fn needed(method: &Method, path: &str) -> Option<TokenRole> {
    // Each statement is checked when it runs.
    if super::sql_gateway::is_session_path(path) {
        return Some(TokenRole::ReadOnly);
    }
    let path = path.strip_prefix("/v1").unwrap_or(path);
    let reads = method == Method::GET || method == Method::HEAD;
    // A query's rows are the tables' data, and fetching them takes them away from the query's own client.
    let takes_rows = path.starts_with("/jobs/") && path.ends_with("/result");
    // Flink's dashboard cancels with a GET.
    let cancels = path.starts_with("/jobs/") && path.ends_with("/yarn-cancel");
    // A backup has secrets, and znodes whatever their ACLs.
    let is_backup = path == "/backup" || path.starts_with("/recovery/");
    // Verifying an artifact reads all of it.
    let is_artifact = path.starts_with("/artifacts/");
    match path {
        _ if is_for_machines(path) => Some(TokenRole::Worker),
        "/security/keys" if reads => Some(TokenRole::Worker),
        _ if !reads || takes_rows || cancels || is_backup || is_artifact => Some(TokenRole::Admin),
        "/health" => None,
        _ => Some(TokenRole::ReadOnly),
    }
}

/// The routes of `holdfast join`, whose responses have the cluster's settings with their secrets.
fn is_for_machines(path: &str) -> bool {
    path.strip_prefix("/v1").unwrap_or(path).starts_with("/machines")
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// The name of the request's token, if the cluster knows it.
pub(super) fn user(headers: &HeaderMap) -> Option<String> {
    Some(holder(headers)?.name)
}

/// Who holds the request's token, if the cluster knows it.
pub(super) fn holder(headers: &HeaderMap) -> Option<TokenHolder> {
    known_tokens()?.holder_of(bearer(headers)?)
}

/// The answer to a request that lacks the right.
pub(super) fn refusal<B>(request: &Request<B>) -> Option<Response> {
    let needs_key = is_for_machines(request.uri().path());
    if !needs_key {
        tokens()?;
    }
    let needed = needed(request.method(), request.uri().path())?;
    let role = bearer(request.headers()).map(|_| Some(holder(request.headers())?.role));
    let (status, reason) = match role {
        Some(Some(TokenRole::ReadOnly | TokenRole::Admin)) if needs_key => (
            StatusCode::FORBIDDEN,
            "this token admits no machine; use the cluster's join.token or worker.token",
        ),
        Some(Some(role)) if role >= needed => return None,
        Some(Some(TokenRole::Worker)) => (
            StatusCode::FORBIDDEN,
            "this token only admits a worker; use the cluster's admin.token or read-only.token",
        ),
        Some(Some(_)) => (
            StatusCode::FORBIDDEN,
            "this token is read-only; the request needs admin.token, or a token from 'security.rest.admin-token-file'",
        ),
        Some(None) => (
            StatusCode::UNAUTHORIZED,
            "invalid token; ask the cluster's operator for a valid one",
        ),
        None => (
            StatusCode::UNAUTHORIZED,
            "this cluster needs a token: send 'Authorization: Bearer TOKEN', or set HOLDFAST_TOKEN or HOLDFAST_TOKEN_FILE for commands",
        ),
    };
    Some(
        (
            [(WWW_AUTHENTICATE, "Bearer")],
            ApiError::new(status, reason.to_owned()),
        )
            .into_response(),
    )
}

/// The answer to a request without TLS, at a port that has it. Health checks need none.
pub(super) fn plain_text_refusal<B>(request: &Request<B>) -> Option<Response> {
    let tls = holdfast_runtime::security::tls(holdfast_runtime::security::Endpoint::Rest)?;
    let is_allowed = tls.accepts_plain_text() || matches!(request.uri().path(), "/health" | "/v1/health");
    let reason =
        "this port requires TLS and a token: use https:// and trust ca.pem, or use `holdfast connect`";
    (!is_allowed).then(|| ApiError::bad_request(reason.to_owned()).into_response())
}

/// The answer to a request of a user whom a port on loopback does not serve. Monitoring runs as any user.
pub(super) fn other_user_refusal<B>(request: &Request<B>, error: LocalUserError) -> Option<Response> {
    let path = request.uri().path();
    let is_public = matches!(path.strip_prefix("/v1").unwrap_or(path), "/health" | "/metrics");
    (!is_public).then(|| ApiError::new(StatusCode::FORBIDDEN, error.to_string()).into_response())
}

/// The headers of what this coordinator asks another one on its own behalf.
pub(super) fn own_headers() -> HeaderMap {
    let token = known_tokens().and_then(|tokens| tokens.internal_token());
    let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    value.into_iter().map(|value| (AUTHORIZATION, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_health_is_free_and_rows_need_the_right_to_change() {
        for (method, path, right) in [
            (Method::GET, "/health", None),
            (Method::POST, "/machines", Some(TokenRole::Worker)),
            (Method::GET, "/kv/machines", Some(TokenRole::ReadOnly)),
            (Method::GET, "/kv/health", Some(TokenRole::ReadOnly)),
            (Method::GET, "/metrics", Some(TokenRole::ReadOnly)),
            (Method::GET, "/jobs/1/result", Some(TokenRole::Admin)),
            (Method::HEAD, "/jobs/1/result", Some(TokenRole::Admin)),
            (Method::GET, "/jobs/1/yarn-cancel", Some(TokenRole::Admin)),
            (Method::GET, "/catalog", Some(TokenRole::ReadOnly)),
            (Method::GET, "/backup", Some(TokenRole::Admin)),
            (Method::GET, "/recovery/1/backups/2", Some(TokenRole::Admin)),
            (Method::POST, "/catalog", Some(TokenRole::Admin)),
            (Method::GET, "/artifacts/00", Some(TokenRole::Admin)),
            (Method::PUT, "/artifacts/00", Some(TokenRole::Admin)),
            (Method::POST, "/functions/describe", Some(TokenRole::Admin)),
            (Method::POST, "/sql/check", Some(TokenRole::Admin)),
            (Method::POST, "/drill/faults", Some(TokenRole::Admin)),
            (Method::POST, "/drill/orders", Some(TokenRole::Admin)),
            (Method::PATCH, "/jobs/1", Some(TokenRole::Admin)),
        ] {
            assert_eq!(needed(&method, path), right, "{path}");
            assert_eq!(needed(&method, &format!("/v1{path}")), right, "{path}");
        }
    }
}
