//! Aggregates with `OVER`, `LAG`, `LEAD` and the ranking functions apart from `ROW_NUMBER`. The calls of a SELECT that have the
//! same window become one node.

use super::aggregate::InputProjection;
use super::expr::{Clause, ExprScope};
use super::over::{self, OverCall, OverWindow};
use super::subquery::SelectContext;
use super::{Typed, aggregate_call, call, from, over_frame, size};
use crate::error::{self, PlanError, Pos, Result};
use crate::plan::ExtensionNode;
use crate::plan::nodes::over::LogicalOver;
use crate::types;
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::{AggregateSpec, OverFrame, OverFunction};
use holdfast_functions::aggregate::FlinkAggregate;
use holdfast_functions::registry::{FunctionBody, FunctionCall};
use holdfast_functions::typing;
use sqlparser::ast::{self, NullTreatment, WindowType};
use std::any::Any;
use std::sync::Arc;

/// The calls that share a window.
pub(super) struct WindowCalls {
    window: OverWindow,
    frame: OverFrame,
    /// What the calls read. Only the expressions count.
    arguments: Vec<Typed>,
    /// Each with the column of its result.
    calls: Vec<(OverFunction, Field)>,
    pos: Pos,
}

/// Binds an aggregate or ranking function with OVER; `None` for another function.
pub(super) fn bind(
    scope: &ExprScope<'_>,
    name: &str,
    syntax: &ast::Function,
    over: &WindowType,
) -> Option<Result<Typed>> {
    let call = call::lookup(name, scope)?;
    match call.definition.body {
        FunctionBody::Aggregate(_) | FunctionBody::Ranking => Some(bind_call(scope, call, syntax, over)),
        _ => None,
    }
}

fn bind_call(
    scope: &ExprScope<'_>,
    call: FunctionCall,
    syntax: &ast::Function,
    over: &WindowType,
) -> Result<Typed> {
    let (name, pos) = (call.name, scope.pos);
    let pending = over::select_of(scope, &format!("{name}(...) OVER"))?;
    let inner = scope.at(Clause::Over);
    let window = OverWindow::bind(&inner, pending, over)?;
    if let FunctionBody::Aggregate(binder) = call.definition.body {
        let frame = over_frame::bind(&window, pos, call.rules)?;
        let bound = aggregate_call::bind(scope, &call, syntax, binder)?;
        return with_window(pending, window, frame, pos, |calls| {
            calls.aggregates(pending, bound)
        });
    }
    if syntax.filter.is_some() || syntax.null_treatment == Some(NullTreatment::IgnoreNulls) {
        return Err(PlanError::new(
            pos,
            format!("{name} takes neither FILTER nor IGNORE NULLS"),
        ));
    }
    if window.order.is_empty() {
        return Err(PlanError::new(
            pos,
            format!("{name} needs ORDER BY in its OVER clause"),
        ));
    }
    let args = call::arguments(&inner, name, &syntax.args)?;
    let call = FunctionCall { args, ..call };
    // These functions do not read a frame, so a named window may have any.
    with_window(pending, window, OverFrame::DEFAULT, pos, |calls| {
        let (function, ty) = match (name, call.args.as_slice()) {
            ("LAG" | "LEAD", _) => return calls.shift(pending, &call),
            ("RANK", []) => (OverFunction::Rank, DataType::Int64),
            ("DENSE_RANK", []) => (OverFunction::DenseRank, DataType::Int64),
            ("PERCENT_RANK", []) => (OverFunction::PercentRank, DataType::Float64),
            ("CUME_DIST", []) => (OverFunction::CumeDist, DataType::Float64),
            ("NTILE", [buckets]) => match whole_number(buckets) {
                Some(count @ 1..) => (OverFunction::Ntile(count.unsigned_abs()), DataType::Int64),
                _ => {
                    return Err(
                        call.invalid(buckets.pos, "the number of buckets must be a positive constant")
                    );
                }
            },
            _ => return Err(call.wrong_count()),
        };
        Ok(calls.result(pending, function, ty))
    })
}

fn whole_number(value: &Typed) -> Option<i64> {
    let literal = value.as_literal().filter(|_| types::is_integer(&value.ty))?;
    match literal.cast_to(&DataType::Int64) {
        Ok(ScalarValue::Int64(number)) => number,
        _ => None,
    }
}

/// Lets `add` add calls to the SELECT's calls with this window.
fn with_window(
    pending: &SelectContext<'_>,
    window: OverWindow,
    frame: OverFrame,
    pos: Pos,
    add: impl FnOnce(&mut WindowCalls) -> Result<Typed>,
) -> Result<Typed> {
    let mut over_calls = pending.over_calls.borrow_mut();
    let mut earlier = 0;
    for call in over_calls.iter_mut() {
        let Some(known) = (call.as_mut() as &mut dyn Any).downcast_mut::<WindowCalls>() else {
            break;
        };
        if known.frame == frame && known.window.is_sorted_like(&window) {
            return add(known);
        }
        earlier += 1;
    }
    let mut calls = WindowCalls::new(window, frame, Vec::new(), pos);
    let result = add(&mut calls)?;
    // Before any ROW_NUMBER, whose rank bound could not be pushed through this node.
    over_calls.insert(earlier, Box::new(calls));
    Ok(result)
}

impl WindowCalls {
    pub(super) fn new(window: OverWindow, frame: OverFrame, arguments: Vec<Typed>, pos: Pos) -> Self {
        Self {
            window,
            frame,
            arguments,
            calls: Vec::new(),
            pos,
        }
    }

