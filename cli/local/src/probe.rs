//! An open-loop probe: it starts a request at a fixed interval, whatever became of the earlier ones, so a stall is measured by
//! every request that it delays. The caller supplies the request.

use crate::time::{Timebase, longest_gap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout_at};

/// When a probe sends, and when it gives a request up.
#[derive(Debug, Clone, Copy)]
pub struct ProbeSchedule {
    /// Between two requests.
    pub interval: Duration,
    /// Counted from when a request was due.
    pub timeout: Duration,
    /// Further requests fail at once, so that a stall does not pile up sockets.
    pub in_flight_max: usize,
}

/// A finished request. Times are microseconds of the probe's [`Timebase`].
#[derive(Debug, Clone, Copy)]
pub struct ProbeSample {
    /// Its number, from 1.
    pub number: u64,
    /// When it was due.
    pub sent: i64,
    /// When it succeeded, failed or timed out.
    pub done: i64,
    pub ok: bool,
}

#[derive(Default)]
struct ProbeState {
    samples: Mutex<Vec<ProbeSample>>,
    is_stopping: AtomicBool,
}

impl ProbeState {
    fn samples(&self) -> MutexGuard<'_, Vec<ProbeSample>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running probe. Dropping it stops it.
pub struct OpenLoopProbe {
    state: Arc<ProbeState>,
    thread: Option<JoinHandle<()>>,
    _task: JoinSet<()>,
}

impl OpenLoopProbe {
    /// Probes on the current runtime. `request` gets the request's number, and its future says whether it succeeded.
    pub fn spawn<R, F>(time: Timebase, schedule: ProbeSchedule, request: R) -> Self
    where
        R: FnMut(u64) -> F + Send + 'static,
        F: Future<Output = bool> + Send + 'static,
    {
        let state = Arc::new(ProbeState::default());
        let mut task = JoinSet::new();
        task.spawn(drive(Arc::clone(&state), time, schedule, request));
        Self {
            state,
            thread: None,
            _task: task,
        }
    }

