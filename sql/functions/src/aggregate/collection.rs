//! Aggregates that collect the values of a group. Each is a function of the array that ARRAY_AGG returns.

use super::AggregateSite;
use crate::error::{PlanError, Result};
use crate::identities::Identities;
use crate::nested::{self, Lists};
use crate::registry::{Category, aggregate};
use crate::scalar::json::binding::{constructor, serialized, string};
use crate::scalar::json::write::{OnNull, braces, brackets};
use crate::text_column::{value_at, write_joined, write_text};
use crate::typing::{self, Typed};
use crate::{FunctionError, Invocation, KernelResult, string_at, strings};
use arrow::array::{Array, Int32Array};
use arrow::datatypes::DataType;
use holdfast_dataflow::operator::AggregateFunction;
use std::collections::BTreeMap;
use std::sync::Arc;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Collecting aggregate functions",
    functions: &[
        aggregate("ARRAY_AGG", "ARRAY_AGG(value [IGNORE NULLS])", |site| site.unary(AggregateFunction::List))
            .keeping_nulls()
            .doc("Returns the values as an array in the order of their arrival, by default with NULLs.")
            .example("ARRAY_AGG(n)", "[1, 4, 7]"),
        aggregate("LISTAGG", "LISTAGG(text [, separator])", bind_listagg)
            .doc("Concatenates the strings with a constant separator (default `,`).")
            .example("LISTAGG(s, '-')", "a-b-b"),
        aggregate("COLLECT", "COLLECT(value)", bind_collect)
            .doc("Returns a MULTISET, which maps each value to its number of occurrences.")
            .example("COLLECT(s)", "{a=1, b=2}"),
        aggregate("JSON_ARRAYAGG", "JSON_ARRAYAGG(value [{NULL | ABSENT} ON NULL])", bind_json_array)
            .doc("Builds a JSON array of the values; the default is ABSENT ON NULL.")
            .example("JSON_ARRAYAGG(n)", "[1,4,7]"),
        aggregate("JSON_OBJECTAGG", "JSON_OBJECTAGG([KEY] key VALUE value [{NULL | ABSENT} ON NULL])", bind_json_object)
            .doc("Builds a JSON object of the pairs; the default is NULL ON NULL.")
            .example("JSON_OBJECTAGG(KEY CAST(n AS STRING) VALUE s)", r#"{"1":"a","4":"b","7":"b"}"#),
    ],
};

fn bind_listagg(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let pos = site.call.pos;
    let (value, separator) = if site.argument_count == 2 {
        let values = site.values()?;
        let not_constant =
            || PlanError::new(values[1].pos, "the separator of LISTAGG must be a string literal");
        (
            values[0].clone(),
            values[1].as_text().ok_or_else(not_constant)?.to_owned(),
        )
    } else {
        (site.value()?, ",".to_owned())
    };
    let list = site.list_of(typing::as_text(value, "LISTAGG")?)?;
    let args = vec![list, Typed::literal(separator.into(), pos)];
    Ok(Typed::call(site.call.function(DataType::Utf8, join), args, pos))
}

fn bind_collect(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let value = site.value()?;
    let result = holdfast_dataflow::nested::map(value.ty.clone(), DataType::Int32);
    let list = site.list_of(value)?;
    Ok(Typed::call(
        site.call.function(result, multiset),
        vec![list],
        site.call.pos,
    ))
}

/// The parser has made the ON NULL clause the last argument.
fn bind_json_array(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let call = site.call;
    let [value, on_null]: [Typed; 2] = site.values()?.try_into().map_err(|_| call.wrong_count())?;
    let list = site.list_of(serialized(&value)?)?;
    Ok(Typed::call(
        constructor(call.name, json_array, &on_null),
        vec![list],
        call.pos,
    ))
}

fn bind_json_object(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let call = site.call;
    let [key, value, on_null]: [Typed; 3] = site.values()?.try_into().map_err(|_| call.wrong_count())?;
    let member = vec![string(&key, "a key of JSON_OBJECTAGG")?, serialized(&value)?];
    let list = site.list_of(typing::nested::row(member, call.pos)?)?;
    let function = constructor(call.name, json_object, &on_null).fallible(true);
    Ok(Typed::call(function, vec![list], call.pos))
}

fn join(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let (texts, separators) = (strings(&lists.values), strings(&call.args[1]));
    write_text(call.rows, |row, out| {
        let mut parts = lists.range(row)?.filter_map(|i| value_at(texts, i)).peekable();
        parts.peek()?;
        write_joined(parts, value_at(separators, row)?, out);
        Some(())
    })
}

/// `COLLECT`: each value that is not NULL with its count.
fn multiset(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let identities = Identities::of(&lists.values)?;
    let (mut lengths, mut indexes, mut counts) = (Vec::new(), Vec::new(), Vec::new());
    for range in lists.ranges() {
        // In one order, whatever that of the rows was: equal multisets are equal maps.
        let mut counted = BTreeMap::new();
        for index in range
            .unwrap_or_default()
            .filter(|index| lists.values.is_valid(*index))
        {
            counted.entry(&identities[index]).or_insert((index, 0)).1 += 1;
        }
        lengths.push(Some(counted.len()));
        for (index, count) in counted.into_values() {
            indexes.push(Some(index));
            counts.push(count);
        }
    }
    let values = Lists::new(&lengths, nested::pick(&lists.values, indexes.into_iter())?);
    values.maps(&(Arc::new(Int32Array::from(counts)) as _), call.result)
}

/// `JSON_ARRAYAGG` of values that are JSON already.
fn json_array(call: &Invocation<'_>, on_null: &OnNull) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let value = |index| on_null.value(&lists.values, index);
    write_text(call.rows, |row, out| {
        brackets(lists.range(row).unwrap_or_default().filter_map(value), out);
        Some(())
    })
}

/// `JSON_OBJECTAGG` of ROWs of a key and such a value. For equal keys the last value wins.
fn json_object(call: &Invocation<'_>, on_null: &OnNull) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let (keys, values) = lists.entries();
    if keys.null_count() > 0 {
        return Err(FunctionError::InvalidArgument(
            "a key of JSON_OBJECTAGG is NULL; exclude such rows with FILTER or WHERE".into(),
        ));
    }
    let member = |index| string_at(keys, index).zip(on_null.value(values, index));
    let mut members = Vec::new();
    write_text(call.rows, |row, out| {
        members.extend(lists.range(row).unwrap_or_default().filter_map(member));
        braces(&mut members, out);
        Some(())
    })
}
