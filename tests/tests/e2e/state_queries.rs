//! `holdfast sql --job`: queries of a running job's state, by the names of its script.

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use test_kit::binary::Said;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER, SOON};

const SECRET: &str = "open-sesame-1234";
const USE_JOB: &str = "SET 'state.query.job' = 'ops';";

const OPS: &str = "
    SET 'pipeline.name' = 'ops';
    SET 'parallelism.default' = '2';
    SET 'execution.checkpointing.interval' = '200 ms';
    CREATE VIEW totals AS SELECT origin AS airport, COUNT(*) AS n, SUM(delay) * 60 AS seconds,
      COUNT(DISTINCT tailnum) AS planes, COUNT(DISTINCT tailnum) FILTER (WHERE delay > 25) AS late FROM flights GROUP BY origin;
    CREATE VIEW flown AS SELECT f.id, f.tailnum, f.remark, p.model FROM flights f JOIN planes p ON f.tailnum = p.tailnum;
    CREATE VIEW worst AS SELECT origin, place, id, remark FROM (
      SELECT *, ROW_NUMBER() OVER (PARTITION BY origin ORDER BY delay DESC) AS place FROM flights) WHERE place <= 2;
    CREATE VIEW hourly AS SELECT origin, window_start, COUNT(*) AS n
      FROM TABLE(TUMBLE(TABLE flights, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY origin, window_start, window_end;
    CREATE TABLE busy (airport STRING, n BIGINT, seconds INT, planes BIGINT, late BIGINT) WITH ('connector' = 'blackhole');
    CREATE TABLE flown_out (id INT, tailnum STRING, remark STRING, model STRING) WITH ('connector' = 'blackhole');
    CREATE TABLE worst_out (origin STRING, place BIGINT, id INT, remark STRING) WITH ('connector' = 'blackhole');
    CREATE TABLE hourly_out (origin STRING, hour_start TIMESTAMP(3), n BIGINT) WITH ('connector' = 'blackhole');
    EXECUTE STATEMENT SET BEGIN
      INSERT INTO busy SELECT * FROM totals WHERE n > 2;
      INSERT INTO flown_out SELECT * FROM flown;
      INSERT INTO worst_out SELECT * FROM worst;
      INSERT INTO hourly_out SELECT * FROM hourly;
    END;";

/// Each number once, and their count and sum in another operator.
const NUMBERS: &str = "
    SET 'pipeline.name' = 'ops';
    SET 'parallelism.default' = '2';
    SET 'execution.checkpointing.interval' = '100 ms';
    SET 'execution.checkpointing.externalized-checkpoint-retention' = 'DELETE_ON_CANCELLATION';
    CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '20000',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000000');
    CREATE TABLE seen (n BIGINT, times BIGINT) WITH ('connector' = 'blackhole');
    CREATE TABLE total (numbers BIGINT, added BIGINT) WITH ('connector' = 'blackhole');
    EXECUTE STATEMENT SET BEGIN
      INSERT INTO seen SELECT n, COUNT(*) FROM numbers GROUP BY n;
      INSERT INTO total SELECT COUNT(*), SUM(n) FROM numbers;
    END;";

/// All state is in runs, as large state is. `STATE_BACKEND=rocksdb` tries a binary that has it.
fn options(coordinators: u32) -> Options {
    let backend = std::env::var("STATE_BACKEND").unwrap_or_else(|_| "hashmap".to_owned());
    Options::sized(coordinators, 1)
        .slots(5)
        .set("execution.checkpointing.data-inline-threshold", "0 b")
        .set("state.backend.type", &backend)
}

fn add_file(cluster: &Cluster, table: &str, file: &str, lines: &str) -> Result<()> {
    let (hidden, directory) = (cluster.home().join(file), cluster.home().join(table));
    std::fs::create_dir_all(&directory)?;
    std::fs::write(&hidden, lines)?;
    Ok(std::fs::rename(hidden, directory.join(file))?)
}

/// Each flight gets a remark that ends with its id, and is wide enough for the row log.
fn add_flights(cluster: &Cluster, file: &str, flights: &[&str]) -> Result<()> {
    let line = |flight: &&str| format!("{flight},{}{}\n", "x".repeat(80), &flight[..1]);
    add_file(
        cluster,
        "flights",
        file,
        &String::from_iter(flights.iter().map(line)),
    )
}

fn submit_ops(cluster: &Cluster) -> Result<JobId> {
    let files = |table: &str| {
        format!(
            "WITH ('connector' = 'filesystem', 'format' = 'csv', 'csv.null-literal' = '-', 'path' = '{}',
               'source.monitor-interval' = '50 ms')",
            cluster.home().join(table).display()
        )
    };
    cluster.submit_running(&format!(
        "-- 'password' = '{SECRET}'
         CREATE TABLE flights (id INT, origin STRING, tailnum STRING, delay INT, remark STRING,
           ts AS TIMESTAMPADD(SECOND, id, TIMESTAMP '2026-01-01 00:00:00.000'), WATERMARK FOR ts AS ts - INTERVAL '1' DAY) {};
         CREATE TABLE planes (tailnum STRING NOT NULL, model STRING) {};{OPS}",
        files("flights"),
        files("planes")
    ))
}

fn ask(cluster: &Cluster, sql: &str) -> Result<Said> {
    std::fs::write(cluster.home().join("query.sql"), sql)?;
    cluster.cli(&["sql", "--job", "ops", "--file", "query.sql", "--output", "json"])
}

/// A query's job, and its rows with spaces between their fields.
fn select(cluster: &Cluster, sql: &str) -> Result<(JobId, Vec<String>)> {
    let said = ask(cluster, sql)?.expect_code(0)?;
    let lines: Vec<Value> = said
        .stdout
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    let job = lines
        .first()
        .and_then(|line| line["jobid"].as_str())
        .context("no job")?;
    let mut rows = Vec::new();
    for line in &lines[1..] {
        ensure!(line["kind"] == "+I", "{said}");
        let fields = line["fields"].as_array().into_iter().flatten();
        rows.push(Vec::from_iter(fields.map(|field| field.as_str().unwrap_or("NULL"))).join(" "));
    }
    Ok((JobId(job.to_owned()), rows))
}

/// Waits for the checkpoint whose state gives these rows.
fn expect_rows(cluster: &Cluster, sql: &str, expected: &[&str]) -> Result<JobId> {
    wait::until(sql, SOON, || {
        let (job, rows) = select(cluster, sql)?;
        ensure!(rows == expected, "it gives {rows:?}, not {expected:?}");
        Ok(Some(job))
    })
}

/// The rows that the sources of an ended query have read from the checkpoint.
fn expect_rows_read(cluster: &Cluster, query: &JobId, expected: u64) -> Result<()> {
    wait::until_true(format!("{expected} rows to be counted"), SOON, || {
        let subtasks = cluster.job(query)?.subtasks;
        let of_sources = subtasks
            .iter()
            .filter(|((name, _), _)| name.starts_with("Source"));
        let read: u64 = of_sources.map(|(_, subtask)| subtask.read).sum();
        ensure!(read == expected, "{read} rows were read");
        Ok(true)
    })
}

#[test]
fn small_and_large_state_is_queried_by_the_names_of_its_script() {
    with_cluster("state-queries", options(1), |cluster| {
        let flights = [
            "1,JFK,N1,10",
            "2,JFK,N2,30",
            "3,JFK,N1,20",
            "4,LGA,N9,5",
            "5,LGA,-,7",
        ];
        add_flights(cluster, "1", &flights)?;
        add_file(cluster, "planes", "1", "N1,A320\nN2,B737\n")?;
        let job = submit_ops(cluster)?;
        let cases: [(&str, &[&str]); 7] = [
            (
                "SELECT * FROM totals ORDER BY airport",
                &["JFK 3 3600 2 1", "LGA 2 720 1 0"],
            ),
            ("SELECT airport, n FROM busy", &["JFK 3"]),
            (
                "SELECT id, RIGHT(remark, 2), model FROM flown ORDER BY id",
                &["1 x1 A320", "2 x2 B737", "3 x3 A320"],
            ),
            (
                "SELECT f.id FROM flights$state f LEFT JOIN planes p ON f.tailnum = p.tailnum WHERE p.model IS NULL",
                &["4"],
            ),
            (
                "SELECT origin, place, id, RIGHT(remark, 2) FROM worst ORDER BY origin, place",
                &["JFK 1 2 x2", "JFK 2 3 x3", "LGA 1 5 x5", "LGA 2 4 x4"],
            ),
            (
                "SELECT * FROM hourly$state ORDER BY n",
                &["LGA 2026-01-01 00:00:00.000 2", "JFK 2026-01-01 00:00:00.000 3"],
            ),
            ("SELECT COUNT(*) FROM totals WHERE airport = 'EWR'", &["0"]),
        ];
        for (sql, expected) in cases {
            expect_rows(cluster, sql, expected)?;
        }

        // A key of the join has two flights and a plane, and each of its two sources reads all three.
        let lookups: [(&str, &[&str], u64); 3] = [
            (
                "SELECT planes FROM totals WHERE airport IN ('LGA', 'EWR')",
                &["1"],
                1,
            ),
            (
                "SELECT RIGHT(remark, 2) FROM worst WHERE origin = 'LGA' AND place = 2",
                &["x4"],
                2,
            ),
            (
                "SELECT RIGHT(remark, 2), model FROM flown WHERE tailnum = 'N1' ORDER BY 1",
                &["x1 A320", "x3 A320"],
                6,
            ),
        ];
        for (sql, expected, read) in lookups {
            expect_rows_read(cluster, &expect_rows(cluster, sql, expected)?, read)?;
        }

        add_flights(cluster, "2", &["6,LGA,N2,40"])?;
        let query = expect_rows(
            cluster,
            "SELECT airport, n FROM busy ORDER BY airport",
            &["JFK 3", "LGA 3"],
        )?;

        let listed = ask(cluster, "SHOW TABLES LIKE 'fl%'; DESCRIBE planes;")?.expect_code(0)?;
        let tables: Value = serde_json::from_str(listed.stdout.lines().next().context("no tables")?)?;
        let partial = [
            "flights$state",
            "tailnum",
            "only the rows where tailnum IS NOT NULL; without origin, delay, ts",
        ];
        ensure!(
            tables["rows"] == json!([partial, ["flown", "tailnum", ""], ["flown_out", "tailnum", ""]]),
            "{tables}"
        );
        listed.expect_text("model")?;
        for (sql, text) in [
            ("SELECT * FROM hourly", "only the open windows"),
            (
                "SELECT delay FROM flights$state",
                "the job does not store this column",
            ),
            ("INSERT INTO busy SELECT * FROM totals", "only a SELECT"),
        ] {
            ask(cluster, sql)?.expect_code(2)?.expect_text(text)?;
        }
        cluster
            .cli(&["sql", "--job", "opps"])?
            .expect_code(2)?
            .expect_text("no job is named 'opps'")?;

        let explain =
            Call::new(Method::POST, "/v1/sql/explain").body(format!("{USE_JOB} SELECT * FROM totals"));
        let mut shown = vec![cluster.rest().call(&explain, SOON)?.ok()?.text()];
        for route in ["", "/config", "/plan", "/exceptions"] {
            shown.push(
                cluster
                    .rest()
                    .get(&format!("/v1/jobs/{}{route}", query.0), SOON)?
                    .to_string(),
            );
        }
        ensure!(!shown.iter().any(|text| text.contains(SECRET)), "{shown:?}");
        let job = cluster.job(&job)?;
        ensure!(job.state == "RUNNING" && job.restarts == 0, "{job:?}");
        Ok(())
    });
}

#[test]
fn plain_names_outlast_a_rescale_but_not_an_added_aggregate() {
    with_cluster("state-query-update", options(1), |cluster| {
        add_file(cluster, "orders", "1", "1,10\n1,20\n2,30\n")?;
        let script = |calls: &str, columns: &str| {
            format!(
                "SET 'pipeline.name' = 'ops'; SET 'execution.checkpointing.interval' = '200 ms';
                 CREATE TABLE orders (shop INT, price INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}',
                   'source.monitor-interval' = '50 ms');
                 CREATE TABLE totals (shop INT, {columns}) WITH ('connector' = 'blackhole');
                 INSERT INTO totals SELECT shop, {calls} FROM orders GROUP BY shop;",
                cluster.home().join("orders").display()
            )
        };
        let job = cluster.submit_running(&script("COUNT(*)", "n BIGINT"))?;
        let counts = "SELECT * FROM totals ORDER BY shop";
        expect_rows(cluster, counts, &["1 2", "2 1"])?;
        cluster.cli(&["rescale", &job.0, "-p", "2"])?.expect_code(0)?;
        expect_rows(cluster, counts, &["1 2", "2 1"])?;

        let edited = script("COUNT(*), SUM(price)", "n BIGINT, revenue INT");
        std::fs::write(cluster.home().join("edited.sql"), edited)?;
        cluster.cli(&["update", &job.0, "edited.sql"])?.expect_code(0)?;
        add_file(cluster, "orders", "2", "2,5\n")?;
        let stored = "SELECT * FROM totals$state ORDER BY shop";
        expect_rows(cluster, stored, &["1 2 NULL", "2 2 5"])?;
        ask(cluster, counts)?
            .expect_code(2)?
            .expect_text("an update or a restore")?;
        Ok(())
    });
}

