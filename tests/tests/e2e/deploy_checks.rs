//! The check of a dry run on real servers: it finds what is misspelt, and leaves the servers and running jobs as they were.

use crate::deploy::{dry_run, expect_findings};
use crate::kafka::{EARLIEST, EXACT, OFTEN, story, table};
use anyhow::{Result, ensure};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::redis::{PASSWORD, RedisServer};
use test_kit::s3::Bucket;
use test_kit::store::Store;

#[test]
#[ignore = "needs Kafka"]
fn kafka_check_creates_no_topic_and_fences_no_running_job() {
    story("kafka-check", |kafka, cluster| {
        let [input, output, absent] = ["in", "out", "absent"].map(|name| kafka.unique(name));
        kafka.create(&input, 1)?;
        kafka.create(&output, 1)?;
        let script = |from: &str, to: &str| {
            format!(
                "{OFTEN} {} {} INSERT INTO o SELECT id FROM i;",
                table(&kafka.broker, "i (id BIGINT)", from, EARLIEST),
                table(&kafka.broker, "o (id BIGINT)", to, EXACT)
            )
        };
        // The second check would find a topic that the first one has created.
        for _ in 0..2 {
            let found = dry_run(cluster, &script(&absent, &absent), 2)?;
            expect_findings(&found, &[("i error", "has no topic"), ("o ", "has no topic")])?;
        }
        let running = format!("SET 'pipeline.name' = 'checked'; {}", script(&input, &output));
        let job = cluster.submit_running(&running)?;
        kafka.produce(&input, [r#"{"id": 1}"#])?;
        expect_findings(&dry_run(cluster, &running, 0)?, &[("i ok", ""), ("o ok", "")])?;
        kafka.produce(&input, [r#"{"id": 2}"#])?;
        kafka.wait_values(&output, 2)?;
        ensure!(cluster.job(&job)?.restarts == 0);
        Ok(())
    });
}

#[test]
#[ignore = "needs Kafka"]
fn apply_fails_while_a_job_waits_for_its_topic() {
    story("kafka-start", |kafka, cluster| {
        let topic = kafka.unique("late");
        let script = format!(
            "SET 'pipeline.name' = 'late'; {OFTEN} {}
             CREATE TABLE o (id BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT id FROM i;",
            table(&kafka.broker, "i (id BIGINT)", &topic, EARLIEST)
        );
        std::fs::write(cluster.home().join("late.sql"), script)?;
        // The job completes checkpoints meanwhile.
        for action in ["late created", "late unchanged"] {
            let said = cluster.cli(&["apply", "late.sql"])?.expect_code(1)?;
            said.expect_text(action)?;
            said.expect_text("table 'i': Kafka has no topic")?;
        }
        kafka.create(&topic, 1)?;
        cluster.cli(&["apply", "late.sql"])?.expect_code(0)?;
        Ok(())
    });
}

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn cdc_and_jdbc_checks_name_each_mistake_and_create_no_slot() -> Result<()> {
    let cluster = Cluster::start("cdc-check", Options::sized(1, 1))?;
    for product in [Product::Postgres, Product::MariaDb] {
        let server = Server::start_logging(product, test_kit::ports::free_port()?)?;
        server.sql(
            "CREATE TABLE items (id int PRIMARY KEY, n int); CREATE TABLE copies (id int PRIMARY KEY, n int)",
        )?;
        server.sql(server.either("ALTER TABLE items REPLICA IDENTITY FULL", "SELECT 1"))?;
        let connector = server.either(
            "'postgres-cdc', 'schema-name' = 'public', 'slot.name' = 's'",
            "'mysql-cdc'",
        );
        let script = |columns: &str, source: &str, sink: &str| {
            let login = "'username' = 'shop', 'password' = 'shop'";
            let jdbc = format!(
                "'connector' = 'jdbc', 'url' = '{}', {login}, 'table-name' = '{sink}'",
                server.url()
            );
            format!(
                "CREATE TABLE log (id INT PRIMARY KEY NOT ENFORCED, {columns}) WITH ('connector' = {connector},
                   'hostname' = '127.0.0.1', 'port' = '{}', {login}, 'database-name' = 'shop', 'table-name' = '{source}');
                 CREATE TABLE scan (id INT, {columns}) WITH ({jdbc});
                 CREATE TABLE sink (id INT PRIMARY KEY NOT ENFORCED, {columns}) WITH ({jdbc});
                 INSERT INTO sink SELECT * FROM log UNION ALL SELECT * FROM scan ON CONFLICT DO DEDUPLICATE;",
                server.port
            )
        };
        let found = dry_run(&cluster, &script("n INT", "items", "copies"), 0)?;
        expect_findings(&found, &[("log ok", ""), ("scan ok", ""), ("sink ok", "")])?;
        let found = dry_run(&cluster, &script("n INT", "itmes", "cpoies"), 2)?;
        expect_findings(
            &found,
            &[
                ("log error", "itmes"),
                ("scan error", "cpoies"),
                ("sink error", "cpoies"),
            ],
        )?;
        let found = dry_run(&cluster, &script("apples INT, pears INT", "items", "copies"), 2)?;
        let tables = ["log error", "scan error", "sink error"].into_iter();
        expect_findings(
            &found,
            &Vec::from_iter(tables.flat_map(|table| [(table, "apples"), (table, "pears")])),
        )?;
        if product == Product::Postgres {
            let left = server
                .sql("SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication")?;
            ensure!(left.trim().is_empty(), "the check has left {left}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn redis_check_tries_the_login() -> Result<()> {
    let cluster = Cluster::start("redis-check", Options::sized(1, 1))?;
    let server = RedisServer::start("")?;
    for (password, code, expected) in [(PASSWORD, 0, ("o ok", "")), ("wrong", 2, ("o error", "password"))] {
        let script = format!(
            "CREATE TABLE o (k STRING, v STRING) WITH ('connector' = 'redis', 'command' = 'set', 'redis-mode' = 'single',
               'host' = '127.0.0.1', 'port' = '{}', 'password' = '{password}');
             INSERT INTO o VALUES ('k', 'v');",
            server.port
        );
        expect_findings(&dry_run(&cluster, &script, code)?, &[expected])?;
    }
    ensure!(server.call("DBSIZE")?.trim() == "0");
    Ok(())
}

#[test]
#[ignore = "needs an S3 server"]
fn s3_check_finds_a_misspelt_bucket_and_prefix() -> Result<()> {
    let bucket = Bucket::new()?;
    let cluster = Cluster::start("s3-check", bucket.as_storage(Options::sized(1, 1)))?;
    bucket.put("in/a.csv", b"1\n")?;
    let name = &bucket.name;
    let script = |from: String, to: String| {
        format!(
            "CREATE TABLE i (n INT) WITH ('connector' = 'filesystem', 'path' = 's3://{from}', 'format' = 'csv');
             CREATE TABLE o (n INT) WITH ('connector' = 'filesystem', 'path' = 's3://{to}', 'format' = 'csv');
             INSERT INTO o SELECT n FROM i;"
        )
    };
    let found = dry_run(&cluster, &script(format!("{name}/in"), format!("{name}/out")), 0)?;
    expect_findings(&found, &[("i ok", ""), ("o ok", "")])?;
    ensure!(bucket.list("out/")?.is_empty());
    let found = dry_run(&cluster, &script(format!("{name}/ni"), format!("{name}x/out")), 2)?;
    expect_findings(
        &found,
        &[("i error", "no such file"), ("o error", &format!("{name}x"))],
    )
}
