//! Readers whose topic is recreated, truncated or deleted, against the mock broker.

use super::KafkaSource;
use super::harness::{DEADLINE, KafkaHarness, until};
use super::mock::{Log, Mock};
use crate::position::PartitionPosition;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorErrorKind, Replay, Source, SourcePoll, SourceReader, SplitDemand, SplitState,
};
use holdfast_dataflow::rejection::RecordOrigin;
use holdfast_dataflow::retractions::RepeatedRows;
use holdfast_kafka_client::{FetchPosition, KafkaCluster, ResponseError};
use std::time::Duration;

const EARLIEST: &str = "scan.startup.mode=earliest-offset";

fn open(harness: &KafkaHarness, restored: Vec<SplitState>) -> Box<dyn SourceReader> {
    harness.restored_reader(&harness.table(EARLIEST), restored)
}

pub(super) fn read(reader: &mut Box<dyn SourceReader>, count: usize) -> Vec<i64> {
    let mut ids = Vec::new();
    until("the rows", || {
        if let SourcePoll::Batch(batch) = reader.poll(100).unwrap() {
            ids.extend(batch.rows.column(0).as_primitive::<Int64Type>().values());
        }
        ids.len() >= count
    });
    ids
}

pub(super) fn failure(reader: &mut Box<dyn SourceReader>) -> String {
    let mut error = None;
    until("an error", || {
        error = reader.poll(100).err();
        error.is_some()
    });
    let Some(ConnectorError {
        kind: ConnectorErrorKind::Data | ConnectorErrorKind::Loss,
        message: text,
        ..
    }) = error
    else {
        panic!("{error:?} is not permanent");
    };
    text
}

/// Reads five records, lets `fault` happen under the reader and between a checkpoint and its restore, and reads on.
/// Lost offsets are accepted first.
fn after(fault: impl Fn(&Mock), expected: &[i64], warning: &str) {
    after_epochs(5, fault, expected, warning);
}

/// As [`after`], where the records from `second_epoch_start` on have been written after an election.
fn after_epochs(second_epoch_start: i64, fault: impl Fn(&Mock), expected: &[i64], warning: &str) {
    for restores in [false, true] {
        let (mut harness, mock) = KafkaHarness::mocked(1);
        mock.state().append(0, 0..second_epoch_start);
        mock.state().epoch += i32::from(second_epoch_start < 5);
        mock.state().append(0, second_epoch_start..5);
        let mut reader = open(&harness, Vec::new());
        assert_eq!(read(&mut reader, 5), [0, 1, 2, 3, 4]);
        let checkpoint = reader.snapshot().unwrap();
        let running = (!restores).then_some(reader);
        fault(&mock);
        let mut reader = running.unwrap_or_else(|| open(&harness, checkpoint.clone()));
        if warning.contains("has lost") {
            assert!(harness.accept_next_loss(&mut reader).contains(warning));
            reader = open(&harness, checkpoint);
        }
        assert_eq!(read(&mut reader, expected.len()), expected);
        let warnings = harness.warnings();
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{warnings}"
        );
    }
}

#[test]
fn a_recreated_topic_is_read_from_its_beginning() {
    for count in [2, 8] {
        let recreate = |mock: &Mock| {
            let mut state = mock.state();
            state.recreate(1);
            state.append(0, 10..10 + count);
        };
        after(recreate, &Vec::from_iter(10..10 + count), "recreated topics");
    }
}

#[test]
fn a_truncated_log_is_read_from_where_it_differs() {
    for count in [1, 6] {
        let truncate = |mock: &Mock| {
            let mut state = mock.state();
            state.truncate(2);
            state.append(0, 10..10 + count);
        };
        after(
            truncate,
            &Vec::from_iter(10..10 + count),
            "has lost the offsets 2 to 4",
        );
    }
}

/// After a second unclean election the first leader is back, with records that its successor never had.
#[test]
fn a_log_without_the_epoch_that_was_read_is_read_from_where_that_epoch_began() {
    for count in [1, 2, 6] {
        let return_to_first_leader = |mock: &Mock| {
            let mut state = mock.state();
            state.logs[0].records.truncate(3);
            state.epoch = 0;
            state.append(0, 10..10 + count);
            state.epoch = 2;
        };
        let expected = Vec::from_iter(10..10 + count);
        after_epochs(
            3,
            return_to_first_leader,
            &expected,
            "has lost the offsets 3 to 4",
        );
    }
}

