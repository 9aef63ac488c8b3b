//! `jepsen administer`: one run with an [administrator](crate::plan::administration) for each server and seed.

use crate::check::administrator::checkers;
use crate::cli::{Total, print_outcome};
use crate::history::Verdict;
use crate::plan::administration::{self, ServerKind};
use crate::runner::Runner;
use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use std::sync::atomic::Ordering;

#[derive(Args)]
pub(crate) struct Campaign {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// The servers. They need PG18_PREFIX, HOLDFAST_MYSQL, the package mariadb-server, and ICEBERG_LIBS.
    #[arg(long, value_delimiter = ',', default_value = "postgres,mysql,mariadb,iceberg")]
    servers: Vec<ServerKind>,
    /// The administrator's operations in each run.
    #[arg(long, default_value_t = 500)]
    operations: usize,
    /// Operations to leave out, by name.
    #[arg(long, value_delimiter = ',')]
    except: Vec<String>,
}

impl Campaign {
    pub(crate) fn run(&self, runner: &Runner) -> Result<Total> {
        let known = ServerKind::value_variants().iter();
        let known: Vec<&str> = known
            .flat_map(|server| [server.minor_operations(), server.major_operations()].concat())
            .collect();
        for name in &self.except {
            ensure!(
                known.contains(&name.as_str()),
                "unknown operation '{name}'; see jepsen/src/plan/administration.rs"
            );
        }
        let mut total = Total::default();
        for seed in (0..self.runs).map(|n| self.seed.wrapping_add(n)) {
            for server in &self.servers {
                if runner.interrupted.load(Ordering::SeqCst) {
                    return Ok(total);
                }
                println!("{server:?}, seed {seed}, {} operations", self.operations);
                let outcome = runner.run(&administration::draw(
                    seed,
                    *server,
                    self.operations,
                    &self.except,
                ))?;
                print_outcome(&outcome);
                for finding in outcome.findings.iter().filter(|f| f.verdict == Verdict::Valid) {
                    if checkers().iter().any(|checker| checker.name() == finding.checker) {
                        println!("  valid {}: {}", finding.checker, finding.summary);
                    }
                }
                total.add(&outcome);
            }
        }
        Ok(total)
    }
}
