//! A `ROW`, `ARRAY` or `MAP` column that is being filled, and which nested types a format can hold. Pure.

use super::column::Column;
use arrow::array::{ArrayRef, ListArray, MapArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use holdfast_dataflow::nested::map_types;
use std::sync::Arc;

/// The fields of a row, the element of an array, or the key and value of a map. Other types have none.
pub(crate) fn inner_fields(data_type: &DataType) -> &[FieldRef] {
    match data_type {
        DataType::Struct(fields) => fields,
        DataType::List(element) => std::slice::from_ref(element),
        DataType::Map(entries, _) => inner_fields(entries.data_type()),
        _ => &[],
    }
}

/// The same, named by their paths for errors: `order.lines`, `order.lines[]`.
pub(crate) fn inner_paths(outer: &Field) -> impl Iterator<Item = Field> {
    inner_fields(outer.data_type()).iter().map(|inner| {
        let path = match outer.data_type() {
            DataType::Struct(_) => format!("{}.{}", outer.name(), inner.name()),
            _ => format!("{}[]", outer.name()),
        };
        Field::clone(inner).with_name(path)
    })
}

/// Refuses maps whose keys are no texts.
pub(crate) fn check_text_keys(field: &Field, format: &str) -> Result<(), String> {
    if map_types(field.data_type()).is_some_and(|(key, _)| *key != DataType::Utf8) {
        let name = field.name();
        return Err(format!(
            "column '{name}': the keys of a MAP are texts in {format}; declare it MAP<STRING, …>"
        ));
    }
    inner_paths(field).try_for_each(|inner| check_text_keys(&inner, format))
}

/// The same for JSON, which also holds a MULTISET of integers: each stands as a text before its number.
pub(crate) fn check_for_json(field: &Field) -> Result<(), String> {
    match map_types(field.data_type()) {
        Some((key, DataType::Int32)) if key.is_integer() => Ok(()),
        _ => check_text_keys(field, "JSON"),
    }
}

/// Refuses maps, and more than one level of nesting.
pub(crate) fn check_for_csv(field: &Field) -> Result<(), String> {
    let is_deep = inner_paths(field).any(|inner| inner.data_type().is_nested());
    if is_deep || map_types(field.data_type()).is_some() {
        let name = field.name();
        return Err(format!(
            "column '{name}': CSV holds no MAP, and ARRAY and ROW only of simple types; the format json holds all"
        ));
    }
    Ok(())
}

/// The pieces of `text` between its delimiters.
pub(crate) fn split<'t>(text: &'t [u8], delimiter: &[u8]) -> impl Iterator<Item = &'t [u8]> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let end = memchr::memmem::find(text, delimiter);
        rest = end.map(|end| &text[end + delimiter.len()..]);
        Some(&text[..end.unwrap_or(text.len())])
    })
}

/// The values of a nested column. A format appends to the inner columns and then calls [`Self::end_value`].
pub(crate) struct Nested {
    pub(crate) data_type: DataType,
    /// As [`inner_fields`] lists them. All have the same length at the end of a value.
    pub(crate) columns: Vec<Column>,
    /// Where each value begins in them; the last number is the end of all.
    offsets: Vec<i32>,
}

impl Nested {
    pub(crate) fn new(field: &Field) -> Self {
        Self {
            data_type: field.data_type().clone(),
            columns: inner_paths(field).map(|inner| Column::new(&inner)).collect(),
            offsets: vec![0],
        }
    }

    pub(crate) fn is_row(&self) -> bool {
        matches!(self.data_type, DataType::Struct(_))
    }

    pub(crate) fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Where a value's members are in the inner columns.
    pub(crate) fn range(&self, row: usize) -> std::ops::Range<usize> {
        self.offsets[row] as usize..self.offsets[row + 1] as usize
    }

    fn inner_len(&self) -> usize {
        self.offsets[self.len()] as usize
    }

    pub(crate) fn end_value(&mut self) {
        let end = self.columns.first().map_or(0, Column::len);
        self.offsets.push(i32::try_from(end).unwrap_or(i32::MAX));
    }

    /// Appends what stands in the place of a NULL.
    #[inline(never)]
    pub(crate) fn end_null(&mut self) -> Result<(), String> {
        if self.is_row() {
            self.columns.iter_mut().try_for_each(Column::null)?;
        }
        self.end_value();
        Ok(())
    }

    /// Takes back what came after the first `len` values, an unfinished one included.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.offsets.truncate(len + 1);
        let inner_len = self.inner_len();
        for column in &mut self.columns {
            column.truncate(inner_len);
        }
    }

    pub(crate) fn finish(&mut self, nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
        let inner_len = self.inner_len();
        let offsets = OffsetBuffer::new(std::mem::replace(&mut self.offsets, vec![0]).into());
        let inner = self.columns.iter_mut().map(|column| column.finish(inner_len));
        assemble(
            &self.data_type,
            Some(&offsets),
            inner.collect::<Result<_, _>>()?,
            nulls,
        )
    }
}

/// An array of a nested type from the arrays of its [`inner_fields`]. A row needs no offsets.
pub(crate) fn assemble(
    data_type: &DataType,
    offsets: Option<&OffsetBuffer<i32>>,
    inner: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    let fields = inner_fields(data_type).iter().cloned().collect();
    Ok(match (data_type, offsets.cloned()) {
        (DataType::List(element), Some(offsets)) => Arc::new(ListArray::try_new(
            element.clone(),
            offsets,
            inner[0].clone(),
            nulls,
        )?),
        (DataType::Map(entry, sorted), Some(offsets)) => {
            let entries = StructArray::try_new(fields, inner, None)?;
            Arc::new(MapArray::try_new(
                entry.clone(),
                offsets,
                entries,
                nulls,
                *sorted,
            )?)
        }
        _ => Arc::new(StructArray::try_new(fields, inner, nulls)?),
    })
}

/// What is wrong within one nested value.
pub(crate) struct Damage {
    ignore_errors: bool,
    /// The first error that was ignored.
    pub(crate) first: Option<String>,
}

impl Damage {
    pub(crate) fn new(ignore_errors: bool) -> Self {
        Self {
            ignore_errors,
            first: None,
        }
    }

    /// Returns an error, unless errors are ignored.
    pub(crate) fn bear(&mut self, reason: String) -> Result<(), String> {
        if !self.ignore_errors {
            return Err(reason);
        }
        self.first.get_or_insert(reason);
        Ok(())
    }

    /// Appends NULL in the place of a value that failed, if errors are ignored.
    pub(crate) fn settle(&mut self, column: &mut Column, result: Result<(), String>) -> Result<(), String> {
        result.or_else(|reason| self.bear(reason).and_then(|()| column.null()))
    }
}
