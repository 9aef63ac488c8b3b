//! Subqueries in expressions become joins. IN, EXISTS, ANY and ALL that are a whole condition of WHERE become a semi or anti
//! join. Anywhere else a subquery is reduced to at most one row for each outer row and joined from the left, and the expression
//! reads that row's columns.

use super::aggregate;
use super::correlation::{self, Decorrelated};
use super::expr::{Clause, ExprScope};
use super::match_recognize::PatternScope;
use super::over::OverCall;
use super::query::Binder;
use super::row_membership::{self, ComparedColumn};
use super::{Typed, empty_aggregate, existence, from, operator};
use crate::columns::ColumnResolver;
use crate::error::{self, PlanError, Pos, Result};
use crate::parse::position::Locate;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::join::JoinOptions;
use crate::plan::predicates::{self, conjuncts, is_non_deterministic};
use crate::plan::{self, pushdown};
use arrow::datatypes::DataType;
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::utils::disjunction;
use datafusion_expr::{Expr, LogicalPlan, Operator, lit};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::{AggregateFunction, JoinKind};
use holdfast_functions::aggregate::{AggregateInput, function_of};
use holdfast_functions::internal;
use holdfast_functions::typing;
use sqlparser::ast::{self, BinaryOperator, NamedWindowDefinition, UnaryOperator};
use std::cell::{OnceCell, RefCell};
use std::collections::HashSet;
use std::sync::Arc;

/// What the expressions of one SELECT ask of its plan. Each has got a column that the plan does not have yet.
pub(crate) struct SelectContext<'a> {
    pub(super) binder: &'a Binder<'a>,
    /// The rows of FROM.
    pub(super) plan: &'a LogicalPlan,
    pub(super) windows: &'a [NamedWindowDefinition],
    takes_subqueries: bool,
    /// In MEASURES and DEFINE: the pattern variables.
    pub(super) pattern: Option<&'a PatternScope>,
    pub(super) joins: RefCell<Vec<SubqueryJoin>>,
    pub(super) over_calls: RefCell<Vec<Box<dyn OverCall>>>,
    /// The calls of functions in Java and Python in GROUP BY.
    pub(super) grouped_calls: RefCell<Vec<Expr>>,
    /// The SELECT list, which QUALIFY and ORDER BY may name.
    pub(super) selected: RefCell<Vec<(String, Typed)>>,
    /// The columns of `plan` that [`empty_aggregate::divisor`] guards, once it has asked.
    pub(super) subquery_dependents: OnceCell<HashSet<Column>>,
}

/// A subquery with at most one row for each outer row.
pub(super) struct SubqueryJoin {
    plan: LogicalPlan,
    pub condition: Typed,
    /// Whether a key or an aggregate reads it.
    pub is_before_grouping: bool,
}

impl<'a> SelectContext<'a> {
    pub(super) fn new(
        binder: &'a Binder<'a>,
        plan: &'a LogicalPlan,
        windows: &'a [NamedWindowDefinition],
    ) -> Self {
        SelectContext {
            binder,
            plan,
            windows,
            takes_subqueries: true,
            pattern: None,
            joins: RefCell::default(),
            over_calls: RefCell::default(),
            grouped_calls: RefCell::default(),
            selected: RefCell::default(),
            subquery_dependents: OnceCell::new(),
        }
    }

    /// For expressions that have no rows of their own to which a subquery could be joined.
    pub(super) fn without_subqueries(binder: &'a Binder<'a>, plan: &'a LogicalPlan) -> Self {
        SelectContext {
            takes_subqueries: false,
            ..SelectContext::new(binder, plan, &[])
        }
    }

    /// For the expressions of a `MATCH_RECOGNIZE` over `plan`.
    pub(super) fn of_pattern(
        binder: &'a Binder<'a>,
        plan: &'a LogicalPlan,
        pattern: &'a PatternScope,
    ) -> Self {
        SelectContext {
            pattern: Some(pattern),
            ..SelectContext::without_subqueries(binder, plan)
        }
    }

    fn query(&self, query: &ast::Query, pos: Pos) -> Result<LogicalPlan> {
        self.binder.inside_of(self.plan).table(query, pos)
    }

    fn decorrelate(&self, plan: LogicalPlan, may_lack_empty: bool, pos: Pos) -> Result<Decorrelated> {
        correlation::decorrelate(self.binder, plan, self.plan, may_lack_empty, pos)
    }

