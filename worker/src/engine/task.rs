//! A task: one subtask of one vertex, as a state machine that a slot thread (or a test) steps. A step never waits: everything
//! comes through the mailbox and the channels. Independent of threads or sockets.

mod checkpoint;
mod input;

use super::ended_inputs::InputEnds;
use super::events::EventQueue;
use super::input::InputGate;
use super::output::TaskOutput;
use super::read_order::SourceTurn;
use super::rejections::TaskRejections;
use crate::flow::cell::{Mail, TaskCell};
use crate::flow::debloat::{Debloater, Debloating, WaitReason};
use crate::flow::event::Barrier;
use crate::flow::meter::Stopwatch;
use crate::flow::rounds::Rounds;
use crate::operators::{
    Chain, Collector, OperatorError, OperatorFailure, OperatorPoll, Recipients, SourceHead, TaskNotice,
};
use holdfast_common::CheckpointId;
use holdfast_common::clock::SharedClock;
use holdfast_common::limits::TASK_POLLS_PER_STEP;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_proto::control::TaskStatus;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The result of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepOutcome {
    /// It worked, and may go on at once.
    Busy,
    Blocked,
    /// It is backpressured until a wake, or until this time has passed.
    Throttled(Duration),
    /// There is nothing to do before a wake, or before this time has passed.
    Idle(Option<Duration>),
    /// It has failed and will do nothing more.
    Failed,
}

/// The result of one poll of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// It did one unit of work.
    Worked,
    /// It has nothing to do until it is woken.
    AwaitsWake,
    /// It has nothing to do until it is woken or this time has passed.
    WaitsFor(Duration),
}

impl Activity {
    fn timeout(self) -> Option<Duration> {
        match self {
            Self::WaitsFor(timeout) => Some(timeout),
            Self::Worked | Self::AwaitsWake => None,
        }
    }
}

/// Why a task cannot work.
struct TaskWait {
    reason: WaitReason,
    /// When its next timer is due.
    timeout: Option<Duration>,
}

