//! Moves non-deterministic calls out of projections and filters, into a [`LogicalNonDeterministic`] node below them.

use super::function_calls::inline_below_non_deterministic;
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::plan::nodes::non_deterministic::LogicalNonDeterministic;
use crate::plan::{ExtensionNode, pushdown, schemas};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::logical_plan::{Filter, Projection};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{Expr, LogicalPlan, lit};
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::nondeterministic::{self, NonDeterministic};
use std::collections::HashSet;
use std::sync::Arc;

/// Replaces the non-deterministic calls of a plan by columns. `known` are the job's calls so far: their numbers distinguish the
/// operators of two calls, which would otherwise be equal and be shared. `guards_views` says whether a node with calls is merged
/// with its views, which changes the columns of its Recall.
pub(super) fn separate(
    plan: LogicalPlan,
    known: &mut Vec<Expr>,
    guards_views: &dyn Fn(&LogicalPlan) -> bool,
    pos: Pos,
    rules: PlanRules,
) -> Result<LogicalPlan> {
    let separated = plan.transform_up(|node| {
        let has_calls = match &node {
            LogicalPlan::Projection(projection) => projection.expr.iter().any(has_call),
            LogicalPlan::Filter(filter) => has_call(&filter.predicate),
            _ => false,
        };
        let may_merge = has_calls && guards_views(&node);
        let merged = may_merge.then(|| inline_below_non_deterministic(&node, rules, pos));
        match merged.flatten() {
            Some(merged) => merged.transform_up(|node| separate_node(node, known)),
            None => separate_node(node, known),
        }
    });
    separated.map(|plan| plan.data).map_err(error::at(pos))
}

fn has_call(expr: &Expr) -> bool {
    expr.exists(|e| Ok(NonDeterministic::of(e).is_some()))
        .unwrap_or(false)
}

fn separate_node(node: LogicalPlan, known: &mut Vec<Expr>) -> DataFusionResult<Transformed<LogicalPlan>> {
    let projection = match node {
        LogicalPlan::Projection(p) if p.expr.iter().any(has_call) => {
            let mut exprs = Vec::new();
            for expr in p.expr {
                let name = expr.schema_name().to_string();
                exprs.push(crate::physical::calls_as_columns(expr, known)?.alias_if_changed(name)?);
            }
            let read: HashSet<&Column> = exprs.iter().flat_map(Expr::column_refs).collect();
            let columns = p
                .input
                .schema()
                .columns()
                .into_iter()
                .filter(|column| read.contains(column));
            let below = schemas::projection(columns.map(Expr::Column).collect(), p.input)?;
            let input = append_calls(LogicalPlan::Projection(below), &read, known)?;
            Projection::try_new_with_schema(exprs, input, p.schema)?
        }
        LogicalPlan::Filter(filter) if has_call(&filter.predicate) => {
            let schema = Arc::clone(filter.input.schema());
            let mut predicate = filter.predicate;
            let mut input = Arc::unwrap_or_clone(filter.input);
            // The other conditions may be the keys of a join or the bounds of a rank, and have to reach it.
            if input.exists(|node| Ok(pushdown::is_eager(node)))? {
                let (non_deterministic, others): (Vec<Expr>, _) =
                    split_conjunction_owned(predicate).into_iter().partition(has_call);
                (predicate, input) = (
                    conjunction(non_deterministic).unwrap_or_else(|| lit(true)),
                    pushdown::filter_above(input, others)?,
                );
            }
            let predicate = crate::physical::calls_as_columns(predicate, known)?;
            let input = append_calls(input, &predicate.column_refs(), known)?;
            Projection::new_from_schema(
                Arc::new(LogicalPlan::Filter(Filter::try_new(predicate, input)?)),
                schema,
            )
        }
        other => return Ok(Transformed::no(other)),
    };
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

/// Appends the calls whose columns are read.
fn append_calls(
    input: LogicalPlan,
    read: &HashSet<&Column>,
    known: &[Expr],
) -> DataFusionResult<Arc<LogicalPlan>> {
    let named = known
        .iter()
        .enumerate()
        .map(|(n, call)| (nondeterministic::column_name(n), call));
    let wanted = named.filter(|(name, _)| read.contains(&Column::new_unqualified(name)));
    let node = LogicalNonDeterministic::new(
        input,
        wanted.map(|(name, call)| call.clone().alias(name)).collect(),
    )?;
    node.into_plan().map(Arc::new)
}
