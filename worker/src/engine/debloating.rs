//! Decides from a deployment how its tasks debloat their buffers.

use super::api::Deployment;
use super::error::EngineError;
use crate::flow::debloat::Debloating;
use holdfast_common::CheckpointId;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{
    CHECKPOINT_INTERVAL, CHECKPOINT_MIN_PAUSE, DEBLOAT_ENABLED, DEBLOAT_TARGET, RUNTIME_MODE,
};
use holdfast_dataflow::connector::{ConnectorRegistry, EarlyWrites, SinkPace};
use holdfast_dataflow::guarantee::SinkGuarantee;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::write_budget::WriteBudget;
use std::time::Duration;

/// A barrier behind two shuffles passes buffers of some eight target times.
const TARGETS_PER_INTERVAL: u32 = 10;
/// A shorter default would shrink the batches of a fast database.
const DEFAULT_TARGET_MIN: Duration = Duration::from_millis(100);
/// A planned stop waits for up to two checkpoints, within 20 s by default.
const DEFAULT_TARGET_MAX: Duration = Duration::from_millis(500);
/// These two keep the arithmetic with milliseconds far from zero and from overflow.
const TARGET_MIN: Duration = Duration::from_millis(1);
const TARGET_MAX: Duration = Duration::from_secs(3600);

/// `None` if buffers are bounded by bytes alone.
pub(super) fn debloating(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Debloating>, EngineError> {
    let settings = &deployment.settings;
    // Both ends of a channel must agree, so a worker's own configuration is ignored.
    let of_job = Configuration::from_pairs(&deployment.graph.settings)?;
    if !of_job.get(&DEBLOAT_ENABLED)? {
        return Ok(None);
    }
    let default_target = match settings.get(&CHECKPOINT_INTERVAL)? {
        Duration::ZERO => DEFAULT_TARGET_MAX,
        interval => (interval / TARGETS_PER_INTERVAL).clamp(DEFAULT_TARGET_MIN, DEFAULT_TARGET_MAX),
    };
    let target = settings.get_optional(&DEBLOAT_TARGET)?;
    let operators = || deployment.graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    // A table that cannot be opened fails the task that writes it.
    let paces: Vec<SinkPace> = operators()
        .filter_map(|node| match &node.spec {
            OperatorSpec::Sink(table) => Some(registry.sink(table).ok()?.properties().pace),
            _ => None,
        })
        .collect();
    let makes_calls = operators()
        .any(|node| matches!(node.spec, OperatorSpec::LookupJoin(_)) || !node.spec.udf_calls().is_empty());
    Ok(Some(Debloating {
        target: target.unwrap_or(default_target).clamp(TARGET_MIN, TARGET_MAX),
        starts_small: makes_calls || paces.iter().any(|pace| *pace != SinkPace::Unlimited),
        follows_input: paces.contains(&SinkPace::Server),
    }))
}

/// The terms of a deployment's file sinks. Without debloating, the duration of a checkpoint does not limit their files.
pub(super) fn early_writes(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
    debloats: bool,
) -> Result<EarlyWrites, EngineError> {
    let restored = deployment.restore.as_ref().map_or(0, |state| state.checkpoint.0);
    Ok(EarlyWrites {
        budget: WriteBudget::new(checkpoint_interval(deployment, registry)?.filter(|_| debloats)),
        next_checkpoint: (!deployment.errors.is_dry_run).then_some(CheckpointId(restored + 1)),
    })
}

/// The checkpoint interval of a job whose sinks are all transactional, so that its output is visible only that often.
pub(super) fn commit_interval(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Duration>, EngineError> {
    let mut sinks = deployment.graph.sinks();
    let is_transactional = sinks.all(|(_, table)| table.guarantee == SinkGuarantee::Transactional);
    Ok(checkpoint_interval(deployment, registry)?.filter(|_| is_transactional))
}

/// `None` for a job without periodic checkpoints, and for a batch job, which is only to end soon.
fn checkpoint_interval(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Duration>, EngineError> {
    let interval = deployment.settings.get(&CHECKPOINT_INTERVAL)?;
    let min_pause = deployment.settings.get(&CHECKPOINT_MIN_PAUSE)?;
    Ok((!is_batch(deployment, registry)? && !interval.is_zero()).then_some(interval.max(min_pause)))
}

pub(super) fn is_batch(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<bool, EngineError> {
    let mut operators = deployment.graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let mode = deployment.settings.get(&RUNTIME_MODE)?;
    Ok(mode.eq_ignore_ascii_case("BATCH")
        || mode.eq_ignore_ascii_case("AUTOMATIC")
            && operators.all(|node| match &node.spec {
                OperatorSpec::Source(spec) => registry
                    .source(&spec.table)
                    .is_ok_and(|source| source.properties().is_bounded),
                _ => true,
            }))
}

#[cfg(test)]
mod tests;
