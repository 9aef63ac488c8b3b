//! Filter pushdown through extension nodes. A row that is filtered out below a stateful operator costs no state.

use super::extension;
use super::predicates::conjuncts;
use crate::error::DataFusionResult;
use datafusion_common::Column;
use datafusion_expr::logical_plan::Filter;
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, LogicalPlan};
use std::sync::Arc;

/// Who moves filters through an extension node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilterPushdown {
    /// Its `push_filters`, already during binding: the conditions may decide which of its columns are time attributes.
    Eager,
    /// Its `push_filters`, only in the optimizer.
    Late,
    /// DataFusion's rule, for every condition that reads only passed columns.
    PassedColumns,
    /// No filter moves through it.
    Blocked,
}

/// Whether the root of a plan is [`FilterPushdown::Eager`].
pub(crate) fn is_eager(plan: &LogicalPlan) -> bool {
    extension(plan).is_some_and(|node| node.filter_pushdown() == FilterPushdown::Eager)
}

/// The rows of a plan that meet all conditions. The conditions move down through consecutive eager nodes.
pub(crate) fn filtered(plan: LogicalPlan, conditions: Vec<Expr>) -> DataFusionResult<LogicalPlan> {
    if let Some(node) = extension(&plan).filter(|_| is_eager(&plan))
        && let Some(pushed) = node.push_filters(&conditions)?
    {
        return Ok(pushed);
    }
    filter_above(plan, conditions)
}

/// A filter directly above a plan, if there is any condition.
pub(crate) fn filter_above(plan: LogicalPlan, conditions: Vec<Expr>) -> DataFusionResult<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(plan)).map(LogicalPlan::Filter),
        None => Ok(plan),
    }
}

/// A node's input with the conditions that were pushed below the node.
pub(super) fn filtered_input(input: &LogicalPlan, conditions: Vec<Expr>) -> DataFusionResult<LogicalPlan> {
    match conditions.is_empty() {
        true => Ok(input.clone()),
        false => filtered(input.clone(), conditions),
    }
}

/// Pushes the conditions that read only columns for which `passes` holds into `input`. Returns it and the other conditions.
pub(super) fn push_if(
    input: &LogicalPlan,
    conditions: &[Expr],
    passes: impl Fn(&Column) -> bool,
) -> DataFusionResult<(LogicalPlan, Vec<Expr>)> {
    let conditions = conditions.iter().cloned().flat_map(conjuncts);
    let (below, remaining) =
        conditions.partition(|condition| condition.column_refs().into_iter().all(&passes));
    Ok((filtered_input(input, below)?, remaining))
}

/// Pushes the conditions that read only `keys` into `input`. Returns it and the other conditions.
pub(super) fn push_on_keys(
    input: &LogicalPlan,
    conditions: &[Expr],
    keys: &[Expr],
) -> DataFusionResult<(LogicalPlan, Vec<Expr>)> {
    push_if(input, conditions, |column| {
        keys.iter().any(|key| key.try_as_col() == Some(column))
    })
}
