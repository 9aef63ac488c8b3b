//! AND and OR evaluate their right side only where the left one has not decided, as a user of Flink expects of
//! `b <> 0 AND a / b > 1`.

use super::logic;
use crate::BoundFunction;
use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::compute::kernels::boolean::{and_kleene, or_kleene};
use arrow::datatypes::{DataType, Schema};
use datafusion_expr::{ColumnarValue, Operator};
use datafusion_physical_expr::expressions::{BinaryExpr, CastExpr};
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// What replaces an AND or OR whose right side can fail, or one of many conditions.
pub fn replacement(expr: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
    let is_and = match expr.downcast_ref::<BinaryExpr>() {
        Some(binary) => {
            let is_logic = matches!(binary.op(), Operator::And | Operator::Or);
            (is_logic && physical_fallible(binary.right())).then_some(*binary.op() == Operator::And)?
        }
        None => logic::is_and(native(expr.downcast_ref()?)?)?,
    };
    let conditions = expr.children().into_iter().cloned().collect();
    Some(Arc::new(ShortCircuitExpr::new(is_and, conditions)))
}

fn native(function: &ScalarFunctionExpr) -> Option<&BoundFunction> {
    function.fun().inner().downcast_ref::<BoundFunction>()
}

fn physical_fallible(expr: &Arc<dyn PhysicalExpr>) -> bool {
    let here = if let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() {
        native(function).is_none_or(|f| f.fallible)
    } else {
        expr.is::<CastExpr>()
    };
    here || expr.children().into_iter().any(physical_fallible)
}

/// AND or OR that spares a condition that can fail the rows on which those before it decide.
#[derive(Debug, Clone, Eq)]
struct ShortCircuitExpr {
    is_and: bool,
    conditions: Vec<Arc<dyn PhysicalExpr>>,
    /// Which of them can fail.
    fallible: Vec<bool>,
}

impl ShortCircuitExpr {
    fn new(is_and: bool, conditions: Vec<Arc<dyn PhysicalExpr>>) -> Self {
        let fallible = conditions.iter().map(physical_fallible).collect();
        ShortCircuitExpr {
            is_and,
            conditions,
            fallible,
        }
    }
}

impl PartialEq for ShortCircuitExpr {
    fn eq(&self, other: &Self) -> bool {
        self.is_and == other.is_and && self.conditions == other.conditions
    }
}

impl Hash for ShortCircuitExpr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.is_and.hash(state);
        self.conditions.hash(state);
    }
}

impl fmt::Display for ShortCircuitExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let op = if self.is_and { " AND " } else { " OR " };
        let all: Vec<String> = self.conditions.iter().map(ToString::to_string).collect();
        write!(f, "({})", all.join(op))
    }
}

impl PhysicalExpr for ShortCircuitExpr {
    fn data_type(&self, _schema: &Schema) -> datafusion_common::Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _schema: &Schema) -> datafusion_common::Result<bool> {
        Ok(true)
    }

    fn evaluate(&self, batch: &RecordBatch) -> datafusion_common::Result<ColumnarValue> {
        let rows = batch.num_rows();
        let mut decided: Option<BooleanArray> = None;
        for (condition, fallible) in self.conditions.iter().zip(&self.fallible) {
            let Some(before) = &decided else {
                let first = condition.evaluate(batch)?.into_array(rows)?;
                decided = Some(first.as_boolean().clone());
                continue;
            };
            let deciding = if self.is_and {
                before.false_count()
            } else {
                before.true_count()
            };
            if deciding == rows {
                break;
            }
            let next = if *fallible && deciding > 0 {
                let open = if self.is_and {
                    before.values().clone()
                } else {
                    !before.values()
                };
                let undecided = match before.nulls() {
                    Some(nulls) => &open | &!nulls.inner(),
                    None => open,
                };
                condition.evaluate_selection(batch, &BooleanArray::new(undecided, None))?
            } else {
                condition.evaluate(batch)?
            };
            let next = next.into_array(rows)?;
            decided = Some(if self.is_and {
                and_kleene(before, next.as_boolean())?
            } else {
                or_kleene(before, next.as_boolean())?
            });
        }
        let all = decided.unwrap_or_else(|| BooleanArray::from(vec![self.is_and; rows]));
        debug_assert_eq!(all.len(), rows);
        Ok(ColumnarValue::Array(Arc::new(all)))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.conditions.iter().collect()
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> datafusion_common::Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(ShortCircuitExpr::new(self.is_and, children)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