/// The manifest of the checkpoint that a query reads.
fn manifest_of(cluster: &Cluster, query: &JobId) -> Result<PathBuf> {
    let config = cluster
        .rest()
        .get(&format!("/v1/jobs/{}/config", query.0), SOON)?;
    let settings = config["execution-config"]["user-config"]["state.query.checkpoint"].as_str();
    let url = settings.with_context(|| config.to_string())?;
    Ok(url.trim_start_matches("file://").into())
}

#[test]
fn a_query_reads_one_checkpoint_that_stays_until_its_end() {
    with_cluster("state-query-checkpoint", options(3), |cluster| {
        let job = cluster.submit_running(NUMBERS)?;
        // Several times the rows that a query keeps for its client.
        expect_rows(cluster, "SELECT numbers > 100000 FROM total", &["TRUE"])?;
        // The two operators agree only within one checkpoint.
        let compared = "SELECT s.numbers = t.numbers, s.added = t.added
            FROM (SELECT COUNT(*) AS numbers, SUM(n) AS added FROM seen) s, total t";
        let rows = select(cluster, compared)?.1;
        ensure!(rows == ["TRUE TRUE"], "{rows:?}");
        expect_rows_read(
            cluster,
            &expect_rows(cluster, "SELECT * FROM seen WHERE n = 77", &["77 1"])?,
            1,
        )?;

        // The last row has the total. No client fetches rows yet, so the query waits.
        let query = cluster.submit(&format!(
            "{USE_JOB} SET 'client.heartbeat.timeout' = '10 min'; SELECT n FROM seen UNION ALL SELECT -numbers FROM total"
        ))?;
        let manifest = manifest_of(cluster, &query)?;
        cluster.wait_checkpoints(&job, 3)?;
        cluster.kill_9(&cluster.leader()?)?;
        cluster.wait_checkpoints(&job, 3)?;
        ensure!(cluster.job(&job)?.restarts == 0);
        cluster.cancel(&job)?;
        cluster.wait_state(&job, "CANCELED", SOON)?;
        let checkpoints = manifest
            .ancestors()
            .find(|path| path.ends_with("chk"))
            .context("no checkpoints")?;
        wait::until_true("only the query's checkpoint to have a manifest", SOON, || {
            let mut manifests = Vec::new();
            for checkpoint in std::fs::read_dir(checkpoints)? {
                for attempt in std::fs::read_dir(checkpoint?.path())? {
                    manifests.extend(Some(attempt?.path().join("manifest")).filter(|path| path.exists()));
                }
            }
            Ok(manifests == [manifest.clone()])
        })?;

        let (mut cursor, mut numbers) = (String::new(), Vec::new());
        wait::until_true("the query's rows", LATER, || {
            let page = cluster
                .rest()
                .get(&format!("/v1/jobs/{}/result?cursor={cursor}", query.0), LATER)?;
            for row in page["rows"].as_array().into_iter().flatten() {
                numbers.push(row["fields"][0].as_str().context("no number")?.parse::<i64>()?);
            }
            page["cursor"]
                .as_str()
                .context("no cursor")?
                .clone_into(&mut cursor);
            Ok(page["done"] == true)
        })?;
        numbers.sort_unstable();
        numbers.dedup();
        let (total, seen) = numbers.split_first().context("no rows")?;
        ensure!(
            -total == seen.len() as i64 && seen.len() > 100_000,
            "{} of {total}",
            seen.len()
        );
        wait::until_true("the checkpoint to be deleted", SOON, || Ok(!manifest.exists()))
    });
}
