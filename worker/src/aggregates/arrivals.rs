//! Canonical values in the order of their arrival: the state of lists, and of FIRST_VALUE and LAST_VALUE over retractions.

use crate::state::sequenced::{Sequenced, SequencedItem, Ties};
use crate::state::table::SmallBytes;

/// See the module.
pub type Arrivals = Sequenced<SmallBytes>;

impl SequencedItem for SmallBytes {
    fn order(&self) -> &[u8] {
        &[]
    }

    fn bytes(&self) -> &[u8] {
        self
    }
}

impl Arrivals {
    /// Appends a value, or removes the oldest one that equals it.
    pub(super) fn change(&mut self, value: &[u8], adds: bool) {
        if adds {
            self.push(SmallBytes::from_slice(value));
        } else if let Some(index) = self.find(&[], value) {
            self.remove(index);
        }
    }

    /// Puts other values before all of these.
    pub(super) fn prepend(&mut self, earlier: &Self) {
        for value in (0..earlier.len()).rev().filter_map(|index| earlier.get(index)) {
            self.insert(0, value.clone(), Ties::First);
        }
    }

    /// Puts other values after all of these, at the cost of the shorter list.
    pub(super) fn append(&mut self, mut later: Self) {
        if later.len() > self.len() {
            std::mem::swap(self, &mut later);
            self.prepend(&later);
        } else {
            later.iter().for_each(|value| self.push(value.clone()));
        }
    }
}
