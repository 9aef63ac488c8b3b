//! The state that a job does without, because only rows after the end of a bounded input could need it
//! (docs/internals/adr/0128).
//!
//! An input is *exhausted* when all sources before it have reached their own ends. A drain exhausts nothing, since its
//! savepoint continues the sources.

use crate::compatibility::table::takes_upserts;
use crate::graph::{JobGraph, OperatorNode, Vertex};
use crate::operator::{JoinKind, OperatorSpec};
use holdfast_common::VertexId;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{KEEP_STATE_AFTER_END, PLAN_LEVEL};
use holdfast_common::features::ENDED_INPUTS;
use std::collections::BTreeSet;

impl OperatorNode {
    /// Whether a job's final checkpoint can omit its state. One without a key may emit a row for an empty input.
    #[must_use]
    pub fn has_keyed_state(&self) -> bool {
        let shape = self.spec.properties().state_shape();
        self.table().is_none()
            && shape.is_some_and(|shape| shape.inputs.iter().any(|input| !input.keys.is_empty()))
    }
}

impl JobGraph {
    /// Whether it sets `table.exec.state.keep-after-end`.
    pub(crate) fn keeps_state_after_end(&self) -> bool {
        let settings = Configuration::from_pairs(&self.settings);
        settings.is_ok_and(|settings| settings.get(&KEEP_STATE_AFTER_END).is_ok_and(|keeps| keeps))
    }

    /// Whether its tasks announce that their inputs are exhausted, and store less after that.
    #[must_use]
    pub fn tracks_exhaustion(&self) -> bool {
        let is_wanted = |settings: Configuration| {
            settings
                .get_optional(&PLAN_LEVEL)
                .is_ok_and(|level| level >= Some(ENDED_INPUTS))
                && settings.get(&KEEP_STATE_AFTER_END).is_ok_and(|keeps| !keeps)
        };
        // A muted source ends at its cut.
        self.sources().any(|(_, source)| source.bounded)
            && !self.is_muted()
            && Configuration::from_pairs(&self.settings).is_ok_and(is_wanted)
    }

    /// Whether its final checkpoint may omit keyed state. A sink that holds changes needs a further checkpoint, and a restore of
    /// older state reads the last one to repair a table that has got updates.
    #[must_use]
    pub fn may_omit_final_state(&self) -> bool {
        let mut sinks = self.sinks().map(|(_, table)| table);
        self.tracks_exhaustion()
            && self.sources().all(|(_, source)| source.bounded)
            && !sinks.any(|table| table.guarantee.holds() || takes_upserts(table) && !table.gets_only_inserts)
    }

    /// The vertices of the sources whose rows reach an input of a vertex.
    #[must_use]
    pub fn sources_of_input(&self, vertex: VertexId, input: usize) -> BTreeSet<VertexId> {
        let edges = self.inputs(vertex).filter(|edge| edge.input as usize == input);
        let mut open: Vec<VertexId> = edges.map(|edge| edge.from).collect();
        let mut upstream = BTreeSet::new();
        while let Some(next) = open.pop() {
            if upstream.insert(next) {
                open.extend(self.inputs(next).map(|edge| edge.from));
            }
        }
        upstream.retain(|id| self.inputs(*id).next().is_none());
        upstream
    }

    /// The *closing* inputs of the join that begins a vertex: once one is exhausted, the join stores no rows of the other side.
    #[must_use]
    pub fn closing_inputs(&self, vertex: &Vertex) -> Vec<usize> {
        let Some(OperatorSpec::Join(join)) = vertex.chain.first().map(|node| &node.spec) else {
            return Vec::new();
        };
        let is_bounded = |id: &VertexId| {
            let first = self.vertex(*id).and_then(|source| source.chain.first());
            first.is_some_and(|node| matches!(&node.spec, OperatorSpec::Source(source) if source.bounded))
        };
        let needs_own_rows = |side: usize| {
            // Only a stored row shows whether a retraction is valid.
            let mut edges = self.inputs(vertex.id);
            let retracts = edges.any(|edge| edge.input as usize == side && edge.changes);
            // A join by time emits a row without a partner when it expires.
            let is_outer = matches!(
                (join.kind, side),
                (JoinKind::Full, _) | (JoinKind::Left | JoinKind::Anti, 0) | (JoinKind::Right, 1)
            );
            retracts || is_outer && join.time.is_some()
        };
        let closes = |input: &usize| {
            !needs_own_rows(1 - *input) && self.sources_of_input(vertex.id, *input).iter().all(is_bounded)
        };
        match self.tracks_exhaustion() {
            true => (0..2).filter(closes).collect(),
            false => Vec::new(),
        }
    }
}
