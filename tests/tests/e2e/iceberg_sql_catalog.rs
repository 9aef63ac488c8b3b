//! Iceberg's JDBC catalog in PostgreSQL and MariaDB, shared with Java's `JdbcCatalog`: `.ci/suite connectors`.

use crate::iceberg::{Lake, NumberFiles, Peer, run_sql, start};
use anyhow::{Result, ensure};
use test_kit::cluster::Cluster;
use test_kit::database::{Product, SHOP, Server};
use test_kit::wait::{self, LATER};

const PASSWORD: &str = "hunter2&+%41";

/// Holds Holdfast's commits, after they have loaded the table, while `gate` has a row.
const GATE: &str = "CREATE TABLE gate AS SELECT 1 AS closed;
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        WHILE current_setting('application_name') LIKE 'holdfast%' AND EXISTS (SELECT FROM gate) LOOP
            PERFORM pg_sleep(0.1);
        END LOOP;
        RETURN NULL;
    END $$;
    CREATE TRIGGER hold BEFORE UPDATE ON iceberg_tables EXECUTE FUNCTION hold()";

fn lake_in(cluster: &Cluster, server: &Server) -> Result<Lake> {
    server.as_root(&format!(
        "ALTER USER {SHOP} {} '{PASSWORD}'",
        server.either("PASSWORD", "IDENTIFIED BY")
    ))?;
    Ok(Lake::in_folder(cluster)
        .with("uri", &server.url())
        .with("jdbc.user", SHOP)
        .with("jdbc.password", PASSWORD))
}

fn wait_for_commit_in(server: &Server, wait_event: &str) -> Result<()> {
    let sql = format!(
        "SELECT 1 FROM pg_stat_activity WHERE application_name LIKE 'holdfast%' AND wait_event = '{wait_event}'"
    );
    wait::until_true(format!("a commit in {wait_event}"), LATER, || {
        Ok(!server.as_root(&sql)?.is_empty())
    })
}

#[test]
#[ignore = "needs the feature iceberg, Java and PostgreSQL"]
fn iceberg_commits_in_postgres_survive_a_lost_race_and_a_lost_answer() -> Result<()> {
    let cluster = start("iceberg-postgres")?;
    let mut server = Server::start(Product::Postgres)?;
    let lake = lake_in(&cluster, &server)?;
    let catalog = lake.sql("jdbc").replace(
        "'catalog-type' = 'jdbc'",
        "'catalog-impl' = 'org.apache.iceberg.jdbc.JdbcCatalog'",
    );
    let mut numbers = NumberFiles::new(&cluster, 10)?;
    let job = cluster.submit(&format!(
        "{catalog} {} CREATE TABLE lake.db.events (id BIGINT); INSERT INTO lake.db.events SELECT * FROM numbers;",
        numbers.sql()
    ))?;
    let mut peer = Peer::start(&lake, "jdbc")?;
    peer.wait_events(&cluster, &job, numbers.add()?)?;

    server.sql(GATE)?;
    let rows = numbers.add()?;
    wait_for_commit_in(&server, "PgSleep")?;
    peer.ask("append db.events 0")?;
    server.sql("DELETE FROM gate")?;
    peer.wait_events(&cluster, &job, rows + 1)?;

    // The server commits, and dies while its answer waits for a standby that does not exist.
    server.kill_9()?;
    server.arguments = "--synchronous_standby_names=absent".to_owned();
    server.restart()?;
    numbers.add()?;
    wait_for_commit_in(&server, "SyncRep")?;
    server.kill_9()?;
    server.arguments.clear();
    server.restart()?;

    // Java migrates the catalog under the job.
    peer = Peer::start(&lake.with("jdbc.schema-version", "V1"), "jdbc")?;
    peer.ask("exists db.events")?;
    let rows = numbers.add()?;
    peer.wait_events(&cluster, &job, rows + 1)?;
    cluster.cancel(&job)?;
    cluster.wait_state(&job, "CANCELED", LATER)?;
    peer.expect_rows("db.events", 0..=rows)?;
    peer.snapshots("db.events")?;
    check_statements(&cluster, &catalog, &mut peer)
}

