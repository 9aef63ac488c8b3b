//! How `datagen` makes `ROW`, `ARRAY` and `MAP` out of plain columns. Inner values have their options behind `fields.a.b`,
//! `fields.a.element`, `fields.a.key` and `fields.a.value`. Pure.

use super::RowNumbers;
use super::column::{ColumnOptions, ColumnRule};
use crate::generator::random::{RandomStream, mix};
use arrow::array::{Array, ArrayRef, AsArray as _, ListArray, MapArray, StructArray, new_empty_array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use std::collections::HashSet;
use std::sync::Arc;

/// One nested value, in bytes: the lengths of collections within each other multiply.
const VALUE_BYTES_MAX: u64 = 4 << 20;

/// The rule of a column of any type.
pub(super) enum ValueRule {
    Plain(ColumnRule),
    Nested(NestedRule),
}

pub(super) struct NestedRule {
    data_type: DataType,
    /// The fields of a row, the element of an array, or key and value.
    inner: Vec<ValueRule>,
    /// Entries of a collection; 1 for a row.
    length: usize,
    seed: u64,
    stream: u64,
    null_share: u64,
}

/// The direct children of a field, under the names that options use.
pub(super) fn inner_fields(field: &Field) -> Vec<Field> {
    let named = |inner: &FieldRef, name: &str| {
        inner
            .as_ref()
            .clone()
            .with_name(format!("{}.{name}", field.name()))
    };
    match field.data_type() {
        DataType::Struct(fields) => fields.iter().map(|inner| named(inner, inner.name())).collect(),
        DataType::List(element) => vec![named(element, "element")],
        DataType::Map(entries, _) => inner_fields(&entries.as_ref().clone().with_name(field.name())),
        _ => Vec::new(),
    }
}

impl ValueRule {
    pub(super) fn new(
        options: &Options<'_>,
        field: &Field,
        seed: u64,
        stream: u64,
        rate: u64,
    ) -> Result<Self, ConnectorError> {
        let inner = inner_fields(field);
        if inner.is_empty() {
            return ColumnRule::new(options, field, seed, stream, rate).map(Self::Plain);
        }
        let keys = ColumnOptions {
            options,
            column: field.name(),
        };
        options.choice(&keys.key("kind"), &["random"])?;
        let misplaced = format!(
            "does not apply to the column's type; nested values have options like 'fields.{}.…'",
            inner[0].name()
        );
        keys.forbid(&["min", "max", "max-past", "var-len", "start", "end"], &misplaced)?;
        let length = match field.data_type() {
            DataType::Struct(_) => keys.forbid(&["length"], &misplaced).map(|()| 1)?,
            _ => keys.number("length")?.unwrap_or(3),
        };
        let inner = inner.iter().zip(1..).map(|(inner, position)| {
            Self::new(options, inner, seed, mix(stream).wrapping_add(position), rate)
        });
        let rule = Self::Nested(NestedRule {
            data_type: field.data_type().clone(),
            inner: inner.collect::<Result<_, _>>()?,
            length,
            seed,
            stream,
            null_share: keys.null_share(field)?,
        });
        if rule.bytes() > VALUE_BYTES_MAX {
            let reason = format!("would have values of more than {VALUE_BYTES_MAX} bytes: lower its lengths");
            return Err(options.invalid_column(field.name(), &reason));
        }
        Ok(rule)
    }

    /// Of one value, about.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Plain(rule) => rule.bytes_max(),
            Self::Nested(rule) => rule
                .inner
                .iter()
                .map(Self::bytes)
                .sum::<u64>()
                .max(8)
                .saturating_mul(rule.length as u64),
        }
    }

    /// Rows until the first sequence ends.
    pub(super) fn sequence_length(&self) -> Option<u64> {
        match self {
            Self::Plain(rule) => rule.sequence_length(),
            Self::Nested(rule) => rule.inner.iter().filter_map(Self::sequence_length).min(),
        }
    }

    /// The values of these rows. `salt` distinguishes the entries of collections, and is 0 for a table's own columns.
    pub(super) fn array(&self, rows: &RowNumbers, salt: u64) -> Result<ArrayRef, ArrowError> {
        match self {
            Self::Plain(rule) => Ok(rule.salted(salt).array(rows.clone())),
            Self::Nested(rule) => rule.array(rows, salt),
        }
    }
}

impl NestedRule {
    fn array(&self, rows: &RowNumbers, salt: u64) -> Result<ArrayRef, ArrowError> {
        let is_valid =
            |row| RandomStream::new(self.seed ^ salt, self.stream, row).next() >> 32 >= self.null_share;
        let valid: NullBuffer = rows.clone().map(is_valid).collect();
        let salts = (1..=self.length as u64).map(|position| mix(salt.wrapping_add(position)));
        match &self.data_type {
            DataType::List(element) => {
                let entries_by_index = salts
                    .map(|salt| self.inner[0].array(rows, salt))
                    .collect::<Result<Vec<_>, _>>()?;
                let (offsets, values) = collect(element, &entries_by_index, &valid, &mut |_, _| true)?;
                Ok(Arc::new(ListArray::try_new(
                    element.clone(),
                    offsets,
                    values,
                    Some(valid),
                )?))
            }
            DataType::Map(entry, _) => {
                let entries_by_index = salts
                    .map(|salt| self.row(entry.data_type(), rows, salt, None))
                    .collect::<Result<Vec<_>, _>>()?;
                let comparable = |position: &ArrayRef| {
                    let keys = &position.as_struct().columns()[..1];
                    RowConverter::new(vec![SortField::new(keys[0].data_type().clone())])?
                        .convert_columns(keys)
                };
                let keys = entries_by_index
                    .iter()
                    .map(comparable)
                    .collect::<Result<Vec<_>, _>>()?;
                // As in Flink, a key that is drawn twice makes the map shorter.
                let mut seen_keys = HashSet::new();
                let mut is_new =
                    |position: usize, row| seen_keys.insert((row, keys[position].row(row).data()));
                let (offsets, entries) = collect(entry, &entries_by_index, &valid, &mut is_new)?;
                Ok(Arc::new(MapArray::try_new(
                    entry.clone(),
                    offsets,
                    entries.as_struct().clone(),
                    Some(valid),
                    false,
                )?))
            }
            row => self.row(row, rows, salt, Some(valid)),
        }
    }

