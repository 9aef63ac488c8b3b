//! The local output directories of the attempts on this worker. A deployment and a commit first check that the worker sees
//! them, and the attempts' reports tell the leader their identities.

use holdfast_common::features::CONNECTOR_IDENTITY;
use holdfast_common::{AttemptId, JobId, VertexId};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_proto::control::{AttemptReport, Deploy};
use holdfast_proto::snapshot::OutputDirectory;
use holdfast_storage::output_directory::{JobDirectory, OutputDirectoryError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type DirectoriesByAttempt = BTreeMap<(JobId, AttemptId), Vec<OutputDirectory>>;

/// What the deployments have found.
#[derive(Debug, Clone, Default)]
pub struct AttemptDirectories(Arc<Mutex<DirectoriesByAttempt>>);

impl AttemptDirectories {
    fn all(&self) -> MutexGuard<'_, DirectoriesByAttempt> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn insert(&self, job: JobId, attempt: AttemptId, found: Vec<OutputDirectory>) {
        self.remove_through(job, attempt);
        if !found.is_empty() {
            self.all().insert((job, attempt), found);
        }
    }

    /// Forgets an attempt and the job's earlier ones.
    pub(crate) fn remove_through(&self, job: JobId, attempt: AttemptId) {
        self.all().retain(|key, _| key.0 != job || key.1 > attempt);
    }

    pub(crate) fn has(&self, job: JobId, attempt: AttemptId) -> bool {
        self.all().contains_key(&(job, attempt))
    }

    pub(crate) fn add_to(&self, reports: &mut [AttemptReport]) {
        let all = self.all();
        for report in reports {
            let job = JobId::from_bytes(&report.job_id).ok();
            let found = job.and_then(|job| all.get(&(job, AttemptId(report.attempt))));
            report.output_directories = found.cloned().unwrap_or_default();
        }
    }
}

/// Checks and marks the directories that the sinks and dead-letter tables of `vertices` write. It blocks.
pub(crate) fn claim(
    job: JobId,
    command: &Deploy,
    graph: &JobGraph,
    vertices: &BTreeSet<VertexId>,
    registry: &dyn ConnectorRegistry,
) -> Result<Vec<OutputDirectory>, OutputDirectoryError> {
    let here = graph
        .vertices
        .iter()
        .filter(|vertex| vertices.contains(&vertex.id));
    let mut paths = BTreeSet::new();
    for node in here.flat_map(|vertex| &vertex.chain) {
        let own = node
            .table()
            .filter(|_| matches!(node.spec, OperatorSpec::Sink(_)));
        let tables = own
            .into_iter()
            .chain(node.dead_letter_sink().map(|(_, table)| table));
        // The engine reports an invalid table.
        paths.extend(tables.filter_map(|table| registry.sink(table).ok()?.properties().shared_directory));
    }
    let directories = paths.into_iter().map(|path| JobDirectory { job, path });
    let claim = |directory: JobDirectory| match command.feature_level >= CONNECTOR_IDENTITY {
        true => directory.mark(&command.output_directories),
        // A worker of release 0.4.0 would not remove the marker. The leader records the report when the level is raised.
        false => directory.identify(&[]),
    };
    directories.map(claim).collect()
}
