//! Warnings that a task reports to the user: skipped rows, values that became NULL, a first line that was read as a header.
//! Each kind is counted, and its first occurrence is kept as an example. The CLI shows them when a run ends.
//!
//! A warning is a cost, or a loss that the script has asked for. Any other wrong or missing row is a [`Loss`].
//!
//! ```
//! use holdfast_dataflow::warnings::Warnings;
//!
//! let warnings = Warnings::default();
//! warnings.report("rows left out since they could not be read", 1, || "in/a.csv, line 3: 'x' is no INT".to_owned());
//! warnings.report("rows left out since they could not be read", 2, || unreachable!("only the first case is an example"));
//! let text = warnings.list()[0].to_string();
//! assert_eq!(text, "rows left out since they could not be read: 3 (first: in/a.csv, line 3: 'x' is no INT)");
//! ```

use crate::connector::ConnectorError;
use crate::loss::Loss;
use holdfast_common::loss::LossId;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

/// Kinds of warnings that one task keeps; further ones are dropped. A connector has a handful.
pub const WARNING_KINDS_MAX: usize = 16;
/// Characters of an example: a path, a position and a reason fit.
pub const WARNING_EXAMPLE_CHARS_MAX: usize = 600;

/// The warning by which a sink reports a table's long history, with [`Warnings::set`]. The leader lists it as a problem.
pub const LONG_HISTORY: &str = "snapshots that every commit to a table has to rewrite";

/// The warning by which a sink reports that its files will become too many, with [`Warnings::set`]. The leader lists it as a
/// problem.
pub const SMALL_FILES: &str = "small files that a sink has written since the job's last restart";

/// As [`SMALL_FILES`], of a table that counts its own files, whoever has written them.
pub const UNCOMPACTED_FILES: &str = "small files of a table that needs compaction";

/// The warning by which a CDC source reports that its publication breaks the application's writes, with [`Warnings::set`]. The
/// leader lists it as a problem.
pub const REFUSED_WRITES: &str = "published tables whose UPDATE and DELETE PostgreSQL refuses";

/// The warning by which a sink reports changes that keep checkpoints from completing, with [`Warnings::set`]. The leader lists
/// it as a problem.
pub const REPLAY_CONFLICTS: &str = "conflicting changes that wait until the job has caught up with its input";

/// The warning by which a file source reports lines that it cannot read yet, with [`Warnings::set`]. The leader lists it as a
/// problem.
pub const UNFINISHED_LINES: &str = "files whose last line is not read, because it has no line break";

/// The warning of a restore, a fallback or a rollback that cannot delete all keys which an upsert table has got since.
pub const KEPT_KEYS: &str = "subtasks whose table may keep keys that were written after the restored state";

/// One kind of event, how often it happened, and its first case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskWarning {
    /// What happened, as a plural that a number can follow. Warnings of several subtasks are added up by this text.
    pub what: String,
    pub count: u64,
    /// Where it happened first, with the option that avoids it; may be empty.
    pub example: String,
}

impl fmt::Display for TaskWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.count)?;
        match self.example.as_str() {
            "" => Ok(()),
            example => write!(f, " (first: {example})"),
        }
    }
}

/// The warnings of one task. Shared with its connector, which may report from any thread.
#[derive(Debug, Default)]
pub struct Warnings {
    kinds: Mutex<Vec<TaskWarning>>,
    accepted_losses: BTreeSet<LossId>,
}

impl Warnings {
    /// The warnings of a task whose job may go past these losses.
    #[must_use]
    pub fn accepting(accepted_losses: BTreeSet<LossId>) -> Self {
        Self {
            kinds: Mutex::default(),
            accepted_losses,
        }
    }

    /// Whether a user has accepted the loss. Nothing is counted.
    #[must_use]
    pub fn has_accepted(&self, loss: &Loss) -> bool {
        self.accepted_losses.contains(&loss.id())
    }

    /// Counts an accepted loss as a warning. Call it before emitting, writing or checkpointing anything after the loss.
    ///
    /// # Errors
    /// If no user has accepted the loss. The error must fail the task, and its message must stay part of the task's.
    pub fn block_unless_accepted(&self, loss: &Loss) -> Result<(), ConnectorError> {
        if !self.accepted_losses.contains(&loss.id()) {
            return Err(loss.to_error());
        }
        self.report(loss.kind, 1, || format!("accepted: {}", loss.message));
        Ok(())
    }

    /// Counts `times` more cases of `what`. `example` is only asked for the first one.
    pub fn report(&self, what: &str, times: u64, example: impl FnOnce() -> String) {
        let mut kinds = self.kinds.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = kinds.iter_mut().find(|note| note.what == what) {
            known.count += times;
        } else if kinds.len() < WARNING_KINDS_MAX && times > 0 {
            kinds.push(TaskWarning {
                what: what.to_owned(),
                count: times,
                example: example().chars().take(WARNING_EXAMPLE_CHARS_MAX).collect(),
            });
        }
    }

    /// As [`Self::report`], of a number that can also fall. A warning is not shown while its number is 0.
    pub fn set(&self, what: &str, count: u64, example: impl FnOnce() -> String) {
        let mut kinds = self.kinds.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = kinds.iter_mut().find(|note| note.what == what) {
            if known.count == 0 && count > 0 {
                known.example = example().chars().take(WARNING_EXAMPLE_CHARS_MAX).collect();
            }
            known.count = count;
            return;
        }
        drop(kinds);
        self.report(what, count, example);
    }

    /// All of them, in the order in which they first came.
    #[must_use]
    pub fn list(&self) -> Vec<TaskWarning> {
        self.kinds.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
