//! The `jdbc` connector stepped by hand against real servers, for what a script cannot bring about at a chosen moment:
//! deletions, an old attempt that writes late, a scan or lookup that is interrupted.

use anyhow::Result;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use holdfast_common::clock::SystemClock;
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::RowKind::{Delete, Insert, UpdateAfter, UpdateBefore};
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorErrorKind, Lookup, LookupContext, Readiness, SinkContext, SinkWriter,
    SourceContext, SourcePoll, SourceReader, SplitState, Wake,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::warnings::Warnings;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_kit::cluster::Turn;
use test_kit::database::{Product, SHOP, Server};
use test_kit::wait::{self, LATER, SOON};

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_step_by_step() -> Result<()> {
    run(
        Server::start,
        &[
            |server| {
                server
                    .sql("CREATE TABLE items (id int PRIMARY KEY, word varchar(5))")
                    .map(drop)
            },
            |server| the_last_change_of_a_key_wins(server),
            |server| an_old_attempt_is_shut_out(server),
            |server| rows_are_flushed_by_time_and_number(server),
            |server| refusals_name_their_cause(server),
            an_absent_server_holds_the_writer_back,
            an_interrupted_scan_is_exact,
            a_scan_resumes_by_key_in_a_changed_table,
            a_scan_that_needs_its_order_blocks_in_a_changed_table,
            lookups_find_the_rows_of_each_key,
            tls_checks_what_the_url_asks_for,
        ],
    )
}

pub type Step = fn(&mut Server) -> Result<()>;

/// Runs the steps against a new database of each product. A step that fails does not hide the others' results.
pub fn run(start: fn(Product) -> Result<Server>, steps: &[Step]) -> Result<()> {
    let _turn = Turn::shared();
    let mut failed = Vec::new();
    for product in [Product::Postgres, Product::MariaDb] {
        let mut server = start(product)?;
        for (index, step) in steps.iter().enumerate() {
            println!("    {product:?}, step {index}");
            match catch_unwind(AssertUnwindSafe(|| step(&mut server))) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => failed.push(format!("{product:?}, step {index}: {error:?}")),
                Err(_) => failed.push(format!("{product:?}, step {index}: panicked")),
            }
        }
    }
    anyhow::ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("id", DataType::Int64, false),
        Field::new("word", DataType::Utf8, true),
    ]))
}

pub fn table(server: &Server, more: &[(&str, &str)]) -> TableSpec {
    let url = server.url();
    let options = [
        ("url", url.as_str()),
        ("table-name", "items"),
        ("username", SHOP),
        ("password", SHOP),
    ];
    TableSpec {
        name: "t".into(),
        connector: "jdbc".into(),
        options: options
            .iter()
            .chain(more)
            .map(|(key, value)| ((*key).into(), (*value).into()))
            .collect(),
        schema: schema(),
        primary_key: vec![0],
        ..TableSpec::default()
    }
}

pub fn rows(rows: &[(i64, &str)]) -> RecordBatch {
    let (ids, words): (Vec<_>, Vec<_>) = rows.iter().copied().unzip();
    RecordBatch::try_new(
        schema(),
        vec![
            Arc::new(Int64Array::from(ids)),
            Arc::new(StringArray::from(words)),
        ],
    )
    .unwrap()
}

pub fn context(job: JobId, attempt: u64) -> SinkContext {
    SinkContext {
        job,
        attempt: AttemptId(attempt),
        uid: "sink".into(),
        subtask: 0,
        parallelism: 1,
        clock: Arc::new(SystemClock),
        tmp_dir: std::env::temp_dir(),
        wake: Wake::default(),
        warnings: Arc::default(),
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        rejections: Arc::default(),
        lease: Default::default(),
        is_replaying: false,
        restored: None,
    }
}

pub fn writer_of(table: &TableSpec, job: JobId, attempt: u64) -> Result<Box<dyn SinkWriter>> {
    Ok(holdfast_connectors::registry()
        .sink(table)?
        .writer(context(job, attempt))?)
}

