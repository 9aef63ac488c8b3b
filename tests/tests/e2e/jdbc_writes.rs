//! What the `jdbc` sink makes of tables with constraints, triggers and collations, and of rows that they refuse.

use crate::jdbc_steps::{accepting, context, put, refused, rows, run, table};
use anyhow::Result;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::RowKind::{self, Delete, Insert, UpdateAfter};
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorErrorKind, RestoredSink, SinkContext, SinkWriter,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::rejection::{RecordOrigin, RejectionPolicy, Rejections};
use holdfast_dataflow::warnings::Warnings;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use test_kit::database::{Product, Server};
use test_kit::wait::{self, LATER};

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_writes_lose_no_change() -> Result<()> {
    run(
        Server::shared,
        &[
            foreign_keys_see_the_order,
            unique_values_can_be_swapped,
            replayed_changes_converge,
            a_replay_converges_over_any_later_table,
            a_replay_waits_for_a_parent_and_rejects_a_real_conflict_at_its_end,
            a_subtask_without_a_successor_is_shut_out,
            triggers_see_every_change,
            a_hot_key_takes_several_transactions,
            a_delete_before_an_insert_arrives,
            deferred_constraints_span_flushes,
            rejected_rows_are_dead_lettered_alone,
            a_rejected_row_is_held_until_it_fits,
            errors_of_the_table_are_held_and_not_dead_lettered,
            another_unique_index_overwrites_nothing,
            keys_that_collate_equal_overwrite_nothing,
            keys_that_would_be_rounded_are_rejected,
            tables_of_mariadb_without_index_or_transactions,
            two_spellings_of_a_key_share_no_row,
            a_delete_does_not_overtake_another_subtask,
            a_sink_stays_in_its_first_schema,
        ],
    )
}

const DEAD_LETTERS: RejectionPolicy = RejectionPolicy {
    dead_letters: true,
    blocks_sink: false,
};

struct Sink {
    writer: Box<dyn SinkWriter>,
    context: SinkContext,
}

impl Sink {
    fn of(spec: &TableSpec, policy: RejectionPolicy) -> Result<Self> {
        let context = SinkContext {
            uid: spec.options["table-name"].clone(),
            rejections: Arc::new(Rejections::new(policy)),
            ..context(JobId(1), 1)
        };
        let writer = holdfast_connectors::registry()
            .sink(spec)?
            .writer(context.clone())?;
        Ok(Self { writer, context })
    }

    fn new(server: &Server, name: &str, key: &[usize], policy: RejectionPolicy) -> Result<Self> {
        let spec = TableSpec {
            primary_key: key.to_vec(),
            ..table(server, &[("table-name", name)])
        };
        Self::of(&spec, policy)
    }

    /// The sink of an attempt that has not caught up.
    fn replaying(server: &Server, name: &str) -> Result<Self> {
        let context = SinkContext {
            uid: name.to_owned(),
            rejections: Arc::new(Rejections::new(DEAD_LETTERS)),
            is_replaying: true,
            ..context(JobId(1), 1)
        };
        let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", name)]))?;
        let writer = sink.writer(context.clone())?;
        Ok(Self { writer, context })
    }

    /// As [`Self::apply`]. Returns whether the checkpoint has passed, or else was declined for the replay.
    fn replay(&mut self, changes: &[(RowKind, i64, &str)]) -> Result<bool> {
        match self.apply(changes) {
            Ok(()) => Ok(true),
            Err(error) => match error.downcast_ref::<ConnectorError>().map(|error| error.kind) {
                Some(ConnectorErrorKind::Replaying) => Ok(false),
                _ => Err(error),
            },
        }
    }

    /// Writes changes in one flush, and takes a checkpoint.
    fn apply(&mut self, changes: &[(RowKind, i64, &str)]) -> Result<()> {
        let (kinds, values): (Vec<_>, Vec<_>) = changes
            .iter()
            .map(|(kind, id, word)| (*kind, (*id, *word)))
            .unzip();
        self.writer.write_changelog(&rows(&values), &kinds)?;
        put(&mut self.writer, &[])
    }

    fn warnings(&self) -> String {
        let warnings = self.context.warnings.list();
        warnings.iter().map(|note| format!("{note}\n")).collect()
    }

    /// The ordinals of the rows that were dead-lettered.
    fn dead_letters(&self) -> Vec<u64> {
        let letters = self.context.rejections.take_dead_letters(u64::MAX);
        let ordinal = |origin: &RecordOrigin| match origin {
            RecordOrigin::Row(ordinal) => *ordinal,
            other => panic!("{other:?} is not a row"),
        };
        letters.iter().map(|letter| ordinal(&letter.origin)).collect()
    }
}

