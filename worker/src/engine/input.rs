//! The input gate of a task: reads its channels, combines their watermarks, and aligns barriers.

use super::aligner::{AlignmentOutcome, BarrierAligner};
use super::watermark_demand::WatermarkDemand;
use crate::exchange::decode_rows;
use crate::flow::channel::Grant;
use crate::flow::event::{Barrier, Signal, batch_bytes};
use crate::flow::inbox::{ChannelQueues, Inbox, QueuedEvent, SharedQueues};
use crate::flow::rounds::Rounds;
use crate::flow::wake_condition::WakeCondition;
use crate::operators::{END_WATERMARK, NO_WATERMARK, OperatorError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_dataflow::graph::Edge;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use std::sync::Arc;
use std::time::Duration;

/// One channel into a task.
pub struct InputChannel {
    inbox: Arc<Inbox>,
    /// The number of the input that it belongs to.
    input: usize,
    schema: SchemaRef,
    /// The schema in which changes travel, if it carries any.
    packed: Option<SchemaRef>,
    watermark_ms: i64,
    idle: bool,
    /// Event time when it fell silent, or when all had.
    silent_ms: i64,
    /// The combined watermark when the channel became active again. The channel is ignored until it catches up.
    resume_ms: i64,
    /// The oldest round that may still come.
    oldest_round: u64,
    /// The last grant that was sent to the sender.
    granted: Option<Grant>,
    /// It has brought [`Signal::Exhausted`].
    is_exhausted: bool,
}

impl InputChannel {
    /// A channel whose rows have `schema`.
    #[must_use]
    pub fn new(inbox: Arc<Inbox>, schema: SchemaRef) -> Self {
        Self {
            inbox,
            input: 0,
            schema,
            packed: None,
            watermark_ms: NO_WATERMARK,
            idle: false,
            silent_ms: NO_WATERMARK,
            resume_ms: NO_WATERMARK,
            oldest_round: 0,
            granted: None,
            is_exhausted: false,
        }
    }

    #[must_use]
    pub fn of(inbox: Arc<Inbox>, edge: &Edge) -> Self {
        Self {
            input: edge.input as usize,
            packed: edge.changes.then(|| RowBatch::packed_schema(&edge.schema)),
            ..Self::new(inbox, edge.schema.clone())
        }
    }

    /// Whether it is active, and has caught up since it was idle.
    fn counts(&self) -> bool {
        !self.idle && self.watermark_ms >= self.resume_ms
    }
}

#[derive(Debug)]
pub enum InputPoll {
    /// Rows, with what they took in the channel: to be given back by [`InputGate::release`].
    Rows {
        rows: RowBatch,
        /// The number of their input.
        input: usize,
        bytes: usize,
        channel: usize,
        /// What to give back.
        charge: u32,
    },
    /// Event time has advanced, or the inputs are back after silence.
    Watermark(i64),
    /// Every input that has not ended is silent, and event time has come this far.
    Idle(i64),
    Marker(SnapshotMarker),
    /// A barrier or an end: see the verdict.
    Aligned(AlignmentOutcome),
    /// Something that changes nothing; ask again.
    Again,
    /// Nothing can be read before the task is woken, or before this time has passed.
    Empty(Option<Duration>),
}

/// All input channels of one task.
pub struct InputGate {
    queues: Arc<SharedQueues>,
    /// In the order of their queues.
    channels: Vec<InputChannel>,
    aligner: BarrierAligner,
    /// The checkpoint that was being aligned at the last poll. The task may abort it between two polls.
    aligning: Option<CheckpointId>,
    demand: WatermarkDemand,
    /// When the combined watermark last advanced, until the pause after that is over.
    advanced_at_ms: Option<u64>,
    /// Whether the queues have a [`WakeCondition`] that fits the signals so far.
    has_condition: bool,
    combined_ms: i64,
    idle: bool,
    aligning_since_ms: u64,
    alignment_ms: u32,
    /// The barrier that is being aligned, as it came.
    barrier: Option<Barrier>,
    rounds: Rounds,
    /// How many channels have brought [`Signal::CaughtUp`].
    caught_up_count: usize,
    /// The input whose last channel has just ended.
    ended_input: Option<usize>,
}

impl InputGate {
    /// Over all channels of `queues`; checkpoints up to `last` are over and event time had reached `watermark_ms`.
    #[must_use]
    pub fn new(
        queues: Arc<SharedQueues>,
        mut channels: Vec<InputChannel>,
        last: CheckpointId,
        watermark_ms: i64,
        demand: WatermarkDemand,
    ) -> Self {
        channels.sort_by_key(|channel| channel.inbox.index());
        let aligner = BarrierAligner::new(channels.len(), last);
        Self {
            queues,
            channels,
            aligner,
            aligning: None,
            demand,
            advanced_at_ms: None,
            has_condition: false,
            combined_ms: watermark_ms,
            idle: false,
            aligning_since_ms: 0,
            alignment_ms: 0,
            barrier: None,
            rounds: Rounds::default(),
            caught_up_count: 0,
            ended_input: None,
        }
    }

    /// Every input that goes on has become idle, and that was passed on.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.idle
    }

    /// The state of alignment.
    pub fn aligner(&mut self) -> &mut BarrierAligner {
        &mut self.aligner
    }

    /// How long the last alignment took.
    #[must_use]
    pub fn alignment_ms(&self) -> u32 {
        self.alignment_ms
    }

    /// The newest barrier that came.
    #[must_use]
    pub fn barrier(&self) -> Option<Barrier> {
        self.barrier
    }

    /// The rounds to which the next rows may belong.
    #[must_use]
    pub fn rounds(&self) -> Rounds {
        self.rounds
    }

    /// Whether every channel has brought [`Signal::CaughtUp`].
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.caught_up_count == self.channels.len()
    }

    /// The input that the last poll has ended, if any, and whether it is exhausted.
    pub fn take_ended_input(&mut self) -> Option<(usize, bool)> {
        let input = self.ended_input.take()?;
        let mut own = self.channels.iter().filter(|channel| channel.input == input);
        Some((input, own.all(|channel| channel.is_exhausted)))
    }

    /// Whether every channel has brought [`Signal::Exhausted`].
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.channels.iter().all(|channel| channel.is_exhausted)
    }

    fn update_oldest_round(&mut self) {
        let open = (0..self.channels.len()).filter(|channel| !self.aligner.has_ended(*channel));
        let oldest = open.map(|channel| self.channels[channel].oldest_round).min();
        self.rounds.oldest = oldest.unwrap_or(self.rounds.oldest);
    }

    /// How many channels there are.
    #[must_use]
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Sends each channel's grant to its sender.
    pub fn grant(&mut self, grants: impl Iterator<Item = Grant>) {
        for (channel, grant) in self.channels.iter_mut().zip(grants) {
            if channel.granted.is_none_or(|sent| grant.differs_from(sent)) {
                channel.granted = Some(grant);
                channel.inbox.grant(grant);
            }
        }
    }

    /// The last watermark that a channel has brought.
    #[must_use]
    pub fn watermark_of(&self, channel: usize) -> i64 {
        self.channels[channel].watermark_ms
    }

    /// Gives the credit of consumed rows back.
    pub fn release(&self, channel: usize, charge: u32) {
        if let Some(channel) = self.channels.get(channel) {
            channel.inbox.release(charge);
        }
    }

    /// Takes one event from the next open channel that has one. Signals that each channel repeats are taken together.
    ///
    /// # Errors
    /// If rows cannot be decoded.
    pub fn poll(&mut self, now_ms: u64) -> Result<InputPoll, OperatorError> {
        let shared = self.queues.clone();
        let mut queues = shared.lock();
        if self.aligning != self.aligner.aligning() {
            self.aligning = self.aligner.aligning();
            self.has_condition = false;
            queues.unblock();
        }
        let mut has_signals = false;
        while let Some((at, &QueuedEvent::Signal(signal))) = queues.peek(|at| self.aligner.is_open(at))
            && self.can_accumulate(at, signal)
        {
            queues.pop();
            self.take_signal(at, signal, now_ms);
            has_signals = true;
        }
        if has_signals {
            drop(queues);
            return Ok(self.after_signals(now_ms));
        }
        let Some((at, event, charge)) = queues.pop() else {
            return Ok(InputPoll::Empty(self.prepare_wait(&mut queues, now_ms)));
        };
        drop(queues);
        match event {
            QueuedEvent::Rows(batch) => self.take_rows(at, batch, charge),
            QueuedEvent::Encoded(body) => {
                let channel = &self.channels[at];
                let schema = channel.packed.as_ref().unwrap_or(&channel.schema);
                let batch = decode_rows(&body, schema).map_err(OperatorError::exchange)?;
                self.take_rows(at, batch, charge)
            }
            QueuedEvent::Signal(signal) => {
                let polled = self.take_signal(at, signal, now_ms);
                Ok(polled.unwrap_or_else(|| self.after_signals(now_ms)))
            }
        }
    }

    /// Whether the task need not act between this signal and the next one.
    fn can_accumulate(&self, at: usize, signal: Signal) -> bool {
        match signal {
            Signal::Watermark(_) => !self.channels[at].idle,
            Signal::Rounds(_) | Signal::CaughtUp | Signal::Exhausted => true,
            Signal::Barrier(barrier) => {
                self.aligning == Some(barrier.checkpoint) && self.aligner.open_count() > 1
            }
            Signal::Idle | Signal::Marker(_) | Signal::End => false,
        }
    }

    /// Tells the queues which signals wake the task. Returns for how long no watermark does.
    fn prepare_wait(&mut self, queues: &mut ChannelQueues, now_ms: u64) -> Option<Duration> {
        let pause_ms = self.demand.pause_ms(self.channels.len());
        let pause_left_ms = self
            .advanced_at_ms
            .map_or(0, |at_ms| pause_ms.saturating_sub(now_ms.abs_diff(at_ms)));
        if pause_left_ms == 0 && self.advanced_at_ms.take().is_some() {
            self.has_condition = false;
        }
        if !std::mem::replace(&mut self.has_condition, true) {
            queues.wake_on(self.wake_condition(match pause_left_ms {
                0 => self.demand.next_due_ms(self.combined_ms),
                _ => END_WATERMARK,
            }));
        }
        (pause_left_ms > 0).then(|| Duration::from_millis(pause_left_ms))
    }

    fn wake_condition(&self, watermark_ms: i64) -> WakeCondition {
        let all = || 0..self.channels.len();
        let goes_on = |at: usize| !self.aligner.has_ended(at);
        let is_behind = |channel: &InputChannel| channel.counts() && channel.watermark_ms < watermark_ms;
        let round = self.rounds.oldest;
        WakeCondition {
            watermark_ms,
            behind: all()
                .map(|at| goes_on(at) && is_behind(&self.channels[at]))
                .collect(),
            round,
            in_round: all()
                .map(|at| goes_on(at) && self.channels[at].oldest_round <= round)
                .collect(),
            aligning: self.aligning,
            unaligned: all().map(|at| self.aligner.is_open(at)).collect(),
        }
    }

    fn take_rows(&self, at: usize, batch: RecordBatch, charge: u32) -> Result<InputPoll, OperatorError> {
        let bytes = batch_bytes(&batch);
        let channel = &self.channels[at];
        let rows = match channel.packed {
            Some(_) => RowBatch::unpack(&batch, &channel.schema)?,
            None => batch.into(),
        };
        Ok(InputPoll::Rows {
            rows,
            input: channel.input,
            bytes,
            channel: at,
            charge,
        })
    }

    /// Records a signal. `None` if [`Self::after_signals`] tells what follows from it.
    fn take_signal(&mut self, at: usize, signal: Signal, now_ms: u64) -> Option<InputPoll> {
        self.has_condition = false;
        let channel = &mut self.channels[at];
        match signal {
            // The input's end follows and counts instead: it knows whether others go on. If those are silent for now, every
            // row that they still bring would be late otherwise.
            Signal::Watermark(END_WATERMARK) => {}
            Signal::Watermark(watermark_ms) => {
                channel.watermark_ms = channel.watermark_ms.max(watermark_ms);
                if std::mem::take(&mut channel.idle) {
                    let went_on = self.combined_ms > channel.silent_ms;
                    channel.resume_ms = if went_on { self.combined_ms } else { NO_WATERMARK };
                }
            }
            Signal::Idle => {
                if !std::mem::replace(&mut channel.idle, true) {
                    channel.silent_ms = self.combined_ms;
                }
            }
            Signal::Rounds(rounds) => {
                channel.oldest_round = rounds.oldest;
                self.rounds.newest = self.rounds.newest.max(rounds.newest);
            }
            Signal::CaughtUp => self.caught_up_count += 1,
            Signal::Exhausted => channel.is_exhausted = true,
            Signal::Barrier(barrier) => return Some(self.take_barrier(at, barrier, now_ms)),
            Signal::Marker(marker) => return Some(InputPoll::Marker(marker)),
            Signal::End => {
                let input = channel.input;
                let outcome = self.aligner.on_end(at);
                let mut own = (0..self.channels.len()).filter(|other| self.channels[*other].input == input);
                self.ended_input = own.all(|other| self.aligner.has_ended(other)).then_some(input);
                self.update_oldest_round();
                return Some(self.on_alignment(outcome, now_ms));
            }
        }
        None
    }

    fn after_signals(&mut self, now_ms: u64) -> InputPoll {
        self.update_oldest_round();
        let polled = self.combine();
        if matches!(polled, InputPoll::Watermark(_)) {
            self.advanced_at_ms = Some(now_ms);
        }
        polled
    }

    fn take_barrier(&mut self, at: usize, barrier: Barrier, now_ms: u64) -> InputPoll {
        if self.aligner.aligning().is_none() {
            self.aligning_since_ms = now_ms;
        }
        let outcome = self.aligner.on_barrier(at, barrier.checkpoint);
        if outcome.declined.is_some() {
            self.aligning_since_ms = now_ms;
        }
        let newest = self
            .barrier
            .map_or(CheckpointId(0), |b| b.last_completed)
            .max(barrier.last_completed);
        if self.barrier.is_none_or(|b| b.checkpoint <= barrier.checkpoint) {
            self.barrier = Some(Barrier {
                last_completed: newest,
                ..barrier
            });
        }
        self.on_alignment(outcome, now_ms)
    }

    fn on_alignment(&mut self, outcome: AlignmentOutcome, now_ms: u64) -> InputPoll {
        if outcome.capture.is_some() {
            let took = now_ms.saturating_sub(self.aligning_since_ms);
            self.alignment_ms = u32::try_from(took).unwrap_or(u32::MAX);
        }
        InputPoll::Aligned(outcome)
    }

    /// The least watermark of channels that have neither ended nor become idle. Never goes back. One that returns from
    /// silence with old rows does not hold up the others, as in Flink, if those had gone on meanwhile.
    fn combine(&mut self) -> InputPoll {
        let open = (0..self.channels.len()).filter(|i| !self.aligner.has_ended(*i));
        let active = open.filter(|i| !self.channels[*i].idle);
        let least = active
            .clone()
            .filter(|i| self.channels[*i].counts())
            .map(|i| self.channels[i].watermark_ms)
            .min();
        let Some(least) = least.or_else(|| active.map(|_| self.combined_ms).next()) else {
            if self.aligner.all_ended() || std::mem::replace(&mut self.idle, true) {
                return InputPoll::Again;
            }
            // The channel that becomes idle first must not decide which windows fire: as in Flink, the furthest one counts.
            // So does the last watermark of an input that has ended.
            let furthest = self.channels.iter().map(|channel| channel.watermark_ms).max();
            let reached_ms = self.combined_ms.max(furthest.unwrap_or(NO_WATERMARK));
            self.combined_ms = reached_ms;
            self.channels.iter_mut().for_each(|c| c.silent_ms = reached_ms);
            return InputPoll::Idle(reached_ms);
        };
        let back = std::mem::take(&mut self.idle);
        if least > self.combined_ms {
            self.combined_ms = least;
            return InputPoll::Watermark(least);
        }
        if back {
            InputPoll::Watermark(self.combined_ms)
        } else {
            InputPoll::Again
        }
    }

    /// What follows for event time from an input's end, which may have held it back.
    pub fn after_end(&mut self) -> InputPoll {
        if self.aligner.all_ended() {
            self.combined_ms = END_WATERMARK;
            return InputPoll::Watermark(END_WATERMARK);
        }
        self.combine()
    }
}

#[cfg(test)]
mod tests;
