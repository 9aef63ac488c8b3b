//! Adopting: the log has an attempt that an earlier leader started. Healthy tasks keep running, and an unfinished deployment
//! is completed.

use super::{JobPhase, RunningPhase, WaitingPhase};
use crate::leader::input::{LogLevel, ReportedAttempt, TaskKey};
use crate::leader::supervisor::failures::DetectedFailure;
use crate::leader::supervisor::plans::{PlanStatus, UNKNOWN_PLAN};
use crate::leader::supervisor::{Ctx, JobSupervisor, Purpose, worker_name, workers_of};
use crate::leader::wire::is_live;
use holdfast_common::Incarnation;
use holdfast_common::inject::{self, bugs};
use holdfast_common::markers::ATTEMPT_ADOPTED;
use holdfast_machine::command::Command;
use holdfast_machine::operations::Operation;
use holdfast_machine::state::{Attempt, Job, JobStatus, SlotAssignment};
use holdfast_proto::control::TaskStatus;
use std::collections::BTreeSet;

/// Whether an attempt can be adopted.
enum AdoptionVerdict {
    Healthy,
    /// It does not run yet, and nothing is wrong with it.
    Unfinished,
    NotYet,
    Broken {
        worker: String,
        message: String,
    },
}

impl JobSupervisor {
    pub(super) fn drive_adoption(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        let Some(attempt) = job.attempt.as_ref() else {
            self.phase = JobPhase::Waiting(WaitingPhase::since(ctx.now.mono_ms));
            return;
        };
        match self.verdict(ctx, job, attempt) {
            AdoptionVerdict::NotYet => {}
            AdoptionVerdict::Healthy if inject::bug(bugs::RESTART_ON_LEADER_CHANGE) => {
                self.fail(DetectedFailure {
                    message: "the leader changed".to_owned(),
                    immediate: true,
                    ..DetectedFailure::default()
                });
                self.propose_pending_failures(ctx, job);
            }
            AdoptionVerdict::Healthy => self.adopt(ctx, job, attempt),
            AdoptionVerdict::Unfinished => self.finish_deployment(ctx, job, attempt),
            AdoptionVerdict::Broken { worker, message } => {
                self.fail(DetectedFailure {
                    task: String::new(),
                    worker,
                    message,
                    // A failure while there was no leader does not count against the job.
                    immediate: true,
                    ..DetectedFailure::default()
                });
                self.propose_pending_failures(ctx, job);
            }
        }
    }

    fn verdict(&self, ctx: &Ctx<'_>, job: &Job, attempt: &Attempt) -> AdoptionVerdict {
        if matches!(
            self.plans.own,
            PlanStatus::Unknown { last_error: None, .. } | PlanStatus::Asked
        ) {
            return AdoptionVerdict::NotYet;
        }
        // The log records that the attempt was started.
        let runs = job.status == JobStatus::Running;
        let started = |worker: &Incarnation| {
            let report = ctx.registry.report(*worker, self.job, attempt.id);
            report.is_some_and(|report| report.started)
        };
        // Start is sent only when all have built their tasks.
        let is_built = runs || workers_of(&attempt.assignment).iter().any(started);
        let mut waits = false;
        for worker in workers_of(&attempt.assignment) {
            let name = || worker_name(&attempt.assignment, worker);
            if ctx.registry.get(worker).is_none() {
                return AdoptionVerdict::Broken {
                    worker: name(),
                    message: format!("worker '{}' is lost", name()),
                };
            }
            if ctx.registry.session(worker).is_none() {
                waits = true;
                continue;
            }
            let report = ctx.registry.report(worker, self.job, attempt.id);
            if !is_built && report.is_none_or(|report| report.tasks.values().all(|t| will_run(t.status()))) {
                continue;
            }
            let shape = self.plans.reported(report.map_or("", |r| &r.plan), job);
            if shape.is_none() && matches!(self.plans.own, PlanStatus::Known(_)) {
                return AdoptionVerdict::Broken {
                    worker: name(),
                    message: UNKNOWN_PLAN.to_owned(),
                };
            }
            let expected = shape.map(|s| s.tasks_on(&attempt.assignment, worker));
            if let Err(error) = check_tasks_run(report, expected.as_ref()) {
                return AdoptionVerdict::Broken {
                    worker: name(),
                    message: error.to_string(),
                };
            }
        }
        if waits {
            return AdoptionVerdict::NotYet;
        }
        if is_built {
            return AdoptionVerdict::Healthy;
        }
        let why = if !matches!(self.plans.own, PlanStatus::Known(_)) {
            "this leader cannot plan its script"
        } else if attempt.restored != job.latest_restorable().map(|c| c.id) {
            "the checkpoint that it restores is damaged"
        } else {
            return AdoptionVerdict::Unfinished;
        };
        AdoptionVerdict::Broken {
            worker: String::new(),
            message: format!("an earlier leader began to deploy the attempt, and {why}"),
        }
    }

