//! The part of a task that takes checkpoints: triggers, barriers, the snapshot of its operators, and their completion.

use super::{Activity, StreamTask, TaskInput, TaskPhase};
use crate::engine::api::EngineEvent;
use crate::engine::capture::{CapturedOperator, CapturedState};
use crate::flow::event::Barrier;
use crate::operators::{NO_WATERMARK, OperatorError, OperatorFailure, SnapshotError, TaskNotice};
use crate::state::splits::CapturedSplits;
use holdfast_common::inject::points;
use holdfast_common::{CheckpointId, inject};
use holdfast_dataflow::connector::{Committable, ConnectorErrorKind, PrepareJob};
use std::time::Instant;

/// Bytes of rows that a task takes on its way to barriers while the same results are due. Each checkpoint lets in what the
/// channels hold, so a job that cannot keep up would take all its input into state.
const AHEAD_BYTES_MAX: usize = 256 << 20;

impl StreamTask {
    pub(super) fn release_alignment(&mut self) {
        if let TaskInput::Inputs(gate) = &mut self.head
            && let Some(checkpoint) = gate.aligner().aligning()
        {
            gate.aligner().on_abort(checkpoint);
            let reason = "there is no leader, and not all of its barriers have arrived".to_owned();
            self.events.declined(&self.cell.id, checkpoint, reason, false);
        }
    }

    pub(super) fn notify_checkpoint_complete(
        &mut self,
        checkpoint: CheckpointId,
    ) -> Result<(), OperatorError> {
        if checkpoint <= self.last_completed {
            return Ok(());
        }
        self.last_completed = checkpoint;
        self.is_held = false;
        self.cell.checkpoints.on_complete(checkpoint);
        for dead_letters in &mut self.rejections.dead_letters {
            dead_letters.notify_checkpoint_complete(checkpoint);
        }
        if let TaskInput::Source(_, head) = &mut self.head {
            head.notify_checkpoint_complete(checkpoint);
        }
        self.chain.notify(TaskNotice::CheckpointComplete(checkpoint))
    }

    /// Advances a checkpoint in progress although output is pending, if that output can wait. Returns whether it did.
    pub(super) fn advance_checkpoint_early(&mut self, now_ms: u64) -> Result<bool, OperatorError> {
        let asked = self.due_trigger();
        let is_under_way = asked.is_some() || self.flushing.is_some();
        if !is_under_way || !matches!(self.head, TaskInput::Inputs(_)) || !self.chain.can_pause() {
            return Ok(false);
        }
        if self.capture_flushed()? {
            return Ok(true);
        }
        match (self.phase, asked) {
            (TaskPhase::Ending, Some(checkpoint)) => self.on_trigger(checkpoint).map(|()| true),
            (TaskPhase::Running, _) if self.ahead_bytes < AHEAD_BYTES_MAX => {
                Ok(self.poll_input(now_ms)? == Activity::Worked)
            }
            _ => Ok(false),
        }
    }

    /// Continues with a barrier that has waited for operators to flush their buffers. Returns whether there was one.
    pub(super) fn capture_flushed(&mut self) -> Result<bool, OperatorError> {
        let Some((barrier, alignment_ms)) = self.flushing.take() else {
            return Ok(false);
        };
        self.capture(barrier, alignment_ms)?;
        self.after_alignment();
        Ok(true)
    }

    /// A checkpoint that was asked for and is not over.
    pub(super) fn due_trigger(&mut self) -> Option<CheckpointId> {
        let last = match &mut self.head {
            TaskInput::Source(..) => self.last,
            TaskInput::Inputs(gate) => gate.aligner().last(),
        };
        self.triggered.take_if(|c| *c <= last);
        self.triggered
    }

    pub(super) fn on_trigger(&mut self, checkpoint: CheckpointId) -> Result<(), OperatorError> {
        self.triggered = None;
        self.last = self.last.max(checkpoint);
        if let TaskInput::Inputs(gate) = &mut self.head
            && gate.aligner().on_trigger(checkpoint).is_none()
        {
            return Ok(());
        }
        let barrier = Barrier {
            checkpoint,
            last_completed: self.last_completed,
        };
        self.capture(barrier, 0)
    }

