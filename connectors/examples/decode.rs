//! What reading a file costs, without a job around it: rows per second of this thread's processor time.
//!
//! `cargo run --release -p holdfast-connectors --example decode -- bids|flights PATH [OPTION=VALUE]...`
#![allow(clippy::unwrap_used, reason = "a measurement")]

use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use holdfast_common::JobId;
use holdfast_common::clock::SystemClock;
use holdfast_dataflow::connector::{SourceContext, SourcePoll, Wake};
use holdfast_dataflow::graph::TableSpec;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::sync::Arc;

fn columns(table: &str) -> Vec<(&'static str, DataType)> {
    let time = DataType::Timestamp(TimeUnit::Millisecond, None);
    match table {
        "bids" => vec![
            ("auction", DataType::Int64),
            ("bidder", DataType::Int64),
            ("price", DataType::Int64),
            ("ts", time),
        ],
        _ => vec![
            ("sched_dep", time.clone()),
            ("dep", time),
            ("carrier", DataType::Utf8),
            ("flight", DataType::Int32),
            ("tailnum", DataType::Utf8),
            ("origin", DataType::Utf8),
            ("dest", DataType::Utf8),
            ("dep_delay_min", DataType::Int32),
            ("arr_delay_min", DataType::Int32),
            ("distance_mi", DataType::Int32),
        ],
    }
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn main() {
    let mut args = std::env::args().skip(1);
    let (table, path) = (args.next().unwrap(), args.next().unwrap());
    let mut options = BTreeMap::from([("path".to_owned(), path), ("format".to_owned(), "csv".to_owned())]);
    options.extend(args.map(|option| {
        let (key, value) = option.split_once('=').unwrap();
        (key.to_owned(), value.to_owned())
    }));
    let fields: Vec<Field> = columns(&table)
        .into_iter()
        .map(|(name, data_type)| Field::new(name, data_type, true))
        .collect();
    let table = TableSpec {
        name: table,
        connector: "filesystem".into(),
        options: options.into_iter().collect(),
        schema: Arc::new(Schema::new(fields)),
        ..TableSpec::default()
    };
    let source = holdfast_connectors::registry().source(&table).unwrap();
    for _ in 0..5 {
        let context = SourceContext {
            job: JobId(1),
            subtask: 0,
            parallelism: 1,
            clock: Arc::new(SystemClock),
            bad_records: Arc::default(),
            notes: Arc::default(),
            wake: Wake::default(),
            feature_level: holdfast_common::features::FEATURE_LEVEL,
            rejections: Arc::default(),
        };
        let mut reader = source.reader(context, Vec::new()).unwrap();
        let (mut rows, begin) = (0, cpu_seconds());
        loop {
            match reader.poll(4096).unwrap() {
                SourcePoll::Batch(batch) => rows += batch.rows.num_rows(),
                SourcePoll::End => break,
                _ => {}
            }
        }
        let seconds = cpu_seconds() - begin;
        println!(
            "{rows} rows, {seconds:.3} s of CPU, {:.2} M rows a second",
            rows as f64 / seconds / 1e6
        );
    }
}
