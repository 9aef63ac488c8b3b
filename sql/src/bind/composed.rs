//! Aggregates that workers do not know: each is a function of those that they do.

use super::aggregate::Rows;
use super::{Typed, json, nested, operator};
use crate::error::{PlanError, Pos, Result};
use crate::functions::{Call, Evaluated, Native, listed};
use crate::types::{self, SqlType};
use arrow::array::{Array, AsArray, BinaryArray, Float64Array, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion_expr::lit;
use holdfast_dataflow::operator::AggregateFunction;
use std::sync::Arc;

/// `LISTAGG(text [, separator])`: the list of values, joined.
pub(super) fn listagg(rows: &Rows, value: Typed, separator: Option<&Typed>) -> Result<Typed> {
    let separator = match separator {
        None => ",",
        Some(given) => given
            .as_text()
            .ok_or_else(|| PlanError::new(given.pos, "the separator of LISTAGG is a text in quotes"))?,
    };
    let list = rows.aggregate(
        AggregateFunction::List,
        Some(operator::as_text(value, "LISTAGG")?),
    )?;
    let joined = Native::new("LISTAGG", DataType::Utf8, join).call(vec![list.expr, lit(separator)]);
    Ok(Typed::new(joined, DataType::Utf8, rows.pos))
}

fn join(call: &Call<'_>) -> Evaluated {
    let lists = call.args[0].as_list::<i32>().iter();
    let joined = lists
        .zip(call.args[1].as_string::<i32>())
        .map(|(list, separator)| {
            let (list, separator) = (list?, separator?);
            let texts: Vec<&str> = list.as_string::<i32>().iter().flatten().collect();
            (!texts.is_empty()).then(|| texts.join(separator))
        });
    Ok(Arc::new(joined.collect::<StringArray>()))
}

/// `COLLECT(value)`. A MULTISET is a map from its values to their numbers.
pub(super) fn collect(rows: &Rows, value: Typed) -> Result<Typed> {
    let ty = holdfast_dataflow::nested::map(value.ty.clone(), DataType::Int32);
    let list = rows.aggregate(AggregateFunction::List, Some(value))?;
    Ok(Typed::call(
        Native::new("COLLECT", ty, listed::multiset),
        vec![list],
        rows.pos,
    ))
}

/// `JSON_ARRAYAGG(value)` and `JSON_OBJECTAGG(key VALUE value)`. The last argument says what becomes of NULLs.
pub(super) fn json(rows: &Rows, name: &str, args: &[Typed]) -> Result<Typed> {
    let (function, element) = match (name, args) {
        ("JSON_ARRAYAGG", [value, nulls]) => (
            json::constructor("JSON_ARRAYAGG", listed::json_array, nulls),
            json::written(value)?,
        ),
        ("JSON_OBJECTAGG", [key, value, nulls]) => {
            let member = vec![json::text(key, "a key of JSON_OBJECTAGG")?, json::written(value)?];
            (
                json::constructor("JSON_OBJECTAGG", listed::json_object, nulls).fallible(true),
                nested::row(member, rows.pos)?,
            )
        }
        _ => {
            return Err(PlanError::new(
                rows.pos,
                "write JSON_ARRAYAGG(value), or JSON_OBJECTAGG(KEY key VALUE value)",
            ));
        }
    };
    let list = rows.aggregate(AggregateFunction::List, Some(element))?;
    Ok(Typed::call(function, vec![list], rows.pos))
}

/// `PERCENTILE(number, fraction)`, or with an array of fractions.
pub(super) fn percentile(rows: &Rows, args: &[Typed]) -> Result<Typed> {
    let result = match args.get(1) {
        Some(fractions) if fractions.ty.is_nested() => holdfast_dataflow::nested::array(DataType::Float64),
        _ => DataType::Float64,
    };
    match args {
        [value, fraction] if types::is_numeric(&value.ty) && types::implicit(&fraction.ty, &result) => {
            let list = rows.aggregate(
                AggregateFunction::List,
                Some(operator::coerce(value.clone(), &DataType::Float64)?),
            )?;
            let args = vec![list, operator::coerce(fraction.clone(), &result)?];
            Ok(Typed::call(
                Native::new("PERCENTILE", result, listed::percentile).fallible(true),
                args,
                rows.pos,
            ))
        }
        _ => Err(PlanError::new(
            rows.pos,
            "PERCENTILE takes a number, and a fraction or an ARRAY of fractions",
        )),
    }
}

/// `VAR_POP`, `STDDEV_SAMP` and their like, from the squared deviations and their number. They have the type of `AVG`.
pub(super) fn spread(rows: &Rows, name: &'static str, value: Typed) -> Result<Typed> {
    let result = match &value.ty {
        DataType::Decimal128(_, scale) => DataType::Decimal128(types::DECIMAL_MAX, (*scale).max(6)),
        ty if types::is_numeric(ty) => ty.clone(),
        ty => {
            return Err(PlanError::new(
                value.pos,
                format!("{name} does not take {}", types::name(ty)),
            ));
        }
    };
    let value = operator::coerce(value, &DataType::Float64)?;
    let squares = rows.aggregate(AggregateFunction::SquaredDeviations, Some(value.clone()))?;
    let count = rows.aggregate(AggregateFunction::Count, Some(value))?;
    let form = [
        !name.ends_with("_POP"),
        name.starts_with("STDDEV"),
        types::is_integer(&result),
    ];
    let function = Native::new(name, DataType::Float64, divide).params(form.map(i64::from).to_vec());
    let spread = Typed::new(
        function.call(vec![squares.expr, count.expr]),
        DataType::Float64,
        rows.pos,
    );
    Ok(match result {
        DataType::Float64 => spread,
        other => operator::cast_to(spread, &SqlType::plain(other), false),
    })
}

fn divide(call: &Call<'_>) -> Evaluated {
    let [of_sample, is_root, is_cut] = [0, 1, 2].map(|n| call.params[n] == 1);
    let squares = call.args[0].as_primitive::<Float64Type>().iter();
    let spreads = squares
        .zip(call.args[1].as_primitive::<Int64Type>())
        .map(|(squares, count)| {
            let freedom = Some(count? - i64::from(of_sample)).filter(|freedom| *freedom > 0)?;
            let variance = squares? / freedom as f64;
            let spread = if is_root { variance.sqrt() } else { variance };
            // A whole result that rounding has left a trace too small must not be cut to the number below.
            Some(if is_cut { spread + 1e-9 } else { spread })
        });
    Ok(Arc::new(spreads.collect::<Float64Array>()))
}

/// The values of `COUNT(DISTINCT a, b)` as one, which is NULL if any of them is.
pub(super) fn tuple(values: Vec<Typed>, pos: Pos) -> Typed {
    let values = values.into_iter().map(|value| value.expr).collect();
    Typed::new(
        Native::new("TUPLE", DataType::Binary, pack).call(values),
        DataType::Binary,
        pos,
    )
}

/// Each value's text behind its length. Checkpoints hold these bytes.
fn pack(call: &Call<'_>) -> Evaluated {
    let columns = call.args.iter().map(|column| match column.data_type() {
        DataType::Binary => Ok(Arc::clone(column)),
        _ => cast(&cast(column, &DataType::Utf8)?, &DataType::Binary),
    });
    let columns: Vec<_> = columns
        .collect::<std::result::Result<_, _>>()
        .map_err(|e| e.to_string())?;
    let packed = (0..call.rows).map(|row| {
        let mut bytes = Vec::new();
        for column in &columns {
            let value = column
                .is_valid(row)
                .then(|| column.as_binary::<i32>().value(row))?;
            bytes.extend((value.len() as u32).to_le_bytes());
            bytes.extend(value);
        }
        Some(bytes)
    });
    Ok(Arc::new(packed.collect::<BinaryArray>()))
}
