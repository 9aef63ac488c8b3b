//! `JSON_VALUE`, `JSON_QUERY`, `JSON_EXISTS` and `IS JSON`.
//!
//! The first three take the document, the path, and the defaults for ON EMPTY and ON ERROR.

use super::index::IndexedDocuments;
use super::path::{JsonPath, PathMatch, PathSearch};
use super::value::{Json, JsonBuffers};
use crate::nested::Lists;
use crate::prepared::PreparedArgument;
use crate::text_column::{try_write_text, value_at};
use crate::{FunctionError, Invocation, KernelResult, cast, string_at, strings};
use arrow::array::{Array, ArrayRef, BooleanArray};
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

/// Lets `take` append the value at the path of each row. `take` returns false for a value that is not what `wanted` names.
fn texts<'a>(
    call: &Invocation<'a>,
    clauses: &QueryClauses,
    wanted: &str,
    take: impl Fn(&mut PathSearch<'a>, PathMatch<'a>, &mut String) -> Result<bool, FunctionError>,
) -> KernelResult {
    let documents = IndexedDocuments::of(&call.args[0]);
    let mut paths = PreparedArgument::new(&call.args[1]);
    let mut search = PathSearch::default();
    try_write_text(call.rows, |row, out| {
        let document = value_at(documents.texts, row)?;
        let path = match paths.try_get(row, JsonPath::parse)? {
            Ok(path) => path,
            Err(error) => return clauses.on_error(call, row, || error, out),
        };
        let found = match documents.index(row) {
            Some(index) => search.find_indexed(path, index),
            None => match Json::parse(document) {
                Err(_) if path.lax => Ok(None),
                document => document.and_then(|document| search.find(path, document)),
            },
        };
        let nothing = || {
            let path = string_at(&call.args[1], row).unwrap_or_default();
            FunctionError::InvalidArgument(format!("the JSON has no {wanted} at '{path}'"))
        };
        let start = out.len();
        match found.and_then(|found| found.map_or(Ok(false), |found| take(&mut search, found, out))) {
            Ok(true) => Some(Ok(())),
            Ok(false) if path.lax => fallback(&call.args[2], row, clauses.error_on_empty.then(nothing), out),
            Ok(false) => clauses.on_error(call, row, nothing, out),
            Err(error) => {
                out.truncate(start);
                clauses.on_error(call, row, || error, out)
            }
        }
    })
}

impl QueryClauses {
    fn on_error(
        self,
        call: &Invocation<'_>,
        row: usize,
        error: impl FnOnce() -> FunctionError,
        out: &mut String,
    ) -> Option<Result<(), FunctionError>> {
        fallback(&call.args[3], row, self.error_on_error.then(error), out)
    }
}

/// Returns the error if there is one, and otherwise appends the row's default.
fn fallback(
    defaults: &ArrayRef,
    row: usize,
    error: Option<FunctionError>,
    out: &mut String,
) -> Option<Result<(), FunctionError>> {
    match error {
        Some(error) => Some(Err(error)),
        None => string_at(defaults, row).map(|text| out.push_str(text)).map(Ok),
    }
}

pub(super) fn value(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    let texts = texts(call, clauses, "scalar", |search, found, out| {
        match found {
            PathMatch::Value(value) if value.is_scalar() => search.buffers.write_text(value, out)?,
            PathMatch::Count(_) => search.write(found, out)?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    let values = cast::convert(&texts, call.result, true, call.zone)?;
    if values.null_count() == texts.null_count() {
        return Ok(values);
    }
    let ty = crate::types::name(call.result);
    let replaced = try_write_text(call.rows, |row, out| {
        let text = string_at(&texts, row)?;
        if values.is_null(row) {
            let error = || FunctionError::InvalidArgument(format!("cannot cast '{text}' to {ty}"));
            return clauses.on_error(call, row, error, out);
        }
        out.push_str(text);
        Some(Ok(()))
    })?;
    cast::convert(&replaced, call.result, false, call.zone)
}

pub(super) fn exists(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    let texts = texts(call, clauses, "value", |_, _, out| {
        out.push_str("TRUE");
        Ok(true)
    })?;
    cast::convert(&texts, call.result, false, call.zone)
}

pub(super) fn query(call: &Invocation<'_>, clauses: &QueryClauses) -> KernelResult {
    let as_text = *call.result == DataType::Utf8;
    let wanted = if as_text { "array or object" } else { "array" };
    let texts = texts(call, clauses, wanted, |search, found, out| {
        let wraps = match clauses.wrapper {
            ArrayWrapper::Without => false,
            ArrayWrapper::Conditional => !found.is_array(),
            ArrayWrapper::Unconditional => true,
        };
        let is_wanted = wraps || found.is_array() || (as_text && found.is_object());
        if is_wanted {
            out.extend(wraps.then_some('['));
            search.write(found, out)?;
            out.extend(wraps.then_some(']'));
        }
        Ok(is_wanted)
    })?;
    if as_text {
        return Ok(texts);
    }
    let mut buffers = JsonBuffers::default();
    let mut elements = Vec::new();
    let lengths: Vec<_> = strings(&texts)
        .iter()
        .map(|text| Some(buffers.children(Json(text?), &mut elements).len()))
        .collect();
    let values = try_write_text(elements.len(), |i, out| {
        (!elements[i].is_null()).then(|| buffers.write_text(elements[i], out))
    })?;
    Lists::new(&lengths, values).arrays(call.result)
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
