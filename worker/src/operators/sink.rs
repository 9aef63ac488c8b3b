//! The sink operator: passes rows to a writer, and keeps its committables until a checkpoint that covers them is complete in
//! the log. It never commits: the leader decides that. A keyed sink without transactions may hold its changes instead.

mod budget;
mod held;
mod holding;
mod inherited;
#[cfg(test)]
mod model_tests;
mod stored;

use super::OperatorFailure;
use super::registry::{BuildError, OperatorContext, OperatorFactory};
use super::spillable::Spiller;
use super::upsert::UpsertBuffer;
use super::{
    Collector, END_WATERMARK, ErrorKind, Operator, OperatorError, OperatorPoll, OperatorSnapshot,
    RuntimeProperties, SnapshotError, TaskNotice,
};
use crate::flow::debloat::WaitReason;
use crate::state::{KeyedState, RestoredState};
use holdfast_common::CheckpointId;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::COMMITTABLES_PENDING_MAX;
use holdfast_dataflow::connector::{Committable, ConnectorError, Readiness, SinkWriter};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::rows::Changelog;
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::warnings::KEPT_KEYS;
use holding::{HoldPolicy, HoldReports, Holding};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use stored::HeldLayout;

/// The part of an attempt in which the table may be ahead of the writer's rows. See [`SinkWriter::end_replay`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplayPhase {
    /// The sources have not caught up.
    Running,
    /// The replay ends when the writer has the released changes and the backfill.
    Ending,
    Ended,
}

pub struct SinkOperator {
    writer: Box<dyn SinkWriter>,
    /// Whether the writer's committables matter.
    commits: bool,
    /// No reader sees its rows before they are committed.
    stages_output: bool,
    /// For a writer that takes upserts.
    upserts: Option<UpsertBuffer>,
    holding: Option<Holding>,
    replay: ReplayPhase,
    /// Checkpoints that were prepared and are not complete; `None` until the prepare job's result is known.
    uncompleted: BTreeMap<CheckpointId, Option<Vec<Committable>>>,
    /// Rows handed to the writer.
    rows: Arc<AtomicU64>,
    /// The memory of its buffers and of the writer's, for the worker's memory guard.
    memory_bytes: Arc<AtomicU64>,
}

impl SinkOperator {
    /// Around a writer. `rows` counts what it is given.
    #[must_use]
    pub fn new(writer: Box<dyn SinkWriter>, commits: bool, rows: Arc<AtomicU64>) -> Self {
        Self {
            writer,
            commits,
            stages_output: false,
            upserts: None,
            holding: None,
            replay: ReplayPhase::Running,
            uncompleted: BTreeMap::new(),
            rows,
            memory_bytes: Arc::default(),
        }
    }

    fn hold_or_write(&mut self, rows: Option<RowBatch>) -> Result<(), OperatorError> {
        let ready = match (&mut self.holding, rows) {
            (Some(holding), Some(rows)) => holding.pass(rows)?,
            (_, rows) => rows,
        };
        ready.map_or(Ok(()), |rows| self.write(&rows))
    }

    fn end_replay_if_due(&mut self) -> Result<(), OperatorError> {
        if self.replay != ReplayPhase::Ending || self.holding.as_ref().is_some_and(Holding::has_replay_left) {
            return Ok(());
        }
        self.replay = ReplayPhase::Ended;
        let ended = self.writer.end_replay();
        ended.map_err(|e| self.failed("the sink failed", e))
    }

    /// Writes the next released batch. Returns whether one was due.
    fn write_released(&mut self) -> Result<bool, OperatorError> {
        let Some(rows) = self.holding.as_mut().map_or(Ok(None), Holding::pop_due)? else {
            return Ok(false);
        };
        self.write(&rows)?;
        if !self.holding.as_ref().is_some_and(Holding::has_released) {
            self.writer.flush_soon();
            self.end_replay_if_due()?;
        }
        Ok(true)
    }

