//! The drill of a real cluster, by its REST address: the leader approves each fault, and the victims inject it into themselves.
//!
//! The drill only asks and observes. It heals nothing, so it may end at any moment. The jobs' rows are not compared.

mod commits;
mod victims;
mod watched;

use crate::cases::{self, CaseTarget};
use crate::cluster::effective_settings;
use crate::job_state::check_alive;
use crate::own_job::progress_line;
use crate::plan::{DrillPlan, PlannedFault};
use crate::timeline::{DrillTimeline, FaultRecord};
use crate::{DrillError, NotSteady, UnsupportedCase};
use holdfast_common::clock::millis;
use holdfast_common::config::{Configuration, options};
use holdfast_local::Console;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest, StatusCode, encode};
use holdfast_rest::model::{
    BlocklistInfo, ClusterInfo, FAULTS_PATH, FaultEffect, FaultInfo, FaultProcess, FaultRequest,
};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use watched::{ClusterObservation, POLL_INTERVAL, WatchedCluster};

/// How long the drill waits for a leader and for running jobs before a fault.
const STEADY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a recovery may take beyond two checkpoint intervals. Kubernetes delays a container's restart by up to five minutes.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(10);
/// The cluster's view counts as healthy only this long after a fault's end: before, the leader may not have noticed the fault.
const SETTLE_MS: u64 = 1000;
/// The interval at which a long wait says what it waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);

/// One drill of a real cluster.
pub struct RemoteDrillOptions {
    pub plan: DrillPlan,
    /// It needs the admin token.
    pub client: RestClient,
    /// The name or id of the job to watch; `None` watches all running jobs.
    pub job: Option<String>,
    pub console: Console,
}

/// What a drill of a real cluster has observed, including before an error or an interruption.
#[derive(Debug)]
pub struct RemoteDrillRun {
    /// It has no outputs, because the drill does not see the sinks.
    pub timeline: DrillTimeline,
    /// The leader's version.
    pub version: String,
    /// A coordinator's settings, with their secrets masked.
    pub settings: Configuration,
    /// [`Exit::Ok`], [`Exit::Interrupted`], or the error that ended the drill.
    pub outcome: Result<Exit, DrillError>,
}

/// Runs a drill until it is done, fails, or `stopping` becomes true.
pub async fn run(options: &RemoteDrillOptions, mut stopping: watch::Receiver<bool>) -> RemoteDrillRun {
    let mut run = RemoteDrillRun {
        timeline: DrillTimeline::default(),
        version: String::new(),
        settings: Configuration::new(),
        outcome: Ok(Exit::Ok),
    };
    let mut drill = None;
    let faults = async {
        let drill = drill.insert(RemoteDrill::begin(options, &mut run).await?);
        drill.inject_all(&mut run.timeline.faults).await
    };
    let outcome = tokio::select! {
        outcome = faults => outcome.map(|()| Exit::Ok),
        Ok(_) = stopping.wait_for(|stop| *stop) => Ok(Exit::Interrupted),
    };
    run.outcome = outcome;
    if let Some(RemoteDrill { cluster, .. }) = drill {
        let since_start = |time_ms: u64| time_ms.checked_sub(cluster.began_ms);
        let commits = cluster
            .jobs
            .iter()
            .map(|job| job.commits.ends_ms().filter_map(since_start).collect());
        run.timeline.commits_ms = commits.collect();
        run.timeline.end_ms = cluster.now_ms() - cluster.began_ms;
    }
    run
}

struct RemoteDrill<'a> {
    options: &'a RemoteDrillOptions,
    cluster: WatchedCluster<'a>,
    heartbeat_timeout_ms: u64,
}

/// Why a wait has ended without its condition.
enum WaitFailure {
    /// The result of the last check.
    TimedOut(Box<NotSteady>),
    Ended(DrillError),
}

impl<'a> RemoteDrill<'a> {
    async fn begin(options: &'a RemoteDrillOptions, run: &mut RemoteDrillRun) -> Result<Self, DrillError> {
        let mut planned = options.plan.faults.iter().map(|fault| fault.case);
        if let Some(case) = planned.find(|case| !cases::applies(*case, CaseTarget::RealCluster)) {
            return Err(UnsupportedCase::NotOnRealCluster(cases::name(case)).into());
        }
        run.version = options.client.cluster::<ClusterInfo>().await?.version;
        run.settings = effective_settings(&options.client).await?;
        Ok(Self {
            options,
            cluster: WatchedCluster::find(&options.client, options.job.as_deref()).await?,
            heartbeat_timeout_ms: millis(run.settings.get(&options::HEARTBEAT_TIMEOUT)?),
        })
    }

    fn report(&self, line: &str) {
        // A line may have the names of the cluster's workers and jobs.
        (self.options.console.err)(&line.replace(char::is_control, " "));
    }

