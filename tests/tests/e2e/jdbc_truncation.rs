//! When the `jdbc` sink empties its table for the `TRUNCATE` of a CDC source.

use crate::jdbc_steps::{accepting, context, put, refused, run, table};
use anyhow::Result;
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::resnapshot::{KeyChecksum, TruncateContext, WrittenRows};
use holdfast_dataflow::write_lease::WriteLease;
use std::sync::Arc;
use test_kit::database::{Product, Server};

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_truncation_deletes_only_own_rows() -> Result<()> {
    run(
        Server::shared,
        &[
            a_table_with_another_writer_is_not_truncated,
            a_table_with_as_many_rows_of_other_keys_is_not_truncated,
            a_constant_key_is_not_compared,
            a_namesake_with_the_jobs_rows_blocks,
            a_replaced_attempt_truncates_no_table,
            keys_that_the_database_respells_need_an_acceptance,
            a_referenced_table_is_truncated_after_the_referring_rows,
        ],
    )
}

fn truncating() -> TruncateContext {
    TruncateContext {
        job: JobId(72),
        attempt: AttemptId(1),
        lease: WriteLease::default(),
        warnings: Arc::default(),
        has_constant_key: false,
    }
}

/// Truncates a table, with this value of `sink.truncate.enabled`. Returns the error's text, or nothing.
fn truncate(server: &Server, name: &str, enabled: Option<&str>, written_rows: u64) -> Result<String> {
    truncate_as(&truncating(), server, name, enabled, written_rows)
}

fn truncate_as(
    by: &TruncateContext,
    server: &Server,
    name: &str,
    enabled: Option<&str>,
    written_rows: u64,
) -> Result<String> {
    let mut options = vec![("table-name", name)];
    options.extend(enabled.map(|value| ("sink.truncate.enabled", value)));
    let sink = holdfast_connectors::registry().sink(&table(server, &options))?;
    let written = WrittenRows {
        count: written_rows,
        keys: None,
    };
    let error = sink.truncate(&written, by).err();
    Ok(error.map(|error| error.to_string()).unwrap_or_default())
}

fn a_table_with_another_writer_is_not_truncated(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE pruned (id int PRIMARY KEY, word varchar(5)); INSERT INTO pruned VALUES (1, 'a'), (2, 'b')")?;
    for (enabled, written_rows, cause) in [
        // One of the job's two rows may have been pruned, and another writer's added.
        (Some("false"), 2, "it has 'sink.truncate.enabled' = 'false'"),
        (None, 1, "it has 2 rows, but the job has written 1"),
        (Some("true"), 1, "it has 2 rows, but the job has written 1"),
        (Some("true"), 3, "it has 2 rows, but the job has written 3"),
    ] {
        let error = truncate(server, "pruned", enabled, written_rows)?;
        assert!(error.contains(cause), "{error}");
        assert_eq!(server.sql("SELECT COUNT(*) FROM pruned")?, "2");
    }
    assert!(truncate(server, "pruned", None, 2)?.contains("keys cannot be compared"));
    assert_eq!(truncate(server, "pruned", Some("true"), 2)?, "");
    assert_eq!(server.sql("SELECT COUNT(*) FROM pruned")?, "0");
    // The user has emptied it by hand.
    assert_eq!(truncate(server, "pruned", Some("false"), 2)?, "");
    Ok(())
}

fn a_table_with_as_many_rows_of_other_keys_is_not_truncated(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE replaced (id decimal(9, 2), word char(5)); INSERT INTO replaced VALUES (10, 'a'), (3, 'b')")?;
    let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", "replaced")]))?;
    let hash =
        |key: [&str; 2]| holdfast_jdbc::key_hash::of(key.into_iter().map(|text| Some(text.as_bytes())));
    let written = WrittenRows {
        count: 2,
        keys: Some(KeyChecksum {
            columns: vec![0, 1],
            sum: hash(["10", "a"]).wrapping_add(hash(["2", "b"])),
        }),
    };
    refused(
        sink.truncate(&written, &truncating()).map_err(Into::into),
        &["it has other keys"],
    );
    server.sql("UPDATE replaced SET id = 2 WHERE id = 3")?;
    sink.truncate(&written, &truncating())?;
    assert_eq!(server.sql("SELECT COUNT(*) FROM replaced")?, "0");
    Ok(())
}

