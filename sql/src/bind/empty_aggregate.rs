//! A scalar subquery has a value also while its aggregate has no input, such as a `COUNT` of 0. In a stream, an aggregate without
//! keys has no row then. So the outer query joins the aggregate itself, and computes the subquery's value from the padded row.
//!
//! An outer row may arrive before the aggregate's first one. `x / (SELECT COUNT(*) …)` would then fail by chance. So a
//! divisor that depends on such a subquery is NULL instead of 0.

use super::correlation::{self, Decorrelated};
use super::expr::ExprScope;
use super::subquery::SelectContext;
use super::{Typed, existence, size};
use crate::columns::ColumnResolver;
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::{self, ColumnDefinitions, ColumnLineage, ExprSize, predicates};
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Case, Expr, ExprSchemable, LogicalPlan, Operator};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::AggregateFunction;
use holdfast_functions::aggregate::function_of;
use holdfast_functions::{BoundFunction, typing};
use std::collections::HashSet;

/// Ends the names of the aggregate's results in the outer query.
const RESULT_SUFFIX: &str = "_of_subquery";

/// The value of a scalar subquery with the column `selected`. `None` unless the subquery computes it from an uncorrelated
/// aggregate without keys, and its value for no rows may differ from NULL.
pub(super) fn scalar(
    scope: &ExprScope<'_>,
    pending: &SelectContext<'_>,
    subquery: &LogicalPlan,
    selected: &Typed,
) -> Result<Option<Typed>> {
    let (pos, rules) = (scope.pos, scope.rules());
    if !rules.empty_subqueries {
        return Ok(None);
    }
    // One row is distinct anyway.
    let subquery = &existence::with_duplicates(subquery).map_err(error::at(pos))?;
    let Some((aggregate, group)) = aggregate_below(subquery) else {
        return Ok(None);
    };
    let value = over_aggregate(subquery, selected.clone(), rules)?;
    let columns = ColumnResolver::new(aggregate.schema());
    let is_count = |index: usize| function_of(&group.calls[index]) == Some(AggregateFunction::Count);
    let is_null_without_rows = |column: &Expr| {
        let index = column.try_as_col().and_then(|column| columns.index_of(column));
        index.is_some_and(|index| !is_count(index))
    };
    // A non-deterministic call would get another value for each outer row.
    if predicates::is_null(&value, &is_null_without_rows) || predicates::is_non_deterministic(&value) {
        return Ok(None);
    }
    let value = with_nonzero_divisors(value, &columns, pos, rules).map_err(error::at(pos))?;
    let named = plan::columns(aggregate)
        .into_iter()
        .map(|column| column.alias(pending.binder.fresh_name() + RESULT_SUFFIX));
    let results = plan::projection(named.collect(), aggregate.clone()).map_err(error::at(pos))?;
    let joined = Decorrelated {
        outputs: Typed::columns(&results, pos),
        plan: results,
        conditions: Vec::new(),
    };
    let mut exprs = Vec::new();
    for (index, result) in pending.join(scope, joined)?.into_iter().enumerate() {
        exprs.push(match is_count(index) {
            true => correlation::zero_for_null(result.expr, pos, rules)?.expr,
            false => result.expr,
        });
    }
    let definitions = ColumnDefinitions {
        columns: &columns,
        exprs: &exprs,
    };
    let value = definitions.copy_into(value).map_err(error::at(pos))?;
    let value = correlation::within(pending.plan, value);
    Ok(Some(Typed::new(value, selected.ty.clone(), pos)))
}

