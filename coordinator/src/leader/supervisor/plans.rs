//! The plans of a job: this version's, and that of another version that still runs its tasks or took its checkpoints.

use super::failures::DetectedFailure;
use super::phase::JobPhase;
use super::{Ctx, JobEvent, JobPart, PartWatch, workers_of};
use crate::leader::input::{Effect, LogLevel, TaskKey};
use crate::leader::topology::{JobTopology, PlannedTopology};
use holdfast_common::AttemptId;
use holdfast_machine::operations::EncodedStateMapping;
use holdfast_machine::state::Job;
use prost::bytes::Bytes;

/// Wait before a script that could not be planned is planned again.
const PLAN_RETRY_MS: u64 = 2_000;

/// The failure of an attempt with an unknown plan, whose checkpoints could not be mapped to operators.
pub(super) const UNKNOWN_PLAN: &str =
    "the attempt runs another version's plan of the script, which has no checkpoint yet";

/// What is known of this version's plan of the job.
#[derive(Debug, Default)]
enum PlanStatus {
    #[default]
    Unknown,
    Asked,
    Failed {
        retry_at_ms: u64,
    },
    Known(Box<JobTopology>),
}

/// This version's plan of a job, and the plan of an earlier version if that is still needed.
#[derive(Debug, Default)]
pub(super) struct Plans {
    own: PlanStatus,
    /// The last error of planning that was logged, and whether the job was waiting for the plan then.
    reported_error: Option<(bool, String)>,
    /// The plan of the newest checkpoint, if another version made it.
    former: Option<JobTopology>,
    /// The same, while the attempt of that version runs.
    running: Option<JobTopology>,
    description: Option<EncodedDescription>,
}

/// The description in an attempt's manifests, and what it was made of.
#[derive(Debug)]
struct EncodedDescription {
    attempt: AttemptId,
    fingerprint: String,
    mapping: Option<EncodedStateMapping>,
    bytes: Bytes,
    retracts_corrected_values: bool,
}

impl Plans {
    /// The job has another script or parallelism, whose plan is this one, or is not known yet.
    pub(super) fn replace(&mut self, planned: Option<PlannedTopology>) {
        *self = Self::default();
        if let Some(planned) = planned
            && let Ok(shape) = planned.shape
        {
            (self.own, self.former) = (PlanStatus::Known(Box::new(shape)), planned.former);
        }
    }

    pub(super) fn own(&self) -> Option<&JobTopology> {
        match &self.own {
            PlanStatus::Known(shape) => Some(shape),
            _ => None,
        }
    }

    /// The plan of the newest checkpoint, if another version made it.
    pub(super) fn former(&self) -> Option<&JobTopology> {
        self.former.as_ref()
    }

    /// The plan that runs, or the one that will.
    pub(super) fn shape(&self) -> Option<&JobTopology> {
        self.running.as_ref().or(self.own())
    }

    pub(super) fn is_planning(&self) -> bool {
        matches!(self.own, PlanStatus::Asked)
    }

    /// Whether this version could not plan the script, and waits to try again.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.own, PlanStatus::Failed { .. })
    }

    /// When the script is planned next.
    fn due_ms(&self) -> Option<u64> {
        match self.own {
            PlanStatus::Unknown => Some(0),
            PlanStatus::Failed { retry_at_ms } => Some(retry_at_ms),
            PlanStatus::Asked | PlanStatus::Known(_) => None,
        }
    }

    /// The description of [`Self::shape`] for an attempt's manifests; empty if it has none. It is encoded once.
    pub(super) fn encoded_description(&mut self, job: &Job, attempt: AttemptId) -> Bytes {
        let Some(shape) = self.shape().filter(|s| !s.description.operators.is_empty()) else {
            return Bytes::new();
        };
        if let Some(known) = &self.description
            && (known.attempt, &known.fingerprint, &known.mapping)
                == (attempt, &shape.fingerprint, &job.mapping)
        {
            return known.bytes.clone();
        }
        let description = shape.description_in(job);
        let bytes = Bytes::from(description.encode());
        self.description = Some(EncodedDescription {
            attempt,
            fingerprint: shape.fingerprint.clone(),
            mapping: job.mapping.clone(),
            bytes: bytes.clone(),
            retracts_corrected_values: !description.corrected_uids().is_empty(),
        });
        bytes
    }

    /// Whether the last [`Self::encoded_description`] has a corrected expression over updating rows.
    pub(super) fn retracts_corrected_values(&self) -> bool {
        (self.description.as_ref()).is_some_and(|known| known.retracts_corrected_values)
    }

    pub(super) fn task_name(&self, task: TaskKey) -> String {
        self.shape().map_or_else(
            || format!("vertex {} subtask {}", task.0, task.1),
            |s| s.task_name(task),
        )
    }

    /// The plan that a worker reports to run.
    pub(super) fn reported(&self, plan: &str, job: &Job) -> Option<&JobTopology> {
        let fingerprint = if plan.is_empty() { &job.fingerprint } else { plan };
        let mut shapes = self.own().into_iter().chain(&self.former);
        shapes.find(|shape| shape.fingerprint == fingerprint)
    }
}

