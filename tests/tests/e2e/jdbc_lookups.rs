//! A `jdbc` lookup finds the rows whose key a scan reads as an equal value, whatever the database takes for equal.

use crate::jdbc_steps::{look_up, lookup_in, refused, run, table};
use anyhow::Result;
use arrow::array::{ArrayRef, StringArray};
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use holdfast_dataflow::graph::TableSpec;
use std::sync::Arc;
use test_kit::database::{Product, Server};

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_lookups_compare_as_sql_does() -> Result<()> {
    run(
        Server::shared,
        &[
            keys_are_compared_by_their_declared_type,
            an_error_of_a_view_is_not_a_missing_row,
        ],
    )
}

/// The declared type, the column's type, its value, the key that finds it, and keys that find nothing.
type Case = (
    DataType,
    &'static str,
    &'static str,
    &'static str,
    &'static [&'static str],
);

const UUID: &str = "123e4567-e89b-12d3-a456-426614174000";

#[rustfmt::skip]
fn cases(server: &Server) -> Vec<Case> {
    use DataType::{Boolean, Float32, Float64, Int64, Utf8};
    let mut cases: Vec<Case> = vec![
        (Utf8, "varchar(5)", "ab", "ab", &["AB", "äb", "ab ", "ab\0", "", "ab456789"]),
        (Utf8, "uuid", UUID, UUID, &["", "x", "123E4567-E89B-12D3-A456-426614174000", "123e4567e89b12d3a456426614174000"]),
        (Utf8, "int", "0", "0", &["abc", "", "00", "0.0", " 0", "0x", "99999999999999999999"]),
        (Utf8, "decimal(4, 2)", "1.5", "1.50", &["1.5", "1.501", "x", "1e400"]),
        (Utf8, "date", "2024-01-02", "2024-01-02", &["2024-1-2", "2024-02-30", "x", "2024-01-02 00:00:00"]),
        (Utf8, server.either("mood", "enum('sad', 'glad')"), "glad", "glad", &["GLAD", "2", "", "angry"]),
        (Utf8, "char(4)", "ab", server.either("ab  ", "ab"), &["ab ", "AB"]),
        (Int64, "smallint", "32767", "32767", &["32768", "9223372036854775807"]),
        (Int64, "varchar(5)", "07", "7", &["0", "70"]),
        (Int64, "decimal(4, 2)", "12", "12", &["1200", "0"]),
        (Float64, "int", "2", "2", &["1.5", "2.4", "NaN", "inf", "1e300"]),
        (Float64, "float8", "0", "-0.0", &["1e-300", "NaN"]),
        (Float32, "float4", "1.1", "1.1", &["1.2"]),
        (Float64, "float4", "1.1", "1.1", &["1.100000001", "1e300"]),
        (Boolean, "smallint", "5", "true", &["false"]),
        (DataType::Timestamp(TimeUnit::Millisecond, None), server.either("timestamp(0)", "datetime"),
            "2024-01-02 03:04:05", "2024-01-02T03:04:05", &["2024-01-02T03:04:05.1"]),
    ];
    cases.push(server.either(
        (Utf8, "citext", "ab", "ab", &["AB"]),
        (Utf8, "varchar(5) CHARACTER SET latin1", "é", "é", &["e", "🦀"]),
    ));
    cases
}

fn keys_are_compared_by_their_declared_type(server: &mut Server) -> Result<()> {
    if server.product == Product::Postgres {
        server.sql("CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'glad')")?;
    }
    let mut wrong = Vec::new();
    for (index, (declared, stored, value, equal, others)) in cases(server).into_iter().enumerate() {
        let name = format!("case{index}");
        server.sql(&format!(
            "CREATE TABLE {name} (id int, word {stored} UNIQUE); INSERT INTO {name} VALUES (1, '{value}'), (2, NULL)"
        ))?;
        if declared.is_integer() && stored.starts_with("varchar") {
            server.sql(&format!("INSERT INTO {name} VALUES (3, '7abc'), (4, 'abc')"))?;
        }
        let fields = vec![
            Field::new("id", DataType::Int64, false),
            Field::new("word", declared.clone(), true),
        ];
        let spec = TableSpec {
            schema: Arc::new(Schema::new(fields)),
            ..table(server, &[("table-name", &name)])
        };
        let keys = StringArray::from([others, &[equal]].concat());
        let keys = arrow::compute::cast(&keys, &declared)?;
        let found = look_up(&mut *lookup_in(&spec, &[1])?, &[keys]);
        let mut expected = vec![Vec::new(); others.len()];
        expected.push(vec![1]);
        if !found.as_ref().is_ok_and(|found| *found == expected) {
            wrong.push(format!("{declared} in {stored}: {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

fn an_error_of_a_view_is_not_a_missing_row(server: &mut Server) -> Result<()> {
    server.sql(
        "CREATE TABLE given (id bigint, word text); INSERT INTO given VALUES (9223372036854775807, 'a');
         CREATE VIEW overflowing AS SELECT id + 1 AS id, word FROM given",
    )?;
    let mut lookup = lookup_in(&table(server, &[("table-name", "overflowing")]), &[1])?;
    let keys: ArrayRef = Arc::new(StringArray::from(vec!["a"]));
    refused(look_up(&mut *lookup, &[keys]).map(drop), &["out of range"]);
    Ok(())
}
