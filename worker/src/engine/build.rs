//! Builds an attempt's tasks on this worker: operators with their state (`chain`), and channels (`channels`). It opens
//! connectors, but only returns the inbound and outbound connections; the engine establishes them.

mod chain;
mod channels;
mod late_rows;
mod later;
mod turns;

use super::api::Deployment;
use super::debloating::{debloating, is_batch};
use super::ended_inputs::InputEnds;
use super::error::EngineError;
use super::events::EventQueue;
use super::rejections::TaskRejections;
use super::restore::VertexState;
use super::task::{StreamTask, TaskInput, TaskParts};
use super::watermark_alignment::alignment_groups;
use super::watermark_demand::WatermarkDemand;
use crate::exchange::{InboundChannels, Peer, PeerConnection};
use crate::flow::cell::{JobRowShare, TaskCell, TaskId};
use crate::flow::channel::Credit;
use crate::flow::debloat::Debloating;
use crate::flow::inbox::Inbox;
use crate::flow::waker::Waker;
use crate::memory::AttemptMemory;
use crate::operators::{
    AlignmentGroups, Chain, ChainNode, NO_WATERMARK, RetractionGuard, SubtaskFunctions, operator_label,
};
use crate::state::StateBackend;
use crate::state::retained::RetainedState;
use crate::state::spill::SpillStoreFactory;
use crate::state::table::ChunkSizes;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::config::options::{HEARTBEAT_TIMEOUT, WATERMARK_INTERVAL};
use holdfast_common::{CheckpointId, Incarnation, VertexId};
use holdfast_dataflow::compatibility::{OperatorMapping, StateHistory};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::expr::{CurrentWatermark, InlineFunctions, RuntimeContext};
use holdfast_dataflow::graph::{Edge, Partitioning, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::warnings::Warnings;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What building needs besides the deployment.
pub struct BuildEnvironment {
    pub incarnation: Incarnation,
    pub registry: Arc<dyn ConnectorRegistry>,
    pub clock: SharedClock,
    /// The random source of `UUID()` and `RAND()`.
    pub random: SharedRandom,
    pub events: EventQueue,
    /// Temporary files of sinks.
    pub tmp_dir: PathBuf,
    /// Replaces the job's state backend in the test harness.
    pub spill_stores: Option<Arc<dyn SpillStoreFactory>>,
    /// Which values are stored in chunks or in pieces.
    pub chunk_sizes: ChunkSizes,
    /// State that earlier attempts have left here.
    pub retained: Arc<RetainedState>,
    /// Where the attempt's operators account their state.
    pub memory: Arc<AttemptMemory>,
    /// The waker of the thread that will run a slot of the job.
    pub wakers: BTreeMap<u32, Arc<Waker>>,
    /// Ends the attempt's links.
    pub stop: CancellationToken,
}

impl BuildEnvironment {
    fn runtime(&self) -> RuntimeContext {
        RuntimeContext {
            clock: self.clock.clone(),
            random: self.random.clone(),
            watermark: CurrentWatermark::default(),
            functions: None,
        }
    }
}

/// An attempt's tasks here, not yet connected.
pub struct BuiltTasks {
    /// The tasks, with their slot.
    pub tasks: Vec<(u32, StreamTask)>,
    /// Links that peers will dial.
    pub inbound: InboundChannels,
    /// Links to dial.
    pub outbound: Vec<(Peer, Arc<PeerConnection>)>,
    /// The groups in which its sources align their watermarks.
    pub alignment: AlignmentGroups,
}

/// The state that one operator restores.
#[derive(Default)]
struct InheritedState<'a> {
    /// `None` if it starts empty.
    state: Option<VertexState<'a>>,
    /// `from` is its uid in the checkpoint.
    edit: Arc<OperatorMapping>,
    history: Arc<StateHistory>,
}

