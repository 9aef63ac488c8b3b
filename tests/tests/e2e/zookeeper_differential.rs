//! Random requests of several sessions get the same replies, `Stat`s and events from three coordinators as from a real ZooKeeper.
//!
//! Holdfast follows ZooKeeper 3.9. Against an older one, the requests whose behaviour has changed since are left out.
//! `HOLDFAST_TEST_CASES=N` runs N seeds, and `HOLDFAST_TEST_SEED=S` begins at S.

mod comparison;
mod requests;

use crate::zookeeper::ensemble;
use anyhow::{Context, Result, ensure};
use holdfast_tree::acl::digest_identity;
use holdfast_tree::wire::{
    ClientRequest, CreateMode, CreateRequest, ErrorCode, MultiResult, Reply, ReplyResult, WriteRequest,
};
use rand::RngExt;
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;
use test_kit::cluster::with_cluster;
use test_kit::zookeeper::peer::{PeerOptions, SUPER_DIGEST, ZooKeeperPeer};
use test_kit::zookeeper::{ZooKeeperClient, four_letter_word};

use comparison::{Comparison, Pair};
use requests::RandomRequests;

const SEEDS: u64 = 20;
const STEPS: usize = 400;
const SESSIONS: usize = 4;
/// A sweep of containers and TTL nodes would come at different steps in the two systems.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

#[test]
#[ignore = "needs ZooKeeper: .ci/suite zookeeper"]
fn random_requests_get_zookeepers_replies_and_events() {
    let options = ensemble()
        .set(
            "zookeeper.container.check-interval",
            &format!("{} s", SWEEP_INTERVAL.as_secs()),
        )
        .set(
            "zookeeper.super-user.secret",
            &digest_identity(SUPER_DIGEST.as_bytes()).id,
        );
    with_cluster("differential", options, |cluster| {
        let settings = [
            "authProvider.2=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
            "forceSync=no",
        ];
        let options = PeerOptions {
            settings: settings.map(String::from).to_vec(),
            sweep_interval: SWEEP_INTERVAL,
            ..PeerOptions::default()
        };
        let peer = ZooKeeperPeer::start_with(cluster.home(), 1, options)?;
        let mut run = DifferentialRun {
            comparison: Comparison::new(is_at_least_3_9(&peer.address(0))?),
            addresses: Pair {
                zookeeper: peer.addresses(),
                holdfast: cluster.zookeeper_addresses()?,
            },
            sessions: Vec::new(),
            seen: Coverage::default(),
        };
        let number =
            |name: &str, default| std::env::var(name).map_or(Ok(default), |text| text.parse::<u64>());
        let first = number("HOLDFAST_TEST_SEED", 0)?;
        let seeds = number("HOLDFAST_TEST_CASES", SEEDS)?;
        let mut differing = Vec::new();
        for seed in first..first + seeds {
            if let Err(error) = run.run_seed(seed) {
                println!("seed {seed}: {error:#}\n");
                differing.push(seed);
                run.abandon_sessions();
            }
        }
        println!("{:?}", run.seen);
        ensure!(
            differing.is_empty(),
            "the seeds {differing:?} differ; repeat one with HOLDFAST_TEST_SEED=S HOLDFAST_TEST_CASES=1"
        );
        let is_varied =
            run.seen.errors.len() >= 8 && run.seen.served_opcodes.len() >= 18 && run.seen.events > 0;
        ensure!(
            is_varied || seeds < SEEDS,
            "the requests are too uniform: {:?}",
            run.seen
        );
        Ok(())
    });
}

fn is_at_least_3_9(address: &str) -> Result<bool> {
    let answer = four_letter_word(address, "srvr")?;
    let version = answer
        .strip_prefix("Zookeeper version: ")
        .with_context(|| format!("no version in {answer:?}"))?;
    let numbers: Vec<u32> = version
        .split('.')
        .take(2)
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    Ok(numbers[..] >= [3, 9][..])
}

/// What the requests have exercised.
#[derive(Debug, Default)]
struct Coverage {
    replies: usize,
    events: usize,
    served_opcodes: BTreeSet<i32>,
    errors: HashSet<ErrorCode>,
}

struct DifferentialRun {
    comparison: Comparison,
    addresses: Pair<Vec<String>>,
    sessions: Vec<Pair<ZooKeeperClient>>,
    seen: Coverage,
}

impl DifferentialRun {
    fn run_seed(&mut self, seed: u64) -> Result<()> {
        let mut random = RandomRequests::new(seed, self.comparison.is_at_least_3_9);
        for index in 0..SESSIONS {
            let session = self.open(index)?;
            self.sessions.push(session);
        }
        self.catch_up(false)?;
        let base = CreateRequest::new(random.base(), "", CreateMode::Persistent);
        self.exchange(0, &[WriteRequest::Create(base).into()], &mut random)?;
        for step in 0..STEPS {
            let index = random.rng.random_range(0..SESSIONS);
            self.step(index, &mut random)
                .with_context(|| format!("step {step}, session {index}"))?;
        }
        for session in self.sessions.drain(..) {
            session.zookeeper.close()?;
            session.holdfast.close()?;
        }
        Ok(())
    }

