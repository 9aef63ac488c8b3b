//! All panes of one subtask: in memory, and on a disk once memory runs short. It gathers the panes of a window, and forgets
//! those that have no further one. Must not know what time it is.

use super::blocks::Blocks;
use super::bounds::Windows;
use super::pane::{self, ByGroup, Pane};
use super::spilled::{self, Spilled};
use crate::aggregates::accumulator::Plan;
use crate::state::disk::Disk;
use crate::state::{KeyedCapture, StateError};
use holdfast_proto::snapshot::KeyGroupState;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Panes in a window from which on blocks of them pay.
const PANES_FOR_BLOCKS: i64 = 8;
/// What blocks are taken to grow by for each key that is merged, until they are measured.
const BLOCK_BYTES_PER_KEY: usize = 64;
/// Bytes of runs after which writing goes on in another step.
const SPILL_BYTES_PER_STEP: usize = 1 << 20;

/// See the module.
pub struct Panes {
    windows: Windows,
    plans: Arc<[Plan]>,
    groups: u32,
    /// By start. One that lies on the disk alone stands here without keys.
    memory: BTreeMap<i64, Pane>,
    /// Of hopping windows with many panes.
    blocks: Option<Blocks>,
    spilled: Option<Spilled>,
    /// With a disk: what the panes took when they were last measured, and what they have grown by since.
    bytes: usize,
    /// Panes on their way to the disk, and the first one sorted, with the next key group to write.
    leaving: VecDeque<(i64, Pane)>,
    writing: Option<(i64, ByGroup, u32)>,
}

/// A window whose keys are being gathered.
pub struct Gathering {
    /// The window's end.
    pub end_ms: i64,
    start_ms: i64,
    way: Way,
}

enum Way {
    /// All keys at once.
    Memory,
    /// The keys of one key group after the other, with what the window's panes have in memory.
    Disk(u32, Vec<(i64, ByGroup)>),
    Done,
}

/// What a step of gathering came to.
pub enum Gathered {
    /// Nothing yet.
    Working,
    /// These panes have all that there is of some keys. They are merged, emitted, and given to [`Panes::emitted`].
    Parts(VecDeque<Pane>),
    /// The window has no more keys.
    Done,
}

impl Panes {
    /// None yet, in a job of so many key groups.
    pub fn new(windows: Windows, plans: Arc<[Plan]>, groups: u32) -> Self {
        let is_wide = !windows.cumulates && windows.per_row() >= PANES_FOR_BLOCKS;
        Self {
            blocks: is_wide.then(|| Blocks::new(&windows)),
            windows,
            plans,
            groups,
            memory: BTreeMap::new(),
            spilled: None,
            bytes: 0,
            leaving: VecDeque::new(),
            writing: None,
        }
    }

    /// Gives it a disk for what memory does not hold.
    pub fn use_disk(&mut self, disk: Box<dyn Disk>) {
        self.spilled = Some(Spilled::new(disk));
    }

    /// The starts of all panes, the earliest first.
    pub fn starts(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.memory.keys().copied()
    }

    /// Changes a pane, or a new one. `has_fired`: whether a window that holds it may have come out.
    ///
    /// # Errors
    /// If `change` or the disk fails; so for all others.
    pub fn change(
        &mut self,
        start_ms: i64,
        has_fired: bool,
        change: impl FnOnce(&mut Pane) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        if let Some(blocks) = self.blocks.as_mut().filter(|_| has_fired) {
            blocks.forget(start_ms);
        }
        let pane = self
            .memory
            .entry(start_ms)
            .or_insert_with(|| Pane::new(&self.plans));
        if self.spilled.is_none() {
            return change(pane);
        }
        let before = pane.bytes();
        change(pane)?;
        self.bytes += pane.bytes().saturating_sub(before);
        Ok(())
    }

