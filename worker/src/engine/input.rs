//! The input gate of a task: reads its channels, combines their watermarks, and aligns barriers.

use super::aligner::{AlignmentOutcome, BarrierAligner};
use crate::exchange::decode_rows;
use crate::flow::channel::{Grant, Inbox, QueuedEvent};
use crate::flow::event::{Barrier, StreamEvent, batch_bytes};
use crate::flow::rounds::Rounds;
use crate::operators::{END_WATERMARK, NO_WATERMARK, OperatorError};
use arrow::datatypes::SchemaRef;
use holdfast_common::CheckpointId;
use holdfast_dataflow::graph::Edge;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use std::sync::Arc;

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
        }
    }

    /// A channel of an edge.
    #[must_use]
    pub fn of(inbox: Arc<Inbox>, edge: &Edge) -> Self {
        Self {
            input: edge.input as usize,
            packed: edge.changes.then(|| RowBatch::packed_schema(&edge.schema)),
            ..Self::new(inbox, edge.schema.clone())
        }
    }
}

/// What the inputs brought.
#[derive(Debug)]
pub enum InputPoll {
    /// Rows, with what they took in the channel: to be given back by [`InputGate::release`].
    Rows {
        /// The rows.
        rows: RowBatch,
        /// The number of their input.
        input: usize,
        /// Bytes of the rows.
        bytes: usize,
        /// Which channel.
        channel: usize,
        /// What to give back.
        charge: u32,
    },
    /// Event time has advanced, or the inputs are back after silence.
    Watermark(i64),
    /// Every input that has not ended is silent, and event time has come this far.
    Idle(i64),
    /// See [`SnapshotMarker`].
    Marker(SnapshotMarker),
    /// A barrier or an end: see the verdict.
    Aligned(AlignmentOutcome),
    /// Something that changes nothing; ask again.
    Again,
    /// Nothing can be read now.
    Empty,
}

/// All input channels of one task.
pub struct InputGate {
    channels: Vec<InputChannel>,
    aligner: BarrierAligner,
    next: usize,
    combined_ms: i64,
    idle: bool,
    aligning_since_ms: u64,
    alignment_ms: u32,
    /// The barrier that is being aligned, as it came.
    barrier: Option<Barrier>,
    rounds: Rounds,
}

