//! Splits rows by the partitions of an Iceberg spec. A transform is applied once for each distinct value of a batch.

use super::layout::TableLayout;
use crate::catalog::encoded;
use crate::error::{IcebergError, Result};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type, TimeUnit};
use arrow::row::{RowConverter, SortField};
use iceberg::spec::{
    Datum, Literal, PartitionSpec, PrimitiveLiteral, PrimitiveType, Schema, Struct, Transform, Type,
};
use iceberg::transform::{BoxedTransformFunction, create_transform_function};
use std::collections::HashMap;
use std::sync::Arc;

const MICROS_PER_HOUR: i64 = 3_600_000_000;
/// The library panics when it formats a date that is some hundred thousand years away.
const FORMATTED_DAYS_MAX: u64 = 50_000_000;
/// File systems take names of 255 bytes. A directory's name has no meaning for readers.
const DIRECTORY_NAME_BYTES_MAX: usize = 200;

struct PartitionSource {
    /// Index among the columns that are split.
    column: usize,
    ty: PrimitiveType,
    transform: Transform,
    function: BoxedTransformFunction,
}

pub(super) struct PartitionSplitter {
    /// `None` for a field that is always NULL.
    sources: Vec<Option<PartitionSource>>,
}

impl PartitionSplitter {
    /// For columns with these ids.
    pub(super) fn new(layout: &TableLayout, spec: &PartitionSpec, column_ids: &[i32]) -> Result<Self> {
        let mut sources = Vec::new();
        for partition in spec.fields() {
            let column = column_ids.iter().position(|id| *id == partition.source_id);
            let ty = layout
                .schema
                .field_by_id(partition.source_id)
                .and_then(|field| field.field_type.as_primitive_type());
            sources.push(
                match column.zip(ty).filter(|_| partition.transform != Transform::Void) {
                    Some((column, ty)) => Some(PartitionSource {
                        column,
                        ty: ty.clone(),
                        transform: partition.transform,
                        function: create_transform_function(&partition.transform)?,
                    }),
                    None => None,
                },
            );
        }
        Ok(Self { sources })
    }

    /// Each partition with the indexes of its rows, in their order.
    pub(super) fn split(&self, columns: &[ArrayRef]) -> Result<Vec<(Struct, Vec<u32>)>> {
        let all_rows = (0..).take(columns.first().map_or(0, |column| column.len()));
        let values = self
            .sources
            .iter()
            .flatten()
            .map(|source| source.values(&columns[source.column]));
        let values = values.collect::<Result<Vec<_>>>()?;
        if values.is_empty() {
            return Ok(vec![(self.partition(&values, 0)?, all_rows.collect())]);
        }
        let converter = RowConverter::new(
            values
                .iter()
                .map(|array| SortField::new(array.data_type().clone()))
                .collect(),
        )?;
        let encoded = converter.convert_columns(&values)?;
        let mut partitions: Vec<(Struct, Vec<u32>)> = Vec::new();
        let mut by_partition: HashMap<Struct, usize> = HashMap::new();
        let mut by_values = HashMap::new();
        for (row, key) in all_rows.zip(&encoded) {
            let index = match by_values.get(&key) {
                Some(index) => *index,
                None => {
                    let index = *by_partition
                        .entry(self.partition(&values, row as usize)?)
                        .or_insert_with_key(|partition| {
                            partitions.push((partition.clone(), Vec::new()));
                            partitions.len() - 1
                        });
                    by_values.insert(key, index);
                    index
                }
            };
            partitions[index].1.push(row);
        }
        Ok(partitions)
    }

    fn partition(&self, values: &[ArrayRef], row: usize) -> Result<Struct> {
        let mut values = values.iter();
        let field = |source: &Option<PartitionSource>| {
            let found = source.as_ref().and_then(|source| Some((source, values.next()?)));
            let Some((source, array)) = found.filter(|(_, array)| array.is_valid(row)) else {
                return Ok(None);
            };
            let transformed = datum(array, row, &source.ty).and_then(|value| source.apply(&value));
            let transformed = transformed.map_err(|error| {
                IcebergError::row(format!("a value has no partition: {error}")).caused_by(error)
            })?;
            Ok(transformed.map(|value| Literal::Primitive(value.literal().clone())))
        };
        self.sources.iter().map(field).collect()
    }
}

impl PartitionSource {
    fn apply(&self, value: &Datum) -> iceberg::Result<Option<Datum>> {
        match (self.transform, value.literal()) {
            // The library truncates bytes only in arrays of its own Arrow.
            (Transform::Truncate(width), PrimitiveLiteral::Binary(bytes)) => {
                Ok(Some(Datum::binary(bytes.iter().copied().take(width as usize))))
            }
            _ => self.function.transform_literal(value),
        }
    }

