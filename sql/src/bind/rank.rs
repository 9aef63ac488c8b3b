//! `ROW_NUMBER() OVER (…)`, and `ORDER BY … LIMIT`. Both become a rank. That of ROW_NUMBER gets its bounds when a condition
//! on the number comes down to it.

use super::aggregate::Prepared;
use super::expr::{Place, Scope};
use super::{Typed, from, nested, size};
use crate::error::{self, PlanError, Pos, Result};
use crate::operation::{Action, Operation, Ranking, filters};
use arrow::datatypes::{DataType, Field};
use datafusion_common::Column;
use datafusion_expr::{Expr, LogicalPlan, lit};
use sqlparser::ast::{
    self, FunctionArguments, LimitClause, NamedWindowExpr, OrderByExpr, OrderByKind, Query, Spanned,
    WindowType,
};
use std::sync::Arc;

/// One expression of ORDER BY.
#[derive(Clone)]
pub(super) struct Sorted {
    pub value: Typed,
    descending: bool,
    nulls_first: bool,
}

impl Sorted {
    /// As in Flink, NULL is less than every value.
    fn new(value: Typed, order: &OrderByExpr) -> Result<Self> {
        if value.ty.is_nested() {
            return Err(nested::unordered(&value.ty, value.pos));
        }
        let descending = order.options.asc == Some(false);
        let nulls_first = order.options.nulls_first.unwrap_or(!descending);
        Ok(Sorted {
            value,
            descending,
            nulls_first,
        })
    }
}

/// A call of ROW_NUMBER.
pub(super) struct Numbering {
    keys: Vec<Typed>,
    order: Vec<Sorted>,
    /// The column that stands for it.
    column: String,
    pos: Pos,
}

/// Binds a call with OVER.
pub(super) fn call(scope: &Scope<'_>, name: &str, call: &ast::Function, over: &WindowType) -> Result<Typed> {
    let pos = scope.pos;
    if name != "ROW_NUMBER" {
        let advice = match name {
            "RANK" | "DENSE_RANK" => "use ROW_NUMBER() with a condition like <= 10",
            _ => "GROUP BY the keys, or aggregate over TABLE(TUMBLE(...)) or TABLE(HOP(...))",
        };
        return Err(PlanError::unsupported(pos, &format!("{name}(...) OVER"), advice));
    }
    let is_selected = matches!(scope.place, Place::Select | Place::Qualify | Place::OrderBy);
    let Some(pending) = scope.pending.filter(|_| is_selected) else {
        let text = format!(
            "ROW_NUMBER cannot stand in {}: select it in a subquery, or write QUALIFY",
            scope.place.name()
        );
        return Err(PlanError::new(pos, text));
    };
    if !matches!(&call.args, FunctionArguments::List(list) if list.args.is_empty()) {
        return Err(PlanError::new(pos, "ROW_NUMBER() takes no argument"));
    }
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
    let (mut keys, mut order) = (Vec::new(), Vec::new());
    for spec in specs {
        for key in super::aggregate::unbracketed(&spec.partition_by) {
            keys.push(scope.bind(key)?);
        }
        for sorted in &spec.order_by {
            order.push(Sorted::new(scope.bind(&sorted.expr)?, sorted)?);
        }
    }
    if order.is_empty() {
        return Err(PlanError::new(
            pos,
            "ROW_NUMBER needs ORDER BY in its OVER; PROCTIME() is the order of arrival",
        ));
    }
    let mut numberings = pending.numberings.borrow_mut();
    // QUALIFY may repeat a call of the SELECT list, and bounds that one.
    let same = |a: &Typed, b: &Typed| a.expr == b.expr;
    let same_order = |a: &Sorted, b: &Sorted| {
        same(&a.value, &b.value) && (a.descending, a.nulls_first) == (b.descending, b.nulls_first)
    };
    let known = numberings.iter().find(|known| {
        (known.keys.len(), known.order.len()) == (keys.len(), order.len())
            && known.keys.iter().zip(&keys).all(|(a, b)| same(a, b))
            && known.order.iter().zip(&order).all(|(a, b)| same_order(a, b))
    });
    let column = known.map_or_else(|| pending.binder.fresh_name(), |known| known.column.clone());
    if known.is_none() {
        let column = column.clone();
        numberings.push(Numbering {
            keys,
            order,
            column,
            pos,
        });
    }
    Ok(Typed::new(
        Expr::Column(Column::new_unqualified(column)),
        DataType::Int64,
        pos,
    ))
}

impl Numbering {
    /// What it is partitioned and ordered by.
    pub(super) fn values(&mut self) -> impl Iterator<Item = &mut Typed> {
        self.keys
            .iter_mut()
            .chain(self.order.iter_mut().map(|sorted| &mut sorted.value))
    }

    /// `plan` with the column of the numbers.
    pub(super) fn attach(self, plan: LogicalPlan) -> Result<LogicalPlan> {
        size::check_levels(&plan, self.pos)?;
        let number = (None, Arc::new(Field::new(self.column, DataType::Int64, false)));
        let rank = rank(plan, &self.keys, self.order, (1, None), self.pos)?;
        rank.adding(vec![number]).plan().map_err(error::at(self.pos))
    }
}

