//! A seed of `sim --zookeeper`: coordinators and gateways serve the clients of [`jepsen_zookeeper`], and no job runs.
//!
//! The usual faults meet coordinators and gateways. Further ones last long enough to expire sessions, or meet the clients' links.
//! Some seeds leave the majority undisturbed instead.

use super::checks::Observer;
use super::cluster::{Cluster, ZOOKEEPER_PORT};
use super::determinism::SeededRng;
use super::faults::{self, Fault, Host, Planned};
use super::shape::ClusterSpec;
use super::{CALM_MS, LIVENESS_MS, Outcome, clients, simulator, trace};
use holdfast_runtime::NetStream;
use jepsen_zookeeper::check::GUARANTEES;
use jepsen_zookeeper::history::{Nanos, Record, Step};
use jepsen_zookeeper::{ClientHost, ClientRole, ClientSpec, run_client};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Each client's role, and the index of its gateway. A client without one uses all coordinators.
const CLIENTS: [(ClientRole, Option<usize>); 9] = [
    (ClientRole::Registers, None),
    (ClientRole::Registers, None),
    (ClientRole::Registers, Some(0)),
    (ClientRole::Registers, Some(1)),
    (ClientRole::Lock(0), None),
    (ClientRole::Lock(0), None),
    (ClientRole::Lock(0), Some(0)),
    (ClientRole::Lock(1), None),
    (ClientRole::Lock(1), Some(1)),
];

/// One in so many seeds has only [`minority_faults`]. Each new leader renews all sessions, so few expire under the usual faults.
const STABLE_MAJORITY_EVERY: u64 = 3;

/// What the clients share with the run.
#[derive(Default)]
struct SimulatedHost {
    history: RefCell<Vec<Record>>,
    is_stopping: Cell<bool>,
    /// The clients that have not finished their last round.
    running: RefCell<BTreeSet<u32>>,
}

impl ClientHost for SimulatedHost {
    type Stream = NetStream;

    async fn connect(&self, address: &str) -> std::io::Result<NetStream> {
        holdfast_runtime::connect(address).await
    }

    fn now(&self) -> Nanos {
        turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_nanos() as Nanos)
    }

    fn record(&self, record: Record) {
        trace::event(&format!("z{}: {:?}", record.client, record.step));
        if record.step == Step::Disconnected {
            trace::count("ZooKeeper connections ended", 1);
        }
        self.history.borrow_mut().push(record);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }
}

struct ZooKeeperRun {
    cluster: Cluster,
    observer: Observer,
    host: Rc<SimulatedHost>,
}

/// Runs a seed with faults until `faults_ms`, and then until every client has finished.
pub(super) fn live(seed: u64, dir: &Path, faults_ms: u64) -> Result<Outcome, String> {
    let shape = ClusterSpec::generate_ensemble(seed);
    let key_values = clients::Shared::default();
    let mut cluster = Cluster::new(simulator(seed, &shape), seed, &shape, dir, &key_values)
        .map_err(|error| format!("the cluster's settings: {error}"))?;
    let timeout_ms = shape.session_timeout_ms(seed);
    trace::event(&format!("seed {seed}: {shape:?}, sessions of {timeout_ms} ms"));
    let host = Rc::new(SimulatedHost::default());
    let links = add_clients(&mut cluster, &host, seed, timeout_ms);
    let (coordinators, _) = cluster.names();
    let gateways = cluster.gateways();
    let mut plan = match seed % STABLE_MAJORITY_EVERY {
        0 => minority_faults(seed, coordinators, gateways, timeout_ms, faults_ms),
        _ => [
            faults::plan(seed, coordinators, gateways, CALM_MS, faults_ms),
            session_faults(seed, &links, timeout_ms, faults_ms),
        ]
        .concat(),
    };
    plan.sort_by_key(|planned| planned.at_ms);
    cluster.set_plan(plan);
    let mut run = ZooKeeperRun {
        observer: Observer::new(cluster.logs()),
        cluster,
        host,
    };
    while run.now_ms() < faults_ms && !run.observer.has_panic() {
        run.step()?;
    }
    run.finish()?;
    run.observer.add(key_values.history.borrow().check());
    let outcome = run.outcome(seed);
    // The process exits, so the hosts need no graceful shutdown.
    std::mem::forget(run);
    Ok(outcome)
}