/// The rows as `1=a 2=b`.
fn contents(server: &Server, name: &str) -> Result<String> {
    let rows = server.sql(&format!("SELECT id, word FROM {name} ORDER BY id"))?;
    Ok(rows.replace('\t', "=").replace('\n', " "))
}

fn a_sink_stays_in_its_first_schema(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    let columns = "(id BIGINT PRIMARY KEY, word TEXT)";
    server.sql(&format!(
        "CREATE SCHEMA blue; CREATE SCHEMA green; CREATE TABLE blue.moving {columns}"
    ))?;
    // Runs an attempt whose sessions have this default, and returns its state and its warnings.
    let attempt =
        |search_path: &str, states: &[Vec<u8>], warnings: Arc<Warnings>| -> Result<(Vec<u8>, String)> {
            let url = format!("{}?options=-c%20search_path={search_path}", server.url());
            let spec = table(server, &[("url", &url), ("table-name", "moving")]);
            let context = SinkContext {
                uid: "moving".to_owned(),
                warnings,
                restored: Some(RestoredSink {
                    states: states.into(),
                    ..RestoredSink::default()
                }),
                ..context(JobId(1), 1)
            };
            let writer = holdfast_connectors::registry()
                .sink(&spec)?
                .writer(context.clone())?;
            let mut sink = Sink { writer, context };
            sink.apply(&[(Insert, 1, "a")])?;
            Ok((sink.writer.state().unwrap()(), sink.warnings()))
        };
    let (state, warnings) = attempt("blue", &[], Arc::default())?;
    assert_eq!(warnings, "");
    let states = [state];

    server.sql("ALTER TABLE blue.moving SET SCHEMA green")?;
    assert_eq!(attempt("green", &states, Arc::default())?.1, "", "the same table");
    server.sql(&format!(
        "DROP TABLE green.moving; CREATE TABLE blue.moving {columns}; CREATE TABLE green.moving {columns}"
    ))?;
    assert_eq!(attempt("blue", &states, Arc::default())?.1, "", "a restored dump");

    server.sql("DELETE FROM blue.moving")?;
    assert_eq!(
        attempt("green", &states, Arc::default())?,
        (states[0].clone(), String::new())
    );
    assert_eq!(contents(server, "blue.moving")?, "1=a");

    server.sql("DROP TABLE blue.moving")?;
    let blocked = attempt("green", &states, Arc::default()).map(drop);
    let accepted = accepting(blocked, &["leads to schema green", "gone from schema blue"]);
    assert_eq!(contents(server, "green.moving")?, "");
    attempt("green", &states, accepted)?;
    assert_eq!(contents(server, "green.moving")?, "1=a");
    Ok(())
}

/// One of two subtasks of a sink.
fn subtask(spec: &TableSpec, subtask: u32, attempt: u64, warnings: Arc<Warnings>) -> Result<Sink> {
    let context = SinkContext {
        uid: spec.options["table-name"].clone(),
        subtask,
        parallelism: 2,
        warnings,
        ..context(JobId(4), attempt)
    };
    let writer = holdfast_connectors::registry()
        .sink(spec)?
        .writer(context.clone())?;
    Ok(Sink { writer, context })
}

