//! The trait of vectorised expressions, which keeps workers independent of the planner.

use crate::udf::{UdfCall, UdfError};
use arrow::array::{ArrayRef, BooleanArray};
use arrow::record_batch::RecordBatch;
use holdfast_common::clock::{SharedClock, SharedRandom};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The clock and the random source of non-deterministic functions such as `NOW()` and `UUID()`.
#[derive(Clone)]
pub struct RuntimeContext {
    pub clock: SharedClock,
    pub random: SharedRandom,
    /// The watermark of the operator that evaluates the expression.
    pub watermark: CurrentWatermark,
    /// The subtask's instances of the user-defined functions that its expressions call.
    pub functions: Option<Arc<dyn InlineFunctions>>,
}

/// Calls user-defined functions in the middle of an expression, where no operator can do it: in a source's event time, a
/// pattern or a join's condition. The thread waits for the results.
pub trait InlineFunctions: Send + Sync {
    /// The function's value for each row of `arguments`, which has at least one.
    ///
    /// # Errors
    /// If the function throws an exception for a row, or its runner fails.
    fn call(&self, call: &Arc<UdfCall>, arguments: RecordBatch) -> Result<ArrayRef, ExprError>;
}

/// The watermark that one operator has received, for `CURRENT_WATERMARK`. Clones share it.
#[derive(Debug, Clone)]
pub struct CurrentWatermark(Arc<AtomicI64>);

impl Default for CurrentWatermark {
    fn default() -> Self {
        Self(Arc::new(AtomicI64::new(i64::MIN)))
    }
}

impl CurrentWatermark {
    /// Raises it to `watermark_ms`.
    pub fn advance(&self, watermark_ms: i64) {
        self.0.fetch_max(watermark_ms, Ordering::Relaxed);
    }

    /// In milliseconds; `None` before the first watermark.
    #[must_use]
    pub fn get_ms(&self) -> Option<i64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|watermark_ms| *watermark_ms != i64::MIN)
    }
}

/// A vectorised expression. Its values depend on the rows alone, unless it is given a [`RuntimeContext`].
pub trait RowExpr: Send + Sync + Debug {
    /// The value of the expression for every row of `batch`; the array has as many rows as the batch.
    ///
    /// # Errors
    /// If the rows make it impossible (overflow, a CAST that fails, division by zero), with the reason.
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError>;

    /// The same for an expression of a Calc. It takes from `common` what the Calc's other expressions have computed for this
    /// batch, and adds what they need.
    ///
    /// # Errors
    /// As [`Self::evaluate`].
    fn evaluate_with(&self, batch: &RecordBatch, _common: &mut CommonValues) -> Result<ArrayRef, ExprError> {
        self.evaluate(batch)
    }

    /// A canonical, stable text of the expression: part of the plan's fingerprint and of EXPLAIN.
    fn describe(&self) -> String;

    /// The expression in postfix order, without the names of columns. Updates use it to decide whether two values are
    /// computed alike.
    fn terms(&self) -> Vec<Term> {
        vec![Term::Call(CallTerm::opaque(self.describe(), 0))]
    }

    /// For a non-deterministic expression: a copy that is bound to one subtask's clock and random source. Evaluating such an
    /// expression unbound fails.
    fn with_runtime_context(&self, _runtime: &RuntimeContext) -> Option<ExprRef> {
        None
    }

    /// Whether its values depend on the rows alone. A user-defined function is taken at its word.
    fn is_deterministic(&self) -> bool {
        true
    }

    /// Whether it calls `CURRENT_WATERMARK`.
    fn reads_watermark(&self) -> bool {
        false
    }

    /// The calls that it makes through [`InlineFunctions`]. An expression with any needs a [`RuntimeContext`].
    fn udf_calls(&self) -> Vec<&Arc<UdfCall>> {
        Vec::new()
    }
}

