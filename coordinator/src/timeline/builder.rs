//! Builds timeline events by polling the replicated state and the event collector.
//!
//! It may miss intermediate states, so timestamps come from those two sources and not from the time of a poll.

use super::collector::EventCollector;
use super::leader_change::{Election, LeaderChange};
use super::restart::{Restart, replaced};
use super::{TimelineEvent, brief};
use holdfast_common::clock::UnixMillis;
use holdfast_common::limits::TIMELINE_EVENTS_MAX;
use holdfast_common::{Incarnation, JobId};
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_machine::blocklist::WorkerBlock;
use holdfast_machine::changes::JobChangeCursor;
use holdfast_machine::state::{Attempt, Job, RegisteredWorker, State};
use holdfast_proto::command::{Failover, FailoverKind};
use std::collections::BTreeMap;

/// Lost workers that a restart may still be blamed on.
const LOSSES_MAX: usize = 1024;
/// The leader measures a block's time on another clock than the one that stamps events.
const EXPIRY_SLACK_MS: u64 = 50;

/// Where a job's rows come in and go out: vertices with their parallelism.
#[derive(Debug, Clone, Default)]
pub struct SourcesAndSinks {
    pub(super) sources: Vec<(u32, u32)>,
    pub(super) sinks: Vec<(u32, u32)>,
    pub(super) tasks: u32,
}

impl SourcesAndSinks {
    #[must_use]
    pub fn of(graph: &JobGraph) -> Self {
        let those = |wanted: &dyn Fn(&Vertex) -> bool| {
            let vertices = graph.vertices.iter().filter(|vertex| wanted(vertex));
            vertices.map(|vertex| (vertex.id.0, vertex.parallelism)).collect()
        };
        Self {
            sources: those(&|vertex| graph.inputs(vertex.id).next().is_none()),
            sinks: those(&|vertex| graph.outputs(vertex.id).next().is_none()),
            tasks: graph.vertices.iter().map(|vertex| vertex.parallelism).sum(),
        }
    }
}

#[derive(Clone, Copy)]
pub struct TimelineInputs<'a> {
    /// The leader's clock.
    pub now_ms: UnixMillis,
    /// What the log has decided.
    pub state: &'a State,
    /// What workers have reported.
    pub collector: &'a EventCollector,
}

/// A worker that this leader has lost.
#[derive(Debug, Clone)]
pub(super) struct WorkerLoss {
    pub(super) began_ms: UnixMillis,
    pub(super) detected_ms: UnixMillis,
}

/// Builds the timeline's events during one leader epoch.
pub struct TimelineBuilder {
    elected_ms: UnixMillis,
    heartbeat_timeout_ms: u64,
    change: LeaderChange,
    workers: BTreeMap<Incarnation, RegisteredWorker>,
    losses: BTreeMap<Incarnation, WorkerLoss>,
    /// By resource id.
    blocks: BTreeMap<String, WorkerBlock>,
    /// Of each job the newest attempt that was seen to run.
    ran: BTreeMap<JobId, Attempt>,
    restarts: BTreeMap<JobId, Restart>,
    cursor: JobChangeCursor,
    /// Events that the log does not have as they are now.
    unwritten: BTreeMap<String, TimelineEvent>,
}

impl TimelineBuilder {
    /// Starts from the state that the new leader found, and resumes the restart events that its predecessor left open.
    #[must_use]
    pub fn new(election: &Election, heartbeat_timeout_ms: u64, state: &State) -> Self {
        let mut builder = Self {
            elected_ms: election.elected_ms,
            heartbeat_timeout_ms,
            change: LeaderChange::new(election, state),
            workers: registered(state),
            losses: BTreeMap::new(),
            blocks: BTreeMap::new(),
            ran: BTreeMap::new(),
            restarts: BTreeMap::new(),
            cursor: JobChangeCursor::default(),
            unwritten: BTreeMap::new(),
        };
        let events = state.timeline.values().filter_map(TimelineEvent::from_entry);
        for mut event in events.filter(|event| !event.record.closed) {
            if let Some(job) = event.job {
                builder.restarts.insert(job, Restart::resume(event));
            } else {
                event.record.closed = true;
                builder.note(event);
            }
        }
        builder.note(builder.change.event.clone());
        builder
    }

