//! The part of a task that reads its source or its input gate, and passes rows and watermarks to its chain.

use super::{Activity, StreamTask, TaskInput, TaskPhase};
use crate::engine::input::InputPoll;
use crate::flow::event::Barrier;
use crate::operators::{
    BatchOrigins, END_WATERMARK, ErrorKind, NO_WATERMARK, OperatorError, SourceStep, TaskNotice,
};
use holdfast_dataflow::rows::RowBatch;
use std::sync::atomic::Ordering;

impl StreamTask {
    pub(super) fn poll_source(&mut self, now_ms: u64) -> Result<Activity, OperatorError> {
        let TaskInput::Source(_, head) = &self.head else {
            return Ok(Activity::AwaitsWake);
        };
        if !head.holds_rows()
            && let Some(checkpoint) = self.due_trigger()
        {
            self.on_trigger(checkpoint)?;
            return Ok(Activity::Worked);
        }
        if self.phase == TaskPhase::Created || self.is_held {
            return Ok(Activity::AwaitsWake);
        }
        if let Some(wait) = self.turn.wait(now_ms) {
            return Ok(Activity::WaitsFor(wait));
        }
        let TaskInput::Source(_, head) = &mut self.head else {
            return Ok(Activity::AwaitsWake);
        };
        self.chain.watch().switch(0);
        match head
            .step(now_ms)
            .map_err(|error| error.in_operator(&self.source_label))?
        {
            SourceStep::Rows(rows) => {
                let origins = head.take_origins(rows.len());
                if !rows.is_empty() {
                    let bytes = crate::flow::event::batch_bytes(&rows.batch);
                    self.count_in(None, rows.len(), bytes);
                    self.chain.watch().rows(0, rows.len());
                    self.process_traced(rows, origins)?;
                }
            }
            SourceStep::Watermark(watermark_ms) => {
                // A watermark inside a batch is there for the row after it.
                if head.holds_rows() {
                    self.output.expedite_watermark();
                }
                self.advance(watermark_ms);
            }
            SourceStep::Marker(marker) => self.marker = Some(marker),
            SourceStep::Idle => self.fall_idle = true,
            SourceStep::Again => {}
            SourceStep::Wait(wait) => {
                if !self.end_replay()? {
                    return Ok(Activity::WaitsFor(wait));
                }
            }
            SourceStep::End => {
                self.phase = TaskPhase::Ending;
                self.advance(END_WATERMARK);
            }
        }
        Ok(Activity::Worked)
    }

    /// Tells the sink and the next tasks, once, that the task's input has caught up. Returns whether it has done that now.
    pub(super) fn end_replay(&mut self) -> Result<bool, OperatorError> {
        let has_caught_up = self.is_replaying
            && match (self.phase, &self.head) {
                (TaskPhase::Created, _) => false,
                // A held source reads only after a checkpoint, so no sink may make that checkpoint wait for its rows.
                (TaskPhase::Running, TaskInput::Source(_, head)) => self.is_held || head.has_caught_up(),
                (TaskPhase::Running, TaskInput::Inputs(gate)) => gate.has_caught_up(),
                (TaskPhase::Ending | TaskPhase::Ended | TaskPhase::Failed, _) => true,
            };
        if has_caught_up {
            self.is_replaying = false;
            self.chain.notify(TaskNotice::EndOfReplay)?;
            self.output.caught_up()?;
        }
        Ok(has_caught_up)
    }

    /// Gives a waiting marker to the operators and to the next tasks. Returns whether there was one.
    pub(super) fn pass_marker(&mut self) -> Result<bool, OperatorError> {
        let Some(marker) = self.marker else {
            return Ok(false);
        };
        self.chain.flush();
        if !self.chain.is_busy() {
            self.marker = None;
            self.chain.notify(TaskNotice::Marker(marker))?;
            self.output.marker(marker)?;
        }
        Ok(true)
    }

    /// Passes a source's rows down the chain, so that an error can name the record at fault.
    fn process_traced(&mut self, rows: RowBatch, origins: Option<BatchOrigins>) -> Result<(), OperatorError> {
        if let Some(slot) = &self.rejections.source_origins {
            slot.lock().clone_from(&origins);
        }
        let Some(tracer) = &self.rejections.tracer else {
            return self.chain.process(0, rows, &mut self.output);
        };
        tracer.read(&rows, origins.as_ref());
        let written = || self.cell.counters.records_out.load(Ordering::Relaxed);
        let first_number = written();
        let outcome = self.chain.process(0, rows.clone(), &mut self.output);
        let outcome = outcome.map_err(|error| match error.kind() {
            ErrorKind::Permanent => tracer.first_error(&rows, origins.as_ref()).unwrap_or(error),
            ErrorKind::Retriable => error,
        });
        if let Some(origins) = origins {
            tracer.written(rows, origins, first_number..written());
        }
        outcome
    }

