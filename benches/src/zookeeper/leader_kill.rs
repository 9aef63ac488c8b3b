//! What the kill of the leader costs the writers at the other servers.

use super::connection::LoadConnection;
use super::ensemble::Ensemble;
use super::load::{Access, request};
use crate::load::RETRY;
use anyhow::{Context, Result, ensure};
use serde::Serialize;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long the writers run before the kill, and at least after it.
const MARGIN: Duration = Duration::from_secs(1);
/// A writer without a successful write for this long ends the benchmark.
const GIVE_UP: Duration = Duration::from_secs(60);

/// What one writer saw.
#[derive(Debug, Clone, Default, Serialize)]
pub struct WriterOutage {
    /// The longest time between two successful writes that ended after the kill.
    pub gap_ms: f64,
    /// Connections that it lost.
    pub lost_connections: u64,
    /// Writes that got an error, or were outstanding on a lost connection.
    pub failed_writes: u64,
}

/// Kills the leader while one session at each other server writes without a pause. Starts it again afterwards.
///
/// # Errors
/// If the writers are not served again, or the server does not rejoin.
pub fn measure(ensemble: &mut dyn Ensemble) -> Result<Vec<WriterOutage>> {
    // The writers run on its worker while this thread kills.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let leader = ensemble.leader()?;
    let killed_at = Arc::new(OnceLock::new());
    let mut writers = Vec::new();
    for (index, address) in ensemble.addresses()?.into_iter().enumerate() {
        if index != leader {
            let connection = runtime.block_on(LoadConnection::open(&address))?;
            writers.push(runtime.spawn(write(connection, address, index, Arc::clone(&killed_at))));
        }
    }
    std::thread::sleep(MARGIN);
    ensure!(
        ensemble.leader()? == leader,
        "the leader has changed before the kill"
    );
    killed_at.get_or_init(Instant::now);
    ensemble.kill(leader)?;
    let outages = writers.into_iter().map(|writer| runtime.block_on(writer)?);
    let outages = outages.collect::<Result<_>>()?;
    ensemble.restart(leader)?;
    Ok(outages)
}

/// Writes until a write has succeeded that was sent well after the kill. After a lost connection it tries its server again
/// every few milliseconds, which is sooner than ZooKeeper's own client would.
async fn write(
    mut connection: LoadConnection,
    address: String,
    node: usize,
    killed_at: Arc<OnceLock<Instant>>,
) -> Result<WriterOutage> {
    let request = request(Access::Write, node);
    let mut outage = WriterOutage::default();
    let mut last_success = Instant::now();
    loop {
        ensure!(last_success.elapsed() < GIVE_UP, "no write succeeds at {address}");
        let sent = Instant::now();
        match connection.call(&request).await {
            Ok(Ok(_)) => {
                let gap = last_success.elapsed();
                last_success += gap;
                let Some(killed_at) = killed_at.get() else {
                    continue;
                };
                outage.gap_ms = outage.gap_ms.max(gap.as_secs_f64() * 1e3);
                if sent > *killed_at + MARGIN {
                    connection.close().await;
                    return Ok(outage);
                }
            }
            Ok(Err(_)) => outage.failed_writes += 1,
            Err(_) => {
                outage.failed_writes += 1;
                outage.lost_connections += 1;
                connection = reconnect(&connection, &address).await?;
            }
        }
    }
}

async fn reconnect(lost: &LoadConnection, address: &str) -> Result<LoadConnection> {
    let start = Instant::now();
    loop {
        match lost.resume(address).await {
            Err(_) if start.elapsed() < GIVE_UP => tokio::time::sleep(RETRY).await,
            resumed => return resumed.with_context(|| format!("failed to resume the session at {address}")),
        }
    }
}
