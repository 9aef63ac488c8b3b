//! etcd's side: the bare election. Its leading member is killed while a client puts every 10 ms.

use super::UNAVAILABLE;
use crate::raft::etcd::{self, put};
use crate::rounds::Bench;
use anyhow::Result;
use holdfast_local::probe::{OpenLoopProbe, ProbeSchedule};
use holdfast_local::time::Timebase;
use holdfast_local::time::millis;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use test_kit::wait::{self, SOON};

const EVERY: Duration = Duration::from_millis(10);
/// As in `holdfast drill`... but a request that waits inside etcd for its election is given the time to be answered.
const DEADLINE: Duration = Duration::from_secs(5);
/// Timeout of a put on one member.
const ATTEMPT: Duration = Duration::from_millis(250);
const STEADY_FOR: Duration = Duration::from_secs(3);

pub fn measure(bench: &mut Bench, case: &str) -> Result<()> {
    let mut etcd = etcd::start(bench)?;
    let since = Timebase::new();
    let schedule = ProbeSchedule {
        interval: EVERY,
        timeout: DEADLINE,
        in_flight_max: usize::MAX,
    };
    let probe = OpenLoopProbe::on_thread(since, schedule, puts(etcd.addresses.clone()));
    bench.repeat(bench.rounds, case, &["etcd"], &mut |_, round| {
        // A phase that has nothing to do with heartbeats.
        std::thread::sleep(STEADY_FOR + Duration::from_millis((round as u64 * 37) % 101));
        let leader = etcd.leader()?;
        let at = since.now();
        etcd.members[leader].kill();
        let killed = since.now();
        wait::until("a put", SOON, || Ok(probe.first_success(killed)))?;
        etcd.members[leader].revive()?;
        std::thread::sleep(Duration::from_secs(1));
        Ok(vec![(UNAVAILABLE, millis(probe.longest_gap_us(at, since.now())))])
    })
}

type PendingPut = std::pin::Pin<Box<dyn Future<Output = bool> + Send>>;

/// Puts through one member after the other, beginning with the one that served last.
fn puts(addresses: Vec<String>) -> impl FnOnce() -> Box<dyn FnMut(u64) -> PendingPut> + Send + 'static {
    move || {
        let channels: Arc<Vec<_>> = Arc::new(addresses.iter().filter_map(|a| lazy(a).ok()).collect());
        let last = Arc::new(AtomicUsize::new(0));
        Box::new(move |number| -> PendingPut {
            let (channels, last) = (channels.clone(), last.clone());
            Box::pin(async move {
                loop {
                    let at = last.load(Ordering::Relaxed);
                    let Some(channel) = channels.get(at % channels.len().max(1)) else {
                        return false;
                    };
                    let put = put(channel, format!("drill/{}", number % 256), "drill".into());
                    if let Ok(Ok(())) = tokio::time::timeout(ATTEMPT, put).await {
                        return true;
                    }
                    // The first request to fail moves all requests to the next member.
                    let _ = last.compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
        })
    }
}

fn lazy(address: &str) -> Result<tonic::transport::Channel> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.tcp_nodelay(true).connect_timeout(ATTEMPT).connect_lazy())
}