    fn values(&self, column: &ArrayRef) -> Result<ArrayRef> {
        // All timestamps of an hour have the same partition.
        let is_by_time = matches!(
            self.transform,
            Transform::Year | Transform::Month | Transform::Day | Transform::Hour
        );
        let hour = match column.data_type() {
            DataType::Timestamp(TimeUnit::Microsecond, _) if is_by_time => MICROS_PER_HOUR,
            DataType::Timestamp(TimeUnit::Nanosecond, _) if is_by_time => MICROS_PER_HOUR * 1000,
            _ => return Ok(column.clone()),
        };
        let times = cast(column, &DataType::Int64)?;
        let hours: Int64Array = times
            .as_primitive::<Int64Type>()
            .unary(|time| time.saturating_sub(time.rem_euclid(hour)));
        Ok(Arc::new(hours))
    }
}

/// The directories of a partition, each followed by a slash.
pub(super) fn partition_path(spec: &PartitionSpec, schema: &Schema, partition: &Struct) -> Result<String> {
    let types = spec.partition_type(schema)?;
    let mut path = String::new();
    for ((field, stored), value) in spec.fields().iter().zip(types.fields()).zip(partition.iter()) {
        let text = value_text(field.transform, &stored.field_type, value);
        // The name is URL-encoded, and so has one byte for each character.
        let name = format!("{}={}", encoded(&field.name), encoded(&text)).replace("%20", "+");
        path.extend(name.chars().take(DIRECTORY_NAME_BYTES_MAX));
        path.push('/');
    }
    Ok(path)
}

fn value_text(transform: Transform, ty: &Type, value: Option<&Literal>) -> String {
    use PrimitiveType as P;
    let in_utc = |local: P| {
        format!(
            "{} UTC",
            transform.to_human_string(&Type::Primitive(local), value)
        )
    };
    match (
        ty.as_primitive_type(),
        value.and_then(Literal::as_primitive_literal),
    ) {
        (Some(P::Date), Some(PrimitiveLiteral::Int(days)))
            if u64::from(days.unsigned_abs()) > FORMATTED_DAYS_MAX =>
        {
            days.to_string()
        }
        (Some(P::Timestamp | P::Timestamptz), Some(PrimitiveLiteral::Long(micros)))
            if (micros / MICROS_PER_HOUR / 24).unsigned_abs() > FORMATTED_DAYS_MAX =>
        {
            micros.to_string()
        }
        // It also panics at a fraction of a second before 1970, but only in these types.
        (Some(P::Timestamptz), Some(_)) => in_utc(P::Timestamp),
        (Some(P::TimestamptzNs), Some(_)) => in_utc(P::TimestampNs),
        _ => transform.to_human_string(ty, value),
    }
}

/// A value of a data file's column, by way of Iceberg's binary form.
fn datum(array: &ArrayRef, row: usize, ty: &PrimitiveType) -> iceberg::Result<Datum> {
    let of = |bytes: &[u8]| Datum::try_from_bytes(bytes, ty.clone());
    match array.data_type() {
        DataType::Boolean => of(&[array.as_boolean().value(row).into()]),
        DataType::Utf8 => of(array.as_string::<i32>().value(row).as_bytes()),
        DataType::Binary => of(array.as_binary::<i32>().value(row)),
        DataType::FixedSizeBinary(_) => of(array.as_fixed_size_binary().value(row)),
        DataType::Decimal128(..) => of(&array.as_primitive::<Decimal128Type>().value(row).to_be_bytes()),
        // Arrow and Iceberg both have numbers and times in little-endian order.
        other => {
            let width = other
                .primitive_width()
                .expect("the other types of a data file have a fixed width");
            let data = array.to_data();
            of(&data.buffers()[0][(data.offset() + row) * width..][..width])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_has_a_text() {
        for (ty, value, expected) in [
            (
                PrimitiveType::Timestamptz,
                Literal::long(-1_500_000),
                "1969-12-31 23:59:58.500 UTC",
            ),
            (
                PrimitiveType::TimestamptzNs,
                Literal::long(-1),
                "1969-12-31 23:59:59.999999999 UTC",
            ),
            (
                PrimitiveType::Timestamp,
                Literal::long(i64::MIN),
                "-9223372036854775808",
            ),
            (PrimitiveType::Date, Literal::int(i32::MAX), "2147483647"),
            (PrimitiveType::Date, Literal::int(-1), "1969-12-31"),
        ] {
            assert_eq!(
                value_text(Transform::Identity, &Type::Primitive(ty), Some(&value)),
                expected
            );
        }
    }
}
