//! The SQL client: scripts with several jobs, the rows of a SELECT, and the prompt.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::wait::{self, SOON};

const TABLES: &str = "\
CREATE TABLE three (n INT) WITH ('connector'='datagen', 'fields.n.kind'='sequence', 'fields.n.start'='1', 'fields.n.end'='3');
CREATE TABLE endless (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '20', 'fields.n.min' = '7', 'fields.n.max' = '7');
CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');
";

fn small() -> Options {
    Options::sized(1, 1).slots(4)
}

/// Runs a command with the tables and these statements on its standard input.
fn piped(cluster: &Cluster, args: &[&str], statements: &str) -> Result<Said> {
    let file = cluster.home().join("input.sql");
    std::fs::write(&file, format!("{TABLES}{statements}"))?;
    let mut command = Command::new(binary::holdfast()?);
    command
        .args(args)
        .arg("--dir")
        .arg(cluster.dir())
        .stdin(File::open(file)?);
    binary::run_command(command, format!("holdfast {args:?}"), SOON)
}

/// The rows that queries have shown, in their order.
fn rows(said: &Said) -> Vec<&str> {
    let rows = said.stdout.lines().filter_map(|line| line.strip_prefix("| +I |"));
    rows.map(|row| row.trim_matches([' ', '|'])).collect()
}

/// Waits until the cluster has exactly these jobs, each as `name STATE`.
fn expect_jobs(cluster: &Cluster, sorted: &[&str]) -> Result<()> {
    wait::until_true("the expected jobs", SOON, || {
        let answer = cluster.rest().get("/v1/jobs/overview", SOON)?;
        let jobs = answer["jobs"].as_array().into_iter().flatten();
        let mut jobs: Vec<_> = jobs
            .map(|job| format!("{} {}", job["name"], job["state"]).replace('"', ""))
            .collect();
        jobs.sort();
        ensure!(jobs == sorted, "the jobs are {jobs:?}, not {sorted:?}");
        Ok(true)
    })
}

#[test]
fn each_insert_is_a_job_and_is_submitted_once() {
    with_cluster("sql-jobs", small(), |cluster| {
        let two = "SET 'pipeline.name' = 'a'; SET pipeline.object-reuse = true; INSERT INTO nowhere SELECT n FROM three;\n\
                   SET 'pipeline.name' = 'b'; INSERT INTO nowhere SELECT n FROM three;\n";
        let wrong = format!("{two}INSERT INTO nowhere SELECT n FROM three /*+ OPTIONS('rows' = '1') */;");
        piped(cluster, &["run", "-"], &wrong)?
            .expect_code(2)?
            .expect_text("standard input: line 6, column 41")?;
        let refused = cluster.post_job(&format!("{TABLES}{wrong}"), "wrong")?;
        ensure!(
            refused.status == 400 && refused.json()?["line"] == 6,
            "{}",
            refused.text()
        );
        expect_jobs(cluster, &[])?;

        let answer = cluster.post_job(&format!("{TABLES}{two}"), "key")?.ok()?.json()?;
        ensure!(answer["jobid"] == answer["jobs"][0]["jobid"], "{answer}");
        let second = answer["jobs"][1]["jobid"].as_str().context("no second job")?;
        let again = piped(cluster, &["run", "-", "--idempotency-key", "key"], two)?.expect_code(0)?;
        again.expect_text(&format!("job {second} was already submitted"))?;
        again.expect_text("no effect in Holdfast: 'pipeline.object-reuse'")?;
        let longer = cluster.post_job(&format!("{TABLES}{two}{two}"), "key")?;
        ensure!(longer.status == 422, "{}", longer.text());
        piped(cluster, &["explain", "-"], two)?.expect_text("job 'b'")?;
        let misspelt = format!("SET 'pipeline.nmae' = 'x';\n{two}");
        piped(cluster, &["explain", "-"], &misspelt)?
            .expect_code(0)?
            .expect_text(
                "the unknown configuration key 'pipeline.nmae' has no effect; did you mean 'pipeline.name'?",
            )?;
        expect_jobs(cluster, &["a FINISHED", "b FINISHED"])
    });
}

