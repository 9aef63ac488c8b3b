//! Decides which state a new job starts from: the one that its settings name, that of the ended job whose place it takes, or
//! none.

use super::losses::unaccepted_loss;
use super::other_jobs::{duplicate, taken_slot};
use super::reruns::lost_rows;
use super::restore::{Restore, allows_loss, refusal, restore};
use super::updates::is_same_job;
use super::{conflict, job_of};
use crate::job_request::JobRequest;
use crate::submit::{FixedPlanSettings, planned_with};
use crate::{Api, ApiError};
use holdfast_common::JobId;
use holdfast_common::config::options::RECOVERY_PATH;
use holdfast_coordinator::leader::autoscaler::out_of_range;
use holdfast_coordinator::leader::older_checkpoint::older_checkpoint_advice;
use holdfast_dataflow::compatibility::{JobDescription, shared_sinks};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::{EventTimeRole, StateReuse};
use holdfast_machine::ancestry::LastState;
use holdfast_machine::state::{Checkpoint, Job, JobStatus};
use holdfast_plan_cache::PlannedJob;
use holdfast_rest::model::Resumption;
use holdfast_storage::SnapshotStore;
use holdfast_storage::savepoint::{Savepoint, SavepointError};

const WAYS_OUT: &str = "start it with `holdfast run --from-savepoint` if there is a savepoint, or allow it with \
                        --allow-non-restored-state";

/// A script that is planned as a new job.
pub(crate) struct NewJob {
    pub(crate) planned: PlannedJob,
    /// `None` if it starts without state.
    pub(crate) restore: Option<Restore>,
    /// Why it may not start.
    pub(crate) refusal: Option<String>,
    /// What it gets from the ended job of [`JobRequest::resumes`].
    pub(crate) resumption: Resumption,
}

impl NewJob {
    fn restored((planned, restore): (PlannedJob, Restore)) -> Self {
        Self {
            refusal: refusal(&restore.report, &planned.graph),
            planned,
            restore: Some(restore),
            resumption: Resumption::default(),
        }
    }
}

/// Plans one job of a submission, whose idempotency key is `key`. The refusal has every reason, because one flag accepts them
/// all.
pub(crate) async fn plan_new_job(
    api: &Api,
    sql: &str,
    request: &JobRequest,
    key: Option<&str>,
) -> Result<NewJob, ApiError> {
    let mut new = with_state(api, sql, request).await?;
    let (graph, has_state) = (&new.planned.graph, new.restore.is_some());
    let mut reasons = Vec::from_iter(new.refusal.take());
    if reasons.is_empty() && !has_state {
        reasons.extend(lost_rows(api, graph, key).await);
    }
    reasons.extend(duplicate(api, sql, graph, key).await);
    reasons.extend(taken_slot(api, graph, request.resumes, has_state).await);
    new.refusal = (!reasons.is_empty()).then(|| reasons.join(". Also, "));
    Ok(new)
}

async fn with_state(api: &Api, sql: &str, request: &JobRequest) -> Result<NewJob, ApiError> {
    let draft = planned_with(
        api,
        sql.to_owned(),
        &request.settings,
        FixedPlanSettings::default(),
    )
    .await?;
    let ended = request
        .resumes
        .map(|id| job_of(api, &id.to_string()))
        .transpose()?;
    require_autoscaler_ranges(&draft.graph, ended.as_deref())?;
    let named = draft.graph.settings.get(RECOVERY_PATH.info.key).cloned();
    // Names an older checkpoint, if the ended job's last one is incomplete.
    let mut older = None;
    if let Some(job) = &ended {
        if !job.status.is_terminal() {
            return Err(conflict(format!(
                "job {} has not ended; update it instead",
                job.id
            )));
        }
        // A path that the ended job had already is older than its last state.
        if (named.is_none() || named.as_ref() == job.settings.get(RECOVERY_PATH.info.key))
            && let Some(location) = last_location(api, job)
        {
            let store = api.deps.snapshots.store().await?;
            match open(&store, &location).await {
                Ok(source) => return resume(api, sql, request, job, (&source, location)).await,
                Err(error @ SavepointError::Missing(_)) => {
                    older = older_checkpoint(api, &location, &error).await
                }
                Err(error) => return Err(unusable_state(api, &location, error).await),
            }
        }
    }
    if let Some(location) = named {
        let store = api.deps.snapshots.store().await?;
        let source = match open(&store, &location).await {
            Ok(source) => source,
            Err(error) => return Err(unusable_state(api, &location, error).await),
        };
        let mut new = NewJob::restored(restore(api, sql, request, &source, None).await?);
        let origin = JobId::from_bytes(&source.manifest.job_id).unwrap_or_default();
        if let Some(job) = api.deps.handle.state().jobs.get(&origin) {
            new.refusal = new.refusal.or_else(|| unaccepted_loss(job, &new.planned.graph));
        }
        return Ok(new);
    }
    if !request.options.is_empty() {
        return Err(ApiError::bad_request(
            "--resnapshot, --reset-source, --reset-state and --reset-watermarks apply to stored state, and the job starts without any",
        ));
    }
    require_effective_options(api, &draft.graph, None)?;
    let mut new = NewJob {
        planned: draft,
        restore: None,
        refusal: None,
        resumption: Resumption::default(),
    };
    if let Some(job) = &ended {
        start_over(api, sql, job, older, &mut new).await;
    }
    Ok(new)
}

