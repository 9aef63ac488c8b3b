//! Keeps a job on the workers that see its local output directories (docs/internals/adr/0068).
//!
//! The workers of the first attempt must agree on each directory before their tasks start. The log then records its identity,
//! and every later deployment and commit carries that, so that a worker without the mount refuses.

use super::failures::{DetectedCause, DetectedFailure};
use super::{Ctx, Flow, JobEvent, JobPart, PartWatch, Purpose, worker_name, workers_of};
use holdfast_common::Incarnation;
use holdfast_common::backoff::Backoff;
use holdfast_machine::command::Command;
use holdfast_machine::state::Attempt;
use holdfast_proto::snapshot::OutputDirectory;
use std::collections::{BTreeMap, BTreeSet};

/// The restart delay after a worker has not seen a directory. The longest one is how soon a job notices a repaired mount.
const REFUSAL_BACKOFF: Backoff = Backoff::from_millis(50, 5_000);

/// What workers have reported of a job's directories since its tasks last started.
#[derive(Debug, Default)]
pub(super) struct DirectoryReports {
    /// By path, for the directories that the log does not know. Earlier attempts count, so that a third worker breaks a tie.
    views: BTreeMap<String, BTreeMap<Incarnation, OutputDirectory>>,
    /// Attempts that have not started because of a directory.
    refusals: u32,
}

/// A worker whose directory is not clearly the job's.
struct DirectoryDispute {
    worker: Incarnation,
    other: Incarnation,
    /// Nothing speaks for the other worker's directory either.
    is_tie: bool,
}

fn is_same(one: &OutputDirectory, other: &OutputDirectory) -> bool {
    one.id == other.id || one.mount == other.mount
}

/// The job's directory is the one that existed before the job, and otherwise the one that most workers see.
fn dispute(views: &BTreeMap<Incarnation, OutputDirectory>, worker: Incarnation) -> Option<DirectoryDispute> {
    let weight = |view: &OutputDirectory| {
        let mut alike = views.values().filter(|other| is_same(view, other));
        let count = alike.clone().count();
        (alike.any(|other| other.existed), count)
    };
    let own = views.get(&worker)?;
    let rivals = views.iter().filter(|(_, view)| !is_same(own, view));
    let (best, other) = rivals.map(|(other, view)| (weight(view), *other)).max()?;
    (best >= weight(own)).then(|| DirectoryDispute {
        worker,
        other,
        is_tie: best == weight(own),
    })
}

impl DirectoryReports {
    fn add(&mut self, worker: Incarnation, view: &OutputDirectory) {
        let views = self.views.entry(view.path.clone()).or_default();
        // A second report finds the directory that the first deployment has created.
        if views.get(&worker).is_none_or(|first| !is_same(first, view)) {
            views.insert(worker, view.clone());
        }
    }

    /// Ends an attempt because `worker` does not see a directory. The job is not at fault, so its restart strategy is not asked.
    pub(super) fn leave_unmounted(&mut self, ctx: &mut Ctx<'_>, worker: Incarnation, reason: &str) {
        ctx.shared.moves.avoid(worker);
        let name = worker_name(ctx.job, worker);
        let delay_ms = REFUSAL_BACKOFF.delay_ms(self.refusals);
        let message = format!("deployment failed on worker '{name}': {reason}");
        ctx.fail(DetectedFailure::of(DetectedCause::Exempt { delay_ms }, message).on(name));
        self.refusals = self.refusals.saturating_add(1);
    }

