//! Watermark alignment in the engine: the groups of a deployment, and their watermarks on the way to and from the leader.

use super::TaskEngine;
use super::api::{Deployment, EngineEvent};
use super::events::EventQueue;
use crate::operators::AlignmentGroups;
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::connector::Wake;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::{OperatorSpec, SourceSpec};
use std::collections::BTreeMap;

fn sources(graph: &JobGraph) -> impl Iterator<Item = &SourceSpec> {
    let nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    nodes.filter_map(|node| match &node.spec {
        OperatorSpec::Source(source) => Some(source),
        _ => None,
    })
}

/// The groups of a deployment's job, also those that have no subtask here.
pub(super) fn alignment_groups(deployment: &Deployment, events: &EventQueue) -> AlignmentGroups {
    let aligned: Vec<_> = sources(&deployment.graph)
        .filter_map(|source| source.watermark.as_ref()?.alignment.as_ref())
        .collect();
    let (job, attempt, events) = (deployment.job, deployment.attempt, events.clone());
    let request_report = Wake::new(move || events.push(EngineEvent::WatermarksChanged(job, attempt)));
    let has_other_workers = deployment.my_slots.len() < deployment.slots.len();
    AlignmentGroups::new(&aligned, has_other_workers.then_some(&request_report))
}

impl TaskEngine {
    /// For the leader: the least watermark of each alignment group here. It is empty if no other worker needs to know.
    #[must_use]
    pub fn take_watermarks(&self, job: JobId, attempt: AttemptId) -> BTreeMap<String, i64> {
        let mut groups = BTreeMap::new();
        self.inner
            .with(job, attempt, |deployed| groups = deployed.alignment.take_report());
        groups
    }

    /// Sets the least watermarks of the attempt's other workers. A group that is left out no longer waits for them.
    pub fn set_remote_watermarks(&self, job: JobId, attempt: AttemptId, groups: &BTreeMap<String, i64>) {
        self.inner
            .with(job, attempt, |deployed| deployed.alignment.set_remote(groups));
    }
}
