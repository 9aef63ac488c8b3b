//! A script that starts from a savepoint or a retained checkpoint: it is planned to fit that state, and compared with it.

use super::{conflict, report_for_log, require_level};
use crate::api::submit::{FixedPlanSettings, planned_with};
use crate::api::{Api, ApiError};
use crate::leader::operations::description_of;
use bytes::Bytes;
use holdfast_common::config::{Configuration, options};
use holdfast_common::{CheckpointId, JobId, features};
use holdfast_dataflow::compatibility::{StateEntry, StateOutcome, StateReport, compare};
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::operations::{
    EncodedStateMapping, InitialState, Operation, OperationKind, OperationRequest,
};
use holdfast_machine::state::JobStatus;
use holdfast_plan_cache::PlannedJob;
use holdfast_proto::snapshot::SinkCommittables;
use holdfast_storage::savepoint::{Savepoint, operator_bytes};
use std::collections::BTreeMap;

/// What a new job starts from.
pub(crate) struct Restore {
    /// For the log.
    pub(crate) initial_state: InitialState,
    /// For display.
    pub(crate) report: StateReport,
    /// Why the job may not start.
    pub(crate) refusal: Option<String>,
}

/// Whether the user has allowed that state is lost.
pub(super) fn allows_loss(graph: &JobGraph) -> bool {
    let config = Configuration::from_pairs(&graph.settings);
    config
        .and_then(|config| config.get(&options::RECOVERY_ALLOWS_LOSS))
        .unwrap_or(false)
}

/// Keys are spread over key groups by their number, so state cannot change it.
pub(super) fn require_key_groups(graph: &JobGraph, stored: u32) -> Result<(), ApiError> {
    if graph.max_parallelism == stored {
        return Ok(());
    }
    Err(conflict(format!(
        "the state has {stored} key groups, and the script sets 'pipeline.max-parallelism' to {}; remove that SET",
        graph.max_parallelism
    )))
}

/// Plans a script again for the state that its settings name, if they name any.
pub(crate) async fn with_restore(
    api: &Api,
    sql: &str,
    settings: &BTreeMap<String, String>,
    draft: PlannedJob,
) -> Result<(PlannedJob, Option<Restore>), ApiError> {
    let Some(path) = draft.graph.settings.get(options::RECOVERY_PATH.info.key) else {
        return Ok((draft, None));
    };
    require_level(api)?;
    let store = api.deps.snapshots.store().await?;
    let source = Savepoint::open(path, store.s3_settings()).await?;
    source.check_objects().await?;
    let manifest = &source.manifest;
    let stored = description_of(manifest).map_err(|error| conflict(error.to_string()))?;
    let fixed = FixedPlanSettings {
        plan_level: Some(stored.plan_level.unwrap_or(features::PLAN_LEVELS - 1)),
        max_parallelism: Some(manifest.max_parallelism),
        parallelism: None,
    };
    let planned = planned_with(api, sql.to_owned(), settings, fixed).await?;
    require_key_groups(&planned.graph, manifest.max_parallelism)?;
    let comparison = compare(&stored, &planned.graph, manifest.r#final);
    let mut report = comparison.report;
    report.set_sizes(
        &operator_bytes(&source.store, manifest)
            .await
            .map_err(|error| source.error(error))?,
    );
    let commits = source.is_checkpoint() && is_last_uncommitted(api, &source, &mut report).await?;
    report.warnings.extend(second_writer(api, &source));
    let is_unmapped = |sink: &&SinkCommittables| commits && comparison.mapping.sink_uid(&sink.uid).is_none();
    for sink in manifest.sinks.iter().filter(is_unmapped) {
        let operator = stored
            .operators
            .iter()
            .find(|operator| sink.uid.starts_with(&operator.uid));
        report.entries.push(StateEntry {
            operator: operator.map_or(&sink.uid, |operator| &operator.name).clone(),
            part: Some("output".to_owned()),
            outcome: StateOutcome::Dropped,
            is_loss: true,
            note: Some(
                "the original job may not have committed this checkpoint's output, and the script has no \
                 matching sink"
                    .to_owned(),
            ),
            ..StateEntry::default()
        });
    }
    let claim_mode = planned.graph.settings.get(options::RECOVERY_CLAIM_MODE.info.key);
    let kind = OperationKind::Restore {
        location: source.url.clone(),
        sha256: Bytes::copy_from_slice(&source.sha256),
        claims: !source.is_checkpoint() && claim_mode.is_some_and(|mode| mode.eq_ignore_ascii_case("CLAIM")),
        commits,
    };
    let restore = Restore {
        initial_state: InitialState {
            restore: OperationRequest {
                id: "restore".to_owned(),
                kind,
                report: report_for_log(&report),
            },
            mapping: EncodedStateMapping {
                through: CheckpointId(manifest.checkpoint),
                encoded: comparison.mapping.encode().into(),
            },
        },
        refusal: report.refusal(allows_loss(&planned.graph)),
        report,
    };
    Ok((planned, Some(restore)))
}

/// A warning if another job continues from the same state.
fn second_writer(api: &Api, source: &Savepoint) -> Option<String> {
    let state = api.deps.handle.state();
    let restores_it = |operation: &Operation| match &operation.request.kind {
        OperationKind::Restore { sha256, .. } => *sha256 == source.sha256[..],
        _ => false,
    };
    let mut running = state
        .jobs
        .values()
        .filter(|job| !job.status.is_terminal() && job.status != JobStatus::Cancelling);
    let other = running
        .find(|job| job.id.to_bytes() == *source.manifest.job_id || job.operations.iter().any(restores_it))?;
    Some(format!(
        "job {} ('{}') is still running from the same state; a sink that both jobs write to gets every row \
         twice",
        other.id, other.name
    ))
}

/// Whether the output that a retained checkpoint lists may still wait for its commit. Warns if its job has gone further.
async fn is_last_uncommitted(
    api: &Api,
    source: &Savepoint,
    report: &mut StateReport,
) -> Result<bool, ApiError> {
    let (state, id) = (api.deps.handle.state(), source.manifest.checkpoint);
    let job = JobId::from_bytes(&source.manifest.job_id)
        .ok()
        .and_then(|job| state.jobs.get(&job));
    let later = match job {
        Some(job) => Some(job.checkpoint_stats.newest_completed.0).filter(|newest| *newest > id),
        None => source.later_checkpoint().await?,
    };
    if let Some(later) = later {
        report.warnings.push(format!(
            "the original job has continued from checkpoint {id} to {later}, so the rows since then are \
             written again"
        ));
    }
    let is_committed =
        job.is_some_and(|job| job.checkpoints.get(&CheckpointId(id)).is_none_or(|c| c.committed));
    Ok(later.is_none() && !is_committed)
}
