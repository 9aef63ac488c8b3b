//! What a part of a job's supervisor sees: the cluster, the job in the log, and the state that the parts share.

use super::audit::AuditFindings;
use super::cleanup::DeletedCheckpoints;
use super::commits::CommitState;
use super::dry_runs::FailedRecords;
use super::failures::{DetectedFailure, PendingFailures};
use super::local_recovery::CopyHolders;
use super::moves::{MoveHistory, PlannedMove};
use super::operations::OperationQueue;
use super::phase::{JobPhase, TaskHealth};
use super::plans::Plans;
use super::records::StoredJobRecord;
use super::settings::{JobSettings, job_settings};
use super::stale_tasks::StaleTasks;
use super::{JobEvent, Purpose, Slots, Tickets, assignment, workers_of};
use crate::leader::blocklist::Blocklist;
use crate::leader::input::{Effect, LogLevel, Now, ReportedAttempt};
use crate::leader::pacer::CheckpointPacer;
use crate::leader::registry::WorkerRegistry;
use crate::leader::tracker::CheckpointTracker;
use holdfast_common::{ClusterId, Incarnation, LeaderEpoch, assert_invariant};
use holdfast_machine::command::{Command, Response};
use holdfast_machine::state::{Attempt, Job, SlotAssignment, State};
use holdfast_proto::control::coordinator_message::Body;
use prost::bytes::Bytes;

/// Wait before something that the log refused is tried again.
const RETRY_MS: u64 = 100;

/// The state of one job that more than one part needs. Except for the settings, each value keeps its fields private to its
/// own module, so other parts can only call its methods.
pub struct SharedJobState {
    phase: JobPhase,
    /// A proposal that moves the job to another phase has no answer yet.
    is_proposing: bool,
    /// The log has refused such a proposal, and the next one waits until this time.
    backoff_until_ms: u64,
    /// Events that the parts have not got yet.
    emitted: Vec<JobEvent>,

    // Several parts act on these.
    pub(super) settings: JobSettings,
    pub(super) plans: Plans,
    pub(super) tracker: CheckpointTracker,
    pub(super) failures: PendingFailures,
    pub(super) stale_tasks: StaleTasks,
    pub(super) operations: OperationQueue,
    pub(super) moves: MoveHistory,

    // One module writes each of these, and the other parts read them.
    pub(super) tasks: TaskHealth,
    pub(super) failed_records: FailedRecords,
    pub(super) record: StoredJobRecord,
    pub(super) commit: CommitState,
    pub(super) deleted: DeletedCheckpoints,
    pub(super) audit: AuditFindings,
    pub(super) copies: CopyHolders,
    pub(super) planned_move: Option<PlannedMove>,
}

impl SharedJobState {
    pub(super) fn new(job: &Job, now: Now) -> Self {
        let settings = job_settings(job);
        Self {
            phase: JobPhase::first(job),
            is_proposing: false,
            backoff_until_ms: 0,
            emitted: Vec::new(),
            plans: Plans::default(),
            tracker: CheckpointTracker::new(settings.tracker, now.mono_ms),
            settings,
            failures: PendingFailures::default(),
            stale_tasks: StaleTasks::default(),
            operations: OperationQueue::new(job),
            moves: MoveHistory::default(),
            tasks: TaskHealth::default(),
            failed_records: FailedRecords::default(),
            record: StoredJobRecord::new(job),
            commit: CommitState::default(),
            deleted: DeletedCheckpoints::default(),
            audit: AuditFindings::default(),
            copies: CopyHolders::default(),
            planned_move: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.phase == JobPhase::Running
    }
}

/// The inputs and the effects of one step of a job's supervisor.
pub struct Ctx<'a> {
    pub now: Now,
    pub state: &'a State,
    /// The supervised job in `state`.
    pub job: &'a Job,
    pub shared: &'a mut SharedJobState,
    pub registry: &'a mut WorkerRegistry,
    pub blocklist: &'a mut Blocklist,
    /// The slots of all jobs.
    pub slots: &'a Slots,
    pub pacer: &'a mut CheckpointPacer,
    /// The effects that the leader executes after the step.
    pub out: &'a mut Vec<Effect>,
    pub tickets: &'a mut Tickets,
    pub epoch: LeaderEpoch,
    pub cluster: ClusterId,
}

impl<'a> Ctx<'a> {
    pub(super) fn phase(&self) -> JobPhase {
        self.shared.phase
    }

    pub(super) fn enter(&mut self, phase: JobPhase) {
        self.shared.phase = phase;
        self.emit(JobEvent::Entered(phase));
    }

    /// All parts get the event once the current part, or the current event, is done.
    pub(super) fn emit(&mut self, event: JobEvent) {
        self.shared.emitted.push(event);
    }

