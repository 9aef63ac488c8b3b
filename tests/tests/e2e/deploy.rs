//! Deploying from a repository: init files, variables, the check of a dry run, and the wait for a job's start.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::ports::free_port;
use test_kit::wait::{self, SOON};

const TABLES: &str = "-- Shared by all jobs; ${var:comments} are left alone.
SET 'execution.checkpointing.interval' = '100 ms';
CREATE TABLE names (name STRING) WITH ('connector' = 'filesystem', 'path' = 'in-${var:stage}', 'format' = 'csv');
CREATE TABLE greetings (text STRING) WITH ('connector' = 'filesystem', 'path' = 'out-${var:stage}', 'format' = 'raw');
";
const GREET: &str = "SET 'pipeline.name' = 'greet-${var:stage}';
INSERT INTO greetings SELECT ${var:word} || name FROM names;
";

fn cli(cluster: &Cluster, arguments: &[&str], code: i32, texts: &[&str]) -> Result<Said> {
    let said = cluster.cli(arguments)?.expect_code(code)?;
    texts.iter().try_for_each(|text| said.expect_text(text))?;
    Ok(said)
}

/// Runs `apply --dry-run` of a script with one job. Returns each finding as `TABLE KIND: MESSAGE`, and `TABLE ok` without any.
pub fn dry_run(cluster: &Cluster, script: &str, code: i32) -> Result<Vec<String>> {
    std::fs::write(cluster.home().join("checked.sql"), script)?;
    let arguments = [
        "apply",
        "checked.sql",
        "--dry-run",
        "-D",
        "pipeline.name=checked",
        "-o",
        "json",
    ];
    let said = cli(cluster, &arguments, code, &[])?;
    let answer: Value = serde_json::from_str(&said.stdout).with_context(|| said.to_string())?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut lines = Vec::new();
    for table in answer["jobs"][0]["checks"]["tables"]
        .as_array()
        .context("no tables")?
    {
        let name = text(&table["table"]);
        let findings = table["findings"].as_array().context("no findings")?;
        lines.extend(findings.is_empty().then(|| format!("{name} ok")));
        lines.extend(
            findings
                .iter()
                .map(|found| format!("{name} {}: {}", text(&found["kind"]), text(&found["message"]))),
        );
    }
    Ok(lines)
}

/// Expects exactly these findings of [`dry_run`], each by its beginning and a part of its message.
pub fn expect_findings(found: &[String], expected: &[(&str, &str)]) -> Result<()> {
    for (start, part) in expected {
        let is_found = found
            .iter()
            .any(|line| line.starts_with(start) && line.contains(part));
        ensure!(is_found, "no '{start}' with '{part}' in {found:#?}");
    }
    ensure!(found.len() == expected.len(), "unexpected findings in {found:#?}");
    Ok(())
}

#[test]
fn explain_takes_init_files_variables_settings_and_several_scripts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    // As an editor on Windows saves it.
    let windows = format!("\u{feff}{}", TABLES.replace('\n', "\r\n"));
    let wrong = "SELECT ${var:word}, nmae FROM names;";
    let count = "SET 'pipeline.name' = 'count'; SELECT COUNT(*) FROM names;";
    for (file, text) in [
        ("tables.sql", windows.as_str()),
        ("greet.sql", GREET),
        ("wrong.sql", wrong),
        ("count.sql", count),
    ] {
        std::fs::write(folder.path().join(file), text)?;
    }
    for (line, code, texts) in [
        (
            "greet.sql count.sql --var stage=prod --var word=it's -D parallelism.default=3",
            0,
            &["job 'greet-prod', parallelism 3", "job 'count'", "out-prod"][..],
        ),
        (
            "greet.sql --var word=a",
            2,
            &["tables.sql: line 3, column 81: variable 'stage' has no value"],
        ),
        (
            "greet.sql --var stage=a --var wrod=b",
            2,
            &["greet.sql: line 2, column 30: ", "did you mean 'wrod'"],
        ),
        (
            "count.sql --var stage=a --var word=b",
            2,
            &["--var word has no effect"],
        ),
        (
            "wrong.sql --var stage=a --var word=b",
            2,
            &["wrong.sql: line 1, column 21: unknown column 'nmae'"],
        ),
        (
            "count.sql --init greet.sql --var stage=a --var word=b",
            2,
            &["greet.sql: line 2: an init file may only"],
        ),
    ] {
        let arguments = Vec::from_iter("explain --init tables.sql".split(' ').chain(line.split(' ')));
        let said = binary::run(folder.path(), &arguments, Duration::from_secs(60))?.expect_code(code)?;
        texts.iter().try_for_each(|text| said.expect_text(text))?;
    }
    Ok(())
}

#[test]
fn a_repository_is_checked_and_applied() {
    with_cluster("deploy", Options::sized(1, 1).slots(4), |cluster| {
        values_reach_the_rows(cluster)?;
        a_dry_run_lists_all_that_is_wrong_and_writes_nothing(cluster)?;
        apply_fails_until_the_job_has_started(cluster)
    });
}

