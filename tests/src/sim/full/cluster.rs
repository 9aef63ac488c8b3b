//! The simulated cluster: hosts that run the product's own processes, their disks, clocks and settings, and the faults
//! that are done to them.

use super::clients;
use super::determinism::{EPOCH_MS, SeededRng};
use super::faults::{Fault, Host, Planned};
use super::replacing::{Replacing, Step};
use super::reverting::{self, Reverting};
use super::shape::ClusterSpec;
use super::trace;
use holdfast_common::NodeId;
use holdfast_common::clock::{Clock, Random, SharedClock, SharedRandom};
use holdfast_common::config::{ConfigError, Configuration};
use holdfast_raft::testing::{self, DiskCopy, LogReader};
use holdfast_storage::fault_injection::{InjectedFault, set_faults};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

const RPC_PORT: u16 = 7101;
const DATA_PORT: u16 = 7201;
pub(super) const ZOOKEEPER_PORT: u16 = 2181;
/// A process that has ended by itself is started again after this, as a supervisor would.
const RESTART_MS: u64 = 300;

/// Wall-clock time on a host: virtual, and wrong by a constant.
struct HostClock {
    skew_ms: u64,
}

impl Clock for HostClock {
    fn now_ms(&self) -> u64 {
        EPOCH_MS + trace::now_ms() + self.skew_ms
    }
}

struct HostRandom(Mutex<SeededRng>);

impl Random for HostRandom {
    fn next_u64(&self) -> u64 {
        self.0.lock().roll()
    }
}

/// What a start of a process differs in from the one before.
struct Starts {
    seed: u64,
    name: Host,
    skew_ms: u64,
    count: std::cell::Cell<u64>,
}

impl Starts {
    fn new(seed: u64, name: &str) -> Self {
        let skew_ms = SeededRng::new(seed, &format!("skew of {name}")).below(400);
        Self {
            seed,
            name: name.to_owned(),
            skew_ms,
            count: std::cell::Cell::new(0),
        }
    }

    fn next(&self) -> (SharedClock, SharedRandom) {
        let count = self.count.get() + 1;
        self.count.set(count);
        let rng = SeededRng::new(self.seed, &format!("{} start {count}", self.name));
        let clock = HostClock {
            skew_ms: self.skew_ms,
        };
        (Arc::new(clock), Arc::new(HostRandom(Mutex::new(rng))))
    }
}

/// The simulated hosts and their active faults.
pub struct Cluster {
    sim: Sim<'static>,
    latency_max: Duration,
    dir: PathBuf,
    rng: SeededRng,
    coordinators: Vec<Host>,
    workers: Vec<Host>,
    gateways: Vec<Host>,
    everybody: Vec<Host>,
    plan: Vec<Planned>,
    active: Vec<Planned>,
    /// Who is down, and since when it may come back.
    down: BTreeMap<Host, u64>,
    /// Those whose disk is broken: until their machine has lost its power, however often their process starts.
    broken: BTreeSet<Host>,
    /// Those whose next sync fails, until their next start.
    failing: BTreeSet<Host>,
    restarted: Vec<NodeId>,
    /// One at a time: a majority of lost disks is beyond every promise.
    replacing: Option<Replacing>,
    /// Never at the same time as `replacing`.
    reverting: Option<Reverting>,
    unnoticed: Option<NodeId>,
    new_disks: Vec<(NodeId, LogReader)>,
}

impl Cluster {
    /// Builds the hosts; nothing runs yet.
    ///
    /// # Errors
    /// If a setting is refused.
    pub fn new(
        sim: Sim<'static>,
        seed: u64,
        shape: &ClusterSpec,
        dir: &Path,
        shared: &clients::Shared,
    ) -> Result<Self, ConfigError> {
        let names =
            |letter: char, count: u64| (1..=count).map(|n| format!("{letter}{n}")).collect::<Vec<_>>();
        let (coordinators, workers) = (names('c', shape.coordinators), names('w', shape.workers));
        let gateways = names('g', shape.gateways);
        let mut cluster = Self {
            sim,
            latency_max: shape.latency.1,
            dir: dir.to_owned(),
            rng: SeededRng::new(seed, "cluster"),
            everybody: [&coordinators[..], &workers, &gateways].concat(),
            coordinators,
            workers,
            gateways,
            plan: Vec::new(),
            active: Vec::new(),
            down: BTreeMap::new(),
            broken: BTreeSet::new(),
            failing: BTreeSet::new(),
            restarted: Vec::new(),
            replacing: None,
            reverting: None,
            unnoticed: None,
            new_disks: Vec::new(),
        };
        cluster.add_coordinators(seed, shape)?;
        cluster.add_workers(seed, shape)?;
        cluster.add_gateways(seed, shape)?;
        cluster.add_clients(seed, shape, shared);
        Ok(cluster)
    }

