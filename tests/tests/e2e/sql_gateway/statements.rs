//! Definitions, settings, jobs, API versions and the limits of a session.

use super::client::{Session, assert_fails};
use super::{ENDLESS, INSERT, NOWHERE, options};
use anyhow::Result;
use serde_json::json;
use test_kit::cluster::{Cluster, with_cluster};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::wait::LATER;

/// The manual's limits of a session.
const OPERATIONS_MAX: usize = 128;
const ACTIVE_OPERATIONS_MAX: usize = 32;

fn definitions(cluster: &Cluster, session: &Session) -> Result<()> {
    // Statements run in their order, also if the client does not wait.
    session.start(ENDLESS)?;
    session.start(NOWHERE)?;
    assert_eq!(session.fields("SHOW TABLES;")?, json!([["endless"], ["nowhere"]]));
    assert_eq!(Session::open(cluster)?.fields("SHOW TABLES")?, json!([]));
    assert_eq!(
        session.fields("DESCRIBE endless")?,
        json!([["n", "INT", true, null, null, null]])
    );
    assert!(
        session
            .fields(&format!("EXPLAIN {INSERT}"))?
            .to_string()
            .contains("nowhere")
    );
    let completed = session.call(
        "GET",
        "/complete-statement",
        json!({ "statement": "DESC nowh;", "position": 9 }),
    )?;
    assert_eq!(completed["candidates"], json!(["nowhere"]));
    for (sql, error) in [
        ("SELECT\n  m FROM endless", "line 2, column 3: "),
        ("SHOW TABLES; SHOW VIEWS", "one statement at a time"),
        ("-- nothing", "the statement is empty"),
        ("END", "no statement set"),
        (
            "EXECUTE STATEMENT SET BEGIN INSERT INTO nowhere VALUES (1);",
            "<EOF>",
        ),
        ("SET 'parallelism.default' = 'many'", "'many' for"),
        ("STOP JOB ''", "the job id is empty"),
        (
            "CREATE TABLE lost WITH ('connector' = 'none') AS SELECT 1 AS n",
            "400 Bad Request",
        ),
        ("DESCRIBE lost", "400 Bad Request"),
    ] {
        assert_fails(session.run(sql), error);
    }
    assert_fails(
        session.call("POST", "/configure-session", json!({ "statement": INSERT })),
        "cannot configure",
    );
    assert_fails(session.call("POST", "/statements", json!({})), "missing field");
    Ok(())
}

fn settings(session: &Session) -> Result<()> {
    let properties = || Ok::<_, anyhow::Error>(session.get(&session.path)?["properties"].take());
    session.call(
        "POST",
        "/configure-session",
        json!({ "statement": "SET 'pipeline.name' = 'second'" }),
    )?;
    assert_eq!(properties()?["pipeline.name"], "second");
    session.run("RESET")?;
    assert_eq!(properties()?["pipeline.name"], "it's first");
    assert_eq!(session.fields("SET")?[0], json!(["password", "******"]));
    Ok(())
}

