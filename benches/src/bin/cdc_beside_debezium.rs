//! Rows per CPU-second of `postgres-cdc` and `mysql-cdc` beside Debezium's embedded engine, on the same database.
//!
//! Each system reads a table's snapshot, and then follows the log while a client inserts, updates and deletes rows in
//! transactions of 100. Both discard the rows. Holdfast's time is that of its coordinator and worker from the job's submission.
//! Debezium's is that of its JVM from the first row, so its start is not counted. The database's time is not counted.

use anyhow::{Context, Result, ensure};
use benches::output::{Machine, ResultFormat, today};
use clap::{Parser, ValueEnum};
use serde::Serialize;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use test_kit::binary;
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};

const DEBEZIUM: &str = "3.2.0.Final";
const TRANSACTION_ROWS: u64 = 100;

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
enum CapturedDatabase {
    Postgres,
    Mariadb,
}

/// Needs Java, Maven, and Debian's packages postgresql and mariadb-server.
#[derive(Parser)]
struct CdcBenchArgs {
    /// Holdfast's binary; by default the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The rows of the snapshot, and the changes in the log; a multiple of 400.
    #[arg(long, default_value_t = 500_000)]
    rows: u64,
    /// The databases to read from.
    #[arg(long, value_delimiter = ',', default_value = "postgres,mariadb")]
    databases: Vec<CapturedDatabase>,
    /// Where Debezium's jars are kept. They are fetched from Maven Central if they are missing.
    #[arg(long, default_value = "/tmp/holdfast-debezium")]
    jars: PathBuf,
    /// The form of the result.
    #[arg(long, value_enum, default_value_t)]
    output: ResultFormat,
}

#[derive(Serialize)]
struct CapturePhase {
    database: CapturedDatabase,
    phase: &'static str,
    holdfast_rows_per_cpu_second: f64,
    debezium_rows_per_cpu_second: f64,
}

#[derive(Serialize)]
struct CaptureComparison {
    date: String,
    machine: Machine,
    debezium: &'static str,
    rows: u64,
    phases: Vec<CapturePhase>,
}

fn insert(server: &Server, first: &str, count: u64) -> String {
    format!(
        "INSERT INTO orders SELECT {first} + seq, MOD(seq, 1000), CONCAT('product ', seq), seq / 7.0, 'OPEN', \
         TIMESTAMP '2026-01-01 12:00:00.125', 'leave it at the door, and do not ring the bell' FROM {}",
        server.either(
            format!("generate_series(1, {count}) AS seq"),
            format!("seq_1_to_{count}")
        )
    )
}

/// The table, and a procedure of which half the changes are insertions, a quarter updates and a quarter deletions.
fn create_orders(server: &Server, rows: u64) -> Result<()> {
    server.sql(&format!(
        "DROP TABLE IF EXISTS orders; DROP PROCEDURE IF EXISTS change_orders; CREATE TABLE orders (id bigint PRIMARY KEY, \
         customer int, product varchar(40), amount decimal(12, 2), status varchar(10), placed {}, note varchar(200)); {} {}",
        server.either("timestamp(3)", "datetime(3)"),
        server.either("ALTER TABLE orders REPLICA IDENTITY FULL;", ""),
        insert(server, "0", rows)
    ))?;
    let size = TRANSACTION_ROWS;
    let last = rows / (4 * size) - 1;
    let changes = format!(
        "{}; COMMIT; {}; COMMIT; UPDATE orders SET status = 'PAID' WHERE id > i * {size} AND id <= (i + 1) * {size}; COMMIT; \
         DELETE FROM orders WHERE id > i * {size} AND id <= (i + 1) * {size}; COMMIT;",
        insert(server, &format!("{rows} + 2 * i * {size}"), size),
        insert(server, &format!("{rows} + (2 * i + 1) * {size}"), size),
    );
    server.sql(&server.either(
        format!(
            "CREATE PROCEDURE change_orders() LANGUAGE plpgsql AS $$ BEGIN \
                 FOR i IN 0..{last} LOOP {changes} END LOOP; END $$"
        ),
        format!("DELIMITER //\nCREATE PROCEDURE change_orders() FOR i IN 0..{last} DO {changes} END FOR //"),
    ))?;
    Ok(())
}

/// The CPU time for the snapshot and for the log.
fn holdfast(server: &Server, args: &CdcBenchArgs) -> Result<[Duration; 2]> {
    let program = args.binary.as_ref().map(std::path::absolute).transpose()?;
    let options = Options {
        coordinators: 1,
        workers: 1,
        program,
        ..Options::default()
    };
    let mut cluster = Cluster::start(
        "cdc-beside-debezium",
        options
            .set("rest.port", "26600")
            .set("jobmanager.rpc.port", "26650"),
    )?;
    let processes = [cluster.coordinators()?, cluster.workers()?].concat();
    let cpu_time = || {
        processes
            .iter()
            .map(|process| process.cpu_time())
            .sum::<Result<Duration>>()
    };
    let began = cpu_time()?;
    let columns = "id BIGINT, customer INT, product STRING, amount DECIMAL(12, 2), status STRING, \
                   placed TIMESTAMP(3), note STRING";
    let job = cluster.submit(&format!(
        "SET 'parallelism.default' = '1'; SET 'restart-strategy.type' = 'none';
         CREATE TABLE orders ({columns}, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = {}, 'hostname' = '127.0.0.1',
           'port' = '{}', 'username' = 'shop', 'password' = 'shop', 'database-name' = 'shop', 'table-name' = 'orders');
         CREATE TABLE discarded ({columns}) WITH ('connector' = 'blackhole'); INSERT INTO discarded SELECT * FROM orders;",
        server.either("'postgres-cdc', 'schema-name' = 'public'", "'mysql-cdc'"),
        server.port
    ))?;
    let await_rows = |rows: u64| loop {
        let state = cluster.job(&job)?;
        ensure!(state.state != "FAILED", "{}", cluster.exceptions(&job)?);
        if state.subtasks.values().any(|subtask| subtask.read >= rows) {
            return cpu_time();
        }
        std::thread::sleep(Duration::from_millis(200));
    };
    let snapshot = await_rows(args.rows)?;
    server.sql("CALL change_orders()")?;
    // An update is two rows.
    let log = await_rows(2 * args.rows + args.rows / 4)?;
    cluster.down()?;
    Ok([snapshot - began, log - snapshot])
}

