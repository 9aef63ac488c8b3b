//! What a `filesystem` table's history costs: reading many files, and restarting a sink that has written many partitions.

use crate::object_server::ObjectServer;
use crate::rounds::{Bench, Readings};
use crate::usage::{cpu_seconds, memory_mb};
use anyhow::{Context, Result, ensure};
use holdfast_common::limits::SOURCE_FILES_MAX;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::s3::Bucket;
use test_kit::scenario::busy_worker;
use test_kit::store::{Store, is_hidden};
use test_kit::wait::{self, LATER};

const AGES: [&str; 2] = ["Old", "Young"];
const CASES: [&str; 3] = ["files", "restart", "restart-minio"];
/// Between two looks at a long job, each of which takes the cluster's CPU time.
const SLOW_POLL: Duration = Duration::from_millis(250);
/// The sink's current partition gets one number in so many, which is a row for each checkpoint.
const WRITTEN_EVERY: u64 = 50;

#[derive(clap::Args)]
pub struct Args {
    /// Only these cases. `restart-minio` needs the program in `MINIO_PROGRAM`.
    #[arg(long, value_delimiter = ',', value_parser = CASES)]
    only: Vec<String>,
    /// The files of the old source. The young one has a tenth of them.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10..))]
    files: u64,
    /// The partitions of the old sink. The young one has one.
    #[arg(long, default_value_t = 8760, value_parser = clap::value_parser!(u64).range(1..))]
    partitions: u64,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let is_wanted = |case: &str| args.only.is_empty() || args.only.iter().any(|wanted| wanted == case);
    if is_wanted("files") {
        measure_files(bench, args.files)?;
    }
    if is_wanted("restart") {
        let dir = bench.directory("restart")?;
        let servers = [ObjectServer::start(&dir)?, ObjectServer::start(&dir)?];
        let sinks = Sink::old_and_young(&dir, servers.each_ref().map(ObjectServer::bucket), args)?;
        servers.iter().try_for_each(|server| server.delay(5))?;
        bench.in_turns("restart", &AGES, |age| sinks[age].restart(Some(&servers[age])))?;
        sinks.iter().try_for_each(Sink::check)?;
    }
    if is_wanted("restart-minio") {
        let buckets = [Bucket::on_minio()?, Bucket::on_minio()?];
        let sinks = Sink::old_and_young(&bench.directory("minio")?, buckets, args)?;
        bench.in_turns("restart-minio", &AGES, |age| sinks[age].restart(None))?;
        sinks.iter().try_for_each(Sink::check)?;
    }
    Ok(())
}

/// A directory of so many files with one number each. It stays for later runs, because writing it takes minutes.
fn input(bench: &Bench, files: u64) -> Result<PathBuf> {
    let dir = bench.work.join(format!("files-{files}"));
    if !dir.exists() {
        let unfinished = bench.directory("input")?;
        for number in 0..files {
            std::fs::write(
                unfinished.join(format!("part-{number:07}")),
                format!("{number}\n"),
            )?;
        }
        std::fs::rename(unfinished, &dir)?;
    }
    Ok(dir)
}

fn measure_files(bench: &mut Bench, files: u64) -> Result<()> {
    let dir = bench.directory("files")?;
    let counts = [files, files / 10];
    let inputs = [input(bench, counts[0])?, input(bench, counts[1])?];
    bench.in_turns("files", &AGES, |age| read_files(&dir, &inputs[age], counts[age]))?;
    if files == SOURCE_FILES_MAX as u64 {
        let _one_more = tempfile::NamedTempFile::with_prefix_in("part-", &inputs[0])?;
        let (cluster, id) = start_copy(&dir, &inputs[0])?;
        wait::until_true("the refusal of one more file", 5 * LATER, || {
            sleep(SLOW_POLL);
            Ok(cluster
                .exceptions(&id)?
                .to_string()
                .contains("the limit of a source table"))
        })?;
        ensure!(
            visible_lines(&cluster.out("copy"))?.is_empty(),
            "a refused table was read"
        );
    }
    Ok(())
}

fn start_copy(dir: &Path, input: &Path) -> Result<(Cluster, JobId)> {
    let cluster = Cluster::start_in(dir, "files", Options::sized(1, 1))?;
    let table = |name: &str, path: &Path| {
        let path = path.display();
        format!(
            "CREATE TABLE {name} (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'csv');"
        )
    };
    let tables = table("many", input) + &table("copied", &cluster.out("copy"));
    let id = cluster.submit(&format!("{tables} INSERT INTO copied SELECT n FROM many;"))?;
    Ok((cluster, id))
}

