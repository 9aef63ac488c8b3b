//! The task engine of a worker: deploys an attempt's tasks onto slot threads, connects their channels, and passes the
//! agent's commands to them. Knows neither the control protocol nor snapshot storage nor SQL.
//!
//! ```text
//! agent ── Engine ── TaskCell (mailbox, status, counters) ──┐
//!                                                           ▼
//! slot thread: step ─▶ Task ─ reads its mail, then does one of:
//!                        chain busy    emit what is due, or pass the watermark on
//!                        trigger       (sources, ended tasks) capture, send the barrier
//!                        head          poll the reader, or take one event of an open channel
//!                      Head ─▶ Chain (operators) ─▶ Output ─▶ partitioner ─▶ channels
//! tokio: Hub (accept, dial), Link (frames, credit) ◀── RemoteOutlet, Inbox ── tasks
//! ```
//!
//! - **A step never waits.** Under backpressure it returns `Blocked`, with nothing to do `Idle` and the time when there
//!   may be. Credit, rows and mail wake the slot's `Waker`. A seeded scheduler drives the same `step` in `tests.rs`.
//! - **Credit** bounds every channel by bytes. A sender takes it, and the receiving task returns it when it has consumed the
//!   rows. A batch larger than the window passes when the window is full-sized. Barriers, watermarks and ends need none: they
//!   follow rows in order, and a task without credit does not run, so they are bounded too. A task's channels of one edge share
//!   one budget of bytes.
//! - **Signals** go to all receivers of an edge, in one frame for each worker. They wake a receiver only when they change
//!   something for it (`flow/wake_condition.rs`), and `watermark_demand.rs` holds back the watermarks that close no window.
//! - **Watermarks** wait in the chain until every operator has emitted what they make due. No input is read meanwhile, unless
//!   a checkpoint is in progress and the first operator can pause, as between two windows. Then the task reads on to the barrier,
//!   and the checkpoint records the time up to which all is emitted.
//! - **Checkpoints.** `aligner.rs` decides, `task/checkpoint.rs` captures between two events, `capture.rs` writes elsewhere.
//!   An ended input counts as aligned; a task whose inputs have all ended captures when the leader asks. A barrier carries
//!   the newest checkpoint known to be complete, so that a sink whose worker is notified later does not carry committables
//!   twice.
//! - **Ends.** A task whose sources have all reached their own ends announces that, so that joins and the final checkpoint store
//!   less (`ended_inputs.rs`). The sources of a batch job wait for the ends of smaller ones (`read_order.rs`).
//! - **Failure.** An error or panic in a task, or the loss of a link that it needs, sets the task FAILED and is reported to the
//!   agent. The other tasks go on until the leader cancels the attempt.
//! - **Restore.** Key groups go by range, splits all to every reader, event time by key group (`group_times.rs`). State of an
//!   unknown operator is refused, and so is an operator without its state.

mod aligner;
mod api;
mod build;
mod capture;
mod dead_letters;
mod debloating;
mod ended_inputs;
mod error;
mod events;
mod input;
mod memory;
mod output;
mod partition;
mod read_order;
mod rejections;
pub mod remap;
mod restore;
mod slot;
pub mod stepped;
mod task;
mod thread_loads;
mod watermark_alignment;
mod watermark_demand;

#[cfg(test)]
mod channels_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod threads_tests;

pub use crate::flow::cell::{LeaderEvent, RowCounts};
pub use aligner::{AlignmentOutcome, BarrierAligner};
pub use api::{
    Deployment, EngineConfig, EngineEvent, EngineEvents, ErrorHandling, KeyedObjects, RestoreState,
    SlotLocation, StateChunks, VertexRestore,
};
pub use capture::{
    CapturedOperator, CapturedState, SPLITS_VERSION, STATE_VERSION, WrittenKeyed, write_table,
};
pub use error::EngineError;
pub use restore::VertexState;

