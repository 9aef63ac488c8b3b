//! Makes nested unions into one, with the plans of DataFusion's `OptimizeUnions`. That rule searches all columns for the type of
//! each one, so it runs only if an input needs a cast.

use crate::error::DataFusionResult;
use crate::plan::schemas;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::{LogicalPlan, Union};
use datafusion_optimizer::optimize_unions::OptimizeUnions;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct FlattenUnions;

impl OptimizerRule for FlattenUnions {
    fn name(&self) -> &str {
        "flatten_unions"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> DataFusionResult<Transformed<LogicalPlan>> {
        let LogicalPlan::Union(union) = &plan else {
            return Ok(Transformed::no(plan));
        };
        let mut inputs: Vec<Arc<LogicalPlan>> = Vec::new();
        for input in &union.inputs {
            let (projection, below) = match input.as_ref() {
                LogicalPlan::Projection(projection) => (Some(projection), &projection.input),
                _ => (None, input),
            };
            let branches = match below.as_ref() {
                LogicalPlan::Union(inner) => inner.inputs.as_slice(),
                _ => std::slice::from_ref(below),
            };
            for branch in branches {
                let projected = match (projection, branch.as_ref()) {
                    (Some(above), _) => schemas::projection(above.expr.clone(), Arc::clone(branch))?,
                    (None, LogicalPlan::Projection(own)) => {
                        schemas::projection(own.expr.clone(), Arc::clone(&own.input))?
                    }
                    (None, _) => {
                        inputs.push(Arc::clone(branch));
                        continue;
                    }
                };
                inputs.push(Arc::new(LogicalPlan::Projection(projected)));
            }
        }
        let schema = Arc::clone(&union.schema);
        let mut fields = inputs
            .iter()
            .flat_map(|input| input.schema().fields().iter().zip(schema.fields()));
        if fields.any(|(own, wanted)| own.data_type() != wanted.data_type()) {
            return OptimizeUnions::new().rewrite(plan, config);
        }
        let flat = LogicalPlan::Union(Union { inputs, schema });
        #[cfg(test)]
        tests::check(&plan, &flat, config);
        Ok(Transformed::yes(flat))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Compares the rule with DataFusion's. Every union of the crate's tests passes through here.
    pub(super) fn check(union: &LogicalPlan, flat: &LogicalPlan, config: &dyn OptimizerConfig) {
        let expected = OptimizeUnions::new().rewrite(union.clone(), config).unwrap().data;
        assert!(
            *flat == expected,
            "{}\n{}",
            flat.display_indent_schema(),
            expected.display_indent_schema()
        );
    }
}