    /// Whether the deployed tasks may start, because their workers agree on the directories that are new to the job.
    /// Otherwise the attempt fails.
    pub(super) fn check(&mut self, ctx: &mut Ctx<'_>, attempt: &Attempt) -> bool {
        let job = ctx.job;
        let is_new =
            |view: &&OutputDirectory| job.output_directories.iter().all(|known| known.path != view.path);
        let mut writers = Vec::new();
        for worker in workers_of(&attempt.assignment) {
            let views = ctx.report(worker).into_iter().flat_map(|r| &r.directories);
            for view in views.filter(is_new) {
                self.add(worker, view);
                writers.push((view.path.clone(), worker));
            }
        }
        for views in self.views.values_mut() {
            views.retain(|worker, _| ctx.registry.get(*worker).is_some());
        }
        let disputed = writers.iter().rev().find_map(|(path, worker)| {
            let views = self.views.get(path)?;
            let found = dispute(views, *worker)?;
            let other = &ctx.registry.get(found.other)?.resource_id;
            let reason = format!(
                "the workers do not share the output directory '{path}': it is on {} here, and on {} on worker '{other}'. \
                 Mount the same directory on all workers",
                views.get(worker)?.mount,
                views.get(&found.other)?.mount
            );
            Some((found, reason))
        });
        let Some((found, reason)) = disputed else {
            *self = Self::default();
            return true;
        };
        if !found.is_tie {
            // A tie has counted against workers that were right.
            let views = self.views.values();
            let losers = views.flat_map(|views| views.keys().filter_map(|worker| dispute(views, *worker)));
            ctx.shared.moves.forget_deployments();
            losers.for_each(|loser| ctx.shared.moves.avoid(loser.worker));
        }
        self.leave_unmounted(ctx, found.worker, &reason);
        false
    }
}

/// Until a restored job has directories of its own: those of its latest ancestor that the log has with any.
pub(super) fn earlier_directories(ctx: &Ctx<'_>) -> Vec<OutputDirectory> {
    if !ctx.job.output_directories.is_empty() {
        return Vec::new();
    }
    let ancestors = ctx.job.ancestors.iter().rev();
    let ancestors = ancestors.filter_map(|origin| ctx.state.jobs.get(&origin.job));
    let mut written = ancestors.map(|ancestor| &ancestor.output_directories);
    written
        .find(|written| !written.is_empty())
        .cloned()
        .unwrap_or_default()
}

/// The mount points of all workers, if the attempt may be the first one to write a directory (docs/internals/adr/0112).
pub(super) fn mount_points(ctx: &Ctx<'_>) -> Vec<String> {
    if ctx.job.checkpoint_stats.completed > 0 && ctx.job.replaced.is_none() {
        return Vec::new();
    }
    let points = ctx.registry.iter().flat_map(|worker| &worker.mount_points);
    BTreeSet::from_iter(points).into_iter().cloned().collect()
}

/// Proposes the directories that a running attempt writes, if the log has others. The entry precedes the attempt's first
/// checkpoint.
#[derive(Debug, Default)]
pub(super) struct DirectoryRecorder {
    /// `RecordDirectories` has no answer yet.
    is_recording: bool,
}

impl JobPart for DirectoryRecorder {
    fn decide(&mut self, ctx: &mut Ctx<'_>) -> Flow {
        if !self.is_recording
            && let Some(directories) = written_directories(ctx)
            && directories != ctx.job.output_directories
        {
            self.is_recording = true;
            let command = Command::RecordDirectories {
                epoch: ctx.epoch,
                job: ctx.job.id,
                directories,
            };
            ctx.propose(Purpose::Directories, command);
        }
        Flow::Continue
    }

    fn on_event(&mut self, _: &mut Ctx<'_>, event: &JobEvent) {
        self.is_recording &= !matches!(event, JobEvent::Answered(Purpose::Directories, _));
    }

    fn watch(&self, _: &Ctx<'_>) -> PartWatch {
        PartWatch::default()
    }
}

/// `None` unless an attempt runs and all its workers have reported their tasks.
fn written_directories(ctx: &Ctx<'_>) -> Option<Vec<OutputDirectory>> {
    let mut by_path = BTreeMap::new();
    for worker in workers_of(&ctx.running_attempt()?.assignment) {
        let report = ctx.report(worker).filter(|report| !report.tasks.is_empty())?;
        for view in &report.directories {
            by_path.entry(&view.path).or_insert(view);
        }
    }
    if ctx.job.replaced.is_some() {
        // The job may still return to the former script.
        for known in &ctx.job.output_directories {
            by_path.entry(&known.path).or_insert(known);
        }
    }
    let recorded = by_path.into_values().map(|view| OutputDirectory {
        existed: false,
        ..view.clone()
    });
    Some(recorded.collect())
}
