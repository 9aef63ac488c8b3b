//! The runtime around the agent's core: turns events into its inputs, and executes its effects.

use crate::checkpoints::{PendingSnapshot, declined, make_durable};
use crate::connection::LeaderConnection;
use crate::core::{AgentCore, AgentEffect, AgentExit, AgentInput, AttemptCommand, AttemptKey};
use crate::deploy::{self, DeployWork};
use crate::leases::WriteLeases;
use crate::run::WorkerError;
use crate::services::WorkerServices;
use crate::snapshots::follow::CheckpointFollowers;
use crate::snapshots::hot::HotFollowers;
use crate::snapshots::write::SnapshotOwner;
use crate::uploads::Uploads;
use crate::{commits, faults, functions, job_faults, table_checks};
use futures::FutureExt;
use holdfast_common::{AttemptId, CheckpointId, layout};
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{Deploy, GroupWatermarks, TaskState, TaskStatus};
use holdfast_worker::engine::{EngineEvent, EngineEvents};
use holdfast_worker::operators::{ErrorKind, OperatorFailure};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// What an event or a background task yields: an input for the core, or an error that ends the process.
type AgentOutcome = Result<Option<AgentInput>, WorkerError>;

/// The control plane of one worker process.
pub struct Agent {
    core: AgentCore,
    services: Arc<WorkerServices>,
    connection: LeaderConnection,
    tasks: JoinSet<AgentOutcome>,
    uploads: Uploads,
    followers: CheckpointFollowers,
    hot_followers: HotFollowers,
    leases: WriteLeases,
    exit: Option<AgentExit>,
}

impl Agent {
    /// An agent over a running engine.
    pub fn new(services: Arc<WorkerServices>) -> Self {
        let (core, search) = AgentCore::new(Instant::now(), services.incarnation);
        let mut agent = Self {
            core,
            connection: LeaderConnection::new(Arc::clone(&services)),
            tasks: JoinSet::new(),
            uploads: Uploads::default(),
            followers: CheckpointFollowers::new(services.store.clone(), services.copies.clone()),
            hot_followers: HotFollowers::new(
                services.store.clone(),
                services.settings.clone(),
                Arc::clone(services.engine.standbys()),
            ),
            leases: WriteLeases::start(),
            exit: None,
            services,
        };
        agent.execute(search);
        agent
    }

    /// Runs until the leader rejects the worker, or until `stop_timeout` after a shutdown signal at the latest.
    ///
    /// # Errors
    /// If the cluster does not want this worker, or the engine has stopped.
    pub async fn run(
        mut self,
        mut events: EngineEvents,
        shutdown: impl Future<Output = ()>,
        stop_timeout: Duration,
    ) -> Result<(), WorkerError> {
        let mut shutdown = std::pin::pin!(shutdown.fuse());
        let directories = self.services.directories.clone();
        self.spawn(async move {
            directories.keep_markers().await;
            Ok(None)
        });
        while self.exit.is_none() {
            let due = self.core.next_tick();
            let input = tokio::select! {
                biased;
                () = &mut shutdown => Some(AgentInput::Shutdown { timeout: stop_timeout }),
                // Before the timer, so that a leader whose messages wait here does not count as silent.
                input = self.connection.next() => Some(input),
                () = sleep_until(due) => {
                    self.connection.observe_delay(due.elapsed());
                    Some(AgentInput::Tick)
                }
                event = events.recv() => {
                    self.on_engine(event.ok_or_else(|| WorkerError::Engine("its threads have stopped".to_owned()))?)?
                }
                Some(done) = self.tasks.join_next() => {
                    done.map_err(|error| WorkerError::Engine(format!("a background task of the agent failed: {error}")))??
                }
            };
            self.step(input);
        }
        if matches!(self.exit, Some(AgentExit::Left | AgentExit::Overdue)) {
            self.connection.closed().await;
        }
        let running = self.core.running().into_iter();
        futures::future::join_all(running.map(|(job, attempt)| self.services.engine.cancel(job, attempt)))
            .await;
        match self.exit {
            Some(AgentExit::Refused(reason)) => Err(WorkerError::Refused(reason)),
            _ => Ok(()),
        }
    }

    fn step(&mut self, input: Option<AgentInput>) {
        let Some(input) = input else { return };
        let effects = self.core.step(Instant::now(), input);
        *self.connection.registration.lock() = self.core.registration();
        for effect in effects {
            let answer = self.execute(effect);
            self.step(answer);
        }
    }