impl InputGate {
    /// Over the task's channels; checkpoints up to `last` are over and event time had reached `watermark_ms`.
    #[must_use]
    pub fn new(channels: Vec<InputChannel>, last: CheckpointId, watermark_ms: i64) -> Self {
        let aligner = BarrierAligner::new(channels.len(), last);
        Self {
            channels,
            aligner,
            next: 0,
            combined_ms: watermark_ms,
            idle: false,
            aligning_since_ms: 0,
            alignment_ms: 0,
            barrier: None,
            rounds: Rounds::default(),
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

    /// Gives the credit of consumed rows back.
    pub fn release(&self, channel: usize, charge: u32) {
        if let Some(channel) = self.channels.get(channel) {
            channel.inbox.release(charge);
        }
    }

    /// Takes one event from the next open channel that has one.
    ///
    /// # Errors
    /// If rows cannot be decoded.
    pub fn poll(&mut self, now_ms: u64) -> Result<InputPoll, OperatorError> {
        let count = self.channels.len();
        for step in 0..count {
            let at = (self.next + step) % count;
            if !self.aligner.is_open(at) {
                continue;
            }
            let Some((payload, charge)) = self.channels[at].inbox.pop() else {
                continue;
            };
            self.next = (at + 1) % count;
            let event = match payload {
                QueuedEvent::Event(event) => event,
                QueuedEvent::Encoded(body) => {
                    let channel = &self.channels[at];
                    let schema = channel.packed.as_ref().unwrap_or(&channel.schema);
                    StreamEvent::Data(decode_rows(&body, schema).map_err(OperatorError::exchange)?)
                }
            };
            return self.take(at, event, charge, now_ms);
        }
        Ok(InputPoll::Empty)
    }

    fn take(
        &mut self,
        at: usize,
        event: StreamEvent,
        charge: u32,
        now_ms: u64,
    ) -> Result<InputPoll, OperatorError> {
        Ok(match event {
            StreamEvent::Data(batch) => {
                let bytes = batch_bytes(&batch);
                let channel = &self.channels[at];
                let rows = match channel.packed {
                    Some(_) => RowBatch::unpack(&batch, &channel.schema)?,
                    None => batch.into(),
                };
                InputPoll::Rows {
                    rows,
                    input: channel.input,
                    bytes,
                    channel: at,
                    charge,
                }
            }
            // The input's end follows and counts instead: it knows whether others go on. If those are silent for now, every
            // row that they still bring would be late otherwise.
            StreamEvent::Watermark(END_WATERMARK) => InputPoll::Again,
            StreamEvent::Watermark(watermark_ms) => {
                let channel = &mut self.channels[at];
                channel.watermark_ms = channel.watermark_ms.max(watermark_ms);
                if std::mem::take(&mut channel.idle) {
                    let went_on = self.combined_ms > channel.silent_ms;
                    channel.resume_ms = if went_on { self.combined_ms } else { NO_WATERMARK };
                }
                self.combine()
            }
            StreamEvent::Idle => {
                let channel = &mut self.channels[at];
                if !std::mem::replace(&mut channel.idle, true) {
                    channel.silent_ms = self.combined_ms;
                }
                self.combine()
            }
            StreamEvent::Barrier(barrier) => {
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
            StreamEvent::Rounds(rounds) => {
                self.channels[at].oldest_round = rounds.oldest;
                self.rounds.newest = self.rounds.newest.max(rounds.newest);
                self.update_oldest_round();
                InputPoll::Again
            }
            StreamEvent::Marker(marker) => InputPoll::Marker(marker),
            StreamEvent::End => {
                let outcome = self.aligner.on_end(at);
                self.update_oldest_round();
                self.on_alignment(outcome, now_ms)
            }
        })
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
        let counts = |i: &usize| self.channels[*i].watermark_ms >= self.channels[*i].resume_ms;
        let least = active
            .clone()
            .filter(counts)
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
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::flow::channel::Credit;

    /// A gate over `count` channels, and the channels' sending ends.
    fn gate(count: usize, watermark_ms: i64) -> (InputGate, Vec<Arc<Inbox>>) {
        let inboxes: Vec<Arc<Inbox>> = (0..count)
            .map(|_| Arc::new(Inbox::new(Arc::default(), Arc::new(Credit::new(Arc::default())))))
            .collect();
        let schema = crate::testing::generator::GeneratedInput::schema();
        let channels = inboxes
            .iter()
            .map(|i| InputChannel::new(i.clone(), schema.clone()))
            .collect();
        (InputGate::new(channels, CheckpointId(0), watermark_ms), inboxes)
    }

    fn send(gate: &mut InputGate, inbox: &Inbox, event: StreamEvent) -> String {
        assert!(inbox.push(QueuedEvent::Event(event), 0));
        match gate.poll(0).unwrap() {
            InputPoll::Watermark(at) => format!("watermark {at}"),
            InputPoll::Aligned(_) => match gate.after_end() {
                InputPoll::Watermark(at) => format!("end, watermark {at}"),
                InputPoll::Idle(at) => format!("end, idle at {at}"),
                _ => "end".to_owned(),
            },
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn an_input_that_resumes_with_old_rows_does_not_hold_back_the_watermark() {
        let (mut gate, i) = gate(2, NO_WATERMARK);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(100)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(50)), "watermark 50");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "watermark 100");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(60)), "Again");
        assert_eq!(
            send(&mut gate, &i[0], StreamEvent::Watermark(120)),
            "watermark 120"
        );
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(130)), "Again");
        assert_eq!(
            send(&mut gate, &i[0], StreamEvent::Watermark(150)),
            "watermark 130"
        );
        // Alone among silent ones it keeps event time where it is.
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Idle), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "Idle(150)");
        assert_eq!(
            send(&mut gate, &i[1], StreamEvent::Watermark(140)),
            "watermark 150"
        );
        assert_eq!(
            send(&mut gate, &i[1], StreamEvent::Watermark(160)),
            "watermark 160"
        );
    }

    #[test]
    fn inputs_that_return_together_wait_for_each_other() {
        let (mut gate, i) = gate(2, NO_WATERMARK);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(100)), "Again");
        assert_eq!(
            send(&mut gate, &i[1], StreamEvent::Watermark(150)),
            "watermark 100"
        );
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Idle), "watermark 150");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "Idle(150)");
        assert_eq!(
            send(&mut gate, &i[1], StreamEvent::Watermark(150)),
            "watermark 150"
        );
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(100)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(300)), "Again");
        assert_eq!(
            send(&mut gate, &i[0], StreamEvent::Watermark(250)),
            "watermark 250"
        );
    }

    #[test]
    fn the_least_watermark_counts_and_never_goes_back() {
        let (mut gate, i) = gate(2, 10);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(50)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(5)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(20)), "watermark 20");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(7)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::End), "end, watermark 50");
        assert_eq!(
            send(&mut gate, &i[0], StreamEvent::End),
            format!("end, watermark {END_WATERMARK}")
        );
    }

    #[test]
    fn idle_inputs_are_ignored_until_they_are_active_again() {
        let (mut gate, i) = gate(3, NO_WATERMARK);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(50)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "Again");
        assert_eq!(send(&mut gate, &i[2], StreamEvent::Idle), "watermark 50");
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Idle), "Idle(50)");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(30)), "watermark 50");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::End), "end, idle at 50");
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(60)), "watermark 60");
    }

    /// The end of one input does not advance another that is idle.
    #[test]
    fn an_input_that_ends_beside_an_idle_one_does_not_end_event_time() {
        let (mut gate, i) = gate(2, 10);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(20)), "Again");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "watermark 20");
        assert_eq!(
            send(&mut gate, &i[0], StreamEvent::Watermark(END_WATERMARK)),
            "Again"
        );
        assert_eq!(send(&mut gate, &i[0], StreamEvent::End), "end, idle at 20");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Watermark(50)), "watermark 50");
    }

    #[test]
    fn a_finished_input_counts_once_the_others_are_idle() {
        let (mut gate, i) = gate(2, NO_WATERMARK);
        assert_eq!(send(&mut gate, &i[0], StreamEvent::Watermark(20)), "Again");
        assert_eq!(send(&mut gate, &i[0], StreamEvent::End), "end");
        assert_eq!(send(&mut gate, &i[1], StreamEvent::Idle), "Idle(20)");
    }

    #[test]
    fn the_furthest_input_counts_whichever_becomes_idle_last() {
        for last in 0..2 {
            let (mut gate, i) = gate(2, NO_WATERMARK);
            send(&mut gate, &i[0], StreamEvent::Watermark(50));
            assert_eq!(
                send(&mut gate, &i[1], StreamEvent::Watermark(100)),
                "watermark 50"
            );
            send(&mut gate, &i[1 - last], StreamEvent::Idle);
            assert_eq!(send(&mut gate, &i[last], StreamEvent::Idle), "Idle(100)");
        }
    }
}
