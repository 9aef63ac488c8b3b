//! What the commands and the SQL shell share as clients of a cluster: finding it, reading scripts, planning and submitting
//! jobs, and waiting for operations.

pub mod catalog;
pub mod connect;
pub mod functions;
pub mod job_start;
pub mod operation;
pub mod plan;
pub mod resolve;
pub mod running;
pub mod script;
mod state_tables;
pub mod submit;
mod variables;

use std::time::Duration;

/// How long a command that waits for a job tolerates that no coordinator responds.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);
