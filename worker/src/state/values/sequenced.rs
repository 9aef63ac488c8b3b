//! Byte strings of one key in a sort order, and in the order of their arrival where that order ties. One of them is found by
//! its bytes in logarithmic time, however many tie: a retraction names its row by value.

use super::changes::{ChangeWriter, Incremental};
use super::logged::{LoggedTree, StoredItem};
use crate::keys::compare::compare;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use holdfast_common::keygroup::key_hash;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::convert::Infallible;

/// Items that are compared one by one. Beyond them a search uses the hash index.
const SCANNED_MAX: usize = 16;

/// What a [`Sequenced`] holds.
pub trait SequencedItem: StoredItem {
    /// Bytes that sort as the item does; empty if only arrival counts.
    fn order(&self) -> &[u8];

    /// All its bytes, which distinguish it from other items.
    fn bytes(&self) -> &[u8];

    /// Equal items have the same one.
    fn value_hash(&self) -> u64 {
        key_hash(self.bytes())
    }
}

/// Where an item goes among those that tie with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ties {
    /// Before them.
    First,
    /// After them.
    Last,
}

/// Items in sort order, with ties in arrival order.
#[derive(Debug, Clone)]
pub struct Sequenced<T> {
    items: LoggedTree<NumberedItem<T>>,
    /// Built when [`Self::find`] first meets many ties. It is not stored.
    index: Option<Box<HashIndex>>,
}

#[derive(Debug, Clone)]
struct NumberedItem<T> {
    item: T,
    /// While there is an index, it ascends among items that tie. It is not stored.
    number: i64,
}

impl<T: StoredItem> StoredItem for NumberedItem<T> {
    #[inline]
    fn heap_bytes(&self) -> usize {
        self.item.heap_bytes()
    }

    #[inline]
    fn encode(&self, out: &mut StateWriter) {
        self.item.encode(out);
    }

    #[inline]
    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        T::decode(from).map(|item| Self { item, number: 0 })
    }
}

#[derive(Debug, Clone)]
struct HashIndex {
    /// The hash and the number of each item. A hash table would degrade with many equal items.
    entries: BTreeSet<(u64, i64)>,
    /// No item's number is further from zero.
    inserted: i64,
}

impl<T> Default for Sequenced<T> {
    fn default() -> Self {
        Self {
            items: LoggedTree::default(),
            index: None,
        }
    }
}