    /// Captures the state, reports it, and passes the barrier on.
    pub(super) fn capture(&mut self, barrier: Barrier, alignment_ms: u32) -> Result<(), OperatorError> {
        self.chain.flush();
        if self.chain.is_busy() && !self.chain.can_pause() {
            self.flushing = Some((barrier, alignment_ms));
            return Ok(());
        }
        fail_at(points::WORKER_BARRIER)?;
        let began = Instant::now();
        let checkpoint = barrier.checkpoint;
        match self.snapshot(checkpoint) {
            Ok(TaskSnapshot {
                state,
                prepares,
                pending,
            }) => {
                fail_at(points::WORKER_CAPTURED)?;
                let id = self.cell.id;
                self.events.push(EngineEvent::Snapshot {
                    job: id.job,
                    attempt: id.attempt,
                    checkpoint,
                    vertex: id.vertex,
                    subtask: id.subtask,
                    state,
                    prepares,
                    pending,
                    sync_us: u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX),
                    alignment_ms,
                });
                if self.phase != TaskPhase::Ended {
                    self.output.barrier(barrier)?;
                }
                Ok(())
            }
            Err(SnapshotError::Declined(reason)) => {
                self.events.declined(&self.cell.id, checkpoint, reason, false);
                Ok(())
            }
            Err(SnapshotError::Busy(reason)) => {
                self.events.declined(&self.cell.id, checkpoint, reason, true);
                Ok(())
            }
            Err(SnapshotError::Failed(error)) => Err(error),
        }
    }

    fn snapshot(&mut self, checkpoint: CheckpointId) -> Result<TaskSnapshot, SnapshotError> {
        if self.is_dry_run {
            return Err(SnapshotError::Declined("the attempt is a dry run".to_owned()));
        }
        // An operator's prepare job must run once it is made, so nothing may decline after that.
        for dead_letters in &self.rejections.dead_letters {
            dead_letters.check_ready()?;
        }
        self.cell.checkpoints.on_capture(checkpoint);
        self.count_late();
        let mut operators = Vec::new();
        if let TaskInput::Source(uid, head) = &mut self.head {
            operators.push(CapturedOperator {
                uid: uid.clone(),
                keyed: None,
                operator: Vec::new(),
                sink: None,
                splits: head.snapshot().map_err(|error| match error.kind {
                    ConnectorErrorKind::Postponed => SnapshotError::Busy(error.message),
                    _ => {
                        SnapshotError::Declined(format!("the source failed to snapshot its splits: {error}"))
                    }
                })?,
                history: Vec::new(),
            });
        }
        let (mut prepares, mut pending) = (Vec::new(), Vec::new());
        let omits_state = self.stateless == Some(checkpoint) && self.ends.can_omit_state();
        for (uid, snapshot) in self.chain.snapshot(checkpoint, omits_state)? {
            prepares.extend(snapshot.prepare.map(|job| (uid.clone(), job)));
            if !snapshot.pending.is_empty() {
                pending.push((uid.clone(), snapshot.pending));
            }
            operators.push(CapturedOperator {
                history: (self.ends.history_of(&uid, omits_state))
                    .unwrap_or_else(|| self.chain.history_of(&uid)),
                uid,
                keyed: snapshot.keyed,
                operator: snapshot.operator,
                sink: snapshot.sink,
                splits: CapturedSplits::default(),
            });
        }
        for dead_letters in &mut self.rejections.dead_letters {
            let (uid, snapshot) = dead_letters.snapshot(checkpoint)?;
            prepares.extend(snapshot.prepare.map(|job| (uid.clone(), job)));
            if !snapshot.pending.is_empty() {
                pending.push((uid, snapshot.pending));
            }
        }
        let state = CapturedState {
            operators,
            watermark_ms: Some(self.chain.time_reached(self.watermark_ms)).filter(|at| *at != NO_WATERMARK),
            ended: self.phase == TaskPhase::Ended,
            row_counts: self.cell.counters.row_counts(),
        };
        Ok(TaskSnapshot {
            state,
            prepares,
            pending,
        })
    }
}

/// A crash point. An injected error fails the task, as one in its operators does.
fn fail_at(point: &'static str) -> Result<(), OperatorError> {
    inject::point(point).map_err(|error| OperatorFailure::Injected(error).into())
}

/// What a task contributes to a checkpoint.
struct TaskSnapshot {
    state: CapturedState,
    /// What each sink must still do for its output to be durable, by uid.
    prepares: Vec<(String, PrepareJob)>,
    /// What each sink prepared for checkpoints that did not complete, by uid.
    pending: Vec<(String, Vec<Committable>)>,
}
