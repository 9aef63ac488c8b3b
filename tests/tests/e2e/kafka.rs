//! Topics as tables, on a real broker; Confluent's client fills and reads them. See `test_kit::kafka` for what they need.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::kafka::Kafka;
use test_kit::wait::{self, LATER, SOON};

pub const OFTEN: &str = "SET 'execution.checkpointing.interval' = '300 ms'; SET 'parallelism.default' = '1';";
pub const ONCE: &str = "SET 'restart-strategy.type' = 'none';";
pub const EXACT: &str = "'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'e2e'";
pub const EARLIEST: &str = "'scan.startup.mode' = 'earliest-offset'";
pub const BOUNDED: &str = "'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'";

/// Runs a test with one coordinator and one worker.
pub fn story(name: &str, test: impl FnOnce(&Kafka, &Cluster) -> Result<()>) {
    let options = Options::sized(1, 1).slots(16);
    test_kit::cluster::with_cluster(name, options, |cluster| test(&Kafka::shared()?, cluster));
}

pub fn table(broker: &str, head: &str, topic: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {head} WITH ('connector' = 'kafka', 'topic' = '{topic}', 'value.format' = 'json',
         'properties.bootstrap.servers' = '{broker}', {more});"
    )
}

pub fn fails_with(cluster: &Cluster, job: &JobId, reason: &str) -> Result<()> {
    cluster.wait_state(job, "FAILED", LATER)?;
    let told = cluster.exceptions(job)?.to_string();
    ensure!(told.contains(reason), "'{reason}' is not in {told}");
    Ok(())
}

