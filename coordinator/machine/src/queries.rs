//! State queries: jobs that read a checkpoint of another job (docs/internals/adr/0132).
//!
//! Such a checkpoint is retired like any other, so no restart depends on a query. Only its objects stay until the query ends.

use crate::command::Rejection;
use crate::jobs::find;
use crate::levels::STATE_QUERIES;
use crate::state::{Job, State};
use holdfast_common::config::options::QUERIED_CHECKPOINT;
use holdfast_common::{CheckpointId, JobId, layout};
use std::collections::{BTreeMap, BTreeSet};

/// The checkpoint that a job with these settings queries, after its job.
#[must_use]
pub fn queried_checkpoint(settings: &BTreeMap<String, String>) -> Option<(JobId, CheckpointId)> {
    let (_, path) = layout::split_checkpoint_url(settings.get(QUERIED_CHECKPOINT.info.key)?)?;
    layout::job_of(&path).zip(layout::writer_of(&path))
}

impl State {
    /// The queries of a job's state that have not ended, each with its checkpoint.
    pub fn open_queries<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = (JobId, CheckpointId)> + 'a {
        let is_open = |query: &JobId| {
            self.jobs
                .get(query)
                .is_some_and(|query| !query.status.is_terminal())
        };
        let queries = job
            .queries
            .iter()
            .map(|(query, checkpoint)| (*query, *checkpoint));
        queries.filter(move |(query, _)| is_open(query))
    }

    /// The retired checkpoints of a job that must not be deleted yet, because a query reads them.
    #[must_use]
    pub fn kept_for_queries(&self, job: &Job) -> BTreeSet<CheckpointId> {
        let queried = self.open_queries(job).map(|(_, checkpoint)| checkpoint);
        queried
            .filter(|id| job.checkpoints.get(id).is_some_and(|c| c.is_retired()))
            .collect()
    }
}

/// Records the job `query` that is being submitted, if it is a state query. The leader may be deleting a retired checkpoint
/// already, so the query of one is rejected.
pub(crate) fn admit(
    state: &mut State,
    query: JobId,
    settings: &BTreeMap<String, String>,
) -> Result<(), Rejection> {
    let Some((id, checkpoint)) =
        queried_checkpoint(settings).filter(|_| state.feature_level >= STATE_QUERIES)
    else {
        return Ok(());
    };
    let is_retained = |job: &Job| {
        job.checkpoints
            .get(&checkpoint)
            .is_some_and(|c| c.is_restorable())
    };
    let Some(job) = state.jobs.get(&id).filter(|job| is_retained(job)) else {
        return Err(Rejection::Conflict(format!(
            "job {id} no longer retains checkpoint {checkpoint}; run the query again"
        )));
    };
    let queries = state.open_queries(job).chain([(query, checkpoint)]).collect();
    find(state, id)?.queries = queries;
    Ok(())
}