/// The values of common subexpressions for one batch, by ids that the expressions choose.
#[derive(Debug, Default)]
pub struct CommonValues {
    values: BTreeMap<usize, ArrayRef>,
    /// Those from before the filter, which is applied only to the ones that are used again.
    unfiltered: Option<(BTreeMap<usize, ArrayRef>, BooleanArray)>,
}

impl CommonValues {
    /// The values of a subexpression, if they were computed.
    pub fn get(&mut self, id: usize) -> Option<ArrayRef> {
        if let Some((unfiltered, keep)) = &mut self.unfiltered
            && let Some(values) = unfiltered.remove(&id)
        {
            self.values
                .insert(id, arrow::compute::filter(&values, keep).ok()?);
        }
        self.values.get(&id).cloned()
    }

    /// Keeps the values of a subexpression.
    pub fn insert(&mut self, id: usize, values: ArrayRef) {
        self.values.insert(id, values);
    }

    /// From now on the batch has only the rows for which `keep` is true.
    pub fn filter(&mut self, keep: BooleanArray) {
        self.unfiltered = Some((std::mem::take(&mut self.values), keep));
    }
}

/// One step of [`RowExpr::terms`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    /// The input's column at this index.
    Column(usize),
    /// A function or a constant.
    Call(CallTerm),
    /// Makes so many values that the steps before have left the arguments of a body, which ends at [`Term::EndBody`].
    BeginBody(usize),
    /// The argument with this index of the innermost body.
    Argument(usize),
    EndBody,
}

/// A function of the values that the steps before have left, or a constant. Checkpoints store digests of its texts, so they
/// never change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallTerm {
    /// Its text in plans, with `$` for each argument.
    pub text: String,
    /// How many arguments it has.
    pub argument_count: usize,
    /// What it computes, whatever its spelling is.
    pub meaning: CallMeaning,
    /// Whether its result depends on the job's time zone.
    pub reads_zone: bool,
    /// The digits of a second that it reads or writes, if its text does not show them. Release 0.1.0 ignored them.
    pub hidden_precision: Option<String>,
}

/// See [`CallTerm::meaning`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallMeaning {
    /// The value of its one argument, perhaps in a wider type.
    Copy,
    /// The field with this name of a `ROW`.
    Field(String),
    /// An element of an `ARRAY`, or a value of a `MAP`.
    Element,
    /// `AND` or `OR`.
    Logic(Connective),
    /// `IS NULL` or `IS NOT NULL`.
    NullTest,
    /// Any other function, or a constant.
    Function {
        /// It is the same for arguments of wider types.
        name: String,
        /// The types that may change its result for equal arguments, as the width of an integer does where a product overflows.
        exact_types: String,
        /// How its arguments may be reordered.
        order: ArgumentOrder,
    },
}

/// See [`CallMeaning::Logic`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connective {
    And,
    Or,
}

/// How the arguments of a [`CallMeaning::Function`] belong to its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgumentOrder {
    /// As they are written.
    Written,
    /// In reverse: `a > b` has the name of `b < a`.
    Reversed,
    /// After so many first ones, their order does not matter.
    AnyAfter(usize),
}

impl CallTerm {
    /// A call of which only the text is known.
    #[must_use]
    pub fn opaque(text: String, argument_count: usize) -> Self {
        Self {
            meaning: CallMeaning::Function {
                name: text.clone(),
                exact_types: String::new(),
                order: ArgumentOrder::Written,
            },
            text,
            argument_count,
            reads_zone: false,
            hidden_precision: None,
        }
    }
}

pub type ExprRef = Arc<dyn RowExpr>;

/// Why an expression has no value for some row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot evaluate {expression}: {reason}")]
pub struct ExprError {
    pub expression: String,
    pub reason: String,
    /// The failure of a function's runner, for which no row is at fault. It must fail the attempt, even where the error of a
    /// row would be passed over.
    pub runner_failure: Option<UdfError>,
}

impl ExprError {
    #[must_use]
    pub fn new(expression: String, reason: String) -> Self {
        Self {
            expression,
            reason,
            runner_failure: None,
        }
    }
}
