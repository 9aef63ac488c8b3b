//! A worker: the agent's real core, whose effects are executed with the simulator's queue, streams and tasks.

use super::coordinator::TIMEOUT_MS;
use super::leases::LeaseWatch;
use super::plan::Profile;
use super::search::Search;
use super::simulation::{Event, Proc, Queued, Simulation};
use super::standbys::{SimulatedStandbys, local_states};
use super::tasks::Local;
use holdfast_agent::core::{AgentCore, AgentEffect, AgentExit, AgentInput, AttemptCommand, AttemptKey};
use holdfast_agent::snapshots::write::SnapshotWriter;
use holdfast_agent::uploads::Uploads;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{AttemptReport, Ping, TaskReport, worker_message};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub(super) type Said = worker_message::Body;

/// A simulated worker.
pub(super) struct Worker {
    pub(super) name: String,
    pub(super) generation: u32,
    pub(super) incarnation: Incarnation,
    pub(super) slots: u32,
    pub(super) alive: bool,
    pub(super) frozen: bool,
    pub(super) held: Vec<Queued>,
    pub(super) core: AgentCore,
    /// The core has ended, and the process soon will.
    is_exiting: bool,
    tick_us: Option<u64>,
    /// The stream to the attached leader.
    pub(super) stream: Option<u64>,
    /// The attached leader expects a message so often from a worker with attempts.
    ping_interval: Option<Duration>,
    last_sent: Instant,
    pub(super) search: Search,
    /// The leader's longest timeout. These workers measure no delays of their own.
    advised_timeout: Duration,
    pub(super) uploads: Uploads,
    pub(super) leases: LeaseWatch,
    pub(super) engine: BTreeMap<AttemptKey, Local>,
    pub(super) standbys: SimulatedStandbys,
    /// For the checks: the newest epoch, and the newest attempt of each job, that were obeyed here.
    obeyed: u64,
    newest: BTreeMap<JobId, AttemptId>,
}

impl Worker {
    /// A process that is not alive yet, and its core's first effect.
    pub(super) fn new(i: usize, slots: u32, incarnation: Incarnation, now: Instant) -> (Self, AgentEffect) {
        let (core, effect) = AgentCore::new(now, incarnation);
        let worker = Self {
            name: format!("w{i}"),
            generation: 0,
            incarnation,
            slots,
            alive: false,
            frozen: false,
            held: Vec::new(),
            core,
            is_exiting: false,
            tick_us: None,
            stream: None,
            ping_interval: None,
            last_sent: now,
            search: Search::default(),
            advised_timeout: Duration::ZERO,
            uploads: Uploads::default(),
            leases: LeaseWatch::new(now),
            engine: BTreeMap::new(),
            standbys: BTreeMap::new(),
            obeyed: 0,
            newest: BTreeMap::new(),
        };
        (worker, effect)
    }

    /// When the worker pings its leader, unless it sends another message first.
    fn next_ping(&self) -> Option<Instant> {
        let is_expected = self.stream.is_some() && !self.core.running().is_empty();
        Some(self.last_sent + self.ping_interval.filter(|_| is_expected)?)
    }

    pub(super) fn reports(&self) -> Vec<AttemptReport> {
        self.engine
            .iter()
            .map(|((job, attempt), local)| AttemptReport {
                job_id: job.to_bytes().to_vec().into(),
                attempt: attempt.0,
                tasks: local
                    .tasks
                    .iter()
                    .map(|((vertex, subtask), task)| TaskReport {
                        vertex: vertex.0,
                        subtask: *subtask,
                        status: task.status.into(),
                        ..TaskReport::default()
                    })
                    .collect(),
                checkpoint_seen: local.seen.0,
                started: local.started,
                ..AttemptReport::default()
            })
            .collect()
    }
}

impl Simulation {
    /// A new process under the same name.
    pub(super) fn start_worker(&mut self, worker: usize, incarnation: Incarnation) {
        let (new, effect) = Worker::new(worker, self.workers[worker].slots, incarnation, self.instant());
        self.workers[worker] = Worker {
            generation: self.workers[worker].generation,
            alive: true,
            ..new
        };
        self.execute(worker, effect);
        self.schedule_agent(worker);
    }

