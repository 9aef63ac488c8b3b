//! Operators: which types they take, and the casts that make their operands equal.

use super::interval::{self as intervals, valued};
use super::{Typed, literal, nested, period, size};
use crate::error::{PlanError, Pos, Result};
use crate::functions::operators::decimal::{self, ArithmeticOp};
use crate::functions::operators::interval::{self, ConstantInterval};
use crate::functions::operators::{compare as comparison, integer, logic};
use crate::functions::scalar::string;
use crate::functions::{BoundFunction, cast, floats};
use crate::level;
use crate::physical;
use crate::types::{self, SqlType};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::{Between, BinaryExpr, Case, InList};
use datafusion_expr::{Expr, Operator, lit};
use holdfast_common::limits::SQL_DEPTH_MAX;

/// `typed` as a value of `to`; the caller has checked that the cast exists.
pub(crate) fn coerce(typed: Typed, to: &DataType) -> Result<Typed> {
    if typed.ty == *to {
        return Ok(typed);
    }
    let pos = typed.pos;
    if let Some(value) = typed.as_literal() {
        if value.is_null() {
            let null = ScalarValue::try_from(to).map_err(crate::error::at(pos))?;
            return Ok(Typed::literal(null, pos));
        }
        // Arrow rounds a double to a DECIMAL, and one to a double, otherwise than CAST does.
        let rounds = types::is_float(&typed.ty) && matches!(to, DataType::Decimal128(..));
        if let ScalarValue::Decimal128(Some(unscaled), precision, scale) = value
            && *to == DataType::Float64
        {
            let double = cast::decimal_to_double(*unscaled, *precision, *scale);
            return Ok(Typed::literal(ScalarValue::Float64(Some(double)), pos));
        }
        if types::is_numeric(&typed.ty)
            && types::is_numeric(to)
            && !rounds
            && let Ok(value) = value.cast_to(to)
        {
            return Ok(Typed::literal(value, pos));
        }
        if let Some(text) = typed.as_text()
            && types::is_temporal(to)
        {
            let value = literal::temporal(text, to).ok_or_else(|| {
                PlanError::new(pos, format!("invalid {} literal '{text}'", types::name(to)))
            })?;
            return Ok(Typed::literal(value, pos));
        }
    }
    if typed.ty.is_nested() && to.is_nested() && level::has_exact_expressions() {
        return Ok(Typed::call(cast::implicit(&typed.ty, to), vec![typed], pos));
    }
    let target = SqlType {
        data: to.clone(),
        nullable: true,
        length: None,
    };
    Ok(cast_to(typed, &target, false))
}

/// CAST or TRY_CAST, which the caller has checked to be valid.
pub(crate) fn cast_to(typed: Typed, to: &SqlType, is_try: bool) -> Typed {
    let function = cast::cast(&typed.ty, to, is_try);
    Typed::new(function.call(vec![typed.expr]), to.data.clone(), typed.pos)
}

/// Both operands in a type in which they can be compared.
fn comparable(left: Typed, right: Typed, pos: Pos) -> Result<(Typed, Typed)> {
    let (left, right) = (valued(left), valued(right));
    let ty = match (&left.ty, &right.ty) {
        (DataType::Null, DataType::Null) => Some(DataType::Boolean),
        (DataType::Utf8, other) | (other, DataType::Utf8) if types::is_temporal(other) => Some(other.clone()),
        (a, b) => types::compared(a, b),
    };
    let Some(ty) = ty else {
        return Err(PlanError::new(
            pos,
            format!(
                "cannot compare {} with {}; add a CAST",
                types::name(&left.ty),
                types::name(&right.ty)
            ),
        ));
    };
    Ok((comparand(left, &ty)?, comparand(right, &ty)?))
}

