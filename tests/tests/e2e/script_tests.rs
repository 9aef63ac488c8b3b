//! `holdfast test`: the examples' tests, and what a user sees when a test fails. No cluster runs.

use anyhow::{Result, ensure};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use test_kit::binary::{self, Said};

const DEADLINE: Duration = Duration::from_secs(120);

/// Nothing listens on port 1, and the secret is not set.
const KAFKA: &str = "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = '127.0.0.1:1', \
                     'scan.startup.mode' = 'earliest-offset', 'format' = 'json'";
const JDBC: &str = "'connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:1/db', 'table-name' = 't', \
                    'username' = 'u', 'password' = '${env:UNSET_IN_TESTS}'";

/// A folder with scripts and tests.
struct TestProject(TempDir);

impl TestProject {
    fn with_examples() -> Result<Self> {
        let project = Self(tempfile::tempdir()?);
        project.run("example")?.expect_code(0)?;
        Ok(project)
    }

    /// `KAFKA` and `JDBC` in a file stand for the options of these connectors.
    fn with(files: &[(&str, &str)]) -> Result<Self> {
        let project = Self(tempfile::tempdir()?);
        files
            .iter()
            .try_for_each(|(name, text)| project.write(name, text))?;
        Ok(project)
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap())?;
        Ok(std::fs::write(
            path,
            text.replace("KAFKA", KAFKA).replace("JDBC", JDBC),
        )?)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.0.path().join(name))?)
    }

    fn run(&self, line: &str) -> Result<Said> {
        binary::run(self.0.path(), &Vec::from_iter(line.split(' ')), DEADLINE)
    }
}

fn expect_all(said: &Said, parts: &[&str]) -> Result<()> {
    parts.iter().try_for_each(|part| said.expect_text(part))
}

/// Those of `examples/functions` need the runners, and run in `user_functions`.
#[test]
fn the_examples_pass_their_tests() -> Result<()> {
    let project = TestProject::with_examples()?;
    let mut scripts = ["delays", "endless", "flights", "cdc/totals"]
        .map(str::to_owned)
        .to_vec();
    for entry in project.0.path().join("examples/kafka").read_dir()? {
        let file = entry?.file_name();
        scripts.push(format!(
            "kafka/{}",
            Path::new(&file).file_stem().unwrap().display()
        ));
    }
    for script in scripts {
        let said = project.run(&format!("test examples/{script}.sql examples/tests/{script}"))?;
        let said = said.expect_code(0)?;
        ensure!(
            said.stdout.starts_with("passed") && !said.stdout.contains("unchecked"),
            "{said}"
        );
    }
    ensure!(
        !project.0.path().join("holdfast-data").exists(),
        "a test has written to a sink's path"
    );
    Ok(())
}

