//! The groups that one batch of rows changes, with dense numbers. Their cells are copied into one matrix, which stays in the
//! processor's cache. Rows are applied to it by column, or one by one.

use super::cells::CellColumn;
use super::distinct::for_each_stored_value;
use super::distinct_set::{DistinctSet, Lanes, SetValue};
use super::group_layout::{SetLane, SetPlan};
use super::group_state::{GroupPart, aggregates_mismatch, prefetch_parts, rows_in, set_rows};
use super::{
    AggregateArgument, AggregateCall, Direction, GroupLayout, GroupState, ResultBuilder,
    RetractableAccumulator,
};
use crate::keys::canonical::KeyBatch;
use crate::keys::column::{PhysicalSlice, PhysicalType};
use crate::state::StateError;
use crate::state::bytes::StateReader;
use crate::state::table::StateValue;
use crate::state::values::inline_bytes::InlineBytes;
use arrow::record_batch::RecordBatch;
use holdfast_common::short_copy::append;
use holdfast_dataflow::rows::RowKind;
use std::iter::zip;

/// The first byte of the cells of a group that has the layout's form.
const ARRANGED: u8 = 1;
/// Rows whose buckets are prefetched together, so that the waits for their pages overlap.
const PROBED_TOGETHER: usize = 16;
/// Row by row, each step from a group to its buckets is prefetched this many rows before the next step.
const ROWS_AHEAD: usize = 4;

/// What the rows of a batch add to one set.
struct SetRows {
    /// [`SetValue::word`] of each row.
    words: Vec<u64>,
    /// `None` for a set of words.
    canonical: Option<KeyBatch>,
    /// The lanes of the calls that do not skip each row.
    lanes: Vec<Lanes>,
}

impl SetRows {
    fn new(plan: &SetPlan, arguments: &[AggregateArgument], batch: &RecordBatch) -> Result<Self, StateError> {
        let mut lanes: Vec<Lanes> = vec![0; batch.num_rows()];
        for (lane, call) in plan.calls.iter().enumerate() {
            let selected = arguments[*call as usize].selected(lanes.len());
            for (lanes, is_selected) in zip(&mut lanes, selected) {
                *lanes |= Lanes::from(is_selected.cast_unsigned()) << lane;
            }
        }
        let values = arguments[plan.calls[0] as usize].values();
        if let Some(PhysicalSlice::I64(integers)) = values.filter(|_| plan.form.has_words) {
            return Ok(Self {
                words: integers.iter().map(|integer| integer.cast_unsigned()).collect(),
                canonical: None,
                lanes,
            });
        }
        let mut canonical = KeyBatch::default();
        canonical.fill(batch, &[plan.argument])?;
        let words = if plan.form.has_words {
            // NULL has no word, and no lane.
            let word = |row: usize| {
                plan.form
                    .value_of(canonical.key(row))
                    .map_or(0, |value| value.word)
            };
            (0..lanes.len()).map(word).collect()
        } else {
            std::mem::take(&mut canonical.hashes)
        };
        Ok(Self {
            words,
            canonical: (!plan.form.has_words).then_some(canonical),
            lanes,
        })
    }

    #[inline(always)]
    fn value(&self, row: usize) -> SetValue<'_> {
        SetValue {
            word: self.words[row],
            bytes: self
                .canonical
                .as_ref()
                .map(|values| values.key(row))
                .unwrap_or_default(),
        }
    }

    /// Adds each row to the set of its group. Returns for each row the lanes in which its value is new.
    fn add_to(&self, sets: &mut [&mut DistinctSet], groups: &[u32]) -> Vec<Lanes> {
        // Without a branch that depends on a FILTER.
        let (mut selected, mut len) = (vec![0_u32; groups.len()], 0);
        for (row, lanes) in self.lanes.iter().enumerate() {
            selected[len] = row as u32;
            len += usize::from(*lanes != 0);
        }
        let mut new_lanes = vec![0; groups.len()];
        let mut fetched: &[u32] = &[];
        for next in selected[..len].chunks(PROBED_TOGETHER).chain([&selected[..0]]) {
            for row in next.iter().map(|row| *row as usize) {
                sets[groups[row] as usize].prefetch_value(self.words[row]);
            }
            for row in fetched.iter().map(|row| *row as usize) {
                new_lanes[row] = sets[groups[row] as usize].change(self.value(row), self.lanes[row], 1);
            }
            fetched = next;
        }
        new_lanes
    }
}