    async fn inject_all(&mut self, records: &mut Vec<FaultRecord>) -> Result<(), DrillError> {
        let faults = &self.options.plan.faults;
        for (number, planned) in (1..).zip(faults) {
            let _ = timeout(
                Duration::from_millis(planned.pause_before_ms),
                self.cluster.follow(),
            )
            .await;
            let output_gap_ms = self.inject(planned, records).await?;
            if let Some(record) = records.last() {
                let output_gap = output_gap_ms.map(|gap_ms| format!(", output gap {gap_ms} ms"));
                self.report(&(progress_line(number, faults.len(), record) + &output_gap.unwrap_or_default()));
            }
        }
        Ok(())
    }

    /// Adds the fault's record, and waits for the recovery. Returns the output gap of the cluster's timeline.
    async fn inject(
        &mut self,
        planned: &PlannedFault,
        records: &mut Vec<FaultRecord>,
    ) -> Result<Option<u64>, DrillError> {
        let steady = self.wait_for(STEADY_TIMEOUT, |_, seen| seen.candidates()).await;
        let (candidates, before) = steady.map_err(|failure| match failure {
            WaitFailure::TimedOut(source) => DrillError::SteadyStateTimeout {
                timeout: STEADY_TIMEOUT,
                source,
            },
            WaitFailure::Ended(error) => error,
        })?;
        let mut record = FaultRecord::unmeasured(planned.case, self.cluster.now_ms() - self.cluster.began_ms);
        let mut refuse = |record: FaultRecord, reason: String| {
            records.push(FaultRecord {
                refusal: Some(reason),
                ..record
            });
            Ok(None)
        };
        if before.unfinished().next().is_none() {
            return refuse(record, "the job has finished".to_owned());
        }
        let request = match candidates.request(planned, self.heartbeat_timeout_ms) {
            Ok(request) => request,
            Err(missing) => return refuse(record, missing.to_string()),
        };
        record.victims = Vec::from_iter(request.victims.iter().map(|victim| victim.process.to_string()));
        let fault = match self.send(&request).await {
            Err(RestError::Rejected {
                status: StatusCode::CONFLICT | StatusCode::BAD_REQUEST,
                message,
            }) => return refuse(record, message),
            accepted => accepted?,
        };
        record.start_ms = fault.start_time.saturating_sub(self.cluster.began_ms);
        record.end_ms = fault.end_time.saturating_sub(self.cluster.began_ms);
        record.has_hit_job = request
            .victims
            .iter()
            .any(|victim| candidates.serves_jobs(&victim.process));
        let run = 1 + records
            .iter()
            .filter(|earlier| earlier.case == planned.case)
            .count() as u32;
        self.measure(&request, fault, &before, run, records.push_mut(record))
            .await
    }

    async fn send(&self, request: &FaultRequest) -> Result<FaultInfo, RestError> {
        let call = RestRequest::new(
            Method::POST,
            format!("/v1{FAULTS_PATH}"),
            Idempotency::NotIdempotent,
        )
        .header("content-type", "application/json")
        .body(serde_json::to_vec(request)?);
        self.options.client.read(&call).await
    }

