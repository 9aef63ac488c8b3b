//! Chooses, injects and heals the fault of each case, for the built-in job and for the user's.

use crate::cases::{self, DrillCase};
use crate::cluster::{DrillCluster, sync_delay_file};
use crate::partition::{self, PartitionEnds, pick};
use crate::slowdown::Slowdown;
use crate::{DrillError, UnsupportedCase, storage};
use holdfast_fixtures::{FixtureRun, FixtureSide};
use holdfast_local::files::{ProcessEntry, ProcessIdentity};
use holdfast_local::links::{ClusterLinks, LinkCut, LinkEnd, RelayNetwork, link_end};
use holdfast_local::{IoContext, pids};
use holdfast_rest::model::ClusterInfo;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

/// A starved worker is paused and runs in turn, in the period of a cgroup's CPU quota.
const STARVED_PAUSE: Duration = Duration::from_millis(90);
const STARVED_RUN: Duration = Duration::from_millis(10);
/// The id of the relays' block. A drill has one fault at a time.
const BLOCK_ID: u64 = 1;

/// A fault that is ready to be injected.
pub struct PreparedFault {
    /// What it hits, for display.
    pub victims: Vec<String>,
    /// The process that is made slow, if it is one.
    pub slow_process: Option<ProcessEntry>,
    action: FaultAction,
}

enum FaultAction {
    Signal(Vec<ProcessIdentity>, Signal),
    /// Pauses a process for most of the time.
    Starve(ProcessIdentity),
    /// Cuts links in both directions. The relays of `up --relays` can do that too.
    Cut(LinkCut),
    /// Holds the bytes of these directions.
    Block(Vec<(LinkEnd, LinkEnd)>),
    /// Separates a process from the replaced connectors of one side.
    CutTables(FixtureRun, LinkEnd, FixtureSide),
    Storage(PathBuf),
    DelaySyncs(PathBuf, Duration),
    DelayLinks(Duration),
}

/// An injected fault. It heals when dropped, so that an interrupted drill leaves no process paused or partitioned.
pub struct ActiveFault<'a> {
    fault: &'a PreparedFault,
    cluster: &'a DrillCluster,
}

impl Drop for ActiveFault<'_> {
    fn drop(&mut self) {
        if let Err(failure) = self.fault.heal(self.cluster) {
            self.cluster.report(&failure.to_string());
        }
    }
}

fn no_victim(victim: &str) -> DrillError {
    let victim = victim.to_owned();
    DrillError::NoVictim { victim }
}

fn label(entry: &ProcessEntry) -> String {
    format!("{} {}", entry.role, entry.id)
}