struct TaskBuilder<'a> {
    deployment: &'a Deployment,
    env: &'a BuildEnvironment,
    backend: StateBackend,
    cells: BTreeMap<(VertexId, u32), Arc<TaskCell>>,
    inbound: InboundChannels,
    outbound: BTreeMap<Incarnation, (Peer, Arc<PeerConnection>)>,
    /// Channels within this process, by channel id.
    local: BTreeMap<u32, (Arc<Inbox>, Arc<Credit>)>,
    /// First channel id of every edge.
    first_channel: BTreeMap<u32, u32>,
    /// [`holdfast_dataflow::graph::JobGraph::marker_edges`].
    marker_edges: BTreeSet<u32>,
    /// Whether the tasks tell the sinks when the attempt's replay ends.
    tracks_replay: bool,
    watermark_demand: WatermarkDemand,
    late_row_plan: late_rows::LateRowPlan,
    /// Silence after which a peer is gone.
    heartbeat_timeout: Duration,
    debloating: Option<Debloating>,
    alignment: AlignmentGroups,
    /// [`holdfast_dataflow::graph::JobGraph::tracks_exhaustion`].
    tracks_exhaustion: bool,
    awaited: Vec<turns::AwaitedInput>,
}

/// Builds all tasks of the deployment's slots here.
///
/// # Errors
/// If the deployment contradicts itself, a connector cannot be opened or state does not fit.
pub fn build(deployment: &Deployment, env: &BuildEnvironment) -> Result<BuiltTasks, EngineError> {
    check(deployment, env)?;
    let mut builder = TaskBuilder {
        deployment,
        env,
        backend: StateBackend {
            is_batch: is_batch(deployment, &*env.registry)?,
            ..StateBackend::of(&deployment.settings, deployment.graph.max_parallelism)
                .map_err(EngineError::Backend)?
        },
        cells: BTreeMap::new(),
        alignment: alignment_groups(deployment, &env.events),
        inbound: BTreeMap::new(),
        outbound: BTreeMap::new(),
        local: BTreeMap::new(),
        first_channel: channels::number_channels(deployment)?,
        marker_edges: deployment.graph.marker_edges(),
        tracks_replay: deployment.graph.has_constrained_sink(),
        tracks_exhaustion: deployment.graph.tracks_exhaustion(),
        awaited: Vec::new(),
        late_row_plan: late_rows::LateRowPlan::of(&deployment.graph),
        watermark_demand: WatermarkDemand::of(
            &deployment.graph,
            deployment.settings.get(&WATERMARK_INTERVAL)?,
        ),
        debloating: debloating(deployment, &*env.registry)?,
        heartbeat_timeout: deployment.settings.get(&HEARTBEAT_TIMEOUT)?,
    };
    builder.backend.spill_stores = env.spill_stores.clone().or(builder.backend.spill_stores);
    builder.backend.chunk_sizes = env.chunk_sizes;
    if deployment.feature_level < holdfast_common::features::ROW_LOG {
        builder.backend.chunk_sizes.logged_row_bytes_min = usize::MAX;
    }
    builder.make_cells();
    builder.awaited = builder.awaited_inputs()?;
    let mut tasks = Vec::new();
    for vertex in &deployment.graph.vertices {
        for subtask in vertex.subtasks_in(&deployment.my_slots) {
            if env.stop.is_cancelled() {
                // Otherwise this attempt's state would still take memory when the next attempt restores.
                return Err(EngineError::Cancelled);
            }
            tasks.push((vertex.slot_of(subtask), builder.task(vertex, subtask)?));
        }
    }
    env.retained.deployed(deployment.job, deployment.attempt);
    Ok(BuiltTasks {
        tasks,
        alignment: builder.alignment,
        inbound: builder.inbound,
        outbound: builder.outbound.into_values().collect(),
    })
}

