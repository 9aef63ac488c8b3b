//! Bound expressions as SQL text: for EXPLAIN, for evaluation errors, and for the plan's fingerprint. The text depends
//! on nothing but the expression.

use crate::BoundFunction;
use crate::types;
use arrow::array::ArrayRef;
use datafusion_common::ScalarValue;
use datafusion_expr::expr::{AggregateFunction, Case, InList};
use datafusion_expr::{Expr, Operator};
use holdfast_dataflow::variant::is_variant;
use std::fmt::Write;

/// The name of the function that evaluates a body over its arguments. The text of its parameters is that of the body.
pub const LET: &str = "LET";

pub fn text(expr: &Expr) -> String {
    match expr {
        Expr::Alias(alias) => text(&alias.expr),
        Expr::Column(column) => identifier(&column.name),
        Expr::Literal(value, _) => literal(value),
        Expr::BinaryExpr(b) => format!("({} {} {})", text(&b.left), operator(b.op), text(&b.right)),
        Expr::Not(e) => format!("NOT {}", text(e)),
        Expr::IsNull(e) => format!("{} IS NULL", operand(e)),
        Expr::IsNotNull(e) => format!("{} IS NOT NULL", operand(e)),
        Expr::IsTrue(e) => format!("{} IS TRUE", operand(e)),
        Expr::IsFalse(e) => format!("{} IS FALSE", operand(e)),
        Expr::IsUnknown(e) => format!("{} IS UNKNOWN", operand(e)),
        Expr::IsNotTrue(e) => format!("{} IS NOT TRUE", operand(e)),
        Expr::IsNotFalse(e) => format!("{} IS NOT FALSE", operand(e)),
        Expr::IsNotUnknown(e) => format!("{} IS NOT UNKNOWN", operand(e)),
        Expr::Negative(e) => format!("-{}", text(e)),
        Expr::Between(b) => format!(
            "({} {}BETWEEN {} AND {})",
            text(&b.expr),
            not(b.negated),
            text(&b.low),
            text(&b.high)
        ),
        Expr::InList(list) => in_list(list),
        Expr::Case(case) => case_text(case),
        Expr::Cast(cast) => format!(
            "CAST({} AS {})",
            text(&cast.expr),
            types::name(cast.field.data_type())
        ),
        Expr::TryCast(cast) => {
            format!(
                "TRY_CAST({} AS {})",
                text(&cast.expr),
                types::name(cast.field.data_type())
            )
        }
        Expr::ScalarFunction(f) => match f.func.inner().downcast_ref::<BoundFunction>() {
            Some(function) => native(function, &f.args),
            None => format!("{}({})", f.name(), list(&f.args)),
        },
        Expr::AggregateFunction(f) => aggregate(f),
        other => other.to_string(),
    }
}

/// What something is said of after it: `NOT a IS TRUE` is `NOT (a IS TRUE)`. Operators with one text count as one, so no two
/// may share it.
fn operand(expr: &Expr) -> String {
    match expr {
        Expr::Alias(alias) => operand(&alias.expr),
        Expr::Not(_) => format!("({})", text(expr)),
        _ => text(expr),
    }
}

fn not(negated: bool) -> &'static str {
    if negated { "NOT " } else { "" }
}

fn list(args: &[Expr]) -> String {
    args.iter().map(text).collect::<Vec<_>>().join(", ")
}

/// A name, in backticks unless it is a plain one.
pub fn identifier(name: &str) -> String {
    let plain = name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '$')
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !name.is_empty()
        && !matches!(name, "TRUE" | "FALSE" | "NULL");
    if plain {
        name.to_owned()
    } else {
        format!("`{}`", name.replace('`', "``"))
    }
}

fn operator(op: Operator) -> String {
    match op {
        Operator::NotEq => "<>".into(),
        other => other.to_string(),
    }
}

fn in_list(in_list: &InList) -> String {
    format!(
        "{} {}IN ({})",
        operand(&in_list.expr),
        not(in_list.negated),
        list(&in_list.list)
    )
}

fn case_text(case: &Case) -> String {
    let mut out = "CASE".to_owned();
    if let Some(operand) = &case.expr {
        let _ = write!(out, " {}", text(operand));
    }
    for (when, then) in &case.when_then_expr {
        let _ = write!(out, " WHEN {} THEN {}", text(when), text(then));
    }
    if let Some(otherwise) = &case.else_expr {
        let _ = write!(out, " ELSE {}", text(otherwise));
    }
    out + " END"
}

fn aggregate(f: &AggregateFunction) -> String {
    let distinct = if f.params.distinct { "DISTINCT " } else { "" };
    let args = if f.params.args.is_empty() {
        "*".to_owned()
    } else {
        list(&f.params.args)
    };
    let filter = f
        .params
        .filter
        .as_ref()
        .map(|e| format!(" FILTER (WHERE {})", text(e)))
        .unwrap_or_default();
    format!("{}({distinct}{args}){filter}", f.func.name())
}

