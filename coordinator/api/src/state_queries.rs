//! State queries (ADR 0132): `/jobs/:id/state-tables`, and the job and the checkpoint that the leader gives such a query.

use super::operations::new_job::checkpoint_location;
use super::operations::{conflict, job_of, require_feature};
use super::script_results::choose_job;
use super::view::jobs as job_views;
use super::{Api, ApiError, ApiState, JsonResult};
use axum::Json;
use axum::extract::{Path, State};
use holdfast_common::JobId;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{QUERIED_CHECKPOINT, QUERIED_PLAN};
use holdfast_common::features::STATE_QUERIES;
use holdfast_coordinator::leader::topology::JobTopology;
use holdfast_dataflow::state_query::{QueriedJob, QueryableState};
use holdfast_machine::queries::queried_checkpoint;
use holdfast_machine::state::Job;
use holdfast_plan_cache::{PlannedJob, PlannerError};
use holdfast_sql::PlanErrorKind;
use holdfast_storage::savepoint::{Savepoint, SavepointError};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A statement asks for a job's tables three times. So many jobs can be queried in turn without planning one again.
const CACHED_JOBS_MAX: usize = 16;
/// How often a step is tried whose checkpoint a newer one has replaced meanwhile. A step takes a few milliseconds.
pub(super) const CHECKPOINT_TRIES_MAX: u32 = 10;

/// The tables of the jobs that were last queried, each after the job's id and revision.
#[derive(Default)]
pub(crate) struct QueryableStates(parking_lot::Mutex<VecDeque<(JobId, u64, Arc<QueryableState>)>>);

impl QueryableStates {
    fn get(&self, job: &Job) -> Option<Arc<QueryableState>> {
        let cached = self.0.lock();
        let found = cached
            .iter()
            .find(|(id, revision, _)| (*id, *revision) == (job.id, job.revision));
        found.map(|(_, _, state)| Arc::clone(state))
    }

    fn insert(&self, job: &Job, state: Arc<QueryableState>) {
        let mut cached = self.0.lock();
        cached.push_front((job.id, job.revision, state));
        cached.truncate(CACHED_JOBS_MAX);
    }
}

/// `GET /v1/jobs/:id/state-tables`.
pub(crate) async fn tables(State(api): ApiState, Path(job): Path<String>) -> JsonResult<QueryableState> {
    let job = job_of(&api, &job)?;
    Ok(Json(Arc::unwrap_or_clone(state_of(&api, &job).await?)))
}

async fn state_of(api: &Api, job: &Arc<Job>) -> Result<Arc<QueryableState>, ApiError> {
    require_feature(api, STATE_QUERIES, "queries of a job's state")?;
    if job.settings.contains_key(QUERIED_PLAN.info.key) {
        let text = format!(
            "job {} is itself a query of a job's state; query that job instead",
            job.id
        );
        return Err(ApiError::bad_request(text));
    }
    if let Some(state) = api.queryable_states.get(job) {
        return Ok(state);
    }
    let planned = Arc::clone(job);
    let planner = &api.deps.planner;
    let planning = planner.run_limited(move |registry| {
        // A restart, a rescale, and an update that takes the checkpoint as its own leave no mapping.
        let is_inherited = planned.mapping.is_some();
        holdfast_sql::queryable_state(&planned.sql, &planned.settings, is_inherited, registry)
    });
    let state = Arc::new(planning.await??);
    api.queryable_states.insert(job, Arc::clone(&state));
    Ok(state)
}

/// The job that a value of `state.query.job` means.
fn referenced_job(api: &Api, reference: &str) -> Result<Arc<Job>, ApiError> {
    let (moment, prefix) = (api.moment(), reference.to_lowercase());
    let jobs = moment.state.jobs.values();
    let candidates = jobs.filter(|job| job.name == reference || job.id.to_string().starts_with(&prefix));
    let summaries = candidates.map(|job| job_views::summary(moment.cluster_snapshot(), job, None));
    job_of(api, &choose_job(reference, &Vec::from_iter(summaries))?)
}

/// The tables of the job that a value of `state.query.job` means.
pub(super) async fn resolve_tables(api: &Api, reference: &str) -> Result<Arc<QueryableState>, ApiError> {
    state_of(api, &referenced_job(api, reference)?).await
}

