//! Matches a script's columns with those of a table, and converts rows for its data files. Pure.
//!
//! A job matches by name once. From then on a column is its id, whatever other engines call it. A file has every column of the
//! table: one that the script does not declare has its `write-default`, or NULL.

use super::error::{IcebergError, Result};
use super::schema::{file_field, file_map, primitive_type, sql_type, undeclared_field};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Decimal128Array, Float32Array, Float64Array,
    Int32Array, Int64Array, ListArray, MapArray, StringArray, StructArray, UInt32Array, new_null_array,
};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{DataType, FieldRef, Fields};
use arrow::error::ArrowError;
use holdfast_dataflow::nested::map_types;
use iceberg::spec::{Literal, NestedField, PrimitiveLiteral, StructType, TableMetadata, Type};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

const ADVICE: &str = "make the script's CREATE TABLE agree with the table, or leave that statement out";

/// The ids of the declared columns and of the fields of their rows, by their paths in the script.
pub(super) type ColumnIds = BTreeMap<String, i32>;

/// A column of the data files, or a part of a nested one.
pub(super) struct FileColumn {
    pub id: i32,
    pub field: FieldRef,
    source: FileColumnSource,
}

enum FileColumnSource {
    Declared {
        /// Among the declared columns, or the parts of its parent.
        index: usize,
        parts: Vec<FileColumn>,
    },
    /// An array of one value.
    Default(ArrayRef),
    Null,
}

/// Matches the columns of one version of a table. The default goes by name.
#[derive(Default)]
pub(super) struct ColumnMatcher {
    /// What the job has matched before.
    pub former: ColumnIds,
    /// A script that was just submitted means today's names, as far as the table has them.
    pub prefers_names: bool,
    pub found: ColumnIds,
    /// The declared columns that were dropped from the table.
    pub dropped: Vec<String>,
    /// The declared columns that follow their names to other columns, although the table still has their former ones and the
    /// script has not declared those anew.
    pub rematched: Vec<String>,
}

/// What the names in a table's schemas have meant before: for each, the last id that it does not have now. A savepoint of release
/// 0.5.0 or earlier does not have the ids that its job has matched.
pub(super) fn former_ids(table: &TableMetadata) -> ColumnIds {
    let ids_in = |schema: &StructType| {
        let mut ids = ColumnIds::new();
        collect_ids(schema, "", &mut ids);
        ids
    };
    let current = ids_in(table.current_schema().as_struct());
    let mut schemas: Vec<_> = table.schemas_iter().collect();
    schemas.sort_by_key(|schema| schema.schema_id());
    let all = schemas.into_iter().flat_map(|schema| ids_in(schema.as_struct()));
    let mut former = ColumnIds::new();
    former.extend(all.filter(|(path, id)| current.get(path) != Some(id)));
    former
}

/// With the paths of [`ColumnMatcher::columns`].
fn collect_ids(row: &StructType, parent: &str, ids: &mut ColumnIds) {
    for field in row.fields() {
        let path = format!("{parent}{}", field.name);
        ids.insert(path.clone(), field.id);
        let mut types = vec![(path, &*field.field_type)];
        while let Some((path, ty)) = types.pop() {
            match ty {
                Type::Struct(row) => collect_ids(row, &format!("{path}."), ids),
                Type::List(list) => types.push((path, &*list.element_field.field_type)),
                Type::Map(map) => {
                    types.push((format!("{path}.key"), &*map.key_field.field_type));
                    types.push((format!("{path}.value"), &*map.value_field.field_type));
                }
                _ => {}
            }
        }
    }
}

impl ColumnMatcher {
    /// The columns of the data files, in the table's order. `parent` is the path of a nested type with a dot, or empty.
    pub(super) fn columns(
        &mut self,
        declared: &Fields,
        stored: &StructType,
        parent: &str,
    ) -> Result<Vec<FileColumn>> {
        let mut indexes = HashMap::new();
        for (index, field) in declared.iter().enumerate() {
            let path = format!("{parent}{}", field.name());
            let named = stored.field_by_name(field.name()).map(|field| field.id);
            let id = match (self.former.get(&path).copied(), named) {
                (_, Some(id)) if self.prefers_names => id,
                (Some(id), _) | (None, Some(id)) => id,
                (None, None) => {
                    return Err(IcebergError::refused(format!(
                        "the table has no column '{path}'; {ADVICE}"
                    )));
                }
            };
            if let Some(other) = indexes.insert(id, index) {
                return Err(IcebergError::refused(format!(
                    "'{parent}{}' and '{path}' are one column of the table, which was renamed; {ADVICE}",
                    declared[other].name()
                )));
            }
            let is_declared_anew = |name: &str| {
                declared.find(name).is_some() && !self.former.contains_key(&format!("{parent}{name}"))
            };
            let former = self
                .former
                .get(&path)
                .and_then(|former| stored.field_by_id(*former));
            if former.is_some_and(|former| former.id != id && !is_declared_anew(&former.name)) {
                self.rematched.push(path.clone());
            }
            if stored.field_by_id(id).is_none() {
                self.dropped.push(path.clone());
            }
            self.found.insert(path, id);
        }
        let mut columns = Vec::new();
        for field in stored.fields() {
            match indexes.get(&field.id).copied() {
                Some(index) => {
                    let path = format!("{parent}{}", declared[index].name());
                    columns.push(self.declared(index, declared[index].data_type(), field, &path)?);
                }
                None => columns.extend(undeclared(field, parent)?),
            }
        }
        Ok(columns)
    }

