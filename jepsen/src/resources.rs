//! `jepsen resources`: runs with [broken resources](crate::plan::resources) side by side, and the table of their times.

use crate::check::resources::{ResourceTrial, trials};
use crate::cli::{Total, print_outcome};
use crate::plan::resources::{self, ResourceOptions};
use crate::runner::Runner;
use anyhow::{Result, anyhow, ensure};
use clap::Args;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

#[derive(Args)]
pub(crate) struct Campaign {
    /// The first run's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs; with --until-faults at most so many.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Starts no further run once so many faults have taken effect.
    #[arg(long)]
    until_faults: Option<usize>,
    /// How many runs go on at the same time.
    #[arg(long, default_value_t = 1)]
    clusters: u32,
    #[command(flatten)]
    options: ResourceOptions,
}

/// What the runs have shown so far.
#[derive(Default)]
struct ResourceResults {
    started: u64,
    total: Total,
    /// The faults that took effect.
    trials: Vec<ResourceTrial>,
}

impl Campaign {
    pub(crate) fn run(&self, runner: &Runner) -> Result<Total> {
        ensure!(
            runner.shim.is_some(),
            "resources are broken by libholdfast_shim.so; build it, or set HOLDFAST_SHIM"
        );
        let results = Mutex::default();
        std::thread::scope(|scope| {
            let spawn = |_| scope.spawn(|| self.run_in_turn(runner, &results));
            let threads = Vec::from_iter((0..self.clusters).map(spawn));
            let mut ends = threads.into_iter().map(|thread| thread.join());
            ends.try_for_each(|end| end.map_err(|_| anyhow!("a run broke"))?)
        })?;
        let results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        print_table(&results.trials);
        Ok(results.total)
    }

    fn run_in_turn(&self, runner: &Runner, results: &Mutex<ResourceResults>) -> Result<()> {
        let lock = || results.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let seed = {
                let mut results = lock();
                let is_enough = self
                    .until_faults
                    .is_some_and(|wanted| results.trials.len() >= wanted);
                if is_enough || results.started == self.runs || runner.interrupted.load(Ordering::SeqCst) {
                    return Ok(());
                }
                results.started += 1;
                self.seed.wrapping_add(results.started - 1)
            };
            let outcome = runner.run(&resources::draw(seed, &self.options)?)?;
            let mut results = lock();
            print_outcome(&outcome);
            results.total.add(&outcome);
            let trials = trials(&outcome.history).into_iter();
            results
                .trials
                .extend(trials.filter(|trial| trial.held.has_effect));
        }
    }
}

fn print_table(trials: &[ResourceTrial]) {
    let mut by_name: BTreeMap<String, Vec<&ResourceTrial>> = BTreeMap::new();
    for trial in trials {
        by_name.entry(trial.held.fault.name()).or_default().push(trial);
    }
    println!(
        "faults with an effect, and their longest pauses of committed output, without the allowance for the machine"
    );
    println!("{:36} faults  kills  median s  longest s  over bound  failed", "");
    for (name, trials) in &by_name {
        print_row(name, trials);
    }
    print_row("all", &Vec::from_iter(trials));
    let bystanders: u64 = trials.iter().map(|trial| trial.bystanders).sum();
    println!("{bystanders} times a job had no reason to restart");
}

fn print_row(name: &str, trials: &[&ResourceTrial]) {
    let count = |fits: fn(&ResourceTrial) -> bool| trials.iter().filter(|trial| fits(trial)).count();
    let mut pauses_ms = Vec::from_iter(trials.iter().map(|trial| trial.pause_ms));
    pauses_ms.sort_unstable();
    let seconds = |ms: Option<&u64>| ms.map_or(0.0, |ms| *ms as f64 / 1000.0);
    println!(
        "{name:36}{:7}{:7}{:10.1}{:11.1}{:12}{:8}",
        trials.len(),
        count(|trial| trial.held.killed.is_some()),
        seconds(pauses_ms.get(pauses_ms.len() / 2)),
        seconds(pauses_ms.last()),
        count(|trial| trial.pause_ms > trial.held.bound_ms()),
        count(|trial| !trial.violations.is_empty())
    );
}
