//! Chooses the files that a reader keeps open under watermark alignment, if it has more than it can open. Pure.
//!
//! A file that is not begun has no watermark, so event time would wait until the last file is open. The reader therefore
//! begins every file first. It *parks* the files that are furthest ahead, which closes them, and resumes each when its time
//! comes.

use holdfast_dataflow::connector::SplitDemand;
use std::collections::BTreeSet;

/// One of the splits that a reader may have open.
pub(super) struct OpenSplit<Id> {
    pub(super) id: Id,
    pub(super) demand: SplitDemand,
    /// Whether it can be opened at its position without reading what precedes that.
    pub(super) is_seekable: bool,
}

/// What the reader must do before it reads.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParkingStep<Id> {
    Park(Id),
    Resume(Id),
}

/// The parked splits of one reader.
pub(super) struct SplitParking<Id> {
    /// How many splits may be open.
    open_max: usize,
    /// With their watermarks.
    parked: BTreeSet<(i64, Id)>,
    /// Splits that were parked before, and are open again.
    resumed: BTreeSet<Id>,
}

impl<Id: Copy + Ord> SplitParking<Id> {
    pub(super) fn new(open_max: usize) -> Self {
        Self {
            open_max,
            parked: BTreeSet::new(),
            resumed: BTreeSet::new(),
        }
    }

    /// Whether [`Self::step`] can have anything to do, while so many splits are neither finished nor parked.
    pub(super) fn is_needed(&self, unparked: usize) -> bool {
        unparked > self.open_max || !self.parked.is_empty()
    }

    /// Whether a parked split is behind this time. The reader must then read on, also a paused split, to make room for it.
    pub(super) fn has_split_before(&self, time_ms: i64) -> bool {
        self.parked
            .first()
            .is_some_and(|(first_ms, _)| *first_ms < time_ms)
    }

    /// Forgets the parked splits that are no longer `wanted`, and returns the others.
    pub(super) fn retain(&mut self, wanted: impl Fn(Id) -> bool) -> BTreeSet<Id> {
        self.parked.retain(|(_, id)| wanted(*id));
        self.parked.iter().map(|(_, id)| *id).collect()
    }

    /// `open` are the first of the `unparked` splits. The caller repeats this until it returns `None`.
    pub(super) fn step(&mut self, open: &[OpenSplit<Id>], unparked: usize) -> Option<ParkingStep<Id>> {
        let time_of = |split: &&OpenSplit<Id>| split.demand.event_time_ms;
        let least = open.iter().min_by_key(time_of).map(|split| split.demand);
        if least.is_some_and(|least| least.event_time_ms == i64::MIN) {
            return None;
        }
        let has_unopened = unparked > open.len();
        let (first_ms, first) = match self.parked.first() {
            _ if has_unopened => (i64::MIN, None),
            Some((first_ms, id)) if least.is_none_or(|least| *first_ms < least.event_time_ms) => {
                (*first_ms, Some(*id))
            }
            _ => return None,
        };
        self.resumed.retain(|id| open.iter().any(|split| split.id == *id));
        if let Some(id) = first.filter(|_| open.len() < self.open_max) {
            self.parked.remove(&(first_ms, id));
            self.resumed.insert(id);
            return Some(ParkingStep::Resume(id));
        }
        // Files that overlap in time take turns of one drift. Reading a file from its beginning for each turn would cost too
        // much.
        let is_paused = least.is_some_and(|least| least.is_paused);
        let may_park = |split: &&OpenSplit<Id>| {
            has_unopened || !self.resumed.contains(&split.id) || (is_paused && split.is_seekable)
        };
        let furthest = open.iter().filter(may_park).max_by_key(time_of)?;
        self.parked.insert((furthest.demand.event_time_ms, furthest.id));
        Some(ParkingStep::Park(furthest.id))
    }
}