use crate::exchange::{ConnectionManager, Peer};
use crate::flow::cell::{Mail, TaskCell};
use crate::memory::AttemptMemory;
use crate::operators::AlignmentGroups;
use crate::state::retained::RetainedState;
use crate::state::standby::HotStandbys;
use crate::state::table::ChunkSizes;
use build::{BuildEnvironment, BuiltTasks, build};
use events::EventQueue;
use holdfast_common::clock::{SharedClock, SharedRandom, millis};
use holdfast_common::config::address::join;
use holdfast_common::limits::{CANCEL_DEADLINE, HANG_DEADLINE, HUNG_THREADS_PER_SLOT_MAX};
use holdfast_common::{AttemptId, CheckpointId, JobId, VertexId};
use holdfast_dataflow::connector::{Committable, ConnectorRegistry};
use holdfast_dataflow::graph::JobGraph;
use holdfast_proto::control::{AttemptReport, ServerOutage, TaskStatus};
use holdfast_runtime::{hung_calls, outages};
use parking_lot::Mutex;
use slot::SlotThread;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use thread_loads::{ThreadAssignment, ThreadLoads};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// For how long the state of an attempt that has ended stays for the next one. A worker does not know whether there will be one.
const STATE_RETAINED: Duration = Duration::from_secs(30);

/// Handle of the engine; cheap to clone. When the last one is dropped, the slot threads end.
#[derive(Clone)]
pub struct TaskEngine {
    inner: Arc<EngineInner>,
}

struct EngineInner {
    config: EngineConfig,
    me: Peer,
    registry: Arc<dyn ConnectorRegistry>,
    clock: SharedClock,
    random: SharedRandom,
    runtime: Handle,
    manager: Arc<ConnectionManager>,
    slots: Vec<SlotThread>,
    threads: ThreadLoads,
    events: EventQueue,
    attempts: Mutex<BTreeMap<(JobId, AttemptId), DeployedAttempt>>,
    gone: Arc<Notify>,
    retained: Arc<RetainedState>,
    memory: OnceLock<memory::GuardState>,
}

struct DeployedAttempt {
    cells: Vec<Arc<TaskCell>>,
    /// Their threads, until the attempt has stopped or is found to hang.
    assignment: Option<ThreadAssignment>,
    /// Ends its links, and its deployment if that is still going on.
    stop: CancellationToken,
    started: bool,
    /// Whether it was reported that all tasks have finished.
    finished: bool,
    checkpoint_seen: CheckpointId,
    /// The plan's fingerprint.
    plan: String,
    /// The cache of plans keeps a graph that is in use, so a restart need not plan the job again.
    _graph: Arc<JobGraph>,
    memory: Arc<AttemptMemory>,
    alignment: AlignmentGroups,
}

impl TaskEngine {
    /// Binds the data port and starts the slot threads.
    ///
    /// # Errors
    /// If the data port cannot be bound or a thread cannot be started.
    pub async fn start(
        config: EngineConfig,
        registry: Arc<dyn ConnectorRegistry>,
        clock: SharedClock,
        random: SharedRandom,
        runtime: Handle,
    ) -> Result<(Self, EngineEvents), EngineError> {
        let bind = std::net::SocketAddr::from((config.bind, config.data_port));
        let cannot = |e: std::io::Error| {
            let hint = match e.kind() {
                std::io::ErrorKind::AddrNotAvailable => {
                    "; set 'taskmanager.bind-host' to an address of this machine"
                }
                _ => "",
            };
            EngineError::Bind {
                address: bind,
                source: e,
                hint: hint.to_string(),
            }
        };
        let listener = holdfast_runtime::listen(&bind.to_string())
            .await
            .map_err(cannot)?;
        let port = match config.advertise_port {
            0 => listener.port().map_err(cannot)?,
            port => port,
        };
        let me = Peer {
            incarnation: config.incarnation,
            addr: join(&config.advertise_host, port),
        };
        let gone = Arc::new(Notify::new());
        let slots = (0..config.slots)
            .map(|i| SlotThread::start(i, gone.clone()))
            .collect::<std::io::Result<Vec<_>>>()
            .map_err(|source| EngineError::Thread {
                purpose: "a slot",
                source,
            })?;
        let events = EventQueue::default();
        let receiver = events.deliver(&runtime);
        let manager = ConnectionManager::start(listener, me.clone(), runtime.clone());
        let inner = EngineInner {
            config,
            me,
            registry,
            clock,
            random,
            runtime,
            manager,
            threads: ThreadLoads::new(slots.len()),
            slots,
            events,
            attempts: Mutex::default(),
            gone,
            retained: Arc::default(),
            memory: OnceLock::new(),
        };
        Ok((
            Self {
                inner: Arc::new(inner),
            },
            receiver,
        ))
    }

