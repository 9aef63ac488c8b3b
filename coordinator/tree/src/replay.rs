//! The trees in the middle of a batch. A client's read between two of its writes must see the first and not the second, even if
//! one log entry has both.
//!
//! Only the client's server needs such a tree. It applies the batch once more, to a clone, and so the log needs no marks.

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use pb::operation::Kind;
use prost::Message;

use crate::apply::{BatchOutcome, SubmissionStatus};
use crate::tree::DataTree;
use crate::write::TreeEditor;

/// Applies a batch one result at a time. Its trees serve only reads: they do not follow the position and the origins.
#[derive(Debug)]
pub struct BatchReplay {
    tree: DataTree,
    now_ms: u64,
    /// Each has at most one result.
    steps: std::vec::IntoIter<pb::Operation>,
    results: usize,
    changes: usize,
}

impl BatchReplay {
    /// `outcome` is what [`DataTree::apply`] has returned for the other arguments.
    pub fn new(before: DataTree, batch: &Bytes, now_ms: u64, outcome: &BatchOutcome) -> Self {
        let submissions = pb::Batch::decode(batch.clone()).unwrap_or_default().submissions;
        let applied = submissions
            .into_iter()
            .zip(&outcome.submissions)
            .filter(|(_, outcome)| matches!(outcome.status, SubmissionStatus::Applied(_)));
        let mut steps = Vec::new();
        for operation in applied.flat_map(|(submission, _)| submission.operations) {
            let Some(Kind::Writes(mut writes)) = operation.kind else {
                steps.push(operation);
                continue;
            };
            for request in std::mem::take(&mut writes.requests) {
                let kind = Some(Kind::Writes(pb::ClientWrites {
                    requests: vec![request],
                    ..writes.clone()
                }));
                steps.push(pb::Operation { kind });
            }
        }
        Self {
            tree: before,
            now_ms,
            steps: steps.into_iter(),
            results: 0,
            changes: 0,
        }
    }

    /// The tree after so many of the batch's results, and the number of [`BatchOutcome::changes`] that it shows. It never goes
    /// back.
    pub fn after(&mut self, results: usize) -> (&DataTree, usize) {
        let mut editor = TreeEditor::new(&mut self.tree, self.now_ms);
        while self.results < results
            && let Some(step) = self.steps.next()
        {
            self.results += editor.apply_all(vec![step]).len();
        }
        self.changes += editor.outcome.changes.len();
        (&self.tree, self.changes)
    }
}