/// The same for <, <=, >, >= and BETWEEN. Flink casts a string to a number for them, but rejects = and <> between the two.
fn orderable(left: Typed, right: Typed, pos: Pos) -> Result<(Typed, Typed)> {
    match (left.ty.clone(), right.ty.clone()) {
        (DataType::Utf8, number) | (number, DataType::Utf8) if types::is_numeric(&number) => {
            Ok((coerce(left, &number)?, coerce(right, &number)?))
        }
        _ => comparable(left, right, pos),
    }
}

/// A value in the type in which it is compared. A string that is compared with a time is NULL if it cannot be parsed, because
/// one row must not fail the job. A literal that cannot be parsed is an error in the statement.
pub(crate) fn comparand(typed: Typed, to: &DataType) -> Result<Typed> {
    if typed.ty == DataType::Utf8 && types::is_temporal(to) && typed.as_literal().is_none() {
        let target = SqlType {
            data: to.clone(),
            nullable: true,
            length: None,
        };
        return Ok(cast_to(typed, &target, true));
    }
    if saturates(&typed, to) {
        let pos = typed.pos;
        return Ok(Typed::call(decimal::saturate(to), vec![typed], pos));
    }
    coerce(typed, to)
}

/// Whether a number may be too large for the DECIMAL in which it is compared.
pub(super) fn saturates(typed: &Typed, to: &DataType) -> bool {
    level::has_exact_expressions()
        && types::may_overflow(&typed.ty, to)
        && typed.as_literal().is_none_or(|value| value.cast_to(to).is_err())
}

/// `=`, `<>`, `<`, `<=`, `>`, `>=`, IS [NOT] DISTINCT FROM
pub(crate) fn compare(left: Typed, op: Operator, right: Typed, pos: Pos) -> Result<Typed> {
    let orders = matches!(op, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq);
    let (left, right) = if orders {
        orderable(left, right, pos)?
    } else {
        comparable(left, right, pos)?
    };
    if left.ty.is_nested() {
        return nested::compare(left, op, right, pos);
    }
    Ok(Typed::new(compared(left, op, right), DataType::Boolean, pos))
}

/// A comparison of two values of one type.
fn compared(left: Typed, op: Operator, right: Typed) -> Expr {
    let of_floats = types::is_float(&left.ty)
        .then(|| comparison::floats(op))
        .flatten();
    match of_floats {
        Some(function) => function.call(vec![left.expr, right.expr]),
        // IS [NOT] DISTINCT FROM, which tells floats apart as keys do.
        None if types::is_float(&left.ty) => binary(
            floats::as_key(left.expr, &left.ty),
            op,
            floats::as_key(right.expr, &right.ty),
        ),
        None => binary(left.expr, op, right.expr),
    }
}

fn binary(left: Expr, op: Operator, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)))
}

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
        conditions.try_fold(first, |left, right| Ok(binary(left, op, right?)))?
    };
    Ok(Typed::new(expr, DataType::Boolean, pos))
}

/// A condition.
pub(crate) fn boolean(typed: Typed, context: &str) -> Result<Typed> {
    if !matches!(typed.ty, DataType::Boolean | DataType::Null) {
        return Err(PlanError::new(
            typed.pos,
            format!("{context} requires BOOLEAN, not {}", types::name(&typed.ty)),
        ));
    }
    coerce(typed, &DataType::Boolean)
}