    /// Returns the direct answer for the core, if the effect has one.
    fn execute(&mut self, effect: AgentEffect) -> Option<AgentInput> {
        let services = Arc::clone(&self.services);
        match effect {
            AgentEffect::Search(scope) => self.connection.begin_search(scope),
            AgentEffect::StopSearch => self.connection.search = None,
            AgentEffect::Attach(settings) => {
                self.leases.set_heartbeats(settings);
                self.connection.attach(settings, self.leases.watch_running());
                // The first heartbeat goes at once, so that an election pauses no sink for an interval more.
                if self.leases.needs_confirmation() {
                    return self.connection.measure();
                }
            }
            AgentEffect::Detach(reason) => {
                self.leases.lose_leader();
                self.connection.detach(&reason);
            }
            AgentEffect::Send(body) => return self.connection.send(*body),
            AgentEffect::Measure => return self.connection.measure(),
            AgentEffect::Answered {
                sent,
                clock_ms,
                quorum_age,
            } => {
                self.leases.answered(sent, quorum_age);
                self.connection.observe_delay(sent.elapsed());
                services.clock.compare(clock_ms, sent.elapsed());
            }
            AgentEffect::AdviseTimeout(timeout) => services.engine.connections().delays().advise(timeout),
            AgentEffect::Probe(cluster, request) => self.connection.probe(cluster, request),
            AgentEffect::Lease(attempts) => self.leases.set_running(attempts),
            AgentEffect::Deploy(key, old, command) => self.deploy(key, old, *command),
            AgentEffect::End(key) => self.uploads.end(key),
            AgentEffect::Cancel(key @ (job, attempt)) => self.spawn(async move {
                services.engine.cancel(job, attempt).await;
                services.directories.remove_through(job, attempt);
                Ok(Some(AgentInput::Cancelled(key)))
            }),
            AgentEffect::Command(key, command) => return self.command(key, command),
            AgentEffect::Commit(commit, command) => self.spawn(async move {
                let outcome = commits::execute(&services, commit, *command).await;
                Ok(Some(AgentInput::Committed(commit, outcome)))
            }),
            AgentEffect::CacheCheckpoint(job, command) => {
                self.hot_followers.follow(job, &command);
                self.followers.follow(job, *command);
            }
            AgentEffect::CachePlan(command) => self.spawn(async move {
                // The deployment plans again after an error, and reports it.
                let _ = services.planner.plan_job(&command.sql, &command.config).await;
                Ok(None)
            }),
            AgentEffect::DescribeFunction(epoch, command) => {
                let fetch = functions::artifact_fetcher(&services.store, self.core.registration().cluster);
                self.spawn(async move {
                    let answer = functions::describe(&services.runners, command, fetch).await;
                    let reply = WorkerBody::FunctionDescribed(answer);
                    Ok(Some(AgentInput::Reply(epoch, Box::new(reply))))
                });
            }
            AgentEffect::CheckTables(epoch, command) => self.spawn(async move {
                let reply = WorkerBody::TablesChecked(table_checks::check(&services, command).await);
                Ok(Some(AgentInput::Reply(epoch, Box::new(reply))))
            }),
            AgentEffect::InjectFault(epoch, order) => {
                let leader = services.leader.borrow().clone();
                self.spawn(async move {
                    let reply = WorkerBody::FaultInjected(faults::inject(order, leader).await);
                    Ok(Some(AgentInput::Reply(epoch, Box::new(reply))))
                });
            }
            AgentEffect::ReleaseAlignments => services.engine.release_alignments(),
            AgentEffect::CheckTakeover(cluster, generation) => self.spawn(async move {
                let marker = layout::takeover(cluster, generation);
                let exists = services.store.exists(&marker).await == Ok(true);
                Ok(Some(AgentInput::Takeover(exists.then_some(generation))))
            }),
            AgentEffect::Exit(exit) => self.exit = Some(exit),
        }
        None
    }

    fn spawn(&mut self, task: impl Future<Output = AgentOutcome> + Send + 'static) {
        self.tasks.spawn(task);
    }

    fn deploy(&mut self, key: AttemptKey, old: Option<AttemptId>, command: Deploy) {
        self.hot_followers.pause(key.0);
        let stop = self.uploads.begin(key, deploy::writer(&self.services, &command));
        let cluster = self.core.registration().cluster;
        let work = DeployWork {
            services: Arc::clone(&self.services),
            writer: self.uploads.writer(key),
            fetch_artifact: functions::artifact_fetcher(&self.services.store, cluster),
            lease: self.leases.of(key.0, key.1),
            old,
            command,
        };
        self.spawn(async move { Ok(Some(deploy::deploy(work, key, stop).await)) });
    }

