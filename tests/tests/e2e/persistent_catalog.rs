//! The catalog in the log, from the command line and from REST, through failovers and restarts.

use crate::recover::lose_disks;
use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value, json};
use test_kit::binary::Said;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER};

const SECRET: &str = "wr1tten0ut";

const SHOP: &str = "CREATE CATALOG shop WITH ('type' = 'holdfast'); USE CATALOG shop;
    CREATE TABLE IF NOT EXISTS numbers (n INT) WITH ('connector' = 'datagen',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '21', 'fields.n.end' = '21');
    CREATE TABLE IF NOT EXISTS ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
    CREATE TABLE IF NOT EXISTS nowhere (n INT) WITH ('connector' = 'blackhole');
    CREATE FUNCTION IF NOT EXISTS twice(x INT) RETURN x * 2;
    CREATE VIEW IF NOT EXISTS doubled AS SELECT twice(n) AS n FROM numbers;";

const JOB: &str = "SET 'pipeline.name' = 'copy'; SET 'execution.checkpointing.interval' = '500 ms';
    USE CATALOG shop; INSERT INTO nowhere SELECT n FROM ticks;";

fn small() -> Options {
    Options::sized(1, 1)
}

/// Runs a command whose last argument is a file with `sql`.
fn command(cluster: &Cluster, command: &str, sql: &str) -> Result<Said> {
    std::fs::write(cluster.home().join("script.sql"), sql)?;
    cluster.cli(&Vec::from_iter(command.split(' ').chain(["script.sql"])))
}

/// The last line that a new session prints.
fn answer(cluster: &Cluster, sql: &str) -> Result<Value> {
    let said = command(cluster, "sql -o json -f", &format!("USE CATALOG shop; {sql}"))?.expect_code(0)?;
    Ok(serde_json::from_str(
        said.stdout.lines().last().unwrap_or("null"),
    )?)
}

fn listing(cluster: &Cluster) -> Result<Value> {
    cluster.rest().get("/v1/catalog", LATER)
}

fn logs(cluster: &Cluster) -> Result<String> {
    let files = cluster
        .file()?
        .processes
        .into_iter()
        .filter_map(|process| process.log);
    files.map(|file| Ok(std::fs::read_to_string(file)?)).collect()
}

#[test]
fn definitions_and_jobs_survive_a_leader_kill_snapshots_and_a_restart() {
    let options = Options::relaxed().set("high-availability.raft.snapshot-after-logs", "20");
    with_cluster("catalog-survives", options, |cluster| {
        command(cluster, "run", SHOP)?.expect_code(0)?;
        let job = cluster.submit_running(JOB)?;
        let leader = cluster.leader()?;
        cluster.kill_9(&leader)?;
        answer(cluster, "DROP TABLE ticks;")?;
        cluster.wait_restarted(&leader)?;
        let before = listing(cluster)?;
        wait::until_true("a snapshot with the catalog on every coordinator", LATER, || {
            cluster.rest().call(
                &Call::new(Method::PUT, "/v1/kv/filler").body("x".repeat(1000)),
                LATER,
            )?;
            Ok(snapshots_with(&cluster.dir(), "CREATE VIEW `shop`") == 3)
        })?;
        let attempt = cluster.wait_running(&job)?.attempt;
        cluster.kill_all()?;
        cluster.up()?;
        ensure!(listing(cluster)? == before);
        ensure!(answer(cluster, "SELECT * FROM doubled;")?["fields"] == json!(["42"]));
        wait::until_true("the job to run again without its table", LATER, || {
            Ok(cluster.wait_running(&job)?.attempt != attempt)
        })?;
        cluster.wait_checkpoints(&job, 1).map(drop)
    });
}

/// How many directories below `dir` have a Raft snapshot that contains `text`.
fn snapshots_with(dir: &std::path::Path, text: &str) -> usize {
    let paths = Vec::from_iter(
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path()),
    );
    let mut snapshots = paths
        .iter()
        .filter(|path| path.extension().is_some_and(|ending| ending == "snapshot"));
    let has_one = snapshots
        .any(|path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(text));
    usize::from(has_one) + paths.iter().map(|path| snapshots_with(path, text)).sum::<usize>()
}