    fn declared(
        &mut self,
        index: usize,
        declared: &DataType,
        stored: &NestedField,
        path: &str,
    ) -> Result<FileColumn> {
        let (ty, parts) = match (declared, &*stored.field_type, map_types(declared)) {
            (DataType::Struct(fields), Type::Struct(row), _) => {
                let parts = self.columns(fields, row, &format!("{path}."))?;
                (Some(DataType::Struct(fields_of(&parts))), parts)
            }
            (DataType::List(element), Type::List(list), _) => {
                let element = self.declared(0, element.data_type(), &list.element_field, path)?;
                (Some(DataType::List(element.field.clone())), vec![element])
            }
            (_, Type::Map(map), Some((key, value))) => {
                let key = self.declared(0, key, &map.key_field, &format!("{path}.key"))?;
                let value = self.declared(1, value, &map.value_field, &format!("{path}.value"))?;
                (
                    Some(file_map(key.field.clone(), value.field.clone())),
                    vec![key, value],
                )
            }
            (_, Type::Primitive(primitive), _) => (primitive_type(declared, primitive), Vec::new()),
            _ => (None, Vec::new()),
        };
        let ty = ty.ok_or_else(|| {
            let stored = sql_type(&stored.field_type);
            IcebergError::refused(format!(
                "the column '{path}' is {stored} in the table: declare it with that type"
            ))
        })?;
        Ok(FileColumn {
            id: stored.id,
            field: file_field(stored.id, &stored.name, ty, stored.required),
            source: FileColumnSource::Declared { index, parts },
        })
    }
}

fn undeclared(stored: &NestedField, parent: &str) -> Result<Option<FileColumn>> {
    let refusal = |what: &str| {
        let name = &stored.name;
        IcebergError::refused(format!(
            "the table has the {what} '{parent}{name}', which the script lacks; {ADVICE}"
        ))
    };
    if stored.required && stored.write_default.is_none() {
        return Err(refusal("required column"));
    }
    let Some(field) = undeclared_field(stored) else {
        return Ok(None);
    };
    let source = match &stored.write_default {
        None => FileColumnSource::Null,
        Some(default) => {
            let value = default_value(default, field.data_type());
            FileColumnSource::Default(value.ok_or_else(|| refusal("column with an unsupported default"))?)
        }
    };
    Ok(Some(FileColumn {
        id: stored.id,
        field,
        source,
    }))
}

fn default_value(default: &Literal, ty: &DataType) -> Option<ArrayRef> {
    let value: ArrayRef = match default.as_primitive_literal()? {
        PrimitiveLiteral::Boolean(value) => Arc::new(BooleanArray::from(vec![value])),
        PrimitiveLiteral::Int(value) => Arc::new(Int32Array::from(vec![value])),
        PrimitiveLiteral::Long(value) => Arc::new(Int64Array::from(vec![value])),
        PrimitiveLiteral::Float(value) => Arc::new(Float32Array::from(vec![value.0])),
        PrimitiveLiteral::Double(value) => Arc::new(Float64Array::from(vec![value.0])),
        PrimitiveLiteral::String(value) => Arc::new(StringArray::from(vec![value])),
        PrimitiveLiteral::Binary(value) => Arc::new(BinaryArray::from_iter_values([value])),
        PrimitiveLiteral::UInt128(value) => Arc::new(BinaryArray::from_iter_values([value.to_be_bytes()])),
        PrimitiveLiteral::Int128(value) if matches!(ty, DataType::Decimal128(..)) => {
            Arc::new(Decimal128Array::from(vec![value]).with_data_type(ty.clone()))
        }
        _ => return None,
    };
    cast_strictly(&value, ty).ok()
}

fn cast_strictly(values: &ArrayRef, ty: &DataType) -> std::result::Result<ArrayRef, ArrowError> {
    let strict = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    cast_with_options(values, ty, &strict)
}

pub(super) fn fields_of(columns: &[FileColumn]) -> Fields {
    columns.iter().map(|column| column.field.clone()).collect()
}

impl FileColumn {
    /// Whether it has the values of the declared column with this index.
    pub(super) fn is_declared_at(&self, declared: usize) -> bool {
        matches!(self.source, FileColumnSource::Declared { index, .. } if index == declared)
    }

    /// Its values for so many rows of the declared columns.
    pub(super) fn values(&self, declared: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let invalid = |reason: &dyn std::fmt::Display| {
            IcebergError::row(format!("column '{}': {reason}", self.field.name()))
        };
        let values = self.converted(declared, rows).map_err(|error| invalid(&error))?;
        if !self.field.is_nullable() && values.null_count() > 0 {
            return Err(invalid(&"a row has NULL, but the table requires a value"));
        }
        Ok(values)
    }

