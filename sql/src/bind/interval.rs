//! Intervals as values: their arithmetic and their fields.
//!
//! An interval literal has a type of its own, because windows, watermarks and joins read it while the job is planned. Wherever
//! it is used as a value instead, [`valued`] gives it one of the two types that columns have.

use super::expr::ExprScope;
use super::{Typed, literal, operator};
use crate::error::{PlanError, Pos, Result};
use crate::functions::operators::decimal::ArithmeticOp;
use crate::functions::operators::interval_value;
use crate::functions::scalar::temporal::field::TimeField;
use crate::types::{self, DAY_TIME, YEAR_MONTH};
use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::{Expr, lit};
use sqlparser::ast::{self, BinaryOperator, DateTimeField};

/// An interval literal, or `(later - earlier) unit` as `parse::time_difference` has rewritten it.
pub(super) fn bind(scope: &ExprScope<'_>, syntax: &ast::Interval) -> Result<Typed> {
    let (value, may_be_alias) = match syntax.value.as_ref() {
        ast::Expr::Array(marked) if let [value] = &marked.elem[..] => (value, true),
        value => (value, false),
    };
    if let ast::Expr::Nested(inner) = value
        && let ast::Expr::BinaryOp {
            left,
            op: BinaryOperator::Minus,
            right,
        } = inner.as_ref()
    {
        let (later, earlier) = (scope.bind(left)?, scope.bind(right)?);
        if types::is_temporal(&later.ty) && types::is_temporal(&earlier.ty) {
            let has_months = matches!(
                syntax.leading_field,
                Some(DateTimeField::Year | DateTimeField::Month)
            );
            let ty = if has_months { YEAR_MONTH } else { DAY_TIME };
            let count = Typed::call(
                interval_value::between(has_months),
                vec![earlier, later],
                scope.pos,
            );
            return Ok(from_count(count, ty));
        }
        if may_be_alias {
            return operator::arithmetic(later, ArithmeticOp::Subtract, earlier, scope.pos);
        }
    }
    match may_be_alias {
        true => scope.bind(value),
        false if matches!(value, ast::Expr::Value(_)) || syntax.last_field.is_some() => {
            literal::interval(syntax, scope.pos)
        }
        false => of_count(scope.bind(value)?, syntax, scope.pos),
    }
}

/// `INTERVAL n DAY`, which is `n * INTERVAL '1' DAY`.
fn of_count(count: Typed, syntax: &ast::Interval, pos: Pos) -> Result<Typed> {
    if !types::is_numeric(&count.ty) || !crate::level::has_exact_expressions() {
        return literal::interval(syntax, pos);
    }
    let unit = ast::Interval {
        value: Box::new(ast::Expr::value(ast::Value::SingleQuotedString("1".into()))),
        ..syntax.clone()
    };
    operator::arithmetic(count, ArithmeticOp::Multiply, literal::interval(&unit, pos)?, pos)
}

/// The months and the milliseconds of a constant interval.
pub(super) fn constant(interval: &Typed) -> Option<(i64, i64)> {
    match interval.as_literal()? {
        ScalarValue::IntervalMonthDayNano(Some(value)) => Some(literal::interval_parts(value)),
        ScalarValue::IntervalYearMonth(Some(months)) => Some((i64::from(*months), 0)),
        ScalarValue::DurationMillisecond(Some(millis)) => Some((0, *millis)),
        _ => None,
    }
}

/// An interval literal or its multiple as a value. Anything else is returned unchanged.
pub(crate) fn valued(typed: Typed) -> Typed {
    if typed.ty != DataType::Interval(IntervalUnit::MonthDayNano) {
        return typed;
    }
    let pos = typed.pos;
    match (constant(&typed), &typed.expr) {
        (Some((0, millis)), _) => Typed::literal(ScalarValue::DurationMillisecond(Some(millis)), pos),
        (Some((months, _)), _) => Typed::literal(ScalarValue::IntervalYearMonth(Some(months as i32)), pos),
        (None, Expr::ScalarFunction(call)) if let [interval, factor] = &call.args[..] => {
            let interval = valued(Typed::new(interval.clone(), typed.ty.clone(), pos));
            let ty = interval.ty.clone();
            from_count(
                Typed::new(count(interval).expr * factor.clone(), DataType::Int64, pos),
                ty,
            )
        }
        _ => typed,
    }
}

