//! Chains operators into vertices, connects them, and gives every operator its stable identity.

use super::dag::{Dag, Exchange};
use crate::error::{PlanError, Pos, Result};
use holdfast_common::VertexId;
use holdfast_dataflow::graph::{
    Edge, JobGraph, OperatorNode, Partitioning, SCAN_PARALLELISM, SINK_PARALLELISM, Vertex,
};
use holdfast_dataflow::identity::UidGenerator;
use holdfast_dataflow::operator::OperatorSpec;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn build(
    dag: &Dag,
    name: String,
    parallelism: u32,
    max_parallelism: u32,
    settings: BTreeMap<String, String>,
) -> Result<JobGraph> {
    let has_fixed_parallelism =
        parallelisms(dag, 1, max_parallelism)? == parallelisms(dag, 2, max_parallelism)?;
    let parallelisms = parallelisms(dag, parallelism, max_parallelism)?;
    let uids = uids(dag);
    let mut vertices: Vec<Vertex> = Vec::new();
    let mut vertex_of: Vec<usize> = Vec::with_capacity(dag.nodes.len());
    for (id, node) in dag.nodes.iter().enumerate() {
        let operator = OperatorNode {
            outdated: Default::default(),
            uid: uids[id].clone(),
            name: node.spec.properties().name(),
            lines: dag.lines(id),
            retractions: dag.retractions(id).clone(),
            failed_rows: dag.failed_rows(id).cloned(),
            spec: node.spec.clone(),
            schema: Arc::clone(&node.schema),
        };
        if let Some(input) = chained_to(dag, id, &parallelisms) {
            let vertex = vertex_of[input];
            vertices[vertex].chain.push(operator);
            vertex_of.push(vertex);
        } else {
            vertex_of.push(vertices.len());
            vertices.push(Vertex {
                id: VertexId(u32::try_from(vertices.len()).unwrap_or(u32::MAX)),
                name: String::new(),
                parallelism: parallelisms[id],
                first_slot: 0,
                chain: vec![operator],
            });
        }
    }
    for vertex in &mut vertices {
        let names: Vec<&str> = vertex.chain.iter().map(|o| o.name.as_str()).collect();
        vertex.name = names.join(" -> ");
        // One writer takes the failed rows of the whole vertex: that of its source's table, if there is one.
        let mut operators = vertex.chain.iter_mut();
        let first = operators.find(|node| node.failed_rows.is_some() || node.dead_letter_sink().is_some());
        if let Some(first) = first.filter(|node| node.dead_letter_sink().is_none())
            && let Some(rule) = &mut first.failed_rows
        {
            rule.has_writer = true;
        }
    }
    Ok(JobGraph {
        name,
        edges: edges(dag, &parallelisms, &vertex_of),
        parallelism: vertices
            .iter()
            .map(|v| v.parallelism)
            .max()
            .unwrap_or(parallelism),
        has_fixed_parallelism,
        vertices,
        max_parallelism,
        settings,
    })
}

/// Parallelism per operator: its table's or the job's, one where all rows meet, and without an exchange that of its input.
fn parallelisms(dag: &Dag, parallelism: u32, max_parallelism: u32) -> Result<Vec<u32>> {
    let mut out: Vec<u32> = Vec::with_capacity(dag.nodes.len());
    for node in &dag.nodes {
        let widest = node.inputs.iter().map(|i| out[*i]).max();
        let usual = match (node.exchange.of(0).1, widest) {
            (Exchange::Single, _) => 1,
            (Exchange::Forward, Some(widest)) => widest,
            _ => parallelism,
        };
        out.push(of_table(&node.spec, max_parallelism)?.unwrap_or(usual));
    }
    Ok(out)
}

/// The parallelism that the options of a source or sink ask for.
fn of_table(spec: &OperatorSpec, max_parallelism: u32) -> Result<Option<u32>> {
    let (table, key) = match spec {
        OperatorSpec::Source(source) => (&source.table, SCAN_PARALLELISM),
        OperatorSpec::Sink(table) => (table, SINK_PARALLELISM),
        _ => return Ok(None),
    };
    let Some(text) = table.options.get(key) else {
        return Ok(None);
    };
    match text.trim().parse() {
        Ok(subtasks) if (1..=max_parallelism).contains(&subtasks) => Ok(Some(subtasks)),
        _ => Err(PlanError::new(
            Pos::default(),
            format!(
                "table '{}': invalid '{key}' '{text}'; expected a number from 1 to pipeline.max-parallelism \
                 ({max_parallelism})",
                table.name
            ),
        )),
    }
}

/// The operator before, if this one runs in the same task: it takes the rows of one operator of the same parallelism
/// unshuffled, and is the only one that does.
fn chained_to(dag: &Dag, id: usize, parallelisms: &[u32]) -> Option<usize> {
    let node = &dag.nodes[id];
    let [input] = node.inputs.as_slice() else {
        return None;
    };
    let is_lone_sink = matches!(node.spec, OperatorSpec::Sink(_)) && parallelisms[id] == 1;
    let chained = (node.exchange == Exchange::Forward || is_lone_sink)
        && parallelisms[*input] == parallelisms[id]
        && dag.consumers(*input) == 1;
    chained.then_some(*input)
}

fn edges(dag: &Dag, parallelisms: &[u32], vertex_of: &[usize]) -> Vec<Edge> {
    let vertex = |id: usize| VertexId(u32::try_from(vertex_of[id]).unwrap_or(u32::MAX));
    let mut edges = Vec::new();
    for (id, node) in dag.nodes.iter().enumerate() {
        if chained_to(dag, id, parallelisms).is_some() {
            continue;
        }
        for (index, from) in node.inputs.iter().enumerate() {
            let (input, exchange) = node.exchange.of(index);
            let schema = &dag.nodes[*from].schema;
            let changes = dag.update_cause(&[*from]).is_some();
            let partitioning = match exchange {
                Exchange::Hash(columns) => Partitioning::Hash(columns),
                Exchange::Forward if parallelisms[*from] == parallelisms[id] => Partitioning::Forward,
                // A retraction must reach the same subtask as the row that it retracts.
                _ if changes && parallelisms[id] > 1 => {
                    Partitioning::Hash((0..schema.fields().len()).collect())
                }
                _ => Partitioning::Rebalance,
            };
            edges.push(Edge {
                id: u32::try_from(edges.len()).unwrap_or(u32::MAX),
                from: vertex(*from),
                to: vertex(id),
                input,
                partitioning,
                schema: Arc::clone(schema),
                changes,
            });
        }
    }
    edges
}

/// The uid of each operator, by its id.
pub(super) fn uids(dag: &Dag) -> Vec<String> {
    let mut given = UidGenerator::default();
    let mut uids: Vec<String> = Vec::with_capacity(dag.nodes.len());
    for node in &dag.nodes {
        let inputs: Vec<&str> = node.inputs.iter().map(|i| uids[*i].as_str()).collect();
        uids.push(given.next(&node.spec, &node.schema, &inputs));
    }
    uids
}
