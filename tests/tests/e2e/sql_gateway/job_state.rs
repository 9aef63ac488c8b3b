//! A session queries a job's state, as far as its token allows.

use super::client::{Session, assert_fails};
use super::tokens::{ADMIN, READ_ONLY, cluster_with_tokens};
use super::{ENDLESS, NOWHERE};
use anyhow::{Result, ensure};
use serde_json::json;
use test_kit::wait::{self, SOON};

#[test]
fn a_read_only_token_lists_the_tables_of_a_job_and_reads_no_rows() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (cluster, follower) = cluster_with_tokens("sql-gateway-job-state", dir.path())?;
    let address = follower.rest.unwrap();
    let admin = Session::open_at(&cluster, &address, ADMIN, json!({}))?;
    admin.run_all(&[
        ENDLESS,
        NOWHERE,
        "SET 'execution.checkpointing.interval' = '200 ms'",
    ])?;
    let job = admin
        .run("INSERT INTO nowhere SELECT CAST(COUNT(*) AS INT) FROM endless")?
        .job()
        .0;
    admin.run_all(&["DROP TABLE nowhere", &format!("SET 'state.query.job' = '{job}'")])?;
    wait::until_true("a checkpoint with rows", SOON, || {
        let rows = admin.fields("SELECT n > 0 FROM nowhere")?;
        ensure!(rows == json!([[true]]), "{rows}");
        Ok(true)
    })?;
    assert_fails(admin.run("INSERT INTO nowhere VALUES (1)"), "only a SELECT");

    let reader = Session::open_at(&cluster, &address, READ_ONLY, json!({ "state.query.job": job }))?;
    assert_eq!(reader.fields("SHOW TABLES")?, json!([["nowhere", "", ""]]));
    assert_eq!(reader.fields("DESCRIBE nowhere")?[0][0], "n");
    assert_fails(reader.run("SELECT n FROM nowhere"), "this token is read-only");
    Ok(())
}
