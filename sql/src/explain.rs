//! The text of `EXPLAIN`.

use crate::{sqltext, types};
use arrow::datatypes::Schema;
use holdfast_dataflow::graph::{Edge, JobGraph, Partitioning};
use holdfast_dataflow::operator::ExplainContext;
use holdfast_dataflow::state_query::shown_settings;
use holdfast_dataflow::zone::Zone;
use std::fmt::Write;

/// The graph as a readable text: every vertex with its inputs and operators.
#[must_use]
pub fn explain(graph: &JobGraph) -> String {
    let mut out = format!(
        "job {}: parallelism {}, max parallelism {}\n",
        graph.name, graph.parallelism, graph.max_parallelism
    );
    for (key, value) in &shown_settings(&graph.settings) {
        let _ = writeln!(out, "  set {key} = {value}");
        // Users set a zone to get days from local midnight, and do not get them over a plain TIMESTAMP.
        if key == "table.local-time-zone" && Zone::parse(value).is_ok_and(|zone| !zone.is_utc()) {
            out += "    (windows over a TIMESTAMP are not shifted: if the input's times are UTC, declare them TIMESTAMP_LTZ)\n";
        }
    }
    for vertex in &graph.vertices {
        let _ = writeln!(
            out,
            "\nvertex {}: {} (parallelism {})",
            vertex.id, vertex.name, vertex.parallelism
        );
        for edge in graph.inputs(vertex.id) {
            let side = if edge.input == 0 { "" } else { ", right" };
            let changes = if edge.changes { ", changes" } else { "" };
            let _ = writeln!(
                out,
                "  <- vertex {} {}{side}{changes}",
                edge.from,
                partitioning(edge)
            );
        }
        for (node, inputs) in graph.operators(vertex) {
            let around = ExplainContext {
                inputs: &inputs,
                output: &node.schema,
                type_name: types::name,
                identifier: sqltext::identifier,
            };
            let _ = writeln!(out, "  {}", node.spec.properties().explain(&around));
            if let Some(guarantee) = node.table().and_then(|table| table.guarantee.describe()) {
                let _ = writeln!(out, "    guarantee: {guarantee}");
            }
        }
    }
    out
}

fn partitioning(edge: &Edge) -> String {
    match &edge.partitioning {
        Partitioning::Forward => "forward".into(),
        Partitioning::Rebalance => "rebalance".into(),
        Partitioning::Hash(columns) => format!("hash({})", names(&edge.schema, columns)),
    }
}

fn name(schema: &Schema, index: usize) -> &str {
    schema.fields().get(index).map_or("?", |f| f.name().as_str())
}

fn names(schema: &Schema, indexes: &[usize]) -> String {
    let names: Vec<&str> = indexes.iter().map(|i| name(schema, *i)).collect();
    names.join(", ")
}
