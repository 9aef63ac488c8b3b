//! The agent's core, which makes the worker's control decisions. `step` is a function from state, time and input to effects. It
//! reads no clock and does no IO besides logging, so the actor and the core simulator run the same code.

mod attempts;
mod fencing;
mod input;
mod report_turns;
mod reported_warnings;
mod session;
mod shutdown;

pub use input::*;

use attempts::WorkerAttempts;
use holdfast_common::markers::{HEARTBEAT_TIMED_OUT, SHUTDOWN_TIMED_OUT};
use holdfast_common::{ClusterId, Incarnation, LeaderEpoch, generation};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{AttemptReport, Register, Welcome};
use reported_warnings::ReportedWarnings;
use session::LeaderSession;
use shutdown::GracefulShutdown;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long tasks wait for a leader before they give up a checkpoint. An election takes less, so the next leader may complete it.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(1);

enum LeaderContact {
    Searching { since: Instant, next_timeout: Instant },
    Attached(Box<LeaderSession>),
}

/// The core's part of a registration. A search registers again and again, between the core's steps.
#[derive(Debug, Clone, Copy, Default)]
pub struct RegistrationState {
    /// `None` until a leader has named it.
    pub cluster: Option<ClusterId>,
    pub epoch: LeaderEpoch,
    leaving: bool,
    follows_silent_leader: bool,
    is_attached: bool,
}

impl RegistrationState {
    /// Completes the description of a process and its attempts.
    #[must_use]
    pub fn complete(self, mut register: Register) -> Register {
        ReportedWarnings::default().retain_changed(&mut register.attempts);
        Register {
            cluster_id: self
                .cluster
                .map(|c| c.to_bytes().to_vec())
                .unwrap_or_default()
                .into(),
            leader_epoch_seen: self.epoch.0,
            leaving: self.leaving,
            follows_silent_leader: self.follows_silent_leader,
            is_attached: self.is_attached,
            ..register
        }
    }
}

/// The control state of one worker process.
pub struct AgentCore {
    contact: LeaderContact,
    cluster: Option<ClusterId>,
    attempts: WorkerAttempts,
    /// The coordinators' ids and RPC addresses, as the last leader sent them.
    members: Vec<(u64, String)>,
    /// How long writes to the Raft log have lately taken, as the last leader said.
    log_write: Duration,
    shutdown: Option<GracefulShutdown>,
    is_checking_takeover: bool,
    /// The last leader was silent for so long that its successor is searched, and no leader has been heard since.
    is_leader_silent: bool,
}

impl AgentCore {
    /// A new process, which searches for a leader.
    #[must_use]
    pub fn new(now: Instant, incarnation: Incarnation) -> (Self, AgentEffect) {
        let core = Self {
            contact: searching(now),
            cluster: None,
            attempts: WorkerAttempts::new(incarnation),
            members: Vec::new(),
            log_write: Duration::ZERO,
            shutdown: None,
            is_checking_takeover: false,
            is_leader_silent: false,
        };
        let search = core.search(None);
        (core, search)
    }

    /// One step. None may follow an `Exit`.
    pub fn step(&mut self, now: Instant, input: AgentInput) -> AgentEffects {
        let mut effects = Vec::new();
        let out = &mut effects;
        match input {
            AgentInput::Welcomed(welcome) => self.attach(now, &welcome, out),
            AgentInput::Received(body) => self.receive(now, *body, out),
            AgentInput::Lost(reason) => self.detach(now, reason, out),
            AgentInput::Tick => self.tick(now, out),
            AgentInput::Measured { attempts, timeout } => self.heartbeat(now, attempts, timeout, out),
            AgentInput::Shutdown { timeout } => {
                let shutdown = GracefulShutdown::new(now, timeout, self.log_write);
                self.shutdown.get_or_insert(shutdown);
                if self.ask_to_leave(out) {
                    tracing::info!("worker received a shutdown signal; waiting for its jobs to move");
                }
            }
            AgentInput::TaskChanged {
                key,
                state,
                is_aborted,
                needs_report,
            } => {
                out.extend(needs_report.then_some(AgentEffect::Measure));
                self.attempts.task_changed(key, state, is_aborted, out);
            }
            AgentInput::Checkpointed(body) => self.attempts.send_reliably(*body, out),
            AgentInput::Deployed {
                key,
                failure,
                needs_report,
            } => self.attempts.deployed(key, failure, needs_report, out),
            AgentInput::Cancelled(key) => out.push(attempts::cancelled(key)),
            AgentInput::Committed(commit, outcome) => self.attempts.committed(commit, outcome, out),
            AgentInput::Reply(epoch, body) if epoch == self.attempts.fencing.epoch() => {
                out.push(AgentEffect::Send(body));
            }
            AgentInput::Reply(..) => {}
            AgentInput::Takeover(successor) => self.takeover_checked(successor, out),
        }
        self.attempts.assert_consistent();
        debug_assert!(
            self.cluster.is_some() || matches!(self.contact, LeaderContact::Searching { .. }),
            "a leader names its cluster before the worker attaches"
        );
        effects
    }

