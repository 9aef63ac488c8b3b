//! Worker registration: the core welcomes a worker, adds it to the log or removes it, and cancels its stale tasks.

use super::core::LeaderCore;
use super::input::{Effect, LogLevel, SessionId};
use super::registry::{LostWorker, WorkerEntry};
use super::supervisor::Purpose;
use holdfast_common::Incarnation;
use holdfast_common::inject::{self, bugs};
use holdfast_machine::command::Command;
use holdfast_machine::state::{Job, JobStatus, RegisteredWorker, State};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{Cancel, Welcome};

/// More than a jumbo frame, and less than TCP's initial window, so it costs no round trip.
static WELCOME_PADDING: [u8; 10_000] = [0; 10_000];

impl LeaderCore {
    /// Greets a worker, registers it in the log unless it is there, and stops what it should not run.
    pub(super) fn welcome(
        &mut self,
        state: &State,
        worker: Incarnation,
        session: SessionId,
        out: &mut Vec<Effect>,
    ) {
        let Some(entry) = self.registry.get(worker).cloned() else {
            return;
        };
        out.push(Effect::Send {
            session,
            body: Box::new(Body::Welcome(Welcome {
                leader_epoch: self.config.epoch.0,
                leader_id: self.config.node.0,
                cluster_id: self.config.cluster.to_bytes().to_vec().into(),
                heartbeat_interval_ms: self.config.heartbeat_interval_ms,
                heartbeat_timeout_ms: self.config.heartbeat_timeout_ms,
                suspicion_timeout_ms: self.config.suspicion.timeout_ms,
                moves_jobs: true,
                clock_ms: None,
                is_upgrading: false,
                padding: prost::bytes::Bytes::from_static(&WELCOME_PADDING),
            })),
        });
        self.log_message(
            out,
            LogLevel::Info,
            format!(
                "worker '{}' registered with {} slots and data address {}",
                entry.resource_id, entry.slots, entry.data_addr
            ),
        );
        self.ensure_registered(state, &entry, out);
        self.cancel_stale(state, &entry, session, out);
    }

    /// Registers a worker in the log unless it is there. It may have come back while its removal was on its way into the
    /// log, or its registration may have been lost: so this is asked again for as long as it is attached.
    pub(super) fn ensure_registered(&mut self, state: &State, entry: &WorkerEntry, out: &mut Vec<Effect>) {
        if is_registered(state, entry) {
            return;
        }
        let ticket = self.tickets.issue(None, Purpose::Worker);
        out.push(Effect::Propose {
            ticket,
            command: Box::new(Command::RegisterWorker {
                epoch: self.config.epoch,
                worker: RegisteredWorker {
                    resource_id: entry.resource_id.clone(),
                    incarnation: entry.incarnation,
                    data_addr: entry.data_addr.clone(),
                    slots: entry.slots,
                    version: entry.version.clone(),
                    pid: entry.pid,
                    registered_ms: entry.last_contact_wall_ms,
                },
            }),
        });
    }

    pub(super) fn remove_worker(&mut self, state: &State, lost: LostWorker, out: &mut Vec<Effect>) {
        let logged = state.workers.get(&lost.resource_id);
        if logged.is_none_or(|w| w.incarnation != lost.incarnation) {
            return;
        }
        let ticket = self.tickets.issue(None, Purpose::Worker);
        out.push(Effect::Propose {
            ticket,
            command: Box::new(Command::RemoveWorker {
                epoch: self.config.epoch,
                resource_id: lost.resource_id,
                incarnation: lost.incarnation,
                reason: lost.reason,
            }),
        });
    }

    /// Removes workers that went before the log had them: their removal found nothing to remove.
    pub(super) fn remove_unknown(&mut self, state: &State, out: &mut Vec<Effect>) {
        if self.tickets.any_open(&Purpose::Worker) {
            return;
        }
        let unknown = state
            .workers
            .values()
            .filter(|w| self.registry.get(w.incarnation).is_none());
        let lost: Vec<LostWorker> = unknown
            .map(|worker| LostWorker {
                resource_id: worker.resource_id.clone(),
                incarnation: worker.incarnation,
                reason: "it disconnected before its registration was complete".to_owned(),
                is_exempt: true,
                was_stopped: false,
                memory: None,
            })
            .collect();
        for worker in lost {
            self.remove_worker(state, worker, out);
        }
    }

    /// Cancels a worker's stale attempts, which were replaced while it was disconnected.
    pub(super) fn cancel_stale(
        &self,
        state: &State,
        entry: &WorkerEntry,
        session: SessionId,
        out: &mut Vec<Effect>,
    ) {
        for report in entry.reports.values() {
            let current = state
                .jobs
                .get(&report.job)
                .filter(|job| !job.status.is_terminal() && !has_failed(job))
                .and_then(|job| job.attempt.as_ref())
                .is_some_and(|a| {
                    a.id == report.attempt && a.assignment.iter().any(|s| s.incarnation == entry.incarnation)
                });
            if !current && !inject::bug(bugs::TWO_ATTEMPTS) {
                self.log_message(
                    out,
                    LogLevel::Info,
                    format!(
                        "worker '{}' runs stale attempt {} of job {}; cancelling it",
                        entry.resource_id, report.attempt, report.job
                    ),
                );
                out.push(Effect::Send {
                    session,
                    body: Box::new(Body::Cancel(Cancel {
                        leader_epoch: self.config.epoch.0,
                        job_id: report.job.to_bytes().to_vec().into(),
                        attempt: report.attempt.0,
                    })),
                });
            }
        }
    }
}

/// Whether the log has a worker as it has registered.
pub(super) fn is_registered(state: &State, entry: &WorkerEntry) -> bool {
    let known = state.workers.get(&entry.resource_id);
    known.is_some_and(|w| {
        w.incarnation == entry.incarnation && w.data_addr == entry.data_addr && w.slots == entry.slots
    })
}

/// Whether the log records the job's current attempt as failed: it was running or deployed, and the job waits for the next
/// one.
fn has_failed(job: &Job) -> bool {
    job.status == JobStatus::Restarting && job.attempt.as_ref().is_some_and(|a| a.running_ms.is_some())
}