#[test]
fn the_end_of_a_bounded_read_is_not_taken_from_a_broker_that_has_missed_an_election() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    let table = harness.table(&format!("{EARLIEST}|scan.bounded.mode=latest-offset"));
    mock.state().stale_end = Some(2);
    assert_eq!(read(&mut harness.reader(&table), 5), [0, 1, 2, 3, 4]);
}

#[test]
fn snapshot_rows_are_counted_where_they_could_count_twice() {
    let ttl = |ttl_ms| RepeatedRows::CountAfterTtl { ttl_ms };
    let hour_ms = 3_600_000;
    for (repeated_rows, is_restored, remedy) in [
        (RepeatedRows::Harmless, true, None),
        (
            RepeatedRows::Count,
            false,
            Some("declare the table's PRIMARY KEY"),
        ),
        (ttl(hour_ms), false, None),
        (ttl(hour_ms), true, Some("table.exec.state.ttl")),
        (ttl(0), false, Some("table.exec.state.ttl")),
    ] {
        let (harness, mock) = KafkaHarness::mocked(1);
        let mut table = harness.table(&format!("{EARLIEST}|value.format=debezium-json"));
        table.repeated_rows = repeated_rows;
        let mut reader = harness.reader(&table);
        if is_restored {
            reader = harness.restored_reader(&table, reader.snapshot().unwrap());
        }
        for op in ["r", "r", "c"] {
            mock.state()
                .append_value(0, &format!(r#"{{"op":"{op}","after":{{"id":1}}}}"#));
        }
        let mut rows = 0;
        until("the rows", || {
            if let SourcePoll::Changes(batch, _) = reader.poll(100).unwrap() {
                rows += batch.rows.num_rows();
            }
            rows == 3
        });
        let warnings = harness.warnings();
        match remedy {
            Some(remedy) => assert!(
                warnings.contains("sent again: 2") && warnings.contains(remedy),
                "{warnings}"
            ),
            None => assert_eq!(warnings, ""),
        }
    }
}

#[test]
fn an_open_transaction_is_read_only_on_request_and_does_not_prolong_a_replay() {
    for (more, count) in [("", 2), ("properties.isolation.level=read_uncommitted", 5)] {
        let (harness, mock) = KafkaHarness::mocked(1);
        mock.state().append(0, 0..5);
        mock.state().logs[0].open_from = Some(2);
        let mut reader = harness.reader(&harness.table(&format!("{EARLIEST}|{more}")));
        assert_eq!(read(&mut reader, count).len(), count);
        assert!(reader.has_caught_up(false));
    }
}

#[test]
fn a_bounded_read_waits_for_the_records_behind_an_open_transaction() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    mock.state().logs[0].open_from = Some(2);
    let mut reader = harness.reader(&harness.table(&format!("{EARLIEST}|scan.bounded.mode=latest-offset")));
    assert_eq!(read(&mut reader, 2), [0, 1]);
    assert!(!reader.snapshot().unwrap()[0].finished);
    mock.state().logs[0].open_from = None;
    assert_eq!(read(&mut reader, 3), [2, 3, 4]);
    assert!(reader.snapshot().unwrap()[0].finished);
}

#[test]
fn a_clean_election_repeats_nothing() {
    let elect = |mock: &Mock| {
        let mut state = mock.state();
        state.truncate(5);
        state.append(0, [5]);
    };
    after(elect, &[5], "");
}

#[test]
fn throttling_and_unknown_errors_are_waited_out() {
    let disturb = |mock: &Mock| {
        let mut state = mock.state();
        state.fetch_errors = vec![ResponseError::UnknownServerError; 2];
        state.throttled = 3;
        state.append(0, [5]);
    };
    after(disturb, &[5], "requests that Kafka has throttled");
}

#[test]
fn an_offset_out_of_range_fails_although_the_log_has_grown_since() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    let mut reader = open(&harness, Vec::new());
    read(&mut reader, 5);
    let mut state = mock.state();
    state.fetch_errors.push(ResponseError::OffsetOutOfRange);
    state.append(0, 5..9);
    drop(state);
    assert!(failure(&mut reader).contains("partition 0 ends before offset 5"));
}