    fn converted(&self, declared: &[ArrayRef], rows: usize) -> std::result::Result<ArrayRef, ArrowError> {
        let ty = self.field.data_type();
        let (values, parts) = match &self.source {
            FileColumnSource::Declared { index, parts } => (&declared[*index], parts),
            FileColumnSource::Default(value) => {
                return take(value.as_ref(), &UInt32Array::from(vec![0_u32; rows]), None);
            }
            FileColumnSource::Null => return Ok(new_null_array(ty, rows)),
        };
        let nulls = values.nulls().cloned();
        let converted_struct = |declared: &StructArray| -> std::result::Result<StructArray, ArrowError> {
            let columns = parts
                .iter()
                .map(|part| part.converted(declared.columns(), declared.len()));
            let columns = columns.collect::<std::result::Result<Vec<_>, _>>()?;
            StructArray::try_new(fields_of(parts), columns, declared.nulls().cloned())
        };
        Ok(match ty {
            _ if values.data_type() == &DataType::Null => new_null_array(ty, rows),
            DataType::Struct(_) => Arc::new(converted_struct(values.as_struct())?),
            DataType::List(element) => {
                let lists = values.as_list::<i32>();
                let elements =
                    parts[0].converted(std::slice::from_ref(lists.values()), lists.values().len())?;
                Arc::new(ListArray::try_new(
                    element.clone(),
                    lists.offsets().clone(),
                    elements,
                    nulls,
                )?)
            }
            DataType::Map(entry, _) => {
                let maps = values.as_map();
                let entries = converted_struct(maps.entries())?;
                Arc::new(MapArray::try_new(
                    entry.clone(),
                    maps.offsets().clone(),
                    entries,
                    nulls,
                    false,
                )?)
            }
            _ => cast_strictly(values, ty)?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::datatypes::{Field, Int32Type};
    use iceberg::spec::PrimitiveType;

    /// For each column of a table of integers, the index of the declared column that it gets. `a` had the id 1, and `b` had 2.
    fn sources(stored: &[(i32, &str)], prefers_names: bool) -> (Vec<Option<usize>>, Vec<String>) {
        let declared: Fields = ["a", "b"]
            .iter()
            .map(|name| Field::new(*name, DataType::Int32, true))
            .collect();
        let int = |(id, name): &(i32, &str)| {
            Arc::new(NestedField::optional(
                *id,
                name,
                Type::Primitive(PrimitiveType::Int),
            ))
        };
        let mut matcher = ColumnMatcher {
            former: [("a".to_owned(), 1), ("b".to_owned(), 2)].into(),
            prefers_names,
            ..ColumnMatcher::default()
        };
        let columns = matcher.columns(&declared, &StructType::new(stored.iter().map(int).collect()), "");
        let source = |column: &FileColumn| (0..2).find(|index| column.is_declared_at(*index));
        (columns.unwrap().iter().map(source).collect(), matcher.dropped)
    }

    #[test]
    fn a_column_is_its_id_until_a_script_names_it_again() {
        let swapped = [(1, "b"), (2, "a")];
        assert_eq!(sources(&swapped, false).0, [Some(0), Some(1)]);
        assert_eq!(sources(&swapped, true).0, [Some(1), Some(0)]);
        assert_eq!(sources(&[(2, "renamed"), (1, "a")], true).0, [Some(1), Some(0)]);
        let added_again = [(1, "a"), (3, "b")];
        assert_eq!(
            sources(&added_again, false),
            (vec![Some(0), None], vec!["b".to_owned()])
        );
        assert_eq!(sources(&added_again, true), (vec![Some(0), Some(1)], Vec::new()));
    }

    #[test]
    fn a_field_that_the_script_lacks_has_its_default_or_null() {
        let int = Type::Primitive(PrimitiveType::Int);
        let row = StructType::new(vec![
            Arc::new(NestedField::required(2, "fixed", int.clone()).with_write_default(Literal::int(7))),
            Arc::new(NestedField::optional(3, "own", int.clone())),
            Arc::new(NestedField::optional(4, "empty", int)),
        ]);
        let stored = StructType::new(vec![Arc::new(NestedField::optional(1, "r", Type::Struct(row)))]);
        let own: ArrayRef = Arc::new(Int32Array::from(vec![1, 2]));
        let rows = StructArray::from(vec![(Arc::new(Field::new("own", DataType::Int32, true)), own)]);
        let declared = Fields::from(vec![Field::new("r", rows.data_type().clone(), true)]);
        let columns = ColumnMatcher::default().columns(&declared, &stored, "").unwrap();
        let values = columns[0].values(&[Arc::new(rows) as ArrayRef], 2).unwrap();
        let numbers =
            |part: &ArrayRef| -> Vec<Option<i32>> { part.as_primitive::<Int32Type>().iter().collect() };
        let parts: Vec<_> = values.as_struct().columns().iter().map(numbers).collect();
        assert_eq!(parts, [[Some(7), Some(7)], [Some(1), Some(2)], [None, None]]);
    }
}
