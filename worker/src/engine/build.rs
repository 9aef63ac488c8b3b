//! Builds an attempt's tasks on this worker: operators with their state, channels with their ends. Opens connectors but
//! makes no connections; the links that must be dialled and those that will be are handed back. Must not know threads.

use super::api::Deployment;
use super::debloating::debloating;
use super::error::EngineError;
use super::events::EventQueue;
use super::input::{InputChannel, InputGate};
use super::output::{ChannelTarget, OutEdge, OutputChannel, TaskOutput};
use super::partition::RowPartitioner;
use super::rejections::{DiscardingWriter, TaskRejections, is_discarded};
use super::restore::VertexState;
use super::task::{StreamTask, TaskInput, TaskParts};
use crate::exchange::{InboundChannels, LinkChannel, Peer, PeerConnection, RemoteOutlet};
use crate::flow::cell::{TaskCell, TaskId};
use crate::flow::channel::{Credit, Inbox};
use crate::flow::debloat::Debloating;
use crate::flow::waker::Waker;
use crate::memory::AttemptMemory;
use crate::operators::{
    self, Chain, ChainNode, NO_WATERMARK, Operator, OperatorContext, SinkOperator, SourceHead, SourceTiming,
    WindowEnds, operator_label,
};
use crate::state::retained::{RetainedState, StateOwner};
use crate::state::spill::SpillStoreFactory;
use crate::state::{RestoredState, StateBackend, StateError};
use arrow::datatypes::SchemaRef;
use holdfast_common::clock::{SharedClock, SharedRandom};
use holdfast_common::config::options::{BUFFER_TIMEOUT, HEARTBEAT_TIMEOUT, IDLE_TIMEOUT, WATERMARK_INTERVAL};
use holdfast_common::inject::{self, bugs};
use holdfast_common::keygroup::range_of;
use holdfast_common::{CheckpointId, Incarnation, VertexId};
use holdfast_dataflow::compatibility::{OperatorMapping, StateHistory};
use holdfast_dataflow::connector::{ConnectorRegistry, SinkContext, SourceContext, SplitState};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::{Edge, OperatorNode, Partitioning, Vertex};
use holdfast_dataflow::operator::{OperatorSpec, SourceSpec};
use holdfast_dataflow::rejection::Rejections;
use holdfast_dataflow::rows::RowBatch;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What building needs besides the deployment.
pub struct BuildEnvironment {
    /// This process.
    pub incarnation: Incarnation,
    /// Connectors.
    pub registry: Arc<dyn ConnectorRegistry>,
    /// Stamps.
    pub clock: SharedClock,
    /// What `UUID()` and `RAND()` draw from.
    pub random: SharedRandom,
    /// Where events go.
    pub events: EventQueue,
    /// Temporary files of sinks.
    pub tmp_dir: PathBuf,
    /// Stand in for the backend that a job names, in rehearsals.
    pub disks: Option<Arc<dyn SpillStoreFactory>>,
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
    fn world(&self) -> RuntimeContext {
        RuntimeContext {
            clock: self.clock.clone(),
            random: self.random.clone(),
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
}

/// What one operator goes on from.
#[derive(Default)]
struct InheritedState<'a> {
    /// `None` if it starts empty.
    state: Option<VertexState<'a>>,
    /// `from` is its uid in the checkpoint.
    edit: Arc<OperatorMapping>,
    history: Arc<StateHistory>,
}

struct TaskBuilder<'a> {
    d: &'a Deployment,
    site: &'a BuildEnvironment,
    backend: StateBackend,
    cells: BTreeMap<(VertexId, u32), Arc<TaskCell>>,
    inbound: InboundChannels,
    outbound: BTreeMap<Incarnation, (Peer, Arc<PeerConnection>)>,
    /// Channels within this process, by channel id.
    local: BTreeMap<u32, (Arc<Inbox>, Arc<Credit>)>,
    /// First channel id of every edge.
    first_channel: BTreeMap<u32, u32>,
    /// Silence after which a peer is gone.
    silence: Duration,
    debloating: Option<Debloating>,
}