#[test]
fn a_deleted_topic_holds_no_watermark_and_is_read_again_when_it_returns() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    let mut reader = open(&harness, Vec::new());
    read(&mut reader, 5);
    mock.state().logs.clear();
    until("the split's end", || {
        matches!(reader.poll(1).unwrap(), SourcePoll::SplitFinished(0))
    });
    assert!(reader.has_no_assigned_splits());
    let checkpoint = reader.snapshot().unwrap();
    mock.state().recreate(1);
    mock.state().append(0, 10..17);
    for reader in [&mut open(&harness, checkpoint), &mut reader] {
        assert_eq!(read(reader, 7), Vec::from_iter(10..17));
        assert!(!reader.has_no_assigned_splits());
        assert_eq!(reader.snapshot().unwrap().len(), 1);
    }
}

#[test]
fn a_bounded_read_of_a_recreated_topic_fails() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    let table = harness.table(&format!("{EARLIEST}|scan.bounded.mode=latest-offset"));
    let checkpoint = harness.reader(&table).snapshot().unwrap();
    mock.state().recreate(1);
    mock.state().append(0, 0..5);
    assert!(failure(&mut harness.restored_reader(&table, checkpoint)).contains("recreated"));
}

#[test]
fn new_partitions_are_found_by_default() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, [0]);
    let mut reader = open(&harness, Vec::new());
    read(&mut reader, 1);
    mock.state().logs.push(Log::default());
    mock.state().append(1, [1]);
    assert_eq!(read(&mut reader, 1), [1]);
    assert_eq!(
        reader.splits(),
        [0, 1].map(|partition| format!("t{}-{partition}", harness.job))
    );
}

#[test]
fn a_bad_record_fails_after_the_rows_before_it_or_is_dead_lettered() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, [0, 1]);
    mock.state().append_value(0, "no JSON");
    mock.state().append(0, [3]);
    let origin = |offset| format!("topic 't{}', partition 0, offset {offset}", harness.job);
    let (bad, last) = (origin(2), origin(3));
    let mut reader = open(&harness, Vec::new());
    assert_eq!(read(&mut reader, 2), [0, 1]);
    assert!(failure(&mut reader).starts_with(&bad));

    let harness = harness.with_dead_letters();
    let mut reader = open(&harness, Vec::new());
    assert_eq!(read(&mut reader, 3), [0, 1, 3]);
    assert_eq!(reader.origins().unwrap()(2), last);
    let [letter] = &harness.rejections.take_dead_letters(u64::MAX)[..] else {
        panic!("not one dead letter");
    };
    assert_eq!(letter.origin, RecordOrigin::Position(bad));
    assert_eq!(letter.key.as_deref(), Some(&b"key"[..]));
    assert_eq!(letter.value.as_deref(), Some(&b"no JSON"[..]));
}

#[test]
fn a_compacted_or_recreated_topic_cannot_be_replayed() {
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..5);
    let mut reader = open(&harness, Vec::new());
    read(&mut reader, 5);
    let replay = Replay {
        from: None,
        to: Some(reader.snapshot().unwrap()),
    };
    let source = KafkaSource::new(&harness.table(EARLIEST)).unwrap();
    let obstacle = |policy| {
        mock.state().cleanup_policy = policy;
        source.check_replay(&replay).err().map(|error| error.to_string())
    };
    assert_eq!(obstacle(Some("delete")), None);
    assert!(obstacle(Some("compact,delete")).unwrap().contains("is compacted"));
    assert!(obstacle(None).unwrap().contains("cannot be read"));
    mock.state().recreate(1);
    assert!(obstacle(Some("delete")).unwrap().contains("recreated"));
    mock.state().logs.clear();
    assert!(obstacle(Some("delete")).unwrap().contains("was deleted"));
}

#[test]
fn a_paused_partition_keeps_its_position_and_its_order_while_another_is_read() {
    let (harness, mock) = KafkaHarness::mocked(2);
    let mut reader = open(&harness, Vec::new());
    let paused = reader.splits().iter().position(|id| id.ends_with("-0"));
    let demand = |split: usize| SplitDemand {
        is_paused: Some(split) == paused,
        ..SplitDemand::new(100, 0)
    };
    for id in 0..8 {
        mock.state().append(0, [id]);
        mock.state().append(1, [100 + id]);
        let mut ids: Vec<i64> = Vec::new();
        until("a row of the other partition", || {
            if let SourcePoll::Batch(batch) = reader.poll_by_event_time(&demand).unwrap() {
                ids.extend(batch.rows.column(0).as_primitive::<Int64Type>().values());
            }
            !ids.is_empty()
        });
        assert_eq!(ids, [100 + id]);
    }
    let mut restored = open(&harness, reader.snapshot().unwrap());
    for reader in [&mut reader, &mut restored] {
        assert_eq!(read(reader, 8), [0, 1, 2, 3, 4, 5, 6, 7]);
    }
    assert_eq!(harness.warnings(), "");
}

