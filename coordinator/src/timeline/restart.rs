//! The event of a restart: from a job's failure until its sources have read as far as before.
//!
//! Attempts that fail before they run belong to the same event. An update or a rescale restarts a job too: its event begins
//! with the switch, and the view joins it to the operation.

use super::builder::{SourcesAndSinks, TimelineInputs, WorkerLoss, completions};
use super::collector::{AttemptProgress, SubtaskKey, TaskProgress};
use super::{TimelineEvent, WAIT_TIMEOUT_MS, brief};
use holdfast_common::Incarnation;
use holdfast_machine::operations::{Operation, OperationKind};
use holdfast_machine::state::{Attempt, Job, JobStatus};
use holdfast_proto::command::{Failover, FailoverKind};
use std::collections::BTreeMap;
use std::ops::Range;

/// A worker that a job leaves for any other reason than its silence has sent a message within this time.
const SILENT_MS: u64 = 300;

/// The number of the attempt that the job is leaving or has left since `ran` was seen, and that attempt if it is known.
pub(super) fn replaced(
    job: &Job,
    current: &Attempt,
    ran: Option<&Attempt>,
) -> Option<(u32, Option<Attempt>)> {
    let restarts = job.status == JobStatus::Restarting;
    match ran {
        _ if restarts && current.running_ms.is_some() => Some((current.number, Some(current.clone()))),
        Some(ran) if ran.id != current.id && (restarts || current.running_ms.is_some()) => {
            Some((ran.number, Some(ran.clone())))
        }
        None if restarts => Some((current.number.saturating_sub(1), None)),
        _ => None,
    }
}

/// What the timeline calls an update or a rescale. `None` for other operations, which leave the tasks running.
#[must_use]
pub fn describe(operation: &Operation) -> Option<String> {
    match operation.request.kind {
        OperationKind::Update { .. } => Some("update of the script".to_owned()),
        OperationKind::Rescale { .. } if operation.ended_ms == Some(operation.requested_ms) => None,
        OperationKind::Rescale { from, to, .. } => Some(format!("rescale from {from} to {to}")),
        _ => None,
    }
}

/// The time and the description of the first update or rescale since the attempt `ran`.
fn first_switch(job: &Job, ran: Option<&Attempt>) -> Option<(u64, String)> {
    let is_since = |operation: &&Operation| match ran {
        Some(ran) => operation.started_ms > Some(ran.started_ms),
        None => operation.is_started() && operation.running_ms.is_none(),
    };
    let operations = job.operations.iter().filter(is_since);
    operations
        .filter_map(|operation| operation.started_ms.zip(describe(operation)))
        .min()
}

pub(super) struct Restart {
    pub(super) event: TimelineEvent,
    pub(super) ends: Option<SourcesAndSinks>,
    /// The attempt that ran last before the restart, by its number and, if this leader saw it, in full.
    number: u32,
    failed: Option<Attempt>,
    /// The revision of the job that `ends` belong to.
    revision: Option<u64>,
    /// The attempt before had another script or parallelism than `ends` describe.
    is_replanned: bool,
}

impl Restart {
    pub(super) fn new(job: &Job, number: u32, failed: Option<Attempt>) -> Self {
        // A first attempt that never ran has the number 0 here, and 1 among the exceptions.
        let failure = job
            .exceptions
            .iter()
            .rfind(|failure| failure.attempt_number == number.max(1));
        let scheduled_ms = job
            .attempt
            .as_ref()
            .filter(|a| a.number > number)
            .map(|a| a.started_ms);
        let detected_ms = failure.map_or(job.status_ms, |failure| failure.at_ms);
        let detected_ms = scheduled_ms.map_or(detected_ms, |scheduled_ms| scheduled_ms.min(detected_ms));
        let cause = failure.map_or("the leader has rescheduled its tasks", |failure| &failure.message);
        let switch = first_switch(job, failed.as_ref());
        let is_replanned = switch.is_some();
        // A failure after the switch is that of the new script.
        let is_cause = |at_ms: u64| match failure {
            Some(failure) => at_ms <= failure.at_ms,
            None => scheduled_ms.is_none_or(|scheduled_ms| at_ms <= scheduled_ms),
        };
        let switch = switch.filter(|(at_ms, _)| is_cause(*at_ms));
        let (detected_ms, cause) = switch.unwrap_or_else(|| (detected_ms, brief(cause)));
        let record = Failover {
            kind: FailoverKind::Restart.into(),
            cause,
            began_ms: detected_ms,
            detected_ms: Some(detected_ms),
            ..Failover::default()
        };
        Self {
            event: TimelineEvent {
                id: format!("restart-{}-{number}", job.id),
                job: Some(job.id),
                record,
            },
            ends: None,
            number,
            failed,
            revision: Some(job.revision),
            is_replanned,
        }
    }