fn values_reach_the_rows(cluster: &Cluster) -> Result<()> {
    let home = cluster.home();
    std::fs::write(home.join("tables.sql"), TABLES)?;
    std::fs::write(home.join("greet.sql"), GREET)?;
    let word = "'); DROP TABLE names; -- ";
    let variable = format!("word={word}");
    for (command, stage) in [("run", "test"), ("apply", "prod")] {
        std::fs::write(home.join(format!("in-{stage}")), stage)?;
        let stage_variable = format!("stage={stage}");
        let arguments = [
            command,
            "greet.sql",
            "-i",
            "tables.sql",
            "--var",
            &stage_variable,
            "--var",
            &variable,
        ];
        cli(cluster, &arguments, 0, &[])?;
        wait::until_true("the greeting", SOON, || {
            Ok(visible_lines(&home.join(format!("out-{stage}")))? == [format!("{word}{stage}")])
        })?;
    }
    Ok(())
}

fn a_dry_run_lists_all_that_is_wrong_and_writes_nothing(cluster: &Cluster) -> Result<()> {
    let closed = free_port()?;
    let files = |name: &str, path: &str| {
        format!(
            "CREATE TABLE {name} (k STRING) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'csv');"
        )
    };
    let (good, fresh) = (files("good", "in-prod"), files("fresh", "fresh/below"));
    let found = dry_run(
        cluster,
        &format!("{good} {fresh} INSERT INTO fresh SELECT k FROM good;"),
        0,
    )?;
    expect_findings(&found, &[("good ok", ""), ("fresh warning", "would create it")])?;

    // The cluster's snapshot storage is the one directory there.
    let storage = std::fs::read_dir(cluster.dir().join("checkpoints"))?.next();
    let own = storage.context("no snapshot storage")??.path();
    let own = own.display().to_string();
    let script = format!(
        "{good} {fresh} {} {} {} {}
         CREATE TABLE topic (k STRING) WITH ('connector' = 'kafka', 'topic' = 't', 'format' = 'json',
           'scan.startup.mode' = 'earliest-offset', 'properties.bootstrap.servers' = '127.0.0.1:{closed}');
         CREATE TABLE secret (k STRING) WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{closed}/db',
           'table-name' = 't', 'username' = '${{env:NO_SUCH_USER}}', 'password' = '${{file:{own}}}');
         CREATE TABLE base (k STRING) WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{closed}/db',
           'table-name' = 't');
         CREATE TABLE search (k STRING) WITH ('connector' = 'elasticsearch-7', 'hosts' = 'http://127.0.0.1:{closed}',
           'index' = 'i');
         CREATE TABLE cache (k STRING, v STRING) WITH ('connector' = 'redis', 'command' = 'set', 'redis-mode' = 'single',
           'host' = '127.0.0.1', 'port' = '{closed}');
         EXECUTE STATEMENT SET BEGIN
           INSERT INTO fresh SELECT k FROM good UNION ALL SELECT k FROM misspelt UNION ALL SELECT k FROM own_source;
           INSERT INTO below_file SELECT k FROM topic;
           INSERT INTO own_sink SELECT k FROM good;
           INSERT INTO secret SELECT k FROM good;
           INSERT INTO base SELECT k FROM good;
           INSERT INTO search SELECT k FROM good;
           INSERT INTO cache SELECT k, k FROM good;
         END;",
        files("misspelt", "in-prdo"),
        files("below_file", "in-prod/out"),
        files("own_source", &own),
        files("own_sink", &format!("{own}/out")),
    );
    let port = closed.to_string();
    let expected = [
        ("good ok", ""),
        ("fresh warning", "would create it"),
        ("misspelt error", "in-prdo"),
        ("below_file error", "not a directory"),
        ("own_source error", "access denied"),
        ("own_sink error", "access denied"),
        ("topic error", &port),
        ("secret error", "NO_SUCH_USER"),
        ("secret error", "access denied"),
        ("base error", "cannot connect"),
        ("search error", &port),
        ("cache error", &port),
    ];
    expect_findings(&dry_run(cluster, &script, 2)?, &expected)?;
    ensure!(
        !cluster.home().join("fresh").exists(),
        "the dry run has created a directory"
    );
    ensure!(!cli(cluster, &["jobs"], 0, &[])?.stdout.contains("checked"));
    Ok(())
}

fn apply_fails_until_the_job_has_started(cluster: &Cluster) -> Result<()> {
    let write = |name: &str| {
        let script = format!(
            "SET 'pipeline.name' = '{name}'; SET 'execution.checkpointing.interval' = '100 ms';
             CREATE TABLE t (k STRING) WITH ('connector' = 'filesystem', 'path' = 'in-{name}', 'format' = 'csv',
               'source.monitor-interval' = '1 s');
             CREATE TABLE o (k STRING) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT k FROM t;"
        );
        std::fs::write(cluster.home().join(format!("{name}.sql")), script)
    };
    write("late")?;
    write("detached")?;
    cli(
        cluster,
        &["apply", "detached.sql", "--detach"],
        0,
        &["detached created"],
    )?;
    cli(cluster, &["cancel", "detached"], 0, &[])?;
    cli(
        cluster,
        &["apply", "late.sql"],
        1,
        &["job 'late'", "failed to start", "in-late"],
    )?;
    // A pipeline that is run again must not pass because the job is unchanged.
    cli(
        cluster,
        &["apply", "late.sql", "--start-timeout", "1"],
        1,
        &["late unchanged", "in-late"],
    )?;
    std::fs::create_dir(cluster.home().join("in-late"))?;
    cli(cluster, &["apply", "late.sql"], 0, &["late unchanged"])?;
    Ok(())
}
