//! Function calls: Flink's names, argument types and result types.

use super::expr::Scope;
use super::special;
use super::{Typed, aggregate, collection, drawn, group_window, grouping, json, nested, operator, over};
use crate::error::{PlanError, Pos, Result, did_you_mean};
use crate::functions::java_time::{Formatter, Pattern};
use crate::functions::{self, Arg, Def, Native, bytes, pattern, printf, time_text};
use crate::types;
use arrow::array::Array;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments};

/// Functions that Flink has and that are not there yet.
const MISSING: &[&str] = &[
    "CURRENT_WATERMARK",
    "CURRENT_DATABASE",
    "SOURCE_WATERMARK",
    "TYPEOF",
    "PARSE_JSON",
    "TRY_PARSE_JSON",
    "OBJECT_OF",
    "OBJECT_UPDATE",
    "GROUP_ID",
];

/// Binds a call.
pub(crate) fn function(scope: &Scope<'_>, call: &ast::Function) -> Result<Typed> {
    let name = call.name.to_string().replace('`', "").to_uppercase();
    let pos = scope.pos;
    if let Some(over) = &call.over {
        return over::call(scope, &name, call, over);
    }
    if !call.within_group.is_empty() {
        return Err(PlanError::unsupported(pos, "WITHIN GROUP", ""));
    }
    if group_window::is_function(&name) {
        return group_window::bound(scope, &name, call);
    }
    if aggregate::is_aggregate(&name) {
        return aggregate::call(scope, &name, call);
    }
    if call.filter.is_some() {
        return Err(PlanError::new(
            pos,
            format!("FILTER belongs to an aggregate function, not to {name}"),
        ));
    }
    if let ("TIMESTAMPADD" | "TIMESTAMPDIFF", FunctionArguments::List(list)) = (name.as_str(), &call.args) {
        return special::with_unit(scope, &name, &list.args);
    }
    let args = arguments(scope, &name, &call.args)?;
    match name.as_str() {
        "ROW" => nested::row(args, pos),
        "ARRAY" => nested::array(args, pos),
        "MAP" => nested::map(args, pos),
        name if drawn::NAMES.contains(&name) || (name == "UNIX_TIMESTAMP" && args.is_empty()) => {
            drawn::bind(name, args, pos)
        }
        name if grouping::NAMES.contains(&name) => grouping::call(scope, name, args),
        name if json::NAMES.contains(&name) => json::bind(name, &args, pos),
        name if special::NAMES.contains(&name) => special::bind(name, args, pos),
        name if collection::names().any(|known| known == name) => collection::bind(name, args, pos),
        name => plain(scope, name, args),
    }
}

fn arguments(scope: &Scope<'_>, name: &str, args: &FunctionArguments) -> Result<Vec<Typed>> {
    let list = match args {
        FunctionArguments::None => return Ok(Vec::new()),
        FunctionArguments::Subquery(_) => {
            return Err(PlanError::unsupported(
                scope.pos,
                &format!("a subquery in {name}"),
                "",
            ));
        }
        FunctionArguments::List(list) => list,
    };
    if list.duplicate_treatment.is_some() {
        return Err(PlanError::new(
            scope.pos,
            format!("DISTINCT belongs to an aggregate function, not to {name}"),
        ));
    }
    list.args
        .iter()
        .map(|arg| match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => scope.bind(expr),
            other => Err(PlanError::new(
                scope.pos.at(other),
                format!("{name} does not take the argument {other}"),
            )),
        })
        .collect()
}

pub(super) fn wrong_count(name: &str, usage: &str, pos: Pos) -> PlanError {
    PlanError::new(pos, format!("wrong number of arguments for {name}: {usage}"))
}

/// A function with fixed types.
pub(crate) fn plain(scope: &Scope<'_>, name: &str, args: Vec<Typed>) -> Result<Typed> {
    let pos = scope.pos;
    let Some(def) = functions::defs().find(|def| def.name == name) else {
        return Err(unknown(name, pos));
    };
    let count = args.len();
    let least = def.args.len() - def.optional;
    if count < least || (count > def.args.len() && !def.repeats) {
        return Err(wrong_count(name, &def.usage(), pos));
    }
    let mut bound = Vec::with_capacity(count);
    for (i, arg) in args.into_iter().enumerate() {
        let Some(wanted) = def.args.get(i).or(def.args.last()) else {
            return Err(wrong_count(name, &def.usage(), pos));
        };
        bound.push(argument(def, *wanted, arg)?);
    }
    check_patterns(name, &bound)?;
    let ty = def.ret.data_type();
    let function = Native::new(def.name, ty.clone(), def.eval).fallible(def.fallible);
    let exprs = bound.into_iter().map(|t| t.expr).collect();
    Ok(Typed::new(function.call(exprs), ty, pos))
}