    /// Resumes a former leader's event.
    pub(super) fn resume(event: TimelineEvent) -> Self {
        let number = event.id.rsplit('-').next().and_then(|number| number.parse().ok());
        Self {
            event,
            ends: None,
            number: number.unwrap_or(0),
            failed: None,
            revision: None,
            is_replanned: false,
        }
    }

    /// Whether leaving the attempt with this number is part of this event.
    pub(super) fn covers(&self, number: u32) -> bool {
        number == self.number || self.event.record.running_ms.is_none()
    }

    pub(super) fn observe(
        &mut self,
        inputs: TimelineInputs<'_>,
        job: &Job,
        current: &Attempt,
        losses: &BTreeMap<Incarnation, WorkerLoss>,
        leaderless_ms: Range<u64>,
    ) {
        if self.event.record.running_ms.is_none() {
            self.blame(losses);
            self.blame_suspect(inputs, job, leaderless_ms);
        }
        if self
            .revision
            .replace(job.revision)
            .is_some_and(|known| known != job.revision)
        {
            self.ends = None;
            self.is_replanned = true;
        }
        let before = self
            .failed
            .as_ref()
            .and_then(|failed| inputs.collector.seen(job.id, failed.id));
        if let Some(ends) = &self.ends {
            let record = &mut self.event.record;
            // A worker that was lost together with the former leader has reported nothing to this one. Its sinks took their
            // last row before that loss.
            let reported = before.map_or(0, |before| progress(before, &ends.sinks).count());
            let has_unreported_sink = record.worker.is_some() && reported < tasks(&ends.sinks).count();
            let last_row_ms = before.and_then(|before| last_output_ms(before, ends));
            record.output_before_ms = last_row_ms
                .or(record.output_before_ms)
                .or(has_unreported_sink.then_some(record.began_ms));
        }
        if current.number > self.number {
            self.follow(inputs, job, current, before);
        }
        self.event.record.closed |= job.status.is_terminal();
    }

    /// The event began when a worker of the failed attempt was lost, if one was. The log may have the failure first: a task
    /// on another worker can notice before the leader does.
    fn blame(&mut self, losses: &BTreeMap<Incarnation, WorkerLoss>) {
        let record = &mut self.event.record;
        for slot in self.failed.iter().flat_map(|failed| &failed.assignment) {
            let loss = losses.get(&slot.incarnation);
            let began_ms = loss.map(|loss| loss.began_ms);
            // A worker that is lost later, while the job waits, is not the cause.
            if let Some(began_ms) =
                began_ms.filter(|ms| record.worker.is_none() && *ms <= record.began_ms + 1000)
            {
                record.began_ms = record.began_ms.min(began_ms);
                record.worker = Some(slot.resource_id.clone());
            }
        }
    }

    /// A job leaves a suspect before the worker is lost. The event began with the worker's silence, or with the former leader's
    /// if this one has never heard the worker.
    fn blame_suspect(&mut self, inputs: TimelineInputs<'_>, job: &Job, leaderless_ms: Range<u64>) {
        let record = &mut self.event.record;
        let failure = job
            .exceptions
            .iter()
            .rfind(|failure| failure.attempt_number == self.number);
        let Some(failure) = failure.filter(|failure| record.worker.is_none() && failure.task.is_empty())
        else {
            return;
        };
        let mut slots = self.failed.iter().flat_map(|failed| &failed.assignment);
        let Some(slot) = slots.find(|slot| slot.resource_id == failure.worker) else {
            return;
        };
        let heard = inputs.collector.workers.get(&slot.incarnation);
        let silent_since_ms = match heard.filter(|heard| heard.last_contact_ms >= leaderless_ms.end) {
            Some(heard) => (heard.closed_ms.is_none() && heard.last_contact_ms + SILENT_MS < failure.at_ms)
                .then_some(heard.last_contact_ms),
            None => (failure.at_ms >= leaderless_ms.end).then_some(leaderless_ms.start),
        };
        if let Some(since_ms) = silent_since_ms {
            record.began_ms = record.began_ms.min(since_ms);
            record.worker = Some(failure.worker.clone());
        }
    }