    /// Records the join with a subquery, and returns the columns that it selects.
    pub(super) fn join(&self, scope: &ExprScope<'_>, decorrelated: Decorrelated) -> Result<Vec<Typed>> {
        let pos = scope.pos;
        let conditions = decorrelated.conditions.into_iter().map(|c| truth(c, pos));
        self.joins.borrow_mut().push(SubqueryJoin {
            plan: decorrelated.plan,
            condition: operator::logic(conditions.collect(), true, pos)?,
            is_before_grouping: matches!(scope.clause, Clause::GroupBy | Clause::Aggregate),
        });
        Ok(decorrelated.outputs)
    }
}

/// `plan` with the columns of subqueries.
pub(super) fn attach(plan: LogicalPlan, joins: Vec<SubqueryJoin>) -> Result<LogicalPlan> {
    joins
        .into_iter()
        .try_fold(plan, |left, SubqueryJoin { plan, condition, .. }| {
            from::join(
                JoinOptions::of(JoinKind::Left),
                [left, plan],
                vec![condition.expr],
                condition.pos,
            )
        })
}

fn truth(expr: Expr, pos: Pos) -> Typed {
    Typed::new(expr, DataType::Boolean, pos)
}

/// Whether a subquery has a row, or one that compares so with a value.
struct SubqueryPredicate<'a> {
    query: &'a ast::Query,
    comparison: Option<(&'a ast::Expr, Operator)>,
    /// Whether it holds if there is no such row.
    negated: bool,
}

impl<'a> SubqueryPredicate<'a> {
    fn of(expr: &'a ast::Expr) -> Option<SubqueryPredicate<'a>> {
        let test = |query, comparison, negated| {
            Some(SubqueryPredicate {
                query,
                comparison,
                negated,
            })
        };
        let quantified = |value, op: &BinaryOperator, rows: &'a ast::Expr, is_all: bool| {
            let ast::Expr::Subquery(query) = rows else {
                return None;
            };
            let op = match op {
                BinaryOperator::Eq => Operator::Eq,
                BinaryOperator::NotEq => Operator::NotEq,
                BinaryOperator::Lt => Operator::Lt,
                BinaryOperator::LtEq => Operator::LtEq,
                BinaryOperator::Gt => Operator::Gt,
                BinaryOperator::GtEq => Operator::GtEq,
                _ => return None,
            };
            test(
                query,
                Some((value, if is_all { op.negate()? } else { op })),
                is_all,
            )
        };
        match expr {
            ast::Expr::Nested(inner) => SubqueryPredicate::of(inner),
            ast::Expr::UnaryOp {
                op: UnaryOperator::Not,
                expr,
            } => SubqueryPredicate::of(expr)
                .and_then(|inner| test(inner.query, inner.comparison, !inner.negated)),
            ast::Expr::Exists { subquery, negated } => test(subquery, None, *negated),
            ast::Expr::In {
                expr,
                target: ast::InTarget::Subquery(subquery),
                negated,
                global: false,
            } => test(subquery, Some((expr, Operator::Eq)), *negated),
            ast::Expr::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => quantified(left, compare_op, right, false),
            ast::Expr::AllOp {
                left,
                compare_op,
                right,
            } => quantified(left, compare_op, right, true),
            _ => None,
        }
    }

    /// The values that are compared, and the subquery with a column for each.
    fn bind(&self, scope: &ExprScope<'_>, pending: &SelectContext<'_>) -> Result<(Vec<Typed>, LogicalPlan)> {
        let pos = scope.pos;
        let mut plan = pending.query(self.query, scope.pos)?;
        if scope.rules().bounded_subqueries && existence::reads_outer_time(&plan) {
            plan = match self.comparison {
                None => existence::any_rows(&plan),
                Some(_) => existence::with_duplicates(&plan).map_err(error::at(pos))?,
            };
        }
        let width = plan.schema().fields().len();
        let values = match self.comparison {
            None => {
                let rows = match plan {
                    LogicalPlan::Projection(projection) => Arc::unwrap_or_clone(projection.input),
                    other => other,
                };
                return Ok((
                    Vec::new(),
                    plan::projection(Vec::new(), rows).map_err(error::at(pos))?,
                ));
            }
            Some((ast::Expr::Tuple(values), Operator::Eq)) if width > 1 => values
                .iter()
                .map(|value| scope.bind(value))
                .collect::<Result<_>>()?,
            Some((value, _)) => vec![scope.bind(value)?],
        };
        if values.len() != width {
            let text = format!(
                "the subquery has {}, but is compared with {}",
                error::plural(width, "column"),
                error::plural(values.len(), "value")
            );
            return Err(PlanError::new(pos, text));
        }
        Ok((values, plan))
    }