/// Every function's name.
pub(crate) fn names<'a>() -> impl Iterator<Item = &'a str> {
    let listed = [
        special::NAMES,
        drawn::NAMES,
        json::NAMES,
        aggregate::NAMES,
        grouping::NAMES,
        &["ROW_NUMBER"],
    ]
    .concat();
    let all: Vec<&str> = functions::defs()
        .map(|def| def.name)
        .chain(collection::names())
        .chain(listed)
        .collect();
    all.into_iter()
}

fn unknown(name: &str, pos: Pos) -> PlanError {
    if MISSING.contains(&name) {
        return PlanError::unsupported(pos, &format!("the function {name}"), "");
    }
    PlanError::new(
        pos,
        format!("unknown function {name}{}", did_you_mean(name, names())),
    )
}

/// Casts an argument to what the function takes, where Flink does so by itself.
fn argument(def: &Def, wanted: Arg, arg: Typed) -> Result<Typed> {
    let to = match wanted {
        Arg::Text => return operator::as_text(arg, def.name),
        Arg::OnlyText if matches!(arg.ty, DataType::Utf8 | DataType::Null) => DataType::Utf8,
        Arg::Int if types::implicit(&arg.ty, &DataType::Int32) => DataType::Int32,
        Arg::Long if types::implicit(&arg.ty, &DataType::Int64) => DataType::Int64,
        Arg::Double if types::implicit(&arg.ty, &DataType::Float64) => DataType::Float64,
        Arg::Bytes if matches!(arg.ty, DataType::Utf8 | DataType::Binary | DataType::Null) => {
            DataType::Binary
        }
        Arg::Any if types::castable(&arg.ty, &DataType::Utf8) => return Ok(arg),
        Arg::Time if types::is_temporal(&arg.ty) => return Ok(arg),
        Arg::Time | Arg::TextOrCode if matches!(arg.ty, DataType::Utf8 | DataType::Null) => DataType::Utf8,
        Arg::TextOrCode if types::implicit(&arg.ty, &DataType::Int32) => DataType::Int32,
        Arg::TextOrLong if arg.ty == DataType::Utf8 => DataType::Utf8,
        Arg::TextOrLong if types::implicit(&arg.ty, &DataType::Int64) => DataType::Int64,
        _ => {
            return Err(PlanError::new(
                arg.pos,
                format!(
                    "{} does not take {} here: {}",
                    def.name,
                    types::name(&arg.ty),
                    def.usage()
                ),
            ));
        }
    };
    operator::coerce(arg, &to)
}

/// Constant patterns, and constant names of zones and character sets, are checked before the job runs.
pub(super) fn check_patterns(name: &str, args: &[Typed]) -> Result<()> {
    for (place, arg) in args.iter().enumerate() {
        let checked = match arg.as_literal() {
            Some(ScalarValue::Utf8(Some(text))) => check_text(name, place, text, &args[0].ty),
            Some(ScalarValue::Int32(Some(bits))) if name == "SHA2" => bytes::sha2_of(*bits).map(drop),
            _ => Ok(()),
        };
        checked.map_err(|reason| PlanError::new(arg.pos, reason))?;
    }
    Ok(())
}

fn check_text(name: &str, place: usize, text: &str, first: &DataType) -> std::result::Result<(), String> {
    let date = |formatter| Pattern::compile(text, formatter);
    match (name, place) {
        (_, 1) if name.starts_with("REGEXP") => pattern::compile(text).map(drop),
        ("STR_TO_MAP", 1 | 2) => pattern::compile(text).map(drop),
        ("TO_TIMESTAMP" | "TO_TIMESTAMP_LTZ", 1) => date(Formatter::New)?.readable().map(drop),
        ("UNIX_TIMESTAMP" | "TO_DATE", 1) => date(Formatter::Simple)?.readable().map(drop),
        ("DATE_FORMAT", 1) if *first != DataType::Utf8 => date(Formatter::New).map(drop),
        ("DATE_FORMAT" | "FROM_UNIXTIME", 1) => date(Formatter::Simple).map(drop),
        ("CONVERT_TZ", 1 | 2) | ("TO_TIMESTAMP_LTZ", 2) => time_text::zone_named(text).map(drop),
        ("ENCODE" | "DECODE", 1) => bytes::Charset::parse(text).map(drop),
        ("PRINTF", 0) => printf::conversions(text).map(drop),
        _ => Ok(()),
    }
}

/// An expression that fails on NULL: what INSERT puts before a NOT NULL column.
pub(crate) fn require_not_null(value: Typed, column: &str) -> Typed {
    let ty = value.ty.clone();
    let function = Native::new("NOT_NULL", ty.clone(), |call| {
        if call.args[0].null_count() > 0 {
            return Err(format!("NULL for the column {}, which is NOT NULL", call.text));
        }
        Ok(std::sync::Arc::clone(&call.args[0]))
    })
    .text(column)
    .fallible(true);
    Typed::new(function.call(vec![value.expr]), ty, value.pos)
}