    fn peers(&self) -> String {
        let peer =
            |(i, name): (usize, &Host)| format!("{}@{}:{RPC_PORT}", i + 1, self.sim.lookup(name.as_str()));
        let peers: Vec<String> = self.coordinators.iter().enumerate().map(peer).collect();
        peers.join(",")
    }

    fn common(&self, shape: &ClusterSpec) -> Result<Configuration, ConfigError> {
        let mut config = Configuration::new();
        config.set("high-availability.raft.profile", shape.profile())?;
        config.set("high-availability.raft.peers", &self.peers())?;
        // The simulated network has no TLS.
        config.set("security.insecure", "true")?;
        config.set("execution.checkpointing.dir", super::state_faults::STORAGE)?;
        // Even this small state takes the code path of large state.
        config.set("execution.checkpointing.data-inline-threshold", "0")?;
        if shape.gateways > 0 {
            config.set("zookeeper.port", &ZOOKEEPER_PORT.to_string())?;
            config.set("zookeeper.session-timeout.min", "500 ms")?;
        }
        Ok(config)
    }

    fn add_coordinators(&mut self, seed: u64, shape: &ClusterSpec) -> Result<(), ConfigError> {
        for (i, name) in self.coordinators.clone().into_iter().enumerate() {
            let mut config = self.common(shape)?;
            let dir = self.data_dir(&name);
            config.set("high-availability.raft.id", &(i + 1).to_string())?;
            config.set("high-availability.storageDir", &dir.display().to_string())?;
            config.set("high-availability.raft.log-store", "simulated")?;
            let after = shape.snapshot_after.to_string();
            config.set("high-availability.raft.snapshot-after-logs", &after)?;
            let starts = Starts::new(seed, &name);
            let host = name.clone();
            self.sim.host(name.as_str(), move || {
                let (config, host, dir) = (config.clone(), host.clone(), dir.clone());
                let (clock, random) = starts.next();
                async move {
                    std::fs::create_dir_all(&dir)?;
                    let registry = holdfast_connectors::registry();
                    let ended = holdfast_coordinator::run(
                        &config,
                        registry,
                        clock,
                        random,
                        holdfast_api::serve,
                        Box::pin(std::future::pending()),
                    )
                    .await;
                    trace::event(&format!("{host} has ended: {ended:?}"));
                    Ok(())
                }
            });
        }
        Ok(())
    }

    fn add_workers(&mut self, seed: u64, shape: &ClusterSpec) -> Result<(), ConfigError> {
        for name in self.workers.clone() {
            let mut config = self.common(shape)?;
            let address = self.sim.lookup(name.as_str()).to_string();
            config.set("taskmanager.host", &address)?;
            config.set("taskmanager.data.port", &DATA_PORT.to_string())?;
            config.set("taskmanager.numberOfTaskSlots", &shape.slots.to_string())?;
            config.set("taskmanager.resource-id", &name)?;
            config.set("execution.checkpointing.local-backup.min-free-percent", "0")?;
            config.set("io.tmp.dirs", &self.data_dir(&name).display().to_string())?;
            let starts = Starts::new(seed, &name);
            let host = name.clone();
            self.sim.host(name.as_str(), move || {
                let (config, host) = (config.clone(), host.clone());
                let (clock, random) = starts.next();
                async move {
                    let registry = holdfast_connectors::registry();
                    let ended = holdfast_agent::run(
                        &config,
                        registry,
                        clock,
                        random,
                        Box::pin(std::future::pending()),
                    )
                    .await;
                    trace::event(&format!("{host} has ended: {ended:?}"));
                    Ok(())
                }
            });
        }
        Ok(())
    }

