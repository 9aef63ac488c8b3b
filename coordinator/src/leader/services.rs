//! The leader's event loop: one task steps the core, and side tasks execute its asynchronous effects.

use super::core::{CoreConfig, LeaderCore};
use super::crash;
use super::input::{Effect, LeaderInput, LogLevel, Now, SessionId};
use super::io::LeaderIo;
use super::storage_latency;
use crate::control::{ControlEvent, WorkerSender};
use crate::live::{LivePublisher, LiveView};
use holdfast_common::clock::{SharedRandom, millis};
use holdfast_common::layout;
use holdfast_common::limits::{LIVE_VIEW_INTERVAL, LIVE_VIEW_INTERVAL_MAX, LIVE_VIEW_INTERVAL_PER_JOB};
use holdfast_machine::state::State;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{CoordinatorMessage, HeartbeatReply, Welcome};
use holdfast_raft::Leadership;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The number of events that are handled before timers and the live view are served.
const EVENTS_AT_ONCE: usize = 128;
/// The minimum interval between steps for log entries that the leader did not propose itself.
const APPLIED_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    Stopped,
    /// This coordinator does not lead any more, or has no contact with a quorum.
    NotLeading,
    /// Another claim is in the log.
    Deposed,
    /// A side task has panicked.
    Broken,
}

pub struct Services {
    core: LeaderCore,
    io: LeaderIo,
    random: SharedRandom,
    events: mpsc::Receiver<ControlEvent>,
    sessions: BTreeMap<SessionId, WorkerSender>,
    tasks: JoinSet<Option<LeaderInput>>,
    live: LivePublisher,
    started: Instant,
    tick_at: Instant,
    live_at: Instant,
    /// When the view's jobs are updated next. Its workers never wait for that, or their heartbeats would look late.
    live_jobs_at: Instant,
    live_stale: bool,
    time_storage_at: Instant,
}

impl Services {
    #[must_use]
    pub fn new(
        config: CoreConfig,
        io: LeaderIo,
        random: SharedRandom,
        events: mpsc::Receiver<ControlEvent>,
        live: LivePublisher,
    ) -> Self {
        let started = Instant::now();
        let state = io.log.state();
        let now = Now {
            mono_ms: 0,
            wall_ms: io.clock.now_ms(),
            bits: random.next_u64(),
        };
        let (core, effects) = LeaderCore::new(config, now, &state);
        let mut services = Self {
            core,
            io,
            random,
            events,
            sessions: BTreeMap::new(),
            tasks: JoinSet::new(),
            live,
            started,
            tick_at: started,
            live_at: started,
            live_jobs_at: started,
            live_stale: true,
            time_storage_at: started,
        };
        services.carry_out(&state, effects);
        services.schedule();
        services.tasks.spawn(services.io.clone().mark_storage());
        services.tasks.spawn(services.io.clone().collect_records());
        services
    }

    /// Runs until leadership, the quorum or the epoch is lost, or `stop` is cancelled. All side tasks and streams end with
    /// it.
    pub async fn run(
        mut self,
        mut leadership: watch::Receiver<Leadership>,
        term: u64,
        stop: CancellationToken,
    ) -> StopReason {
        // What has changed since the claim counts too.
        leadership.mark_changed();
        let mut applied = self.io.log.watch_applied();
        let mut look_at = Instant::now();
        let ended = loop {
            if self.core.is_deposed() {
                break StopReason::Deposed;
            }
            self.publish();
            let tick_at = self.tick_at;
            let live_at = if self.live_stale { self.live_at } else { far() };
            tokio::select! {
                biased;
                () = stop.cancelled() => break StopReason::Stopped,
                changed = leadership.changed() => {
                    let lost = {
                        let l = leadership.borrow_and_update();
                        changed.is_err() || !l.is_leader || !l.quorum_ok || l.term != term
                    };
                    if lost {
                        break StopReason::NotLeading;
                    }
                }
                Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => match done {
                    Ok(Some(input)) => {
                        self.step(input);
                        self.catch_up();
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::error!(%error, "a background task of the leader failed");
                        break StopReason::Broken;
                    }
                },
                event = self.events.recv() => {
                    let Some(event) = event else { break StopReason::Stopped };
                    self.take_event(event);
                    self.catch_up();
                }
                () = tokio::time::sleep_until(tick_at) => self.step(LeaderInput::Tick),
                () = tokio::time::sleep_until(live_at) => {}
                changed = wait_applied(&mut applied, look_at) => {
                    if changed.is_err() {
                        break StopReason::Stopped;
                    }
                    look_at = Instant::now() + APPLIED_PAUSE;
                    self.step(LeaderInput::Applied);
                }
            }
        };
        self.live.send_replace(Arc::new(LiveView::default()));
        self.tasks.abort_all();
        if let Some(work) = self.io.clone().step_down_work(&self.io.log.state()) {
            work.await;
        }
        ended
    }

    /// Serves the workers' messages that are waiting and the timer, so that no source of inputs starves another.
    fn catch_up(&mut self) {
        for _ in 1..EVENTS_AT_ONCE {
            match self.events.try_recv() {
                Ok(event) => self.take_event(event),
                Err(_) => break,
            }
        }
        if Instant::now() >= self.tick_at {
            self.step(LeaderInput::Tick);
        }
    }

