//! Connects the sources of a batch job with the joins that they wait for ([`crate::engine::read_order`]).

use super::TaskBuilder;
use crate::engine::debloating::is_batch;
use crate::engine::error::EngineError;
use crate::engine::read_order::{InputLatch, SourceTurn, waiting_sources};
use holdfast_common::VertexId;
use holdfast_dataflow::graph::Vertex;
use holdfast_dataflow::operator::OperatorSpec;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An input of a join, and the sources that wait for its end.
pub(super) struct AwaitedInput {
    vertex: VertexId,
    input: usize,
    sources: BTreeSet<VertexId>,
    latch: Arc<InputLatch>,
}

impl TaskBuilder<'_> {
    /// Asks the job's sources for their sizes, if a join can make use of an order.
    pub(super) fn awaited_inputs(&self) -> Result<Vec<AwaitedInput>, EngineError> {
        let (graph, registry) = (&*self.deployment.graph, &*self.env.registry);
        let closes = |vertex: &Vertex| !graph.closing_inputs(vertex).is_empty();
        if !is_batch(self.deployment, registry)? || !graph.vertices.iter().any(closes) {
            return Ok(Vec::new());
        }
        // A table that cannot be opened fails the task that reads it.
        let size_of = |vertex: &Vertex| match &vertex.chain.first()?.spec {
            OperatorSpec::Source(spec) => Some((vertex.id, registry.source(&spec.table).ok()?.size_bytes()?)),
            _ => None,
        };
        let sizes = graph.vertices.iter().filter_map(size_of).collect();
        let awaited = waiting_sources(graph, &sizes)
            .into_iter()
            .map(|((vertex, input), sources)| {
                let subtasks = self.cells.keys().filter(|(of, _)| *of == vertex).count();
                let wakers = self.env.wakers.values().cloned().collect();
                AwaitedInput {
                    vertex,
                    input,
                    sources,
                    latch: Arc::new(InputLatch::new(subtasks, wakers)),
                }
            });
        Ok(awaited.collect())
    }

    /// The latches that a subtask of a vertex counts down, with their inputs.
    pub(super) fn latches_of(&self, vertex: &Vertex) -> Vec<(usize, Arc<InputLatch>)> {
        let own = self.awaited.iter().filter(|awaited| awaited.vertex == vertex.id);
        own.map(|awaited| (awaited.input, awaited.latch.clone()))
            .collect()
    }

    pub(super) fn turn_of(&self, vertex: &Vertex) -> SourceTurn {
        let awaited = self
            .awaited
            .iter()
            .filter(|awaited| awaited.sources.contains(&vertex.id));
        let latches: Vec<_> = awaited.map(|awaited| awaited.latch.clone()).collect();
        match latches.is_empty() {
            true => SourceTurn::default(),
            false => SourceTurn::new(latches, self.cells.values().cloned().collect()),
        }
    }
}