    fn add_gateways(&mut self, seed: u64, shape: &ClusterSpec) -> Result<(), ConfigError> {
        for name in self.gateways.clone() {
            let config = self.common(shape)?;
            let starts = Starts::new(seed, &name);
            let host = name.clone();
            self.sim.host(name.as_str(), move || {
                let (config, host) = (config.clone(), host.clone());
                let (_, random) = starts.next();
                async move {
                    let shutdown = Box::pin(std::future::pending());
                    let ended = holdfast_zookeeper::run_gateway(&config, random, shutdown).await;
                    trace::event(&format!("{host} has ended: {ended:?}"));
                    Ok(())
                }
            });
        }
        Ok(())
    }

    fn add_clients(&mut self, seed: u64, shape: &ClusterSpec, shared: &clients::Shared) {
        let addresses: Vec<String> = self
            .coordinators
            .iter()
            .map(|name| self.address(name, RPC_PORT))
            .collect();
        for number in 0..shape.clients {
            let client = clients::run(number, addresses.clone(), seed, shared.clone());
            self.add_client(&format!("k{number}"), client);
        }
    }

    /// Adds a host that is never killed, and that only faults which name it cut off.
    pub fn add_client(&mut self, name: &str, client: impl Future<Output = ()> + 'static) {
        self.sim.client(name, async move {
            client.await;
            Ok(())
        });
    }

    /// The address of a host's port.
    #[must_use]
    pub fn address(&self, host: &str, port: u16) -> String {
        format!("{}:{port}", self.sim.lookup(host))
    }

    /// Names of the gateways.
    #[must_use]
    pub fn gateways(&self) -> &[Host] {
        &self.gateways
    }

    fn data_dir(&self, host: &str) -> PathBuf {
        self.dir.join(host)
    }