fn two_spellings_of_a_key_share_no_row(server: &mut Server) -> Result<()> {
    const UUID: &str = "123E4567-E89B-12D3-A456-426614174000";
    const OTHER_UUID: &str = "ABCDEF01-E89B-12D3-A456-426614174000";
    let lower = UUID.to_lowercase();
    for (name, stored, [first, other], second) in [
        ("spelled_uuid", "uuid", [UUID, OTHER_UUID], lower.as_str()),
        ("spelled_char", "char(5)", ["a", "bc"], "a "),
        ("spelled_varchar", "varchar(2)", ["ab ", "c"], "ab"),
        ("spelled_int", "int", ["07", "12"], "7"),
    ] {
        server.sql(&format!(
            "CREATE TABLE {name} (id int, word {stored} PRIMARY KEY)"
        ))?;
        let spec = TableSpec {
            primary_key: vec![1],
            ..table(server, &[("table-name", name)])
        };
        let ids = || {
            anyhow::Ok(
                server
                    .sql(&format!("SELECT id FROM {name} ORDER BY id"))?
                    .replace('\n', " "),
            )
        };
        let mut sink = subtask(&spec, 0, 1, Arc::default())?;
        sink.apply(&[(Insert, 1, first), (Insert, 2, other), (UpdateAfter, 3, first)])?;
        let blocked = subtask(&spec, 1, 1, Arc::default())?.apply(&[(Delete, 4, second)]);
        let accepted = accepting(blocked, &["is spelled with other", "column 'word'"]);

        let states = [sink.writer.state().unwrap()()];
        let restore = |attempt, warnings| -> Result<Sink> {
            let context = SinkContext {
                uid: name.to_owned(),
                warnings,
                restored: Some(RestoredSink {
                    states: states.as_slice().into(),
                    ..RestoredSink::default()
                }),
                ..context(JobId(4), attempt)
            };
            let writer = holdfast_connectors::registry()
                .sink(&spec)?
                .writer(context.clone())?;
            Ok(Sink { writer, context })
        };
        let blocked = restore(2, Arc::default())?.apply(&[(Insert, 4, second)]);
        accepting(blocked, &["is spelled with other"]);
        assert_eq!(ids()?, "2 3", "{stored}");
        restore(3, accepted)?.apply(&[(UpdateAfter, 5, first), (Insert, 6, second)])?;
        assert_eq!(ids()?, "2 6", "{stored}");
    }
    Ok(())
}

fn a_delete_does_not_overtake_another_subtask(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE folders (id bigint PRIMARY KEY, word bigint, FOREIGN KEY (word) REFERENCES folders (id) ON DELETE CASCADE);
         INSERT INTO folders VALUES (1, 1), (2, NULL), (3, 1), (4, 3)",
    )?;
    let spec = table(server, &[("table-name", "folders")]);
    let mut deleting = subtask(&spec, 0, 3, Arc::default())?;
    deleting
        .writer
        .write_changelog(&rows(&[(5, "2"), (1, "")]), &[Insert, Delete])?;
    let deleted = deleting.writer.prepare(CheckpointId(1))?;
    wait::until_true("the row before the delete", LATER, || {
        Ok(contents(server, "folders")?.contains("5=2"))
    })?;
    subtask(&spec, 1, 3, Arc::default())?.apply(&[(UpdateAfter, 3, "2")])?;
    deleted()?;
    assert_eq!(contents(server, "folders")?, "2=NULL 3=2 4=3 5=2");
    accepting(deleting.apply(&[(Delete, 3, "")]), &["would cascade"]);
    assert_eq!(contents(server, "folders")?, "2=NULL 3=2 4=3 5=2");
    Ok(())
}

fn foreign_keys_see_the_order(server: &mut Server) -> Result<()> {
    for (name, action) in [("cascading", "CASCADE"), ("restricting", "RESTRICT")] {
        server.sql(&format!(
            "CREATE TABLE {name} (id bigint PRIMARY KEY, word bigint, FOREIGN KEY (word) REFERENCES {name} (id) ON DELETE {action});
             INSERT INTO {name} VALUES (1, NULL), (2, NULL), (3, 1), (4, 3)"
        ))?;
        let mut sink = Sink::new(server, name, &[0], RejectionPolicy::default())?;
        sink.apply(&[(UpdateAfter, 3, "2"), (Delete, 1, "")])?;
        assert_eq!(contents(server, name)?, "2=NULL 3=2 4=3");
        // A parent is updated after its child is inserted, and children are deleted before their parents.
        sink.apply(&[
            (Insert, 6, "2"),
            (Insert, 5, "6"),
            (UpdateAfter, 6, "3"),
            (Delete, 5, ""),
            (Delete, 6, ""),
        ])?;
        sink.apply(&[(Delete, 4, ""), (Delete, 3, "")])?;
        assert_eq!(contents(server, name)?, "2=NULL");
        assert_eq!(sink.warnings(), "");
    }
    let context = SinkContext {
        parallelism: 2,
        ..context(JobId(2), 1)
    };
    let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", "cascading")]))?;
    put(&mut sink.writer(context.clone())?, &[])?;
    assert!(context.warnings.list()[0].what.contains("several subtasks"));
    Ok(())
}

