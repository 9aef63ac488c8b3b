//! Lets `CASE`, `AND` and `OR` guard the calls in the views and subqueries below them. As in Flink, the projections and filters
//! of the query and its views are merged, so that a call stands where its column is read. That holds across a window table
//! function too, and `windows` later moves the guarded call below it again.
//!
//! Lowering merges built-in functions by itself, except across a window or a non-deterministic call. There, those that can fail
//! count as calls.

use crate::columns::ColumnResolver;
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::lower::branch::substitute;
use crate::lower::rewrite::deferred_columns::{INLINED_PARTS_MAX, part_count, unguarded_columns};
use crate::plan::nodes::window_tvf::LogicalWindowTvf;
use crate::plan::predicates::{is_movable, is_non_deterministic};
use crate::plan::{self, ExtensionNode, UdfCallSite, has_udf_call, pushdown};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::logical_plan::Projection;
use datafusion_expr::utils::split_conjunction_owned;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_common::limits::SQL_FUNCTION_CALLS_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::typing;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Merges the projections and filters in which a condition guards a column with a call. The others stay as they are.
pub(super) fn inline_guarded_calls(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    let inlined = plan.transform_down(|node| {
        let merged = MergedViews::of(&node, false, pos).filter(|views| views.has_guarded_call);
        let merged = merged.map(|views| views.plan(&node)).transpose()?;
        Ok(merged.map_or(Transformed::no(node), Transformed::yes))
    });
    inlined.map(|plan| plan.data).map_err(error::at(pos))
}

/// Merges a projection or a filter that has non-deterministic calls with its views, if the node of those calls would part a
/// column from its guard. A filter goes below the columns, because their guards may come later. The views have no such calls.
pub(in crate::lower) fn inline_below_non_deterministic(
    node: &LogicalPlan,
    rules: PlanRules,
    pos: Pos,
) -> Option<LogicalPlan> {
    let views = MergedViews::of(node, true, pos)?;
    let is_filter = matches!(node, LogicalPlan::Filter(_));
    let may_be_guarded = |column: &Expr| is_filter && needs_guard(column, views.guards_built_ins);
    let is_needed = views.has_guarded_call || views.columns.iter().any(may_be_guarded);
    let has_drawing_filter = views.filters.iter().any(has_non_deterministic_udf);
    let draws = has_drawing_filter || views.columns.iter().any(has_non_deterministic_udf);
    if !is_needed || draws && !rules.updating_view_guards {
        return None;
    }
    let merged = match has_drawing_filter {
        true => views.with_values_in_input(pos),
        false => views.with_narrow_input(usize::from(is_filter), pos),
    };
    merged?.plan(node).ok()
}

fn has_non_deterministic_udf(expr: &Expr) -> bool {
    let sites = UdfCallSite::all_in(expr);
    sites.iter().any(|site| !site.call.description.is_deterministic)
}

/// Consecutive projections and filters, as expressions over the first node below them that is neither.
struct MergedViews<'a> {
    input: Cow<'a, LogicalPlan>,
    /// The innermost is first.
    filters: Vec<Expr>,
    columns: Vec<Expr>,
    /// For each column, whether it has a call that the merge has put under a guard.
    is_guarding: Vec<bool>,
    /// Whether any column or filter has had one.
    has_guarded_call: bool,
    /// Whether built-in functions that can fail count as calls.
    guards_built_ins: bool,
}

/// Whether a column must not be computed for rows that a condition keeps from it.
fn needs_guard(column: &Expr, guards_built_ins: bool) -> bool {
    has_udf_call(column) || guards_built_ins && typing::fallible(column)
}

/// The column of a call such as `NOW()` that was moved into the input of merged views.
fn value_name(number: usize) -> String {
    format!("$value{number}")
}