    /// The coordinators' numbers.
    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        (1..=self.coordinators.len() as u64).map(NodeId).collect()
    }

    /// The coordinators' logs.
    #[must_use]
    pub fn logs(&self) -> BTreeMap<NodeId, LogReader> {
        let log = |host: &Host| testing::read_log(&self.data_dir(host));
        self.ids()
            .into_iter()
            .zip(self.coordinators.iter().map(log))
            .collect()
    }

    /// Names of coordinators and of workers.
    #[must_use]
    pub fn names(&self) -> (&[Host], &[Host]) {
        (&self.coordinators, &self.workers)
    }

    /// Sets what is going to go wrong.
    pub fn set_plan(&mut self, plan: Vec<Planned>) {
        self.plan = plan;
        self.plan.reverse();
    }

    /// Whether a fault was made that ends this coordinator's consensus.
    #[must_use]
    pub fn may_fail(&self, id: NodeId) -> bool {
        let host = format!("c{id}");
        self.broken.contains(&host) || self.failing.contains(&host)
    }

    /// The coordinator whose disk is lost or goes back, and that is not a voter again yet.
    #[must_use]
    pub fn being_replaced(&self) -> Option<NodeId> {
        let reverting = self.reverting.as_ref().map(Reverting::id);
        self.replacing.as_ref().map(Replacing::id).or(reverting)
    }

    /// The coordinator whose disk has gone back, if that was not noticed in time.
    pub fn take_unnoticed(&mut self) -> Option<NodeId> {
        self.unnoticed.take()
    }

    /// The logs that have taken the place of lost ones since the last call.
    pub fn take_new_disks(&mut self) -> Vec<(NodeId, LogReader)> {
        std::mem::take(&mut self.new_disks)
    }

    /// Coordinators that were started since the last call.
    pub fn take_restarted(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.restarted)
    }

    /// One tick of everything.
    ///
    /// # Errors
    /// As turmoil has it.
    pub fn step(&mut self) -> Result<(), String> {
        self.sim.step().map(|_| ()).map_err(|error| error.to_string())
    }

    /// Virtual time.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Starts and ends faults, and restarts processes that have exited.
    pub fn act(&mut self, now_ms: u64) {
        let over: Vec<Planned> = {
            let (over, on): (Vec<_>, Vec<_>) = std::mem::take(&mut self.active)
                .into_iter()
                .partition(|p| p.at_ms + p.for_ms <= now_ms);
            self.active = on;
            over
        };
        for planned in over {
            self.undo(&planned.fault);
        }
        self.advance_reversion(now_ms);
        let is_waiting = self.reverting.as_ref().is_some_and(Reverting::is_unnoticed);
        while !is_waiting && self.plan.last().is_some_and(|p| p.at_ms <= now_ms) {
            if let Some(planned) = self.plan.pop() {
                self.begin(planned);
            }
        }
        self.advance_replacement(now_ms);
        self.supervise(now_ms);
    }

    /// Begins a fault; false if it cannot be made now.
    pub fn begin(&mut self, planned: Planned) -> bool {
        let is_made = self.make(&planned.fault);
        if is_made {
            trace::event(&format!("FAULT {:?} for {} ms", planned.fault, planned.for_ms));
            trace::count(kind(&planned.fault), 1);
            trace::count("faults", 1);
            self.active.push(planned);
        }
        is_made
    }

    /// From now on each sync of a coordinator takes between three quarters of this time and all of it.
    pub fn set_sync_time(&mut self, id: NodeId, time: Duration) {
        let percents: Vec<u64> = (0..16).map(|_| self.rng.between(75, 100)).collect();
        let times = percents
            .iter()
            .map(|percent| time * u32::try_from(*percent).unwrap_or(100) / 100);
        testing::set_sync_times(&self.data_dir(&format!("c{id}")), times.collect());
    }

    /// The same for each round trip between two processes.
    pub fn set_round_trip(&mut self, time: Duration) {
        for (i, a) in self.everybody.iter().enumerate() {
            for b in &self.everybody[i + 1..] {
                self.sim.set_link_latency(a.as_str(), b.as_str(), time * 3 / 8);
                self.sim
                    .set_link_max_message_latency(a.as_str(), b.as_str(), time / 2);
            }
        }
    }

    /// Whether a fault of snapshot storage lasts.
    #[must_use]
    pub fn is_storage_failing(&self) -> bool {
        self.active
            .iter()
            .any(|planned| matches!(planned.fault, Fault::Storage(_)))
    }

    fn advance_replacement(&mut self, now_ms: u64) {
        let ids = self.ids();
        let Some(replacing) = &mut self.replacing else {
            return;
        };
        match (replacing.step(now_ms, &ids), replacing.id()) {
            (Step::Wait, _) => {}
            (Step::Done, _) => self.replacing = None,
            (Step::EmptyAgain, id) => self.lose_disk(id),
        }
    }

    fn advance_reversion(&mut self, now_ms: u64) {
        let ids = self.ids();
        let is_calm = self.active.is_empty() && !ids.iter().any(|id| self.may_fail(*id));
        let Some(reversion) = &mut self.reverting else {
            return;
        };
        match (reversion.step(now_ms, &ids, is_calm), reversion.id()) {
            (reverting::Step::Wait, _) => {}
            (reverting::Step::Revert(copy), id) => self.revert_disk(id, copy),
            (reverting::Step::Unnoticed, id) => (self.reverting, self.unnoticed) = (None, Some(id)),
            (reverting::Step::Done, _) => self.reverting = None,
        }
    }

    fn revert_disk(&mut self, id: NodeId, copy: DiskCopy) {
        let host = format!("c{id}");
        self.sim.crash(host.as_str());
        let dir = self.data_dir(&host);
        let reverted = testing::revert_disk(&dir, copy);
        trace::event(&format!("the disk of {host} goes back: {reverted:?}"));
        self.new_disks.push((id, testing::read_log(&dir)));
        self.start(&host);
    }

    fn lose_disk(&mut self, id: NodeId) {
        let host = format!("c{id}");
        if self.sim.is_host_running(host.as_str()) {
            self.sim.crash(host.as_str());
        }
        self.broken.remove(&host);
        let dir = self.data_dir(&host);
        if let Err(error) = testing::lose_disk(&dir) {
            trace::event(&format!("{host} has no files to lose: {error}"));
        }
        self.new_disks.push((id, testing::read_log(&dir)));
        self.replacing = Some(Replacing::new(id));
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.plan.clear();
        for planned in std::mem::take(&mut self.active) {
            self.undo(&planned.fault);
        }
        for (i, a) in self.everybody.iter().enumerate() {
            for b in &self.everybody[i + 1..] {
                self.sim.release(a.as_str(), b.as_str());
                self.sim.repair(a.as_str(), b.as_str());
            }
        }
        trace::event("HEALED");
    }

    fn supervise(&mut self, now_ms: u64) {
        for host in self.everybody.clone() {
            let up = self.sim.is_host_running(host.as_str());
            if up || self.active.iter().any(|p| is_down(&p.fault, &host)) {
                continue;
            }
            match self.down.get(&host) {
                None => {
                    self.down.insert(host, now_ms + RESTART_MS);
                }
                Some(at) if *at <= now_ms => {
                    if self.broken.contains(&host) {
                        // The operator has replaced the controller; what was not synced is lost.
                        self.lose_unsynced(&host);
                    }
                    self.start(&host);
                }
                Some(_) => {}
            }
        }
    }

    fn start(&mut self, host: &Host) {
        trace::event(&format!("{host} starts"));
        self.down.remove(host);
        self.failing.remove(host);
        self.sim.bounce(host.as_str());
        if let Some(id) = host.strip_prefix('c').and_then(|n| n.parse().ok()) {
            self.restarted.push(NodeId(id));
        }
    }

    fn lose_unsynced(&mut self, host: &Host) {
        self.broken.remove(host);
        let rng = &mut self.rng;
        let lost = testing::lose_power(&self.dir.join(host), |unsynced| {
            usize::try_from(rng.below(unsynced as u64 + 1)).unwrap_or(0)
        });
        trace::count("unsynced writes lost", lost as u64);
    }

    fn tear_log(&mut self, host: &Host) {
        self.broken.remove(host);
        let rng = &mut self.rng;
        let random = |bound: usize| usize::try_from(rng.below(bound as u64)).unwrap_or(0);
        match testing::tear_log(&self.dir.join(host), random) {
            Ok(lost) => trace::count("torn writes lost", lost as u64),
            Err(error) => trace::event(&format!("the log of {host} is not torn: {error}")),
        }
    }

    fn others<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = &'a Host> {
        self.everybody.iter().filter(move |other| *other != host)
    }

    fn set_wrong_mtu(&self, host: &str, others: &[Host], is_wrong: bool) {
        for other in others {
            super::net::set_wrong_mtu(self.sim.lookup(host), self.sim.lookup(other.as_str()), is_wrong);
        }
    }

    /// Makes a fault; false if it cannot be made now.
    fn make(&mut self, fault: &Fault) -> bool {
        match fault {
            Fault::Kill(host) | Fault::PowerLoss(host) | Fault::TornWrite(host) => {
                if !self.sim.is_host_running(host.as_str()) {
                    return false;
                }
                let power = !matches!(fault, Fault::Kill(_));
                if power {
                    for other in self.others(host) {
                        self.sim.partition(host.as_str(), other.as_str());
                    }
                }
                self.sim.crash(host.as_str());
                if matches!(fault, Fault::TornWrite(_)) {
                    self.tear_log(host);
                } else if power {
                    self.lose_unsynced(host);
                }
            }
            Fault::Partition(a, b) => self.sim.partition(a.as_str(), b.as_str()),
            Fault::OneWay(a, b) => self.sim.partition_oneway(a.as_str(), b.as_str()),
            Fault::Isolate(host) => {
                for other in self.others(host) {
                    self.sim.partition(host.as_str(), other.as_str());
                }
            }
            Fault::Partial(host, others) => {
                for other in others {
                    self.sim.partition(host.as_str(), other.as_str());
                }
            }
            Fault::WrongMtu(host, others) => self.set_wrong_mtu(host, others, true),
            Fault::Hold(a, b) => self.sim.hold(a.as_str(), b.as_str()),
            Fault::Slow(a, b, ms) => {
                let latency = Duration::from_millis(*ms).max(self.latency_max);
                self.sim
                    .set_link_max_message_latency(a.as_str(), b.as_str(), latency);
            }
            Fault::SlowDisk(host, ms) => {
                let times = (0..16).map(|_| Duration::from_millis(1 + self.rng.below(*ms)));
                testing::set_sync_times(&self.dir.join(host), times.collect());
            }
            Fault::BrokenDisk(host) => {
                if !self.sim.is_host_running(host.as_str()) {
                    return false;
                }
                self.broken.insert(host.clone());
                testing::fail_syncs(&self.dir.join(host));
            }
            Fault::FailedSync(host) => {
                if !self.sim.is_host_running(host.as_str()) {
                    return false;
                }
                self.failing.insert(host.clone());
                testing::fail_next_sync(&self.dir.join(host));
            }
            Fault::RevertedDisk(host) => {
                let id = host.strip_prefix('c').and_then(|n| n.parse().ok()).map(NodeId);
                let id = id.filter(|_| self.being_replaced().is_none());
                match id.and_then(|id| Reverting::copy(id, &self.ids())) {
                    Some(reversion) => self.reverting = Some(reversion),
                    None => return false,
                }
            }
            Fault::LostDisk(host) => {
                let id = host.strip_prefix('c').and_then(|n| n.parse().ok()).map(NodeId);
                let is_formed = id
                    .and_then(|id| testing::node(id)?.state())
                    .is_some_and(|s| s.cluster.is_some());
                match id.filter(|_| is_formed && self.being_replaced().is_none()) {
                    Some(id) => self.lose_disk(id),
                    None => return false,
                }
            }
            Fault::Upgrade => {
                holdfast_sql::testing::plan_as(super::upgrade::replanned);
                for host in &self.everybody {
                    if self.sim.is_host_running(host.as_str()) {
                        self.sim.crash(host.as_str());
                    }
                }
            }
            Fault::Storage(percent) => {
                let (percent, mut rng) = (*percent, SeededRng::new(self.rng.roll(), "storage"));
                set_faults(Some(Box::new(move |_: &str, _: &str| InjectedFault {
                    delay: Duration::from_millis(rng.below(200)),
                    fails_before: rng.percent(percent),
                    fails_after: rng.percent(percent / 3),
                })));
            }
        }
        true
    }

    fn undo(&mut self, fault: &Fault) {
        match fault {
            Fault::Kill(host) => self.start(host),
            Fault::PowerLoss(host) | Fault::TornWrite(host) => {
                for other in self.others(host) {
                    self.sim.repair(host.as_str(), other.as_str());
                }
                self.start(host);
            }
            Fault::Partition(a, b) | Fault::OneWay(a, b) => self.sim.repair(a.as_str(), b.as_str()),
            Fault::Isolate(host) => {
                for other in self.others(host) {
                    self.sim.repair(host.as_str(), other.as_str());
                }
            }
            Fault::Partial(host, others) => {
                for other in others {
                    self.sim.repair(host.as_str(), other.as_str());
                }
            }
            Fault::WrongMtu(host, others) => self.set_wrong_mtu(host, others, false),
            Fault::Hold(a, b) => self.sim.release(a.as_str(), b.as_str()),
            Fault::Slow(a, b, _) => {
                self.sim
                    .set_link_max_message_latency(a.as_str(), b.as_str(), self.latency_max);
            }
            Fault::SlowDisk(host, _) => {
                testing::set_sync_times(&self.dir.join(host), vec![Duration::from_millis(1)]);
            }
            // Its process has ended, and the supervisor brings it back.
            Fault::BrokenDisk(_) | Fault::FailedSync(_) | Fault::LostDisk(_) | Fault::Upgrade => {}
            Fault::RevertedDisk(_) => {}
            Fault::Storage(_) => set_faults(None),
        }
    }
}

