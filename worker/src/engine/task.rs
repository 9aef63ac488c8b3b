//! A task: one subtask of one vertex, as a state machine that a slot thread (or a test) steps. A step never waits:
//! everything comes through the mailbox and the channels. Must not know threads or sockets.

use super::api::EngineEvent;
use super::capture::{CapturedOperator, CapturedState};
use super::events::EventQueue;
use super::input::{InputGate, InputPoll};
use super::output::TaskOutput;
use super::rejections::TaskRejections;
use crate::flow::cell::{Mail, TaskCell};
use crate::flow::debloat::{Debloater, Debloating, WaitReason};
use crate::flow::event::Barrier;
use crate::flow::meter::Stopwatch;
use crate::flow::rounds::Rounds;
use crate::operators::{
    BatchOrigins, Chain, END_WATERMARK, ErrorKind, FailureCause, NO_WATERMARK, OperatorError, SnapshotError,
    SourceHead, SourceStep,
};
use holdfast_common::CheckpointId;
use holdfast_common::clock::SharedClock;
use holdfast_common::inject::{self, points};
use holdfast_dataflow::connector::{Committable, PrepareJob, Readiness};
use holdfast_dataflow::rows::RowBatch;
use holdfast_proto::control::TaskStatus;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Bytes of rows that a task takes on its way to barriers while the same results are due. Each checkpoint lets in what the
/// channels hold, so a job that cannot keep up would take all its input into state.
const AHEAD_BYTES_MAX: usize = 256 << 20;

/// What a step came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepOutcome {
    /// It worked, and may go on at once.
    Busy,
    /// There is no room downstream.
    Blocked,
    /// There is nothing to do before a wake, or before this time has passed.
    Idle(Option<Duration>),
    /// It has failed and will do nothing more.
    Failed,
}

/// Where a task's rows come from.
pub enum TaskInput {
    /// A reader, with the uid of its state.
    Source(String, Box<SourceHead>),
    /// Channels.
    Inputs(InputGate),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskPhase {
    /// Sources wait for the start.
    Created,
    Running,
    /// Every input has ended; what is due is being emitted.
    Ending,
    /// Everything was emitted.
    Ended,
    Failed,
}

/// See the module.
pub struct StreamTask {
    cell: Arc<TaskCell>,
    head: TaskInput,
    chain: Chain,
    output: TaskOutput,
    events: EventQueue,
    clock: SharedClock,
    phase: TaskPhase,
    /// Newest checkpoint asked for directly.
    triggered: Option<CheckpointId>,
    /// Newest checkpoint that is over here, for sources.
    last: CheckpointId,
    settled: CheckpointId,
    watermark_ms: i64,
    /// Silence to pass on, once what is due is emitted.
    fall_idle: bool,
    /// A barrier, with the time of its alignment, that waits for rows which operators had collected.
    flushing: Option<(Barrier, u32)>,
    /// Bytes of rows that were taken since nothing was due last.
    ahead_bytes: usize,
    source_label: String,
    rejections: TaskRejections,
    is_dry_run: bool,
    /// The rounds that were announced last, if the job has any.
    rounds: Option<Rounds>,
    debloater: Option<Debloater>,
}

/// What a task is made of.
pub struct TaskParts {
    /// Mailbox, status, counters.
    pub cell: Arc<TaskCell>,
    /// Where rows come from.
    pub head: TaskInput,
    /// The operators.
    pub chain: Chain,
    /// Where rows go.
    pub output: TaskOutput,
    /// Where events for the agent go.
    pub events: EventQueue,
    /// Stamps.
    pub clock: SharedClock,
    /// Checkpoint of the restore.
    pub last: CheckpointId,
    /// Event time of the restore.
    pub watermark_ms: i64,
    /// How errors name the source, if there is one.
    pub source_label: String,
    /// What the source and the sink reject.
    pub rejections: TaskRejections,
    /// Sinks discard their rows, so no checkpoint may cover them.
    pub is_dry_run: bool,
    /// Whether the job's tasks announce [`Rounds`].
    pub has_rounds: bool,
    /// How buffers are bounded by time, if they are.
    pub debloating: Option<Debloating>,
}

impl StreamTask {
    /// A task that has not started.
    #[must_use]
    pub fn new(mut parts: TaskParts) -> Self {
        let debloater = parts.debloating.map(|settings| {
            parts.chain.debloat(Duration::from_millis(settings.target_ms));
            if settings.starts_small {
                parts.output.start_small();
            }
            let channels = match &parts.head {
                TaskInput::Source(..) => 0,
                TaskInput::Inputs(gate) => gate.channel_count(),
            };
            Debloater::new(settings, channels)
        });
        Self {
            debloater,
            cell: parts.cell,
            head: parts.head,
            chain: parts.chain,
            output: parts.output,
            events: parts.events,
            clock: parts.clock,
            phase: TaskPhase::Created,
            triggered: None,
            last: parts.last,
            settled: parts.last,
            watermark_ms: parts.watermark_ms,
            fall_idle: false,
            flushing: None,
            ahead_bytes: 0,
            source_label: parts.source_label,
            rejections: parts.rejections,
            is_dry_run: parts.is_dry_run,
            rounds: parts.has_rounds.then(Rounds::default),
        }
    }