pub fn writer(table: &TableSpec) -> Result<Box<dyn SinkWriter>> {
    writer_of(table, JobId(1), 1)
}

/// Writes rows and takes a checkpoint.
pub fn put(writer: &mut Box<dyn SinkWriter>, values: &[(i64, &str)]) -> Result<()> {
    writer.write(&rows(values))?;
    writer.prepare(CheckpointId(1))?()?;
    Ok(())
}

#[track_caller]
pub fn refused(result: Result<()>, parts: &[&str]) {
    let error = result.unwrap_err().to_string();
    println!("      {error}");
    assert!(
        error.contains("table 't'") && !error.contains("sesame"),
        "{error}"
    );
    assert!(
        parts.iter().all(|part| error.contains(part)),
        "{parts:?}: {error}"
    );
}

/// The warnings of a job whose user has accepted the loss with which `result` has failed.
#[track_caller]
pub fn accepting(result: Result<()>, parts: &[&str]) -> Arc<Warnings> {
    let error = result.unwrap_err();
    let kind = error.downcast_ref().map(|error: &ConnectorError| error.kind);
    assert_eq!(kind, Some(ConnectorErrorKind::Loss), "{error}");
    let loss = LossId::named_in(&error.to_string()).unwrap();
    refused(Err(error), parts);
    Arc::new(Warnings::accepting([loss].into()))
}

/// The ids of each key's rows.
pub fn look_up(lookup: &mut dyn Lookup, keys: &[ArrayRef]) -> Result<Vec<Vec<i64>>> {
    lookup.request(keys)?;
    let found = wait::until("an answer", LATER, || Ok(lookup.poll_result().transpose()))??;
    let ids = found.rows.column(0).as_primitive::<Int64Type>().values();
    let sorted = |range: std::ops::Range<usize>| {
        let mut ids = ids[range].to_vec();
        ids.sort_unstable();
        ids
    };
    Ok(found.ranges.into_iter().map(sorted).collect())
}

pub fn lookup_in(table: &TableSpec, keys: &[usize]) -> Result<Box<dyn Lookup>> {
    let context = LookupContext {
        clock: Arc::new(SystemClock),
        wake: Wake::default(),
        restored: None,
    };
    Ok(holdfast_connectors::registry()
        .source(table)?
        .lookup(keys, context)?)
}

fn lookups_find_the_rows_of_each_key(server: &mut Server) -> Result<()> {
    let lookup =
        |server: &Server, name, keys: &[usize]| lookup_in(&table(server, &[("table-name", name)]), keys);
    // Both databases take a capital for its small letter in such a column, and SQL does not.
    let word = |letter: &str| [8, 4, 4, 4, 12].map(|length| letter.repeat(length)).join("-");
    let (a, b, kind) = (word("a"), word("b"), server.either("uuid", "varchar(36)"));
    server.sql(&format!("CREATE TABLE asked (id int, word {kind}); INSERT INTO asked VALUES (1, '{a}'), (2, '{a}'), (99, '{b}'), (4, NULL)"))?;
    let words = [
        Some(word("A")),
        None,
        Some(word("c")),
        Some(b),
        Some(a.clone()),
        Some(a),
    ];
    let words: ArrayRef = Arc::new(StringArray::from(words.to_vec()));
    let mut by_word = lookup(server, "asked", &[1])?;
    let wanted = [&[][..], &[], &[], &[99], &[1, 2], &[1, 2]];
    assert_eq!(look_up(&mut *by_word, std::slice::from_ref(&words))?, wanted);

    let ids = Arc::new(Int64Array::from(vec![2, 4, 1, 1, 1, 2]));
    let by_both = look_up(&mut *lookup(server, "asked", &[1, 0])?, &[words.clone(), ids])?;
    assert_eq!(by_both, [&[][..], &[], &[], &[], &[1], &[2]]);
    // More keys than a statement has.
    let by_id = look_up(
        &mut *lookup(server, "asked", &[0])?,
        &[Arc::new(Int64Array::from_iter_values(0..101))],
    )?;
    assert_eq!((by_id.concat(), &by_id[99][..]), (vec![1, 2, 4, 99], &[99][..]));

    refused(
        look_up(
            &mut *lookup(server, "absent", &[1])?,
            std::slice::from_ref(&words),
        )
        .map(drop),
        &["create the table first"],
    );
    server.kill_9()?;
    server.restart()?;
    assert_eq!(look_up(&mut *by_word, &[words])?, wanted);
    Ok(())
}

