//! Writers whose batches are rejected, and the partitions of changes, against the mock broker.

use super::harness::{KafkaHarness, prepare, rows, until};
use super::mock::{Mock, State};
use super::{KafkaSink, upsert};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorErrorKind, Readiness, RowKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::rejection::RecordOrigin;
use holdfast_kafka_client::ResponseError;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A batch of a row with this id has more than [`LIMIT`] bytes, and one of a single digit has less.
const LARGE: i64 = i64::MAX;
const LIMIT: usize = 90;

fn ids(mock: &Mock) -> Vec<i64> {
    let state = mock.state();
    let id = |value: &[u8]| {
        serde_json::from_slice::<Value>(value).unwrap()["id"]
            .as_i64()
            .unwrap()
    };
    state
        .logs
        .iter()
        .flat_map(|log| &log.records)
        .map(|record| id(&record.value))
        .collect()
}

#[test]
fn batches_that_are_too_large_are_split_and_keep_their_order() {
    for codec in ["none", "lz4"] {
        let (harness, mock) = KafkaHarness::mocked(1);
        mock.state().batch_bytes_max = Some(1000);
        let all = Vec::from_iter(0..2000);
        let mut writer = harness.writer(&harness.sink(&format!("properties.compression.type={codec}")), 1);
        prepare(&mut writer, 1, &all[..1000]);
        prepare(&mut writer, 2, &all[1000..]);
        assert_eq!(ids(&mock), all);
        assert_eq!(harness.warnings(), "");
    }
}

#[test]
fn max_request_size_bounds_requests() {
    let (harness, mock) = KafkaHarness::mocked(8);
    let sink = harness.sink("properties.max.request.size=5000|sink.partitioner=round-robin");
    prepare(&mut harness.writer(&sink, 1), 1, &Vec::from_iter(0..3000));
    assert_eq!(ids(&mock).len(), 3000);
    assert!(mock.state().largest_request <= 5000);
}