    /// The shared part.
    #[must_use]
    pub fn cell(&self) -> &Arc<TaskCell> {
        &self.cell
    }

    /// For whoever times the steps.
    pub fn watch(&mut self) -> &mut Stopwatch {
        self.chain.watch()
    }

    /// Does at most `turns` pieces of work.
    pub fn step(&mut self, turns: usize) -> StepOutcome {
        if self.phase == TaskPhase::Failed {
            return StepOutcome::Failed;
        }
        match self.try_step(turns) {
            Ok(progress) => progress,
            Err(error) => {
                self.fail(self.rejections.explain(error));
                StepOutcome::Failed
            }
        }
    }

    /// Ends the task with an error.
    pub fn fail(&mut self, error: OperatorError) {
        self.phase = TaskPhase::Failed;
        if self.cell.set_status(TaskStatus::Failed) {
            tracing::warn!(task = %self.cell.id, %error, "task failed");
            self.events.status(&self.cell.id, TaskStatus::Failed, Some(error));
        }
    }

    /// Drops the task. The end of a job follows its last checkpoint at once, and connectors still hear of that one.
    pub fn close(mut self) {
        for mail in self.cell.receive() {
            if let Mail::Settled(checkpoint) = mail {
                self.settle(checkpoint);
            }
        }
    }

    fn try_step(&mut self, turns: usize) -> Result<StepOutcome, OperatorError> {
        let now_ms = self.clock.now_ms();
        if let Some(debloater) = &mut self.debloater {
            debloater.on_step(now_ms);
        }
        self.read_mail()?;
        self.rejections.report_held(&self.cell, now_ms);
        for turn in 0..turns {
            let watch = self.chain.watch();
            watch.switch(watch.last());
            if !self.output.flush(now_ms)? {
                if self.output.has_back_pressure() {
                    self.begin_wait(WaitReason::BackPressure);
                }
                return Ok(StepOutcome::Blocked);
            }
            let Readiness::Ready(sink_due) = self.chain.poll(now_ms)? else {
                // A lookup's wait does not count: it is for round trips, which smaller batches would only multiply.
                if self.output.is_empty() && self.chain.is_last_full() {
                    self.begin_wait(WaitReason::BackPressure);
                }
                return Ok(StepOutcome::Blocked);
            };
            let Readiness::Ready(dead_letters_due) = self.rejections.poll(now_ms)? else {
                return Ok(StepOutcome::Blocked);
            };
            if let Some(idle) = self.turn(now_ms)? {
                let linger = self.output.linger_left_ms(now_ms);
                let linger = linger.map(|l| Duration::from_millis(l.max(1)));
                let wait = [
                    idle,
                    linger,
                    sink_due,
                    dead_letters_due,
                    self.next_round_in(now_ms),
                ]
                .into_iter()
                .flatten()
                .min();
                self.count_late();
                return Ok(if turn == 0 {
                    self.begin_wait(WaitReason::Input);
                    StepOutcome::Idle(wait)
                } else {
                    StepOutcome::Busy
                });
            }
        }
        self.count_late();
        Ok(StepOutcome::Busy)
    }

    fn begin_wait(&mut self, wait: WaitReason) {
        if let Some(debloater) = &mut self.debloater {
            debloater.on_wait(wait, self.clock.now_ms());
        }
    }