/// Where a task's rows come from.
pub enum TaskInput {
    /// A reader, with the uid of its state.
    Source(String, Box<SourceHead>),
    Inputs(Box<InputGate>),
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

/// One subtask of one vertex.
pub struct StreamTask {
    cell: Arc<TaskCell>,
    head: TaskInput,
    chain: Chain,
    output: TaskOutput,
    events: EventQueue,
    clock: SharedClock,
    /// The clock's steps that the operators know of.
    stepped_ms: i64,
    phase: TaskPhase,
    /// Newest checkpoint asked for directly.
    triggered: Option<CheckpointId>,
    /// Newest checkpoint that is over here, for sources.
    last: CheckpointId,
    last_completed: CheckpointId,
    watermark_ms: i64,
    /// Silence to pass on, once what is due is emitted.
    fall_idle: bool,
    /// A marker to pass on, once the operators have emitted the rows before it.
    marker: Option<SnapshotMarker>,
    /// A barrier, with the time of its alignment, that waits for rows which operators had collected.
    flushing: Option<(Barrier, u32)>,
    /// Bytes of rows that were taken since nothing was due last.
    ahead_bytes: usize,
    source_label: String,
    rejections: TaskRejections,
    is_dry_run: bool,
    /// Its source reads nothing until a checkpoint has completed.
    is_held: bool,
    /// The rounds that were announced last, if the job has any.
    rounds: Option<Rounds>,
    /// It has yet to announce that its input has caught up.
    is_replaying: bool,
    debloater: Option<Debloater>,
    ends: InputEnds,
    turn: SourceTurn,
    /// See [`Mail::OmitState`].
    stateless: Option<CheckpointId>,
}

/// What a task is made of.
pub struct TaskParts {
    pub cell: Arc<TaskCell>,
    pub head: TaskInput,
    pub chain: Chain,
    pub output: TaskOutput,
    /// Where events for the agent go.
    pub events: EventQueue,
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
    /// See [`holdfast_dataflow::compatibility::StateMapping::holds_sources`].
    pub is_held: bool,
    /// Whether the job's tasks announce [`Rounds`].
    pub has_rounds: bool,
    /// Whether the job's tasks announce [`crate::flow::event::Signal::CaughtUp`].
    pub is_replaying: bool,
    /// How buffers are bounded by time, if they are.
    pub debloating: Option<Debloating>,
    pub ends: InputEnds,
    /// What its source waits for.
    pub turn: SourceTurn,
}

impl StreamTask {
    /// A task that has not started.
    #[must_use]
    pub fn new(parts: TaskParts) -> Self {
        let debloater = parts.debloating.map(|settings| {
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
            stepped_ms: parts.clock.stepped_ms(),
            clock: parts.clock,
            phase: TaskPhase::Created,
            triggered: None,
            last: parts.last,
            last_completed: parts.last,
            watermark_ms: parts.watermark_ms,
            fall_idle: false,
            marker: None,
            flushing: None,
            ahead_bytes: 0,
            source_label: parts.source_label,
            rejections: parts.rejections,
            is_dry_run: parts.is_dry_run,
            // A dry run completes no checkpoint.
            is_held: parts.is_held && !parts.is_dry_run,
            rounds: parts.has_rounds.then(Rounds::default),
            is_replaying: parts.is_replaying,
            ends: parts.ends,
            turn: parts.turn,
            stateless: None,
        }
    }

    #[must_use]
    pub fn cell(&self) -> &Arc<TaskCell> {
        &self.cell
    }

    /// The stopwatch with which the slot thread times the steps.
    pub fn watch(&mut self) -> &mut Stopwatch {
        self.chain.watch()
    }

    /// Whether it reads a source rather than channels.
    #[must_use]
    pub fn is_source(&self) -> bool {
        matches!(self.head, TaskInput::Source(..))
    }

    /// The event time that its input has reached.
    #[must_use]
    pub fn watermark_ms(&self) -> i64 {
        self.watermark_ms
    }

    /// The units of work in one of its turns. Each channel gets one, because their batches are smaller than a source's.
    #[must_use]
    pub fn polls_per_step(&self) -> usize {
        match &self.head {
            TaskInput::Source(..) => TASK_POLLS_PER_STEP,
            TaskInput::Inputs(gate) => TASK_POLLS_PER_STEP.max(gate.channel_count()),
        }
    }

    /// Does at most `polls_max` units of work.
    pub fn step(&mut self, polls_max: usize) -> StepOutcome {
        if self.phase == TaskPhase::Failed {
            return StepOutcome::Failed;
        }
        match self.try_step(polls_max) {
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
            self.events.status(&self.cell.id, TaskStatus::Failed, Some(error));
        }
    }

    /// Drops the task. The end of a job follows its last checkpoint at once, and connectors are still notified of its
    /// completion.
    pub fn close(mut self) {
        for mail in self.cell.receive() {
            if let Mail::CheckpointComplete(checkpoint) = mail
                && let Err(error) = self.notify_checkpoint_complete(checkpoint)
            {
                tracing::warn!(task = %self.cell.id, %error, "an operator failed while its task was closed");
            }
        }
    }

    /// Reads the clock, in microseconds. Operators learn of a step before they see the time after it.
    fn read_clock(&mut self) -> Result<u64, OperatorError> {
        loop {
            let now_us = self.clock.now_us();
            let stepped_ms = self.clock.stepped_ms();
            if std::mem::replace(&mut self.stepped_ms, stepped_ms) == stepped_ms {
                return Ok(now_us);
            }
            self.chain.on_clock_step(self.clock.now_ms())?;
        }
    }

    fn try_step(&mut self, polls_max: usize) -> Result<StepOutcome, OperatorError> {
        let now_us = self.read_clock()?;
        let now_ms = now_us / 1000;
        if let Some(debloater) = &mut self.debloater {
            debloater.on_step(now_us);
        }
        self.read_mail()?;
        self.rejections.report_blocked_row(&self.cell, now_ms);
        self.cell
            .set_source_waits(self.rejections.of_source.awaits_checkpoint());
        let (mut units, mut wait) = (0, None);
        while units < polls_max {
            wait = self.work(now_ms)?;
            if wait.is_some() {
                break;
            }
            units += 1;
            if self.debloater.as_ref().is_some_and(Debloater::times_each_unit) && self.count_work() {
                break;
            }
        }
        if units > 0 {
            self.count_work();
        }
        self.count_late();
        // A task that has worked looks for input once more before it sleeps.
        let Some(TaskWait { reason, timeout }) =
            wait.filter(|wait| units == 0 || wait.reason != WaitReason::Input)
        else {
            return Ok(StepOutcome::Busy);
        };
        if (self.debloater.as_mut()).is_some_and(|debloater| debloater.on_wait(reason)) {
            self.apply_limit()?;
        }
        Ok(match reason {
            WaitReason::Input => StepOutcome::Idle(timeout),
            WaitReason::Throttled(pause) => {
                StepOutcome::Throttled(timeout.map_or(pause, |timeout| timeout.min(pause)))
            }
            WaitReason::Full | WaitReason::Call { .. } | WaitReason::Receiver(_) => StepOutcome::Blocked,
        })
    }

    /// Does one unit of work, or returns what the task must wait for.
    fn work(&mut self, now_ms: u64) -> Result<Option<TaskWait>, OperatorError> {
        let watch = self.chain.watch();
        watch.switch(watch.last());
        let OperatorPoll {
            wait,
            timer,
            held_rows,
        } = match self.output.flush(now_ms)? {
            true => self.chain.poll(now_ms)?.and(self.rejections.poll(now_ms)?),
            false => OperatorPoll::waiting(Some(WaitReason::Receiver(self.output.backpressure()))),
        };
        match wait {
            Some(WaitReason::Throttled(_)) if self.awaits_barrier() => {}
            Some(reason) => {
                return Ok(Some(TaskWait {
                    reason,
                    timeout: timer,
                }));
            }
            None => {}
        }
        let activity = self.poll(held_rows, now_ms)?;
        if activity == Activity::Worked {
            return Ok(None);
        }
        let linger = self.output.on_out_of_work(now_ms);
        let linger = linger.map(|linger_ms| Duration::from_millis(linger_ms.max(1)));
        let timeouts = [activity.timeout(), linger, timer, self.next_round_in(now_ms)];
        Ok(Some(TaskWait {
            reason: WaitReason::Input,
            timeout: timeouts.into_iter().flatten().min(),
        }))
    }

    /// See [`Debloater::on_worked`].
    fn count_work(&mut self) -> bool {
        (self.debloater.as_mut()).is_some_and(|debloater| debloater.on_worked(self.clock.now_us()))
    }

    /// Fits the task's buffers to its backpressure, before it takes input. `Some` if it has to pause first.
    fn debloat(&mut self, held_rows: usize, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        let Some(debloater) = &mut self.debloater else {
            return Ok(None);
        };
        let has_new_limit = debloater.update(held_rows);
        let pause = debloater.pause_left_ms(now_ms).map(Duration::from_millis);
        // The grants report a pause to the senders, as backpressure.
        if has_new_limit || pause.is_some() {
            self.apply_limit()?;
        }
        Ok(pause.filter(|_| !self.awaits_barrier()))
    }

    /// Whether a checkpoint has begun whose barrier has not passed. Holding back the rows before it would only delay it.
    fn awaits_barrier(&mut self) -> bool {
        self.flushing.is_some() || self.due_trigger().is_some()
    }

    fn apply_limit(&mut self) -> Result<(), OperatorError> {
        let Some(debloater) = &self.debloater else {
            return Ok(());
        };
        match &mut self.head {
            TaskInput::Source(_, head) => head.set_batch_rows(debloater.source_batch_rows()),
            TaskInput::Inputs(gate) => gate.grant(debloater.grants()),
        }
        self.chain
            .notify(TaskNotice::MiniBatchLimit(debloater.mini_batch_rows()))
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
                        self.apply_limit()?;
                        self.repeat_watermark();
                        if self.cell.set_status(TaskStatus::Running) {
                            self.events.status(&self.cell.id, TaskStatus::Running, None);
                        }
                    }
                }
                Mail::Trigger(checkpoint) => self.triggered = self.triggered.max(Some(checkpoint)),
                Mail::OmitState(checkpoint) => self.stateless = Some(checkpoint),
                Mail::Abort(checkpoint) => {
                    self.cell.checkpoints.on_abort(checkpoint);
                    self.last = self.last.max(checkpoint);
                    if let TaskInput::Inputs(gate) = &mut self.head {
                        gate.aligner().on_abort(checkpoint);
                    }
                }
                Mail::ReleaseAlignment => self.release_alignment(),
                Mail::CheckpointComplete(checkpoint) => self.notify_checkpoint_complete(checkpoint)?,
                Mail::Prepared {
                    checkpoint,
                    sink_uid,
                    committables,
                } => {
                    for dead_letters in &mut self.rejections.dead_letters {
                        dead_letters.prepared(&sink_uid, checkpoint, &committables);
                    }
                    self.chain.prepared(&sink_uid, checkpoint, &committables)?;
                }
                Mail::Fail(reason) => return Err(OperatorFailure::Aborted(reason).into()),
            }
        }
        Ok(())
    }

    /// Does one unit of work, if there is any. No operator waits, and they hold `held_rows` for later input.
    fn poll(&mut self, held_rows: usize, now_ms: u64) -> Result<Activity, OperatorError> {
        if self.chain.is_busy() {
            if !self.advance_checkpoint_early(now_ms)? {
                self.chain.resume(&mut self.output)?;
            }
            return Ok(Activity::Worked);
        }
        self.ahead_bytes = 0;
        self.output.address(Recipients::All);
        if self.pass_marker()? || self.capture_flushed()? {
            return Ok(Activity::Worked);
        }
        if self.announce_rounds(now_ms)? || self.end_replay()? {
            return Ok(Activity::Worked);
        }
        if std::mem::take(&mut self.fall_idle) {
            self.output.idle()?;
            return Ok(Activity::Worked);
        }
        match self.phase {
            TaskPhase::Ending => {
                // A function may flush in `close`, so its failure must precede the job's final checkpoint.
                if !self.chain.poll_close()? {
                    return Ok(Activity::AwaitsWake);
                }
                let is_exhausted = match &self.head {
                    TaskInput::Source(..) => !self.cell.is_drained(),
                    TaskInput::Inputs(gate) => gate.is_exhausted(),
                };
                self.output.end(self.ends.on_end(is_exhausted))?;
                self.phase = TaskPhase::Ended;
                if self.cell.set_status(TaskStatus::Finished) {
                    self.events.status(&self.cell.id, TaskStatus::Finished, None);
                }
                Ok(Activity::Worked)
            }
            TaskPhase::Ended => match self.due_trigger() {
                Some(checkpoint) => self.on_trigger(checkpoint).map(|()| Activity::Worked),
                None => Ok(Activity::AwaitsWake),
            },
            TaskPhase::Created | TaskPhase::Running => match (self.debloat(held_rows, now_ms)?, &self.head) {
                (Some(pause), _) => Ok(Activity::WaitsFor(pause)),
                (None, TaskInput::Source(..)) => self.poll_source(now_ms),
                (None, TaskInput::Inputs(_)) => self.poll_input(now_ms),
            },
            TaskPhase::Failed => Ok(Activity::AwaitsWake),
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
        self.chain.notify(TaskNotice::Rounds(rounds))?;
        self.output.rounds(rounds)?;
        Ok(true)
    }

    /// When a running source begins its next round.
    fn next_round_in(&self, now_ms: u64) -> Option<Duration> {
        let begins_rounds = self.rounds.is_some() && self.phase == TaskPhase::Running && self.is_source();
        begins_rounds.then(|| Duration::from_millis(Rounds::next_in_ms(now_ms)))
    }
}
