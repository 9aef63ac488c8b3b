//! Liveness while disks and links stay slow: a majority that can talk serves, and its job goes on without a restart.
//!
//! A seed lets a job run, slows the cluster down for good, and then kills its leader. Every fourth seed instead breaks links
//! so that the leader answers heartbeats and makes no progress. Nothing heals.

use super::checks::Observer;
use super::cluster::Cluster;
use super::determinism::{EPOCH_MS, SeededRng};
use super::faults::{Fault, Planned};
use super::jobs::Submission;
use super::output::Reader;
use super::shape::ClusterSpec;
use super::{apply_faults, clients, simulator, tick, trace};
use crate::sim::Outcome;
use holdfast_common::NodeId;
use holdfast_machine::state::Job;
use holdfast_machine::{Command, Proposal};
use holdfast_raft::{Leadership, testing};
use std::path::Path;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;

/// The invariant that a majority which can talk commits writes.
pub const SERVES: &str = "a-slow-majority-serves";
const NO_ELECTION: &str = "slowness-causes-no-election";
const LEAVES_SLOW_DISK: &str = "leadership-leaves-a-slow-disk";
const LEAVES_STUCK_LEADER: &str = "a-leader-without-progress-is-left";
const SETTLES: &str = "leadership-moves-only-to-a-better-member";
const JOB_GOES_ON: &str = "slowness-restarts-no-job";

/// Longer than any seed.
const FOREVER_MS: u64 = 3_600_000;
const START_MS: u64 = 10_000;
/// For so long nothing but the slowness happens, and leadership must have left a slow disk.
const QUIET_MS: u64 = 5_000;
/// A new leader commits a write within this time plus ten syncs and round trips.
const FAILOVER_MS: u64 = 2_000;

/// A leader without progress has handed over within this time.
const HANDOVER_MS: u64 = 10_000;
/// The value of a write that no link with a wrong MTU passes.
static LARGE_VALUE: [u8; 3000] = [0; 3000];

/// The links that fail while heartbeats pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BrokenLinks {
    MtuOfLeader,
    /// Only towards the followers, so no large request arrives, and no entry waits.
    MtuOfIdleLeader,
    LeaderToWorkers,
    LeaderToOneWorker,
    /// No member can do better.
    MtuOfCoordinators,
}

impl BrokenLinks {
    fn of(seed: u64) -> Option<Self> {
        match seed % 16 {
            3 if seed % 32 == 19 => Some(Self::MtuOfIdleLeader),
            3 => Some(Self::MtuOfLeader),
            7 => Some(Self::LeaderToWorkers),
            11 => Some(Self::LeaderToOneWorker),
            15 => Some(Self::MtuOfCoordinators),
            _ => None,
        }
    }
}

/// Whose disk is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlowDisks {
    All,
    OfLeader,
    OfFollowers,
}

#[derive(Debug, Clone, Copy)]
struct Slowness {
    disks: SlowDisks,
    /// A sync takes between three quarters of this and all of it. A disk that takes [`FOREVER_MS`] hangs.
    sync_ms: u64,
    /// The same for a round trip between any two processes.
    round_trip_ms: u64,
    /// The leader's machine dies, and not only its process.
    is_death_silent: bool,
}

impl Slowness {
    fn generate(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed, "slowness");
        let disks = *rng.choose(&[
            SlowDisks::All,
            SlowDisks::All,
            SlowDisks::OfLeader,
            SlowDisks::OfFollowers,
        ]);
        let (sync_ms, round_trip_ms) = match disks {
            SlowDisks::OfLeader => (*rng.choose(&[150, 2000, FOREVER_MS]), *rng.choose(&[4, 4, 100])),
            _ => (*rng.choose(&[4, 150, 500, 2000]), *rng.choose(&[4, 100, 500])),
        };
        Self {
            disks,
            sync_ms,
            round_trip_ms,
            is_death_silent: rng.percent(40),
        }
    }

    /// A message to a majority, its sync, and the response.
    fn round_ms(&self) -> u64 {
        self.round_trip_ms
            + if self.disks == SlowDisks::OfLeader {
                4
            } else {
                self.sync_ms
            }
    }
}

struct SlowRun {
    cluster: Cluster,
    observer: Observer,
    submission: Submission,
}