impl<'a> MergedViews<'a> {
    /// `None` if the expressions would grow too large.
    fn of(plan: &'a LogicalPlan, guards_built_ins: bool, pos: Pos) -> Option<Self> {
        let views = match plan {
            LogicalPlan::SubqueryAlias(alias) => return Self::of(&alias.input, guards_built_ins, pos),
            LogicalPlan::Filter(filter) => {
                let mut views = Self::of(&filter.input, guards_built_ins, pos)?;
                let input = ColumnResolver::new(filter.input.schema());
                let (condition, is_guarding) = views.inlined(&filter.predicate, &input, pos)?;
                views.filters.push(condition);
                views.has_guarded_call |= is_guarding;
                views
            }
            LogicalPlan::Projection(projection) => {
                let mut views = Self::of(&projection.input, guards_built_ins, pos)?;
                let input = ColumnResolver::new(projection.input.schema());
                let inlined = projection
                    .expr
                    .iter()
                    .map(|expr| views.inlined(expr, &input, pos));
                let inlined = inlined.collect::<Option<Vec<(Expr, bool)>>>()?;
                (views.columns, views.is_guarding) = inlined.into_iter().unzip();
                views.has_guarded_call |= views.is_guarding.contains(&true);
                views
            }
            input => plan::downcast::<LogicalWindowTvf>(input)
                .and_then(|window| Self::above_window(window, pos))
                .unwrap_or_else(|| Self {
                    input: Cow::Borrowed(input),
                    filters: Vec::new(),
                    columns: plan::columns(input),
                    is_guarding: vec![false; input.schema().fields().len()],
                    has_guarded_call: false,
                    guards_built_ins,
                }),
        };
        let exprs = views.filters.iter().chain(&views.columns);
        let calls: usize = exprs.map(|expr| UdfCallSite::all_in(expr).len()).sum();
        (calls <= SQL_FUNCTION_CALLS_MAX).then_some(views)
    }

    /// The columns of a window table function, with those of its views computed above it. `None` if they have no call, compute
    /// the function's time or keys, or hide a column with the name of a bound.
    fn above_window(window: &'a LogicalWindowTvf, pos: Pos) -> Option<Self> {
        // Sessions may store their rows, and an update would find other columns in them.
        let guards_built_ins = !window.windows.are_sessions();
        let mut views = Self::of(&window.input, false, pos)?;
        if !views
            .columns
            .iter()
            .any(|column| needs_guard(column, guards_built_ins))
        {
            return None;
        }
        let input = ColumnResolver::new(window.input.schema());
        let passed = |column: &Column| {
            let mut below = views.columns[input.index_of(column)?].try_as_col()?.clone();
            below.spans = column.spans.clone();
            Some(Expr::Column(below))
        };
        let exprs = std::iter::once(&window.time).chain(&window.keys).map(passed);
        let exprs = exprs.collect::<Option<Vec<Expr>>>()?;
        for (_, bound) in window.added_columns() {
            if views
                .input
                .schema()
                .has_column_with_unqualified_name(bound.name())
            {
                return None;
            }
            views
                .columns
                .push(Expr::Column(Column::new_unqualified(bound.name())));
            views.is_guarding.push(false);
        }
        // A row that is filtered out must not merge two sessions.
        let filtered = pushdown::filter_above(views.input.into_owned(), views.filters).ok()?;
        let windowed = (window as &dyn ExtensionNode)
            .rebuilt_plan(exprs, vec![filtered])
            .ok()?;
        Some(Self {
            input: Cow::Owned(windowed),
            filters: Vec::new(),
            columns: views.columns,
            is_guarding: views.is_guarding,
            has_guarded_call: false,
            guards_built_ins,
        })
    }

    /// An expression over these columns as one over the input, and whether it guards a call of theirs.
    fn inlined(&self, expr: &Expr, columns: &ColumnResolver<'_>, pos: Pos) -> Option<(Expr, bool)> {
        let mut unguarded = BTreeSet::new();
        unguarded_columns(expr, columns, &mut unguarded);
        let mut read = expr
            .column_refs()
            .into_iter()
            .filter_map(|column| columns.index_of(column));
        let is_guarding = read.any(|index| {
            self.is_guarding[index]
                || !unguarded.contains(&index) && needs_guard(&self.columns[index], self.guards_built_ins)
        });
        let inlined = substitute(expr, columns, &self.columns, pos).ok()?;
        (part_count(&inlined) <= part_count(expr) + INLINED_PARTS_MAX).then_some((inlined, is_guarding))
    }

