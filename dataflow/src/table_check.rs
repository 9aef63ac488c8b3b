//! What a worker finds when it opens the tables of a job without writing anything, for `apply --dry-run`.
//!
//! See [`crate::connector::Source::check`] and [`crate::connector::Sink::check`].

use crate::connector::ConnectorError;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a connector's check waits for one response of its server. A TLS handshake and a login on a busy server fit.
pub const CHECK_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a worker waits for the checks of one job's tables, which run at the same time. Two slow responses fit.
pub const CHECK_DEADLINE: Duration = Duration::from_secs(25);

/// The result of one table's check. An error is a problem that has kept the check from looking further.
pub type CheckResult = Result<Vec<TableFinding>, ConnectorError>;

/// What a finding means for a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingKind {
    /// The job would fail, be blocked, or wait for something that does not exist.
    Error,
    /// The job would start, with an effect that a misspelt name has too, such as a new topic.
    Warning,
    /// Only the running job can find this out.
    Unchecked,
}

/// One fact about a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableFinding {
    pub kind: FindingKind,
    /// What is wrong, and what to do. It has no secret.
    pub message: String,
}

impl TableFinding {
    /// A finding of [`FindingKind::Error`].
    pub fn error(message: impl Into<String>) -> Self {
        Self::new(FindingKind::Error, message)
    }

    /// A finding of [`FindingKind::Warning`].
    pub fn warning(message: impl Into<String>) -> Self {
        Self::new(FindingKind::Warning, message)
    }

    /// A finding of [`FindingKind::Unchecked`].
    pub fn unchecked(message: impl Into<String>) -> Self {
        Self::new(FindingKind::Unchecked, message)
    }

    fn new(kind: FindingKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }
}

/// How a job uses a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TableRole {
    /// It scans the table, or looks rows up in it.
    Source,
    /// It writes results or dead letters to the table.
    Sink,
}

/// A table that a worker has opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedTable {
    pub table: String,
    pub connector: String,
    pub role: TableRole,
    /// Empty if the check has found nothing wrong.
    pub findings: Vec<TableFinding>,
}

/// The check of all tables of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableCheckReport {
    /// The worker that has opened the tables.
    pub worker: Option<String>,
    pub tables: Vec<CheckedTable>,
    /// Why no worker has opened them.
    pub unchecked: Option<String>,
}
