//! Observes the user's jobs through the leader: their tasks, their checkpoints, and the errors that end a drill.

use crate::checkpoints::CompletedCheckpoints;
use crate::cluster::{DrillCluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::job_state::{self, checkpoint_interval_ms, is_finished, tasks};
use crate::{DrillError, NotSteady};
use holdfast_common::config::options;
use holdfast_local::time::Timebase;
use holdfast_rest::client::RestRequest;
use holdfast_rest::model::{CheckpointConfigInfo, ClusterInfo, JobDetails};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A job that restarts so often while no fault is injected has an error of its own.
const RESTARTS_MAX: u32 = 6;

/// The jobs of the drilled script. Its clock is the drill's: milliseconds since their submission.
pub struct DrilledJobs<'a> {
    cluster: &'a DrillCluster,
    time: Timebase,
    jobs: Vec<DrilledJob>,
    /// How long the jobs may go without reading a row before the drill gives up.
    timeout: Duration,
}

struct DrilledJob {
    id: String,
    parallelism: u32,
    /// Zero if it has no periodic checkpoints.
    interval: Duration,
    completed: CompletedCheckpoints,
}

/// The cluster and the jobs at one moment.
pub struct JobsObservation {
    pub view: ClusterInfo,
    /// In the order of submission.
    pub jobs: Vec<JobDetails>,
}

impl JobsObservation {
    /// The jobs that have not finished.
    pub fn unfinished(&self) -> impl Iterator<Item = &JobDetails> {
        self.jobs.iter().filter(|job| !is_finished(job))
    }

    /// The attempts that all jobs have begun.
    pub fn attempts(&self) -> u32 {
        self.jobs.iter().map(|job| job.attempt).sum()
    }
}

impl<'a> DrilledJobs<'a> {
    /// Looks up jobs that were just submitted.
    ///
    /// # Errors
    /// If the cluster does not know one.
    pub async fn find(cluster: &'a DrillCluster, ids: Vec<String>) -> Result<Self, DrillError> {
        let time = Timebase::new();
        let mut jobs = Vec::new();
        for id in ids {
            let request = RestRequest::get(format!("/v1/jobs/{id}/checkpoints/config"));
            let config: CheckpointConfigInfo = cluster.read(&request).await?;
            let details = cluster.job(&id).await?;
            jobs.push(DrilledJob {
                id,
                parallelism: details.parallelism,
                interval: Duration::from_millis(checkpoint_interval_ms(&config)),
                completed: CompletedCheckpoints::default(),
            });
        }
        let interval = jobs.iter().map(|job| job.interval).max().unwrap_or_default();
        let timeout = RECOVERY_TIMEOUT + 2 * interval + cluster.settings.get(&options::HEARTBEAT_TIMEOUT)?;
        Ok(Self {
            cluster,
            time,
            jobs,
            timeout,
        })
    }

    /// The slots that they take together.
    pub fn parallelism(&self) -> u32 {
        self.jobs.iter().map(|job| job.parallelism).sum()
    }

    /// The longest time between two checkpoints that the settings ask for; zero without periodic checkpoints.
    pub fn checkpoint_interval(&self) -> Duration {
        self.jobs.iter().map(|job| job.interval).max().unwrap_or_default()
    }

    pub fn now_ms(&self) -> u64 {
        (self.time.now() / 1000).cast_unsigned()
    }

    /// A timestamp on the drill's clock; 0 for an earlier one.
    pub fn of_unix_ms(&self, unix_ms: i64) -> u64 {
        (self.time.of_unix(unix_ms.saturating_mul(1000)).max(0) / 1000).cast_unsigned()
    }

    /// For each job, when its checkpoints completed.
    pub fn commits_ms(&self) -> Vec<Vec<u64>> {
        let of_job = |job: &DrilledJob| {
            job.completed
                .ends()
                .into_iter()
                .map(|end| self.of_unix_ms(end))
                .collect()
        };
        self.jobs.iter().map(of_job).collect()
    }