/// Prepares a case's fault in the cluster as `view` shows it. `victim` picks among the followers, and among the `workers`, which
/// have tasks of the job.
///
/// # Errors
/// If there is no suitable victim.
pub fn choose(
    case: DrillCase,
    victim: u64,
    cluster: &DrillCluster,
    view: &ClusterInfo,
    workers: &[ProcessEntry],
) -> Result<PreparedFault, DrillError> {
    let leader = cluster.coordinator(view.leader.ok_or_else(|| no_victim("a leader"))?)?;
    let processes = cluster.processes()?;
    let is_follower = |entry: &&ProcessEntry| entry.role == "coordinator" && entry.id != leader.id;
    let followers: Vec<&ProcessEntry> = processes.iter().filter(is_follower).collect();
    let follower = |number| {
        pick(&followers, number)
            .copied()
            .ok_or_else(|| no_victim("a follower"))
    };
    let worker = |number| pick(workers, number).ok_or_else(|| no_victim("a worker with the job's tasks"));
    let signal = |entries: &[&ProcessEntry], signal| PreparedFault {
        victims: entries.iter().copied().map(label).collect(),
        slow_process: None,
        action: FaultAction::Signal(
            entries.iter().map(|entry| pids::identify(entry.pid)).collect(),
            signal,
        ),
    };
    let delay = |default| cluster.slowdown.and_then(Slowdown::delay).unwrap_or(default);
    Ok(match case {
        DrillCase::Leader => signal(&[&leader], Signal::SIGKILL),
        DrillCase::LeaderGraceful => signal(&[&leader], Signal::SIGTERM),
        DrillCase::PauseLeader => signal(&[&leader], Signal::SIGSTOP),
        DrillCase::Follower => signal(&[follower(victim)?], Signal::SIGKILL),
        DrillCase::Worker => signal(&[worker(victim)?], Signal::SIGKILL),
        DrillCase::WorkerGraceful => signal(&[worker(victim)?], Signal::SIGTERM),
        DrillCase::WorkerSilent => signal(&[worker(victim)?], Signal::SIGSTOP),
        DrillCase::Machine => signal(&[&leader, worker(victim)?], Signal::SIGSTOP),
        DrillCase::PartitionLeader => {
            let end = link_end(&leader);
            PreparedFault::new(label(&leader), FaultAction::Cut(LinkCut { end, other: None }))
        }
        DrillCase::Blip => {
            let end = link_end(&leader);
            let other = link_end(match victim.is_multiple_of(2) {
                true => worker(victim / 2)?,
                false => follower(victim / 2)?,
            });
            let link = format!("the link between {end} (leader) and {other}");
            let other = Some(other);
            PreparedFault::new(link, FaultAction::Cut(LinkCut { end, other }))
        }
        DrillCase::PartitionMinority
        | DrillCase::PartitionMajority
        | DrillCase::PartitionBridge
        | DrillCase::PartitionOneWay
        | DrillCase::PartitionWorkers => {
            let all_workers = processes.iter().filter(|entry| entry.role == "worker");
            let ends = PartitionEnds {
                leader: link_end(&leader),
                followers: followers.iter().copied().map(link_end).collect(),
                workers: all_workers.map(link_end).collect(),
                busy_workers: workers.iter().map(link_end).collect(),
            };
            let (what, directions) = partition::directions(case, &ends, victim)
                .ok_or_else(|| no_victim("a follower or a worker"))?;
            PreparedFault::new(what, FaultAction::Block(directions))
        }
        DrillCase::PartitionSources | DrillCase::PartitionSinks => {
            let run = cluster.fixtures.clone();
            let run = run.ok_or(UnsupportedCase::NeedsScript(cases::name(case)))?;
            let (side, tables) = match case {
                DrillCase::PartitionSources => (FixtureSide::Sources, "sources"),
                _ => (FixtureSide::Sinks, "sinks"),
            };
            let entry = worker(victim)?;
            let link = format!("the links between {} and its {tables}", label(entry));
            PreparedFault::new(link, FaultAction::CutTables(run, link_end(entry), side))
        }
        DrillCase::StorageOutage => PreparedFault::new(
            "snapshot storage".to_owned(),
            FaultAction::Storage(cluster.storage()?),
        ),
        DrillCase::SlowDisk => PreparedFault {
            victims: vec![format!("the disk of {}", label(&leader))],
            action: FaultAction::DelaySyncs(sync_delay_file(&leader), delay(cases::DEFAULT_SYNC_DELAY)),
            slow_process: Some(leader.clone()),
        },
        DrillCase::SlowNetwork => {
            let round_trip = delay(cases::DEFAULT_ROUND_TRIP);
            PreparedFault::new("all links".to_owned(), FaultAction::DelayLinks(round_trip))
        }
        DrillCase::SlowWorker => {
            let entry = worker(victim)?;
            PreparedFault {
                victims: vec![label(entry)],
                action: FaultAction::Starve(pids::identify(entry.pid)),
                slow_process: Some(entry.clone()),
            }
        }
        DrillCase::All | DrillCase::Partition | DrillCase::Rescale | DrillCase::Update => {
            return Err(DrillError::NotAFault(cases::name(case)));
        }
    })
}

/// The worker among them whose process has run for longest: one that was just started again is given more time before the next
/// start, and what the drill measures would be its own haste.
///
/// # Errors
/// If one of them does not run.
pub fn longest_running(
    cluster: &DrillCluster,
    workers: &BTreeSet<String>,
) -> Result<ProcessEntry, DrillError> {
    let entries: Result<Vec<ProcessEntry>, DrillError> =
        workers.iter().map(|name| cluster.worker(name)).collect();
    let oldest = entries?
        .into_iter()
        .min_by_key(|entry| pids::identify(entry.pid).started);
    oldest.ok_or_else(|| no_victim("a worker with the drill's job"))
}

impl PreparedFault {
    fn new(victim: String, action: FaultAction) -> Self {
        Self {
            victims: vec![victim],
            slow_process: None,
            action,
        }
    }

