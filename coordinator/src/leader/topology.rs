//! A job's topology, which is the part of its plan that the leader needs: vertices, parallelisms and operator identities.

use super::error::JobPlanError;
use super::input::TaskKey;
use holdfast_common::{Incarnation, VertexId};
use holdfast_dataflow::adopt::{StateMismatch, adopted_uids};
use holdfast_dataflow::compatibility::JobDescription;
use holdfast_dataflow::connector::COLLECT;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::guarantee::SinkGuarantee;
use holdfast_dataflow::identity::OperatorIdentity;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_machine::state::{Job, SlotAssignment};
use holdfast_proto::snapshot::{Manifest, StateSignature};
use std::collections::BTreeSet;

/// A plan without its expressions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobTopology {
    pub fingerprint: String,
    pub max_parallelism: u32,
    /// Vertices in topological order.
    pub vertices: Vec<VertexTopology>,
    /// A rescale would change no vertex.
    pub has_fixed_parallelism: bool,
    /// A source commits its offsets before the job ends.
    pub commits_offsets: bool,
    /// A sink commits its output, so the job's end needs a commit too.
    pub commits_output: bool,
    /// A client reads its rows.
    pub is_query: bool,
    /// A source waits for a checkpoint of its start position.
    pub needs_initial_checkpoint: bool,
    /// A source needs its newest positions for a fallback, so each manifest has a copy.
    pub needs_newest_positions: bool,
    /// [`JobGraph::may_omit_final_state`].
    pub may_omit_final_state: bool,
    /// For its manifests, by which other scripts find its state.
    pub description: JobDescription,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VertexTopology {
    pub id: VertexId,
    pub name: String,
    /// Number of subtasks.
    pub parallelism: u32,
    /// The slot of subtask 0; the others follow it.
    pub first_slot: u32,
    /// Its operators, first to last.
    pub operators: Vec<OperatorIdentity>,
}

/// What planning a job's script has brought.
#[derive(Debug, Clone)]
pub struct PlannedTopology {
    /// The plan that the next attempt will run, or why there is none.
    pub shape: Result<JobTopology, JobPlanError>,
    /// The plan of the newest checkpoint, if another version made it: an attempt may still run it.
    pub former: Option<JobTopology>,
}

impl From<JobTopology> for PlannedTopology {
    fn from(shape: JobTopology) -> Self {
        Self {
            shape: Ok(shape),
            former: None,
        }
    }
}

impl VertexTopology {
    /// The state signatures of its operators, for a manifest.
    #[must_use]
    pub fn state_signatures(&self) -> Vec<StateSignature> {
        let meaning = |operator: &OperatorIdentity| StateSignature {
            state: operator.state.clone(),
            description: operator.about.clone(),
        };
        self.operators.iter().map(meaning).collect()
    }
}

impl JobTopology {
    /// [`Self::description`] with the history of the job's updates.
    #[must_use]
    pub fn description_in(&self, job: &Job) -> JobDescription {
        match &job.mapping {
            Some(mapping) => self.description.clone().after_mapping(&mapping.encoded),
            None => self.description.clone(),
        }
    }

    #[must_use]
    pub fn of(graph: &JobGraph) -> Self {
        let mut nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
        Self {
            needs_initial_checkpoint: nodes.clone().any(|node| {
                matches!(&node.spec, OperatorSpec::Source(source) if source.table.descriptor.needs_initial_checkpoint)
            }),
            needs_newest_positions: nodes.clone().any(|node| {
                matches!(&node.spec, OperatorSpec::Source(source) if source.table.descriptor.needs_newest_positions)
            }),
            commits_offsets: nodes
                .any(|node| matches!(&node.spec, OperatorSpec::Source(source) if source.commits_offsets)),
            commits_output: graph.sinks().any(|(_, table)| {
                // A dead-letter table has no guarantee of its own.
                table.guarantee == SinkGuarantee::Transactional || table.descriptor.delaying_options.is_some()
            }),
            is_query: graph.sinks().any(|(_, table)| table.connector == COLLECT),
            may_omit_final_state: graph.may_omit_final_state(),
            fingerprint: graph.fingerprint(),
            description: JobDescription::of(graph),
            max_parallelism: graph.max_parallelism,
            has_fixed_parallelism: graph.has_fixed_parallelism,
            vertices: graph
                .vertices
                .iter()
                .map(|vertex| VertexTopology {
                    id: vertex.id,
                    name: vertex.name.clone(),
                    parallelism: vertex.parallelism,
                    first_slot: vertex.first_slot,
                    operators: graph.identities_of(vertex),
                })
                .collect(),
        }
    }

