//! Moves conditions into operations and through them: to the inputs of a join or among its own conditions, below the keys of a
//! group, into the bounds of a rank. What has gone down before a row is kept costs no state.

use super::join::{Sides, conjuncts};
use super::{Action, Joining, Operation, Planned, Ranking};
use crate::functions::Native;
use crate::lookup::Columns;
use arrow::datatypes::DataType;
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::expr::BinaryExpr;
use datafusion_expr::logical_plan::Filter;
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, LogicalPlan, Operator};
use holdfast_dataflow::operator::JoinKind;
use std::sync::Arc;

/// The rows of a plan that meet all conditions. The conditions go as far down as operations stand directly over each other.
pub(crate) fn filtered(plan: LogicalPlan, conditions: Vec<Expr>) -> Planned<LogicalPlan> {
    let Some(mut operation) = Operation::of(&plan).cloned() else {
        return above(plan, conditions);
    };
    let mut conditions: Vec<Expr> = conditions.into_iter().flat_map(conjuncts).collect();
    let mut below = vec![Vec::new(); operation.inputs.len()];
    if let Action::Join(joining) = &mut operation.action {
        let sides = Sides::new(&operation.inputs);
        conditions = into_join(joining, &mut operation.exprs, &sides, conditions, &mut below);
    } else {
        let (input, keys) = (Columns::new(operation.inputs[0].schema()), operation.keys());
        let passes = |column: &&Column| match operation.action {
            Action::Unnest { .. } => input.index_of(column).is_some(),
            _ => keys.iter().any(|key| key.try_as_col() == Some(column)),
        };
        (below[0], conditions) = conditions
            .into_iter()
            .partition(|c| c.column_refs().iter().all(passes));
    }
    if let (Action::Rank(ranking), [(_, place)]) = (&mut operation.action, operation.added.as_slice()) {
        conditions = into_rank(ranking, place.name(), conditions);
    }
    for (input, conditions) in operation.inputs.iter_mut().zip(below) {
        if !conditions.is_empty() {
            *input = filtered(std::mem::take(input), conditions)?;
        }
    }
    above(operation.plan()?, conditions)
}

/// A plan below a filter, if there is any condition.
pub(crate) fn above(plan: LogicalPlan, conditions: Vec<Expr>) -> Planned<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(plan)).map(LogicalPlan::Filter),
        None => Ok(plan),
    }
}

/// Deals conditions on a join's result, and its `own` ones, out to the join and to what is `below`. Returns those that stay.
fn into_join(
    joining: &mut Joining,
    own: &mut Vec<Expr>,
    sides: &Sides<'_>,
    conditions: Vec<Expr>,
    below: &mut [Vec<Expr>],
) -> Vec<Expr> {
    // A join need not make the padded rows that a condition drops.
    let drops_padded = |side: usize| {
        let is_null = |column: &Expr| sides.is_within(column, side);
        conditions
            .iter()
            .any(|condition| is_never_true(condition, &is_null))
    };
    if joining.pairs() {
        joining.kind = match [0, 1].map(|side| joining.pads(side) && !drops_padded(side)) {
            [false, false] => JoinKind::Inner,
            [false, true] => JoinKind::Left,
            [true, false] => JoinKind::Right,
            [true, true] => JoinKind::Full,
        };
    }
    let mut on: Vec<Expr> = own.drain(..).flat_map(conjuncts).collect();
    let mut staying = Vec::new();
    for condition in conditions {
        let is_emitted = |side: &usize| !joining.pads(*side) && (*side == 0 || joining.pairs());
        match (0..2)
            .filter(is_emitted)
            .find(|side| sides.is_within(&condition, *side))
        {
            Some(side) => below[side].push(condition),
            None if joining.kind == JoinKind::Inner => on.push(condition),
            None => staying.push(condition),
        }
    }
    let keeps_single = [joining.pads(1) || joining.kind == JoinKind::Anti, joining.pads(0)];
    for condition in on {
        match (0..2).find(|side| !keeps_single[*side] && sides.is_within(&condition, *side)) {
            Some(side) => below[side].push(condition),
            None => own.push(condition),
        }
    }
    staying
}

/// Functions whose result is NULL if any argument is. Others may be so, too.
const STRICT: &[&str] = &[
    "=",
    "<>",
    "<",
    "<=",
    ">",
    ">=",
    "+",
    "-",
    "*",
    "/",
    "%",
    "||",
    ".",
    "[]",
    "CAST",
    "TRY_CAST",
    "SATURATE",
    "LIKE",
    "INTERVAL",
    "EXTRACT",
    "UPPER",
    "LOWER",
    "TRIM",
    "CHAR_LENGTH",
    "SUBSTRING",
    "ABS",
    "ROUND",
    "FLOOR",
    "CEIL",
    "MOD",
    "DATE_FORMAT",
    "TIMESTAMPADD",
    "TIMESTAMPDIFF",
];

