//! Applies an optimizer rule to every node of a plan.

use crate::error::DataFusionResult;
use crate::plan::schemas;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::LogicalPlan;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use std::sync::Arc;

/// A rule with the traversal of DataFusion 55: an extension node keeps its inputs, unless the rule reports a change in them.
///
/// Rules make some changes without reporting them: they swap operands, expand short IN lists, and merge and reorder filters.
/// DataFusion 56 always keeps those changes, which alters the uids and the lineage that checkpoints store.
#[derive(Debug)]
pub(super) struct Pass<R>(pub(super) R);

impl<R: OptimizerRule> OptimizerRule for Pass<R> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> DataFusionResult<Transformed<LogicalPlan>> {
        apply(&self.0, plan, config)
    }
}

fn apply(
    rule: &dyn OptimizerRule,
    plan: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> DataFusionResult<Transformed<LogicalPlan>> {
    if rule.apply_order() == Some(ApplyOrder::TopDown) {
        let rewritten = rule.rewrite(plan, config)?;
        rewritten.transform_data(|plan| apply_to_inputs(rule, plan, config))
    } else {
        apply_to_inputs(rule, plan, config)?.transform_data(|plan| rule.rewrite(plan, config))
    }
}

fn apply_to_inputs(
    rule: &dyn OptimizerRule,
    plan: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> DataFusionResult<Transformed<LogicalPlan>> {
    let extension = matches!(plan, LogicalPlan::Extension(_)).then(|| plan.clone());
    let mut has_new_schema = false;
    let rewritten = plan.map_children(|input| {
        let schema = Arc::clone(input.schema());
        let input = apply(rule, input, config)?;
        has_new_schema |= input.transformed && schema != *input.data.schema();
        Ok(Transformed::new_transformed(input.data, input.transformed))
    })?;
    match extension {
        Some(extension) if !rewritten.transformed => Ok(Transformed::no(extension)),
        _ if has_new_schema => rewritten.map_data(schemas::recompute),
        _ => Ok(rewritten),
    }
}
