//! Brings rows that another program has typed into a table's schema: fields by name, values without loss. Pure.
//!
//! Times are the exception. Digits that are finer than the column's are cut off, as in the text formats.

use super::column::sql_name;
use super::nested::{assemble, inner_paths};
use super::time;
use arrow::array::{Array, ArrayRef, AsArray, StructArray, new_null_array};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Int64Type, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};

/// `rows` in the schema `table`. A column that they lack is NULL. The error names the column.
pub(crate) fn conform(rows: &RecordBatch, table: &SchemaRef) -> Result<RecordBatch, String> {
    let given = StructArray::from(rows.clone());
    let columns = table
        .fields()
        .iter()
        .map(|field| member(&given, field.name(), field));
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(table.clone(), columns.collect::<Result<_, _>>()?, &options)
        .map_err(|e| e.to_string())
}

/// The field `name` of `row`, in other letter case if need be. `wanted` is named by its path.
fn member(row: &StructArray, name: &str, wanted: &Field) -> Result<ArrayRef, String> {
    let found = row.column_by_name(name).or_else(|| {
        let place = row
            .fields()
            .iter()
            .position(|field| field.name().eq_ignore_ascii_case(name));
        place.map(|place| row.column(place))
    });
    let array = match found {
        Some(array) => values(array, wanted)?,
        None => new_null_array(wanted.data_type(), row.len()),
    };
    if array.null_count() > 0 && !wanted.is_nullable() {
        let what = if found.is_some() {
            "NULL in it"
        } else {
            "no such field"
        };
        return Err(format!(
            "column '{}' is NOT NULL, and the data has {what}",
            wanted.name()
        ));
    }
    Ok(array)
}

/// `array` in the type of `wanted`.
pub(super) fn values(array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, String> {
    use DataType as D;
    let (from, to, name) = (array.data_type(), wanted.data_type(), wanted.name());
    let failed = |e: ArrowError| {
        format!(
            "column '{name}': a value of {} does not fit {}: {e}",
            sql_name(from),
            sql_name(to)
        )
    };
    let nested = |offsets, inner: &[ArrayRef]| {
        let inner = inner
            .iter()
            .zip(inner_paths(wanted))
            .map(|(array, wanted)| values(array, &wanted));
        assemble(
            to,
            Some(offsets),
            inner.collect::<Result<_, _>>()?,
            array.nulls().cloned(),
        )
        .map_err(failed)
    };
    let by_way_of = |step: &DataType| values(&cast(array, step).map_err(failed)?, wanted);
    match (from, to) {
        _ if from == to => Ok(array.clone()),
        (D::Null, _) => Ok(new_null_array(to, array.len())),
        (D::Dictionary(_, plain), _) => by_way_of(plain),
        (
            D::LargeList(element)
            | D::FixedSizeList(element, _)
            | D::ListView(element)
            | D::LargeListView(element),
            D::List(_),
        ) => by_way_of(&D::List(element.clone())),
        (D::List(_), D::List(_)) => {
            let list = array.as_list::<i32>();
            nested(list.offsets(), std::slice::from_ref(list.values()))
        }
        (D::Map(..), D::Map(..)) => nested(array.as_map().offsets(), array.as_map().entries().columns()),
        (D::Struct(_), D::Struct(fields)) => {
            let fields = fields.iter().zip(inner_paths(wanted));
            let inner = fields.map(|(field, wanted)| member(array.as_struct(), field.name(), &wanted));
            assemble(to, None, inner.collect::<Result<_, _>>()?, array.nulls().cloned()).map_err(failed)
        }
        (D::Timestamp(from, _), D::Timestamp(unit, _)) => timestamps(array, *from, *unit, to).map_err(failed),
        (D::Int64, D::Timestamp(unit, _)) => {
            timestamps(array, TimeUnit::Millisecond, *unit, to).map_err(failed)
        }
        (D::FixedSizeBinary(16), D::Utf8) => Ok(uuids(array)),
        (
            D::Utf8 | D::LargeUtf8 | D::Utf8View | D::Binary | D::LargeBinary | D::BinaryView,
            D::Utf8 | D::Binary,
        )
        | (D::FixedSizeBinary(_), D::Binary)
        | (D::Binary, D::FixedSizeBinary(_))
        | (D::Time32(_) | D::Time64(_), D::Time32(_) | D::Time64(_))
        | (D::Date64, D::Date32)
        | (D::Float32, D::Float64) => cast(array, to).map_err(failed),
        _ if from.is_numeric() && to.is_numeric() => {
            let numbers = cast(array, to).map_err(failed)?;
            // Arrow refuses an integer that is too large, but it rounds fractions.
            let is_exact = (from.is_integer() && to.is_integer())
                || cast(&numbers, from).is_ok_and(|back| back.to_data() == array.to_data());
            let (from, to) = (sql_name(from), sql_name(to));
            is_exact.then_some(numbers).ok_or_else(|| {
                format!("column '{name}': a value of {from} would lose digits as {to}; {SAME_TYPE}")
            })
        }
        _ => Err(format!(
            "column '{name}': {} cannot be taken as {}; {SAME_TYPE}",
            sql_name(from),
            sql_name(to)
        )),
    }
}

const SAME_TYPE: &str = "declare the column with the data's type, and CAST in the query";

/// Arrow's cast, with errors in the place of NULLs.
fn cast(array: &dyn Array, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let options = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    cast_with_options(array, to, &options)
}

/// Goes by the numbers: Arrow's cast would shift by time zones, and round times before 1970 up.
fn timestamps(
    array: &ArrayRef,
    from: TimeUnit,
    unit: TimeUnit,
    to: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let too_far = || ArrowError::CastError("it is too far from 1970 for this precision".to_owned());
    let numbers = cast(array, &DataType::Int64)?;
    let numbers = numbers
        .as_primitive::<Int64Type>()
        .try_unary::<_, Int64Type, _>(|value| time::convert(value, from, unit).ok_or_else(too_far))?;
    cast(&numbers, to)
}

/// The readers of Avro and Parquet hand a UUID over as its 16 bytes.
fn uuids(array: &ArrayRef) -> ArrayRef {
    let text = |bytes: &[u8]| {
        let mut text = format!(
            "{:032x}",
            u128::from_be_bytes(bytes.try_into().unwrap_or_default())
        );
        for place in [20, 16, 12, 8] {
            text.insert(place, '-');
        }
        text
    };
    let texts = array.as_fixed_size_binary().iter().map(|bytes| bytes.map(text));
    std::sync::Arc::new(texts.collect::<arrow::array::StringArray>())
}
