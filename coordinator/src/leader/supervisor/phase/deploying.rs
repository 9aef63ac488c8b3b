//! Stopping, Recovering and Deploying: the old attempt's tasks stop, sinks commit the restored checkpoint and roll back later
//! output, and workers build their tasks. When all have, the leader sends `Start`.
//!
//! An attempt that an earlier leader began is *inherited*. That leader may have been of another version, so a worker's
//! `Deployed` is not enough: its report must show the tasks of this leader's plan.

use super::JobPhase;
use super::running::{is_active, record_running, send_start};
use crate::leader::input::FromWorker;
use crate::leader::supervisor::commits::recovery_target;
use crate::leader::supervisor::directories::{DirectoryReports, earlier_directories, mount_points};
use crate::leader::supervisor::dry_runs::{failed_records, retries_rejected_rows};
use crate::leader::supervisor::failures::{DetectedCause, DetectedFailure};
use crate::leader::supervisor::{Ctx, Flow, JobEvent, JobPart, PartWatch};
use crate::leader::supervisor::{millis, restore_of, stale_tasks, worker_name, workers_of};
use holdfast_common::backoff::Backoff;
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::DEPLOY_DEADLINE;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, generation};
use holdfast_dataflow::compatibility::StateMapping;
use holdfast_machine::state::{Attempt, Checkpoint, Job};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{Deploy, Restore, SlotLocation};
use prost::bytes::Bytes;
use std::collections::BTreeSet;

/// The restart delay after a worker's version has planned the script differently.
const PLAN_MISMATCH_BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

/// How long an inherited deployment may take before it is replaced. A worker that has dropped the attempt never answers.
const INHERITED_DEADLINE_MS: u64 = 30_000;

/// Takes a new attempt from its entry in the log to the start of its tasks.
#[derive(Debug, Default)]
pub(crate) struct AttemptDeployment {
    /// While deploying, the workers that have not built their tasks, and the timeout.
    waiting: BTreeSet<Incarnation>,
    until_ms: u64,
    directories: DirectoryReports,
}

impl JobPart for AttemptDeployment {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        match (ctx.phase(), &ctx.job.attempt) {
            (JobPhase::Stopping, Some(attempt)) => await_stale_tasks(ctx, attempt),
            (JobPhase::Recovering, Some(attempt)) => await_sinks(ctx, attempt),
            (JobPhase::Deploying, Some(attempt)) => self.await_workers(ctx, attempt),
            _ => return Flow::Continue,
        }
        Flow::Stop
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        let Some(attempt) = &ctx.job.attempt else {
            return;
        };
        match event {
            JobEvent::Entered(JobPhase::Deploying) => {
                self.waiting = workers_of(&attempt.assignment);
                self.until_ms = ctx.after(match is_inherited(ctx, attempt.id) {
                    true => INHERITED_DEADLINE_MS,
                    false => millis(DEPLOY_DEADLINE),
                });
                let mount_points = mount_points(ctx);
                for worker in &self.waiting {
                    send_deploy(ctx, attempt, *worker, mount_points.clone());
                }
            }
            JobEvent::Attached(worker)
                if ctx.phase() == JobPhase::Deploying && self.waiting.contains(worker) =>
            {
                let mount_points = mount_points(ctx);
                send_deploy(ctx, attempt, *worker, mount_points);
            }
            JobEvent::Message(worker, message) => self.on_message(ctx, attempt, *worker, message),
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        PartWatch::until((ctx.phase() == JobPhase::Deploying).then_some(self.until_ms))
            .polled_if(ctx.phase().is_active() && !ctx.shared.is_running())
    }
}

fn await_stale_tasks(ctx: &mut Ctx<'_>, attempt: &Attempt) {
    stale_tasks::expire(ctx);
    if ctx.shared.stale_tasks.are_silent(ctx) {
        // The first attempt has nothing to commit and no earlier output to remove.
        let is_first = attempt.number <= 1 && attempt.restored.is_none() && !ctx.state.is_recovered(ctx.job);
        ctx.enter(match is_first || inject::bug(bugs::COMMIT_AFTER_START) {
            true => JobPhase::Deploying,
            false => JobPhase::Recovering,
        });
    }
}

