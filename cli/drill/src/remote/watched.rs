//! Observes a real cluster and its watched jobs over REST. Times are the cluster's, in milliseconds since the epoch.

use super::commits::CommitHistory;
use super::victims::VictimCandidates;
use crate::job_state::{checkpoint_interval_ms, is_finished, running, tasks};
use crate::{DrillError, NotSteady};
use holdfast_common::clock::millis;
use holdfast_rest::client::{RestClient, RestError, RestRequest};
use holdfast_rest::job_lookup;
use holdfast_rest::model::{
    CheckpointConfigInfo, CheckpointStatistics, ClusterInfo, JobDetails, JobsOverview, TimelineEventInfo,
    TimelineInfo, WorkerInfo,
};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Between two rounds of requests. The cluster is in use, so it is asked less often than a temporary one.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The deadline of a request during a fault, which is soon better sent to another coordinator.
const DEADLINE_IN_FAULT: Duration = Duration::from_millis(1500);

pub struct WatchedCluster<'a> {
    client: &'a RestClient,
    /// The cluster's time at `began`. The drill's machine may have another.
    pub began_ms: u64,
    began: Instant,
    pub jobs: Vec<WatchedJob>,
}

pub struct WatchedJob {
    id: String,
    /// The longest time between two checkpoints that its settings ask for; 0 without periodic checkpoints.
    pub interval_ms: u64,
    pub commits: CommitHistory,
}

/// The cluster and the watched jobs at one moment.
pub struct ClusterObservation {
    pub view: ClusterInfo,
    /// In the order of [`WatchedCluster::jobs`].
    pub jobs: Vec<JobDetails>,
    /// The leader changes, and the restarts of the watched jobs.
    events: Vec<TimelineEventInfo>,
}

impl<'a> WatchedCluster<'a> {
    /// Looks up the job with this name or id, or else all running jobs but queries.
    pub async fn find(client: &'a RestClient, job: Option<&str>) -> Result<Self, DrillError> {
        let overview: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
        let chosen = job
            .map(|job| job_lookup::choose(job, &overview.jobs))
            .transpose()?;
        let mut jobs = Vec::new();
        for summary in overview
            .jobs
            .iter()
            .filter(|summary| !job_lookup::has_ended(summary))
        {
            let is_all_running = !summary.query && summary.state == "RUNNING";
            if chosen.as_ref().map_or(is_all_running, |id| *id == summary.jid) {
                let request = RestRequest::get(format!("/v1/jobs/{}/checkpoints/config", summary.jid));
                let config: CheckpointConfigInfo = client.read(&request).await?;
                jobs.push(WatchedJob {
                    id: summary.jid.clone(),
                    interval_ms: checkpoint_interval_ms(&config),
                    commits: CommitHistory::default(),
                });
            }
        }
        if jobs.is_empty() {
            return Err(DrillError::NoRunningJob {
                name: job.map(str::to_owned),
            });
        }
        let timeline: TimelineInfo = client.read(&RestRequest::get("/v1/timeline")).await?;
        Ok(Self {
            client,
            began_ms: timeline.now,
            began: Instant::now(),
            jobs,
        })
    }

    pub fn now_ms(&self) -> u64 {
        self.began_ms + millis(self.began.elapsed())
    }

    /// Records the jobs' checkpoints for as long as it is polled. Requests fail during some faults.
    pub async fn follow(&mut self) -> Infallible {
        loop {
            for job in &mut self.jobs {
                let request = job.checkpoints_request().deadline(DEADLINE_IN_FAULT);
                if let Ok(listed) = self.client.read::<CheckpointStatistics>(&request).await {
                    job.commits.add(&listed);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn observe(&mut self) -> Result<ClusterObservation, RestError> {
        let mut jobs = Vec::new();
        for job in &mut self.jobs {
            // Before the job's state, so that a restart is seen before any checkpoint that follows it.
            job.commits
                .add(&self.client.read(&job.checkpoints_request()).await?);
            jobs.push(
                self.client
                    .read(&RestRequest::get(format!("/v1/jobs/{}", job.id)))
                    .await?,
            );
        }
        let mut timeline: TimelineInfo = self.client.read(&RestRequest::get("/v1/timeline")).await?;
        let is_watched = |id: &String| self.jobs.iter().any(|job| job.id == *id);
        timeline
            .events
            .retain(|event| event.leader.is_some() || event.jid.as_ref().is_some_and(is_watched));
        Ok(ClusterObservation {
            view: self.client.cluster().await?,
            jobs,
            events: timeline.events,
        })
    }

    /// When every job had caught up after its restarts, and completed a checkpoint that was triggered after `from_ms`.
    pub fn committed_after(&self, seen: &ClusterObservation, from_ms: u64) -> Result<u64, NotSteady> {
        let mut committed_ms = from_ms;
        for (job, details) in self
            .jobs
            .iter()
            .zip(&seen.jobs)
            .filter(|(_, details)| !is_finished(details))
        {
            running(details)?;
            let restart = seen
                .events
                .iter()
                .find(|event| event.jid.as_ref() == Some(&job.id));
            if restart.is_some_and(|event| event.open) {
                return Err(NotSteady::NotCaughtUp);
            }
            let ready_ms = restart.map_or(from_ms, |event| from_ms.max(event.start_time + event.duration));
            committed_ms = committed_ms.max(match job.interval_ms {
                0 => ready_ms,
                _ => job.commits.first_after(ready_ms).ok_or(NotSteady::NoCheckpoint)?,
            });
        }
        Ok(committed_ms)
    }
}

impl WatchedJob {
    fn checkpoints_request(&self) -> RestRequest {
        RestRequest::get(format!("/v1/jobs/{}/checkpoints", self.id))
    }
}

impl ClusterObservation {
    pub fn unfinished(&self) -> impl Iterator<Item = &JobDetails> {
        self.jobs.iter().filter(|job| !is_finished(job))
    }

    pub fn attached_workers(&self) -> impl Iterator<Item = &WorkerInfo> {
        self.view
            .workers
            .iter()
            .filter(|worker| worker.attached == Some(true))
    }

    /// The restarts of all watched jobs.
    pub fn restarts(&self) -> u32 {
        self.jobs.iter().map(|job| job.restarts).sum()
    }

    /// The events that an earlier observation did not have.
    pub fn events_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a TimelineEventInfo> {
        self.events
            .iter()
            .filter(|event| before.events.iter().all(|known| known.id != event.id))
    }

    /// The candidates of a fault, once there is a leader and all tasks run.
    pub fn candidates(&self) -> Result<VictimCandidates, NotSteady> {
        let leader = self
            .view
            .leader
            .filter(|leader| *leader == self.view.answered_by)
            .ok_or(NotSteady::NoLeader)?;
        self.unfinished().try_for_each(running)?;
        let members = self.view.coordinators.iter();
        let followers =
            members.filter(|member| member.role == "follower" && member.responding != Some(false));
        let tasks = self.unfinished().flat_map(tasks);
        let workers: BTreeSet<String> = tasks.map(|task| task.taskmanager_id.clone()).collect();
        Ok(VictimCandidates {
            leader,
            followers: followers.map(|member| member.id).collect(),
            workers: workers.into_iter().collect(),
        })
    }
}