#[test]
fn concurrent_ddl_loses_no_change_and_creates_a_name_once() {
    let options = Options::relaxed().set("table.persistent-catalogs", "shop");
    with_cluster("catalog-concurrent", options, |cluster| {
        let rest = cluster.rest();
        let addresses = rest.addresses();
        let successes = |statement: &str, round: &str| {
            let post = |n: usize| {
                let sql = format!("USE CATALOG shop; {}", statement.replace('#', &n.to_string()));
                let call = Call::new(Method::POST, "/v1/catalog")
                    .header("idempotency-key", &format!("{round}{n}"))
                    .body(sql);
                wait::until("an outcome", LATER, || {
                    let status = rest.call_at(&addresses[n % 3], &call, LATER)?.status;
                    Ok((!status.is_server_error()).then_some(usize::from(status.is_success())))
                })
            };
            std::thread::scope(|scope| {
                let threads = Vec::from_iter((0..9).map(|n| scope.spawn(move || post(n))));
                threads
                    .into_iter()
                    .map(|thread| thread.join().unwrap())
                    .sum::<Result<usize>>()
            })
        };
        ensure!(successes("CREATE TABLE own# (a INT); CREATE TABLE t (a INT)", "a")? == 1);
        ensure!(
            successes(
                "CREATE TABLE IF NOT EXISTS u (a INT); ALTER TABLE t SET ('option#' = '')",
                "b"
            )? == 9
        );
        for address in &addresses {
            let call = Call::new(Method::POST, "/v1/sql/explain").body("DROP TABLE shop.`default`.u");
            rest.call_at(address, &call, LATER)?.ok()?;
        }
        ensure!(answer(cluster, "SHOW TABLES;")?["rows"].as_array().map(Vec::len) == Some(3));
        ensure!(
            answer(cluster, "SHOW CREATE TABLE t;")?
                .to_string()
                .matches("'option")
                .count()
                == 9
        );
        Ok(())
    });
}

#[test]
fn apply_and_savepoints_follow_the_catalog_and_dry_runs_leave_it_alone() {
    with_cluster("catalog-apply", small(), |cluster| {
        std::fs::write(cluster.home().join("shop.sql"), SHOP)?;
        command(cluster, "explain", &format!("{SHOP}{JOB}"))?.expect_code(0)?;
        let apply = |flags: &str, expected| {
            command(cluster, &format!("apply {flags}shop.sql"), JOB)?
                .expect_code(0)?
                .expect_text(expected)
        };
        apply("--dry-run ", "copy would be created")?;
        ensure!(listing(cluster)?["revision"] == 0);
        apply("", "copy created")?;
        let jobs = cluster.rest().get("/v1/jobs", LATER)?;
        let job = JobId(jobs["jobs"][0]["id"].as_str().context("no job")?.to_owned());
        cluster.wait_checkpoints(&job, 1)?;
        answer(cluster, "CREATE TABLE unrelated (a INT);")?;
        apply("", "copy unchanged")?;
        answer(cluster, "ALTER TABLE ticks SET ('rows-per-second' = '20');")?;
        apply("", "copy updated")?;
        let details = cluster.rest().get(&format!("/v1/jobs/{}", job.0), LATER)?;
        ensure!(details.to_string().contains("'rows-per-second' = '20'"));
        let stop = format!(
            "SET 'execution.checkpointing.savepoint-dir' = '{}'; STOP JOB 'copy' WITH SAVEPOINT;",
            cluster.out("savepoints").display()
        );
        let stopped = answer(cluster, &stop)?;
        let savepoint = stopped["rows"][0][0].as_str().context("no savepoint")?;
        command(
            cluster,
            &format!("run --detach --from-savepoint {savepoint}"),
            JOB,
        )?
        .expect_code(0)?
        .expect_text("starts from")
    });
}

#[test]
fn jobs_get_secrets_that_no_client_sees_and_repetitions_change_nothing() {
    with_cluster("catalog-secrets", small(), |cluster| {
        let sql = format!(
            "{SHOP} CREATE VIEW guarded AS SELECT 7 AS n FROM (VALUES ('wr1tten' || '0ut')) AS t (passwd)
             WHERE passwd = '{SECRET}'; SHOW VIEWS; CREATE TABLE copied WITH ('connector' = 'blackhole') AS TABLE guarded;"
        );
        let first = cluster.post_job(&sql, "key")?.ok()?.json()?;
        let again = cluster.post_job(&sql, "key")?.ok()?.json()?;
        ensure!(
            first["results"][0]["rows"] == json!([["doubled"], ["guarded"]]),
            "{first}"
        );
        ensure!(
            again["jobid"] == first["jobid"] && again["catalog_changes"] == json!([]),
            "{again}"
        );
        for _ in 0..2 {
            command(
                cluster,
                "run --idempotency-key k",
                "USE CATALOG shop; ALTER VIEW guarded RENAME TO v;",
            )?
            .expect_code(0)?;
        }
        ensure!(answer(cluster, "SELECT * FROM v;")?["fields"] == json!(["7"]));
        let job = cluster
            .rest()
            .get(first["jobUrl"].as_str().context("no job")?, LATER)?;
        for shown in
            [listing(cluster)?, job, answer(cluster, "SHOW CREATE VIEW v;")?].map(|json| json.to_string())
        {
            ensure!(shown.contains("******") && !shown.contains(SECRET), "{shown}");
        }
        let pasted = "USE CATALOG shop; CREATE TABLE t (a INT) WITH ('password' = '******');";
        command(cluster, "run", pasted)?.expect_text("in the place of a secret")?;
        wait::until_true("the audit log", LATER, || {
            Ok(logs(cluster)?.contains("dropped the view 'shop.default.guarded'"))
        })?;
        ensure!(!logs(cluster)?.contains(SECRET));
        Ok(())
    });
}