fn kill_worker(cluster: &Cluster) -> Result<()> {
    let worker = cluster.workers()?.pop().context("no worker")?;
    cluster.kill_9(&worker)?;
    cluster.wait_restarted(&worker).map(drop)
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_has_every_row_once_through_workers_deaths() {
    const ROWS: usize = 20_000;
    story("kafka-exact", |kafka, cluster| {
        let [first, second] = ["first", "second"].map(|name| kafka.unique(name));
        let read = format!("{EXACT}, {EARLIEST}, 'properties.isolation.level' = 'read_committed'");
        let tables = format!(
            "{OFTEN} SET 'parallelism.default' = '2'; {} {}
             CREATE TABLE n (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '4000',
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{ROWS}');",
            table(&kafka.broker, "a (id BIGINT)", &first, &read),
            table(&kafka.broker, "b (id BIGINT)", &second, EXACT)
        );
        let copying = cluster.submit_running(&format!("{tables} INSERT INTO b SELECT id FROM a;"))?;
        let filling = cluster.submit(&format!("{tables} INSERT INTO a SELECT id FROM n;"))?;
        for _ in 0..3 {
            cluster.wait_checkpoints(&copying, 3)?;
            kill_worker(cluster)?;
        }
        cluster.wait_state(&filling, "FINISHED", LATER)?;
        let expected: BTreeSet<String> = (1..=ROWS).map(|id| json!({ "id": id }).to_string()).collect();
        for topic in [&first, &second] {
            let values = kafka.wait_values(topic, ROWS)?;
            ensure!(
                values.iter().eq(&expected),
                "{topic} has other rows: {}",
                values.len()
            );
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_readers_are_not_held_up_by_a_cancelled_or_failed_job() {
    story("kafka-ends", |kafka, cluster| {
        for fails in [false, true] {
            let topic = kafka.unique("ends");
            kafka.create(&topic, 1)?;
            let job = cluster.submit_running(&format!(
                "{ONCE} SET 'execution.checkpointing.interval' = '10 min'; {}
                 CREATE TABLE n (id INT) WITH ('connector' = 'datagen', 'rows-per-second' = '20'); INSERT INTO o SELECT id FROM n;",
                table(&kafka.broker, "o (id INT)", &topic, EXACT)
            ))?;
            wait::until_true("an open transaction", LATER, || {
                Ok(!kafka.records(&topic, "read_uncommitted")?.is_empty())
            })?;
            kafka.produce(&topic, ["behind it"])?;
            if fails {
                kill_worker(cluster)?
            } else {
                cluster.cancel(&job)?
            }
            assert_eq!(kafka.wait_values(&topic, 1)?, ["behind it"]);
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_keys_and_metadata_go_in_and_out() {
    story("kafka-keys", |kafka, cluster| {
        let [input, even, odd, last] = ["in", "even", "odd", "last"].map(|name| kafka.unique(name));
        [&input, &even, &odd]
            .iter()
            .try_for_each(|topic| kafka.create(topic, 3))?;
        // Retention goes by the records' times.
        let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?;
        let record = |n: usize| {
            let (key, value) = (
                json!({ "id": "é".repeat(n / 2) + &"k".repeat(n % 2) }),
                json!({ "n": n }),
            );
            json!({"key": key.to_string(), "value": value.to_string(), "timestamp": now_ms - n as u64, "headers": {"h": n.to_string()}})
        };
        kafka.produce_records(&input, (0..20).map(record))?;
        let key = "'key.format' = 'json', 'key.fields' = 'k_id', 'key.fields-prefix' = 'k_', 'value.fields-include' = 'EXCEPT_KEY'";
        let both = "k_id STRING, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', n INT, headers MAP<STRING, STRING> METADATA, topic STRING METADATA";
        let read = "p BIGINT METADATA FROM 'partition', `offset` INT METADATA, e INT METADATA FROM 'leader-epoch',
            kind STRING METADATA FROM 'timestamp-type', l ARRAY<ROW<`key` STRING, `value` BYTES>> METADATA FROM 'header-list'";
        let upsert = table(
            &kafka.broker,
            "u (p BIGINT, o INT, about STRING, PRIMARY KEY (p) NOT ENFORCED)",
            &last,
            "'key.format' = 'csv', 'sink.buffer-flush.max-rows' = '100', 'sink.buffer-flush.interval' = '1 h'",
        );
        let job = cluster.submit(&format!(
            "{ONCE} SET 'execution.checkpointing.interval' = '10 min'; SET 'parallelism.default' = '2'; {} {} {}
             EXECUTE STATEMENT SET BEGIN
             INSERT INTO o SELECT k_id, ts, n, headers, CASE WHEN MOD(n, 2) = 0 THEN '{even}' ELSE '{odd}' END FROM i;
             INSERT INTO u SELECT p, `offset`, CONCAT_WS(' ', topic, kind, CAST(e AS STRING), l[1].`key`) FROM i; END;",
            table(&kafka.broker, &format!("i ({both}, {read})"), &input, &format!("{BOUNDED}, {key}")),
            table(&kafka.broker, &format!("o ({both})"), &format!("{even};{odd}"), &format!("{EXACT}, {key}")),
            upsert.replace("'kafka'", "'upsert-kafka'")
        ))?;
        cluster.wait_state(&job, "FINISHED", LATER)?;
        let given = kafka.records(&input, "read_committed")?;
        let mut written = Vec::new();
        for topic in [&even, &odd] {
            assert_eq!(kafka.wait_values(topic, 10)?.len(), 10);
            written.extend(kafka.records(topic, "read_committed")?);
        }
        // Partitions too: the other client has placed the same keys as Java does.
        let texts = |records: &[Value]| BTreeSet::from_iter(records.iter().map(Value::to_string));
        assert_eq!(texts(&written), texts(&given));
        let last_of = |p: i32| {
            let offset = given.iter().filter(|record| record["partition"] == p).count() - 1;
            format!(r#"{{"p":{p},"o":{offset},"about":"{input} CreateTime 0 h"}}"#)
        };
        assert_eq!(kafka.consume(&last)?, [0, 1, 2].map(last_of));
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_event_time_follows_the_slowest_partition_that_is_not_idle() {
    story("kafka-time", |kafka, cluster| {
        let input = kafka.unique("late-topic");
        let count = |parallelism: u32, more: &str| -> Result<(JobId, String)> {
            let output = kafka.unique("counts");
            let head = "i (s BIGINT, ts AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR ts AS ts)";
            let job = cluster.submit_running(&format!(
                "{OFTEN} {ONCE} SET 'parallelism.default' = '{parallelism}'; {} {}
                 INSERT INTO o SELECT MIN(s), COUNT(*) FROM TABLE(TUMBLE(TABLE i, DESCRIPTOR(ts), INTERVAL '10' SECOND))
                 GROUP BY window_start, window_end;",
                table(&kafka.broker, head, &input, more),
                table(&kafka.broker, "o (s BIGINT, n BIGINT)", &output, EARLIEST)
            ))?;
            Ok((job, output))
        };
        let send = |partition: u32, seconds: &[u32]| {
            let record = |s| json!({"partition": partition, "value": json!({ "s": s }).to_string()});
            kafka.produce_records(&input, seconds.iter().map(record))
        };
        // Two of four subtasks get no partition, of a topic that is not there yet.
        let (job, strict) = count(4, "'scan.startup.mode' = 'latest-offset'")?;
        kafka.create(&input, 2)?;
        send(0, &[1, 2, 15])?;
        let (_, idle) = count(
            1,
            &format!(
                "{EARLIEST}, 'scan.watermark.idle-timeout' = '500 ms', 'scan.topic-partition-discovery.interval' = '1 s'"
            ),
        )?;
        assert_eq!(kafka.wait_values(&idle, 1)?, [r#"{"s":1,"n":2}"#]);
        cluster.wait_checkpoints(&job, 2)?;
        send(1, &[3, 16])?;
        assert_eq!(kafka.wait_values(&strict, 1)?, [r#"{"s":1,"n":3}"#]);
        kafka.grow(&input, 3)?;
        send(2, &[17, 25])?;
        assert_eq!(kafka.wait_values(&idle, 2)?[1], r#"{"s":15,"n":3}"#);
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_keys_of_a_changelog_stay_in_their_partitions_when_it_grows() {
    story("kafka-grown", |kafka, cluster| {
        let [input, output] = ["ids", "counts"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.create(&output, 2)?;
        let head = "o (id INT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)";
        let counts = table(&kafka.broker, head, &output, "'key.format' = 'json'");
        let counts = counts.replace("'kafka'", "'upsert-kafka'");
        let script = |sink: &str| {
            let ids = table(&kafka.broker, "i (id INT)", &input, EARLIEST);
            format!("{OFTEN} {ids} {sink} INSERT INTO o SELECT id, COUNT(*) FROM i GROUP BY id;")
        };
        let count_to = |n: u32| -> Result<()> {
            kafka.produce(&input, (0..30).map(|id| json!({ "id": id })))?;
            wait::until_true("the counts", LATER, || {
                let records = kafka.records(&output, "read_uncommitted")?;
                let ending = format!(":{n}}}");
                let values = records.iter().filter_map(|record| record["value"].as_str());
                Ok(BTreeSet::from_iter(values.filter(|value| value.ends_with(&ending))).len() == 30)
            })
        };
        let job = cluster.submit_running(&script(&counts))?;
        count_to(1)?;
        cluster.wait_checkpoints(&job, 2)?;
        kafka.grow(&output, 3)?;
        kill_worker(cluster)?;
        count_to(2)?;
        cluster.operate(&job, "rescales", r#"{"parallelism": 3}"#)?;
        count_to(3)?;
        // The sink gets a task of its own, and then loses it again.
        let apart = counts.replace("'key.format'", "'sink.parallelism' = '2', 'key.format'");
        cluster.operate(&job, "updates", &script(&apart))?;
        count_to(4)?;
        let stop = cluster.operate(&job, "stop", "{}")?;
        let savepoint = stop["location"].as_str().context("no savepoint")?;
        cluster.submit_running(&format!(
            "SET 'execution.state-recovery.path' = '{savepoint}'; {}",
            script(&counts)
        ))?;
        count_to(5)?;
        let records = kafka.records(&output, "read_uncommitted")?;
        let places = BTreeSet::from_iter(
            records
                .iter()
                .map(|record| format!("{} {}", record["key"], record["partition"])),
        );
        ensure!(places.len() == 30, "keys have moved: {places:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_loses_only_the_deleted_record_that_has_blocked_a_job() {
    story("kafka-blocked", |kafka, cluster| {
        let [input, output] = ["texts", "numbers"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.produce(&input, ["0", "1", "x", "3"].map(|id| json!({ "id": id })))?;
        let job = cluster.submit(&format!(
            "{OFTEN} {} {} INSERT INTO o SELECT CAST(id AS INT) FROM i;",
            table(&kafka.broker, "i (id STRING)", &input, EARLIEST),
            table(&kafka.broker, "o (id INT)", &output, EXACT)
        ))?;
        let details = || cluster.rest().get(&format!("/v1/jobs/{}", job.0), LATER);
        wait::until_true("a blocked job", LATER, || {
            Ok(details()?.get("standstill").is_some())
        })?;
        kafka.trim(&input, 3)?;
        let values = kafka.wait_values(&output, 3)?;
        ensure!(
            values == [r#"{"id":0}"#, r#"{"id":1}"#, r#"{"id":3}"#],
            "{values:?}"
        );
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_tells_of_deleted_records_and_bad_ones() {
    story("kafka-told", |kafka, cluster| {
        let [input, output] = ["trimmed", "rest"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        let copy = |more: &str| {
            let options =
                format!("'properties.group.id' = '{input}', 'scan.bounded.mode' = 'latest-offset' {more}");
            let from = table(&kafka.broker, "i (id INT)", &input, &options);
            let to = table(&kafka.broker, "o (id INT)", &output, EARLIEST);
            cluster.submit(&format!(
                "{OFTEN} {ONCE} {from} {to} INSERT INTO o SELECT id FROM i;"
            ))
        };
        let reset = ", 'properties.auto.offset.reset' = 'earliest'";
        kafka.produce(&input, [json!({"id": 0})])?;
        fails_with(cluster, &copy("")?, "has committed no offset")?;
        cluster.wait_state(&copy(reset)?, "FINISHED", LATER)?;
        assert_eq!(kafka.committed(&input, &input)?, 1);
        kafka.produce(&input, (1..4).map(|id| json!({ "id": id })))?;
        kafka.trim(&input, 3)?;
        // The group has a position, so `auto.offset.reset` does not apply.
        let behind = copy(reset)?;
        wait::until_true("a loss", LATER, || {
            let blocked = cluster.rest().get(&format!("/v1/jobs/{}", behind.0), SOON)?["standstill"].clone();
            let error = blocked["error"].as_str().unwrap_or_default();
            Ok(blocked["loss"].is_string() && error.contains("no longer has offset 1: retention"))
        })?;
        wait::until_true("the end after an acceptance", LATER, || {
            cluster.cli(&["accept", &behind.0])?;
            Ok(cluster.rest().get(&format!("/v1/jobs/{}", behind.0), SOON)?["state"] == "FINISHED")
        })?;
        assert_eq!(kafka.consume(&output)?, [r#"{"id":0}"#, r#"{"id":3}"#]);
        kafka.produce(&input, ["no JSON"])?;
        fails_with(cluster, &copy(reset)?, "partition 0, offset 4")
    });
}