/// As [`holdfast`].
fn debezium(server: &Server, args: &CdcBenchArgs) -> Result<[Duration; 2]> {
    let own = server.either(
        "connector.class=io.debezium.connector.postgresql.PostgresConnector\ndatabase.dbname=shop\nplugin.name=pgoutput\n\
         table.include.list=public.orders\npublication.name=debezium\npublication.autocreate.mode=filtered",
        "connector.class=io.debezium.connector.mariadb.MariaDbConnector\ndatabase.include.list=shop\ndatabase.server.id=5400\n\
         schema.history.internal=io.debezium.relational.history.MemorySchemaHistory\ninclude.schema.changes=false\n\
         schema.history.internal.store.only.captured.databases.ddl=true\nsnapshot.locking.mode=none",
    );
    let properties = server.file("debezium.properties");
    let common = "name=bench\ntopic.prefix=shop\noffset.storage=org.apache.kafka.connect.storage.MemoryOffsetBackingStore\n\
                  tombstones.on.delete=false\ndatabase.hostname=127.0.0.1\ndatabase.user=shop\ndatabase.password=shop";
    std::fs::write(
        &properties,
        format!("{common}\ndatabase.port={}\n{own}\n", server.port),
    )?;
    let mut java = Command::new("java")
        .args([
            "-XX:+UseSerialGC",
            "-Xmx1g",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
            "-cp",
        ])
        .arg(args.jars.join("libs/*"))
        .arg(binary::workspace().join("benches/peers/DebeziumCount.java"))
        .arg(properties)
        .args([1, args.rows, 2 * args.rows].map(|rows| rows.to_string()))
        .stdout(Stdio::piped())
        .spawn()
        .context("java")?;
    let mut lines = BufReader::new(java.stdout.take().context("no pipe")?).lines();
    let mut cpu_time = || {
        anyhow::Ok(Duration::from_millis(
            lines.next().context("Debezium has ended")??.parse()?,
        ))
    };
    let mut measure = || {
        let (began, snapshot) = (cpu_time()?, cpu_time()?);
        server.sql("CALL change_orders()")?;
        Ok([snapshot - began, cpu_time()? - snapshot])
    };
    let times = measure();
    java.kill()?;
    java.wait()?;
    times
}

fn fetch_debezium(dir: &Path) -> Result<()> {
    let artifacts = ["embedded", "connector-postgres", "connector-mariadb"];
    // Kafka Connect needs a newer Jackson than Maven picks.
    let jackson = ["core", "databind", "annotations"];
    let status = Command::new(binary::workspace().join(".ci/jars"))
        .arg(dir)
        .args(artifacts.map(|name| format!("io.debezium:debezium-{name}:{DEBEZIUM}")))
        .args(jackson.map(|name| format!("com.fasterxml.jackson.core:jackson-{name}:2.16.2")))
        .arg("org.slf4j:slf4j-simple:1.7.36")
        .stdout(std::io::stderr())
        .status()?;
    ensure!(status.success(), "failed to fetch Debezium");
    Ok(())
}

fn main() -> Result<()> {
    let args = CdcBenchArgs::parse();
    ensure!(
        args.rows > 0 && args.rows % (4 * TRANSACTION_ROWS) == 0,
        "--rows must be a multiple of 400"
    );
    fetch_debezium(&args.jars)?;
    let mut phases = Vec::new();
    for &database in &args.databases {
        let product = match database {
            CapturedDatabase::Postgres => Product::Postgres,
            CapturedDatabase::Mariadb => Product::MariaDb,
        };
        let server = Server::start_logging(product, 26_700)?;
        create_orders(&server, args.rows)?;
        let ours = holdfast(&server, &args)?;
        create_orders(&server, args.rows)?;
        let theirs = debezium(&server, &args)?;
        let rate = |time: Duration| args.rows as f64 / time.as_secs_f64().max(0.01);
        phases.extend(
            ["snapshot", "log"]
                .into_iter()
                .enumerate()
                .map(|(index, phase)| CapturePhase {
                    database,
                    phase,
                    holdfast_rows_per_cpu_second: rate(ours[index]),
                    debezium_rows_per_cpu_second: rate(theirs[index]),
                }),
        );
    }
    let result = CaptureComparison {
        date: today(),
        machine: Machine::this(),
        debezium: DEBEZIUM,
        rows: args.rows,
        phases,
    };
    args.output.print(&result, |result| {
        let line = |phase: &CapturePhase| {
            let (ours, theirs) = (phase.holdfast_rows_per_cpu_second, phase.debezium_rows_per_cpu_second);
            format!("| {:?} | {} | {ours:.0} | {theirs:.0} | {:.1} |\n", phase.database, phase.phase, ours / theirs)
        };
        let lines: String = result.phases.iter().map(line).collect();
        format!("| Rows per CPU-second | Phase | Holdfast | Debezium {DEBEZIUM} | Ratio |\n|---|---|---|---|---|\n{lines}")
    })
}
