//! From the faults of an interval to the longest time without progress that they excuse.

use crate::plan::Fault;
use std::collections::{BTreeMap, BTreeSet};

/// For a write on fast machines: leadership leaves a faulty coordinator, and a client finds the new leader.
const WRITE_MS: u64 = 10_000;
/// For a job to leave a worker without its data port or snapshot storage.
const CHECKPOINT_MS: u64 = 15_000;
/// The same for a worker whose disk hangs.
const HUNG_CHECKPOINT_MS: u64 = 30_000;
/// The same for a worker that is starved of CPU.
const STARVED_CHECKPOINT_MS: u64 = 60_000;
/// Syncs and round trips in sequence that an election and a write, or a deployment and a checkpoint, may take.
const ROUNDS: u64 = 10;
/// The one-way delay as which a lossy link or a starved process counts: TCP's shortest retransmission timeout.
const RETRANSMISSION_MS: u64 = 200;

/// What a set of faults does to a cluster, as if they all lasted together. Nodes are known by their names, `c1` or `w1`.
#[derive(Debug, Default)]
pub struct Slowness {
    coordinators: usize,
    workers: usize,
    /// Nodes that cannot do their work at any speed.
    broken: BTreeSet<String>,
    starved: BTreeSet<String>,
    sync_ms: BTreeMap<String, u64>,
    /// One for each fault of the network.
    one_way_ms: Vec<u64>,
    /// A worker's disk hangs.
    has_hung_worker: bool,
}

fn is_coordinator(node: &str) -> bool {
    node.starts_with('c')
}

impl Slowness {
    /// Of faults, each with the nodes that it meets, in a cluster of this size. A fault of an unknown effect breaks its nodes.
    #[must_use]
    pub fn of<'a, N: AsRef<str> + 'a>(
        faults: impl Iterator<Item = (&'a Fault, &'a [N])>,
        coordinators: usize,
        workers: usize,
    ) -> Self {
        let mut slowness = Self {
            coordinators,
            workers,
            ..Self::default()
        };
        for (fault, nodes) in faults {
            slowness.add(fault, nodes.iter().map(|node| node.as_ref().to_owned()).collect());
        }
        slowness.one_way_ms.sort_unstable();
        slowness
    }

    fn add(&mut self, fault: &Fault, nodes: Vec<String>) {
        match *fault {
            Fault::SlowSyncs {
                delay_ms: Some(delay_ms),
                ..
            } => {
                for node in nodes {
                    let known = self.sync_ms.entry(node).or_default();
                    *known = delay_ms.max(*known);
                }
            }
            Fault::SlowSyncs { .. } | Fault::DiskStall { .. } => {
                self.has_hung_worker |= !nodes.iter().all(|node| is_coordinator(node));
                self.broken.extend(nodes);
            }
            Fault::Packets {
                delay_ms,
                jitter_ms,
                loss,
                ..
            } => {
                let resent_ms = if loss > 0 { RETRANSMISSION_MS } else { 0 };
                self.one_way_ms.push(u64::from(delay_ms + jitter_ms) + resent_ms);
            }
            Fault::Cpu { .. } => {
                if nodes.iter().any(|node| is_coordinator(node)) {
                    self.one_way_ms.push(RETRANSMISSION_MS);
                }
                self.starved.extend(nodes);
            }
            _ => self.broken.extend(nodes),
        }
    }

    /// A link has two ends, each of which may have a fault.
    fn round_trip_ms(&self) -> u64 {
        2 * self.one_way_ms.iter().rev().take(2).sum::<u64>()
    }

    /// The sync time of the fastest majority; `None` if no majority works.
    fn quorum_sync_ms(&self) -> Option<u64> {
        let working = (1..=self.coordinators).map(|number| format!("c{number}"));
        let working = working.filter(|node| !self.broken.contains(node));
        let mut syncs: Vec<u64> = working
            .map(|node| self.sync_ms.get(&node).copied().unwrap_or(0))
            .collect();
        syncs.sort_unstable();
        syncs.get(self.coordinators / 2).copied()
    }

    /// The longest time without a served write; `None` if no majority can talk.
    #[must_use]
    pub fn writes_bound_ms(&self) -> Option<u64> {
        Some(WRITE_MS + ROUNDS * (self.quorum_sync_ms()? + self.round_trip_ms()))
    }

    /// The longest time without a completed checkpoint; `None` without a majority or without enough healthy workers. The leader
    /// blocks at most a third of them.
    #[must_use]
    pub fn jobs_bound_ms(&self) -> Option<u64> {
        let broken_workers = self.broken.iter().filter(|node| !is_coordinator(node)).count();
        if broken_workers > self.workers / 3 {
            return None;
        }
        let of_workers = self.sync_ms.iter().filter(|(node, _)| !is_coordinator(node));
        let worker_sync_ms = of_workers.map(|(_, ms)| *ms).max().unwrap_or(0);
        let round_ms = self.quorum_sync_ms()? + worker_sync_ms + self.round_trip_ms();
        let is_starved = self.starved.iter().any(|node| !is_coordinator(node));
        let base_ms = if is_starved {
            STARVED_CHECKPOINT_MS
        } else if self.has_hung_worker {
            HUNG_CHECKPOINT_MS
        } else {
            CHECKPOINT_MS
        };
        // A new leader collects the evidence against a worker anew.
        let may_change_leader = self
            .broken
            .iter()
            .chain(self.sync_ms.keys())
            .any(|node| is_coordinator(node));
        let change_ms = if broken_workers > 0 && may_change_leader {
            WRITE_MS
        } else {
            0
        };
        Some(base_ms + change_ms + ROUNDS * round_ms)
    }
}
