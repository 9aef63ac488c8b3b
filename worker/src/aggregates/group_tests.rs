//! Groups in their packed form against one plain accumulator for each call: by row and by column, through whole copies and
//! change sets, and while the storage of `DISTINCT` or the aggregates change.
#![allow(clippy::unwrap_used)]

use super::tests::{group_bytes, hex, result};
use super::{
    AggregateCall, Direction, DistinctStorage, GroupBatch, GroupLayout, GroupState, PartialStates,
    PartialSupport, ResultBuilder, RetractableAccumulator, can_retract,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::StateValue;
use crate::state::values::changes::{ChangeWriter, replicate};
use arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringArray};
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::nested;
use holdfast_dataflow::operator::AggregateFunction::{
    self, Avg, Count, First, Last, List, Max, Min, SquaredDeviations, Sum,
};
use holdfast_dataflow::operator::AggregateSpec;
use holdfast_dataflow::rows::RowKind;
use proptest::prelude::*;
use std::iter::zip;
use std::sync::Arc;

const GROUPS: usize = 3;
/// The columns of a batch: the value in four types, and two filters.
const INTEGER: usize = 0;
const FLOAT: usize = 1;
const FIRST_FILTER: usize = 4;

/// Some layouts fit its cells, and others do not.
type PackedGroup = GroupState<62>;

#[derive(Debug, Clone, Copy, PartialEq)]
struct GroupedRow {
    group: u32,
    value: Option<i64>,
    /// A bit for each filter.
    filters: u8,
}

fn float_of(value: i64) -> f64 {
    match value {
        -3 => f64::NAN,
        -2 => -0.0,
        _ => value as f64 / 10.0,
    }
}

