//! One kill of the leader, in a new cluster under a delay.

use super::delay::{Delay, Injector};
use super::members::{Coordination, Members};
use super::{BUSY, FAILOVER, WRITE_LATENCY};
use crate::rounds::Readings;
use crate::usage::MachineTime;
use anyhow::{Context, Result, ensure};
use holdfast_drill::stats;
use holdfast_local::probe::{OpenLoopProbe, ProbeSchedule};
use holdfast_local::time::{Timebase, millis};
use nix::sys::signal::Signal;
use std::path::PathBuf;
use std::sync::Barrier;
use std::thread::sleep;
use std::time::Duration;
use test_kit::process;
use test_kit::wait::{self, SOON};

/// Between two writes of the load.
const LOAD_INTERVAL: Duration = Duration::from_millis(100);
/// Between two attempts to write after the kill.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub struct Trial<'a> {
    pub system: &'a Coordination,
    pub delay: Delay,
    pub dir: PathBuf,
    /// From the start of the last cluster to the beginning of the delay.
    pub offset: Duration,
    /// From the beginning of the delay to the kill.
    pub lead: Duration,
    /// The longest wait for a write after the kill.
    pub limit: Duration,
}

pub struct Outcome {
    pub peer_version: Option<String>,
    pub readings: Readings,
}

impl Trial<'_> {
    /// Needs a thread of its own. The trials that run side by side wait for each other's start at the barrier.
    pub fn run(&self, started: &Barrier) -> Result<Outcome> {
        let start = |injector| Ok((injector, self.system.start(&self.dir)?));
        let cluster = Injector::prepare(self.delay).and_then(start);
        started.wait();
        let (injector, members) = cluster?;
        sleep(self.offset);
        // A probe waits for its outstanding writes when it is dropped, so it outlives the members.
        let mut probes = Vec::new();
        let readings = self.measure(&injector, &members, &mut probes);
        let peer_version = members.version.clone();
        drop(members);
        Ok(Outcome {
            peer_version,
            readings: readings?,
        })
    }

    fn measure(
        &self,
        injector: &Injector,
        members: &Members,
        probes: &mut Vec<OpenLoopProbe>,
    ) -> Result<Readings> {
        let count = members.pids.len();
        let first_leader = wait::until("a leader", SOON, || Ok(members.leader()))?;
        let load = members.connect((first_leader + 1) % count)?;
        let clients = (0..count).map(|member| members.connect(member));
        let mut clients = clients.collect::<Result<Vec<_>>>()?;
        let schedule = |interval, in_flight_max| ProbeSchedule {
            interval,
            timeout: self.limit,
            in_flight_max,
        };

        injector.begin(&members.client_addresses)?;
        let machine = MachineTime::now()?;
        let time = Timebase::new();
        probes.push(load.write(time, schedule(LOAD_INTERVAL, 1)));
        sleep(self.lead);
        let writes = probes[0].since(0).into_iter().filter(|write| write.ok);
        let latencies_ms: Vec<f64> = writes.map(|write| millis(write.done - write.sent)).collect();
        self.check_delay(injector, &latencies_ms)?;

        // The delay alone can have changed the leader, or have left the cluster without one.
        let leader = members.leader().unwrap_or(first_leader);
        clients.remove(leader);
        let killed = time.now();
        process::send(members.pids[leader], Signal::SIGKILL).context("cannot kill the leader")?;
        for client in clients {
            probes.push(client.write(time, schedule(RETRY_INTERVAL, usize::MAX)));
        }
        let first_write = || {
            Ok(probes[1..]
                .iter()
                .filter_map(|probe| probe.first_success(killed))
                .min())
        };
        let limit_ms = self.limit.as_secs_f64() * 1e3;
        let failover_ms =
            wait::until("a write", self.limit, first_write).map_or(limit_ms, |at| millis(at - killed));

        let mut readings = vec![(FAILOVER, failover_ms.min(limit_ms))];
        readings.extend(stats::p50(&latencies_ms).map(|ms| (WRITE_LATENCY, ms)));
        readings.push((BUSY, machine.busy_percent_since()?));
        Ok(readings)
    }

    fn check_delay(&self, injector: &Injector, latencies_ms: &[f64]) -> Result<()> {
        let delay_ms = self.delay.duration().as_secs_f64() * 1e3;
        ensure!(
            latencies_ms.iter().all(|ms| *ms >= delay_ms),
            "a write has escaped the delay; the writes took {latencies_ms:?} ms"
        );
        match self.delay {
            Delay::None => ensure!(!latencies_ms.is_empty(), "no write succeeds before the kill"),
            _ => ensure!(injector.delayed() > 0, "no sync or packet was delayed"),
        }
        Ok(())
    }
}