    /// Fits the task's buffers to its back pressure, before it takes input. `Some` if it has to pause first.
    fn debloat(&mut self, now_ms: u64) -> Option<Duration> {
        if self.debloater.as_mut()?.update() {
            self.apply_limit();
        }
        let pause_ms = self
            .debloater
            .as_mut()?
            .pause_left_ms(self.chain.held_rows(), now_ms);
        pause_ms.map(Duration::from_millis)
    }

    fn apply_limit(&mut self) {
        let Some(debloater) = &self.debloater else {
            return;
        };
        self.chain.limit_mini_batches(debloater.mini_batch_rows());
        match &mut self.head {
            TaskInput::Source(_, head) => head.set_batch_rows(debloater.source_batch_rows()),
            TaskInput::Inputs(gate) => gate.grant(debloater.grants()),
        }
    }

    fn count_late(&mut self) {
        let late = self.chain.take_late_rows();
        if late > 0 {
            self.cell.counters.late.fetch_add(late, Ordering::Relaxed);
        }
    }

    fn read_mail(&mut self) -> Result<(), OperatorError> {
        for mail in self.cell.receive() {
            match mail {
                Mail::Start => {
                    if self.phase == TaskPhase::Created {
                        self.phase = TaskPhase::Running;
                        self.apply_limit();
                        self.repeat_watermark();
                        if self.cell.set_status(TaskStatus::Running) {
                            self.events.status(&self.cell.id, TaskStatus::Running, None);
                        }
                    }
                }
                Mail::Trigger(checkpoint) => self.triggered = self.triggered.max(Some(checkpoint)),
                Mail::Abort(checkpoint) => {
                    self.cell.checkpoints.on_abort(checkpoint);
                    self.last = self.last.max(checkpoint);
                    if let TaskInput::Inputs(gate) = &mut self.head {
                        gate.aligner().on_abort(checkpoint);
                    }
                }
                Mail::ReleaseAlignment => self.release_alignment(),
                Mail::Settled(checkpoint) => self.settle(checkpoint),
                Mail::Prepared {
                    checkpoint,
                    sink_uid,
                    committables,
                } => {
                    for dead_letters in &mut self.rejections.dead_letters {
                        dead_letters.prepared(&sink_uid, checkpoint, &committables);
                    }
                    self.chain.prepared(&sink_uid, checkpoint, committables);
                }
                Mail::Fail(reason) => return Err(FailureCause::Aborted(reason).into()),
            }
        }
        Ok(())
    }

    /// Whoever reads this task's output has forgotten how far event time had come: a source says so again by itself.
    fn repeat_watermark(&mut self) {
        let TaskInput::Inputs(gate) = &self.head else {
            return;
        };
        // A busy chain passes on a newer one already.
        if self.watermark_ms != NO_WATERMARK && !self.chain.is_busy() {
            // To readers it is a sign of life. The inputs may have fallen silent before, and would not say so again.
            self.fall_idle |= gate.is_idle();
            self.chain.advance(self.watermark_ms);
        }
    }

    fn release_alignment(&mut self) {
        if let TaskInput::Inputs(gate) = &mut self.head
            && let Some(checkpoint) = gate.aligner().aligning()
        {
            gate.aligner().on_abort(checkpoint);
            let reason = "no coordinator leads, and its barriers have not all come".to_owned();
            self.events.declined(&self.cell.id, checkpoint, reason, false);
        }
    }

    fn settle(&mut self, checkpoint: CheckpointId) {
        if checkpoint <= self.settled {
            return;
        }
        self.settled = checkpoint;
        self.cell.checkpoints.on_complete(checkpoint);
        self.chain.notify_checkpoint_complete(checkpoint);
        for dead_letters in &mut self.rejections.dead_letters {
            dead_letters.notify_checkpoint_complete(checkpoint);
        }
        if let TaskInput::Source(_, head) = &mut self.head {
            head.notify_checkpoint_complete(checkpoint);
        }
    }

