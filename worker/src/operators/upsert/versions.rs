//! The rows of one key in the order of their arrival. Adding and removing a row take logarithmic time.

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::StateValue;
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::logged::StoredItem;
use crate::state::values::sequenced::{Sequenced, SequencedItem};

/// What a Recall stores for a row on which its function has failed, and which it has not emitted. A real row begins with 0 or 1.
pub const FAILED_ROW: &[u8] = &[0xff];

/// The rows of one key.
#[derive(Clone, Default)]
pub struct Versions {
    /// `None` only if there is no row.
    newest: Option<Box<[u8]>>,
    /// The others, oldest first. Most keys never have any.
    earlier: Option<Box<Sequenced<EarlierVersion>>>,
    /// The source is reading its snapshot again, and has not sent this key yet. It is stored as an empty first row.
    is_stale: bool,
}

#[derive(Clone)]
struct EarlierVersion(Box<[u8]>);

impl StoredItem for EarlierVersion {
    fn heap_bytes(&self) -> usize {
        self.0.len()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.bytes(&self.0);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self(from.bytes()?.into()))
    }
}

impl SequencedItem for EarlierVersion {
    fn order(&self) -> &[u8] {
        &[]
    }

    fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Versions {
    /// The row that came last.
    pub fn newest(&self) -> Option<&[u8]> {
        self.newest.as_deref()
    }

    /// All rows, the oldest first.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        let earlier = self.earlier.iter().flat_map(|earlier| earlier.iter());
        earlier.map(EarlierVersion::bytes).chain(self.newest())
    }

    /// [`Self::rows`] without each [`FAILED_ROW`].
    pub fn real_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.rows().filter(|row| *row != FAILED_ROW)
    }

    /// The last of [`Self::real_rows`].
    pub fn newest_real(&self) -> Option<&[u8]> {
        match self.newest() {
            Some(FAILED_ROW) => self.real_rows().last(),
            newest => newest,
        }
    }

    /// Whether no row was added or removed since [`Self::mark_stale`].
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Marks the key, if it has a row.
    pub fn mark_stale(&mut self) {
        self.is_stale = self.newest.is_some();
    }

    pub fn push(&mut self, row: &[u8]) {
        self.is_stale = false;
        if let Some(previous) = self.newest.replace(row.into()) {
            self.earlier
                .get_or_insert_default()
                .push(EarlierVersion(previous));
        }
    }

    /// Removes the row that came last.
    pub fn pop(&mut self) -> Option<Box<[u8]>> {
        self.is_stale = false;
        let previous = self.earlier.as_deref_mut().and_then(|earlier| {
            let last = earlier.len().checked_sub(1)?;
            Some(earlier.remove(last).0)
        });
        std::mem::replace(&mut self.newest, previous)
    }

    /// Gives the rows the columns of the current layout.
    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        let stored = std::mem::take(self);
        for row in stored.rows() {
            match row {
                FAILED_ROW => self.push(row),
                _ => self.push(&conversion.convert(row)?),
            }
        }
        self.is_stale = stored.is_stale;
        Ok(())
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes the oldest row with these values. Returns whether there was one.
    pub fn remove(&mut self, row: &[u8]) -> bool {
        if let Some(earlier) = &mut self.earlier
            && let Some(index) = earlier.find(&[], row)
        {
            earlier.remove(index);
            self.is_stale = false;
            return true;
        }
        self.newest() == Some(row) && self.pop().is_some()
    }
}

impl StateValue for Versions {
    fn is_empty(&self) -> bool {
        self.newest.is_none()
    }

    fn heap_bytes(&self) -> usize {
        let earlier = self.earlier.as_deref();
        let earlier_bytes = earlier.map_or(0, |earlier| size_of_val(earlier) + earlier.heap_bytes());
        self.newest().map_or(0, |row| row.len() + 16) + earlier_bytes
    }

    fn encode(&self, out: &mut StateWriter) {
        if self.is_stale {
            out.bytes(&[]);
        }
        self.rows().for_each(|row| out.bytes(row));
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut versions = Self::default();
        let mut is_stale = false;
        while from.remaining() > 0 {
            match from.bytes()? {
                [] => is_stale = true,
                row => versions.push(row),
            }
        }
        versions.is_stale = is_stale;
        Ok(versions)
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

/// A table writes no change set of an empty value.
impl Incremental for Versions {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        if self.is_stale {
            out.bytes(&[]);
        }
        out.bytes(self.newest().unwrap_or_default());
        self.earlier.get_or_insert_default().encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let first = from.bytes()?;
        self.is_stale = first.is_empty();
        let newest = if self.is_stale { from.bytes()? } else { first };
        self.newest = Some(newest.into());
        self.earlier.get_or_insert_default().apply_changes(from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::values::changes::replicate;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_key_behaves_as_a_list(steps in prop::collection::vec((0u8..100, 0u8..60), 0..900)) {
            let (mut versions, mut model) = (Versions::default(), Vec::new());
            let mut replica = Versions::default();
            for (step, (random, value)) in steps.into_iter().enumerate() {
                // The test goes on with what the change sets have built.
                if step % 11 == 0 && !versions.is_empty() {
                    if random % 2 == 0 {
                        versions.mark_stale();
                    }
                    replicate(&mut versions, &mut replica);
                    prop_assert_eq!(replica.is_stale(), versions.is_stale());
                    std::mem::swap(&mut versions, &mut replica);
                }
                // The key grows at first and shrinks later.
                if random < if step < 300 { 75 } else { 25 } {
                    versions.push(&[value]);
                    model.push(value);
                } else {
                    let position = model.iter().position(|known| *known == value);
                    prop_assert_eq!(versions.remove(&[value]), position.map(|at| model.remove(at)).is_some());
                }
                prop_assert_eq!(versions.newest().map(|row| row[0]), model.last().copied());
                prop_assert_eq!(versions.rows().count(), model.len());
            }
            let mut stored = StateWriter::default();
            versions.encode(&mut stored);
            let restored = Versions::decode(&mut StateReader::new(&stored.out)).unwrap();
            prop_assert_eq!(restored.is_stale(), versions.is_stale());
            prop_assert_eq!(restored.rows().flatten().copied().collect::<Vec<u8>>(), model);
        }
    }

    /// A search or a shift of all rows for each removal would keep this test running for minutes.
    #[test]
    fn many_rows_of_one_key_are_updated_and_removed() {
        const ROWS: u32 = 300_000;
        let mut versions = Versions::default();
        (0..ROWS).for_each(|id| versions.push(&id.to_le_bytes()));
        for id in (0..ROWS).rev() {
            assert!(versions.remove(&id.to_le_bytes()));
            versions.push(b"equal");
        }
        assert!((0..ROWS).all(|_| versions.remove(b"equal")));
        assert!(versions.is_empty());
    }
}
