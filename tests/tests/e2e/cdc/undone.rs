//! Changes of PostgreSQL's catalog that are undone before the job looks at it again.

use super::capture::{Capture, table};
use super::readers::{ID_AND_N, create};
use super::unlogged::while_stopped;
use anyhow::{Context, Result};
use arrow::datatypes::DataType::{Int32, Utf8};
use holdfast_dataflow::graph::TableSpec;
use test_kit::database::Server;

pub fn catalog_changes(server: &mut Server) -> Result<()> {
    // What the publication has, the statements, and the cause of the stop. `@` names a schema and its publication.
    let cases = [
        (
            "TABLE @.t",
            "ALTER PUBLICATION @ SET (publish = 'insert'); DELETE FROM @.t;
             ALTER PUBLICATION @ SET (publish = 'insert, update, delete, truncate')",
            Some("by ALTER PUBLICATION"),
        ),
        (
            "TABLE @.t",
            "ALTER PUBLICATION @ SET TABLE @.t WHERE (id > 1); DELETE FROM @.t; ALTER PUBLICATION @ SET TABLE @.t",
            Some("removed from the publication and added again"),
        ),
        ("TABLE @.t", "ALTER TABLE @.t RENAME TO u; DELETE FROM @.u; ALTER TABLE @.u RENAME TO t", Some("while it was renamed")),
        (
            "TABLE @.t",
            "ALTER TABLE @.t RENAME v TO w; INSERT INTO @.t VALUES (2, 'a'); ALTER TABLE @.t RENAME w TO v",
            Some("column 'v' was renamed"),
        ),
        (
            "TABLE @.t",
            "ALTER TABLE @.t REPLICA IDENTITY DEFAULT; DELETE FROM @.t; ALTER TABLE @.t REPLICA IDENTITY FULL",
            Some("REPLICA IDENTITY"),
        ),
        (
            "TABLE @.t",
            "ALTER TYPE @.e RENAME VALUE 'a' TO 'b'; DELETE FROM @.t; ALTER TYPE @.e RENAME VALUE 'b' TO 'a'",
            Some("renamed by ALTER TYPE"),
        ),
        (
            "TABLES IN SCHEMA @",
            "ALTER TABLE @.t SET SCHEMA public; DELETE FROM t; ALTER TABLE t SET SCHEMA @",
            Some("removed from the publication and added again"),
        ),
        (
            "TABLES IN SCHEMA @",
            "ALTER TABLE @.t SET UNLOGGED; UPDATE @.t SET id = 2; ALTER TABLE @.t SET LOGGED",
            Some("UNLOGGED for a time"),
        ),
        (
            "TABLES IN SCHEMA @",
            "ALTER TABLE @.t RENAME TO u; CREATE TABLE @.t AS TABLE @.u; DROP TABLE @.t; ALTER TABLE @.u RENAME TO t",
            Some("was dropped"),
        ),
        (
            "TABLES IN SCHEMA @",
            "ALTER TYPE @.e ADD VALUE 'b' BEFORE 'a'; UPDATE @.t SET v = 'b'; VACUUM FULL @.t; ALTER TABLE @.t RENAME TO u;
             ALTER TABLE @.u RENAME TO t; CREATE TABLE @_other (id int); ALTER PUBLICATION @ ADD TABLE @_other",
            None,
        ),
    ];
    // Only a superuser publishes a schema.
    server.as_root("GRANT root TO shop")?;
    for (index, (published, statements, cause)) in cases.into_iter().enumerate() {
        let name = format!("undone{index}");
        server.sql(
            &format!(
            "CREATE SCHEMA @; CREATE TYPE @.e AS ENUM ('a'); CREATE TABLE @.t (id int PRIMARY KEY, v @.e);
             ALTER TABLE @.t REPLICA IDENTITY FULL; INSERT INTO @.t VALUES (1, 'a');
             SET ROLE root; CREATE PUBLICATION @ FOR {published}"
        )
            .replace('@', &name),
        )?;
        let own = ["schema-name", "debezium.publication.name"].map(|key| (key, name.as_str()));
        let mut capture = Capture::start(vec![table(server, "t", &[("id", Int32), ("v", Utf8)], &own)])?;
        capture.expect_rows(0, &["1\ta"])?;
        let statements = statements.replace('@', &name);
        while_stopped(server, &mut capture, &statements.split(';').collect::<Vec<_>>())?;
        match cause {
            Some(cause) => capture.expect_error(cause),
            None => capture.expect_rows(0, &["1\tb"]),
        }
        .context(statements)?;
    }
    server.as_root("REVOKE root FROM shop").map(drop)
}

