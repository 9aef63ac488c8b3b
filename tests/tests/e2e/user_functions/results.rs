//! Functions from local files give exact rows.

use super::{LANGUAGES, cli, run_sql, select, with_local_files};
use anyhow::{Result, ensure};
use serde_json::json;
use std::process::Command;
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::flink::JVM_DEADLINE;
use test_kit::functions;
use test_kit::output::visible_lines;

/// A value of each type, and how the object that a function receives is printed in Java and in Python.
const VALUES: [(&str, [&str; 2]); 18] = [
    ("TRUE", ["true", "True"]),
    ("CAST(-8 AS TINYINT)", ["-8"; 2]),
    ("CAST(300 AS SMALLINT)", ["300"; 2]),
    ("-70000", ["-70000"; 2]),
    ("9007199254740993", ["9007199254740993"; 2]),
    ("CAST(1.5 AS FLOAT)", ["1.5"; 2]),
    ("CAST(-0.25 AS DOUBLE)", ["-0.25"; 2]),
    ("CAST(-12.3 AS DECIMAL(10, 2))", ["-12.30"; 2]),
    ("CAST('größe €😀' AS STRING)", ["größe €😀"; 2]),
    ("CAST(x'00ff' AS BYTES)", ["[0, -1]", r"b'\x00\xff'"]),
    ("DATE '2024-02-29'", ["2024-02-29"; 2]),
    ("TIME '23:59:58'", ["23:59:58"; 2]),
    (
        "TIMESTAMP '1969-12-31 23:59:59.123456'",
        ["1969-12-31T23:59:59.123456", "1969-12-31 23:59:59.123456"],
    ),
    (
        "TO_TIMESTAMP_LTZ(1500, 3)",
        ["1970-01-01T00:00:01.500Z", "1970-01-01 00:00:01.500000+00:00"],
    ),
    ("ARRAY[1, CAST(NULL AS INT)]", ["[1, null]", "[1, None]"]),
    ("MAP[CAST('a' AS STRING), 1]", ["{a=1}", "{'a': 1}"]),
    (
        "CAST(ROW(1, 'x') AS ROW<a INT, b STRING>)",
        ["+I[1, x]", "(1, 'x')"],
    ),
    ("CAST(NULL AS INT)", ["null", "None"]),
];

const NUMBERS: &str =
    "CREATE VIEW numbers AS SELECT CAST(i AS BIGINT) AS n FROM (VALUES (1), (2), (3), (4)) AS t (i);";

fn every_type_arrives_and_returns(cluster: &Cluster) -> Result<()> {
    let values = VALUES.map(|(value, _)| value).join(", ");
    let columns = Vec::from_iter((0..VALUES.len()).map(|index| format!("c{index}"))).join(", ");
    let script = with_local_files(&format!(
        "SET 'table.local-time-zone' = 'UTC';
         CREATE VIEW typed ({columns}) AS SELECT {values};
         SELECT java_render({columns}), python_render({columns}), java_echo(whole), python_echo(whole), whole
         FROM (SELECT *, ROW({columns}) AS whole FROM typed);"
    ));
    let rows = select(cluster, &script)?;
    let row = &rows[0];
    for (index, language) in LANGUAGES.into_iter().enumerate() {
        let printed = format!("[{}]", VALUES.map(|(_, printed)| printed[index]).join(", "));
        ensure!(row[index] == printed, "{language} has received {}", row[index]);
        let returned = &row[2 + index];
        ensure!(
            *returned == row[4],
            "{language} has returned {returned} for {}",
            row[4]
        );
    }
    Ok(())
}

fn a_structured_value_keeps_its_class(cluster: &Cluster) -> Result<()> {
    let script = with_local_files(&format!(
        "{NUMBERS} SELECT java_in_meters(m), java_in_meters(ARRAY[m][1]), java_render(m), python_render(m), CAST(m AS STRING)
         FROM (SELECT java_to_miles(n) AS m FROM numbers WHERE n = 2);"
    ));
    let rows = select(cluster, &script)?;
    ensure!(
        rows == json!([["3218", "3218", "[Miles[value=2]]", "[(2,)]", "(value=2)"]]),
        "{rows}"
    );
    Ok(())
}

fn each_kind_gives_its_rows(cluster: &Cluster) -> Result<()> {
    // The number n has the rows 0 to n - 1, so 1 and 3 give 1 + 3 × 3, and 2 and 4 give 2 × 2 + 4 × 4.
    let of = |language: &str| {
        format!(
            "SELECT '{language}', MOD(n, 2), {language}_total(n), SUM(i), MAX({language}_greet(n))
             FROM numbers, LATERAL TABLE({language}_below(n)) AS b (i) GROUP BY MOD(n, 2)"
        )
    };
    let script = with_local_files(&format!("{NUMBERS} {};", LANGUAGES.map(of).join(" UNION ALL ")));
    let rows = select(cluster, &script)?;
    let expected = json!([
        ["java", "0", "20", "7", "hello 4"],
        ["java", "1", "10", "3", "hello 3"],
        ["python", "0", "20", "7", "hello 4"],
        ["python", "1", "10", "3", "hello 3"]
    ]);
    ensure!(rows == expected, "{rows}");

    // The outer join keeps the number without rows, and no row reaches the call that would throw.
    let script = with_local_files(&format!(
        "{NUMBERS} SELECT n, i, python_clipped(n), CASE WHEN n > 9 THEN java_broken('throw') END
         FROM numbers LEFT JOIN LATERAL TABLE(java_below(n - 1)) AS b (i) ON TRUE WHERE n <> 3;"
    ));
    let rows = select(cluster, &script)?;
    let expected = json!([
        ["1", null, "2", null],
        ["2", "0", "2", null],
        ["4", "0", "3", null],
        ["4", "1", "3", null],
        ["4", "2", "3", null]
    ]);
    ensure!(rows == expected, "{rows}");
    Ok(())
}

