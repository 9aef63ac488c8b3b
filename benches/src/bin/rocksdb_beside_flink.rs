//! Holdfast and Flink on RocksDB with state of ten times their memory: rows per CPU-second with uniform and with skewed keys.
//! docs/internals/benchmarks.md has the method.
//!
//! `cargo run --release -p benches --bin rocksdb-beside-flink -- --binary PATH [--state-mb N] [--alone]`

use anyhow::{Context, Result, ensure};
use benches::output::{Machine, spread};
use benches::stateful::notes::{KEY_BYTES, Keys, Notes, script};
use benches::systems::args::SystemArgs;
use benches::systems::{Setup, System};
use clap::{Parser, value_parser};
use serde::Serialize;
use serde_json::Value;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use test_kit::process::cpu_time;
use test_kit::wait::LATER;

/// Longest phase.
const PHASE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Large state on RocksDB, beside Flink.
#[derive(Debug, Parser)]
struct Args {
    /// The size of the state. Both systems get a tenth of it as managed memory.
    #[arg(long, default_value_t = 10_240, value_parser = value_parser!(u64).range(100..))]
    state_mb: u64,
    /// Rounds. In each, an eighth as many rows as there are keys come with uniform keys, and again with skewed ones.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// The interval of checkpoints.
    #[arg(long, default_value_t = 10_000)]
    checkpoint_ms: u64,
    #[command(flatten)]
    systems: SystemArgs,
}

/// Some files of input.
#[derive(Debug, Serialize)]
struct Phase {
    keys: Keys,
    rows: u64,
    #[serde(skip)]
    files: Vec<PathBuf>,
}

#[derive(Debug, Serialize)]
struct Measured {
    system: String,
    /// For each phase.
    cpu_seconds: Vec<f64>,
    peak_resident_bytes: u64,
    checkpoint_bytes: u64,
}

#[derive(Debug, Serialize)]
struct Report {
    machine: Machine,
    managed_mb: u64,
    phases: Vec<Phase>,
    systems: Vec<Measured>,
}

fn peak_resident_bytes(pid: i32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kb = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    Ok(kb.context("the process has no VmHWM")? << 10)
}

/// Waits until the aggregate has read `rows` rows, and a checkpoint that began afterwards is complete.
fn wait_for_rows(get: &dyn Fn(&str) -> Result<Value>, rows: u64) -> Result<()> {
    let (start, mut awaited_checkpoints) = (Instant::now(), None);
    loop {
        // Answers take processor time from the job.
        std::thread::sleep(Duration::from_secs(1));
        let job = get("")?;
        let is_alive = !matches!(job["state"].as_str(), Some("FAILED" | "CANCELED"));
        ensure!(is_alive, "the job has failed: {}", get("/exceptions")?);
        ensure!(
            start.elapsed() < PHASE_TIMEOUT,
            "a phase does not end within {PHASE_TIMEOUT:?}"
        );
        let aggregate = job["vertices"].as_array().and_then(|vertices| vertices.last());
        let read = aggregate.and_then(|vertex| vertex["metrics"]["read-records"].as_u64());
        ensure!(read <= Some(rows), "the job has read {read:?} of {rows} rows");
        if read == Some(rows) {
            let checkpoints = get("/checkpoints")?;
            let count = |name: &str| checkpoints["counts"][name].as_u64().unwrap_or(0);
            if count("completed")
                > *awaited_checkpoints.get_or_insert(count("completed") + count("in_progress"))
            {
                return Ok(());
            }
        }
    }
}

