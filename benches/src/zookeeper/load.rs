//! Closed-loop loads: every reply is followed by the next request, so the number of outstanding requests is constant.

use super::connection::LoadConnection;
use super::ensemble::Ensemble;
use crate::load::VALUE_BYTES;
use anyhow::{Result, anyhow};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use holdfast_drill::stats::Samples;
use holdfast_proto::zookeeper::AclEntry;
use holdfast_tree::wire::{ClientRequest, CreateForm, CreateRequest, ReadRequest, WriteRequest};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The nodes that are written and read in turn.
pub const NODES: usize = 1024;
/// The requests under way in a load on all servers.
pub const OUTSTANDING: usize = 256;
/// The sessions that share them, evenly spread over the servers.
const SESSIONS: usize = 6;
const ALL_PERMISSIONS: i32 = 31;

/// What a load asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// `setData`.
    Write,
    /// `getData` without a watch.
    Read,
}

/// Where a load's requests go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadTarget {
    /// [`OUTSTANDING`] requests at all servers.
    All,
    /// One request at the leader.
    Leader,
    /// One request at a follower.
    Follower,
}

/// What a load measured.
#[derive(Debug, Clone, Serialize)]
pub struct LoadResult {
    /// Writes or reads.
    pub access: Access,
    /// Where they went.
    pub target: LoadTarget,
    /// Requests that were answered, all of them with success.
    pub requests: usize,
    /// Requests per second.
    pub per_second: f64,
    /// The CPU time of all three servers.
    pub cpu_seconds: f64,
    /// Median latency.
    pub p50_ms: f64,
    /// 99th percentile of the latency.
    pub p99_ms: f64,
}

fn path(node: usize) -> String {
    format!("/bench-{node:04}")
}

fn data() -> Option<Bytes> {
    Some(Bytes::from_static(&[b'v'; VALUE_BYTES]))
}

pub(super) fn request(access: Access, node: usize) -> ClientRequest {
    let path = path(node);
    match access {
        Access::Write => ClientRequest::Write(WriteRequest::SetData {
            path,
            data: data(),
            version: -1,
        }),
        Access::Read => ClientRequest::Read(ReadRequest::GetData { path, watch: false }),
    }
}

/// Creates the [`NODES`].
///
/// # Errors
/// If a create fails.
pub fn create_nodes(runtime: &Runtime, ensemble: &dyn Ensemble) -> Result<()> {
    let address = ensemble.addresses()?.swap_remove(ensemble.leader()?);
    let mut connection = runtime.block_on(LoadConnection::open(&address))?;
    let anyone = AclEntry {
        permissions: ALL_PERMISSIONS,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    };
    let create = |node| {
        ClientRequest::Write(WriteRequest::Create(CreateRequest {
            form: CreateForm::Plain,
            path: path(node),
            data: data(),
            acl: vec![anyone.clone()],
            flags: 0,
        }))
    };
    let creates: Vec<ClientRequest> = (0..NODES).map(create).collect();
    runtime.block_on(drive(&mut connection, OUTSTANDING, creates.iter()))?;
    runtime.block_on(connection.close());
    Ok(())
}

/// Runs a load for `time`, after a sixth of that without counting.
///
/// # Errors
/// If a request fails or a connection is lost.
pub fn measure(
    runtime: &Runtime,
    ensemble: &dyn Ensemble,
    access: Access,
    target: LoadTarget,
    time: Duration,
) -> Result<LoadResult> {
    let addresses = ensemble.addresses()?;
    let leader = ensemble.leader()?;
    let (first_server, sessions, outstanding) = match target {
        LoadTarget::All => (leader, SESSIONS, OUTSTANDING),
        LoadTarget::Leader => (leader, 1, 1),
        LoadTarget::Follower => (leader + 1, 1, 1),
    };
    let servers = addresses.iter().cycle().skip(first_server).take(sessions);
    let mut connections =
        runtime.block_on(try_join_all(servers.map(|address| LoadConnection::open(address))))?;
    let requests: Vec<ClientRequest> = (0..NODES).map(|node| request(access, node)).collect();
    runtime.block_on(drive_all(&mut connections, outstanding, &requests, time / 6))?;

    let cpu_before = ensemble.cpu_time()?;
    let start = Instant::now();
    let latencies = runtime.block_on(drive_all(&mut connections, outstanding, &requests, time))?;
    let elapsed = start.elapsed();
    let cpu_time = ensemble.cpu_time()?.saturating_sub(cpu_before);
    runtime.block_on(join_all(connections.into_iter().map(LoadConnection::close)));
    let latencies: Samples = latencies.into_iter().flatten().collect();
    Ok(LoadResult {
        access,
        target,
        requests: latencies.len(),
        per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
        cpu_seconds: cpu_time.as_secs_f64(),
        p50_ms: latencies.p50(),
        p99_ms: latencies.p99(),
    })
}

/// Shares `outstanding` among the connections, each of which begins at another request. Returns their latencies.
async fn drive_all(
    connections: &mut [LoadConnection],
    outstanding: usize,
    requests: &[ClientRequest],
    time: Duration,
) -> Result<Vec<Vec<f64>>> {
    let end = Instant::now() + time;
    let sessions = connections.len();
    let loops = connections.iter_mut().enumerate().map(|(number, connection)| {
        let share = (outstanding + number) / sessions;
        let own = requests.iter().cycle().skip(number * requests.len() / sessions);
        drive(connection, share, own.take_while(move |_| Instant::now() < end))
    });
    try_join_all(loops).await
}

/// Keeps `outstanding` of the requests under way until all are answered. Returns their latencies in milliseconds.
async fn drive(
    connection: &mut LoadConnection,
    outstanding: usize,
    mut requests: impl Iterator<Item = &ClientRequest>,
) -> Result<Vec<f64>> {
    let mut latencies_ms = Vec::new();
    loop {
        for request in requests.by_ref().take(outstanding - connection.outstanding()) {
            connection.queue(request);
        }
        if connection.outstanding() == 0 {
            return Ok(latencies_ms);
        }
        connection.exchange().await?;
        while let Some((result, latency)) = connection.next_reply()? {
            result.map_err(|code| anyhow!("a request has failed with {code:?}"))?;
            latencies_ms.push(latency.as_secs_f64() * 1e3);
        }
    }
}
