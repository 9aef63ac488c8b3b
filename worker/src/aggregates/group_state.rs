//! The state of one group of a `GROUP BY` without a window. Its aggregates of a fixed width are [cells](super::cells) in the
//! value itself. Other aggregates and the sets of `DISTINCT` are its *parts*, which share one allocation.
//!
//! The stored form does not depend on which aggregates are cells:
//!
//! ```text
//! group      = rows (i64)  the state of each aggregate  (SET_TAG  set)*
//! change set = rows (i64)  number of aggregates and sets (u32)  the changes of each aggregate  (SET  the changes of a set)*
//! ```
//!
//! A `DISTINCT` call with a lane in a set stores only the aggregate of its distinct values. A group without sets has the form
//! of all releases. A group is decoded without its plan, and [`GroupLayout`] arranges it before its first row.

use super::cells::CellKind;
use super::changes::SET;
use super::distinct_set::DistinctSet;
use super::{GroupLayout, ResultBuilder, RetractableAccumulator};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{Splitting, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::inline_bytes::InlineBytes;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;
use std::borrow::Cow;

/// Stored before each set. No aggregate's state has this tag.
const SET_TAG: u8 = 22;
/// A group's cells begin with a byte that says whether it is arranged, and with its number of rows.
pub(super) const HEADER_BYTES: usize = 1 + size_of::<i64>();
/// Stands among the cells for an aggregate that is a part.
const IS_PART: u8 = 0;

/// One group. Up to `INLINE` bytes of cells need no allocation.
#[derive(Clone, Default)]
pub struct GroupState<const INLINE: usize> {
    /// The header, and a cell or [`IS_PART`] for each aggregate. Empty in the default.
    pub(super) cells: InlineBytes<INLINE>,
    /// The aggregates without a cell, and then the sets.
    pub(super) parts: Box<[GroupPart]>,
}

#[derive(Debug, Clone)]
pub(super) enum GroupPart {
    Call(RetractableAccumulator),
    Set(Box<DistinctSet>),
}

/// A group in the form in which it is converted.
pub(super) struct UnpackedGroup {
    pub rows: i64,
    /// One for each aggregate.
    pub calls: Box<[RetractableAccumulator]>,
    pub sets: Vec<DistinctSet>,
}

/// Builds a group from its aggregates and then its sets.
pub(super) struct GroupPacker {
    pub cells: SmallVec<u8, 128>,
    pub parts: Vec<GroupPart>,
}

#[cold]
pub(super) fn aggregates_mismatch() -> StateError {
    StateError::Incompatible("a group's state does not match the operator's aggregates".to_owned())
}

/// The number of rows in the header with which `cells` begin.
#[inline(always)]
pub(super) fn rows_in(cells: &[u8]) -> i64 {
    let bytes = cells.get(1..).and_then(|bytes| bytes.first_chunk());
    bytes.map_or(0, |bytes| i64::from_le_bytes(*bytes))
}

#[inline(always)]
pub(super) fn set_rows(cells: &mut [u8], rows: i64) {
    cells[1..HEADER_BYTES].copy_from_slice(&rows.to_le_bytes());
}

/// For each aggregate, its cell; `None` if it is a part.
#[inline]
pub(super) fn each_cell(cells: &[u8]) -> impl Iterator<Item = Option<(CellKind, &[u8])>> {
    let mut rest = cells.get(HEADER_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || {
        let kind = CellKind::of_first_byte(*rest.first()?);
        let (cell, later) = rest.split_at_checked(kind.map_or(1, CellKind::bytes))?;
        rest = later;
        Some(kind.map(|kind| (kind, cell)))
    })
}

/// All aggregates and then all sets, as parts.
fn all_parts(cells: &[u8], parts: Box<[GroupPart]>) -> Vec<GroupPart> {
    let mut parts = parts.into_vec().into_iter();
    let mut all = Vec::with_capacity(each_cell(cells).count() + parts.len());
    for cell in each_cell(cells) {
        all.extend(match cell {
            Some((kind, cell)) => Some(GroupPart::Call(kind.load(cell))),
            None => parts.next(),
        });
    }
    all.extend(parts);
    all
}

impl GroupPart {
    #[inline(always)]
    pub(super) fn call(&self) -> Option<&RetractableAccumulator> {
        match self {
            Self::Call(state) => Some(state),
            Self::Set(_) => None,
        }
    }

    #[inline(always)]
    pub(super) fn call_mut(&mut self) -> Result<&mut RetractableAccumulator, StateError> {
        match self {
            Self::Call(state) => Ok(state),
            Self::Set(_) => Err(aggregates_mismatch()),
        }
    }

    #[inline(always)]
    pub(super) fn set(&self) -> Option<&DistinctSet> {
        match self {
            Self::Call(_) => None,
            Self::Set(set) => Some(set),
        }
    }

    #[inline(always)]
    pub(super) fn set_mut(&mut self) -> Result<&mut DistinctSet, StateError> {
        match self {
            Self::Call(_) => Err(aggregates_mismatch()),
            Self::Set(set) => Ok(set),
        }
    }

    /// Asks the processor for the memory that it points to.
    #[inline(always)]
    pub(super) fn prefetch(&self) {
        match self {
            Self::Call(state) => state.prefetch(),
            Self::Set(set) => set.prefetch(),
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Call(state) => state.heap_bytes(),
            Self::Set(set) => size_of::<DistinctSet>() + set.heap_bytes(),
        }
    }

    fn encode(&self, out: &mut StateWriter) {
        match self {
            Self::Call(state) => state.encode(out),
            Self::Set(set) => {
                out.u8(SET_TAG);
                set.encode(out);
            }
        }
    }
}

/// Asks the processor for a group's parts, up to their end.
#[inline(always)]
pub(super) fn prefetch_parts(parts: &[GroupPart]) {
    if !parts.is_empty() {
        (0..=parts.len()).for_each(|at| prefetch_index(parts, at));
    }
}

impl Default for GroupPart {
    fn default() -> Self {
        Self::Call(RetractableAccumulator::default())
    }
}

impl Incremental for GroupPart {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        match self {
            Self::Call(state) => state.encode_changes(out),
            Self::Set(set) => {
                out.u8(SET);
                set.encode_changes(out);
            }
        }
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let tag = from.u8()?;
        match self {
            Self::Call(_) if tag == SET => *self = Self::Set(Box::default()),
            Self::Set(_) if tag != SET => *self = Self::default(),
            _ => {}
        }
        match self {
            Self::Call(state) => state.apply_tagged_changes(tag, from),
            Self::Set(set) => set.apply_changes(from),
        }
    }
}

