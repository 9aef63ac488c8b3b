//! Leads the user's jobs through a plan: releases the input, injects each fault once they have recovered from the previous one,
//! and ends the input.

use super::JobDrillOptions;
use super::input::{InputPace, ReleasedInput};
use super::jobs::{DrilledJobs, JobsObservation};
use crate::cases::{self, DrillCase};
use crate::cluster::DrillCluster;
use crate::fault::{self, PreparedFault};
use crate::job_state::{running, tasks};
use crate::plan::PlannedFault;
use crate::timeline::{FaultRecord, commit_gap_ms};
use crate::{DrillError, NotSteady};
use holdfast_fixtures::FixtureRun;
use holdfast_local::files::ProcessEntry;
use holdfast_rest::model::{JobDetails, SubtaskInfo};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// What a fault is expected to take beyond its pause, its duration and one checkpoint interval.
const RECOVERY_MS: u64 = 500;
/// Shorter than a reader's wait for rows, so that a barrier usually finds some unread. An idle source hides a wrong position.
const RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// From this checkpoint interval on, the user is told why the drill is slow.
const LONG_INTERVAL: Duration = Duration::from_secs(10);

/// One run of a plan on a cluster that has the jobs.
pub struct FaultSequence<'a> {
    options: &'a JobDrillOptions,
    cluster: &'a DrillCluster,
    fixtures: &'a FixtureRun,
    jobs: &'a DrilledJobs<'a>,
    input: RefCell<ReleasedInput>,
    /// The number of the current fault in the plan; 0 before the first.
    number: Cell<usize>,
}

impl<'a> FaultSequence<'a> {
    pub fn new(
        options: &'a JobDrillOptions,
        cluster: &'a DrillCluster,
        fixtures: &'a FixtureRun,
        jobs: &'a DrilledJobs<'a>,
    ) -> Self {
        let rate = |rows: u64| InputPace::Rate(rows as f64 / options.input_rows.max(1) as f64);
        let faults = options.plan.faults.len();
        let pace = options.rows_per_second.map_or(InputPace::Spread { faults }, rate);
        Self {
            options,
            cluster,
            fixtures,
            jobs,
            input: RefCell::new(ReleasedInput::new(pace)),
            number: Cell::new(0),
        }
    }

    /// Returns when the jobs have finished. `records` gets each fault as soon as it is injected.
    ///
    /// # Errors
    /// If a job fails or does not recover, or a fault cannot be injected.
    pub async fn run(&self, records: &mut Vec<FaultRecord>) -> Result<(), DrillError> {
        let interval = self.jobs.checkpoint_interval();
        if interval >= LONG_INTERVAL {
            self.cluster.report(&format!(
                "note: each fault waits for a checkpoint, and execution.checkpointing.interval is {} s",
                interval.as_secs()
            ));
        }
        self.wait_for("the job's start", async |seen| all_running(seen))
            .await?;
        tokio::select! {
            injected = self.inject_all(records) => injected?,
            released = self.release_input() => match released? {},
        }
        self.fixtures.release(1.0)?;
        let has_finished = async |seen: &JobsObservation| match seen.unfinished().next() {
            Some(_) => Err(NotSteady::NotFinished),
            None => Ok(()),
        };
        self.wait_for("the job's end", has_finished).await?;
        Ok(())
    }

    async fn release_input(&self) -> Result<Infallible, DrillError> {
        let interval = self.jobs.checkpoint_interval();
        loop {
            let number = self.number.get();
            let current = self.options.plan.faults[..number].last();
            let fault_ms = current.map_or(RECOVERY_MS, |fault| fault.pause_ms(interval) + fault.duration_ms);
            let expected_ms = fault_ms + interval.as_millis() as u64 + RECOVERY_MS;
            let share = self
                .input
                .borrow_mut()
                .advance(self.jobs.now_ms(), number, expected_ms);
            self.fixtures.release(share)?;
            sleep(RELEASE_INTERVAL).await;
        }
    }

