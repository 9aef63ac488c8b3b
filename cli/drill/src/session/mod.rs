//! One fault after another: wait for a steady state, inject the fault at a random moment, wait for the recovery, and measure
//! what was observed in between.

mod measure;
mod slow;
mod workload;

use crate::cases::{self, DrillCase, FailoverTiming};
use crate::change::JobChange;
use crate::checkpoints::CompletedCheckpoints;
use crate::cluster::{DrillCluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::fault::{self, PreparedFault};
use crate::job_state::running;
use crate::kv_probe::KvProbe;
use crate::result::FaultMeasurement;
use crate::rows;
use crate::slowdown::SlowdownMeasurement;
use crate::state::DrillState;
use crate::watch::OutputWatcher;
use crate::{DrillError, DrillOptions, NotSteady, fill};
use holdfast_common::clock::Random;
use holdfast_local::random::SystemRandom;
use holdfast_local::time::Timebase;
use holdfast_rest::model::{ClusterInfo, JobDetails};
use measure::starts;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use workload::Workload;

/// How long the cluster must be steady before a fault.
const STEADY_FOR: Duration = Duration::from_secs(3);
/// The timeout grows by a second for this many keys of state, which a restore from slow storage reads first.
const KEYS_PER_SECOND: u64 = 100_000;
/// A cluster that serves no request for this long is not steady.
const SERVED_US: i64 = 500_000;
/// What is measured of the time before a fault.
const BEFORE_US: i64 = 1_000_000;
/// How long the observation continues after the recovery.
const AFTER: Duration = Duration::from_millis(500);
/// Rows may be missing for so long after a fault, while commits complete, before they count as lost.
const MISSING_ROWS_GRACE_US: i64 = 20_000_000;
/// Moments are kept for this long and one checkpoint interval, so that the last commit is among them.
const KEEP_US: i64 = 5_000_000;

/// A cluster with its job, its probes and its watch.
pub struct DrillSession {
    cluster: DrillCluster,
    time: Timebase,
    writes: KvProbe,
    reads: KvProbe,
    watch: OutputWatcher,
    job: String,
    script: String,
    parallelism: u32,
    load: u64,
    checkpoint_interval: Duration,
    state: Option<DrillState>,
    timing: FailoverTiming,
    out: PathBuf,
    completed: CompletedCheckpoints,
}

struct Baseline {
    attempt: u32,
    starts: Vec<(String, u32, i64)>,
    /// Rows missing and rows doubled since the drill began.
    lost: u64,
    doubled: u64,
    workers: BTreeSet<String>,
    /// The size of its last checkpoint, if it was filled with state.
    state_bytes: Option<u64>,
}

/// A fault or a change that was injected. Times are microseconds of the drill.
struct Injection {
    victim: String,
    at: i64,
    /// When the fault was healed, or the change was complete.
    healed: Option<i64>,
    /// Of a change: when the job got its new plan, and its parallelism before and after.
    switch: Option<(i64, (u32, u32))>,
    /// Of a slow case: what was observed while it lasted.
    slowdown: Option<SlowdownMeasurement>,
}

impl DrillSession {
    /// Submits the job and starts probes and watch.
    ///
    /// # Errors
    /// If the job is rejected, or does not run in time.
    pub async fn open(
        cluster: DrillCluster,
        drill: &DrillOptions,
        timing: FailoverTiming,
        time: Timebase,
    ) -> Result<Self, Box<(DrillCluster, DrillError)>> {
        let out = cluster.out();
        let state = drill.state_bytes.map(DrillState::of_size);
        match Workload::start(&cluster, drill, state, &out, time).await {
            Ok(Workload {
                writes,
                reads,
                watch,
                job,
                script,
                parallelism,
            }) => Ok(Self {
                cluster,
                time,
                writes,
                reads,
                watch,
                job,
                script,
                parallelism,
                load: drill.load,
                checkpoint_interval: drill.checkpoint_interval,
                state,
                timing,
                out,
                completed: CompletedCheckpoints::default(),
            }),
            Err(error) => Err(Box::new((cluster, error))),
        }
    }

    /// Cancels the job. An own cluster is stopped.
    pub async fn close(self, keep: bool) {
        self.cluster.cancel(&self.job).await;
        drop((self.writes, self.reads, self.watch));
        let own = self.cluster.is_own();
        self.cluster.stop(keep).await;
        if !own && !keep {
            let _ = std::fs::remove_dir_all(&self.out);
        }
    }

    #[must_use]
    pub fn cluster(&self) -> &DrillCluster {
        &self.cluster
    }

    fn timeout(&self) -> Duration {
        RECOVERY_TIMEOUT + Duration::from_secs(self.state.map_or(0, |state| state.keys / KEYS_PER_SECOND))
    }

    /// Waits until the job has its state, if it is to have any.
    ///
    /// # Errors
    /// As [`fill::wait`].
    pub async fn fill(&self) -> Result<(), DrillError> {
        match self.state {
            Some(state) => fill::wait(&self.cluster, &self.job, state, self.load, self.timeout()).await,
            None => Ok(()),
        }
    }

    /// Keeps the job's completed checkpoints on record for as long as it is polled.
    pub async fn follow_checkpoints(&self) -> Infallible {
        self.completed.follow(&self.cluster, &self.job).await
    }

    /// Brings one failure about and measures it.
    ///
    /// # Errors
    /// If the cluster does not become steady before the fault, or does not recover: that is a finding, not a sample.
    pub async fn fail(&self, case: DrillCase, number: u32) -> Result<FaultMeasurement, DrillError> {
        self.wait_steady().await?;
        // Any phase of heartbeats, leases and checkpoints.
        let interval_us = u64::try_from(self.checkpoint_interval.as_micros()).unwrap_or(u64::MAX);
        let phase_us = SystemRandom.next_u64() % interval_us.max(1);
        sleep(Duration::from_micros(phase_us)).await;
        let view = self.cluster.view().await?;
        let before = self.before().await?;
        let horizon = self.time.now() - KEEP_US - interval_us.cast_signed();
        self.writes.probe.forget_before(horizon);
        self.reads.probe.forget_before(horizon);
        self.completed.forget();
        self.watch.forget_before(horizon, self.time);

        let mut injection = match JobChange::of(case, number, &self.script, self.parallelism) {
            Some(change) => self.change(change).await?,
            None => {
                let worker = fault::longest_running(&self.cluster, &before.workers)?;
                let fault = fault::choose(case, number.into(), &self.cluster, &view, &[worker])?;
                self.inject(case, fault).await?
            }
        };
        // Until a change is complete, rows and checkpoints may be those of the old tasks. So they may in a slow case.
        let is_gradual = injection.switch.is_some() || injection.slowdown.is_some();
        let at = injection.healed.filter(|_| is_gradual).unwrap_or(injection.at);
        let recovered = self.wait_recovered(case, before.lost, at, injection.healed).await;
        let (job, checkpoint) = recovered.map_err(|source| DrillError::RecoveryTimeout {
            case: cases::name(case),
            run: number,
            victim: injection.victim.clone(),
            timeout: self.timeout(),
            source: Box::new(source),
        })?;
        sleep(AFTER).await;
        if cases::is_partition(case) {
            self.cluster.unblock_workers().await?;
        }
        if let Some(slowdown) = &mut injection.slowdown {
            slowdown.elections = self.cluster.wait_healthy().await?.term.saturating_sub(view.term);
        }
        let unparsable = self.watch.with(|seen| seen.committed.unparsable());
        if unparsable > 0 {
            return Err(DrillError::UnparsableOutput(unparsable));
        }
        Ok(self.measure(case, number, injection, &before, (&job, checkpoint)))
    }

    async fn inject(&self, case: DrillCase, fault: PreparedFault) -> Result<Injection, DrillError> {
        let at = self.time.now();
        let guard = fault.inject(&self.cluster)?;
        let (healed, slowdown) = match self.cluster.slowdown {
            Some(slowdown) => {
                let observed = tokio::select! {
                    observed = self.observe(slowdown, fault.slow_process.as_ref(), at) => observed,
                    never = fault.sustain() => match never {},
                };
                drop(guard);
                (Some(self.time.now()), Some(observed))
            }
            None => (self.fault_duration(case, guard).await, None),
        };
        Ok(Injection {
            victim: fault.victims.join(" and "),
            at,
            healed,
            switch: None,
            slowdown,
        })
    }

    async fn change(&self, change: JobChange) -> Result<Injection, DrillError> {
        let at = self.time.now();
        let switch_ms = change.execute(&self.cluster, &self.job, self.timeout()).await?;
        Ok(Injection {
            victim: change.description,
            at,
            healed: Some(self.time.now()),
            switch: Some((
                self.time.of_unix(switch_ms.saturating_mul(1000)),
                change.parallelism,
            )),
            slowdown: None,
        })
    }

    async fn fault_duration(&self, case: DrillCase, guard: fault::ActiveFault<'_>) -> Option<i64> {
        sleep(cases::fault_duration(case, &self.timing)?).await;
        drop(guard);
        Some(self.time.now())
    }

    /// Waits until everything has been well for a while, and the job has a checkpoint from then.
    async fn wait_steady(&self) -> Result<(), DrillError> {
        let give_up = Instant::now() + self.timeout();
        let mut steady: Option<(Instant, u32, u64)> = None;
        loop {
            let reason = match self.steady().await {
                Ok((attempt, term)) => match steady {
                    Some((since, a, t)) if (a, t) == (attempt, term) => {
                        if since.elapsed() >= STEADY_FOR {
                            return Ok(());
                        }
                        NotSteady::TooRecent
                    }
                    _ => {
                        steady = Some((Instant::now(), attempt, term));
                        continue;
                    }
                },
                Err(reason) => {
                    steady = None;
                    reason
                }
            };
            if Instant::now() >= give_up {
                return Err(DrillError::SteadyStateTimeout {
                    timeout: self.timeout(),
                    source: Box::new(reason),
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The job's attempt and the term, if everything is healthy.
    async fn steady(&self) -> Result<(u32, u64), NotSteady> {
        let view: ClusterInfo = self.cluster.check_health().await?;
        let lately = self.time.now() - SERVED_US;
        for (name, kv) in [("write", &self.writes), ("read", &self.reads)] {
            kv.probe.first_success(lately).ok_or(NotSteady::NotServed(name))?;
        }
        let job = self.cluster.job(&self.job).await?;
        running(&job)?;
        let checkpoints = self.cluster.checkpoints(&self.job).await?;
        let attempt_began = checkpoints.latest.restored.map_or(0, |r| r.restore_timestamp);
        let newest = checkpoints.latest.completed.ok_or(NotSteady::NoCheckpoint)?;
        if newest.trigger_timestamp < attempt_began {
            return Err(NotSteady::NoCheckpoint);
        }
        Ok((job.attempt, view.term))
    }

    async fn before(&self) -> Result<Baseline, DrillError> {
        let job = self.cluster.job(&self.job).await?;
        let (lost, doubled) = self
            .watch
            .with(|seen| (seen.committed.lost(), seen.committed.doubled()));
        let tasks = job.vertices.iter().flat_map(|v| &v.subtasks);
        let newest = match self.state {
            Some(_) => self.cluster.checkpoints(&self.job).await?.latest.completed,
            None => None,
        };
        Ok(Baseline {
            state_bytes: newest.map(|checkpoint| checkpoint.state_size),
            attempt: job.attempt,
            starts: starts(&job),
            lost,
            doubled,
            workers: tasks.map(|task| task.taskmanager_id.clone()).collect(),
        })
    }

    /// Waits for the recovery. Returns the job, and when its next checkpoint completed (Unix ms).
    async fn wait_recovered(
        &self,
        case: DrillCase,
        lost_before: u64,
        at: i64,
        healed: Option<i64>,
    ) -> Result<(JobDetails, i64), NotSteady> {
        let give_up = Instant::now() + self.timeout();
        loop {
            match self.check_recovered(case, lost_before, at, healed).await {
                Ok(found) => return Ok(found),
                Err(reason) if Instant::now() >= give_up => {
                    return Err(reason);
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn check_recovered(
        &self,
        case: DrillCase,
        lost_before: u64,
        at: i64,
        healed: Option<i64>,
    ) -> Result<(JobDetails, i64), NotSteady> {
        for (name, kv) in [("write", &self.writes), ("read", &self.reads)] {
            kv.probe.first_success(at).ok_or(NotSteady::NotServed(name))?;
        }
        let emitted = self
            .watch
            .with(|seen| rows::caught_up(seen.emissions.rows(), at, at));
        emitted.ok_or(NotSteady::NotCaughtUp)?;
        let from = match (case, healed) {
            (DrillCase::StorageOutage, Some(healed)) => healed,
            _ => at,
        };
        self.completed.refresh(&self.cluster, &self.job).await?;
        let from_ms = self.time.to_unix(from).div_euclid(1000);
        let complete = self
            .completed
            .first_after(from_ms)
            .ok_or(NotSteady::NoCheckpoint)?;
        let checkpoint = self.time.of_unix(complete.saturating_mul(1000));
        let (lost, commit) = self.watch.with(|seen| {
            (
                seen.committed.lost(),
                rows::next_commit(&seen.commits, checkpoint),
            )
        });
        if lost > lost_before && self.time.now() - at < MISSING_ROWS_GRACE_US {
            return Err(NotSteady::RowsMissing(lost - lost_before));
        }
        commit.ok_or(NotSteady::NothingCommitted)?;
        self.cluster.check_health().await?;
        let job = self.cluster.job(&self.job).await?;
        running(&job)?;
        Ok((job, complete))
    }
}
