//! Edits of a running job's script through REST, and the inspection of its savepoint.

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use test_kit::binary;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::rest::{Call, Reply};
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER, SOON};

/// All state is in runs, as large state does.
fn small() -> Options {
    Options::sized(1, 2).set("execution.checkpointing.data-inline-threshold", "0 b")
}

/// A script over the table `orders`. Each sink has its name, its columns and its query.
fn script(cluster: &Cluster, sinks: &[(&str, &str, &str)]) -> String {
    let (mut tables, mut inserts) = (String::new(), String::new());
    for (name, columns, query) in sinks {
        let path = cluster.out(name).display().to_string();
        tables += &format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'format' = 'debezium-json', 'path' = '{path}');\n"
        );
        inserts += &format!("INSERT INTO {name} {query};\n");
    }
    format!(
        "SET 'parallelism.default' = '2';
         SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE orders (k INT, a INT, b INT, ts AS TIMESTAMPADD(SECOND, a, TIMESTAMP '2026-01-01 00:00:00.000'),
           WATERMARK FOR ts AS ts - INTERVAL '1' DAY)
         WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}', 'source.monitor-interval' = '50 ms');
         {tables}EXECUTE STATEMENT SET BEGIN {inserts}END;",
        cluster.home().join("orders").display()
    )
}

fn add_orders(cluster: &Cluster, file: &str, lines: &str) -> Result<()> {
    let (hidden, orders) = (cluster.home().join(file), cluster.home().join("orders"));
    std::fs::create_dir_all(&orders)?;
    std::fs::write(&hidden, lines)?;
    Ok(std::fs::rename(hidden, orders.join(file))?)
}

/// Waits until the changes in a sink leave these rows, of which some columns are compared.
fn wait_rows(cluster: &Cluster, sink: &str, columns: &[&str], wanted: &[&str]) -> Result<()> {
    wait::until_true(format!("{sink} has {wanted:?}"), LATER, || {
        let mut counts: BTreeMap<String, i64> = BTreeMap::new();
        for line in visible_lines(&cluster.out(sink))? {
            let change: Value = serde_json::from_str(&line)?;
            for (row, step) in [(&change["before"], -1), (&change["after"], 1)]
                .into_iter()
                .filter(|(row, _)| row.is_object())
            {
                let values: Vec<String> = columns.iter().map(|column| row[column].to_string()).collect();
                *counts.entry(values.join(" ")).or_default() += step;
            }
        }
        counts.retain(|_, count| *count != 0);
        ensure!(
            counts.keys().eq(wanted) && counts.values().all(|count| *count == 1),
            "it has {counts:?}"
        );
        Ok(true)
    })
}

fn post(cluster: &Cluster, job: &JobId, route: &str, body: String) -> Result<Reply> {
    cluster.rest().call(
        &Call::new(Method::POST, format!("/v1/jobs/{}/{route}", job.0)).body(body),
        SOON,
    )
}

/// Asks for an operation, and waits for its end.
fn operate(cluster: &Cluster, job: &JobId, route: &str, body: String) -> Result<Value> {
    let answer = post(cluster, job, route, body)?.ok()?.json()?;
    let path = format!(
        "/v1/jobs/{}/operations/{}",
        job.0,
        answer["request-id"].as_str().context("no request")?
    );
    wait::until("the operation ends", LATER, || {
        let operation = cluster.rest().get(&path, SOON)?;
        Ok(matches!(operation["status"].as_str(), Some("COMPLETED" | "FAILED")).then_some(operation))
    })
}

