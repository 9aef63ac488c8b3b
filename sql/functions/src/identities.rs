//! Equality of values of any type, for the elements of arrays and the keys of maps.

use super::nested::Lists;
use super::{FunctionError, floats, strings};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use std::collections::HashMap;
use std::ops::Index;

/// For each value of a column, bytes that are equal only for equal values of its type. The order of a map's entries is
/// ignored. `COLLECT` sorts by these bytes, and must retract what an earlier build has emitted, so they never change.
pub(crate) struct Identities {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
}

impl Index<usize> for Identities {
    type Output = [u8];

    #[inline]
    fn index(&self, i: usize) -> &[u8] {
        &self.bytes[self.offsets[i]..self.offsets[i + 1]]
    }
}

impl Identities {
    pub(crate) fn of(array: &ArrayRef) -> Result<Self, FunctionError> {
        Ok(match array.data_type() {
            DataType::Null => Self::framed(array, |_, _| {}),
            DataType::Boolean => {
                let values = array.as_boolean();
                Self::framed(array, |i, out| out.push(values.value(i).into()))
            }
            DataType::Utf8 => {
                let values = strings(array);
                Self::framed(array, |i, out| out.extend(values.value(i).as_bytes()))
            }
            DataType::Binary => {
                let values = array.as_binary::<i32>();
                Self::framed(array, |i, out| out.extend(values.value(i)))
            }
            DataType::Struct(_) => {
                let fields = array.as_struct().columns().iter().map(Self::of);
                let fields = fields.collect::<Result<Vec<_>, _>>()?;
                Self::framed(array, |i, out| {
                    fields.iter().for_each(|field| out.extend(&field[i]))
                })
            }
            ty @ (DataType::List(_) | DataType::Map(..)) => {
                let lists = Lists::of(array)?;
                let inner = Self::of(&lists.values)?;
                let mut elements = Vec::new();
                Self::framed(array, |row, out| {
                    elements.extend(lists.range(row).unwrap_or_default().map(|i| &inner[i]));
                    if matches!(ty, DataType::Map(..)) {
                        elements.sort_unstable();
                    }
                    elements.drain(..).for_each(|element| out.extend(element));
                })
            }
            ty => {
                let width = ty
                    .primitive_width()
                    .ok_or_else(|| FunctionError::Internal(format!("{ty} cannot be compared")))?;
                let data = floats::canonical(array)?.to_data();
                let values = &data.buffers()[0][data.offset() * width..];
                Self::framed(array, |i, out| out.extend(&values[i * width..][..width]))
            }
        })
    }

    /// NULL is one byte, and all else begins with its length: values in a row cannot be mistaken for others.
    fn framed(array: &ArrayRef, mut write: impl FnMut(usize, &mut Vec<u8>)) -> Self {
        const LENGTH: usize = size_of::<usize>();
        let nulls = array.logical_nulls();
        let mut bytes = Vec::with_capacity(array.len() * (1 + 2 * LENGTH));
        let mut offsets = Vec::with_capacity(array.len() + 1);
        offsets.push(0);
        for i in 0..array.len() {
            let is_valid = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(i));
            bytes.push(u8::from(is_valid));
            if is_valid {
                bytes.extend([0; LENGTH]);
                let start = bytes.len();
                write(i, &mut bytes);
                let length = bytes.len() - start;
                bytes[start - LENGTH..start].copy_from_slice(&length.to_le_bytes());
            }
            offsets.push(bytes.len());
        }
        Self { bytes, offsets }
    }
}

/// So many values of a set are compared one by one, which spares short arrays the hashing.
const LISTED_MAX: usize = 8;

/// The distinct elements of one row, numbered in the order of their insertion. It keeps its memory from row to row.
#[derive(Default)]
pub(crate) struct IdentitySet<'a> {
    listed: Vec<&'a [u8]>,
    hashed: HashMap<&'a [u8], usize>,
}

impl<'a> IdentitySet<'a> {
    pub(crate) fn clear(&mut self) {
        self.listed.clear();
        // Clearing takes time by capacity, so the rows after a very long one must not inherit its table.
        let used = self.hashed.len();
        self.hashed.clear();
        self.hashed.shrink_to(4 * used.max(256));
    }

    /// The number of a value, if it is in the set.
    pub(crate) fn find(&self, value: &[u8]) -> Option<usize> {
        let listed = self.listed.iter().position(|known| *known == value);
        listed.or_else(|| self.hashed.get(value).copied())
    }

    /// Adds a value, or returns its number if it is in the set already.
    pub(crate) fn insert(&mut self, value: &'a [u8]) -> Option<usize> {
        if let Some(number) = self.find(value) {
            return Some(number);
        }
        if self.listed.len() < LISTED_MAX {
            self.listed.push(value);
        } else {
            self.hashed.insert(value, LISTED_MAX + self.hashed.len());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_numbers_beyond_the_listed_ones() {
        let values: Vec<[u8; 1]> = (0..30).map(|n| [n]).collect();
        let mut set = IdentitySet::default();
        for _ in 0..2 {
            assert!(values.iter().all(|value| set.insert(value).is_none()));
            assert!(
                values
                    .iter()
                    .all(|value| set.insert(value) == Some(value[0].into()))
            );
            set.clear();
        }
    }
}