    fn compare(&self, values: &[Typed], columns: &[Typed], pos: Pos, rules: PlanRules) -> Result<Vec<Expr>> {
        let op = self.comparison.map_or(Operator::Eq, |(_, op)| op);
        let pairs = values.iter().zip(columns);
        pairs
            .map(|(value, column)| Ok(typing::compare(value.clone(), op, column.clone(), pos, rules)?.expr))
            .collect()
    }

    /// The rows of `plan` for which the test holds.
    fn restrict(
        &self,
        mut plan: LogicalPlan,
        scope: &ExprScope<'_>,
        pending: &SelectContext<'_>,
    ) -> Result<LogicalPlan> {
        let pos = scope.pos;
        let (values, rows) = self.bind(scope, pending)?;
        plan = attach(plan, pending.joins.take())?;
        let Decorrelated {
            plan: rows,
            outputs,
            mut conditions,
        } = pending.decorrelate(rows, false, pos)?;
        let comparisons = self.compare(&values, &outputs, pos, scope.rules())?;
        if !self.negated {
            conditions.extend(comparisons);
            return from::join(JoinOptions::of(JoinKind::Semi), [plan, rows], conditions, pos);
        }
        // A comparison that is unknown makes the whole test unknown, and that drops the row, too.
        let anti = JoinOptions::of(JoinKind::Anti);
        let may_be_null =
            |value: &Typed, rows: &LogicalPlan| plan::may_be_null(&value.expr, rows.schema()).unwrap_or(true);
        match (values.as_slice(), outputs.as_slice(), self.comparison) {
            // Asked in one condition, the join would have no key. So a second one asks for the NULLs, among two rows at most.
            ([value], [column], Some((_, Operator::Eq)))
                if conditions.is_empty() && !value.ty.is_nested() =>
            {
                let has_nulls = may_be_null(value, &plan) || may_be_null(column, &rows);
                let is_null = column.expr.clone().is_null().alias(pending.binder.fresh_name());
                let nulls = plan::projection(vec![is_null], rows.clone()).map_err(error::at(pos))?;
                plan = from::join(anti, [plan, rows], comparisons, pos)?;
                if !has_nulls {
                    return Ok(plan);
                }
                let is_unknown = plan::columns(&nulls)
                    .into_iter()
                    .fold(value.expr.clone().is_null(), Expr::or);
                from::join(
                    anti,
                    [plan, aggregate::distinct(nulls, pos, scope.rules())?],
                    vec![is_unknown],
                    pos,
                )
            }
            _ => {
                conditions.extend(comparisons.into_iter().map(Expr::is_not_false));
                from::join(anti, [plan, rows], conditions, pos)
            }
        }
    }