/// The text of one of our functions applied to arguments.
pub(crate) fn native(function: &BoundFunction, args: &[Expr]) -> String {
    let fixed = &function.text;
    match (function.name, args) {
        ("CAST" | "TRY_CAST", [arg]) => format!("{}({} AS {fixed})", function.name, text(arg)),
        ("EXTRACT", [arg]) => format!("EXTRACT({fixed} FROM {})", text(arg)),
        ("FLOOR" | "CEIL", [arg]) if !fixed.is_empty() => {
            format!("{}({} TO {fixed})", function.name, text(arg))
        }
        ("TIMESTAMPADD" | "TIMESTAMPDIFF", _) => format!("{}({fixed}, {})", function.name, list(args)),
        ("INTERVAL", [arg]) => format!("({} {fixed})", text(arg)),
        ("LIKE", [left, right]) if fixed.is_empty() => format!("({} LIKE {})", text(left), text(right)),
        ("LIKE", [left, right]) => {
            format!("({} LIKE {} ESCAPE '{fixed}')", text(left), text(right))
        }
        ("+" | "-" | "*" | "/" | "%" | "||" | "=" | "<>" | "<" | "<=" | ">" | ">=", [left, right]) => {
            format!("({} {} {})", text(left), function.name, text(right))
        }
        ("AND" | "OR", _) => {
            let all: Vec<String> = args.iter().map(text).collect();
            format!("({})", all.join(&format!(" {} ", function.name)))
        }
        (".", [row]) => format!("{}.{}", text(row), identifier(fixed)),
        ("[]", [of, index]) => format!("{}[{}]", text(of), text(index)),
        ("ARRAY" | "MAP", _) => format!("{}[{}]", function.name, list(args)),
        ("IS NOT DISTINCT FROM", [left, right]) => {
            format!("({} {} {})", text(left), function.name, text(right))
        }
        ("-", [value]) => format!("(- {})", text(value)),
        ("IN", [value, items @ ..]) => format!("{} IN ({})", text(value), list(items)),
        (LET, _) => {
            let bound = (1..)
                .zip(args)
                .map(|(number, arg): (usize, _)| format!("${number} = {}", text(arg)));
            format!("LET({} IN {fixed})", Vec::from_iter(bound).join(", "))
        }
        (_, []) => format!("{}({fixed})", function.name),
        _ if fixed.is_empty() => format!("{}({})", function.name, list(args)),
        _ => format!("{}({}, '{fixed}')", function.name, list(args)),
    }
}

fn literal(value: &ScalarValue) -> String {
    if value.is_null() {
        return "NULL".into();
    }
    match value {
        ScalarValue::Utf8(Some(text)) => format!("'{}'", text.replace('\'', "''")),
        ScalarValue::Binary(Some(bytes)) => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
            format!("X'{digits}'")
        }
        ScalarValue::Boolean(Some(b)) => if *b { "TRUE" } else { "FALSE" }.into(),
        ScalarValue::Decimal128(Some(v), _, scale) => decimal(*v, *scale),
        ScalarValue::Float32(Some(x)) => format!("{x:e}"),
        ScalarValue::Float64(Some(x)) => format!("{x:e}"),
        ScalarValue::IntervalYearMonth(Some(months)) => format!("INTERVAL '{months}' MONTH"),
        ScalarValue::DurationMillisecond(Some(millis)) => {
            format!("INTERVAL '{}' SECOND", decimal(i128::from(*millis), 3))
        }
        ScalarValue::Struct(row) if is_variant(&value.data_type()) => {
            format!("PARSE_JSON({})", literals(row.columns()))
        }
        ScalarValue::Struct(row) => format!("ROW({})", literals(row.columns())),
        ScalarValue::List(list) => format!("ARRAY[{}]", literals(&[list.value(0)])),
        ScalarValue::Map(map) => format!("MAP[{}]", literals(map.value(0).columns())),
        ScalarValue::Date32(_) | ScalarValue::Time32Millisecond(_) => temporal(value),
        other if types::is_temporal(&other.data_type()) => temporal(other),
        other => other.to_string(),
    }
}

/// The values of columns, row by row.
fn literals(columns: &[ArrayRef]) -> String {
    let rows = 0..columns.first().map_or(0, |column| column.len());
    let values = rows.flat_map(|row| {
        columns
            .iter()
            .map(move |column| ScalarValue::try_from_array(column, row))
    });
    values
        .flatten()
        .map(|value| literal(&value))
        .collect::<Vec<_>>()
        .join(", ")
}

fn decimal(value: i128, scale: i8) -> String {
    let scale = usize::from(scale.unsigned_abs());
    let digits = format!("{:0>width$}", value.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if value < 0 { "-" } else { "" };
    if fraction.is_empty() {
        format!("{sign}{whole}")
    } else {
        format!("{sign}{whole}.{fraction}")
    }
}

fn temporal(value: &ScalarValue) -> String {
    use crate::{java_time, time};
    let ty = value.data_type();
    let at = value
        .to_array()
        .ok()
        .and_then(|array| time::instant_at(&array, 0));
    match (at, &ty) {
        (Some(at), arrow::datatypes::DataType::Date32) => format!("DATE '{}'", at.date()),
        (Some(at), arrow::datatypes::DataType::Time32(_)) => {
            format!("TIME '{}'", java_time::format_time(at.time(), 3))
        }
        (Some(at), arrow::datatypes::DataType::Timestamp(unit, zone)) => {
            let digits = types::precision(*unit);
            let name = if zone.is_some() {
                "TIMESTAMP_LTZ"
            } else {
                "TIMESTAMP"
            };
            format!("{name} '{}'", java_time::format_timestamp(at, digits))
        }
        _ => value.to_string(),
    }
}
