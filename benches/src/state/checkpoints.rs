//! What state with many small keys costs: memory, checkpoints without changes, and checkpoints after a hundredth has changed.

use super::written;
use crate::rounds::{Bench, HOLDFAST};
use crate::system::{Contender, Setup, System};
use crate::usage::memory_mb;
use anyhow::Result;
use std::path::Path;
use std::time::Duration;

/// Working sets shrink and the allocator returns memory within this time.
const REST: Duration = Duration::from_secs(12);
/// The checkpoint interval is a second.
const IDLE: Duration = Duration::from_secs(4);

/// Each query with its name, and about how many of its keys make a megabyte.
const QUERIES: [(&str, u64, &str); 4] = [
    ("group-by", 13_200, "SELECT k, COUNT(*), SUM(k), MAX(k) FROM (SELECT k FROM fill UNION ALL SELECT k FROM changes) GROUP BY k"),
    ("join", 8_200, "SELECT c.k, c.v, f.a, CHAR_LENGTH(f.note)
         FROM (SELECT k, k * 3 AS a, LPAD(CAST(k AS STRING), 40, '0') AS note FROM fill) AS f JOIN changes AS c ON f.k = c.k"),
    ("top-n", 9_600, "SELECT k, v, place, CHAR_LENGTH(note) FROM (
           SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS place
           FROM (SELECT k, k + 1000000000000 AS v, LPAD(CAST(k AS STRING), 30, '0') AS note FROM fill
                 UNION ALL SELECT k, v, '' FROM changes))
         WHERE place <= 2"),
    ("tumble", 17_500, "SELECT k, COUNT(*), SUM(k), MAX(k) FROM TABLE(TUMBLE(TABLE keyed, DESCRIPTOR(ts), INTERVAL '1' SECOND))
         GROUP BY window_start, window_end, k"),
];

#[derive(clap::Args)]
pub struct Args {
    /// Only these queries
    #[arg(long, value_delimiter = ',', value_parser = QUERIES.map(|(name, ..)| name))]
    only: Vec<String>,
    /// About how much state each query keeps
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    state_mb: u64,
    /// The state backend
    #[arg(long, default_value = "hashmap")]
    backend: String,
}

fn script(select: &str, keys: u64, changes: &Path) -> String {
    // The watermark never ends the window.
    let time =
        "ts AS TO_TIMESTAMP_LTZ(4102444800000 + MOD(k, 1000), 3), WATERMARK FOR ts AS ts - INTERVAL '1' DAY";
    format!(
        "CREATE TABLE fill (k BIGINT, {time}) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
           'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '{keys}');
         CREATE TABLE changes (k BIGINT, v BIGINT, {time})
         WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}', 'source.monitor-interval' = '200 ms');
         CREATE VIEW keyed AS SELECT k, ts FROM fill UNION ALL SELECT k, ts FROM changes;
         CREATE TABLE results (k BIGINT, a BIGINT, b BIGINT, c BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO results {select}", changes.display())
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    for (case, keys_per_mb, select) in QUERIES {
        if args.only.is_empty() || args.only.iter().any(|wanted| wanted == case) {
            measure_query(bench, case, select, keys_per_mb * args.state_mb, &args.backend)?;
        }
    }
    Ok(())
}

fn measure_query(bench: &mut Bench, case: &str, select: &str, keys: u64, backend: &str) -> Result<()> {
    let storage = tempfile::tempdir_in(bench.directory("storage")?)?;
    let settings = format!(
        "restart-strategy.type: none\nstate.backend.type: {backend}\nexecution.checkpointing.dir: file://{}",
        storage.path().display()
    );
    let setup = Setup {
        workers: 2,
        slots: 1,
        settings,
        ..Setup::default()
    };
    let mut system = System::start(bench, Contender::Holdfast, &setup)?;
    let input = bench.directory("changes")?;
    let job = system.submit(&script(select, keys, &input))?;
    let wait_rows = |rows: u64| {
        job.wait_until(|job| job["records-in"].as_u64() >= Some(rows))?;
        job.wait_checkpoint()
    };
    wait_rows(keys)?;
    std::thread::sleep(REST);
    let state_mb = job.checkpoint_mb()?;
    let before = system.cpu_seconds()?;
    std::thread::sleep(IDLE);
    let idle_cpu_seconds = (system.cpu_seconds()? - before) / IDLE.as_secs_f64();
    let at_rest = vec![
        ("Checkpoint, MB", state_mb),
        ("Resident memory, MB", memory_mb(&system.pids()?, "VmRSS")?),
        ("CPU per idle checkpoint, s", idle_cpu_seconds),
    ];
    bench.add(case, HOLDFAST, at_rest)?;
    bench.repeat(bench.rounds, case, &[HOLDFAST], &mut |_, round| {
        let round = round as u64;
        let row = |nth| format!("{},{round}\n", nth * 100 + round % 100 + 1);
        std::fs::write(input.join(".staged"), String::from_iter((0..keys / 100).map(row)))?;
        let before = system.cpu_seconds()?;
        let bytes = written::in_directory(storage.path(), || {
            std::fs::rename(input.join(".staged"), input.join(format!("{round}.csv")))?;
            wait_rows(keys + (round + 1) * (keys / 100))
        })?;
        Ok(vec![
            ("CPU when 1 % change, s", system.cpu_seconds()? - before),
            ("Write amplification", bytes as f64 / 1e6 / (state_mb / 100.0)),
        ])
    })?;
    let peak_mb = memory_mb(&system.pids()?, "VmHWM")?;
    bench.add(case, HOLDFAST, vec![("Peak memory, MB", peak_mb)])
}