#[test]
fn a_job_keeps_its_state_through_edits() {
    with_cluster("edits", small(), |cluster| {
        let sums = |call: &str| {
            script(
                cluster,
                &[(
                    "totals",
                    "k INT, a INT",
                    &format!("SELECT k, {call} FROM orders GROUP BY k"),
                )],
            )
        };
        add_orders(cluster, "1", "1,10,100\n2,20,200\n")?;
        let job = cluster.submit_running(&sums("SUM(a)"))?;
        wait_rows(cluster, "totals", &["k", "a"], &["1 10", "2 20"])?;

        let refused = post(cluster, &job, "updates", sums("SUM(b)"))?;
        ensure!(
            refused.status == 409 && refused.text().contains("SUM(a) of GroupAggregate"),
            "{}",
            refused.text()
        );

        let totals = "SELECT k, SUM(b) AS b, SUM(a) AS a FROM orders WHERE a > 0 GROUP BY k";
        let doubled = |factor: &str| {
            let query = format!("SELECT k, a * {factor} FROM ({totals})");
            script(
                cluster,
                &[
                    ("totals", "k INT, b INT, a INT", totals),
                    ("doubled", "k INT, v INT", &query),
                ],
            )
        };
        let mixed = post(cluster, &job, "updates", doubled("2 + b"))?;
        ensure!(
            mixed.status == 409 && mixed.text().contains("stored rows lack a column or aggregate"),
            "{}",
            mixed.text()
        );
        // The first row that fills the new sink divides by zero.
        let failed = operate(cluster, &job, "updates", doubled("(1 / (a - a))"))?;
        ensure!(failed["status"] == "FAILED", "{failed}");
        add_orders(cluster, "2", "1,1,1\n")?;
        wait_rows(cluster, "totals", &["k", "a"], &["1 11", "2 20"])?;

        let updated = operate(cluster, &job, "updates", doubled("2"))?;
        ensure!(updated["status"] == "COMPLETED", "{updated}");
        let entries = updated["state"]["entries"].as_array().context("no report")?;
        let outcome = |field: &str, name: &str| {
            entries
                .iter()
                .find(|entry| entry[field] == name)
                .map(|entry| entry["outcome"].clone())
        };
        let outcomes = json!([
            outcome("part", "SUM(a)"),
            outcome("part", "SUM(b)"),
            outcome("operator", "Sink: doubled")
        ]);
        ensure!(outcomes == json!(["kept", "starts_empty", "filled"]), "{updated}");
        wait_rows(cluster, "doubled", &["k", "v"], &["1 22", "2 40"])?;

        let worker = busy_worker(cluster, &job)?;
        cluster.kill_9(&worker)?;
        add_orders(cluster, "3", "2,2,5\n2,-7,5\n3,3,3\n")?;
        wait_rows(
            cluster,
            "totals",
            &["k", "a", "b"],
            &["1 11 null", "2 22 5", "3 3 3"],
        )?;
        wait_rows(cluster, "doubled", &["k", "v"], &["1 22", "2 44", "3 6"])
    });
}

/// The rows of a query, sorted.
fn select(cluster: &Cluster, sql: &str) -> Result<Vec<String>> {
    std::fs::write(cluster.home().join("query.sql"), sql)?;
    let said = cluster
        .cli(&["sql", "--file", "query.sql", "--output", "json"])?
        .expect_code(0)?;
    let mut rows: Vec<String> = said
        .stdout
        .lines()
        .filter(|line| !line.contains("jobid"))
        .map(str::to_owned)
        .collect();
    rows.sort();
    Ok(rows)
}