    async fn inject_all(&self, records: &mut Vec<FaultRecord>) -> Result<(), DrillError> {
        // The first fault, too, meets a checkpoint that has state.
        let from_ms = self.jobs.now_ms() + RECOVERY_MS;
        self.wait_for("the first checkpoint", async |seen| {
            self.recovered_ms(seen, from_ms, from_ms)
        })
        .await?;
        let faults = &self.options.plan.faults;
        for (number, planned) in (1..).zip(faults) {
            self.number.set(number);
            let pause_ms = planned.pause_ms(self.jobs.checkpoint_interval());
            let _ = timeout(Duration::from_millis(pause_ms), self.jobs.follow()).await;
            self.inject(planned, records).await?;
            if let Some(record) = records.last() {
                self.cluster.report(&progress_line(number, faults.len(), record));
            }
        }
        if self.input.borrow().is_exhausted() {
            self.cluster.report(
                "note: the input ran out before the last fault had recovered; lower the rate, or omit it",
            );
        }
        Ok(())
    }

    async fn inject(&self, planned: &PlannedFault, records: &mut Vec<FaultRecord>) -> Result<(), DrillError> {
        let case = planned.case;
        let (_, before) = self
            .wait_for("a steady state", async |seen| all_running(seen))
            .await?;
        let start_ms = self.jobs.now_ms();
        let record = records.push_mut(FaultRecord::unmeasured(case, start_ms));
        if before.unfinished().next().is_none() {
            record.refusal = Some("the job had finished before the end of its input".to_owned());
            return Ok(());
        }
        let workers = self.candidates(case, &before)?;
        let fault = fault::choose(case, planned.victim, self.cluster, &before.view, &workers)?;
        let active = fault.inject(self.cluster)?;
        record.victims.clone_from(&fault.victims);
        record.has_hit_job = touches_job(case, &before) && !self.input.borrow().is_exhausted();
        let awaited = format!(
            "the recovery from {} ({})",
            cases::name(case),
            fault.victims.join(" and ")
        );
        if planned.duration_ms > 0 {
            let sustained = self.sustain(planned, &fault, &awaited, start_ms).await;
            record.end_ms = self.jobs.now_ms();
            sustained?;
        }
        drop(active);
        let healed_ms = record.end_ms;
        let attempts = Cell::new(before.attempts());
        let is_over = async |seen: &JobsObservation| {
            attempts.set(seen.attempts());
            if fault.has_exiting_victim() {
                return Err(NotSteady::StillRunning);
            }
            self.cluster.check_health().await?;
            self.cluster.unblock_workers().await?;
            // A restart that only the healing brings about also belongs to this fault.
            let settled_ms = self.recovered_ms(seen, healed_ms, healed_ms)?;
            Ok((settled_ms, self.recovered_ms(seen, start_ms, healed_ms)?))
        };
        let recovered = self.wait_for(&awaited, is_over).await;
        // The restarts of a job that does not recover count too.
        record.restarts = attempts.get().saturating_sub(before.attempts());
        let ((settled_ms, recovered_ms), after) = recovered?;
        let commits = self.jobs.expected_commits_ms(&after);
        record.commit_gap_ms = commit_gap_ms(&commits, start_ms, settled_ms);
        record.recovery_ms = Some(recovered_ms - start_ms);
        Ok(())
    }

    /// Returns when a lasting fault is to be healed.
    async fn sustain(
        &self,
        planned: &PlannedFault,
        fault: &PreparedFault,
        awaited: &str,
        start_ms: u64,
    ) -> Result<(), DrillError> {
        tokio::select! {
            () = sleep(Duration::from_millis(planned.duration_ms)) => {}
            never = self.jobs.follow() => match never {},
            never = fault.sustain() => match never {},
        }
        // A lost process stays away until the job does without it, however long the user's timeouts are. Without periodic
        // checkpoints, nothing shows that moment.
        if matches!(planned.case, DrillCase::WorkerSilent | DrillCase::Machine)
            && !self.jobs.checkpoint_interval().is_zero()
        {
            self.wait_for(awaited, async |seen| self.recovered_ms(seen, start_ms, start_ms))
                .await?;
        }
        Ok(())
    }

    /// When the jobs had caught up with their input and committed, after a disturbance from `from_ms` to `until_ms` or to the
    /// last start of a task.
    fn recovered_ms(&self, seen: &JobsObservation, from_ms: u64, until_ms: u64) -> Result<u64, NotSteady> {
        all_running(seen)?;
        let starts = seen
            .unfinished()
            .flat_map(tasks)
            .map(|task| self.jobs.of_unix_ms(task.start_time));
        let disturbed_ms = from_ms..=starts.fold(until_ms, u64::max);
        let progress = self.read_progress()?;
        // A generator reports no progress. A job that has finished early leaves its table unread, and hides that of the others.
        let caught_up_ms = match progress.is_empty() || seen.unfinished().count() < seen.jobs.len() {
            true => Some(from_ms),
            false => self
                .input
                .borrow()
                .caught_up_ms(&progress, disturbed_ms, self.jobs.now_ms()),
        };
        self.jobs
            .committed_after(seen, caught_up_ms.ok_or(NotSteady::NotCaughtUp)?)
    }