    fn write(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        self.rows.fetch_add(rows.len() as u64, Ordering::Relaxed);
        let written = match &rows.kinds {
            _ if rows.is_empty() => Ok(()),
            None => self.writer.write(&rows.batch),
            Some(kinds) => self.writer.write_changelog(&rows.batch, kinds),
        };
        written.map_err(|e| self.failed("the sink failed to write rows", e))
    }

    /// A permanent error is one that a dry run meets again, and a dry run writes only to sinks that stage their output. The
    /// others hold a rejected row in the next attempt.
    fn failed(&self, what: &'static str, error: ConnectorError) -> OperatorError {
        let error = OperatorError::connector(what, error);
        match self.stages_output {
            true => error,
            false => error.with_kind(ErrorKind::Retriable),
        }
    }

    /// What was prepared for checkpoints that did not complete.
    pub(crate) fn pending(&self) -> Result<Vec<Committable>, SnapshotError> {
        let mut pending = Vec::new();
        if inject::bug(bugs::PENDING_DROPPED) {
            return Ok(pending);
        }
        for (earlier, committables) in &self.uncompleted {
            let Some(committables) = committables else {
                // Without the earlier result this checkpoint would not cover all rows before its barrier.
                return Err(SnapshotError::Busy(format!(
                    "the sink is still preparing checkpoint {earlier}"
                )));
            };
            pending.extend(committables.iter().cloned());
        }
        if pending.len() > COMMITTABLES_PENDING_MAX {
            return Err(SnapshotError::Failed(OperatorError::from(
                OperatorFailure::LimitExceeded(format!(
                    "{} committables are waiting for a checkpoint to complete; none has completed since \
                     checkpoint {}",
                    pending.len(),
                    self.uncompleted.keys().next().copied().unwrap_or_default()
                )),
            )));
        }
        Ok(pending)
    }

    /// See [`TaskNotice::CheckpointComplete`].
    pub fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        if let Some(holding) = &mut self.holding {
            holding.release(checkpoint);
        }
        self.writer.notify_checkpoint_complete(checkpoint);
        self.uncompleted = self.uncompleted.split_off(&CheckpointId(checkpoint.0 + 1));
    }

    /// See [`TaskNotice::Prepared`].
    pub fn prepared(&mut self, checkpoint: CheckpointId, committables: Vec<Committable>) {
        if let Some(entry) = self.uncompleted.get_mut(&checkpoint) {
            debug_assert!(entry.is_none(), "checkpoint {checkpoint} is prepared once");
            *entry = Some(committables);
        }
    }
}

