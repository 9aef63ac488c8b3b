//! Writers of a changelog topic that gains partitions, against the mock broker.

use super::harness::{KafkaHarness, rows};
use super::mock::{Log, Mock};
use super::{KafkaSink, upsert};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind, RestoredSink};

/// Writes 30 keys in an attempt that restores these states. Returns its state, and how many partitions have records.
fn attempt(harness: &mut KafkaHarness, mock: &Mock, states: &[&Vec<u8>]) -> (Option<Vec<u8>>, usize) {
    try_attempt(harness, mock, states).unwrap()
}

fn try_attempt(
    harness: &mut KafkaHarness,
    mock: &Mock,
    states: &[&Vec<u8>],
) -> Result<(Option<Vec<u8>>, usize), ConnectorError> {
    mock.state().logs.iter_mut().for_each(|log| log.producer = None);
    harness.restored = Some(RestoredSink {
        states: states.iter().copied().cloned().collect(),
        ..RestoredSink::default()
    });
    let sink = KafkaSink::new(&upsert(harness.table("key.format=json"))).unwrap();
    let mut writer = harness.writer(&sink, 1);
    writer.write(&rows(&Vec::from_iter(0..30))).unwrap();
    let prepare = writer.prepare(CheckpointId(1)).unwrap();
    let state = writer.state();
    prepare()?;
    let used = mock
        .state()
        .logs
        .iter()
        .filter(|log| !log.records.is_empty())
        .count();
    Ok((state.map(|encode| encode()), used))
}

#[test]
fn keys_keep_their_partitions_until_the_topic_is_recreated() {
    let (mut harness, mock) = KafkaHarness::mocked(2);
    let mut state = attempt(&mut harness, &mock, &[]).0.unwrap();
    let stored = r#"[{"topic_id":"00000000-0000-0000-0000-000000000001","partitions":2}]"#;
    assert_eq!(
        String::from_utf8_lossy(&state),
        format!(r#"{{"t{}":{stored}}}"#, harness.job)
    );
    assert_eq!(harness.warnings(), "");
    for _ in 0..2 {
        mock.state().logs.push(Log::default());
        let (next, used) = attempt(&mut harness, &mock, &[&state, &state]);
        assert_eq!(used, 2);
        assert!(
            harness.warnings().contains("gained partitions: 1"),
            "{}",
            harness.warnings()
        );
        state = next.unwrap();
    }
    mock.state().recreate(3);
    assert_eq!(attempt(&mut harness, &mock, &[&state]).1, 3);
    assert!(
        harness.warnings().contains("gained partitions: 0"),
        "{}",
        harness.warnings()
    );
}

#[test]
fn a_job_without_state_finds_the_former_number_of_partitions_from_the_keys() {
    for grown in [3, 4, 8] {
        let (mut harness, mock) = KafkaHarness::mocked(2);
        let first = attempt(&mut harness, &mock, &[]);
        mock.state().logs.resize(grown, Log::default());
        assert_eq!(attempt(&mut harness, &mock, &[]), first);
    }
}

#[test]
fn a_key_that_another_partitioner_has_placed_blocks_the_job_only_if_the_job_writes_it() {
    let (mut harness, mock) = KafkaHarness::mocked(2);
    (0..2).for_each(|partition| mock.state().append(partition, [1]));
    attempt(&mut harness, &mock, &[]);
    mock.state().logs.swap(0, 1);
    let records = || {
        mock.state()
            .logs
            .iter()
            .map(|log| log.records.len())
            .sum::<usize>()
    };
    let before = records();
    let error = try_attempt(&mut harness, &mock, &[]).unwrap_err();
    assert_eq!(
        (error.kind, records()),
        (ConnectorErrorKind::Loss, before),
        "{error}"
    );
}

#[test]
fn subtasks_that_have_found_different_counts_block_the_job_before_their_keys_move() {
    let (mut harness, mock) = KafkaHarness::mocked(2);
    let early = attempt(&mut harness, &mock, &[]).0.unwrap();
    // The first subtask has had no row yet.
    mock.state().logs = vec![Log::default(); 3];
    let late = attempt(&mut harness, &mock, &[]).0.unwrap();
    let error = try_attempt(&mut harness, &mock, &[&late, &early]).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Loss && error.message.contains("grew before all subtasks"),
        "{error}"
    );
}