    fn row(
        &self,
        data_type: &DataType,
        rows: &RowNumbers,
        salt: u64,
        valid: Option<NullBuffer>,
    ) -> Result<ArrayRef, ArrowError> {
        let DataType::Struct(fields) = data_type else {
            return Err(ArrowError::SchemaError(format!("{data_type} is not a ROW")));
        };
        let columns = self.inner.iter().map(|rule| rule.array(rows, salt));
        Ok(Arc::new(StructArray::try_new(
            fields.clone(),
            columns.collect::<Result<_, _>>()?,
            valid,
        )?))
    }
}

/// Collections out of `entries_by_index`, which holds all first entries, all second ones, and so on.
fn collect(
    entry: &Field,
    entries_by_index: &[ArrayRef],
    valid: &NullBuffer,
    keeps: &mut dyn FnMut(usize, usize) -> bool,
) -> Result<(OffsetBuffer<i32>, ArrayRef), ArrowError> {
    let (mut picked, mut lengths) = (Vec::new(), vec![0; valid.len()]);
    for row in valid.valid_indices() {
        for position in (0..entries_by_index.len()).filter(|position| keeps(*position, row)) {
            picked.push((position, row));
            lengths[row] += 1;
        }
    }
    let entries_by_index: Vec<&dyn Array> = entries_by_index.iter().map(AsRef::as_ref).collect();
    let values = match picked.is_empty() {
        true => new_empty_array(entry.data_type()),
        false => interleave(&entries_by_index, &picked)?,
    };
    Ok((OffsetBuffer::from_lengths(lengths), values))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::datagen::Datagen;
    use crate::generator::reader::Generator as _;
    use arrow::datatypes::Int32Type;
    use arrow::util::display::array_value_to_string;
    use holdfast_base::testing::test_table;
    use holdfast_dataflow::nested;

    fn generator(data_type: DataType, options: &[(&str, &str)]) -> Result<Datagen, ConnectorError> {
        Datagen::new(&test_table("datagen", options, &[("c", data_type)]))
    }

    #[test]
    fn options_reach_every_value() {
        let row = nested::row([
            ("l", nested::array(DataType::Int32)),
            ("m", nested::map(DataType::Utf8, DataType::Int8)),
        ]);
        let inner = [
            ("fields.c.l.length", "2"),
            ("fields.c.l.element.min", "7"),
            ("fields.c.l.element.max", "7"),
            ("fields.c.m.key.length", "0"),
            ("fields.c.m.value.min", "127"),
        ];
        for (data_type, options, expected) in [
            (row, &inner[..], "{l: [7, 7], m: {: 127}}"),
            (nested::array(DataType::Utf8), &[("fields.c.length", "0")], "[]"),
            (
                DataType::Binary,
                &[
                    ("fields.c.kind", "sequence"),
                    ("fields.c.start", "258"),
                    ("fields.c.end", "300"),
                ],
                "0000000000000102",
            ),
            (
                DataType::Decimal128(4, 2),
                &[("fields.c.min", "99.99"), ("fields.c.max", "100")],
                "99.99",
            ),
        ] {
            let rows = generator(data_type, options)
                .unwrap()
                .generate(0, 1, 2, 0)
                .unwrap();
            assert_eq!(array_value_to_string(rows.column(0), 0).unwrap(), expected);
        }
    }

    #[test]
    fn entries_differ_and_depend_on_the_row_alone() {
        let table = generator(
            nested::array(nested::array(DataType::Int32)),
            &[("fields.c.null-rate", "0.5")],
        )
        .unwrap();
        let rows = table.generate(0, 1, 100, 0).unwrap();
        let nulls = rows.column(0).null_count();
        assert!((30..70).contains(&nulls), "{nulls}");
        let numbers = rows
            .column(0)
            .as_list::<i32>()
            .values()
            .as_list::<i32>()
            .values()
            .as_primitive::<Int32Type>();
        assert_eq!(numbers.iter().collect::<HashSet<_>>().len(), (100 - nulls) * 9);
        assert_eq!(table.generate(40, 1, 20, 0).unwrap(), rows.slice(40, 20));
    }

    #[test]
    fn misplaced_and_huge_options_are_refused() {
        for (option, reason) in [
            (("fields.c.min", "1"), "fields.c.element."),
            (("fields.c.length", "99999999999"), "lower its lengths"),
            (
                ("fields.c.elment.max", "1"),
                "did you mean 'fields.c.element.max'",
            ),
        ] {
            let error = generator(nested::array(DataType::Int32), &[option])
                .err()
                .unwrap()
                .to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