fn unique_values_can_be_swapped(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE seats (id int PRIMARY KEY, word varchar(5) UNIQUE); INSERT INTO seats VALUES (1, 'a'), (2, 'b')")?;
    let mut sink = Sink::new(server, "seats", &[0], RejectionPolicy::default())?;
    sink.apply(&[
        (UpdateAfter, 1, "tmp"),
        (UpdateAfter, 2, "a"),
        (UpdateAfter, 1, "b"),
    ])?;
    assert_eq!(contents(server, "seats")?, "1=b 2=a");
    sink.apply(&[
        (Insert, 3, "c"),
        (Delete, 3, "c"),
        (Insert, 4, "c"),
        (Delete, 1, "b"),
        (Delete, 2, "a"),
        (Insert, 5, "a"),
    ])?;
    assert_eq!(contents(server, "seats")?, "4=c 5=a");
    Ok(())
}

/// After a restart the table is ahead of the changes.
fn replayed_changes_converge(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE ahead (id int PRIMARY KEY, word varchar(5) UNIQUE); INSERT INTO ahead VALUES (2, 'x'), (3, 'y')")?;
    let mut sink = Sink::new(server, "ahead", &[0], RejectionPolicy::default())?;
    sink.writer.write(&rows(&[(1, "x"), (3, "x")]))?;
    let earlier = sink.writer.prepare(CheckpointId(1))?;
    sink.apply(&[(Delete, 1, "x"), (UpdateAfter, 3, "y"), (Insert, 2, "x")])?;
    earlier()?;
    assert_eq!(contents(server, "ahead")?, "2=x 3=y");
    assert!(
        sink.warnings().contains("a later change replaces them: 2"),
        "{}",
        sink.warnings()
    );
    Ok(())
}

/// Four keys take five unique values in turn. The table has got the changes up to any point, and gets them again from an
/// earlier one.
fn a_replay_converges_over_any_later_table(server: &mut Server) -> Result<()> {
    const WORDS: [&str; 5] = ["a", "b", "c", "d", "e"];
    server.sql("CREATE TABLE shuffled (id int PRIMARY KEY, word varchar(5) UNIQUE)")?;
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut changes, mut tables) = (Vec::new(), vec![BTreeMap::new()]);
        for _ in 0..40 {
            let mut words = tables[changes.len()].clone();
            let id = random.random_range(0..4_i64);
            let is_free = |word: &&str| !words.values().any(|taken| taken == word);
            let free: Vec<&str> = WORDS.into_iter().filter(is_free).collect();
            let word = free[random.random_range(0..free.len())];
            if random.random_range(0..10) == 0 {
                words.remove(&id);
                changes.push((Delete, id, word));
            } else {
                words.insert(id, word);
                changes.push((UpdateAfter, id, word));
            }
            tables.push(words);
        }
        let (restored, failed) = (random.random_range(0..20), random.random_range(30..=40_usize));
        let insert = |(id, word): (&i64, &&str)| format!("; INSERT INTO shuffled VALUES ({id}, '{word}')");
        server.sql(&format!(
            "DELETE FROM shuffled{}",
            tables[failed].iter().map(insert).collect::<String>()
        ))?;
        let mut sink = Sink::replaying(server, "shuffled")?;
        for flush in changes[restored..].chunks(7) {
            sink.replay(flush)?;
        }
        sink.writer.end_replay()?;
        sink.apply(&[])?;
        let expected: Vec<String> = tables[40]
            .iter()
            .map(|(id, word)| format!("{id}={word}"))
            .collect();
        assert_eq!(contents(server, "shuffled")?, expected.join(" "), "seed {seed}");
        assert!(sink.dead_letters().is_empty(), "seed {seed}");
    }
    // Keys 1 and 2 get back the values that they have exchanged by way of those that 3 and 4 have now.
    server.sql("DELETE FROM shuffled; INSERT INTO shuffled VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')")?;
    let mut sink = Sink::replaying(server, "shuffled")?;
    let steps = [
        (1, "e"),
        (2, "a"),
        (1, "b"),
        (1, "c"),
        (2, "d"),
        (1, "a"),
        (2, "b"),
        (3, "c"),
        (4, "d"),
    ];
    assert!(!sink.replay(&steps.map(|(id, word)| (UpdateAfter, id, word)))?);
    sink.writer.end_replay()?;
    sink.apply(&[])?;
    assert_eq!(contents(server, "shuffled")?, "1=a 2=b 3=c 4=d");
    Ok(())
}