    /// Probes on a thread with its own runtime, for callers that block. `make_request` is called on that runtime.
    pub fn on_thread<M, R, F>(time: Timebase, schedule: ProbeSchedule, make_request: M) -> Self
    where
        M: FnOnce() -> R + Send + 'static,
        R: FnMut(u64) -> F,
        F: Future<Output = bool> + Send + 'static,
    {
        let state = Arc::new(ProbeState::default());
        let shared = Arc::clone(&state);
        let thread = std::thread::spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(async { drive(shared, time, schedule, make_request()).await })
                }
                Err(error) => tracing::error!(%error, "failed to start the probe's runtime"),
            }
        });
        Self {
            state,
            thread: Some(thread),
            _task: JoinSet::new(),
        }
    }

    /// The finished requests that were due at `from` or later, in no particular order.
    #[must_use]
    pub fn since(&self, from: i64) -> Vec<ProbeSample> {
        self.state
            .samples()
            .iter()
            .filter(|s| s.sent >= from)
            .copied()
            .collect()
    }

    /// Drops the samples of requests that were due before `at`.
    pub fn forget_before(&self, at: i64) {
        self.state.samples().retain(|s| s.sent >= at);
    }

    /// When the first request that was due at `at` or later succeeded.
    #[must_use]
    pub fn first_success(&self, at: i64) -> Option<i64> {
        let samples = self.state.samples();
        samples
            .iter()
            .filter(|s| s.ok && s.sent >= at)
            .map(|s| s.done)
            .min()
    }

    /// The longest time without a successful request that overlaps `from..to`, in microseconds.
    #[must_use]
    pub fn longest_gap_us(&self, from: i64, to: i64) -> i64 {
        let mut ends: Vec<i64> = self
            .state
            .samples()
            .iter()
            .filter(|s| s.ok)
            .map(|s| s.done)
            .collect();
        ends.sort_unstable();
        let (begin, end) = longest_gap(ends, from, to);
        end - begin
    }

    /// Sends no further request. A probe on its own thread also waits for the requests in flight.
    pub fn stop(&mut self) {
        self.state.is_stopping.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

impl Drop for OpenLoopProbe {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Sends on schedule. After a late timer, everything that is due is sent at once, and latency counts from when it was due.
async fn drive<R, F>(state: Arc<ProbeState>, time: Timebase, schedule: ProbeSchedule, mut request: R)
where
    R: FnMut(u64) -> F,
    F: Future<Output = bool> + Send + 'static,
{
    let mut in_flight = JoinSet::new();
    let mut due = std::time::Instant::now();
    let mut number = 0;
    while !state.is_stopping.load(Ordering::Relaxed) {
        sleep_until(due.into()).await;
        while in_flight.try_join_next().is_some() {}
        number += 1;
        let attempt = (in_flight.len() < schedule.in_flight_max).then(|| request(number));
        let state = Arc::clone(&state);
        in_flight.spawn(async move {
            let ok = match attempt {
                Some(attempt) => timeout_at((due + schedule.timeout).into(), attempt).await == Ok(true),
                None => false,
            };
            let sample = ProbeSample {
                number,
                sent: time.of_instant(due),
                done: time.now(),
                ok,
            };
            state.samples().push(sample);
        });
        due += schedule.interval;
    }
    in_flight.join_all().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEDULE: ProbeSchedule = ProbeSchedule {
        interval: Duration::from_millis(5),
        timeout: Duration::from_millis(100),
        in_flight_max: usize::MAX,
    };

    #[test]
    fn a_gap_is_the_time_between_successful_requests() {
        let sample = |(sent, done, ok)| ProbeSample {
            number: 0,
            sent,
            done,
            ok,
        };
        let probe = OpenLoopProbe {
            state: Arc::default(),
            thread: None,
            _task: JoinSet::new(),
        };
        let samples = [
            (0, 1, true),
            (10, 260, false),
            (20, 205, true),
            (30, 203, true),
            (210, 211, true),
        ];
        probe.state.samples().extend(samples.map(sample));
        assert_eq!(probe.longest_gap_us(5, 211), 202);
        assert_eq!(probe.first_success(5), Some(203));
        assert_eq!(probe.first_success(500), None);
    }

    #[test]
    fn a_probe_sees_a_stall() {
        let time = Timebase::new();
        // Requests 21 to 60 fail.
        let mut probe =
            OpenLoopProbe::on_thread(
                time,
                SCHEDULE,
                || |number| async move { !(21..=60).contains(&number) },
            );
        while !probe.since(0).iter().any(|sample| sample.number > 60) {
            std::thread::sleep(SCHEDULE.interval);
        }
        probe.stop();
        let mut samples = probe.since(0);
        samples.sort_by_key(|sample| sample.number);
        // A late timer moves when a request ends, but not when it was due.
        for (number, sample) in (1..).zip(&samples) {
            assert_eq!((sample.number, sample.ok), (number, !(21..=60).contains(&number)));
            let due_us = samples[0].sent + 5000 * (number as i64 - 1);
            assert!(sample.sent.abs_diff(due_us) <= 1, "{sample:?}");
        }
        assert!(probe.first_success(samples[20].sent) >= Some(samples[60].sent));
    }

    #[tokio::test]
    async fn hanging_requests_time_out_and_are_bounded() {
        let schedule = ProbeSchedule {
            in_flight_max: 1,
            ..SCHEDULE
        };
        let probe = OpenLoopProbe::spawn(Timebase::new(), schedule, |_| std::future::pending());
        while !probe.since(0).iter().any(|sample| sample.number == 1) {
            tokio::time::sleep(SCHEDULE.interval).await;
        }
        let samples = probe.since(0);
        assert!(samples.iter().all(|sample| !sample.ok));
        assert_eq!(
            samples[0].number, 2,
            "the second fails at once, before the first times out"
        );
    }
}
