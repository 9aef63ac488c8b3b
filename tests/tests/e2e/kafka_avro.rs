//! Confluent's serializer writes nested records in two versions of a schema. A job copies them in each kind of Avro while
//! the registry stumbles, and Confluent's deserializer and fastavro find the same records.
//!
//! Runs where `test_kit::kafka` finds a broker, and a Python with `confluent-kafka[avro]`.

use anyhow::Result;
use std::process::Command;
use test_kit::binary;
use test_kit::cluster::{Cluster, Options};
use test_kit::kafka::Kafka;
use test_kit::registry::Registry;
use test_kit::wait::LATER;

const COLUMNS: &str =
    "id BIGINT NOT NULL, state STRING, placed TIMESTAMP(3), buyer ROW<city STRING, born DATE>,
    items ARRAY<ROW<sku STRING, price DECIMAL(8, 2)>>, flags MAP<STRING, BOOLEAN>, note STRING";

#[test]
#[ignore = "needs Kafka"]
fn kafka_avro_records_of_confluents_client_come_back_the_same() -> Result<()> {
    let kafka = Kafka::shared()?;
    let registry = Registry::start(0)?;
    registry.require("Basic YWRhOnNlc2FtZQ==");
    let (broker, url, topic) = (&kafka.broker, registry.url(), kafka.unique("orders"));
    let confluent = |command: &str| {
        let mut python = Command::new(std::env::var("HOLDFAST_PYTHON")?);
        python.args(["-c", include_str!("kafka_avro.py"), command, broker, url, &topic]);
        binary::run_command(python, format!("kafka_avro.py {command}"), LATER)?.expect_code(0)
    };
    let table = |name: &str, topic: &str, options: &str| {
        kafka.create(topic, 1)?;
        anyhow::Ok(format!(
            "CREATE TABLE {name} ({COLUMNS}) WITH ('connector' = 'kafka', 'topic' = '{topic}',
             'properties.bootstrap.servers' = '{broker}', {options});"
        ))
    };
    let framed = |prefix: &str| {
        format!(
            "'{prefix}format' = 'avro-confluent', '{prefix}avro-confluent.url' = '{url}',
             '{prefix}avro-confluent.basic-auth.user-info' = 'ada:sesame'"
        )
    };
    let whole = "'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'";
    let mut tables = table("orders", &topic, &format!("{}, {whole}", framed("")))?;
    let mut inserts = String::new();
    let keyed = format!("'key.fields' = 'id', {}, {}", framed("key."), framed("value."));
    for (name, options) in [
        ("framed", keyed.as_str()),
        ("plain", "'format' = 'avro'"),
        ("textual", "'format' = 'avro', 'avro.encoding' = 'json'"),
    ] {
        tables += &table(name, &format!("{topic}-{name}"), options)?;
        inserts += &format!("INSERT INTO {name} SELECT * FROM orders;");
    }
    confluent("write")?;

    let small = Options::sized(1, 1);
    let mut cluster = Cluster::start("kafka_avro", small)?;
    registry.fail_next(8);
    let job = cluster.submit(&format!(
        "SET 'restart-strategy.type' = 'none'; {tables} EXECUTE STATEMENT SET BEGIN {inserts} END;"
    ))?;
    cluster.wait_state(&job, "FINISHED", LATER)?;
    confluent("read")?;
    cluster.down()
}