fn keys_that_the_database_respells_need_an_acceptance(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE respelled (id int, word time); INSERT INTO respelled VALUES (1, '9:30')")?;
    let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", "respelled")]))?;
    let written = WrittenRows {
        count: 1,
        keys: Some(KeyChecksum {
            columns: vec![1],
            sum: holdfast_jdbc::key_hash::of([Some(&b"9:30"[..])].into_iter()),
        }),
    };
    let blocked = sink.truncate(&written, &truncating()).map_err(Into::into);
    let by = TruncateContext {
        warnings: accepting(blocked, &["keys cannot be compared"]),
        ..truncating()
    };
    sink.truncate(&written, &by)?;
    assert_eq!(server.sql("SELECT COUNT(*) FROM respelled")?, "0");
    server.sql("INSERT INTO respelled VALUES (2, '9:30')")?;
    accepting(sink.truncate(&written, &by).map_err(Into::into), &[]);
    Ok(())
}

/// The sink has stayed in the schema `former` when the search path changed.
fn a_namesake_with_the_jobs_rows_blocks(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    server.sql(
        "CREATE TABLE twice (id int, word text); CREATE SCHEMA former; CREATE TABLE former.twice (LIKE twice);
         INSERT INTO former.twice VALUES (1, 'a')",
    )?;
    let error = truncate(server, "twice", Some("true"), 1)?;
    assert!(error.contains("former.twice has the keys"), "{error}");
    assert_eq!(truncate(server, "twice", None, 2)?, "");
    Ok(())
}

fn a_constant_key_is_not_compared(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE shards (id int, word varchar(5)); INSERT INTO shards VALUES (1, 'other')")?;
    let by = TruncateContext {
        has_constant_key: true,
        ..truncating()
    };
    let error = truncate_as(&by, server, "shards", None, 2)?;
    assert!(error.contains("before you delete any rows"), "{error}");
    let error = truncate_as(&by, server, "shards", Some("false"), 1)?;
    assert!(error.contains("so it is not emptied"), "{error}");
    assert_eq!(server.sql("SELECT COUNT(*) FROM shards")?, "1");
    assert!(truncate_as(&by, server, "shards", None, 1)?.contains("keys cannot be compared"));
    assert_eq!(truncate_as(&by, server, "shards", Some("true"), 1)?, "");
    assert_eq!(server.sql("SELECT COUNT(*) FROM shards")?, "0");
    Ok(())
}

fn a_replaced_attempt_truncates_no_table(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE reloaded (id int PRIMARY KEY, word varchar(5))")?;
    let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", "reloaded")]))?;
    let replaced = TruncateContext {
        job: JobId(73),
        ..truncating()
    };
    let mut successor = sink.writer(context(replaced.job, 2))?;
    put(&mut successor, &[(1, "new")])?;
    let paused = TruncateContext {
        lease: WriteLease::new(|| false),
        ..truncating()
    };
    for (by, cause) in [(replaced, "has taken over"), (paused, "was paused")] {
        let error = truncate_as(&by, server, "reloaded", None, 1)?;
        assert!(error.contains(cause), "{error}");
        assert_eq!(server.sql("SELECT COUNT(*) FROM reloaded")?, "1");
    }
    Ok(())
}

fn a_referenced_table_is_truncated_after_the_referring_rows(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE referenced (id int PRIMARY KEY, word varchar(5));
         CREATE TABLE referring (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES referenced (id));
         CREATE TABLE dependents (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES referenced (id) ON DELETE CASCADE);
         INSERT INTO referenced VALUES (1, 'a'), (2, 'b'); INSERT INTO referring VALUES (2); INSERT INTO dependents VALUES (1)",
    )?;
    let error = truncate(server, "referenced", Some("true"), 2)?;
    assert!(
        error.contains("a foreign key refers to its rows") && error.contains("ON DELETE CASCADE"),
        "{error}"
    );
    assert_eq!(server.sql("SELECT COUNT(*) FROM referenced")?, "2");
    server.sql("DELETE FROM referring")?;
    assert_eq!(truncate(server, "referenced", Some("true"), 2)?, "");
    for name in ["referenced", "dependents"] {
        assert_eq!(server.sql(&format!("SELECT COUNT(*) FROM {name}"))?, "0");
    }
    Ok(())
}