    /// Where peers reach this engine, `host:port`.
    #[must_use]
    pub fn data_addr(&self) -> String {
        self.inner.me.addr.clone()
    }

    /// Its hot standbys, from which a deployment takes the stores of its tables.
    #[must_use]
    pub fn standbys(&self) -> &Arc<HotStandbys> {
        &self.inner.retained.standbys
    }

    #[must_use]
    pub fn connections(&self) -> &ConnectionManager {
        &self.inner.manager
    }

    /// Builds the attempt's tasks, restores their state and connects them. They emit nothing before
    /// [`Self::start_attempt`].
    ///
    /// # Errors
    /// The attempt is not deployed; nothing of it remains.
    pub async fn deploy(&self, deployment: Deployment) -> Result<(), EngineError> {
        let key = (deployment.job, deployment.attempt);
        let memory = Arc::new(memory::accounts(&deployment));
        let stop = CancellationToken::new();
        {
            let mut attempts = self.inner.attempts.lock();
            if attempts.contains_key(&key) {
                return Err(EngineError::Invalid(format!(
                    "attempt {} of job {} is deployed already",
                    key.1, key.0
                )));
            }
            let checkpoint_seen = deployment
                .restore
                .as_ref()
                .map_or(CheckpointId(0), |r| r.checkpoint);
            let attempt = DeployedAttempt {
                cells: Vec::new(),
                assignment: None,
                stop: stop.clone(),
                started: false,
                finished: false,
                checkpoint_seen,
                plan: deployment.plan.clone(),
                _graph: Arc::clone(&deployment.graph),
                memory: memory.clone(),
                alignment: AlignmentGroups::default(),
            };
            attempts.insert(key, attempt);
        }
        let result = tokio::select! {
            result = self.try_deploy(deployment, stop.clone(), memory.clone()) => result,
            () = stop.cancelled() => Err(EngineError::Cancelled),
        };
        if result.is_err() {
            self.inner.discard_state_later(key.0, key.1);
            stop.cancel();
            self.inner.manager.forget(key.0, key.1);
            self.inner.attempts.lock().remove(&key);
        }
        result.map_err(|error| memory::out_of_memory(&memory).unwrap_or(error))
    }

    async fn try_deploy(
        &self,
        d: Deployment,
        stop: CancellationToken,
        memory: Arc<AttemptMemory>,
    ) -> Result<(), EngineError> {
        self.inner.admit(&memory)?;
        let inner = self.inner.clone();
        let (job, attempt) = (d.job, d.attempt);
        let assignment = inner.threads.assign(&d.my_slots);
        let site = BuildEnvironment {
            spill_stores: None,
            chunk_sizes: ChunkSizes::USUAL,
            retained: inner.retained.clone(),
            memory,
            incarnation: inner.me.incarnation,
            registry: inner.registry.clone(),
            clock: inner.clock.clone(),
            random: inner.random.clone(),
            events: inner.events.clone(),
            tmp_dir: inner.config.tmp_dir.clone(),
            wakers: assignment
                .iter()
                .map(|(slot, thread)| (slot, inner.slots[thread].waker()))
                .collect(),
            stop,
        };
        // Connectors open files here, and state is decoded: not on a thread that serves sockets.
        let built = holdfast_runtime::blocking_on(&inner.runtime, move || build(&d, &site)).await;
        let BuiltTasks {
            tasks,
            inbound,
            outbound,
            alignment,
        } = built??;
        inner.manager.expect(job, attempt, inbound);
        // All at once: the deadline is one for the whole deployment.
        let dialled = outbound.into_iter().map(|(peer, connection)| {
            let manager = inner.manager.clone();
            async move { manager.dial(job, attempt, &peer, connection).await }
        });
        futures::future::try_join_all(dialled)
            .await
            .map_err(EngineError::Connect)?;
        let cells: Vec<Arc<TaskCell>> = tasks.iter().map(|(_, task)| task.cell().clone()).collect();
        {
            let mut attempts = inner.attempts.lock();
            let Some(entry) = attempts
                .get_mut(&(job, attempt))
                .filter(|a| !a.stop.is_cancelled())
            else {
                return Err(EngineError::Cancelled);
            };
            entry.cells = cells.clone();
            entry.alignment = alignment;
            entry.memory.set_deployed();
            // Under the lock, so that a cancel finds the tasks either not at all or in their slots.
            let mut by_thread: BTreeMap<usize, Vec<task::StreamTask>> = BTreeMap::new();
            for (slot, task) in tasks {
                by_thread.entry(assignment.thread(slot)).or_default().push(task);
            }
            entry.assignment = Some(assignment);
            for (thread, tasks) in by_thread {
                inner.slots[thread].add(tasks);
            }
        }
        for cell in &cells {
            inner.events.status(&cell.id, cell.status(), None);
        }
        Ok(())
    }

