//! Filter pushdown into `jdbc` scans on real servers. A scan without its filter judges.

use crate::jdbc_steps::{read, reader, run, table};
use anyhow::Result;
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType as D, Decimal128Type, Field, Float64Type, Int64Type, Schema, TimeUnit};
use holdfast_common::features::LEVEL_MIN;
use holdfast_dataflow::connector::{SourceContext, SourcePoll, SourceReader, SplitState};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, FilterOperator, FilterValue, ScanFilter};
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_kit::database::Server;
use test_kit::wait::LATER;

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_scans_push_filters_down() -> Result<()> {
    run(
        Server::shared,
        &[
            |server| the_server_sends_every_row_that_the_job_keeps(server),
            |server| a_scan_resumes_under_another_filter(server),
        ],
    )
}

/// A table of `id` and `v`.
fn unfiltered(server: &Server, name: &str, declared: &D) -> TableSpec {
    let url = format!(
        "{}{}",
        server.url(),
        server.either("", "?zeroDateTimeBehavior=convertToNull")
    );
    let fields = vec![
        Field::new("id", D::Int64, true),
        Field::new("v", declared.clone(), true),
    ];
    TableSpec {
        schema: Arc::new(Schema::new(fields)),
        primary_key: Vec::new(),
        ..table(
            server,
            &[("url", &url), ("table-name", name), ("scan.fetch-size", "10")],
        )
    }
}

fn filtered(table: &TableSpec, test: &ColumnTest) -> TableSpec {
    let condition = ColumnCondition {
        column: 1,
        field: table.schema.fields()[1].clone(),
        test: test.clone(),
    };
    TableSpec {
        scan_filter: Some(ScanFilter::Column(condition)),
        ..table.clone()
    }
}

fn value_at(column: &ArrayRef, row: usize) -> Option<FilterValue> {
    Some(match column.data_type() {
        _ if column.is_null(row) => return None,
        D::Utf8 => FilterValue::Text(column.as_string::<i32>().value(row).into()),
        D::Float64 => FilterValue::Float(column.as_primitive::<Float64Type>().value(row)),
        D::Decimal128(..) => FilterValue::Exact(column.as_primitive::<Decimal128Type>().value(row)),
        _ => FilterValue::Exact(
            cast(column, &D::Int64)
                .unwrap()
                .as_primitive::<Int64Type>()
                .value(row)
                .into(),
        ),
    })
}

/// Reads `IS NULL`, or an operator and its constants, such as `= 7|8`.
fn parse_test(text: &str, declared: &D) -> ColumnTest {
    let operator = match text.split_once(' ').unwrap() {
        ("IS", "NULL") => return ColumnTest::IsNull,
        ("=", _) => None,
        ("<>", _) => Some(FilterOperator::NotEq),
        ("<", _) => Some(FilterOperator::Lt),
        ("<=", _) => Some(FilterOperator::LtEq),
        (">", _) => Some(FilterOperator::Gt),
        (">=", _) => Some(FilterOperator::GtEq),
        other => panic!("{other:?}"),
    };
    let constants =
        StringArray::from_iter_values(text.split_once(' ').unwrap().1.split('|').collect::<Vec<_>>());
    let constants = cast(&constants, declared).unwrap();
    let value = |row| value_at(&constants, row).unwrap();
    match operator {
        Some(operator) => ColumnTest::Compare(operator, value(0)),
        None => ColumnTest::In((0..constants.len()).map(value).collect()),
    }
}

fn open(table: &TableSpec, restored: &[SplitState]) -> Result<Box<dyn SourceReader>> {
    reader(table, (0, 1), restored, &Arc::default())
}

/// The number of rows that a scan reads, and the ids of those that pass the test.
fn scan(table: &TableSpec, test: &ColumnTest) -> Result<(usize, Vec<i64>)> {
    let mut scan = open(table, &[])?;
    let (mut count, mut kept, began) = (0, Vec::new(), Instant::now());
    loop {
        assert!(began.elapsed() < LATER, "the scan is blocked");
        match scan.poll(100)? {
            SourcePoll::Batch(batch) => {
                count += batch.rows.num_rows();
                let passes = |row: &usize| match value_at(batch.rows.column(1), *row) {
                    Some(value) => test.may_hold_between(&value, &value),
                    None => *test == ColumnTest::IsNull,
                };
                let ids = batch.rows.column(0).as_primitive::<Int64Type>();
                kept.extend((0..ids.len()).filter(passes).map(|row| ids.value(row)));
            }
            SourcePoll::End => return Ok((count, kept)),
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}

/// The declared type, the stored one, its values beside NULL, and tests with the number of rows that are fetched.
type FilterCase = (D, &'static str, &'static str, &'static [(&'static str, usize)]);