    /// One piece of work; `Some` if there was none, with the time until there may be.
    fn turn(&mut self, now_ms: u64) -> Result<Option<Option<Duration>>, OperatorError> {
        if self.chain.is_busy() {
            if !self.overtake(now_ms)? {
                self.chain.resume(&mut self.output)?;
            }
            return Ok(None);
        }
        self.ahead_bytes = 0;
        self.output.end_fill();
        if self.capture_flushed()? {
            return Ok(None);
        }
        if self.announce_rounds(now_ms)? {
            return Ok(None);
        }
        if std::mem::take(&mut self.fall_idle) {
            self.output.idle()?;
            return Ok(None);
        }
        match self.phase {
            TaskPhase::Ending => {
                self.output.end()?;
                self.phase = TaskPhase::Ended;
                if self.cell.set_status(TaskStatus::Finished) {
                    self.events.status(&self.cell.id, TaskStatus::Finished, None);
                }
                Ok(None)
            }
            TaskPhase::Ended => match self.due_trigger() {
                Some(checkpoint) => self.on_trigger(checkpoint).map(|()| None),
                None => Ok(Some(None)),
            },
            TaskPhase::Created | TaskPhase::Running => match (self.debloat(now_ms), &self.head) {
                (Some(pause), _) => Ok(Some(Some(pause))),
                (None, TaskInput::Source(..)) => self.source_turn(now_ms),
                (None, TaskInput::Inputs(_)) => self.input_turn(now_ms),
            },
            TaskPhase::Failed => Ok(Some(None)),
        }
    }

    /// Passes on the rounds of the task's input, if they have advanced. Returns whether they have.
    fn announce_rounds(&mut self, now_ms: u64) -> Result<bool, OperatorError> {
        let Some(announced) = self
            .rounds
            .filter(|_| matches!(self.phase, TaskPhase::Created | TaskPhase::Running))
        else {
            return Ok(false);
        };
        let mut rounds = match &self.head {
            // The rest of a batch may hold the second half of an update.
            TaskInput::Source(_, head) if head.holds_rows() || self.phase == TaskPhase::Created => announced,
            TaskInput::Source(..) => announced.of_source(now_ms),
            TaskInput::Inputs(gate) => gate.rounds(),
        };
        if self.chain.is_buffering() {
            rounds.oldest = announced.oldest;
        }
        if rounds == announced {
            return Ok(false);
        }
        self.rounds = Some(rounds);
        self.chain.on_rounds(rounds);
        self.output.rounds(rounds)?;
        Ok(true)
    }

    /// When a running source begins its next round.
    fn next_round_in(&self, now_ms: u64) -> Option<Duration> {
        let begins_rounds = self.rounds.is_some()
            && self.phase == TaskPhase::Running
            && matches!(self.head, TaskInput::Source(..));
        begins_rounds.then(|| Duration::from_millis(Rounds::next_in_ms(now_ms)))
    }