/// Whether an expression is sure to be NULL where some columns are.
pub(crate) fn is_null(expr: &Expr, is_null_column: &dyn Fn(&Expr) -> bool) -> bool {
    let null = |expr: &Expr| is_null(expr, is_null_column);
    match expr {
        Expr::Column(_) => is_null_column(expr),
        Expr::Alias(alias) => null(&alias.expr),
        Expr::Not(value) | Expr::Negative(value) => null(value),
        Expr::Between(between) => null(&between.expr),
        Expr::InList(list) => null(&list.expr),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And | Operator::Or => null(left) && null(right),
            Operator::IsDistinctFrom | Operator::IsNotDistinctFrom => false,
            _ => null(left) || null(right),
        },
        Expr::ScalarFunction(call) => {
            Native::of(expr).is_some_and(|function| STRICT.contains(&function.name))
                && call.args.iter().any(null)
        }
        _ => false,
    }
}

fn is_never_true(condition: &Expr, is_null_column: &dyn Fn(&Expr) -> bool) -> bool {
    let never = |condition: &Expr| is_never_true(condition, is_null_column);
    match condition {
        Expr::BinaryExpr(both) if both.op == Operator::And => never(&both.left) || never(&both.right),
        Expr::BinaryExpr(either) if either.op == Operator::Or => never(&either.left) && never(&either.right),
        Expr::IsNotNull(value) | Expr::IsTrue(value) | Expr::IsFalse(value) => is_null(value, is_null_column),
        other => is_null(other, is_null_column),
    }
}

/// Narrows a rank to the places that conditions allow. Returns the conditions that say more.
fn into_rank(ranking: &mut Ranking, place: &str, mut conditions: Vec<Expr>) -> Vec<Expr> {
    for Places { last, .. } in conditions
        .iter()
        .filter_map(|condition| Places::of(condition, place))
    {
        if last < u64::MAX {
            // A rank keeps one place at least. If none is wanted, its condition stays.
            ranking.last = Some(ranking.last.unwrap_or(last).min(last).max(ranking.first));
        }
    }
    conditions.retain(|condition| {
        let last = ranking.last.unwrap_or(u64::MAX);
        let places =
            Places::of(condition, place).filter(|places| places.first <= last && last <= places.last);
        ranking.first = ranking.first.max(places.map_or(1, |places| places.first));
        !places.is_some_and(|places| places.are_all)
    });
    conditions
}

/// The places outside of which a condition does not hold.
#[derive(Clone, Copy)]
struct Places {
    first: u64,
    last: u64,
    /// Whether it holds for all between them.
    are_all: bool,
}

impl Places {
    fn of(condition: &Expr, place: &str) -> Option<Places> {
        let is_place = |expr: &Expr| is_place(expr, place);
        let number = |expr: &Expr| match expr {
            Expr::Literal(ScalarValue::Int64(Some(number)), _) => Some(i128::from(*number)),
            Expr::Literal(ScalarValue::Int32(Some(number)), _) => Some(i128::from(*number)),
            _ => None,
        };
        let between = |first: i128, last: i128, are_all| Places {
            first: u64::try_from(first).unwrap_or(0),
            last: u64::try_from(last).unwrap_or(0),
            are_all,
        };
        match condition {
            Expr::InList(list) if is_place(&list.expr) && !list.negated => {
                let numbers: Vec<i128> = list.list.iter().map(number).collect::<Option<_>>()?;
                Some(between(*numbers.iter().min()?, *numbers.iter().max()?, false))
            }
            Expr::BinaryExpr(either) if either.op == Operator::Or => {
                let (a, b) = (
                    Places::of(&either.left, place)?,
                    Places::of(&either.right, place)?,
                );
                Some(between(
                    a.first.min(b.first).into(),
                    a.last.max(b.last).into(),
                    false,
                ))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let (op, limit) = match (is_place(left), is_place(right)) {
                    (true, _) => (*op, right),
                    (_, true) => (op.swap()?, left),
                    _ => return None,
                };
                let Some(limit) = number(limit) else {
                    // A column may allow any place, so all rows are numbered.
                    let is_upper = matches!(op, Operator::Eq | Operator::LtEq | Operator::Lt);
                    return is_upper.then(|| between(1, i32::MAX.into(), false));
                };
                match op {
                    Operator::Eq => Some(between(limit, limit, true)),
                    Operator::LtEq => Some(between(1, limit, true)),
                    Operator::Lt => Some(between(1, limit - 1, true)),
                    Operator::GtEq => Some(between(limit, u64::MAX.into(), true)),
                    Operator::Gt => Some(between(limit + 1, u64::MAX.into(), true)),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

/// Whether an expression is the column `place`, perhaps as an INT.
fn is_place(expr: &Expr, place: &str) -> bool {
    match (expr, Native::of(expr)) {
        (Expr::Column(column), _) => column.relation.is_none() && column.name == place,
        (Expr::ScalarFunction(call), Some(cast)) => {
            cast.name == "CAST"
                && matches!(cast.result, DataType::Int32 | DataType::Int64)
                && is_place(&call.args[0], place)
        }
        _ => false,
    }
}
