//! GROUP BY: puts an aggregation into the plan, and rewrites the expressions above it to read its columns.

use super::{Typed, query, udf_aggregate};
use crate::columns::{self, ColumnResolver};
use crate::error::{self, DataFusionResult, PlanError, Pos, Result};
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::{self, ExprNumbers, ExtensionNode, WindowBound, schemas};
use crate::sqltext;
use arrow::datatypes::Field;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::AggregateFunction;
use holdfast_functions::aggregate::AggregateInput;
use sqlparser::ast;
use std::collections::HashSet;
use std::sync::Arc;

/// `GROUP BY (a, b), c` is `GROUP BY a, b, c`.
pub(super) fn unbracketed(exprs: &[ast::Expr]) -> impl Iterator<Item = &ast::Expr> {
    exprs.iter().flat_map(|expr| match expr {
        ast::Expr::Tuple(inner) => inner.as_slice(),
        ast::Expr::Nested(inner) => std::slice::from_ref(&**inner),
        _ => std::slice::from_ref(expr),
    })
}

pub(crate) fn has_aggregate(expr: &Expr) -> bool {
    expr.exists(|e| Ok(matches!(e, Expr::AggregateFunction(_))))
        .unwrap_or(false)
}

/// The distinct rows of a plan.
pub(super) fn distinct(plan: LogicalPlan, pos: Pos, rules: PlanRules) -> Result<LogicalPlan> {
    let keys = Typed::columns(&plan, pos);
    aggregate(plan, keys, Vec::new(), None, pos, rules)
}

