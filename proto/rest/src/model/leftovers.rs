//! `/v1/checkpoints/leftovers`: what snapshot storage has of ended and forgotten jobs, and the unused artifacts.

use serde::{Deserialize, Serialize};

/// The [`Leftover::id`] of the unused artifacts.
pub const UNUSED_ARTIFACTS: &str = "artifacts";

/// The objects of one job, or all unused artifacts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The job's id, or [`UNUSED_ARTIFACTS`].
    pub id: String,
    /// The job's name, if the cluster knows the job.
    pub name: Option<String>,
    /// The job's status, `FORGOTTEN`, or `UNUSED` for artifacts.
    pub state: String,
    /// The number of objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Why they cannot be deleted now; null if they can, or have been.
    pub kept_because: Option<String>,
}

/// Response of `GET /v1/checkpoints/leftovers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// The largest first.
    pub leftovers: Vec<Leftover>,
}