fn await_sinks(ctx: &mut Ctx<'_>, attempt: &Attempt) {
    let restored = attempt.restored.and_then(|id| ctx.job.checkpoints.get(&id));
    let is_done = recovery_target(ctx.job).is_some_and(|target| ctx.shared.commit.is_done(target));
    if is_done && restored.is_none_or(|c| c.is_committed()) {
        ctx.enter(JobPhase::Deploying);
    }
}

impl AttemptDeployment {
    fn await_workers(&mut self, ctx: &mut Ctx<'_>, attempt: &Attempt) {
        if let Some(why) = self.check_inherited(ctx, attempt) {
            let message = format!("an earlier leader began to deploy the attempt, {why}");
            return ctx.fail(DetectedFailure::exempt(message));
        }
        if self.waiting.is_empty() {
            if self.directories.check(ctx, attempt) {
                for worker in workers_of(&attempt.assignment) {
                    send_start(ctx, attempt, worker);
                }
                ctx.enter(JobPhase::Running);
                record_running(ctx, attempt);
            }
        } else if ctx.now.mono_ms >= self.until_ms {
            let names: Vec<String> = self.waiting.iter().map(|on| worker_name(ctx.job, *on)).collect();
            // Workers that send to one that hangs wait for it, and hang as well.
            let worker = if let [only] = &names[..] {
                only.as_str()
            } else {
                ""
            };
            let timeout_s = DEPLOY_DEADLINE.as_secs();
            let message = format!(
                "deployment timed out after {timeout_s} s on: {}",
                names.join(", ")
            );
            ctx.fail(DetectedFailure::new(message).on(worker));
        }
    }