#[test]
fn sql_reads_the_operators_of_a_savepoint() {
    with_cluster("inspect", small(), |cluster| {
        let windows = |function: &str, call: &str| {
            format!(
                "SELECT k, {call} FROM TABLE({function}, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY k, window_start, window_end"
            )
        };
        let all = |call: &str| {
            let queries = [
                ("grouped", format!("SELECT k, {call} FROM orders GROUP BY k")),
                ("tumbled", windows("TUMBLE(TABLE orders", call)),
                ("sessions", windows("SESSION(TABLE orders PARTITION BY k", call)),
                (
                    "joined",
                    "SELECT l.k, r.b FROM orders l JOIN orders r ON l.k = r.a".to_owned(),
                ),
                (
                    "ranked",
                    "SELECT k, b FROM orders QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY b DESC) = 1"
                        .to_owned(),
                ),
            ];
            script(
                cluster,
                &queries
                    .each_ref()
                    .map(|(name, query)| (*name, "k INT, v INT", query.as_str())),
            )
        };
        add_orders(cluster, "1", "1,10,100\n1,70,700\n2,20,200\n")?;
        let job = cluster.submit_running(&all("SUM(a) + 0 * MAX(b)"))?;
        wait_rows(cluster, "grouped", &["k", "v"], &["1 80", "2 20"])?;
        // The stored values stay in the layout of the first script.
        let allowed = "SET 'execution.state-recovery.ignore-unclaimed-state' = 'true';";
        let updated = operate(
            cluster,
            &job,
            "updates",
            format!("{allowed}{}", all("MIN(b) + SUM(a)")),
        )?;
        ensure!(updated["status"] == "COMPLETED", "{updated}");
        let target = json!({"target-directory": cluster.home().join("savepoints")});
        let savepoint = operate(cluster, &job, "savepoints", target.to_string())?;
        let path = savepoint["location"]
            .as_str()
            .with_context(|| savepoint.to_string())?;
        cluster.cancel(&job)?;

        let inspect = |args: &[&str]| {
            binary::run(
                cluster.home(),
                &[&["state", "inspect"], args].concat(),
                Duration::from_secs(60),
            )
        };
        inspect(&[path])?
            .expect_code(0)?
            .expect_text("'connector' = 'savepoint'")?;
        inspect(&["nowhere"])?.expect_code(1)?.expect_text("nowhere")?;
        let inventory: Value =
            serde_json::from_str(&inspect(&[path, "--output", "json"])?.expect_code(0)?.stdout)?;
        let operators = inventory["operators"].as_array().context("no operators")?;
        let window = "CONCAT_WS(' ', CAST(k AS STRING), DATE_FORMAT(window_end, 'mm:ss'), CAST(sum_a AS STRING), CAST(min_b AS STRING))";
        let expected: [(&str, u64, &str, &[&str]); 6] = [
            ("Source: orders", 0, "", &[]),
            (
                "GroupAggregate",
                2,
                "CAST(k AS STRING) || ' ' || CAST(COALESCE(min_b, sum_a) AS STRING)",
                &["1 80", "2 20"],
            ),
            (
                "WindowAggregate",
                2,
                window,
                &["1 01:00 10", "1 02:00 70", "2 01:00 20"],
            ),
            ("WindowAggregate", 2, window, &["1 02:10 80", "2 01:20 20"]),
            (
                "Join",
                5,
                "side || ' ' || CAST(COALESCE(left_k, right_b) AS STRING)",
                &[
                    "left 1",
                    "left 1",
                    "left 2",
                    "right 100",
                    "right 200",
                    "right 700",
                ],
            ),
            ("Deduplicate", 2, "CAST(b AS STRING)", &["200", "700"]),
        ];
        ensure!(operators.len() == expected.len(), "{inventory}");
        for (operator, (name, keys, value, rows)) in operators.iter().zip(expected).skip(1) {
            ensure!(
                operator["name"] == name && operator["keys"] == keys && operator["bytes"].as_u64() > Some(0),
                "{operator}"
            );
            let table = operator["create_table"].as_str().context("no table")?;
            let name = table.split('`').nth(1).context("no name")?;
            let found = select(cluster, &format!("{table}\nSELECT {value} AS v FROM {name};"))?;
            ensure!(
                found.len() == rows.len()
                    && found
                        .iter()
                        .zip(rows)
                        .all(|(found, row)| found.contains(&format!("\"{row}\""))),
                "{found:?}"
            );
        }
        let query = format!(
            "LOAD MODULE state; SELECT `operator-name` FROM savepoint_metadata('{path}') WHERE `operator-parallelism` = 2;"
        );
        let found = select(cluster, &query)?;
        ensure!(
            found.len() == 6 && found.iter().any(|row| row.contains("Source: orders")),
            "{found:?}"
        );
        Ok(())
    });
}

