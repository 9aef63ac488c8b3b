//! Plans on a real store. Its faults come one after the other, and kills and pauses of Holdfast's processes fall among them.

use super::generate::{self, PlanOptions};
use super::{Fault, Mode, Plan, Step, Storage};
use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use holdfast_drill::seed::Stream;
use std::ops::Range;
use std::time::Duration;

/// The lifetime of Holdfast's Kerberos tickets. Every run outlives several.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(5);

const EXPIRED: &str = "storage-expired";
const CRASH: &str = "storage-namenode-crash";
const HDFS_FAULTS: &[&str] = &["storage-failover", CRASH, "storage-safe-mode", EXPIRED];
const AZURE_FAULTS: &[&str] = &[
    "storage-errors",
    "storage-slow",
    "storage-hang",
    "storage-apply-drop",
    "storage-outage",
    EXPIRED,
];
const PROCESS_FAULTS: [&str; 6] = [
    "kill-leader",
    "kill-worker",
    "kill-workers",
    "kill-all",
    "pause-leader",
    "pause-worker",
];
/// The time that a NameNode's restart gets.
const RESTART_MS: u64 = 4_000;
/// The time that a process gets for its start.
const START_MS: u64 = 3_000;

/// A real store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PlatformStore {
    /// HDFS with two NameNodes and Kerberos.
    Hdfs,
    /// Azurite.
    Azure,
}

/// What is asked of a plan.
#[derive(Debug, Clone, Args)]
pub struct PlatformOptions {
    /// Where snapshots and output are stored.
    #[arg(long)]
    pub store: PlatformStore,
    /// Faults of the store; by default all that it has.
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// How often each of them comes in a run.
    #[arg(long, default_value_t = 1)]
    pub rounds: u32,
    /// Workloads.
    #[arg(long, value_delimiter = ',', default_value = "eos,catalogue")]
    pub workloads: Vec<String>,
}

impl PlatformOptions {
    /// The faults of the store that are asked for.
    ///
    /// # Errors
    /// For a name that the store does not have.
    pub fn store_faults(&self) -> Result<Vec<&'static str>> {
        let all = match self.store {
            PlatformStore::Hdfs => HDFS_FAULTS,
            PlatformStore::Azure => AZURE_FAULTS,
        };
        if self.faults.is_empty() {
            return Ok(all.to_vec());
        }
        let find = |name: &String| {
            let known = all.iter().copied().find(|known| *known == name.as_str());
            known.with_context(|| format!("unknown fault '{name}'; this store has {all:?}"))
        };
        self.faults.iter().map(find).collect()
    }
}

/// The time before a fault is in place. On HDFS the tickets must end first, and then the connections that they have opened.
fn install_ms(store: PlatformStore, name: &str) -> u64 {
    match (store, name) {
        (PlatformStore::Hdfs, CRASH) => RESTART_MS,
        (PlatformStore::Hdfs, EXPIRED) => TICKET_LIFETIME.as_secs() * 1000 + RESTART_MS,
        _ => 0,
    }
}

/// Draws a plan.
///
/// # Errors
/// As [`PlatformOptions::store_faults`].
pub fn draw(seed: u64, options: &PlatformOptions) -> Result<Plan> {
    let mut random = Stream::new(seed, "platform");
    let mut names = options.store_faults()?;
    let mut steps = Vec::new();
    let mut without_login: Vec<Range<u64>> = Vec::new();
    let mut at_ms = START_MS;
    for _ in 0..options.rounds {
        random.shuffle(&mut names);
        for &name in &names {
            let length_ms = random.between(2_000, 4_000);
            let (fault, for_ms) = generate::storage(name, &mut random, length_ms);
            let end_ms = at_ms + install_ms(options.store, name) + for_ms;
            if name == EXPIRED {
                without_login.push(at_ms..end_ms);
            }
            steps.push(Step {
                id: 0,
                name: name.to_owned(),
                at_ms,
                for_ms,
                fault,
            });
            at_ms = end_ms + random.between(2_000, 4_000);
        }
    }
    let of_processes = PlanOptions {
        faults: PROCESS_FAULTS.to_vec(),
        swarm: false,
        workloads: options.workloads.clone(),
        fault_phase_ms: at_ms,
        mode: Mode::Loopback,
        object_storage: false,
    };
    let mut plan = generate::draw_with_profile(seed, &of_processes, Some("standard"));
    // Only every third one, so that the store's faults meet running jobs. A process may refuse to start without a login.
    let kept = plan.steps.drain(..).step_by(3).filter(|step| {
        let restarts = step.at_ms..step.at_ms + step.for_ms + START_MS;
        let overlaps = |span: &Range<u64>| span.start < restarts.end && restarts.start < span.end;
        !matches!(step.fault, Fault::Kill { .. }) || !without_login.iter().any(overlaps)
    });
    steps.extend(kept);
    steps.sort_by_key(|step| step.at_ms);
    for (id, step) in (1..).zip(&mut steps) {
        step.id = id;
    }
    plan.steps = steps;
    plan.swarm.storage = match options.store {
        PlatformStore::Hdfs => Storage::Hdfs,
        PlatformStore::Azure => Storage::Azure,
    };
    plan.swarm.sinks = plan.swarm.storage;
    plan.swarm.checkpoint_ms = 500;
    plan.swarm.heartbeat_timeout_ms = 2_000;
    // State then lies in objects of its own, which a restore must read.
    plan.swarm.inline_threshold_kb = Some(0);
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_of_a_store_comes_in_each_round_and_alone() -> Result<()> {
        for (store, names) in [
            (PlatformStore::Hdfs, HDFS_FAULTS),
            (PlatformStore::Azure, AZURE_FAULTS),
        ] {
            let mut options = PlatformOptions {
                store,
                faults: Vec::new(),
                rounds: 2,
                workloads: vec!["eos".to_owned()],
            };
            for seed in 0..50 {
                let plan = draw(seed, &options)?;
                let is_of_store = |step: &&Step| matches!(step.fault, Fault::Storage { .. });
                let of_store = Vec::from_iter(plan.steps.iter().filter(is_of_store));
                for name in names {
                    assert_eq!(of_store.iter().filter(|step| step.name == *name).count(), 2);
                }
                let mut free_ms = 0;
                for step in of_store {
                    assert!(step.at_ms > free_ms, "{step:?}");
                    free_ms = step.at_ms + install_ms(store, &step.name) + step.for_ms;
                }
                assert!(free_ms < plan.fault_phase_ms);
            }
            options.faults = vec!["storage-late-list".to_owned()];
            assert!(draw(1, &options).is_err());
        }
        Ok(())
    }
}
