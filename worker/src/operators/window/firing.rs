//! Fires one window in steps of bounded work: its panes are merged incrementally, its keys are sorted in runs, and the runs
//! are merged while they are emitted.

use super::pane::Pane;
use crate::aggregates::AggregateCall;
use crate::keys::interner::prefix;
use crate::state::StateError;
use holdfast_common::limits::FIRING_KEYS_PER_STEP;
use std::collections::VecDeque;

/// Panes that become one.
pub struct PaneMerge {
    /// Complete once [`Self::step`] has finished.
    pub pane: Pane,
    /// Panes that are yet to be merged, and how many keys of the first one have been.
    parts: VecDeque<Pane>,
    merged: u32,
}

impl PaneMerge {
    /// Of these, in the order of their times. The first one is copied if it is shared.
    pub fn of(mut parts: VecDeque<Pane>) -> Self {
        Self {
            pane: parts.pop_front().unwrap_or_default(),
            parts,
            merged: 0,
        }
    }

    /// Merges as many keys as `budget` allows, and subtracts them from it. Returns whether all are merged.
    ///
    /// # Errors
    /// If the state is of another kind than the plan.
    pub fn step(&mut self, plans: &[AggregateCall], budget: &mut u32) -> Result<bool, StateError> {
        while let Some(part) = self.parts.front()
            && *budget > 0
        {
            let count = part.keys().len() as u32;
            let until = self.merged.saturating_add(*budget).min(count);
            self.pane.merge(part, self.merged..until, plans)?;
            *budget -= until - self.merged;
            self.merged = until;
            if until == count {
                self.parts.pop_front();
                self.merged = 0;
            }
        }
        Ok(self.parts.is_empty())
    }
}

/// Keys of a window that are being emitted, in their order.
pub struct WindowFiring {
    /// The keys; complete once some come out of [`Self::step`].
    pub merging: PaneMerge,
    /// How many keys have been put into runs.
    listed: u32,
    /// Sorted runs of keys with the beginnings that decide nearly every comparison, and how far each is emitted.
    runs: Vec<(Vec<(u128, u32)>, usize)>,
    /// Runs with keys left, as a heap: the one with the least next key first.
    heap: Vec<u32>,
    /// Keys that have left their runs, and did not fit into the last batch.
    deferred: Vec<u32>,
}

/// The result of one step.
#[derive(Debug, PartialEq, Eq)]
pub enum FiringStep {
    /// Nothing to emit yet.
    Working,
    /// These keys of the pane are next.
    Keys(Vec<u32>),
    /// All keys were emitted.
    Done,
}

impl WindowFiring {
    /// Of the keys of these panes.
    pub fn of(parts: VecDeque<Pane>) -> Self {
        Self {
            merging: PaneMerge::of(parts),
            listed: 0,
            runs: Vec::new(),
            heap: Vec::new(),
            deferred: Vec::new(),
        }
    }

    /// Does at most [`FIRING_KEYS_PER_STEP`] keys' worth of work, and takes it off `budget`. Only keys that are `wanted` are
    /// emitted, and `keys_max` of them at most, or fewer if they or their results are large.
    ///
    /// # Errors
    /// If the state is of another kind than the plan.
    pub fn step(
        &mut self,
        plans: &[AggregateCall],
        wanted: impl Fn(u64) -> bool,
        budget: &mut u32,
        keys_max: usize,
    ) -> Result<FiringStep, StateError> {
        if !self.merging.parts.is_empty() {
            self.merging.step(plans, budget)?;
            return Ok(FiringStep::Working);
        }
        let count = self.merging.pane.keys().len() as u32;
        if self.listed < count {
            *budget = budget.saturating_sub(count - self.listed);
            self.list(count, wanted);
            if self.listed < count {
                return Ok(FiringStep::Working);
            }
        }
        let mut keys = match self.deferred.is_empty() {
            true => self.next_keys(keys_max),
            false => std::mem::take(&mut self.deferred),
        };
        self.deferred = keys.split_off(self.merging.pane.batch_len(&keys).min(keys_max));
        Ok(if keys.is_empty() {
            FiringStep::Done
        } else {
            FiringStep::Keys(keys)
        })
    }

