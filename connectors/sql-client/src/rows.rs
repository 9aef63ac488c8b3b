//! Rows whose values are text, in one buffer.

/// Rows of equal width, filled value by value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextRows {
    width: usize,
    text: Vec<u8>,
    values: Vec<Option<std::ops::Range<usize>>>,
}

impl TextRows {
    /// No rows yet. A row has at least one value.
    #[must_use]
    pub fn new(width: usize) -> Self {
        Self {
            width: width.max(1),
            text: Vec::new(),
            values: Vec::new(),
        }
    }

    /// Adds the next value; `None` is NULL.
    #[inline]
    pub fn push(&mut self, value: Option<&[u8]>) {
        let start = self.text.len();
        self.text.extend_from_slice(value.unwrap_or_default());
        self.values.push(value.map(|_| start..self.text.len()));
    }

    /// Adds the text that `write` appends as the next value.
    #[inline]
    pub fn push_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.text.len();
        write(&mut self.text);
        self.values.push(Some(start..self.text.len()));
    }

    /// Removes all rows, and keeps their memory.
    pub fn clear(&mut self) {
        self.text.clear();
        self.values.clear();
    }

    /// The number of complete rows.
    #[must_use]
    #[inline]
    pub fn count(&self) -> usize {
        self.values.len() / self.width
    }

    /// The memory that the rows take.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.text.len() + size_of_val(self.values.as_slice())
    }

    /// A value, or `None` for NULL and beyond the last row.
    #[must_use]
    #[inline]
    pub fn value(&self, row: usize, column: usize) -> Option<&[u8]> {
        Some(&self.text[self.values.get(row * self.width + column)?.clone()?])
    }

    pub fn row(&self, row: usize) -> impl Iterator<Item = Option<&[u8]>> {
        (0..self.width).map(move |column| self.value(row, column))
    }
}
