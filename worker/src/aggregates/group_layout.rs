//! Where the groups of one operator keep each aggregate, and how a stored group is brought into that form. Pure.

use super::cells::CellKind;
use super::distinct::DistinctGroup;
use super::distinct_set::{DistinctSet, LANES_MAX, Lanes, SetForm};
use super::group_state::{
    GroupPacker, GroupPart, HEADER_BYTES, UnpackedGroup, aggregates_mismatch, each_cell,
};
use super::{AggregateCall, RetractableAccumulator};
use crate::keys::column::PhysicalType;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use std::iter::zip;

/// How the `DISTINCT` calls of a group keep their values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DistinctStorage {
    /// Each call has its own values, which every release reads.
    PerCall,
    /// The calls over one argument share a set.
    PerArgument,
}

/// The aggregates of one operator, and their places in its groups.
pub struct GroupLayout {
    pub(super) calls: Vec<AggregateCall>,
    /// One for each call.
    pub(super) places: Vec<CallPlace>,
    pub(super) sets: Vec<SetPlan>,
    /// The index of the first set among a group's parts.
    pub(super) first_set: usize,
    pub(super) retracts: bool,
    /// The cells and the parts of a group without rows.
    pub(super) empty_cells: Vec<u8>,
    pub(super) empty_parts: Box<[GroupPart]>,
}

/// Where a group keeps one aggregate.
#[derive(Clone, Copy)]
pub(super) struct CallPlace {
    /// `None` if the aggregate is a part.
    pub cell: Option<CellKind>,
    /// The offset of its cell, or the index of its part.
    pub at: usize,
    /// `None` unless a set has its distinct values.
    pub lane: Option<SetLane>,
}

/// One lane of one of a group's sets.
#[derive(Clone, Copy)]
pub(super) struct SetLane {
    pub set: usize,
    pub bit: Lanes,
}

/// One of the sets that every group has.
pub(super) struct SetPlan {
    /// The input column.
    pub argument: usize,
    pub form: SetForm,
    /// The call of each lane. Two calls with one `FILTER` have two lanes, because an update may have added one of them later.
    pub calls: Vec<u32>,
}

/// Gives a `DISTINCT` call a lane in the set of its argument.
fn add_lane(sets: &mut Vec<SetPlan>, index: usize, call: &AggregateCall, retracts: bool) -> Option<SetLane> {
    let argument = call.spec.argument?;
    let has_room = |plan: &SetPlan| plan.argument == argument && plan.calls.len() < LANES_MAX;
    let set = sets.iter().position(has_room).unwrap_or(sets.len());
    if set == sets.len() {
        let form = SetForm {
            has_words: matches!(call.argument_type, Some(PhysicalType::I64 | PhysicalType::F64)),
            has_counts: retracts,
        };
        sets.push(SetPlan {
            argument,
            form,
            calls: Vec::new(),
        });
    }
    let plan = &mut sets[set];
    plan.form.has_words &= !call.family().keeps_nulls();
    let bit = 1 << plan.calls.len();
    plan.calls.push(index as u32);
    Some(SetLane { set, bit })
}

/// A copy that tracks no changes, so that the next change set has all of it.
fn untracked(state: &RetractableAccumulator) -> Result<RetractableAccumulator, StateError> {
    let mut stored = StateWriter::default();
    state.encode(&mut stored);
    RetractableAccumulator::decode(&mut StateReader::new(&stored.out))
}

impl GroupLayout {
    /// `retracts` says whether the input has retractions.
    ///
    /// # Errors
    /// If a call's state does not fit its place, which is an internal error.
    pub fn new(
        calls: Vec<AggregateCall>,
        retracts: bool,
        storage: DistinctStorage,
    ) -> Result<Self, StateError> {
        let (mut places, mut sets) = (Vec::new(), Vec::new());
        let (mut cell_bytes, mut parts) = (HEADER_BYTES, 0);
        for (index, call) in calls.iter().enumerate() {
            let lane = match storage {
                DistinctStorage::PerArgument if call.distinct => add_lane(&mut sets, index, call, retracts),
                _ => None,
            };
            let cell = CellKind::of_call(call, retracts).filter(|_| !call.distinct || lane.is_some());
            let at = if cell.is_some() { cell_bytes } else { parts };
            places.push(CallPlace { cell, at, lane });
            cell_bytes += cell.map_or(1, CellKind::bytes);
            parts += usize::from(cell.is_none());
        }
        let empty = UnpackedGroup {
            rows: 0,
            calls: (calls
                .iter()
                .map(|call| RetractableAccumulator::new(call, retracts)))
            .collect(),
            sets: Vec::new(),
        };
        let mut layout = Self {
            calls,
            places,
            sets,
            first_set: parts,
            retracts,
            empty_cells: Vec::new(),
            empty_parts: Box::default(),
        };
        let empty = layout.arrange(empty, None)?;
        layout.empty_cells = empty.cells[..].to_vec();
        layout.empty_parts = empty.parts.into();
        Ok(layout)
    }