    /// Brings a checkpoint that is under way one step further although results are due, if they may wait. The answer is
    /// whether it did.
    fn overtake(&mut self, now_ms: u64) -> Result<bool, OperatorError> {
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
                Ok(self.input_turn(now_ms)?.is_none())
            }
            _ => Ok(false),
        }
    }

    /// Goes on with a barrier that has waited for rows which operators had collected. The answer is whether there was one.
    fn capture_flushed(&mut self) -> Result<bool, OperatorError> {
        let Some((barrier, alignment_ms)) = self.flushing.take() else {
            return Ok(false);
        };
        self.capture(barrier, alignment_ms)?;
        self.after_verdict();
        Ok(true)
    }

    /// A checkpoint that was asked for and is not over.
    fn due_trigger(&mut self) -> Option<CheckpointId> {
        let last = match &mut self.head {
            TaskInput::Source(..) => self.last,
            TaskInput::Inputs(gate) => gate.aligner().last(),
        };
        self.triggered.take_if(|c| *c <= last);
        self.triggered
    }

    fn on_trigger(&mut self, checkpoint: CheckpointId) -> Result<(), OperatorError> {
        self.triggered = None;
        self.last = self.last.max(checkpoint);
        if let TaskInput::Inputs(gate) = &mut self.head
            && gate.aligner().on_trigger(checkpoint).is_none()
        {
            return Ok(());
        }
        let barrier = Barrier {
            checkpoint,
            settled: self.settled,
        };
        self.capture(barrier, 0)
    }

    fn source_turn(&mut self, now_ms: u64) -> Result<Option<Option<Duration>>, OperatorError> {
        let TaskInput::Source(_, head) = &self.head else {
            return Ok(Some(None));
        };
        if !head.holds_rows()
            && let Some(checkpoint) = self.due_trigger()
        {
            self.on_trigger(checkpoint)?;
            return Ok(None);
        }
        if self.phase == TaskPhase::Created {
            return Ok(Some(None));
        }
        let TaskInput::Source(_, head) = &mut self.head else {
            return Ok(Some(None));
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
            SourceStep::Watermark(watermark_ms) => self.advance(watermark_ms),
            SourceStep::Idle => self.fall_idle = true,
            SourceStep::Again => {}
            SourceStep::Wait(wait) => return Ok(Some(Some(wait))),
            SourceStep::End => {
                self.phase = TaskPhase::Ending;
                self.advance(END_WATERMARK);
            }
        }
        Ok(None)
    }

    /// Passes a source's rows down the chain, so that an error can name the record at fault.
    fn process_traced(&mut self, rows: RowBatch, origins: Option<BatchOrigins>) -> Result<(), OperatorError> {
        let Some(tracer) = &self.rejections.tracer else {
            return self.chain.process(0, rows, &mut self.output);
        };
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

    /// Every input has fallen silent: announced once what event time has reached by it is through.
    fn fall_idle_at(&mut self, watermark_ms: i64) {
        if watermark_ms > self.watermark_ms {
            self.advance(watermark_ms);
        }
        self.fall_idle = true;
    }

    fn input_turn(&mut self, now_ms: u64) -> Result<Option<Option<Duration>>, OperatorError> {
        let TaskInput::Inputs(gate) = &mut self.head else {
            return Ok(Some(None));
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
            InputPoll::Verdict(verdict) => {
                let barrier = gate.barrier();
                let alignment_ms = gate.alignment_ms();
                if let Some(declined) = verdict.declined {
                    let reason = "the barrier of a newer checkpoint overtook it".to_owned();
                    self.events.declined(&self.cell.id, declined, reason, false);
                }
                if let Some(checkpoint) = verdict.capture {
                    let settled = barrier.map_or(self.settled, |b| b.settled);
                    self.settle(settled);
                    let barrier = Barrier {
                        checkpoint,
                        settled: self.settled,
                    };
                    self.capture(barrier, alignment_ms)?;
                }
                self.after_verdict();
            }
            InputPoll::Again => {}
            InputPoll::Empty => return Ok(Some(None)),
        }
        Ok(None)
    }

    fn after_verdict(&mut self) {
        let (TaskInput::Inputs(gate), None) = (&mut self.head, self.flushing) else {
            return;
        };
        match gate.after_end() {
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

    /// Captures the state, reports it, and passes the barrier on.
    fn capture(&mut self, barrier: Barrier, alignment_ms: u32) -> Result<(), OperatorError> {
        self.chain.flush();
        if self.chain.is_busy() && !self.chain.can_pause() {
            self.flushing = Some((barrier, alignment_ms));
            return Ok(());
        }
        fail_at(points::WORKER_BARRIER)?;
        let began = Instant::now();
        let checkpoint = barrier.checkpoint;
        match self.snapshot(checkpoint) {
            Ok((state, prepares, pending)) => {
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
                splits: head.snapshot().map_err(|error| {
                    SnapshotError::Declined(format!("the source failed to snapshot its splits: {error}"))
                })?,
                history: Vec::new(),
            });
        }
        let (mut prepares, mut pending) = (Vec::new(), Vec::new());
        for (uid, snapshot) in self.chain.snapshot(checkpoint)? {
            prepares.extend(snapshot.prepare.map(|job| (uid.clone(), job)));
            if !snapshot.pending.is_empty() {
                pending.push((uid.clone(), snapshot.pending));
            }
            operators.push(CapturedOperator {
                history: self.chain.history_of(&uid),
                uid,
                keyed: snapshot.keyed,
                operator: snapshot.operator,
                splits: Vec::new(),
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
            tally: self.cell.counters.tally(),
        };
        Ok((state, prepares, pending))
    }
}

/// A crash point. An injected error fails the task, as one in its operators does.
fn fail_at(point: &'static str) -> Result<(), OperatorError> {
    inject::point(point).map_err(|error| FailureCause::Injected(error).into())
}

type TaskSnapshot = (
    CapturedState,
    Vec<(String, PrepareJob)>,
    Vec<(String, Vec<Committable>)>,
);
