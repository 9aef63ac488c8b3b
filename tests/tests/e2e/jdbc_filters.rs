//! Filter pushdown into `jdbc` scans on real servers. A scan without its filter judges.

use crate::jdbc_steps::{read, reader, run};
use anyhow::{Context, Result};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use holdfast_common::config::Configuration;
use holdfast_common::features::LEVEL_MIN;
use holdfast_dataflow::connector::{SourceContext, SourcePoll, SourceReader, SplitState};
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::operator::OperatorSpec;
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

/// The source and the filter of a query. `options` follow the connection's.
fn planned(server: &Server, columns: &str, options: &str, condition: &str) -> Result<(TableSpec, ExprRef)> {
    let script = format!(
        "CREATE TABLE t (id BIGINT, {columns}) WITH ('connector' = 'jdbc', 'url' = '{}?{}', 'username' = 'shop',
            'password' = 'shop', {options});
         CREATE TABLE o (id BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT id FROM t WHERE {condition}",
        server.url(),
        server.either("ApplicationName=filters", "zeroDateTimeBehavior=convertToNull"),
    );
    let graph = holdfast_sql::plan(&script, &Configuration::new(), &*holdfast_connectors::registry())?;
    let (_, source) = graph.sources().next().context("no source")?;
    let mut operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let filter = operators.find_map(|node| match &node.spec {
        OperatorSpec::Calc(calc) => calc.filter.clone(),
        _ => None,
    });
    Ok((source.table.clone(), filter.context("no filter")?))
}

fn open(table: &TableSpec, restored: &[SplitState]) -> Result<Box<dyn SourceReader>> {
    reader(table, (0, 1), restored, &Arc::default())
}

/// The number of rows that a scan reads, and the ids of those that pass the filter.
fn scan(table: &TableSpec, filter: &ExprRef) -> Result<(usize, Vec<i64>)> {
    let mut scan = open(table, &[])?;
    let (mut count, mut kept, began) = (0, Vec::new(), Instant::now());
    loop {
        assert!(began.elapsed() < LATER, "the scan is blocked");
        match scan.poll(100)? {
            SourcePoll::Batch(batch) => {
                count += batch.rows.num_rows();
                let passes = filter.evaluate(&batch.rows)?;
                let ids = arrow::compute::filter(batch.rows.column(0), passes.as_boolean())?;
                kept.extend(ids.as_primitive::<Int64Type>().values());
            }
            SourcePoll::End => return Ok((count, kept)),
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}

/// The declared type, the stored one, its values beside NULL, and conditions on `v` with the number of rows that are fetched.
type FilterCase = (
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, usize)],
);

#[rustfmt::skip]
const BOTH: &[FilterCase] = &[
    ("INT", "bigint", "-7; 0; 7", &[("v = 7", 1), ("v <> 7", 2), ("v > -0.5", 2), ("v IN (7, 8, 9, 3000000000)", 1), ("v IS NULL", 1),
        ("v = 0 OR id = 0", 2), ("v = 0 OR MOD(id, 2) = 0", 4)]),
    ("BIGINT", "varchar(9)", "'10'; '9'; '09'", &[("v > 9", 4), ("v = 9", 4)]),
    ("STRING", "int", "10; 9", &[("v = '10'", 3)]),
    ("DECIMAL(5, 1)", "decimal(9, 3)", "1.15; 1.249; 1.25; -1.15; 5", &[("v = 1.2", 3), ("v <= 1.2", 4), ("v >= 1.2", 4), ("v < -1.1", 1)]),
    ("DOUBLE", "float8", "0.1; 0; -1e300", &[("v = 0.1", 1), ("v < 0", 1), ("v <> 0", 4)]),
    ("DOUBLE", "float4", "0.1; 2", &[("v = 0.1", 3)]),
    ("BOOLEAN", "smallint", "0; 1; 5", &[("v", 2), ("NOT v", 1)]),
    ("BOOLEAN", "boolean", "true; false", &[("v", 1)]),
    ("STRING", "varchar(9)", "'a'; 'B'; 'it''s ?'; '🦀'", &[("v IN ('it''s ?', '🦀', 'x', '\\')", 2), ("v < 'a'", 5), ("v <> 'b'", 5)]),
    ("STRING", "uuid", "'123e4567-e89b-12d3-a456-426614174000'", &[("v = '123e4567-e89b-12d3-a456-426614174000'", 1), ("v = 'x' OR id = 0", 2)]),
    ("DATE", "date", "'1969-12-31'; '2024-02-29'", &[("v >= '2024-02-29'", 1), ("v > DATE '0001-01-01'", 3)]),
    ("TIMESTAMP(3)", "date", "'2024-02-28'; '2024-02-29'", &[("v > TIMESTAMP '2024-02-27 23:59:59.999' AND v < '2024-02-28 01:00:00'", 1)]),
    ("TIMESTAMP_LTZ(3)", "timestamp(6) NULL", "'2024-01-01 00:00:00.0019'; '2024-06-01'", &[("v < TIMESTAMP '2024-03-01 00:00:00'", 1)]),
];