/// Builds all tasks of the deployment's slots here.
///
/// # Errors
/// If the deployment contradicts itself, a connector cannot be opened or state does not fit.
pub fn build(d: &Deployment, site: &BuildEnvironment) -> Result<BuiltTasks, EngineError> {
    check(d, site)?;
    let mut builder = TaskBuilder {
        d,
        site,
        backend: StateBackend::of(&d.settings, d.graph.max_parallelism).map_err(EngineError::Backend)?,
        cells: BTreeMap::new(),
        inbound: BTreeMap::new(),
        outbound: BTreeMap::new(),
        local: BTreeMap::new(),
        first_channel: number_channels(d)?,
        debloating: debloating(d, &*site.registry)?,
        silence: d.settings.get(&HEARTBEAT_TIMEOUT)?,
    };
    builder.backend.disks = site.disks.clone().or(builder.backend.disks);
    builder.make_cells();
    let mut tasks = Vec::new();
    for vertex in &d.graph.vertices {
        for &slot in d.my_slots.iter().filter(|s| **s < vertex.parallelism) {
            if site.stop.is_cancelled() {
                // The next attempt's state would have to find room beside this one's.
                return Err(EngineError::Cancelled);
            }
            tasks.push((slot, builder.task(vertex, slot)?));
        }
    }
    site.retained.deployed(d.job, d.attempt);
    Ok(BuiltTasks {
        tasks,
        inbound: builder.inbound,
        outbound: builder.outbound.into_values().collect(),
    })
}

fn check(d: &Deployment, site: &BuildEnvironment) -> Result<(), EngineError> {
    let invalid = |what: String| {
        Err(EngineError::Invalid(format!(
            "job {} attempt {}: {what}",
            d.job, d.attempt
        )))
    };
    let widest = d.graph.vertices.iter().map(|v| v.parallelism).max().unwrap_or(0);
    if widest == 0 || d.slots.len() < widest as usize {
        return invalid(format!("{} slots for a parallelism of {widest}", d.slots.len()));
    }
    for (i, place) in d.slots.iter().enumerate() {
        if d.my_slots.contains(&(i as u32)) != (place.incarnation == site.incarnation) {
            return invalid(format!("slot {i} is not where the list of slots says"));
        }
    }
    if d.my_slots.is_empty() || d.my_slots.iter().any(|s| *s as usize >= d.slots.len()) {
        return invalid(format!(
            "my slots {:?} are not among {} slots",
            d.my_slots,
            d.slots.len()
        ));
    }
    for edge in &d.graph.edges {
        let (Some(from), Some(to)) = (d.graph.vertex(edge.from), d.graph.vertex(edge.to)) else {
            return invalid(format!("edge {} has no end", edge.id));
        };
        if edge.partitioning == Partitioning::Forward && from.parallelism != to.parallelism {
            return invalid(format!("forward edge {} between unequal parallelisms", edge.id));
        }
    }
    let most = d.graph.max_parallelism;
    match d.graph.vertices.iter().find(|v| v.parallelism > most) {
        Some(v) => invalid(format!("vertex '{}' is wider than {most} key groups", v.name)),
        None => Ok(()),
    }
}

/// Every worker numbers the channels of the graph alike: edge by edge, sender by sender.
fn number_channels(d: &Deployment) -> Result<BTreeMap<u32, u32>, EngineError> {
    let mut next = 0u32;
    let mut first = BTreeMap::new();
    for edge in &d.graph.edges {
        first.insert(edge.id, next);
        let width = |v: VertexId| d.graph.vertex(v).map_or(0, |v| v.parallelism);
        next = width(edge.from)
            .checked_mul(width(edge.to))
            .and_then(|n| next.checked_add(n))
            .ok_or_else(|| EngineError::Invalid("too many channels".to_owned()))?;
    }
    Ok(first)
}

