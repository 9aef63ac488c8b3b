//! `/v1/jobs/:id/result`: the rows of a query, page by page.

use serde::{Deserialize, Serialize};

/// Response of `/v1/jobs/:id/result`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultPage {
    /// The query's columns, in every answer.
    pub columns: Vec<ResultColumn>,
    /// Whether the result is updating, so that rows may be retracted. Older versions omit it and have only append-only
    /// queries.
    #[serde(default, rename = "changes")]
    pub is_changelog: bool,
    /// Whether all sources of the query end.
    #[serde(default)]
    pub bounded: bool,
    /// Rows behind the cursor of the request; none if none came in time.
    pub rows: Vec<ResultRow>,
    /// For each row, the checkpoint that it follows; 0 for none. A restart from that checkpoint or an older one voids the row.
    #[serde(default)]
    pub after_checkpoints: Vec<u64>,
    /// The checkpoint that the current attempt has restored; 0 for none.
    #[serde(default)]
    pub restored_checkpoint: u64,
    /// The newest completed checkpoint; 0 for none.
    #[serde(default)]
    pub completed_checkpoint: u64,
    /// For the next request, which thereby confirms these rows.
    pub cursor: String,
    /// The job's status.
    pub status: String,
    /// Restarts of the job so far. After each one the rows since the restored checkpoint come again.
    pub restarts: u32,
    /// The job's newest failure, or why the cluster has cancelled it.
    pub error: Option<String>,
    /// The job has ended, and no row follows.
    pub done: bool,
}

/// A column of a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultColumn {
    /// Its name.
    pub name: String,
    /// Its type as SQL writes it.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Whether it may be NULL.
    pub nullable: bool,
}

/// A row of a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultRow {
    /// `+I`, `-U`, `+U` or `-D`.
    pub kind: String,
    /// Each column's value as text; `None` for NULL.
    pub fields: Vec<Option<String>>,
    /// With `?nested=true`, the members of each ARRAY, MAP and ROW column: an array of its elements, entries or fields. An
    /// entry is an array of its key and value, and every other value is text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nested: Vec<serde_json::Value>,
}
