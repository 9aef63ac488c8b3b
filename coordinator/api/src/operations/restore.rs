//! A script that starts from a savepoint or a retained checkpoint: it is planned to fit that state, and compared with it.

use super::later_output::{has_continued, later_output};
use super::new_job::{require_effective_options, unusable_state};
use super::updates::planned_in_place_of;
use super::{conflict, report_for_log, require_feature};
use crate::job_request::JobRequest;
use crate::submit::{FixedPlanSettings, planned_with};
use crate::{Api, ApiError};
use axum::http::StatusCode;
use bytes::Bytes;
use holdfast_common::config::{Configuration, options};
use holdfast_common::plan_rules::{PlanRelease, PlanRules};
use holdfast_common::{CheckpointId, JobId, features};
use holdfast_coordinator::leader::operations::description_of;
use holdfast_coordinator::leader::topology::JobTopology;
use holdfast_dataflow::compatibility::{
    JobDescription, RuleSearch, StateEntry, StateOutcome, StateReport, compare_with, held_filters, rewind,
};
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::ancestry::StateOrigin;
use holdfast_machine::operations::{
    EncodedStateMapping, InitialState, Operation, OperationKind, OperationRequest,
};
use holdfast_machine::state::{Job, JobStatus, State};
use holdfast_plan_cache::PlannedJob;
use holdfast_proto::snapshot::{Manifest, SinkCommittables};
use holdfast_storage::savepoint::{Savepoint, operator_bytes};
use std::collections::BTreeMap;

const UNKNOWN_SCRIPT: &str = "the cluster does not have the script that took this checkpoint, so an expression that a later \
                              release has corrected looks like an edit; --keep-plan-level takes the script to be unchanged, \
                              and keeps the state";

pub(crate) struct Restore {
    pub(crate) initial_state: InitialState,
    pub(crate) report: StateReport,
}

/// Whether the user has allowed that state is lost.
pub(super) fn allows_loss(graph: &JobGraph) -> bool {
    let config = Configuration::from_pairs(&graph.settings);
    config
        .and_then(|config| config.get(&options::RECOVERY_ALLOWS_LOSS))
        .unwrap_or(false)
}

/// Why a plan may not take the state that the report is about, if it may not.
pub(super) fn refusal(report: &StateReport, graph: &JobGraph) -> Option<String> {
    report.refusal(allows_loss(graph))
}

/// Keys are spread over key groups by their number, so state cannot change it.
fn require_key_groups(graph: &JobGraph, stored: u32) -> Result<(), ApiError> {
    if graph.max_parallelism == stored {
        return Ok(());
    }
    Err(conflict(format!(
        "the state has {stored} key groups, and the script sets 'pipeline.max-parallelism' to {}; remove that SET",
        graph.max_parallelism
    )))
}

/// A script that is to take stored state.
pub(super) struct StateSuccessor<'a> {
    pub(super) sql: &'a str,
    pub(super) request: &'a JobRequest,
    /// The job whose place it takes.
    pub(super) replaced: Option<&'a Job>,
    /// The key groups of the state.
    pub(super) max_parallelism: u32,
}

