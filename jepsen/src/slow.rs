//! `jepsen slow`: runs under [slow faults](crate::plan::slow), and their sums.

use crate::check::operations::counted_faults;
use crate::check::slow::{BLOCKED, JUDGED, LONGEST};
use crate::cli::{Total, print_outcome};
use crate::history::Verdict;
use crate::plan::Mode;
use crate::plan::slow::{self, SlowOptions};
use crate::runner::{Outcome, Runner};
use anyhow::{Result, ensure};
use clap::Args;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

const ALL_FAULTS: &str = "all faults";

#[derive(Args)]
pub(crate) struct Campaign {
    /// The first run's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs; with --until-faults at most so many.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Starts no further run once so many faults have taken effect in valid runs.
    #[arg(long)]
    until_faults: Option<u64>,
    #[command(flatten)]
    options: SlowOptions,
}

impl Campaign {
    pub(crate) fn run(&self, runner: &Runner) -> Result<Total> {
        ensure!(
            runner.preflight.mode() == Mode::Isolated,
            "slow faults need network namespaces and disk images, hence root"
        );
        let (mut total, mut sums) = (Total::default(), BTreeMap::new());
        for n in 0..self.runs {
            let faults = sums.get(ALL_FAULTS).copied().unwrap_or(0);
            let enough = self.until_faults.is_some_and(|wanted| faults >= wanted);
            if enough || runner.interrupted.load(Ordering::SeqCst) {
                break;
            }
            let outcome = runner.run(&slow::draw(self.seed.wrapping_add(n), &self.options)?)?;
            print_outcome(&outcome);
            total.add(&outcome);
            if outcome.info.verdict == Verdict::Valid {
                add(&mut sums, &outcome);
            }
        }
        println!("with an effect, in valid runs");
        for (name, count) in sums {
            println!("{name:44}{count:8}");
        }
        Ok(total)
    }
}

fn add(sums: &mut BTreeMap<String, u64>, outcome: &Outcome) {
    let mut count = |name: String, n: u64| *sums.entry(name).or_default() += n;
    for band in counted_faults(&outcome.history) {
        count(ALL_FAULTS.to_owned(), 1);
        count(format!("fault: {}", slow::split(&band.name).0), 1);
    }
    for block in outcome.history.iter().filter(|e| e.f == BLOCKED) {
        count(
            format!("workers blocked: {}", block.text("kind").unwrap_or_default()),
            1,
        );
    }
    for finding in &outcome.findings {
        if let Some(judged) = finding.counts.get(JUDGED) {
            *sums.entry(format!("{}: {JUDGED}", finding.checker)).or_default() += judged;
        }
        if let Some(longest) = finding.counts.get(LONGEST) {
            let known = sums.entry(format!("{}: {LONGEST}", finding.checker)).or_default();
            *known = (*known).max(*longest);
        }
    }
}