/// The log calls an old row complete if the root's identity is FULL, whatever the partition has logged.
pub fn partition_identities(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE mixed (id int PRIMARY KEY, n int) PARTITION BY LIST (id); CREATE TABLE mixed_a PARTITION OF mixed DEFAULT;
         ALTER TABLE mixed REPLICA IDENTITY FULL; ALTER TABLE mixed_a REPLICA IDENTITY FULL;
         INSERT INTO mixed VALUES (1, 1), (2, 2), (3, 3)",
    )?;
    let statements = [
        "ALTER TABLE mixed_a REPLICA IDENTITY DEFAULT",
        "DELETE FROM mixed WHERE id = (SELECT min(id) FROM mixed)",
        "ALTER TABLE mixed_a REPLICA IDENTITY FULL",
    ];
    for retracts_by_key in [false, true] {
        let spec = TableSpec {
            primary_key: vec![0],
            retracts_by_key,
            ..table(server, "mixed", ID_AND_N, &[])
        };
        let mut capture = Capture::start(vec![spec])?;
        capture.expect_copy(server, 0, "SELECT * FROM mixed")?;
        while_stopped(server, &mut capture, &statements)?;
        match retracts_by_key {
            true => capture.expect_rows(0, &["3\t3"])?,
            false => capture.expect_error("also for each partition")?,
        }
    }
    Ok(())
}

pub fn tables_that_join_a_pattern(server: &mut Server) -> Result<()> {
    create(server, "joined_1")?;
    let mut capture = Capture::start(vec![table(server, "joined_.", ID_AND_N, &[])])?;
    capture.expect_rows(0, &["1\t1", "2\t2"])?;
    server.sql(
        "CREATE TABLE joined_2 (LIKE joined_1); ALTER PUBLICATION dbz_publication ADD TABLE joined_2;
         INSERT INTO joined_2 VALUES (3, 3)",
    )?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3"])?;
    let filled = "CREATE TABLE joined_3 (id int PRIMARY KEY, n int); INSERT INTO joined_3 VALUES (4, 4)";
    let published = "ALTER PUBLICATION dbz_publication ADD TABLE joined_3";
    while_stopped(
        server,
        &mut capture,
        &[filled, published, "INSERT INTO joined_3 VALUES (5, 5)"],
    )?;
    capture.expect_rows(0, &["1\t1", "2\t2", "3\t3", "4\t4", "5\t5"])?;
    // A job that keeps each change takes no snapshot of a table that a publication has by its schema.
    server.sql("CREATE SCHEMA joining; CREATE TABLE joining.t1 (id int PRIMARY KEY, n int)")?;
    server.as_root("GRANT root TO shop")?;
    let created = server.sql("SET ROLE root; CREATE PUBLICATION joining FOR TABLES IN SCHEMA joining");
    server.as_root("REVOKE root FROM shop")?;
    created?;
    capture.stop();
    let options = [
        ("schema-name", "joining"),
        ("debezium.publication.name", "joining"),
        ("scan.read-changelog-as-append-only.enabled", "true"),
    ];
    let mut capture = Capture::start(vec![table(server, "t.", ID_AND_N, &options)])?;
    let statements = [
        "CREATE TABLE t2 (id int PRIMARY KEY, n int); INSERT INTO t2 VALUES (1, 1)",
        "ALTER TABLE t2 SET SCHEMA joining",
    ];
    while_stopped(server, &mut capture, &statements)?;
    capture.expect_error("t2 has 1 rows where the job has 0, so it had rows before it was published")
}