impl<T: SequencedItem> Sequenced<T> {
    /// How many items there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// About how much memory it takes beside its own size.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let indexed = self.index.as_ref().map_or(0, |index| index.entries.len());
        self.items.heap_bytes() + 3 * indexed * size_of::<(u64, i64)>() / 2
    }

    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.items.get(index).map(|numbered| &numbered.item)
    }

    /// Asks the processor for its first items.
    #[inline]
    pub fn prefetch(&self) {
        self.items.prefetch();
    }

    /// Asks the processor for the item at which [`Self::index_for`] begins.
    #[inline]
    pub fn prefetch_last(&self) {
        if let Some(last) = self.items.last() {
            prefetch_index::prefetch_index(std::slice::from_ref(last), 0);
        }
    }

    #[must_use]
    pub fn last(&self) -> Option<&T> {
        self.items.last().map(|numbered| &numbered.item)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(0)
    }

    pub fn iter_from(&self, index: usize) -> impl Iterator<Item = &T> {
        self.items.iter_from(index).map(|numbered| &numbered.item)
    }

    /// The index that a new item of this order would get.
    #[must_use]
    #[inline]
    pub fn index_for(&self, order: &[u8], ties: Ties) -> usize {
        let last_before = match ties {
            Ties::First => Ordering::Less,
            Ties::Last => Ordering::Equal,
        };
        // Most rows are too low for a Top-N, and rows in the order of time come last.
        if self
            .last()
            .is_none_or(|last| compare(last.order(), order) <= last_before)
        {
            return self.len();
        }
        if self.len() == 1 {
            return 0;
        }
        self.items.partition_point(
            #[inline(always)]
            |numbered| compare(numbered.item.order(), order) <= last_before,
        )
    }

    /// Inserts an item at the index that [`Self::index_for`] returned for the same `ties`.
    pub fn insert(&mut self, index: usize, item: T, ties: Ties) {
        let mut number = 0;
        if let Some(hashes) = &mut self.index {
            hashes.inserted += 1;
            number = match ties {
                Ties::First => -hashes.inserted,
                Ties::Last => hashes.inserted,
            };
            hashes.entries.insert((item.value_hash(), number));
        }
        self.items.insert(index, NumberedItem { item, number });
    }

    /// Changes the item of a sequence that has just one.
    #[inline]
    pub fn change_only(&mut self, change: impl FnOnce(&mut T)) {
        debug_assert_eq!(self.len(), 1);
        self.items.update(0, |only| change(&mut only.item));
        self.index = None;
    }

    /// Changes the form of the item at an index, but neither its order nor its hash.
    pub fn reshape(&mut self, index: usize, change: impl FnOnce(&mut T)) {
        self.items.update(index, |numbered| change(&mut numbered.item));
    }

    /// Appends an item that sorts before no other.
    pub fn push(&mut self, item: T) {
        self.insert(self.len(), item, Ties::Last);
    }

    /// Removes the item at an index, which is less than the length.
    pub fn remove(&mut self, index: usize) -> T {
        let NumberedItem { item, number } = self.items.remove(index);
        if let Some(hashes) = &mut self.index {
            hashes.entries.remove(&(item.value_hash(), number));
        }
        item
    }

    /// The index of the first item with this order and these bytes.
    pub fn find(&mut self, order: &[u8], bytes: &[u8]) -> Option<usize> {
        let is_it = |item: &T| Ok::<_, Infallible>(item.bytes() == bytes);
        let Ok(found) = self.find_by(order, || key_hash(bytes), is_it);
        found
    }

    /// The index of the first item with this order that `is_it` accepts. Such items have the [hash](SequencedItem::value_hash).
    ///
    /// # Errors
    /// Those of `is_it`.
    pub fn find_by<E>(
        &mut self,
        order: &[u8],
        hash: impl FnOnce() -> u64,
        mut is_it: impl FnMut(&T) -> Result<bool, E>,
    ) -> Result<Option<usize>, E> {
        if self.index.is_none() {
            let first = self.index_for(order, Ties::First);
            let ties = self.iter_from(first).take_while(|item| item.order() == order);
            let mut scanned = 0;
            for item in ties.take(SCANNED_MAX) {
                if is_it(item)? {
                    return Ok(Some(first + scanned));
                }
                scanned += 1;
            }
            if scanned < SCANNED_MAX {
                return Ok(None);
            }
        }
        let hashes = self.index.get_or_insert_with(|| build_index(&mut self.items));
        let (items, hash) = (&self.items, hash());
        for (_, wanted) in hashes.entries.range((hash, i64::MIN)..=(hash, i64::MAX)) {
            let index = items.partition_point(|known| (known.item.order(), known.number) < (order, *wanted));
            if let Some(known) = items.get(index).filter(|known| known.item.order() == order)
                && is_it(&known.item)?
            {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Appends the number of items, and then the items.
    pub fn encode(&self, out: &mut StateWriter) {
        self.items.encode(out);
    }

    /// The reverse.
    ///
    /// # Errors
    /// If the bytes are corrupt.
    pub fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        LoggedTree::decode(from).map(|items| Self { items, index: None })
    }
}

/// Numbers the items in their order.
fn build_index<T: SequencedItem>(items: &mut LoggedTree<NumberedItem<T>>) -> Box<HashIndex> {
    let mut entries: Vec<(u64, i64)> = Vec::with_capacity(items.len());
    items.update_unstored(|numbered| {
        numbered.number = entries.len() as i64;
        entries.push((numbered.item.value_hash(), numbered.number));
    });
    Box::new(HashIndex {
        inserted: entries.len() as i64,
        entries: entries.into_iter().collect(),
    })
}

impl<T: SequencedItem> Incremental for Sequenced<T> {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        self.items.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.index = None;
        self.items.apply_changes(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::values::changes::replicate;
    use std::cell::Cell;

    thread_local! {
        static READS: Cell<usize> = const { Cell::new(0) };
    }

    /// A byte of order, then a number. Counts how often it is read.
    #[derive(Debug, Clone, Copy, PartialEq)]
    struct Counted([u8; 5]);

    impl Counted {
        fn new(order: u8, number: u32) -> Self {
            let [a, b, c, d] = number.to_be_bytes();
            Self([order, a, b, c, d])
        }
    }

    impl StoredItem for Counted {
        fn heap_bytes(&self) -> usize {
            0
        }

        fn encode(&self, out: &mut StateWriter) {
            out.out.extend(self.0);
        }

        fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
            Ok(Self::new(from.u8()?, from.u32()?.swap_bytes()))
        }
    }

    impl SequencedItem for Counted {
        fn order(&self) -> &[u8] {
            &self.bytes()[..1]
        }

        fn bytes(&self) -> &[u8] {
            READS.set(READS.get() + 1);
            &self.0
        }
    }

    #[test]
    fn finds_the_first_equal_item_among_ties() {
        let (mut items, mut model) = (Sequenced::default(), Vec::<Counted>::new());
        let mut replica = Sequenced::default();
        for step in 0u64..6000 {
            // The test goes on with what the change sets have built.
            if step % 97 == 0 {
                let bytes = replicate(&mut items, &mut replica);
                assert!(bytes <= 5 + 97 * 10, "{bytes}");
                std::mem::swap(&mut items, &mut replica);
            }
            let random = key_hash(&step.to_le_bytes());
            let item = Counted::new((random >> 8) as u8 % 3, (random >> 32) as u32 % 90);
            if random % 5 < 3 {
                let ties = [Ties::First, Ties::Last][(random >> 16) as usize % 2];
                let index = items.index_for(item.order(), ties);
                items.insert(index, item, ties);
                model.insert(index, item);
                continue;
            }
            let found = items.find(item.order(), item.bytes());
            assert_eq!(found, model.iter().position(|known| *known == item));
            if let Some(index) = found {
                assert_eq!(items.remove(index), model.remove(index));
            }
        }
        assert!(items.iter().eq(&model) && model.is_sorted_by_key(|item| item.0[0]));
    }

    #[test]
    fn a_search_reads_few_of_many_ties() {
        const COUNT: u32 = 20_000;
        for distinct in [COUNT, 2] {
            let mut items = Sequenced::default();
            let item = |number: u32| Counted::new(7, number / (COUNT / distinct));
            (0..COUNT).for_each(|number| items.push(item(number)));
            READS.set(0);
            for number in (0..COUNT).rev() {
                let index = items.find(&[7], &item(number).0);
                items.remove(index.expect("it was pushed"));
            }
            assert!(READS.get() < 40 * COUNT as usize, "{} reads", READS.get());
        }
    }
}