impl TaskBuilder<'_> {
    fn make_cells(&mut self) {
        let now_ms = self.site.clock.now_ms();
        for vertex in &self.d.graph.vertices {
            for &subtask in self.d.my_slots.iter().filter(|s| **s < vertex.parallelism) {
                let id = TaskId {
                    job: self.d.job,
                    attempt: self.d.attempt,
                    vertex: vertex.id,
                    subtask,
                };
                let is_sink = self.d.graph.outputs(vertex.id).next().is_none();
                let cell = TaskCell::new(id, vertex.chain.len(), is_sink, self.waker(subtask), now_ms);
                for (node, meter) in vertex.chain.iter().zip(cell.meters.iter()) {
                    meter.report_state(self.site.memory.operator(&node.uid, subtask));
                }
                self.cells.insert((vertex.id, subtask), Arc::new(cell));
            }
        }
    }

    fn waker(&self, slot: u32) -> Arc<Waker> {
        self.site.wakers.get(&slot).cloned().unwrap_or_default()
    }

    fn cell(&self, vertex: VertexId, subtask: u32) -> Result<Arc<TaskCell>, EngineError> {
        self.cells
            .get(&(vertex, subtask))
            .cloned()
            .ok_or_else(|| EngineError::Invalid(format!("subtask {vertex}/{subtask} is not here")))
    }

    fn is_here(&self, slot: u32) -> bool {
        self.d.my_slots.contains(&slot)
    }

    fn peer(&self, slot: u32) -> Peer {
        let place = &self.d.slots[slot as usize];
        Peer {
            incarnation: place.incarnation,
            addr: place.data_addr.clone(),
        }
    }

    fn channel_id(&self, edge: &Edge, from: u32, to: u32) -> u32 {
        let width = self.d.graph.vertex(edge.to).map_or(1, |v| v.parallelism);
        self.first_channel.get(&edge.id).copied().unwrap_or(0) + from * width + to
    }

    fn task(&mut self, vertex: &Vertex, subtask: u32) -> Result<StreamTask, EngineError> {
        let cell = self.cell(vertex.id, subtask)?;
        let d = self.d;
        let state = d
            .restore
            .as_ref()
            .map(|r| VertexState::find(r, vertex))
            .transpose()?;
        let last = state.map_or(CheckpointId(0), |s| s.checkpoint);
        let watermark_ms = state.map_or(NO_WATERMARK, |s| s.watermark_ms(subtask, vertex.parallelism));
        let counted = state.iter().flat_map(|s| s.counted(subtask, vertex.parallelism));
        counted.for_each(|part| cell.counters.go_on(part));
        let mut output = self.output(vertex, subtask, &cell)?;
        let context = |uid| self.sink_context(vertex, &cell, uid, Arc::default());
        let rejections = TaskRejections::new(
            d,
            vertex,
            &*self.site.registry,
            &self.site.world(),
            &cell,
            context,
        )?;
        let source = vertex.chain.first().and_then(|node| match &node.spec {
            OperatorSpec::Source(spec) => Some((spec, node)),
            _ => None,
        });
        let head = match source {
            Some((spec, node)) => {
                let head = self
                    .source(vertex, spec, &node.uid, subtask, state, &rejections.of_source)
                    .map_err(|e| e.at_operator(&node.name))?;
                TaskInput::Source(node.uid.clone(), Box::new(head))
            }
            None => TaskInput::Inputs(InputGate::new(self.inputs(vertex, subtask)?, last, watermark_ms)),
        };
        let mut nodes = Vec::new();
        for (node, inputs) in d.graph.operators(vertex).skip(usize::from(source.is_some())) {
            let inheritance = self
                .inheritance(node, state)
                .map_err(|e| e.at_operator(&node.name))?;
            if !inheritance.edit.fills.is_empty() {
                let first_operator = |edge: &Edge| d.graph.vertex(edge.to)?.chain.first();
                let is_filled = |edge| {
                    first_operator(edge).is_some_and(|next| inheritance.edit.fills.contains(&next.uid))
                };
                output.begin_fill(d.graph.outputs(vertex.id).map(is_filled).collect());
            }
            let operator = self
                .operator(vertex, node, &inputs, &cell, &inheritance, &rejections.of_sink)
                .map_err(|e| e.at_operator(&node.name))?;
            nodes.push(ChainNode {
                uid: node.uid.clone(),
                label: operator_label(&node.name, &node.lines),
                operator,
                history: inheritance.history.encode(),
            });
        }
        Ok(StreamTask::new(TaskParts {
            chain: Chain::new(nodes, cell.meters.clone()),
            cell,
            head,
            output,
            events: self.site.events.clone(),
            clock: self.site.clock.clone(),
            last,
            watermark_ms,
            source_label: source
                .map(|(_, node)| operator_label(&node.name, &node.lines))
                .unwrap_or_default(),
            rejections,
            is_dry_run: d.errors.is_dry_run,
            debloating: self.debloating,
            has_rounds: d.feature_level >= holdfast_common::features::ROUNDS && d.graph.has_upsert_deletes(),
        }))
    }

    fn inheritance<'s>(
        &self,
        node: &'s OperatorNode,
        state: Option<VertexState<'s>>,
    ) -> Result<InheritedState<'s>, EngineError> {
        let edit = match self
            .d
            .restore
            .as_ref()
            .and_then(|restore| restore.mapping.as_ref())
        {
            Some(mapping) => mapping.operators.get(&node.uid).cloned().unwrap_or_default(),
            None => OperatorMapping {
                from: Some(node.uid.clone()),
                ..OperatorMapping::default()
            },
        };
        let Some(state) = state.filter(|_| node.spec.is_stateful() && edit.from.is_some()) else {
            return Ok(InheritedState::default());
        };
        Ok(InheritedState {
            state: Some(state),
            history: Arc::new(state.history(&node.uid, &edit)?),
            edit: Arc::new(edit),
        })
    }

    fn source(
        &self,
        vertex: &Vertex,
        spec: &SourceSpec,
        uid: &str,
        subtask: u32,
        state: Option<VertexState<'_>>,
        rejections: &Arc<Rejections>,
    ) -> Result<SourceHead, EngineError> {
        let splits = state.map(|s| s.splits(uid)).unwrap_or_default();
        let cell = self.cell(vertex.id, subtask)?;
        let counters = &cell.counters;
        let context = SourceContext {
            job: self.d.job,
            subtask,
            parallelism: vertex.parallelism,
            clock: self.site.clock.clone(),
            bad_records: counters.bad.clone(),
            warnings: counters.notes.clone(),
            wake: cell.wake(),
            feature_level: self.d.feature_level,
            rejections: Arc::clone(rejections),
        };
        let restored = splits
            .iter()
            .map(|s| SplitState {
                split_id: s.split_id.clone(),
                position: s.position.to_vec(),
                finished: s.finished,
            })
            .collect();
        let source = self.site.registry.source(&spec.table)?;
        let reader = source.reader(context, restored)?;
        if let Some((start, operator)) = reader.continued_from().zip(self.d.graph.stateful_from(vertex)) {
            let what = "source subtasks that continue from an earlier job's offsets with empty state";
            counters.notes.report(what, 1, || {
                format!(
                    "'{}' has not seen the earlier rows, whose state `holdfast update` would keep: {start}",
                    operator.name
                )
            });
        }
        let setting = |option| self.d.settings.get(option);
        let timing = SourceTiming {
            watermark_interval: source
                .watermark_interval()
                .unwrap_or(setting(&WATERMARK_INTERVAL)?),
            idle_timeout: source.idle_timeout().unwrap_or(setting(&IDLE_TIMEOUT)?),
            window_ends: WindowEnds::of(&self.d.graph),
        };
        SourceHead::new(spec, reader, &splits, timing, self.site.clock.now_ms())
            .map(|head| head.with_runtime_context(&self.site.world()))
            .map(|head| head.reporting_to(counters.event_time.clone()))
            .map_err(EngineError::Build)
    }

    fn sink_context(
        &self,
        vertex: &Vertex,
        cell: &TaskCell,
        uid: String,
        rejections: Arc<Rejections>,
    ) -> SinkContext {
        SinkContext {
            job: self.d.job,
            attempt: self.d.attempt,
            uid,
            subtask: cell.id.subtask,
            parallelism: vertex.parallelism,
            clock: self.site.clock.clone(),
            tmp_dir: self.site.tmp_dir.clone(),
            wake: cell.wake(),
            warnings: cell.counters.notes.clone(),
            feature_level: self.d.feature_level,
            rejections,
        }
    }

    fn operator(
        &self,
        vertex: &Vertex,
        node: &OperatorNode,
        inputs: &[SchemaRef],
        cell: &TaskCell,
        inheritance: &InheritedState<'_>,
        rejections: &Arc<Rejections>,
    ) -> Result<Box<dyn Operator>, EngineError> {
        if let OperatorSpec::Sink(table) = &node.spec {
            let sink = self.site.registry.sink(table)?;
            if is_discarded(self.d, sink.as_ref()) {
                return Ok(Box::new(SinkOperator::new(
                    Box::new(DiscardingWriter),
                    false,
                    Arc::default(),
                )));
            }
        }
        let (subtask, groups) = (cell.id.subtask, self.d.graph.max_parallelism);
        let range = range_of(subtask, groups, vertex.parallelism);
        let memory = self.site.memory.operator(&node.uid, subtask).unwrap_or_default();
        let backend = StateBackend {
            owner: StateOwner {
                job: self.d.job,
                attempt: self.d.attempt,
                uid: node.uid.clone(),
                groups: range.clone(),
                restored: inheritance
                    .state
                    .map(|state| state.checkpoint)
                    .zip(inheritance.edit.from.clone()),
            },
            history: inheritance.history.clone(),
            edit: inheritance.edit.clone(),
            checkpoints: cell.checkpoints.clone(),
            retained: Some(self.site.retained.clone()),
            memory_bytes: memory.gauge(),
            memory,
            ..self.backend.clone()
        };
        let setting = OperatorContext {
            inputs,
            output: &node.schema,
            retractions: &node.retractions,
            backend: &backend,
            world: self.site.world(),
            registry: &*self.site.registry,
            subtask: self.sink_context(vertex, cell, node.uid.clone(), Arc::clone(rejections)),
            label: operator_label(&node.name, &node.lines),
            written: cell.counters.records_out.clone(),
            notes: cell.counters.notes.clone(),
        };
        let mut operator = operators::build(&node.spec, setting)?;
        if let Some(state) = inheritance.state {
            let is_rescaled = state.parallelism() != vertex.parallelism;
            let read =
                range.start..range.end - u32::from(is_rescaled && inject::bug(bugs::RESCALE_LOSES_KEY_GROUP));
            let check_cancelled = || match self.site.stop.is_cancelled() {
                true => Err(StateError::Cancelled),
                false => Ok(()),
            };
            let mut mine = state
                .keyed(&node.uid, read.clone())
                .map(|piece| check_cancelled().and(piece));
            let restored = RestoredState {
                checkpoint: state.checkpoint,
                stored: state.stored_table(&node.uid, &read)?,
                check_cancelled: &check_cancelled,
                keyed: &mut mine,
                groups: range.clone(),
                watermark_ms: state.watermark_ms(subtask, vertex.parallelism),
                reached: state.reached(&node.uid, &range, groups)?,
            };
            operator.restore(restored).map_err(EngineError::Restore)?;
        }
        Ok(operator)
    }

    /// Senders of a subtask over an edge.
    fn senders(&self, edge: &Edge, subtask: u32) -> Vec<u32> {
        match edge.partitioning {
            Partitioning::Forward => vec![subtask],
            _ => (0..self.d.graph.vertex(edge.from).map_or(0, |v| v.parallelism)).collect(),
        }
    }

    fn inputs(&mut self, vertex: &Vertex, subtask: u32) -> Result<Vec<InputChannel>, EngineError> {
        let cell = self.cell(vertex.id, subtask)?;
        let edges: Vec<Edge> = self.d.graph.inputs(vertex.id).cloned().collect();
        let mut channels = Vec::new();
        for edge in &edges {
            for from in self.senders(edge, subtask) {
                let id = self.channel_id(edge, from, subtask);
                let inbox = if self.is_here(from) {
                    self.local_channel(id, &cell, from).0
                } else {
                    self.remote_inbox(id, from, &cell)
                };
                channels.push(InputChannel::of(inbox, edge));
            }
        }
        Ok(channels)
    }

    /// Both ends of a channel in this process, made by whichever end is built first.
    fn local_channel(&mut self, id: u32, receiver: &TaskCell, sender_slot: u32) -> (Arc<Inbox>, Arc<Credit>) {
        let sender = self.waker(sender_slot);
        self.local
            .entry(id)
            .or_insert_with(|| {
                let credit = Arc::new(Credit::new(sender));
                (
                    Arc::new(Inbox::new(receiver.waker.clone(), credit.clone())),
                    credit,
                )
            })
            .clone()
    }

    fn remote_inbox(&mut self, id: u32, from: u32, task: &Arc<TaskCell>) -> Arc<Inbox> {
        let peer = self.peer(from);
        let (stop, silence) = (&self.site.stop, self.silence);
        let link = self
            .inbound
            .entry(peer.incarnation)
            .or_insert_with(|| PeerConnection::new(peer.addr, silence, stop.clone()));
        let inbox = Arc::new(Inbox::new(task.waker.clone(), link.credit_return(id)));
        link.add(
            id,
            LinkChannel::In {
                inbox: inbox.clone(),
                task: task.clone(),
            },
        );
        inbox
    }

    fn output(
        &mut self,
        vertex: &Vertex,
        subtask: u32,
        cell: &Arc<TaskCell>,
    ) -> Result<TaskOutput, EngineError> {
        let edges: Vec<Edge> = self.d.graph.outputs(vertex.id).cloned().collect();
        let mut out = Vec::new();
        for edge in &edges {
            let width = self.d.graph.vertex(edge.to).map_or(0, |v| v.parallelism);
            let (partitioner, receivers) = match &edge.partitioning {
                Partitioning::Forward => (RowPartitioner::single(), vec![subtask]),
                Partitioning::Rebalance => (
                    RowPartitioner::turns(width as usize, subtask as usize),
                    (0..width).collect(),
                ),
                Partitioning::Hash(columns) => (
                    RowPartitioner::hash(columns.clone(), self.d.graph.max_parallelism, width as usize),
                    (0..width).collect(),
                ),
            };
            let outlets = receivers
                .into_iter()
                .map(|to| self.outlet(edge, subtask, to, cell).map(OutputChannel::new))
                .collect::<Result<Vec<_>, _>>()?;
            let packed = edge.changes.then(|| RowBatch::packed_schema(&edge.schema));
            out.push(OutEdge::new(partitioner, outlets, packed));
        }
        let linger = self.d.settings.get(&BUFFER_TIMEOUT)?;
        let linger_ms = u64::try_from(linger.as_millis()).unwrap_or(u64::MAX);
        Ok(TaskOutput::new(out, cell.clone(), linger_ms))
    }

    fn outlet(
        &mut self,
        edge: &Edge,
        from: u32,
        to: u32,
        sender: &Arc<TaskCell>,
    ) -> Result<ChannelTarget, EngineError> {
        let id = self.channel_id(edge, from, to);
        if self.is_here(to) {
            let receiver = self.cell(edge.to, to)?;
            let (inbox, credit) = self.local_channel(id, &receiver, from);
            return Ok(ChannelTarget::Local(inbox, credit));
        }
        let peer = self.peer(to);
        let (stop, silence) = (&self.site.stop, self.silence);
        let (_, link) = self.outbound.entry(peer.incarnation).or_insert_with(|| {
            let link = PeerConnection::new(peer.addr.clone(), silence, stop.clone());
            (peer, link)
        });
        let credit = Arc::new(Credit::new(sender.waker.clone()));
        link.add(
            id,
            LinkChannel::Out {
                credit: credit.clone(),
                task: sender.clone(),
            },
        );
        Ok(ChannelTarget::Remote(RemoteOutlet::new(link.clone(), id, credit)))
    }
}
