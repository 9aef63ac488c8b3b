//! What the disk of a surviving coordinator adds to snapshot storage: scripts with their secrets, and jobs without a record.

use base64::prelude::{BASE64_STANDARD, Engine};
use holdfast_common::features::JOB_RECORDS;
use holdfast_common::{ClusterId, JobId};
use holdfast_machine::State;
use holdfast_machine::operations::OperationKind;
use holdfast_machine::recovery::JobRecord;
use holdfast_raft::StartError;
use std::path::{Path, PathBuf};

/// The state on one coordinator's disk. It may be behind what its cluster has decided.
#[derive(Debug)]
pub struct Survivor {
    /// Its cluster.
    pub cluster: ClusterId,
    state: State,
}

/// Why a data directory cannot serve for a recovery.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// It is not a data directory, is in use, or is damaged.
    #[error(transparent)]
    Unreadable(#[from] StartError),
    /// Its log names no cluster.
    #[error("the coordinator of {} never joined a cluster", .0.display())]
    NeverJoined(PathBuf),
}

impl Survivor {
    /// Reads the data directory of a coordinator that does not run.
    ///
    /// # Errors
    /// If it cannot be read, or never belonged to a cluster.
    pub fn read(data_dir: &Path) -> Result<Self, SurvivorError> {
        let state = holdfast_raft::read_state(data_dir)?;
        let cluster = state.cluster.as_ref().map(|cluster| cluster.id);
        let cluster = cluster.ok_or_else(|| SurvivorError::NeverJoined(data_dir.to_owned()))?;
        Ok(Self { cluster, state })
    }

    /// See [`State::position`].
    #[must_use]
    pub fn position(&self) -> u64 {
        self.state.position()
    }

    /// Whether its cluster stored job records.
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.state.feature_level >= JOB_RECORDS
    }

    /// Its jobs.
    pub fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.state.jobs.keys().copied()
    }

    /// Every script that it knows of a job.
    #[must_use]
    pub fn scripts(&self, job: JobId) -> Vec<&str> {
        let Some(job) = self.state.jobs.get(&job) else {
            return Vec::new();
        };
        let updates = job
            .operations
            .iter()
            .filter_map(|operation| match &operation.request.kind {
                OperationKind::Update { sql, .. } => Some(sql),
                _ => None,
            });
        let scripts = [&job.sql]
            .into_iter()
            .chain(job.replaced.as_ref().map(|former| &former.sql));
        scripts.chain(updates).map(String::as_str).collect()
    }

    /// A job's record, in Base64.
    #[must_use]
    pub fn record(&self, job: JobId) -> Option<String> {
        let record = JobRecord::new(&self.state, self.state.jobs.get(&job)?);
        Some(BASE64_STANDARD.encode(record.encode()))
    }
}
