//! Functions that create and read a `VARIANT`.

use crate::error::{PlanError, Result};
use crate::registry::{Category, FunctionCall, generic};
use crate::scalar::json::binding::string;
use crate::types;
use crate::typing::{self, Typed};
use crate::{BoundFunction, FunctionError, Invocation, Kernel, KernelResult, long_at, nested, string_at};
use arrow::array::{Array, ArrayRef, AsArray, StringBuilder};
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use holdfast_dataflow::variant::{self, DuplicateKeys, VariantParser};

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Variant functions",
    functions: &[
        generic("PARSE_JSON", "PARSE_JSON(json STRING [, allow_duplicate_keys BOOLEAN])", |call| bind(call, |c| parse(c, false)))
            .fallible()
            .doc("Parses JSON into a VARIANT, and fails if it is invalid. A key that appears twice is invalid, unless \
                  `allow_duplicate_keys` is TRUE.")
            .example(r#"PARSE_JSON('{"b": [1, 2], "a": 0}')['b'][2]"#, "2"),
        generic("TRY_PARSE_JSON", "TRY_PARSE_JSON(json STRING [, allow_duplicate_keys BOOLEAN])", |call| {
            bind(call, |c| parse(c, true))
        })
            .doc("Like `PARSE_JSON`, but returns NULL for invalid JSON.")
            .example("TRY_PARSE_JSON('[1,')", "NULL"),
    ],
};

fn bind(call: &FunctionCall, kernel: Kernel) -> Result<Typed> {
    call.check_count(1..=2)?;
    let text = string(&call.args[0], &format!("the argument of {}", call.name))?;
    let allows_duplicates = match call.args.get(1) {
        Some(flag) => typing::boolean(flag.clone(), "allow_duplicate_keys")?,
        None => Typed::literal(ScalarValue::from(false), call.pos),
    };
    let function = call.function(variant::data_type(), kernel);
    Ok(Typed::call(function, vec![text, allows_duplicates], call.pos))
}

fn parse(call: &Invocation<'_>, is_try: bool) -> KernelResult {
    let mut parser = VariantParser::default();
    let mut out = StringBuilder::new();
    for (row, allows_duplicates) in call.args[1].as_boolean().iter().enumerate() {
        let duplicates = match allows_duplicates {
            Some(true) => DuplicateKeys::KeepLast,
            _ => DuplicateKeys::Fail,
        };
        let parsed = match string_at(&call.args[0], row) {
            Some(text) => parser.parse(text, duplicates).map(Some),
            None => Ok(None),
        };
        match parsed {
            Err(error) if !is_try => {
                return Err(FunctionError::InvalidArgument(format!(
                    "{error}; TRY_PARSE_JSON returns NULL instead"
                )));
            }
            parsed => out.append_option(parsed.ok().flatten()),
        }
    }
    Ok(variant::from_texts(out.finish()))
}

/// `variant['key']` and `variant[n]`
pub(crate) fn bind_item(of: Typed, index: Typed) -> Result<Typed> {
    let pos = of.pos;
    let index = match &index.ty {
        DataType::Utf8 => index,
        ty if types::is_integer(ty) => typing::coerce_atomic(index, &DataType::Int64)?,
        ty => {
            let message = format!(
                "[] of a VARIANT requires a STRING or an integer, not {}",
                types::name(ty)
            );
            return Err(PlanError::new(index.pos, message));
        }
    };
    let function = BoundFunction::new("[]", variant::data_type(), item).fallible(true);
    Ok(Typed::call(function, vec![of, index], pos))
}

/// NULL for a missing key or index. As in Flink, a value of another kind fails.
fn item(call: &Invocation<'_>) -> KernelResult {
    let (variants, indexes) = (&call.args[0], &call.args[1]);
    let texts = variant::texts(variants);
    let is_key = *indexes.data_type() == DataType::Utf8;
    let (opening, kind) = if is_key { ('{', "object") } else { ('[', "array") };
    let mut out = StringBuilder::new();
    for row in 0..call.rows {
        if variants.is_null(row) || indexes.is_null(row) {
            out.append_null();
            continue;
        }
        let json = texts.value(row);
        if !json.starts_with(opening) {
            let start: String = json.chars().take(40).collect();
            return Err(FunctionError::InvalidArgument(format!(
                "the VARIANT {start} is not an {kind}; test it with CAST(... AS STRING) IS JSON {}",
                kind.to_uppercase()
            )));
        }
        out.append_option(match is_key {
            true => string_at(indexes, row).and_then(|key| variant::member(json, key)),
            false => long_at(indexes, row)
                .and_then(|n| usize::try_from(n).ok()?.checked_sub(1))
                .and_then(|index| variant::element(json, index)),
        });
    }
    Ok(variant::from_texts(out.finish()))
}

/// Variants as JSON, which is also their cast to STRING.
pub(crate) fn to_json(variants: &ArrayRef) -> KernelResult {
    nested::field(variants, 0)
}