fn a_replay_waits_for_a_parent_and_rejects_a_real_conflict_at_its_end(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE parents (id bigint PRIMARY KEY); INSERT INTO parents VALUES (2);
         CREATE TABLE children (id int PRIMARY KEY, word bigint, FOREIGN KEY (word) REFERENCES parents (id))",
    )?;
    let mut sink = Sink::replaying(server, "children")?;
    // The parent 1 was deleted after its child had left it. No checkpoint covers the change until then.
    assert!(!sink.replay(&[(Insert, 1, "1"), (Insert, 2, "2")])?);
    assert_eq!(contents(server, "children")?, "2=2");
    assert!(sink.replay(&[(UpdateAfter, 1, "2")])?);
    assert!(!sink.replay(&[(Insert, 3, "9"), (Insert, 4, "3"), (Insert, 5, "2")])?);
    assert!(sink.dead_letters().is_empty());
    server.sql("INSERT INTO parents VALUES (3)")?;
    sink.writer.end_replay()?;
    sink.apply(&[(Insert, 6, "9"), (Insert, 7, "2")])?;
    assert_eq!(contents(server, "children")?, "1=2 2=2 4=3 5=2 7=2");
    assert_eq!(sink.dead_letters(), [3, 6]);
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_fences_an_open_transaction_despite_a_default_role_and_a_poolers_label() -> Result<()> {
    let server = Server::start(Product::Postgres)?;
    server.as_root("CREATE ROLE writers; GRANT writers TO shop")?;
    server
        .sql("CREATE TABLE fenced (id int PRIMARY KEY, word varchar(5)); GRANT ALL ON fenced TO writers")?;
    let sink = holdfast_connectors::registry().sink(&table(&server, &[("table-name", "fenced")]))?;
    let mut old = sink.writer(context(JobId(3), 7))?;
    put(&mut old, &[(1, "old")])?;
    let label =
        server.sql("SELECT application_name FROM pg_stat_activity WHERE application_name ~ ' tx '")?;
    let mut stale = server.start_sql(&format!(
        "SET application_name = '{label} - 10.0.0.1:5'; UPDATE fenced SET word = 'stale'; SELECT pg_sleep(600)"
    ))?;
    wait::until_true("the open transaction", LATER, || {
        Ok(server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")? == "1")
    })?;
    server.as_root("ALTER ROLE shop SET role = writers")?;
    put(&mut sink.writer(context(JobId(3), 12))?, &[(1, "new")])?;
    assert!(!stale.wait()?.success());
    assert_eq!(contents(&server, "fenced")?, "1=new");
    Ok(())
}

/// The job has restarted with fewer subtasks.
fn a_subtask_without_a_successor_is_shut_out(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE fenced (id int PRIMARY KEY, word varchar(5))")?;
    let sink = holdfast_connectors::registry().sink(&table(server, &[("table-name", "fenced")]))?;
    let writer = |attempt, subtask| {
        sink.writer(SinkContext {
            subtask,
            ..context(JobId(3), attempt)
        })
    };
    let (mut old, mut sibling) = (writer(7, 1)?, writer(7, 0)?);
    put(&mut sibling, &[(1, "old")])?;
    put(&mut old, &[(1, "old")])?;
    let mut new = writer(12, 0)?;
    put(&mut new, &[(1, "new")])?;
    refused(put(&mut old, &[(1, "late")]), &["attempt 12 "]);
    assert_eq!(contents(server, "fenced")?, "1=new");
    Ok(())
}

fn triggers_see_every_change(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE watched (id int PRIMARY KEY, word text); CREATE TABLE audit (id serial, word text)",
    )?;
    for (event, row) in [("INSERT", "NEW"), ("UPDATE", "NEW"), ("DELETE", "OLD")] {
        let record = format!("INSERT INTO audit (word) VALUES (CONCAT('{event} ', {row}.word))");
        let trigger = format!("CREATE TRIGGER on_{event} AFTER {event} ON watched FOR EACH ROW");
        server.sql(&server.either(
            format!(
                "CREATE FUNCTION on_{event}() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {record}; RETURN NULL; END$$;
                 {trigger} EXECUTE FUNCTION on_{event}()"
            ),
            format!("{trigger} {record}"),
        ))?;
    }
    let mut sink = Sink::new(server, "watched", &[0], RejectionPolicy::default())?;
    sink.apply(&[
        (Insert, 2, "a"),
        (Insert, 1, "b"),
        (UpdateAfter, 2, "c"),
        (Delete, 2, ""),
        (Delete, 1, ""),
        (Insert, 2, "d"),
    ])?;
    assert_eq!(
        server
            .sql("SELECT word FROM audit ORDER BY id")?
            .replace('\n', ", "),
        "INSERT a, INSERT b, UPDATE c, DELETE c, DELETE b, INSERT d"
    );
    Ok(())
}