#[test]
fn an_export_brings_back_the_catalog_and_the_secrets_of_recovered_jobs() {
    let without_backups = small().set("high-availability.backup.interval", "0");
    with_cluster("catalog-recover", without_backups, |cluster| {
        // The names sort before those that they use.
        let ddl = format!(
            "{SHOP} CREATE DATABASE other; CREATE FUNCTION fourfold(x INT) RETURN twice(twice(x));
             CREATE VIEW other.z AS SELECT fourfold(n) AS n FROM doubled; CREATE VIEW a AS SELECT * FROM other.z;
             CREATE VIEW guarded AS SELECT * FROM (SELECT n, CAST(n AS STRING) AS passwd FROM ticks)
             WHERE passwd = '{SECRET}' OR n > 0;"
        );
        command(cluster, "run", &ddl)?.expect_code(0)?;
        let with_own_secret = JOB.replace("ticks", "guarded WHERE passwd = 'an0ther' OR n > 1");
        let jobs = [
            cluster.submit_running(&JOB.replace("ticks", "guarded"))?,
            cluster.submit_running(&with_own_secret)?,
        ];
        for job in &jobs {
            cluster.wait_checkpoints(job, 2)?;
        }
        let before = listing(cluster)?;
        let export = cluster.rest().get("/v1/catalog/script", LATER)?;
        let export = export["sql"].as_str().context("no script")?;
        ensure!(!export.contains(SECRET), "{export}");

        lose_disks(cluster)?;
        let refused = cluster.cli(&["recover", "-o", "json"])?.expect_code(1)?;
        refused.expect_text("secrets of a persistent catalog")?;
        // No job starts with only some of its secrets.
        let report: Value = serde_json::from_str(&refused.stdout)?;
        let mut listed = report["jobs"].as_array().into_iter().flatten();
        let second = listed
            .find(|job| job["jid"] == jobs[1].0.as_str())
            .context("no job")?;
        let masked = second["masked_scripts"][0].as_str().context("no script")?;
        command(
            cluster,
            "recover --script",
            &masked.replacen("******", "an0ther", 1),
        )?
        .expect_code(1)?
        .expect_text("0 jobs to resume")?;

        command(cluster, "run", &export.replace("******", SECRET))?.expect_code(0)?;
        ensure!(listing(cluster)?["definitions"] == before["definitions"]);
        ensure!(answer(cluster, "SELECT * FROM a;")?["fields"] == json!(["168"]));
        cluster
            .cli(&["recover"])?
            .expect_code(1)?
            .expect_text("1 job to resume")?;
        command(cluster, "recover --script", &with_own_secret)?.expect_code(0)?;
        jobs.iter()
            .try_for_each(|job| cluster.wait_running(job).map(drop))
    });
}

#[test]
fn views_are_altered_and_jobs_described() {
    with_cluster("catalog-alter-view", small(), |cluster| {
        command(cluster, "run", SHOP)?.expect_code(0)?;
        answer(
            cluster,
            "DROP TABLE numbers; ALTER VIEW doubled AS SELECT twice(4) AS m;",
        )?;
        let temporary = "CREATE TEMPORARY VIEW doubled AS SELECT 1; ALTER VIEW doubled AS SELECT 2; SELECT * FROM doubled;";
        ensure!(answer(cluster, temporary)?["fields"] == json!(["2"]));
        ensure!(answer(cluster, "SELECT m FROM doubled;")?["fields"] == json!(["8"]));

        let job = cluster.submit_running(JOB)?;
        let rows = answer(cluster, "DESCRIBE JOB 'copy';")?["rows"].take();
        ensure!(rows[0][0] == job.0.as_str() && rows[1].is_null(), "{rows}");
        ensure!(answer(cluster, "CREATE TABLE job (a INT); DESCRIBE job;")?["rows"][0][0] == "a");
        for (sql, expected) in [
            ("ALTER VIEW ticks AS SELECT 1", "is a table"),
            ("ALTER VIEW missing AS SELECT 1", "unknown table 'missing'"),
            (&format!("DESCRIBE JOB '{:032}'", 0), "there is no job"),
        ] {
            command(cluster, "sql -f", &format!("USE CATALOG shop; {sql};"))?
                .expect_code(2)?
                .expect_text(expected)?;
        }
        Ok(())
    });
}

#[test]
fn a_views_column_list_keeps_its_meaning_when_the_table_changes() {
    with_cluster("catalog-column-list", small(), |cluster| {
        let views = [
            ("(x) AS SELECT * FROM numbers", json!(["21"])),
            ("(x) AS TABLE numbers", json!(["21"])),
            (
                "(x, y) AS SELECT t.*, n + 1 AS k FROM numbers t",
                json!(["21", "22"]),
            ),
            (
                "(x, y) AS SELECT * FROM numbers a JOIN doubled b ON 2 * a.n = b.n",
                json!(["21", "42"]),
            ),
        ];
        command(cluster, "run", SHOP)?.expect_code(0)?;
        for (view, expected) in views {
            answer(
                cluster,
                &format!("CREATE OR REPLACE VIEW v {view}; ALTER TABLE numbers ADD m INT FIRST;"),
            )?;
            let row = answer(cluster, "SELECT * FROM v;")?;
            ensure!(row["fields"] == expected, "{view}: {row}");
            answer(cluster, "ALTER TABLE numbers DROP m;")?;
        }
        Ok(())
    });
}
