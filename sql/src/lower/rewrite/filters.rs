//! DataFusion's filter pushdown, without its simplification of the conditions. Since DataFusion 56, that simplification
//!
//! - replaces a filter that no row passes by an empty relation, which drops the operators below it and their state,
//! - can move `b <> 0` behind `a / b > 1` inside an `OR`,
//! - drops implied conditions, which changes the uids and the lineage that checkpoints store.
//!
//! So the conditions are simplified here, and DataFusion gets each one behind `NOT NOT`. It also copies the expression of a
//! projection's column to each place where a condition reads it, so a filter that would repeat a large one is handled here.

use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::plan::{self, ColumnDefinitions, pushdown};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Projection};
use datafusion_optimizer::push_down_filter::PushDownFilter;
use datafusion_optimizer::simplify_expressions::simplify_predicates;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::typing;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The deepest level at which a pushed filter ends up: below the filter that remains and the node that it has passed.
const PUSHED_DEPTH: usize = 2;

/// Merges a filter with the filters directly below it, and pushes it through the next node.
pub(super) fn push_down(
    plan: LogicalPlan,
    config: &dyn OptimizerConfig,
    rules: PlanRules,
) -> DataFusionResult<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else {
        return Ok(Transformed::no(plan));
    };
    let mut predicate = simplified(filter.predicate)?;
    let mut input = filter.input;
    while let LogicalPlan::Filter(below) = input.as_ref() {
        predicate = simplified(merged(below.predicate.clone(), predicate))?;
        input = Arc::clone(&below.input);
    }
    if let LogicalPlan::Projection(projection) = input.as_ref()
        && let Some(pushed) = past_large_columns(&predicate, projection, rules)?
    {
        return Ok(pushed);
    }
    filter.predicate = map_conditions(predicate, hide);
    filter.input = input;
    let pushed = PushDownFilter::new().rewrite(LogicalPlan::Filter(filter), config)?;
    pushed.map_data(|plan| revealed(plan, PUSHED_DEPTH))
}

/// Filters a projection without repeating its large expressions; `None` if the predicate repeats none.
///
/// The conditions that read such a column stay above, where they use its value. But if they may protect anything below, they go
/// down too, and compute the value once more.
fn past_large_columns(
    predicate: &Expr,
    projection: &Projection,
    rules: PlanRules,
) -> DataFusionResult<Option<Transformed<LogicalPlan>>> {
    let columns = ColumnResolver::new(&projection.schema);
    let definitions = ColumnDefinitions {
        columns: &columns,
        exprs: &projection.expr,
    };
    let repeated = definitions.repeated(predicate, rules);
    if repeated.is_empty() {
        return Ok(None);
    }
    let conditions = split_conjunction_owned(predicate.clone());
    let (mut above, mut below): (Vec<Expr>, Vec<Expr>) = conditions.iter().cloned().partition(|condition| {
        let mut read = condition
            .column_refs()
            .into_iter()
            .filter_map(|column| columns.index_of(column));
        read.any(|index| repeated.contains(&index))
    });
    if below.iter().chain(&projection.expr).any(typing::fallible) || needs_filters(&projection.input) {
        (above, below) = (Vec::new(), conditions);
    }
    let is_pushed = !below.is_empty();
    let mut projection = projection.clone();
    if is_pushed {
        let below = distinct(definitions.inline_conditions(below, rules)?);
        projection.input = Arc::new(pushdown::filter_above(
            Arc::unwrap_or_clone(projection.input),
            below,
        )?);
    }
    let filtered = pushdown::filter_above(LogicalPlan::Projection(projection), above)?;
    Ok(Some(Transformed::new_transformed(filtered, is_pushed)))
}

/// Whether a plan has anything that a filter should precede: an expression that can fail, or an operator, which may store the
/// rows or make calls for them.
fn needs_filters(plan: &LogicalPlan) -> bool {
    let needs = |node: &LogicalPlan| match node {
        LogicalPlan::Projection(projection) => projection.expr.iter().any(typing::fallible),
        LogicalPlan::Filter(filter) => typing::fallible(&filter.predicate),
        LogicalPlan::Aggregate(_) => true,
        other => plan::extension(other).is_some(),
    };
    plan.exists(|node| Ok(needs(node))).unwrap_or(true)
}

