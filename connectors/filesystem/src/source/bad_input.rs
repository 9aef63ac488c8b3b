//! How the file source handles malformed records.

use holdfast_dataflow::connector::{ConnectorError, SourceContext};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, RejectionAction};

/// The way out for a file that a bounded source cannot read on.
pub(super) const SKIP_FILE: &str =
    "replace it with an empty file and accept that loss, to skip the rest of it";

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
