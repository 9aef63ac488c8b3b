//! What needs an operator's attention: `/v1/problems`, and the warnings in a job's details.

use serde::{Deserialize, Serialize};

/// Something that may soon stop a job, or that decides where it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobWarning {
    /// As in `/problems`.
    pub kind: String,
    /// What is the case.
    #[serde(rename = "what")]
    pub message: String,
    /// What happens next, and what to do.
    pub advice: String,
}

/// The [`JobWarning::kind`] of a server that fails or does not answer.
pub const SERVER_UNAVAILABLE: &str = "server-unavailable";

/// The [`RowWarning::message`] of what an ended job has left on other servers.
pub const LEFTOVERS: &str = "things that the job leaves on other servers";

/// One kind of thing that happened to rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowWarning {
    /// What, as a plural.
    #[serde(rename = "what")]
    pub message: String,
    /// How often.
    pub count: u64,
    /// The first case, with the option that avoids it; may be empty.
    #[serde(default, rename = "first")]
    pub first_example: String,
    /// What to do about it, where no case is known; may be empty.
    #[serde(default)]
    pub advice: String,
}

/// One thing that is wrong.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ProblemInfo {
    /// For programs, like `coordinator-unreachable`.
    pub kind: &'static str,
    /// `error` if processing is blocked, otherwise `warning`.
    pub severity: &'static str,
    /// What is wrong.
    #[serde(rename = "what")]
    pub message: String,
    /// What to do.
    pub advice: String,
    /// The job that it is of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jid: Option<String>,
    /// The coordinator that it is of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<u64>,
}

/// One table that holds event time back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct EventTimeStall {
    /// The table.
    pub table: String,
    /// The source subtask, from 0.
    pub subtask: u32,
    /// The partition or file; null if the subtask has none to read.
    pub split: Option<String>,
    /// When the watermark last advanced, in milliseconds since the epoch.
    pub since: u64,
    /// The watermark; null if there is none yet.
    pub watermark: Option<i64>,
    /// The cause as a sentence.
    #[serde(rename = "what")]
    pub message: String,
    /// What to do.
    pub advice: String,
}

/// Why a job is blocked: a loss, a permanent error, or too little memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedInfo {
    /// Since when, in milliseconds since the epoch.
    pub since: u64,
    /// The error, with its position and script line.
    pub error: String,
    /// What happens next, and what to do.
    pub advice: String,
    /// It waits for workers with more memory.
    #[serde(default, rename = "out-of-memory")]
    pub is_out_of_memory: bool,
    /// The id of the loss that a user can accept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<String>,
}

impl BlockedInfo {
    /// The words after "is blocked".
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self.is_out_of_memory {
            true => "because of insufficient memory",
            false if self.loss.is_some() => "because of data loss",
            false => "because of a permanent error",
        }
    }
}
