//! Which jobs continue which: the state that an ended job has left, and the jobs that have run since a savepoint
//! (docs/internals/adr/0047).
//!
//! All of it follows from the jobs themselves, so their records carry it through a disaster recovery.

#[cfg(test)]
mod tests;

use crate::levels::{CANCELLED_STATE, JOB_HISTORY};
use crate::operations::{OperationKind, OperationStatus};
use crate::state::{Checkpoint, Job, JobStatus, State};
use holdfast_common::clock::UnixMillis;
use holdfast_common::config::options;
use holdfast_common::limits::{ANCESTORS_PER_JOB, LAST_JOBS_MAX};
use holdfast_common::{CheckpointId, JobId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A checkpoint of a job, or the savepoint that is its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateOrigin {
    /// The job that took it, in this cluster or another.
    pub job: JobId,
    pub checkpoint: CheckpointId,
}

/// The state from which an ended job can be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastState<'a> {
    /// The URL of the savepoint with which it was stopped, or of the state that it has never got past.
    Location(&'a str),
    /// Its newest retained checkpoint.
    Checkpoint(&'a Checkpoint),
}

/// A job that has run since some state was taken.
#[derive(Debug, Clone, Copy)]
pub struct LaterRun<'a> {
    pub job: &'a Job,
    /// It has completed a checkpoint since, so even its exactly-once sinks may have output that the state does not know.
    pub has_checkpoint: bool,
}

impl Job {
    /// Whether a user has given it its name. Generated names are shared by unrelated jobs.
    #[must_use]
    pub fn is_named(&self) -> bool {
        self.settings.contains_key(options::JOB_NAME.info.key)
    }

    /// The URL of the savepoint with which it has ended.
    fn final_savepoint(&self) -> Option<&str> {
        let mut stops = self
            .operations
            .iter()
            .filter(|operation| operation.is_stop() && operation.status == OperationStatus::Completed);
        stops.find_map(|stop| match &stop.request.kind {
            OperationKind::Savepoint { location, .. } => Some(location.as_str()),
            _ => None,
        })
    }

    /// Whether it was cancelled without a retention setting, so that it keeps its checkpoints for a limited time.
    #[must_use]
    pub fn retains_by_default(&self) -> bool {
        self.status == JobStatus::Canceled
            && !self.settings.contains_key(options::CHECKPOINT_RETENTION.info.key)
    }

    /// `None` while the job runs, if it has read all its input, and if its cancellation has discarded its state.
    #[must_use]
    pub fn last_state(&self) -> Option<LastState<'_>> {
        if let Some(location) = self.final_savepoint().filter(|_| self.status.is_terminal()) {
            return Some(LastState::Location(location));
        }
        let retention = self.settings.get(options::CHECKPOINT_RETENTION.info.key);
        let retains = match self.status {
            JobStatus::Failed => true,
            JobStatus::Canceled => {
                retention.is_none_or(|mode| mode.trim().eq_ignore_ascii_case("RETAIN_ON_CANCELLATION"))
            }
            _ => return None,
        };
        if self.checkpoint_stats.completed > 0 {
            return self
                .latest_restorable()
                .filter(|_| retains)
                .map(LastState::Checkpoint);
        }
        self.operations
            .iter()
            .find_map(|operation| match &operation.request.kind {
                OperationKind::Restore { location, .. } => Some(LastState::Location(location)),
                _ => None,
            })
    }
}

impl State {
    /// [`Job::ancestors`] of a job that starts from `origin`. The first one stays, since it is the one that all branches share.
    pub(crate) fn ancestry(&self, origin: StateOrigin) -> Vec<StateOrigin> {
        let parent = self.jobs.get(&origin.job);
        let mut ancestors = parent.map(|parent| parent.ancestors.clone()).unwrap_or_default();
        ancestors.push(origin);
        if ancestors.len() > ANCESTORS_PER_JOB {
            ancestors.remove(1);
        }
        ancestors
    }

    /// The jobs that have run since the checkpoint `origin` was triggered: its own job, those that share an ancestor with it,
    /// and those with one of `names`. Clocks decide only where checkpoint numbers cannot.
    #[must_use]
    pub fn runs_since(
        &self,
        origin: StateOrigin,
        triggered_ms: UnixMillis,
        names: &[&str],
    ) -> Vec<LaterRun<'_>> {
        let family = self.ancestry(origin);
        let in_family = |id: JobId| family.iter().find(|member| member.job == id);
        let is_at_or_after =
            |other: &StateOrigin| other.job == origin.job && other.checkpoint >= origin.checkpoint;
        let mut runs = Vec::new();
        for job in self.jobs.values().filter(|job| job.attempts > 0) {
            let own = in_family(job.id);
            let is_related = own.is_some()
                || job
                    .ancestors
                    .iter()
                    .any(|ancestor| in_family(ancestor.job).is_some())
                || (job.is_named() && names.contains(&job.name.as_str()));
            let is_later = job.id == origin.job
                || job.ancestors.iter().any(is_at_or_after)
                || job.ended_ms.is_none_or(|ended_ms| ended_ms > triggered_ms);
            let stats = &job.checkpoint_stats;
            let has_checkpoint =
                stats.completed > 0 && own.is_none_or(|own| job.has_continued_from(own.checkpoint));
            let has_ended_at_checkpoint =
                job.status == JobStatus::Finished || job.final_savepoint().is_some();
            if is_related && is_later && (has_checkpoint || !has_ended_at_checkpoint) {
                runs.push(LaterRun { job, has_checkpoint });
            }
        }
        runs
    }

    /// The ended jobs that outlive the history: the last of each name, if it is named or can be resumed. Beyond the limit,
    /// those that can be resumed come first, and then the latest.
    #[must_use]
    pub fn last_jobs(&self) -> BTreeSet<JobId> {
        if self.feature_level < JOB_HISTORY {
            return BTreeSet::new();
        }
        let mut last: BTreeMap<&str, &Job> = BTreeMap::new();
        let has_state = |job: &Job| job.checkpoint_stats.completed > 0 || !job.ancestors.is_empty();
        for job in self.jobs.values().map(Arc::as_ref).filter(|job| has_state(job)) {
            let known = last.entry(job.name.as_str()).or_insert(job);
            if job.submitted_ms >= known.submitted_ms {
                *known = job;
            }
        }
        let can_resume = |job: &Job| match job.last_state() {
            Some(LastState::Checkpoint(_)) if job.retains_by_default() => {
                self.feature_level >= CANCELLED_STATE
            }
            last_state => last_state.is_some(),
        };
        let mut ranked: Vec<(bool, Option<UnixMillis>, JobId)> = last
            .into_values()
            .filter(|job| job.status.is_terminal() && (job.is_named() || can_resume(job)))
            .map(|job| (can_resume(job), job.ended_ms, job.id))
            .collect();
        ranked.sort_unstable();
        ranked
            .into_iter()
            .rev()
            .take(LAST_JOBS_MAX)
            .map(|(_, _, id)| id)
            .collect()
    }
}
