//! Checkpoint retention: which checkpoints of a job are kept, which are retired, and which objects may be deleted. A pure
//! function of the job's state. Garbage collection follows references and the log, never age.

use super::input::{CollectWork, StoredCheckpoint};
use holdfast_common::CheckpointId;
use holdfast_machine::state::{Checkpoint, CheckpointStatus, Job, JobStatus};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Newest checkpoints that are kept while the job lives, beside the [independent](super::independent) one.
    pub retained: u32,
    /// Keep them when the job is cancelled.
    pub keep_on_cancel: bool,
}

#[must_use]
pub fn to_retire(job: &Job, retention: Retention) -> Vec<CheckpointId> {
    let mut retired = unneeded(job, retention);
    retired.retain(|id| !job.is_pinned(*id));
    retired
}

fn unneeded(job: &Job, retention: Retention) -> Vec<CheckpointId> {
    let live = || job.checkpoints.values().filter(|c| !c.is_retired());
    let drop_all = match job.status {
        JobStatus::Finished => true,
        JobStatus::Canceled => !retention.keep_on_cancel,
        JobStatus::Failed => return Vec::new(),
        _ => false,
    };
    if drop_all {
        return live().map(|c| c.id).collect();
    }
    if live().any(|c| c.status == CheckpointStatus::Committing) {
        return Vec::new();
    }
    // Going back to another script's checkpoint would change the result.
    let of_other_script = live().filter(|c| job.mapping_of(c.id).is_some() && !job.is_pinned(c.id));
    let of_other_script: Vec<CheckpointId> = of_other_script.map(|c| c.id).collect();
    if !of_other_script.is_empty()
        && job
            .latest_restorable()
            .is_some_and(|c| job.mapping_of(c.id).is_none())
    {
        return of_other_script;
    }
    let wanted = retention.retained.max(1) as usize;
    let good: Vec<CheckpointId> = live().rev().filter(|c| c.is_restorable()).map(|c| c.id).collect();
    let Some(oldest_kept) = good.get(wanted - 1).copied() else {
        return Vec::new();
    };
    let restoring = job
        .attempt
        .as_ref()
        .filter(|a| a.running_ms.is_none())
        .and_then(|a| a.restored);
    let independent = super::independent::retained(job);
    live()
        .filter(|c| c.id < oldest_kept && Some(c.id) != restoring && !independent.contains(&c.id))
        .map(|c| c.id)
        .collect()
}

/// What may be deleted now: objects of retired checkpoints that are neither `deleted` yet nor `queried`, and orphans below
/// `orphans_below`. `None` if nothing.
#[must_use]
pub fn to_collect(
    job: &Job,
    deleted: &BTreeSet<CheckpointId>,
    queried: &BTreeSet<CheckpointId>,
    orphans_below: Option<CheckpointId>,
) -> Option<CollectWork> {
    let stored_ones = job.checkpoints.values().filter(|c| !deleted.contains(&c.id));
    let (retired, kept): (Vec<&Checkpoint>, Vec<&Checkpoint>) =
        stored_ones.partition(|c| c.is_retired() && !queried.contains(&c.id));
    if retired.is_empty() && orphans_below.is_none() {
        return None;
    }
    Some(CollectWork {
        retired: retired.into_iter().map(stored).collect(),
        kept: kept.into_iter().map(stored).collect(),
        orphans_below,
    })
}

#[must_use]
pub fn stored(checkpoint: &Checkpoint) -> StoredCheckpoint {
    StoredCheckpoint {
        id: checkpoint.id,
        attempt: checkpoint.attempt,
        manifest_path: checkpoint.manifest_path.clone(),
        sha256: checkpoint.manifest_sha256,
        has_defect: checkpoint.has_defect(),
    }
}

/// Whether an object of a job may be deleted as an orphan: it names a checkpoint that is not in the log and never can
/// be any more.
#[must_use]
pub fn is_orphan(work: &CollectWork, checkpoint: CheckpointId, attempt: holdfast_common::AttemptId) -> bool {
    let owned = work
        .kept
        .iter()
        .chain(&work.retired)
        .any(|c| c.id == checkpoint && c.attempt == attempt);
    !owned && work.orphans_below.is_some_and(|floor| checkpoint < floor)
}
