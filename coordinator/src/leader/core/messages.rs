//! Workers' messages: they update the registry, go to their job's supervisor, and mark the jobs that they concern.

use super::LeaderCore;
use crate::leader::input::{Effect, FromWorker, Now, SessionId};
use crate::leader::registration::is_registered;
use crate::leader::registry::WorkerEntry;
use crate::leader::supervisor::{JobEvent, Purpose};
use holdfast_common::{Incarnation, JobId};
use holdfast_machine::state::State;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{CacheCheckpoint, HeartbeatReply, TaskReport, WorkerHealth};

/// Every so many heartbeats a worker's attempts are compared with the log.
const STALE_LOOK: u64 = 5;

impl LeaderCore {
    pub(super) fn message(
        &mut self,
        now: Now,
        state: &State,
        session: SessionId,
        message: FromWorker,
        out: &mut Vec<Effect>,
    ) {
        let returned = self.registry.heard(session, now.mono_ms, now.wall_ms);
        self.carry_out(now, state, Vec::from_iter(returned), out);
        // A worker whose control thread alone still runs must time out.
        if matches!(message, FromWorker::Ping) {
            return;
        }
        let Some(worker) = self.registry.on_message(session, now.mono_ms, now.wall_ms) else {
            return;
        };
        self.stale.workers.insert(worker);
        let job = match message {
            FromWorker::Heartbeat {
                reports,
                sequence,
                local_states,
                memory_used_bytes,
                cpu_time_ms,
                memory,
                health,
            } => {
                self.registry.reported_copies(worker, local_states);
                for job in self.registry.reported(worker, reports, memory_used_bytes) {
                    self.schedule.mark(job);
                }
                self.registry.reported_usage(worker, cpu_time_ms, memory);
                self.schedule.mark_polled_jobs_of(worker);
                self.compare_with_log(state, worker, session, sequence, out);
                let reply = self.heartbeat_reply(now, worker, sequence, health.map(|health| *health));
                out.push(Effect::Send {
                    session,
                    body: Box::new(Body::HeartbeatReply(reply)),
                });
                return;
            }
            FromWorker::Ping => return,
            FromWorker::WaitsToLeave { preload_ms } => {
                let preload_until_ms = (preload_ms > 0).then(|| now.mono_ms.saturating_add(preload_ms));
                self.registry.waits_to_leave(worker, preload_until_ms);
                return self.schedule.mark_jobs_of(worker);
            }
            FromWorker::Leaving { reason } => {
                let changes = self.registry.leaving(session, &reason);
                return self.carry_out(now, state, changes, out);
            }
            FromWorker::Deployed { job, attempt } => {
                self.record_deployed(worker, job, attempt);
                job
            }
            FromWorker::TaskState {
                job,
                attempt,
                task,
                status,
                ..
            } => {
                if let Some(report) = self.registry.report_mut(worker, job, attempt) {
                    let unheard = || TaskReport {
                        watermark_ms: i64::MIN,
                        ..TaskReport::default()
                    };
                    report
                        .tasks
                        .entry(task)
                        .or_insert_with(unheard)
                        .set_status(status);
                }
                job
            }
            FromWorker::Cancelled { job, attempt } => {
                self.registry.forget_attempt(worker, job, attempt);
                // If the job was done, what the worker has written meanwhile has to go.
                if let Some(ended) = state.jobs.get(&job).filter(|_| self.done.contains(&job)) {
                    self.start_supervisor(now, state, ended, out);
                }
                job
            }
            FromWorker::Watermarks { job, .. }
            | FromWorker::DeployFailed { job, .. }
            | FromWorker::Ack { job, .. }
            | FromWorker::Declined { job, .. }
            | FromWorker::CommitDone { job, .. }
            | FromWorker::CommitFailed { job, .. } => job,
        };
        self.notify_job(now, state, job, out, JobEvent::Message(worker, message));
    }

    /// Follows a heartbeat. Now and then it repeats the commands that the worker may have missed while it was away.
    fn compare_with_log(
        &mut self,
        state: &State,
        worker: Incarnation,
        session: SessionId,
        sequence: u64,
        out: &mut Vec<Effect>,
    ) {
        let Some(entry) = self.registry.get(worker) else {
            return;
        };
        self.stale.jobs.extend(entry.reports.keys());
        if !sequence.is_multiple_of(STALE_LOOK) {
            return;
        }
        self.cancel_stale(state, entry, session, out);
        self.remove_copies(state, entry, session, out);
        // A slow log would get the same entry once more each time.
        if !is_registered(state, entry) && !self.tickets.any_open(&Purpose::Worker) {
            let entry = entry.clone();
            self.ensure_registered(state, &entry, out);
        }
    }

    fn heartbeat_reply(
        &mut self,
        now: Now,
        worker: Incarnation,
        sequence: u64,
        health: Option<WorkerHealth>,
    ) -> HeartbeatReply {
        let probe = health.and_then(|mut health| {
            let faults = std::mem::take(&mut health.job_faults);
            for job in self.blocklist.faults_reported(now.mono_ms, worker, faults) {
                self.schedule.mark(job);
            }
            self.registry.delayed(worker, now.mono_ms, health.round_trip_ms);
            self.registry.reported_health(worker, &health);
            self.blocklist
                .heartbeat(now.mono_ms, self.registry.get(worker)?, health)
        });
        HeartbeatReply {
            sequence,
            timeout_ms: self.longest_timeout_ms,
            log_write_ms: self.log_write.peak_ms(now.mono_ms),
            probe,
            is_quorum_late: false,
            is_upgrading: false,
            quorum_age_ms: 0,
            clock_ms: None,
        }
    }

    /// Has a worker remove the copies of checkpoints that no job will restore there.
    fn remove_copies(&self, state: &State, entry: &WorkerEntry, session: SessionId, out: &mut Vec<Effect>) {
        for (id, local) in &entry.local_states {
            let job = state.jobs.get(id).filter(|job| !job.status.is_terminal());
            let is_needed = job.is_some_and(|job| {
                let supervisor = self.jobs.get(id);
                supervisor.is_none_or(|s| s.needs_copies(job, entry.incarnation, local))
            });
            if !is_needed {
                let body = Box::new(Body::CacheCheckpoint(CacheCheckpoint {
                    leader_epoch: self.config.epoch.0,
                    job_id: local.job_id.clone(),
                    ..CacheCheckpoint::default()
                }));
                out.push(Effect::Send { session, body });
            }
        }
    }

    /// A placeholder until the next heartbeat lists the attempt.
    fn record_deployed(&mut self, worker: Incarnation, job: JobId, attempt: holdfast_common::AttemptId) {
        if self.registry.report(worker, job, attempt).is_none() {
            self.registry.add_report(worker, job, attempt);
        }
    }
}