    fn read_progress(&self) -> Result<Vec<(u64, f64)>, NotSteady> {
        let progress = self.fixtures.read_progress()?.into_iter();
        Ok(progress
            .map(|(unix_ms, share)| (self.jobs.of_unix_ms(unix_ms.cast_signed()), share))
            .collect())
    }

    async fn wait_for<T>(
        &self,
        awaited: &str,
        check: impl AsyncFn(&JobsObservation) -> Result<T, NotSteady>,
    ) -> Result<(T, JobsObservation), DrillError> {
        // A hundredth of the input counts as progress. The trickle of a spread input must not keep a stuck job alive.
        let percent_read = || {
            let progress = self.fixtures.read_progress().unwrap_or_default();
            progress.last().map_or(0.0, |(_, share)| (share * 100.0).floor())
        };
        self.jobs.wait_for(awaited, percent_read, check).await
    }

    /// The workers among which a fault picks, by name.
    fn candidates(&self, case: DrillCase, seen: &JobsObservation) -> Result<Vec<ProcessEntry>, DrillError> {
        let mut names = workers_of(seen.unfinished().flat_map(|job| table_tasks(case, job)));
        if names.is_empty() {
            names = workers_of(seen.unfinished().flat_map(tasks));
        }
        names.iter().map(|name| self.cluster.worker(name)).collect()
    }
}

/// The workers that run one of these tasks. A subtask without input finishes at once, and its worker is not a candidate.
fn workers_of<'a>(tasks: impl Iterator<Item = &'a SubtaskInfo>) -> BTreeSet<&'a str> {
    let running = tasks.filter(|task| task.status == "RUNNING");
    running.map(|task| task.taskmanager_id.as_str()).collect()
}

fn all_running(seen: &JobsObservation) -> Result<(), NotSteady> {
    seen.unfinished().try_for_each(running)
}

/// The tasks that use the tables which a case cuts off: those without an input, or those with rows and without a consumer.
fn table_tasks(case: DrillCase, job: &JobDetails) -> impl Iterator<Item = &SubtaskInfo> {
    let nodes = &job.plan.nodes;
    let vertices = job.vertices.iter().filter(move |vertex| match case {
        DrillCase::PartitionSources => nodes
            .iter()
            .any(|node| node.id == vertex.id && node.inputs.is_empty()),
        DrillCase::PartitionSinks => nodes
            .iter()
            .flat_map(|node| &node.inputs)
            .all(|input| input.id != vertex.id),
        _ => false,
    });
    let subtasks = vertices.flat_map(|vertex| &vertex.subtasks);
    subtasks.filter(move |task| case == DrillCase::PartitionSources || task.read_records > 0)
}

/// Whether a case's fault concerns running jobs.
fn touches_job(case: DrillCase, seen: &JobsObservation) -> bool {
    let exchanges_rows = |job: &JobDetails| {
        let mut edges = job.plan.nodes.iter().flat_map(|node| &node.inputs);
        workers_of(tasks(job)).len() > 1 && edges.any(|edge| edge.ship_strategy != "FORWARD")
    };
    match case {
        DrillCase::Follower => false,
        DrillCase::PartitionWorkers => seen.unfinished().any(exchanges_rows),
        _ => true,
    }
}

/// What the user is told after a fault.
pub fn progress_line(number: usize, faults: usize, record: &FaultRecord) -> String {
    let mut line = format!("{number}/{faults} {}: ", cases::name(record.case));
    if let Some(refusal) = &record.refusal {
        return format!("{line}not injected: {refusal}");
    }
    let _ = write!(
        line,
        "{}: restarts {}",
        record.victims.join(" and "),
        record.restarts
    );
    for (name, time_ms) in [
        ("commit gap", record.commit_gap_ms),
        ("recovery", record.recovery_ms),
    ] {
        if let Some(time_ms) = time_ms {
            let _ = write!(line, ", {name} {time_ms} ms");
        }
    }
    line
}