    pub fn start_attempt(&self, job: JobId, attempt: AttemptId) {
        self.inner.with(job, attempt, |a| {
            a.started = true;
            a.cells.iter().for_each(|c| c.send(Mail::Start));
        });
    }

    /// Injects a barrier into the attempt's sources, and into tasks whose inputs have all ended. With `omits_state` it is
    /// the job's last checkpoint, and needs no keyed state.
    pub fn trigger(&self, job: JobId, attempt: AttemptId, checkpoint: CheckpointId, omits_state: bool) {
        self.inner.with(job, attempt, |a| {
            a.checkpoint_seen = a.checkpoint_seen.max(checkpoint);
            if omits_state {
                a.cells.iter().for_each(|c| c.send(Mail::OmitState(checkpoint)));
            }
            a.cells.iter().for_each(|c| c.send(Mail::Trigger(checkpoint)));
        });
    }

    /// Must precede a drain of the attempt's readers, so that their ends do not count as those of their inputs.
    pub fn announce_drain(&self, job: JobId, attempt: AttemptId) {
        self.inner
            .with(job, attempt, |a| a.cells.iter().for_each(|c| c.set_drained()));
    }

    /// The checkpoint will not complete.
    pub fn abort_checkpoint(&self, job: JobId, attempt: AttemptId, checkpoint: CheckpointId) {
        self.inner.with(job, attempt, |a| {
            a.cells.iter().for_each(|c| c.send(Mail::Abort(checkpoint)));
        });
    }

    /// Tasks that wait for barriers read on, and decline the checkpoint.
    pub fn release_alignments(&self) {
        let attempts = self.inner.attempts.lock();
        let cells = attempts.values().flat_map(|attempt| &attempt.cells);
        cells.for_each(|cell| cell.send(Mail::ReleaseAlignment));
    }

    /// Sinks measure how long their rows pause while there is no leader.
    pub fn on_leader_event(&self, news: LeaderEvent) {
        let attempts = self.inner.attempts.lock();
        let cells = attempts.values().flat_map(|attempt| &attempt.cells);
        cells.for_each(|cell| cell.on_leader_event(news));
    }

    /// The checkpoint is complete in the log.
    pub fn notify_checkpoint_complete(&self, job: JobId, attempt: AttemptId, checkpoint: CheckpointId) {
        self.inner.with(job, attempt, |a| {
            a.cells
                .iter()
                .for_each(|c| c.send(Mail::CheckpointComplete(checkpoint)));
        });
    }