fn exceptions_name_their_function(cluster: &Cluster) -> Result<()> {
    let traces = [
        [
            "java.lang.IllegalStateException: thrown on purpose",
            "example.Faulty.misbehave(Faulty.java:",
        ],
        ["ValueError: thrown on purpose", "in misbehave"],
    ];
    for (language, trace) in LANGUAGES.into_iter().zip(traces) {
        let query = format!("SET 'restart-strategy.type' = 'none'; SELECT {language}_broken('throw');");
        let said = run_sql(cluster, &with_local_files(&query))?;
        ensure!(said.code != Some(0), "{said}");
        said.expect_text(&format!("function '{language}_broken'"))?;
        trace.into_iter().try_for_each(|text| said.expect_text(text))?;
    }
    Ok(())
}

fn a_failed_close_fails_the_job(cluster: &Cluster) -> Result<()> {
    for language in LANGUAGES {
        for (mishap, cause) in [("throw", "thrown on purpose"), ("exit", "exit code 7")] {
            let query =
                format!("SET 'restart-strategy.type' = 'none'; SELECT {language}_flushing('{mishap}');");
            let said = run_sql(cluster, &with_local_files(&query))?;
            ensure!(said.code != Some(0), "{said}");
            said.expect_text(&format!("function '{language}_flushing'"))?;
            said.expect_text(cause)?;
        }
    }
    Ok(())
}

fn the_examples_run(cluster: &Cluster) -> Result<()> {
    binary::run(cluster.home(), &["example"], JVM_DEADLINE)?.expect_code(0)?;
    let mut build = Command::new("sh");
    build
        .arg("examples/functions/build.sh")
        .current_dir(cluster.home())
        .env("RUNNERS", functions::runners_dir());
    binary::output_of(build, JVM_DEADLINE)?;
    // The data has 336,776 flights. 11,262 go from JFK to LAX, and only those are 2,475 miles long.
    for (language, sink, ending) in [("java", "routes", ",JFK-LAX"), ("python", "distances", ",3983.1")] {
        cli(cluster, &format!("run examples/functions/{language}.sql"))?.expect_code(0)?;
        let lines = visible_lines(&cluster.home().join("holdfast-data/output").join(sink))?;
        let counts = (
            lines.len(),
            lines.iter().filter(|line| line.ends_with(ending)).count(),
        );
        ensure!(counts == (336_776, 11_262), "{sink} has {counts:?} rows");
        let mut args = vec![
            "test".to_owned(),
            format!("examples/functions/{language}.sql"),
            format!("examples/tests/functions/{language}"),
        ];
        let settings = functions::settings(None).into_iter();
        args.extend(settings.map(|(key, value)| format!("-D{key}={value}")));
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        binary::run(cluster.home(), &args, JVM_DEADLINE)?.expect_code(0)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs the runners"]
fn uploaded_functions_give_exact_rows() {
    with_cluster(
        "udf-results",
        Options::sized(1, 1).with_user_code(None),
        |cluster| {
            functions::install(cluster.home())?;
            every_type_arrives_and_returns(cluster)?;
            a_structured_value_keeps_its_class(cluster)?;
            each_kind_gives_its_rows(cluster)?;
            exceptions_name_their_function(cluster)?;
            a_failed_close_fails_the_job(cluster)?;
            the_examples_run(cluster)
        },
    );
}

#[test]
#[ignore = "needs the runners"]
fn explain_asks_a_local_runner() -> Result<()> {
    let dir = tempfile::tempdir()?;
    functions::install(dir.path())?;
    let explain = |query: &str| -> Result<Said> {
        std::fs::write(dir.path().join("query.sql"), with_local_files(query))?;
        let mut command = Command::new(binary::holdfast()?);
        command
            .args(["explain", "query.sql"])
            .current_dir(dir.path())
            .env_remove("HOLDFAST_REST")
            .env("HOLDFAST_USER_CODE__RUNNERS_DIR", functions::runners_dir())
            .env("HOLDFAST_USER_CODE__PYTHON__EXECUTABLES", functions::python());
        binary::run_command(command, format!("explain of {query}"), JVM_DEADLINE)
    };
    let plan = explain("SELECT java_greet(1), python_greet(2);")?.expect_code(0)?;
    for text in ["FunctionCall", "java_greet", "python_greet"] {
        plan.expect_text(text)?;
    }
    let refusal = explain("SELECT java_greet(DATE '2024-02-29');")?.expect_code(2)?;
    refusal.expect_text("java_greet")?;
    refusal.expect_text("BIGINT")
}
