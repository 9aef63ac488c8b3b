//! Faults: how each case is brought about, and how it is taken back.

use super::cases;
use super::cluster::Cluster;
use super::storage;
use crate::args::DrillCase as Case;
use crate::exit::Failure;
use crate::files::{PidStamp, ProcessEntry};
use crate::links::{Cut, Links, place};
use crate::pids;
use crate::random::SystemRandom;
use holdfast_common::clock::Random;
use holdfast_rest::model::ClusterInfo;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// A fault that is ready to be brought about.
pub struct Fault {
    /// What it hits, for people.
    pub victim: String,
    act: Act,
}

enum Act {
    Signal(PidStamp, Signal),
    Cut(Cut),
    Storage(PathBuf),
}

fn pick<T>(list: &[T]) -> Option<&T> {
    let length = u64::try_from(list.len()).ok().filter(|n| *n > 0)?;
    list.get(usize::try_from(SystemRandom.next_u64() % length).ok()?)
}

/// Chooses the victim of a case's run number `number` in the cluster as `view` shows it, whose `workers` run the drill's job.
///
/// # Errors
/// If there is nobody to hurt.
pub fn choose(
    case: Case,
    number: u32,
    cluster: &Cluster,
    view: &ClusterInfo,
    workers: &BTreeSet<String>,
) -> Result<Fault, Failure> {
    let leader = view.leader.ok_or_else(|| Failure::error("there is no leader"))?;
    let signal = |entry: &ProcessEntry, signal| Fault {
        victim: format!("{} {}", entry.role, entry.id),
        act: Act::Signal(Cluster::stamp(entry), signal),
    };
    Ok(match case {
        Case::Leader => signal(&cluster.coordinator(leader)?, Signal::SIGKILL),
        Case::LeaderGraceful => signal(&cluster.coordinator(leader)?, Signal::SIGTERM),
        Case::PauseLeader => signal(&cluster.coordinator(leader)?, Signal::SIGSTOP),
        Case::Follower => {
            let others: Vec<u64> = view
                .coordinators
                .iter()
                .map(|c| c.id)
                .filter(|id| *id != leader)
                .collect();
            let id = pick(&others).ok_or_else(|| Failure::error("nobody follows"))?;
            signal(&cluster.coordinator(*id)?, Signal::SIGKILL)
        }
        Case::Worker => signal(&longest_running(cluster, workers)?, Signal::SIGKILL),
        Case::WorkerGraceful => signal(&longest_running(cluster, workers)?, Signal::SIGTERM),
        Case::WorkerSilent => signal(&longest_running(cluster, workers)?, Signal::SIGSTOP),
        Case::PartitionLeader => Fault {
            victim: format!("coordinator {leader}"),
            act: Act::Cut(Cut {
                place: format!("c{leader}"),
                other: None,
            }),
        },
        Case::Blip => {
            let other = if number.is_multiple_of(2) {
                place(&longest_running(cluster, workers)?)
            } else {
                let others: Vec<u64> = view
                    .coordinators
                    .iter()
                    .map(|c| c.id)
                    .filter(|id| *id != leader)
                    .collect();
                format!(
                    "c{}",
                    pick(&others).ok_or_else(|| Failure::error("nobody follows"))?
                )
            };
            Fault {
                victim: format!("the link between c{leader} (leader) and {other}"),
                act: Act::Cut(Cut {
                    place: format!("c{leader}"),
                    other: Some(other),
                }),
            }
        }
        Case::StorageOutage => Fault {
            victim: "snapshot storage".to_owned(),
            act: Act::Storage(cluster.storage().map_err(Failure::usage)?),
        },
        Case::All | Case::Rescale | Case::Update => {
            return Err(Failure::error(format!("'{}' is no fault", cases::name(case))));
        }
    })
}

/// The worker among them whose process has run for longest: one that was just started again is given more time before the next
/// start, and what the drill measures would be its own haste.
fn longest_running(cluster: &Cluster, workers: &BTreeSet<String>) -> Result<ProcessEntry, Failure> {
    let entries: Result<Vec<ProcessEntry>, Failure> =
        workers.iter().map(|name| cluster.worker(name)).collect();
    let oldest = entries?
        .into_iter()
        .min_by_key(|entry| Cluster::stamp(entry).started);
    oldest.ok_or_else(|| Failure::error("no worker runs the drill's job"))
}

impl Fault {
    /// Brings it about.
    ///
    /// # Errors
    /// If that fails: the run does not count.
    pub fn strike(&self, cluster: &Cluster) -> Result<(), Failure> {
        match &self.act {
            Act::Signal(stamp, signal) => {
                if !pids::alive(*stamp) {
                    return Err(Failure::error(format!("{} has gone by itself", self.victim)));
                }
                pids::send(*stamp, *signal);
                Ok(())
            }
            Act::Cut(cut) => Ok(links(cluster)?.cut(cut)?),
            Act::Storage(dir) => storage::take_away(dir),
        }
    }

    /// Takes it back; does nothing for one that cannot be.
    ///
    /// # Errors
    /// If that fails.
    pub fn heal(&self, cluster: &Cluster) -> Result<(), Failure> {
        match &self.act {
            Act::Signal(stamp, Signal::SIGSTOP) => {
                pids::send(*stamp, Signal::SIGCONT);
                Ok(())
            }
            Act::Signal(..) => Ok(()),
            Act::Cut(cut) => Ok(links(cluster)?.heal(cut)?),
            Act::Storage(dir) => storage::give_back(dir),
        }
    }
}

fn links(cluster: &Cluster) -> Result<&Links, Failure> {
    let links = cluster.links.as_ref();
    links.ok_or_else(|| Failure::error("this cluster's links cannot be cut"))
}

/// Whether a case is possible on this cluster.
///
/// # Errors
/// Why not.
pub fn possible(case: Case, cluster: &Cluster) -> Result<(), String> {
    if cases::needs_relays(case) && cluster.links.is_none() {
        return Err(format!(
            "{} cuts links, and those of this cluster cannot be cut: start it with `holdfast up --relays`, or leave --against \
             out",
            cases::name(case)
        ));
    }
    let needs_followers = matches!(case, Case::Follower | Case::Blip | Case::PartitionLeader);
    if needs_followers && cluster.rpc.len() < 2 {
        return Err(format!("{} needs more than one coordinator", cases::name(case)));
    }
    if case == Case::StorageOutage {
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
