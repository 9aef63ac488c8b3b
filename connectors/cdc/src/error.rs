//! Why capturing changes fails.

/// What a user can do when the log no longer has what the job needs.
pub(super) const START_AGAIN: &str =
    "to take a new snapshot, empty the job's sinks and run the job again without a savepoint";

pub(super) type CdcResult<T> = Result<T, CdcError>;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum CdcError {
    /// Another connection may succeed.
    #[error("{0}")]
    Transient(String),
    /// It fails until the database or the script changes.
    #[error("{0}")]
    Permanent(String),
}

impl CdcError {
    pub(super) fn malformed(what: &str) -> Self {
        Self::Permanent(format!("the server sent a malformed {what}"))
    }
}

impl From<holdfast_sql_client::Error> for CdcError {
    fn from(error: holdfast_sql_client::Error) -> Self {
        match error.kind.is_permanent() {
            true => Self::Permanent(error.to_string()),
            false => Self::Transient(error.to_string()),
        }
    }
}

/// Adds advice to a permanent error of the server.
pub(super) fn with_advice(error: holdfast_sql_client::Error, advice: &str) -> CdcError {
    match error.into() {
        CdcError::Permanent(text) => CdcError::Permanent(format!("{text}; {advice}")),
        transient @ CdcError::Transient(_) => transient,
    }
}
