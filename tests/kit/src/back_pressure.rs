//! Jobs under steady back pressure: a source without a rate limit, and a PostgreSQL table whose trigger takes its time.

use crate::cluster::Cluster;
use crate::database::Server;
use anyhow::Result;
use holdfast_common::markers::SHUTDOWN_TIMED_OUT;

/// Subtasks of each job, and so connections to its table.
pub const PARALLELISM: u32 = 2;

/// What is between the source and the sink.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Also the name of its table.
    pub name: &'static str,
    /// Rows that the sink writes for each row of the source, at most.
    pub fan_out: u64,
    settings: &'static str,
    query: &'static str,
}

const fn shape(name: &'static str, fan_out: u64, settings: &'static str, query: &'static str) -> Shape {
    Shape {
        name,
        fan_out,
        settings,
        query,
    }
}

const GROUP_BY: &str = "SELECT n, COUNT(*) FROM numbers GROUP BY n";
const MINI_BATCH: &str =
    "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.size' = '5000';
    SET 'table.exec.mini-batch.allow-latency' = '5 s';";

/// All shapes. Nearly every row that a sink writes has a key of its own.
pub const SHAPES: &[Shape] = &[
    shape("group_by", 1, "", GROUP_BY),
    shape("no_shuffle", 1, "", "SELECT n, n FROM numbers"),
    shape(
        "two_shuffles",
        1,
        "",
        "SELECT m, SUM(c) FROM (SELECT n, MAX(n) + 1 AS m, COUNT(*) AS c FROM numbers GROUP BY n) GROUP BY m",
    ),
    shape(
        "unnest",
        100,
        "",
        "SELECT n * 100 + a * 10 + b, c FROM (SELECT n, COUNT(*) AS c FROM numbers GROUP BY n)
         CROSS JOIN UNNEST(ARRAY[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]) AS tens (a)
         CROSS JOIN UNNEST(ARRAY[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]) AS ones (b)",
    ),
    shape(
        "self_join",
        20,
        "",
        "SELECT a.n * 100 + MOD(b.n, 40), b.n FROM numbers a JOIN numbers b ON a.n / 20 = b.n / 20",
    ),
    shape("mini_batch", 1, MINI_BATCH, GROUP_BY),
    // Each group is written and then deleted, so that rows wait in the sink's upsert buffer.
    shape(
        "deletions",
        1,
        "",
        "SELECT n / 4, COUNT(*) FROM numbers GROUP BY n / 4 HAVING COUNT(*) = 1",
    ),
];

/// Whether a worker that was asked to stop has given up waiting for its jobs to move.
///
/// # Errors
/// If the logs cannot be read.
pub fn stop_timed_out(cluster: &Cluster) -> Result<bool> {
    for log in cluster.worker_logs()? {
        if std::fs::read_to_string(log)?.contains(SHUTDOWN_TIMED_OUT) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Shape {
    /// Creates the table, which takes so many rows a second from all subtasks together, and returns the job's script.
    ///
    /// # Errors
    /// If the server refuses.
    pub fn prepare(&self, server: &Server, rows_per_second: u32) -> Result<String> {
        let Self {
            name,
            settings,
            query,
            ..
        } = self;
        let seconds_per_row = f64::from(PARALLELISM) / f64::from(rows_per_second);
        // A sleep for each statement is exact, where one for each row would be rounded up to milliseconds.
        let trigger = |event: &str, rows: &str| {
            format!(
                "CREATE TRIGGER on_{event} AFTER {event} ON {name} REFERENCING {rows} TABLE AS changed
                 FOR EACH STATEMENT EXECUTE FUNCTION slow_{name}();"
            )
        };
        server.sql(&format!(
            "CREATE TABLE {name} (k bigint PRIMARY KEY, v bigint);
             CREATE FUNCTION slow_{name}() RETURNS trigger LANGUAGE plpgsql AS
             $$ BEGIN PERFORM pg_sleep(COUNT(*) * {seconds_per_row}) FROM changed; RETURN NULL; END $$; {} {} {}",
            trigger("insert", "NEW"),
            trigger("update", "NEW"),
            trigger("delete", "OLD"),
        ))?;
        Ok(format!(
            "SET 'parallelism.default' = '{PARALLELISM}'; {settings}
             CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000', 'scan.splits' = '2',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '1000000000');
             CREATE TABLE slow (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc',
               'url' = '{}', 'table-name' = '{name}', 'username' = 'shop', 'password' = 'shop');
             INSERT INTO slow {query};",
            server.url()
        ))
    }
}