fn a_hot_key_takes_several_transactions(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE hot (id int PRIMARY KEY, word varchar(5) UNIQUE)")?;
    let words: Vec<_> = (0..2500).map(|count| count.to_string()).collect();
    let updates: Vec<_> = words.iter().map(|word| (1, word.as_str())).collect();
    let mut sink = Sink::new(server, "hot", &[0], RejectionPolicy::default())?;
    put(
        &mut sink.writer,
        &[&[(2, "2499")], &updates[..2499], &[(2, "0"), (1, "2499")]].concat(),
    )?;
    assert_eq!(contents(server, "hot")?, "1=2499 2=0");
    Ok(())
}

fn a_delete_before_an_insert_arrives(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE plain (id bigint PRIMARY KEY, word text, remark varchar(5), UNIQUE (remark, id));
         INSERT INTO plain VALUES (1, 'a', 'old'), (2, 'a', 'kept')",
    )?;
    let mut sink = Sink::new(server, "plain", &[0], RejectionPolicy::default())?;
    sink.apply(&[(Delete, 1, "a"), (Insert, 1, "b"), (UpdateAfter, 2, "b")])?;
    assert_eq!(
        server.sql("SELECT * FROM plain ORDER BY id")?,
        "1\tb\tNULL\n2\tb\tkept"
    );
    assert_eq!(sink.warnings(), "");
    Ok(())
}

fn deferred_constraints_span_flushes(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    server.sql("CREATE TABLE late (id int PRIMARY KEY, word varchar(5) UNIQUE DEFERRABLE); INSERT INTO late VALUES (1, 'a'), (2, 'b')")?;
    let mut sink = Sink::new(server, "late", &[0], DEAD_LETTERS)?;
    sink.writer.write(&rows(&[(1, "b")]))?;
    let first_half = sink.writer.prepare(CheckpointId(1))?;
    put(&mut sink.writer, &[(2, "a")])?;
    first_half()?;
    assert_eq!(contents(server, "late")?, "1=b 2=a");
    // Narrowing down the rejected rows does not split the swap between them.
    put(
        &mut sink.writer,
        &[(3, "lengthy"), (1, "a"), (2, "b"), (4, "a"), (5, "c")],
    )?;
    assert_eq!(contents(server, "late")?, "1=a 2=b 5=c");
    assert_eq!(sink.dead_letters(), [2, 5]);
    Ok(())
}

