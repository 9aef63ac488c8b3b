//! `JSON_VALUE`, `JSON_QUERY`, `JSON_EXISTS` and `IS JSON`.
//!
//! The first three take the document, the path, and the texts that stand for an empty result and for an error.

use super::Json;
use super::path::Path;
use crate::functions::nested::Lists;
use crate::functions::{Call, Evaluated, cast, string_at, strings, try_text};
use arrow::array::{Array, BooleanArray, StringArray};
use arrow::datatypes::DataType;
use std::sync::Arc;

// The places of the clauses in `params`.
const ERROR_ON_EMPTY: usize = 0;
const ERROR_ON_ERROR: usize = 1;
const WRAPS: usize = 2;
const WRAPS_NO_ARRAY: usize = 3;

/// Of each row what `take` makes of the value at the path; it gives `None` for a value that is not `wanted`.
fn texts(
    call: &Call<'_>,
    wanted: &str,
    take: impl Fn(Json<'_>) -> Option<Result<String, String>>,
) -> Evaluated {
    let mut last: Option<(&str, Result<Path, String>)> = None;
    try_text(call, |row| {
        let (document, text) = (string_at(&call.args[0], row)?, string_at(&call.args[1], row)?);
        last.take_if(|(known, _)| *known != text);
        let (_, path) = last.get_or_insert_with(|| (text, Path::parse(text)));
        let nothing = || format!("the JSON has no {wanted} at '{text}'");
        let outcome = path.as_ref().map_err(String::clone).and_then(|path| {
            let found = match Json::parse(document) {
                Err(_) if path.lax => None,
                document => path.find(document?)?,
            };
            match found.and_then(|found| take(Json(&found))) {
                None if !path.lax => Err(nothing()),
                taken => taken.transpose(),
            }
        });
        match outcome {
            Ok(Some(text)) => Some(Ok(text)),
            Ok(None) => instead(call, row, ERROR_ON_EMPTY, nothing()),
            Err(reason) => instead(call, row, ERROR_ON_ERROR, reason),
        }
    })
}

/// What ON EMPTY or ON ERROR says.
fn instead(call: &Call<'_>, row: usize, clause: usize, reason: String) -> Option<Result<String, String>> {
    if call.params[clause] == 1 {
        return Some(Err(reason));
    }
    string_at(&call.args[2 + clause], row).map(|text| Ok(text.to_owned()))
}

pub(crate) fn value(call: &Call<'_>) -> Evaluated {
    let texts = texts(call, "scalar", |found| found.is_scalar().then(|| found.text()))?;
    let values = cast::convert(&texts, call.result, true, call.zone)?;
    if values.null_count() == texts.null_count() {
        return Ok(values);
    }
    let mended = try_text(call, |row| match string_at(&texts, row)? {
        text if values.is_valid(row) => Some(Ok(text.to_owned())),
        text => instead(
            call,
            row,
            ERROR_ON_ERROR,
            format!("'{text}' is no {}", crate::types::name(call.result)),
        ),
    })?;
    cast::convert(&mended, call.result, false, call.zone)
}

pub(crate) fn exists(call: &Call<'_>) -> Evaluated {
    cast::convert(
        &texts(call, "value", |_| Some(Ok("TRUE".into())))?,
        call.result,
        false,
        call.zone,
    )
}

pub(crate) fn query(call: &Call<'_>) -> Evaluated {
    let as_text = *call.result == DataType::Utf8;
    let texts = texts(call, if as_text { "array or object" } else { "array" }, |found| {
        if call.params[WRAPS] == 1 && !(call.params[WRAPS_NO_ARRAY] == 1 && found.is_array()) {
            return Some(found.written(0).map(|text| format!("[{text}]")));
        }
        (found.is_array() || (as_text && found.is_object())).then(|| found.written(0))
    })?;
    if as_text {
        return Ok(texts);
    }
    let rows: Vec<_> = strings(&texts)
        .iter()
        .map(|text| Some(Json(text?).children()))
        .collect();
    let lengths: Vec<_> = rows.iter().map(|row| row.as_ref().map(Vec::len)).collect();
    let elements = rows
        .iter()
        .flatten()
        .flatten()
        .map(|e| (!e.is_null()).then(|| e.text()).transpose());
    Lists::new(&lengths, Arc::new(elements.collect::<Result<StringArray, _>>()?)).arrays(call.result)
}

/// `text` is the kind. NULL is no JSON.
pub(crate) fn is_json(call: &Call<'_>) -> Evaluated {
    let is_kind = |value: Json<'_>| match call.text {
        "OBJECT" => value.is_object(),
        "ARRAY" => value.is_array(),
        "SCALAR" => value.is_scalar(),
        _ => true,
    };
    let all = strings(&call.args[0])
        .iter()
        .map(|text| Some(text.is_some_and(|text| Json::parse(text).is_ok_and(is_kind))));
    Ok(Arc::new(all.collect::<BooleanArray>()))
}