const MILLIS: D = D::Timestamp(TimeUnit::Millisecond, None);
const NANOS: D = D::Timestamp(TimeUnit::Nanosecond, None);

#[rustfmt::skip]
fn cases(server: &Server) -> Vec<FilterCase> {
    let instant = D::Timestamp(TimeUnit::Millisecond, Some("+00:00".into()));
    let both: Vec<FilterCase> = vec![
        (D::Int64, "int", "-7; 0; 7", &[("= 7", 1), ("<> 7", 2), ("> -1", 2), ("= 7|8|3000000000", 1), ("IS NULL", 1)]),
        (D::Int64, "varchar(9)", "'10'; '9'; '09'", &[("> 9", 4), ("= 9", 4)]),
        (D::Utf8, "int", "10; 9", &[("= 10", 3)]),
        (D::Decimal128(5, 1), "decimal(9, 3)", "1.15; 1.249; 1.25; -1.15; 5", &[("= 1.2", 3), ("<= 1.2", 4), (">= 1.2", 4), ("< -1.1", 1)]),
        (D::Float64, "float8", "0.1; 0; -1e300", &[("= 0.1", 1), ("< 0", 1)]),
        (D::Float64, "float4", "0.1; 2", &[("= 0.1", 3)]),
        (D::Boolean, "smallint", "0; 1; 5", &[("= true", 2), ("= false", 1)]),
        (D::Boolean, "boolean", "true; false", &[("= true", 1)]),
        (D::Utf8, "varchar(9)", "'a'; 'B'; 'it''s ?'; '🦀'", &[("= it's ?|🦀|x|\\", 2), ("< a", 5), ("<> b", 5)]),
        (D::Utf8, "uuid", "'123e4567-e89b-12d3-a456-426614174000'",
            &[("= 123e4567-e89b-12d3-a456-426614174000", 1), ("= x|123e4567-e89b-12d3-a456-426614174000", 2)]),
        (D::Date32, "date", "'1969-12-31'; '2024-02-29'", &[(">= 2024-02-29", 1), ("> 0001-01-01", 3)]),
        (MILLIS, "date", "'2024-02-20'; '2024-02-28'", &[("> 2024-02-27 23:59:59.999", 1), ("< 2024-02-20 01:00:00", 1)]),
        (instant, "timestamp(6) NULL", "'2024-01-01 00:00:00.0019'; '2024-06-01'", &[("< 2024-03-01 00:00:00", 1)]),
    ];
    let postgres: Vec<FilterCase> = vec![
        (D::Float64, "float8", "'NaN'; '-0'; 'Infinity'", &[("> 1", 2), ("= 0", 1)]),
        (D::Utf8, "char(3)", "'a'; 'b'", &[("= a  ", 1), ("<> a", 3)]),
        (D::Utf8, "point", "'(1,2)'", &[("= (1,2)", 2)]),
        (MILLIS, "timestamptz", "'2024-01-01 02:00:00.0019+02'; '2025-01-01'", &[("= 2024-01-01 00:00:00.001", 1)]),
        (NANOS, "timestamp", "'2024-01-01 00:00:00'; '2025-01-01'", &[("< 2024-01-01 00:00:00.000000001", 1)]),
    ];
    let mariadb: Vec<FilterCase> = vec![
        (D::Utf8, "varchar(3)", "'a'; 'A'; 'a '; 'b'", &[("= a", 3), ("<> a", 5)]),
        // The server refuses the second test.
        (D::Utf8, "varchar(3) CHARACTER SET latin1", "'é'; 'b'", &[("= é", 1), ("= é|🦀", 3)]),
        (D::Decimal128(20, 0), "bigint unsigned", "18446744073709551615; 18446744073709551614; 1", &[("= 18446744073709551615", 1), ("> -1", 3)]),
        (D::Date32, "date", "'0000-00-00'; '2024-01-01'", &[("IS NULL", 3)]),
        (MILLIS, "datetime(6)", "'2024-01-01 00:00:00.0019'; '2025-01-01'", &[("= 2024-01-01 00:00:00.001", 1)]),
        (NANOS, "datetime", "'2024-01-01'; '2025-01-01'", &[("< 2024-01-01 00:00:00.000000001", 1)]),
        (MILLIS, "timestamp NULL", "'2024-01-01'; '2025-01-01'", &[("< 2024-06-01 00:00:00", 3)]),
    ];
    [both, server.either(postgres, mariadb)].concat()
}

