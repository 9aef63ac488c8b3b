//! Calls with OVER. A call is bound to a fresh column, and adds the node that computes this column once the SELECT is grouped.

use super::expr::ExprScope;
use super::subquery::SelectContext;
use super::{Typed, nested};
use crate::error::{PlanError, Result};
use datafusion_expr::LogicalPlan;
use sqlparser::ast::{self, NamedWindowExpr, OrderByExpr, WindowType};
use std::any::Any;

/// Binds a call by the function's name in capitals, and adds its [`OverCall`] to the SELECT; `None` for another function.
type BindOverCall = fn(&ExprScope<'_>, &str, &ast::Function, &WindowType) -> Option<Result<Typed>>;

/// Every kind of call with OVER.
const BINDERS: &[BindOverCall] = &[super::rank::bind];

/// A bound call whose column the plan does not have yet.
pub(super) trait OverCall: Any {
    /// The values that it reads. GROUP BY rewrites them to read the groups.
    fn values(&mut self) -> Vec<&mut Typed>;

    /// `plan` with the call's column.
    fn attach(self: Box<Self>, plan: LogicalPlan) -> Result<LogicalPlan>;
}

/// Binds a call with OVER.
pub(super) fn call(
    scope: &ExprScope<'_>,
    name: &str,
    call: &ast::Function,
    over: &WindowType,
) -> Result<Typed> {
    if let Some(bound) = BINDERS.iter().find_map(|bind| bind(scope, name, call, over)) {
        return bound;
    }
    let advice = match name {
        "RANK" | "DENSE_RANK" => "use ROW_NUMBER() with a condition like <= 10",
        _ => "GROUP BY the keys, or aggregate over TABLE(TUMBLE(...)) or TABLE(HOP(...))",
    };
    Err(PlanError::unsupported(
        scope.pos,
        &format!("{name}(...) OVER"),
        advice,
    ))
}

/// PARTITION BY and ORDER BY of an OVER clause, with those of the named window that it refers to.
#[derive(Default)]
pub(super) struct OverWindow {
    pub keys: Vec<Typed>,
    pub order: Vec<OrderKey>,
}

impl OverWindow {
    pub(super) fn bind(
        scope: &ExprScope<'_>,
        pending: &SelectContext<'_>,
        over: &WindowType,
    ) -> Result<Self> {
        let pos = scope.pos;
        let named = |name: &ast::Ident| {
            let found = pending.windows.iter().find_map(|window| match &window.1 {
                NamedWindowExpr::WindowSpec(spec) if window.0.value == name.value => Some(spec),
                _ => None,
            });
            found.ok_or_else(|| PlanError::new(pos.ident(name), format!("unknown window '{}'", name.value)))
        };
        let spec = match over {
            WindowType::WindowSpec(spec) => spec,
            WindowType::NamedWindow(name) => named(name)?,
        };
        let specs = spec
            .window_name
            .as_ref()
            .map(named)
            .transpose()?
            .into_iter()
            .chain([spec]);
        let mut bound = OverWindow::default();
        for spec in specs {
            for key in super::aggregate::unbracketed(&spec.partition_by) {
                bound.keys.push(scope.bind(key)?);
            }
            for sorted in &spec.order_by {
                bound
                    .order
                    .push(OrderKey::new(scope.bind(&sorted.expr)?, sorted)?);
            }
        }
        Ok(bound)
    }
}

/// One expression of ORDER BY.
#[derive(Clone)]
pub(super) struct OrderKey {
    pub value: Typed,
    pub descending: bool,
    pub nulls_first: bool,
}

impl OrderKey {
    /// As in Flink, NULL is less than every value.
    pub(super) fn new(value: Typed, order: &OrderByExpr) -> Result<Self> {
        if value.ty.is_nested() {
            return Err(nested::unordered(&value.ty, value.pos));
        }
        let descending = order.options.asc == Some(false);
        let nulls_first = order.options.nulls_first.unwrap_or(!descending);
        Ok(OrderKey {
            value,
            descending,
            nulls_first,
        })
    }
}
