//! Finds each vertex of a plan in a checkpoint, which another script or another parallelism may have chained differently. Pure.
//!
//! A stateful operator reads a table or an exchange, so it is the first of its vertex and the only one there. A sink is the
//! exception: it may have state too, and may have been chained to any vertex. So may a lookup join, whose state belongs to its
//! table and not to its uid.

use super::api::VertexRestore;
use crate::operators::{END_WATERMARK, NO_WATERMARK};
use holdfast_dataflow::compatibility::StateMapping;
use holdfast_dataflow::graph::{JobGraph, OperatorNode, Vertex};
use holdfast_dataflow::operator::{LookupJoinSpec, OperatorSpec, StateReuse};
use holdfast_proto::snapshot::OperatorState;

/// Why a checkpoint cannot restore a vertex. Each variant names the operator and its vertex.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RemapError {
    /// The checkpoint has no state for a stateful operator.
    #[error("no state for {0}; restore it with the Holdfast version that took it")]
    Missing(String),
    /// The operator's state is in another task than that of the operators chained with it.
    #[error(
        "{0} in another task than the rest of its chain; restore it with the Holdfast version that took it"
    )]
    Scattered(String),
}

/// An operator's uid in the checkpoint; `None` if it starts empty.
#[must_use]
fn stored_uid<'a>(node: &'a OperatorNode, mapping: Option<&'a StateMapping>) -> Option<&'a str> {
    match mapping {
        Some(mapping) => mapping.operators.get(&node.uid)?.from.as_deref(),
        None => Some(&node.uid),
    }
}

/// Which of a checkpoint's vertices, given by their operators' uids, a vertex restores: the one that had its state, else the
/// one that began with one of its operators.
///
/// # Errors
/// If the checkpoint lacks the state of an operator, or stores the vertex's operators in different tasks.
pub fn former_vertex(
    stored: &[&[String]],
    vertex: &Vertex,
    mapping: Option<&StateMapping>,
) -> Result<Option<usize>, RemapError> {
    let taken = || {
        vertex
            .chain
            .iter()
            .filter_map(|node| Some((node, stored_uid(node, mapping)?)))
    };
    let mut found = None;
    for (node, uid) in taken().filter(|(node, _)| node.spec.is_stateful()) {
        let operator = || format!("operator '{uid}' ({}) of vertex '{}'", node.name, vertex.name);
        let former = stored
            .iter()
            .position(|uids| uids.iter().any(|known| known == uid));
        let former = former.ok_or_else(|| RemapError::Missing(operator()))?;
        if found.replace(former).is_some_and(|found| found != former) {
            return Err(RemapError::Scattered(operator()));
        }
    }
    // An operator that starts empty must not restore another one's event time.
    if vertex.chain.iter().any(|node| node.spec.is_stateful()) {
        return Ok(found);
    }
    let began_with = |uid: &str| {
        stored
            .iter()
            .position(|uids| uids.first().is_some_and(|first| first == uid))
    };
    Ok(taken().find_map(|(_, uid)| began_with(uid)))
}

/// A vertex's sink, with its uid in the checkpoint.
fn stored_sink<'a>(
    vertex: &'a Vertex,
    mapping: Option<&'a StateMapping>,
) -> Option<(&'a OperatorNode, &'a str)> {
    let sink = vertex
        .chain
        .last()
        .filter(|node| matches!(node.spec, OperatorSpec::Sink(_)))?;
    Some((sink, stored_uid(sink, mapping)?))
}

/// Which of a checkpoint's vertices had the sink of a vertex, unless that is its `former` vertex.
#[must_use]
pub fn former_sink_vertex(
    stored: &[&[String]],
    vertex: &Vertex,
    mapping: Option<&StateMapping>,
    former: Option<usize>,
) -> Option<usize> {
    let (_, uid) = stored_sink(vertex, mapping)?;
    let found = stored
        .iter()
        .position(|uids| uids.iter().any(|known| known == uid));
    found.filter(|found| Some(*found) != former)
}

