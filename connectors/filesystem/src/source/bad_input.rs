//! How the file source handles malformed records, and files that are removed before they are read to their end.

use holdfast_dataflow::connector::{ConnectorError, SourceContext};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, RejectionAction};
use std::path::Path;

/// The way out for a file that a bounded source cannot read on.
pub(super) const SKIP_FILE: &str = "replace it with an empty file to skip the rest of it";

/// Hands a record to the dead-letter table. The caller skips it, unless this is an error.
pub(super) fn reject(
    context: &SourceContext,
    origin: String,
    reason: String,
    record: &[u8],
) -> Result<(), ConnectorError> {
    let error = ConnectorError::data(format!("{origin}: {reason}"));
    let rejected = Rejected {
        reason,
        origin: RecordOrigin::Position(origin),
        key: None,
        value: Some(record.to_vec()),
    };
    match context.rejections.reject(rejected) {
        RejectionAction::DeadLettered => Ok(()),
        RejectionAction::Fail | RejectionAction::Block => Err(error),
    }
}

/// Reports that the job continues without the rest of a file.
pub(super) fn report_removed(context: &SourceContext, path: &Path, position: &str) {
    let what = "files that were removed or emptied before they were read to their end";
    let example = || format!("{}: read up to {position}", path.display());
    context.warnings.report(what, 1, example);
}

/// Reports that a file which was read has other content now, and counts as a new file.
pub(super) fn report_read_again(context: &SourceContext, path: &Path) {
    let what = "files that were replaced after they had been read, and are read again";
    let example = || {
        format!(
            "{}: the rows of both versions count; write new rows to a new file",
            path.display()
        )
    };
    context.warnings.report(what, 1, example);
}
