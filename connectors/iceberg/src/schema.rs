//! Iceberg's types beside SQL's: the schema of a new table, the SQL types of an existing one, and rows in the form of its files.

use super::error::{IcebergError, Result};
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray, new_null_array};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::nested::map_types;
use iceberg::spec::{
    ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, Schema, StructType, Type,
};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use std::sync::Arc;

/// The schema of a new table. Its columns have the ids 1, 2, … and what is nested follows.
pub(super) fn new_schema(table: &TableSpec) -> Result<Schema> {
    let fields = new_fields(table.schema.fields(), &mut 0)?;
    let key: Vec<i32> = table.primary_key.iter().map(|index| fields[*index].id).collect();
    Ok(Schema::builder()
        .with_fields(fields)
        .with_identifier_field_ids(key)
        .build()?)
}

fn new_fields(fields: &Fields, last_id: &mut i32) -> Result<Vec<NestedFieldRef>> {
    let first_id = *last_id + 1;
    fields.iter().for_each(|_| *last_id += 1);
    let field = |(field, id): (&FieldRef, i32)| {
        let ty = new_type(field.data_type(), last_id)?;
        Ok(Arc::new(NestedField::new(
            id,
            field.name(),
            ty,
            !field.is_nullable(),
        )))
    };
    fields.iter().zip(first_id..).map(field).collect()
}

fn new_type(ty: &DataType, last_id: &mut i32) -> Result<Type> {
    let id = *last_id + 1;
    if let Some((key, value)) = map_types(ty) {
        *last_id += 2;
        return Ok(Type::Map(MapType::optional(
            id,
            new_type(key, last_id)?,
            id + 1,
            new_type(value, last_id)?,
        )));
    }
    Ok(Type::Primitive(match ty {
        DataType::Struct(fields) => return Ok(Type::Struct(StructType::new(new_fields(fields, last_id)?))),
        DataType::List(element) => {
            *last_id += 1;
            let element = NestedField::list_element(id, new_type(element.data_type(), last_id)?, false);
            return Ok(Type::List(ListType::new(Arc::new(element))));
        }
        DataType::Boolean => PrimitiveType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 => PrimitiveType::Int,
        DataType::Int64 => PrimitiveType::Long,
        DataType::Float32 => PrimitiveType::Float,
        DataType::Float64 => PrimitiveType::Double,
        DataType::Decimal128(precision, scale) => PrimitiveType::Decimal {
            precision: (*precision).into(),
            scale: scale.unsigned_abs().into(),
        },
        DataType::Utf8 => PrimitiveType::String,
        DataType::Binary => PrimitiveType::Binary,
        DataType::Date32 => PrimitiveType::Date,
        DataType::Time32(_) => PrimitiveType::Time,
        DataType::Timestamp(_, None) => PrimitiveType::Timestamp,
        DataType::Timestamp(_, Some(_)) => PrimitiveType::Timestamptz,
        other => return Err(IcebergError::refused(format!("Iceberg has no type for {other}"))),
    }))
}

/// A type as a script writes it.
pub(super) fn sql_type(ty: &Type) -> String {
    let primitive = match ty {
        Type::Primitive(primitive) => primitive,
        Type::Struct(row) => {
            let field = |field: &NestedFieldRef| {
                format!(
                    "`{}` {}",
                    field.name.replace('`', "``"),
                    sql_type(&field.field_type)
                )
            };
            return format!(
                "ROW<{}>",
                row.fields().iter().map(field).collect::<Vec<_>>().join(", ")
            );
        }
        Type::List(list) => return format!("ARRAY<{}>", sql_type(&list.element_field.field_type)),
        Type::Map(map) => {
            return format!(
                "MAP<{}, {}>",
                sql_type(&map.key_field.field_type),
                sql_type(&map.value_field.field_type)
            );
        }
        Type::Variant(_) => return "VARIANT".to_owned(),
    };
    let name = match primitive {
        PrimitiveType::Decimal { precision, scale } => return format!("DECIMAL({precision}, {scale})"),
        PrimitiveType::Fixed(length) => return format!("BINARY({length})"),
        PrimitiveType::Boolean => "BOOLEAN",
        PrimitiveType::Int => "INT",
        PrimitiveType::Long => "BIGINT",
        PrimitiveType::Float => "FLOAT",
        PrimitiveType::Double => "DOUBLE",
        PrimitiveType::Date => "DATE",
        PrimitiveType::Time => "TIME(3)",
        PrimitiveType::Timestamp => "TIMESTAMP(6)",
        PrimitiveType::Timestamptz => "TIMESTAMP_LTZ(6)",
        PrimitiveType::TimestampNs => "TIMESTAMP(9)",
        PrimitiveType::TimestamptzNs => "TIMESTAMP_LTZ(9)",
        PrimitiveType::String => "STRING",
        PrimitiveType::Uuid => "BINARY(16)",
        PrimitiveType::Binary => "BYTES",
    };
    name.to_owned()
}

/// A field of a data file.
pub(super) fn file_field(id: i32, name: &str, ty: DataType, is_required: bool) -> FieldRef {
    let metadata = [(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())];
    Arc::new(Field::new(name, ty, !is_required).with_metadata(metadata.into()))
}

