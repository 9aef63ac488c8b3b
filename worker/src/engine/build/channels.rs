//! Builds a task's input and output channels: in memory within this process, and over a connection to other workers.

use super::TaskBuilder;
use crate::engine::api::Deployment;
use crate::engine::error::EngineError;
use crate::engine::input::{InputChannel, InputGate};
use crate::engine::output::{ChannelTarget, OutEdge, OutputChannel, TaskOutput};
use crate::engine::partition::RowPartitioner;
use crate::engine::watermark_demand::WatermarkDemand;
use crate::exchange::{ConnectionChannel, Peer, PeerConnection, RemoteOutput};
use crate::flow::cell::TaskCell;
use crate::flow::channel::{Credit, channel_bytes};
use crate::flow::inbox::Inbox;
use crate::flow::waker::Waker;
use crate::operators::Combiner;
use crate::operators::call_outcomes::EdgeOutcomes;
use holdfast_common::clock::millis;
use holdfast_common::config::options::{AGG_PHASE_STRATEGY, BUFFER_TIMEOUT};
use holdfast_common::{CheckpointId, VertexId};
use holdfast_dataflow::graph::{Edge, Partitioning, Vertex};
use holdfast_dataflow::rows::RowBatch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl TaskBuilder<'_> {
    fn outcomes(&self, edge: &Edge) -> EdgeOutcomes {
        EdgeOutcomes::of(&self.deployment.graph, edge, self.deployment.feature_level)
    }

    fn is_here(&self, vertex: VertexId, subtask: u32) -> bool {
        self.deployment.my_slots.contains(&self.slot_of(vertex, subtask))
    }

    fn peer(&self, vertex: VertexId, subtask: u32) -> Peer {
        let location = &self.deployment.slots[self.slot_of(vertex, subtask) as usize];
        Peer {
            incarnation: location.incarnation,
            addr: location.data_addr.clone(),
        }
    }

    fn channel_id(&self, edge: &Edge, from: u32, to: u32) -> u32 {
        let width = self.deployment.graph.vertex(edge.to).map_or(1, |v| v.parallelism);
        self.first_channel.get(&edge.id).copied().unwrap_or(0) + from * width + to
    }

    /// Senders of a subtask over an edge.
    fn senders(&self, edge: &Edge, subtask: u32) -> Vec<u32> {
        match edge.partitioning {
            Partitioning::Forward => vec![subtask],
            _ => (0..self
                .deployment
                .graph
                .vertex(edge.from)
                .map_or(0, |v| v.parallelism))
                .collect(),
        }
    }

    pub(super) fn gate(
        &mut self,
        vertex: &Vertex,
        subtask: u32,
        last: CheckpointId,
        watermark_ms: i64,
    ) -> Result<InputGate, EngineError> {
        let cell = self.cell(vertex.id, subtask)?;
        let edges: Vec<Edge> = self.deployment.graph.inputs(vertex.id).cloned().collect();
        let mut channels = Vec::new();
        for edge in &edges {
            for from in self.senders(edge, subtask) {
                let id = self.channel_id(edge, from, subtask);
                let inbox = if self.is_here(edge.from, from) {
                    self.local_channel(id, &cell, self.waker(edge.from, from)).0
                } else {
                    self.remote_inbox(id, self.peer(edge.from, from), &cell)
                };
                channels.push(InputChannel::of(inbox, &self.outcomes(edge).apply(edge)));
            }
        }
        let demand = self.watermark_demand.clone();
        Ok(InputGate::new(
            cell.queues.clone(),
            channels,
            last,
            watermark_ms,
            demand,
        ))
    }

    /// Both ends of a channel in this process, made by whichever end is built first.
    fn local_channel(
        &mut self,
        id: u32,
        receiver: &TaskCell,
        sender: Arc<Waker>,
    ) -> (Arc<Inbox>, Arc<Credit>) {
        self.local
            .entry(id)
            .or_insert_with(|| {
                let credit = Arc::new(Credit::new(sender));
                (
                    Arc::new(Inbox::new(receiver.queues.clone(), credit.clone())),
                    credit,
                )
            })
            .clone()
    }

    fn remote_inbox(&mut self, id: u32, peer: Peer, task: &Arc<TaskCell>) -> Arc<Inbox> {
        let (stop, heartbeat_timeout) = (&self.env.stop, self.heartbeat_timeout);
        let connection = self
            .inbound
            .entry(peer.incarnation)
            .or_insert_with(|| PeerConnection::new(peer.addr, heartbeat_timeout, stop.clone()));
        let inbox = Arc::new(Inbox::new(task.queues.clone(), connection.credit_return(id)));
        connection.add(
            id,
            ConnectionChannel::In {
                inbox: inbox.clone(),
                task: task.clone(),
            },
        );
        inbox
    }

    pub(super) fn output(
        &mut self,
        vertex: &Vertex,
        subtask: u32,
        cell: &Arc<TaskCell>,
    ) -> Result<TaskOutput, EngineError> {
        let edges: Vec<Edge> = self.deployment.graph.outputs(vertex.id).cloned().collect();
        let strategy = self.deployment.settings.get(&AGG_PHASE_STRATEGY)?;
        let mut out = Vec::new();
        for edge in &edges {
            let width = self.deployment.graph.vertex(edge.to).map_or(0, |v| v.parallelism);
            let window_bytes = channel_bytes(self.senders(edge, subtask).len());
            let (partitioner, receivers) = match &edge.partitioning {
                Partitioning::Forward => (RowPartitioner::single(), vec![subtask]),
                Partitioning::Rebalance => (
                    RowPartitioner::round_robin(width as usize, subtask as usize),
                    (0..width).collect(),
                ),
                Partitioning::Hash(columns) => (
                    RowPartitioner::hash(
                        columns.clone(),
                        self.deployment.graph.max_parallelism,
                        width as usize,
                        window_bytes,
                    ),
                    (0..width).collect(),
                ),
            };
            let outlets = receivers
                .into_iter()
                .map(|to| self.outlet(edge, subtask, to, cell))
                .map(|target| target.map(|target| OutputChannel::new(target, window_bytes)))
                .collect::<Result<Vec<_>, _>>()?;
            let outcomes = self.outcomes(edge);
            let packed = edge
                .changes
                .then(|| RowBatch::packed_schema(&outcomes.apply(edge).schema));
            let combiner = Combiner::for_edge(&self.deployment.graph, edge, &strategy);
            let sender = OutEdge::new(partitioner, outlets, packed).with_combiner(combiner);
            out.push(sender.with_outcomes(outcomes));
        }
        let linger = self.deployment.settings.get(&BUFFER_TIMEOUT)?;
        let linger_ms = millis(linger);
        let demand = match self.late_row_plan.is_carrier(vertex.id) {
            // Its sources have held back what no operator needs. What they send may be for the lateness of a row.
            true => WatermarkDemand::Continuous(Duration::ZERO),
            false => self.watermark_demand.clone(),
        };
        let mut output = TaskOutput::new(out, cell.clone(), linger_ms, demand);
        let marked = (0..edges.len()).filter(|index| self.marker_edges.contains(&edges[*index].id));
        output.set_marker_edges(marked.collect());
        Ok(output)
    }

    fn outlet(
        &mut self,
        edge: &Edge,
        from: u32,
        to: u32,
        sender: &Arc<TaskCell>,
    ) -> Result<ChannelTarget, EngineError> {
        let id = self.channel_id(edge, from, to);
        if self.is_here(edge.to, to) {
            let receiver = self.cell(edge.to, to)?;
            let (inbox, credit) = self.local_channel(id, &receiver, self.waker(edge.from, from));
            return Ok(ChannelTarget::Local(inbox, credit));
        }
        let peer = self.peer(edge.to, to);
        let (stop, heartbeat_timeout) = (&self.env.stop, self.heartbeat_timeout);
        let (_, connection) = self.outbound.entry(peer.incarnation).or_insert_with(|| {
            let connection = PeerConnection::new(peer.addr.clone(), heartbeat_timeout, stop.clone());
            (peer, connection)
        });
        let credit = Arc::new(Credit::new(sender.waker.clone()));
        connection.add(
            id,
            ConnectionChannel::Out {
                credit: credit.clone(),
                task: sender.clone(),
            },
        );
        Ok(ChannelTarget::Remote(RemoteOutput::new(
            connection.clone(),
            id,
            credit,
        )))
    }
}

/// Every worker numbers the channels of the graph alike: edge by edge, sender by sender.
pub(super) fn number_channels(deployment: &Deployment) -> Result<BTreeMap<u32, u32>, EngineError> {
    let mut next = 0u32;
    let mut first = BTreeMap::new();
    for edge in &deployment.graph.edges {
        first.insert(edge.id, next);
        let width = |v: VertexId| deployment.graph.vertex(v).map_or(0, |v| v.parallelism);
        next = width(edge.from)
            .checked_mul(width(edge.to))
            .and_then(|n| next.checked_add(n))
            .ok_or_else(|| EngineError::Invalid("too many channels".to_owned()))?;
    }
    Ok(first)
}
