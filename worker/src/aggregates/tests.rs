//! The stored form of every aggregate state, and the agreement of the columnar and the retractable form.
#![allow(clippy::unwrap_used)]

use super::{
    AggregateCall, Direction, PartialStates, PartialSupport, ResultBuilder, RetractableAccumulator,
    merge_into_columns,
};
use crate::state::bytes::{StateReader, StateWriter};
use arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringArray};
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::nested;
use holdfast_dataflow::operator::AggregateFunction::{
    self, Avg, Count, First, Last, List, Max, Min, SquaredDeviations, Sum,
};
use holdfast_dataflow::operator::AggregateSpec;
use std::fmt::Write;
use std::sync::Arc;

const ROWS: usize = 5;

fn batch() -> RecordBatch {
    let values = [Some(3), None, Some(1), Some(3), Some(5)];
    let decimals = Decimal128Array::from_iter(values.map(|value| value.map(i128::from)));
    let columns: [(&str, ArrayRef); 6] = [
        (
            "integer",
            Arc::new(Int64Array::from_iter(values.map(|value| value.map(i64::from)))),
        ),
        (
            "float",
            Arc::new(Float64Array::from_iter(values.map(|value| value.map(f64::from)))),
        ),
        (
            "decimal",
            Arc::new(decimals.with_precision_and_scale(38, 2).unwrap()),
        ),
        (
            "string",
            Arc::new(StringArray::from_iter(
                values.map(|value| value.map(|n: u8| n.to_string())),
            )),
        ),
        (
            "boolean",
            Arc::new(BooleanArray::from_iter(values.map(|value| value.map(|n| n > 1)))),
        ),
        (
            "infinite",
            Arc::new(Float64Array::from(vec![1.0, f64::INFINITY, 2.0, 3.0, 4.0])),
        ),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn call(function: AggregateFunction, column: &str, distinct: bool) -> AggregateCall {
    let schema = batch().schema();
    let (index, field) = schema.column_with_name(column).unwrap();
    let result = match function {
        Count => DataType::Int64,
        List => nested::array(field.data_type().clone()),
        _ => field.data_type().clone(),
    };
    let spec = AggregateSpec {
        function,
        argument: Some(index),
        filter: None,
        distinct,
        result,
    };
    AggregateCall::new(&spec, &schema).unwrap()
}

/// Each function over each type that it accepts, with and without DISTINCT.
fn all_calls() -> Vec<AggregateCall> {
    let mut calls = Vec::new();
    for function in [Count, Sum, Avg, Min, Max, First, Last, List, SquaredDeviations] {
        let columns: &[&str] = match function {
            Sum | Avg => &["integer", "float", "decimal", "infinite"],
            SquaredDeviations => &["float"],
            _ => &["integer", "float", "decimal", "string", "boolean"],
        };
        for column in columns {
            calls.extend([false, true].map(|distinct| call(function, column, distinct)));
        }
    }
    calls
}

fn accumulated(call: &AggregateCall, retracts: bool, rows: std::ops::Range<usize>) -> RetractableAccumulator {
    let argument = call.argument(&batch()).unwrap();
    let mut state = RetractableAccumulator::new(call, retracts);
    for row in rows {
        state
            .apply(call, &argument, row, Direction::Accumulate, &mut Vec::new())
            .unwrap();
    }
    state
}

pub(super) fn result(call: &AggregateCall, state: &RetractableAccumulator) -> ArrayRef {
    let mut results = ResultBuilder::new(call);
    results.push(state).unwrap();
    results.finish().unwrap()
}

pub(super) fn group_bytes(state: &RetractableAccumulator) -> Vec<u8> {
    let mut out = StateWriter::default();
    state.encode(&mut out);
    out.out
}

/// The stored columnar state of one key with all rows.
fn columnar_bytes(call: &AggregateCall) -> Vec<u8> {
    let mut accumulator = call.accumulator();
    accumulator.resize(1);
    let argument = call.argument(&batch()).unwrap();
    call.update(&mut accumulator, &argument, &[0, 1, 2, 3, 4], &[0; ROWS])
        .unwrap();
    let mut out = StateWriter::default();
    accumulator.encode(0, &mut out);
    out.out
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |start: usize| u8::from_str_radix(&text[start..start + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

#[test]
fn restored_and_merged_states_of_both_forms_have_the_same_result() {
    for call in all_calls() {
        let mut restored = call.accumulator();
        restored.resize(1);
        restored
            .decode(0, &mut StateReader::new(&columnar_bytes(&call)))
            .unwrap();
        let mut merged = call.accumulator();
        merged.resize(2);
        call.merge(&mut merged, &restored, 0, &[1]).unwrap();
        let expected = call.finish(&merged, &[1]).unwrap();
        for retracts in [false, true] {
            let call = call.clone().retracting(retracts);
            let mut state = accumulated(&call, retracts, 0..2);
            state.merge(&call, accumulated(&call, retracts, 2..ROWS)).unwrap();
            let state = RetractableAccumulator::decode(&mut StateReader::new(&group_bytes(&state))).unwrap();
            assert_eq!(
                &result(&call, &state),
                &expected,
                "{call:?}, retracts: {retracts}"
            );
        }
    }
}

#[test]
fn partial_aggregates_leave_the_stored_bytes_of_their_rows() {
    let calls = all_calls().into_iter();
    for call in calls.filter(|call| call.partial_support() != PartialSupport::Never) {
        let calls = std::slice::from_ref(&call);
        for cut in 1..ROWS {
            let mut columns = [call.accumulator()];
            columns[0].resize(1);
            let mut group = [RetractableAccumulator::new(&call, false)];
            for rows in [batch().slice(0, cut), batch().slice(cut, ROWS - cut)] {
                let partial = |mut states: PartialStates| {
                    states.update(&call, &rows, &vec![0; rows.num_rows()], 1).unwrap();
                    let mut out = StateWriter::default();
                    states.encode(0, &mut out);
                    out.out
                };
                let columnar = partial(PartialStates::Columnar(call.accumulator()));
                merge_into_columns(calls, &mut columns, &mut [StateReader::new(&columnar)], &[0]).unwrap();
                let per_group = partial(PartialStates::PerGroup(Vec::new()));
                let later = RetractableAccumulator::decode(&mut StateReader::new(&per_group)).unwrap();
                group[0].merge(&call, later).unwrap();
            }
            let mut stored = StateWriter::default();
            columns[0].encode(0, &mut stored);
            assert_eq!(stored.out, columnar_bytes(&call), "{call:?}, cut at {cut}");
            let whole = accumulated(&call, false, 0..ROWS);
            assert_eq!(
                group_bytes(&group[0]),
                group_bytes(&whole),
                "{call:?}, cut at {cut}"
            );
        }
    }
}

/// `stored_forms.txt` holds the bytes that release 0.3.0 wrote. It must never change.
#[test]
fn the_stored_forms_are_the_released_ones() {
    let lines: Vec<&str> = include_str!("stored_forms.txt").lines().collect();
    assert_eq!(lines.len(), all_calls().len());
    for (call, line) in all_calls().into_iter().zip(lines) {
        let (append_only_forms, retracting_form) = line.rsplit_once(' ').unwrap();
        let columnar = hex(&columnar_bytes(&call));
        let per_group = hex(&group_bytes(&accumulated(&call, false, 0..ROWS)));
        let written = format!("{} {}:{columnar} {per_group}", call.text, call.code());
        assert_eq!(written, append_only_forms);

        let call = call.retracting(true);
        let state = accumulated(&call, true, 0..ROWS);
        let stored = unhex(retracting_form);
        let restored = RetractableAccumulator::decode(&mut StateReader::new(&stored)).unwrap();
        assert_eq!(&result(&call, &restored), &result(&call, &state), "{line}");
        // These are written in the form of `exact_tests.rs`.
        let is_exact = call.text.contains("infinite") || call.spec.function == SquaredDeviations;
        let written = group_bytes(if is_exact { &restored } else { &state });
        assert_eq!(hex(&written), retracting_form, "{line}");
    }
}

/// A session or a partition has one of these for each aggregate.
#[test]
fn a_retractable_accumulator_takes_32_bytes() {
    assert_eq!(size_of::<RetractableAccumulator>(), 32);
}