/// The months or milliseconds of a value, as BIGINT.
pub(crate) fn count(interval: Typed) -> Typed {
    let pos = interval.pos;
    Typed::call(interval_value::to_count(), vec![interval], pos)
}

/// The reverse of [`count`].
pub(crate) fn from_count(count: Typed, ty: DataType) -> Typed {
    let pos = count.pos;
    Typed::call(interval_value::from_count(ty), vec![count], pos)
}

/// `-interval`
pub(super) fn negated(interval: Typed) -> Typed {
    let interval = valued(interval);
    let (ty, pos) = (interval.ty.clone(), interval.pos);
    from_count(
        Typed::new(lit(0i64) - count(interval).expr, DataType::Int64, pos),
        ty,
    )
}

/// Arithmetic with an interval on one side or on both.
pub(super) fn arithmetic(left: Typed, op: ArithmeticOp, right: Typed, pos: Pos) -> Result<Typed> {
    use ArithmeticOp::{Add, Divide, Multiply, Subtract};
    let (left, right) = (valued(left), valued(right));
    let is_factor = |ty: &DataType| types::is_numeric(ty) || ty.is_null();
    let counted = |left: Typed, right: Typed, ty: DataType| {
        let result = operator::arithmetic(left, op, right, pos)?;
        Ok(from_count(operator::coerce(result, &DataType::Int64)?, ty))
    };
    match (left.ty.clone(), op, right.ty.clone()) {
        (a, Add | Subtract, b) if let Some(ty) = types::common(&a, &b) => counted(
            count(operator::coerce(left, &ty)?),
            count(operator::coerce(right, &ty)?),
            ty,
        ),
        (ty, Multiply | Divide, factor) if is_factor(&factor) => counted(count(left), right, ty),
        (factor, Multiply, ty) if is_factor(&factor) => counted(left, count(right), ty),
        (time, Add, _) if types::is_temporal(&time) => add(left, right, pos),
        (_, Add, time) if types::is_temporal(&time) => add(right, left, pos),
        (time, Subtract, _) if types::is_temporal(&time) => add(left, negated(right), pos),
        _ => Err(operator::no_arithmetic(&left, op, &right, pos)),
    }
}

fn add(time: Typed, interval: Typed, pos: Pos) -> Result<Typed> {
    let ty = match &time.ty {
        // A TIMESTAMP(0) cannot hold a fraction of a second.
        DataType::Timestamp(TimeUnit::Second, zone) if interval.ty == DAY_TIME => {
            DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
        }
        ty => ty.clone(),
    };
    Ok(Typed::call(interval_value::add(ty), vec![time, interval], pos))
}

/// `EXTRACT(field FROM interval)`. Each field has the sign of the interval.
pub(crate) fn extract(field: TimeField, interval: Typed, pos: Pos) -> Result<Typed> {
    let interval = valued(interval);
    // The size of the field's unit, and of the next larger one.
    let (unit, larger): (i64, Option<i64>) = match (interval.ty == YEAR_MONTH, field) {
        (true, TimeField::Millennium) => (12_000, None),
        (true, TimeField::Century) => (1200, None),
        (true, TimeField::Decade) => (120, None),
        (true, TimeField::Year) => (12, None),
        (true, TimeField::Quarter | TimeField::Month) => (1, Some(12)),
        (false, TimeField::Day) => (86_400_000, None),
        (false, TimeField::Hour) => (3_600_000, Some(86_400_000)),
        (false, TimeField::Minute) => (60_000, Some(3_600_000)),
        (false, TimeField::Second) => (1000, Some(60_000)),
        (false, TimeField::Millisecond) => (1, Some(1000)),
        (false, TimeField::Epoch) => (1000, None),
        _ => {
            let message = format!(
                "cannot extract {} from {}",
                field.name(),
                types::name(&interval.ty)
            );
            return Err(PlanError::new(interval.pos, message));
        }
    };
    let with = |value, op, n: i64| operator::arithmetic(value, op, Typed::literal(n.into(), pos), pos);
    let mut value = count(interval);
    if let Some(larger) = larger {
        value = with(value, ArithmeticOp::Modulo, larger)?;
    }
    if field == TimeField::Quarter {
        let whole = with(with(value, ArithmeticOp::Subtract, 1)?, ArithmeticOp::Divide, 3)?;
        return with(whole, ArithmeticOp::Add, 1);
    }
    with(value, ArithmeticOp::Divide, unit)
}