fn batch_of_rows(rows: &[GroupedRow]) -> RecordBatch {
    let values = || rows.iter().map(|row| row.value);
    let filter = |bit: u8| BooleanArray::from_iter(rows.iter().map(|row| Some(row.filters & bit != 0)));
    let floats = values().map(|value| value.map(float_of));
    let decimals = Decimal128Array::from_iter(values().map(|value| value.map(i128::from)));
    let strings =
        values().map(|value| value.map(|value| value.to_string().repeat(value.unsigned_abs() as usize)));
    let columns: [(&str, ArrayRef); 6] = [
        ("integer", Arc::new(Int64Array::from_iter(values()))),
        ("float", Arc::new(Float64Array::from_iter(floats))),
        (
            "decimal",
            Arc::new(decimals.with_precision_and_scale(38, 2).unwrap()),
        ),
        ("string", Arc::new(StringArray::from_iter(strings))),
        ("odd", Arc::new(filter(1))),
        ("high", Arc::new(filter(2))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn spec_of(
    function: AggregateFunction,
    column: usize,
    filter: Option<usize>,
    distinct: bool,
) -> AggregateSpec {
    let column = match function {
        Sum | Avg => column % 3,
        SquaredDeviations => FLOAT,
        _ => column,
    };
    let argument = batch_of_rows(&[]).column(column).data_type().clone();
    let result = match function {
        Count => DataType::Int64,
        List => nested::array(argument),
        _ => argument,
    };
    AggregateSpec {
        function,
        argument: Some(column),
        filter,
        distinct,
        result,
    }
}

fn layout_of(specs: &[AggregateSpec], retracts: bool, storage: DistinctStorage) -> GroupLayout {
    let schema = batch_of_rows(&[]).schema();
    let call = |spec| AggregateCall::new(spec, &schema).unwrap().retracting(retracts);
    GroupLayout::new(specs.iter().map(call).collect(), retracts, storage).unwrap()
}

fn encoded(group: &PackedGroup) -> Vec<u8> {
    let mut out = StateWriter::default();
    group.encode(&mut out);
    out.out
}

/// The reference: a group as every release has kept it.
#[derive(Clone, Default)]
struct PlainGroup {
    rows: i64,
    states: Vec<RetractableAccumulator>,
}

impl PlainGroup {
    /// False if the row is an unknown retraction.
    fn apply(&mut self, layout: &GroupLayout, row: GroupedRow, direction: Direction) -> bool {
        let batch = batch_of_rows(&[row]);
        let calls = layout.calls();
        let arguments: Vec<_> = calls.iter().map(|call| call.argument(&batch).unwrap()).collect();
        let scratch = &mut Vec::new();
        if direction == Direction::Retract
            && !can_retract(self.rows, &mut self.states, &arguments, 0, scratch)
        {
            return false;
        }
        if self.rows == 0 {
            let empty = |call| RetractableAccumulator::new(call, layout.retracts);
            self.states = calls.iter().map(empty).collect();
        }
        self.rows += direction.step();
        for ((state, call), argument) in zip(&mut self.states, calls).zip(&arguments) {
            state.apply(call, argument, 0, direction, scratch).unwrap();
        }
        true
    }

    /// Empty if it has no rows.
    fn results(&self, layout: &GroupLayout) -> Vec<ArrayRef> {
        let states = zip(layout.calls(), &self.states).filter(|_| self.rows > 0);
        states.map(|(call, state)| result(call, state)).collect()
    }

    fn encoded(&self) -> Vec<u8> {
        let states = self.states.iter().flat_map(group_bytes);
        self.rows.to_le_bytes().into_iter().chain(states).collect()
    }
}

/// What happens to the groups before a batch.
#[derive(Debug, Clone)]
enum GroupEvent {
    Nothing,
    WholeCopy,
    OtherStorage,
    /// An update: each aggregate is a stored one, or else a new one.
    Update(Vec<(Option<prop::sample::Index>, AggregateSpec)>),
}

/// The same groups in both forms.
struct ComparedGroups {
    specs: Vec<AggregateSpec>,
    storage: DistinctStorage,
    layout: GroupLayout,
    packed: Vec<PackedGroup>,
    /// What the change sets of `packed` have built.
    replicas: Vec<PackedGroup>,
    plain: Vec<PlainGroup>,
    /// The rows that the groups have.
    present: Vec<GroupedRow>,
    /// A set of append-only rows does not count them, so its groups then store other multiplicities.
    had_sets: bool,
}

impl ComparedGroups {
    fn new(specs: Vec<AggregateSpec>, retracts: bool, storage: DistinctStorage) -> Self {
        Self {
            layout: layout_of(&specs, retracts, storage),
            specs,
            storage,
            packed: vec![PackedGroup::default(); GROUPS],
            replicas: vec![PackedGroup::default(); GROUPS],
            plain: vec![PlainGroup::default(); GROUPS],
            present: Vec::new(),
            had_sets: false,
        }
    }

    fn on_event(&mut self, event: GroupEvent) {
        match event {
            GroupEvent::Nothing => {}
            GroupEvent::WholeCopy => {
                for group in &mut self.packed {
                    *group = PackedGroup::decode(&mut StateReader::new(&encoded(group))).unwrap();
                }
            }
            GroupEvent::OtherStorage => {
                self.storage = match self.storage {
                    DistinctStorage::PerCall => DistinctStorage::PerArgument,
                    DistinctStorage::PerArgument => DistinctStorage::PerCall,
                };
                self.layout = layout_of(&self.specs, self.layout.retracts, self.storage);
            }
            GroupEvent::Update(calls) => self.update(calls),
        }
    }

    fn update(&mut self, calls: Vec<(Option<prop::sample::Index>, AggregateSpec)>) {
        let stored = std::mem::take(&mut self.specs);
        let mut origins = Vec::new();
        for (from, new) in calls {
            let from = from.map(|from| from.index(stored.len()));
            self.specs.push(from.map_or(new, |from| stored[from].clone()));
            origins.push(from);
        }
        self.layout = layout_of(&self.specs, self.layout.retracts, self.storage);
        let layout = &self.layout;
        let converted = |states: &[RetractableAccumulator]| -> Vec<RetractableAccumulator> {
            let state = |(from, call): (&Option<usize>, &AggregateCall)| match from {
                Some(from) => states[*from].clone(),
                None => RetractableAccumulator::new(call, layout.retracts),
            };
            zip(&origins, layout.calls()).map(state).collect()
        };
        for (packed, plain) in zip(&mut self.packed, &mut self.plain).filter(|(_, plain)| plain.rows > 0) {
            plain.states = converted(&plain.states);
            // A table writes a value of another layout whole.
            *packed = PackedGroup::decode(&mut StateReader::new(&encoded(packed))).unwrap();
            let convert = |states: &mut Box<[RetractableAccumulator]>| {
                *states = converted(states).into();
                Ok(())
            };
            packed.convert(Some(layout), &origins, convert).unwrap();
        }
    }

    /// A number makes a retraction: of the row itself if it is 0, and else of a row that is present.
    fn changes(&mut self, rows: Vec<(GroupedRow, Option<usize>)>) -> (Vec<GroupedRow>, Vec<RowKind>) {
        let change = |(row, flag): (GroupedRow, Option<usize>)| match flag.filter(|_| self.layout.retracts) {
            Some(0) => (row, RowKind::Delete),
            Some(nth) if !self.present.is_empty() => {
                let index = nth % self.present.len();
                (self.present.swap_remove(index), RowKind::Delete)
            }
            _ => {
                self.present.push(row);
                (row, RowKind::Insert)
            }
        };
        rows.into_iter().map(change).unzip()
    }

    fn apply(&mut self, rows: &[GroupedRow], kinds: &[RowKind], way: usize) {
        let layout = &self.layout;
        self.had_sets |= !layout.sets.is_empty();
        let mut expected = Vec::new();
        for (row, kind) in zip(rows, kinds) {
            let plain = &mut self.plain[row.group as usize];
            let is_known = plain.apply(layout, *row, Direction::of(kind.is_accumulate()));
            expected.push(is_known.then(|| plain.results(layout)));
        }
        let input = batch_of_rows(rows);
        let groups: Vec<u32> = rows.iter().map(|row| row.group).collect();
        let mut batch = GroupBatch::new(layout, &input, GROUPS).unwrap();
        self.packed
            .iter_mut()
            .for_each(|group| batch.take(group).unwrap());
        let kinds_if_any = kinds.contains(&RowKind::Delete).then_some(kinds);
        let has_partials = |call: &AggregateCall| call.partial_support() != PartialSupport::Never;
        let is_applied = match way {
            0 if !layout.retracts && layout.calls().iter().all(has_partials) => {
                merge_partials(&mut batch, &input, &groups);
                true
            }
            0 | 1 if kinds_if_any.is_none() || batch.retracts_by_column() => {
                check_columns(&mut batch, &groups, kinds_if_any, &expected)
            }
            2 if kinds_if_any.is_none() => batch.apply_columns(&groups, None, None).unwrap().is_some(),
            _ => false,
        };
        for (row, expected) in expected.iter().enumerate().filter(|_| !is_applied) {
            let (group, direction) = (groups[row] as usize, Direction::of(kinds[row].is_accumulate()));
            batch.prefetch_after(&groups, row);
            let is_known = direction == Direction::Accumulate || batch.can_retract(group, row);
            assert_eq!(is_known, expected.is_some(), "row {row}");
            if let Some(expected) = expected {
                batch.apply_row(group, row, direction).unwrap();
                let mut results = builders(layout.calls());
                batch.push_result(group, &mut results).unwrap();
                assert_results(&finished(results), 0, expected);
            }
        }
        for (number, group) in self.packed.iter_mut().enumerate() {
            batch.put_back(number, group);
        }
    }

    /// Goes on with what the change sets have built.
    fn check(&mut self) {
        let layout = &self.layout;
        for ((packed, replica), plain) in zip(&mut self.packed, &mut self.replicas).zip(&self.plain) {
            assert_eq!(packed.is_empty(), plain.rows == 0);
            if plain.rows == 0 {
                *replica = PackedGroup::default();
                continue;
            }
            replicate(packed, replica);
            std::mem::swap(packed, replica);
            let mut results = builders(layout.calls());
            packed.push_result(&mut results).unwrap();
            assert_results(&finished(results), 0, &plain.results(layout));
            if layout.sets.is_empty() && (layout.retracts || !self.had_sets) {
                assert_eq!(hex(&encoded(packed)), hex(&plain.encoded()));
            }
        }
    }
}

fn builders(calls: &[AggregateCall]) -> Vec<ResultBuilder<'_>> {
    calls.iter().map(ResultBuilder::new).collect()
}

fn finished(results: Vec<ResultBuilder<'_>>) -> Vec<ArrayRef> {
    results
        .into_iter()
        .map(|column| column.finish().unwrap())
        .collect()
}

fn assert_results(columns: &[ArrayRef], row: usize, expected: &[ArrayRef]) {
    for (call, (column, expected)) in zip(columns, expected).enumerate() {
        assert_eq!(&column.slice(row, 1), expected, "call {call}, row {row}");
    }
}

/// Returns whether the rows were applied by column, which they must be unless a retraction is unknown.
fn check_columns(
    batch: &mut GroupBatch<'_>,
    groups: &[u32],
    kinds: Option<&[RowKind]>,
    expected: &[Option<Vec<ArrayRef>>],
) -> bool {
    let mut results = builders(batch.calls());
    let rows_after = batch
        .apply_columns(groups, kinds, Some(&mut results[..]))
        .unwrap();
    assert_eq!(rows_after.is_some(), expected.iter().all(Option::is_some));
    let Some(rows_after) = rows_after else {
        return false;
    };
    let columns = finished(results);
    for (row, expected) in expected.iter().flatten().enumerate() {
        assert_eq!(rows_after[row] == 0, expected.is_empty());
        assert_results(&columns, row, expected);
    }
    true
}

fn merge_partials(batch: &mut GroupBatch<'_>, input: &RecordBatch, groups: &[u32]) {
    let mut partials = vec![StateWriter::default(); GROUPS];
    for call in batch.calls() {
        let mut states = PartialStates::PerGroup(Vec::new());
        states.update(call, input, groups, GROUPS).unwrap();
        for (group, partial) in partials.iter_mut().enumerate() {
            states.encode(group, partial);
        }
    }
    for (group, partial) in partials.iter().enumerate() {
        let count = groups.iter().filter(|own| **own as usize == group).count();
        batch.merge_partial(group, count, &partial.out).unwrap();
    }
}

/// Half of the calls are counts and sums of integers, so that sets are shared and some groups have only cells.
fn any_spec() -> impl Strategy<Value = AggregateSpec> {
    let all = vec![Count, Sum, Avg, Min, Max, First, Last, List, SquaredDeviations];
    let call = prop_oneof![
        (prop::sample::select(vec![Count, Sum, Avg]), Just(INTEGER)),
        (prop::sample::select(all), 0..FIRST_FILTER),
    ];
    (
        call,
        prop::option::of(FIRST_FILTER..FIRST_FILTER + 2),
        any::<bool>(),
    )
        .prop_map(|((function, column), filter, distinct)| spec_of(function, column, filter, distinct))
}

fn any_event() -> impl Strategy<Value = GroupEvent> {
    let call = (
        prop::option::weighted(0.8, any::<prop::sample::Index>()),
        any_spec(),
    );
    prop_oneof![
        5 => Just(GroupEvent::Nothing),
        2 => Just(GroupEvent::WholeCopy),
        1 => Just(GroupEvent::OtherStorage),
        1 => prop::collection::vec(call, 1..6).prop_map(GroupEvent::Update),
    ]
}

fn any_row() -> impl Strategy<Value = (GroupedRow, Option<usize>)> {
    let row = (0..GROUPS as u32, prop::option::weighted(0.9, -3i64..12), 0u8..4);
    let row = row.prop_map(|(group, value, filters)| GroupedRow {
        group,
        value,
        filters,
    });
    (row, prop::option::weighted(0.4, 0usize..30))
}

proptest! {
    #[test]
    fn packed_groups_have_the_results_of_plain_accumulators(
        specs in prop_oneof![8 => 1usize..5, 1 => 40usize..70].prop_flat_map(|len| prop::collection::vec(any_spec(), len)),
        retracts: bool,
        storage in prop::sample::select(vec![DistinctStorage::PerCall, DistinctStorage::PerArgument]),
        steps in prop::collection::vec((any_event(), prop::collection::vec(any_row(), 1..20), 0usize..4), 1..8),
    ) {
        let mut groups = ComparedGroups::new(specs, retracts, storage);
        for (event, rows, way) in steps {
            groups.on_event(event);
            let (rows, kinds) = groups.changes(rows);
            groups.apply(&rows, &kinds, way);
            groups.check();
        }
    }
}

#[test]
fn calls_over_one_argument_store_each_value_once() {
    let specs = [None, Some(FIRST_FILTER)].map(|filter| spec_of(Count, INTEGER, filter, true));
    let mut groups = ComparedGroups::new(specs.to_vec(), false, DistinctStorage::PerArgument);
    let rows = [(5, 1), (5, 1), (6, 0)].map(|(value, filters)| GroupedRow {
        group: 0,
        value: Some(value),
        filters,
    });
    groups.apply(&rows, &[RowKind::Insert; 3], 1);
    let stored = [
        "0300000000000000",
        "010200000000000000",
        "010100000000000000",
        "1601020001040606010a02010c",
    ];
    assert_eq!(hex(&encoded(&groups.packed[0])), stored.concat());

    let change_set = |group: &mut PackedGroup| hex(&ChangeWriter::of(group, &[], true).into_bytes());
    let whole =
        "0300000000000000 03000000 00010200000000000000 00010100000000000000 0400 01020001040606010a02010c";
    assert_eq!(change_set(&mut groups.packed[0]), whole.replace(' ', ""));
    groups.apply(
        &[GroupedRow {
            filters: 1,
            ..rows[2]
        }],
        &[RowKind::Insert],
        1,
    );
    let partial = "0400000000000000 03000000 00010200000000000000 00010200000000000000 0401 06 03 04010c";
    assert_eq!(change_set(&mut groups.packed[0]), partial.replace(' ', ""));
}
