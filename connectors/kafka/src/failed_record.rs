//! The wait for a checkpoint just before a record on which an earlier attempt has failed.
//!
//! Kafka deletes a record only together with all before it. With that checkpoint, the job has processed those, and the position
//! tells the deletion of the bad record from a loss of input.

use holdfast_dataflow::rejection::Rejections;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The record's error is reported after this time, also if no checkpoint has completed.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

/// The leader takes checkpoints early for as long as it exists.
pub(super) struct FailedRecordWait {
    rejections: Arc<Rejections>,
    since: Instant,
    /// A checkpoint has begun during the wait.
    pub(super) is_in_snapshot: bool,
}

impl FailedRecordWait {
    pub(super) fn begin(rejections: &Arc<Rejections>) -> Self {
        rejections.set_awaits_checkpoint(true);
        Self {
            rejections: Arc::clone(rejections),
            since: Instant::now(),
            is_in_snapshot: false,
        }
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.since.elapsed() >= CHECKPOINT_TIMEOUT
    }
}

impl Drop for FailedRecordWait {
    fn drop(&mut self) {
        self.rejections.set_awaits_checkpoint(false);
    }
}