fn is_down(fault: &Fault, host: &Host) -> bool {
    matches!(fault, Fault::Kill(h) | Fault::PowerLoss(h) | Fault::TornWrite(h) | Fault::LostDisk(h) if h == host)
        || *fault == Fault::Upgrade
}

/// What it is counted as.
fn kind(fault: &Fault) -> &'static str {
    match fault {
        Fault::Kill(host) if host.starts_with('w') => "worker kills",
        Fault::Kill(host) if host.starts_with('g') => "gateway kills",
        Fault::Kill(_) => "coordinator kills",
        Fault::PowerLoss(_) => "power losses",
        Fault::Partition(..) => "partitions",
        Fault::OneWay(..) => "one-way partitions",
        Fault::Isolate(_) => "isolations",
        Fault::Partial(..) => "partial partitions",
        Fault::WrongMtu(..) => "wrong MTUs",
        Fault::Hold(..) => "holds",
        Fault::Slow(..) => "slow links",
        Fault::SlowDisk(..) => "slow disks",
        Fault::BrokenDisk(_) => "broken disks",
        Fault::LostDisk(_) => "lost disks",
        Fault::TornWrite(_) => "torn writes",
        Fault::FailedSync(_) => "failed syncs",
        Fault::RevertedDisk(_) => "reverted disks",
        Fault::Storage(_) => "storage faults",
        Fault::Upgrade => "upgrades",
    }
}
