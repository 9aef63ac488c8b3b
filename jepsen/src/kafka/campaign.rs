//! `jepsen kafka`: runs of the workload `kafka`, one after the other, and their sums.

use crate::check::faults::bands;
use crate::check::operations::counted_faults;
use crate::cli::{Total, print_outcome};
use crate::history::Verdict;
use crate::plan::Mode;
use crate::plan::operations::OperationArgs;
use crate::plan::rounds::{self, Density};
use crate::runner::{Outcome, Runner};
use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

#[derive(Args)]
pub(crate) struct Campaign {
    /// The first run's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Brokers of each run; the list repeats. Brokers stay from one run to the next while their number does.
    #[arg(long, value_delimiter = ',', default_value = "3", value_parser = value_parser!(u8).range(1..=5))]
    brokers: Vec<u8>,
    /// How many runs; with --until-faults at most so many.
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Starts no further run once so many faults have taken effect in valid runs.
    #[arg(long)]
    until_faults: Option<u64>,
    /// Length of a run's fault phase.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Faults of a round, on average.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u64).range(1..=50))]
    burst: u64,
    /// Only the faults whose names begin like one of these.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    #[command(flatten)]
    operations: OperationArgs,
}

impl Campaign {
    pub(crate) fn run(&self, runner: &Runner) -> Result<Total> {
        ensure!(
            runner.preflight.mode() == Mode::Isolated,
            "brokers need network namespaces, hence root; `jepsen preflight` says what is missing"
        );
        let density = Density {
            fault_phase_ms: self.seconds * 1000,
            burst: self.burst,
            only: &self.faults,
        };
        let (mut total, mut sums) = (Total::default(), Sums::default());
        for (n, brokers) in (0..).zip(self.brokers.iter().cycle().take(self.runs)) {
            let enough = self.until_faults.is_some_and(|wanted| sums.counted >= wanted);
            if enough || runner.interrupted.load(Ordering::SeqCst) {
                break;
            }
            let seed = self.seed.wrapping_add(n);
            let mut plan = rounds::draw_kafka(seed, *brokers, &density)?;
            self.operations.add_to(&mut plan);
            let outcome = runner.run(&plan)?;
            print_outcome(&outcome);
            total.add(&outcome);
            if outcome.info.verdict == Verdict::Valid {
                sums.add(&outcome);
            }
        }
        sums.print();
        Ok(total)
    }
}

/// Sums over valid runs.
#[derive(Default)]
struct Sums {
    /// By name: with effect, without, skipped.
    faults: BTreeMap<String, [u64; 3]>,
    /// See [`counted_faults`].
    counted: u64,
    counts: BTreeMap<String, u64>,
}

impl Sums {
    fn add(&mut self, outcome: &Outcome) {
        self.counted += counted_faults(&outcome.history).len() as u64;
        for band in bands(&outcome.history) {
            let column = match (band.installed(), band.effect) {
                (true, Some(true)) => 0,
                (true, _) => 1,
                (false, _) => 2,
            };
            self.faults.entry(band.name).or_default()[column] += 1;
        }
        for finding in outcome
            .findings
            .iter()
            .filter(|finding| finding.checker == "kafka")
        {
            println!(
                "  {} brokers, {}",
                outcome.info.plan.swarm.brokers, finding.summary
            );
            for (name, count) in &finding.counts {
                *self.counts.entry(name.clone()).or_default() += count;
            }
        }
    }

    fn print(&self) {
        println!("{:28} with effect  without  skipped", "in valid runs");
        for (name, [with_effect, without, skipped]) in &self.faults {
            println!("{name:28} {with_effect:11} {without:8} {skipped:8}");
        }
        println!("{:28} {:11}\n", "all faults", self.counted);
        for (name, count) in &self.counts {
            println!("{name:28} {count:11}");
        }
    }
}