/// The conditions of both predicates in their order, each once.
fn merged(first: Expr, second: Expr) -> Expr {
    let conditions = distinct(split_conjunction_owned(first.and(second)));
    conjunction(conditions).unwrap_or_else(|| datafusion_expr::lit(true))
}

#[allow(clippy::mutable_key_type)]
fn distinct(mut conditions: Vec<Expr>) -> Vec<Expr> {
    let mut seen = HashSet::new();
    conditions.retain(|condition| seen.insert(condition.clone()));
    conditions
}

/// The comparisons of a column with constants that can replace each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Equal,
    Lower,
    Upper,
}

fn bound(condition: &Expr) -> Option<(Column, Bound)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else {
        return None;
    };
    let (column, op) = match (left.as_ref(), right.as_ref()) {
        (Expr::Column(column), Expr::Literal(..)) => (column, *op),
        (Expr::Literal(..), Expr::Column(column)) => (column, op.swap()?),
        _ => return None,
    };
    let kind = match op {
        Operator::Eq => Bound::Equal,
        Operator::Gt | Operator::GtEq => Bound::Lower,
        Operator::Lt | Operator::LtEq => Bound::Upper,
        _ => return None,
    };
    Some((column.clone(), kind))
}

/// Keeps the strictest [`Bound`] of each kind and column, and puts the cheap conditions first.
fn simplified(predicate: Expr) -> DataFusionResult<Expr> {
    let written = split_conjunction_owned(predicate.clone());
    let count = written.len();
    let mut conditions: Vec<Expr> = Vec::new();
    let mut bounds: BTreeMap<(Column, Bound), Vec<Expr>> = BTreeMap::new();
    for condition in written {
        match bound(&condition) {
            Some(key) => bounds.entry(key).or_default().push(condition),
            None => conditions.push(condition),
        }
    }
    for alike in bounds.into_values() {
        conditions.extend(simplify_predicates(alike)?);
    }
    let is_reordered =
        !conditions.iter().any(Expr::is_volatile) && !conditions.iter().map(is_expensive).is_sorted();
    if is_reordered {
        conditions.sort_by_cached_key(is_expensive);
    } else if conditions.len() == count {
        return Ok(predicate);
    }
    Ok(conjunction(conditions).unwrap_or(predicate))
}

fn is_expensive(condition: &Expr) -> bool {
    let is_call = |part: &Expr| matches!(part, Expr::ScalarFunction(_) | Expr::Like(_) | Expr::SimilarTo(_));
    condition.exists(|part| Ok(is_call(part))).unwrap_or(true)
}

/// Changes each operand of the outermost `AND`s.
fn map_conditions(predicate: Expr, change: fn(Expr) -> Expr) -> Expr {
    match predicate {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Operator::And,
            right,
        }) => map_conditions(*left, change).and(map_conditions(*right, change)),
        Expr::Alias(alias) => map_conditions(*alias.expr, change),
        condition => change(condition),
    }
}

fn hide(condition: Expr) -> Expr {
    Expr::Not(Box::new(Expr::Not(Box::new(condition))))
}

fn reveal(condition: Expr) -> Expr {
    match condition {
        Expr::Not(negated) => match *negated {
            Expr::Not(hidden) => *hidden,
            other => Expr::Not(Box::new(other)),
        },
        other => other,
    }
}

/// Reveals the conditions of the filters from the root of a plan down to `depth`.
fn revealed(plan: LogicalPlan, depth: usize) -> DataFusionResult<LogicalPlan> {
    let plan = match plan {
        LogicalPlan::Filter(mut filter) => {
            filter.predicate = map_conditions(filter.predicate, reveal);
            LogicalPlan::Filter(filter)
        }
        other => other,
    };
    if depth == 0 {
        return Ok(plan);
    }
    let plan = plan.map_children(|input| revealed(input, depth - 1).map(Transformed::yes))?;
    Ok(plan.data)
}
