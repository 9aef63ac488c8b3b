//! What every benchmark runs in: the binary to measure, a directory, and the loop of rounds.

use crate::report::view;
use crate::run::{Run, Version};
use anyhow::{Context, Result, bail, ensure};
use clap::builder::RangedU64ValueParser;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::ScopedJoinHandle;
use tempfile::TempDir;

/// The name of the measured binary among the systems.
pub const HOLDFAST: &str = "Holdfast";

/// What one system's turn has measured: each sample with the name of its measure.
pub type Readings = Vec<(&'static str, f64)>;

#[derive(clap::Args)]
#[command(next_help_heading = "Options of every benchmark")]
pub struct CommonArgs {
    /// The binary to measure [default: the `holdfast` beside this program]
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// The build profile to record for a binary that is not in a folder `release` or `dist`
    #[arg(long, global = true, default_value = "unknown")]
    profile: String,
    /// Rounds of each case
    #[arg(long, global = true, default_value_t = 3, value_parser = positive())]
    rounds: usize,
    /// The directory for input, state and logs; it chooses the disk
    #[arg(long, global = true, default_value = "target/bench")]
    work: PathBuf,
    /// Store the run in this JSON file, such as docs/data/nexmark.json
    #[arg(long, global = true, value_name = "FILE")]
    store: Option<PathBuf>,
}

/// Parses a count of at least one.
pub fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

/// Runs a command to its end, and returns its standard output. Fails if the command does.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    ensure!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    Ok(text)
}

/// Waits for threads, and returns their results.
pub fn join<T>(threads: Vec<ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    let joined = threads.into_iter().map(ScopedJoinHandle::join);
    joined
        .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        .collect()
}

/// The indexes of the system and of the round for each turn. The systems take turns at going first.
pub fn turns(rounds: usize, systems: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..rounds).flat_map(move |round| (0..systems).map(move |place| ((round + place) % systems, round)))
}

/// A benchmark in progress.
pub struct Bench {
    pub run: Run,
    /// `--rounds`.
    pub rounds: usize,
    /// The directory for what later runs use again.
    pub work: PathBuf,
    scratch: TempDir,
    args: CommonArgs,
}

impl Bench {
    fn new(args: CommonArgs) -> Result<Self> {
        let work = holdfast_local::launcher::create_dir(&args.work).context("invalid --work")?;
        Ok(Self {
            run: Run::begin()?,
            rounds: args.rounds,
            scratch: TempDir::with_prefix_in("run-", &work)?,
            work,
            args,
        })
    }

    /// Runs a benchmark of a binary. `HOLDFAST_BIN` is ignored, because it usually names the test binary.
    pub fn measure<A>(
        common: CommonArgs,
        args: &A,
        benchmark: fn(&mut Self, &A) -> Result<()>,
    ) -> Result<()> {
        let beside = std::env::current_exe()?.with_file_name("holdfast");
        let binary = common.binary.clone().unwrap_or(beside);
        let mut bench = Self::new(common)?;
        test_kit::binary::choose(bench.add_binary(HOLDFAST, &binary)?);
        bench.record(|bench| benchmark(bench, args))
    }

    /// Runs a benchmark, and prints and stores its results. After a failure they stay in the run's directory, with the logs.
    fn record(mut self, benchmark: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let outcome = benchmark(&mut self);
        println!("{}", view::everything(&self.run));
        let store = || self.args.store.iter().try_for_each(|path| self.run.write(path));
        if let Err(error) = outcome.and_then(|()| store()) {
            let kept = self.scratch.keep();
            self.run.write(&kept.join("run.json"))?;
            return Err(error.context(format!("the run has failed; see {}", kept.display())));
        }
        Ok(())
    }

