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
    let all = strictly(array, to, zone);
    if all.is_ok() || !is_try {
        return all;
    }
    let one = |row| strictly(&array.slice(row, 1), to, zone).unwrap_or_else(|_| new_null_array(to, 1));
    let rows: Vec<ArrayRef> = (0..array.len()).map(one).collect();
    concat(&rows.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map_err(FunctionError::from)
}

fn strictly(array: &ArrayRef, to: &DataType, zone: Zone) -> KernelResult {
    if !to.is_nested() {
        return to_text(array, zone);
    }
    map_inner(array, to, &|array, to| cast::convert(array, to, false, zone))
}

/// Rows, arrays or maps of the type `to`, with each field, element, key and value converted by `inner`.
pub(super) fn map_inner(
    array: &ArrayRef,
    to: &DataType,
    inner: &dyn Fn(&ArrayRef, &DataType) -> KernelResult,
) -> KernelResult {
    match (to, map_types(to)) {
        (DataType::Struct(fields), _) => {
            let columns = fields
                .iter()
                .enumerate()
                .map(|(i, field)| inner(&nested::field(array, i)?, field.data_type()));
            nested::rows(columns.collect::<Result<_, _>>()?, array.nulls().cloned(), to)
        }
        (DataType::List(element), _) => {
            let lists = Lists::of(array)?;
            lists.with(inner(&lists.values, element.data_type())?).arrays(to)
        }
        (_, Some((key, value))) => {
            let maps = Lists::of(array)?;
            let (keys, values) = maps.entries();
            maps.with(inner(keys, key)?).maps(&inner(values, value)?, to)
        }
        _ => Err(FunctionError::Internal(format!(
            "expected a ROW, ARRAY or MAP, found {to}"
        ))),
    }
}

/// `(1, a)`, `[1, NULL]`, `{a=1, b=2}`
fn to_text(array: &ArrayRef, zone: Zone) -> KernelResult {
    fn at(texts: &ArrayRef, i: usize) -> &str {
        string_at(texts, i).unwrap_or("NULL")
    }
    let texts = |array: &ArrayRef| cast::convert(array, &DataType::Utf8, false, zone);
    match array.data_type() {
        DataType::Struct(fields) => {
            let fields = (0..fields.len())
                .map(|i| texts(&nested::field(array, i)?))
                .collect::<Result<Vec<_>, _>>()?;
            write_text(array.len(), |row, out| {
                out.push('(');
                write_joined(fields.iter().map(|field| at(field, row)), ", ", out);
                array.is_valid(row).then(|| out.push(')'))
            })
        }
        DataType::List(_) => {
            let lists = Lists::of(array)?;
            let values = texts(&lists.values)?;
            write_text(array.len(), |row, out| {
                out.push('[');
                write_joined(lists.range(row)?.map(|i| at(&values, i)), ", ", out);
                out.push(']');
                Some(())
            })
        }
        _ => {
            let maps = Lists::of(array)?;
            let (keys, values) = (texts(maps.entries().0)?, texts(maps.entries().1)?);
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
    use crate::functions::strings;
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
        let shown = to_text(&numbers, Zone::UTC).unwrap();
        assert_eq!(
            strings(&shown).iter().collect::<Vec<_>>(),
            [Some("[1]"), None, Some("[2]")]
        );
    }
}
