//! A fuzz target for the window state of one key group, as checkpoints store it.

use super::group_times::GroupTimes;
use super::pane::{self, Pane};
use crate::aggregates::AggregateCall;
use arrow::datatypes::{DataType, Field, Schema};
use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
use holdfast_proto::snapshot::KeyGroupState;
use std::collections::BTreeMap;

/// The first byte chooses between watermarks and panes, and the aggregates.
pub fn window_state(input: &[u8]) {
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
    // The state starts with its version and the codes of its aggregates.
    let codes: Vec<u8> = plans.iter().map(AggregateCall::code).collect();
    let mut data = vec![1];
    data.extend_from_slice(&(codes.len() as u32).to_le_bytes());
    data.extend_from_slice(&codes);
    data.extend_from_slice(rest);
    if let Some(written) = round_trip(&data, &plans) {
        assert_eq!(round_trip(&written, &plans), Some(written));
    }
}

/// Reads a key group and writes it. One group has all keys.
fn round_trip(data: &[u8], plans: &[AggregateCall]) -> Option<Vec<u8>> {
    let state = KeyGroupState {
        table: "windows".to_owned(),
        key_group: 0,
        data: data.to_vec().into(),
    };
    let mut panes = BTreeMap::new();
    pane::decode(&state, plans, 1, &mut |start, change| {
        change(panes.entry(start).or_insert_with(|| Pane::new(plans)))
    })
    .ok()?;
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