fn rank(
    plan: LogicalPlan,
    keys: &[Typed],
    mut order: Vec<Sorted>,
    places: (u64, Option<u64>),
    pos: Pos,
) -> Result<Operation> {
    // No two rows arrive at once, so nothing behind processing time counts.
    let arrival = order
        .iter()
        .position(|sorted| from::is_processing_time(&plan, &sorted.value.expr));
    let newest_first = arrival.is_some_and(|arrival| order[arrival].descending);
    order.truncate(arrival.unwrap_or(order.len()));
    let mut prepared = Prepared::new(&plan);
    let values = keys.iter().chain(order.iter().map(|sorted| &sorted.value));
    let exprs = values.map(|value| prepared.column(&value.expr)).collect();
    let ranking = Ranking {
        order: order
            .iter()
            .map(|sorted| (sorted.descending, sorted.nulls_first))
            .collect(),
        newest_first,
        first: places.0,
        last: places.1,
    };
    let input = prepared.plan(plan).map_err(error::at(pos))?;
    Ok(Operation::new(Action::Rank(ranking), vec![input], exprs, pos))
}

/// ORDER BY, LIMIT, OFFSET and FETCH of a query.
#[derive(Clone, Copy)]
pub(super) struct Limit<'a> {
    order: &'a [OrderByExpr],
    offset: u64,
    rows: Option<u64>,
    pos: Pos,
}

impl<'a> Limit<'a> {
    /// That of a query, if it has any of these clauses.
    pub(super) fn of(query: &'a Query, pos: Pos) -> Result<Option<Self>> {
        let foreign = || {
            Err(PlanError::new(
                pos,
                "syntax error: the query ends with a clause that is not Flink's SQL",
            ))
        };
        let order = match query.order_by.as_ref().map(|order| &order.kind) {
            None if query.limit_clause.is_none() && query.fetch.is_none() => return Ok(None),
            None => &[][..],
            Some(OrderByKind::Expressions(order)) => order,
            Some(OrderByKind::All(_)) => return foreign(),
        };
        let count = |clause: &str, count: &ast::Expr| {
            let rows = count.to_string().parse::<u32>().map(u64::from);
            rows.map_err(|_| {
                PlanError::new(
                    pos.at(count),
                    format!("{clause} takes a number of rows, not {count}"),
                )
            })
        };
        let (limit, offset) = match &query.limit_clause {
            None => (None, None),
            Some(LimitClause::LimitOffset {
                limit,
                offset,
                limit_by,
            }) if limit_by.is_empty() => (limit.as_ref(), offset.as_ref().map(|offset| &offset.value)),
            Some(_) => return foreign(),
        };
        let rows = match (limit, &query.fetch) {
            (limit, None) => limit.map(|limit| count("LIMIT", limit)).transpose()?,
            (None, Some(fetch)) if !fetch.percent && !fetch.with_ties => Some(
                fetch
                    .quantity
                    .as_ref()
                    .map_or(Ok(1), |rows| count("FETCH", rows))?,
            ),
            _ => return foreign(),
        };
        let clause = query
            .order_by
            .as_ref()
            .map(Spanned::span)
            .or(query.limit_clause.as_ref().map(Spanned::span));
        Ok(Some(Limit {
            order,
            offset: offset.map_or(Ok(0), |offset| count("OFFSET", offset))?,
            rows,
            pos: clause.map_or(pos, |span| pos.or_span(span)),
        }))
    }

    /// Binds ORDER BY. A number is a place among the `selected` columns.
    pub(super) fn order(&self, scope: &Scope<'_>, selected: &[Typed]) -> Result<Vec<Sorted>> {
        let sorted = |order: &OrderByExpr| {
            let mut value = scope.at(Place::OrderBy).bind(&order.expr)?;
            if let (ast::Expr::Value(_), Ok(place)) = (&order.expr, order.expr.to_string().parse::<usize>()) {
                let text = format!("ORDER BY {place}: the query has {} columns", selected.len());
                let column = place.checked_sub(1).and_then(|place| selected.get(place));
                value = column.ok_or_else(|| PlanError::new(value.pos, text))?.clone();
            }
            Sorted::new(value, order)
        };
        self.order.iter().map(sorted).collect()
    }

    /// The rows of `plan` that are wanted.
    pub(super) fn apply(&self, plan: LogicalPlan, order: Vec<Sorted>) -> Result<LogicalPlan> {
        let pos = self.pos;
        let is_arrival =
            |first: &Sorted| !first.descending && from::is_processing_time(&plan, &first.value.expr);
        match self.rows {
            None if self.offset == 0 && order.first().is_none_or(is_arrival) => Ok(plan),
            None => Err(PlanError::unsupported(
                pos,
                if order.is_empty() {
                    "OFFSET without LIMIT"
                } else {
                    "ORDER BY without LIMIT"
                },
                "a stream has no end at which it could be sorted: add LIMIT, or sort the output",
            )),
            Some(0) => filters::above(plan, vec![lit(false)]).map_err(error::at(pos)),
            Some(rows) => {
                let places = (self.offset + 1, Some(self.offset + rows));
                rank(plan, &[], order, places, pos)?
                    .plan()
                    .map_err(error::at(pos))
            }
        }
    }
}
