//! Chooses, injects and heals the fault of each case.

use crate::cases::{self, DrillCase};
use crate::cluster::DrillCluster;
use crate::{DrillError, UnsupportedCase, storage};
use holdfast_common::clock::Random;
use holdfast_local::files::{ProcessEntry, ProcessIdentity};
use holdfast_local::links::{ClusterLinks, LinkCut, link_end};
use holdfast_local::pids;
use holdfast_local::random::SystemRandom;
use holdfast_rest::model::ClusterInfo;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// A fault that is ready to be injected.
pub struct PreparedFault {
    /// What it hits, for display.
    pub victim: String,
    action: FaultAction,
}

enum FaultAction {
    Signal(ProcessIdentity, Signal),
    Cut(LinkCut),
    Storage(PathBuf),
}

fn no_victim(victim: &str) -> DrillError {
    let victim = victim.to_owned();
    DrillError::NoVictim { victim }
}

fn random_follower(view: &ClusterInfo, leader: u64) -> Result<u64, DrillError> {
    let followers: Vec<u64> = view
        .coordinators
        .iter()
        .map(|c| c.id)
        .filter(|id| *id != leader)
        .collect();
    pick(&followers).copied().ok_or_else(|| no_victim("a follower"))
}

fn pick<T>(list: &[T]) -> Option<&T> {
    let length = u64::try_from(list.len()).ok().filter(|n| *n > 0)?;
    list.get(usize::try_from(SystemRandom.next_u64() % length).ok()?)
}

/// Chooses the victim of a case's run number `number` in the cluster as `view` shows it, whose `workers` run the drill's job.
///
/// # Errors
/// If there is no suitable victim.
pub fn choose(
    case: DrillCase,
    number: u32,
    cluster: &DrillCluster,
    view: &ClusterInfo,
    workers: &BTreeSet<String>,
) -> Result<PreparedFault, DrillError> {
    let leader = view.leader.ok_or_else(|| no_victim("a leader"))?;
    let signal = |entry: &ProcessEntry, signal| PreparedFault {
        victim: format!("{} {}", entry.role, entry.id),
        action: FaultAction::Signal(pids::identify(entry.pid), signal),
    };
    Ok(match case {
        DrillCase::Leader => signal(&cluster.coordinator(leader)?, Signal::SIGKILL),
        DrillCase::LeaderGraceful => signal(&cluster.coordinator(leader)?, Signal::SIGTERM),
        DrillCase::PauseLeader => signal(&cluster.coordinator(leader)?, Signal::SIGSTOP),
        DrillCase::Follower => signal(
            &cluster.coordinator(random_follower(view, leader)?)?,
            Signal::SIGKILL,
        ),
        DrillCase::Worker => signal(&longest_running(cluster, workers)?, Signal::SIGKILL),
        DrillCase::WorkerGraceful => signal(&longest_running(cluster, workers)?, Signal::SIGTERM),
        DrillCase::WorkerSilent => signal(&longest_running(cluster, workers)?, Signal::SIGSTOP),
        DrillCase::PartitionLeader => PreparedFault {
            victim: format!("coordinator {leader}"),
            action: FaultAction::Cut(LinkCut {
                end: format!("c{leader}"),
                other: None,
            }),
        },
        DrillCase::Blip => {
            let other = if number.is_multiple_of(2) {
                link_end(&longest_running(cluster, workers)?)
            } else {
                format!("c{}", random_follower(view, leader)?)
            };
            PreparedFault {
                victim: format!("the link between c{leader} (leader) and {other}"),
                action: FaultAction::Cut(LinkCut {
                    end: format!("c{leader}"),
                    other: Some(other),
                }),
            }
        }
        DrillCase::StorageOutage => PreparedFault {
            victim: "snapshot storage".to_owned(),
            action: FaultAction::Storage(cluster.storage()?),
        },
        DrillCase::All | DrillCase::Rescale | DrillCase::Update => {
            return Err(DrillError::NotAFault(cases::name(case)));
        }
    })
}

/// The worker among them whose process has run for longest: one that was just started again is given more time before the next
/// start, and what the drill measures would be its own haste.
fn longest_running(cluster: &DrillCluster, workers: &BTreeSet<String>) -> Result<ProcessEntry, DrillError> {
    let entries: Result<Vec<ProcessEntry>, DrillError> =
        workers.iter().map(|name| cluster.worker(name)).collect();
    let oldest = entries?
        .into_iter()
        .min_by_key(|entry| pids::identify(entry.pid).started);
    oldest.ok_or_else(|| no_victim("a worker with the drill's job"))
}

impl PreparedFault {
    /// Injects it.
    ///
    /// # Errors
    /// If that fails: the run does not count.
    pub fn inject(&self, cluster: &DrillCluster) -> Result<(), DrillError> {
        match &self.action {
            FaultAction::Signal(identity, signal) => {
                if !pids::alive(*identity) {
                    return Err(no_victim(&self.victim));
                }
                pids::send(*identity, *signal);
                Ok(())
            }
            FaultAction::Cut(cut) => Ok(links(cluster)?.cut(cut)?),
            FaultAction::Storage(dir) => Ok(storage::move_aside(dir)?),
        }
    }

    /// Heals it. Does nothing for a killed process, which the supervisor restarts.
    ///
    /// # Errors
    /// If that fails.
    pub fn heal(&self, cluster: &DrillCluster) -> Result<(), DrillError> {
        match &self.action {
            FaultAction::Signal(identity, Signal::SIGSTOP) => {
                pids::send(*identity, Signal::SIGCONT);
                Ok(())
            }
            FaultAction::Signal(..) => Ok(()),
            FaultAction::Cut(cut) => Ok(links(cluster)?.heal(cut)?),
            FaultAction::Storage(dir) => Ok(storage::restore(dir)?),
        }
    }
}

fn links(cluster: &DrillCluster) -> Result<&ClusterLinks, DrillError> {
    let links = cluster.links.as_ref();
    Ok(links.ok_or(UnsupportedCase::NeedsRelays("this case"))?)
}

/// Whether a case is possible on this cluster.
///
/// # Errors
/// Why not.
pub fn check_supported(case: DrillCase, cluster: &DrillCluster) -> Result<(), UnsupportedCase> {
    if cases::needs_relays(case) && cluster.links.is_none() {
        return Err(UnsupportedCase::NeedsRelays(cases::name(case)));
    }
    let needs_followers = matches!(
        case,
        DrillCase::Follower | DrillCase::Blip | DrillCase::PartitionLeader
    );
    if needs_followers && cluster.rpc.len() < 2 {
        return Err(UnsupportedCase::NeedsFollower(cases::name(case)));
    }
    if case == DrillCase::StorageOutage {
        cluster.storage()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn everyone_is_picked_sooner_or_later() {
        assert_eq!(pick::<u8>(&[]), None);
        let picked: std::collections::BTreeSet<u8> =
            (0..200).filter_map(|_| pick(&[1, 2, 3]).copied()).collect();
        assert_eq!(picked.len(), 3);
    }
}
