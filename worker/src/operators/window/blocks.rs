//! Panes of a hopping window, merged ahead: two, four, eight neighbours and so on. A window takes the largest blocks that fit
//! into it, so that "the last day, every second" adds up some thirty of them each second instead of 86,400 panes.
//!
//! A block is kept where its panes have keys in common: then all blocks together take less room than three times the panes.

use super::bounds::Windows;
use super::pane::Pane;
use crate::aggregates::accumulator::Plan;
use crate::operators::OperatorError;
use holdfast_common::limits::FIRING_KEYS_PER_STEP;
use std::collections::{BTreeMap, HashMap};

/// Blocks of panes that get no rows any more, or hardly any.
pub struct Blocks {
    /// By the power of two and the number of the first pane; none if it is not worth its room.
    known: HashMap<(u32, i64), Option<Pane>>,
    slide_ms: i64,
    /// The power of the largest block that fits into a window.
    greatest: u32,
}

impl Blocks {
    /// For these windows.
    #[must_use]
    pub fn new(windows: &Windows) -> Self {
        Self {
            known: HashMap::new(),
            slide_ms: windows.slide_ms,
            greatest: windows.per_row().ilog2(),
        }
    }

    /// Panes and blocks that hold the keys of all panes from `from_ms` until `end_ms`.
    ///
    /// # Errors
    /// If the state is of another kind than the plan.
    pub fn cover(
        &mut self,
        panes: &BTreeMap<i64, Pane>,
        from_ms: i64,
        end_ms: i64,
        plans: &[Plan],
    ) -> Result<Vec<Pane>, OperatorError> {
        // The last pane may end beyond the end of time.
        let end = self.number(end_ms) + i64::from(end_ms == i64::MAX);
        let (mut next, mut parts) = (self.number(from_ms), Vec::new());
        while next < end {
            let fits = (end - next).ilog2();
            let power = next.trailing_zeros().min(fits);
            self.add(panes, power, next, plans, &mut parts)?;
            next += 1 << power;
        }
        Ok(parts)
    }

    /// A pane gets rows, or is gone.
    pub fn forget(&mut self, pane_ms: i64) {
        let pane = self.number(pane_ms);
        for power in 1..=self.greatest {
            self.known.remove(&(power, pane >> power << power));
        }
    }

    fn number(&self, at_ms: i64) -> i64 {
        at_ms.div_euclid(self.slide_ms)
    }

    fn add(
        &mut self,
        panes: &BTreeMap<i64, Pane>,
        power: u32,
        first: i64,
        plans: &[Plan],
        parts: &mut Vec<Pane>,
    ) -> Result<(), OperatorError> {
        let begin_ms = first.saturating_mul(self.slide_ms);
        let end_ms = first.saturating_add(1 << power).saturating_mul(self.slide_ms);
        let mut inside = panes.range(begin_ms..end_ms).map(|(_, pane)| pane);
        let Some(pane) = inside.next() else {
            return Ok(());
        };
        if inside.next().is_none() {
            parts.push(pane.clone());
            return Ok(());
        }
        if let Some(Some(block)) = self.known.get(&(power, first)) {
            parts.push(block.clone());
            return Ok(());
        }
        let before = parts.len();
        self.add(panes, power - 1, first, plans, parts)?;
        self.add(panes, power - 1, first + (1 << (power - 1)), plans, parts)?;
        if self.known.contains_key(&(power, first)) {
            return Ok(());
        }
        let block = match &parts[before..] {
            [left, right] => merged(left, right, plans)?,
            _ => None,
        };
        if let Some(block) = &block {
            parts.truncate(before);
            parts.push(block.clone());
        }
        self.known.insert((power, first), block);
        Ok(())
    }
}

/// Two panes as one, if that is little work and saves room.
fn merged(left: &Pane, right: &Pane, plans: &[Plan]) -> Result<Option<Pane>, OperatorError> {
    let (mine, theirs) = (left.keys().len() as u32, right.keys().len() as u32);
    let both = mine.saturating_add(theirs);
    if both > FIRING_KEYS_PER_STEP {
        return Ok(None);
    }
    let mut block = left.clone();
    block.merge(right, 0..theirs, plans)?;
    let kept = block.keys().len() as u32;
    Ok((u64::from(kept) * 4 <= u64::from(both) * 3).then_some(block))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::keys::canonical::KeyBatch;
    use crate::testing::Input;
    use holdfast_dataflow::operator::WindowKind;
    use proptest::prelude::*;

    fn add(panes: &mut BTreeMap<i64, Pane>, pane_ms: i64, key: u8) {
        let batch = Input::batch(&[(Some(key.to_string()), None, String::new(), 0)]);
        let (mut keys, mut numbers) = (KeyBatch::default(), Vec::new());
        keys.fill(&batch, &[0]).unwrap();
        panes
            .entry(pane_ms)
            .or_default()
            .intern_rows(&keys, &[0], &mut numbers);
    }

    fn keys<'p>(panes: impl Iterator<Item = &'p Pane>) -> Vec<Vec<u8>> {
        let all = panes.flat_map(|pane| (0..pane.keys().len() as u32).map(|n| pane.keys().get(n).to_vec()));
        let mut all: Vec<Vec<u8>> = all.collect();
        all.sort();
        all.dedup();
        all
    }

    proptest! {
        /// Windows fire one after the other while late rows come into panes that are still open.
        #[test]
        fn blocks_hold_what_their_panes_hold(
            rows in prop::collection::vec((0i64..200, 0u8..4), 1..120), late in prop::collection::vec((0i64..60, 0u8..9), 0..40),
            offset_ms in 0i64..10, times in 1i64..40,
        ) {
            let (slide_ms, size_ms) = (10, 10 * times);
            let windows = Windows::new(WindowKind::Hop { slide_ms, size_ms, offset_ms }).unwrap();
            let (mut blocks, mut panes) = (Blocks::new(&windows), BTreeMap::new());
            rows.iter().for_each(|(at, key)| add(&mut panes, windows.pane_of(at * 10 - 1000), *key));
            let mut late = late.into_iter();
            for step in 0..250 {
                let end_ms = windows.pane_of(-1000) + step * slide_ms;
                let from_ms = end_ms - size_ms;
                let parts = blocks.cover(&panes, from_ms, end_ms, &[]).unwrap();
                prop_assert_eq!(keys(parts.iter()), keys(panes.range(from_ms..end_ms).map(|(_, p)| p)));
                prop_assert!(parts.len() <= 2 * 40);
                blocks.forget(from_ms);
                panes.remove(&from_ms);
                if let Some((behind, key)) = late.next()
                    && behind * 10 < size_ms - slide_ms
                {
                    let pane_ms = end_ms - slide_ms - behind * 10;
                    blocks.forget(pane_ms);
                    add(&mut panes, pane_ms, key);
                }
            }
        }
    }

    #[test]
    fn a_wide_window_takes_few_blocks() {
        let kind = WindowKind::Hop {
            slide_ms: 1,
            size_ms: 1 << 16,
            offset_ms: 0,
        };
        let windows = Windows::new(kind).unwrap();
        let (mut blocks, mut panes) = (Blocks::new(&windows), BTreeMap::new());
        (0..2000).for_each(|at| add(&mut panes, at, 1));
        for end_ms in [1000, 1001, 1999, 2000] {
            assert!(
                blocks
                    .cover(&panes, end_ms - (1 << 16), end_ms, &[])
                    .unwrap()
                    .len()
                    <= 16
            );
        }
        (0..2000).for_each(|at| blocks.forget(at));
        assert!(blocks.known.is_empty());
    }
}
