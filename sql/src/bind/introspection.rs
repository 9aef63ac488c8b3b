//! Functions whose value the planner knows: `TYPEOF` and `CURRENT_DATABASE`.

use super::Typed;
use super::expr::ExprScope;
use crate::error::{PlanError, Result};
use crate::plan::precision;
use crate::types::{self, Length, SqlType};
use arrow::datatypes::DataType;
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_functions::registry::FunctionCall;
use holdfast_functions::typing::interval;
use holdfast_functions::{BoundFunction, cast};
use sqlparser::ast::{FunctionArg, FunctionArgExpr};

pub(super) fn current_database(
    scope: &ExprScope<'_>,
    call: &FunctionCall,
    args: &[FunctionArg],
) -> Result<Typed> {
    if !args.is_empty() {
        return Err(call.wrong_count());
    }
    let select = scope.pending.ok_or_else(|| {
        PlanError::new(
            call.pos,
            format!(
                "CURRENT_DATABASE is not allowed in {}; call it in SELECT",
                scope.clause.name()
            ),
        )
    })?;
    let name = select.binder.catalog.databases.current.name.as_str();
    Ok(Typed::literal(name.into(), call.pos))
}

pub(super) fn type_of(scope: &ExprScope<'_>, call: &FunctionCall, args: &[FunctionArg]) -> Result<Typed> {
    let args = args.iter().map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => scope.bind(value).map(interval::valued),
        other => Err(call.invalid(call.pos, &format!("invalid argument {other}"))),
    });
    let args = args.collect::<Result<Vec<_>>>()?;
    let (value, is_serializable) = match &args[..] {
        [value] => (value, false),
        [value, flag] => match flag.as_literal() {
            Some(ScalarValue::Boolean(flag)) => (value, *flag == Some(true)),
            _ => return Err(call.invalid(flag.pos, "the second argument is not TRUE or FALSE")),
        },
        _ => return Err(call.wrong_count()),
    };
    let input = scope.pending.map(|select| select.plan);
    let length = match (value.as_literal(), &value.ty) {
        (Some(ScalarValue::Utf8(Some(text))), _) => Some(Length::Fixed(text.chars().count() as u64)),
        (Some(ScalarValue::Binary(Some(bytes))), _) => Some(Length::Fixed(bytes.len() as u64)),
        (_, DataType::Time32(_)) => precision::of(&value.expr, input).or(Some(Length::Digits(0))),
        (_, ty) if ty.is_nested() || types::holds_timestamps(ty) => precision::of(&value.expr, input),
        _ => BoundFunction::of(&value.expr).and_then(cast::target_length),
    };
    let mut name = types::declared_name(&SqlType {
        length,
        ..SqlType::plain(value.ty.clone())
    });
    if is_serializable {
        name = serializable(&name);
    }
    if !is_nullable(&value.expr, input) {
        name += " NOT NULL";
    }
    Ok(Typed::literal(name.into(), call.pos))
}

fn is_nullable(value: &Expr, input: Option<&LogicalPlan>) -> bool {
    match (value, input) {
        (Expr::ScalarFunction(call), _) if call.name() == "CAST" => {
            call.args.iter().any(|arg| is_nullable(arg, input))
        }
        (Expr::Alias(alias), _) => is_nullable(&alias.expr, input),
        (Expr::Column(column), Some(plan)) => {
            let index = plan.schema().maybe_index_of_column(column);
            index.is_none_or(|index| is_nullable_column(plan, index))
        }
        (_, Some(plan)) => value.nullable(plan.schema()).unwrap_or(true),
        (_, None) => value.nullable(&DFSchema::empty()).unwrap_or(true),
    }
}

/// A plan's schema takes every cast for nullable, so views and subqueries are looked into.
fn is_nullable_column(plan: &LogicalPlan, index: usize) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_nullable(&projection.expr[index], Some(&projection.input)),
        LogicalPlan::SubqueryAlias(alias) => is_nullable_column(&alias.input, index),
        LogicalPlan::Filter(filter) => is_nullable_column(&filter.input, index),
        _ => plan.schema().field(index).is_nullable(),
    }
}

/// A type's name without Flink's abbreviations. The names of fields are between backticks.
fn serializable(name: &str) -> String {
    let parts = name.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => {
            let spelled = part
                .replace("STRING", "VARCHAR(2147483647)")
                .replace("BYTES", "VARBINARY(2147483647)");
            (0..=9).fold(spelled, |part, p| {
                part.replace(
                    &format!("TIMESTAMP_LTZ({p})"),
                    &format!("TIMESTAMP({p}) WITH LOCAL TIME ZONE"),
                )
            })
        }
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