    /// When the core needs its next `Tick`.
    #[must_use]
    pub fn next_tick(&self) -> Instant {
        let due = match &self.contact {
            LeaderContact::Searching { next_timeout, .. } => *next_timeout,
            LeaderContact::Attached(session) => session.next_tick(),
        };
        self.shutdown_deadline().map_or(due, |(at, _)| at.min(due))
    }

    #[must_use]
    pub fn registration(&self) -> RegistrationState {
        RegistrationState {
            cluster: self.cluster,
            epoch: self.attempts.fencing.epoch(),
            leaving: self.shutdown.is_some(),
            follows_silent_leader: self.is_leader_silent,
            is_attached: matches!(self.contact, LeaderContact::Attached(_)),
        }
    }

    /// The current attempt of each job on this worker.
    #[must_use]
    pub fn running(&self) -> Vec<AttemptKey> {
        self.attempts.fencing.running()
    }

    fn search(&self, except: Option<u64>) -> AgentEffect {
        AgentEffect::Search(SearchScope {
            seen: self.attempts.fencing.epoch(),
            members: self.members.clone(),
            except,
        })
    }

    fn attach(&mut self, now: Instant, welcome: &Welcome, out: &mut AgentEffects) {
        let epoch = LeaderEpoch(welcome.leader_epoch);
        let accepted = self.attempts.fencing.accept_epoch(epoch);
        let (Ok(()), Ok(cluster)) = (accepted, ClusterId::from_bytes(&welcome.cluster_id)) else {
            let reason = "its registration reply has a stale epoch or an invalid cluster id";
            return self.detach(now, reason.to_owned(), out);
        };
        if let LeaderContact::Attached(_) = self.contact {
            let reason = "another coordinator has become the leader";
            out.push(AgentEffect::Detach(reason.to_owned()));
        }
        self.attempts.accepted("attach", epoch.0, None, None);
        self.cluster = Some(cluster);
        self.is_leader_silent = false;
        self.contact = LeaderContact::Attached(Box::new(LeaderSession::attach(now, cluster, welcome, out)));
        out.extend(self.attempts.fencing.to_resend().cloned().map(AgentEffect::send));
        for key in self.running() {
            out.push(AgentEffect::Command(key, AttemptCommand::ReportWatermarks));
        }
        self.ask_to_leave(out);
    }

    fn detach(&mut self, now: Instant, reason: String, out: &mut AgentEffects) {
        if let LeaderContact::Attached(_) = self.contact {
            out.push(AgentEffect::Detach(reason));
            self.contact = searching(now);
        }
        out.push(self.search(None));
    }

    fn receive(&mut self, now: Instant, body: Body, out: &mut AgentEffects) {
        if let LeaderContact::Attached(session) = &mut self.contact {
            self.is_leader_silent = session.heard(now, &body, out);
        }
        match body {
            Body::HeartbeatReply(reply) => {
                self.log_write = Duration::from_millis(reply.log_write_ms);
                if let LeaderContact::Attached(session) = &mut self.contact {
                    session.answered(now, reply, out);
                }
            }
            Body::Members(m) => self.members = m.members.into_iter().map(|m| (m.id, m.rpc)).collect(),
            Body::Refused(refused) => out.push(AgentEffect::Exit(AgentExit::Refused(refused.reason))),
            Body::Released(_) => {
                tracing::info!("worker is shutting down: no job needs it any more");
                out.push(AgentEffect::Exit(AgentExit::Released));
            }
            command => {
                if let Err(error) = self.attempts.execute(command, out) {
                    tracing::warn!(reason = error.to_string(), "ignoring a command of the leader");
                }
            }
        }
    }