fn jobs(cluster: &Cluster, session: &Session) -> Result<()> {
    let job = session.run(INSERT)?.job();
    cluster.wait_running(&job)?;
    let listed = session.fields("SHOW JOBS")?;
    assert_eq!(
        listed[0].as_array().unwrap()[..3],
        [job.0.as_str(), "it's first", "RUNNING"]
    );
    assert_eq!(session.fields(&format!("DESCRIBE JOB '{}'", job.0))?, listed);
    let savepoint = session.fields(&format!("STOP JOB '{}' WITH SAVEPOINT", job.0))?;
    let restore = json!({ "execution.state-recovery.path": savepoint[0][0], "pipeline.name": "restored" });
    let job = session
        .start_with(json!({ "statement": INSERT, "executionConfig": restore }), "JSON")?
        .finish()?
        .job();
    cluster.wait_running(&job)?;
    session.run("STOP JOB 'restored'")?;
    cluster.wait_state(&job, "CANCELED", LATER)?;

    let out = cluster.out("numbers");
    let files = format!(
        "CREATE TABLE files (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}')",
        out.display()
    );
    session.run_all(&[
        &files,
        "SET 'table.dml-sync' = 'true'",
        "EXECUTE STATEMENT SET BEGIN INSERT INTO files VALUES (1); INSERT INTO nowhere VALUES (0); END",
        "BEGIN STATEMENT SET;",
        "INSERT INTO nowhere VALUES (0) -- a comment",
    ])?;
    assert_fails(session.run("SHOW TABLES"), "only INSERT");
    assert_fails(session.run("INSERT INTO missing VALUES (0)"), "line 1, column 13");
    session.run_all(&["INSERT INTO files VALUES (2);", "END;"])?;
    assert_eq!(visible_lines(&out)?.len(), 2);

    let script = json!({ "script": format!("{files}; INSERT INTO files VALUES (3)"), "executionConfig": { "pipeline.name": "script" } });
    assert!(session.call("POST", "/scripts", script)?["clusterID"].is_string());
    let job = JobId(
        session.fields("DESCRIBE JOB 'script'")?[0][0]
            .as_str()
            .unwrap()
            .to_owned(),
    );
    cluster.wait_state(&job, "FINISHED", LATER)?;
    let sum = "SELECT SUM(n) FROM files";
    assert_eq!(session.run(sum)?.rows.last().unwrap()["fields"], json!([6]));
    Ok(())
}

fn versions(session: &Session) -> Result<()> {
    for prefix in ["", "/v1", "/v2", "/v3", "/v4"] {
        assert_eq!(
            session.get(&format!("{prefix}/api_versions"))?["versions"],
            json!(["V1", "V2", "V3", "V4"])
        );
        assert_eq!(session.get(&format!("{prefix}/info"))?["productName"], "Holdfast");
        let mut versioned = session.clone();
        versioned.path = session.path.replace("/v4", prefix);
        let next = versioned.start("SHOW CATALOGS")?.read(1)?.next.unwrap();
        assert!(
            next.starts_with(prefix) && next.ends_with("/1") == (prefix == "/v1"),
            "{next}"
        );
        assert_fails(
            session.get(&next.replace("result/1", "result/2")),
            "invalid token 2",
        );
        let configured = versioned.call("POST", "/configure-session", json!({ "statement": "RESET" }));
        assert_eq!(configured.is_ok(), prefix != "/v1");
    }
    assert_fails(session.get("/v1/sessions/x"), "expected a UUID");
    assert_fails(session.get("/v1/sessions"), "method GET is not allowed");
    assert_fails(session.get("/v2/jobs"), "there is no GET");
    Ok(())
}

fn limits(cluster: &Cluster) -> Result<()> {
    let session = Session::open(cluster)?;
    assert_fails(Session::open(cluster), "sql-gateway.session.max-num");
    let unread = session.start("SHOW CATALOGS")?;
    let oldest = session.run("RESET")?;
    session.run_all(&["RESET"; OPERATIONS_MAX])?;
    assert_fails(oldest.ask("GET", "status"), "does not exist");
    assert_eq!(unread.finish()?.rows.len(), 1);
    // A query is active until its rows are read.
    let queries = (0..=ACTIVE_OPERATIONS_MAX).try_for_each(|_| session.start("SELECT 1").map(drop));
    assert_fails(queries, "too many operations");
    assert_eq!(session.call("DELETE", "", json!({}))?["status"], "CLOSED");
    Session::open(cluster).map(drop)
}

#[test]
fn a_session_runs_every_kind_of_statement() {
    with_cluster(
        "sql-gateway-statements",
        options(1).set("sql-gateway.session.max-num", "3"),
        |cluster| {
            let properties = json!({ "pipeline.name": "it's first", "password": "sesame", "rest.port": "1" });
            let session = Session::open_at(cluster, &cluster.rest().addresses()[0], "", properties)?;
            definitions(cluster, &session)?;
            settings(&session)?;
            jobs(cluster, &session)?;
            versions(&session)?;
            limits(cluster)
        },
    );
}