    fn command(&mut self, key: AttemptKey, command: AttemptCommand) -> Option<AgentInput> {
        let (job, attempt) = key;
        let engine = &self.services.engine;
        match command {
            AttemptCommand::Start => {
                self.leases.started(key);
                engine.start_attempt(job, attempt);
            }
            AttemptCommand::Trigger(trigger) => {
                let checkpoint = CheckpointId(trigger.checkpoint);
                self.uploads.triggered(key, checkpoint, std::time::Instant::now());
                self.services.source_pauses.set_paused(job, trigger.pause_sources);
                let writer = self.uploads.writer(key);
                writer.set_urgent(trigger.pause_sources);
                writer.exclude(CheckpointId(trigger.rewrite_before), &trigger.missing_objects);
                engine.trigger(job, attempt, checkpoint, trigger.omits_state);
            }
            AttemptCommand::Drain => {
                engine.announce_drain(job, attempt);
                self.services.source_pauses.drain(job);
            }
            AttemptCommand::Abort(checkpoint) => {
                self.uploads.decided(key, checkpoint);
                engine.abort_checkpoint(job, attempt, checkpoint);
            }
            AttemptCommand::Complete(checkpoint) => {
                self.uploads.decided(key, checkpoint);
                self.uploads.writer(key).notify_checkpoint_complete(checkpoint);
                engine.notify_checkpoint_complete(job, attempt, checkpoint);
            }
            AttemptCommand::ReportWatermarks => {
                // A job without alignment groups has none, so a leader that does not know the message never gets it.
                let groups =
                    Some(engine.take_watermarks(job, attempt)).filter(|groups| !groups.is_empty())?;
                let watermarks = GroupWatermarks {
                    leader_epoch: 0,
                    job_id: job.to_bytes().to_vec().into(),
                    attempt: attempt.0,
                    groups,
                };
                return self.connection.send(WorkerBody::Watermarks(watermarks));
            }
            AttemptCommand::SetRemoteWatermarks(groups) => {
                engine.set_remote_watermarks(job, attempt, &groups)
            }
        }
        None
    }

    fn on_engine(&mut self, event: EngineEvent) -> AgentOutcome {
        Ok(match event {
            EngineEvent::Hangs(reason) => return Err(WorkerError::Engine(reason)),
            EngineEvent::WatermarksChanged(job, attempt) => {
                self.command((job, attempt), AttemptCommand::ReportWatermarks)
            }
            EngineEvent::TaskStatus {
                job,
                attempt,
                vertex,
                subtask,
                status,
                error,
            } => {
                let engine = &self.services.engine;
                let is_last = status == TaskStatus::Finished && engine.has_finished(job, attempt);
                let is_out_of_memory = status == TaskStatus::Failed && engine.is_out_of_memory(job, attempt);
                if is_out_of_memory {
                    self.services.runners.stop_job(job);
                }
                let error = error.as_ref();
                if let Some(error) = error.filter(|error| job_faults::is_of_disk(error.failure_cause())) {
                    self.services
                        .job_faults
                        .disk_failed(job, attempt, error.failure_cause());
                }
                Some(AgentInput::TaskChanged {
                    key: (job, attempt),
                    state: TaskState {
                        vertex: vertex.0,
                        subtask,
                        status: status.into(),
                        failed_record: (error.and_then(|error| error.failed_record()))
                            .unwrap_or_default()
                            .to_owned(),
                        permanent: error.is_some_and(|error| error.kind() == ErrorKind::Permanent),
                        error: error.map(ToString::to_string).unwrap_or_default(),
                        ..TaskState::default()
                    },
                    is_aborted: error
                        .is_some_and(|e| matches!(e.failure_cause(), OperatorFailure::Aborted(_))),
                    needs_report: is_last || is_out_of_memory,
                })
            }
            EngineEvent::Snapshot {
                job,
                attempt,
                checkpoint,
                vertex,
                subtask,
                state,
                prepares,
                pending,
                sync_us,
                alignment_ms,
            } => {
                // A barrier can overtake the trigger.
                let triggered = self.uploads.trigger_time((job, attempt), checkpoint);
                self.make_durable(PendingSnapshot {
                    triggered: triggered.unwrap_or_else(std::time::Instant::now),
                    origin: SnapshotOwner {
                        job,
                        attempt,
                        checkpoint,
                        vertex,
                        subtask,
                    },
                    state,
                    prepares,
                    pending,
                    sync_us,
                    alignment_ms,
                })
            }
            EngineEvent::Declined {
                job,
                attempt,
                checkpoint,
                vertex,
                subtask,
                reason,
                busy,
            } => {
                let origin = SnapshotOwner {
                    job,
                    attempt,
                    checkpoint,
                    vertex,
                    subtask,
                };
                Some(AgentInput::Checkpointed(Box::new(declined(origin, reason, busy))))
            }
        })
    }

    fn make_durable(&mut self, captured: PendingSnapshot) -> Option<AgentInput> {
        let origin = captured.origin;
        // A task runs only after a leader has named the cluster.
        let Some(cluster) = self.core.registration().cluster else {
            let decline = declined(origin, "the cluster id is not known yet".to_owned(), false);
            return Some(AgentInput::Checkpointed(Box::new(decline)));
        };
        let key = (origin.job, origin.attempt);
        let over = self.uploads.token(key, origin.checkpoint);
        let writer = self.uploads.writer(key);
        let upload = make_durable(Arc::clone(&self.services), writer, cluster, captured, over);
        self.spawn(async move { Ok(Some(AgentInput::Checkpointed(Box::new(upload.await)))) });
        None
    }
}
