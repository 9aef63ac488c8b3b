//! Filter, then projection. Must not know who planned the expressions.

use super::{Collector, Operator, OperatorError, batch_of};
use arrow::array::{Array, AsArray, BooleanArray};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::expr::{ExprError, ExprRef, World};
use holdfast_dataflow::operator::CalcSpec;
use holdfast_dataflow::rows::Rows;

impl From<ExprError> for OperatorError {
    fn from(error: ExprError) -> Self {
        Self::permanent(error.to_string())
    }
}

/// The operator of a [`CalcSpec`].
pub struct Calc {
    spec: CalcSpec,
}

impl Calc {
    /// From its specification.
    #[must_use]
    pub fn new(spec: CalcSpec) -> Self {
        Self { spec }
    }

    /// Hands the time and random bits to the expressions that ask for them.
    #[must_use]
    pub fn in_world(mut self, world: &World) -> Self {
        for expr in self
            .spec
            .projection
            .iter_mut()
            .flatten()
            .chain(&mut self.spec.filter)
        {
            if let Some(drawing) = expr.in_world(world) {
                *expr = drawing;
            }
        }
        self
    }

    /// Filters and projects one batch.
    ///
    /// # Errors
    /// If an expression has no value for some row.
    pub fn apply(&self, rows: Rows) -> Result<Rows, OperatorError> {
        let rows = match &self.spec.filter {
            None => rows,
            Some(filter) => {
                let keep = condition(filter, &rows.batch)?;
                rows.filter(&keep)?
            }
        };
        let Some(projection) = &self.spec.projection else {
            return Ok(rows);
        };
        let columns = projection
            .iter()
            .map(|e| e.evaluate(&rows.batch))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Rows {
            batch: batch_of(&self.spec.schema, columns, rows.len())?,
            kinds: rows.kinds,
        })
    }
}

/// The values of a boolean expression.
pub(super) fn condition(expr: &ExprRef, batch: &RecordBatch) -> Result<BooleanArray, OperatorError> {
    let values = expr.evaluate(batch)?;
    values.as_boolean_opt().cloned().ok_or_else(|| {
        let (text, ty) = (expr.describe(), values.data_type());
        OperatorError(format!("filter {text} is of type {ty}, not boolean"))
    })
}

impl Operator for Calc {
    fn on_rows(&mut self, _input: usize, rows: Rows, out: &mut dyn Collector) -> Result<(), OperatorError> {
        out.emit(self.apply(rows)?)
    }
}