#[test]
#[ignore = "needs the feature iceberg, Java and MariaDB"]
fn iceberg_tables_in_mariadb_are_shared_with_java() -> Result<()> {
    let cluster = start("iceberg-mariadb")?;
    let server = Server::start(Product::MariaDb)?;
    let lake = lake_in(&cluster, &server)?;
    let catalog = lake.clone().with("jdbc.schema-version", "V1").sql("jdbc");
    run_sql(&cluster, &format!("{catalog} SHOW DATABASES IN lake;"))?.expect_code(0)?;
    ensure!(server.sql("SHOW TABLES")?.is_empty(), "reading creates nothing");
    run_sql(&cluster, &format!("{catalog} CREATE DATABASE lake.db;"))?.expect_code(0)?;
    check_statements(&cluster, &catalog, &mut Peer::start(&lake, "jdbc")?)
}

/// The catalog has schema V1 and the database `db`.
fn check_statements(cluster: &Cluster, catalog: &str, peer: &mut Peer) -> Result<()> {
    let run = |sql: &str| {
        run_sql(
            cluster,
            &format!("SET 'table.dml-sync' = 'true'; {catalog} USE CATALOG lake; {sql}"),
        )
    };
    for command in ["create theirs.t", "create upper.lower.t", "view db.report"] {
        peer.ask(command)?;
    }
    let said = run(
        "CREATE DATABASE `it's`; CREATE TABLE db.t (id BIGINT); INSERT INTO db.t VALUES (1);
        INSERT INTO theirs.t (id) VALUES (2); SHOW DATABASES; SHOW CREATE TABLE db.t;",
    )?
    .expect_code(0)?;
    said.expect_text("upper")?;
    ensure!(
        !said.to_string().contains(PASSWORD) && !said.stdout.contains("lower"),
        "{said}"
    );
    peer.expect_rows("theirs.t", ["2|null|null|null"])?;

    // A renamed table keeps its directory, which a new table then shares.
    peer.ask("rename db.t db.renamed")?;
    let count_files = || -> Result<usize> {
        let list = |name: &str| std::fs::read_dir(cluster.home().join("lake/db/t").join(name));
        Ok(list("data")?.chain(list("metadata")?).count())
    };
    let files = count_files()?;
    let said = run(
        "CREATE TABLE db.t (id BIGINT); INSERT INTO db.t VALUES (3); DROP TABLE db.t;
        DROP DATABASE theirs CASCADE; SHOW TABLES IN db;",
    )?
    .expect_code(0)?;
    ensure!(
        said.stdout.contains("renamed") && !said.stdout.contains("report"),
        "{said}"
    );
    ensure!(
        count_files()? == files,
        "a dropped table's files are deleted, and no others"
    );
    peer.expect_rows("db.renamed", [1])?;
    ensure!(peer.ask("exists db.t")? == ["false"]);
    ensure!(peer.ask("namespaces db.t")? == ["db", "it's", "upper"]);

    for (statement, refusal) in [
        ("CREATE TABLE db.report (id INT);", "a view of this name"),
        ("DROP TABLE db.report;", "does not exist"),
        ("CREATE DATABASE `upper`;", "already exists"),
        ("DROP DATABASE `upper`;", "namespace 'lower'"),
    ] {
        run(statement)?.expect_text(refusal)?;
    }
    for (option, refusal) in [
        (
            "'jdbc.password' = 'hunter3'",
            "check 'jdbc.user' and 'jdbc.password'",
        ),
        ("'jdbc.sslmode' = 'require'", "TLS"),
        (
            "'uri' = 'jdbc:sqlite:lake?password=hunter3'",
            "must begin with jdbc:postgresql:",
        ),
    ] {
        let said = run_sql(
            cluster,
            &catalog.replace(");", &format!(", {option}); SHOW DATABASES IN lake;")),
        )?;
        said.expect_text(refusal)?;
        ensure!(!said.to_string().contains("hunter"), "{said}");
    }
    Ok(())
}