fn check(deployment: &Deployment, env: &BuildEnvironment) -> Result<(), EngineError> {
    let invalid = |what: String| {
        Err(EngineError::Invalid(format!(
            "job {} attempt {}: {what}",
            deployment.job, deployment.attempt
        )))
    };
    let widest = deployment
        .graph
        .vertices
        .iter()
        .map(|v| v.first_slot + v.parallelism)
        .max()
        .unwrap_or(0);
    if widest == 0 || deployment.slots.len() < widest as usize {
        return invalid(format!(
            "{} slots for a parallelism of {widest}",
            deployment.slots.len()
        ));
    }
    for (i, location) in deployment.slots.iter().enumerate() {
        if deployment.my_slots.contains(&(i as u32)) != (location.incarnation == env.incarnation) {
            return invalid(format!("the owner of slot {i} does not match the list of slots"));
        }
    }
    if deployment.my_slots.is_empty()
        || deployment
            .my_slots
            .iter()
            .any(|s| *s as usize >= deployment.slots.len())
    {
        return invalid(format!(
            "this worker's slots {:?} are not among {} slots",
            deployment.my_slots,
            deployment.slots.len()
        ));
    }
    for edge in &deployment.graph.edges {
        let (Some(from), Some(to)) = (
            deployment.graph.vertex(edge.from),
            deployment.graph.vertex(edge.to),
        ) else {
            return invalid(format!("edge {} refers to an unknown vertex", edge.id));
        };
        if edge.partitioning == Partitioning::Forward && from.parallelism != to.parallelism {
            return invalid(format!("forward edge {} between unequal parallelisms", edge.id));
        }
    }
    let most = deployment.graph.max_parallelism;
    match deployment.graph.vertices.iter().find(|v| v.parallelism > most) {
        Some(v) => invalid(format!(
            "the parallelism of vertex '{}' exceeds the max parallelism {most}",
            v.name
        )),
        None => Ok(()),
    }
}