    /// The same for the jobs that are still expected to commit.
    pub fn expected_commits_ms(&self, seen: &JobsObservation) -> Vec<Vec<u64>> {
        let all = self
            .commits_ms()
            .into_iter()
            .zip(self.jobs.iter().zip(&seen.jobs));
        let expected = all.filter(|(_, (job, details))| !job.interval.is_zero() && !is_finished(details));
        expected.map(|(commits, _)| commits).collect()
    }

    /// When each job had completed a checkpoint that was triggered after `from_ms` and after its tasks had started.
    ///
    /// # Errors
    /// If one has not.
    pub fn committed_after(&self, seen: &JobsObservation, from_ms: u64) -> Result<u64, NotSteady> {
        let from_unix_ms = self.time.to_unix(from_ms.cast_signed() * 1000) / 1000;
        let mut committed_ms = from_ms;
        for (job, details) in self
            .jobs
            .iter()
            .zip(&seen.jobs)
            .filter(|(_, details)| !is_finished(details))
        {
            let started = tasks(details)
                .map(|task| task.start_time)
                .fold(from_unix_ms, i64::max);
            let committed = match job.interval.is_zero() {
                true => started,
                false => job
                    .completed
                    .first_after(started)
                    .ok_or(NotSteady::NoCheckpoint)?,
            };
            committed_ms = committed_ms.max(self.of_unix_ms(committed));
        }
        Ok(committed_ms)
    }

    async fn observe(&self) -> Result<JobsObservation, NotSteady> {
        let view = self.cluster.view().await?;
        let mut jobs = Vec::new();
        for job in &self.jobs {
            let path = format!("/v1/jobs/{}", job.id);
            // In this order, a finished job's last checkpoint is not missed.
            jobs.push(self.cluster.ask_leader(&view, &path).await?);
            job.completed.add(
                &self
                    .cluster
                    .ask_leader(&view, &format!("{path}/checkpoints"))
                    .await?,
            );
        }
        Ok(JobsObservation { view, jobs })
    }

    /// Records the jobs' checkpoints for as long as it is polled. A later request makes up for one that fails.
    pub async fn follow(&self) -> Infallible {
        loop {
            let _ = self.observe().await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Observes the jobs until `check` passes. `awaited` names the condition in an error. The timeout begins again whenever
    /// `progress` returns a higher value than ever, so that a large input may take as long as it needs.
    ///
    /// # Errors
    /// If a job fails, is blocked or keeps restarting, or after the timeout.
    pub async fn wait_for<T>(
        &self,
        awaited: &str,
        progress: impl Fn() -> f64,
        check: impl AsyncFn(&JobsObservation) -> Result<T, NotSteady>,
    ) -> Result<(T, JobsObservation), DrillError> {
        let mut furthest = (progress(), Instant::now());
        let mut first_attempts = Vec::new();
        loop {
            let reason = match self.observe().await {
                Ok(seen) => {
                    if first_attempts.is_empty() {
                        first_attempts = seen.jobs.iter().map(|job| job.attempt).collect();
                    }
                    for (job, first_attempt) in seen.jobs.iter().zip(&first_attempts) {
                        self.check_alive(job, *first_attempt).await?;
                    }
                    match check(&seen).await {
                        Ok(found) => return Ok((found, seen)),
                        Err(reason) => reason,
                    }
                }
                Err(reason) => reason,
            };
            if furthest.1.elapsed() >= self.timeout {
                let reached = progress();
                if reached <= furthest.0 {
                    return Err(DrillError::JobStalled {
                        awaited: awaited.to_owned(),
                        timeout: self.timeout,
                        source: Box::new(reason),
                    });
                }
                furthest = (reached, Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_alive(&self, job: &JobDetails, first_attempt: u32) -> Result<(), DrillError> {
        let exception = async || {
            let exception = self.cluster.exception(&job.jid).await;
            exception.unwrap_or_else(|| "it has no exception".to_owned())
        };
        job_state::check_alive(job, &exception).await?;
        if job.attempt < first_attempt + RESTARTS_MAX {
            return Ok(());
        }
        Err(DrillError::JobFailed {
            name: job.name.clone(),
            condition: format!("has restarted {RESTARTS_MAX} times in a row"),
            error: exception().await,
        })
    }
}
