//! Blocks an old job at the first change of a row that passes a corrected expression
//! ([`holdfast_dataflow::corrected_expressions`]).

use super::OperatorError;
use holdfast_common::JobId;
use holdfast_dataflow::corrected_expressions::corrected_retraction_loss;
use holdfast_dataflow::graph::OperatorNode;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

/// Inspects the input of one operator. The default lets all rows pass.
#[derive(Default)]
pub struct RetractionGuard(Option<Box<(Loss, Arc<Warnings>)>>);

impl RetractionGuard {
    #[must_use]
    pub fn of(node: &OperatorNode, job: JobId, warnings: &Arc<Warnings>) -> Self {
        let guard = || Box::new((corrected_retraction_loss(job), Arc::clone(warnings)));
        Self(node.outdated.guards_retractions.then(guard))
    }

    /// Fails at any row but an insertion, unless the loss is accepted. A `+U` counts, because it may come without its `-U`.
    pub(super) fn check(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        if let Some((loss, warnings)) = self.0.as_deref()
            && rows.kinds.iter().flatten().any(|kind| *kind != RowKind::Insert)
        {
            warnings
                .block_unless_accepted(loss)
                .map_err(OperatorError::loss)?;
            self.0 = None;
        }
        Ok(())
    }
}
