//! Closed-loop loads: every reply is followed by the next request, so the number of outstanding requests is constant.

use super::ensemble::Ensemble;
use crate::raft::load::VALUE_BYTES;
use crate::rounds::{Readings, join};
use crate::usage::cpu_seconds;
use anyhow::Result;
use holdfast_drill::stats::Samples;
use holdfast_tree::wire::{ClientRequest, CreateMode, CreateRequest, WriteRequest};
use std::collections::VecDeque;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use test_kit::zookeeper::client::{ZooKeeperClient, get_data, set_data};

/// The nodes that are written and read in turn.
const NODES: usize = 1024;
/// The requests under way in a load on all servers.
const OUTSTANDING: usize = 256;
/// The sessions that share them, evenly spread over the servers.
const SESSIONS: usize = 6;
const PING_INTERVAL: Duration = Duration::from_millis(100);
const VALUE: [u8; VALUE_BYTES] = [b'v'; _];

/// Makes the request for a node.
pub type Request = fn(usize) -> ClientRequest;

/// Where a load goes. A single server gets one request at a time.
#[derive(Clone, Copy)]
pub enum Target {
    All,
    Leader,
    Follower,
}

fn path(node: usize) -> String {
    format!("/bench-{:04}", node % NODES)
}

pub fn write(node: usize) -> ClientRequest {
    set_data(&path(node), &VALUE)
}

pub fn read(node: usize) -> ClientRequest {
    get_data(&path(node))
}

/// Runs `work` while one more session pings each server. ZooKeeper 3.8.0 can overlook a committed write until its next request
/// arrives (ZOOKEEPER-4537), and a closed loop sends none.
pub fn with_pings<T>(ensemble: &dyn Ensemble, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let addresses = ensemble.client_addresses()?;
    let clients = addresses.iter().map(|address| ZooKeeperClient::connect(address));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    std::thread::scope(|scope| {
        let (running, ended) = channel::<()>();
        let pings = scope.spawn(move || {
            while ended.recv_timeout(PING_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                clients.iter_mut().try_for_each(ZooKeeperClient::ping)?;
            }
            clients.into_iter().try_for_each(ZooKeeperClient::close)
        });
        let result = work();
        drop(running);
        let pinged = join(vec![pings]);
        result.and_then(|value| pinged.map(|_| value))
    })
}

pub fn create_nodes(ensemble: &dyn Ensemble) -> Result<()> {
    let mut client = ZooKeeperClient::connect(&ensemble.client_addresses()?[0])?;
    let create = |node| CreateRequest::new(path(node), VALUE.to_vec(), CreateMode::Persistent);
    let requests = (0..NODES).map(|node| WriteRequest::Create(create(node)).into());
    drive(&mut client, OUTSTANDING, requests)?;
    client.close()
}

/// Runs a load for `time`, after a sixth of that without counting. Fails if a request does.
pub fn measure(
    ensemble: &dyn Ensemble,
    request: Request,
    target: Target,
    time: Duration,
) -> Result<Readings> {
    let leader = ensemble.leading_server()?;
    let (first_server, sessions, outstanding) = match target {
        Target::All => (leader, SESSIONS, OUTSTANDING),
        Target::Leader => (leader, 1, 1),
        Target::Follower => (leader + 1, 1, 1),
    };
    let addresses = ensemble.client_addresses()?;
    let mut clients = Vec::new();
    for address in addresses.iter().cycle().skip(first_server).take(sessions) {
        clients.push(ZooKeeperClient::connect(address)?);
    }
    let mut drive_all = |end: Instant| {
        std::thread::scope(|scope| {
            let threads = clients.iter_mut().enumerate().map(|(number, client)| {
                let nodes = (number * NODES / sessions..).take_while(move |_| Instant::now() < end);
                scope.spawn(move || drive(client, (outstanding + number) / sessions, nodes.map(request)))
            });
            join(threads.collect())
        })
    };
    drive_all(Instant::now() + time / 6)?;
    let before = cpu_seconds(&ensemble.pids()?)?;
    let start = Instant::now();
    let latencies = drive_all(start + time)?;
    let seconds = start.elapsed().as_secs_f64();
    let cpu_seconds = cpu_seconds(&ensemble.pids()?)? - before;
    clients.into_iter().try_for_each(ZooKeeperClient::close)?;
    let latencies: Samples = latencies.into_iter().flatten().collect();
    Ok(match target {
        Target::All => vec![
            ("Requests per CPU-second", latencies.len() as f64 / cpu_seconds),
            ("Requests per second", latencies.len() as f64 / seconds),
            ("Latency p99, ms", latencies.p99()),
        ],
        Target::Leader | Target::Follower => vec![
            ("Latency p50, ms", latencies.p50()),
            ("Latency p99, ms", latencies.p99()),
        ],
    })
}

/// Keeps `outstanding` of the requests under way until all are answered. Returns their latencies in milliseconds.
fn drive(
    client: &mut ZooKeeperClient,
    outstanding: usize,
    mut requests: impl Iterator<Item = ClientRequest>,
) -> Result<Vec<f64>> {
    let mut sent = VecDeque::new();
    let mut latencies_ms = Vec::new();
    loop {
        let next = requests.by_ref().take(outstanding - sent.len());
        client.send_all(next.inspect(|_| sent.push_back(Instant::now())))?;
        if sent.is_empty() {
            return Ok(latencies_ms);
        }
        for reply in client.receive_all()? {
            reply?;
            latencies_ms.extend(sent.pop_front().map(|at| at.elapsed().as_secs_f64() * 1e3));
        }
    }
}