fn the_last_change_of_a_key_wins(server: &Server) -> Result<()> {
    let mut items = writer(&table(server, &[]))?;
    put(&mut items, &[(1, "a"), (2, "a"), (3, "a"), (1, "b"), (4, "a")])?;
    let changed = rows(&[(2, "a"), (3, "a"), (3, "c"), (5, "a"), (5, "a"), (4, "a")]);
    items.write_changelog(
        &changed,
        &[Delete, UpdateBefore, UpdateAfter, Insert, Delete, Delete],
    )?;
    put(&mut items, &[(4, "d")])?;
    assert_eq!(server.sql("SELECT * FROM items ORDER BY id")?, "1\tb\n3\tc\n4\td");

    server.sql("CREATE TABLE spelt (id int, word int PRIMARY KEY)")?;
    let mut spelt = writer(&TableSpec {
        primary_key: vec![1],
        ..table(server, &[("table-name", "spelt")])
    })?;
    put(&mut spelt, &[(1, "07"), (2, "07")])?;
    assert_eq!(server.sql("SELECT * FROM spelt")?, "2\t7");

    // A key of all columns, and more rows than one statement has.
    server.sql("CREATE TABLE pairs (id int, word varchar(5), PRIMARY KEY (id, word))")?;
    let mut pairs = writer(&TableSpec {
        primary_key: vec![1, 0],
        ..table(server, &[("table-name", "pairs")])
    })?;
    let many: Vec<_> = (0..1002).map(|id| (id, "a")).collect();
    put(&mut pairs, &many)?;
    pairs.write_changelog(&rows(&many[1..]), &[Delete; 1001])?;
    put(&mut pairs, &many[..1])?;
    assert_eq!(server.sql("SELECT * FROM pairs")?, "0\ta");
    Ok(())
}

fn an_old_attempt_is_shut_out(server: &Server) -> Result<()> {
    let attempt = |number| writer_of(&table(server, &[]), JobId(2), number);
    let mut old = attempt(7)?;
    put(&mut old, &[(1, "old")])?;
    let mut new = attempt(12)?;
    put(&mut new, &[(1, "new")])?;
    refused(put(&mut old, &[(1, "late")]), &["attempt 12 "]);
    refused(put(&mut attempt(9)?, &[(1, "late")]), &["attempt 12 "]);
    assert_eq!(server.sql("SELECT word FROM items WHERE id = 1")?, "new");
    // Another job has a seat of its own.
    put(&mut writer(&table(server, &[]))?, &[(1, "other")])
}

fn rows_are_flushed_by_time_and_number(server: &Server) -> Result<()> {
    let mut writer = writer(&table(server, &[("sink.buffer-flush.max-rows", "2")]))?;
    writer.write(&rows(&[(10, "due")]))?;
    assert_eq!(writer.poll(0)?, Readiness::Ready(Some(Duration::from_secs(1))));
    assert_eq!(
        writer.poll(999)?,
        Readiness::Ready(Some(Duration::from_millis(1)))
    );
    for (more, expected) in [(&[][..], "1"), (&[(11, "due"), (12, "due")], "3")] {
        writer.write(&rows(more))?;
        wait::until_true("a flush", SOON, || {
            writer.poll(1000)?;
            Ok(server.sql("SELECT COUNT(*) FROM items WHERE word = 'due'")? == expected)
        })?;
    }
    Ok(())
}