    /// The index of a value among the arguments.
    fn argument(&mut self, value: &Expr) -> usize {
        let known = self.arguments.iter().position(|known| known.expr == *value);
        known.unwrap_or_else(|| {
            self.arguments
                .push(Typed::new(value.clone(), DataType::Null, self.pos));
            self.arguments.len() - 1
        })
    }

    fn result(&mut self, pending: &SelectContext<'_>, function: OverFunction, ty: DataType) -> Typed {
        let known = self.calls.iter().position(|(known, _)| *known == function);
        let index = known.unwrap_or_else(|| {
            let field = Field::new(pending.binder.fresh_name(), ty.clone(), true);
            self.calls.push((function, field));
            self.calls.len() - 1
        });
        let column = Column::new_unqualified(self.calls[index].1.name());
        Typed::new(Expr::Column(column), ty, self.pos)
    }

    /// `bound` over the results of its outermost aggregates. Those inside of them belong to GROUP BY.
    fn aggregates(&mut self, pending: &SelectContext<'_>, bound: Typed) -> Result<Typed> {
        let replaced = bound.expr.transform_down(|expr| {
            let Expr::AggregateFunction(call) = &expr else {
                return Ok(Transformed::no(expr));
            };
            let Some(function) = call.func.inner().downcast_ref::<FlinkAggregate>() else {
                return Ok(Transformed::no(expr));
            };
            let spec = AggregateSpec {
                function: function.function(),
                argument: call.params.args.first().map(|value| self.argument(value)),
                filter: call.params.filter.as_deref().map(|value| self.argument(value)),
                distinct: call.params.distinct,
                result: function.result().clone(),
            };
            let result = self.result(pending, OverFunction::Aggregate(spec), function.result().clone());
            Ok(Transformed::new(result.expr, true, TreeNodeRecursion::Jump))
        });
        let expr = replaced.map_err(error::at(bound.pos))?.data;
        Ok(Typed::new(expr, bound.ty, bound.pos))
    }

    /// `LAG` or `LEAD`.
    fn shift(&mut self, pending: &SelectContext<'_>, call: &FunctionCall) -> Result<Typed> {
        let (value, offset, default) = match call.args.as_slice() {
            [value] => (value, None, None),
            [value, offset] => (value, Some(offset), None),
            [value, offset, default] => (value, Some(offset), Some(default)),
            _ => return Err(call.wrong_count()),
        };
        if value.ty.is_null() || types::is_interval(&value.ty) {
            return Err(call.invalid_type(value));
        }
        let offset = offset.map_or(Ok(1), |offset| {
            whole_number(offset)
                .ok_or_else(|| call.invalid(offset.pos, "the offset must be a constant integer"))
        })?;
        let rows = if call.name == "LAG" {
            offset.saturating_neg()
        } else {
            offset
        };
        if rows == 0 {
            return Ok(value.clone());
        }
        let mut shifted = |value: &Typed| {
            let argument = self.argument(&value.expr);
            self.result(pending, OverFunction::Shift { argument, rows }, value.ty.clone())
        };
        let found = shifted(value);
        let Some(default) = default.filter(|default| !default.as_literal().is_some_and(ScalarValue::is_null))
        else {
            return Ok(found);
        };
        // The default stands for a missing row, not for a NULL in a row.
        let has_row = shifted(&Typed::literal(ScalarValue::Boolean(Some(true)), call.pos));
        typing::case(
            vec![has_row],
            vec![found],
            Some(default.clone()),
            call.pos,
            call.rules,
        )
    }
}

impl OverCall for WindowCalls {
    fn values(&mut self) -> Vec<&mut Typed> {
        self.window.values().chain(&mut self.arguments).collect()
    }

    fn attach(self: Box<Self>, plan: LogicalPlan) -> Result<LogicalPlan> {
        if self.calls.is_empty() {
            return Ok(plan);
        }
        self.node(plan)?.into_plan().map_err(error::at(self.pos))
    }
}

impl WindowCalls {
    /// The node that computes its calls over `plan`.
    pub(super) fn node(&self, plan: LogicalPlan) -> Result<LogicalOver> {
        let pos = self.pos;
        size::check_levels(&plan, pos)?;
        // No two rows arrive at once, so nothing after processing time counts.
        let first = self.window.order.first();
        let by_arrival = first
            .is_some_and(|first| !first.descending && from::is_processing_time(&plan, &first.value.expr));
        let order = if by_arrival { &[][..] } else { &self.window.order };
        let mut prepared = InputProjection::new(&plan);
        let mut columns =
            |values: &[Typed]| values.iter().map(|value| prepared.column(&value.expr)).collect();
        let (keys, arguments) = (columns(&self.window.keys), columns(&self.arguments));
        let order = order
            .iter()
            .map(|sorted| sorted.by_column(&mut prepared))
            .collect();
        let results = self
            .calls
            .iter()
            .map(|(_, field)| (None, Arc::new(field.clone())));
        Ok(LogicalOver {
            input: prepared.plan(plan).map_err(error::at(pos))?,
            keys,
            order,
            by_arrival,
            frame: self.frame,
            arguments,
            calls: self.calls.iter().map(|(function, _)| function.clone()).collect(),
            user_call: None,
            bound: None,
            results: results.collect(),
            pos,
        })
    }
}