/// Returns each client with each of its servers.
fn add_clients(
    cluster: &mut Cluster,
    host: &Rc<SimulatedHost>,
    seed: u64,
    timeout_ms: u64,
) -> Vec<(Host, Host)> {
    let mut links = Vec::new();
    for (number, (role, gateway)) in (0..).zip(CLIENTS) {
        let name = format!("z{number}");
        let servers = match gateway {
            Some(index) => &cluster.gateways()[index..=index],
            None => cluster.names().0,
        };
        links.extend(servers.iter().map(|server| (name.clone(), server.clone())));
        let spec = ClientSpec {
            number,
            role,
            servers: servers
                .iter()
                .map(|server| cluster.address(server, ZOOKEEPER_PORT))
                .collect(),
            timeout: Duration::from_millis(timeout_ms),
            seed,
        };
        let host = Rc::clone(host);
        host.running.borrow_mut().insert(number);
        cluster.add_client(&name, async move {
            run_client(host.as_ref(), &spec).await;
            host.running.borrow_mut().remove(&number);
        });
    }
    links
}

/// A server is cut off from the cluster and not from its clients, or a client from a server. To the server, a client whose
/// messages are held looks frozen.
fn session_faults(seed: u64, links: &[(Host, Host)], timeout_ms: u64, faults_ms: u64) -> Vec<Planned> {
    let mut rng = SeededRng::new(seed, "session faults");
    let mut planned = Vec::new();
    let mut at_ms = CALM_MS + rng.below(1500);
    while at_ms < faults_ms {
        let (client, server) = rng.choose(links).clone();
        let fault = match rng.below(6) {
            0 | 1 => Fault::Isolate(server),
            2 => Fault::Partition(client, server),
            3 => Fault::OneWay(server, client),
            _ => Fault::Hold(client, server),
        };
        let for_ms = rng.between(timeout_ms / 3, timeout_ms * 5 / 2);
        planned.push(Planned { at_ms, for_ms, fault });
        at_ms += rng.between(300, 2500);
    }
    planned
}

/// One coordinator and the gateways keep their clients, but are cut off for long enough that the majority expires those sessions.
fn minority_faults(
    seed: u64,
    coordinators: &[Host],
    gateways: &[Host],
    timeout_ms: u64,
    faults_ms: u64,
) -> Vec<Planned> {
    let mut rng = SeededRng::new(seed, "minority faults");
    let mut planned = Vec::new();
    let mut at_ms = CALM_MS + rng.below(500);
    while at_ms < faults_ms {
        let for_ms = rng.between(timeout_ms * 3 / 2, timeout_ms * 5 / 2);
        for server in gateways.iter().chain([rng.choose(coordinators)]) {
            let fault = Fault::Isolate(server.clone());
            planned.push(Planned { at_ms, for_ms, fault });
        }
        at_ms += for_ms + rng.between(500, 1500);
    }
    planned
}

impl ZooKeeperRun {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.cluster.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn step(&mut self) -> Result<(), String> {
        super::apply_faults(&mut self.cluster, &mut self.observer);
        super::tick(&mut self.cluster, &mut self.observer)
    }

    fn finish(&mut self) -> Result<(), String> {
        self.cluster.heal();
        self.host.is_stopping.set(true);
        let healed_ms = self.now_ms();
        while !self.host.running.borrow().is_empty() && self.now_ms() < healed_ms + LIVENESS_MS {
            if self.observer.has_panic() {
                return Ok(());
            }
            self.step()?;
        }
        trace::count("virtual ms to health", self.now_ms() - healed_ms);
        let running = self.host.running.borrow();
        if !running.is_empty() {
            let text =
                format!("{LIVENESS_MS} ms after the last fault, the clients {running:?} have not finished");
            self.observer.violate("liveness", text);
        }
        for guarantee in &GUARANTEES {
            let findings = guarantee.check(&self.host.history.borrow());
            for (what, count) in findings.counts {
                trace::count(what, count);
            }
            // Some of each, so that the first checker leaves room for the others.
            for text in findings.violations.into_iter().take(3) {
                self.observer.violate(guarantee.name, text);
            }
        }
        Ok(())
    }

    fn outcome(&self, seed: u64) -> Outcome {
        trace::event(&format!("over after {} ms", self.now_ms()));
        let (hash, tail, mut counts) = trace::result();
        counts.insert("terms led", self.observer.terms_led() as u64);
        counts.insert("virtual ms", self.now_ms());
        Outcome {
            seed,
            hash,
            violations: self.observer.violations().to_vec(),
            counts,
            tail,
            ..Outcome::default()
        }
    }
}
