//! A job follows MariaDB's unlogged cascades in its state and in plain copies, without reading a table again.

use super::{options, sorted_rows, start, start_writes, stop_writes};
use anyhow::{Result, ensure};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::wait::{self, LATER};

const TABLES: &str = "CREATE TABLE halt (id int); CREATE TABLE carts (id int PRIMARY KEY);
    CREATE TABLE items (id int PRIMARY KEY, cart int, FOREIGN KEY (cart)
      REFERENCES carts (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE notes (id int PRIMARY KEY, cart int, FOREIGN KEY (cart)
      REFERENCES carts (id) ON DELETE SET NULL ON UPDATE SET NULL);
    CREATE TABLE users (id int PRIMARY KEY);
    CREATE TABLE profiles (id int PRIMARY KEY, n int, FOREIGN KEY (id)
      REFERENCES users (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE photos (id int, n int, PRIMARY KEY (id, n),
      FOREIGN KEY (id) REFERENCES profiles (id) ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO carts SELECT seq FROM seq_0_to_19; INSERT INTO items SELECT seq, seq % 19 FROM seq_0_to_499;
    INSERT INTO notes SELECT * FROM items; INSERT INTO users SELECT seq FROM seq_1_to_5;
    INSERT INTO profiles SELECT id, 0 FROM users WHERE id < 5; INSERT INTO photos SELECT id, seq FROM profiles, seq_1_to_3";

/// It also creates parents again, and gives their keys to others.
const CHURN: &str = "DELIMITER //\nCREATE PROCEDURE churn() BEGIN DECLARE a, b int;
    WHILE NOT EXISTS (SELECT 1 FROM halt) DO SET a = RAND() * 30, b = RAND() * 500; START TRANSACTION;
    IF b % 10 = 0 THEN DELETE FROM carts WHERE id = a; END IF;
    IF b % 100 = 1 THEN UPDATE IGNORE carts SET id = (a + b) % 30 WHERE id = a; END IF;
    INSERT IGNORE INTO carts VALUES (a); REPLACE INTO items VALUES (b, a), (500 - b, a); REPLACE INTO notes VALUES (b, a);
    COMMIT; DO SLEEP(0.02); END WHILE; END //";

const CHILD: &str = "id INT, cart INT, PRIMARY KEY (id)";
/// Each is a name, the columns of its table in the sink, and the query that fills that.
const COPIES: [(&str, &str, &str); 5] = [
    ("items", CHILD, "SELECT * FROM items"),
    ("notes", CHILD, "SELECT * FROM notes"),
    (
        "profiles",
        "id INT, n INT, PRIMARY KEY (id)",
        "SELECT * FROM profiles",
    ),
    (
        "photos",
        "id INT, n INT, PRIMARY KEY (id, n)",
        "SELECT * FROM photos",
    ),
    (
        "totals",
        "cart INT, n BIGINT, PRIMARY KEY (cart)",
        "SELECT cart, SUM(id) FROM items GROUP BY cart",
    ),
];

fn script(source: &Server, sink: &Server) -> String {
    let mut script =
        "SET 'parallelism.default' = '2'; SET 'execution.checkpointing.interval' = '200 ms';".to_owned();
    let mut inserts = String::new();
    for (name, columns, query) in COPIES {
        let options = options(source, name).into_iter();
        let options: String = options
            .map(|(key, value)| format!(", '{key}' = '{value}'"))
            .collect();
        script += &format!(
            "CREATE TABLE {name} ({columns} NOT ENFORCED) WITH ('connector' = 'mysql-cdc' {options});
             CREATE TABLE {name}_copy ({columns} NOT ENFORCED) WITH ('connector' = 'jdbc', 'url' = '{}',
             'table-name' = 'cascaded_{name}', 'username' = 'shop', 'password' = 'shop');",
            sink.url()
        );
        inserts += &format!("INSERT INTO {name}_copy {query};");
    }
    format!("{script} EXECUTE STATEMENT SET BEGIN {inserts} END;")
}

fn await_copies(source: &Server, sink: &Server) -> Result<()> {
    for (name, _, query) in COPIES {
        // The two clients print NULL differently.
        let select = |table: &str| match name {
            "notes" => format!("SELECT id, COALESCE(cart, -1) FROM {table}"),
            _ => format!("SELECT * FROM {table}"),
        };
        let expected = sorted_rows(source, &select(&format!("({query}) AS result")))?;
        let copy = select(&format!("cascaded_{name}"));
        wait::until(format!("{name} to equal its source"), LATER, || {
            let copied = sorted_rows(sink, &copy)?;
            let wrong = copied.iter().find(|row| !expected.contains(row));
            ensure!(
                copied == expected,
                "{} rows for {}: {wrong:?}",
                copied.len(),
                expected.len()
            );
            Ok(Some(()))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs MariaDB and PostgreSQL"]
fn cdc_copy_equals_mariadb_after_cascades() -> Result<()> {
    let mut cluster = Cluster::start("cascades", Options::sized(1, 2).slots(1))?;
    let (source, sink) = (start(Product::MariaDb)?, Server::shared(Product::Postgres)?);
    source.sql(TABLES)?;
    source.sql(CHURN)?;
    for (name, columns, _) in COPIES {
        sink.sql(&format!("CREATE TABLE cascaded_{name} ({columns})"))?;
    }
    let job = cluster.submit(&script(&source, &sink))?;
    await_copies(&source, &sink)?;
    source.sql(
        "DELETE FROM carts WHERE id IN (1, 2, 19); DELETE FROM users WHERE id IN (1, 5); UPDATE users SET id = 1 WHERE id = 2;
         INSERT INTO items VALUES (600, 3); DELETE FROM carts WHERE id = 3; BEGIN; UPDATE carts SET id = 1 WHERE id = 4;
         UPDATE carts SET id = 4 WHERE id = 5; UPDATE carts SET id = 5 WHERE id = 1; COMMIT",
    )?;
    await_copies(&source, &sink)?;
    // The job still knows the keys that it has written.
    source.sql("TRUNCATE items; INSERT INTO items VALUES (1, 4)")?;
    await_copies(&source, &sink)?;
    let writer = start_writes(&source)?;
    let outcome = || -> Result<()> {
        cluster.wait_checkpoints(&job, 10)?;
        let worker = cluster.workers()?.remove(0);
        cluster.kill_9(&worker)?;
        cluster.wait_restarted(&worker)?;
        cluster.wait_checkpoints(&job, 5).map(drop)
    };
    let outcome = outcome();
    stop_writes(&source, writer)?;
    outcome?;
    await_copies(&source, &sink)?;
    let details = cluster.rest().get(&format!("/v1/jobs/{}", job.0), LATER)?;
    ensure!(
        !details.to_string().contains("reading a snapshot again"),
        "{details}"
    );
    cluster.down()
}