fn read_files(dir: &Path, input: &Path, count: u64) -> Result<Readings> {
    let (cluster, id) = start_copy(dir, input)?;
    wait::until_true("the end of the copy", 10 * LATER, || {
        sleep(SLOW_POLL);
        Ok(["FINISHED", "FAILED"].contains(&cluster.job(&id)?.state.as_str()))
    })?;
    let pids = Vec::from_iter(cluster.file()?.processes.iter().map(|process| process.pid));
    let readings = vec![
        ("CPU time, s", cpu_seconds(&pids)?),
        ("Peak memory, MB", memory_mb(&pids, "VmHWM")?),
    ];
    test_kit::oracle::check_rows(numbers(&cluster.out("copy"))?, Vec::from_iter(0..count))?;
    Ok(readings)
}

fn numbers(dir: &Path) -> Result<Vec<u64>> {
    visible_lines(dir)?.iter().map(|line| Ok(line.parse()?)).collect()
}

/// A job that has written a row to each of its partitions, and goes on in partition 0.
struct Sink {
    cluster: Cluster,
    id: JobId,
    bucket: Bucket,
    partitions: u64,
}

impl Sink {
    fn old_and_young(dir: &Path, [old, young]: [Bucket; 2], args: &Args) -> Result<[Self; 2]> {
        Ok([
            Self::start(dir, old, args.partitions)?,
            Self::start(dir, young, 1)?,
        ])
    }

    fn start(dir: &Path, bucket: Bucket, partitions: u64) -> Result<Self> {
        let cluster = Cluster::start_in(dir, "partitions", bucket.as_storage(Options::sized(1, 2)))?;
        let id = cluster.submit_running(&format!(
            "SET 'execution.checkpointing.interval' = '100 ms'; SET 'restart-strategy.exponential-delay.max-backoff' = '20 ms';
             CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '500', 'scan.splits' = '1',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '1000000000');
             CREATE TABLE hours (n BIGINT, h BIGINT) PARTITIONED BY (h)
               WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             INSERT INTO hours SELECT n, CASE WHEN n < {partitions} THEN n ELSE 0 END FROM numbers
             WHERE n < {partitions} OR MOD(n, {WRITTEN_EVERY}) = 0;",
            bucket.url("hours")
        ))?;
        wait::until_true("the last partition", 10 * LATER, || {
            sleep(SLOW_POLL);
            Ok(!bucket.list(&format!("hours/h={}/", partitions - 1))?.is_empty())
        })?;
        cluster.wait_checkpoints(&id, 10)?;
        Ok(Self {
            cluster,
            id,
            bucket,
            partitions,
        })
    }

    /// The attempts that have committed one of the recent checkpoints.
    fn committed_attempts(&self) -> Result<BTreeSet<u64>> {
        let checkpoints = self.cluster.checkpoints_json(&self.id)?;
        let history = checkpoints["history"].as_array().context("no history")?;
        let committed = history
            .iter()
            .filter(|checkpoint| checkpoint["committed"] == true);
        Ok(committed
            .filter_map(|checkpoint| checkpoint["attempt_id"].as_u64())
            .collect())
    }

    /// Kills the job's worker, and measures until the next attempt has committed a checkpoint.
    fn restart(&self, server: Option<&ObjectServer>) -> Result<Readings> {
        let victim = busy_worker(&self.cluster, &self.id)?;
        let attempt = self.committed_attempts()?.pop_last();
        let requests_before = server.map(ObjectServer::requests).transpose()?;
        let killed = self.cluster.kill_9(&victim)?;
        wait::until_true("a commit after the restart", 5 * LATER, || {
            Ok(self.committed_attempts()?.pop_last() > attempt)
        })?;
        let mut readings = vec![("Kill to commit, ms", killed.elapsed().as_secs_f64() * 1e3)];
        if let Some((server, before)) = server.zip(requests_before) {
            readings.push(("Requests meanwhile", (server.requests()? - before) as f64));
        }
        self.cluster.wait_restarted(&victim)?;
        self.cluster.wait_workers(2)?;
        self.cluster.wait_checkpoints(&self.id, 10)?;
        Ok(readings)
    }

    /// Each old partition has its file, and the current one has each of its numbers once.
    fn check(&self) -> Result<()> {
        self.cluster.cancel(&self.id)?;
        self.cluster.wait_state(&self.id, "CANCELED", LATER)?;
        let mut files = self.bucket.list("hours/")?;
        files.retain(|name| !is_hidden(name) && !name.starts_with("hours/h=0/"));
        ensure!(
            files.len() as u64 == self.partitions - 1,
            "{} partitions have {} files",
            self.partitions - 1,
            files.len()
        );
        let current = self.cluster.out("current");
        self.bucket.download("hours/h=0", &current)?;
        let found = numbers(&current)?;
        let last = *found.iter().max().context("the current partition is empty")?;
        let later = (self.partitions..=last).filter(|n| n.is_multiple_of(WRITTEN_EVERY));
        test_kit::oracle::check_rows(found, [0].into_iter().chain(later).collect())
    }
}