    /// Learns from reports which workers have built their share of an inherited attempt. Returns why the attempt has to be
    /// replaced, if so.
    fn check_inherited(&mut self, ctx: &Ctx<'_>, attempt: &Attempt) -> Option<&'static str> {
        let plans = &ctx.shared.plans;
        let own = plans.shape().filter(|_| is_inherited(ctx, attempt.id))?;
        let mut plan_mismatch = false;
        self.waiting.retain(|worker| {
            let Some(report) = ctx.report(*worker) else {
                return true;
            };
            plan_mismatch |= plans.reported(&report.plan, ctx.job) != Some(own) && !report.tasks.is_empty();
            let tasks = own.tasks_on(&attempt.assignment, *worker);
            !tasks.iter().all(|task| report.tasks.contains_key(task))
        });
        if plan_mismatch {
            return Some("with another version's plan");
        }
        let is_overdue = !self.waiting.is_empty() && ctx.now.mono_ms >= self.until_ms;
        is_overdue.then_some("and not all workers have responded since")
    }

    fn on_message(
        &mut self,
        ctx: &mut Ctx<'_>,
        current: &Attempt,
        worker: Incarnation,
        message: &FromWorker,
    ) {
        match message {
            FromWorker::Deployed { attempt, .. }
                if is_active(ctx, *attempt) && !is_inherited(ctx, *attempt) =>
            {
                self.waiting.remove(&worker);
            }
            FromWorker::DeployFailed {
                attempt,
                reason,
                damaged,
                plan_mismatch,
                unreachable_peer,
                missing_directory,
                ..
            } if is_active(ctx, *attempt)
                || (ctx.phase() == JobPhase::Adopting && current.id == *attempt) =>
            {
                if *missing_directory {
                    return self.directories.leave_unmounted(ctx, worker, reason);
                }
                // Either end may be at fault, and the faulty one collects more failures.
                if let Some(peer) = unreachable_peer {
                    ctx.shared.moves.deploy_failed(*peer);
                }
                let mut detected = match current.restored.filter(|_| *damaged) {
                    Some(checkpoint) => ctx.shared.failures.report_corruption(checkpoint, reason),
                    None => DetectedFailure::new(format!("deployment failed: {reason}")),
                };
                let refusals = match damaged {
                    true => 0,
                    false => ctx.shared.moves.deploy_failed(worker),
                };
                // While a cluster is being upgraded, a worker of the other version has nothing to do with the job.
                if *plan_mismatch {
                    let delay_ms = PLAN_MISMATCH_BACKOFF.delay_ms(refusals);
                    detected.cause = DetectedCause::Exempt { delay_ms };
                } else if *damaged {
                    detected.cause = DetectedCause::Exempt { delay_ms: 0 };
                }
                ctx.fail(detected.on(worker_name(ctx.job, worker)));
            }
            _ => {}
        }
    }
}

/// Sends `Deploy` unless the worker reports the attempt already.
fn send_deploy(ctx: &mut Ctx<'_>, attempt: &Attempt, worker: Incarnation, mount_points: Vec<String>) {
    let job = ctx.job;
    // An attempt is only started once there is a plan.
    let Some(shape) = ctx.shared.plans.shape().filter(|_| ctx.report(worker).is_none()) else {
        return;
    };
    let mut restored = attempt.restored;
    if inject::bug(bugs::WRONG_CHECKPOINT) {
        restored = restored.map(|id| before(job, id));
    }
    if job.unconfirmed_update().is_some() && inject::bug(bugs::UPDATE_LOSES_STATE) {
        restored = None;
    }
    let slots = attempt.assignment.iter().map(|slot| SlotLocation {
        resource_id: slot.resource_id.clone(),
        incarnation: slot.incarnation.to_bytes().to_vec().into(),
        data_addr: slot.data_addr.clone(),
    });
    let body = Body::Deploy(Deploy {
        leader_epoch: ctx.epoch.0,
        job_id: ctx.job_id(),
        attempt: attempt.id.0,
        attempt_number: attempt.number,
        sql: job.sql.clone(),
        config: job.settings.clone(),
        plan_fingerprint: shape.fingerprint.clone(),
        slots: slots.collect(),
        restore: restored.and_then(|id| job.checkpoints.get(&id)).map(restore_of),
        operator_uids: shape.uids(),
        corrected_uids: shape.description_in(job).corrected_uids().into_iter().collect(),
        feature_level: ctx.state.feature_level_of(attempt.id),
        skipped: skipped(job, attempt),
        state_mapping: restored.and_then(|id| state_mapping(job, id)).unwrap_or_default(),
        dry_run: job.blocked.needs_dry_run(),
        output_directories: job.output_directories.clone(),
        earlier_directories: earlier_directories(ctx),
        mount_points,
        retry_rejected_rows: retries_rejected_rows(ctx, attempt),
        failed_records: failed_records(ctx, attempt),
        accepted_losses: job.accepted_losses.iter().map(|loss| loss.0).collect(),
    });
    ctx.send(worker, body);
}

/// The newest checkpoint whose output may be visible, if an attempt that has completed none restores an older one.
fn skipped(job: &Job, attempt: &Attempt) -> Option<Restore> {
    // Tasks release held changes only after the commit. A recovered job does not know which commits were done.
    let is_discarded = |c: &&Checkpoint| {
        c.has_defect()
            && !c.is_committed()
            && c.id > job.output_kept_through
            && generation::of(c.attempt.0) == generation::of(attempt.id.0)
    };
    let mut newest = job.checkpoint_stats.newest_completed;
    if job.checkpoints.get(&newest).as_ref().is_some_and(is_discarded) {
        newest = job.checkpoints.values().rfind(|c| !is_discarded(c))?.id;
    }
    let forgotten = || Restore {
        checkpoint: newest.0,
        ..Restore::default()
    };
    let checkpoint = job.checkpoints.get(&newest);
    let is_own = checkpoint.is_some_and(|checkpoint| checkpoint.attempt == attempt.id);
    (attempt.restored? < newest && !is_own).then(|| checkpoint.map_or_else(forgotten, restore_of))
}

/// How an attempt reads a checkpoint that another script took, or its own after an update that has failed.
fn state_mapping(job: &Job, checkpoint: CheckpointId) -> Option<Bytes> {
    if let Some(mapping) = job.mapping_of(checkpoint) {
        return Some(mapping.encoded.clone());
    }
    let failed = job
        .replaced
        .as_ref()
        .filter(|_| job.unconfirmed_update().is_none())?;
    let mapping = failed
        .mapping
        .as_ref()
        .filter(|mapping| checkpoint <= mapping.through)?;
    Some(
        StateMapping::decode(&mapping.encoded)
            .ok()?
            .on_return?
            .encode()
            .into(),
    )
}

/// Attempts and epochs are both indexes of the log.
fn is_inherited(ctx: &Ctx<'_>, attempt: AttemptId) -> bool {
    attempt.0 < ctx.epoch.0
}

/// The restorable checkpoint before another, or that one; for the seeded bug `wrong-checkpoint`.
fn before(job: &Job, id: CheckpointId) -> CheckpointId {
    let older = job.checkpoints.range(..id).rev();
    older
        .map(|(_, c)| c)
        .find(|c| c.is_restorable())
        .map_or(id, |c| c.id)
}