    fn count_in(&mut self, channel: Option<usize>, rows: usize, bytes: usize) {
        if let Some(debloater) = &mut self.debloater {
            debloater.on_rows(channel, rows);
        }
        let counters = &self.cell.counters;
        counters.records_in.fetch_add(rows as u64, Ordering::Relaxed);
        counters.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn advance(&mut self, watermark_ms: i64) {
        // Silence that was read ahead is over.
        self.fall_idle = false;
        self.watermark_ms = self.watermark_ms.max(watermark_ms);
        self.chain.advance(watermark_ms);
    }

    /// Every input has become idle: announced once what event time has reached by it is through.
    fn fall_idle_at(&mut self, watermark_ms: i64) {
        if watermark_ms > self.watermark_ms {
            self.advance(watermark_ms);
        }
        self.fall_idle = true;
    }

    pub(super) fn poll_input(&mut self, now_ms: u64) -> Result<Activity, OperatorError> {
        let TaskInput::Inputs(gate) = &mut self.head else {
            return Ok(Activity::AwaitsWake);
        };
        self.chain.watch().switch(0);
        match gate.poll(now_ms)? {
            InputPoll::Rows {
                rows,
                input,
                bytes,
                channel,
                charge,
            } => {
                self.chain.set_sender_watermark(gate.watermark_of(channel));
                self.ends.on_rows(input, &self.cell.counters.warnings)?;
                self.count_in(Some(channel), rows.len(), bytes);
                self.ahead_bytes += bytes;
                let done = self.chain.process(input, rows, &mut self.output);
                if let TaskInput::Inputs(gate) = &self.head {
                    gate.release(channel, charge);
                }
                done?;
            }
            InputPoll::Watermark(watermark_ms) => self.advance(watermark_ms),
            InputPoll::Idle(watermark_ms) => self.fall_idle_at(watermark_ms),
            InputPoll::Aligned(outcome) => {
                let barrier = gate.barrier();
                let alignment_ms = gate.alignment_ms();
                if let Some((input, is_exhausted)) = gate.take_ended_input()
                    && self.ends.on_input_end(input, is_exhausted)
                {
                    self.chain.notify(TaskNotice::InputClosed(input))?;
                }
                if let Some(declined) = outcome.declined {
                    let reason = "the barrier of a newer checkpoint overtook it".to_owned();
                    self.events.declined(&self.cell.id, declined, reason, false);
                }
                if let Some(checkpoint) = outcome.capture {
                    let last_completed = barrier.map_or(self.last_completed, |b| b.last_completed);
                    self.notify_checkpoint_complete(last_completed)?;
                    let barrier = Barrier {
                        checkpoint,
                        last_completed: self.last_completed,
                    };
                    self.capture(barrier, alignment_ms)?;
                }
                self.after_alignment();
            }
            InputPoll::Marker(marker) => self.marker = Some(marker),
            InputPoll::Again => {}
            InputPoll::Empty(timeout) => return Ok(timeout.map_or(Activity::AwaitsWake, Activity::WaitsFor)),
        }
        Ok(Activity::Worked)
    }

    pub(super) fn after_alignment(&mut self) {
        let (TaskInput::Inputs(gate), None) = (&mut self.head, self.flushing) else {
            return;
        };
        match gate.after_end() {
            _ if self.phase == TaskPhase::Ended => {}
            InputPoll::Watermark(watermark_ms) => {
                if gate.aligner().all_ended() {
                    self.phase = TaskPhase::Ending;
                }
                self.advance(watermark_ms);
            }
            InputPoll::Idle(watermark_ms) => self.fall_idle_at(watermark_ms),
            _ => {}
        }
    }

    /// Downstream tasks lose their input watermarks at a restore. A source emits its own again; other tasks do so here.
    pub(super) fn repeat_watermark(&mut self) {
        let TaskInput::Inputs(gate) = &self.head else {
            return;
        };
        if self.watermark_ms != NO_WATERMARK && self.chain.repeat_watermark(self.watermark_ms) {
            // A watermark marks the channel active. Inputs that are idle already would not announce it again.
            self.fall_idle |= gate.is_idle();
        }
    }
}