    /// The plan under which a checkpoint was taken. It has no display names.
    #[must_use]
    pub fn of_manifest(manifest: &Manifest) -> Self {
        let vertices = manifest.vertices.iter().map(|vertex| {
            let uids = vertex.operator_uids.iter();
            let mut operators: Vec<OperatorIdentity> =
                uids.map(|uid| OperatorIdentity::unknown(uid)).collect();
            for (operator, meaning) in operators.iter_mut().zip(&vertex.state_signatures) {
                operator.state.clone_from(&meaning.state);
                operator.about.clone_from(&meaning.description);
            }
            VertexTopology {
                id: VertexId(vertex.vertex),
                name: format!("vertex {}", vertex.vertex),
                parallelism: vertex.parallelism,
                first_slot: vertex.first_slot,
                operators,
            }
        });
        Self {
            fingerprint: manifest.plan_fingerprint.clone(),
            max_parallelism: manifest.max_parallelism,
            has_fixed_parallelism: false,
            vertices: vertices.collect(),
            commits_offsets: false,
            is_query: false,
            commits_output: true,
            needs_initial_checkpoint: false,
            needs_newest_positions: false,
            may_omit_final_state: false,
            description: JobDescription::decode(&manifest.description).unwrap_or_default(),
        }
    }

    /// The same plan with the uids that a checkpoint has for its operators.
    ///
    /// # Errors
    /// If state of the checkpoint has no operator, or an operator no state.
    pub fn adopting(mut self, manifest: &Manifest) -> Result<Self, StateMismatch> {
        let all = |shape: &Self| -> Vec<OperatorIdentity> {
            let operators = shape.vertices.iter().flat_map(|vertex| &vertex.operators);
            operators.cloned().collect()
        };
        let has_output = |uid: &str| manifest.sinks.iter().any(|sink| sink.uid == uid);
        let uids = adopted_uids(&all(&Self::of_manifest(manifest)), &all(&self), has_output)?;
        self.description.adopt(&uids);
        let operators = self.vertices.iter_mut().flat_map(|vertex| &mut vertex.operators);
        operators.zip(uids).for_each(|(operator, uid)| operator.uid = uid);
        Ok(self)
    }

    /// The uid that a checkpoint has for an operator of this plan. It differs if another version planned the job first.
    #[must_use]
    pub fn stored_uid(&self, manifest: &Manifest, uid: &str) -> Option<String> {
        let position = self.uids().iter().position(|planned| planned == uid)?;
        self.clone()
            .adopting(manifest)
            .ok()?
            .uids()
            .into_iter()
            .nth(position)
    }

    /// Every operator's uid, by vertex and in chain order, as sent to workers.
    #[must_use]
    pub fn uids(&self) -> Vec<String> {
        let operators = self.vertices.iter().flat_map(|vertex| &vertex.operators);
        operators.map(|operator| operator.uid.clone()).collect()
    }

    #[must_use]
    pub fn tasks(&self) -> BTreeSet<TaskKey> {
        self.vertices
            .iter()
            .flat_map(|v| (0..v.parallelism).map(move |subtask| (v.id, subtask)))
            .collect()
    }

    #[must_use]
    pub fn task_count(&self) -> usize {
        self.vertices.iter().map(|v| v.parallelism as usize).sum()
    }

    /// The subtasks that run on a worker under an assignment.
    #[must_use]
    pub fn tasks_on(&self, assignment: &[SlotAssignment], worker: Incarnation) -> BTreeSet<TaskKey> {
        let mut tasks = BTreeSet::new();
        for vertex in &self.vertices {
            let slots = assignment.iter().skip(vertex.first_slot as usize);
            let here = (0..vertex.parallelism)
                .zip(slots)
                .filter(|(_, slot)| slot.incarnation == worker);
            tasks.extend(here.map(|(subtask, _)| (vertex.id, subtask)));
        }
        tasks
    }

    /// A subtask as people name it.
    #[must_use]
    pub fn task_name(&self, task: TaskKey) -> String {
        match self.vertices.iter().find(|v| v.id == task.0) {
            Some(v) => format!("{} ({}/{})", v.name, task.1 + 1, v.parallelism),
            None => format!("vertex {} subtask {}", task.0, task.1),
        }
    }
}