/// Runs a seed.
pub(super) fn live(seed: u64, dir: &Path) -> Result<Outcome, String> {
    let shape = ClusterSpec::generate_quiet(seed);
    let slowness = Slowness::generate(seed);
    let broken = BrokenLinks::of(seed);
    let faults = broken.map_or_else(|| format!("{slowness:?}"), |broken| format!("{broken:?}"));
    trace::event(&format!(
        "seed {seed}: {} coordinators, {faults}",
        shape.coordinators
    ));
    let cluster = Cluster::new(
        simulator(seed, &shape),
        seed,
        &shape,
        dir,
        &clients::Shared::default(),
    )
    .map_err(|error| format!("the cluster's settings: {error}"))?;
    let mut run = SlowRun {
        observer: Observer::new(cluster.logs()),
        submission: Submission::endless(seed, &shape, &dir.join("out"))?,
        cluster,
    };
    let ended = match broken {
        Some(broken) => run.without_progress(broken),
        None => run.scenario(slowness),
    };
    if let Err(stop) = ended {
        match stop {
            Stop::Violated(invariant, detail) => {
                run.observer.violate(invariant, format!("{detail}; {faults}"))
            }
            Stop::Failed(error) => return Err(error),
        }
    }
    run.observer
        .add(Reader::default().check_now(&run.submission.numbers));
    let (hash, tail, mut counts) = trace::result();
    counts.insert("virtual ms", run.now_ms());
    let violations = run.observer.violations().to_vec();
    // The process exits, so the hosts need no graceful shutdown.
    std::mem::forget(run);
    Ok(Outcome {
        seed,
        hash,
        violations,
        counts,
        leader_loads: Vec::new(),
        tail,
    })
}

/// Why a scenario ends early.
enum Stop {
    Violated(&'static str, String),
    /// The simulation itself has failed.
    Failed(String),
}

impl SlowRun {
    fn scenario(&mut self, slowness: Slowness) -> Result<(), Stop> {
        self.next_checkpoint(START_MS)?;
        let (first, Leadership { term, .. }) = self.require_leader()?;
        self.slow_down(slowness, first);
        let quiet_until_ms = self.now_ms() + QUIET_MS;
        while self.now_ms() < quiet_until_ms {
            self.step()?;
        }
        let (leader, leadership) = self.require_leader()?;
        if slowness.disks == SlowDisks::OfLeader && leader == first {
            return Err(Stop::Violated(
                LEAVES_SLOW_DISK,
                format!("coordinator {first} still leads"),
            ));
        }
        if slowness.disks != SlowDisks::OfLeader && leadership.term != term {
            return Err(Stop::Violated(
                NO_ELECTION,
                format!("term {} after {term}", leadership.term),
            ));
        }
        self.write(FAILOVER_MS + 3 * slowness.round_ms())?;
        let mut round_ms = slowness.round_ms();
        // Of three coordinators, the two others are no majority while the disk of one hangs.
        if slowness.sync_ms < FOREVER_MS || self.cluster.ids().len() > 3 {
            if self.cluster.ids().len() == 3 {
                round_ms = slowness.round_trip_ms + slowness.sync_ms;
            }
            self.kill(leader, slowness.is_death_silent);
            let took_ms = self.write(FAILOVER_MS + 10 * round_ms)?;
            trace::event(&format!(
                "a write has committed {took_ms} ms after the leader's death"
            ));
        }
        self.next_checkpoint(START_MS + 20 * round_ms)?;
        match self.job().map(|job| (job.attempts, job.exceptions.back())) {
            Some((1, _)) => Ok(()),
            other => Err(Stop::Violated(
                JOB_GOES_ON,
                format!("attempts, and the last failure: {other:?}"),
            )),
        }
    }

    fn without_progress(&mut self, broken: BrokenLinks) -> Result<(), Stop> {
        self.next_checkpoint(START_MS)?;
        let (first, Leadership { mut term, .. }) = self.require_leader()?;
        self.break_links(broken, first);
        // The entry's outcome does not matter: the next leader may discard it.
        let receiver = testing::node(first).filter(|_| broken != BrokenLinks::MtuOfIdleLeader);
        let _large = receiver.map(|node| node.propose(self.put(&LARGE_VALUE)));
        if broken != BrokenLinks::MtuOfCoordinators {
            let until_ms = self.now_ms() + HANDOVER_MS;
            while self.leader().is_none_or(|(leader, _)| leader == first) {
                if self.now_ms() > until_ms {
                    return Err(Stop::Violated(
                        LEAVES_STUCK_LEADER,
                        format!("coordinator {first} has no successor"),
                    ));
                }
                self.step()?;
            }
            term = self.require_leader()?.1.term;
            self.next_checkpoint(START_MS)?;
        }
        let until_ms = self.now_ms() + HANDOVER_MS;
        while self.now_ms() < until_ms {
            self.step()?;
        }
        match self.require_leader()?.1.term {
            last if last == term => Ok(()),
            last => Err(Stop::Violated(SETTLES, format!("term {last} after {term}"))),
        }
    }

