//! The rows of a SELECT: every type in both formats, changes, limits and failures.

use super::client::{Session, assert_fails};
use super::{ENDLESS, options};
use anyhow::Result;
use serde_json::json;
use test_kit::cluster::with_cluster;
use test_kit::wait::LATER;

/// Expression | logical type | JSON | PLAIN_TEXT, in the time zone GMT+08:00.
const VALUES: &str = r#"TRUE | BOOLEAN | true | TRUE
CAST(-8 AS TINYINT) | TINYINT | -8 | -8
CAST(16 AS SMALLINT) | SMALLINT | 16 | 16
32 | INTEGER | 32 | 32
9223372036854775807 | BIGINT | 9223372036854775807 | 9223372036854775807
CAST(0.1 AS FLOAT) | FLOAT | 0.1 | 0.1
CAST(1e20 AS DOUBLE) | DOUBLE | 1e20 | 1.0E20
CAST('NaN' AS DOUBLE) | DOUBLE | "NaN" | NaN
CAST(-12.5 AS DECIMAL(38, 18)) | DECIMAL | -12.5 | -12.500000000000000000
1234567890123456789.01 | DECIMAL | "1234567890123456789.01" | 1234567890123456789.01
'a "é"' | VARCHAR | "a \"é\"" | a "é"
x'00ff' | VARBINARY | "AP8=" | x'00ff'
DATE '2024-02-29' | DATE | "2024-02-29" | 2024-02-29
TIME '03:04:00' | TIME_WITHOUT_TIME_ZONE | "03:04:00" | 03:04:00
CAST('2024-01-02 03:04:00' AS TIMESTAMP(3)) | TIMESTAMP_WITHOUT_TIME_ZONE | "2024-01-02T03:04:00" | 2024-01-02 03:04:00.000
TO_TIMESTAMP_LTZ(70, 3) | TIMESTAMP_WITHOUT_TIME_ZONE | "1970-01-01T08:00:00.07" | 1970-01-01 08:00:00.070
ARRAY[TO_TIMESTAMP_LTZ(7, 3)] | ARRAY | ["1970-01-01T08:00:00.007Z"] | [1970-01-01 08:00:00.007]
INTERVAL '2-10' YEAR TO MONTH | INTERVAL_YEAR_MONTH | 34 | +2-10
INTERVAL '-90' MINUTE | INTERVAL_DAY_TIME | -5400000 | -0 01:30:00.000
ARRAY['a, b', CAST(NULL AS STRING), 'null'] | ARRAY | ["a, b", null, "null"] | [a, b, NULL, null]
MAP['k', ARRAY[TRUE]] | MAP | {"k": [true]} | {k=[TRUE]}
MAP[1, 2] | MAP | {"1": 2} | {1=2}
CAST(ROW(1, x'01') AS ROW<a INT, b BYTES>) | ROW | {"a": 1, "b": "AQ=="} | (1, x'01')
PARSE_JSON('{"a":1}') | VARCHAR | "{\"a\":1}" | {"a":1}
CAST(NULL AS INT) | INTEGER | null | <NULL>
CAST(NULL AS ARRAY<INT>) | ARRAY | null | <NULL>"#;

/// A query of all [`VALUES`], and their cases.
pub fn every_type() -> (String, Vec<Vec<&'static str>>) {
    let cases: Vec<Vec<&str>> = VALUES.lines().map(|line| line.split(" | ").collect()).collect();
    let expressions: Vec<&str> = cases.iter().map(|case| case[0]).collect();
    (format!("SELECT {}", expressions.join(", ")), cases)
}

fn every_type_has_both_formats(session: &Session) -> Result<()> {
    let (query, cases) = every_type();
    let body = json!({ "statement": query, "executionConfig": { "table.local-time-zone": "GMT+08:00" } });
    let typed = session.start_with(body.clone(), "JSON")?.finish()?;
    let plain = session.start_with(body, "PLAIN_TEXT")?.finish()?;
    for (index, case) in cases.iter().enumerate() {
        assert_eq!(
            typed.page["results"]["columns"][index]["logicalType"]["type"],
            case[1]
        );
        assert_eq!(
            typed.rows[0]["fields"][index],
            case[2].parse::<serde_json::Value>()?
        );
        assert_eq!(
            plain.rows[0]["fields"][index].as_str().unwrap_or("<NULL>"),
            case[3]
        );
    }
    assert_eq!(typed.page["resultType"], "EOS");
    assert_eq!(typed.page["isQueryResult"], true);
    // The time zone was for those statements alone.
    assert_eq!(
        session.fields("SELECT TO_TIMESTAMP_LTZ(0, 3)")?,
        json!([["1970-01-01T00:00:00"]])
    );
    let object = json!({ "statement": "SELECT OBJECT_OF('x.Y', 't', CAST('03:04:00' AS TIME(2)))" });
    let plain = session.start_with(object, "PLAIN_TEXT")?.finish()?;
    assert_eq!(plain.rows[0]["fields"][0], "(t=03:04:00.0)");
    let lists = "SELECT SPLIT(NULLIF(s, '-'), ',') FROM (VALUES ('a,b'), ('-'), ('c')) AS t (s)";
    assert_eq!(session.fields(lists)?, json!([[["a", "b"]], [null], [["c"]]]));
    Ok(())
}

#[test]
fn queries_return_their_rows() {
    with_cluster("sql-gateway-rows", options(1), |cluster| {
        let session = Session::open(cluster)?;
        every_type_has_both_formats(&session)?;

        session.run(ENDLESS)?;
        let counts = session.start("SELECT COUNT(*) FROM endless")?.read(3)?;
        let kinds = Vec::from_iter(counts.rows[..3].iter().map(|row| &row["kind"]));
        assert_eq!(kinds, ["INSERT", "UPDATE_BEFORE", "UPDATE_AFTER"]);
        assert_eq!(counts.rows[0]["fields"], counts.rows[1]["fields"]);
        assert_eq!(counts.ask("GET", "status")?, "FINISHED");
        assert_eq!(counts.ask("POST", "cancel")?, "CANCELED");
        cluster.wait_state(&counts.job(), "CANCELED", LATER)?;
        assert_eq!(counts.ask("DELETE", "close")?, "CLOSED");
        assert_fails(counts.finish(), "does not exist");

        let limited = session.run("SELECT n FROM endless LIMIT 3")?;
        assert_eq!(limited.rows.len(), 3);
        cluster.wait_state(&limited.job(), "CANCELED", LATER)?;

        let stopped = session.start("SELECT n FROM endless")?.read(1)?;
        cluster.cancel(&stopped.job())?;
        assert_fails(stopped.finish(), "was cancelled");
        assert_fails(
            session.run("SELECT CAST('x' || CAST(n AS STRING) AS INT) FROM endless"),
            " failed: ",
        );
        Ok(())
    });
}