fn measure(system: &mut dyn System, phases: &[Phase], work: &Path) -> Result<Measured> {
    let (name, pid) = (system.name().to_owned(), system.worker_pid());
    eprintln!("{name} runs its tasks in process {pid}");
    let watched = tempfile::Builder::new().prefix("watched-").tempdir_in(work)?;
    let script = script(watched.path(), system.is_flink());
    let id = system.submit(&script)?;
    let get = |route: &str| system.get_job(&id, route, LATER);
    let (mut rows, mut cpu_seconds) = (0, Vec::new());
    for phase in phases {
        let before = cpu_time(pid)?;
        for file in &phase.files {
            std::fs::hard_link(
                file,
                watched.path().join(file.file_name().context("a file's name")?),
            )?;
        }
        rows += phase.rows;
        wait_for_rows(&get, rows).with_context(|| name.clone())?;
        let seconds = cpu_time(pid)?.saturating_sub(before).as_secs_f64();
        eprintln!(
            "{name}: {} rows, {:?} keys, {seconds:.1} CPU-seconds",
            phase.rows, phase.keys
        );
        cpu_seconds.push(seconds);
    }
    let measured = Measured {
        system: name,
        cpu_seconds,
        peak_resident_bytes: peak_resident_bytes(pid)?,
        checkpoint_bytes: get("/checkpoints")?["latest"]["completed"]["state_size"]
            .as_u64()
            .unwrap_or(0),
    };
    system.cancel()?;
    Ok(measured)
}

fn table(report: &Report) -> String {
    let Report {
        machine,
        managed_mb,
        phases,
        systems,
    } = report;
    let each = |cell: &dyn Fn(&Measured) -> String| systems.iter().map(cell).collect::<Vec<_>>().join(" | ");
    let mut text = format!(
        "{} processors ({}), {managed_mb} MB of managed memory; median (least to greatest)\n\n| | {} | ratio |\n|{}",
        machine.cpus,
        machine.model,
        each(&|measured| measured.system.clone()),
        "---|".repeat(systems.len() + 2)
    );
    for (keys, name) in [
        (Keys::All, "new"),
        (Keys::Uniform, "uniform"),
        (Keys::Skewed, "skewed"),
    ] {
        let rounds = phases.iter().enumerate().filter(|(_, phase)| phase.keys == keys);
        let rates = each(&|measured| {
            let rate = |(at, phase): (usize, &Phase)| phase.rows as f64 / measured.cpu_seconds[at];
            spread(rounds.clone().map(rate), 0)
        });
        let ratio = match &systems[..] {
            [ours, theirs] => spread(
                rounds.map(|(at, _)| theirs.cpu_seconds[at] / ours.cpu_seconds[at]),
                1,
            ),
            _ => String::new(),
        };
        let _ = write!(text, "\n| {name} keys, rows per CPU-second | {rates} | {ratio} |");
    }
    let _ = write!(
        text,
        "\n| peak resident memory, MB | {} | |\n| last checkpoint, MB | {} | |",
        each(&|measured| (measured.peak_resident_bytes >> 20).to_string()),
        each(&|measured| (measured.checkpoint_bytes >> 20).to_string())
    );
    text
}

fn main() -> Result<()> {
    let args = Args::parse();
    let work = args.systems.work_directory()?;
    let setup = Setup {
        work: &work,
        checkpoint_ms: args.checkpoint_ms,
        managed_mb: args.state_mb / 10,
    };
    let input = tempfile::Builder::new().prefix("input-").tempdir_in(&work)?;
    let key_count = (args.state_mb << 20) / KEY_BYTES;
    let mut notes = Notes::new(input.path(), key_count);
    let changes = (0..args.rounds).flat_map(|_| [Keys::Uniform, Keys::Skewed]);
    let mut phases = Vec::new();
    for keys in std::iter::once(Keys::All).chain(changes) {
        let rows = if keys == Keys::All {
            key_count
        } else {
            key_count / 8
        };
        let files = notes.write(keys, rows)?;
        phases.push(Phase { keys, rows, files });
    }
    // One system after the other: each needs the page cache and the disk.
    let mut systems = vec![measure(
        &mut args.systems.start_holdfast(&setup)?,
        &phases,
        &work,
    )?];
    if !args.systems.alone {
        let mut flink = args.systems.start_flink(&setup)?;
        systems.push(measure(&mut flink, &phases, &work)?);
    }
    let report = Report {
        machine: Machine::this(),
        managed_mb: setup.managed_mb,
        phases,
        systems,
    };
    args.systems.output.print(&report, table)
}