/// A batch of rows, and the groups that it has taken from their table. A group's number is its place in the order of taking.
pub struct GroupBatch<'a> {
    layout: &'a GroupLayout,
    /// The cells of one group after the other.
    cells: Vec<u8>,
    parts: Vec<Box<[GroupPart]>>,
    /// One for each call.
    arguments: Vec<AggregateArgument>,
    /// One for each set.
    set_rows: Vec<SetRows>,
    /// For each set, the lanes that the current row has changed.
    changed: Vec<Lanes>,
    scratch: Vec<u8>,
}

impl<'a> GroupBatch<'a> {
    /// Reads the arguments of a batch that has so many groups.
    ///
    /// # Errors
    /// If the batch or a group does not match the aggregates; so for all others.
    pub fn new(layout: &'a GroupLayout, batch: &RecordBatch, groups: usize) -> Result<Self, StateError> {
        let arguments = layout.calls.iter().map(|call| call.argument(batch));
        let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
        let set_rows = layout
            .sets
            .iter()
            .map(|plan| SetRows::new(plan, &arguments, batch));
        Ok(Self {
            layout,
            cells: Vec::with_capacity(groups * layout.cell_bytes()),
            parts: Vec::with_capacity(groups),
            set_rows: set_rows.collect::<Result<_, _>>()?,
            arguments,
            changed: vec![0; layout.sets.len()],
            scratch: Vec::new(),
        })
    }