/// The fields of the data files for the declared columns, in their order. Columns are matched by name, and readers take those
/// that a file lacks for NULL. `parent` is the path of a nested type, for messages.
pub(super) fn file_fields(declared: &Fields, stored: &StructType, parent: &str) -> Result<Fields> {
    const ADVICE: &str = "make the script's CREATE TABLE agree with the table, or leave that statement out";
    if let Some(missing) = stored
        .fields()
        .iter()
        .find(|field| field.required && declared.find(&field.name).is_none())
    {
        let text = format!(
            "the table has the required column '{parent}{}', which the script lacks; {ADVICE}",
            missing.name
        );
        return Err(IcebergError::refused(text));
    }
    let field = |field: &FieldRef| {
        let path = format!("{parent}{}", field.name());
        let stored = stored.field_by_name(field.name());
        let stored = stored
            .ok_or_else(|| IcebergError::refused(format!("the table has no column '{path}'; {ADVICE}")))?;
        matched(field.data_type(), stored, &path)
    };
    declared.iter().map(field).collect()
}

fn matched(declared: &DataType, stored: &NestedField, path: &str) -> Result<FieldRef> {
    let ty = match (declared, &*stored.field_type, map_types(declared)) {
        (DataType::Struct(fields), Type::Struct(row), _) => {
            Some(DataType::Struct(file_fields(fields, row, &format!("{path}."))?))
        }
        (DataType::List(element), Type::List(list), _) => Some(DataType::List(matched(
            element.data_type(),
            &list.element_field,
            path,
        )?)),
        (_, Type::Map(map), Some((key, value))) => {
            let entry = [
                matched(key, &map.key_field, path)?,
                matched(value, &map.value_field, path)?,
            ];
            Some(DataType::Map(
                Arc::new(Field::new("key_value", DataType::Struct(entry.into()), false)),
                false,
            ))
        }
        (_, Type::Primitive(primitive), _) => primitive_type(declared, primitive),
        _ => None,
    };
    let ty = ty.ok_or_else(|| {
        let stored = sql_type(&stored.field_type);
        IcebergError::refused(format!(
            "the column '{path}' is {stored} in the table: declare it with that type"
        ))
    })?;
    Ok(file_field(stored.id, &stored.name, ty, stored.required))
}

/// The type in a file, if a column of the table takes the declared type's values.
fn primitive_type(declared: &DataType, stored: &PrimitiveType) -> Option<DataType> {
    use {DataType as D, PrimitiveType as P};
    Some(match (declared, stored) {
        (D::Boolean, P::Boolean) | (D::Float32, P::Float) | (D::Date32, P::Date) => declared.clone(),
        (D::Utf8, P::String) | (D::Binary, P::Binary) => declared.clone(),
        (D::Int8 | D::Int16 | D::Int32, P::Int) => D::Int32,
        (D::Int8 | D::Int16 | D::Int32 | D::Int64, P::Long) => D::Int64,
        (D::Float32 | D::Float64, P::Double) => D::Float64,
        (D::Decimal128(digits, fraction), P::Decimal { precision, scale })
            if u32::from(*digits) <= *precision && u32::from(fraction.unsigned_abs()) == *scale =>
        {
            D::Decimal128(u8::try_from(*precision).ok()?, *fraction)
        }
        (D::Binary, P::Uuid) => D::FixedSizeBinary(16),
        (D::Binary, P::Fixed(length)) => D::FixedSizeBinary(i32::try_from(*length).ok()?),
        (D::Time32(_), P::Time) => D::Time64(TimeUnit::Microsecond),
        (D::Timestamp(_, zone @ None), P::Timestamp) | (D::Timestamp(_, zone @ Some(_)), P::Timestamptz) => {
            D::Timestamp(TimeUnit::Microsecond, zone.clone())
        }
        (D::Timestamp(_, zone @ None), P::TimestampNs)
        | (D::Timestamp(_, zone @ Some(_)), P::TimestamptzNs) => {
            D::Timestamp(TimeUnit::Nanosecond, zone.clone())
        }
        _ => return None,
    })
}

/// A declared column as the field of [`file_fields`].
pub(super) fn file_column(values: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    let invalid =
        |reason: &dyn std::fmt::Display| IcebergError::row(format!("column '{}': {reason}", field.name()));
    if !field.is_nullable() && values.null_count() > 0 {
        return Err(invalid(&"a row has NULL, but the table requires a value"));
    }
    converted(values, field.data_type()).map_err(|error| invalid(&error))
}

fn converted(values: &ArrayRef, ty: &DataType) -> std::result::Result<ArrayRef, arrow::error::ArrowError> {
    let nulls = values.nulls().cloned();
    Ok(match ty {
        _ if values.data_type() == &DataType::Null => new_null_array(ty, values.len()),
        DataType::Struct(fields) => {
            let columns = values.as_struct().columns().iter().zip(fields);
            let columns: std::result::Result<_, _> = columns
                .map(|(inner, field)| converted(inner, field.data_type()))
                .collect();
            Arc::new(StructArray::try_new(fields.clone(), columns?, nulls)?)
        }
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            let elements = converted(lists.values(), element.data_type())?;
            Arc::new(ListArray::try_new(
                element.clone(),
                lists.offsets().clone(),
                elements,
                nulls,
            )?)
        }
        DataType::Map(entry, _) => {
            let maps = values.as_map();
            let entries = converted(&(Arc::new(maps.entries().clone()) as ArrayRef), entry.data_type())?;
            Arc::new(MapArray::try_new(
                entry.clone(),
                maps.offsets().clone(),
                entries.as_struct().clone(),
                nulls,
                false,
            )?)
        }
        _ => {
            let strict = CastOptions {
                safe: false,
                ..CastOptions::default()
            };
            cast_with_options(values, ty, &strict)?
        }
    })
}