/// Removes the states of a vertex's sink from the parts of a former vertex, for [`VertexRestore::sink`].
pub fn take_sink_states(
    former: &mut VertexRestore,
    vertex: &Vertex,
    mapping: Option<&StateMapping>,
) -> Vec<OperatorState> {
    let Some((sink, uid)) = stored_sink(vertex, mapping) else {
        return Vec::new();
    };
    let mut states = Vec::new();
    for (_, part) in &mut former.parts {
        states.extend(part.operators.extract_if(.., |state| state.uid == uid));
    }
    states
        .iter_mut()
        .for_each(|state| state.uid.clone_from(&sink.uid));
    states
}

fn is_lookup(uid: &str) -> bool {
    uid.starts_with(LookupJoinSpec::KIND)
}

/// The checkpoint's other vertices with lookup joins, unless the `former` vertex had all those of this one.
#[must_use]
pub fn former_lookup_vertices(stored: &[&[String]], vertex: &Vertex, former: Option<usize>) -> Vec<usize> {
    let in_former = former.map_or(&[][..], |index| stored[index]);
    let mut own = vertex.chain.iter().filter(|node| is_lookup(&node.uid));
    if own.all(|node| in_former.contains(&node.uid)) {
        return Vec::new();
    }
    let others = (0..stored.len()).filter(|index| Some(*index) != former);
    others
        .filter(|index| stored[*index].iter().any(|uid| is_lookup(uid)))
        .collect()
}

/// Removes the states of lookup joins from the parts of a former vertex, for [`VertexRestore::lookups`].
pub fn take_lookup_states(former: &mut VertexRestore) -> Vec<Vec<u8>> {
    let operators = former.parts.iter_mut().flat_map(|(_, part)| &mut part.operators);
    operators
        .filter(|state| is_lookup(&state.uid) && !state.operator.is_empty())
        .map(|state| std::mem::take(&mut state.operator).to_vec())
        .collect()
}

/// Makes the parts of [`former_vertex`] those of the vertex.
pub fn adapt(
    restored: &mut VertexRestore,
    graph: &JobGraph,
    vertex: &Vertex,
    mapping: Option<&StateMapping>,
) {
    let of_sink = take_sink_states(restored, vertex, mapping);
    restored.sink.extend(of_sink);
    let of_lookups = take_lookup_states(restored);
    restored.lookups.extend(of_lookups);
    let Some(mapping) = mapping else {
        // What other vertices have now is theirs; what no operator has is refused when the task is built.
        let others = graph.vertices.iter().filter(|other| other.id != vertex.id);
        let is_elsewhere = |uid: &str| {
            others
                .clone()
                .flat_map(|other| &other.chain)
                .any(|node| node.uid == uid)
        };
        for (_, part) in &mut restored.parts {
            part.operators.retain(|operator| !is_elsewhere(&operator.uid));
        }
        return;
    };
    for (_, part) in &mut restored.parts {
        let has_ended = part.input_watermarks_ms == [END_WATERMARK];
        part.operators.retain_mut(|operator| {
            let takes = |node: &&OperatorNode| stored_uid(node, Some(mapping)) == Some(operator.uid.as_str());
            let Some(node) = vertex.chain.iter().find(takes) else {
                return false;
            };
            operator.uid.clone_from(&node.uid);
            if mapping.resets_event_time
                || mapping
                    .operators
                    .get(&node.uid)
                    .is_some_and(|edit| edit.resets_watermarks)
            {
                operator
                    .splits
                    .iter_mut()
                    .for_each(|split| split.watermark_ms = NO_WATERMARK);
                // After a reset of all event time, these show which windows have fired.
                if !mapping.resets_event_time {
                    operator.operator.clear();
                    part.input_watermarks_ms.clear();
                }
                // Every window has fired, so nothing in the runs is needed.
                if has_ended && matches!(node.spec.semantics().reuse, StateReuse::Windows { .. }) {
                    (operator.keyed, operator.objects, operator.table) = Default::default();
                }
            }
            true
        });
    }
}
