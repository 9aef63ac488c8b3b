//! Connects the operators that drop late rows with their task's counter, their late-rows table and their sources.

use crate::engine::rejections::TaskRejections;
use crate::flow::cell::TaskCell;
use crate::operators::{KnownLateness, LateRowTargets, operator_label};
use holdfast_common::VertexId;
use holdfast_dataflow::graph::{JobGraph, OperatorNode};
use holdfast_dataflow::late_rows::reference_delay_ms;
use std::collections::{BTreeMap, BTreeSet};

/// What an attempt's tasks on one worker share for their late rows.
pub(super) struct LateRowPlan {
    /// By the vertices of the sources whose late rows are dropped.
    known: BTreeMap<VertexId, KnownLateness>,
    /// By the vertices that drop late rows: their reference delay, and what is known of their sources.
    droppers: BTreeMap<VertexId, (u64, Vec<KnownLateness>)>,
    carriers: BTreeSet<VertexId>,
}

impl LateRowPlan {
    pub(super) fn of(graph: &JobGraph) -> Self {
        let mut known: BTreeMap<VertexId, KnownLateness> = BTreeMap::new();
        let mut droppers = BTreeMap::new();
        for vertex in graph
            .vertices
            .iter()
            .filter(|vertex| vertex.late_row_dropper().is_some())
        {
            let sources = graph.sources_of_late_rows(vertex);
            let shared = sources
                .iter()
                .map(|source| known.entry(source.vertex).or_default().clone());
            droppers.insert(vertex.id, (reference_delay_ms(&sources), shared.collect()));
        }
        Self {
            known,
            droppers,
            carriers: graph.carriers_of_late_rows(),
        }
    }

    /// `None` if no operator drops late rows of this source.
    pub(super) fn known_lateness(&self, source: VertexId) -> Option<KnownLateness> {
        self.known.get(&source).cloned()
    }

    /// See [`JobGraph::carriers_of_late_rows`].
    pub(super) fn is_carrier(&self, vertex: VertexId) -> bool {
        self.carriers.contains(&vertex)
    }

    /// For one operator of a task.
    pub(super) fn targets(
        &self,
        node: &OperatorNode,
        cell: &TaskCell,
        rejections: &TaskRejections,
    ) -> LateRowTargets {
        let (reference_delay_ms, sources) = self.droppers.get(&cell.id.vertex).cloned().unwrap_or_default();
        LateRowTargets {
            label: operator_label(&node.name, &node.lines),
            table: rejections.late_rows.clone(),
            reference_delay_ms,
            required_delay_ms: cell.counters.required_delay_ms.clone(),
            sources,
        }
    }
}
