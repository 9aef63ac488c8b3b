//! What workers report in their heartbeats: their attempts, their copies of checkpoints and their use of resources.

use super::WorkerRegistry;
use crate::leader::input::{LocalStates, ReportedAttempt, TaskKey};
use crate::warnings;
use holdfast_common::{AttemptId, Incarnation, JobId};
use holdfast_proto::control::{LocalState, MemoryReport, TaskReport, WorkerHealth};
use holdfast_runtime::security::exposure::ProcessSecurity;

impl WorkerRegistry {
    /// What a worker runs, from its heartbeat, and how much memory it takes. Returns the jobs whose reports have changed
    /// significantly.
    pub fn reported(
        &mut self,
        incarnation: Incarnation,
        reports: Vec<ReportedAttempt>,
        memory_used_bytes: u64,
    ) -> Vec<JobId> {
        let Some(entry) = self.workers.get_mut(&incarnation) else {
            return Vec::new();
        };
        entry.machine.memory_used_bytes = memory_used_bytes;
        let mut before = std::mem::take(&mut entry.reports);
        let mut changed = Vec::new();
        for mut report in reports {
            let known = before.remove(&report.job);
            if known.as_ref().is_none_or(|known| is_significant(known, &report)) {
                changed.push(report.job);
            }
            if let Some(known) = known {
                keep_omitted(known, &mut report);
            }
            entry.reports.insert(report.job, report);
        }
        changed.extend(before.into_keys());
        changed
    }

    /// The CPU time and the memory of a worker's process, from its heartbeat.
    pub fn reported_usage(
        &mut self,
        incarnation: Incarnation,
        cpu_time_ms: u64,
        memory: Option<MemoryReport>,
    ) {
        if let Some(entry) = self.workers.get_mut(&incarnation) {
            entry.machine.cpu_time_ms = cpu_time_ms;
            entry.memory = memory;
        }
    }

    /// A worker's clock, certificate and log, from its heartbeat.
    pub fn reported_health(&mut self, incarnation: Incarnation, health: &WorkerHealth) {
        if let Some(entry) = self.workers.get_mut(&incarnation) {
            entry.machine.clock_offset_ms = health.clock_offset_ms;
            entry.machine.certificate_expires_ms = health.certificate_expires_ms;
            entry.machine.log_lines_dropped = health.log_lines_dropped;
            entry.machine.security = ProcessSecurity::reported(health.exposure, health.key_id);
        }
    }

    /// The copies of checkpoints that a worker has, from its heartbeat.
    pub fn reported_copies(&mut self, incarnation: Incarnation, local_states: LocalStates) {
        let Some(entry) = self.workers.get_mut(&incarnation) else {
            return;
        };
        if !entry.local_states.keys().eq(local_states.keys()) {
            for job in entry.local_states.keys() {
                self.copies.remove(&(*job, incarnation));
            }
            self.copies
                .extend(local_states.keys().map(|job| (*job, incarnation)));
        }
        entry.local_states = local_states;
    }

    /// The workers that have copies of a job's checkpoints, with what they have.
    pub fn copies_of(&self, job: JobId) -> impl Iterator<Item = (Incarnation, &LocalState)> {
        let workers = self
            .copies
            .range((job, Incarnation(0))..=(job, Incarnation(u128::MAX)));
        workers.filter_map(move |(_, worker)| Some((*worker, self.get(*worker)?.local_states.get(&job)?)))
    }

    /// What a worker runs of an attempt.
    #[must_use]
    pub fn report(
        &self,
        incarnation: Incarnation,
        job: JobId,
        attempt: AttemptId,
    ) -> Option<&ReportedAttempt> {
        self.workers
            .get(&incarnation)?
            .reports
            .get(&job)
            .filter(|r| r.attempt == attempt)
    }

    /// One report of a worker, to be changed by a message that is newer than its heartbeat.
    pub fn report_mut(
        &mut self,
        incarnation: Incarnation,
        job: JobId,
        attempt: AttemptId,
    ) -> Option<&mut ReportedAttempt> {
        let report = self.workers.get_mut(&incarnation)?.reports.get_mut(&job)?;
        (report.attempt == attempt).then_some(report)
    }

    /// Records that a worker runs an attempt. Its next heartbeat has the details.
    pub fn add_report(&mut self, incarnation: Incarnation, job: JobId, attempt: AttemptId) {
        if let Some(entry) = self.workers.get_mut(&incarnation) {
            let report = ReportedAttempt {
                job,
                attempt,
                ..ReportedAttempt::default()
            };
            entry.reports.insert(job, report);
        }
    }

    /// A worker no longer runs an attempt.
    pub fn forget_attempt(&mut self, incarnation: Incarnation, job: JobId, attempt: AttemptId) {
        if let Some(entry) = self.workers.get_mut(&incarnation)
            && entry.reports.get(&job).is_some_and(|r| r.attempt == attempt)
        {
            entry.reports.remove(&job);
        }
    }
}

/// Whether a report differs from the one before in what the supervisor of a steady job reads. Counters do not count.
fn is_significant(known: &ReportedAttempt, report: &ReportedAttempt) -> bool {
    fn outline((task, report): (&TaskKey, &TaskReport)) -> (TaskKey, i32, bool, bool) {
        (
            *task,
            report.status,
            report.blocked_row.is_some(),
            report.held_changes > 0,
        )
    }
    (known.attempt, known.started, &known.plan) != (report.attempt, report.started, &report.plan)
        || (!report.is_partial && known.tasks.len() != report.tasks.len())
        || report
            .tasks
            .iter()
            .any(|task| known.tasks.get_key_value(task.0).map(outline) != Some(outline(task)))
}

/// A heartbeat contains only the warnings that have changed, and may omit running tasks.
fn keep_omitted(known: ReportedAttempt, report: &mut ReportedAttempt) {
    if known.attempt != report.attempt {
        return;
    }
    for (task, mut known) in known.tasks {
        match report.tasks.get_mut(&task) {
            Some(task) if !known.warnings.is_empty() => {
                warnings::update(&mut known.warnings, std::mem::take(&mut task.warnings));
                task.warnings = known.warnings;
            }
            None if report.is_partial => {
                report.tasks.insert(task, known);
            }
            _ => {}
        }
    }
}