    /// Waits until the cluster is as healthy as before and the jobs commit, and completes the record.
    async fn measure(
        &mut self,
        request: &FaultRequest,
        fault: FaultInfo,
        before: &ClusterObservation,
        run: u32,
        record: &mut FaultRecord,
    ) -> Result<Option<u64>, DrillError> {
        let remaining_ms =
            fault.end_time.saturating_sub(fault.start_time) + millis(holdfast_runtime::faults::START_DELAY);
        let _ = timeout(
            Duration::from_millis(remaining_ms + SETTLE_MS),
            self.cluster.follow(),
        )
        .await;
        let interval_ms = self
            .cluster
            .jobs
            .iter()
            .map(|job| job.interval_ms)
            .max()
            .unwrap_or(0);
        let limit = RECOVERY_TIMEOUT + 2 * Duration::from_millis(interval_ms);
        let is_over = |cluster: &WatchedCluster<'_>, seen: &ClusterObservation| {
            seen.candidates()?;
            has_healed(request, before, seen)?;
            Ok((
                cluster.committed_after(seen, fault.start_time)?,
                cluster.committed_after(seen, fault.end_time)?,
            ))
        };
        let recovered = self.wait_for(limit, is_over).await;
        let ((recovered_ms, settled_ms), after) = recovered.map_err(|failure| match failure {
            WaitFailure::TimedOut(source) => DrillError::RecoveryTimeout {
                case: cases::name(record.case),
                run,
                victim: record.victims.join(" and "),
                timeout: limit,
                source,
            },
            WaitFailure::Ended(error) => error,
        })?;
        let histories = || self.cluster.jobs.iter().map(|job| &job.commits);
        record.commit_gap_ms = histories()
            .filter_map(|commits| commits.longest_gap_ms(fault.start_time, settled_ms))
            .max();
        if histories().any(|commits| commits.has_missed_since(fault.start_time)) {
            let of_timeline = after
                .events_since(before)
                .filter_map(|event| event.checkpoint_gap)
                .max();
            record.commit_gap_ms = record.commit_gap_ms.max(of_timeline);
            self.report(
                "note: the drill has missed checkpoints while its coordinator was away, so the next commit gap may be too \
                 short and the recovery too long; name all coordinators in --rest",
            );
        }
        record.recovery_ms = Some(recovered_ms - fault.start_time);
        record.restarts = after.restarts().saturating_sub(before.restarts());
        self.unblock_victims(request, fault).await?;
        Ok(longest_known(
            after.events_since(before).map(|event| event.output_gap),
        ))
    }

    /// Lifts the blocks that the fault has brought about, which would otherwise last for minutes.
    async fn unblock_victims(&self, request: &FaultRequest, fault: FaultInfo) -> Result<(), RestError> {
        let client = &self.options.client;
        let blocklist: BlocklistInfo = client.read(&RestRequest::get("/v1/blocklist")).await?;
        for block in blocklist.blocked {
            let worker = FaultProcess::Worker(block.id.clone());
            let is_victim = request.victims.iter().any(|victim| victim.process == worker);
            if is_victim && block.kind == "network" && block.start_timestamp >= fault.start_time {
                let path = format!("/v1/blocklist/{}", encode(&block.id));
                client
                    .call(&RestRequest::new(Method::DELETE, path, Idempotency::Idempotent))
                    .await?;
                self.report(&format!(
                    "the leader had blocked {worker} during the fault; the drill has unblocked it"
                ));
            }
        }
        Ok(())
    }

    async fn wait_for<T>(
        &mut self,
        limit: Duration,
        check: impl Fn(&WatchedCluster<'_>, &ClusterObservation) -> Result<T, NotSteady>,
    ) -> Result<(T, ClusterObservation), WaitFailure> {
        let began = Instant::now();
        let mut next_notice = began + NOTICE_INTERVAL;
        loop {
            let reason = match self.cluster.observe().await {
                Ok(seen) => {
                    for job in &seen.jobs {
                        let advice = async || format!("see `holdfast job {}`", job.jid);
                        check_alive(job, advice).await.map_err(WaitFailure::Ended)?;
                    }
                    match check(&self.cluster, &seen) {
                        Ok(found) => return Ok((found, seen)),
                        Err(reason) => reason,
                    }
                }
                Err(error @ RestError::Rejected { status, .. }) if status.is_client_error() => {
                    return Err(WaitFailure::Ended(error.into()));
                }
                Err(error) => error.into(),
            };
            if began.elapsed() >= limit {
                return Err(WaitFailure::TimedOut(Box::new(reason)));
            }
            if Instant::now() >= next_notice {
                self.report(&format!("waiting: {reason}"));
                next_notice = Instant::now() + NOTICE_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The longest gap, if all are known.
fn longest_known(gaps_ms: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    gaps_ms.collect::<Option<Vec<u64>>>()?.into_iter().max()
}

/// Whether the victims are back. A restarted worker may have another name, so workers are counted.
fn has_healed(
    request: &FaultRequest,
    before: &ClusterObservation,
    now: &ClusterObservation,
) -> Result<(), NotSteady> {
    for victim in &request.victims {
        let is_back = match &victim.process {
            FaultProcess::Coordinator(id) => {
                let is_ready = |view: &ClusterInfo| {
                    view.coordinators
                        .iter()
                        .any(|member| member.id == *id && member.ready == Some(true))
                };
                (is_ready(&now.view) || !is_ready(&before.view))
                    && now.view.failures_tolerated >= before.view.failures_tolerated
            }
            FaultProcess::Worker(name) => {
                let former = before
                    .attached_workers()
                    .find(|worker| worker.resource_id == *name);
                let still_runs = former.is_some_and(|former| {
                    now.attached_workers()
                        .any(|worker| worker.incarnation == former.incarnation)
                });
                if victim.effect == FaultEffect::Exit && still_runs {
                    return Err(NotSteady::StillRunning);
                }
                now.attached_workers().count() >= before.attached_workers().count()
            }
        };
        if !is_back {
            return Err(NotSteady::NotBack(victim.process.to_string()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_gap_may_be_the_longest() {
        assert_eq!(longest_known([Some(200), Some(900)].into_iter()), Some(900));
        assert_eq!(longest_known([None, Some(0)].into_iter()), None);
    }
}
