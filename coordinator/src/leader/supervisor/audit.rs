//! Audits a running job's checkpoints against a listing of snapshot storage. If the newest lacks an object, a checkpoint is
//! triggered at once and rewrites that state. Older checkpoints with missing objects are then retired.

use super::phase::JobPhase;
use super::{Ctx, JobSupervisor};
use crate::leader::cleaner::stored;
use crate::leader::independent::{independent, rewrite_before};
use crate::leader::input::{Effect, LogLevel};
use crate::leader::inspect::{Audit, Inspection, InspectionResult};
use holdfast_common::CheckpointId;
use holdfast_common::features::DAMAGE_RECOVERY;
use holdfast_machine::operations::OperationKind;
use holdfast_machine::state::Job;
use holdfast_proto::control::{RepairedObject, Trigger};
use std::collections::BTreeSet;

/// Leaves half of 30 s for the checkpoint that repairs.
const AUDIT_EVERY_MS: u64 = 15_000;
/// After an audit that has found something missing.
const AUDIT_AGAIN_MS: u64 = 3_000;
/// A job whose checkpoints are all younger replaces its objects sooner than an audit would.
const AUDITED_AGE_MS: u64 = 5_000;
/// Paths in one trigger. With more missing, everything is written again.
const MISSING_MAX: usize = 1_000;

/// The audits of one job.
#[derive(Debug, Default)]
pub(super) struct Audits {
    /// `None` while one is under way.
    next_at_ms: Option<u64>,
    /// The objects that the newest checkpoint lacks.
    missing: Vec<String>,
    /// Older checkpoints that lack objects.
    broken: BTreeSet<CheckpointId>,
    /// The last object that was found missing.
    pub(super) last_fault: Option<RepairedObject>,
}

impl Audits {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            next_at_ms: Some(now_ms.saturating_add(AUDIT_EVERY_MS)),
            ..Self::default()
        }
    }

    /// The broken checkpoints that a whole one has replaced.
    pub(super) fn to_retire(&self, job: &Job) -> Vec<CheckpointId> {
        let newest = job.latest_restorable().filter(|c| c.committed).map(|c| c.id);
        let broken = self.broken.iter().filter_map(|id| job.checkpoints.get(id));
        let replaced = broken.filter(|c| !c.retired && c.committed && Some(c.id) < newest);
        replaced.map(|c| c.id).filter(|id| !job.is_pinned(*id)).collect()
    }
}

impl JobSupervisor {
    pub(super) fn audit_deadline(&self) -> Option<u64> {
        self.audits
            .next_at_ms
            .filter(|_| matches!(self.phase, JobPhase::Running(_)))
    }

    pub(super) fn drive_audit(&mut self, ctx: &mut Ctx<'_>, job: &Job) {
        if self.audit_deadline().is_none_or(|at_ms| ctx.now.mono_ms < at_ms) {
            return;
        }
        let retained = || job.checkpoints.values().filter(|c| !c.retired && !c.damaged);
        let has_old = retained().any(|c| c.completed_ms.saturating_add(AUDITED_AGE_MS) <= ctx.now.wall_ms);
        if ctx.state.feature_level < DAMAGE_RECOVERY || !has_old {
            self.audits.missing.clear();
            self.audits.next_at_ms = Some(ctx.now.mono_ms.saturating_add(AUDITED_AGE_MS));
            return;
        }
        self.audits.next_at_ms = None;
        ctx.out.push(Effect::Inspect {
            job: job.id,
            inspection: Box::new(Inspection::Audit(retained().map(stored).collect())),
        });
    }

    /// An inspection has ended.
    pub fn inspected(&mut self, ctx: &mut Ctx<'_>, result: InspectionResult) {
        let Some(job) = ctx.state.jobs.get(&self.job) else {
            return;
        };
        match result {
            InspectionResult::Search(result) => self.searched(ctx, result),
            InspectionResult::Audit(result) => {
                self.audits.next_at_ms = Some(ctx.now.mono_ms.saturating_add(AUDIT_EVERY_MS));
                // Storage that does not answer shows in failed checkpoints.
                if let Ok(audit) = result
                    && matches!(self.phase, JobPhase::Running(_))
                {
                    self.audited(ctx, job, audit);
                }
            }
        }
    }

    fn audited(&mut self, ctx: &mut Ctx<'_>, job: &Job, mut audit: Audit) {
        if audit.has_orphans {
            self.cleanup.request_sweep();
        }
        let of_newest = audit.faults.values().next_back().cloned().unwrap_or_default();
        // What was retired meanwhile may have been collected.
        audit
            .faults
            .retain(|id, _| job.checkpoints.get(id).is_some_and(|c| !c.retired));
        let fault = audit.faults.values().flatten().next_back();
        if let Some(fault) = fault {
            let text = format!("a retained checkpoint is damaged and is being replaced: {fault}");
            ctx.log(LogLevel::Error, job.id, text);
            self.audits.last_fault = Some(RepairedObject {
                error: fault.to_string(),
                at_ms: ctx.now.wall_ms,
            });
            self.audits.next_at_ms = Some(ctx.now.mono_ms.saturating_add(AUDIT_AGAIN_MS));
        }
        let confirmed: BTreeSet<_> = audit.faults.values().flatten().collect();
        let missing = of_newest.iter().filter(|fault| confirmed.contains(fault));
        self.audits.missing = missing.map(|fault| fault.path.clone()).collect();
        if !self.audits.missing.is_empty() {
            return self.tracker.request();
        }
        audit.faults.retain(|_, faults| !faults.is_empty());
        self.audits.broken = audit.faults.into_keys().collect();
        if audit.has_keyed_objects && independent(job).is_none() && self.settings.tracker.interval_ms > 0 {
            self.tracker.request();
        }
    }

    /// A trigger that contains only the objects that the checkpoint must not reference again.
    pub(super) fn exclusions(&self, ctx: &Ctx<'_>, job: &Job, checkpoint: CheckpointId) -> Trigger {
        if ctx.state.feature_level < DAMAGE_RECOVERY {
            return Trigger::default();
        }
        let kind = self
            .operation_of(job, checkpoint)
            .map(|operation| &operation.request.kind);
        if self.audits.missing.len() > MISSING_MAX
            || kind == Some(&OperationKind::Checkpoint { is_full: true })
        {
            return Trigger {
                rewrite_before: job.checkpoint_stats.newest_completed.0 + 1,
                ..Trigger::default()
            };
        }
        Trigger {
            rewrite_before: rewrite_before(job).0,
            missing_objects: self.audits.missing.clone(),
            ..Trigger::default()
        }
    }
}