#[test]
fn a_script_reads_what_it_has_written() {
    with_cluster("sql-select", small(), |cluster| {
        let script = format!(
            "SET 'table.dml-sync' = 'true';
             CREATE TABLE kept WITH ('connector'='filesystem', 'path'='{}', 'format'='csv') AS SELECT n * 10 AS n FROM three;
             SELECT n FROM endless LIMIT 2;
             SELECT n FROM kept;
             SELECT CAST(CONCAT('x', CAST(n AS STRING)) AS INT) FROM three;
             INSERT INTO nowhere SELECT n FROM three;",
            cluster.out("kept").display()
        );
        let said = piped(cluster, &["sql"], &script)?.expect_code(1)?;
        let mut rows = rows(&said);
        rows.sort_unstable();
        ensure!(rows == ["10", "20", "30", "7", "7"], "{said}");
        said.expect_text("the query failed")?;
        expect_jobs(
            cluster,
            &[
                "collect CANCELED",
                "collect FAILED",
                "collect FINISHED",
                "insert-into_kept FINISHED",
            ],
        )
    });
}

#[test]
fn no_row_is_late_in_a_batch_job() {
    with_cluster("sql-batch", small(), |cluster| {
        let file = cluster.home().join("times.csv");
        std::fs::write(
            &file,
            "2024-01-01 01:00:00\n2024-01-01 05:00:00\n2024-01-01 01:30:00\n",
        )?;
        let count = "SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end;";
        let batch = "SET 'execution.runtime-mode' = 'batch';";
        let script = format!(
            "CREATE TABLE t (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             {count} {batch} {count}",
            file.display()
        );
        let said = piped(cluster, &["run", "-"], &script)?.expect_code(0)?;
        ensure!(rows(&said) == ["1", "1", "2", "1"], "{said}");
        piped(cluster, &["sql"], &format!("{batch} TABLE endless;"))?
            .expect_code(2)?
            .expect_text("is unbounded")
    });
}

#[test]
fn metadata_that_is_an_instant_shows_the_jobs_local_time() {
    with_cluster("sql-zone", small(), |cluster| {
        let file = cluster.home().join("old.csv");
        std::fs::write(&file, "1\n")?;
        File::open(&file)?.set_modified(std::time::UNIX_EPOCH)?;
        let script = format!(
            "CREATE TABLE t (n INT, ts TIMESTAMP(3) METADATA FROM 'file.modification-time', h AS HOUR(ts))
             WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             SET 'table.local-time-zone' = 'Asia/Tokyo'; SELECT ts FROM t; SELECT h FROM t;",
            file.display()
        );
        let said = piped(cluster, &["sql"], &script)?.expect_code(0)?;
        ensure!(rows(&said) == ["1970-01-01 09:00:00.000", "9"], "{said}");
        Ok(())
    });
}

#[test]
fn definitions_need_no_cluster() -> Result<()> {
    let home = tempfile::tempdir()?;
    std::fs::write(home.path().join("init.sql"), TABLES)?;
    std::fs::write(home.path().join("ask.sql"), "SHOW TABLES; EXPLAIN TABLE three;")?;
    binary::run(home.path(), &["sql", "-f", "init.sql"], SOON)?.expect_code(0)?;
    let said = binary::run(home.path(), &["sql", "-i", "init.sql", "-f", "ask.sql"], SOON)?.expect_code(0)?;
    said.expect_text("3 rows in set")?;
    said.expect_text("Source: three")?;
    let wrong = "ALTER TABLE nowhere SET ('depth' = '1'); EXPLAIN INSERT INTO nowhere TABLE three;";
    std::fs::write(home.path().join("ask.sql"), wrong)?;
    let said = binary::run(home.path(), &["sql", "-i", "init.sql", "-f", "ask.sql"], SOON)?.expect_code(2)?;
    said.expect_text("ask.sql: line 1, column 26")
}

