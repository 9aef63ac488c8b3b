//! Decides from a deployment how its tasks debloat their buffers.

use super::api::Deployment;
use super::error::EngineError;
use crate::flow::debloat::Debloating;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{CHECKPOINT_INTERVAL, DEBLOAT_ENABLED, DEBLOAT_TARGET};
use holdfast_common::features::DEBLOATING;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::operator::OperatorSpec;
use std::time::Duration;

/// A barrier behind two shuffles passes buffers of some eight target times.
const TARGETS_PER_INTERVAL: u32 = 10;
/// A shorter default would shrink the batches of a fast database.
const DEFAULT_TARGET_MIN: Duration = Duration::from_millis(100);
/// A planned stop waits for up to two checkpoints, within 20 s by default.
const DEFAULT_TARGET_MAX: Duration = Duration::from_millis(500);
/// Keeps the arithmetic with milliseconds far from overflow.
const TARGET_MAX: Duration = Duration::from_secs(3600);

/// `None` if buffers are bounded by bytes alone.
pub(super) fn debloating(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Debloating>, EngineError> {
    let settings = &deployment.settings;
    // Both ends of a channel must agree, so a worker's own configuration is ignored.
    let of_job = Configuration::from_pairs(&deployment.graph.settings)?;
    if deployment.feature_level < DEBLOATING || !of_job.get(&DEBLOAT_ENABLED)? {
        return Ok(None);
    }
    let default_target = match settings.get(&CHECKPOINT_INTERVAL)? {
        Duration::ZERO => DEFAULT_TARGET_MAX,
        interval => (interval / TARGETS_PER_INTERVAL).clamp(DEFAULT_TARGET_MIN, DEFAULT_TARGET_MAX),
    };
    let target = settings.get_optional(&DEBLOAT_TARGET)?;
    let target = target.unwrap_or(default_target).min(TARGET_MAX);
    let mut operators = deployment.graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    // A table that cannot be opened fails the task that writes it.
    let starts_small = operators.any(|node| match &node.spec {
        OperatorSpec::Sink(table) => registry.sink(table).is_ok_and(|sink| sink.writes_to_server()),
        _ => false,
    });
    Ok(Some(Debloating {
        target_ms: (target.as_millis() as u64).max(1),
        starts_small,
    }))
}
