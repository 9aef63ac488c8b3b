//! The audit log: who asked for which change, and with what outcome. It is part of the coordinator's log.
//!
//! Query strings and bodies can hold secrets, and are left out.

use super::access;
use super::forward::FORWARDED;
use axum::body::Body;
use axum::http::{Method, Request};
use axum::response::Response;
use holdfast_common::markers::AUDIT_TARGET;
use holdfast_runtime::security::TokenRole;
use std::net::IpAddr;

/// A request that changes something, until its response is known.
pub(super) struct AuditEntry {
    action: &'static str,
    request: String,
    job: Option<String>,
    user: Option<String>,
    address: Option<IpAddr>,
    /// Another coordinator has passed it on, and has logged the client's address.
    is_forwarded: bool,
}

/// `None` for what changes nothing that an operator would ask about.
fn action(method: &Method, path: &str) -> Option<&'static str> {
    if access::needed(method, path) != Some(TokenRole::Admin) {
        return None;
    }
    let segments: Vec<&str> = path.trim_start_matches("/v1").split('/').skip(1).collect();
    Some(match segments[..] {
        // Data, and reads that need the admin token.
        ["kv", ..] | [.., "explain"] | ["jobs", _, "result"] | ["restore", "chunks", _] => return None,
        ["artifacts", _] if method.is_safe() => return None,
        ["artifacts", _] | ["functions", "artifact"] => "upload",
        ["functions", _] => "describe",
        ["sql", "check"] => "check",
        ["jobs"] => "submit",
        ["jobs", _] | ["jobs", _, "yarn-cancel"] => "cancel",
        ["jobs", _, "stop"] => "stop",
        ["jobs", _, "savepoints"] => "savepoint",
        ["jobs", _, "checkpoints"] => "checkpoint",
        ["jobs", _, "updates"] => "update",
        ["jobs", _, "resnapshots"] => "resnapshot",
        ["jobs", _, "accepted-losses", _] => "accept",
        ["jobs", _, "rescales" | "resource-requirements"] => "rescale",
        ["backup"] => "backup",
        ["drill", _] => "drill",
        ["restore" | "recovery", ..] => "recover",
        ["catalog"] => "catalog",
        ["members" | "leader", ..] => "membership",
        _ => "change",
    })
}

impl AuditEntry {
    pub(super) fn of<B>(request: &Request<B>, address: Option<IpAddr>) -> Option<Self> {
        let path = request.uri().path();
        let job = path.split('/').skip_while(|segment| *segment != "jobs").nth(1);
        Some(Self {
            action: action(request.method(), path)?,
            request: format!("{} {path}", request.method()),
            job: job.map(str::to_owned),
            user: access::user(request.headers()),
            address,
            is_forwarded: request.headers().contains_key(FORWARDED),
        })
    }

    /// The entry of a statement that the SQL gateway denies or applies itself. The others become requests.
    pub(super) fn of_statement(user: Option<String>, address: Option<IpAddr>) -> Self {
        Self {
            action: "statement",
            request: "SQL gateway statement".to_owned(),
            job: None,
            user,
            address,
            is_forwarded: false,
        }
    }

    /// Logs the entry, and returns the response unchanged.
    pub(super) async fn log(mut self, mut response: Response) -> Response {
        if self.action == "submit" && response.status().is_success() {
            // The body is in memory already, so reading it cannot fail.
            let body = axum::body::to_bytes(std::mem::take(response.body_mut()), usize::MAX).await;
            let body = body.unwrap_or_default();
            let submitted: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
            self.job = submitted["jobid"].as_str().map(str::to_owned);
            *response.body_mut() = Body::from(body);
        }
        let Self {
            action,
            request,
            job,
            user,
            address,
            is_forwarded,
        } = self;
        let address = address.map(tracing::field::display);
        let job = job.map(tracing::field::display);
        let forwarded = is_forwarded.then_some(true);
        let status = response.status().as_u16();
        // Anyone can cause a denial, and warnings are rate-limited.
        match status {
            401 | 403 => tracing::warn!(target: AUDIT_TARGET, action, user, address, status, "access denied"),
            _ => {
                tracing::info!(target: AUDIT_TARGET, action, job, user, address, forwarded, status, "{request}")
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_named_and_reads_and_data_are_left_out() {
        for (method, path, expected) in [
            (Method::POST, "/v1/jobs", Some("submit")),
            (Method::PATCH, "/jobs/ab", Some("cancel")),
            (Method::GET, "/jobs/ab/yarn-cancel", Some("cancel")),
            (Method::DELETE, "/v1/members/3", Some("membership")),
            (Method::POST, "/features/enable", Some("change")),
            (Method::POST, "/v1/drill/faults", Some("drill")),
            (Method::GET, "/v1/backup", Some("backup")),
            (Method::POST, "/v1/recovery", Some("recover")),
            (Method::POST, "/v1/restore/chunks/3", None),
            (Method::GET, "/v1/jobs", None),
            (Method::GET, "/v1/jobs/ab/result", None),
            (Method::PUT, "/v1/kv/jobs", None),
        ] {
            assert_eq!(action(&method, path), expected, "{method} {path}");
        }
    }
}
