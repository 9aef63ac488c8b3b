//! Limits the depth and size of expressions and queries, so that the optimizer cannot run out of memory or time. A short script
//! is enough for that: depth adds up and size multiplies where views read views.

use super::Typed;
use crate::columns::ColumnResolver;
use crate::error::{PlanError, Pos, Result};
use crate::plan::ExprSize;
use datafusion_common::Column;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::LogicalPlan;
use holdfast_common::limits::{SQL_DEPTH_MAX, SQL_LEVELS_MAX, SQL_PARTS_MAX};
use holdfast_common::plan_rules::PlanRules;
use sqlparser::ast::{self, BinaryOperator};
use std::collections::HashMap;
use std::rc::Rc;

/// Operators and functions over the deepest column or constant of an expression.
pub(crate) fn depth(typed: &Typed) -> usize {
    ExprSize::of(&typed.expr).depth
}

fn too_deep(pos: Pos) -> PlanError {
    PlanError::new(
        pos,
        format!(
            "the expression is nested more than {SQL_DEPTH_MAX} levels deep, and every operator of a chain is a level: \
             write IN (...) for many comparisons, CONCAT(...) for many strings"
        ),
    )
}

/// Rejects a chain of operators by its length, before anything goes down into it. ANDs and ORs may be as many as they like.
pub(crate) fn check_chain(expr: &ast::Expr, pos: Pos) -> Result<()> {
    let mut length = 0;
    let mut next = expr;
    let is_logic = |op: &BinaryOperator| matches!(op, BinaryOperator::And | BinaryOperator::Or);
    while let ast::Expr::BinaryOp { left, op, .. } = next
        && !is_logic(op)
    {
        length += 1;
        next = left;
    }
    if length > SQL_DEPTH_MAX {
        return Err(too_deep(pos));
    }
    Ok(())
}

/// Rejects an expression that is too deep or too large.
pub(crate) fn check(typed: &Typed) -> Result<()> {
    let size = ExprSize::of(&typed.expr);
    if size.depth > SQL_DEPTH_MAX {
        return Err(too_deep(typed.pos));
    }
    check_expression_parts(size.parts, typed.pos)
}

pub(super) fn check_expression_parts(parts: usize, pos: Pos) -> Result<()> {
    if parts > SQL_PARTS_MAX {
        return Err(PlanError::new(
            pos,
            format!(
                "the expression grows beyond {SQL_PARTS_MAX} parts once its functions are expanded: compute the inner \
                 ones in a view"
            ),
        ));
    }
    Ok(())
}

/// The size of a query with all that it reads.
#[derive(Debug, Clone)]
struct QuerySize {
    /// Queries one inside the other, and of each its deepest expression.
    levels: usize,
    /// Parts of all expressions, as often as the optimizer will have them.
    parts: usize,
    /// Inputs that UNION ALL brings together; what is done to all is copied into each.
    branches: usize,
    /// How many parts each column expands to in a filter, if filters copy them.
    columns: Vec<usize>,
}

/// Measures queries. A view that is read twice is measured once.
#[derive(Default)]
struct QueryMeasure {
    /// Whether filters take in a copy of each column's expression, as they do without [`PlanRules::shared_arguments`].
    copies_columns: bool,
    known: HashMap<*const LogicalPlan, Rc<QuerySize>>,
}

impl QueryMeasure {
    fn of(&mut self, plan: &LogicalPlan) -> Rc<QuerySize> {
        let address = std::ptr::from_ref(plan);
        if let Some(query) = self.known.get(&address) {
            return Rc::clone(query);
        }
        let inputs: Vec<Rc<QuerySize>> = plan.inputs().into_iter().map(|input| self.of(input)).collect();
        let mut exprs: Vec<ExprSize> = Vec::new();
        let _ = plan.apply_expressions(|expr| {
            exprs.push(ExprSize::of(expr));
            Ok(TreeNodeRecursion::Continue)
        });
        let mut own = exprs.iter().map(|size| size.parts).fold(1, usize::saturating_add);
        let mut columns = Vec::new();
        if self.copies_columns {
            let expanded = expanded_parts(plan, &inputs);
            if matches!(plan, LogicalPlan::Filter(_)) {
                own = expanded.iter().copied().fold(1, usize::saturating_add);
            }
            columns = expanded_columns(plan, &inputs, expanded);
        }
        let branches = inputs
            .iter()
            .map(|input| input.branches)
            .fold(0, usize::saturating_add)
            .max(1);
        let deepest = exprs.iter().map(|size| size.depth).max().unwrap_or(0);
        let query = Rc::new(QuerySize {
            levels: inputs.iter().map(|input| input.levels).max().unwrap_or(0) + 1 + deepest,
            parts: inputs
                .iter()
                .map(|input| input.parts)
                .fold(own.saturating_mul(branches), usize::saturating_add),
            branches,
            columns,
        });
        self.known.insert(address, Rc::clone(&query));
        query
    }

