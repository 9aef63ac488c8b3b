//! The `jdbc` sink's `COPY` and array parameters leave what its plain `INSERT`s leave.

use crate::jdbc_steps::{context, put, rows, table, writer_of};
use anyhow::Result;
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float32Array, Float64Array,
    Int64Array, ListArray, RecordBatch, StringArray, TimestampMillisecondArray, UInt32Array,
};
use arrow::datatypes::Int32Type;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::{SinkContext, SinkWriter};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::rejection::{RecordOrigin, RejectionPolicy, Rejections};
use std::sync::Arc;
use test_kit::cluster::Turn;
use test_kit::database::{Product, SHOP, Server};

/// Enough for a statement in bulk.
const ROWS: i64 = 300;
/// A column that shows the form of the statement that has inserted its row.
const FORM: &str = "form text DEFAULT substring(current_query() FROM '^COPY|unnest|VALUES')";
// Writers of one job on a shared server would end each other's transactions.
const VALUES_JOB: JobId = JobId(11);
const TABLES_JOB: JobId = JobId(12);
const CHANGES_JOB: JobId = JobId(13);
const KEYS: [&[usize]; 2] = [&[], &[0]];

fn spec(server: &Server, name: &str, key: &[usize]) -> TableSpec {
    TableSpec {
        primary_key: key.to_vec(),
        ..table(server, &[("table-name", name)])
    }
}

fn many(word: &str) -> Vec<(i64, &str)> {
    (0..ROWS).map(|id| (id, word)).collect()
}

/// Writes so many rows in one flush. They repeat the `values`.
fn write_values(spec: TableSpec, values: &ArrayRef, count: u32) -> Result<()> {
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..i64::from(count)));
    let indexes = UInt32Array::from_iter_values((0..count).map(|id| id % values.len() as u32));
    let words = arrow::compute::take(values.as_ref(), &indexes, None)?;
    let batch = RecordBatch::try_from_iter([("id", ids), ("word", words)])?;
    let spec = TableSpec {
        schema: batch.schema(),
        ..spec
    };
    let mut writer = writer_of(&spec, VALUES_JOB, 1)?;
    writer.write(&batch)?;
    writer.prepare(CheckpointId(1))?()?;
    Ok(())
}

