//! Tokens decide what a session may do, and the audit log names their holders.

use super::client::{Session, assert_fails};
use super::{ENDLESS, INSERT, NOWHERE, options};
use anyhow::Result;
use serde_json::json;
use std::path::Path;
use test_kit::cluster::Cluster;
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER, SOON};

pub const ADMIN: &str = "admin-token-of-the-test";
pub const READ_ONLY: &str = "read-only-token-of-the-test";

/// A cluster with token files in `dir`, and one of its followers.
pub fn cluster_with_tokens(name: &str, dir: &Path) -> Result<(Cluster, Process)> {
    let mut options = options(3)
        .set("sql-gateway.session.max-num", "3")
        .set("web.submit.enable", "false");
    for (role, line) in [
        ("admin", format!("{ADMIN} ada")),
        ("read-only", format!("{READ_ONLY} rob")),
    ] {
        std::fs::write(dir.join(role), line)?;
        options = options.set(
            &format!("security.rest.{role}-token-file"),
            &dir.join(role).to_string_lossy(),
        );
    }
    let mut cluster = Cluster::prepare(&std::env::temp_dir(), name, options)?;
    cluster.up_without_waiting()?;
    let follower = wait::until("a follower", LATER, || {
        let call = Call::get("/v1/cluster").header("authorization", &format!("Bearer {ADMIN}"));
        for process in cluster.coordinators()? {
            let view = cluster
                .rest()
                .call_at(process.rest.as_deref().unwrap(), &call, SOON)?
                .ok()?
                .json()?;
            if view["leader"].is_u64() && view["leader"] != process.number()? {
                return Ok(Some(process));
            }
        }
        Ok(None)
    })?;
    Ok((cluster, follower))
}

#[test]
fn a_read_only_token_changes_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (cluster, follower) = cluster_with_tokens("sql-gateway-tokens", dir.path())?;
    let address = follower.rest.unwrap();
    let open = |token| Session::open_at(&cluster, &address, token, json!({}));
    assert_fails(open(""), "401");
    let reader = open(READ_ONLY)?;
    assert_fails(open(READ_ONLY), "too many sessions");
    let admin = open(ADMIN)?;
    admin.run_all(&[ENDLESS, NOWHERE])?;
    let job = admin.run(INSERT)?.job().0;

    reader.run_all(&[
        "SET 'pipeline.name' = 'mine'",
        "USE default_database",
        "SHOW TABLES",
    ])?;
    let stop = format!("STOP JOB '{job}'");
    for sql in [
        ENDLESS,
        INSERT,
        "SELECT 1",
        "EXPLAIN SELECT 1",
        "BEGIN STATEMENT SET",
        &stop,
    ] {
        assert_fails(reader.run(sql), "this token is read-only");
    }
    assert_fails(
        reader.call("POST", "/configure-session", json!({ "statement": ENDLESS })),
        "read-only",
    );
    assert_fails(
        reader.call("POST", "/scripts", json!({ "script": "SELECT 1" })),
        "read-only",
    );
    assert_fails(reader.get(&admin.path), "another token");
    assert_eq!(reader.run("SHOW JOBS")?.rows.len(), 1);
    let of_page = Call::new("POST".parse()?, "/v2/sessions").header("origin", &format!("http://{address}"));
    assert_fails(
        cluster.rest().call_at(&address, &of_page, SOON)?.ok(),
        "web.submit.enable",
    );
    admin.run(&stop)?;

    for words in [
        ["submit", "\"ada\"", &job],
        ["cancel", "\"ada\"", &job],
        ["access denied", "\"rob\"", "127.0.0.1"],
    ] {
        wait::until_true(format!("{words:?} in the audit log"), SOON, || {
            let log = std::fs::read_to_string(follower.log.as_ref().unwrap())?;
            Ok(log
                .lines()
                .any(|line| words.iter().all(|word| line.contains(word))))
        })?;
    }
    Ok(())
}
