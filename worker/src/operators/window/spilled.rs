//! Panes on a disk. What one key group has of a pane is written whole, as a run in the form that checkpoints have, and it
//! is read whole. Must not know when windows fire.
//!
//! A pane that gets rows again is written again, as a further run. A run takes in those before it that are not more than twice
//! as large. So the runs of a key group and pane are few, and together less than twice as large as their first one.

use super::pane::{self, ByGroup, Pane};
use crate::aggregates::accumulator::Plan;
use crate::state::bytes::Writer;
use crate::state::disk::{Disk, Frozen};
use crate::state::{StateError, WritePiece};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A key group, and the start of a pane.
type Place = (u32, i64);
/// Key group, start of the pane, number of the run: the disk sorts them so.
type RunKey = [u8; 11];

fn run_key(group: u32, start_ms: i64, run: usize) -> RunKey {
    let mut key = [run as u8; 11];
    key[..2].copy_from_slice(&(group as u16).to_be_bytes());
    key[2..10].copy_from_slice(&(start_ms ^ i64::MIN).to_be_bytes());
    key
}

/// The key group and the start of a [`RunKey`].
fn place_of(key: &[u8]) -> Result<Place, StateError> {
    match *key {
        [high, low, a, b, c, d, e, f, g, h, _] => Ok((
            u32::from(u16::from_be_bytes([high, low])),
            i64::from_be_bytes([a, b, c, d, e, f, g, h]) ^ i64::MIN,
        )),
        _ => Err(StateError("a key on the disk is none of a pane".to_owned())),
    }
}

/// See the module.
pub struct Spilled {
    disk: Box<dyn Disk>,
    /// By key group and start of the pane: the bytes of each run, the oldest first.
    runs: BTreeMap<Place, SmallVec<[usize; 2]>>,
    /// Starts of the panes that have runs.
    starts: BTreeSet<i64>,
    /// What [`Self::flush`] has yet to write.
    changes: BTreeMap<RunKey, Option<Vec<u8>>>,
}

impl Spilled {
    /// On an empty disk.
    pub fn new(disk: Box<dyn Disk>) -> Self {
        Self {
            disk,
            runs: BTreeMap::new(),
            starts: BTreeSet::new(),
            changes: BTreeMap::new(),
        }
    }

    /// Bytes that panes may take in memory.
    pub fn memory_bytes_max(&self) -> usize {
        self.disk.memory_bytes_max()
    }

    /// Whether any of these panes has runs.
    pub fn has_any(&self, starts: Range<i64>) -> bool {
        self.starts.range(starts).next().is_some()
    }

    /// Adds a run of later rows. Nothing more is done to this key group and pane before [`Self::flush`].
    ///
    /// # Errors
    /// If the disk fails; so for all others.
    pub fn add(
        &mut self,
        group: u32,
        start_ms: i64,
        mut run: Vec<u8>,
        plans: &[Plan],
    ) -> Result<(), StateError> {
        self.starts.insert(start_ms);
        let sizes = self.runs.entry((group, start_ms)).or_default();
        while sizes.last().is_some_and(|bytes| *bytes <= 2 * run.len()) {
            sizes.pop();
            let (key, mut both) = (run_key(group, start_ms, sizes.len()), Pane::default());
            both.merge_run(&read(&mut *self.disk, &[key])?.concat(), plans)?;
            both.merge_run(&run, plans)?;
            self.changes.insert(key, None);
            run = whole(&both);
        }
        let key = run_key(group, start_ms, sizes.len());
        sizes.push(run.len());
        self.changes.insert(key, Some(run));
        Ok(())
    }

    /// Writes what was added and removed.
    pub fn flush(&mut self) -> Result<(), StateError> {
        let changes = std::mem::take(&mut self.changes);
        let changes: Vec<_> = changes
            .iter()
            .map(|(key, run)| (&key[..], run.as_deref()))
            .collect();
        if changes.is_empty() {
            Ok(())
        } else {
            self.disk.write(&changes)
        }
    }

