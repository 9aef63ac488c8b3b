//! A checkpoint whose transaction a server has lost before the commit. It is discarded if none of its output is committed.
//! Otherwise the job waits until a user chooses between a gap and duplicates.
//! docs/internals/adr/0066 has the reasons.

use crate::leader::input::LogLevel;
use crate::leader::supervisor::failures::end_attempt;
use crate::leader::supervisor::{Ctx, JobEvent, JobPart, PartWatch, Purpose};
use holdfast_common::CheckpointId;
use holdfast_machine::command::Command;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_proto::control::TransactionLoss;

/// A loss that is not in the log yet.
#[derive(Debug, Clone)]
pub struct LostTransaction {
    checkpoint: CheckpointId,
    reason: String,
    /// Why the checkpoint cannot be discarded.
    obstacle: Option<String>,
}

impl LostTransaction {
    /// The loss behind a failed commit. `None` if the failure is a refusal like any other.
    pub(super) fn of(
        job: &Job,
        checkpoint: CheckpointId,
        loss: TransactionLoss,
        reason: &str,
    ) -> Option<Self> {
        let obstacle = match loss {
            TransactionLoss::None => return None,
            TransactionLoss::Whole if job.may_discard(checkpoint) => None,
            TransactionLoss::Whole => {
                Some(format!("another script or job has taken checkpoint {checkpoint}"))
            }
            TransactionLoss::Partial => Some(format!(
                "other output of checkpoint {checkpoint} may be committed"
            )),
        };
        // An update may have given the sink another server, which does not know the transaction. A refusal rolls it back.
        let is_refusal = obstacle.is_some() && (is_over(job) || job.unconfirmed_update().is_some());
        (!is_refusal).then(|| Self {
            checkpoint,
            reason: reason.to_owned(),
            obstacle,
        })
    }
}

/// No attempt follows, so the job cannot wait for a user.
fn is_over(job: &Job) -> bool {
    job.status.is_terminal() || job.status == JobStatus::Cancelling
}

/// Whether a commit of `checkpoint` is to stop at a lost transaction. Otherwise it commits all that it can.
pub(super) fn reports_loss(ctx: &Ctx<'_>, checkpoint: CheckpointId) -> bool {
    ctx.job.may_discard(checkpoint) || !is_over(ctx.job)
}

/// Records a loss in the log, also after the job's end.
#[derive(Debug, Default)]
pub(crate) struct LostTransactions {
    pending: Option<LostTransaction>,
}

impl JobPart for LostTransactions {
    fn maintain(&mut self, ctx: &mut Ctx<'_>) {
        let Some(loss) = self.pending.take_if(|_| ctx.may_propose()) else {
            return;
        };
        let LostTransaction {
            checkpoint,
            reason,
            obstacle,
        } = loss;
        let outcome = match &obstacle {
            Some(obstacle) => format!("the job is blocked, because {obstacle}"),
            None => "the checkpoint is discarded".to_owned(),
        };
        let text = format!("checkpoint {checkpoint} cannot be committed: {reason}; {outcome}");
        ctx.log(LogLevel::Error, text);
        let command = Command::TransactionLost {
            epoch: ctx.epoch,
            job: ctx.job.id,
            checkpoint,
            reason,
            obstacle,
        };
        ctx.propose(Purpose::TransactionLost(checkpoint), command);
    }

    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        let is_recorded = |id: &CheckpointId| ctx.job.checkpoints.get(id).is_some_and(|c| c.has_defect());
        match event {
            JobEvent::TransactionLost(loss) => self.pending = Some(loss.clone()),
            JobEvent::Entered(phase) if phase.is_ending() => self.pending = None,
            JobEvent::Answered(Purpose::TransactionLost(id), _) if is_recorded(id) => {
                // Another try of the commit may have reported the loss again.
                self.pending = None;
                end_attempt(ctx);
            }
            _ => {}
        }
    }

    fn watch(&self, _: &Ctx<'_>) -> PartWatch {
        PartWatch::default()
    }
}
