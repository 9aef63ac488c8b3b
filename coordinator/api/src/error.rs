//! Error responses: a status and `{"errors": ["…"]}`, as in Flink.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use holdfast_common::JobId;
use holdfast_machine::command::Rejection;
use holdfast_plan_cache::PlannerError;
use holdfast_raft::{MembershipError, ProposeError};
use holdfast_sql::PlanError;
use serde_json::json;

/// Header on the answer of a coordinator that was taken for the leader and is not: the request certainly had no effect.
pub(crate) const NOT_LEADER: &str = "x-holdfast-not-leader";

/// Header on an answer that leaves open whether the request took effect.
pub(crate) const OUTCOME_UNKNOWN: &str = "x-holdfast-outcome-unknown";

#[derive(Debug, Clone)]
pub struct ApiError {
    status: StatusCode,
    message: String,
    place: Option<(u32, u32)>,
    kind: ApiErrorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApiErrorKind {
    Plain,
    NotLeader,
    OutcomeUnknown,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            place: None,
            kind: ApiErrorKind::Plain,
        }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Whether the log has rejected a compare-and-set.
    pub(crate) fn is_wrong_revision(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(crate) fn not_leader(message: impl Into<String>) -> Self {
        Self {
            kind: ApiErrorKind::NotLeader,
            ..Self::unavailable(message)
        }
    }

    /// The error for a script's job after these were submitted. The client must not assume that the request had no effect and
    /// retry it without a key.
    pub(crate) fn after_jobs(self, submitted: &[JobId]) -> Self {
        if submitted.is_empty() {
            return self;
        }
        let ids: Vec<String> = submitted.iter().map(JobId::to_string).collect();
        let message = format!(
            "the script's first jobs were submitted ({}); retry with the same Idempotency-Key to submit the \
             others; job {}: {}",
            ids.join(", "),
            ids.len() + 1,
            self.message
        );
        match self.status {
            StatusCode::SERVICE_UNAVAILABLE => Self::outcome_unknown(message),
            status => Self::new(status, message),
        }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Reads the body of an error response.
    pub(crate) fn of_response(status: StatusCode, body: &[u8]) -> Self {
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let number = |field: &str| u32::try_from(json[field].as_u64()?).ok();
        let message = json["errors"][0]
            .as_str()
            .map_or_else(|| String::from_utf8_lossy(body), Into::into);
        Self {
            place: number("line").zip(number("column")),
            ..Self::new(status, message)
        }
    }

    /// The error for the statement that begins at `first_line` of the script. Only its message has the position, because
    /// Flink's clients take a body with further fields for a result.
    pub(crate) fn within_statement(mut self, first_line: u32) -> Self {
        if let Some((line, column)) = self.place.take()
            && let Some(reason) = self
                .message
                .strip_prefix(&format!("line {line}, column {column}: "))
        {
            self.message = match line.checked_sub(first_line) {
                Some(before) => format!("line {}, column {column}: {reason}", before + 1),
                None => format!("in an earlier statement: {reason}"),
            };
        }
        self
    }

    pub(crate) fn outcome_unknown(message: impl Into<String>) -> Self {
        Self {
            kind: ApiErrorKind::OutcomeUnknown,
            ..Self::unavailable(message)
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => {
                Self::not_leader("this coordinator is not the leader; the request had no effect")
            }
            ProposeError::Busy => Self::unavailable(
                "the leader has too many pending writes; the request had no effect, try again",
            ),
            ProposeError::UpgradeUnfinished(_) => Self::unavailable(error.to_string()),
            ProposeError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            ProposeError::Unknown(reason) => Self::outcome_unknown(format!(
                "the request may or may not have taken effect ({reason}); check before you retry it, or retry \
                 it with the same Idempotency-Key"
            )),
            ProposeError::Stopped(reason) => {
                Self::unavailable(format!("this coordinator is stopping or has failed: {reason}"))
            }
        }
    }
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> Self {
        let text = error.to_string();
        match error {
            MembershipError::NotLeader { .. } => Self::not_leader(text),
            MembershipError::Invalid(_) => Self::new(StatusCode::CONFLICT, text),
            MembershipError::Later(_) | MembershipError::Stopped(_) => Self::unavailable(text),
            MembershipError::Unknown(_) => Self::outcome_unknown(text),
        }
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let status = match &rejection {
            Rejection::NotFound(_) => StatusCode::NOT_FOUND,
            Rejection::Limit(_) => StatusCode::TOO_MANY_REQUESTS,
            Rejection::Revision { .. } => StatusCode::PRECONDITION_FAILED,
            Rejection::StaleEpoch { .. }
            | Rejection::StaleAttempt { .. }
            | Rejection::Conflict(_)
            | Rejection::Forgotten { .. } => StatusCode::CONFLICT,
        };
        Self::new(status, rejection.to_string())
    }
}

impl From<PlannerError> for ApiError {
    fn from(error: PlannerError) -> Self {
        match error {
            PlannerError::InvalidScript(error) => error.into(),
            other => Self::new(StatusCode::INTERNAL_SERVER_ERROR, other.to_string()),
        }
    }
}

impl From<PlanError> for ApiError {
    fn from(error: PlanError) -> Self {
        let place = (error.line > 0).then_some((error.line, error.column));
        Self {
            place,
            ..Self::bad_request(error.to_string())
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut body = json!({ "errors": [self.message] });
        if let (Some((line, column)), Some(object)) = (self.place, body.as_object_mut()) {
            object.insert("line".to_owned(), line.into());
            object.insert("column".to_owned(), column.into());
        }
        let mut response = (self.status, Json(body)).into_response();
        let headers = response.headers_mut();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        match self.kind {
            ApiErrorKind::Plain => {}
            ApiErrorKind::NotLeader => {
                headers.insert(NOT_LEADER, HeaderValue::from_static("1"));
            }
            ApiErrorKind::OutcomeUnknown => {
                headers.insert(OUTCOME_UNKNOWN, HeaderValue::from_static("1"));
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_reports_whether_a_retry_is_safe() {
        let response = ApiError::from(ProposeError::NotLeader { leader: None }).into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(response.headers().contains_key(NOT_LEADER));
        let response = ApiError::from(ProposeError::Unknown("timeout".into())).into_response();
        assert!(response.headers().contains_key(OUTCOME_UNKNOWN));
        assert!(!response.headers().contains_key(NOT_LEADER));
        let response = ApiError::from(Rejection::Revision {
            expected: 1,
            current: 2,
        })
        .into_response();
        assert_eq!(response.status(), StatusCode::PRECONDITION_FAILED);
    }
}