    fn take_event(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::Attached { hello, outgoing } => {
                self.sessions.insert(hello.session, outgoing);
                self.step(LeaderInput::Attached(hello));
            }
            ControlEvent::Input(input) => {
                let input = crash::on_message(input);
                if let LeaderInput::Closed { session } = &input {
                    self.sessions.remove(session);
                }
                self.step(input);
            }
        }
    }

    fn now(&self) -> Now {
        Now {
            mono_ms: millis(self.started.elapsed()),
            wall_ms: self.io.clock.now_ms(),
            bits: self.random.next_u64(),
        }
    }

    fn step(&mut self, input: LeaderInput) {
        let state = self.io.log.state();
        let now = self.now();
        let effects = self.core.step(now, &state, input);
        // A loop with a backlog may not yield for long, and still does its work.
        self.io.log.report_step();
        self.live_stale = true;
        self.carry_out(&state, effects);
        self.time_storage(&state);
        self.schedule();
    }

    fn time_storage(&mut self, state: &State) {
        let now = Instant::now();
        if now < self.time_storage_at {
            return;
        }
        self.time_storage_at = now + storage_latency::INTERVAL;
        if self.core.config.suspicion.timeout_ms > 0 && storage_latency::is_needed(state) {
            let path = layout::coordinator_probe(self.io.cluster, self.core.config.node);
            self.tasks
                .spawn(storage_latency::measure(Arc::clone(&self.io.snapshots), path));
        }
    }

    fn schedule(&mut self) {
        self.tick_at = self.started + Duration::from_millis(self.core.next_tick());
    }

    fn carry_out(&mut self, state: &State, effects: Vec<Effect>) {
        for effect in effects {
            let io = || self.io.clone();
            match effect {
                Effect::Send { session, body } => self.send(state, session, *body),
                Effect::Close { session } => {
                    self.sessions.remove(&session);
                }
                Effect::Redial {
                    incarnation,
                    data_addr,
                } => {
                    self.tasks.spawn(io().redial(incarnation, data_addr));
                }
                Effect::Probe {
                    incarnation,
                    data_addr,
                } => {
                    self.tasks.spawn(io().probe(incarnation, data_addr));
                }
                Effect::Propose { ticket, command } => {
                    self.tasks.spawn(io().propose(ticket, *command));
                }
                Effect::Plan { job } => {
                    if let Some(job) = state.jobs.get(&job) {
                        self.tasks.spawn(io().plan(Arc::clone(job)));
                    }
                }
                Effect::Log { level, job, message } => log_message(level, job, &message),
                storage => {
                    if let Ok(work) = io().storage_work(storage) {
                        self.tasks.spawn(work);
                    }
                }
            }
        }
    }

    /// A worker that does not read its messages is disconnected. It reconnects and is sent everything again.
    fn send(&mut self, state: &State, session: SessionId, mut body: Body) {
        let Some(outgoing) = self.sessions.get(&session) else {
            return;
        };
        // The core has only this leader's time, which may be the one that is wrong.
        if let Body::Welcome(Welcome {
            clock_ms,
            is_upgrading,
            ..
        })
        | Body::HeartbeatReply(HeartbeatReply {
            clock_ms,
            is_upgrading,
            ..
        }) = &mut body
        {
            *is_upgrading = holdfast_runtime::security::exposure::is_upgrading();
            *clock_ms = self.io.log.median_time_ms();
        }
        if let Body::HeartbeatReply(reply) = &mut body {
            reply.is_quorum_late = self.io.log.is_quorum_late();
            reply.quorum_age_ms = millis(self.io.log.quorum_age());
        }
        let ready = crash::before_send(state, &body).map_err(|error| error.to_string());
        let message = CoordinatorMessage { body: Some(body) };
        let sent = ready.and_then(|()| outgoing.try_send(Ok(message)).map_err(|error| error.to_string()));
        if let Err(reason) = sent {
            tracing::warn!(
                session,
                reason,
                "disconnecting a worker that is not reading its messages"
            );
            self.sessions.remove(&session);
            self.tasks
                .spawn(async move { Some(LeaderInput::Closed { session }) });
        }
    }

    fn publish(&mut self) {
        let now = Instant::now();
        if !self.live_stale || now < self.live_at {
            return;
        }
        self.live_at = now + LIVE_VIEW_INTERVAL;
        if now < self.live_jobs_at {
            self.live
                .send_modify(|view| self.core.update_live_workers(Arc::make_mut(view)));
            return;
        }
        self.live_stale = false;
        let state = self.io.log.state();
        // The view is copied only while a reader holds it.
        self.live
            .send_modify(|view| self.core.update_live(&state, Arc::make_mut(view)));
        self.live_jobs_at = now + live_jobs_interval(self.live.borrow().jobs.len());
    }
}

fn live_jobs_interval(jobs: usize) -> Duration {
    LIVE_VIEW_INTERVAL_PER_JOB
        .saturating_mul(u32::try_from(jobs).unwrap_or(u32::MAX))
        .clamp(LIVE_VIEW_INTERVAL, LIVE_VIEW_INTERVAL_MAX)
}

async fn wait_applied(
    applied: &mut watch::Receiver<u64>,
    not_before: Instant,
) -> Result<(), watch::error::RecvError> {
    tokio::time::sleep_until(not_before).await;
    applied.changed().await
}

fn far() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

fn log_message(level: LogLevel, job: Option<holdfast_common::JobId>, message: &str) {
    let job = job.map(tracing::field::display);
    match level {
        LogLevel::Debug => tracing::debug!(job, "{message}"),
        LogLevel::Info => tracing::info!(job, "{message}"),
        LogLevel::Warn => tracing::warn!(job, "{message}"),
        LogLevel::Error => tracing::error!(job, "{message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_jobs_are_published_less_often() {
        let intervals_ms = [0, 16, 100, 10_000].map(|jobs| live_jobs_interval(jobs).as_millis());
        assert_eq!(intervals_ms, [50, 50, 300, 1_000]);
    }
}