impl GroupPacker {
    /// For a group that is not marked as arranged.
    pub(super) fn new(rows: i64) -> Self {
        let mut cells = SmallVec::<u8, 128>::new();
        cells.resize(HEADER_BYTES, 0);
        set_rows(&mut cells, rows);
        Self {
            cells,
            parts: Vec::new(),
        }
    }

    /// Adds an aggregate as a cell of this kind, or else as a part.
    pub(super) fn push_call(
        &mut self,
        state: RetractableAccumulator,
        cell: Option<CellKind>,
    ) -> Result<(), StateError> {
        let Some(kind) = cell else {
            self.cells.push(IS_PART);
            self.parts.push(GroupPart::Call(state));
            return Ok(());
        };
        let start = self.cells.len();
        self.cells.resize(start + kind.bytes(), 0);
        match kind.store(&state, &mut self.cells[start..]) {
            true => Ok(()),
            false => Err(aggregates_mismatch()),
        }
    }

    /// Adds a set, or an aggregate as a cell if one can hold it.
    fn push(&mut self, part: GroupPart) -> Result<(), StateError> {
        let follows_set = self.parts.last().and_then(GroupPart::set).is_some();
        match part {
            GroupPart::Call(_) if follows_set => Err(StateError::Corrupt(
                "corrupt state: an aggregate follows the sets of its group".to_owned(),
            )),
            GroupPart::Call(state) => {
                let cell = CellKind::of(&state);
                self.push_call(state, cell)
            }
            GroupPart::Set(_) => {
                self.parts.push(part);
                Ok(())
            }
        }
    }

    fn of_parts(rows: i64, parts: Vec<GroupPart>) -> Result<Self, StateError> {
        let mut packer = Self::new(rows);
        parts.into_iter().try_for_each(|part| packer.push(part))?;
        Ok(packer)
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut packer = Self::new(from.i64()?);
        while from.remaining() > 0 {
            packer.push(match from.u8()? {
                SET_TAG => GroupPart::Set(Box::new(DistinctSet::decode(from)?)),
                tag => GroupPart::Call(RetractableAccumulator::decode_tagged(tag, from)?),
            })?;
        }
        Ok(packer)
    }

    #[inline]
    pub(super) fn finish<const INLINE: usize>(self) -> GroupState<INLINE> {
        GroupState {
            cells: InlineBytes::from_slice(&self.cells),
            parts: self.parts.into(),
        }
    }
}

impl UnpackedGroup {
    fn new(cells: &[u8], parts: Box<[GroupPart]>) -> Self {
        let mut calls = Vec::with_capacity(each_cell(cells).count());
        let mut sets = Vec::new();
        for part in all_parts(cells, parts) {
            match part {
                GroupPart::Call(state) => calls.push(state),
                GroupPart::Set(set) => sets.push(*set),
            }
        }
        Self {
            rows: rows_in(cells),
            calls: calls.into(),
            sets,
        }
    }
}

