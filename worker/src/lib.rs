//! A worker's data plane: runs the tasks of jobs on slot threads, and exchanges rows with other workers. `holdfast-agent`
//! drives it.
//!
//! Independent of the replicated log or the coordinators' code; the two sides meet in `proto` and `common`.

pub mod aggregates;
pub mod engine;
pub mod exchange;
mod flow;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod keys;
pub mod memory;
pub mod operators;
pub mod state;
#[cfg(feature = "testing")]
pub mod testing;

/// Target of the log lines that record what this worker has accepted of leaders, and what became of an attempt's tasks. No
/// filter shows them unless it names the target; the fault harness does, and judges fencing by them. Their fields:
/// `what`, `worker` (the process), `epoch`, `job`, `attempt`, `checkpoint`.
pub const FENCE_TARGET: &str = "holdfast::fence";
