//! Observes a slow case while its fault lasts: until the cluster has moved away from the slow member, or for a fixed time.

use super::measure::usual_latency;
use super::{BEFORE_US, DrillSession};
use crate::cluster::POLL_INTERVAL;
use crate::events;
use crate::job::WORK_PER_MARK;
use crate::job_state::running;
use crate::slowdown::{self, DrillThroughput, Slowdown, SlowdownMeasurement};
use holdfast_local::files::ProcessEntry;
use holdfast_local::time::millis;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the network is slow: several times any timeout that has not adapted.
const SLOW_NETWORK_FOR: Duration = Duration::from_secs(8);
/// Throughput before the fault and after the move is measured for so long.
const THROUGHPUT_WINDOW_US: i64 = 3_000_000;

impl DrillSession {
    /// Returns when the fault that began `at` may be healed. What has not happened in time is left out.
    pub(super) async fn observe(
        &self,
        slowdown: Slowdown,
        victim: Option<&ProcessEntry>,
        at: i64,
    ) -> SlowdownMeasurement {
        let (mut measured, moved) = match (slowdown, victim) {
            (Slowdown::Disk(delay), Some(leader)) => self.observe_disk(leader, delay, at).await,
            (Slowdown::Worker, Some(worker)) => self.observe_worker(worker, at).await,
            _ => {
                sleep(SLOW_NETWORK_FOR).await;
                (SlowdownMeasurement::default(), None)
            }
        };
        let until = moved.unwrap_or_else(|| self.time.now());
        measured.moved = moved.map(|moved| millis(moved - at));
        measured.write_ms = slowdown::write_latency_ms(&self.writes.probe.since(at), at, until);
        measured
    }

    /// Also returns when another leader served.
    async fn observe_disk(
        &self,
        leader: &ProcessEntry,
        delay: Duration,
        at: i64,
    ) -> (SlowdownMeasurement, Option<i64>) {
        let give_up = Instant::now() + self.timeout();
        let usual_ms = usual_latency(&self.writes.probe.since(at - BEFORE_US), at - BEFORE_US, at);
        let mut measured = SlowdownMeasurement::default();
        let mut longest_sync = Duration::ZERO;
        let mut moved = None;
        while (measured.writes_fast.is_none() || longest_sync < delay) && Instant::now() < give_up {
            sleep(POLL_INTERVAL).await;
            longest_sync = longest_sync.max(self.cluster.sync_time(leader).await.unwrap_or_default());
            let view = self.cluster.view().await;
            if !view.is_ok_and(|view| view.leader != Some(leader.id)) {
                continue;
            }
            let stamps = self
                .watch
                .with(|seen| events::timestamps(&seen.events, self.time.to_unix(at), false));
            moved = stamps.claimed.map(|unix_us| self.time.of_unix(unix_us));
            let writes = self.writes.probe.since(at);
            let fast =
                moved.and_then(|moved| slowdown::writes_fast(&writes, usual_ms, moved, self.time.now()));
            measured.writes_fast = fast.map(|fast| millis(fast - at));
        }
        measured.sync_ms = Some(longest_sync.as_secs_f64() * 1e3);
        (measured, moved)
    }

    /// Also returns when all tasks ran on other workers.
    async fn observe_worker(&self, worker: &ProcessEntry, at: i64) -> (SlowdownMeasurement, Option<i64>) {
        let give_up = Instant::now() + self.timeout();
        let mut moved = None;
        while moved.is_none() && Instant::now() < give_up {
            sleep(POLL_INTERVAL).await;
            let Ok(job) = self.cluster.job(&self.job).await else {
                continue;
            };
            let mut tasks = job.vertices.iter().flat_map(|vertex| &vertex.subtasks);
            let has_left = tasks.all(|task| worker.resource_id.as_ref() != Some(&task.taskmanager_id));
            moved = (has_left && running(&job).is_ok()).then(|| self.time.now());
        }
        let until = self.time.now();
        tokio::time::sleep_until(self.time.instant(until + THROUGHPUT_WINDOW_US).into()).await;
        let rate = |from, to| {
            self.watch
                .with(|seen| slowdown::rows_per_second(&seen.work, WORK_PER_MARK, from, to))
        };
        let throughput = DrillThroughput {
            before: rate(at - THROUGHPUT_WINDOW_US, at),
            during: rate(at, until),
            after: rate(until, until + THROUGHPUT_WINDOW_US),
        };
        let measured = SlowdownMeasurement {
            throughput: Some(throughput),
            ..SlowdownMeasurement::default()
        };
        (measured, moved)
    }
}