    fn value(&self, scope: &ExprScope<'_>, pending: &SelectContext<'_>) -> Result<Typed> {
        let pos = scope.pos;
        let (values, rows) = self.bind(scope, pending)?;
        let columns = Typed::columns(&rows, pos);
        // The distinct values of some expressions over the rows, after a mark that only a padded row lacks.
        let distinct = |exprs: Vec<Expr>| {
            let named = std::iter::once(lit(true))
                .chain(exprs)
                .map(|expr| expr.alias(pending.binder.fresh_name()));
            let plan = plan::projection(named.collect(), rows.clone()).map_err(error::at(pos))?;
            pending.decorrelate(aggregate::distinct(plan, pos, scope.rules())?, false, pos)
        };
        // Whether a row is equal in the columns with these indexes, and meets the condition.
        let exists = |indexes: &[usize], condition: Option<Expr>| -> Result<Expr> {
            let key = |index: &usize| {
                let (value, column) = (&values[*index], &columns[*index]);
                // In the type of the comparison, two different values cannot both be equal to the outer one.
                let common =
                    crate::types::compared(&value.ty, &column.ty).unwrap_or_else(|| column.ty.clone());
                // Nor can two that may be too large for that type, which would make them NULL.
                match scope.rules().result_types && typing::saturates(column, &common) {
                    true => Ok(column.expr.clone()),
                    false => Ok(typing::coerce(column.clone(), &common)?.expr),
                }
            };
            let keys: Vec<Expr> = indexes.iter().map(key).collect::<Result<_>>()?;
            let mut equal = distinct(keys.into_iter().chain(condition).collect())?;
            let compared: Vec<Typed> = indexes.iter().map(|index| values[*index].clone()).collect();
            let (keys, condition) = equal.outputs[1..].split_at(indexes.len());
            let mut conditions = self.compare(&compared, keys, pos, scope.rules())?;
            conditions.extend(condition.iter().map(|condition| condition.expr.clone()));
            equal.conditions.extend(conditions);
            Ok(pending.join(scope, equal)?.remove(0).expr.is_not_null())
        };
        let answer = |conditions: [Expr; 2]| -> Result<Typed> {
            let answers = [Some(true), None, Some(false)]
                .map(|answer| Typed::literal(ScalarValue::Boolean(answer), pos));
            let [yes, unknown, no] = answers;
            let cases = conditions.map(|condition| truth(condition, pos)).into();
            Ok(typing::case(cases, vec![yes, unknown], Some(no), pos, scope.rules())?.negated(self.negated))
        };
        let (value, column, op) = match (values.as_slice(), columns.as_slice(), self.comparison) {
            ([], ..) => {
                let mark = pending.join(scope, distinct(Vec::new())?)?.remove(0);
                return Ok(truth(mark.expr.is_not_null(), pos).negated(self.negated));
            }
            ([value], [column], Some((_, op))) if op == Operator::Eq || !value.ty.is_nested() => {
                (value, column, op)
            }
            (_, _, Some((_, Operator::Eq)))
                if values.len() == columns.len() && values.len() <= row_membership::COLUMNS_MAX =>
            {
                let compared = |(value, column): (&Typed, &Typed)| ComparedColumn {
                    value: value.expr.clone(),
                    column: column.expr.clone(),
                    is_column_nullable: plan::may_be_null(&column.expr, rows.schema()).unwrap_or(true),
                };
                let compared: Vec<_> = values.iter().zip(&columns).map(compared).collect();
                return answer(row_membership::conditions(&compared, exists)?);
            }
            _ => {
                let feature = "ANY or ALL with a nested type, or IN with more than three columns, inside of an expression";
                return Err(PlanError::unsupported(
                    pos,
                    feature,
                    "make it a separate condition in WHERE",
                ));
            }
        };
        let (is_equal, column, mut aggregates) = match op {
            Operator::Eq => (Some(exists(&[0], None)?), column.clone(), Vec::new()),
            _ => {
                let rules = scope.rules();
                // The types must suit the operator, and the extremes are those of the type in which they are compared.
                self.compare(&values, &columns, pos, rules)?;
                let (_, column) = typing::orderable(value.clone(), column.clone(), pos)?;
                let extremes = extremes(&column, op, pos, rules)?;
                (None, column, extremes)
            }
        };
        let is_null = truth(column.expr.is_null(), pos);
        aggregates.insert(
            0,
            AggregateInput::all(pos, scope.rules()).aggregate(AggregateFunction::Max, Some(is_null))?,
        );
        let summary = selected(rows, aggregates, pending, pos)?;
        let mut summary = pending.join(scope, pending.decorrelate(summary, true, pos)?)?;
        let has_null = summary.remove(0).expr;
        let compared = self.compare(&vec![value.clone(); summary.len()], &summary, pos, scope.rules())?;
        let is_found = disjunction(is_equal.into_iter().chain(compared)).unwrap_or_else(|| lit(false));
        let is_unknown = has_null
            .clone()
            .is_not_null()
            .and(has_null.or(value.expr.clone().is_null()));
        answer([is_found, is_unknown])
    }
}

/// The aggregates of a column that stand for all its values: `x op` one of them holds if `x op` any value does.
fn extremes(column: &Typed, op: Operator, pos: Pos, rules: PlanRules) -> Result<Vec<Typed>> {
    let all = AggregateInput::all(pos, rules);
    let of = |rows: &AggregateInput, function| rows.aggregate(function, Some(column.clone()));
    match op {
        Operator::Lt | Operator::LtEq => Ok(vec![of(&all, AggregateFunction::Max)?]),
        Operator::Gt | Operator::GtEq => Ok(vec![of(&all, AggregateFunction::Min)?]),
        _ => {
            let mut extremes = vec![
                of(&all, AggregateFunction::Min)?,
                of(&all, AggregateFunction::Max)?,
            ];
            // MIN and MAX prefer any number to NaN, which differs from every value.
            if crate::types::is_float(&column.ty) {
                let is_nan = typing::compared(column.clone(), Operator::NotEq, column.clone(), rules);
                extremes.push(of(&all.only(Some(is_nan)), AggregateFunction::Max)?);
            }
            Ok(extremes)
        }
    }
}

