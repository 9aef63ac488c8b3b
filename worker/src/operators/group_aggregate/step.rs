//! The rows of one step, with the dense number of each row's group.

use super::changelog::GroupOutput;
use crate::state::table::EntryIndex;
use arrow::array::ArrayRef;
use holdfast_dataflow::operator::GroupAggregateSpec;
use holdfast_dataflow::rows::RowBatch;

/// What a step reads.
pub(super) struct GroupStep<'a> {
    pub spec: &'a GroupAggregateSpec,
    /// The indexes of the aggregates whose result is a list.
    pub lists: &'a [usize],
    pub output: &'a GroupOutput,
    pub rows: &'a RowBatch,
    /// The number of each row's group.
    pub groups: &'a [u32],
}

/// What a step has done.
pub(super) struct GroupStepResult {
    /// `None` if no group has changed.
    pub emitted: Option<RowBatch>,
    /// How many of the rows are done.
    pub done: usize,
    /// The values in the lists of the groups that have changed only once.
    pub listed: usize,
}

impl GroupStep<'_> {
    pub fn key_columns(&self) -> Vec<ArrayRef> {
        let keys = self.spec.keys.iter();
        keys.map(|key| self.rows.batch.column(*key).clone()).collect()
    }

    /// Whether a row is a retraction that makes one change with the row after it.
    #[inline]
    pub fn begins_update(&self, row: usize) -> bool {
        !self.rows.kind(row).is_accumulate()
            && self.groups.get(row + 1) == Some(&self.groups[row])
            && self.rows.kind(row + 1).is_accumulate()
    }
}

/// Replaces each row's slot by the number of its group, counted from 0 in the order of their first rows. Returns the slot of
/// each group.
pub(super) fn number_groups(rows: &mut [EntryIndex]) -> Vec<EntryIndex> {
    // Open addressing. A bucket has a group's number plus one. At a quarter full, few rows need a second probe.
    let buckets = (4 * rows.len()).next_power_of_two();
    let mut numbers = vec![0_u32; buckets];
    let mut slots: Vec<EntryIndex> = Vec::with_capacity(rows.len());
    for row in rows {
        let mut bucket = ((u64::from(row.wrapping_mul(0x9e37_79b9)) * buckets as u64) >> 32) as usize;
        while numbers[bucket] != 0 && slots[numbers[bucket] as usize - 1] != *row {
            bucket = (bucket + 1) & (buckets - 1);
        }
        if numbers[bucket] == 0 {
            slots.push(*row);
            numbers[bucket] = slots.len() as u32;
        }
        *row = numbers[bucket] - 1;
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn groups_are_numbered_in_the_order_of_their_first_rows(
            rows in prop::collection::vec(prop_oneof![0u32..20, any::<u32>()], 0..200),
        ) {
            let mut expected = Vec::new();
            for slot in &rows {
                if !expected.contains(slot) {
                    expected.push(*slot);
                }
            }
            let mut groups = rows.clone();
            let slots = number_groups(&mut groups);
            prop_assert_eq!(&slots, &expected);
            prop_assert_eq!(groups.iter().map(|group| slots[*group as usize]).collect::<Vec<_>>(), rows);
        }
    }
}
