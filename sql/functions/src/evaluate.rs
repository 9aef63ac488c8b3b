//! Compiled expressions as [`RowExpr`]s: DataFusion evaluates them, and errors carry the SQL text.
//!
//! The constructors return trait objects, so that the traits' provided methods are compiled in this crate too.

use crate::nondeterministic::{self, NonDeterministic, ValueGenerator};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion_common::{DataFusionError, Result};
use datafusion_physical_expr::PhysicalExprRef;
use datafusion_physical_expr::expressions::Column;
use holdfast_dataflow::expr::{CommonValues, ExprError, ExprRef, RowExpr, RuntimeContext, Term};
use holdfast_dataflow::udf::UdfCall;
use std::sync::Arc;

pub fn column(name: &str, index: usize) -> PhysicalExprRef {
    Arc::new(Column::new(name, index))
}

/// Evaluates `factored` if there is one, and `physical` if there is none or it fails.
pub fn deterministic(
    text: String,
    terms: Vec<Term>,
    physical: PhysicalExprRef,
    factored: Option<FactoredExpr>,
) -> ExprRef {
    Arc::new(PlannedExpr {
        text,
        terms,
        physical,
        factored,
    })
}

/// Generates the values of `calls`, and evaluates an expression that was compiled [`with_call_columns`].
pub fn non_deterministic(
    text: String,
    terms: Vec<Term>,
    over_columns: ExprRef,
    calls: Vec<NonDeterministic>,
) -> ExprRef {
    Arc::new(NonDeterministicExpr {
        text,
        terms,
        over_columns,
        calls,
        generators: Vec::new(),
    })
}

#[derive(Debug)]
struct PlannedExpr {
    text: String,
    terms: Vec<Term>,
    physical: PhysicalExprRef,
    /// The same over common subexpressions, if it has some.
    factored: Option<FactoredExpr>,
}

impl RowExpr for PlannedExpr {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError> {
        self.evaluate_with(batch, &mut CommonValues::default())
    }

    fn evaluate_with(&self, batch: &RecordBatch, common: &mut CommonValues) -> Result<ArrayRef, ExprError> {
        if let Some(Ok(values)) = self.factored.as_ref().map(|expr| expr.evaluate(batch, common)) {
            return Ok(values);
        }
        self.physical
            .evaluate(batch)
            .and_then(|value| crate::constant::into_array(value, batch.num_rows()))
            .map_err(|error| ExprError::new(self.text.clone(), reason(&error)))
    }

    fn describe(&self) -> String {
        self.text.clone()
    }

    fn terms(&self) -> Vec<Term> {
        self.terms.clone()
    }
}

/// An expression with non-deterministic calls, which it reads as columns before those of the batch.
#[derive(Debug)]
struct NonDeterministicExpr {
    text: String,
    terms: Vec<Term>,
    over_columns: ExprRef,
    calls: Vec<NonDeterministic>,
    /// One for each call, once a subtask has the expression.
    generators: Vec<ValueGenerator>,
}

impl RowExpr for NonDeterministicExpr {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError> {
        let failed = |reason| ExprError::new(self.text.clone(), reason);
        if self.generators.is_empty() {
            return Err(failed(nondeterministic::NO_RUNTIME_CONTEXT.into()));
        }
        let generated = self
            .generators
            .iter()
            .map(|generator| generator.next(batch.num_rows()));
        let columns = generated.chain(batch.columns().iter().cloned()).collect();
        let schema = Arc::new(with_call_columns(&self.calls, batch.schema_ref()));
        let batch = RecordBatch::try_new(schema, columns).map_err(|e| failed(e.to_string()))?;
        self.over_columns.evaluate(&batch).map_err(|error| ExprError {
            expression: self.text.clone(),
            ..error
        })
    }

    fn describe(&self) -> String {
        self.text.clone()
    }

    fn terms(&self) -> Vec<Term> {
        self.terms.clone()
    }

    fn is_deterministic(&self) -> bool {
        false
    }

    fn reads_watermark(&self) -> bool {
        let is_watermark = |call| matches!(call, &NonDeterministic::Watermark { .. });
        self.calls.iter().any(is_watermark)
    }

    fn udf_calls(&self) -> Vec<&Arc<UdfCall>> {
        self.over_columns.udf_calls()
    }

    fn with_runtime_context(&self, runtime: &RuntimeContext) -> Option<ExprRef> {
        let bound = self.over_columns.with_runtime_context(runtime);
        Some(Arc::new(NonDeterministicExpr {
            text: self.text.clone(),
            terms: self.terms.clone(),
            over_columns: bound.unwrap_or_else(|| Arc::clone(&self.over_columns)),
            calls: self.calls.clone(),
            generators: self
                .calls
                .iter()
                .map(|call| ValueGenerator::new(*call, runtime))
                .collect(),
        }))
    }
}

/// A column for each call, and then those of `schema`.
pub fn with_call_columns(calls: &[NonDeterministic], schema: &Schema) -> Schema {
    let generated = calls.iter().enumerate().map(|(n, call)| {
        Arc::new(Field::new(
            nondeterministic::column_name(n),
            call.data_type(),
            true,
        ))
    });
    Schema::new(
        generated
            .chain(schema.fields().iter().cloned())
            .collect::<Vec<_>>(),
    )
}

/// The cause, in words that do not name libraries.
pub(crate) fn reason(error: &DataFusionError) -> String {
    match error.find_root() {
        DataFusionError::Execution(text) => text.clone(),
        DataFusionError::ArrowError(error, _) => error.to_string(),
        other => other.strip_backtrace(),
    }
}

/// An expression over columns and common subexpressions.
#[derive(Debug)]
pub struct FactoredExpr {
    /// What it reads.
    pub inputs: Vec<ExprInput>,
    /// One column for each input.
    pub schema: SchemaRef,
    /// The expression over that schema.
    pub over_inputs: PhysicalExprRef,
    pub result: DataType,
}

/// What a [`FactoredExpr`] reads.
#[derive(Debug)]
pub enum ExprInput {
    Column(usize),
    Common(Arc<FactoredExpr>),
}

impl FactoredExpr {
    /// Takes from `common` what other expressions have computed for this batch, and adds what it computes.
    fn evaluate(&self, batch: &RecordBatch, common: &mut CommonValues) -> Result<ArrayRef> {
        let mut columns = Vec::with_capacity(self.inputs.len());
        for input in &self.inputs {
            columns.push(match input {
                ExprInput::Column(index) => Arc::clone(batch.column(*index)),
                ExprInput::Common(expr) => {
                    let id = Arc::as_ptr(expr).addr();
                    match common.get(id) {
                        Some(values) => values,
                        None => {
                            let values = expr.evaluate(batch, common)?;
                            common.insert(id, Arc::clone(&values));
                            values
                        }
                    }
                }
            });
        }
        let inputs = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        crate::constant::into_array(self.over_inputs.evaluate(&inputs)?, batch.num_rows())
    }
}
