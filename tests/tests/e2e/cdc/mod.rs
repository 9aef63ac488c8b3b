//! Change data capture from real PostgreSQL, MariaDB and MySQL servers. The servers' own clients judge.

mod audits;
mod binlog;
mod binlog_history;
mod capture;
mod cascades;
mod gaps;
mod jobs;
mod lag;
mod postgres;
mod readers;
mod resnapshots;
mod undone;
mod unlogged;
mod visibility;

use anyhow::{Result, ensure};
use std::process::Child;
use test_kit::database::{Product, Server};

fn start(product: Product) -> Result<Server> {
    Server::start_logging(product, test_kit::ports::free_port()?)
}

fn options(server: &Server, table: &str) -> Vec<(String, String)> {
    let port = server.port.to_string();
    let mut options = vec![
        ("hostname", "127.0.0.1"),
        ("port", port.as_str()),
        ("username", "shop"),
        ("password", "shop"),
        ("database-name", "shop"),
        ("table-name", table),
    ];
    options.extend(server.either(Some(("schema-name", "public")), None));
    options
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Creates `items` with a numeric key, `words` with a key whose order only the server knows, and `notes` without a key.
fn create_random_tables(server: &Server, rows: usize) -> Result<()> {
    let collation = server.either("COLLATE \"und-x-icu\"", "COLLATE utf8mb4_general_ci");
    let word = |n: &str| format!("CONCAT(SUBSTR('aBcDéF', 1 + MOD({n}, 6), 1), {n})");
    let values: Vec<_> = (0..rows).map(|n| format!("({n}, 0)")).collect();
    server.sql(&format!(
        "CREATE TABLE items (id int PRIMARY KEY, n int); CREATE TABLE notes (id int, n int); CREATE TABLE halt (id int);
         CREATE TABLE words (word varchar(20) {collation}, id int, n int, PRIMARY KEY (word, id));
         INSERT INTO items VALUES {}; INSERT INTO words SELECT {}, MOD(id, 3), 0 FROM items;
         INSERT INTO notes SELECT MOD(id, 500), 0 FROM items",
        values.join(", "),
        word("id")
    ))?;
    let (at, to) = (word("a"), word("b"));
    let mut writes = format!(
        "UPDATE items SET n = n + 1 WHERE id BETWEEN a AND a + 9; DELETE FROM items WHERE id = b;
         UPDATE items SET id = b WHERE id = a; DELETE FROM items WHERE id = a + 1; INSERT INTO items VALUES (a + 1, b);
         UPDATE words SET n = n + 1 WHERE word = {at}; DELETE FROM words WHERE word = {to};
         UPDATE words SET word = {to} WHERE word = {at}; INSERT INTO words VALUES ({at}, 7, a);"
    );
    // MySQL's snapshot of a table without a key needs a pause in its writes.
    writes += "IF MOD(a, 20) = 0 THEN UPDATE notes SET n = n + 1 WHERE id = MOD(b, 500); \
               INSERT INTO notes VALUES (a, b); END IF;";
    server.sql(&match server.product {
        Product::Postgres => format!(
            "ALTER TABLE items REPLICA IDENTITY FULL; ALTER TABLE words REPLICA IDENTITY FULL;
             ALTER TABLE notes REPLICA IDENTITY FULL;
             CREATE PROCEDURE churn() LANGUAGE plpgsql AS $$ DECLARE a int; b int; BEGIN
             WHILE NOT EXISTS (SELECT FROM halt) LOOP a := random() * {rows}; b := random() * {rows}; {writes}
             IF MOD(b, 10) = 0 THEN ROLLBACK; ELSE COMMIT; END IF; PERFORM pg_sleep(0.005); END LOOP; END $$"
        ),
        _ => format!(
            "DELIMITER //\nCREATE PROCEDURE churn() BEGIN DECLARE a, b int;
             WHILE NOT EXISTS (SELECT 1 FROM halt) DO SET a = RAND() * {rows}, b = RAND() * {rows}; START TRANSACTION; {writes}
             IF MOD(b, 10) = 0 THEN ROLLBACK; ELSE COMMIT; END IF; DO SLEEP(0.005); END WHILE; END //"
        ),
    })?;
    Ok(())
}

fn start_writes(server: &Server) -> Result<Child> {
    server.start_sql("CALL churn()")
}

fn stop_writes(server: &Server, mut writer: Child) -> Result<()> {
    server.sql("INSERT INTO halt VALUES (1)")?;
    ensure!(writer.wait()?.success(), "the writer failed");
    Ok(())
}

fn sorted_rows(server: &Server, query: &str) -> Result<Vec<String>> {
    let mut rows: Vec<_> = server.sql(query)?.lines().map(str::to_owned).collect();
    rows.sort();
    Ok(rows)
}
