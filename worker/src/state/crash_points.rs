//! The steps of incremental checkpoints and of recovery. Each is a crash point and a line in the log, by which the simulator
//! and the fault harness count what their runs have exercised.

use super::StateError;
use holdfast_common::inject;
use std::sync::Arc;

/// Target of those lines. No filter shows them unless it names the target. Their fields: `what`, the crash point's name, and
/// `table` where it is known.
pub const STATE_TARGET: &str = "holdfast::state";

/// Passes a step that a table takes once for a checkpoint or a restore. It is logged at the level `debug`.
pub fn pass(point: &'static str, table: &str) -> Result<(), StateError> {
    tracing::debug!(target: STATE_TARGET, what = point, table, "step");
    inject::point(point).map_err(|error| StateError::Injected(Arc::new(error)))
}

/// Passes a step that is taken for each key group or batch. It is logged at the level `trace`.
pub fn pass_often(point: &'static str) -> Result<(), StateError> {
    tracing::trace!(target: STATE_TARGET, what = point, "step");
    inject::point(point).map_err(|error| StateError::Injected(Arc::new(error)))
}
