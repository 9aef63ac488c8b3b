//! Scripts read and write real PostgreSQL and MariaDB servers, also while the servers and the worker are killed. The
//! servers' own clients judge.

use anyhow::{Context, Result, ensure};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::wait::{self, LATER};

fn start(name: &str, server: fn(Product) -> Result<Server>) -> Result<(Cluster, [Server; 2])> {
    let servers = [server(Product::Postgres)?, server(Product::MariaDb)?];
    Ok((Cluster::start(name, Options::sized(1, 1).slots(4))?, servers))
}

fn table(server: &Server, name: &str, columns: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'jdbc', 'url' = '{}', 'table-name' = '{}.{name}',
         'username' = 'shop', 'password' = 'shop' {more});",
        server.url(),
        server.either("Public", &server.database)
    )
}

/// The type in the script, the type in the database, a value there, and a test of `#`, the value as the script sees it.
type Case = [&'static str; 4];

#[rustfmt::skip]
const BOTH: &[Case] = &[
    ["BOOLEAN", "boolean", "true", "#"],
    ["TINYINT", "smallint", "-128", "# = -128"],
    ["SMALLINT", "smallint", "32767", "# = 32767"],
    ["INT", "bigint", "-7", "# = -7"],
    ["INT", "decimal(6, 2)", "12", "# = 12"],
    ["BIGINT", "bigint", "9223372036854775807", "# = 9223372036854775807"],
    ["BIGINT", "varchar(9)", "'42'", "# = 42"],
    ["FLOAT", "float4", "16777215", "CAST(# AS INT) = 16777215"],
    ["DOUBLE", "float8", "1.2345678901234567e-300", "# = 1.2345678901234567e-300"],
    ["DOUBLE", "int", "3", "# = 3"],
    ["DECIMAL(38, 10)", "decimal(38, 10)", "-1234567890123456789012345678.0123456789", "CAST(# AS STRING) = '-1234567890123456789012345678.0123456789'"],
    ["STRING", "text", "'it''s \"ü\" 🦀 ?, $1); --'", "# = 'it''s \"ü\" 🦀 ?, $1); --'"],
    ["VARCHAR(3)", "varchar(3)", "''", "# = ''"],
    ["STRING", "uuid", "'123e4567-e89b-12d3-a456-426614174000'", "# LIKE '123e4567-%'"],
    ["DATE", "date", "'1969-12-31'", "# = DATE '1969-12-31'"],
    ["TIME(3)", "time(3)", "'23:59:58.125'", "# = TIME '23:59:58.125'"],
    ["TIMESTAMP(3)", "timestamp(3) NULL", "'2024-02-29 01:02:03.456'", "# IS NOT NULL"],
];

#[rustfmt::skip]
const POSTGRES: &[Case] = &[
    ["BYTES", "bytea", r"'\x00ff275c'", "# IS NOT NULL"],
    ["DOUBLE", "float8", "'-Infinity'", "# < -1e308"],
    ["STRING", "jsonb", r#"'{"a": "\\"}'"#, "CHAR_LENGTH(#) = 11"],
    ["STRING", "mood", "'glad'", "# = 'glad'"],
    ["TIMESTAMP", "timestamp", "'1960-01-02 03:04:05.678901'", "# = TIMESTAMP '1960-01-02 03:04:05.678901'"],
    ["TIMESTAMP(3)", "timestamptz", "'2024-01-01 02:00:00+02'", "# = TIMESTAMP '2024-01-01 00:00:00'"],
    ["TIMESTAMP_LTZ(3)", "timestamptz", "'1970-01-01 09:00:01.5'", "# = TO_TIMESTAMP_LTZ(1500, 3)"],
    ["ARRAY<STRING>", "text[]", r#"ARRAY['a,"}\', NULL, 'NULL', '']"#, "#[2] IS NULL AND #[3] = 'NULL'"],
    ["ARRAY<ARRAY<INT>>", "bigint[][]", "'{{1,2},{3,NULL}}'", "#[2][1] = 3"],
    ["ARRAY<BYTES>", "bytea[]", r"ARRAY['\x00ff'::bytea]", "CARDINALITY(#) = 1"],
    ["ARRAY<BOOLEAN>", "boolean[]", "'{}'", "CARDINALITY(#) = 0"],
];

#[rustfmt::skip]
const MARIADB: &[Case] = &[
    ["BYTES", "blob", "x'00ff275c'", "# IS NOT NULL"],
    ["BOOLEAN", "bit(1)", "0", "NOT #"],
    ["TINYINT", "tinyint(1)", "5", "# = 5"],
    ["BIGINT", "int unsigned", "4294967295", "# = 4294967295"],
    ["DECIMAL(20, 0)", "bigint unsigned", "18446744073709551615", "CAST(# AS STRING) = '18446744073709551615'"],
    ["INT", "year", "2024", "# = 2024"],
    ["STRING", "json", r#"'{"a": "\\\\"}'"#, "CHAR_LENGTH(#) = 11"],
    ["STRING", "enum('sad', 'glad')", "'glad'", "# = 'glad'"],
    ["STRING", "text CHARACTER SET latin1", "'é'", "# = 'é'"],
    ["TIMESTAMP", "datetime(6)", "'1960-01-02 03:04:05.678901'", "# = TIMESTAMP '1960-01-02 03:04:05.678901'"],
    ["TIMESTAMP_LTZ(3)", "timestamp(3) NULL", "'1970-01-01 09:00:01.5'", "# = TO_TIMESTAMP_LTZ(1500, 3)"],
];

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_carries_all_types_both_ways() -> Result<()> {
    let (mut cluster, servers) = start("jdbc-types", Server::shared)?;
    servers[0].sql("CREATE TYPE mood AS ENUM ('sad', 'glad')")?;
    for server in &servers {
        let cases = [BOTH, server.either(POSTGRES, MARIADB)].concat();
        let each = |text: fn(String, &Case) -> String| -> String {
            cases
                .iter()
                .enumerate()
                .map(|(at, case)| text(format!("Col{at}"), case))
                .collect()
        };
        let stored = each(|name, case| format!(", {name} {}", case[1]));
        let values = each(|_, case| format!(", {}", case[2]));
        server.sql(&format!(
            "CREATE TABLE given (id int {stored}); CREATE TABLE copied (id int PRIMARY KEY {stored}, misread text);
             INSERT INTO given VALUES (1 {values}); INSERT INTO given (id) VALUES (2)"
        ))?;
        let declared = each(|name, case| format!(", {name} {}", case[0]));
        let names = each(|name, _| format!(", {name}"));
        let misread = each(|name, case| {
            format!(
                ", CASE WHEN {} THEN '' ELSE '{name}' END",
                case[3].replace('#', &name)
            )
        });
        let asked = "(SELECT id AS k, PROCTIME() AS p FROM given) AS s JOIN given FOR SYSTEM_TIME AS OF s.p ON k = id";
        for from in ["given", asked] {
            server.sql("DELETE FROM copied; INSERT INTO copied (id) VALUES (1)")?;
            // The database has no column `unread`, so fetching it would fail.
            let job = cluster.submit(&format!(
            "SET 'restart-strategy.type' = 'none'; {} {} INSERT INTO copied SELECT id {names}, CONCAT('' {misread}) FROM {from};",
            table(server, "given", &format!("id INT NOT NULL, unread INT {declared}"), ""),
            table(server, "copied", &format!("id INT {declared}, misread STRING, PRIMARY KEY (id) NOT ENFORCED"), ""),
        ))?;
            cluster.wait_state(&job, "FINISHED", LATER)?;
            assert_eq!(
                server.sql("SELECT misread FROM copied WHERE id = 1")?,
                "",
                "{:?}",
                server.product
            );
            let same = format!("SELECT id {names} FROM given INTERSECT SELECT id {names} FROM copied");
            assert_eq!(
                server.sql(&format!("SELECT COUNT(*) FROM ({same}) AS same"))?,
                "2",
                "{:?}",
                server.product
            );
        }
    }
    cluster.down()
}

fn count(server: &Server, table: &str) -> Result<u64> {
    Ok(server.sql(&format!("SELECT COUNT(*) FROM {table}"))?.parse()?)
}

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_loses_no_row_when_servers_and_workers_die() -> Result<()> {
    let (mut cluster, servers) = start("jdbc-kills", Server::start)?;
    for mut server in servers {
        server.sql(
            "CREATE TABLE keyed (id bigint PRIMARY KEY, twice bigint); CREATE TABLE plain (id bigint)",
        )?;
        let job = cluster.submit_running(&format!(
            "SET 'execution.checkpointing.interval' = '300 ms'; SET 'parallelism.default' = '2';
             CREATE TABLE n (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
             'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '100000000'); {} {}
             EXECUTE STATEMENT SET BEGIN INSERT INTO keyed SELECT id, 2 * id FROM n; INSERT INTO plain SELECT id FROM n; END;",
            table(&server, "keyed", "id BIGINT, twice BIGINT, PRIMARY KEY (id) NOT ENFORCED", ""),
            table(&server, "plain", "id BIGINT", ", 'sink.buffer-flush.max-rows' = '0', 'sink.buffer-flush.interval' = '0'"),
        ))?;
        for _ in 0..2 {
            cluster.wait_checkpoints(&job, 2)?;
            server.kill_9()?;
            server.restart()?;
        }
        cluster.wait_checkpoints(&job, 2)?;
        ensure!(cluster.job(&job)?.restarts == 0, "{}", cluster.exceptions(&job)?);
        let worker = cluster.workers()?.remove(0);
        cluster.kill_9(&worker)?;
        cluster.wait_restarted(&worker)?;
        // Every number up to well behind the last fault must arrive.
        let last = server.sql("SELECT MAX(id) FROM keyed")?.parse::<u64>()? + 2000;
        wait::until_true("all rows", LATER, || {
            std::thread::sleep(std::time::Duration::from_millis(200));
            let keyed = count(&server, &format!("keyed WHERE id <= {last} AND twice = 2 * id"))?;
            let plain = count(
                &server,
                &format!("(SELECT DISTINCT id FROM plain WHERE id <= {last}) AS ids"),
            )?;
            ensure!((keyed, plain) == (last, last), "{keyed} and {plain} of {last}");
            Ok(true)
        })?;
        cluster.cancel(&job)?;
        let repeated = count(&server, &format!("plain WHERE id <= {last}"))? - last;
        println!(
            "    {:?}: {last} rows, exact by key, {repeated} repeated without one",
            server.product
        );
    }
    cluster.down()
}

/// Five rows, of which the third has a NUL and the fourth is too long for the database's table.
fn script_with_bad_rows(cluster: &Cluster, server: &Server, options: &str, line: &str) -> Result<String> {
    let input = cluster.out("in.json");
    let lines = ["a", "b", r"c\u0000d", "lengthy", "e"].iter().zip(1..);
    let lines: Vec<_> = lines
        .map(|(line, n)| format!(r#"{{"n": {n}, "line": "{line}"}}"#))
        .collect();
    std::fs::create_dir_all(input.parent().context("no directory")?)?;
    std::fs::write(&input, lines.join("\n"))?;
    Ok(format!(
        "CREATE TABLE t (n INT, line STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json'); {} {}
         INSERT INTO log SELECT n, {line} FROM t;",
        input.display(),
        table(server, "letters", "origin STRING, reason STRING, record_value STRING", ""),
        table(server, "log", "n INT, line STRING", options),
    ))
}

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_rejected_rows_are_dead_lettered_or_stop_the_job() -> Result<()> {
    let (mut cluster, [server, _]) = start("jdbc-rejected", Server::shared)?;
    server.sql("CREATE TABLE log (n int, line varchar(5)); CREATE TABLE letters (origin text, reason text, record_value text)")?;
    let job = cluster.submit(&script_with_bad_rows(
        &cluster,
        &server,
        ", 'dead-letter.table' = 'letters'",
        "line",
    )?)?;
    cluster.wait_state(&job, "FINISHED", LATER)?;
    assert_eq!(server.sql("SELECT line FROM log ORDER BY n")?, "a\nb\ne");
    assert_eq!(
        server.sql("SELECT record_value FROM letters ORDER BY 1")?,
        [r#"{"n":3,"line":"c\u0000d"}"#, r#"{"n":4,"line":"lengthy"}"#].join("\n")
    );

    // The second job follows the advice for the NUL, and stands still at the long row until the column is wider.
    let reason = server.sql("SELECT reason FROM letters WHERE reason LIKE '%NUL%'")?;
    let advice = reason
        .split("; ")
        .find_map(|part| part.strip_suffix(" removes it"));
    server.sql("DELETE FROM log")?;
    let job = cluster.submit(&script_with_bad_rows(
        &cluster,
        &server,
        "",
        advice.context("no advice")?,
    )?)?;
    wait::until_true("a standstill", LATER, || {
        let details = cluster.rest().get(&format!("/v1/jobs/{}", job.0), LATER)?;
        Ok(details["standstill"].to_string().contains("column 'line'"))
    })?;
    server.sql("ALTER TABLE log ALTER line TYPE text")?;
    cluster.wait_state(&job, "FINISHED", LATER)?;
    assert_eq!(
        server.sql("SELECT DISTINCT line FROM log ORDER BY 1")?,
        "a\nb\ncd\ne\nlengthy"
    );
    // One failed attempt repeats the rows before the rejected one.
    ensure!(
        count(&server, "log")? <= 8,
        "{}",
        server.sql("SELECT * FROM log")?
    );
    cluster.down()
}
