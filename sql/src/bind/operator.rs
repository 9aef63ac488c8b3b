//! The operators that no function is rewritten to: AND, OR, BETWEEN, IN, `||` and OVERLAPS.

use super::expr::ExprScope;
use super::{Typed, arguments, call, literal, size};
use crate::error::{PlanError, Pos, Result};
use crate::parse::position::Locate;
use crate::plan::has_udf_call;
use crate::types;
use arrow::datatypes::DataType;
use datafusion_expr::expr::{Between, InList};
use datafusion_expr::{Expr, Operator, binary_expr, lit};
use holdfast_common::limits::SQL_DEPTH_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::BoundFunction;
use holdfast_functions::operators::decimal::ArithmeticOp;
use holdfast_functions::operators::{compare as comparison, logic};
use holdfast_functions::scalar::string;
use holdfast_functions::typing::interval::valued;
use holdfast_functions::typing::{
    arithmetic, as_text, boolean, coerce, comparand, compare, compared, nested, orderable, saturates, unify,
};
use sqlparser::ast;

/// AND or OR of all conditions. A chain that would be too deep as a tree is one function.
pub(crate) fn logic(conditions: Vec<Typed>, is_and: bool, pos: Pos) -> Result<Typed> {
    let op = if is_and { Operator::And } else { Operator::Or };
    let depths = conditions.iter().map(size::depth);
    let depth = depths.reduce(|chain, next| chain.max(next) + 1).unwrap_or(0);
    let mut conditions = conditions
        .into_iter()
        .map(|typed| boolean(typed, &op.to_string()).map(|typed| typed.expr));
    let expr = if depth > SQL_DEPTH_MAX {
        logic::all_or_any(is_and).call(conditions.collect::<Result<_>>()?)
    } else {
        let first = conditions.next().unwrap_or_else(|| Ok(lit(is_and)))?;
        conditions.try_fold(first, |left, right| Ok(binary_expr(left, op, right?)))?
    };
    Ok(Typed::new(expr, DataType::Boolean, pos))
}

/// `x [NOT] BETWEEN low AND high`
pub(crate) fn between(
    value: Typed,
    negated: bool,
    low: Typed,
    high: Typed,
    pos: Pos,
    rules: PlanRules,
) -> Result<Typed> {
    arguments::once_each([value, low, high], pos, rules, |args| {
        in_range(args, negated, pos, rules)
    })
}

/// `x [NOT] BETWEEN SYMMETRIC a AND b`: the bounds may come in either order.
pub(super) fn between_symmetric(
    scope: &ExprScope<'_>,
    value: &ast::Expr,
    negated: bool,
    one: &ast::Expr,
    other: &ast::Expr,
) -> Result<Typed> {
    let (pos, rules) = (scope.pos, scope.rules());
    let bound =
        |low, high| -> Result<[Typed; 3]> { Ok([scope.bind(value)?, scope.bind(low)?, scope.bind(high)?]) };
    let either = |there, back| {
        let ranges = vec![
            in_range(there, negated, pos, rules)?,
            in_range(back, negated, pos, rules)?,
        ];
        logic(ranges, negated, pos)
    };
    // Without the rule, a subquery among the operands has two joins.
    if !rules.shared_arguments {
        return either(bound(one, other)?, bound(other, one)?);
    }
    arguments::once_each(bound(one, other)?, pos, rules, |[value, one, other]| {
        either([value.clone(), one.clone(), other.clone()], [value, other, one])
    })
}

fn in_range([value, low, high]: [Typed; 3], negated: bool, pos: Pos, rules: PlanRules) -> Result<Typed> {
    let (value_low, low) = orderable(value.clone(), low, pos)?;
    let (value_high, high) = orderable(value, high, pos)?;
    if let Some(bound) = [&low, &high].into_iter().find(|bound| bound.ty.is_nested()) {
        return Err(nested::unordered(&bound.ty, pos));
    }
    let expr = if value_low.expr == value_high.expr && !types::is_float(&value_low.ty) {
        Expr::Between(Between::new(
            Box::new(value_low.expr),
            negated,
            Box::new(low.expr),
            Box::new(high.expr),
        ))
    } else {
        let inside = binary_expr(
            compared(value_low, Operator::GtEq, low, rules),
            Operator::And,
            compared(value_high, Operator::LtEq, high, rules),
        );
        if negated {
            Expr::Not(Box::new(inside))
        } else {
            inside
        }
    };
    Ok(Typed::new(expr, DataType::Boolean, pos))
}

/// Flink reads the literals of `n IN ('1', '2')` as numbers, and those of `s IN (1, 2)` as strings.
fn list_item(item: Typed, wanted: &DataType) -> Result<Typed> {
    if item.as_literal().is_none() {
        return Ok(item);
    }
    match item.as_text().map(str::trim) {
        Some(text) if types::is_numeric(wanted) && text.parse::<f64>().is_ok_and(f64::is_finite) => {
            let digits = sqlparser::ast::Value::Number(text.trim_start_matches(['+', '-']).to_owned(), false);
            let number = literal::value(&digits, item.pos)?;
            let negative = number
                .as_literal()
                .filter(|_| text.starts_with('-'))
                .and_then(literal::negate);
            Ok(negative.map_or(number, |negative| Typed::literal(negative, item.pos)))
        }
        None if *wanted == DataType::Utf8 && types::is_numeric(&item.ty) => coerce(item, wanted),
        _ => Ok(item),
    }
}