#[test]
fn a_record_that_is_too_large_fails_or_is_dead_lettered() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().batch_bytes_max = Some(LIMIT);
    let mut writer = harness.writer(&harness.sink(""), 1);
    writer.write(&rows(&[1, LARGE, 3])).unwrap();
    let error = writer.prepare(CheckpointId(1)).unwrap()().unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Data && error.message.contains("max.message.bytes"),
        "{error}"
    );

    let (harness, mock) = KafkaHarness::mocked(1);
    let harness = harness.with_dead_letters();
    mock.state().batch_bytes_max = Some(LIMIT);
    let mut writer = harness.writer(&harness.sink(""), 1);
    prepare(&mut writer, 1, &[0]);
    prepare(&mut writer, 2, &[1, LARGE, 3, 4, LARGE]);
    assert_eq!(ids(&mock), [0, 1, 3, 4]);
    let letters = harness.rejections.take_dead_letters(u64::MAX);
    assert_eq!(
        Vec::from_iter(letters.iter().map(|l| l.origin.clone())),
        [RecordOrigin::Row(2), RecordOrigin::Row(5)]
    );
    assert_eq!(
        letters[0].value,
        Some(format!(r#"{{"id":{LARGE},"n":1}}"#).into_bytes())
    );
    assert_eq!(harness.warnings(), "");
}

#[test]
fn a_rejected_row_blocks_the_sink_until_the_broker_accepts_it() {
    let denied = Some(ResponseError::TopicAuthorizationFailed);
    for (produce_error, origin, written) in [
        (None, RecordOrigin::Row(1), &[1][..]),
        (denied, RecordOrigin::Table, &[]),
    ] {
        let (harness, mock) = KafkaHarness::mocked(1);
        let harness = harness.with_holds();
        mock.state().batch_bytes_max = Some(LIMIT);
        mock.state().produce_error = produce_error;
        let mut writer = harness.writer(&harness.sink("properties.delivery.timeout.ms=1000"), 1);
        writer.write(&rows(&[1, LARGE, 3])).unwrap();
        let checkpoint = writer.prepare(CheckpointId(1)).unwrap();
        until("a hold", || {
            harness
                .rejections
                .blocked_on()
                .is_some_and(|held| held.0 == origin)
        });
        assert_eq!(writer.poll(0), Ok(Readiness::Full));
        assert_eq!(ids(&mock), written);
        mock.state().batch_bytes_max = None;
        mock.state().produce_error = None;
        checkpoint().unwrap();
        assert_eq!(ids(&mock), [1, LARGE, 3]);
        assert_eq!(harness.rejections.blocked_on(), None);
        assert_eq!(writer.poll(0), Ok(Readiness::Ready(None)));
    }
}

#[test]
fn a_row_that_cannot_be_encoded_is_dead_lettered_alone() {
    let (harness, mock) = KafkaHarness::mocked(1);
    let harness = harness.with_dead_letters();
    let table = TableSpec {
        metadata: [(0, "timestamp".to_owned())].into(),
        ..harness.table("")
    };
    prepare(
        &mut harness.writer(&KafkaSink::new(&table).unwrap(), 1),
        1,
        &[5, 6, -1, 8, 9],
    );
    assert_eq!(mock.state().logs[0].records.len(), 4);
    let [letter] = &harness.rejections.take_dead_letters(u64::MAX)[..] else {
        panic!("not one dead letter");
    };
    assert_eq!(letter.origin, RecordOrigin::Row(2));
    assert_eq!(letter.value.as_deref(), Some(&br#"{"id":"-1","n":"2"}"#[..]));
}

#[test]
fn a_writer_that_the_broker_has_forgotten_goes_on_in_a_new_epoch() {
    let (harness, mock) = KafkaHarness::mocked(1);
    let mut writer = harness.writer(&harness.sink(""), 1);
    prepare(&mut writer, 1, &[1, 2]);
    mock.state().logs[0].producer = None;
    prepare(&mut writer, 2, &[3, 4]);
    prepare(&mut writer, 3, &[5]);
    assert_eq!(ids(&mock), [1, 2, 3, 4, 5]);
    assert_eq!(mock.state().logs[0].producer, Some((1, 3)));
    assert_eq!(harness.warnings(), "");
}

#[test]
fn records_that_the_broker_has_lost_block_the_job() {
    type Fault = fn(&mut State);
    let cases: [(Fault, &str); 2] = [
        (|state| state.recreate(1), "has gone back from offset 4 to 0"),
        (
            |state| {
                state.truncate(2);
                state.logs[0].producer = Some((0, 2));
                // Another writer has filled the gap.
                state.append(0, 10..20);
            },
            "lacks the last batch before offset 4",
        ),
    ];
    for (lose, evidence) in cases {
        let (harness, mock) = KafkaHarness::mocked(1);
        let mut writer = harness.writer(&harness.sink(""), 1);
        prepare(&mut writer, 1, &[1, 2]);
        prepare(&mut writer, 2, &[3, 4]);
        lose(&mut mock.state());
        writer.write(&rows(&[5])).unwrap();
        let error = writer.prepare(CheckpointId(3)).unwrap()().unwrap_err();
        assert_eq!(error.kind, ConnectorErrorKind::Loss, "{error}");
        // The sink may refresh its metadata before the broker answers again.
        assert!(
            error.message.contains(evidence) || error.message.contains("another topic id"),
            "{error}"
        );
    }
}

#[test]
fn all_changes_of_a_key_go_to_one_partition() {
    let with_key = |table| TableSpec {
        primary_key: vec![0],
        ..table
    };
    let keyed = "value.format=debezium-json|key.format=json|key.fields=id";
    // A table, and over how many partitions it spreads its keys.
    type TopicChange<'a> = &'a dyn Fn(TableSpec) -> TableSpec;
    let cases: [(&str, TopicChange<'_>, usize); 8] = [
        ("value.format=debezium-json", &with_key, 4),
        (
            "value.format=canal-json|sink.partitioner=round-robin",
            &with_key,
            4,
        ),
        ("value.format=debezium-json|sink.partitioner=fixed", &with_key, 4),
        (&format!("{keyed}|sink.partitioner=fixed"), &|table| table, 4),
        (
            &format!("{keyed}|properties.partitioner.ignore.keys=true"),
            &with_key,
            4,
        ),
        (
            "key.format=json|properties.partitioner.class=RoundRobinPartitioner",
            &upsert,
            4,
        ),
        ("value.format=debezium-json", &|table| table, 1),
        (
            "value.format=debezium-json|sink.partitioner=round-robin",
            &|table| table,
            1,
        ),
    ];
    for (options, define, spread) in cases {
        let (mut harness, mock) = KafkaHarness::mocked(4);
        let sink = KafkaSink::new(&define(harness.table(options))).unwrap();
        for (subtask, kind) in (0..).zip([RowKind::Insert, RowKind::UpdateAfter, RowKind::Delete]) {
            harness.subtask = subtask;
            let mut ids = Vec::from_iter(0..30);
            ids.rotate_left(subtask as usize);
            let mut writer = harness.writer(&sink, 1);
            writer.write_changelog(&rows(&ids), &[kind; 30]).unwrap();
            prepare(&mut writer, 1, &[]);
            mock.state().logs.iter_mut().for_each(|log| log.producer = None);
        }
        let mut partitions: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
        for (partition, log) in mock.state().logs.iter().enumerate() {
            for record in &log.records {
                assert_eq!(record.key.is_some(), options.contains("key.format"), "{options}");
                let text = String::from_utf8_lossy(record.key.as_ref().unwrap_or(&record.value));
                let id = text
                    .split_once(r#""id":"#)
                    .unwrap()
                    .1
                    .split([',', '}'])
                    .next()
                    .unwrap();
                partitions.entry(id.to_owned()).or_default().insert(partition);
            }
        }
        assert_eq!(partitions.len(), 30, "{options}");
        assert!(partitions.values().all(|of_key| of_key.len() == 1), "{options}");
        assert_eq!(
            BTreeSet::from_iter(partitions.into_values()).len(),
            spread,
            "{options}"
        );
    }
}