fn refusals_name_their_cause(server: &Server) -> Result<()> {
    let write =
        |options: &[(&str, &str)], values: &[(i64, &str)]| put(&mut writer(&table(server, options))?, values);
    server.sql("CREATE TABLE narrow (id int PRIMARY KEY); CREATE TABLE keyless (id int, word text)")?;
    refused(
        write(&[("password", "sesame")], &[]),
        &["check 'username' and 'password'"],
    );
    refused(
        write(&[("table-name", "absent")], &[]),
        &["absent", "create the table"],
    );
    refused(write(&[("table-name", "narrow")], &[]), &["narrow", "word"]);
    refused(
        write(&[], &[(1, "fits"), (2, "lengthy")]),
        &["column 'word'", "too long"],
    );
    refused(write(&[], &[(1 << 40, "a")]), &["column 'id'", "of range"]);
    if server.product == Product::Postgres {
        refused(write(&[("table-name", "keyless")], &[]), &["unique index"]);
        server.sql(r#"CREATE SCHEMA side; CREATE TABLE side."Items" (LIKE items INCLUDING ALL)"#)?;
        let url = format!("{}?currentSchema=side&stringtype=unspecified", server.url());
        refused(
            write(&[("url", &url), ("table-name", "Items")], &[]),
            &["does not exist"],
        );
        write(&[("url", &url), ("table-name", "\"Items\"")], &[(1, "a")])?;
    }
    Ok(())
}

fn an_absent_server_holds_the_writer_back(server: &mut Server) -> Result<()> {
    let mut patient = writer_of(&table(server, &[]), JobId(3), 1)?;
    let mut hasty = writer(&table(server, &[("connection.max-retry-timeout", "1s")]))?;
    put(&mut patient, &[])?;
    put(&mut hasty, &[])?;
    server.kill_9()?;
    let mut taken = 0;
    while patient.poll(0)? != Readiness::Full {
        patient.write(&rows(&[(taken, "held")]))?;
        taken += 1;
        assert!(taken < 10_000, "the writer takes rows without a limit");
    }
    refused(put(&mut hasty, &[(1, "a")]), &["unreachable for 1s"]);
    server.restart()?;
    put(&mut patient, &[])?;
    assert_eq!(
        server.sql("SELECT COUNT(*) FROM items WHERE word = 'held'")?,
        taken.to_string()
    );
    Ok(())
}

pub fn reader(
    table: &TableSpec,
    (subtask, parallelism): (u32, u32),
    restored: &[SplitState],
    warnings: &Arc<Warnings>,
) -> Result<Box<dyn SourceReader>> {
    let context = SourceContext {
        job: JobId(1),
        subtask,
        parallelism,
        clock: Arc::new(SystemClock),
        bad_records: Arc::default(),
        warnings: warnings.clone(),
        wake: Wake::default(),
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        rejections: Arc::default(),
    };
    Ok(holdfast_connectors::registry()
        .source(table)?
        .reader(context, restored.to_vec())?)
}

/// The next ids, until there are `enough` or the table ends.
pub fn read(reader: &mut Box<dyn SourceReader>, enough: usize) -> Result<Vec<i64>> {
    let (mut ids, began) = (Vec::new(), Instant::now());
    while ids.len() < enough {
        assert!(began.elapsed() < LATER, "the scan stands still");
        // Fewer rows than a piece has, so that positions fall inside pieces.
        match reader.poll(37)? {
            SourcePoll::Batch(batch) => ids.extend(batch.rows.column(0).as_primitive::<Int64Type>().values()),
            SourcePoll::Pending(_) => std::thread::sleep(Duration::from_millis(1)),
            SourcePoll::SplitFinished(_) => {}
            SourcePoll::Changes(..) | SourcePoll::Marker(_) => panic!("the table only inserts"),
            SourcePoll::End => break,
        }
    }
    Ok(ids)
}

/// Reads at least so many ids, and returns them with a checkpoint.
fn interrupt(table: &TableSpec, rows: usize) -> Result<(Vec<i64>, Vec<SplitState>)> {
    let mut scan = reader(table, (0, 1), &[], &Arc::default())?;
    Ok((read(&mut scan, rows)?, scan.snapshot()?))
}

fn a_scan_resumes_by_key_in_a_changed_table(server: &mut Server) -> Result<()> {
    let numbers = server.either("generate_series(1, 100) AS seq", "seq_1_to_100");
    let text = "CONCAT(CASE seq % 3 WHEN 0 THEN 'é''' WHEN 1 THEN 'A' ELSE 'b' END, seq % 5)";
    let uuid = server.either("md5(seq::text)::uuid", "UUID()");
    let bytes = server.either("decode(md5(seq::text), 'hex')", "UNHEX(MD5(seq))");
    let time = server.either(
        "'2024-01-01'::date + seq * interval '1 ms'",
        "'2024-01-01' + INTERVAL seq MICROSECOND",
    );
    // The script declares only the key `id`, which counts where the database has none.
    for (kind, value, key) in [
        ("int", "0", ""),
        ("bigint", "9223372036854775807 - seq", ", PRIMARY KEY (k)"),
        (
            "decimal(30, 2)",
            "seq / 4.0 - 100000000000000000000",
            ", PRIMARY KEY (k)",
        ),
        (
            server.either("text", "varchar(9) CHARACTER SET latin1"),
            text,
            ", PRIMARY KEY (k, id)",
        ),
        ("uuid", uuid, ", PRIMARY KEY (k)"),
        (server.either("bytea", "binary(16)"), bytes, ", PRIMARY KEY (k)"),
        (
            server.either("timestamptz", "datetime(6)"),
            time,
            ", PRIMARY KEY (k)",
        ),
    ] {
        server.sql(&format!(
            "DROP TABLE IF EXISTS keyed; CREATE TABLE keyed (id int, word text, k {kind} {key});
             INSERT INTO keyed SELECT seq * 77 % 100, 'w', {value} FROM {numbers}"
        ))?;
        let keyed = table(server, &[("table-name", "keyed")]);
        let (before, saved) = interrupt(&keyed, 1)?;
        server.sql(&format!(
            "UPDATE keyed SET word = 'x'; DELETE FROM keyed WHERE id = {}",
            before[0]
        ))?;
        let rest = read(&mut reader(&keyed, (0, 1), &saved, &Arc::default())?, usize::MAX)?;
        let mut ids = [before, rest].concat();
        ids.sort_unstable();
        assert_eq!(ids, Vec::from_iter(0..100), "{kind}");
    }
    Ok(())
}

fn a_scan_that_needs_its_order_blocks_in_a_changed_table(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    server.sql("CREATE TABLE timed (id int PRIMARY KEY, word text); INSERT INTO timed SELECT generate_series(99, 0, -1)")?;
    let timed = TableSpec {
        needs_order: true,
        ..table(server, &[("table-name", "timed")])
    };
    let (before, saved) = interrupt(&timed, 1)?;
    assert_eq!(before[..2], [99, 98]);
    server.sql("UPDATE timed SET word = 'x' WHERE id = 99")?;
    let blocked = read(&mut reader(&timed, (0, 1), &saved, &Arc::default())?, usize::MAX);
    accepting(blocked.map(drop), &["have changed"]);
    Ok(())
}

fn an_interrupted_scan_is_exact(server: &mut Server) -> Result<()> {
    const ALL: usize = usize::MAX;
    // Every id twice, in no order. The view has more bytes than sockets hold.
    let numbers = server.either("generate_series(1, 4000) AS seq", "seq_1_to_4000");
    server.sql(&format!(
        "CREATE TABLE heap (id int, word text); CREATE INDEX by_id ON heap (id);
         INSERT INTO heap SELECT seq * 77 % 2000, 'w' FROM {numbers};
         CREATE VIEW wide AS SELECT id, REPEAT(word, 5000) AS word FROM heap"
    ))?;
    let is_exact = |mut ids: Vec<i64>| {
        ids.sort_unstable();
        ids.into_iter().eq((0..4000).map(|at| at / 2))
    };
    let warnings = Arc::default();

    let mut wide = reader(
        &table(server, &[("table-name", "wide"), ("scan.fetch-size", "50")]),
        (0, 1),
        &[],
        &warnings,
    )?;
    let before = read(&mut wide, 100)?;
    server.kill_9()?;
    server.restart()?;
    assert!(is_exact([before, read(&mut wide, ALL)?].concat()));

    let mut parted = table(
        server,
        &[
            ("table-name", "heap"),
            ("scan.fetch-size", "100"),
            ("scan.partition.column", "id"),
            ("scan.partition.num", "3"),
            ("scan.partition.lower-bound", "0"),
            ("scan.partition.upper-bound", "1999"),
        ],
    );
    let mut interrupted = (Vec::new(), Vec::new());
    // The declared key is not unique in the database.
    for key in [vec![0], Vec::new()] {
        parted.primary_key = key;
        interrupted = interrupt(&parted, 2000)?;
        let (before, saved) = &interrupted;
        server.sql(server.either("VACUUM ANALYZE heap", "ANALYZE TABLE heap"))?;
        let rest = |share| read(&mut reader(&parted, share, saved, &warnings)?, ALL);
        assert!(is_exact([before.clone(), rest((0, 2))?, rest((1, 2))?].concat()));
    }
    assert_eq!(warnings.list(), []);

    // Passing over a number of rows would now lose one.
    let (before, saved) = interrupted;
    server.sql(&format!("DELETE FROM heap WHERE id = {}", before[1999]))?;
    let blocked = read(&mut reader(&parted, (1, 2), &saved, &warnings)?, ALL);
    let accepted = accepting(blocked.map(drop), &["partition 1", "have changed"]);
    let mut again = reader(&parted, (0, 1), &saved, &accepted)?;
    let first = read(&mut again, 1)?;
    let saved = again.snapshot()?;
    assert_eq!(
        (first.len() + read(&mut again, ALL)?.len()).to_string(),
        server.sql("SELECT COUNT(*) FROM heap WHERE id >= 666")?
    );
    // The acceptance does not cover a later interruption.
    server.sql(&format!("DELETE FROM heap WHERE id = {}", first[0]))?;
    accepting(
        read(&mut reader(&parted, (0, 1), &saved, &accepted)?, ALL).map(drop),
        &[],
    );

    let name = server.either("(SELECT * FROM spelt WHERE id = 2) AS s", "spelt");
    assert_eq!(
        read(
            &mut reader(&table(server, &[("table-name", name)]), (0, 1), &[], &warnings)?,
            ALL
        )?,
        [2]
    );
    Ok(())
}

fn tls_checks_what_the_url_asks_for(server: &mut Server) -> Result<()> {
    let write =
        |server: &Server, url: String| put(&mut writer(&table(server, &[("url", &url)]))?, &[(1, "tls")]);
    refused(
        write(server, format!("{}?sslmode=require", server.url())),
        &["does not support TLS"],
    );
    server.restart_with_tls()?;
    let [authority, certificate, key] =
        ["authority.pem", "shop.pem", "shop.key"].map(|name| server.file(name).display().to_string());
    let url = format!("{}?sslcert={certificate}&sslkey={key}", server.url());
    let verified = format!("{url}&sslmode=verify-full&sslrootcert={authority}");
    write(server, url.clone())?;
    write(server, format!("{url}&sslmode=require"))?;
    write(server, verified.clone())?;
    refused(
        write(server, format!("{url}&sslmode=disable")),
        &["cannot connect"],
    );
    refused(
        write(
            server,
            format!("{url}&sslmode=verify-ca&sslrootcert={certificate}"),
        ),
        &["UnknownIssuer"],
    );
    let by_name = verified.replace("127.0.0.1", "localhost");
    refused(write(server, by_name.clone()), &["not valid for name"]);
    if server.product == Product::Postgres {
        write(server, by_name.replace("verify-full", "verify-ca"))?;
    }
    Ok(())
}
