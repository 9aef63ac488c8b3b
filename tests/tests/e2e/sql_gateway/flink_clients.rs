//! Flink's own JDBC driver and SQL client, with a token, against a follower. `.ci/suite connectors` fetches their jars.

use super::rows::every_type;
use super::tokens::{ADMIN, cluster_with_tokens};
use super::{ENDLESS, INSERT, NOWHERE};
use anyhow::{Context, Result};
use std::path::Path;
use std::process::Command;
use test_kit::binary::{self, Said};
use test_kit::cluster::Cluster;
use test_kit::wait::LATER;

/// The client sends all of its configuration to the gateway.
const CLIENT_CONFIG: &str = "\
env.java.opts.all: --add-opens=java.base/java.lang=ALL-UNNAMED
jobmanager.bind-host: localhost
jobmanager.memory.process.size: 1600m
jobmanager.execution.failover-strategy: region
taskmanager.memory.process.size: 1728m
taskmanager.numberOfTaskSlots: 1
parallelism.default: 1
table.local-time-zone: GMT+08:00
";

fn java(dir: &Path, token: &str, args: &[&str]) -> Result<Said> {
    let jars = std::env::var("FLINK_SQL_CLASSPATH").context("FLINK_SQL_CLASSPATH is not set")?;
    let mut command = Command::new("java");
    command
        .args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Dfile.encoding=UTF-8",
            "-Duser.home=.",
            "-cp",
            &jars,
        ])
        .args(args)
        .current_dir(dir)
        .env("FLINK_CONF_DIR", dir)
        .env(
            "FLINK_REST_CLIENT_HEADERS",
            format!("Authorization:Bearer {token}"),
        );
    binary::run_command(command, args.join(" "), 3 * LATER)
}

#[test]
#[ignore = "needs Java and Flink's jars: .ci/suite connectors"]
fn flinks_driver_works() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (cluster, follower) = cluster_with_tokens("sql-gateway-driver", dir.path())?;
    let program = dir.path().join("SqlGatewayUser.java");
    std::fs::write(&program, include_str!("../../../java/SqlGatewayUser.java"))?;
    let out = cluster.out("numbers");
    let args = [
        program.to_str().unwrap(),
        follower.rest.as_deref().unwrap(),
        out.to_str().unwrap(),
    ];
    java(dir.path(), ADMIN, &args)?
        .expect_code(0)?
        .expect_text("all checks passed")
}

#[test]
#[ignore = "needs Java and Flink's jars: .ci/suite connectors"]
fn flinks_sql_client_works() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (_cluster, follower) = cluster_with_tokens("sql-gateway-client", dir.path())?;
    let (query, cases) = every_type();
    let script = format!(
        "SET 'sql-client.execution.result-mode' = 'tableau';
         SET 'table.display.max-column-width' = '60';
         SHOW TABLES;
         DESCRIBE endless;
         EXPLAIN {INSERT};
         {query};
         CREATE TABLE few (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'number-of-rows' = '20');
         SELECT COUNT(*) FROM few;
         SET 'pipeline.name' = 'twice';
         EXECUTE STATEMENT SET BEGIN
           {INSERT};
           {INSERT};
         END;
         SHOW JOBS;
         STOP JOB 'twice';
         SET 'table.dml-sync' = 'true';
         BEGIN STATEMENT SET;
         INSERT INTO nowhere VALUES (1);
         END;
SELECT missing FROM endless;"
    );
    std::fs::write(dir.path().join("config.yaml"), CLIENT_CONFIG)?;
    std::fs::write(dir.path().join("init.sql"), format!("{ENDLESS};\n{NOWHERE};"))?;
    std::fs::write(dir.path().join("script.sql"), script)?;
    // `sql-client.sh` starts this class.
    let line = format!(
        "org.apache.flink.table.client.SqlClient gateway -e {} -i init.sql -f script.sql",
        follower.rest.unwrap()
    );
    let args: Vec<&str> = line.split(' ').collect();
    let said = java(dir.path(), ADMIN, &args)?;
    let output = Vec::from_iter(said.stdout.split_whitespace()).join(" ");
    let values = Vec::from_iter(cases.iter().map(|case| case[3])).join(" | ");
    for expected in [
        "| endless | | nowhere |",
        "| n | INT | TRUE | | | |",
        &format!("| +I | {values} |"),
        "| -U |",
        "| +U | 20 |",
        "Job ID: ",
        "| twice |",
        "Complete execution of the SQL update statement",
        "line 1, column 8: ",
    ] {
        assert!(
            output.contains(expected),
            "no '{expected}' in:\n{}\n{}",
            said.stdout,
            said.stderr
        );
    }
    java(dir.path(), "wrong", &args)?.expect_text("invalid token")
}

#[test]
#[ignore = "needs Java and Flink's jars: .ci/suite connectors"]
fn flinks_sql_client_connects_with_the_manuals_tls_settings() -> Result<()> {
    let cluster = Cluster::prepare(&std::env::temp_dir(), "sql-gateway-tls", super::options(1))?;
    let up = "up --secure --detach --coordinators 1 --workers 0 --config holdfast.yaml";
    cluster.cli(&Vec::from_iter(up.split(' ')))?.expect_code(0)?;
    let dir = cluster.dir().join("conf/certificates");
    let manual = include_str!("../../../../docs/guides/sql-gateway.md")
        .lines()
        .map(str::trim);
    let import = manual
        .clone()
        .find_map(|line| line.strip_prefix("keytool "))
        .context("no keytool command")?;
    let mut keytool = Command::new("keytool");
    keytool.args(import.split(' ')).current_dir(&dir);
    binary::run_command(keytool, import.to_owned(), LATER)?.expect_code(0)?;
    let settings = Vec::from_iter(manual.filter(|line| line.starts_with("security.ssl.")));
    std::fs::write(dir.join("config.yaml"), settings.join("\n"))?;
    std::fs::write(dir.join("script.sql"), "SHOW CATALOGS;")?;
    let token = std::fs::read_to_string(dir.join("look.token"))?;
    let address = cluster.coordinators()?.remove(0).rest.context("no address")?;
    let line = format!("org.apache.flink.table.client.SqlClient gateway -e https://{address} -f script.sql");
    java(&dir, token.trim(), &Vec::from_iter(line.split(' ')))?.expect_text("| default_catalog |")?;
    cluster.cli(&["down"])?.expect_code(0).map(drop)
}
