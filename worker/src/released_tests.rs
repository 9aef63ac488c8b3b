//! A checkpoint of the first release, in `released/01c8cf5`: written by the binary of that commit for `job.sql`, after all
//! rows of `t` were read.
#![allow(clippy::unwrap_used)]

use crate::operators::{END_WATERMARK, Operator, WindowAggregate};
use crate::testing::{Input, World};
use arrow::array::AsArray;
use arrow::compute::concat_batches;
use arrow::datatypes::{Decimal128Type, Float64Type, Int64Type};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::adopt::adopted;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::identity::{Identity, STATELESS};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_proto::snapshot::SubtaskState;
use holdfast_storage::manifest_decode;
use prost::Message;
use std::collections::BTreeMap;

fn graph() -> JobGraph {
    let input = Input {
        splits: 1,
        rows: 0,
        keys: 1,
        disorder_ms: 0,
    };
    let registry = World::new(input, 1).registry();
    let sql = include_str!("../released/01c8cf5/job.sql");
    holdfast_sql::plan(sql, &Default::default(), &*registry).unwrap()
}

#[test]
fn its_operators_are_found() {
    let manifest = include_bytes!("../../storage/released/01c8cf5/manifest");
    let manifest = manifest_decode(manifest, None).unwrap();
    let uids = manifest.vertices.iter().flat_map(|vertex| &vertex.operator_uids);
    let stored: Vec<Identity> = uids.map(|uid| Identity::unknown(uid)).collect();
    let planned = graph().identities();
    let takes = adopted(&stored, &planned, |_| true).unwrap();
    let mut uids: Vec<&str> = stored.iter().map(|o| o.uid.as_str()).collect();
    let mut takes: Vec<&str> = takes.iter().map(String::as_str).collect();
    uids.sort_unstable();
    takes.sort_unstable();
    assert_eq!(takes, uids);
}

/// A version whose plan has other uids for everything finds them by kind and order.
#[test]
fn its_operators_are_found_by_other_plans_too() {
    let manifest = include_bytes!("../../storage/released/01c8cf5/manifest");
    let manifest = manifest_decode(manifest, None).unwrap();
    let uids = manifest.vertices.iter().flat_map(|vertex| &vertex.operator_uids);
    let stored: Vec<Identity> = uids.map(|uid| Identity::unknown(uid)).collect();
    let mut planned = graph().identities();
    for operator in &mut planned {
        operator.uid = format!("{}-9", operator.kind());
    }
    let takes = adopted(&stored, &planned, |_| true).unwrap();
    let pairs = planned.iter().zip(&takes).filter(|(o, _)| o.state != STATELESS);
    for (operator, uid) in pairs {
        assert!(
            stored
                .iter()
                .any(|o| o.uid == *uid && o.kind() == operator.kind()),
            "{uid}"
        );
    }
}

#[test]
fn its_splits_are_read() {
    let splits = |bytes: &[u8]| {
        let state = SubtaskState::decode(bytes).unwrap();
        let splits = state.operators.iter().flat_map(|operator| &operator.splits);
        splits.map(|split| split.split_id.clone()).collect::<Vec<_>>()
    };
    assert_eq!(
        splits(include_bytes!("../released/01c8cf5/files.part")),
        ["a.csv", "b.csv"]
    );
    assert_eq!(
        splits(include_bytes!("../released/01c8cf5/generator.part")).len(),
        16
    );
}

/// One window was emitted before the checkpoint; the other one has 2,400 rows of each key, 50 apart.
#[test]
fn its_windows_are_gone_on_with() {
    let state = SubtaskState::decode(&include_bytes!("../released/01c8cf5/windows.part")[..]).unwrap();
    let graph = graph();
    let aggregation = |spec: &OperatorSpec| matches!(spec, OperatorSpec::WindowAggregate(_));
    let vertex = graph
        .vertices
        .iter()
        .find(|v| aggregation(&v.chain[0].spec))
        .unwrap();
    let OperatorSpec::WindowAggregate(spec) = &vertex.chain[0].spec else {
        panic!("it was found by that");
    };
    let input = &graph.inputs(vertex.id).next().unwrap().schema;
    let schema = vertex.chain[0].schema.clone();
    let mut operator = WindowAggregate::new(spec, input, schema.clone(), 128).unwrap();
    let watermark_ms = state.input_watermarks_ms[0];
    assert_eq!(watermark_ms, 1_700_003_998_990);
    let keyed = state.operators[0].keyed.iter();
    operator
        .restore_panes(keyed, &(0..128), watermark_ms, &BTreeMap::new())
        .unwrap();
    let mut out: Vec<RecordBatch> = Vec::new();
    operator.on_watermark(END_WATERMARK).unwrap();
    while operator.has_more() {
        operator.drain(&mut out).unwrap();
    }
    let rows = concat_batches(&schema, &out).unwrap();
    assert_eq!(rows.num_rows(), 50);
    let keys = rows.column(0).as_string::<i32>();
    let int = |column: usize, row: usize| rows.column(column).as_primitive::<Int64Type>().value(row);
    for row in 0..50 {
        let key: i64 = keys.value(row)[1..].parse().unwrap();
        let numbers = (280_000..400_000).filter(|n| n % 50 == key);
        let total: i64 = numbers.sum();
        assert_eq!([int(1, row), int(2, row)], [2_400, total], "key {key}");
        let mean = rows.column(3).as_primitive::<Float64Type>().value(row);
        assert!((mean - total as f64 / 2_400.0).abs() < 1e-6);
        assert_eq!(int(4, row), 3);
        assert_eq!(rows.column(5).as_string::<i32>().value(row), keys.value(row));
        assert_eq!(int(6, row), 280_000 + key);
        let decimal = rows.column(7).as_primitive::<Decimal128Type>().value(row);
        assert_eq!(decimal, i128::from(total) * 100);
    }
}