fn the_server_sends_every_row_that_the_job_keeps(server: &Server) -> Result<()> {
    let mut failures = Vec::new();
    for (declared, stored, values, tests) in cases(server) {
        let rows = values.split("; ").chain(["NULL"]).enumerate();
        let rows: Vec<String> = rows.map(|(id, value)| format!("({id}, {value})")).collect();
        let index = if stored == "point" {
            ""
        } else {
            "CREATE INDEX by_v ON typed (v);"
        };
        server.sql(&format!(
            "DROP TABLE IF EXISTS typed; CREATE TABLE typed (id int PRIMARY KEY, v {stored}); {index}
             INSERT INTO typed VALUES {}",
            rows.join(", ")
        ))?;
        let table = unfiltered(server, "typed", &declared);
        for (text, fetched) in tests {
            let test = parse_test(text, &declared);
            let (count, kept) = scan(&table, &test)?;
            assert!(
                count == rows.len() && !kept.is_empty(),
                "{stored} {text}: {count}, {kept:?}"
            );
            let found = scan(&filtered(&table, &test), &test)?;
            if found != (*fetched, kept) {
                failures.push(format!("{stored} as {declared} {text}: {found:?}"));
            }
        }
    }
    assert_eq!(failures, [""; 0]);
    Ok(())
}

fn a_scan_resumes_under_another_filter(server: &Server) -> Result<()> {
    let numbers = server.either("generate_series(0, 299) AS seq", "seq_0_to_299");
    for key in ["", "PRIMARY KEY"] {
        server.sql(&format!(
            "DROP TABLE IF EXISTS thirds; CREATE TABLE thirds (id int {key}, v int); CREATE INDEX by_third ON thirds (v);
             INSERT INTO thirds SELECT seq, seq % 3 FROM {numbers}"
        ))?;
        let unfiltered = unfiltered(server, "thirds", &D::Int32);
        let [zeros, ones] = ["= 0", "= 1"].map(|text| filtered(&unfiltered, &parse_test(text, &D::Int32)));
        let third = |ids: Vec<i64>, rest: i64| Vec::from_iter(ids.into_iter().filter(|id| id % 3 == rest));

        let mut first = open(&zeros, &[])?;
        assert_eq!(read(&mut first, 10)?, third(Vec::from_iter(0..30), 0));
        let saved = first.snapshot()?;
        assert_eq!(
            read(&mut open(&zeros, &saved)?, usize::MAX)?,
            third(Vec::from_iter(28..300), 0)
        );
        assert_eq!(
            read(&mut open(&unfiltered, &saved)?, usize::MAX)?,
            Vec::from_iter(28..300)
        );

        // The position of the second filter serves a third attempt.
        let mut second = open(&ones, &saved)?;
        let mut ids = read(&mut second, 10)?;
        ids.extend(read(&mut open(&ones, &second.snapshot()?)?, usize::MAX)?);
        assert_eq!(third(ids, 1), third(Vec::from_iter(28..300), 1), "{key}");

        // The previous release counts all rows, and reads only positions of its own version.
        let context = SourceContext {
            feature_level: LEVEL_MIN,
            ..holdfast_base::testing::source_context()
        };
        let mut released = holdfast_connectors::registry()
            .source(&zeros)?
            .reader(context, Vec::new())?;
        assert_eq!(read(&mut released, 10)?, Vec::from_iter(0..10));
        let saved = released.snapshot()?;
        assert_eq!(saved[0].position.len(), 17);
        assert_eq!(
            third(read(&mut open(&zeros, &saved)?, usize::MAX)?, 0),
            third(Vec::from_iter(10..300), 0)
        );
    }
    Ok(())
}
