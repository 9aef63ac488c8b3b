//! Scripts carry passwords, written out and by reference: no answer, command or log shows one, and no file of the cluster
//! holds one that was referred to.

use anyhow::{Result, ensure};
use hyper::Method;
use std::net::TcpListener;
use std::path::Path;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER};

const WRITTEN: &str = "wr1tten0ut";
const REFERRED: &str = "kept1nAfile";

fn script(servers: &str, password: &str) -> String {
    format!(
        "SET 'restart-strategy.type' = 'none';
         SET 'security.ssl.key-password' = '{WRITTEN}';
         CREATE TABLE a (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
         CREATE TABLE unused (n INT) WITH ('connector' = 'jdbc', 'table-name' = 't',
           -- 'password' = '{WRITTEN}',
           'url' = 'jdbc:postgresql://db.invalid/shop?user=me&password={WRITTEN}');
         CREATE TABLE b (n INT) WITH ('connector' = 'kafka', 'topic' = 't', 'format' = 'json',
           'properties.bootstrap.servers' = '{servers}',
           'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'PLAIN');
         INSERT INTO b /*+ OPTIONS('properties.sasl.jaas.config' =
           'org.apache.kafka.common.security.plain.PlainLoginModule required username=\"me\" password=\"{password}\";') */
         SELECT n FROM a;"
    )
}

fn check(what: &str, text: &str) -> Result<()> {
    ensure!(
        !text.contains(WRITTEN) && !text.contains(REFERRED),
        "{what} shows a secret: {text}"
    );
    Ok(())
}

fn check_job(cluster: &Cluster, JobId(id): &JobId) -> Result<()> {
    let of_job = [
        "",
        "/plan",
        "/config",
        "/status",
        "/exceptions",
        "/checkpoints",
        "/checkpoints/config",
        "/vertices/0",
    ];
    let others = [
        "/jobs",
        "/jobs/overview",
        "/overview",
        "/cluster",
        "/config",
        "/jobmanager/config",
        "/taskmanagers",
        "/metrics",
    ];
    for path in of_job
        .map(|path| format!("/jobs/{id}{path}"))
        .into_iter()
        .chain(others.map(str::to_owned))
    {
        check(
            &path,
            &cluster.rest().call(&Call::get(&path), LATER)?.ok()?.text(),
        )?;
    }
    for command in [
        &["job", id][..],
        &["job", id, "--output", "json"],
        &["exceptions", id],
        &["status"],
    ] {
        let said = cluster.cli(command)?.expect_code(0)?;
        check(&said.call, &(said.stdout + &said.stderr))?;
    }
    Ok(())
}

/// Gives a script to the planner by REST and by commands, which must end with `code`.
fn check_script(cluster: &Cluster, sql: &str, commands: &[&str], code: i32) -> Result<()> {
    let call = Call::new(Method::POST, "/v1/sql/explain").body(sql.to_owned());
    check("explain", &cluster.rest().call(&call, LATER)?.text())?;
    let file = cluster.home().join("job.sql");
    std::fs::write(&file, sql)?;
    for command in commands {
        let args: Vec<&str> = command.split(' ').chain(file.to_str()).collect();
        let said = cluster.cli(&args)?.expect_code(code)?;
        check(command, &(said.stdout + &said.stderr))?;
    }
    Ok(())
}

/// Returns how many logs there are.
fn check_files(path: &Path) -> Result<usize> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().map(|entry| check_files(&entry.path())).sum();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let is_log = path.extension().is_some_and(|ending| ending == "log");
    let shows = text.contains(REFERRED) || (is_log && text.contains(WRITTEN));
    ensure!(!shows, "{} holds a secret", path.display());
    Ok(usize::from(is_log))
}

#[test]
fn secrets_are_shown_nowhere() {
    let options = Options::sized(1, 1)
        .slots(3)
        .set("env.log.level", "info,holdfast=trace")
        .set("s3.secret-key", WRITTEN);
    with_cluster("secrets", options, |cluster| {
        let file = cluster.home().join("kept");
        std::fs::write(&file, REFERRED)?;
        let reference = format!("${{file:{}}}", file.display());
        for password in [WRITTEN, &reference] {
            let broker = TcpListener::bind("127.0.0.1:0")?;
            broker.set_nonblocking(true)?;
            let sql = script(&broker.local_addr()?.to_string(), password);
            check_script(cluster, &sql, &["explain"], 0)?;
            let job = cluster.submit(&sql)?;
            wait::until("the sink to call its broker", LATER, || Ok(broker.accept().ok()))?;
            check_job(cluster, &job)?;
            cluster.cancel(&job).ok();
        }
        // The connector refuses the file's text as an address, and would quote it.
        for (servers, cause) in [
            (reference.as_str(), reference.as_str()),
            (
                "${env:NOBODY_SETS_THIS}",
                "no environment variable NOBODY_SETS_THIS",
            ),
        ] {
            let job = cluster.submit(&script(servers, WRITTEN))?;
            wait::until_true(cause, LATER, || {
                Ok(cluster.exceptions(&job)?.to_string().contains(cause))
            })?;
            check_job(cluster, &job)?;
        }
        for option in [
            "'password' '…'",
            "'password' = …",
            "'password' = 'a'…''",
            "'password' = '…",
            "'password' = \"…\"",
        ] {
            let sql = format!("CREATE TABLE t (n INT) WITH ({});", option.replace('…', WRITTEN));
            check_script(cluster, &sql, &["explain", "run", "sql -f"], 2)?;
        }
        ensure!(check_files(&cluster.dir())? >= 2, "the logs were not found");
        Ok(())
    });
}
