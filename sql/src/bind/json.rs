//! The JSON functions, with their clauses as `parse/json.rs` makes them arguments.

use super::{Typed, operator};
use crate::error::{PlanError, Pos, Result};
use crate::functions::json::{path::Path, read, write};
use crate::functions::{Eval, Native};
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use holdfast_dataflow::nested;

/// The functions of this file.
pub(crate) const NAMES: &[&str] = &[
    "JSON_VALUE",
    "JSON_QUERY",
    "JSON_EXISTS",
    "JSON_OBJECT",
    "JSON_ARRAY",
    "JSON_STRING",
    "IS JSON",
];

/// Binds a call of one of them.
pub(super) fn bind(name: &str, args: &[Typed], pos: Pos) -> Result<Typed> {
    match (name, args, <&[Typed; 8]>::try_from(args)) {
        ("JSON_VALUE", _, Ok(args)) => query("JSON_VALUE", read::value, args, pos),
        ("JSON_QUERY", _, Ok(args)) => query("JSON_QUERY", read::query, args, pos),
        ("JSON_EXISTS", _, Ok(args)) => query("JSON_EXISTS", read::exists, args, pos),
        ("JSON_STRING", [value], _) => written(value),
        ("JSON_ARRAY", [values @ .., nulls], _) => {
            let values = values.iter().map(written).collect::<Result<_>>()?;
            Ok(Typed::call(
                constructor("JSON_ARRAY", write::array, nulls),
                values,
                pos,
            ))
        }
        ("JSON_OBJECT", [pairs @ .., nulls], _) if pairs.len().is_multiple_of(2) => {
            let pairs = pairs
                .chunks(2)
                .flat_map(|pair| [text(&pair[0], "a key of JSON_OBJECT"), written(&pair[1])]);
            Ok(Typed::call(
                constructor("JSON_OBJECT", write::object, nulls).fallible(true),
                pairs.collect::<Result<_>>()?,
                pos,
            ))
        }
        ("IS JSON", [value, kind], _) => {
            let function = Native::new("IS_JSON", DataType::Boolean, read::is_json).text(word(kind));
            Ok(Typed::call(
                function,
                vec![text(value, "the operand of IS JSON")?],
                pos,
            ))
        }
        _ => Err(PlanError::new(
            pos,
            format!("{name} does not take {} arguments", args.len()),
        )),
    }
}

fn word(arg: &Typed) -> &str {
    arg.as_text().unwrap_or_default()
}

pub(super) fn text(arg: &Typed, what: &str) -> Result<Typed> {
    if !types::implicit(&arg.ty, &DataType::Utf8) {
        return Err(PlanError::new(
            arg.pos,
            format!("{what} is a STRING, not {}", types::name(&arg.ty)),
        ));
    }
    operator::coerce(arg.clone(), &DataType::Utf8)
}

pub(super) fn constructor(name: &'static str, eval: Eval, nulls: &Typed) -> Native {
    Native::new(name, DataType::Utf8, eval)
        .params(vec![i64::from(word(nulls) == "NULL")])
        .text(format!("{} ON NULL", word(nulls)))
}

/// A value as JSON. The result of a constructor that stands right there is JSON already; any other STRING is quoted.
pub(super) fn written(value: &Typed) -> Result<Typed> {
    if types::is_interval(&value.ty) {
        return Err(PlanError::new(value.pos, "an INTERVAL has no form in JSON"));
    }
    if Native::of(&value.expr).is_some_and(|f| matches!(f.name, "JSON_OBJECT" | "JSON_ARRAY" | "JSON")) {
        return Ok(value.clone());
    }
    let function = Native::new("JSON_STRING", DataType::Utf8, |c| write::values(&c.args[0]));
    Ok(Typed::call(function, vec![value.clone()], value.pos))
}

fn query(name: &'static str, eval: Eval, args: &[Typed; 8], pos: Pos) -> Result<Typed> {
    let [
        document,
        path,
        result,
        wrapper,
        on_empty,
        if_empty,
        on_error,
        if_error,
    ] = args;
    let ty = &result.ty;
    let possible = match name {
        "JSON_QUERY" => [DataType::Utf8, nested::array(DataType::Utf8)].contains(ty),
        _ => matches!(ty, DataType::Utf8 | DataType::Boolean) || types::is_numeric(ty),
    };
    if !possible {
        return Err(PlanError::new(
            pos,
            format!("{name} cannot return {}: CAST its STRING", types::name(ty)),
        ));
    }
    if let Some(text) = path.as_text() {
        Path::parse(text).map_err(|reason| PlanError::new(path.pos, reason))?;
    }
    // What stands for an empty result or an error is evaluated as the text that a document might have had.
    let instead = |behaviour: &Typed, value: &Typed| {
        let text = match word(behaviour) {
            "EMPTY ARRAY" => "[]",
            "EMPTY OBJECT" => "{}",
            truth @ ("TRUE" | "FALSE") => truth,
            _ => return operator::as_text(value.clone(), "DEFAULT"),
        };
        Ok(Typed::literal(ScalarValue::from(text), pos))
    };
    let args = vec![
        text(document, &format!("the document of {name}"))?,
        text(path, &format!("the path of {name}"))?,
        instead(on_empty, if_empty)?,
        instead(on_error, if_error)?,
    ];
    let flags = [
        (word(on_empty) == "ERROR", " ERROR ON EMPTY"),
        (word(on_error) == "ERROR", " ERROR ON ERROR"),
        (word(wrapper) != "WITHOUT", " WITH WRAPPER"),
        (word(wrapper) == "WITH CONDITIONAL", " CONDITIONAL"),
    ];
    let clauses: String = flags.iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
    let function = Native::new(name, ty.clone(), eval)
        .params(flags.iter().map(|flag| i64::from(flag.0)).collect())
        .text(format!("RETURNING {}{clauses}", types::name(ty)))
        .fallible(true);
    Ok(Typed::call(function, args, pos))
}