    /// Jobs whose [`SourcesAndSinks`] are needed: only those that restart are planned for the timeline.
    #[must_use]
    pub fn wanted(&self) -> Vec<JobId> {
        let without = self.restarts.iter().filter(|(_, restart)| restart.ends.is_none());
        without.map(|(job, _)| *job).collect()
    }

    /// Answers [`Self::wanted`].
    pub fn learn(&mut self, job: JobId, ends: SourcesAndSinks) {
        if let Some(restart) = self.restarts.get_mut(&job) {
            restart.ends = Some(ends);
        }
    }

    pub fn observe(&mut self, inputs: TimelineInputs<'_>) {
        self.observe_workers(inputs);
        let changed = self.cursor.advance(&inputs.state.changes);
        let all = || self.ran.keys().chain(inputs.state.jobs.keys()).copied().collect();
        let mut jobs = changed.unwrap_or_else(all);
        // An open restart also advances with the workers' reports and the clock.
        jobs.extend(self.restarts.keys());
        for id in jobs {
            let job = inputs.state.jobs.get(&id);
            match job {
                Some(job) => self.observe_job(inputs, job),
                None => {
                    self.restarts.remove(&id);
                }
            }
            if job.is_none_or(|job| job.status.is_terminal()) {
                self.ran.remove(&id);
            }
        }
        if !self.change.event.record.closed {
            let before = self.change.event.clone();
            let last_loss_ms = self.losses.values().map(|loss| loss.detected_ms).max();
            self.change.observe(inputs, last_loss_ms);
            if self.change.event != before {
                self.note(self.change.event.clone());
            }
        }
    }

    /// Adds an event for each block that has begun or ended. `blocks` are those in force.
    pub fn observe_blocks(
        &mut self,
        now_ms: UnixMillis,
        state: &State,
        blocks: &BTreeMap<String, WorkerBlock>,
    ) {
        if self.blocks == *blocks {
            return;
        }
        let before = std::mem::replace(&mut self.blocks, blocks.clone());
        for block in blocks
            .values()
            .filter(|block| before.get(&block.resource_id) != Some(*block))
        {
            let event = block_event(FailoverKind::WorkerBlocked, block, block.since_ms, &block.cause);
            // An earlier leader may have recorded it.
            if !state.timeline.contains_key(&event.id) {
                self.note(event);
            }
        }
        for block in before
            .values()
            .filter(|block| !blocks.contains_key(&block.resource_id))
        {
            let worker = state.workers.get(&block.resource_id);
            let cause = if now_ms.saturating_add(EXPIRY_SLACK_MS) >= block.until_ms {
                "its block expired"
            } else if block.incarnation.is_some()
                && worker.is_none_or(|worker| !block.covers(worker.incarnation))
            {
                "its process is gone"
            } else {
                "an operator lifted its block"
            };
            self.note(block_event(FailoverKind::WorkerUnblocked, block, now_ms, cause));
        }
    }

    /// Events that the log does not have as they are now.
    pub fn unwritten(&self) -> impl Iterator<Item = &TimelineEvent> {
        self.unwritten.values()
    }

    /// The log has these now.
    pub fn written(&mut self, events: &[TimelineEvent]) {
        self.unwritten.retain(|_, event| !events.contains(event));
    }

    fn note(&mut self, event: TimelineEvent) {
        self.unwritten.insert(event.id.clone(), event);
        if self.unwritten.len() > TIMELINE_EVENTS_MAX {
            let oldest = self.unwritten.values().min_by_key(|event| event.record.began_ms);
            if let Some(id) = oldest.map(|event| event.id.clone()) {
                self.unwritten.remove(&id);
            }
        }
    }

    fn observe_workers(&mut self, inputs: TimelineInputs<'_>) {
        let mut now = inputs.state.workers.values().map(|worker| &worker.incarnation);
        if now.len() == self.workers.len() && now.all(|id| self.workers.contains_key(id)) {
            return;
        }
        let before = std::mem::replace(&mut self.workers, registered(inputs.state));
        for (incarnation, worker) in before {
            if !self.workers.contains_key(&incarnation) {
                self.lose(inputs, worker);
            }
        }
    }