/// Values that are made of aggregates over all rows of a plan.
fn selected(
    rows: LogicalPlan,
    mut values: Vec<Typed>,
    pending: &SelectContext<'_>,
    pos: Pos,
) -> Result<LogicalPlan> {
    let plan = aggregate::aggregate(
        rows,
        Vec::new(),
        values.iter_mut().collect(),
        None,
        pos,
        pending.binder.catalog.rules(),
    )?;
    let named = values
        .into_iter()
        .map(|value| value.expr.alias(pending.binder.fresh_name()));
    plan::projection(named.collect(), plan).map_err(error::at(pos))
}

/// Binds an expression that is a subquery, or a test of one; `None` if it is neither.
pub(super) fn bind(scope: &ExprScope<'_>, expr: &ast::Expr) -> Option<Result<Typed>> {
    let test = SubqueryPredicate::of(expr);
    if test.is_none() && !matches!(expr, ast::Expr::Subquery(_)) {
        return None;
    }
    Some(
        match (
            scope.pending.filter(|pending| pending.takes_subqueries),
            test,
            expr,
        ) {
            (Some(pending), Some(test), _) => test.value(scope, pending),
            (Some(pending), None, ast::Expr::Subquery(query)) => scalar(scope, pending, query),
            _ => Err(PlanError::unsupported(
                scope.pos,
                &format!("a subquery in {}", scope.clause.name()),
                "select its value in a subquery of FROM",
            )),
        },
    )
}

/// `(SELECT …)` as a value.
fn scalar(scope: &ExprScope<'_>, pending: &SelectContext<'_>, query: &ast::Query) -> Result<Typed> {
    let pos = scope.pos;
    let mut plan = pending.query(query, pos)?;
    let columns = Typed::columns(&plan, pos);
    let [column] = columns.as_slice() else {
        let text = format!(
            "a scalar subquery must return one column, but this one returns {}",
            columns.len()
        );
        return Err(PlanError::new(pos, text));
    };
    if let Some(value) = empty_aggregate::scalar(scope, pending, &plan, column)? {
        return Ok(value);
    }
    let mut value_for_empty_input = value_for_empty_input(&plan);
    if !plan::has_at_most_one_row(&plan) {
        let value = AggregateInput::all(pos, scope.rules())
            .aggregate(AggregateFunction::Last, Some(column.clone()))?;
        let rows = AggregateInput::all(pos, scope.rules()).aggregate(AggregateFunction::Count, None)?;
        let single = internal::single_value(column.ty.clone());
        plan = selected(
            plan,
            vec![Typed::call(single, vec![value, rows], pos)],
            pending,
            pos,
        )?;
        value_for_empty_input = Some(ScalarValue::Null);
    }
    let decorrelated = pending.decorrelate(plan, value_for_empty_input.is_some(), pos)?;
    // An uncorrelated count comes here only without the rule `empty-subqueries`. The job's state then has NULL for it.
    let is_correlated = !decorrelated.conditions.is_empty();
    let value = pending.join(scope, decorrelated)?.remove(0);
    match value_for_empty_input {
        Some(ScalarValue::Int64(_)) if is_correlated => {
            correlation::zero_for_null(value.expr, pos, scope.rules())
        }
        _ => Ok(value),
    }
}

/// The value of `SELECT … FROM nothing` with an aggregate, if it is plainly NULL or a count of 0.
fn value_for_empty_input(plan: &LogicalPlan) -> Option<ScalarValue> {
    let LogicalPlan::Projection(projection) = plan else {
        return None;
    };
    let group =
        plan::downcast::<LogicalGroupAggregate>(&projection.input).filter(|group| group.keys.is_empty())?;
    let columns = ColumnResolver::new(projection.input.schema());
    let function = |column: &Expr| function_of(&group.calls[columns.index_of(plan::plain_column(column)?)?]);
    let value = projection.expr.first()?;
    if function(value) == Some(AggregateFunction::Count) {
        return Some(ScalarValue::Int64(Some(0)));
    }
    predicates::is_null(value, &|column| {
        function(column) != Some(AggregateFunction::Count)
    })
    .then_some(ScalarValue::Null)
}