/// Refuses a job with an unresolved reference, or with an option for encryption or authentication that has no effect, unless
/// the `former` job had it too.
pub(super) fn require_effective_options(
    api: &Api,
    graph: &JobGraph,
    former: Option<&JobGraph>,
) -> Result<(), ApiError> {
    let kept = former.map(JobGraph::refused_settings).unwrap_or_default();
    if let Some(setting) = graph
        .refused_settings()
        .iter()
        .find(|setting| !kept.contains(setting))
    {
        return Err(ApiError::bad_request(setting.to_string()));
    }
    let registry = api.deps.registry.as_ref();
    let kept = former
        .map(|former| former.refused_options(registry))
        .unwrap_or_default();
    match graph
        .refused_options(registry)
        .iter()
        .find(|option| !kept.contains(option))
    {
        Some((table, option)) => Err(ApiError::bad_request(format!("table '{table}': {option}"))),
        None => Ok(()),
    }
}

/// Refuses a value of `job.autoscaler.*` that is out of range. Release 0.3.0 took any value, so it is only logged if
/// the `former` job had it too.
pub(super) fn require_autoscaler_ranges(graph: &JobGraph, former: Option<&Job>) -> Result<(), ApiError> {
    let kept = former.map(|job| out_of_range(&job.settings)).unwrap_or_default();
    for message in out_of_range(&graph.settings) {
        if !kept.contains(&message) {
            return Err(ApiError::bad_request(message));
        }
        tracing::warn!(
            "job '{}': {message}; the autoscaler uses the nearest valid value",
            graph.name
        );
    }
    Ok(())
}

pub(super) async fn open(store: &SnapshotStore, location: &str) -> Result<Savepoint, SavepointError> {
    let source = Savepoint::open(location, store.settings()).await?;
    source.check_objects().await?;
    Ok(source)
}

async fn older_checkpoint(api: &Api, location: &str, error: &SavepointError) -> Option<String> {
    let store = api.deps.snapshots.store().await.ok()?;
    let state = api.deps.handle.state();
    older_checkpoint_advice(&state, &store, location, error).await
}

/// The refusal of the state at `location`. That of a corrupt checkpoint names an older one.
pub(super) async fn unusable_state(api: &Api, location: &str, error: SavepointError) -> ApiError {
    match older_checkpoint(api, location, &error).await {
        Some(advice) => ApiError::bad_request(format!("{error}: {advice}")),
        None if matches!(error, SavepointError::Damaged { .. }) => ApiError::bad_request(format!(
            "{error}, or start over without state with `holdfast run FILE --allow-non-restored-state`"
        )),
        None => error.into(),
    }
}

/// The URL of an ended job's last state.
pub(super) fn last_location(api: &Api, job: &Job) -> Option<String> {
    Some(match job.last_state()? {
        LastState::Location(location) => location.to_owned(),
        LastState::Checkpoint(checkpoint) => checkpoint_location(api, checkpoint),
    })
}

pub(crate) fn checkpoint_location(api: &Api, checkpoint: &Checkpoint) -> String {
    let storage = api.storage_url();
    format!(
        "{}/{}",
        storage.trim().trim_end_matches('/'),
        checkpoint.manifest_path
    )
}

/// Whether a drain changes what the plan emits later.
fn waits_for_time(graph: &JobGraph) -> bool {
    let operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    operators.filter(|node| node.spec.is_stateful()).any(|node| {
        let semantics = node.spec.semantics();
        !matches!(semantics.event_time, EventTimeRole::Ignores)
            || matches!(semantics.reuse, StateReuse::Windows { .. })
    })
}

/// The job that continues an ended one from its last state, which is at `location`.
async fn resume(
    api: &Api,
    sql: &str,
    request: &JobRequest,
    job: &Job,
    (source, location): (&Savepoint, String),
) -> Result<NewJob, ApiError> {
    let mut new = NewJob::restored(restore(api, sql, request, source, Some(job)).await?);
    let graph = &new.planned.graph;
    if new.refusal.is_none() && source.manifest.r#final && waits_for_time(graph) && !allows_loss(graph) {
        new.refusal = Some(format!(
            "job {} was drained, so a window that was open would fire again with only its later rows; {WAYS_OUT}",
            job.id
        ));
    }
    new.refusal = new.refusal.or_else(|| unaccepted_loss(job, graph));
    new.resumption.location = Some(location);
    Ok(new)
}

/// A new job takes the place of an ended one without its state. That is refused if it would repeat that job's output. `older`
/// is the advice to restore an older checkpoint.
async fn start_over(api: &Api, sql: &str, job: &Job, older: Option<String>, new: &mut NewJob) {
    let location = last_location(api, job);
    let has_read_all = job.status == JobStatus::Finished && location.is_none();
    let reason = match location {
        Some(location) => format!("the last state of job {}, {location}, is missing", job.id),
        None => format!("job {} is {}, and has left no state", job.id, job.status.as_str()),
    };
    let former = api.graph(job).await;
    let graph = &new.planned.graph;
    let shares_table =
        former.is_none_or(|former| !shared_sinks(&JobDescription::of(&former), graph).is_empty());
    let has_output = job.checkpoint_stats.newest_completed.0 > 0 || !job.ancestors.is_empty();
    // Another script after a bounded job is the next batch.
    let is_next_batch = has_read_all && !is_same_job(api, job, sql, graph).await;
    if has_output && shares_table && !is_next_batch && !allows_loss(graph) {
        let older = older.map(|advice| format!(". {advice}")).unwrap_or_default();
        new.refusal = Some(format!(
            "{reason}, so a new job would start over and write to the same tables again; {WAYS_OUT}{older}"
        ));
    } else {
        new.resumption.warning = Some(format!("{reason}; the new job starts without state"));
    }
}
