//! JSON functions.

pub(crate) mod binding;
mod index;
mod path;
mod read;
mod value;
pub(crate) mod write;

use super::string::kernels::write_each;
use crate::BoundFunction;
use crate::registry::{Category, generic, kernel};
use crate::signature::{ArgDef, ArgType, Returns, arg};
use datafusion_expr::Expr;

const TEXT: ArgDef = arg("text", ArgType::OnlyText);

/// Whether an expression is a call of `JSON_VALUE`, `JSON_QUERY` or `JSON_EXISTS`.
pub fn is_path_call(expr: &Expr) -> bool {
    BoundFunction::of(expr).is_some_and(|function| function.parameters::<read::QueryClauses>().is_some())
}

/// Such a call with the parsing of its document as a subexpression, which calls with other paths can share. Any other
/// expression is returned unchanged.
pub fn with_indexed_document(mut expr: Expr) -> Expr {
    if is_path_call(&expr)
        && let Expr::ScalarFunction(call) = &mut expr
    {
        call.args[0] = index::indexed(std::mem::take(&mut call.args[0]));
    }
    expr
}

/// As in Flink, only the text up to the second quote must be valid JSON: further quotes need no escape.
fn unquote(text: &str, out: &mut String) {
    let start = out.len();
    let inner = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let inner =
        inner.filter(|inner| inner.bytes().all(|byte| byte >= b' ') && value::Json::parse(text).is_ok());
    if inner.and_then(|inner| value::unescape(inner, out)).is_none() {
        out.truncate(start);
        out.push_str(text);
    }
}

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "JSON functions",
    functions: &[
        generic("IS JSON", "text IS [NOT] JSON [VALUE | SCALAR | ARRAY | OBJECT]", binding::is_json)
            .doc("Returns whether a string is valid JSON of the given kind.")
            .example("'[1, 2]' IS JSON ARRAY", "TRUE"),
        generic("JSON_EXISTS", "JSON_EXISTS(json, path [{TRUE | FALSE | UNKNOWN | ERROR} ON ERROR])", binding::json_exists)
            .doc("Returns whether the path finds a value.")
            .example(r#"JSON_EXISTS('{"a": true}', '$.a')"#, "TRUE"),
        generic(
            "JSON_VALUE",
            "JSON_VALUE(json, path [RETURNING type] [{NULL | ERROR | DEFAULT value} ON {EMPTY | ERROR}]...)",
            binding::json_value,
        )
            .doc("Returns the scalar at the path, by default as STRING.")
            .example(r#"JSON_VALUE('{"a": {"b": 5}}', '$.a.b' RETURNING INT)"#, "5"),
        generic(
            "JSON_QUERY",
            "JSON_QUERY(json, path [RETURNING type] [{WITHOUT | WITH [CONDITIONAL | UNCONDITIONAL]} ARRAY WRAPPER] \
             [{NULL | EMPTY ARRAY | EMPTY OBJECT | ERROR} ON {EMPTY | ERROR}]...)",
            binding::json_query,
        )
            .doc("Returns the array or object at the path, as STRING or as `ARRAY<STRING>`.")
            .example(r#"JSON_QUERY('{"a": {"b": 1}}', '$.a')"#, r#"{"b":1}"#),
        generic("JSON_OBJECT", "JSON_OBJECT([KEY] key VALUE value, ... [{NULL | ABSENT} ON NULL])", binding::json_object)
            .doc("Builds a JSON object; the default is NULL ON NULL.")
            .example("JSON_OBJECT('id' VALUE 1, 'name' VALUE 'a')", r#"{"id":1,"name":"a"}"#),
        generic("JSON_ARRAY", "JSON_ARRAY(value, ... [{NULL | ABSENT} ON NULL])", binding::json_array)
            .doc("Builds a JSON array; the default is ABSENT ON NULL.")
            .example("JSON_ARRAY(1, 'a')", r#"[1,"a"]"#),
        generic("JSON_STRING", "JSON_STRING(value)", binding::json_string)
            .doc("Serializes a value as JSON.")
            .example("JSON_STRING(ARRAY[1, 2])", "[1,2]"),
        kernel("JSON", &[TEXT], Returns::Text, write::json)
            .fallible()
            .doc("Marks a string as JSON, so that `JSON_OBJECT` and `JSON_ARRAY` do not quote it.")
            .example("JSON_OBJECT('a' VALUE JSON('[1, 2]'))", r#"{"a":[1,2]}"#),
        kernel("JSON_QUOTE", &[TEXT], Returns::Text, |c| write_each(c, write::quoted_ascii))
            .doc("Quotes and escapes a string as a JSON string.")
            .example("JSON_QUOTE('abc')", r#""abc""#),
        kernel("JSON_UNQUOTE", &[TEXT], Returns::Text, |c| write_each(c, unquote))
            .doc("Unquotes a JSON string, and returns any other text unchanged.")
            .example(r#"JSON_UNQUOTE('"abc"')"#, "abc"),
    ],
};