/// The conditions that AND joins, without recursion: there may be thousands.
fn conditions_of(condition: &ast::Expr) -> Vec<&ast::Expr> {
    let mut open = vec![condition];
    let mut found = Vec::new();
    while let Some(next) = open.pop() {
        match next {
            ast::Expr::BinaryOp {
                left,
                op: BinaryOperator::And,
                right,
            } => open.extend([&**right, &**left]),
            ast::Expr::Nested(inner) => open.push(inner),
            other => found.push(other),
        }
    }
    found
}

impl Binder<'_> {
    /// An outer join by its ON. A subquery there is joined with the side that it reads.
    pub(super) fn outer_join(
        &self,
        options: JoinOptions,
        mut inputs: [LogicalPlan; 2],
        on: &ast::Expr,
        pos: Pos,
    ) -> Result<LogicalPlan> {
        let pairs = from::join(options, inputs.clone(), Vec::new(), pos)?;
        let columns = ColumnResolver::new(pairs.schema());
        let pending = SelectContext::new(self, &pairs, &[]);
        let scope = ExprScope::new(self.catalog, &columns, Clause::On, pos).within(&pending);
        let on = typing::boolean(scope.bind(on)?, "ON")?;
        let joins = pending.joins.take();
        if joins.is_empty() {
            return from::join(options, inputs, vec![on.expr], pos);
        }
        for join in joins {
            let read = join.condition.expr.column_refs();
            let is_within = |side: &usize| {
                !read
                    .iter()
                    .any(|column| inputs[1 - side].schema().has_column(column))
            };
            let Some(side) = [1, 0].into_iter().find(is_within) else {
                let feature = "a subquery that reads both sides of an outer join";
                return Err(PlanError::unsupported(
                    join.condition.pos,
                    feature,
                    "move it to WHERE",
                ));
            };
            inputs[side] = attach(inputs[side].clone(), vec![join])?;
        }
        plan::projection(
            plan::columns(&pairs),
            from::join(options, inputs, vec![on.expr], pos)?,
        )
        .map_err(error::at(pos))
    }

    /// The rows of `plan` that meet the condition of WHERE or of an inner join.
    pub(super) fn restricted(
        &self,
        plan: LogicalPlan,
        condition: &ast::Expr,
        clause: Clause,
        pos: Pos,
    ) -> Result<LogicalPlan> {
        let columns = ColumnResolver::new(plan.schema());
        let pending = SelectContext::new(self, &plan, &[]);
        let scope = ExprScope::new(self.catalog, &columns, clause, pos).within(&pending);
        let bind = |condition| typing::boolean(scope.bind(condition)?, clause.name());
        let (tests, others): (Vec<_>, Vec<_>) = conditions_of(condition)
            .into_iter()
            .partition(|c| SubqueryPredicate::of(c).is_some());
        let condition = match tests.is_empty() {
            true => bind(condition)?,
            false => operator::logic(others.into_iter().map(bind).collect::<Result<_>>()?, true, pos)?,
        };
        let joins = pending.joins.take();
        let at = error::at(condition.pos);
        if tests.is_empty() && joins.is_empty() && !pushdown::is_eager(&plan) {
            return pushdown::filter_above(plan.clone(), vec![condition.expr]).map_err(at);
        }
        // Conditions go into a join at once: they say whether time bounds it, and so what its columns are to the query around.
        let (late, early) = conjuncts(condition.expr)
            .into_iter()
            .partition(|c| c.contains_outer() || is_non_deterministic(c) || predicates::samples_rows(c));
        let mut rows = pushdown::filtered(attach(plan.clone(), joins)?, early).map_err(&at)?;
        for expr in tests {
            let scope = ExprScope {
                pos: pos.at(expr),
                ..scope
            };
            if let Some(test) = SubqueryPredicate::of(expr) {
                rows = test.restrict(rows, &scope, &pending)?;
            }
        }
        rows = pushdown::filter_above(rows, late).map_err(&at)?;
        if rows.schema().fields().len() == plan.schema().fields().len() {
            return Ok(rows);
        }
        plan::projection(plan::columns(&plan), rows).map_err(at)
    }
}
