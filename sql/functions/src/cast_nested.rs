//! CAST of ROW, ARRAY and MAP: to the same kind of type, with fields matched by position, and to STRING.

use super::nested::{self, Lists};
use super::text_column::{write_joined, write_text};
use super::{FunctionError, KernelResult, cast, string_at};
use arrow::array::{Array, ArrayRef, new_null_array};
use arrow::compute::concat;
use arrow::datatypes::DataType;
use holdfast_dataflow::nested::map_types;
use holdfast_dataflow::zone::Zone;

/// Casts what is inside. With `is_try` the whole value is NULL if a part of it fails.
pub(super) fn convert(array: &ArrayRef, to: &DataType, is_try: bool, zone: Zone) -> KernelResult {
    or_null(array, to, is_try, &|array| strictly(array, to, zone))
}

/// Applies `cast`. With `is_try` a row for which that fails is NULL.
pub(super) fn or_null(
    array: &ArrayRef,
    to: &DataType,
    is_try: bool,
    cast: &dyn Fn(&ArrayRef) -> KernelResult,
) -> KernelResult {
    let all = cast(array);
    if all.is_ok() || !is_try {
        return all;
    }
    let one = |row| cast(&array.slice(row, 1)).unwrap_or_else(|_| new_null_array(to, 1));
    let rows: Vec<ArrayRef> = (0..array.len()).map(one).collect();
    concat(&rows.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map_err(FunctionError::from)
}

fn strictly(array: &ArrayRef, to: &DataType, zone: Zone) -> KernelResult {
    if !to.is_nested() {
        return to_text(array, false, &|_, array| cast::convert(array, to, false, zone));
    }
    map_inner(array, to, &|_, array, to| cast::convert(array, to, false, zone))
}

/// Rows, arrays or maps of the type `to`, with each field, element, key and value converted by `inner`, which also gets
/// its index among the inner types.
pub(super) fn map_inner(
    array: &ArrayRef,
    to: &DataType,
    inner: &dyn Fn(usize, &ArrayRef, &DataType) -> KernelResult,
) -> KernelResult {
    match (to, map_types(to)) {
        (DataType::Struct(fields), _) => {
            let columns = fields
                .iter()
                .enumerate()
                .map(|(i, field)| inner(i, &nested::field(array, i)?, field.data_type()));
            nested::rows(columns.collect::<Result<_, _>>()?, array.nulls().cloned(), to)
        }
        (DataType::List(element), _) => {
            let lists = Lists::of(array)?;
            lists
                .with(inner(0, &lists.values, element.data_type())?)
                .arrays(to)
        }
        (_, Some((key, value))) => {
            let maps = Lists::of(array)?;
            let (keys, values) = maps.entries();
            maps.with(inner(0, keys, key)?)
                .maps(&inner(1, values, value)?, to)
        }
        _ => Err(FunctionError::Internal(format!(
            "expected a ROW, ARRAY or MAP, found {to}"
        ))),
    }
}

/// `(1, a)`, `[1, NULL]`, `{a=1, b=2}`, or `(n=1, s=a)` with `is_named`. `texts` writes the members, by the index of their type.
pub(super) fn to_text(
    array: &ArrayRef,
    is_named: bool,
    texts: &dyn Fn(usize, &ArrayRef) -> KernelResult,
) -> KernelResult {
    fn at(texts: &ArrayRef, i: usize) -> &str {
        string_at(texts, i).unwrap_or("NULL")
    }
    match array.data_type() {
        DataType::Struct(fields) => {
            let columns = (0..fields.len())
                .map(|i| texts(i, &nested::field(array, i)?))
                .collect::<Result<Vec<_>, _>>()?;
            write_text(array.len(), |row, out| {
                out.push('(');
                for (n, (field, column)) in fields.iter().zip(&columns).enumerate() {
                    out.push_str(if n > 0 { ", " } else { "" });
                    if is_named {
                        out.extend([field.name().as_str(), "="]);
                    }
                    out.push_str(at(column, row));
                }
                array.is_valid(row).then(|| out.push(')'))
            })
        }
        DataType::List(_) => {
            let lists = Lists::of(array)?;
            let values = texts(0, &lists.values)?;
            write_text(array.len(), |row, out| {
                out.push('[');
                write_joined(lists.range(row)?.map(|i| at(&values, i)), ", ", out);
                out.push(']');
                Some(())
            })
        }
        _ => {
            let maps = Lists::of(array)?;
            let (keys, values) = (texts(0, maps.entries().0)?, texts(1, maps.entries().1)?);
            write_text(array.len(), |row, out| {
                out.push('{');
                for (n, i) in maps.range(row)?.enumerate() {
                    out.extend([if n > 0 { ", " } else { "" }, at(&keys, i), "=", at(&values, i)]);
                }
                out.push('}');
                Some(())
            })
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::strings;
    use arrow::array::BooleanArray;
    use holdfast_dataflow::nested::array;

    #[test]
    fn elements_of_nulls_and_of_rows_that_were_sliced_off_fail_no_cast() {
        let rows = ["before", "1", "hidden", "2", "after"].map(|text| Some(vec![Some(text)]));
        let texts = Lists::of_texts(rows)
            .arrays(&array(DataType::Utf8))
            .unwrap()
            .slice(1, 3);
        let texts = arrow::compute::nullif(&texts, &BooleanArray::from(vec![false, true, false])).unwrap();
        let numbers = strictly(&texts, &array(DataType::Int32), Zone::UTC).unwrap();
        let shown = strictly(&numbers, &DataType::Utf8, Zone::UTC).unwrap();
        assert_eq!(
            strings(&shown).iter().collect::<Vec<_>>(),
            [Some("[1]"), None, Some("[2]")]
        );
    }
}