    /// One step of a worker's core.
    pub(super) fn step_agent(&mut self, worker: usize, input: AgentInput) {
        if !self.workers[worker].alive || self.workers[worker].is_exiting {
            return;
        }
        self.watch_leases(worker);
        let (now, epoch) = (self.instant(), epoch_of(&input));
        let effects = self.workers[worker].core.step(now, input);
        if let Some(epoch) = epoch.filter(|_| effects.iter().any(obeys)) {
            self.check_epoch(worker, epoch);
        }
        for effect in effects {
            self.execute(worker, effect);
        }
        self.schedule_agent(worker);
    }

    fn schedule_agent(&mut self, worker: usize) {
        let w = &self.workers[worker];
        let tick = w.core.next_tick();
        let due = w
            .next_ping()
            .map_or(tick, |ping| ping.min(tick))
            .duration_since(self.origin);
        let at_us = u64::try_from(due.as_micros()).unwrap_or(u64::MAX);
        if self.workers[worker].tick_us.replace(at_us) != Some(at_us) {
            let event = Event::AgentTick { worker, at_us };
            self.at(at_us.max(self.now_us), Some(Proc::Worker(worker)), event);
        }
    }

    pub(super) fn tick_agent(&mut self, worker: usize, at_us: u64) {
        if self.workers[worker]
            .tick_us
            .take_if(|due| *due == at_us)
            .is_some()
        {
            let w = &self.workers[worker];
            let now = self.instant();
            if w.next_ping().is_some_and(|at| at <= now) {
                self.execute(worker, AgentEffect::Send(Box::new(Said::Ping(Ping {}))));
            }
            self.step_agent(worker, AgentInput::Tick);
        }
    }

    fn execute(&mut self, worker: usize, effect: AgentEffect) {
        let now = self.instant();
        let w = &mut self.workers[worker];
        match effect {
            AgentEffect::Search(scope) => self.begin_search(worker, scope),
            AgentEffect::StopSearch => self.end_search(worker),
            AgentEffect::Attach(settings) => {
                w.ping_interval = settings.ping_interval();
                w.stream = w.search.found.take();
                w.leases.state.set_heartbeats(settings, now);
                let epoch = w.core.registration().epoch;
                self.trace_event(10, worker as u64, epoch.0, || {
                    format!("w{worker} is attached to the leader of epoch {epoch}")
                });
            }
            AgentEffect::Detach(reason) => {
                if let Some(stream) = w.stream.take() {
                    self.close_up(stream);
                }
                self.trace_event(11, worker as u64, 0, || {
                    format!("w{worker} has lost its leader: {reason}")
                });
            }
            AgentEffect::Send(mut said) => {
                w.last_sent = now;
                if let Said::Heartbeat(heartbeat) = &mut *said {
                    heartbeat.local_states = local_states(&w.standbys);
                }
                if let Some(stream) = w.stream {
                    self.send_up(stream, said);
                }
            }
            AgentEffect::Measure => {
                let attempts = w.reports();
                let timeout = w.advised_timeout.max(Duration::from_millis(TIMEOUT_MS));
                self.step_agent(worker, AgentInput::Measured { attempts, timeout });
            }
            AgentEffect::Answered { sent, .. } => self.renew_leases(worker, sent),
            AgentEffect::AdviseTimeout(timeout) => w.advised_timeout = timeout,
            AgentEffect::Lease(attempts) => w.leases.state.set_running(attempts, now),
            AgentEffect::Deploy(key, old, command) => {
                w.uploads.begin(key, SnapshotWriter::default());
                self.check_attempt(worker, key);
                self.count("deployments");
                self.promote_standbys(worker, key.0, &command);
                self.deploy_tasks(worker, key, old, *command);
            }
            // A deployment here runs to its end, as a real one may.
            AgentEffect::End(key) => w.uploads.end(key),
            AgentEffect::Cancel(key) => self.cancel_tasks(worker, key),
            AgentEffect::Command(key, command) => self.command_tasks(worker, key, command),
            AgentEffect::Commit(id, command) => {
                self.count("commits");
                self.spawn_commit(worker, id, &command);
            }
            AgentEffect::ReleaseAlignments => self.release_alignments(worker),
            // No other cluster takes this one over.
            AgentEffect::CheckTakeover(..) => self.step_agent(worker, AgentInput::Takeover(None)),
            AgentEffect::CacheCheckpoint(job, command) => self.command_standby(worker, job, *command),
            // They need no time to plan, allow no user code, and finish no probe.
            AgentEffect::CachePlan(_)
            | AgentEffect::DescribeFunction(..)
            | AgentEffect::CheckTables(..)
            | AgentEffect::InjectFault(..)
            | AgentEffect::Probe(..) => {}
            AgentEffect::Exit(exit) => self.exit(worker, &exit),
        }
    }

