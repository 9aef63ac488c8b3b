//! Cancels uploads to snapshot storage. An attempt that has ended starts no upload: no checkpoint would refer to it, and the
//! leader sweeps the storage only once more, after the running uploads must have finished. An aborted checkpoint's uploads
//! are cancelled too: each pins a frozen state, and the next checkpoint may follow soon.
//!
//! An object that is being written to `file://` storage is written to its end, and may stay until the next checkpoint that
//! fails, the next attempt or the next leader.

use crate::core::AttemptKey;
use crate::snapshots::write::SnapshotWriter;
use holdfast_common::{AttemptId, CheckpointId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
struct AttemptUploads {
    writer: Arc<SnapshotWriter>,
    over: CancellationToken,
    /// A child of `over` for each undecided checkpoint that state was captured for here.
    open: BTreeMap<CheckpointId, CancellationToken>,
    /// The newest checkpoint, and when its trigger arrived.
    triggered: Option<(CheckpointId, Instant)>,
}

/// The uploads of the attempts that have not ended.
#[derive(Debug, Default)]
pub struct Uploads(BTreeMap<AttemptKey, AttemptUploads>);

impl Uploads {
    /// An attempt is being deployed. The returned token is cancelled when the attempt ends.
    pub fn begin(&mut self, key: AttemptKey, writer: SnapshotWriter) -> CancellationToken {
        let attempt = self.0.entry(key).or_default();
        attempt.writer = Arc::new(writer);
        attempt.over.clone()
    }

    /// An attempt's writer. One that is over gets any, since its token lets nothing be written.
    pub(crate) fn writer(&self, key: AttemptKey) -> Arc<SnapshotWriter> {
        self.0.get(&key).map(|a| a.writer.clone()).unwrap_or_default()
    }

    pub(crate) fn triggered(&mut self, key: AttemptKey, checkpoint: CheckpointId, at: Instant) {
        if let Some(attempt) = self.0.get_mut(&key) {
            attempt.triggered = Some((checkpoint, at));
        }
    }

    pub(crate) fn trigger_time(&self, key: AttemptKey, checkpoint: CheckpointId) -> Option<Instant> {
        let (newest, at) = self.0.get(&key)?.triggered?;
        (newest == checkpoint).then_some(at)
    }

    /// For one upload: it is not to begin once the token is cancelled, which it is if the attempt is over already.
    pub fn token(&mut self, key: AttemptKey, checkpoint: CheckpointId) -> CancellationToken {
        if let Some(AttemptUploads { open, over, .. }) = self.0.get_mut(&key) {
            return open
                .entry(checkpoint)
                .or_insert_with(|| over.child_token())
                .clone();
        }
        let over = CancellationToken::new();
        over.cancel();
        over
    }

    /// Every attempt of a job up to this one is over.
    pub fn end(&mut self, key: AttemptKey) {
        let ended = self.0.extract_if((key.0, AttemptId(0))..=key, |_, _| true);
        ended.for_each(|(_, attempt)| attempt.over.cancel());
    }

    /// The attempt's checkpoints up to this one are complete, or never will be.
    pub fn decided(&mut self, key: AttemptKey, up_to: CheckpointId) {
        if let Some(attempt) = self.0.get_mut(&key) {
            let decided = attempt.open.extract_if(..=up_to, |_, _| true);
            decided.for_each(|(_, token)| token.cancel());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::JobId;

    const OWN: AttemptKey = (JobId(1), AttemptId(5));

    #[test]
    fn an_attempt_that_is_over_begins_no_upload_and_another_one_does() {
        let (other, later) = ((JobId(2), AttemptId(4)), (JobId(1), AttemptId(7)));
        let mut uploads = Uploads::default();
        let deployment = uploads.begin(OWN, SnapshotWriter::default());
        uploads.begin(other, SnapshotWriter::default());
        let first = uploads.token(OWN, CheckpointId(1));
        let elsewhere = uploads.token(other, CheckpointId(1));
        assert!(!first.is_cancelled());
        uploads.end((JobId(1), AttemptId(6)));
        assert!(deployment.is_cancelled() && first.is_cancelled() && !elsewhere.is_cancelled());
        // A task of it captures once more before it is gone.
        assert!(uploads.token(OWN, CheckpointId(2)).is_cancelled());
        uploads.begin(later, SnapshotWriter::default());
        assert!(!uploads.token(later, CheckpointId(2)).is_cancelled());
        assert_eq!(uploads.0.len(), 2);
    }

    #[test]
    fn an_aborted_checkpoint_is_not_uploaded_any_further_and_the_next_one_is() {
        let mut uploads = Uploads::default();
        let deployment = uploads.begin(OWN, SnapshotWriter::default());
        let [first, second] = [1, 2].map(|n| uploads.token(OWN, CheckpointId(n)));
        uploads.decided(OWN, CheckpointId(1));
        assert!(first.is_cancelled() && !second.is_cancelled() && !deployment.is_cancelled());
    }
}
