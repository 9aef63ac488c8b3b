//! Rewrites a join so that it has keys and stores fewer rows: `order` avoids cross joins, and `implied` derives filters.
//!
//! The optimizer calls it from the top down, after the filters above the join have been pushed into it. A join that needs no
//! rewrite is left exactly as it is, so that its state stays valid.

use super::{JoinOptions, LogicalJoin, implied, order};
use crate::error::DataFusionResult;
use crate::plan::predicates::{conjuncts, factored, is_movable};
use crate::plan::{self, ExtensionNode, pushdown};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};

/// Rewrites the root of a plan, if it is a join of two streams.
pub(crate) fn rewrite(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    let Some(written) = plan::downcast::<LogicalJoin>(&plan).filter(|join| !join.options.is_rewritten) else {
        return Ok(Transformed::no(plan));
    };
    let with_common_terms = with_factored_conditions(written)?;
    let join = with_common_terms.as_ref().unwrap_or(written);
    if let Some(reordered) = order::without_cross_joins(join)? {
        return plan::projection(plan::columns(&plan), reordered).map(Transformed::yes);
    }
    let [left, right] = implied::filters(join);
    if with_common_terms.is_none() && left.is_empty() && right.is_empty() {
        return Ok(Transformed::no(plan));
    }
    let rewritten = LogicalJoin {
        inputs: [
            pushdown::filtered_input(&join.inputs[0], left)?,
            pushdown::filtered_input(&join.inputs[1], right)?,
        ],
        conditions: join.conditions.clone(),
        options: JoinOptions {
            is_rewritten: true,
            ..join.options
        },
        pos: join.pos,
    };
    rewritten.into_plan().map(Transformed::yes)
}

/// Whether [`rewrite`] has changed any join of a plan.
pub(crate) fn has_rewritten_join(plan: &LogicalPlan) -> bool {
    let is_changed = |join: &LogicalJoin| join.options.is_rewritten || join.options.is_reordered;
    plan.exists(|node| Ok(plan::downcast::<LogicalJoin>(node).is_some_and(is_changed)))
        .unwrap_or(false)
}

/// The join with the common terms of each OR as conditions of their own, pushed as far down as they go; `None` if that changes
/// nothing. DataFusion's simplifier takes some of them out too, but leaves them in the join.
fn with_factored_conditions(join: &LogicalJoin) -> DataFusionResult<Option<LogicalJoin>> {
    let written: Vec<Expr> = join.conditions.iter().cloned().flat_map(conjuncts).collect();
    let terms: Vec<Expr> = written.iter().cloned().flat_map(factored).collect();
    let is_factored = terms != written;
    let (movable, fixed): (Vec<Expr>, Vec<Expr>) = terms.into_iter().partition(is_movable);
    let count = movable.len();
    let (mut pushed, _) = join
        .with_parts(movable, join.inputs.to_vec())?
        .with_filters(&[])?;
    let is_changed = is_factored || pushed.conditions.len() < count;
    pushed.conditions.extend(fixed);
    Ok(is_changed.then_some(pushed))
}
