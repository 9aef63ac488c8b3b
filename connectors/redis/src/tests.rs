//! Options, commands and the order of retries. The end-to-end tests `redis` use real servers.
#![allow(clippy::unwrap_used)]

use super::flusher::settle;
use super::layout::RedisWrite;
use super::options::RedisTable;
use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::DataType;
use holdfast_base::async_sink::pipeline::ItemOutcome;
use holdfast_base::testing::{sink_context, test_table};
use holdfast_dataflow::connector::{ConnectorError, RowKind};
use std::sync::Arc;

const COLUMNS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// `options` is the command, and then `key=value` words.
fn table(options: &str, columns: usize) -> Result<RedisTable, ConnectorError> {
    let options = format!("host=host.invalid command={options}");
    let options: Vec<_> = options
        .split(' ')
        .filter_map(|word| word.split_once('='))
        .collect();
    RedisTable::new(&test_table(
        "redis",
        &options,
        &COLUMNS.map(|name| (name, DataType::Utf8))[..columns],
    ))
}

fn writes(table: &RedisTable, row: &str, kind: RowKind) -> Vec<RedisWrite> {
    let column = |text| Arc::new(StringArray::from(vec![(text != "NULL").then_some(text)])) as ArrayRef;
    let batch = RecordBatch::try_from_iter(COLUMNS.into_iter().zip(row.split(' ').map(column))).unwrap();
    table.layout.writes(&batch, &[kind], 0).unwrap()
}

fn text(writes: &[RedisWrite]) -> String {
    String::from_utf8(
        writes
            .iter()
            .map(RedisWrite::text)
            .collect::<Vec<_>>()
            .join(&b';'),
    )
    .unwrap()
}

#[test]
fn rows_and_retractions_become_commands() {
    for (options, row, inserted, deleted, key) in [
        ("set", "k NULL extra", "SET k ", "DEL k", &[0][..]),
        ("SETEX key.ttl=5", "k v", "SET k v EX 5", "DEL k", &[0]),
        ("hset", "k f v", "HSET k f v", "HDEL k f", &[0, 1]),
        ("hmset", "k f v g w", "HMSET k f v g w", "HDEL k f g", &[0, 1, 3]),
        ("zadd", "k 1 m", "ZADD k 1 m", "ZREM k m", &[0, 2]),
        (
            "set value.data.structure=row",
            "k NULL v",
            "SET k k\x01null\x01v",
            "DEL k",
            &[0],
        ),
        ("incrby", "k 0", "INCRBY k 0", "INCRBY k 0", &[]),
        ("hincrby", "k f -2", "HINCRBY k f -2", "HINCRBY k f 2", &[]),
        ("zincrby", "k 2.5 m", "ZINCRBY k 2.5 m", "ZINCRBY k -2.5 m", &[]),
        ("rpush", "k v", "RPUSH k v", "", &[]),
    ] {
        let table = table(options, row.split(' ').count()).unwrap();
        assert_eq!(text(&writes(&table, row, RowKind::Insert)), inserted);
        assert_eq!(text(&writes(&table, row, RowKind::Delete)), deleted);
        assert_eq!(table.layout.key(), key, "{options}");
    }
}

#[test]
fn a_retry_keeps_the_order_of_upserts_and_repeats_no_applied_increment() {
    for (options, repeated, expiries) in [
        ("hset ttl=9", "HSET k f 1;HSET k f 3", "EXPIRE j 9"),
        ("hincrby ttl=9", "HINCRBY k f 1", "EXPIRE j 9;EXPIRE k 9"),
    ] {
        let table = table(options, 3).unwrap();
        let sent = ["k f 1", "j f 2", "k f 3", "j f 4"]
            .into_iter()
            .flat_map(|row| writes(&table, row, RowKind::Insert));
        let mut outcomes = vec![ItemOutcome::Written; 4];
        outcomes[0] = ItemOutcome::Retriable("OOM".to_owned());
        let mut pending = sent.collect();
        settle(&table, &sink_context(), &mut pending, outcomes).unwrap();
        assert_eq!(text(pending.make_contiguous()), format!("{expiries};{repeated}"));
    }
}

#[test]
fn invalid_tables_are_refused_with_advice() {
    for (options, advice) in [
        ("xadd", "must be one of SET, HSET"),
        ("hmset", "(key, field, value, field, value), but the table has 4"),
        ("setex", "needs a 'ttl'"),
        ("set ttl=0", "leave it out"),
        ("set ttl.on.time=10:00", "set 'ttl'"),
        ("sadd set.if.absent=true", "SET or HSET"),
        ("set host=redis://me:sesame@host.invalid", "without a scheme"),
        ("set redis-mode=cluster cluster-nodes=,", "HOST:PORT"),
        ("set redis-mode=cluster database=1", "must be 0"),
        ("set redis-mode=sentinel", "master.name"),
    ] {
        let error = table(options, 4).err().unwrap().to_string();
        assert!(error.contains(advice) && !error.contains("sesame"), "{error}");
    }
}