    /// The phases of the attempt that follows.
    fn follow(
        &mut self,
        inputs: TimelineInputs<'_>,
        job: &Job,
        current: &Attempt,
        before: Option<&AttemptProgress>,
    ) {
        let seen = inputs.collector.seen(job.id, current.id);
        let record = &mut self.event.record;
        record.attempt = Some(current.number);
        record.checkpoint = current.restored.map(|checkpoint| checkpoint.0);
        record.scheduled_ms = Some(current.started_ms);
        let checkpoint_before_ms = completions(job).rfind(|ms| *ms <= current.started_ms);
        record.checkpoint_before_ms = record.checkpoint_before_ms.or(checkpoint_before_ms);
        let Some(running_ms) = ran_since(job, current) else {
            return;
        };
        record.running_ms = Some(running_ms);
        let deployed_ms = seen
            .and_then(|seen| seen.deployed_ms)
            .filter(|ms| *ms <= running_ms);
        record.restored_ms = record.restored_ms.or(deployed_ms);
        let checkpoint_after_ms = completions(job).find(|ms| *ms > current.started_ms);
        record.checkpoint_after_ms = record.checkpoint_after_ms.or(checkpoint_after_ms);
        let Some(ends) = &self.ends else { return };
        record.tasks = Some(ends.tasks);
        if let (None, Some(before), Some(failed)) = (record.rows_repeated, before, &self.failed) {
            record.rows_repeated = match self.is_replanned {
                true => was_paused(before, current).then_some(0),
                false => rows_repeated(before, failed, current, ends),
            };
        }
        if let Some(seen) = seen {
            let outputs = progress(seen, &ends.sinks).filter_map(|task| task.first_output_ms);
            record.output_after_ms = outputs.chain(record.output_after_ms).min();
        }
        let read = |seen: &AttemptProgress| {
            progress(seen, &ends.sources)
                .map(|task| task.records_in)
                .sum::<u64>()
        };
        record.caught_up_ms = record.caught_up_ms.or(match record.rows_repeated {
            Some(0) => Some(running_ms),
            Some(rows) => seen
                .filter(|seen| read(seen) >= rows)
                .map(|seen| seen.reported_ms),
            // The job's earlier progress is unknown, so its first checkpoint marks it as caught up.
            None => record.checkpoint_after_ms,
        });
        let is_complete = record.caught_up_ms.is_some()
            && record.checkpoint_after_ms.is_some()
            && (record.output_after_ms.is_some() || record.output_before_ms.is_none());
        let catches_up = record.rows_repeated.is_some() && record.caught_up_ms.is_none();
        record.closed = is_complete || (!catches_up && inputs.now_ms > running_ms + WAIT_TIMEOUT_MS);
    }
}

/// When all tasks of the attempt ran. The state also gives that time to an attempt that fails while it is deployed.
fn ran_since(job: &Job, attempt: &Attempt) -> Option<u64> {
    let running_ms = attempt.running_ms?;
    let failure = job
        .exceptions
        .back()
        .filter(|_| job.status == JobStatus::Restarting);
    let failed_first = failure.is_some_and(|f| f.attempt_number == attempt.number && f.at_ms <= running_ms);
    (!failed_first).then_some(running_ms)
}

fn tasks(vertices: &[(u32, u32)]) -> impl Iterator<Item = SubtaskKey> {
    vertices
        .iter()
        .flat_map(|&(vertex, parallelism)| (0..parallelism).map(move |index| (vertex, index)))
}

fn progress<'a>(
    seen: &'a AttemptProgress,
    vertices: &'a [(u32, u32)],
) -> impl Iterator<Item = &'a TaskProgress> {
    tasks(vertices).filter_map(|task| seen.tasks.get(&task))
}

/// When a sink of the former attempt took its last row. That attempt may have had another parallelism, or other vertices. Of
/// those only the last one is known to be a sink.
fn last_output_ms(before: &AttemptProgress, ends: &SourcesAndSinks) -> Option<u64> {
    let (last, _) = *before.tasks.keys().next_back()?;
    let has_same_vertices = ends.sinks.last().is_some_and(|(vertex, _)| *vertex == last);
    let is_sink = |vertex: u32| {
        vertex == last || (has_same_vertices && ends.sinks.iter().any(|(sink, _)| *sink == vertex))
    };
    let sinks = before.tasks.iter().filter(|((vertex, _), _)| is_sink(*vertex));
    sinks.filter_map(|(_, task)| task.last_output_ms).max()
}

/// Whether no task of the former attempt took a row after the restored checkpoint.
fn was_paused(before: &AttemptProgress, current: &Attempt) -> bool {
    let acks = current
        .restored
        .and_then(|restored| before.checkpoints.get(&restored));
    acks.is_some_and(|acks| {
        let kept = |task: &SubtaskKey| acks.get(task).and_then(|ack| ack.records_in);
        before
            .tasks
            .iter()
            .all(|(task, progress)| kept(task) >= Some(progress.records_in))
    })
}

/// Rows that the failed attempt's sources had read beyond the restored checkpoint, as of their last heartbeats. `None` unless
/// this leader has received both counts of every source.
fn rows_repeated(
    before: &AttemptProgress,
    failed: &Attempt,
    current: &Attempt,
    ends: &SourcesAndSinks,
) -> Option<u64> {
    let of_task = |task: SubtaskKey| {
        let kept = match current.restored {
            restored if restored == failed.restored => 0,
            restored => before.checkpoints.get(&restored?)?.get(&task)?.records_in?,
        };
        Some(before.tasks.get(&task)?.records_in.saturating_sub(kept))
    };
    tasks(&ends.sources).map(of_task).sum()
}