    fn tick(&mut self, now: Instant, out: &mut AgentEffects) {
        if let Some((_, reason)) = self.shutdown_deadline().filter(|(at, _)| *at <= now) {
            tracing::warn!(
                reason,
                "{SHUTDOWN_TIMED_OUT}; the worker's jobs restart from their last checkpoints"
            );
            return shutdown::leave(reason, AgentExit::Overdue, out);
        }
        match &mut self.contact {
            LeaderContact::Attached(session) if session.next_heartbeat <= now => {
                out.push(AgentEffect::Measure)
            }
            // It repeats, because slow barriers still arrive.
            LeaderContact::Searching { next_timeout, .. } if *next_timeout <= now => {
                *next_timeout = now + LEADERLESS_TIMEOUT;
                self.continue_without_leader(out);
            }
            LeaderContact::Attached(session) => {
                let silent_leader = session.begin_successor_search(now);
                self.search_successor(silent_leader, out);
            }
            LeaderContact::Searching { .. } => {}
        }
    }

    /// Sends a heartbeat, unless the leader has been silent for `timeout`.
    fn heartbeat(
        &mut self,
        now: Instant,
        attempts: Vec<AttemptReport>,
        timeout: Duration,
        out: &mut AgentEffects,
    ) {
        let LeaderContact::Attached(session) = &mut self.contact else {
            return;
        };
        let silence = session.measure_silence(now);
        if silence >= timeout {
            self.is_leader_silent = true;
            let reason = format!("{HEARTBEAT_TIMED_OUT} {} ms", timeout.as_millis());
            return self.detach(now, reason, out);
        }
        let silent_leader = session.begin_successor_search(now);
        let heartbeat = session.heartbeat(now, attempts);
        self.search_successor(silent_leader, out);
        out.push(AgentEffect::send(WorkerBody::Heartbeat(heartbeat)));
    }

    fn search_successor(&mut self, silent_leader: Option<u64>, out: &mut AgentEffects) {
        self.is_leader_silent |= silent_leader.is_some();
        out.extend(silent_leader.map(|leader| self.search(Some(leader))));
    }

    /// Tasks keep running without a leader, so they must not wait for what only a leader brings: the abort of a checkpoint that
    /// was triggered on only some workers, and the other workers' watermarks.
    fn continue_without_leader(&mut self, out: &mut AgentEffects) {
        out.push(AgentEffect::ReleaseAlignments);
        let running = self.running();
        for key in &running {
            let forget = AttemptCommand::SetRemoteWatermarks(BTreeMap::new());
            out.push(AgentEffect::Command(*key, forget));
        }
        let checks_takeover = !self.is_checking_takeover && !running.is_empty();
        if let Some(cluster) = self.cluster.filter(|_| checks_takeover) {
            self.is_checking_takeover = true;
            let next = generation::of(self.attempts.fencing.epoch().0).saturating_add(1);
            out.push(AgentEffect::CheckTakeover(cluster, next));
        }
    }

    /// Stops all tasks once `holdfast recover` has moved their jobs to a cluster that this worker cannot reach. Sinks without
    /// transactions would otherwise keep writing beside their successors.
    fn takeover_checked(&mut self, successor: Option<u32>, out: &mut AgentEffects) {
        debug_assert!(
            self.is_checking_takeover,
            "the result of a check that did not begin"
        );
        self.is_checking_takeover = false;
        // This epoch is below all of the new cluster, and above all of the old one.
        let epoch = successor.map(|successor| LeaderEpoch(generation::number(successor, 0)));
        let Some(epoch) = epoch.filter(|epoch| *epoch > self.attempts.fencing.epoch()) else {
            return;
        };
        tracing::error!(
            "`holdfast recover` has moved this worker's jobs to another cluster; cancelling its tasks"
        );
        for key in self.running() {
            if let Err(error) = self.attempts.cancel(epoch.0, &key.0.to_bytes(), key.1.0, out) {
                tracing::warn!(job = %key.0, %error, "failed to cancel an attempt");
            }
        }
    }

    /// After a shutdown signal, asks the leader to move this worker's jobs, or leaves if that cannot help. True if it waits.
    fn ask_to_leave(&self, out: &mut AgentEffects) -> bool {
        let Some(shutdown) = &self.shutdown else {
            return false;
        };
        let can_move = match &self.contact {
            // The leader may have assigned slots whose deployment has not arrived yet.
            LeaderContact::Attached(_) => true,
            LeaderContact::Searching { .. } => !self.running().is_empty(),
        };
        shutdown.ask(can_move, out)
    }

    fn shutdown_deadline(&self) -> Option<(Instant, &'static str)> {
        let leaderless_since = match self.contact {
            LeaderContact::Searching { since, .. } => Some(since),
            LeaderContact::Attached(_) => None,
        };
        Some(self.shutdown.as_ref()?.deadline(leaderless_since))
    }
}

fn searching(now: Instant) -> LeaderContact {
    LeaderContact::Searching {
        since: now,
        next_timeout: now + LEADERLESS_TIMEOUT,
    }
}

#[cfg(test)]
mod tests;
