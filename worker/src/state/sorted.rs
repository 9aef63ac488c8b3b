//! Items in an order, for the state of one key: as small as a vector for a few, and quick to change for millions.

use smallvec::SmallVec;

/// Items of a run at most; an insertion moves half as many.
const RUN_MAX: usize = 256;

/// Sorted items, in runs of which none is empty. The caller knows the order.
#[derive(Debug, Clone)]
pub struct Sorted<T> {
    runs: SmallVec<[Vec<T>; 1]>,
    len: usize,
}

/// Where an item stands or would stand, until the next change.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    run: usize,
    at: usize,
}

impl<T> Default for Sorted<T> {
    fn default() -> Self {
        Self {
            runs: SmallVec::new(),
            len: 0,
        }
    }
}

impl<T> Sorted<T> {
    /// How many items there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The place of the first item that is not `before`.
    pub fn find(&self, before: impl Fn(&T) -> bool) -> Place {
        let all_but_last = &self.runs[..self.runs.len().saturating_sub(1)];
        let run = all_but_last.partition_point(|run| run.last().is_some_and(&before));
        let at = self.runs.get(run).map_or(0, |run| run.partition_point(&before));
        Place { run, at }
    }

    /// The place of the item with this index.
    #[must_use]
    pub fn place(&self, index: usize) -> Place {
        let mut place = Place { run: 0, at: index };
        while place.run + 1 < self.runs.len() && place.at >= self.runs[place.run].len() {
            place.at -= self.runs[place.run].len();
            place.run += 1;
        }
        place
    }

    /// How many items stand before a place.
    #[must_use]
    pub fn index(&self, place: Place) -> usize {
        self.runs[..place.run].iter().map(Vec::len).sum::<usize>() + place.at
    }

    /// The item at a place; none at the end.
    #[must_use]
    pub fn get(&self, place: Place) -> Option<&T> {
        self.runs.get(place.run)?.get(place.at)
    }

    /// The same, to change what does not decide the order.
    pub fn get_mut(&mut self, place: Place) -> Option<&mut T> {
        self.runs.get_mut(place.run)?.get_mut(place.at)
    }

    /// All items.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.runs.iter().flatten()
    }

    /// The items from a place on.
    pub fn iter_from(&self, place: Place) -> impl Iterator<Item = &T> {
        let first = self.runs.get(place.run).and_then(|run| run.get(place.at..));
        first
            .into_iter()
            .flatten()
            .chain(self.runs.iter().skip(place.run + 1).flatten())
    }

    /// Puts an item before the one at a place.
    pub fn insert(&mut self, place: Place, item: T) {
        self.len += 1;
        let Some(run) = self.runs.get_mut(place.run) else {
            return self.runs.push(vec![item]);
        };
        run.insert(place.at, item);
        if run.len() > RUN_MAX {
            let upper = run.split_off(RUN_MAX / 2);
            self.runs.insert(place.run + 1, upper);
        }
    }

    /// Appends an item that is not before any other.
    pub fn push(&mut self, item: T) {
        let run = self.runs.len().saturating_sub(1);
        let at = self.runs.last().map_or(0, Vec::len);
        self.insert(Place { run, at }, item);
    }

    /// Takes out the item at a place that has one.
    pub fn remove(&mut self, place: Place) -> T {
        self.len -= 1;
        let item = self.runs[place.run].remove(place.at);
        if self.runs[place.run].is_empty() {
            self.runs.remove(place.run);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn behaves_as_a_sorted_vector(steps in prop::collection::vec((0u8..4, 0u16..400), 0..2000)) {
            let (mut sorted, mut model) = (Sorted::default(), Vec::new());
            for (step, value) in steps {
                let (place, index) = (sorted.find(|item| *item < value), model.partition_point(|item| *item < value));
                prop_assert_eq!(sorted.index(place), index);
                prop_assert_eq!(sorted.get(place), model.get(index));
                prop_assert_eq!(sorted.iter_from(sorted.place(index)).nth(3), model.get(index + 3));
                if step > 0 {
                    sorted.insert(place, value);
                    model.insert(index, value);
                } else if index < model.len() {
                    prop_assert_eq!(sorted.remove(place), model.remove(index));
                }
            }
            prop_assert!(sorted.iter().eq(&model) && sorted.len() == model.len());
        }
    }
}
