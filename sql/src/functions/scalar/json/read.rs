//! `JSON_VALUE`, `JSON_QUERY`, `JSON_EXISTS` and `IS JSON`.
//!
//! The first three take the document, the path, and the defaults for ON EMPTY and ON ERROR.

use super::path::JsonPath;
use super::value::Json;
use crate::functions::nested::Lists;
use crate::functions::{FunctionError, Invocation, KernelResult, cast, string_at, strings, try_text};
use arrow::array::{Array, ArrayRef, BooleanArray, StringArray};
use arrow::datatypes::DataType;
use std::sync::Arc;

/// The clauses of `JSON_VALUE`, `JSON_QUERY` and `JSON_EXISTS` that are not arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct QueryClauses {
    pub error_on_empty: bool,
    pub error_on_error: bool,
    pub wrapper: ArrayWrapper,
}

/// Whether `JSON_QUERY` wraps its result in an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ArrayWrapper {
    Without,
    /// Unless the result is an array.
    Conditional,
    Unconditional,
}

/// What `IS JSON` tests for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum JsonKind {
    Value,
    Scalar,
    Array,
    Object,
}

/// Applies `take` to the value at the path of each row. `take` returns `None` for a value that is not what `wanted` names.
fn texts(
    call: &Invocation<'_>,
    clauses: &QueryClauses,
    wanted: &str,
    take: impl Fn(Json<'_>) -> Option<Result<String, FunctionError>>,
) -> KernelResult {
    let mut cache = None;
    try_text(call, |row| {
        let document = string_at(&call.args[0], row)?;
        let text = string_at(&call.args[1], row)?;
        let nothing = || FunctionError::InvalidArgument(format!("the JSON has no {wanted} at '{text}'"));
        let outcome = cached_path(&mut cache, text).and_then(|path| {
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
            Ok(None) => clauses.on_empty(call, row, nothing()),
            Err(error) => clauses.on_error(call, row, error),
        }
    })
}

/// Parses a path unless it is the previous row's.
fn cached_path<'c, 't>(
    cache: &'c mut Option<(&'t str, JsonPath)>,
    text: &'t str,
) -> Result<&'c JsonPath, FunctionError> {
    cache.take_if(|(known, _)| *known != text);
    let (_, path) = match cache {
        Some(cached) => cached,
        None => cache.insert((text, JsonPath::parse(text)?)),
    };
    Ok(path)
}

impl QueryClauses {
    fn on_empty(
        self,
        call: &Invocation<'_>,
        row: usize,
        error: FunctionError,
    ) -> Option<Result<String, FunctionError>> {
        fallback(&call.args[2], row, self.error_on_empty.then_some(error))
    }

    fn on_error(
        self,
        call: &Invocation<'_>,
        row: usize,
        error: FunctionError,
    ) -> Option<Result<String, FunctionError>> {
        fallback(&call.args[3], row, self.error_on_error.then_some(error))
    }
}

/// The error if there is one, and otherwise the row's default.
fn fallback(
    defaults: &ArrayRef,
    row: usize,
    error: Option<FunctionError>,
) -> Option<Result<String, FunctionError>> {
    match error {
        Some(error) => Some(Err(error)),
        None => string_at(defaults, row).map(|text| Ok(text.to_owned())),
    }
}

pub(super) fn value(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    let texts = texts(call, clauses, "scalar", |found| {
        found.is_scalar().then(|| found.text())
    })?;
    let values = cast::convert(&texts, call.result, true, call.zone)?;
    if values.null_count() == texts.null_count() {
        return Ok(values);
    }
    let replaced = try_text(call, |row| match string_at(&texts, row)? {
        text if values.is_valid(row) => Some(Ok(text.to_owned())),
        text => clauses.on_error(
            call,
            row,
            FunctionError::InvalidArgument(format!(
                "cannot cast '{text}' to {}",
                crate::types::name(call.result)
            )),
        ),
    })?;
    cast::convert(&replaced, call.result, false, call.zone)
}

pub(super) fn exists(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    cast::convert(
        &texts(call, clauses, "value", |_| Some(Ok("TRUE".into())))?,
        call.result,
        false,
        call.zone,
    )
}

pub(super) fn query(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    let as_text = *call.result == DataType::Utf8;
    let texts = texts(
        call,
        clauses,
        if as_text { "array or object" } else { "array" },
        |found| {
            let wraps = match clauses.wrapper {
                ArrayWrapper::Without => false,
                ArrayWrapper::Conditional => !found.is_array(),
                ArrayWrapper::Unconditional => true,
            };
            if wraps {
                return Some(found.written(0).map(|text| format!("[{text}]")));
            }
            (found.is_array() || (as_text && found.is_object())).then(|| found.written(0))
        },
    )?;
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

/// FALSE for NULL.
pub(super) fn is_json(call: &Invocation<'_>, kind: &JsonKind) -> KernelResult {
    let is_kind = |value: Json<'_>| match kind {
        JsonKind::Object => value.is_object(),
        JsonKind::Array => value.is_array(),
        JsonKind::Scalar => value.is_scalar(),
        JsonKind::Value => true,
    };
    let all = strings(&call.args[0])
        .iter()
        .map(|text| Some(text.is_some_and(|text| Json::parse(text).is_ok_and(is_kind))));
    Ok(Arc::new(all.collect::<BooleanArray>()))
}