/// The uncorrelated aggregate without keys whose row a plan only filters and projects.
fn aggregate_below(plan: &LogicalPlan) -> Option<(&LogicalPlan, &LogicalGroupAggregate)> {
    match plan {
        LogicalPlan::Projection(projection) => aggregate_below(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => aggregate_below(&alias.input),
        LogicalPlan::Filter(filter) => aggregate_below(&filter.input),
        _ => {
            let group = plan::downcast::<LogicalGroupAggregate>(plan)?;
            (group.keys.is_empty() && !correlation::is_correlated(plan)).then_some((plan, group))
        }
    }
}

/// A value over the columns of a plan, as one over those of its [`aggregate_below`]. It is NULL if a filter drops the row.
fn over_aggregate(mut plan: &LogicalPlan, mut value: Typed, rules: PlanRules) -> Result<Expr> {
    let pos = value.pos;
    loop {
        let (input, exprs): (&LogicalPlan, _) = match plan {
            LogicalPlan::Projection(projection) => (&projection.input, projection.expr.clone()),
            LogicalPlan::SubqueryAlias(alias) => (&alias.input, plan::columns(&alias.input)),
            LogicalPlan::Filter(filter) => {
                let passes = Typed::new(filter.predicate.clone(), DataType::Boolean, pos);
                value = typing::case(vec![passes], vec![value], None, pos, rules)?;
                plan = &filter.input;
                continue;
            }
            _ => return Ok(value.expr),
        };
        let columns = ColumnResolver::new(plan.schema());
        let definitions = ColumnDefinitions {
            columns: &columns,
            exprs: &exprs,
        };
        value.expr = definitions.inline(value.expr, rules).map_err(error::at(pos))?;
        size::check_expression_parts(ExprSize::of(&value.expr).parts, pos)?;
        plan = input;
    }
}

/// A number, or NULL in the place of 0.
fn nonzero(divisor: Typed, rules: PlanRules) -> DataFusionResult<Expr> {
    let zero = Typed::literal(ScalarValue::new_zero(&divisor.ty)?, divisor.pos);
    let is_nonzero = typing::compared(divisor.clone(), Operator::NotEq, zero, rules);
    let branch = (Box::new(is_nonzero), Box::new(divisor.expr));
    Ok(Expr::Case(Case::new(None, vec![branch], None)))
}

/// Makes each divisor [`nonzero`] that reads a column.
fn with_nonzero_divisors(
    value: Expr,
    columns: &ColumnResolver<'_>,
    pos: Pos,
    rules: PlanRules,
) -> DataFusionResult<Expr> {
    let guarded = value.transform_up(|mut part| {
        let calls_division = BoundFunction::of(&part).is_some_and(|called| matches!(called.name, "/" | "%"));
        let divisor = match &mut part {
            Expr::ScalarFunction(call) if calls_division => call.args.last_mut(),
            Expr::BinaryExpr(binary) if matches!(binary.op, Operator::Divide | Operator::Modulo) => {
                Some(&mut *binary.right)
            }
            _ => None,
        };
        let Some(divisor) = divisor.filter(|divisor| divisor.any_column_refs()) else {
            return Ok(Transformed::no(part));
        };
        let ty = divisor.get_type(columns)?;
        if types::is_numeric(&ty) {
            *divisor = nonzero(Typed::new(divisor.clone(), ty, pos), rules)?;
        }
        Ok(Transformed::yes(part))
    });
    Ok(guarded?.data)
}

/// The divisor of `/`, `%` or `MOD` in an outer query: [`nonzero`] if it depends on a [`scalar`].
pub(super) fn divisor(scope: &ExprScope<'_>, value: Typed) -> Result<Typed> {
    let is_dependent = |column: &Column| {
        is_result(&column.name)
            || scope.pending.is_some_and(|pending| {
                let dependent = &pending.subquery_dependents;
                dependent
                    .get_or_init(|| dependents(pending.plan))
                    .contains(column)
            })
    };
    if !types::is_numeric(&value.ty) || !value.expr.column_refs().into_iter().any(is_dependent) {
        return Ok(value);
    }
    let (ty, pos) = (value.ty.clone(), value.pos);
    let guarded = nonzero(value, scope.rules()).map_err(error::at(pos))?;
    Ok(Typed::new(guarded, ty, pos))
}

fn is_result(name: &str) -> bool {
    name.starts_with('$') && name.ends_with(RESULT_SUFFIX)
}

/// The columns of a plan that depend on a [`scalar`] within it.
fn dependents(plan: &LogicalPlan) -> HashSet<Column> {
    let inputs = plan.inputs();
    let below: HashSet<Column> = inputs.iter().copied().flat_map(dependents).collect();
    let has_results = || plan.schema().fields().iter().any(|field| is_result(field.name()));
    let Some(node) = plan::node(plan).filter(|_| !below.is_empty() || has_results()) else {
        return HashSet::new();
    };
    let is_dependent = |index: usize, column: &Column| match node.column_lineage(index) {
        ColumnLineage::SameName => below.contains(column),
        ColumnLineage::SameIndex => inputs
            .iter()
            .any(|input| below.contains(&Column::from(input.schema().qualified_field(index)))),
        ColumnLineage::Computed(expr) | ColumnLineage::Member(expr, _) => {
            expr.column_refs().into_iter().any(|read| below.contains(read))
        }
        ColumnLineage::Table(_) => false,
    };
    let columns = plan.schema().columns().into_iter().enumerate();
    columns
        .filter(|(index, column)| is_result(&column.name) || is_dependent(*index, column))
        .map(|(_, column)| column)
        .collect()
}
