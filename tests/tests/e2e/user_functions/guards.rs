//! What a cluster refuses, and what it ignores. These tests need no runner.

use super::{JAR, cli, declared, run_sql, select};
use anyhow::{Result, ensure};
use hyper::Method;
use serde_json::json;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::rest::{Call, Reply};
use test_kit::wait::SOON;

/// A file's text and its SHA-256.
type HashedFile = (&'static str, &'static str);

/// The examples of FIPS 180-2.
const SHORT: HashedFile = (
    "abc",
    "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
);
const LONG: HashedFile = (
    "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq",
    "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1",
);
const CALL: &str = "SELECT java_greet(1);";

fn upload(cluster: &Cluster, (text, sha256): HashedFile, token: Option<&str>) -> Result<Reply> {
    let mut call = Call::new(Method::PUT, format!("/v1/artifacts/{sha256}")).body(text);
    if let Some(token) = token {
        call = call.header("authorization", &format!("Bearer {token}"));
    }
    cluster.rest().call(&call, SOON)
}

fn is_stored(cluster: &Cluster, (_, sha256): HashedFile) -> Result<bool> {
    let reply = cluster
        .rest()
        .call(&Call::get(format!("/v1/artifacts/{sha256}")), SOON)?;
    Ok(reply.status.is_success())
}

fn expect_refusal(reply: &Reply, status: u16, remedy: &str) -> Result<()> {
    let text = reply.text();
    ensure!(
        reply.status == status && text.contains(remedy),
        "{}: {text}",
        reply.status
    );
    Ok(())
}

fn expect_refused_script(cluster: &Cluster, script: &str, remedy: &str) -> Result<()> {
    let said = run_sql(cluster, script)?;
    ensure!(said.code != Some(0), "{said}");
    said.expect_text(remedy)
}

#[test]
fn user_code_is_off_by_default_and_a_script_cannot_enable_it() {
    with_cluster("udf-disabled", Options::sized(1, 1), |cluster| {
        std::fs::write(cluster.home().join(JAR), SHORT.0)?;
        for setting in ["", "SET 'user-code.mode' = 'uploads';"] {
            let script = format!("{setting} ADD JAR '{JAR}'; {}", declared(CALL));
            expect_refused_script(cluster, &script, "user-code.mode")?;
            let script = format!("{setting} {}", declared(CALL));
            let reply = cluster.post_job(&script, &format!("key-{}", setting.len()))?;
            ensure!(
                reply.status.is_client_error() && reply.text().contains("user-code.mode"),
                "{}",
                reply.text()
            );
        }
        expect_refusal(&upload(cluster, SHORT, None)?, 403, "user-code.mode")?;

        let unneeded = format!(
            "ADD JAR '{JAR}'; ADD JAR 'missing.jar'; CREATE FUNCTION f AS 'example.F'; SELECT 1 + 2;"
        );
        ensure!(select(cluster, &unneeded)? == json!([["3"]]));
        Ok(())
    });
}

#[test]
fn uploads_are_verified_and_a_missing_runner_is_named() {
    let empty = tempfile::tempdir().unwrap();
    let options = Options::sized(1, 1)
        .set("user-code.mode", "uploads")
        .set("user-code.upload.max-size", "32 b")
        .set("user-code.runners-dir", &empty.path().display().to_string());
    with_cluster("udf-uploads", options, |cluster| {
        std::fs::write(cluster.home().join(JAR), SHORT.0)?;
        ensure!(select(cluster, &format!("ADD JAR '{JAR}'; SELECT 1 + 2;"))? == json!([["3"]]));
        ensure!(
            !is_stored(cluster, SHORT)?,
            "a jar that no function needs was uploaded"
        );

        expect_refusal(&upload(cluster, ("abd", SHORT.1), None)?, 400, "SHA-256")?;
        expect_refusal(&upload(cluster, LONG, None)?, 413, "user-code.upload.max-size")?;
        ensure!(!is_stored(cluster, SHORT)? && !is_stored(cluster, LONG)?);
        let stored = upload(cluster, SHORT, None)?.ok()?.json()?;
        ensure!(stored["bytes"] == 3 && is_stored(cluster, SHORT)?, "{stored}");

        for call in [CALL, "SELECT python_greet(1);"] {
            expect_refused_script(cluster, &declared(call), "runners/build")?;
        }
        Ok(())
    });
}

#[test]
fn installed_functions_allow_no_uploads() {
    let options = Options::sized(1, 1).set("user-code.mode", "installed");
    with_cluster("udf-installed", options, |cluster| {
        expect_refusal(&upload(cluster, SHORT, None)?, 403, "user-code.mode")
    });
}

#[test]
fn uploads_beyond_loopback_need_the_admin_token() -> Result<()> {
    let open = Options::sized(1, 1)
        .set("user-code.mode", "uploads")
        .set("security.insecure", "true")
        .set("rest.bind-address", "0.0.0.0");
    let admin_key = "security.rest.admin-token-file";
    with_cluster("udf-no-token", open.clone(), |cluster| {
        expect_refusal(&upload(cluster, SHORT, None)?, 403, admin_key)
    });

    let (admin, reader) = ("a".repeat(32), "r".repeat(32));
    let options = open
        .set(admin_key, "admin.token")
        .set("security.rest.read-only-token-file", "reader.token");
    let cluster = Cluster::prepare(&std::env::temp_dir(), "udf-token", options)?;
    std::fs::write(cluster.home().join("admin.token"), &admin)?;
    std::fs::write(cluster.home().join("reader.token"), &reader)?;
    cli(
        &cluster,
        "up --detach --coordinators 1 --workers 1 --config holdfast.yaml",
    )?
    .expect_code(0)?;
    cluster.refresh_addresses()?;
    for (token, status) in [
        (None, 401),
        (Some(reader.as_str()), 403),
        (Some(admin.as_str()), 200),
    ] {
        let reply = upload(&cluster, SHORT, token)?;
        ensure!(
            reply.status == status,
            "{token:?}: {} {}",
            reply.status,
            reply.text()
        );
    }
    cli(&cluster, "down")?.expect_code(0).map(drop)
}