    /// Ends the sessions of a seed that has failed, so that their expiry does not disturb a later one.
    fn abandon_sessions(&mut self) {
        for session in self.sessions.drain(..) {
            let _ = session.zookeeper.close();
            let _ = session.holdfast.close();
        }
        self.comparison = Comparison::new(self.comparison.is_at_least_3_9);
    }

    fn open(&mut self, server: usize) -> Result<Pair<ZooKeeperClient>> {
        let session = self
            .addresses
            .as_ref()
            .try_map(|addresses| ZooKeeperClient::connect(&addresses[server % addresses.len()]))?;
        self.comparison
            .add_session(session.as_ref().map(ZooKeeperClient::session_id));
        Ok(session)
    }

    fn step(&mut self, index: usize, random: &mut RandomRequests) -> Result<()> {
        let server = random.rng.random_range(0..3);
        match random.rng.random_range(0..100) {
            0..2 => {
                let new = self.open(server)?;
                std::mem::replace(&mut self.sessions[index], new)
                    .try_map(ZooKeeperClient::close)
                    .context("closeSession")?;
                // ZooKeeper deletes a session's nodes in the order of their hashes.
                self.catch_up(true)
            }
            2..5 => self.reconnect(index, server, random),
            5..9 => self.exchange(index, &[random.auth()], random),
            9..35 => {
                let count = random.rng.random_range(2..10);
                let mut pipelined: Vec<_> = (0..count).map(|_| random.request()).collect();
                // Until ZooKeeper has applied a `setACL`, it checks later writes against the old ACL.
                pipelined
                    .retain(|request| !matches!(request, ClientRequest::Write(WriteRequest::SetAcl { .. })));
                self.exchange(index, &pipelined, random)
            }
            _ => self.exchange(index, &[random.request()], random),
        }
    }

    /// Resumes a session on a new connection, and sets watches as if the client had missed the last few writes.
    fn reconnect(&mut self, index: usize, server: usize, random: &mut RandomRequests) -> Result<()> {
        self.sessions[index] = self.sessions[index]
            .as_ref()
            .zip(self.addresses.as_ref())
            .try_map(|(client, addresses)| {
                client
                    .resume(&addresses[server % addresses.len()])?
                    .context("the session has expired")
            })?;
        let zxids = self.comparison.earlier_zxids(random.rng.random_range(0..30));
        let requests = random.set_watches(zxids);
        let context = format!("{:?}", requests.zookeeper);
        let results = self.sessions[index]
            .as_mut()
            .zip(requests)
            .try_map(|(client, request)| client.call(request))?;
        self.comparison.replies(results).context(context.clone())?;
        self.compare_events(index, false)
            .and_then(|()| self.catch_up(false))
            .context(context)
    }

    fn exchange(
        &mut self,
        index: usize,
        requests: &[ClientRequest],
        random: &mut RandomRequests,
    ) -> Result<()> {
        self.sessions[index]
            .as_mut()
            .try_map(|client| client.send_all(requests.to_vec()))?;
        let mut compare = || {
            for request in requests {
                let results = self.sessions[index].as_mut().try_map(ZooKeeperClient::receive)?;
                self.record(request, &results.zookeeper, random);
                self.comparison
                    .replies(results)
                    .with_context(|| format!("the reply to {request:?}"))?;
                let zxids = self.sessions[index].as_ref().map(ZooKeeperClient::last_zxid_seen);
                self.comparison.zxids(zxids).context("the reply's header")?;
                // Each event has the same place among the replies.
                self.compare_events(index, false)
                    .with_context(|| format!("before the reply to {request:?}"))?;
            }
            let has_write = requests
                .iter()
                .any(|request| matches!(request, ClientRequest::Write(_)));
            if has_write { self.catch_up(false) } else { Ok(()) }
        };
        compare().with_context(|| format!("{requests:?}"))
    }

    fn record(&mut self, request: &ClientRequest, result: &ReplyResult, random: &mut RandomRequests) {
        self.seen.replies += 1;
        match result {
            Ok(_) => self.seen.served_opcodes.insert(request.opcode()),
            Err(error) => self.seen.errors.insert(*error),
        };
        match result {
            Ok(Reply::Path(path) | Reply::Created { path, .. }) => random.remember(path),
            Ok(Reply::Multi(results)) => {
                for result in results {
                    if let MultiResult::Path(path) | MultiResult::Created { path, .. } = result {
                        random.remember(path);
                    }
                }
            }
            _ => {}
        }
    }

    /// Lets every session see all writes so far, and compares the events that this brings.
    fn catch_up(&mut self, is_unordered: bool) -> Result<()> {
        for session in &mut self.sessions {
            session
                .as_mut()
                .try_map(|client| client.send(ClientRequest::Sync { path: "/".into() }))?;
        }
        for index in 0..self.sessions.len() {
            let results = self.sessions[index].as_mut().try_map(ZooKeeperClient::receive)?;
            self.comparison.replies(results).context("the reply to sync")?;
            self.compare_events(index, is_unordered)?;
        }
        Ok(())
    }

    fn compare_events(&mut self, index: usize, is_unordered: bool) -> Result<()> {
        let events = self.sessions[index].as_mut().map(|client| {
            let mut events = client.take_events();
            if is_unordered {
                events.sort();
            }
            events
        });
        self.seen.events += events.zookeeper.len();
        self.comparison
            .events(events)
            .with_context(|| format!("the events of session {index}"))
    }
}