#[test]
fn a_new_client_finds_its_cluster_after_the_bootstrap_address_is_retired() {
    let (harness, mock) = KafkaHarness::mocked(1);
    let servers = format!(
        "properties.bootstrap.servers={}",
        mock.address_for_one_connection()
    );
    let settings = KafkaSource::new(&harness.table(&servers))
        .unwrap()
        .reading
        .settings
        .clone();
    let finds_topic = || {
        let cluster = KafkaCluster::new(settings.clone(), Duration::ZERO);
        crate::errors::wait(DEADLINE, move || async move { cluster.topics(None, false).await }).is_ok()
    };
    assert!(finds_topic());
    assert!(finds_topic());
    mock.state().cluster += 1;
    assert!(!finds_topic(), "the address belongs to another cluster now");
}

#[test]
fn a_truncate_event_is_announced_and_passed_only_in_a_topic_with_one_partition() {
    for partitions in [1, 2] {
        let (harness, mock) = KafkaHarness::mocked(partitions);
        for value in [
            r#"{"op":"c","after":{"id":1}}"#,
            r#"{"op":"t"}"#,
            r#"{"op":"c","after":{"id":2}}"#,
        ] {
            mock.state().append_value(0, value);
        }
        let mut table = harness.table(&format!("{EARLIEST}|value.format=debezium-json"));
        table.truncate_events.insert(Default::default()).enable();
        let mut reader = harness.reader(&table);
        if partitions > 1 {
            assert!(failure(&mut reader).contains("offset 1: the message truncates its table, but"));
            continue;
        }
        let mut seen = Vec::new();
        until("both rows", || {
            let what = match reader.poll(100).unwrap() {
                SourcePoll::Changes(..) => "row",
                SourcePoll::Marker(_) => "marker",
                _ => return false,
            };
            let positions = PartitionPosition::of_splits(&reader.snapshot().unwrap()).unwrap();
            seen.push((what, positions[0].1.next));
            seen.len() == 4
        });
        assert_eq!(seen, [("row", 1), ("marker", 1), ("marker", 2), ("row", 3)]);
    }
}

#[test]
fn a_fetch_opens_a_new_session_when_the_broker_has_ended_the_last() {
    use ResponseError::{FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch};
    let (harness, mock) = KafkaHarness::mocked(1);
    mock.state().append(0, 0..3);
    mock.state().session_errors = vec![
        FetchSessionIdNotFound,
        InvalidFetchSessionEpoch,
        FetchSessionTopicIdError,
    ];
    let reading = KafkaSource::new(&harness.table(EARLIEST)).unwrap().reading;
    let ends = crate::errors::wait(DEADLINE, move || async move {
        let cluster = KafkaCluster::new(reading.settings.clone(), Duration::ZERO);
        let topic = cluster.topics(None, false).await?.remove(0);
        let starts = [FetchPosition {
            topic: topic.name,
            topic_id: topic.id,
            partition: 0,
            leader_epoch: Some(0),
            offset: 0,
        }];
        let mut ends = Vec::new();
        for _ in 0..5 {
            let fetched = cluster
                .fetch_in_session(0, &starts, false, reading.limits)
                .await?;
            ends.extend(fetched.partitions.iter().map(|one| one.records.end_offset()));
        }
        Ok(ends)
    });
    assert_eq!(ends.unwrap(), [Some(3); 5]);
    assert!(mock.state().session_errors.is_empty());
}

#[test]
fn a_reader_fetches_rarely_while_its_barrier_is_far() {
    let (harness, mock) = KafkaHarness::mocked(1);
    let mut reader = open(&harness, Vec::new());
    let catch_up_time = reader.pace_by_checkpoints(Duration::from_secs(3600));
    assert!(catch_up_time > Duration::from_millis(100));
    reader.snapshot().unwrap();
    let mut pass = |id: i64| {
        mock.state().append(0, [id]);
        assert_eq!(read(&mut reader, 1), [id]);
        mock.state().fetches
    };
    let begun = std::time::Instant::now();
    let first = pass(0);
    let last = (1..8).map(pass).max().unwrap();
    // An upper bound, so a slow machine cannot fail it.
    assert!(Duration::from_millis(100) * (last - first).saturating_sub(2) <= begun.elapsed());
}