    /// Stops the attempt's tasks; returns when they are gone, or after [`CANCEL_DEADLINE`]. Tasks that are then still
    /// there hang in a connector; they stay in [`Self::report`] for [`HANG_DEADLINE`], and their slots get new threads.
    pub async fn cancel(&self, job: JobId, attempt: AttemptId) {
        let inner = &self.inner;
        let mut cells = Vec::new();
        inner.with(job, attempt, |a| {
            a.stop.cancel();
            cells.clone_from(&a.cells);
        });
        inner.manager.forget(job, attempt);
        let has_finished = !cells.is_empty() && cells.iter().all(|c| c.status() == TaskStatus::Finished);
        cells.iter().for_each(|c| c.cancel());
        let all_gone = async {
            loop {
                let next = inner.gone.notified();
                if cells.iter().all(|c| c.is_gone()) {
                    return;
                }
                next.await;
            }
        };
        if tokio::time::timeout(CANCEL_DEADLINE, all_gone).await.is_err() {
            let mut assignment = None;
            inner.with(job, attempt, |a| assignment = a.assignment.take());
            // The leader repeats its command while the attempt is reported.
            if assignment.is_some() {
                inner.replace_threads(&cells);
                inner
                    .runtime
                    .spawn(Arc::clone(inner).watch_hanging(job, attempt, cells));
            }
            return inner.record("stuck", job, attempt);
        }
        inner.record("stopped", job, attempt);
        // Another attempt rarely follows, and each retained RocksDB table takes a share of the memory of running jobs.
        if has_finished {
            inner.retained.discard_before(job, AttemptId(attempt.0 + 1));
        }
        inner.discard_state_later(job, attempt);
        inner.attempts.lock().remove(&(job, attempt));
        for cell in cells.iter().filter(|c| c.status() == TaskStatus::Canceled) {
            inner.events.status(&cell.id, TaskStatus::Canceled, None);
        }
    }

    /// Every attempt here with its tasks and counters.
    #[must_use]
    pub fn report(&self) -> Vec<AttemptReport> {
        let reported = |outage: outages::ServerOutage| ServerOutage {
            server: outage.server,
            error: outage.error.unwrap_or_default(),
            lasted_ms: millis(outage.lasted),
        };
        let attempts = self.inner.attempts.lock();
        attempts
            .iter()
            .map(|((job, attempt), a)| AttemptReport {
                job_id: job.to_bytes().to_vec().into(),
                attempt: attempt.0,
                tasks: a.cells.iter().map(|c| c.report()).collect(),
                checkpoint_seen: a.checkpoint_seen.0,
                started: a.started,
                plan_fingerprint: a.plan.clone(),
                is_partial: false,
                output_directories: Vec::new(),
                outages: outages::of_attempt(*job, *attempt)
                    .into_iter()
                    .map(reported)
                    .collect(),
            })
            .collect()
    }

    /// Whether all tasks of an attempt here have finished. It returns true only once: thousands may finish at the same
    /// moment.
    #[must_use]
    pub fn has_finished(&self, job: JobId, attempt: AttemptId) -> bool {
        let mut attempts = self.inner.attempts.lock();
        let running = attempts.get_mut(&(job, attempt)).filter(|a| !a.finished);
        running.is_some_and(|a| {
            a.finished = a.cells.iter().all(|c| c.status() == TaskStatus::Finished);
            a.finished
        })
    }

    /// A prepare job's result: it rides into the next checkpoint if this one is aborted.
    #[allow(clippy::too_many_arguments)]
    pub fn prepared(
        &self,
        job: JobId,
        attempt: AttemptId,
        checkpoint: CheckpointId,
        vertex: VertexId,
        subtask: u32,
        sink_uid: &str,
        committables: Vec<Committable>,
    ) {
        let mail = Mail::Prepared {
            checkpoint,
            sink_uid: sink_uid.to_owned(),
            committables,
        };
        self.inner
            .with_task(job, attempt, vertex, subtask, |c| c.send(mail));
    }

    /// Whether a task's sink holds a rejected row.
    #[must_use]
    pub fn is_retrying_row(&self, job: JobId, attempt: AttemptId, vertex: VertexId, subtask: u32) -> bool {
        let mut holds = false;
        self.inner.with_task(job, attempt, vertex, subtask, |cell| {
            holds = cell.is_retrying_row()
        });
        holds
    }