/// `x [NOT] BETWEEN low AND high`
pub(crate) fn between(value: Typed, negated: bool, low: Typed, high: Typed, pos: Pos) -> Result<Typed> {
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
        let inside = binary(
            compared(value_low, Operator::GtEq, low),
            Operator::And,
            compared(value_high, Operator::LtEq, high),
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
    if !level::has_exact_expressions() || item.as_literal().is_none() {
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
pub(crate) fn in_list(value: Typed, list: Vec<Typed>, negated: bool, pos: Pos) -> Result<Typed> {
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
        size::check(&value, list.len())?;
        let equal = |item| Ok(compare(value.clone(), Operator::Eq, item, pos)?.expr);
        let any = any_of(list.into_iter().map(equal).collect::<Result<_>>()?);
        return Ok(Typed::new(any, DataType::Boolean, pos).negated(negated));
    }
    let list = list
        .into_iter()
        .map(|item| comparand(item, &ty))
        .collect::<Result<Vec<_>>>()?;
    let value = comparand(value, &ty)?;
    if ty.is_nested() {
        size::check(&value, list.len())?;
        let equal = |item| Ok(nested::compare(value.clone(), Operator::Eq, item, pos)?.expr);
        let any = any_of(list.into_iter().map(equal).collect::<Result<_>>()?);
        return Ok(Typed::new(any, DataType::Boolean, pos).negated(negated));
    }
    if types::is_float(&ty) {
        let args = std::iter::once(value).chain(list).map(|typed| typed.expr);
        let any = comparison::float_in().call(args.collect());
        let expr = if negated { Expr::Not(Box::new(any)) } else { any };
        return Ok(Typed::new(expr, DataType::Boolean, pos));
    }
    let list: Vec<Expr> = list.into_iter().map(|item| item.expr).collect();
    let expr = if list.iter().any(Expr::any_column_refs) {
        // The optimizer joins neighbouring lists by their items' texts, as if columns of other names had other values.
        let equal = |item| binary(value.expr.clone(), Operator::Eq, item);
        let any = any_of(list.into_iter().map(equal).collect());
        if negated { Expr::Not(Box::new(any)) } else { any }
    } else {
        Expr::InList(InList::new(Box::new(value.expr), list, negated))
    };
    Ok(Typed::new(expr, DataType::Boolean, pos))
}

/// OR of all, no deeper than it must be.
fn any_of(mut all: Vec<Expr>) -> Expr {
    while all.len() > 1 {
        let mut pairs = Vec::with_capacity(all.len().div_ceil(2));
        let mut rest = all.into_iter();
        while let Some(left) = rest.next() {
            pairs.push(match rest.next() {
                Some(right) => binary(left, Operator::Or, right),
                None => left,
            });
        }
        all = pairs;
    }
    all.pop().unwrap_or_else(|| lit(false))
}

/// The type that all results of a CASE or COALESCE share.
pub(crate) fn unify(values: Vec<Typed>, what: &str) -> Result<(Vec<Typed>, DataType)> {
    let values: Vec<Typed> = values.into_iter().map(valued).collect();
    let mut ty = DataType::Null;
    for value in &values {
        ty = types::common(&ty, &value.ty).ok_or_else(|| {
            PlanError::new(
                value.pos,
                format!(
                    "the values of {what} have no common type: {} and {}; add a CAST",
                    types::name(&ty),
                    types::name(&value.ty)
                ),
            )
        })?;
    }
    let values = values
        .into_iter()
        .map(|v| coerce(v, &ty))
        .collect::<Result<Vec<_>>>()?;
    Ok((values, ty))
}

/// `CASE WHEN condition THEN result ... ELSE otherwise END`; without ELSE, NULL.
pub(crate) fn case(
    conditions: Vec<Typed>,
    results: Vec<Typed>,
    otherwise: Option<Typed>,
    pos: Pos,
) -> Result<Typed> {
    let otherwise = otherwise.unwrap_or_else(|| Typed::literal(ScalarValue::Null, pos));
    let mut all = results;
    all.push(otherwise);
    let (mut all, ty) = unify(all, "CASE")?;
    if ty == DataType::Null {
        return Ok(Typed::literal(ScalarValue::Null, pos));
    }
    let otherwise = all.pop().map(|t| Box::new(t.expr));
    let mut branches = Vec::with_capacity(all.len());
    for (condition, result) in conditions.into_iter().zip(all) {
        let condition = boolean(condition, "WHEN")?;
        branches.push((Box::new(condition.expr), Box::new(result.expr)));
    }
    Ok(Typed::new(in_order(branches, otherwise, &ty), ty, pos))
}

/// Longest CASE that is nested by [`in_order`]: the optimizer goes through each level again and again.
const NESTED_MAX: usize = 16;

/// A CASE whose conditions are evaluated in their order.
///
/// The optimizer makes AND and OR of some, with the later condition in front, where it is evaluated for rows that an earlier
/// one has decided: `CASE WHEN j = 0 THEN FALSE WHEN i / j > 1 THEN TRUE END` would fail. From each later condition that
/// can fail on, the rest is a CASE of its own in the ELSE, which keeps the order; they are put together again before they
/// run.
fn in_order(branches: Vec<(Box<Expr>, Box<Expr>)>, otherwise: Option<Box<Expr>>, ty: &DataType) -> Expr {
    let is_literal = |e: &Expr| matches!(e, Expr::Literal(..));
    let rewritten = *ty == DataType::Boolean
        || branches.iter().all(|(_, then)| is_literal(then)) && otherwise.as_deref().is_none_or(is_literal);
    if !rewritten || branches.len() > NESTED_MAX {
        return Expr::Case(Case::new(None, branches, otherwise));
    }
    let mut otherwise = otherwise;
    let mut rest = Vec::new();
    for (index, (when, then)) in branches.into_iter().enumerate().rev() {
        let splits = index > 0 && physical::fallible(&when);
        rest.insert(0, (when, then));
        if splits {
            let inner = Expr::Case(Case::new(None, std::mem::take(&mut rest), otherwise));
            otherwise = Some(Box::new(inner));
        }
    }
    Expr::Case(Case::new(None, rest, otherwise))
}

/// `+`, `-`, `*`, `/`, `%`
pub(crate) fn arithmetic(left: Typed, op: ArithmeticOp, right: Typed, pos: Pos) -> Result<Typed> {
    if types::is_interval(&left.ty) || types::is_interval(&right.ty) {
        return match with_constant_interval(left.clone(), op, right.clone(), pos)? {
            Some(result) => Ok(result),
            None => intervals::arithmetic(left, op, right, pos),
        };
    }
    let (left, right) = match (&left.ty, &right.ty) {
        (DataType::Null, other) | (other, DataType::Null) if types::is_numeric(other) => {
            let ty = other.clone();
            (coerce(left, &ty)?, coerce(right, &ty)?)
        }
        _ => (left, right),
    };
    if !types::is_numeric(&left.ty) || !types::is_numeric(&right.ty) {
        return Err(no_arithmetic(&left, op, &right, pos));
    }
    let decimal = matches!(left.ty, DataType::Decimal128(..)) || matches!(right.ty, DataType::Decimal128(..));
    if decimal && let (Some(a), Some(b)) = (types::as_decimal(&left.ty), types::as_decimal(&right.ty)) {
        let (precision, scale) = op.result(a, b);
        let ty = DataType::Decimal128(precision, scale);
        let is_whole_remainder =
            op == ArithmeticOp::Modulo && (a.1, b.1) == (0, 0) && level::has_exact_expressions();
        let declared = if is_whole_remainder {
            right.ty.clone()
        } else {
            ty.clone()
        };
        let left = coerce(left, &DataType::Decimal128(a.0, a.1))?;
        let right = coerce(right, &DataType::Decimal128(b.0, b.1))?;
        let function = BoundFunction::new(op.symbol(), ty.clone(), decimal::kernel(op))
            .fallible(matches!(op, ArithmeticOp::Divide | ArithmeticOp::Modulo));
        return coerce(
            Typed::new(function.call(vec![left.expr, right.expr]), ty, pos),
            &declared,
        );
    }
    let ty = types::common(&left.ty, &right.ty).ok_or_else(|| no_arithmetic(&left, op, &right, pos))?;
    let divisor = right.ty.clone();
    let (left, right) = (coerce(left, &ty)?, coerce(right, &ty)?);
    let operator = match op {
        ArithmeticOp::Divide if types::is_integer(&ty) => return Ok(divided(left, op, right, ty, pos)),
        ArithmeticOp::Modulo if types::is_integer(&ty) => return Ok(divided(left, op, right, divisor, pos)),
        ArithmeticOp::Add => Operator::Plus,
        ArithmeticOp::Subtract => Operator::Minus,
        ArithmeticOp::Multiply => Operator::Multiply,
        ArithmeticOp::Divide => Operator::Divide,
        ArithmeticOp::Modulo => Operator::Modulo,
    };
    Ok(Typed::new(binary(left.expr, operator, right.expr), ty, pos))
}

/// `/` or `%` of two integers, which fails on a zero.
fn divided(left: Typed, op: ArithmeticOp, right: Typed, ty: DataType, pos: Pos) -> Typed {
    let kernel = if op == ArithmeticOp::Divide {
        integer::divide
    } else {
        integer::modulo
    };
    let function = BoundFunction::new(op.symbol(), ty.clone(), kernel).fallible(true);
    Typed::new(function.call(vec![left.expr, right.expr]), ty, pos)
}

pub(super) fn no_arithmetic(left: &Typed, op: ArithmeticOp, right: &Typed, pos: Pos) -> PlanError {
    let advice = match (&left.ty, &right.ty, op) {
        (a, b, ArithmeticOp::Subtract) if types::is_temporal(a) && types::is_temporal(b) => {
            "; use TIMESTAMPDIFF(SECOND, earlier, later)"
        }
        (DataType::Utf8, DataType::Utf8, ArithmeticOp::Add) => "; concatenate strings with ||",
        (DataType::Utf8, _, _) | (_, DataType::Utf8, _) => "; add a CAST",
        _ => "",
    };
    PlanError::new(
        pos,
        format!(
            "the operator {} cannot be applied to {} and {}{advice}",
            op.symbol(),
            types::name(&left.ty),
            types::name(&right.ty)
        ),
    )
}

/// A time plus or minus a constant interval or its multiple, and that multiple. `None` for anything else.
fn with_constant_interval(left: Typed, op: ArithmeticOp, right: Typed, pos: Pos) -> Result<Option<Typed>> {
    let (at, interval, sign) = match op {
        ArithmeticOp::Multiply => {
            let multiple =
                period::multiple(&left, &right, pos).or_else(|| period::multiple(&right, &left, pos));
            return Ok(multiple);
        }
        ArithmeticOp::Add if types::is_interval(&left.ty) => (right, left, 1),
        ArithmeticOp::Add => (left, right, 1),
        ArithmeticOp::Subtract if types::is_interval(&right.ty) => (left, right, -1),
        _ => return Ok(None),
    };
    let Some((months, millis)) = intervals::constant(&interval) else {
        return Ok(period::add_multiple(&at, &interval, sign, pos));
    };
    let possible = match &at.ty {
        DataType::Timestamp(..) => true,
        DataType::Date32 => millis % 86_400_000 == 0,
        DataType::Time32(_) => months == 0,
        _ => false,
    };
    if !possible {
        return Ok(None);
    }
    let (months, millis) = (sign * months, sign * millis);
    // A TIMESTAMP(0) cannot hold a fraction of a second.
    let at = match &at.ty {
        DataType::Timestamp(TimeUnit::Second, zone) if millis % 1000 != 0 => {
            let ty = DataType::Timestamp(TimeUnit::Millisecond, zone.clone());
            coerce(at, &ty)?
        }
        _ => at,
    };
    let ty = at.ty.clone();
    let function = interval::add(ty.clone(), ConstantInterval { months, millis });
    Ok(Some(Typed::new(function.call(vec![at.expr]), ty, pos)))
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

/// Any plain value as STRING.
pub(crate) fn as_text(typed: Typed, what: &str) -> Result<Typed> {
    if types::is_interval(&typed.ty) {
        return Err(PlanError::new(
            typed.pos,
            format!("invalid argument type INTERVAL for {what}"),
        ));
    }
    if typed.ty.is_nested() {
        return Err(PlanError::new(
            typed.pos,
            format!(
                "invalid argument type {} for {what}; use CAST(... AS STRING)",
                types::name(&typed.ty)
            ),
        ));
    }
    coerce(typed, &DataType::Utf8)
}
