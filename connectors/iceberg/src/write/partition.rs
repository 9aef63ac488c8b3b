//! Splits rows by the partitions of an Iceberg spec. A transform is applied once for each distinct value of a batch.

use super::layout::TableLayout;
use crate::error::{IcebergError, Result};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type, TimeUnit};
use arrow::row::{RowConverter, SortField};
use iceberg::spec::{Datum, Literal, PartitionSpec, PrimitiveLiteral, PrimitiveType, Struct, Transform};
use iceberg::transform::{BoxedTransformFunction, create_transform_function};
use std::collections::HashMap;
use std::sync::Arc;

const MICROS_PER_HOUR: i64 = 3_600_000_000;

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