    /// Injects it, until the result is dropped.
    ///
    /// # Errors
    /// If that fails: the run does not count, and nothing needs healing.
    pub fn inject<'a>(&'a self, cluster: &'a DrillCluster) -> Result<ActiveFault<'a>, DrillError> {
        match &self.action {
            FaultAction::Signal(processes, signal) => self.send_if_alive(processes, *signal)?,
            FaultAction::Starve(process) => self.send_if_alive(&[*process], Signal::SIGSTOP)?,
            FaultAction::Cut(cut) => links(cluster)?.cut(cut)?,
            FaultAction::Block(directions) => own_relays(cluster)?.block(BLOCK_ID, directions),
            FaultAction::CutTables(run, process, side) => run.set_cut(process, *side, true)?,
            FaultAction::Storage(dir) => storage::move_aside(dir)?,
            FaultAction::DelaySyncs(file, delay) => {
                let written = std::fs::write(file, delay.as_millis().to_string());
                written.io_context(|| format!("failed to write {}", file.display()))?;
            }
            FaultAction::DelayLinks(round_trip) => own_relays(cluster)?.set_round_trip(*round_trip),
        }
        Ok(ActiveFault { fault: self, cluster })
    }

    fn send_if_alive(&self, processes: &[ProcessIdentity], signal: Signal) -> Result<(), DrillError> {
        if !processes.iter().copied().all(pids::alive) {
            return Err(no_victim(&self.victims.join(" or ")));
        }
        send_to_all(processes, signal);
        Ok(())
    }

    /// Keeps a slowdown up for as long as it is polled: a starved worker gets a tenth of the time.
    pub async fn sustain(&self) -> Infallible {
        let FaultAction::Starve(process) = self.action else {
            std::future::pending().await
        };
        loop {
            sleep(STARVED_PAUSE).await;
            pids::send(process, Signal::SIGCONT);
            sleep(STARVED_RUN).await;
            pids::send(process, Signal::SIGSTOP);
        }
    }

    /// Whether it has told a process to end that is still there.
    #[must_use]
    pub fn has_exiting_victim(&self) -> bool {
        match &self.action {
            FaultAction::Signal(processes, Signal::SIGKILL | Signal::SIGTERM) => {
                processes.iter().copied().any(pids::alive)
            }
            _ => false,
        }
    }

    /// Does nothing for a killed process, which the supervisor restarts.
    fn heal(&self, cluster: &DrillCluster) -> Result<(), DrillError> {
        match &self.action {
            FaultAction::Signal(processes, Signal::SIGSTOP) => send_to_all(processes, Signal::SIGCONT),
            FaultAction::Signal(..) => {}
            FaultAction::Starve(process) => send_to_all(&[*process], Signal::SIGCONT),
            FaultAction::Cut(cut) => links(cluster)?.heal(cut)?,
            FaultAction::Block(_) => own_relays(cluster)?.unblock(BLOCK_ID),
            FaultAction::CutTables(run, process, side) => run.set_cut(process, *side, false)?,
            FaultAction::Storage(dir) => storage::restore(dir)?,
            FaultAction::DelaySyncs(file, _) => {
                std::fs::remove_file(file).io_context(|| format!("failed to remove {}", file.display()))?;
            }
            FaultAction::DelayLinks(_) => own_relays(cluster)?.set_round_trip(Duration::ZERO),
        }
        Ok(())
    }
}

fn send_to_all(processes: &[ProcessIdentity], signal: Signal) {
    for process in processes {
        pids::send(*process, signal);
    }
}

fn own_relays(cluster: &DrillCluster) -> Result<&RelayNetwork, DrillError> {
    match links(cluster)? {
        ClusterLinks::InProcess(net) => Ok(net),
        ClusterLinks::Remote(_) => Err(UnsupportedCase::NeedsTemporaryCluster("this case").into()),
    }
}

fn links(cluster: &DrillCluster) -> Result<&ClusterLinks, DrillError> {
    let links = cluster.links.as_ref();
    Ok(links.ok_or(UnsupportedCase::NeedsRelays("this case"))?)
}

/// Whether a case of the built-in job is possible on this cluster.
///
/// # Errors
/// Why not.
pub fn check_supported(case: DrillCase, cluster: &DrillCluster) -> Result<(), UnsupportedCase> {
    if cases::is_slowdown(case) && cluster.slowdown.is_none() {
        return Err(UnsupportedCase::NeedsOwnCluster(cases::name(case)));
    }
    if cases::is_partition(case) && case != DrillCase::PartitionLeader && !cluster.is_own() {
        return Err(UnsupportedCase::NeedsTemporaryCluster(cases::name(case)));
    }
    if cases::needs_relays(case) && cluster.links.is_none() {
        return Err(UnsupportedCase::NeedsRelays(cases::name(case)));
    }
    let needs_followers = matches!(
        case,
        DrillCase::Follower | DrillCase::Blip | DrillCase::PartitionLeader | DrillCase::Machine
    );
    if needs_followers && cluster.rpc.len() < 2 {
        return Err(UnsupportedCase::NeedsFollower(cases::name(case)));
    }
    if case == DrillCase::StorageOutage {
        cluster.storage()?;
    }
    Ok(())
}
