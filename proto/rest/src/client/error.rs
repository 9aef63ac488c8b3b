//! Why a REST request failed.

use hyper::StatusCode;
use std::time::Duration;

/// Why a request has no usable response.
#[derive(Debug, thiserror::Error)]
pub enum RestError {
    /// No coordinator responded, or none had a leader, until the deadline. As far as is known, the request had no effect.
    #[error("the request to {endpoints} timed out after {} s: {last}", deadline.as_secs_f32())]
    Unreachable {
        /// The addresses that were tried.
        endpoints: String,
        /// For how long.
        deadline: Duration,
        /// The last error.
        last: String,
    },
    /// The cluster rejected the request.
    #[error("{message}")]
    Rejected {
        /// HTTP status.
        status: StatusCode,
        /// The cluster's reason.
        message: String,
    },
    /// The request may or may not have taken effect.
    #[error("the outcome is unknown: {0}; check whether it took effect before you retry")]
    OutcomeUnknown(String),
    /// A download has ended before its last byte.
    #[error("the download was interrupted: {0}; repeat the command")]
    Interrupted(String),
    /// The body is not the JSON that the API promises.
    #[error("unexpected response: {0}")]
    UnexpectedResponse(#[from] serde_json::Error),
}