    /// Rejects a query that is too deep or too large. Returns its parts.
    fn check(mut self, plan: &LogicalPlan, pos: Pos) -> Result<usize> {
        let query = self.of(plan);
        if query.levels > SQL_LEVELS_MAX {
            return Err(PlanError::new(
                pos,
                format!(
                    "the query is more than {SQL_LEVELS_MAX} levels deep, including its views, subqueries and \
                     expressions: nest fewer views"
                ),
            ));
        }
        check_parts(query.parts, pos)?;
        Ok(query.parts)
    }
}

/// The parts of each expression of a node, once every column is replaced by its expression.
fn expanded_parts(plan: &LogicalPlan, inputs: &[Rc<QuerySize>]) -> Vec<usize> {
    let schema = plan
        .inputs()
        .into_iter()
        .next()
        .map(|input| ColumnResolver::new(input.schema()));
    let parts_of = |column: &Column| {
        let index = schema.as_ref()?.index_of(column)?;
        inputs.first()?.columns.get(index).copied()
    };
    let mut parts = Vec::new();
    let _ = plan.apply_expressions(|expr| {
        parts.push(ExprSize::expanded(expr, &|column| parts_of(column).unwrap_or(1)).parts);
        Ok(TreeNodeRecursion::Continue)
    });
    parts
}

/// See [`QuerySize::columns`]. `exprs` are the node's [`expanded_parts`].
fn expanded_columns(plan: &LogicalPlan, inputs: &[Rc<QuerySize>], exprs: Vec<usize>) -> Vec<usize> {
    let width = plan.schema().fields().len();
    let mut columns: Vec<usize> = match plan {
        LogicalPlan::Projection(_) => exprs,
        LogicalPlan::Aggregate(aggregate) => exprs.into_iter().take(aggregate.group_expr.len()).collect(),
        LogicalPlan::Union(_) => {
            let largest = |i: usize| inputs.iter().filter_map(|input| input.columns.get(i)).max();
            (0..width).map(|i| largest(i).copied().unwrap_or(1)).collect()
        }
        _ => inputs
            .first()
            .map(|input| input.columns.clone())
            .unwrap_or_default(),
    };
    columns.resize(width, 1);
    columns
}

/// Rejects a query that is too deep or too large with everything that it reads. Returns its parts.
pub(crate) fn check_query(plan: &LogicalPlan, pos: Pos) -> Result<usize> {
    QueryMeasure::default().check(plan, pos)
}

/// As [`check_query`], for a whole query that the optimizer gets with these rules.
pub(crate) fn check_optimized(plan: &LogicalPlan, pos: Pos, rules: PlanRules) -> Result<usize> {
    let measure = QueryMeasure {
        copies_columns: !rules.shared_arguments,
        ..QueryMeasure::default()
    };
    measure.check(plan, pos)
}

/// Rejects a plan that is still growing, one level at a time, as soon as it has too many. Asking is cheap until then.
pub(crate) fn check_levels(plan: &LogicalPlan, pos: Pos) -> Result<()> {
    let mut levels = std::iter::successors(Some(plan), |plan| plan.inputs().first().copied());
    match levels.nth(SQL_LEVELS_MAX) {
        Some(_) => check_query(plan, pos).map(drop),
        None => Ok(()),
    }
}

/// Rejects queries that have too many parts together.
pub(crate) fn check_parts(parts: usize, pos: Pos) -> Result<()> {
    if parts > SQL_PARTS_MAX {
        return Err(PlanError::new(
            pos,
            format!(
                "the script has more than {SQL_PARTS_MAX} columns, constants and operators once its views are \
                 expanded: reference nested views less often"
            ),
        ));
    }
    Ok(())
}
