//! Arguments that a kernel prepares before it uses them: patterns, delimiters, names of time zones. They are nearly always
//! constant, and are then prepared once for a batch.

use super::text_column::{all_bytes, value_at};
use super::{FunctionError, strings};
use arrow::array::{Array, ArrayRef, StringArray};

/// The value of all rows, if they have the same one and it is not NULL.
pub(crate) fn constant_text(array: &StringArray) -> Option<&str> {
    if array.is_empty() || array.null_count() > 0 {
        return None;
    }
    let (first, bytes, offsets) = (array.value(0), all_bytes(array), array.value_offsets());
    let lengths = offsets.iter().zip(&offsets[1..]).map(|(start, end)| end - start);
    // A loop without an early exit is compiled to vector instructions.
    let is_even = lengths.fold(true, |is_even, length| is_even & (length == first.len() as i32));
    (is_even && bytes[first.len()..] == bytes[..bytes.len() - first.len()]).then_some(first)
}

/// A string argument, with what was made of its latest value.
pub(crate) struct PreparedArgument<'a, T> {
    texts: &'a StringArray,
    is_constant: bool,
    latest: Option<(&'a str, T)>,
}

impl<'a, T> PreparedArgument<'a, T> {
    pub(crate) fn new(array: &'a ArrayRef) -> Self {
        let texts = strings(array);
        Self {
            texts,
            is_constant: constant_text(texts).is_some(),
            latest: None,
        }
    }

    /// What `prepare` makes of row `i`; `None` if that is NULL.
    #[inline(always)]
    pub(crate) fn get(&mut self, i: usize, prepare: impl FnOnce(&'a str) -> T) -> Option<&mut T> {
        self.try_get(i, |text| Ok(prepare(text)))?.ok()
    }

    /// The same if it can fail. A value that no row asks for is not prepared, and so does not fail.
    #[inline(always)]
    pub(crate) fn try_get(
        &mut self,
        i: usize,
        prepare: impl FnOnce(&'a str) -> Result<T, FunctionError>,
    ) -> Option<Result<&mut T, FunctionError>> {
        if !self.is_constant || self.latest.is_none() {
            let text = value_at(self.texts, i)?;
            if self.latest.as_ref().is_none_or(|(latest, _)| *latest != text) {
                match prepare(text) {
                    Ok(prepared) => self.latest = Some((text, prepared)),
                    Err(error) => return Some(Err(error)),
                }
            }
        }
        self.latest.as_mut().map(|(_, prepared)| Ok(prepared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn only_equal_rows_are_constant() {
        let constant = |rows: &[Option<&str>]| constant_text(&rows.iter().collect()).map(str::to_owned);
        assert_eq!(constant(&[Some("ab"); 3]).as_deref(), Some("ab"));
        assert_eq!(constant(&[Some(""); 2]).as_deref(), Some(""));
        assert_eq!(constant(&[Some("a"), Some("aa"), Some("")]), None);
        assert_eq!(constant(&[Some("ab"), Some("ab"), Some("ba")]), None);
        assert_eq!(constant(&[Some(""), None]), None);
        assert_eq!(constant(&[]), None);
        assert_eq!(
            constant_text(&StringArray::from(vec!["x", "y", "y"]).slice(1, 2)),
            Some("y")
        );
    }

    #[test]
    fn a_value_is_prepared_when_it_changes() {
        let array: ArrayRef = Arc::new(StringArray::from(vec![Some("a"), Some("a"), None, Some("bb")]));
        let (mut argument, mut prepared) = (PreparedArgument::new(&array), Vec::new());
        let mut length = |i| {
            let length = argument.get(i, |text| {
                prepared.push(text);
                text.len()
            });
            length.copied()
        };
        assert_eq!([0, 1, 2, 3].map(&mut length), [Some(1), Some(1), None, Some(2)]);
        assert_eq!(prepared, ["a", "bb"]);
    }
}