impl StateSuccessor<'_> {
    async fn planned(&self, api: &Api, rules: PlanRules) -> Result<PlannedJob, ApiError> {
        self.planned_by(api, rules, &self.request.settings).await
    }

    async fn planned_by(
        &self,
        api: &Api,
        rules: PlanRules,
        settings: &BTreeMap<String, String>,
    ) -> Result<PlannedJob, ApiError> {
        let planned = match self.replaced {
            Some(job) => planned_in_place_of(api, job, self.sql, settings, rules).await?,
            None => {
                let fixed = FixedPlanSettings {
                    rules: Some(rules),
                    max_parallelism: Some(self.max_parallelism),
                    parallelism: None,
                };
                planned_with(api, self.sql.to_owned(), settings, fixed).await?
            }
        };
        require_key_groups(&planned.graph, self.max_parallelism)?;
        Ok(planned)
    }

    /// `planned`, or the plan with the same rules that also holds the held filters of the `stored` state, if that loses no more.
    async fn holding_filters(
        &self,
        api: &Api,
        planned: PlannedJob,
        stored: &JobDescription,
        is_drained: bool,
    ) -> Result<PlannedJob, ApiError> {
        let former = held_filters(stored);
        if former.is_empty() {
            return Ok(planned);
        }
        let held = held_filters(&JobDescription::of(&planned.graph));
        if former.is_subset(&held) {
            return Ok(planned);
        }
        let mut settings = self.request.settings.clone();
        settings.insert(
            options::PLAN_HELD_FILTERS.info.key.to_owned(),
            Vec::from_iter(former).join(","),
        );
        let rules = PlanRules::of_job(&planned.graph.settings);
        let holding = self.planned_by(api, rules, &settings).await?;
        let losses = |graph: &JobGraph| {
            compare_with(stored, graph, is_drained, &self.request.options)
                .report
                .loss_count()
        };
        let holds_others = held_filters(&JobDescription::of(&holding.graph)) != held;
        Ok(
            match holds_others && losses(&holding.graph) <= losses(&planned.graph) {
                true => holding,
                false => planned,
            },
        )
    }

    /// The plan with every rule that loses none of the `stored` state, which has the `former` rules.
    pub(super) async fn fitted_to_state(
        &self,
        api: &Api,
        stored: &JobDescription,
        former: PlanRules,
        is_drained: bool,
    ) -> Result<PlannedJob, ApiError> {
        let (level, options) = (api.deps.handle.state().feature_level, &self.request.options);
        let wanted = self.request.wanted_rules(former, level);
        let mut best = self.planned(api, wanted).await?;
        if options.resets_state {
            require_feature(api, features::STATE_RESETS, "updates with --reset-state")?;
            return Ok(best);
        }
        let mut search = RuleSearch::new(former, wanted, level);
        while let Some(rules) = search.next_candidate() {
            let planned = match rules == wanted {
                true => Ok(best.clone()),
                false => self.planned(api, rules).await,
            };
            let planned = match planned {
                Ok(planned) => planned,
                // The script is valid only with other rules.
                Err(error) if error.status() == StatusCode::BAD_REQUEST => continue,
                Err(error) => return Err(error),
            };
            let planned = self.holding_filters(api, planned, stored, is_drained).await?;
            let report = compare_with(stored, &planned.graph, is_drained, options).report;
            if search.record(rules, report.loss_count()) {
                best = planned;
            }
        }
        Ok(best)
    }
}

/// Plans a script for the state in `source`. `resumed` is the ended job whose last state that is.
pub(super) async fn restore(
    api: &Api,
    sql: &str,
    request: &JobRequest,
    source: &Savepoint,
    resumed: Option<&Job>,
) -> Result<(PlannedJob, Restore), ApiError> {
    let manifest = &source.manifest;
    let mut stored = description_of(manifest).map_err(|error| conflict(error.to_string()))?;
    let successor = StateSuccessor {
        sql,
        request,
        replaced: resumed,
        max_parallelism: manifest.max_parallelism,
    };
    let script = former_script(api, manifest);
    let former_rules = script
        .as_ref()
        .map_or(stored.rules(), |(_, settings)| PlanRules::of_job(settings));
    let mut former = match script.filter(|_| stored.is_incomplete()) {
        Some((script, settings)) => api.deps.planner.plan_job(&script, &settings).await.ok(),
        None => None,
    };
    // Without the former script, a corrected expression cannot be told from an edit.
    let is_ambiguous = former.is_none() && stored.release() < PlanRelease::V0_4;
    if is_ambiguous && request.keeps_plan_level {
        former = Some(successor.planned(api, former_rules).await?);
    }
    let restarted = former.and_then(|former| JobTopology::of(&former.graph).adopting(manifest).ok());
    if let Some(restarted) = restarted {
        stored.complete(restarted.description);
    }
    let planned = successor
        .fitted_to_state(api, &stored, former_rules, manifest.r#final)
        .await?;
    require_no_added_refusal(api, &planned.graph, manifest).await?;
    let origin = StateOrigin {
        job: JobId::from_bytes(&manifest.job_id).unwrap_or_default(),
        checkpoint: CheckpointId(manifest.checkpoint),
    };
    require_not_discarded(&api.deps.handle.state(), origin)?;
    let has_continued = has_continued(api, source, origin).await?;
    let later = later_output(api, source, (origin, has_continued), &stored, &planned.graph).await;
    let mut comparison = compare_with(&stored, &planned.graph, manifest.r#final, &request.options);
    if is_ambiguous && (request.keeps_plan_level || comparison.report.loss_count() > 0) {
        comparison.report.warnings.push(UNKNOWN_SCRIPT.to_owned());
    }
    rewind(&mut comparison, &planned.graph, &later);
    let mut report = comparison.report;
    match operator_bytes(&source.store, manifest).await {
        Ok(sizes) => report.set_sizes(&sizes),
        Err(error) => return Err(unusable_state(api, &source.url, source.error(error)).await),
    }
    let commits = source.is_checkpoint() && !has_continued && !is_committed(api, origin);
    report.warnings.extend(second_writer(api, source));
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
                through: origin.checkpoint,
                encoded: comparison.mapping.encode().into(),
            },
            origin: Some(origin),
        },
        report,
    };
    Ok((planned, restore))
}