fn encode_group(cells: &[u8], parts: &[GroupPart], out: &mut StateWriter) {
    out.i64(rows_in(cells));
    let mut parts = parts.iter();
    for cell in each_cell(cells) {
        if let Some((kind, cell)) = cell {
            kind.encode(cell, out);
        } else if let Some(part) = parts.next() {
            part.encode(out);
        }
    }
    parts.for_each(|set| set.encode(out));
}

fn encode_group_changes(cells: &[u8], parts: &mut [GroupPart], out: &mut ChangeWriter) {
    out.i64(rows_in(cells));
    out.u32((each_cell(cells).flatten().count() + parts.len()) as u32);
    let mut parts = parts.iter_mut();
    for cell in each_cell(cells) {
        if let Some((kind, cell)) = cell {
            kind.load(cell).encode_changes(out);
        } else if let Some(part) = parts.next() {
            part.encode_changes(out);
        }
    }
    parts.for_each(|set| set.encode_changes(out));
}

impl<const INLINE: usize> GroupState<INLINE> {
    /// The state of each aggregate. That of a `DISTINCT` call is enough for its result, but may be missing its values.
    pub fn calls(&self) -> impl Iterator<Item = Cow<'_, RetractableAccumulator>> {
        let mut parts = self.parts.iter();
        each_cell(&self.cells).filter_map(move |cell| match cell {
            Some((kind, cell)) => Some(Cow::Owned(kind.load(cell))),
            None => parts.next()?.call().map(Cow::Borrowed),
        })
    }

    /// Appends its results, with one builder for each aggregate.
    ///
    /// # Errors
    /// If it has other aggregates.
    pub fn push_result(&self, results: &mut [ResultBuilder<'_>]) -> Result<(), StateError> {
        if each_cell(&self.cells).count() != results.len() {
            return Err(aggregates_mismatch());
        }
        std::iter::zip(self.calls(), results).try_for_each(|(state, results)| results.push(&state))
    }

    pub(super) fn unpack(&mut self) -> UnpackedGroup {
        let Self { cells, parts } = std::mem::take(self);
        UnpackedGroup::new(&cells, parts)
    }

    /// Brings the group to the aggregates of an update. `origins` has for each of them the index of its stored one, and
    /// `convert` changes their states. Without a `layout` the sets are dropped, and the group is good only for its results.
    ///
    /// # Errors
    /// Those of `convert`, or if the group does not match the layout.
    pub fn convert(
        &mut self,
        layout: Option<&GroupLayout>,
        origins: &[Option<usize>],
        convert: impl FnOnce(&mut Box<[RetractableAccumulator]>) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let mut group = self.unpack();
        convert(&mut group.calls)?;
        let packer = match layout {
            Some(layout) => layout.arrange(group, Some(origins))?,
            None => {
                let parts = group.calls.into_vec().into_iter().map(GroupPart::Call);
                GroupPacker::of_parts(group.rows, parts.collect())?
            }
        };
        *self = packer.finish();
        Ok(())
    }
}

impl<const INLINE: usize> StateValue for GroupState<INLINE> {
    #[inline]
    fn is_empty(&self) -> bool {
        rows_in(&self.cells) == 0
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        let part_bytes: usize = self.parts.iter().map(GroupPart::heap_bytes).sum();
        self.cells.heap_bytes() + size_of_val(&*self.parts) + part_bytes
    }

    /// The values of a `DISTINCT` call without a set are sorted and look alike, so a search for the unchanged ones costs more
    /// than it saves.
    fn splitting(&self, _has_ttl: bool) -> Splitting {
        let is_sorted =
            |part: &GroupPart| matches!(part, GroupPart::Call(RetractableAccumulator::Distinct(_)));
        match self.parts.iter().any(is_sorted) {
            true => Splitting::Never,
            false => Splitting::Usual,
        }
    }

    #[inline]
    fn prefetch(&self) {
        self.cells.prefetch();
        prefetch_parts(&self.parts);
    }

    #[inline]
    fn prefetch_rows(&self) {
        self.parts.iter().for_each(GroupPart::prefetch);
    }

    fn encode(&self, out: &mut StateWriter) {
        encode_group(&self.cells, &self.parts, out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(GroupPacker::decode(from)?.finish())
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl<const INLINE: usize> Incremental for GroupState<INLINE> {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        encode_group_changes(&self.cells, &mut self.parts, out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let rows = from.i64()?;
        let mut parts = all_parts(&self.cells, std::mem::take(&mut self.parts)).into_boxed_slice();
        parts.apply_changes(from)?;
        *self = GroupPacker::of_parts(rows, parts.into_vec())?.finish();
        Ok(())
    }
}