#[test]
fn a_failed_test_shows_its_rows_and_late_ones_in_the_terminal_and_in_junit() -> Result<()> {
    let project = TestProject::with_examples()?;
    // The late flight is not in its hour.
    let in_time = project.read("examples/tests/delays/out-of-order/expected/hourly.csv")?;
    project.write("examples/tests/delays/late-flight/expected/hourly.csv", &in_time)?;
    std::fs::remove_file(
        project
            .0
            .path()
            .join("examples/tests/delays/out-of-order/expected/carriers.csv"),
    )?;
    let said = project.run("test examples/delays.sql examples/tests/delays --junit out/results.xml")?;
    let said = said.expect_code(1)?;
    let in_both = [
        "sink 'hourly': 1 row missing, 1 row unexpected",
        "|    missing | 2013-01-01 05:00:00.000 |    EWR |          2 |            14 |",
        "| unexpected | 2013-01-01 05:00:00.000 |    EWR |          1 |             2 |",
        "late rows dropped: 1",
        "sink 'carriers' is unchecked",
    ];
    expect_all(&said, &in_both)?;
    expect_all(
        &said,
        &[
            "FAILED   examples/tests/delays/late-flight",
            "2 tests: 1 passed, 1 failed",
        ],
    )?;
    let xml = project.read("out/results.xml")?;
    for part in in_both
        .into_iter()
        .chain([r#"tests="2" failures="1" errors="0""#])
    {
        ensure!(xml.contains(part), "{part} is not in {xml}");
    }
    Ok(())
}

#[test]
fn recorded_rows_pass_and_depend_on_neither_clock_nor_chance() -> Result<()> {
    let script = "CREATE TABLE a (k INT) WITH (KAFKA);
        CREATE TABLE b (k INT, id STRING, chance DOUBLE, seen TIMESTAMP_LTZ(3)) WITH (KAFKA);
        INSERT INTO b SELECT k, UUID(), RAND(), CURRENT_TIMESTAMP FROM a;";
    let project = TestProject::with(&[("job.sql", script), ("t/a.csv", "k\n1\n2\n")])?;
    project
        .run("test job.sql t")?
        .expect_code(2)?
        .expect_text("--record")?;
    let said = project.run("test job.sql t --record --now 2030-05-06T07:08:09Z")?;
    said.expect_code(0)?
        .expect_text("wrote 2 rows to t/expected/b.csv")?;
    let recorded = project.read("t/expected/b.csv")?;
    ensure!(recorded.matches("2030-05-06 07:08:09").count() == 2, "{recorded}");
    project
        .run("test job.sql t --now 2030-05-06T09:08:09+02:00")?
        .expect_code(0)?;
    project
        .run("test job.sql t")?
        .expect_code(1)?
        .expect_text("2026-01-01 00:00:00")?;
    // A file that is right keeps its columns and its order.
    project.write("t/expected/b.csv", "k\n2\n1\n")?;
    project
        .run("test job.sql t --record")?
        .expect_code(0)?
        .expect_text("1 passed")?;
    ensure!(project.read("t/expected/b.csv")? == "k\n2\n1\n");
    Ok(())
}

#[test]
fn a_jobs_error_fails_its_test_and_wrong_files_are_invalid() -> Result<()> {
    let script = "CREATE TABLE texts (v STRING) WITH (KAFKA); CREATE TABLE numbers (n INT) WITH (KAFKA);
        INSERT INTO numbers SELECT CAST(v AS INT) FROM texts;";
    let project = TestProject::with(&[
        ("job.sql", script),
        ("fails/texts.csv", "v\n1\nseven\n"),
        ("fails/expected/numbers.csv", "n\n1\n"),
        ("typo/texts.csv", "v\n1\n"),
        ("typo/expected/nubmers.csv", "n\n1\n"),
        ("no-input/expected/numbers.csv", "n\n1\n"),
        ("query.sql", "SELECT 1;"),
    ])?;
    expect_all(
        &project.run("test job.sql fails")?.expect_code(1)?,
        &["FAILED", "seven"],
    )?;
    let said = project.run("test job.sql fails typo no-input")?.expect_code(2)?;
    expect_all(&said, &["nubmers", "texts.csv", "3 tests: 1 failed, 2 invalid"])?;
    project
        .run("test job.sql nowhere")?
        .expect_code(2)?
        .expect_text("nowhere")?;
    project
        .run("test query.sql fails --junit r.xml")?
        .expect_code(2)?
        .expect_text("no INSERT")?;
    ensure!(project.read("r.xml")?.contains(r#"errors="1""#));
    Ok(())
}

#[test]
fn a_jobs_error_names_the_line_in_its_own_file() -> Result<()> {
    let tables =
        "CREATE TABLE texts (v STRING) WITH (KAFKA);\n\nCREATE TABLE numbers (n INT) WITH (KAFKA);\n";
    let script = "INSERT INTO numbers\nVALUES (1);\nINSERT INTO numbers SELECT CAST(v AS INT) FROM texts;";
    let project = TestProject::with(&[
        ("tables.sql", tables),
        ("job.sql", script),
        ("t/texts.csv", "v\nseven\n"),
    ])?;
    let said = project.run("test job.sql t --init tables.sql --record")?;
    said.expect_code(1)?.expect_text("(job.sql, line 3)")
}

#[test]
fn mini_batches_and_held_sinks_deliver_all_of_a_large_input() -> Result<()> {
    let script = "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.size' = '700';
        SET 'table.exec.mini-batch.allow-latency' = '1 h'; SET 'parallelism.default' = '4';
        SET 'execution.state-recovery.path' = '/no/such/savepoint';
        INSERT INTO totals SELECT k, COUNT(*) FROM events GROUP BY k HAVING COUNT(*) > ${var:least};";
    let tables = "CREATE TABLE events (k INT) WITH (KAFKA);
        CREATE TABLE totals (k INT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH (JDBC);";
    let lines = |header: &str, rows: usize, row: fn(usize) -> String| {
        (0..rows)
            .map(row)
            .fold(header.to_owned(), |text, row| text + "\n" + &row)
    };
    let project = TestProject::with(&[
        ("job.sql", script),
        ("tables.sql", tables),
        (
            "t/events.csv",
            &lines("k", 30_000, |row| (row % 10_000).to_string()),
        ),
        (
            "t/expected/totals.csv",
            &lines("k,n", 10_000, |key| format!("{key},3")),
        ),
    ])?;
    project
        .run("test job.sql t --init tables.sql --var least=1")?
        .expect_code(0)?;
    Ok(())
}

/// Sorted by name, the second row would come first and make the other one late.
#[test]
fn a_later_job_reads_what_an_earlier_one_wrote_in_its_order() -> Result<()> {
    let script = "CREATE TABLE events (name STRING, ts TIMESTAMP(3)) WITH (KAFKA);
        CREATE TABLE clean (name STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (KAFKA);
        CREATE TABLE hours (began TIMESTAMP(3), names STRING) WITH (KAFKA);
        INSERT INTO clean SELECT UPPER(name), ts FROM events;
        INSERT INTO hours SELECT window_start, MAX(name)
        FROM TABLE(TUMBLE(TABLE clean, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end;";
    let project = TestProject::with(&[
        ("job.sql", script),
        (
            "t/events.csv",
            "name,ts\nzoe,2026-03-01 08:10:00\nann,2026-03-01 09:10:00\n",
        ),
        (
            "t/expected/hours.csv",
            "began,names\n2026-03-01 08:00:00,ZOE\n2026-03-01 09:00:00,ANN\n",
        ),
    ])?;
    project.run("test job.sql t")?.expect_code(0)?;
    Ok(())
}

#[test]
fn a_job_reads_the_rows_of_all_writers_unless_the_script_orders_its_jobs() -> Result<()> {
    let script = "CREATE TABLE a (k INT) WITH (KAFKA); CREATE TABLE merged (k INT) WITH (KAFKA);
        CREATE TABLE b (k INT) WITH (KAFKA);
        INSERT INTO merged SELECT k FROM a; INSERT INTO b SELECT k FROM merged; INSERT INTO merged SELECT k + 1 FROM a;";
    for (waits, rows) in [(false, "k\n1\n2\n"), (true, "k\n1\n")] {
        let project = TestProject::with(&[
            ("job.sql", &format!("SET 'table.dml-sync' = '{waits}'; {script}")),
            ("t/a.csv", "k\n1\n"),
            ("t/expected/b.csv", rows),
        ])?;
        project.run("test job.sql t")?.expect_code(0)?;
    }
    Ok(())
}

#[test]
fn batch_mode_and_dead_letters_work_as_on_a_cluster() -> Result<()> {
    let script = "SET 'execution.runtime-mode' = 'batch';
        CREATE TABLE rejected (reason STRING) WITH ('connector' = 'filesystem', 'path' = 'rejected', 'format' = 'json');
        CREATE TABLE texts (v STRING, n AS CAST(v AS INT))
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'dead-letter.table' = 'rejected');
        CREATE TABLE total (n INT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');
        INSERT INTO total SELECT SUM(n) FROM texts;";
    let project = TestProject::with(&[("job.sql", script), ("t/texts.csv", "v\n1\nseven\n2\n")])?;
    project.run("test job.sql t --record")?.expect_code(0)?;
    ensure!(project.read("t/expected/total.csv")? == "n\n3\n");
    ensure!(project.read("t/expected/rejected.csv")?.contains("seven"));
    Ok(())
}
