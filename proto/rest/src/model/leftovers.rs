//! `/v1/checkpoints/leftovers`: what snapshot storage and the sources' servers have of ended jobs, and the unused artifacts.

use serde::{Deserialize, Serialize};

/// The [`Leftover::id`] of the unused artifacts.
pub const UNUSED_ARTIFACTS: &str = "artifacts";

/// What follows a job's id in the [`Leftover::id`] of its replication slots.
pub const SLOTS_SUFFIX: &str = ".slots";

/// The objects of one job, its replication slots, or all unused artifacts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The job's id, the same with [`SLOTS_SUFFIX`], or [`UNUSED_ARTIFACTS`].
    pub id: String,
    /// The job's name, if the cluster knows the job.
    pub name: Option<String>,
    /// The job's status, `FORGOTTEN`, or `UNUSED` for artifacts.
    pub state: String,
    /// The number of objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Of replication slots: which they are. Their size is that of the WAL which they retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Why they cannot be deleted now; null if they can, or have been.
    pub kept_because: Option<String>,
}

/// Response of `GET /v1/checkpoints/leftovers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// The largest first.
    pub leftovers: Vec<Leftover>,
}