/// Has the script planned, unless this version's plan is known or the last try has failed just now.
pub(super) fn ensure_plan(ctx: &mut Ctx<'_>) {
    let plans = &mut ctx.shared.plans;
    if plans.due_ms().is_some_and(|at_ms| ctx.now.mono_ms >= at_ms) {
        plans.own = PlanStatus::Asked;
        ctx.out.push(Effect::Plan { job: ctx.job.id });
    }
}

/// Finds out which plan the tasks run that an earlier leader has started: it may have been of another version, as its
/// workers still are.
pub(super) fn compare_running(ctx: &mut Ctx<'_>) {
    let workers = ctx
        .running_attempt()
        .map(|attempt| workers_of(&attempt.assignment));
    let Some(report) = workers
        .into_iter()
        .flatten()
        .find_map(|worker| ctx.report(worker))
    else {
        return;
    };
    let plans = &ctx.shared.plans;
    let shape = plans.reported(&report.plan, ctx.job);
    if shape.is_none() && plans.own().is_some() {
        return ctx.fail(DetectedFailure::exempt(UNKNOWN_PLAN));
    }
    ctx.shared.plans.running = shape.filter(|shape| plans.former() == Some(*shape)).cloned();
}

/// Keeps [`Plans`] up to date. An ended job is planned only for a commit, and is polled during that.
pub(super) struct JobPlanning;

impl JobPart for JobPlanning {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        if !ctx.job.status.is_terminal() {
            ensure_plan(ctx);
        }
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        match event {
            JobEvent::Planned(result) => planned(ctx, result),
            JobEvent::AttemptEnded | JobEvent::Entered(JobPhase::Stopping) => ctx.shared.plans.running = None,
            _ => {}
        }
    }

    fn watch(&self, ctx: &Ctx<'_>) -> PartWatch {
        PartWatch::until(
            ctx.shared
                .plans
                .due_ms()
                .filter(|_| !ctx.job.status.is_terminal()),
        )
    }
}

/// Without a plan a running job keeps running and any other waits. The version that accepted the job could plan it, so its
/// restart strategy does not apply.
fn planned(ctx: &mut Ctx<'_>, result: &PlannedTopology) {
    let is_waiting = ctx.phase() == JobPhase::Waiting;
    let retry_at_ms = ctx.after(PLAN_RETRY_MS);
    let plans = &mut ctx.shared.plans;
    plans.former.clone_from(&result.former);
    plans.description = None;
    let error = match &result.shape {
        Ok(shape) => {
            plans.own = PlanStatus::Known(Box::new(shape.clone()));
            return compare_running(ctx);
        }
        Err(error) => error.to_string(),
    };
    plans.own = PlanStatus::Failed { retry_at_ms };
    // The error is reported once, and once more when the job starts to wait for the plan.
    let reported_error = Some((is_waiting, error.clone()));
    if plans.reported_error != reported_error {
        plans.reported_error = reported_error;
        ctx.log(LogLevel::Error, &error);
        if is_waiting {
            ctx.fail(DetectedFailure::exempt(error));
        }
    }
}