    pub(super) fn take_emitted(&mut self) -> Vec<JobEvent> {
        std::mem::take(&mut self.shared.emitted)
    }

    /// The current attempt, if this leader has started or adopted it and it has not ended.
    pub(super) fn active_attempt(&self) -> Option<&'a Attempt> {
        self.job.attempt.as_ref().filter(|_| self.phase().is_active())
    }

    /// The current attempt, if its tasks have been started.
    pub(super) fn running_attempt(&self) -> Option<&'a Attempt> {
        self.job.attempt.as_ref().filter(|_| self.shared.is_running())
    }

    /// What a worker reports of the current attempt.
    pub(super) fn report(&self, worker: Incarnation) -> Option<&ReportedAttempt> {
        let attempt = self.job.attempt.as_ref()?;
        self.registry.report(worker, self.job.id, attempt.id)
    }

    /// A slot of the current attempt whose worker waits to leave.
    pub(super) fn leaving_slot(&self) -> Option<&'a SlotAssignment> {
        let mut slots = assignment(self.job).iter();
        slots.find(|slot| self.registry.is_leaving(slot.incarnation))
    }

    /// Whether a worker of the current attempt is lost, or about to be.
    pub(super) fn has_silent_worker(&self) -> bool {
        let mut slots = assignment(self.job).iter();
        slots.any(|slot| self.registry.is_silent(slot.incarnation, self.now.mono_ms))
    }

    /// Slots that are reserved for other jobs, because these restart, move, or are on a lost, stopped or suspected worker.
    pub(super) fn slots_owed(&self) -> u32 {
        self.slots.owed_beside(self.job.id, |worker| {
            self.registry.suspicion.is_suspect(worker)
                || self.registry.get(worker).is_none_or(|entry| entry.leaving)
        })
    }

    /// The time on the monotonic clock that is `delay_ms` from now.
    pub(super) fn after(&self, delay_ms: u64) -> u64 {
        self.now.mono_ms.saturating_add(delay_ms)
    }

    /// Ends the attempt with this failure, as soon as no other proposal is pending.
    pub(super) fn fail(&mut self, detected: DetectedFailure) {
        let detected = detected.with_loss(self.job, self.state.feature_level);
        self.shared.failures.report(detected);
    }

    /// Whether a proposal may move the job to another phase now.
    pub(super) fn may_propose(&self) -> bool {
        !self.shared.is_proposing && self.backoff_until_ms().is_none()
    }

    pub(super) fn backoff_until_ms(&self) -> Option<u64> {
        Some(self.shared.backoff_until_ms).filter(|until_ms| *until_ms > self.now.mono_ms)
    }

    /// Delays the next proposal that moves the job to another phase.
    pub(super) fn back_off(&mut self) {
        self.shared.backoff_until_ms = self.after(RETRY_MS);
    }

    /// The log's response comes as [`JobEvent::Answered`].
    pub(super) fn propose(&mut self, purpose: Purpose, command: Command) {
        assert_invariant!(
            !(self.shared.is_proposing && purpose.is_lifecycle()),
            "a job changes its phase by one proposal at a time: {command:?}"
        );
        self.shared.is_proposing |= purpose.is_lifecycle();
        let ticket = self.tickets.issue(Some(self.job.id), purpose);
        let command = Box::new(command);
        self.out.push(Effect::Propose { ticket, command });
    }

    pub(super) fn answered(&mut self, purpose: &Purpose, response: &Response) {
        self.shared.is_proposing &= !purpose.is_lifecycle();
        if let Response::Rejected(rejection) = response {
            if purpose.is_lifecycle() {
                self.back_off();
            }
            self.log(
                LogLevel::Warn,
                format!("the log rejected {purpose:?}: {rejection}"),
            );
        }
    }

    /// The job's id in messages to workers.
    pub(super) fn job_id(&self) -> Bytes {
        self.job.id.to_bytes().to_vec().into()
    }

    /// Sends to a worker if it is attached.
    pub(super) fn send(&mut self, worker: Incarnation, body: Body) {
        if let Some(session) = self.registry.session(worker) {
            let body = Box::new(body);
            self.out.push(Effect::Send { session, body });
        }
    }

    /// Sends to every attached worker of the job's current attempt.
    pub(super) fn broadcast(&mut self, body: Body) {
        for worker in workers_of(assignment(self.job)) {
            self.send(worker, body.clone());
        }
    }

    pub(super) fn log(&mut self, level: LogLevel, message: impl Into<String>) {
        self.out.push(Effect::Log {
            level,
            job: Some(self.job.id),
            message: message.into(),
        });
    }
}