/// The new job could never commit the output of a discarded checkpoint.
fn require_not_discarded(state: &State, origin: StateOrigin) -> Result<(), ApiError> {
    let Some(job) = state
        .jobs
        .get(&origin.job)
        .filter(|job| job.has_discarded(origin.checkpoint))
    else {
        return Ok(());
    };
    Err(conflict(format!(
        "checkpoint {} of job {} is discarded, because its transaction is lost; restore the latest completed checkpoint that \
         `holdfast checkpoints {}` shows",
        origin.checkpoint, job.id, job.id
    )))
}

/// The script and the settings that took a savepoint or a checkpoint, if the savepoint or the log has them.
fn former_script(api: &Api, manifest: &Manifest) -> Option<(String, BTreeMap<String, String>)> {
    if let Some(savepoint) = &manifest.savepoint {
        return Some((
            savepoint.script.clone(),
            savepoint.settings.clone().into_iter().collect(),
        ));
    }
    let state = api.deps.handle.state();
    let job = state
        .jobs
        .get(&JobId::from_bytes(&manifest.job_id).unwrap_or_default())?;
    let follows_update = |mapping: &EncodedStateMapping| mapping.through < CheckpointId(manifest.checkpoint);
    let is_own =
        job.fingerprint == manifest.plan_fingerprint || job.mapping.as_ref().is_none_or(follows_update);
    is_own.then(|| (job.sql.clone(), job.settings.clone()))
}

/// As in an update, a script may keep the options that a new job is refused for, and may not add any.
async fn require_no_added_refusal(api: &Api, graph: &JobGraph, manifest: &Manifest) -> Result<(), ApiError> {
    if require_effective_options(api, graph, None).is_ok() {
        return Ok(());
    }
    let Some((script, settings)) = former_script(api, manifest) else {
        return Ok(());
    };
    match api.deps.planner.plan_job(&script, &settings).await {
        Ok(former) => require_effective_options(api, graph, Some(&former.graph)),
        // Without the former plan, the stored job may have had them all.
        Err(_) => Ok(()),
    }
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

/// Whether the log knows that the output which a retained checkpoint lists is committed.
fn is_committed(api: &Api, origin: StateOrigin) -> bool {
    let state = api.deps.handle.state();
    let job = state.jobs.get(&origin.job);
    job.is_some_and(|job| {
        job.checkpoints
            .get(&origin.checkpoint)
            .is_none_or(|c| c.is_committed())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::view::fixture;
    use holdfast_machine::state::{CheckpointDefect, CheckpointStatus};
    use std::sync::Arc;

    #[test]
    fn a_restore_from_a_discarded_checkpoint_is_refused() {
        let (mut state, _) = fixture::running();
        let origin = StateOrigin {
            job: fixture::JOB,
            checkpoint: fixture::checkpoint().id,
        };
        assert!(require_not_discarded(&state, origin).is_ok());
        let job = Arc::make_mut(state.jobs.get_mut(&origin.job).unwrap());
        job.checkpoints.get_mut(&origin.checkpoint).unwrap().status = CheckpointStatus::Unusable {
            defect: CheckpointDefect::LostTransaction,
            is_committed: false,
        };
        let error = require_not_discarded(&state, origin).unwrap_err();
        assert_eq!(error.status(), StatusCode::CONFLICT);
        assert!(format!("{error:?}").contains("is discarded"), "{error:?}");
        let of_another_cluster = StateOrigin {
            job: JobId(404),
            ..origin
        };
        assert!(require_not_discarded(&state, of_another_cluster).is_ok());
    }
}