    fn lose(&mut self, inputs: TimelineInputs<'_>, worker: RegisteredWorker) {
        let (incarnation, name) = (worker.incarnation, worker.resource_id);
        let detected_ms = inputs.state.now_ms;
        let heard = inputs.collector.workers.get(&incarnation);
        let (began_ms, cause) = match heard.filter(|heard| heard.last_contact_ms >= self.elected_ms) {
            None => (
                self.change.event.record.began_ms,
                "it did not register with the new leader".to_owned(),
            ),
            Some(heard) => match (&heard.leaving, heard.closed_ms) {
                (Some(reason), _) if reason.is_empty() => (
                    heard.last_contact_ms,
                    "it was stopped, and waited for its jobs to move".to_owned(),
                ),
                (Some(reason), _) => (heard.last_contact_ms, format!("it was stopped: {reason}")),
                // After a long silence it is the leader that has ended the stream.
                (None, Some(closed_ms))
                    if closed_ms < heard.last_contact_ms + self.heartbeat_timeout_ms / 2 =>
                {
                    (closed_ms, "its connection broke".to_owned())
                }
                _ if inputs.state.workers.contains_key(&name) => (
                    heard.last_contact_ms,
                    "another process registered with its resource id".to_owned(),
                ),
                _ => (heard.last_contact_ms, "its heartbeat timed out".to_owned()),
            },
        };
        let began_ms = began_ms.min(detected_ms);
        if self.losses.len() >= LOSSES_MAX {
            self.losses.pop_first();
        }
        self.losses.insert(
            incarnation,
            WorkerLoss {
                began_ms,
                detected_ms,
            },
        );
        let record = Failover {
            kind: FailoverKind::WorkerLost.into(),
            cause: brief(&cause),
            began_ms,
            detected_ms: Some(detected_ms),
            worker: Some(name),
            worker_registered_ms: Some(worker.registered_ms),
            was_stopped: heard.is_some_and(|heard| heard.leaving.is_some()),
            closed: true,
            ..Failover::default()
        };
        self.note(TimelineEvent {
            id: format!("worker-{incarnation}-{detected_ms}"),
            job: None,
            record,
        });
    }

    fn observe_job(&mut self, inputs: TimelineInputs<'_>, job: &Job) {
        let before = self.restarts.get(&job.id).map(|restart| restart.event.clone());
        let Some(attempt) = &job.attempt else { return };
        if let Some((number, failed)) = replaced(job, attempt, self.ran.get(&job.id))
            && !self
                .restarts
                .get(&job.id)
                .is_some_and(|restart| restart.covers(number))
            && let Some(mut over) = self.restarts.insert(job.id, Restart::new(job, number, failed))
        {
            over.event.record.closed = true;
            self.note(over.event);
        }
        let is_new = self.ran.get(&job.id).is_none_or(|ran| ran.id != attempt.id);
        if is_new && attempt.running_ms.is_some() && !job.status.is_terminal() {
            self.ran.insert(job.id, attempt.clone());
        }
        let Some(restart) = self.restarts.get_mut(&job.id) else {
            return;
        };
        let leaderless_ms = self.change.event.record.began_ms..self.elected_ms;
        restart.observe(inputs, job, attempt, &self.losses, leaderless_ms);
        let event = restart.event.clone();
        if event.record.closed {
            self.restarts.remove(&job.id);
        }
        if before.as_ref() != Some(&event) {
            self.note(event);
        }
    }
}

fn block_event(kind: FailoverKind, block: &WorkerBlock, at_ms: UnixMillis, cause: &str) -> TimelineEvent {
    // An id has the limit of a whole name.
    let name: String = block.resource_id.chars().take(200).collect();
    let record = Failover {
        kind: kind.into(),
        cause: brief(cause),
        began_ms: at_ms,
        worker: Some(block.resource_id.clone()),
        closed: true,
        ..Failover::default()
    };
    TimelineEvent {
        id: format!("block-{name}-{}-{}", block.since_ms, record.kind),
        job: None,
        record,
    }
}

fn registered(state: &State) -> BTreeMap<Incarnation, RegisteredWorker> {
    let workers = state.workers.values();
    workers
        .map(|worker| (worker.incarnation, worker.clone()))
        .collect()
}

/// When the job's completed checkpoints of the log's history were decided, oldest first.
pub(super) fn completions(job: &Job) -> impl DoubleEndedIterator<Item = UnixMillis> {
    let completed = job
        .checkpoint_stats
        .history
        .iter()
        .filter(|c| c.failure.is_none());
    completed.map(|checkpoint| checkpoint.ended_ms)
}
