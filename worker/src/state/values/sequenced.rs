//! Byte strings of one key in a sort order, and in the order of their arrival where that order ties. One of them is found by
//! its bytes in logarithmic time, however many tie: a retraction names its row by value.

use super::sorted::CountedTree;
use crate::keys::compare::compare;
use holdfast_common::keygroup::key_hash;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Items that are compared one by one. Beyond them a search uses the hash index.
const SCANNED_MAX: usize = 16;

/// What a [`Sequenced`] holds.
pub trait SequencedItem {
    /// Bytes that sort as the item does; empty if only arrival counts.
    fn order(&self) -> &[u8];

    /// All its bytes, which distinguish it from other items.
    fn bytes(&self) -> &[u8];

    /// The memory that it takes beside its own size.
    fn heap_bytes(&self) -> usize {
        self.bytes().len()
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

/// Items in sort order, with ties in arrival order. Sequence numbers and the index are not stored; they are rebuilt from the
/// order of the items.
#[derive(Debug, Clone)]
pub struct Sequenced<T> {
    /// Sorted by order, then by sequence number.
    items: CountedTree<(T, i64)>,
    inserted: i64,
    bytes: usize,
    /// Built when [`Self::find`] first meets many ties.
    index: Option<Box<HashIndex>>,
}

/// The hash and the sequence number of each item. A hash table would degrade with many equal items.
#[derive(Debug, Clone)]
struct HashIndex(BTreeSet<(u64, i64)>);

impl<T> Default for Sequenced<T> {
    fn default() -> Self {
        Self {
            items: CountedTree::default(),
            inserted: 0,
            bytes: 0,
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

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// About how much memory it takes beside its own size.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let indexed = self.index.as_ref().map_or(0, |_| size_of::<(u64, i64)>());
        self.bytes + 3 * self.len() * (size_of::<(T, i64)>() + indexed) / 2
    }

    /// The item at an index.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.items.get(index).map(|(item, _)| item)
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

    /// The last item.
    #[must_use]
    pub fn last(&self) -> Option<&T> {
        self.items.last().map(|(item, _)| item)
    }

    /// All items.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(0)
    }

    /// The items from an index on.
    pub fn iter_from(&self, index: usize) -> impl Iterator<Item = &T> {
        self.items.iter_from(index).map(|(item, _)| item)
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
            |(item, _)| compare(item.order(), order) <= last_before,
        )
    }

    /// Inserts an item at the index that [`Self::index_for`] returned for the same `ties`.
    pub fn insert(&mut self, index: usize, item: T, ties: Ties) {
        self.inserted += 1;
        let sequence = match ties {
            Ties::First => -self.inserted,
            Ties::Last => self.inserted,
        };
        if let Some(hashes) = &mut self.index {
            hashes.0.insert((key_hash(item.bytes()), sequence));
        }
        self.bytes += item.heap_bytes();
        self.items.insert(index, (item, sequence));
    }

    /// Changes the item of a sequence that has just one.
    #[inline]
    pub fn change_only(&mut self, change: impl FnOnce(&mut T)) {
        debug_assert_eq!(self.len(), 1);
        if let Some((item, _)) = self.items.get_mut(0) {
            change(item);
            self.bytes = item.heap_bytes();
            self.index = None;
        }
    }

    /// Appends an item that sorts before no other.
    pub fn push(&mut self, item: T) {
        self.insert(self.len(), item, Ties::Last);
    }

    /// Removes the item at an index, which is less than the length.
    pub fn remove(&mut self, index: usize) -> T {
        let (item, sequence) = self.items.remove(index);
        if let Some(hashes) = &mut self.index {
            hashes.0.remove(&(key_hash(item.bytes()), sequence));
        }
        self.bytes -= item.heap_bytes();
        item
    }

    /// The index of the first item with this order and these bytes.
    pub fn find(&mut self, order: &[u8], bytes: &[u8]) -> Option<usize> {
        if self.index.is_none() {
            let first = self.index_for(order, Ties::First);
            let ties = self.iter_from(first).take_while(|item| item.order() == order);
            let mut scanned = 0;
            for item in ties.take(SCANNED_MAX) {
                if item.bytes() == bytes {
                    return Some(first + scanned);
                }
                scanned += 1;
            }
            if scanned < SCANNED_MAX {
                return None;
            }
        }
        let items = &self.items;
        let hashes = self.index.get_or_insert_with(|| {
            let entry = |(item, sequence): &(T, i64)| (key_hash(item.bytes()), *sequence);
            Box::new(HashIndex(items.iter().map(entry).collect()))
        });
        let hash = key_hash(bytes);
        let mut candidates = hashes.0.range((hash, i64::MIN)..=(hash, i64::MAX));
        candidates.find_map(|(_, wanted)| {
            let index = items.partition_point(|(item, sequence)| (item.order(), sequence) < (order, wanted));
            items
                .get(index)
                .filter(|(item, _)| item.bytes() == bytes)
                .map(|_| index)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        for step in 0u64..6000 {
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
