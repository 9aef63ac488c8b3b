//! The trait of vectorised expressions, which keeps workers independent of the planner.

use arrow::array::ArrayRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::clock::{SharedClock, SharedRandom};
use std::fmt::Debug;
use std::sync::Arc;

/// The clock and the random source of non-deterministic functions such as `NOW()` and `UUID()`.
#[derive(Clone)]
pub struct RuntimeContext {
    /// The time.
    pub clock: SharedClock,
    /// Random bits.
    pub random: SharedRandom,
}

/// A vectorised expression. Its values depend on the rows alone, unless it is given a [`RuntimeContext`].
pub trait RowExpr: Send + Sync + Debug {
    /// The value of the expression for every row of `batch`; the array has as many rows as the batch.
    ///
    /// # Errors
    /// If the rows make it impossible (overflow, a CAST that fails, division by zero), with the reason.
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError>;

    /// A canonical, stable text of the expression: part of the plan's fingerprint and of EXPLAIN.
    fn describe(&self) -> String;

    /// The expression in postfix order, without the names of columns. Updates use it to decide whether two values are
    /// computed alike.
    fn terms(&self) -> Vec<Term> {
        vec![Term::Call(self.describe(), 0)]
    }

    /// For a non-deterministic expression: a copy that is bound to one subtask's clock and random source. Evaluating such an
    /// expression unbound fails.
    fn with_runtime_context(&self, _runtime: &RuntimeContext) -> Option<ExprRef> {
        None
    }
}

/// One step of [`RowExpr::terms`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    /// The input's column at this index.
    Column(usize),
    /// A function or a constant: its stable text, with `$` for each argument, and how many arguments it has.
    Call(String, usize),
}

/// Shared expression.
pub type ExprRef = Arc<dyn RowExpr>;

/// Why an expression has no value for some row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot evaluate {expression}: {reason}")]
pub struct ExprError {
    /// The expression's text.
    pub expression: String,
    /// What went wrong.
    pub reason: String,
}