impl TaskBuilder<'_> {
    fn make_cells(&mut self) {
        let now_ms = self.env.clock.now_ms();
        for vertex in &self.deployment.graph.vertices {
            for subtask in vertex.subtasks_in(&self.deployment.my_slots) {
                let id = TaskId {
                    job: self.deployment.job,
                    attempt: self.deployment.attempt,
                    vertex: vertex.id,
                    subtask,
                };
                let is_sink = self.deployment.graph.outputs(vertex.id).next().is_none();
                let waker = self.waker(vertex.id, subtask);
                let mut cell = TaskCell::new(id, vertex.chain.len(), is_sink, waker, now_ms);
                let accepted_losses = self.deployment.errors.accepted_losses.clone();
                cell.counters.warnings = Arc::new(Warnings::accepting(accepted_losses));
                let restore = self.deployment.restore.as_ref().filter(|_| subtask == 0);
                cell.counters.job_share = JobRowShare {
                    is_source: self.deployment.graph.inputs(vertex.id).next().is_none(),
                    is_sink,
                    restored: restore.and_then(|restore| restore.vertices.get(&vertex.id)?.job_rows),
                };
                for (node, meter) in vertex.chain.iter().zip(cell.meters.iter()) {
                    meter.report_state(self.env.memory.operator(&node.uid, subtask));
                }
                self.cells.insert((vertex.id, subtask), Arc::new(cell));
            }
        }
    }

    fn slot_of(&self, vertex: VertexId, subtask: u32) -> u32 {
        let vertex = self.deployment.graph.vertex(vertex);
        vertex.map_or(subtask, |vertex| vertex.slot_of(subtask))
    }

    fn waker(&self, vertex: VertexId, subtask: u32) -> Arc<Waker> {
        let slot = self.slot_of(vertex, subtask);
        self.env.wakers.get(&slot).cloned().unwrap_or_default()
    }

    fn cell(&self, vertex: VertexId, subtask: u32) -> Result<Arc<TaskCell>, EngineError> {
        self.cells.get(&(vertex, subtask)).cloned().ok_or_else(|| {
            EngineError::Invalid(format!(
                "subtask {vertex}/{subtask} is not deployed on this worker"
            ))
        })
    }

    /// The context of the expressions of one operator's subtask.
    fn runtime(&self, vertex: &Vertex, subtask: u32) -> Result<RuntimeContext, EngineError> {
        let cell = self.cell(vertex.id, subtask)?;
        let functions = self
            .deployment
            .functions
            .clone()
            .map(|runtime| -> Arc<dyn InlineFunctions> {
                Arc::new(SubtaskFunctions::new(
                    runtime,
                    subtask,
                    vertex.parallelism,
                    move || cell.is_cancelled(),
                ))
            });
        Ok(RuntimeContext {
            functions,
            ..self.env.runtime()
        })
    }

    fn task(&mut self, vertex: &Vertex, subtask: u32) -> Result<StreamTask, EngineError> {
        let cell = self.cell(vertex.id, subtask)?;
        let deployment = self.deployment;
        let state = deployment
            .restore
            .as_ref()
            .map(|r| VertexState::find(r, vertex))
            .transpose()?;
        let last = state.map_or(CheckpointId(0), |s| s.checkpoint);
        let watermark_ms = state.map_or(NO_WATERMARK, |s| s.watermark_ms(subtask, vertex.parallelism));
        let counted = state.iter().flat_map(|s| s.counted(subtask, vertex.parallelism));
        counted.for_each(|part| cell.counters.restore(part));
        let mut output = self.output(vertex, subtask, &cell)?;
        let context = |uid| self.sink_context(vertex, &cell, uid, Arc::default());
        let rejections = TaskRejections::new(
            deployment,
            vertex,
            &*self.env.registry,
            &self.runtime(vertex, subtask)?,
            &cell,
            context,
        )?;
        let source = vertex.chain.first().and_then(|node| match &node.spec {
            OperatorSpec::Source(spec) => Some((spec, node)),
            _ => None,
        });
        let guard = |node| RetractionGuard::of(node, deployment.job, &cell.counters.warnings);
        let head = match source {
            Some((spec, node)) => {
                let mut head = self
                    .source(vertex, spec, &node.uid, subtask, state, &rejections)
                    .map_err(|e| e.at_operator(&node.name))?
                    .with_retraction_guard(guard(node));
                if state.is_some_and(|state| state.has_ended) {
                    head.end();
                }
                TaskInput::Source(node.uid.clone(), Box::new(head))
            }
            None => TaskInput::Inputs(Box::new(self.gate(vertex, subtask, last, watermark_ms)?)),
        };
        let mut nodes = Vec::new();
        let mut first_history = None;
        for (node, inputs) in deployment
            .graph
            .operators(vertex)
            .skip(usize::from(source.is_some()))
        {
            let inherited = self
                .inherited(node, state)
                .map_err(|e| e.at_operator(&node.name))?;
            if node.spec.is_stateful() {
                let edges_to = |uids: &[String]| -> Vec<usize> {
                    let first_operator = |edge: &Edge| deployment.graph.vertex(edge.to)?.chain.first();
                    let edges = deployment.graph.outputs(vertex.id).enumerate();
                    let named = edges.filter(|(_, edge)| {
                        first_operator(edge).is_some_and(|next| uids.contains(&next.uid))
                    });
                    named.map(|(index, _)| index).collect()
                };
                output.set_backfill_edges(
                    edges_to(&inherited.edit.fills),
                    edges_to(&inherited.edit.retracts),
                );
                if let Some(later) = self.later_mapping(&node.uid) {
                    output.set_rewound_edges(edges_to(&Vec::from_iter(later.recipients.iter().cloned())));
                }
            }
            let (operator, watermark) = self
                .operator(vertex, node, &inputs, &cell, &inherited, &rejections)
                .map_err(|e| e.at_operator(&node.name))?;
            first_history.get_or_insert_with(|| StateHistory::clone(&inherited.history));
            nodes.push(ChainNode {
                uid: node.uid.clone(),
                label: operator_label(&node.name, &node.lines),
                operator,
                guard: guard(node),
                history: inherited.history.encode(),
                watermark,
                event_time: node.spec.semantics().event_time,
            });
        }
        // The sources that had ended at a restored checkpoint may have been drained.
        let announces = self.tracks_exhaustion
            && source.is_none_or(|(spec, _)| spec.bounded && !state.is_some_and(|state| state.has_ended));
        let history = first_history.filter(|_| source.is_none()).unwrap_or_default();
        Ok(StreamTask::new(TaskParts {
            ends: InputEnds::new(&deployment.graph, vertex, announces, history)
                .releasing(self.latches_of(vertex)),
            turn: self.turn_of(vertex),
            chain: Chain::new(nodes, cell.meters.clone()).pausing_if(!deployment.graph.is_muted()),
            cell,
            head,
            output,
            events: self.env.events.clone(),
            clock: self.env.clock.clone(),
            last,
            watermark_ms,
            source_label: source
                .map(|(_, node)| operator_label(&node.name, &node.lines))
                .unwrap_or_default(),
            rejections,
            is_dry_run: deployment.errors.is_dry_run,
            is_held: source.is_some_and(|(_, node)| self.holds_source(&node.uid)),
            debloating: self.debloating,
            is_replaying: self.tracks_replay,
            has_rounds: deployment.graph.has_upsert_deletes(),
        }))
    }
}
