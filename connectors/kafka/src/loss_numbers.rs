//! Numbers the losses that several partitions of a table meet, so that they agree on one occurrence without talking to each
//! other (docs/internals/adr/0099). Pure.
//!
//! Each position has the number of its next loss. An acceptance covers only the records that exist when the job resumes. So a
//! partition that has read those skips all accepted numbers, also if it has met no loss itself.

use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::Warnings;

/// The occurrence of a table's loss with this number.
pub(super) fn occurrence(table: &str, number: u32) -> String {
    format!("{table} {number}")
}

/// The first number from `from` on whose loss of this kind is not accepted.
pub(super) fn first_unaccepted(kind: &'static str, table: &str, from: u32, warnings: &Warnings) -> u32 {
    let is_accepted = |number: u32| warnings.has_accepted(&Loss::new(kind, &occurrence(table, number), ""));
    (from..u32::MAX)
        .find(|number| !is_accepted(*number))
        .unwrap_or(from)
}
