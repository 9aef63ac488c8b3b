//! The open-loop probe of [`holdfast_local::probe`] over the key-value routes of REST, with a check that no acknowledged
//! write is lost.

use crate::rest::{Call, Rest, send};
use anyhow::{Result, ensure};
use holdfast_local::probe::{OpenLoopProbe, ProbeSample, ProbeSchedule};
use holdfast_local::time::Timebase;
use hyper::Method;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Timeout of one request on one coordinator. With a short one, no request succeeds on a busy machine.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// A request tries each coordinator once; no test has more.
const COORDINATORS_MAX: u32 = 9;
/// Requests in flight; more are not started (and count as failed), so that a stall does not pile up sockets.
const IN_FLIGHT_MAX: usize = 16;

/// What is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `PUT /v1/kv/KEY` with a key of its own.
    Write,
    /// `GET /v1/kv/KEY` of one key, linearizable.
    Read,
}

type ErrorCounts = Arc<Mutex<BTreeMap<String, usize>>>;

/// A running probe.
pub struct Probe {
    kind: Kind,
    prefix: String,
    time: Timebase,
    probe: OpenLoopProbe,
    errors: ErrorCounts,
}

impl Probe {
    /// Starts a request every `interval`, at the coordinators of `rest` in turn. The addresses are read for every request,
    /// so a coordinator that restarts on another port is found.
    #[must_use]
    pub fn start(rest: &Rest, kind: Kind, interval: Duration) -> Self {
        let prefix = format!("probe-{:08x}", rand::random::<u32>());
        let errors = ErrorCounts::default();
        let client = Arc::new(KvRequests {
            kind,
            prefix: prefix.clone(),
            rest: rest.clone(),
            errors: errors.clone(),
        });
        let schedule = ProbeSchedule {
            interval,
            timeout: REQUEST_DEADLINE * COORDINATORS_MAX,
            in_flight_max: IN_FLIGHT_MAX,
        };
        let time = Timebase::new();
        let probe = OpenLoopProbe::on_thread(time, schedule, || {
            move |number| {
                let client = client.clone();
                async move {
                    client
                        .request(number)
                        .await
                        .map_err(|error| client.count(&error))
                        .is_ok()
                }
            }
        });
        Self {
            kind,
            prefix,
            time,
            probe,
            errors,
        }
    }

    /// The longest time without a successful response that overlaps `from..to`.
    #[must_use]
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let gap_us = self
            .probe
            .longest_gap_us(self.time.of_instant(from), self.time.of_instant(to));
        Duration::from_micros(gap_us.max(0).unsigned_abs())
    }

    /// The time from `at` to the first success of a request that was due after it.
    #[must_use]
    pub fn first_success_after(&self, at: Instant) -> Option<Duration> {
        let done = self.probe.first_success(self.time.of_instant(at))?;
        Some(self.time.instant(done).saturating_duration_since(at))
    }

    /// The requests that have succeeded so far.
    #[must_use]
    pub fn successes(&self) -> Vec<ProbeSample> {
        self.probe
            .since(0)
            .into_iter()
            .filter(|sample| sample.ok)
            .collect()
    }

    /// How often each error has occurred, for messages.
    #[must_use]
    pub fn errors(&self) -> BTreeMap<String, usize> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops the probe and waits for its last responses.
    pub fn stop(&mut self) {
        self.probe.stop();
    }

    /// After [`Self::stop`]: every acknowledged write must be readable, linearizably.
    ///
    /// # Errors
    /// Names the writes that are lost.
    pub fn check_writes(&self, rest: &Rest) -> Result<usize> {
        ensure!(self.kind == Kind::Write, "only a probe of writes can be checked");
        let acknowledged = self.successes();
        ensure!(
            !acknowledged.is_empty(),
            "no write was acknowledged: {:?}",
            self.errors()
        );
        let mut lost = Vec::new();
        for sample in &acknowledged {
            let key = format!("{}-{}", self.prefix, sample.number);
            let reply = rest.call(&Call::get(format!("/v1/kv/{key}")), Duration::from_secs(10))?;
            if !reply.status.is_success() {
                lost.push(format!("{key}: {}", reply.status));
            }
        }
        ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost: {:?}",
            lost.len(),
            acknowledged.len(),
            lost.iter().take(10).collect::<Vec<_>>()
        );
        Ok(acknowledged.len())
    }
}

struct KvRequests {
    kind: Kind,
    prefix: String,
    rest: Rest,
    errors: ErrorCounts,
}

impl KvRequests {
    /// Asks each coordinator once, beginning with another one every time.
    async fn request(&self, number: u64) -> Result<()> {
        let addresses = self.rest.addresses();
        let mut last = anyhow::anyhow!("no coordinator is known");
        for i in 0..addresses.len() {
            let at = (usize::try_from(number).unwrap_or(0) + i) % addresses.len();
            match self.try_at(&addresses[at], number).await {
                Ok(()) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn try_at(&self, address: &str, number: u64) -> Result<()> {
        let call = match self.kind {
            Kind::Write => Call::new(Method::PUT, format!("/v1/kv/{}-{number}", self.prefix))
                .header("content-type", "application/octet-stream")
                .body(number.to_string()),
            Kind::Read => Call::get(format!("/v1/kv/{}", self.prefix)),
        };
        let reply = send(address, &call, REQUEST_DEADLINE).await?;
        // The probe of reads never wrote its key: that it is absent is the right, linearizable answer.
        let absent = self.kind == Kind::Read && reply.status == hyper::StatusCode::NOT_FOUND;
        ensure!(
            absent || reply.status.is_success(),
            "{}: {}",
            reply.status,
            reply.text()
        );
        Ok(())
    }

    fn count(&self, error: &anyhow::Error) {
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        *errors.entry(shorten(error)).or_default() += 1;
    }
}

/// An error's text without what differs from request to request.
fn shorten(error: &anyhow::Error) -> String {
    let text: String = format!("{error:#}")
        .chars()
        .filter(|c| !c.is_ascii_digit())
        .collect();
    text.chars().take(160).collect()
}