    /// Moves all but the last `kept_filters` into the input, and drops its unread columns: nothing does that below a
    /// non-deterministic call. Generated columns are renamed, because a view's calls may have the names of the query's.
    fn with_narrow_input(mut self, kept_filters: usize, pos: Pos) -> Option<Self> {
        let filters = self.filters.split_off(self.filters.len() - kept_filters);
        let filtered = pushdown::filter_above(self.input.into_owned(), self.filters).ok()?;
        let schema = Arc::clone(filtered.schema());
        let resolver = ColumnResolver::new(&schema);
        let references = filters.iter().chain(&self.columns).flat_map(Expr::column_refs);
        let read: BTreeSet<usize> = references
            .filter_map(|column| resolver.index_of(column))
            .collect();
        let mut names = plan::columns(&filtered);
        let mut kept = Vec::new();
        for index in read {
            let mut column = names[index].clone();
            if schema.field(index).name().starts_with('$') {
                let name = format!("$view{index}");
                column = column.alias(&name);
                names[index] = Expr::Column(Column::new_unqualified(name));
            }
            kept.push(column);
        }
        let renamed = |exprs: &[Expr]| -> Option<Vec<Expr>> {
            exprs
                .iter()
                .map(|expr| substitute(expr, &resolver, &names, pos).ok())
                .collect()
        };
        Some(Self {
            input: Cow::Owned(plan::projection(kept, filtered).ok()?),
            filters: renamed(&filters)?,
            columns: renamed(&self.columns)?,
            ..self
        })
    }

    /// As [`Self::with_narrow_input`], where a filter calls a non-deterministic user-defined function. The columns must get the
    /// result that the filter has tested, and only a projection directly above a filter shares its calls. So the input computes
    /// values such as `NOW()`, whose node would otherwise come between the two.
    fn with_values_in_input(mut self, pos: Pos) -> Option<Self> {
        let (mut below, mut kept) = (Vec::new(), Vec::new());
        for condition in self.filters.drain(..).flat_map(split_conjunction_owned) {
            let is_repeatable = !is_non_deterministic(&condition) && !has_non_deterministic_udf(&condition);
            // A movable condition may be the key of a join, which has to reach it.
            match is_repeatable && (kept.is_empty() || is_movable(&condition)) {
                true => below.push(condition),
                false => kept.push(condition),
            }
        }
        let kept_filters = kept.len();
        self.filters = [below, kept].concat();
        let mut views = self.with_narrow_input(kept_filters, pos)?;
        let mut calls = Vec::new();
        for expr in views.filters.iter_mut().chain(&mut views.columns) {
            let replaced = std::mem::take(expr).transform_down(|part| {
                if NonDeterministic::of(&part).is_none() {
                    return Ok(Transformed::no(part));
                }
                let number = calls.iter().position(|call| *call == part).unwrap_or(calls.len());
                if number == calls.len() {
                    calls.push(part);
                }
                Ok(Transformed::yes(Expr::Column(Column::new_unqualified(
                    value_name(number),
                ))))
            });
            *expr = replaced.ok()?.data;
        }
        let values = calls
            .into_iter()
            .enumerate()
            .map(|(number, call)| call.alias(value_name(number)));
        let columns = plan::columns(&views.input).into_iter().chain(values).collect();
        views.input = Cow::Owned(plan::projection(columns, views.input.into_owned()).ok()?);
        Some(views)
    }

    fn plan(self, original: &LogicalPlan) -> DataFusionResult<LogicalPlan> {
        let schema = original.schema();
        let filtered = pushdown::filter_above(self.input.into_owned(), self.filters)?;
        // Equal calls share the first one's results. An aggregation passes all columns on, and must not make a call for every
        // row because of a column that the optimizer drops later.
        let mut columns: Vec<(usize, Expr)> = self.columns.into_iter().enumerate().collect();
        columns.sort_by_key(|(index, _)| !self.is_guarding[*index]);
        let named = columns.into_iter().map(|(index, column)| {
            let (table, field) = schema.qualified_field(index);
            column.alias_qualified(table.cloned(), field.name())
        });
        let computed = plan::projection(named.collect(), filtered)?;
        Projection::try_new_with_schema(plan::columns(original), Arc::new(computed), Arc::clone(schema))
            .map(LogicalPlan::Projection)
    }
}
