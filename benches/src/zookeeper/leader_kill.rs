//! What the kill of the leader costs the writers at the other servers.

use super::ensemble::Ensemble;
use super::load;
use crate::raft::load::RETRY;
use crate::rounds::{Readings, join};
use anyhow::{Context, Result, ensure};
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::wait::LATER;
use test_kit::zookeeper::ZooKeeperClient;

/// How long the writers run before the kill, and at least after it.
const MARGIN: Duration = Duration::from_secs(1);

/// What one writer saw.
#[derive(Default)]
struct Outage {
    /// The longest time between two successful writes that ended after the kill.
    gap_ms: f64,
    lost_connections: f64,
    /// Writes that got an error, or were outstanding on a lost connection.
    failed_writes: f64,
}

/// Kills the leader while one session at each other server writes without a pause.
pub fn measure(ensemble: &mut dyn Ensemble) -> Result<Readings> {
    let leader = ensemble.leading_server()?;
    let mut addresses = ensemble.client_addresses()?;
    addresses.remove(leader);
    let kill_at = Instant::now() + MARGIN;
    let mut outages = Vec::new();
    std::thread::scope(|scope| {
        let mut writers = Vec::new();
        for (node, address) in addresses.iter().enumerate() {
            writers.push(scope.spawn(move || write(address, node, kill_at)));
        }
        sleep(MARGIN);
        ensure!(ensemble.leading_server()? == leader, "the leader has changed");
        ensemble.without(leader, &mut || {
            outages = join(std::mem::take(&mut writers))?;
            Ok(())
        })
    })?;
    let all = |value: fn(&Outage) -> f64| outages.iter().map(value);
    Ok(vec![
        ("Gap, ms", all(|outage| outage.gap_ms).fold(0.0, f64::max)),
        ("Lost connections", all(|outage| outage.lost_connections).sum()),
        ("Failed writes", all(|outage| outage.failed_writes).sum()),
    ])
}

/// Writes until a write has succeeded that was sent well after the kill. After a lost connection it tries its server again
/// every few milliseconds, which is sooner than ZooKeeper's own client would.
fn write(address: &str, node: usize, kill_at: Instant) -> Result<Outage> {
    let mut client = ZooKeeperClient::connect(address)?;
    let mut outage = Outage::default();
    let mut last_success = Instant::now();
    loop {
        ensure!(last_success.elapsed() < LATER, "no write succeeds at {address}");
        let sent = Instant::now();
        match client.call(load::write(node)) {
            Ok(Ok(_)) => {
                let gap = last_success.elapsed();
                last_success += gap;
                if last_success > kill_at {
                    outage.gap_ms = outage.gap_ms.max(gap.as_secs_f64() * 1e3);
                }
                if sent > kill_at + MARGIN {
                    return client.close().map(|()| outage);
                }
            }
            Ok(Err(_)) => outage.failed_writes += 1.0,
            Err(_) => {
                outage.failed_writes += 1.0;
                outage.lost_connections += 1.0;
                client = loop {
                    match client.resume(address) {
                        Err(_) if last_success.elapsed() < LATER => sleep(RETRY),
                        resumed => break resumed?.context("the session has expired")?,
                    }
                };
            }
        }
    }
}