    /// Resumes the earlier leader's deployment. Each step is idempotent.
    fn finish_deployment(&mut self, ctx: &mut Ctx<'_>, job: &Job, attempt: &Attempt) {
        let text = format!("resuming the deployment of attempt {}", attempt.id);
        ctx.log(LogLevel::Info, job.id, text);
        self.restart_tracker(ctx);
        let has_it = |worker: &Incarnation| ctx.registry.report(*worker, job.id, attempt.id).is_some();
        // Deploy is sent only when sinks have recovered.
        if workers_of(&attempt.assignment).iter().any(has_it) {
            return self.begin_deploy(ctx, job, attempt);
        }
        self.stale_tasks.find(ctx, job.id, attempt.id);
        self.phase = JobPhase::Stopping;
        self.drive_stopping(ctx, job);
    }

    /// The tasks run on as if nothing had happened.
    fn adopt(&mut self, ctx: &mut Ctx<'_>, job: &Job, attempt: &Attempt) {
        ctx.log(
            LogLevel::Info,
            job.id,
            format!("attempt {} {ATTEMPT_ADOPTED}", attempt.id),
        );
        self.phase = JobPhase::Running(RunningPhase::default());
        self.dry_runs.started(ctx.now.mono_ms);
        self.compare_running(ctx);
        self.restart_tracker(ctx);
        let newest_ms = job.latest_restorable().map_or(0, |c| c.triggered_ms);
        if job
            .operations
            .iter()
            .any(|operation| operation.ended_ms >= Some(newest_ms))
        {
            // The sources may be paused for an operation that has failed, and only a checkpoint resumes them.
            self.tracker.request_at(ctx.now.mono_ms);
        }
        let is_paused = |slot: &SlotAssignment| {
            let worker = ctx.registry.get(slot.incarnation);
            worker.is_some_and(|worker| worker.paused_jobs.contains(&job.id))
        };
        let pauses = |o: &Operation| o.is_open() && (o.is_stop() || o.is_update() || o.is_rescale());
        if attempt.assignment.iter().any(is_paused) && !job.operations.iter().any(pauses) {
            // They were paused for a move, which this leader may not make.
            self.tracker.request_at(ctx.now.mono_ms);
        }
        self.cleanup.request_sweep();
        let workers = workers_of(&attempt.assignment);
        for worker in &workers {
            // The earlier leader had started all of them, but this leader has not seen that yet.
            let report = ctx.registry.report(*worker, job.id, attempt.id);
            if report.is_some_and(|r| !r.started) {
                self.send_start(ctx, attempt.id, *worker);
            }
        }
        let newest = job.checkpoints.values().rev().find(|c| c.attempt == attempt.id);
        let seen = workers
            .into_iter()
            .filter_map(|w| ctx.registry.report(w, job.id, attempt.id))
            .map(|r| r.checkpoint_seen)
            .max()
            .unwrap_or_default();
        // Right after a restore workers have seen the restored checkpoint and none of this attempt.
        let known = newest.map(|c| c.id).max(attempt.restored).unwrap_or_default();
        if seen > known {
            // Of an earlier leader, and not in the log: with this leader's claim in the log it can never come.
            self.abort(ctx, job, seen, "the leader changed");
            self.tracker.record_failed(seen);
        }
        if let Some(c) = newest {
            if inject::bug(bugs::STALE_ABORT) {
                let command = Command::CheckpointFailed {
                    epoch: ctx.epoch,
                    job: job.id,
                    checkpoint: c.id,
                    triggered_ms: c.triggered_ms,
                    reason: "the leader changed".to_owned(),
                };
                self.propose(ctx, Purpose::CheckpointFailed, command);
            }
            if c.committed {
                self.notify_checkpoint_complete(ctx, job, c.id);
            } else if !c.damaged && !c.retired {
                self.tracker.resume_committing(c.id, c.attempt, c.triggered_ms);
            }
        }
        if job.status != JobStatus::Running {
            self.record_running(ctx, job, attempt.id);
        }
    }
}

/// Why a worker's part of an attempt cannot be adopted.
#[derive(Debug, thiserror::Error)]
enum AdoptionError {
    #[error("it does not run the attempt")]
    AttemptMissing,
    #[error("vertex {} subtask {} is {}", .task.0, .task.1, .status.as_str_name())]
    TaskStopped { task: TaskKey, status: TaskStatus },
    #[error("vertex {} subtask {} is missing", .task.0, .task.1)]
    TaskMissing { task: TaskKey },
}

/// Checks that a worker's tasks are running or ready to start. The earlier leader may have crashed between sending `Start`
/// and the tasks' first step.
fn check_tasks_run(
    report: Option<&ReportedAttempt>,
    expected: Option<&BTreeSet<TaskKey>>,
) -> Result<(), AdoptionError> {
    let Some(report) = report else {
        return Err(AdoptionError::AttemptMissing);
    };
    if let Some((task, found)) = report.tasks.iter().find(|(_, t)| !will_run(t.status())) {
        return Err(AdoptionError::TaskStopped {
            task: *task,
            status: found.status(),
        });
    }
    let missing = expected.and_then(|tasks| tasks.iter().find(|t| !report.tasks.contains_key(t)));
    match missing {
        Some(task) => Err(AdoptionError::TaskMissing { task: *task }),
        None => Ok(()),
    }
}

fn will_run(status: TaskStatus) -> bool {
    is_live(status) || status == TaskStatus::Initializing
}