    /// One key group of some panes as one pane: their runs, and the later rows that they have `in_memory`.
    pub fn load(
        &mut self,
        group: u32,
        starts: Range<i64>,
        in_memory: &[(i64, ByGroup)],
        plans: &[Plan],
    ) -> Result<Pane, StateError> {
        let mut all = Pane::default();
        let mut later = in_memory.iter().peekable();
        let merge = |all: &mut Pane, sorted: &ByGroup| {
            sorted.run(group).map_or(Ok(()), |run| all.merge_run(&run, plans))
        };
        for ((_, start_ms), sizes) in self.runs.range((group, starts.start)..(group, starts.end)) {
            while let Some((_, sorted)) = later.next_if(|(later_ms, _)| later_ms < start_ms) {
                merge(&mut all, sorted)?;
            }
            let keys: Vec<RunKey> = (0..sizes.len())
                .map(|run| run_key(group, *start_ms, run))
                .collect();
            for run in read(&mut *self.disk, &keys)? {
                all.merge_run(&run, plans)?;
            }
        }
        later.try_for_each(|(_, sorted)| merge(&mut all, sorted))?;
        Ok(all)
    }

    /// Removes one key group's runs of some panes.
    pub fn remove(&mut self, group: u32, starts: Range<i64>) {
        let range = (group, starts.start)..(group, starts.end);
        for ((_, start_ms), sizes) in self.runs.extract_if(range, |_, _| true) {
            self.changes
                .extend((0..sizes.len()).map(|run| (run_key(group, start_ms, run), None)));
        }
    }

    /// Removes panes with all their runs.
    pub fn forget(&mut self, starts: Range<i64>, groups: u32) -> Result<(), StateError> {
        if self.starts.extract_if(starts.clone(), |_| true).count() > 0 {
            (0..groups).for_each(|group| self.remove(group, starts.clone()));
        }
        self.flush()
    }

    /// The runs as they are now; none if there are none.
    pub fn freeze(&mut self) -> Result<Option<Frozen>, StateError> {
        (!self.runs.is_empty()).then(|| self.disk.freeze()).transpose()
    }
}

/// All keys of a pane as a run.
pub fn whole(pane: &Pane) -> Vec<u8> {
    let mut out = Writer::default();
    pane.put_all(&mut out);
    out.out
}

fn read(disk: &mut dyn Disk, keys: &[RunKey]) -> Result<Vec<Vec<u8>>, StateError> {
    let mut runs = vec![None; keys.len()];
    let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    disk.get(&keys, &mut |at, run| {
        runs[at] = Some(run.to_vec());
        Ok(())
    })?;
    let runs: Option<_> = runs.into_iter().collect();
    runs.ok_or_else(|| StateError("the disk has lost a pane".to_owned()))
}

/// Writes frozen runs and the later rows `in_memory` into a checkpoint. One key group of one pane is in memory at a time, and
/// becomes a piece.
pub fn capture(
    mut frozen: Frozen,
    in_memory: &[(i64, ByGroup)],
    (groups, plans): (u32, &[Plan]),
    write: WritePiece<'_>,
) -> Result<(), StateError> {
    let of_group = |group| {
        in_memory
            .iter()
            .filter_map(move |(start, pane)| Some(((group, *start), pane.run(group)?)))
    };
    let mut later = (0..groups).flat_map(of_group).peekable();
    let mut joining = Joining {
        open: None,
        plans,
        write,
    };
    frozen(&[], None, &mut |key, run| {
        let place = place_of(key)?;
        while let Some((place, run)) = later.next_if(|(later, _)| *later < place) {
            joining.add(place, run)?;
        }
        joining.add(place, run.to_vec()).map(|()| true)
    })?;
    later.try_for_each(|(place, run)| joining.add(place, run))?;
    joining.end()
}

/// Makes one piece of the runs of a key group and pane, which come together: a checkpoint has each key once.
struct Joining<'a, 'w> {
    open: Option<(Place, Vec<Vec<u8>>)>,
    plans: &'a [Plan],
    write: WritePiece<'w>,
}

impl Joining<'_, '_> {
    fn add(&mut self, place: Place, run: Vec<u8>) -> Result<(), StateError> {
        if self.open.as_ref().is_some_and(|(open, _)| *open != place) {
            self.end()?;
        }
        self.open.get_or_insert((place, Vec::new())).1.push(run);
        Ok(())
    }

    fn end(&mut self) -> Result<(), StateError> {
        let Some(((group, start_ms), mut runs)) = self.open.take() else {
            return Ok(());
        };
        if runs.len() > 1 {
            let mut all = Pane::default();
            runs.drain(..)
                .try_for_each(|run| all.merge_run(&run, self.plans))?;
            runs.push(whole(&all));
        }
        (self.write)(pane::piece(group, self.plans, 1, |out| {
            out.i64(start_ms);
            runs.iter().for_each(|run| out.out.extend_from_slice(run));
        }))
    }
}
