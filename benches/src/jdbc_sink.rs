//! The CPU time that PostgreSQL and the worker spend on each row of the `jdbc` sink, beside `COPY` of the same file.
//!
//! The server's time is that of all its processes. `COPY` is one statement of `psql` into the same table, so with a key it
//! maintains the index and does no upsert. The worker's time includes reading the file, which the case `No table` shows alone.

use crate::rounds::{Bench, Readings};
use crate::system::{Contender, Setup, System, names};
use crate::usage::with_descendants_cpu;
use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::path::{Path, PathBuf};
use test_kit::database::{Product, Server};

const SERVER_CPU: &str = "Server's CPU-ns per row";
const WORKER_CPU: &str = "Worker's CPU-ns per row";
const DECLARED: &str =
    "id BIGINT, customer INT, product STRING, amount DECIMAL(12, 2), placed TIMESTAMP(3), note STRING";
const STORED: &str =
    "customer int, product varchar(40), amount numeric(12, 2), placed timestamp(3), note text";

#[derive(clap::Args)]
pub struct Args {
    /// The rows of each turn
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10_000..))]
    rows: u64,
    /// Also measure this Holdfast binary
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let rows = args.rows;
    let mut systems = Vec::new();
    for contender in Contender::binaries(args.baseline.as_deref()) {
        systems.push(System::start(bench, contender, &Setup::for_throughput(1, 256))?);
    }
    let server = Server::start(Product::Postgres)?;
    server.as_root("ALTER SYSTEM SET autovacuum = off")?;
    server.as_root("SELECT pg_reload_conf()")?;
    let version = server.sql("SHOW server_version")?;
    bench
        .run
        .add_peer("PostgreSQL", version.split(' ').next().unwrap_or_default());
    // The server's client may run as another user, who can read only the server's directory.
    let input = server.file("orders.csv");
    write_orders(&input, rows)?;

    let binaries = names(&systems);
    bench.in_turns("No table", &binaries, |at| {
        let seconds = systems[at].run_to_end(&script(&input, "", "'connector' = 'blackhole'"), rows)?;
        Ok(vec![(WORKER_CPU, seconds * 1e9 / rows as f64)])
    })?;
    let contenders = [binaries, vec!["COPY"]].concat();
    let options = format!(
        "'connector' = 'jdbc', 'url' = '{}', 'table-name' = 'orders', 'username' = 'shop', 'password' = 'shop'",
        server.url()
    );
    let cases = [
        ("Without a key", "", ""),
        ("With a key", "PRIMARY KEY", ", PRIMARY KEY (id) NOT ENFORCED"),
    ];
    for (case, stored_key, declared_key) in cases {
        bench.in_turns(case, &contenders, |at| {
            server.sql(&format!(
                "DROP TABLE IF EXISTS orders; CREATE TABLE orders (id bigint {stored_key}, {STORED})"
            ))?;
            server.as_root("CHECKPOINT")?;
            fill_table(&server, rows, || match systems.get_mut(at) {
                Some(system) => system
                    .run_to_end(&script(&input, declared_key, &options), rows)
                    .map(Some),
                None => server
                    .sql(&format!("\\copy orders FROM '{}' CSV", input.display()))
                    .map(|_| None),
            })
        })?;
    }
    Ok(())
}

fn write_orders(path: &Path, rows: u64) -> Result<()> {
    let mut file = std::io::BufWriter::new(std::fs::File::create(path)?);
    for id in 0..rows {
        let customer = id % 1000;
        let amount = id as f64 / 7.0;
        let placed = format!(
            "2026-01-01 12:{:02}:{:02}.{customer:03}",
            id / 60_000 % 60,
            id / 1000 % 60
        );
        writeln!(
            file,
            "{id},{customer},product {id},{amount:.2},{placed},leave it at the door and do not ring the bell"
        )?;
    }
    Ok(file.flush()?)
}

fn script(input: &Path, key: &str, sink_options: &str) -> String {
    format!(
        "SET 'parallelism.default' = '1';
         CREATE TABLE orders ({DECLARED}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         CREATE TABLE copied ({DECLARED}{key}) WITH ({sink_options}); INSERT INTO copied SELECT * FROM orders;",
        input.display()
    )
}

/// Runs `fill`, which returns the worker's CPU-seconds if it has one, and checks the table.
fn fill_table(server: &Server, rows: u64, fill: impl FnOnce() -> Result<Option<f64>>) -> Result<Readings> {
    let pid = server.pid().context("the server does not run")?;
    let (worker_seconds, server_seconds) = with_descendants_cpu(&[pid.cast_signed()], fill);
    let worker_seconds = worker_seconds?;
    let found = server.sql("SELECT count(*), sum(id) FROM orders")?;
    let expected = format!("{rows}\t{}", rows * (rows - 1) / 2);
    ensure!(
        found == expected,
        "the table's count and sum are {found} instead of {expected}"
    );
    let per_row = |seconds: f64| seconds * 1e9 / rows as f64;
    let mut readings = vec![(SERVER_CPU, per_row(server_seconds))];
    readings.extend(worker_seconds.map(|seconds| (WORKER_CPU, per_row(seconds))));
    Ok(readings)
}