impl Operator for SinkOperator {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        None
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        let ready = match &mut self.upserts {
            Some(upserts) => upserts.push(rows)?,
            None => Some(rows),
        };
        self.hold_or_write(ready)
    }

    fn has_more(&self) -> bool {
        self.upserts.as_ref().is_some_and(UpsertBuffer::has_more)
            || self.holding.as_ref().is_some_and(Holding::is_due)
    }

    fn drain(&mut self, _out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.write_released()? {
            return Ok(());
        }
        let ready = self.upserts.as_mut().map_or(Ok(None), UpsertBuffer::pop)?;
        self.hold_or_write(ready)
    }

    fn flush(&mut self) {
        if let Some(upserts) = &mut self.upserts {
            upserts.flush();
        }
        if let Some(holding) = &mut self.holding {
            holding.flush();
        }
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if watermark_ms == END_WATERMARK {
            self.flush();
        }
        self.writer.watermark(watermark_ms);
        Ok(())
    }

    fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        self.end_replay_if_due()?;
        let readiness = self.writer.poll(now_ms);
        let (writer_wait, writer_due) = match readiness.map_err(|e| self.failed("the sink failed", e))? {
            Readiness::Ready(due) => (None, due),
            Readiness::Full => (Some(WaitReason::Full), None),
            Readiness::Throttled(pause) => (Some(WaitReason::Throttled(pause)), None),
        };
        if let Some(holding) = &mut self.holding {
            holding.on_poll(now_ms, writer_wait.is_some());
            if holding.holds() && !self.writer.is_writing() {
                holding.on_writer_idle();
            }
        }
        let memory_bytes = self.writer.memory_bytes()
            + self.upserts.as_ref().map_or(0, UpsertBuffer::memory_bytes)
            + self.holding.as_ref().map_or(0, Holding::memory_bytes);
        self.memory_bytes.store(memory_bytes as u64, Ordering::Relaxed);
        let buffered_rows = self.upserts.as_ref().map_or(0, UpsertBuffer::held_rows);
        let has_budget = self.holding.as_ref().is_some_and(Holding::holds);
        let wait = match &mut self.holding {
            Some(holding) if holding.decides_backpressure() => {
                holding.pause(buffered_rows).map(WaitReason::Throttled)
            }
            _ => writer_wait,
        };
        Ok(OperatorPoll {
            wait,
            timer: writer_due,
            held_rows: if has_budget { 0 } else { buffered_rows },
        })
    }

    fn on_notice(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        match notice {
            TaskNotice::Rounds(rounds) => self
                .upserts
                .iter_mut()
                .for_each(|upserts| upserts.on_rounds(rounds)),
            TaskNotice::EndOfReplay if self.replay == ReplayPhase::Running => {
                self.replay = ReplayPhase::Ending;
                self.end_replay_if_due()?;
            }
            TaskNotice::Prepared(checkpoint, committables) => {
                self.prepared(checkpoint, committables.to_vec())
            }
            TaskNotice::CheckpointComplete(checkpoint) => self.notify_checkpoint_complete(checkpoint),
            TaskNotice::EndOfReplay
            | TaskNotice::MiniBatchLimit(_)
            | TaskNotice::Marker(_)
            | TaskNotice::InputClosed(_) => {}
        }
        Ok(())
    }

    fn snapshot(&mut self, checkpoint: CheckpointId) -> Result<OperatorSnapshot, SnapshotError> {
        debug_assert!(
            self.uncompleted.keys().all(|earlier| *earlier < checkpoint),
            "barriers arrive in their order"
        );
        let pending = self.pending()?;
        let job = self
            .writer
            .prepare(checkpoint)
            // Rows that could not be closed are lost to this attempt: only replaying brings them back.
            .map_err(|e| SnapshotError::Failed(self.failed("the sink failed to prepare its commit", e)))?;
        if self.commits {
            self.uncompleted.insert(checkpoint, None);
        }
        let sealed = self.holding.as_mut().map(|holding| holding.seal(checkpoint));
        let keyed = sealed.unwrap_or(Ok(None)).map_err(SnapshotError::Failed)?;
        Ok(OperatorSnapshot {
            keyed,
            prepare: Some(job),
            pending,
            sink: self.writer.state(),
            ..OperatorSnapshot::default()
        })
    }

    fn restore(&mut self, restored: RestoredState<'_>) -> Result<(), OperatorError> {
        let Some(holding) = &mut self.holding else {
            return Ok(());
        };
        holding.restore(restored.keyed)
    }
}

