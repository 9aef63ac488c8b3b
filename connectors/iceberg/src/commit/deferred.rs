//! Rows of complete checkpoints that wait for the end of a commit interval (ADR 0078).
//!
//! A Parquet file cannot be continued after a failure. So a writer that keeps its files open across checkpoints also stores
//! the rows of each checkpoint in a *row log*. The commit of such a checkpoint adds no snapshot, and only marks that part of the
//! log as complete. The commit that ends the interval deletes the log. If the attempt ends first, the log is replayed.
//!
//! ```text
//! metadata/holdfast-deferred/<job>-<attempt>-<subtask>-<random>/<n>.arrow     the rows of a checkpoint, n from 1
//!                                                              /<n>.json      its committable, once it is complete
//! ```

use super::committable::PreparedIcebergFiles;
use crate::catalog::LoadedTable;
use crate::columns::ColumnIds;
use crate::error::Result;
use crate::warehouse::unique_bits;
use bytes::Bytes;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "holdfast-deferred";

/// The row log of one subtask for one interval, up to a checkpoint. It describes its rows itself, because an updated script may
/// replay it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeferredRows {
    pub directory: String,
    /// The number of the last part.
    pub parts: u32,
    pub columns: ColumnIds,
    /// The indexes of the key's columns among the logged ones. Empty if the rows are appended.
    pub key: Vec<usize>,
    pub branch: String,
}

impl DeferredRows {
    pub(crate) fn new_directory(metadata: &str, job: JobId, attempt: AttemptId, subtask: u32) -> String {
        format!(
            "{metadata}/{DIRECTORY}/{job}-{}-{subtask}-{:016x}",
            attempt.0,
            unique_bits()
        )
    }

    pub(crate) fn part(&self, number: u32) -> String {
        format!("{}/{number}.arrow", self.directory)
    }
}

/// Records that the checkpoints of these committables are complete, so that [`find`] returns their rows.
pub(super) fn mark_complete(table: &LoadedTable, all: &[PreparedIcebergFiles]) -> Result<()> {
    table.require_mounted()?;
    let mut marks = Vec::new();
    for prepared in all {
        if let Some(rows) = &prepared.deferred {
            let location = format!("{}/{}.json", rows.directory, rows.parts);
            marks.push((location, Bytes::from(serde_json::to_vec(prepared)?)));
        }
    }
    table.files.write_all(&marks)
}

/// The row logs that a job's earlier attempts have left.
pub(crate) struct LeftRowLogs {
    pub directories: Vec<String>,
    /// The last committable of each log that the restored checkpoint covers.
    pub complete: Vec<PreparedIcebergFiles>,
}

/// A stalled worker may run this late, so the logs of `attempt` and later ones are left out.
pub(crate) fn find(
    table: &LoadedTable,
    job: JobId,
    attempt: AttemptId,
    restored: Option<CheckpointId>,
) -> Result<LeftRowLogs> {
    let root = format!("{}/{DIRECTORY}", table.directory("metadata"));
    let job_prefix = format!("{job}-");
    let attempt_of = |name: &str| {
        name.strip_prefix(&job_prefix)?
            .split('-')
            .next()?
            .parse::<u64>()
            .ok()
    };
    let mut names = table.files.list(&root)?;
    names.retain(|name| name.ends_with('/') && attempt_of(name).is_some_and(|of| of < attempt.0));
    let mut left = LeftRowLogs {
        directories: Vec::new(),
        complete: Vec::new(),
    };
    for name in names {
        let directory = format!("{root}/{}", name.trim_end_matches('/'));
        let files = table.files.list(&directory)?;
        let marks = files
            .iter()
            .filter_map(|file| file.strip_suffix(".json")?.parse().ok());
        let mut marks: Vec<u32> = marks.collect();
        marks.sort_unstable();
        for number in marks.into_iter().rev() {
            // Another worker has committed the log, and is deleting it.
            let Some(mark) = table.files.read(&format!("{directory}/{number}.json"))? else {
                break;
            };
            let prepared = PreparedIcebergFiles::read(&mark)?;
            if Some(CheckpointId(prepared.checkpoint)) <= restored {
                left.complete.push(prepared);
                break;
            }
        }
        left.directories.push(directory);
    }
    Ok(left)
}
