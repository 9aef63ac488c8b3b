//! Jobs that end and are submitted again, recreated topics, and records that cannot be read or written, on a real broker.

use crate::kafka::{BOUNDED, EARLIEST, EXACT, OFTEN, story, table};
use anyhow::Result;
use serde_json::{Value, json};
use test_kit::cluster::Cluster;
use test_kit::job::JobId;
use test_kit::wait::{self, LATER};

fn shown(cluster: &Cluster, job: &JobId) -> Result<String> {
    Ok(cluster.cli(&["job", &job.0])?.stdout)
}

fn wait_shown(cluster: &Cluster, job: &JobId, text: &str) -> Result<()> {
    wait::until_true(text, LATER, || Ok(shown(cluster, job)?.contains(text)))
}

fn records(ids: std::ops::Range<i64>) -> impl Iterator<Item = Value> {
    ids.map(|id| json!({ "id": id }))
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_group_has_the_last_offsets_when_a_job_has_ended() {
    story("kafka-last-offsets", |kafka, cluster| {
        let [input, output, group] = ["in", "out", "group"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.create(&output, 1)?;
        let script = |more: &str, query: &str| {
            let options = format!(
                "'properties.group.id' = '{group}', 'properties.auto.offset.reset' = 'earliest' {more}"
            );
            format!(
                "{OFTEN} SET 'execution.checkpointing.interval' = '10 ms'; {} {}
                 CREATE TABLE b (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO {query};",
                table(&kafka.broker, "i (id BIGINT)", &input, &options),
                table(&kafka.broker, "o (id BIGINT)", &output, EXACT)
            )
        };
        let feeder = cluster.submit_running(&format!(
            "{OFTEN} {} CREATE TABLE n (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '200');
             INSERT INTO i SELECT id FROM n;",
            table(&kafka.broker, "i (id BIGINT)", &input, EARLIEST)
        ))?;
        for _ in 0..5 {
            let job = cluster.submit_running(&script("", "o SELECT id FROM i"))?;
            cluster.wait_checkpoints(&job, 5)?;
            assert!(!shown(cluster, &job)?.contains("empty state"));
            cluster.cancel(&job)?;
            cluster.wait_state(&job, "CANCELED", LATER)?;
            assert_eq!(
                kafka.committed(&input, &group)?,
                i64::try_from(kafka.consume(&output)?.len())?
            );
        }
        cluster.cancel(&feeder)?;
        cluster.wait_state(&feeder, "CANCELED", LATER)?;

        // Totals that continue at the group's offsets would lack the earlier rows.
        let totals = "o SELECT COUNT(*) OVER (ORDER BY t) FROM (SELECT PROCTIME() AS t FROM i)";
        let of_new_group = script("", totals).replace(&group, "new");
        let at_the_end = of_new_group.replace("reset' = 'earliest'", "reset' = 'latest'");
        for script in [script("", totals), at_the_end] {
            let refusal = cluster.submit(&script).expect_err("the job is accepted");
            assert!(
                format!("{refusal:#}").contains("would continue it with empty state"),
                "{refusal:#}"
            );
        }

        // This sink has nothing to commit.
        let counting = cluster.submit(&script(
            ", 'scan.bounded.mode' = 'latest-offset'",
            "b SELECT COUNT(*) FROM i",
        ))?;
        cluster.wait_state(&counting, "FINISHED", LATER)?;
        assert_eq!(
            kafka.committed(&input, &group)?,
            i64::try_from(kafka.consume(&input)?.len())?
        );
        wait_shown(cluster, &counting, "empty state")
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_group_stays_before_the_held_changes_of_a_cancelled_job() {
    story("kafka-held-offsets", |kafka, cluster| {
        let [input, output, group] = ["in", "out", "group"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.create(&output, 1)?;
        kafka.limit_batches(&output, 1000)?;
        kafka.produce(&input, records(1..2))?;
        let job = cluster.submit_running(&format!(
            "{OFTEN} {} CREATE TABLE o (id BIGINT, s STRING, PRIMARY KEY (id) NOT ENFORCED)
               WITH ('connector' = 'upsert-kafka', 'topic' = '{output}', 'properties.bootstrap.servers' = '{}',
                 'key.format' = 'json', 'value.format' = 'json');
             INSERT INTO o SELECT id, REPEAT('x', CAST(id AS INT)) FROM i WHERE RAND() < 2;",
            table(&kafka.broker, "i (id BIGINT)", &input, &format!("{EARLIEST}, 'properties.group.id' = '{group}'")),
            kafka.broker
        ))?;
        wait::until_true("the first offset", LATER, || {
            Ok(kafka.committed(&input, &group).ok() == Some(1))
        })?;
        kafka.produce(&input, records(5000..5001))?;
        wait_shown(cluster, &job, "a checkpoint has the row already")?;
        cluster.cancel(&job)?;
        cluster.wait_state(&job, "CANCELED", LATER)?;
        assert_eq!(kafka.committed(&input, &group)?, 1);
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_topic_that_is_recreated_is_read_whole() {
    story("kafka-recreated", |kafka, cluster| {
        let [input, output] = ["in", "out"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.create(&output, 1)?;
        kafka.produce(&input, records(0..3))?;
        let job = cluster.submit_running(&format!(
            "{OFTEN} {} {} INSERT INTO o SELECT id FROM i;",
            table(&kafka.broker, "i (id BIGINT)", &input, EARLIEST),
            table(&kafka.broker, "o (id BIGINT)", &output, EXACT)
        ))?;
        kafka.wait_values(&output, 3)?;
        kafka.delete(&input)?;
        kafka.create(&input, 1)?;
        kafka.produce(&input, records(3..9))?;
        assert_eq!(
            kafka.wait_values(&output, 9)?,
            Vec::from_iter(records(0..9).map(|r| r.to_string()))
        );
        wait_shown(cluster, &job, "recreated topics")
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_records_that_are_rejected_are_dead_lettered_or_held() {
    story("kafka-rejected", |kafka, cluster| {
        let [input, small, held, letters] = ["in", "small", "held", "letters"].map(|name| kafka.unique(name));
        for topic in [&input, &small, &held, &letters] {
            kafka.create(topic, 1)?;
        }
        for topic in [&small, &held] {
            kafka.limit_batches(topic, 1000)?;
        }
        let text = |text: &str| json!({ "s": text }).to_string();
        kafka.produce(
            &input,
            [
                text("a"),
                "no JSON".to_owned(),
                text(&"x".repeat(2000)),
                text("b"),
            ],
        )?;
        let dead = "'dead-letter.table' = 'd'";
        let copy = |topic: &str, more: &str| {
            cluster.submit(&format!(
                "{OFTEN} {} {} {} INSERT INTO o SELECT s FROM i;",
                table(
                    &kafka.broker,
                    "d (table_name STRING, origin STRING)",
                    &letters,
                    EXACT
                ),
                table(
                    &kafka.broker,
                    "i (s STRING)",
                    &input,
                    &format!("{BOUNDED}, {dead}")
                ),
                table(&kafka.broker, "o (s STRING)", topic, more)
            ))
        };
        let origin = |offset| format!("topic '{input}', partition 0, offset {offset}");
        cluster.wait_state(&copy(&small, &format!("{EXACT}, {dead}"))?, "FINISHED", LATER)?;
        assert_eq!(kafka.wait_values(&small, 2)?, [text("a"), text("b")]);
        let letter = |table, offset| format!(r#"{{"table_name":"{table}","origin":"{}"}}"#, origin(offset));
        assert_eq!(kafka.wait_values(&letters, 2)?, [letter("i", 1), letter("o", 2)]);

        let job = copy(&held, EXACT)?;
        wait::until_true("a standstill", LATER, || {
            let details = cluster.cli(&["job", &job.0, "--output", "json"])?.stdout;
            let standstill = serde_json::from_str::<Value>(&details)?["standstill"].to_string();
            Ok(standstill.contains(&origin(2)) && standstill.contains("max.message.bytes"))
        })?;
        kafka.limit_batches(&held, 100_000)?;
        cluster.wait_state(&job, "FINISHED", LATER)?;
        assert_eq!(kafka.wait_values(&held, 3)?.len(), 3);
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn kafka_dead_letter_that_is_too_large_is_held() {
    story("kafka-held-letter", |kafka, cluster| {
        let [input, output, letters] = ["in", "out", "letters"].map(|name| kafka.unique(name));
        for topic in [&input, &output, &letters] {
            kafka.create(topic, 1)?;
        }
        kafka.limit_batches(&letters, 1000)?;
        let good = json!({ "id": 1 }).to_string();
        kafka.produce(&input, [good.clone(), "x".repeat(2000)])?;
        let source = format!("{BOUNDED}, 'dead-letter.table' = 'd'");
        let job = cluster.submit(&format!(
            "{OFTEN} {} {} {} INSERT INTO o SELECT id FROM i;",
            table(&kafka.broker, "d (record_value STRING)", &letters, EXACT),
            table(&kafka.broker, "i (id BIGINT)", &input, &source),
            table(&kafka.broker, "o (id BIGINT)", &output, EXACT)
        ))?;
        wait::until_true("a standstill", LATER, || {
            let details = cluster.cli(&["job", &job.0, "--output", "json"])?.stdout;
            let standstill = serde_json::from_str::<Value>(&details)?["standstill"].to_string();
            Ok(standstill.contains("dead-letter table 'd'") && standstill.contains("max.message.bytes"))
        })?;
        kafka.limit_batches(&letters, 100_000)?;
        cluster.wait_state(&job, "FINISHED", LATER)?;
        assert_eq!(kafka.wait_values(&output, 1)?, [good]);
        let letter = json!({ "record_value": "x".repeat(2000) }).to_string();
        assert_eq!(kafka.wait_values(&letters, 1)?, [letter]);
        Ok(())
    });
}
