//! How long a user waits for `holdfast run` of a tiny job, and for `holdfast down`.

use crate::detection::{SETTLED, default_cluster};
use crate::rounds::{Bench, output_of, turns};
use crate::system::{Contender, Engine, System};
use anyhow::{Result, bail};
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

const TINY_JOB: &str =
    "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '10');
    CREATE TABLE discarded (n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO discarded SELECT n FROM numbers;";

#[derive(clap::Args)]
pub struct Args {
    /// Compare with this Holdfast binary
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
}

/// Each turn has a new cluster.
pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let script = bench.directory("script")?.join("tiny.sql");
    std::fs::write(&script, TINY_JOB)?;
    let mut setup = default_cluster();
    // The product's defaults, which the launcher changes.
    "parallelism.default: 1\ntaskmanager.load-balance.mode: NONE".clone_into(&mut setup.settings);
    let contenders = Contender::binaries(args.baseline.as_deref());
    for (at, _) in turns(bench.rounds, contenders.len()) {
        let program = match &contenders[at] {
            Contender::Baseline(binary) => binary.canonicalize()?,
            _ => test_kit::binary::holdfast()?,
        };
        let system = System::start(bench, contenders[at].clone(), &setup)?;
        let Engine::Holdfast(cluster) = &system.engine else {
            bail!("only Holdfast has these commands");
        };
        let wall_ms = |words: &[&str]| {
            let mut command = Command::new(&program);
            command.args(words).arg("--dir").arg(cluster.dir());
            let start = Instant::now();
            output_of(command.env_remove("HOLDFAST_REST"))?;
            anyhow::Ok(vec![("Wall time, ms", 1e3 * start.elapsed().as_secs_f64())])
        };
        std::thread::sleep(SETTLED);
        let script = script.to_string_lossy();
        bench.add(
            "`holdfast run`, first job",
            system.name,
            wall_ms(&["run", &script])?,
        )?;
        bench.add(
            "`holdfast run`, second job",
            system.name,
            wall_ms(&["run", &script])?,
        )?;
        bench.add("`holdfast down`", system.name, wall_ms(&["down"])?)?;
    }
    Ok(())
}
