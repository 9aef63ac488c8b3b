//! JSON objects and arrays into `ROW`, `MAP` and `ARRAY` columns. Pure.

use super::object::{Fields, Trouble, Value, members};
use super::options::JsonOptions;
use super::value::Scratch;
use crate::builder::column::{Column, Values};
use crate::builder::nested::{Damage, Nested, inner_fields};
use arrow::datatypes::{DataType, FieldRef};
use holdfast_dataflow::text::time::Separator;
use std::collections::HashMap;

/// Entries of a map whose keys are compared each with each; more are hashed.
const COMPARED_MAX: usize = 16;

/// Reads the values of one nested column.
pub(crate) struct JsonNested {
    /// The names of a row's fields.
    fields: Fields,
    fail_on_missing: bool,
    inner: InnerReaders,
}

struct InnerReaders {
    /// One for each inner column that is nested itself.
    nested: Vec<Option<JsonNested>>,
    scratch: Scratch,
}

impl InnerReaders {
    fn put(
        &mut self,
        nested: &mut Nested,
        index: usize,
        value: Value<'_>,
        damage: &mut Damage,
    ) -> Result<(), String> {
        let column = &mut nested.columns[index];
        if self.scratch.put_usual(&mut column.values, index, value) {
            return Ok(());
        }
        let result = match &mut self.nested[index] {
            Some(reader) => reader.put(column, value, &mut self.scratch, damage),
            None => self.scratch.put(column, value),
        };
        damage.settle(column, result)
    }
}

impl JsonNested {
    /// A reader for each field that is nested.
    pub(crate) fn of_fields(fields: &[FieldRef], options: &JsonOptions) -> Vec<Option<Self>> {
        let reader = |field: &FieldRef| {
            let inner = inner_fields(field.data_type());
            (!inner.is_empty()).then(|| Self {
                fields: Fields::new(inner.iter().map(|field| field.name().clone()).zip(0..).collect()),
                fail_on_missing: options.fail_on_missing,
                inner: InnerReaders {
                    nested: Self::of_fields(inner, options),
                    scratch: Scratch::new(options.separator(), inner.len()),
                },
            })
        };
        fields.iter().map(reader).collect()
    }

    /// Appends a value. `outer` belongs to the object or array that holds it.
    pub(crate) fn put(
        &mut self,
        column: &mut Column,
        value: Value<'_>,
        outer: &mut Scratch,
        damage: &mut Damage,
    ) -> Result<(), String> {
        let (Value::Nested(json), Values::Nested(nested)) = (value, &mut column.values) else {
            return outer.put(column, value);
        };
        match (&nested.data_type, json[0]) {
            (DataType::Struct(_), b'{') => self.row(nested, json, damage)?,
            (DataType::Map(..), b'{') => self.map(nested, json, damage)?,
            (DataType::List(_), b'[') => {
                for (_, element) in members(json) {
                    self.inner.put(nested, 0, element, damage)?;
                }
            }
            _ => return Err(column.refuse(json)),
        }
        nested.end_value();
        outer.halves += std::mem::take(&mut self.inner.scratch.halves);
        Ok(())
    }

    fn row(&mut self, nested: &mut Nested, json: &[u8], damage: &mut Damage) -> Result<(), String> {
        let before = nested.len();
        let walked = self.fields.object(json, 0, |index, value| {
            // Of a field given twice the first counts, as at the top.
            match nested.columns[index].len() > before {
                true => Ok(()),
                false => self.inner.put(nested, index, value, damage),
            }
        });
        walked.map_err(|trouble| match trouble {
            Trouble::Refused(reason) => reason,
            Trouble::Malformed(fault) => fault.why.to_owned(),
        })?;
        for missing in nested.columns.iter_mut().filter(|column| column.len() == before) {
            if self.fail_on_missing {
                return Err(format!("field '{}' is missing", missing.name));
            }
            missing.null()?;
        }
        Ok(())
    }

    /// Of a key given twice the last counts, as in Flink.
    fn map(&mut self, nested: &mut Nested, json: &[u8], damage: &mut Damage) -> Result<(), String> {
        let entries: Vec<_> = members(json).collect();
        let last_places: Option<HashMap<_, usize>> =
            (entries.len() > COMPARED_MAX).then(|| entries.iter().map(|(key, _)| key).zip(0..).collect());
        for (place, (key, value)) in entries.iter().enumerate() {
            let is_last = match &last_places {
                Some(last_places) => last_places.get(key) == Some(&place),
                None => entries[place + 1..].iter().all(|(later, _)| later != key),
            };
            if is_last {
                nested.columns[0].text(key, Separator::Any)?;
                self.inner.put(nested, 1, *value, damage)?;
            }
        }
        Ok(())
    }
}