    /// Sorts one more run.
    fn list(&mut self, count: u32, wanted: impl Fn(u64) -> bool) {
        let keys = self.merging.pane.keys();
        let until = self.listed.saturating_add(FIRING_KEYS_PER_STEP).min(count);
        let mut run: Vec<(u128, u32)> = (self.listed..until)
            .filter(|n| wanted(keys.hash(*n)))
            .map(|n| (prefix(keys.get(n)), n))
            .collect();
        run.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| keys.get(a.1).cmp(keys.get(b.1))));
        self.listed = until;
        if !run.is_empty() {
            self.runs.push((run, 0));
            self.heap.push(self.runs.len() as u32 - 1);
            self.rise(self.heap.len() - 1);
        }
    }

    fn next_keys(&mut self, keys_max: usize) -> Vec<u32> {
        if let [only] = self.heap[..] {
            let (run, at) = &mut self.runs[only as usize];
            let until = (*at + keys_max).min(run.len());
            let keys = run[*at..until].iter().map(|(_, n)| *n).collect();
            *at = until;
            if until == run.len() {
                self.heap.clear();
            }
            return keys;
        }
        let mut keys = Vec::new();
        while keys.len() < keys_max
            && let Some(&first) = self.heap.first()
        {
            let (run, at) = &mut self.runs[first as usize];
            keys.push(run[*at].1);
            *at += 1;
            if *at == run.len() {
                *run = Vec::new();
                self.heap.swap_remove(0);
            }
            self.sink();
        }
        keys
    }

    /// Whether the heap's entry `a` comes before its entry `b`.
    fn before(&self, a: usize, b: usize) -> bool {
        let next = |i: usize| {
            let (run, at) = &self.runs[self.heap[i] as usize];
            run[*at]
        };
        let (a, b) = (next(a), next(b));
        let keys = self.merging.pane.keys();
        a.0.cmp(&b.0)
            .then_with(|| keys.get(a.1).cmp(keys.get(b.1)))
            .is_lt()
    }

    fn rise(&mut self, mut at: usize) {
        while at > 0 && self.before(at, (at - 1) / 2) {
            self.heap.swap(at, (at - 1) / 2);
            at = (at - 1) / 2;
        }
    }

    /// Moves the heap's first entry down to where it belongs.
    fn sink(&mut self) {
        let mut at = 0;
        loop {
            let least = [2 * at + 1, 2 * at + 2]
                .into_iter()
                .filter(|child| *child < self.heap.len())
                .fold(
                    at,
                    |least, child| if self.before(child, least) { child } else { least },
                );
            if least == at {
                return;
            }
            self.heap.swap(at, least);
            at = least;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::keys::canonical::KeyBatch;
    use arrow::array::{Int64Array, RecordBatch};
    use arrow::datatypes::{DataType, Field, Schema};
    use holdfast_common::limits::BATCH_ROWS;
    use std::sync::Arc;

    fn pane(values: impl Iterator<Item = i64>) -> Pane {
        let schema = Arc::new(Schema::new(
            ["a", "b"].map(|n| Field::new(n, DataType::Int64, false)).to_vec(),
        ));
        // Two columns: the first sixteen bytes of a key do not distinguish all keys.
        let second: Int64Array = values.collect();
        let first = Int64Array::from(vec![7; second.len()]);
        let batch = RecordBatch::try_new(schema, vec![Arc::new(first), Arc::new(second)]).unwrap();
        let (mut keys, mut pane, mut numbers) = (KeyBatch::default(), Pane::default(), Vec::new());
        keys.fill(&batch, &[0, 1]).unwrap();
        let rows: Vec<u32> = (0..batch.num_rows() as u32).collect();
        pane.intern_rows(&keys, &rows, &mut numbers);
        pane
    }

    #[test]
    fn long_keys_come_out_in_order_in_batches_of_bounded_size() {
        let texts: Vec<String> = (0..40).map(|n| format!("{n:02}").repeat(1 << 18)).collect();
        let column: arrow::array::ArrayRef = Arc::new(arrow::array::StringArray::from(texts));
        let batch = RecordBatch::try_from_iter([("k", column)]).unwrap();
        let (mut keys, mut pane, mut numbers) = (KeyBatch::default(), Pane::default(), Vec::new());
        keys.fill(&batch, &[0]).unwrap();
        pane.intern_rows(&keys, &Vec::from_iter(0..40), &mut numbers);
        let mut firing = WindowFiring::of(VecDeque::from([pane]));
        let mut batches = Vec::new();
        while let FiringStep::Keys(keys) = firing.step(&[], |_| true, &mut 1000, BATCH_ROWS).unwrap() {
            batches.push(keys);
        }
        assert_eq!(batches.concat(), numbers);
        assert!(
            batches.len() >= 3 && batches.iter().all(|keys| keys.len() <= 16),
            "{batches:?}"
        );
    }

    #[test]
    fn many_keys_come_out_in_order_in_bounded_steps() {
        let step = i64::from(FIRING_KEYS_PER_STEP);
        let spread = |n: i64| (n * 7_919) % (2 * step + 5);
        let first = pane((0..step).map(spread));
        let parts = VecDeque::from([first, pane((step - 10..2 * step + 5).map(spread)), pane(0..3)]);
        let mut firing = WindowFiring::of(parts);
        let (mut found, mut steps) = (Vec::new(), 0);
        loop {
            steps += 1;
            let mut budget = FIRING_KEYS_PER_STEP;
            match firing
                .step(&[], |hash| !hash.is_multiple_of(4), &mut budget, BATCH_ROWS)
                .unwrap()
            {
                FiringStep::Working => {}
                FiringStep::Keys(keys) => {
                    assert!(keys.len() <= BATCH_ROWS);
                    found.extend(keys.iter().map(|k| firing.merging.pane.keys().get(*k).to_vec()));
                }
                FiringStep::Done => break,
            }
        }
        let keys = firing.merging.pane.keys();
        let mut expected: Vec<Vec<u8>> = (0..keys.len() as u32)
            .filter(|n| !keys.hash(*n).is_multiple_of(4))
            .map(|n| keys.get(n).to_vec())
            .collect();
        expected.sort();
        assert_eq!(keys.len() as i64, 2 * step + 5);
        assert_eq!(found, expected);
        assert!(steps >= 2 + 3 + expected.len() / BATCH_ROWS, "{steps}");
    }
}
