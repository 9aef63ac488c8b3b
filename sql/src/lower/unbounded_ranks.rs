//! Warns of `RANK` and `DENSE_RANK` without a bound in a stream, whose cost grows with the square of a partition's rows.

use crate::plan;
use crate::plan::nodes::over::LogicalOver;
use crate::warning::PlanWarning;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::LogicalPlan;
use holdfast_dataflow::operator::TiedRanking;

const NO_BOUND: &str = "has no bound that the planner can apply, so it keeps every row and ranks a partition again for each \
                        batch: compare it with a constant, as in rnk <= 10, directly above a SELECT that has no other OVER \
                        window, or use ROW_NUMBER with a bound";

/// One warning for each such window of a plan. Only an optimized plan has its bounds.
pub(crate) fn warnings(plan: &LogicalPlan) -> Vec<PlanWarning> {
    let mut warnings = Vec::new();
    let _ = plan.apply(|node| {
        if let Some(over) = plan::downcast::<LogicalOver>(node)
            && let Some(call) = over.calls.iter().find(|call| TiedRanking::of(call).is_some())
            && over.bound.is_none()
            && !over.is_by_time()
        {
            warnings.push(PlanWarning::new(over.pos, format!("{} {NO_BOUND}", call.name())));
        }
        Ok(TreeNodeRecursion::Continue)
    });
    warnings
}