    /// After changes: sends all panes on their way to the disk if memory runs short.
    pub fn settle(&mut self) {
        let Some(bytes_max) = self.spilled.as_ref().map(Spilled::memory_bytes_max) else {
            return;
        };
        if self.bytes <= bytes_max {
            return;
        }
        let blocks = self.blocks.as_ref().map_or(0, Blocks::bytes);
        self.bytes = blocks + self.memory.values().map(Pane::bytes).sum::<usize>();
        // Else it would measure after every batch.
        if self.bytes <= bytes_max / 4 * 3 {
            return;
        }
        self.bytes = 0;
        self.blocks.iter_mut().for_each(Blocks::clear);
        let empty = Pane::new(&self.plans);
        let filled = self.memory.iter_mut().filter(|(_, pane)| !pane.keys().is_empty());
        self.leaving = filled
            .map(|(start, pane)| (*start, std::mem::replace(pane, empty.clone())))
            .collect();
    }

    /// Whether [`Self::spill`] has work. Nothing else is done meanwhile.
    pub fn is_spilling(&self) -> bool {
        self.writing.is_some() || !self.leaving.is_empty()
    }

    /// Writes some of the panes that are on their way.
    pub fn spill(&mut self) -> Result<(), StateError> {
        let Some(spilled) = &mut self.spilled else {
            return Ok(());
        };
        let mut written = 0;
        while written < SPILL_BYTES_PER_STEP {
            let next = || {
                self.leaving
                    .pop_front()
                    .map(|(start, pane)| (start, ByGroup::new(pane, self.groups), 0))
            };
            let Some((start_ms, sorted, group)) = self.writing.take().or_else(next) else {
                break;
            };
            if let Some(run) = sorted.run(group) {
                written += run.len();
                spilled.add(group, start_ms, run, &self.plans)?;
            }
            self.writing = (group + 1 < self.groups).then_some((start_ms, sorted, group + 1));
        }
        spilled.flush()
    }

    /// Forgets the earliest pane.
    pub fn forget_first(&mut self) -> Result<(), StateError> {
        let Some((start_ms, _)) = self.memory.pop_first() else {
            return Ok(());
        };
        self.blocks.iter_mut().for_each(|blocks| blocks.forget(start_ms));
        self.forget_runs(start_ms..start_ms.saturating_add(1))
    }

    fn forget_runs(&mut self, starts: Range<i64>) -> Result<(), StateError> {
        let groups = self.groups;
        self.spilled
            .as_mut()
            .map_or(Ok(()), |spilled| spilled.forget(starts, groups))
    }

    /// Begins with the window that has this end. No pane changes until it is done.
    pub fn open(&self, end_ms: i64) -> Gathering {
        let start_ms = self.windows.start_of(end_ms);
        let way = if self
            .spilled
            .as_ref()
            .is_some_and(|spilled| spilled.has_any(start_ms..end_ms))
        {
            let filled = self
                .memory
                .range(start_ms..end_ms)
                .filter(|(_, pane)| !pane.keys().is_empty());
            let sorted = filled.map(|(start, pane)| (*start, ByGroup::new(pane.clone(), self.groups)));
            Way::Disk(0, sorted.collect())
        } else {
            Way::Memory
        };
        Gathering {
            end_ms,
            start_ms,
            way,
        }
    }

    /// One step towards the window's next keys. What it merges or loads is taken off `room`.
    pub fn gather(&mut self, window: &mut Gathering, room: &mut u32) -> Result<Gathered, StateError> {
        let starts = window.start_ms..window.end_ms;
        let goes_on = self.goes_on(starts.clone());
        match (&mut window.way, &mut self.spilled) {
            (Way::Memory, _) => {
                let Some(parts) = self.take(starts, room)? else {
                    return Ok(Gathered::Working);
                };
                window.way = Way::Done;
                Ok(Gathered::Parts(parts))
            }
            (Way::Disk(next, in_memory), Some(spilled)) if *next < self.groups => {
                let keys = spilled.load(*next, starts, in_memory, &self.plans)?;
                *next += 1;
                *room = room.saturating_sub(1 + keys.keys().len() as u32);
                Ok(if keys.keys().is_empty() {
                    Gathered::Working
                } else {
                    Gathered::Parts([keys].into())
                })
            }
            (Way::Disk(..), _) if goes_on => {
                // All is in the first pane now, on the disk.
                self.forget_runs(starts.start + 1..starts.end)?;
                self.memory.extract_if(starts.clone(), |_, _| true).for_each(drop);
                self.memory.insert(starts.start, Pane::new(&self.plans));
                Ok(Gathered::Done)
            }
            _ => Ok(Gathered::Done),
        }
    }