fn texts(values: &[&str]) -> ArrayRef {
    Arc::new(
        values
            .iter()
            .copied()
            .map(Some)
            .chain([None])
            .collect::<StringArray>(),
    )
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_bulk_stores_each_value_as_a_plain_insert_does() -> Result<()> {
    let _turn = Turn::shared();
    let server = Server::shared(Product::Postgres)?;
    server.sql(
        "CREATE TYPE mood AS ENUM ('NULL', 'a b'); CREATE TYPE pair AS (a int, b text);
         CREATE DOMAIN short AS varchar(3) CHECK (VALUE <> 'no')",
    )?;
    let awkward = texts(&["", "NULL", "\\N", "\\.", "a\tb\r\nc", " \"{ä},\\ ", "\\"]);
    let booleans: ArrayRef = Arc::new(BooleanArray::from(vec![Some(true), Some(false), None]));
    let integers: ArrayRef = Arc::new(Int64Array::from(vec![
        Some(i64::MIN),
        Some(i64::MAX),
        Some(0),
        None,
    ]));
    let floats: ArrayRef = Arc::new(Float32Array::from(vec![
        1.1,
        -0.0,
        1e-7,
        f32::NAN,
        f32::NEG_INFINITY,
    ]));
    let doubles: ArrayRef = Arc::new(Float64Array::from(vec![0.1 + 0.2, 1.0, 2.5, -1e-300]));
    let decimals: ArrayRef =
        Arc::new(Decimal128Array::from(vec![-5, 0, 2500, 12_345]).with_precision_and_scale(9, 3)?);
    let bytes: ArrayRef = Arc::new(BinaryArray::from_vec(vec![&b""[..], b"\0\xff\\\n"]));
    let dates: ArrayRef = Arc::new(Date32Array::from(vec![Some(-1), Some(20_000), None]));
    let stamps: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![-1, 1_700_000_000_500]));
    let lists = [Some(vec![Some(1), None]), Some(Vec::new()), None];
    let lists: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists));
    // The values, their column, and the form without a key and with one.
    let cases = [
        (awkward, "text", ["COPY", "unnest"]),
        (texts(&["a", "abc  "]), "char(3)", ["COPY", "unnest"]),
        (texts(&["a", "abc  "]), "varchar(3)", ["COPY", "unnest"]),
        (texts(&["a", "abc  "]), "short", ["COPY", "unnest"]),
        (texts(&["101"]), "bit(3)", ["COPY", "unnest"]),
        (texts(&["NULL", "a b"]), "mood", ["COPY", "unnest"]),
        (texts(&["(1,\"a b\")", "(,)"]), "pair", ["COPY", "unnest"]),
        (texts(&["{\"a\": \"\\n\"}", "null"]), "jsonb", ["COPY", "unnest"]),
        (texts(&["1", "3 years"]), "interval year", ["unnest", "unnest"]),
        (texts(&["(1,2),(3,4)"]), "box", ["COPY", "VALUES"]),
        (booleans.clone(), "boolean", ["COPY", "unnest"]),
        (booleans, "text", ["unnest", "unnest"]),
        (integers.clone(), "bigint", ["COPY", "unnest"]),
        (integers.clone(), "numeric(30,2)", ["COPY", "unnest"]),
        (integers, "real", ["unnest", "unnest"]),
        (floats.clone(), "real", ["COPY", "unnest"]),
        (floats, "double precision", ["unnest", "unnest"]),
        (doubles.clone(), "double precision", ["COPY", "unnest"]),
        (doubles.clone(), "numeric", ["unnest", "unnest"]),
        (doubles, "int", ["unnest", "unnest"]),
        (decimals.clone(), "numeric(5,2)", ["COPY", "unnest"]),
        (decimals, "int", ["unnest", "unnest"]),
        (bytes, "bytea", ["COPY", "unnest"]),
        (dates, "timestamptz", ["COPY", "unnest"]),
        (stamps.clone(), "timestamptz(0)", ["COPY", "unnest"]),
        (stamps, "date", ["COPY", "unnest"]),
        (lists, "int[]", ["COPY", "VALUES"]),
    ];
    for (case, (values, stored, forms)) in cases.iter().enumerate() {
        let names = ["plain", "appended", "keyed"].map(|name| format!("{name}{case}"));
        let create =
            |name: &String| format!("CREATE TABLE {name} (id int PRIMARY KEY, word {stored}, {FORM});");
        server.sql(&names.iter().map(create).collect::<String>())?;
        let count = values.len();
        let contents = |name: &str| {
            server.sql(&format!(
                "SELECT DISTINCT id % {count}, quote_nullable(word::text), form FROM {name} ORDER BY 1"
            ))
        };
        write_values(spec(&server, &names[0], &[]), values, count as u32)?;
        let plain = contents(&names[0])?;
        for ((name, key), form) in names[1..].iter().zip(KEYS).zip(forms) {
            write_values(spec(&server, name, key), values, ROWS as u32)?;
            assert_eq!(
                contents(name)?,
                plain.replace("VALUES", form),
                "{stored}, key {key:?}"
            );
            assert_eq!(
                server.sql(&format!("SELECT count(*) FROM {name}"))?,
                ROWS.to_string()
            );
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_bulk_writes_each_kind_of_table_as_a_plain_insert_does() -> Result<()> {
    let _turn = Turn::shared();
    let server = Server::shared(Product::Postgres)?;
    let base = format!("CREATE TABLE base (id int PRIMARY KEY, word text, {FORM})");
    let into = |definition: &str| format!("{base}; {definition}");
    let columns = |more: &str| format!("CREATE TABLE t (id int PRIMARY KEY, word text, {FORM}{more}");
    let rule = "CREATE TABLE t (LIKE base);
        CREATE RULE r AS ON INSERT TO t DO INSTEAD INSERT INTO base VALUES (NEW.id, NEW.word)";
    let policy = "); ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id >= 0)";
    let trigger = "); CREATE FUNCTION up() RETURNS trigger LANGUAGE plpgsql AS
        $$BEGIN NEW.word = upper(NEW.word); RETURN NEW; END$$;
        CREATE TRIGGER up BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION up()";
    let partitions =
        ") PARTITION BY RANGE (id); CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (100);
        CREATE TABLE high PARTITION OF t DEFAULT";
    let generated = ", n int GENERATED ALWAYS AS IDENTITY, twice int GENERATED ALWAYS AS (2 * id) STORED)";
    // The definition of `t`, the rows that it must lead to, and the form without a key and with one.
    let cases = [
        (
            into("CREATE VIEW t AS SELECT id, word FROM base"),
            "base WHERE word = 'a'",
            &["unnest", "unnest"][..],
        ),
        (into(rule), "base WHERE word = 'a'", &["unnest"]),
        (columns(policy), "t WHERE word = 'a'", &["unnest", "unnest"]),
        (columns(trigger), "t WHERE word = 'A'", &["unnest", "unnest"]),
        (
            columns(partitions),
            "(TABLE low UNION TABLE high) AS t",
            &["COPY", "unnest"],
        ),
        (
            columns(generated),
            "t WHERE n = id + 1 AND twice = 2 * id",
            &["COPY", "unnest"],
        ),
        (
            format!("CREATE DOMAIN d AS int; {}", columns(", more d)")),
            "t",
            &["unnest", "unnest"],
        ),
    ];
    for (definition, expected, forms) in cases {
        for (key, form) in KEYS.into_iter().zip(forms) {
            server.sql(&format!(
                "DROP SCHEMA public CASCADE; CREATE SCHEMA public; {definition}"
            ))?;
            put(
                &mut writer_of(&spec(&server, "t", key), TABLES_JOB, 1)?,
                &many("a"),
            )?;
            let found = server.sql(&format!("SELECT form, count(*) FROM {expected} GROUP BY form"))?;
            assert_eq!(found, format!("{form}\t{ROWS}"), "{definition}, key {key:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_bulk_follows_a_changed_definition_at_once() -> Result<()> {
    let _turn = Turn::shared();
    let server = Server::shared(Product::Postgres)?;
    let word = "2024-01-01 12:00:00";
    let refusing = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
        $$BEGIN IF current_query() LIKE 'COPY%' THEN RAISE 'no COPY'; END IF; RETURN NULL; END$$;
        ALTER TABLE t ALTER word TYPE timestamp;
        CREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH STATEMENT EXECUTE FUNCTION refuse()";
    for (key, change, target) in [
        (KEYS[1], "ALTER TABLE t ALTER word TYPE timestamp", "t"),
        (
            KEYS[0],
            "CREATE RULE r AS ON INSERT TO t DO INSTEAD INSERT INTO other VALUES (NEW.id, '2024-01-01 12:00')",
            "other",
        ),
        (
            KEYS[0],
            "ALTER TABLE t ALTER word TYPE timestamp, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
            CREATE POLICY p ON t USING (true)",
            "t",
        ),
        (KEYS[0], refusing, "t"),
    ] {
        server.sql(
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public;
             CREATE TABLE t (id int PRIMARY KEY, word date); CREATE TABLE other (id int, word timestamp)",
        )?;
        let mut writer = writer_of(&spec(&server, "t", key), CHANGES_JOB, 1)?;
        put(&mut writer, &[(-1, word)])?;
        server.sql(change)?;
        put(&mut writer, &many(word))?;
        let found = server.sql(&format!(
            "SELECT word, count(*) FROM {target} WHERE id >= 0 GROUP BY word"
        ))?;
        assert_eq!(found, format!("{word}\t{ROWS}"), "{change}");
    }
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn jdbc_bulk_rejects_single_rows_and_leaves_no_state_in_a_pooler() -> Result<()> {
    let _turn = Turn::shared();
    let server = Server::start(Product::Postgres)?;
    let pooler = server.start_pooler()?;
    let state = "SELECT pg_backend_pid(), (SELECT count(*) FROM pg_prepared_statements)";
    let before = server.sql_through(&pooler, state)?;
    let url = format!("jdbc:postgresql://127.0.0.1:{}/{SHOP}", pooler.port);
    let mut values: Vec<_> = (0..3000).map(|id| (id, "ok")).collect();
    values[0].1 = "lengthy";
    values[1200].0 = 1 << 40;
    values[2999].1 = "a\0b";
    for (key, form) in KEYS.into_iter().zip(["COPY", "unnest"]) {
        server.sql(&format!(
            "DROP TABLE IF EXISTS items; CREATE TABLE items (id int PRIMARY KEY CHECK (id <> 1700), word varchar(5), {FORM})"
        ))?;
        let rejections = Arc::new(Rejections::new(RejectionPolicy {
            dead_letters: true,
            blocks_sink: false,
        }));
        let sink = holdfast_connectors::registry().sink(&TableSpec {
            primary_key: key.to_vec(),
            ..table(&server, &[("url", &url)])
        })?;
        let mut writer: Box<dyn SinkWriter> = sink.writer(SinkContext {
            rejections: rejections.clone(),
            ..context(JobId(1), 1)
        })?;
        writer.write(&rows(&values))?;
        writer.prepare(CheckpointId(1))?()?;
        let letters = rejections.take_dead_letters(u64::MAX);
        assert!(
            letters[0].reason.contains("column 'word'"),
            "{}",
            letters[0].reason
        );
        let origins: Vec<_> = letters.into_iter().map(|letter| letter.origin).collect();
        assert_eq!(origins, [0, 1200, 1700, 2999].map(RecordOrigin::Row));
        let found = server.sql(&format!("SELECT count(*), bool_or(form = '{form}') FROM items"))?;
        assert_eq!(found, "2996\tt");
        assert_eq!(server.sql_through(&pooler, state)?, before);
    }
    Ok(())
}
