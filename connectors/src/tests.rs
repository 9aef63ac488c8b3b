//! Tests of several connectors together.
#![allow(clippy::unwrap_used)]

use crate::registry;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::record_batch::RecordBatch;
use arrow::util::display::array_value_to_string;
use holdfast_base::testing::{sink_context, source_context, test_table};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::SourcePoll;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::nested;

fn read(table: &TableSpec) -> Vec<RecordBatch> {
    let source = registry().source(table).unwrap();
    let mut reader = source.reader(source_context(), Vec::new()).unwrap();
    let mut all = Vec::new();
    loop {
        match reader.poll(100).unwrap() {
            SourcePoll::Batch(batch) => all.push(batch.rows),
            SourcePoll::End => return all,
            _ => {}
        }
    }
}

fn lines(batches: &[RecordBatch]) -> Vec<String> {
    let line = |rows: &RecordBatch, row| {
        let values = rows
            .columns()
            .iter()
            .map(|column| array_value_to_string(column, row).unwrap());
        values.collect::<Vec<_>>().join("|")
    };
    batches
        .iter()
        .flat_map(|rows| (0..rows.num_rows()).map(move |row| line(rows, row)))
        .collect()
}

#[test]
fn every_generated_type_reads_back_from_binary_files() {
    let seconds = DataType::Timestamp(TimeUnit::Second, None);
    let columns = [
        ("tiny", DataType::Int8),
        ("yes", DataType::Boolean),
        ("bytes", DataType::Binary),
        ("price", DataType::Decimal128(20, 2)),
        ("day", DataType::Date32),
        ("time", DataType::Time32(TimeUnit::Millisecond)),
        (
            "items",
            nested::array(nested::row([("at", seconds.clone()), ("f", DataType::Float32)])),
        ),
        ("tags", nested::map(DataType::Utf8, seconds)),
    ];
    let options = [
        ("number-of-rows", "50"),
        ("fields.items.element.null-rate", "0.3"),
        ("fields.tags.null-rate", "0.3"),
    ];
    let generated = read(&test_table("datagen", &options, &columns));
    for format in [
        "avro",
        #[cfg(feature = "parquet")]
        "parquet",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let options = [("path", dir.path().to_str().unwrap()), ("format", format)];
        let mut table = test_table("filesystem", &options, &columns);
        let sink = registry().sink(&table).unwrap();
        let mut writer = sink.writer(sink_context()).unwrap();
        generated.iter().for_each(|rows| writer.write(rows).unwrap());
        let prepared = writer.prepare(CheckpointId(1)).unwrap()().unwrap();
        sink.commit(CheckpointId(1), &prepared).unwrap();
        assert_eq!(lines(&read(&table)), lines(&generated), "{format}");
        table.unread = (0..columns.len()).collect();
        assert_eq!(lines(&read(&table)), ["|||||||"; 50]);
    }
}