    /// Records the version of a Holdfast binary, and returns its absolute path.
    pub fn add_binary(&mut self, name: &str, path: &Path) -> Result<PathBuf> {
        let missing = || {
            format!(
                "there is no binary at {}: build it, or name another",
                path.display()
            )
        };
        let path = path.canonicalize().with_context(missing)?;
        let line = output_of(Command::new(&path).arg("version"))?;
        let words: Vec<&str> = line.split([' ', ',', ')']).collect();
        let ["holdfast", version, rest @ ..] = &words[..] else {
            bail!("{} is not Holdfast: its version is '{line}'", path.display());
        };
        let is_test_binary = rest.contains(&"inject");
        ensure!(
            !is_test_binary || name != HOLDFAST || self.args.binary.is_some(),
            "{} is a test binary: run `cargo build --release`, or name it with --binary",
            path.display()
        );
        let profile = match path.parent().and_then(|folder| folder.file_name()?.to_str()) {
            _ if is_test_binary => "test",
            Some(folder @ ("release" | "dist")) => folder,
            _ => &self.args.profile,
        };
        self.run.add_version(Version {
            name: name.to_owned(),
            version: (*version).to_owned(),
            commit: rest.get(1).map(|commit| (*commit).to_owned()),
            profile: Some(profile.to_owned()),
        });
        Ok(path)
    }

    /// A new directory, which is removed when the run has succeeded.
    pub fn directory(&self, name: &str) -> Result<PathBuf> {
        Ok(TempDir::with_prefix_in(format!("{name}-"), &self.scratch)?.keep())
    }

    /// Fetches jars from Maven Central unless an earlier run has, and returns their folder.
    pub fn jars(&self, name: &str, artifacts: &[String]) -> Result<PathBuf> {
        let dir = self.work.join(name);
        let mut fetch = Command::new(test_kit::binary::workspace().join(".ci/jars"));
        output_of(fetch.arg(&dir).args(artifacts))?;
        Ok(dir.join("libs"))
    }

    /// Measures a case in `--rounds` rounds. `turn` gets the index of the system. The systems take turns at going first.
    pub fn in_turns(
        &mut self,
        case: &str,
        systems: &[&str],
        mut turn: impl FnMut(usize) -> Result<Readings>,
    ) -> Result<()> {
        self.repeat(self.rounds, case, systems, &mut |system, _| turn(system))
    }

    /// The loop of rounds. `turn` gets the indexes of the system and of the round.
    pub fn repeat(
        &mut self,
        rounds: usize,
        case: &str,
        systems: &[&str],
        turn: &mut dyn FnMut(usize, usize) -> Result<Readings>,
    ) -> Result<()> {
        for (index, round) in turns(rounds, systems.len()) {
            let system = systems[index];
            let readings = turn(index, round).with_context(|| format!("{case} on {system}"))?;
            self.add(case, system, readings)?;
        }
        Ok(())
    }

    /// Adds the readings of one turn.
    pub fn add(&mut self, case: &str, system: &str, readings: Readings) -> Result<()> {
        eprintln!("{case} on {system}: {readings:.2?}");
        for (measure, sample) in readings {
            ensure!(
                sample.is_finite(),
                "'{measure}' of {case} on {system} is {sample}"
            );
            self.run.add(case, system, measure, sample);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systems_take_turns_at_going_first_and_a_failed_run_is_not_stored() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let stored = dir.path().join("stored.json");
        let mut bench = Bench::new(CommonArgs {
            binary: None,
            profile: String::new(),
            rounds: 3,
            work: dir.path().to_owned(),
            store: Some(stored.clone()),
        })?;
        let mut turns = 0.0;
        bench.in_turns("q", &["A", "B"], |_| {
            turns += 1.0;
            Ok(vec![("Turn", turns)])
        })?;
        assert_eq!(bench.run.samples("q", "A", "Turn"), [1.0, 4.0, 5.0]);
        assert_eq!(bench.run.samples("q", "B", "Turn"), [2.0, 3.0, 6.0]);
        let outcome = bench.record(|bench| bench.add("q", "A", vec![("Rate", f64::INFINITY)]));
        assert!(outcome.is_err() && !stored.exists());
        Ok(())
    }
}