    /// Whether a window is the beginning of the next one.
    fn goes_on(&self, window: Range<i64>) -> bool {
        self.windows.cumulates && window.end < self.windows.last_end(window.start)
    }

    /// The parts of a window in memory. Panes that no further window needs are taken, the others shared until they are merged.
    fn take(&mut self, starts: Range<i64>, room: &mut u32) -> Result<Option<VecDeque<Pane>>, StateError> {
        if let Some(blocks) = &mut self.blocks {
            let room_before = *room;
            let parts = blocks.cover(&self.memory, (starts.start, starts.end), &self.plans, room)?;
            self.bytes = self
                .bytes
                .saturating_add(BLOCK_BYTES_PER_KEY * (room_before - *room) as usize);
            return Ok(parts.map(VecDeque::from));
        }
        let taken = if self.windows.cumulates {
            starts.clone()
        } else {
            starts.start..starts.start + 1
        };
        let mut parts: VecDeque<Pane> = self
            .memory
            .extract_if(taken, |_, _| true)
            .map(|(_, pane)| pane)
            .collect();
        parts.extend(self.memory.range(starts).map(|(_, pane)| pane.clone()));
        Ok(Some(parts))
    }

    /// The last parts have come out, merged into `keys`. A cumulating window keeps them as its first pane, so that the next
    /// one adds a single step to it.
    pub fn emitted(&mut self, window: &Gathering, keys: Pane) -> Result<(), StateError> {
        let starts = window.start_ms..window.end_ms;
        if !self.goes_on(starts.clone()) {
            return Ok(());
        }
        if let (Way::Disk(next, _), Some(spilled)) = (&window.way, &mut self.spilled) {
            spilled.remove(next - 1, starts);
            spilled.add(next - 1, window.start_ms, spilled::whole(&keys), &self.plans)?;
            return spilled.flush();
        }
        self.memory.insert(window.start_ms, keys);
        Ok(())
    }

    /// Captures all panes, in a time that depends on their number alone.
    pub fn capture(&mut self) -> Result<KeyedCapture, StateError> {
        let frozen = self.spilled.as_mut().map(Spilled::freeze).transpose()?.flatten();
        let filled = self.memory.iter().filter(|(_, pane)| !pane.keys().is_empty());
        let panes: Vec<(i64, Pane)> = filled.map(|(start, pane)| (*start, pane.clone())).collect();
        let (plans, groups) = (self.plans.clone(), self.groups);
        Ok(KeyedCapture::Pieces(Box::new(move |write| {
            let sorted = panes
                .into_iter()
                .map(|(start, pane)| (start, ByGroup::new(pane, groups)));
            let sorted: Vec<_> = sorted.collect();
            match frozen {
                Some(frozen) => spilled::capture(frozen, &sorted, (groups, &plans), write),
                None => (0..groups)
                    .filter_map(|group| pane::encode(&sorted, group, &plans))
                    .try_for_each(write),
            }
        })))
    }

    /// Takes over a piece of a checkpoint.
    pub fn restore(&mut self, piece: &KeyGroupState) -> Result<(), StateError> {
        pane::decode(piece, &mut self.memory, &self.plans, self.groups)?;
        // A key with a count takes 21 bytes in a piece, and up to 85 in columns that have just grown.
        self.bytes += 4 * piece.data.len();
        self.settle();
        while self.is_spilling() {
            self.spill()?;
        }
        Ok(())
    }
}