/// Puts an aggregation over `input` and rewrites `outputs` (SELECT list, HAVING and so on) to refer to it. It is a window
/// aggregation if the window bounds are among the keys; otherwise `ttl_ms` is the TTL of its state.
pub(super) fn aggregate(
    input: LogicalPlan,
    named: Vec<Typed>,
    mut outputs: Vec<&mut Typed>,
    ttl_ms: Option<i64>,
    pos: Pos,
    rules: PlanRules,
) -> Result<LogicalPlan> {
    // Generated SQL may name a key twice. The aggregation has it once, and what follows goes by position.
    let mut keys: Vec<Typed> = Vec::with_capacity(named.len());
    // The index in the aggregation's output of each key and call.
    let mut produced = ExprNumbers::default();
    for key in named {
        if produced.add(&key.expr) == keys.len() {
            keys.push(key);
        }
    }
    let is_windowed = is_windowed(&input, &keys);
    let are_sessions = is_windowed
        && plan::time_attributes(&input)
            .window
            .is_some_and(|window| window.windows.are_sessions());
    // An outer row without a match has no group, but needs the value of a new accumulator.
    let collects_all = are_sessions || keys.is_empty() && super::correlation::is_correlated(&input);
    let mut needs_whole_groups = false;
    for output in &mut outputs {
        needs_whole_groups |= udf_aggregate::collect_arguments(output, collects_all, rules)?;
    }
    let mut calls: Vec<Expr> = Vec::new();
    for output in outputs.iter() {
        output
            .expr
            .apply(|e| {
                if matches!(e, Expr::AggregateFunction(_)) && produced.add(e) == keys.len() + calls.len() {
                    calls.push(e.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            })
            .map_err(error::at(output.pos))?;
    }
    // A global aggregation without calls still needs one column.
    if keys.is_empty() && calls.is_empty() {
        calls.push(
            AggregateInput::all(pos, rules)
                .aggregate(AggregateFunction::Count, None)?
                .expr,
        );
    }
    let mut projection = InputProjection::new(&input);
    let groups: Vec<Expr> = keys.iter().map(|k| projection.column(&k.expr)).collect();
    let aggregates: Vec<Expr> = calls.iter().map(|c| projection.aggregate(c)).collect();
    let input = projection.plan(input).map_err(error::at(pos))?;
    let plan = match is_windowed {
        true => schemas::aggregate(Arc::new(input), groups, aggregates),
        false => {
            let first_expr = keys
                .first()
                .or(outputs.iter().find(|o| has_aggregate(&o.expr)).map(|o| &**o));
            group_aggregate(
                input,
                groups,
                aggregates,
                ttl_ms,
                needs_whole_groups,
                first_expr.map_or(pos, |first| first.pos),
            )
        }
    };
    let plan = plan.map_err(error::at(pos))?;
    let columns = plan::columns(&plan);
    let column_of = |expr: &Expr| columns.get(produced.get(expr)?).cloned();
    for output in outputs {
        output.expr = rebase(output.expr.clone(), &column_of, output.pos)?;
    }
    Ok(plan)
}

/// An aggregation without a window.
fn group_aggregate(
    input: LogicalPlan,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
    ttl_ms: Option<i64>,
    needs_whole_groups: bool,
    pos: Pos,
) -> DataFusionResult<LogicalPlan> {
    let taken = input.schema().fields().iter().map(|field| field.name().clone());
    let names = columns::distinct(taken.chain(calls.iter().map(sqltext::text)), 1, |name, n| {
        format!("{name}_{n}")
    });
    let input_columns = ColumnResolver::new(input.schema());
    let results = calls
        .iter()
        .zip(&names[input.schema().fields().len()..])
        .map(|(call, name)| {
            Ok((
                None,
                Arc::new(Field::new(name, call.get_type(&input_columns)?, true)),
            ))
        });
    let results = results.collect::<DataFusionResult<_>>()?;
    LogicalGroupAggregate {
        input,
        keys,
        calls,
        results,
        ttl_ms,
        needs_whole_groups,
        pos,
    }
    .into_plan()
}

/// Replaces keys and aggregates by the aggregation's columns; any other column is an error.
fn rebase(expr: Expr, column_of: &dyn Fn(&Expr) -> Option<Expr>, pos: Pos) -> Result<Expr> {
    let mut ungrouped = None;
    let rebased = expr
        .transform_down(|e| {
            if let Some(column) = column_of(&e) {
                return Ok(Transformed::new(column, true, TreeNodeRecursion::Jump));
            }
            // The columns of subqueries and ROW_NUMBER are added after the aggregation.
            if let Expr::Column(column) = &e
                && !query::is_fresh(column)
            {
                ungrouped = ungrouped.take().or_else(|| Some(column.clone()));
            }
            Ok(Transformed::no(e))
        })
        .map_err(error::at(pos))?;
    match ungrouped {
        None => Ok(rebased.data),
        Some(column) => Err(PlanError::new(
            column_pos(&column, pos),
            format!(
                "the column '{}' must be in GROUP BY or inside an aggregate function",
                column.name
            ),
        )),
    }
}

fn column_pos(column: &Column, fallback: Pos) -> Pos {
    let clamp = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    column.spans.first().map_or(fallback, |span| Pos {
        line: clamp(span.start.line),
        column: clamp(span.start.column),
    })
}

/// Whether the start and the end of a window are among some keys.
fn is_windowed(input: &LogicalPlan, keys: &[Typed]) -> bool {
    let props = plan::time_attributes(input);
    let columns = ColumnResolver::new(input.schema());
    let bound = |key: &Typed| props.bound(columns.index_of(key.expr.try_as_col()?)?);
    let has = |wanted: WindowBound| keys.iter().any(|key| bound(key) == Some(wanted));
    has(WindowBound::Start) && has(WindowBound::End)
}

/// Computes keys and arguments that are not plain columns before the aggregation.
pub(super) struct InputProjection {
    columns: Vec<Expr>,
    added: ExprNumbers,
    /// The name of each added column.
    names: Vec<String>,
    /// The names of the input's columns. An aggregation below may have left some that it has added.
    taken: HashSet<String>,
    /// The number in the next name to try.
    next_name: usize,
}

impl InputProjection {
    pub(super) fn new(input: &LogicalPlan) -> Self {
        let fields = input.schema().fields().iter();
        InputProjection {
            columns: plan::columns(input),
            added: ExprNumbers::default(),
            names: Vec::new(),
            taken: fields.map(|field| field.name().clone()).collect(),
            next_name: 0,
        }
    }

    /// The column that holds an expression's value.
    pub(super) fn column(&mut self, expr: &Expr) -> Expr {
        if matches!(expr, Expr::Column(_)) {
            return expr.clone();
        }
        let index = self.added.add(expr);
        while self.names.len() <= index {
            let name = format!("$expr{}", self.next_name);
            self.next_name += 1;
            if !self.taken.contains(&name) {
                self.names.push(name);
            }
        }
        Expr::Column(Column::new_unqualified(&self.names[index]))
    }

    fn aggregate(&mut self, expr: &Expr) -> Expr {
        let Expr::AggregateFunction(call) = expr else {
            return expr.clone();
        };
        let mut call = call.clone();
        call.params.args = call.params.args.iter().map(|a| self.column(a)).collect();
        call.params.filter = call.params.filter.as_ref().map(|f| Box::new(self.column(f)));
        Expr::AggregateFunction(call)
    }

    pub(super) fn plan(self, input: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        if self.names.is_empty() {
            return Ok(input);
        }
        let added = self.added.into_exprs().into_iter().zip(self.names);
        let mut exprs = self.columns;
        exprs.extend(added.map(|(expr, name)| expr.alias(name)));
        schemas::projection(exprs, Arc::new(input)).map(LogicalPlan::Projection)
    }
}
