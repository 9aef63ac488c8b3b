//! Warnings about input that was decoded, but perhaps not as the user expects, and losses, whose rows must not go on.

use holdfast_dataflow::connector::{ConnectorError, SourceContext};
use holdfast_dataflow::loss::Loss;

/// Stands for the job's id in a command that a format advises.
pub(crate) const UPDATE_JOB: &str = "holdfast update JOB";

/// All occurrences of one warning. The connector adds the file or the partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodeWarning {
    /// What happened, as a plural noun phrase that a count can follow.
    pub what: &'static str,
    pub count: u64,
    /// Line of the first occurrence.
    pub line: u64,
    /// The first occurrence: its text, and the option that avoids the warning.
    pub example: String,
}

/// A record whose rows would make the result wrong, for a cause that all records of its table share. Real rows can look the
/// same, so a user may accept it once for the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodeLoss {
    /// See [`Loss::new`].
    pub kind: &'static str,
    /// The column that the cause belongs to; empty if it is the whole table's.
    pub column: String,
    /// Line of the first occurrence.
    pub line: u64,
    pub message: String,
}

impl DecodeLoss {
    /// Call it before emitting the decoded rows. `origin` names the file or the partition.
    ///
    /// # Errors
    /// If no user has accepted the loss for this table.
    pub fn block_unless_accepted(
        &self,
        table: &str,
        origin: &str,
        context: &SourceContext,
    ) -> Result<(), ConnectorError> {
        let message = self
            .message
            .replace(UPDATE_JOB, &format!("holdfast update {}", context.job));
        let occurrence = format!("{table} {}", self.column);
        let loss = Loss::new(self.kind, &occurrence, format!("{origin}: {message}"));
        context.warnings.block_unless_accepted(&loss)
    }
}
