//! What failure detection costs while nothing fails: false alarms on a busy machine, and CPU time on an idle one.

use crate::hogs;
use crate::rounds::Bench;
use crate::system::{Contender, Engine, Job, Setup, System, names};
use crate::usage::MachineTime;
use crate::watch::Watch;
use anyhow::{Context, Result, bail};
use holdfast_drill::rows::SPLITS;
use holdfast_local::time::Timebase;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A new cluster has enabled its features and finished its other first tasks after this time.
pub const SETTLED: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub struct MovesArgs {
    /// Length of a round
    #[arg(long, default_value_t = 1200, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Threads that compute without a pause; as many more write and sync on the cluster's disk. 0 is for a run beside a compiler
    #[arg(long, default_value_t = 3)]
    hogs: usize,
    /// Also measure this Holdfast binary, at the same time
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
}

#[derive(clap::Args)]
pub struct IdleArgs {
    /// Length of a turn
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Compare with this Holdfast binary
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
}

/// Three coordinators and three workers, with default settings.
pub fn default_cluster() -> Setup {
    Setup {
        followers: 2,
        workers: 3,
        slots: 2,
        ..Setup::default()
    }
}

/// A job with little state, for which the cluster has free slots. So every suspicion of one of its workers moves it.
fn script(committed: &Path) -> String {
    format!(
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000', \
         'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '4000000000'); \
         CREATE TABLE committed (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'); \
         CREATE TABLE counts (k BIGINT, c BIGINT) WITH ('connector' = 'blackhole'); \
         EXECUTE STATEMENT SET BEGIN INSERT INTO committed SELECT n FROM numbers; \
         INSERT INTO counts SELECT MOD(n, 1000), COUNT(*) FROM numbers GROUP BY MOD(n, 1000); END;",
        committed.display()
    )
}

fn attempt(job: &Job) -> Result<u64> {
    job.get("")?["attempt"].as_u64().context("the job has no attempt")
}

fn raft_term(system: &System) -> Result<u64> {
    let Engine::Holdfast(cluster) = &system.engine else {
        bail!("only Holdfast has a Raft term");
    };
    cluster.view()?["term"]
        .as_u64()
        .context("the cluster has no term")
}

/// A cluster with the job of [`script`].
struct WatchedCluster {
    watch: Watch,
    job: Job,
    system: System,
}

impl WatchedCluster {
    fn start(bench: &mut Bench, contender: Contender) -> Result<Self> {
        let mut system = System::start(bench, contender, &default_cluster())?;
        let committed = bench.directory("output")?;
        let job = system.submit(&script(&committed))?;
        let watch = Watch::start(Vec::new(), committed, SPLITS, Timebase::new());
        job.wait_checkpoint()?;
        Ok(Self { watch, job, system })
    }

    fn attempt_and_term(&self) -> Result<(u64, u64)> {
        Ok((attempt(&self.job)?, raft_term(&self.system)?))
    }
}

/// Counts the elections, and the new attempts of a job. No process fails, so each of them is needless.
pub fn measure_moves(bench: &mut Bench, args: &MovesArgs) -> Result<()> {
    let mut clusters = Vec::new();
    for contender in Contender::binaries(args.baseline.as_deref()) {
        clusters.push(WatchedCluster::start(bench, contender)?);
    }
    hogs::beside(args.hogs, &bench.directory("hogs")?, || {
        for _ in 0..bench.rounds {
            let before = clusters.iter().map(WatchedCluster::attempt_and_term);
            let before = before.collect::<Result<Vec<_>>>()?;
            let machine = MachineTime::now()?;
            sleep(Duration::from_secs(args.seconds));
            let busy_percent = machine.busy_percent_since()?;
            for (cluster, (attempt_before, term_before)) in clusters.iter().zip(before) {
                let (attempt, term) = cluster.attempt_and_term()?;
                let readings = vec![
                    ("Needless moves", (attempt - attempt_before) as f64),
                    ("Elections", (term - term_before) as f64),
                    ("Length, s", args.seconds as f64),
                    ("Processors busy, %", busy_percent),
                ];
                bench.add("Busy machine", cluster.system.name, readings)?;
            }
        }
        Ok(())
    })?;
    for cluster in &clusters {
        cluster.job.wait_checkpoint()?;
        cluster.watch.wait_exactly_once()?;
    }
    Ok(())
}

/// The CPU time of all coordinators and workers of a cluster without jobs.
pub fn measure_idle(bench: &mut Bench, args: &IdleArgs) -> Result<()> {
    let mut systems = Vec::new();
    for contender in Contender::binaries(args.baseline.as_deref()) {
        systems.push(System::start(bench, contender, &default_cluster())?);
    }
    sleep(SETTLED);
    bench.in_turns("Idle cluster", &names(&systems), |at| {
        let before = systems[at].cluster_cpu_seconds()?;
        let start = Instant::now();
        sleep(Duration::from_secs(args.seconds));
        let used = systems[at].cluster_cpu_seconds()? - before;
        Ok(vec![("Milli-CPUs", 1e3 * used / start.elapsed().as_secs_f64())])
    })
}
