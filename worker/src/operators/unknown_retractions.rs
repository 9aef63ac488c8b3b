//! Retractions of rows that an operator's state does not hold. The operator ignores them, because it retracts only what it has
//! emitted. They are counted if the script or an update explains them. Otherwise the result is wrong, and the job blocks.

use super::{OperatorError, OperatorFailure};
use holdfast_common::JobId;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

/// Counts the unknown retractions of one subtask of an operator.
pub struct UnknownRetractions {
    warnings: Arc<Warnings>,
    what: String,
    has_ttl: bool,
    /// See [`super::OperatorContext::blocked_job`].
    blocked_job: Option<JobId>,
    /// See [`super::OperatorContext::unknown_retraction_loss`]. `None` once it has been met and accepted.
    loss: Option<Loss>,
    unreported: u64,
}

impl UnknownRetractions {
    /// For the operator with this label. `has_ttl`: whether its state expires.
    pub fn new(
        warnings: Arc<Warnings>,
        operator: &str,
        has_ttl: bool,
        blocked_job: Option<JobId>,
        loss: Option<Loss>,
    ) -> Self {
        Self {
            warnings,
            what: format!("retractions of rows that are not in the state of {operator}"),
            has_ttl,
            blocked_job,
            loss,
            unreported: 0,
        }
    }

    pub fn count(&mut self) {
        self.unreported += 1;
    }

    /// Adds those that were counted since the last call to the task's warnings. The operator calls it before it emits.
    pub fn report(&mut self) -> Result<(), OperatorError> {
        if self.unreported == 0 {
            return Ok(());
        }
        if let Some(job) = self.blocked_job {
            return Err(OperatorFailure::OutdatedState(job).into());
        }
        if let Some(loss) = &self.loss {
            self.warnings
                .block_unless_accepted(loss)
                .map_err(OperatorError::loss)?;
            self.loss = None;
        }
        let expired = if self.has_ttl {
            "the row's state has expired (raise table.exec.state.ttl), "
        } else {
            ""
        };
        let cause = || {
            format!(
                "the result may be stale or incomplete. Likely causes: {expired}the row was inserted before the job's start \
                 position (read the source from its beginning), a change was delivered twice (set \
                 table.exec.source.cdc-events-duplicate), or the before image lacks columns (declare the source's PRIMARY \
                 KEY; in PostgreSQL set REPLICA IDENTITY FULL)"
            )
        };
        self.warnings
            .report(&self.what, std::mem::take(&mut self.unreported), cause);
        Ok(())
    }
}
