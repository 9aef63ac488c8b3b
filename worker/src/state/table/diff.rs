//! Finds the stretches of bytes that the new encoding of a value shares with its old one. Pure.
//!
//! This is the matcher of a delta encoder such as xdelta. Its libraries return a finished delta, and the table needs the
//! stretches themselves. Every stretch is compared byte by byte, so a poor hash can only cost bytes.

use std::cell::LazyCell;
use std::iter::zip;

/// Bytes by which a place in the old encoding is found.
const WINDOW_BYTES: usize = size_of::<u128>();
/// The distance between two places that can be found.
const ANCHOR_EVERY_BYTES: usize = 32;
/// An anchor that shares its slot with an earlier one is lost.
const SLOTS_PER_ANCHOR: usize = 4;
/// The search takes a longer step after each so many new bytes. Its steps are odd, so they go on meeting anchors.
const HURRY_EVERY_BYTES: usize = 64;
const STEP_BYTES_MAX: usize = 7;
/// For so many bytes after a stretch, only a field that has changed in place is expected. A stretch that begins there is still
/// found whole from a later anchor.
const IN_PLACE_BYTES: usize = 16;

/// Bytes that are in both encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SharedStretch {
    pub old_start: usize,
    pub new_start: usize,
    pub len: usize,
}

#[inline]
fn window_at(bytes: &[u8], offset: usize) -> Option<u128> {
    Some(u128::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Offsets in the old encoding by the hash of the window there. An unused slot names offset 0.
struct Anchors(Vec<u32>);

impl Anchors {
    fn of(old: &[u8]) -> Self {
        let count = old.len() / ANCHOR_EVERY_BYTES + 1;
        let mut anchors = Self(vec![0; SLOTS_PER_ANCHOR * count]);
        // Of equal windows the first one stays, since the longest stretch can follow it.
        for offset in (0..count).rev().map(|nth| nth * ANCHOR_EVERY_BYTES) {
            if let Some(window) = window_at(old, offset) {
                let slot = anchors.slot_of(window);
                anchors.0[slot] = offset as u32;
            }
        }
        anchors
    }

    #[inline]
    fn slot_of(&self, window: u128) -> usize {
        let folded = (window as u64) ^ ((window >> 64) as u64).rotate_left(29);
        let hash = folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        ((hash * self.0.len() as u64) >> 32) as usize
    }

    #[inline]
    fn offset_of(&self, window: u128) -> usize {
        self.0[self.slot_of(window)] as usize
    }
}

fn common_prefix(old: &[u8], new: &[u8]) -> usize {
    let blocks = zip(old.as_chunks::<32>().0, new.as_chunks::<32>().0);
    let whole = 32 * blocks.take_while(|(old, new)| old == new).count();
    let rest = zip(&old[whole..], &new[whole..]);
    whole + rest.take_while(|(old, new)| old == new).count()
}

fn common_suffix(old: &[u8], new: &[u8]) -> usize {
    let backwards = zip(old.iter().rev(), new.iter().rev());
    backwards.take_while(|(old, new)| old == new).count()
}

/// Shared stretches of at least `len_min` bytes, in the order of `new`, where they do not overlap. Short ones may be missed.
pub(super) fn shared_stretches(old: &[u8], new: &[u8], len_min: usize) -> Vec<SharedStretch> {
    let mut found = Vec::new();
    let anchors = LazyCell::new(|| Anchors::of(old));
    let mut unmatched_bytes = old.len();
    let mut at: usize = 0;
    // Where the last stretch ends in `new`, and how much later it is in `old`. A field that changes in place keeps that.
    let mut covered: usize = 0;
    let mut shift: usize = 0;
    // Once all of the old encoding is found, the rest is new. So an appended row needs neither anchors nor a search.
    while unmatched_bytes >= len_min
        && let Some(window) = window_at(new, at)
    {
        let around = |old_at: usize| {
            if window_at(old, old_at) != Some(window) {
                return None;
            }
            let before = common_suffix(&old[..old_at], &new[covered..at]);
            let after =
                WINDOW_BYTES + common_prefix(&old[old_at + WINDOW_BYTES..], &new[at + WINDOW_BYTES..]);
            (before + after >= len_min).then_some(SharedStretch {
                old_start: old_at - before,
                new_start: at - before,
                len: before + after,
            })
        };
        let moved = || (at - covered >= IN_PLACE_BYTES).then(|| around(anchors.offset_of(window)))?;
        match around(at.wrapping_add(shift)).or_else(moved) {
            Some(stretch) => {
                unmatched_bytes = unmatched_bytes.saturating_sub(stretch.len);
                covered = stretch.new_start + stretch.len;
                at = covered;
                shift = stretch.old_start.wrapping_sub(stretch.new_start);
                found.push(stretch);
            }
            None => at += STEP_BYTES_MAX.min(1 + 2 * ((at - covered) / HURRY_EVERY_BYTES)),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::keygroup::key_hash;
    use proptest::prelude::*;

    /// Rows of 1,600 bytes, which have nothing in common.
    fn rows(numbers: &[u64]) -> Vec<u8> {
        let words = numbers.iter().flat_map(|number| 200 * number..200 * (number + 1));
        words
            .flat_map(|word| key_hash(&word.to_le_bytes()).to_le_bytes())
            .collect()
    }

    #[test]
    fn rows_are_found_wherever_they_have_moved() {
        let old = rows(&[1, 2, 3, 4, 5]);
        for (new, kept_rows) in [
            (&[1_u64, 2, 3, 4, 5, 6][..], 5),
            (&[2, 3, 4, 5, 6], 4),
            (&[1, 2, 9, 3, 4], 4),
            (&[9, 8, 5, 1, 7, 3], 3),
            (&[6, 7], 0),
        ] {
            let found = shared_stretches(&old, &rows(new), 128);
            let shared: usize = found.iter().map(|stretch| stretch.len).sum();
            assert_eq!(shared / 1600, kept_rows, "{new:?}: {found:?}");
        }
    }

    proptest! {
        #[test]
        fn stretches_are_equal_ordered_and_long_enough(
            old in prop::collection::vec(prop_oneof![30 => Just(0_u8), 1 => any::<u8>()], 0..600),
            new in prop::collection::vec(prop_oneof![30 => Just(0_u8), 1 => any::<u8>()], 0..600),
            len_min in 0..64_usize,
        ) {
            let mut covered = 0;
            for stretch in shared_stretches(&old, &new, len_min) {
                prop_assert!(stretch.new_start >= covered && stretch.len >= len_min);
                covered = stretch.new_start + stretch.len;
                prop_assert_eq!(&old[stretch.old_start..][..stretch.len], &new[stretch.new_start..covered]);
            }
        }
    }
}
