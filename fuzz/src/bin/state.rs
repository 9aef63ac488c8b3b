//! A key group's windows, as checkpoints hold them.
#![no_main]
#![allow(dead_code)]

use aggregates::accumulator::AggregateCall;
use arrow::datatypes::{DataType, Field, Schema};
use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
use holdfast_proto::snapshot::KeyGroupState;
use operators::{group_times::GroupTimes, pane};
use std::collections::BTreeMap;

#[path = "."]
mod aggregates {
    #[path = "../../../worker/src/aggregates/accumulator.rs"]
    pub mod accumulator;
    #[path = "../../../worker/src/aggregates/accumulator_state.rs"]
    mod accumulator_state;
    #[path = "../../../worker/src/aggregates/distinct.rs"]
    mod distinct;
    #[path = "../../../worker/src/aggregates/exact.rs"]
    mod exact;
    #[path = "../../../worker/src/aggregates/moments.rs"]
    mod moments;
}
#[path = "../../../worker/src/keys/mod.rs"]
mod keys;
#[path = "."]
mod operators {
    #[path = "../../../worker/src/operators/window/group_times.rs"]
    pub mod group_times;
    #[path = "../../../worker/src/operators/window/pane.rs"]
    pub mod pane;

    pub const NO_WATERMARK: i64 = i64::MIN;
}
#[path = "."]
mod state {
    #[path = "../../../worker/src/state/bytes.rs"]
    pub mod bytes;

    #[derive(Debug, PartialEq, thiserror::Error)]
    #[error("{0}")]
    pub struct StateError(pub String);
    impl From<arrow::error::ArrowError> for StateError {
        fn from(error: arrow::error::ArrowError) -> Self {
            Self(error.to_string())
        }
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((choice, rest)) = input.split_first() else {
        return;
    };
    if choice & 1 == 0 {
        let mut reached = BTreeMap::new();
        if GroupTimes::decode(rest, &(0..128), &mut reached).is_ok() {
            let mut again = BTreeMap::new();
            let times = GroupTimes::new(&reached, i64::MIN);
            GroupTimes::decode(&times.encode(), &(0..128), &mut again).expect("written ones");
            reached.retain(|_, at| *at > i64::MIN);
            assert_eq!(reached, again);
        }
        return;
    }
    let plans = plans(choice >> 1);
    // The state's first bytes say which version and which aggregates it has.
    let codes: Vec<u8> = plans.iter().map(AggregateCall::code).collect();
    let mut data = vec![1];
    data.extend_from_slice(&(codes.len() as u32).to_le_bytes());
    data.extend_from_slice(&codes);
    data.extend_from_slice(rest);
    if let Some(written) = again(&data, &plans) {
        assert_eq!(again(&written, &plans), Some(written));
    }
});

/// Reads a key group and writes it. One group has all keys.
fn again(data: &[u8], plans: &[AggregateCall]) -> Option<Vec<u8>> {
    let state = KeyGroupState {
        table: "windows".to_owned(),
        key_group: 0,
        data: data.to_vec().into(),
    };
    let mut panes = BTreeMap::new();
    pane::decode(&state, &mut panes, plans, 1).ok()?;
    let sorted = panes
        .into_iter()
        .map(|(start, one)| (start, pane::ByGroup::new(one, 1)));
    Some(pane::encode(&sorted.collect::<Vec<_>>(), 0, plans)?.data.to_vec())
}

fn plans(choice: u8) -> Vec<AggregateCall> {
    use AggregateFunction as F;
    let schema = Schema::new(vec![
        Field::new("i", DataType::Int64, true),
        Field::new("s", DataType::Utf8, true),
        Field::new("f", DataType::Float64, true),
        Field::new("d", DataType::Decimal128(20, 2), true),
    ]);
    let all = [
        (F::Count, None, false),
        (F::Sum, Some(0), false),
        (F::Min, Some(1), false),
        (F::Count, Some(1), true),
        (F::Avg, Some(2), false),
        (F::Max, Some(3), false),
        (F::Sum, Some(0), true),
    ];
    let chosen = all.iter().enumerate().filter(|(bit, _)| choice >> bit & 1 == 1);
    let plan = |(function, argument, distinct): (F, Option<usize>, bool)| {
        let spec = AggregateSpec {
            function,
            argument,
            filter: None,
            distinct,
            result: DataType::Int64,
        };
        AggregateCall::new(&spec, &schema).expect("a plan")
    };
    chosen.map(|(_, spec)| plan(*spec)).collect()
}