#[test]
fn an_update_keeps_the_join_order_that_the_state_has() {
    with_cluster("join-order", small(), |cluster| {
        let query = "SELECT x.a, y.a, z.a FROM orders x, orders y, orders z WHERE x.k = z.k AND y.k = z.b";
        let written = script(cluster, &[("triples", "x INT, y INT, z INT", query)]);
        add_orders(cluster, "1", "1,10,2\n2,20,1\n")?;
        // The plan of release 0.3.0.
        let submission =
            Call::new(Method::POST, "/v1/jobs?pipeline.plan-rewrites-joins=false").body(written.clone());
        let answer = cluster.rest().call(&submission, SOON)?.ok()?.json()?;
        let job = JobId(answer["jobid"].as_str().context("no job")?.to_owned());
        wait_rows(cluster, "triples", &["x", "y", "z"], &["10 20 10", "20 10 20"])?;

        let answer = post(cluster, &job, "updates", written.clone())?.ok()?.json()?;
        ensure!(answer["unchanged"] == true, "{answer}");
        let updated = operate(cluster, &job, "updates", written.replace("200 ms", "100 ms"))?;
        ensure!(updated["status"] == "COMPLETED", "{updated}");
        add_orders(cluster, "2", "3,30,1\n")?;
        wait_rows(
            cluster,
            "triples",
            &["x", "y", "z"],
            &["10 20 10", "20 10 20", "30 10 30"],
        )
    });
}

#[test]
fn a_job_without_a_rule_blocks_at_an_unknown_retraction_until_its_state_is_reset() {
    with_cluster("outdated-state", small(), |cluster| {
        let counts = |sink: &str| {
            let query = "SELECT k, COUNT(*) FROM orders GROUP BY k";
            let script = script(cluster, &[(sink, "k INT, n BIGINT", query)]);
            let (head, columns) = script.split_once("orders (").context("no source")?;
            let (_, rest) = columns.split_once("WITH").context("no options")?;
            let rest = rest.replacen("'csv'", "'debezium-json'", 1);
            anyhow::Ok(format!(
                "{head}orders (id INT, k INT, PRIMARY KEY (id) NOT ENFORCED) WITH{rest}"
            ))
        };
        let insert = |id: u32| format!("{}\n", json!({ "op": "c", "after": { "id": id, "k": 7 } }));
        add_orders(cluster, "1", &[1, 2].map(insert).concat())?;
        // The plan of release 0.1.0.
        let path = "/v1/jobs?pipeline.plan-disabled-rules=normalized-sources";
        let submission = Call::new(Method::POST, path).body(counts("before")?);
        let answer = cluster.rest().call(&submission, SOON)?.ok()?.json()?;
        let job = JobId(answer["jobid"].as_str().context("no job")?.to_owned());
        wait_rows(cluster, "before", &["k", "n"], &["7 2"])?;
        let problems = || anyhow::Ok(cluster.rest().get("/v1/problems", SOON)?.to_string());
        wait::until_true("the rule is named", LATER, || {
            Ok(problems()?.contains("would change its plan: normalized-sources ("))
        })?;
        let answer = post(cluster, &job, "updates", counts("before")?)?.ok()?.json()?;
        ensure!(answer["unchanged"] == true, "{answer}");

        let delete = json!({ "op": "d", "before": { "id": 1 } });
        add_orders(cluster, "2", &format!("{delete}\n{}", insert(3)))?;
        wait::until_true(
            "the job blocks",
            LATER,
            || Ok(problems()?.contains("job-blocked")),
        )?;
        let command = format!(
            "holdfast update {} FILE.sql --reset-state --allow-non-restored-state",
            job.0
        );
        ensure!(problems()?.contains(&command), "{}", problems()?);
        wait_rows(cluster, "before", &["k", "n"], &["7 2"])?;

        let reset = "updates?reset-state=true&execution.state-recovery.ignore-unclaimed-state=true";
        let updated = operate(cluster, &job, reset, counts("after")?)?;
        ensure!(updated["status"] == "COMPLETED", "{updated}");
        add_orders(cluster, "3", &insert(4))?;
        wait_rows(cluster, "after", &["k", "n"], &["7 3"])?;
        ensure!(!problems()?.contains("job-plan-outdated"), "{}", problems()?);
        Ok(())
    });
}