fn rejected_rows_are_dead_lettered_alone(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE log (id int CHECK (id <> 1700), word varchar(5))")?;
    let mut sink = Sink::new(server, "log", &[], DEAD_LETTERS)?;
    put(&mut sink.writer, &[(-1, "first")])?;
    let mut values: Vec<_> = (0..2500).map(|id| (id, "ok")).collect();
    values[0].1 = "lengthy";
    values[1200].0 = 1 << 40;
    values[2499].1 = server.either("a\0b", "lengthy");
    put(&mut sink.writer, &values)?;
    assert_eq!(
        server.sql("SELECT COUNT(*), COUNT(DISTINCT id) FROM log")?,
        "2497\t2497"
    );
    let first = sink.context.rejections.take_dead_letters(2).remove(0);
    assert_eq!(first.value.as_deref(), Some(&br#"{"id":0,"word":"lengthy"}"#[..]));
    assert!(first.reason.contains("column 'word'"), "{}", first.reason);
    assert_eq!(sink.dead_letters(), [1201, 1701, 2500]);

    let mut failing = Sink::new(server, "log", &[], RejectionPolicy::default())?;
    let error = put(&mut failing.writer, &[(-2, "ok"), (-3, "lengthy"), (-4, "ok")]).unwrap_err();
    assert!(
        error.downcast_ref().map(|error: &ConnectorError| error.kind) == Some(ConnectorErrorKind::Data),
        "{error}"
    );
    assert_eq!(failing.context.rejections.failed(), Some(RecordOrigin::Row(1)));
    assert_eq!(server.sql("SELECT id FROM log WHERE id < -1")?, "-2");
    Ok(())
}

fn a_rejected_row_is_held_until_it_fits(server: &mut Server) -> Result<()> {
    server.sql("CREATE TABLE held (id int, word varchar(5))")?;
    let policy = RejectionPolicy {
        dead_letters: false,
        blocks_sink: true,
    };
    let mut sink = Sink::new(server, "held", &[], policy)?;
    sink.writer.write(&rows(&[(1, "a"), (2, "lengthy"), (3, "c")]))?;
    let checkpoint = sink.writer.prepare(CheckpointId(1))?;
    let held = wait::until("a held row", LATER, || Ok(sink.context.rejections.blocked_on()))?;
    assert_eq!(held.0, RecordOrigin::Row(1));
    assert_eq!(contents(server, "held")?, "1=a");
    server.sql(server.either(
        "ALTER TABLE held ALTER word TYPE text",
        "ALTER TABLE held MODIFY word text",
    ))?;
    checkpoint()?;
    assert_eq!(contents(server, "held")?, "1=a 2=lengthy 3=c");
    assert_eq!(sink.context.rejections.blocked_on(), None);
    Ok(())
}

fn errors_of_the_table_are_held_and_not_dead_lettered(server: &mut Server) -> Result<()> {
    let policy = RejectionPolicy {
        dead_letters: true,
        blocks_sink: true,
    };
    let mut sink = Sink::new(server, "later", &[0], policy)?;
    sink.writer.write(&rows(&[(1, "a")]))?;
    let checkpoint = sink.writer.prepare(CheckpointId(1))?;
    for (advice, fix) in [
        (
            "create the table",
            "CREATE TABLE later (id int PRIMARY KEY, word text, extra int NOT NULL)",
        ),
        ("give it a default", "ALTER TABLE later ALTER extra SET DEFAULT 0"),
    ] {
        let held = || {
            Ok(sink
                .context
                .rejections
                .blocked_on()
                .filter(|(_, reason)| reason.contains(advice)))
        };
        assert_eq!(wait::until(advice, LATER, held)?.0, RecordOrigin::Table);
        server.sql(fix)?;
    }
    checkpoint()?;
    assert_eq!(contents(server, "later")?, "1=a");
    assert!(sink.dead_letters().is_empty());
    Ok(())
}

fn another_unique_index_overwrites_nothing(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE phones (id int PRIMARY KEY, word varchar(5), CONSTRAINT one_each UNIQUE (word))",
    )?;
    let mut sink = Sink::new(server, "phones", &[0], RejectionPolicy::default())?;
    refused(
        put(&mut sink.writer, &[(1, "desk"), (2, "desk")]),
        &["unique", "one_each"],
    );
    assert_eq!(contents(server, "phones")?, "1=desk");
    assert!(
        sink.warnings().contains("unique index 'one_each'"),
        "{}",
        sink.warnings()
    );
    if server.product == Product::MariaDb {
        server.sql(
            "CREATE TABLE prefixed (id int, word varchar(9) COLLATE utf8mb4_nopad_bin, UNIQUE (word(2)))",
        )?;
        let mut sink = Sink::new(server, "prefixed", &[1], DEAD_LETTERS)?;
        put(&mut sink.writer, &[(1, "abc"), (2, "abd"), (3, "abc")])?;
        assert_eq!(
            (contents(server, "prefixed")?.as_str(), sink.dead_letters()),
            ("3=abc", vec![1])
        );

        server.sql("CREATE TABLE counted (id int AUTO_INCREMENT PRIMARY KEY, word text)")?;
        put(
            &mut Sink::new(server, "counted", &[0], RejectionPolicy::default())?.writer,
            &[(0, "a"), (1, "b")],
        )?;
        assert_eq!(contents(server, "counted")?, "0=a 1=b");
    }
    Ok(())
}

fn keys_that_collate_equal_overwrite_nothing(server: &mut Server) -> Result<()> {
    if server.product == Product::Postgres {
        server.sql(
            "CREATE EXTENSION citext;
             CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level1', deterministic = false)",
        )?;
    }
    let cases = server.either(
        [("citext", "A"), ("text COLLATE caseless", "ä")],
        [
            ("varchar(5) CHARACTER SET latin1", "A"),
            ("varchar(5) COLLATE utf8mb4_bin", "a "),
        ],
    );
    for (stored, other) in cases {
        server.sql(&format!(
            "DROP TABLE IF EXISTS names; CREATE TABLE names (id bigint, word {stored} PRIMARY KEY)"
        ))?;
        let mut sink = Sink::new(server, "names", &[1], DEAD_LETTERS)?;
        sink.apply(&[(Insert, 1, "a"), (Insert, 2, other), (Insert, 3, "é")])?;
        sink.apply(&[(UpdateAfter, 4, "a"), (Delete, 2, other), (Delete, 3, "é")])?;
        assert_eq!(
            (contents(server, "names")?.as_str(), sink.dead_letters()),
            ("4=a", vec![1]),
            "{stored}"
        );
        assert!(sink.warnings().contains("collation"), "{}", sink.warnings());
        sink.apply(&[(Delete, 4, "a"), (Insert, 5, other)])?;
        assert_eq!(server.sql("SELECT id FROM names")?, "5");

        // A key of all columns has nothing to update.
        server.sql(&format!(
            "DROP TABLE names; CREATE TABLE names (id bigint, word {stored}, PRIMARY KEY (id, word))"
        ))?;
        let mut sink = Sink::new(server, "names", &[0, 1], DEAD_LETTERS)?;
        put(&mut sink.writer, &[(1, "a")])?;
        put(&mut sink.writer, &[(1, other), (1, "a")])?;
        assert_eq!(
            (contents(server, "names")?.as_str(), sink.dead_letters()),
            ("1=a", vec![1]),
            "{stored}"
        );
    }
    Ok(())
}

fn keys_that_would_be_rounded_are_rejected(server: &mut Server) -> Result<()> {
    let create = |server: &mut Server, stored: &str| {
        server.sql(&format!(
            "DROP TABLE IF EXISTS coarse; CREATE TABLE coarse (id bigint, word {stored} PRIMARY KEY)"
        ))
    };
    for (stored, exact, rounded) in [
        (
            server.either("timestamp(0)", "datetime"),
            "2024-01-01 00:00:00",
            "2024-01-01 00:00:00.25",
        ),
        ("decimal(3, 1)", "1.2", "1.21"),
    ] {
        create(server, stored)?;
        let mut sink = Sink::new(server, "coarse", &[1], DEAD_LETTERS)?;
        sink.apply(&[(Insert, 1, exact), (Insert, 2, rounded)])?;
        assert_eq!(sink.dead_letters(), [1], "{stored}");
        sink.apply(&[(Delete, 2, rounded)])?;
        assert_eq!(server.sql("SELECT id FROM coarse")?, "1", "{stored}");
    }
    // A key need not have the database's spelling.
    create(server, "int")?;
    let mut sink = Sink::new(server, "coarse", &[1], RejectionPolicy::default())?;
    sink.apply(&[(Insert, 1, "00"), (Delete, 1, "abc")])?;
    assert_eq!(server.sql("SELECT id FROM coarse")?, "1");
    assert_eq!(sink.warnings(), "");
    sink.apply(&[(Delete, 1, "00")])?;
    assert_eq!(server.sql("SELECT id FROM coarse")?, "");
    // The database must not compare text as numbers.
    server.sql("CREATE TABLE digits (id varchar(5) PRIMARY KEY, word text); INSERT INTO digits VALUES ('7', 'a'), ('07', 'b')")?;
    Sink::new(server, "digits", &[0], RejectionPolicy::default())?.apply(&[(Delete, 7, "a")])?;
    assert_eq!(contents(server, "digits")?, "07=b");
    Ok(())
}

fn tables_of_mariadb_without_index_or_transactions(server: &mut Server) -> Result<()> {
    if server.product != Product::MariaDb {
        return Ok(());
    }
    server.sql("CREATE TABLE totals (n int AUTO_INCREMENT PRIMARY KEY, id bigint, word text)")?;
    let mut sink = Sink::new(server, "totals", &[0], RejectionPolicy::default())?;
    put(&mut sink.writer, &[(1, "a"), (2, "a"), (3, "a")])?;
    sink.apply(&[
        (UpdateAfter, 1, "b"),
        (UpdateAfter, 2, "a"),
        (Delete, 3, "a"),
        (Insert, 4, "a"),
    ])?;
    assert_eq!(contents(server, "totals")?, "1=b 2=a 4=a");
    assert!(sink.warnings().contains("no unique index"), "{}", sink.warnings());

    server.sql("CREATE TABLE old (id int, word varchar(5)) ENGINE = MyISAM")?;
    let mut sink = Sink::new(server, "old", &[], DEAD_LETTERS)?;
    put(&mut sink.writer, &[(1, "a"), (2, "lengthy"), (3, "c")])?;
    assert_eq!(
        (contents(server, "old")?.as_str(), sink.dead_letters()),
        ("1=a 3=c", vec![1])
    );

    let lax = format!("{}?jdbcCompliantTruncation=false", server.url());
    let mut sink = Sink::of(
        &table(server, &[("table-name", "old"), ("url", &lax)]),
        RejectionPolicy::default(),
    )?;
    put(&mut sink.writer, &[])?;
    let warnings = sink.warnings();
    assert!(
        warnings.contains("strict sql_mode") && warnings.contains("narrower"),
        "{warnings}"
    );
    Ok(())
}