/// The location of the latest checkpoint of a job, which must still have the script of `queried`.
fn latest_checkpoint(api: &Api, queried: &QueriedJob) -> Result<String, ApiError> {
    let job = job_of(api, &queried.id)?;
    let (id, name) = (job.id, &job.name);
    let reason = match job.latest_restorable() {
        _ if job.revision != queried.revision => {
            "has just been updated or rescaled; run the query again".to_owned()
        }
        Some(checkpoint) if job.mapping_of(checkpoint.id).is_none() => {
            return Ok(checkpoint_location(api, checkpoint));
        }
        _ if job.status.is_terminal() => {
            format!(
                "is {}, and has retained no checkpoint of its script",
                job.status.as_str()
            )
        }
        _ => format!(
            "has no checkpoint of its current script yet; wait for one, or run `holdfast checkpoint {id}`"
        ),
    };
    Err(conflict(format!(
        "cannot query the state of job '{name}': it {reason}"
    )))
}

/// [`QueriedJob::stored_uids`]. All checkpoints of one script have the same uids.
async fn stored_uids(api: &Api, queried: &QueriedJob) -> Result<BTreeMap<String, String>, ApiError> {
    let store = api.deps.snapshots.store().await?;
    let mut tries = 1;
    let checkpoint = loop {
        let location = latest_checkpoint(api, queried)?;
        match Savepoint::open(&location, store.settings()).await {
            Err(SavepointError::Missing(_)) if tries < CHECKPOINT_TRIES_MAX => tries += 1,
            opened => break opened?,
        }
    };
    let planned = api.deps.planner.plan_job(&queried.sql, &queried.settings).await?;
    let topology = JobTopology::of(&planned.graph);
    let planned_uids = topology.uids();
    let stored = topology.adopting(&checkpoint.manifest).map_err(|mismatch| {
        conflict(format!(
            "cannot query the checkpoint of job {}: {mismatch}",
            queried.id
        ))
    })?;
    let pairs = planned_uids.into_iter().zip(stored.uids());
    Ok(pairs.filter(|(planned, stored)| planned != stored).collect())
}

/// Plans a script that is not a job yet. If it queries the state of a job, its settings get that job and its latest checkpoint.
pub(super) async fn plan_script(
    api: &Api,
    sql: String,
    mut base: Configuration,
) -> Result<PlannedJob, ApiError> {
    let attempt = api.deps.planner.plan_script(sql.clone(), base.clone()).await;
    let reference = match attempt {
        Err(PlannerError::InvalidScript(error)) => match error.kind() {
            PlanErrorKind::UnresolvedJob { job } => job.clone(),
            _ => return Err(error.into()),
        },
        planned => return Ok(planned?),
    };
    let job = referenced_job(api, &reference)?;
    let mut queried = QueriedJob {
        reference,
        id: job.id.to_string(),
        revision: job.revision,
        sql: job.sql.clone(),
        settings: job.settings.clone(),
        stored_uids: BTreeMap::new(),
        state: Arc::unwrap_or_clone(state_of(api, &job).await?),
    };
    queried.stored_uids = stored_uids(api, &queried).await?;
    let stored = base.set(QUERIED_PLAN.info.key, &queried.encode());
    stored.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let mut planned = api.deps.planner.plan_script(sql, base).await?;
    read_latest_checkpoint(api, &mut planned)?;
    Ok(planned)
}

/// Lets a state query read the checkpoint that is the latest now. Any other job stays as it is.
pub(super) fn read_latest_checkpoint(api: &Api, planned: &mut PlannedJob) -> Result<(), ApiError> {
    let encoded = planned.graph.settings.get(QUERIED_PLAN.info.key);
    let Some(encoded) = encoded.filter(|_| planned.graph.is_state_query()) else {
        return Ok(());
    };
    let queried = QueriedJob::decode(encoded).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let location = latest_checkpoint(api, &queried)?;
    let graph = Arc::make_mut(&mut planned.graph);
    graph
        .settings
        .insert(QUERIED_CHECKPOINT.info.key.to_owned(), location);
    graph.attach_queried_checkpoint();
    planned.fingerprint = graph.fingerprint();
    Ok(())
}

/// Whether a plan is a state query whose checkpoint is no longer retained, so that the log rejects it.
pub(super) fn has_lost_checkpoint(api: &Api, planned: &PlannedJob) -> bool {
    queried_checkpoint(&planned.graph.settings).is_some_and(|(job, checkpoint)| {
        let state = api.deps.handle.state();
        let stored = state
            .jobs
            .get(&job)
            .and_then(|job| job.checkpoints.get(&checkpoint));
        !stored.is_some_and(|checkpoint| checkpoint.is_restorable())
    })
}