#[rustfmt::skip]
const POSTGRES: &[FilterCase] = &[
    ("DOUBLE", "float8", "'NaN'; '-0'; 'Infinity'", &[("v > 1", 2), ("v = 0", 1), ("NOT (v > 1)", 4)]),
    ("STRING", "char(3)", "'a'; 'b'", &[("v = 'a  '", 1), ("v <> 'a'", 3)]),
    ("STRING", "point", "'(1,2)'", &[("v = '(1,2)'", 2)]),
    ("TIMESTAMP(3)", "timestamptz", "'2024-01-01 02:00:00.0019+02'; '2025-01-01'", &[("v = TIMESTAMP '2024-01-01 00:00:00.001'", 1)]),
    ("TIMESTAMP(9)", "timestamp", "'2024-01-01 00:00:00'; '2025-01-01'", &[("v < TIMESTAMP '2024-01-01 00:00:00.000000001'", 1)]),
];

#[rustfmt::skip]
const MARIADB: &[FilterCase] = &[
    ("STRING", "varchar(3)", "'a'; 'A'; 'a '; 'b'", &[("v = 'a'", 3), ("v <> 'a'", 5)]),
    // The server refuses the second condition.
    ("STRING", "varchar(3) CHARACTER SET latin1", "'é'; 'b'", &[("v = 'é'", 1), ("v IN ('é', '🦀')", 3)]),
    ("DECIMAL(20, 0)", "bigint unsigned", "18446744073709551615; 18446744073709551614; 1", &[("v = 18446744073709551615", 1), ("v > -1", 3)]),
    ("DATE", "date", "'0000-00-00'; '2024-01-01'", &[("v IS NULL", 3)]),
    ("TIMESTAMP(3)", "datetime(6)", "'2024-01-01 00:00:00.0019'; '2025-01-01'", &[("v = TIMESTAMP '2024-01-01 00:00:00.001'", 1)]),
    ("TIMESTAMP(9)", "datetime", "'2024-01-01'; '2025-01-01'", &[("v < TIMESTAMP '2024-01-01 00:00:00.000000001'", 1)]),
    ("TIMESTAMP(3)", "timestamp NULL", "'2024-01-01'; '2025-01-01'", &[("v < TIMESTAMP '2024-06-01 00:00:00'", 3)]),
];

fn the_server_sends_every_row_that_the_job_keeps(server: &Server) -> Result<()> {
    let mut failures = Vec::new();
    for (declared, stored, values, conditions) in [BOTH, server.either(POSTGRES, MARIADB)].concat() {
        let rows = values.split("; ").chain(["NULL"]).enumerate();
        let rows: Vec<String> = rows.map(|(id, value)| format!("({id}, {value})")).collect();
        let index = if stored == "point" {
            ""
        } else {
            "CREATE INDEX by_v ON typed (v);"
        };
        server.sql(&format!(
            "DROP TABLE IF EXISTS typed; CREATE TABLE typed (id int PRIMARY KEY, v {stored}); {index} INSERT INTO typed VALUES {}",
            rows.join(", ")
        ))?;
        let columns = format!("v {declared}");
        for (condition, fetched) in conditions {
            let (table, filter) = planned(server, &columns, "'table-name' = 'typed'", condition)?;
            let never = "'table-name' = 'typed', 'filter.handling.policy' = 'never'";
            let (count, kept) = scan(&planned(server, &columns, never, condition)?.0, &filter)?;
            assert!(
                count == rows.len() && !kept.is_empty(),
                "{condition} of {stored}: {count}, {kept:?}"
            );
            let found = scan(&table, &filter)?;
            if found != (*fetched, kept) {
                failures.push(format!("{condition} of {stored} as {declared}: {found:?}"));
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
        let table = |condition| -> Result<TableSpec> {
            let options = "'table-name' = 'thirds', 'scan.fetch-size' = '10'";
            Ok(planned(server, "v INT", options, condition)?.0)
        };
        let [zeros, ones, unfiltered] = [table("v = 0")?, table("v = 1")?, table("MOD(v, 2) = 0")?];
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