    /// The aggregates.
    #[must_use]
    pub fn calls(&self) -> &[AggregateCall] {
        &self.calls
    }

    /// The size of a group's cells.
    #[must_use]
    pub fn cell_bytes(&self) -> usize {
        self.empty_cells.len()
    }

    /// Whether a decoded group has this form already.
    pub(super) fn fits(&self, cells: &[u8], parts: &[GroupPart]) -> bool {
        let kinds = each_cell(cells).map(|cell| cell.map(|(kind, _)| kind));
        let is_planned = |(part, plan): (&GroupPart, &SetPlan)| {
            let set = part.set();
            set.is_some_and(|set| set.form() == plan.form && set.calls[..] == plan.calls[..])
        };
        kinds.eq(self.places.iter().map(|place| place.cell))
            && parts.len() == self.empty_parts.len()
            && zip(&parts[self.first_set..], &self.sets).all(is_planned)
    }

    /// Brings a group into this form. If an update has changed the aggregates, `origins` has the former index of each, by
    /// which the group's sets still know it.
    pub(super) fn arrange(
        &self,
        mut group: UnpackedGroup,
        origins: Option<&[Option<usize>]>,
    ) -> Result<GroupPacker, StateError> {
        if group.calls.len() != self.calls.len() {
            return Err(aggregates_mismatch());
        }
        let origin = |call: u32| match origins {
            Some(origins) => origins
                .get(call as usize)
                .copied()
                .flatten()
                .map(|from| from as u32),
            None => Some(call),
        };
        let is_planned = |(set, plan): (&DistinctSet, &SetPlan)| {
            let origins = plan.calls.iter().map(|call| origin(*call));
            set.form() == plan.form && origins.eq(set.calls.iter().copied().map(Some))
        };
        if group.sets.len() != self.sets.len() || !zip(&group.sets, &self.sets).all(is_planned) {
            group.sets = self.rebuild_sets(&mut group.calls, &group.sets, &origin)?;
        }
        let mut packer = GroupPacker::new(group.rows);
        packer.parts.reserve_exact(self.first_set + self.sets.len());
        for (state, place) in zip(group.calls.into_vec(), &self.places) {
            packer.push_call(state, place.cell)?;
        }
        for (mut set, plan) in zip(group.sets, &self.sets) {
            set.calls[..].copy_from_slice(&plan.calls);
            packer.parts.push(GroupPart::Set(Box::new(set)));
        }
        Ok(packer)
    }

    /// Moves the values of each `DISTINCT` call from its own state or from a `stored` set to where this layout keeps them.
    /// Returns the new sets.
    fn rebuild_sets(
        &self,
        states: &mut [RetractableAccumulator],
        stored: &[DistinctSet],
        origin: &dyn Fn(u32) -> Option<u32>,
    ) -> Result<Vec<DistinctSet>, StateError> {
        let empty = |plan: &SetPlan| DistinctSet::new(plan.form, &plan.calls);
        let mut sets: Vec<DistinctSet> = self.sets.iter().map(empty).collect();
        for (index, (state, place)) in zip(states, &self.places).enumerate() {
            let from = origin(index as u32);
            for set in stored {
                if let Some(lane) = set.calls.iter().position(|call| Some(*call) == from) {
                    let mut own = DistinctGroup::new(std::mem::take(state));
                    set.for_each(lane, |value, count| _ = own.seen.change(value, count));
                    *state = RetractableAccumulator::Distinct(Box::new(own));
                }
            }
            if let Some(lane) = place.lane {
                let RetractableAccumulator::Distinct(own) = std::mem::take(state) else {
                    return Err(aggregates_mismatch());
                };
                let set = &mut sets[lane.set];
                let mut fits = true;
                own.seen
                    .for_each_sorted(|value, count| match set.form().value_of(value) {
                        Some(value) => _ = set.change(value, lane.bit, count),
                        None => fits = false,
                    });
                if !fits {
                    return Err(aggregates_mismatch());
                }
                *state = own.inner;
            }
            // Earlier change sets have the group's containers in other places.
            *state = untracked(state)?;
        }
        Ok(sets)
    }
}