/// `holdfast sql` on the terminal that util-linux's `script` gives it.
struct Terminal {
    child: Child,
    screen: PathBuf,
}

impl Terminal {
    fn open(cluster: &Cluster, args: &str) -> Result<Self> {
        let screen = cluster.home().join("screen");
        let child = Command::new("script")
            .args([
                "-qefc",
                &format!("exec \"$BIN\" sql --dir \"$DIR\" {args}"),
                "/dev/null",
            ])
            .envs([
                ("BIN", binary::holdfast()?),
                ("DIR", cluster.dir()),
                ("HOME", cluster.home().to_owned()),
            ])
            .envs([("TERM", "xterm"), ("SHELL", "/bin/sh")])
            .current_dir(cluster.home())
            .stdin(Stdio::piped())
            .stdout(File::create(&screen)?)
            .spawn()?;
        Ok(Terminal { child, screen })
    }

    /// Types, and waits until the screen has these texts one behind the other.
    fn press(&mut self, keys: &str, texts: &[&str]) -> Result<()> {
        self.child
            .stdin
            .as_mut()
            .context("no input")?
            .write_all(keys.as_bytes())?;
        wait::until_true("the answer", SOON, || {
            let screen = std::fs::read_to_string(&self.screen)?;
            let rest = texts
                .iter()
                .try_fold(screen.as_str(), |rest, text| Some(rest.split_once(text)?.1));
            ensure!(rest.is_some(), "no {texts:?} in {screen:?}");
            Ok(true)
        })
    }

    fn exit_code(&mut self) -> Result<Option<i32>> {
        Ok(wait::until("the client's end", SOON, || Ok(self.child.try_wait()?))?.code())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn ctrl_c_ends_a_query_and_neither_the_prompt_nor_an_insert() {
    const PROMPT: &str = "holdfast> ";
    let script = Command::new("script").arg("--version").output();
    assert!(
        script.is_ok_and(|said| said.status.success()),
        "util-linux's `script` is not installed"
    );
    with_cluster("sql-prompt", small(), |cluster| {
        std::fs::write(cluster.home().join("init.sql"), TABLES)?;
        let mut prompt = Terminal::open(cluster, "-i init.sql")?;
        prompt.press("", &[PROMPT])?;
        prompt.press(
            "SHOW TABLES;\rSELECT m FROM endless;\r",
            &["unknown column 'm'", PROMPT],
        )?;
        prompt.press("SELECT n\rFROM endl\t;\r", &["| +I |"])?;
        prompt.press("\x03", &["Received a total of", PROMPT])?;
        prompt.press(
            "SELECT n, COUNT(*) > 3 AS many FROM endless GROUP BY n;\r",
            &["| 7 | TRUE |", "1 row; Ctrl-C"],
        )?;
        prompt.press(
            "\x03",
            &[
                "\x1b[?1049l",
                "| n | many |",
                "| 7 | TRUE |",
                "1 row in set",
                PROMPT,
            ],
        )?;
        prompt.press(
            "SET 'sql-client.execution.result-mode' = 'changelog';\rSELECT COUNT(*) FROM endless;\r",
            &["| -U |", "| +U |"],
        )?;
        prompt.press("\x03", &["| +U |", "Received a total of", PROMPT])?;
        prompt.press("quit\r", &[])?;
        ensure!(prompt.exit_code()? == Some(0));

        std::fs::write(
            cluster.home().join("both.sql"),
            "TABLE endless; INSERT INTO nowhere TABLE endless;",
        )?;
        let mut script = Terminal::open(cluster, "-i init.sql -f both.sql")?;
        script.press("", &["submitted", "| +I |"])?;
        script.press("\x03", &["keeps running"])?;
        ensure!(script.exit_code()? == Some(130));
        expect_jobs(
            cluster,
            &[
                "collect CANCELED",
                "collect CANCELED",
                "collect CANCELED",
                "collect CANCELED",
                "insert-into_nowhere RUNNING",
            ],
        )
    });
}