    fn command_tasks(&mut self, worker: usize, key: AttemptKey, command: AttemptCommand) {
        match command {
            AttemptCommand::Start => {
                self.workers[worker].leases.state.started(key);
                self.start_tasks(worker, key);
            }
            AttemptCommand::Trigger(trigger) => {
                self.pause_sources(worker, key, trigger.pause_sources);
                self.trigger(worker, key, CheckpointId(trigger.checkpoint));
            }
            AttemptCommand::Abort(checkpoint) => {
                self.check_abort(worker, key.0, checkpoint.0);
                self.workers[worker].uploads.decided(key, checkpoint);
                self.abort_checkpoint(worker, key, checkpoint);
            }
            AttemptCommand::Complete(checkpoint) => {
                self.workers[worker].uploads.decided(key, checkpoint);
                self.notify_tasks_complete(worker, key, checkpoint);
            }
            // No simulated client stops a job with a savepoint.
            AttemptCommand::Drain => {}
            // These tasks have no watermarks.
            AttemptCommand::ReportWatermarks | AttemptCommand::SetRemoteWatermarks(_) => return,
        }
        self.check_attempt(worker, key);
    }

    fn exit(&mut self, worker: usize, exit: &AgentExit) {
        self.trace_event(15, worker as u64, 0, || format!("w{worker} exits: {exit:?}"));
        self.workers[worker].is_exiting = true;
        match exit {
            AgentExit::Released => self.count("released workers"),
            AgentExit::Refused(_) => self.count("refused workers"),
            AgentExit::Overdue if self.checks.profile == Profile::Stops => {
                self.violation(
                    "leaving-workers-are-released",
                    format!("w{worker} has waited in vain"),
                );
            }
            AgentExit::Left | AgentExit::Overdue => {
                // Its tasks run on while it waits for the leader to close the stream.
                let wait = self.rng.below(500_000);
                return self.after(wait, Some(Proc::Worker(worker)), Event::Exit(worker));
            }
        }
        self.replace(worker);
    }

    /// The process ends, and another one is started.
    pub(super) fn replace(&mut self, worker: usize) {
        self.kill(Proc::Worker(worker));
        self.after(300_000, None, Event::Start(Proc::Worker(worker)));
    }

    fn check_epoch(&mut self, worker: usize, epoch: u64) {
        let seen = self.workers[worker].obeyed;
        if epoch < seen {
            let detail = format!("w{worker} obeys epoch {epoch} after {seen}");
            self.violation("no-older-leader-is-obeyed", detail);
        }
        self.workers[worker].obeyed = seen.max(epoch);
    }

    fn check_attempt(&mut self, worker: usize, (job, attempt): AttemptKey) {
        let newest = self.workers[worker].newest.entry(job).or_default();
        let seen = *newest;
        *newest = seen.max(attempt);
        if attempt < seen {
            let detail = format!("w{worker} obeys a command for attempt {attempt} of {job} after {seen}");
            self.violation("no-older-attempt-is-obeyed", detail);
        }
    }
}

/// The epoch of the leader whose command or welcome an input is.
fn epoch_of(input: &AgentInput) -> Option<u64> {
    let body = match input {
        AgentInput::Welcomed(welcome) => return Some(welcome.leader_epoch),
        AgentInput::Received(body) => body,
        _ => return None,
    };
    match &**body {
        Body::Deploy(m) => Some(m.leader_epoch),
        Body::Start(m) => Some(m.leader_epoch),
        Body::Trigger(m) => Some(m.leader_epoch),
        Body::AbortCheckpoint(m) => Some(m.leader_epoch),
        Body::CheckpointComplete(m) => Some(m.leader_epoch),
        Body::Commit(m) => Some(m.leader_epoch),
        Body::Cancel(m) => Some(m.leader_epoch),
        _ => None,
    }
}

/// Whether the effect shows that the core has accepted its input. A rejected one changes only the connection.
fn obeys(effect: &AgentEffect) -> bool {
    !matches!(
        effect,
        AgentEffect::Search(_) | AgentEffect::StopSearch | AgentEffect::Detach(_)
    )
}