impl OperatorFactory for TableSpec {
    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let sink = context.registry.sink(self)?;
        let properties = sink.properties();
        let takes_upserts = properties.changelog == Changelog::Upsert;
        let edit = &context.backend.edit;
        if let Some(warning) = &edit.kept_keys {
            context.warnings.report(KEPT_KEYS, 1, || warning.clone());
        }
        let policy = match (edit.holds_once, self.guarantee.holds()) {
            (_, true) => HoldPolicy::Always,
            (true, false) => HoldPolicy::UntilConfirmed,
            (false, false) => HoldPolicy::Never,
        };
        let is_updated = (context.subtask.restored.as_ref()).is_some_and(|restored| restored.is_updated);
        let spiller = Spiller::new(context.subtask.tmp_dir.clone());
        let holding = (!self.primary_key.is_empty() || self.descriptor.has_constraints).then(|| {
            let layout = HeldLayout {
                schema: context.output.clone(),
                key: self.primary_key.clone(),
                groups: context.backend.groups,
            };
            let reports = HoldReports {
                waiting_rows: context.held_changes,
                warnings: context.warnings.clone(),
            };
            let mut holding = Holding::new(policy, layout, context.held_interval, reports, spiller.sibling());
            if is_updated && takes_upserts {
                holding.expect_backfill();
            }
            holding
        });
        // A table whose changes are held is ahead only of the restored ones, and of a backfill.
        let replay = match context.subtask.is_replaying && self.guarantee.holds() {
            true => ReplayPhase::Ending,
            false => ReplayPhase::Running,
        };
        let mut writer = sink.writer(context.subtask)?;
        if let Some(debloating) = context.debloating {
            writer.debloat(debloating.target);
        }
        writer.write_early(context.early_writes);
        Ok(Box::new(SinkOperator {
            stages_output: properties.stages_output,
            upserts: takes_upserts
                .then(|| UpsertBuffer::new(&self.primary_key, context.retractions, spiller)),
            holding,
            replay,
            memory_bytes: context.backend.memory_bytes.clone(),
            ..SinkOperator::new(writer, properties.commits, context.written)
        }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::record_batch::RecordBatch;
    use holdfast_dataflow::connector::PrepareJob;

    struct Nothing;

    impl SinkWriter for Nothing {
        fn write(&mut self, _: &RecordBatch) -> Result<(), ConnectorError> {
            Ok(())
        }

        fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
            Ok(Box::new(|| Ok(Vec::new())))
        }
    }

    fn output(checkpoint: u64) -> Vec<Committable> {
        vec![Committable {
            checkpoint: CheckpointId(checkpoint),
            subtask: 0,
            deadline: None,
            data: Vec::new(),
        }]
    }

    fn pending(sink: &mut SinkOperator, checkpoint: u64) -> Result<Vec<u64>, SnapshotError> {
        let snapshot = sink.snapshot(CheckpointId(checkpoint))?;
        Ok(snapshot.pending.iter().map(|c| c.checkpoint.0).collect())
    }

    #[test]
    fn pending_committables_are_carried_until_a_checkpoint_completes() {
        let mut sink = SinkOperator::new(Box::new(Nothing), true, Arc::default());
        assert_eq!(pending(&mut sink, 1).unwrap(), [0; 0]);
        // While the outcome of 1 is unknown, 2 would not cover all rows.
        assert!(matches!(pending(&mut sink, 2), Err(SnapshotError::Busy(_))));
        sink.prepared(CheckpointId(1), output(1));
        assert_eq!(pending(&mut sink, 3).unwrap(), [1]);
        sink.prepared(CheckpointId(3), output(3));
        assert_eq!(pending(&mut sink, 4).unwrap(), [1, 3]);
        sink.prepared(CheckpointId(4), output(4));
        sink.notify_checkpoint_complete(CheckpointId(3));
        assert_eq!(pending(&mut sink, 5).unwrap(), [4]);
        sink.prepared(CheckpointId(5), Vec::new());
        sink.notify_checkpoint_complete(CheckpointId(5));
        assert_eq!(pending(&mut sink, 6).unwrap(), [0; 0]);
    }

    /// Its file cannot be closed: for example, the disk is full.
    struct Broken;

    impl SinkWriter for Broken {
        fn write(&mut self, _: &RecordBatch) -> Result<(), ConnectorError> {
            Ok(())
        }

        fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
            Err(ConnectorError::io("the disk is full".to_owned()))
        }
    }

    #[test]
    fn a_sink_that_cannot_close_its_output_fails_the_attempt() {
        // Declining would let the task go on without the rows that were lost.
        let mut sink = SinkOperator::new(Box::new(Broken), true, Arc::default());
        let error = sink.snapshot(CheckpointId(1)).err().unwrap();
        let SnapshotError::Failed(error) = error else {
            panic!("{error:?}");
        };
        let text = error.to_string();
        assert!(text.contains("the disk is full"), "{text}");
    }

    #[test]
    fn a_sink_that_does_not_commit_keeps_nothing() {
        let mut sink = SinkOperator::new(Box::new(Nothing), false, Arc::default());
        assert_eq!(pending(&mut sink, 1).unwrap(), [0; 0]);
        assert_eq!(pending(&mut sink, 2).unwrap(), [0; 0]);
    }
}