    fn break_links(&mut self, broken: BrokenLinks, leader: NodeId) {
        let leader = format!("c{leader}");
        let (coordinators, workers) = self.cluster.names();
        let faults = match broken {
            BrokenLinks::MtuOfLeader => vec![Fault::WrongMtu(leader, [coordinators, workers].concat())],
            BrokenLinks::MtuOfIdleLeader => vec![Fault::WrongMtu(leader, coordinators.to_vec())],
            BrokenLinks::LeaderToWorkers => vec![Fault::Partial(leader, workers.to_vec())],
            BrokenLinks::LeaderToOneWorker => vec![Fault::Partial(leader, workers[..1].to_vec())],
            BrokenLinks::MtuOfCoordinators => {
                let wrong = |host: &String| Fault::WrongMtu(host.clone(), coordinators.to_vec());
                coordinators.iter().map(wrong).collect()
            }
        };
        for fault in faults {
            self.cluster.begin(Planned {
                at_ms: self.now_ms(),
                for_ms: FOREVER_MS,
                fault,
            });
        }
    }

    fn put(&self, value: &'static [u8]) -> Proposal {
        Proposal {
            proposed_ms: EPOCH_MS + self.now_ms(),
            session: None,
            command: Command::KvPut {
                key: "probe".to_owned(),
                value: bytes::Bytes::from_static(value),
                if_revision: None,
            },
        }
    }

    fn slow_down(&mut self, slowness: Slowness, leader: NodeId) {
        let is_slow = |id: &NodeId| match slowness.disks {
            SlowDisks::All => true,
            SlowDisks::OfLeader => *id == leader,
            SlowDisks::OfFollowers => *id != leader,
        };
        for id in self.cluster.ids().into_iter().filter(is_slow) {
            self.cluster
                .set_sync_time(id, Duration::from_millis(slowness.sync_ms));
        }
        self.cluster
            .set_round_trip(Duration::from_millis(slowness.round_trip_ms));
        trace::event("SLOW from now on");
    }

    fn kill(&mut self, id: NodeId, is_silent: bool) {
        let host = format!("c{id}");
        let fault = if is_silent {
            Fault::PowerLoss(host)
        } else {
            Fault::Kill(host)
        };
        self.cluster.begin(Planned {
            at_ms: self.now_ms(),
            for_ms: FOREVER_MS,
            fault,
        });
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.cluster.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn step(&mut self) -> Result<(), Stop> {
        apply_faults(&mut self.cluster, &mut self.observer);
        self.submission
            .act(self.now_ms(), &self.cluster.ids(), &mut self.observer);
        tick(&mut self.cluster, &mut self.observer).map_err(Stop::Failed)
    }

    /// The coordinator that leads with a quorum, in the newest term.
    fn leader(&self) -> Option<(NodeId, Leadership)> {
        let leadership = |id: NodeId| Some((id, testing::node(id)?.metrics()?.leadership));
        let all = self.cluster.ids().into_iter().filter_map(leadership);
        all.filter(|(_, leadership)| leadership.quorum_ok)
            .max_by_key(|(_, leadership)| leadership.term)
    }

    fn require_leader(&self) -> Result<(NodeId, Leadership), Stop> {
        let missing = || Stop::Violated(SERVES, "no coordinator leads with a quorum".to_owned());
        self.leader().ok_or_else(missing)
    }

    fn job(&self) -> Option<&Job> {
        self.observer.newest()?.jobs.values().next().map(AsRef::as_ref)
    }

    /// Proposes a write until one commits, and returns the time that this took.
    fn write(&mut self, within_ms: u64) -> Result<u64, Stop> {
        let began_ms = self.now_ms();
        let mut pending = None;
        while self.now_ms() <= began_ms + within_ms {
            if pending.is_none() {
                let leader = self.leader().and_then(|(id, _)| testing::node(id));
                pending = leader.map(|node| node.propose(self.put(&[])));
            }
            self.step()?;
            match pending.as_mut().map(|response| response.try_recv()) {
                Some(Ok(Ok(_))) => return Ok(self.now_ms() - began_ms),
                Some(Err(TryRecvError::Empty)) | None => {}
                Some(Ok(Err(_)) | Err(TryRecvError::Closed)) => pending = None,
            }
        }
        Err(Stop::Violated(
            SERVES,
            format!("no write has committed within {within_ms} ms"),
        ))
    }

    fn next_checkpoint(&mut self, within_ms: u64) -> Result<(), Stop> {
        let latest = |run: &Self| Some(run.job()?.latest_restorable()?.id);
        let (before, until_ms) = (latest(self), self.now_ms() + within_ms);
        while latest(self) <= before {
            if self.now_ms() > until_ms {
                return Err(Stop::Violated(
                    JOB_GOES_ON,
                    format!("no checkpoint has completed within {within_ms} ms"),
                ));
            }
            self.step()?;
        }
        Ok(())
    }
}