    /// The aggregates.
    #[must_use]
    pub fn calls(&self) -> &'a [AggregateCall] {
        &self.layout.calls
    }

    /// How many groups it has taken.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.parts.len()
    }

    /// Takes the next group, which is incomplete until [`Self::put_back`].
    #[inline]
    pub fn take<const INLINE: usize>(&mut self, state: &mut GroupState<INLINE>) -> Result<(), StateError> {
        let layout = self.layout;
        let start = self.cells.len();
        if state.is_empty() {
            append(&mut self.cells, &layout.empty_cells);
            self.parts.push(layout.empty_parts.clone());
        } else {
            if state.cells[0] != ARRANGED && !layout.fits(&state.cells, &state.parts) {
                *state = layout.arrange(state.unpack(), None)?.finish();
            }
            append(&mut self.cells, &state.cells);
            self.parts.push(std::mem::take(&mut state.parts));
        }
        self.cells[start] = ARRANGED;
        Ok(())
    }

    /// Gives a group back. One without rows becomes the default.
    #[inline]
    pub fn put_back<const INLINE: usize>(&mut self, group: usize, state: &mut GroupState<INLINE>) {
        let stride = self.layout.cell_bytes();
        let cells = &self.cells[group * stride..][..stride];
        if rows_in(cells) == 0 {
            *state = GroupState::default();
            return;
        }
        match &mut state.cells {
            InlineBytes::Heap(bytes) if bytes.len() == stride => bytes.copy_from_slice(cells),
            bytes => bytes.set(cells, &[]),
        }
        state.parts = std::mem::take(&mut self.parts[group]);
    }

    /// The cells from those of a group on.
    #[inline(always)]
    fn cells_from(&self, group: usize) -> &[u8] {
        &self.cells[group * self.layout.cell_bytes()..]
    }

    /// How many rows a group has.
    #[must_use]
    #[inline]
    pub fn rows(&self, group: usize) -> i64 {
        rows_in(self.cells_from(group))
    }

    /// How many values these calls of a group keep in the order of their arrival.
    #[must_use]
    #[inline]
    pub fn list_len(&self, group: usize, calls: &[usize]) -> usize {
        let places = calls.iter().map(|call| &self.layout.places[*call]);
        let parts = places.filter(|place| place.cell.is_none());
        let states = parts.filter_map(|place| self.parts[group][place.at].call());
        states.map(RetractableAccumulator::list_len).sum()
    }

    /// About the most that the strings and nested values in one result can take.
    #[must_use]
    pub fn result_bytes_max(&self) -> usize {
        let mut bytes = 0;
        for ((call, place), argument) in zip(self.calls(), &self.layout.places).zip(&self.arguments) {
            if place.cell.is_none() && matches!(PhysicalType::of(&call.spec.result), Ok(PhysicalType::Bytes))
            {
                let states = self.parts.iter().filter_map(|parts| parts[place.at].call());
                let sizes = states.map(RetractableAccumulator::heap_bytes);
                bytes += sizes.fold(argument.value_bytes_max(), usize::max);
            }
        }
        bytes
    }

    /// Appends the results of one group, with one builder for each call.
    #[inline(always)]
    pub fn push_result(&self, group: usize, results: &mut [ResultBuilder<'_>]) -> Result<(), StateError> {
        let cells = self.cells_from(group);
        for (place, results) in zip(&self.layout.places, results) {
            match place.cell {
                Some(kind) => kind.push_result(&cells[place.at..], results)?,
                None => results.push(
                    self.parts[group][place.at]
                        .call()
                        .ok_or_else(aggregates_mismatch)?,
                )?,
            }
        }
        Ok(())
    }

    /// The same for some groups, by column.
    pub fn push_results(&self, groups: &[u32], results: &mut [ResultBuilder<'_>]) -> Result<(), StateError> {
        for (place, results) in zip(&self.layout.places, results) {
            let groups = groups.iter().map(|group| *group as usize);
            if let Some(kind) = place.cell {
                kind.push_results(groups.map(|group| &self.cells_from(group)[place.at..]), results)?;
                continue;
            }
            for group in groups {
                results.push(
                    self.parts[group][place.at]
                        .call()
                        .ok_or_else(aggregates_mismatch)?,
                )?;
            }
        }
        Ok(())
    }

    /// Whether [`Self::apply_columns`] accepts retractions. It can undo only changes of cells.
    #[must_use]
    pub fn retracts_by_column(&self) -> bool {
        self.layout.retracts && self.layout.empty_parts.is_empty()
    }

    /// Applies all rows, one aggregate after the other, and appends the results after each row. Row `i` belongs to group
    /// `groups[i]`, and `kinds` is `None` unless a row is retracted. Returns how many rows each row's group has after it.
    ///
    /// `None` if a retraction may be of a row that its group does not have. No group has changed then, and the results are void.
    pub fn apply_columns(
        &mut self,
        groups: &[u32],
        kinds: Option<&[RowKind]>,
        results: Option<&mut [ResultBuilder<'_>]>,
    ) -> Result<Option<Vec<i64>>, StateError> {
        let Some(kinds) = kinds else {
            let rows_after = self.count_rows(groups, &vec![1; groups.len()]);
            self.apply_calls(groups, None, results)?;
            return Ok(Some(rows_after));
        };
        debug_assert!(self.retracts_by_column());
        let before = self.cells.clone();
        let sign = |kind: &RowKind| 2 * i8::from(kind.is_accumulate()) - 1;
        let signs: Vec<i8> = kinds.iter().map(sign).collect();
        let rows_after = self.count_rows(groups, &signs);
        let retractions = RowSigns {
            signs: &signs,
            rows_after: &rows_after,
        };
        if rows_after.iter().all(|rows| *rows >= 0) && self.apply_calls(groups, Some(retractions), results)? {
            return Ok(Some(rows_after));
        }
        self.cells = before;
        Ok(None)
    }

    /// Adds each row's sign to the rows of its group, and returns these sums.
    fn count_rows(&mut self, groups: &[u32], signs: &[i8]) -> Vec<i64> {
        let stride = self.layout.cell_bytes();
        let matrix = &mut self.cells[..];
        let count = |(group, sign): (&u32, &i8)| {
            let cells = &mut matrix[*group as usize * stride..];
            let rows = rows_in(cells) + i64::from(*sign);
            set_rows(cells, rows);
            rows
        };
        zip(groups, signs).map(count).collect()
    }

    /// False if a retraction has left a state that is not possible.
    fn apply_calls(
        &mut self,
        groups: &[u32],
        retractions: Option<RowSigns<'_>>,
        mut results: Option<&mut [ResultBuilder<'_>]>,
    ) -> Result<bool, StateError> {
        if groups.is_empty() {
            return Ok(true);
        }
        let layout = self.layout;
        let new_lanes = self.add_to_sets(groups)?;
        for (index, (call, place)) in zip(&layout.calls, &layout.places).enumerate() {
            let argument = &self.arguments[index];
            let results = results.as_deref_mut().map(|results| &mut results[index]);
            // DISTINCT skips the rows whose values are not new.
            let new_in = |lane: SetLane| new_lanes[lane.set].iter().map(move |new| new & lane.bit != 0);
            let Some(kind) = place.cell else {
                let of_new = place.lane.map(|lane| argument.with_mask(new_in(lane).collect()));
                let states = self.parts.iter_mut().map(|parts| parts[place.at].call_mut());
                let mut states = states.collect::<Result<Vec<_>, _>>()?;
                accumulate_parts(
                    call,
                    &mut states,
                    groups,
                    of_new.as_ref().unwrap_or(argument),
                    results,
                )?;
                continue;
            };
            let mut steps: Vec<i8> = match place.lane {
                Some(lane) => new_in(lane).map(i8::from).collect(),
                None => argument.selected(groups.len()),
            };
            if let Some(retractions) = retractions {
                zip(&mut steps, retractions.signs).for_each(|(step, sign)| *step *= *sign);
            }
            let column = CellColumn {
                cells: &mut self.cells[place.at..],
                stride: layout.cell_bytes(),
                groups,
                steps: &steps,
                rows_after: retractions.map(|retractions| retractions.rows_after),
                results,
            };
            if !kind.apply_column(call, argument.values(), column)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds all rows to the sets. Returns for each set and row the lanes in which the row's value is new.
    fn add_to_sets(&mut self, groups: &[u32]) -> Result<Vec<Vec<Lanes>>, StateError> {
        let mut new_lanes = Vec::with_capacity(self.set_rows.len());
        for (part, rows) in (self.layout.first_set..).zip(&self.set_rows) {
            let mut sets = Vec::with_capacity(self.parts.len());
            for parts in &mut self.parts {
                let set = parts[part].set_mut()?;
                set.prefetch();
                sets.push(set);
            }
            new_lanes.push(rows.add_to(&mut sets, groups));
        }
        Ok(new_lanes)
    }

    /// Asks the processor for the parts that the rows after `row` need. Row `i` belongs to group `groups[i]`.
    #[inline(always)]
    pub fn prefetch_after(&self, groups: &[u32], row: usize) {
        if self.layout.empty_parts.is_empty() {
            return;
        }
        let parts_of = |row: usize| groups.get(row).map(|group| &*self.parts[*group as usize]);
        prefetch_parts(parts_of(row + 3 * ROWS_AHEAD).unwrap_or_default());
        for part in parts_of(row + 2 * ROWS_AHEAD).unwrap_or_default() {
            part.prefetch();
        }
        if let Some(parts) = parts_of(row + ROWS_AHEAD) {
            let sets = parts[self.layout.first_set..].iter().filter_map(GroupPart::set);
            zip(sets, &self.set_rows)
                .for_each(|(set, rows)| set.prefetch_value(rows.words[row + ROWS_AHEAD]));
        }
    }

    /// Whether a row may be one of a group's rows, by the rule of [`super::can_retract`].
    #[inline]
    pub fn can_retract(&mut self, group: usize, row: usize) -> bool {
        let layout = self.layout;
        let cells = &self.cells[group * layout.cell_bytes()..];
        let parts = &mut self.parts[group];
        let rows = rows_in(cells);
        let scratch = &mut self.scratch;
        let mut calls = zip(&layout.places, &self.arguments).filter(|(place, _)| place.lane.is_none());
        let calls_allow = calls.all(|(place, argument)| match (place.cell, argument.row(row)) {
            (Some(kind), Some(row)) => kind.can_retract(&cells[place.at..], row, scratch),
            (Some(kind), None) => kind.value_count(&cells[place.at..]) != Some(rows),
            (None, Some(row)) => {
                (parts[place.at].call_mut()).is_ok_and(|state| state.can_retract(row, scratch))
            }
            (None, None) => {
                parts[place.at]
                    .call()
                    .and_then(RetractableAccumulator::value_count)
                    != Some(rows)
            }
        });
        let sets = parts[layout.first_set..].iter().filter_map(GroupPart::set);
        rows > 0
            && calls_allow
            && zip(sets, &self.set_rows)
                .all(|(set, values)| set.can_retract(values.value(row), values.lanes[row], rows))
    }

    /// Accumulates a row, or retracts one that [`Self::can_retract`] allows.
    #[inline(always)]
    pub fn apply_row(&mut self, group: usize, row: usize, direction: Direction) -> Result<(), StateError> {
        let layout = self.layout;
        let cells = &mut self.cells[group * layout.cell_bytes()..];
        let parts = &mut self.parts[group];
        let rows = rows_in(cells) + direction.step();
        if rows == 0 {
            // Whatever an unknown retraction has left behind goes with the last row.
            cells[1..layout.cell_bytes()].copy_from_slice(&layout.empty_cells[1..]);
            parts.clone_from(&layout.empty_parts);
            return Ok(());
        }
        set_rows(cells, rows);
        for (index, (values, changed)) in zip(&self.set_rows, &mut self.changed).enumerate() {
            let set = parts[layout.first_set + index].set_mut()?;
            *changed = match values.lanes[row] {
                0 => 0,
                lanes => set.change(values.value(row), lanes, direction.step()),
            };
        }
        for ((call, place), argument) in zip(&layout.calls, &layout.places).zip(&self.arguments) {
            let selected = match place.lane {
                Some(lane) => (self.changed[lane.set] & lane.bit != 0).then(|| argument.unfiltered_row(row)),
                None => argument.row(row),
            };
            let Some(selected) = selected else {
                continue;
            };
            let scratch = &mut self.scratch;
            match place.cell {
                Some(kind) => kind.apply_row(&mut cells[place.at..], call, selected, direction, scratch)?,
                None => (parts[place.at].call_mut()?).apply_row(call, selected, direction, scratch)?,
            }
        }
        Ok(())
    }

    /// Merges the partial aggregate of `count` rows, which has one [`super::PartialStates::PerGroup`] state for each call.
    pub fn merge_partial(&mut self, group: usize, count: usize, partial: &[u8]) -> Result<(), StateError> {
        let layout = self.layout;
        let cells = &mut self.cells[group * layout.cell_bytes()..];
        let parts = &mut self.parts[group];
        let rows = rows_in(cells) + count as i64;
        set_rows(cells, rows);
        let mut from = StateReader::new(partial);
        for (call, place) in zip(&layout.calls, &layout.places) {
            match (place.cell, place.lane) {
                (Some(kind), None) => kind.merge(&mut cells[place.at..], call, &mut from)?,
                (None, None) => {
                    (parts[place.at].call_mut()?).merge(call, RetractableAccumulator::decode(&mut from)?)?
                }
                (Some(kind), Some(lane)) => {
                    let set = parts[layout.first_set + lane.set].set_mut()?;
                    let mut state = kind.load(&cells[place.at..]);
                    for_each_stored_value(&mut from, |canonical, count| {
                        let value = set.form().value_of(canonical).ok_or_else(aggregates_mismatch)?;
                        match set.change(value, lane.bit, count) {
                            0 => Ok(()),
                            _ => state.accumulate_value(call, canonical),
                        }
                    })?;
                    kind.store(&state, &mut cells[place.at..]);
                }
                // Lists and exact floats have no partial aggregates.
                (None, Some(_)) => return Err(call.state_mismatch()),
            }
        }
        from.finish()
    }
}

/// What the rows of a batch with retractions do to their groups.
#[derive(Clone, Copy)]
struct RowSigns<'a> {
    /// 1 for a row that is accumulated, and -1 for one that is retracted.
    signs: &'a [i8],
    rows_after: &'a [i64],
}

/// Accumulates row `i` into `states[groups[i]]`, and appends the result after it.
fn accumulate_parts(
    call: &AggregateCall,
    states: &mut [&mut RetractableAccumulator],
    groups: &[u32],
    argument: &AggregateArgument,
    results: Option<&mut ResultBuilder<'_>>,
) -> Result<(), StateError> {
    if let Some(results) = results {
        return RetractableAccumulator::accumulate_rows(states, groups, argument, results);
    }
    let mut scratch = Vec::new();
    for (row, group) in groups.iter().enumerate() {
        if let Some(later) = groups.get(row + 2 * ROWS_AHEAD) {
            states[*later as usize].prefetch();
        }
        states[*group as usize].apply(call, argument, row, Direction::Accumulate, &mut scratch)?;
    }
    Ok(())
}
