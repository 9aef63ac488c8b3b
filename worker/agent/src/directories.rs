//! The local output directories of the attempts on this worker. A deployment and a commit first check that the worker sees
//! them, and the attempts' reports tell the leader their identities.

use holdfast_common::{AttemptId, JobId, VertexId};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_proto::control::{AttemptReport, Deploy};
use holdfast_proto::snapshot::OutputDirectory;
use holdfast_storage::output_directory::{JobDirectory, OutputDirectoryError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A marker is restored if two looks in a row miss it. The last commit of a job removes it just before the attempt ends.
const MARKER_LOOK_INTERVAL: Duration = Duration::from_secs(30);

type DirectoriesByAttempt = BTreeMap<(JobId, AttemptId), ClaimedDirectories>;

/// The local output of an attempt's tasks on this worker.
#[derive(Debug)]
pub(crate) struct LocalOutput {
    directories: Vec<OutputDirectory>,
    /// The uids of the sinks that write there.
    sinks: BTreeSet<String>,
}

/// The directories of one attempt.
#[derive(Debug, Clone)]
struct ClaimedDirectories {
    found: Vec<OutputDirectory>,
    sinks: BTreeSet<String>,
    /// The last look has missed a marker.
    was_missing: bool,
}

impl ClaimedDirectories {
    /// Restores the markers that the look before has missed too. It blocks.
    fn look(&mut self, job: JobId) {
        let was_missing = std::mem::take(&mut self.was_missing);
        for known in &self.found {
            let directory = JobDirectory {
                job,
                path: known.path.clone().into(),
            };
            if !directory.has_marker() && directory.path.is_dir() {
                self.was_missing = true;
                // It refuses another file system than that of the deployment, such as an empty mount point.
                if was_missing && let Err(error) = directory.mark(&self.found) {
                    tracing::debug!(%job, %error, "the marker of an output directory is not restored");
                }
            }
        }
    }
}

/// What the deployments have found.
#[derive(Debug, Clone, Default)]
pub struct AttemptDirectories(Arc<Mutex<DirectoriesByAttempt>>);

impl AttemptDirectories {
    fn all(&self) -> MutexGuard<'_, DirectoriesByAttempt> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn insert(&self, job: JobId, attempt: AttemptId, output: LocalOutput) {
        self.remove_through(job, attempt);
        if !output.directories.is_empty() {
            let claimed = ClaimedDirectories {
                found: output.directories,
                sinks: output.sinks,
                was_missing: false,
            };
            self.all().insert((job, attempt), claimed);
        }
    }

    /// Restores deleted markers, for as long as it is polled. Commits do so too, but an idle job has none.
    pub(crate) async fn keep_markers(&self) {
        loop {
            tokio::time::sleep(MARKER_LOOK_INTERVAL).await;
            let attempts = self.all().clone();
            for (key, mut claimed) in attempts {
                let looked = holdfast_runtime::blocking(move || {
                    claimed.look(key.0);
                    claimed
                });
                if let Ok(looked) = looked.await {
                    self.all().entry(key).and_modify(|claimed| *claimed = looked);
                }
            }
        }
    }

    /// Forgets an attempt and the job's earlier ones.
    pub(crate) fn remove_through(&self, job: JobId, attempt: AttemptId) {
        self.all().retain(|key, _| key.0 != job || key.1 > attempt);
    }

    pub(crate) fn has(&self, job: JobId, attempt: AttemptId) -> bool {
        self.all().contains_key(&(job, attempt))
    }

    /// Whether the sink with this uid writes a local directory.
    pub(crate) fn has_sink(&self, job: JobId, attempt: AttemptId, uid: &str) -> bool {
        let all = self.all();
        all.get(&(job, attempt))
            .is_some_and(|found| found.sinks.contains(uid))
    }

    pub(crate) fn add_to(&self, reports: &mut [AttemptReport]) {
        let all = self.all();
        for report in reports {
            let job = JobId::from_bytes(&report.job_id).ok();
            let found = job.and_then(|job| all.get(&(job, AttemptId(report.attempt))));
            report.output_directories = found.map(|claimed| claimed.found.clone()).unwrap_or_default();
        }
    }
}

/// Checks and marks the directories that the sinks, dead-letter and late-rows tables of `vertices` write. It blocks.
pub(crate) fn claim(
    job: JobId,
    command: &Deploy,
    graph: &JobGraph,
    vertices: &BTreeSet<VertexId>,
    registry: &dyn ConnectorRegistry,
) -> Result<LocalOutput, OutputDirectoryError> {
    let here = graph
        .vertices
        .iter()
        .filter(|vertex| vertices.contains(&vertex.id));
    let mut paths = BTreeSet::new();
    let mut sinks = BTreeSet::new();
    for vertex in here {
        let own = vertex.chain.iter().filter_map(|node| match &node.spec {
            OperatorSpec::Sink(table) => Some((node.uid.clone(), table)),
            _ => None,
        });
        for (uid, table) in own.chain(graph.side_sinks(vertex).map(|(_, uid, table)| (uid, table))) {
            // The engine reports an invalid table.
            if let Some(path) = registry
                .sink(table)
                .ok()
                .and_then(|sink| sink.properties().shared_directory)
            {
                paths.insert(path);
                sinks.insert(uid);
            }
        }
    }
    let directories = paths.into_iter().map(|path| JobDirectory { job, path });
    let claim = |directory: JobDirectory| {
        if directory.among(&command.output_directories).is_none() {
            directory.require_earlier_mount(&command.earlier_directories)?;
            directory.require_mount(&command.mount_points)?;
        }
        directory.mark(&command.output_directories)
    };
    Ok(LocalOutput {
        directories: directories.map(claim).collect::<Result<_, _>>()?,
        sinks,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_marker_comes_back_at_the_second_look_and_only_on_its_file_system() {
        for is_mounted in [true, false] {
            let root = tempfile::tempdir().unwrap();
            let directory = JobDirectory {
                job: JobId(7),
                path: root.path().to_owned(),
            };
            let mut found = directory.identify(&[]).unwrap();
            if !is_mounted {
                found.mount = "nfs4 at '/data'".to_owned();
            }
            let mut claimed = ClaimedDirectories {
                found: vec![found],
                sinks: BTreeSet::new(),
                was_missing: false,
            };
            claimed.look(directory.job);
            assert!(!directory.has_marker());
            claimed.look(directory.job);
            assert_eq!(directory.has_marker(), is_mounted);
        }
    }
}