    /// An object of a task's checkpoints was missing or damaged, and its state has been written again.
    pub fn report_repaired(
        &self,
        job: JobId,
        attempt: AttemptId,
        vertex: VertexId,
        subtask: u32,
        error: String,
    ) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.with_task(job, attempt, vertex, subtask, |cell| {
            cell.report_repaired(error, now_ms)
        });
    }

    /// Fails a task from outside, for instance because a prepare job failed: its output would otherwise be lost.
    pub fn fail_task(&self, job: JobId, attempt: AttemptId, vertex: VertexId, subtask: u32, error: String) {
        self.inner
            .with_task(job, attempt, vertex, subtask, |c| c.send(Mail::Fail(error)));
    }
}

impl EngineInner {
    fn discard_state_later(&self, job: JobId, attempt: AttemptId) {
        let retained = self.retained.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(STATE_RETAINED).await;
            retained.discard_before(job, AttemptId(attempt.0 + 1));
        });
    }

    /// Puts on record what became of an attempt's tasks: see [`crate::FENCE_TARGET`].
    fn record(&self, what: &str, job: JobId, attempt: AttemptId) {
        tracing::debug!(
            target: crate::FENCE_TARGET,
            what,
            worker = %self.me.incarnation,
            %job,
            attempt = attempt.0,
            "tasks"
        );
    }

    /// Gives new threads to the slots whose cancelled tasks are not gone, so that other jobs can use them.
    fn replace_threads(&self, cells: &[Arc<TaskCell>]) {
        for slot in &self.slots {
            let waker = slot.waker();
            let is_leaked = |cell: &&Arc<TaskCell>| !cell.is_gone() && Arc::ptr_eq(&cell.waker, &waker);
            let Some(task) = cells.iter().find(is_leaked).map(|cell| cell.id) else {
                continue;
            };
            tracing::error!(%task, "a cancelled task did not stop in time; its slot gets a new thread");
            if let Err(error) = slot.replace_thread() {
                self.events.hangs(format!(
                    "{task} blocks a slot, and no other thread can be started: {error}"
                ));
            }
        }
    }

    /// A task that waits for a hung mount harms no other job. The process ends only to stop a task that computes for ever, or
    /// to free the memory of too many hung ones.
    async fn watch_hanging(self: Arc<Self>, job: JobId, attempt: AttemptId, cells: Vec<Arc<TaskCell>>) {
        tokio::time::sleep(if cfg!(test) { Duration::ZERO } else { HANG_DEADLINE }).await;
        let hung = hung_calls::hung(HANG_DEADLINE / 4);
        let is_waiting = hung
            .iter()
            .any(|(call, _)| (call.job, call.attempt) == (job, attempt));
        let replaced: usize = self.slots.iter().map(SlotThread::replaced_threads).sum();
        let is_harmless = is_waiting && replaced <= HUNG_THREADS_PER_SLOT_MAX * self.slots.len();
        if let Some(hanging) = cells.iter().find(|c| !c.is_gone() && !is_harmless) {
            let task = &hanging.id;
            self.events.hangs(format!(
                "{task} was cancelled {} s ago and still blocks a slot thread; {replaced} threads are blocked in all",
                HANG_DEADLINE.as_secs()
            ));
        } else {
            self.attempts.lock().remove(&(job, attempt));
        }
    }

    fn with(&self, job: JobId, attempt: AttemptId, f: impl FnOnce(&mut DeployedAttempt)) {
        match self.attempts.lock().get_mut(&(job, attempt)) {
            Some(entry) => f(entry),
            None => {
                tracing::debug!(%job, %attempt, "ignoring a command for an attempt that is not deployed here")
            }
        }
    }

    fn with_task(
        &self,
        job: JobId,
        attempt: AttemptId,
        vertex: VertexId,
        subtask: u32,
        f: impl FnOnce(&TaskCell),
    ) {
        self.with(job, attempt, |a| {
            if let Some(cell) = a
                .cells
                .iter()
                .find(|c| c.id.vertex == vertex && c.id.subtask == subtask)
            {
                f(cell);
            }
        });
    }
}
