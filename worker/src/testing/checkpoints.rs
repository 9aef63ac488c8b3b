//! Checkpoints in the test harness: the barrier, and later the outcome.

use super::{HarnessError, TestHarness};
use crate::engine::{RestoreState, VertexRestore};
use crate::flow::cell::Mail;
use holdfast_common::{CheckpointId, VertexId};
use std::collections::BTreeMap;

/// What becomes of a checkpoint whose state is written.
#[derive(Debug, Clone, Copy)]
pub struct TestCheckpointOutcome {
    /// Whether it is committed; else it is aborted.
    pub completes: bool,
    /// Whether the tasks are notified.
    pub is_notified: bool,
}

impl TestCheckpointOutcome {
    /// The usual one.
    pub const COMPLETE: Self = Self {
        completes: true,
        is_notified: true,
    };
}

impl TestHarness {
    /// Takes a checkpoint while the tasks go on, and commits it.
    pub fn checkpoint(&mut self) -> Result<(), HarnessError> {
        self.begin_checkpoint()?;
        // State is written while its tasks change it, as on a worker.
        (0..self.below(20)).try_for_each(|_| self.step())?;
        // As a rule in runs, however small the state is.
        self.end_checkpoint(TestCheckpointOutcome::COMPLETE, |job| job.below(8) == 0)
    }

    /// Makes the next checkpoint a final one that omits keyed state.
    pub fn omit_next_state(&mut self) -> Result<(), HarnessError> {
        let checkpoint = CheckpointId(self.last.0 + 1);
        self.attempt()?.broadcast(|| Mail::OmitState(checkpoint));
        Ok(())
    }

    /// From now on, the end of a table in this attempt counts as that of a drain.
    pub fn announce_drain(&mut self) -> Result<(), HarnessError> {
        self.attempt()?.announce_drain();
        Ok(())
    }

    /// Steps the tasks until all have captured their state for a new checkpoint.
    pub fn begin_checkpoint(&mut self) -> Result<(), HarnessError> {
        let checkpoint = CheckpointId(self.last.0 + 1);
        self.last = checkpoint;
        self.attempt()?.broadcast(|| Mail::Trigger(checkpoint));
        let tasks = self.attempt()?.tasks();
        self.until("a checkpoint", |job| job.progress.captured.len() == tasks)
    }

    /// Writes that state. `is_inline` decides for each task whether its tables go into its part, and not into runs.
    pub fn end_checkpoint(
        &mut self,
        outcome: TestCheckpointOutcome,
        is_inline: fn(&Self) -> bool,
    ) -> Result<(), HarnessError> {
        let checkpoint = self.last;
        let mut vertices: BTreeMap<VertexId, VertexRestore> = BTreeMap::new();
        for (vertex, subtask, state) in std::mem::take(&mut self.progress.captured) {
            let inline_bytes_max = if is_inline(self) { usize::MAX } else { 0 };
            let parts = vertices.entry(vertex).or_default();
            parts.old_parallelism += 1;
            parts
                .parts
                .push((subtask, self.objects.write(state, inline_bytes_max)?));
        }
        if outcome.completes {
            self.completed = Some(RestoreState {
                later: Default::default(),
                committables: Default::default(),
                checkpoint,
                vertices,
                objects: Some(self.objects.clone()),
                mapping: None,
            });
            self.checkpoint_script.clone_from(&self.script);
            self.checkpoint_history.clone_from(&self.history);
            for (_, committable) in self.progress.prepared.drain(..) {
                self.committed
                    .extend(String::from_utf8(committable.data)?.lines().map(str::to_owned));
            }
        }
        if let Some(completed) = self.completed.as_ref().filter(|_| !self.has_savepoints) {
            self.objects.collect(completed)?;
        }
        match outcome {
            TestCheckpointOutcome {
                is_notified: false, ..
            } => {}
            TestCheckpointOutcome { completes: true, .. } => {
                self.attempt()?.broadcast(|| Mail::CheckpointComplete(checkpoint))
            }
            TestCheckpointOutcome { completes: false, .. } => {
                self.attempt()?.broadcast(|| Mail::Abort(checkpoint))
            }
        }
        Ok(())
    }
}