/// `x [NOT] IN (a, b, c)`
pub(crate) fn in_list(
    value: Typed,
    list: Vec<Typed>,
    negated: bool,
    pos: Pos,
    rules: PlanRules,
) -> Result<Typed> {
    let value = valued(value);
    let list = list.into_iter().map(|item| list_item(valued(item), &value.ty));
    let list = list.collect::<Result<Vec<_>>>()?;
    let mut ty = value.ty.clone();
    for item in &list {
        let string = |t: &DataType| *t == DataType::Utf8;
        ty = if types::is_temporal(&ty) && string(&item.ty) {
            ty
        } else {
            types::compared(&ty, &item.ty).ok_or_else(|| {
                PlanError::new(
                    item.pos,
                    format!(
                        "cannot compare {} with {}; add a CAST",
                        types::name(&value.ty),
                        types::name(&item.ty)
                    ),
                )
            })?
        };
    }
    if ty == DataType::Null {
        ty = DataType::Boolean;
    }
    // Two numbers that are both too large for the type of the whole list would seem equal in it.
    if saturates(&value, &ty) && list.iter().any(|item| saturates(item, &ty)) {
        let equal = |value, item| Ok(compare(value, Operator::Eq, item, pos, rules)?.expr);
        return Ok(any_equal(value, list, pos, rules, equal)?.negated(negated));
    }
    let list = list
        .into_iter()
        .map(|item| comparand(item, &ty))
        .collect::<Result<Vec<_>>>()?;
    let value = comparand(value, &ty)?;
    if ty.is_nested() {
        let equal = |value, item| Ok(nested::compare(value, Operator::Eq, item, pos)?.expr);
        return Ok(any_equal(value, list, pos, rules, equal)?.negated(negated));
    }
    if types::is_float(&ty) {
        let args = std::iter::once(value).chain(list).map(|typed| typed.expr);
        let any = comparison::float_in().call(args.collect());
        let expr = if negated { Expr::Not(Box::new(any)) } else { any };
        return Ok(Typed::new(expr, DataType::Boolean, pos));
    }
    // A call of a function in Java or Python becomes a column.
    if list
        .iter()
        .any(|item| item.expr.any_column_refs() || has_udf_call(&item.expr))
    {
        // The optimizer joins neighbouring lists by their items' texts, as if columns of other names had other values.
        let equal = |value: Typed, item: Typed| Ok(binary_expr(value.expr, Operator::Eq, item.expr));
        return Ok(any_equal(value, list, pos, rules, equal)?.negated(negated));
    }
    let list = list.into_iter().map(|item| item.expr).collect();
    let expr = Expr::InList(InList::new(Box::new(value.expr), list, negated));
    Ok(Typed::new(expr, DataType::Boolean, pos))
}

/// Whether a value is `equal` to any item.
fn any_equal(
    value: Typed,
    mut list: Vec<Typed>,
    pos: Pos,
    rules: PlanRules,
    equal: impl Fn(Typed, Typed) -> Result<Expr>,
) -> Result<Typed> {
    list.insert(0, value);
    arguments::once(list, pos, rules, |mut list| {
        let value = list.remove(0);
        let tests = list.into_iter().map(|item| equal(value.clone(), item));
        Ok(Typed::new(
            any_of(tests.collect::<Result<_>>()?),
            DataType::Boolean,
            pos,
        ))
    })
}

/// OR of all, no deeper than it must be.
fn any_of(mut all: Vec<Expr>) -> Expr {
    while all.len() > 1 {
        let mut pairs = Vec::with_capacity(all.len().div_ceil(2));
        let mut rest = all.into_iter();
        while let Some(left) = rest.next() {
            pairs.push(match rest.next() {
                Some(right) => binary_expr(left, Operator::Or, right),
                None => left,
            });
        }
        all = pairs;
    }
    all.pop().unwrap_or_else(|| lit(false))
}

/// `a || b`: values that are not strings are cast.
pub(crate) fn concat(left: Typed, right: Typed, pos: Pos) -> Result<Typed> {
    let (left, right) = (as_text(left, "||")?, as_text(right, "||")?);
    let function = BoundFunction::new("||", DataType::Utf8, string::kernels::concat);
    Ok(Typed::new(
        function.call(vec![left.expr, right.expr]),
        DataType::Utf8,
        pos,
    ))
}

/// `(start, end or interval) OVERLAPS (start, end or interval)`. Periods that touch overlap.
pub(super) fn overlaps(scope: &ExprScope<'_>, left: &ast::Expr, right: &ast::Expr) -> Result<Typed> {
    let pos = scope.pos;
    let rules = scope.rules();
    let bounds = |expr: &ast::Expr| match expr {
        ast::Expr::Tuple(items) if items.len() == 2 => Ok((scope.bind(&items[0])?, scope.bind(&items[1])?)),
        _ => Err(PlanError::new(
            pos.at(expr),
            "OVERLAPS requires (start, end) or (start, INTERVAL ...) on each side",
        )),
    };
    let period = |start: Typed, mut end: Typed| -> Result<(Typed, Typed)> {
        if types::is_interval(&end.ty) {
            end = arithmetic(start.clone(), ArithmeticOp::Add, end, pos, rules)?;
        }
        let (both, _) = unify(vec![start, end], "a period", rules)?;
        Ok((
            call::by_name(scope, "LEAST", both.clone())?,
            call::by_name(scope, "GREATEST", both)?,
        ))
    };
    let (left, right) = (bounds(left)?, bounds(right)?);
    let args = [left.0, left.1, right.0, right.1];
    arguments::once_each(
        args,
        pos,
        rules,
        |[left_start, left_end, right_start, right_end]| {
            let (left, right) = (period(left_start, left_end)?, period(right_start, right_end)?);
            let both = vec![
                compare(left.1, Operator::GtEq, right.0, pos, rules)?,
                compare(right.1, Operator::GtEq, left.0, pos, rules)?,
            ];
            logic(both, true, pos)
        },
    )
}
